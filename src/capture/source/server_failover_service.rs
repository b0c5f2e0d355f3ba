//! Continues a source with the log of another server that has the same transactions, such as a promoted replica that
//! the url now leads to.
//!
//! Positions of the new server's log mean something else. So capture retracts what was counted after the last complete
//! transaction of the checkpoint, and reads it from the new server under a new incarnation.
//!
//! Invariant: nothing is retracted before the new server has shown that its log has exactly the transactions that stay
//! counted before the place where reading continues. Partitions show a gap until the new server's changes were read.

use holdfast_model::position::Position;
use mysql_async::Conn;

use super::retraction_service::{StreamIncarnation, close_gaps, mq_ends, retract};
use super::snapshot_service::{publish_empty, save_checkpoint};
use super::source_service::SourceWorker;
use super::state::SourceWork;
use crate::binlog::gtid::GtidSet;
use crate::binlog::gtid_lookup::{GtidLookup, LookupResult};
use crate::binlog::position::BinlogPosition;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::{Checkpoint, LogCheckpoint, Stage};
use crate::mysql::log;
use crate::mysql::{self, LogEnd};
use crate::rows::source_tables::DefinedTable;

/// Records in the checkpoint that a failover has started.
pub async fn begin(worker: &mut SourceWorker) -> Result<(), WorkError> {
    let Some(Checkpoint { server, incarnation, generations, stage: Stage::Log(log), open_gaps }) =
        worker.checkpoint.clone()
    else {
        return Err(WorkError::Failed("the source has no checkpoint in a log".into()));
    };
    if log.direct_path_used {
        let reason = "the url leads to another server, but rows that were counted while mq was unavailable are not in mq yet, so \
         they cannot be taken back";
        let remedy = "point the url at the old server until mq has them; or capture under a new source name, and recreate the \
         metrics' tables";
        return Err(BlockingError::new(BlockingErrorKind::Server, reason, remedy).into());
    }
    let stage = Stage::FailingOver { from: incarnation, log };
    save_checkpoint(worker, Checkpoint { server, incarnation, generations, stage, open_gaps }).await
}

/// Finds the place in the new server's log, and retracts what will be read from there again.
pub async fn fail_over(worker: &mut SourceWorker) -> Result<SourceWork, WorkError> {
    let Some(Checkpoint { server, incarnation, generations, stage: Stage::FailingOver { from, log }, open_gaps: open }) =
        worker.checkpoint.clone()
    else {
        return Ok(SourceWork::LoadCheckpoint);
    };
    let mut conn = worker.client.connect().await?;
    let facts = worker.check_server(&mut conn).await?;
    let gtids = log.gtids.clone().ok_or_else(|| WorkError::Failed("the checkpoint has no GTIDs".into()))?;
    let end = mysql::log_end(&worker.client, &mut conn, facts.log_end_query()).await?;
    let place = find_position(worker, &mut conn, &end, &gtids).await?;
    let incarnation = incarnation + 1;
    // Save before publishing: the next owner must use another incarnation.
    let stage = Stage::FailingOver { from, log: log.clone() };
    let begun = Checkpoint { server, incarnation, generations, stage, open_gaps: open.clone() };
    save_checkpoint(worker, begun.clone()).await?;
    let generations = &begun.generations;
    let abandoned = StreamIncarnation { generations, incarnation: from };
    retract(&worker.parts, abandoned, log.resume.position(), &log.mq_from).await?;
    // The retracted incarnation now shows as a gap. The gaps of earlier ones can be closed.
    let before: Vec<u64> = open.into_iter().filter(|incarnation| *incarnation != from).collect();
    close_gaps(&worker.parts, generations, &before).await;
    // The new incarnation has not published anything yet. mq may soon trim the offsets that the checkpoint named so
    // far.
    let mq_from = mq_ends(&worker.parts).await?;
    let continued = StreamIncarnation { generations, incarnation };
    publish_empty(&worker.parts, continued, place.position(), log.at_ms).await;
    let (position, passed) = (place.position(), Position::ZERO);
    // Positions of the other server's log say nothing here. A table that was read again ahead of the log has to be read
    // once more: what of its changes is counted ends at a place that this log does not have.
    let since = |table: &DefinedTable| if table.since > log.position { Position::LAST } else { Position::ZERO };
    let tables = log.tables.iter().map(|table| DefinedTable { since: since(table), ..table.clone() }).collect();
    let log = LogCheckpoint { log: end.log, position, resume: place, skip_to: passed, mq_from, tables, ..log };
    let (server, stage) = (facts.identity(), Stage::Log(log));
    save_checkpoint(worker, Checkpoint { server, stage, open_gaps: vec![from], ..begun }).await?;
    (worker.follower, worker.made_progress) = (None, true);
    Ok(SourceWork::LoadCheckpoint)
}

/// The place in the server's log right after the transactions in `read`.
async fn find_position(
    worker: &SourceWorker,
    conn: &mut Conn,
    end: &LogEnd,
    read: &GtidSet,
) -> Result<BinlogPosition, WorkError> {
    let files = mysql::files(&worker.client, conn, &end.log).await?;
    for file in files.iter().rev() {
        if let LookupResult::Found(place) = look_up_in_file(worker, end, file.file, read).await? {
            return Ok(place);
        }
    }
    let reason =
        format!("the server has purged transactions after {read}, up to which the source was read from another server");
    Err(BlockingError::unreadable(
        reason,
        "point the url at a server whose log still has them, or capture under a new source name",
    )
    .into())
}

/// Searches the log from the start of one file.
async fn look_up_in_file(
    worker: &SourceWorker,
    end: &LogEnd,
    file: u32,
    read: &GtidSet,
) -> Result<LookupResult, WorkError> {
    let (settings, client) = (&worker.parts.settings, &worker.client);
    let begin = (&end.log, BinlogPosition::new(file, 4));
    let conn = client.connect().await?;
    let mut stream = log::open(client, conn, worker.parts.source.server_id(), begin, settings).await?;
    let mut finding = GtidLookup::new(end.log.clone(), read.clone(), file, end.place);
    loop {
        let event = tokio::time::timeout(settings.silence.duration(), stream.next()).await;
        let event = event.map_err(|_| WorkError::Failed("the server has stopped sending".into()))??;
        if let Some(found) = finding.read(&event.event())? {
            stream.close(client).await;
            return Ok(found);
        }
    }
}
