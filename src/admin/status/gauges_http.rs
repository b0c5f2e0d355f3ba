//! Sets the gauges that tell of the whole cluster, for a request to `/metrics`.
//!
//! Invariant: they follow from the document that the page shows, on every node. An age that nobody knows is infinite, so that an
//! alert on it fires.

use holdfast_runtime::metrics::{Metrics, SourceLabel};

use super::view::{ClusterView, TaskKind};

pub fn set(metrics: &Metrics, view: &ClusterView) {
    let seconds = |age_ms: Option<i64>| age_ms.map_or(f64::INFINITY, |age_ms| age_ms as f64 / 1_000.0);
    metrics.status_level.set(view.level() as i64);
    metrics.has_active_master.set(i64::from(view.active_master.is_some()));
    metrics.incidents_open.set(view.incidents.iter().filter(|incident| incident.closed.is_none()).count() as i64);
    metrics.answers_age_seconds.set(seconds(view.answers.age_ms(view)));
    metrics.availability_ratio.set(view.availability.ratio.unwrap_or(1.0));
    metrics.error_budget_used_ratio.set(view.availability.budget_used);
    // Cleared first: a source that was removed must not be exported.
    metrics.source_lag_seconds.clear();
    for task in view.tasks.iter().filter(|task| task.kind == TaskKind::Capture) {
        let lag = seconds(task.as_of.as_ref().and_then(|as_of| view.age_ms(as_of)));
        let source = task.subject.clone().unwrap_or_default();
        metrics.source_lag_seconds.get_or_create(&SourceLabel { source }).set(lag);
    }
}
