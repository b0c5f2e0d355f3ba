//! The calendar of metrics with `zone_by`, whose windows show each row's own clocks as if they were the cluster's. Pure.
//!
//! Other clocks also show the times that the cluster's skip. So each such minute gets an instant of its own: one microsecond, next to the
//! jump. Where Berlin's clocks go from 02:00 to 03:00, the last 60 microseconds before that stand for 02:00 to 02:59.
//!
//! Invariant: every minute on a clock has an instant, and later minutes have later ones. Days begin where the cluster's do, so that blocks
//! are the same by both calendars.

use std::ops::Range;

use super::metric::Metric;
use super::window::{Calendar, WindowKind};
use super::zone::Tz;
use super::zone_rules::{DAY_US, MINUTE_US, Segment, ZoneRules};

/// A time that the cluster's clocks skip.
struct Skip {
    at_us: i64,
    /// What they would have shown.
    local_us: Range<i64>,
}

impl Skip {
    /// Where it begins a segment. A day that is left out whole stays so.
    fn at(rules: &ZoneRules, place: usize) -> Option<Self> {
        let (Segment { start_us, offset_us }, jump_us) = (rules.0[place], rules.jump_us(place));
        (1..DAY_US).contains(&jump_us).then(|| {
            let end_us = start_us + offset_us;
            Self { at_us: start_us, local_us: end_us - jump_us..end_us }
        })
    }

    /// Its minutes, and the segment that follows them.
    fn segments(&self, next: Segment) -> impl Iterator<Item = Segment> {
        let first_us = self.local_us.start + (-self.local_us.start).rem_euclid(MINUTE_US);
        let minutes = (first_us..self.local_us.end).step_by(MINUTE_US as usize);
        // Those of a day that begins with the jump come behind it.
        let midnight_us = self.local_us.start + (-self.local_us.start).rem_euclid(DAY_US);
        let before = minutes.clone().filter(|minute_us| *minute_us < midnight_us).count();
        let from_us = self.at_us - before as i64;
        let next = Segment { start_us: from_us + minutes.clone().count() as i64, ..next };
        let segment = |(minute_us, start_us)| Segment { start_us, offset_us: minute_us - start_us };
        minutes.zip(from_us..).map(segment).chain([next])
    }
}

/// The same rules, with an instant for each minute that they skip.
pub(super) fn without_skips(rules: &ZoneRules) -> ZoneRules {
    let mut segments = Vec::new();
    for (place, segment) in rules.0.iter().enumerate() {
        match Skip::at(rules, place) {
            Some(skip) => segments.extend(skip.segments(*segment)),
            None => segments.push(*segment),
        }
    }
    ZoneRules(segments.into())
}

impl Metric {
    /// The calendar by which its `window_start` is made and read.
    pub fn calendar<'a>(&self, cluster: &'a Calendar) -> &'a Calendar {
        if self.zone_by.is_some() { cluster.of_own_clocks() } else { cluster }
    }
}

impl Calendar {
    /// The instant at which this calendar shows what the clocks of `zone` show at `at_us`.
    pub fn as_in(&self, zone: Tz, at_us: i64) -> i64 {
        self.as_on(zone.calendar(), at_us)
    }

    pub fn as_on(&self, clocks: &Self, at_us: i64) -> i64 {
        let local_us = clocks.local_of(at_us);
        // The hour that the cluster's own clocks show twice is two hours.
        if self == clocks && self.local_of(at_us) == local_us { at_us } else { self.showing(local_us) }
    }

    /// The first instant that shows this time; or its minute, if no more of it is shown.
    fn showing(&self, local_us: i64) -> i64 {
        let at_us = self.instant_of_local(local_us);
        match self.local_of(at_us) == local_us {
            true => at_us,
            false => self.instant_of_local(local_us.saturating_sub(local_us.rem_euclid(MINUTE_US))),
        }
    }

    /// So much later. On rows' own clocks nobody knows whose changes of clocks lie between, so none do; but the present is the caller's.
    pub fn later(&self, at_us: i64, by_us: i64, is_present: bool) -> Option<i64> {
        match self.caller().filter(|zone| zone.name() != self.name()) {
            _ if by_us == 0 || !self.is_of_own_clocks() => at_us.checked_add(by_us),
            _ if !is_present => Some(self.showing(self.local_of(at_us).checked_add(by_us)?)),
            Some(zone) => {
                Some(self.as_in(zone, zone.calendar().instant_of_local(self.local_of(at_us)).checked_add(by_us)?))
            }
            None => at_us.checked_add(by_us),
        }
    }

    /// The jumps of this calendar's clocks over times that belong to other windows of this kind than the time after the jump.
    pub fn skips(&self, kind: WindowKind) -> impl Iterator<Item = i64> {
        let skips = (0..self.rules().0.len()).filter_map(|place| Skip::at(self.rules(), place));
        let ends_day = |skip: &Skip| skip.local_us.start.div_euclid(DAY_US) < skip.local_us.end.div_euclid(DAY_US);
        skips.filter(move |skip| kind < WindowKind::Day || ends_day(skip)).map(|skip| skip.at_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zone_rules::HOUR_US;

    /// Their clocks skip 02:00, midnight, 23:00, half an hour and two hours.
    const CLUSTERS: [&str; 5] =
        ["Europe/Berlin", "America/Santiago", "America/Nuuk", "Australia/Lord_Howe", "Antarctica/Troll"];
    const YEAR_2026_US: Range<i64> = 1_767_225_600_000_000..1_798_761_600_000_000;

    fn jump_of_2026(cluster: &Calendar) -> i64 {
        cluster.skips(WindowKind::Hour).find(|at_us| YEAR_2026_US.contains(at_us)).expect("its clocks skip")
    }

    #[test]
    fn windows_show_a_rows_own_minute_hour_and_day_also_where_the_clusters_clocks_skip() {
        for name in CLUSTERS {
            let cluster = Calendar::new(name).expect("a zone");
            let (own, jump_us) = (cluster.of_own_clocks(), jump_of_2026(&cluster));
            let around = (-2_000..2_000).map(|step| jump_us + step * 47_000_000);
            let times: Vec<i64> = around.chain(jump_us - 130..jump_us + 130).collect();
            let kinds = [(WindowKind::Minute, MINUTE_US), (WindowKind::Hour, HOUR_US), (WindowKind::Day, DAY_US)];
            for zone in [Tz::Asia__Shanghai, Tz::UTC, cluster.zone()] {
                for (kind, length_us) in kinds {
                    let mut finder = own.finder(kind);
                    for at_us in &times {
                        let (local_us, time_us) = (zone.calendar().local_of(*at_us), own.as_in(zone, *at_us));
                        let start_us = finder.find(time_us);
                        let shown_us = own.local_of(start_us) / MINUTE_US * MINUTE_US;
                        assert_eq!(shown_us, local_us / length_us * length_us, "{name} {zone} {kind} {at_us}");
                        assert_eq!(own.instant_of_local(shown_us), start_us, "a query can name it");
                        assert_eq!(i64::from(cluster.day_of(start_us)), local_us / DAY_US, "it is in its day's block");
                        let end_us = own.window_end(kind, start_us);
                        assert!(time_us < end_us && own.window_start(kind, end_us) == end_us, "{name} {kind} {at_us}");
                    }
                }
            }
        }
    }

    #[test]
    fn two_hours_ago_is_by_the_callers_clocks_and_not_by_the_clusters() {
        let (berlin, new_york) = (Tz::Europe__Berlin.calendar(), "America/New_York".parse::<Tz>().expect("a zone"));
        for cluster in [berlin, Tz::UTC.calendar()] {
            for zone in [Tz::Asia__Shanghai, Tz::Europe__Berlin, new_york] {
                let own = cluster.of_own_clocks().for_caller(zone);
                let jumps = [jump_of_2026(berlin), jump_of_2026(new_york.calendar())];
                for now_us in jumps.into_iter().flat_map(|at_us| (-12..12).map(move |hour| at_us + hour * HOUR_US)) {
                    let earlier_us = own.later(own.as_in(zone, now_us), -2 * HOUR_US, true).expect("it is in range");
                    assert_eq!(
                        own.local_of(earlier_us),
                        zone.calendar().local_of(now_us - 2 * HOUR_US),
                        "{zone} {now_us}"
                    );
                }
            }
        }
    }
}
