//! How a batch says that a captured row, or one of its values, cannot be read: by a mark in a row's weight. Pure.
//!
//! Invariant: a marked row counts nowhere. It is stated as missing until its source takes it away or repairs it: then it comes again
//! with the opposite weight.

use std::collections::BTreeMap;

/// Added to the size of a weight.
const MARK: i64 = 1 << 62;
/// So is this, times the number of a value's column, counted from one.
const COLUMN_UNIT: i64 = 1 << 40;

/// What cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnreadablePart {
    Row,
    /// The marked row is a copy. The row itself counts, with null in this column of its table.
    Value {
        column: u16,
    },
}

impl UnreadablePart {
    /// The weight of a row that stands for so many such parts.
    pub fn mark(self, weight: i64) -> i64 {
        let number = self.column().map_or(0, |column| i64::from(column) + 1);
        weight + weight.signum() * (MARK + number * COLUMN_UNIT)
    }

    /// `None`: the weight has no mark.
    pub fn of(weight: i64) -> Option<Self> {
        let number = (weight.saturating_abs() - MARK).div_euclid(COLUMN_UNIT);
        (number >= 0).then(|| u16::try_from(number - 1).map_or(Self::Row, |column| Self::Value { column }))
    }

    pub fn column(self) -> Option<u16> {
        match self {
            Self::Row => None,
            Self::Value { column } => Some(column),
        }
    }
}

/// The weight of a row that cannot be read.
pub fn unreadable(weight: i64) -> i64 {
    UnreadablePart::Row.mark(weight)
}

/// The weight without its mark; `None` if it has none.
pub fn as_unreadable(weight: i64) -> Option<i64> {
    UnreadablePart::of(weight).map(|_| weight % COLUMN_UNIT)
}

/// The sums of marked weights. None of them is zero. Removals may come first, so they may be negative.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnreadableCounts(BTreeMap<UnreadablePart, i64>);

impl UnreadableCounts {
    pub fn of(weights: &[i64]) -> Self {
        weights.iter().filter_map(|weight| UnreadablePart::of(*weight).zip(as_unreadable(*weight))).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (UnreadablePart, i64)> {
        self.0.iter().map(|(part, count)| (*part, *count))
    }

    pub fn negated(&self) -> Self {
        self.iter().map(|(part, count)| (part, -count)).collect()
    }

    pub fn add(&mut self, more: &Self) {
        *self = self.iter().chain(more.iter()).collect();
    }
}

impl FromIterator<(UnreadablePart, i64)> for UnreadableCounts {
    fn from_iter<I: IntoIterator<Item = (UnreadablePart, i64)>>(counts: I) -> Self {
        let mut sums = BTreeMap::new();
        for (part, count) in counts {
            *sums.entry(part).or_default() += count;
        }
        sums.retain(|_, sum| *sum != 0);
        Self(sums)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: UnreadablePart = UnreadablePart::Value { column: 0 };

    #[test]
    fn a_marked_weight_gives_back_its_part_and_its_weight() {
        for part in [UnreadablePart::Row, FIRST, UnreadablePart::Value { column: u16::MAX }] {
            for weight in [1, -1, 5_000_000_000, -5_000_000_000] {
                let marked = part.mark(weight);
                assert_eq!((UnreadablePart::of(marked), as_unreadable(marked)), (Some(part), Some(weight)));
                assert_eq!(-marked, part.mark(-weight));
                assert_eq!((UnreadablePart::of(weight), as_unreadable(weight)), (None, None));
            }
        }
        assert_eq!(unreadable(-1), -(1 << 62) - 1, "as earlier releases have stored it");
    }

    #[test]
    fn a_repaired_value_makes_up_for_no_unreadable_row() {
        let counts = UnreadableCounts::of(&[1, unreadable(1), FIRST.mark(-1), -1]);
        assert_eq!(Vec::from_iter(counts.iter()), [(UnreadablePart::Row, 1), (FIRST, -1)]);
        assert!(UnreadableCounts::of(&[FIRST.mark(1), FIRST.mark(-1)]).is_empty());
    }
}
