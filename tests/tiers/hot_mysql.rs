//! The hot tier in MySQL or MariaDB: the suite of sinks, what other programs read there, and failures of the server.
//!
//! Invariant: the tests use a real server. Without one they are skipped with a message.

use std::cell::Cell;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use futures::FutureExt;
use holdfast::model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{Key, KeyValue, PartitionId, Tip};
use holdfast::model::quality::Record;
use holdfast::model::rows::{Compression, decode_rows, encode_rows};
use holdfast::model::units::{ByteSize, Millis};
use holdfast::runtime::clock::Clock;
use holdfast::runtime::secret::Secret;
use holdfast::tiers::hot::mysql::MysqlHot;
use holdfast::tiers::hot::mysql_settings::Settings;
use holdfast::tiers::mysql_connector::MysqlPassword;
use holdfast::tiers::mysql_pool::MysqlError;
use holdfast::tiers::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};
use mysql_async::prelude::Queryable;

use crate::metric_rows::{DAY_US, GMV, Metric, PLAIN, catalog, gmv, metric, rows};
use crate::services::address::Address;
use crate::services::database::Kind;
use crate::services::eventually;
use crate::services::mariadb::MariaDb;
use crate::sink::{record, suite};
use crate::{P0, P1, PARTITIONS, patches, tip, wait};

fn settings(url: String) -> Settings {
    Settings {
        url,
        tls: false,
        tls_roots: None,
        keep_days: 0,
        deadline: Millis(5_000),
        migration: Millis(60_000),
        write_connections: 4,
        read_connections: 4,
        waiting: 1_000,
        statement: ByteSize(1 << 20),
        row_memory: ByteSize(64 << 20),
        read_limit: ByteSize(256 << 20),
        deadlock_retries: 5,
        idle: Millis(30_000),
    }
}

fn connect(server: &MariaDb, database: &str, catalog: &Catalog) -> Result<MysqlHot, MysqlError> {
    connect_as(settings(server.url_of("root", database)), None, catalog)
}

fn connect_as(settings: Settings, password: Option<&str>, catalog: &Catalog) -> Result<MysqlHot, MysqlError> {
    let password = password.map(|text| MysqlPassword::read(&Secret::Text(text.into()), Path::new("")).unwrap());
    wait(MysqlHot::connect(settings, password, PARTITIONS, catalog, Clock::System))
}

/// Adapts the suite, whose blocks are arbitrary bytes, to a database of rows: each block becomes a metric's rows with
/// pieces of the bytes as texts.
struct AsRows {
    hot: MysqlHot,
    /// The suite's table id, the real one, and its schema.
    tables: HashMap<MetricTableId, (MetricTableId, SchemaRef)>,
}

const PIECE: usize = 20_000;

impl AsRows {
    fn catalog() -> Catalog {
        let select = ["max(note) as content"];
        let metrics = [("seven", "orders"), ("eight", "orders"), ("six", "shops")];
        catalog(&metrics.map(|(name, table)| metric(name, table, "piece", &select)).concat())
    }

    fn new(hot: MysqlHot, catalog: &Catalog) -> Self {
        let table = |(id, name): (u64, &str)| {
            let table = catalog.metric_table(name).unwrap();
            (MetricTableId(id), (table.id, table.schema.clone()))
        };
        Self { hot, tables: [(6, "six_day"), (7, "seven_day"), (8, "eight_day")].map(table).into() }
    }

    fn key(&self, key: &BlockKey) -> BlockKey {
        BlockKey { table: self.tables[&key.table].0, ..key.clone() }
    }

    fn block(&self, key: &BlockKey, block: &StoredBlock) -> StoredBlock {
        let pieces: Vec<String> = match block.rows.is_empty() {
            true => vec![String::new()],
            false => {
                block.rows.chunks(PIECE).map(|bytes| bytes.iter().map(|byte| char::from(*byte)).collect()).collect()
            }
        };
        let len = pieces.len();
        let keys: ArrayRef = match key.key.value() {
            KeyValue::Int(value) => Arc::new(Int64Array::from(vec![value; len])),
            KeyValue::Text(value) => Arc::new(StringArray::from(vec![value; len])),
        };
        let columns: Vec<ArrayRef> = vec![
            Arc::new(TimestampMicrosecondArray::from(vec![i64::from(key.day) * DAY_US; len])),
            keys,
            Arc::new(Int64Array::from_iter_values(0..len as i64)),
            Arc::new(StringArray::from(pieces)),
        ];
        let rows = RecordBatch::try_new(self.tables[&key.table].1.clone(), columns).unwrap();
        StoredBlock { version: block.version, rows: Bytes::from(encode_rows(&rows, Compression::Plain)) }
    }

    fn bytes(&self, table: MetricTableId, block: &StoredBlock) -> StoredBlock {
        let rows = decode_rows(&self.tables[&table].1, &block.rows).unwrap();
        let pieces = rows.column(3).as_string::<i32>().iter().flat_map(|piece| piece.unwrap().chars());
        StoredBlock { version: block.version, rows: pieces.map(|piece| piece as u8).collect::<Vec<_>>().into() }
    }
}

impl Sink for AsRows {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.hot.head(partition)
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        let blocks = write.blocks.iter().map(|(key, block)| (self.key(key), self.block(key, block))).collect();
        let remove = write.remove.iter().map(|key| self.key(key)).collect();
        self.hot.write(partition, SinkWrite { blocks, remove, ..write })
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        async move {
            let table = query.table;
            let read = self.hot.read(partition, SinkQuery { table: self.tables[&table].0, ..query }).await?;
            let back = |(key, block): (BlockKey, StoredBlock)| (BlockKey { table, ..key }, self.bytes(table, &block));
            Ok(SinkRead { blocks: read.blocks.into_iter().map(back).collect(), ..read })
        }
        .boxed()
    }
}

#[test]
fn a_serving_database_of_any_version_passes_the_suite_of_sinks() {
    for kind in Kind::ALL {
        // Out of the box, MySQL 5.7 takes no statement with a row as long as some of the suite's.
        let Some(server) = kind.start_if_installed(&["--max-allowed-packet=64M"]) else { continue };
        let (catalog, count) = (AsRows::catalog(), Cell::new(0));
        suite(&|| {
            count.set(count.get() + 1);
            let hot = connect(&server, &format!("suite_{}", count.get()), &catalog);
            Arc::new(AsRows::new(hot.unwrap_or_else(|error| panic!("{kind:?}: {error}")), &catalog))
        });
        patches::suite(&connect(&server, "patches", &patches::catalog()).unwrap());
    }
}

fn put(expect: Tip, to: Tip, base: Tip, blocks: Vec<(BlockKey, StoredBlock)>) -> SinkWrite {
    let record = Record { base, ..record(to) };
    SinkWrite { expect, tip: to, blocks, record: Some(record), ..SinkWrite::default() }
}

fn read(hot: &MysqlHot, catalog: &Catalog, days: std::ops::RangeInclusive<Day>) -> Result<SinkRead, TierError> {
    let table = catalog.metric_table("gmv_day").unwrap().id;
    wait(hot.read(P0, SinkQuery { table, keys: None, days }))
}

fn unavailable<T>(result: Result<T, TierError>) -> String {
    match result {
        Err(TierError::Unavailable { tier: "hot", reason }) => reason,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("it was done"),
    }
}

#[test]
fn unchanged_rows_survive_when_the_same_owner_writes_all_blocks_again() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "again", &catalog).unwrap();
    let block = |key, version| rows(&catalog, 20_000, key, version, &[Metric { channel: None, ..PLAIN }, PLAIN]);
    let (first, second) = (tip(1, 1), tip(1, 2));
    wait(hot.write(P0, put(Tip::default(), first, first, vec![block(7, first), block(8, first)]))).unwrap();
    wait(hot.write(P0, SinkWrite { begins_base: true, ..put(first, second, second, vec![block(7, second)]) })).unwrap();
    let blocks = || read(&hot, &catalog, 20_000..=20_000).unwrap().blocks;
    eventually("the obsolete block is deleted", Duration::from_secs(20), || blocks().len() == 1);
    assert_eq!(blocks(), [block(7, second)]);
}

#[test]
fn other_programs_read_plain_columns_and_holdfast_reads_exact_blocks() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "plain", &catalog).unwrap();
    let long = "ж".repeat(70_000);
    let odd = "it's \\ \0 \"x\"\n%_ 🦀";
    let version = tip(1, 1);
    // In the order in which slaves sort rows: nulls first, texts by their bytes.
    let many = [
        Metric { channel: None, gmv: None, ..PLAIN },
        Metric { channel: Some(""), gmv: Some(-5), ..PLAIN },
        Metric { channel: Some("WEB"), gmv: Some(i128::MAX), rate: Some(f64::NAN), ..PLAIN },
        Metric { channel: Some("web"), note: Some(odd), rate: Some(0.1 + 0.2), ..PLAIN },
        Metric { channel: Some("web "), note: Some(&long), rate: Some(-0.0), ..PLAIN },
        Metric { channel: Some(&long), rate: Some(f64::MIN_POSITIVE), orders: i64::MIN, ..PLAIN },
        Metric { channel: Some("é"), gmv: Some(10_i128.pow(38) - 1), rate: Some(f64::MAX), ..PLAIN },
    ];
    let mut many = many.to_vec();
    many.sort_by_key(|row| row.channel.map(str::to_owned));
    // SQL has no days before the year 1.
    let blocks = vec![
        rows(&catalog, -800_000, 7, version, &[PLAIN]),
        rows(&catalog, 20_000, i64::MIN, version, &[PLAIN]),
        rows(&catalog, 20_000, 7, version, &many),
        rows(&catalog, 20_001, 7, version, &[PLAIN]),
    ];
    wait(hot.write(P0, put(Tip::default(), version, version, blocks.clone()))).unwrap();
    let found = read(&hot, &catalog, Day::MIN..=Day::MAX).unwrap();
    assert!(found.blocks == blocks, "the blocks are what they were, byte by byte");

    let seen = server.sql(
        "select window_start, merchant_id, channel, orders, gmv, rate from plain.gmv_day \
         where merchant_id = 7 and window_start = '2024-10-04' and channel in ('web', '') order by channel",
    );
    assert_eq!(
        seen,
        "2024-10-04 00:00:00.000000\t7\t\t1\t-0.05\tNULL\n2024-10-04 00:00:00.000000\t7\tweb\t1\t12.50\t0.30000000000000004\n"
    );
    // Different texts stay different, whatever the server's collation, even if only a trailing space differs.
    assert_eq!(server.sql("select count(distinct channel) from plain.gmv_day where holdfast_day = 20000"), "6\n");
    let exact = "select count(*) from plain.gmv_day where holdfast_exact is not null";
    assert_eq!(server.sql(exact), "4\n", "the window before the servers' years, NaN, the long texts");
    let comments = server.sql("select column_name, column_type, column_comment from information_schema.columns where table_schema = 'plain' and table_name = 'gmv_day'");
    for line in ["gmv\tdecimal(38,2)\tsum of values of orders", "window_start\tdatetime(6)\tstart of the day, UTC"] {
        assert!(comments.contains(line), "{line} in:\n{comments}");
    }
    assert!(wait(hot.usage()).unwrap().disk_bytes > 0);
}

#[test]
fn groups_that_vanish_from_a_block_vanish_from_the_table() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "grouped", &catalog).unwrap();
    let web = PLAIN;
    let app = Metric { channel: Some("app"), ..PLAIN };
    let none = Metric { channel: None, ..PLAIN };
    let mut at = Tip::default();
    let (only_web, only_app) = ([web.clone()], [app.clone()]);
    let rounds: [&[Metric<'_>]; 5] =
        [&[none.clone(), app, web.clone()], &only_web, &[none.clone(), web], &only_app, &[none]];
    for (round, kept) in rounds.into_iter().enumerate() {
        let to = tip(1, round as u64 + 1);
        let blocks = vec![rows(&catalog, 5, 1, to, kept), rows(&catalog, 5, 2, to, &only_web)];
        wait(hot.write(P0, put(at, to, tip(1, 1), blocks.clone()))).unwrap();
        assert_eq!(read(&hot, &catalog, 5..=5).unwrap().blocks, blocks);
        let count = server.sql("select count(*) from grouped.gmv_day where merchant_id = 1");
        assert_eq!(count.trim(), kept.len().to_string());
        at = to;
    }
}

#[test]
fn only_changed_rows_of_a_block_are_written_again() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "differing", &catalog).unwrap();
    let app = Metric { channel: Some("app"), ..PLAIN };
    let more = Metric { orders: 2, ..app.clone() };
    let tv = Metric { channel: Some("tv"), ..PLAIN };
    let write = |hot: &MysqlHot, from: Tip, to: Tip, base: Tip, kept: &[Metric<'_>]| {
        let blocks = vec![rows(&catalog, 20_000, 1, to, kept)];
        wait(hot.write(P0, put(from, to, base, blocks.clone()))).unwrap();
        assert_eq!(read(hot, &catalog, 20_000..=20_000).unwrap().blocks, blocks, "whatever was written, all is read");
        let shown = server
            .sql("select channel, orders, holdfast_epoch, holdfast_number from differing.gmv_day order by channel");
        shown.lines().map(|line| line.replace('\t', " ")).collect::<Vec<_>>()
    };
    let base = tip(1, 1);
    let all = [app.clone(), tv.clone(), PLAIN];
    assert_eq!(write(&hot, Tip::default(), base, base, &all), ["app 1 1 1", "tv 1 1 1", "web 1 1 1"]);
    let changed = [more.clone(), tv, PLAIN];
    assert_eq!(write(&hot, tip(1, 1), tip(1, 2), base, &changed), ["app 2 1 2", "tv 1 1 1", "web 1 1 1"]);
    let gone = [more.clone(), PLAIN];
    assert_eq!(
        write(&hot, tip(1, 2), tip(1, 3), base, &gone),
        ["app 2 1 3", "web 1 1 1"],
        "one says that the block is newer"
    );
    // Another process has written in between, so the rows differ from what this one remembers.
    let other = connect(&server, "differing", &catalog).unwrap();
    let theirs = [app.clone(), PLAIN];
    assert_eq!(write(&other, tip(1, 3), tip(2, 1), tip(2, 1), &theirs), ["app 1 2 1", "web 1 2 1"]);
    assert_eq!(write(&hot, tip(2, 1), tip(3, 1), tip(3, 1), &gone), ["app 2 3 1", "web 1 3 1"]);
    assert_eq!(write(&hot, tip(3, 1), tip(3, 2), tip(3, 1), &theirs), ["app 1 3 2", "web 1 3 1"]);
    // A new owner will write next.
    wait(hot.head(P0)).unwrap();
    assert_eq!(write(&hot, tip(3, 2), tip(3, 3), tip(3, 3), &theirs), ["app 1 3 3", "web 1 3 3"]);
    // Rows of expired days may be deleted, so their blocks are always written completely.
    let settings = Settings { keep_days: 8, ..settings(server.url_of("root", "differing")) };
    let forgetful = connect_as(settings, None, &catalog).unwrap();
    assert_eq!(write(&forgetful, tip(3, 3), tip(4, 1), tip(4, 1), &gone), ["app 2 4 1", "web 1 4 1"]);
    assert_eq!(write(&forgetful, tip(4, 1), tip(4, 2), tip(4, 1), &gone), ["app 2 4 2", "web 1 4 2"]);
}

#[test]
fn rows_of_an_earlier_owner_are_deleted_once_the_new_one_has_written_everything() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "owners", &catalog).unwrap();
    let count = || server.sql("select count(*) from owners.gmv_day").trim().to_owned();
    let blocks =
        |keys: std::ops::Range<i64>, version| keys.map(|key| rows(&catalog, 5, key, version, &[PLAIN])).collect();
    wait(hot.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), blocks(0..50, tip(1, 1))))).unwrap();
    // An owner without complete state leaves old rows in place.
    wait(hot.write(P0, put(tip(1, 1), tip(2, 1), Tip::default(), blocks(0..1, tip(2, 1))))).unwrap();
    wait(hot.write(P0, put(tip(2, 1), tip(3, 1), tip(3, 1), blocks(0..20, tip(3, 1))))).unwrap();
    let mut seen = read(&hot, &catalog, 5..=5).unwrap();
    seen.drop_superseded();
    assert_eq!(seen.blocks.len(), 20, "for readers of holdfast they are gone at once");
    eventually("the rows go", Duration::from_secs(10), || count() == "20");
    assert_eq!(read(&hot, &catalog, 5..=5).unwrap().blocks.len(), 20);
}

#[test]
fn rows_of_an_earlier_owner_are_deleted_although_the_first_attempt_fails() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let settings = Settings { deadline: Millis(1_000), ..settings(server.url_of("root", "held")) };
    let hot = connect_as(settings, None, &catalog).unwrap();
    let blocks =
        |keys: std::ops::Range<i64>, version| keys.map(|key| rows(&catalog, 5, key, version, &[PLAIN])).collect();
    let patient = connect(&server, "held", &catalog).unwrap();
    wait(patient.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), blocks(0..50, tip(1, 1))))).unwrap();
    // Another connection locks the last row for longer than a call's time limit, and only that row.
    let held = "set session transaction isolation level read committed; start transaction; \
                select * from held.gmv_day where merchant_id = 49 for update; \
                select get_lock('held', 0), sleep(3); rollback";
    thread::scope(|scope| {
        scope.spawn(|| server.sql(held));
        eventually("the row is held", Duration::from_secs(10), || {
            server.sql("select is_used_lock('held') is not null").trim() == "1"
        });
        eventually("it is written", Duration::from_secs(10), || {
            // An attempt that timed out may have succeeded.
            let written = wait(hot.write(P0, put(tip(1, 1), tip(2, 1), tip(2, 1), blocks(0..20, tip(2, 1)))));
            written.is_ok() || written == Err(TierError::Moved { tier: "hot", found: tip(2, 1) })
        });
    });
    eventually("the rows go", Duration::from_secs(20), || {
        server.sql("select count(*) from held.gmv_day").trim() == "20"
    });
}

#[test]
fn expired_days_are_deleted_and_reads_show_it() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let today = 20_000;
    let clock = Clock::manual((i64::from(today) * DAY_US + DAY_US / 2) / 1_000);
    let settings = Settings { keep_days: 8, ..settings(server.url_of("root", "kept")) };
    let hot = wait(MysqlHot::connect(settings, None, PARTITIONS, &catalog, clock.clone())).unwrap();
    let blocks =
        |version| (today - 20..=today).map(|day| rows(&catalog, day, 1, version, &[PLAIN])).collect::<Vec<_>>();
    wait(hot.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), blocks(tip(1, 1))))).unwrap();
    assert!(!read(&hot, &catalog, Day::MIN..=today).unwrap().is_incomplete());
    assert_eq!(wait(hot.clean()).unwrap(), 12);
    assert_eq!(wait(hot.clean()).unwrap(), 0);
    for (from, incomplete) in [(today - 8, false), (today - 9, true), (Day::MIN, true)] {
        let found = read(&hot, &catalog, from..=today).unwrap();
        assert_eq!((found.blocks.len(), found.is_incomplete()), (9, incomplete), "from {from}");
    }
    let of_old = read(&hot, &catalog, today - 20..=today - 15).unwrap();
    assert_eq!(of_old.absent, (today - 20..=today - 9).into(), "it says where the kept days begin");
    let table = catalog.metric_table("gmv_day").unwrap().id;
    let elsewhere = wait(hot.read(P1, SinkQuery { table, keys: None, days: 0..=today })).unwrap();
    assert!(!elsewhere.is_incomplete(), "nothing went there");
    clock.advance(86_400_000);
    assert_eq!(wait(hot.clean()).unwrap(), 1);
}

#[test]
fn new_columns_are_added_and_other_changes_are_refused_with_what_to_do() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let first = gmv(&GMV[..2]);
    let hot = connect(&server, "grows", &first).unwrap();
    wait(hot.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), vec![]))).unwrap();
    server.sql("insert into grows.gmv_day (window_start, merchant_id, channel, orders, gmv, holdfast_partition, holdfast_day, holdfast_row, holdfast_definition, holdfast_epoch, holdfast_number) values ('2024-10-04', 1, 'web', 1, 1, 0, 20000, 5, 99, 1, 1)");
    // A new column and a new metric: old rows do not fit the new definition.
    let more = metric("gmv", "orders", "channel", &GMV) + &metric("notes", "orders", "channel", &["max(note) as note"]);
    let more = catalog(&more);
    let hot = connect(&server, "grows", &more).unwrap();
    assert_eq!(read(&hot, &more, 0..=30_000).unwrap().blocks, []);
    let blocks = vec![rows(&more, 20_000, 1, tip(2, 1), &[PLAIN])];
    // Results of the other metrics stay valid.
    wait(hot.write(P0, put(tip(1, 1), tip(2, 1), tip(2, 1), blocks.clone()))).unwrap();
    assert_eq!(read(&hot, &more, 0..=30_000).unwrap().blocks, blocks);
    eventually("the old row goes", Duration::from_secs(10), || {
        server.sql("select count(*) from grows.gmv_day") == "1\n"
    });
    assert_eq!(server.sql("select count(*) from grows.notes_day"), "0\n");
    // Fewer columns are accepted.
    connect(&server, "grows", &first).unwrap();

    let refused = |catalog: &Catalog, partitions, words: &[&str]| {
        let url = server.url_of("root", "grows");
        let error = wait(MysqlHot::connect(settings(url), None, partitions, catalog, Clock::System)).unwrap_err();
        assert!(!error.is_retryable());
        words.iter().for_each(|word| assert!(error.to_string().contains(word), "{word} in: {error}"));
    };
    let retyped = gmv(&["count(*) as orders", "count(distinct amount) as gmv"]);
    refused(
        &retyped,
        PARTITIONS,
        &["column gmv is decimal(38,2)", "bigint", "alter table `gmv_day` drop column `gmv`"],
    );
    refused(&first, 64, &["created with 4 partitions", "another database"]);
    let of_text = catalog(&metric("gmv", "shops", "piece", &["count(*) as orders"]));
    refused(&of_text, PARTITIONS, &["no column", "rename"]);
    server.sql("create table grows.strange_day (id int)");
    refused(&catalog(&metric("strange", "orders", "channel", &GMV)), PARTITIONS, &["strange_day", "not holdfast's"]);
    server.sql("alter table grows.gmv_day drop primary key, add primary key (holdfast_row)");
    refused(&first, PARTITIONS, &["primary key is (holdfast_row)", "drop table `gmv_day`"]);
}

#[test]
fn a_user_without_privileges_is_told_which_are_missing() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    server.sql("create user teller@'127.0.0.1' identified by 'word'");
    let url = server.url_of("teller", "holdfast");
    let refused = |password| connect_as(settings(url.clone()), password, &catalog).unwrap_err();
    for (password, words) in [(Some("wrong"), "Access denied"), (None, "Access denied")] {
        let error = refused(password);
        assert!(error.to_string().contains(words) && !error.is_retryable(), "{error}");
    }
    for rights in ["select", "select, create", "select, create, insert", "select, create, insert, update"] {
        server.sql(&format!("grant {rights} on holdfast.* to teller@'127.0.0.1'"));
        let error = refused(Some("word"));
        let said = error.to_string();
        assert!(
            said.contains("command denied") && said.contains("grant select, insert") && !error.is_retryable(),
            "{said}"
        );
    }
    server.sql("grant delete, alter, index on holdfast.* to teller@'127.0.0.1'");
    let hot = connect_as(settings(url), Some("word"), &catalog).unwrap();

    // A server that becomes read-only is a temporary error.
    let block = |version| vec![rows(&catalog, 1, 1, version, &[PLAIN])];
    wait(hot.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), block(tip(1, 1))))).unwrap();
    server.sql("set global read_only = 1");
    let next = put(tip(1, 1), tip(1, 2), tip(1, 1), block(tip(1, 2)));
    let reason = unavailable(wait(hot.write(P0, next.clone())));
    assert!(reason.contains("read-only") || reason.contains("read only"), "{reason}");
    assert_eq!(read(&hot, &catalog, 0..=9).unwrap().blocks, block(tip(1, 1)), "it still reads");
    server.sql("set global read_only = 0");
    wait(hot.write(P0, next)).unwrap();
}

#[test]
fn with_tls_the_connection_is_encrypted_and_the_certificate_checked() {
    if !crate::services::is_there("mariadb", MariaDb::installed()) {
        return;
    }
    let folder = tempfile::TempDir::new().unwrap();
    let file = |name: &str, text: String| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name)
    };
    let made = || rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let (server_key, other_key) = (made(), made());
    let roots = file("cert.pem", server_key.cert.pem());
    let key = file("key.pem", server_key.signing_key.serialize_pem());
    let others = file("other.pem", other_key.cert.pem());
    let option = |name: &str, path: &std::path::Path| format!("--{name}={}", path.display());
    let server = MariaDb::start_with(&[&option("ssl-cert", &roots), &option("ssl-key", &key)]);
    server.sql("create user teller@'127.0.0.1' require ssl; grant all on holdfast.* to teller@'127.0.0.1'");
    let catalog = gmv(&GMV);
    let attempt = |tls, tls_roots: Option<&std::path::Path>| {
        let plain = settings(server.url_of("teller", "holdfast"));
        let settings = Settings { tls, tls_roots: tls_roots.map(Into::into), ..plain };
        connect_as(settings, None, &catalog).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(attempt(true, Some(&roots)), Ok(()));
    assert!(attempt(false, None).unwrap_err().contains("Access denied"));
    for roots in [None, Some(&*others)] {
        let error = attempt(true, roots).unwrap_err();
        assert!(error.to_lowercase().contains("certificate"), "{error}");
    }
}

/// Users whom `read_only` holds back, unlike root.
const TELLER: &str = "create user teller@'127.0.0.1'; grant all on holdfast.* to teller@'127.0.0.1'";

#[test]
fn a_server_that_has_become_read_only_is_left_for_the_one_that_the_address_leads_to() {
    let Some(old) = MariaDb::start_if_installed() else { return };
    let new = MariaDb::start();
    for server in [&old, &new] {
        server.sql(TELLER);
    }
    let address = Address::of(old.port());
    let catalog = gmv(&GMV);
    let url = format!("mysql://teller@127.0.0.1:{}/holdfast", address.port());
    let hot = connect_as(settings(url), None, &catalog).unwrap();
    let block = |version| vec![rows(&catalog, 1, 1, version, &[PLAIN])];
    wait(hot.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), block(tip(1, 1))))).unwrap();

    old.sql("set global read_only = 1");
    let next = put(tip(1, 1), tip(1, 2), tip(1, 1), block(tip(1, 2)));
    let reason = unavailable(wait(hot.write(P0, next.clone())));
    assert!(reason.contains("read-only"), "{reason}");
    let table = catalog.metric_table("gmv_day").unwrap().id;
    let probe = || wait(hot.read(P0, SinkQuery { table, keys: Some(Vec::new()), days: 0..=0 }));
    let reason = unavailable(probe());
    assert!(reason.contains("read-only"), "a probe shows it: {reason}");

    // The new one is empty, and so the next write shows which server it came to.
    address.lead_to(new.port());
    assert_eq!(wait(hot.write(P0, next)), Err(TierError::Moved { tier: "hot", found: Tip::default() }));
    wait(hot.write(P0, put(Tip::default(), tip(2, 1), tip(2, 1), block(tip(2, 1))))).unwrap();
    assert_eq!(probe().unwrap().record.unwrap().version, tip(2, 1));
    assert_eq!(read(&hot, &catalog, 0..=9).unwrap().blocks, block(tip(2, 1)));
    assert_eq!(new.sql("select count(*) from holdfast.gmv_day"), "1\n");
}

#[test]
fn a_certificate_that_names_no_host_is_refused_with_what_to_change() {
    if !crate::services::is_there("mariadb", MariaDb::installed()) {
        return;
    }
    let folder = tempfile::TempDir::new().unwrap();
    let made = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
    let files = [("cert.pem", made.cert.pem()), ("key.pem", made.signing_key.serialize_pem())];
    let [cert, key] = files.map(|(name, text)| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name)
    });
    let server =
        MariaDb::start_with(&[&format!("--ssl-cert={}", cert.display()), &format!("--ssl-key={}", key.display())]);
    let settings = Settings { tls: true, tls_roots: Some(cert), ..settings(server.url()) };
    let error = connect_as(settings, None, &gmv(&GMV)).unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("subjectAltName for 127.0.0.1"), "{error}");
}

#[test]
fn a_killed_server_keeps_every_acknowledged_write_and_no_partial_one() {
    let Some(mut server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = Arc::new(connect(&server, "killed", &catalog).unwrap());
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writer = {
        let (hot, stop, acknowledged, catalog) = (hot.clone(), stop.clone(), acknowledged.clone(), catalog.clone());
        thread::spawn(move || {
            let mut at = Tip::default();
            while !stop.load(Ordering::Acquire) {
                let to = tip(1, at.number + 1);
                let blocks = (0..40).map(|key| rows(&catalog, 5, key, to, &[PLAIN])).collect();
                match wait(hot.write(P0, put(at, to, tip(1, 1), blocks))) {
                    Ok(()) => {
                        at = to;
                        acknowledged.store(to.number, Ordering::Release);
                    }
                    // The answer was lost. The partition's head shows whether the write was stored.
                    Err(TierError::Moved { found, .. }) => {
                        assert!(found == to || found == at, "{found}, after {at} and {to}");
                        at = found;
                    }
                    Err(error) => {
                        assert!(error.is_retryable(), "{error}");
                        if let Ok(head) = wait(hot.head(P0)) {
                            assert!(head.tip == to || head.tip == at, "{}, after {at} and {to}", head.tip);
                            at = head.tip;
                        }
                    }
                }
            }
        })
    };
    for round in 0..4 {
        let before = acknowledged.load(Ordering::Acquire);
        eventually("writes go on", Duration::from_secs(20), || acknowledged.load(Ordering::Acquire) > before + 10);
        thread::sleep(Duration::from_millis(3 * round));
        server.kill();
        let acknowledged = acknowledged.load(Ordering::Acquire);
        unavailable(read(&hot, &catalog, 0..=9));
        server.start_again();
        let found = read(&hot, &catalog, 0..=9).unwrap();
        let version = found.record.as_ref().unwrap().version;
        assert!(version.number >= acknowledged, "{version} after {acknowledged}");
        assert_eq!(found.blocks.len(), 40);
        assert!(found.blocks.iter().all(|(_, block)| block.version == version), "one emission's rows");
    }
    stop.store(true, Ordering::Release);
    writer.join().unwrap();
}

#[test]
fn a_paused_server_is_unavailable_within_the_deadline_and_works_again_later() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let mut settings = settings(server.url_of("root", "still"));
    settings.deadline = Millis(500);
    settings.waiting = 20;
    let hot = connect_as(settings, None, &catalog).unwrap();
    let patient = connect(&server, "still", &catalog).unwrap();
    let block = |version| vec![rows(&catalog, 1, 1, version, &[PLAIN])];
    wait(patient.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), block(tip(1, 1))))).unwrap();
    let next = put(tip(1, 1), tip(1, 2), tip(1, 1), block(tip(1, 2)));
    for _ in 0..2 {
        server.stop();
        // More calls than connections and waiting places.
        let begun = Instant::now();
        let reads = futures::future::join_all((0..60).map(|_| hot.head(P1)));
        let writes = futures::future::join_all((0..3).map(|_| hot.write(P0, next.clone())));
        let (reads, writes) = wait(futures::future::join(reads, writes));
        let is_busy = |read: &Result<_, _>| matches!(read, Err(TierError::Busy { tier: "hot", .. }));
        let (busy, late): (Vec<_>, Vec<_>) = reads.into_iter().partition(is_busy);
        assert!(!busy.is_empty() && !late.is_empty(), "{} of 60 found no place", busy.len());
        late.into_iter().map(unavailable).for_each(drop);
        writes.into_iter().map(unavailable).for_each(drop);
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
        server.cont();
        eventually("it works again", Duration::from_secs(10), || wait(hot.head(P1)).is_ok());
    }
    // Writes sent before the pause may have been stored since.
    eventually("the place is free", Duration::from_secs(10), || match wait(hot.write(P0, next.clone())) {
        Ok(()) | Err(TierError::Moved { .. }) => true,
        Err(error) => {
            assert!(error.is_retryable(), "{error}");
            false
        }
    });
    assert_eq!(read(&patient, &catalog, 0..=9).unwrap().blocks, block(tip(1, 2)));
}

#[test]
fn a_read_in_several_statements_is_consistent() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "many", &catalog).unwrap();
    let blocks = vec![rows(&catalog, 1, 1, tip(4, 1), &[PLAIN]), rows(&catalog, 1, 1_400, tip(4, 1), &[PLAIN])];
    wait(hot.write(P0, put(Tip::default(), tip(4, 1), tip(4, 1), blocks.clone()))).unwrap();
    let table = catalog.metric_table("gmv_day").unwrap().id;
    for most in [2, 11, 1_000, 1_500] {
        let query = SinkQuery { table, keys: Some((1..most).map(Key::int).collect()), days: 0..=9 };
        let found = wait(hot.read(P0, query)).unwrap();
        assert!(found.record.is_some());
        assert_eq!(found.blocks, blocks[..if most > 1_400 { 2 } else { 1 }], "{most}");
    }
}

#[test]
fn a_metric_may_have_columns_named_like_holdfasts_own() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&["count(*) as record", "sum(amount) as kept_from"]);
    let hot = connect(&server, "names", &catalog).unwrap();
    assert_eq!(read(&hot, &catalog, 0..=9), Ok(SinkRead::default()));
}

#[test]
fn calls_that_wait_for_the_check_of_the_tables_go_on_together() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let settings = Settings { deadline: Millis(20_000), ..settings(server.url_of("root", "together")) };
    let hot = MysqlHot::open(settings, None, PARTITIONS, &catalog, Clock::System).unwrap();
    let begun = Instant::now();
    let all = wait(futures::future::join_all((0..64).map(|_| hot.head(P0))));
    assert!(all.iter().all(Result::is_ok), "{all:?}");
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
}

#[test]
fn a_server_that_returns_empty_is_filled_again() {
    let Some(mut server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = connect(&server, "fresh", &catalog).unwrap();
    let block = |version| vec![rows(&catalog, 1, 1, version, &[PLAIN])];
    wait(hot.write(P0, put(Tip::default(), tip(4, 1), tip(4, 1), block(tip(4, 1))))).unwrap();
    server.wipe();
    let next = put(tip(4, 1), tip(4, 2), tip(4, 1), block(tip(4, 2)));
    let error = wait(hot.write(P0, next)).unwrap_err();
    assert_eq!(error, TierError::Moved { tier: "hot", found: Tip::default() });
    assert_eq!(read(&hot, &catalog, 0..=9).unwrap(), SinkRead::default());
    wait(hot.write(P0, put(Tip::default(), tip(4, 3), tip(4, 3), block(tip(4, 3))))).unwrap();
    assert_eq!(read(&hot, &catalog, 0..=9).unwrap().blocks, block(tip(4, 3)));
    server.sql("drop table fresh.gmv_day");
    assert_eq!(
        read(&hot, &catalog, 0..=9).unwrap(),
        SinkRead::default(),
        "what somebody dropped is not known to be empty"
    );
    let error = wait(hot.write(P0, put(tip(4, 3), tip(4, 4), tip(4, 3), vec![]))).unwrap_err();
    assert_eq!(error, TierError::Moved { tier: "hot", found: Tip::default() }, "its owner says all again");
}

#[test]
fn a_server_without_free_connections_is_unavailable_until_it_has_one() {
    if !crate::services::is_there("mariadb", MariaDb::installed()) {
        return;
    }
    // The server keeps one more connection for administrators, who connect as root.
    let server = MariaDb::start_with(&["--max-connections=10"]);
    let catalog = gmv(&GMV);
    server.sql("create user teller@'127.0.0.1'; grant all on holdfast.* to teller@'127.0.0.1'");
    let hot = connect_as(settings(server.url_of("teller", "holdfast")), None, &catalog).unwrap();
    let others: Vec<mysql_async::Conn> = on_shared_runtime(async {
        let opts = mysql_async::Opts::from_url(&server.url_of("teller", "holdfast")).unwrap();
        let mut others = Vec::new();
        while let Ok(conn) = mysql_async::Conn::new(opts.clone()).await {
            others.push(conn);
        }
        others
    });
    assert!(others.len() >= 5);
    // The pool has one connection for one call at a time; the other calls get none.
    let answers = wait(futures::future::join_all((0..4).map(|_| hot.head(P0))));
    let refused: Vec<String> = answers.into_iter().filter(Result::is_err).map(unavailable).collect();
    assert!(refused.iter().any(|reason| reason.contains("Too many connections")), "{refused:?}");
    on_shared_runtime(async {
        for conn in others {
            let _ = conn.disconnect().await;
        }
    });
    eventually("there are connections again", Duration::from_secs(10), || {
        wait(futures::future::join_all((0..4).map(|_| hot.head(P0)))).iter().all(Result::is_ok)
    });
}

/// Awaits a future on the runtime of all tests, which also runs the tests' own connections.
fn on_shared_runtime<T>(future: impl Future<Output = T>) -> T {
    wait(future)
}

#[test]
fn a_write_is_retried_after_a_deadlock() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let hot = Arc::new(connect(&server, "deadlock", &catalog).unwrap());
    let blocks = |version| (0..3).map(|key| rows(&catalog, 1, key, version, &[PLAIN])).collect::<Vec<_>>();
    wait(hot.write(P0, put(Tip::default(), tip(1, 1), tip(1, 1), blocks(tip(1, 1))))).unwrap();
    server.sql("create table deadlock.heavy (id int primary key, filler varchar(100))");
    // Another transaction locks the rows. Once a write has locked the head and waits for the rows, that transaction
    // asks for the head. It has changed more than the write, so the server aborts the write.
    let opts = mysql_async::Opts::from_url(&server.url_of("root", "deadlock")).unwrap();
    let mut other = on_shared_runtime(mysql_async::Conn::new(opts)).unwrap();
    let mut run = |statement: &str| on_shared_runtime(other.query_drop(statement)).unwrap();
    run("start transaction");
    run("insert into heavy select seq, repeat('x', 100) from seq_1_to_2000");
    run("select count(*) from gmv_day for update");
    thread::scope(|scope| {
        let write = scope.spawn(|| wait(hot.write(P0, put(tip(1, 1), tip(1, 2), tip(1, 1), blocks(tip(1, 2))))));
        eventually("the write waits for the rows", Duration::from_secs(20), || {
            server.sql("show global status like 'Innodb_row_lock_current_waits'").trim().ends_with("\t1")
        });
        run("select holdfast_epoch from holdfast_place where holdfast_partition = 0 for update");
        run("commit");
        write.join().unwrap().unwrap();
    });
    let deadlocks = server.sql("show global status like 'Innodb_deadlocks'");
    assert!(deadlocks.trim().ends_with('1'), "there was one: {deadlocks}");
    assert_eq!(read(&hot, &catalog, 0..=9).unwrap().blocks, blocks(tip(1, 2)));
}

#[test]
fn records_of_idle_partitions_share_a_statement_and_are_refused_one_by_one() {
    if !crate::services::is_there("mariadb", MariaDb::installed()) {
        return;
    }
    let (server, catalog) = (MariaDb::start_with(&[]), gmv(&GMV));
    let hot = connect(&server, "idle", &catalog).unwrap();
    let both = |expect, to| {
        let write = |partition| hot.write(partition, put(expect, to, tip(1, 1), Vec::new()));
        wait(futures::future::join(write(P0), write(P1)))
    };
    let updates = || -> u64 {
        server.sql("show global status like 'Com_update'").split_whitespace().last().unwrap().parse().unwrap()
    };
    assert!(matches!(both(Tip::default(), tip(1, 1)), (Ok(()), Ok(()))));
    let before = updates();
    (1..11).for_each(|number| assert!(matches!(both(tip(1, number), tip(1, number + 1)), (Ok(()), Ok(())))));
    assert!(updates() - before < 20);
    server.sql("update idle.holdfast_place set holdfast_epoch = 2 where holdfast_partition = 1");
    assert!(matches!(both(tip(1, 11), tip(1, 12)), (Ok(()), Err(TierError::Fenced { .. }))));
    let versions = [P0, P1].map(|partition| wait(hot.head(partition)).unwrap().record.unwrap().0);
    assert_eq!(versions, [tip(1, 12), tip(1, 11)]);
    assert!(both(tip(1, 12), tip(1, 13)).0.is_ok());
    server.sql("update idle.holdfast_place set holdfast_number = 12 where holdfast_partition = 0");
    assert!(matches!(both(tip(1, 13), tip(1, 14)).0, Err(TierError::Moved { .. })), "a write was lost");
}

#[test]
fn a_full_server_is_unavailable_and_keeps_complete_data() {
    if !crate::services::is_there("mariadb", MariaDb::installed()) {
        return;
    }
    let room = "--innodb-data-file-path=ibdata1:12M:autoextend:max:24M";
    let server = MariaDb::start_with(&["--innodb-file-per-table=0", room]);
    let catalog = gmv(&GMV);
    let hot = connect(&server, "full", &catalog).unwrap();
    let note = "x".repeat(200);
    let channels: Vec<String> = (0..500).map(|channel| format!("{channel:05}")).collect();
    let row = |channel| Metric { channel: Some(channel), note: Some(&note), ..PLAIN };
    let many: Vec<Metric<'_>> = channels.iter().map(|channel| row(channel.as_str())).collect();
    let mut at = Tip::default();
    let reason = loop {
        let to = tip(1, at.number + 1);
        let blocks = (0..10).map(|key| rows(&catalog, to.number as Day, key, to, &many)).collect();
        match wait(hot.write(P0, put(at, to, tip(1, 1), blocks))) {
            Ok(()) => at = to,
            error => break unavailable(error),
        }
        assert!(at.number < 100, "it is never full");
    };
    assert!(reason.contains("full"), "{reason}");
    let found = read(&hot, &catalog, 0..=200).unwrap();
    assert_eq!(found.record.unwrap().version, at);
    assert_eq!(found.blocks.len() as u64, 10 * at.number);
}

#[test]
fn only_one_of_two_owners_can_write() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    let catalog = gmv(&GMV);
    let one = connect(&server, "two", &catalog).unwrap();
    let two = connect(&server, "two", &catalog).unwrap();
    let mut at = Tip::default();
    for round in 1..=40_u64 {
        let to = |epoch: u64| tip(round * 10 + epoch, 1);
        let write = |epoch| put(at, to(epoch), to(epoch), vec![rows(&catalog, 1, 1, to(epoch), &[PLAIN])]);
        let both = futures::future::join(one.write(P0, write(1)), two.write(P0, write(2)));
        at = match wait(both) {
            (Ok(()), Err(TierError::Moved { found, .. })) if found == to(1) => to(1),
            (Err(TierError::Fenced { found, .. }), Ok(())) if found == to(2) => to(2),
            other => panic!("{other:?}"),
        };
        let found = read(&two, &catalog, 0..=9).unwrap();
        assert_eq!((found.record.unwrap().version, found.blocks[0].1.version), (at, at));
    }
}
