//! Levels: measures that have a value at a moment, such as a stock or a balance. Pure.
//!
//! Each row counts from its time until some later one. A level is the aggregate of the rows that count at the end of a window or a span.
//!
//! Invariant: no level is added up over time, and none is known for the future.

use holdfast_model::block::Day;
use holdfast_model::window::WindowKind;

use crate::sql::builder::{SqlCast, SqlExpr, SqlFrom, SqlSelect, boolean, call, column, interval, number, text};
use crate::text::{civil, day, rfc3339_ms};

/// In a request's rows: the number of the span that a level's row is for. It is null in other rows.
pub const SPAN: &str = "level span";
pub const WINDOW: &str = "level window";
/// When a row ceases to count. Null: it never does.
pub const UNTIL: &str = "counts until";
const END: &str = "level end";
const LAST_DAY: &str = "level day";

/// How long a row counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeasureLevel {
    /// For ever.
    Balance,
    /// For so many days, its own included.
    Rolling(u16),
    /// Until the end of its month, quarter or year.
    Running(RunningUnit),
    /// Until the time in this column.
    Open(String),
    /// Until its merchant has rows of a later day.
    Latest,
    /// Now, whatever its time is. Nothing says what the rows were earlier.
    Current,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunningUnit {
    Month,
    Quarter,
    Year,
}

/// The end of a span, or of a chart's window, or of today if that is earlier.
#[derive(Debug, Clone, Copy)]
pub struct LevelMoment {
    pub span: usize,
    /// The start of that span or window.
    pub start_us: i64,
    pub end_us: i64,
    pub last_day: Day,
    pub is_now: bool,
}

impl RunningUnit {
    pub const ALL: [Self; 3] = [Self::Month, Self::Quarter, Self::Year];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Month => "month",
            Self::Quarter => "quarter",
            Self::Year => "year",
        }
    }

    fn first_day(self, within: Day) -> Day {
        let month = civil(within.into()).1 - 1;
        let earlier = match self {
            Self::Month => 0,
            Self::Quarter => month % 3,
            Self::Year => month,
        };
        (0..earlier).fold(WindowKind::Month.first_day(within), |first, _| WindowKind::Month.first_day(first - 1))
    }
}

impl MeasureLevel {
    /// Of the rows that count on this day. `None`: any earlier one.
    pub fn first_day(&self, last_day: Day) -> Option<Day> {
        match self {
            Self::Rolling(days) => Some(last_day + 1 - Day::from(*days)),
            Self::Running(unit) => Some(unit.first_day(last_day)),
            _ => None,
        }
    }

    /// Does a row with this time count at the moment that it is joined to?
    pub fn condition(&self, time: &SqlExpr) -> SqlExpr {
        let has_begun = time.clone().below(column(END));
        let since = |start: SqlExpr| has_begun.clone().and(time.clone().at_least(start));
        match self {
            Self::Current => boolean(true),
            Self::Balance => has_begun,
            Self::Rolling(days) => since(column(LAST_DAY).minus(number(days - 1)).cast(SqlCast::Timestamp)),
            Self::Running(unit) => since(column(LAST_DAY).cast(SqlCast::Timestamp).truncated(unit.as_str())),
            Self::Open(_) | Self::Latest => {
                has_begun.and(column(UNTIL).missing().or(column(UNTIL).at_least(column(END))))
            }
        }
    }

    /// The moments of a request at which it is known.
    pub fn listed_moments(&self, moments: &[LevelMoment]) -> SqlSelect {
        let instant = |at_us: i64| text(&rfc3339_ms(at_us / 1_000));
        let row =
            |it: &LevelMoment| vec![number(it.span), instant(it.start_us), instant(it.end_us), text(&day(it.last_day))];
        let known: Vec<_> = moments.iter().filter(|it| it.is_now || *self != Self::Current).map(row).collect();
        let has_any = !known.is_empty();
        // A list cannot be empty.
        let rows = if has_any { known } else { vec![vec![number(0), instant(0), instant(0), text(&day(0))]] };
        let items = [
            column(SPAN).named(SPAN),
            column(WINDOW).cast(SqlCast::Timestamp).named(WINDOW),
            column(END).cast(SqlCast::Timestamp).named(END),
            column(LAST_DAY).cast(SqlCast::Date).named(LAST_DAY),
        ];
        SqlSelect::new(items, SqlFrom::values(rows, &[SPAN, WINDOW, END, LAST_DAY]))
            .filter((!has_any).then(|| boolean(false)))
    }

    /// The end of each window from that of `first_time` to the present one.
    pub fn each_window(&self, grain: WindowKind, first_time: SqlExpr) -> SqlSelect {
        let unit = grain.as_str();
        let now = || call("now", []);
        let first = if *self == Self::Current { now() } else { first_time };
        let windows = SqlFrom::series(first.truncated(unit), now(), interval(unit), WINDOW);
        let tomorrow = now().day().plus(number(1)).cast(SqlCast::Timestamp);
        let end = call("least", [column(WINDOW).plus(interval(unit)), tomorrow]);
        let last_day =
            if grain <= WindowKind::Hour { column(WINDOW).day() } else { end.clone().day().minus(number(1)) };
        SqlSelect::new([column(WINDOW).named(WINDOW), end.named(END), last_day.named(LAST_DAY)], windows)
    }

    /// In SQL, where a group may have the rows of other measures: is it known for the window with this start?
    pub fn is_known_for(&self, window: SqlExpr, grain: WindowKind) -> SqlExpr {
        let present = call("now", []).truncated(grain.as_str());
        if *self == Self::Current { window.equals(present) } else { window.at_most(present) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_needs_only_the_days_whose_rows_still_count() {
        use RunningUnit::{Month, Quarter, Year};
        let leap_day = 21_243;
        let first = |level: MeasureLevel| level.first_day(leap_day).map(day);
        assert_eq!(day(leap_day), "2028-02-29");
        assert_eq!(first(MeasureLevel::Rolling(30)).as_deref(), Some("2028-01-31"));
        assert_eq!(first(MeasureLevel::Running(Month)).as_deref(), Some("2028-02-01"));
        assert_eq!(MeasureLevel::Running(Quarter).first_day(leap_day + 100).map(day).as_deref(), Some("2028-04-01"));
        assert_eq!(MeasureLevel::Running(Year).first_day(leap_day + 100).map(day).as_deref(), Some("2028-01-01"));
        assert_eq!(first(MeasureLevel::Balance), None);
    }
}
