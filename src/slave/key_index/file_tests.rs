//! The forms of the key index's files, and what a long history of them costs.

use arrow::array::{BooleanArray, Date32Array, Decimal128Array, Float64Array};

use super::*;
use crate::files::run::RunFile;
use crate::key_index::packed_rows::{RowPacker, RowUnpacker};
use crate::key_index::row_key::{KeyColumns, hash};
use holdfast_tiers::archive::key_filter::KeyFilter;

/// A file and its entry in a snapshot as they were written in December 2026, in hexadecimal digits.
const SAMPLE: &str = include_str!("file_sample.txt");

fn table_of_all_types(more: &str) -> Table {
    let columns = "id = 'int', at = 'timestamp', a = 'decimal(28,2)', b = 'double', c = 'date', d = 'bool', e = 'text'";
    let config = format!("name = 't'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = {{ {columns}{more} }}");
    Table::new(&toml::from_str(&config).expect("a table")).expect("it is consistent")
}

fn rows_of_all_types(table: &Table, values: &[Option<i128>]) -> RecordBatch {
    fn each<T, A: FromIterator<Option<T>>>(values: &[Option<i128>], convert: fn(i128) -> T) -> A {
        values.iter().map(|value| value.map(convert)).collect()
    }
    let ones = Arc::new(Int64Array::from_value(1, values.len()));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(0..values.len() as i64)),
        Arc::new(each::<_, TimestampMicrosecondArray>(values, |it| it as i64)),
        Arc::new(each::<_, Decimal128Array>(values, |it| it).with_precision_and_scale(28, 2).expect("it is valid")),
        Arc::new(each::<_, Float64Array>(values, |it| f64::from_bits(it as u64))),
        Arc::new(each::<_, Date32Array>(values, |it| it as i32)),
        Arc::new(each::<_, BooleanArray>(values, |it| it < 0)),
        Arc::new(each::<_, StringArray>(values, |it| "ä".repeat(it as usize % 4))),
        ones.clone(),
        ones,
    ];
    RecordBatch::try_new(latest_schema(table), columns).expect("columns of the table")
}

proptest! {
    #[test]
    fn packed_rows_come_back_as_they_were(values in prop::collection::vec(any::<Option<i128>>(), 4..40), shift in 0..128, from in 0usize..4) {
        let (table, values) = (table_of_all_types(""), Vec::from_iter(values.iter().map(|it| it.map(|it| it >> shift))));
        let rows = rows_of_all_types(&table, &values).slice(from, values.len() - from);
        let bytes = RowPacker::default().encode(&rows);
        prop_assert_eq!(RowUnpacker::default().decode(&table, &bytes), Ok(rows.clone()));
        let wider = table_of_all_types(", f = { type = 'text', added = true }");
        let mut read = RowUnpacker::default().decode(&wider, &bytes).expect("it is whole");
        prop_assert_eq!(read.remove_column(7).null_count(), rows.num_rows());
        prop_assert_eq!(read, rows);
    }
}

#[test]
fn i11_a_stored_file_is_read_and_any_damaged_byte_is_noticed() {
    let table = table_of_all_types("");
    let rows = rows_of_all_types(&table, &[Some(-7), None, Some(3 << 70)]);
    let (file, bytes) = LatestFile::encode(&table, "t/1-1-0.latest".into(), &rows);
    let now: String = codec::encode(&(file, &bytes[..])).iter().map(|byte| format!("{byte:02x}")).collect();
    let byte = |at: usize| u8::from_str_radix(&SAMPLE[at * 2..][..2], 16).expect("two digits");
    let stored = codec::decode("sample", &Vec::from_iter((0..SAMPLE.len() / 2).map(byte)));
    let (file, bytes): (LatestFile, Vec<u8>) = stored.unwrap_or_else(|_| panic!("as it is written now: {now}"));
    assert_eq!(file.decode(&table, &bytes.clone().into()), Ok(vec![rows]));
    let passes_backup = |bytes: &[u8]| codec::are_sealed(bytes, &file.seals());
    assert!(passes_backup(&bytes));
    for at in 0..bytes.len() {
        for damaged in [bytes[..at].to_vec(), [&bytes[..at], &[bytes[at] ^ 8], &bytes[at + 1..]].concat()] {
            assert!(!passes_backup(&damaged) && file.decode(&table, &damaged.into()).is_err(), "at {at}");
        }
    }
}

/// Fifty rows whose keys grow with the number. No odd shop has one.
fn growing(number: i64) -> Vec<Row> {
    (number * 50..number * 50 + 50).map(|shop| (0, shop * 2, None, 1, 1)).collect()
}

impl World {
    fn with_runs(count: i64) -> Self {
        let mut world = Self::new();
        for number in 0..count {
            world.count(&growing(number), number * 100);
            world.make_runs(&Arc::default());
        }
        world
    }

    fn files(&self) -> impl Iterator<Item = &Arc<LatestFile>> {
        self.key_index.tables["orders"].tree.runs().iter().flat_map(|run| &run.files)
    }

    fn indexes(&self) -> usize {
        self.files().filter(|file| file.index.is_some()).count()
    }
}

#[test]
fn i6_keys_that_grow_leave_their_filters_in_files_that_merges_keep() {
    let mut world = World::with_runs(100);
    assert!(world.key_index.tables["orders"].tree.runs().len() < 12);
    assert_eq!((world.files().count(), world.indexes()), (100, 4));
    assert_eq!(world.key_index.files().next().map(|name| &**name), Some("orders/1-1-0.latest"));
    world.restart();
    assert_eq!(world.indexes(), 1);
    world.count(&Vec::from_iter((0..100).flat_map(growing)), 20_000);
    assert_eq!((world.numbers(), world.indexes()), ([0, 0, 0, 5_000, 0, 0], 100));
    world.key_index.limit_indexes(1_000);
    assert_eq!(world.indexes(), 2);
}

#[test]
fn i12_without_the_store_only_a_new_key_whose_filter_is_not_in_memory_waits() {
    let (mut world, new) = (World::with_runs(10), |shop| (0, shop, None, 1, 1));
    world.restart();
    world.count(&[new(101)], 2_000);
    world.store.is_away = true;
    world.count(&[-1, 103, 951, 5_001].map(new), 2_100);
    assert_eq!(world.numbers(), [4, 0, 0, 0, 0, 0]);
    world.count(&[new(301)], 2_200);
    assert_eq!((world.counted.len(), world.key_index.missing().count()), (505, 1));
    world.recover();
    assert_eq!((world.counted.len(), world.key_index.missing().count()), (506, 0));
}

#[test]
fn i10_a_merge_does_not_bring_back_a_file_that_was_declared_lost_meanwhile() {
    let mut world = World::with_runs(4);
    let job = world.key_index.jobs(100, 3_000, (&mut world.names, &Arc::default())).remove(0);
    let made = now(run_service::make(&world.store.access(PARTITION, &world.catalog), job.clone()));
    world.key_index.lose("orders/1-2-0.latest");
    assert!(world.key_index.on_made(100, &job.name, made, BACKOFF).is_empty());
    assert_eq!(world.files().count(), 3);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    #[test]
    fn merges_that_keep_some_files_lose_no_key(ranges in prop::collection::vec((0i64..3_000, 20i64..140), 20..50)) {
        let batch = |((from, count), number)| ((from..from + count).map(|shop| (0, shop, None, number, 1)).collect(), number * 1_000);
        let (mut world, batches): (_, Vec<(Vec<Row>, i64)>) = (World::new(), ranges.into_iter().zip(0..).map(batch).collect());
        for (rows, arrival) in batches.iter().chain(&batches) {
            world.count(rows, *arrival);
            world.make_runs(&Arc::default());
        }
        prop_assert_eq!(&world.counted, &truth(&batches));
    }
}

#[test]
fn a_file_of_an_earlier_release_is_read_and_then_written_again_with_its_index() {
    let mut world = World::new();
    world.count(&growing(0), 0);
    let (table, name) = (world.table(), "orders/0-1-0.latest");
    let rows = world.key_index.tables["orders"].sorted_recent(&table);
    let (keys, mut bytes) = (KeyColumns::of(&table, &rows).all(50), encode_rows(&rows, Compression::Lz4));
    codec::seal(&mut bytes);
    let filter = KeyFilter::new((0..50).map(|row| hash(keys.get(row))));
    let file = (name, 50u32, vec![(keys.get(0), 0u32)], keys.get(49), bytes.len() as u32, filter);
    now(world.store.put_file(PARTITION, name.into(), bytes.into())).expect("it is in memory");
    let recent = encode_rows(&rows.slice(0, 0), Compression::Lz4);
    let saved = codec::encode(&vec![("orders", recent, vec![(vec![file], 0u32)], None::<String>)]);
    let saved = KeyIndexSnapshot::of_earlier(codec::decode("index", &saved).expect("it is whole"));
    world.key_index =
        KeyIndex::restore(&world.catalog, (saved, Default::default(), Default::default())).expect("whole").0;
    for (indexes, rows) in [(1, 0..5), (0, 5..50)] {
        world.key_index.limit_indexes(0);
        world.restart();
        assert_eq!(world.indexes(), indexes);
        world.count(&growing(0)[rows.clone()], 100);
        assert_eq!(world.numbers(), [0, 0, 0, rows.len() as u64, 0, 0]);
        world.make_runs(&Arc::default());
    }
}

#[test]
fn ascending_keys_need_no_memory_of_their_own_until_one_comes_again() {
    let mut world = World::new();
    [2, 0, 1].into_iter().for_each(|number| world.count(&growing(number), number * 100));
    let bytes = world.key_index.bytes();
    // They are on their way into a run. The first row is older than the one there, the second is new.
    let job = world.key_index.jobs(100, 3_000, (&mut world.names, &Arc::default())).remove(0);
    world.count(&[(0, 298, None, 2, 1), (0, 300, None, 2, 1)], 247);
    assert_eq!(world.numbers(), [1, 0, 0, 0, 1, 0]);
    assert!(world.key_index.bytes() > bytes * 2, "{bytes}");
    let made = now(run_service::make(&world.store.access(PARTITION, &world.catalog), job.clone()));
    world.key_index.on_made(100, &job.name, made, BACKOFF);
    world.count(&Vec::from_iter((0..3).flat_map(growing)), 1_000);
    assert_eq!(world.numbers(), [0, 0, 0, 150, 0, 0]);
}

#[test]
fn a_lookup_outlasts_a_new_run_unless_that_has_one_of_its_keys() {
    for (written, outcome) in [(1, Some(LookupFor::DeferredRows)), (0, None)] {
        let mut world = World::with_runs(2);
        let table = world.table();
        let mut wanted = WantedRows { table: table.name.clone(), ..WantedRows::default() };
        let mut upsert = UpsertBatch::new(&table, &batch(&table, &growing(0), 500, None)).expect("it is whole");
        world.key_index.find_unread(&mut upsert, &mut wanted);
        world.count(&growing(written), 1_000);
        let wanted = world.key_index.begin_lookup(wanted, LookupFor::DeferredRows);
        world.make_runs(&Arc::default());
        assert_eq!(world.key_index.on_found(100, &table, (&wanted, &FoundRows::default()), BACKOFF), outcome);
    }
}

#[test]
fn a_key_of_two_ints_is_the_same_alone_and_among_all() {
    let config = "name = 't'\nkey = ['id']\npartition_by = 'shop'\ntime = 'at'\ncolumns = { id = 'int', shop = 'int', at = 'date' }";
    let table = Table::new(&toml::from_str(config).expect("a table")).expect("it is consistent");
    let ints = |values: [i64; 2]| Arc::new(Int64Array::from(values.to_vec())) as ArrayRef;
    let rows = RecordBatch::try_from_iter([("id", ints([-3, 1 << 40])), ("shop", ints([7, -1]))]).expect("two rows");
    let (columns, mut key) = (KeyColumns::of(&table, &rows), Vec::new());
    for row in 0..2 {
        columns.write(row, &mut key);
        assert_eq!(columns.all(2).get(row), key);
    }
}
