//! The catalog's commands, and the effects of applying them.
//!
//! Invariant: the outcome of a command depends on the catalog and the command alone, which carries its time, too. So
//! all masters get the same catalog.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::block::MetricTableId;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::cluster_record::MasterDecisions;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::definition_set::{ConfiguredTables, NewDefinitions};
use holdfast_model::first_rows::FirstRowsByPartition;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Epoch, Key};
use holdfast_model::incident::IncidentKind;
use holdfast_model::mode::{Mode, Policy, Tier};
use holdfast_model::push_history::PushMarks;
use holdfast_model::store_claim::StoreClaim;
pub use holdfast_model::task::NodeProfile;
use holdfast_model::task::{Assignment, BootId, NodeName, NodeStanding, Task};
use serde::{Deserialize, Serialize};

/// A decision of the active master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The active master's clock, Unix milliseconds. The catalog's own time never goes back, even if a master's clock
    /// does.
    pub at_ms: i64,
    pub change: CatalogChange,
}

impl Command {
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("command", bytes)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// A node has registered. With a new boot id it is another process, and the tasks of the one before have no owner
    /// until `moves` or a later `Assign` gives them one.
    JoinNode {
        node: NodeProfile,
        moves: Vec<Move>,
    },
    /// `Alive` and `Suspect` only.
    NodeStates(Vec<(NodeName, BootId, NodeStanding)>),
    /// The node's tasks that are not in `moves` have no owner afterwards.
    NodeLost {
        node: NodeName,
        boot: BootId,
        reason: String,
        moves: Vec<Move>,
    },
    /// A draining node gets no tasks, and `Assign` moves away those that it has. `false` ends that.
    DrainNode {
        node: NodeName,
        draining: bool,
    },
    /// Removes a lost node.
    ForgetNode {
        node: NodeName,
    },
    Assign(Vec<Move>),
    /// From the owner of the source's capture.
    SaveCheckpoint {
        source: Arc<str>,
        epoch: Epoch,
        #[serde(with = "codec::byte_string")]
        state: Bytes,
    },
    /// The task does not exist any more.
    EndTask {
        task: Task,
        epoch: Epoch,
    },
    /// Follows from the nodes' reports. Has no effect unless the policy is `Auto`.
    SetMode {
        tier: Tier,
        mode: Mode,
        reason: String,
    },
    /// An operator's decision.
    SetPolicy {
        tier: Tier,
        policy: Policy,
        reason: String,
    },
    /// Of the tables and metrics that are configured now.
    Define {
        fingerprint: u64,
    },
    OpenIncident {
        kind: IncidentKind,
        subject: String,
        text: String,
    },
    CloseIncident {
        kind: IncidentKind,
        subject: String,
    },
    /// Carries its time only, which ends operators' decisions that are due.
    PassTime,
    /// An operator's permanent decision: rows of these partition keys count no longer.
    DeleteKeys(Vec<Key>),
    /// As `Define`, with the metric tables.
    DefineTables {
        fingerprint: u64,
        tables: BTreeSet<MetricTableId>,
    },
    /// As `DefineTables`, with the tables that have a key.
    DefineAll(ConfiguredTables),
    /// As `DefineAll`, with the definitions themselves.
    Redefine(NewDefinitions),
    /// The tiers show decisions that the catalog has lost.
    Recover(Box<MasterDecisions>),
    ClaimStore(StoreClaim),
    SaveFirstRows(FirstRowsByPartition),
    /// All nodes read this cluster version.
    RaiseVersion(ClusterVersion),
    /// Has no effect if the cluster has an id.
    SetClusterId(ClusterId),
    SavePushMarks(PushMarks),
    /// An operator's word that no pushed rows are to be waited for.
    ConfirmRows,
}

/// Gives a task another owner or standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub task: Task,
    /// The task's epoch when the plan was made; zero for a new task. If the task has another one by now, the move is
    /// rejected.
    pub expect: Epoch,
    pub owner: Option<NodeName>,
    pub standby: Option<NodeName>,
}

/// A change that a command has made. Only the active master acts on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// `before` is `None` for a new task.
    Assigned {
        task: Task,
        now: Assignment,
        before: Option<Assignment>,
    },
    Ended {
        task: Task,
    },
    NodeIs {
        node: NodeName,
        state: NodeStanding,
    },
    Forgotten {
        node: NodeName,
    },
    ModeIs {
        tier: Tier,
        mode: Mode,
        policy: Policy,
    },
    Defined {
        version: u64,
        fingerprint: u64,
    },
    KeysDeleted,
    RowsConfirmed,
    VersionRaised,
    ClusterIdSet,
    Opened {
        incident: u64,
    },
    Closed {
        incident: u64,
    },
    /// The command, or one of its moves, was rejected.
    Nothing {
        reason: &'static str,
    },
}
