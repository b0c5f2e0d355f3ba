//! Sums numbers by group, exactly. This is the hot loop of queries. Pure.
//!
//! Invariant: sums have 128 bits, and overflow is detected. If a block's numbers are small and its groups few, which is
//! nearly always so, they are first added in 64 bits that cannot overflow. Each group then has several sums, its lanes:
//! with a single one, each addition would wait for the previous one.

use super::selection::{GroupedRows, Selection};

/// The most groups that can have lanes.
const MAX_LANE_GROUPS: usize = 64;
const LANES: usize = 4;
/// At most `MAX_LANE_ROWS` numbers below this limit add up to less than 2^63.
const SMALL_LIMIT: u64 = 1 << 47;
const MAX_LANE_ROWS: usize = 1 << 16;

/// The sum and the number of values, for each group.
#[derive(Debug, Default)]
pub struct Sums {
    pub sums: Vec<i128>,
    pub counts: Vec<i64>,
}

/// A sum does not fit in 128 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overflow;

/// A number that can be summed.
pub trait Addend: Copy {
    fn wide(self) -> i128;
    /// The low 64 bits; for small numbers, the whole value.
    fn low(self) -> i64;
    /// Bits for a quick size check: if the combined bits of many numbers are below a power of two, so is every absolute
    /// value.
    fn magnitude(self) -> u64;
}

impl Addend for i64 {
    #[inline]
    fn wide(self) -> i128 {
        i128::from(self)
    }

    #[inline]
    fn low(self) -> i64 {
        self
    }

    #[inline]
    fn magnitude(self) -> u64 {
        (self ^ (self >> 63)) as u64
    }
}

impl Addend for i128 {
    #[inline]
    fn wide(self) -> i128 {
        self
    }

    #[inline]
    fn low(self) -> i64 {
        self as i64
    }

    #[inline]
    fn magnitude(self) -> u64 {
        let (low, high) = (self as i64, (self >> 64) as i64);
        let beyond = if high == low >> 63 { 0 } else { u64::MAX };
        low.magnitude() | beyond
    }
}

/// Can up to `MAX_LANE_ROWS` of the values be added in 64 bits?
pub fn are_small<V: Addend>(values: &[V]) -> bool {
    values.iter().fold(0, |bits, value| bits | value.magnitude()) < SMALL_LIMIT
}

impl Sums {
    pub fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, 0);
        self.counts.resize(groups, 0);
    }

    /// Adds the values of the selected rows. `small`: `are_small` is true for all `values`, selected or not.
    pub fn add<V: Addend>(&mut self, grouped_rows: GroupedRows<'_>, values: &[V], small: bool) -> Result<(), Overflow> {
        grouped_rows.add_sizes(&mut self.counts);
        let few = self.sums.len() <= MAX_LANE_GROUPS && grouped_rows.group_ids.len() <= MAX_LANE_ROWS;
        if !small || !few {
            return self.add_each(grouped_rows, |row| values[row].wide());
        }
        let mut lanes = [[0; MAX_LANE_GROUPS]; LANES];
        match grouped_rows.selected {
            Selection::All(rows) if self.sums.len() == 1 => {
                values[..*rows].iter().for_each(|it| lanes[0][0] += it.low())
            }
            Selection::All(_) => add_lanes(&mut lanes, grouped_rows.group_ids, values, |value| value.low()),
            Selection::Rows(rows) => {
                add_lanes(&mut lanes, grouped_rows.group_ids, rows, |row| values[*row as usize].low())
            }
        }
        for (group, sum) in self.sums.iter_mut().enumerate() {
            let added: i64 = lanes.iter().map(|lane| lane[group]).sum();
            *sum = sum.checked_add(i128::from(added)).ok_or(Overflow)?;
        }
        Ok(())
    }

    fn add_each(&mut self, grouped_rows: GroupedRows<'_>, value: impl Fn(usize) -> i128) -> Result<(), Overflow> {
        let mut overflowed = false;
        grouped_rows.selected.for_each(|place, row| {
            let sum = &mut self.sums[grouped_rows.group_ids[place] as usize];
            let (added, over) = sum.overflowing_add(value(row));
            overflowed |= over;
            *sum = added;
        });
        if overflowed { Err(Overflow) } else { Ok(()) }
    }
}

/// Adds each value to a lane of its group. Neighbours use different lanes, so that no addition waits for the previous
/// one, even in the same group.
#[inline]
fn add_lanes<P>(
    lanes: &mut [[i64; MAX_LANE_GROUPS]; LANES],
    group_ids: &[u32],
    places: &[P],
    value: impl Fn(&P) -> i64,
) {
    // There are fewer groups; the modulo only lets the compiler omit bounds checks.
    let group = |group_id: &u32| *group_id as usize % MAX_LANE_GROUPS;
    let ((by_number, last_ids), (by_place, last_places)) =
        (group_ids.as_chunks::<LANES>(), places.as_chunks::<LANES>());
    for (group_id, place) in last_ids.iter().zip(last_places) {
        lanes[0][group(group_id)] += value(place);
    }
    for (group_ids, places) in by_number.iter().zip(by_place) {
        // Indexes, since a `zip` is not always inlined.
        (0..LANES).for_each(|lane| lanes[lane][group(&group_ids[lane])] += value(&places[lane]));
    }
}

#[cfg(test)]
mod tests {
    use super::super::selection::count_by_group;
    use super::*;
    use proptest::prelude::*;

    fn any_value() -> impl Strategy<Value = i128> {
        prop_oneof![
            8 => -1000i128..1000,
            1 => any::<i64>().prop_map(i128::from),
            1 => -(1i128 << 100)..1 << 100,
            1 => prop::sample::select(vec![1i128 << 47, (1 << 47) - 1, -(1 << 47), -(1 << 47) - 1, 1 << 63, 1 << 64]),
        ]
    }

    proptest! {
        #[test]
        fn sums_equal_those_of_a_simple_loop(
            blocks in prop::collection::vec(prop::collection::vec((any_value(), 0u32..70, any::<bool>()), 0..40), 0..4),
            groups in 1u32..70, all: bool,
        ) {
            let (mut ints, mut decimals) = (Sums::default(), Sums::default());
            ints.resize(groups as usize);
            decimals.resize(groups as usize);
            let mut expected = vec![(0i128, 0i128, 0i64); groups as usize];
            for block in blocks {
                let rows: Vec<u32> = (0..block.len() as u32).filter(|row| all || block[*row as usize].2).collect();
                let group_ids: Vec<u32> = rows.iter().map(|row| block[*row as usize].1 % groups).collect();
                let selected = if all { Selection::All(block.len()) } else { Selection::Rows(rows.clone()) };
                let values: Vec<i128> = block.iter().map(|row| row.0).collect();
                let shorts: Vec<i64> = values.iter().map(|value| *value as i64).collect();
                for (row, group_id) in rows.iter().zip(&group_ids) {
                    let group = &mut expected[*group_id as usize];
                    group.0 += values[*row as usize];
                    group.1 += i128::from(shorts[*row as usize]);
                    group.2 += 1;
                }
                let counts = count_by_group(&group_ids, groups as usize);
                let grouped_rows = GroupedRows { selected: &selected, group_ids: &group_ids, group_sizes: &counts };
                prop_assert_eq!(decimals.add(grouped_rows, &values, are_small(&values)), Ok(()));
                prop_assert_eq!(ints.add(grouped_rows, &shorts, are_small(&shorts)), Ok(()));
            }
            let found = |sums: &Sums| sums.sums.iter().copied().zip(sums.counts.iter().copied()).collect::<Vec<_>>();
            prop_assert_eq!(found(&decimals), expected.iter().map(|group| (group.0, group.2)).collect::<Vec<_>>());
            prop_assert_eq!(found(&ints), expected.iter().map(|group| (group.1, group.2)).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_sum_beyond_128_bits_is_an_error() {
        let mut sums = Sums::default();
        sums.resize(1);
        let grouped_rows = |rows| (Selection::All(rows), vec![0; rows], [rows as i64]);
        let (selected, group_ids, counts) = grouped_rows(2);
        let two = GroupedRows { selected: &selected, group_ids: &group_ids, group_sizes: &counts };
        assert_eq!(sums.add(two, &[i128::MAX, 1], false), Err(Overflow));
        let mut sums = Sums { sums: vec![i128::MAX], counts: vec![1] };
        let (selected, group_ids, counts) = grouped_rows(1);
        let one = GroupedRows { selected: &selected, group_ids: &group_ids, group_sizes: &counts };
        assert_eq!(sums.add(one, &[1i64], true), Err(Overflow));
    }
}
