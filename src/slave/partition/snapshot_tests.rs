use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_model::arrival::with_arrival;
use holdfast_model::batch::BatchTime;
use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::gap_note::{GapNote, GapReason};
use holdfast_model::id::Key;
use holdfast_model::id::SourceId;
use holdfast_model::position::{Position, Span};
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;

use super::*;
use crate::closed_days::state_file::StateFile;
use crate::file_names::FileNames;
use crate::files::run::Run;
use crate::fold::ChangedBlock;
use crate::key_index::UpsertBatch;
use crate::sample::{self, Change};
use crate::state::{OffsetCoverage, ReplayContext};

/// Snapshots as they were written in December 2026, in hexadecimal digits: a complete state, a withheld one, a complete one with a
/// checkpoint of hot, one with cold's, too (put together from the one before), one with its rows, one with the latest rows of keys, and three with closed days: without
/// a number, with one, and compressed.
const SAMPLES: &str = include_str!("snapshot_samples.txt");

fn source() -> SourceId {
    SourceId::Stream { name: "shop/orders".into(), incarnation: 3 }
}

/// A state with something in every field.
fn state() -> (ChunkPosition, Watermarks, AggregateState) {
    let catalog = sample::catalog();
    let (mut aggregates, mut watermarks) = (AggregateState::new(&catalog), Watermarks::new(&catalog));
    let changes = [Change::simple(1, 250), Change { channel: 4, cents: None, ..Change::simple(2, 0) }];
    let request = SourceId::push("orders", 9);
    for (source, before) in [(source(), 40), (request, 0)] {
        let batch = sample::batch(&catalog, &source, before, &changes);
        aggregates
            .count(
                &catalog,
                (&batch, None),
                ReplayContext {
                    is_inherited: false,
                    at_ms: 1_700_000_000_500,
                    is_replay: false,
                    is_counted: false,
                    offsets: OffsetCoverage::None,
                },
            )
            .expect("it is sound");
        watermarks.counted(&source, 1_700_000_000_400);
    }
    let (span, hours) = (Span::new(Position(42), Position(50)), Some((472_222, 472_223)));
    let reason = GapReason::Shed(BatchTime::watermark(5));
    let shed = GapNote { source: source(), span, table: "orders".into(), hours, changes: Some(8), reason };
    aggregates.ledger.note(shed, 9, &aggregates.applied);
    (ChunkPosition { last: Tip::new(5, 7), highest_counted: Tip::new(6, 1) }, watermarks, aggregates)
}

fn rows(aggregates: &mut AggregateState) -> Vec<(BlockKey, Option<Bytes>)> {
    let mut names: Vec<BlockKey> = aggregates.fold.blocks().collect();
    names.sort_unstable();
    let rows = aggregates.fold.encode(&names);
    names.into_iter().zip(rows).collect()
}

/// Some rows replaced others.
fn upserts() -> KeyIndex {
    let (catalog, mut upserts) = (sample::catalog(), KeyIndex::default());
    let mut batch = sample::batch(&catalog, &source(), 0, &[Change::simple(1, 250), Change::simple(2, 99)]);
    batch.body = with_arrival(batch.body.into(), Some(1_700_000_000_000_000_000));
    upserts.apply(UpsertBatch::new(&catalog.tables()[0], &batch).expect("it is sound"));
    upserts
}

/// A day of one metric table has left memory.
fn closed_days(aggregates: &AggregateState) -> ClosedDays {
    let (catalog, mut closed) = (sample::catalog(), ClosedDays::default());
    let places: BTreeSet<_> = aggregates.fold.blocks().map(|name| (name.table, (name.day, name.key))).collect();
    let table = places.first().expect("there are blocks").0;
    let places: Vec<_> = places.into_iter().filter(|(id, _)| *id == table).map(|(_, place)| place).collect();
    let states = aggregates.fold.states_of(table, &places).expect("it is defined");
    let names = (&*catalog, &mut FileNames::new(5));
    let jobs = closed.jobs(0, Some(states.clone()), names, &Arc::default());
    let (file, _) = StateFile::encode("gmv_hour/5-1-0.states".into(), &states).expect("it has blocks");
    let run = Run { files: vec![Arc::new(file)], deleted_keys: 0 };
    closed.on_made(0, &jobs[0].name, Ok(run), Backoff { first: Millis(1), most: Millis(1) });
    let name = BlockKey { table, day: places[0].0, key: places[0].1.clone() };
    assert!(!closed.changed(&ChangedBlock { rows: None, name, is_new: true, is_empty: false }, true), "it is late");
    closed
}

#[test]
fn i4_snapshots_of_earlier_releases_are_read() {
    let dirty = [BlockKey { table: MetricTableId(7), day: 20_000, key: Key::int(3) }].into();
    let checkpoint = SinkCheckpoint {
        tip: Tip::new(5, 9),
        base: Tip::new(4, 1),
        dirty,
        anew: Vec::new(),
        omitted: Default::default(),
    };
    let before =
        [Ok(SinkCheckpoints::default()), Err("its beginning".to_owned()), Ok([Some(checkpoint.clone()), None, None])];
    let with_cold = Ok([Some(checkpoint.clone()), None, Some(checkpoint)]);
    let older = before.into_iter().chain([with_cold.clone(), with_cold.clone()]);
    let older = older.map(|checkpoints| (checkpoints, KeyIndex::default(), ClosedDays::default()));
    let with_upserts = (with_cold.clone(), upserts(), ClosedDays::default());
    let with_closed = (0..3).map(|_| (with_cold.clone(), upserts(), closed_days(&state().2)));
    let all: Vec<_> = older.chain([with_upserts]).chain(with_closed).collect();
    assert_eq!(SAMPLES.lines().count(), all.len());
    for (sample, (checkpoints, upserts, closed)) in SAMPLES.lines().zip(all) {
        let (position, watermarks, mut aggregates) = state();
        (aggregates.key_index, aggregates.closed) = (upserts, closed);
        let now = encode(&sample::catalog(), (3, position), checkpoints.clone(), &watermarks, &aggregates);
        assert_eq!(number(&now), if checkpoints.is_ok() { 3 } else { u64::MAX });
        let digits: String = now.iter().map(|byte| format!("{byte:02x}")).collect();
        let digit = |at: usize| u8::from_str_radix(&sample[at..at + 2], 16).expect("two digits");
        let bytes: Vec<u8> = (0..sample.len()).step_by(2).map(digit).collect();
        let found = decode(&sample::catalog(), &bytes);
        let Ok((found_position, found_checkpoints, found_watermarks, mut found)) = found else {
            panic!("clusters could not go on after an update: {:?}; as it is written now: {digits}", found.err())
        };
        assert_eq!((found_position, found_checkpoints, found_watermarks), (position, checkpoints, watermarks));
        assert_eq!(
            (&found.applied, &found.ledger, &found.tables),
            (&aggregates.applied, &aggregates.ledger, &aggregates.tables)
        );
        let latest_rows = |state: &AggregateState| codec::encode(&state.key_index.snapshot(&sample::catalog()).0);
        assert_eq!(latest_rows(&found), latest_rows(&aggregates));
        // Not the sizes of its files: today's are smaller.
        let closed = |it: &ClosedDays| {
            let files =
                it.files().filter_map(|name| it.file(name)).map(|file| (file.name.clone(), file.table, file.days()));
            (Vec::from_iter(files), it.late().clone(), codec::encode(&it.snapshot()).len())
        };
        assert_eq!(closed(&found.closed), closed(&aggregates.closed));
        assert_eq!(rows(&mut found), rows(&mut aggregates));
    }
}

#[test]
fn a_snapshot_has_the_form_of_its_cluster_version_and_tells_that_to_the_next_owner() {
    for (version, stored_form) in [(ClusterVersion::POSITIONAL, 15), (ClusterVersion::SECTIONS, 16)] {
        let (position, watermarks, mut state) = state();
        state.cluster_version = version;
        let bytes = encode(&sample::catalog(), (1, position), Ok(SinkCheckpoints::default()), &watermarks, &state);
        let (.., read) = decode(&sample::catalog(), &bytes).expect("it is whole");
        assert_eq!((form(&bytes), read.cluster_version, read.rows), (stored_form, version, state.rows));
    }
}
