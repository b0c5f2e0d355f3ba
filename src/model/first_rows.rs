//! The masters' proof that a partition has had rows. Captured ones need none: their source's checkpoint shows what is missing.
//!
//! Invariant: an owner that finds no snapshot states a gap until it has counted these very rows (design I14).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::applied::Applied;
use crate::batch::BatchHeader;
use crate::id::{PartitionId, SourceId};
use crate::position::Span;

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

    /// For a state that is older than its masters' memory, as after an upgrade. Only requests are never empty.
    pub fn of_state(applied: &Applied) -> Option<Self> {
        let (source, progress) = applied.iter().find(|(source, _)| matches!(source, SourceId::Request(_)))?;
        Some(Self { source: source.clone(), span: progress.spans().next()? })
    }
}
