//! All metrics that holdfast exports, with their names, types and help texts.
//!
//! Invariant: names and units are part of the public interface. A metric is counted where its event happens.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::{EncodeLabelSet, text::encode};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram};
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SourceLabel {
    pub source: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SourceTableLabel {
    pub source: String,
    pub table: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PartitionLabel {
    pub partition: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ServedByLabel {
    pub served_by: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TaskLabel {
    pub kind: &'static str,
    pub state: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TierLabel {
    pub tier: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OutcomeLabel {
    pub outcome: &'static str,
}

type SecondsFamily<L> = Family<L, Histogram, fn() -> Histogram>;

/// Cheap to clone; all clones share the same counters.
#[derive(Debug, Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    pub changes_ingested: Family<SourceLabel, Counter>,
    pub changes_applied: Counter,
    pub changes_shed: Counter,
    pub mq_lag_changes: Family<PartitionLabel, Gauge>,
    pub freshness_seconds: Histogram,
    pub query_seconds: SecondsFamily<ServedByLabel>,
    pub query_rejected: Counter,
    pub precomputed_answers: Counter,
    pub query_cold_unavailable: Counter,
    pub tasks: Family<TaskLabel, Gauge>,
    pub tier_mode: Family<TierLabel, Gauge>,
    pub inexact_answers: Counter,
    pub answers_compared: Counter,
    pub answer_differences: Counter,
    pub actor_restarts: Counter,
    pub ingest_rejected: Counter,
    pub resident_bytes: Gauge<u64, AtomicU64>,
    pub hour_store_bytes: Gauge<u64, AtomicU64>,
    pub state_bytes: Gauge<u64, AtomicU64>,
    pub warm_standbys: Gauge,
    pub raft_term: Gauge,
    pub raft_is_active: Gauge,
    pub incidents_open: Gauge,
    pub status_level: Gauge,
    pub has_active_master: Gauge,
    pub answers_age_seconds: Gauge<f64, AtomicU64>,
    pub dashboards: Family<OutcomeLabel, Counter>,
    pub availability_ratio: Gauge<f64, AtomicU64>,
    pub error_budget_used_ratio: Gauge<f64, AtomicU64>,
    pub rows_without_owner: Family<SourceTableLabel, Gauge<u64, AtomicU64>>,
    pub source_retained_log_bytes: Family<SourceLabel, Gauge<u64, AtomicU64>>,
    pub source_lag_seconds: Family<SourceLabel, Gauge<f64, AtomicU64>>,
}

fn query_buckets() -> Histogram {
    Histogram::new([0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0])
}

fn registry_of(m: &Metrics) -> Registry {
    let mut registry = Registry::with_prefix("holdfast");
    // The library appends `_total` to counters.
    registry.register("changes_ingested", "Changes accepted from a source", m.changes_ingested.clone());
    registry.register("changes_applied", "Changes that slaves have counted", m.changes_applied.clone());
    registry.register("changes_shed", "Changes refused by gates while mq was degraded", m.changes_shed.clone());
    registry.register("mq_lag_changes", "Changes in mq that the gate has not read yet", m.mq_lag_changes.clone());
    registry.register("freshness_seconds", "Time from a change to its visibility in hot", m.freshness_seconds.clone());
    registry.register("query_seconds", "Time to answer a query", m.query_seconds.clone());
    registry.register("query_rejected", "Queries refused by a limit", m.query_rejected.clone());
    registry.register(
        "precomputed_answers",
        "Precomputed answers served while the cold tier was unavailable",
        m.precomputed_answers.clone(),
    );
    registry.register(
        "query_cold_unavailable",
        "Queries refused because they needed the cold tier while it was unavailable",
        m.query_cold_unavailable.clone(),
    );
    registry.register("tasks", "Tasks by kind and state", m.tasks.clone());
    registry.register(
        "tier_mode",
        "Mode of each tier, as the masters have set it: 0 normal, 1 degraded, 2 recovering",
        m.tier_mode.clone(),
    );
    registry.register("inexact_answers", "Answers that were marked as not exact", m.inexact_answers.clone());
    registry.register(
        "answers_compared",
        "Answers of the cache that were compared with those of a fallback",
        m.answers_compared.clone(),
    );
    registry.register(
        "answer_differences",
        "Answers of the cache that differed from those of a fallback",
        m.answer_differences.clone(),
    );
    registry.register("warm_standbys", "Partitions of other slaves that are kept warm", m.warm_standbys.clone());
    registry.register("actor_restarts", "Actors restarted after a crash", m.actor_restarts.clone());
    registry.register("ingest_rejected", "Ingest requests refused as invalid or too large", m.ingest_rejected.clone());
    registry.register("resident_bytes", "Resident memory of the process", m.resident_bytes.clone());
    registry.register(
        "hour_store_bytes",
        "Size of this process's bypass buffer, which holds chunks while kv is bypassed",
        m.hour_store_bytes.clone(),
    );
    let help = "Memory for the results and rows that this process's partitions keep";
    registry.register("state_bytes", help, m.state_bytes.clone());
    registry.register("raft_term", "Term of the masters' group, as this master knows it", m.raft_term.clone());
    registry.register("raft_is_active", "1 on the active master, else 0", m.raft_is_active.clone());
    registry.register("incidents_open", "Open incidents, as this node knows them", m.incidents_open.clone());
    let help = "The colour of the status page: 0 all is well, 1 something is wrong, 2 users notice";
    registry.register("status_level", help, m.status_level.clone());
    let help = "1 if an active master answers this node, else 0";
    registry.register("has_active_master", help, m.has_active_master.clone());
    let help = "Age of the oldest partition's answers; infinite if it is not known";
    registry.register("answers_age_seconds", help, m.answers_age_seconds.clone());
    let help = "Dashboards that this node was asked for: good (whole within 2 s), late or failed";
    registry.register("dashboards", help, m.dashboards.clone());
    let help = "The share of good dashboards in the last 30 days, of all nodes";
    registry.register("availability_ratio", help, m.availability_ratio.clone());
    let help = "Late and failed dashboards in the last 30 days, as a share of what 99.99 % allows";
    registry.register("error_budget_used_ratio", help, m.error_budget_used_ratio.clone());
    let help = "How far the reading of a source's log is behind; infinite if it is not known";
    registry.register("source_lag_seconds", help, m.source_lag_seconds.clone());
    let help = "Rows of a source that is captured here that their table leaves out, since they inherit no owner or key";
    registry.register("rows_without_owner", help, m.rows_without_owner.clone());
    let help = "Log that a PostgreSQL server keeps for the slot of a source that is captured here";
    registry.register("source_retained_log_bytes", help, m.source_retained_log_bytes.clone());
    registry
}

impl Default for Metrics {
    fn default() -> Self {
        let freshness = Histogram::new([0.01, 0.025, 0.05, 0.1, 0.15, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0]);
        let query_seconds: SecondsFamily<ServedByLabel> = Family::new_with_constructor(query_buckets);
        let mut metrics = Self {
            registry: Arc::default(),
            changes_ingested: Family::default(),
            changes_applied: Counter::default(),
            changes_shed: Counter::default(),
            mq_lag_changes: Family::default(),
            freshness_seconds: freshness,
            query_seconds,
            query_rejected: Counter::default(),
            precomputed_answers: Counter::default(),
            query_cold_unavailable: Counter::default(),
            tasks: Family::default(),
            tier_mode: Family::default(),
            inexact_answers: Counter::default(),
            answers_compared: Counter::default(),
            answer_differences: Counter::default(),
            actor_restarts: Counter::default(),
            ingest_rejected: Counter::default(),
            resident_bytes: Gauge::default(),
            hour_store_bytes: Gauge::default(),
            state_bytes: Gauge::default(),
            warm_standbys: Gauge::default(),
            raft_term: Gauge::default(),
            raft_is_active: Gauge::default(),
            incidents_open: Gauge::default(),
            status_level: Gauge::default(),
            has_active_master: Gauge::default(),
            answers_age_seconds: Gauge::default(),
            dashboards: Family::default(),
            availability_ratio: Gauge::default(),
            error_budget_used_ratio: Gauge::default(),
            rows_without_owner: Family::default(),
            source_lag_seconds: Family::default(),
            source_retained_log_bytes: Family::default(),
        };
        metrics.registry = Arc::new(registry_of(&metrics));
        metrics
    }
}

impl Metrics {
    /// `outcome`: a field of `DashboardCounts`.
    pub fn dashboards_with(&self, outcome: &'static str) -> Counter {
        self.dashboards.get_or_create(&OutcomeLabel { outcome }).clone()
    }

    /// All queries answered so far.
    pub fn queries(&self) -> u64 {
        // The library exposes a histogram's count only in its text.
        let text = self.encode();
        let counts = text.lines().filter_map(|line| line.strip_prefix("holdfast_query_seconds_count"));
        counts.filter_map(|rest| rest.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    }

    /// The histogram of `freshness_seconds`: upper bounds, each with the number of emissions up to it since the start.
    pub fn freshness_buckets(&self) -> Vec<(f64, u64)> {
        let text = self.encode();
        let lines = text.lines().filter_map(|line| line.strip_prefix("holdfast_freshness_seconds_bucket{le=\""));
        let read = |line: &str| {
            let (bound, count) = line.split_once("\"} ")?;
            Some((bound.trim_start_matches('+').to_lowercase().parse().ok()?, count.trim().parse().ok()?))
        };
        lines.filter_map(read).collect()
    }

    /// All metrics in the OpenMetrics text format.
    pub fn encode(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("writing to a string does not fail");
        text
    }
}
