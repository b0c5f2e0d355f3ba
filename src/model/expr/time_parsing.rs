//! Reads times by a pattern, as MySQL's `str_to_date` does.
//!
//! Invariant: a pattern is understood completely, or refused. A text that does not fit it, or names no real day, is null.

use super::functions::first_week_start;
use super::time::{civil, day_of_civil};
use super::time_format::{MONTHS, WEEKDAYS};
use crate::window::DAY_US;

const DATE_CODES: &str = "YymcMbDdejWawXxVvUu";
const CLOCK_CODES: &str = "HkhIlisSfprT";

/// What a pattern has codes for.
pub(super) struct PatternParts {
    pub has_date: bool,
    pub has_clock: bool,
}

impl PatternParts {
    pub fn of(pattern: &str) -> Result<Self, String> {
        let (mut rest, mut codes) = (pattern.chars(), Vec::new());
        while rest.any(|character| character == '%') {
            let code = rest.next().unwrap_or(' ');
            if code != '%' && !DATE_CODES.contains(code) && !CLOCK_CODES.contains(code) {
                return Err(format!("unknown code %{code}; known are the letters {DATE_CODES}{CLOCK_CODES}"));
            }
            codes.push(code);
        }
        let has = |any: &str| any.contains(&codes[..]);
        Ok(Self { has_date: has(DATE_CODES), has_clock: has(CLOCK_CODES) })
    }
}

pub(super) fn with_century(year: i64) -> i64 {
    match year {
        0..70 => year + 2_000,
        70..100 => year + 1_900,
        _ => year,
    }
}

/// What clocks show, in microseconds since 1970; and the rest of the text.
pub(super) fn parse<'a>(text: &'a str, pattern: &str) -> Option<(i64, &'a str)> {
    let parts = Parts::of(text, pattern)?;
    Some((parts.day()? * DAY_US + parts.clock_us, parts.rest))
}

/// In microseconds since midnight.
pub(super) fn parse_clock(text: &str, pattern: &str) -> Option<i64> {
    Some(Parts::of(text, pattern)?.clock_us)
}

#[derive(Default)]
struct Parts<'a> {
    rest: &'a str,
    year: Option<i64>,
    month: i64,
    day: i64,
    day_of_year: Option<i64>,
    /// With its mode.
    week: Option<(i64, i64)>,
    /// 0 is Sunday.
    weekday: Option<i64>,
    clock_us: i64,
}

const HOUR_US: i64 = DAY_US / 24;

impl<'a> Parts<'a> {
    fn of(text: &'a str, pattern: &str) -> Option<Self> {
        let mut parts = Self { rest: text, ..Self::default() };
        parts.read(pattern)?;
        (parts.clock_us < DAY_US).then_some(parts)
    }

    /// The text may end before the pattern does.
    fn read(&mut self, pattern: &str) -> Option<()> {
        let mut pattern = pattern.chars().filter(|character| *character != ' ');
        while let Some(character) = pattern.next() {
            self.rest = self.rest.trim_start();
            match character {
                _ if self.rest.is_empty() => break,
                '%' => self.read_code(pattern.next()?)?,
                other => self.rest = self.rest.strip_prefix(other)?,
            }
        }
        Some(())
    }

    fn read_code(&mut self, code: char) -> Option<()> {
        match code {
            'Y' | 'X' | 'x' => self.year = Some(with_century(self.number(9_999)?)),
            'y' => self.year = Some(with_century(self.number(99)?)),
            'm' | 'c' => self.month = self.number(12)?,
            'M' | 'b' => self.month = self.name(&MONTHS)? + 1,
            'd' | 'e' => self.day = self.number(31)?,
            'j' => self.day_of_year = Some(self.number(366)?),
            'W' | 'a' => self.weekday = Some(self.name(&WEEKDAYS)?),
            'w' => self.weekday = Some(self.number(6)?),
            'V' | 'U' | 'v' | 'u' => self.week = Some((self.number(53)?, code.is_lowercase().into())),
            'H' | 'k' => self.clock_us += self.number(23)? * HOUR_US,
            'h' | 'I' | 'l' => self.clock_us += self.number(12)? % 12 * HOUR_US,
            'p' => self.clock_us += self.name(&["AM", "PM"])? * 12 * HOUR_US,
            'i' => self.clock_us += self.number(59)? * 60_000_000,
            's' | 'S' => self.clock_us += self.number(59)? * 1_000_000,
            'f' => {
                let (before, fraction) = (self.rest.len(), self.number(999_999)?);
                self.clock_us += fraction * 10_i64.pow(6 - (before - self.rest.len()) as u32);
            }
            'r' => self.read("%h:%i:%s%p")?,
            'D' => {
                self.day = self.number(31)?;
                self.name(&["st", "nd", "rd", "th"])?;
            }
            'T' => self.read("%H:%i:%s")?,
            other => self.rest = self.rest.strip_prefix(other)?,
        }
        Some(())
    }

    /// Takes no more digits than `most` has.
    fn number(&mut self, most: i64) -> Option<i64> {
        let length = self.rest.bytes().take(most.ilog10() as usize + 1).take_while(u8::is_ascii_digit).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        digits.parse().ok().filter(|number| *number <= most)
    }

    /// The index of a name, which may be cut to three letters.
    fn name(&mut self, names: &[&str]) -> Option<i64> {
        let (word, rest) = self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_alphabetic).count());
        self.rest = rest;
        let is_meant = |name: &&str| [name, &name[..name.len().min(3)]].iter().any(|it| it.eq_ignore_ascii_case(word));
        names.iter().position(is_meant).map(|index| index as i64)
    }

    fn day(&self) -> Option<i64> {
        let year = self.year?;
        if let Some((week, mode)) = self.week {
            return Some(first_week_start(year, mode) + (week - 1) * 7 + (self.weekday? - mode).rem_euclid(7));
        }
        if let Some(day) = self.day_of_year {
            return (day > 0).then(|| day_of_civil(year, 1, day));
        }
        Some(day_of_civil(year, self.month, self.day)).filter(|day| civil(*day) == (year, self.month, self.day))
    }
}
