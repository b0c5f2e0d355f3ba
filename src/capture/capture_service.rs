//! The public side of one captured source: what it needs to run, how to control it, and what it reports.
//!
//! Invariant: one task does all of a source's work. When it ends, the checkpoint covers what mq has acknowledged, and
//! nothing after it has to be remembered.

use std::sync::Arc;

use holdfast_model::task::SourceOrder;
use holdfast_rpc::sources_service::{SourceCall, SourceReply};
use holdfast_runtime::clock::Clock;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::blocking_error::{BlockingError, WorkError};
use crate::interface::ChangeSource;
#[cfg(feature = "drivers")]
use crate::mysql::source::MysqlSource;
use crate::postgres::source::PostgresSource;
use crate::rows::captured_table::CapturedTable;
use crate::settings::Settings;
use crate::source::retained_log_service::RetainedLogWatch;
use crate::source::source_service::supervise;
use crate::source::table_orders_service;
use crate::source_settings::{SourceKind, SourceSettings};
use crate::topic::{check_service, topic_service};

pub use super::source::parts_service::{CaptureParts, CaptureReport};

/// Connects to nothing yet.
pub fn open_source(
    source: &SourceSettings,
    password: Option<&str>,
    settings: &Settings,
    clock: Clock,
) -> Result<Arc<dyn ChangeSource>, BlockingError> {
    match source.kind {
        #[cfg(not(feature = "drivers"))]
        SourceKind::Mysql => Err(holdfast_tiers::MissingDriver("MySQL").into()),
        #[cfg(feature = "drivers")]
        SourceKind::Mysql => Ok(Arc::new(MysqlSource::new(source, password, Arc::new(settings.clone()), clock)?)),
        SourceKind::Postgres => Ok(Arc::new(PostgresSource::new(source, password, Arc::new(settings.clone()), clock)?)),
        SourceKind::Kafka => Err(BlockingError::unreadable("a topic is no database", "set [source.kafka]")),
    }
}

/// Connects to the server and checks its settings. Returns its kind and version, and advice on safer settings.
pub async fn check_source(
    source: &SourceSettings,
    password: Option<&str>,
    tables: &[CapturedTable],
    settings: &Settings,
) -> Result<(String, Vec<String>), WorkError> {
    match &source.kafka {
        Some(kafka) => check_service::check(source, kafka, tables, settings).await,
        None => open_source(source, password, settings, Clock::System)?.check(tables, true).await,
    }
}

/// Could a capture begin here? It logs in, and disturbs no other capture.
pub async fn reaches_source(source: &SourceSettings, password: Option<&str>, settings: &Settings) -> bool {
    if let Some(kafka) = &source.kafka {
        return check_service::reaches(source, kafka, settings).await;
    }
    let Ok(database) = open_source(source, password, settings, Clock::System) else { return false };
    database.connect().await.is_ok()
}

/// A running source.
pub struct CaptureHandle {
    orders: mpsc::Sender<SourceOrder>,
    reports: watch::Receiver<CaptureReport>,
    stop_signal: watch::Sender<bool>,
    task: JoinHandle<()>,
    _log_watch: JoinSet<()>,
    parts: CaptureParts,
}

impl CaptureHandle {
    pub fn report(&self) -> CaptureReport {
        let (parked, differed) =
            (table_orders_service::parked(&self.parts), table_orders_service::differed(&self.parts));
        let rows_without_owner = table_orders_service::rows_without_owner(&self.parts);
        let readings = table_orders_service::readings(&self.parts);
        let report = self.reports.borrow().clone();
        CaptureReport { parked: parked.or(report.parked), differed, rows_without_owner, readings, ..report }
    }

    /// Notes an order about its tables, and gives their state.
    pub fn call(&self, call: &SourceCall) -> SourceReply {
        table_orders_service::call(&self.parts, &self.reports.borrow(), call)
    }

    pub fn reports(&self) -> watch::Receiver<CaptureReport> {
        self.reports.clone()
    }

    /// Sends an operator's order. False if too many orders are waiting.
    pub fn order(&self, order: SourceOrder) -> bool {
        self.orders.try_send(order).is_ok()
    }

    /// Stops the source in order: the checkpoint then covers everything that mq has.
    pub async fn stop(self) {
        self.stop_signal.send_replace(true);
        // An error here is a panic, which was logged.
        let _ = self.task.await;
    }

    /// Stops the source as a crash would.
    pub fn kill(self) {
        let Self { task, stop_signal: end, .. } = self;
        task.abort();
        // Keep `stop_signal` until the task is gone: dropping it earlier would start an orderly stop.
        tokio::spawn(async move {
            let _ = task.await;
            drop(end);
        });
    }
}

/// Starts a source on the current runtime.
pub fn start(parts: CaptureParts) -> CaptureHandle {
    let source = open_source(&parts.source, parts.password.as_deref(), &parts.settings, parts.clock.clone());
    start_with(parts, source)
}

/// As `start`, over any database.
pub fn start_with(parts: CaptureParts, source: Result<Arc<dyn ChangeSource>, BlockingError>) -> CaptureHandle {
    let (orders, order) = mpsc::channel(4);
    let (report, reports) =
        watch::channel(CaptureReport { source: parts.source.name.clone(), ..CaptureReport::default() });
    let (end, stop_signal) = watch::channel(false);
    let log_watch =
        source.clone().map(|source| RetainedLogWatch { parts: parts.clone(), source, report: report.clone() }.run());
    let task = match parts.source.kafka.clone() {
        Some(kafka) => tokio::spawn(topic_service::run(parts.clone(), kafka, order, report, stop_signal)),
        None => tokio::spawn(supervise(parts.clone(), source, order, report, stop_signal)),
    };
    CaptureHandle { orders, reports, stop_signal: end, task, _log_watch: JoinSet::from_iter(log_watch), parts }
}
