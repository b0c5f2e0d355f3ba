//! `holdfast bench platform`: from commits in a source database to answers, on real services: latency and throughput.
//!
//! Invariant: a change counts as processed once an exact answer has it. The services' CPU time and memory are shown
//! with holdfast's own.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast::cli::bench::ServiceUrls;
use holdfast::runtime::clock;

use super::cluster::{CheckedAnswer, ProcessCluster, QUERIES};
use super::machine::{self, Usage};
use super::shop::{ShopWriters, WriteLoad};
use super::stats::{Runs, short};

/// One process for each role, so that each role's cost is visible.
const NODES: [&str; 5] = ["master-0", "capture-0", "gate-0", "slave-0", QUERIES[0]];
const COUNT: &str = "select sum(orders) as n from gmv_hour";
/// Writers wait while more changes than this are not counted yet.
const BACKLOG: u64 = 200_000;
const POLL: Duration = Duration::from_millis(2);
/// Pause between queries that read every block.
const SELDOM: Duration = Duration::from_secs(1);
const SETTLES: Duration = Duration::from_secs(120);
/// Load before the first measured commit, so that the servers are warm and have their tables.
const WARM: Duration = Duration::from_secs(10);
/// Merchants of the measured commits.
const PROBES_FROM: u64 = 1_000_000;

struct Platform {
    // Dropped first.
    cluster: ProcessCluster,
    services: ServiceUrls,
}

/// Measures latency at a fixed rate, then the greatest throughput.
pub async fn platform(services: ServiceUrls) -> Result<()> {
    println!("{}", machine::describe());
    let given =
        std::fs::read_to_string(&services.config).with_context(|| format!("reading {}", services.config.display()))?;
    ShopWriters::make(&services.writer).await?;
    machine::wait_until_idle().await;
    let folder = tempfile::tempdir()?;
    let definition = format!("{given}\n{}", super::shop::DEFINITION);
    let cluster = ProcessCluster::start(folder.path(), folder.path(), &definition, &NODES).await?;
    let platform = Platform { cluster, services };
    let left = platform.freshness().await?;
    platform.volume(left).await
}

impl Platform {
    async fn ask(&self, sql: &str) -> Result<CheckedAnswer> {
        let url = self.cluster.url(QUERIES[0], "/api/v1/query");
        ProcessCluster::query(&self.cluster.client, &url, sql).await
    }

    async fn counted(&self, rows: u64) -> Result<()> {
        let begun = clock::instant();
        loop {
            let answer = self.ask(COUNT).await?;
            if answer.is_exact && answer.number == rows {
                return Ok(());
            }
            ensure!(begun.elapsed() < SETTLES, "{rows} rows are not counted within {SETTLES:?}; last: {answer:?}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Measures the time from a commit until an answer has it, under load. Returns the number of rows afterwards.
    async fn freshness(&self) -> Result<u64> {
        let ServiceUrls { writer, rate, probes, .. } = &self.services;
        let shop = ShopWriters::open(writer, WriteLoad::Paced { changes_a_second: *rate }).await?;
        let mut probe = ShopWriters::connect(writer).await?;
        tokio::time::sleep(WARM).await;
        let mut taken = Vec::new();
        for number in 0..u64::from((*probes).max(1)) {
            let merchant = PROBES_FROM + number;
            ShopWriters::order(&mut probe, merchant).await?;
            let committed = clock::instant();
            let sql = format!("{COUNT} where merchant_id = {merchant}");
            while self.ask(&sql).await?.number < 1 {
                ensure!(committed.elapsed() < SETTLES, "a commit is not visible within {SETTLES:?}");
                tokio::time::sleep(POLL).await;
            }
            taken.push(committed.elapsed().as_secs_f64() * 1_000.0);
        }
        let (written, seconds) = (shop.written(), shop.seconds());
        let rows = shop.close().await?.rows() + u64::from((*probes).max(1));
        self.counted(rows).await?;
        let runs = Runs::new(taken);
        let at = |share| short(runs.percentile(share));
        println!(
            "commit to visible in an answer, beside {} changes/s: p50 {} ms, p90 {}, p99 {}, most {} ({probes} commits)",
            short(written.changes() as f64 / seconds),
            at(0.5),
            at(0.9),
            at(0.99),
            at(1.0)
        );
        Ok(rows)
    }

    /// Measures throughput: writers wait while the backlog is too large.
    async fn volume(&self, before: u64) -> Result<()> {
        let used_before = self.used();
        let begun = clock::instant();
        let shop = ShopWriters::open(&self.services.writer, WriteLoad::Most).await?;
        while begun.elapsed() < Duration::from_secs(self.services.seconds) {
            let answer = self.ask(COUNT).await?;
            let waiting = (before + shop.written().rows()).saturating_sub(answer.number);
            shop.hold(waiting > BACKLOG);
            tokio::time::sleep(SELDOM).await;
        }
        let written = shop.close().await?;
        let wrote = begun.elapsed();
        self.counted(before + written.rows()).await?;
        let all = begun.elapsed().as_secs_f64();
        println!(
            "throughput: {} changes/s for {:.0} s ({} changes; the last ones counted {:.1} s after their commit)",
            short(written.changes() as f64 / all),
            all,
            short(written.changes() as f64),
            all - wrote.as_secs_f64()
        );
        println!("{:<14} {:>6} {:>26} {:>10}", "process", "cores", "changes/s per core", "resident");
        for ((name, now), (_, then)) in self.used().into_iter().zip(used_before) {
            let cpu = (now.cpu_seconds - then.cpu_seconds).max(0.01);
            println!(
                "{name:<14} {:>6.2} {:>26} {:>7} MB",
                cpu / all,
                short(written.changes() as f64 / cpu),
                now.resident_bytes >> 20
            );
        }
        Ok(())
    }

    fn used(&self) -> Vec<(String, Usage)> {
        let mut pids = self.services.beside.clone();
        pids.extend(self.cluster.pids());
        pids.push(("this bench".to_owned(), std::process::id()));
        pids.into_iter().map(|(name, pid)| (name, machine::usage_of(pid))).collect()
    }
}
