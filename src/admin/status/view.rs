//! The state of a cluster as one document: the response of `GET /api/v1/cluster`, which the page and `holdfast status`
//! show, too.
//!
//! Invariant: a node or task without a report is shown as silent, never left out.

use std::collections::BTreeMap;

use chrono::{DateTime, SecondsFormat};
use holdfast_model::incident::IncidentKind;
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::TaskState;
use holdfast_model::task::Role;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::availability::AvailabilityView;
use super::redundancy::RedundancyView;
use super::user_view::{AnswersView, IntakeView};

/// The state of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    pub name: String,
    /// holdfast's version on the answering node.
    pub version: String,
    /// The format version that nodes write. It rises once all nodes are upgraded.
    #[serde(default)]
    pub cluster_version: u32,
    /// RFC 3339, UTC.
    pub now: String,
    /// IANA name: decides where hours and days begin.
    pub timezone: String,
    pub partitions: u16,
    /// Whether the answering node serves every partition.
    pub ready: bool,
    /// The answering node.
    pub answered_by: String,
    /// Null if none is known. Then the document has only what the answering node knows.
    pub active_master: Option<String>,
    /// RFC 3339, UTC: since when no active master has been known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_master_since: Option<String>,
    /// RFC 3339, UTC: the cluster went back to a backup or to cold storage of this time. Present until an operator confirms the rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_to: Option<String>,
    /// Grows with each election of an active master.
    pub term: u64,
    /// Are answers right, and how old are they?
    #[serde(default)]
    pub answers: AnswersView,
    /// Are rows taken, and where are they kept?
    #[serde(default)]
    pub intake: IntakeView,
    /// May any one machine be lost?
    #[serde(default)]
    pub redundancy: RedundancyView,
    /// Have sellers got their dashboards?
    #[serde(default)]
    pub availability: AvailabilityView,
    /// Current problems: the worst cause first, each followed by its effects. Empty in a healthy cluster.
    #[serde(default)]
    pub complaints: Vec<Complaint>,
    /// Notes that need no action, such as drills and brief transitions.
    #[serde(default)]
    pub notes: Vec<Complaint>,
    pub nodes: Vec<NodeView>,
    #[serde(default)]
    pub masters: Vec<MasterView>,
    pub tiers: Vec<TierView>,
    pub rates: Rates,
    #[serde(default)]
    pub freshness: FreshnessView,
    pub memory: Memory,
    pub tasks: Vec<TaskView>,
    /// By table: rows that it leaves out, since their inherited owner or key is null. Only tables that can lack such rows are
    /// listed, once they are counted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rows_without_owner: BTreeMap<String, u64>,
    /// Open ones first, then the newest past ones.
    #[serde(default)]
    pub incidents: Vec<IncidentView>,
    /// Oldest first.
    #[serde(default)]
    pub history: Vec<SampleView>,
}

/// How bad a complaint is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    #[default]
    Good,
    /// It is temporary, or needs an operator before it gets worse.
    Warn,
    /// Users are affected: answers are inexact or stale, rows are refused, or the state is unknown.
    Bad,
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Complaint {
    pub level: Level,
    pub what: String,
    /// RFC 3339, UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// What to do, or what happens by itself.
    pub advice: String,
    /// The complaint that is its cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows_from: Option<String>,
}

/// A process of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    pub name: String,
    pub roles: Vec<String>,
    pub state: NodeState,
    /// RFC 3339, UTC: since when it has been in this state.
    #[serde(default)]
    pub since: String,
    /// Its HTTP address; empty if unknown.
    pub http: String,
    /// The machine's name, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// RFC 3339, UTC; empty without a report.
    pub started: String,
    pub cores: usize,
    /// Part of the cores in use over the last seconds, 0 to 1.
    pub load: f64,
    #[serde(default)]
    pub resident_bytes: u64,
    #[serde(default)]
    pub rates: Rates,
    /// Tasks that it owns.
    #[serde(default)]
    pub tasks: usize,
    /// Tasks that it takes over if their owner fails.
    #[serde(default)]
    pub standby_tasks: usize,
    /// It is lost because it was stopped cleanly.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stopped: bool,
    /// Whether it reported recently. If not, its numbers are missing or old.
    #[serde(default)]
    pub reports: bool,
    /// The addresses of those servers of hot or of a Redis Cluster that it cannot reach.
    #[serde(default)]
    pub unreachable_servers: Vec<String>,
    /// RFC 3339, UTC: its last heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard: Option<String>,
    #[serde(default)]
    pub version: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// Only for the answering node: it does not serve yet.
    Starting,
    Alive,
    /// Its connection was closed; it may return in a moment.
    Suspect,
    /// Its tasks were given to other nodes.
    Lost,
    /// It works, but gets no new tasks.
    Draining,
    /// Only for the answering node.
    Stopping,
}

/// A master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MasterView {
    pub id: u64,
    pub address: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub active: bool,
    /// False while a new master is catching up.
    pub votes: bool,
    pub reachable: bool,
}

/// A tier: mq, kv, hot, cache or cold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TierView {
    pub tier: String,
    pub kind: String,
    #[schema(value_type = String, example = "normal")]
    pub mode: Mode,
    /// `auto`, `manual` (only operators change the mode), `hold` (an operator holds it in this mode) or `drill`.
    pub policy: String,
    /// RFC 3339, UTC: when an operator's hold or drill ends by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// RFC 3339, UTC: since when it has been in this mode.
    pub since: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// Calls per second, of all nodes.
    #[serde(default)]
    pub calls: f64,
    /// Nodes whose last call to it failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub troubled_nodes: Vec<String>,
    /// The error of one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// It is embedded, and the cluster has no node with the role store.
    #[serde(default, skip_serializing_if = "is_false")]
    pub absent: bool,
}

impl TierView {
    /// Its mode for people.
    pub fn state(&self) -> &'static str {
        if self.absent { "absent" } else { self.mode.as_str() }
    }
}

/// Per second, over the last second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Rates {
    pub changes_ingested: f64,
    pub changes_applied: f64,
    pub queries: f64,
    /// Queries served from precomputed answers while the cold tier was unavailable.
    #[serde(default)]
    pub precomputed: f64,
    /// Queries refused because they needed the cold tier while it was unavailable.
    #[serde(default)]
    pub without_cold: f64,
}

/// Time from a change's arrival until it is visible, over the last seconds; null if no results were written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct FreshnessView {
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    /// The age of the oldest partition's results.
    pub oldest_ms: Option<f64>,
    /// Changes in mq that gates have not moved to kv yet.
    pub lag: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Memory {
    /// Sum over all nodes that report.
    pub resident_bytes: u64,
}

/// A unit of work with one owner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TaskView {
    pub kind: TaskKind,
    /// Set for `gate` and `compute`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// Set for the others: the source's name, or `queries`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Null if no node does it.
    pub owner: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<String>,
    pub epoch: u64,
    #[schema(value_type = String, example = "running")]
    pub state: TaskState,
    /// RFC 3339, UTC: since when it has been in this state, and its answers exact or not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// What it is doing, or why it fails.
    pub detail: String,
    /// The tier whose error makes it fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "kv")]
    pub failing_tier: Option<Tier>,
    /// Changes that it has not processed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// RFC 3339, UTC: all earlier changes are in the results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
    /// Set for `gate`: where rows that clients send now are kept, `mq` or `kv`; absent if it refuses them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_in: Option<String>,
    /// Known gaps. While there are any, answers that need this partition are not exact.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub gaps: u64,
    /// Set for `compute`: why answers that need the partition are not exact; absent if they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inexact: Option<String>,
}

fn is_false(value: &bool) -> bool {
    !*value
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskKind {
    Gate,
    Compute,
    Capture,
    Archive,
    Analyse,
    Store,
    View,
}

impl TaskKind {
    /// The role that a node needs to own it.
    pub fn role(self) -> Role {
        match self {
            Self::Gate => Role::Gate,
            Self::Compute | Self::Archive => Role::Slave,
            Self::Capture => Role::Capture,
            Self::Analyse | Self::View => Role::Query,
            Self::Store => Role::Store,
        }
    }
}

/// A problem with its start and end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IncidentView {
    pub id: u64,
    #[schema(value_type = String, example = "tier_degraded")]
    pub kind: IncidentKind,
    /// What it concerns: `kv`, a node's name, a partition.
    pub subject: String,
    pub text: String,
    /// RFC 3339, UTC.
    pub opened: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<String>,
}

/// All incidents that are remembered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IncidentsView {
    pub open: Vec<IncidentView>,
    /// The newest first.
    pub past: Vec<IncidentView>,
}

/// The whole cluster during one interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SampleView {
    /// Its end, Unix milliseconds.
    pub at_ms: i64,
    pub rates: Rates,
    pub freshness: FreshnessView,
}

impl TaskKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Gate => "gate",
            Self::Compute => "compute",
            Self::Capture => "capture",
            Self::Archive => "archive",
            Self::Analyse => "analyse",
            Self::Store => "store",
            Self::View => "view",
        }
    }
}

impl ClusterView {
    /// Otherwise the embedded tiers are bound to one node.
    pub fn is_store_a_task(&self) -> bool {
        self.tasks.iter().any(|task| task.kind == TaskKind::Store)
    }
}

impl NodeState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Lost => "lost",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
        }
    }

    pub fn level(self) -> Level {
        match self {
            Self::Alive => Level::Good,
            Self::Lost => Level::Bad,
            Self::Starting | Self::Suspect | Self::Draining | Self::Stopping => Level::Warn,
        }
    }
}

impl Level {
    /// The name in JSON and in the style sheet.
    pub fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }
}

impl ClusterView {
    /// Tasks by kind and state.
    pub fn task_counts(&self) -> BTreeMap<(TaskKind, TaskState), u64> {
        let mut counts = BTreeMap::new();
        for task in &self.tasks {
            *counts.entry((task.kind, task.state)).or_insert(0) += 1;
        }
        counts
    }

    /// The worst complaint's level.
    pub fn level(&self) -> Level {
        self.complaints.iter().map(|complaint| complaint.level).max().unwrap_or_default()
    }

    /// A part's own level, as it is shown: no part is worse than the whole.
    pub fn shown(&self, own: Level) -> Level {
        own.min(self.level().max(Level::Warn))
    }

    /// Is the task being given to a node? That takes a moment, and users wait for it.
    pub fn is_moving(&self, task: &TaskView) -> bool {
        if task.owner.is_some() {
            return task.state == TaskState::Catching;
        }
        let role = task.kind.role().name();
        let can_do = |node: &NodeView| node.state == NodeState::Alive && node.roles.iter().any(|own| own == role);
        let is_stuck = |it: &IncidentView| it.kind == IncidentKind::Unowned && it.closed.is_none();
        self.active_master.is_some() && self.nodes.iter().any(can_do) && !self.incidents.iter().any(is_stuck)
    }

    /// Unix milliseconds of `now`.
    pub fn now_ms(&self) -> i64 {
        parse_rfc3339(&self.now).unwrap_or_default()
    }

    /// Age at the document's time; never negative, although clocks differ a little.
    pub fn age_ms(&self, at: &str) -> Option<i64> {
        Some((self.now_ms() - parse_rfc3339(at)?).max(0))
    }

    pub fn incidents(&self) -> IncidentsView {
        let (past, open) = self.incidents.iter().cloned().partition(|incident| incident.closed.is_some());
        IncidentsView { open, past }
    }
}

/// Unix milliseconds as RFC 3339 in UTC.
pub fn to_rfc3339(at_ms: i64) -> String {
    let moment = DateTime::from_timestamp_millis(at_ms);
    moment.map_or_else(|| at_ms.to_string(), |moment| moment.to_rfc3339_opts(SecondsFormat::Millis, true))
}

/// Unix milliseconds of an RFC 3339 time.
pub fn parse_rfc3339(text: &str) -> Option<i64> {
    Some(DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis())
}
