//! What a user must know of a report's translation. Pure.
//!
//! Invariant: whatever may make a figure differ from the database's is no mere note.

#[derive(Debug, Default)]
pub struct ReportRemarks {
    /// The figures equal the database's all the same.
    pub notes: Vec<String>,
    pub differences: Vec<String>,
    /// These apply only in a zone whose clocks change.
    pub clock_differences: Vec<String>,
}

impl ReportRemarks {
    pub fn differences_in(&self, zone: &str) -> impl Iterator<Item = &String> {
        self.differences.iter().chain(self.clock_differences.iter().filter(move |_| zone != "UTC"))
    }
}
