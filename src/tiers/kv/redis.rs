//! The KV tier in Redis or a Redis Cluster.
//!
//! Invariant: one script appends a chunk and changes head, sources and chunk index with it, or changes nothing. A crash
//! or a failover may lose the last appends, but never half of one; the tip reveals it.
//!
//! | key, after `PREFIX:{partition}:` | value |
//! |---|---|
//! | `head` | hash: `tip`, `offset`, `oldest` (predecessor of the oldest chunk), and the number of `sources` and `chunks` |
//! | `sources` | hash: source (bincode) → progress, as of the tip |
//! | `chunks` | the chunk index, a sorted set with all scores 0: `ID PREDECESSOR TIME SIZE` of each chunk |
//! | `chunk:ID` | the chunk |
//! | `snapshot`, `snapshot:GENERATION:N` | see `redis_snapshot.rs` |

use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use ::redis::{Value, cmd};
use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::batch::Chunk;
use holdfast_model::codec::CodecError;
use holdfast_model::id::{PartitionId, Tip};

use super::redis_snapshot;
use super::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::redis::reply::{
    self as reply, ReplyList, add_progress, format_tip, parse_tip, progress_value, source_field,
};
use crate::redis::store::{LuaScript, RedisError, RedisStore, ScriptCall, Settings};
use crate::{TierError, TierFuture, TierUsage, check_chain};

const TIER: &str = "kv";
/// Index entries fetched by one read.
const ENTRIES_PER_READ: usize = 256;
/// The largest read, even if the caller allows more.
const MAX_READ_BYTES: usize = 64 << 20;
/// Chunks removed by one script call, so that other calls need not wait long.
const TRIM_STEP: usize = 64;
/// Attempts at a step that conflicts with another process.
const MAX_ATTEMPTS: usize = 5;

static APPEND: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_append.lua"))));
static HEAD: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_head.lua"))));
static TIP: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), "return current_tip()")));
static ENTRIES_AFTER: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_entries.lua"))));
static OLDEST: LazyLock<LuaScript> = LazyLock::new(|| LuaScript::new(include_str!("redis_oldest.lua")));
static TRIM: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_trim.lua"))));

/// The KV tier in Redis.
pub struct RedisKv {
    store: RedisStore,
    /// Part of the names of this process's snapshots, which keeps them unique.
    instance: u64,
    snapshots: AtomicU64,
}

/// A chunk's entry in the index.
#[derive(Debug, Clone, PartialEq, Eq)]
struct IndexEntry {
    id: Tip,
    previous: Tip,
    at_ms: i64,
    size: usize,
}

impl IndexEntry {
    fn of(chunk: &Chunk) -> Self {
        Self { id: chunk.id, previous: chunk.previous, at_ms: chunk.at_ms, size: chunk.size() }
    }

    fn text(&self) -> String {
        format!("{} {} {} {}", format_tip(self.id), format_tip(self.previous), self.at_ms, self.size)
    }

    fn parse(text: &str) -> Result<Self, CodecError> {
        let mut words = text.split(' ');
        let mut word = || words.next().ok_or_else(|| CodecError::malformed("entry of a chunk", format!("{text:?}")));
        let number = |error| CodecError::malformed("entry of a chunk", format!("{text:?}: {error}"));
        Ok(Self {
            id: parse_tip(word()?)?,
            previous: parse_tip(word()?)?,
            at_ms: word()?.parse().map_err(number)?,
            size: word()?.parse().map_err(number)?,
        })
    }
}

impl RedisKv {
    /// Does not connect yet: calls fail until a suitable server is reachable. Connections run on the current runtime.
    /// Relative paths in `settings` start at `folder`.
    pub fn new(settings: &Settings, folder: &Path) -> Result<Self, RedisError> {
        let store = RedisStore::new(TIER, settings, true, folder)?;
        let random = |error: getrandom::Error| RedisError::Unreachable {
            tier: TIER,
            address: "this machine".into(),
            reason: format!("no randomness: {error}"),
        };
        Ok(Self { store, instance: getrandom::u64().map_err(random)?, snapshots: AtomicU64::new(0) })
    }

    /// Like `new`, but also checks the servers.
    pub async fn connect(settings: &Settings, partitions: u16, folder: &Path) -> Result<Self, RedisError> {
        let kv = Self::new(settings, folder)?;
        kv.store.check(partitions).await?;
        Ok(kv)
    }

    /// Checks the servers. The error names what must be changed; the result lists recommendations.
    pub async fn check(&self, partitions: u16) -> Result<Vec<String>, RedisError> {
        self.store.check(partitions).await
    }

    /// Equal for all processes that use the same keys. `None`: Redis does not say.
    pub async fn id(&self) -> Option<String> {
        self.store.get_or_set("id", &self.instance.to_string()).await.ok().filter(|id| !id.is_empty())
    }

    /// The same, but no id is made. Empty: there is none.
    pub async fn stored_id(&self) -> Option<String> {
        self.store.get("id").await.ok()
    }

    /// The memory used by all primaries.
    pub async fn usage(&self) -> Result<TierUsage, TierError> {
        self.store.usage().await
    }

    /// The underlying store, for status.
    pub fn store(&self) -> &RedisStore {
        &self.store
    }

    /// The first keys of every script: the partition's state.
    fn state_keys(&self, partition: PartitionId) -> Vec<String> {
        ["head", "sources", "chunks"].map(|name| self.store.key(partition, name)).into()
    }

    fn chunk_key(&self, partition: PartitionId, id: Tip) -> String {
        self.store.key(partition, &format!("chunk:{}", format_tip(id)))
    }

    async fn head_now(&self, partition: PartitionId) -> Result<Head, TierError> {
        let call = ScriptCall { script: &HEAD, keys: self.state_keys(partition), args: vec![] };
        let found = self.store.eval(partition, call).await?;
        read_head(found).map_err(|error| self.store.damaged(partition, "head", error))
    }

    async fn tip_now(&self, partition: PartitionId) -> Result<Tip, TierError> {
        let call = ScriptCall { script: &TIP, keys: self.state_keys(partition), args: vec![] };
        let found = self.store.eval(partition, call).await?;
        reply::text(found)
            .and_then(|text| parse_tip(&text))
            .map_err(|error| self.store.damaged(partition, "tip", error))
    }

    async fn append_now(&self, partition: PartitionId, append: Append) -> Result<(), TierError> {
        let Append { chunk, offset, applied, forget } = append;
        assert!(chunk.id > chunk.previous, "a chunk moves the head forward");
        let mut keys = self.state_keys(partition);
        keys.push(self.chunk_key(partition, chunk.id));
        let mut args: Vec<Bytes> = vec![
            format_tip(chunk.previous).into(),
            format_tip(chunk.id).into(),
            offset.to_string().into(),
            IndexEntry::of(&chunk).text().into(),
            chunk.encode().into(),
            applied.len().to_string().into(),
        ];
        // A delta contains the complete progress of each of its sources, so there is nothing to merge.
        for (source, progress) in &applied {
            args.extend([source_field(source), progress_value(source, progress)]);
        }
        args.extend(forget.iter().map(source_field));
        let (previous, id) = (chunk.previous, chunk.id);
        drop(chunk);
        let refused = self.store.eval(partition, ScriptCall { script: &APPEND, keys, args }).await?;
        self.check_reply(partition, refused, previous, id)
    }

    /// Interprets the reply of a chained write: nothing, or the tip if it was not the expected one.
    fn check_reply(&self, partition: PartitionId, refused: Value, expect: Tip, writer: Tip) -> Result<(), TierError> {
        let damaged = |error| self.store.damaged(partition, "head", error);
        let found = reply::text(refused).map_err(damaged)?;
        if found.is_empty() { Ok(()) } else { check_chain(TIER, parse_tip(&found).map_err(damaged)?, expect, writer) }
    }

    async fn chunks_now(&self, partition: PartitionId, after: Tip, most: usize) -> Result<ChunkRead, TierError> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(entries) = self.entries(partition, after, most.min(MAX_READ_BYTES)).await? else {
                return Ok(ChunkRead::Broken);
            };
            if entries.is_empty() {
                return Ok(ChunkRead::Next(Vec::new()));
            }
            let keys: Vec<String> = entries.iter().map(|entry| self.chunk_key(partition, entry.id)).collect();
            let bytes = entries.iter().map(|entry| entry.size).sum();
            let found = self.store.command(partition, cmd("MGET").arg(keys), bytes).await?;
            let chunks = read_chunks(&entries, found).map_err(|error| self.store.damaged(partition, "chunk", error))?;
            if let Some(chunks) = chunks {
                return Ok(ChunkRead::Next(chunks));
            }
            // The chunks were trimmed after the index was read; read the index again.
        }
        let lacking = CodecError::malformed("chain", "a chunk is missing");
        Err(self.store.damaged(partition, &format!("chunk after {after}"), lacking))
    }

    /// The entries of the chunks to read; `None` if `after` is not in the chain.
    async fn entries(
        &self,
        partition: PartitionId,
        after: Tip,
        most: usize,
    ) -> Result<Option<Vec<IndexEntry>>, TierError> {
        let args = vec![format_tip(after).into(), ENTRIES_PER_READ.to_string().into()];
        let call = ScriptCall { script: &ENTRIES_AFTER, keys: self.state_keys(partition), args };
        let found = self.store.eval(partition, call).await?;
        let damaged = |error| self.store.damaged(partition, "chain", error);
        let (tip, after, entries) = read_entries(found).map_err(damaged)?;
        if after == tip {
            return Ok(Some(Vec::new()));
        }
        let mut wanted: Vec<IndexEntry> = Vec::new();
        let (mut previous, mut bytes) = (after, 0);
        for entry in entries {
            if entry.previous != previous {
                return match wanted.is_empty() {
                    true => Ok(None),
                    false => Err(damaged(CodecError::malformed("chain", "a chunk is missing"))),
                };
            }
            previous = entry.id;
            bytes += entry.size;
            wanted.push(entry);
            if bytes >= most {
                break;
            }
        }
        Ok((!wanted.is_empty()).then_some(wanted))
    }

    async fn trim_now(&self, partition: PartitionId, through: Tip, before_ms: i64) -> Result<(), TierError> {
        let mut tries = 0;
        while tries < MAX_ATTEMPTS {
            let old = self.old_entries(partition, through, before_ms).await?;
            if old.is_empty() {
                return Ok(());
            }
            let mut keys = self.state_keys(partition);
            keys.extend(old.iter().map(|entry| self.chunk_key(partition, entry.id)));
            let args = old.iter().map(|entry| entry.text().into()).collect();
            let trimmed = self.store.eval(partition, ScriptCall { script: &TRIM, keys, args }).await?;
            match trimmed {
                Value::Int(1) if old.len() < TRIM_STEP => return Ok(()),
                Value::Int(1) => tries = 0,
                _ => tries += 1,
            }
        }
        Err(self.store.busy("another process is trimming the same chunks"))
    }

    async fn old_entries(
        &self,
        partition: PartitionId,
        through: Tip,
        before_ms: i64,
    ) -> Result<Vec<IndexEntry>, TierError> {
        let args = vec![format_tip(through).into(), TRIM_STEP.to_string().into()];
        let call = ScriptCall { script: &OLDEST, keys: vec![self.store.key(partition, "chunks")], args };
        let found = self.store.eval(partition, call).await?;
        let entries = ReplyList::from_value(found).and_then(read_list);
        let mut entries = entries.map_err(|error| self.store.damaged(partition, "chain", error))?;
        let old = entries.iter().take_while(|entry| entry.at_ms < before_ms).count();
        if old < entries.len() && !self.store.is_short().await? {
            entries.truncate(old);
        }
        Ok(entries)
    }

    /// A name that no other snapshot ever has.
    fn next_generation(&self, snapshot: &Snapshot) -> String {
        let number = self.snapshots.fetch_add(1, Ordering::Relaxed);
        format!("{}-{:016x}-{number}", snapshot.epoch, self.instance)
    }
}

fn read_head(found: Value) -> Result<Head, CodecError> {
    let mut found = ReplyList::from_value(found)?;
    let mut head = Head::default();
    if found.len() == 0 {
        return Ok(head);
    }
    head.tip = found.tip()?;
    head.offset = found.number()?.unwrap_or_default();
    head.oldest_previous = found.tip()?;
    let mut sources = found.list()?;
    while sources.len() > 0 {
        let (_, progress) = (sources.value()?, sources.bytes()?);
        add_progress(&mut head.applied, &progress.unwrap_or_default())?;
    }
    Ok(head)
}

fn read_entries(found: Value) -> Result<(Tip, Tip, Vec<IndexEntry>), CodecError> {
    let mut found = ReplyList::from_value(found)?;
    Ok((found.tip()?, found.tip()?, read_list(found.list()?)?))
}

fn read_list(mut texts: ReplyList) -> Result<Vec<IndexEntry>, CodecError> {
    (0..texts.len()).map(|_| IndexEntry::parse(&texts.text()?)).collect()
}

/// `None` if a chunk is missing.
fn read_chunks(entries: &[IndexEntry], found: Value) -> Result<Option<Vec<Chunk>>, CodecError> {
    let mut found = ReplyList::from_value(found)?;
    let mut chunks = Vec::with_capacity(entries.len());
    for entry in entries {
        let Some(bytes) = found.bytes()? else { return Ok(None) };
        let chunk = Chunk::decode(&bytes)?;
        if IndexEntry::of(&chunk) != *entry {
            return Err(CodecError::malformed("chunk", format!("{} is stored as {}", chunk.id, entry.id)));
        }
        chunks.push(chunk);
    }
    Ok(Some(chunks))
}

impl Kv for RedisKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.head_now(partition).boxed()
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.tip_now(partition).boxed()
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.append_now(partition, append).boxed()
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.chunks_now(partition, after, max_bytes).boxed()
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        redis_snapshot::put(&self.store, partition, self.next_generation(&snapshot), snapshot).boxed()
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        redis_snapshot::get(&self.store, partition).boxed()
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.trim_now(partition, through, before_ms).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_reads_back_and_anything_else_is_an_error() {
        let entry = IndexEntry { id: Tip::new(7, u64::MAX), previous: Tip::default(), at_ms: -5, size: 1 << 40 };
        assert_eq!(IndexEntry::parse(&entry.text()), Ok(entry.clone()));
        for text in ["", "1.1", &entry.text()[1..], &entry.text().replace("-5", "x")] {
            assert!(IndexEntry::parse(text).is_err(), "{text}");
        }
    }
}
