//! Which idempotency keys of counted requests a partition remembers. Pure.
//!
//! Invariant: keys are remembered up to a number and an age. But the key of a request that was appended directly, and that mq may have,
//! too, is remembered until mq was read: otherwise the request would count twice.

use std::collections::BTreeMap;

use holdfast_model::applied::{Applied, Progress};
use holdfast_model::batch::BatchHeader;
use holdfast_model::id::SourceId;

/// Old keys are pruned at most this often: finding them takes a walk over all.
const PRUNE_EVERY_MS: i64 = 60_000;
/// The longest time that mq takes to accept or to reject a batch.
const IN_FLIGHT_MS: i64 = 10_000;

/// The rules for one partition's keys. The keys themselves are in `Applied`.
#[derive(Debug)]
pub struct IdempotencyKeys {
    max_keys: usize,
    max_age_ms: i64,
    next_prune_ms: i64,
    /// Requests that were appended directly though mq may have them, too; and since when.
    possibly_duplicated: BTreeMap<SourceId, i64>,
}

fn requests(applied: &Applied) -> impl Iterator<Item = (&SourceId, &Progress)> {
    applied.iter().filter(|(source, _)| matches!(source, SourceId::Request(_)))
}

impl IdempotencyKeys {
    pub fn new(max_keys: usize, max_age_ms: i64) -> Self {
        Self { max_keys, max_age_ms, next_prune_ms: i64::MIN, possibly_duplicated: BTreeMap::new() }
    }

    /// The keys of requests seen until then may have been pruned: for their age, or because there were too many. Half of the age is
    /// enough, because the times of batches come from other clocks.
    pub fn pruned_until_ms(&self, now_ms: i64, applied: &Applied) -> i64 {
        let by_age_ms = now_ms - self.max_age_ms / 2;
        // Possible duplicates are kept longer, so their age says nothing about the others.
        let others = requests(applied).filter(|(source, _)| !self.possibly_duplicated.contains_key(source));
        let oldest_ms = others.map(|(_, progress)| progress.seen_ms()).min();
        let oldest_ms = oldest_ms.filter(|_| requests(applied).count() >= self.max_keys);
        oldest_ms.map_or(by_age_ms, |oldest_ms| by_age_ms.max(oldest_ms))
    }

    /// Was this request counted, and its key pruned since? It would count again if it came from mq. A young request without a key was lost
    /// by kv instead.
    pub fn has_pruned(&self, now_ms: i64, applied: &Applied, header: &BatchHeader) -> bool {
        let source = &header.source;
        let is_unknown = matches!(source, SourceId::Request(_)) && applied.get(source).is_none();
        is_unknown
            && !self.possibly_duplicated.contains_key(source)
            && header.seen_ms(now_ms) <= self.pruned_until_ms(now_ms, applied)
    }

    /// This request is appended directly, but mq may have it, too: its key is kept until `mq_read_to_end`.
    pub fn note_possible_duplicate(&mut self, now_ms: i64, source: &SourceId) {
        if matches!(source, SourceId::Request(_)) && self.possibly_duplicated.len() < self.max_keys / 2 {
            self.possibly_duplicated.insert(source.clone(), now_ms);
        }
    }

    /// Goes on from the head of an earlier gate. It does not show which requests that gate appended directly, nor whether mq has them, too.
    pub fn take_over(&mut self, now_ms: i64, applied: &Applied) {
        let read_ms = applied.get(&SourceId::mq()).map_or(i64::MIN, Progress::seen_ms);
        let is_since = |progress: &Progress| progress.seen_ms().saturating_add(IN_FLIGHT_MS) >= read_ms;
        let since = requests(applied).filter(|(_, progress)| is_since(progress));
        let mut since: Vec<_> = since.map(|(source, progress)| (progress.seen_ms(), source)).collect();
        // The oldest first: mq may have accepted them before it was known to be down.
        since.sort_unstable();
        since.into_iter().for_each(|(_, source)| self.note_possible_duplicate(now_ms, source));
    }

    /// Everything that mq had at `at_ms` was read, and mq has accepted something since it last refused anything.
    pub fn mq_read_to_end(&mut self, now_ms: i64, at_ms: i64) {
        if !self.possibly_duplicated.is_empty() {
            self.possibly_duplicated.retain(|_, since_ms| *since_ms >= at_ms);
            // The released keys are old, and pruned at once: as the oldest ones they would hide that younger keys were pruned.
            self.next_prune_ms = now_ms;
        }
    }

    /// Removes old and surplus keys from `applied`, and returns them. By age only if everything in mq is read: a copy of a request may wait
    /// there longer than its key is remembered.
    pub fn prune(&mut self, now_ms: i64, applied: &mut Applied, is_caught_up: bool) -> Vec<SourceId> {
        let before_ms = if is_caught_up && now_ms >= self.next_prune_ms {
            self.next_prune_ms = now_ms + PRUNE_EVERY_MS.min(self.max_age_ms);
            now_ms - self.max_age_ms
        } else if applied.len() > self.max_keys + self.max_keys / 8 + self.possibly_duplicated.len() {
            // With some slack, so that not every chunk costs a walk.
            i64::MIN
        } else {
            return Vec::new();
        };
        applied.forget_requests(before_ms, self.max_keys, |source| self.possibly_duplicated.contains_key(source))
    }
}
