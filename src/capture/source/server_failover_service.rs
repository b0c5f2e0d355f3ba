//! Continues a source with the log of another server that has the same transactions, such as a promoted replica that
//! the url now leads to.
//!
//! Positions of the new server's log mean something else. So capture retracts what was counted after the last complete
//! transaction of the checkpoint, and reads it from the new server under a new incarnation.
//!
//! Invariant: nothing is retracted before the new server has shown that its log has exactly the transactions that stay
//! counted before the place where reading continues. Partitions show a gap until the new server's changes were read.

use std::sync::Arc;

use holdfast_model::position::Position;

use super::parts_service::CaptureParts;
use super::retraction_service::{StreamIncarnation, close_gaps, mq_ends, retract};
use super::snapshot_service::{publish_empty, save_checkpoint};
use super::source_service::SourceWorker;
use super::state::SourceWork;
use crate::blocking_error::{BlockingError, WorkError};
use crate::checkpoint::resume::other_definition;
use crate::checkpoint::{Checkpoint, DefinedTable, JoinRuns, LogCheckpoint, Resume, Stage, TableReadings};
use crate::position::without_time;
use crate::rows::table_names::NameCase;

/// Records in the checkpoint that a failover has started.
pub async fn begin(worker: &mut SourceWorker) -> Result<SourceWork, WorkError> {
    let Some(Checkpoint { server, incarnation, generations, stage: Stage::Log(log), open_gaps }) =
        worker.checkpoint.clone()
    else {
        return Err(WorkError::Failed("the source has no checkpoint in a log".into()));
    };
    if log.direct_path_used {
        let reason = "the url leads to another server, but rows that were counted while mq was unavailable are not in mq yet, so \
         they cannot be taken back";
        return Err(BlockingError::lost_log(reason).into());
    }
    if log.resume.gtids.is_none() {
        return Err(BlockingError::lost_log(format!(
            "the url leads to another server than {server}, which had no GTIDs"
        ))
        .into());
    }
    let stage = Stage::FailingOver { from: incarnation, log };
    save_checkpoint(worker, Checkpoint { server, incarnation, generations, stage, open_gaps })
        .await
        .map(|()| SourceWork::FailOver)
}

/// Finds the place in the new server's log, and retracts what will be read from there again.
pub async fn fail_over(worker: &mut SourceWorker) -> Result<SourceWork, WorkError> {
    let Some(Checkpoint { server, incarnation, generations, stage: Stage::FailingOver { from, log }, open_gaps: open }) =
        worker.checkpoint.clone()
    else {
        return Ok(SourceWork::LoadCheckpoint);
    };
    worker.readings.stop(&worker.parts.tables).await;
    let mut session = worker.source.connect().await?;
    let found = session.find(&log.resume, &worker.parts.tables).await?;
    let readings = readings_after(&worker.parts, &log, &found, session.name_case())?;
    let incarnation = incarnation + 1;
    // Save before publishing: the next owner must use another incarnation.
    let stage = Stage::FailingOver { from, log: log.clone() };
    let begun = Checkpoint { server, incarnation, generations, stage, open_gaps: open.clone() };
    save_checkpoint(worker, begun.clone()).await?;
    let generations = &begun.generations;
    let abandoned = StreamIncarnation { generations, incarnation: from };
    retract(&worker.parts, abandoned, log.resume.place.position(), &log.mq_from).await?;
    // The retracted incarnation now shows as a gap. The gaps of earlier ones can be closed.
    let before: Vec<u64> = open.into_iter().filter(|incarnation| *incarnation != from).collect();
    close_gaps(&worker.parts, generations, &before).await;
    // The new incarnation has not published anything yet. mq may soon trim the offsets that the checkpoint named so
    // far.
    let mq_from = mq_ends(&worker.parts).await?;
    let continued = StreamIncarnation { generations, incarnation };
    let position = found.place.position();
    publish_empty(&worker.parts, continued, position, log.at_ms).await;
    // Positions of the other server's log say nothing here. A table that was read again ahead of the log has to be read
    // once more: what of its changes is counted ends at a place that this log does not have.
    let since = |table: &DefinedTable| if table.since > log.position { Position::LAST } else { Position::ZERO };
    let tables = log.resume.tables.iter().map(|table| DefinedTable { since: since(table), ..table.clone() }).collect();
    // An index cannot go back to an XA transaction that was prepared before the checkpoint.
    let joins = if without_time(log.position) == log.resume.place.position() { log.joins } else { JoinRuns::new() };
    let resume = Resume { tables: Arc::new(tables), ..found };
    let log = LogCheckpoint { position, resume, mq_from, readings, joins, ..log };
    let (server, stage) = (session.server(), Stage::Log(log));
    save_checkpoint(worker, Checkpoint { server, stage, open_gaps: vec![from], ..begun }).await?;
    (worker.follower, worker.made_progress) = (None, true);
    Ok(SourceWork::LoadCheckpoint)
}

/// A replica may have been altered without its log, and then the table is read again. Its rows may have drifted, too.
fn readings_after(
    parts: &CaptureParts,
    log: &LogCheckpoint,
    found: &Resume,
    case: NameCase,
) -> Result<TableReadings, BlockingError> {
    let mut readings = parts.known.readings();
    for captured in &parts.tables {
        let own =
            |all: &Resume| -> Vec<_> { all.tables.iter().filter(|it| captured.has(&it.name, case)).cloned().collect() };
        let reading = readings.entry(captured.table.name.to_string()).or_default();
        reading.doubted_ms = Some(parts.clock.now_ms());
        // Its progress is of the other log, so the table is read again.
        reading.pending = None;
        match other_definition(&captured.table, [&own(&log.resume), &own(found)], case) {
            Some(_) if parts.source.snapshot => reading.rules = None,
            Some(name) => {
                return Err(BlockingError::lost_log(format!(
                    "the url leads to another server, which defines {name} otherwise"
                )));
            }
            None => {}
        }
    }
    Ok(readings)
}
