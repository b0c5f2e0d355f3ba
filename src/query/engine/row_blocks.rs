//! Makes blocks of what a scan gives of a partition's rows: some columns, in any order. Pure.
//!
//! Invariant: an answer does not depend on how the rows are spread over files.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, NullArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use holdfast_model::aggregate_call::Function;
use holdfast_model::collation::Collation;
use holdfast_model::expr::Expr;

use super::block::Block;
use super::order::{Slice, SortOrder, sorted_rows};
use crate::QueryError;
use crate::sql::plan::QueryPlan;

/// A block's intermediate values stay in the processor's cache.
const BLOCK_ROWS: usize = 16 << 10;
const TIME: usize = 0;
const PARTITION_KEY: usize = 1;

pub struct RowBlocks {
    /// What to scan, ascending.
    pub columns: Vec<usize>,
    /// The table's. The other columns have a type that needs no memory.
    schema: SchemaRef,
    is_listing: bool,
}

impl RowBlocks {
    pub fn for_plan(plan: &QueryPlan) -> Self {
        let (table, is_listing) = (&plan.table.metric.table, plan.grouping.is_none());
        let mut columns: BTreeSet<usize> = plan.columns().collect();
        if is_listing {
            let of_key = table.columns_of_rows().into_iter().enumerate().filter(|(_, it)| table.key.contains(it));
            columns.extend(of_key.map(|(column, _)| column).chain([TIME, PARTITION_KEY]));
        }
        let field = |(column, field): (usize, &FieldRef)| match columns.contains(&column) {
            true => field.clone(),
            false => Arc::new(Field::new(field.name(), DataType::Null, true)),
        };
        let fields: Vec<_> = plan.table.schema.fields().iter().enumerate().map(field).collect();
        Self { columns: columns.into_iter().collect(), schema: Arc::new(Schema::new(fields)), is_listing }
    }

    /// Rows that are listed come by partition key and time. Groups are sorted in the end instead, which costs less.
    pub fn of_partition(&self, mut scanned: Vec<RecordBatch>) -> Result<Vec<Block>, QueryError> {
        if scanned.is_empty() {
            return Ok(vec![RecordBatch::new_empty(self.schema.clone()).into()]);
        }
        if let Some(first) = scanned.first().filter(|_| self.is_listing) {
            let order = [PARTITION_KEY, TIME].into_iter().chain(PARTITION_KEY + 1..self.columns.len());
            scanned = vec![sorted_by(
                &concat_batches(first.schema_ref(), &scanned)?,
                order.map(|column| (column, Collation::Bytes)),
            )?];
        }
        let mut blocks = Vec::new();
        for rows in scanned {
            for first in (0..rows.num_rows()).step_by(BLOCK_ROWS) {
                blocks.push(self.block(&rows.slice(first, BLOCK_ROWS.min(rows.num_rows() - first)))?);
            }
        }
        Ok(blocks)
    }

    fn block(&self, rows: &RecordBatch) -> Result<Block, QueryError> {
        let mut columns = vec![Arc::new(NullArray::new(rows.num_rows())) as ArrayRef; self.schema.fields().len()];
        for (column, values) in self.columns.iter().zip(rows.columns()) {
            columns[*column] = values.clone();
        }
        Ok(RecordBatch::try_new(with_types_of(&self.schema, &columns), columns)?.into())
    }
}

/// The columns whose values matter only to distinct counts by bytes. Numbers that are equal where they are equal do as well.
pub fn only_counted(plan: &QueryPlan) -> BTreeSet<usize> {
    let mut counted = BTreeSet::new();
    let mut others: BTreeSet<usize> = plan.day_filter.iter().chain(&plan.filter).flat_map(Expr::columns).collect();
    if let Some(grouping) = &plan.grouping {
        let of_table = |expr: &Expr| Vec::from_iter(expr.columns().into_iter().map(|read| plan.read_columns[read]));
        others.extend(grouping.keys.iter().flat_map(of_table));
        for call in &grouping.aggregates {
            let is_plain = call.function == Function::CountDistinct && call.collation.is_bytes();
            match call.argument.as_ref().and_then(Expr::as_column).filter(|_| is_plain) {
                Some(read) => drop(counted.insert(plan.read_columns[read])),
                None => others.extend(call.argument.iter().flat_map(of_table)),
            }
            others.extend(call.filter.iter().flat_map(of_table));
            others.extend(call.currency.and_then(|it| it.column()).map(|read| plan.read_columns[read]));
        }
    }
    &counted - &others
}

/// The same, unless some of the columns have come as numbers.
pub(super) fn with_types_of(schema: &SchemaRef, columns: &[ArrayRef]) -> SchemaRef {
    let is_numbered = |column: &ArrayRef| *column.data_type() == DataType::UInt32;
    if !columns.iter().any(is_numbered) {
        return schema.clone();
    }
    let fields = schema.fields().iter().zip(columns).map(|(field, column)| match is_numbered(column) {
        true => Arc::new(Field::new(field.name(), DataType::UInt32, true)),
        false => field.clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

pub(super) fn sorted_by(
    rows: &RecordBatch,
    columns: impl Iterator<Item = (usize, Collation)>,
) -> Result<RecordBatch, QueryError> {
    if rows.num_rows() < 2 {
        return Ok(rows.clone());
    }
    let ascending = |collation| SortOrder { descending: false, nulls_first: true, collation };
    let keys: Vec<_> = columns.map(|(column, collation)| (rows.column(column).clone(), ascending(collation))).collect();
    let order = sorted_rows(&keys, rows.num_rows(), Slice { offset: 0, limit: None });
    Ok(take_record_batch(rows, &UInt32Array::from(order))?)
}
