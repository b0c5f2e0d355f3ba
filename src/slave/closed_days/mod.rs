//! Blocks whose days are over, and which are not in memory any more: their states are in files. Pure.
//!
//! A change to such a block is counted at once, in an empty one. That block is *late*: it goes to no sink before its state was read and
//! added to it.
//!
//! Invariant: a block in memory is whole, unless it is late. The latest file that has a block has its state as of when it left memory.

pub mod state_file;
pub mod state_merge;
pub mod state_runs;
pub mod state_service;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use holdfast_model::block::{BlockKey, Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Key;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::cold::BlockPlace;
use serde::{Deserialize, Serialize};

use super::file_names::FileNames;
use super::files::attempts::Attempts;
use super::files::run::{file_names, file_seals};
use super::files::run_tree::RunTree;
use super::fold::ChangedBlock;
use super::fold::removals::Removals;
use super::fold::states::BlockStates;
use crate::files::key_share::KeyShare;
use state_file::{StateFile, StatePage};
use state_merge::StateMerge;
use state_runs::{StateReader, StateRun, StateRunJob, WantedStates};

/// Late blocks that are read at once.
const WANTED_BLOCKS: usize = 4_096;
/// While their states cannot be read, so many blocks may be late. Then counting waits.
const MOST_LATE: usize = 1 << 16;
/// So long an emission waits for late blocks.
const TIMEOUT_MS: i64 = 1_000;
/// About what a metric row takes in the cache, with its share of its block.
const CACHED_ROW_BYTES: u64 = 128;

#[derive(Debug, Default)]
pub struct ClosedDays {
    tables: BTreeMap<MetricTableId, RunTree<StateFile, Arc<BlockStates>>>,
    late: BTreeSet<BlockKey>,
    /// Blocks that files have, and of which nothing is left.
    emptied: BTreeSet<BlockKey>,
    /// Blocks on their way into a file, without those that changed since.
    closing: BTreeSet<BlockKey>,
    /// By name: files that the store does not have, or not whole. It may get them back.
    lost: BTreeMap<Arc<str>, LostStates>,
    /// The read of late blocks under way.
    reading: Option<Arc<WantedStates>>,
    reads: Attempts,
    /// Since when emissions wait for late blocks, Unix milliseconds.
    held_since_ms: Option<i64>,
    holds_counting: bool,
}

/// A file that cannot be read, and the days whose results it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostStates {
    pub table: MetricTableId,
    pub first: Day,
    pub last: Day,
    pub reason: String,
}

/// The stored form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClosedDaysSnapshot {
    tables: Vec<(MetricTableId, Vec<StateRun>)>,
    late: BTreeSet<BlockKey>,
    emptied: BTreeSet<BlockKey>,
    lost: BTreeMap<Arc<str>, LostStates>,
}

impl ClosedDaysSnapshot {
    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tables.iter().flat_map(|(_, runs)| file_names(runs))
    }

    pub fn seals(&self) -> impl Iterator<Item = (Arc<str>, Vec<u32>)> {
        self.tables.iter().flat_map(|(_, runs)| file_seals(runs))
    }
}

fn place(name: &BlockKey) -> BlockPlace {
    (name.day, name.key.clone())
}

impl ClosedDays {
    pub fn is_empty(&self) -> bool {
        self.tables.values().all(|tree| tree.runs().is_empty())
    }

    /// May a file have this block, or get it?
    pub fn has(&self, name: &BlockKey) -> bool {
        let Some(tree) = self.tables.get(&name.table) else { return false };
        let place = place(name);
        let is_written = |states: &Arc<BlockStates>| states.blocks.binary_search_by(|(it, _)| it.cmp(&place)).is_ok();
        tree.runs().iter().any(|run| run.find(&place).is_some()) || tree.writing().is_some_and(is_written)
    }

    /// May files have blocks of these days?
    pub fn has_days(&self, table: MetricTableId, days: &RangeInclusive<Day>) -> bool {
        let files = self.tables.get(&table).into_iter().flat_map(|tree| tree.runs()).flat_map(|run| &run.files);
        files.map(|file| file.days()).any(|ours| ours.start <= *days.end() && *days.start() < ours.end)
    }

    /// Of all files. A block that has left memory twice may count twice.
    pub fn rows(&self) -> u64 {
        self.tables.values().flat_map(|tree| tree.runs()).map(|run| run.rows()).sum()
    }

    /// About how many of them are of the days of these blocks.
    pub fn rows_of_the_days(&self, names: &BTreeSet<BlockKey>) -> u64 {
        let of_table = |table: MetricTableId, runs: &[StateRun]| {
            let days: BTreeSet<Day> = names.iter().filter(|name| name.table == table).map(|name| name.day).collect();
            runs.iter().flat_map(|run| &run.files).map(|file| file.rows_of(&days)).sum::<u64>()
        };
        self.tables.iter().map(|(table, tree)| of_table(*table, tree.runs())).sum()
    }

    /// A block changed. Gives whether it is whole. `are_ours`: this owner has written to all sinks, so they show nothing that
    /// it has not counted.
    pub fn changed(&mut self, changed: &ChangedBlock, are_ours: bool) -> bool {
        let ChangedBlock { name, is_new, is_empty, .. } = changed;
        if self.tables.is_empty() {
            return true;
        }
        self.closing.remove(name);
        let is_here = !is_new || self.emptied.contains(name);
        if self.late.contains(name) || !is_here && self.has(name) {
            // What came and went again has changed nothing, unless an earlier owner has shown what came.
            if !is_empty || !are_ours {
                self.late.insert(name.clone());
            }
            return false;
        }
        match *is_empty && self.has(name) {
            true => self.emptied.insert(name.clone()),
            false => self.emptied.remove(name),
        };
        true
    }

    // --- late blocks ---

    pub fn late(&self) -> &BTreeSet<BlockKey> {
        &self.late
    }

    /// Late blocks whose states can be read. The others are no more than lost files have.
    fn readable(&self) -> impl Iterator<Item = &BlockKey> {
        let pages = |name: &BlockKey| {
            let (runs, place) = (self.tables.get(&name.table).into_iter().flat_map(|tree| tree.runs()), place(name));
            runs.filter_map(|run| run.find(&place)).collect::<Vec<_>>()
        };
        let is_readable = move |name: &&BlockKey| {
            self.lost.is_empty() || !pages(name).iter().any(|page| self.lost.contains_key(&page.file))
        };
        self.late.iter().filter(is_readable)
    }

    /// Does a change wait for a state that can be read?
    fn is_waiting(&self) -> bool {
        self.has_waiting(1)
    }

    /// Do at least so many blocks?
    pub fn has_waiting(&self, blocks: usize) -> bool {
        self.readable().take(blocks).count() == blocks
    }

    pub fn are_reads_failing(&self) -> bool {
        self.reads.is_failing()
    }

    /// Must counting wait until late blocks were read?
    pub fn is_full(&self) -> bool {
        self.late.len() > MOST_LATE
    }

    /// Must the next emission wait for late blocks? Counting waits with it.
    pub fn hold_emission(&mut self, now_ms: i64) -> bool {
        self.held_since_ms = self.is_waiting().then(|| self.held_since_ms.unwrap_or(now_ms));
        let is_worth_it = |since_ms: i64| !self.reads.is_failing() && now_ms < since_ms + TIMEOUT_MS;
        self.holds_counting = self.held_since_ms.is_some_and(is_worth_it);
        self.holds_counting
    }

    pub fn holds_counting(&self) -> bool {
        self.holds_counting
    }

    /// The read of late blocks to begin now.
    pub fn next_read(&mut self, now_ms: i64) -> Option<Arc<WantedStates>> {
        if self.reading.is_some() || now_ms < self.reads.due_ms() {
            return None;
        }
        self.reading = self.wanted().map(Arc::new);
        self.reading.clone()
    }

    fn wanted(&self) -> Option<WantedStates> {
        let table = self.readable().next()?.table;
        let late = self.readable().take_while(|name| name.table == table).take(WANTED_BLOCKS);
        let blocks: BTreeSet<BlockPlace> = late.map(place).collect();
        let mut pages: Vec<StatePage> = Vec::new();
        for run in self.tables.get(&table).into_iter().flat_map(|tree| tree.runs().iter().rev()) {
            for page in blocks.iter().filter_map(|place| run.find(place)) {
                if pages.last() != Some(&page) {
                    pages.push(page);
                }
            }
        }
        Some(WantedStates { table, blocks, pages })
    }

    /// A read has ended. Gives the blocks that were still late: they are whole once their states are added.
    pub fn on_read(
        &mut self,
        now_ms: i64,
        wanted: &Arc<WantedStates>,
        error: Option<&FileError>,
        backoff: Backoff,
    ) -> BTreeSet<BlockKey> {
        let mut whole = BTreeSet::new();
        if self.reading.take_if(|reading| Arc::ptr_eq(reading, wanted)).is_none() {
            return whole;
        }
        match error {
            // Other blocks need other files.
            Some(FileError::Unreadable { name, .. }) if self.lost.contains_key(name) => {}
            Some(_) => self.reads.failed(now_ms, backoff),
            None => {
                self.reads.succeeded();
                let name = |(day, key): &BlockPlace| BlockKey { table: wanted.table, day: *day, key: key.clone() };
                whole.extend(wanted.blocks.iter().map(name).filter(|name| self.late.remove(name)));
            }
        }
        self.holds_counting &= self.is_waiting();
        whole
    }

    /// The store works again, or has a file again.
    pub fn retry_now(&mut self) {
        self.reads.retry_now();
        self.tables.values_mut().for_each(RunTree::retry_now);
    }

    /// What answers lack because states are not read yet, or cannot be.
    pub fn missing(&self, catalog: &Catalog) -> Vec<Doubt> {
        let mut missing = Vec::new();
        for table in catalog.metric_tables().iter().filter(|_| !self.late.is_empty() || !self.lost.is_empty()) {
            let of_days = |first: Day, last: Day, code| {
                let ms = |day| catalog.calendar().day_start(day).div_euclid(1_000);
                Doubt::new(code, &table.name).during((ms(first), ms(table.window.next_first_day(last))))
            };
            let late = || self.late.iter().filter(|name| name.table == table.id);
            if let Some((first, last)) = late().map(|name| name.day).min().zip(late().map(|name| name.day).max()) {
                let keys: BTreeSet<&Key> = late().map(|name| &name.key).collect();
                missing.push(of_days(first, last, DoubtCode::LateChangesWait).only_of(keys));
            }
            for (name, lost) in self.lost.iter().filter(|(_, lost)| lost.table == table.id) {
                let doubt = of_days(lost.first, lost.last, DoubtCode::ResultsFileLost);
                missing.push(doubt.with_detail(name).with_detail(&lost.reason));
            }
        }
        missing
    }

    /// These blocks are not to be kept.
    pub fn forget_late(&mut self, removed: &BTreeSet<BlockKey>) {
        self.late.retain(|name| !removed.contains(name));
    }

    // --- files ---

    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tables.values().flat_map(|tree| file_names(tree.runs()))
    }

    pub fn is_closing(&self) -> bool {
        self.tables.values().any(|tree| tree.writing().is_some())
    }

    /// Blocks of which nothing is left, as files have to learn.
    pub fn emptied(&self) -> &BTreeSet<BlockKey> {
        &self.emptied
    }

    /// Runs to make now. `closed`: blocks that are to leave memory.
    pub fn jobs(
        &mut self,
        now_ms: i64,
        closed: Option<BlockStates>,
        (catalog, names): (&Catalog, &mut FileNames),
        deleted_keys: &Arc<BTreeSet<Key>>,
    ) -> Vec<StateRunJob> {
        if let Some(states) = &closed {
            let name =
                |((day, key), _): &(BlockPlace, u32)| BlockKey { table: states.table, day: *day, key: key.clone() };
            self.closing = states.blocks.iter().map(name).collect();
            self.tables.entry(states.table).or_default();
        }
        let (mut closed, mut jobs) = (closed.map(Arc::new), Vec::new());
        for table in catalog.metric_tables() {
            if let Some(tree) = self.tables.get_mut(&table.id) {
                let new = closed.take_if(|states| states.table == table.id);
                jobs.extend(tree.jobs(now_ms, new, (&table.name, names), deleted_keys));
            }
        }
        jobs
    }

    /// When there may be something to do without new blocks, Unix milliseconds.
    pub fn wake_ms(&self, deleted_keys: usize) -> Option<i64> {
        let read_ms = (self.reading.is_none() && self.is_waiting()).then(|| self.reads.due_ms());
        let timeout_ms = self.held_since_ms.filter(|_| self.holds_counting).map(|since_ms| since_ms + TIMEOUT_MS);
        self.tables.values().filter_map(|tree| tree.wake_ms(deleted_keys)).chain(read_ms).chain(timeout_ms).min()
    }

    /// A run was made. Gives files that are not needed any more, and blocks that may leave memory.
    pub fn on_made(
        &mut self,
        now_ms: i64,
        name: &str,
        result: Result<StateRun, FileError>,
        backoff: Backoff,
    ) -> (Vec<Arc<str>>, BTreeSet<BlockKey>) {
        let Some(tree) = self.tables.values_mut().find(|tree| tree.is_making(name)) else {
            // Its table was cleared meanwhile.
            let files = result.into_iter().flat_map(|run| run.files);
            return (files.map(|file| file.name.clone()).collect(), BTreeSet::new());
        };
        let was_closing = tree.writing().is_some();
        let unneeded = tree.on_made(now_ms, name, result, backoff);
        let is_closed = was_closing && tree.writing().is_none();
        (unneeded, if is_closed { std::mem::take(&mut self.closing) } else { BTreeSet::new() })
    }

    /// These blocks have left memory.
    pub fn closed(&mut self, names: &BTreeSet<BlockKey>) {
        self.emptied.retain(|name| !names.contains(name));
    }

    pub fn file(&self, name: &str) -> Option<&Arc<StateFile>> {
        self.tables.values().find_map(|tree| tree.file(name))
    }

    /// Changes of this file's blocks wait until the store has it again.
    pub fn cannot_read(&mut self, name: &str, reason: &str) {
        if let Some(file) = self.file(name).cloned() {
            let (days, reason) = (file.days(), reason.to_owned());
            let lost = LostStates { table: file.table, first: days.start, last: days.end - 1, reason };
            self.lost.insert(file.name.clone(), lost);
        }
    }

    /// The store has this file again. False: it is none of those that were missed here.
    pub fn can_read(&mut self, name: &str) -> bool {
        self.lost.remove(name).is_some()
    }

    /// By name.
    pub fn lost(&self) -> &BTreeMap<Arc<str>, LostStates> {
        &self.lost
    }

    /// Is nothing of so many deleted keys in runs, or on its way there?
    pub fn has_erased(&self, deleted_keys: usize) -> bool {
        self.tables.values().all(|tree| tree.has_erased(deleted_keys))
    }

    /// It is not known of which deleted keys runs have something.
    pub fn doubt_erasure(&mut self) {
        self.tables.values_mut().for_each(RunTree::doubt_erasure);
    }

    /// All rows of these tables come again. Gives their files.
    pub fn clear(&mut self, tables: &[MetricTableId]) -> Vec<Arc<str>> {
        for names in [&mut self.late, &mut self.emptied, &mut self.closing] {
            names.retain(|name| !tables.contains(&name.table));
        }
        self.lost.retain(|_, lost| !tables.contains(&lost.table));
        let trees = tables.iter().filter_map(|table| self.tables.remove(table));
        trees.flat_map(|tree| file_names(tree.runs()).cloned().collect::<Vec<_>>()).collect()
    }

    // --- splits ---

    /// Of what is in memory. All files are made anew.
    pub fn keep_share(&mut self, share: KeyShare) {
        [&mut self.late, &mut self.emptied].into_iter().for_each(|names| names.retain(|name| share.has(&name.key)));
        self.lost.clear();
    }

    pub fn runs_mut(&mut self, table: MetricTableId) -> Option<&mut Vec<StateRun>> {
        self.tables.get_mut(&table).map(RunTree::runs_mut)
    }

    // --- all blocks ---

    /// The closed days of each table, if a cache needs more than `bytes` for all blocks. Otherwise nothing.
    pub fn days_if_above(&self, bytes: usize) -> OmittedDays {
        let rows: u64 = self.tables.values().flat_map(|tree| tree.runs()).map(StateRun::rows).sum();
        let end = |runs: &[StateRun]| runs.iter().flat_map(|run| &run.files).map(|file| file.days().end).max();
        let tables = self.tables.iter().filter(|_| rows * CACHED_ROW_BYTES > bytes as u64);
        tables.filter_map(|(table, tree)| Some((*table, end(tree.runs())?))).collect()
    }

    /// Reads all blocks.
    pub fn reader(&self) -> StateReader {
        self.reader_without(&OmittedDays::default())
    }

    /// Blocks of these days may come, too, but not in their latest state.
    pub fn reader_without(&self, omitted: &OmittedDays) -> StateReader {
        self.reader_of(|table, _, days| *days.end() >= omitted.first_written(table))
    }

    fn reader_of(&self, is_wanted: impl Fn(MetricTableId, &StateRun, &RangeInclusive<Day>) -> bool) -> StateReader {
        let merge = |(table, tree): (&MetricTableId, &RunTree<StateFile, _>)| {
            let pages = |run: &StateRun| -> VecDeque<StatePage> {
                let files = run.files.iter().filter(|file| !self.lost.contains_key(&file.name));
                files
                    .flat_map(|file| file.pages())
                    .filter(|(_, days)| is_wanted(*table, run, days))
                    .map(|(page, _)| page)
                    .collect()
            };
            let runs: Vec<_> = tree.runs().iter().map(pages).filter(|pages| !pages.is_empty()).collect();
            (!runs.is_empty()).then(|| StateMerge::new(*table, runs.into_iter()))
        };
        StateReader(self.tables.iter().filter_map(merge).collect())
    }

    /// Reads the blocks that may have something that is not kept any more.
    pub fn reader_of_removed(&self, removals: &Removals) -> StateReader {
        let deleted_keys = removals.keys().len();
        self.reader_of(|table, run, days| {
            (run.deleted_keys as usize) < deleted_keys
                || removals.first_day(table).is_some_and(|first| *days.start() < first)
        })
    }

    /// Sinks know that these days are not kept any more. Gives files that have nothing else.
    pub fn forget_removed(&mut self, removals: &Removals) -> Vec<Arc<str>> {
        let mut unneeded = Vec::new();
        for (table, tree) in &mut self.tables {
            let Some(first) = removals.first_day(*table) else { continue };
            for run in tree.runs_mut() {
                let is_left =
                    |file: &mut Arc<StateFile>| file.days().start >= first || Arc::make_mut(file).forget_before(first);
                unneeded.extend(run.files.extract_if(.., |file| !is_left(file)).map(|file| file.name.clone()));
            }
        }
        self.lost.retain(|name, _| !unneeded.contains(name));
        unneeded
    }

    pub fn bytes(&self) -> usize {
        let trees = || self.tables.values();
        let files = trees().flat_map(|tree| tree.runs()).flat_map(|run| &run.files).map(|file| file.memory());
        let writing = trees().filter_map(|tree| tree.writing()).map(|states| states.rows.get_array_memory_size());
        files.chain(writing).sum::<usize>() + (self.late.len() + self.emptied.len()) * size_of::<BlockKey>() * 2
    }

    pub fn snapshot(&self) -> ClosedDaysSnapshot {
        ClosedDaysSnapshot {
            tables: self.tables.iter().map(|(table, tree)| (*table, tree.runs().to_vec())).collect(),
            late: self.late.clone(),
            emptied: self.emptied.clone(),
            lost: self.lost.clone(),
        }
    }

    /// Gives also the files of tables that are not defined any more.
    pub fn restore(catalog: &Catalog, snapshot: ClosedDaysSnapshot) -> (Self, Vec<Arc<str>>) {
        let ClosedDaysSnapshot { tables, late, emptied, lost } = snapshot;
        let tables = tables.into_iter().map(|(table, runs)| (table, RunTree::new(runs))).collect();
        let mut closed = Self { tables, late, emptied, lost, ..Self::default() };
        let gone: Vec<MetricTableId> =
            closed.tables.keys().filter(|table| !catalog.is_in_force(**table)).copied().collect();
        let files = closed.clear(&gone);
        (closed, files)
    }
}
