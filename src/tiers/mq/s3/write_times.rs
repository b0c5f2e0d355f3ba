//! What the log's writer has measured of its bucket, and the limits that follow from it. Pure.
//!
//! Invariant: a bucket that is slow all the time gets no second requests, and objects of a size that it takes quickly.

use std::ops::RangeInclusive;
use std::time::Duration;

const OBJECT_BYTES: RangeInclusive<usize> = 1 << 20..=8 << 20;
/// An object is to take about so long beyond the latency. Callers and confirmations wait behind it.
const OBJECT_TIME: Duration = Duration::from_millis(500);
/// The time of a smaller object is taken for latency.
const SMALL_BYTES: usize = 128 << 10;
/// Any write may take as long as it would at this rate.
const LEAST_BYTES_PER_SECOND: f64 = 1e6;
const LEAST_OVERDUE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct WriteTimes {
    latency: Duration,
    bytes_per_second: f64,
}

impl Default for WriteTimes {
    fn default() -> Self {
        Self { latency: Duration::ZERO, bytes_per_second: 2.0 * LEAST_BYTES_PER_SECOND }
    }
}

impl WriteTimes {
    /// A worse time counts at once, and a better one by and by.
    pub fn add(&mut self, bytes: usize, took: Duration) {
        if bytes < SMALL_BYTES {
            self.latency = took.max(self.latency * 3 / 4);
            return;
        }
        self.latency = self.latency.min(took);
        let rate = bytes as f64 / (took - self.latency).as_secs_f64().max(0.001);
        self.bytes_per_second = rate.min(self.bytes_per_second * 2.0);
    }

    /// What a request of this size may take beyond an empty one.
    pub fn allowance(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / LEAST_BYTES_PER_SECOND.min(self.bytes_per_second / 2.0))
    }

    /// From then on, a second request is likely to end before the first.
    pub fn overdue(&self, bytes: usize) -> Duration {
        (self.latency * 3).max(LEAST_OVERDUE) + self.allowance(bytes)
    }

    /// An object ends behind the batch that reaches this size.
    pub fn object_bytes(&self) -> usize {
        let in_time = self.bytes_per_second * OBJECT_TIME.max(self.latency).as_secs_f64();
        (in_time as usize).clamp(*OBJECT_BYTES.start(), *OBJECT_BYTES.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_fit_the_link_and_no_usual_write_is_overdue() {
        let settled = |latency: f64, bytes_per_second: f64| {
            let took = |bytes| Duration::from_secs_f64(latency + bytes as f64 / bytes_per_second);
            let mut times = WriteTimes::default();
            for _ in 0..10 {
                times.add(100, took(100));
                times.add(times.object_bytes(), took(times.object_bytes()));
            }
            assert!([100, times.object_bytes()].into_iter().all(|bytes| took(bytes) < times.overdue(bytes)));
            times.object_bytes() >> 20
        };
        assert_eq!([settled(0.03, 1e8), settled(2.3, 1e8), settled(0.03, 5e6), settled(0.03, 2e5)], [8, 8, 2, 1]);
    }
}
