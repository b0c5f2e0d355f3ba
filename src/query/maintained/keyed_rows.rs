//! Turns the rows that a join, a group or a window must remember into entries of an index, and back. Pure.
//!
//! Invariant: equal rows give equal entries, so a retraction cancels its row. Keys that SQL takes for equal have one slot.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, Result};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, new_null_array};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use arrow::row::{RowConverter, SortField};
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntry};
use xxhash_rust::xxh3::xxh3_128;

use super::isolation::FlowingRows;
use super::tally::LeftOutRows;
use crate::QueryError;
use crate::relational::budget::WorkBudget;
use crate::relational::columns::{ColumnNumber, ColumnSet, QueryColumns};
use crate::relational::run::batch::LazyBatch;

pub struct KeyedRows {
    pub index: usize,
    /// Before them stands whether the row is tainted.
    columns: Vec<ColumnNumber>,
    types: Vec<DataType>,
    converter: RowConverter,
    /// Says whose rows they are.
    owner: Option<ColumnNumber>,
    /// An entry's row with only nulls, which is not tainted.
    pub nulls: Vec<u8>,
}

pub struct DecodedEntries {
    pub rows: LazyBatch,
    pub are_tainted: BooleanArray,
}

/// What becomes of a row that has a null in its key, and is not tainted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NullKeys {
    /// As in a group.
    AreEqual,
    /// It gets `FamilySlot::NO_KEY`.
    MatchNothing,
}

impl KeyedRows {
    pub fn new(
        index: usize,
        stored: &ColumnSet,
        owner: Option<ColumnNumber>,
        all: &QueryColumns,
    ) -> Result<Self, QueryError> {
        let columns: Vec<_> = stored.iter().copied().collect();
        let types: Vec<_> = columns.iter().map(|column| all[*column].data_type.clone()).collect();
        let converter =
            RowConverter::new([DataType::Boolean].iter().chain(&types).cloned().map(SortField::new).collect())?;
        let mut nulls: Vec<ArrayRef> = vec![Arc::new(BooleanArray::from(vec![false]))];
        nulls.extend(types.iter().map(|data_type| new_null_array(data_type, 1)));
        let nulls = converter.convert_columns(&nulls)?.row(0).data().to_vec();
        Ok(Self { index, columns, types, converter, owner, nulls })
    }

    pub fn layout(&self) -> String {
        self.columns.iter().zip(&self.types).map(|(column, data_type)| format!("{column} {data_type},")).collect()
    }

    /// Consolidated. A tainted row whose key is unknown ends here, in `left_out`.
    pub fn entries(
        &self,
        changes: &mut FlowingRows,
        keys: &[ArrayRef],
        null_keys: NullKeys,
        left_out: &mut LeftOutRows,
        budget: &WorkBudget,
    ) -> Result<EntryList> {
        let are_tainted: BooleanArray = changes.marks.iter().map(|mark| mark.is_tainted).collect::<Vec<_>>().into();
        let mut columns: Vec<ArrayRef> = vec![Arc::new(are_tainted)];
        columns.extend(changes.rows.columns(&self.columns, budget)?);
        let rows = self.converter.convert_columns(&columns)?;
        let owners = self.owner.map(|owner| changes.rows.column(owner, budget)).transpose()?;
        let nulls: Vec<_> = keys.iter().filter_map(|key| key.logical_nulls()).collect();
        let mut entries = EntryList::default();
        for (row, (mark, slot)) in changes.marks.iter().zip(slots(keys)?).enumerate() {
            let has_null = nulls.iter().any(|nulls| nulls.is_null(row));
            if has_null && mark.is_tainted {
                left_out.add_tainted(owners.as_ref(), row, mark.weight);
                continue;
            }
            let slot = if has_null && null_keys == NullKeys::MatchNothing { FamilySlot::NO_KEY } else { slot };
            entries.push(JoinEntry { slot, row: rows.row(row).data(), weight: stored_weight(mark.weight)? });
        }
        entries.consolidate();
        Ok(entries)
    }

    pub fn decode(&self, entries: &EntryList) -> Result<DecodedEntries> {
        let parser = self.converter.parser();
        let mut columns = self.converter.convert_rows(entries.iter().map(|entry| parser.parse(entry.row)))?;
        let are_tainted = columns.remove(0).as_boolean().clone();
        Ok(DecodedEntries {
            rows: LazyBatch::new(entries.len(), self.columns.iter().copied().zip(columns)),
            are_tainted,
        })
    }
}

pub fn stored_weight(weight: i64) -> Result<i32> {
    weight.try_into().ok().context("it has billions of equal rows; look for a join that multiplies them")
}

fn slots(keys: &[ArrayRef]) -> Result<Vec<FamilySlot>> {
    if let [key] = keys
        && let Some(ints) = key.as_primitive_opt::<Int64Type>()
    {
        // In their order, so that ids which were made together are in one block of a run.
        let slot = |int: Option<i64>| {
            int.map_or(FamilySlot::NO_KEY, |int| FamilySlot(u128::from(int.abs_diff(i64::MIN)) << 1))
        };
        return Ok(ints.iter().map(|int| slot(int).parents()).collect());
    }
    let with_one_zero = |key: &ArrayRef| match key.as_primitive_opt::<Float64Type>() {
        Some(doubles) => Arc::new(doubles.unary::<_, Float64Type>(|double| double + 0.0)) as ArrayRef,
        None => key.clone(),
    };
    let converter = RowConverter::new(keys.iter().map(|key| SortField::new(key.data_type().clone())).collect())?;
    let rows = converter.convert_columns(&keys.iter().map(with_one_zero).collect::<Vec<_>>())?;
    Ok(rows.iter().map(|row| FamilySlot(xxh3_128(row.data())).parents()).collect())
}

/// The places of each slot's entries in a consolidated list.
pub fn by_slot(entries: &EntryList) -> impl Iterator<Item = (FamilySlot, Range<usize>)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let slot = (start < entries.len()).then(|| entries.get(start).slot)?;
        let end = (start..entries.len()).find(|at| entries.get(*at).slot != slot).unwrap_or(entries.len());
        Some((slot, std::mem::replace(&mut start, end)..end))
    })
}

/// What a slot has once these of `changed` are added to `before`.
pub fn after(before: &EntryList, changed: &EntryList, places: Range<usize>, after: &mut EntryList) {
    after.clear();
    before.iter().chain(places.map(|at| changed.get(at))).for_each(|entry| after.push(entry));
    after.consolidate();
}
