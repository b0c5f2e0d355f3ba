//! The owner's position in the chain of chunks: pushed chunks are counted if they are next, all others are read from kv. Pure.
//!
//! In Kafka's words: a consumer's position, with pushes as an optimisation.
//!
//! Invariant: chunks are counted in the order of the chain, each only if it builds on the last one counted. If kv's chain does not hold the
//! last one, the whole chain is read again, which `Applied` makes harmless.

use std::collections::BTreeMap;

use holdfast_model::id::{Epoch, Tip};
use holdfast_runtime::backoff::{Backoff, Retry};

/// A chunk's place in the chain, relative to the last one counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkOrder {
    Next,
    /// It was counted before.
    Duplicate,
    /// Chunks between the last one counted and this one are missing.
    AfterGap,
}

/// So many gates are remembered in `counted`.
const GATES: usize = 16;

#[derive(Debug)]
pub struct ChunkCursor {
    /// The last chunk counted.
    last: Tip,
    /// The highest chunk ever counted; above `last` while kv's chain is read again.
    highest_counted: Tip,
    /// The number of the last chunk counted, by the epoch of its gate. A gate's chunks form one chain, so all earlier ones were counted,
    /// too.
    counted: BTreeMap<Epoch, u64>,
    /// The highest chunk that is known to exist. Reads go on until it is counted.
    known_tip: Tip,
    /// kv may have lost writes or have unknown chunks: a read is needed even if `known_tip` is counted.
    must_verify: bool,
    /// `known_tip` when the read in flight began.
    reading: Option<Tip>,
    retry: Retry,
    /// When the chain's tip was last observed, Unix milliseconds.
    observed_ms: i64,
}

impl ChunkCursor {
    pub fn new(backoff: Backoff) -> Self {
        let start = Tip::default();
        Self {
            last: start,
            highest_counted: start,
            counted: BTreeMap::new(),
            known_tip: start,
            must_verify: false,
            reading: None,
            retry: Retry::new(backoff),
            observed_ms: i64::MIN,
        }
    }

    /// Goes on from another position, such as that of a snapshot.
    pub fn resume(&mut self, last: Tip, highest_counted: Tip) {
        (self.last, self.highest_counted) = (last, highest_counted);
        self.counted = BTreeMap::from([(last.epoch, last.number)]);
    }

    pub fn last(&self) -> Tip {
        self.last
    }

    pub fn highest_counted(&self) -> Tip {
        self.highest_counted
    }

    /// May kv have chunks that are not counted?
    pub fn is_behind(&self) -> bool {
        self.must_verify || self.known_tip > self.last
    }

    pub fn order_of(&self, previous: Tip, id: Tip) -> ChunkOrder {
        match () {
            () if previous == self.last => ChunkOrder::Next,
            () if id <= self.last => ChunkOrder::Duplicate,
            () => ChunkOrder::AfterGap,
        }
    }

    /// May this chunk have been counted before?
    pub fn is_replay(&self, id: Tip) -> bool {
        id <= self.highest_counted
    }

    /// Was this very chunk counted for certain?
    pub fn has_counted(&self, id: Tip) -> bool {
        self.counted.get(&id.epoch).is_some_and(|last| id.number <= *last)
    }

    pub fn counted(&mut self, id: Tip) {
        self.last = id;
        self.highest_counted = self.highest_counted.max(id);
        let last = self.counted.entry(id.epoch).or_default();
        *last = id.number.max(*last);
        if self.counted.len() > GATES {
            self.counted.pop_first();
        }
    }

    /// A message or kv's head shows the chain's tip. One below `last` means that kv lost writes.
    pub fn observe_tip(&mut self, now_ms: i64, tip: Tip) {
        self.observed_ms = now_ms;
        self.known_tip = self.known_tip.max(tip);
        self.must_verify |= tip < self.last;
    }

    /// Asks for a read if no tip was observed for `poll_ms`.
    pub fn poll(&mut self, now_ms: i64, poll_ms: i64) {
        if now_ms >= self.observed_ms.saturating_add(poll_ms) {
            self.observed_ms = now_ms;
            self.must_verify = true;
        }
    }

    pub fn should_read(&self, now_ms: i64) -> bool {
        self.reading.is_none() && self.is_behind() && now_ms >= self.retry.not_before_ms()
    }

    pub fn is_being_read(&self) -> bool {
        self.reading.is_some()
    }

    pub fn started_reading(&mut self) {
        assert!(self.reading.is_none(), "one read at a time");
        self.reading = Some(self.known_tip);
    }

    pub fn failed(&mut self, now_ms: i64) {
        self.reading = None;
        self.retry.failed(now_ms);
    }

    /// kv works again.
    pub fn retry_now(&mut self) {
        self.retry.retry_now();
    }

    /// kv has no more chunks after the last one.
    pub fn at_end(&mut self, now_ms: i64) {
        // A chunk that was observed after the read began may be missing from its result.
        if self.reading.take() == Some(self.known_tip) {
            self.known_tip = self.last;
        }
        (self.must_verify, self.observed_ms) = (false, now_ms);
        self.retry.succeeded();
    }

    /// A read gave chunks; there may be more.
    pub fn progressed(&mut self, now_ms: i64) {
        (self.reading, self.must_verify, self.observed_ms) = (None, true, now_ms);
        self.retry.succeeded();
    }

    /// kv does not hold the last chunk: its whole chain is read again.
    pub fn reset(&mut self) {
        (self.last, self.known_tip) = (Tip::default(), Tip::default());
        (self.reading, self.must_verify) = (None, true);
    }

    /// Chunks are read from another place from now on, so earlier failures do not delay the next read.
    pub fn kv_switched(&mut self) {
        self.must_verify = true;
        self.retry.succeeded();
    }

    pub fn wake_ms(&self, poll_ms: i64) -> Option<i64> {
        match (self.reading.is_some(), self.is_behind()) {
            (true, _) => None,
            (false, true) => Some(self.retry.not_before_ms()),
            (false, false) => Some(self.observed_ms.saturating_add(poll_ms)),
        }
    }

    /// When kv may be called again after a failure, Unix milliseconds.
    pub fn not_before_ms(&self) -> i64 {
        self.retry.not_before_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::units::Millis;

    fn tip(number: u64) -> Tip {
        Tip::new(1, number)
    }

    fn cursor(last: u64) -> ChunkCursor {
        let mut cursor = ChunkCursor::new(Backoff { first: Millis(10), most: Millis(40) });
        cursor.resume(tip(last), tip(last));
        cursor.observe_tip(0, tip(last));
        cursor
    }

    #[test]
    fn only_a_chunk_that_builds_on_the_last_one_is_counted() {
        let mut cursor = cursor(3);
        assert_eq!(cursor.order_of(tip(3), tip(4)), ChunkOrder::Next);
        assert_eq!(cursor.order_of(tip(1), tip(2)), ChunkOrder::Duplicate);
        assert_eq!(cursor.order_of(tip(4), tip(5)), ChunkOrder::AfterGap);
        cursor.counted(tip(4));
        assert_eq!(cursor.order_of(tip(4), tip(5)), ChunkOrder::Next);
    }

    #[test]
    fn what_was_heard_of_is_read_until_it_is_reached() {
        let mut cursor = cursor(3);
        assert!(!cursor.should_read(0));
        cursor.observe_tip(0, tip(5));
        assert!(cursor.should_read(0));
        cursor.started_reading();
        // Pushed while the read was under way, and not in its answer.
        cursor.observe_tip(0, tip(6));
        cursor.counted(tip(5));
        cursor.at_end(0);
        assert!(cursor.should_read(0));
        cursor.started_reading();
        // kv does not have it any more.
        cursor.at_end(0);
        assert!(!cursor.should_read(0));
    }

    #[test]
    fn a_tip_below_the_last_chunk_makes_suspicious_and_a_broken_chain_is_read_from_the_start() {
        let mut cursor = cursor(3);
        cursor.observe_tip(0, tip(2));
        assert!(cursor.should_read(0));
        cursor.started_reading();
        cursor.reset();
        assert!(cursor.should_read(0));
        assert_eq!((cursor.last(), cursor.highest_counted()), (Tip::default(), tip(3)));
        assert!(cursor.is_replay(tip(3)) && !cursor.is_replay(tip(4)));
        cursor.counted(Tip::new(4, 9));
        assert!(cursor.has_counted(tip(2)) && cursor.has_counted(Tip::new(4, 9)));
        let others = [tip(4), Tip::new(2, 1), Tip::new(4, 10)];
        assert!(!others.into_iter().any(|id| cursor.has_counted(id)), "lower ones may be another gate's, and new");
    }

    #[test]
    fn silence_is_not_trusted_for_long_and_a_failed_read_waits() {
        let mut cursor = cursor(3);
        cursor.poll(99, 100);
        assert!(!cursor.should_read(99));
        cursor.poll(100, 100);
        assert!(cursor.should_read(100));
        cursor.started_reading();
        cursor.failed(100);
        assert!(!cursor.should_read(109) && cursor.should_read(110));
        assert_eq!(cursor.wake_ms(100), Some(110));
    }
}
