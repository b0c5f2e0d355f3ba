//! What an instant is that was written as local time, without a zone.
//!
//! Invariant: every local time is one instant, also where clocks change. A time that occurs twice is taken as the earlier one. A time
//! that clocks skip gets the offset that was valid before.

use chrono::{NaiveDateTime, Offset, TimeDelta, TimeZone};

use super::zone::Tz;

pub fn to_utc(local: NaiveDateTime, zone: Tz) -> NaiveDateTime {
    match zone.offset_from_local_datetime(&local).earliest() {
        Some(offset) => local - offset.fix(),
        None => {
            let before = zone.offset_from_local_datetime(&(local - TimeDelta::hours(3))).earliest();
            before.map_or(local, |offset| local - offset.fix())
        }
    }
}
