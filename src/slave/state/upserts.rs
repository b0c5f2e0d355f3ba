//! Counts upserts: each takes back the previous row of its key. Pure.
//!
//! Invariant: metrics and the archive get the same weighted rows.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::filter_record_batch;
use holdfast_model::applied::NewPart;
use holdfast_model::batch::{Batch, BatchHeader};
use holdfast_model::catalog::Catalog;
use holdfast_model::receipt::RowOutcomes;
use holdfast_model::rows::{weights, without_old_rows};
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::rows_file;

use crate::key_index::latest_rows::WantedRows;
use crate::key_index::{CountedRows, UpsertBatch};
use crate::state::AggregateState;

impl AggregateState {
    /// The keys of a batch whose rows replace others; `None`: they do not, or are counted, or cannot be read. Adds those to `wanted` that
    /// must be looked up first.
    pub fn upsert_batch(&self, catalog: &Catalog, batch: &Batch, wanted: &mut WantedRows) -> Option<UpsertBatch> {
        let header = &batch.header;
        let table = upsert_table(catalog, header).filter(|_| header.rows > 0)?;
        if self.applied.admit(&header.source, header.span) == NewPart::None {
            return None;
        }
        let mut upsert = UpsertBatch::new(table, batch).ok()?;
        self.key_index.find_unread(&mut upsert, wanted);
        Some(upsert)
    }

    /// Counts rows in place of those with their keys. If a part was counted before, that does no harm. Gives what became of them, if
    /// that is known. `is_inherited`: as in `ReplayContext`.
    pub fn replace_rows(&mut self, mut upsert: UpsertBatch, is_inherited: bool) -> Option<RowOutcomes> {
        let (table, mut erased) = (upsert.table.clone(), 0);
        // An earlier owner may have shown what it made of these rows. So the fold must see their blocks, whatever becomes of them here.
        if let Some(is_deleted) = rows_file::of_keys(&table, &upsert.rows, &self.deleted_keys) {
            let deleted = filter_record_batch(&upsert.rows, &is_deleted).expect("the mask has one bit for each row");
            self.keep_rows(&table, &deleted, None);
            erased = without_old_rows(&deleted) as u64;
            upsert = upsert.split(&is_deleted).0;
            self.key_index.find_unread(&mut upsert, &mut WantedRows::default());
        }
        let (counted, outcomes) = self.key_index.apply(upsert);
        for CountedRows { rows, encoded, passed_over } in counted {
            self.keep_rows(&table, &rows, encoded);
            if is_inherited {
                // Also of those that are taken back: a partial update that has yet to come may have made them pass a filter.
                let taken_back = weights(&rows).map(|weights| rows.slice(0, weights.partition_point(|it| *it < 0)));
                passed_over.iter().chain(&taken_back).for_each(|rows| self.fold.mark_blocks_of(&table, rows));
            }
        }
        outcomes.map(|outcomes| RowOutcomes { erased, ..outcomes })
    }

    /// Adds rows and their items to the metrics and to the archive. `encoded`: the same rows, if they came in that form.
    pub fn keep_rows(&mut self, table: &Table, rows: &RecordBatch, encoded: Option<EncodedRows>) {
        // The fold takes the blocks of deleted keys away by itself.
        self.failure = self.fold.apply_weighted(table, rows, None).err().or(self.failure.take());
        self.folded += rows.num_rows() as u64;
        let kept = rows_file::without_keys(table, rows, &self.deleted_keys).expect("it has the table's columns");
        if kept.num_rows() > 0 {
            self.journal.note_rows(table, &kept);
            self.fold.note_other_times(table, &kept);
            self.refills.counted(table, &kept);
            let encoded = encoded.filter(|encoded| encoded.count as usize == kept.num_rows());
            self.archive.add(table, encoded.unwrap_or_else(|| EncodedRows::encode(table, &kept)));
        }
        for nested in &table.nested {
            nested.rows(rows).for_each(|items| self.keep_rows(&nested.table, &items, None));
        }
    }
}

/// The table whose rows the batch's replace.
pub fn upsert_table<'a>(catalog: &'a Catalog, header: &BatchHeader) -> Option<&'a Arc<Table>> {
    let table = catalog.tables().iter().find(|table| table.name == header.table)?;
    table.has_upserts(header.schema).then_some(table)
}
