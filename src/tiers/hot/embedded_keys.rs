//! The keys of the embedded hot tier. Pure.
//!
//! Invariant: the byte order of blocks' keys is the order of `BlockKey`.

use holdfast_model::block::{BlockKey, Day, MetricTableId};
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::{Key, PartitionId, SourceId, Tip};

pub fn partition_key(kind: u8, partition: PartitionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.push(kind);
    key.extend_from_slice(&partition.0.to_be_bytes());
    key
}

pub fn source_key(partition: PartitionId, source: &SourceId) -> Vec<u8> {
    let mut key = partition_key(b'a', partition);
    key.extend_from_slice(&codec::to_bytes(source));
    key
}

pub fn day_key(kind: u8, partition: PartitionId, table: MetricTableId, day: Day) -> Vec<u8> {
    let mut key = partition_key(kind, partition);
    key.extend_from_slice(&table.0.to_be_bytes());
    // With the sign flipped, the byte order is the order of days.
    key.extend_from_slice(&(day ^ Day::MIN).to_be_bytes());
    key
}

pub fn block_key(partition: PartitionId, block: &BlockKey) -> Vec<u8> {
    let mut key = day_key(b'b', partition, block.table, block.day);
    key.extend_from_slice(block.key.as_bytes());
    key
}

pub fn read_day_key(key: &[u8]) -> Result<(MetricTableId, Day, &[u8]), CodecError> {
    let truncated = || CodecError::Truncated { what: "block key", len: key.len() };
    let (_, rest) = key.split_first_chunk::<3>().ok_or_else(truncated)?;
    let (table, rest) = rest.split_first_chunk::<8>().ok_or_else(truncated)?;
    let (day, rest) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
    Ok((MetricTableId(u64::from_be_bytes(*table)), Day::from_be_bytes(*day) ^ Day::MIN, rest))
}

pub fn read_block_key(key: &[u8]) -> Result<BlockKey, CodecError> {
    let (table, day, key) = read_day_key(key)?;
    let key = Key::from_bytes(key);
    let key = key.ok_or_else(|| CodecError::malformed("block key", "not a partition key"))?;
    Ok(BlockKey { table, day, key })
}

pub fn patch_key(partition: PartitionId, block: &BlockKey, version: Tip) -> Vec<u8> {
    let mut key = day_key(b'c', partition, block.table, block.day);
    key.extend_from_slice(block.key.as_bytes());
    key.extend([version.epoch, version.number].map(u64::to_be_bytes).as_flattened());
    key
}

pub fn read_patch_key(key: &[u8]) -> Result<(BlockKey, Tip), CodecError> {
    let truncated = || CodecError::Truncated { what: "patch key", len: key.len() };
    let (rest, number) = key.split_last_chunk().ok_or_else(truncated)?;
    let (block, epoch) = rest.split_last_chunk().ok_or_else(truncated)?;
    Ok((read_block_key(block)?, Tip::new(u64::from_be_bytes(*epoch), u64::from_be_bytes(*number))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_are_in_the_order_of_block_keys_and_read_back() {
        let mut keys = Vec::new();
        for table in [0, 1, u64::MAX] {
            for day in [Day::MIN, -1, 0, 1, Day::MAX] {
                for key in [Key::int(-1), Key::int(1), Key::text(""), Key::text("a")] {
                    keys.push(BlockKey { table: MetricTableId(table), day, key });
                }
            }
        }
        keys.sort();
        let stored: Vec<Vec<u8>> = keys.iter().map(|key| block_key(PartitionId(3), key)).collect();
        assert!(stored.is_sorted());
        let back: Vec<BlockKey> = stored.iter().map(|key| read_block_key(key).unwrap()).collect();
        assert_eq!(back, keys);
        assert!(read_block_key(b"b00").is_err());
    }
}
