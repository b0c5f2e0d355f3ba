//! Which reads of a metric table have lately needed cold. Like ones begin there, which spares them the cache and hot. Pure.
//!
//! Invariant: it only orders the tiers. Now and then a read takes the usual order, so that a need that is over is noticed.

use std::collections::BTreeMap;

use holdfast_model::block::{Day, MetricTableId};

use super::blocks::ReadKey;

const PROBE_MS: i64 = 2_000;
/// Tables come and go with their definitions.
const MOST_TABLES: usize = 4_096;

#[derive(Debug, Default)]
pub struct ColdNeeds(BTreeMap<MetricTableId, ColdNeed>);

#[derive(Debug)]
struct ColdNeed {
    /// Reads that begin on this day or earlier have it.
    until: Day,
    probed_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TierOrder {
    Usual,
    /// The usual one, although cold is likely to be needed.
    Probe,
    ColdFirst,
}

impl ColdNeeds {
    pub fn order(&mut self, key: &ReadKey, now_ms: i64) -> TierOrder {
        match self.0.get_mut(&key.table).filter(|need| *key.days.start() <= need.until) {
            None => TierOrder::Usual,
            Some(need) if (now_ms - need.probed_ms).abs() < PROBE_MS => TierOrder::ColdFirst,
            Some(need) => {
                need.probed_ms = now_ms;
                TierOrder::Probe
            }
        }
    }

    /// Of a read in the usual order.
    pub fn learn(&mut self, key: &ReadKey, has_needed_cold: bool, now_ms: i64) {
        let first = *key.days.start();
        if has_needed_cold {
            if self.0.len() >= MOST_TABLES {
                self.0.clear();
            }
            let need = self.0.entry(key.table).or_insert(ColdNeed { until: first, probed_ms: now_ms });
            need.until = need.until.max(first);
        } else if let Some(need) = self.0.get_mut(&key.table) {
            match first.checked_sub(1) {
                Some(before) => need.until = need.until.min(before),
                None => drop(self.0.remove(&key.table)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::id::PartitionId;

    use super::TierOrder::{ColdFirst, Probe, Usual};
    use super::*;

    fn from(first: Day) -> ReadKey {
        ReadKey { table: MetricTableId(1), partition: PartitionId(0), keys: None, days: first..=99 }
    }

    #[test]
    fn only_reads_that_reach_as_far_back_begin_with_cold_until_a_probe_does_without_it() {
        let mut needs = ColdNeeds::default();
        needs.learn(&from(40), true, 0);
        assert_eq!([10, 40, 41].map(|first| needs.order(&from(first), 1)), [ColdFirst, ColdFirst, Usual]);
        assert_eq!([PROBE_MS, PROBE_MS + 1].map(|now_ms| needs.order(&from(40), now_ms)), [Probe, ColdFirst]);
        needs.learn(&from(40), false, PROBE_MS + 2);
        assert_eq!([10, 40].map(|first| needs.order(&from(first), PROBE_MS + 3)), [ColdFirst, Usual]);
    }
}
