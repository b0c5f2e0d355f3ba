//! Decides when the next report is due, and keeps it until a heartbeat takes it along. Pure.
//!
//! Invariant: one report is made at a time. No report carries tier states that are older than those sent last.

use holdfast_model::report::{NodeReport, TierReport};

#[derive(Debug, Default)]
pub struct Reporting {
    report: Option<Box<NodeReport>>,
    is_making: bool,
    started_ms: Option<i64>,
    /// Arrived while a report was being made, which may hold older ones.
    tiers: Option<Vec<TierReport>>,
}

impl Reporting {
    /// Is a report due? If so, it counts as started.
    pub fn begin(&mut self, now_ms: i64, every_ms: i64) -> bool {
        // `abs`: the clock may have been set back.
        let is_due = |started_ms: i64| (now_ms - started_ms).abs() >= every_ms;
        if self.is_making || !self.started_ms.is_none_or(is_due) {
            return false;
        }
        (self.is_making, self.started_ms) = (true, Some(now_ms));
        true
    }

    pub fn made(&mut self, report: Option<Box<NodeReport>>) {
        (self.is_making, self.report) = (false, report);
        if let Some(tiers) = self.tiers.take() {
            self.tiers_are(&tiers);
        }
    }

    /// Newer tier states, which are also sent at once.
    pub fn tiers_are(&mut self, tiers: &[TierReport]) {
        match &mut self.report {
            Some(report) => report.tiers = tiers.to_vec(),
            None => self.tiers = self.is_making.then(|| tiers.to_vec()),
        }
    }

    /// The finished report, once.
    pub fn take(&mut self) -> Option<Box<NodeReport>> {
        self.report.take()
    }
}
