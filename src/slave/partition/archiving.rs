//! Keeps a partition's archive, and computes metrics that were defined later from it. The part of `partition` that deals with rows that
//! were counted.
//!
//! Invariant: a metric says what it lacks of the rows from before.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::block::Day;
use holdfast_model::commit::Commit;
use holdfast_model::id::SourceId;
use holdfast_model::id::Tip;
use holdfast_model::metric::MetricTable;
use holdfast_rpc::counted_table::{CountedPlaces, CountedTable};
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::listing::{ListedRows, ListingQuery, PartitionListing};
use holdfast_tiers::archive::{ArchivedRows, FileError};
use holdfast_tiers::{STATE, TierError};

use super::Partition;
use super::file_tasks::FileTask;
use super::rolled_back::date_back;
use crate::archive::Limits;
use crate::archive::refill_job::RefillJob;
use crate::fold::counting::days_beside;
use crate::fold::{Fold, extremes};
use crate::state::metric_gaps::MetricGaps;
use crate::state::{AggregateState, view_listing};

impl Partition {
    pub(super) fn archive_limits(&self) -> Limits {
        Limits { bytes: self.settings.archive_memory.bytes(), interval: self.settings.cold_interval }
    }

    /// A file that a new metric lacks, and that may be readable.
    fn file_to_read(&self) -> Option<&Arc<str>> {
        self.state
            .backfill
            .files()
            .find(|name| !self.state.unreadable.contains(name))
            .filter(|_| !self.is_making_room())
    }

    pub(super) fn archive_wake_ms(&self) -> Option<i64> {
        let read_ms = self.state.archive.read_ms().filter(|_| self.file_to_read().is_some());
        read_ms
            .into_iter()
            .chain(self.state.archive.wake_ms(self.archive_limits()))
            .chain(self.state.refills.wake_ms())
            .chain(self.state.retractions.wake_ms())
            .min()
    }

    /// Begins what is due: the read of a file for a new metric, a refill, a new file, a merge.
    pub(super) fn keep_archive(&mut self, now_ms: i64, tasks: &mut Vec<FileTask>) {
        let limits = self.archive_limits();
        let today = self.confirmed_today(now_ms);
        for table in self.catalog.tables() {
            if let Some(first) = today.and_then(|today| self.catalog.first_row_day(&table.name, today)) {
                self.state.archive.expire_before(&table.name, first);
                self.state.retractions.expire_before(&table.name, first);
            }
        }
        if !self.has_cold && self.state.archive.is_failing() && self.state.archive.is_full(limits) {
            self.state.archive.discard_waiting(&self.catalog);
        }
        if self.state.archive.read_ms().is_some_and(|read_ms| read_ms <= now_ms)
            && let Some(name) = self.file_to_read().cloned()
        {
            match self.state.archive.file(&name).map(|file| file.table.clone()) {
                Some(table) => {
                    self.state.archive.begin_read();
                    tasks.push(FileTask::ReadFile { table, name });
                }
                // Its table began from scratch: all rows came again.
                None => self.uncollected |= !self.state.backfill.take(&name).is_empty(),
            }
        }
        let AggregateState { archive, backfill, unreadable, refills, retractions, fold, .. } = &mut self.state;
        tasks
            .extend(retractions.next_job(now_ms, archive, unreadable, self.settings.retry).map(FileTask::ReadBalances));
        let refill = refills.next_job(now_ms, (&self.catalog, fold), (archive, unreadable), self.settings.retry);
        tasks.extend(refill.map(FileTask::Refill));
        let is_held = |file: &str| backfill.needs(file) || unreadable.contains(file);
        tasks.extend(archive.next_file(now_ms, limits, &mut self.file_names).map(FileTask::MakeFile));
        tasks.extend(archive.next_merge(now_ms, &mut self.file_names, is_held).map(FileTask::MakeFile));
    }

    pub(super) fn on_file_read(
        &mut self,
        now_ms: i64,
        (table, name): (&str, &str),
        rows: Result<RecordBatch, FileError>,
    ) {
        self.state.archive.on_read(now_ms, matches!(rows, Err(FileError::Tier(_))), self.settings.retry);
        let Ok(rows) = rows else { return };
        let lacking = self.state.backfill.take(name);
        if let Some(table) = self.catalog.tables().iter().find(|known| *known.name == *table) {
            self.state.count_earlier(table, &rows, &lacking);
        }
        self.uncollected = true;
        self.snapshots.state_changed();
        // From an earlier snapshot, the next owner would compute it again, and its answers would not be whole meanwhile.
        if !lacking.is_empty() && !lacking.iter().any(|table| self.state.backfill.is_building(*table)) {
            self.snapshots.hurry();
        }
    }

    /// After each `settle`. Only values that the archive can give again are discarded.
    pub(super) fn review_extremes(&mut self) {
        let AggregateState { archive, backfill, unreadable, refills, fold, closed, .. } = &mut self.state;
        let archived_from = |table: &MetricTable| match backfill.missing(table.id) {
            Some(history) if history.rejected.is_some() => Day::MAX,
            _ => archive.readable_from(&table.metric.table.name, unreadable).saturating_add(days_beside(&table.metric)),
        };
        let short = extremes::review(fold, if self.has_cold { self.settings.candidates } else { 0 }, archived_from);
        refills.set_short(short, |name| !backfill.is_building(name.table) && !closed.late().contains(name));
    }

    pub(super) fn on_refill(&mut self, now_ms: i64, job: &Arc<RefillJob>, counted: Result<Box<Fold>, FileError>) {
        if self.state.refills.on_counted(now_ms, (job, counted), &mut self.state.fold, self.settings.retry) {
            self.uncollected = true;
            self.collect();
            self.snapshots.state_changed();
        }
    }

    /// Where the rows of a table are, as of this moment.
    pub fn archived_rows(&mut self, table: &str) -> Result<ArchivedRows, TierError> {
        let mut record = self.read_record()?;
        record.missing.extend(self.metric_gaps().archive_gaps(table));
        let CountedPlaces { files, waiting, deleted_keys } = self.row_places(table);
        Ok(ArchivedRows { record: record.into(), files, waiting, deleted_keys })
    }

    /// As `archived_rows`, at this commit if that is possible.
    pub fn archived_rows_at(&mut self, table: &str, commit: Commit) -> Result<ArchivedRows, TierError> {
        let mut archived = self.archived_rows(table)?;
        let found = self.catalog.tables().iter().find(|known| *known.name == *table);
        let Some((table, source)) = found.zip(self.catalog.only_source(table)) else { return Ok(archived) };
        let undone = match table.is_of_view() {
            true => self.state.views.back_to(table, commit).map(|later| {
                archived.waiting.extend(later.iter().map(|rows| EncodedRows::encode(table, rows)));
                later.len()
            }),
            false => self.state.undo.after(commit, source, table).map(|later| {
                later.undo_in(&mut archived.waiting);
                later.batch_count()
            }),
        };
        if let Some(undone) = undone {
            date_back(Arc::make_mut(&mut archived.record), &table.name, source.into(), commit, undone);
        }
        Ok(archived)
    }

    /// For the task of a maintained view.
    pub fn listing(&mut self, query: &ListingQuery) -> Result<PartitionListing, TierError> {
        let refuse = |reason: &str| Err(TierError::Unavailable { tier: STATE, reason: reason.into() });
        let view = self.catalog.maintained_view(&query.view).filter(|view| view.fingerprint() == query.fingerprint);
        let Some(view) = view.cloned() else { return refuse("the partition's owner has other definitions") };
        if !self.state.cluster_version.has_sections() {
            return refuse("maintained views need cluster version 6");
        }
        let record = self.read_record()?;
        // Each record that is read has a number of its own.
        let tail_id = Tip::new(self.epoch, self.state_reads);
        Ok(view_listing::list(&mut self.state, &self.catalog, &view, query, &record, tail_id))
    }

    fn row_places(&self, table: &str) -> CountedPlaces {
        let ListedRows { files, waiting, .. } = self.state.archive.listed_rows(table);
        CountedPlaces { files, waiting, deleted_keys: self.deleted_keys.clone() }
    }

    /// What a capture compares with its database, as of this moment.
    pub fn counted_table(&mut self, table: &str, with_rows: bool) -> Result<CountedTable, TierError> {
        self.prepare_answer(None)?;
        let AggregateState { archive, applied, tables, ledger, receipts, key_index, .. } = &self.state;
        let (table, only) = table.split_once('/').map_or((table, None), |(table, source)| (table, Some(source)));
        let is_meant = |id: &SourceId| only.is_none() || self.catalog.source_of(table, id) == only;
        let is_captured =
            |(source, of): &(&SourceId, &Arc<str>)| ***of == *table && source.captured().is_some() && is_meant(source);
        let sources = applied.delta(tables.iter().filter(is_captured).map(|(source, _)| source));
        let has_files = archive.files().iter().any(|file| *file.table == *table);
        let has_rows = has_files || archive.waiting().any(|(name, _)| **name == *table);
        let unreadable = ledger.unreadable(table, is_meant);
        let unreadable = unreadable.iter().filter(|(part, _)| !self.is_dropped(table, Some(*part))).collect();
        let has_rejected = ledger.has_rejected(table);
        let is_empty = !has_rows && archive.complete_from(table) == Day::MIN;
        let complete_from = if self.has_cold { archive.complete_from(table) } else { Day::MAX };
        // Snapshots of earlier releases have only the index.
        let has_pushed = has_rows && (receipts.pushed_tables.contains(table) || key_index.has_table(table));
        let rows = with_rows.then(|| self.row_places(table));
        Ok(CountedTable { sources, is_empty, has_pushed, complete_from, unreadable, has_rejected, rows })
    }

    // --- what metrics lack ---

    pub(super) fn metric_gaps(&self) -> MetricGaps<'_> {
        MetricGaps { state: &self.state, catalog: &self.catalog }
    }

    /// Metric tables that still lack rows from before: how many of those are counted, and all. Also staged ones that must wait.
    pub(super) fn building(&self) -> BTreeMap<String, (u64, u64)> {
        let progress = |table: &Arc<MetricTable>| {
            Some((table.name.to_string(), self.state.backfill.missing(table.id)?.progress()?))
        };
        let held = self.catalog.staged_tables().iter().filter(|table| self.metric_gaps().lacks_more(table).is_some());
        let of_views = self.catalog.staged_tables().iter();
        let held = held.chain(of_views.filter(|table| self.state.views.is_being_computed(&table.metric.table)));
        let held = held.chain(self.awaited_copies()).map(|table| (table.name.to_string(), (0, 1)));
        held.chain(self.catalog.counted_tables().filter_map(progress)).collect()
    }

    /// What an operator must know of the metrics.
    pub(super) fn metric_trouble(&self) -> Option<String> {
        let stopped = self.catalog.counted_tables().find(|table| self.state.fold.is_stopped(table.id)).map(|table| {
            format!(
                "metric '{}' is stopped: results need more memory than [slave] results_memory, and it needs the most. Give it fewer \
                 groups or drop it, or raise that limit or [node] memory, and restart the slave",
                table.metric.name
            )
        });
        let is_read = |table: &&Arc<MetricTable>| !self.state.backfill.is_building(table.id);
        let held = |table: &Arc<MetricTable>| {
            Some(format!(
                "metric '{}' answers by its earlier definition, because the new one {}. Take the change back; or drop the metric and \
                 define it again, to accept that",
                table.metric.name,
                self.metric_gaps().lacks_more(table)?
            ))
        };
        stopped.or_else(|| self.catalog.staged_tables().iter().filter(is_read).find_map(held))
    }
}

#[cfg(test)]
#[path = "archiving_tests.rs"]
mod tests;
