//! Reads a partition's blocks as of a commit: from its owner's memory, or from cold with the owner's changes.
//!
//! Invariant: no other query gets such a read, since it may be older than what the sinks have.

use std::sync::Arc;

use holdfast_model::commit::Commit;
use holdfast_model::quality::Record;
use holdfast_tiers::{SinkQuery, SinkRead, TierError};
use tracing::debug;

use super::blocks::ReadKey;
use super::cold_reading::ColdAnswer;
use super::reader_service::BlockReader;
use super::reading::{PartitionRead, ReadBlocks, ReadRequirement};
use crate::quality::{PartitionEvidence, ServedBy};

impl BlockReader {
    /// `None`: the owner or cold cannot give the blocks.
    pub async fn read_at(&self, key: &ReadKey, requirement: ReadRequirement, commit: Commit) -> Option<PartitionRead> {
        let (owners, partition) = (self.owners.at(commit), key.partition);
        let query = || SinkQuery { table: key.table, keys: key.keys.clone(), days: key.days.clone() };
        let log = |error: &TierError| debug!(%partition, %error, "cannot read at a commit");
        let from_state = async { of_state(key, owners.read(partition, query(), None).await.inspect_err(log).ok()?) };
        let from_cold = async {
            let owners = (owners.clone(), self.settings.state_deadline);
            let cold = self.read_cold(owners, partition, query(), requirement.columns).await;
            of_current_cold(key, requirement, cold.inspect_err(log).ok()?)
        };
        if requirement.is_broad { first_of(from_cold, from_state).await } else { first_of(from_state, from_cold).await }
    }
}

/// `state`: all blocks, from the owner.
pub(super) fn of_state(key: &ReadKey, state: SinkRead) -> Option<PartitionRead> {
    Some(read(key, ServedBy::State, state.record?, ReadBlocks::Cold { rows: Vec::new(), newer: state.blocks }))
}

/// `None`: it lacks the owner's changes, or what is required.
pub(super) fn of_current_cold(key: &ReadKey, requirement: ReadRequirement, cold: ColdAnswer) -> Option<PartitionRead> {
    if !cold.is_current || !requirement.is_shown_by(&cold.record) {
        return None;
    }
    let rows = if cold.written_by < requirement.since { Vec::new() } else { cold.rows };
    Some(read(key, ServedBy::Cold, cold.record, ReadBlocks::Cold { rows, newer: cold.newer }))
}

async fn first_of<T>(first: impl Future<Output = Option<T>>, second: impl Future<Output = Option<T>>) -> Option<T> {
    match first.await {
        None => second.await,
        found => found,
    }
}

fn read(key: &ReadKey, served_by: ServedBy, record: Arc<Record>, blocks: ReadBlocks) -> PartitionRead {
    let (partition, served_by, record) = (key.partition, Some(served_by), Some(record));
    PartitionRead {
        key: key.clone(),
        evidence: PartitionEvidence { partition, served_by, record, caveat: None },
        blocks,
    }
}
