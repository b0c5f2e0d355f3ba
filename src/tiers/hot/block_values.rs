//! Blocks as values of the embedded store. Pure.
//!
//! A value is an encoded block, or `COMPRESSED` and a zstd frame of one. Large writes are compressed: they would fill the memtable, and
//! sled writes each byte many times. Small ones are left to the log, which finds their likeness to earlier versions.
//!
//! Invariant: the block's own checksum covers both forms.

use bytes::Bytes;
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::codec::CodecError;
use zstd::bulk::Compressor;

/// No version of a block's format.
const COMPRESSED: u8 = b'z';
const LARGE_WRITE_BYTES: usize = 128 << 10;
/// Smaller blocks have too little that repeats.
const LARGE_BLOCK_BYTES: usize = 2 << 10;
/// Without Huffman tables, which cost too much for a few kilobytes.
const LEVEL: i32 = -1;

/// The values of one write, in its order.
pub fn encode(blocks: &[(BlockKey, StoredBlock)]) -> impl Iterator<Item = Vec<u8>> {
    let is_large = blocks.iter().map(|(_, block)| block.rows.len()).sum::<usize>() >= LARGE_WRITE_BYTES;
    let mut compressor = is_large.then(|| Compressor::new(LEVEL).expect("it only allocates"));
    blocks.iter().map(move |(_, block)| {
        let plain = block.encode();
        let Some(compressor) = compressor.as_mut().filter(|_| plain.len() >= LARGE_BLOCK_BYTES) else { return plain };
        let frame = compressor.compress(&plain).expect("compressing in memory does not fail");
        [&[COMPRESSED], frame.as_slice()].concat()
    })
}

pub fn decode(value: &Bytes) -> Result<StoredBlock, CodecError> {
    let Some(frame) = value.strip_prefix(&[COMPRESSED]) else { return StoredBlock::decode(value) };
    let plain = zstd::decode_all(frame).map_err(|error| CodecError::malformed("block", error))?;
    // Caches count the length, not the capacity.
    StoredBlock::decode(&plain.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::block::MetricTableId;
    use holdfast_model::id::{Key, Tip};

    #[test]
    fn only_large_writes_are_compressed_and_damage_never_gives_another_block() {
        let block = StoredBlock { version: Tip::new(1, 2), rows: (0..10_000).map(|at| (at / 500) as u8).collect() };
        let blocks = vec![(BlockKey { table: MetricTableId(1), day: 0, key: Key::int(1) }, block.clone()); 20];
        assert_eq!(encode(&blocks[..2]).next(), Some(block.encode()));
        let value = encode(&blocks).last().unwrap();
        assert!(value.len() < 1_000);
        for at in 0..value.len() {
            let mut damaged = value.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged.into()).ok().is_none_or(|found| found == block));
        }
        assert_eq!(decode(&value.into()), Ok(block));
    }
}
