//! How long kv keeps chunks that a snapshot has. Pure.
//!
//! Invariant: chunks stay as long as is configured, counted from the end of a bypass for those made before it. kv itself drops them earlier
//! if it is short of room.

use holdfast_model::units::Millis;

/// So many trims are sent for each snapshot interval: kv may become short of room while there is nothing new to save.
const TRIMS_PER_SNAPSHOT: i64 = 4;

#[derive(Debug)]
pub struct ChunkRetention {
    keep: Millis,
    /// Until then no chunk goes because of its age, Unix milliseconds.
    keep_all_until_ms: i64,
    next_ms: i64,
}

impl ChunkRetention {
    pub fn new(keep: Millis) -> Self {
        Self { keep, keep_all_until_ms: i64::MIN, next_ms: i64::MIN }
    }

    /// kv is in use again after a bypass. Other owners may have to read chunks that are older than the bypass.
    pub fn returned(&mut self, now_ms: i64) {
        self.keep_all_until_ms = now_ms.saturating_add(self.keep.as_i64());
    }

    /// When the next trim is due, Unix milliseconds.
    pub fn wake_ms(&self) -> i64 {
        self.next_ms
    }

    /// A trim is sent now. Gives its limit: chunks made before that may go.
    pub fn trim(&mut self, now_ms: i64, snapshot_interval_ms: i64) -> i64 {
        self.next_ms = now_ms.saturating_add((snapshot_interval_ms / TRIMS_PER_SNAPSHOT).max(1));
        if now_ms < self.keep_all_until_ms { i64::MIN } else { now_ms.saturating_sub(self.keep.as_i64()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kv_keeps_more_after_a_bypass_and_is_trimmed_between_two_snapshots() {
        let mut retention = ChunkRetention::new(Millis(100));
        assert_eq!((retention.trim(1_000, 40), retention.wake_ms()), (900, 1_010));
        retention.returned(1_000);
        assert_eq!((retention.trim(1_099, 40), retention.trim(1_100, 40)), (i64::MIN, 1_000));
    }
}
