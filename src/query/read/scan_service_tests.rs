//! Scans of archives that change, against the plain reading of all their rows.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow::array::{
    Array, ArrayRef, AsArray, Date32Array, Decimal128Array, Int64Array, StringArray, TimestampMicrosecondArray,
    UInt32Array,
};
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::{DataType, Int64Type};
use arrow::util::display::array_value_to_string;
use futures::FutureExt;
use holdfast_model::id::{Key, SourceId, Tip};
use holdfast_model::position::Position;
use holdfast_model::quality::{EMISSION_BITS, Record};
use holdfast_model::rows::body_schema;
use holdfast_model::token::RowPlace;
use holdfast_model::units::ByteSize;
use holdfast_model::window::Calendar;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::file_service::OffThread;
use holdfast_tiers::archive::{FileJob, JobRows, file_service, rows_file};
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::{OwnerReads, SinkQuery, SinkRead, TierFuture};
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::engine::Execution;
use crate::fixture::{HOUR_US, NOW_MS, PARTITIONS, World, catalog_of, record, request};
use crate::read::scan::pieces::SegmentPiece;
use crate::settings::Settings;

const HOME: PartitionId = PartitionId(0);
const ALL: [usize; 5] = [0, 1, 2, 3, 4];
const ID: usize = 2;
const PLAIN: &str = "shop = 'int', at = 'timestamp', note = 'text'";

fn definitions(columns: &str) -> String {
    let table = "metric = []\n[[table]]\nname = 'sales'\nkey = []\npartition_by = 'shop'\ntime = 'at'";
    format!("{table}\ncolumns = {{ id = 'int', amount = 'decimal(20,2)', {columns} }}")
}

#[derive(Debug, Clone, Copy)]
struct Sale {
    id: i64,
    shop: i64,
    day: Option<Day>,
    amount: Option<i128>,
    note: Option<&'static str>,
    weight: i64,
}

fn sale(id: i64) -> Sale {
    Sale { id, shop: id % 10, day: Some(1), amount: Some(5), note: Some("gift"), weight: 1 }
}

struct Owner(Mutex<ArchivedRows>);

fn state(number: u64) -> Arc<Record> {
    Record { version: Tip::new(1, (number << EMISSION_BITS) + 1), ..record(1, NOW_MS) }.into()
}

impl OwnerReads for Owner {
    /// State 2 has the rows of any request.
    fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        Box::pin(std::future::ready(Ok(SinkRead { record: Some(state(2)), ..SinkRead::default() })))
    }

    fn archive(&self, _: PartitionId, _: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        Box::pin(std::future::ready(Ok(lock(&self.0).clone())))
    }
}

struct Stage {
    world: World,
    owner: Arc<Owner>,
    catalog: Arc<Catalog>,
    table: MetricTable,
    made: AtomicUsize,
}

impl Stage {
    fn new(columns: &str, change: impl FnOnce(&mut Settings)) -> Self {
        let empty = ArchivedRows { record: state(1), files: vec![], waiting: vec![], deleted_keys: Arc::default() };
        let owner = Arc::new(Owner(Mutex::new(empty)));
        let world = World::defined(&definitions(columns), owner.clone(), change);
        let (catalog, table) = (world.catalog.clone(), MetricTable::of_rows(&world.catalog.tables()[0]));
        Self { world, owner, catalog, table, made: AtomicUsize::new(0) }
    }

    fn define(&mut self, definitions: &str) {
        self.catalog = catalog_of(definitions, Calendar::utc()).into();
        self.table = MetricTable::of_rows(&self.catalog.tables()[0]);
    }

    fn reader(&self) -> &BlockReader {
        &self.world.service.reader
    }

    fn add(&self, sales: impl IntoIterator<Item = Sale>) {
        let (table, sales) = (&self.table.metric.table, Vec::from_iter(sales));
        let schema = body_schema(table, true, false);
        let columns = schema.fields().iter().map(|field| -> ArrayRef {
            let sales = sales.iter();
            // The first or the last microsecond of the day.
            let time = |it: &Sale| Some((i64::from(it.day?) + it.id % 2) * 24 * HOUR_US - it.id % 2);
            match (field.name().as_str(), field.data_type()) {
                ("id", _) => Arc::new(Int64Array::from_iter_values(sales.map(|it| it.id))),
                ("shop", DataType::Int64) => Arc::new(Int64Array::from_iter_values(sales.map(|it| it.shop))),
                ("shop", _) => Arc::new(StringArray::from_iter_values(sales.map(|it| it.shop.to_string()))),
                (_, DataType::Date32) => Arc::new(Date32Array::from_iter(sales.map(|it| it.day))),
                ("at", _) => Arc::new(TimestampMicrosecondArray::from_iter(sales.map(time))),
                ("amount", kind) => {
                    Arc::new(Decimal128Array::from_iter(sales.map(|it| it.amount)).with_data_type(kind.clone()))
                }
                (_, DataType::Utf8) => Arc::new(StringArray::from_iter(sales.map(|it| it.note))),
                _ => Arc::new(Int64Array::from_iter_values(sales.map(|it| it.weight))),
            }
        });
        let rows = RecordBatch::try_new(schema.clone(), columns.collect()).expect("its columns");
        lock(&self.owner.0).waiting.push(EncodedRows::encode(table, &rows));
    }

    async fn make(&self, rows: JobRows) {
        let name = format!("sales/1-{}", self.made.fetch_add(1, Ordering::Relaxed)).into();
        let job = FileJob { name, table: "sales".into(), rows, deleted_keys: Arc::default(), first_day: Day::MIN };
        let outcome = file_service::make((&*self.world.cold, HOME), &self.catalog, job, &OffThread).await;
        assert_eq!(outcome.stored, Ok(()));
        lock(&self.owner.0).files.extend(outcome.file.map(|file| file.name));
    }

    async fn flush(&self) {
        let waiting = std::mem::take(&mut lock(&self.owner.0).waiting);
        self.make(JobRows::Waiting(waiting)).await;
    }

    /// Replaces the two oldest files, and removes them from the store.
    async fn merge(&self) {
        let files: Vec<_> = lock(&self.owner.0).files.extract_if(.., |_| true).take(2).collect();
        self.make(JobRows::Files(files.clone())).await;
        self.world.cold.remove_files(HOME, files).await.expect("the store works");
    }

    fn asked(&self) -> AskedRows<'_> {
        let (catalog, table, until) = (&self.catalog, &self.table, instant() + Duration::from_secs(60));
        AskedRows {
            catalog,
            table,
            first_day: None,
            after: None,
            until,
            used_as: ScanUse::Whole,
            counted: &[],
            read_bytes: 0.into(),
        }
    }

    fn key(&self, keys: Option<Vec<Key>>) -> ReadKey {
        ReadKey { table: self.table.id, partition: HOME, keys, days: Day::MIN..=Day::MAX }
    }

    /// An error is the caveat.
    async fn scan(&self, moment: &RowsMoment, columns: &[usize]) -> Result<Vec<RecordBatch>, String> {
        // `boxed` needs a future that may move between threads.
        let scanned = self.reader().scan_rows(&self.asked(), moment, self.key(None), columns).boxed().await;
        let (evidence, batches) = scanned.expect("within the limits");
        let Some(caveat) = evidence.caveat else { return Ok(batches) };
        assert!(batches.is_empty() && evidence.record.is_none());
        Err(caveat.reason.for_operators().into())
    }

    async fn lines(&self, moment: &RowsMoment, columns: &[usize]) -> Vec<String> {
        lines(&self.scan(moment, columns).await.expect("no caveat"))
    }
}

fn lines(batches: &[RecordBatch]) -> Vec<String> {
    let line = |batch: &RecordBatch, row| {
        let values = batch.columns().iter().map(|column| array_value_to_string(column, row).expect("a value"));
        values.collect::<Vec<_>>().join(",")
    };
    let mut lines: Vec<_> = batches.iter().flat_map(|it| (0..it.num_rows()).map(move |row| line(it, row))).collect();
    lines.sort();
    lines
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % end
    }

    /// Rows repeat, and some are removed more often than they were added.
    fn sale(&mut self, earlier: &[Sale], day: Day) -> Sale {
        if !earlier.is_empty() && self.below(2) == 0 {
            return Sale { weight: [-1, -1, -2, 1, 3][self.below(5)], ..earlier[self.below(earlier.len())] };
        }
        Sale {
            shop: self.below(12) as i64 - 2,
            day: (self.below(20) > 0).then(|| day + self.below(2) as Day),
            amount: [None, Some(-7), Some(0), Some(99), Some((1 << 32) - 1)][self.below(5)],
            note: [None, Some("a"), Some("b")][self.below(3)],
            ..sale(self.below(4) as i64)
        }
    }
}

/// By a merge of the whole archive.
async fn live_rows(stage: &Stage, keys: Option<&[Key]>, first_day: Day) -> RecordBatch {
    let (archived, table) = (lock(&stage.owner.0).clone(), &stage.table.metric.table);
    let mut all: Vec<_> = archived.waiting.iter().map(|rows| rows.decode(table).expect("rows")).collect();
    for name in archived.files {
        let file = file_service::read((&*stage.world.cold, HOME), &stage.catalog, (&table.name, name), &OffThread);
        all.push(file.await.expect("rows"));
    }
    let rows = rows_file::merge(table, &all, &archived.deleted_keys).expect("rows");
    let rows = rows_file::from_day(table, &rows, first_day, stage.catalog.calendar()).expect("rows");
    let is_asked = |key| Some(keys.is_none_or(|keys| keys.contains(&key)));
    let asked = rows_file::partition_keys(table, &rows).into_iter().map(is_asked).collect();
    let rows = filter_record_batch(&rows, &asked).expect("rows");
    let weights = rows.column(table.columns.len()).as_primitive::<Int64Type>().values();
    let often = (0..).zip(weights).flat_map(|(row, weight)| (0..*weight).map(move |_| row));
    let rows = take_record_batch(&rows, &UInt32Array::from_iter_values(often)).expect("rows");
    rows.project(&table.columns_of_rows()).expect("its columns")
}

/// Gives the number of rows.
async fn compare(stage: &Stage, dice: &mut Dice, shop: impl Fn(&mut Dice) -> Key) -> usize {
    let used_as = [ScanUse::Stream, ScanUse::Whole][dice.below(2)];
    let asked = AskedRows { used_as, first_day: (dice.below(3) == 0).then(|| dice.below(5) as Day), ..stage.asked() };
    let key = stage.key((dice.below(2) == 0).then(|| (0..dice.below(8)).map(|_| shop(dice)).collect()));
    let rows = &[live_rows(stage, key.keys.as_deref(), asked.first_day.unwrap_or(Day::MIN)).await];
    let scan = async |key, columns: &[usize]| {
        let scanned = stage.reader().scan_rows(&asked, &RowsMoment::default(), key, columns).await.expect("rows");
        assert_eq!((scanned.0.record, scanned.0.caveat), (Some(state(1)), None));
        lines(&scanned.1)
    };
    let columns: Vec<_> = (0..dice.below(5)).map(|_| dice.below(5)).collect();
    assert_eq!(scan(key.clone(), &columns).await, lines(&[rows[0].project(&columns).expect("its columns")]));

    let first = dice.below(8) as Day;
    let days = first..=first + dice.below(3) as Day;
    let mut left_out = lines(rows);
    for line in scan(ReadKey { days: days.clone(), ..key }, &ALL).await {
        left_out.remove(left_out.binary_search(&line).expect("each row is a live one"));
    }
    let is_asked = |line: &&String| days.clone().any(|day| line.starts_with(&format!("1970-01-{:02}", day + 1)));
    assert_eq!(left_out.iter().find(is_asked), None);
    rows[0].num_rows()
}

#[actix_web::test]
async fn a_scan_equals_a_plain_read_in_random_histories_with_any_cache() {
    let mut compared = 0;
    for seed in 0..48 {
        let (has_texts, memory) = (seed % 2 == 0, [0, 6_000, 1 << 20][seed % 3]);
        let columns = if has_texts { "shop = 'text', at = 'date', note = 'text'" } else { PLAIN };
        let stage = Stage::new(columns, |settings| settings.rows_memory = ByteSize(memory));
        let shop = |dice: &mut Dice| Key::readings(&(dice.below(14) as i64 - 3).to_string()).remove(seed % 2);
        let (mut dice, mut history) = (Dice(seed as u64), Vec::new());
        for step in 0..24 {
            let earlier = if dice.below(3) == 0 { &history[..] } else { &[] };
            let sales: Vec<_> = (0..=dice.below(10)).map(|_| dice.sale(earlier, step / 3)).collect();
            history.extend(sales.clone());
            stage.add(sales);
            match dice.below(16) {
                0 => drop(Arc::make_mut(&mut lock(&stage.owner.0).deleted_keys).insert(shop(&mut dice))),
                1..=2 => stage.merge().await,
                3..=10 => stage.flush().await,
                _ => {}
            }
            compared += compare(&stage, &mut dice, shop).await;
            assert!(stage.reader().rows.bytes() <= stage.reader().settings.rows_memory.bytes());
        }
    }
    assert!(compared > 10_000, "{compared}");
}

#[actix_web::test]
async fn a_merchants_texts_are_equal_exactly_if_their_numbers_are_in_random_histories_with_any_cache() {
    const NOTE: usize = 4;
    let mut numbered = 0;
    for seed in 0..24 {
        let stage = Stage::new(PLAIN, |settings| settings.rows_memory = ByteSize([0, 6_000, 1 << 20][seed % 3]));
        let (mut dice, mut history) = (Dice(seed as u64), Vec::new());
        for step in 0..16 {
            let new = (0..=dice.below(10)).map(|_| dice.sale(&history, step / 3));
            let sales: Vec<_> = new.map(|it| Sale { shop: it.shop.rem_euclid(2), ..it }).collect();
            history.extend(sales.clone());
            stage.add(sales);
            match dice.below(8) {
                0 => stage.merge().await,
                1..=4 => stage.flush().await,
                _ => {}
            }
            let key =
                ReadKey { days: dice.below(4) as Day..=9, ..stage.key(Some(vec![Key::int(dice.below(2) as i64)])) };
            let notes = async |counted| {
                let asked = AskedRows { counted, used_as: ScanUse::Stream, ..stage.asked() };
                let scanned = stage.reader().scan_rows(&asked, &RowsMoment::default(), key.clone(), &[NOTE]).await;
                let batches = scanned.expect("rows").1;
                Vec::from_iter(batches.iter().flat_map(|it| (0..it.num_rows()).map(|row| it.column(0).slice(row, 1))))
            };
            let texts = notes(&[]).await;
            let numbers = notes(&[NOTE]).await;
            let first_equal = |all: &[ArrayRef]| {
                let first = |one: &ArrayRef| all.iter().position(|other| one.is_valid(0) && other == one);
                Vec::from_iter(all.iter().map(first))
            };
            assert_eq!(first_equal(&numbers), first_equal(&texts), "seed {seed}, step {step}");
            numbered += numbers.iter().filter(|it| *it.data_type() == DataType::UInt32).count();
            assert!(stage.reader().rows.bytes() <= stage.reader().settings.rows_memory.bytes());
        }
    }
    assert!(numbered > 1_000, "{numbered}");
}

#[actix_web::test]
async fn a_distinct_count_over_numbered_texts_is_that_over_the_texts_also_where_they_are_used_otherwise() {
    let stage = Stage::new(PLAIN, |_| {});
    let shop = shops_at_home().next().expect("some shop is at home");
    let notes = [Some("a"), Some("A"), Some("b"), None, Some("c")];
    for file in 0..3 {
        stage.add((0..20).map(|id| Sale { shop, note: notes[(id + file) as usize % (3 + file as usize)], ..sale(id) }));
        stage.flush().await;
    }
    for (items, rest, expected) in [
        ("count(distinct note)", "", vec!["4"]),
        ("count(distinct note), count(distinct note) filter (where id = 0)", "", vec!["4,3"]),
        ("id, count(distinct note)", "and id < 2 group by 1", vec!["0,3", "1,2"]),
        ("count(distinct note), max(note)", "", vec!["4,c"]),
        ("count(distinct note)", "and note <> 'a'", vec!["3"]),
        ("count(distinct note collate utf8mb4_general_ci)", "", vec!["3"]),
    ] {
        let sql = format!("select {items} from sales where shop = {shop} {rest}");
        assert_eq!(lines(&[stage.world.service.answer(request(&sql)).await.expect(&sql).rows]), expected, "{sql}");
    }
}

fn shops_at_home() -> impl Iterator<Item = i64> {
    (0..).filter(|shop| Key::int(*shop).partition(PARTITIONS) == HOME)
}

#[actix_web::test]
async fn aggregates_that_are_kept_for_segments_equal_those_of_all_rows_in_random_histories_with_any_cache() {
    const QUERIES: [(&str, &str); 5] = [
        (
            "count(*), sum(amount), count(distinct note), count(distinct id), count(distinct id) filter (where amount > 0)",
            "",
        ),
        ("note, count(distinct id), avg(amount), min(at)", "group by 1"),
        ("id, count(distinct note), max(amount)", "and at >= '1970-01-03' group by 1"),
        ("upper(note), max(note), count(amount)", "group by 1"),
        ("count(distinct amount), count(distinct note)", ""),
    ];
    let shops: Vec<_> = shops_at_home().take(3).collect();
    for seed in 0..12 {
        let stage = Stage::new(PLAIN, |settings| settings.rows_memory = ByteSize([0, 30_000, 1 << 20][seed % 3]));
        let (mut dice, mut history) = (Dice(seed as u64), Vec::new());
        for step in 0..16 {
            let new = (0..=dice.below(16)).map(|_| dice.sale(&history, step / 3));
            let sales: Vec<_> = new.collect();
            history.extend(sales.clone());
            stage.add(sales.into_iter().map(|it| Sale { shop: shops[it.shop.rem_euclid(2) as usize], ..it }));
            match dice.below(8) {
                0 => stage.merge().await,
                1..=4 => stage.flush().await,
                _ => {}
            }
            let shop = shops[dice.below(2)];
            for (items, rest) in QUERIES {
                let answer = async |shops: String| {
                    let sql = format!("select {items} from sales where shop in ({shops}) {rest}");
                    lines(&[stage.world.service.answer(request(&sql)).await.expect(&sql).rows])
                };
                // Nothing is kept for two shops, and the last one has no rows.
                let expected = answer(format!("{shop}, {}", shops[2])).await;
                assert_eq!(answer(shop.to_string()).await, expected, "seed {seed}, step {step}: {items}");
            }
        }
    }
}

#[actix_web::test]
async fn a_query_aggregates_again_only_the_files_that_are_new_or_have_lost_a_row() {
    let stage = Stage::new(PLAIN, |_| {});
    let on = |day, id| Sale { shop: 1, day: Some(day), ..sale(id) };
    let sql = "select count(*) from sales";
    let prepared = stage.world.service.plans().prepare(sql).expect("a plan");
    let bound = prepared.bind(&prepared.context(&stage.catalog, 0)).expect("no constants");
    let new_pieces = async || {
        let (asked, key) = (stage.asked(), stage.key(Some(vec![Key::int(1)])));
        let scanned = stage.reader().scan_pieces(&asked, &RowsMoment::default(), key, &[ID], Some(prepared.id)).await;
        let pieces = scanned.expect("rows").1.pieces.into_iter();
        let slots = pieces.filter_map(|it| if let SegmentPiece::New(_, slot) = it { Some(slot) } else { None });
        slots.map(|slot| slot.keep(Execution::new(&prepared.plan, &bound, 0).into_partial().into())).count()
    };
    for day in 1..=3 {
        stage.add((0..4).map(|id| on(day, id)));
        stage.flush().await;
    }
    assert_eq!([new_pieces().await, new_pieces().await], [3, 0]);
    stage.add([Sale { weight: -1, ..on(2, 0) }, on(4, 0), on(4, 1)]);
    assert_eq!([new_pieces().await, new_pieces().await], [2, 0]);
}

#[actix_web::test]
async fn a_table_is_read_at_one_moment_or_with_a_caveat() {
    let (stage, moment) = (Stage::new(PLAIN, |_| {}), RowsMoment::default());
    stage.add([sale(1)]);
    stage.flush().await;
    stage.add([sale(2)]);
    assert_eq!(stage.lines(&moment, &[ID]).await, ["1", "2"]);
    stage.add([Sale { weight: -1, ..sale(1) }, sale(3)]);
    stage.flush().await;
    assert_eq!(stage.lines(&RowsMoment::default(), &[ID]).await, ["2", "3"]);
    assert_eq!(stage.lines(&moment, &[4, ID]).await, ["gift,1", "gift,2"]);
    stage.merge().await;
    assert!(stage.scan(&moment, &ALL).await.is_err_and(|reason| reason.contains("does not have it")));
}

#[actix_web::test]
async fn i11_a_damaged_file_is_named_unless_the_cache_has_its_columns() {
    let stage = Stage::new(PLAIN, |_| {});
    stage.add((0..100).map(sale));
    stage.flush().await;
    let first = stage.scan(&RowsMoment::default(), &[ID]).await.expect("rows");
    let name = lock(&stage.owner.0).files[0].clone();
    stage.world.cold.put_file(HOME, name.clone(), Bytes::from_static(b"other")).await.expect("the store works");
    let second = stage.scan(&RowsMoment::default(), &[ID]).await.expect("rows");
    assert!(Arc::ptr_eq(first[0].column(0), second[0].column(0)), "it is not copied");
    let reason = stage.scan(&RowsMoment::default(), &ALL).await.expect_err("a caveat");
    assert!(reason.contains(&*name) && reason.contains("checksum"), "{reason}");
}

#[actix_web::test]
async fn a_removal_needs_all_columns_only_of_the_files_that_have_its_time() {
    let stage = Stage::new(PLAIN, |_| {});
    let later = Sale { day: Some(5), ..sale(11) };
    for sale in [sale(1), later] {
        stage.add([sale]);
        stage.flush().await;
    }
    assert_eq!(stage.lines(&RowsMoment::default(), &[ID]).await, ["1", "11"]);
    let earlier = lock(&stage.owner.0).files[0].clone();
    stage.world.cold.remove_files(HOME, vec![earlier]).await.expect("the store works");
    stage.add([Sale { weight: -1, ..later }]);
    assert_eq!(stage.lines(&RowsMoment::default(), &[ID]).await, ["1"]);
}

#[actix_web::test]
async fn i6_the_cache_keeps_its_limit_and_drops_what_has_left_the_archive() {
    let stage = Stage::new(PLAIN, |settings| settings.rows_memory = ByteSize(300_000));
    for batches in 1..=10 {
        stage.add((0..3_000).map(|id| sale(id * batches)));
        let rows = stage.scan(&RowsMoment::default(), &ALL).await.expect("rows");
        assert_eq!(rows.iter().map(RecordBatch::num_rows).sum::<usize>(), 3_000 * batches as usize);
        assert!((100_000..=300_000).contains(&stage.reader().rows.bytes()));
    }
    lock(&stage.owner.0).waiting.clear();
    assert_eq!(stage.scan(&RowsMoment::default(), &ALL).await, Ok(Vec::new()));
    assert_eq!(stage.reader().rows.bytes(), 0);
}

#[actix_web::test]
async fn erasure_empties_the_cache_and_a_running_query_does_not_fill_it_again() {
    let (stage, running) = (Stage::new(PLAIN, |_| {}), RowsMoment::default());
    stage.add([sale(1), sale(2)]);
    stage.lines(&running, &ALL).await;
    assert!(stage.reader().rows.bytes() > 0);
    lock(&stage.owner.0).deleted_keys = BTreeSet::from([Key::int(1)]).into();
    stage.world.service.forget_keys(&[Key::int(1)]);
    stage.lines(&running, &ALL).await;
    assert_eq!(stage.reader().rows.bytes(), 0);
    assert_eq!(stage.lines(&RowsMoment::default(), &[ID]).await, ["2"]);
}

#[actix_web::test]
async fn a_removal_finds_its_row_after_columns_were_dropped_and_added() {
    let mut stage = Stage::new(PLAIN, |_| {});
    stage.add([sale(1), sale(2), sale(3), sale(4), Sale { weight: -1, ..sale(4) }]);
    stage.flush().await;
    assert_eq!(stage.lines(&RowsMoment::default(), &[ID]).await, ["1", "2", "3"]);
    let dropped = PLAIN.replace("'text'", "{ type = 'text', dropped = true }");
    let added = format!("{dropped}, more = {{ type = 'text', added = true }}");
    for (columns, removed, last, expected) in [(dropped, 3, 3, &["1,0.05", "2,0.05"][..]), (added, 2, 4, &["1,"])] {
        stage.define(&definitions(&columns));
        stage.add([Sale { weight: -1, note: None, ..sale(removed) }]);
        assert_eq!(stage.lines(&RowsMoment::default(), &[ID, last]).await, expected);
    }
}

#[actix_web::test]
async fn the_scan_limit_counts_the_columns_and_rows_that_a_query_gets() {
    let stage = Stage::new(PLAIN, |settings| settings.scan_limit = ByteSize(15_000));
    stage.add((0..1_000).map(sale));
    let (asked, moment) = (stage.asked(), RowsMoment::default());
    let scan =
        async |keys, columns: &[usize]| stage.reader().scan_rows(&asked, &moment, stage.key(keys), columns).await.err();
    assert_eq!(scan(None, &[ID]).await, None);
    assert_eq!(scan(Some(vec![Key::int(1)]), &ALL).await, None);
    assert_eq!(scan(None, &[ID]).await, Some(QueryError::ScanLimit(15_000)));
}

#[actix_web::test]
async fn a_moment_before_the_rows_of_a_request_is_not_pinned() {
    let (stage, moment, mut token) = (Stage::new(PLAIN, |_| {}), RowsMoment::default(), IngestToken::default());
    token.add(HOME, RowPlace { source: SourceId::push("sales", 1), position: Position(1) });
    let hasty = AskedRows { after: Some(&token), until: instant() + Duration::from_millis(30), ..stage.asked() };
    let early = stage.reader().scan_rows(&hasty, &moment, stage.key(None), &[ID]).await;
    assert!(matches!(early, Err(QueryError::NotVisibleYet { .. })));
    stage.add([sale(1)]);
    lock(&stage.owner.0).record = state(2);
    let asked = AskedRows { after: Some(&token), ..stage.asked() };
    let (_, rows) = stage.reader().scan_rows(&asked, &moment, stage.key(None), &[ID]).await.expect("rows");
    assert_eq!(lines(&rows), ["1"]);
}

#[actix_web::test]
async fn a_scan_without_a_caller_decodes_nothing() {
    let stage = Stage::new(PLAIN, |_| {});
    stage.add([sale(1)]);
    let request =
        ScanRequest::new((&stage.table, &ALL, ScanUse::Whole), stage.key(None), Day::MIN, stage.catalog.calendar());
    let mut scan = PartitionScan::new(request.into(), &lock(&stage.owner.0), &stage.reader().rows.lease());
    assert_eq!(advance(&mut scan, None, usize::MAX, &Weak::new()), Ok(ScanStep::Continue));
    assert_eq!(stage.reader().rows.bytes(), 0);
}

#[actix_web::test]
async fn deleted_keys_and_days_take_nothing_from_a_table_without_owner_and_time() {
    let mut stage = Stage::new(PLAIN, |_| {});
    stage.define("metric = []\n[[table]]\nname = 'sales'\nkey = ['id']\ncolumns = { id = 'int' }");
    stage.add([1, 2].map(|id| Sale { day: None, ..sale(id) }));
    stage.flush().await;
    stage.add([Sale { day: None, weight: -1, ..sale(2) }]);
    lock(&stage.owner.0).deleted_keys = BTreeSet::from([Key::int(1)]).into();
    for keys in [None, Some(vec![Key::int(1), Key::int(2)])] {
        let key = ReadKey { days: 5..=6, ..stage.key(keys) };
        let (_, rows) =
            stage.reader().scan_rows(&stage.asked(), &RowsMoment::default(), key, &[1]).await.expect("rows");
        assert_eq!(lines(&rows), ["1"]);
    }
}

#[actix_web::test]
async fn a_file_of_other_days_or_merchants_is_not_opened() {
    let stage = Stage::new(PLAIN, |_| {});
    stage.add([Sale { day: Some(-2), ..sale(1) }, sale(11), Sale { day: None, ..sale(21) }]);
    stage.flush().await;
    let gone = lock(&stage.owner.0).files.clone();
    assert!(
        gone[0].starts_with("sales/1-0.t3_ffffffebe2289fff_283baebfff.k2_400000000000.crc"),
        "stored names keep their meaning: {gone:?}"
    );
    stage.world.cold.remove_files(HOME, gone).await.expect("the store works");
    stage.add([Sale { day: Some(2), ..sale(2) }]);
    let scan = async |shop: Option<i64>, days| {
        let key = ReadKey { days, ..stage.key(shop.map(|shop| vec![Key::int(shop)])) };
        let scanned = stage.reader().scan_rows(&stage.asked(), &RowsMoment::default(), key, &[ID]).await.expect("rows");
        scanned.0.caveat.is_none().then(|| lines(&scanned.1).concat())
    };
    assert_eq!(scan(None, 2..=Day::MAX).await.as_deref(), Some("2"));
    assert_eq!(scan(Some(2), Day::MIN..=Day::MAX).await.as_deref(), Some("2"));
    assert_eq!(scan(None, Day::MIN..=-3).await.as_deref(), Some(""));
    assert_eq!([scan(None, 1..=2).await, scan(Some(1), Day::MIN..=-2).await], [None, None]);
    lock(&stage.owner.0).files = vec!["sales/1-0.crc0a1b2c3d.parquet".into()];
    assert_eq!(scan(Some(2), 2..=2).await, None, "the name of an earlier release tells nothing");
}

#[actix_web::test]
async fn a_scan_that_begins_after_the_deadline_blames_no_tier() {
    let stage = Stage::new(PLAIN, |_| {});
    let moment = RowsMoment::default();
    let pin = lock(&moment.pins).entry(HOME).or_default().clone();
    // Another scan that never ends holds the pin.
    let mut endless = pin.get_or_init(std::future::pending).boxed();
    assert!((&mut endless).now_or_never().is_none());
    let asked = AskedRows { until: instant(), ..stage.asked() };
    let (evidence, _) = stage.reader().scan_rows(&asked, &moment, stage.key(None), &ALL).await.expect("a caveat");
    assert_eq!(evidence.caveat.expect("it lacks rows").reason.for_operators(), NO_TIME_LEFT);
}
