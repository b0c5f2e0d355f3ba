//! The control protocol between nodes and masters: membership, assignments, status.
//!
//! ```text
//!  node   ── Hello, Heartbeat, Tiers, Released, Leaving ──▶ active master    messages to service CONTROL, in order
//!  node   ◀── Leadership, Directory, Release, Order ─────── active master    messages to service NODE, in order
//!  node   ── Clock ──▶ active master ── Fitness ──▶ node                    among those messages
//!  anyone ── MasterRequest ──▶ master ── MasterReply ──▶ caller             calls to service CONTROL
//! ```
//!
//! Every node keeps a link to every master, but reports only to the active one. A directory is always complete, never a
//! difference, so the newest one is enough.
//!
//! Invariant: directories are ordered by `version` (the index in the masters' Raft log). A node never goes back to an
//! older one, so a deposed master that has not noticed its deposition cannot revoke anything.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::block::MetricTableId;
use holdfast_model::clock_standing::ClockVote;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::cluster_record::MasterDecisions;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::definition_set::NewDefinitions;
use holdfast_model::first_rows::{FirstRows, FirstRowsByPartition};
use holdfast_model::format::lead::{Lead, WithLead};
use holdfast_model::format::sections::SectionTag;
use holdfast_model::format::version::{ClusterVersion, UpgradeWait, VersionOffer};
use holdfast_model::id::{Epoch, Key, PartitionId};
use holdfast_model::incident::Incident;
use holdfast_model::mode::{Hold, Mode, Tier, TierStanding};
use holdfast_model::push_history::{PushHistory, PushMarks};
use holdfast_model::report::{NodeReport, TierReport};
use holdfast_model::store_claim::StoreClaim;
use holdfast_model::task::{Assignment, BootId, NodeName, NodeProfile, NodeStanding, SourceOrder, Task};
use serde::{Deserialize, Serialize};

/// From a node to the master that it believes to be active.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FromNode {
    /// Registers the node. Sent first, repeated on each new connection or active master, and until a directory contains
    /// the node with this boot id.
    Hello { profile: NodeProfile },
    /// A heartbeat. `directory` is the version that the node has, or zero; the master sends its directory if that is
    /// newer.
    Heartbeat { node: NodeName, boot: BootId, directory: u64, report: Option<Box<NodeReport>> },
    /// A tier's health has changed since the last heartbeat. Sent at once; the next heartbeat repeats it.
    Tiers { node: NodeName, boot: BootId, tiers: Vec<TierReport> },
    /// The answer to `Release`: the node has published and saved everything and no longer does the task.
    Released { node: NodeName, boot: BootId, task: Task, epoch: Epoch },
    /// The node is shutting down: its tasks are to be handed over, a few at a time and without delay. It may exit once
    /// a directory assigns it none.
    Leaving { node: NodeName, boot: BootId },
    /// Goes ahead of each `Hello` and each report. The answer is `Fitness`.
    Clock { node: NodeName, boot: BootId, reading: ClockReading },
    /// Goes ahead of each `Hello`, and is repeated during an upgrade. Releases up to 0.3.0 do not send it.
    Version { node: NodeName, boot: BootId, offer: VersionOffer },
}

/// Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    pub machine_ms: i64,
    /// What the process works with. It differs after the machine's clock has jumped.
    pub process_ms: i64,
}

/// From a master to a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FromMaster {
    /// Whether this master is active. Sent to every connected node when it changes, and in answer to a message that
    /// only the active master can handle.
    Leadership {
        term: u64,
        master: NodeName,
        is_active: bool,
        active: Option<String>,
    },
    Directory(Arc<Directory>),
    /// Finish this task and answer `Released`, because another node is to take over. A node that misses the deadline is
    /// fenced by the new owner.
    Release {
        task: Task,
        epoch: Epoch,
    },
    /// An operator's command for the node that captures a source under this assignment.
    Order {
        task: Task,
        epoch: Epoch,
        order: SourceOrder,
    },
    /// Only in answer to `Clock`: earlier releases cannot read it.
    Fitness {
        /// The machine's clock as it was read, if that is right.
        confirmed_ms: Option<i64>,
        /// Why clients should use other nodes.
        trouble: Option<String>,
    },
    /// Goes ahead of each `Fitness`, but only to a node that has offered a version with sections: earlier releases cannot read it.
    ClockVote {
        /// `process_ms` of the reading.
        read_ms: i64,
        vote: ClockVote,
    },
}

/// The cluster as the masters last decided it: nodes, assignments, tier modes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Directory {
    /// The Raft log index of the last command that it includes; zero before the first one. The highest bits have the era of its
    /// epochs, since the index begins again when masters have lost their log.
    #[serde(skip)]
    pub version: u64,
    pub term: u64,
    /// Sorted by name.
    pub nodes: Vec<(NodeProfile, NodeStanding)>,
    /// Sorted by task.
    pub tasks: Vec<(Task, Assignment)>,
    /// In the order of `Tier::ALL`.
    pub modes: Vec<(Tier, Mode)>,
    /// Tiers that operators have taken out of use.
    pub holds: Vec<Hold>,
    /// host:port of every current master.
    pub masters: Vec<String>,
    /// Partition keys whose data operators have deleted.
    pub deleted_keys: Arc<BTreeSet<Key>>,
    /// Metric tables that owners with an older epoch did not know.
    pub tables_since: BTreeMap<MetricTableId, Epoch>,
    /// Tables with a key whose pushed rows count beside those with the same key, as in releases before rows could replace others.
    /// `None`: not known yet.
    pub adding_tables: Option<BTreeSet<Arc<str>>>,
    /// `None`: not known yet.
    pub definitions: Option<DirectoryDefinitions>,
    /// New marks alone make no new directory. But an owner learns of its task together with the marks until then.
    #[serde(skip)]
    pub push_history: PushHistory,
    /// The formats that nodes write.
    #[serde(skip)]
    pub cluster_version: ClusterVersion,
    /// What the cluster's services are stamped with. `None`: the masters have not chosen it yet.
    #[serde(skip)]
    pub cluster_id: Option<ClusterId>,
}

const CLUSTER_ID: SectionTag<Option<ClusterId>> = SectionTag::required(50);

const PUSH_HISTORY: SectionTag<PushHistory> = SectionTag::required(40);

impl WithLead for Directory {
    fn split(&self) -> (Lead, Cow<'_, Self>) {
        let mut lead = Lead::new(self.cluster_version, self.version);
        lead.sections.put(CLUSTER_ID, &self.cluster_id);
        lead.sections.put(PUSH_HISTORY, &self.push_history);
        (lead, Cow::Borrowed(self))
    }

    fn join(&mut self, lead: &mut Lead) -> Result<(), CodecError> {
        self.version = lead.first;
        self.push_history = lead.sections.take(PUSH_HISTORY)?;
        self.cluster_version = lead.version;
        self.cluster_id = lead.sections.take(CLUSTER_ID)?;
        Ok(())
    }
}

holdfast_model::serde_with_lead!(Directory);

/// The tables and metrics in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryDefinitions {
    /// Grows with each change.
    pub version: u64,
    /// Owners with an older epoch have earlier definitions.
    pub since: Epoch,
    /// A `DefinitionSet` as JSON.
    pub text: Arc<str>,
}

/// Requests to a master. Standbys answer `NotActive`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MasterRequest {
    /// `history_after_ms`: the caller already has the samples up to here.
    State {
        history_after_ms: i64,
    },
    /// An operator forces the tier's mode, or releases it (`None`). `for_ms`: how long it lasts.
    HoldTier {
        tier: Tier,
        mode: Option<Mode>,
        for_ms: Option<u64>,
        by: String,
    },
    Drain {
        node: NodeName,
        draining: bool,
    },
    Forget {
        node: NodeName,
    },
    /// An operator's command for a source that is blocked. `Done` means that its owner has received it.
    OrderSource {
        source: Arc<str>,
        order: SourceOrder,
    },
    /// Reads the checkpoint from which a source's capture starts; checked against the assignment's epoch.
    Checkpoint {
        source: Arc<str>,
        epoch: Epoch,
    },
    /// Saves a source's checkpoint; checked against the assignment's epoch.
    SaveCheckpoint {
        source: Arc<str>,
        epoch: Epoch,
        #[serde(with = "codec::byte_string")]
        state: Bytes,
    },
    AddMaster {
        address: String,
    },
    RemoveMaster {
        address: String,
    },
    /// Rows of these partition keys count no longer, and what they counted is removed.
    DeleteKeys(Vec<Key>),
    /// Puts other tables and metrics in force.
    Define(Box<NewDefinitions>),
    /// Reads what only the masters know.
    Decisions,
    /// The catalog was compared with the tiers, so tasks may be assigned. With what they show, if the catalog has lost some of it.
    Recover(Option<Box<MasterDecisions>>),
    ClaimStore(StoreClaim),
    /// From a master that has its log, and another address than the group knows.
    MoveMaster {
        id: u64,
        address: String,
    },
    FirstRows(PartitionId),
    /// Partitions that have first rows keep theirs.
    SaveFirstRows(FirstRowsByPartition),
    /// Reads what the next cluster version waits for.
    Upgrade,
    /// From the active master's own node. A cluster that has an id keeps it.
    SetClusterId(ClusterId),
    /// Each replaces its partition's mark. Only from cluster version 6 on.
    SavePushMarks(PushMarks),
    /// An operator's word that no pushed rows are to be waited for.
    ConfirmRows,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MasterReply {
    State(Box<ClusterState>),
    /// Empty if none has been saved yet.
    Checkpoint {
        #[serde(with = "codec::byte_string")]
        state: Bytes,
    },
    Done,
    /// The request is invalid or impossible. The reason is shown to the operator.
    Refused {
        reason: String,
    },
    /// Retry at `active`, if it is known.
    NotActive {
        active: Option<String>,
    },
    /// The outcome is unknown. Repeating the request is safe.
    Unknown,
    /// `awaits_tiers`: no task is assigned before a request `Recover`.
    Decisions {
        decisions: Box<MasterDecisions>,
        awaits_tiers: bool,
    },
    /// The answer to a `ClaimStore` that will never be granted.
    OtherStore {
        node: NodeName,
    },
    /// `None`: the masters know of no pushed row.
    FirstRows(Option<FirstRows>),
    /// Never sent: a master of an earlier release could not read the request.
    Unsupported,
    /// `None`: the active master knows no later cluster version.
    Upgrade(Option<UpgradeWait>),
}

/// The active master's view of the cluster, for the status page and the command line.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterState {
    /// When this was true, Unix milliseconds. If `active` is `None` there is no active master, and the answering node
    /// reports only what it knows itself.
    pub at_ms: i64,
    pub active: Option<NodeName>,
    pub term: u64,
    pub version: u64,
    pub nodes: Vec<NodeStatus>,
    pub tasks: Vec<(Task, Assignment)>,
    /// In the order of `Tier::ALL`.
    pub tiers: Vec<(Tier, TierStanding)>,
    pub masters: Vec<MasterStatus>,
    /// Open ones first, then past ones, newest first.
    pub incidents: Vec<Incident>,
    /// Oldest first.
    pub history: Vec<Sample>,
}

/// A node with its last report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub profile: NodeProfile,
    pub state: NodeStanding,
    /// When `state` last changed, Unix milliseconds.
    pub since_ms: i64,
    /// When the answering master last received a message from the node, Unix milliseconds.
    pub heard_ms: Option<i64>,
    pub report: Option<Arc<NodeReport>>,
}

/// A member of the masters' Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterStatus {
    pub id: u64,
    pub address: String,
    /// The node at that address, if it is known.
    pub node: Option<NodeName>,
    pub is_active: bool,
    pub votes: bool,
    /// Is the answering master connected to it?
    pub reachable: bool,
}

/// The whole cluster's rates and delays over one interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// End of the interval, Unix milliseconds.
    pub at_ms: i64,
    /// Rows per second.
    pub ingested: f64,
    pub applied: f64,
    pub queries: f64,
    /// Freshness of the interval's emissions; `None` if there were none.
    pub fresh_p50_ms: Option<f64>,
    pub fresh_p99_ms: Option<f64>,
    /// The age of the oldest partition's results.
    pub oldest_ms: Option<f64>,
    pub lag: u64,
}
