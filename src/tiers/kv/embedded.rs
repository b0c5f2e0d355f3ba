//! The KV tier in an embedded store, with the heads in memory.
//!
//! Invariant: writing a chunk's link commits it; the link contains all of the chunk's changes to the head. So after a
//! crash the head is rebuilt up to the last link, whatever else was lost. A partition that needs a chunk or a link which a damaged file
//! has lost begins from scratch, but for its snapshot: as after any lost writes, its gate appends again what mq has. What mq lacks is
//! durable before it is acknowledged or read.
//!
//! | key | value |
//! |---|---|
//! | `c`, partition (u16 be), epoch, number (u64 be) | the chunk; written before its link |
//! | `l`, partition, epoch, number | the link, a `HeadChange`: predecessor, time, changes to the head |
//! | `a`, partition, source (bincode) | progress of the source, as of the checkpoint or later |
//! | `h`, partition | `Checkpoint`: tip and offset; links after it are replayed when the store is opened |
//! | `s`, partition | epoch (u64 le), snapshot, CRC-32 |
//! | `x`, partition | empty; there while the partition's other entries are being removed |

use std::ops::Bound;
use std::path::Path;
use std::sync::{Mutex, RwLock};

use futures::FutureExt;
use holdfast_model::batch::Chunk;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::{PartitionId, Tip};
use holdfast_runtime::locks::{lock, read, write};

use super::embedded_head::{HeadChange, StoredHead, chunk_key, partition_key, read_snapshot, tip_of};
use super::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::sled::store::{SledStore, StoreOptions};
use crate::{TierError, TierFuture, TierUsage, check_chain};

const TIER: &str = "kv";
/// The most that a crash may lose of what mq has; the chain detects it.
const FLUSH_EVERY_MS: u64 = 300;
/// Chunks removed before the partition's locks are released.
const TRIM_STEP: usize = 32;

/// The embedded KV tier.
#[derive(Debug)]
pub struct EmbeddedKv {
    store: SledStore,
    partitions: Vec<Partition>,
}

#[derive(Debug)]
struct Partition {
    state: Mutex<StoredHead>,
    /// Readers hold it shared and trimming holds it exclusively, so that no chunk vanishes while it is read.
    sweep: RwLock<()>,
}

impl AsRef<SledStore> for EmbeddedKv {
    fn as_ref(&self) -> &SledStore {
        &self.store
    }
}

impl EmbeddedKv {
    pub fn open(dir: &Path, partitions: u16, cache_bytes: usize) -> Result<Self, TierError> {
        let options = StoreOptions { tier: TIER, dir, partitions, cache_bytes, flush_every_ms: FLUSH_EVERY_MS };
        let store = SledStore::open(options)?;
        let partitions = (0..partitions).map(|id| {
            let state = Mutex::new(StoredHead::open(&store, PartitionId(id))?);
            Ok(Partition { state, sweep: RwLock::new(()) })
        });
        let partitions = partitions.collect::<Result<_, _>>()?;
        Ok(Self { store, partitions })
    }

    /// Resolves once everything written so far is durable. For a process that stops.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.store.flush_to_stop().await
    }

    /// Reads the sizes from the file system.
    pub fn usage(&self) -> TierUsage {
        TierUsage { disk_bytes: self.store.disk_bytes(), memory_bytes: 0 }
    }

    fn partition(&self, id: PartitionId) -> &Partition {
        &self.partitions[usize::from(id.0)]
    }

    fn append_now(&self, id: PartitionId, append: Append) -> Result<(), TierError> {
        let Append { chunk, offset, applied, forget } = append;
        let mut stored = lock(&self.partition(id).state);
        check_chain(TIER, stored.head.tip, chunk.previous, chunk.id)?;
        let link = HeadChange { previous: chunk.previous, at_ms: chunk.at_ms, offset, applied, forget };
        self.store.append(&chunk_key(b'c', id, chunk.id), chunk.encode())?;
        self.store.append(&chunk_key(b'l', id, chunk.id), codec::encode(&link))?;
        stored.apply(chunk.id, &link);
        if stored.is_checkpoint_due() {
            stored.write_checkpoint(&self.store, id);
        }
        Ok(())
    }

    fn chunks_now(&self, id: PartitionId, after: Tip, max_bytes: usize) -> Result<ChunkRead, TierError> {
        match self.read_chunks(id, after, max_bytes)? {
            Some(read) => Ok(read),
            None => self.begin_anew(id).map(|()| ChunkRead::Broken),
        }
    }

    fn begin_anew(&self, id: PartitionId) -> Result<(), TierError> {
        let partition = self.partition(id);
        let _sweeping = write(&partition.sweep);
        lock(&partition.state).clear(&self.store, id)
    }

    /// `None`: the next chunk is lost.
    fn read_chunks(&self, id: PartitionId, after: Tip, max_bytes: usize) -> Result<Option<ChunkRead>, TierError> {
        let partition = self.partition(id);
        let _no_sweep = read(&partition.sweep);
        let (tip, oldest_previous) = {
            let stored = lock(&partition.state);
            (stored.head.tip, stored.head.oldest_previous)
        };
        let mut previous = if after == Tip::default() { oldest_previous } else { after };
        if previous == tip {
            return Ok(Some(ChunkRead::Next(Vec::new())));
        }
        if previous > tip || previous < oldest_previous {
            return Ok(Some(ChunkRead::Broken));
        }
        let keys = (Bound::Excluded(chunk_key(b'c', id, previous)), Bound::Included(chunk_key(b'c', id, tip)));
        let mut chunks: Vec<Chunk> = Vec::new();
        let mut bytes = 0;
        for found in self.store.scan_appended(keys) {
            let (_, Some(value)) = found? else { return Ok((!chunks.is_empty()).then_some(ChunkRead::Next(chunks))) };
            let place = || format!("partition {id} chunk after {previous}");
            let chunk = self.store.decoded(place(), Chunk::decode(&value))?;
            if chunk.previous != previous {
                return match chunks.is_empty() {
                    true => Ok(Some(ChunkRead::Broken)),
                    false => Err(self.store.damaged(place(), CodecError::malformed("chain", "a chunk is missing"))),
                };
            }
            previous = chunk.id;
            bytes += chunk.size();
            chunks.push(chunk);
            if bytes >= max_bytes {
                break;
            }
        }
        match chunks.is_empty() {
            true => {
                let place = format!("partition {id} chunk after {previous}");
                Err(self.store.damaged(place, CodecError::malformed("chain", "the tip's chunk is missing")))
            }
            false => Ok(Some(ChunkRead::Next(chunks))),
        }
    }

    /// Removes the next `TRIM_STEP` chunks that may go. Returns whether there may be more.
    fn trim_step(&self, id: PartitionId, through: Tip, before_ms: i64) -> Result<bool, TierError> {
        let partition = self.partition(id);
        let _sweeping = write(&partition.sweep);
        let mut stored = lock(&partition.state);
        let is_there = through > stored.head.oldest_previous && through <= stored.head.tip;
        if !is_there || !self.store.contains(&chunk_key(b'l', id, through))? {
            return Ok(false);
        }
        let keys = (
            Bound::Excluded(chunk_key(b'l', id, stored.head.oldest_previous)),
            Bound::Included(chunk_key(b'l', id, through)),
        );
        let mut old = Vec::new();
        for found in self.store.scan_appended(keys).take(TRIM_STEP) {
            let (key, value) = found?;
            // A lost link does not tell its age. Its chunk is counted, and may go.
            let Some(value) = value else {
                old.push(tip_of(&key));
                continue;
            };
            let link: HeadChange = self.store.decoded(format!("partition {id} link"), codec::decode("link", &value))?;
            if link.at_ms >= before_ms {
                break;
            }
            old.push(tip_of(&key));
        }
        let Some(&last) = old.last() else {
            return Ok(false);
        };
        if stored.checkpoint < last {
            // Only these links store their changes to the head, until a checkpoint covers them.
            stored.write_checkpoint(&self.store, id);
        }
        stored.head.oldest_previous = last;
        for &chunk in &old {
            self.store.remove(&chunk_key(b'l', id, chunk));
            self.store.remove(&chunk_key(b'c', id, chunk));
        }
        Ok(old.len() == TRIM_STEP)
    }

    fn put_snapshot_now(&self, id: PartitionId, snapshot: Snapshot) -> Result<(), TierError> {
        let mut stored = lock(&self.partition(id).state);
        if let Some(epoch) = stored.snapshot_epoch.filter(|epoch| *epoch > snapshot.epoch) {
            return Err(TierError::Fenced { tier: TIER, found: Tip::new(epoch, 0) });
        }
        let mut value = Vec::with_capacity(snapshot.state.len() + 12);
        value.extend_from_slice(&snapshot.epoch.to_le_bytes());
        value.extend_from_slice(&snapshot.state);
        codec::seal(&mut value);
        self.store.put_large(&partition_key(b's', id), &value)?;
        stored.snapshot_epoch = Some(snapshot.epoch);
        Ok(())
    }

    fn snapshot_now(&self, id: PartitionId) -> Result<Option<Snapshot>, TierError> {
        // Take the lock: a snapshot that is being replaced would look damaged.
        let _stored = lock(&self.partition(id).state);
        read_snapshot(&self.store, id)
    }
}

impl Kv for EmbeddedKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        async move { Ok(lock(&self.partition(partition).state).head.clone()) }.boxed()
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        async move { Ok(lock(&self.partition(partition).state).head.tip) }.boxed()
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        async move {
            self.store.wait_for_room().await?;
            let is_only_copy = append.chunk.has_direct_batches();
            self.append_now(partition, append)?;
            if is_only_copy { self.store.flush().await } else { Ok(()) }
        }
        .boxed()
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        async move {
            let read = self.chunks_now(partition, after, max_bytes)?;
            // Its append may still wait. A slave must not publish what a crash would take back.
            if matches!(&read, ChunkRead::Next(chunks) if chunks.iter().any(Chunk::has_direct_batches)) {
                self.store.flush().await?;
            }
            Ok(read)
        }
        .boxed()
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        async move {
            self.store.wait_for_room().await?;
            self.put_snapshot_now(partition, snapshot)
        }
        .boxed()
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        async move { self.snapshot_now(partition) }.boxed()
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        async move {
            while self.trim_step(partition, through, before_ms)? {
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
