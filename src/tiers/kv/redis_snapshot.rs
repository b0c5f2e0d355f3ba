//! Snapshots in Redis: the parts are written first, then one script publishes them atomically.
//!
//! Invariant: a reader gets a complete snapshot, the old one or the new one. Unused parts expire: each part is written
//! with a time to live, which publishing removes from the new parts and sets on the old ones.
//!
//! | key, after `PREFIX:{partition}:` | value |
//! |---|---|
//! | `snapshot` | hash: `epoch`, `generation`, `parts`, `bytes`, `checksum` (CRC-32) |
//! | `snapshot:GENERATION:N` | a part |

use std::sync::LazyLock;
use std::time::Duration;

use ::redis::{Value, cmd};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Epoch, PartitionId, Tip};
use tokio::time::timeout;

use super::Snapshot;
use crate::TierError;
use crate::redis::reply::{self as reply, ReplyList};
use crate::redis::store::{LuaScript, RedisStore, ScriptCall};

const TIER: &str = "kv";
/// Small enough not to delay other calls.
const PART_BYTES: usize = 1 << 20;
const PARTS_AT_ONCE: usize = 4;
/// A larger number is damage.
const MAX_PARTS: usize = 1 << 16;
/// Attempts at a step that conflicts with another writer.
const MAX_ATTEMPTS: usize = 5;

static WRITE_PART: LazyLock<LuaScript> = LazyLock::new(|| LuaScript::new(include_str!("redis_part.lua")));
static PUBLISH: LazyLock<LuaScript> = LazyLock::new(|| LuaScript::new(include_str!("redis_publish.lua")));

/// A snapshot's description, stored beside its parts.
#[derive(Debug, Default, PartialEq, Eq)]
struct SnapshotInfo {
    epoch: Epoch,
    /// Empty if there is no snapshot.
    generation: String,
    parts: usize,
    bytes: u64,
    checksum: u32,
}

/// `generation`: a name that no other snapshot ever has.
pub async fn put(
    store: &RedisStore,
    partition: PartitionId,
    generation: String,
    snapshot: Snapshot,
) -> Result<(), TierError> {
    let limit = store.long_deadline();
    let done = async {
        let _permit = store.long_permit().await?;
        let mut before = read_info(store, partition).await?;
        check_epoch(&before, snapshot.epoch)?;
        let new = write_parts(store, partition, generation, &snapshot, limit * 2).await?;
        for _ in 0..MAX_ATTEMPTS {
            match publish(store, partition, &before, &new, limit).await?.as_str() {
                "done" => return Ok(()),
                "changed" => {
                    before = read_info(store, partition).await?;
                    check_epoch(&before, snapshot.epoch)?;
                }
                _ => return Err(store.unavailable("Redis has already lost a part of the new snapshot")),
            }
        }
        Err(store.busy("other writers keep replacing the snapshot"))
    };
    timeout(limit, done).await.unwrap_or_else(|_| Err(timed_out(store, limit)))
}

pub async fn get(store: &RedisStore, partition: PartitionId) -> Result<Option<Snapshot>, TierError> {
    let limit = store.long_deadline();
    let read = async {
        let _permit = store.long_permit().await?;
        let mut found = read_info(store, partition).await?;
        for _ in 0..MAX_ATTEMPTS {
            if found.generation.is_empty() {
                return Ok(None);
            }
            if let Some(snapshot) = read_parts(store, partition, &found).await? {
                return Ok(Some(snapshot));
            }
            let before = std::mem::replace(&mut found, read_info(store, partition).await?);
            if before == found {
                let lacking = CodecError::malformed("snapshot", "a part is missing");
                return Err(store.damaged(partition, "snapshot", lacking));
            }
        }
        Err(store.busy("the snapshot is replaced faster than it can be read"))
    };
    timeout(limit, read).await.unwrap_or_else(|_| Err(timed_out(store, limit)))
}

fn timed_out(store: &RedisStore, limit: Duration) -> TierError {
    store.unavailable(format!("the snapshot took longer than {} ms", limit.as_millis()))
}

fn check_epoch(before: &SnapshotInfo, writer: Epoch) -> Result<(), TierError> {
    match before.epoch > writer {
        true => Err(TierError::Fenced { tier: TIER, found: Tip::new(before.epoch, 0) }),
        false => Ok(()),
    }
}

async fn read_info(store: &RedisStore, partition: PartitionId) -> Result<SnapshotInfo, TierError> {
    let mut command = cmd("HMGET");
    command.arg(store.key(partition, "snapshot")).arg(&["epoch", "generation", "parts", "bytes", "checksum"]);
    let found = store.command(partition, &command, 0).await?;
    parse_info(found).map_err(|error| store.damaged(partition, "snapshot", error))
}

fn parse_info(found: Value) -> Result<SnapshotInfo, CodecError> {
    let mut found = ReplyList::from_value(found)?;
    let stored = SnapshotInfo {
        epoch: found.number()?.unwrap_or_default(),
        generation: found.text()?,
        parts: found.number()?.unwrap_or_default(),
        bytes: found.number()?.unwrap_or_default(),
        checksum: found.number()?.unwrap_or_default(),
    };
    match stored.parts > MAX_PARTS {
        true => Err(CodecError::malformed("snapshot", format!("{} parts", stored.parts))),
        false => Ok(stored),
    }
}

fn part_keys(store: &RedisStore, partition: PartitionId, stored: &SnapshotInfo) -> impl Iterator<Item = String> {
    let key = store.key(partition, &format!("snapshot:{}", stored.generation));
    (0..stored.parts).map(move |number| format!("{key}:{number}"))
}

async fn write_parts(
    store: &RedisStore,
    partition: PartitionId,
    generation: String,
    snapshot: &Snapshot,
    ttl: Duration,
) -> Result<SnapshotInfo, TierError> {
    let state = &snapshot.state;
    let new = SnapshotInfo {
        epoch: snapshot.epoch,
        generation,
        parts: state.len().div_ceil(PART_BYTES),
        bytes: state.len() as u64,
        checksum: crc32fast::hash(state),
    };
    if new.parts > MAX_PARTS {
        let reason = format!("its {} bytes exceed the limit for snapshots in Redis", state.len());
        return Err(store.damaged(partition, "snapshot", CodecError::malformed("snapshot", reason)));
    }
    let parts = (0..new.parts).map(|part| state.slice(part * PART_BYTES..state.len().min((part + 1) * PART_BYTES)));
    let parts: Vec<(String, Bytes)> = part_keys(store, partition, &new).zip(parts).collect();
    let writes = parts.into_iter().map(|(key, part)| async move {
        let args = vec![part, ttl.as_millis().to_string().into()];
        store.eval(partition, ScriptCall { script: &WRITE_PART, keys: vec![key], args }).await.map(drop)
    });
    stream::iter(writes).buffer_unordered(PARTS_AT_ONCE).try_collect::<()>().await?;
    Ok(new)
}

async fn publish(
    store: &RedisStore,
    partition: PartitionId,
    before: &SnapshotInfo,
    new: &SnapshotInfo,
    readers: Duration,
) -> Result<String, TierError> {
    let mut keys = vec![store.key(partition, "snapshot")];
    keys.extend(part_keys(store, partition, new));
    keys.extend(part_keys(store, partition, before));
    let readers = if store.is_short().await? { Duration::ZERO } else { readers };
    let args = [
        before.generation.clone(),
        readers.as_millis().to_string(),
        new.parts.to_string(),
        new.epoch.to_string(),
        new.generation.clone(),
        new.bytes.to_string(),
        new.checksum.to_string(),
    ];
    let args = args.map(Bytes::from).into();
    let done = store.eval(partition, ScriptCall { script: &PUBLISH, keys, args }).await?;
    reply::text(done).map_err(|error| store.damaged(partition, "snapshot", error))
}

/// `None` if a part is missing.
async fn read_parts(
    store: &RedisStore,
    partition: PartitionId,
    stored: &SnapshotInfo,
) -> Result<Option<Snapshot>, TierError> {
    let damaged = |error| store.damaged(partition, "snapshot", error);
    let reads = part_keys(store, partition, stored).map(|key| async move {
        let found = store.command(partition, cmd("GET").arg(key), PART_BYTES).await?;
        reply::bytes(found).map_err(damaged)
    });
    let mut parts = stream::iter(reads).buffered(PARTS_AT_ONCE);
    let mut state = Vec::new();
    while let Some(part) = parts.next().await {
        let Some(part) = part? else { return Ok(None) };
        state.extend_from_slice(&part);
    }
    if state.len() as u64 != stored.bytes || crc32fast::hash(&state) != stored.checksum {
        return Err(damaged(CodecError::Checksum { what: "snapshot" }));
    }
    Ok(Some(Snapshot { epoch: stored.epoch, state: state.into() }))
}
