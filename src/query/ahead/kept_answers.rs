//! The questions that are run ahead, and their answers. Pure.
//!
//! Invariant: memory is bounded in questions and in bytes of answers. What was not asked for long, and costs least to do without, leaves
//! first; pinned questions stay.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;

use super::date_habit::DatedText;
use crate::model::block::{Day, MetricTableId};
use crate::query::quality::Quality;
use crate::rpc::caller::Caller;

/// Limits, from `[query]`.
#[derive(Debug, Clone, Copy)]
pub struct AheadLimits {
    pub questions: usize,
    pub bytes: usize,
    /// A question that nobody asked for so many days is forgotten.
    pub days: i64,
    /// An answer is computed again when it is this old.
    pub refresh_ms: i64,
}

/// An answer, and for which windows it was computed.
#[derive(Debug, Clone)]
pub struct KeptAnswer {
    /// The definition that it was computed by.
    pub table: MetricTableId,
    pub rows: RecordBatch,
    pub quality: Quality,
    /// First and last `window_start` that the question covers.
    pub windows_us: RangeInclusive<i64>,
    pub computed_ms: i64,
    /// The day of that time: by the next one, `current_date` is another.
    pub day: Day,
    pub took: Duration,
}

/// A question of one caller, with dates that move in one way. The last 7 and the last 30 days are two questions.
#[derive(Debug)]
pub struct FrequentQuestion {
    pub caller: Arc<Caller>,
    text: DatedText,
    /// The last days on which it was asked, with its dates then; the last one first.
    asked_on: Vec<(Day, Vec<Day>)>,
    pub asked: u64,
    /// How often a kept answer was given.
    pub served: u64,
    pub last_asked_ms: i64,
    pub is_pinned: bool,
    /// Computing it took this long, the last time.
    pub took: Duration,
    /// By text.
    pub answers: HashMap<Arc<str>, KeptAnswer>,
    /// It failed: not tried again before this time.
    not_before_ms: i64,
}

/// Names a question of this node, also for operators.
pub type QuestionId = u64;

/// A question to run now.
#[derive(Debug, Clone)]
pub struct DueQuestion {
    pub id: QuestionId,
    pub caller: Arc<Caller>,
    pub text: Arc<str>,
}

#[derive(Debug)]
pub struct KeptAnswers {
    limits: AheadLimits,
    questions: HashMap<QuestionId, FrequentQuestion>,
    bytes: usize,
    last_id: QuestionId,
}

/// So many days of a habit are remembered.
const HABIT_DAYS: usize = 3;
/// A longer text is not kept.
const TEXT_BYTES: usize = 16 << 10;
const RETRY_MS: i64 = 60_000;

fn size(answer: &KeptAnswer) -> usize {
    answer.rows.get_array_memory_size() + TEXT_BYTES / 16
}

impl KeptAnswers {
    pub fn new(limits: AheadLimits) -> Self {
        Self { limits, questions: HashMap::new(), bytes: 0, last_id: 0 }
    }

    /// A question was answered with the help of cold. Its answer is kept, too.
    pub fn asked(&mut self, now_ms: i64, today: Day, caller: &Arc<Caller>, text: &Arc<str>, answer: KeptAnswer) {
        if self.limits.questions == 0 || text.len() > TEXT_BYTES {
            return;
        }
        let dated = DatedText::of(text);
        let is_it = |question: &FrequentQuestion| {
            question.caller == *caller
                && question.text.template == dated.template
                && question.text.expected(&question.asked_on, today).iter().any(|expected| **expected == **text)
        };
        let known = self.questions.iter().find(|(_, question)| is_it(question)).map(|(id, _)| *id);
        let id = known.unwrap_or_else(|| self.add(now_ms, caller, dated.clone()));
        let question = self.questions.get_mut(&id).expect("it was found or added");
        question.asked += 1;
        question.last_asked_ms = now_ms;
        if question.asked_on.first().is_none_or(|(day, _)| *day != today) {
            question.asked_on.insert(0, (today, dated.dates));
            question.asked_on.truncate(HABIT_DAYS);
        }
        self.keep(id, now_ms, text, answer);
    }

    fn add(&mut self, now_ms: i64, caller: &Arc<Caller>, text: DatedText) -> QuestionId {
        if self.questions.len() >= self.limits.questions {
            self.forget_least_useful(now_ms);
        }
        self.last_id += 1;
        let question = FrequentQuestion {
            caller: caller.clone(),
            text,
            asked_on: Vec::new(),
            asked: 0,
            served: 0,
            last_asked_ms: now_ms,
            is_pinned: false,
            took: Duration::ZERO,
            answers: HashMap::new(),
            not_before_ms: i64::MIN,
        };
        self.questions.insert(self.last_id, question);
        self.last_id
    }

    /// Somebody asked while cold was away.
    pub fn find(&mut self, now_ms: i64, caller: &Caller, text: &str) -> Option<KeptAnswer> {
        let mut own = self.questions.values_mut().filter(|question| *question.caller == *caller);
        let question = own.find(|question| question.answers.contains_key(text))?;
        let answer = question.answers.get(text)?.clone();
        (question.asked, question.served, question.last_asked_ms) = (question.asked + 1, question.served + 1, now_ms);
        Some(answer)
    }

    /// The question whose answer is missed most, with the text to run: first those without an answer, then the oldest.
    pub fn next_due(&mut self, now_ms: i64, today: Day) -> Option<DueQuestion> {
        let forgotten_ms = now_ms - self.limits.days * 86_400_000;
        let freed: usize =
            (self.questions.extract_if(|_, question| !question.is_pinned && question.last_asked_ms < forgotten_ms))
                .map(|(_, question)| question.answers.values().map(size).sum::<usize>())
                .sum();
        self.bytes -= freed;
        let old_ms = now_ms - self.limits.refresh_ms;
        let ready = self.questions.iter().filter(|(_, question)| question.not_before_ms <= now_ms);
        let due = ready.flat_map(|(id, question)| {
            let texts = question.wanted(today).into_iter().enumerate();
            texts.filter_map(move |(rank, text)| {
                let urgency = match question.answers.get(text.as_str()) {
                    None => (false, rank as i64),
                    Some(answer) if answer.day != today => (false, rank as i64),
                    Some(answer) if answer.computed_ms <= old_ms => (true, answer.computed_ms),
                    Some(_) => return None,
                };
                Some((urgency, (*id, question), text))
            })
        });
        let (_, (id, question), text) = due.min_by(|(urgency, (_, one), _), (other_urgency, (_, other), _)| {
            urgency.cmp(other_urgency).then_with(|| other.use_value(now_ms).total_cmp(&one.use_value(now_ms)))
        })?;
        Some(DueQuestion { id, caller: question.caller.clone(), text: text.into() })
    }

    /// The answer of a question that was run ahead; `None`: it has none.
    pub fn computed(&mut self, now_ms: i64, today: Day, due: &DueQuestion, answer: Option<KeptAnswer>) {
        let Some(question) = self.questions.get_mut(&due.id) else { return };
        match answer {
            None => question.not_before_ms = now_ms + RETRY_MS,
            Some(answer) => {
                let wanted = question.wanted(today);
                let is_over = |text: &Arc<str>| !wanted.iter().any(|wanted| **wanted == **text);
                let freed: usize =
                    question.answers.extract_if(|text, _| is_over(text)).map(|(_, answer)| size(&answer)).sum();
                self.bytes -= freed;
                self.keep(due.id, now_ms, &due.text, answer);
            }
        }
    }

    fn keep(&mut self, id: QuestionId, now_ms: i64, text: &Arc<str>, answer: KeptAnswer) {
        let added = size(&answer);
        // One answer must not push out all others.
        if added > self.limits.bytes / 8 {
            return;
        }
        let question = self.questions.get_mut(&id).expect("its question is there");
        question.took = answer.took;
        let before = question.answers.insert(text.clone(), answer);
        self.bytes = self.bytes + added - before.as_ref().map_or(0, size);
        while self.bytes > self.limits.bytes && self.forget_least_useful(now_ms) {}
    }

    /// False if there is none that may go.
    fn forget_least_useful(&mut self, now_ms: i64) -> bool {
        let may_go = self.questions.iter().filter(|(_, question)| !question.is_pinned);
        let least = may_go.min_by(|(_, one), (_, other)| one.use_value(now_ms).total_cmp(&other.use_value(now_ms)));
        least.map(|(id, _)| *id).is_some_and(|id| self.forget(id))
    }

    /// Forgets all answers, which are computed again, and the questions that `is_about` names, unless they are pinned.
    pub fn forget_answers(&mut self, is_about: impl Fn(&FrequentQuestion) -> bool) {
        self.questions.retain(|_, question| question.is_pinned || !is_about(question));
        self.questions.values_mut().for_each(|question| question.answers.clear());
        self.bytes = 0;
    }

    /// Forgets a question and its answers. False: there is none with this id.
    pub fn forget(&mut self, id: QuestionId) -> bool {
        let forgotten = self.questions.remove(&id);
        self.bytes -= forgotten.iter().flat_map(|question| question.answers.values()).map(size).sum::<usize>();
        forgotten.is_some()
    }

    /// What the caller may see, beginning with what was asked most.
    pub fn list(&self, caller: &Caller) -> Vec<(QuestionId, &FrequentQuestion)> {
        let is_shown = |question: &FrequentQuestion| caller.sees_queries_of(&question.caller);
        let questions = self.questions.iter().map(|(id, question)| (*id, question));
        let mut found: Vec<_> = questions.filter(|(_, question)| is_shown(question)).collect();
        found.sort_unstable_by_key(|(id, question)| (std::cmp::Reverse(question.asked), *id));
        found
    }

    /// Keeps a question however seldom it is asked, or no longer. False: there is none with this id.
    pub fn pin(&mut self, id: QuestionId, is_pinned: bool) -> bool {
        self.questions.get_mut(&id).map(|question| question.is_pinned = is_pinned).is_some()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl FrequentQuestion {
    /// The question as it was asked last.
    pub fn example(&self) -> String {
        let last = self.asked_on.first();
        last.and_then(|(day, _)| self.text.expected(&self.asked_on[..1], *day).into_iter().next()).unwrap_or_default()
    }

    /// The texts to run: those of today first, then those of tomorrow, when cold may be away.
    fn wanted(&self, today: Day) -> Vec<String> {
        let on = |day| self.text.expected(&self.asked_on, day);
        on(today).into_iter().chain(on(today.saturating_add(1))).collect()
    }

    /// How much is lost without it: it counts half after a day without a question.
    fn use_value(&self, now_ms: i64) -> f64 {
        let days = now_ms.saturating_sub(self.last_asked_ms).max(0) as f64 / 86_400_000.0;
        let asked = (self.asked + 1) as f64;
        asked.ln_1p() * (-days).exp2() + if self.is_pinned { 1e6 } else { 0.0 }
    }
}

#[cfg(test)]
#[path = "kept_answers_tests.rs"]
mod tests;
