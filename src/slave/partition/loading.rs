//! Reads what a partition needs from kv: its snapshot, the head of the chain, and chunks, which it counts.
//!
//! Invariant: one read of kv at a time.

use holdfast_model::batch::{BatchHeader, Chunk};
use holdfast_model::doubt::Doubt;
use holdfast_model::first_rows::FirstRows;
use holdfast_model::gap_note::GapNote;
use holdfast_model::id::Tip;
use holdfast_model::push_history::PushMark;
use holdfast_tiers::kv::{ChunkRead, Head, Snapshot};
use holdfast_tiers::{SinkName, TierError};

use super::chunk_cursor::ChunkOrder;
use super::events::Effect;
use super::pause::PauseReason;
use super::phase::PartitionPhase;
use super::reconciliation::Reconciliation;
use super::rest::OwnerRest;
use super::stand_in::no_baseline;
use super::{KvRead, Partition};
use crate::state::{OffsetCoverage, ReplayContext};

/// Undo logs may take so many times `archive_memory`, and so may the archive's tail.
const UNDO_MEMORY_FACTOR: usize = 2;
/// Larger ones are of a bulk load.
const SMALL_CHUNK_BYTES: usize = 16 << 10;

impl Partition {
    pub(super) fn on_snapshot(&mut self, now_ms: i64, result: Result<Option<Snapshot>, TierError>) {
        match result {
            // A retry would not help. If kv still has all chunks, they give the same state.
            Err(ref error @ TierError::Damaged { ref source, .. }) => {
                self.snapshot_fault = Some(source.to_string());
                (self.kv_error, self.standby) = (Some(error.to_string()), None);
                self.phase.snapshot_unusable();
                self.kv_read = KvRead::DueHead;
            }
            Err(error) => self.retry_loading(now_ms, KvRead::DueSnapshot, &error),
            Ok(Some(found)) if found.epoch > self.epoch => self.phase.fence(format!("epoch {}", found.epoch)),
            Ok(found) => {
                let warm = self.standby.take().and_then(|standby| standby.promote(self, found.as_ref()));
                let checkpoints = warm.or_else(|| found.map(|found| self.restore(&found))).unwrap_or_default();
                for (sink, checkpoint) in self.sinks.iter_mut().zip(checkpoints) {
                    sink.resume_from(checkpoint);
                }
                self.kv_read = KvRead::DueHead;
            }
        }
    }

    /// kv or mq may still have everything. If not, empty tiers must not pass for a new partition (design I14).
    pub(super) fn on_snapshot_absent(&mut self, now_ms: i64, rows: FirstRows) {
        self.on_snapshot(now_ms, Ok(None));
        // An earlier confirmation does not end this gap.
        self.follow_push_history();
        self.state.ledger.await_first_rows(rows, &self.state.applied);
    }

    /// Compares the state with what the masters know of pushed rows.
    pub(super) fn follow_push_history(&mut self) {
        let state = &mut self.state;
        if state.marks.confirm(self.confirmed_ms) && state.ledger.lacks_first_rows() {
            state.ledger.give_up_first_rows();
            self.snapshots.state_changed();
        }
        state.skipped.give_up(self.confirmed_ms);
        if let Some(mark) = &self.push_mark {
            state.marks.compare(mark, &state.applied, state.keys_pruned_ms);
        }
    }

    pub(super) fn on_head(&mut self, now_ms: i64, result: Result<Head, TierError>) {
        let head = match result {
            Err(error) => {
                // Another place may stand for kv by then, which has a snapshot.
                let again = if self.phase.has_baseline() { KvRead::DueHead } else { KvRead::DueSnapshot };
                return self.retry_loading(now_ms, again, &error);
            }
            Ok(head) => head,
        };
        if self.lacks_baseline() {
            return self.retry_loading(now_ms, KvRead::DueSnapshot, &no_baseline());
        }
        if self.is_outrun(head.oldest_previous) {
            self.phase.load_again();
            self.kv_read = KvRead::DueSnapshot;
            return;
        }
        self.kv_read = KvRead::None;
        if self.stand_in.is_none() {
            self.check_prefix(now_ms, head.oldest_previous);
        }
        if self.cursor.last() == head.tip {
            // kv works again, and no chunk will be read that would show it.
            self.kv_error = None;
        }
        self.cursor.observe_tip(now_ms, head.tip);
        self.phase.catch_up(head.tip, self.cursor.last());
        if self.stand_in.is_none() {
            self.compare_head(now_ms, head);
            self.reconcile(now_ms, false);
        }
    }

    pub(super) fn retry_loading(&mut self, now_ms: i64, again: KvRead, error: &TierError) {
        self.kv_error = Some(error.to_string());
        self.cursor.failed(now_ms);
        self.kv_read = again;
    }

    /// Others wait: kv has them.
    pub(super) fn may_read_chunks(&self) -> bool {
        self.phase.counts() && self.pause().is_none()
    }

    pub(super) fn read_kv(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let due = match self.kv_read {
            KvRead::DueSnapshot => Effect::ReadSnapshot,
            KvRead::DueHead => Effect::ReadHead,
            KvRead::DueRewind if self.stand_in.is_none() => Effect::Rewind(self.missing_of_kv()),
            KvRead::DueRewind => Effect::ReadHead,
            KvRead::InFlight => return,
            KvRead::None => return self.read_chunks(now_ms, effects),
        };
        if now_ms >= self.cursor.not_before_ms() && !self.phase.is_over() {
            self.kv_read = KvRead::InFlight;
            effects.push(due);
        }
    }

    pub(super) fn read_chunks(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if !self.may_read_chunks() {
            return;
        }
        self.cursor.poll(now_ms, self.settings.kv_poll.as_i64());
        if self.cursor.should_read(now_ms) {
            self.cursor.started_reading();
            effects.push(Effect::ReadChunks { after: self.cursor.last() });
        }
    }

    // --- chunks ---

    pub(super) fn on_push(&mut self, now_ms: i64, chunk: &Chunk) {
        let needs_turn = self.is_loading_history(now_ms) && chunk.size() > SMALL_CHUNK_BYTES;
        if self.phase != PartitionPhase::Counting
            || needs_turn
            || self.pause().is_some_and(|it| it != PauseReason::LookingUpKeys)
        {
            self.cursor.observe_tip(now_ms, self.cursor.last().max(chunk.id));
            return;
        }
        if let Some(waiting) = &mut self.waiting {
            if !waiting.take(chunk, self.settings.kv_read_bytes.bytes()) {
                self.cursor.observe_tip(now_ms, self.cursor.last().max(chunk.id));
            }
            return;
        }
        match self.cursor.order_of(chunk.previous, chunk.id) {
            ChunkOrder::Next if !self.count(now_ms, chunk) => self.wait_for_rows(now_ms, vec![chunk.clone()], false),
            ChunkOrder::Next => {
                self.cursor.observe_tip(now_ms, chunk.id);
                self.reconcile(now_ms, false);
                self.check_mq_drained(now_ms, chunk);
            }
            ChunkOrder::Duplicate => {}
            ChunkOrder::AfterGap => self.cursor.observe_tip(now_ms, chunk.id),
        }
    }

    pub(super) fn on_caught_up(&mut self, now_ms: i64, tip: Tip, at_ms: i64) {
        // An idle gate's next word comes about when the poll is due, and makes it needless.
        self.cursor.observe_tip(now_ms.saturating_add(self.settings.kv_poll.as_i64() / 10), tip);
        let is_at_tip = tip == self.cursor.last() && !self.cursor.is_behind();
        if is_at_tip {
            // An idle gate pushes no chunks, and its heartbeats postpone each poll of kv.
            self.reconcile(now_ms, false);
        }
        // Only the head shows what a seed covers.
        let may_lack_seed = self.settings.is_kv_volatile && matches!(self.reconciliation, Reconciliation::Unverified);
        if is_at_tip && !may_lack_seed && self.phase == PartitionPhase::Counting {
            self.watermarks.pushed(at_ms);
            self.caught_up_ms = at_ms.min(now_ms);
            self.on_mq_drained(now_ms, at_ms);
        }
    }

    /// `None`: a later watermark would change more than the `as_of` of the cache's record.
    pub fn rest(&self) -> Option<OwnerRest> {
        let sink = &self.sinks[SinkName::Cache as usize];
        let (cache, record) = sink.current()?;
        let is_idle = self.phase == PartitionPhase::Counting
            && matches!(self.reconciliation, Reconciliation::Complete)
            && !self.cursor.is_behind()
            && self.waiting.is_none()
            && !self.uncollected
            && self.emissions_held_until_ms() == i64::MIN;
        let is_exact = || {
            let mut stated = self.quality_statement();
            stated.omitted.extend(sink.omitted().entries(&self.catalog));
            // Doubts may come and go with the watermark.
            let has_doubts = !stated.missing.iter().all(Doubt::is_expired)
                || stated.missing_more > 0
                || !stated.unavailable.is_empty()
                || self.state.marks.is_overdue(i64::MAX);
            !has_doubts && !stated.differs_from(record) && stated.as_of_ms == record.as_of_ms
        };
        let period_ms = self.settings.heartbeat.min(self.settings.kv_poll).as_i64();
        (is_idle && is_exact()).then(|| OwnerRest {
            chunk: self.cursor.last(),
            cache,
            captured_until_ms: self.watermarks.captured_until_ms(),
            until_ms: self.caught_up_ms + period_ms - period_ms / 10,
        })
    }

    /// The cache has got this watermark during the last `rest`.
    pub fn on_renewed(&mut self, at_ms: i64) {
        self.watermarks.pushed(at_ms);
        self.sinks[SinkName::Cache as usize].on_renewed(self.watermarks.as_of_ms());
    }

    pub(super) fn on_chunks(&mut self, now_ms: i64, result: Result<ChunkRead, TierError>) {
        match result {
            Err(error) => {
                self.kv_error = Some(error.to_string());
                self.cursor.failed(now_ms);
                self.wait_again(now_ms);
            }
            Ok(ChunkRead::Broken) => {
                self.waiting = None;
                self.cursor.reset();
                self.snapshots.saved_is_doubtful();
                match &mut self.stand_in {
                    None => self.unverify(now_ms),
                    Some(stand_in) => stand_in.is_open = false,
                }
                // kv's oldest chunk tells whether everything that is missing can be read again.
                self.kv_read = KvRead::DueHead;
            }
            Ok(ChunkRead::Next(chunks)) => {
                self.kv_error = None;
                for (at, chunk) in chunks.iter().enumerate() {
                    if !self.on_read_chunk(now_ms, chunk) {
                        return self.wait_for_rows(now_ms, chunks[at..].to_vec(), true);
                    }
                    // Rows take several times the memory of their chunks. The rest is read again when there is room.
                    if self.cursor.last() == chunk.id && (!self.has_room_for_rows() || self.must_close_days(now_ms)) {
                        break;
                    }
                }
                // Chunks of a bypass buffer may not connect to this state. Then none was counted, and there is nothing more to read.
                let at_end = chunks.is_empty() || self.cursor.last() == Tip::default();
                match at_end {
                    true => self.cursor.at_end(now_ms),
                    false => self.cursor.progressed(now_ms),
                }
                self.phase.caught_up(self.cursor.last(), at_end);
                self.reconcile(now_ms, at_end);
            }
        }
    }

    /// `false`: it must wait.
    fn on_read_chunk(&mut self, now_ms: i64, chunk: &Chunk) -> bool {
        let is_first = self.cursor.last() == Tip::default();
        match self.cursor.order_of(chunk.previous, chunk.id) {
            // A push was faster.
            ChunkOrder::Duplicate => true,
            ChunkOrder::AfterGap if is_first && self.stand_in.is_some() && !self.connects(chunk) => true,
            // The oldest chunk that is left.
            ChunkOrder::AfterGap if is_first => {
                if self.stand_in.is_none() {
                    self.check_prefix(now_ms, chunk.previous);
                }
                self.count(now_ms, chunk)
            }
            ChunkOrder::AfterGap => true,
            ChunkOrder::Next => {
                let is_counted = self.count(now_ms, chunk);
                if is_counted {
                    self.check_mq_drained(now_ms, chunk);
                }
                is_counted
            }
        }
    }

    /// `false`: its rows replace others that must be read first.
    pub(super) fn count(&mut self, now_ms: i64, chunk: &Chunk) -> bool {
        if !self.phase.counts() {
            return true;
        }
        let Some(upserts) = self.prepare_upserts(chunk) else { return false };
        if self.settings.is_kv_volatile && chunk.previous == Tip::default() {
            // Its gate began with a seed, perhaps of a later copy than this owner began with.
            self.unverify(now_ms);
        }
        self.extend_head(chunk);
        self.unsaved_ms.get_or_insert(chunk.at_ms);
        let is_replay = self.cursor.is_replay(chunk.id);
        // Chunks that kv lost come again with other ids, but with the same offsets.
        let offsets = self.state.offsets(chunk);
        let replay = ReplayContext {
            at_ms: chunk.at_ms,
            is_replay: is_replay || offsets != OffsetCoverage::None,
            is_counted: self.cursor.has_counted(chunk.id),
            offsets,
            is_inherited: self.has_inherited_sink(),
        };
        for (batch, upsert) in chunk.batches.iter().zip(upserts) {
            let generation = self.state.compare_generation(&self.catalog, &batch.header);
            if let Some(note) = GapNote::from_batch(batch) {
                if generation.is_ge() {
                    if let Some(watermark_ms) = note.watermark_ms() {
                        self.watermarks.counted(&note.source, watermark_ms);
                    }
                    self.state.ledger.note(note, self.settings.missing_most, &self.state.applied);
                }
                continue;
            }
            let counted = self.state.count(&self.catalog, (batch, upsert), replay);
            if let (Ok(rows), Some(mark)) = (&counted, PushMark::of_batch(&batch.header)) {
                self.state.marks.found(mark, rows.is_some());
            }
            match counted {
                Err(error) => {
                    self.phase.stall(error.to_string());
                    return true;
                }
                Ok(None) => {}
                Ok(Some(rows)) => {
                    self.uncollected |= rows > 0 || generation.is_gt();
                    self.on_counted(now_ms, &batch.header, rows);
                }
            }
            if let Some(rows) = FirstRows::of_batch(&batch.header) {
                self.state.ledger.rows_found(&rows);
                self.first_rows.get_or_insert(rows);
            }
            let is_current = generation.is_ge() && !self.state.is_sealed(&batch.header.source);
            if let Some(watermark_ms) = batch.header.time.watermark_ms().filter(|_| is_current) {
                self.watermarks.counted(&batch.header.source, watermark_ms);
            }
        }
        // Hot is read only where the cache lacks something, and would get the same blocks again and again.
        if self.share.is_contended() && chunk.size() > SMALL_CHUNK_BYTES {
            self.sinks[SinkName::Hot as usize].pacer().give_way(self.settings.sink_pause_most);
        }
        self.trim_recent_rows(now_ms);
        self.state.ledger.settle(&self.state.applied);
        if !is_replay {
            self.mq_offset = chunk.offset().unwrap_or(self.mq_offset);
        }
        self.snapshots.counted(chunk.batches.iter().map(|batch| batch.body.len()).sum());
        self.cursor.counted(chunk.id);
        true
    }

    fn on_counted(&mut self, now_ms: i64, header: &BatchHeader, rows: u64) {
        self.closing.on_counted(rows);
        // Direct appends have no watermark, so it is unknown since when their rows wait.
        let is_live = rows > 0 && self.phase == PartitionPhase::Counting;
        let since_ms = header.time.watermark_ms().filter(|_| is_live);
        self.sinks.iter_mut().for_each(|sink| sink.counted(&header.source, since_ms));
        // Heartbeats never pause, so they are no part of a load.
        if rows > 0 {
            self.sinks.iter_mut().for_each(|sink| sink.pacer().counted(now_ms));
        }
        if is_live {
            self.sinks[SinkName::Cache as usize].quicken_heartbeat(now_ms);
        }
    }

    fn trim_recent_rows(&mut self, now_ms: i64) {
        let undo_bytes = self.settings.archive_memory.bytes() * UNDO_MEMORY_FACTOR;
        self.state.undo.trim(now_ms, undo_bytes);
        self.state.views.trim(undo_bytes);
        self.state.archive.trim_tail(now_ms, undo_bytes);
    }

    /// Is there memory for more rows that wait for their files?
    pub(super) fn has_room_for_rows(&self) -> bool {
        let limits = self.archive_limits();
        !self.state.archive.is_full(limits) && !self.state.key_index.is_full(limits.bytes)
    }

    /// `None`: chunks may be counted.
    pub(super) fn pause(&self) -> Option<PauseReason> {
        let (state, limits) = (&self.state, self.archive_limits());
        if !self.has_room_for_rows() {
            let is_failing = state.archive.is_failing() || state.key_index.is_failing();
            return Some(if is_failing { PauseReason::NoRoomForFiles } else { PauseReason::WritingFiles });
        }
        let others = [
            (
                state.key_index.has_too_many_deferred(limits.bytes)
                    || state.closed.is_full()
                    || state.retractions.is_full(),
                PauseReason::TooMuchDeferred,
            ),
            (state.closed.holds_counting(), PauseReason::ReadingStates),
            (state.retractions.held_until_ms().is_some(), PauseReason::CheckingRetractions),
            (self.closing.holds_counting, PauseReason::ClosingDays),
            (self.waiting.is_some(), PauseReason::LookingUpKeys),
        ];
        others.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}
