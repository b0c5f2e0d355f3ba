//! When a partition's state is saved as a snapshot in kv. Pure.
//!
//! A snapshot holds the whole state, however little has changed. So it waits until the chunks since the last one are larger than it is, as
//! databases rewrite their logs: what is written stays a fixed part of what comes in.
//!
//! Invariant: one snapshot is written at a time, and none that has nothing new for kv or for the copy in cold storage.

use holdfast_model::units::Millis;
use holdfast_runtime::backoff::{Backoff, Retry};
use holdfast_tiers::mq::Offset;

use super::snapshot::ChunkPosition;

/// A snapshot is due once new chunks have so many times the size of the last one.
const GROWTH: u64 = 2;

/// How far a state has come. Times are Unix milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CountedUntil {
    /// It has all rows that gates had acknowledged by then.
    pub pushed_ms: i64,
    /// The same, and all changes of captured tables.
    pub as_of_ms: i64,
    /// It has mq's batches before this one.
    pub mq_offset: Offset,
}

#[derive(Debug)]
pub struct SnapshotSchedule {
    retry: Retry,
    /// The longest time that a snapshot waits for more chunks.
    longest: Millis,
    /// Of the last snapshot, and of the chunks counted since.
    saved_bytes: u64,
    new_bytes: u64,
    /// No snapshot waits for more chunks.
    is_prompt: bool,
    in_flight: Option<ChunkPosition>,
    is_copying: bool,
    /// A copy waits neither for more chunks nor for an owner's first interval.
    is_copy_prompt: bool,
    /// When the next copy is due, Unix milliseconds. `None`: the first snapshot is still to come.
    next_copy_ms: Option<i64>,
    /// When the last snapshots were made: the last one of all, that in kv, and that in cold storage, Unix milliseconds.
    made_ms: i64,
    saved_ms: Option<i64>,
    copied_ms: Option<i64>,
    /// What the last copy has that was begun, with the time of its snapshot; and what the last one has that is there.
    copying: (i64, CountedUntil),
    copied: Option<CountedUntil>,
    /// A backup waits for the next snapshot and its copy.
    is_urgent: bool,
    /// kv was switched since the write in flight began: it goes to a place that does not count any more.
    is_void: bool,
    /// The position of the last snapshot. `None`: kv may have none, or not the last one.
    saved: Option<ChunkPosition>,
    /// `None`: the partition does not count yet.
    next_ms: Option<i64>,
    last_ms: Option<i64>,
    /// The snapshot of a stopping partition was begun; it is not retried.
    is_final_begun: bool,
    /// Something changed that no chunk brought.
    has_more: bool,
}

impl SnapshotSchedule {
    pub fn new(backoff: Backoff, longest: Millis) -> Self {
        Self {
            retry: Retry::new(backoff),
            longest,
            saved_bytes: 0,
            new_bytes: 0,
            is_prompt: false,
            in_flight: None,
            is_copying: false,
            is_copy_prompt: false,
            next_copy_ms: None,
            made_ms: i64::MIN,
            saved_ms: None,
            copied_ms: None,
            copying: (i64::MIN, CountedUntil::default()),
            copied: None,
            is_urgent: false,
            is_void: false,
            saved: Some(ChunkPosition::default()),
            next_ms: None,
            last_ms: None,
            is_final_begun: false,
            has_more: false,
        }
    }

    /// Where kv is often lost, the age of the copy decides how long a recovery takes.
    pub fn with_prompt_copies(self, is_copy_prompt: bool) -> Self {
        Self { is_copy_prompt, next_copy_ms: is_copy_prompt.then_some(i64::MIN), ..self }
    }

    /// The owner started from a snapshot at `position`.
    pub fn restored(&mut self, position: ChunkPosition, bytes: usize) {
        (self.saved, self.saved_bytes, self.new_bytes) = (Some(position), bytes as u64, 0);
    }

    pub fn counted(&mut self, bytes: usize) {
        self.new_bytes += bytes as u64;
    }

    /// kv lost writes, perhaps the last snapshot too: until the next one nothing counts as saved.
    pub fn saved_is_doubtful(&mut self) {
        self.saved = None;
    }

    /// Snapshots go to another place from now on, which has none. The first is due at `next_ms`.
    /// `is_bypassed`: that place drops its oldest chunks, so no snapshot waits for more of them.
    pub fn kv_switched(&mut self, next_ms: i64, is_bypassed: bool) {
        self.is_prompt = is_bypassed;
        (self.saved, self.next_ms, self.is_void) = (None, Some(next_ms), self.in_flight.is_some());
        self.retry.succeeded();
    }

    /// The partition counts from now on. Chunks since `unsaved_ms` are in no snapshot. They wait for one interval at most, also if earlier
    /// owners died before they saved. After a pause of the whole cluster every partition is late; `turn_ms` keeps them from saving at once.
    pub fn schedule_first(&mut self, now_ms: i64, unsaved_ms: i64, interval_ms: i64, turn_ms: i64) {
        let (first_ms, last_ms) = (now_ms.saturating_add(turn_ms), now_ms.saturating_add(interval_ms));
        self.next_ms.get_or_insert(unsaved_ms.saturating_add(interval_ms).clamp(first_ms, last_ms));
    }

    /// The state changed without a new chunk.
    pub fn state_changed(&mut self) {
        self.has_more = true;
    }

    pub fn saved(&self) -> Option<ChunkPosition> {
        self.saved
    }

    pub fn is_under_way(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Is there anything new to save at `position`, and is it time? A stopping partition saves at once, and only once.
    pub fn is_due(&self, now_ms: i64, position: ChunkPosition, is_stopping: bool) -> bool {
        self.wake_ms(position).is_some_and(|due_ms| if is_stopping { !self.is_final_begun } else { now_ms >= due_ms })
    }

    fn has_news(&self, position: ChunkPosition) -> bool {
        self.has_more || self.saved != Some(position)
    }

    fn due_ms(&self) -> i64 {
        let is_worth_it = self.is_prompt || self.saved.is_none() || self.new_bytes >= self.saved_bytes * GROWTH;
        let wait_ms = if is_worth_it { 0 } else { self.longest.as_i64() };
        self.next_ms.map_or(i64::MAX, |next_ms| next_ms.saturating_add(wait_ms)).max(self.retry.not_before_ms())
    }

    /// Is a copy of the snapshot wanted that is made now? One at a time, and one each interval: mq has what came since. But always the last.
    pub fn begin_copy(&mut self, now_ms: i64, interval: Millis, is_stopping: bool) -> bool {
        let next_ms = now_ms.saturating_add(interval.as_i64());
        let is_due = !self.is_copying && now_ms >= *self.next_copy_ms.get_or_insert(next_ms);
        if is_due || is_stopping {
            (self.is_copying, self.next_copy_ms) = (true, Some(next_ms));
        }
        is_due || is_stopping
    }

    pub fn copied(&mut self, made_ms: Option<i64>) {
        (self.is_copying, self.copied_ms) = (false, self.copied_ms.max(made_ms));
        if made_ms.is_none() && self.is_copy_prompt {
            self.next_copy_ms = Some(i64::MIN);
        }
        if made_ms == Some(self.copying.0) {
            self.copied = Some(self.copying.1);
        }
    }

    /// What the copy has that was just begun.
    pub fn copy_has(&mut self, counted: CountedUntil) {
        self.copying = (self.made_ms, counted);
    }

    /// What this owner's last copy has.
    pub fn in_copy(&self) -> Option<CountedUntil> {
        self.copied
    }

    /// A snapshot and its copy are due now, unless a copy is under way.
    pub fn hurry(&mut self) {
        if !self.is_copying {
            (self.is_urgent, self.next_copy_ms) = (true, Some(i64::MIN));
        }
    }

    pub fn started(&mut self, now_ms: i64, position: ChunkPosition, bytes: usize, is_stopping: bool) {
        (self.saved_bytes, self.new_bytes, self.made_ms) = (bytes as u64, 0, now_ms);
        assert!(self.in_flight.is_none(), "one snapshot at a time");
        self.in_flight = Some(position);
        self.is_final_begun |= is_stopping;
        (self.has_more, self.is_urgent) = (false, false);
    }

    /// Gives whether the snapshot is in the place that is in use.
    pub fn succeeded(&mut self, now_ms: i64, interval_ms: i64) -> bool {
        let position = self.in_flight.take().expect("a result follows a write");
        if std::mem::take(&mut self.is_void) {
            return false;
        }
        self.saved = Some(position);
        self.retry.succeeded();
        (self.last_ms, self.saved_ms) = (Some(now_ms), Some(self.made_ms));
        self.next_ms = Some(now_ms.saturating_add(interval_ms));
        true
    }

    pub fn failed(&mut self, now_ms: i64) {
        // It was due, so its retry does not wait for more chunks.
        (self.in_flight, self.has_more, self.saved_bytes) = (None, true, 0);
        if !std::mem::take(&mut self.is_void) {
            self.retry.failed(now_ms);
        }
    }

    /// kv works again.
    pub fn retry_now(&mut self) {
        self.retry.retry_now();
    }

    /// When a snapshot at `position` will be due, Unix milliseconds.
    pub fn wake_ms(&self, position: ChunkPosition) -> Option<i64> {
        let for_kv = self.has_news(position).then(|| self.due_ms());
        let for_backup = self.is_urgent.then(|| self.retry.not_before_ms());
        for_kv
            .into_iter()
            .chain(self.copy_due_ms(position))
            .chain(for_backup)
            .min()
            .filter(|_| self.in_flight.is_none())
    }

    /// The last snapshot needs its copy also if no more chunks come: mq forgets.
    fn copy_due_ms(&self, position: ChunkPosition) -> Option<i64> {
        let is_behind =
            !self.is_copying && (self.copied_ms < self.saved_ms || self.is_copy_prompt && self.has_news(position));
        Some(self.next_copy_ms.filter(|_| is_behind)?.max(self.next_ms?).max(self.retry.not_before_ms()))
    }

    pub fn last_ms(&self) -> Option<i64> {
        self.last_ms
    }

    /// Neither kv's snapshot nor the copy names a file that was replaced before this time, Unix milliseconds. Only kv fences: an owner that
    /// was replaced may still reach cold storage, and must not remove what the next one needs.
    pub fn kept_ms(&self) -> Option<i64> {
        self.saved_ms.min(self.copied_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::id::Tip;

    #[test]
    fn a_large_state_is_saved_once_much_has_changed_or_much_time_has_passed() {
        let at = |number| ChunkPosition { last: Tip::new(1, number), highest_counted: Tip::default() };
        let backoff = Backoff { first: Millis(1), most: Millis(1) };
        let mut snapshots = SnapshotSchedule::new(backoff, Millis(1_000));
        snapshots.restored(at(1), 50);
        snapshots.schedule_first(0, 0, 30, 0);
        snapshots.counted(99);
        assert!(!snapshots.is_due(30, at(2), false), "it would write more than half as much as came in");
        assert_eq!(snapshots.wake_ms(at(2)), Some(1_030));
        assert!(snapshots.is_due(1_030, at(2), false));
        snapshots.counted(1);
        assert!(snapshots.is_due(30, at(2), false));
        assert!(!snapshots.is_due(29, at(2), false));
        snapshots.started(35, at(2), 60, false);
        assert!(snapshots.succeeded(40, 30));
        snapshots.counted(100);
        assert!(!snapshots.is_due(100, at(3), false), "the state has grown");
        assert!(snapshots.is_due(100, at(3), true), "an owner that stops saves in any case");
    }

    #[test]
    fn a_copy_is_made_each_interval_unless_one_is_under_way_and_at_the_end() {
        let mut snapshots = SnapshotSchedule::new(Backoff { first: Millis(1), most: Millis(1) }, Millis(1));
        let is_wanted = |snapshots: &mut SnapshotSchedule, now_ms| snapshots.begin_copy(now_ms, Millis(100), false);
        assert!(!is_wanted(&mut snapshots, 10), "mq has everything from the beginning");
        assert!(!is_wanted(&mut snapshots, 109) && is_wanted(&mut snapshots, 110));
        assert!(!is_wanted(&mut snapshots, 250), "it is slow");
        snapshots.copied(Some(110));
        assert!(is_wanted(&mut snapshots, 250) && snapshots.begin_copy(251, Millis(100), true));
        snapshots.copied(None);
        assert_eq!(snapshots.copied_ms, Some(110));
    }

    #[test]
    fn the_last_snapshot_gets_its_copy_though_nothing_more_comes() {
        let mut snapshots = SnapshotSchedule::new(Backoff { first: Millis(1), most: Millis(1) }, Millis(1));
        let position = ChunkPosition::default();
        let save = |snapshots: &mut SnapshotSchedule, now_ms| {
            snapshots.started(now_ms, position, 1, false);
            snapshots.succeeded(now_ms, 30) && snapshots.begin_copy(now_ms, Millis(100), false)
        };
        assert!(!save(&mut snapshots, 10));
        assert_eq!(snapshots.wake_ms(position), Some(110));
        assert!(snapshots.is_due(20, position, true), "or when the owner stops");
        assert!(save(&mut snapshots, 110));
        snapshots.copied(None);
        assert_eq!(snapshots.wake_ms(position), Some(210));
        assert!(save(&mut snapshots, 210));
        snapshots.copied(Some(210));
        assert_eq!(snapshots.wake_ms(position), None);
    }

    #[test]
    fn a_backup_gets_one_snapshot_and_its_copy_at_once() {
        let mut snapshots = SnapshotSchedule::new(Backoff { first: Millis(1), most: Millis(1) }, Millis(1_000));
        let (position, counted) = (ChunkPosition::default(), CountedUntil { pushed_ms: 9, as_of_ms: 8, mq_offset: 7 });
        snapshots.schedule_first(0, 0, 30, 0);
        assert!(!snapshots.is_due(10, position, false));
        snapshots.hurry();
        assert!(snapshots.is_due(10, position, false), "also without news");
        snapshots.started(10, position, 1, false);
        assert!(snapshots.begin_copy(10, Millis(100), false) && snapshots.succeeded(11, 30));
        snapshots.copy_has(counted);
        snapshots.hurry();
        assert_eq!((snapshots.wake_ms(position), snapshots.in_copy()), (None, None), "it is under way");
        snapshots.copied(Some(10));
        assert_eq!((snapshots.wake_ms(position), snapshots.in_copy()), (None, Some(counted)));
    }

    #[test]
    fn i5_an_owner_that_only_reaches_the_store_of_copies_lets_no_file_go() {
        let mut snapshots = SnapshotSchedule::new(Backoff { first: Millis(1), most: Millis(1) }, Millis(1));
        snapshots.started(100, ChunkPosition::default(), 1, false);
        snapshots.copied(Some(100));
        assert_eq!(snapshots.kept_ms(), None);
        assert!(snapshots.succeeded(120, 30));
        assert_eq!(snapshots.kept_ms(), Some(100), "what was replaced since it was made may be in it");
        snapshots.started(200, ChunkPosition::default(), 1, false);
        snapshots.copied(Some(200));
        snapshots.failed(220);
        assert_eq!(snapshots.kept_ms(), Some(100));
    }

    #[test]
    fn a_failed_snapshot_is_retried_without_waiting_for_more_chunks() {
        let mut schedule = SnapshotSchedule::new(Backoff { first: Millis(100), most: Millis(100) }, Millis(60_000));
        schedule.schedule_first(0, 0, 1_000, 0);
        schedule.started(1_000, ChunkPosition::default(), 500, false);
        schedule.failed(1_000);
        assert_eq!(schedule.wake_ms(ChunkPosition::default()), Some(1_100));
    }
}
