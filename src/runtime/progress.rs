//! Which parts of a process make no progress. Pure.
//!
//! Invariant: time is counted in checks, never read from a clock: a process that was paused as a whole has missed nothing. A busy
//! thread is given much longer than one that waits.

use std::collections::BTreeMap;

/// A check counts so many times as much for a thread that waits as for one that runs, or could.
const WAITING_WEIGHT: u64 = 10;

/// Names a watched part.
pub type PartId = u64;

/// A part of the process that has to show progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedPart {
    pub name: String,
    /// The system's number of the thread that it runs on, if it is known.
    pub thread: Option<u32>,
    /// Weighted checks since its last progress.
    missed: u64,
}

#[derive(Debug, Default)]
pub struct PartsProgress {
    parts: BTreeMap<PartId, WatchedPart>,
    last_id: PartId,
}

impl PartsProgress {
    pub fn add(&mut self, name: String, thread: Option<u32>) -> PartId {
        self.last_id += 1;
        self.parts.insert(self.last_id, WatchedPart { name, thread, missed: 0 });
        self.last_id
    }

    pub fn remove(&mut self, id: PartId) {
        self.parts.remove(&id);
    }

    pub fn progressed(&mut self, id: PartId) {
        self.parts.entry(id).and_modify(|part| part.missed = 0);
    }

    /// `is_busy` is asked only about parts that have missed `patience` checks.
    pub fn check(&mut self, patience: u64, is_busy: impl Fn(u32) -> bool) {
        for part in self.parts.values_mut() {
            let is_late = part.missed >= patience * WAITING_WEIGHT;
            part.missed += if is_late && part.thread.is_some_and(&is_busy) { 1 } else { WAITING_WEIGHT };
        }
    }

    /// The parts without progress for so many checks.
    pub fn stuck(&self, checks: u64) -> Vec<WatchedPart> {
        self.parts.values().filter(|part| part.missed >= checks * WAITING_WEIGHT).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_waits_is_stuck_soon_a_busy_one_much_later_and_one_with_progress_never() {
        let mut progress = PartsProgress::default();
        let [waiting, _, alive] = [1, 2, 3].map(|thread| progress.add(format!("thread {thread}"), Some(thread)));
        let mut stuck_after = |checks: u32| {
            for _ in 0..checks {
                progress.check(2, |thread| thread == 2);
                progress.progressed(alive);
            }
            progress.stuck(60).into_iter().filter_map(|part| part.thread).collect::<Vec<_>>()
        };
        assert_eq!(
            [stuck_after(59), stuck_after(1), stuck_after(500), stuck_after(40)],
            [&[][..], &[1], &[1], &[1, 2]]
        );
        progress.remove(waiting);
        assert_eq!(progress.stuck(60).len(), 1);
    }
}
