//! `holdfast bench merchants`: queries over all merchants, from 1,600 of them to 102,400.
//!
//! Invariant: each size has four times the merchants of the one before, so that the ratio of their times shows how
//! queries grow, whatever the machine. Processor time counts, so that other programs do not change it much.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use arrow::array::{ArrayRef, Decimal128Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use holdfast::config::{Layers, Loaded};
use holdfast::model::block::{BlockKey, StoredBlock};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{Key, PartitionId, Tip, partition_of_int};
use holdfast::model::mode::Modes;
use holdfast::model::quality::Record;
use holdfast::model::rows::{Compression, encode_rows};
use holdfast::model::units::Millis;
use holdfast::query::admission::ClientId;
use holdfast::query::serve::query_service::{QueryDeps, QueryRequest, QueryService};
use holdfast::query::settings::Settings;
use holdfast::runtime::clock::{self, Clock};
use holdfast::runtime::metrics::Metrics;
use holdfast::tiers::cache::memory::MemoryCache;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::{Sink, SinkWrite};

use super::stats::{Runs, short};
use super::{machine, orders, stages};

const SIZES: [i64; 4] = [1_600, 6_400, 25_600, 102_400];
const CACHE_BYTES: usize = 1 << 30;
/// 2026-11-01T00:00:00Z, and its day.
const DAY_US: i64 = 1_793_491_200_000_000;
const DAY: i32 = 20_758;

const QUERIES: [(&str, &str); 2] = [
    ("sum by channel", "select channel, sum(gmv) as gmv from gmv_hour group by channel order by channel"),
    (
        "top merchants",
        "select merchant_id, sum(gmv) as gmv from gmv_hour group by merchant_id order by gmv desc limit 10",
    ),
];

/// One merchant's rows of a day: one for each channel.
fn block(catalog: &Catalog, merchant: i64) -> Result<(BlockKey, StoredBlock)> {
    let table = catalog.metric_table("gmv_hour").context("the metric was just defined")?;
    let rows = orders::CHANNELS.len() as i64;
    let amounts = Decimal128Array::from_iter_values((0..rows).map(|row| i128::from((merchant + row) * 7919 % 100_000)));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(TimestampMicrosecondArray::from_iter_values((0..rows).map(|_| DAY_US))),
        Arc::new(Int64Array::from_iter_values((0..rows).map(|_| merchant))),
        Arc::new(StringArray::from_iter_values(orders::CHANNELS)),
        Arc::new(Int64Array::from_iter_values(0..rows)),
        Arc::new(amounts.with_precision_and_scale(38, 2)?),
    ];
    let rows = encode_rows(&RecordBatch::try_new(table.schema.clone(), columns)?, Compression::Plain).into();
    let key = BlockKey { table: table.id, day: DAY, key: Key::int(merchant) };
    Ok((key, StoredBlock { version: Tip::new(1, 1), rows }))
}

async fn filled(catalog: &Catalog, partitions: u16, merchants: i64) -> Result<MemoryCache> {
    let cache = MemoryCache::new(partitions, CACHE_BYTES);
    let mut blocks = vec![Vec::new(); usize::from(partitions)];
    for merchant in 1..=merchants {
        blocks[usize::from(partition_of_int(merchant, partitions).0)].push(block(catalog, merchant)?);
    }
    let (tip, as_of_ms) = (Tip::new(1, 1), Clock::System.now_ms());
    for (partition, mut blocks) in blocks.into_iter().enumerate() {
        blocks.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        let record = Record { version: tip, base: tip, as_of_ms, ..Record::default() };
        let write = SinkWrite { tip, blocks, record: Some(record), ..SinkWrite::default() };
        cache.write(PartitionId(partition as u16), write).await?;
    }
    Ok(cache)
}

/// Prints the processor time of each query for each size, and how it grew from the size before.
pub async fn merchants(runs: u32) -> Result<()> {
    println!("{}", machine::describe());
    let catalog = Arc::new(stages::catalog(orders::DEFINITION)?);
    let config = Loaded::new(Layers::new(None, []))?.config;
    let settings = Settings {
        // Every query reads anew.
        local_max_age: Millis(0),
        // No slave renews the quality records here.
        stale_after: Millis(u64::from(u32::MAX)),
        // Processor time is that of this thread.
        offload_blocks: usize::MAX,
        ..config.query
    };
    let mut before = [None; QUERIES.len()];
    for size in SIZES {
        let cache = Arc::new(filled(&catalog, config.cluster.partitions, size).await?);
        let service = QueryService::new(QueryDeps {
            catalog: catalog.clone().into(),
            partitions: config.cluster.partitions,
            cache: cache.clone(),
            hot: cache,
            cold: Arc::new(ParquetStore::in_memory(config.cluster.partitions, &catalog)),
            owners: Arc::new(()),
            clock: Clock::System,
            metrics: Metrics::default(),
            modes: Arc::new(Modes::default),
            table_since: Arc::new(|_| 0),
            newest_epoch: Arc::new(|| u64::MAX),
            differences: Arc::default(),
            settings: settings.clone(),
        });
        for ((name, sql), before) in QUERIES.iter().zip(&mut before) {
            let mut times = Vec::new();
            // The first run is not counted: it fills what queries keep.
            for run in 0..=runs.max(1) {
                let request = QueryRequest::plain(sql, ClientId(1));
                let (answer, spent) = clock::timed(service.answer(request)).await;
                let answer = answer?;
                ensure!(answer.quality.exact && answer.rows.num_rows() > 0, "{sql}: {:?}", answer.quality);
                if run > 0 {
                    times.push(spent.as_secs_f64() * 1e3);
                }
            }
            let times = Runs::new(times);
            let growth = before.replace(times.median()).map(|before| times.median() / before);
            let growth = growth.map(|growth| format!("; {} times as long", short(growth))).unwrap_or_default();
            println!("{size} merchants, {name}: {times} ms{growth}");
        }
    }
    Ok(())
}
