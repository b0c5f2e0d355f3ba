use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::Key;
use holdfast_model::patch::RowChanges;
use holdfast_model::position::{Position, Span};
use holdfast_model::quality::Unavailable;
use holdfast_model::rows::{Compression, encode_rows};
use holdfast_model::window::Calendar;
use holdfast_tiers::SinkHead;

use super::*;

fn source() -> SourceId {
    SourceId::push("orders", 1)
}

fn applied(to: u128) -> Applied {
    let mut applied = Applied::default();
    applied.add(&source(), Span::new(Position(0), Position(to)), 0);
    applied
}

fn state(applied: Applied) -> AggregateState {
    let catalog = Catalog::new(&[], &[], Calendar::utc()).expect("an empty one");
    AggregateState { applied, keys_pruned_ms: 0, ..AggregateState::new(&catalog) }
}

fn key(day: i32) -> BlockKey {
    BlockKey { table: MetricTableId(1), day, key: Key::int(7) }
}

fn quality(as_of_ms: i64) -> QualityStatement {
    QualityStatement { as_of_ms, ..QualityStatement::default() }
}

/// Blocks of a thousand bytes; two fit into a write.
fn rows(days: std::ops::Range<i32>) -> HashMap<BlockKey, Option<Bytes>> {
    days.map(|day| (key(day), Some(Bytes::from(vec![0; 1_000])))).collect()
}

struct Owner {
    emission: SinkWriter,
    settings: Settings,
    state: AggregateState,
    is_withheld: bool,
    blocks: HashMap<BlockKey, Option<Bytes>>,
    has_closed: bool,
}

impl Owner {
    fn new(epoch: Epoch, to: u128, days: std::ops::Range<i32>) -> Self {
        let settings = Settings::for_tests();
        Self {
            emission: SinkWriter::new(epoch, settings.emit_interval, &settings),
            settings,
            state: state(applied(to)),
            is_withheld: false,
            blocks: rows(days),
            has_closed: false,
        }
    }

    fn read_head(&mut self, now_ms: i64, answer: Result<SinkHead, TierError>) {
        let blocks = self.blocks.keys().cloned().collect();
        self.emission.reading_head();
        self.emission.on_sink_head(
            now_ms,
            answer,
            OwnerState { state: &self.state, blocks, is_withheld: self.is_withheld },
        );
    }

    fn begin(&mut self, now_ms: i64) -> SinkWrite {
        let quality = quality(now_ms);
        assert!(self.emission.should_write(now_ms, &quality, false));
        let input = EmissionInput {
            are_joined: false,
            applied: &self.state.applied,
            quality: &quality,
            blocks_version: 0,
            blocks: Some(&self.blocks),
            has_closed: self.has_closed,
        };
        self.emission.begin(now_ms, input, &self.settings)
    }

    fn written(&mut self, now_ms: i64, result: Result<(), TierError>) -> WriteOutcome {
        self.emission.on_written(now_ms, result, &self.settings, CpuShare::default())
    }

    /// Completes an emission; gives its writes.
    fn emit(&mut self, now_ms: i64) -> Vec<SinkWrite> {
        let mut writes = vec![self.begin(now_ms)];
        while let WriteOutcome::Write(write) = self.written(now_ms, Ok(())) {
            writes.push(write);
        }
        writes
    }
}

fn head(tip: Tip, announced: Applied) -> Result<SinkHead, TierError> {
    Ok(SinkHead { tip, announced, record: None })
}

fn unavailable() -> TierError {
    TierError::Unavailable { tier: "hot", reason: "it is down".into() }
}

#[test]
fn a_small_emission_is_one_write_and_builds_on_where_the_sink_stands() {
    let mut owner = Owner::new(5, 9, 0..1);
    owner.read_head(0, head(Tip::new(3, 8), applied(8)));
    let writes = owner.emit(10);
    let [write] = writes.as_slice() else { panic!("one write") };
    assert_eq!((write.expect, write.tip), (Tip::new(3, 8), Tip::new(5, 1)));
    assert_eq!(write.announce, owner.state.applied.delta([&source()]));
    let record = write.record.as_ref().expect("the record is in it");
    assert_eq!((record.version, record.base, record.as_of_ms), (Tip::new(5, 1), Tip::new(5, 1), 10));
    assert_eq!(write.blocks[0].1.version, record.version);
}

#[test]
fn a_large_emission_announces_first_and_ends_with_the_record_and_the_removals() {
    let mut owner = Owner::new(5, 9, 0..5);
    owner.blocks.insert(key(9), None);
    owner.read_head(0, head(Tip::default(), Applied::default()));
    let writes = owner.emit(10);
    let shape: Vec<_> =
        (writes.iter()).map(|w| (w.announce.len(), w.blocks.len(), w.remove.len(), w.record.is_some())).collect();
    assert_eq!(shape, [(1, 2, 0, false), (0, 2, 0, false), (0, 1, 1, true)]);
    for pair in writes.windows(2) {
        assert_eq!(pair[1].expect, pair[0].tip, "writes are chained");
    }
    let version = writes[2].record.as_ref().expect("the record").version;
    assert_eq!(version, writes[2].tip, "the sink's head shows that it is whole");
    assert!(writes.iter().flat_map(|write| &write.blocks).all(|(_, block)| block.version == version));
    assert!(owner.emission.dirty().is_empty());
    // What comes next has a version above every tip and version so far.
    owner.emission.mark_dirty([key(0)]);
    let next = owner.emit(100);
    assert_eq!((next[0].tip, next[0].blocks[0].1.version), (Tip::new(5, 4), Tip::new(5, 4)));
    assert_eq!(next[0].record.as_ref().map(|record| record.base), Some(version));
}

#[test]
fn an_owner_is_silent_until_it_knows_all_that_was_announced() {
    let mut owner = Owner::new(5, 8, 0..1);
    owner.read_head(0, head(Tip::new(3, 8), applied(9)));
    assert!(!owner.emission.should_write(1_000, &quality(1), true));
    assert!(!owner.emission.should_read_head(4) && owner.emission.should_read_head(5), "it asks again after a wait");
    assert!(owner.emission.report().trouble.is_some_and(|trouble| trouble.contains("silent")));
    owner.state.applied = applied(9);
    owner.read_head(5, head(Tip::new(3, 8), applied(9)));
    assert_eq!(owner.emit(60).len(), 1);
    assert_eq!(owner.emission.report().trouble, None);
}

#[test]
fn i4_an_owner_whose_state_is_withheld_writes_the_reason_and_waits_again_once_it_is_not() {
    let mut owner = Owner::new(5, 8, 0..1);
    owner.read_head(0, head(Tip::new(3, 8), applied(9)));
    let mut owed = |drained_ms| owner.emission.lost_for_good(drained_ms, Millis(100), &owner.state);
    assert_eq!([4_999, 5_001, 5_100].map(&mut owed), [None, None, None], "it may still come");
    assert_eq!(owed(5_101), Some(applied(9)));
    owner.is_withheld = true;
    owner.read_head(5, head(Tip::new(3, 8), applied(9)));
    assert!(owner.emission.is_owned() && owner.emission.deficit().is_some());
    owner.is_withheld = false;
    owner.emission.recheck_deficit();
    assert!(
        owner.emission.should_read_head(5) && !owner.emission.is_owned(),
        "blocks are written only over what is counted"
    );
}

#[test]
fn a_new_owner_announces_what_is_not_announced_yet_and_no_more() {
    let request = |key: &str| SourceId::request("orders", key);
    let mut announced = applied(9);
    announced.add(&request("known"), Span::new(Position(0), Position(2)), 70);
    let mut owner = Owner::new(5, 12, 0..1);
    for key in ["known", "new"] {
        owner.state.applied.add(&request(key), Span::new(Position(0), Position(2)), 70);
    }
    owner.read_head(0, head(Tip::new(3, 8), announced));
    let write = owner.begin(10);
    assert_eq!(write.announce, owner.state.applied.delta([&source(), &request("new")]));
}

#[test]
fn a_request_that_was_forgotten_here_does_not_hold_up_its_owner_and_is_forgotten_in_the_sink() {
    let mut announced = applied(9);
    let request = SourceId::request("orders", "key");
    announced.add(&request, Span::new(Position(0), Position(2)), 70);
    for (pruned_ms, writes) in [(69, false), (70, true)] {
        let mut owner = Owner::new(5, 9, 0..1);
        owner.state.keys_pruned_ms = pruned_ms;
        owner.read_head(0, head(Tip::new(3, 8), announced.clone()));
        assert_eq!(owner.emission.should_write(100, &quality(1), false), writes);
        if writes {
            assert_eq!(owner.begin(100).forget, std::slice::from_ref(&request));
        }
    }
}

#[test]
fn after_an_outage_only_blocks_that_the_sink_lacks_are_written() {
    for (landed, stands_at) in [(false, Tip::new(5, 1)), (true, Tip::new(5, 2))] {
        let mut owner = Owner::new(5, 9, 0..2);
        owner.read_head(0, head(Tip::default(), Applied::default()));
        owner.emit(10);
        owner.emission.mark_dirty([key(1)]);
        owner.begin(100);
        assert_eq!(owner.written(100, Err(unavailable())), WriteOutcome::Failed);
        assert!(!owner.emission.should_read_head(104) && owner.emission.should_read_head(105));
        owner.read_head(105, Err(unavailable()));
        assert!(!owner.emission.should_read_head(114) && owner.emission.should_read_head(115), "waits grow");
        owner.read_head(115, head(stands_at, applied(9)));
        let [write] = owner.emit(200).try_into().expect("one write");
        assert_eq!((write.expect, write.tip), (stands_at, Tip::new(5, 3)), "landed: {landed}");
        assert_eq!(write.blocks.len(), 1);
    }
}

#[test]
fn a_sink_that_lost_writes_is_taken_over_again_and_gets_every_block() {
    let mut owner = Owner::new(5, 9, 0..2);
    owner.read_head(0, head(Tip::default(), Applied::default()));
    owner.emit(10);
    owner.emission.mark_dirty([key(1)]);
    owner.begin(100);
    owner.written(100, Err(TierError::Moved { tier: "hot", found: Tip::default() }));
    owner.read_head(105, head(Tip::default(), Applied::default()));
    let [write] = owner.emit(200).try_into().expect("one write");
    assert_eq!((write.expect, write.tip), (Tip::default(), Tip::new(5, 3)));
    assert_eq!((write.blocks.len(), write.announce.len()), (2, 1));
    assert_eq!(write.record.map(|record| record.base), Some(Tip::new(5, 3)));
}

/// The checkpoint of an owner that has written every block while one was dirty again, and the sink's head after one more emission.
fn checkpoint_and_head() -> (SinkCheckpoint, SinkHead) {
    let mut owner = Owner::new(5, 9, 0..3);
    owner.read_head(0, head(Tip::default(), Applied::default()));
    owner.emit(10);
    owner.emission.mark_dirty([key(1)]);
    let checkpoint = owner.emission.checkpoint().expect("the sink is owned");
    owner.emission.mark_dirty([key(2)]);
    let [write] = owner.emit(200).try_into().expect("one write");
    let record = write.record.map(|record| (record.version, record.base));
    (checkpoint, SinkHead { tip: write.tip, announced: applied(9), record })
}

#[test]
fn an_owner_that_starts_from_anothers_checkpoint_writes_only_dirty_and_changed_blocks() {
    let (checkpoint, head) = checkpoint_and_head();
    let mut owner = Owner::new(6, 9, 0..3);
    owner.emission.resume_from(Some(checkpoint));
    owner.emission.mark_dirty([key(2)]);
    owner.read_head(0, Ok(head.clone()));
    let [write] = owner.emit(10).try_into().expect("one write");
    let written: Vec<_> = write.blocks.iter().map(|(name, _)| name.day).collect();
    assert_eq!((written, write.expect), (vec![1, 2], head.tip));
    assert_eq!(write.record.map(|record| record.base), Some(Tip::new(5, 2)), "the earlier blocks still count");
}

#[test]
fn an_owner_that_never_reaches_the_sink_or_loses_it_still_leaves_a_checkpoint() {
    for has_written in [false, true] {
        let (checkpoint, head) = checkpoint_and_head();
        let mut passing = Owner::new(6, 9, 0..3);
        passing.emission.resume_from(Some(checkpoint));
        passing.emission.mark_dirty([key(2)]);
        if has_written {
            passing.read_head(0, Ok(head.clone()));
            passing.begin(10);
            passing.written(10, Err(unavailable()));
        }
        let mut next = Owner::new(7, 9, 0..3);
        next.emission.resume_from(passing.emission.checkpoint());
        next.read_head(0, Ok(head));
        let [write] = next.emit(10).try_into().expect("one write");
        assert_eq!(write.blocks.iter().map(|(name, _)| name.day).collect::<Vec<_>>(), [1, 2]);
    }
}

#[test]
fn i1_every_block_is_written_again_if_the_checkpoint_does_not_show_what_the_sink_has() {
    let (checkpoint, head) = checkpoint_and_head();
    let (tip, base) = (head.tip, checkpoint.base);
    let late = SinkCheckpoint { tip: Tip::new(5, tip.number + 1), ..checkpoint.clone() };
    let within = SinkHead { tip: Tip::new(5, tip.number + 1), ..head.clone() };
    let again = SinkHead { record: Some((tip, Tip::new(5, base.number + 1))), ..head.clone() };
    let cases = [
        (late, head.clone(), 0),
        (checkpoint.clone(), within, 0),
        (checkpoint.clone(), again, 0),
        (checkpoint, head, 1),
    ];
    for (checkpoint, head, doubtful) in cases {
        let mut owner = Owner::new(6, 9, 0..3);
        owner.state.uncertain_requests = doubtful;
        owner.emission.resume_from(Some(checkpoint));
        owner.read_head(0, Ok(head));
        let writes = owner.emit(10);
        assert_eq!(writes.iter().map(|write| write.blocks.len()).sum::<usize>(), 3);
        assert_eq!(owner.emission.checkpoint().map(|checkpoint| checkpoint.base.epoch), Some(6));
    }
}

#[test]
fn an_owner_started_again_in_its_epoch_goes_on_counting_where_the_sink_stands() {
    let mut owner = Owner::new(5, 9, 0..1);
    owner.read_head(0, head(Tip::new(5, 40), applied(9)));
    assert_eq!(owner.begin(10).tip, Tip::new(5, 41));
}

#[test]
fn a_fenced_owner_never_writes_again() {
    let mut asked = Owner::new(5, 9, 0..1);
    asked.read_head(0, head(Tip::new(6, 1), Applied::default()));
    let mut writing = Owner::new(5, 9, 0..1);
    writing.read_head(0, head(Tip::default(), Applied::default()));
    writing.begin(10);
    writing.written(10, Err(TierError::Fenced { tier: "hot", found: Tip::new(6, 1) }));
    for owner in [asked, writing] {
        assert_eq!(owner.emission.fenced_by(), Some(Tip::new(6, 1)));
        assert!(!owner.emission.should_read_head(i64::MAX));
        assert!(!owner.emission.should_write(i64::MAX, &quality(1), true));
    }
}

#[test]
fn emissions_get_their_share_of_the_time_and_an_idle_partition_has_a_heartbeat() {
    let mut owner = Owner::new(5, 9, 0..1);
    owner.read_head(0, head(Tip::default(), Applied::default()));
    owner.begin(900);
    owner.emission.add_cost(1_000_000);
    owner.written(950, Ok(()));
    owner.emission.mark_dirty([key(0)]);
    let wants = |owner: &Owner, now_ms, as_of_ms| owner.emission.should_write(now_ms, &quality(as_of_ms), false);
    owner.emission.counted(&SourceId::push("orders", 1), None);
    owner.emission.pacer().counted(1_000);
    assert!(
        wants(&owner, 1_000, 1_000),
        "the first one has written every block, which happens once: the next does not wait for it"
    );
    owner.begin(1_000);
    owner.emission.add_cost(120_000);
    owner.emission.add_cost(80_000);
    owner.written(1_100, Ok(()));
    owner.emission.mark_dirty([key(0)]);
    owner.emission.counted(&SourceId::push("orders", 1), None);
    owner.emission.pacer().counted(1_195);
    // Emissions took 100 ms of the thread lately, which may be half of the time, and rows keep coming.
    assert!(!wants(&owner, 1_199, 1_000) && wants(&owner, 1_200, 1_000));
    owner.emit(1_400);
    assert!(!wants(&owner, 1_440, 1_410), "nothing changed but the time");
    assert!(wants(&owner, 1_450, 1_410));
    assert!(!wants(&owner, 9_999, 1_400), "not even the time");
    let pending = PendingWork { as_of_ms: 1_410, has_new_rows: false, is_withheld: false };
    assert_eq!(owner.emission.wake_ms(pending), Some(1_450));
    owner.emission.quicken_heartbeat(1_400);
    assert_eq!(owner.emission.wake_ms(pending), Some(1_410), "after rows, only the interval is waited for");
}

#[test]
fn a_withheld_state_writes_its_reason_and_no_block() {
    let mut owner = Owner::new(5, 9, 0..2);
    owner.read_head(0, head(Tip::default(), Applied::default()));
    let reason = Unavailable { what: "partition 0".into(), reason: "kv lost it".into() };
    let quality = QualityStatement { unavailable: vec![reason.clone()], ..QualityStatement::default() };
    assert!(owner.emission.should_write(10, &quality, false));
    let input = EmissionInput {
        are_joined: false,
        applied: &owner.state.applied,
        quality: &quality,
        blocks_version: 0,
        blocks: None,
        has_closed: false,
    };
    let write = owner.emission.begin(10, input, &owner.settings);
    assert!(write.blocks.is_empty());
    let record = write.record.expect("the record alone");
    assert_eq!((record.unavailable, record.base), (vec![reason], Tip::default()));
    owner.written(10, Ok(()));
    assert!(!owner.emission.should_write(11, &quality, false));
    let pending = PendingWork { as_of_ms: 0, has_new_rows: true, is_withheld: true };
    assert_eq!(owner.emission.wake_ms(pending), None, "nothing to wake up for");
}

#[test]
fn i6_requests_that_come_and_go_while_a_sink_is_away_are_not_announced_there() {
    let mut owner = Owner::new(5, 9, 0..2);
    for number in 0..1_000u128 {
        owner.emission.counted(&SourceId::Request(number), None);
        owner.emission.forget(&SourceId::Request(number));
    }
    owner.read_head(0, head(Tip::default(), Applied::default()));
    let input = EmissionInput {
        are_joined: false,
        applied: &owner.state.applied,
        quality: &QualityStatement::default(),
        blocks_version: 0,
        blocks: None,
        has_closed: false,
    };
    assert_eq!(owner.emission.begin(10, input, &owner.settings).forget, []);
}

/// Has written one block of this many rows. Gives a change of one of them.
fn with_large_block(rows: i64) -> (Owner, [ChangedBlock; 1]) {
    let column = || Arc::new(Int64Array::from_iter_values(0..rows)) as ArrayRef;
    let rows = RecordBatch::try_from_iter([("group", column()), ("sum", column())]).expect("columns of one length");
    let mut owner = Owner::new(5, 9, 0..0);
    owner.emission = owner.emission.with_patches(100);
    owner.blocks.insert(key(0), Some(encode_rows(&rows, Compression::Plain).into()));
    owner.read_head(0, head(Tip::default(), Applied::default()));
    owner.emit(10);
    let rows = Some(RowChanges::new(&rows.slice(0, 1), 1, vec![false].into()));
    (owner, [ChangedBlock { name: key(0), is_new: false, is_empty: false, rows }])
}

#[test]
fn a_change_costs_the_same_bytes_however_large_its_block_is() {
    for rows in [5_000, 100_000] {
        let (mut owner, change) = with_large_block(rows);
        let (mut bytes, mut whole) = (0, 0);
        for round in 1..=2_000 {
            owner.emission.on_settled(&change, &[]);
            whole += owner.emission.needs_whole().count();
            let write = owner.emit(round * 100).remove(0);
            assert!(
                write.patches.iter().all(|(_, patch)| (patch.previous, patch.version) == (write.expect, write.tip))
            );
            bytes += write.patches.first().map_or_else(|| write.blocks[0].1.rows.len(), |(_, patch)| patch.bytes());
        }
        assert!(bytes / 2_000 < 3_500, "{rows} rows: {bytes}");
        assert!(whole > 0, "patches do not pile up");
    }
}

#[test]
fn a_block_is_written_whole_unless_the_sink_has_every_earlier_change() {
    let breaks: [fn(&mut Owner, &[ChangedBlock]); 6] = [
        |owner, _| owner.emission.mark_dirty([key(0)]),
        |owner, change| owner.emission.on_settled(&[], change),
        |owner, change| owner.emission.on_settled(&[ChangedBlock { rows: None, ..change[0].clone() }], &[]),
        |owner, _| owner.emission.write_all([key(0)]),
        |owner, _| owner.read_head(50, head(Tip::default(), Applied::default())),
        |owner, _| {
            let write = owner.begin(50);
            owner.written(50, Err(unavailable()));
            owner.read_head(60, head(write.expect, applied(9)));
        },
    ];
    for (case, break_chain) in breaks.into_iter().enumerate() {
        let (mut owner, change) = with_large_block(100);
        owner.emission.on_settled(&change, &[]);
        break_chain(&mut owner, &change);
        let shapes = [100, 200].map(|now_ms| {
            owner.emission.on_settled(&change, &[]);
            let write = owner.emit(now_ms).remove(0);
            assert_eq!(write.begins_base, write.record.is_some_and(|record| record.base == write.tip), "case {case}");
            (write.blocks.len(), write.patches.len())
        });
        assert_eq!(shapes, [(1, 0), (0, 1)], "case {case}");
    }
}

#[test]
fn a_refused_patch_is_followed_by_its_block_at_once() {
    let (mut owner, change) = with_large_block(100);
    owner.emission.on_settled(&change, &[]);
    let refused = owner.begin(50);
    owner.written(50, Err(TierError::Unpatchable { tier: "cache" }));
    assert_eq!(owner.emission.report().trouble, None);
    let write = owner.begin(50);
    assert_eq!((write.expect, write.blocks.len(), refused.patches.len()), (refused.expect, 1, 1));
}

#[test]
fn an_error_is_over_once_the_sink_is_taken_over() {
    let mut owner = Owner::new(1, 0, 0..0);
    owner.read_head(0, Err(TierError::Unavailable { tier: "cold", reason: "a drill".into() }));
    assert!(owner.emission.report().trouble.is_some());
    owner.read_head(1_000, head(Tip::default(), Applied::default()));
    assert_eq!(owner.emission.report().trouble, None);
}
