//! `holdfast bench stages`: each step from CSV bytes to stored results alone, on one core, with the same rows.
//!
//! Invariant: every step runs the product's own code on durable tiers, embedded ones or the services of a
//! configuration. Only the actors between the steps are missing.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast::config::{ConfigFile, Layers, Loaded};
use holdfast::gate::parse::partitioned_rows::{PartitionRows, RequestLimits};
use holdfast::gate::parse::row_reader::{BodyFormat, RowReader};
use holdfast::gate::partition::chunk_builder::mq_offsets;
use holdfast::model::applied::Applied;
use holdfast::model::batch::{Batch, BatchHeader, BatchTime, Chunk};
use holdfast::model::block::StoredBlock;
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, SourceId, Tip};
use holdfast::model::position::{Position, Span};
use holdfast::model::rows::{Compression, decode_rows, encode_rows};
use holdfast::node::external::{AdapterDeps, Externals};
use holdfast::runtime::clock;
use holdfast::slave::fold::Fold;
use holdfast::tiers::hot::embedded::EmbeddedHot;
use holdfast::tiers::kv::embedded::EmbeddedKv;
use holdfast::tiers::kv::{Append, ChunkRead, Kv};
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::embedded::EmbeddedMq;
use holdfast::tiers::{Sink, SinkWrite};

use super::machine;
use super::orders::{self, SplitMix};
use super::stats::{Runs, short};

const PARTITIONS: u16 = 64;
const ROWS_A_REQUEST: u64 = 100_000;
const SLICE: usize = 256 << 10;
const PAGE_CACHE: usize = 64 << 20;
pub const LIMITS: RequestLimits = RequestLimits { row_bytes: 1 << 20, rows: u64::MAX, decoded_bytes: usize::MAX };

/// The names of the steps, in the order of the flow.
const STEPS: [&str; 11] = [
    "parse and spread over partitions",
    "encode (Arrow IPC, LZ4)",
    "mq append, durable",
    "kv append, one chunk after another",
    "kv read, all chunks again",
    "decode",
    "fold, every second row a new group",
    "fold, all groups known",
    "encode blocks",
    "hot write",
    "fold alone: one partition, large batches",
];

const HOT: usize = 9;
const READ_BYTES: usize = 4 << 20;

/// Rows of a batch when folding is measured alone: as many as a chunk can have.
const ROWS_OF_A_CHUNK: u64 = 100_000;

/// The catalog of these definitions.
pub fn catalog(definitions: &str) -> Result<Catalog> {
    let source = ConfigFile { file: "bench.toml".into(), text: definitions.into() };
    let loaded = Loaded::new(Layers::new(Some(source), [])).map_err(|error| anyhow!("{error}"))?;
    Ok(loaded.catalog)
}

/// The tiers that the steps use.
struct Tiers {
    mq: Arc<dyn Mq>,
    kv: Arc<dyn Kv>,
    hot: Arc<dyn Sink>,
    _folder: Option<tempfile::TempDir>,
}

impl Tiers {
    fn embedded() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        Ok(Self {
            mq: Arc::new(EmbeddedMq::open(&folder.path().join("mq"), PARTITIONS, PAGE_CACHE)?),
            kv: Arc::new(EmbeddedKv::open(&folder.path().join("kv"), PARTITIONS, PAGE_CACHE)?),
            hot: Arc::new(EmbeddedHot::open(&folder.path().join("hot"), PARTITIONS, PAGE_CACHE)?),
            _folder: Some(folder),
        })
    }

    /// The services of a configuration; other tiers are embedded.
    async fn services(file: &Path) -> Result<Self> {
        let source = ConfigFile::read(file)?;
        let text = format!("{}\n{}", source.text, orders::DEFINITION);
        let loaded = Loaded::new(Layers::new(Some(ConfigFile { text, ..source }), []))?;
        ensure!(loaded.config.cluster.partitions == PARTITIONS, "[cluster] partitions must be {PARTITIONS}");
        let Loaded { config, catalog, folder } = &loaded;
        let services =
            Externals::open(&AdapterDeps { config, catalog, secrets: folder, clock: &clock::Clock::System })?;
        services.check().await?;
        let embedded = Self::embedded()?;
        Ok(Self {
            hot: services.hot().unwrap_or(embedded.hot),
            mq: services.mq.unwrap_or(embedded.mq),
            kv: services.kv.unwrap_or(embedded.kv),

            ..embedded
        })
    }
}

/// Runs every step over `rows` rows, `runs` times; on the services of the configuration `file`, if there is one.
pub async fn stages(rows: u64, runs: u32, file: Option<PathBuf>) -> Result<()> {
    println!("{}", machine::describe());
    let mut times: Vec<Vec<f64>> = vec![Vec::new(); STEPS.len()];
    let mut written = 0;
    for _ in 0..runs {
        let tiers = match &file {
            Some(file) => Tiers::services(file).await?,
            None => Tiers::embedded()?,
        };
        machine::wait_until_idle().await;
        let (taken, blocks) = run(&tiers, rows).await?;
        written = blocks;
        for (step, taken) in taken.into_iter().enumerate() {
            times[step].push(taken.as_secs_f64() * 1e9 / rows as f64);
        }
    }
    println!("{} rows, {} merchants x 4 channels x 24 hours, one core", short(rows as f64), orders::MERCHANTS);
    println!("{:<42} {:>28} {:>16}", "step", "ns a row", "rows/s");
    for (name, times) in STEPS.iter().zip(&times) {
        let runs = Runs::new(times.clone());
        println!("{name:<42} {:>28} {:>16}", runs.to_string(), short(1e9 / runs.median()));
    }
    let seconds = Runs::new(times[HOT].clone()).median() * rows as f64 / 1e9;
    println!("hot took {} metric rows, {} a second", short(written as f64), short(written as f64 / seconds));
    Ok(())
}

fn batch(part: &PartitionRows, from: &mut [u64], body: Bytes, fingerprint: u64) -> Batch {
    let rows = part.rows.num_rows();
    let start = Position::ZERO.plus(from[part.partition.0 as usize]);
    from[part.partition.0 as usize] += rows as u64;
    let header = BatchHeader {
        source: SourceId::push("orders", 1),
        span: Span::new(start, start.plus(rows as u64)),
        table: "orders".into(),
        schema: fingerprint,
        rows: rows as u32,
        weighted: false,
        positioned: false,
        time: BatchTime::Unknown,
        hours: part.hours,
    };
    Batch { header, body }
}

/// The time of each step, and the number of metric rows written to hot.
async fn run(tiers: &Tiers, rows: u64) -> Result<([Duration; STEPS.len()], usize)> {
    let Tiers { mq, kv, .. } = tiers;
    let catalog = catalog(orders::DEFINITION)?;
    let table = catalog.table("orders").context("the table was just defined")?.clone();
    let mut folds: Vec<Fold> = (0..PARTITIONS).map(|_| Fold::new(&catalog)).collect();
    // Services still have the data of earlier runs: this one uses a higher epoch.
    let partitions = || (0..PARTITIONS).map(PartitionId);
    let mut begun: Vec<Tip> =
        try_join_all(partitions().map(|it| kv.head(it))).await?.into_iter().map(|head| head.tip).collect();
    let epoch = begun.iter().map(|tip| tip.epoch).max().unwrap_or_default() + 1;
    let mut tips = begun.clone();
    let mut positions = vec![0; PARTITIONS as usize];
    let mut applied = vec![Applied::default(); PARTITIONS as usize];
    let mut taken = [Duration::ZERO; STEPS.len()];
    let mut random = SplitMix::new(1);
    let mut text = String::new();
    for first in (0..rows).step_by(ROWS_A_REQUEST as usize) {
        text.clear();
        text.push_str(orders::HEADER);
        orders::append_rows(&mut text, &mut random, first, ROWS_A_REQUEST.min(rows - first), rows, 0);

        let start = clock::instant();
        let mut reader = RowReader::new(BodyFormat::Csv, table.clone(), PARTITIONS, LIMITS);
        text.as_bytes().chunks(SLICE).try_for_each(|slice| reader.feed(slice))?;
        let parsed = reader.finish()?;
        taken[0] += start.elapsed();

        let start = clock::instant();
        let bodies: Vec<Bytes> =
            parsed.parts.iter().map(|part| encode_rows(&part.rows, Compression::Lz4).into()).collect();
        taken[1] += start.elapsed();

        let batches: Vec<(PartitionId, Batch)> = (parsed.parts.iter().zip(bodies))
            .map(|(part, body)| (part.partition, batch(part, &mut positions, body, table.fingerprint)))
            .collect();
        let start = clock::instant();
        try_join_all(batches.iter().map(|(partition, batch)| mq.publish(*partition, batch.clone()))).await?;
        taken[2] += start.elapsed();

        let start = clock::instant();
        for (partition, batch) in &batches {
            let index = partition.0 as usize;
            let id = Tip::new(epoch, tips[index].number + 1);
            applied[index].add(&batch.header.source, batch.header.span, 0);
            // Without its offsets, kv would take the batch for one that mq lacks, and sync it.
            let batches = vec![batch.clone(), mq_offsets(id.number - 1, id.number, BatchTime::Unknown)];
            let chunk = Chunk { id, previous: tips[index], at_ms: 0, batches };
            let delta = applied[index].delta([&batch.header.source]);
            kv.append(*partition, Append { chunk, offset: 1, applied: delta, forget: vec![] }).await?;
            tips[index] = id;
        }
        taken[3] += start.elapsed();

        let start = clock::instant();
        for partition in partitions() {
            let after = &mut begun[partition.0 as usize];
            while let ChunkRead::Next(chunks) = kv.chunks(partition, *after, READ_BYTES).await? {
                let Some(last) = chunks.last() else { break };
                *after = last.id;
            }
        }
        taken[4] += start.elapsed();

        let start = clock::instant();
        let decoded = (batches.iter())
            .map(|(partition, batch)| Ok((*partition, decode_rows(&table.schema, &batch.body)?)))
            .collect::<Result<Vec<_>>>()?;
        taken[5] += start.elapsed();

        // With new groups, and again with known ones.
        for taken in &mut taken[6..=7] {
            let start = clock::instant();
            decoded.iter().try_for_each(|(partition, rows)| folds[partition.0 as usize].apply(&table, rows, None))?;
            *taken += start.elapsed();
        }
    }
    let metric_rows = emit(tiers, &mut folds, &mut taken).await?;
    taken[10] = fold_alone(&catalog, rows)?;
    Ok((taken, metric_rows))
}

/// Encodes all blocks and writes them to hot. Gives the number of their rows.
async fn emit(Tiers { hot, .. }: &Tiers, folds: &mut [Fold], taken: &mut [Duration]) -> Result<usize> {
    let mut metric_rows = 0;
    for (index, fold) in folds.iter_mut().enumerate() {
        let partition = PartitionId(index as u16);
        let tip = hot.head(partition).await?.tip;
        let start = clock::instant();
        let names: Vec<_> = fold.settle().into_iter().map(|block| block.name).collect();
        let version = Tip::new(tip.epoch + 1, 1);
        let blocks: Vec<_> = (fold.encode(&names).into_iter().zip(&names))
            .filter_map(|(rows, name)| Some((name.clone(), StoredBlock { version, rows: rows? })))
            .collect();
        taken[8] += start.elapsed();
        metric_rows += fold.rows();
        let start = clock::instant();
        let write = SinkWrite { expect: tip, tip: version, blocks, ..SinkWrite::default() };
        hot.write(partition, write).await?;
        taken[HOT] += start.elapsed();
    }
    Ok(metric_rows)
}

/// Folds one partition's rows in batches as large as a chunk, after all groups are known.
fn fold_alone(catalog: &Catalog, rows: u64) -> Result<Duration> {
    let table = catalog.table("orders").context("the table was just defined")?.clone();
    let mut random = SplitMix::new(1);
    let mut text = orders::HEADER.to_owned();
    let of_all = ROWS_OF_A_CHUNK * u64::from(PARTITIONS);
    orders::append_rows(&mut text, &mut random, 0, of_all, of_all, 0);
    let mut reader = RowReader::new(BodyFormat::Csv, table.clone(), PARTITIONS, LIMITS);
    reader.feed(text.as_bytes())?;
    let parsed = reader.finish()?;
    let part = parsed.parts.first().context("a partition has rows")?;
    let mut fold = Fold::new(catalog);
    fold.apply(&table, &part.rows, None)?;
    let times = rows.div_ceil(part.rows.num_rows() as u64);
    let start = clock::instant();
    for _ in 0..times {
        fold.apply(&table, &part.rows, None)?;
    }
    Ok(start.elapsed().mul_f64(rows as f64 / (times * part.rows.num_rows() as u64) as f64))
}
