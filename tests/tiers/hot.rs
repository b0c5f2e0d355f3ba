//! The hot tier, beyond the suite of sinks: it keeps everything, also after it is closed and opened.
//!
//! Invariant: see `holdfast::tiers::hot`.

use std::cell::RefCell;
use std::sync::Arc;

use holdfast::model::applied::Applied;
use holdfast::model::id::Tip;
use holdfast::model::quality::Record;
use holdfast::tiers::hot::embedded::EmbeddedHot;
use holdfast::tiers::hot::memory::MemoryHot;
use holdfast::tiers::remote::server::server_service::LocalTiers;
use holdfast::tiers::remote::sink::RemoteSink;
use holdfast::tiers::{Sink, SinkHead, SinkWrite, TierError};
use tempfile::TempDir;

use crate::remote_nodes::{RemoteStoreNodes, in_memory};
use crate::sink::{block, key, read, record, suite};
use crate::{CACHE_BYTES, P0, PARTITIONS, copy_dir, source, span, tip, wait};

fn embedded(dir: &TempDir) -> EmbeddedHot {
    EmbeddedHot::open(dir.path(), PARTITIONS, CACHE_BYTES).unwrap()
}

#[test]
fn the_embedded_hot_tier_passes_the_suite_of_sinks() {
    let dirs = RefCell::new(Vec::new());
    suite(&|| {
        let dir = TempDir::new().unwrap();
        let hot = embedded(&dir);
        dirs.borrow_mut().push(dir);
        Arc::new(hot)
    });
}

#[test]
fn blocks_from_before_a_new_base_leave_the_store() {
    let dir = TempDir::new().unwrap();
    let hot = embedded(&dir);
    let emit = |expect, tip, base, key| {
        let (blocks, record) = (vec![(key, block(tip, 100))], Some(Record { base, ..record(tip) }));
        wait(hot.write(P0, SinkWrite { expect, tip, blocks, record, ..SinkWrite::default() })).unwrap();
        read(&hot, None, 0..=9).blocks.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    emit(Tip::default(), tip(1, 1), tip(1, 1), key(1, 7));
    assert_eq!(emit(tip(1, 1), tip(1, 2), tip(1, 1), key(2, 7)), [key(1, 7), key(2, 7)]);
    assert_eq!(emit(tip(1, 2), tip(1, 3), tip(1, 3), key(3, 7)), [key(3, 7)]);
}

#[test]
fn a_remote_hot_tier_passes_the_suite_of_sinks() {
    let dirs = RefCell::new(Vec::new());
    suite(&|| {
        let dir = TempDir::new().unwrap();
        let hot = Arc::new(embedded(&dir));
        dirs.borrow_mut().push(dir);
        Arc::new(RemoteSink::hot(&RemoteStoreNodes::of(LocalTiers { hot, ..in_memory(PARTITIONS) }).store()))
    });
    suite(&|| Arc::new(RemoteSink::hot(&RemoteStoreNodes::of(in_memory(PARTITIONS)).store())));
}

#[test]
fn the_in_memory_hot_tier_passes_the_suite_of_sinks() {
    suite(&|| Arc::new(MemoryHot::new(PARTITIONS)));
}

/// Writes several emissions, each with an announcement, blocks of two days, and a removal.
fn emit(hot: &dyn Sink, numbers: std::ops::RangeInclusive<u64>) {
    for number in numbers {
        let mut said = Applied::default();
        said.add(&source(), span(0, u128::from(number)), 0);
        let version = tip(1, number);
        wait(hot.write(
            P0,
            SinkWrite {
                expect: if number == 1 { Tip::default() } else { tip(1, number - 1) },
                tip: version,
                announce: said.delta([&source()]),
                forget: vec![],
                blocks: vec![
                    (key(1, number as i64), block(version, 30_000)),
                    (key(number as i32, 0), block(version, 50)),
                ],
                remove: if number > 1 { vec![key(number as i32 - 1, 0)] } else { vec![] },
                record: Some(record(version)),
                ..SinkWrite::default()
            },
        ))
        .unwrap();
    }
}

#[test]
fn everything_is_there_after_reopening_and_after_a_crash() {
    let (dir, crashed) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let hot = embedded(&dir);
    emit(&hot, 1..=30);
    let (head, all) = (wait(hot.head(P0)).unwrap(), read(&hot, None, 0..=99));
    assert_eq!(all.blocks.len(), 31);
    wait(hot.flush()).unwrap();
    copy_dir(dir.path(), crashed.path());
    drop(hot);
    for dir in [&dir, &crashed] {
        let hot = embedded(dir);
        assert_eq!((wait(hot.head(P0)).unwrap(), read(&hot, None, 0..=99)), (head.clone(), all.clone()));
        assert_eq!(read(&hot, Some(&[0, 4]), 0..=99).blocks.len(), 2, "the days are found again");
        assert!(hot.usage().disk_bytes > 0);
    }
}

#[test]
fn i5_lost_writes_are_detected_by_the_next_one() {
    let (dir, older) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let hot = embedded(&dir);
    emit(&hot, 1..=5);
    wait(hot.flush()).unwrap();
    copy_dir(dir.path(), older.path());
    let before = read(&hot, None, 0..=99);
    emit(&hot, 6..=7);
    drop(hot);
    let hot = embedded(&older);
    assert_eq!(read(&hot, None, 0..=99), before);
    is_moved_from(&hot, tip(1, 7), tip(1, 5));

    let hot = MemoryHot::new(PARTITIONS);
    emit(&hot, 1..=5);
    emit(&hot, 6..=7);
    hot.lose_last_writes(P0, 2);
    assert_eq!(read(&hot, None, 0..=99), before);
    is_moved_from(&hot, tip(1, 7), tip(1, 5));
    hot.clear(P0);
    assert_eq!(wait(hot.head(P0)).unwrap(), SinkHead::default());
    hot.set_up(false);
    assert!(wait(hot.head(P0)).unwrap_err().is_retryable());
}

fn is_moved_from(hot: &dyn Sink, expect: Tip, found: Tip) {
    let write = SinkWrite { expect, tip: tip(1, expect.number + 1), ..SinkWrite::default() };
    let error = wait(hot.write(P0, write)).unwrap_err();
    assert_eq!(error, TierError::Moved { tier: "hot", found });
}
