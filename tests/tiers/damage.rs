//! The embedded tiers go on behind values that a damaged file has lost, and refuse a folder that is not theirs.
//!
//! Invariant: every batch and chunk that can be read is the one that was written, and a reader learns of those that cannot.

use std::fs;
use std::path::{Path, PathBuf};

use holdfast::model::batch::Chunk;
use holdfast::model::id::{SourceId, Tip};
use holdfast::tiers::TierError;
use holdfast::tiers::kv::embedded::EmbeddedKv;
use holdfast::tiers::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::embedded::EmbeddedMq;
use tempfile::TempDir;

use crate::{P0, PARTITIONS, batch, wait};

fn first_file(dir: &Path) -> PathBuf {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).min().unwrap()
}

/// As a loss of power left it when a full file was not synced to its end.
fn cut_to_half(file: &Path) {
    let bytes = fs::read(file).unwrap();
    fs::write(file, &bytes[..bytes.len() / 2 - 100]).unwrap();
}

/// Each start begins a value file.
fn publish(dir: &Path, numbers: std::ops::Range<u64>) {
    let mq = EmbeddedMq::open(dir, PARTITIONS, 0).unwrap();
    numbers.for_each(|number| drop(mq.publish(P0, batch(number, 5_000))));
    wait(mq.flush()).unwrap();
}

#[test]
fn i2_lost_batches_look_trimmed_and_those_behind_them_are_read() {
    let dir = TempDir::new().unwrap();
    publish(dir.path(), 0..10);
    publish(dir.path(), 10..20);
    cut_to_half(&first_file(&dir.path().join("values")));
    let mq = EmbeddedMq::open(dir.path(), PARTITIONS, 0).unwrap();
    for (from, low, offsets) in [(0, 0, 0..4), (4, 10, 10..20), (9, 10, 10..20), (12, 0, 12..20)] {
        let read = wait(mq.read(P0, from, usize::MAX)).unwrap();
        assert_eq!((read.low, read.end), (low, 20));
        assert_eq!(read.batches, offsets.map(|offset| (offset, batch(offset, 5_000))).collect::<Vec<_>>());
    }
}

#[test]
fn i2_the_offsets_of_lost_last_batches_are_not_used_again_and_a_batch_behind_them_shows_the_gap() {
    let dir = TempDir::new().unwrap();
    publish(dir.path(), 0..10);
    cut_to_half(&first_file(&dir.path().join("values")));
    let mq = EmbeddedMq::open(dir.path(), PARTITIONS, 0).unwrap();
    assert!(matches!(wait(mq.read(P0, 4, 0)), Err(TierError::Busy { .. })));
    wait(mq.wait_for_offset(P0, 10)).unwrap();
    let read = wait(mq.read(P0, 4, usize::MAX)).unwrap();
    let [(10, behind)] = &read.batches[..] else { panic!("{read:?}") };
    assert_eq!((read.low, &behind.header.source, behind.header.span.from.0), (10, &SourceId::mq(), 10));
}

fn append(number: u64, bytes: usize) -> Append {
    let previous = if number == 1 { Tip::default() } else { Tip::new(1, number - 1) };
    let chunk = Chunk { id: Tip::new(1, number), previous, at_ms: 0, batches: vec![batch(number, bytes)] };
    Append { chunk, offset: number, applied: Vec::new(), forget: Vec::new() }
}

#[test]
fn i4_a_partition_of_kv_that_has_lost_chunks_or_links_begins_anew_and_keeps_its_snapshot() {
    // Large chunks are records of their own. Small ones and links are in packs, which a start makes.
    for bytes in [5_000, 50] {
        let dir = TempDir::new().unwrap();
        let open = || EmbeddedKv::open(dir.path(), PARTITIONS, 0).unwrap();
        let (kv, snapshot) = (open(), Snapshot { epoch: 3, state: "state".into() });
        (1..=10).for_each(|number| wait(kv.append(P0, append(number, bytes))).unwrap());
        wait(kv.put_snapshot(P0, snapshot.clone())).unwrap();
        drop(kv);
        drop(open());
        cut_to_half(&first_file(&dir.path().join("values")));
        let (kv, mut after) = (open(), Tip::default());
        while let ChunkRead::Next(chunks) = wait(kv.chunks(P0, after, 0)).unwrap()
            && let Some(chunk) = chunks.last()
        {
            assert_eq!(*chunk, append(after.number + 1, bytes).chunk);
            after = chunk.id;
        }
        assert_eq!(wait(kv.head(P0)).unwrap(), Head::default());
        wait(kv.append(P0, append(1, bytes))).unwrap();
        drop(kv);
        let kv = open();
        assert_eq!(wait(kv.chunks(P0, Tip::default(), usize::MAX)), Ok(ChunkRead::Next(vec![append(1, bytes).chunk])));
        assert_eq!(wait(kv.snapshot(P0)), Ok(Some(snapshot)));
    }
}

#[test]
fn a_snapshot_with_a_damaged_epoch_is_named_and_fences_nobody() {
    let dir = TempDir::new().unwrap();
    let snapshot = Snapshot { epoch: 3, state: "state".into() };
    wait(EmbeddedKv::open(dir.path(), PARTITIONS, 0).unwrap().put_snapshot(P0, snapshot.clone())).unwrap();
    let file = first_file(&dir.path().join("large"));
    let mut bytes = fs::read(&file).unwrap();
    bytes[5] ^= 1;
    fs::write(&file, bytes).unwrap();
    let kv = EmbeddedKv::open(dir.path(), PARTITIONS, 0).unwrap();
    let error = wait(kv.snapshot(P0)).unwrap_err();
    assert!(matches!(&error, TierError::Damaged { place, .. } if Path::new(place) == file), "{error}");
    wait(kv.put_snapshot(P0, snapshot)).unwrap();
}

#[test]
fn a_store_with_other_partitions_is_refused() {
    let dir = TempDir::new().unwrap();
    drop(EmbeddedKv::open(dir.path(), 4, 0).unwrap());
    let error = EmbeddedKv::open(dir.path(), 8, 0).unwrap_err();
    assert!(matches!(error, TierError::Damaged { .. }) && !error.is_retryable());
    assert!(error.to_string().contains("created with 4 partitions"), "{error}");
}

#[test]
fn an_unusable_folder_is_an_error_that_names_it() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("taken");
    fs::write(&file, "").unwrap();
    let error = EmbeddedKv::open(&file, 4, 0).unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("taken"), "{error}");
}
