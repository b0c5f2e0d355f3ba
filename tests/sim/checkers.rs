//! The rules that must always hold (docs/architecture.md §3), compared with the ground truth after every step that
//! could break them.
//!
//! Invariant: checkers do not rely on the code under test. The one exception is what a slave had counted when it began
//! an emission, and that is compared with what mq got.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use hashbrown::HashMap;
use holdfast::gate::partition::GateReport;
use holdfast::model::aggregate::Supply;
use holdfast::model::applied::{Applied, NewPart, Progress};
use holdfast::model::batch::Batch;
use holdfast::model::block::BlockKey;
use holdfast::model::doubt::DoubtCode;
use holdfast::model::id::{Epoch, Key, PartitionId, SourceId, Tip};
use holdfast::model::quality::Record;
use holdfast::model::rows::{WEIGHT, decode_rows};
use holdfast::query::quality::ServedBy;
use holdfast::query::read::comparison::{ComparisonOutcome, compare};
use holdfast::slave::closed_days::state_runs::ReadStates;
use holdfast::slave::fold::{Fold, extremes};
use holdfast::slave::partition::events::PartitionReport;
use holdfast::slave::partition::snapshot;
use holdfast::tiers::kv::{Append, Head, Kv, Snapshot};
use holdfast::tiers::mq::MqRead;
use holdfast::tiers::{SINKS, SinkName, SinkQuery, SinkRead, SinkWrite};
use xxhash_rust::xxh3::xxh3_64;

use crate::calls::Tier;
use crate::plan::FEW_KEYS;
use crate::shop::{self, BlockName, DAYS, WINDOWS};
use crate::tiers::{Tiers, now};
use crate::truth::{Cut, Truth, is_of_source};
use crate::{capture, stated_gaps};

/// So many are not looked into for each one that is.
const SNAPSHOTS_BETWEEN: u64 = 8;

/// I8: both sinks have the same results for the same state. The production comparison must find no difference.
fn agree(tiers: &Tiers, partition: PartitionId) -> Checked {
    for table in WINDOWS.map(shop::metric_table) {
        let [cache, hot] = [SinkName::Cache, SinkName::Hot].map(|name| {
            let asked = SinkQuery { table: table.id, keys: None, days: i32::MIN..=i32::MAX };
            let mut read = tiers.read_sink(name, partition, asked);
            read.drop_superseded();
            read
        });
        let outcome = compare(&cache, &hot, &table.schema).expect("whole rows");
        ensure(!matches!(outcome, ComparisonOutcome::Different(_)), "I8", || {
            format!("partition {partition}: {outcome:?}")
        })?;
    }
    Ok(())
}

/// The rows in the archive give the metrics of the snapshot that names them.
fn archive_is_whole(tiers: &Tiers, partition: PartitionId, saved: &Snapshot) -> Checked {
    let catalog = shop::larger_catalog();
    let Ok((_, Ok(_), _, mut state)) = snapshot::decode(&catalog, &saved.state) else { return Ok(()) };
    let (table, mut fold) = (shop::table(), Fold::new(&catalog));
    let is_complete = state.archive.complete_from(&table.name) == i32::MIN;
    ensure(is_complete, "I9", || format!("partition {partition}: the archive has given rows up"))?;
    // A new metric lacks rows from before.
    if !state.backfill.is_complete() {
        return Ok(());
    }
    let waiting = state.archive.waiting().flat_map(|(_, rows)| rows);
    let mut rows: Vec<RecordBatch> = waiting.map(|rows| rows.decode(&table).expect("it was counted")).collect();
    for file in state.archive.files() {
        match tiers.archived(partition, &file.table, &file.name) {
            Ok(found) => rows.push(found),
            Err(_) => return Ok(()),
        }
    }
    for rows in rows {
        let weights = rows.column_by_name(WEIGHT).map(|column| column.as_primitive::<Int64Type>().values().to_vec());
        fold.apply(&table, &rows, weights.as_deref()).expect("they were counted before");
    }
    let rows_of = |fold: &mut Fold| {
        fold.settle();
        let names: BTreeSet<_> = fold.blocks().collect();
        let rows = fold.encode(&names);
        names.into_iter().zip(rows).collect::<Vec<_>>()
    };
    // Blocks that are not in memory, or not whole there.
    let (whole, mut reader) = (state.whole_blocks(), state.closed.reader());
    loop {
        let Ok(ReadStates { reader: rest, next }) = tiers.closed_states(partition, reader) else { return Ok(()) };
        let Some(states) = next else { break };
        let name = |(day, key): &(i32, Key)| BlockKey { table: states.table, day: *day, key: key.clone() };
        state.fold.add_states(&states.filter(|(place, _)| !whole.contains(&name(place))));
        reader = rest;
    }
    // The archive must give the extremes that are unknown, too.
    let short = extremes::review(&mut state.fold, 0, |_| i32::MAX);
    for (name, _) in short.into_iter().filter(|(_, supply)| *supply == Supply::UsedUp) {
        extremes::refill(&mut state.fold, &fold.states_of(name.table, &[(name.day, name.key)]).expect("it is defined"));
    }
    let (archived, counted) = (rows_of(&mut fold), rows_of(&mut state.fold));
    ensure(archived == counted, "I9", || format!("partition {partition}: the archive has other rows than were counted"))
}

/// No file is removed that the newest snapshot names.
pub fn are_unneeded(tiers: &Tiers, partition: PartitionId, removed: &[Arc<str>]) -> Checked {
    let found = tiers.newest_snapshot(partition, now(tiers.kv.snapshot(partition))).ok().flatten();
    let found =
        found.filter(|_| tiers.is_up(Tier::Cold)).map(|it| snapshot::decode(&shop::larger_catalog(), &it.state));
    let Some(Ok((.., state))) = found else { return Ok(()) };
    let needed = state.files().find(|name| removed.contains(name));
    ensure(needed.is_none(), "H2", || format!("partition {partition}: a snapshot names {needed:?}, which is removed"))
}

/// Without what the metric lacks that comes and goes: rows from before may be gone. No other lacks any because of that.
fn of_others(record: &Record) -> Record {
    let mut record = record.clone();
    record.missing.retain(|missing| missing.table != shop::PASSING);
    record
}

fn origin_of(name: SinkName) -> ServedBy {
    match name {
        SinkName::Hot => ServedBy::Hot,
        SinkName::Cache => ServedBy::Cache,
        SinkName::Cold => ServedBy::Cold,
    }
}

/// A rule that did not hold.
#[derive(Debug, Clone, PartialEq)]
pub struct Violation {
    pub rule: &'static str,
    pub text: String,
}

pub type Checked = Result<(), Violation>;

pub fn ensure(holds: bool, rule: &'static str, text: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { rule, text: text() }) }
}

/// What a slave had counted when it began an emission, or answered a query.
#[derive(Debug)]
struct CountedState {
    cut: Cut,
    gapless: bool,
    /// Counted changes of the database.
    captured: Progress,
}

impl CountedState {
    fn new(truth: &Truth, partition: PartitionId, applied: &Applied) -> Self {
        let captured = applied.get(&capture::source()).cloned().unwrap_or_default();
        Self { cut: truth.cut(partition, applied), gapless: applied.is_gapless(), captured }
    }
}

/// A partition's state in a chained tier.
#[derive(Debug, Default, Clone, Copy)]
struct TierState {
    tip: Tip,
    highest: Epoch,
    /// The emission that the stored record belongs to.
    record: Option<Tip>,
    /// No block has changed since the record and its blocks were checked.
    is_seen: bool,
}

/// Digests of the rows in blocks, by name.
pub type Found = HashMap<BlockName, u64>;

pub struct Checkers {
    counted: HashMap<(ServedBy, PartitionId, Tip), CountedState>,
    tier_states: HashMap<(Tier, PartitionId), TierState>,
    snapshots: HashMap<PartitionId, Epoch>,
    /// Digests of rows by the digest of their bytes, because most blocks are checked many times.
    known: HashMap<u64, (BlockName, u64)>,
    /// The greatest difference between nodes' clocks.
    pub clocks_differ_ms: i64,
    /// How many stated numbers of missing changes were compared with the truth.
    pub numbers: u64,
}

impl Checkers {
    pub fn new(clocks_differ_ms: i64) -> Self {
        Self {
            counted: HashMap::new(),
            tier_states: HashMap::new(),
            snapshots: HashMap::new(),
            known: HashMap::new(),
            clocks_differ_ms,
            numbers: 0,
        }
    }

    // --- I1: an exact answer is the truth ---

    /// A slave sends a write. If it begins an emission, records what the slave has counted.
    pub fn emission_began(
        &mut self,
        truth: &Truth,
        partition: PartitionId,
        name: SinkName,
        write: &SinkWrite,
        applied: &Applied,
    ) {
        let block = write.blocks.first().map(|(_, block)| block.version);
        let block = block.or(write.patches.first().map(|(_, patch)| patch.version));
        let version = block.or(write.record.as_ref().map(|record| record.version));
        // The first write may announce only. Then its tip is the version.
        let emission = (origin_of(name), partition, version.unwrap_or(write.tip));
        self.counted.entry(emission).or_insert_with(|| CountedState::new(truth, partition, applied));
    }

    /// A slave answers a query from its memory.
    pub fn state_was_read(&mut self, truth: &Truth, partition: PartitionId, version: Tip, applied: &Applied) {
        self.counted.insert((ServedBy::State, partition, version), CountedState::new(truth, partition, applied));
    }

    /// Reads a sink now. If its record says that the results are complete, compares them with the truth.
    pub fn look(&mut self, tiers: &Tiers, truth: &Truth, partition: PartitionId, name: SinkName) -> Checked {
        let Some((record, found)) = self.whole(tiers, partition, name) else { return Ok(()) };
        if !record.is_complete() {
            return Ok(());
        }
        agree(tiers, partition)?;
        let names = WINDOWS.into_iter().flat_map(|window| {
            DAYS.into_iter().flat_map(move |day| shop::merchants(partition).iter().map(move |m| (window, day, *m)))
        });
        self.compare(truth, (partition, &[origin_of(name)]), &record, &found, names)
    }

    /// All blocks of a partition and the record that covers them; `None` without such a record.
    fn whole(&mut self, tiers: &Tiers, partition: PartitionId, name: SinkName) -> Option<(Record, Found)> {
        let mut found = Found::new();
        let mut record = None;
        for window in WINDOWS {
            let asked = SinkQuery { table: shop::metric_table(window).id, keys: None, days: i32::MIN..=i32::MAX };
            let mut read = tiers.read_sink(name, partition, asked);
            read.drop_superseded();
            if !read.is_covered() || read.is_incomplete() {
                return None;
            }
            self.digest(&read, window, &mut found);
            record = read.record;
        }
        record.map(|record| (of_others(&record), found))
    }

    fn digest(&mut self, read: &SinkRead, window: holdfast::model::window::WindowKind, found: &mut Found) {
        for (_, block) in &read.blocks {
            let (name, digest) = *self.known.entry(xxh3_64(&block.rows) ^ window as u64).or_insert_with(|| {
                let rows = decode_rows(&shop::metric_table(window).schema, &block.rows).expect("whole rows");
                shop::block_digest(window, &rows)
            });
            found.insert(name, digest);
        }
    }

    /// Compares blocks with the truth at their record. `origins`: where the record may come from; unknown if it was in
    /// local memory.
    pub fn compare(
        &mut self,
        truth: &Truth,
        (partition, origins): (PartitionId, &[ServedBy]),
        record: &Record,
        found: &Found,
        names: impl Iterator<Item = BlockName> + Clone,
    ) -> Checked {
        let mut outcome = Err(Violation { rule: "I1", text: format!("no slave has written {record:?}") });
        for origin in origins {
            let Some(counted) = self.counted.get(&(*origin, partition, record.version)) else { continue };
            outcome = self.compare_with(truth, partition, counted, record, found, names.clone());
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    fn compare_with(
        &self,
        truth: &Truth,
        partition: PartitionId,
        counted: &CountedState,
        record: &Record,
        found: &Found,
        mut names: impl Iterator<Item = BlockName>,
    ) -> Checked {
        ensure(counted.gapless, "I1", || format!("partition {partition}: a gap is not stated in {record:?}"))?;
        let wrong = names.find(|name| {
            let (digest, cut) = (found.get(name).copied().unwrap_or(0), &counted.cut);
            digest != truth.digest(partition, *name, cut) && !truth.is_by_retry(partition, *name, cut, digest)
        });
        if let Some(name) = wrong {
            let what = if found.contains_key(&name) { "wrong rows" } else { "no rows" };
            let text =
                format!("partition {partition}: {what} in {name:?}, but exact by {record:?} of {:?}", counted.cut);
            return Err(Violation { rule: "I1", text });
        }
        let before_ms = record.as_of_ms - self.clocks_differ_ms;
        match truth.acknowledged_but_absent(partition, &counted.cut, before_ms) {
            Some(absent) => {
                let text = format!("partition {partition}: {absent} is missing in results as of {}", record.as_of_ms);
                Err(Violation { rule: "I1", text })
            }
            None => Ok(()),
        }
    }

    // --- I5: one owner counts ---

    /// A sink accepted a write. Returns whether its content was not checked yet.
    pub fn wrote(
        &mut self,
        truth: &Truth,
        partition: PartitionId,
        name: SinkName,
        write: &SinkWrite,
    ) -> Result<bool, Violation> {
        let tier = crate::calls::sink_tier(name);
        self.moved(tier, partition, write.expect, write.tip)?;
        let tier_state = self.tier_states.entry((tier, partition)).or_default();
        tier_state.is_seen &= write.blocks.is_empty() && write.patches.is_empty() && write.remove.is_empty();
        let Some(record) = &write.record else { return Ok(false) };
        if !record.unavailable.is_empty() {
            // The old blocks are still there, but no longer count as exact.
            tier_state.is_seen = true;
            return Ok(false);
        }
        let before = tier_state.record.replace(record.version);
        let is_seen = std::mem::replace(&mut tier_state.is_seen, true);
        let counted = |version: Tip| self.counted.get(&(origin_of(name), partition, version));
        let (before, after) = (before.and_then(counted), counted(record.version));
        if let (Some(before), Some(after)) = (before, after) {
            let is_owned_up = record.missing.iter().any(|missing| missing.code == DoubtCode::TrimmedByKv);
            ensure(is_owned_up || truth.covers(partition, &after.cut, &before.cut), "I1", || {
                format!("{tier:?} {partition}: {:?} replaces {:?}, which has more", after.cut, before.cut)
            })?;
        }
        if let Some(after) = after {
            self.numbers += stated_gaps::check(truth, partition, record, &after.captured)?;
        }
        let is_same = before.zip(after).is_some_and(|(before, after)| before.cut == after.cut);
        Ok(!is_seen || !is_same)
    }

    /// A chained write was accepted.
    fn moved(&mut self, tier: Tier, partition: PartitionId, expect: Tip, tip: Tip) -> Checked {
        let tier_state = self.tier_states.entry((tier, partition)).or_default();
        let (tip_before, highest) = (tier_state.tip, tier_state.highest);
        (tier_state.tip, tier_state.highest) = (tip, highest.max(tip.epoch));
        ensure(tip.epoch >= highest, "I5", || {
            format!("{tier:?} {partition}: a write of epoch {} was accepted after one of {highest}", tip.epoch)
        })?;
        ensure(expect == tip_before, "I5", || {
            format!("{tier:?} {partition}: a write on {expect} was accepted where {tip_before} stood")
        })
    }

    pub fn appended(&mut self, truth: &Truth, partition: PartitionId, append: &Append) -> Checked {
        self.moved(Tier::Kv, partition, append.chunk.previous, append.chunk.id)?;
        self.batches_are_genuine(truth, partition, append)
    }

    pub fn rewound(&mut self, tiers: &Tiers, partition: PartitionId) -> Checked {
        let before = self.tier_states.entry((Tier::Kv, partition)).or_default().tip;
        self.moved(Tier::Kv, partition, before, tiers.head(partition).tip)
    }

    /// Every batch of a chunk must have been sent to mq or to a gate.
    pub fn batches_are_genuine(&self, truth: &Truth, partition: PartitionId, append: &Append) -> Checked {
        for batch in append.chunk.batches.iter().filter(|batch| is_of_source(batch)) {
            ensure(truth.has_batch(partition, batch), "I2", || {
                format!("kv {partition}: {} {} is not as it came into mq", batch.header.source, batch.header.span)
            })?;
        }
        Ok(())
    }

    pub fn saved(&mut self, tiers: &Tiers, partition: PartitionId, saved: &Snapshot) -> Checked {
        let (highest, epoch) = (self.snapshots.entry(partition).or_default(), saved.epoch);
        let before = std::mem::replace(highest, epoch.max(*highest));
        ensure(epoch >= before, "I5", || format!("kv {partition}: a snapshot of {epoch} replaced one of {before}"))?;
        // It takes long.
        if xxh3_64(&saved.state).is_multiple_of(SNAPSHOTS_BETWEEN) {
            archive_is_whole(tiers, partition, saved)
        } else {
            Ok(())
        }
    }

    /// A fault removed writes: takes over the tier's state as it is now.
    pub fn lost(&mut self, tiers: &Tiers, tier: Tier, partition: PartitionId) {
        let tier_state = match tier {
            Tier::Mq => return,
            Tier::Kv => {
                self.snapshots.remove(&partition);
                let tip = tiers.head(partition).tip;
                TierState { tip, highest: tip.epoch, record: None, is_seen: false }
            }
            Tier::Hot | Tier::Cache | Tier::Cold => {
                let name = SINKS.into_iter().find(|name| crate::calls::sink_tier(*name) == tier).expect("it is a sink");
                let tip = tiers.sink_head(name, partition).tip;
                let asked = SinkQuery { table: shop::metric_table(WINDOWS[0]).id, keys: Some(Vec::new()), days: 0..=0 };
                let record = tiers.read_sink(name, partition, asked).record.map(|record| record.version);
                TierState { tip, highest: tip.epoch, record, is_seen: false }
            }
        };
        self.tier_states.insert((tier, partition), tier_state);
    }

    // --- I2: nothing silently lost ---

    /// Rows were acknowledged to their sender.
    pub fn promised(&self, truth: &Truth, partition: PartitionId, tag: i64) -> Checked {
        ensure(truth.has_rows_of(partition, tag), "I2", || {
            format!("partition {partition}: request {tag} was acknowledged, and mq does not hold it")
        })
    }

    /// mq trims batches: kv must have them, or the copy of the partition's snapshot.
    pub fn trimmed(
        &self,
        partition: PartitionId,
        forgotten: &MqRead,
        head: &Head,
        copied: impl Fn() -> Applied,
    ) -> Checked {
        let is_request = |source: &SourceId| matches!(source, SourceId::Request(_));
        let are_many = head.applied.iter().filter(|(source, _)| is_request(source)).count() >= FEW_KEYS;
        let has =
            |applied: &Applied, batch: &Batch| applied.admit(&batch.header.source, batch.header.span) == NewPart::None;
        let mut lost = forgotten.batches.clone();
        lost.retain(|(at, batch)| {
            // kv remembers only the last requests.
            let was_forgotten = are_many && *at < head.offset && is_request(&batch.header.source);
            !was_forgotten && !has(&head.applied, batch)
        });
        if !lost.is_empty() {
            let copied = copied();
            lost.retain(|(_, batch)| !has(&copied, batch));
        }
        ensure(lost.is_empty(), "I2", || {
            format!("partition {partition}: mq forgot offset {}, which kv does not have", lost[0].0)
        })
    }

    // --- I6: bounded ---

    pub fn gate_is_bounded(&self, report: &GateReport, most: GateBounds) -> Checked {
        let text = || format!("a gate holds {report:?}");
        ensure(report.in_flight <= most.in_flight + most.holes, "I6", text)?;
        // All running publications may fail at once.
        ensure(report.holes <= most.holes + most.in_flight, "I6", text)?;
        ensure(report.mq_lag_batches <= most.backlog + most.in_flight as u64, "I6", text)
    }

    pub fn slave_is_bounded(&self, report: &PartitionReport) -> Checked {
        // One more table comes and goes.
        let blocks = (WINDOWS.len() + 1) * DAYS.len() * shop::merchants(report.partition).len();
        let text = || format!("a slave holds {report:?}");
        ensure(report.hot.dirty_blocks <= blocks && report.cache.dirty_blocks <= blocks, "I6", text)?;
        ensure(report.state_bytes < 1 << 20 && report.metric_rows <= blocks * 9, "I6", text)
    }

    pub fn calls_are_bounded(&self, under_way: usize) -> Checked {
        ensure(under_way <= 64, "I6", || format!("an actor has {under_way} calls under way"))
    }

    // --- I3, I4: when the faults have ended ---

    /// Whether all sinks have all results, exactly.
    pub fn is_restored(&mut self, tiers: &Tiers, truth: &Truth, partition: PartitionId) -> bool {
        SINKS.into_iter().all(|name| {
            let Some((record, found)) = self.whole_of(tiers, partition, name) else { return false };
            let all = truth.whole(partition);
            let same = |name: BlockName| {
                let digest = found.get(&name).copied().unwrap_or(0);
                digest == truth.digest(partition, name, &all) || truth.is_by_retry(partition, name, &all, digest)
            };
            let names = |window, day| shop::merchants(partition).iter().map(move |merchant| (window, day, *merchant));
            let right = |window| DAYS.into_iter().all(|day| names(window, day).all(same));
            record.is_complete() && WINDOWS.into_iter().all(right)
        })
    }

    /// Whether all sinks state that something is missing.
    pub fn is_stated(&self, tiers: &Tiers, partition: PartitionId) -> bool {
        let asked = SinkQuery { table: shop::metric_table(WINDOWS[0]).id, keys: Some(Vec::new()), days: 0..=0 };
        let record = |name| tiers.read_sink(name, partition, asked.clone()).record;
        SINKS.into_iter().all(|name| record(name).is_some_and(|record| !record.is_complete()))
    }

    /// As `whole`, but blocks that the cache has dropped are taken from hot.
    fn whole_of(&mut self, tiers: &Tiers, partition: PartitionId, name: SinkName) -> Option<(Record, Found)> {
        if let Some(whole) = self.whole(tiers, partition, name) {
            return Some(whole);
        }
        let mut record = None;
        let mut incomplete = false;
        for window in WINDOWS {
            let asked = SinkQuery { table: shop::metric_table(window).id, keys: None, days: i32::MIN..=i32::MAX };
            let mut read = tiers.read_sink(name, partition, asked);
            read.drop_superseded();
            incomplete |= read.is_incomplete();
            record = read.is_covered().then_some(read.record).flatten();
        }
        let record = of_others(&*record.filter(|_| incomplete)?);
        let (_, found) = self.whole(tiers, partition, SinkName::Hot)?;
        Some((record, found))
    }
}

/// The gate's configured limits.
#[derive(Debug, Clone, Copy)]
pub struct GateBounds {
    pub in_flight: usize,
    pub holes: usize,
    pub backlog: u64,
}
