//! The storage between roles: what all tiers have in common, and the chained sink that hot and cache both are. The cold tier is written
//! to in the same way.
//!
//! Invariant: a write that returned `Ok` builds on the tip that it named; a refused write changed nothing (I5).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests wait for real threads and read real clocks"))]

pub mod archive;
pub mod cache;
pub mod cold;
mod error;
pub mod guard;
pub mod hot;
pub mod join_index;
pub mod kv;
pub mod metric_tables;
pub mod mq;
#[cfg(feature = "drivers")]
pub mod mysql_connector;
#[cfg(feature = "drivers")]
pub mod mysql_pool;
#[cfg(feature = "drivers")]
pub mod mysql_session;
pub mod owner_moment;
pub mod ownership;
pub mod redis;
pub mod remote;
pub mod replicas;
pub mod sink_state;
pub mod sled;
pub mod stand_in;

use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::applied::{Applied, AppliedDelta};
use holdfast_model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::days::Days;
use holdfast_model::id::{Key, PartitionId, SourceId, Tip};
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::patch::BlockPatch;
use holdfast_model::quality::Record;
use holdfast_model::receipt::Receipt;
use holdfast_model::recent_changes::{OwnerChanges, OwnerStateId};
use holdfast_model::token::RowPlace;
use serde::{Deserialize, Serialize};

use self::archive::ArchivedRows;
use self::cold::ChangesSinceCold;
pub use self::error::{MissingDriver, STATE, TierError};
use self::owner_moment::{MomentQuery, OwnerMoment};

/// The result of a call to a tier.
pub type TierFuture<'a, T> = BoxFuture<'a, Result<T, TierError>>;

/// The space that an adapter takes, for status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct TierUsage {
    pub disk_bytes: u64,
    /// The adapter's own memory. A store's page cache comes on top, within the configured limit.
    pub memory_bytes: u64,
}

/// Compares a tier's tip with the one that a write builds on: the one rule behind fencing, order and the detection of
/// lost writes.
pub fn check_chain(tier: &'static str, found: Tip, expect: Tip, writer: Tip) -> Result<(), TierError> {
    assert!(writer > expect, "a write moves the tip forward: {expect} to {writer}");
    if found.epoch > writer.epoch {
        return Err(TierError::Fenced { tier, found });
    }
    if found != expect {
        return Err(TierError::Moved { tier, found });
    }
    Ok(())
}

/// Where a partition's owner writes results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SinkName {
    Hot,
    Cache,
    Cold,
}

pub const SINKS: [SinkName; 3] = [SinkName::Hot, SinkName::Cache, SinkName::Cold];

/// Holds blocks with a quality record. A partition's blocks, record, tip and announced `Applied` are one failure unit.
pub trait Sink: Send + Sync {
    /// What a new owner must know before it writes: the tip, and what the blocks here may contain. Every takeover begins
    /// with this call, so an adapter may forget here what it remembers about the partition's blocks.
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead>;

    /// One atomic, chained write.
    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()>;

    /// Record and blocks in one atomic read.
    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead>;

    /// Resolves when the tier is in use again, with how often that has happened, once it is more than `seen`: failed calls
    /// may be retried at once. Never resolves for a tier without a guard.
    fn wait_for_recovery(&self, _seen: u64) -> BoxFuture<'static, u64> {
        std::future::pending().boxed()
    }

    /// Can the tier hold the results of these definitions? An error says what to change.
    fn check_definitions(&self, _: Arc<Catalog>) -> BoxFuture<'_, Result<(), String>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Raises the record's `as_of`, if the partition stands at `tip`. False: it does not, or the sink takes that only as a write.
    fn renew(&self, _: PartitionId, _tip: Tip, _as_of_ms: i64) -> bool {
        false
    }

    /// The bytes that it holds of one partition, if that is known.
    fn partition_capacity(&self) -> Option<usize> {
        None
    }

    /// Metric tables have changed.
    fn define(&self, _: &Catalog) {}
}

/// The owners of partitions. They answer from their memory where no sink can.
pub trait OwnerReads: Send + Sync {
    /// Blocks as they are now, under the record that an emission would write. An error if the change `after` is not counted yet.
    fn read(&self, partition: PartitionId, query: SinkQuery, after: Option<RowPlace>) -> TierFuture<'_, SinkRead>;

    /// Only the blocks that changed since the owner's last emission to cold. An error if cold does not have all others.
    fn changes_since_cold(&self, _: PartitionId, _: SinkQuery) -> TierFuture<'_, ChangesSinceCold> {
        Box::pin(std::future::ready(Err(no_owner())))
    }

    /// An error unless the owner can give all of it.
    fn moment(&self, _: PartitionId, _: MomentQuery) -> TierFuture<'_, OwnerMoment> {
        Box::pin(std::future::ready(Err(no_owner())))
    }

    /// The same owners, who give blocks and rows as they were at this commit where they can. The record says whether they did.
    fn at(&self, _: Commit) -> Arc<dyn OwnerReads> {
        Arc::new(())
    }

    /// For the batches that end with these rows. An error until all are counted.
    fn receipts(&self, _: PartitionId, _last_rows: Vec<RowPlace>) -> TierFuture<'_, Vec<Receipt>> {
        Box::pin(std::future::ready(Err(no_owner())))
    }

    /// Which partition keys have changed after this state. An owner begins to note that when it is first asked.
    fn changed_keys(&self, _: PartitionId, _known: Option<OwnerStateId>) -> TierFuture<'_, OwnerChanges> {
        Box::pin(std::future::ready(Err(no_owner())))
    }

    /// Where the rows of a table are that the owner has counted.
    fn archive(&self, _: PartitionId, _table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        Box::pin(std::future::ready(Err(no_owner())))
    }

    /// After `archive` has failed: what an owner has last said, or what the next one soon says. The record tells its age.
    fn last_archive(&self, _: PartitionId, _table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        Box::pin(std::future::ready(Err(no_owner())))
    }
}

/// No partition has an owner.
impl OwnerReads for () {
    fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        Box::pin(std::future::ready(Err(no_owner())))
    }
}

fn no_owner() -> TierError {
    TierError::Unavailable { tier: STATE, reason: "no owner can be reached".into() }
}

/// The state of a partition in a sink, without its blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkHead {
    pub tip: Tip,
    /// Covers every change that any block here may contain.
    pub announced: Applied,
    /// Version and base of the record, if there is one.
    pub record: Option<(Tip, Tip)>,
}

/// One atomic write. An emission first announces, then writes blocks, and writes the record last; a small one is a single
/// write.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SinkWrite {
    /// The sink's tip before the write.
    pub expect: Tip,
    /// The sink's tip after the write; above `expect`, in the writer's epoch.
    pub tip: Tip,
    /// Merged into what is announced, before the blocks.
    pub announce: AppliedDelta,
    /// Sources that need not be remembered any more.
    pub forget: Vec<SourceId>,
    pub blocks: Vec<(BlockKey, StoredBlock)>,
    /// Changes of blocks that this owner has written since the record's base; not to cold. Reads give whole blocks. A sink that lacks such a
    /// block refuses the write as `Unpatchable`, unless it does not keep the day.
    pub patches: Vec<(BlockKey, BlockPatch)>,
    /// The first write of an emission that makes all older versions obsolete. So no row may be skipped because it is stored already.
    pub begins_base: bool,
    /// Blocks that became empty. Only beside a record: a reader must not see them vanish earlier. Blocks that the owner
    /// does not know need no removal: they are older than the record's `base`.
    pub remove: Vec<BlockKey>,
    /// Metric tables that have begun from scratch with this emission, or are gone: what earlier owners wrote of them counts no more. Only beside a
    /// record. Cold must drop it at once. Other sinks may, since queries ignore their blocks that are too old.
    pub anew: Vec<MetricTableId>,
    pub record: Option<Record>,
}

impl SinkWrite {
    /// Does it change only the tip and the record, as an idle partition's writes do?
    pub fn is_record_only(&self) -> bool {
        let Self { expect: _, tip: _, announce, forget, blocks, patches, begins_base, remove, anew, record } = self;
        let changes = [announce.len(), forget.len(), blocks.len(), patches.len(), remove.len(), anew.len()];
        record.is_some() && !begins_base && changes.iter().all(|count| *count == 0)
    }
}

/// Which blocks of a partition to read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkQuery {
    pub table: MetricTableId,
    /// `None`: all keys.
    pub keys: Option<Vec<Key>>,
    pub days: RangeInclusive<Day>,
}

impl SinkQuery {
    /// No blocks: gives the record alone. Some sinks know only tables that are defined.
    pub fn record_only(table: MetricTableId) -> Self {
        Self { table, keys: Some(Vec::new()), days: 0..=0 }
    }
}

/// Blocks, with the record that was beside them at that moment.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SinkRead {
    pub record: Option<Arc<Record>>,
    /// In the order of their keys.
    pub blocks: Vec<(BlockKey, StoredBlock)>,
    /// Days whose blocks may have been evicted here and exist elsewhere: this read alone does not suffice for them. Empty if none of
    /// them was asked for. It may go on beyond the query's last day, to say where the kept days begin.
    pub absent: Days,
}

impl SinkRead {
    /// Were blocks evicted that the query asked for?
    pub fn is_incomplete(&self) -> bool {
        !self.absent.is_empty()
    }

    /// Drops the blocks that the record's owner did not write again after it took over: they no longer exist. To be called
    /// before a read is used in any other way.
    pub fn drop_superseded(&mut self) {
        if let Some(record) = &self.record {
            self.blocks.retain(|(_, block)| block.version >= record.base);
        }
    }

    /// Makes the days absent that the record omits: blocks of them are outdated. Until then the record has them as gaps.
    pub fn drop_omitted(&mut self, table: MetricTableId, days: &RangeInclusive<Day>) {
        let Some((omitted, record)) = self.record.as_deref().and_then(OmittedDays::split_off) else { return };
        self.blocks.retain(|(name, _)| !omitted.include(name));
        if let Some(last) = omitted.first_written(table).checked_sub(1).filter(|_| !days.is_empty()) {
            self.absent.add(*days.start()..=last);
        }
        self.record = Some(record.into());
    }

    /// Does the record vouch for every block that was read?
    pub fn is_covered(&self) -> bool {
        (self.record.as_ref())
            .is_some_and(|record| self.blocks.iter().all(|(_, block)| block.version <= record.version))
    }
}
