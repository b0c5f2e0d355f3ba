//! What a user must know of a report's translation. Pure.
//!
//! Invariant: whatever may make a figure differ from the database's is no mere note.

use std::collections::BTreeSet;

use holdfast_model::window::Calendar;

use super::clock_changes::ClockDependence;

#[derive(Debug, Default)]
pub struct ReportRemarks {
    /// The figures equal the database's all the same.
    pub notes: Vec<String>,
    /// A total is rounded otherwise. Each of the query's own rows agrees to the cent.
    pub roundings: Vec<String>,
    pub differences: Vec<String>,
    pub clocks: ClockDependence,
    /// The zones into which selected times are converted, as the query writes them.
    pub zones: BTreeSet<String>,
}

impl ReportRemarks {
    pub fn differences_in(&self, calendar: &Calendar) -> Vec<String> {
        let own = calendar.name();
        let other_zones = self.zones.iter().filter(|zone| !zone.eq_ignore_ascii_case(own)).map(|zone| {
            format!(
                "the query selects times in the zone {zone}, and the dashboard takes them for times in {own}. So its hours and its \
                 \"today\" are shifted; give --timezone the same name, such as Europe/Berlin"
            )
        });
        self.differences.iter().cloned().chain(self.clocks.differences_in(calendar)).chain(other_zones).collect()
    }
}
