//! Reads what a stream has published in some spans back from mq, with the opposite weights.
//!
//! Invariant: it gives exactly the rows that count, or fails. It waits for batches that are on their way, but not for long.

use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::future::try_join_all;
use holdfast_model::id::PartitionId;
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;
use holdfast_tiers::mq::Offset;

use super::by_difference_service::COUNTING_WAIT;
use super::parts_service::{CaptureParts, tier_failure};
use super::retraction_service::partitions;
use crate::blocking_error::{SnapshotFailure, WorkError};
use crate::compare::later_changes::LaterChanges;

const POLL: Duration = Duration::from_millis(20);
/// Kafka takes half a second to go back to an offset, for one partition or for many.
const PARTITIONS_AT_ONCE: usize = 16;

pub struct MqUndo<'a> {
    parts: &'a CaptureParts,
    table: &'a Table,
    unfinished: Vec<PartitionUndo>,
}

struct PartitionUndo {
    partition: PartitionId,
    offset: Offset,
    wanted: LaterChanges,
    /// At mq's end.
    waited: Duration,
}

impl<'a> MqUndo<'a> {
    /// `mq_from`: by partition, an offset before which mq has none of the wanted changes.
    pub fn new(
        parts: &'a CaptureParts,
        table: &'a Table,
        mq_from: &[Offset],
        wanted: impl Fn(PartitionId) -> LaterChanges,
    ) -> Self {
        let undo = |(partition, &offset)| PartitionUndo {
            partition,
            offset,
            wanted: wanted(partition),
            waited: Duration::ZERO,
        };
        Self { parts, table, unfinished: partitions(parts).zip(mq_from).map(undo).collect() }
    }

    /// The next rows of some partitions, with weights and positions. `None`: there are no more.
    pub async fn next_rows(&mut self) -> Result<Option<Vec<(PartitionId, RecordBatch)>>, SnapshotFailure> {
        self.unfinished.retain(|undo| !undo.wanted.is_complete());
        if self.unfinished.is_empty() {
            return Ok(None);
        }
        let some = self.unfinished.iter_mut().take(PARTITIONS_AT_ONCE);
        let read = try_join_all(some.map(|undo| undo.next_rows(self.parts, self.table))).await?;
        Ok(Some(self.unfinished.iter().zip(read).filter_map(|(undo, rows)| Some((undo.partition, rows?))).collect()))
    }
}

impl PartitionUndo {
    async fn next_rows(&mut self, parts: &CaptureParts, table: &Table) -> Result<Option<RecordBatch>, SnapshotFailure> {
        let partition = self.partition;
        let most_bytes = parts.settings.read_bytes.bytes().div_ceil(PARTITIONS_AT_ONCE);
        while !self.wanted.is_complete() {
            let read = parts.mq.read(partition, self.offset, most_bytes).await.map_err(tier_failure)?;
            if !(read.low..=read.end).contains(&self.offset) || self.waited > COUNTING_WAIT {
                let reason =
                    format!("mq lacks changes of partition {partition}; [gate] mq_keep sets how long it keeps them");
                return Err(SnapshotFailure::LostProgress(reason));
            }
            let Some((last, _)) = read.batches.last() else {
                tokio::time::sleep(POLL).await;
                self.waited += POLL;
                continue;
            };
            self.offset = last + 1;
            let undone = read.batches.iter().filter_map(|(_, batch)| self.wanted.undo(table, batch).transpose());
            let undone = undone.collect::<Result<Vec<_>, _>>().map_err(|error| WorkError::Failed(error.to_string()))?;
            if !undone.is_empty() {
                // The log's batches are small, and each costs more than its rows.
                let all = concat_batches(&body_schema(table, true, true), &undone);
                return Ok(Some(all.map_err(|error| WorkError::Failed(error.to_string()))?));
            }
        }
        Ok(None)
    }
}
