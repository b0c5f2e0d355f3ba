//! The fold: aggregates weighted rows into every metric of their table. Pure, and the hot loop of the system.
//!
//! Rows are filtered. Each group gets a number (`groups`), and each group in a window a slot (`metric_rows`). Then each aggregate state
//! adds its column in a tight loop over the slots.
//!
//! Invariant: the state is the sum over all weighted rows, in whatever order they came.

mod block_states;
mod block_table;
mod changed_slots;
pub mod counting;
mod encoding;
pub mod extremes;
pub mod groups;
mod metric_fold;
pub mod metric_rows;
pub mod other_times;
pub mod plan;
pub mod removals;
mod slot_order;
pub mod states;
pub mod string_interner;
pub mod uncomputed;
pub mod zone_ledger;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use holdfast_model::aggregate::AggregateStates;
use holdfast_model::block::{BlockKey, Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_model::patch::RowChanges;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_tiers::SinkQuery;
use serde::{Deserialize, Serialize};

use groups::GroupNumbersSnapshot;
use metric_fold::{MetricFold, Scratch, WindowFold, WindowSnapshot};
use metric_rows::SettledBlock;
use removals::Removals;
use uncomputed::UncomputedRows;
use zone_ledger::ZoneLedger;

/// The state of all metrics of one partition.
#[derive(Debug)]
pub struct Fold {
    calendar: Calendar,
    metrics: Vec<MetricFold>,
    /// The indexes of metric and window, by metric table.
    windows: HashMap<MetricTableId, (usize, usize)>,
    pub removals: Removals,
    pub uncomputed: UncomputedRows,
    pub zones: ZoneLedger,
    /// The tables whose other times `zones` remembers.
    watched_tables: Vec<Arc<str>>,
    scratch: Scratch,
}

/// A block that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedBlock {
    pub name: BlockKey,
    /// It was not here before.
    pub is_new: bool,
    /// Nothing is left of it.
    pub is_empty: bool,
    /// All rows that changed. `None`: any may have.
    pub rows: Option<RowChanges>,
}

/// The stored form: for each metric its groups, and for each of its windows slots and aggregate states.
#[derive(Serialize, Deserialize)]
pub struct FoldSnapshot<'a>(Vec<(GroupNumbersSnapshot, Vec<WindowSnapshot<'a>>)>);

impl Fold {
    pub fn new(catalog: &Catalog) -> Self {
        let calendar = catalog.calendar().clone();
        let tables: Vec<_> = catalog.counted_tables().cloned().collect();
        let metrics: Vec<_> = (tables.chunk_by(|one, next| Arc::ptr_eq(&one.metric, &next.metric)))
            .map(|tables| MetricFold::new(tables[0].metric.clone(), tables.iter().cloned(), &calendar))
            .collect();
        let mut windows = HashMap::new();
        for (metric, fold) in metrics.iter().enumerate() {
            windows.extend(fold.windows.iter().enumerate().map(|(window, fold)| (fold.table.id, (metric, window))));
        }
        let (removals, uncomputed, zones, scratch) = Default::default();
        let watched_tables = other_times::watched_tables(catalog);
        Self { calendar, metrics, windows, removals, uncomputed, zones, watched_tables, scratch }
    }

    /// Frees all that the metric with this table has; gives its tables. A stopped metric counts nothing, and snapshots leave it out.
    pub fn reset(&mut self, table: MetricTableId, is_stopped: bool) -> Vec<MetricTableId> {
        let Some(fold) = self.windows.get(&table).map(|(metric, _)| &mut self.metrics[*metric]) else {
            return Vec::new();
        };
        let tables = fold.windows.iter().map(|window| window.table.clone());
        *fold = MetricFold { is_stopped, ..MetricFold::new(fold.metric.clone(), tables, &self.calendar) };
        let tables: Vec<MetricTableId> = fold.tables().collect();
        self.uncomputed.clear(&tables);
        self.zones.clear(&tables);
        tables
    }

    pub fn note_other_times(&mut self, table: &Table, rows: &RecordBatch) {
        if self.watched_tables.contains(&table.name) {
            self.zones.other_times.note(table, rows, &self.calendar);
        }
    }

    pub fn calendar(&self) -> &Calendar {
        &self.calendar
    }

    pub fn is_stopped(&self, table: MetricTableId) -> bool {
        self.windows.get(&table).is_some_and(|(metric, _)| self.metrics[*metric].is_stopped)
    }

    fn running(&self) -> impl Iterator<Item = &MetricFold> {
        self.metrics.iter().filter(|fold| !fold.is_stopped)
    }

    /// Takes back everything that was counted of `table`; gives its metric tables.
    pub fn clear(&mut self, table: &str) -> Vec<MetricTableId> {
        let mut cleared = Vec::new();
        for fold in self.metrics.iter_mut().filter(|fold| *fold.metric.table.name == *table) {
            let states = fold.plan.new_states();
            for window in &mut fold.windows {
                window.rows.clear();
                window.states.clone_from(&states);
                window.states.iter_mut().for_each(|state| state.grow(window.rows.capacity()));
                cleared.push(window.table.id);
            }
        }
        self.uncomputed.clear(&cleared);
        self.zones.clear(&cleared);
        cleared
    }

    /// Takes away what is not to be kept on this day. False: there is nothing of it.
    pub fn remove(&mut self, today: impl Into<Option<Day>>, keys: &Arc<BTreeSet<Key>>) -> bool {
        let tables = self.metrics.iter().flat_map(|fold| &fold.windows).map(|window| &*window.table);
        if !self.removals.set(today.into(), keys, tables) {
            return false;
        }
        self.uncomputed.retain(|table, day, key| !self.removals.remove(table, day, key));
        let mut found = false;
        for window in self.metrics.iter_mut().flat_map(|fold| &mut fold.windows) {
            let (table, removals) = (window.table.id, &self.removals);
            found |= window.rows.mark(|day, key| removals.includes(table, day, key));
        }
        found
    }

    /// The next `settle` names all blocks of this table.
    pub fn mark_changed(&mut self, table: MetricTableId) {
        if let Some(&(metric, window)) = self.windows.get(&table) {
            self.metrics[metric].windows[window].rows.mark(|_, _| true);
        }
    }

    /// Names the blocks that changed since the last call, and frees what became empty.
    pub fn settle(&mut self) -> Vec<ChangedBlock> {
        self.settle_with_rows(usize::MAX)
    }

    /// As `settle`. For blocks of `patch_rows` rows or more, the next call also gives the rows that changed.
    pub fn settle_with_rows(&mut self, patch_rows: usize) -> Vec<ChangedBlock> {
        let mut changed = Vec::new();
        for fold in &mut self.metrics {
            for window in 0..fold.windows.len() {
                if !self.removals.is_empty() {
                    let WindowFold { table, rows, states, .. } = &mut fold.windows[window];
                    let emptied = rows.empty(|day, key| self.removals.remove(table.id, day, key));
                    emptied.iter().for_each(|slot| states.iter_mut().for_each(|state| state.clear(*slot)));
                }
                // Before deleted rows lose their groups.
                let changed_rows = fold.changed_rows(window);
                let WindowFold { table, rows, states, large, .. } = &mut fold.windows[window];
                changed.reserve(changed_rows.len());
                let vacant = |slot| states.iter().all(|state| state.is_vacant(slot));
                for (block, rows) in rows.settle(&mut fold.groups, patch_rows, vacant).into_iter().zip(changed_rows) {
                    large.forget(&block.place);
                    let SettledBlock { place: (day, key), is_new, is_empty } = block;
                    changed.push(ChangedBlock { name: BlockKey { table: table.id, day, key }, is_new, is_empty, rows });
                }
            }
        }
        changed
    }

    /// The names of all blocks.
    pub fn blocks(&self) -> impl Iterator<Item = BlockKey> {
        self.metrics.iter().flat_map(|fold| &fold.windows).flat_map(|window| {
            let table = window.table.id;
            window.rows.names().map(move |(day, key)| BlockKey { table, day: *day, key: key.clone() })
        })
    }

    /// The names of the blocks that a query needs, sorted.
    pub fn find(&self, query: &SinkQuery) -> Vec<BlockKey> {
        let Some(&(metric, window)) = self.windows.get(&query.table) else { return Vec::new() };
        let keys = query.keys.clone().map(|mut keys| {
            keys.sort_unstable();
            keys.dedup();
            keys
        });
        let found = self.metrics[metric].windows[window].rows.find(&query.days, keys.as_deref());
        let name = |(day, key)| BlockKey { table: query.table, day, key };
        let mut names: Vec<_> = found.into_iter().map(name).collect();
        names.sort_unstable();
        names
    }

    /// The rows of blocks as sinks hold them; `None` for a block without rows. Fastest if names of one table stand
    /// together.
    pub fn encode<'a>(&mut self, names: impl IntoIterator<Item = &'a BlockKey>) -> Vec<Option<Bytes>> {
        let mut encoded = Vec::new();
        let mut names = names.into_iter().peekable();
        while let Some(first) = names.peek() {
            let table = first.table;
            let run = std::iter::from_fn(|| names.next_if(|name| name.table == table));
            match self.windows.get(&table) {
                Some(&(metric, window)) => self.metrics[metric].encode(window, run, &mut encoded),
                None => encoded.extend(run.map(|_| None)),
            }
        }
        encoded
    }

    /// Groups of all metrics.
    pub fn groups(&self) -> usize {
        self.metrics.iter().map(|fold| fold.groups.len()).sum()
    }

    pub fn block_count(&self) -> usize {
        self.metrics.iter().flat_map(|fold| &fold.windows).map(|window| window.rows.blocks()).sum()
    }

    pub fn block_count_of(&self, table: MetricTableId) -> usize {
        self.windows.get(&table).map_or(0, |&(metric, window)| self.metrics[metric].windows[window].rows.blocks())
    }

    /// Rows of all metric tables.
    pub fn rows(&self) -> usize {
        self.metrics.iter().flat_map(|fold| &fold.windows).map(|window| window.rows.len()).sum()
    }

    /// An estimate of the memory held.
    pub fn bytes(&self) -> usize {
        self.metric_bytes().map(|(_, bytes)| bytes).sum()
    }

    /// The same for each metric, which its first table stands for.
    pub fn metric_bytes(&self) -> impl Iterator<Item = (MetricTableId, usize)> {
        let window = |fold: &WindowFold| {
            let states = fold.states.iter().map(AggregateStates::bytes).sum::<usize>();
            fold.rows.bytes() + fold.large.bytes() + states + self.uncomputed.bytes(fold.table.id)
        };
        self.running().filter_map(move |fold| {
            Some((fold.tables().next()?, fold.groups.bytes() + fold.windows.iter().map(window).sum::<usize>()))
        })
    }

    pub fn snapshot(&self) -> FoldSnapshot<'_> {
        let metrics = self.running().map(|fold| {
            let windows = fold.windows.iter().map(|window| (window.rows.snapshot(), window.states[..].into()));
            (fold.groups.snapshot(), windows.collect())
        });
        FoldSnapshot(metrics.collect())
    }

    /// The metric tables of each metric, in the order of the stored form.
    pub fn tables(&self) -> Vec<Vec<MetricTableId>> {
        self.running().map(|fold| fold.tables().collect()).collect()
    }

    /// `tables`: those of the snapshot; `gone`: those that do not go on. Gives also the ones that it does not have. `None`: its parts do not fit together.
    pub fn restore(
        catalog: &Catalog,
        snapshot: FoldSnapshot<'_>,
        tables: &[Vec<MetricTableId>],
        gone: &[MetricTableId],
    ) -> Option<(Self, Vec<MetricTableId>)> {
        let (mut fold, mut new) = (Self::new(catalog), Vec::new());
        if snapshot.0.len() != tables.len() {
            return None;
        }
        let mut saved: Vec<_> = tables.iter().zip(snapshot.0).collect();
        saved.retain(|(tables, _)| !tables.iter().all(|table| gone.contains(table)));
        for metric in &mut fold.metrics {
            let is_here = |table: &MetricTableId| metric.windows.iter().any(|window| window.table.id == *table);
            match saved.iter().position(|(tables, _)| tables.iter().any(is_here)) {
                Some(found) => new.extend(metric.restore(saved.swap_remove(found), &fold.calendar)?),
                None => new.extend(metric.windows.iter().map(|window| window.table.id)),
            }
        }
        Some((fold, new))
    }
}

#[cfg(test)]
mod tests;
