//! `holdfast bench bypass`: how old answers get when the bypass of kv begins, when a slave fails or
//! joins then, and when kv is used again.
//!
//! Invariant: rows flow and answers are checked all the time. An operator's command degrades kv, so the time to detect
//! an outage is not part of it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast::runtime::clock::{Clock, instant};
use serde_json::json;

use super::cluster::{GATES, MASTERS, ProcessCluster, QUERIES, SLAVES};
use super::failover;
use super::machine;
use super::orders;
use super::stats::{Runs, short};
use super::traffic::Traffic;

/// These join while kv is bypassed: twice as many slaves in all.
const MORE_SLAVES: [&str; 3] = ["slave-3", "slave-4", "slave-5"];
/// Time for owners to save their state with their standbys.
const SAVED: Duration = Duration::from_secs(5);
/// Time for the effects of the last step to end.
const SETTLED: Duration = Duration::from_secs(5);

struct Bench {
    // Dropped before the cluster, so that the clients end first.
    traffic: Traffic,
    cluster: ProcessCluster,
}

/// Measures `rounds` times, with `rows` rows counted before.
pub async fn bypass(rounds: u32, rows: u64) -> Result<()> {
    println!("{}", machine::describe());
    machine::wait_until_idle().await;
    let folder = tempfile::tempdir()?;
    let names = [MASTERS.as_slice(), &["store"], &GATES, &SLAVES, &QUERIES].concat();
    let cluster = ProcessCluster::start(folder.path(), folder.path(), orders::DEFINITION, &names).await?;
    let mut bench = Bench { traffic: Traffic::start(&cluster), cluster };
    failover::load(&bench.cluster, &bench.traffic, rows).await?;
    println!(
        "{} slaves, {} rows of state, {rounds} times; ms until all is exact as of later",
        SLAVES.len(),
        short(rows as f64)
    );
    let (mut calm, mut begun, mut killed, mut ended) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds.max(1) as usize {
        // After the load, too: its remaining work makes answers older for a while.
        tokio::time::sleep(SETTLED).await;
        calm.push(bench.exact_since(instant()).await?);
        begun.push(bench.switch("degraded").await?);
        tokio::time::sleep(SAVED).await;
        killed.push(bench.kill(SLAVES[round % SLAVES.len()]).await?);
        ended.push(bench.switch("auto").await?);
    }
    tokio::time::sleep(SETTLED).await;
    bench.switch("degraded").await?;
    let doubled = bench.double().await?;
    let mut missed = Vec::new();
    let figures = [
        ("nothing happens", 1_000.0, calm),
        ("the bypass of kv begins", 1_000.0, begun),
        ("one of them is killed meanwhile", 3_000.0, killed),
        ("twice as many slaves have their share", 5_000.0, vec![doubled]),
        ("kv is used again", 30_000.0, ended),
    ];
    println!("{:<40} {:>8} {:>8} {:>8}", "ms", "median", "most", "goal");
    for (words, goal, taken) in figures {
        let runs = Runs::new(taken);
        let most = runs.percentile(1.0);
        println!("{words:<40} {:>8} {:>8} {:>8}", short(runs.median()), short(most), short(goal));
        missed.extend((most > goal).then_some(words));
    }
    ensure!(missed.is_empty(), "goals not met: {}", missed.join("; "));
    Ok(())
}

impl Bench {
    /// Milliseconds until an answer is exact as of a time after the command.
    async fn switch(&mut self, mode: &str) -> Result<f64> {
        let url = self.cluster.url(QUERIES[0], "/api/v1/tiers/kv");
        let begun = instant();
        let decided = self.cluster.client.put(url).json(&json!({ "mode": mode })).send().await?;
        if !decided.status().is_success() {
            bail!("kv cannot be held in this mode: {}", decided.text().await.unwrap_or_default());
        }
        self.exact_since(begun).await
    }

    async fn exact_since(&self, begun: std::time::Instant) -> Result<f64> {
        self.traffic.exact(Clock::System.now_ms()).await?;
        Ok(begun.elapsed().as_secs_f64() * 1e3)
    }

    async fn kill(&mut self, slave: &str) -> Result<f64> {
        let begun = instant();
        self.cluster.kill(slave)?;
        let took = self.exact_since(begun).await?;
        self.cluster.run(slave)?;
        self.cluster.wait_until_complete().await?;
        Ok(took)
    }

    async fn double(&mut self) -> Result<f64> {
        let begun = instant();
        for slave in MORE_SLAVES {
            self.cluster.add(slave)?;
        }
        self.cluster.wait_until_complete().await?;
        self.exact_since(begun).await
    }
}
