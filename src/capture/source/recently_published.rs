//! The batches that mq accepted in the last two seconds. If mq fails before gates have read them, gates get them
//! directly. Pure.
//!
//! Invariant: a partition's batches keep the order in which mq accepted them. Memory is bounded in bytes; old batches
//! leave when new ones come.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;

/// Gates that lag further behind get the older batches from mq when it is back.
const MAX_AGE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedBatch {
    pub batch: Batch,
    /// Number of changes that the batch's rows come from.
    pub changes: u32,
    at: Instant,
}

#[derive(Debug)]
pub struct RecentlyPublished {
    partitions: HashMap<PartitionId, VecDeque<PublishedBatch>>,
    bytes: usize,
    max_bytes: usize,
}

impl RecentlyPublished {
    pub fn new(most_bytes: usize) -> Self {
        Self { partitions: HashMap::new(), bytes: 0, max_bytes: most_bytes }
    }

    /// Adds a batch that mq has just accepted.
    pub fn add(&mut self, now: Instant, partition: PartitionId, batch: Batch, changes: u32) {
        self.bytes += batch.size();
        self.partitions.entry(partition).or_default().push_back(PublishedBatch { batch, changes, at: now });
        while self.first(partition).is_some_and(|first| self.bytes > self.max_bytes || now - first.at > MAX_AGE) {
            self.remove_first(partition);
        }
    }

    /// The oldest batch of a partition.
    pub fn first(&self, partition: PartitionId) -> Option<&PublishedBatch> {
        self.partitions.get(&partition)?.front()
    }

    pub fn remove_first(&mut self, partition: PartitionId) {
        let first = self.partitions.get_mut(&partition).and_then(VecDeque::pop_front);
        self.bytes -= first.map_or(0, |first| first.batch.size());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use holdfast_model::batch::{BatchHeader, BatchTime};
    use holdfast_model::id::SourceId;
    use holdfast_model::position::{Position, Span};
    use holdfast_runtime::clock::instant;

    const HERE: PartitionId = PartitionId(3);

    fn batch(number: u128) -> Batch {
        let header = BatchHeader {
            source: SourceId::mq(),
            span: Span::new(Position(number), Position(number + 1)),
            table: "orders".into(),
            schema: 1,
            rows: 1,
            weighted: false,
            positioned: false,
            time: BatchTime::watermark(77),
            hours: None,
        };
        Batch { header, body: Bytes::from_static(&[7; 100]) }
    }

    fn left(recent: &mut RecentlyPublished) -> Vec<Batch> {
        let mut left = vec![];
        while let Some(first) = recent.first(HERE).cloned() {
            recent.remove_first(HERE);
            left.push(first.batch);
        }
        assert_eq!(recent.bytes, 0);
        left
    }

    #[test]
    fn old_batches_leave_when_new_ones_come() {
        let (mut recent, begun) = (RecentlyPublished::new(1 << 20), instant());
        for number in 0..5 {
            recent.add(begun + number * MAX_AGE / 2, HERE, batch(number.into()), 1);
        }
        assert_eq!(left(&mut recent), [batch(2), batch(3), batch(4)]);
    }

    #[test]
    fn i6_published_batches_are_kept_within_the_memory_limit() {
        let (mut recent, begun) = (RecentlyPublished::new(2 * batch(0).size()), instant());
        for number in 0..5 {
            recent.add(begun, HERE, batch(number), 1);
        }
        assert_eq!(left(&mut recent), [batch(3), batch(4)]);
        recent.add(begun, HERE, batch(0), 1);
        recent.add(begun, PartitionId(4), batch(1), 1);
        recent.add(begun, PartitionId(4), batch(2), 1);
        assert!(recent.bytes <= recent.max_bytes);
    }
}
