//! Which rows of a partition are compared, and in which form. Pure.
//!
//! Invariant: both sides go through the same rules, so what holdfast leaves out on purpose is no difference.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, make_array, new_null_array};
use arrow::compute::filter_record_batch;
use arrow::error::ArrowError;
use holdfast_model::id::Key;
use holdfast_model::rows::{body_schema, weights};
use holdfast_model::schema::Table;
use holdfast_model::table_history::{RowTime, row_times};
use holdfast_model::unreadable::{UnreadableCounts, as_unreadable};
use holdfast_tiers::archive::rows_file;

use crate::rows::rows_part::RowsPart;
use crate::rows::shard::SourceShard;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComparedSide {
    Database,
    Counted,
}

/// Of one partition.
#[derive(Debug, Clone)]
pub struct ComparedRows {
    pub deleted_keys: Arc<BTreeSet<Key>>,
    /// Earlier rows have expired, or are from exports.
    pub from: RowTime,
    pub shard: Option<SourceShard>,
    /// `None`: all rows.
    pub part: Option<RowsPart>,
}

impl ComparedRows {
    /// `rows`: the table's columns, the weight, and perhaps more. Gives those that are compared, with columns and weight; and the sums of
    /// those that are marked as unreadable.
    pub fn select(
        &self,
        table: &Table,
        side: ComparedSide,
        rows: &RecordBatch,
    ) -> Result<(RecordBatch, UnreadableCounts), ArrowError> {
        let rows =
            RecordBatch::try_new(body_schema(table, true, false), rows.columns()[..=table.columns.len()].to_vec())?;
        let rows = match &self.part {
            Some(part) => filter_record_batch(&rows, &part.has(table, &rows).into())?,
            None => rows,
        };
        let weights = weights(&rows).unwrap_or_default();
        let unreadable = UnreadableCounts::of(weights);
        // Such a row shows that an old one with its key is not archived.
        let keeps_unreadable = side == ComparedSide::Database && table.history.archives();
        let is_compared = |(time, weight): (Option<RowTime>, &i64)| {
            Some((keeps_unreadable || as_unreadable(*weight).is_none()) && time.is_none_or(|time| time >= self.from))
        };
        let mask: BooleanArray = row_times(rows.column(table.time)).into_iter().zip(weights).map(is_compared).collect();
        let rows = rows_file::without_keys(table, &filter_record_batch(&rows, &mask)?, &self.deleted_keys)?;
        let rows = SourceShard::own_rows(self.shard.as_ref(), rows)?;
        Ok((rows_file::without_dropped_values(table, &rows)?, unreadable))
    }
}

/// Rows that change the numbers of unreadable rows and values by so many. Their own values mean nothing.
pub fn unreadable_rows(table: &Table, counts: &UnreadableCounts) -> Result<RecordBatch, ArrowError> {
    let weights = Int64Array::from_iter_values(counts.iter().map(|(part, count)| part.mark(count)));
    let mut columns: Vec<ArrayRef> = Vec::new();
    for column in &table.columns {
        let null = new_null_array(&column.kind.arrow(), weights.len());
        columns.push(if column.nullable {
            null
        } else {
            make_array(null.to_data().into_builder().nulls(None).build()?)
        });
    }
    columns.push(Arc::new(weights));
    RecordBatch::try_new(body_schema(table, true, false), columns)
}
