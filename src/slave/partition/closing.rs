//! Lets results of earlier days leave memory, and reads them when they change. The part of `partition` that deals with closed days.
//!
//! Invariant: no sink gets a block that is not whole. Counting and emissions wait for states that are read, but not for a store that is unavailable:
//! then answers over these days say what they lack.

use std::sync::Arc;

use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::omitted_days::OmittedDays;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::cold::BlockPlace;
use holdfast_tiers::{SINKS, SinkName};

use super::Partition;
use super::file_tasks::FileTask;
use crate::closed_days::state_runs::{StateRun, WantedStates};
use crate::emission::SinkWriter;
use crate::fold::states::BlockStates;

/// A file is worth it for one row in so many bytes of `archive_memory`: each row needs a quarter of that in memory.
const BYTES_PER_ROW: usize = 1_024;
/// Rows that leave memory at once, at most.
const CLOSED_ROWS: usize = 1 << 15;
/// If memory has grown by so many times what is worth a file, sinks get the days that are over at once: then those can leave it.
const GROWTH: usize = 8;
/// Each row that came back from a file lets memory grow by so many more. A load in no order of time would read its days again and again.
const GROWTH_PER_RETURNED: usize = 4;
/// In a large load only a few partitions count at a time. So each may grow by so many times more, and writes fewer and larger files.
const TURN_GROWTH: usize = 8;
/// So long counting and new metrics wait for days to leave memory.
const MOST_WAIT_MS: i64 = 10_000;
/// The same in a large load. On a starved machine all partitions would else go on at once, and slow their writes further.
const MOST_TURN_MS: i64 = 60_000;
/// A load by merchant changes all of cold's files with each emission. Once it has rewritten them so many times, its days leave memory
/// without cold, which gets all blocks when the load pauses. That costs about as much again.
const MOST_REWRITES: u64 = 2;

/// When days leave memory, and whether counting waits for that.
#[derive(Debug, Default)]
pub struct Closing {
    /// Cold has got results, so that blocks may leave memory.
    is_due: bool,
    /// The fewest rows that memory has had since its growth was last looked into.
    kept_rows: usize,
    /// Those of days that are over, at that time.
    over_rows: usize,
    /// Rows that were read from files since the last emission to cold.
    returned_rows: usize,
    /// Memory has many days that are over, and sinks were not hurried yet.
    needs_room: bool,
    /// It has far too many. What brings more waits until they have left, or until this time.
    full_until_ms: Option<i64>,
    /// Since the last such wait. A few cannot be why memory is full, and to hold them up would only make answers older.
    counted_rows: u64,
    holds_backfill: bool,
    pub holds_counting: bool,
    /// Sinks whose next emission is to make room.
    hurried: [bool; SINKS.len()],
    /// Estimated write amplification: existing rows that cold rewrote in consecutive emissions that were hurried to free memory.
    rewritten_rows: u64,
    /// Until cold's next emission, blocks leave memory without it.
    skips_cold: bool,
}

impl Closing {
    /// What all sinks have may leave memory. As a rule, cold is the last to get it.
    pub fn on_emitted(&mut self, sink: SinkName) {
        self.is_due |= std::mem::take(&mut self.hurried[sink as usize]) || sink == SinkName::Cold;
        if sink == SinkName::Cold {
            self.returned_rows = 0;
        }
    }

    pub fn on_counted(&mut self, rows: u64) {
        self.counted_rows = self.counted_rows.saturating_add(rows);
    }

    pub fn waits_for(&self, sink: SinkName) -> bool {
        self.hurried[sink as usize]
    }

    /// A caller may be told that a change is visible. Cold gets it before anything is skipped, or answers could fall back to cold without it.
    pub fn on_awaited(&mut self) {
        self.rewritten_rows = 0;
    }

    pub fn on_cold_begun(&mut self) {
        if std::mem::take(&mut self.skips_cold) || !self.hurried[SinkName::Cold as usize] {
            self.rewritten_rows = 0;
        }
    }
}

impl Partition {
    // --- late blocks ---

    pub(super) fn on_states_found(
        &mut self,
        now_ms: i64,
        wanted: &Arc<WantedStates>,
        states: Result<Option<BlockStates>, FileError>,
    ) {
        let whole = self.state.closed.on_read(now_ms, wanted, states.as_ref().err(), self.settings.retry);
        if whole.is_empty() {
            return;
        }
        if let Ok(Some(states)) = states {
            let is_whole = |(day, key): &BlockPlace| {
                whole.contains(&BlockKey { table: wanted.table, day: *day, key: key.clone() })
            };
            self.closing.returned_rows += states.rows.num_rows();
            self.state.fold.add_states(&states.filter(|(place, _)| is_whole(place)));
        }
        self.sinks.iter_mut().for_each(|sink| sink.mark_dirty(whole.iter().cloned()));
        self.history.on_changed(whole.iter(), self.sinks[SinkName::Hot as usize].omitted());
        self.state.journal.note_blocks(whole.iter());
        self.uncollected = true;
    }

    // --- days that leave memory ---

    pub(super) fn closing_wake_ms(&self) -> Option<i64> {
        let removal_ms = self.removal.wake_ms(self.state.fold.removals.version());
        let held_ms = self.closing.full_until_ms.filter(|_| self.closing.holds_backfill);
        removal_ms.into_iter().chain(held_ms).chain(self.state.closed.wake_ms(self.removed_keys().len())).min()
    }

    pub(super) fn keep_closed_days(&mut self, now_ms: i64, tasks: &mut Vec<FileTask>) {
        tasks.extend(self.state.closed.next_read(now_ms).map(FileTask::FindStates));
        self.remove_closed(now_ms, tasks);
        self.notice_growth(now_ms);
        self.make_room(now_ms);
        let closed = self.days_to_close(now_ms);
        let deleted_keys = self.removed_keys();
        let names = (&*self.catalog, &mut self.file_names);
        tasks
            .extend(self.state.closed.jobs(now_ms, closed, names, &deleted_keys).into_iter().map(FileTask::MakeStates));
        self.update_hold(now_ms);
    }

    fn rows_worth_a_file(&self) -> usize {
        (self.settings.archive_memory.bytes() / BYTES_PER_ROW).max(1)
    }

    /// Tells whether a block is of a metric in force, and of days that need not stay in memory.
    fn is_over(&self, now_ms: i64) -> impl Fn(&BlockKey) -> bool + use<> {
        let today = self.catalog.calendar().day_of(now_ms.saturating_mul(1_000));
        let open_from = today.saturating_sub(self.settings.open_days.into());
        let over = OmittedDays::before(&self.catalog, open_from);
        move |name| over.include(name)
    }

    /// In a load of history, or while a new metric is computed, days cannot wait for cold's interval.
    fn notice_growth(&mut self, now_ms: i64) {
        // A block needs more memory than a row, and those of small merchants have one or two.
        let rows = self.state.fold.rows() + self.state.fold.block_count();
        let growth = self.rows_worth_a_file() * GROWTH + self.closing.returned_rows * GROWTH_PER_RETURNED;
        self.closing.kept_rows = self.closing.kept_rows.min(rows);
        if rows <= self.closing.kept_rows + growth {
            return;
        }
        self.closing.kept_rows = rows;
        let is_over = self.is_over(now_ms);
        let over: usize = self.state.fold.sizes().filter(|(name, _)| is_over(name)).map(|(_, rows)| rows + 1).sum();
        self.closing.needs_room |= over >= growth / 2;
        self.closing.over_rows = over;
        if over >= growth * 2 || self.closing.needs_room && self.history.is_loading(now_ms) {
            let wait_ms = if self.history.is_loading(now_ms) { MOST_TURN_MS } else { MOST_WAIT_MS };
            self.closing.full_until_ms.get_or_insert(now_ms + wait_ms);
        }
    }

    /// For a read of many chunks: should the rest stay in kv for now?
    pub(super) fn must_close_days(&mut self, now_ms: i64) -> bool {
        self.notice_growth(now_ms);
        self.update_hold(now_ms);
        let has_room =
            self.history.is_loading(now_ms) && self.closing.over_rows < self.rows_worth_a_file() * GROWTH * TURN_GROWTH;
        self.closing.holds_counting && !has_room
    }

    /// Do reads of chunks take turns with those of other partitions?
    pub fn is_loading_history(&self, now_ms: i64) -> bool {
        self.history.is_loading(now_ms)
    }

    /// Is what the last read has brought still on its way out of memory?
    pub fn needs_its_turn(&self) -> bool {
        self.phase.counts() && (self.closing.holds_counting || self.waiting.is_some())
    }

    fn make_room(&mut self, now_ms: i64) {
        // The rest of a read follows its lookups.
        if self.closing.holds_counting && self.waiting.is_some() {
            return;
        }
        // An emission under way sets the next pause, and so does a takeover.
        if !self.closing.needs_room || !self.sinks.iter().all(|sink| sink.is_idle() && sink.is_owned()) {
            return;
        }
        // Records say that a new metric is not complete.
        self.catalog.metric_tables().iter().for_each(|table| self.state.publish(table.id));
        self.uncollected = true;
        self.collect();
        self.sinks.iter_mut().for_each(|sink| sink.drop_omitted(|name| self.state.fold.has(name)));
        self.choose_whether_to_skip_cold(now_ms);
        for name in SINKS {
            let is_hurried = !self.is_skipped(name) && !self.sinks[name as usize].dirty().is_empty();
            self.closing.hurried[name as usize] = is_hurried;
            if is_hurried {
                self.sinks[name as usize].skip_pause();
            }
        }
        self.closing.needs_room = false;
        self.closing.is_due |= !self.closing.hurried.contains(&true);
    }

    fn choose_whether_to_skip_cold(&mut self, now_ms: i64) {
        let cold = &self.sinks[SinkName::Cold as usize];
        let closed = &self.state.closed;
        let closing = &mut self.closing;
        // An emission of all blocks would drop those of lost state files, which only cold still has.
        let may_skip = self.history.is_loading(now_ms) && closed.lost().is_empty() && cold.can_skip();
        closing.skips_cold = may_skip && (closing.skips_cold || closing.rewritten_rows > MOST_REWRITES * closed.rows());
        if closing.skips_cold {
            closing.returned_rows = 0;
            self.history.await_pause(now_ms);
        } else {
            closing.rewritten_rows += closed.rows_of_the_days(cold.dirty());
        }
    }

    fn is_skipped(&self, sink: SinkName) -> bool {
        sink == SinkName::Cold && self.closing.skips_cold && self.sinks[sink as usize].can_skip()
    }

    /// Counting does not wait for a sink that has failed, and only once for one that hangs.
    fn update_hold(&mut self, now_ms: i64) {
        let can_write = self.may_emit() && self.sinks.iter().all(SinkWriter::is_owned);
        let few_rows = self.rows_worth_a_file() as u64;
        let closing = &mut self.closing;
        let is_closing = closing.needs_room || closing.hurried.contains(&true) || self.state.closed.is_closing();
        if closing.full_until_ms.take_if(|_| !is_closing).is_some() {
            closing.counted_rows = 0;
        }
        closing.holds_backfill = can_write && closing.full_until_ms.is_some_and(|until_ms| now_ms < until_ms);
        closing.holds_counting = closing.holds_backfill && closing.counted_rows >= few_rows;
    }

    /// A new metric reads no more rows now.
    pub(super) fn is_making_room(&self) -> bool {
        self.closing.holds_backfill || self.state.closed.holds_counting()
    }

    /// Results that may leave memory, if they are worth a file: of one metric table, those that all sinks have.
    fn days_to_close(&mut self, now_ms: i64) -> Option<BlockStates> {
        let is_writing = self.state.closed.is_closing() || !self.sinks[SinkName::Cold as usize].is_idle();
        if is_writing || !std::mem::take(&mut self.closing.is_due) {
            return None;
        }
        self.collect();
        let is_over = self.is_over(now_ms);
        let may_close = |name: &BlockKey| {
            is_over(name)
                && !self.state.unpublished.contains(&name.table)
                && !self.state.closed.late().contains(name)
                && !self.is_needed(name)
        };
        let closable = |table: MetricTableId| {
            let emptied = self.state.closed.emptied().iter().map(|name| (name.clone(), 0));
            let blocks =
                self.state.fold.sizes().chain(emptied).filter(|(name, _)| name.table == table && may_close(name));
            let places: Vec<(BlockPlace, usize)> = blocks.map(|(name, rows)| ((name.day, name.key), rows)).collect();
            (places.iter().map(|(_, rows)| rows).sum::<usize>() >= self.rows_worth_a_file()).then_some((table, places))
        };
        let (table, mut places) = self.catalog.metric_tables().iter().find_map(|table| closable(table.id))?;
        places.sort_unstable();
        let mut left = CLOSED_ROWS;
        let fits = |(_, rows): &(BlockPlace, usize)| {
            let had_room = left > 0;
            left = left.saturating_sub(*rows);
            had_room
        };
        let places: Vec<BlockPlace> = places.into_iter().take_while(fits).map(|(place, _)| place).collect();
        self.state.fold.states_of(table, &places)
    }

    /// Does a sink or a refill need this block from memory?
    fn is_needed(&self, name: &BlockKey) -> bool {
        let needs_it = |sink: SinkName| !self.is_skipped(sink) && self.sinks[sink as usize].needs(name);
        SINKS.into_iter().any(needs_it) || self.state.refills.has(name)
    }

    pub(super) fn on_states_made(&mut self, now_ms: i64, name: &str, result: Result<StateRun, FileError>) {
        // Blocks that changed meanwhile stay.
        self.collect();
        let (unneeded, mut closed) = self.state.closed.on_made(now_ms, name, result, self.settings.retry);
        closed.retain(|name| !self.is_needed(name));
        if let Some(table) = closed.first().map(|name| name.table) {
            let places: Vec<BlockPlace> = closed.iter().map(|name| (name.day, name.key.clone())).collect();
            self.state.fold.take_out(table, places.iter());
            self.state.closed.closed(&closed);
            self.sinks[SinkName::Cold as usize].on_closed(&closed);
            // There may be more.
            self.closing.is_due = true;
        }
        self.replace_files(unneeded);
    }
}

#[cfg(test)]
#[path = "closing_tests.rs"]
mod tests;
