//! Rows whose earlier versions cannot be looked up now. They wait here, and all other rows count. Pure.
//!
//! Which row of a key counts is a maximum, so it does no harm that later rows overtake them.
//!
//! Invariant: `keys` has the partition key of every row that has waited since none did. Answers about these keys are not exact.

use std::collections::{BTreeSet, VecDeque};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use holdfast_model::id::Key;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::rows_file;

/// Rows of one attempt, at most. Chunks that need a lookup wait meanwhile.
const BATCH_ROWS: usize = if cfg!(test) { 8 } else { 512 };

#[derive(Debug, Default)]
pub struct DeferredRows {
    /// As `latest_schema` describes them.
    batches: VecDeque<RecordBatch>,
    bytes: usize,
    keys: BTreeSet<Key>,
}

fn size(rows: &RecordBatch) -> usize {
    rows.columns().iter().map(|column| column.to_data().get_slice_memory_size().unwrap_or(0)).sum()
}

impl DeferredRows {
    pub fn restore(table: &Table, batches: &[RecordBatch], keys: BTreeSet<Key>) -> Self {
        let mut deferred = Self { keys, ..Self::default() };
        batches.iter().for_each(|rows| deferred.push(table, rows));
        deferred
    }

    pub fn push(&mut self, table: &Table, rows: &RecordBatch) {
        self.keys.extend(rows_file::partition_keys(table, rows));
        for from in (0..rows.num_rows()).step_by(BATCH_ROWS) {
            let rows = rows.slice(from, BATCH_ROWS.min(rows.num_rows() - from));
            // A small batch needs far more memory than its rows.
            let last = self.batches.back().filter(|last| last.num_rows() + rows.num_rows() <= BATCH_ROWS);
            let joined = last.and_then(|last| concat_batches(rows.schema_ref(), [last, &rows]).ok());
            if joined.is_some() {
                self.bytes -= self.batches.pop_back().as_ref().map_or(0, size);
            }
            let rows = joined.unwrap_or(rows);
            self.bytes += size(&rows);
            self.batches.push_back(rows);
        }
    }

    /// The rows of the next attempt.
    pub fn first(&self) -> Option<&RecordBatch> {
        self.batches.front()
    }

    pub fn pop(&mut self) -> Option<RecordBatch> {
        self.batches.pop_front().inspect(|rows| self.bytes -= size(rows))
    }

    /// To be called when rows that were taken out are counted, or back here.
    pub fn settle(&mut self) {
        if self.batches.is_empty() {
            self.keys.clear();
        }
    }

    pub fn erase(&mut self, table: &Table, keys: &BTreeSet<Key>) {
        let kept = |rows| rows_file::without_keys(table, rows, keys).expect("it has the table's columns");
        let batches: Vec<RecordBatch> = self.batches.iter().map(kept).collect();
        *self = Self::restore(table, &batches, &self.keys - keys);
        self.settle();
    }

    pub fn batches(&self) -> impl Iterator<Item = &RecordBatch> {
        self.batches.iter()
    }

    pub fn keys(&self) -> &BTreeSet<Key> {
        &self.keys
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
