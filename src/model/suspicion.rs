//! How a capture tells partitions that it suspects a table's rows. Pure.
//!
//! Each cause has a stream of empty batches beside the table's rows. A suspicion leaves a gap in it, and the verification that
//! clears the table fills the gap. The end of the gap says which days are affected.
//!
//! Invariant: it is a gap in `Applied` like any other. So it outlives every node, earlier releases state it, and a reading seals it.

use serde::{Deserialize, Serialize};

use crate::block::Day;
use crate::doubt::DoubtCode;
use crate::id::{BatchKind, SourceId};
use crate::position::{Position, Span};
use crate::window::DAY_US;

/// Set in the incarnation of a retraction that is such a stream. The cause is in the four bits below.
const MARK: u32 = 0b11 << 30;
const CAUSE_SHIFT: u32 = 26;

/// The numbers and the names are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SuspicionCause {
    Swap = 1,
    Restore = 2,
    OldInsert = 3,
    Label = 4,
    /// The rows are right again once the log has passed it, so it needs no comparison.
    PassingPartition = 5,
    /// A comparison could not tell whether an inserted row is an archived one, or the log whether a change came before its partition
    /// was detached. Nothing later can, so an operator ends it.
    AmbiguousInsert = 6,
}

impl SuspicionCause {
    const ALL: &[Self] =
        &[Self::Swap, Self::Restore, Self::OldInsert, Self::Label, Self::PassingPartition, Self::AmbiguousInsert];

    /// What its stream adds to the table's incarnation.
    pub fn incarnation_bits(self) -> u64 {
        u64::from(MARK | (self as u32) << CAUSE_SHIFT)
    }

    /// `None`: it is a stream of another kind.
    pub fn of(source: &SourceId) -> Option<Self> {
        let (SourceId::Stream { incarnation, .. }, BatchKind::Retraction { .. }) = (source, source.kind()) else {
            return None;
        };
        let bits = u64::from(*incarnation as u32 >> CAUSE_SHIFT << CAUSE_SHIFT);
        Self::ALL.iter().copied().find(|cause| cause.incarnation_bits() == bits)
    }

    pub fn code(self) -> DoubtCode {
        match self {
            Self::Swap => DoubtCode::TableSwapped,
            Self::Restore => DoubtCode::DatabaseRestored,
            Self::OldInsert => DoubtCode::OldRowInserted,
            Self::Label => DoubtCode::LabelUnknown,
            Self::PassingPartition => DoubtCode::PartitionPassed,
            Self::AmbiguousInsert => DoubtCode::OldRowAmbiguous,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspicionGap {
    /// Grows with each gap of a table.
    pub number: u64,
    /// Only rows from before this day in UTC are affected. `None`: all.
    pub before: Option<Day>,
}

impl SuspicionGap {
    pub fn ending_at(end: Position) -> Self {
        Self { number: (end.0 >> 32) as u64, before: Some(end.0 as Day).filter(|day| *day > 0) }
    }

    /// It lies below the positions of any log.
    fn end(self) -> Position {
        Position(u128::from(self.number) << 32 | self.before.map_or(0, |day| day.max(1)) as u128)
    }

    pub fn opening(self) -> Span {
        Span::new(self.end(), self.end().plus(1))
    }

    /// It also closes all gaps with lower numbers.
    pub fn closing(self) -> Span {
        Span::new(Position::ZERO, self.end().plus(1))
    }

    /// As a doubt has them.
    pub fn hours_ms(self) -> Option<(i64, i64)> {
        self.before.map(|day| (0, i64::from(day) * (DAY_US / 1_000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::applied::Progress;

    #[test]
    fn a_gap_says_its_days_and_stays_until_it_or_a_later_one_is_closed() {
        let gaps = [SuspicionGap { number: 7, before: Some(20_000) }, SuspicionGap { number: 8, before: None }];
        let stated = |it: &Progress| Vec::from_iter(it.gaps().map(|gap| SuspicionGap::ending_at(gap.to)));
        let mut progress = Progress::default();
        gaps.iter().for_each(|gap| progress.add(gap.opening(), 0));
        assert_eq!(stated(&progress), gaps);
        progress.add(gaps[0].closing(), 0);
        assert_eq!(stated(&progress), gaps[1..]);
        progress.add(gaps[1].closing(), 0);
        progress.add(gaps[0].opening(), 0);
        assert_eq!(stated(&progress), []);
    }

    #[test]
    fn neither_rows_nor_corrections_are_taken_for_a_suspicion() {
        for cause in SuspicionCause::ALL {
            let incarnation = 9 << 32 | (cause.incarnation_bits() + 5);
            assert_eq!(SuspicionCause::of(&SourceId::retraction("db/orders", incarnation)), Some(*cause));
            assert_eq!(SuspicionCause::of(&SourceId::Stream { name: "db/orders".into(), incarnation }), None);
        }
        assert_eq!(SuspicionCause::of(&SourceId::retraction("db/orders", 1 << 31 | 5)), None);
    }
}
