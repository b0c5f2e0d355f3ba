//! Publishes the rows that tables have: of all tables before the log is followed, and later of those whose rows changed
//! without the log showing it.
//!
//! Each time has ids of its own, and whatever earlier ones have brought is gone or compared, so that an interrupted attempt needs
//! no repair.
//!
//! Invariant: partitions show a gap until all rows of a snapshot are in mq, so that no answer takes a part for the
//! whole.

use holdfast_model::position::Position;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tracing::{info, warn};

use super::changed_settings::{Refresh, rules};
use super::fitness_service::park_misfits;
use super::known_tables::KnownTable;
use super::log_follower_service::batch_cutter;
use super::parts_service::{CaptureParts, tier_failure};
use super::publishing_service::BatchPublisher;
use super::retraction_service::{self, StreamIncarnation};
use super::row_publishing_service::RowPublishing;
use super::source_service::SourceWorker;
use super::state::SourceWork;
use crate::binlog::gtid::GtidSet;
use crate::binlog::position::{BinlogPosition, without_time};
use crate::blocking_error::{BlockingError, WorkError};
use crate::checkpoint::{Checkpoint, Generations, LogCheckpoint, Stage, TableReading};
use crate::mysql::server::Facts;
use crate::mysql::snapshot::{self as rows_of, SnapshotStart};
use crate::mysql::tables::FoundTable;
use crate::mysql::{self, LogEnd};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_mapping::ColumnMapping;
use crate::rows::source_tables::DefinedTable;
use crate::rows::table_names::TableName;

/// After tables were read again, this many times as long has to pass before the next time, so that statements that repeat do
/// not keep the database busy.
const REFRESH_PAUSES: i64 = 3;

/// Publishes the existing rows, if the source wants that, and continues with the log.
pub async fn snapshot(worker: &mut SourceWorker) -> Result<SourceWork, WorkError> {
    let mut conn = worker.client.connect().await?;
    let facts = worker.check_server(&mut conn).await?;
    let (incarnation, generations) = match worker.checkpoint.take() {
        Some(Checkpoint { incarnation, generations, .. }) => (incarnation, generations),
        None => (1, Generations::new()),
    };
    let (server, all) = (facts.identity(), worker.parts.tables.clone());
    let before = Checkpoint { server, incarnation, generations, stage: Stage::Snapshot, open_gaps: Vec::new() };
    let mq_from = retraction_service::mq_ends(&worker.parts).await?;
    park_misfits((&worker.parts, &worker.client), (&mut conn, &facts), &all).await?;
    let read = if worker.parts.source.snapshot {
        read_tables(worker, (&mut conn, &facts), before, &all).await?
    } else {
        save_checkpoint(worker, before.clone()).await?;
        start_at_log_end(worker, &mut conn, &facts, &before).await?
    };
    note_readings(&worker.parts, &all, read.at_ms);
    let log = LogCheckpoint { mq_from, ..read.checkpoint(&worker.parts) };
    continue_in_log(worker, log).await
}

/// These tables are read to their end, apart from those that are parked.
fn note_readings(parts: &CaptureParts, tables: &[CapturedTable], at_ms: i64) {
    for captured in tables {
        let (captured_from, agreed_ms) =
            (captured.table.history.captured_from(), parts.source.snapshot.then_some(at_ms));
        let cascade = parts.known.get(&captured.table.name).found_cascade;
        let read = TableReading { rules: Some(rules(captured)), was_read: true, captured_from, agreed_ms, cascade };
        parts.known.change(&captured.table.name, |table| match table.trouble {
            None => table.reading = Some(read),
            // Else the zones would say that it is known.
            Some(_) => _ = table.reading.get_or_insert(TableReading { captured_from, ..TableReading::default() }),
        });
    }
}

async fn continue_in_log(worker: &mut SourceWorker, log: LogCheckpoint) -> Result<SourceWork, WorkError> {
    let begun = worker.checkpoint.clone().expect("a reading begins by saving it");
    save_checkpoint(worker, Checkpoint { stage: Stage::Log(log), ..begun }).await?;
    worker.made_progress = true;
    Ok(SourceWork::Follow)
}

/// Reads tables again whose rows changed without the log showing it. The log is followed from the same place on; up to the
/// snapshot it has nothing new of these tables.
pub async fn refresh(worker: &mut SourceWorker, refresh: Refresh) -> Result<SourceWork, WorkError> {
    let Some(Checkpoint { stage: Stage::Log(log), .. }) = worker.checkpoint.clone() else {
        return Ok(SourceWork::LoadCheckpoint);
    };
    let Refresh { tables, reason } = refresh;
    let begun_ms = worker.parts.clock.now_ms();
    if begun_ms < worker.refresh_after_ms {
        return Err(WorkError::Failed(format!(
            "tables were read again just now; they wait to be read once more: {reason}"
        )));
    }
    warn!(source = worker.parts.source.name, ?tables, reason, "reads tables again");
    // The log's deletes of a parent are skipped up to its snapshot, so its children need one, too.
    let is_named = |captured: &CapturedTable| tables.contains(&captured.table.name);
    let meant: Vec<CapturedTable> =
        worker.parts.tables.iter().filter(|it| is_named(it) || it.ancestors().any(is_named)).cloned().collect();
    let mut conn = worker.client.connect().await?;
    let facts = worker.check_server(&mut conn).await?;
    park_misfits((&worker.parts, &worker.client), (&mut conn, &facts), &meant).await?;
    let is_meant = |table: &DefinedTable| meant.iter().any(|captured| captured.has(&table.name, worker.name_case));
    let others: Vec<DefinedTable> = log.tables.iter().filter(|table| !is_meant(table)).cloned().collect();
    // Whoever goes on after a crash reads them in any case.
    for captured in &meant {
        let forget_rules = |table: &mut KnownTable| table.reading.iter_mut().for_each(|reading| reading.rules = None);
        worker.parts.known.change(&captured.table.name, forget_rules);
    }
    let mut unread = LogCheckpoint { readings: worker.parts.known.readings(), ..log.clone() };
    unread.tables.iter_mut().filter(|table| is_meant(table)).for_each(|table| table.since = Position::LAST);
    let before = Checkpoint { stage: Stage::Log(unread), ..worker.checkpoint.clone().expect("it was there") };
    save_checkpoint(worker, before.clone()).await?;
    meant.iter().for_each(|it| worker.parts.known.change(&it.table.name, |table| table.wants_reading = None));
    let mq_from = retraction_service::mq_ends(&worker.parts).await?;
    let read = read_tables(worker, (&mut conn, &facts), before, &meant).await;
    let (parts, now_ms) = (&worker.parts, worker.parts.clock.now_ms());
    // The time spent waiting for partitions has cost the database nothing.
    let busy_ms = now_ms - read.as_ref().map_or(begun_ms, |read| read.at_ms);
    worker.refresh_after_ms = now_ms + busy_ms * REFRESH_PAUSES;
    let read = read?;
    note_readings(parts, &meant, read.at_ms);
    let log = if meant.len() == parts.tables.len() {
        LogCheckpoint { mq_from, ..read.checkpoint(parts) }
    } else {
        let tables = others.into_iter().chain(read.tables).collect();
        LogCheckpoint { tables, zones: parts.zones(), readings: parts.known.readings(), ..log }
    };
    info!(source = parts.source.name, "the tables are read again");
    continue_in_log(worker, log).await
}

/// A place in the log, and the tables as they are there.
struct ReadTables {
    end: LogEnd,
    /// Where to begin to read the log.
    resume: BinlogPosition,
    gtids: Option<GtidSet>,
    tables: Vec<DefinedTable>,
    at_ms: i64,
}

impl ReadTables {
    /// Reading continues here. `mq_from` is not known here.
    fn checkpoint(self, parts: &CaptureParts) -> LogCheckpoint {
        let Self { end, resume, gtids, tables, at_ms } = self;
        LogCheckpoint {
            position: end.place.position(),
            resume,
            log: end.log,
            at_ms,
            skip_to: Position::ZERO,
            tables,
            gtids,
            mq_from: Vec::new(),
            direct_path_used: false,
            zones: parts.zones(),
            readings: parts.known.readings(),
        }
    }
}

/// Starts at the log's end. Existing rows do not count, which is no gap.
async fn start_at_log_end(
    worker: &SourceWorker,
    conn: &mut Conn,
    facts: &Facts,
    begun: &Checkpoint,
) -> Result<ReadTables, WorkError> {
    let at_ms = worker.parts.clock.now_ms();
    let end = mysql::log_end(&worker.client, conn, facts.log_end_query()).await?;
    let gtids = worker.gtids(facts, &end).await;
    let mut tables = Vec::new();
    for captured in &worker.parts.tables {
        let found = mysql::tables::find(&worker.client, conn, captured, worker.name_case, true).await?;
        tables.extend(defined(captured, &found, end.place.position())?);
    }
    let of = StreamIncarnation { generations: &begun.generations, incarnation: begun.incarnation };
    publish_empty(&worker.parts, of, end.place.position(), at_ms).await;
    Ok(ReadTables { resume: end.place, end, gtids, tables, at_ms })
}

/// Declares that the incarnation has no rows up to a position, and waits until mq has that.
pub async fn publish_empty(parts: &CaptureParts, of: StreamIncarnation<'_>, to: Position, at_ms: i64) {
    let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
    let mut cutter = batch_cutter(parts, of, parts.tables.iter().map(|table| (table, Position::ZERO)));
    let none = parts.tables.iter().map(|_| Vec::new()).collect();
    publisher.publish_all(cutter.cut(parts.clock.now_ms(), to, at_ms, none, true)).await;
    publisher.drain().await;
}

pub async fn save_checkpoint(worker: &mut SourceWorker, checkpoint: Checkpoint) -> Result<(), WorkError> {
    let CaptureParts { source, epoch, checkpoints, .. } = &worker.parts;
    checkpoints.save(&source.name, *epoch, checkpoint.clone()).await.map_err(tier_failure)?;
    worker.checkpoint = Some(checkpoint);
    Ok(())
}

/// The definitions to store. An error names the columns that do not fit the `[[table]]`.
pub fn defined(
    captured: &CapturedTable,
    found: &[FoundTable],
    since: Position,
) -> Result<Vec<DefinedTable>, BlockingError> {
    let table = |table: &FoundTable| {
        let mapping = ColumnMapping::new(&captured.table, &table.name, table.created.definition.clone())?;
        Ok(DefinedTable { name: table.name.clone(), definition: mapping.trimmed(), since })
    };
    found.iter().map(table).collect()
}

/// Publishes the rows of these `[[table]]`s, all as of one place in the log.
async fn read_tables(
    worker: &mut SourceWorker,
    (conn, facts): (&mut Conn, &Facts),
    before: Checkpoint,
    captured: &[CapturedTable],
) -> Result<ReadTables, WorkError> {
    let followed_to = if let Stage::Log(log) = &before.stage { log.position } else { Position::ZERO };
    let mut reading = RowPublishing::begin(worker, before, captured).await?;
    let (at_ms, client, case) = (worker.parts.clock.now_ms(), &worker.client, worker.name_case);
    let wanted: Vec<(usize, &CapturedTable)> =
        captured.iter().enumerate().filter(|(_, captured)| !worker.parts.is_parked(captured)).collect();
    let mut found = Vec::new();
    for (_, captured) in &wanted {
        found.push(mysql::tables::find(client, conn, captured, case, false).await?);
    }
    let names: Vec<TableName> = found.iter().flatten().map(|table| table.name.clone()).collect();
    let SnapshotStart { end, resume } = rows_of::begin(client, conn, facts, &names, &worker.parts.settings).await?;
    for ((_, captured), found) in wanted.iter().zip(&found) {
        // Only then are these the definitions at the snapshot's place in the log.
        if mysql::tables::find(client, conn, captured, case, false).await? != *found {
            return Err(WorkError::Failed("tables were made, altered or dropped while the snapshot began".into()));
        }
    }
    let gtids = worker.gtids(facts, &resume).await;
    let (position, mut tables) = (end.place.position(), Vec::new());
    for ((index, captured), found) in wanted.into_iter().zip(found) {
        tables.extend(defined(captured, &found, position)?);
        for table in found {
            let mapping = ColumnMapping::new(&captured.table, &table.name, table.created.definition)?;
            reading.read(worker, conn, (&table.name, &mapping), index).await?;
        }
    }
    // Migrations wait for the transaction.
    client.ask(conn.query_drop("rollback")).await?;
    // On an idle server, heartbeats have moved the log's follower past the snapshot's place. It goes on from there.
    let to = if without_time(followed_to) == position { followed_to } else { position };
    reading.finish(&worker.parts, to, at_ms).await?;
    Ok(ReadTables { end, resume: resume.place, gtids, tables, at_ms })
}
