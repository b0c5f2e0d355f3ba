//! Keeps a partition's archive, and computes metrics that were defined later from it. The part of `partition` that deals with rows that
//! were counted.
//!
//! Invariant: counting waits for the archive only while the store works.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;

use super::Partition;
use super::aggregate_state::AggregateState;
use super::events::Effect;
use crate::model::block::{Day, MetricTableId};
use crate::model::catalog::Catalog;
use crate::model::id::SourceId;
use crate::model::metric::MetricTable;
use crate::model::position::{Position, Span};
use crate::model::quality::Missing;
use crate::runtime::backoff::{Backoff, Retry};
use crate::slave::archive::Limits;
use crate::tiers::TierError;
use crate::tiers::archive::{ArchiveError, ArchivedRows, FileContent};

/// The read of a file for metrics that lack its rows.
#[derive(Debug)]
pub struct ArchiveRead {
    is_under_way: bool,
    retry: Retry,
}

impl ArchiveRead {
    pub fn new(backoff: Backoff) -> Self {
        Self { is_under_way: false, retry: Retry::new(backoff) }
    }
}

impl AggregateState {
    /// These metric tables are new: they count what waits for the archive now, and its files later.
    pub fn begin_metrics(&mut self, catalog: &Catalog, new: &[MetricTableId]) {
        let goes_on = |id| !new.contains(&id) && catalog.counted_tables().any(|table| table.id == id);
        self.backfill.retain(goes_on);
        self.unpublished.retain(|id| goes_on(*id));
        self.unpublished.extend(new);
        for metric_table in catalog.counted_tables().filter(|table| new.contains(&table.id)) {
            let (id, table) = (metric_table.id, &metric_table.metric.table);
            let files = self.archive.files().iter().filter(|file| file.table == table.name);
            self.backfill.begin(id, files, self.archive.complete_from(&table.name));
            let waiting = self.archive.waiting().filter(|(name, _)| **name == table.name);
            for rows in waiting.flat_map(|(_, batches)| batches) {
                let rejected = match rows.decode(table) {
                    Ok(rows) => self.fold.apply_earlier(table, &rows, &BTreeSet::from([id])),
                    Err(error) => vec![(id, rows.count.into(), error.to_string())],
                };
                rejected.iter().for_each(|(id, rows, reason)| self.backfill.reject(*id, *rows, reason));
            }
        }
    }
}

impl Partition {
    /// The last day that there may be rows of. Not all of them have results in memory.
    fn latest_day(&self, now_ms: i64) -> Day {
        let today = self.catalog.calendar().day_of(now_ms.saturating_mul(1_000));
        self.state.fold.blocks().map(|block| block.day).fold(today, Day::max)
    }

    fn archive_limits(&self) -> Limits {
        Limits { bytes: self.settings.archive_memory.bytes(), interval: self.settings.cold_interval }
    }

    /// Then counting waits: kv has the chunks.
    pub(super) fn is_archive_full(&self) -> bool {
        let limits = self.archive_limits();
        let AggregateState { archive, upserts, closed, .. } = &self.state;
        archive.is_full(limits) || upserts.is_full(limits.bytes) || closed.is_full()
    }

    pub(super) fn archive_wake_ms(&self) -> Option<i64> {
        if !self.phase.counts() {
            return None;
        }
        let may_read = !self.archive_read.is_under_way && self.state.backfill.next().is_some();
        let read_ms = may_read.then(|| self.archive_read.retry.not_before_ms());
        let limits = self.archive_limits();
        let archive_ms = self.state.archive.wake_ms(limits, self.deleted_keys.len());
        let run_ms = self.state.upserts.wake_ms(limits.bytes, self.deleted_keys.len());
        read_ms.into_iter().chain(archive_ms).chain(run_ms).min()
    }

    /// Begins what is due: a new file, a merge, the read of a file for a new metric.
    pub(super) fn keep_archive(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if !self.phase.counts() {
            return;
        }
        let limits = self.archive_limits();
        if self.state.archive.has_too_much(limits) {
            let latest = self.latest_day(now_ms);
            self.state.archive.give_up(latest);
            let reason = "the store was away too long: rows of earlier days are missing in the archive";
            effects.push(Effect::RowsNotArchived(reason.into()));
        }
        if !self.archive_read.is_under_way
            && now_ms >= self.archive_read.retry.not_before_ms()
            && let Some(name) = self.state.backfill.next().cloned()
        {
            let file = self.state.archive.files().iter().find(|file| file.name == name);
            let table = file.map(|file| file.table.clone());
            match table {
                Some(table) => {
                    self.archive_read.is_under_way = true;
                    effects.push(Effect::ReadFile { table, name });
                }
                // Its table began anew: all rows came again.
                None => self.uncollected |= !self.state.backfill.take(&name).is_empty(),
            }
        }
        let AggregateState { archive, backfill, .. } = &mut self.state;
        let is_needed = |file: &str| backfill.needs(file);
        let jobs = [
            archive.next_file(now_ms, limits, &mut self.file_names),
            archive.next_merge(now_ms, (&mut self.file_names, &self.deleted_keys), is_needed),
        ];
        effects.extend(jobs.into_iter().flatten().map(Effect::MakeFile));
        self.make_runs(now_ms, effects);
        let unneeded = self.state.archive.unneeded(now_ms, self.snapshots.kept_ms(), self.settings.archive_grace);
        if !unneeded.is_empty() {
            effects.push(Effect::RemoveFiles(unneeded));
        }
    }

    pub(super) fn on_file_made(
        &mut self,
        now_ms: i64,
        name: &Arc<str>,
        result: Result<Option<FileContent>, ArchiveError>,
        effects: &mut Vec<Effect>,
    ) {
        let latest = if matches!(result, Err(ArchiveError::Lost { .. })) { self.latest_day(now_ms) } else { Day::MIN };
        let lost = self.state.archive.on_made(now_ms, name, result, (self.settings.retry, latest));
        effects.extend(lost.map(Effect::RowsNotArchived));
        self.snapshots.state_changed();
    }

    pub(super) fn on_file_read(
        &mut self,
        now_ms: i64,
        (table, name): (&str, &Arc<str>),
        rows: Result<RecordBatch, ArchiveError>,
        effects: &mut Vec<Effect>,
    ) {
        (self.archive_read.is_under_way, self.uncollected) = (false, true);
        let rows = match rows {
            Ok(rows) => rows,
            Err(ArchiveError::Tier(_)) => return self.archive_read.retry.failed(now_ms),
            Err(ArchiveError::Lost { name: lost, reason }) => {
                let (latest, lacking) = (self.latest_day(now_ms), self.state.backfill.take(name));
                self.state.backfill.lost(&lacking, latest);
                self.state.archive.forget(name, latest);
                effects.push(Effect::RowsNotArchived(format!("{lost}: {reason}")));
                return;
            }
        };
        self.archive_read.retry.succeeded();
        let lacking = self.state.backfill.take(name);
        let Some(table) = self.catalog.tables().iter().find(|known| *known.name == *table) else { return };
        let rejected = self.state.fold.apply_earlier(table, &rows, &lacking);
        rejected.iter().for_each(|(id, rows, reason)| self.state.backfill.reject(*id, *rows, reason));
        self.snapshots.state_changed();
    }

    /// Where the rows of a table are, as of this moment.
    pub fn archived_rows(&mut self, table: &str) -> Result<ArchivedRows, TierError> {
        let mut record = self.read_record()?;
        let archive = &self.state.archive;
        let complete_from = archive.complete_from(table);
        if complete_from > Day::MIN {
            let until_ms = self.catalog.calendar().day_start(complete_from).div_euclid(1_000);
            let reason = "some of these rows were counted before there was an archive, or while its store was away";
            record.missing.push(Missing {
                source: SourceId::push(table, 0),
                table: table.to_owned(),
                span: Span::new(Position::ZERO, Position::ZERO),
                hours_ms: Some((0, until_ms)),
                changes: None,
                reason: reason.into(),
            });
        }
        let files = archive.files().iter().filter(|file| *file.table == *table);
        let waiting = archive.waiting().filter(|(name, _)| ***name == *table);
        Ok(ArchivedRows {
            record: record.into(),
            files: files.map(|file| file.name.clone()).collect(),
            waiting: waiting.flat_map(|(_, rows)| rows).cloned().collect(),
            deleted_keys: self.deleted_keys.clone(),
        })
    }

    /// What metrics lack that were defined after rows had been counted.
    pub(super) fn missing_history(&self) -> impl Iterator<Item = Missing> {
        self.catalog.metric_tables().iter().flat_map(|table| self.missing_history_of(table))
    }

    /// New metric tables that still lack rows from before: how many of those are counted, and all.
    pub(super) fn building(&self) -> BTreeMap<String, (u64, u64)> {
        let tables = self.catalog.counted_tables();
        let building = |table: &Arc<MetricTable>| {
            Some((table.name.to_string(), self.state.backfill.missing(table.id)?.progress()?))
        };
        tables.filter_map(building).collect()
    }

    fn missing_history_of(&self, table: &MetricTable) -> Vec<Missing> {
        let Some(history) = self.state.backfill.missing(table.id) else { return Vec::new() };
        let missing = |hours_ms, changes, reason| Missing {
            source: SourceId::push(&table.metric.table.name, 0),
            table: table.name.to_string(),
            span: Span::new(Position::ZERO, Position::ZERO),
            hours_ms,
            changes,
            reason,
        };
        let building = history
            .percent()
            .map(|percent| missing(None, None, format!("it is new: {percent} % of the rows from before are counted")));
        let unknown = (history.complete_from > Day::MIN).then(|| {
            let until_ms = self.catalog.calendar().day_start(history.complete_from).div_euclid(1_000);
            missing(
                Some((0, until_ms)),
                None,
                "it is newer than these rows, and the archive does not have all of them".into(),
            )
        });
        let rejected = history.rejected.as_ref().map(|(rows, reason)| {
            missing(None, Some(*rows), format!("it cannot be computed over some rows from before: {reason}"))
        });
        building.into_iter().chain(unknown).chain(rejected).collect()
    }
}

#[cfg(test)]
#[path = "archiving_tests.rs"]
mod tests;
