//! Blocks as they were at an earlier commit. Pure.
//!
//! Invariant: only copies are rolled back. An answer that is not rolled back keeps the record of the present, so it claims no commit that
//! it does not show (design I18).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::aggregate::Supply;
use holdfast_model::block::{BlockKey, Day};
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::{Commit, ShownCommits, SourceCommits};
use holdfast_model::quality::Record;
use holdfast_tiers::SinkQuery;

use crate::fold::{Fold, extremes};
use crate::state::AggregateState;

/// The blocks of a query that have changed after a commit, as they were then.
pub(super) struct RolledBack {
    pub names: BTreeSet<BlockKey>,
    fold: Fold,
    /// The one whose rows the metric counts.
    pub table: Arc<str>,
    pub source: Arc<str>,
    pub commit: Commit,
}

impl RolledBack {
    /// `None`: that is not possible.
    pub fn new(state: &AggregateState, catalog: &Catalog, query: &SinkQuery, commit: Commit) -> Option<Self> {
        let id = query.table;
        let table = &catalog.counted_tables().find(|table| table.id == id)?.metric.table;
        let source = catalog.only_source(&table.name).filter(|_| !state.fold.is_stopped(id))?;
        let undone = match table.is_of_view() {
            true => state.views.back_to(table, commit)?,
            false => state.undo.after(commit, source, table)?.negated().collect(),
        };
        let mut fold = Fold::new(catalog);
        for rows in undone {
            // The metric lacked a row then, and the record of the present may not say so.
            fold.apply_weighted(table, &rows, Some(&BTreeSet::from([id]))).ok()?;
        }
        let mut names = fold.find(query);
        names.retain(|name| !state.fold.removals.includes(id, name.day, &name.key));
        let places: Vec<_> = names.iter().map(|name| (name.day, name.key.clone())).collect();
        let present = state.fold.states_of(id, &places)?;
        let mut absent = names.iter().zip(&present.blocks).filter(|(_, (_, rows))| *rows == 0);
        if absent.any(|(name, _)| state.closed.has(name) && !state.closed.emptied().contains(name)) {
            return None;
        }
        fold.add_states(&present);
        fold.settle();
        // The extreme of that time may have been discarded since.
        if extremes::review(&mut fold, 0, |_| Day::MAX).values().any(|supply| *supply == Supply::UsedUp) {
            return None;
        }
        Some(Self {
            names: names.into_iter().collect(),
            fold,
            table: table.name.clone(),
            source: source.into(),
            commit,
        })
    }

    /// As `Fold::encode`. Blocks that have not changed since are the present ones.
    pub fn encode(&mut self, names: &[BlockKey], present: &mut Fold) -> Vec<Option<Bytes>> {
        let has_changed = |name: &&BlockKey| self.names.contains(name);
        let mut changed = self.fold.encode(names.iter().filter(has_changed)).into_iter();
        let mut others = present.encode(names.iter().filter(|name| !has_changed(name))).into_iter();
        names.iter().filter_map(|name| if has_changed(&name) { changed.next() } else { others.next() }).collect()
    }
}

/// Makes the record of the present one of an earlier commit. That lacks no more than the present does. `undone`: batches or blocks.
pub(super) fn date_back(record: &mut Record, table: &str, source: Arc<str>, commit: Commit, undone: usize) {
    record.commits = vec![SourceCommits { source, shown: ShownCommits::only(commit) }];
    for view in record.views.iter_mut().filter(|view| *view.table == *table) {
        (view.commit, view.as_of_ms) = (Some(commit), commit.as_of_ms);
    }
    record.is_rolled_back = undone > 0;
    record.as_of_ms = commit.as_of_ms;
}
