//! The memory tiers, called synchronously, and their outages.
//!
//! Invariant: a call is carried out at once, completely or not at all.

use std::future::Future;
use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use futures::FutureExt;
use holdfast::gate::partition;
use holdfast::gate::partition::committer;
use holdfast::model::applied::Applied;
use holdfast::model::batch::Chunk;
use holdfast::model::block::{BlockKey, StoredBlock};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, Tip};
use holdfast::model::rows::{Compression, encode_rows};
use holdfast::model::window::Calendar;
use holdfast::slave::closed_days::state_runs::{ReadStates, StateReader};
use holdfast::slave::closed_days::state_service;
use holdfast::slave::files::access_service::FileAccess;
use holdfast::slave::files::spool_service::{Spool, SpoolLimits};
use holdfast::slave::partition::file_tasks::FileTask;
use holdfast::slave::partition::{events, snapshot};
use holdfast::slave::serve::{file_task_service, snapshot_service};
use holdfast::tiers::archive::FileError;
use holdfast::tiers::archive::file_service::{self, Compute};
use holdfast::tiers::cache::memory::MemoryCache;
use holdfast::tiers::cold::block_rows::find_runs;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::cold::{Cold, ColdQuery, ColdRead, Columns, PartitionFiles};
use holdfast::tiers::hot::memory::MemoryHot;
use holdfast::tiers::kv::memory::MemoryKv;
use holdfast::tiers::kv::{ChunkRead, Head, Kv, Snapshot, seeded};
use holdfast::tiers::mq::memory::MemoryMq;
use holdfast::tiers::mq::{Mq, MqRead};
use holdfast::tiers::{Sink, SinkHead, SinkName, SinkQuery, SinkRead, TierError, TierFuture};
use std::ops::Range;

use crate::calls::{Call, Operation, Reply, TIERS, Tier};
use crate::shop::{self, PARTITIONS};

/// Files are made where the simulation runs.
struct AtOnce;

impl Compute for AtOnce {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        work()
    }
}

/// Cold, while it is down or no call reaches it.
struct Unreached;

fn unreached<'a, T: Send + 'a>() -> TierFuture<'a, T> {
    async { Err(Tier::Cold.failure("it is down")) }.boxed()
}

impl PartitionFiles for Unreached {
    fn put_file(&self, _: PartitionId, _: Arc<str>, _: Bytes) -> TierFuture<'_, ()> {
        unreached()
    }

    fn file(&self, _: PartitionId, _: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        unreached()
    }

    fn file_part(&self, _: PartitionId, _: Arc<str>, _: Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        unreached()
    }

    fn remove_files(&self, _: PartitionId, _: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        unreached()
    }

    fn files(&self, _: PartitionId, _: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        unreached()
    }
}

pub struct Tiers {
    pub mq: MemoryMq,
    pub kv: MemoryKv,
    pub hot: MemoryHot,
    pub cache: MemoryCache,
    pub cold: ParquetStore,
    /// Of the files in cold.
    catalog: Arc<Catalog>,
    /// One for all slaves. That one slave cannot read what waits on another is like a file that is missing for a while.
    spool: Spool,
    up: [bool; TIERS.len()],
    /// Factor on the usual duration of a call.
    pub slowness: [i64; TIERS.len()],
    /// Grows with each crash. Calls that were sent before it are lost.
    pub lives: [u32; TIERS.len()],
    read_bytes: usize,
    kv_read_bytes: usize,
}

/// The result of a call to a memory tier, which is ready at once.
pub fn now<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("a memory tier answers at once")
}

impl Tiers {
    pub fn new(cache_bytes: usize, read_bytes: usize, kv_read_bytes: usize, spool_bytes: u64) -> Self {
        Self {
            mq: MemoryMq::new(PARTITIONS),
            kv: MemoryKv::new(PARTITIONS),
            hot: MemoryHot::new(PARTITIONS),
            cache: MemoryCache::new(PARTITIONS, cache_bytes),
            cold: empty_cold(),
            catalog: shop::larger_catalog(),
            spool: Spool::in_memory(SpoolLimits { waiting: spool_bytes, cached: 0 }),
            up: [true; TIERS.len()],
            slowness: [1; TIERS.len()],
            lives: [0; TIERS.len()],
            read_bytes,
            kv_read_bytes,
        }
    }

    /// For other tables than the shop's.
    pub fn of_catalog(self, catalog: Arc<Catalog>) -> Self {
        Self { cold: ParquetStore::in_memory(PARTITIONS, &catalog), catalog, ..self }
    }

    pub fn is_up(&self, tier: Tier) -> bool {
        self.up[tier as usize]
    }

    /// A tier that goes down loses the calls that are on their way.
    pub fn set_up(&mut self, tier: Tier, up: bool) {
        self.up[tier as usize] = up;
        self.lives[tier as usize] += u32::from(!up);
        match tier {
            Tier::Mq => self.mq.set_up(up),
            Tier::Kv => self.kv.set_up(up),
            Tier::Hot => self.hot.set_up(up),
            Tier::Cache => self.cache.set_up(up),
            // Its calls are refused in `execute`.
            Tier::Cold => {}
        }
    }

    pub fn heal(&mut self) {
        for tier in TIERS {
            if !self.is_up(tier) {
                self.set_up(tier, true);
            }
        }
        self.slowness = [1; TIERS.len()];
    }

    /// Reads a tier for a checker, even while it is down.
    pub fn peek<T>(&self, tier: Tier, look: impl FnOnce(&Self) -> T) -> T {
        let up = |up| match tier {
            Tier::Mq => self.mq.set_up(up),
            Tier::Kv => self.kv.set_up(up),
            Tier::Hot => self.hot.set_up(up),
            Tier::Cache => self.cache.set_up(up),
            Tier::Cold => {}
        };
        up(true);
        let seen = look(self);
        up(self.is_up(tier));
        seen
    }

    pub fn head(&self, partition: PartitionId) -> Head {
        self.peek(Tier::Kv, |tiers| now(tiers.kv.head(partition)).expect("kv is looked at while it is up"))
    }

    /// All chunks in kv.
    pub fn chunks(&self, partition: PartitionId) -> Vec<Chunk> {
        let all = self.peek(Tier::Kv, |tiers| now(tiers.kv.chunks(partition, Tip::default(), usize::MAX)));
        match all.expect("kv is looked at while it is up") {
            ChunkRead::Next(chunks) => chunks,
            ChunkRead::Broken => Vec::new(),
        }
    }

    pub fn mq_end(&self, partition: PartitionId) -> MqRead {
        self.peek(Tier::Mq, |tiers| now(tiers.mq.read(partition, u64::MAX, 0)).expect("mq is looked at while it is up"))
    }

    fn sink(&self, name: SinkName) -> &dyn Sink {
        match name {
            SinkName::Hot => &self.hot,
            SinkName::Cache => &self.cache,
            SinkName::Cold => panic!("cold is read in another way"),
        }
    }

    /// Calls cold, unless it is down.
    fn of_cold<T>(&self, called: impl Future<Output = Result<T, TierError>>) -> Result<T, TierError> {
        if self.is_up(Tier::Cold) { now(called) } else { Err(Tier::Cold.failure("it is down")) }
    }

    /// Loses all files of cold.
    pub fn empty_cold(&mut self) {
        self.cold = empty_cold();
    }

    pub fn sink_head(&self, name: SinkName, partition: PartitionId) -> SinkHead {
        let tier = crate::calls::sink_tier(name);
        let head = |tiers: &Self| match name {
            SinkName::Cold => now(tiers.cold.head(partition)),
            _ => now(tiers.sink(name).head(partition)),
        };
        self.peek(tier, |tiers| head(tiers).expect("a sink is looked at while it is up"))
    }

    pub fn read_sink(&self, name: SinkName, partition: PartitionId, asked: SinkQuery) -> SinkRead {
        if name == SinkName::Cold {
            return self.read_cold(partition, asked);
        }
        let tier = crate::calls::sink_tier(name);
        let read = |tiers: &Self| now(tiers.sink(name).read(partition, asked)).expect("a sink is read while it is up");
        self.peek(tier, read)
    }

    /// Everything that cold shows, as blocks.
    fn read_cold(&self, partition: PartitionId, asked: SinkQuery) -> SinkRead {
        let table = asked.table;
        let query = ColdQuery { blocks: asked, columns: Columns::ALL, newer: None };
        let ColdRead { record, rows } = now(self.cold.read(partition, query)).expect("it is in memory");
        let version = record.as_ref().map_or(Tip::default(), |record| record.version);
        let blocks = rows.iter().flat_map(|rows| {
            let runs = find_runs(rows, &Calendar::utc()).expect("rows of a metric");
            runs.into_iter().map(move |run| {
                let (day, key) = run.place;
                let rows = encode_rows(&rows.slice(run.rows.start, run.rows.len()), Compression::Plain).into();
                (BlockKey { table, day, key }, StoredBlock { version, rows })
            })
        });
        SinkRead { record, blocks: blocks.collect(), ..SinkRead::default() }
    }

    /// As a slave does it. `is_reached`: cold answers.
    pub fn run_file_task(&self, partition: PartitionId, task: FileTask, is_reached: bool) -> Reply {
        let store: &dyn PartitionFiles = if is_reached { &self.cold } else { &Unreached };
        let (store, catalog) = (&self.spool.before(store), &self.catalog);
        let result = now(file_task_service::run(&FileAccess { store, partition, catalog, compute: &AtOnce }, task));
        Reply::Slave(events::Input::File(result))
    }

    /// Cold gets the files that wait for it.
    pub fn move_files(&self, to: &dyn PartitionFiles) {
        while now(self.spool.move_some(to)).is_ok_and(|moved| moved > 0) {}
    }

    /// The rows of a file in the archive, even while cold is down.
    pub fn archived(&self, partition: PartitionId, table: &str, name: &Arc<str>) -> Result<RecordBatch, FileError> {
        let store = &self.spool.before(&self.cold);
        now(file_service::read((store, partition), &self.catalog, (table, name.clone()), &AtOnce))
    }

    pub fn closed_states(&self, partition: PartitionId, reader: StateReader) -> Result<ReadStates, FileError> {
        let (store, catalog) = (&self.spool.before(&self.cold), &self.catalog);
        now(state_service::read_next(&FileAccess { store, partition, catalog, compute: &AtOnce }, reader))
    }

    /// What kv has, or a newer copy in cold.
    pub fn newest_snapshot(
        &self,
        partition: PartitionId,
        in_kv: Result<Option<Snapshot>, TierError>,
    ) -> Result<Option<Snapshot>, TierError> {
        if in_kv.as_ref().is_err_and(TierError::is_retryable) {
            return in_kv;
        }
        let sound = snapshot_service::sound(&in_kv);
        let newer = self.of_cold(snapshot_service::newer((&self.cold, partition), sound));
        now(snapshot_service::newest(newer, in_kv, (Some(&self.hot), partition)))
    }

    /// What the copy of a partition's snapshot has counted, and up to which chunk.
    pub fn copied(&self, partition: PartitionId) -> (Applied, Tip) {
        let copy = now(snapshot_service::newer((&self.cold, partition), None)).expect("it is in memory");
        let state = copy.and_then(|copy| snapshot::decode(&self.catalog, &copy.state).ok());
        state.map(|(position, _, _, state)| (state.applied, position.last)).unwrap_or_default()
    }

    /// Carries out a call. `None` if it waits for new batches in mq.
    pub fn execute(&mut self, call: Call) -> Option<Reply> {
        let partition = call.partition;
        let gate = |input| Reply::Gate(partition::Input::Committer(input));
        Some(match call.operation {
            // Only owners with a volatile kv leave a seed.
            Operation::ReadHead => gate(committer::Input::Head(now(seeded::head(&self.kv, &self.cold, partition)))),
            Operation::ReadTip => gate(committer::Input::Tip(now(self.kv.tip(partition)))),
            Operation::ReadMq { from } => {
                gate(committer::Input::Mq(now(self.mq.read(partition, from, self.read_bytes))))
            }
            Operation::AwaitMq { from } => match now(self.mq.read(partition, from, 1)) {
                Err(error) => gate(committer::Input::Arrived(Err(error))),
                Ok(read) if read.end > from => gate(committer::Input::Arrived(Ok(()))),
                Ok(_) => return None,
            },
            Operation::Probe { at_ms, from } => {
                gate(committer::Input::Probed { at_ms, read: now(self.mq.read(partition, from, 1)) })
            }
            Operation::Append(append) => gate(committer::Input::Appended(now(self.kv.append(partition, append)))),
            Operation::Publish(ticket, batch) => {
                Reply::Gate(partition::Input::Published(ticket, now(self.mq.publish(partition, batch))))
            }
            Operation::TrimMq { before } => ignore(now(self.mq.trim(partition, before))),
            Operation::ReadSnapshot => {
                let found = now(self.kv.snapshot(partition));
                Reply::Slave(events::Input::SnapshotRead(self.newest_snapshot(partition, found)))
            }
            Operation::ReadSlaveHead => Reply::Slave(events::Input::HeadRead(now(self.kv.head(partition)))),
            Operation::Rewind { missing, at_ms } => {
                Reply::Slave(events::Input::Rewound(now(seeded::rewind(&self.kv, partition, &missing, at_ms))))
            }
            Operation::ReadChunks { after } => {
                let read = now(self.kv.chunks(partition, after, self.kv_read_bytes));
                Reply::Slave(events::Input::ChunksRead(read))
            }
            Operation::File(task) => self.run_file_task(partition, task, self.is_up(Tier::Cold)),
            Operation::ReadSinkHead(SinkName::Cold) => {
                Reply::Slave(events::Input::SinkHead(SinkName::Cold, self.of_cold(self.cold.head(partition))))
            }
            Operation::Write(SinkName::Cold, write) => {
                Reply::Slave(events::Input::Written(SinkName::Cold, self.of_cold(self.cold.write(partition, write))))
            }
            Operation::ReadCold { query, asked } => {
                Reply::Cold(query, asked.clone(), self.of_cold(self.cold.read(partition, asked)))
            }
            Operation::ReadSinkHead(name) => {
                Reply::Slave(events::Input::SinkHead(name, now(self.sink(name).head(partition))))
            }
            Operation::Write(name, write) => {
                Reply::Slave(events::Input::Written(name, now(self.sink(name).write(partition, write))))
            }
            Operation::PutSnapshot(snapshot) => {
                Reply::Slave(events::Input::SnapshotPut(now(self.kv.put_snapshot(partition, snapshot))))
            }
            Operation::CopySnapshot(copy) => {
                let made_ms = copy.made_ms;
                let copied = self.of_cold(snapshot_service::copy((&self.cold, partition), copy));
                Reply::Slave(events::Input::SnapshotCopied(copied.is_ok().then_some(made_ms)))
            }
            Operation::TrimKv { through, before_ms } => ignore(now(self.kv.trim(partition, through, before_ms))),
            Operation::ReadSink { query, name, asked } => {
                Reply::Query(query, now(self.sink(name).read(partition, asked)))
            }
            Operation::Capture(span, batch) => Reply::Capture(partition, span, now(self.mq.publish(partition, batch))),
        })
    }
}

pub fn empty_cold() -> ParquetStore {
    ParquetStore::in_memory(PARTITIONS, &shop::larger_catalog())
}

/// Trimming has no reply: production repeats it later anyway.
fn ignore(_: Result<(), TierError>) -> Reply {
    Reply::Nothing
}
