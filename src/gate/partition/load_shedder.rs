//! Limits the rows that a process appends directly to kv. Above the rate, whole batches are shed, partition by partition, in an order
//! that holds for a day. So most merchants lose nothing. Pure.
//!
//! It is a token bucket with priorities: each partition has a threshold in the lower half of the bucket, below which it gets no tokens.
//! Under overload the level settles at the threshold of one partition. Partitions with lower thresholds get everything that they ask for,
//! those with higher ones nothing.
//!
//! Invariant: beyond one burst, the rows admitted keep to the rate. The order is the same in all processes, without any communication.

use std::sync::{Arc, Mutex};

use holdfast_model::id::PartitionId;
use xxhash_rust::xxh3::xxh3_64;

const DAY_MS: i64 = 86_400_000;
/// How often the rate is adjusted to kv's latency.
const WINDOW_MS: i64 = 100;
/// The smallest part of the rate that a slow kv still gets, and the growth of that part in each window without trouble.
const MIN_RATE_FACTOR: f64 = 0.05;
const RECOVERY: f64 = 1.05;
/// Once something is shed, the order of that day is kept until nothing was shed for this long.
const CALM_MS: i64 = 600_000;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ShedderLimits {
    /// Rows per second.
    pub rate: f64,
    /// Rows at once.
    pub burst: f64,
    /// The latency of kv above which the rate is lowered.
    pub latency_ms: i64,
}

/// The limit that all gates of a process share.
#[derive(Debug)]
pub struct LoadShedder {
    limits: ShedderLimits,
    /// Rows that may be admitted now. Negative if the last batch was larger than what was left.
    tokens: f64,
    filled_ms: Option<i64>,
    /// The part of the rate in use. Follows kv's latency.
    rate_factor: f64,
    window: Window,
    /// The day of the order in use, and when something was last shed.
    day: i64,
    shed_ms: i64,
}

/// kv's latencies since `since_ms`.
#[derive(Debug, Default)]
struct Window {
    since_ms: i64,
    batches: u32,
    sum_ms: i64,
}

/// One limit for all gates of a process.
pub type SharedLoadShedder = Arc<Mutex<LoadShedder>>;

impl LoadShedder {
    pub fn new(limits: ShedderLimits) -> Self {
        Self {
            limits,
            tokens: limits.burst,
            filled_ms: None,
            rate_factor: 1.0,
            window: Window::default(),
            day: 0,
            shed_ms: i64::MIN / 2,
        }
    }

    pub fn shared(limits: ShedderLimits) -> SharedLoadShedder {
        Arc::new(Mutex::new(Self::new(limits)))
    }

    /// May these rows be appended directly?
    pub fn admits(&mut self, now_ms: i64, partition: PartitionId, rows: u32) -> bool {
        self.fill(now_ms);
        if (now_ms - self.shed_ms).abs() > CALM_MS {
            self.day = now_ms.div_euclid(DAY_MS);
        }
        if self.tokens <= self.limits.burst / 2.0 * threshold(partition, self.day) {
            self.shed_ms = now_ms;
            return false;
        }
        self.tokens -= f64::from(rows);
        true
    }

    fn fill(&mut self, now_ms: i64) {
        // A clock that was set back adds no tokens.
        let passed_ms = now_ms - self.filled_ms.replace(now_ms).unwrap_or(now_ms);
        let gained = passed_ms.max(0) as f64 / 1_000.0 * self.limits.rate * self.rate_factor;
        self.tokens = (self.tokens + gained).min(self.limits.burst);
    }

    /// Records kv's latency for a batch. The rate follows its gradient: at twice the allowed latency, half as much is admitted.
    pub fn record_latency(&mut self, now_ms: i64, latency_ms: i64) {
        self.fill(now_ms);
        let window = &mut self.window;
        (window.batches, window.sum_ms) = (window.batches + 1, window.sum_ms + latency_ms.max(0));
        if (now_ms - window.since_ms).abs() < WINDOW_MS {
            return;
        }
        let mean_ms = window.sum_ms as f64 / f64::from(window.batches);
        let gradient = (self.limits.latency_ms as f64 / mean_ms.max(1.0)).clamp(0.5, RECOVERY);
        self.rate_factor = (self.rate_factor * gradient).clamp(MIN_RATE_FACTOR, 1.0);
        self.window = Window { since_ms: now_ms, ..Window::default() };
    }
}

/// A partition's place in the order of a day, from 0 to 1. The lowest is shed last.
fn threshold(partition: PartitionId, day: i64) -> f64 {
    let mut bytes = [0; 10];
    bytes[..8].copy_from_slice(&day.to_le_bytes());
    bytes[8..].copy_from_slice(&partition.0.to_le_bytes());
    xxh3_64(&bytes) as f64 / u64::MAX as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITIONS: u16 = 64;
    const LIMITS: ShedderLimits = ShedderLimits { rate: 10_000.0, burst: 10_000.0, latency_ms: 250 };

    /// Rows let in and shed, and partitions that lost something, when each partition sends `rows` every 20 ms for a time.
    fn flood(shedding: &mut LoadShedder, rows: u32, from_ms: i64, for_ms: i64) -> (f64, f64, usize) {
        let (mut admitted, mut shed, mut touched) = (0.0, 0.0, std::collections::BTreeSet::new());
        for now_ms in (from_ms..from_ms + for_ms).step_by(20) {
            for partition in (0..PARTITIONS).map(PartitionId) {
                if shedding.admits(now_ms, partition, rows) {
                    admitted += f64::from(rows);
                } else {
                    shed += f64::from(rows);
                    touched.insert(partition);
                }
            }
        }
        (admitted, shed, touched.len())
    }

    #[test]
    fn five_times_the_rate_uses_all_of_it_and_touches_few_more_merchants_than_it_must() {
        let mut shedding = LoadShedder::new(LIMITS);
        let (admitted, shed, touched) = flood(&mut shedding, 16, 1_000, 30_000);
        let offered = admitted + shed;
        let allowed = LIMITS.rate * 30.0 + LIMITS.burst;
        assert!((0.95..=1.01).contains(&(admitted / allowed)), "{admitted} of {allowed}");
        let (share_touched, share_shed) = (touched as f64 / f64::from(PARTITIONS), shed / offered);
        assert!(share_touched <= 1.2 * share_shed, "{share_touched} of the partitions for {share_shed} of the rows");
    }

    #[test]
    fn a_little_too_much_touches_a_few_partitions_and_enough_none() {
        let mut shedding = LoadShedder::new(LIMITS);
        assert_eq!(flood(&mut shedding, 3, 1_000, 30_000).1, 0.0, "9,600 a second");
        let (admitted, shed, touched) = flood(&mut shedding, 4, 31_000, 30_000);
        assert!(shed > 0.0 && admitted > 9.5 * LIMITS.rate * 3.0);
        assert!(touched <= 20, "{touched} partitions for {}", shed / (admitted + shed));
    }

    #[test]
    fn the_order_is_another_each_day_but_stays_while_something_is_shed() {
        let order = |day| {
            let mut all: Vec<u16> = (0..PARTITIONS).collect();
            all.sort_by(|a, b| threshold(PartitionId(*a), day).total_cmp(&threshold(PartitionId(*b), day)));
            all
        };
        assert_ne!(order(1), order(2));
        let mut shedding = LoadShedder::new(LIMITS);
        flood(&mut shedding, 16, DAY_MS - 10_000, 20_000);
        assert_eq!(shedding.day, 0, "midnight went by");
        flood(&mut shedding, 1, DAY_MS + 2 * CALM_MS, 20);
        assert_eq!(shedding.day, 1);
    }

    #[test]
    fn a_kv_that_slows_down_is_given_less_until_it_is_well() {
        let mut shedding = LoadShedder::new(LIMITS);
        let took = |shedding: &mut LoadShedder, from_ms: i64, latency_ms| {
            (from_ms..from_ms + 3_000).step_by(10).for_each(|now_ms| shedding.record_latency(now_ms, latency_ms));
        };
        took(&mut shedding, 0, 200);
        assert_eq!(shedding.rate_factor, 1.0);
        took(&mut shedding, 3_000, 1_000);
        assert_eq!(shedding.rate_factor, MIN_RATE_FACTOR);
        took(&mut shedding, 6_000, 20);
        took(&mut shedding, 9_000, 20);
        took(&mut shedding, 12_000, 20);
        assert_eq!(shedding.rate_factor, 1.0);
    }
}
