//! Empty batches that show later whether kv has lost rows that only kv had. Pure.
//!
//! Rows that mq refused are only in kv until they are backfilled into mq. If kv loses them before, nothing else shows it: in a stream
//! they leave the same gap as rows that were never acknowledged, and requests leave none. Therefore kv gets a marker first, and mq gets a
//! *mark*, an empty batch at the position behind the marker, as soon as it accepts anything.
//!
//! Invariant: kv has the marker before any row that it goes with, and mq has the marker only after all of these rows. So a reader that
//! finds the mark without the marker knows that rows may be lost.

use holdfast_model::applied::Applied;
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::id::{BatchKind, Epoch, SourceId};
use holdfast_model::position::{Position, Span};

/// The loss markers of one gate. A marker ends at an odd position, and its mark at the even one behind it.
#[derive(Debug)]
pub struct LossMarker {
    source: SourceId,
    /// Where the last marker ends.
    last: Position,
    /// The markers that mq does not have yet. It gets them once it has all of their rows.
    not_in_mq: Option<Span>,
    /// The end of the last marker that kv has had.
    committed_to: Position,
}

/// May kv have lost rows that only kv had from the gate of this epoch?
pub fn is_missing(applied: &Applied, epoch: Epoch) -> bool {
    applied.get(&SourceId::loss_marker(epoch)).is_some_and(|progress| progress.gaps().next().is_some())
}

/// The marks that are missing behind the last markers in kv, whichever gate sent them. Each with its source.
pub fn missing_marks(applied: &Applied) -> impl Iterator<Item = (SourceId, Span)> + '_ {
    // Streams come before requests, which may be many.
    let streams = applied.iter().take_while(|(source, _)| matches!(source, SourceId::Stream { .. }));
    let markers = streams.filter(|(source, _)| matches!(source.kind(), BatchKind::LossMarker { .. }));
    markers.filter_map(|(source, progress)| mark_behind(source, progress.top()))
}

/// `None`: something is behind the marker that ends at `last`.
fn mark_behind(source: &SourceId, last: Position) -> Option<(SourceId, Span)> {
    let is_marker = last.0 % 2 == 1;
    is_marker.then(|| (source.clone(), Span::new(last, last.plus(1))))
}

impl LossMarker {
    pub fn new(epoch: Epoch) -> Self {
        Self {
            source: SourceId::loss_marker(epoch),
            last: Position::ZERO,
            not_in_mq: None,
            committed_to: Position::ZERO,
        }
    }

    /// The marker for the rows that are appended directly next. Each time a new one: kv may lose these rows and keep earlier ones.
    pub fn next_marker(&mut self) -> Batch {
        // It covers the mark behind the previous marker, which may still be on its way.
        let end = if self.last == Position::ZERO { Position(1) } else { self.last.plus(2) };
        let span = Span::new(std::mem::replace(&mut self.last, end), end);
        self.not_in_mq = Some(Span::new(self.not_in_mq.map_or(span.from, |others| others.from), span.to));
        self.batch(span)
    }

    /// Where the last marker ends.
    pub fn last(&self) -> Position {
        self.last
    }

    /// Some row will never be backfilled, so the markers up to `last` must not be either.
    pub fn abandon(&mut self, last: Position) {
        let left = self.not_in_mq.filter(|markers| markers.to > last);
        self.not_in_mq = left.map(|markers| Span::new(markers.from.max(last), markers.to));
    }

    /// kv has this batch, which may be a marker.
    pub fn committed(&mut self, header: &BatchHeader) {
        if header.source == self.source {
            self.committed_to = self.committed_to.max(header.span.to);
        }
    }

    /// The mark behind the last marker that kv has had, even if kv has lost that marker since.
    pub fn mark(&self) -> Option<(SourceId, Span)> {
        mark_behind(&self.source, self.committed_to)
    }

    /// Will mq get a marker?
    pub fn is_pending(&self) -> bool {
        self.not_in_mq.is_some()
    }

    /// mq has every row that belongs to the pending markers: returns one marker that covers them all, for mq.
    pub fn backfill(&mut self) -> Option<Batch> {
        let span = self.not_in_mq.take()?;
        Some(self.batch(span))
    }

    /// mq refused this batch. `false`: it is not a marker.
    pub fn backfill_failed(&mut self, batch: &Batch) -> bool {
        let BatchHeader { source, span, .. } = &batch.header;
        let is_ours = *source == self.source;
        match self.not_in_mq {
            _ if !is_ours => {}
            None => self.not_in_mq = Some(*span),
            Some(others) if others.from == span.to => self.not_in_mq = Some(Span::new(span.from, others.to)),
            // Markers between them were abandoned, and so is this one.
            Some(_) => {}
        }
        is_ours
    }

    fn batch(&self, span: Span) -> Batch {
        Batch::without_rows(self.source.clone(), span, BatchTime::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(applied: &mut Applied, batch: &Batch) {
        applied.add(&batch.header.source, batch.header.span, 0);
    }

    fn mark(applied: &Applied) -> (SourceId, Span) {
        missing_marks(applied).next().expect("the marker has no mark yet")
    }

    #[test]
    fn i1_a_marker_is_missing_where_its_mark_is_and_it_is_not() {
        let (mut kv, mut mq, mut marker) = (Applied::default(), Applied::default(), LossMarker::new(7));
        for _ in 0..3 {
            let gone = [marker.next_marker(), marker.next_marker()];
            gone.iter().for_each(|gone| add(&mut kv, gone));
            let (source, span) = mark(&kv);
            kv.add(&source, span, 0);
            mq.add(&source, span, 0);
            assert_eq!((missing_marks(&kv).count(), is_missing(&kv, 7), is_missing(&mq, 7)), (0, false, true));
            add(&mut mq, &marker.backfill().expect("all copies are there"));
            assert!(!is_missing(&mq, 7) && !marker.is_pending());
        }
        assert!(!is_missing(&mq, 6), "another gate's");
    }

    #[test]
    fn i1_a_marker_that_kv_has_lost_is_missing_though_others_are_there() {
        let (mut kv, mut marker) = (Applied::default(), LossMarker::new(7));
        let [first, _lost, third] = [(); 3].map(|()| marker.next_marker());
        add(&mut kv, &first);
        add(&mut kv, &third);
        assert!(is_missing(&kv, 7));
        add(&mut kv, &marker.backfill().expect("mq has copies, and gives them to kv"));
        assert!(!is_missing(&kv, 7));
    }

    #[test]
    fn i1_a_marker_that_mq_did_not_take_comes_with_the_next_and_never_without_its_rows() {
        let mut marker = LossMarker::new(7);
        let first = marker.next_marker();
        assert_eq!(marker.backfill(), Some(first.clone()));
        let second = marker.next_marker();
        assert_eq!(first.header.span.to, second.header.span.from, "nothing is between them");
        assert!(marker.backfill_failed(&first));
        let both = marker.backfill().expect("all copies are there");
        assert_eq!(both.header.span, Span::new(Position::ZERO, second.header.span.to));
        assert!(marker.backfill_failed(&both) && marker.is_pending());
        marker.abandon(marker.last());
        assert!(!marker.is_pending() && marker.backfill().is_none());
        let [_lost, third] = [(); 2].map(|()| marker.next_marker());
        marker.abandon(third.header.span.from);
        assert!(marker.backfill_failed(&both), "one stays away between them");
        assert_eq!(marker.backfill(), Some(third));
    }
}
