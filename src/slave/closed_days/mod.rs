//! Blocks whose days are over, and which are not in memory any more: their states are in files. Pure.
//!
//! A change to such a block is counted at once, in an empty one. That block is *late*: it goes to no sink before its state was read and
//! added to it.
//!
//! Invariant: a block in memory is whole, unless it is late. The latest file that has a block has its state as of when it left memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::file_names::FileNames;
use super::fold::ChangedBlock;
use super::fold::removals::Removals;
use super::run_tree::{RunOutcome, RunTree};
use crate::model::block::{BlockKey, Day, MetricTableId};
use crate::model::catalog::Catalog;
use crate::model::id::Key;
use crate::runtime::backoff::Backoff;
use crate::tiers::archive::ArchiveError;
use crate::tiers::block_states::state_file::{StateFile, StatePage};
use crate::tiers::block_states::state_merge::StateMerge;
use crate::tiers::block_states::states::BlockStates;
use crate::tiers::block_states::{StateReader, StateRun, StateRunJob, WantedStates};
use crate::tiers::cold::BlockPlace;
use crate::tiers::file_run::file_names;

/// Late blocks that are read at once.
const WANTED_BLOCKS: usize = 256;
/// While the store is away, so many blocks may be late. Then counting waits.
const MOST_LATE: usize = 8_192;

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

fn place(name: &BlockKey) -> BlockPlace {
    (name.day, name.key.clone())
}

impl ClosedDays {
    pub fn is_empty(&self) -> bool {
        self.tables.values().all(|tree| tree.runs().is_empty())
    }

    /// May a file have this block, or get it?
    fn has(&self, name: &BlockKey) -> bool {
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

    /// A block changed. Gives its name if it is whole. `are_ours`: this owner has written to all sinks, so they show nothing that
    /// it has not counted.
    pub fn changed(&mut self, changed: ChangedBlock, are_ours: bool) -> Option<BlockKey> {
        let ChangedBlock { name, is_new, is_empty } = changed;
        if self.tables.is_empty() {
            return Some(name);
        }
        self.closing.remove(&name);
        let is_here = !is_new || self.emptied.contains(&name);
        if self.late.contains(&name) || !is_here && self.has(&name) {
            // What came and went again has changed nothing, unless an earlier owner has shown what came.
            if !is_empty || !are_ours {
                self.late.insert(name);
            }
            return None;
        }
        match is_empty && self.has(&name) {
            true => self.emptied.insert(name.clone()),
            false => self.emptied.remove(&name),
        };
        Some(name)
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
    pub fn is_waiting(&self) -> bool {
        self.readable().next().is_some()
    }

    /// Must counting wait until late blocks were read?
    pub fn is_full(&self) -> bool {
        self.late.len() > MOST_LATE && self.readable().nth(MOST_LATE).is_some()
    }

    /// Late blocks to read now.
    pub fn wanted(&self) -> Option<WantedStates> {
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

    /// The states of these blocks were read. Gives those that were still late: they are whole once their states are added.
    pub fn read(&mut self, wanted: &WantedStates) -> BTreeSet<BlockKey> {
        let name = |(day, key): &BlockPlace| BlockKey { table: wanted.table, day: *day, key: key.clone() };
        wanted.blocks.iter().map(name).filter(|name| self.late.remove(name)).collect()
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

    /// When there may be a job without new blocks, Unix milliseconds.
    pub fn wake_ms(&self, deleted_keys: usize) -> Option<i64> {
        self.tables.values().filter_map(|tree| tree.wake_ms(deleted_keys)).min()
    }

    /// A run was made. Gives files that are not needed any more, and blocks that may leave memory.
    pub fn on_made(
        &mut self,
        now_ms: i64,
        name: &str,
        result: Result<StateRun, ArchiveError>,
        backoff: Backoff,
    ) -> (Vec<Arc<str>>, BTreeSet<BlockKey>) {
        let Some((table, tree)) = self.tables.iter_mut().find(|(_, tree)| tree.is_making(name)) else {
            // Its table was cleared meanwhile.
            let files = result.into_iter().flat_map(|run| run.files);
            return (files.map(|file| file.name.clone()).collect(), BTreeSet::new());
        };
        let (table, was_closing) = (*table, tree.writing().is_some());
        match tree.on_made(now_ms, name, result, backoff) {
            RunOutcome::Made { unneeded } => {
                let is_closed = was_closing && self.tables[&table].writing().is_none();
                let closed = if is_closed { std::mem::take(&mut self.closing) } else { BTreeSet::new() };
                (unneeded, closed)
            }
            RunOutcome::Failed => Default::default(),
            RunOutcome::Lost { name, reason } => {
                self.lose(&name, &reason);
                Default::default()
            }
        }
    }

    /// These blocks have left memory.
    pub fn closed(&mut self, names: &BTreeSet<BlockKey>) {
        self.emptied.retain(|name| !names.contains(name));
    }

    /// A file cannot be read. Changes of its blocks wait until the store has it again.
    pub fn lose(&mut self, name: &str, reason: &str) {
        for (table, tree) in &mut self.tables {
            let file = tree.runs().iter().flat_map(|run| &run.files).find(|file| *file.name == *name);
            if let Some(file) = file {
                let (days, reason) = (file.days(), reason.to_owned());
                let lost = LostStates { table: *table, first: days.start, last: days.end - 1, reason };
                self.lost.insert(file.name.clone(), lost);
                tree.stop_merging();
            }
        }
    }

    /// By name.
    pub fn lost(&self) -> &BTreeMap<Arc<str>, LostStates> {
        &self.lost
    }

    /// Reads a part of a lost file, to see whether the store has it again.
    pub fn probe(&self) -> Option<WantedStates> {
        let (name, LostStates { table, .. }) = self.lost.first_key_value()?;
        let files = self.tables.get(table)?.runs().iter().flat_map(|run| &run.files);
        let (page, _) = files.filter(|file| file.name == *name).flat_map(|file| file.pages()).next()?;
        Some(WantedStates { table: *table, blocks: BTreeSet::new(), pages: vec![page] })
    }

    /// The store has this file again.
    pub fn found_again(&mut self, name: &str) {
        let Some(LostStates { table, .. }) = self.lost.remove(name) else { return };
        let is_whole = self.lost.values().all(|lost| lost.table != table);
        if let Some(tree) = self.tables.get_mut(&table).filter(|_| is_whole) {
            tree.resume_merging();
        }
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

    // --- all blocks ---

    /// Reads all blocks.
    pub fn reader(&self) -> StateReader {
        self.reader_of(|_, _, _| true)
    }

    fn reader_of(&self, is_wanted: impl Fn(MetricTableId, &StateRun, Day) -> bool) -> StateReader {
        let merge = |(table, tree): (&MetricTableId, &RunTree<StateFile, _>)| {
            let pages = |run: &StateRun| -> VecDeque<StatePage> {
                let files = run.files.iter().filter(|file| !self.lost.contains_key(&file.name));
                files
                    .flat_map(|file| file.pages())
                    .filter(|(_, last)| is_wanted(*table, run, *last))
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
        self.reader_of(|table, run, last| {
            (run.deleted_keys as usize) < deleted_keys || removals.first_day(table).is_some_and(|first| last < first)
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
        let mut tables: BTreeMap<_, _> = tables.into_iter().map(|(table, runs)| (table, RunTree::new(runs))).collect();
        for LostStates { table, .. } in lost.values() {
            tables.get_mut(table).into_iter().for_each(RunTree::stop_merging);
        }
        let mut closed = Self { tables, late, emptied, closing: BTreeSet::new(), lost };
        let gone: Vec<MetricTableId> =
            closed.tables.keys().filter(|table| !catalog.is_in_force(**table)).copied().collect();
        let files = closed.clear(&gone);
        (closed, files)
    }
}
