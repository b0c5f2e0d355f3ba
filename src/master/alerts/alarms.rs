//! Decides which incidents to open and close, from the catalog, the nodes' reports and the masters' connections. Pure.
//!
//! Invariant: an incident opens only after its cause has lasted, and closes only after the cause has been gone for a
//! while. The set of subjects is small and fixed; reports cannot add to it.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::id::Epoch;
use holdfast_model::incident::{IncidentKind, NO_STORE, OLD_ANSWERS};
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::{EMBEDDED, OLD_MS, TaskReport, TaskState};
use holdfast_model::task::{Role, Task};

use crate::catalog::command::CatalogChange;
use crate::catalog::incidents::bounded;
use crate::scheduler::events::GroupView;
use crate::scheduler::node_sessions::{FRESH_MS, NodeSessions};

// Subjects of incidents.
pub const TASKS_NOT_STARTED: &str = "tasks not taken up";
pub const SLAVES_FOR_KV: &str = "slaves for kv";
pub const FAILING_TASKS: &str = "failing tasks";
pub const ALERTS: &str = "alerts";
pub const ANSWERS: &str = "answers";
pub const VERIFICATION: &str = "verification";
pub const MASTERS: &str = "masters";

/// A text lists so many items of several, and counts the others.
const LISTED_MAX: usize = 5;

/// A possible cause of an incident.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub kind: IncidentKind,
    pub subject: String,
    /// What is wrong; `None`: nothing is.
    pub text: Option<String>,
    pub opens_after_ms: i64,
    pub closes_after_ms: i64,
}

const FENCED: &str = "fenced by an owner that these masters do not know: another cluster may use the same services";

/// An owner starts a new task at once and reports it within a second. After this time something is wrong.
const START_TIMEOUT_MS: i64 = 5_000;

/// Between two changes of an incident's text: each goes through the masters' log.
const TEXT_INTERVAL_MS: i64 = 5_000;

#[derive(Debug, Default)]
pub struct Alarms {
    /// By the name of the condition: whether it holds, and since when that has not changed.
    since: BTreeMap<String, (bool, i64)>,
    /// When the text of an open incident was last changed.
    text_changed_ms: BTreeMap<String, i64>,
    /// Since when kv is in its mode, and how many slaves there were then.
    slaves_before: (i64, usize),
    /// Tasks that their owners do not report, with the epoch, and since when.
    not_started: BTreeMap<Task, (Epoch, i64)>,
}

impl Alarms {
    /// The changes that are due, each with the name of its condition.
    pub fn changes(
        &mut self,
        now_ms: i64,
        group: &GroupView<'_>,
        conditions: Vec<Condition>,
    ) -> Vec<(String, CatalogChange)> {
        let mut changes = Vec::new();
        for Condition { kind, subject, text, opens_after_ms, closes_after_ms } in conditions {
            let name = format!("{kind:?} {subject}");
            let holds = text.is_some();
            let since = self.since.entry(name.clone()).or_insert((holds, now_ms));
            if since.0 != holds || since.1 > now_ms {
                *since = (holds, now_ms);
            }
            let lasts_ms = now_ms - since.1;
            let open = group.catalog.incidents().find(kind, &subject);
            let is_open = open.is_some();
            match text {
                Some(text) if !is_open && lasts_ms >= opens_after_ms => {
                    self.text_changed_ms.insert(name.clone(), now_ms);
                    changes.push((name, CatalogChange::OpenIncident { kind, subject, text }));
                }
                Some(text) if open.is_some_and(|open| open.text != bounded(text.clone())) => {
                    let changed_ms = self.text_changed_ms.entry(name.clone()).or_insert(i64::MIN);
                    if now_ms.saturating_sub(*changed_ms) >= TEXT_INTERVAL_MS {
                        *changed_ms = now_ms;
                        changes.push((name, CatalogChange::OpenIncident { kind, subject, text }));
                    }
                }
                None if is_open && lasts_ms >= closes_after_ms => {
                    changes.push((name, CatalogChange::CloseIncident { kind, subject }));
                }
                _ => {}
            }
        }
        changes
    }

    /// Tasks that their owners do not start.
    pub fn not_started(&mut self, now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions) -> Condition {
        let owned = |task: &Task| group.catalog.task(task).and_then(|now| Some((now.owner.as_ref()?, now.epoch)));
        // Owners without a fresh report do not count: the failure detector deals with them.
        let mut reporting = BTreeMap::new();
        for (node, report, _) in sessions.reports(now_ms, group.catalog) {
            let mut started: Vec<_> = report.tasks.iter().map(|reported| (&reported.task, reported.epoch)).collect();
            started.sort_unstable();
            reporting.insert(node, started.into_iter().peekable());
        }
        let before = std::mem::take(&mut self.not_started);
        // All are in the order of their tasks, which spares thousands of searches.
        for (task, now) in group.catalog.tasks() {
            let Some(started) = now.owner.as_ref().and_then(|owner| reporting.get_mut(owner)) else { continue };
            while started.next_if(|it| *it < (task, now.epoch)).is_some() {}
            if started.next_if_eq(&(task, now.epoch)).is_some() {
                continue;
            }
            let known = before.get(task).filter(|(epoch, since_ms)| *epoch == now.epoch && *since_ms <= now_ms);
            self.not_started.insert(task.clone(), (now.epoch, known.map_or(now_ms, |(_, since_ms)| *since_ms)));
        }
        let stuck = self.not_started.keys().filter(|task| self.is_stuck(now_ms, task));
        let stuck: Vec<String> = stuck.filter_map(|task| Some(format!("{task} by {}", owned(task)?.0))).collect();
        Condition {
            kind: IncidentKind::Other,
            subject: TASKS_NOT_STARTED.to_owned(),
            text: (!stuck.is_empty()).then(|| format!("{}; see the logs of these nodes", listed(&stuck))),
            opens_after_ms: 0,
            // A new active master needs a report and then the same timeout to find them, too. Until then the incident
            // stays open.
            closes_after_ms: START_TIMEOUT_MS + FRESH_MS,
        }
    }

    /// Has the owner of this task failed to start it in time?
    pub fn is_stuck(&self, now_ms: i64, task: &Task) -> bool {
        self.not_started.get(task).is_some_and(|(_, since_ms)| now_ms - since_ms >= START_TIMEOUT_MS)
    }

    /// While slaves stand in for kv, there should be `factor` times as many as when kv failed.
    pub fn slaves(&mut self, group: &GroupView<'_>, factor: u32) -> Condition {
        let kv = group.catalog.tier(Tier::Kv);
        // The maximum of all counts so far: a slave that loses its connection for a moment looks newer than kv's
        // failure.
        let older = group.catalog.slaves().filter(|slave| slave.since_ms <= kv.since_ms).count();
        let before = if self.slaves_before.0 == kv.since_ms { self.slaves_before.1.max(older) } else { older };
        self.slaves_before = (kv.since_ms, before);
        let (wanted, count) = (before * factor as usize, group.catalog.slaves().count());
        let lacks_slaves = kv.mode == Mode::Degraded && count < wanted;
        Condition {
            kind: IncidentKind::Other,
            subject: SLAVES_FOR_KV.to_owned(),
            text: lacks_slaves
                .then(|| format!("{wanted} slaves are needed while kv is bypassed, and {count} are running")),
            opens_after_ms: 0,
            closes_after_ms: 0,
        }
    }
}

/// Lists the first items, and counts the others.
pub fn listed<T: ToString>(all: &[T]) -> String {
    let mut text = all.iter().take(LISTED_MAX).map(T::to_string).collect::<Vec<_>>().join(", ");
    if all.len() > LISTED_MAX {
        text.push_str(&format!(" and {} more", all.len() - LISTED_MAX));
    }
    text
}

/// The conditions that need no memory.
pub fn conditions(
    now_ms: i64,
    group: &GroupView<'_>,
    sessions: &NodeSessions,
    required: &BTreeSet<Task>,
) -> Vec<Condition> {
    let mut conditions = unowned(group, required);
    conditions.extend(from_reports(now_ms, group, sessions));
    conditions.extend([old_answers(now_ms, group, sessions), no_store(now_ms, group, sessions), masters(group)]);
    conditions
        .extend(super::cold_warnings::conditions(sessions.reports(now_ms, group.catalog).map(|(_, report, _)| report)));
    conditions
}

fn unowned(group: &GroupView<'_>, required: &BTreeSet<Task>) -> Vec<Condition> {
    const KINDS: [(&str, &str); 4] =
        [("gates", "gate"), ("computations", "slave"), ("other tasks", "capture or query"), ("stores", "store")];
    let kind = |task: &Task| match task {
        Task::Gate(_) => 0,
        Task::Compute(_) => 1,
        Task::Capture(_) | Task::Archive(_) | Task::AnalyseQueries(_) | Task::View(_) => 2,
        Task::Store => 3,
    };
    let mut counts = [0; KINDS.len()];
    let mut required = required.iter().peekable();
    // Both are in the order of their tasks.
    for (task, now) in group.catalog.tasks() {
        while let Some(unknown) = required.next_if(|it| *it < task) {
            counts[kind(unknown)] += 1;
        }
        required.next_if_eq(&task);
        counts[kind(task)] += usize::from(now.owner.is_none());
    }
    required.for_each(|unknown| counts[kind(unknown)] += 1);
    let condition = |((subject, role), count): ((&str, &str), usize)| Condition {
        kind: IncidentKind::Unowned,
        subject: subject.to_owned(),
        text: (count > 0).then(|| {
            format!("{count} of them have no owner, since no node with the role {role} can run them; start one")
        }),
        opens_after_ms: 2_000,
        closes_after_ms: 1_000,
    };
    KINDS.into_iter().zip(counts).map(condition).collect()
}

pub fn condition(kind: IncidentKind, subject: &str, opens_after_ms: i64, text: Option<String>) -> Condition {
    Condition { kind, subject: subject.to_owned(), text, opens_after_ms, closes_after_ms: 5_000 }
}

/// From the owners' reports on their tasks.
fn from_reports(now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions) -> [Condition; 6] {
    let (mut gaps, mut withheld, mut differences) = (BTreeSet::new(), vec![], BTreeSet::new());
    let mut differed = Vec::new();
    let mut undelivered = BTreeSet::new();
    // By reason, so that one that many tasks share is listed once.
    let mut failing: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    // A tier that is not in use has an incident of its own.
    let has_incident = |tier: Tier| group.catalog.tier(tier).mode != Mode::Normal;
    for (node, report, _) in sessions.reports(now_ms, group.catalog) {
        differences.extend(&report.differences);
        undelivered.extend(&report.undelivered);
        for reported in
            report.tasks.iter().filter(|it| it.state != TaskState::Running || it.gaps > 0 || it.inexact.is_some())
        {
            let TaskReport { task, epoch, state, detail, .. } = reported;
            let now = group.catalog.task(task);
            if now.is_none_or(|now| now.owner.as_ref() != Some(node) || now.epoch != *epoch) {
                continue;
            }
            if let (Task::Gate(partition) | Task::Compute(partition), true) = (task, reported.gaps > 0) {
                gaps.insert(partition.0);
            }
            if let (Task::Capture(name) | Task::View(name), Some(found)) = (task, &reported.inexact) {
                differed.push(format!("{name}: {found}"));
            }
            match state {
                TaskState::Failing if reported.is_withheld => withheld.push(format!("{task}: {detail}")),
                TaskState::Failing if reported.failing_tier.is_some_and(has_incident) => {}
                TaskState::Failing | TaskState::Fenced => {
                    // These masters have given the task to no other node, so it was fenced by an owner that they do not
                    // know.
                    let reason = if *state == TaskState::Fenced { FENCED } else { detail };
                    failing.entry(reason).or_default().push(format!("{task} on {node}"));
                }
                _ => {}
            }
        }
    }
    // The reason first: an incident's text is cut off at its limit.
    let failing: Vec<String> = failing.iter().map(|(reason, tasks)| format!("{reason} ({})", listed(tasks))).collect();
    let gaps: Vec<u16> = gaps.into_iter().collect();
    let differences = Vec::from_iter(differences);
    let undelivered = undelivered.first().map(|why| format!("notices cannot be delivered: {why}"));
    let difference = || {
        format!("{}; drain the node that computes the partition: its new owner writes both again", listed(&differences))
    };
    [
        condition(
            IncidentKind::Gap,
            "partitions",
            2_000,
            (!gaps.is_empty()).then(|| format!("changes are missing in {}; answers say so", listed(&gaps))),
        ),
        condition(
            IncidentKind::Unavailable,
            "partitions",
            2_000,
            (!withheld.is_empty()).then(|| format!("answers leave out {}", listed(&withheld))),
        ),
        condition(IncidentKind::Other, FAILING_TASKS, 5_000, (!failing.is_empty()).then(|| listed(&failing))),
        condition(IncidentKind::Other, ALERTS, 5_000, undelivered),
        condition(IncidentKind::Other, ANSWERS, 0, (!differences.is_empty()).then(difference)),
        condition(IncidentKind::Other, VERIFICATION, 0, (!differed.is_empty()).then(|| listed(&differed))),
    ]
}

/// Whatever the cause: it may have no incident of its own.
fn old_answers(now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions) -> Condition {
    let (mut old, mut reported, mut detail) = (BTreeSet::new(), 0, None);
    let open = group.catalog.incidents().find(IncidentKind::Other, OLD_ANSWERS);
    for (node, report, _) in sessions.reports(now_ms, group.catalog) {
        // All times are by the node's clock. One that has just started has its time to catch up.
        let is_old =
            |said: &TaskReport| report.at_ms - said.as_of_ms.unwrap_or(said.since_ms).max(report.started_ms) > OLD_MS;
        let computations = report.tasks.iter().filter(|said| matches!(said.task, Task::Compute(_)));
        for said in computations.filter(|said| open.is_some() || is_old(said)) {
            let now = group.catalog.task(&said.task);
            let is_own = now.is_some_and(|now| now.owner.as_ref() == Some(node) && now.epoch == said.epoch);
            let (Task::Compute(partition), true) = (&said.task, is_own) else { continue };
            if is_old(said) {
                old.insert(partition.0);
                detail = detail.or(Some(&said.detail).filter(|detail| !detail.is_empty()));
            }
            reported += usize::from(said.as_of_ms.is_some());
        }
    }
    let all = group.catalog.tasks().filter(|(task, _)| matches!(task, Task::Compute(_))).count();
    let text = match old.is_empty() {
        // Silence does not end it.
        true => open.filter(|_| reported < all).map(|open| open.text.clone()),
        false => Some(format!(
            "answers are more than {} s old in partitions {}: {}",
            OLD_MS / 1_000,
            listed(&Vec::from_iter(old)),
            detail.map_or("`holdfast status` says why", String::as_str)
        )),
    };
    let subject = OLD_ANSWERS.to_owned();
    Condition { kind: IncidentKind::Other, subject, text, opens_after_ms: 5_000, closes_after_ms: 5_000 }
}

/// A store that is lost has an incident as a node. This one was never there, or was forgotten.
fn no_store(now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions) -> Condition {
    let has_store = group.catalog.nodes().any(|node| node.profile.roles.contains(&Role::Store));
    let tiers = sessions.reports(now_ms, group.catalog).flat_map(|(_, report, _)| &report.tiers);
    let absent: BTreeSet<&str> =
        tiers.filter(|it| !has_store && it.kind == EMBEDDED).map(|it| it.tier.name()).collect();
    let text = (!absent.is_empty()).then(|| {
        let tiers = listed(&Vec::from_iter(absent));
        format!("no node has {tiers}; start one with the role store, or name a service in the tier's `kind`")
    });
    // The nodes of a new cluster start in any order.
    let (opens_after_ms, closes_after_ms) = (OLD_MS, FRESH_MS);
    Condition { kind: IncidentKind::Other, subject: NO_STORE.to_owned(), text, opens_after_ms, closes_after_ms }
}

fn masters(group: &GroupView<'_>) -> Condition {
    let unreachable: Vec<&str> = (group.masters.voters.iter().filter(|id| !group.is_reachable(**id)))
        .map(|id| group.masters.addresses.get(id).map_or("one without an address", String::as_str))
        .collect();
    let (all, reachable) = (group.masters.voters.len(), group.masters.voters.len() - unreachable.len());
    let text = || {
        let spare = reachable.saturating_sub(all / 2 + 1);
        format!(
            "{} cannot be reached, {reachable} of {all} can; the cluster can lose {spare} more and still decide",
            listed(&unreachable)
        )
    };
    Condition {
        kind: IncidentKind::Other,
        subject: MASTERS.to_owned(),
        text: (!unreachable.is_empty()).then(text),
        opens_after_ms: 5_000,
        closes_after_ms: 3_000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::ClusterCatalog;
    use crate::catalog::command::Command;
    use crate::raft::members::RaftMembers;

    #[test]
    fn an_incident_opens_and_closes_only_after_its_cause_has_lasted() {
        let (mut catalog, masters, reachable) = (ClusterCatalog::default(), RaftMembers::default(), BTreeSet::new());
        let mut alarms = Alarms::default();
        let mut opened = 0;
        let mut look = |now_ms: i64, is_so: bool| {
            let condition = Condition {
                kind: IncidentKind::Gap,
                subject: "x".into(),
                text: is_so.then(|| "wrong".into()),
                opens_after_ms: 100,
                closes_after_ms: 300,
            };
            let group = GroupView {
                catalog: &catalog,
                index: 1,
                applied: 1,
                term: 1,
                me: 1,
                masters: &masters,
                reachable: &reachable,
            };
            let changes = alarms.changes(now_ms, &group, vec![condition]);
            opened += changes.len();
            for (_, change) in changes {
                catalog.apply(Command { at_ms: now_ms, change });
            }
            catalog.incidents().open().count()
        };
        assert_eq!([look(0, true), look(99, true), look(100, true), look(150, true)], [0, 0, 1, 1]);
        // It comes and goes.
        for step in 0..10 {
            assert_eq!(look(200 + 50 * step, step % 2 == 0), 1);
        }
        assert_eq!([look(700, false), look(900, false), look(960, false), look(1_100, false)], [1, 1, 0, 0]);
        assert_eq!(opened, 2);
    }
}
