//! The days that a request names, and those that they are compared with. Pure.
//!
//! Invariant: whole months are compared with whole months, and other days with as many days.

use std::ops::Range;

use arrow::datatypes::Date32Type;
use holdfast_model::block::Day;
use holdfast_model::window::WindowKind::{self, Hour, Minute, Month, Week};

use crate::tile_quality::parse_day;

pub const ALL_GRAINS: [WindowKind; 5] = [Minute, Hour, WindowKind::Day, Week, Month];
const DEFAULT_DAYS: Day = 30;
pub const MOST_DAYS: Day = 3_660;
const SPANS: &str =
    "`span` is today, yesterday, a number of days such as 30d, or this_ or last_ before week, month, quarter or year";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpanRequest {
    /// Such as `today`, `30d` or `last_month`.
    pub span: Option<String>,
    pub days: Option<Range<Day>>,
    pub comparison: Comparison,
    pub grain: Option<WindowKind>,
    /// Days after Monday.
    pub week_start: Day,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Comparison {
    /// The span just before.
    #[default]
    Previous,
    /// The last one that has the same weekdays, and ends before it.
    Weekdays,
    /// The same dates of the year before.
    Year,
    Days(Range<Day>),
    Nothing,
}

/// A span as a client writes it.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpanWords<'a> {
    pub span: Option<&'a str>,
    pub from: Option<&'a str>,
    pub to: Option<&'a str>,
    pub compare: Option<&'a str>,
    pub previous_from: Option<&'a str>,
    pub previous_to: Option<&'a str>,
    pub grain: Option<&'a str>,
    /// 1 for Monday.
    pub week_start: Option<Day>,
}

/// `prefix`: of their names.
fn days_of(first: Option<&str>, last: Option<&str>, prefix: &str) -> Result<Option<Range<Day>>, String> {
    // Earlier days have no previous span that SQL can name.
    let day = |text: &str| parse_day(text).filter(|_| ("1900".."9000").contains(&text));
    match (first.map(day), last.map(day)) {
        (None, None) => Ok(None),
        (Some(Some(first)), Some(Some(last))) => Ok(Some(first..last + 1)),
        _ => Err(format!("`{prefix}from` and `{prefix}to` go together, and are days such as 2026-11-22")),
    }
}

impl SpanWords<'_> {
    /// For a dashboard, which always compares, and has no minutes.
    pub fn compared(&self) -> Result<SpanRequest, String> {
        let request = self.read(Comparison::Previous)?;
        match request {
            SpanRequest { comparison: Comparison::Nothing, .. } => {
                Err("`compare` is previous, weekdays or year".into())
            }
            SpanRequest { grain: Some(Minute), .. } => Err("`grain` is hour, day, week or month".into()),
            _ => Ok(request),
        }
    }

    /// `usual`: without `compare`.
    pub fn read(&self, usual: Comparison) -> Result<SpanRequest, String> {
        let comparison = match (self.compare, days_of(self.previous_from, self.previous_to, "previous_")?) {
            (None, days) => days.map_or(usual, Comparison::Days),
            (Some(_), Some(_)) => return Err("give `compare`, or `previous_from` and `previous_to`".into()),
            (Some("previous"), None) => Comparison::Previous,
            (Some("weekdays"), None) => Comparison::Weekdays,
            (Some("year"), None) => Comparison::Year,
            (Some("none"), None) => Comparison::Nothing,
            (Some(_), None) => return Err("`compare` is previous, weekdays or year".into()),
        };
        let grain = |name: &str| {
            let found = ALL_GRAINS.into_iter().find(|grain| grain.as_str() == name);
            found.ok_or("`grain` is hour, day, week or month; in a request for measures also minute")
        };
        let week_start = Some(self.week_start.unwrap_or(1)).filter(|day| (1..=7).contains(day));
        Ok(SpanRequest {
            span: self.span.map(str::to_owned),
            days: days_of(self.from, self.to, "")?,
            comparison,
            grain: self.grain.map(grain).transpose()?,
            week_start: week_start.ok_or("`week_start` is 1 for Monday to 7 for Sunday")? - 1,
        })
    }
}

fn add_months(day: Day, months: i32) -> Day {
    Date32Type::add_year_months_opt(day, months).expect("a request's days are within the years 1900 to 9000")
}

/// Since January 1970.
fn month_number(day: Day) -> i32 {
    use chrono::Datelike;
    Date32Type::to_naive_date_opt(day).map_or(0, |date| (date.year() - 1970) * 12 + date.month0() as i32)
}

fn are_whole_months(days: &Range<Day>) -> bool {
    [days.start, days.end].iter().all(|day| Month.first_day(*day) == *day)
}

impl SpanRequest {
    pub fn days_on(&self, today: Day) -> Result<Range<Day>, String> {
        let last_days = |count: Day| today + 1 - count..today + 1;
        let days = match (self.span.as_deref(), self.days.clone()) {
            (Some(_), Some(_)) => return Err("give `span`, or `from` and `to`".into()),
            (None, days) => days.unwrap_or(last_days(DEFAULT_DAYS)),
            (Some("today"), _) => last_days(1),
            (Some("yesterday"), _) => today - 1..today,
            (Some(other), _) => match other.strip_suffix('d').and_then(|digits| digits.parse::<u16>().ok()) {
                Some(count) => last_days(count.into()),
                None => self.of_calendar(other, today).ok_or(SPANS)?,
            },
        };
        let fits = |days: &Range<Day>| (1..=MOST_DAYS).contains(&(days.end - days.start));
        match &self.comparison {
            Comparison::Days(previous) if !fits(previous) => None,
            _ => Some(days).filter(fits),
        }
        .ok_or_else(|| format!("a span has 1 to {MOST_DAYS} days, and does not end before it begins"))
    }

    fn of_calendar(&self, name: &str, today: Day) -> Option<Range<Day>> {
        let (ago, unit) = match name.split_once('_')? {
            ("this", unit) => (0, unit),
            ("last", unit) => (1, unit),
            _ => return None,
        };
        let months = match unit {
            "week" => {
                let first = Week.first_day(today - self.week_start) + self.week_start - 7 * ago;
                return Some(first..first + 7);
            }
            "month" => 1,
            "quarter" => 3,
            "year" => 12,
            _ => return None,
        };
        let first = add_months(Month.first_day(today), -month_number(today).rem_euclid(months) - months * ago);
        Some(first..add_months(first, months))
    }

    /// What `days` are compared with.
    pub fn compared_with(&self, days: &Range<Day>) -> Range<Day> {
        let count = days.end - days.start;
        let earlier_by = |shift: Day| days.start - shift..days.end - shift;
        // The last 30 days are a whole month only by chance.
        let is_of_calendar = self.days.is_some() || self.span.as_ref().is_some_and(|span| span.contains('_'));
        match &self.comparison {
            Comparison::Days(previous) => previous.clone(),
            Comparison::Nothing => days.start..days.start,
            Comparison::Previous if is_of_calendar && are_whole_months(days) => {
                add_months(days.start, month_number(days.start) - month_number(days.end))..days.start
            }
            Comparison::Previous => earlier_by(count),
            Comparison::Weekdays => earlier_by((count + 6) / 7 * 7),
            Comparison::Year if is_of_calendar && are_whole_months(days) => {
                add_months(days.start, -12)..add_months(days.end, -12)
            }
            Comparison::Year => earlier_by(days.start - add_months(days.start, -12)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_query::text;

    /// The span and the one that it is compared with, each from its first day to its last.
    fn spans(name: &str, comparison: Comparison, today: &str) -> [String; 2] {
        let request = SpanRequest { span: Some(name.into()), comparison, week_start: 6, ..SpanRequest::default() };
        let days = request.days_on(parse_day(today).expect("a day")).expect(name);
        let previous = request.compared_with(&days);
        [days, previous].map(|days| format!("{} {}", text::day(days.start), text::day(days.end - 1)))
    }

    #[test]
    fn spans_of_the_calendar_are_compared_with_whole_ones() {
        use Comparison::{Previous, Weekdays, Year};
        for (name, comparison, today, expected) in [
            ("this_month", Previous, "2028-03-31", ["2028-03-01 2028-03-31", "2028-02-01 2028-02-29"]),
            ("last_month", Year, "2029-03-01", ["2029-02-01 2029-02-28", "2028-02-01 2028-02-29"]),
            ("last_quarter", Previous, "2027-02-10", ["2026-10-01 2026-12-31", "2026-07-01 2026-09-30"]),
            ("this_year", Previous, "2028-12-31", ["2028-01-01 2028-12-31", "2027-01-01 2027-12-31"]),
            ("this_week", Previous, "2027-01-02", ["2026-12-27 2027-01-02", "2026-12-20 2026-12-26"]),
            ("last_week", Previous, "2027-01-03", ["2026-12-27 2027-01-02", "2026-12-20 2026-12-26"]),
            ("30d", Previous, "2026-11-30", ["2026-11-01 2026-11-30", "2026-10-02 2026-10-31"]),
            ("30d", Weekdays, "2026-11-30", ["2026-11-01 2026-11-30", "2026-09-27 2026-10-26"]),
            ("today", Year, "2028-02-29", ["2028-02-29 2028-02-29", "2027-02-28 2027-02-28"]),
            ("today", Year, "2029-02-28", ["2029-02-28 2029-02-28", "2028-02-28 2028-02-28"]),
        ] {
            assert_eq!(spans(name, comparison, today), expected, "{name} on {today}");
        }
    }
}
