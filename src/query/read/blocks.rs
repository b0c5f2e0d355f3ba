//! Local memory of decoded blocks, and of recent reads with their quality records.
//!
//! Invariant: a decoded block always matches the bytes that it was decoded from. A read keeps its own record, and is
//! stored only if the record covers all of it. Memory is bounded.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use holdfast_model::block::{BlockKey, Day, MetricTableId, StoredBlock};
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::joined_rows::decode_joined;
use holdfast_model::quality::Record;
use holdfast_model::rows::decode_rows;
use holdfast_tiers::cache::sharded_cache::ShardedCache;

use crate::engine::block::Block;
use crate::settings::Settings;

/// Where blocks are read. The versions and contents of different origins are unrelated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BlockOrigin {
    Cache,
    Hot,
    /// It gives rows of many blocks together.
    Cold,
    /// The partition owner's memory. Such blocks have no version; the record says what the owner has counted.
    State,
}

/// The rows of one stored block, or of several small ones.
#[derive(Debug)]
pub struct DecodedBlock {
    pub block: Block,
    /// In memory.
    size: usize,
}

/// A decoded run, and the bytes that it was decoded from.
#[derive(Debug)]
struct KnownRun {
    stored: Vec<Bytes>,
    decoded: Arc<DecodedBlock>,
}

/// Identifies a read: which blocks of which partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReadKey {
    pub table: MetricTableId,
    pub partition: PartitionId,
    pub keys: Option<Vec<Key>>,
    pub days: RangeInclusive<Day>,
}

/// A read that its record covers completely.
#[derive(Debug)]
pub struct RecentRead {
    pub read_at_ms: i64,
    pub record: Arc<Record>,
    pub blocks: Vec<Arc<DecodedBlock>>,
    /// Size of the blocks as stored.
    pub stored_bytes: usize,
}

/// Local memory of blocks.
#[derive(Debug)]
pub struct LocalBlocks {
    /// By the first block of a run, and their number.
    decoded: ShardedCache<(BlockOrigin, BlockKey, usize), Arc<KnownRun>>,
    recent: ShardedCache<ReadKey, Arc<RecentRead>>,
}

/// Approximate size of an entry besides its rows.
const ENTRY_BYTES: usize = 512;
/// Approximate size of a key.
const KEY_BYTES: usize = 64;

/// Up to this size a stored block is decoded together with its neighbours. Alone it would take many times its size, and
/// longer to process than to decode.
const SMALL_BLOCK_BYTES: usize = 16 << 10;
/// Larger runs of several blocks are not kept: one scan of all partitions would evict everything else.
const KEPT_RUN_BYTES: usize = 512 << 10;

/// Splits stored blocks into runs to decode at once: small neighbours of at most `run_bytes` together, others alone.
pub fn runs(
    mut blocks: &[(BlockKey, StoredBlock)],
    run_bytes: usize,
) -> impl Iterator<Item = &[(BlockKey, StoredBlock)]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let is_joined = |(_, block): &&(BlockKey, StoredBlock)| {
            bytes += block.rows.len();
            block.rows.len() <= SMALL_BLOCK_BYTES && bytes <= run_bytes
        };
        let joined = blocks.iter().take_while(is_joined).count();
        let (run, rest) = blocks.split_at_checked(joined.max(1))?;
        blocks = rest;
        Some(run)
    })
}

impl From<RecordBatch> for DecodedBlock {
    fn from(rows: RecordBatch) -> Self {
        let block = Block::from(rows);
        let size = block.size();
        Self { block, size }
    }
}

impl LocalBlocks {
    pub fn new(settings: &Settings) -> Self {
        let half = settings.block_memory.bytes() / 2;
        Self { decoded: ShardedCache::new(half), recent: ShardedCache::new(half) }
    }

    /// The rows of one of the `runs`. It is decoded only if it differs from what was decoded last.
    pub fn decode(
        &self,
        origin: BlockOrigin,
        run: &[(BlockKey, StoredBlock)],
        schema: &SchemaRef,
    ) -> Result<Arc<DecodedBlock>, CodecError> {
        let (place, stored) = ((origin, run[0].0.clone(), run.len()), || run.iter().map(|(_, block)| &block.rows));
        if let Some(known) = self.decoded.get(&place)
            && known.decoded.block.rows.schema_ref() == schema
            && known.stored.iter().zip(stored()).all(|(known, stored)| same_bytes(known, stored))
        {
            return Ok(known.decoded.clone());
        }
        let decoded = Arc::new(DecodedBlock::from(match run {
            [(_, block)] => decode_rows(schema, &block.rows)?,
            _ => decode_joined(schema, stored())?,
        }));
        let bytes: usize = stored().map(|rows| rows.len() + size_of::<Bytes>()).sum();
        if run.len() == 1 || bytes <= KEPT_RUN_BYTES {
            let known = KnownRun { stored: stored().cloned().collect(), decoded: decoded.clone() };
            self.decoded.insert(place, Arc::new(known), decoded.size + bytes + ENTRY_BYTES);
        }
        Ok(decoded)
    }

    pub fn clear(&self) {
        self.decoded.clear();
        self.recent.clear();
    }

    /// An equal read that is not older than `not_before_ms`.
    pub fn recent_read(&self, key: &ReadKey, not_before_ms: i64) -> Option<Arc<RecentRead>> {
        self.recent.get(key).filter(|read| read.read_at_ms >= not_before_ms)
    }

    pub fn remember(&self, key: ReadKey, read: Arc<RecentRead>) {
        let keys = key.keys.as_ref().map_or(0, Vec::len) * KEY_BYTES;
        let rows: usize = read.blocks.iter().map(|block| block.size).sum();
        self.recent.insert(key, read, ENTRY_BYTES + keys + rows);
    }
}

/// Comparing versions is not enough: a sink that lost its last writes may see a version twice.
fn same_bytes(one: &Bytes, two: &Bytes) -> bool {
    (one.as_ptr() == two.as_ptr() && one.len() == two.len()) || one == two
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array};

    use super::*;
    use holdfast_model::id::Tip;
    use holdfast_model::rows::{Compression, encode_rows};

    fn rows(values: &[i64]) -> RecordBatch {
        RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from(values.to_vec())) as ArrayRef)]).expect("a column")
    }

    #[test]
    fn a_run_is_decoded_again_exactly_if_one_of_its_blocks_differs() {
        let (blocks, schema) = (LocalBlocks::new(&Settings::for_tests()), rows(&[]).schema());
        let block = |(key, value): (i64, &i64)| {
            let rows = encode_rows(&rows(&[*value]), Compression::Plain).into();
            (
                BlockKey { table: MetricTableId(1), day: 0, key: Key::int(key) },
                StoredBlock { version: Tip::default(), rows },
            )
        };
        let decode = |values: &[i64]| {
            let run: Vec<_> = (0..).zip(values).map(block).collect();
            blocks.decode(BlockOrigin::Cache, &run, &schema).expect("whole blocks")
        };
        assert!(Arc::ptr_eq(&decode(&[1, 2, 3]), &decode(&[1, 2, 3])));
        for values in [&[1, 2, 4][..], &[1, 2], &[1], &[1, 2, 4, 5]] {
            assert_eq!(decode(values).block.rows, rows(values));
        }
    }
}
