//! The values that each group has seen, for `count(distinct …)`. Pure.
//!
//! Invariant: a value is new to a group exactly once. Only the values of rows that some aggregate counts are kept.
//! A scan may have numbered the values already. Then all blocks have them as `UInt32`, which no column of a table is.

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, UInt32Type};
use hashbrown::HashSet;

use super::dense_ids::NO_ID;
use super::groups::GroupColumn;
use super::selection::Selection;
use crate::QueryError;

#[derive(Debug)]
pub struct Distinct {
    column: GroupColumn,
    seen: SeenIds,
    /// Its ids are its own or its query's, and not those of a scan.
    has_local_ids: bool,
    scratch: Vec<u32>,
}

/// Of values, by group.
#[derive(Debug, Default)]
struct SeenIds {
    /// A bit for each. Most distinct counts have only this group.
    in_first: Vec<u64>,
    /// The group is in the upper half.
    in_others: HashSet<u64>,
}

/// The ids of an argument that several distinct counts have, as for two spans. So each row's value is looked up once.
#[derive(Debug)]
pub struct SharedIds {
    column: GroupColumn,
    /// For the rows of the present block, as far as they were needed.
    of_rows: Vec<u32>,
}

impl SeenIds {
    /// Is it new?
    #[inline]
    fn insert(&mut self, group: u32, id: u32) -> bool {
        if group > 0 {
            return self.in_others.insert(u64::from(group) << 32 | u64::from(id));
        }
        let word = (id / u64::BITS) as usize;
        if word >= self.in_first.len() {
            self.in_first.resize(word + 1, 0);
        }
        let before = self.in_first[word];
        self.in_first[word] |= 1 << (id % u64::BITS);
        self.in_first[word] != before
    }

    /// Gives how many are new to the first group.
    fn unite_first(&mut self, other: &[u64]) -> i64 {
        self.in_first.resize(self.in_first.len().max(other.len()), 0);
        let mut new = 0;
        for (own, more) in self.in_first.iter_mut().zip(other) {
            new += i64::from((more & !*own).count_ones());
            *own |= more;
        }
        new
    }
}

impl Distinct {
    pub fn new(data_type: DataType) -> Self {
        Self {
            column: GroupColumn::new(data_type),
            seen: SeenIds::default(),
            has_local_ids: false,
            scratch: Vec::new(),
        }
    }

    pub fn bytes(&self) -> usize {
        self.column.bytes() + size_of_val(&self.seen.in_first[..]) + self.seen.in_others.allocation_size()
    }

    /// Calls `new` with the group and the row of each value that is new to its group. `groups` has one entry for each selected row.
    pub fn add(&mut self, groups: &[u32], array: &dyn Array, selected: &Selection, mut new: impl FnMut(u32, usize)) {
        self.note_values(array);
        match array.as_primitive_opt::<UInt32Type>() {
            Some(numbers) => {
                self.scratch.clear();
                selected.for_each(|_, row| self.scratch.push(numbers.value(row)));
            }
            None => self.column.value_ids(array, selected, &mut self.scratch),
        }
        selected.for_each(|place, row| {
            if self.seen.insert(groups[place], self.scratch[place]) {
                new(groups[place], row);
            }
        });
    }

    /// Those of a block.
    pub fn note_values(&mut self, values: &dyn Array) {
        self.has_local_ids |= *values.data_type() != DataType::UInt32;
    }

    /// Adds the values of other rows with the same numbering. `groups`: for each group of `other`, the same one here.
    pub fn merge(&mut self, other: &Self, groups: &[u32], counts: &mut [i64]) -> Result<(), QueryError> {
        if self.has_local_ids || other.has_local_ids {
            return Err(QueryError::Internal("only distinct counts of numbered values can be merged".into()));
        }
        let SeenIds { in_first, in_others } = &other.seen;
        let mut add = |group: u32, id: u32| counts[group as usize] += i64::from(self.seen.insert(group, id));
        in_others.iter().for_each(|pair| add(groups[(pair >> 32) as usize], *pair as u32));
        match groups.first() {
            None => {}
            Some(0) => counts[0] += self.seen.unite_first(in_first),
            Some(group) => {
                for (mut bits, first) in in_first.iter().copied().zip((0..).step_by(u64::BITS as usize)) {
                    while bits != 0 {
                        add(*group, first + bits.trailing_zeros());
                        bits &= bits - 1;
                    }
                }
            }
        }
        Ok(())
    }

    /// In place of `add`, for all blocks. `ids`: one for each row of the block.
    pub fn count_ids(&mut self, groups: &[u32], ids: &[u32], selected: &Selection, counts: &mut [i64]) {
        selected.for_each(
            #[inline(always)]
            |place, row| counts[groups[place] as usize] += i64::from(self.seen.insert(groups[place], ids[row])),
        );
    }
}

impl SharedIds {
    pub fn new(data_type: DataType) -> Self {
        Self { column: GroupColumn::new(data_type), of_rows: Vec::new() }
    }

    pub fn bytes(&self) -> usize {
        self.column.bytes()
    }

    pub fn begin_block(&mut self) {
        self.of_rows.clear();
    }

    /// One for each row of the block. Only those of the selected rows are known.
    pub fn of_rows<'a>(&'a mut self, values: &'a dyn Array, selected: &Selection) -> &'a [u32] {
        if let Some(numbers) = values.as_primitive_opt::<UInt32Type>() {
            return numbers.values();
        }
        self.of_rows.resize(values.len(), NO_ID);
        let mut unknown = selected.clone();
        unknown.refine(|row| self.of_rows[row] == NO_ID);
        if !unknown.is_empty() {
            let mut ids = Vec::new();
            self.column.value_ids(values, &unknown, &mut ids);
            unknown.for_each(|place, row| self.of_rows[row] = ids[place]);
        }
        &self.of_rows
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use arrow::array::StringArray;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn counts_that_share_their_ids_each_count_the_values_of_their_own_rows(
            blocks in prop::collection::vec(
                prop::collection::vec(("[ab]{0,2}|a{15}[ab]{0,7}", 0u32..3, any::<[bool; 2]>()), 0..150), 0..4,
            ),
        ) {
            let mut shared = SharedIds::new(DataType::Utf8);
            let mut calls = [0, 1].map(|_| (Distinct::new(DataType::Utf8), [0; 3]));
            for rows in &blocks {
                shared.begin_block();
                let values = StringArray::from_iter_values(rows.iter().map(|row| &row.0));
                for (call, (distinct, counts)) in calls.iter_mut().enumerate() {
                    let mut selected = Selection::All(rows.len());
                    selected.refine(|row| rows[row].2[call]);
                    let groups: Vec<_> = rows.iter().filter(|row| row.2[call]).map(|row| row.1).collect();
                    distinct.count_ids(&groups, shared.of_rows(&values, &selected), &selected, counts);
                }
            }
            for (call, (_, counts)) in calls.iter().enumerate() {
                let rows = |group| blocks.iter().flatten().filter(move |row| row.1 == group && row.2[call]);
                let expected = [0, 1, 2].map(|group| BTreeSet::from_iter(rows(group).map(|row| &row.0)).len() as i64);
                prop_assert_eq!(*counts, expected);
            }
        }
    }
}
