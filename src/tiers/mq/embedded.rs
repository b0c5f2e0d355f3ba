//! The message queue in an embedded store, with the batches in memory that no reader has passed.
//!
//! Invariant: a batch can be read once it is durable, never before; offsets are dense, even after a crash. To a reader, batches that a
//! damaged file has lost look trimmed, so that they are stated as missing (I2).
//!
//! | key | value |
//! |---|---|
//! | `b`, partition (u16 be), offset (u64 be) | the batch |
//! | `l`, partition | the log start offset (u64 be); batches before it may not have been removed yet |

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use futures::FutureExt;
use holdfast_model::batch::{Batch, BatchTime};
use holdfast_model::codec::CodecError;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_runtime::locks::{lock, read, write};
use tokio::sync::{oneshot, watch};

use super::{Mq, MqRead, Offset};
use crate::sled::store::{SledStore, StoreOptions, prefixed};
use crate::{TierError, TierFuture, TierUsage};

const TIER: &str = "mq";
/// Publishers wait for a flush of their own; this interval only matters for removals.
const FLUSH_EVERY_MS: u64 = 500;
/// Batches removed before the partition's sweep lock is released.
const TRIM_STEP: usize = 64;

/// The embedded message queue.
#[derive(Debug)]
pub struct EmbeddedMq {
    store: SledStore,
    partitions: Vec<Arc<Partition>>,
    /// Size of the tails of all partitions, and its limit.
    tail_bytes: AtomicUsize,
    tail_limit: usize,
}

#[derive(Debug)]
struct Partition {
    log: Mutex<Log>,
    /// The offset after the last durable batch.
    durable: watch::Sender<Offset>,
    /// Readers of the store hold it shared and trimming holds it exclusively, so that no batch vanishes while it is
    /// read.
    sweep: RwLock<()>,
}

#[derive(Debug, Default)]
struct Log {
    low: Offset,
    /// Everything before it has been removed from the store; it catches up with `low`.
    swept: Offset,
    /// The next offset.
    end: Offset,
    /// The last batches, up to `end`.
    tail: VecDeque<Batch>,
    tail_bytes: usize,
}

impl AsRef<SledStore> for EmbeddedMq {
    fn as_ref(&self) -> &SledStore {
        &self.store
    }
}

impl EmbeddedMq {
    pub fn open(dir: &Path, partitions: u16, cache_bytes: usize) -> Result<Self, TierError> {
        // Readers follow closely behind, so the tail serves nearly all reads and gets most of the memory.
        let (tail_limit, cache_bytes) = (cache_bytes / 4 * 3, cache_bytes / 4);
        let options = StoreOptions { tier: TIER, dir, partitions, cache_bytes, flush_every_ms: FLUSH_EVERY_MS };
        let store = SledStore::open(options)?;
        let partitions = (0..partitions).map(|id| Partition::open(&store, PartitionId(id)).map(Arc::new));
        let partitions = partitions.collect::<Result<_, _>>()?;
        Ok(Self { store, partitions, tail_bytes: AtomicUsize::new(0), tail_limit })
    }

    /// Resolves once everything published so far is durable. For a process that stops.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.store.flush_to_stop().await
    }

    /// Reads the sizes from the file system.
    pub fn usage(&self) -> TierUsage {
        let memory_bytes = self.tail_bytes.load(Ordering::Relaxed) as u64;
        TierUsage { disk_bytes: self.store.disk_bytes(), memory_bytes }
    }

    fn partition(&self, id: PartitionId) -> &Arc<Partition> {
        &self.partitions[usize::from(id.0)]
    }

    /// Writes the batch. The returned receiver resolves once it is durable.
    fn append(&self, id: PartitionId, batch: Batch) -> Result<oneshot::Receiver<Result<Offset, TierError>>, TierError> {
        let encoded = batch.encode();
        let partition = self.partition(id);
        let mut log = lock(&partition.log);
        if !self.store.has_room() {
            return Err(TierError::Busy { tier: TIER, reason: "too many batches wait for the disk".into() });
        }
        let offset = log.end;
        self.store.append(&batch_key(id, offset), encoded)?;
        log.end += 1;
        self.add_to_tail(&mut log, batch);
        let (done, published) = oneshot::channel();
        let notified_partition = Arc::clone(partition);
        // Keep the partition's lock until here, so that waiters queue in the order of their offsets.
        self.store.after_flush(Box::new(move |result| {
            if result.is_ok() {
                notified_partition.durable.send_modify(|end| *end = offset + 1);
            }
            // The publisher may have stopped waiting.
            let _ = done.send(result.clone().map(|()| offset));
        }));
        Ok(published)
    }

    /// Adds the batch to the tail. If all tails together exceed the limit, this partition drops what exceeds its share.
    fn add_to_tail(&self, log: &mut Log, batch: Batch) {
        let added = batch.size();
        log.tail.push_back(batch);
        log.tail_bytes += added;
        let mut total = self.tail_bytes.fetch_add(added, Ordering::Relaxed) + added;
        let share = self.tail_limit / self.partitions.len();
        while total > self.tail_limit && log.tail_bytes > share {
            let freed = log.drop_oldest();
            total = self.tail_bytes.fetch_sub(freed, Ordering::Relaxed) - freed;
        }
    }

    fn shorten_tail(&self, log: &mut Log, before: Offset) {
        while log.tail_start() < before && !log.tail.is_empty() {
            self.tail_bytes.fetch_sub(log.drop_oldest(), Ordering::Relaxed);
        }
    }

    fn read_now(&self, id: PartitionId, from: Offset, max_bytes: usize) -> Result<MqRead, TierError> {
        let partition = self.partition(id);
        let _no_sweep = read(&partition.sweep);
        // The offset behind the lost batches at `from`, if there are any.
        let mut behind_lost = 0;
        loop {
            let (from, low, stored_end, end) = {
                let mut log = lock(&partition.log);
                let (low, end) = (log.low.max(behind_lost), *partition.durable.borrow());
                // A read beyond the end only asks for the offsets.
                if from <= end {
                    self.shorten_tail(&mut log, from);
                }
                let from = from.max(low);
                if behind_lost > log.low && behind_lost == end {
                    let is_last = log.end == end;
                    drop(log);
                    return Err(self.append_behind_lost(id, end, is_last));
                }
                if from >= end || from >= log.tail_start() {
                    return Ok(MqRead { batches: log.tail_from(from, end, max_bytes), low, end });
                }
                (from, low, end.min(log.tail_start()), end)
            };
            let (first, batches) = self.read_stored(id, from..stored_end, max_bytes)?;
            if !batches.is_empty() {
                return Ok(MqRead { batches, low: if first > from { first } else { low }, end });
            }
            behind_lost = first;
        }
    }

    /// Skips lost batches at the beginning, and ends before later ones. Gives the offset behind those that it has skipped, too.
    fn read_stored(
        &self,
        id: PartitionId,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Result<(Offset, Vec<(Offset, Batch)>), TierError> {
        let mut stored = self.store.scan_appended(batch_key(id, offsets.start)..batch_key(id, offsets.end));
        let (mut first, mut batches, mut bytes) = (offsets.start, Vec::new(), 0);
        for offset in offsets {
            let place = || format!("partition {id} offset {offset}");
            let Some((_, value)) = stored.next().transpose()?.filter(|(key, _)| offset_of(key) == offset) else {
                return Err(self.store.damaged(place(), CodecError::malformed("log", "the batch is missing")));
            };
            match value {
                Some(value) => {
                    let batch = self.store.decoded(place(), Batch::decode(&value))?;
                    bytes += batch.size();
                    batches.push((offset, batch));
                    if bytes >= max_bytes {
                        break;
                    }
                }
                None if batches.is_empty() => first = offset + 1,
                None => break,
            }
        }
        Ok((first, batches))
    }

    /// A gap shows only below something that is counted. So if the last batches are lost, one without rows follows them, and readers wait
    /// for it. Like a chunk's own batch of offsets, it says that the offset behind the lost ones has been read.
    fn append_behind_lost(&self, id: PartitionId, end: Offset, is_last: bool) -> TierError {
        let span = Span::new(Position(end.into()), Position((end + 1).into()));
        let appended = is_last.then(|| self.append(id, Batch::without_rows(SourceId::mq(), span, BatchTime::Unknown)));
        let wait = || TierError::Busy { tier: TIER, reason: format!("partition {id} continues after lost batches") };
        appended.and_then(Result::err).unwrap_or_else(wait)
    }

    /// Removes the next batches before `low`. Returns whether there are more.
    fn sweep(&self, id: PartitionId) -> bool {
        let partition = self.partition(id);
        let _sweeping = write(&partition.sweep);
        let (from, low) = {
            let log = lock(&partition.log);
            (log.swept, log.low)
        };
        let to = low.min(from + TRIM_STEP as u64);
        (from..to).for_each(|offset| self.store.remove(&batch_key(id, offset)));
        lock(&partition.log).swept = to;
        to < low
    }
}

impl Partition {
    fn open(store: &SledStore, id: PartitionId) -> Result<Self, TierError> {
        let low = match store.get(&low_key(id))? {
            None => 0,
            Some(bytes) => {
                let bytes: Result<[u8; 8], _> = (*bytes).try_into();
                let malformed = |_| CodecError::malformed("low offset", "not eight bytes");
                u64::from_be_bytes(store.decoded(format!("partition {id}"), bytes.map_err(malformed))?)
            }
        };
        let range = prefixed(&batch_prefix(id));
        let first = store.keys(range.clone()).next().transpose()?.map(|key| offset_of(&key));
        let mut last = store.last_key(range.clone())?;
        while let Some(key) = &last
            && store.is_lost(key)?
        {
            // It was written just before a crash and never acknowledged.
            store.remove(key);
            last = store.last_key(range.clone())?;
        }
        let last = last.map(|key| offset_of(&key));
        // If everything has been trimmed, only `low` tells where the log continues.
        let end = last.map_or(low, |last| low.max(last + 1));
        let log = Log { low, swept: first.map_or(low, |first| first.min(low)), end, ..Log::default() };
        // More batches than were acknowledged may have survived a crash. They are durable by now.
        Ok(Self { log: Mutex::new(log), durable: watch::Sender::new(end), sweep: RwLock::new(()) })
    }
}

impl Log {
    fn tail_start(&self) -> Offset {
        self.end - self.tail.len() as u64
    }

    fn drop_oldest(&mut self) -> usize {
        let freed = self.tail.pop_front().map_or(0, |batch| batch.size());
        self.tail_bytes -= freed;
        freed
    }

    fn tail_from(&self, from: Offset, end: Offset, max_bytes: usize) -> Vec<(Offset, Batch)> {
        let mut batches = Vec::new();
        let mut bytes = 0;
        for offset in from..end {
            let batch = &self.tail[(offset - self.tail_start()) as usize];
            bytes += batch.size();
            batches.push((offset, batch.clone()));
            if bytes >= max_bytes {
                break;
            }
        }
        batches
    }
}

impl Mq for EmbeddedMq {
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        let published = self.append(partition, batch);
        async move {
            let closed = || TierError::Unavailable { tier: TIER, reason: "the database was closed".into() };
            published?.await.map_err(|_| closed())?
        }
        .boxed()
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        async move { self.read_now(partition, from, max_bytes) }.boxed()
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        let mut durable = self.partition(partition).durable.subscribe();
        async move {
            let waited = durable.wait_for(|end| *end > from).await;
            waited.map(|_| ()).map_err(|error| TierError::Unavailable { tier: TIER, reason: error.to_string() })
        }
        .boxed()
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        async move {
            {
                let partition_log = self.partition(partition);
                let mut log = lock(&partition_log.log);
                let before = before.min(*partition_log.durable.borrow());
                if before > log.low {
                    // Store `low` first: once everything is trimmed, only it tells where the log continues.
                    self.store.put(&low_key(partition), before.to_be_bytes().into());
                    log.low = before;
                    self.shorten_tail(&mut log, before);
                }
            }
            while self.sweep(partition) {
                tokio::task::yield_now().await;
            }
            while self.store.sweep()? {
                tokio::task::yield_now().await;
            }
            Ok(())
        }
        .boxed()
    }
}

fn batch_prefix(partition: PartitionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(11);
    key.push(b'b');
    key.extend_from_slice(&partition.0.to_be_bytes());
    key
}

fn batch_key(partition: PartitionId, offset: Offset) -> Vec<u8> {
    let mut key = batch_prefix(partition);
    key.extend_from_slice(&offset.to_be_bytes());
    key
}

fn offset_of(key: &[u8]) -> Offset {
    let offset = key.last_chunk::<8>().expect("keys of batches end with an offset");
    u64::from_be_bytes(*offset)
}

fn low_key(partition: PartitionId) -> Vec<u8> {
    let mut key = vec![b'l'];
    key.extend_from_slice(&partition.0.to_be_bytes());
    key
}
