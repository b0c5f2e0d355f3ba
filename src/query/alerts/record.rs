//! The state of an alert in one scope: which checks are decided, what fires, and what its webhook has not taken yet. Pure.
//!
//! Invariant: every check is decided once, or is counted as given up. What fires changes only by a check that is later than all decided ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};

use super::notice::{AlertSubject, Notice, NoticeState, some_rows};
use super::rule::AlertRule;
use super::schedule::Check;
use crate::model::id::Key;
use crate::query::read::shared_rows::key_at;

/// A check that is so many intervals old is given up.
const MOST_CHECKS: i64 = 1_440;
/// Results are about a second behind. A check that waits longer than this makes its alert unknown.
pub const OVERDUE_MS: i64 = 3_000;
/// While so many notices wait, no check is decided.
const MOST_NOTICES: usize = 1_000;
/// A notice that the webhook has not taken for so long is given up.
const NOTICE_MS: i64 = 86_400_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertRecord {
    /// Grows with each change.
    revision: u64,
    /// The check after the last decided one.
    pub next: Check,
    /// Earlier ones that are not decided, in order.
    skipped: Vec<RangeInclusive<Check>>,
    /// The time of the last decided check.
    pub decided_ms: Option<i64>,
    /// With the time of the check since which it does.
    pub firing: BTreeMap<AlertSubject, i64>,
    /// Why the first undecided check is overdue.
    pub reason: Option<String>,
    unknown_since_ms: Option<i64>,
    pub outbox: Vec<Notice>,
    pub checks_given_up: u64,
    pub notices_given_up: u64,
}

/// An exact answer.
#[derive(Debug, Clone)]
pub struct Verdict {
    /// They all have this answer.
    pub checks: RangeInclusive<Check>,
    pub as_of_ms: Option<i64>,
    pub rows: RecordBatch,
}

impl AlertRecord {
    pub fn new(first: Check) -> Self {
        Self { next: first, ..Self::default() }
    }

    /// Of two nodes' records the higher one counts.
    pub fn rank(&self) -> (Option<Check>, u64) {
        (self.decided_ms.map(|_| self.next), self.revision)
    }

    /// The undecided checks up to `latest`, in order.
    pub fn due(&self, latest: Check) -> impl Iterator<Item = Check> + use<'_> {
        let all = self.skipped.iter().cloned().chain([self.next..=latest]);
        all.flat_map(move |checks| *checks.start().max(&(latest - MOST_CHECKS + 1))..=*checks.end())
    }

    pub fn is_full(&self) -> bool {
        self.outbox.len() >= MOST_NOTICES
    }

    /// The time of the first check that should have been decided by now.
    pub fn overdue_ms(&self, rule: &AlertRule, now_ms: i64) -> Option<i64> {
        self.due(rule.schedule.latest(now_ms - OVERDUE_MS)).next().map(|check| rule.schedule.time_of(check))
    }

    /// Gives up what is too old. True: there was something.
    pub fn expire(&mut self, latest: Check, now_ms: i64) -> bool {
        let (checks, waiting) = (self.remove(&(Check::MIN..=latest - MOST_CHECKS)), self.outbox.len());
        self.outbox.retain(|notice| notice.made_ms > now_ms - NOTICE_MS);
        let notices = (waiting - self.outbox.len()) as u64;
        (self.checks_given_up, self.notices_given_up) =
            (self.checks_given_up + checks, self.notices_given_up + notices);
        self.revision += u64::from(checks + notices > 0);
        checks + notices > 0
    }

    /// Takes checks out of the undecided ones, and says how many there were.
    fn remove(&mut self, checks: &RangeInclusive<Check>) -> u64 {
        let (first, last) = (*checks.start(), *checks.end());
        if last >= self.next {
            self.skipped.push(self.next..=last);
            self.next = last + 1;
        }
        let count = |all: &[RangeInclusive<Check>]| all.iter().map(|it| it.end() - it.start() + 1).sum::<i64>();
        let before = count(&self.skipped);
        let rest = |it: &RangeInclusive<Check>| {
            [*it.start()..=first.saturating_sub(1).min(*it.end()), (last + 1).max(*it.start())..=*it.end()]
        };
        self.skipped = self.skipped.iter().flat_map(rest).filter(|it| !it.is_empty()).collect();
        (before - count(&self.skipped)).unsigned_abs()
    }

    pub fn decide(&mut self, rule: &AlertRule, now_ms: i64, Verdict { checks, as_of_ms, rows }: Verdict) {
        let (is_latest, at_ms) = (*checks.end() >= self.next, rule.schedule.time_of(*checks.end()));
        // Another node may have decided any check since the last one here.
        let earliest_ms = rule.schedule.time_of(self.next.min(*checks.start()));
        if self.remove(&checks) == 0 {
            return;
        }
        self.revision += 1;
        let mut subjects: BTreeMap<AlertSubject, Vec<usize>> = BTreeMap::new();
        for row in 0..rows.num_rows() {
            subjects.entry(rule.key_column.map(|column| key_at(rows.column(column), row))).or_default().push(row);
        }
        let notice = |state, subject: &AlertSubject, numbers: &[usize]| {
            let (subject, rows) = (subject.clone(), some_rows(&rows, numbers));
            Notice { state, subject, at_ms, as_of_ms, rows, reason: None, earliest_ms, made_ms: now_ms }
        };
        let mut notices = Vec::new();
        for (subject, numbers) in &subjects {
            match self.firing.get(subject) {
                Some(since_ms) if *since_ms <= at_ms || is_latest => {}
                _ if is_latest => {
                    self.firing.insert(subject.clone(), at_ms);
                    notices.push(notice(NoticeState::Firing, subject, numbers));
                }
                _ => notices.push(notice(NoticeState::Fired, subject, numbers)),
            }
        }
        if is_latest {
            let ended = self.firing.keys().filter(|subject| !subjects.contains_key(subject));
            notices.extend(ended.map(|subject| notice(NoticeState::Clear, subject, &[])));
            self.firing.retain(|subject, _| subjects.contains_key(subject));
            self.decided_ms = Some(at_ms);
        }
        self.tell(rule, notices);
    }

    /// After an attempt to decide. `why`: what stands in the way of the first undecided check, if that is known.
    pub fn judge(&mut self, rule: &AlertRule, now_ms: i64, why: Option<String>) {
        let overdue_ms = self.overdue_ms(rule, now_ms);
        // Without a reason it is only behind, as after a restart, and will catch up.
        let reason = overdue_ms.and_then(|_| why.or_else(|| self.reason.clone()));
        if reason == self.reason {
            return;
        }
        if reason.is_some() != self.reason.is_some() {
            let (state, at_ms) = match overdue_ms {
                Some(at_ms) => (NoticeState::Unknown, at_ms),
                None => (NoticeState::Known, self.decided_ms.unwrap_or(now_ms)),
            };
            let earliest_ms = self.unknown_since_ms.unwrap_or(at_ms);
            self.unknown_since_ms = overdue_ms;
            let (rows, reason) = (Default::default(), reason.clone());
            self.tell(
                rule,
                vec![Notice {
                    state,
                    subject: None,
                    at_ms,
                    as_of_ms: None,
                    rows,
                    reason,
                    earliest_ms,
                    made_ms: now_ms,
                }],
            );
        }
        (self.reason, self.revision) = (reason, self.revision + 1);
    }

    fn tell(&mut self, rule: &AlertRule, notices: Vec<Notice>) {
        if rule.config.webhook.is_some() {
            self.outbox.extend(notices);
        }
    }

    /// An attempt to send these has ended. If it has failed, the webhook may have them all the same.
    pub fn sent(&mut self, notices: &[Notice], is_taken: bool) {
        let sent: BTreeSet<_> = notices.iter().map(Notice::identity).collect();
        self.outbox.retain_mut(|notice| {
            let is_sent = sent.contains(&notice.identity());
            if is_sent {
                notice.earliest_ms = i64::MIN;
            }
            !(is_sent && is_taken)
        });
        self.revision += 1;
    }

    /// Takes out the rows that may have something of deleted keys.
    pub fn erase(&mut self, keys: &[Key]) {
        let is_affected = |notice: &&mut Notice| notice.subject.as_ref().is_none_or(|key| keys.contains(key));
        self.outbox.iter_mut().filter(is_affected).for_each(|notice| notice.rows.0.clear());
    }
}
