//! The cache tier in Redis or a Redis Cluster, which may evict any key at any time.
//!
//! Invariant: evictions by Redis are noticed. If a group of blocks is listed in `days` but its key is missing, it was
//! evicted or has expired; blocks that are put into it later do not hide the loss. If `place`, `sources` or `days` has
//! lost anything, the whole partition counts as empty. Losses matter until a new owner takes over: blocks older than
//! its record's `base` are obsolete.
//!
//! | key, after `PREFIX:{partition}:` | value |
//! |---|---|
//! | `place` | hash: `tip`, `record`, the number of `sources` and `days`; `floor`: days up to this one were dropped from `days`, `floor_newest`: the newest version among them |
//! | `sources` | hash: source (bincode) → announced progress |
//! | `days` | hash: `TABLE:DAY` → newest version ever put, and newest version lost |
//! | `blocks:TABLE:DAY` | hash: partition key → block, and patches as `redis_tip.lua` has them; expires at the end of the retention |
//! | `answers` | see `redis_answers` |
//!
//! One key holds a whole day of a table, so that a query over all merchants reads few keys, and Redis evicts whole
//! days.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use ::redis::Value;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::applied::Applied;
use holdfast_model::block::{BlockKey, Day, MetricTableId};
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_model::quality::Record;
use holdfast_runtime::clock::Clock;
use tokio::time::timeout;

use super::redis_read::{CachePieces, CacheQuery};
use crate::redis::reply::{ReplyList, add_progress, format_tip, parse_tip, progress_value, source_field, text};
use crate::redis::store::{LuaScript, RedisError, RedisStore, ScriptCall, Settings};
use crate::sink_state::SinkState;
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture, TierUsage, check_chain};

const TIER: &str = "cache";
const DAY_SECONDS: i64 = 86_400;
/// Days are kept somewhat longer, because the cluster may be in any time zone.
const GRACE_DAYS: i64 = 2;
/// The longest expiry that is set, for days that are far in the future.
const MAX_TTL_SECONDS: i64 = 3_660 * DAY_SECONDS;
/// For a read of more days, those that exist are asked for first, since a script is given all keys that it may use.
const MOST_DAYS: i64 = 400;
/// Attempts at a consistent read in several pieces, if the owner writes in between.
const MAX_ATTEMPTS: usize = 5;

static WRITE: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_write.lua"))));
static READ: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_read.lua"))));
/// The days that have blocks, with the tip at which they do.
static DAYS: LazyLock<LuaScript> = LazyLock::new(|| {
    LuaScript::new(concat!(include_str!("redis_tip.lua"), "return {current_tip(), redis.call('HKEYS', KEYS[3])}"))
});
static HEAD: LazyLock<LuaScript> =
    LazyLock::new(|| LuaScript::new(concat!(include_str!("redis_tip.lua"), include_str!("redis_head.lua"))));

/// The cache tier in Redis.
pub struct RedisCache {
    store: RedisStore,
    keep_days: u16,
    clock: Clock,
}

/// The blocks of a table and day that a write changes.
#[derive(Default)]
struct Group {
    newest: Tip,
    put: Vec<(Bytes, Bytes)>,
    patches: Vec<(Bytes, Bytes)>,
    remove: Vec<Bytes>,
}

impl RedisCache {
    /// Does not connect yet: calls fail until a suitable server is reachable. Connections run on the current runtime.
    /// `keep_days`: the retention, however much room there is. Relative paths in `settings` start at `folder`.
    pub fn new(settings: &Settings, keep_days: u16, folder: &Path, clock: Clock) -> Result<Self, RedisError> {
        Ok(Self { store: RedisStore::new(TIER, settings, false, folder)?, keep_days, clock })
    }

    /// Like `new`, but also checks the servers.
    pub async fn connect(
        settings: &Settings,
        keep_days: u16,
        partitions: u16,
        (folder, clock): (&Path, Clock),
    ) -> Result<Self, RedisError> {
        let cache = Self::new(settings, keep_days, folder, clock)?;
        cache.store.check(partitions).await?;
        Ok(cache)
    }

    /// Checks the servers. The error names what must be changed; the result lists recommendations.
    pub async fn check(&self, partitions: u16) -> Result<Vec<String>, RedisError> {
        self.store.check(partitions).await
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
        ["place", "sources", "days"].map(|name| self.store.key(partition, name)).into()
    }

    fn damaged(&self, partition: PartitionId, error: CodecError) -> TierError {
        self.store.damaged(partition, "place", error)
    }

    /// The partition's head. `announced` covers `sources`, or all sources if none are named.
    async fn read_head(&self, partition: PartitionId, sources: Vec<Bytes>) -> Result<SinkHead, TierError> {
        let call = ScriptCall { script: &HEAD, keys: self.state_keys(partition), args: sources };
        let found = self.store.eval(partition, call).await?;
        parse_head(found).map_err(|error| self.damaged(partition, error))
    }

    async fn write_now(&self, partition: PartitionId, write: SinkWrite) -> Result<(), TierError> {
        let mut state = SinkState { tip: write.expect, ..SinkState::default() };
        if !write.announce.is_empty() {
            // Merge here. The script checks that the tip is unchanged, and then the announced progress is, too.
            let sources = write.announce.iter().map(|(source, _)| source_field(source)).collect();
            let SinkHead { tip, announced, .. } = self.read_head(partition, sources).await?;
            (state.tip, state.announced) = (tip, announced);
        }
        state.check(TIER, &write)?;
        let announce = state.announce(&write.announce);
        let (expect, tip) = (write.expect, write.tip);
        let today = self.clock.now_ms().div_euclid(DAY_SECONDS * 1_000);
        let first_kept_day = today - i64::from(self.keep_days) - GRACE_DAYS;
        let mut keys = self.state_keys(partition);
        let (mut patches, mut args) = (Vec::new(), Vec::new());
        let head: [Bytes; 6] = [
            format_tip(expect).into(),
            format_tip(tip).into(),
            write.record.as_ref().map_or_else(Bytes::new, |record| codec::encode(record).into()),
            first_kept_day.to_string().into(),
            announce.len().to_string().into(),
            write.forget.len().to_string().into(),
        ];
        for (source, progress) in &announce {
            args.extend([source_field(source), progress_value(source, progress)]);
        }
        args.extend(write.forget.iter().map(source_field));
        for ((table, day), group) in groups(write) {
            keys.push(self.group_key(partition, table, day));
            let ttl = (i64::from(day) - first_kept_day) * DAY_SECONDS
                - self.clock.now_ms().div_euclid(1_000).rem_euclid(DAY_SECONDS);
            // A day beyond the retention expires with this write.
            for (key, patch) in group.patches.into_iter().filter(|_| ttl > 0) {
                patches.push([Bytes::from(keys.len().to_string()), key, patch]);
            }
            let numbers = [ttl.clamp(-1, MAX_TTL_SECONDS), group.put.len() as i64, group.remove.len() as i64];
            args.extend([day_field(table, day).into(), format_tip(group.newest).into()]);
            args.extend(numbers.map(|number| Bytes::from(number.to_string())));
            args.extend(group.put.into_iter().flat_map(|(key, block)| [key, block]));
            args.extend(group.remove);
        }
        let count = Bytes::from(patches.len().to_string());
        let args = head.into_iter().chain([count]).chain(patches.into_iter().flatten()).chain(args).collect();
        let refused = self.store.eval(partition, ScriptCall { script: &WRITE, keys, args }).await?;
        let found = text(refused).map_err(|error| self.damaged(partition, error))?;
        match found.as_str() {
            "" => Ok(()),
            "unpatchable" => Err(TierError::Unpatchable { tier: TIER }),
            _ => {
                let found = parse_tip(&found).map_err(|error| self.damaged(partition, error))?;
                check_chain(TIER, found, expect, tip)
            }
        }
    }

    fn group_key(&self, partition: PartitionId, table: MetricTableId, day: Day) -> String {
        self.store.key(partition, &format!("blocks:{}", day_field(table, day)))
    }

    async fn read_now(&self, partition: PartitionId, query: &SinkQuery) -> Result<SinkRead, TierError> {
        let mut record = None;
        for _ in 0..MAX_ATTEMPTS {
            let mut found = self.read_pieces(partition, query).await?;
            if found.is_consistent {
                return Ok(found.finish(&query.days));
            }
            record = found.take_record();
        }
        // The owner writes faster than this much data can be read.
        Ok(SinkRead { record: record.map(Arc::new), blocks: Vec::new(), absent: query.days.clone().into() })
    }

    /// Most reads need one piece. If there are several, the tip must be the same in all of them.
    async fn read_pieces(&self, partition: PartitionId, query: &SinkQuery) -> Result<CachePieces, TierError> {
        let asked = CacheQuery::new(query);
        let mut found = CachePieces::default();
        let mut days: Vec<Day> = if i64::from(*query.days.end()) - i64::from(*query.days.start()) < MOST_DAYS {
            query.days.clone().collect()
        } else {
            let call = ScriptCall { script: &DAYS, keys: self.state_keys(partition), args: Vec::new() };
            let days = found.begin(query, self.store.eval(partition, call).await?);
            days.map_err(|error| self.store.damaged(partition, "days", error))?
        };
        let args = asked.args(self.store.key(partition, "blocks:").len() + 1);
        loop {
            let mut keys = self.state_keys(partition);
            keys.extend(days.iter().map(|day| self.group_key(partition, query.table, *day)));
            let call = ScriptCall { script: &READ, keys, args: args.clone() };
            let piece = self.store.eval(partition, call).await?;
            let rest = found.add(&asked, piece).map_err(|error| self.store.damaged(partition, "blocks", error))?;
            match rest {
                Some(rest) if found.is_consistent => days.retain(|day| *day >= rest),
                _ => return Ok(found),
            }
        }
    }
}

/// A field of `days`, and the end of the group's key. The scripts depend on its form.
pub fn day_field(table: MetricTableId, day: Day) -> String {
    format!("{:016x}:{day}", table.0)
}

fn groups(write: SinkWrite) -> BTreeMap<(MetricTableId, Day), Group> {
    let mut groups: BTreeMap<_, Group> = BTreeMap::new();
    for (BlockKey { table, day, key }, block) in write.blocks {
        let group = groups.entry((table, day)).or_default();
        group.newest = group.newest.max(block.version);
        group.put.push((key_field(&key), block.encode().into()));
    }
    for (BlockKey { table, day, key }, patch) in write.patches {
        let group = groups.entry((table, day)).or_default();
        group.newest = group.newest.max(patch.version);
        group.patches.push((key_field(&key), patch.encode().into()));
    }
    for BlockKey { table, day, key } in &write.remove {
        groups.entry((*table, *day)).or_default().remove.push(key_field(key));
    }
    groups
}

fn key_field(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

fn parse_head(found: Value) -> Result<SinkHead, CodecError> {
    let mut found = ReplyList::from_value(found)?;
    let tip = found.tip()?;
    let mut announced = Applied::default();
    let mut sources = found.list()?;
    while sources.len() > 0 {
        if let Some(progress) = sources.bytes()? {
            add_progress(&mut announced, &progress)?;
        }
    }
    // The script omits the record if only some sources were requested.
    let record = if found.len() > 0 { found.bytes()? } else { None };
    let record: Option<Record> = record.map(|bytes| codec::decode("record", &bytes)).transpose()?;
    Ok(SinkHead { tip, announced, record: record.map(|record| (record.version, record.base)) })
}

impl Sink for RedisCache {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.read_head(partition, Vec::new()).boxed()
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.write_now(partition, write).boxed()
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        async move {
            let limit = self.store.long_deadline();
            let late = |_| self.store.unavailable(format!("a read took longer than {} ms", limit.as_millis()));
            timeout(limit, self.read_now(partition, &query)).await.map_err(late)?
        }
        .boxed()
    }
}
