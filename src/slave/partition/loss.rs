//! The last way in which a `Deficit` ends: no store has the changes any more, and they are declared missing. The part of `partition` that
//! deals with it.
//!
//! Invariant: published changes are declared missing only after a gate has caught up with mq and everything up to there is counted. Changes
//! that arrive after all close their gap as if it had never been there (design I2, I4).

use super::Partition;
use super::aggregate_state::AggregateState;
use super::phase::PartitionPhase;
use super::reconciliation::Reconciliation;
use crate::model::applied::Applied;
use crate::model::batch::Chunk;
use crate::model::gap_note::{GapNote, GapReason};
use crate::model::id::{BatchKind, SourceId};
use crate::model::position::Span;
use crate::slave::emission::SinkWriter;

/// The ledger remembers so many times more lost spans than a record names: each request that kv alone had is one.
const TIMES_NAMED: usize = 32;

/// So much is missing that the state is withheld: its blocks would replace better ones.
#[derive(Debug)]
pub enum Loss {
    /// Earlier owners published these changes, and they may still come. `missing` is kept beside the sink's deficit, which may close for
    /// the wrong reason: once a request's key is pruned, it can no longer be told from a counted one.
    Pending { missing: Vec<(SourceId, Span)>, reason: String, since_ms: i64 },
    /// Until `no_snapshot_before_ms` the snapshot that kv has is not replaced: kv may get back the chunks that it lost, and an operator may
    /// restore the definitions that the snapshot was made with.
    Permanent { reason: String, no_snapshot_before_ms: i64 },
}

impl Loss {
    pub fn permanent(reason: String) -> Self {
        Self::Permanent { reason, no_snapshot_before_ms: i64::MIN }
    }

    pub fn reason(&self) -> &String {
        let (Self::Pending { reason, .. } | Self::Permanent { reason, .. }) = self;
        reason
    }

    fn has_arrived(&self, state: &AggregateState) -> bool {
        matches!(self, Self::Pending { missing, .. } if state.has_counted(missing))
    }
}

impl Partition {
    pub(super) fn has_permanent_loss(&self) -> bool {
        matches!(self.loss, Some(Loss::Permanent { .. }))
    }

    pub(super) fn no_snapshot_before_ms(&self) -> i64 {
        match self.loss {
            Some(Loss::Permanent { no_snapshot_before_ms, .. }) => no_snapshot_before_ms,
            _ => i64::MIN,
        }
    }

    /// How many spans are published that this owner has not counted, and still may.
    pub(super) fn sink_deficit_spans(&self) -> u64 {
        if self.loss.is_some() || self.phase.is_over() {
            // The record says so already, or another owner's does.
            return 0;
        }
        let deficits = self.sinks.iter().filter_map(SinkWriter::deficit);
        deficits.map(|deficit| deficit.missing(&self.state).len() as u64).max().unwrap_or(0)
    }

    /// A chunk may say that its gate had caught up with mq.
    pub(super) fn check_mq_drained(&mut self, now_ms: i64, chunk: &Chunk) {
        let watermark_ms = chunk.mq_offsets().filter_map(|header| header.time.watermark_ms()).max();
        if let Some(drained_ms) = watermark_ms.filter(|_| self.phase == PartitionPhase::Counting) {
            self.on_mq_drained(now_ms, drained_ms);
        }
    }

    /// A gate had caught up with mq at `drained_ms`, and everything up to there is counted. What sinks show beyond that is lost: an owner
    /// that waited for it would never emit again.
    pub(super) fn on_mq_drained(&mut self, now_ms: i64, drained_ms: i64) {
        self.loss.take_if(|loss| loss.has_arrived(&self.state));
        if self.stand_in.is_some() || !matches!(self.reconciliation, Reconciliation::Complete) {
            return;
        }
        match &self.loss {
            None => {}
            // The next owner may have pruned the idempotency keys that would reveal the loss.
            Some(Loss::Pending { reason, since_ms, .. })
                if now_ms >= since_ms.saturating_add(self.settings.kv_keep.as_i64()) =>
            {
                self.loss = Some(Loss::permanent(reason.clone()));
                return;
            }
            Some(_) => return,
        }
        let patience = self.settings.snapshot_interval;
        let (sinks, state) = (self.sinks.iter_mut(), &self.state);
        let lost: Vec<Applied> = sinks.filter_map(|sink| sink.lost_for_good(drained_ms, patience, state)).collect();
        for announced in lost {
            self.declare_lost(now_ms, &announced);
            self.sinks.iter_mut().for_each(SinkWriter::retry_now);
        }
    }

    /// Names what is missing of `announced` as gaps. If that is too much, the state is withheld instead.
    fn declare_lost(&mut self, now_ms: i64, announced: &Applied) {
        let missing = self.state.missing_from(announced);
        let (count, most) = (missing.len(), TIMES_NAMED * self.settings.missing_most);
        if count + self.state.ledger.len() <= most && !is_most(announced, &missing) {
            return self.declare_missing(missing);
        }
        let reason = format!("{count} spans of changes that were published are in no saved state, nor in kv or mq");
        self.loss = Some(Loss::Pending { missing, reason, since_ms: now_ms });
    }

    /// Notes each span as a gap for good, unless it arrives after all.
    pub(super) fn declare_missing(&mut self, missing: Vec<(SourceId, Span)>) {
        for (source, span) in missing {
            let table = self.state.tables.get(&source).cloned().unwrap_or_default();
            let gone = GapNote { source, span, table, hours: None, changes: None, reason: GapReason::LostByKv };
            self.state.ledger.note(gone, self.settings.missing_most, &self.state.applied);
        }
    }
}

/// Is so much missing that blocks made of the rest would replace better ones? That is so if a captured source lacks its beginning, or if
/// most of the pushed rows are gone.
fn is_most(announced: &Applied, missing: &[(SourceId, Span)]) -> bool {
    let length = |span: &Span| span.to.0 - span.from.0;
    let is_beginning = |source: &SourceId, span: &Span| {
        let first = announced.get(source).and_then(|announced| announced.spans().next());
        !source.is_pushed() && first.is_some_and(|first| first.from == span.from)
    };
    // Markers are no rows.
    let has_rows = |source: &SourceId| source.is_pushed() && !matches!(source.kind(), BatchKind::LossMarker { .. });
    let pushed = announced.iter().filter(|(source, _)| has_rows(source));
    let all: u128 = pushed.flat_map(|(_, announced)| announced.spans()).map(|span| length(&span)).sum();
    let lost: u128 = missing.iter().filter(|(source, _)| has_rows(source)).map(|(_, span)| length(span)).sum();
    missing.iter().any(|(source, span)| is_beginning(source, span)) || lost > all - lost
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::position::Position;

    fn span(from: u128, to: u128) -> Span {
        Span::new(Position(from), Position(to))
    }

    #[test]
    fn a_state_that_has_less_than_it_lacks_replaces_nothing() {
        let captured = SourceId::Stream { name: "shop/orders".into(), incarnation: 1 };
        let (pushed, request) = (SourceId::push("orders", 1), SourceId::Request(7));
        let mut announced = Applied::default();
        announced.add(&captured, span(100, 900), 0);
        announced.add(&pushed, span(0, 10), 0);
        announced.add(&request, span(0, 2), 0);
        assert!(
            !is_most(&announced, &[(request.clone(), span(0, 2)), (pushed.clone(), span(6, 10))]),
            "half of the rows"
        );
        assert!(is_most(&announced, &[(request, span(0, 2)), (pushed, span(5, 10))]));
        assert!(!is_most(&announced, &[(captured.clone(), span(101, 900))]), "its beginning is there");
        assert!(is_most(&announced, &[(captured, span(100, 101))]));
        announced.add(&SourceId::mq(), span(0, 5), 0);
        assert!(is_most(&announced, &[(SourceId::mq(), span(0, 3))]), "mq had forgotten it");
    }
}
