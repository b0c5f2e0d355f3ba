//! The days that a query reads, seen from the day on which it is asked. Pure.
//!
//! Invariant: a name such as "today and 7 days before" always means the same days before the day of asking, whether the
//! query says `now()` or a date.

use std::fmt;
use std::ops::RangeInclusive;

use holdfast_model::block::Day;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AskedDays {
    /// How many, up to today. `None`: all that there are.
    pub count: Option<u32>,
    pub recent: Option<RecentDays>,
}

/// Days that people ask for again and again, up to today or yesterday.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RecentDays {
    first_ago: i64,
    last_ago: i64,
}

/// A span of another length is more likely one between two dates, which means other days tomorrow.
const USUAL_DAYS: [i64; 8] = [1, 7, 14, 28, 30, 90, 180, 365];

impl AskedDays {
    pub fn of(days: &RangeInclusive<Day>, today: Day) -> Self {
        let ago = |day: Day| i64::from(today) - i64::from(day);
        // There is nothing to read after today.
        let (first_ago, last_ago) = (ago(*days.start()), ago(*days.end()).max(0));
        let count = (first_ago - last_ago + 1).max(0);
        let is_usual = |days: i64| USUAL_DAYS.contains(&days);
        // `now() - interval '7 days'` is seven days before today, and today.
        let is_recent = last_ago <= 1 && (is_usual(count) || (last_ago == 0 && is_usual(first_ago)));
        Self {
            count: (*days.start() != Day::MIN).then(|| u32::try_from(count).unwrap_or(u32::MAX)),
            recent: is_recent.then_some(RecentDays { first_ago, last_ago }),
        }
    }
}

impl fmt::Display for RecentDays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first_ago, self.last_ago) {
            (0, _) => f.write_str("today"),
            (1, 0) => f.write_str("today and yesterday"),
            (1, _) => f.write_str("yesterday"),
            (days, 0) => write!(f, "today and {days} days before"),
            (days, _) => write!(f, "{days} days before today"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: Day = 20_000;

    fn found(days: RangeInclusive<Day>) -> (Option<u32>, Option<String>) {
        let AskedDays { count, recent } = AskedDays::of(&days, TODAY);
        (count, recent.map(|recent| recent.to_string()))
    }

    #[test]
    fn usual_spans_before_today_have_a_name_and_others_a_length() {
        let named = |count, name: &str| (Some(count), Some(name.to_owned()));
        assert_eq!(found(TODAY..=Day::MAX), named(1, "today"));
        assert_eq!(found(TODAY..=TODAY), named(1, "today"));
        assert_eq!(found(TODAY - 1..=TODAY - 1), named(1, "yesterday"));
        assert_eq!(found(TODAY - 1..=TODAY), named(2, "today and yesterday"));
        assert_eq!(found(TODAY - 7..=Day::MAX), named(8, "today and 7 days before"));
        assert_eq!(found(TODAY - 6..=TODAY + 3), named(7, "today and 6 days before"));
        assert_eq!(found(TODAY - 7..=TODAY - 1), named(7, "7 days before today"));
        assert_eq!(found(TODAY - 10..=Day::MAX), (Some(11), None));
        assert_eq!(found(TODAY - 8..=TODAY - 2), (Some(7), None), "a week, but not the last one");
    }

    #[test]
    fn open_and_impossible_spans_are_none_of_the_usual_ones() {
        assert_eq!(found(Day::MIN..=Day::MAX), (None, None));
        assert_eq!(found(Day::MIN..=TODAY), (None, None));
        assert_eq!(found(TODAY + 1..=Day::MAX), (Some(0), None));
        assert_eq!(found(RangeInclusive::new(TODAY, TODAY - 5)), (Some(0), None));
    }
}
