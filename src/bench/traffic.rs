//! Two clients of a cluster whose processes fail: one writes rows, one queries.
//!
//! Invariant: a batch is sent again until it is acknowledged. Every exact answer is compared with the acknowledged and
//! the sent rows, and the first wrong one ends the measurement.

use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use holdfast::runtime::clock::{Clock, instant};
use holdfast::runtime::locks::lock;
use tokio::task::JoinHandle;

use super::cluster::{GATES, ProcessCluster, QUERIES};
use super::orders::{CHANNELS, HEADER, even_merchants};

/// The default.
const PARTITIONS: u16 = 64;
/// Pause between batches: this is no measurement under heavy load.
const PAUSE: Duration = Duration::from_millis(50);
/// Resolution of the measured times. More queries would take CPU time that the processes need to recover.
const ASK_EVERY: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_millis(20);
const GIVES_UP: Duration = Duration::from_secs(60);

/// The clients' observations.
#[derive(Default)]
pub struct Seen {
    begun: u64,
    /// Time of each batch's acknowledgement.
    acknowledged_ms: Vec<i64>,
    /// `as_of` of the newest exact answer.
    pub exact_ms: i64,
    pub wrong: Option<String>,
    /// Requests that ended since the last reset.
    pub write: WorstRequests,
    pub ask: WorstRequests,
}

/// A client's worst requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct WorstRequests {
    pub most_attempts: u32,
    pub slowest: Duration,
}

impl WorstRequests {
    fn add(&mut self, attempts: u32, took: Duration) {
        self.most_attempts = self.most_attempts.max(attempts);
        self.slowest = self.slowest.max(took);
    }
}

/// Both clients. They end when this is dropped.
pub struct Traffic {
    pub seen: Arc<Mutex<Seen>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Traffic {
    pub fn start(cluster: &ProcessCluster) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let gates = GATES.map(|gate| cluster.url(gate, "/api/v1/ingest/orders"));
        let queries = QUERIES.map(|query| cluster.url(query, "/api/v1/query"));
        let merchants = even_merchants(1, PARTITIONS);
        let question = question(&merchants);
        let writer = write(cluster.client.clone(), gates, merchants, seen.clone());
        let reader = ask(cluster.client.clone(), queries, question, seen.clone());
        Self { seen, tasks: vec![tokio::spawn(writer), tokio::spawn(reader)] }
    }

    /// Forgets earlier requests.
    pub fn reset(&self) {
        let mut seen = lock(&self.seen);
        (seen.write, seen.ask) = Default::default();
    }

    /// Waits for an exact answer as of `since_ms` or later.
    pub async fn exact(&self, since_ms: i64) -> Result<()> {
        let begun = instant();
        loop {
            {
                let seen = lock(&self.seen);
                if let Some(wrong) = &seen.wrong {
                    bail!("{wrong}");
                }
                if seen.exact_ms >= since_ms {
                    return Ok(());
                }
            }
            if begun.elapsed() > GIVES_UP {
                bail!("no exact answer within {GIVES_UP:?}");
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// A query over the writer's own day and merchants, which reads the record and one block of every partition.
fn question(merchants: &[u64]) -> String {
    let merchants: Vec<String> = merchants.iter().map(u64::to_string).collect();
    let day = "window_start >= '2026-11-02 00:00:00'";
    format!("select sum(orders) as n from gmv_hour where {day} and merchant_id in ({})", merchants.join(", "))
}

/// A batch's rows: one for each merchant, so that every partition gets one.
fn rows(batch: u64, merchants: &[u64]) -> String {
    let mut text = HEADER.to_owned();
    for (row, merchant) in (0..).zip(merchants) {
        let channel = CHANNELS[row as usize % CHANNELS.len()];
        let order = 1_000_000_000 + batch * u64::from(PARTITIONS) + row;
        writeln!(text, "{order},{merchant},{channel},1.00,2026-11-02 10:00:00")
            .expect("writing to a string does not fail");
    }
    text
}

async fn write(client: reqwest::Client, gates: [String; 2], merchants: Vec<u64>, seen: Arc<Mutex<Seen>>) {
    let mut turn = 0;
    for batch in 0.. {
        lock(&seen).begun = batch + 1;
        let (begun, key) = (instant(), format!("bench-{batch}"));
        for attempts in 1.. {
            turn += 1;
            if ProcessCluster::ingest(&client, &gates[turn % 2], &key, rows(batch, &merchants)).await.is_ok() {
                let mut seen = lock(&seen);
                seen.acknowledged_ms.push(Clock::System.now_ms());
                seen.write.add(attempts, begun.elapsed());
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn ask(client: reqwest::Client, queries: [String; 2], question: String, seen: Arc<Mutex<Seen>>) {
    let mut turn = 0;
    loop {
        let begun = instant();
        for attempts in 1.. {
            turn += 1;
            if let Ok(answer) = ProcessCluster::query(&client, &queries[turn % 2], &question).await {
                let mut seen = lock(&seen);
                seen.ask.add(attempts, begun.elapsed());
                if answer.is_exact {
                    let rows = u64::from(PARTITIONS);
                    let least = seen.acknowledged_ms.partition_point(|at_ms| *at_ms < answer.as_of_ms) as u64 * rows;
                    let most = seen.begun * rows;
                    if !(least..=most).contains(&answer.number) {
                        let number = answer.number;
                        seen.wrong =
                            Some(format!("an exact answer has {number} rows, but {least} to {most} are possible"));
                    }
                    seen.exact_ms = seen.exact_ms.max(answer.as_of_ms);
                }
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}
