//! A reading that goes on beside the log, as checkpoints keep it. Pure.
//!
//! Its rows have the positions below the log's, in the table's own stream. Each attempt has a block of those, and seals all earlier blocks.
//!
//! Invariant: a checkpoint has an attempt before that publishes anything, and has `Closing` before the gap closes. So a former owner
//! can neither add rows nor close the gap.

use holdfast_model::position::Position;
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};

use super::TableGeneration;
use super::retraction::OPENING_SPAN;
use crate::chunks::key_bound::KeyBound;

const ATTEMPT_BITS: u32 = 48;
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
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingStage {
    /// The table began from scratch, and gets all rows.
    Publishing(ChunkProgress),
    /// It gets those that differ. Each attempt compares all.
    Comparing {
        replaced: TableGeneration,
        log_from: Position,
        /// The log's changes before `log_from` count, too, as far as the new definitions can decode them.
        keeps_early_changes: bool,
    },
    Closing,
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
        Self { rules, began_ms, attempt: 0, published_to: OPENING_SPAN.to, stage, is_filling: false }
    }

    /// The present attempt's positions follow this one.
    pub fn attempt_start(&self) -> Position {
        Position(OPENING_SPAN.to.0 + (u128::from(self.attempt) << ATTEMPT_BITS))
    }
}
