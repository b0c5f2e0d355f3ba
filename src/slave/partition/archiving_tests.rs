//! Owners count, archive, crash and follow one another, while metrics come and go.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use holdfast_model::batch::Chunk;
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::Doubt;
use holdfast_model::id::{PartitionId, SourceId, Tip};
use holdfast_tiers::SinkHead;
use holdfast_tiers::archive::file_service;
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::kv::{ChunkRead, Head, Snapshot};
use proptest::prelude::*;

use super::*;
use crate::partition::events::{Effect, Input};
use crate::sample::{self, AtOnce, Change, Store, now};
use crate::settings::Settings;

const PARTITION: PartitionId = PartitionId(3);

/// The metric that comes and goes, beside the sample's.
const RETURNS: &str = r#"
name = "returns"
table = "orders"
where = "status = 'placed'"
group_by = ["channel"]
select = ["count(*) as orders", "sum(amount) as gmv", "avg(amount) as basket", "min(amount) as smallest",
          "max(amount) as largest", "count(distinct buyer_id) as buyers"]
windows = ["hour", "day"]
"#;

/// kv and cold, and the owner of the moment.
struct World {
    store: Store,
    snapshot: Option<Snapshot>,
    /// In cold.
    copy: Option<Snapshot>,
    chunks: Vec<Chunk>,
    catalog: Arc<Catalog>,
    owner: Partition,
    waiting: VecDeque<Effect>,
    now_ms: i64,
}

impl World {
    fn new(catalog: Arc<Catalog>) -> Self {
        let owner = Partition::new(PARTITION, 1, catalog.clone(), Settings::for_tests());
        let store = Store::new();
        let (chunks, waiting) = (Vec::new(), VecDeque::new());
        let mut world = Self { store, snapshot: None, copy: None, chunks, catalog, owner, waiting, now_ms: 1_000 };
        world.step(Input::Tick);
        world
    }

    fn step(&mut self, input: Input) {
        self.waiting.extend(self.owner.step(self.now_ms, input));
    }

    /// Carries out the effects of the owner, and of those of its answers.
    fn run(&mut self) {
        while let Some(effect) = self.waiting.pop_front() {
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
            Effect::ReadSinkHead(name) => Input::SinkHead(name, Ok(SinkHead::default())),
            Effect::Write(name, _) => Input::Written(name, Ok(())),
            Effect::CopySnapshot(copy) => {
                self.copy = Some(copy.snapshot);
                Input::SnapshotCopied(Some(copy.made_ms))
            }
            Effect::PutSnapshot(snapshot) => {
                self.snapshot = Some(snapshot);
                Input::SnapshotPut(Ok(()))
            }
            Effect::File(task) => self.store.run(PARTITION, &self.catalog, task),
            _ => return None,
        })
    }

    /// One chunk with these changes comes.
    fn push(&mut self, changes: &[Change]) {
        let number = self.chunks.len() as u64 + 1;
        let before =
            self.chunks.iter().flat_map(|chunk| &chunk.batches).map(|batch| u64::from(batch.header.rows)).sum();
        let batch = sample::batch(&self.catalog, &SourceId::push("orders", 1), before, changes);
        let previous = self.chunks.last().map_or(Tip::default(), |chunk| chunk.id);
        self.chunks.push(Chunk { id: Tip::new(1, number), previous, at_ms: 900, batches: vec![batch] });
        self.step(Input::Push(self.chunks[number as usize - 1].clone()));
    }

    /// The owner is gone, and what it was doing. The next one knows these definitions.
    fn restart(&mut self, catalog: Arc<Catalog>) {
        self.waiting.clear();
        self.owner = Partition::new(PARTITION, self.owner.epoch + 1, catalog.clone(), Settings::for_tests());
        self.catalog = catalog;
        self.step(Input::Tick);
        self.run();
    }

    fn pass(&mut self, by_ms: i64) {
        self.now_ms += by_ms;
        self.step(Input::Tick);
        self.run();
    }

    fn missing(&self) -> Vec<Doubt> {
        self.owner.metric_gaps().missing_history().collect()
    }

    /// Every block of every metric.
    fn blocks(&mut self) -> BTreeMap<holdfast_model::block::BlockKey, Option<bytes::Bytes>> {
        self.owner.state.fold.settle();
        let names: Vec<_> = self.owner.state.fold.blocks().collect::<BTreeSet<_>>().into_iter().collect();
        let rows = self.owner.state.fold.encode(&names);
        names.into_iter().zip(rows).collect()
    }
}

fn catalogs() -> [Arc<Catalog>; 3] {
    let hours = sample::METRIC.replace(r#"windows = ["hour", "day"]"#, r#"windows = ["hour"]"#);
    assert_ne!(hours, sample::METRIC);
    [
        sample::catalog_of_all(&[sample::METRIC]),
        sample::catalog_of_all(&[RETURNS, sample::METRIC]),
        sample::catalog_of_all(&[&hours, RETURNS]),
    ]
}

#[test]
fn i6_a_read_of_many_chunks_is_counted_only_as_far_as_there_is_room_for_its_rows() {
    let (mut ahead, mut behind) = (World::new(sample::catalog()), World::new(sample::catalog()));
    let changes: Vec<Change> = (0..2_000).map(Change::arbitrary).collect();
    changes.chunks(1_000).for_each(|changes| ahead.push(changes));
    (behind.chunks, behind.store.is_away) = (ahead.chunks, true);
    behind.owner.settings.archive_memory.0 = 1_000;
    behind.run();
    assert_eq!(behind.owner.rows_applied(), 1_000);
    behind.store.is_away = false;
    (0..60).for_each(|_| behind.pass(50));
    assert_eq!(behind.owner.rows_applied(), 2_000);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn metrics_that_come_later_have_all_earlier_rows(steps in prop::collection::vec((0u8..12, any::<u64>()), 1..60)) {
        let catalogs = catalogs();
        let mut world = World::new(catalogs[0].clone());
        world.run();
        let mut all = Vec::new();
        for (kind, seed) in steps {
            match kind {
                0..=5 => {
                    let changes: Vec<Change> = (0..seed % 40).map(|n| Change::arbitrary(seed.rotate_left(n as u32) ^ n)).collect();
                    world.push(&changes);
                    all.extend(changes);
                    if kind > 2 {
                        world.run();
                    }
                }
                6 => world.store.is_away = !world.store.is_away && seed % 3 == 0,
                7 => world.restart(catalogs[(seed % 3) as usize].clone()),
                8 => world.restart(world.catalog.clone()),
                _ => world.pass((seed % 300) as i64),
            }
        }
        world.store.is_away = false;
        (0..60).for_each(|_| world.pass(50));
        prop_assert_eq!(world.missing(), Vec::new());
        let mut truth = World::new(world.catalog.clone());
        truth.push(&all);
        truth.run();
        truth.pass(1);
        prop_assert_eq!(world.blocks(), truth.blocks());
    }
}

#[test]
fn a_new_metric_says_how_much_it_lacks_until_it_is_complete() {
    let [old, new, _] = catalogs();
    let mut world = World::new(old);
    world.run();
    for seed in 0..20_u64 {
        // With a time, so that it is in a block.
        let change = |n| Change { at_us: Some(1_761_400_000_000_000), ..Change::arbitrary(seed * 977 + n) };
        world.push(&(0..20).map(change).collect::<Vec<_>>());
        world.run();
    }
    world.pass(1_000);
    world.store.is_away = true;
    world.restart(new);
    let missing = world.missing();
    assert_eq!(missing.len(), 2, "hours and days: {missing:?}");
    assert!(
        missing.iter().all(|missing| missing.table.starts_with("returns_") && missing.reason().contains("0 %")),
        "{missing:?}"
    );
    assert!(world.owner.quality_statement().missing == missing, "answers say so");
    world.store.is_away = false;
    (0..10).for_each(|_| world.pass(50));
    assert_eq!(world.missing(), []);
    let is_new = |table: &&Arc<holdfast_model::metric::MetricTable>| table.name.starts_with("returns_");
    let new: Vec<_> = world.owner.catalog.metric_tables().iter().filter(is_new).map(|table| table.id).collect();
    let blocks = world.blocks().keys().filter(|name| new.contains(&name.table)).count();
    assert!(blocks > 0);
    assert_eq!(world.owner.report().new_metric_blocks, blocks, "the masters pace the others by them");
    (world.snapshot, world.store.is_away) = (Some(world.copy.take().expect("it is copied at once")), true);
    world.restart(world.catalog.clone());
    assert_eq!(world.missing(), [], "also if kv is lost now");
}

/// Many more rows come than memory holds, and no file can be written. Gives them.
fn count_without_files(world: &mut World) -> Vec<Change> {
    world.run();
    world.store.is_away = true;
    let changes: Vec<Change> = (0..4_000).map(|n| Change::arbitrary(n * 977)).collect();
    for changes in changes.chunks(40) {
        world.push(changes);
        world.pass(10);
    }
    assert!(world.owner.state.archive.bytes() < world.owner.archive_limits().bytes * 4, "memory is bounded");
    changes
}

#[test]
fn i9_without_room_for_files_counting_waits_and_no_row_is_given_up() {
    let [old, new, _] = catalogs();
    let mut world = World::new(old);
    let all = count_without_files(&mut world);
    assert!(world.owner.report().trouble.is_some_and(|trouble| trouble.contains("counting waits")));
    world.store.is_away = false;
    (0..10).for_each(|_| world.pass(100));
    world.restart(new.clone());
    (0..10).for_each(|_| world.pass(50));
    let mut truth = World::new(new);
    truth.push(&all);
    truth.run();
    assert_eq!((world.missing(), world.blocks()), (Vec::new(), truth.blocks()));
}

#[test]
fn i9_a_cluster_without_cold_goes_on_counting_and_keeps_a_metric_that_has_more_history_than_its_change() {
    let mut world = World::new(sample::catalog());
    world.owner.set_has_cold(false);
    let all = count_without_files(&mut world);
    assert_eq!(world.owner.rows_applied(), all.len() as u64);
    world.pass(1_000);
    world.store.is_away = false;
    let mut changed = (*sample::catalog_of(&sample::METRIC.replace("'paid'", "'placed'"))).clone();
    assert!(changed.keep_answering(&toml::from_str(sample::METRIC).expect("a metric")));
    world.restart(changed.into());
    (0..10).for_each(|_| world.pass(50));
    let report = world.owner.report();
    assert!(report.trouble.is_some_and(|trouble| trouble.contains("answers by its earlier definition")));
    assert_eq!((report.building.len(), world.missing()), (2, Vec::new()), "it is not done, and nothing is lost");
}

#[test]
fn i9_a_change_may_lack_days_that_the_earlier_definition_does_not_keep() {
    let earlier = format!("{}\nkeep_days = 7", sample::METRIC);
    let mut world = World::new(sample::catalog_of(&earlier));
    world.owner.set_has_cold(false);
    count_without_files(&mut world);
    world.pass(100 * 365 * 86_400_000);
    world.store.is_away = false;
    let mut changed = (*sample::catalog_of(&sample::METRIC.replace("'paid'", "'placed'"))).clone();
    assert!(changed.keep_answering(&toml::from_str(&earlier).expect("a metric")));
    world.restart(changed.into());
    (0..10).for_each(|_| world.pass(50));
    assert!(
        world.catalog.staged_tables().iter().all(|table| world.owner.metric_gaps().complete_from(table) > Day::MIN)
    );
    assert_eq!(world.owner.report().building, BTreeMap::new());
}

#[test]
fn rows_of_deleted_keys_leave_the_archive() {
    use holdfast_model::id::Key;
    let [old, ..] = catalogs();
    let mut world = World::new(old);
    world.run();
    for seed in 0..20 {
        world.push(&(0..20).map(|n| Change::arbitrary(seed * 977 + n)).collect::<Vec<_>>());
        world.run();
    }
    let merchants = |world: &World| {
        let archive = &world.owner.state.archive;
        let files = archive.files().iter().map(|file| {
            let cold = (&world.store as &dyn PartitionFiles, PARTITION);
            now(file_service::read(cold, &world.catalog, (&file.table, file.name.clone()), &AtOnce))
                .expect("it is there")
        });
        let table = sample::table(&world.catalog);
        let waiting = archive.waiting().flat_map(|(_, rows)| rows).map(|rows| rows.decode(&table).expect("whole rows"));
        let rows: Vec<RecordBatch> = files.chain(waiting).collect();
        let keys = |rows: &RecordBatch| {
            arrow::array::AsArray::as_primitive::<arrow::datatypes::Int64Type>(rows.column(1)).values().to_vec()
        };
        rows.iter().flat_map(keys).collect::<BTreeSet<i64>>()
    };
    assert!(merchants(&world).contains(&2));
    world.owner.deleted_keys = Arc::new(BTreeSet::from([Key::int(2)]));
    (0..50).for_each(|_| world.pass(4_000_000));
    assert_eq!(merchants(&world), BTreeSet::from([0, 1, 3]));
}
