//! What a user must know of a report's translation. Pure.
//!
//! Invariant: whatever may make a figure differ from the database's is no mere note.

use holdfast_model::window::Calendar;

use super::clock_changes::ClockDependence;
use super::shifts::TimeShifts;

#[derive(Debug, Default)]
pub struct ReportRemarks {
    /// The figures equal the database's all the same.
    pub notes: Vec<String>,
    /// A total is rounded otherwise. Each of the query's own rows agrees to the cent.
    pub roundings: Vec<String>,
    pub differences: Vec<String>,
    pub clocks: ClockDependence,
    pub shifts: TimeShifts,
}

impl ReportRemarks {
    pub fn differences_in(&self, calendar: &Calendar) -> Vec<String> {
        [self.differences.clone(), self.clocks.differences_in(calendar), self.shifts.differences_in(calendar)].concat()
    }
}
