//! One partition in a slave's memory while kv is bypassed: the chunks that gates append, and the last snapshot. Pure.
//!
//! Invariant: gates continue from this copy only if the partition's owner has given its head, and then from what the owner
//! has counted. Any other slave is a follower: it accepts chunks as they come, and those that it holds form one chain.

use holdfast_model::id::{Epoch, Tip};

use crate::TierError;
use crate::kv::chunk_chain::ChunkChain;
use crate::kv::{Append, Head, Snapshot};

const TIER: &str = "kv";

#[derive(Debug, Default)]
pub struct StandInPartition {
    /// The epoch of the owner whose head stands in for kv's; `None`: this copy only follows.
    owner: Option<Epoch>,
    chain: ChunkChain,
    snapshot: Option<Snapshot>,
}

impl StandInPartition {
    /// `head`: what the partition's owner has counted; `None`: it is no longer the owner.
    pub fn stand_in(&mut self, epoch: Epoch, head: Option<Head>) {
        if self.owner.is_some_and(|owner| owner > epoch) {
            return;
        }
        self.owner = head.is_some().then_some(epoch);
        if let Some(head) = head {
            self.chain.replace_head(head);
        }
    }

    /// The head from which gates continue.
    pub fn head(&self) -> Result<Head, TierError> {
        match self.owner {
            Some(_) => Ok(self.chain.head().clone()),
            None => Err(TierError::Unavailable {
                tier: TIER,
                reason: "the partition's owner has not opened its bypass buffer yet".into(),
            }),
        }
    }

    /// The chunks held here, with or without an owner.
    pub fn chain(&self) -> &ChunkChain {
        &self.chain
    }

    pub fn append(&mut self, append: Append) -> Result<(), TierError> {
        let copy = append.clone();
        let appended = self.chain.append(append);
        if self.owner.is_none() && matches!(appended, Err(TierError::Moved { .. })) {
            // Chunks in between are missing, and without them the earlier ones are useless.
            self.chain = ChunkChain::new(Head { tip: copy.chunk.previous, ..Head::default() });
            // The sender still gets `Moved`: not all chunks are here.
            self.chain.append(copy)?;
        }
        appended
    }

    pub fn drop_oldest(&mut self) {
        self.chain.drop_oldest();
    }

    pub fn trim(&mut self, through: Tip, before_ms: i64) {
        self.chain.trim(through, before_ms);
    }

    pub fn put_snapshot(&mut self, snapshot: Snapshot) -> Result<(), TierError> {
        if let Some(newer) = self.snapshot.as_ref().filter(|held| held.epoch > snapshot.epoch) {
            return Err(TierError::Fenced { tier: TIER, found: Tip::new(newer.epoch, 0) });
        }
        self.snapshot = Some(snapshot);
        Ok(())
    }

    pub fn snapshot(&self) -> Option<Snapshot> {
        self.snapshot.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::batch::{Batch, BatchHeader, BatchTime, Chunk};
    use holdfast_model::id::SourceId;
    use holdfast_model::position::{Position, Span};

    fn tip(number: u64) -> Tip {
        Tip::new(3, number)
    }

    /// Covers the mq offset before `number`.
    fn append(previous: u64, number: u64) -> Append {
        let span = Span::new(Position(number as u128 - 1), Position(number.into()));
        let header = BatchHeader {
            source: SourceId::mq(),
            span,
            table: "".into(),
            schema: 0,
            rows: 0,
            weighted: false,
            positioned: false,
            time: BatchTime::Unknown,
            hours: None,
        };
        let batches = vec![Batch { header, body: bytes::Bytes::new() }];
        let chunk = Chunk { id: tip(number), previous: tip(previous), at_ms: 0, batches };
        Append { chunk, offset: number, applied: Vec::new(), forget: Vec::new() }
    }

    fn head(number: u64) -> Head {
        let mut head = Head { tip: tip(number), offset: number, ..Head::default() };
        head.applied.add(&SourceId::mq(), Span::new(Position::ZERO, Position(number.into())), 0);
        head
    }

    #[test]
    fn gates_hear_nothing_of_a_place_that_no_owner_stands_in_for() {
        let mut partition = StandInPartition::default();
        assert!(partition.head().is_err_and(|error| error.is_retryable()));
        partition.stand_in(5, Some(head(7)));
        assert_eq!(partition.head().map(|head| (head.tip, head.offset)), Ok((tip(7), 7)));
        partition.stand_in(4, None);
        assert!(partition.head().is_ok(), "an older owner has no say");
        partition.stand_in(5, None);
        assert!(partition.head().is_err());
    }

    #[test]
    fn who_follows_takes_every_chunk_and_holds_one_chain() {
        let mut partition = StandInPartition::default();
        assert!(matches!(partition.append(append(4, 5)), Err(TierError::Moved { .. })));
        assert_eq!(partition.append(append(5, 6)), Ok(()));
        assert_eq!((partition.chain().head().oldest_previous, partition.chain().head().tip), (tip(4), tip(6)));
        assert!(matches!(partition.append(append(7, 8)), Err(TierError::Moved { .. })));
        assert_eq!((partition.chain().head().oldest_previous, partition.chain().head().tip), (tip(7), tip(8)));
    }

    #[test]
    fn i2_an_owner_takes_over_what_it_followed_and_nothing_that_does_not_build_on_what_it_has_counted() {
        let mut partition = StandInPartition::default();
        (5..=8).for_each(|number| drop(partition.append(append(number - 1, number))));
        partition.stand_in(1, Some(head(6)));
        let found = partition.head().expect("it is open");
        assert_eq!((found.tip, found.offset, found.applied), (tip(8), 8, head(8).applied));
        partition.stand_in(2, Some(head(3)));
        let found = partition.head().expect("it is open");
        assert_eq!((found.tip, found.offset, partition.chain().bytes()), (tip(3), 3, 0));
        let moved = Err(TierError::Moved { tier: TIER, found: tip(3) });
        assert_eq!(partition.append(append(8, 9)), moved, "and the gate looks again");
    }
}
