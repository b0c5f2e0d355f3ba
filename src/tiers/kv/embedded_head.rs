//! One partition's head in the embedded KV tier: kept in memory, and rebuilt from checkpoint and links at the start.
//!
//! Invariant: a link is replayed only if its chunk exists. A checkpoint is written after the chunks that it covers, so that
//! after a crash it is never ahead of them.

use std::collections::BTreeSet;
use std::ops::Bound;

use holdfast_model::applied::{AppliedDelta, Progress};
use holdfast_model::codec;
use holdfast_model::id::{Epoch, PartitionId, SourceId, Tip};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{Head, Snapshot};
use crate::TierError;
use crate::mq::Offset;
use crate::sled::store::{SledStore, prefixed};

/// A checkpoint is made after so many links, which bounds the replay at the start, or after so many changed sources.
const CHECKPOINT_LINKS: usize = 1024;
const CHECKPOINT_SOURCES: usize = 4096;

#[derive(Debug, Default)]
pub struct StoredHead {
    pub head: Head,
    pub snapshot_epoch: Option<Epoch>,
    /// The stored sources are at least as new as this.
    pub checkpoint: Tip,
    links_since: usize,
    /// Sources that have changed or were removed since the last checkpoint.
    dirty: BTreeSet<SourceId>,
}

/// The link of a chunk: its changes to the head.
#[derive(Debug, Serialize, Deserialize)]
pub struct HeadChange {
    pub previous: Tip,
    pub at_ms: i64,
    pub offset: Offset,
    pub applied: AppliedDelta,
    pub forget: Vec<SourceId>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Checkpoint {
    tip: Tip,
    offset: Offset,
}

impl StoredHead {
    pub fn open(store: &SledStore, id: PartitionId) -> Result<Self, TierError> {
        let rebuilt = if store.contains(&partition_key(b'x', id))? { None } else { Self::rebuild(store, id)? };
        let is_whole = rebuilt.is_some();
        let mut stored = rebuilt.unwrap_or_default();
        // Whoever reads a damaged snapshot is told, and takes its copy. Its epoch may be any number, and must not fence anyone.
        stored.snapshot_epoch = match read_snapshot(store, id) {
            Err(TierError::Damaged { .. }) => None,
            read => read?.map(|snapshot| snapshot.epoch),
        };
        if is_whole { stored.remove_unlinked(store, id) } else { stored.clear(store, id) }?;
        Ok(stored)
    }

    /// `None`: a link that it needs is lost.
    fn rebuild(store: &SledStore, id: PartitionId) -> Result<Option<Self>, TierError> {
        let mut stored = Self::default();
        let named = |what: &str| format!("partition {id} {what}");
        for found in store.scan(prefixed(&partition_key(b'a', id))) {
            let (_, value) = found?;
            let source: (SourceId, Progress) = store.decoded(named("source"), codec::decode("source", &value))?;
            stored.head.applied.merge_delta(&[source]);
        }
        if let Some(value) = store.get(&partition_key(b'h', id))? {
            let checkpoint: Checkpoint = store.decoded(named("checkpoint"), codec::decode("checkpoint", &value))?;
            stored.checkpoint = checkpoint.tip;
            (stored.head.tip, stored.head.offset) = (checkpoint.tip, checkpoint.offset);
        }
        let links = prefixed(&partition_key(b'l', id));
        let decode = |value: &[u8]| store.decoded(named("link"), codec::decode::<HeadChange>("link", value));
        stored.head.oldest_previous = match store.scan_appended(links.clone()).next().transpose()? {
            Some((_, Some(value))) => decode(&value)?.previous,
            // The chain then begins behind it.
            Some((key, None)) => tip_of(&key),
            None => stored.checkpoint,
        };
        for found in store.scan_appended((Bound::Excluded(chunk_key(b'l', id, stored.checkpoint)), links.1)) {
            let (key, value) = found?;
            let tip = tip_of(&key);
            if store.is_lost(&chunk_key(b'c', id, tip))? {
                break;
            }
            let Some(value) = value else { return Ok(None) };
            stored.apply(tip, &decode(&value)?);
        }
        Ok(Some(stored))
    }

    /// Removes the head and all chunks. If a crash interrupts that, the next start does it again.
    pub fn clear(&mut self, store: &SledStore, id: PartitionId) -> Result<(), TierError> {
        warn!(partition = id.0, "kv has lost chunks of this partition; its gate reads them again from mq");
        let keys = b"halc".iter().flat_map(|kind| store.keys(prefixed(&partition_key(*kind, id))));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        store.put(&partition_key(b'x', id), Vec::new());
        keys.iter().for_each(|key| store.remove(key));
        store.remove(&partition_key(b'x', id));
        *self = Self { snapshot_epoch: self.snapshot_epoch, ..Self::default() };
        Ok(())
    }

    /// Removes the remains of a crash: links without a chunk, and chunks that were being appended or trimmed.
    fn remove_unlinked(&self, store: &SledStore, id: PartitionId) -> Result<(), TierError> {
        let after = |kind| (Bound::Excluded(chunk_key(kind, id, self.head.tip)), prefixed(&partition_key(kind, id)).1);
        let trimmed = |kind| partition_key(kind, id)..=chunk_key(kind, id, self.head.oldest_previous);
        let keys = store.keys(after(b'l')).chain(store.keys(trimmed(b'l'))).chain(store.keys(trimmed(b'c')));
        let keys = keys.chain(store.keys(after(b'c')));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        keys.iter().for_each(|key| store.remove(key));
        Ok(())
    }

    /// Applies a link to the head.
    pub fn apply(&mut self, id: Tip, link: &HeadChange) {
        self.head.tip = id;
        self.head.offset = link.offset;
        self.head.applied.forget(&link.forget);
        self.head.applied.merge_delta(&link.applied);
        self.dirty.extend(link.applied.iter().map(|(source, _)| source.clone()));
        self.dirty.extend(link.forget.iter().cloned());
        self.links_since += 1;
    }

    /// Have so many links come that a start should not have to replay them?
    pub fn is_checkpoint_due(&self) -> bool {
        self.links_since >= CHECKPOINT_LINKS || self.dirty.len() >= CHECKPOINT_SOURCES
    }

    /// Writes the changed sources first, then the checkpoint that refers to them.
    pub fn write_checkpoint(&mut self, store: &SledStore, id: PartitionId) {
        for source in std::mem::take(&mut self.dirty) {
            let key = source_key(id, &source);
            match self.head.applied.get(&source) {
                Some(progress) => store.put(&key, codec::encode(&(&source, progress))),
                None => store.remove(&key),
            }
        }
        let Head { tip, offset, .. } = self.head;
        store.put(&partition_key(b'h', id), codec::encode(&Checkpoint { tip, offset }));
        (self.checkpoint, self.links_since) = (tip, 0);
    }
}

pub fn partition_key(kind: u8, partition: PartitionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(19);
    key.push(kind);
    key.extend_from_slice(&partition.0.to_be_bytes());
    key
}

pub fn chunk_key(kind: u8, partition: PartitionId, id: Tip) -> Vec<u8> {
    let mut key = partition_key(kind, partition);
    key.extend_from_slice(&id.epoch.to_be_bytes());
    key.extend_from_slice(&id.number.to_be_bytes());
    key
}

pub fn tip_of(key: &[u8]) -> Tip {
    let (rest, number) = key.split_last_chunk::<8>().expect("keys of chunks end with epoch and number");
    let epoch = rest.last_chunk::<8>().expect("keys of chunks end with epoch and number");
    Tip::new(u64::from_be_bytes(*epoch), u64::from_be_bytes(*number))
}

fn source_key(partition: PartitionId, source: &SourceId) -> Vec<u8> {
    let mut key = partition_key(b'a', partition);
    key.extend_from_slice(&codec::to_bytes(source));
    key
}

pub fn read_snapshot(store: &SledStore, id: PartitionId) -> Result<Option<Snapshot>, TierError> {
    let key = partition_key(b's', id);
    let Some(value) = store.get(&key)? else { return Ok(None) };
    let sealed = codec::unseal("snapshot", &value).map_err(|error| store.damaged_value(&key, error))?;
    let epoch = sealed.first_chunk().ok_or_else(|| store.damaged_value(&key, "the snapshot is cut off"))?;
    Ok(Some(Snapshot { epoch: u64::from_le_bytes(*epoch), state: value.slice(8..sealed.len()) }))
}
