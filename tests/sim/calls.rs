//! Calls to tiers and their replies: effects and inputs of the production state machines on their way.
//!
//! Invariant: every call gets exactly one reply, or none if its effect needs none. A lost reply becomes a failure.

use holdfast::gate::partition;
use holdfast::gate::partition::committer;
use holdfast::gate::partition::sequencer::PublicationId;
use holdfast::model::batch::Batch;
use holdfast::model::id::{PartitionId, SourceId, Tip};
use holdfast::model::position::Span;
use holdfast::slave::partition::events;
use holdfast::slave::partition::file_tasks::FileTask;
use holdfast::tiers::cold::{ChangesSinceCold, ColdQuery, ColdRead};
use holdfast::tiers::kv::{Append, Snapshot};
use holdfast::tiers::mq::Offset;
use holdfast::tiers::{SinkName, SinkQuery, SinkRead, SinkWrite, TierError};

pub type ActorId = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Tier {
    Mq,
    Kv,
    Hot,
    Cache,
    Cold,
}

pub const TIERS: [Tier; 5] = [Tier::Mq, Tier::Kv, Tier::Hot, Tier::Cache, Tier::Cold];

impl Tier {
    pub fn name(self) -> &'static str {
        match self {
            Self::Mq => "mq",
            Self::Kv => "kv",
            Self::Hot => "hot",
            Self::Cache => "cache",
            Self::Cold => "cold",
        }
    }

    pub fn failure(self, reason: &str) -> TierError {
        TierError::Unavailable { tier: self.name(), reason: reason.into() }
    }
}

#[derive(Debug, Clone)]
pub struct Call {
    pub from: ActorId,
    pub partition: PartitionId,
    pub operation: Operation,
}

#[derive(Debug, Clone)]
pub enum Operation {
    // Calls of gates.
    ReadHead,
    ReadTip,
    ReadMq { from: Offset },
    AwaitMq { from: Offset },
    Probe { at_ms: i64, from: Offset },
    Append(Append),
    Publish(PublicationId, Batch),
    TrimMq { before: Offset },
    // Calls of slaves.
    ReadSnapshot,
    ReadSlaveHead,
    Rewind { missing: Vec<(SourceId, Span)>, at_ms: i64 },
    ReadChunks { after: Tip },
    ReadSinkHead(SinkName),
    Write(SinkName, SinkWrite),
    PutSnapshot(Snapshot),
    CopySnapshot(events::SnapshotCopy),
    TrimKv { through: Tip, before_ms: i64 },
    File(FileTask),
    // Of a query, by its number and the index of the partition.
    ReadSink { query: (u64, usize), name: SinkName, asked: SinkQuery },
    ReadCold { query: (u64, usize), asked: ColdQuery },
    // Of capture.
    Capture(Span, Batch),
}

#[derive(Debug)]
pub enum Reply {
    Gate(partition::Input),
    Slave(events::Input),
    Query((u64, usize), Result<SinkRead, TierError>),
    Cold((u64, usize), ColdQuery, Result<ColdRead, TierError>),
    /// From a partition's owner.
    Changes((u64, usize), Result<ChangesSinceCold, TierError>),
    Capture(PartitionId, Span, Result<Offset, TierError>),
    /// The caller does not wait.
    Nothing,
}

pub fn sink_tier(name: SinkName) -> Tier {
    match name {
        SinkName::Hot => Tier::Hot,
        SinkName::Cache => Tier::Cache,
        SinkName::Cold => Tier::Cold,
    }
}

impl Operation {
    pub fn tier(&self) -> Tier {
        match self {
            Self::ReadMq { .. }
            | Self::AwaitMq { .. }
            | Self::Probe { .. }
            | Self::Publish(..)
            | Self::TrimMq { .. } => Tier::Mq,
            Self::Capture(..) => Tier::Mq,
            Self::ReadHead | Self::ReadTip | Self::Append(_) => Tier::Kv,
            Self::ReadSnapshot | Self::ReadSlaveHead | Self::ReadChunks { .. } => Tier::Kv,
            Self::PutSnapshot(_) | Self::TrimKv { .. } | Self::Rewind { .. } => Tier::Kv,
            Self::ReadSinkHead(name) | Self::Write(name, _) | Self::ReadSink { name, .. } => sink_tier(*name),
            Self::ReadCold { .. } | Self::CopySnapshot(_) | Self::File(_) => Tier::Cold,
        }
    }

    /// Batches keep their order on the way to mq, since they share a connection.
    pub fn is_publication(&self) -> bool {
        matches!(self, Self::Publish(..) | Self::Capture(..))
    }
}

impl Call {
    /// Text for a replay: the batches in the call.
    pub fn shown(&self) -> Option<String> {
        let batch =
            |Batch { header, .. }: &Batch| format!("{} {} with {} rows", header.source, header.span, header.rows);
        match &self.operation {
            Operation::Publish(_, it) | Operation::Capture(_, it) => Some(batch(it)),
            Operation::Append(Append { chunk, .. }) => {
                let batches: Vec<String> = chunk.batches.iter().map(batch).collect();
                Some(format!("chunk {} after {}: {}", chunk.id, chunk.previous, batches.join(", ")))
            }
            Operation::ReadChunks { after } => Some(format!("what is after {after}")),
            _ => None,
        }
    }

    /// The reply if the call fails.
    pub fn failed(&self, reason: &str) -> Reply {
        let error = self.operation.tier().failure(reason);
        let gate = |input| Reply::Gate(partition::Input::Committer(input));
        match &self.operation {
            Operation::ReadHead => gate(committer::Input::Head(Err(error))),
            Operation::ReadTip => gate(committer::Input::Tip(Err(error))),
            Operation::ReadMq { .. } => gate(committer::Input::Mq(Err(error))),
            Operation::AwaitMq { .. } => gate(committer::Input::Arrived(Err(error))),
            Operation::Probe { at_ms, .. } => gate(committer::Input::Probed { at_ms: *at_ms, read: Err(error) }),
            Operation::Append(_) => gate(committer::Input::Appended(Err(error))),
            Operation::Publish(ticket, _) => Reply::Gate(partition::Input::Published(*ticket, Err(error))),
            Operation::ReadSnapshot => Reply::Slave(events::Input::SnapshotRead(Err(error))),
            Operation::ReadSlaveHead => Reply::Slave(events::Input::HeadRead(Err(error))),
            Operation::Rewind { .. } => Reply::Slave(events::Input::Rewound(Err(error))),
            Operation::ReadChunks { .. } => Reply::Slave(events::Input::ChunksRead(Err(error))),
            Operation::ReadSinkHead(name) => Reply::Slave(events::Input::SinkHead(*name, Err(error))),
            Operation::Write(name, _) => Reply::Slave(events::Input::Written(*name, Err(error))),
            Operation::PutSnapshot(_) => Reply::Slave(events::Input::SnapshotPut(Err(error))),
            Operation::CopySnapshot(_) => Reply::Slave(events::Input::SnapshotCopied(None)),
            Operation::ReadSink { query, .. } => Reply::Query(*query, Err(error)),
            Operation::ReadCold { query, asked } => Reply::Cold(*query, asked.clone(), Err(error)),
            Operation::Capture(span, _) => Reply::Capture(self.partition, *span, Err(error)),
            Operation::File(task) => Reply::Slave(events::Input::File(task.clone().failed(error))),
            Operation::TrimMq { .. } | Operation::TrimKv { .. } => Reply::Nothing,
        }
    }
}
