//! Detects that mq has lost its last batches and filled their offsets with others. Pure.
//!
//! After mq was down, and when a gate takes over, the last batches before the next offset are read again. Invariant: every batch at an
//! offset that was read before is either counted, or found here. New batches may have counted ones among them. Therefore the check ends
//! only if at least the first half of the batches read again is counted; otherwise it goes further back.
//!
//! In Kafka's words: log truncation detection.

use holdfast_model::applied::{Applied, NewPart};
use holdfast_model::batch::BatchHeader;
use holdfast_model::id::SourceId;
use holdfast_tiers::mq::{MqRead, Offset};

/// How many times as many batches are read again if earlier ones may be new, too.
const FURTHER: u64 = 16;

/// The batches that are read again.
#[derive(Debug, Default)]
pub struct TruncationCheck {
    /// The next one to read; `None`: the check is over.
    next: Option<Offset>,
    /// The first one, and how many there are.
    from: Offset,
    count: u64,
}

/// The result of reading some of them.
#[derive(Debug, PartialEq, Eq)]
pub enum TruncationOutcome {
    /// There are more to read.
    Continue,
    /// No batch before the next offset is new.
    Unchanged,
    /// mq has other batches from this offset on: read it again from there.
    Diverged(Offset),
}

/// Is this batch of mq counted? Requests made until `pruned_until_ms` pass for counted: their keys may have been pruned since.
pub fn is_counted(applied: &Applied, header: &BatchHeader, pruned_until_ms: i64) -> bool {
    // A request without a time may be of any age.
    let created_ms = header.time.created_ms().unwrap_or(0);
    let is_pruned = matches!(header.source, SourceId::Request(_)) && created_ms <= pruned_until_ms;
    is_pruned || applied.admit(&header.source, header.span) == NewPart::None
}

impl TruncationCheck {
    /// Starts to check up to `count` batches before `offset`. mq begins at `low`.
    pub fn begin(&mut self, offset: Offset, count: u64, low: Offset) {
        self.from = offset.saturating_sub(count).max(low);
        self.count = offset.saturating_sub(self.from);
        self.next = Some(self.from).filter(|next| *next < offset);
    }

    /// Where the check goes on in mq.
    pub fn next(&self) -> Option<Offset> {
        self.next
    }

    /// Checks the batches read, and leaves in `read` those at `offset` or later.
    pub fn check(
        &mut self,
        read: &mut MqRead,
        offset: Offset,
        is_new: impl Fn(&BatchHeader) -> bool,
    ) -> TruncationOutcome {
        if self.next.take().is_none() {
            return TruncationOutcome::Unchanged;
        }
        if let Some((at, _)) = read.batches.iter().find(|(at, batch)| *at < offset && is_new(&batch.header)) {
            if 2 * (at - self.from) >= self.count || self.from <= read.low {
                return TruncationOutcome::Diverged(*at);
            }
            self.begin(*at, self.count.saturating_mul(FURTHER), read.low);
            return TruncationOutcome::Continue;
        }
        let last = read.batches.last().map(|(at, _)| at + 1);
        read.batches.retain(|(at, _)| *at >= offset);
        self.next = last.filter(|last| *last < offset);
        // The read may end exactly at `offset`, with more behind it.
        let is_more = self.next.is_some() || (read.batches.is_empty() && read.end > offset);
        if is_more { TruncationOutcome::Continue } else { TruncationOutcome::Unchanged }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use holdfast_model::batch::{Batch, BatchTime};
    use holdfast_model::position::{Position, Span};

    fn read(offsets: std::ops::Range<u64>) -> MqRead {
        let batch = |offset: u64| {
            let header = BatchHeader {
                source: SourceId::push("orders", 1),
                span: Span::new(Position(offset.into()), Position(u128::from(offset) + 1)),
                table: "orders".into(),
                schema: 1,
                rows: 1,
                weighted: false,
                positioned: false,
                time: BatchTime::Unknown,
                hours: None,
            };
            (offset, Batch { header, body: Bytes::new() })
        };
        MqRead { low: 0, end: 20, batches: offsets.map(batch).collect() }
    }

    #[test]
    fn what_was_read_is_passed_over_and_what_took_its_place_is_found() {
        let counted_to = |to: u128| {
            let mut applied = Applied::default();
            applied.add(&SourceId::push("orders", 1), Span::new(Position(0), Position(to)), 0);
            move |header: &BatchHeader| applied.admit(&header.source, header.span) != NewPart::None
        };
        let mut truncation = TruncationCheck::default();
        truncation.begin(10, 5, 0);
        assert_eq!(truncation.next(), Some(5));
        assert_eq!(truncation.check(&mut read(5..8), 10, counted_to(10)), TruncationOutcome::Continue);
        let mut rest = read(8..12);
        assert_eq!(
            (truncation.next(), truncation.check(&mut rest, 10, counted_to(10))),
            (Some(8), TruncationOutcome::Unchanged)
        );
        assert_eq!((rest, truncation.next()), (read(10..12), None));
        truncation.begin(10, 100, 2);
        assert_eq!(truncation.check(&mut read(2..12), 10, counted_to(7)), TruncationOutcome::Diverged(7));
        truncation.begin(10, 1, 0);
        assert_eq!(
            (truncation.next(), truncation.check(&mut read(9..12), 10, counted_to(7))),
            (Some(9), TruncationOutcome::Continue)
        );
        assert_eq!(
            (truncation.next(), truncation.check(&mut read(0..12), 10, counted_to(7))),
            (Some(0), TruncationOutcome::Diverged(7))
        );
        truncation.begin(10, 100, 10);
        assert_eq!(truncation.next(), None, "mq has forgotten it all");
    }
}
