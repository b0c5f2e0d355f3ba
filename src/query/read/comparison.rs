//! Compares the cache's blocks with those of a fallback. Pure.
//!
//! Invariant: blocks are compared only if both sides show the same state of the same owner. So a difference is always a
//! fault, and never a matter of timing.

use std::collections::HashMap;

use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use holdfast_model::block::BlockKey;
use holdfast_model::codec::CodecError;
use holdfast_model::id::Epoch;
use holdfast_model::quality::{Record, state_of};
use holdfast_model::rows::decode_rows;
use holdfast_tiers::SinkRead;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComparisonOutcome {
    /// The cache has not reached the other side's state yet.
    Behind,
    /// The sides come from different owners, or one is incomplete.
    Incomparable,
    /// That many blocks are equal. The others have changed since the other side's state.
    Same(usize),
    Different(BlockKey),
}

/// Compares two reads of the same blocks. `cache` must have been read later.
pub fn compare(cache: &SinkRead, other: &SinkRead, schema: &SchemaRef) -> Result<ComparisonOutcome, CodecError> {
    let (Some(ours), Some(theirs)) = (complete_record(cache), complete_record(other)) else {
        return Ok(ComparisonOutcome::Incomparable);
    };
    let ((epoch, newest), (other_epoch, state)) = (state_of(ours.version), state_of(theirs.version));
    if epoch != other_epoch {
        return Ok(ComparisonOutcome::Incomparable);
    }
    if newest < state {
        return Ok(ComparisonOutcome::Behind);
    }
    let mut blocks: HashMap<&BlockKey, &Bytes> = other.blocks.iter().map(|(key, block)| (key, &block.rows)).collect();
    let mut same = 0;
    for (key, block) in &cache.blocks {
        let rows = blocks.remove(key);
        if state_of(block.version) > (epoch, state) {
            continue;
        }
        // The cache's block has not changed since before the other side's state.
        match rows {
            Some(rows) if are_same(&block.rows, rows, schema)? => same += 1,
            _ => return Ok(ComparisonOutcome::Different(key.clone())),
        }
    }
    // If a block is missing in the cache, it is unknown since when.
    match blocks.into_keys().min() {
        Some(surplus) if newest == state => Ok(ComparisonOutcome::Different(surplus.clone())),
        _ => Ok(ComparisonOutcome::Same(same)),
    }
}

/// A sink may keep blocks of a metric that was dropped and defined again. No query reads them, so they are no difference.
pub fn written_since(mut read: SinkRead, since: Epoch) -> Option<SinkRead> {
    read.blocks.retain(|(_, block)| block.version.epoch >= since);
    (read.record.as_ref()?.version.epoch >= since).then_some(read)
}

fn complete_record(read: &SinkRead) -> Option<&Record> {
    let record = read.record.as_deref().filter(|record| record.is_complete());
    record.filter(|_| read.is_covered() && !read.is_incomplete())
}

/// Equal values may be encoded as different bytes.
fn are_same(one: &Bytes, two: &Bytes, schema: &SchemaRef) -> Result<bool, CodecError> {
    Ok(one == two || decode_rows(schema, one)? == decode_rows(schema, two)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixture::{self, row};
    use holdfast_model::block::StoredBlock;
    use holdfast_model::id::Tip;
    use holdfast_model::quality::EMISSION_BITS;
    use holdfast_model::rows::{Compression, encode_rows};

    /// The version of a state's second emission.
    fn version(epoch: Epoch, state: u64) -> Tip {
        Tip::new(epoch, (state << EMISSION_BITS) + 2)
    }

    /// For each merchant: the number of orders, and the state since which it is valid.
    fn read(epoch: Epoch, state: u64, merchants: &[(i64, i64, u64)]) -> SinkRead {
        let catalog = fixture::catalog();
        let table = catalog.metric_table("gmv_hour").expect("it is defined");
        let block = |(merchant, orders, since): &(i64, i64, u64)| {
            let (key, rows) =
                fixture::blocks(table, &[row(1, *merchant, "a", *orders, 1)]).into_iter().next().expect("one block");
            let rows = encode_rows(&rows, Compression::Plain).into();
            (key, StoredBlock { version: version(epoch, *since), rows })
        };
        let record = Record { version: version(epoch, state), base: Tip::default(), ..fixture::record(1, 0) };
        SinkRead {
            record: Some(Arc::new(record)),
            blocks: merchants.iter().map(block).collect(),
            ..SinkRead::default()
        }
    }

    fn compared(cache: &SinkRead, other: &SinkRead) -> ComparisonOutcome {
        let catalog = fixture::catalog();
        let schema = &catalog.metric_table("gmv_hour").expect("it is defined").schema;
        compare(cache, other, schema).expect("whole rows")
    }

    #[test]
    fn blocks_are_compared_if_both_sides_show_the_same_state() {
        let cache = read(1, 9, &[(1, 10, 3), (2, 20, 8)]);
        assert_eq!(
            compared(&cache, &read(1, 5, &[(1, 10, 4), (2, 19, 4)])),
            ComparisonOutcome::Same(1),
            "merchant 2 has changed"
        );
        assert_eq!(compared(&cache, &read(1, 9, &[(1, 10, 3), (2, 20, 8)])), ComparisonOutcome::Same(2));
        assert_eq!(compared(&cache, &read(1, 10, &[])), ComparisonOutcome::Behind);
        assert_eq!(compared(&cache, &read(2, 9, &[])), ComparisonOutcome::Incomparable, "another owner's");
        assert_eq!(compared(&cache, &SinkRead::default()), ComparisonOutcome::Incomparable);
        let incomplete = SinkRead { absent: (1..=2).into(), ..read(1, 9, &[]) };
        assert_eq!(compared(&cache, &incomplete), ComparisonOutcome::Incomparable);
    }

    #[test]
    fn blocks_from_before_a_metric_was_defined_again_are_no_difference() {
        let mut cache = read(3, 1, &[(1, 10, 1), (2, 20, 1)]);
        cache.blocks[1].1.version = version(1, 50);
        let cache = written_since(cache, 3).expect("its owner has the metric");
        assert_eq!(compared(&cache, &read(3, 1, &[(1, 10, 1)])), ComparisonOutcome::Same(1));
        assert!(written_since(cache, 4).is_none());
    }

    #[test]
    fn different_missing_and_surplus_rows_are_differences() {
        let cache = read(1, 9, &[(1, 10, 3), (2, 20, 8)]);
        let named = |outcome| match outcome {
            ComparisonOutcome::Different(key) => key.key,
            other => panic!("{other:?}"),
        };
        let key = holdfast_model::id::Key::int;
        assert_eq!(named(compared(&cache, &read(1, 5, &[(1, 11, 4), (2, 20, 4)]))), key(1));
        assert_eq!(named(compared(&cache, &read(1, 8, &[(1, 10, 3)]))), key(2));
        let mut inherited = read(2, 1, &[(1, 10, 1)]);
        inherited.blocks[0].1.version = version(1, 50);
        assert_eq!(named(compared(&inherited, &read(2, 1, &[(1, 11, 1)]))), key(1), "an owner before wrote it");
        assert_eq!(named(compared(&cache, &read(1, 9, &[(1, 10, 3), (2, 20, 8), (3, 1, 1)]))), key(3));
        let gone = read(1, 8, &[(1, 10, 3), (2, 20, 8), (3, 1, 1)]);
        assert_eq!(compared(&cache, &gone), ComparisonOutcome::Same(2), "merchant 3 may have gone since");
    }
}
