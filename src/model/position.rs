//! Positions of changes in their source, and the spans that batches cover. In Kafka's words: offsets and offset ranges.
//!
//! Invariant: positions of one source are totally ordered; a span never goes backwards (`from <= to`).

use std::fmt;

use serde::{Deserialize, Serialize};

/// The position of a change in its source. Zero is before the first change.
///
/// A push source counts 1, 2, 3 …; a binlog packs file (29 bits), offset (48 bits) and row in the event (48 bits), so
/// that a position always fits the positive half of an `i128` and can be an Arrow decimal column.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position(pub u128);

impl Position {
    pub const ZERO: Self = Self(0);
    /// Higher than every position that a source gives: the highest number of 38 decimal digits.
    pub const LAST: Self = Self(10u128.pow(38) - 1);
    /// The end of a request whose number of rows is not known: it was counted before its partition was split.
    pub const ANY_ROWS: Self = Self(u32::MAX as u128);

    pub fn plus(self, count: u64) -> Self {
        Self(self.0 + u128::from(count))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The half-open range `(from, to]` of positions in a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span {
    pub from: Position,
    pub to: Position,
}

impl Span {
    pub fn new(from: Position, to: Position) -> Self {
        assert!(from <= to, "a span goes forward: ({from}, {to}]");
        Self { from, to }
    }

    pub fn contains(&self, position: Position) -> bool {
        self.from < position && position <= self.to
    }

    pub fn overlaps(&self, other: Self) -> bool {
        self.from < other.to && other.from < self.to
    }

    pub fn is_empty(&self) -> bool {
        self.from == self.to
    }
}

/// Every position that a source can have.
pub const FULL_SPAN: Span = Span { from: Position::ZERO, to: Position::LAST };

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({}, {}]", self.from, self.to)
    }
}
