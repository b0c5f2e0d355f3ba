//! A reading that goes on beside the log, as checkpoints keep it. Pure.
//!
//! Its rows have the positions below the log's, in the table's own stream. Each attempt has a block of those, and seals all earlier blocks.
//!
//! A part that has changed is compared after that, in a stream of its own. Its numbers only grow, so each part's gap lies above all earlier ones.
//!
//! Invariant: a checkpoint has an attempt before that publishes anything, and has `Closing` before the gap closes. So a former owner
//! can neither add rows nor close the gap.

use std::collections::BTreeSet;

use holdfast_model::position::{Position, Span};
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};

use super::TableGeneration;
use super::retraction::OPENING_SPAN;
use crate::chunks::key_bound::KeyBound;
use crate::rows::rows_part::RowsPart;

const ATTEMPT_BITS: u32 = 48;
const PART_BITS: u32 = 64;
const PART_ATTEMPT_BITS: u32 = 32;
/// Above all attempts' positions, and below those of any log.
pub const READING_END: Position = Position(1 << 95);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReading {
    /// They are in force once it has ended. Until then, an earlier release finds none, and reads the table again.
    pub rules: u64,
    pub began_ms: i64,
    pub attempt: u32,
    /// mq has its positions up to here. Later ones are from attempts that were cut off.
    pub published_to: Position,
    pub stage: PendingStage,
    /// Before that stage, the index of the table's kept rows is filled. Only the owner that began with it can go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_filling: bool,
    /// It follows that stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<PartReading>,
}

/// The rows that may have changed without the log showing it. The log goes on in the table's own stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartReading {
    pub number: u32,
    pub attempt: u32,
    pub rows: RowsPart,
    /// Tenants that cannot be captured. The log leaves them out, and their gap stays open.
    pub parked: BTreeSet<String>,
    /// From here on, the log has all changes of those rows.
    pub log_from: Position,
    pub is_closing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingStage {
    /// The table began from scratch, and gets all rows.
    Publishing(ChunkProgress),
    /// It gets those that differ. Each attempt compares one segment.
    Comparing {
        replaced: TableGeneration,
        log_from: Position,
        /// The log's changes before `log_from` count, too, as far as the new definitions can decode them.
        keeps_early_changes: bool,
        /// `None`: no segment is done.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        done: Option<ComparedSoFar>,
    },
    Closing,
    /// Only its part is left.
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedSoFar {
    pub next: KeyBound,
    pub rows: u64,
}

/// Between two chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkProgress {
    /// `None`: no chunk was read.
    pub next: Option<KeyBound>,
    /// The log's changes up to here are taken back, if their rows are not read yet.
    pub taken_back_to: Position,
    /// By partition: whatever follows, of the log or of the reading, is at this offset or later.
    pub mq_from: Vec<Offset>,
    pub rows: u64,
}

impl ChunkProgress {
    pub fn at(position: Position, mq_from: Vec<Offset>) -> Self {
        Self { next: None, taken_back_to: position, mq_from, rows: 0 }
    }
}

impl PendingReading {
    pub fn new(rules: u64, began_ms: i64, stage: PendingStage) -> Self {
        Self { rules, began_ms, attempt: 0, published_to: OPENING_SPAN.to, stage, is_filling: false, part: None }
    }

    /// Is nothing left to read until a parked tenant is repaired?
    pub fn is_idle(&self) -> bool {
        self.stage == PendingStage::Closed
            && self.part.as_ref().is_some_and(|it| it.is_closing && !it.parked.is_empty())
    }

    /// The present attempt's positions follow this one.
    pub fn attempt_start(&self) -> Position {
        Position(OPENING_SPAN.to.0 + (u128::from(self.attempt) << ATTEMPT_BITS))
    }
}

impl PartReading {
    /// `earlier`: one that has not ended. It is replaced, so this one takes over its rows.
    pub fn new(number: u32, changed: ChangedPart, earlier: Option<&Self>) -> Self {
        let ChangedPart { mut rows, parked, log_from } = changed;
        earlier.inspect(|earlier| rows.add(&earlier.doubted()));
        rows.schemas.retain(|schema| !parked.contains(schema));
        let log_from = earlier.map_or(log_from, |earlier| earlier.log_from.max(log_from));
        Self { number, attempt: 0, rows, parked, log_from, is_closing: false }
    }

    /// The rows that may be wrong.
    pub fn doubted(&self) -> RowsPart {
        let mut all = RowsPart::of_schemas(self.parked.clone());
        if !self.is_closing {
            all.add(&self.rows);
        }
        all
    }

    pub fn attempt_start(&self) -> Position {
        Position(u128::from(self.number) << PART_BITS | u128::from(self.attempt) << PART_ATTEMPT_BITS)
    }

    /// Above all its attempts, and below the positions of any log.
    pub fn opening(&self) -> Span {
        let end = (u128::from(self.number) + 1) << PART_BITS;
        Span::new(Position(end - 1), Position(end))
    }

    pub fn closing(&self) -> Span {
        Span::new(Position::ZERO, self.opening().to)
    }
}

/// What a database has found. The fields are those of `PartReading`.
pub struct ChangedPart {
    pub rows: RowsPart,
    pub parked: BTreeSet<String>,
    pub log_from: Position,
}
