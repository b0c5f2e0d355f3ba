//! The hot tier in an embedded store. Tips, announcements, records, and the list of days that have blocks are in
//! memory, too.
//!
//! Invariant: writing the partition's `p` entry commits a write. A crash before that leaves blocks with a version that
//! no record covers, but that the announcement does. A crash after it leaves removals unfinished; they are completed
//! when the store is opened.
//!
//! | key | value |
//! |---|---|
//! | `a`, partition (u16 be), source (bincode) | announced progress; written before the blocks |
//! | `d`, partition, table (u64 be), day (i32 be, sign flipped) | empty; tells that the day may have blocks, and is written before them |
//! | `b`, partition, table, day, key | the block, as `block_values` has it |
//! | `c`, partition, table, day, key, version (two u64 be) | a patch; one that is older than its block was left by a crash |
//! | `k`, partition | the first day that has its blocks; written before an earlier one loses any |
//! | `p`, partition | `CommitEntry`: tip, record, and the blocks that it removes |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::path::Path;
use std::sync::RwLock;

use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::applied::Progress;
use holdfast_model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast_model::codec;
use holdfast_model::days::Days;
use holdfast_model::id::{Key, PartitionId, SourceId, Tip};
use holdfast_model::patch::{self, BlockPatch};
use holdfast_model::quality::Record;
use holdfast_runtime::locks::{read, write};
use serde::{Deserialize, Serialize};

use super::block_values;
use super::embedded_keys::{
    block_key, day_key, partition_key, patch_key, read_block_key, read_day_key, read_patch_key, source_key,
};
use super::embedded_retention::HotRetention;
use crate::sink_state::SinkState;
use crate::sled::store::{SledStore, StoreOptions, prefixed};
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture, TierUsage};

const TIER: &str = "hot";
/// The most that a crash may lose. The owner notices when it writes again or takes the sink over.
const FLUSH_EVERY_MS: u64 = 300;
/// One write removes so many blocks of days that are not kept, so that no emission waits long.
const EXPIRED_AT_ONCE: usize = 256;

/// The embedded hot tier.
#[derive(Debug)]
pub struct EmbeddedHot {
    store: SledStore,
    partitions: Vec<RwLock<Partition>>,
    /// `None`: all days are kept.
    retention: Option<HotRetention>,
}

#[derive(Debug, Default)]
struct Partition {
    state: SinkState,
    /// Days that may have blocks, so that a query over many days skips the others.
    days: BTreeMap<MetricTableId, BTreeSet<Day>>,
    /// The versions of stored patches, oldest first.
    patches: BTreeMap<BlockKey, Vec<Tip>>,
    /// Earlier days may lack blocks, and get none.
    kept_from: Option<Day>,
    /// It had all days until some moment since the store was opened.
    has_dropped_history: bool,
    /// Set if a write failed after its commit: memory and store may differ until the store is opened again.
    failed: Option<TierError>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct CommitEntry {
    tip: Tip,
    record: Option<Record>,
    remove: Vec<BlockKey>,
}

impl AsRef<SledStore> for EmbeddedHot {
    fn as_ref(&self) -> &SledStore {
        &self.store
    }
}

impl EmbeddedHot {
    pub fn open(dir: &Path, partitions: u16, cache_bytes: usize) -> Result<Self, TierError> {
        let options = StoreOptions { tier: TIER, dir, partitions, cache_bytes, flush_every_ms: FLUSH_EVERY_MS };
        let store = SledStore::open(options)?;
        let partitions = (0..partitions).map(|id| Partition::open(&store, PartitionId(id)).map(RwLock::new));
        let partitions = partitions.collect::<Result<_, _>>()?;
        Ok(Self { store, partitions, retention: None })
    }

    pub fn keeping(self, retention: HotRetention) -> Self {
        Self { retention: Some(retention), ..self }
    }

    /// Resolves once everything written so far is durable. For a process that stops.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.store.flush_to_stop().await
    }

    /// Reads the sizes from the file system.
    pub fn usage(&self) -> TierUsage {
        TierUsage { disk_bytes: self.store.disk_bytes(), memory_bytes: 0 }
    }

    /// Has it stopped keeping all days, and removed the earlier ones? Until a purge, sled keeps their pages and reads them at each start.
    pub fn has_dropped_history(&self) -> bool {
        let partitions = || self.partitions.iter().map(read);
        let first = partitions().filter(|it| it.has_dropped_history).filter_map(|it| it.kept_from).min();
        first.is_some_and(|first| partitions().filter_map(|it| it.oldest_day()).all(|oldest| oldest >= first))
    }

    fn partition(&self, id: PartitionId) -> &RwLock<Partition> {
        &self.partitions[usize::from(id.0)]
    }

    fn write_now(&self, id: PartitionId, mut sink_write: SinkWrite) -> Result<(), TierError> {
        let mut partition = write(self.partition(id));
        partition.check()?;
        partition.state.check(TIER, &sink_write)?;
        sink_write.patches.retain(|(key, _)| partition.kept_from.is_none_or(|first| key.day >= first));
        for (key, _) in &sink_write.patches {
            if !partition.patches.contains_key(key) && !self.store.contains(&block_key(id, key))? {
                return Err(TierError::Unpatchable { tier: TIER });
            }
        }
        for (source, progress) in partition.state.announce(&sink_write.announce) {
            self.store.put(&source_key(id, &source), codec::encode(&(&source, progress)));
        }
        self.expire(id, &mut partition, &mut sink_write)?;
        for ((key, _), value) in sink_write.blocks.iter().zip(block_values::encode(&sink_write.blocks)) {
            partition.add_day(&self.store, id, key);
            self.store.put(&block_key(id, key), value);
            partition.remove_patches(&self.store, id, key);
        }
        for (key, patch) in &sink_write.patches {
            self.store.put(&patch_key(id, key, patch.version), patch.encode());
            partition.patches.entry(key.clone()).or_default().push(patch.version);
        }
        for table in &sink_write.anew {
            let blocks = self.read_all(id, &SinkQuery { table: *table, keys: None, days: Day::MIN..=Day::MAX })?;
            let earlier = blocks.into_iter().filter(|(_, block)| block.version.epoch < sink_write.tip.epoch);
            sink_write.remove.extend(earlier.map(|(name, _)| name));
        }
        // No query reads blocks from before a new base. But they may be of a merchant who is to be erased.
        let known_base = partition.state.record.as_ref().map_or(Tip::default(), |record| record.base);
        if let Some(base) = sink_write.record.as_ref().map(|record| record.base).filter(|base| *base > known_base) {
            sink_write.remove.extend(self.blocks_before(id, base)?);
        }
        let record = sink_write.record.as_ref().or(partition.state.record.as_deref());
        let entry = CommitEntryRef { tip: sink_write.tip, record, remove: &sink_write.remove };
        self.store.put(&partition_key(b'p', id), codec::encode(&entry));
        partition.state.accept(sink_write.tip, sink_write.record, &sink_write.forget);
        let finished = partition.finish(&self.store, id, &sink_write.remove, &sink_write.forget);
        if let Err(error) = &finished {
            // The committed record already implies the removals, so a failure here makes the partition unusable.
            partition.failed = Some(error.clone());
        }
        finished
    }

    /// Takes the days that are not kept out of a write, and lets it remove some of their blocks.
    fn expire(&self, id: PartitionId, partition: &mut Partition, write: &mut SinkWrite) -> Result<(), TierError> {
        let stored = partition.oldest_day().into_iter();
        let Some(oldest) = stored.chain(write.blocks.iter().map(|(key, _)| key.day)).min() else { return Ok(()) };
        let due = self.retention.as_ref().and_then(|it| it.first_day(oldest, || self.store.disk_bytes()));
        let Some(first) = due.max(partition.kept_from) else { return Ok(()) };
        partition.has_dropped_history |= partition.kept_from.is_none();
        if partition.kept_from.replace(first) != Some(first) {
            self.store.put(&partition_key(b'k', id), codec::encode(&first));
        }
        write.blocks.retain(|(key, _)| key.day >= first);
        let days = partition.days.iter().flat_map(|(table, days)| days.range(..first).map(|day| (*table, *day)));
        let keys = days.flat_map(|(table, day)| self.store.keys(prefixed(&day_key(b'b', id, table, day))));
        for key in keys.take(EXPIRED_AT_ONCE) {
            write.remove.push(self.store.decoded(format_args!("partition {id} block key"), read_block_key(&key?))?);
        }
        Ok(())
    }

    fn read_now(&self, id: PartitionId, mut query: SinkQuery) -> Result<SinkRead, TierError> {
        let partition = read(self.partition(id));
        partition.check()?;
        let (mut absent, (from, to)) = (Days::default(), query.days.clone().into_inner());
        let wants_blocks = from <= to && query.keys.as_ref().is_none_or(|keys| !keys.is_empty());
        if let Some(first) = partition.kept_from.filter(|first| wants_blocks && from < *first) {
            absent.add(from..=first - 1);
            query.days = first..=to;
        }
        let mut blocks = match &query.keys {
            Some(keys) => self.read_keys(id, &partition, &query, keys)?,
            None => self.read_all(id, &query)?,
        };
        let patches = blocks.iter().map(|(key, block)| self.read_patches(id, &partition, key, block.version));
        let (patches, record) = (patches.collect::<Result<Vec<_>, _>>()?, partition.state.record.clone());
        // The owner's thread need not wait for merges.
        drop(partition);
        for ((_, block), patches) in blocks.iter_mut().zip(patches).filter(|(_, patches)| !patches.is_empty()) {
            *block = self.store.decoded(format_args!("partition {id}"), patch::apply(block.clone(), &patches))?;
        }
        Ok(SinkRead { record, blocks, absent })
    }

    fn read_patches(
        &self,
        id: PartitionId,
        partition: &Partition,
        key: &BlockKey,
        after: Tip,
    ) -> Result<Vec<BlockPatch>, TierError> {
        let read = |version: &Tip| {
            let bytes = self.store.get(&patch_key(id, key, *version))?.unwrap_or_default();
            self.store.decoded(format_args!("partition {id}"), BlockPatch::decode(&bytes))
        };
        partition.patches.get(key).into_iter().flatten().filter(|version| **version > after).map(read).collect()
    }

    fn read_keys(
        &self,
        id: PartitionId,
        partition: &Partition,
        query: &SinkQuery,
        keys: &[Key],
    ) -> Result<Vec<(BlockKey, StoredBlock)>, TierError> {
        let keys: BTreeSet<&Key> = keys.iter().collect();
        let mut blocks = Vec::new();
        for day in partition.days_in(query.table, &query.days) {
            for &key in &keys {
                let key = BlockKey { table: query.table, day, key: key.clone() };
                if let Some(bytes) = self.store.get(&block_key(id, &key))? {
                    blocks.push((key, self.decode(id, &bytes)?));
                }
            }
        }
        Ok(blocks)
    }

    fn read_all(&self, id: PartitionId, query: &SinkQuery) -> Result<Vec<(BlockKey, StoredBlock)>, TierError> {
        if query.days.is_empty() {
            return Ok(Vec::new());
        }
        let start = day_key(b'b', id, query.table, *query.days.start());
        let (_, end) = prefixed(&day_key(b'b', id, query.table, *query.days.end()));
        let mut blocks = Vec::new();
        for found in self.store.scan((Bound::Included(start), end)) {
            let (key, value) = found?;
            let key = self.store.decoded(format!("partition {id} block key"), read_block_key(&key))?;
            blocks.push((key, self.decode(id, &value)?));
        }
        Ok(blocks)
    }

    fn blocks_before(&self, id: PartitionId, base: Tip) -> Result<Vec<BlockKey>, TierError> {
        let mut names = Vec::new();
        for found in self.store.scan(prefixed(&partition_key(b'b', id))) {
            let (key, value) = found?;
            if self.decode(id, &value)?.version < base {
                names.push(self.store.decoded(format!("partition {id} block key"), read_block_key(&key))?);
            }
        }
        Ok(names)
    }

    fn decode(&self, id: PartitionId, bytes: &Bytes) -> Result<StoredBlock, TierError> {
        self.store.decoded(format_args!("partition {id} block"), block_values::decode(bytes))
    }
}

/// `CommitEntry` with borrowed fields, for writing.
#[derive(Serialize)]
struct CommitEntryRef<'a> {
    tip: Tip,
    record: Option<&'a Record>,
    remove: &'a [BlockKey],
}

impl Partition {
    fn open(store: &SledStore, id: PartitionId) -> Result<Self, TierError> {
        let mut partition = Self::default();
        let named = |what: &str| format!("partition {id} {what}");
        for found in store.scan(prefixed(&partition_key(b'a', id))) {
            let (_, value) = found?;
            let source: (SourceId, Progress) = store.decoded(named("source"), codec::decode("source", &value))?;
            partition.state.announce(&[source]);
        }
        for key in store.keys(prefixed(&partition_key(b'd', id))) {
            let (table, day, _) = store.decoded(named("day"), read_day_key(&key?))?;
            partition.days.entry(table).or_default().insert(day);
        }
        for key in store.keys(prefixed(&partition_key(b'c', id))) {
            let (block, version) = store.decoded(named("patch"), read_patch_key(&key?))?;
            partition.patches.entry(block).or_default().push(version);
        }
        if let Some(value) = store.get(&partition_key(b'k', id))? {
            partition.kept_from = Some(store.decoded(named("first day"), codec::decode("first day", &value))?);
        }
        if let Some(value) = store.get(&partition_key(b'p', id))? {
            let entry: CommitEntry = store.decoded(named("standing"), codec::decode("standing", &value))?;
            partition.state.accept(entry.tip, entry.record, &[]);
            partition.finish(store, id, &entry.remove, &[])?;
        }
        Ok(partition)
    }

    fn oldest_day(&self) -> Option<Day> {
        self.days.values().filter_map(|days| days.first().copied()).min()
    }

    fn check(&self) -> Result<(), TierError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn add_day(&mut self, store: &SledStore, id: PartitionId, key: &BlockKey) {
        let days = self.days.entry(key.table).or_default();
        if !days.contains(&key.day) {
            store.put(&day_key(b'd', id, key.table, key.day), Vec::new());
            days.insert(key.day);
        }
    }

    fn remove_patches(&mut self, store: &SledStore, id: PartitionId, key: &BlockKey) {
        self.patches.remove(key).into_iter().flatten().for_each(|version| store.remove(&patch_key(id, key, version)));
    }

    /// Completes a committed write: removals.
    fn finish(
        &mut self,
        store: &SledStore,
        id: PartitionId,
        remove: &[BlockKey],
        forget: &[SourceId],
    ) -> Result<(), TierError> {
        for key in remove {
            store.remove(&block_key(id, key));
            self.remove_patches(store, id, key);
        }
        let days: BTreeSet<(MetricTableId, Day)> = remove.iter().map(|key| (key.table, key.day)).collect();
        for (table, day) in days {
            if store.keys(prefixed(&day_key(b'b', id, table, day))).next().transpose()?.is_none() {
                store.remove(&day_key(b'd', id, table, day));
                if let Some(days) = self.days.get_mut(&table) {
                    days.remove(&day);
                }
            }
        }
        forget.iter().for_each(|source| store.remove(&source_key(id, source)));
        Ok(())
    }

    fn days_in(&self, table: MetricTableId, days: &RangeInclusive<Day>) -> impl Iterator<Item = Day> {
        let known_days = self.days.get(&table).filter(|_| !days.is_empty());
        known_days.into_iter().flat_map(|known_days| known_days.range(days.clone()).copied())
    }
}

impl Sink for EmbeddedHot {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        async move {
            let partition = read(self.partition(partition));
            partition.check()?;
            Ok(partition.state.head())
        }
        .boxed()
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        async move {
            self.store.wait_for_room().await?;
            self.write_now(partition, write)
        }
        .boxed()
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        async move { self.read_now(partition, query) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::window::Calendar;
    use holdfast_runtime::clock::Clock;

    #[test]
    fn days_that_a_large_store_gives_up_are_absent_and_never_empty() {
        let (dir, id, table) = (tempfile::tempdir().unwrap(), PartitionId(0), MetricTableId(1));
        let calendar = Calendar::utc();
        let today = calendar.day_of(Clock::System.now_ms() * 1_000);
        let (old, all) = (today - 20, SinkQuery { table, keys: None, days: today - 30..=today });
        let mut tip = Tip::default();
        // Gives the numbers of blocks that are read and stored, and whether some are absent.
        let mut open_and_write = |keep_days, small_bytes| {
            let retention = HotRetention::new(keep_days, small_bytes, calendar.clone(), Clock::System);
            let hot = EmbeddedHot::open(dir.path(), 1, 1 << 20).unwrap().keeping(retention);
            let expect = tip;
            tip = Tip::new(1, tip.number + 1);
            let block = StoredBlock { version: tip, rows: Bytes::new() };
            let names = (0..300).flat_map(|key| [old, today].map(|day| BlockKey { table, day, key: Key::int(key) }));
            let blocks = names.map(|name| (name, block.clone())).collect();
            hot.write_now(id, SinkWrite { expect, tip, blocks, ..SinkWrite::default() }).unwrap();
            for whole in [SinkQuery { days: today - 7..=today, ..all.clone() }, SinkQuery::record_only(table)] {
                assert!(!hot.read_now(id, whole).unwrap().is_incomplete());
            }
            let read = hot.read_now(id, all.clone()).unwrap();
            let of_old = hot.read_now(id, SinkQuery { days: today - 30..=old, ..all.clone() }).unwrap();
            assert_eq!(of_old.absent, read.absent, "both say where the kept days begin");
            (read.blocks.len(), hot.read_all(id, &all).unwrap().len(), read.is_incomplete())
        };
        assert_eq!(open_and_write(8, u64::MAX), (600, 600, false));
        assert_eq!(open_and_write(0, 0), (600, 600, false));
        assert_eq!(open_and_write(8, 0), (300, 600 - EXPIRED_AT_ONCE, true));
        assert_eq!(open_and_write(0, 0), (300, 300, true), "they do not come back");
    }

    #[test]
    fn a_purge_is_due_once_the_last_block_of_the_history_is_removed() {
        let (dir, id, table) = (tempfile::tempdir().unwrap(), PartitionId(0), MetricTableId(1));
        let write = |hot: &EmbeddedHot, number: u64| {
            let (expect, tip) = (read(hot.partition(id)).state.head().tip, Tip::new(1, number));
            let block = |key| {
                (BlockKey { table, day: 0, key: Key::int(key) }, StoredBlock { version: tip, rows: Bytes::new() })
            };
            hot.write_now(id, SinkWrite { expect, tip, blocks: (0..300).map(block).collect(), ..SinkWrite::default() })
                .unwrap();
            hot.has_dropped_history()
        };
        let hot = EmbeddedHot::open(dir.path(), 1, 1 << 20).unwrap();
        assert!(!write(&hot, 1));
        let hot = hot.keeping(HotRetention::new(8, 0, Calendar::utc(), Clock::System));
        assert_eq!([write(&hot, 2), write(&hot, 3)], [false, true]);
    }
}
