//! Finds the rows of a child that go with deleted parents. Pure.
//!
//! Invariant: a delete takes back exactly the rows that name its key at its position: none that has gone before, and none that comes later.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use anyhow::{Result, ensure};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Decimal128Array, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, filter_record_batch, take, take_record_batch};
use arrow::datatypes::{Decimal128Type, Int64Type};
use holdfast_model::batch::hours;
use holdfast_model::id::{Key, KeyValue, PartitionId};
use holdfast_model::position::Position;
use holdfast_model::rows::{body_schema, weights};
use holdfast_model::schema::Table;
use holdfast_model::unreadable::as_unreadable;
use holdfast_tiers::archive::rows_file::without_dropped_values;

use super::parent_deletes::ParentDelete;
use crate::compare::range_sums::row_bytes;
use crate::rows::row_buffer::PartitionBuffer;

/// The deletes of one cut that concern one child.
pub struct DeletedParents {
    pub table: Arc<Table>,
    column: usize,
    /// In order: a key may come back, and be deleted again.
    positions: HashMap<Key, Vec<Position>>,
    /// The keys that are texts, as `folded` has them.
    folded: HashSet<String>,
}

/// What the usual collations compare of a text. Of other letters than ASCII that is not known here.
fn folded(text: &str) -> Result<String> {
    ensure!(text.bytes().all(|byte| matches!(byte, b' '..=b'~')), "a key has other letters than ASCII");
    Ok(text.trim_end().to_ascii_lowercase())
}

pub fn keys(column: &ArrayRef) -> Vec<Option<Key>> {
    match column.as_primitive_opt::<Int64Type>() {
        Some(values) => values.iter().map(|value| value.map(Key::int)).collect(),
        None => column.as_string::<i32>().iter().map(|value| value.map(Key::text)).collect(),
    }
}

/// Of rows whose last column has them.
pub fn positions(rows: &RecordBatch) -> Vec<Position> {
    let column = rows.column(rows.num_columns() - 1).as_primitive::<Decimal128Type>();
    column.values().iter().map(|position| Position(*position as u128)).collect()
}

impl DeletedParents {
    pub fn new(table: Arc<Table>, column: usize, mut deletes: Vec<ParentDelete>) -> Result<Self> {
        let mut all = Self { table, column, positions: HashMap::new(), folded: HashSet::new() };
        deletes.sort_by_key(|delete| delete.position);
        for ParentDelete { key, position, .. } in deletes {
            if let KeyValue::Text(text) = key.value() {
                let is_new = all.folded.insert(folded(text)?);
                ensure!(is_new || all.positions.contains_key(&key), "a key is written in two ways");
            }
            all.positions.entry(key).or_default().push(position);
        }
        Ok(all)
    }

    /// The position right before the first delete.
    pub fn before(&self) -> Position {
        self.positions.values().flatten().min().map_or(Position::ZERO, |first| Position(first.0 - 1))
    }

    /// The partition keys of the rows; `None`: any. A text may be written otherwise in the child, and so be in any partition.
    pub fn partition_keys(&self) -> Option<Vec<Key>> {
        let are_known = self.column == self.table.partition_by && self.folded.is_empty();
        are_known.then(|| self.positions.keys().cloned().collect())
    }

    /// Those of the rows that name a deleted parent. Rows that cannot be read count nowhere, and are left out.
    pub fn children(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let is_child = |(key, weight): (Option<Key>, &i64)| {
            let Some(key) = key.filter(|_| as_unreadable(*weight).is_none()) else { return Ok(Some(false)) };
            let is_child = self.positions.contains_key(&key);
            if let (false, KeyValue::Text(text)) = (is_child, key.value()) {
                ensure!(!self.folded.contains(&folded(text)?), "a key is written in two ways");
            }
            Ok(Some(is_child))
        };
        let weighted = keys(rows.column(self.column)).into_iter().zip(weights(rows).unwrap_or_default());
        let mask = weighted.map(is_child).collect::<Result<BooleanArray>>()?;
        Ok(without_dropped_values(&self.table, &filter_record_batch(rows, &mask)?)?)
    }

    /// The rows that take the children of one partition back, with weights and positions. `earlier`: its `children` up to `known_to`, which is
    /// before the first delete. `cut`: its rows that are about to be published.
    pub fn removals(
        &self,
        earlier: &[RecordBatch],
        known_to: Position,
        cut: Option<&RecordBatch>,
    ) -> Result<RecordBatch> {
        let (width, cut) = (self.table.columns.len(), cut.map(|rows| self.children(rows)).transpose()?);
        let weighted: Vec<usize> = (0..=width).collect();
        let all = earlier.iter().chain(&cut).map(|rows| rows.project(&weighted)).collect::<Result<Vec<_>, _>>()?;
        let all = concat_batches(&body_schema(&self.table, true, false), &all)?;
        let mut came = vec![Some(known_to); earlier.iter().map(RecordBatch::num_rows).sum()];
        came.extend(cut.iter().flat_map(positions).map(|position| (position > known_to).then_some(position)));
        let (values, weights) = (row_bytes(&all, 0..width)?, weights(&all).unwrap_or_default());
        // Each delete leaves its key without rows, so a change matters to the next one alone.
        let mut sums = BTreeMap::new();
        for (row, key) in keys(all.column(self.column)).into_iter().enumerate() {
            let deletes = key.and_then(|key| self.positions.get(&key)).zip(came[row]);
            if let Some(next) = deletes.and_then(|(all, came)| all.get(all.partition_point(|it| *it <= came))) {
                sums.entry((*next, values.row(row))).or_insert((row as u32, 0)).1 += weights[row];
            }
        }
        sums.retain(|_, (_, sum)| *sum != 0);
        ensure!(sums.values().all(|(_, sum)| *sum > 0), "a row was taken back that never counted");
        let rows = UInt32Array::from_iter_values(sums.values().map(|(row, _)| *row));
        let columns = all.columns()[..width].iter().map(|column| take(column, &rows, None));
        let mut columns = columns.collect::<Result<Vec<_>, _>>()?;
        columns.push(Arc::new(Int64Array::from_iter_values(sums.values().map(|(_, sum)| -sum))));
        let at = Decimal128Array::from_iter_values(sums.keys().map(|(position, _)| position.0 as i128));
        columns.push(Arc::new(at.with_precision_and_scale(38, 0)?));
        Ok(RecordBatch::try_new(body_schema(&self.table, true, true), columns)?)
    }
}

/// Puts removals among the table's rows of a cut, in the order of positions.
pub fn merge(
    table: &Table,
    cut: &mut Vec<PartitionBuffer>,
    partition: PartitionId,
    removals: &RecordBatch,
) -> Result<()> {
    let logged = cut.iter().position(|part| part.partition == partition).map(|at| cut.remove(at));
    let rows = concat_batches(removals.schema_ref(), logged.iter().map(|part| &part.rows).chain([removals]))?;
    let (positions, mut order) = (positions(&rows), (0..rows.num_rows() as u32).collect::<Vec<_>>());
    order.sort_by_key(|row| positions[*row as usize]);
    let rows = take_record_batch(&rows, &UInt32Array::from(order))?;
    let changes = logged.map_or(0, |part| part.changes) + removals.num_rows() as u32;
    cut.push(PartitionBuffer { partition, changes, hours: hours(rows.column(table.time)), rows });
    Ok(())
}

#[cfg(test)]
mod tests {
    use arrow::array::new_null_array;
    use arrow::datatypes::DataType;
    use proptest::prelude::*;

    use super::*;

    /// Position, order, item and weight.
    type Change = (u128, i64, i64, i64);

    fn batch(table: &Table, changes: &[Change]) -> RecordBatch {
        let ints = |of: fn(&Change) -> i64| Arc::new(Int64Array::from_iter_values(changes.iter().map(of))) as ArrayRef;
        let at = Decimal128Array::from_iter_values(changes.iter().map(|it| it.0 as i128));
        let at = Arc::new(at.with_precision_and_scale(38, 0).expect("they fit"));
        let no_time = new_null_array(&DataType::Date32, changes.len());
        let columns = vec![ints(|it| it.1), ints(|it| it.2), no_time, ints(|it| it.3), at];
        RecordBatch::try_new(body_schema(table, true, true), columns).expect("the table's columns")
    }

    proptest! {
        /// A step adds or removes an order's item; without an item it deletes the order.
        #[test]
        fn removals_are_what_a_log_of_cascades_would_have_however_much_is_counted_already(
            steps in prop::collection::vec((0..3i64, prop::option::weighted(0.8, 0..3i64)), 1..40),
            (cut_from, counted_to) in (0..20u128, 0..40u128),
        ) {
            let text = "name = 'items'\nkey = ['of', 'id']\ncolumns = { of = 'int', id = 'int' }";
            let table = Arc::new(Table::new(&toml::from_str(text).expect("a table")).expect("it is consistent"));
            let (mut items, mut logged, mut cascaded, mut deletes) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
            for (at, (order, item)) in (1..).zip(steps) {
                items.sort_unstable();
                let is_meant = |it: &mut (i64, i64)| it.0 == order && item.is_none_or(|item| it.1 == item);
                let gone: Vec<Change> = items.extract_if(.., is_meant).map(|it| (at, it.0, it.1, -1)).collect();
                match item {
                    Some(item) if gone.is_empty() => {
                        items.push((order, item));
                        logged.push((at, order, item, 1));
                    }
                    None if at > cut_from => {
                        deletes.push(ParentDelete { child: 0, key: Key::int(order), position: Position(at) });
                        cascaded.extend(gone);
                    }
                    _ => logged.extend(gone),
                }
            }
            let parents = DeletedParents::new(table.clone(), 0, deletes).expect("keys are numbers");
            let known_to = Position(counted_to.max(cut_from)).min(parents.before());
            let up_to = |end: u128| logged.partition_point(|it| it.0 <= end);
            let earlier = parents.children(&batch(&table, &logged[..up_to(known_to.0)])).expect("no doubt");
            let found = parents.removals(&[earlier], known_to, Some(&batch(&table, &logged[up_to(cut_from)..])));
            prop_assert_eq!(found.expect("no doubt"), batch(&table, &cascaded));
        }
    }
}
