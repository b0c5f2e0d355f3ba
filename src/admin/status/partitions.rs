//! The cluster by partition: owner, state, and which ones are worst. Pure.
//!
//! Invariant: every partition is listed once, with or without an owner.

use holdfast_model::report::{OLD_MS, TaskState};

use super::user_view::is_age_unknown;
use super::view::{ClusterView, Level, TaskKind, TaskView};
use crate::format;

/// A partition with its two tasks.
#[derive(Debug, Clone)]
pub struct PartitionRow<'a> {
    pub partition: u16,
    pub gate: Option<&'a TaskView>,
    pub compute: Option<&'a TaskView>,
    /// The age of its results.
    pub age_ms: Option<i64>,
    pub level: Level,
    /// What is wrong, briefly; empty if nothing is.
    pub trouble: String,
}

impl PartitionRow<'_> {
    pub fn owner(&self) -> Option<&str> {
        self.compute?.owner.as_deref()
    }

    pub fn standby(&self) -> Option<&str> {
        self.compute?.standby.as_deref()
    }

    pub fn lag(&self) -> u64 {
        let lags = [self.gate, self.compute].into_iter().flatten().filter_map(|task| task.lag);
        lags.max().unwrap_or(0)
    }

    pub fn gaps(&self) -> u64 {
        self.compute.map_or(0, |task| task.gaps)
    }

    /// The state as one character, since colour alone is not enough; empty if nothing is wrong.
    pub fn sign(&self) -> &'static str {
        let states = [self.gate, self.compute].map(|task| task.map(|task| (task.owner.is_some(), task.state)));
        let is = |wanted: TaskState| states.contains(&Some((true, wanted)));
        match () {
            () if states.iter().any(|state| state.is_none_or(|(is_owned, _)| !is_owned)) => "✕",
            () if is(TaskState::Failing) => "!",
            () if self.gaps() > 0 => "◌",
            () if is(TaskState::Silent) => "?",
            () if is(TaskState::Fenced) || is(TaskState::Stopping) => "⇄",
            () if is(TaskState::Catching) => "…",
            () if self.level != Level::Good => "◷",
            () => "",
        }
    }
}

/// All partitions in their order.
pub fn rows(view: &ClusterView) -> Vec<PartitionRow<'_>> {
    let mut tasks: Vec<(Option<&TaskView>, Option<&TaskView>)> = vec![(None, None); usize::from(view.partitions)];
    for task in &view.tasks {
        let Some(slot) = task.partition.and_then(|partition| tasks.get_mut(usize::from(partition))) else { continue };
        match task.kind {
            TaskKind::Gate => slot.0 = Some(task),
            TaskKind::Compute => slot.1 = Some(task),
            _ => {}
        }
    }
    let row =
        |(partition, (gate, compute)): (usize, (Option<_>, Option<_>))| row(view, partition as u16, gate, compute);
    tasks.into_iter().enumerate().map(row).collect()
}

fn row<'a>(
    view: &ClusterView,
    partition: u16,
    gate: Option<&'a TaskView>,
    compute: Option<&'a TaskView>,
) -> PartitionRow<'a> {
    let age_ms = compute.and_then(|task| view.age_ms(task.as_of.as_deref()?));
    let (mut level, mut troubles) = (Level::Good, Vec::new());
    for (name, task) in [("gate", gate), ("compute", compute)] {
        let of_task = task_level(task);
        if of_task != Level::Good {
            level = level.max(of_task);
            let since = task.and_then(|task| task.since.as_ref());
            let since = since.map_or(String::new(), |since| format!(", since {}", format::clock(since, &view.now)));
            troubles.push(format!("{name} {}{since}", state_text(task)));
        }
    }
    let gaps = compute.map_or(0, |task| task.gaps);
    if gaps > 0 {
        level = Level::Bad;
        troubles.push(format!("{gaps} gaps"));
    }
    if let Some(why) = compute.and_then(|task| task.inexact.as_ref()) {
        level = Level::Bad;
        troubles.push(format!("answers are not exact: {why}"));
    }
    if let Some(late) = age_ms.filter(|age_ms| *age_ms > OLD_MS) {
        level = Level::Bad;
        troubles.push(format!("results {} old", format::duration(late as f64)));
    }
    if compute.is_some_and(|task| is_age_unknown(view, task)) {
        level = Level::Bad;
        troubles.push("results of unknown age".to_owned());
    }
    let level = view.shown(level);
    PartitionRow { partition, gate, compute, age_ms, level, trouble: troubles.join("; ") }
}

pub fn task_level(task: Option<&TaskView>) -> Level {
    match task {
        None => Level::Bad,
        Some(task) if task.owner.is_none() => Level::Bad,
        Some(task) => state_level(task.state),
    }
}

pub fn state_level(state: TaskState) -> Level {
    match state {
        TaskState::Running => Level::Good,
        TaskState::Failing => Level::Bad,
        TaskState::Catching | TaskState::Fenced | TaskState::Stopping | TaskState::Silent => Level::Warn,
    }
}

fn state_text(task: Option<&TaskView>) -> String {
    match task {
        None => "is unknown".to_owned(),
        Some(task) if task.owner.is_none() => "has no owner".to_owned(),
        Some(task) if task.detail.is_empty() => task.state.name().to_owned(),
        Some(task) => format!("{}: {}", task.state.name(), task.detail),
    }
}

/// Partitions with a problem or a backlog; at most `most`, the worst first.
pub fn worst<'a>(rows: &[PartitionRow<'a>], most: usize) -> Vec<PartitionRow<'a>> {
    let mut worst: Vec<_> = rows.iter().filter(|row| row.level != Level::Good || row.lag() > 0).cloned().collect();
    worst.sort_by_key(|row| std::cmp::Reverse((row.level, row.gaps(), row.lag(), row.age_ms)));
    worst.truncate(most);
    worst
}
