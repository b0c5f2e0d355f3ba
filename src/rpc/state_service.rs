//! Reads blocks from the memory of partitions' owners, on any node, and answers such reads of other nodes.
//!
//! Invariant: a node answers only a few reads at once, because its owners have to go on counting; every read ends by its
//! deadline.

use std::sync::Arc;

use futures::FutureExt;
use holdfast_model::codec::CodecError;
use holdfast_model::commit::Commit;
use holdfast_model::id::PartitionId;
use holdfast_model::receipt::Receipt;
use holdfast_model::recent_changes::{OwnerChanges, OwnerStateId};
use holdfast_model::task::Task;
use holdfast_model::token::RowPlace;
use holdfast_model::units::Millis;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::cold::ChangesSinceCold;
use holdfast_tiers::owner_moment::{MomentQuery, OwnerMoment};
use holdfast_tiers::{OwnerReads, STATE, SinkQuery, SinkRead, TierError, TierFuture};
use tokio::sync::Semaphore;

use super::commit_reads_service::OwnersAtCommit;
use super::last_rows_service::{self, StandbyRows};
use super::message::{ReadArchive, ReadChangedKeys, ReadChangesSinceCold, ReadMoment, ReadReceipts, ReadState};
use super::push_service::LocalPartition;

struct ReadStateRpc;

impl Rpc for ReadStateRpc {
    const SERVICE: u16 = service::OWNER_READS;
    type Request = ReadState;
    type Reply = Result<SinkRead, TierError>;
}

struct ReadChangesSinceColdRpc;

impl Rpc for ReadChangesSinceColdRpc {
    const SERVICE: u16 = service::CHANGES_SINCE_COLD;
    type Request = ReadChangesSinceCold;
    type Reply = Result<ChangesSinceCold, TierError>;
}

struct ReadArchiveRpc;

impl Rpc for ReadArchiveRpc {
    const SERVICE: u16 = service::ARCHIVE;
    type Request = ReadArchive;
    type Reply = Result<ArchivedRows, TierError>;
}

struct ReadMomentRpc;

impl Rpc for ReadMomentRpc {
    const SERVICE: u16 = service::OWNER_MOMENT;
    type Request = ReadMoment;
    type Reply = Result<OwnerMoment, TierError>;
}

struct ReadReceiptsRpc;

impl Rpc for ReadReceiptsRpc {
    const SERVICE: u16 = service::RECEIPTS;
    type Request = ReadReceipts;
    type Reply = Result<Vec<Receipt>, TierError>;
}

struct ReadChangedKeysRpc;

impl Rpc for ReadChangedKeysRpc {
    const SERVICE: u16 = service::CHANGED_KEYS;
    type Request = ReadChangedKeys;
    type Reply = Result<OwnerChanges, TierError>;
}

impl PlainMessage for ReadChangedKeys {}

impl PlainMessage for ReadReceipts {}

impl PlainMessage for ReadArchive {}

impl PlainMessage for ReadChangesSinceCold {
    fn check(&self) -> Result<(), CodecError> {
        self.query.check()
    }
}

impl PlainMessage for ReadMoment {
    fn check(&self) -> Result<(), CodecError> {
        self.query.check()
    }
}

impl PlainMessage for ReadState {
    fn check(&self) -> Result<(), CodecError> {
        self.query.check()
    }
}

pub(crate) fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable { tier: STATE, reason: reason.to_string() }
}

/// The owners in this process.
#[derive(Clone)]
pub struct LocalStates {
    owners: LocalPartition<ReadState>,
    changes: LocalPartition<ReadChangesSinceCold>,
    archives: LocalPartition<ReadArchive>,
    moments: LocalPartition<ReadMoment>,
    receipts: LocalPartition<ReadReceipts>,
    changed_keys: LocalPartition<ReadChangedKeys>,
    slots: Arc<Semaphore>,
    pub standby: Arc<StandbyRows>,
}

impl LocalStates {
    /// `concurrency`: reads that are answered at once; others wait.
    pub fn new(
        owners: LocalPartition<ReadState>,
        changes: LocalPartition<ReadChangesSinceCold>,
        archives: LocalPartition<ReadArchive>,
        moments: LocalPartition<ReadMoment>,
        receipts: LocalPartition<ReadReceipts>,
        changed_keys: LocalPartition<ReadChangedKeys>,
        concurrency: usize,
    ) -> Self {
        Self {
            owners,
            changes,
            archives,
            moments,
            receipts,
            changed_keys,
            standby: Arc::default(),
            slots: Arc::new(Semaphore::new(concurrency.clamp(1, Semaphore::MAX_PERMITS))),
        }
    }

    pub(crate) async fn read(&self, read: ReadState) -> Result<SinkRead, TierError> {
        let has_blocks = read.query != SinkQuery::record_only(read.query.table);
        let _slot = if has_blocks { Some(self.slots.acquire().await.map_err(unavailable)?) } else { None };
        let owner = (self.owners)(read.partition);
        let owner = owner.ok_or_else(|| unavailable("the partition's owner is being started"))?;
        owner.send(read).await.map_err(unavailable)?
    }

    pub(crate) async fn archive(&self, read: ReadArchive) -> Result<ArchivedRows, TierError> {
        let owner = (self.archives)(read.partition);
        let owner = owner.ok_or_else(|| unavailable("the partition's owner is being started"))?;
        owner.send(read).await.map_err(unavailable)?
    }

    /// Needs no slot: the owner limits its size.
    pub(crate) async fn moment(&self, read: ReadMoment) -> Result<OwnerMoment, TierError> {
        let owner = (self.moments)(read.partition);
        let owner = owner.ok_or_else(|| unavailable("the partition's owner is being started"))?;
        owner.send(read).await.map_err(unavailable)?
    }

    async fn receipts(&self, read: ReadReceipts) -> Result<Vec<Receipt>, TierError> {
        let owner = (self.receipts)(read.partition);
        let owner = owner.ok_or_else(|| unavailable("the partition's owner is being started"))?;
        owner.send(read).await.map_err(unavailable)?
    }

    async fn changed_keys(&self, read: ReadChangedKeys) -> Result<OwnerChanges, TierError> {
        let owner = (self.changed_keys)(read.partition);
        let owner = owner.ok_or_else(|| unavailable("the partition's owner is being started"))?;
        owner.send(read).await.map_err(unavailable)?
    }

    /// Needs no slot: changes of a few minutes are few.
    pub(crate) async fn changes(&self, read: ReadChangesSinceCold) -> Result<ChangesSinceCold, TierError> {
        let owner = (self.changes)(read.partition);
        let owner = owner.ok_or_else(|| unavailable("the partition's owner is being started"))?;
        owner.send(read).await.map_err(unavailable)?
    }
}

/// The owners of all partitions.
#[derive(Clone)]
pub struct ClusterStates {
    pub local: LocalStates,
    pub router: TaskRouter,
    /// For one read.
    pub deadline: Millis,
}

impl OwnerReads for ClusterStates {
    fn read(&self, partition: PartitionId, query: SinkQuery, after: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        async move {
            let read = ReadState { partition, query, after, commit: None };
            let (task, local) = (Task::Compute(partition), self.local.read(read.clone()));
            let reply = self.router.read_owner::<ReadStateRpc>(&task, || read, local, self.deadline.duration()).await;
            reply.map_err(unavailable)?
        }
        .boxed()
    }

    fn changes_since_cold(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, ChangesSinceCold> {
        async move {
            let read = ReadChangesSinceCold { partition, query, commit: None };
            let (task, local) = (Task::Compute(partition), self.local.changes(read.clone()));
            let deadline = self.deadline.duration();
            let reply = self.router.read_owner::<ReadChangesSinceColdRpc>(&task, || read, local, deadline).await;
            reply.map_err(unavailable)?
        }
        .boxed()
    }

    fn moment(&self, partition: PartitionId, query: MomentQuery) -> TierFuture<'_, OwnerMoment> {
        async move {
            let read = ReadMoment { partition, query };
            let local = self.local.moment(read.clone());
            let task = Task::Compute(partition);
            let reply = self.router.read_owner::<ReadMomentRpc>(&task, || read, local, self.deadline.duration());
            reply.await.map_err(unavailable)?
        }
        .boxed()
    }

    fn at(&self, commit: Commit) -> Arc<dyn OwnerReads> {
        Arc::new(OwnersAtCommit { owners: self.clone(), commit })
    }

    fn receipts(&self, partition: PartitionId, last_rows: Vec<RowPlace>) -> TierFuture<'_, Vec<Receipt>> {
        async move {
            let read = ReadReceipts { partition, last_rows };
            let (task, local) = (Task::Compute(partition), self.local.receipts(read.clone()));
            let reply = self.router.call_owner::<ReadReceiptsRpc>(&task, || read, local, self.deadline.duration());
            reply.await.map_err(unavailable)?
        }
        .boxed()
    }

    fn changed_keys(&self, partition: PartitionId, known: Option<OwnerStateId>) -> TierFuture<'_, OwnerChanges> {
        async move {
            let read = ReadChangedKeys { partition, known };
            let (task, local) = (Task::Compute(partition), self.local.changed_keys(read.clone()));
            let reply = self.router.call_owner::<ReadChangedKeysRpc>(&task, || read, local, self.deadline.duration());
            reply.await.map_err(unavailable)?
        }
        .boxed()
    }

    fn archive(&self, partition: PartitionId, table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        async move {
            let read = ReadArchive { partition, table, commit: None };
            let (task, local) = (Task::Compute(partition), self.local.archive(read.clone()));
            let reply = self.router.read_owner::<ReadArchiveRpc>(&task, || read, local, self.deadline.duration()).await;
            reply.map_err(unavailable)?
        }
        .boxed()
    }

    fn last_archive(&self, partition: PartitionId, table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        last_rows_service::read(self, partition, table).boxed()
    }
}

/// Answers the reads of other nodes.
pub fn handler(states: LocalStates) -> Arc<dyn Handler> {
    rpc::serve::<ReadStateRpc>(move |read| {
        let states = states.clone();
        async move { states.read(read).await }.boxed()
    })
}

/// Answers other nodes that read cold.
pub fn changes_handler(states: LocalStates) -> Arc<dyn Handler> {
    rpc::serve::<ReadChangesSinceColdRpc>(move |read| {
        let states = states.clone();
        async move { states.changes(read).await }.boxed()
    })
}

/// Answers other nodes that read rows.
pub fn archive_handler(states: LocalStates) -> Arc<dyn Handler> {
    rpc::serve::<ReadArchiveRpc>(move |read| {
        let states = states.clone();
        async move { states.archive(read).await }.boxed()
    })
}

/// Answers other nodes that compute documents.
pub fn moment_handler(states: LocalStates) -> Arc<dyn Handler> {
    rpc::serve::<ReadMomentRpc>(move |read| {
        let states = states.clone();
        async move { states.moment(read).await }.boxed()
    })
}

/// Answers other nodes that have subscriptions.
pub fn changed_keys_handler(states: LocalStates) -> Arc<dyn Handler> {
    rpc::serve::<ReadChangedKeysRpc>(move |read| {
        let states = states.clone();
        async move { states.changed_keys(read).await }.boxed()
    })
}

/// Answers the gates of other nodes.
pub fn receipts_handler(states: LocalStates) -> Arc<dyn Handler> {
    rpc::serve::<ReadReceiptsRpc>(move |read| {
        let states = states.clone();
        async move { states.receipts(read).await }.boxed()
    })
}

#[cfg(test)]
#[path = "state_service_tests.rs"]
mod tests;
