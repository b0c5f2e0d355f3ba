//! What the masters know of pushed rows. No source can give those again, so only this shows that the tiers have lost the latest. Pure.
//!
//! Invariant: a mark stands for all rows of its partition before it. Rows that are sent again do not stand for it (design I14).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::applied::{Applied, NewPart};
use crate::batch::BatchHeader;
use crate::id::{PartitionId, SourceId};
use crate::position::Span;
use crate::report::CLOCK_OFF_MAX_MS;

/// A batch of pushed rows that an owner has counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushMark {
    pub source: SourceId,
    pub span: Span,
    /// Unix milliseconds. A replay has the same time, and a request that is sent again a later one.
    pub created_ms: i64,
}

pub type PushMarks = BTreeMap<PartitionId, PushMark>;

impl PushMark {
    /// An empty batch proves nothing: gates fill their predecessors' gaps with those.
    pub fn of_batch(header: &BatchHeader) -> Option<Self> {
        let created_ms = header.time.created_ms().filter(|_| header.rows > 0 && header.source.is_pushed())?;
        Some(Self { source: header.source.clone(), span: header.span, created_ms })
    }

    /// Is `found` this batch, or an earlier attempt of its request?
    pub fn is_met_by(&self, found: &Self) -> bool {
        self.source == found.source && self.span.overlaps(found.span) && found.created_ms <= self.created_ms
    }

    /// `keys_pruned_ms`: requests up to then may be counted and forgotten.
    pub fn is_missing_from(&self, applied: &Applied, keys_pruned_ms: i64) -> bool {
        let is_covered = applied.admit(&self.source, self.span) == NewPart::None;
        if !matches!(self.source, SourceId::Request(_)) {
            return !is_covered;
        }
        // Keys are pruned by the clock of the gate that committed them, which may be another one.
        let may_be_forgotten = self.created_ms <= keys_pruned_ms.saturating_add(CLOCK_OFF_MAX_MS);
        let is_original = applied.get(&self.source).is_some_and(|progress| progress.seen_ms() <= self.created_ms);
        !(may_be_forgotten || is_covered && is_original)
    }
}

/// The cluster has gone back to a backup, or to the snapshot copies in cold storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// Rows that were pushed since then may be missing, Unix milliseconds.
    pub at_ms: i64,
    /// Some are known to be, or an operator has said so.
    pub is_gap: bool,
}

/// Stored in sections as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushHistory {
    /// A recent one of each partition.
    pub marks: PushMarks,
    pub restored: Option<RestorePoint>,
    /// When an operator last confirmed that no pushed rows are to be waited for, Unix milliseconds. 0: never.
    pub confirmed_ms: i64,
}

impl PushHistory {
    /// Owners report their marks again afterwards.
    pub fn confirm(&mut self, now_ms: i64) {
        *self = Self { confirmed_ms: now_ms.max(self.confirmed_ms + 1), ..Self::default() };
    }

    /// What an earlier restore may lack is still lacking.
    pub fn note_restore(&mut self, new: RestorePoint) {
        let earlier = self.restored.unwrap_or(new);
        self.restored =
            Some(RestorePoint { at_ms: earlier.at_ms.min(new.at_ms), is_gap: earlier.is_gap || new.is_gap });
    }

    /// Takes back what masters have lost. What is from before a confirmation counts no more.
    pub fn recover(&mut self, found: Self) {
        if found.confirmed_ms > self.confirmed_ms {
            *self = found;
        } else if found.confirmed_ms == self.confirmed_ms {
            found.restored.into_iter().for_each(|restored| self.note_restore(restored));
            for (partition, mark) in found.marks {
                if self.marks.get(&partition).is_none_or(|own| own.created_ms < mark.created_ms) {
                    self.marks.insert(partition, mark);
                }
            }
        }
    }

    /// Does it differ in more than its marks?
    pub fn differs_from(&self, other: &Self) -> bool {
        self.confirmed_ms != other.confirmed_ms || self.restored != other.restored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::Position;

    const HOUR_MS: i64 = 3_600_000;

    fn mark(created_ms: i64) -> PushMark {
        PushMark { source: SourceId::Request(7), span: Span::new(Position::ZERO, Position(3)), created_ms }
    }

    #[test]
    fn i14_a_request_that_is_sent_again_does_not_stand_for_its_mark() {
        let mark = mark(HOUR_MS);
        for (seen_ms, is_missing) in [(HOUR_MS, false), (HOUR_MS + 1, true)] {
            let mut applied = Applied::default();
            applied.add(&mark.source, mark.span, seen_ms);
            assert_eq!(mark.is_missing_from(&applied, i64::MIN), is_missing);
        }
        assert!(mark.is_missing_from(&Applied::default(), 0));
        assert!(!mark.is_missing_from(&Applied::default(), HOUR_MS), "its key is pruned");
    }

    #[test]
    fn a_recovery_takes_later_marks_and_undoes_no_confirmation() {
        let with =
            |created_ms| PushHistory { marks: [(PartitionId(0), mark(created_ms))].into(), ..Default::default() };
        let mut own = with(5);
        own.recover(with(9));
        own.recover(with(7));
        assert_eq!(own, with(9));
        own.confirm(20);
        own.recover(with(9));
        assert_eq!(own, PushHistory { confirmed_ms: 20, ..PushHistory::default() });
    }
}
