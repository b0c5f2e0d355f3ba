//! How the capture of a topic tells partitions what its table lacks. Pure.
//!
//! Beside its rows, such a table has a *status stream* of empty batches, which carry the watermark. While something is missing,
//! capture leaves one of its positions out. The lower bits of that position say why.
//!
//! Invariant: it is a gap in `Applied` like any other, so it is stated even if its reason is not understood.

use crate::doubt::DoubtCode;
use crate::id::SourceId;
use crate::position::{Position, Span};

/// The lower half of a status stream's incarnation. Those of the topic's partitions are below it.
pub const STATUS_STREAM: u64 = 1 << 30;

/// The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicGap {
    Reading = 1,
    Parked = 2,
    Lost = 3,
    Unreadable = 4,
    Snapshot = 5,
    Repeating = 6,
}

impl TopicGap {
    /// The lower bits of a status stream's positions.
    pub const BITS: u32 = 8;

    /// The span to leave out behind a position whose lower bits are zero.
    pub fn span(self, after: Position) -> Span {
        Span::new(after, after.plus(self as u64))
    }

    pub fn of(source: &SourceId, gap: Span) -> Option<Self> {
        let is_status =
            matches!(source, SourceId::Stream { incarnation, .. } if *incarnation as u32 == STATUS_STREAM as u32);
        let all = [Self::Reading, Self::Parked, Self::Lost, Self::Unreadable, Self::Snapshot, Self::Repeating];
        all.into_iter().find(|it| is_status && *it as u8 == gap.to.0 as u8)
    }

    pub fn code(self) -> DoubtCode {
        match self {
            Self::Reading => DoubtCode::TopicBeingRead,
            Self::Parked => DoubtCode::TopicStopped,
            Self::Lost => DoubtCode::TopicLostMessages,
            Self::Unreadable => DoubtCode::TopicInvalidMessages,
            Self::Snapshot => DoubtCode::TopicNewSnapshot,
            Self::Repeating => DoubtCode::TopicRepeats,
        }
    }
}
