use holdfast_model::applied::Applied;
use holdfast_model::schema::TableConfig;

use super::*;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::{ColumnConversion, UsedColumn};
use crate::rows::row_buffer::RowBuffer;
use arrow::array::RecordBatch;
use proptest::prelude::*;

fn table() -> Arc<Table> {
    let text =
        "name = 'orders'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = { id = 'int', at = 'timestamp' }";
    Arc::new(Table::new(&toml::from_str::<TableConfig>(text).expect("a table")).expect("it is consistent"))
}

fn source() -> SourceId {
    SourceId::Stream { name: "db/shop.orders".into(), incarnation: 1 }
}

fn cutter(heartbeat_ms: i64) -> BatchCutter {
    BatchCutter::new(vec![(source(), table(), Position(10))], 3, heartbeat_ms)
}

fn part(partition: u16) -> PartitionBuffer {
    let schema = holdfast_model::rows::body_schema(&table(), true, true);
    PartitionBuffer { partition: PartitionId(partition), rows: RecordBatch::new_empty(schema), changes: 0, hours: None }
}

proptest! {
    #[test]
    fn spans_tile_every_partition(cuts in prop::collection::vec((0i64..30, 0u128..3, prop::collection::btree_set(0u16..3, 0..3)), 0..40)) {
        let (mut cutter, mut now_ms, mut to) = (cutter(50), 0, 10);
        let mut applied = vec![Applied::default(); 3];
        applied.iter_mut().for_each(|applied| applied.add(&source(), Span::new(Position(0), Position(10)), 0));
        for (step, further, partitions) in cuts {
            (now_ms, to) = (now_ms + step, to + further);
            // New rows have positions after the last cut.
            let parts = if further > 0 { partitions.into_iter().map(part).collect() } else { Vec::new() };
            for OutgoingBatch { partition, batch, .. } in cutter.cut(now_ms, Position(to), now_ms, vec![parts], false) {
                applied[usize::from(partition.0)].add(&batch.header.source, batch.header.span, 0);
                prop_assert_eq!(batch.header.span.to, Position(to));
            }
            prop_assert!(applied.iter().all(Applied::is_gapless));
        }
        for OutgoingBatch { partition, batch, .. } in cutter.cut(now_ms, Position(to), now_ms, vec![Vec::new()], true) {
            applied[usize::from(partition.0)].add(&batch.header.source, batch.header.span, 0);
        }
        let high = |applied: &Applied| applied.get(&source()).map(|progress| progress.high());
        prop_assert!(applied.iter().all(|applied| high(applied) == Some(Position(to))));
    }
}

#[test]
fn i1_of_a_partitions_several_batches_only_the_last_has_the_watermark() {
    let one_row = |position| {
        let mut buffer = RowBuffer::new(table(), 1, holdfast_model::zone::Tz::UTC);
        let used = UsedColumn { index: 0, conversion: ColumnConversion::Int { unsigned: false }, schema: None };
        buffer.push(&[used.clone(), used], &[SourceCell::Int(1); 2], 1, Position(position)).expect("it fits");
        buffer.cut()
    };
    let batches = cutter(50).cut(0, Position(20), 7_000, vec![[one_row(11), one_row(12)].concat()], false);
    let times = Vec::from_iter(batches.iter().filter(|it| it.partition.0 == 0).map(|it| it.batch.header.time));
    assert_eq!(times, [0, 7_000].map(BatchTime::watermark));
}

#[test]
fn partitions_without_rows_get_heartbeats() {
    let mut cutter = cutter(50);
    let mut count = |now_ms, to| cutter.cut(now_ms, Position(to), now_ms, vec![vec![]], false).len();
    assert_eq!((count(0, 11), count(10, 12), count(49, 13), count(50, 14), count(100, 14)), (3, 0, 0, 3, 0));
}

/// How many partitions get a marker.
fn markers(cutter: &mut BatchCutter, to: u128, is_commit: bool) -> usize {
    let batches = cutter.cut_log(0, (Position(to), is_commit), 1, vec![vec![part(0)], vec![]], false);
    batches.iter().filter_map(|it| CommitMarker::of(&it.batch)).count()
}

#[test]
fn all_partitions_are_told_the_end_of_a_split_transaction() {
    let mut cutter = cutter(50);
    let cuts = [(20, true), (30, true), (40, false), (50, true), (60, true)];
    assert_eq!(cuts.map(|(to, is_commit)| markers(&mut cutter, to, is_commit)), [3, 1, 0, 3, 1]);
}

#[test]
fn no_commit_is_marked_while_a_table_is_ahead_of_the_log() {
    let ahead = SourceId::Stream { name: "db/shop.items".into(), incarnation: 2 };
    let mut cutter = BatchCutter::new(vec![(source(), table(), Position(10)), (ahead, table(), Position(25))], 3, 50);
    assert_eq!([20, 30].map(|to| markers(&mut cutter, to, true)), [0, 3]);
}
