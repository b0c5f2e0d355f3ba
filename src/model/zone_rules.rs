//! How far the clocks of one zone are ahead of UTC at each time, and where two sets of such rules differ. Pure.
//!
//! Invariant: every instant has one offset, of less than a day. Clocks change from 1850 to 2099 only, whatever the rules are read from: so
//! rules that say the same are equal.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use chrono::{DateTime, Offset, TimeZone};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::codec;

pub(super) const SECOND_US: i64 = 1_000_000;
pub(super) const MINUTE_US: i64 = 60 * SECOND_US;
pub(super) const HOUR_US: i64 = 60 * MINUTE_US;
pub const DAY_US: i64 = 24 * HOUR_US;

/// From 1850 to 2099.
const CHANGING_S: Range<i64> = -3_786_825_600..4_102_444_800;
/// Two changes that cancel out within such a step would be missed; the database has none (tested).
const SCAN_STEP_S: i64 = 5 * 86_400;

/// The release of the database that holdfast had built in before stored data said what it was cut by.
pub const FIRST_VERSION: &str = "2025b";

/// A period with one UTC offset. It ends where the next one begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct Segment {
    pub start_us: i64,
    pub offset_us: i64,
}

/// Its segments are in order of time, and the first begins at `i64::MIN`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRules", into = "StoredRules")]
pub struct ZoneRules(pub(super) Arc<[Segment]>);

/// The first offset; then each change, as the time since the one before and the new offset. In seconds. Such numbers repeat, and so compress.
#[derive(Serialize, Deserialize)]
struct StoredRules(i32, Vec<(i64, i32)>);

/// Tells the rules of a zone from those of `FIRST_VERSION`, and from any others. Times before 1970 are left out: systems differ in them
/// even with one release of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RulesMark {
    pub digest: u64,
}

impl ZoneRules {
    pub fn fixed(offset_us: i64) -> Self {
        Self([Segment { start_us: i64::MIN, offset_us }].into())
    }

    /// `changes`: when, and the new offset, in order. All in seconds.
    fn of_changes(first_s: i32, changes: impl Iterator<Item = (i64, i32)>) -> Self {
        let micros = |offset_s: i32| i64::from(offset_s.clamp(-86_399, 86_399)) * SECOND_US;
        let mut segments = vec![Segment { start_us: i64::MIN, offset_us: micros(first_s) }];
        let changes = changes.take_while(|(at_s, _)| CHANGING_S.contains(at_s));
        segments.extend(
            changes.map(|(at_s, offset_s)| Segment { start_us: at_s * SECOND_US, offset_us: micros(offset_s) }),
        );
        // Some changes are only of what the time is called.
        segments.dedup_by_key(|segment| segment.offset_us);
        Self(segments.into())
    }

    /// From a file in the form of RFC 8536.
    pub fn of_tzif(tzif: &[u8]) -> Option<Self> {
        let zone = jiff::tz::TimeZone::tzif("", tzif).ok()?;
        let first = jiff::Timestamp::from_second(CHANGING_S.start).ok()?;
        let changes = zone.following(first).map(|change| (change.timestamp().as_second(), change.offset().seconds()));
        Some(Self::of_changes(zone.to_offset(first).seconds(), changes))
    }

    /// The zones of `FIRST_VERSION`.
    pub fn first_zones() -> impl Iterator<Item = &'static str> {
        chrono_tz::TZ_VARIANTS.iter().map(|zone| zone.name())
    }

    /// As `FIRST_VERSION` has them. Takes a millisecond or so, once for each zone.
    pub fn of_first_version(zone: &str) -> Option<&'static Self> {
        const ZONES: usize = chrono_tz::TZ_VARIANTS.len();
        static SCANNED: [OnceLock<ZoneRules>; ZONES] = [const { OnceLock::new() }; ZONES];
        let place = Self::first_zones().position(|name| name == zone)?;
        Some(SCANNED[place].get_or_init(|| Self::scan(chrono_tz::TZ_VARIANTS[place], SCAN_STEP_S)))
    }

    /// chrono-tz does not list its changes.
    fn scan(zone: chrono_tz::Tz, step_s: i64) -> Self {
        let offset_s = |at_s| {
            let at = DateTime::from_timestamp(at_s, 0).expect("these years are in chrono's range");
            zone.offset_from_utc_datetime(&at.naive_utc()).fix().local_minus_utc()
        };
        let (mut at, mut offset, mut changes) = (CHANGING_S.start, offset_s(CHANGING_S.start), Vec::new());
        while at < CHANGING_S.end {
            let (mut before, mut changed) = (at, at + step_s);
            if offset_s(changed) == offset {
                at = changed;
                continue;
            }
            while changed - before > 1 {
                let middle = before.midpoint(changed);
                if offset_s(middle) == offset { before = middle } else { changed = middle }
            }
            (at, offset) = (changed, offset_s(changed));
            changes.push((at, offset));
        }
        Self::of_changes(offset_s(CHANGING_S.start), changes.into_iter())
    }

    /// The number of the segment that has this instant.
    pub(super) fn place(&self, at_us: i64) -> usize {
        // The first begins at i64::MIN, so there is always one.
        self.0.partition_point(|segment| segment.start_us <= at_us) - 1
    }

    pub(super) fn end_us(&self, place: usize) -> i64 {
        self.0.get(place + 1).map_or(i64::MAX, |next| next.start_us)
    }

    /// How far clocks jump where a segment begins; negative: back.
    pub(super) fn jump_us(&self, place: usize) -> i64 {
        let both = self.0.get(place).zip(place.checked_sub(1).map(|before| self.0[before]));
        both.map_or(0, |(segment, before)| segment.offset_us - before.offset_us)
    }

    pub fn offset_us(&self, at_us: i64) -> i64 {
        self.0[self.place(at_us)].offset_us
    }

    /// The offsets with which clocks show this time, in order: one, two where they are set back, none where they skip it.
    pub(super) fn offsets_showing(&self, local_us: i64) -> impl Iterator<Item = i64> {
        let near = (self.place(local_us.saturating_sub(DAY_US))..self.0.len())
            .take_while(move |place| self.0[*place].start_us <= local_us.saturating_add(DAY_US));
        near.filter_map(move |place| {
            let Segment { start_us, offset_us } = self.0[place];
            (start_us..self.end_us(place)).contains(&local_us.saturating_sub(offset_us)).then_some(offset_us)
        })
    }

    /// The times at which clocks by these rules and by the others differ, in order.
    pub fn differences(&self, others: &Self) -> Vec<Range<i64>> {
        if self == others {
            return Vec::new();
        }
        let mut starts: Vec<i64> = self.0.iter().chain(others.0.iter()).map(|segment| segment.start_us).collect();
        starts.push(i64::MAX);
        starts.sort_unstable();
        starts.dedup();
        let periods = starts.windows(2).map(|pair| pair[0]..pair[1]);
        periods.filter(|period| self.offset_us(period.start) != others.offset_us(period.start)).collect()
    }

    /// `None`: they are the rules that `FIRST_VERSION` has for this zone.
    pub(super) fn mark(&self, zone: &str) -> Option<RulesMark> {
        if Self::of_first_version(zone)
            .is_some_and(|first| self.differences(first).iter().all(|period| period.end <= 0))
        {
            return None;
        }
        let since_1970 = (self.offset_us(0), &self.0[self.place(0) + 1..]);
        Some(RulesMark { digest: xxh3_64(&codec::to_bytes(&since_1970)) })
    }
}

impl From<ZoneRules> for StoredRules {
    fn from(rules: ZoneRules) -> Self {
        let (offset_s, mut before_s) = (|segment: &Segment| (segment.offset_us / SECOND_US) as i32, 0);
        let change = |segment: &Segment| {
            let at_s = segment.start_us / SECOND_US;
            (at_s - std::mem::replace(&mut before_s, at_s), offset_s(segment))
        };
        Self(offset_s(&rules.0[0]), rules.0[1..].iter().map(change).collect())
    }
}

impl From<StoredRules> for ZoneRules {
    fn from(StoredRules(first_s, changes): StoredRules) -> Self {
        let changes = changes.into_iter().scan(0i64, |at_s, (later_s, offset_s)| {
            *at_s = at_s.saturating_add(later_s);
            Some((*at_s, offset_s))
        });
        Self::of_changes(first_s, changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zone::Tz;

    fn present(zone: &str) -> &'static ZoneRules {
        zone.parse::<Tz>().expect("a zone").calendar().rules()
    }

    fn first(zone: &str) -> &'static ZoneRules {
        ZoneRules::of_first_version(zone).expect("a zone")
    }

    #[test]
    fn the_rules_that_earlier_releases_had_stay_at_hand() {
        assert_eq!(chrono_tz::IANA_TZDB_VERSION, FIRST_VERSION);
    }

    #[test]
    fn rules_that_have_not_changed_are_equal_and_others_differ_from_the_day_of_the_change() {
        for zone in ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Asia/Shanghai"] {
            assert_eq!((present(zone).differences(first(zone)), present(zone).mark(zone)), (vec![], None), "{zone}");
        }
        let zone = "America/Vancouver";
        assert!(present(zone).mark(zone).is_some(), "its clocks stay ahead");
        let change =
            present(zone).differences(first(zone)).into_iter().find(|period| period.end > 0).expect("they differ");
        assert_eq!(
            DateTime::from_timestamp_micros(change.start).expect("a time").to_rfc3339(),
            "2026-11-01T09:00:00+00:00"
        );
    }

    #[test]
    fn rules_are_stored_whole() {
        for zone in ["UTC", "Africa/Monrovia", "Africa/Casablanca", "Europe/Dublin"] {
            assert_eq!(codec::from_bytes("rules", &codec::to_bytes(present(zone))).as_ref(), Ok(present(zone)));
        }
    }

    #[test]
    fn no_zone_changes_its_clocks_twice_within_a_scan_step() {
        // All zones take minutes; these have the shortest times between changes.
        for zone in ["Africa/Casablanca", "Africa/Cairo", "Europe/Paris", "America/Argentina/San_Luis", "Asia/Gaza"] {
            assert_eq!(*first(zone), ZoneRules::scan(zone.parse().expect("a known zone"), 86_400), "{zone}");
        }
    }
}
