//! What an instant is that was written as local time, without a zone.
//!
//! Invariant: every local time is one instant, also where clocks change. A time that occurs twice is taken as the earlier one. A time
//! that clocks skip gets the offset that was valid before.

use chrono::{NaiveDateTime, TimeDelta};

use super::zone::Tz;

pub fn to_utc(local: NaiveDateTime, zone: Tz) -> NaiveDateTime {
    let (calendar, local_us) = (zone.calendar(), local.and_utc().timestamp_micros());
    let before_the_jump = || calendar.offset_us(calendar.instant_of_local(local_us) - 1);
    local - TimeDelta::microseconds(calendar.rules().offsets_showing(local_us).next().unwrap_or_else(before_the_jump))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_clocks_repeat_is_the_earlier_one_and_one_that_they_skip_has_the_offset_from_before() {
        for (zone, local, utc) in [
            ("Europe/Berlin", "2026-10-25T02:30:00", "2026-10-25 00:30:00"),
            ("Europe/Berlin", "2026-03-29T02:30:00", "2026-03-29 01:30:00"),
            ("America/Santiago", "2026-09-06T00:00:00", "2026-09-06 04:00:00"),
            ("Pacific/Apia", "2011-12-30T12:00:00", "2011-12-30 22:00:00"),
            ("America/Vancouver", "2026-12-25T00:30:00", "2026-12-25 07:30:00"),
        ] {
            assert_eq!(to_utc(local.parse().expect("a time"), zone.parse().expect("a zone")).to_string(), utc);
        }
    }
}
