//! What users get from the cluster now: whether answers are exact and how old they are, and whether rows are taken and
//! where they are kept. Pure.
//!
//! Invariant: answers are as good as those of the worst partition, and what nobody knows is never called well. Exactness, age
//! and intake follow from what owners and gates say, never from the modes of tiers.

use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::{OLD_MS, TaskState};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::health_of_tiers::is_expected;
use super::view::{ClusterView, Level, TaskKind, TaskView, TierView};
use crate::format::{self, clock, duration, list};

/// Answers over all partitions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AnswersView {
    /// Whether answers have every change up to `as_of`. Null if that is not known of every partition.
    pub exact: Option<bool>,
    /// RFC 3339, UTC: the oldest partition's answers have all changes up to then. Null if that is not known.
    pub as_of: Option<String>,
    /// RFC 3339, UTC: since when they have not been exact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// Partitions whose answers are not exact.
    #[serde(default)]
    pub inexact_partitions: usize,
    /// Why they are not, in one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Rows that clients send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IntakeView {
    /// Whether every partition takes rows. Null if this node knows only a part of the cluster.
    pub taken: Option<bool>,
    /// `mq`; `kv` if some go there directly. Null if none are taken.
    pub kept_in: Option<String>,
    /// RFC 3339, UTC: since when some have been refused, or kept in kv.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    #[serde(default)]
    pub refusing_partitions: usize,
}

/// Without an active master, the document has only what the answering node knows of its own tasks. A single node has all.
fn is_partly_known(view: &ClusterView) -> bool {
    view.active_master.is_none() && view.nodes.len() != 1
}

/// A sentence lists this many sources, and the number of the others.
const SOURCES_MOST: usize = 3;

fn computations(view: &ClusterView) -> impl Iterator<Item = &TaskView> {
    view.tasks.iter().filter(|task| task.kind == TaskKind::Compute)
}

/// Partitions whose answers are old.
pub fn old(view: &ClusterView) -> Vec<&TaskView> {
    let is_old = |as_of: &String| view.age_ms(as_of).is_some_and(|age_ms| age_ms > OLD_MS);
    computations(view).filter(|task| task.as_of.as_ref().is_some_and(is_old)).collect()
}

/// Does nobody say how old this partition's answers are, although somebody should by now?
pub fn is_age_unknown(view: &ClusterView, task: &TaskView) -> bool {
    let is_due = match &task.since {
        Some(since) => view.age_ms(since).is_none_or(|age_ms| age_ms > OLD_MS),
        // Without an active master no reports arrive here. That has a complaint of its own.
        None => !view.is_moving(task) && !is_partly_known(view),
    };
    task.as_of.is_none() && is_due
}

pub fn of_unknown_age(view: &ClusterView) -> Vec<&TaskView> {
    computations(view).filter(|task| is_age_unknown(view, task)).collect()
}

/// Does the task do nothing, for longer than a move takes?
fn is_unowned(view: &ClusterView, task: &TaskView) -> bool {
    task.owner.is_none() && !view.is_moving(task)
}

/// Sources whose changes are not read now.
fn stopped_sources(view: &ClusterView) -> Vec<String> {
    let sources = view.tasks.iter().filter(|task| task.kind == TaskKind::Capture);
    let stopped = sources.filter(|task| task.state == TaskState::Failing || is_unowned(view, task));
    stopped.filter_map(|task| task.subject.clone()).collect()
}

/// Cold, if it is unavailable. No other tier can stand in for it: it alone has old days and rows.
fn missed_cold(view: &ClusterView) -> Option<&TierView> {
    let is_away = |tier: &TierView| tier.absent || tier.mode == Mode::Degraded;
    view.tiers.iter().find(|tier| tier.tier == Tier::Cold.name() && is_away(tier))
}

impl AnswersView {
    pub fn of(view: &ClusterView) -> Self {
        let inexact: Vec<&TaskView> = computations(view).filter(|it| it.gaps > 0 || it.inexact.is_some()).collect();
        let unknown = of_unknown_age(view);
        let are_all_heard = !is_partly_known(view) && unknown.iter().all(|task| task.since.is_some());
        Self {
            exact: (are_all_heard || !inexact.is_empty()).then_some(inexact.is_empty()),
            // All times have the same form, so the least text is the oldest.
            as_of: computations(view).filter_map(|task| task.as_of.clone()).min().filter(|_| unknown.is_empty()),
            since: inexact.iter().filter_map(|task| task.since.clone()).min(),
            inexact_partitions: inexact.len(),
            reason: inexact.iter().find_map(|task| task.inexact.clone()),
        }
    }

    /// The worst that users notice of answers, or are about to.
    fn trouble(&self, view: &ClusterView) -> Option<(Level, &'static str)> {
        let stand_still = || computations(view).any(|it| is_unowned(view, it)) || !stopped_sources(view).is_empty();
        // Monitors rely on this: a drill that costs no answer its exactness is no complaint.
        let lacks_cold = missed_cold(view).is_some_and(|cold| !is_expected(cold));
        match () {
            () if self.exact == Some(false) => Some((Level::Bad, "answers are not exact")),
            () if !old(view).is_empty() => Some((Level::Bad, "answers are old")),
            () if !of_unknown_age(view).is_empty() => Some((Level::Bad, "answers may be old")),
            () if view.rates.without_cold > 0.0 && lacks_cold => Some((Level::Bad, NEED_COLD)),
            () if stand_still() => Some((Level::Warn, "answers get old")),
            () if lacks_cold => Some((Level::Warn, NEED_COLD)),
            () => None,
        }
    }

    pub fn level(&self, view: &ClusterView) -> Level {
        let known = if self.exact.is_some() { Level::Good } else { Level::Warn };
        self.trouble(view).map_or(known, |(level, _)| level)
    }

    /// The age of the oldest partition's answers; `None`: it is not known.
    pub fn age_ms(&self, view: &ClusterView) -> Option<i64> {
        view.age_ms(self.as_of.as_ref().filter(|_| !is_partly_known(view))?)
    }

    /// For people. It changes only when something does, and not with every second.
    pub fn words(&self, view: &ClusterView) -> String {
        self.words_with(view, |age_ms| format!("less than {} old", format::within(age_ms)))
    }

    /// The same with the age as it is, for a single look.
    pub fn words_now(&self, view: &ClusterView) -> String {
        self.words_with(view, |age_ms| format!("{} old", duration(age_ms as f64)))
    }

    fn words_with(&self, view: &ClusterView, fresh: impl Fn(i64) -> String) -> String {
        let place = |count: usize| match count {
            all if all == usize::from(view.partitions) => String::new(),
            some => format!(" in {some} of {} partitions", view.partitions),
        };
        let age = match (&self.as_of, self.as_of.as_ref().and_then(|as_of| view.age_ms(as_of))) {
            (Some(as_of), Some(age_ms)) if age_ms > OLD_MS => {
                format!("as of {}; later rows may be missing", clock(as_of, &view.now))
            }
            (_, Some(age_ms)) => fresh(age_ms),
            _ => match of_unknown_age(view).len() {
                0 => "no age is reported yet".to_owned(),
                some => format!("of unknown age{}", place(some)),
            },
        };
        let words = match self.exact {
            None if is_partly_known(view) => format!("known in part: {age}; each answer states its own quality"),
            None => format!("{age}; each answer states its own quality"),
            Some(true) => format!("exact, {age}"),
            Some(false) => {
                let since = self.since.as_ref().map(|since| format!(" since {}", clock(since, &view.now)));
                format!("not exact{}{}; {age}", place(self.inexact_partitions), since.unwrap_or_default())
            }
        };
        if missed_cold(view).is_some() { format!("{words}; {NEED_COLD}") } else { words }
    }
}

const NEED_COLD: &str = "queries that need cold fail";

impl IntakeView {
    pub fn of(view: &ClusterView) -> Self {
        let moves = |task: &TaskView| view.is_moving(task);
        let gates = || view.tasks.iter().filter(|task| task.kind == TaskKind::Gate);
        let refusing: Vec<&TaskView> = gates().filter(|task| task.kept_in.is_none() && !moves(task)).collect();
        let kept_in = |tier: &str| gates().any(|task| task.kept_in.as_deref() == Some(tier)).then(|| tier.to_owned());
        let is_known = !is_partly_known(view) && gates().next().is_some();
        let unusual = gates().filter(|task| task.kept_in.as_deref() != Some("mq") && !moves(task));
        Self {
            taken: is_known.then_some(refusing.is_empty()),
            kept_in: kept_in("kv").or_else(|| kept_in("mq")),
            since: unusual.filter_map(|task| task.since.clone()).min(),
            refusing_partitions: if is_known { refusing.len() } else { 0 },
        }
    }

    pub fn level(&self, view: &ClusterView) -> Level {
        match self.taken {
            Some(false) => Level::Bad,
            Some(true) if stopped_sources(view).is_empty() => Level::Good,
            _ => Level::Warn,
        }
    }

    pub fn words(&self, view: &ClusterView) -> String {
        let since = self.since.as_ref().map(|since| format!(" since {}", clock(since, &view.now))).unwrap_or_default();
        let pushed = match (self.taken, self.kept_in.as_deref()) {
            (None, _) => "known in part: each request is answered for itself".to_owned(),
            (Some(false), _) if self.refusing_partitions < usize::from(view.partitions) => {
                format!("refused in {} of {} partitions{since}", self.refusing_partitions, view.partitions)
            }
            (Some(false), _) => format!("refused{since}"),
            (Some(true), Some("kv")) => format!("taken, kept in kv{since}"),
            (Some(true), _) => "taken, kept in mq".to_owned(),
        };
        not_read(view).map_or_else(|| pushed.clone(), |sources| format!("{sources}; other rows: {pushed}"))
    }
}

fn not_read(view: &ClusterView) -> Option<String> {
    let sources = stopped_sources(view);
    (!sources.is_empty()).then(|| format!("changes of {} are not read", list(&sources, SOURCES_MOST)))
}

/// The state of the cluster in one sentence, as users feel it.
pub enum Headline {
    /// Begins with a small letter.
    Summary(String),
    /// The worst complaint. It may begin with the name of a node or a tier, so its letters stay as they are.
    Cause(String),
}

impl Headline {
    pub fn as_title(&self) -> String {
        match self {
            Self::Summary(words) => format::capital(words),
            Self::Cause(words) => words.clone(),
        }
    }

    pub fn in_sentence(&self) -> &str {
        let (Self::Summary(words) | Self::Cause(words)) = self;
        words
    }
}

pub fn headline(view: &ClusterView) -> Headline {
    let Some(cause) = view.complaints.first() else { return Headline::Summary("all is well".to_owned()) };
    let answers = view.answers.trouble(view).map(|(_, words)| words.to_owned());
    let rows = match view.intake.refusing_partitions {
        0 => not_read(view),
        all if all == usize::from(view.partitions) => Some("rows are refused".to_owned()),
        _ => Some("some rows are refused".to_owned()),
    };
    let is_known = view.answers.exact.is_some() && view.answers.as_of.is_some() && view.intake.taken.is_some();
    let troubles: Vec<String> = answers.into_iter().chain(rows).collect();
    match troubles.is_empty() {
        false => Headline::Summary(troubles.join(", ")),
        // Something is red that neither line shows, or too little is known to reassure.
        true if !is_known || view.level() == Level::Bad => Headline::Cause(cause.what.clone()),
        true => Headline::Summary("answers are exact, rows are taken".to_owned()),
    }
}
