//! Messages between roles. A role sends one to a `Recipient` and does not know its receiver.
//!
//! Invariant: a lost message costs only time, because a tier has what it said.

use std::sync::Arc;

use actix::Message;
use futures::future::BoxFuture;
use holdfast_model::batch::{Batch, Chunk};
use holdfast_model::commit::Commit;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_model::receipt::Receipt;
use holdfast_model::recent_changes::{OwnerChanges, OwnerStateId};
use holdfast_model::token::RowPlace;
use holdfast_runtime::byte_budget::ByteReservation;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::cold::ChangesSinceCold;
use holdfast_tiers::mq::Offset;
use holdfast_tiers::owner_moment::{MomentQuery, OwnerMoment};
use holdfast_tiers::{SinkQuery, SinkRead, TierError};
use serde::{Deserialize, Serialize};

use super::direct_append::DirectAppendOutcome;

/// A gate tells the owner of a partition what it appended to kv. A hint: if it is lost, the owner reads kv.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct PushChunk {
    pub partition: PartitionId,
    pub chunk: Chunk,
    /// Its part of the memory that pushed chunks of all partitions may take until their owners have counted them.
    /// Mailboxes bound only the number of chunks, not their size.
    pub hold: Arc<ByteReservation>,
}

/// A gate tells the owner that no chunk is under way: at `at_ms` mq was drained and kv's last chunk was `tip`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
#[rtype(result = "()")]
pub struct CaughtUp {
    pub partition: PartitionId,
    pub tip: Tip,
    pub at_ms: i64,
}

/// A query asks a partition's owner for blocks from its memory, because no sink has them all.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<SinkRead, TierError>")]
pub struct ReadState {
    pub partition: PartitionId,
    pub query: SinkQuery,
    /// Answer only if this change is counted.
    pub after: Option<RowPlace>,
    /// See `OwnerReads::at`. It travels beside the message, whose form earlier releases know.
    #[serde(skip)]
    pub commit: Option<Commit>,
}

/// A query that reads cold asks a partition's owner for what cold lacks.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<ChangesSinceCold, TierError>")]
pub struct ReadChangesSinceCold {
    pub partition: PartitionId,
    pub query: SinkQuery,
    /// As in `ReadState`.
    #[serde(skip)]
    pub commit: Option<Commit>,
}

/// A query asks a partition's owner for the rows of a table.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<ArchivedRows, TierError>")]
pub struct ReadArchive {
    pub partition: PartitionId,
    pub table: Arc<str>,
    /// As in `ReadState`.
    #[serde(skip)]
    pub commit: Option<Commit>,
}

/// A document asks a partition's owner for one moment of all that it reads.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<OwnerMoment, TierError>")]
pub struct ReadMoment {
    pub partition: PartitionId,
    pub query: MomentQuery,
}

/// A query node asks a partition's owner which partition keys have changed after a state.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<OwnerChanges, TierError>")]
pub struct ReadChangedKeys {
    pub partition: PartitionId,
    pub known: Option<OwnerStateId>,
}

/// A gate asks a partition's owner what became of the batches that end with these rows.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<Vec<Receipt>, TierError>")]
pub struct ReadReceipts {
    pub partition: PartitionId,
    pub last_rows: Vec<RowPlace>,
}

/// A backup asks a partition's owner for a copy of its state in cold storage, until it is there. The answer is the copy's `as_of`,
/// or what is waited for.
#[derive(Debug, Clone, Copy, Message, Serialize, Deserialize)]
#[rtype(result = "Result<i64, String>")]
pub struct CopyState {
    pub partition: PartitionId,
    /// The copy must have all rows that were acknowledged by then, Unix milliseconds.
    pub after_ms: i64,
}

/// A gate asks a partition's owner how far it may trim mq. The answer is `wanted`, or less if cold storage lacks those batches.
#[derive(Debug, Clone, Copy, Message, Serialize, Deserialize)]
#[rtype(result = "Offset")]
pub struct LimitTrim {
    pub partition: PartitionId,
    pub wanted: Offset,
}

/// A capture gives a gate a batch that mq refuses.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[rtype(result = "DirectAppendOutcome")]
pub struct DirectAppend {
    pub partition: PartitionId,
    pub batch: Batch,
    /// How many changes of the source the rows stand for, to be reported if they are shed.
    pub changes: u32,
}

/// The owners of all partitions, on any node, as gates use them.
pub trait PartitionOwners: Send + Sync {
    /// `false`: the owner's queue, or the one to its node, is full, and the chunk was dropped. An owner that cannot be
    /// reached is not full.
    fn push(&self, partition: PartitionId, chunk: Chunk) -> bool;

    fn caught_up(&self, message: CaughtUp);

    /// Zero if the owner does not answer.
    fn limit_trim(&self, request: LimitTrim) -> BoxFuture<'_, Offset>;
}

/// No partition has an owner.
impl PartitionOwners for () {
    fn push(&self, _: PartitionId, _: Chunk) -> bool {
        true
    }

    fn caught_up(&self, _: CaughtUp) {}

    fn limit_trim(&self, _: LimitTrim) -> BoxFuture<'_, Offset> {
        Box::pin(std::future::ready(0))
    }
}

/// The gates of all partitions, on any node, for captures whose batches mq refuses.
pub trait DirectGates: Send + Sync {
    /// Resolves in bounded time. The same batch may be given again after any outcome.
    fn append_direct(&self, partition: PartitionId, batch: Batch, changes: u32) -> BoxFuture<'_, DirectAppendOutcome>;
}
