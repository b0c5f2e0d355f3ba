//! Collects the reports of this process's tasks: for the masters, for readiness and for the gauges.
//!
//! Invariant: a task that does not answer in time delays nothing else.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_gate::serve::gate_actor::GateReport;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::mode::Tier;
use holdfast_model::report::{Freshness, NodeRates, NodeReport, RowsWithoutOwner, TaskReport};
use holdfast_model::task::{NodeName, Role, Task};
use holdfast_net::directory_lookup;
use holdfast_net::peers::DirectoryWatch;
use holdfast_query::alerts::alerts_service::Alerts;
use holdfast_query::read::differences::Differences;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::linux_process;
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::{Metrics, SourceTableLabel, TaskLabel};
use holdfast_slave::partition::events::PartitionReport;
use holdfast_slave::partition::phase::PartitionPhase;

use super::availability_log::AvailabilityLog;
use super::disk_probe::DiskProbe;
use super::roles::Roles;
use super::source_probes::SourceProbes;
use super::task_reports::{AwayTiers, KnownReports, Reports};
use super::tiers::Tiers;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// What a node's report is made from.
pub struct Observed {
    pub me: NodeName,
    pub build: &'static str,
    pub roles: Roles,
    pub tiers: Tiers,
    pub directories: DirectoryWatch,
    /// Between answers from the cache and from its fallbacks, as queries found them.
    pub differences: Arc<Differences>,
    pub alerts: Option<Arc<Alerts>>,
    pub source_probes: Option<Arc<SourceProbes>>,
    pub disk: Arc<DiskProbe>,
    pub availability: Arc<AvailabilityLog>,
    pub clock: Clock,
    pub metrics: Metrics,
}

/// Makes the node's reports.
pub struct Observer {
    observed: Observed,
    started_ms: i64,
    sampled: Mutex<Sampled>,
    known: Mutex<KnownReports>,
    /// How many deleted keys each partition had erased at the last sample.
    erased: Mutex<BTreeMap<PartitionId, u32>>,
    /// A report has seen to the sample since `sample` last looked.
    is_sampled: AtomicBool,
}

/// The last sample, and the rates since the one before.
#[derive(Debug, Clone, Default)]
struct Sampled {
    at_ms: i64,
    ingested: u64,
    applied: u64,
    queries: u64,
    precomputed: u64,
    without_cold: u64,
    cpu_seconds: f64,
    freshness_buckets: Vec<(f64, u64)>,
    rates: NodeRates,
    /// Calls to each tier, in total and per second.
    calls: [u64; Tier::ALL.len()],
    call_rates: [f64; Tier::ALL.len()],
    freshness: Freshness,
    /// Share of the cores in use, 0 to 1.
    load: f64,
}

impl Observer {
    pub fn new(observed: Observed) -> Self {
        let started_ms = observed.clock.now_ms();
        Self {
            observed,
            started_ms,
            sampled: Mutex::default(),
            known: Mutex::default(),
            erased: Mutex::default(),
            is_sampled: AtomicBool::new(false),
        }
    }

    pub fn availability(&self) -> Arc<AvailabilityLog> {
        self.observed.availability.clone()
    }

    async fn ask(&self) -> Reports {
        let (gates, partitions) = self.observed.roles.observe().await;
        let store = self.observed.tiers.store.as_ref().map(|store| store.state());
        Reports {
            gates,
            partitions,
            captures: self.observed.roles.captures(),
            views: self.observed.roles.views.reports(),
            store,
        }
    }

    /// The tasks that the newest directory assigns to this node, with the epochs of the assignments.
    fn own_tasks(&self) -> Vec<(Task, Epoch)> {
        let directory = self.observed.directories.borrow();
        let own = directory.tasks.iter().filter(|(_, assignment)| assignment.owner.as_ref() == Some(&self.observed.me));
        own.map(|(task, assignment)| (task.clone(), assignment.epoch)).collect()
    }

    /// Has every task of this node caught up with its input and published its results?
    pub async fn is_caught_up(&self) -> bool {
        let reports = self.ask().await;
        let caught_up = |report: &PartitionReport| {
            let reading = matches!(report.standing, PartitionPhase::Loading(_) | PartitionPhase::CatchingUp { .. });
            !reading && [&report.hot, &report.cache].iter().any(|sink| sink.last_emission_ms.is_some())
        };
        let partitions: BTreeMap<_, _> =
            reports.partitions.running.iter().map(|report| (report.partition, caught_up(report))).collect();
        self.own_tasks().iter().all(|(task, _)| match task {
            Task::Compute(partition) => partitions.get(partition) == Some(&true),
            Task::Gate(partition) => reports.gates.running.iter().any(|report| report.partition == *partition),
            _ => true,
        })
    }

    /// Does kv have all rows that were acknowledged here?
    pub async fn is_drained(&self) -> bool {
        let reports = self.ask().await;
        let drained = |report: &GateReport| report.mq_lag_batches == 0 && report.in_flight == 0;
        let gates = &reports.gates;
        gates.restarting.is_empty() && gates.busy.is_empty() && gates.running.iter().all(drained)
    }

    /// How many deleted keys a partition has erased; `None`: it does not run here, or is busy.
    pub fn erased_keys(&self, partition: PartitionId) -> Option<u32> {
        lock(&self.erased).get(&partition).copied()
    }

    /// This node's report to the masters, as of now.
    pub async fn report(&self) -> NodeReport {
        let reports = self.ask().await;
        let tasks = self.tasks(&reports);
        let age_ms = self.observed.clock.now_ms().abs_diff(lock(&self.sampled).at_ms);
        if Duration::from_millis(age_ms) >= SAMPLE_EVERY / 2 {
            self.note(&reports, &tasks);
        }
        self.is_sampled.store(true, Ordering::Relaxed);
        let sampled = lock(&self.sampled).clone();
        let mut tiers = self.observed.tiers.reports();
        tiers.iter_mut().zip(sampled.call_rates).for_each(|(tier, calls)| tier.calls = calls);
        let mut reaches = self.observed.tiers.reaches();
        reaches.extend(self.observed.source_probes.iter().flat_map(|probes| probes.results()));
        reaches.extend(self.observed.disk.result());
        NodeReport {
            at_ms: self.observed.clock.now_ms(),
            started_ms: self.started_ms,
            version: self.observed.build.to_owned(),
            cores: super::cores() as u32,
            load: sampled.load,
            resident_bytes: linux_process::resident_bytes().unwrap_or(0),
            rates: sampled.rates,
            freshness: sampled.freshness,
            tasks,
            tiers,
            rows_without_owner: rows_without_owner(&reports),
            reaches,
            dashboards: self.observed.availability.recent(),
            differences: self.observed.differences.recent(self.observed.clock.now_ms()),
            undelivered: self.observed.alerts.as_ref().and_then(|alerts| alerts.undelivered()),
            cluster_version: self.observed.directories.borrow().cluster_version,
        }
    }

    /// Reports of all tasks of this node.
    fn tasks(&self, reports: &Reports) -> Vec<TaskReport> {
        let guards = &self.observed.tiers.guards;
        let [mq, kv, hot, cache, is_refused] = Tier::ALL.map(|tier| guards.is_refused(tier));
        let has_store = directory_lookup::not_lost(&self.observed.directories.borrow(), Role::Store).next().is_some();
        let cold = is_refused || !(has_store || self.observed.tiers.is_cold_a_service());
        let tasks = reports.of_tasks(self.own_tasks(), AwayTiers { mq, kv, hot, cache, cold });
        lock(&self.known).renew(self.observed.clock.now_ms(), tasks)
    }

    /// Keeps rates and gauges up to date, for as long as the node runs. While a master wants reports, those do it.
    pub async fn sample(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(SAMPLE_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if !self.is_sampled.swap(false, Ordering::Relaxed) {
                let reports = self.ask().await;
                self.note(&reports, &self.tasks(&reports));
            }
        }
    }

    fn note(&self, reports: &Reports, tasks: &[TaskReport]) {
        let state_bytes = reports.partitions.running.iter().map(|report| report.state_bytes as u64).sum();
        self.observed.metrics.state_bytes.set(state_bytes);
        *lock(&self.erased) = reports.partitions.running.iter().map(|it| (it.partition, it.erased_keys)).collect();
        self.take_sample(tasks);
        self.set_gauges(tasks);
        self.export_rows_without_owner(reports);
    }

    fn export_rows_without_owner(&self, reports: &Reports) {
        let gauges = &self.observed.metrics.rows_without_owner;
        // A source's next owner exports its own.
        gauges.clear();
        for (source, tables) in rows_without_owner(reports) {
            for (table, rows) in tables {
                gauges.get_or_create(&SourceTableLabel { source: source.clone(), table }).set(rows);
            }
        }
    }

    fn take_sample(&self, tasks: &[TaskReport]) {
        let metrics = &self.observed.metrics;
        let takes_in = |report: &&TaskReport| matches!(report.task, Task::Gate(_) | Task::Capture(_));
        let ingested = tasks.iter().filter(takes_in).map(|report| report.rows).sum();
        let mut sampled = lock(&self.sampled);
        let before = sampled.clone();
        let mut now = Sampled {
            at_ms: self.observed.clock.now_ms(),
            ingested,
            applied: metrics.changes_applied.get(),
            queries: metrics.queries(),
            precomputed: metrics.precomputed_answers.get(),
            without_cold: metrics.query_cold_unavailable.get(),
            calls: Tier::ALL.map(|tier| self.observed.tiers.guards.of(tier).map(|guard| guard.calls()).sum()),
            cpu_seconds: linux_process::cpu_seconds().unwrap_or(0.0),
            freshness_buckets: metrics.freshness_buckets(),
            ..before
        };
        let seconds = (now.at_ms - before.at_ms) as f64 / 1_000.0;
        // A restarted actor counts from zero.
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
        if before.at_ms > 0 && seconds > 0.0 {
            now.rates = NodeRates {
                ingested: rate(now.ingested, before.ingested),
                applied: rate(now.applied, before.applied),
                queries: rate(now.queries, before.queries),
                precomputed: rate(now.precomputed, before.precomputed),
                without_cold: rate(now.without_cold, before.without_cold),
            };
            now.call_rates = std::array::from_fn(|tier| rate(now.calls[tier], before.calls[tier]));
            now.freshness = freshness(&now.freshness_buckets, &before.freshness_buckets);
            now.load = ((now.cpu_seconds - before.cpu_seconds) / seconds / super::cores() as f64).clamp(0.0, 1.0);
        }
        *sampled = now;
    }

    fn set_gauges(&self, tasks: &[TaskReport]) {
        let metrics = &self.observed.metrics;
        if let Some(bytes) = linux_process::resident_bytes() {
            metrics.resident_bytes.set(bytes);
        }
        metrics.hour_store_bytes.set(self.observed.roles.kv_routes.store.bytes() as u64);
        let mut counts = BTreeMap::new();
        for report in tasks {
            let kind = match report.task {
                Task::Gate(_) => "gate",
                Task::Compute(_) => "compute",
                Task::Capture(_) => "capture",
                Task::Archive(_) => "archive",
                Task::AnalyseQueries(_) => "analyse",
                Task::Store => "store",
                Task::View(_) => "view",
            };
            *counts.entry((kind, report.state.name())).or_insert(0) += 1;
        }
        // Cleared first: a state that no task is in any more must not be exported.
        metrics.tasks.clear();
        for ((kind, state), count) in counts {
            metrics.tasks.get_or_create(&TaskLabel { kind, state }).set(count);
        }
    }
}

/// By the name of the source.
fn rows_without_owner(reports: &Reports) -> BTreeMap<String, RowsWithoutOwner> {
    let counting = reports.captures.values().map(|(_, report)| report).filter(|it| !it.rows_without_owner.is_empty());
    counting.map(|report| (report.source.clone(), report.rows_without_owner.clone())).collect()
}

/// Of the emissions between two samples of the histogram.
fn freshness(now: &[(f64, u64)], before: &[(f64, u64)]) -> Freshness {
    let count = |index: usize| {
        let old = before.get(index).map_or(0, |(_, count)| *count);
        now[index].1.saturating_sub(old)
    };
    let samples = now.len().checked_sub(1).map_or(0, count);
    let quantile_ms = |part: f64| {
        let wanted = part * samples as f64;
        let (mut low, mut below) = (0.0, 0);
        for (index, (bound, _)) in now.iter().enumerate() {
            let up_to = count(index);
            if up_to as f64 >= wanted && up_to > below {
                // The last bucket has no upper bound: its lower one is all that is known.
                let high = if bound.is_finite() { *bound } else { low };
                return (low + (high - low) * (wanted - below as f64) / (up_to - below) as f64) * 1_000.0;
            }
            (low, below) = (if bound.is_finite() { *bound } else { low }, up_to);
        }
        0.0
    };
    Freshness { p50_ms: quantile_ms(0.5), p99_ms: quantile_ms(0.99), samples }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freshness_is_of_the_emissions_between_two_looks() {
        let metrics = Metrics::default();
        (0..100).for_each(|_| metrics.freshness_seconds.observe(50.0));
        let before = metrics.freshness_buckets();
        (0..99).for_each(|_| metrics.freshness_seconds.observe(0.2));
        metrics.freshness_seconds.observe(600.0);
        let found = freshness(&metrics.freshness_buckets(), &before);
        assert_eq!(found.samples, 100);
        assert!((150.0..=250.0).contains(&found.p50_ms) && found.p99_ms <= 250.0, "{found:?}");
        assert_eq!(freshness(&before, &before).samples, 0);
        assert_eq!(freshness(&[], &[]), Freshness::default());
    }
}
