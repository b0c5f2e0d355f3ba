//! What a partition does while kv is bypassed: its bypass buffer takes kv's place, and gates go on from what is counted here. The part of
//! `partition` that deals with it.
//!
//! Invariant: the head that gates get from the bypass buffer covers exactly what is counted here. So what a bypass buffer lacks comes again from
//! mq and leaves no gap. A snapshot is saved soon after each switch, in the place that is now in use (design I3, I4).

use holdfast_model::applied::Progress;
use holdfast_model::batch::Chunk;
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::Position;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::Head;

use super::events::Effect;
use super::{KvRead, Partition};

/// After a switch all partitions of a process are due to save at once. They take turns, spread over this time, but over no more than this
/// part of the snapshot interval: until a snapshot is saved, only the owner has what it has counted.
const TURNS_MS: i64 = 2_000;
const TURNS_WITHIN: i64 = 10;
const TURNS: i64 = 16;

/// This slave's bypass buffer, in kv's place.
#[derive(Debug)]
pub struct StandIn {
    /// The last chunk of kv's own chain that was counted before the bypass. Bypass buffers do not outlive it.
    pub(super) kv_last: Tip,
    /// All that the bypass buffer held is counted, and gates may go on from there.
    pub(super) is_open: bool,
}

/// mq may still have the latest rows, but a block holds a whole day. A block made of some of its rows would replace one that has all of
/// them. So nothing is written; what the sinks hold stays exact as of then, and gets older.
pub fn no_baseline() -> TierError {
    let reason = "bypassed, and no slave has the partition's state: it waits for kv".to_owned();
    TierError::Unavailable { tier: "kv", reason }
}

impl Partition {
    pub(super) fn on_kv_switched(&mut self, now_ms: i64, is_bypassed: bool) {
        if is_bypassed == self.stand_in.is_some() {
            return;
        }
        self.drop_waiting(now_ms);
        match self.stand_in.take() {
            None => self.stand_in = Some(StandIn { kv_last: self.cursor.last(), is_open: false }),
            Some(StandIn { kv_last, .. }) => {
                self.unverify(now_ms);
                self.retention.returned(now_ms);
                self.cursor.resume(kv_last, self.cursor.highest_counted());
            }
        }
        self.cursor.kv_switched();
        self.snapshots.kv_switched(now_ms.saturating_add(self.turn_ms()), is_bypassed);
    }

    /// How long this partition waits where all are due to save at once.
    pub(super) fn turn_ms(&self) -> i64 {
        let within_ms = TURNS_MS.min(self.settings.snapshot_interval.as_i64() / TURNS_WITHIN);
        within_ms * (i64::from(self.id.0) % TURNS) / TURNS
    }

    /// Would this owner start from nothing, though earlier ones have counted chunks that kv has trimmed?
    pub(super) fn lacks_baseline(&self) -> bool {
        self.stand_in.is_some() && !self.phase.has_baseline()
    }

    /// Lets gates go on from here once all is counted that the bypass buffer held.
    pub(super) fn open_stand_in(&mut self, effects: &mut Vec<Effect>) {
        let has_counted = !self.cursor.is_behind() || !self.phase.counts();
        let is_due = has_counted && self.phase.emits() && matches!(self.kv_read, KvRead::None);
        let Some(stand_in) = self.stand_in.as_mut().filter(|stand_in| !stand_in.is_open && is_due) else { return };
        stand_in.is_open = true;
        let tip = self.cursor.highest_counted();
        self.cursor.resume(tip, tip);
        let applied = self.state.applied.clone();
        effects.push(Effect::StandIn(Head { tip, offset: self.mq_offset, applied, ..Head::default() }));
    }

    /// Is everything before this chunk counted? The oldest chunk of a bypass buffer may follow others that were dropped; mq has those.
    pub(super) fn connects(&self, chunk: &Chunk) -> bool {
        let counted = self.state.applied.get(&SourceId::mq()).map_or(Position::ZERO, Progress::top);
        let offsets = chunk.mq_offsets().next();
        chunk.previous <= self.cursor.highest_counted() && offsets.is_none_or(|header| header.span.from <= counted)
    }
}
