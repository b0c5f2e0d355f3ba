//! Keeps parts of transactions out of answers: emissions wait for a commit, and queries may ask for an earlier one. The part of `partition`
//! that deals with commits.
//!
//! Invariant: only copies are rolled back. An answer that is not rolled back keeps the record of the present, so it claims no commit that
//! it does not show (design I18).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::block::BlockKey;
use holdfast_model::commit::{Commit, ShownCommits};
use holdfast_model::quality::Record;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::{SinkQuery, TierError};

use super::Partition;
use super::phase::PartitionPhase;
use crate::fold::Fold;
use crate::state::undo_log::UndoLogs;

/// So long emissions wait for the rest of a transaction.
const COMMIT_WAIT_MS: i64 = 2_000;
/// Undo logs may take so many times `archive_memory`.
const UNDO_MEMORY_FACTOR: usize = 2;

/// The blocks of a query that have changed after a commit, as they were then.
pub(super) struct RolledBack {
    pub names: BTreeSet<BlockKey>,
    fold: Fold,
    pub source: Arc<str>,
    pub commit: Commit,
}

impl RolledBack {
    /// As `Fold::encode`. Blocks that have not changed since are the present ones.
    pub fn encode(&mut self, names: &[BlockKey], present: &mut Fold) -> Vec<Option<Bytes>> {
        let has_changed = |name: &&BlockKey| self.names.contains(name);
        let mut changed = self.fold.encode(names.iter().filter(has_changed)).into_iter();
        let mut others = present.encode(names.iter().filter(|name| !has_changed(name))).into_iter();
        names.iter().filter_map(|name| if has_changed(&name) { changed.next() } else { others.next() }).collect()
    }
}

/// Makes the record of the present one of an earlier commit. That lacks no more than the present does.
pub(super) fn date_back(record: &mut Record, source: Arc<str>, commit: Commit) {
    record.missing.retain(|entry| !entry.names_commits());
    record.missing.push(ShownCommits { reached: commit, whole_from: Some(commit.position) }.to_entry(source));
    record.as_of_ms = commit.as_of_ms;
}

impl Partition {
    pub(super) fn trim_undo_logs(&mut self, now_ms: i64) {
        self.state.undo.trim(now_ms, self.settings.archive_memory.bytes() * UNDO_MEMORY_FACTOR);
    }

    /// Before each emission.
    pub(super) fn watch_commits(&mut self, now_ms: i64) {
        // Until all of a deleted key's blocks are gone, the state is of no commit.
        if !self.deleted_keys.is_empty() && self.removed_keys().len() < self.deleted_keys.len() {
            self.state.undo = UndoLogs::default();
        }
        let since_ms = self.uncommitted_since_ms.unwrap_or(now_ms).min(now_ms);
        self.uncommitted_since_ms = self.state.undo.has_open_transaction().then_some(since_ms);
    }

    /// No emission begins before this time, Unix milliseconds.
    pub(super) fn commit_awaited_until_ms(&self) -> i64 {
        // While days are being closed, counting waits for emissions.
        let can_come = self.phase == PartitionPhase::Counting && !self.closing.holds_counting;
        self.uncommitted_since_ms.filter(|_| can_come).map_or(i64::MIN, |since_ms| since_ms + COMMIT_WAIT_MS)
    }

    /// As `archived_rows`, at this commit if that is possible.
    pub fn archived_rows_at(&mut self, table: &str, commit: Commit) -> Result<ArchivedRows, TierError> {
        let mut archived = self.archived_rows(table)?;
        if let Some(source) = self.catalog.only_source(table)
            && let Some(table) = self.catalog.tables().iter().find(|known| *known.name == *table)
            && let Some(later) = self.state.undo.after(commit, source, table)
        {
            later.undo_in(&mut archived.waiting);
            date_back(Arc::make_mut(&mut archived.record), source.into(), commit);
        }
        Ok(archived)
    }

    /// `None`: that is not possible.
    pub(super) fn roll_back(&self, query: &SinkQuery, commit: Commit) -> Option<RolledBack> {
        let (state, id) = (&self.state, query.table);
        let table = &self.catalog.counted_tables().find(|table| table.id == id)?.metric.table;
        let source = self.catalog.only_source(&table.name).filter(|_| !state.fold.is_stopped(id))?;
        let (later, mut fold) = (state.undo.after(commit, source, table)?, Fold::new(&self.catalog));
        for rows in later.negated() {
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
        Some(RolledBack { names: names.into_iter().collect(), fold, source: source.into(), commit })
    }
}
