//! Turns what the actors of this node's tasks say into reports for the masters. Pure.
//!
//! Invariant: a report says what users of the task get: the answers' age is that of the place where queries find them, and
//! a gate names the tier that keeps new rows. A busy task stands as it last did.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_capture::capture_service::CaptureReport;
use holdfast_gate::serve::gate_actor::GateReport;
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::id::Epoch;
use holdfast_model::mode::Tier;
use holdfast_model::report::{TaskReport, TaskState};
use holdfast_model::task::Task;
use holdfast_query::maintained::task_service::{ViewReport, ViewTrouble};
use holdfast_runtime::supervisor_service::TaskReports;
use holdfast_slave::emission::EmissionReport;
use holdfast_slave::partition::events::PartitionReport;
use holdfast_slave::partition::phase::PartitionPhase;

/// What the actors say.
pub struct Reports {
    pub gates: TaskReports<GateReport>,
    pub partitions: TaskReports<PartitionReport>,
    pub captures: BTreeMap<Arc<str>, (Epoch, CaptureReport)>,
    pub views: BTreeMap<Arc<str>, (Epoch, ViewReport)>,
    pub store: Option<TaskCondition>,
}

/// A task's state, and why it is in it.
#[derive(Debug, Clone)]
pub struct TaskCondition {
    state: TaskState,
    detail: String,
    failing_tier: Option<Tier>,
}

impl TaskCondition {
    pub fn new(state: TaskState, detail: impl Into<String>) -> Self {
        Self { state, detail: detail.into(), failing_tier: None }
    }

    pub fn failing(detail: impl Into<String>, failing_tier: Option<Tier>) -> Self {
        Self { failing_tier, ..Self::new(TaskState::Failing, detail) }
    }

    fn put_into(self, report: TaskReport) -> TaskReport {
        TaskReport { state: self.state, detail: self.detail, failing_tier: self.failing_tier, ..report }
    }
}

/// Which tiers this node does without: they fail, or an operator has taken them out of use.
#[derive(Debug, Clone, Copy, Default)]
pub struct AwayTiers {
    pub mq: bool,
    pub kv: bool,
    pub hot: bool,
    pub cache: bool,
    pub cold: bool,
}

/// The last report of each task of this node.
#[derive(Debug, Default)]
pub struct KnownReports(BTreeMap<Task, TaskReport>);

impl Reports {
    /// One report for each task; one whose actor does not answer is silent. A busy one has the epoch of its assignment.
    pub fn of_tasks(&self, tasks: Vec<(Task, Epoch)>, away: AwayTiers) -> Vec<TaskReport> {
        let gates: BTreeMap<_, _> = self.gates.running.iter().map(|report| (report.partition, report)).collect();
        let partitions: BTreeMap<_, _> =
            self.partitions.running.iter().map(|report| (report.partition, report)).collect();
        let report = |(task, epoch): (Task, Epoch)| {
            // Only an actor that has taken the task up can be busy.
            let is_busy = match &task {
                Task::Gate(partition) => self.gates.busy.contains(partition),
                Task::Compute(partition) => self.partitions.busy.contains(partition),
                _ => false,
            };
            let base = silent(task.clone(), if is_busy { epoch } else { 0 });
            match &task {
                Task::Gate(partition) => gate_task(base, gates.get(partition).copied(), away),
                Task::Compute(partition) => compute_task(base, partitions.get(partition).copied(), away),
                Task::Capture(source) => capture_task(base, self.captures.get(source)),
                // It only waits for tiers, and those have reports of their own.
                Task::AnalyseQueries(_) => {
                    TaskReport { epoch, state: TaskState::Running, detail: String::new(), ..base }
                }
                Task::View(name) => view_task(base, self.views.get(name)),
                Task::Archive(_) => base,
                Task::Store => match self.store.clone() {
                    Some(condition) => condition.put_into(TaskReport { epoch, ..base }),
                    None => base,
                },
            }
        };
        tasks.into_iter().map(report).collect()
    }
}

impl KnownReports {
    /// Adds since when each task has been in its state, and repeats the last report of a busy one: the age of its answers
    /// shows how long it has been busy. Tasks that this node does not have any more are forgotten.
    pub fn renew(&mut self, now_ms: i64, tasks: Vec<TaskReport>) -> Vec<TaskReport> {
        let before = std::mem::take(&mut self.0);
        let renewed = |mut task: TaskReport| {
            let last = before.get(&task.task);
            let is_busy = task.state == TaskState::Silent && task.epoch > 0;
            match last.filter(|last| is_busy && last.epoch == task.epoch) {
                Some(last) => task = last.clone(),
                None => {
                    if is_busy {
                        (task.state, task.detail) = (TaskState::Catching, "busy with what it has missed".to_owned());
                    }
                    let stands_as = |report: &TaskReport| (report.state, report.inexact.is_none());
                    let same = last.filter(|last| stands_as(last) == stands_as(&task));
                    task.since_ms = same.map_or(now_ms, |last| last.since_ms);
                }
            }
            task
        };
        let tasks: Vec<TaskReport> = tasks.into_iter().map(renewed).collect();
        self.0 = tasks.iter().map(|task| (task.task.clone(), task.clone())).collect();
        tasks
    }
}

fn silent(task: Task, epoch: Epoch) -> TaskReport {
    TaskReport {
        task,
        epoch,
        state: TaskState::Silent,
        since_ms: 0,
        detail: "busy, or being restarted".to_owned(),
        lag: None,
        as_of_ms: None,
        gaps: 0,
        inexact: None,
        is_withheld: false,
        failing_tier: None,
        kept_in: None,
        rows: 0,
        building: BTreeMap::new(),
        new_metric_blocks: 0,
    }
}

fn gate_task(base: TaskReport, report: Option<&GateReport>, away: AwayTiers) -> TaskReport {
    let Some(report) = report else { return base };
    let condition = match (report.state, &report.trouble) {
        ("fenced", _) => TaskCondition::new(TaskState::Fenced, "fenced"),
        // Also while it retries.
        (_, Some(trouble)) => TaskCondition::failing(trouble, Some(Tier::Kv)),
        ("away", None) => TaskCondition::failing("mq: it cannot be read", Some(Tier::Mq)),
        ("looking", None) => TaskCondition::new(TaskState::Catching, "looking"),
        (state, None) => TaskCondition::new(TaskState::Running, state),
    };
    let kept_in = match report.state {
        "fenced" | "stopping" => None,
        _ if !report.is_mq_down && !away.mq => Some(Tier::Mq),
        _ => (report.takes_direct && !away.kv).then_some(Tier::Kv),
    };
    let rows = report.counted.accepted_rows;
    let base = TaskReport { epoch: ActorEpoch::from_number(report.epoch).assignment, ..base };
    TaskReport { lag: Some(report.mq_lag_changes), kept_in, rows, ..condition.put_into(base) }
}

fn capture_task(base: TaskReport, report: Option<&(Epoch, CaptureReport)>) -> TaskReport {
    let Some((epoch, report)) = report else { return base };
    let state = match report.state {
        "ended" => TaskState::Fenced,
        _ if report.log_warning.is_some() => TaskState::Failing,
        "following" | "snapshot" if report.parked.is_some() => TaskState::Failing,
        "following" => TaskState::Running,
        "pausing" | "stopped" => TaskState::Failing,
        _ => TaskState::Catching,
    };
    let detail = [&report.reason, &report.parked, &report.unreadable].into_iter().flatten().next();
    let readings = report.readings.iter().map(|(table, progress)| format!("reads {table}: {progress}"));
    let readings = readings.reduce(|first, next| format!("{first}; {next}"));
    let details = report.log_warning.iter().chain(detail).chain(&readings).cloned();
    let detail =
        details.reduce(|first, next| format!("{first}. Also: {next}")).unwrap_or_else(|| report.state.to_owned());
    let as_of_ms = Some(report.at_ms).filter(|at_ms| *at_ms > 0);
    TaskReport {
        epoch: *epoch,
        state,
        detail,
        lag: Some(report.in_flight as u64),
        as_of_ms,
        rows: report.changes,
        inexact: report.differed.clone(),
        // The warning is about the database, whatever else fails.
        failing_tier: report.failing_tier.filter(|_| report.log_warning.is_none()),
        ..base
    }
}

fn view_task(base: TaskReport, report: Option<&(Epoch, ViewReport)>) -> TaskReport {
    let Some((epoch, ViewReport { progress, trouble, differed, .. })) = report else { return base };
    let catching = |detail: String| TaskCondition::new(TaskState::Catching, detail);
    let condition = match trouble {
        Some(ViewTrouble::Stopped(reason)) => TaskCondition::failing(reason, None),
        Some(ViewTrouble::Mq(reason)) => TaskCondition::failing(reason, Some(Tier::Mq)),
        Some(ViewTrouble::Cold(reason)) => TaskCondition::failing(reason, Some(Tier::Cold)),
        Some(ViewTrouble::Owner(reason)) => catching(format!("it waits for {reason}")),
        None if !progress.is_caught_up => {
            catching(format!("it reads its tables; about {} rows are left", progress.unread_rows))
        }
        None if progress.has_spilled => catching("it publishes its rows".to_owned()),
        None if progress.uncomputable_rows > 0 => {
            let reason = progress.failure.as_deref().unwrap_or_default();
            TaskCondition::failing(
                format!("it cannot be computed over {} rows: {reason}", progress.uncomputable_rows),
                None,
            )
        }
        None => {
            let doing = if progress.is_verifying { "verifying" } else { "following" };
            let left_out = Some(progress.rows_without_owner).filter(|rows| *rows > 0);
            let left_out = left_out.map(|rows| format!("; {rows} rows have no owner, and are left out"));
            TaskCondition::new(TaskState::Running, format!("{doing}{}", left_out.unwrap_or_default()))
        }
    };
    TaskReport { epoch: *epoch, as_of_ms: progress.as_of_ms, inexact: differed.clone(), ..condition.put_into(base) }
}

fn compute_task(base: TaskReport, report: Option<&PartitionReport>, away: AwayTiers) -> TaskReport {
    let Some(report) = report else { return base };
    // Queries read the sinks that are there, and without any the owner's memory.
    let sinks = [(&report.hot, away.hot), (&report.cache, away.cache)];
    let used = || sinks.iter().filter(|(_, is_away)| !is_away).map(|(sink, _)| sink);
    let as_of_ms = match used().next() {
        Some(_) => used().filter_map(|sink| sink.as_of_ms).max(),
        None => Some(report.as_of_ms).filter(|as_of_ms| *as_of_ms > 0),
    };
    let base = TaskReport { epoch: ActorEpoch::from_number(report.epoch).assignment, ..base };
    TaskReport {
        as_of_ms,
        gaps: report.gaps as u64,
        inexact: report.inexact.clone(),
        is_withheld: report.lacks.is_some(),
        building: report.building.clone(),
        new_metric_blocks: report.new_metric_blocks as u64,
        ..compute_condition(report, away).put_into(base)
    }
}

fn compute_condition(report: &PartitionReport, away: AwayTiers) -> TaskCondition {
    let catching = |detail: String| TaskCondition::new(TaskState::Catching, detail);
    let running = |detail: &str| TaskCondition::new(TaskState::Running, detail);
    let failure = compute_failure(report, away);
    match &report.standing {
        PartitionPhase::Loading(_) => catching(failure.map_or_else(|| "loads its state".to_owned(), |it| it.detail)),
        PartitionPhase::CatchingUp { until, .. } => {
            catching(report.trouble.clone().unwrap_or_else(|| format!("reads kv up to {until}")))
        }
        PartitionPhase::Stalled { reason } => TaskCondition::failing(reason, None),
        PartitionPhase::Fenced { found } => {
            TaskCondition::new(TaskState::Fenced, format!("a newer owner stands at {found}"))
        }
        PartitionPhase::Stopping | PartitionPhase::Stopped => TaskCondition::new(TaskState::Stopping, ""),
        PartitionPhase::Counting => match failure {
            Some(failure) => failure,
            None if report.stands_in && !report.is_saved => running("bypasses kv; no other node has its state yet"),
            None if report.stands_in => running("bypasses kv"),
            None => running(""),
        },
    }
}

fn compute_failure(report: &PartitionReport, away: AwayTiers) -> Option<TaskCondition> {
    let own = report.lacks.as_ref().or(report.trouble.as_ref());
    let of_sink = |tier: Tier, sink: &EmissionReport, is_away: bool| {
        let trouble = sink.trouble.as_ref().filter(|_| !is_away)?;
        // Without a failed call, the owner itself holds its results back.
        Some(TaskCondition::failing(trouble, (sink.failures > 0).then_some(tier)))
    };
    own.map(|trouble| TaskCondition::failing(trouble, None))
        .or_else(|| report.kv_trouble.as_ref().map(|trouble| TaskCondition::failing(trouble, Some(Tier::Kv))))
        .or_else(|| of_sink(Tier::Hot, &report.hot, away.hot))
        .or_else(|| of_sink(Tier::Cache, &report.cache, away.cache))
        // Cold may be read well and take no writes: then nobody else notices.
        .or_else(|| of_sink(Tier::Cold, &report.cold, away.cold))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_gate::serve::gate_actor::GateCounters;
    use holdfast_model::id::{PartitionId, Tip};

    const PARTITION: PartitionId = PartitionId(3);

    fn counting(as_of_ms: i64, [hot, cache]: [(i64, Option<&str>); 2]) -> PartitionReport {
        let sink = |(as_of_ms, trouble): (i64, Option<&str>)| EmissionReport {
            as_of_ms: Some(as_of_ms),
            trouble: trouble.map(str::to_owned),
            ..EmissionReport::default()
        };
        PartitionReport {
            partition: PARTITION,
            epoch: ActorEpoch::new(7, 0).number(),
            standing: PartitionPhase::Counting,
            tip: Tip::default(),
            behind: false,
            rows_applied: 0,
            groups: 0,
            metric_rows: 0,
            state_bytes: 0,
            sources: 0,
            gaps: 0,
            as_of_ms,
            hot: sink(hot),
            cache: sink(cache),
            cold: EmissionReport::default(),
            last_snapshot_ms: None,
            kv_trouble: None,
            trouble: None,
            erased_keys: 0,
            lacks: None,
            inexact: None,
            is_saved: true,
            stands_in: false,
            building: BTreeMap::new(),
            new_metric_blocks: 0,
        }
    }

    #[test]
    fn answers_are_as_old_as_the_place_where_queries_find_them() {
        let refused = Some("hot: refused");
        let all = AwayTiers::default();
        let (no_hot, neither) = (AwayTiers { hot: true, ..all }, AwayTiers { hot: true, cache: true, ..all });
        for (away, report, expected) in [
            (all, counting(90, [(80, None), (70, None)]), (TaskState::Running, Some(80))),
            (no_hot, counting(90, [(10, refused), (70, None)]), (TaskState::Running, Some(70))),
            (neither, counting(90, [(10, refused), (20, refused)]), (TaskState::Running, Some(90))),
            // The tier works, and refuses this partition alone.
            (all, counting(90, [(10, refused), (70, None)]), (TaskState::Failing, Some(70))),
        ] {
            let said = compute_task(silent(Task::Compute(PARTITION), 0), Some(&report), away);
            assert_eq!((said.state, said.as_of_ms, said.epoch), (expected.0, expected.1, 7), "{away:?}");
        }
    }

    #[test]
    fn a_computation_names_a_tier_only_if_calls_to_it_fail() {
        let failing_tier = |report: &PartitionReport| {
            compute_task(silent(Task::Compute(PARTITION), 0), Some(report), AwayTiers::default()).failing_tier
        };
        let mut report = counting(90, [(10, Some("no")), (70, None)]);
        assert_eq!(failing_tier(&report), None);
        report.hot.failures = 1;
        assert_eq!(failing_tier(&report), Some(Tier::Hot));
        report.kv_trouble = Some("no".to_owned());
        assert_eq!(failing_tier(&report), Some(Tier::Kv));
        report.trouble = Some("hot: is the name of a stopped metric".to_owned());
        assert_eq!(failing_tier(&report), None);
    }

    #[test]
    fn a_gate_names_the_tier_that_keeps_new_rows() {
        let report = |state, is_mq_down, takes_direct| GateReport {
            partition: PARTITION,
            epoch: ActorEpoch::new(7, 0).number(),
            state,
            trouble: None,
            is_mq_down,
            takes_direct,
            tip: Tip::default(),
            offset: 0,
            mq_lag_batches: 0,
            mq_lag_changes: 0,
            applied_sources: 0,
            in_flight: 0,
            holes: 0,
            counted: GateCounters::default(),
            pushes_dropped: 0,
        };
        let all = AwayTiers::default();
        let (no_mq, neither) = (AwayTiers { mq: true, ..all }, AwayTiers { mq: true, kv: true, ..all });
        for (away, report, kept_in) in [
            (all, report("drained", false, true), Some(Tier::Mq)),
            // Nobody has sent rows since mq went away, so the gate itself has not noticed.
            (no_mq, report("drained", false, true), Some(Tier::Kv)),
            (all, report("away", true, true), Some(Tier::Kv)),
            (all, report("away", true, false), None),
            (neither, report("drained", false, true), None),
            (all, report("fenced", false, true), None),
        ] {
            let said = gate_task(silent(Task::Gate(PARTITION), 0), Some(&report), away);
            assert_eq!(said.kept_in, kept_in, "{away:?} {report:?}");
        }
    }

    #[test]
    fn a_busy_task_stands_as_it_last_did_and_counts_as_taken_up() {
        let (task, mut known) = (Task::Compute(PARTITION), KnownReports::default());
        let mut say = |now_ms: i64, is_busy: bool, report: Option<PartitionReport>| {
            let mut partitions = TaskReports::default();
            partitions.running.extend(report);
            partitions.busy.extend(is_busy.then_some(PARTITION));
            let reports = Reports {
                gates: TaskReports::default(),
                partitions,
                captures: BTreeMap::new(),
                views: BTreeMap::new(),
                store: None,
            };
            let said = known.renew(now_ms, reports.of_tasks(vec![(task.clone(), 7)], AwayTiers::default()));
            (said[0].epoch, said[0].state, said[0].since_ms, said[0].as_of_ms)
        };
        let counting = |as_of_ms| Some(counting(as_of_ms, [(as_of_ms, None), (as_of_ms, None)]));
        assert_eq!(say(1, true, None), (7, TaskState::Catching, 1, None), "it loads much and has said nothing yet");
        assert_eq!(say(2, false, counting(2)), (7, TaskState::Running, 2, Some(2)));
        assert_eq!(say(3, true, None), (7, TaskState::Running, 2, Some(2)));
        assert_eq!(say(4, false, counting(4)), (7, TaskState::Running, 2, Some(4)));
        assert_eq!(say(5, false, None), (0, TaskState::Silent, 5, None), "it was not started, or has crashed");
    }

    #[test]
    fn a_task_says_since_when_it_stands_as_it_does() {
        let mut known = KnownReports::default();
        let mut since_ms = |now_ms: i64, state: TaskState, inexact: Option<&str>| {
            let task = silent(Task::Archive(7), 0);
            known.renew(now_ms, vec![TaskReport { state, inexact: inexact.map(str::to_owned), ..task }])[0].since_ms
        };
        assert_eq!([since_ms(1, TaskState::Catching, None), since_ms(2, TaskState::Catching, None)], [1, 1]);
        assert_eq!([since_ms(3, TaskState::Running, None), since_ms(4, TaskState::Running, Some("a gap"))], [3, 4]);
        assert_eq!([since_ms(5, TaskState::Silent, None), since_ms(6, TaskState::Running, Some("two gaps"))], [5, 6]);
    }
}
