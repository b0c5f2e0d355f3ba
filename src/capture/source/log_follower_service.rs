//! Follows a source's log into mq: cuts what was read into batches, publishes them, and saves a checkpoint once mq has
//! them.
//!
//! Invariant: mq has acknowledged every change before a checkpoint. The checkpoint also keeps the table definitions
//! that are valid there.

use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::position::Position;
use holdfast_model::suspicion::SuspicionCause;
use holdfast_runtime::metrics::SourceLabel;
use holdfast_tiers::TierError;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tracing::warn;

use super::archiving_time_service::deleted_until_us;
use super::cascade_service::CascadingCut;
use super::index_copy_service::IndexCopies;
use super::joining_service::{GrowingCut, SourceJoins, join_failure};
use super::part_reading_service;
use super::parts_service::{CaptureParts, CaptureReport};
use super::publishing_service::{AckedBatch, BatchPublisher};
use super::retraction_service::{StreamIncarnation, close_gaps};
use super::suspicion_service::SuspectedTable;
use crate::blocking_error::BlockingError;
use crate::cascade::parent_deletes::{CascadeLink, cascade_links};
use crate::checkpoint::acks::{AckTracker, CheckpointCandidate};
use crate::checkpoint::rewind_offsets::RewindOffsets;
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{Checkpoint, Generations, JoinRuns, LogCheckpoint, Stage, source_id};
use crate::compare::old_inserts::{OldInserts, archived_before};
use crate::interface::{ChangeSource, CutChanges, FollowedTable, LogEndMark, LoggedTables, SourceLog, SourceSession};
use crate::position::{LogPlace, without_time};
use crate::rows::batch_cutter::{BatchCutter, OutgoingBatch};
use crate::rows::captured_table::CapturedTable;
use crate::rows::notable::UNREADABLE_ROW;
use crate::rows::row_buffer::{Archiver, PartitionBuffer};

/// An idle source saves a checkpoint only after this many save intervals: about once a minute.
const IDLE_SAVE_FACTOR: i64 = 60;

/// The state of following a log. It survives lost connections.
pub struct LogFollower {
    pub cutter: BatchCutter,
    pub acks: AckTracker,
    pub publisher: BatchPublisher,
    pub log: Box<dyn SourceLog>,
    links: Vec<CascadeLink>,
    joins: SourceJoins,
    copies: IndexCopies,
    /// By table: its snapshot has all changes before this position.
    since: Vec<Position>,
    /// Where the last cut has ended.
    cut_to: Position,
    incarnation: u64,
    generations: Generations,
    /// Everything that the database had committed by this time was read.
    at_ms: i64,
    /// Incarnations whose gaps stay open until reading has passed `started_at_ms`.
    open_gaps: Vec<u64>,
    started_at_ms: i64,
    /// Where the log ended at a time, until reading gets there.
    pub end_seen: Option<LogEndMark>,
    /// The last such row since the last report.
    unreadable: Option<String>,
    /// Counted since the last report.
    unreported_changes: u64,
    /// The mq offsets from which a failover would have to look for rows after a checkpoint.
    rewind: RewindOffsets,
    /// Acknowledged by mq, and not saved yet.
    acked_candidate: Option<CheckpointCandidate>,
    pub saving: JoinSet<Result<Checkpoint, TierError>>,
    /// The last checkpoint that was saved.
    saved: Checkpoint,
    /// When a checkpoint was last worth saving (Unix milliseconds).
    saved_ms: i64,
    /// The place of the error that blocks the source. Everything before it is published, since an operator may order
    /// `pass`.
    pub blocked_at: Option<LogPlace>,
    /// Another owner has the source.
    pub is_fenced: bool,
    /// Rows that the database had by this time may have taken the direct path (Unix milliseconds).
    direct_until_ms: i64,
    /// A cut was lost, since its old rows, cascades or joins are not known. Nothing later may be published: the next follower begins at the checkpoint.
    lost_cut: Option<BlockingError>,
    /// They open the gaps of suspected tables and of changed parts, ahead of the next cut.
    openings: Vec<OutgoingBatch>,
}

/// The outcome of saving a checkpoint.
type Saved = Result<Result<Checkpoint, TierError>, JoinError>;

async fn save_to_masters(parts: CaptureParts, checkpoint: Checkpoint) -> Result<Checkpoint, TierError> {
    parts.checkpoints.save(&parts.source.name, parts.epoch, checkpoint.clone()).await.map(|()| checkpoint)
}

/// A cutter for these `[[table]]`s, of which everything up to a position was published.
pub fn batch_cutter<'a>(
    parts: &CaptureParts,
    of: StreamIncarnation<'_>,
    tables: impl Iterator<Item = (&'a CapturedTable, Position)>,
) -> BatchCutter {
    let stream = |(captured, from): (&CapturedTable, Position)| {
        (source_id(&parts.source.name, captured, of.generations, of.incarnation), captured.table.clone(), from)
    };
    BatchCutter::new(tables.map(stream).collect(), parts.partitions, parts.settings.heartbeat.as_i64())
}

pub fn followed_tables(parts: &CaptureParts) -> Vec<FollowedTable> {
    let followed = |captured: &CapturedTable| FollowedTable {
        captured: parts.followed(captured),
        buffer: parts.buffer(captured),
        reading: parts.known.get(&captured.table.name).reading.unwrap_or_default(),
        is_parked: parts.is_parked(captured),
    };
    parts.tables.iter().map(followed).collect()
}

impl LogFollower {
    /// Starts at a checkpoint.
    pub async fn new(
        parts: &CaptureParts,
        source: Arc<dyn ChangeSource>,
        session: &dyn SourceSession,
        checkpoint: &Checkpoint,
        at: &LogCheckpoint,
    ) -> Result<Self, BlockingError> {
        let tables = followed_tables(parts);
        let keep_early_changes = Vec::from_iter(tables.iter().map(|table| table.reading.keeps_early_changes()));
        let links = cascade_links(&tables);
        let log = session.log(at, tables)?;
        let since = |tables: &LoggedTables| tables.defined.iter().map(|table| table.since).max().unwrap_or_default();
        let since: Vec<Position> = log.tables().iter().map(since).collect();
        // A table that was read again later has everything up to then, unless it keeps the log's earlier changes.
        let from = |table: usize| if keep_early_changes[table] { at.position } else { at.position.max(since[table]) };
        let from: Vec<Position> = (0..since.len()).map(from).collect();
        let of = StreamIncarnation { generations: &checkpoint.generations, incarnation: checkpoint.incarnation };
        let mut openings = Vec::new();
        for captured in &parts.tables {
            openings.extend(SuspectedTable { parts, captured, followed: checkpoint }.openings());
            openings.extend(part_reading_service::openings(parts, captured, checkpoint));
            parts.known.suspicions(&captured.table.name, TableSuspicions::on_new_follower);
        }
        for (table, saved) in &at.readings {
            parts.known.suspicions(table, |it| it.inserts.rewind_to(&saved.suspicions.inserts));
        }
        Ok(Self {
            cutter: batch_cutter(parts, of, parts.tables.iter().zip(from.iter().copied())),
            acks: AckTracker::new(&from, parts.partitions),
            publisher: match &parts.gates {
                Some(gates) => BatchPublisher::new(parts.mq.clone(), parts.settings.clone()).with_gates(gates.clone()),
                None => BatchPublisher::new(parts.mq.clone(), parts.settings.clone()),
            },

            incarnation: checkpoint.incarnation,
            generations: checkpoint.generations.clone(),
            at_ms: at.at_ms,
            open_gaps: checkpoint.open_gaps.clone(),
            started_at_ms: parts.clock.now_ms(),
            end_seen: None,
            log,
            links,
            joins: SourceJoins::open(parts, source, &at.joins).await?,
            copies: IndexCopies::new(&at.joins),
            since,
            cut_to: at.position,
            unreadable: None,
            unreported_changes: 0,
            rewind: RewindOffsets::new(at.mq_from.clone()),
            acked_candidate: None,
            saving: JoinSet::new(),
            saved: checkpoint.clone(),
            // A save also copies the indexes of a reading to cold.
            saved_ms: if at.joins.is_empty() { parts.clock.now_ms() } else { 0 },
            blocked_at: None,
            is_fenced: false,
            lost_cut: None,
            openings,
            direct_until_ms: if at.direct_path_used { parts.clock.now_ms() } else { i64::MIN },
        })
    }

    pub fn acknowledged(&mut self, acked: AckedBatch) {
        let AckedBatch { table, partition, span, offset } = acked;
        self.rewind.acknowledged(partition, offset);
        self.acks.acknowledged(table, partition, span);
    }

    /// Publishes the complete transactions that were read, and parts of one that is too large to wait for. With `all`,
    /// partitions without changes get an empty batch, too.
    pub async fn flush(&mut self, parts: &CaptureParts, all: bool) {
        if self.lost_cut.is_some() {
            return;
        }
        let now_ms = parts.clock.now_ms();
        self.rewind.observe_end(now_ms, self.end_seen);
        let is_heartbeat = self.cutter.is_heartbeat_due(now_ms);
        if let Some((at_ms, _)) = self.end_seen.take_if(|end| self.log.reach(*end, is_heartbeat)) {
            self.at_ms = at_ms;
        }
        // Do not use the events' own times: a session can set them to anything.
        let at_ms = self.at_ms;
        let mut changed = self.log.cut(self.blocked_at);
        if changed.have_tables_changed {
            self.note_tables(parts);
        }
        self.note_suspicions(parts, &changed);
        self.note_interruption(parts, self.joins.kept_tables().into_iter());
        self.lost_cut = self.share_cut(parts, &mut changed).await.err();
        if self.lost_cut.is_some() {
            return;
        }
        let CutChanges { to, is_commit, rows, deletes, delete_times, changes, notable, have_tables_changed, .. } =
            changed;
        self.unreadable = notable.unreadable.or(self.unreadable.take());
        self.unreported_changes += changes;
        if changes > 0 {
            let label = SourceLabel { source: parts.source.name.clone() };
            parts.metrics.changes_ingested.get_or_create(&label).inc_by(changes);
        }
        if let Some((table, row)) = notable.crossing {
            let what = format!(
                "has a row whose time has moved across captured_from: {row}. Delete it from the loaded days if it was there, or load \
                 it if it is there now"
            );
            parts.known.change(&table, |table| table.difference = Some((now_ms, what)));
        }
        let delete_times = delete_times.into();
        let mut cut = GrowingCut { rows, deletes, delete_times, have_tables_changed, ..GrowingCut::default() };
        let completed = self.complete(parts, &mut cut, is_commit, all).await;
        self.lost_cut = completed.clone().err();
        let (Ok(can_save), GrowingCut { rows, unreadable, .. }) = (completed, cut) else { return };
        self.unreadable = unreadable.or(self.unreadable.take());
        let (outgoing, resume) = (self.cutter.cut_log(now_ms, (to, is_commit), at_ms, rows, all), self.log.resume());
        let mq_from = self.rewind.offsets_for(resume.place);
        // Once the log must be read again, no later checkpoint is valid.
        if can_save && !self.publisher.must_reread() {
            self.joins.add_candidate(parts, to);
            self.acks.add_candidate(CheckpointCandidate { to, at_ms, resume, mq_from });
        }
        self.publish_openings(parts).await;
        for batch in outgoing {
            self.publish(parts, batch).await;
        }
        if !self.open_gaps.is_empty() && self.at_ms > self.started_at_ms && !self.publisher.is_mq_down() {
            self.close_gaps(parts).await;
        }
    }

    /// Gives its changes their old rows, and passes them to the readings beside the log.
    async fn share_cut(&mut self, parts: &CaptureParts, cut: &mut CutChanges) -> Result<(), BlockingError> {
        part_reading_service::check_readable(parts, cut)?;
        self.joins.restore_old_rows(parts, cut).await?;
        parts.beside.pass_on(std::mem::replace(&mut self.cut_to, cut.to), cut, |name| parts.index_of(name));
        if cut.is_commit { self.joins.take_filled(parts, cut.to).await } else { Ok(()) }
    }

    fn note_suspicions(&mut self, parts: &CaptureParts, cut: &CutChanges) {
        for table in &cut.doubted {
            parts.known.change(&parts.tables[*table].table.name, |table| table.doubt(parts.clock.now_ms()));
        }
        let place = Some(LogPlace::of(cut.to));
        for (table, cause) in &cut.suspected {
            let captured = &parts.tables[*table];
            let archived_until_us =
                deleted_until_us(&parts.clock).filter(|_| *cause == SuspicionCause::AmbiguousInsert);
            let before = archived_until_us.and_then(|until_us| archived_before(&captured.table, until_us));
            self.suspect(parts, captured, *cause, before, place);
        }
        for (table, writes) in &cut.skipped_writes {
            parts.known.suspicions(&parts.tables[*table].table.name, |it| it.skipped.unite(writes));
        }
        for table in &cut.lacking_partition {
            self.suspect(parts, &parts.tables[*table], SuspicionCause::PassingPartition, None, None);
        }
        for (captured, rows) in parts.tables.iter().zip(&cut.rows).filter(|(it, _)| !parts.is_joined(it)) {
            self.note_old_inserts(parts, captured, rows, place);
        }
        // Labels are noted as rows are read, so also beyond the cut.
        let read_to = Some(LogPlace::of(self.log.position()));
        for (table, label) in &cut.unsure_labels {
            let captured = &parts.tables[*table];
            if parts.known.get(&captured.table.name).reading.is_none_or(|it| !it.confirmed_labels.contains(label)) {
                self.suspect(parts, captured, SuspicionCause::Label, None, read_to);
            }
        }
    }

    fn note_old_inserts(
        &mut self,
        parts: &CaptureParts,
        captured: &CapturedTable,
        rows: &[PartitionBuffer],
        place: Option<LogPlace>,
    ) {
        let table = &captured.table;
        if !table.history.archives() || !parts.can_verify() {
            return;
        }
        let until_us = deleted_until_us(&parts.clock);
        let found = OldInserts::of(table, rows, until_us);
        // In this order, a verification that takes the rows also waits for their place. It waits for a disputed clock, too.
        if found.doubted_before.is_some() || until_us.is_none() && !rows.is_empty() {
            self.suspect(parts, captured, SuspicionCause::OldInsert, found.doubted_before, place);
        }
        if found.has_lost_row {
            let before = until_us.and_then(|until_us| archived_before(table, until_us));
            self.suspect(parts, captured, SuspicionCause::AmbiguousInsert, before, place);
        }
        parts.known.suspicions(&table.name, |it| it.inserts.add(&found));
    }

    /// Also suspects the tables that inherit from it. `before`: only rows of earlier days are affected.
    fn suspect(
        &mut self,
        parts: &CaptureParts,
        table: &CapturedTable,
        cause: SuspicionCause,
        before: Option<Day>,
        place: Option<LogPlace>,
    ) {
        for captured in parts.tables.iter().filter(|it| it.lineage().any(|it| it.table.name == table.table.name)) {
            let suspected = SuspectedTable { parts, captured, followed: &self.saved };
            self.openings.extend(suspected.raise(cause, before, place));
        }
    }

    /// Waits for mq, since later batches overtake one that is retried. The direct path keeps their order.
    async fn publish_openings(&mut self, parts: &CaptureParts) {
        if self.openings.is_empty() {
            return;
        }
        // Their spans lie below those of the log, so `acks` ignores them.
        for batch in std::mem::take(&mut self.openings) {
            self.publish(parts, batch).await;
        }
        while self.publisher.in_flight() > 0 && !self.publisher.is_mq_down() {
            let acked = tokio::time::timeout(parts.settings.flush.duration(), self.publisher.next_acked()).await;
            if let Ok(Some(acked)) = acked {
                self.acknowledged(acked);
            }
        }
    }

    /// Call it before any wait in which a cut is held, since the future may be dropped.
    fn note_interruption(&mut self, parts: &CaptureParts, tables: impl Iterator<Item = usize>) {
        let names = tables.map(|table| parts.tables[table].table.name.clone()).collect();
        self.lost_cut = Some(BlockingError::read_again(names, "the search for changed rows was interrupted"));
    }

    /// Adds the rows that went with deleted parents, and the inherited columns. Can a checkpoint lie at this cut?
    async fn complete(
        &mut self,
        parts: &CaptureParts,
        cut: &mut GrowingCut,
        is_commit: bool,
        is_last: bool,
    ) -> Result<bool, BlockingError> {
        let is_child = |table: &usize| self.joins.has(*table) || self.links.iter().any(|link| link.child == *table);
        let mut children: Vec<usize> = (0..parts.tables.len()).filter(is_child).collect();
        children.sort_by_key(|child| parts.tables[*child].ancestors().count());
        self.note_interruption(parts, children.iter().copied().chain(self.joins.kept_tables()));
        if cut.have_tables_changed {
            self.joins.find_key_matches(parts).await?;
        }
        let cascades = CascadingCut { parts, links: &self.links, cutter: &self.cutter, mq_from: self.rewind.current() };
        for child in children {
            cut.deletes.retain(|delete| delete.position >= self.since[delete.child]);
            if self.joins.has(child) {
                self.joins
                    .join(parts, &self.links, child, cut)
                    .await
                    .map_err(|error| join_failure(parts, child, &error))?;
            } else {
                cascades.complete(child, cut).await?;
            }
        }
        let place = Some(LogPlace::of(self.cut_to));
        for (captured, rows) in parts.tables.iter().zip(&mut cut.rows) {
            if parts.archiver(captured) == Archiver::Join {
                if !captured.table.inherits() {
                    cut.delete_times.spare(&captured.table, rows);
                }
                self.note_old_inserts(parts, captured, rows, place);
            }
        }
        self.joins.end_cut(parts, is_commit, is_last).await
    }

    /// Fails if a child has to be read again before the log can be followed further.
    pub fn check_children(&self) -> Result<(), BlockingError> {
        self.lost_cut.clone().map_or(Ok(()), Err)
    }

    /// Waits for room. While mq is down there may be none until the checkpoint records that the direct path is in use.
    async fn publish(&mut self, parts: &CaptureParts, outgoing: OutgoingBatch) {
        while !self.is_fenced {
            self.note_direct_path(parts);
            tokio::select! {
                biased;
                permit = self.publisher.reserve(&outgoing.batch) => return self.publisher.send(outgoing, permit),
                Some(saved) = self.saving.join_next() => self.on_saved(parts, saved),
                () = tokio::time::sleep(parts.settings.flush.duration()) => {}
            }
        }
    }

    /// The rows that replace the retracted ones are published: closes the gaps.
    async fn close_gaps(&mut self, parts: &CaptureParts) {
        while let Some(acked) = self.publisher.next_acked().await {
            self.acknowledged(acked);
        }
        close_gaps(parts, &self.generations, &self.open_gaps).await;
        // Clear the list only now: a gap that no checkpoint names would stay open forever.
        self.open_gaps.clear();
    }

    /// Tells verification and readings which tables the log knows.
    pub fn note_tables(&self, parts: &CaptureParts) {
        for (captured, LoggedTables { defined, undefined }) in parts.tables.iter().zip(self.log.tables()) {
            parts.known.change(&captured.table.name, |table| {
                table.defined = defined.into();
                table.reading.get_or_insert_default().undefined = undefined;
            });
        }
    }

    fn checkpoint(&self, parts: &CaptureParts, candidate: &CheckpointCandidate, joins: JoinRuns) -> Checkpoint {
        let resume = match &self.saved.stage {
            Stage::Log(saved) => candidate.resume.clone().after(&saved.resume),
            _ => candidate.resume.clone(),
        };
        let log = LogCheckpoint {
            position: candidate.to,
            at_ms: candidate.at_ms,
            resume,
            mq_from: candidate.mq_from.to_vec(),
            zones: parts.zones(),
            readings: parts.known.readings(),
            joins,
            direct_path_used: candidate.at_ms <= self.direct_until_ms || !self.publisher.close_direct_path_if_clean(),
        };
        let (server, generations, open_gaps) =
            (self.saved.server.clone(), self.generations.clone(), self.open_gaps.clone());
        Checkpoint { server, incarnation: self.incarnation, generations, stage: Stage::Log(log), open_gaps }
    }

    /// The last checkpoint that the masters accepted.
    pub fn saved(&self) -> &Checkpoint {
        &self.saved
    }

    /// Releases the log before the saved checkpoint. Starts to save the newest acknowledged one, unless a save is running.
    pub fn save(&mut self, parts: &CaptureParts) {
        if let Stage::Log(saved) = &self.saved.stage {
            self.log.release(&saved.resume);
        }
        self.acked_candidate = self.acks.take_complete().or(self.acked_candidate.take());
        let (Some(candidate), Stage::Log(saved)) = (&self.acked_candidate, &self.saved.stage) else { return };
        let (runs, now_ms) = (self.joins.runs_at(candidate.to), parts.clock.now_ms());
        // An advanced time alone is not worth a save, until mq might trim the offsets that the last checkpoint names.
        let is_old = now_ms - self.saved_ms >= IDLE_SAVE_FACTOR * parts.settings.save.as_i64();
        let is_new = without_time(candidate.to) > without_time(saved.position) || runs.named() != saved.joins;
        if self.saving.is_empty() && (is_old || is_new) {
            let save = save_to_masters(parts.clone(), self.checkpoint(parts, candidate, runs.named()));
            self.saving.spawn(self.copies.clone().around(parts.clone(), runs, save));
            (self.saved_ms, self.acked_candidate) = (now_ms, None);
        }
    }

    /// Starts to record in the checkpoint that the direct path is in use, if it is needed.
    pub fn note_direct_path(&mut self, parts: &CaptureParts) {
        if self.publisher.is_mq_down() {
            self.direct_until_ms = parts.clock.now_ms();
        }
        if self.publisher.wants_direct_path() && self.saving.is_empty() {
            let mut checkpoint = self.saved.clone();
            if let Stage::Log(log) = &mut checkpoint.stage {
                log.direct_path_used = true;
            }
            self.saving.spawn(save_to_masters(parts.clone(), checkpoint));
        }
    }

    /// Starts to save the tables' readings with the last checkpoint, if one of them waits for that.
    pub fn save_readings(&mut self, parts: &CaptureParts) {
        if self.saving.is_empty() && parts.beside.take_save_request() {
            let mut checkpoint = self.saved.clone();
            if let Stage::Log(log) = &mut checkpoint.stage {
                log.readings = parts.known.readings();
            }
            self.saving.spawn(save_to_masters(parts.clone(), checkpoint));
        }
    }

    /// Handles the outcome of saving a checkpoint.
    pub fn on_saved(&mut self, parts: &CaptureParts, saved: Saved) {
        match saved {
            Ok(Ok(checkpoint)) => {
                if let Stage::Log(log) = &checkpoint.stage {
                    parts.beside.note_saved(log);
                    if log.direct_path_used {
                        self.publisher.allow_direct_path();
                    }
                }
                self.saved = checkpoint;
            }
            Ok(Err(TierError::Fenced { .. })) => self.is_fenced = true,
            // Publishing goes on while the masters do not answer.
            Ok(Err(error)) => warn!(source = parts.source.name, %error, "the checkpoint was not saved"),
            Err(_) => {}
        }
    }

    /// Should the log be read again to bring mq what only gates have?
    pub fn should_reread(&self) -> bool {
        // Wait while memory keeps batches for a single partition that is down: each new attempt would get stuck at the
        // same batch.
        self.publisher.must_reread() && !self.publisher.is_mq_down() && !self.publisher.is_retaining()
    }

    /// Waits for running saves.
    pub async fn finish_saving(&mut self, parts: &CaptureParts) {
        while let Some(saved) = self.saving.join_next().await {
            self.on_saved(parts, saved);
        }
    }

    /// Waits until mq has every published batch, then saves a checkpoint.
    pub async fn drain_and_save(&mut self, parts: &CaptureParts) {
        while let Some(acked) = self.publisher.next_acked().await {
            self.acknowledged(acked);
        }
        self.finish_saving(parts).await;
        self.save(parts);
        self.finish_saving(parts).await;
        self.save_readings(parts);
        self.finish_saving(parts).await;
    }

    pub fn report(&mut self, parts: &CaptureParts, report: &watch::Sender<CaptureReport>, trouble: Option<String>) {
        let changes = std::mem::take(&mut self.unreported_changes);
        let unreadable = self.unreadable.take();
        if let Some(row) = &unreadable {
            warn!(row, "{UNREADABLE_ROW}");
        }
        report.send_modify(|report| {
            report.state = parts.following_state();
            report.changes += changes;
            report.unreadable = unreadable.or(report.unreadable.take());
            report.position = self.acks.high();
            report.place = LogPlace::of(self.log.position());
            report.at_ms = self.at_ms;
            report.parked = trouble;
            report.is_lag_hidden = self.log.is_lag_hidden().or(report.is_lag_hidden);
            report.in_flight = self.publisher.in_flight();
        });
    }
}
