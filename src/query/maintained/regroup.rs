//! A group or a window of a maintained view. The executor computes each touched key twice: after its change, less before. Pure.
//!
//! Invariant: a key's result depends only on its rows, which come in the order of their bytes. So "before" repeats what was passed on
//! earlier, even where a window's order leaves ties.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Result, ensure};
use arrow::array::{AsArray, Int64Array, new_null_array};
use arrow::datatypes::Int64Type;
use holdfast_model::collation::Collation;
use holdfast_model::expr::sort_keys;
use holdfast_tiers::join_index::entry::EntryList;

use super::dataflow::Outlet;
use super::flow::ChangeFlow;
use super::isolation::{ChangeMark, FlowingRows, Isolated, added_currencies};
use super::keyed_rows::{DecodedEntries, KeyedRows, NullKeys, after, by_slot};
use crate::QueryError;
use crate::note::NoteKind;
use crate::relational::columns::{ColumnNumber, ColumnSet};
use crate::relational::plan::{GroupBy, WindowBy};
use crate::relational::run::aggregation::Aggregation;
use crate::relational::run::batch::{BATCH_ROWS, LazyBatch};
use crate::relational::run::window;
use crate::relational::run::workspace::{CollectedRows, Workspace};

/// Each change costs all rows of its key.
const MOST_KEY_ROWS: i64 = 100_000;

pub enum Regrouping {
    /// With one set of keys.
    Group(GroupBy),
    Window(WindowBy),
}

impl Regrouping {
    pub fn keys(&self) -> Vec<(ColumnNumber, Collation)> {
        let (keys, collations) = match self {
            Self::Group(group) => (&group.sets[0], &group.collations),
            Self::Window(window) => (&window.partition, &window.collations),
        };
        keys.iter().map(|key| (*key, collations.get(key).copied().unwrap_or(Collation::Bytes))).collect()
    }
}

pub struct Regroup {
    pub rows: KeyedRows,
    keys: Vec<(ColumnNumber, Collation)>,
    /// It has `version` among its keys, so one run computes many keys, before and after.
    regrouping: Regrouping,
    version: ColumnNumber,
    /// With `version`.
    outputs: ColumnSet,
}

/// The rows of one key, before or after its change.
struct KeyVersion {
    rows: Range<u32>,
    weight: i64,
}

#[derive(Default)]
struct KeyVersions {
    /// A row stands here as often as its weight says.
    rows: EntryList,
    list: Vec<KeyVersion>,
}

impl KeyVersions {
    /// Retractions whose rows have yet to come count for nothing.
    fn add(&mut self, entries: &EntryList, weight: i64) -> Result<()> {
        let count: i64 = entries.iter().map(|entry| i64::from(entry.weight.max(0))).sum();
        ensure!(
            count <= MOST_KEY_ROWS,
            "one key of a group or a window has more than {MOST_KEY_ROWS} rows, as a guest's account may. Leave that key \
             out, or use a finer one, and a metric for the rest"
        );
        let start = self.rows.len() as u32;
        entries.iter().for_each(|entry| (0..entry.weight).for_each(|_| self.rows.push(entry)));
        self.list.extend((count > 0).then(|| KeyVersion { rows: start..self.rows.len() as u32, weight }));
        Ok(())
    }

    fn rows_of(&self, versions: &[u32]) -> Vec<u32> {
        versions.iter().flat_map(|version| self.list[*version as usize].rows.clone()).collect()
    }
}

impl Regroup {
    pub fn new(mut regrouping: Regrouping, rows: KeyedRows, version: ColumnNumber, mut outputs: ColumnSet) -> Self {
        let keys = regrouping.keys();
        match &mut regrouping {
            Regrouping::Group(group) => group.sets[0].insert(0, version),
            Regrouping::Window(window) => window.partition = vec![version],
        }
        outputs.insert(version);
        Self { rows, keys, regrouping, version, outputs }
    }

    pub(super) fn push(&self, flow: &mut ChangeFlow<'_>, mut changes: FlowingRows, outlet: Outlet) -> Result<()> {
        let budget = flow.isolator.work.budget;
        let mut keys = Vec::new();
        for (key, collation) in &self.keys {
            keys.push(sort_keys(&changes.rows.column(*key, budget)?, *collation)?);
        }
        let changed = self.rows.entries(&mut changes, &keys, NullKeys::AreEqual, flow.left_out, budget)?;
        let ([mut before, mut now], mut versions) = (<[EntryList; 2]>::default(), KeyVersions::default());
        for (slot, places) in by_slot(&changed) {
            flow.store.find(self.rows.index, slot, &mut before)?;
            after(&before, &changed, places, &mut now);
            versions.add(&before, -1)?;
            versions.add(&now, 1)?;
            if versions.rows.len() >= BATCH_ROWS {
                self.pass(flow, std::mem::take(&mut versions), outlet)?;
            }
        }
        self.pass(flow, versions, outlet)?;
        flow.store.add(self.rows.index, &changed)
    }

    fn pass(&self, flow: &mut ChangeFlow<'_>, versions: KeyVersions, outlet: Outlet) -> Result<()> {
        if versions.list.is_empty() {
            return Ok(());
        }
        let work = flow.isolator.work;
        let DecodedEntries { mut rows, are_tainted } = self.rows.decode(&versions.rows)?;
        let numbers =
            versions.list.iter().zip(0..).flat_map(|(version, number)| version.rows.clone().map(move |_| number));
        rows.add(self.version, Arc::new(Int64Array::from_iter_values(numbers)));
        let is_clean =
            |number: &u32| versions.list[*number as usize].rows.clone().all(|row| !are_tainted.value(row as usize));
        let (clean, mut unknown): (Vec<u32>, Vec<u32>) = (0..versions.list.len() as u32).partition(is_clean);
        let Isolated { mut parts, failed } =
            flow.isolator.isolate(&clean, |some| self.computed(work, rows.take(versions.rows_of(some))))?;
        let known_rows: usize = parts.iter().map(LazyBatch::len).sum();
        unknown.extend(failed);
        if !unknown.is_empty() {
            parts.push(self.unknown(work, &rows, &versions, &unknown)?);
        }
        let mut rows = work.concatenated(parts, &self.outputs)?.rows;
        let numbers = rows.column(self.version, work.budget)?;
        let mark = |(row, number): (usize, &i64)| ChangeMark {
            weight: versions.list[*number as usize].weight,
            is_tainted: row >= known_rows,
        };
        let marks = numbers.as_primitive::<Int64Type>().values().iter().enumerate().map(mark).collect();
        flow.push(outlet, FlowingRows { rows, marks })
    }

    fn computed(&self, work: Workspace<'_>, rows: LazyBatch) -> Result<LazyBatch, QueryError> {
        let mut notes = Vec::new();
        let result = match &self.regrouping {
            Regrouping::Group(group) => {
                let mut groups = Aggregation::new(work, &group.sets[0], &group.collations, &group.calls);
                groups.for_all(&rows, Aggregation::add)?;
                groups.finish(&mut notes)?
            }
            Regrouping::Window(window) => {
                window::apply(work, CollectedRows { rows, held: work.budget.nothing() }, window, &mut notes)?
            }
        };
        if notes.iter().any(|note| note.kind == NoteKind::AddedCurrencies) {
            return Err(added_currencies());
        }
        result.rows.compact(&self.outputs, work.budget)
    }

    /// The result for keys that have a tainted row, or that fail: null in all that is computed.
    fn unknown(
        &self,
        work: Workspace<'_>,
        rows: &LazyBatch,
        versions: &KeyVersions,
        unknown: &[u32],
    ) -> Result<LazyBatch, QueryError> {
        let mut rows = rows.take(match self.regrouping {
            Regrouping::Group(_) => unknown.iter().map(|version| versions.list[*version as usize].rows.start).collect(),
            Regrouping::Window(_) => versions.rows_of(unknown),
        });
        for column in &self.outputs {
            if !rows.has(*column) {
                rows.add(*column, new_null_array(&work.columns[*column].data_type, rows.len()));
            }
        }
        rows.compact(&self.outputs, work.budget)
    }
}
