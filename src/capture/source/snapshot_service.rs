//! Begins to read tables: all of them at first, and later those whose rows changed without the log showing it.
//!
//! Their log is followed from a new place on, with the definitions of that place. Those that need one snapshot, as joined
//! tables do, get their rows here. All others get them afterwards, beside the log: see `pending_reading_service`.
//!
//! Each time has ids of its own, and whatever earlier ones have brought is gone or compared, so that an interrupted attempt needs
//! no repair.
//!
//! Invariant: partitions show a gap until all rows of a snapshot are in mq, so that no answer takes a part for the
//! whole.

use std::sync::Arc;

use holdfast_model::position::{Position, Span};
use holdfast_runtime::clock::timer_instant;
use tracing::{info, warn};

use super::changed_settings::{Refresh, rules};
use super::fitness_service::{hidden_table, park_misfits};
use super::index_copy_service::clear_indexes;
use super::log_follower_service::batch_cutter;
use super::lost_log_service::LostLog;
use super::parts_service::{CaptureParts, tier_failure};
use super::publishing_service::BatchPublisher;
use super::retraction_service::{self, StreamIncarnation, furthest_published};
use super::row_publishing_service::{PublishedSnapshot, RowPublishing};
use super::snapshot_rows_service::SnapshotRows;
use super::source_service::SourceWorker;
use super::state::SourceWork;
use crate::blocking_error::WorkError;
use crate::cascade::rule::KeyActions;
use crate::checkpoint::pending::{PendingReading, PendingStage};
use crate::checkpoint::resume::decode_alike;
use crate::checkpoint::{Checkpoint, DefinedTable, Generations, JoinRuns, LogCheckpoint, Resume, Stage, TableReading};
use crate::interface::{SnapshotPurpose, SourceSession};
use crate::kept;
use crate::position::without_time;
use crate::rows::captured_table::CapturedTable;
use crate::rows::row_buffer::Archiver;

/// After tables were read again from one snapshot, this many times as long has to pass before the next time, so that statements that repeat do
/// not keep the database busy.
const REFRESH_PAUSES: i64 = 3;

/// Publishes the existing rows, if the source wants that, and continues with the log.
pub async fn snapshot(worker: &mut SourceWorker) -> Result<SourceWork, WorkError> {
    worker.readings.stop(&worker.parts.tables).await;
    let mut session = worker.source.connect().await?;
    let (incarnation, generations) = match worker.checkpoint.take() {
        Some(Checkpoint { incarnation, generations, .. }) => (incarnation, generations),
        None => (1, Generations::new()),
    };
    let (server, all) = (session.server(), worker.parts.tables.clone());
    let before = Checkpoint { server, incarnation, generations, stage: Stage::Snapshot, open_gaps: Vec::new() };
    let mq_from = retraction_service::mq_ends(&worker.parts).await?;
    park_misfits(&worker.parts, &mut *session, &all).await?;
    let log = if worker.parts.source.snapshot {
        clear_indexes(&worker.parts, &JoinRuns::new(), false).await;
        read_tables(worker, session, before, &all, None).await?
    } else {
        save_checkpoint(worker, before.clone()).await?;
        start_at_log_end(&worker.parts, &mut *session, &before).await?
    };
    continue_in_log(worker, None, LogCheckpoint { mq_from, ..log }).await
}

/// These tables are read to their end, apart from those that are parked.
fn note_readings(parts: &CaptureParts, tables: &[CapturedTable], agreed_ms: Option<i64>) {
    for captured in tables {
        let (captured_from, table_zone) =
            (captured.table.history.captured_from(), Some(captured.table.zone.name().into()));
        let unread = TableReading { captured_from, table_zone, ..TableReading::default() };
        if parts.is_parked(captured) && parts.known.get(&captured.table.name).reading.is_some_and(|it| it.was_read) {
            note_unseen_log(parts, captured);
        }
        parts.known.change(&captured.table.name, |table| {
            let KeyActions { cascade, watched } = table.found_actions.clone();
            table.reading = Some(match table.trouble {
                None => {
                    let key_match = table.found_key_match;
                    let rules = Some(rules(captured, key_match));
                    let suspicions = table.reading.as_ref().map(|it| it.suspicions.after_reading()).unwrap_or_default();
                    let kept_key = table.found_kept_key.clone();
                    TableReading {
                        rules,
                        was_read: true,
                        archives_joined: parts.archiver(captured) == Archiver::Join,
                        agreed_ms,
                        cascade,
                        watched,
                        key_match,
                        kept_key,
                        suspicions,
                        ..unread
                    }
                }
                // Without one, the zones would say that it is known.
                Some(_) => TableReading { undefined: table.logged(), ..table.reading.take().unwrap_or(unread) },
            });
        });
    }
}

/// The table is followed from now on, and read beside the log.
fn note_pending(parts: &CaptureParts, captured: &CapturedTable, began_ms: i64, stage: PendingStage) {
    let marks_values = parts.can_mark_values(captured);
    parts.known.change(&captured.table.name, |table| {
        let never_read =
            || TableReading { captured_from: captured.table.history.captured_from(), ..TableReading::default() };
        let TableReading { was_read, captured_from, agreed_ms, suspicions, .. } =
            table.reading.take().unwrap_or_else(never_read);
        let is_compared = matches!(stage, PendingStage::Comparing { .. });
        table.reading = Some(TableReading {
            pending: Some(PendingReading {
                is_filling: table.found_kept_key.is_some(),
                ..PendingReading::new(rules(captured, table.found_key_match), began_ms, stage)
            }),
            kept_key: table.found_kept_key.clone(),
            table_zone: Some(captured.table.zone.name().into()),
            marks_values,
            was_read,
            captured_from,
            agreed_ms,
            watched: table.found_actions.watched.clone(),
            key_match: table.found_key_match,
            suspicions: if is_compared { suspicions.before_comparison() } else { suspicions.after_reading() },
            ..TableReading::default()
        });
    });
}

/// `server`: whose log it is, if that may be another one.
async fn continue_in_log(
    worker: &mut SourceWorker,
    server: Option<String>,
    log: LogCheckpoint,
) -> Result<SourceWork, WorkError> {
    let begun = worker.checkpoint.clone().expect("a reading begins by saving it");
    let stage =
        Stage::Log(LogCheckpoint { zones: worker.parts.zones(), readings: worker.parts.known.readings(), ..log });
    save_checkpoint(worker, Checkpoint { server: server.unwrap_or(begun.server), stage, ..begun }).await?;
    worker.made_progress = true;
    Ok(SourceWork::Follow)
}

/// Can the log be followed from the checkpoint?
pub async fn has_same_log(
    parts: &CaptureParts,
    session: &mut dyn SourceSession,
    checkpoint: &Checkpoint,
) -> Result<bool, WorkError> {
    let (Stage::Log(log), true) = (&checkpoint.stage, session.server() == checkpoint.server) else { return Ok(false) };
    match session.check_log(&log.resume, Box::pin(furthest_published(parts, checkpoint))).await {
        Err(WorkError::Blocked(error) | WorkError::TruncatedLog(error)) if error.is_of_log() => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// Reads tables again whose rows changed without the log showing it. The log is followed from the same place on; up to the
/// snapshot it has nothing new of these tables. If it is another log, all tables are read.
pub async fn refresh(worker: &mut SourceWorker, refresh: Refresh) -> Result<SourceWork, WorkError> {
    let Some(checkpoint) = worker.checkpoint.clone() else { return Ok(SourceWork::LoadCheckpoint) };
    let (Stage::Log(mut log) | Stage::FailingOver { mut log, .. }) = checkpoint.stage.clone() else {
        return Ok(SourceWork::LoadCheckpoint);
    };
    let Refresh { tables, reason, skips_log, .. } = refresh;
    let parts = worker.parts.clone();
    let named = with_relatives(&parts.tables, |captured| tables.contains(&captured.table.name));
    if parts.clock.now_ms() < worker.refresh_after_ms && named.iter().any(|captured| parts.needs_snapshot(captured)) {
        return Err(WorkError::Failed(format!(
            "tables were read again just now; they wait to be read once more: {reason}"
        )));
    }
    worker.await_turn_to_refresh().await;
    worker.refreshed_at = Some(timer_instant());
    let begun_ms = parts.clock.now_ms();
    let mut session = worker.source.connect().await?;
    let (server, case) = (session.server(), session.name_case());
    let mut is_promoted = log.resume.is_promoted || server != checkpoint.server;
    let is_same_log = has_same_log(&parts, &mut *session, &checkpoint).await?;
    if !is_same_log {
        let lost = worker.lost_log.get_or_insert_with(|| LostLog::new(begun_ms));
        is_promoted = lost.check_current(&parts, &mut *session, is_promoted).await?;
    }
    warn!(source = parts.source.name, ?tables, reason, "reads tables again");
    let meant = if is_same_log { named } else { parts.tables.clone() };
    worker.readings.stop(&meant).await;
    if !is_same_log || skips_log {
        meant.iter().for_each(|captured| note_unseen_log(&parts, captured));
    }
    let indexes = meant.iter().flat_map(|it| [it.table.name.to_string(), kept::index_name(&it.table.name)]);
    let had_indexes = indexes.filter_map(|name| log.joins.remove(&name)).count() > 0;
    park_misfits(&parts, &mut *session, &meant).await?;
    let is_meant = |table: &DefinedTable| meant.iter().any(|captured| captured.has(&table.name, case));
    let resume = log.resume.clone().with_tables_of(&unread(&parts, &meant), is_meant);
    let stage = Stage::Log(LogCheckpoint { readings: parts.known.readings(), resume, ..log.clone() });
    let before = Checkpoint { stage, ..checkpoint };
    save_checkpoint(worker, before.clone()).await?;
    clear_indexes(&parts, &log.joins, had_indexes).await;
    meant.iter().for_each(|it| parts.known.change(&it.table.name, |table| table.wants_reading = None));
    let mq_from = retraction_service::mq_ends(&parts).await?;
    let needs_log =
        meant.len() < parts.tables.len() || meant.iter().any(|captured| needs_each_change(&parts, captured));
    let continued = Some(&log).filter(|_| is_same_log && !skips_log && needs_log);
    let read = read_tables(worker, session, before, &meant, continued).await;
    let now_ms = parts.clock.now_ms();
    // The time spent waiting for partitions has cost the database nothing.
    let busy_ms = now_ms - read.as_ref().map_or(begun_ms, |read| read.at_ms.max(begun_ms));
    if meant.iter().any(|captured| parts.needs_snapshot(captured)) {
        worker.refresh_after_ms = now_ms + busy_ms * REFRESH_PAUSES;
    }
    let read = read?;
    let log = if continued.is_some() {
        log.joins.extend(read.joins);
        LogCheckpoint { resume: log.resume.with_tables_of(&read.resume, is_meant), ..log }
    } else {
        LogCheckpoint { mq_from, resume: Resume { is_promoted, ..read.resume }, ..read }
    };
    info!(source = parts.source.name, "the tables are followed again");
    continue_in_log(worker, Some(server), log).await
}

/// An old row may have been written and purged in that part of the log. No reading shows that.
fn note_unseen_log(parts: &CaptureParts, captured: &CapturedTable) {
    if captured.table.history.archives() {
        parts.known.suspicions(&captured.table.name, |it| it.skipped.add_of_any_time());
    }
}

/// No reading corrects a row that is purged before the reading has it. So its last change must come from the log.
fn needs_each_change(parts: &CaptureParts, captured: &CapturedTable) -> bool {
    captured.table.history.archives() && !parts.needs_snapshot(captured)
}

/// A join needs both its sides from one snapshot. The log's changes of a parent are skipped up to its snapshot, so its other
/// children need one, too.
fn with_relatives(all: &[CapturedTable], is_named: impl Fn(&CapturedTable) -> bool) -> Vec<CapturedTable> {
    let read: Vec<_> =
        all.iter().filter(|it| is_named(it)).flat_map(CapturedTable::lineage).map(|it| &it.table.name).collect();
    let is_read = |captured: &CapturedTable| read.contains(&&captured.table.name);
    all.iter().filter(|it| is_read(it) || it.ancestors().any(is_read)).cloned().collect()
}

/// Marks these tables, so that whoever goes on after a crash reads them in any case.
fn unread(parts: &CaptureParts, tables: &[CapturedTable]) -> Resume {
    let mut all = Vec::new();
    let ordered = with_relatives(tables, |captured| parts.known.get(&captured.table.name).is_reading_ordered);
    for captured in tables {
        let is_with_ordered = parts.is_joined(captured) && ordered.contains(captured);
        parts.known.change(&captured.table.name, |table| {
            let is_ordered = std::mem::take(&mut table.is_reading_ordered) || is_with_ordered;
            (table.progress, table.reading_failure, table.tenant_trouble) = (None, None, None);
            if is_ordered {
                table.reads_after_ms = 0;
            }
            if let Some(reading) = &mut table.reading {
                (reading.pending, reading.verified) = (None, None);
                reading.marks_values = false;
                if reading.rules.take().is_none() {
                    reading.suspicions.inserts.note_broken_reading();
                }
                if is_ordered || !captured.table.history.archives() {
                    reading.suspicions.accept_ambiguity();
                } else if reading.archives_joined {
                    // A join skips the log up to its snapshot.
                    reading.suspicions.skipped.add_of_any_time();
                }
            }
            all.extend(table.defined.iter().map(|it| DefinedTable { since: Position::LAST, ..it.clone() }));
        });
    }
    Resume { tables: Arc::new(all), ..Resume::default() }
}

/// For what the server has now. A replica's is known only once its log is followed.
fn watermark_ms(parts: &CaptureParts, session: &dyn SourceSession) -> i64 {
    if session.is_replica() { 0 } else { parts.clock.now_ms() }
}

/// Starts at the log's end. Existing rows do not count, which is no gap.
async fn start_at_log_end(
    parts: &CaptureParts,
    session: &mut dyn SourceSession,
    begun: &Checkpoint,
) -> Result<LogCheckpoint, WorkError> {
    let (at_ms, resume) = (watermark_ms(parts, session), session.log_end(&parts.tables).await?);
    let of = StreamIncarnation { generations: &begun.generations, incarnation: begun.incarnation };
    publish_empty(parts, of, resume.place.position(), at_ms).await;
    note_readings(parts, &parts.tables, None);
    Ok(LogCheckpoint { position: resume.place.position(), at_ms, resume, ..LogCheckpoint::default() })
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

/// Begins the readings of these `[[table]]`s, all as of one place in the log. Gives that place.
/// `continued`: the checkpoint from which the log goes on, unless it begins at that place.
async fn read_tables(
    worker: &mut SourceWorker,
    session: Box<dyn SourceSession>,
    before: Checkpoint,
    captured: &[CapturedTable],
    continued: Option<&LogCheckpoint>,
) -> Result<LogCheckpoint, WorkError> {
    let parts = &worker.parts.clone();
    let mut wanted = Vec::from_iter(captured.iter().cloned().enumerate().filter(|(_, it)| !parts.is_parked(it)));
    // The snapshot has those first whose rows it gives.
    wanted.sort_by_key(|(_, captured)| !parts.needs_snapshot(captured));
    let (indexes, wanted): (Vec<_>, Vec<_>) = wanted.into_iter().unzip();
    let with_rows = &wanted[..wanted.partition_point(|captured| parts.needs_snapshot(captured))];
    let followed_to = if let Stage::Log(log) = &before.stage { log.position } else { Position::ZERO };
    let without_rows = continued.filter(|_| with_rows.is_empty());
    let purpose = if without_rows.is_some() { SnapshotPurpose::Definitions } else { SnapshotPurpose::Reading };
    // Commits may lie behind a place that has waited for none.
    let watermark = || without_rows.map_or_else(|| watermark_ms(parts, &*session), |log| log.at_ms);
    let case = session.name_case();
    let mut reading = RowPublishing::begin(worker, before, captured, watermark()).await?;
    let begun_ms = parts.clock.now_ms();
    let at_ms = watermark();
    let mut snapshot = session.snapshot(wanted.clone(), purpose).await?;
    let mut resume = snapshot.resume().await?;
    let position = snapshot.place().position();
    let mut consumer = PublishedSnapshot { publishing: &mut reading, worker, indexes };
    let rows = SnapshotRows::read(parts, (&mut *snapshot, with_rows), &mut consumer).await?;
    let labels = Vec::from_iter((0..with_rows.len()).map(|table| snapshot.confirmed_labels(table)));
    // Migrations wait for the transaction.
    snapshot.end().await?;
    let joins = rows.join().await?.named();
    check_still_readable(worker, captured).await?;
    // On an idle server, heartbeats have moved the log's follower past the snapshot's place. It goes on from there.
    let to = if without_time(followed_to) == position { followed_to } else { position };
    for (index, captured) in captured.iter().enumerate().filter(|(_, it)| needs_each_change(parts, it)) {
        let Some(log) = continued else { break };
        if decode_alike(captured, &log.resume, &resume, case) {
            reading.keep_early_changes(parts, index, captured, Span::new(log.position.min(to), to)).await?;
        }
        if resume.may_lack_writes_since(&log.resume, &captured.table.name) {
            note_unseen_log(parts, captured);
        }
        resume.archive_relations_of(&log.resume, &captured.table.name);
    }
    for (captured, stage) in captured.iter().zip(reading.finish(parts, to, at_ms).await?) {
        match stage {
            Some(stage) => note_pending(parts, captured, begun_ms, stage),
            None => note_readings(parts, std::slice::from_ref(captured), Some(begun_ms)),
        }
    }
    for (captured, labels) in with_rows.iter().zip(labels) {
        parts.known.change(&captured.table.name, |table| table.confirm_labels(labels));
    }
    Ok(LogCheckpoint { position, at_ms, resume, joins, ..LogCheckpoint::default() })
}

/// A right may have been revoked while the counted rows were fetched.
async fn check_still_readable(worker: &SourceWorker, tables: &[CapturedTable]) -> Result<(), WorkError> {
    let mut session = worker.source.connect().await?;
    for captured in tables.iter().filter(|captured| !worker.parts.is_parked(captured)) {
        if let Some(error) = hidden_table(&worker.parts, &mut *session, captured).await? {
            return Err(WorkError::Failed(error.to_string()));
        }
    }
    Ok(())
}
