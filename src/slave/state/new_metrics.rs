//! Begins, restarts and stops the computation of a metric from the archive. Pure.
//!
//! Invariant: a metric that begins late counts each earlier row once.

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;

use crate::state::AggregateState;

impl AggregateState {
    /// These metric tables are new: they count what waits for the archive now, and its files later.
    pub fn begin_metrics(&mut self, catalog: &Catalog, new: &[MetricTableId]) {
        let goes_on = |id| !new.contains(&id) && catalog.counted_tables().any(|table| table.id == id);
        self.backfill.retain(goes_on);
        self.fold.uncomputed.retain(|id, _, _| goes_on(id));
        self.fold.removals.forget_removed(new);
        self.unpublished.retain(|id| goes_on(*id));
        self.unpublished.extend(new);
        for metric_table in catalog.counted_tables().filter(|table| new.contains(&table.id)) {
            let (id, table) = (metric_table.id, &metric_table.metric.table);
            let files = self.archive.files().iter().filter(|file| file.table == table.name);
            self.backfill.begin(id, files, self.archive.complete_from(&table.name));
            let waiting = self.archive.waiting().filter(|(name, _)| **name == table.name);
            for rows in waiting.flat_map(|(_, batches)| batches).cloned().collect::<Vec<_>>() {
                match rows.decode(table) {
                    Ok(rows) => self.count_earlier(table, &rows, &BTreeSet::from([id])),
                    Err(error) => self.backfill.reject(id, rows.count.into(), &error.to_string()),
                }
            }
        }
    }

    pub fn count_earlier(&mut self, table: &Table, rows: &RecordBatch, tables: &BTreeSet<MetricTableId>) {
        self.failure = self.fold.apply_weighted(table, rows, Some(tables)).err().or(self.failure.take());
        self.folded += rows.num_rows() as u64;
    }

    /// Forgets all results of the metric that has this table; gives its tables.
    pub fn forget_metric(&mut self, table: MetricTableId, is_stopped: bool) -> Vec<MetricTableId> {
        let tables = self.fold.reset(table, is_stopped);
        self.replaced.add(self.closed.clear(&tables));
        self.is_rewritten = true;
        tables
    }

    pub fn compute_again(&mut self, catalog: &Catalog, table: MetricTableId) {
        let tables = self.forget_metric(table, false);
        self.begin_metrics(catalog, &tables);
    }

    /// Frees the memory of the metric that has this table. The next owner computes it again.
    pub fn stop_metric(&mut self, table: MetricTableId) {
        let tables = self.forget_metric(table, true);
        self.backfill.begin_anew(&tables);
        self.unpublished.extend(tables);
    }
}
