//! How long a gate pauses between reads of mq while the slave rejects its pushes.
//!
//! Invariant: pauses double from the first to the longest, and end with the first push that is accepted. Chunks that were not pushed
//! are in kv: nothing is lost, and the pauses keep the slave from falling far behind.

use holdfast_runtime::backoff::Backoff;

/// The backpressure of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backpressure {
    pauses: Backoff,
    /// Pushes rejected in a row.
    rejected: u32,
    /// All pushes that were rejected, for the report.
    dropped: u64,
}

impl Backpressure {
    pub fn new(pauses: Backoff) -> Self {
        Self { pauses, rejected: 0, dropped: 0 }
    }

    pub fn push_accepted(&mut self) {
        self.rejected = 0;
    }

    pub fn push_rejected(&mut self) {
        self.dropped += 1;
        self.rejected = self.rejected.saturating_add(1);
    }

    /// How long to wait before more is read from mq.
    pub fn pause_ms(&self) -> u64 {
        if self.rejected == 0 { 0 } else { self.pauses.delay(self.rejected).0 }
    }

    pub fn dropped(&self) -> u64 {
        self.dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::units::Millis;

    #[test]
    fn pauses_grow_while_pushes_are_refused_and_end_with_the_first_taken() {
        let mut backpressure = Backpressure::new(Backoff { first: Millis(5), most: Millis(18) });
        let pauses = [(); 4].map(|()| {
            backpressure.push_rejected();
            backpressure.pause_ms()
        });
        assert_eq!((pauses, backpressure.dropped()), ([5, 10, 18, 18], 4));
        backpressure.push_accepted();
        assert_eq!(backpressure.pause_ms(), 0);
    }
}
