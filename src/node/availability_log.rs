//! Keeps this node's counts of dashboards over the last days, in its data folder.
//!
//! Invariant: nothing depends on the file. A crash loses the last seconds, and a damaged file the node's past.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::availability::{DailyCounts, DashboardCounts};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::Metrics;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

const FILE: &str = "availability.json";
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

pub struct AvailabilityLog {
    file: PathBuf,
    metrics: Metrics,
    clock: Clock,
    state: Mutex<LogState>,
}

#[derive(Default)]
struct LogState {
    days: DailyCounts,
    /// What `days` has of this process's counters.
    counted: DashboardCounts,
    is_unsaved: bool,
}

impl AvailabilityLog {
    pub fn open(folder: &Path, metrics: Metrics, clock: Clock) -> Arc<Self> {
        let file = folder.join(FILE);
        let days = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        Arc::new(Self { file, metrics, clock, state: Mutex::new(LogState { days, ..LogState::default() }) })
    }

    /// With all that is counted by now.
    pub fn recent(&self) -> DashboardCounts {
        let (mut state, now_ms) = (lock(&self.state), self.clock.now_ms());
        let [good, late, failed] =
            ["good", "late", "failed"].map(|outcome| self.metrics.dashboards_with(outcome).get());
        let now = DashboardCounts { good, late, failed };
        let new = now.since(&std::mem::replace(&mut state.counted, now));
        if new.total() > 0 {
            state.days.add(now_ms, new);
            state.is_unsaved = true;
        }
        state.days.recent(now_ms)
    }

    /// For as long as the node runs.
    pub async fn keep_saving(self: Arc<Self>) {
        loop {
            sleep(SAVE_INTERVAL).await;
            self.save().await;
        }
    }

    pub async fn save(&self) {
        self.recent();
        let days =
            Some(lock(&self.state)).and_then(|mut it| std::mem::take(&mut it.is_unsaved).then(|| it.days.clone()));
        let (Some(days), file) = (days, self.file.clone()) else { return };
        if let Ok(Err(error)) = spawn_blocking(move || durable::replace(&file, &serde_json::to_vec(&days)?)).await {
            debug!(%error, "cannot save the counts of dashboards");
        }
    }
}
