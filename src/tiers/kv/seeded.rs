//! kv as gates use it where it starts empty after each move of the store. An empty partition shows the head of its snapshot copy in
//! cold storage, so its gate replays only the batches since then, and still knows earlier requests.
//!
//! Invariant: a seed is only a hint. Owners race to make copies, so it may cover more than the present owner has counted. That
//! owner then rewinds the head, and the gate replays the rest (design I4).

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::applied::{Applied, NewPart};
use holdfast_model::batch::Chunk;
use holdfast_model::codec;
use holdfast_model::id::{PartitionId, SourceId, Tip};
use holdfast_model::position::Span;

use super::{Append, ChunkRead, Head, Kv, Snapshot};
use crate::cold::Cold;
use crate::mq::Offset;
use crate::{TierError, TierFuture};

const SEED_FILE: &str = "kv.seed";

/// To be called once cold has the copy that has counted this.
pub async fn put_seed(cold: &dyn Cold, partition: PartitionId, applied: &Applied) -> Result<(), TierError> {
    cold.put_file(partition, SEED_FILE.into(), codec::encode(applied).into()).await
}

/// The first offset of mq behind all that is counted.
pub fn next_offset(applied: &Applied) -> Offset {
    applied.get(&SourceId::mq()).map_or(0, |offsets| offsets.top().0 as Offset)
}

/// kv's head, or the seed if kv has none.
pub async fn head(kv: &dyn Kv, cold: &dyn Cold, partition: PartitionId) -> Result<Head, TierError> {
    let head = kv.head(partition).await?;
    if head.tip != Tip::default() {
        return Ok(head);
    }
    // Without a readable seed, all of mq is replayed. That only takes longer.
    let seed = cold.file(partition, SEED_FILE.into()).await?;
    let applied: Applied = seed.and_then(|seed| codec::decode("seed", &seed).ok()).unwrap_or_default();
    // From the first gap on: mq may still have it.
    let offset = applied.get(&SourceId::mq()).map_or(0, |offsets| offsets.high().0 as Offset);
    Ok(Head { offset, applied, ..head })
}

/// Takes these changes out of kv's head. To the gate that looks like lost writes, so it reads them from mq again.
pub async fn rewind(
    kv: &dyn Kv,
    partition: PartitionId,
    missing: &[(SourceId, Span)],
    now_ms: i64,
) -> Result<(), TierError> {
    match rewinding(&kv.head(partition).await?, missing, now_ms) {
        Some(append) => kv.append(partition, append).await,
        None => Ok(()),
    }
}

/// `None`: the head has none of them.
fn rewinding(head: &Head, missing: &[(SourceId, Span)], at_ms: i64) -> Option<Append> {
    let mut removed = Applied::default();
    for (source, span) in missing.iter().filter(|(source, span)| head.applied.admit(source, *span) != NewPart::All) {
        removed.add(source, *span, at_ms);
    }
    let forget: Vec<SourceId> = removed.iter().map(|(source, _)| source.clone()).collect();
    let mut kept = Applied::default();
    for (source, progress) in head.applied.delta(&forget) {
        let parts = progress.spans().flat_map(|span| match removed.admit(&source, span) {
            NewPart::None => Vec::new(),
            NewPart::All => vec![span],
            NewPart::Some(parts) => parts,
        });
        parts.for_each(|part| kept.add(&source, part, progress.seen_ms()));
    }
    // Changes that went to kv directly have reached mq at unknown offsets.
    let first = removed.get(&SourceId::mq()).and_then(|offsets| offsets.spans().next());
    let offset = first.map_or(0, |span| span.from.0 as Offset).min(head.offset);
    // The gate's epoch, so that the gate is not fenced.
    let id = Tip::new(head.tip.epoch, head.tip.number + 1);
    let chunk = Chunk { id, previous: head.tip, at_ms, batches: Vec::new() };
    (!forget.is_empty()).then(|| Append { chunk, offset, applied: kept.delta(&forget), forget })
}

pub struct SeededKv {
    pub kv: Arc<dyn Kv>,
    pub cold: Arc<dyn Cold>,
}

impl Kv for SeededKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        head(&*self.kv, &*self.cold, partition).boxed()
    }

    fn tip(&self, partition: PartitionId) -> TierFuture<'_, Tip> {
        self.kv.tip(partition)
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        self.kv.append(partition, append)
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.kv.chunks(partition, after, max_bytes)
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.kv.put_snapshot(partition, snapshot)
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.kv.snapshot(partition)
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.kv.trim(partition, through, before_ms)
    }

    fn wait_for_recovery(&self, seen: u64) -> BoxFuture<'static, u64> {
        self.kv.wait_for_recovery(seen)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::position::Position;

    use super::*;
    use crate::kv::chunk_chain::ChunkChain;

    fn span(from: u128, to: u128) -> Span {
        Span::new(Position(from), Position(to))
    }

    fn applied(spans: &[(SourceId, Span)]) -> Applied {
        let mut applied = Applied::default();
        spans.iter().for_each(|(source, span)| applied.add(source, *span, 7));
        applied
    }

    fn rewound(missing: &[(SourceId, Span)]) -> Option<(Offset, Applied)> {
        let all = [(SourceId::mq(), span(0, 9)), (orders(), span(0, 90)), (SourceId::Request(1), span(0, 2))];
        let head = Head { tip: Tip::new(3, 4), offset: 9, applied: applied(&all), ..Head::default() };
        let mut chain = ChunkChain::new(head.clone());
        chain.append(rewinding(&head, missing, 8)?).expect("it follows the tip");
        Some((chain.head().offset, chain.head().applied.clone()))
    }

    fn orders() -> SourceId {
        SourceId::push("orders", 1)
    }

    #[test]
    fn a_rewind_takes_only_the_missing_changes_out_of_the_head() {
        let missing = [(SourceId::mq(), span(4, 6)), (orders(), span(40, 60)), (SourceId::Request(1), span(0, 2))];
        let offsets = [span(0, 4), span(6, 9)].map(|span| (SourceId::mq(), span));
        let rows = [span(0, 40), span(60, 90)].map(|span| (orders(), span));
        assert_eq!(rewound(&missing), Some((4, applied(&[offsets, rows].concat()))));
    }

    #[test]
    fn changes_without_an_offset_are_looked_for_in_all_of_mq() {
        assert_eq!(rewound(&[(orders(), span(80, 90))]).map(|(offset, _)| offset), Some(0));
    }

    #[test]
    fn a_head_without_the_missing_changes_is_left_alone() {
        assert_eq!(rewound(&[(SourceId::mq(), span(9, 12)), (SourceId::Request(2), span(0, 1))]), None);
    }
}
