//! Decides when a sink gets a record that has only a later watermark. Pure.
//!
//! An answer is as old as its record. Under light load, most intervals bring a partition no row, and its answers would age in between.
//!
//! Invariant: some seconds after the last row, records are as rare as configured.

use holdfast_model::units::Millis;

/// Heartbeats stay quick for so many periods.
const QUICK_PERIODS: i64 = 5;

#[derive(Debug)]
pub struct Heartbeat {
    period: Millis,
    quick_until_ms: i64,
}

impl Heartbeat {
    pub fn new(period: Millis) -> Self {
        Self { period, quick_until_ms: i64::MIN }
    }

    pub fn quicken(&mut self, now_ms: i64) {
        self.quick_until_ms = now_ms.saturating_add(self.period.as_i64().saturating_mul(QUICK_PERIODS));
    }

    /// `last_ms`: when the last record was written. `ahead_ms`: how far the watermark has moved since. The pace of emissions applies, too.
    pub fn due_ms(&self, last_ms: i64, ahead_ms: i64) -> i64 {
        // So an idle partition writes when its gate's word has woken it anyway, and needs no timer.
        let is_period_ahead = ahead_ms >= self.period.as_i64() - self.period.as_i64() / 10;
        if is_period_ahead || last_ms < self.quick_until_ms {
            last_ms
        } else {
            last_ms.saturating_add(self.period.as_i64())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_quick_after_rows_and_slow_down_again() {
        let mut heartbeat = Heartbeat::new(Millis(100));
        assert_eq!(heartbeat.due_ms(1_000, 1), 1_100);
        heartbeat.quicken(1_000);
        assert_eq!([1_499, 1_500].map(|last_ms| heartbeat.due_ms(last_ms, 1)), [1_499, 1_600]);
    }

    #[test]
    fn a_watermark_that_is_about_a_period_ahead_is_written_at_once() {
        assert_eq!([89, 90].map(|ahead_ms| Heartbeat::new(Millis(100)).due_ms(1_000, ahead_ms)), [1_100, 1_000]);
    }
}
