//! The public side of one captured source: what it needs to run, how to control it, and what it reports.
//!
//! Invariant: one task does all of a source's work. When it ends, the checkpoint covers what mq has acknowledged, and
//! nothing after it has to be remembered.

use holdfast_model::task::SourceOrder;
use holdfast_rpc::sources_service::{SourceCall, SourceReply};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::blocking_error::WorkError;
use super::mysql::server::{self, Flavour};
use super::mysql::settings::SourceSettings;
use super::mysql::write_pause::WritePause;
use super::mysql::{self, SourceClient};
use super::rows::captured_table::CapturedTable;
use super::rows::column_mapping::ColumnMapping;
use super::settings::Settings;
pub use super::source::parts_service::{CaptureParts, CaptureReport};
use super::source::source_service::supervise;
use super::source::table_orders_service;

/// Connects to the server and checks its settings. Returns its kind and version, and advice on safer settings.
pub async fn check_source(
    source: &SourceSettings,
    password: Option<&str>,
    tables: &[CapturedTable],
    settings: &Settings,
) -> Result<(String, Vec<String>), WorkError> {
    let client = SourceClient::new(source, password, settings)?;
    let (facts, advice) = check_without_locks(&client, source, tables, settings).await?;
    if facts.flavour() == Flavour::MySql && source.snapshot {
        let names: Vec<_> = facts.tables.iter().map(|table| table.name.clone()).collect();
        WritePause::begin(&client, &names, settings).await?.end(&client).await?;
    }
    Ok((facts.product(), advice))
}

/// All of `check_source` that makes no writer wait.
pub async fn check_without_locks(
    client: &SourceClient,
    source: &SourceSettings,
    tables: &[CapturedTable],
    settings: &Settings,
) -> Result<(server::Facts, Vec<String>), WorkError> {
    let mut conn = client.connect().await?;
    let (mut facts, mut loose) = (mysql::facts(client, &mut conn).await?, Vec::new());
    for captured in tables {
        let found = mysql::tables::find(client, &mut conn, captured, facts.name_case(), true).await?;
        mysql::tables::cascade_rule(client, (&mut conn, &facts), (captured, &found), source.snapshot).await?;
        for table in found {
            let mapping = ColumnMapping::new(&captured.table, &table.name, table.created.definition.clone())?;
            loose.extend(mysql::tables::loose_texts(client, &mut conn, &table, &mapping).await?);
            facts.tables.push(table.facts(captured));
        }
    }
    server::check(&facts, source.server_id(), settings.log_kept)?;
    let advice = server::advice(&facts, &loose);
    Ok((facts, advice))
}

/// A running source.
pub struct CaptureHandle {
    orders: mpsc::Sender<SourceOrder>,
    reports: watch::Receiver<CaptureReport>,
    stop_signal: watch::Sender<bool>,
    task: JoinHandle<()>,
    parts: CaptureParts,
}

impl CaptureHandle {
    pub fn report(&self) -> CaptureReport {
        let (parked, differed) =
            (table_orders_service::parked(&self.parts), table_orders_service::differed(&self.parts));
        CaptureReport { parked, differed, ..self.reports.borrow().clone() }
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
    let (orders, order) = mpsc::channel(4);
    let (report, reports) =
        watch::channel(CaptureReport { source: parts.source.name.clone(), ..CaptureReport::default() });
    let (end, stop_signal) = watch::channel(false);
    let task = tokio::spawn(supervise(parts.clone(), order, report, stop_signal));
    CaptureHandle { orders, reports, stop_signal: end, task, parts }
}
