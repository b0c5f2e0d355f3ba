//! Which dates a repeated query will have on another day. Pure.
//!
//! Invariant: a guess agrees with every day on which the query was asked. Only dates change, never the rest of the text.

use chrono::{Datelike, Days, NaiveDate};
use holdfast_model::block::Day;

/// A query without its dates, and the dates that it had on one day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatedText {
    /// With a mark in place of each date.
    pub template: String,
    pub dates: Vec<Day>,
}

/// Stands for a date in a template; no SQL text has it.
const MARK: char = '\u{0}';
/// A query is expected in so many forms at most.
const TEXTS: usize = 12;
/// A date as `2026-11-22`.
const DATE_LENGTH: usize = 10;

/// How a date depends on the day on which it is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// So many days before.
    Before(i64),
    /// The first day of a month: this one, or so many before.
    MonthBegin(i64),
    WeekBegin(i64),
    YearBegin(i64),
    Fixed(Day),
}

fn date(day: Day) -> Option<NaiveDate> {
    NaiveDate::from_ymd_opt(1970, 1, 1)?.checked_add_signed(chrono::TimeDelta::days(day.into()))
}

fn day(date: NaiveDate) -> Day {
    NaiveDate::from_ymd_opt(1970, 1, 1).map_or(0, |epoch| (date - epoch).num_days() as Day)
}

fn months(date: NaiveDate) -> i64 {
    i64::from(date.year()) * 12 + i64::from(date.month0())
}

fn week(date: NaiveDate) -> i64 {
    // 1970-01-05 was a Monday.
    (i64::from(day(date)) - 4).div_euclid(7)
}

impl Rule {
    /// All rules that explain a date which was used on `today`, the most likely first.
    fn that_explain(used: Day, today: Day) -> Vec<Self> {
        let mut rules = vec![Self::Before(i64::from(today) - i64::from(used))];
        if let (Some(used), Some(today)) = (date(used), date(today)) {
            if used.day() == 1 {
                rules.push(Self::MonthBegin(months(today) - months(used)));
            }
            if used.day() == 1 && used.month() == 1 {
                rules.push(Self::YearBegin(i64::from(today.year() - used.year())));
            }
            if used.weekday() == chrono::Weekday::Mon {
                rules.push(Self::WeekBegin(week(today) - week(used)));
            }
        }
        rules.push(Self::Fixed(used));
        rules
    }

    fn on(self, today: Day) -> Option<Day> {
        match self {
            Self::Before(days) => Day::try_from(i64::from(today) - days).ok(),
            Self::Fixed(day) => Some(day),
            Self::MonthBegin(before) => {
                let month = months(date(today)?) - before;
                let begin = NaiveDate::from_ymd_opt(month.div_euclid(12) as i32, month.rem_euclid(12) as u32 + 1, 1)?;
                Some(day(begin))
            }
            Self::YearBegin(before) => {
                NaiveDate::from_ymd_opt(date(today)?.year() - i32::try_from(before).ok()?, 1, 1).map(day)
            }
            Self::WeekBegin(before) => {
                let monday = NaiveDate::from_ymd_opt(1970, 1, 5)?;
                let weeks = u64::try_from(week(date(today)?) - before).ok()?;
                monday.checked_add_days(Days::new(weeks * 7)).map(day)
            }
        }
    }
}

impl DatedText {
    /// Takes the dates out of the texts in a query: `'2026-11-22'` or `'2026-11-22 08:00'`.
    pub fn of(text: &str) -> Self {
        let (mut template, mut dates) = (String::with_capacity(text.len()), Vec::new());
        let mut rest = text;
        while let Some(quote) = rest.find('\'') {
            let (before, after) = rest.split_at(quote + 1);
            template.push_str(before);
            let found = after.get(..DATE_LENGTH).filter(|date| date.len() == DATE_LENGTH);
            let found = found.and_then(|text| NaiveDate::parse_from_str(text, "%Y-%m-%d").ok());
            let end = after.find('\'').map_or(after.len(), |end| end + 1);
            let literal = &after[..end];
            match found {
                Some(date) if end > DATE_LENGTH => {
                    template.push(MARK);
                    template.push_str(&literal[DATE_LENGTH..]);
                    dates.push(day(date));
                }
                _ => template.push_str(literal),
            }
            rest = &after[end..];
        }
        template.push_str(rest);
        Self { template, dates }
    }

    /// A template with these dates.
    pub fn written(template: &str, dates: &[Day]) -> Option<String> {
        let mut text = String::with_capacity(template.len() + dates.len() * DATE_LENGTH);
        let mut dates = dates.iter();
        for character in template.chars() {
            match character {
                MARK => text.push_str(&date(*dates.next()?)?.format("%Y-%m-%d").to_string()),
                other => text.push(other),
            }
        }
        Some(text)
    }

    /// The dates that a query may have on `today`: `asked` are those that it had, with the day of asking, the last one first.
    /// The most likely ones come first.
    pub fn expected(asked: &[(Day, Vec<Day>)], today: Day) -> Vec<Vec<Day>> {
        let Some((last_asked, last_dates)) = asked.first() else { return Vec::new() };
        let explains = |rule: &Rule, place: usize| {
            asked.iter().all(|(on, dates)| dates.get(place).is_some_and(|used| rule.on(*on) == Some(*used)))
        };
        let rules: Vec<Vec<Rule>> = (last_dates.iter().enumerate())
            .map(|(place, used)| {
                let mut rules = Rule::that_explain(*used, *last_asked);
                rules.retain(|rule| explains(rule, place));
                // The habit has changed: the last time counts.
                if rules.is_empty() { vec![Rule::Before(i64::from(*last_asked) - i64::from(*used))] } else { rules }
            })
            .collect();
        // Dates of one query mostly move alike: "last month". Or one of them does not: "this month until today".
        let most = rules.iter().map(Vec::len).max().unwrap_or(1);
        let alike = (0..most).map(|choice| vec![choice; rules.len()]);
        let one_differs = (0..rules.len()).flat_map(|place| {
            let choices = 1..rules[place].len();
            let count = rules.len();
            choices.map(move |choice| (0..count).map(|at| if at == place { choice } else { 0 }).collect())
        });
        let mut expected: Vec<Vec<Day>> = Vec::new();
        for choices in alike.chain(one_differs) {
            let chosen = rules.iter().zip(choices).map(|(rules, choice)| rules[choice.min(rules.len() - 1)]);
            let dates: Option<Vec<Day>> = chosen.map(|rule| rule.on(today)).collect();
            expected.extend(dates.filter(|dates| expected.len() < TEXTS && !expected.contains(dates)));
        }
        expected
    }
}

#[cfg(test)]
#[path = "date_habit_tests.rs"]
mod tests;
