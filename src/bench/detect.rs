//! `holdfast bench detect`: how soon every node notices that a tier was killed or hangs, and that it is back.
//!
//! Invariant: times run from the signal until the last node has the tier's new mode. Signals go only to processes that
//! were named or started here, and each of them runs again in the end.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use holdfast::cli::bench::ServiceFaults;
use holdfast::model::mode::{Mode, Tier};
use holdfast::runtime::clock::instant;

use super::cluster::{ProcessCluster, QUERIES};
use super::machine;
use super::orders;
use super::stats::Runs;

const STORE: &str = "store";
/// Together they use all tiers.
const NODES: [&str; 5] = ["master-0", "gate-0", "slave-0", "slave-1", QUERIES[0]];
const LOOK: Duration = Duration::from_millis(10);
const GIVES_UP: Duration = Duration::from_secs(60);
/// Pause between two faults.
const REST: Duration = Duration::from_secs(1);

/// Kills and stops each tier in turn.
pub async fn detect(faults: ServiceFaults) -> Result<()> {
    println!("{}", machine::describe());
    machine::wait_until_idle().await;
    let folder = tempfile::tempdir()?;
    let given = match &faults.config {
        Some(file) => std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?,
        None => String::new(),
    };
    let mut nodes = NODES.to_vec();
    nodes.extend(faults.config.is_none().then_some(STORE));
    let definition = format!("{given}\n{}", orders::DEFINITION);
    let cluster = ProcessCluster::start(folder.path(), folder.path(), &definition, &nodes).await?;
    let mut bench = Detect { cluster, faults };
    println!(
        "{} nodes, no load; from the signal until the last node knows, milliseconds, {} times each",
        nodes.len(),
        bench.faults.times
    );
    println!("{:<24} {:>22} {:>22}", "what", "degraded p50 · p99", "normal p50 · p99");
    let services = bench.faults.service.clone();
    for signal in ["KILL", "STOP"] {
        let verb = if signal == "KILL" { "killed" } else { "hangs" };
        if services.is_empty() {
            let all = [Tier::Mq, Tier::Kv, Tier::Hot, Tier::Cache];
            bench.measure(&format!("all tiers: store {verb}"), signal, None, &all).await?;
        }
        for (tier, file) in &services {
            bench.measure(&format!("{} {verb}", tier.name()), signal, Some(file), &[*tier]).await?;
        }
    }
    Ok(())
}

struct Detect {
    cluster: ProcessCluster,
    faults: ServiceFaults,
}

impl Detect {
    async fn measure(&mut self, what: &str, signal: &str, file: Option<&Path>, tiers: &[Tier]) -> Result<()> {
        let (mut lost, mut found) = (Vec::new(), Vec::new());
        for _ in 0..self.faults.times.max(1) {
            self.wait_for_mode(&[Tier::Mq, Tier::Kv, Tier::Hot, Tier::Cache], Mode::Normal).await?;
            tokio::time::sleep(REST).await;
            let begun = instant();
            self.end(signal, file)?;
            let known = self.wait_for_mode(tiers, Mode::Degraded).await;
            lost.push(begun.elapsed());
            let begun = instant();
            self.bring_back(signal, file)?;
            known?;
            self.wait_for_mode(tiers, Mode::Normal).await?;
            found.push(begun.elapsed());
        }
        let shown = |taken: Vec<Duration>| {
            let runs = Runs::new(taken.iter().map(|taken| taken.as_secs_f64() * 1e3).collect());
            format!("{:.0} · {:.0}", runs.median(), runs.percentile(0.99))
        };
        println!("{what:<24} {:>22} {:>22}", shown(lost), shown(found));
        Ok(())
    }

    fn end(&mut self, signal: &str, file: Option<&Path>) -> Result<()> {
        match file {
            Some(file) => send(signal, file),
            None if signal == "KILL" => self.cluster.kill(STORE),
            None => self.cluster.signal(STORE, signal),
        }
    }

    fn bring_back(&mut self, signal: &str, file: Option<&Path>) -> Result<()> {
        match file {
            Some(file) if signal == "STOP" => send("CONT", file),
            Some(_) => {
                let command = self
                    .faults
                    .revive
                    .as_deref()
                    .context("--revive must name the command that starts a killed service")?;
                let done = Command::new("sh").args(["-c", command]).output().context("reviving a service")?;
                ensure!(done.status.success(), "{command}: {}", String::from_utf8_lossy(&done.stderr));
                Ok(())
            }
            None if signal == "KILL" => self.cluster.run(STORE),
            None => self.cluster.signal(STORE, "CONT"),
        }
    }

    /// Waits until every node has the tiers in this mode.
    async fn wait_for_mode(&self, tiers: &[Tier], mode: Mode) -> Result<()> {
        let begun = instant();
        let mut left: Vec<&str> = NODES.to_vec();
        while !left.is_empty() {
            ensure!(
                begun.elapsed() < GIVES_UP,
                "{left:?} did not notice within {GIVES_UP:?} that {tiers:?} are {}",
                mode.as_str()
            );
            let know = join_all(left.iter().map(|node| self.has_mode(node, tiers, mode))).await;
            let mut know = know.into_iter();
            left.retain(|_| !know.next().unwrap_or(false));
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }

    async fn has_mode(&self, node: &str, tiers: &[Tier], mode: Mode) -> bool {
        let Ok(response) = self.cluster.client.get(self.cluster.url(node, "/metrics")).send().await else {
            return false;
        };
        let text = response.text().await.unwrap_or_default();
        let modes: BTreeMap<&str, i64> = (text.lines())
            .filter_map(|line| line.strip_prefix("holdfast_tier_mode{tier=\"")?.split_once("\"} "))
            .filter_map(|(tier, number)| Some((tier, number.trim().parse().ok()?)))
            .collect();
        tiers.iter().all(|tier| modes.get(tier.name()) == Some(&mode.number()))
    }
}

/// Sends a signal to the process whose id is in the file.
fn send(signal: &str, file: &Path) -> Result<()> {
    let pid = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let sent = Command::new("kill").args([format!("-{signal}"), pid.trim().to_owned()]).status()?;
    ensure!(sent.success(), "kill -{signal} {} failed", pid.trim());
    Ok(())
}
