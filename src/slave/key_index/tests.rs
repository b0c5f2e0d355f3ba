//! Rows come in any order, late and again, while runs are made, merged and read, and while the store or a file is unavailable.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use holdfast_model::arrival::{Turn, with_arrival};
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::footer::Footer;
use holdfast_model::id::{Epoch, PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::{EMPTIED_COLUMNS, OLD_ROW, PARTIAL_ROW, WEIGHT, body_schema, without_old_rows};
use holdfast_model::schema::TableConfig;
use holdfast_model::units::Millis;
use holdfast_model::window::Calendar;
use holdfast_tiers::cold::PartitionFiles;
use proptest::prelude::*;

use super::*;
use crate::sample::{Store, now};

const PARTITION: PartitionId = PartitionId(1);
const BACKOFF: Backoff = Backoff { first: Millis(1), most: Millis(1) };

fn catalog(version: &str) -> Catalog {
    let config: TableConfig = toml::from_str(&format!(
        "name = 'orders'\nkey = ['id']\n{version}\npartition_by = 'shop'\ntime = 'at'\n\
         columns = {{ id = 'text', shop = 'int', version = 'int', amount = 'int', at = 'timestamp' }}",
    ))
    .expect("a table");
    Catalog::new(&[config], &[], Calendar::utc()).expect("a catalog")
}

/// Id, shop, version, amount, and weight. The hundreds of the amount are the row's time, if it has any.
type Row = (u8, i64, Option<i64>, i64, i64);
const NO_AMOUNT: i64 = 99;

fn batch(table: &Table, rows: &[Row], arrival: i64, turn: Option<Turn>) -> Batch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from_iter_values(rows.iter().map(|row| format!("order {}", row.0)))),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1))),
        Arc::new(rows.iter().map(|row| row.2).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| Some(row.3 % 100).filter(|it| *it != NO_AMOUNT)).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| Some(row.3 / 100).filter(|it| *it > 0)).collect::<TimestampMicrosecondArray>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.4))),
    ];
    let rows = RecordBatch::try_new(body_schema(table, true, false), columns).expect("columns of the table");
    let header = BatchHeader {
        source: SourceId::push("orders", 1),
        span: Span::new(Position::ZERO, Position(rows.num_rows() as u128)),
        table: table.name.clone(),
        schema: table.upsert_fingerprint.expect("it has a key"),
        rows: without_old_rows(&rows) as u32,
        weighted: true,
        positioned: false,
        time: BatchTime::Unknown,
        hours: None,
    };
    let mut body = encode_rows(&rows, Compression::Lz4);
    Footer { turn, ..Footer::default() }.append_to(&mut body);
    Batch { header, body: with_arrival(body, Some(arrival + turn.map_or(0, |turn| turn.line))) }
}

struct World {
    catalog: Catalog,
    store: Store,
    /// A file that the store does not have for a while.
    hidden: Option<(Arc<str>, Bytes)>,
    key_index: KeyIndex,
    /// The sum of all rows to count.
    counted: Counted,
    /// Of the last batch.
    outcomes: Option<RowOutcomes>,
    now_ms: i64,
    epoch: Epoch,
    names: FileNames,
}

impl World {
    fn new() -> Self {
        Self::of(catalog("version = 'version'"))
    }

    fn of(catalog: Catalog) -> Self {
        let store = Store::new();
        let (key_index, names) = (KeyIndex::default(), FileNames::new(1));
        Self {
            catalog,
            store,
            hidden: None,
            key_index,
            counted: BTreeMap::new(),
            outcomes: None,
            now_ms: 0,
            epoch: 1,
            names,
        }
    }

    fn table(&self) -> Arc<Table> {
        self.catalog.tables()[0].clone()
    }

    fn look_up(&mut self, wanted: WantedRows, purpose: LookupFor) -> FoundRows {
        let wanted = self.key_index.begin_lookup(wanted, purpose);
        let found = now(lookup_service::find(&self.store.access(PARTITION, &self.catalog), &wanted));
        assert_eq!(self.key_index.on_found(self.now_ms, &self.table(), (&wanted, &found), BACKOFF), Some(purpose));
        found
    }

    /// Gives the batch, and what was found for it.
    fn prepare(&mut self, rows: &[Row], arrival: i64, turn: Option<Turn>) -> (UpsertBatch, FoundRows) {
        let table = self.table();
        let mut upsert = UpsertBatch::new(&table, &batch(&table, rows, arrival, turn)).expect("it is whole");
        let mut wanted = WantedRows { table: table.name.clone(), ..WantedRows::default() };
        self.key_index.find_unread(&mut upsert, &mut wanted);
        let found = self.look_up(wanted, LookupFor::Chunks);
        self.key_index.find_unread(&mut upsert, &mut WantedRows::default());
        (upsert, found)
    }

    fn count(&mut self, rows: &[Row], arrival: i64) {
        let (upsert, _) = self.prepare(rows, arrival, None);
        self.apply(upsert);
    }

    /// The request of a load that begins in this line.
    fn load(&mut self, rows: &[Row], as_of: i64, (began_ms, line): (i64, i64)) {
        let (upsert, _) = self.prepare(rows, as_of, Some(Turn::at(began_ms, line)));
        self.apply(upsert);
    }

    /// New, replaced, removed, unchanged, outdated and repeated rows of the last batch.
    fn numbers(&self) -> [u64; 6] {
        let it = self.outcomes.as_ref().expect("no row was deferred");
        [it.new, it.replaced, it.removed, it.unchanged, it.outdated, it.repeated]
    }

    /// False: no row is deferred.
    fn count_deferred(&mut self) -> bool {
        let Some(wanted) = self.key_index.next_deferred(&self.catalog) else { return false };
        self.look_up(wanted, LookupFor::DeferredRows);
        let upsert = self.key_index.take_deferred(self.now_ms, &self.table(), BACKOFF).expect("there are some");
        self.apply(upsert);
        true
    }

    fn apply(&mut self, upsert: UpsertBatch) {
        let (counted, outcomes) = self.key_index.apply(upsert);
        counted.iter().for_each(|counted| self.add(&counted.rows));
        self.outcomes = outcomes;
        self.key_index.forget_read();
    }

    fn add(&mut self, rows: &RecordBatch) {
        let int = |column: usize, row: usize| rows.column(column).as_primitive::<Int64Type>().value(row);
        let weights = rows.column_by_name(WEIGHT).expect("a weight").as_primitive::<Int64Type>();
        for row in 0..rows.num_rows() {
            let name = rows.column(0).as_string::<i32>().value(row).to_owned();
            let times = rows.column(4).as_primitive::<TimestampMicrosecondType>();
            let time = if times.is_valid(row) { times.value(row) } else { 0 };
            let amount = if rows.column(3).is_valid(row) { int(3, row) } else { NO_AMOUNT };
            *self.counted.entry((name, int(1, row), time * 100 + amount)).or_default() += weights.value(row);
        }
        self.counted.retain(|_, weight| *weight != 0);
    }

    /// Makes what is due.
    fn make_runs(&mut self, deleted: &Arc<BTreeSet<Key>>) {
        self.now_ms += 10;
        self.key_index.retry_now();
        for job in self.key_index.jobs(self.now_ms, 3_000, (&mut self.names, deleted)) {
            let name = job.name.clone();
            let made = now(run_service::make(&self.store.access(PARTITION, &self.catalog), job));
            let unneeded = self.key_index.on_made(self.now_ms, &name, made, BACKOFF);
            now(self.store.inner.remove_files(PARTITION, unneeded)).expect("it is in memory");
        }
    }

    /// Takes one of the files out of the store, or puts back the one that was taken.
    fn hide_or_return(&mut self, which: prop::sample::Index) {
        let store = &self.store.inner;
        if let Some((name, bytes)) = self.hidden.take() {
            return now(store.put_file(PARTITION, name, bytes)).expect("it is in memory");
        }
        let files: Vec<Arc<str>> = self.key_index.files().cloned().collect();
        if !files.is_empty() {
            let name = which.get(&files).clone();
            self.hidden = now(store.file(PARTITION, name.clone())).expect("in memory").map(|it| (name.clone(), it));
            now(store.remove_files(PARTITION, vec![name])).expect("it is in memory");
        }
    }

    fn step(&mut self, kind: u8, which: prop::sample::Index, batches: &[(Vec<Row>, i64)]) {
        match kind {
            0..=4 => {
                let (rows, arrival) = which.get(batches);
                self.count(rows, *arrival);
            }
            5 => self.store.is_away ^= true,
            6 | 7 => self.make_runs(&Arc::default()),
            8 => self.hide_or_return(which),
            9 | 10 => drop(self.count_deferred()),
            _ => self.restart(),
        }
    }

    fn recover(&mut self) {
        self.store.is_away = false;
        if let Some((name, bytes)) = self.hidden.take() {
            now(self.store.put_file(PARTITION, name, bytes)).expect("it is in memory");
        }
        while self.count_deferred() {}
    }

    /// Another owner goes on from what this one has saved.
    fn restart(&mut self) {
        let saved = holdfast_model::codec::encode(&self.key_index.snapshot(&self.catalog));
        let saved = holdfast_model::codec::decode("upserts", &saved).expect("it was just written");
        self.key_index = KeyIndex::restore(&self.catalog, saved).expect("it is whole").0;
        self.epoch += 1;
        self.names = FileNames::new(self.epoch);
    }
}

fn truth(batches: &[(Vec<Row>, i64)]) -> Counted {
    let mut latest = BTreeMap::new();
    for (rows, arrival) in batches {
        for (index, (id, shop, version, amount, weight)) in rows.iter().enumerate() {
            let is_there = &(*weight > 0);
            let rank = (*version, version.is_some() && !is_there, arrival + index as i64);
            let known = latest.entry((*id, *shop)).or_insert((rank, *amount, *is_there));
            if rank > known.0 {
                *known = (rank, *amount, *is_there);
            }
        }
    }
    let there = latest.into_iter().filter(|(_, (.., is_there))| *is_there);
    there.map(|((id, shop), (_, amount, _))| ((format!("order {id}"), shop, amount), 1)).collect()
}

fn rows() -> impl Strategy<Value = Vec<Row>> {
    let version = prop::option::of(0i64..4);
    prop::collection::vec((any::<u8>(), 0i64..2, version, 0i64..3, prop_oneof![4 => Just(1), 1 => Just(-1)]), 1..40)
}

type Counted = BTreeMap<(String, i64, i64), i64>;

/// Orders whose amounts grow, and of which some are removed: the changes in random order, and the rows in the end.
fn whole_changes() -> impl Strategy<Value = (Vec<Vec<Row>>, Counted)> {
    prop::collection::vec((0i64..12, prop::bool::weighted(0.3)), 1..40).prop_flat_map(|orders| {
        const OTHER: Row = (255, 0, None, 0, 1);
        let (mut changes, mut ends) = (vec![vec![OTHER]], Counted::from([(("order 255".into(), 0, 0), 1)]));
        for (id, (updates, is_removed)) in (0u8..).zip(orders) {
            let row = |amount, weight| (id, i64::from(id % 2), None, amount, weight);
            changes.push(vec![row(0, 1)]);
            changes.extend((0..updates).map(|amount| vec![row(amount, OLD_ROW), row(amount + 1, 1)]));
            match is_removed {
                // Another key's row keeps it from being the first half of an update.
                true => changes.push(vec![row(updates, -1), OTHER]),
                false => drop(ends.insert((format!("order {id}"), i64::from(id % 2), updates), 1)),
            }
        }
        (Just(changes).prop_shuffle(), Just(ends))
    })
}

/// Whole rows, removals and partial updates of a few keys. An update sets, keeps or empties each of two columns.
fn mixed_changes(has_versions: bool) -> impl Strategy<Value = Vec<Vec<Row>>> {
    let change = (0u8..6, 0i64..4, 0u8..8, (0i64..4, 0i64..4)).prop_map(move |(id, version, kind, (time, amount))| {
        let row = |time: i64, amount, weight| (id, 0, has_versions.then_some(version), time * 100 + amount, weight);
        let emptied = row((time == 3).into(), if amount == 3 { 0 } else { NO_AMOUNT }, EMPTIED_COLUMNS);
        let set = row(time % 3, if amount % 3 == 0 { NO_AMOUNT } else { amount }, PARTIAL_ROW);
        match kind {
            0 => vec![row(time, amount, 1)],
            1 => vec![row(0, NO_AMOUNT, -1)],
            _ if time == 3 || amount == 3 => vec![emptied, set],
            _ => vec![set],
        }
    });
    prop::collection::vec(change, 1..80)
}

/// What a database has that gets these changes by version, and else in this order.
fn updated(changes: &[Vec<Row>]) -> Counted {
    let mut changes = changes.to_vec();
    changes.sort_by_key(|change| (change[0].2, change[0].2.is_some() && change[0].4 == -1));
    let mut table: BTreeMap<u8, (i64, i64)> = BTreeMap::new();
    for (id, _, _, both, weight) in changes.concat() {
        let (time, amount) = (both / 100, both % 100);
        let (known_time, known_amount) = table.remove(&id).unwrap_or((0, NO_AMOUNT));
        let named = |time_now, amount_now| {
            (if time > 0 { time_now } else { known_time }, if amount == NO_AMOUNT { known_amount } else { amount_now })
        };
        let row = match weight {
            -1 => continue,
            PARTIAL_ROW => named(time, amount),
            EMPTIED_COLUMNS => named(0, NO_AMOUNT),
            _ => (time, amount),
        };
        table.insert(id, row);
    }
    table.into_iter().map(|(id, (time, amount))| ((format!("order {id}"), 0, time * 100 + amount), 1)).collect()
}

/// Days on which orders are made, changed and removed: each day's changes in random order, and the export of its night.
fn days() -> impl Strategy<Value = Vec<(Vec<Vec<Row>>, Vec<Row>)>> {
    let day = prop::collection::vec((0i64..6, prop::bool::weighted(0.15)), 12);
    prop::collection::vec(day, 1..5).prop_flat_map(|days| {
        let (mut amounts, mut removed) = (BTreeMap::new(), BTreeSet::new());
        let row = |id: u8, amount, weight| (id, i64::from(id % 2), None, amount, weight);
        let day = |orders: Vec<(i64, bool)>| {
            let mut changes = vec![vec![row(255, 0, 1)]];
            for (id, (count, is_removed)) in (0u8..).zip(orders) {
                for _ in 0..if removed.contains(&id) { 0 } else { count } {
                    let old = amounts.get(&id).copied();
                    let new = old.map_or(0, |old| old + 1);
                    amounts.insert(id, new);
                    changes.push(old.map(|old| row(id, old, OLD_ROW)).into_iter().chain([row(id, new, 1)]).collect());
                }
                if is_removed && let Some(amount) = amounts.remove(&id) {
                    removed.insert(id);
                    changes.push(vec![row(id, amount, -1), row(255, 0, 1)]);
                }
            }
            let export: Vec<Row> =
                amounts.iter().map(|(id, amount)| row(*id, *amount, 1)).chain([row(255, 0, 1)]).collect();
            (Just(changes).prop_shuffle(), Just(export))
        };
        days.into_iter().map(day).collect::<Vec<_>>()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn the_highest_row_of_each_key_counts_in_whatever_order_they_come(
        batches in prop::collection::vec((rows(), 0i64..60), 1..40),
        steps in prop::collection::vec((0u8..12, any::<prop::sample::Index>()), 40..120),
    ) {
        // Two senders never say the same time here.
        let batches: Vec<_> = batches.into_iter().enumerate().map(|(number, (rows, at))| (rows, at * 100_000 + number as i64 * 1_000)).collect();
        let (mut world, none) = (World::new(), Arc::default());
        for (kind, which) in steps {
            world.step(kind, which, &batches);
        }
        batches.iter().rev().for_each(|(rows, arrival)| world.count(rows, *arrival));
        prop_assert!(world.key_index.missing().next().is_some() || world.counted == truth(&batches), "it says exact");
        world.recover();
        prop_assert_eq!(world.key_index.missing().count(), 0);
        prop_assert_eq!(&world.counted, &truth(&batches));
        (0..20).for_each(|_| world.make_runs(&none));
        batches.iter().for_each(|(rows, arrival)| world.count(rows, *arrival));
        prop_assert_eq!(&world.counted, &truth(&batches), "all came again");
    }

    #[test]
    fn whole_changes_count_in_whatever_order_they_come_and_are_counted(
        (changes, ends) in whole_changes(),
        size in 1usize..20,
        steps in prop::collection::vec((0u8..12, any::<prop::sample::Index>()), 40..120),
    ) {
        let batches: Vec<_> = changes.chunks(size).zip(0..).map(|(changes, at)| (changes.concat(), at * 100)).collect();
        let mut world = World::of(catalog(""));
        steps.into_iter().for_each(|(kind, which)| world.step(kind, which, &batches));
        for _ in 0..2 {
            for (rows, arrival) in batches.iter().rev() {
                world.count(rows, *arrival);
                world.make_runs(&Arc::default());
            }
            world.recover();
            prop_assert_eq!(&world.counted, &ends);
            prop_assert_eq!(world.key_index.missing().count(), 0);
        }
    }

    #[test]
    fn whole_changes_in_any_order_end_in_the_truth_however_often_old_exports_are_loaded(
        days in days(),
        size in 1usize..20,
        steps in prop::collection::vec((0u8..15, any::<prop::sample::Index>()), 20..80),
    ) {
        const DAY: i64 = 100_000;
        let (mut world, mut batches, mut loads) = (World::of(catalog("")), Vec::new(), 1..);
        let mut load = |world: &mut World, day: usize| {
            world.load(&days[day].1, (day as i64 + 2) * DAY - 1, (loads.next().expect("it has no end"), 2));
        };
        for (day, (changes, export)) in days.iter().enumerate() {
            let (today, begin) = (batches.len(), (day as i64 + 1) * DAY);
            batches.extend(changes.chunks(size).zip(0..).map(|(changes, at)| (changes.concat(), begin + at * 100)));
            for (kind, which) in steps.iter().skip(day).step_by(days.len()) {
                match kind {
                    12.. if day > 0 => load(&mut world, which.index(day)),
                    _ => world.step(*kind, *which, &batches),
                }
            }
            batches[today..].iter().for_each(|(rows, arrival)| world.count(rows, *arrival));
            world.recover();
            let truth = export.iter().map(|row| ((format!("order {}", row.0), row.1, row.3), 1));
            prop_assert_eq!(&world.counted, &truth.collect());
            prop_assert_eq!(world.key_index.missing().count(), 0);
        }
        let truth = world.counted.clone();
        (0..days.len()).rev().for_each(|day| load(&mut world, day));
        prop_assert_eq!(&world.counted, &truth);
        prop_assert_eq!(world.key_index.missing().count(), 0);
    }

    #[test]
    fn partial_updates_give_the_same_rows_in_whatever_order_and_however_often_they_are_counted(
        changes in any::<bool>().prop_flat_map(mixed_changes),
        size in 1usize..12,
        steps in prop::collection::vec((0u8..12, any::<prop::sample::Index>()), 20..80),
    ) {
        let batches: Vec<_> = changes.chunks(size).zip(1..).map(|(changes, at)| (changes.concat(), at * 100)).collect();
        let mut world = if changes[0][0].2.is_some() { World::new() } else { World::of(catalog("")) };
        steps.into_iter().for_each(|(kind, which)| world.step(kind, which, &batches));
        for _ in 0..2 {
            for (rows, arrival) in batches.iter().rev() {
                world.count(rows, *arrival);
                world.make_runs(&Arc::default());
            }
            world.recover();
            prop_assert_eq!(&world.counted, &updated(&changes));
        }
    }
}

#[test]
fn each_row_is_new_replaces_removes_changes_nothing_or_loses_with_a_log_as_without() {
    let row = |id, amount| (id, 0, None, amount, 1);
    let removal = |id| (id, 0, None, NO_AMOUNT, -1);
    for has_logs in [false, true] {
        let mut world = World::of(catalog(""));
        let first = |id| [(id, 0, None, 50, OLD_ROW), row(id, 1)].into_iter().skip((!has_logs).into());
        world.count(&Vec::from_iter((1..=6).flat_map(first)), 1_000);
        assert_eq!(world.numbers(), [6, 0, 0, 0, 0, 0]);
        world.count(&[row(1, 2), row(2, 1), removal(3), removal(9), row(7, 1)], 2_000);
        assert_eq!(world.numbers(), [1, 1, 1, 2, 0, 0]);
        world.count(&[row(1, 7), row(2, 1), row(3, 1), removal(4)], 500);
        assert_eq!(world.numbers(), [0, 0, 0, 1, 3, 0]);
        world.count(&[row(5, 2), row(6, 1), row(5, 3), row(6, 1)], 3_000);
        assert_eq!(world.numbers(), [0, 2, 0, 2, 0, 1]);
        assert_eq!(world.outcomes.and_then(|it| it.repeated_key).as_deref(), Some("id = order 5, shop = 0"));
    }
}

#[test]
fn a_later_load_wins_a_tie_and_a_key_that_repeats_within_one_is_noticed_also_from_files() {
    let mut world = World::of(catalog(""));
    let all = |amount| Vec::from_iter((0..=255).map(|id| (id, 0, None, amount, 1)));
    world.load(&all(9), 1_000, (10, 5_000));
    world.make_runs(&Arc::default());
    world.restart();
    world.load(&all(8)[..3], 1_000, (10, 2));
    assert_eq!(world.numbers(), [0, 0, 0, 0, 3, 3], "earlier lines of the same load");
    world.load(&all(1), 1_000, (11, 2));
    assert_eq!(world.numbers(), [0, 256, 0, 0, 0, 0]);
    assert!(world.counted.keys().all(|(.., amount)| *amount == 1));
    (0..3).for_each(|_| world.make_runs(&Arc::default()));
    world.store.is_away = true;
    world.load(&all(2), 1_000, (12, 2));
    assert_eq!(world.outcomes, None, "nothing is known of deferred rows");
    world.recover();
    assert_eq!(Vec::from_iter(world.counted.iter().map(|((.., amount), weight)| (*amount, *weight))), [(2, 1); 256]);
}

#[test]
fn a_store_that_is_only_busy_defers_no_row() {
    let (mut world, rows) = (World::new(), Vec::from_iter((0..=255).map(|id| (id, 0, None, 1, 1))));
    world.count(&rows, 0);
    world.make_runs(&Arc::default());
    let table = world.table();
    let mut upsert = UpsertBatch::new(&table, &batch(&table, &rows, 1_000, None)).expect("it is whole");
    let mut wanted = |index: &KeyIndex| {
        let mut wanted = WantedRows::default();
        index.find_unread(&mut upsert, &mut wanted);
        wanted
    };
    let first = wanted(&world.key_index);
    let first = world.key_index.begin_lookup(first, LookupFor::Chunks);
    let busy = holdfast_tiers::TierError::Busy { tier: "cold", reason: "no room".into() };
    world.key_index.on_found(50, &table, (&first, &FoundRows::none(&first, busy.into())), BACKOFF);
    assert_eq!((wanted(&world.key_index).keys().count(), world.key_index.lookup_ms()), (256, Some(51)));
}

#[test]
fn memory_stays_small_and_deleted_keys_leave_the_files() {
    let (mut world, none) = (World::new(), Arc::default());
    let row = |id: u8, amount: i64| (id, i64::from(id % 2), None, amount, 1);
    for round in 0..40 {
        world.count(&(0..=255).map(|id| row(id, round)).collect::<Vec<_>>(), round * 1_000);
        world.make_runs(&none);
    }
    (0..20).for_each(|_| world.make_runs(&none));
    assert_eq!(world.counted.len(), 256);
    let runs = |world: &World| world.key_index.tables["orders"].tree.runs().to_vec();
    assert!((1..8).contains(&runs(&world).len()), "{} runs", runs(&world).len());
    assert!(world.key_index.bytes() < 40_000, "{} bytes", world.key_index.bytes());
    let deleted = Arc::new(BTreeSet::from([Key::int(1)]));
    (0..40).for_each(|_| world.make_runs(&deleted));
    assert!(runs(&world).iter().all(|run| run.deleted_keys == 1));
    let mut read = |id: u8| {
        world.key_index.forget_read();
        world.prepare(&[row(id, 0)], 0, None).1.rows.iter().map(RecordBatch::num_rows).sum::<usize>()
    };
    assert!((0..100).all(|number| read(number * 2 + 1) == 0), "nothing is left of the deleted one");
    assert!((0..100).any(|number| read(number * 2) == 1));
}

#[test]
fn a_doubt_concerns_its_merchant_until_it_is_resolved_also_after_a_restart() {
    let mut world = World::of(catalog(""));
    let update = |from, to| [(7, 1, None, from, OLD_ROW), (7, 1, None, to, 1)];
    let doubts = |world: &World| {
        [0, 1].map(|shop| world.key_index.missing().any(|missing| missing.concerns(Some(&[Key::int(shop)]))))
    };
    world.count(&[update(0, 1), update(1, 2), update(0, 1)].concat(), 0);
    world.count(&Vec::from_iter((8..=255).map(|id| (id, 0, None, 1, 1))), 100);
    world.make_runs(&Arc::default());
    world.restart();
    assert_eq!(doubts(&world), [false, true]);
    world.count(&[(7, 1, None, 2, 1)], 1_000);
    assert_eq!((doubts(&world), world.counted.get(&("order 7".into(), 1, 2))), ([false, false], Some(&1)));
    assert_eq!(world.counted.len(), 249);
}

#[path = "file_tests.rs"]
mod files;
