//! A database, an in-memory mq, a capture between them, and the sum of all changes in mq.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use holdfast::capture::capture_service::{self, CaptureHandle, CaptureParts, CaptureReport};
use holdfast::capture::checkpoint::memory::MemoryCheckpoints;
use holdfast::capture::settings::Settings;
use holdfast::capture::source_settings::{SourceKind, SourceSettings, captured_tables};
use holdfast::model::applied::{Applied, NewPart};
use holdfast::model::batch::Batch;
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, SourceId};
use holdfast::model::position::{FULL_SPAN, Position};
use holdfast::model::rows::{POSITION, WEIGHT, body_schema, decode_rows};
use holdfast::model::schema::{Table, TableConfig};
use holdfast::model::units::Millis;
use holdfast::model::unreadable::as_unreadable;
use holdfast::model::window::Calendar;
use holdfast::rpc::message::DirectGates;
use holdfast::runtime::clock::Clock;
use holdfast::runtime::metrics::Metrics;
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::memory::MemoryMq;
use tokio::sync::watch;

use crate::gates::MemoryGates;
use crate::services::{self, mariadb::MariaDb};

pub const PARTITIONS: u16 = 4;
/// Time limit for anything that works, on a busy machine.
pub const LONG: Duration = Duration::from_secs(90);

/// Every kind of column.
pub const ALL_KINDS: &str = "name = 'kinds'\nkey = ['id']\npartition_by = 'shop'\ntime = 'at'\n\
    columns = { id = 'int', shop = 'int', big = 'int', amount = 'decimal(14,4)', whole = 'decimal(20,0)', f = 'double', d = 'double',\n\
    name = 'text', old = 'text', choice = 'text', some = 'text', flag = 'bool', bits = 'int', yr = 'int', day = 'date', at = 'timestamp',\n\
    local = 'timestamp', span = 'text', doc = 'text' }";

pub const CREATE_KINDS: &str = "create table shop.kinds (id int unsigned not null auto_increment primary key, junk varbinary(300), \
    shop smallint not null, big bigint unsigned, amount decimal(12,4), whole decimal(20,0), f float, d double, name varchar(300), \
    old varchar(20) character set latin1, choice enum('a','b''c','größe'), some set('x','y','z'), flag tinyint(1), bits bit(12), \
    yr year, day date, at timestamp(6) null default null, local datetime(3), span time(2), doc json, more mediumtext) \
    character set utf8mb4";

/// The columns as the text that `text` makes of them, in their order.
pub const SELECT_KINDS: &str = "set time_zone='+00:00'; select concat_ws('|', id, shop, ifnull(big,'-'), ifnull(amount,'-'), \
    ifnull(whole,'-'), ifnull(f,'-'), ifnull(d,'-'), ifnull(name,'-'), ifnull(old,'-'), ifnull(choice,'-'), ifnull(some,'-'), \
    ifnull(flag<>0,'-'), ifnull(bits+0,'-'), ifnull(yr+0,'-'), ifnull(datediff(day,'1970-01-01'),'-'), \
    ifnull(timestampdiff(microsecond,'1970-01-01',at),'-'), ifnull(timestampdiff(microsecond,'1970-01-01',local),'-'), \
    ifnull(trim(trailing '.00' from span),'-'), ifnull(doc,'-')) from shop.kinds";

pub struct Setup {
    pub server: MariaDb,
    pub mq: Arc<MemoryMq>,
    /// Without gates, batches wait for mq.
    pub gates: Option<Arc<MemoryGates>>,
    pub checkpoints: Arc<MemoryCheckpoints>,
    configs: Vec<TableConfig>,
    catalog: Catalog,
    pub source: SourceSettings,
    pub settings: Settings,
    epoch: u64,
    /// Of every owner that was started, for messages.
    reports: Vec<watch::Receiver<CaptureReport>>,
}

pub fn quick() -> Settings {
    Settings {
        flush: Millis(10),
        heartbeat: Millis(50),
        save: Millis(30),
        batch_rows: 500,
        retry_first: Millis(20),
        retry_most: Millis(300),
        server_heartbeat: Millis(300),
        silence: Millis(3_000),
        ..Settings::defaults()
    }
}

impl Setup {
    pub fn new(server: MariaDb, table: &str, create: &str) -> Self {
        let configs = vec![toml::from_str::<TableConfig>(table).expect("a table")];
        let catalog = catalog(&configs);
        server.sql(create);
        let table = catalog.tables()[0].clone();
        let source = SourceSettings {
            name: "db".into(),
            kind: SourceKind::Mysql,
            url: server.url(),
            tls: false,
            tls_roots: None,
            tables: vec![format!("shop.{}", table.name)],
            snapshot: true,
            password: None,
            server_id: Some(77),
            into: None,
            publication: None,
            slot: None,
            datetime_zone: None,
            zero_dates: None,
            kafka: None,
            dropped: false,
        };
        let mq = Arc::new(MemoryMq::new(PARTITIONS));
        Self {
            server,
            mq,
            gates: None,
            checkpoints: Arc::default(),
            configs,
            catalog,
            source,
            settings: quick(),
            epoch: 0,
            reports: Vec::new(),
        }
    }

    /// One more table of the same source.
    pub fn and(mut self, table: &str, create: &str) -> Self {
        self.server.sql(create);
        self.configs.push(toml::from_str(table).expect("a table"));
        self.catalog = catalog(&self.configs);
        self.source.tables = self.configs.iter().map(|table| format!("shop.{}", table.name)).collect();
        self
    }

    /// The first table gets another definition.
    pub fn redefine(&mut self, table: &str) {
        self.configs[0] = toml::from_str(table).expect("a table");
        self.catalog = catalog(&self.configs);
    }

    /// The last owner's epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Starts a new owner of the source.
    pub fn start(&mut self) -> CaptureHandle {
        self.start_at(self.server.url())
    }

    pub fn start_at(&mut self, url: String) -> CaptureHandle {
        self.epoch += 1;
        let capture = capture_service::start(CaptureParts {
            cluster: Arc::default(),
            source: SourceSettings { url, ..self.source.clone() },
            password: None,
            tables: captured_tables(&self.source, &self.catalog).expect("its tables are known"),
            settings: Arc::new(self.settings.clone()),
            partitions: PARTITIONS,
            epoch: self.epoch,
            mq: self.mq.clone(),
            gates: self.gates.clone().map(|gates| gates as Arc<dyn DirectGates>),
            checkpoints: self.checkpoints.clone(),
            clock: Clock::System,
            metrics: Metrics::default(),
            known_zones: BTreeMap::new(),
            known: Default::default(),
            beside: Default::default(),
            counted: None,
            join_folder: None,
        });
        self.reports.push(capture.reports());
        capture
    }

    /// Everything in mq, counted as slaves do: rows as text, with the sum of their weights. Rows with unreadable values are
    /// the text `UNREADABLE`.
    pub async fn counted(&self) -> (BTreeMap<String, i64>, Vec<Applied>) {
        let (mut sums, mut all) = (BTreeMap::new(), Vec::new());
        for partition in (0..PARTITIONS).map(PartitionId) {
            let mut counted: BTreeMap<&str, Counted> = BTreeMap::new();
            let passed = self.gates.as_ref().map(|gates| gates.held(partition)).unwrap_or_default();
            // While mq is down, the gates' batches count.
            let read = self.mq.read(partition, 0, usize::MAX).await.unwrap_or_default();
            for batch in passed.into_iter().chain(read.batches.into_iter().map(|(_, batch)| batch)) {
                let table = self.catalog.tables().iter().find(|table| table.name == batch.header.table);
                let table = table.expect("it is one of the source");
                counted.entry(&table.name).or_default().add(table, &batch);
            }
            for Counted { applied, sums: rows } in counted.into_values() {
                rows.into_iter().for_each(|(row, sum)| *sums.entry(row).or_insert(0) += sum);
                all.push(applied);
            }
        }
        sums.retain(|_, sum| *sum != 0);
        (sums, all)
    }

    /// Kills the server while it writes a transaction with four rows of `kinds` to its log, and starts it again. Four
    /// other rows are committed.
    pub async fn crash_within_four_rows(&mut self) {
        let from = self.server.log_end();
        self.server.sql("insert into shop.kinds (shop) values (1), (2), (3), (4)");
        self.equals(SELECT_KINDS).await;
        self.server.kill();
        self.server.tear_log(from);
        self.server.start_again();
    }

    /// The oldest watermark of all partitions in mq.
    pub async fn as_of_ms(&self) -> i64 {
        let mut oldest = i64::MAX;
        for partition in (0..PARTITIONS).map(PartitionId) {
            let read = self.mq.read(partition, 0, usize::MAX).await.expect("mq is up");
            let newest = read.batches.iter().filter_map(|(_, batch)| batch.header.time.watermark_ms()).max();
            oldest = oldest.min(newest.unwrap_or(0));
        }
        oldest
    }

    /// Waits until what is counted equals the database, without gaps, and with a watermark after now.
    pub async fn equals(&self, select: &str) {
        let mut expected: BTreeMap<String, i64> = BTreeMap::new();
        for line in self.server.sql(select).lines() {
            *expected.entry(line.to_owned()).or_default() += 1;
        }
        let begun = Instant::now();
        loop {
            let counting = Instant::now();
            let (counted, applied) = self.counted().await;
            if counted == expected && applied.iter().all(Applied::is_gapless) {
                return;
            }
            if begun.elapsed() > LONG {
                let missing: Vec<_> =
                    expected.iter().filter(|(row, count)| counted.get(*row) != Some(count)).take(5).collect();
                let surplus: Vec<_> =
                    counted.iter().filter(|(row, count)| expected.get(*row) != Some(count)).take(5).collect();
                let gaps: Vec<_> = applied.iter().flat_map(|applied| applied.gaps()).take(4).collect();
                let reports: Vec<CaptureReport> = self.reports.iter().map(|report| report.borrow().clone()).collect();
                panic!("missing {missing:#?}\nsurplus {surplus:#?}\ngaps {gaps:?}\nreports {reports:#?}");
            }
            // Captures run on this thread, and a count of a long mq takes seconds.
            tokio::time::sleep(Duration::from_millis(20) + counting.elapsed()).await;
        }
    }
}

fn catalog(tables: &[TableConfig]) -> Catalog {
    Catalog::new(tables, &[], Calendar::new("UTC").expect("a zone")).expect("it is consistent")
}

pub const UNREADABLE: &str = "unreadable";

/// What is counted of one partition.
#[derive(Default)]
struct Counted {
    applied: Applied,
    sums: BTreeMap<String, i64>,
}

impl Counted {
    fn add(&mut self, table: &Table, batch: &Batch) {
        let header = &batch.header;
        let (stream, generation) = header.source.captured().expect("a captured stream");
        let newest = self.applied.newest_generation(stream).unwrap_or(0);
        if generation < newest {
            return;
        }
        if generation > newest {
            // The table was read again: nothing of before counts, and nothing of it is missing.
            self.sums.clear();
            let old: Vec<SourceId> = self.applied.iter().map(|(source, _)| source.clone()).collect();
            old.iter().for_each(|source| self.applied.add(source, FULL_SPAN, 0));
        }
        let new = match self.applied.admit(&header.source, header.span) {
            NewPart::None => Vec::new(),
            NewPart::All => vec![header.span],
            NewPart::Some(spans) => spans,
        };
        self.applied.add(&header.source, header.span, 0);
        if header.rows == 0 {
            return;
        }
        if header.schema != table.fingerprint {
            // Later the table got more columns, and was read again.
            return assert!(table.has_rows(header.schema));
        }
        let rows =
            decode_rows(&body_schema(table, header.weighted, header.positioned), &batch.body).expect("whole rows");
        let weights = rows.column_by_name(WEIGHT).expect("weights").as_primitive::<Int64Type>().clone();
        let positions = rows.column_by_name(POSITION).expect("positions").as_primitive::<Decimal128Type>().clone();
        for row in 0..rows.num_rows() {
            let position = Position(positions.value(row) as u128);
            assert!(header.span.contains(position), "rows lie in their span");
            if new.iter().any(|span| span.contains(position)) {
                let weight = weights.value(row);
                let (name, weight) = match as_unreadable(weight) {
                    Some(weight) => (UNREADABLE.to_owned(), weight),
                    None => (text(&rows, table.columns.len(), row), weight),
                };
                *self.sums.entry(name).or_insert(0) += weight;
            }
        }
    }
}

fn text(rows: &arrow::array::RecordBatch, columns: usize, row: usize) -> String {
    let cell = |column: &arrow::array::ArrayRef| {
        if column.is_null(row) {
            return "-".to_owned();
        }
        if let Some(values) = column.as_primitive_opt::<Int64Type>() {
            values.value(row).to_string()
        } else if let Some(values) = column.as_primitive_opt::<Decimal128Type>() {
            values.value_as_string(row)
        } else if let Some(values) = column.as_primitive_opt::<Float64Type>() {
            values.value(row).to_string()
        } else if let Some(values) = column.as_primitive_opt::<TimestampMicrosecondType>() {
            values.value(row).to_string()
        } else if let Some(values) = column.as_primitive_opt::<Date32Type>() {
            values.value(row).to_string()
        } else if let Some(values) = column.as_boolean_opt() {
            u8::from(values.value(row)).to_string()
        } else {
            column.as_string::<i32>().value(row).to_owned()
        }
    };
    rows.columns()[..columns].iter().map(cell).collect::<Vec<_>>().join("|")
}

/// `None`, with a message, if MariaDB is not installed.
pub fn start_if_installed(options: &[&str]) -> Option<MariaDb> {
    services::is_there("mariadb", MariaDb::installed()).then(|| MariaDb::start_with(options))
}

/// Waits until the source's report satisfies a condition.
pub async fn until(handle: &CaptureHandle, what: &str, is_so: impl Fn(&CaptureReport) -> bool) -> CaptureReport {
    let mut reports = handle.reports();
    let waiting = tokio::time::timeout(LONG, reports.wait_for(|report| is_so(report)));
    match waiting.await {
        Ok(Ok(report)) => report.clone(),
        _ => panic!("not {what}: {:?}", handle.report()),
    }
}
