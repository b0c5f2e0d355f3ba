//! How far the erasure of a partition's deleted keys has come. Pure.
//!
//! Invariant: the stage is in no snapshot, so a new owner checks everything again.

use holdfast_model::id::Tip;
use serde::{Deserialize, Serialize};

/// How often an erasure looks whether it can go on.
const POLL_MS: i64 = 250;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// So many of the partition's keys are deleted, and since when that is known here, Unix milliseconds.
    pub keys: usize,
    pub noticed_ms: i64,
    /// A new owner goes through the stages again.
    #[serde(skip)]
    pub stage: ErasureStage,
    pub is_done: bool,
    #[serde(skip)]
    pub polled_ms: i64,
    #[serde(skip)]
    pub hurried_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ErasureStage {
    /// Files are written again, and sinks remove blocks.
    #[default]
    Cleaning,
    /// All that counts is clean since then, Unix milliseconds, when the chunks up to `last` were counted. Waits for a later snapshot, and
    /// then for the removal of replaced files and of chunks.
    Saving { since_ms: i64, last: Tip, is_trimmed: bool },
}

impl Erasure {
    pub fn is_pending(&self) -> bool {
        self.keys > 0 && !self.is_done
    }

    pub fn wake_ms(&self) -> Option<i64> {
        self.is_pending().then(|| self.polled_ms.saturating_add(POLL_MS))
    }

    /// kv has dropped its chunks up to `through` that were made before this time.
    pub fn on_trimmed(&mut self, through: Tip, before_ms: i64) {
        if let ErasureStage::Saving { last, is_trimmed, .. } = &mut self.stage {
            *is_trimmed |= through >= *last && before_ms > self.noticed_ms;
        }
    }
}
