//! Which old rows of a captured table do not follow its database: those that it has archived, and those that come from exports. Pure.
//!
//! Invariant: a row is captured or loaded, never both: its time decides. A row without a time is captured, and never archived.

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{Date32Type, TimestampMicrosecondType};
use chrono::NaiveDate;

use super::block::Day;
use super::definition_set::DescribedChange;
use super::schema::ColumnType;
use super::table_config::TableConfig;
use super::window::{Calendar, DAY_US};

/// A value of a table's time column: days or microseconds since the Unix epoch, as its type has it.
pub type RowTime = i64;

/// As `archived_after_days`: all deletes count. Leaving the key out changes nothing, so that no history is lost by mistake.
pub const NEVER_ARCHIVED: u16 = u16::MAX;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableHistory {
    /// Rows of earlier days are loaded from exports. With the day's first time.
    captured_from: Option<(Day, RowTime)>,
    archived_after_days: Option<u16>,
    has_dates: bool,
}

/// `None`: it is not written as `2025-01-31`.
pub fn parse_day(text: &str) -> Option<Day> {
    let date = NaiveDate::parse_from_str(text, "%Y-%m-%d").ok().filter(|_| text.len() == 10)?;
    Some(Date32Type::from_naive_date(date))
}

pub fn day_text(day: Day) -> String {
    Date32Type::to_naive_date_opt(day).map_or_else(|| format!("day {day}"), |date| date.to_string())
}

/// The values of a time column.
pub fn row_times(column: &ArrayRef) -> Vec<Option<RowTime>> {
    match column.as_primitive_opt::<Date32Type>() {
        Some(days) => days.iter().map(|day| day.map(RowTime::from)).collect(),
        None => column.as_primitive::<TimestampMicrosecondType>().iter().collect(),
    }
}

/// What a change of these keys does to rows that are there.
pub fn changes(before: &TableConfig, now: &TableConfig) -> Vec<DescribedChange> {
    let mut changes = Vec::new();
    let mut say =
        |text: String, drops| changes.push(DescribedChange { text: format!("table '{}' {text}", now.name), drops });
    match (before.archived_after_days, now.archived_after_days) {
        (before, now) if before == now => {}
        // It stays, since it is only left out.
        (_, None) => {}
        (_, Some(NEVER_ARCHIVED)) => {
            say("counts all deletes, and loses the rows that its database has archived".into(), true);
        }
        (Some(before), Some(days)) if days > before => {
            say(format!("keeps deleted rows that are older than {days} days, and loses younger archived ones"), true);
        }
        (_, Some(days)) => say(format!("keeps deleted rows that are older than {days} days"), false),
    }
    if let Some(day) = now.captured_from.as_ref().filter(|_| now.captured_from != before.captured_from) {
        say(
            format!(
                "is captured from {day} on: the database's rows replace all rows of these days. Earlier days take exports, and lose \
             their captured rows unless the table has loaded ones, too"
            ),
            true,
        );
    }
    changes
}

impl TableHistory {
    /// An error has the key that is wrong, and why.
    pub fn new(config: &TableConfig, time: ColumnType, calendar: &Calendar) -> Result<Self, (&'static str, String)> {
        if config.archived_after_days == Some(0) {
            return Err(("archived_after_days", "with 0, no delete would count; give at least 1".into()));
        }
        if config.archived_after_days.is_some() && config.key.is_empty() {
            return Err((
                "archived_after_days",
                "without a key, a changed row cannot be told from an archived one".into(),
            ));
        }
        let (archived_after_days, has_dates) = (config.archived_after_days, time == ColumnType::Date);
        let mut history = Self { captured_from: None, archived_after_days, has_dates };
        if let Some(text) = &config.captured_from {
            let day = parse_day(text).ok_or(("captured_from", format!("'{text}' is not a day such as 2025-01-31")))?;
            history.captured_from = Some((day, 0));
        }
        Ok(history.by(calendar))
    }

    /// With this calendar's days.
    pub fn by(self, calendar: &Calendar) -> Self {
        Self { captured_from: self.captured_from().map(|day| (day, self.start_of(day, calendar))), ..self }
    }

    /// May holdfast have rows that the database cannot give again?
    pub fn outlives_source(&self) -> bool {
        self.captured_from.is_some() || self.archives()
    }

    pub fn archived_after_days(&self) -> Option<u16> {
        self.archived_after_days
    }

    pub fn archives(&self) -> bool {
        self.archived_after_days.is_some_and(|days| days != NEVER_ARCHIVED)
    }

    /// May these be one time, read in two zones?
    pub fn are_close(&self, one: Option<RowTime>, other: Option<RowTime>) -> bool {
        let two_days = if self.has_dates { 2 } else { 2 * DAY_US.unsigned_abs() };
        one.zip(other).is_some_and(|(one, other)| one.abs_diff(other) <= two_days)
    }

    pub fn captured_from(&self) -> Option<Day> {
        self.captured_from.map(|(day, _)| day)
    }

    /// The latest time that a row of an export may have.
    pub fn last_loaded(&self) -> Option<RowTime> {
        self.captured_from.map(|(_, first)| first - 1)
    }

    /// The first time of a day.
    pub fn start_of(&self, day: Day, calendar: &Calendar) -> RowTime {
        match day {
            Day::MIN => RowTime::MIN,
            Day::MAX => RowTime::MAX,
            _ if self.has_dates => day.into(),
            _ => calendar.day_start(day),
        }
    }

    pub fn is_captured(&self, time: Option<RowTime>) -> bool {
        self.captured_from.zip(time).is_none_or(|((_, first), time)| time >= first)
    }

    /// Is it archiving if a captured row of this time is deleted at that moment (Unix microseconds)?
    pub fn is_archived(&self, time: Option<RowTime>, deleted_us: i64) -> bool {
        let Some((days, time)) = self.archived_after_days.filter(|_| self.archives()).zip(time) else { return false };
        let limit_us = deleted_us - i64::from(days) * DAY_US;
        self.is_captured(Some(time)) && time < if self.has_dates { limit_us.div_euclid(DAY_US) } else { limit_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(time: ColumnType, keys: &str) -> Result<TableHistory, (&'static str, String)> {
        let text = format!("name = 't'\nkey = ['m']\npartition_by = 'm'\ntime = 'at'\n{keys}\ncolumns = {{}}");
        let calendar = Calendar::new("Asia/Tokyo").expect("a zone");
        TableHistory::new(&toml::from_str(&text).expect("a table"), time, &calendar)
    }

    #[test]
    fn capture_begins_at_the_clusters_midnight() {
        let of = |time| history(time, "captured_from = '1970-01-11'").expect("it is valid");
        let (times, dates, midnight) = (of(ColumnType::Timestamp), of(ColumnType::Date), 10 * DAY_US - 9 * DAY_US / 24);
        assert_eq!([Some(midnight - 1), Some(midnight), None].map(|time| times.is_captured(time)), [false, true, true]);
        assert_eq!([9, 10].map(|day| dates.is_captured(Some(day))), [false, true]);
    }

    #[test]
    fn only_captured_rows_that_are_old_enough_are_archived() {
        let dates = history(ColumnType::Date, "captured_from = '1970-01-11'\narchived_after_days = 30").expect("valid");
        let archived =
            [Some(9), Some(10), Some(69), Some(70), None].map(|day| dates.is_archived(day, 100 * DAY_US + 5));
        assert_eq!(archived, [false, true, true, false, false]);
    }

    #[test]
    fn what_is_no_day_or_no_age_is_refused() {
        for keys in ["captured_from = '1.1.2025'", "captured_from = '2025-1-1'", "archived_after_days = 0"] {
            assert!(history(ColumnType::Date, keys).is_err(), "{keys}");
        }
    }
}
