//! `holdfast bench answers`: queries without the cache or without hot, compared with normal ones in the same run; and
//! the cost of a refused query.
//!
//! Invariant: the queries and rows are always the same. Before anything is measured, the answers with and without each
//! tier are compared.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_web::web::Data;
use actix_web::{App, HttpServer};
use anyhow::{Context, Result, anyhow, ensure};
use holdfast::config::{ConfigFile, Layers, Loaded};
use holdfast::gate::parse::row_reader::{BodyFormat, RowReader};
use holdfast::model::block::{BlockKey, StoredBlock};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, Tip};
use holdfast::model::mode::Modes;
use holdfast::model::quality::Record;
use holdfast::model::units::Millis;
use holdfast::node::external::{AdapterDeps, Externals};
use holdfast::query::admission::ClientId;
use holdfast::query::answer::{CsvTexts, csv};
use holdfast::query::serve::query_http;
use holdfast::query::serve::query_service::{QueryDeps, QueryRequest, QueryService};
use holdfast::query::settings::Settings;
use holdfast::runtime::clock::{self, Clock};
use holdfast::runtime::metrics::Metrics;
use holdfast::slave::fold::Fold;
use holdfast::tiers::cache::memory::MemoryCache;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::hot::embedded::EmbeddedHot;
use holdfast::tiers::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};

use super::client::{self, Load};
use super::orders::{self, SplitMix};
use super::stats::{Runs, short};
use super::{machine, stages};

const ROWS: u64 = 400_000;
const CONNECTIONS: usize = 16;
const ROUND: Duration = Duration::from_secs(3);
const COMPARED: u64 = 200;
const REJECTIONS: u32 = 100_000;
const CLIENT: ClientId = ClientId(1);

/// A sink that can be switched off, as a circuit breaker does.
struct Switch {
    sink: Arc<dyn Sink>,
    is_on: AtomicBool,
}

impl Switch {
    fn new(sink: Arc<dyn Sink>) -> Arc<Self> {
        Arc::new(Self { sink, is_on: AtomicBool::new(true) })
    }

    fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }
}

impl Sink for Switch {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        self.sink.head(partition)
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        self.sink.write(partition, write)
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        if self.is_on.load(Ordering::Relaxed) {
            return self.sink.read(partition, query);
        }
        let error = TierError::Unavailable { tier: "sink", reason: "switched off".into() };
        Box::pin(std::future::ready(Err(error)))
    }
}

/// The tiers under test.
struct Stage {
    catalog: Arc<Catalog>,
    partitions: u16,
    cache: Arc<Switch>,
    hot: Arc<Switch>,
    settings: Settings,
    _folder: tempfile::TempDir,
}

impl Stage {
    /// Embedded sinks, or the services of a configuration.
    async fn new(file: Option<&Path>) -> Result<Self> {
        let source = match file {
            Some(file) => ConfigFile::read(file)?,
            None => ConfigFile { file: "bench.toml".into(), text: String::new() },
        };
        let text = format!("{}\n{}", source.text, orders::DEFINITION);
        let loaded =
            Loaded::new(Layers::new(Some(ConfigFile { text, ..source }), [])).map_err(|error| anyhow!("{error}"))?;
        let Loaded { mut config, catalog, folder: secrets } = loaded;
        // The rows have a fixed date, which must not expire.
        (config.tiers.hot.keep_days, config.tiers.cache.keep_days) = (0, 3_650);
        let clock = Clock::System;
        let services =
            Externals::open(&AdapterDeps { config: &config, catalog: &catalog, secrets: &secrets, clock: &clock })?;
        services.check().await?;
        let (folder, partitions) = (tempfile::tempdir()?, config.cluster.partitions);
        let hot: Arc<dyn Sink> = match services.hot() {
            Some(hot) => hot,
            None => Arc::new(EmbeddedHot::open(folder.path(), partitions, config.tiers.hot.page_cache.bytes())?),
        };
        let cache: Arc<dyn Sink> = match services.cache {
            Some(cache) => cache,
            None => Arc::new(MemoryCache::new(partitions, config.tiers.cache.memory_limit.bytes())),
        };
        let settings = Settings {
            // No slave renews the quality records here.
            stale_after: Millis(u64::from(u32::MAX)),
            // All requests come from one client.
            hot_rate: config.query.rate,
            hot_burst: config.query.burst,
            ..config.query
        };
        let (cache, hot) = (Switch::new(cache), Switch::new(hot));
        Ok(Self { catalog: Arc::new(catalog), partitions, cache, hot, settings, _folder: folder })
    }

    fn service(&self, settings: Settings) -> QueryService {
        QueryService::new(QueryDeps {
            catalog: self.catalog.clone().into(),
            partitions: self.partitions,
            cache: self.cache.clone(),
            hot: self.hot.clone(),
            cold: Arc::new(ParquetStore::in_memory(self.partitions, &self.catalog)),
            owners: Arc::new(()),
            clock: Clock::System,
            metrics: Metrics::default(),
            modes: Arc::new(Modes::default),
            table_since: Arc::new(|_| 0),
            newest_epoch: Arc::new(|| u64::MAX),
            differences: Arc::default(),
            settings,
        })
    }

    /// Counts the rows, and writes all blocks to both sinks.
    async fn fill(&self) -> Result<()> {
        let table = self.catalog.table("orders").context("the table was just defined")?.clone();
        let mut text = orders::HEADER.to_owned();
        orders::append_rows(&mut text, &mut SplitMix::new(1), 0, ROWS, ROWS, 0);
        let mut reader = RowReader::new(BodyFormat::Csv, table.clone(), self.partitions, stages::LIMITS);
        reader.feed(text.as_bytes())?;
        let mut folds: Vec<Fold> = (0..self.partitions).map(|_| Fold::new(&self.catalog)).collect();
        for part in reader.finish()?.parts {
            folds[usize::from(part.partition.0)].apply(&table, &part.rows, None)?;
        }
        for (index, fold) in folds.iter_mut().enumerate() {
            let mut names: Vec<BlockKey> = fold.blocks().collect();
            names.sort_unstable();
            let rows = fold.encode(&names);
            for sink in [&self.cache, &self.hot] {
                write(sink, PartitionId(index as u16), names.iter().cloned().zip(rows.iter().cloned())).await?;
            }
        }
        Ok(())
    }
}

/// Writes all blocks at once, with a newer tip than the sink has.
async fn write(
    sink: &Switch,
    partition: PartitionId,
    blocks: impl Iterator<Item = (BlockKey, Option<bytes::Bytes>)>,
) -> Result<()> {
    let expect = sink.head(partition).await?.tip;
    let tip = Tip::new(expect.epoch + 1, 1);
    let blocks = blocks.filter_map(|(name, rows)| Some((name, StoredBlock { version: tip, rows: rows? }))).collect();
    let as_of_ms = Clock::System.now_ms();
    let record = Record { version: tip, base: tip, as_of_ms, ..Record::default() };
    Ok(sink.write(partition, SinkWrite { expect, tip, blocks, record: Some(record), ..SinkWrite::default() }).await?)
}

fn point(merchant: u64) -> String {
    format!(
        "select channel, sum(orders) as orders, sum(gmv) as gmv from gmv_hour where merchant_id = {merchant} \
         and window_start >= '2026-11-01' group by channel order by channel"
    )
}

/// Queries for single merchants, and a few over all of them.
fn compared() -> Vec<String> {
    let all = (0..COMPARED / 20).map(|hour| {
        format!(
            "select channel, sum(orders) as orders, sum(gmv) as gmv from gmv_hour \
             where window_start = '2026-11-01T{hour:02}:00:00' group by channel order by channel"
        )
    });
    (1..=COMPARED - COMPARED / 20).map(point).chain(all).collect()
}

/// Every answer as CSV; all must be exact.
async fn answers(service: &QueryService) -> Result<Vec<Vec<u8>>> {
    let mut answers = Vec::new();
    for sql in compared() {
        let answer = service.answer(QueryRequest::plain(&sql, CLIENT)).await?;
        ensure!(answer.quality.exact && answer.rows.num_rows() > 0, "{sql}: {:?}", answer.quality);
        answers.push(csv(&answer.rows, CsvTexts::Raw));
    }
    Ok(answers)
}

/// Microseconds for a refused query, if only hot could answer it and has no capacity left.
async fn rejection(stage: &Stage) -> Result<f64> {
    let service = stage.service(Settings { hot_in_flight: 0, ..stage.settings.clone() });
    let queries: Vec<String> = (1..=1_000).map(point).collect();
    let start = clock::instant();
    for sql in queries.iter().cycle().take(REJECTIONS as usize) {
        let refused = service.answer(QueryRequest::plain(sql, CLIENT)).await;
        ensure!(refused.is_err_and(|error| error.is_retryable()), "it was not refused");
    }
    Ok(start.elapsed().as_secs_f64() * 1e6 / f64::from(REJECTIONS))
}

fn p99_us(load: &Load) -> f64 {
    Runs::new(load.times_us.clone()).percentile(0.99)
}

/// Prints how throughput and p99 change without the cache and without hot.
pub async fn answers_without(rounds: u32, file: Option<PathBuf>) -> Result<()> {
    println!("{}", machine::describe());
    let stage = Stage::new(file.as_deref()).await?;
    stage.fill().await?;
    let service = Data::new(stage.service(stage.settings.clone()));
    let away = |cache: bool, hot: bool| {
        stage.cache.switch(!cache);
        stage.hot.switch(!hot);
    };
    let expected = answers(&service).await?;
    for (name, cache, hot) in [("the cache", true, false), ("hot", false, true)] {
        away(cache, hot);
        // Until results in the node's memory have expired.
        tokio::time::sleep(stage.settings.local_max_age.duration() * 2).await;
        ensure!(answers(&service).await? == expected, "without {name} an answer differs");
    }
    println!("{COMPARED} queries: the same exact answers with both, without the cache and without hot");

    let shared = service.clone();
    let server = HttpServer::new(move || App::new().app_data(shared.clone()).configure(query_http::routes))
        .disable_signals()
        .bind("127.0.0.1:0")?;
    let address = server.addrs()[0];
    let running = server.run();
    let handle = running.handle();
    actix_web::rt::spawn(running);
    let body = |merchant| serde_json::json!({ "sql": point(merchant) }).to_string();
    let requests: Vec<Vec<u8>> =
        (1..=orders::MERCHANTS).map(|merchant| client::post("/api/v1/query", &body(merchant))).collect();
    machine::wait_until_idle().await;
    away(false, false);
    client::load(address, &requests, CONNECTIONS, ROUND).await?;
    let mut figures: [[Vec<f64>; 4]; 2] = Default::default();
    let mut normal_rates = Vec::new();
    for _ in 0..rounds.max(1) {
        away(false, false);
        let normal = client::load(address, &requests, CONNECTIONS, ROUND).await?;
        normal_rates.push(normal.per_second);
        for (figures, (cache, hot)) in figures.iter_mut().zip([(true, false), (false, true)]) {
            away(cache, hot);
            let load = client::load(address, &requests, CONNECTIONS, ROUND).await?;
            let ratios = [load.per_second / normal.per_second, p99_us(&load) / p99_us(&normal)];
            figures
                .iter_mut()
                .zip([load.per_second, p99_us(&load)].into_iter().chain(ratios))
                .for_each(|(runs, it)| runs.push(it));
        }
    }
    handle.stop(false).await;
    println!(
        "{CONNECTIONS} connections, point queries of {} merchants; with both: {} /s",
        orders::MERCHANTS,
        Runs::new(normal_rates)
    );
    for (name, [rates, p99, rate_ratios, p99_ratios]) in ["without the cache", "without hot"].into_iter().zip(figures) {
        println!("{name}: {} /s, p99 {} us", Runs::new(rates), short(Runs::new(p99).median()));
        println!("  of normal: throughput {}, p99 {}", Runs::new(rate_ratios), Runs::new(p99_ratios));
    }
    away(true, false);
    println!("a query refused because hot has no capacity left: {} us", short(rejection(&stage).await?));
    Ok(())
}
