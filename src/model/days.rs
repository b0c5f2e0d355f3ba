//! A set of days, held as a few ranges.
//!
//! Invariant: a day that was added stays in the set. The ranges are in order and do not touch. There are at most `MOST`: beyond
//! that, the two nearest become one, with the days between them.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::block::Day;

/// The most ranges that are kept apart.
const MOST: usize = 8;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Days(Vec<RangeInclusive<Day>>);

impl Days {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, day: Day) -> bool {
        self.0.iter().any(|range| range.contains(&day))
    }

    pub fn ranges(&self) -> impl Iterator<Item = (Day, Day)> {
        self.0.iter().map(|range| (*range.start(), *range.end()))
    }

    /// Those up to this day.
    pub fn until(&self, last: Day) -> Self {
        Self(self.ranges().map(|(from, to)| from..=to.min(last)).filter(|range| !range.is_empty()).collect())
    }

    pub fn add(&mut self, days: RangeInclusive<Day>) {
        if days.is_empty() {
            return;
        }
        let (mut from, mut to) = days.into_inner();
        self.0.retain(|known| {
            let is_apart = to.saturating_add(1) < *known.start() || known.end().saturating_add(1) < from;
            if !is_apart {
                (from, to) = (from.min(*known.start()), to.max(*known.end()));
            }
            is_apart
        });
        let at = self.0.partition_point(|known| *known.start() < from);
        self.0.insert(at, from..=to);
        if self.0.len() > MOST {
            self.join_nearest();
        }
    }

    /// Adds the days in `days` that are not `listed`. `listed` is in order and within `days`.
    pub fn add_others(&mut self, days: &RangeInclusive<Day>, listed: impl IntoIterator<Item = Day>) {
        let mut from = i64::from(*days.start());
        let after = i64::from(*days.end()) + 1;
        for day in listed.into_iter().map(i64::from).chain([after]) {
            if from < day {
                // Both fit a `Day`: `from` is in `days`, and `day` at most one behind its end.
                self.add(from as Day..=(day - 1) as Day);
            }
            from = from.max(day + 1);
        }
    }

    fn join_nearest(&mut self) {
        let between = |at: &usize| i64::from(*self.0[at + 1].start()) - i64::from(*self.0[*at].end());
        let Some(at) = (0..self.0.len() - 1).min_by_key(between) else { return };
        let next = self.0.remove(at + 1);
        self.0[at] = *self.0[at].start()..=*next.end();
    }
}

impl From<RangeInclusive<Day>> for Days {
    fn from(days: RangeInclusive<Day>) -> Self {
        let mut all = Self::default();
        all.add(days);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn neighbours_become_one_range_and_the_others_of_a_range_are_those_not_listed() {
        let mut days = Days::from(5..=6);
        days.add(9..=9);
        days.add(7..=7);
        assert_eq!(days.ranges().collect::<Vec<_>>(), [(5, 7), (9, 9)]);
        let mut others = Days::default();
        others.add_others(&(Day::MIN..=Day::MAX), [3, 4, 8]);
        assert_eq!(others.ranges().collect::<Vec<_>>(), [(Day::MIN, 2), (5, 7), (9, Day::MAX)]);
        let mut none = Days::default();
        none.add_others(&(3..=4), [3, 4]);
        none.add_others(&RangeInclusive::new(4, 3), []);
        assert!(none.is_empty());
    }

    proptest! {
        #[test]
        fn i6_every_day_stays_among_few_ranges(added in prop::collection::vec((0..400i32, 0..5i32), 0..60)) {
            let mut days = Days::default();
            for (from, length) in &added {
                days.add(*from..=from + length);
                let all: Vec<_> = days.ranges().collect();
                prop_assert!(all.len() <= MOST && all.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0), "{all:?}");
            }
            prop_assert!(added.iter().all(|(from, length)| (*from..=from + length).all(|day| days.contains(day))));
        }
    }
}
