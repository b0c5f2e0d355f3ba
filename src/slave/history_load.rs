//! Notices that a process loads more history than hot and the cache would keep. Such days go to cold alone. Pure.
//!
//! Invariant: only new blocks make a load, so late changes and small loads take no day from a sink.

use holdfast_model::applied::Applied;
use holdfast_model::block::{BlockKey, Day};
use holdfast_model::catalog::Catalog;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::token::RowPlace;

use crate::fold::ChangedBlock;

/// Even small blocks are then more than the embedded hot tier takes before it drops old days.
const LEAST_BLOCKS: usize = 50_000;
const WINDOW_MS: i64 = 300_000;
/// So long a pause ends a load.
const PAUSE_MS: i64 = 1_000;

/// A partition that has had rows of a load expects more for so long.
const TURN_MS: i64 = 30_000;
/// So many new blocks in a partition may be the start of a load.
const FIRST_BLOCKS: usize = 64;
/// So many changed blocks that only cold gets are treated as a load's. Each query would have to get them from the owner.
pub const MANY_BLOCKS: usize = if cfg!(test) { 64 } else { 1_024 };

/// Of all partitions of a process. Times are Unix milliseconds.
#[derive(Debug, Default)]
pub struct HistoryLoad {
    since_ms: i64,
    blocks: usize,
    until_ms: Option<i64>,
}

impl HistoryLoad {
    /// Gives when the latest load ends, or has ended.
    pub fn add(&mut self, now_ms: i64, blocks: usize) -> Option<i64> {
        if !(self.since_ms..self.since_ms + WINDOW_MS).contains(&now_ms) {
            let goes_on = self.until_ms.is_some_and(|until_ms| now_ms < until_ms) && self.blocks >= 2 * LEAST_BLOCKS;
            (self.since_ms, self.blocks) = (now_ms, if goes_on { LEAST_BLOCKS } else { 0 });
        }
        self.blocks += blocks;
        if blocks > 0 && self.blocks >= LEAST_BLOCKS {
            self.until_ms = Some(now_ms + PAUSE_MS);
        }
        self.until_ms
    }
}

/// A partition's part in it.
#[derive(Debug, Default)]
pub struct NewHistory {
    /// The days that hot and the cache need not keep.
    days: OmittedDays,
    first_kept: Option<Day>,
    unreported: usize,
    /// Cold lacks new blocks of such days.
    is_unwritten: bool,
    /// Changes of blocks that hot omits, since the last emission to cold.
    omitted_changes: usize,
    /// It has some of a load that ends then.
    until_ms: Option<i64>,
    expected_until_ms: i64,
    /// What was counted at the start of the load's emission to cold that is under way, and of the one before.
    writing: Option<Applied>,
    written: Option<Applied>,
}

impl NewHistory {
    /// `None`: they are to have all days.
    pub fn set_first_kept(&mut self, catalog: &Catalog, day: Option<Day>) {
        if std::mem::replace(&mut self.first_kept, day) != day {
            self.days = day.map(|day| OmittedDays::before(catalog, day)).unwrap_or_default();
        }
    }

    pub fn days(&self) -> &OmittedDays {
        &self.days
    }

    pub fn on_settled(&mut self, changed: &[ChangedBlock]) {
        let new = changed.iter().filter(|block| block.is_new && self.days.include(&block.name)).count();
        self.unreported += new;
        self.is_unwritten |= new > 0;
    }

    pub fn on_changed<'a>(&mut self, names: impl Iterator<Item = &'a BlockKey>, omitted: &OmittedDays) {
        self.omitted_changes += names.filter(|name| omitted.include(name)).count();
    }

    pub fn report(&mut self, now_ms: i64, load: &mut HistoryLoad) {
        let until_ms = load.add(now_ms, std::mem::take(&mut self.unreported));
        if let Some(until_ms) = until_ms.filter(|until_ms| self.is_unwritten && now_ms < *until_ms) {
            (self.until_ms, self.expected_until_ms) = (Some(until_ms), now_ms + TURN_MS);
        } else if self.omitted_changes >= MANY_BLOCKS {
            self.await_pause(now_ms);
        }
    }

    /// Cold is to get what it lacks once the load pauses.
    pub fn await_pause(&mut self, now_ms: i64) {
        self.until_ms.get_or_insert(now_ms + PAUSE_MS);
    }

    pub fn is_loading(&self, now_ms: i64) -> bool {
        now_ms < self.expected_until_ms
    }

    /// Are there many blocks of which it is not known yet whether they belong to a load?
    pub fn may_begin_load(&self, now_ms: i64) -> bool {
        self.unreported >= FIRST_BLOCKS && !self.is_loading(now_ms)
    }

    /// `None`: cold has all that a load has brought.
    pub fn load_ends_ms(&self) -> Option<i64> {
        self.until_ms
    }

    /// May this change be of a load, and in no sink? Its owner could be too busy to give it to queries.
    pub fn cold_lacks(&self, change: &RowPlace) -> bool {
        self.is_pending() && self.written.as_ref().is_none_or(|written| !change.is_counted(written))
    }

    fn is_pending(&self) -> bool {
        self.until_ms.is_some()
            || self.writing.is_some()
            || self.unreported >= FIRST_BLOCKS
            || self.omitted_changes >= MANY_BLOCKS
    }

    /// `None`: the emission lacks some of what is counted.
    pub fn on_cold_begun(&mut self, applied: Option<&Applied>) {
        self.writing = self.is_pending().then(|| applied.cloned().unwrap_or_default());
        (self.is_unwritten, self.omitted_changes, self.until_ms) = (false, 0, None);
    }

    pub fn on_cold_written(&mut self) {
        self.written = self.writing.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trickle_of_old_blocks_is_no_load_and_does_not_prolong_one() {
        let (mut load, start_ms) = (HistoryLoad::default(), 1_000_000);
        assert!((0..20_000).all(|step| load.add(start_ms + step * 500, 10).is_none()));
        let start_ms = 100 * start_ms;
        assert_eq!(load.add(start_ms, 10 * LEAST_BLOCKS), Some(start_ms + PAUSE_MS));
        let last_ms = (1..20_000).filter_map(|step| load.add(start_ms + step * 500, 10)).max();
        assert!(last_ms <= Some(start_ms + 2 * WINDOW_MS + PAUSE_MS));
    }
}
