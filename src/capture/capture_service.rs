//! The public side of one captured source: what it needs to run, how to control it, and what it reports.
//!
//! Invariant: one task does all of a source's work. When it ends, the checkpoint covers what mq has acknowledged, and
//! nothing after it has to be remembered.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::binlog::position::BinlogPosition;
use super::blocking_error::{BlockingError, WorkError};
use super::cascade::rule::CascadeRule;
use super::checkpoint::CheckpointStore;
use super::compare::counted_service::CountedSide;
use super::mysql::server::{self, Flavour};
use super::mysql::settings::SourceSettings;
use super::mysql::write_pause::WritePause;
use super::mysql::{self, SourceClient};
use super::rows::captured_table::CapturedTable;
use super::rows::column_mapping::ColumnMapping;
use super::settings::Settings;
use super::source::known_tables::KnownTables;
use super::source::source_service::supervise;
use super::source::table_orders_service;
use crate::model::id::Epoch;
use crate::model::position::Position;
use crate::model::task::SourceOrder;
use crate::model::zone::Tz;
use crate::rpc::message::DirectGates;
use crate::rpc::sources_service::{SourceCall, SourceReply};
use crate::runtime::clock::Clock;
use crate::runtime::metrics::Metrics;
use crate::tiers::mq::Mq;

/// Everything that a source needs to run.
#[derive(Clone)]
pub struct CaptureParts {
    pub source: SourceSettings,
    pub password: Option<String>,
    pub tables: Vec<CapturedTable>,
    pub settings: Arc<Settings>,
    pub partitions: u16,
    /// Epoch of the task's assignment. The masters refuse checkpoints of lower epochs.
    pub epoch: Epoch,
    pub mq: Arc<dyn Mq>,
    /// Receive the batches that mq refuses. `None`: such batches wait for mq.
    pub gates: Option<Arc<dyn DirectGates>>,
    pub checkpoints: Arc<dyn CheckpointStore>,
    pub clock: Clock,
    pub metrics: Metrics,
    /// By `[[table]]`: the zone in which the source's `datetime` values were read so far. Empty for a new source.
    pub known_zones: BTreeMap<String, String>,
    /// Empty at the start.
    pub known: KnownTables,
    /// `None`: nothing is verified, and a table that is read again begins anew.
    pub counted: Option<CountedSide>,
}

impl CaptureParts {
    /// The name under which the table's rows are published.
    pub fn stream(&self, captured: &CapturedTable) -> String {
        format!("{}/{}", self.source.name, captured.stream())
    }

    pub fn is_parked(&self, captured: &CapturedTable) -> bool {
        self.known.get(&captured.table.name).trouble.is_some()
    }

    /// What capture does for the foreign key from this table to its parent.
    pub fn cascade(&self, captured: &CapturedTable) -> Option<CascadeRule> {
        self.known.get(&captured.table.name).reading?.cascade.filter(|_| !self.is_parked(captured))
    }

    /// Without a snapshot, the database has rows that never counted.
    pub fn can_verify(&self) -> bool {
        self.source.snapshot && self.counted.is_some()
    }

    /// The zone of the table's `datetime` values, which carry none. Without a setting it stays what it was.
    pub fn zone(&self, captured: &CapturedTable) -> Tz {
        let known = self.source.datetime_zone.as_ref().or_else(|| self.known_zones.get(&*captured.table.name));
        known.and_then(|zone| Tz::of_name_with_rules(zone)).unwrap_or(captured.table.zone)
    }

    /// By the name of the `[[table]]`.
    pub fn zones(&self) -> BTreeMap<String, String> {
        let zone = |captured: &CapturedTable| (captured.table.name.to_string(), self.zone(captured).name_with_rules());
        self.tables.iter().map(zone).collect()
    }
}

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

/// The state of a source, for status pages and incidents.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct CaptureReport {
    pub source: String,
    /// `loading`, `taking back`, `snapshot`, `following`, `moving`, `passing`, `pausing`, `stopped` or `ended`.
    pub state: &'static str,
    /// Why the source backs off or is blocked, and what to do.
    pub reason: Option<String>,
    /// Set in the state `stopped`.
    #[serde(skip)]
    pub blocked_by: Option<BlockingError>,
    /// Rows read since this process started.
    pub changes: u64,
    /// The last row with a value that cannot be read: table, key, column and why. Answers state such rows as missing.
    pub unreadable: Option<String>,
    /// Why the source goes on without some of its tables.
    pub parked: Option<String>,
    /// What a verification has found within the last minute.
    pub differed: Option<String>,
    /// mq has every change up to here.
    #[serde(skip)]
    pub position: Position,
    #[serde(skip)]
    pub place: BinlogPosition,
    /// Everything that the database had committed by this time was read (Unix milliseconds).
    pub at_ms: i64,
    /// Batches that mq has not acknowledged.
    pub in_flight: usize,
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
