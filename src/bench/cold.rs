//! `holdfast bench cold`: a month of 10,000 merchants in the cold tier: how fast it is written, and questions that only cold can
//! answer.
//!
//! Invariant: cold remembers no file, so that every question reads the store. Where DuckDB can read the same files, it is asked the
//! same in the same run.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast::config::{Config, ConfigFile, Layers, Loaded, TierKind};
use holdfast::gate::parse::row_reader::{BodyFormat, RowReader};
use holdfast::model::block::{BlockKey, StoredBlock};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, Tip};
use holdfast::model::mode::Modes;
use holdfast::model::quality::Record;
use holdfast::model::token::RowPlace;
use holdfast::model::units::{ByteSize, Millis};
use holdfast::node::external::{AdapterDeps, Externals};
use holdfast::query::admission::ClientId;
use holdfast::query::quality::ServedBy;
use holdfast::query::serve::query_service::{QueryDeps, QueryRequest, QueryService};
use holdfast::query::settings::Settings;
use holdfast::runtime::clock::{self, Clock};
use holdfast::runtime::metrics::Metrics;
use holdfast::slave::fold::Fold;
use holdfast::tiers::cache::memory::MemoryCache;
use holdfast::tiers::cold::{ChangesSinceCold, Cold, NewerBlocks, embedded};
use holdfast::tiers::{OwnerReads, STATE, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};

use super::orders::{CHANNELS, MERCHANTS, SplitMix};
use super::stats::{Runs, short};
use super::{machine, stages};

const TABLE: &str = "gmv_day";
/// Days of November 2026.
const ASKED_MERCHANTS: u64 = 200;
const RUNS: usize = 9;
const START_ATTEMPTS: u32 = 30;
const START_PAUSE: Duration = Duration::from_secs(1);

/// Reads JSON lists of questions, and writes how many milliseconds each took.
const DUCKDB: &str = r#"
import json, sys, time, duckdb
database = duckdb.connect()
database.execute("set enable_external_file_cache = false")
def spent(sql):
    begin = time.perf_counter()
    database.execute("create or replace temp table answer as " + sql)
    return (time.perf_counter() - begin) * 1000
print(json.dumps([[spent(sql) for sql in questions] for questions in json.load(sys.stdin)]))
"#;

/// Owners that have counted nothing since they wrote to cold.
struct IdleOwners(Arc<Record>);

impl OwnerReads for IdleOwners {
    fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        let error = TierError::Unavailable { tier: STATE, reason: "only cold is measured".into() };
        Box::pin(std::future::ready(Err(error)))
    }

    fn changes_since_cold(&self, _: PartitionId, _: SinkQuery) -> TierFuture<'_, ChangesSinceCold> {
        let state = SinkRead { record: Some(self.0.clone()), ..SinkRead::default() };
        let newer = NewerBlocks { than: self.0.version, places: Vec::new() };
        Box::pin(std::future::ready(Ok(ChangesSinceCold { state, newer })))
    }
}

struct Stage {
    config: Config,
    catalog: Arc<Catalog>,
    /// Where relative file names in the configuration start.
    secrets: PathBuf,
    folder: tempfile::TempDir,
}

impl Stage {
    fn new(file: Option<&Path>) -> Result<Self> {
        let source = file.map(ConfigFile::read).transpose()?;
        let loaded = Loaded::new(Layers::new(source, [])).map_err(|error| anyhow!("{error}"))?;
        let Loaded { mut config, catalog, folder: secrets } = loaded;
        ensure!(catalog.metric_table(TABLE).is_some(), "the default metric is measured: leave [[metric]] out");
        config.tiers.cold.memory = ByteSize(0);
        Ok(Self { config, catalog: Arc::new(catalog), secrets, folder: tempfile::tempdir()? })
    }

    /// The tier as a process has it that was just started.
    async fn cold(&self) -> Result<Arc<dyn Cold>> {
        let (config, catalog, clock) = (&self.config, &*self.catalog, &Clock::System);
        let services = Externals::open(&AdapterDeps { config, catalog, secrets: &self.secrets, clock })?;
        if let Some(cold) = services.cold.clone() {
            services.check().await?;
            return Ok(cold);
        }
        let limits = (config.tiers.cold.memory.bytes(), cores());
        Ok(Arc::new(embedded::open(self.folder.path(), config.cluster.partitions, catalog, limits)?))
    }

    /// A service that was just started may need a moment until it can be used.
    async fn cold_once_ready(&self) -> Result<Arc<dyn Cold>> {
        let mut attempts = 0;
        loop {
            let cold = self.cold().await?;
            match cold.head(PartitionId(0)).await {
                Ok(_) => return Ok(cold),
                Err(error) if attempts == START_ATTEMPTS => return Err(error.into()),
                Err(_) => tokio::time::sleep(START_PAUSE).await,
            }
            attempts += 1;
        }
    }

    /// The results of a day, by partition.
    fn results(&self, day: u32, random: &mut SplitMix) -> Result<Vec<Vec<(BlockKey, bytes::Bytes)>>> {
        let table = self.catalog.table("orders").context("the default metric counts orders")?.clone();
        let mut text = "order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n".to_owned();
        for order in 0..MERCHANTS * CHANNELS.len() as u64 {
            let (merchant, channel) = (1 + order % MERCHANTS, CHANNELS[(order / MERCHANTS) as usize]);
            let (amount, buyer, hour) = (100 + random.below(50_000), random.below(1_000_000), random.below(24));
            writeln!(
                text,
                "{},{merchant},paid,{channel},{amount}.50,{buyer},2026-11-{:02} {hour:02}:00:00",
                order + u64::from(day) * MERCHANTS * CHANNELS.len() as u64,
                day + 1
            )?;
        }
        let partitions = self.config.cluster.partitions;
        let mut reader = RowReader::new(BodyFormat::Csv, table.clone(), partitions, stages::LIMITS);
        reader.feed(text.as_bytes())?;
        let mut folds: Vec<Fold> = (0..partitions).map(|_| Fold::new(&self.catalog)).collect();
        for part in reader.finish()?.parts {
            folds[usize::from(part.partition.0)].apply(&table, &part.rows, None)?;
        }
        let id = self.catalog.metric_table(TABLE).context("it was just there")?.id;
        let encode = |mut fold: Fold| {
            let mut names: Vec<BlockKey> = fold.blocks().filter(|name| name.table == id).collect();
            names.sort_unstable();
            let rows = fold.encode(&names);
            names.into_iter().zip(rows).filter_map(|(name, rows)| Some((name, rows?))).collect()
        };
        Ok(folds.into_iter().map(encode).collect())
    }

    /// Writes each day as the partitions' owners do, all at the same time. Gives the last record, and the time that writes took.
    async fn fill(&self, days: u32) -> Result<(Record, Duration)> {
        let (cold, partitions) = (self.cold_once_ready().await?, self.config.cluster.partitions);
        let mut tips = Vec::new();
        for partition in 0..partitions {
            tips.push(cold.head(PartitionId(partition)).await?.tip);
        }
        let epoch = 1 + tips.iter().map(|tip| tip.epoch).max().unwrap_or(0);
        let (mut random, mut took, mut last) = (SplitMix::new(1), Duration::ZERO, None);
        for day in 0..days {
            let (tip, base) = (Tip::new(epoch, u64::from(day) + 1), Tip::new(epoch, 1));
            let as_of_ms = Clock::System.now_ms();
            let record = Record { version: tip, base, as_of_ms, ..Record::default() };
            let writes =
                (0..partitions).zip(&tips).zip(self.results(day, &mut random)?).map(|((at, expect), results)| {
                    let block = |(name, rows)| (name, StoredBlock { version: tip, rows });
                    let blocks = results.into_iter().map(block).collect();
                    let write = SinkWrite {
                        expect: *expect,
                        tip,
                        blocks,
                        record: Some(record.clone()),
                        ..SinkWrite::default()
                    };
                    cold.write(PartitionId(at), write)
                });
            let writes: Vec<_> = writes.collect();
            let begun = clock::instant();
            stream::iter(writes).buffer_unordered(usize::from(partitions)).try_collect::<Vec<()>>().await?;
            took += begun.elapsed();
            tips.fill(tip);
            last = Some(record);
        }
        Ok((last.context("at least one day is written")?, took))
    }

    /// Hot and cache are empty.
    async fn service(&self, record: &Record) -> Result<QueryService> {
        let partitions = self.config.cluster.partitions;
        let empty = Arc::new(MemoryCache::new(partitions, 0));
        let settings = Settings { local_max_age: Millis(0), ..self.config.query.clone() };
        Ok(QueryService::new(QueryDeps {
            catalog: self.catalog.clone().into(),
            partitions,
            cache: empty.clone(),
            hot: empty,
            cold: self.cold().await?,
            owners: Arc::new(IdleOwners(Arc::new(record.clone()))),
            clock: Clock::System,
            metrics: Metrics::default(),
            modes: Arc::new(Modes::default),
            table_since: Arc::new(|_| 0),
            newest_epoch: Arc::new(|| u64::MAX),
            differences: Arc::default(),
            settings,
        }))
    }

    /// How many milliseconds DuckDB takes for each question on the same files; `None`: it cannot read them, or is not there.
    fn asked_of_duckdb(&self, python: &Path, questions: &[Vec<String>]) -> Result<Option<Vec<Vec<f64>>>> {
        if self.config.tiers.cold.kind != TierKind::Embedded || !python.exists() {
            return Ok(None);
        }
        let files = format!("read_parquet('{}/*/{TABLE}/*.parquet')", self.folder.path().display());
        let of_files = |sql: &String| sql.replace(TABLE, &files);
        let questions: Vec<Vec<String>> = questions.iter().map(|same| same.iter().map(of_files).collect()).collect();
        let mut child =
            Command::new(python).args(["-c", DUCKDB]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut input = child.stdin.take().context("it has an input")?;
        input.write_all(&serde_json::to_vec(&questions)?)?;
        drop(input);
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{} has no DuckDB, or it failed: see above", python.display());
        Ok(Some(serde_json::from_slice(&output.stdout)?))
    }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Milliseconds.
async fn ask(service: &QueryService, sql: &str) -> Result<f64> {
    let begun = clock::instant();
    let request = QueryRequest::plain(sql, ClientId(1));
    let answer = service.answer(request).await?;
    let took = begun.elapsed().as_secs_f64() * 1e3;
    let is_by_cold = answer.quality.exact && answer.quality.served_by == [ServedBy::Cold];
    ensure!(is_by_cold && answer.rows.num_rows() > 0, "{sql}: {:?}", answer.quality);
    Ok(took)
}

/// The same kinds of questions for holdfast and DuckDB.
fn questions(days: u32) -> [Vec<String>; 3] {
    let month =
        format!("window_start >= '2026-11-01' and window_start < timestamp '2026-11-01' + interval '{days} days'");
    let mut random = SplitMix::new(2);
    let merchant = |_| {
        let merchant = 1 + random.below(MERCHANTS);
        format!(
            "select window_start, channel, orders, gmv from {TABLE} where merchant_id = {merchant} and {month} \
             order by window_start, channel"
        )
    };
    let totals = format!(
        "select merchant_id, sum(orders) as orders, sum(gmv) as gmv from {TABLE} where {month} group by merchant_id"
    );
    let top = format!("{totals} order by gmv desc, merchant_id limit 10");
    [(0..ASKED_MERCHANTS).map(merchant).collect(), vec![totals; RUNS], vec![top; RUNS]]
}

/// Prints how fast cold is written and answers. `python`: one that has DuckDB.
pub async fn cold(days: u32, file: Option<PathBuf>, python: &Path) -> Result<()> {
    println!("{}", machine::describe());
    let stage = Stage::new(file.as_deref())?;
    let (record, took) = stage.fill(days).await?;
    let rows = MERCHANTS * CHANNELS.len() as u64 * u64::from(days);
    println!(
        "{MERCHANTS} merchants x {} channels x {days} days in {} partitions, one emission a day and partition, kind = \"{}\": \
         {} rows/s written on {} cores",
        CHANNELS.len(),
        stage.config.cluster.partitions,
        stage.config.tiers.cold.kind.name(),
        short(rows as f64 / took.as_secs_f64()),
        cores()
    );
    let questions = questions(days);
    let mut times = Vec::new();
    for same in &questions {
        let service = stage.service(&record).await?;
        let mut of_same = Vec::new();
        for sql in same {
            of_same.push(ask(&service, sql).await?);
        }
        times.push(of_same);
    }
    let beside = stage.asked_of_duckdb(python, &questions)?;
    println!(
        "milliseconds with no file in memory{}",
        if beside.is_some() { " | DuckDB on the same files" } else { "" }
    );
    let figures: [(&str, usize, f64); 4] = [
        ("one merchant's days, p50 of 200", 0, 0.5),
        ("one merchant's days, p99 of 200", 0, 0.99),
        ("totals of all merchants, median", 1, 0.5),
        ("top 10 merchants, median", 2, 0.5),
    ];
    for (name, question, share) in figures {
        let of = |times: &[Vec<f64>]| short(Runs::new(times[question].clone()).percentile(share));
        let beside = beside.as_ref().map(|times| format!(" | {}", of(times))).unwrap_or_default();
        println!("{name}: {}{beside}", of(&times));
    }
    Ok(())
}
