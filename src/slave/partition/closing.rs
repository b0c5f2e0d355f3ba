//! Lets results of earlier days leave memory, and reads them when they change. The part of `partition` that deals with closed days.
//!
//! Invariant: no sink gets a block that is not whole. Counting and emissions wait for states that are read, but not for a store that is away:
//! then answers over these days say what they lack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Partition;
use super::events::{Effect, StatesFor};
use super::phase::PartitionPhase;
use crate::model::block::{BlockKey, Day, MetricTableId};
use crate::model::id::{Key, SourceId};
use crate::model::position::{Position, Span};
use crate::model::quality::Missing;
use crate::model::window::WindowKind;
use crate::runtime::backoff::{Backoff, Retry};
use crate::slave::emission::SinkWriter;
use crate::slave::fold::Fold;
use crate::tiers::archive::ArchiveError;
use crate::tiers::block_states::states::BlockStates;
use crate::tiers::block_states::{ReadStates, StateReader, StateRun, WantedStates};
use crate::tiers::cold::{self, BlockPlace};
use crate::tiers::{SINKS, SinkName, TierError};

/// So long an emission waits for late blocks.
const PATIENCE_MS: i64 = 1_000;
/// A file is worth it for one row in so many bytes of `archive_memory`: each row needs a quarter of that in memory.
const BYTES_PER_ROW: usize = 1_024;
/// Rows that leave memory at once, at most.
const CLOSED_ROWS: usize = 1 << 15;
/// If memory has grown by so many times what is worth a file, cold is written to at once: then days can leave it.
const GROWTH: usize = 64;

#[derive(Debug)]
pub struct Closing {
    /// The read of late blocks under way, with its number.
    reading: Option<(u64, Arc<WantedStates>)>,
    /// Since when emissions wait for late blocks, Unix milliseconds.
    waits_since_ms: Option<i64>,
    /// No chunk is counted meanwhile: it could bring more late blocks.
    pub holds_counting: bool,
    /// Cold has got results, so that blocks may leave memory.
    pub is_due: bool,
    /// Rows that were in memory when the last ones had left it.
    kept_rows: usize,
    /// For sinks that get all blocks: what they still need of those that are not in memory.
    pub readers: [Option<StateReader>; SINKS.len()],
    /// When to look again whether a lost file is there, Unix milliseconds.
    probe_ms: i64,
    /// Sinks have removed what was not to be kept by this version of `Removals`.
    removed: u64,
    /// The version that is being carried out.
    removing: Option<u64>,
    retry: Retry,
}

impl Closing {
    pub fn new(backoff: Backoff) -> Self {
        Self {
            reading: None,
            waits_since_ms: None,
            holds_counting: false,
            is_due: false,
            kept_rows: 0,
            readers: SINKS.map(|_| None),
            probe_ms: i64::MIN,
            removed: 0,
            removing: None,
            retry: Retry::new(backoff),
        }
    }

    pub fn retry_now(&mut self) {
        self.retry.retry_now();
    }
}

fn as_tier_error(error: ArchiveError) -> TierError {
    match error {
        ArchiveError::Tier(error) => error,
        ArchiveError::Lost { name, reason } => {
            TierError::Unavailable { tier: cold::TIER, reason: format!("{name}: {reason}") }
        }
    }
}

impl Partition {
    // --- late blocks ---

    /// Must the next emission wait for late blocks?
    pub(super) fn waits_for_late(&mut self, now_ms: i64) -> bool {
        let since_ms = match self.state.closed.is_waiting() {
            true => Some(self.closing.waits_since_ms.unwrap_or(now_ms)),
            false => None,
        };
        self.closing.waits_since_ms = since_ms;
        let is_patient = |since_ms: i64| self.closing.retry.failures() == 0 && now_ms < since_ms + PATIENCE_MS;
        self.closing.holds_counting = since_ms.is_some_and(is_patient);
        self.closing.holds_counting
    }

    /// Time has passed since an emission had to wait.
    pub(super) fn lose_patience(&mut self, now_ms: i64) {
        if self.closing.holds_counting {
            self.waits_for_late(now_ms);
        }
    }

    fn find_late(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.closing.reading.is_some() || now_ms < self.closing.retry.not_before_ms() {
            return;
        }
        let probe = || self.state.closed.probe().filter(|_| now_ms >= self.closing.probe_ms);
        if let Some(wanted) = self.state.closed.wanted().or_else(probe) {
            self.reads += 1;
            let (number, wanted) = (self.reads, Arc::new(wanted));
            self.closing.reading = Some((number, wanted.clone()));
            effects.push(Effect::FindStates { number, wanted });
        }
    }

    pub(super) fn on_states_found(
        &mut self,
        now_ms: i64,
        number: u64,
        states: Result<Option<BlockStates>, ArchiveError>,
    ) {
        let Some((_, wanted)) = self.closing.reading.take_if(|(reading, _)| *reading == number) else { return };
        match states {
            // It was asked whether this file is there again. Sinks may have lost its blocks meanwhile.
            Ok(_) if wanted.blocks.is_empty() => {
                wanted.pages.iter().for_each(|page| self.state.closed.found_again(&page.file));
                (self.state.is_rewritten, self.uncollected) = (true, true);
            }
            Ok(states) => {
                self.closing.retry.succeeded();
                let whole = self.state.closed.read(&wanted);
                if let Some(states) = states {
                    let is_whole = |(day, key): &BlockPlace| {
                        whole.contains(&BlockKey { table: wanted.table, day: *day, key: key.clone() })
                    };
                    self.state.fold.add_states(&states.filter(|(place, _)| is_whole(place)));
                }
                self.sinks.iter_mut().for_each(|sink| sink.mark_dirty(whole.iter().cloned()));
                self.uncollected = true;
            }
            Err(ArchiveError::Tier(_)) => self.closing.retry.failed(now_ms),
            Err(ArchiveError::Lost { name, reason }) => self.lose_states(now_ms, &name, &reason),
        }
        if !self.state.closed.is_waiting() {
            self.closing.holds_counting = false;
        }
    }

    fn lose_states(&mut self, now_ms: i64, name: &str, reason: &str) {
        self.state.closed.lose(name, reason);
        self.closing.probe_ms = now_ms.saturating_add(self.settings.cold_interval.as_i64());
    }

    /// What answers lack because states could not be read.
    pub(super) fn missing_states(&self) -> impl Iterator<Item = Missing> {
        let mut late: BTreeMap<MetricTableId, (Day, Day)> = BTreeMap::new();
        for name in self.state.closed.late() {
            let (first, last) = late.entry(name.table).or_insert((name.day, name.day));
            (*first, *last) = (name.day.min(*first), name.day.max(*last));
        }
        let late = late.into_iter().map(|(table, days)| {
            (
                table,
                days,
                "changes of these days wait for earlier results, which are in the cold tier's store".to_owned(),
            )
        });
        let lost = self.state.closed.lost().iter().map(|(name, lost)| {
            let way_out = "copy the folder 'archive' there from where cold was before, or from a backup";
            let what = format!("earlier results are in {name}, which cold's store cannot give ({})", lost.reason);
            (lost.table, (lost.first, lost.last), format!("{what}: {way_out}"))
        });
        late.chain(lost)
            .filter_map(|(id, (first, last), reason)| {
                let (table, calendar) =
                    (self.catalog.metric_tables().iter().find(|table| table.id == id)?, self.catalog.calendar());
                let ms = |day| calendar.day_start(day).div_euclid(1_000);
                Some(Missing {
                    source: SourceId::push(&table.metric.table.name, 0),
                    table: table.name.to_string(),
                    span: Span::new(Position::ZERO, Position::ZERO),
                    hours_ms: Some((ms(first), ms(table.window.next_first_day(last)))),
                    changes: None,
                    reason,
                })
            })
            .collect::<Vec<_>>()
            .into_iter()
    }

    // --- days that leave memory ---

    pub(super) fn closing_wake_ms(&self) -> Option<i64> {
        if !self.phase.counts() {
            return None;
        }
        let is_late = self.state.closed.is_waiting() && self.closing.reading.is_none();
        let has_lost = !self.state.closed.lost().is_empty() && self.closing.reading.is_none();
        let probe_ms = has_lost.then_some(self.closing.probe_ms);
        let is_removing = self.closing.removing.is_none() && self.has_removals_due();
        let reads_ms = (is_late || is_removing).then(|| self.closing.retry.not_before_ms());
        let patience_ms = self.closing.waits_since_ms.filter(|_| self.closing.holds_counting);
        let patience_ms = patience_ms.map(|since_ms| since_ms + PATIENCE_MS);
        let jobs_ms = self.state.closed.wake_ms(self.removed_keys().len());
        reads_ms.into_iter().chain(patience_ms).chain(jobs_ms).chain(probe_ms).min()
    }

    pub(super) fn keep_closed_days(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if !self.phase.counts() {
            return;
        }
        self.find_late(now_ms, effects);
        self.remove_closed(now_ms, effects);
        let closed = self.days_to_close(now_ms);
        let deleted_keys = self.removed_keys();
        let names = (&*self.catalog, &mut self.file_names);
        let jobs = self.state.closed.jobs(now_ms, closed, names, &deleted_keys);
        effects.extend(jobs.into_iter().map(Effect::MakeStates));
    }

    /// Results that may leave memory, if they are worth a file: of one metric table, those that all sinks have.
    fn days_to_close(&mut self, now_ms: i64) -> Option<BlockStates> {
        let worth = (self.settings.archive_memory.bytes() / BYTES_PER_ROW).max(1);
        if self.state.fold.rows() > self.closing.kept_rows + worth * GROWTH {
            self.sinks[SinkName::Cold as usize].hurry();
        }
        if self.state.closed.is_closing() || !std::mem::take(&mut self.closing.is_due) {
            return None;
        }
        self.collect();
        let today = self.catalog.calendar().day_of(now_ms.saturating_mul(1_000));
        let open_from = today.saturating_sub(self.settings.open_days.into());
        let tables = self.catalog.metric_tables().iter().filter(|table| !self.state.unpublished.contains(&table.id));
        let windows: BTreeMap<MetricTableId, WindowKind> = tables.map(|table| (table.id, table.window)).collect();
        let may_close = |name: &BlockKey| {
            let is_over = windows.get(&name.table).is_some_and(|window| window.next_first_day(name.day) <= open_from);
            is_over && !self.state.closed.late().contains(name) && !self.is_needed(name)
        };
        let emptied = self.state.closed.emptied().iter().map(|name| (name.clone(), 0));
        let mut found: BTreeMap<MetricTableId, (usize, Vec<(BlockPlace, usize)>)> = BTreeMap::new();
        for (name, rows) in self.state.fold.sizes().chain(emptied).filter(|(name, _)| may_close(name)) {
            let (all, places) = found.entry(name.table).or_default();
            *all += rows;
            places.push(((name.day, name.key), rows));
        }
        self.closing.kept_rows = self.state.fold.rows();
        let (table, (rows, mut places)) = found.into_iter().max_by_key(|(_, (rows, _))| *rows)?;
        if rows < worth {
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

    pub(super) fn on_states_made(&mut self, now_ms: i64, name: &str, result: Result<StateRun, ArchiveError>) {
        // Blocks that changed meanwhile stay.
        self.collect();
        let (unneeded, mut closed) = self.state.closed.on_made(now_ms, name, result, self.settings.retry);
        unneeded.into_iter().for_each(|name| self.state.archive.replace(now_ms, name));
        closed.retain(|name| !self.is_needed(name));
        if let Some(table) = closed.first().map(|name| name.table) {
            let places: Vec<BlockPlace> = closed.iter().map(|name| (name.day, name.key.clone())).collect();
            self.state.fold.take_out(table, places.iter());
            self.state.closed.closed(&closed);
            self.closing.kept_rows = self.state.fold.rows();
            // There may be more.
            self.closing.is_due = true;
        }
        self.snapshots.state_changed();
    }

    // --- blocks for sinks ---

    /// Reads the next blocks for a sink that gets all.
    pub(super) fn read_closed(&mut self, now_ms: i64, name: SinkName, effects: &mut Vec<Effect>) {
        match self.closing.readers[name as usize].take() {
            Some(reader) if self.phase != PartitionPhase::Stopping => {
                effects.push(Effect::ReadStates(StatesFor::Sink(name), reader));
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
        result: Result<ReadStates, ArchiveError>,
        effects: &mut Vec<Effect>,
    ) {
        if let Err(ArchiveError::Lost { name, reason }) = &result {
            self.lose_states(now_ms, name, reason);
        }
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
                effects.push(Effect::ReadStates(StatesFor::Removal, reader));
            }
            (StatesFor::Removal, Ok(ReadStates { next: None, .. })) => self.removed_closed(),
            (StatesFor::Removal, Err(_)) => {
                self.closing.removing = None;
                self.closing.retry.failed(now_ms);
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
    fn removed_keys(&self) -> Arc<BTreeSet<Key>> {
        // Not those that the masters have named since: no sink was told of them yet.
        if self.has_removals_due() { Arc::default() } else { self.state.fold.removals.keys().clone() }
    }

    /// Finds closed blocks that are not to be kept, so that sinks remove them.
    fn remove_closed(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.closing.removing.is_some() || !self.has_removals_due() || now_ms < self.closing.retry.not_before_ms() {
            return;
        }
        let removals = &self.state.fold.removals;
        self.closing.removing = Some(removals.version());
        let reader = self.state.closed.reader_of_removed(removals);
        match reader.0.is_empty() {
            true => self.removed_closed(),
            false => effects.push(Effect::ReadStates(StatesFor::Removal, reader)),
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
            // Nobody knows which blocks of deleted keys are in lost files. So sinks keep nothing of these files.
            self.state.is_rewritten |= !self.state.closed.lost().is_empty() && !self.deleted_keys.is_empty();
            self.uncollected |= self.state.is_rewritten;
            // If a new day has begun meanwhile, sinks still have to remove one more.
            if !self.has_removals_due() {
                let unneeded = self.state.closed.forget_removed(&self.state.fold.removals);
                self.state.archive.drop_files(unneeded);
            }
        }
    }
}

#[cfg(test)]
#[path = "closing_tests.rs"]
mod tests;
