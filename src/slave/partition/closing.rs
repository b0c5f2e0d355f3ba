//! Lets results of earlier days leave memory, and reads them when they change. The part of `partition` that deals with closed days.
//!
//! Invariant: no sink gets a block that is not whole. Counting and emissions wait for states that are read, but not for a store that is away:
//! then answers over these days say what they lack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Partition;
use super::events::Effect;
use super::file_tasks::{FileTask, StatesFor};
use super::phase::PartitionPhase;
use crate::model::block::{BlockKey, MetricTableId};
use crate::model::id::Key;
use crate::model::quality::Missing;
use crate::model::window::WindowKind;
use crate::slave::closed_days::state_runs::{ReadStates, StateReader, StateRun, WantedStates};
use crate::slave::emission::SinkWriter;
use crate::slave::files::attempts::Attempts;
use crate::slave::fold::Fold;
use crate::slave::fold::states::BlockStates;
use crate::tiers::archive::FileError;
use crate::tiers::cold::{self, BlockPlace};
use crate::tiers::{SINKS, SinkName, TierError};

/// A file is worth it for one row in so many bytes of `archive_memory`: each row needs a quarter of that in memory.
const BYTES_PER_ROW: usize = 1_024;
/// Rows that leave memory at once, at most.
const CLOSED_ROWS: usize = 1 << 15;
/// If memory has grown by so many times what is worth a file, sinks get the days that are over at once: then those can leave it.
const GROWTH: usize = 8;
/// Each row that came back from a file lets memory grow by so many more. A load in no order of time would read its days again and again.
const GROWTH_PER_RETURNED: usize = 4;
/// So long counting waits for days to leave memory.
const MOST_WAIT_MS: i64 = 10_000;

/// What sinks have to do with closed days.
#[derive(Debug, Default)]
pub struct Closing {
    /// Cold has got results, so that blocks may leave memory.
    is_due: bool,
    /// The fewest rows that memory has had since its growth was last looked into.
    kept_rows: usize,
    /// Rows that were read from files since the last emission to cold.
    returned_rows: usize,
    /// Memory has many days that are over, and sinks were not hurried yet.
    needs_room: bool,
    /// It has far too many. Counting waits until they have left, or until this time.
    full_until_ms: Option<i64>,
    pub holds_counting: bool,
    /// Sinks whose next emission is to make room.
    hurried: [bool; SINKS.len()],
    /// For sinks that get all blocks: what they still need of those that are not in memory.
    pub readers: [Option<StateReader>; SINKS.len()],
    /// Sinks have removed what was not to be kept by this version of `Removals`.
    removed: u64,
    /// The version that is being carried out.
    removing: Option<u64>,
    removals: Attempts,
}

impl Closing {
    /// What all sinks have may leave memory. As a rule, cold is the last to get it.
    pub fn on_emitted(&mut self, sink: SinkName) {
        self.is_due |= std::mem::take(&mut self.hurried[sink as usize]) || sink == SinkName::Cold;
        if sink == SinkName::Cold {
            self.returned_rows = 0;
        }
    }
}

fn as_tier_error(error: FileError) -> TierError {
    match error {
        FileError::Tier(error) => error,
        unreadable => TierError::Unavailable { tier: cold::TIER, reason: unreadable.to_string() },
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
        self.uncollected = true;
    }

    // --- days that leave memory ---

    pub(super) fn closing_wake_ms(&self) -> Option<i64> {
        let is_removing = self.closing.removing.is_none() && self.has_removals_due();
        let removal_ms = is_removing.then(|| self.closing.removals.due_ms());
        let held_ms = self.closing.full_until_ms.filter(|_| self.closing.holds_counting);
        removal_ms.into_iter().chain(held_ms).chain(self.state.closed.wake_ms(self.removed_keys().len())).min()
    }

    pub(super) fn keep_closed_days(&mut self, now_ms: i64, tasks: &mut Vec<FileTask>) {
        tasks.extend(self.state.closed.next_read(now_ms).map(FileTask::FindStates));
        self.remove_closed(now_ms, tasks);
        self.notice_growth(now_ms);
        self.make_room();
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
        let tables = self.catalog.metric_tables().iter();
        let windows: BTreeMap<MetricTableId, WindowKind> = tables.map(|table| (table.id, table.window)).collect();
        move |name| windows.get(&name.table).is_some_and(|window| window.next_first_day(name.day) <= open_from)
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
        if over >= growth * 2 {
            self.closing.full_until_ms.get_or_insert(now_ms + MOST_WAIT_MS);
        }
    }

    /// For a read of many chunks: should the rest stay in kv for now?
    pub(super) fn must_close_days(&mut self, now_ms: i64) -> bool {
        self.notice_growth(now_ms);
        self.update_hold(now_ms);
        self.closing.holds_counting
    }

    fn make_room(&mut self) {
        // An emission under way sets the next pause, and so does a takeover.
        if !self.closing.needs_room || !self.sinks.iter().all(|sink| sink.is_idle() && sink.is_owned()) {
            return;
        }
        // Records say that a new metric is not complete.
        self.catalog.metric_tables().iter().for_each(|table| self.state.publish(table.id));
        self.uncollected = true;
        self.collect();
        self.closing.hurried = self.sinks.each_ref().map(|sink| !sink.dirty().is_empty());
        self.sinks.iter_mut().filter(|sink| !sink.dirty().is_empty()).for_each(SinkWriter::skip_pause);
        (self.closing.needs_room, self.closing.is_due) = (false, true);
    }

    /// Counting does not wait for a sink that has failed, and only once for one that hangs.
    fn update_hold(&mut self, now_ms: i64) {
        let can_write = self.may_emit() && self.sinks.iter().all(SinkWriter::is_owned);
        let closing = &mut self.closing;
        if !(closing.needs_room || closing.hurried.contains(&true) || self.state.closed.is_closing()) {
            closing.full_until_ms = None;
        }
        closing.holds_counting = can_write && closing.full_until_ms.is_some_and(|until_ms| now_ms < until_ms);
    }

    /// A new metric reads no more rows now.
    pub(super) fn is_making_room(&self) -> bool {
        self.closing.holds_counting || self.state.closed.holds_counting()
    }

    /// Results that may leave memory, if they are worth a file: of one metric table, those that all sinks have.
    fn days_to_close(&mut self, now_ms: i64) -> Option<BlockStates> {
        if self.state.closed.is_closing() || !std::mem::take(&mut self.closing.is_due) {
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
        let emptied = self.state.closed.emptied().iter().map(|name| (name.clone(), 0));
        let mut found: BTreeMap<MetricTableId, (usize, Vec<(BlockPlace, usize)>)> = BTreeMap::new();
        for (name, rows) in self.state.fold.sizes().chain(emptied).filter(|(name, _)| may_close(name)) {
            let (all, places) = found.entry(name.table).or_default();
            *all += rows;
            places.push(((name.day, name.key), rows));
        }
        let (table, (rows, mut places)) = found.into_iter().max_by_key(|(_, (rows, _))| *rows)?;
        if rows < self.rows_worth_a_file() {
            return None;
        }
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

    /// Does a sink need this block from memory?
    fn is_needed(&self, name: &BlockKey) -> bool {
        self.sinks.iter().any(|sink| sink.needs(name))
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
            // There may be more.
            self.closing.is_due = true;
        }
        self.replace_files(unneeded);
    }

    // --- blocks for sinks ---

    /// Reads the next blocks for a sink that gets all.
    pub(super) fn read_closed(&mut self, now_ms: i64, name: SinkName, effects: &mut Vec<Effect>) {
        match self.closing.readers[name as usize].take() {
            Some(reader) if self.phase != PartitionPhase::Stopping => {
                effects.push(Effect::File(FileTask::ReadStates(StatesFor::Sink(name), reader)));
            }
            _ => {
                self.give_up_emission(now_ms, name, TierError::Unavailable { tier: "slave", reason: "it stops".into() })
            }
        }
    }

    fn give_up_emission(&mut self, now_ms: i64, name: SinkName, error: TierError) {
        self.sinks[name as usize].on_written(now_ms, Err(error), &self.settings, self.share);
    }

    pub(super) fn on_states_read(
        &mut self,
        now_ms: i64,
        reason: StatesFor,
        result: Result<ReadStates, FileError>,
        effects: &mut Vec<Effect>,
    ) {
        match (reason, result) {
            (StatesFor::Sink(name), Ok(ReadStates { reader, next })) => {
                self.closing.readers[name as usize] = Some(reader);
                let blocks = next.map(|states| self.encode_closed(&states));
                let outcome = self.sinks[name as usize].write_closed(blocks);
                self.go_on_writing(now_ms, name, outcome, effects);
            }
            (StatesFor::Sink(name), Err(error)) => self.give_up_emission(now_ms, name, as_tier_error(error)),
            (StatesFor::Removal, Ok(ReadStates { reader, next: Some(states) })) => {
                self.remove_from_sinks(&states);
                effects.push(Effect::File(FileTask::ReadStates(StatesFor::Removal, reader)));
            }
            (StatesFor::Removal, Ok(ReadStates { next: None, .. })) => self.removed_closed(),
            (StatesFor::Removal, Err(_)) => {
                self.closing.removing = None;
                self.closing.removals.failed(now_ms, self.settings.retry);
            }
        }
    }

    /// Blocks as sinks have them.
    fn encode_closed(&self, states: &BlockStates) -> Vec<(BlockKey, Bytes)> {
        let mut fold = Fold::new(&self.catalog);
        fold.add_states(states);
        let name = |(day, key): &BlockPlace| BlockKey { table: states.table, day: *day, key: key.clone() };
        let names: Vec<BlockKey> = states.blocks.iter().map(|(place, _)| name(place)).collect();
        let removals = &self.state.fold.removals;
        let encoded = fold.encode(&names);
        let kept =
            names.into_iter().zip(encoded).filter(|(name, _)| !removals.includes(name.table, name.day, &name.key));
        kept.filter_map(|(name, rows)| Some((name, rows?))).collect()
    }

    // --- what is not kept ---

    fn has_removals_due(&self) -> bool {
        self.closing.removed != self.state.fold.removals.version()
    }

    /// The deleted keys of which sinks have nothing any more. Only then files may forget them.
    pub(super) fn removed_keys(&self) -> Arc<BTreeSet<Key>> {
        // Not those that the masters have named since: no sink was told of them yet.
        if self.has_removals_due() { Arc::default() } else { self.state.fold.removals.keys().clone() }
    }

    /// While closed days cannot be read, sinks keep a deleted key's blocks of these days, and have lost the others.
    pub(super) fn half_deleted_keys(&self) -> impl Iterator<Item = Missing> {
        let keys = self.state.fold.removals.keys();
        let is_stuck =
            self.closing.removals.is_failing() && !keys.is_empty() && !self.state.closed.has_erased(keys.len());
        let reason = "a deletion is not complete: results of earlier days stay until cold's store can be read";
        let tables = self.catalog.metric_tables().iter().filter(move |_| is_stuck);
        tables.map(move |table| Missing::of_table(&table.name, None, None, reason).only_of(keys.iter()))
    }

    /// Finds closed blocks that are not to be kept, so that sinks remove them.
    fn remove_closed(&mut self, now_ms: i64, tasks: &mut Vec<FileTask>) {
        if self.closing.removing.is_some() || !self.has_removals_due() || now_ms < self.closing.removals.due_ms() {
            return;
        }
        let removals = &self.state.fold.removals;
        self.closing.removing = Some(removals.version());
        let reader = self.state.closed.reader_of_removed(removals);
        match reader.0.is_empty() {
            true => self.removed_closed(),
            false => tasks.push(FileTask::ReadStates(StatesFor::Removal, reader)),
        }
    }

    fn remove_from_sinks(&mut self, states: &BlockStates) {
        let removals = &mut self.state.fold.removals;
        let places = states.blocks.iter().map(|(place, _)| place);
        let removed = places.filter(|(day, key)| removals.remove(states.table, *day, key));
        let name = |(day, key): &BlockPlace| BlockKey { table: states.table, day: *day, key: key.clone() };
        let removed: BTreeSet<BlockKey> = removed.map(name).collect();
        self.state.closed.forget_late(&removed);
        self.sinks.iter_mut().for_each(|sink: &mut SinkWriter| sink.mark_dirty(removed.iter().cloned()));
        self.blocks_version += 1;
    }

    fn removed_closed(&mut self) {
        if let Some(version) = self.closing.removing.take() {
            self.closing.removed = version;
            self.uncollected |= self.closing.removals.is_failing();
            self.closing.removals.succeeded();
            // Nobody knows which blocks of deleted keys are in lost files. So sinks keep nothing of these files.
            self.state.is_rewritten |= !self.state.closed.lost().is_empty() && !self.deleted_keys.is_empty();
            self.uncollected |= self.state.is_rewritten;
            // If a new day has begun meanwhile, sinks still have to remove one more.
            if !self.has_removals_due() {
                let unneeded = self.state.closed.forget_removed(&self.state.fold.removals);
                self.state.replaced.add(unneeded);
            }
        }
    }
}

#[cfg(test)]
#[path = "closing_tests.rs"]
mod tests;
