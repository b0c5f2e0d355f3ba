//! Runs the indexes of a source's kept rows: builds them from a snapshot, and asks them while the log is followed.
//!
//! Invariant: an index whose work was interrupted is gone, so no checkpoint names a half-changed one.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_model::position::Position;
use holdfast_tiers::archive::file_service::{Compute, OffThread};
use holdfast_tiers::join_index::entry::EntryList;
use holdfast_tiers::join_index::run_service::JoinRun;

use super::beside_log_service::FilledIndex;
use super::held_runs_service::{HeldRuns, fetch_runs, index_failure};
use super::known_tables::KnownTable;
use super::parts_service::CaptureParts;
use crate::blocking_error::BlockingError;
use crate::checkpoint::JoinRuns;
use crate::interface::CutChanges;
use crate::join::erased_owners::ErasedOwners;
use crate::kept::index_name;
use crate::kept::index_service::KeptIndex;
use crate::kept::layout::{KeptLayout, RowKey, owner_of};
use crate::kept::old_rows::RestoredRows;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::row_buffer::RowBuffer;

pub fn new_index(
    parts: &CaptureParts,
    captured: &CapturedTable,
    key: RowKey,
    runs: Vec<Arc<JoinRun>>,
) -> Result<KeptIndex> {
    let layout = KeptLayout::new(&captured.table, key);
    Ok(KeptIndex::new(layout, parts.buffer(captured), parts.join_files()?, parts.join_limits(), runs))
}

fn failure(parts: &CaptureParts, table: usize, error: &anyhow::Error) -> BlockingError {
    index_failure(&parts.tables[table].table, "lacks an old row", error)
}

/// By the index of their table in the source.
pub struct KeptTables(BTreeMap<usize, KeptIndex>);

impl KeptTables {
    pub async fn open(parts: &CaptureParts, saved: &JoinRuns) -> Result<Self, BlockingError> {
        let mut indexes = BTreeMap::new();
        for (at, captured) in parts.tables.iter().enumerate() {
            let is_filling = parts.known.get(&captured.table.name).pending().is_some_and(|it| it.is_filling);
            let Some(key) = parts.kept_key(captured).filter(|_| !is_filling) else { continue };
            let runs = fetch_runs(parts, saved.get(&index_name(&captured.table.name))).await;
            let index = runs.and_then(|runs| new_index(parts, captured, key, runs));
            indexes.insert(at, index.map_err(|error| failure(parts, at, &error))?);
        }
        Ok(Self(indexes))
    }

    pub fn tables(&self) -> Vec<usize> {
        self.0.keys().copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_flushed(&self) -> bool {
        self.0.values().all(KeptIndex::is_flushed)
    }

    pub fn add_runs(&self, parts: &CaptureParts, runs: &mut HeldRuns) {
        runs.0.extend(self.0.iter().map(|(at, index)| (index_name(&parts.tables[*at].table.name), index.runs())));
    }

    async fn work_on<T: Send + 'static>(
        &mut self,
        table: usize,
        erased: &ErasedOwners,
        work: impl FnOnce(&mut KeptIndex) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (mut index, erased) = (self.0.remove(&table).context("it was interrupted")?, erased.clone());
        let run = move || index.erase(&erased).and_then(|()| work(&mut index)).map(|done| (index, done));
        let (index, done) = OffThread.run(run).await?;
        self.0.insert(table, index);
        Ok(done)
    }

    /// Turns the cut's keyed changes into rows. It leaves those of a table whose index is being filled.
    pub async fn restore(
        &mut self,
        parts: &CaptureParts,
        erased: &ErasedOwners,
        cut: &mut CutChanges,
    ) -> Result<(), BlockingError> {
        for table in self.tables() {
            let Some(changes) = cut.keyed.remove(&table) else { continue };
            let settings = parts.settings.clone();
            let restored = self.work_on(table, erased, move |index| index.restore(&changes, &settings)).await;
            let RestoredRows { rows, notable } = restored.map_err(|error| failure(parts, table, &error))?;
            cut.rows[table] = rows;
            cut.notable.unreadable = notable.unreadable.or(cut.notable.unreadable.take());
        }
        Ok(())
    }

    /// Was there any?
    pub async fn take_filled(
        &mut self,
        parts: &CaptureParts,
        erased: &ErasedOwners,
        at: Position,
    ) -> Result<bool, BlockingError> {
        let mut lacking = Vec::new();
        // Before any wait: if this follower ends, the next one has to miss these indexes in its checkpoint.
        for FilledIndex { table, index, changes } in parts.beside.take_filled(at) {
            parts.known.change(&table, KnownTable::end_filling);
            let table = parts.index_of(&table).expect("only the source's tables are read");
            self.0.insert(table, index);
            lacking.push((table, changes));
        }
        let has_any = !lacking.is_empty();
        for (table, changes) in lacking {
            let filled =
                self.work_on(table, erased, move |index| index.fill(&changes, &EntryList::default(), &[])).await;
            filled.map_err(|error| failure(parts, table, &error))?;
        }
        Ok(has_any)
    }

    pub async fn flush(&mut self, parts: &CaptureParts, erased: &ErasedOwners) -> Result<(), BlockingError> {
        for table in self.tables() {
            let flushed = self.work_on(table, erased, |index| index.flush().and_then(|()| index.merge())).await;
            flushed.map_err(|error| failure(parts, table, &error))?;
        }
        Ok(())
    }
}

/// Builds the index of one table from its snapshot.
pub struct KeptSnapshot {
    layout: KeptLayout,
    /// The rows since the last `store`.
    entries: EntryList,
    /// `None`: its work was interrupted.
    index: Option<KeptIndex>,
}

impl KeptSnapshot {
    pub fn new(parts: &CaptureParts, captured: &CapturedTable, key: RowKey, erased: &ErasedOwners) -> Result<Self> {
        let mut index = new_index(parts, captured, key.clone(), Vec::new())?;
        index.erase(erased)?;
        Ok(Self { layout: KeptLayout::new(&captured.table, key), entries: EntryList::default(), index: Some(index) })
    }

    pub fn push(&mut self, buffer: &RowBuffer, used: &[UsedColumn], cells: &[SourceCell<'_>]) {
        self.layout.push(used, cells, owner_of(buffer, used, cells), &mut self.entries);
    }

    pub async fn store(&mut self) -> Result<()> {
        let (mut index, entries) =
            (self.index.take().context("it was interrupted")?, std::mem::take(&mut self.entries));
        self.index = Some(OffThread.run(move || index.add(&entries).map(|()| index)).await?);
        Ok(())
    }

    pub async fn finish(mut self) -> Result<Vec<Arc<JoinRun>>> {
        self.store().await?;
        let mut index = self.index.context("it was interrupted")?;
        OffThread.run(move || index.flush().map(|()| index.runs())).await
    }
}
