//! Compares the captured tables with their database while the log is followed, and corrects what differs.
//!
//! Invariant: both sides are of one position of the log, so a busy table shows no difference. A partition's correction is one batch at the position after
//! its last one, so it counts once, whoever else found the same.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use holdfast_model::applied::Progress;
use holdfast_model::block::Day;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::schema::Table;
use holdfast_rpc::counted_table::CountedTable;
use holdfast_rpc::source_table::Verification;
use holdfast_runtime::clock::{instant, timer_instant};
use tokio::time::sleep;
use tracing::{info, warn};

use super::archiving_time_service::archiving_time_us;
use super::by_difference_service::{COUNTING_WAIT, SEPARATE_PUSHED_ROWS, empty_batch, progress};
use super::chunked_snapshot_service::ChunkedTable;
use super::counted_at_service::CountedAt;
use super::fitness_service::{self, hidden_table};
use super::known_tables::KnownTable;
use super::parts_service::CaptureParts;
use super::publishing_service::BatchPublisher;
use super::retraction_service::{mq_ends, partitions};
use super::segment_service::{ComparedSegment, SegmentEnd};
use super::snapshot_rows_service::SnapshotRows;
use super::suspicion_service::{SuspectedTable, has_all_rows};
use super::verified_snapshot_service::VerifiedSnapshot;
use crate::blocking_error::{SnapshotFailure, WorkError};
use crate::checkpoint::pending::ChunkProgress;
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{Checkpoint, VerifiedSoFar, correction_id, source_id};
use crate::chunks::key_bound::KeyBound;
use crate::compare::archiving_rule::ArchivingRule;
use crate::compare::comparison_service::TableComparison;
use crate::compare::counted_service::CountedSide;
use crate::compare::difference;
use crate::interface::{ChangeSource, SnapshotPurpose};
use crate::position::LogPlace;
use crate::rows::batch_cutter::BatchCutter;
use crate::rows::captured_table::CapturedTable;

const POLL: Duration = Duration::from_millis(50);
/// After a start or a failure, the next verification that nobody has asked for waits so long at most.
const FIRST_WAIT_MS: i64 = 300_000;
/// A table that stays suspected rests so many times as long as its verification took, within `FIRST_WAIT_MS`.
const REST_FACTOR: i64 = 3;
/// More keys go only if a second snapshot, that of a reading, lacks them too.
const MOST_REMOVED: u64 = 100;
const MOST_NAMED: usize = 1_000;

/// Looks after the tables beside the log's follower, and ends with it.
pub struct TableWatcher {
    pub parts: CaptureParts,
    pub source: Arc<dyn ChangeSource>,
    /// Says which server is followed, and under which ids.
    pub followed: Checkpoint,
}

struct VerifiedSides {
    comparison: TableComparison,
    /// By partition, the position of its last correction.
    corrected: Vec<Position>,
    /// `None`: the segment begins at the first key.
    from: Option<KeyBound>,
}

impl TableWatcher {
    pub async fn run(self) {
        let mut looked_at = instant();
        let mut in_turn = (0..self.parts.partitions).map(PartitionId).cycle();
        loop {
            sleep(POLL).await;
            for captured in &self.parts.tables {
                if let Err(error) = self.suspected(captured).close_passed().await {
                    warn!(source = self.parts.source.name, reason = error.to_text(), "a doubt could not be ended yet");
                }
            }
            for captured in self.parts.tables.iter().filter(|captured| self.is_due(captured)) {
                self.verify(captured).await;
            }
            if looked_at.elapsed() >= self.parts.settings.retry_most.duration() {
                fitness_service::look_at_parked(&self.parts, &*self.source).await;
                self.look_for_seals().await;
                let partition = in_turn.next().expect("a cluster has partitions");
                // A reading ends the gaps from before it.
                for captured in
                    self.parts.tables.iter().filter(|it| self.parts.known.get(&it.table.name).pending().is_none())
                {
                    self.suspected(captured).adopt(partition).await;
                }
                looked_at = instant();
            }
        }
    }

    fn suspected<'a>(&'a self, captured: &'a CapturedTable) -> SuspectedTable<'a> {
        SuspectedTable { parts: &self.parts, captured, followed: &self.followed }
    }

    /// A source that was dropped or renamed and is back has its old checkpoint, though another has replaced its rows.
    async fn look_for_seals(&self) {
        let Some(counted) = self.parts.counted.as_ref().filter(|_| self.parts.source.snapshot) else { return };
        for captured in self.parts.tables.iter().filter(|captured| !self.parts.is_parked(captured)) {
            let id = self.id(captured);
            let is_sealed = |found: &CountedTable| progress(found, &id).is_some_and(|it| it.top() == Position::LAST);
            if counted.once((&captured.table, PartitionId(0)), Duration::ZERO, is_sealed).await.is_ok() {
                let reason = Some("another source has had it meanwhile".into());
                self.parts.known.change(&captured.table.name, |table| table.wants_reading = reason);
            }
        }
    }

    fn is_due(&self, captured: &CapturedTable) -> bool {
        let (every_ms, now_ms) = (self.parts.settings.verify_every.as_i64(), self.parts.clock.now_ms());
        let mut is_due = false;
        self.parts.known.change(&captured.table.name, |table| {
            let tried_ms = table.verification.as_ref().map(|last| last.ended_ms);
            let tried_ms = tried_ms.unwrap_or(*table.watched_since_ms.get_or_insert(now_ms));
            let agreed_ms = table.reading.as_ref().and_then(|reading| reading.agreed_ms).unwrap_or(0);
            let doubted_ms = table.reading.as_ref().and_then(|reading| reading.doubted_ms).filter(|it| *it > agreed_ms);
            let has_left_rows = table.verification.as_ref().is_some_and(|last| last.left > 0);
            let pause_ms = if has_left_rows { every_ms } else { every_ms.min(FIRST_WAIT_MS) };
            let due_ms = match doubted_ms {
                Some(_) if doubted_ms > table.verification.as_ref().map(|last| last.began_ms) => now_ms,
                _ => doubted_ms.unwrap_or(agreed_ms.saturating_add(every_ms)).max(tried_ms.saturating_add(pause_ms)),
            };
            let is_its_time =
                every_ms > 0 && now_ms >= due_ms || table.is_suspected() && now_ms >= table.rests_until_ms;
            // One that has failed waits for its time.
            let was_cut_off =
                table.verified_so_far().is_some() && table.verification.as_ref().is_none_or(|it| it.error.is_none());
            let is_wanted = table.wants_verification || (is_its_time || was_cut_off) && self.parts.can_verify();
            is_due = is_wanted && table.trouble.is_none() && table.wants_reading.is_none() && table.pending().is_none();
        });
        is_due
    }

    async fn verify(&self, captured: &CapturedTable) {
        let (known, name, source) = (&self.parts.known, &*captured.table.name, &self.parts.source.name);
        known.change(name, |table| (table.wants_verification, table.is_verifying) = (false, true));
        let mut found = Verification { began_ms: self.parts.clock.now_ms(), ..Verification::default() };
        let so_far = known.get(name).verified_so_far().cloned();
        if let Some(VerifiedSoFar { began_ms, rows, missing, surplus, .. }) = so_far {
            found = Verification { began_ms, rows, missing, surplus, ..found };
        }
        let outcome = self.compare_and_clear(captured, so_far.map(|it| it.next), &mut found).await;
        found.ended_ms = self.parts.clock.now_ms();
        found.error = outcome.as_ref().err().map(WorkError::to_text);
        found.is_read_again = matches!(outcome, Ok(Some(_)));
        let Verification { rows, missing, surplus, .. } = found;
        match &found.error {
            Some(reason) => warn!(source, table = name, reason, "the table could not be verified"),
            None if !found.has_differences() && !found.is_read_again => {
                info!(source, table = name, rows, "the table agrees with the database")
            }
            None => {}
        }
        if found.has_differences() {
            let first = &found.differences[..found.differences.len().min(10)];
            warn!(source, table = name, missing, surplus, ?first, "the table differed from the database");
            let what = format!(
                "differed from its database, and is corrected: {missing} rows were missing, {surplus} too many. Look for writes \
                 that bypass the log, as with sql_log_bin=0. First: {}",
                first.first().map_or("", String::as_str)
            );
            known.change(name, |table| table.difference = Some((found.ended_ms, what)));
        }
        known.change(name, |table| {
            match (outcome, &mut table.reading) {
                (Ok(None), Some(reading)) => reading.agreed_ms = Some(found.began_ms),
                (Ok(reason), _) => table.wants_reading = reason.or(table.wants_reading.take()),
                (Err(WorkError::Blocked(error)), _) => {
                    table.difference = Some((found.ended_ms, format!("cannot be verified: {error}")))
                }
                (Err(_), _) => {}
            }
            table.rests_until_ms = if table.is_suspected() { found.ended_ms + self.rest_ms(&found) } else { 0 };
            (table.is_verifying, table.verification) = (false, Some(found));
        });
    }

    /// Causes or failures that repeat must not keep the database busy.
    fn rest_ms(&self, last: &Verification) -> i64 {
        let settings = &self.parts.settings;
        let rest_ms = ((last.ended_ms - last.began_ms) * REST_FACTOR).min(FIRST_WAIT_MS);
        match last.error {
            // Only an operator removes those.
            _ if last.left > 0 => settings.verify_every.as_i64().max(FIRST_WAIT_MS),
            Some(_) => rest_ms.max(settings.retry_most.as_i64()),
            None => rest_ms,
        }
    }

    /// As `compare`. If the table agrees or is corrected, what it was suspected of before is cleared.
    async fn compare_and_clear(
        &self,
        captured: &CapturedTable,
        from: Option<KeyBound>,
        found: &mut Verification,
    ) -> Result<Option<String>, WorkError> {
        let open = self.parts.known.suspicions(&captured.table.name, TableSuspicions::begin_verification);
        if !open.is_empty() && !captured.keeps_other_rows() && !self.keeps_rows(captured).await? {
            return Ok(Some("it is in doubt, and the cluster keeps no rows to compare".into()));
        }
        let causes_end = open.iter().filter_map(|(_, open)| open.place).max();
        // The earlier segments may be from before a cause.
        let reason = self.compare(captured, causes_end, from.filter(|_| open.is_empty()), found).await?;
        self.note_progress(captured, None, found);
        if reason.is_none() {
            self.parts.known.suspicions(&captured.table.name, |it| it.inserts.settle());
            for (cause, open) in open {
                self.suspected(captured).close(cause, open.gap).await?;
            }
        }
        Ok(reason)
    }

    fn counted(&self) -> Result<&CountedSide, WorkError> {
        self.parts.counted.as_ref().ok_or_else(|| WorkError::Failed("no partition can be reached".into()))
    }

    async fn keeps_rows(&self, captured: &CapturedTable) -> Result<bool, WorkError> {
        let found = self.counted()?.once((&captured.table, PartitionId(0)), COUNTING_WAIT, |_| true).await?;
        Ok(found.complete_from != Day::MAX)
    }

    fn id(&self, captured: &CapturedTable) -> SourceId {
        source_id(&self.parts.source.name, captured, &self.followed.generations, self.followed.incarnation)
    }

    /// Gives the reason why the whole table has to be read again, if it has. The database's side must have all before `causes_end`.
    async fn compare(
        &self,
        captured: &CapturedTable,
        causes_end: Option<LogPlace>,
        mut from: Option<KeyBound>,
        found: &mut Verification,
    ) -> Result<Option<String>, WorkError> {
        let counted = self.counted()?;
        loop {
            let mut sides =
                VerifiedSides { comparison: counted.comparison(&captured.table)?, corrected: Vec::new(), from };
            let end = match self.parts.is_linked(captured) {
                true => self.add_snapshot(captured, causes_end, &mut sides, &mut found.rows).await,
                false => self.add_chunks(captured, causes_end, &mut sides, &mut found.rows).await,
            };
            from = match end {
                Ok(Some(SegmentEnd::Table)) => None,
                Ok(Some(SegmentEnd::Key(next))) => Some(next),
                Ok(Some(SegmentEnd::Unusable)) => {
                    (from, found.rows) = (None, 0);
                    self.note_progress(captured, None, found);
                    continue;
                }
                Ok(None) => return Ok(Some("some of its changes were never counted".into())),
                Err(failure @ SnapshotFailure::OtherDefinition(_)) => {
                    self.open_gap(captured, &sides.corrected).await;
                    return Ok(Some(failure.to_string()));
                }
                Err(SnapshotFailure::LostProgress(reason)) => {
                    self.note_progress(captured, None, found);
                    return Err(WorkError::Failed(reason));
                }
                Err(SnapshotFailure::Work(error)) => return Err(error),
            };
            let reason = self.correct((counted, &sides.comparison), captured, &sides.corrected, found).await?;
            if reason.is_some() || from.is_none() {
                return Ok(reason);
            }
            self.note_progress(captured, from.clone(), found);
        }
    }

    /// `next`: where a later verification can go on.
    fn note_progress(&self, captured: &CapturedTable, next: Option<KeyBound>, found: &Verification) {
        let Verification { began_ms, rows, missing, surplus, .. } = *found;
        let verified = next.map(|next| VerifiedSoFar { next, began_ms, rows, missing, surplus });
        self.parts.known.change(&captured.table.name, |table| {
            if let Some(reading) = table.reading.as_mut().filter(|reading| reading.verified != verified) {
                reading.verified = verified;
                self.parts.beside.request_save();
            }
        });
    }

    /// Adds both sides of a segment. `None`: a partition has a gap that does not close.
    async fn add_chunks(
        &self,
        captured: &CapturedTable,
        causes_end: Option<LogPlace>,
        sides: &mut VerifiedSides,
        rows: &mut u64,
    ) -> Result<Option<SegmentEnd>, SnapshotFailure> {
        let (parts, begun) = (&self.parts, timer_instant());
        let table = ChunkedTable { parts, source: &*self.source, captured, server: &self.followed.server, part: None };
        // A table that was read again is ahead of the log for a while.
        let since = parts.known.get(&captured.table.name).defined.iter().map(|it| it.since).max();
        let start = table.start(causes_end.map(LogPlace::position).max(since).unwrap_or_default()).await?;
        let start = ChunkProgress { next: sides.from.clone(), ..start };
        sides.comparison.begin_at(start.next.as_ref());
        if !self.add_counted(captured, &start, sides).await? {
            return Ok(None);
        }
        let (comparison, took) = (&sides.comparison, Some(begun.elapsed()));
        let segment = ComparedSegment { table, comparison, id: &self.id(captured), start, took };
        segment.add_database(&mut VerifiedSnapshot::new(comparison, &parts.settings, rows)).await.map(Some)
    }

    /// As `add_chunks`, from one transaction.
    async fn add_snapshot(
        &self,
        captured: &CapturedTable,
        causes_end: Option<LogPlace>,
        sides: &mut VerifiedSides,
        rows: &mut u64,
    ) -> Result<Option<SegmentEnd>, SnapshotFailure> {
        let (parts, table) = (&self.parts, &captured.table);
        let mut session = self.source.connect().await?;
        if session.server() != self.followed.server {
            return Err(WorkError::other_server().into());
        }
        let lineage: Vec<_> = captured.lineage().cloned().collect();
        for captured in &lineage {
            hidden_table(parts, &mut *session, captured).await?.map_or(Ok(()), |error| Err(WorkError::from(error)))?;
        }
        // Changes after the snapshot are published later than this.
        let mq_from = mq_ends(parts).await?;
        let mut snapshot = session.snapshot(lineage.clone(), SnapshotPurpose::Verification).await?;
        // A commit that waits for a replica is in the log before queries see it.
        if causes_end > Some(snapshot.place()) {
            return Err(WorkError::Failed("the database does not show the last commits of its log yet".into()).into());
        }
        // Heartbeats at the snapshot's own place may be older than those offsets.
        if !self
            .add_counted(captured, &ChunkProgress::at(snapshot.place().idle_position(i64::MAX), mq_from), sides)
            .await?
        {
            return Ok(None);
        }
        if let Some(name) = snapshot.differs_from(0, &parts.known.get(&table.name).defined).await? {
            return Err(SnapshotFailure::OtherDefinition(name));
        }
        let mut consumer = VerifiedSnapshot::new(&sides.comparison, &parts.settings, rows);
        let rows = SnapshotRows::read(parts, (&mut *snapshot, &lineage), &mut consumer).await?;
        parts.known.change(&table.name, |table| table.confirm_labels(snapshot.confirmed_labels(0)));
        snapshot.end().await?;
        rows.join().await?;
        Ok(Some(SegmentEnd::Table))
    }

    /// Adds the partitions' rows as they were at the start. False: one has a gap that does not close.
    async fn add_counted(
        &self,
        captured: &CapturedTable,
        start: &ChunkProgress,
        sides: &mut VerifiedSides,
    ) -> Result<bool, SnapshotFailure> {
        let at = CountedAt {
            parts: &self.parts,
            counted: self.counted()?,
            captured,
            id: self.id(captured),
            position: start.taken_back_to,
            mq_from: &start.mq_from,
            first_day: captured.table.history.captured_from(),
            part: None,
        };
        let Some(all) = at.add(&sides.comparison, has_all_rows).await? else { return Ok(false) };
        let id = self.correction_id(captured);
        sides.corrected.extend(all.iter().map(|found| progress(found, &id).map_or(Position::ZERO, Progress::high)));
        Ok(true)
    }

    fn correction_id(&self, captured: &CapturedTable) -> SourceId {
        correction_id(&self.parts.source.name, captured, &self.followed.generations, self.followed.incarnation)
    }

    /// A reading may have to wait. Until it seals their id, a gap behind the corrections states the difference.
    async fn open_gap(&self, captured: &CapturedTable, corrected: &[Position]) {
        let mut publisher = BatchPublisher::new(self.parts.mq.clone(), self.parts.settings.clone());
        for (partition, last) in partitions(&self.parts).zip(corrected) {
            let behind = Span::new(last.plus(2), last.plus(3));
            publisher.publish(empty_batch(&captured.table, partition, self.correction_id(captured), behind)).await;
        }
        publisher.drain().await;
    }

    /// `corrected`: by partition, the position of its last correction.
    async fn archiving_rule(
        &self,
        comparison: &TableComparison,
        table: &Table,
        corrected: &[Position],
    ) -> Result<ArchivingRule, WorkError> {
        for (partition, last) in partitions(&self.parts).zip(corrected) {
            self.note_correction(table, partition, *last);
        }
        let inserts = self.parts.known.suspicions(&table.name, |it| it.inserts.clone());
        comparison.archiving_rule(archiving_time_us(&self.parts.clock, table)?, inserts).await
    }

    fn note_correction(&self, table: &Table, partition: PartitionId, position: Position) {
        if table.history.archives() {
            self.parts.known.suspicions(&table.name, |it| it.inserts.note_correction(partition, position));
        }
    }

    /// Publishes what differs, and waits until it is counted. `corrected`: by partition, the position of its last correction.
    async fn correct(
        &self,
        (counted, comparison): (&CountedSide, &TableComparison),
        captured: &CapturedTable,
        corrected: &[Position],
        found: &mut Verification,
    ) -> Result<Option<String>, WorkError> {
        let (parts, table, id) = (&self.parts, &captured.table, self.correction_id(captured));
        let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
        let archived = self.archiving_rule(comparison, table, corrected).await?;
        let way_to_remove = self.way_to_remove(counted, table).await?;
        // A cascade takes back what is counted at its time, so a difference from before it may be none any more. An
        // index has the same difference, and only a reading replaces it.
        let needs_reading =
            parts.cascade(captured).is_some() || parts.is_joined(captured) || parts.kept_key(captured).is_some();
        let (mut published, mut removed) = (Vec::new(), 0);
        for (partition, last) in partitions(parts).zip(corrected) {
            let (mut difference, mut all) = (comparison.difference(partition, &archived).await?, Vec::new());
            while let Some(rows) = difference.next_part().await? {
                let (others, removals) = difference::split_removals(table, &rows)?;
                let (rows, left) =
                    if way_to_remove.is_none() { (rows, 0) } else { (others, difference::counts(&removals).1) };
                (found.left, removed) = (found.left + left, removed + difference::counts(&removals).1 - left);
                let (missing, surplus) = difference::counts(&rows);
                (found.missing, found.surplus) = (found.missing + missing, found.surplus + surplus);
                let named = difference::described(table, &rows, MOST_NAMED - found.differences.len());
                found.differences.extend(named?);
                all.extend((rows.num_rows() > 0).then_some(rows));
                if !parts.settings.fit_one_batch(&all) || needs_reading && !all.is_empty() {
                    self.open_gap(captured, corrected).await;
                    return Ok(Some("verification has found differences that only a reading can correct".into()));
                }
            }
            if difference.is_ambiguous() {
                self.suspected(captured).note_ambiguity(archived.at_us);
            }
            let Some(schema) = all.first().map(RecordBatch::schema).filter(|_| removed <= MOST_REMOVED) else {
                continue;
            };
            let rows = concat_batches(&schema, &all)?;
            let rows = difference::at_position(table, (partition, &rows), last.plus(1))?;
            let mut cutter = BatchCutter::new(vec![(id.clone(), Arc::clone(table), *last)], parts.partitions, i64::MAX);
            // The cutter's heartbeats would take the positions of other partitions' corrections.
            let batches = cutter.cut(0, last.plus(1), 0, vec![vec![rows]], false);
            self.note_correction(table, partition, last.plus(1));
            publisher.publish_all(batches.into_iter().filter(|batch| batch.partition == partition).collect()).await;
            published.push((partition, last.plus(1)));
        }
        publisher.publish_all(self.suspected(captured).ambiguity()).await;
        publisher.drain().await;
        if removed > MOST_REMOVED {
            self.open_gap(captured, corrected).await;
            return Ok(Some(format!("verification has not found {removed} of its rows")));
        }
        for (partition, position) in published {
            let has_it = |found: &CountedTable| progress(found, &id).is_some_and(|it| it.high() >= position);
            counted.once((table, partition), COUNTING_WAIT, has_it).await?;
        }
        let Some(way) = way_to_remove.filter(|_| found.left > 0) else { return Ok(None) };
        let what = format!(
            "has {} rows that its database lacks. They stay, since they may have been loaded or pushed; {way}",
            found.left
        );
        parts.known.change(&table.name, |table| table.difference = Some((parts.clock.now_ms(), what.clone())));
        Err(WorkError::Failed(format!("the table {what}")))
    }

    /// What an operator has to do before keys that the database lacks are removed. Earlier releases let captured tables keep pushed rows.
    async fn way_to_remove(&self, counted: &CountedSide, table: &Table) -> Result<Option<String>, WorkError> {
        let parts = &self.parts;
        if table.history.captured_from().is_none()
            && counted.has_pushed_rows(table, parts.partitions, COUNTING_WAIT).await?
        {
            return Ok(Some(SEPARATE_PUSHED_ROWS.to_owned()));
        }
        let has_agreed = parts.known.get(&table.name).reading.is_some_and(|reading| reading.agreed_ms.is_some());
        let (source, name) = (&parts.source.name, &table.present_name);
        // Where rows are added up, they kept no record of that.
        Ok((!has_agreed).then(|| format!("`holdfast source {source} reread {name}` removes them")))
    }
}

impl Drop for TableWatcher {
    /// A verification that is cut off goes on with the next follower.
    fn drop(&mut self) {
        for captured in &self.parts.tables {
            let again = |table: &mut KnownTable| table.wants_verification |= std::mem::take(&mut table.is_verifying);
            self.parts.known.change(&captured.table.name, again);
        }
    }
}
