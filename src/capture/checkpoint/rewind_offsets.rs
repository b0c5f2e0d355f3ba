//! Finds, for a place in the log, the mq offsets from which rows after that place can be found, whoever published them.
//! Pure.
//!
//! Former owners, even one that has not noticed its loss, may have read further than this one. But a row is published
//! only after it is in the log. So take mq's known end offsets first, and ask the server for the log's end afterwards:
//! rows after that end are at those offsets or later.
//!
//! Invariant: every row after the requested place is at the returned offsets or later.

use std::sync::Arc;

use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;
use holdfast_tiers::mq::Offset;

use crate::position::LogPlace;

type Offsets = Arc<Vec<Offset>>;

#[derive(Debug)]
pub struct RewindOffsets {
    /// By partition: the offset after the last acknowledged one.
    next_offsets: Vec<Offset>,
    /// A copy of `next_offsets`, and when it was taken (Unix milliseconds). Waits for a log end that was queried later.
    known: Option<(i64, Offsets)>,
    /// Rows after this position are at these offsets or later. Reading has not reached the position yet.
    pending: Option<(Position, Offsets)>,
    current: Offsets,
}

impl RewindOffsets {
    /// Rows after the place where reading starts are at these offsets or later.
    pub fn new(offsets: Vec<Offset>) -> Self {
        Self { current: Arc::new(offsets.clone()), next_offsets: offsets, known: None, pending: None }
    }

    pub fn acknowledged(&mut self, partition: PartitionId, offset: Offset) {
        if let Some(latest) = self.next_offsets.get_mut(usize::from(partition.0)) {
            *latest = offset + 1;
        }
    }

    /// `end`: where the log ended, and when the server was asked.
    pub fn observe_end(&mut self, now_ms: i64, end: Option<(i64, LogPlace)>) {
        if self.pending.is_some() {
            return;
        }
        match (self.known.take(), end) {
            (None, _) => self.known = Some((now_ms, Arc::new(self.next_offsets.clone()))),
            (Some((known_ms, offsets)), Some((asked_ms, place))) if asked_ms > known_ms => {
                self.pending = Some((place.position(), offsets));
            }
            (known, _) => self.known = known,
        }
    }

    /// Those for the place that was asked for last.
    pub fn current(&self) -> &[Offset] {
        &self.current
    }

    /// The offsets for a place up to which the log was read. Places must not decrease between calls.
    pub fn offsets_for(&mut self, place: LogPlace) -> Offsets {
        if let Some((_, offsets)) = self.pending.take_if(|(position, _)| *position <= place.position()) {
            self.current = offsets;
        }
        self.current.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn place(offset: u64) -> LogPlace {
        LogPlace::new(1, offset)
    }

    #[test]
    fn offsets_are_valid_for_a_log_end_that_was_queried_later() {
        let mut rewind = RewindOffsets::new(vec![5, 7]);
        rewind.acknowledged(PartitionId(1), 9);
        rewind.observe_end(10, Some((9, place(100))));
        rewind.acknowledged(PartitionId(0), 20);
        rewind.observe_end(11, Some((10, place(150))));
        rewind.observe_end(12, Some((11, place(200))));
        assert_eq!(*rewind.offsets_for(place(199)), [5, 7], "others may have read further");
        assert_eq!(*rewind.offsets_for(place(200)), [5, 10], "but not before the log was that long");
        rewind.observe_end(13, Some((11, place(200))));
        rewind.observe_end(14, Some((14, place(300))));
        assert_eq!(*rewind.offsets_for(place(299)), [5, 10]);
        assert_eq!(*rewind.offsets_for(place(300)), [21, 10]);
    }

    /// Events of the test: the log grows; another owner or we publish; the server is asked for the log's end; we
    /// process the answer.
    #[derive(Debug, Clone)]
    enum Happens {
        Grows,
        OtherPublishes,
        WePublish,
        Asked,
        Looks,
    }

    proptest! {
        #[test]
        fn no_row_after_the_place_is_before_the_offsets_whoever_published_it(
            happens in prop::collection::vec(
                prop_oneof![
                    Just(Happens::Grows), Just(Happens::OtherPublishes), Just(Happens::WePublish), Just(Happens::Asked), Just(Happens::Looks),
                ],
                0..200,
            ),
        ) {
            let mut rewind = RewindOffsets::new(vec![0]);
            // For each mq offset: how much of the log was published by then.
            let mut mq: Vec<u64> = Vec::new();
            let (mut end, mut ours, mut asked) = (1, 0, None);
            for (now_ms, it) in (0..).zip(happens) {
                match it {
                    Happens::Grows => end += 1,
                    Happens::OtherPublishes => mq.push(end),
                    Happens::WePublish => {
                        ours = (ours + 1).min(end);
                        mq.push(ours);
                        rewind.acknowledged(PartitionId(0), mq.len() as u64 - 1);
                    }
                    Happens::Asked => asked = Some((now_ms, place(end))),
                    Happens::Looks => rewind.observe_end(now_ms, asked),
                }
                let from = rewind.offsets_for(place(ours))[0] as usize;
                prop_assert!(mq[..from].iter().all(|has| *has <= ours), "{:?} from {} at {}", mq, from, ours);
            }
        }
    }
}
