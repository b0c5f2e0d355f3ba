//! Owners count, let days go, crash and follow one another, while sinks and the store fail. In the end each sink has what a naive
//! computation gives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use holdfast_model::batch::Chunk;
use holdfast_model::block::{Day, StoredBlock};
use holdfast_model::catalog::Catalog;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Epoch, Key, PartitionId, SourceId, Tip};
use holdfast_model::position::Position;
use holdfast_model::rows::{Compression, decode_rows, encode_rows};
use holdfast_model::staged_copy::cold_tables;
use holdfast_model::token::RowPlace;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_tiers::archive::declared_losses::{DECLARED_LOSSES, DeclaredLosses};
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::cold::block_rows::find_runs;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::kv::{ChunkRead, Head, Snapshot};
use holdfast_tiers::{Sink, SinkQuery, SinkRead, TierError};
use proptest::prelude::*;

use super::*;
use crate::closed_days::state_runs::ReadStates;
use crate::closed_days::state_service;
use crate::history_load::HistoryLoad;
use crate::partition::events::{Effect, Input};
use crate::partition::file_tasks::FileResult;
use crate::sample::{self, Change, RowName, RowValues, Store, now};
use crate::settings::Settings;

#[path = "history_tests.rs"]
mod history;
#[path = "merchant_load_tests.rs"]
mod merchant_load;
#[path = "moment_tests.rs"]
mod moment;
#[path = "refilling_tests.rs"]
mod refilling;
#[path = "staging_tests.rs"]
mod staging;

const PARTITION: PartitionId = PartitionId(3);
/// The sample's changes are of October 2025.
const NOW_MS: i64 = 1_790_000_000_000;

struct World {
    catalog: Arc<Catalog>,
    since: BTreeMap<MetricTableId, Epoch>,
    store: Store,
    sinks: [MemoryHot; SINKS.len()],
    /// Takes the cache's place. Unlike `MemoryHot`, it frees omitted days.
    embedded_cache: Option<MemoryCache>,
    snapshot: Option<Snapshot>,
    chunks: Vec<Chunk>,
    owner: Partition,
    waiting: VecDeque<Effect>,
    now_ms: i64,
    /// Blocks that left memory, and late ones that were read.
    closed: usize,
    found: usize,
    /// The most rows that were in memory.
    peak: usize,
    cold_emissions: usize,
    load: HistoryLoad,
    cluster_version: ClusterVersion,
    is_cold_failing: bool,
}

fn settings() -> Settings {
    let cold_interval = Millis(40);
    Settings {
        cold_interval,
        open_days: 0,
        sink_keep_days: 1,
        archive_memory: ByteSize(1_500),
        ..Settings::for_tests()
    }
}

impl World {
    fn new(catalog: Arc<Catalog>) -> Self {
        let mut world = Self {
            since: BTreeMap::new(),
            store: Store::new(),
            sinks: SINKS.map(|_| MemoryHot::new(8)),
            embedded_cache: None,
            snapshot: None,
            chunks: Vec::new(),
            owner: Partition::new(PARTITION, 1, catalog.clone(), settings()),
            waiting: VecDeque::new(),
            now_ms: NOW_MS,
            closed: 0,
            found: 0,
            peak: 0,
            cold_emissions: 0,
            load: HistoryLoad::default(),
            cluster_version: ClusterVersion::default(),
            is_cold_failing: false,
            catalog,
        };
        world.step(Input::Tick);
        world.run(usize::MAX);
        world
    }

    fn step(&mut self, input: Input) {
        let rows = self.owner.state.fold.rows();
        self.peak = self.peak.max(rows);
        let is_made = matches!(input, Input::File(FileResult::StatesMade(_, Ok(_))));
        self.owner.follow_load(self.now_ms, &mut self.load);
        self.owner.raise_cluster_version(self.cluster_version);
        self.waiting.extend(self.owner.step(self.now_ms, input));
        self.closed += if is_made { rows.saturating_sub(self.owner.state.fold.rows()) } else { 0 };
    }

    /// Carries out so many effects of the owner, and of those of its answers.
    fn run(&mut self, most: usize) {
        for _ in 0..most {
            let Some(effect) = self.waiting.pop_front() else { break };
            if let Some(input) = self.carry_out(effect) {
                self.step(input);
            }
        }
    }

    fn carry_out(&mut self, effect: Effect) -> Option<Input> {
        let tip = self.chunks.last().map_or(Tip::default(), |chunk| chunk.id);
        Some(match effect {
            Effect::ReadSnapshot => Input::SnapshotRead(Ok(self.snapshot.clone())),
            Effect::ReadHead => Input::HeadRead(Ok(Head { tip, ..Head::default() })),
            Effect::ReadChunks { after } => {
                let later = self.chunks.iter().filter(|chunk| chunk.id > after).take(2).cloned().collect();
                Input::ChunksRead(Ok(ChunkRead::Next(later)))
            }
            Effect::ReadSinkHead(name) => Input::SinkHead(name, now(self.sink(name).head(PARTITION))),
            Effect::Write(SinkName::Cold, _) if self.is_cold_failing => {
                Input::Written(SinkName::Cold, Err(TierError::Unavailable { tier: "cold", reason: "down".into() }))
            }
            Effect::Write(name, mut write) => {
                if name == SinkName::Cold {
                    self.cold_emissions += usize::from(write.record.is_some());
                    write.blocks =
                        write.blocks.iter().flat_map(|(name, block)| self.split(name.table, block)).collect();
                    // Cold drops what it had of these tables, which `MemoryHot` does not.
                    let version = write.record.as_ref().map(|record| record.version);
                    let blocks = write.anew.iter().flat_map(|table| self.read(name, *table).blocks);
                    let is_written = |name: &BlockKey| write.blocks.iter().any(|(written, _)| written == name);
                    let earlier = blocks.filter(|(name, block)| Some(block.version) != version && !is_written(name));
                    write.remove.extend(earlier.map(|(name, _)| name).collect::<Vec<_>>());
                }
                Input::Written(name, now(self.sink(name).write(PARTITION, write)))
            }
            Effect::CopySnapshot(copy) => Input::SnapshotCopied(Some(copy.made_ms)),
            Effect::PutSnapshot(snapshot) => {
                self.snapshot = Some(snapshot);
                Input::SnapshotPut(Ok(()))
            }
            Effect::File(task) => {
                if let FileTask::FindStates(wanted) = &task {
                    self.found += wanted.blocks.len();
                }
                self.store.run(PARTITION, &self.catalog, task)
            }
            Effect::Trim { through, before_ms } => Input::Trimmed { through, before_ms },
            _ => return None,
        })
    }

    fn sink(&self, name: SinkName) -> &dyn Sink {
        match &self.embedded_cache {
            Some(cache) if name == SinkName::Cache => cache,
            _ => &self.sinks[name as usize],
        }
    }

    /// As cold finds the blocks in an entry.
    fn split(&self, table: MetricTableId, block: &StoredBlock) -> Vec<(BlockKey, StoredBlock)> {
        let schema = &cold_tables(&self.catalog).find(|it| it.id == table).expect("it is defined").schema;
        let all = decode_rows(schema, &block.rows).expect("whole rows");
        let runs = find_runs(&all, self.catalog.calendar()).expect("results").into_iter();
        runs.map(|run| {
            let rows = encode_rows(&all.slice(run.rows.start, run.rows.len()), Compression::Plain).into();
            (BlockKey { table, day: run.place.0, key: run.place.1 }, StoredBlock { version: block.version, rows })
        })
        .collect()
    }

    fn read(&self, sink: SinkName, table: MetricTableId) -> SinkRead {
        let all = SinkQuery { table, keys: None, days: Day::MIN..=Day::MAX };
        now(self.sink(sink).read(PARTITION, all)).expect("it is in memory")
    }

    /// Does the sink have one of these truths, on the days that it does not omit? `None`: it does not claim that.
    fn shows_any(&self, sink: SinkName, truths: &[BTreeMap<RowName, RowValues>]) -> Option<bool> {
        let (mut blocks, mut truths) = (Vec::new(), truths.to_vec());
        for table in self.catalog.metric_tables() {
            let mut read = self.read(sink, table.id);
            read.drop_superseded();
            read.drop_omitted(table.id, &(Day::MIN..=Day::MAX));
            read.record.as_ref().filter(|record| record.is_complete() && read.is_covered())?;
            let is_absent =
                |name: &RowName| name.0 == table.window && read.absent.contains(self.catalog.calendar().day_of(name.1));
            truths.iter_mut().for_each(|truth| truth.retain(|name, _| !is_absent(name)));
            blocks.extend(read.blocks.into_iter().filter(|(name, _)| !read.absent.contains(name.day)));
        }
        Some(truths.contains(&sample::read(&self.catalog, blocks.iter().map(|(name, block)| (name, &block.rows)))))
    }

    /// One chunk with these changes comes.
    fn push(&mut self, changes: &[Change]) {
        let number = self.chunks.len() as u64 + 1;
        let batches = self.chunks.iter().flat_map(|chunk| &chunk.batches);
        let before = batches.map(|batch| u64::from(batch.header.rows)).sum();
        let batch = sample::batch(&self.catalog, &SourceId::push("orders", 1), before, changes);
        let previous = self.chunks.last().map_or(Tip::default(), |chunk| chunk.id);
        self.chunks.push(Chunk { id: Tip::new(1, number), previous, at_ms: 900, batches: vec![batch] });
        self.step(Input::Push(self.chunks[number as usize - 1].clone()));
    }

    /// The owner is gone, and what it was doing.
    fn restart(&mut self) {
        self.waiting.clear();
        self.owner = Partition::new(PARTITION, self.owner.epoch + 1, self.catalog.clone(), settings())
            .with_tables_since(self.since.clone());
        self.step(Input::Tick);
    }

    /// The next owner has other definitions.
    fn define(&mut self, catalog: &Arc<Catalog>) {
        let new = catalog.metric_tables().iter().filter(|table| !self.catalog.is_in_force(table.id));
        self.since.extend(new.map(|table| (table.id, self.owner.epoch + 1)));
        self.catalog = catalog.clone();
        self.restart();
    }

    fn pass(&mut self, by_ms: i64) {
        self.now_ms += by_ms;
        self.step(Input::Tick);
        self.run(usize::MAX);
    }

    /// The rows of a sink. `None`: its record does not say that they are exact.
    fn exact_rows(&self, sink: SinkName) -> Option<BTreeMap<RowName, RowValues>> {
        let mut blocks = Vec::new();
        for table in self.catalog.metric_tables() {
            let all = SinkQuery { table: table.id, keys: None, days: Day::MIN..=Day::MAX };
            let mut read = now(self.sink(sink).read(PARTITION, all)).expect("it is in memory");
            read.drop_superseded();
            let since = self.since.get(&table.id).copied().unwrap_or(0);
            read.blocks.retain(|(_, block)| block.version.epoch >= since);
            if !read.is_covered()
                || !read.record.as_ref().is_some_and(|it| it.is_complete() && it.version.epoch >= since)
            {
                return None;
            }
            blocks.extend(read.blocks);
        }
        Some(sample::read(&self.catalog, blocks.iter().map(|(name, block)| (name, &block.rows))))
    }
}

fn changes(seed: u64) -> Vec<Change> {
    (0..seed % 40).map(|number| Change::arbitrary(seed.rotate_left(number as u32) ^ number)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn i1_sinks_have_the_truth_though_days_leave_memory_and_change_again(
        steps in prop::collection::vec((0u8..16, any::<u64>()), 1..80),
    ) {
        let mut world = World::new(sample::catalog());
        let mut all = Vec::new();
        // What there was after each chunk.
        let mut truths = vec![BTreeMap::new()];
        for (kind, seed) in steps {
            match kind {
                0..=6 => {
                    let changes = changes(seed);
                    world.push(&changes);
                    all.extend(changes);
                    truths.push(sample::truth(&world.catalog, &all));
                    world.run((seed >> 50) as usize % 30);
                }
                7 => world.store.is_away = !world.store.is_away && seed % 2 == 0,
                8 => world.restart(),
                9 => world.sinks[(seed % 3) as usize].clear(PARTITION),
                10 => world.sinks[(seed % 3) as usize].lose_last_writes(PARTITION, (seed >> 8) as usize % 4),
                _ => world.pass((seed % 150) as i64),
            }
            for sink in SINKS.into_iter().filter(|_| world.waiting.is_empty()) {
                if let Some(rows) = world.exact_rows(sink) {
                    prop_assert!(truths.contains(&rows), "{sink:?} says exact, and never was so: {rows:?}");
                }
            }
        }
        world.store.is_away = false;
        // An owner learns that a sink has lost writes when it writes again.
        all.push(Change::simple(1, 1));
        world.push(&all[all.len() - 1..]);
        truths.push(sample::truth(&world.catalog, &all));
        (0..80).for_each(|_| world.pass(50));
        for sink in SINKS {
            let rows = world.exact_rows(sink);
            prop_assert_eq!(rows.as_ref(), truths.last(), "{:?}", sink);
        }
    }
}

/// An owner that has counted these changes, and let their days go.
fn with_closed_days() -> (World, Vec<Change>) {
    let mut world = World::new(sample::catalog());
    let all: Vec<Change> =
        (0..2_000u64).map(|seed| Change::arbitrary(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
    for changes in all.chunks(100) {
        world.push(changes);
        world.pass(50);
    }
    (0..20).for_each(|_| world.pass(50));
    assert!(world.closed > 300 && world.owner.state.fold.rows() < 60, "{} left memory", world.closed);
    (world, all)
}

#[test]
fn a_late_change_brings_its_block_back_and_no_other() {
    let (mut world, mut all) = with_closed_days();
    let truth = sample::truth(&world.catalog, &all);
    assert_eq!(world.exact_rows(SinkName::Hot), Some(truth));
    let before = world.found;
    // The same row again, and one that takes it away.
    let late = all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone();
    for weight in [1, -1, -1] {
        let change = Change { weight, ..late.clone() };
        world.push(std::slice::from_ref(&change));
        all.push(change);
        world.pass(50);
        assert_eq!(world.exact_rows(SinkName::Hot), Some(sample::truth(&world.catalog, &all)));
    }
    let read = world.found - before;
    assert!((2..=6).contains(&read), "a block of hours and one of days, unless they left again: {read}");
    // Another owner knows which blocks are not in its memory.
    world.restart();
    world.pass(50);
    world.push(std::slice::from_ref(&late));
    all.push(late);
    world.pass(50);
    assert_eq!(world.exact_rows(SinkName::Hot), Some(sample::truth(&world.catalog, &all)));
}

#[test]
fn a_late_change_holds_up_only_the_queries_about_its_merchant() {
    let (mut world, all) = with_closed_days();
    let late = all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone();
    world.store.is_away = true;
    world.push(&[Change { weight: 1, ..late.clone() }]);
    world.pass(50);
    let table = world.owner.state.closed.late().first().expect("its state cannot be read").table;
    let mut is_busy = |merchant: Option<i64>| {
        let query = SinkQuery { table, keys: merchant.map(|it| vec![Key::int(it)]), days: Day::MIN..=Day::MAX };
        world
            .owner
            .changes_since_cold(&query)
            .map_or_else(|error| error.is_busy_owner().then_some(true), |_| Some(false))
    };
    assert_eq!([Some(late.merchant), None, Some(late.merchant + 1)].map(&mut is_busy), [true, true, false].map(Some));
}

#[test]
fn a_document_that_has_waited_for_a_late_change_gets_the_rest_with_a_doubt() {
    use holdfast_tiers::owner_moment::{MomentBlocks, MomentQuery};

    let (mut world, all) = with_closed_days();
    let late = all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone();
    world.store.is_away = true;
    world.push(&[Change { weight: 1, ..late.clone() }]);
    world.pass(50);
    let name = world.owner.state.closed.late().first().expect("its state cannot be read").clone();
    let blocks = vec![SinkQuery { table: name.table, keys: Some(vec![name.key.clone()]), days: Day::MIN..=Day::MAX }];
    let query = MomentQuery { blocks, ..MomentQuery::default() };
    assert!(world.owner.moment(&query).is_err_and(|error| error.is_busy_owner()));
    let moment = world.owner.moment(&MomentQuery { accepts_waiting: true, ..query }).expect("it gives what it has");
    let [MomentBlocks::SinceCold(changes)] = &moment.blocks[..] else { panic!("{moment:?} has not left memory") };
    assert!(!changes.newer.places.contains(&(name.day, name.key)), "cold has the last whole form of the block");
    assert!(!changes.state.record.as_ref().expect("it has one").is_complete());
}

#[test]
fn i1_a_row_of_a_closed_day_that_an_owner_has_shown_goes_though_the_next_one_counts_it_together_with_its_removal() {
    let (mut world, mut all) = with_closed_days();
    let late = all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone();
    let late = Change { weight: 1, ..late };
    let saved = world.snapshot.clone();
    world.push(std::slice::from_ref(&late));
    world.pass(50);
    let shown = [all.clone(), vec![late.clone()]].concat();
    // Later emissions, of the record alone.
    (0..5).for_each(|_| world.pass(50));
    assert_eq!(world.exact_rows(SinkName::Hot), Some(sample::truth(&world.catalog, &shown)));
    world.push(&[Change { weight: -1, ..late.clone() }]);
    all.extend([late.clone(), Change { weight: -1, ..late }]);
    // It dies before it has counted that, or saved what it has counted.
    world.snapshot = saved;
    world.restart();
    (0..20).for_each(|_| world.pass(50));
    for sink in SINKS {
        assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, &all)), "{sink:?}");
    }
}

#[test]
fn i7_without_the_store_new_days_are_counted_and_answers_over_old_ones_say_what_they_lack() {
    let (mut world, mut all) = with_closed_days();
    world.store.is_away = true;
    let late = all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone();
    let today = Change { at_us: Some(NOW_MS * 1_000), ..Change::simple(1, 700) };
    all.extend([late, today]);
    world.push(&all[all.len() - 2..]);
    world.pass(50);
    let missing = world.owner.quality_statement().missing;
    let tables: Vec<&str> = missing.iter().map(|missing| &*missing.table).collect();
    assert_eq!(tables, ["gmv_hour", "gmv_day"], "{missing:?}");
    assert!(missing.iter().all(|missing| missing.hours_ms.is_some_and(|(_, to_ms)| to_ms < NOW_MS)), "{missing:?}");
    let table = world.catalog.metric_table("gmv_day").expect("it is defined").id;
    let day = world.catalog.calendar().day_of(NOW_MS * 1_000);
    let of_today = SinkQuery { table, keys: None, days: day..=day };
    let read = now(world.sinks[SinkName::Hot as usize].read(PARTITION, of_today.clone())).expect("it is in memory");
    assert_eq!(read.blocks.len(), 1, "the row of today is there");
    assert!(world.owner.read_state(&of_today, None).is_ok());
    assert!(world.owner.read_state(&SinkQuery { days: 0..=day, ..of_today }, None).is_err(), "not all is in memory");
    world.store.is_away = false;
    (0..5).for_each(|_| world.pass(50));
    assert_eq!(world.exact_rows(SinkName::Hot), Some(sample::truth(&world.catalog, &all)));
}

#[test]
fn i4_days_whose_files_are_lost_say_so_until_the_store_has_them_again() {
    let (mut world, mut all) = with_closed_days();
    let elsewhere = std::mem::replace(&mut world.store, Store::new());
    let late = all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone();
    let today = Change { at_us: Some(NOW_MS * 1_000), ..Change::simple(1, 700) };
    all.extend([late, today.clone()]);
    world.push(&all[all.len() - 2..]);
    (0..3).for_each(|_| world.pass(50));
    // A sink that needs everything gets what there is.
    world.sinks[SinkName::Hot as usize].clear(PARTITION);
    all.push(today.clone());
    world.push(&[today]);
    (0..20).for_each(|_| world.pass(50));
    let missing = world.owner.quality_statement().missing;
    assert!(missing.iter().any(|missing| missing.reason().contains("copy the folder 'archive'")), "{missing:?}");
    let (table, day) = (world.catalog.metric_table("gmv_day"), world.catalog.calendar().day_of(NOW_MS * 1_000));
    let of_today = SinkQuery { table: table.expect("it is defined").id, keys: None, days: day..=day };
    let read = now(world.sinks[SinkName::Hot as usize].read(PARTITION, of_today)).expect("it is in memory");
    assert!(read.is_covered() && read.blocks.len() == 1);
    world.store = elsewhere;
    (0..40).for_each(|_| world.pass(50));
    for sink in SINKS {
        assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, &all)), "{sink:?}");
    }
}

#[test]
fn i1_a_key_that_is_deleted_while_its_closed_days_cannot_be_read_is_not_called_exact() {
    let (mut world, mut all) = with_closed_days();
    world.store.is_away = true;
    world.owner.deleted_keys = Arc::new(BTreeSet::from([Key::int(2)]));
    (0..10).for_each(|_| world.pass(50));
    assert_eq!(world.exact_rows(SinkName::Hot), None);
    let missing = world.owner.quality_statement().missing;
    assert!(missing.iter().all(|gap| gap.concerns(Some(&[Key::int(2)])) && !gap.concerns(Some(&[Key::int(1)]))));
    world.store.is_away = false;
    (0..20).for_each(|_| world.pass(50));
    all.retain(|change| change.merchant != 2);
    assert_eq!(world.exact_rows(SinkName::Hot), Some(sample::truth(&world.catalog, &all)));
}

#[test]
fn i1_a_key_that_is_being_deleted_is_exact_only_with_all_its_days_or_none() {
    let (mut world, mut all) = with_closed_days();
    let before = sample::truth(&world.catalog, &all);
    all.retain(|change| change.merchant != 2);
    let after = sample::truth(&world.catalog, &all);
    world.owner.deleted_keys = Arc::new(BTreeSet::from([Key::int(2)]));
    for _ in 0..300 {
        world.now_ms += 10;
        world.step(Input::Tick);
        world.run(1);
        assert!(world.exact_rows(SinkName::Hot).is_none_or(|rows| rows == before || rows == after));
    }
    (0..20).for_each(|_| world.pass(50));
    assert_eq!(world.exact_rows(SinkName::Hot), Some(after));
}

#[test]
fn what_is_not_kept_leaves_sinks_and_files_though_its_day_has_left_memory() {
    let (mut world, mut all) = with_closed_days();
    world.owner.deleted_keys = Arc::new(BTreeSet::from([Key::int(2)]));
    assert!(world.owner.removed_keys().is_empty(), "files may forget a key only after the sinks");
    (0..20).for_each(|_| world.pass(50));
    all.retain(|change| change.merchant != 2);
    for sink in SINKS {
        assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, &all)), "{sink:?}");
    }
    let mut reader = world.owner.state.closed.reader();
    loop {
        let access = world.store.access(PARTITION, &world.catalog);
        let ReadStates { reader: rest, next } =
            now(state_service::read_next(&access, reader)).expect("it is in memory");
        let Some(states) = next else { break };
        assert!(states.blocks.iter().all(|((_, key), _)| *key != Key::int(2)));
        reader = rest;
    }
}

#[test]
fn i13_expired_days_leave_sinks_and_the_archive_also_where_they_share_a_file_with_kept_ones() {
    let (mut world, all) = with_closed_days();
    let calendar = world.catalog.calendar().clone();
    let last = all.iter().filter_map(|change| change.at_us).map(|at_us| calendar.day_of(at_us)).max().expect("rows");
    // One day more is stored than is kept.
    let keep = format!("keep_days = {}", calendar.day_of(NOW_MS * 1_000) - last - 1);
    world.define(&sample::catalog_with(&keep, &[&format!("{}{keep}", sample::METRIC)]));
    (0..20).for_each(|_| world.pass(50));
    let kept = all.iter().filter(|change| change.at_us.is_some_and(|at_us| calendar.day_of(at_us) == last));
    for sink in SINKS {
        assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, kept.clone())), "{sink:?}");
    }
    let archive = &world.owner.state.archive;
    assert_eq!(archive.complete_from("orders"), last);
    for file in archive.files() {
        let task = FileTask::ReadFile { table: file.table.clone(), name: file.name.clone() };
        let read = world.store.run(PARTITION, &world.catalog, task);
        let Input::File(FileResult::FileRead { rows: Ok(rows), .. }) = read else { panic!("{read:?}") };
        assert!(
            holdfast_tiers::archive::rows_file::days(&sample::table(&world.catalog), &rows, &calendar).first >= last
        );
    }
}

#[test]
fn i9_a_metric_that_is_dropped_and_defined_again_gets_back_the_days_that_it_had_removed() {
    for is_drop_saved in [true, false] {
        let (mut world, all) = with_closed_days();
        let whole = world.catalog.clone();
        world.define(&sample::catalog_of(&format!("{}keep_days = 1", sample::METRIC)));
        (0..40).for_each(|_| world.pass(100));
        assert!(!world.owner.state.fold.removals.removed().is_empty());
        world
            .define(&sample::catalog_of(&sample::METRIC.replace("'paid'", "'placed'").replace("\"gmv\"", "\"other\"")));
        (0..40).filter(|_| is_drop_saved).for_each(|_| world.pass(100));
        world.define(&whole);
        (0..40).for_each(|_| world.pass(100));
        assert_eq!(world.owner.quality_statement().missing, [], "{is_drop_saved}");
        for sink in SINKS {
            assert_eq!(world.exact_rows(sink), Some(sample::truth(&whole, &all)), "{sink:?}, {is_drop_saved}");
        }
    }
}

#[test]
fn files_that_a_killed_owner_left_behind_are_removed_and_no_others() {
    let (mut world, _) = with_closed_days();
    let stored = |world: &World| BTreeSet::from_iter(now(world.store.files(PARTITION, "".into())).expect("in memory"));
    let others: [Arc<str>; 3] = ["orders/3-1.parquet", "saved-state/1-1.0-1", "files.csv"].map(Arc::from);
    for name in others.iter().cloned().chain(["orders/1-9000.parquet".into()]) {
        now(world.store.put_file(PARTITION, name, "rows".into())).expect("it is in memory");
    }
    world.restart();
    (0..50).for_each(|_| world.pass(100));
    assert!(stored(&world).contains("orders/1-9000.parquet"), "a kv that loses writes may come to name it");
    (0..5).for_each(|_| world.pass(600_000));
    let state = &world.owner.state;
    let named = state.archive.files().iter().map(|file| &file.name).chain(state.closed.files());
    assert_eq!(stored(&world), named.chain(&others).cloned().collect());
}

/// All files of this folder leave the store. Gives them.
fn take_files(world: &World, folder: &str) -> Vec<(Arc<str>, Bytes)> {
    let names = now(world.store.files(PARTITION, folder.into())).expect("it is in memory");
    let content = |name: &Arc<str>| now(world.store.file(PARTITION, name.clone())).expect("in memory").expect("listed");
    let files: Vec<_> = names.iter().map(|name| (name.clone(), content(name))).collect();
    now(world.store.remove_files(PARTITION, names)).expect("it is in memory");
    files
}

fn declare_lost(world: &mut World, files: &[(Arc<str>, Bytes)]) {
    let mut declared = DeclaredLosses::default();
    files.iter().for_each(|(name, _)| declared.add(name, world.now_ms));
    now(world.store.put_file(PARTITION, DECLARED_LOSSES.into(), declared.encode().into())).expect("it is in memory");
    (0..60).for_each(|_| world.pass(50));
}

#[test]
fn a_backfill_that_fills_memory_holds_up_counting_only_after_more_than_a_few_rows() {
    let (mut world, _) = with_closed_days();
    world.pass(1_000);
    let [.., changed, _] = changing();
    world.define(&changed);
    let is_full = (0..2_000).any(|_| {
        world.now_ms += 1;
        world.step(Input::Tick);
        world.run(1);
        world.owner.is_making_room()
    });
    assert!(is_full, "the backfill never fills memory");
    let before = world.owner.rows_applied();
    for _ in 0..2 {
        world.push(&[Change::simple(1, 1)]);
    }
    assert_eq!(world.owner.rows_applied(), before + 1, "with so little memory, one row is a few");
    (0..40).for_each(|_| world.pass(50));
    assert_eq!((world.owner.rows_applied(), world.owner.quality_statement().missing), (before + 2, Vec::new()));
}

#[test]
fn i10_a_new_metric_waits_for_damaged_files_and_names_them_until_they_are_whole() {
    let damages: [fn(&mut Vec<u8>); 3] = [|all| all[99] ^= 4, |all| all.truncate(all.len() / 2), |all| all.fill(0)];
    for damage in damages {
        let (mut world, _) = with_closed_days();
        let files = take_files(&world, "orders");
        for (name, whole) in &files {
            let mut bytes = whole.to_vec();
            damage(&mut bytes);
            now(world.store.put_file(PARTITION, name.clone(), bytes.into())).expect("it is in memory");
        }
        world.define(&sample::other_catalog());
        (0..40).for_each(|_| world.pass(50));
        let trouble = world.owner.report().trouble.expect("a file is named");
        assert!(files.iter().any(|(name, _)| trouble.contains(&**name)), "{trouble}");
        assert!(!world.owner.quality_statement().missing.is_empty());
        files.into_iter().for_each(|(name, all)| now(world.store.put_file(PARTITION, name, all)).expect("in memory"));
        (0..10).for_each(|_| world.pass(50));
        assert_eq!((world.owner.quality_statement().missing, world.owner.report().trouble), (Vec::new(), None));
    }
}

#[test]
fn i10_rows_that_are_declared_lost_are_stated_up_to_their_last_day() {
    let (mut world, all) = with_closed_days();
    let files = take_files(&world, "orders");
    world.define(&sample::other_catalog());
    declare_lost(&mut world, &files);
    let last_ms = all.iter().filter_map(|change| change.at_us).max().expect("there are rows") / 1_000;
    let missing = world.owner.quality_statement().missing;
    let is_right = |gap: &holdfast_model::doubt::Doubt| {
        gap.hours_ms.is_some_and(|(_, until_ms)| (last_ms..=last_ms + 86_400_000).contains(&until_ms))
    };
    assert!(!missing.is_empty() && missing.iter().all(is_right), "{missing:?}");
    assert_eq!(world.owner.report().trouble, None);
}

#[test]
fn i9_results_whose_files_are_declared_lost_are_computed_again_from_the_rows() {
    let (mut world, mut all) = with_closed_days();
    let files = take_files(&world, "gmv_day");
    all.extend(all.iter().find(|change| change.paid && change.at_us.is_some()).cloned());
    world.push(&all[all.len() - 1..]);
    (0..10).for_each(|_| world.pass(50));
    assert_eq!(world.exact_rows(SinkName::Hot), None);
    declare_lost(&mut world, &files);
    for sink in SINKS {
        assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, &all)), "{sink:?}");
    }
}

#[test]
fn i6_a_stopped_metric_frees_its_memory_says_so_and_is_computed_again_by_the_next_owner() {
    let (mut world, mut all) = with_closed_days();
    world.step(Input::StopMetric(world.catalog.metric_tables()[0].id));
    all.push(Change::simple(1, 700));
    world.push(&all[all.len() - 1..]);
    (0..20).for_each(|_| world.pass(50));
    let report = world.owner.report();
    assert!(report.metric_rows == 0 && report.trouble.is_some_and(|text| text.contains("metric 'gmv' is stopped")));
    assert_eq!(world.exact_rows(SinkName::Hot), None);
    world.restart();
    (0..40).for_each(|_| world.pass(50));
    for sink in SINKS {
        assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, &all)), "{sink:?}");
    }
}

#[test]
fn a_key_is_erased_only_once_replaced_files_and_kv_have_nothing_of_it() {
    let (mut world, _) = with_closed_days();
    let before: BTreeSet<Arc<str>> = world.owner.state.files().cloned().collect();
    (world.owner.deleted_keys, world.owner.known_deletions) = (Arc::new([Key::int(2)].into()), 1);
    let erased_after = |world: &mut World, ms: i64| {
        (0..40).for_each(|_| world.pass(ms / 40));
        world.owner.report().erased_keys
    };
    assert_eq!(erased_after(&mut world, 100_000), 0, "files have their grace period");
    assert_eq!(erased_after(&mut world, 1_000_000), 1);
    let stored = now(world.store.files(PARTITION, "".into())).expect("it is in memory");
    assert!(!stored.iter().any(|name| before.contains(name)), "{stored:?}");
}

/// A metric, its change under way, the changed one, and the change back under way. Both definitions have the same results.
fn changing() -> [Arc<Catalog>; 4] {
    let (one, other) = (sample::METRIC, &*sample::METRIC.replace("= 'paid'", "in ('paid')"));
    let staged = |earlier: &str, later: &str| {
        let mut catalog = Arc::unwrap_or_clone(sample::catalog_of(later));
        assert!(catalog.keep_answering(&toml::from_str(earlier).expect("a metric")));
        Arc::new(catalog)
    };
    [sample::catalog_of(one), staged(one, other), sample::catalog_of(other), staged(other, one)]
}

#[test]
fn a_changed_metric_is_in_no_sink_until_it_changes_over_and_then_needs_no_more_reading() {
    let (mut world, all) = with_closed_days();
    let [_, staged, changed, _] = changing();
    let truth = Some(sample::truth(&changed, &all));
    let new = SinkQuery { table: changed.metric_tables()[0].id, keys: None, days: Day::MIN..=Day::MAX };
    world.pass(1_000);
    world.store.is_away = true;
    world.define(&staged);
    (0..5).for_each(|_| world.pass(50));
    assert_eq!(world.exact_rows(SinkName::Hot), truth, "the earlier one answers");
    assert!(!world.owner.report().building.is_empty() && world.owner.read_state(&new, None).is_err());
    world.store.is_away = false;
    (0..20).for_each(|_| world.pass(50));
    assert!(world.owner.read_state(&new, None).is_ok_and(|read| !read.blocks.is_empty()));
    assert_eq!(now(world.sinks[0].read(PARTITION, new)).expect("it is in memory").blocks, []);
    world.store.is_away = true;
    world.define(&changed);
    world.pass(1);
    assert_eq!(world.exact_rows(SinkName::Hot), truth);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn i1_sinks_have_the_truth_though_definitions_change_and_owners_die_before_they_save(
        steps in prop::collection::vec((0u8..10, any::<u64>()), 1..60),
    ) {
        let (catalogs, mut world) = (changing(), World::new(sample::catalog()));
        let (mut all, mut truths) = (Vec::<Change>::new(), vec![BTreeMap::new()]);
        // So that there is a watermark.
        world.push(&[]);
        for (kind, seed) in steps {
            match kind {
                0..=3 => {
                    let taken_back = all.iter().rev().take(60).map(|it| Change { weight: -it.weight, ..it.clone() });
                    let changes = if kind == 0 { taken_back.collect() } else { changes(seed) };
                    world.push(&changes);
                    all.extend(changes);
                    truths.push(sample::truth(&world.catalog, &all));
                }
                4..=6 => world.define(&catalogs[(seed % 4) as usize]),
                _ => world.pass((seed % 300) as i64),
            }
            world.run((seed >> 50) as usize % 40);
            for rows in SINKS.into_iter().filter_map(|sink| world.exact_rows(sink)) {
                prop_assert!(truths.contains(&rows));
            }
        }
        (0..20).for_each(|_| world.pass(50));
        for sink in SINKS {
            prop_assert_eq!(world.exact_rows(sink), truths.last().cloned());
        }
    }
}
