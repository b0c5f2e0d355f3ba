//! When an alert is checked: at the multiples of its interval on the cluster's clocks. Pure.
//!
//! Invariant: all nodes give a check the same number and the same time.

use holdfast_model::window::Calendar;

const HOUR_MS: i64 = 3_600_000;
/// No zone is further ahead of UTC.
const AHEAD_MS: i64 = 15 * HOUR_MS;

/// The number of a check: intervals since 1970.
pub type Check = i64;

#[derive(Debug, Clone)]
pub struct CheckSchedule {
    interval_ms: i64,
    calendar: Calendar,
}

impl CheckSchedule {
    pub fn new(interval_ms: i64, calendar: Calendar) -> Self {
        Self { interval_ms, calendar }
    }

    /// Unix milliseconds.
    pub fn time_of(&self, check: Check) -> i64 {
        let at_ms = check * self.interval_ms;
        match self.interval_ms <= HOUR_MS {
            // An hour that the clocks repeat is checked twice, as it has two windows.
            true => at_ms - (self.calendar.offset_us(at_ms * 1_000) / 1_000).rem_euclid(self.interval_ms),
            false => self.calendar.instant_of_local(at_ms * 1_000) / 1_000,
        }
    }

    /// The last check at or before this time.
    pub fn latest(&self, now_ms: i64) -> Check {
        let ahead_ms = if self.interval_ms <= HOUR_MS { self.interval_ms } else { AHEAD_MS };
        let mut check = (now_ms + ahead_ms).div_euclid(self.interval_ms);
        while self.time_of(check) > now_ms {
            check -= 1;
        }
        check
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::rfc3339_ms;

    fn checks(zone: &str, interval_ms: i64, now: &str) -> [String; 2] {
        let schedule = CheckSchedule::new(interval_ms, Calendar::new(zone).expect("a zone"));
        let latest = schedule.latest(chrono::DateTime::parse_from_rfc3339(now).expect("a time").timestamp_millis());
        [latest, latest + 1].map(|check| rfc3339_ms(schedule.time_of(check))[5..16].to_owned())
    }

    #[test]
    fn checks_are_where_the_clusters_hours_and_days_begin() {
        assert_eq!(checks("Asia/Kolkata", HOUR_MS, "2026-11-22T10:40:00Z"), ["11-22T10:30", "11-22T11:30"]);
        assert_eq!(checks("Asia/Kolkata", 60_000, "2026-11-22T10:40:00Z"), ["11-22T10:40", "11-22T10:41"]);
        assert_eq!(checks("Europe/Berlin", 24 * HOUR_MS, "2026-10-25T12:00:00Z"), ["10-24T22:00", "10-25T23:00"]);
        assert_eq!(checks("Europe/Berlin", HOUR_MS, "2026-10-25T00:59:00Z"), ["10-25T00:00", "10-25T01:00"]);
        assert_eq!(checks("America/Denver", 24 * HOUR_MS, "2026-11-22T06:59:59Z"), ["11-21T07:00", "11-22T07:00"]);
    }
}
