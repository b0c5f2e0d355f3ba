//! `holdfast bench direct`: the direct path to kv while mq refuses all rows, with five times as many rows as it
//! accepts.
//!
//! Invariant: gates and kv are the product's own, and kv is durable. Only mq and the senders are simulated.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use holdfast::config::{ConfigFile, Layers, Loaded};
use holdfast::gate::parse::partitioned_rows::RequestLimits;
use holdfast::gate::parse::row_reader::{BodyFormat, RowReader};
use holdfast::gate::partition::events::{IngestAck, IngestError, IngestRequest};
use holdfast::gate::serve::gates_service::{GateTask, GatesParts, LocalGates};
use holdfast::gate::settings::Settings;
use holdfast::model::actor_epoch::ActorEpoch;
use holdfast::model::id::PartitionId;
use holdfast::model::rows::{Compression, encode_rows};
use holdfast::runtime::clock::{Clock, instant};
use holdfast::runtime::metrics::Metrics;
use holdfast::tiers::kv::Kv;
use holdfast::tiers::kv::embedded::EmbeddedKv;
use holdfast::tiers::mq::memory::MemoryMq;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::machine;
use super::orders::{self, SplitMix};
use super::stats::{Runs, short};

pub const PARTITIONS: u16 = 64;
const PAGE_CACHE: usize = 64 << 20;
/// Rows are sent at this multiple of the accepted rate.
const TIMES: u64 = 5;
const TICK: Duration = Duration::from_millis(20);
/// Until the first burst is used up.
const WARM_UP: Duration = Duration::from_secs(5);
/// Memory is read after each of these parts of the time.
const PARTS: u32 = 5;
const LIMITS: RequestLimits = RequestLimits { row_bytes: 1 << 20, rows: u64::MAX, decoded_bytes: usize::MAX };

/// The outcome of one partition's rows.
#[derive(Debug, Clone, Copy, Default)]
struct Outcome {
    accepted: u64,
    shed: u64,
    refused: u64,
}

/// A request for every partition, with `rows` rows each.
pub fn requests(rows: usize) -> Result<Vec<IngestRequest>> {
    let source = ConfigFile { file: "bench.toml".into(), text: orders::DEFINITION.into() };
    let loaded = Loaded::new(Layers::new(Some(source), [])).map_err(|error| anyhow!("{error}"))?;
    let table = loaded.catalog.table("orders").context("the table was just defined")?.clone();
    let mut text = orders::HEADER.to_owned();
    let count = 4 * rows as u64 * u64::from(PARTITIONS);
    orders::append_rows(&mut text, &mut SplitMix::new(1), 0, count, count, 0);
    let mut reader = RowReader::new(BodyFormat::Csv, table.clone(), PARTITIONS, LIMITS);
    reader.feed(text.as_bytes())?;
    let parts = reader.finish()?.parts;
    ensure!(parts.iter().all(|part| part.rows.num_rows() >= rows), "too few rows for a partition");
    let request = |part: &holdfast::gate::parse::partitioned_rows::PartitionRows| IngestRequest {
        table: table.clone(),
        key: None,
        body: encode_rows(&part.rows.slice(0, rows), Compression::Lz4).into(),
        rows: rows as u32,
        replaces: false,
        weighted: false,
        hours: part.hours,
    };
    Ok(parts.iter().map(request).collect())
}

/// Sends too many rows for a while, and prints their outcomes.
pub async fn direct(rate: u64, seconds: u64) -> Result<()> {
    println!("{}", machine::describe());
    machine::wait_until_idle().await;
    let loaded = Loaded::new(Layers::new(None, [])).map_err(|error| anyhow!("{error}"))?;
    let folder = tempfile::tempdir()?;
    let mq = Arc::new(MemoryMq::new(PARTITIONS));
    mq.set_up(false);
    let directory = LocalGates::default();
    let kv: Arc<dyn Kv> = Arc::new(EmbeddedKv::open(folder.path(), PARTITIONS, PAGE_CACHE)?);
    let parts = GatesParts {
        mq,
        kv: kv.clone(),
        owners: Arc::new(()),
        receipts: Arc::new(()),
        settings: Arc::new(Settings { direct_rate: rate, direct_burst: rate, ..loaded.config.gate }),
        threads: 1,
        restart: loaded.config.node.restart,
        clock: Clock::System,
        metrics: Metrics::default(),
    };
    let gates = GateTask::supervise(parts, directory.clone());
    for partition in (0..PARTITIONS).map(PartitionId) {
        gates.assign(partition, ActorEpoch::from_number(1));
    }
    let rows = (TIMES * rate * TICK.as_millis() as u64 / 1_000 / u64::from(PARTITIONS)).max(1);
    let requests = requests(rows as usize)?;
    flood(&directory, &requests, WARM_UP, &mut vec![Outcome::default(); requests.len()], &mut Vec::new()).await?;
    let memory = || (machine::usage_of(std::process::id()).resident_bytes / 1_000_000).to_string();
    let mut held = vec![memory()];
    let (mut outcomes, mut latencies) = (vec![Outcome::default(); requests.len()], Vec::new());
    for _ in 0..PARTS {
        flood(&directory, &requests, Duration::from_secs(seconds) / PARTS, &mut outcomes, &mut latencies).await?;
        held.push(memory());
        // As slaves do once a snapshot covers the chunks.
        for partition in (0..PARTITIONS).map(PartitionId) {
            kv.trim(partition, kv.head(partition).await?.tip, i64::MAX).await?;
        }
    }
    ensure!(!latencies.is_empty(), "kv accepted nothing");
    let latencies = Runs::new(latencies);
    gates.stop().await;

    let sum = |part: fn(&Outcome) -> u64| outcomes.iter().map(part).sum::<u64>() as f64;
    let (accepted, shed, refused) =
        (sum(|outcome| outcome.accepted), sum(|outcome| outcome.shed), sum(|outcome| outcome.refused));
    let offered = accepted + shed + refused;
    let touched =
        outcomes.iter().filter(|outcome| outcome.shed + outcome.refused > 0).count() as f64 / f64::from(PARTITIONS);
    println!(
        "sent: {} rows/s, {:.1} times what the direct path accepts",
        short(offered / seconds as f64),
        offered / (rate * seconds) as f64
    );
    println!(
        "accepted: {} rows/s, {:.2} of the limit",
        short(accepted / seconds as f64),
        accepted / (rate * seconds) as f64
    );
    println!(
        "until they were in kv, ms: median {}, p99 {}",
        short(latencies.median()),
        short(latencies.percentile(0.99))
    );
    println!(
        "shed: {:.3} of the rows, of {touched:.3} of the merchants; refused for other reasons: {}",
        shed / offered,
        short(refused)
    );
    println!("memory of the process, MB, at first and after each fifth of the time: {}", held.join(" · "));
    Ok(())
}

/// Sends the requests again and again, and adds up their outcomes.
async fn flood(
    directory: &LocalGates,
    requests: &[IngestRequest],
    time: Duration,
    outcomes: &mut [Outcome],
    latencies: &mut Vec<f64>,
) -> Result<()> {
    let mut under_way = JoinSet::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut note = |(index, answer, ms): (usize, Result<IngestAck, IngestError>, f64)| match answer {
        Ok(accepted) => {
            outcomes[index].accepted += u64::from(accepted.rows);
            latencies.push(ms);
        }
        Err(IngestError::Shed { rows }) => outcomes[index].shed += u64::from(rows),
        Err(_) => outcomes[index].refused += u64::from(requests[index].rows),
    };
    let started = instant();
    while started.elapsed() < time {
        ticks.tick().await;
        for (index, request) in requests.iter().enumerate() {
            let gate = directory.find(PartitionId(index as u16)).context("a gate has crashed")?;
            let request = request.clone();
            under_way.spawn(async move {
                let begun = instant();
                let answer = gate.send(request).await.unwrap_or(Err(IngestError::GateStopped));
                (index, answer, begun.elapsed().as_secs_f64() * 1e3)
            });
        }
        while let Some(landed) = under_way.try_join_next() {
            note(landed?);
        }
    }
    while let Some(landed) = under_way.join_next().await {
        note(landed?);
    }
    Ok(())
}
