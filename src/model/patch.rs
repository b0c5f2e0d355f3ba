//! Patches: the changed rows of a large block, which a sink stores beside the block and merges into it when it is read. Pure.
//!
//! Invariant: a block with its patches has the rows that its owner would encode, in the same order. A missing patch is an error.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, MutableArrayData, RecordBatch, make_array, make_comparator};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::block::StoredBlock;
use super::codec::{self, CodecError};
use super::id::Tip;
use super::joined_rows::decode_joined;
use super::rows::decode_rows;
use super::split_rows::PartEncoder;

/// How a column is stored and ordered. Most sinks know no definitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum PhysicalType {
    Bit,
    Int32,
    /// Also doubles, which are never part of a key.
    Int64,
    Int128,
    Text,
}

impl PhysicalType {
    fn of(data_type: &DataType) -> Self {
        match data_type {
            DataType::Boolean => Self::Bit,
            DataType::Date32 => Self::Int32,
            DataType::Int64 | DataType::Float64 | DataType::Timestamp(..) => Self::Int64,
            DataType::Decimal128(..) => Self::Int128,
            DataType::Utf8 => Self::Text,
            other => panic!("no metric table has a column of {other}"),
        }
    }

    fn field(self) -> Field {
        let data_type = match self {
            Self::Bit => DataType::Boolean,
            Self::Int32 => DataType::Int32,
            Self::Int64 => DataType::Int64,
            Self::Int128 => DataType::Decimal128(38, 0),
            Self::Text => DataType::Utf8,
        };
        Field::new("", data_type, true)
    }
}

/// Upserts and deletes of a block's rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChanges {
    types: Vec<PhysicalType>,
    /// The first columns identify and order the rows: window and groups.
    key_columns: usize,
    /// The table's columns, and whether the row is deleted.
    #[serde(with = "codec::byte_string")]
    rows: Bytes,
}

impl RowChanges {
    /// There must be a row.
    pub fn new(rows: &RecordBatch, key_columns: usize, deleted: BooleanArray) -> Self {
        let columns = rows.columns().iter().cloned().chain([Arc::new(deleted) as ArrayRef]).collect();
        let flagged = RecordBatch::try_new(with_flag(&rows.schema()), columns).expect("each row has a flag");
        let types = rows.columns().iter().map(|column| PhysicalType::of(column.data_type())).collect();
        Self { types, key_columns, rows: PartEncoder::new(&flagged).encode(0..rows.num_rows()).into() }
    }

    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.types.len() + self.rows.len()
    }
}

/// What one emission changes in a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPatch {
    /// The block's version before and after.
    pub previous: Tip,
    pub version: Tip,
    /// Oldest first.
    pub changes: Vec<RowChanges>,
}

impl BlockPatch {
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.changes.iter().map(RowChanges::bytes).sum::<usize>()
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("patch", bytes)
    }
}

/// The net effect of some patches.
#[derive(Debug)]
pub struct NetChanges {
    pub rows: RecordBatch,
    /// The last of `rows` for each key, in the order of keys, and whether it is deleted.
    pub latest: Vec<(usize, bool)>,
}

impl NetChanges {
    pub fn of(schema: &SchemaRef, patches: &[BlockPatch]) -> Result<Self, CodecError> {
        let changes = patches.iter().flat_map(|patch| &patch.changes);
        let mut rows = decode_joined(&with_flag(schema), changes.map(|changes| &changes.rows))?;
        let deleted = rows.remove_column(schema.fields().len());
        let compare = key_order(&rows, &rows, first_changes(patches)?.key_columns)?;
        // The sort is stable, so each key begins with its latest change.
        let mut order: Vec<usize> = (0..rows.num_rows()).rev().collect();
        order.sort_by(|one, other| compare(*one, *other));
        order.dedup_by(|one, other| compare(*one, *other).is_eq());
        Ok(Self { latest: order.into_iter().map(|row| (row, deleted.as_boolean().value(row))).collect(), rows })
    }
}

/// The block after its patches, oldest first.
pub fn apply(block: StoredBlock, patches: &[BlockPatch]) -> Result<StoredBlock, CodecError> {
    if patches.is_empty() {
        return Ok(block);
    }
    let follow = |version: Tip, patch: &BlockPatch| match patch.previous == version {
        true => Ok(patch.version),
        false => Err(malformed(format!("it follows version {}, but the block has {version}", patch.previous))),
    };
    let version = patches.iter().try_fold(block.version, follow)?;
    let RowChanges { types, key_columns, .. } = first_changes(patches)?;
    let schema = Arc::new(Schema::new(types.iter().map(|it| it.field()).collect::<Vec<_>>()));
    let (stored, changes) = (decode_rows(&schema, &block.rows)?, NetChanges::of(&schema, patches)?);
    let runs = merged_runs(stored.num_rows(), &changes.latest, key_order(&stored, &changes.rows, *key_columns)?);
    let count: usize = runs.iter().map(|(_, rows)| rows.len()).sum();
    if count == 0 {
        return Err(malformed("it leaves no row"));
    }
    let column = |(stored, changed): (&ArrayRef, &ArrayRef)| {
        let sources = [stored.to_data(), changed.to_data()];
        let mut merged = MutableArrayData::try_new(sources.iter().collect(), false, count)?;
        runs.iter().try_for_each(|(source, rows)| merged.try_extend(*source, rows.start, rows.end))?;
        Ok(make_array(merged.freeze()))
    };
    let columns = stored.columns().iter().zip(changes.rows.columns()).map(column).collect::<Result<_, _>>();
    let rows = columns.and_then(|columns| RecordBatch::try_new(schema, columns)).map_err(malformed)?;
    Ok(StoredBlock { version, rows: PartEncoder::new(&rows).encode(0..count).into() })
}

/// The merged rows as runs of stored rows (0) and of changed ones (1).
fn merged_runs(
    stored: usize,
    latest: &[(usize, bool)],
    compare: impl Fn(usize, usize) -> Ordering,
) -> Vec<(usize, Range<usize>)> {
    let (mut runs, mut next) = (Vec::new(), 0);
    for &(row, is_deleted) in latest {
        let (mut at, mut end) = (next, stored);
        while at < end {
            let middle = at.midpoint(end);
            (at, end) = if compare(middle, row).is_lt() { (middle + 1, end) } else { (at, middle) };
        }
        runs.push((0, next..at));
        runs.extend((!is_deleted).then_some((1, row..row + 1)));
        next = at + usize::from(at < stored && compare(at, row).is_eq());
    }
    runs.push((0, next..stored));
    runs
}

/// Compares a row of `left` with one of `right` as owners sort them: column by column, nulls first.
fn key_order(
    left: &RecordBatch,
    right: &RecordBatch,
    key_columns: usize,
) -> Result<impl Fn(usize, usize) -> Ordering + use<>, CodecError> {
    let options = SortOptions { descending: false, nulls_first: true };
    let pairs = left.columns().iter().zip(right.columns()).take(key_columns);
    let columns = pairs.map(|(left, right)| make_comparator(left, right, options));
    let columns = columns.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
    Ok(move |one, other| columns.iter().fold(Ordering::Equal, |order, compare| order.then_with(|| compare(one, other))))
}

fn first_changes(patches: &[BlockPatch]) -> Result<&RowChanges, CodecError> {
    patches.first().and_then(|patch| patch.changes.first()).ok_or_else(|| malformed("it changes nothing"))
}

fn with_flag(schema: &Schema) -> SchemaRef {
    let flag = Arc::new(Field::new("_deleted", DataType::Boolean, false));
    Arc::new(Schema::new(schema.fields().iter().cloned().chain([flag]).collect::<Vec<_>>()))
}

fn malformed(reason: impl ToString) -> CodecError {
    CodecError::malformed("patch", reason)
}
