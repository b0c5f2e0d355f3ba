//! How far the tables of maintained views have come in a partition, and how good their rows are. Pure.
//!
//! Invariant: a table's rows are the sum of one unbroken chain of batches, and its quality is that of the last (design V5, V6).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Tip;
use holdfast_model::rows::negated;
use holdfast_model::schema::Table;
use holdfast_model::view_batch::{ViewBatchStep, ViewProgress, ViewQuality};
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use serde::{Deserialize, Serialize};

/// Steps come at most ten times a second, and a query chooses a recent commit.
const UNDOABLE_STEPS: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ViewTables(BTreeMap<Arc<str>, ViewTable>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct ViewTable {
    tip: Tip,
    quality: ViewQuality,
    /// The latest last.
    #[serde(skip)]
    undoable: VecDeque<UndoableStep>,
}

#[derive(Debug, Clone, PartialEq)]
struct UndoableStep {
    /// The table showed this one before, without a doubt other than `left_out`.
    before: Option<Commit>,
    /// About rows without an owner or a time. They may last, and most answers do not have them.
    left_out: Vec<Doubt>,
    rows: Option<EncodedRows>,
}

impl UndoableStep {
    fn bytes(&self) -> usize {
        self.rows.as_ref().map_or(0, EncodedRows::bytes)
    }
}

impl ViewTable {
    fn showable_commit(&self, table: &Table) -> Option<Commit> {
        let ViewQuality { commit, doubts, digest, .. } = &self.quality;
        commit.filter(|_| doubts.iter().all(is_of_left_out_rows) && *digest == table.row_choice)
    }

    /// An earlier state is shown with the doubts of the present.
    fn still_has(&self, earlier: &Doubt) -> bool {
        let covers = |now: &Doubt| match (&now.key_hashes, &earlier.key_hashes) {
            (Some(now), Some(earlier)) => earlier.iter().all(|key| now.contains(key)),
            (now, _) => now.is_none(),
        };
        self.quality.doubts.iter().any(|now| now.code == earlier.code && covers(now))
    }
}

fn is_of_left_out_rows(doubt: &Doubt) -> bool {
    matches!(doubt.code, DoubtCode::ViewRowsWithoutOwner | DoubtCode::ViewRowsWithoutTime)
}

impl ViewTables {
    pub fn tip(&self, table: &str) -> Tip {
        self.0.get(table).map_or_else(Tip::default, |view| view.tip)
    }

    /// The step starts at the table's tip.
    pub fn advance(&mut self, table: &Table, step: ViewBatchStep, rows: Option<EncodedRows>) {
        let view = self.0.entry(table.name.clone()).or_default();
        let left_out = view.quality.doubts.iter().filter(|doubt| is_of_left_out_rows(doubt)).cloned().collect();
        view.undoable.push_back(UndoableStep { before: view.showable_commit(table), left_out, rows });
        view.undoable.drain(..view.undoable.len().saturating_sub(UNDOABLE_STEPS));
        (view.tip, view.quality) = (step.end, step.quality);
    }

    /// For each view.
    pub fn trim(&mut self, most_bytes: usize) {
        for view in self.0.values_mut() {
            let mut bytes: usize = view.undoable.iter().map(UndoableStep::bytes).sum();
            while bytes > most_bytes {
                bytes -= view.undoable.pop_front().map_or(bytes, |step| step.bytes());
            }
        }
    }

    /// No earlier commit can be shown any more.
    pub fn forget_steps(&mut self) {
        self.0.values_mut().for_each(|view| view.undoable.clear());
    }

    /// For a state from a snapshot, which has lost the rows of dropped tables.
    pub fn without_dropped(mut self, catalog: &Catalog) -> Self {
        self.0.retain(|name, _| !catalog.is_dropped(name));
        self
    }

    /// The rows that take the table back to a commit. `None`: no recent step has had it (design V7).
    pub fn back_to(&self, table: &Table, commit: Commit) -> Option<Vec<RecordBatch>> {
        let view = self.0.get(&table.name)?;
        let is_it = |other: Commit| (other.timeline, other.position) == (commit.timeline, commit.position);
        if view.showable_commit(table).is_some_and(is_it) {
            return Some(Vec::new());
        }
        let first = view.undoable.iter().rposition(|step| step.before.is_some_and(is_it))?;
        if !view.undoable[first].left_out.iter().all(|doubt| view.still_has(doubt)) {
            return None;
        }
        let later = view.undoable.range(first..).filter_map(|step| step.rows.as_ref());
        later.map(|rows| Some(negated(&rows.decode(table).ok()?))).collect()
    }

    /// For a record.
    pub fn progress(&self, catalog: &Catalog) -> Vec<ViewProgress> {
        let computed = catalog.tables().iter().filter_map(|table| Some((table, &self.0.get(&table.name)?.quality)));
        let progress = |(table, quality): (&Arc<Table>, &ViewQuality)| ViewProgress {
            table: table.name.clone(),
            as_of_ms: quality.as_of_ms,
            commit: quality.commit,
        };
        computed.map(progress).collect()
    }

    /// Does the table lack rows that are on their way?
    pub fn is_being_computed(&self, table: &Table) -> bool {
        table.is_of_view() && self.doubts(table).iter().any(|doubt| doubt.code == DoubtCode::ViewBeingComputed)
    }

    /// Of a view's table.
    pub fn doubts(&self, table: &Table) -> Vec<Doubt> {
        match self.0.get(&table.name).filter(|view| view.quality.digest == table.row_choice) {
            Some(view) => view.quality.doubts.clone(),
            None => vec![Doubt::new(DoubtCode::ViewBeingComputed, &table.name)],
        }
    }
}
