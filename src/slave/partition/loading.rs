//! Reads what a partition needs from kv: its snapshot, the head of the chain, and chunks. The part of `partition` that deals with kv.
//!
//! Invariant: one read of kv at a time.

use super::events::Effect;
use super::stand_in::no_baseline;
use super::{KvRead, Partition};
use crate::tiers::TierError;
use crate::tiers::kv::{Head, Snapshot};

impl Partition {
    pub(super) fn on_snapshot(&mut self, now_ms: i64, result: Result<Option<Snapshot>, TierError>) {
        match result {
            // A retry would not help. If kv still has all chunks, they give the same state.
            Err(error @ TierError::Damaged { .. }) => {
                (self.kv_error, self.standby) = (Some(error.to_string()), None);
                self.phase.snapshot_unusable();
                self.kv_read = KvRead::DueHead;
            }
            Err(error) => self.retry_loading(now_ms, KvRead::DueSnapshot, &error),
            Ok(Some(found)) if found.epoch > self.epoch => self.phase.fence(format!("epoch {}", found.epoch)),
            Ok(found) => {
                let warm = self.promote(found.as_ref());
                let checkpoints = warm.or_else(|| found.map(|found| self.restore(&found))).unwrap_or_default();
                for (sink, checkpoint) in self.sinks.iter_mut().zip(checkpoints) {
                    sink.resume_from(checkpoint);
                }
                self.kv_read = KvRead::DueHead;
            }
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
}
