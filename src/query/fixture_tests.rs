//! Shared by the query tests: a catalog, rows, and sinks that hold them.
//!
//! Invariant: only compiled for tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, Decimal128Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_model::metric::{MetricConfig, MetricTable};
use holdfast_model::mode::Modes;
use holdfast_model::quality::Record;
use holdfast_model::rows::{Compression, encode_rows};
use holdfast_model::schema::TableConfig;
use holdfast_model::window::Calendar;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cold::Cold;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::{OwnerReads, Sink, SinkWrite};
use serde::Deserialize;

use super::admission::ClientId;
use super::read::differences::Differences;
use super::settings::Settings;
use crate::serve::query_service::{QueryDeps, QueryRequest, QueryService};

pub const PARTITIONS: u16 = 4;
pub const HOUR_US: i64 = 3_600_000_000;
/// 2026-11-22T00:00:00Z
pub const DAY_START_US: i64 = 1_795_305_600_000_000;

pub const DEFINITIONS: &str = r#"
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", status = "text", channel = "text", amount = "decimal(12,2)",
            paid_at = "timestamp" }

[[table]]
name = "visits"
key = ["id"]
partition_by = "site"
time = "at"
columns = { id = "int", site = "text", at = "timestamp", seconds = "int" }

[[metric]]
name = "gmv"
table = "orders"
group_by = ["channel"]
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["hour", "day"]

[[metric]]
name = "visits"
table = "visits"
select = ["count(*) as visits", "sum(seconds) as seconds"]
windows = ["hour"]
"#;

#[derive(Deserialize)]
struct Definitions {
    table: Vec<TableConfig>,
    metric: Vec<MetricConfig>,
}

pub fn catalog() -> Arc<Catalog> {
    Arc::new(catalog_of(DEFINITIONS, Calendar::utc()))
}

pub fn catalog_of(definitions: &str, calendar: Calendar) -> Catalog {
    let definitions: Definitions = toml::from_str(definitions).expect("valid TOML");
    Catalog::new(&definitions.table, &definitions.metric, calendar).expect("valid definitions")
}

/// A row of `gmv_hour`; `gmv` in cents.
#[derive(Debug, Clone, PartialEq)]
pub struct Row {
    pub window_us: i64,
    pub merchant: i64,
    pub channel: Option<String>,
    pub orders: i64,
    pub gmv: Option<i128>,
}

pub fn row(hour: i64, merchant: i64, channel: &str, orders: i64, gmv: i128) -> Row {
    let window_us = DAY_START_US + hour * HOUR_US;
    Row { window_us, merchant, channel: Some(channel.to_owned()), orders, gmv: Some(gmv) }
}

pub fn batch(table: &MetricTable, rows: &[Row]) -> RecordBatch {
    let gmv: Decimal128Array = rows.iter().map(|row| row.gmv).collect();
    let gmv = gmv.with_data_type(table.schema.field(4).data_type().clone());
    let columns: Vec<Arc<dyn Array>> = vec![
        Arc::new(rows.iter().map(|row| Some(row.window_us)).collect::<TimestampMicrosecondArray>()),
        Arc::new(rows.iter().map(|row| Some(row.merchant)).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| row.channel.as_deref()).collect::<StringArray>()),
        Arc::new(rows.iter().map(|row| Some(row.orders)).collect::<Int64Array>()),
        Arc::new(gmv),
    ];
    RecordBatch::try_new(table.schema.clone(), columns).expect("columns of the table")
}

/// Encodes rows as the blocks that hold them.
pub fn blocks(table: &MetricTable, rows: &[Row]) -> BTreeMap<BlockKey, RecordBatch> {
    let mut parts: BTreeMap<BlockKey, Vec<Row>> = BTreeMap::new();
    for row in rows {
        let day = Calendar::utc().day_of(row.window_us);
        let key = BlockKey { table: table.id, day, key: Key::int(row.merchant) };
        parts.entry(key).or_default().push(row.clone());
    }
    parts.into_iter().map(|(key, rows)| (key, batch(table, &rows))).collect()
}

/// A query service over memory sinks.
pub struct World {
    pub service: QueryService,
    pub catalog: Arc<Catalog>,
    pub cache: Arc<MemoryCache>,
    pub hot: Arc<MemoryHot>,
    pub cold: Arc<ParquetStore>,
    pub clock: Clock,
    pub metrics: Metrics,
    pub differences: Arc<Differences>,
}

pub const NOW_MS: i64 = DAY_START_US / 1_000 + 10 * 3_600_000;

impl World {
    pub fn new(change: impl FnOnce(&mut Settings)) -> Self {
        Self::with_owners(Arc::new(()), change)
    }

    pub fn with_owners(owners: Arc<dyn OwnerReads>, change: impl FnOnce(&mut Settings)) -> Self {
        Self::defined(DEFINITIONS, owners, change)
    }

    pub fn defined(definitions: &str, owners: Arc<dyn OwnerReads>, change: impl FnOnce(&mut Settings)) -> Self {
        let catalog = Arc::new(catalog_of(definitions, Calendar::utc()));
        let mut settings = Settings::for_tests();
        change(&mut settings);
        let (clock, metrics) = (Clock::manual(NOW_MS), Metrics::default());
        let cache = Arc::new(MemoryCache::new(PARTITIONS, 1 << 20));
        let hot = Arc::new(MemoryHot::new(PARTITIONS));
        let cold = Arc::new(ParquetStore::in_memory(PARTITIONS, &catalog));
        let differences = Arc::new(Differences::default());
        let service = QueryService::new(QueryDeps {
            catalog: catalog.clone().into(),
            partitions: PARTITIONS,
            cache: cache.clone(),
            hot: hot.clone(),
            cold: cold.clone(),
            owners,
            clock: clock.clone(),
            metrics: metrics.clone(),
            modes: Arc::new(Modes::default),
            table_since: Arc::new(|_| 0),
            newest_epoch: Arc::new(|| u64::MAX),
            differences: differences.clone(),
            settings,
        });
        Self { service, catalog, cache, hot, cold, clock, metrics, differences }
    }

    /// As on a second query node.
    pub fn another_service(&self) -> QueryService {
        let reader = &self.service.reader;
        QueryService::new(QueryDeps {
            catalog: self.catalog.clone().into(),
            partitions: PARTITIONS,
            cache: reader.cache.clone(),
            hot: reader.hot.clone(),
            cold: reader.cold.clone(),
            owners: reader.owners.clone(),
            clock: self.clock.clone(),
            metrics: Metrics::default(),
            modes: Arc::new(Modes::default),
            table_since: Arc::new(|_| 0),
            newest_epoch: Arc::new(|| u64::MAX),
            differences: Arc::default(),
            settings: reader.settings.clone(),
        })
    }

    /// Both sinks start with a complete record for every partition.
    pub async fn started() -> Self {
        let world = Self::new(|_| {});
        for partition in (0..PARTITIONS).map(PartitionId) {
            world.emit(&*world.cache, partition, 0, &[], Some(record(1, NOW_MS))).await;
            world.emit(&*world.hot, partition, 0, &[], Some(record(1, NOW_MS))).await;
        }
        world
    }

    pub fn table(&self) -> Arc<MetricTable> {
        self.catalog.metric_table("gmv_hour").expect("it is defined").clone()
    }

    /// Writes emission `number + 1` of epoch 1: the blocks of those `rows` that belong to the partition.
    pub async fn emit(
        &self,
        sink: &dyn Sink,
        partition: PartitionId,
        number: u64,
        rows: &[Row],
        record: Option<Record>,
    ) {
        sink.write(partition, self.emission(partition, number, rows, record)).await.expect("the chain is right");
    }

    fn emission(&self, partition: PartitionId, number: u64, rows: &[Row], record: Option<Record>) -> SinkWrite {
        let table = self.table();
        let blocks = blocks(&table, rows).into_iter().filter(|(key, _)| key.key.partition(PARTITIONS) == partition);
        let tip = Tip::new(1, number + 1);
        let blocks = blocks.map(|(key, rows)| {
            (key, StoredBlock { version: tip, rows: encode_rows(&rows, Compression::Plain).into() })
        });
        let expect = if number == 0 { Tip::default() } else { Tip::new(1, number) };
        SinkWrite { expect, tip, blocks: blocks.collect(), record, ..SinkWrite::default() }
    }

    /// Writes rows to cold, with records that cover them.
    pub async fn emit_to_cold(&self, number: u64, rows: &[Row]) {
        for partition in (0..PARTITIONS).map(PartitionId) {
            let record = record(number + 1, self.clock.now_ms());
            let emission = self.emission(partition, number, rows, Some(record));
            self.cold.write(partition, emission).await.expect("the chain is right");
        }
    }

    /// Writes rows to both sinks, with records that cover them.
    pub async fn emit_all(&self, number: u64, rows: &[Row]) {
        for partition in (0..PARTITIONS).map(PartitionId) {
            let record = record(number + 1, self.clock.now_ms());
            self.emit(&*self.cache, partition, number, rows, Some(record.clone())).await;
            self.emit(&*self.hot, partition, number, rows, Some(record)).await;
        }
    }
}

pub fn record(number: u64, as_of_ms: i64) -> Record {
    Record { version: Tip::new(1, number), base: Tip::new(1, 1), as_of_ms, ..Record::default() }
}

pub fn request(sql: &str) -> QueryRequest<'_> {
    QueryRequest::plain(sql, ClientId(1))
}
