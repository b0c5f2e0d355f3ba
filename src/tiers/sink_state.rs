//! A partition's state in a sink, and the rule by which a write changes it. Pure.
//!
//! Invariant: only a write that names the current tip moves it. What is announced only grows, except for sources that the
//! owner has forgotten.

use std::sync::Arc;

use holdfast_model::applied::{Applied, AppliedDelta, Progress};
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::quality::Record;
use serde::{Deserialize, Serialize};

use crate::{SinkHead, SinkWrite, TierError, check_chain};

/// What a sink's adapter keeps of a partition beside its blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkState {
    pub tip: Tip,
    pub announced: Applied,
    pub record: Option<Arc<Record>>,
}

impl SinkState {
    /// Checks a write before anything is changed.
    pub fn check(&self, tier: &'static str, write: &SinkWrite) -> Result<(), TierError> {
        let beside_record = write.record.is_some() || write.remove.is_empty();
        assert!(beside_record, "blocks are removed beside a record only: readers must not see them vanish earlier");
        check_chain(tier, self.tip, write.expect, write.tip)
    }

    /// To be called before any block is written, with the changes that the blocks may contain. Gives the merged progress of
    /// these sources.
    pub fn announce(&mut self, announce: &[(SourceId, Progress)]) -> AppliedDelta {
        self.announced.merge_delta(announce);
        self.announced.delta(announce.iter().map(|(source, _)| source))
    }

    /// To be called after the blocks were written.
    pub fn accept(&mut self, tip: Tip, record: Option<Record>, forget: &[SourceId]) {
        self.tip = tip;
        self.announced.forget(forget);
        if let Some(record) = record {
            self.record = Some(Arc::new(record));
        }
    }

    /// As `Sink::renew`.
    pub fn renew(&mut self, tip: Tip, as_of_ms: i64) -> bool {
        let Some(record) = self.record.as_mut().filter(|_| self.tip == tip) else { return false };
        Arc::make_mut(record).as_of_ms = as_of_ms.max(record.as_of_ms);
        true
    }

    pub fn head(&self) -> SinkHead {
        let record = self.record.as_ref().map(|record| (record.version, record.base));
        SinkHead { tip: self.tip, announced: self.announced.clone(), record }
    }
}
