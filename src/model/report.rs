//! What a node reports: the state of its tasks, its load, and its view of the tiers.
//!
//! Invariant: a report describes one moment of one process. Wherever it is shown, its age is shown, too.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::availability::DashboardCounts;
use super::codec::CodecError;
use super::format::former;
use super::format::lead::{Lead, WithLead};
use super::format::sections::SectionTag;
use super::format::version::ClusterVersion;
use super::id::Epoch;
use super::mode::Tier;
use super::task::Task;

/// Answers of a higher age are old: heartbeats renew them every second.
pub const OLD_MS: i64 = 15_000;
/// Clocks that differ by up to so much agree.
pub const CLOCKS_AGREE_MS: i64 = 2_000;
/// A clock that is off by more is never used, and a time that is further ahead is not believed (design I15).
pub const CLOCK_OFF_MAX_MS: i64 = 60_000;

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    Running,
    /// Reading the backlog.
    Catching,
    /// A tier fails, or the task cannot count what it reads. It goes on by itself when that ends.
    Failing,
    /// Another owner has taken over.
    Fenced,
    Stopping,
    /// It does not answer: it is busy or restarting, or its node is silent.
    Silent,
}

impl TaskState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Catching => "catching",
            Self::Failing => "failing",
            Self::Fenced => "fenced",
            Self::Stopping => "stopping",
            Self::Silent => "silent",
        }
    }
}

/// A task, as its owner reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    pub task: Task,
    /// The epoch of its assignment.
    pub epoch: Epoch,
    pub state: TaskState,
    /// Since when its state and its exactness have not changed, by the node's clock, Unix milliseconds.
    pub since_ms: i64,
    /// What it does, for people.
    pub detail: String,
    /// Changes that it has yet to process: its consumer lag.
    pub lag: Option<u64>,
    /// Unix milliseconds: all changes before are in answers.
    pub as_of_ms: Option<i64>,
    /// Gaps that are known.
    pub gaps: u64,
    /// Why answers from its results are not exact; `None`: they are. Of a capture or a view: what a verification has just corrected.
    pub inexact: Option<String>,
    /// It lacks so much that it publishes nothing; `detail` says what.
    pub is_withheld: bool,
    /// Where a gate keeps the rows that clients send now: mq or kv. `None`: it refuses them.
    pub kept_in: Option<Tier>,
    /// Rows processed since the task started here: its weight for placement.
    pub rows: u64,
    /// New metric tables: of the rows from before, how many are counted, and all.
    pub building: BTreeMap<String, (u64, u64)>,
    /// The tier whose error makes it fail. Its node's report has it in a section.
    #[serde(skip)]
    pub failing_tier: Option<Tier>,
    /// Blocks that this owner has of new and changed metrics. Its node's report has them in a section.
    #[serde(skip)]
    pub new_metric_blocks: u64,
}

/// The `kind` of a tier that the node with the role store has.
pub const EMBEDDED: &str = "embedded";
/// The `kind` of a further report on cold, behind those of the tiers: its documents cannot be written. The tier itself works.
pub const DOCUMENTS: &str = "documents";
/// The `kind` of a further report on cold: whether the node could be the store of a log in a bucket.
pub const LOG_BUCKET: &str = "log bucket";
/// The `kind` of a further report on cold: a lifecycle rule of its bucket, or of the log's, removes objects.
pub const EXPIRY: &str = "lifecycle rule";
/// The `kind` of a further report on mq: the node does not reach the leaders of some partitions.
pub const LEADERS: &str = "leaders";

/// A tier, as a node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TierReport {
    pub tier: Tier,
    /// `embedded`, `redis`, …
    pub kind: String,
    /// Is the tier's data on this node? Then the sizes are this node's share; otherwise they are those of the whole service.
    pub holds: bool,
    pub used_bytes: Option<u64>,
    pub limit_bytes: Option<u64>,
    /// Calls that this node makes to it, per second.
    pub calls: f64,
    /// The error of the last call, if none has succeeded since.
    pub trouble: Option<String>,
}

impl TierReport {
    /// One behind those of the tiers.
    pub fn further(tier: Tier, kind: &str, trouble: Option<String>) -> Self {
        Self { tier, kind: kind.to_owned(), holds: false, used_bytes: None, limit_bytes: None, calls: 0.0, trouble }
    }
}

/// What some nodes may reach and others not, apart from whole tiers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Endpoint {
    /// One of a tier's several servers. All nodes know it by this address.
    Server {
        tier: Tier,
        address: String,
    },
    Source(Arc<str>),
    /// The node's own data folder. It is reached while it can be written.
    Disk,
}

/// Whether a node's last attempt has reached each endpoint. One that it does not try is left out.
pub type Reachability = BTreeMap<Endpoint, bool>;

/// Per second, over the last second or so.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeRates {
    pub ingested: f64,
    pub applied: f64,
    pub queries: f64,
    /// Queries answered by what was computed before cold went away, and queries that nothing but cold could answer.
    pub precomputed: f64,
    pub without_cold: f64,
}

/// From a change's time of arrival to its being visible, over the last seconds; milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Freshness {
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// How many emissions were measured. With none, the percentiles mean nothing.
    pub samples: u64,
}

/// By the present name of a `[[table]]`: how many rows of one source it leaves out, since their inherited owner or key is null. It has
/// only tables that can lack such rows, once they are counted.
pub type RowsWithoutOwner = BTreeMap<String, u64>;

/// A process, as it reports itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct NodeReport {
    /// When it was made, by the node's clock, Unix milliseconds.
    #[serde(skip)]
    pub at_ms: i64,
    pub started_ms: i64,
    pub version: String,
    pub cores: u32,
    /// The part of the cores in use, 0 to 1.
    pub load: f64,
    pub resident_bytes: u64,
    pub rates: NodeRates,
    pub freshness: Freshness,
    pub tasks: Vec<TaskReport>,
    pub tiers: Vec<TierReport>,
    /// Recent differences between the cache and its fallbacks.
    pub differences: Vec<String>,
    /// A webhook of alerts that fails, and why.
    #[serde(skip)]
    pub undelivered: Option<String>,
    /// By the name of each source that it captures.
    #[serde(skip)]
    pub rows_without_owner: BTreeMap<String, RowsWithoutOwner>,
    /// Sent from cluster version 6 on.
    #[serde(skip)]
    pub reaches: Reachability,
    /// That its clients have asked for, in the last `availability::DAYS`.
    #[serde(skip)]
    pub dashboards: DashboardCounts,
    /// As the node knows it. Decides the report's form.
    #[serde(skip)]
    pub cluster_version: ClusterVersion,
}

const UNDELIVERED: SectionTag<Option<String>> = SectionTag::ignorable(1);
const ROWS_WITHOUT_OWNER: SectionTag<BTreeMap<String, RowsWithoutOwner>> = SectionTag::ignorable(20);
const REACHES: SectionTag<Reachability> = SectionTag::ignorable(50);
const FAILING_TIERS: SectionTag<BTreeMap<Task, Tier>> = SectionTag::ignorable(51);
const DASHBOARDS: SectionTag<DashboardCounts> = SectionTag::ignorable(52);
const NEW_METRIC_BLOCKS: SectionTag<BTreeMap<Task, u64>> = SectionTag::ignorable(53);

impl WithLead for NodeReport {
    fn split(&self) -> (Lead, Cow<'_, Self>) {
        let mut lead = Lead::new(self.cluster_version, self.at_ms.cast_unsigned());
        let mut rest = Cow::Borrowed(self);
        lead.sections.put(UNDELIVERED, &self.undelivered);
        lead.sections.put(ROWS_WITHOUT_OWNER, &self.rows_without_owner);
        lead.sections.put(REACHES, &self.reaches);
        lead.sections.put(DASHBOARDS, &self.dashboards);
        let failing = self.tasks.iter().filter_map(|report| Some((report.task.clone(), report.failing_tier?)));
        lead.sections.put(FAILING_TIERS, &failing.collect());
        let renewed = self.tasks.iter().filter(|report| report.new_metric_blocks > 0);
        lead.sections.put(NEW_METRIC_BLOCKS, &renewed.map(|it| (it.task.clone(), it.new_metric_blocks)).collect());
        if !lead.version.has_sections() {
            former::write_report(rest.to_mut());
        }
        (lead, rest)
    }

    fn join(&mut self, lead: &mut Lead) -> Result<(), CodecError> {
        self.at_ms = lead.first.cast_signed();
        self.cluster_version = lead.version;
        self.undelivered = lead.sections.take(UNDELIVERED)?;
        self.rows_without_owner = lead.sections.take(ROWS_WITHOUT_OWNER)?;
        self.reaches = lead.sections.take(REACHES)?;
        self.dashboards = lead.sections.take(DASHBOARDS)?;
        let failing_tiers = lead.sections.take(FAILING_TIERS)?;
        let new_metric_blocks = lead.sections.take(NEW_METRIC_BLOCKS)?;
        for report in &mut self.tasks {
            report.failing_tier = failing_tiers.get(&report.task).copied();
            report.new_metric_blocks = new_metric_blocks.get(&report.task).copied().unwrap_or(0);
        }
        if !lead.version.has_sections() {
            former::read_report(self);
        }
        Ok(())
    }
}

crate::serde_with_lead!(NodeReport);
