//! A set of rows' times whose size is bounded. Pure.
//!
//! Invariant: it has every time that was added. Beyond `MOST_RANGES` it also has those between the closest ones.

use holdfast_model::table_history::RowTime;
use serde::{Deserialize, Serialize};

/// Checkpoints keep them.
const MOST_RANGES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct TimeRange {
    first: RowTime,
    last: RowTime,
}

/// Sorted, and apart from each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowTimeRanges(Vec<TimeRange>);

impl RowTimeRanges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, time: Option<RowTime>) -> bool {
        let Some(time) = time else { return false };
        self.0.get(self.0.partition_point(|range| range.last < time)).is_some_and(|range| range.first <= time)
    }

    pub fn add(&mut self, times: &[RowTime]) {
        self.add_ranges(times.iter().map(|time| TimeRange { first: *time, last: *time }));
    }

    pub fn unite(&mut self, other: &Self) {
        self.add_ranges(other.0.iter().copied());
    }

    fn add_ranges(&mut self, ranges: impl Iterator<Item = TimeRange>) {
        self.0.extend(ranges);
        self.0.sort_unstable();
        self.close_gaps_up_to(0);
        if self.0.len() > MOST_RANGES {
            let mut gaps: Vec<_> = self.0.windows(2).map(|pair| pair[1].first.saturating_sub(pair[0].last)).collect();
            let (_, widest, _) = gaps.select_nth_unstable(self.0.len() - MOST_RANGES - 1);
            self.close_gaps_up_to(*widest);
        }
    }

    fn close_gaps_up_to(&mut self, widest: RowTime) {
        self.0.dedup_by(|next, range| {
            let is_close = next.first.saturating_sub(range.last) <= widest;
            if is_close {
                range.last = range.last.max(next.last);
            }
            is_close
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_few_times_are_kept_exactly_and_many_lose_only_their_smallest_gaps() {
        let mut ranges = RowTimeRanges::default();
        ranges.add(&[-7, -9, -7]);
        assert_eq!([-10, -9, -8, -7, -6].map(|time| ranges.contains(Some(time))), [false, true, false, true, false]);
        let many: Vec<RowTime> = (1_000..2_000).map(|root| root * root).collect();
        ranges.add(&many);
        assert!(ranges.0.len() <= MOST_RANGES && many.iter().all(|time| ranges.contains(Some(*time))));
        assert!(!ranges.contains(Some(0)) && !ranges.contains(Some(1_999 * 1_999 - 1)) && !ranges.contains(None));
    }
}
