//! Assigns each row the id of its group.
//!
//! Invariant: rows have the same id exactly if all their group columns are equal. Nulls are equal to each other, as in
//! SQL's `group by`. Ids are dense, in the order of first appearance, over all blocks of a query.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Int64Type};

use super::block::Dictionary;
use super::codes;
use super::dense_ids::{DenseIds, NO_ID};
use super::long_texts::LongTexts;
use super::selection::Selection;

/// A group column of a block.
pub struct GroupKeys<'a> {
    pub array: ArrayRef,
    /// Set if the column has few distinct values.
    pub dictionary: Option<&'a Dictionary>,
}

/// Assigns ids to the values of one group column.
#[derive(Debug)]
pub struct GroupColumn {
    data_type: DataType,
    ids: DenseIds,
    long: LongTexts,
    scratch: Vec<i128>,
}

impl GroupColumn {
    pub fn new(data_type: DataType) -> Self {
        let ids = if data_type == DataType::Utf8 { DenseIds::of_texts() } else { DenseIds::default() };
        Self { data_type, ids, long: LongTexts::default(), scratch: Vec::new() }
    }

    /// Puts the value id of each selected row into `found`.
    fn key_ids(&mut self, keys: &GroupKeys<'_>, selected: &Selection, found: &mut Vec<u32>) {
        let Some(dictionary) = keys.dictionary else { return self.value_ids(keys.array.as_ref(), selected, found) };
        found.clear();
        // Assign an id only when a selected row has the value: others must not make a group.
        let mut known = [NO_ID; 1 << u8::BITS];
        found.resize(selected.len(), 0);
        let found = &mut found[..];
        selected.for_each(
            #[inline(always)]
            |place, row| {
                let at = usize::from(dictionary.ids[row]);
                if known[at] == NO_ID {
                    known[at] = self.id_at(&keys.array, dictionary.first_rows[at] as usize);
                }
                found[place] = known[at];
            },
        );
    }

    #[cold]
    fn id_at(&mut self, array: &dyn Array, row: usize) -> u32 {
        // Partition keys are mostly ints, and a block has hundreds of them.
        if let Some(ints) = array.as_primitive_opt::<Int64Type>().filter(|ints| ints.is_valid(row)) {
            return self.ids.id_of(ints.value(row).into());
        }
        let value = array.slice(row, 1);
        if value.logical_nulls().is_some_and(|nulls| nulls.null_count() > 0) {
            return self.ids.null_id();
        }
        self.scratch.clear();
        codes::encode(&value, &mut self.long, &mut self.scratch);
        self.ids.id_of(self.scratch[0])
    }

    /// Like `key_ids`, without a dictionary.
    pub fn value_ids(&mut self, array: &dyn Array, selected: &Selection, found: &mut Vec<u32>) {
        found.clear();
        found.reserve(selected.len());
        let nulls = array.logical_nulls().filter(|nulls| nulls.null_count() > 0);
        let nulls = nulls.as_ref();
        if let Some(texts) = array.as_string_opt::<i32>() {
            let (offsets, bytes) = (texts.value_offsets(), texts.value_data());
            self.ids.append_ids(TextCodes { offsets, bytes, long: &mut self.long }, nulls, selected, found);
        } else {
            self.scratch.clear();
            codes::encode(array, &mut self.long, &mut self.scratch);
            self.ids.append_ids(KnownCodes(&self.scratch), nulls, selected, found);
        }
    }

    pub fn bytes(&self) -> usize {
        self.ids.bytes() + self.long.bytes() + self.scratch.capacity() * size_of::<i128>()
    }

    fn values(&self, ids: impl Iterator<Item = u32>) -> ArrayRef {
        codes::decode(&self.data_type, ids.map(|id| self.ids.code(id)), &self.long)
    }
}

/// Returns the code of each row. This is a trait because a closure that is used in two loops would be inlined in
/// neither.
trait Codes {
    fn code(&mut self, row: usize) -> i128;
}

struct TextCodes<'a> {
    offsets: &'a [i32],
    bytes: &'a [u8],
    long: &'a mut LongTexts,
}

impl Codes for TextCodes<'_> {
    #[inline(always)]
    fn code(&mut self, row: usize) -> i128 {
        codes::text_code(self.bytes, self.offsets[row] as usize, self.offsets[row + 1] as usize, self.long)
    }
}

struct KnownCodes<'a>(&'a [i128]);

impl Codes for KnownCodes<'_> {
    #[inline(always)]
    fn code(&mut self, row: usize) -> i128 {
        self.0[row]
    }
}

impl DenseIds {
    /// Appends the id of each selected row's value to `found`.
    #[inline]
    fn append_ids(
        &mut self,
        mut codes: impl Codes,
        nulls: Option<&NullBuffer>,
        selected: &Selection,
        found: &mut Vec<u32>,
    ) {
        match (nulls, selected) {
            (None, Selection::All(rows)) => found.extend((0..*rows).map(|row| self.id_of(codes.code(row)))),
            (None, Selection::Rows(rows)) => found.extend(rows.iter().map(|row| self.id_of(codes.code(*row as usize)))),
            (Some(nulls), _) => selected.for_each(|_, row| {
                found.push(if nulls.is_null(row) { self.null_id() } else { self.id_of(codes.code(row)) });
            }),
        }
    }
}

/// Assigns ids to the groups of a query.
#[derive(Debug)]
pub struct QueryGroups {
    columns: Vec<GroupColumn>,
    /// For each column after the first: ids for pairs of (id so far, id of this column's value).
    pairs: Vec<DenseIds>,
    /// Reused: the value ids of one column.
    scratch: Vec<u32>,
}

impl QueryGroups {
    pub fn new(types: impl Iterator<Item = DataType>) -> Self {
        let columns: Vec<_> = types.map(GroupColumn::new).collect();
        let pairs = columns.iter().skip(1).map(|_| DenseIds::default()).collect();
        Self { columns, pairs, scratch: Vec::new() }
    }

    /// The number of groups. Without group columns there is one, even without rows.
    pub fn len(&self) -> usize {
        match (self.pairs.last(), self.columns.first()) {
            (Some(pairs), _) => pairs.len(),
            (None, Some(column)) => column.ids.len(),
            (None, None) => 1,
        }
    }

    /// Puts the group id of each selected row into `numbers`, in the order of the selection.
    pub fn assign(&mut self, keys: &[GroupKeys<'_>], selected: &Selection, ids: &mut Vec<u32>) {
        let Some((first, others)) = self.columns.split_first_mut() else {
            ids.clear();
            return ids.resize(selected.len(), 0);
        };
        first.key_ids(&keys[0], selected, ids);
        for ((column, pairs), keys) in others.iter_mut().zip(&mut self.pairs).zip(&keys[1..]) {
            column.key_ids(keys, selected, &mut self.scratch);
            for (id, second) in ids.iter_mut().zip(&self.scratch) {
                *id = pairs.id_of(i128::from(u64::from(*id) << 32 | u64::from(*second)));
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.columns.iter().map(GroupColumn::bytes).chain(self.pairs.iter().map(DenseIds::bytes)).sum()
    }

    /// About what `values` takes. That may be much more than `bytes`, since many groups can have one long text.
    pub fn values_bytes(&self) -> usize {
        let fixed = self.len() * self.columns.len() * size_of::<i128>();
        if self.columns.iter().all(|column| column.long.bytes() == 0) {
            return fixed;
        }
        let long = self.for_columns(|column, ids| match column.long.bytes() {
            0 => 0,
            _ => ids
                .iter()
                .filter_map(|id| codes::long_text_number(column.ids.code(*id)?))
                .map(|it| column.long.text(it).len())
                .sum(),
        });
        fixed + long.into_iter().sum::<usize>()
    }

    /// The group columns, with one row for each group.
    pub fn values(&self) -> Vec<ArrayRef> {
        self.for_columns(|column, ids| column.values(ids.iter().copied()))
    }

    /// `each` gets a column, and the id of each group's value in it.
    fn for_columns<T>(&self, each: impl Fn(&GroupColumn, &[u32]) -> T) -> Vec<T> {
        let mut ids: Vec<u32> = (0..self.len() as u32).collect();
        let mut found = Vec::with_capacity(self.columns.len());
        for (column, pairs) in self.columns.iter().skip(1).zip(&self.pairs).rev() {
            let pair = |id: u32| pairs.code(id).expect("a pair is not null") as u64;
            found.push(each(column, &ids.iter().map(|id| pair(*id) as u32).collect::<Vec<_>>()));
            ids.iter_mut().for_each(|id| *id = (pair(*id) >> 32) as u32);
        }
        found.extend(self.columns.first().map(|first| each(first, &ids)));
        found.reverse();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use arrow::array::{Int64Array, RecordBatch, StringArray};
    use arrow::datatypes::Int64Type;
    use proptest::prelude::*;

    use crate::engine::block::Block;

    type Row = (Option<i64>, Option<String>);

    proptest! {
        #[test]
        fn rows_share_a_group_id_exactly_if_their_group_columns_are_equal(
            blocks in prop::collection::vec(
                prop::collection::vec(
                    (prop::option::of(-2i64..2), prop::option::of("[a-c]{0,2}|[a-b]{16,17}")), 0..20,
                ), 0..4,
            ),
            learns: bool,
        ) {
            let mut groups = QueryGroups::new([DataType::Int64, DataType::Utf8].into_iter());
            let mut expected: Vec<Row> = Vec::new();
            let mut ids = Vec::new();
            for rows in &blocks {
                let ints: Int64Array = rows.iter().map(|row| row.0).collect();
                let texts: StringArray = rows.iter().map(|row| row.1.as_deref()).collect();
                let columns: [ArrayRef; 2] = [Arc::new(ints), Arc::new(texts)];
                let block = learns.then(|| Block::from(
                    RecordBatch::try_from_iter([("i", columns[0].clone()), ("t", columns[1].clone())]).expect("one length"),
                ));
                let keys = |column: usize| GroupKeys {
                    array: columns[column].clone(),
                    dictionary: block.as_ref().and_then(|block| block.column(column).dictionary()),
                };
                groups.assign(&[keys(0), keys(1)], &Selection::All(rows.len()), &mut ids);
                for (row, id) in rows.iter().zip(&ids) {
                    let position = expected.iter().position(|group| group == row);
                    let position = position.unwrap_or_else(|| { expected.push(row.clone()); expected.len() - 1 });
                    prop_assert_eq!(position, *id as usize);
                }
            }
            let values = groups.values();
            let (ints, texts) = (values[0].as_primitive::<Int64Type>(), values[1].as_string::<i32>());
            let found: Vec<Row> = ints.iter().zip(texts).map(|(i, t)| (i, t.map(str::to_owned))).collect();
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn without_group_columns_there_is_one_group_even_without_rows() {
        let mut groups = QueryGroups::new(std::iter::empty());
        let mut ids = Vec::new();
        groups.assign(&[], &Selection::All(3), &mut ids);
        assert_eq!((groups.len(), ids, groups.values().len()), (1, vec![0, 0, 0], 0));
    }
}
