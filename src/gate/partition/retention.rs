//! Up to which offset kv does not need mq any more. The partition's owner lowers that to what cold storage has.
//!
//! Invariant: only offsets that kv's head has had for the whole retention time are trimmed, so that a kv that lost its last
//! writes can be filled again. The memory needed does not depend on the retention time.

use std::collections::VecDeque;

use holdfast_tiers::mq::Offset;

/// How many samples cover the retention time.
const SAMPLES: i64 = 32;

/// How often the last trim is repeated in the retention time.
const REPEATS: i64 = 4;

/// Samples of kv's offset over the retention time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention {
    keep_ms: i64,
    samples: VecDeque<(i64, Offset)>,
    trimmed: Offset,
    /// When the last trim was asked for, Unix milliseconds.
    trimmed_ms: i64,
}

impl Retention {
    pub fn new(keep_ms: i64) -> Self {
        Self { keep_ms, samples: VecDeque::new(), trimmed: 0, trimmed_ms: 0 }
    }

    /// kv's head was read, with this offset. If it is lower than before, kv has lost the rest, and has not had it all the time, even
    /// if it is filled again before the next sample.
    pub fn head_read(&mut self, offset: Offset) {
        self.samples.retain(|(_, sampled)| *sampled <= offset);
    }

    /// Adds a sample. Returns the offset before which mq may be trimmed, if it has moved, and now and then if it has not: a trim
    /// may fail, and an idle partition has no later one.
    pub fn sample(&mut self, now_ms: i64, offset: Offset) -> Option<Offset> {
        // If kv or the clock went back, later samples are void.
        self.head_read(offset);
        self.samples.retain(|(at_ms, _)| *at_ms <= now_ms);
        if self.samples.back().is_none_or(|(at_ms, _)| now_ms - at_ms >= self.keep_ms / SAMPLES) {
            self.samples.push_back((now_ms, offset));
        }
        let mut kept_long_enough = None;
        while let Some(&(at_ms, offset)) = self.samples.front() {
            if now_ms - at_ms < self.keep_ms {
                break;
            }
            kept_long_enough = Some(offset);
            self.samples.pop_front();
        }
        let is_repeated = now_ms.saturating_sub(self.trimmed_ms) >= self.keep_ms / REPEATS;
        let before = kept_long_enough.filter(|offset| *offset > self.trimmed || is_repeated && *offset > 0)?;
        (self.trimmed, self.trimmed_ms) = (before.max(self.trimmed), now_ms);
        Some(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mq_keeps_what_kv_has_not_had_for_long_enough() {
        let mut retention = Retention::new(3_200);
        let trims: Vec<_> =
            (0..50).filter_map(|step| Some((step, retention.sample(step * 100, step as u64)?))).collect();
        assert_eq!(trims.first(), Some(&(33, 1)), "offset 0 needs no trim");
        assert_eq!(trims.last(), Some(&(49, 17)));
        assert!(retention.samples.len() <= SAMPLES as usize + 1);
    }

    #[test]
    fn an_idle_partition_repeats_its_last_trim() {
        let mut retention = Retention::new(3_200);
        let trims: Vec<_> = (0..50).filter_map(|step| Some((step, retention.sample(step * 100, 7)?))).collect();
        assert_eq!(trims, [(32, 7), (40, 7), (48, 7)]);
    }

    #[test]
    fn a_kv_that_went_back_is_believed() {
        let mut retention = Retention::new(320);
        retention.sample(0, 100);
        assert_eq!(retention.sample(400, 10), None);
        assert_eq!(retention.sample(800, 20), Some(10));
    }

    #[test]
    fn what_kv_lost_and_got_again_it_has_had_since_then_only() {
        let mut retention = Retention::new(320);
        retention.sample(0, 100);
        retention.head_read(10);
        assert_eq!(retention.sample(400, 100), None);
        assert_eq!(retention.sample(720, 100), Some(100));
    }
}
