//! Retracts what was published of an incarnation after a position; `retraction` says how.
//!
//! Invariant: every partition shows a gap from before the first retracted row until `close_gaps`, so that no answer in
//! between counts as exact.

use futures::future::try_join_all;
use holdfast_model::id::PartitionId;
use holdfast_model::position::{FULL_SPAN, Position, Span};
use holdfast_tiers::mq::{MqRead, Offset};

use super::parts_service::{CaptureParts, tier_failure};
use super::publishing_service::BatchPublisher;
use crate::blocking_error::{BlockingError, WorkError};
use crate::checkpoint::retraction::{OPENING_SPAN, Retraction, beyond};
use crate::checkpoint::{Checkpoint, Generations, Stage, retraction_id, source_id};
use crate::interface::PublishedEnd;
use crate::rows::batch_cutter::OutgoingBatch;
use crate::rows::captured_table::CapturedTable;

pub fn partitions(parts: &CaptureParts) -> impl Iterator<Item = PartitionId> + use<> {
    (0..parts.partitions).map(PartitionId)
}

/// By partition: mq's end. Everything published from now on gets this offset or a later one.
pub async fn mq_ends(parts: &CaptureParts) -> Result<Vec<Offset>, WorkError> {
    // No batch is wanted, only the end.
    let reads = partitions(parts).map(|partition| parts.mq.read(partition, Offset::MAX, 0));
    let reads = try_join_all(reads).await.map_err(tier_failure)?;
    Ok(reads.into_iter().map(|read| read.end).collect())
}

/// How far owners have published beyond this checkpoint. mq is searched only briefly.
pub async fn furthest_published(parts: &CaptureParts, checkpoint: &Checkpoint) -> PublishedEnd {
    const MOST_READS: usize = 16;
    let Checkpoint { stage: Stage::Log(log), generations, incarnation, .. } = checkpoint else {
        return PublishedEnd { position: Position::ZERO, is_certain: false };
    };
    let ids: Vec<_> =
        parts.tables.iter().map(|it| source_id(&parts.source.name, it, generations, *incarnation)).collect();
    let mut furthest = log.position;
    let search = async {
        let mut has_seen_all = true;
        for (partition, mut offset) in partitions(parts).zip(log.mq_from.clone()) {
            for reads in 1..=MOST_READS {
                let Ok(read) = parts.mq.read(partition, offset, parts.settings.read_bytes.bytes()).await else {
                    return false;
                };
                has_seen_all &= read.low <= offset;
                let own = read.batches.iter().map(|(_, batch)| &batch.header).filter(|it| ids.contains(&it.source));
                furthest = own.map(|it| it.span.to).filter(|to| *to < Position::LAST).fold(furthest, Position::max);
                offset = read.batches.last().map_or(read.end, |(last, _)| last + 1);
                if offset >= read.end {
                    break;
                }
                has_seen_all &= reads < MOST_READS;
            }
        }
        has_seen_all
    };
    let has_seen_all = tokio::time::timeout(parts.settings.answer.duration(), search).await.unwrap_or(false);
    PublishedEnd { position: furthest, is_certain: has_seen_all && !log.direct_path_used }
}

/// An incarnation of the source's streams.
#[derive(Debug, Clone, Copy)]
pub struct StreamIncarnation<'a> {
    pub generations: &'a Generations,
    pub incarnation: u64,
}

fn retractions_of(parts: &CaptureParts, of: StreamIncarnation<'_>, from: Position) -> Vec<Retraction> {
    let StreamIncarnation { generations, incarnation } = of;
    let retraction = |captured: &CapturedTable| {
        let name = &parts.source.name;
        let source = source_id(name, captured, generations, incarnation);
        let retraction = retraction_id(name, captured, generations, incarnation);
        Retraction::new(captured.table.clone(), source, retraction, from)
    };
    parts.tables.iter().map(retraction).collect()
}

/// Retracts what was counted of the incarnation after `from`. None of that is in mq before the offsets `mq_from`.
pub async fn retract(
    parts: &CaptureParts,
    of: StreamIncarnation<'_>,
    from: Position,
    mq_from: &[Offset],
) -> Result<(), WorkError> {
    // Check before publishing anything: otherwise a gap could open that nothing can close.
    for (partition, offset) in partitions(parts).zip(mq_from) {
        let read = parts.mq.read(partition, *offset, 1).await.map_err(tier_failure)?;
        check_kept(partition, *offset, &read)?;
    }
    let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
    let retractions = retractions_of(parts, of, from);
    // First open the gap, then publish the seal.
    for (span, is_retraction) in [(OPENING_SPAN, true), (beyond(from), false)] {
        publish_everywhere(parts, &mut publisher, &retractions, span, is_retraction).await;
    }
    for (partition, offset) in partitions(parts).zip(mq_from) {
        retract_partition(parts, &mut publisher, retractions_of(parts, of, from), partition, *offset).await?;
    }
    publisher.drain().await;
    Ok(())
}

/// Does mq still have everything from the offset on?
fn check_kept(partition: PartitionId, offset: Offset, read: &MqRead) -> Result<(), BlockingError> {
    // A partition that was deleted and created again ends before the offset.
    if read.low <= offset && offset <= read.end {
        return Ok(());
    }
    let reason = format!("mq has trimmed rows in partition {partition} that have to be taken back");
    let remedy = "[gate] mq_keep sets how long mq keeps rows";
    Err(BlockingError::unreadable(reason, remedy))
}

async fn retract_partition(
    parts: &CaptureParts,
    publisher: &mut BatchPublisher,
    mut retractions: Vec<Retraction>,
    partition: PartitionId,
    mut offset: Offset,
) -> Result<(), WorkError> {
    while !retractions.iter().all(Retraction::is_sealed) {
        let read = parts.mq.read(partition, offset, parts.settings.read_bytes.bytes()).await.map_err(tier_failure)?;
        check_kept(partition, offset, &read)?;
        let next = read.batches.last().map(|(offset, _)| offset + 1);
        // mq acknowledged the seal, so there must be batches up to it.
        offset = next.ok_or_else(|| WorkError::Failed("mq does not return batches that it has acknowledged".into()))?;
        for (_, batch) in &read.batches {
            for (table, retraction) in retractions.iter_mut().enumerate() {
                let damaged =
                    |error| BlockingError::unreadable(format!("{error}"), "the rows in mq cannot be read back");
                for batch in retraction.read(batch).map_err(damaged)? {
                    publisher.publish(OutgoingBatch { table, partition, changes: batch.header.rows, batch }).await;
                }
            }
        }
    }
    Ok(())
}

/// Closes the gaps of these incarnations: mq has the rows that replace theirs.
pub async fn close_gaps(parts: &CaptureParts, generations: &Generations, incarnations: &[u64]) {
    let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
    for incarnation in incarnations {
        let of = StreamIncarnation { generations, incarnation: *incarnation };
        let retractions = retractions_of(parts, of, Position::ZERO);
        publish_everywhere(parts, &mut publisher, &retractions, FULL_SPAN, true).await;
    }
}

/// Publishes an empty batch of each table in every partition, and waits until mq has them.
async fn publish_everywhere(
    parts: &CaptureParts,
    publisher: &mut BatchPublisher,
    retractions: &[Retraction],
    span: Span,
    is_retraction: bool,
) {
    for (table, retraction) in retractions.iter().enumerate() {
        for partition in partitions(parts) {
            // 0: the batch carries no watermark.
            publisher
                .publish(OutgoingBatch {
                    table,
                    partition,
                    batch: retraction.empty(span, is_retraction, 0),
                    changes: 0,
                })
                .await;
        }
    }
    publisher.drain().await;
}
