//! The selected rows of a block. Pure.
//!
//! Invariant: rows are in the order of the block, each at most once.

use arrow::array::{Array, BooleanArray};
use arrow::buffer::NullBuffer;

/// The selected rows. Arrays that belong to a selection have one entry for each selected row, in the same order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// All rows of a block that has so many.
    All(usize),
    /// The indexes of the rows. A bitmap would have to be searched again in each of several passes.
    Rows(Vec<u32>),
}

impl Selection {
    /// Keeps the rows for which `passes` is true, in their order.
    pub fn refine(&mut self, mut passes: impl FnMut(usize) -> bool) {
        let (mut kept, all) = match self {
            Self::All(rows) => (vec![0; *rows], true),
            Self::Rows(rows) => (std::mem::take(rows), false),
        };
        let mut count = 0;
        // Write in any case, and count only rows that pass: without a branch, the processor need not guess.
        for place in 0..kept.len() {
            let row = if all { place as u32 } else { kept[place] };
            kept[count] = row;
            count += usize::from(passes(row as usize));
        }
        if all && count == kept.len() {
            return;
        }
        kept.truncate(count);
        *self = Self::Rows(kept);
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn len(&self) -> usize {
        match self {
            Self::All(rows) => *rows,
            Self::Rows(rows) => rows.len(),
        }
    }

    /// Calls `each` with the index of every row in the selection and in the block.
    #[inline]
    pub fn for_each(&self, mut each: impl FnMut(usize, usize)) {
        match self {
            Self::All(rows) => (0..*rows).for_each(|row| each(row, row)),
            Self::Rows(rows) => rows.iter().enumerate().for_each(|(place, row)| each(place, *row as usize)),
        }
    }
}

/// The number of rows in each group.
pub fn count_by_group(group_ids: &[u32], groups: usize) -> Vec<i64> {
    if groups == 1 {
        return vec![group_ids.len() as i64];
    }
    let mut counts = vec![0; groups];
    if groups > FEW_GROUPS {
        group_ids.iter().for_each(|group_id| counts[*group_id as usize] += 1);
        return counts;
    }
    // Neighbours use different lanes, as in `sums`.
    let mut lanes = [[0i64; FEW_GROUPS]; LANES];
    let (chunks, rest) = group_ids.as_chunks::<LANES>();
    rest.iter().for_each(|group_id| counts[*group_id as usize] += 1);
    for group_ids in chunks {
        (0..LANES).for_each(|lane| lanes[lane][group_ids[lane] as usize % FEW_GROUPS] += 1);
    }
    for (group, count) in counts.iter_mut().enumerate() {
        *count += lanes.iter().map(|lane| lane[group]).sum::<i64>();
    }
    counts
}

const FEW_GROUPS: usize = 64;
const LANES: usize = 4;

/// The rows that an aggregate counts, with their groups.
#[derive(Debug, Clone, Copy)]
pub struct GroupedRows<'a> {
    pub selected: &'a Selection,
    /// The group id of each selected row.
    pub group_ids: &'a [u32],
    /// The number of selected rows in each group. Empty: they were not counted, since there are more groups than rows.
    pub group_sizes: &'a [i64],
}

/// Owns what `GroupedRows` refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedGroupedRows {
    selected: Selection,
    group_ids: Vec<u32>,
    group_sizes: Vec<i64>,
}

impl OwnedGroupedRows {
    #[cfg(test)]
    pub fn all(group_ids: &[u32], groups: usize) -> Self {
        Self {
            selected: Selection::All(group_ids.len()),
            group_ids: group_ids.to_vec(),
            group_sizes: count_by_group(group_ids, groups),
        }
    }

    pub fn as_rows(&self) -> GroupedRows<'_> {
        GroupedRows { selected: &self.selected, group_ids: &self.group_ids, group_sizes: &self.group_sizes }
    }
}

impl GroupedRows<'_> {
    /// Adds the number of rows to each group's count.
    pub fn add_sizes(self, counts: &mut [i64]) {
        match self.group_sizes {
            [] => self.group_ids.iter().for_each(|group| counts[*group as usize] += 1),
            sizes => counts.iter_mut().zip(sizes).for_each(|(count, more)| *count += more),
        }
    }

    /// The rows where `argument` is not null and `filter` is true; `None`: all of them.
    pub fn filtered(self, argument: Option<&dyn Array>, filter: Option<&BooleanArray>) -> Option<OwnedGroupedRows> {
        let nulls = argument.and_then(|array| array.logical_nulls()).filter(|nulls| nulls.null_count() > 0);
        let valid = nulls.iter().chain(filter.and_then(Array::nulls)).map(NullBuffer::inner);
        let passes = valid.chain(filter.map(BooleanArray::values)).cloned().reduce(|one, other| &one & &other)?;
        let most = passes.count_set_bits();
        let mut rows = Vec::with_capacity(most);
        let mut group_ids = Vec::with_capacity(most);
        match self.selected {
            // Spans are long runs of rows, and most blocks lie wholly within one or outside.
            Selection::All(_) => {
                for (from, to) in passes.set_slices() {
                    rows.extend(from as u32..to as u32);
                    group_ids.extend_from_slice(&self.group_ids[from..to]);
                }
            }
            Selection::Rows(selected) => {
                for (row, group_id) in selected.iter().zip(self.group_ids).filter(|it| passes.value(*it.0 as usize)) {
                    rows.push(*row);
                    group_ids.push(*group_id);
                }
            }
        }
        let counts = match self.group_sizes.len() {
            0 => Vec::new(),
            groups => count_by_group(&group_ids, groups),
        };
        Some(OwnedGroupedRows { selected: Selection::Rows(rows), group_ids, group_sizes: counts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::Int64Array;

    #[test]
    fn a_selection_is_refined_in_its_order() {
        let mut selected = Selection::All(5);
        selected.refine(|_| true);
        assert_eq!(selected, Selection::All(5));
        selected.refine(|row| row != 1);
        assert_eq!(selected, Selection::Rows(vec![0, 2, 3, 4]));
        selected.refine(|row| row > 2);
        assert_eq!(selected, Selection::Rows(vec![3, 4]));
        let mut seen = Vec::new();
        selected.for_each(|place, row| seen.push((place, row)));
        assert_eq!(seen, [(0, 3), (1, 4)]);
        selected.refine(|_| false);
        assert!(selected.is_empty());
    }

    #[test]
    fn nulls_and_a_filter_take_rows_away() {
        let selected = Selection::Rows(vec![0, 2, 3, 4]);
        let argument = Int64Array::from(vec![Some(1), Some(1), None, Some(1), Some(1)]);
        let filter = BooleanArray::from(vec![Some(true), Some(true), Some(true), None, Some(true)]);
        let (group_ids, counts) = ([1, 0, 2, 1], [1, 2, 1]);
        assert_eq!(count_by_group(&group_ids, 3), counts);
        let grouped_rows = GroupedRows { selected: &selected, group_ids: &group_ids, group_sizes: &counts };
        assert_eq!(grouped_rows.filtered(None, None), None);
        let fewer = grouped_rows.filtered(Some(&argument), Some(&filter)).expect("some are left out");
        let expected = OwnedGroupedRows {
            selected: Selection::Rows(vec![0, 4]),
            group_ids: vec![1, 1],
            group_sizes: vec![0, 2, 0],
        };
        assert_eq!(fewer, expected);
    }
}
