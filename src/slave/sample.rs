//! Definitions, changes and expected results for the tests of this folder.
//!
//! Invariant: `truth` computes the expected results naively from all rows; it shares no code with the fold.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Decimal128Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray,
};
use arrow::datatypes::{Decimal128Type, Int64Type, TimestampMicrosecondType};
use bytes::Bytes;
use futures::FutureExt;
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::block::BlockKey;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::metric::MetricConfig;
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::{Compression, body_schema, decode_rows, encode_rows};
use holdfast_model::schema::{Table, TableConfig};
use holdfast_model::window::{Calendar, WindowKind};
use holdfast_net::control::MasterReply;
use holdfast_tiers::TierFuture;
use holdfast_tiers::archive::file_service::Compute;
use holdfast_tiers::cold::parquet_objects::unavailable;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::cold::{Cold, PartitionFiles};

use crate::files::access_service::FileAccess;
use crate::files::spool_service::{Spool, SpoolLimits};
use crate::partition::events::Input;
use crate::partition::file_tasks::FileTask;
use crate::serve::file_task_service;
use crate::serve::file_worker_service::FilePlaces;
use crate::serve::first_rows_service::FirstRowsClient;

pub const TABLE: &str = r#"
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", status = "text", channel = "text", amount = "decimal(12,2)", buyer_id = "int", paid_at = "timestamp" }
"#;

pub const METRIC: &str = r#"
name = "gmv"
table = "orders"
where = "status = 'paid'"
group_by = ["channel"]
select = ["count(*) as orders", "sum(amount) as gmv", "avg(amount) as basket", "min(amount) as smallest",
          "max(amount) as largest", "count(distinct buyer_id) as buyers"]
windows = ["hour", "day"]
"#;

pub fn catalog() -> Arc<Catalog> {
    catalog_of(METRIC)
}

/// A catalog with another definition of the metric.
pub fn other_catalog() -> Arc<Catalog> {
    catalog_of(&METRIC.replace("'paid'", "'refunded'"))
}

pub fn catalog_of(metric: &str) -> Arc<Catalog> {
    catalog_of_all(&[metric])
}

pub fn catalog_of_all(metrics: &[&str]) -> Arc<Catalog> {
    catalog_with("", metrics)
}

/// `more`: further keys of the table.
pub fn catalog_with(more: &str, metrics: &[&str]) -> Arc<Catalog> {
    let table: TableConfig = toml::from_str(&format!("{TABLE}{more}")).expect("a table");
    let metrics: Vec<MetricConfig> = metrics.iter().map(|it| toml::from_str(it).expect("a metric")).collect();
    let calendar = Calendar::new("Europe/Berlin").expect("a zone");
    Arc::new(Catalog::new(&[table], &metrics, calendar).expect("checked definitions"))
}

pub const CHANNELS: [Option<&str>; 5] = [Some("app"), Some("web"), Some("partner store"), Some(""), None];

/// Work on files, where the test runs.
pub struct AtOnce;

impl Compute for AtOnce {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        work()
    }
}

/// The result of a call to a tier in memory.
pub fn now<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("memory answers at once")
}

/// One weighted row.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    pub merchant: i64,
    pub paid: bool,
    /// Index into `CHANNELS`.
    pub channel: usize,
    pub cents: Option<i128>,
    pub buyer: Option<i64>,
    pub at_us: Option<i64>,
    pub weight: i64,
}

impl Change {
    /// A paid order of one merchant in the app.
    pub fn simple(merchant: i64, cents: i128) -> Self {
        let at_us = Some(1_700_000_000_000_000);
        Self { merchant, paid: true, channel: 0, cents: Some(cents), buyer: Some(7), at_us, weight: 1 }
    }

    /// A random change. There are few merchants, windows and values, so that many changes fall into one group.
    pub fn arbitrary(seed: u64) -> Self {
        let part = |shift: u32, of: u64| (seed >> shift) % of;
        Self {
            merchant: part(0, 4) as i64,
            paid: part(3, 8) > 0,
            channel: part(8, 5) as usize,
            cents: (part(13, 10) > 0).then(|| part(17, 7) as i128 - 3),
            buyer: (part(23, 6) > 0).then(|| part(27, 40) as i64),
            // Hours of three days around the end of daylight saving time.
            at_us: (part(33, 12) > 0).then(|| 1_761_400_000_000_000 + part(37, 70) as i64 * 3_000_000_000),
            weight: if part(45, 3) == 0 { -1 } else { 1 },
        }
    }
}

pub fn table(catalog: &Catalog) -> Arc<Table> {
    catalog.tables()[0].clone()
}

/// Rows with their weights as last column.
pub fn rows(catalog: &Catalog, changes: &[Change]) -> RecordBatch {
    let ints = |value: &dyn Fn(&Change) -> Option<i64>| {
        Arc::new(changes.iter().map(value).collect::<Int64Array>()) as ArrayRef
    };
    let amounts: Decimal128Array = changes.iter().map(|change| change.cents).collect();
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(0..changes.len() as i64)),
        ints(&|change| Some(change.merchant)),
        Arc::new(
            changes.iter().map(|change| Some(if change.paid { "paid" } else { "placed" })).collect::<StringArray>(),
        ),
        Arc::new(changes.iter().map(|change| CHANNELS[change.channel]).collect::<StringArray>()),
        Arc::new(amounts.with_precision_and_scale(12, 2).expect("they fit")),
        ints(&|change| change.buyer),
        Arc::new(changes.iter().map(|change| change.at_us).collect::<TimestampMicrosecondArray>()),
        Arc::new(Int64Array::from_iter_values(changes.iter().map(|change| change.weight))),
    ];
    RecordBatch::try_new(body_schema(&table(catalog), true, false), columns).expect("columns of the table")
}

/// A batch of `source` with one change for each position after `from`.
pub fn batch(catalog: &Catalog, source: &SourceId, from: u64, changes: &[Change]) -> Batch {
    let from = Position(from.into());
    let header = BatchHeader {
        source: source.clone(),
        span: Span::new(from, from.plus(changes.len() as u64)),
        table: table(catalog).name.clone(),
        schema: table(catalog).fingerprint,
        rows: changes.len() as u32,
        weighted: true,
        positioned: false,
        time: BatchTime::watermark(1_000),
        hours: None,
    };
    Batch { header, body: encode_rows(&rows(catalog, changes), Compression::Lz4).into() }
}

/// Window kind, start, merchant, channel.
pub type RowName = (WindowKind, i64, i64, Option<String>);

/// Orders, sum, average (scale 6), smallest, largest, buyers.
pub type RowValues = (i64, Option<i128>, Option<i128>, Option<i128>, Option<i128>, i64);

/// The rows that all metric tables must have after these changes.
pub fn truth<'a>(catalog: &Catalog, changes: impl IntoIterator<Item = &'a Change>) -> BTreeMap<RowName, RowValues> {
    let mut groups: BTreeMap<RowName, Vec<&Change>> = BTreeMap::new();
    for change in changes {
        let Some(at_us) = change.at_us.filter(|_| change.paid) else { continue };
        for kind in [WindowKind::Hour, WindowKind::Day] {
            let start = catalog.calendar().window_start(kind, at_us);
            let channel = CHANNELS[change.channel].map(str::to_string);
            groups.entry((kind, start, change.merchant, channel)).or_default().push(change);
        }
    }
    groups.retain(|_, rows| rows.iter().map(|row| row.weight).sum::<i64>() != 0);
    groups.into_iter().map(|(name, rows)| (name, values(&rows))).collect()
}

fn values(rows: &[&Change]) -> RowValues {
    let weigh = |value: &dyn Fn(&Change) -> Option<i128>| {
        let mut weights: BTreeMap<i128, i64> = BTreeMap::new();
        rows.iter()
            .filter_map(|row| Some((value(row)?, row.weight)))
            .for_each(|(v, w)| *weights.entry(v).or_default() += w);
        weights
    };
    let amounts = weigh(&|row| row.cents);
    let sum: i128 = amounts.iter().map(|(value, weight)| value * i128::from(*weight)).sum();
    let count: i64 = amounts.values().sum();
    let average = |count: i64| {
        let (scaled, count) = (sum * 10_000, i128::from(count));
        let rounded = (scaled.abs() * 2 + count.abs()) / (count.abs() * 2);
        rounded * scaled.signum() * count.signum()
    };
    let present = || amounts.iter().filter(|(_, weight)| **weight > 0).map(|(value, _)| *value);
    let buyers = weigh(&|row| row.buyer.map(i128::from)).values().filter(|weight| **weight > 0).count() as i64;
    let some = count != 0;
    let orders = rows.iter().map(|row| row.weight).sum();
    (orders, some.then_some(sum), some.then(|| average(count)), present().min(), present().max(), buyers)
}

/// The rows of blocks as a query reads them. Checks that each is in the right block, and that they are sorted.
pub fn read<'a>(
    catalog: &Catalog,
    blocks: impl IntoIterator<Item = (&'a BlockKey, &'a Bytes)>,
) -> BTreeMap<RowName, RowValues> {
    let mut found = BTreeMap::new();
    for (key, bytes) in blocks {
        let table = catalog.metric_tables().iter().find(|table| table.id == key.table).expect("a known table");
        let rows = decode_rows(&table.schema, bytes).expect("whole rows");
        assert!(rows.num_rows() > 0, "a block without rows is removed");
        let starts = rows.column(0).as_primitive::<TimestampMicrosecondType>();
        let int = |column: usize, row: usize| rows.column(column).as_primitive::<Int64Type>().value(row);
        let decimal = |column: usize, row: usize| {
            let values = rows.column(column).as_primitive::<Decimal128Type>();
            values.is_valid(row).then(|| values.value(row))
        };
        let channels = rows.column(2).as_string::<i32>();
        let mut last = None;
        for row in 0..rows.num_rows() {
            let channel = channels.is_valid(row).then(|| channels.value(row).to_string());
            let name = (table.window, starts.value(row), int(1, row), channel);
            assert_eq!(catalog.calendar().day_of(name.1), key.day);
            assert_eq!(holdfast_model::id::Key::int(name.2), key.key);
            assert!(last.replace(name.clone()) < Some(name.clone()), "rows are in order, each once");
            let values = (int(3, row), decimal(4, row), decimal(5, row), decimal(6, row), decimal(7, row), int(8, row));
            assert_eq!(found.insert(name, values), None, "a row is in one block");
        }
    }
    found
}

/// Cold storage, which may be away.
pub struct Store {
    pub inner: ParquetStore,
    pub is_away: bool,
}

impl Store {
    pub fn new() -> Self {
        Self { inner: ParquetStore::in_memory(8, &catalog()), is_away: false }
    }

    fn call<'a, T: Send + 'a>(&self, call: TierFuture<'a, T>) -> TierFuture<'a, T> {
        if self.is_away { async { Err(unavailable("it is away")) }.boxed() } else { call }
    }

    pub fn access<'a>(&'a self, partition: PartitionId, catalog: &'a Catalog) -> FileAccess<'a, AtOnce> {
        FileAccess { store: self, partition, catalog, compute: &AtOnce }
    }

    pub fn run(&self, partition: PartitionId, catalog: &Catalog, task: FileTask) -> Input {
        Input::File(now(file_task_service::run(&self.access(partition, catalog), task)))
    }
}

impl PartitionFiles for Store {
    fn put_file(&self, partition: PartitionId, name: Arc<str>, bytes: Bytes) -> TierFuture<'_, ()> {
        self.call(self.inner.put_file(partition, name, bytes))
    }

    fn file(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        self.call(self.inner.file(partition, name))
    }

    fn file_part(&self, partition: PartitionId, name: Arc<str>, part: Range<u64>) -> TierFuture<'_, Option<Bytes>> {
        self.call(self.inner.file_part(partition, name, part))
    }

    fn remove_files(&self, partition: PartitionId, names: Vec<Arc<str>>) -> TierFuture<'_, ()> {
        self.call(self.inner.remove_files(partition, names))
    }

    fn files(&self, partition: PartitionId, folder: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>> {
        self.call(self.inner.files(partition, folder))
    }
}

pub fn file_places(cold: Arc<dyn Cold>) -> FilePlaces {
    let spool = Arc::new(Spool::in_memory(SpoolLimits { waiting: 1 << 20, cached: 0 }));
    FilePlaces { cold, spool, is_cold_configured: true }
}

pub fn masters_without_rows() -> Arc<FirstRowsClient> {
    FirstRowsClient::new(|_| async { MasterReply::FirstRows(None) }.boxed())
}
