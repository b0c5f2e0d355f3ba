//! The masters' proof that a partition has had rows. Captured ones need none: their source's checkpoint shows what is missing.
//!
//! Invariant: an owner that finds no snapshot states a gap until it has counted these very rows (design I14).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::applied::Applied;
use crate::batch::BatchHeader;
use crate::id::{BatchKind, PartitionId, SourceId};
use crate::position::{Position, Span};

/// The first pushed batch of a partition that an owner has reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstRows {
    pub source: SourceId,
    pub span: Span,
}

pub type FirstRowsByPartition = BTreeMap<PartitionId, FirstRows>;

impl FirstRows {
    /// An empty batch proves nothing: gates fill their predecessors' gaps with those.
    pub fn of_batch(header: &BatchHeader) -> Option<Self> {
        (header.rows > 0 && header.source.is_pushed())
            .then(|| Self { source: header.source.clone(), span: header.span })
    }

    /// For a state with rows that is older than its masters, as after a restore. `has_pruned`: it has forgotten some requests.
    pub fn of_state(applied: &Applied, has_pruned: bool) -> Option<Self> {
        let is_of_rows = |source: &SourceId| matches!(source.kind(), BatchKind::Request | BatchKind::Pushed { .. });
        let pushed = applied.iter().filter(|(source, _)| is_of_rows(source));
        let spans = pushed.filter_map(|(source, progress)| Some((source, progress.spans().next()?)));
        // A request is never empty. Of streams, the longest is least likely to be.
        match spans.max_by_key(|(source, span)| (matches!(source, SourceId::Request(_)), span.to.0 - span.from.0)) {
            Some((source, span)) => Some(Self { source: source.clone(), span }),
            // A placeholder that no batch matches: a replay could not prove that it has the pruned requests.
            None => {
                has_pruned.then(|| Self { source: SourceId::Request(0), span: Span::new(Position::ZERO, Position(1)) })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i14_a_restored_state_proves_its_pushed_rows_whatever_is_left_of_their_sources() {
        let (mut applied, up_to) = (Applied::default(), |to| Span::new(Position::ZERO, Position(to)));
        applied.add(&SourceId::mq(), up_to(90), 0);
        assert!(FirstRows::of_state(&applied, false).is_none() && FirstRows::of_state(&applied, true).is_some());
        for (source, rows) in [(SourceId::push("a", 2), 1), (SourceId::push("a", 1), 9), (SourceId::Request(7), 2)] {
            applied.add(&source, up_to(rows), 0);
            assert_eq!(FirstRows::of_state(&applied, true), Some(FirstRows { source, span: up_to(rows) }));
        }
    }
}
