use arrow::array::{ArrayRef, Decimal128Array};
use holdfast_model::batch::BatchTime;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Tip;
use holdfast_model::position::Span;
use holdfast_model::unreadable::unreadable;
use holdfast_model::view_batch::{ViewBatchStep, ViewQuality};

use super::*;
use crate::sample::{self, Change};
use crate::state::view_tables::ViewTables;
use crate::state::{AggregateState, OffsetCoverage, ReplayContext};

const STREAMS: [&str; 2] = ["db/one.orders", "db/two.orders"];

fn stream(number: usize) -> SourceId {
    SourceId::Stream { name: STREAMS[number].into(), incarnation: 1 }
}

struct Owner {
    catalog: Catalog,
    state: AggregateState,
}

impl Owner {
    /// At the commit 10.
    fn new() -> (Self, Commit) {
        let mut catalog = Arc::unwrap_or_clone(sample::catalog());
        STREAMS.into_iter().for_each(|stream| catalog.capture("orders".into(), stream.into()));
        let mut owner = Self { state: AggregateState::new(&catalog), catalog };
        owner.row(&stream(1), (0, 10), Change::simple(1, 5));
        owner.mark((0, 10), 10);
        let commit = owner.state.undo.0["db"].reached;
        (owner, commit)
    }

    fn count(&mut self, mut batch: Batch, (from, to): (u128, u128)) {
        (batch.header.span, batch.header.time) = (Span::new(Position(from), Position(to)), BatchTime::Watermark(5));
        let offsets = OffsetCoverage::None;
        let replay = ReplayContext { at_ms: 10, is_replay: false, is_counted: false, offsets, is_inherited: false };
        self.state.count(&self.catalog, (&batch, None), replay).expect("it counts");
    }

    /// At the span's first position.
    fn row(&mut self, source: &SourceId, span: (u128, u128), change: Change) {
        let changes = [change];
        let position =
            Decimal128Array::from(vec![span.0 as i128 + 1]).with_precision_and_scale(38, 0).expect("it fits");
        let columns = [sample::rows(&self.catalog, &changes).columns(), &[Arc::new(position) as ArrayRef]].concat();
        let rows = RecordBatch::try_new(body_schema(&sample::table(&self.catalog), true, true), columns).expect("rows");
        let mut batch = sample::batch(&self.catalog, source, 0, &changes);
        (batch.header.positioned, batch.body) = (true, encode_rows(&rows, Compression::Lz4).into());
        self.count(batch, span);
    }

    /// In the first stream. `second`: how far the other one was published.
    fn mark(&mut self, span: (u128, u128), second: u128) {
        let mut batch = sample::batch(&self.catalog, &stream(0), 0, &[]);
        CommitMarker::new([(&stream(0), Position(span.1)), (&stream(1), Position(second))]).put_behind(&mut batch);
        self.count(batch, span);
    }

    fn rows_after(&self, commit: Commit) -> Option<usize> {
        let table = sample::table(&self.catalog);
        self.state.undo.after(commit, "db", &table).map(|later| later.negated().map(|rows| rows.num_rows()).sum())
    }
}

#[test]
fn a_marker_that_overtakes_the_rows_of_another_stream_ends_no_transaction() {
    let (mut owner, first) = Owner::new();
    owner.row(&stream(0), (10, 19), Change::simple(1, 5));
    owner.mark((19, 20), 20);
    assert!(owner.state.undo.has_open_transaction());
    owner.row(&stream(1), (10, 20), Change::simple(1, 5));
    owner.mark((20, 30), 20);
    assert_eq!((owner.state.undo.has_open_transaction(), owner.rows_after(first)), (false, Some(2)));
}

#[test]
fn no_way_leads_back_past_a_reading_a_correction_a_pushed_row_or_an_unreadable_one() {
    let read_again = SourceId::Stream { name: STREAMS[1].into(), incarnation: 2 };
    let others = [read_again, SourceId::retraction(STREAMS[1], 1), SourceId::push("orders", 1)];
    for (source, weight) in others.into_iter().map(|source| (source, 1)).chain([(stream(0), unreadable(-1))]) {
        let (mut owner, first) = Owner::new();
        owner.row(&source, (10, 19), Change { weight, ..Change::simple(1, 5) });
        assert_eq!(owner.state.undo.shown().count(), 0, "{source}");
        owner.mark((10, 20), 10);
        assert_eq!(owner.rows_after(first), None, "{source}");
    }
}

#[test]
fn rows_of_an_open_transaction_go_only_for_lack_of_room() {
    let (mut owner, first) = Owner::new();
    owner.row(&stream(0), (10, 19), Change::simple(1, 5));
    [0, 2 * KEPT_MS].into_iter().for_each(|now_ms| owner.state.undo.trim(now_ms, usize::MAX));
    assert_eq!(owner.rows_after(first), Some(1));
    owner.state.undo.trim(0, 1);
    assert_eq!((owner.rows_after(first), owner.state.undo.bytes()), (None, 0));
}

#[test]
fn rows_of_deleted_keys_are_not_kept() {
    let (mut owner, first) = Owner::new();
    owner.state.deleted_keys = Arc::new([Key::int(1)].into());
    owner.row(&stream(0), (10, 19), Change::simple(1, 5));
    assert_eq!((owner.rows_after(first), owner.state.undo.bytes()), (Some(0), 0));
}

#[test]
fn a_restored_log_leads_back_only_if_its_table_has_the_same_columns() {
    for (amount, undone) in [("decimal(12,2)", Some(1)), ("decimal(12,3)", None)] {
        let (mut owner, first) = Owner::new();
        owner.row(&stream(0), (10, 19), Change::simple(1, 5));
        owner.mark((19, 20), 10);
        let table = toml::from_str(&sample::TABLE.replace("decimal(12,2)", amount)).expect("a table");
        let now = Catalog::new(&[table], &[], owner.catalog.calendar().clone()).expect("checked definitions");
        owner.state.undo = std::mem::take(&mut owner.state.undo).restored(&now);
        assert_eq!(owner.rows_after(first), undone, "{amount}");
    }
}

#[test]
fn a_view_goes_back_past_rows_without_a_time_only_while_it_still_tells_of_them() {
    let (owner, first) = Owner::new();
    let table = owner.catalog.table("orders").expect("the sample's table");
    let untimed = |keys: &[i64]| {
        let keys = Vec::from_iter(keys.iter().map(|key| Key::int(*key)));
        vec![Doubt::new(DoubtCode::ViewRowsWithoutTime, "orders").only_of(&keys)]
    };
    let other = vec![Doubt::new(DoubtCode::ViewUncomputable, "orders")];
    let cases = [
        (untimed(&[1]), untimed(&[1, 2]), true),
        (untimed(&[1, 2]), untimed(&[1]), false),
        (untimed(&[1]), Vec::new(), false),
        (other.clone(), other, false),
    ];
    for (then, now, goes_back) in cases {
        let (mut views, later) = (ViewTables::default(), Commit { position: Position(20), ..first });
        for (commit, doubts) in [(first, &then), (later, &now)] {
            let (digest, doubts) = (table.row_choice, doubts.clone());
            let quality = ViewQuality { digest, as_of_ms: 0, commit: Some(commit), doubts };
            views.advance(table, ViewBatchStep { start: Tip::default(), end: Tip::default(), quality }, None);
        }
        assert_eq!(views.back_to(table, first).is_some(), goes_back, "{then:?}, {now:?}");
    }
}
