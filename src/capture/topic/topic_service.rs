//! Runs a Kafka source: follows each table by itself, passes orders on, and reports.
//!
//! Invariant: a table that fails or waits holds up no other table's rows.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use futures::future::join_all;
use holdfast_model::task::SourceOrder;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::checkpoint_service::TopicCheckpoints;
use super::kafka_settings::TopicSettings;
use super::status::StatusStream;
use super::table_service::{TableFollower, TopicSource};
use crate::blocking_error::WorkError;
use crate::rows::captured_table::CapturedTable;
use crate::source::parts_service::{CaptureParts, CaptureReport};
use crate::source::source_service::stop_requested;

pub async fn run(
    parts: CaptureParts,
    kafka: TopicSettings,
    orders: mpsc::Receiver<SourceOrder>,
    report: watch::Sender<CaptureReport>,
    mut stop_signal: watch::Receiver<bool>,
) {
    let source = TopicSource { checkpoints: TopicCheckpoints::new(parts.clone()), parts, kafka, report };
    let work = async {
        let Some(start) = load(&source).await else { return };
        let tables = join_all(source.parts.tables.iter().map(|captured| follow(&source, captured, start)));
        tokio::select! {
            _ = tables => {}
            () = source.checkpoints.save_until_fenced() => {}
            () = attend(&source, orders) => {}
        }
    };
    tokio::select! {
        () = work => warn!(source = source.parts.source.name, "another owner captures the source"),
        () = stop_requested(&mut stop_signal) => {}
    }
    // Without it, the next owner only reads more again.
    let _ = timeout(source.parts.settings.answer.duration(), source.checkpoints.save()).await;
    source.report.send_modify(|report| report.state = "ended");
}

/// Gives the number of this start. `None`: another owner has the source.
async fn load(source: &TopicSource) -> Option<u64> {
    source.report.send_modify(|report| report.state = "loading");
    for failures in 1.. {
        match source.checkpoints.load().await {
            Ok(start) => return Some(start),
            Err(WorkError::Fenced) => break,
            Err(error) => source.report.send_modify(|it| (it.state, it.reason) = ("pausing", Some(error.to_text()))),
        }
        sleep(source.parts.settings.retry().delay(failures).duration()).await;
    }
    None
}

/// Each attempt begins with what mq has acknowledged.
async fn follow(source: &TopicSource, captured: &CapturedTable, start: u64) {
    let (parts, table) = (&source.parts, &*captured.table.name);
    let (mut status, mut failures) = (StatusStream::new(start), 0);
    loop {
        let attempt = async { TableFollower::open(source, captured, &mut status).await?.run().await };
        let reason = match AssertUnwindSafe(attempt).catch_unwind().await {
            Ok(Ok(())) => continue,
            Ok(Err(reason)) => reason,
            Err(_) => "its reader has panicked".to_owned(),
        };
        warn!(source = parts.source.name, table, reason, "capture failed, retrying");
        failures = if parts.known.get(table).trouble.is_some() { failures + 1 } else { 1 };
        parts.known.change(table, |known| known.trouble = Some(reason));
        sleep(parts.settings.retry().delay(failures).duration()).await;
    }
}

async fn attend(source: &TopicSource, mut orders: mpsc::Receiver<SourceOrder>) {
    let CaptureParts { known, tables, settings, .. } = &source.parts;
    loop {
        let gaps = known.each(|table| table.gap.clone());
        let gaps: Vec<_> = gaps.iter().map(|(table, gap)| format!("'{table}' is not exact: {gap}")).collect();
        let stopped = known.each(|table| table.stopped_connector.clone());
        let stopped = stopped.iter().map(|(table, why)| format!("'{table}' gets old: {why}"));
        let parked = gaps.iter().cloned().chain(stopped).reduce(|all, next| format!("{all}; {next}"));
        let mut troubles = known.each(|table| table.trouble.clone());
        let reason = (troubles.len() == tables.len()).then(|| troubles.pop_first()).flatten().map(|(_, reason)| reason);
        let at_ms = tables.iter().map(|it| source.checkpoints.read_ms(&it.table.name)).min().unwrap_or(0);
        source.report.send_modify(|report| {
            report.state = match () {
                () if reason.is_some() => "pausing",
                () if at_ms == 0 && gaps.is_empty() && troubles.is_empty() => "snapshot",
                () => "following",
            };
            (report.reason, report.at_ms, report.parked) = (reason, at_ms, parked);
        });
        tokio::select! {
            Some(SourceOrder::Pass) = orders.recv() => {
                tables.iter().for_each(|it| known.change(&it.table.name, |table| table.wants_pass = table.gap.is_some()));
            }
            () = sleep(settings.heartbeat.duration() / 2) => {}
        }
    }
}
