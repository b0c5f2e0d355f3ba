//! Decides when an outage of mq has lasted long enough for clients' rows to go directly to kv. Pure.
//!
//! A lost machine stops a replicated mq only until new leaders are elected, and may take kv's primary with it, too.
//!
//! Invariant: refusals count as one outage only while mq accepts nothing, and each follows the last within the delay.

use std::ops::RangeInclusive;

use holdfast_model::units::Millis;

/// Longer than Kafka's election of leaders, and than the masters take to move a gate that is cut off.
pub const FAILOVER: Millis = Millis(20_000);

#[derive(Debug)]
pub struct DirectDelay {
    delay: Millis,
    /// From the first refusal to the last.
    outage_ms: Option<RangeInclusive<i64>>,
}

impl DirectDelay {
    pub fn new(delay: Millis) -> Self {
        Self { delay, outage_ms: None }
    }

    pub fn mq_accepted(&mut self) {
        self.outage_ms = None;
    }

    /// Returns whether the delay is over.
    pub fn mq_refused(&mut self, now_ms: i64) -> bool {
        let delay_ms = self.delay.as_i64();
        let outage = self.outage_ms.take().filter(|outage| (0..=delay_ms).contains(&(now_ms - outage.end())));
        let first_ms = outage.map_or(now_ms, |outage| *outage.start());
        self.outage_ms = Some(first_ms..=now_ms);
        now_ms - first_ms >= delay_ms
    }
}
