//! Windows of time: the minutes, hours and days of the cluster's time zone.
//!
//! Invariant: windows of a kind tile time; minutes nest in hours in days, and days in weeks and in months. A window ends where the local minute, hour
//! or day ends, and wherever clocks change: the hour that occurs twice in autumn is two windows. A day begins
//! at the first instant whose local date is that day or later, so it has 23, 25 or even no hours, but never a hole.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use chrono::{DateTime, Datelike, TimeDelta};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::block::Day;
use super::own_clocks::without_skips;
use super::zone::Tz;
pub use super::zone_rules::DAY_US;
use super::zone_rules::{HOUR_US, MINUTE_US, RulesMark, Segment, ZoneRules};

/// How long a metric's windows are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WindowKind {
    Minute,
    Hour,
    Day,
    /// From Monday.
    Week,
    Month,
}

impl WindowKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Minute => "minute",
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Week => "week",
            Self::Month => "month",
        }
    }

    /// The day on which the window of `day` begins.
    pub fn first_day(self, day: Day) -> Day {
        match self {
            Self::Minute | Self::Hour | Self::Day => day,
            // 1970-01-01 was a Thursday.
            Self::Week => day.saturating_sub((i64::from(day) + 3).rem_euclid(7) as Day),
            Self::Month => {
                let date = DateTime::UNIX_EPOCH.date_naive().checked_add_signed(TimeDelta::days(day.into()));
                date.map_or(day, |date| day - date.day0() as Day)
            }
        }
    }

    /// The day on which the next window begins.
    pub fn next_first_day(self, day: Day) -> Day {
        let later = match self {
            Self::Minute | Self::Hour | Self::Day => 1,
            Self::Week => 7,
            // No month is longer, and none is so short that another one is left out.
            Self::Month => 31,
        };
        self.first_day(self.first_day(day).saturating_add(later))
    }
}

impl fmt::Display for WindowKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The name given is not in the IANA time zone database.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("unknown time zone '{0}'; an IANA name like 'UTC' or 'Europe/Berlin' is needed")]
pub struct UnknownZone(pub String);

/// Local time of one zone. Times are microseconds since the Unix epoch, UTC; times too far away saturate.
#[derive(Debug, Clone)]
pub struct Calendar {
    clocks: Arc<Clocks>,
    /// Whose present `now()` is, on rows' own clocks.
    caller: Option<Tz>,
}

struct Clocks {
    name: Box<str>,
    rules: ZoneRules,
    is_of_own_clocks: bool,
    mark: OnceLock<Option<RulesMark>>,
    of_own_clocks: OnceLock<Calendar>,
}

impl fmt::Debug for Clocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartialEq for Calendar {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.clocks, &other.clocks) || self.name() == other.name()
    }
}

/// The largest multiple of `length` that is not above `value`.
fn floor(value: i64, length: i64) -> i64 {
    value.saturating_sub(value.rem_euclid(length))
}

impl Calendar {
    /// The calendar of an IANA zone; case matters.
    pub fn new(zone: &str) -> Result<Self, UnknownZone> {
        Ok(zone.parse::<Tz>()?.calendar().clone())
    }

    pub fn by_rules(name: &str, rules: ZoneRules) -> Self {
        Self::of(name, rules, false)
    }

    fn of(name: &str, rules: ZoneRules, is_of_own_clocks: bool) -> Self {
        let (mark, of_own_clocks) = Default::default();
        Self {
            clocks: Arc::new(Clocks { name: name.into(), rules, is_of_own_clocks, mark, of_own_clocks }),
            caller: None,
        }
    }

    /// Clocks that are always so far ahead of UTC. It has no `zone`.
    pub fn fixed(name: &str, offset_us: i64) -> Self {
        Self::by_rules(name, ZoneRules::fixed(offset_us))
    }

    /// UTC, without a look into the database.
    pub fn utc() -> Self {
        Self::fixed("UTC", 0)
    }

    /// For metrics with `zone_by` in a cluster with this calendar: see [`super::own_clocks`].
    pub(super) fn of_own_clocks(&self) -> &Self {
        if self.is_of_own_clocks() {
            return self;
        }
        self.clocks.of_own_clocks.get_or_init(|| Self::of(self.name(), without_skips(self.rules()), true))
    }

    pub fn is_of_own_clocks(&self) -> bool {
        self.clocks.is_of_own_clocks
    }

    pub fn for_caller(&self, zone: Tz) -> Self {
        Self { caller: Some(zone), ..self.clone() }
    }

    pub(super) fn caller(&self) -> Option<Tz> {
        self.caller
    }

    pub fn name(&self) -> &str {
        &self.clocks.name
    }

    pub fn zone(&self) -> Tz {
        self.name().parse().expect("a calendar is made of a known zone")
    }

    pub fn rules(&self) -> &ZoneRules {
        &self.clocks.rules
    }

    /// Nodes whose calendars have the same cut days alike.
    pub fn mark(&self) -> Option<RulesMark> {
        *self.clocks.mark.get_or_init(|| self.rules().mark(self.name()))
    }

    /// With its end.
    fn segment(&self, at_us: i64) -> (Segment, i64) {
        let place = self.rules().place(at_us);
        (self.rules().0[place], self.rules().end_us(place))
    }

    /// Microseconds to add to get local time.
    pub fn offset_us(&self, at_us: i64) -> i64 {
        self.rules().offset_us(at_us)
    }

    /// Will clocks be set back to what they show now?
    pub fn comes_again(&self, at_us: i64) -> bool {
        let (rules, place) = (self.rules(), self.rules().place(at_us));
        rules.end_us(place).saturating_sub(at_us) <= -rules.jump_us(place + 1)
    }

    /// Have clocks shown this time before?
    pub fn came_before(&self, at_us: i64) -> bool {
        let (rules, place) = (self.rules(), self.rules().place(at_us));
        at_us.saturating_sub(rules.0[place].start_us) < -rules.jump_us(place)
    }

    /// What clocks in the zone show, as microseconds since 1970-01-01 00:00 on those clocks.
    pub fn local_of(&self, at_us: i64) -> i64 {
        at_us.saturating_add(self.offset_us(at_us))
    }

    /// The first instant at which local clocks show `local_us` or later: for a time that occurs twice, its first
    /// occurrence; for a time that is skipped, the instant of the change.
    pub fn instant_of_local(&self, local_us: i64) -> i64 {
        // No zone was ever more than a day off.
        let segments = &self.rules().0;
        let mut next = self.rules().place(local_us.saturating_sub(DAY_US)) + 1;
        loop {
            let segment = segments[next - 1];
            let instant = local_us.saturating_sub(segment.offset_us).max(segment.start_us);
            match segments.get(next) {
                Some(later) if instant >= later.start_us => next += 1,
                _ => return instant,
            }
        }
    }

    pub fn window_start(&self, kind: WindowKind, at_us: i64) -> i64 {
        match kind {
            WindowKind::Minute => self.clock_window(MINUTE_US, at_us).0,
            WindowKind::Hour => self.clock_window(HOUR_US, at_us).0,
            _ => self.day_start(kind.first_day(self.day_of(at_us))).min(at_us),
        }
    }

    /// The end of the window that `start_us` lies in, which is the start of the next.
    pub fn window_end(&self, kind: WindowKind, start_us: i64) -> i64 {
        match kind {
            WindowKind::Minute => self.clock_window(MINUTE_US, start_us).1,
            WindowKind::Hour => self.clock_window(HOUR_US, start_us).1,
            _ => self.day_start(kind.next_first_day(self.day_of(start_us))),
        }
    }

    fn clock_window(&self, length: i64, at_us: i64) -> (i64, i64) {
        let (rules, place) = (self.rules(), self.rules().place(at_us));
        let (segment, segment_end) = (rules.0[place], rules.end_us(place));
        // At the ends of time, additions saturate.
        let local = floor(at_us.saturating_add(segment.offset_us), length);
        let start = local.saturating_sub(segment.offset_us);
        let end = start.saturating_add(length);
        // Rows' own clocks do not jump ahead with the cluster's.
        let goes_on = |place| self.is_of_own_clocks() && rules.jump_us(place) >= 0;
        let start = match start < segment.start_us {
            true if goes_on(place) => self.instant_of_local(local),
            true => segment.start_us,
            false => start,
        };
        let end = match end >= segment_end {
            true if goes_on(place + 1) && segment_end < i64::MAX => self.instant_of_local(local.saturating_add(length)),
            true => segment_end,
            false => end,
        };
        (start.min(at_us), end)
    }

    /// The day that `at_us` lies in. Never goes back with time, even where clocks are set back over midnight.
    pub fn day_of(&self, at_us: i64) -> Day {
        let day = self.local_of(at_us).div_euclid(DAY_US) as Day;
        // After clocks were set back over midnight the local date is one too low. At the end of time the next day never starts.
        let next = self.day_start(day + 1);
        if next <= at_us && next < i64::MAX { day + 1 } else { day }
    }

    pub fn day_start(&self, day: Day) -> i64 {
        self.instant_of_local(i64::from(day).saturating_mul(DAY_US))
    }

    pub fn finder(&self, kind: WindowKind) -> WindowFinder {
        WindowFinder::new(self, kind)
    }
}

/// What a `WindowFinder` remembers of one UTC day.
#[derive(Debug, Clone, Copy)]
struct KnownDay {
    utc_day: i64,
    offset_us: i64,
    /// Where the local day ends in this UTC day, and the starts of the windows on both sides, of a day or longer.
    midnight: i64,
    before: i64,
    after: i64,
    /// Clocks change within the day, or in the hour before it. That is rare, so the calendar is asked each time.
    changes: bool,
}

const KNOWN_DAYS: usize = 16;
const UNKNOWN: KnownDay =
    KnownDay { utc_day: i64::MIN, offset_us: 0, midnight: 0, before: 0, after: 0, changes: false };

/// `Calendar::window_start` for hot loops: remembers recent days, so that a call costs a few nanoseconds, in whatever
/// order their times come.
#[derive(Debug, Clone)]
pub struct WindowFinder {
    calendar: Calendar,
    kind: WindowKind,
    days: [KnownDay; KNOWN_DAYS],
    /// The last window found, cut to one UTC day, and its start: times mostly come in order.
    last: (Range<i64>, i64),
}

impl WindowFinder {
    pub fn new(calendar: &Calendar, kind: WindowKind) -> Self {
        Self { calendar: calendar.clone(), kind, days: [UNKNOWN; KNOWN_DAYS], last: (0..0, 0) }
    }

    pub fn kind(&self) -> WindowKind {
        self.kind
    }

    /// The start of the window of `at_us`.
    #[inline]
    pub fn find(&mut self, at_us: i64) -> i64 {
        let (range, start_us) = &self.last;
        if range.contains(&at_us) { *start_us } else { self.find_in_day(at_us) }
    }

    fn find_in_day(&mut self, at_us: i64) -> i64 {
        let utc_day = at_us.div_euclid(DAY_US);
        let slot = (utc_day & (KNOWN_DAYS as i64 - 1)) as usize;
        if self.days[slot].utc_day != utc_day {
            self.days[slot] = self.load_day(utc_day);
        }
        let day = &self.days[slot];
        if day.changes {
            return self.calendar.window_start(self.kind, at_us);
        }
        let (start_us, end_us) = match self.kind {
            WindowKind::Minute => day.clock_window(MINUTE_US, at_us),
            WindowKind::Hour => day.clock_window(HOUR_US, at_us),
            _ if at_us < day.midnight => (day.before, day.midnight),
            _ => (day.after, i64::MAX),
        };
        // Clocks do not change within this day, but they may in its neighbours.
        let (from_us, to_us) = (utc_day * DAY_US, (utc_day + 1) * DAY_US);
        self.last = (start_us.max(from_us)..end_us.min(to_us), start_us);
        start_us
    }

    #[cold]
    fn load_day(&self, utc_day: i64) -> KnownDay {
        let start = utc_day.saturating_mul(DAY_US);
        let end = start.saturating_add(DAY_US);
        let (segment, segment_end) = self.calendar.segment(start);
        let midnight = self.calendar.window_end(WindowKind::Day, start);
        let kind = self.kind.max(WindowKind::Day);
        KnownDay {
            utc_day,
            offset_us: segment.offset_us,
            midnight,
            before: self.calendar.window_start(kind, start),
            after: self.calendar.window_start(kind, midnight),
            // At the ends of time, additions saturate; the calendar takes care of that.
            changes: segment.start_us > start.saturating_sub(HOUR_US)
                || segment_end < end
                || utc_day.unsigned_abs() > 100_000_000,
        }
    }
}

impl KnownDay {
    #[inline]
    fn clock_window(&self, length: i64, at_us: i64) -> (i64, i64) {
        let local = at_us + self.offset_us;
        let start = local - local.rem_euclid(length) - self.offset_us;
        (start, start + length)
    }
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
