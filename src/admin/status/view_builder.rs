//! Builds the `ClusterView` from the active master's state. Pure.
//!
//! Invariant: every node and task that the masters know is in the document, with or without a report. A report is used
//! only for the epoch that it was made under. Once its node sends no heartbeats, it only tells how old and how exact the answers
//! were left.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use holdfast_model::id::Epoch;
use holdfast_model::incident::{Incident, IncidentKind};
use holdfast_model::mode::{Mode, Policy, Tier, TierStanding};
use holdfast_model::report::{EMBEDDED, Endpoint, NodeReport, TaskReport, TaskState, TierReport};
use holdfast_model::task::{self, Assignment, NodeName, Role, Task};
use holdfast_net::control::{ClusterState, MasterStatus, NodeStatus, Sample};

use super::availability::AvailabilityView;
use super::health::{self, Findings, SETTLING_MS};
use super::redundancy::RedundancyView;
use super::upgrade::UpgradeState;
use super::user_view::{AnswersView, IntakeView};
use super::view::{
    ClusterView, Complaint, FreshnessView, IncidentView, Level, MasterView, Memory, NodeState, NodeView, Rates,
    SampleView, TaskKind, TaskView, TierView, to_rfc3339,
};
use super::without_owner;
use crate::readiness::Phase;

/// Without a heartbeat for this long, a node's report is no longer used.
const STALE_MS: i64 = 5_000;

/// What the answering node knows without the masters.
#[derive(Debug, Clone)]
pub struct ViewContext {
    /// The cluster's.
    pub name: String,
    pub version: String,
    pub timezone: String,
    pub partitions: u16,
    pub now_ms: i64,
    /// The answering node, and whether it serves.
    pub node: NodeName,
    pub phase: Phase,
    /// Since when it has known no active master.
    pub no_master_since_ms: Option<i64>,
    /// Rows that were pushed since then may have been lost by a restore.
    pub restored_ms: Option<i64>,
    /// Tiers with `policy = "manual"`.
    pub manual: BTreeSet<Tier>,
    /// Tables whose pushed rows count beside those with their keys.
    pub adding_tables: Vec<String>,
    pub upgrade: UpgradeState,
}

/// Reports of nodes that send heartbeats.
struct CurrentReports<'a> {
    reports: HashMap<&'a NodeName, &'a NodeReport>,
    tasks: HashMap<(&'a NodeName, &'a Task), &'a TaskReport>,
    /// What any node has said last of a task under an epoch, however long ago.
    last: HashMap<(&'a Task, Epoch), &'a TaskReport>,
}

impl ClusterView {
    pub fn of(state: &ClusterState, about: ViewContext) -> Self {
        let current = CurrentReports::of(state);
        let tasks: Vec<TaskView> =
            state.tasks.iter().map(|(task, who)| task_view(state, &current, task, who)).collect();
        let reports = || current.reports.values();
        let mut view = Self {
            name: about.name.clone(),
            version: about.version.clone(),
            cluster_version: about.upgrade.version.0,
            now: to_rfc3339(about.now_ms),
            timezone: about.timezone.clone(),
            partitions: about.partitions,
            ready: about.phase == Phase::Running,
            answered_by: about.node.to_string(),
            active_master: state.active.as_ref().map(NodeName::to_string),
            no_master_since: about.no_master_since_ms.filter(|_| state.active.is_none()).map(to_rfc3339),
            restored_to: about.restored_ms.map(to_rfc3339),
            term: state.term,
            answers: AnswersView::default(),
            intake: IntakeView::default(),
            redundancy: RedundancyView::default(),
            availability: AvailabilityView::of(state),
            complaints: Vec::new(),
            notes: Vec::new(),
            nodes: nodes(state, &current, &about),
            masters: state.masters.iter().map(master_view).collect(),
            tiers: state
                .tiers
                .iter()
                .filter_map(|(tier, standing)| tier_view(state, &current, (*tier, standing), &about.manual))
                .collect(),
            rates: reports().fold(Rates::default(), |sum, report| plus(sum, rates(report))),
            freshness: freshness(state, &tasks, about.now_ms),
            memory: Memory { resident_bytes: reports().map(|report| report.resident_bytes).sum() },
            tasks,
            rows_without_owner: without_owner::counts(state, &current.reports),
            incidents: state.incidents.iter().map(incident_view).collect(),
            history: state.history.iter().map(sample_view).collect(),
        };
        (view.answers, view.intake) = (AnswersView::of(&view), IntakeView::of(&view));
        view.redundancy = RedundancyView::of(&view);
        let Findings { complaints, notes } = health::findings(&view);
        (view.complaints, view.notes) = (complaints, notes);
        view.notes.extend(building(&current));
        view.notes.extend(without_owner::notes(&view.rows_without_owner));
        view.notes.extend(about.upgrade.note());
        view.notes.extend(about.restored_ms.map(restore_note));
        view.notes.extend(about.adding_tables.iter().map(|table| Complaint {
            level: Level::Good,
            what: format!("{table}: a row that is pushed twice counts twice"),
            since: None,
            advice: "this cluster was created before upserts existed; use a new data folder to get them".into(),
            follows_from: None,
        }));
        view
    }
}

impl<'a> CurrentReports<'a> {
    fn of(state: &'a ClusterState) -> Self {
        let is_current = |node: &&NodeStatus| {
            let is_recent = node.heard_ms.is_some_and(|heard_ms| state.at_ms - heard_ms <= STALE_MS);
            is_recent && node.state != task::NodeStanding::Lost
        };
        let nodes = state.nodes.iter().filter(is_current);
        let reports: HashMap<_, _> =
            nodes.filter_map(|node| Some((&node.profile.name, node.report.as_deref()?))).collect();
        let of_node = |(name, report): (&&'a NodeName, &&'a NodeReport)| {
            let name: &'a NodeName = name;
            let report: &'a NodeReport = report;
            report.tasks.iter().map(move |task| ((name, &task.task), task))
        };
        let tasks = reports.iter().flat_map(of_node).collect();
        let said = state.nodes.iter().filter_map(|node| node.report.as_deref()).flat_map(|report| &report.tasks);
        Self { reports, tasks, last: said.map(|task| ((&task.task, task.epoch), task)).collect() }
    }
}

fn restore_note(restored_ms: i64) -> Complaint {
    Complaint {
        level: Level::Good,
        what: format!("after a restore, rows pushed since {} may be missing", to_rfc3339(restored_ms)),
        since: None,
        advice: "resend them, if there were any; then run `holdfast confirm-rows`".into(),
        follows_from: None,
    }
}

/// Metrics that are new, and how far they are.
fn building(current: &CurrentReports<'_>) -> Vec<Complaint> {
    let mut tables: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (table, (counted, all)) in current.tasks.values().flat_map(|task| &task.building) {
        let sum = tables.entry(table).or_default();
        *sum = (sum.0 + counted, sum.1 + all);
    }
    let note = |(table, (counted, all)): (&str, (u64, u64))| Complaint {
        level: Level::Good,
        what: format!("{table} is new: {} % of the rows from before are counted", counted * 100 / all.max(1)),
        since: None,
        advice: "until then its answers are marked as incomplete; other metrics are not affected".into(),
        follows_from: None,
    };
    tables.into_iter().map(note).collect()
}

fn rates(report: &NodeReport) -> Rates {
    let rates = report.rates;
    Rates {
        changes_ingested: rounded(rates.ingested),
        changes_applied: rounded(rates.applied),
        queries: rounded(rates.queries),
        precomputed: rounded(rates.precomputed),
        without_cold: rounded(rates.without_cold),
    }
}

/// Three decimals: more would only make the document longer.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

fn plus(a: Rates, b: Rates) -> Rates {
    Rates {
        changes_ingested: a.changes_ingested + b.changes_ingested,
        changes_applied: a.changes_applied + b.changes_applied,
        queries: a.queries + b.queries,
        precomputed: a.precomputed + b.precomputed,
        without_cold: a.without_cold + b.without_cold,
    }
}

fn nodes(state: &ClusterState, current: &CurrentReports<'_>, about: &ViewContext) -> Vec<NodeView> {
    let mut owned: HashMap<&NodeName, (usize, usize)> = HashMap::new();
    for (_, who) in &state.tasks {
        who.owner.iter().for_each(|owner| owned.entry(owner).or_default().0 += 1);
        who.standby.iter().for_each(|standby| owned.entry(standby).or_default().1 += 1);
    }
    // Masters open an incident for a node that did not take its leave. A store is missed in any case.
    let is_missed = |name: &NodeName| {
        let lost =
            |it: &Incident| it.kind == IncidentKind::NodeLost && it.closed_ms.is_none() && *it.subject == *name.0;
        state.active.is_none() || state.incidents.iter().any(lost)
    };
    let view = |node: &NodeStatus| {
        let name = &node.profile.name;
        let (tasks, standby_tasks) = owned.get(name).copied().unwrap_or_default();
        // What does not change is taken from an old report, too.
        let last = node.report.as_deref();
        let report = current.reports.get(name).copied();
        NodeView {
            name: name.to_string(),
            roles: node.profile.roles.iter().map(|role| role_name(*role).to_owned()).collect(),
            state: node_state(node.state, (*name == about.node).then_some(about.phase)),
            since: to_rfc3339(node.since_ms),
            http: node.profile.http.as_deref().map(http_url).unwrap_or_default(),
            host: node.profile.host.clone(),
            started: last.map(|report| to_rfc3339(report.started_ms)).unwrap_or_default(),
            cores: last.map_or(0, |report| report.cores as usize),
            load: report.map_or(0.0, |report| rounded(report.load)),
            resident_bytes: report.map_or(0, |report| report.resident_bytes),
            rates: report.map(rates).unwrap_or_default(),
            tasks,
            standby_tasks,
            stopped: node.state == task::NodeStanding::Lost
                && !is_missed(name)
                && (!node.profile.roles.contains(&Role::Store)
                    || state.tasks.iter().any(|(task, _)| *task == Task::Store)),
            reports: report.is_some(),
            unreachable_servers: report.map(unreachable_servers).unwrap_or_default(),
            heard: node.heard_ms.map(to_rfc3339),
            version: last.map(|report| report.version.clone()).unwrap_or_default(),
        }
    };
    state.nodes.iter().map(view).collect()
}

fn unreachable_servers(report: &NodeReport) -> Vec<String> {
    let address = |(endpoint, is_reached): (&Endpoint, &bool)| match endpoint {
        Endpoint::Server { address, .. } if !is_reached => Some(address.clone()),
        _ => None,
    };
    report.reaches.iter().filter_map(address).collect()
}

/// A node names its scheme only if it is not http.
pub fn http_url(http: &str) -> String {
    if http.contains("://") { http.to_owned() } else { format!("http://{http}") }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Capture => "capture",
        Role::Gate => "gate",
        Role::Slave => "slave",
        Role::Query => "query",
        Role::Master => "master",
        Role::Store => "store",
    }
}

/// `own`: set if this is the answering node, which knows its phase before the masters do.
fn node_state(state: task::NodeStanding, own: Option<Phase>) -> NodeState {
    match (own, state) {
        (Some(Phase::Starting), _) => NodeState::Starting,
        (Some(Phase::Stopping), _) => NodeState::Stopping,
        (_, task::NodeStanding::Alive) => NodeState::Alive,
        (_, task::NodeStanding::Suspect) => NodeState::Suspect,
        (_, task::NodeStanding::Lost) => NodeState::Lost,
        (_, task::NodeStanding::Draining) => NodeState::Draining,
    }
}

fn master_view(master: &MasterStatus) -> MasterView {
    MasterView {
        id: master.id,
        address: master.address.clone(),
        node: master.node.as_ref().map(NodeName::to_string),
        active: master.is_active,
        votes: master.votes,
        reachable: master.reachable,
    }
}

/// `None` for a tier that no node uses.
fn tier_view(
    state: &ClusterState,
    current: &CurrentReports<'_>,
    (tier, standing): (Tier, &TierStanding),
    manual: &BTreeSet<Tier>,
) -> Option<TierView> {
    let reports = || {
        let in_order = state.nodes.iter().filter_map(|node| Some((node, current.reports.get(&node.profile.name)?)));
        in_order.filter_map(|(node, report)| Some((node, report.tiers.iter().find(|report| report.tier == tier)?)))
    };
    if reports().next().is_none() && !current.reports.is_empty() && standing.mode == Mode::Normal {
        return None;
    }
    let holders = || reports().map(|(_, report)| report).filter(|report| report.holds);
    // For a service, each node reports the same size, some of them an older one.
    let size = |size: fn(&TierReport) -> Option<u64>| {
        let held = holders().filter_map(size).reduce(|a, b| a + b);
        held.or_else(|| reports().filter_map(|(_, report)| size(report)).max())
    };
    let troubled = || reports().filter(|(_, report)| report.trouble.is_some());
    let (policy, until) = match standing.policy {
        Policy::Auto if manual.contains(&tier) => ("manual", None),
        Policy::Auto => ("auto", None),
        Policy::Hold(_) => ("hold", None),
        Policy::DrillUntil(until_ms) => ("drill", Some(to_rfc3339(until_ms))),
        Policy::NormalUntil(until_ms) => ("hold", Some(to_rfc3339(until_ms))),
    };
    let first_start = || state.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.started_ms)).min();
    let since_ms = if standing.since_ms > 0 { standing.since_ms } else { first_start().unwrap_or(state.at_ms) };
    let kind = holders().next().or(reports().map(|(_, report)| report).next()).map_or("unknown", |it| &it.kind);
    let has_store = state.nodes.iter().any(|node| node.profile.roles.contains(&Role::Store));
    Some(TierView {
        tier: tier.name().to_owned(),
        kind: kind.to_owned(),
        absent: kind == EMBEDDED && !has_store && !state.nodes.is_empty(),
        mode: standing.mode,
        policy: policy.to_owned(),
        until,
        since: to_rfc3339(since_ms),
        reason: Some(standing.reason.clone()).filter(|reason| !reason.is_empty()),
        used_bytes: size(|report| report.used_bytes),
        limit_bytes: size(|report| report.limit_bytes),
        calls: rounded(reports().map(|(_, report)| report.calls).sum()),
        troubled_nodes: troubled().map(|(node, _)| node.profile.name.to_string()).collect(),
        trouble: troubled().find_map(|(_, report)| report.trouble.clone()),
    })
}

fn task_view(state: &ClusterState, current: &CurrentReports<'_>, task: &Task, who: &Assignment) -> TaskView {
    let (kind, partition, subject) = match task {
        Task::Gate(partition) => (TaskKind::Gate, Some(partition.0), None),
        Task::Compute(partition) => (TaskKind::Compute, Some(partition.0), None),
        Task::Capture(source) => (TaskKind::Capture, None, Some(source.to_string())),
        Task::Archive(day) => (TaskKind::Archive, None, Some(day.to_string())),
        Task::AnalyseQueries(_) => (TaskKind::Analyse, None, Some("queries".to_owned())),
        Task::View(name) => (TaskKind::View, None, Some(name.to_string())),
        Task::Store => (TaskKind::Store, None, Some("tiers".to_owned())),
    };
    let last = current.last.get(&(task, who.epoch));
    let silent = |detail: &str| TaskView {
        kind,
        partition,
        subject: subject.clone(),
        owner: who.owner.as_ref().map(NodeName::to_string),
        standby: who.standby.as_ref().map(NodeName::to_string),
        epoch: who.epoch,
        state: TaskState::Silent,
        since: None,
        detail: detail.to_owned(),
        failing_tier: None,
        lag: None,
        as_of: last.and_then(|last| last.as_of_ms).filter(|as_of_ms| *as_of_ms > 0).map(to_rfc3339),
        kept_in: None,
        gaps: last.map_or(0, |last| last.gaps),
        inexact: last.and_then(|last| last.inexact.clone()),
    };
    let Some(owner) = &who.owner else { return silent("has no owner") };
    let report = current.tasks.get(&(owner, task)).filter(|report| report.epoch == who.epoch);
    let Some(report) = report else {
        let node = state.nodes.iter().find(|node| node.profile.name == *owner);
        let is_new = node.is_some_and(|node| node.report.is_none() && state.at_ms - node.since_ms <= SETTLING_MS);
        return match node {
            _ if is_new || current.reports.contains_key(owner) => {
                TaskView { state: TaskState::Catching, ..silent("its owner has not started it yet") }
            }
            // An operator looks for these two in different places.
            Some(_) => silent("its node sends no reports"),
            None => silent("its node is unknown"),
        };
    };
    TaskView {
        state: report.state,
        since: Some(to_rfc3339(report.since_ms)),
        failing_tier: report.failing_tier,
        lag: report.lag,
        kept_in: report.kept_in.map(|tier| tier.name().to_owned()),
        ..silent(&report.detail)
    }
}

fn freshness(state: &ClusterState, tasks: &[TaskView], now_ms: i64) -> FreshnessView {
    let oldest = tasks.iter().filter_map(|task| super::view::parse_rfc3339(task.as_of.as_deref()?)).min();
    // Without an active master the history ends in the past.
    let last = state.history.last().filter(|_| state.active.is_some());
    FreshnessView {
        p50_ms: last.and_then(|sample| sample.fresh_p50_ms).map(rounded),
        p99_ms: last.and_then(|sample| sample.fresh_p99_ms).map(rounded),
        oldest_ms: oldest.map(|as_of_ms| (now_ms - as_of_ms).max(0) as f64),
        lag: tasks.iter().filter(|task| task.kind == TaskKind::Gate).filter_map(|task| task.lag).sum(),
    }
}

fn incident_view(incident: &Incident) -> IncidentView {
    IncidentView {
        id: incident.id,
        kind: incident.kind,
        subject: incident.subject.clone(),
        text: incident.text.clone(),
        opened: to_rfc3339(incident.opened_ms),
        closed: incident.closed_ms.map(to_rfc3339),
    }
}

fn sample_view(sample: &Sample) -> SampleView {
    SampleView {
        at_ms: sample.at_ms,
        rates: Rates {
            changes_ingested: rounded(sample.ingested),
            changes_applied: rounded(sample.applied),
            queries: rounded(sample.queries),
            ..Rates::default()
        },
        freshness: FreshnessView {
            p50_ms: sample.fresh_p50_ms.map(rounded),
            p99_ms: sample.fresh_p99_ms.map(rounded),
            oldest_ms: sample.oldest_ms.map(rounded),
            lag: sample.lag,
        },
    }
}

#[cfg(test)]
#[path = "view_builder_tests.rs"]
mod tests;
