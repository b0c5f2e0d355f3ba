//! The partition keys that one partition gets when its predecessor is split. Pure.
//!
//! Invariant: if the new count is a multiple of the old, each key of the predecessor is in exactly one share.

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::schema::Table;
use holdfast_tiers::archive::rows_file;

#[derive(Debug, Clone, Copy)]
pub struct KeyShare {
    pub partition: PartitionId,
    pub partitions: u16,
}

impl KeyShare {
    pub fn has(self, key: &Key) -> bool {
        key.partition(self.partitions) == self.partition
    }

    /// `rows` begin with the table's columns.
    pub fn rows(self, table: &Table, rows: &RecordBatch) -> RecordBatch {
        let is_ours: BooleanArray =
            rows_file::partition_keys(table, rows).iter().map(|key| Some(self.has(key))).collect();
        assert_eq!(is_ours.len(), rows.num_rows(), "every row has a partition key");
        filter_record_batch(rows, &is_ours).expect("the mask has one bit for each row")
    }
}
