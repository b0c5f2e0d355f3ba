//! `holdfast bench failover`: how long a cluster of real processes takes to replace a killed or stopped one, with the
//! goals.
//!
//! Invariant: rows flow and answers are checked all the time. Each measurement begins with a complete cluster and runs
//! from the signal until a client sees the recovery.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use holdfast::cli::bench::FailureKind;
use holdfast::runtime::clock::{Clock, instant};
use holdfast::runtime::locks::lock;

use super::cluster::{GATES, MASTERS, ProcessCluster, QUERIES, SLAVES};
use super::machine;
use super::orders::{self, SplitMix};
use super::stats::{Runs, short};
use super::traffic::Traffic;

const ROWS_A_REQUEST: u64 = 100_000;
/// A request to the masters is sent this often, to one node after the other.
const ASK_EVERY: Duration = Duration::from_millis(20);
const GIVES_UP: Duration = Duration::from_secs(60);
/// Time in which a replaced process that runs again could do harm.
const HARM: Duration = Duration::from_millis(500);
/// Time for clients to run into the killed process.
const MEET: Duration = Duration::from_millis(1_500);

fn label(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::MasterKilled => "active master killed: the next one commits",
        FailureKind::MasterStopped => "active master stopped: the next one commits",
        FailureKind::SlaveKilled => "slave killed: all is exact as of later",
        FailureKind::SlaveStopped => "slave stopped: all is exact as of later",
        FailureKind::GateKilled => "gate killed: its clients' slowest request",
        FailureKind::QueryKilled => "query node killed: its clients' slowest query",
    }
}

/// The goal for p99, in milliseconds.
fn p99_goal(kind: FailureKind) -> Option<f64> {
    match kind {
        FailureKind::MasterKilled => Some(800.0),
        FailureKind::MasterStopped | FailureKind::SlaveKilled => Some(1_500.0),
        FailureKind::SlaveStopped => Some(3_000.0),
        FailureKind::GateKilled | FailureKind::QueryKilled => None,
    }
}

/// Measures `kills` failures of each kind, with so many rows counted so long before. Without `kinds`, measures all kinds.
/// The processes' logs go to `logs`, with a list of all failures.
pub async fn failover(
    (kills, pause): (u32, Duration),
    (rows, settle): (u64, Duration),
    kinds: Vec<FailureKind>,
    logs: Option<PathBuf>,
) -> Result<()> {
    println!("{}", machine::describe());
    machine::wait_until_idle().await;
    let folder = tempfile::tempdir()?;
    let list = match &logs {
        None => None,
        Some(logs) => {
            std::fs::create_dir_all(logs).with_context(|| format!("creating {}", logs.display()))?;
            Some(File::create(logs.join("kills.txt"))?)
        }
    };
    let names = [MASTERS.as_slice(), &["store"], &GATES, &SLAVES, &QUERIES].concat();
    let logs = logs.as_deref().unwrap_or(folder.path());
    let cluster = ProcessCluster::start(folder.path(), logs, orders::DEFINITION, &names).await?;
    let mut bench = Failover { traffic: Traffic::start(&cluster), cluster, list, pause, most_attempts: 0, turn: 0 };
    load(&bench.cluster, &bench.traffic, rows).await?;
    tokio::time::sleep(settle).await;
    println!(
        "{} masters, a store, {} gates, {} slaves, {} query nodes; {} rows of state; each kind {kills} times",
        MASTERS.len(),
        GATES.len(),
        SLAVES.len(),
        QUERIES.len(),
        short(rows as f64)
    );
    println!("{:<50} {:>8} {:>8} {:>8} {:>16} {:>8}", "ms", "median", "p99", "most", "spread", "goal p99");
    let kinds = if kinds.is_empty() { FailureKind::value_variants().to_vec() } else { kinds };
    let mut missed = Vec::new();
    for kind in kinds {
        let runs = bench.measure(kind, kills).await.with_context(|| label(kind))?;
        bench.check_state(rows).await.with_context(|| label(kind))?;
        let p99 = runs.percentile(0.99);
        let (least, most) = (runs.percentile(0.0), runs.percentile(1.0));
        let goal = p99_goal(kind).map_or("–".to_owned(), short);
        let spread = format!("{}–{}", short(least), short(most));
        let (median, shown) = (short(runs.median()), short(p99));
        println!("{:<50} {median:>8} {shown:>8} {:>8} {spread:>16} {goal:>8}", label(kind), short(most));
        if p99_goal(kind).is_none() {
            println!("{:<50} {:>8}", "  attempts that a request needed at most (goal 2)", bench.most_attempts);
            missed.extend((bench.most_attempts > 2).then(|| label(kind)));
        }
        missed.extend(p99_goal(kind).filter(|goal| p99 > *goal).map(|_| label(kind)));
    }
    match missed[..] {
        [] => Ok(()),
        _ => bail!("goals not met: {}", missed.join("; ")),
    }
}

struct Failover {
    // Dropped before the cluster, so that the clients end first.
    traffic: Traffic,
    cluster: ProcessCluster,
    list: Option<File>,
    /// Before each failure.
    pause: Duration,
    /// For the kind that was measured last.
    most_attempts: u32,
    turn: usize,
}

/// Counts one day's rows, spread over all partitions.
pub async fn load(cluster: &ProcessCluster, traffic: &Traffic, rows: u64) -> Result<()> {
    let mut random = SplitMix::new(1);
    for first in (0..rows).step_by(ROWS_A_REQUEST as usize) {
        let mut text = orders::HEADER.to_owned();
        orders::append_rows(&mut text, &mut random, first, ROWS_A_REQUEST.min(rows - first), rows, 0);
        let url = cluster.url(GATES[0], "/api/v1/ingest/orders");
        ProcessCluster::ingest(&cluster.client, &url, &format!("state-{first}"), text).await?;
    }
    traffic.exact(Clock::System.now_ms()).await
}

/// Counts the rows that were there before the first failure.
const STATE: &str = "select sum(orders) as n from gmv_hour where window_start < '2026-11-02 00:00:00'";

impl Failover {
    /// Checks that every row of `load` is still counted, once.
    async fn check_state(&mut self, rows: u64) -> Result<()> {
        let (url, begun) = (self.cluster.url(QUERIES[0], "/api/v1/query"), instant());
        self.cluster.wait_until_complete().await?;
        while begun.elapsed() < GIVES_UP {
            if let Ok(answer) = ProcessCluster::query(&self.cluster.client, &url, STATE).await
                && answer.is_exact
            {
                ensure!(answer.number == rows, "an answer said exact with {} of {rows} rows of state", answer.number);
                return Ok(());
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
        bail!("no exact answer over the state within {GIVES_UP:?}");
    }

    async fn measure(&mut self, kind: FailureKind, kills: u32) -> Result<Runs> {
        self.most_attempts = 0;
        let mut taken = Vec::new();
        for _ in 0..kills.max(1) {
            self.cluster.wait_until_complete().await?;
            tokio::time::sleep(self.pause).await;
            self.traffic.exact(Clock::System.now_ms()).await?;
            self.turn += 1;
            let took = match kind {
                FailureKind::MasterKilled => self.master("KILL").await,
                FailureKind::MasterStopped => self.master("STOP").await,
                FailureKind::SlaveKilled => self.slave("KILL").await,
                FailureKind::SlaveStopped => self.slave("STOP").await,
                FailureKind::GateKilled => self.client_of(GATES[self.turn % GATES.len()]).await,
                FailureKind::QueryKilled => self.client_of(QUERIES[self.turn % QUERIES.len()]).await,
            };
            taken.push(took?.as_secs_f64() * 1e3);
        }
        self.cluster.wait_until_complete().await?;
        self.traffic.exact(Clock::System.now_ms()).await?;
        Ok(Runs::new(taken))
    }

    fn end(&mut self, name: &str, signal: &str) -> Result<()> {
        if signal == "KILL" { self.cluster.kill(name) } else { self.cluster.signal(name, signal) }
    }

    /// Adds a failure of `victim`, `took` ago, to the list.
    fn note(&mut self, kind: FailureKind, victim: &str, took: Duration) -> Result<()> {
        let Some(list) = &mut self.list else { return Ok(()) };
        let at_ms = Clock::System.now_ms() - took.as_millis() as i64;
        let at = chrono::DateTime::from_timestamp_millis(at_ms).unwrap_or_default();
        Ok(writeln!(list, "{} {victim} {kind:?} {} ms", at.format("%FT%T%.3fZ"), took.as_millis())?)
    }

    fn bring_back(&mut self, name: &str, signal: &str) -> Result<()> {
        if signal == "KILL" { self.cluster.run(name) } else { self.cluster.signal(name, "CONT") }
    }

    async fn master(&mut self, signal: &str) -> Result<Duration> {
        const DECIDED: &str = "/api/v1/tiers/cache";
        let active = self.cluster.active().await?;
        let commits = ProcessCluster::commits(self.cluster.client.clone(), self.cluster.url(&active, DECIDED)).await;
        ensure!(commits, "{active} does not commit although nothing is wrong");
        let begun = instant();
        self.end(&active, signal)?;
        let others = MASTERS.iter().chain(&GATES).chain(&QUERIES).filter(|name| **name != active);
        let others: Vec<String> = others.map(|name| self.cluster.url(name, DECIDED)).collect();
        let mut asked = tokio::task::JoinSet::new();
        let mut due = tokio::time::interval(ASK_EVERY);
        let mut others = others.into_iter().cycle();
        let took = loop {
            tokio::select! {
                Some(decided) = asked.join_next() => if decided.unwrap_or(false) { break begun.elapsed() },
                _ = due.tick() => {
                    let url = others.next().context("there are other nodes")?;
                    asked.spawn(ProcessCluster::commits(self.cluster.client.clone(), url));
                }
            }
            if begun.elapsed() > GIVES_UP {
                bail!("no master commits within {GIVES_UP:?}");
            }
        };
        drop(asked);
        self.note(
            if signal == "KILL" { FailureKind::MasterKilled } else { FailureKind::MasterStopped },
            &active,
            took,
        )?;
        self.bring_back(&active, signal)?;
        Ok(took)
    }

    async fn slave(&mut self, signal: &str) -> Result<Duration> {
        let victim = SLAVES[self.turn % SLAVES.len()];
        let (begun, begun_ms) = (instant(), Clock::System.now_ms());
        self.end(victim, signal)?;
        self.traffic.exact(begun_ms + 1).await?;
        let took = begun.elapsed();
        self.note(if signal == "KILL" { FailureKind::SlaveKilled } else { FailureKind::SlaveStopped }, victim, took)?;
        self.bring_back(victim, signal)?;
        if signal != "KILL" {
            tokio::time::sleep(HARM).await;
            self.traffic.exact(Clock::System.now_ms()).await?;
        }
        Ok(took)
    }

    /// The slowest request of clients whose node was killed.
    async fn client_of(&mut self, victim: &str) -> Result<Duration> {
        self.traffic.reset();
        self.cluster.kill(victim)?;
        tokio::time::sleep(MEET).await;
        self.traffic.exact(Clock::System.now_ms()).await?;
        let worst = {
            let seen = lock(&self.traffic.seen);
            if victim.starts_with("gate") { seen.write } else { seen.ask }
        };
        self.most_attempts = self.most_attempts.max(worst.most_attempts);
        self.cluster.run(victim)?;
        Ok(worst.slowest)
    }
}
