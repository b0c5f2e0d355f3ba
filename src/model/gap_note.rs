//! A note that changes of a captured table are missing: not the rows, but how many, where and why. Gates send notes in chunks,
//! beside the rows that they let in; slaves keep them with their state.
//!
//! Invariant: a note counts nothing and covers no position. The changes stay missing until their rows are counted.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::batch::{Batch, BatchHeader, BatchTime};
use super::id::{BatchKind, SourceId};
use super::position::Span;
use super::unreadable::UnreadablePart;

/// Changes of one source that are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GapNote {
    pub source: SourceId,
    pub span: Span,
    pub table: Arc<str>,
    /// First and last hour that they touch (hours since the Unix epoch, UTC); `None`: any hour.
    pub hours: Option<(i32, i32)>,
    /// `None`: the number is not known any more.
    pub changes: Option<u64>,
    pub reason: GapReason,
}

/// Why changes are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "i64", into = "i64")]
pub enum GapReason {
    /// A gate shed the batch, to protect the rest while mq was down. The batch's time stays valid.
    Shed(BatchTime),
    /// kv had the changes once, and no saved state has them: they will not come again.
    LostByKv,
    /// The rows were counted, except for a metric that cannot be computed over them.
    Rejected,
    /// They count as soon as they are repaired in the source.
    Unreadable(UnreadablePart),
    /// The masters know of these rows, and no tier has them. They stand for all that the partition had.
    Emptied,
}

const LOST_BY_KV: i64 = i64::MIN;
const REJECTED: i64 = i64::MIN + 1;
const UNREADABLE: i64 = i64::MIN + 2;
const EMPTIED: i64 = i64::MIN + 3;
/// One for each column.
const FIRST_VALUE: i64 = i64::MIN + 16;
const LAST_VALUE: i64 = FIRST_VALUE + u16::MAX as i64;

/// The stored form is one number: that of the batch's time, or one of the lowest, which no time has.
impl From<i64> for GapReason {
    fn from(stored: i64) -> Self {
        match stored {
            LOST_BY_KV => Self::LostByKv,
            REJECTED => Self::Rejected,
            UNREADABLE => Self::Unreadable(UnreadablePart::Row),
            FIRST_VALUE..=LAST_VALUE => {
                Self::Unreadable(UnreadablePart::Value { column: (stored - FIRST_VALUE) as u16 })
            }
            EMPTIED => Self::Emptied,
            time => Self::Shed(time.into()),
        }
    }
}

impl From<GapReason> for i64 {
    fn from(reason: GapReason) -> Self {
        match reason {
            GapReason::LostByKv => LOST_BY_KV,
            GapReason::Rejected => REJECTED,
            GapReason::Unreadable(UnreadablePart::Row) => UNREADABLE,
            GapReason::Unreadable(UnreadablePart::Value { column }) => FIRST_VALUE + i64::from(column),
            GapReason::Emptied => EMPTIED,
            GapReason::Shed(time) => time.into(),
        }
    }
}

impl GapReason {
    pub fn unreadable_part(self) -> Option<UnreadablePart> {
        match self {
            Self::Unreadable(part) => Some(part),
            Self::Shed(_) | Self::LostByKv | Self::Rejected | Self::Emptied => None,
        }
    }

    /// The reason of a note that stands for both.
    fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::LostByKv, _) | (_, Self::LostByKv) => Self::LostByKv,
            (Self::Shed(ours), Self::Shed(theirs)) => Self::Shed(ours.max(theirs)),
            (Self::Shed(_), _) => self,
            _ => other,
        }
    }
}

impl GapNote {
    /// For a batch that a gate sheds, with the number of `changes` in it. `None`: the batch is a request; its client keeps the rows.
    pub fn shed(header: &BatchHeader, changes: u32) -> Option<Self> {
        let BatchHeader { source, span, table, hours, time, .. } = header;
        let is_stream = matches!(source, SourceId::Stream { .. });
        let (source, table, changes) = (source.clone(), table.clone(), Some(u64::from(changes)));
        is_stream.then_some(Self { source, span: *span, table, hours: *hours, changes, reason: GapReason::Shed(*time) })
    }

    /// The watermark of the batch that was shed: its changes are missing, but nothing before them is still on its way.
    pub fn watermark_ms(&self) -> Option<i64> {
        match self.reason {
            GapReason::Shed(time) => time.watermark_ms(),
            GapReason::LostByKv | GapReason::Rejected | GapReason::Unreadable(_) | GapReason::Emptied => None,
        }
    }

    /// Takes in the next note if it follows at once and touches the same hours.
    pub fn join(&mut self, next: &Self) -> bool {
        let is_same = (&self.source, self.span.to, self.hours) == (&next.source, next.span.from, next.hours);
        if is_same {
            self.merge(next);
        }
        is_same
    }

    /// Takes in another note of the same source, wherever its span is.
    pub fn merge(&mut self, other: &Self) {
        let touches = self.span.to == other.span.from || other.span.to == self.span.from;
        self.add(other);
        if !touches {
            // The changes between the two may be counted, or missing without a note: in any hour.
            (self.changes, self.hours) = (None, None);
        }
        self.span = Span::new(self.span.from.min(other.span.from), self.span.to.max(other.span.to));
        self.reason = self.reason.merge(other.reason);
    }

    /// Takes in the number and the hours of another note, but not its span.
    pub fn add(&mut self, other: &Self) {
        self.changes = self.changes.zip(other.changes).map(|(ours, theirs)| ours.saturating_add(theirs));
        // Unknown hours may be any.
        self.hours = self.hours.zip(other.hours).map(|(ours, theirs)| (ours.0.min(theirs.0), ours.1.max(theirs.1)));
    }

    /// The form in which a note travels in a chunk: a batch without rows, whose body is the number of changes (u64 le), if known.
    pub fn to_batch(&self) -> Batch {
        let (SourceId::Stream { name, incarnation }, GapReason::Shed(time)) = (&self.source, self.reason) else {
            panic!("only gates send notes, of streams that they shed")
        };
        let header = BatchHeader {
            source: SourceId::gap_note(name, *incarnation),
            span: self.span,
            table: self.table.clone(),
            schema: 0,
            rows: 0,
            weighted: false,
            positioned: false,
            time,
            hours: self.hours,
        };
        Batch { header, body: self.changes.map_or(Bytes::new(), |changes| changes.to_le_bytes().to_vec().into()) }
    }

    /// The inverse of `to_batch`; `None` for all other batches.
    pub fn from_batch(batch: &Batch) -> Option<Self> {
        let BatchHeader { source, span, table, hours, time, .. } = &batch.header;
        let BatchKind::GapNote { stream, incarnation } = source.kind() else { return None };
        Some(Self {
            source: SourceId::Stream { name: stream.into(), incarnation },
            span: *span,
            table: table.clone(),
            hours: *hours,
            changes: batch.body[..].try_into().ok().map(u64::from_le_bytes),
            reason: GapReason::Shed(*time),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::Position;

    fn shed(from: u128, to: u128, hours: (i32, i32)) -> GapNote {
        GapNote {
            source: SourceId::Stream { name: "db/shop.orders".into(), incarnation: 3 },
            span: Span::new(Position(from), Position(to)),
            table: "orders".into(),
            hours: Some(hours),
            changes: Some(5),
            reason: GapReason::Shed(BatchTime::watermark(to as i64)),
        }
    }

    #[test]
    fn a_note_travels_as_a_batch_without_rows_and_is_told_from_others() {
        let unknown = GapNote { changes: None, hours: None, ..shed(3, 9, (0, 0)) };
        for note in [shed(3, 9, (7, 8)), unknown] {
            let batch = note.to_batch();
            assert_eq!((batch.header.rows, GapNote::from_batch(&batch)), (0, Some(note.clone())));
            let header = BatchHeader { source: note.source, rows: 5, ..batch.header };
            assert_eq!(GapNote::from_batch(&Batch { header, body: Bytes::new() }), None);
        }
    }

    #[test]
    fn the_column_of_unreadable_values_is_stored() {
        for part in
            [UnreadablePart::Row, UnreadablePart::Value { column: 0 }, UnreadablePart::Value { column: u16::MAX }]
        {
            assert_eq!(GapReason::from(i64::from(GapReason::Unreadable(part))).unreadable_part(), Some(part));
        }
    }

    #[test]
    fn what_follows_at_once_in_the_same_hours_is_one_note() {
        let mut note = shed(3, 9, (7, 7));
        assert!(!note.join(&shed(10, 12, (7, 7))) && !note.join(&shed(9, 12, (7, 8))));
        assert!(note.join(&shed(9, 12, (7, 7))));
        assert_eq!(note, GapNote { changes: Some(10), ..shed(3, 12, (7, 7)) });
        note.merge(&shed(20, 22, (6, 9)));
        assert_eq!(
            note,
            GapNote { changes: None, hours: None, ..shed(3, 22, (0, 0)) },
            "nobody knows what is between them"
        );
        let mut note = shed(20, 22, (6, 9));
        note.merge(&GapNote { hours: None, ..shed(22, 23, (0, 0)) });
        note.merge(&shed(23, 24, (5, 5)));
        assert_eq!(note.hours, None, "any hour may lack something");
    }
}
