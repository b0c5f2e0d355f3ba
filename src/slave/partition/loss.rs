//! The last way in which a `Deficit` ends: no store has the changes any more, and they are declared missing. Pure.
//!
//! Invariant: published changes are declared missing only after a gate has caught up with mq and everything up to there is counted. Changes
//! that arrive after all close their gap as if it had never been there (design I2, I4).

use holdfast_model::applied::Applied;
use holdfast_model::id::{BatchKind, SourceId};
use holdfast_model::position::Span;

use crate::state::AggregateState;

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

    pub(super) fn has_arrived(&self, state: &AggregateState) -> bool {
        matches!(self, Self::Pending { missing, .. } if state.has_counted(missing))
    }
}

/// Is so much missing that blocks made of the rest would replace better ones? That is so if a captured source lacks its beginning, or if
/// most of the pushed rows are gone.
pub(super) fn is_most(announced: &Applied, missing: &[(SourceId, Span)]) -> bool {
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
    use holdfast_model::position::Position;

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
