use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_model::block::BlockKey;
use holdfast_model::rows::decode_rows;
use holdfast_model::unreadable::unreadable;
use proptest::prelude::*;

use super::*;
use crate::sample::{self, Change};

const NEW_CHUNK: ReplayContext = ReplayContext {
    at_ms: 10,
    is_replay: false,
    is_counted: false,
    offsets: OffsetCoverage::None,
    is_inherited: false,
};

fn source() -> SourceId {
    SourceId::push("orders", 1)
}

fn read(catalog: &Catalog, state: &mut AggregateState) -> BTreeMap<sample::RowName, sample::RowValues> {
    let names: Vec<_> = state.fold.blocks().collect();
    let rows = state.fold.encode(&names);
    let blocks = names.iter().zip(&rows).filter_map(|(name, rows)| Some((name, rows.as_ref()?)));
    sample::read(catalog, blocks)
}

#[test]
fn what_cannot_be_counted_is_an_error_and_counts_nothing() {
    let catalog = sample::catalog();
    let mut state = AggregateState::new(&catalog);
    let good = sample::batch(&catalog, &source(), 0, &[Change::simple(1, 5)]);
    let mut unknown = good.clone();
    unknown.header.table = "refunds".into();
    let mut other = good.clone();
    other.header.schema += 1;
    let mut short = good.clone();
    short.header.rows = 2;
    let mut damaged = good.clone();
    damaged.body = damaged.body.slice(..40);
    for (batch, text) in [(unknown, "not defined"), (other, "other columns"), (short, "damaged"), (damaged, "damaged")]
    {
        let error = state.count(&catalog, (&batch, None), NEW_CHUNK).expect_err("it is refused");
        assert!(error.to_string().contains(text), "{error}");
        assert_eq!((state.rows, state.applied.len()), (0, 0));
    }
    assert_eq!(state.count(&catalog, (&good, None), NEW_CHUNK), Ok(Some(1)));
    assert_eq!(state.count(&catalog, (&good, None), NEW_CHUNK), Ok(None));
}

#[test]
fn a_request_replayed_after_its_key_may_be_forgotten_is_uncertain() {
    let catalog = sample::catalog();
    let mut state = AggregateState::new(&catalog);
    let request = |key| sample::batch(&catalog, &SourceId::request("orders", key), 0, &[Change::simple(1, 5)]);
    for (at_ms, key) in [(10, "a"), (20, "b"), (30, "c")] {
        state.count(&catalog, (&request(key), None), ReplayContext { at_ms, ..NEW_CHUNK }).expect("it counts");
    }
    assert_eq!(state.forget_requests(15, 9), [SourceId::request("orders", "a")]);
    assert_eq!(state.keys_pruned_ms, 20);
    let again = |at_ms| ReplayContext { at_ms, is_replay: true, ..NEW_CHUNK };
    let known = ReplayContext { is_counted: true, ..again(10) };
    assert_eq!(state.count(&catalog, (&request("a"), None), known), Ok(None), "forgotten, but not its chunk");
    assert_eq!(state.count(&catalog, (&request("c"), None), again(30)), Ok(None), "known");
    assert_eq!(state.uncertain_requests, 0);
    assert_eq!(state.count(&catalog, (&request("z"), None), again(10)), Ok(None), "perhaps forgotten");
    assert_eq!((state.uncertain_requests, state.rows), (1, 3));
    // Not replayed, or made after every forgotten request: certainly new.
    let one = Ok(Some(1));
    assert_eq!(state.count(&catalog, (&request("d"), None), again(21)), one);
    assert_eq!(state.count(&catalog, (&request("e"), None), ReplayContext { is_replay: false, ..again(10) }), one);
}

fn metric(name: &str, select: &str) -> String {
    format!("name = \"{name}\"\ntable = \"orders\"\nselect = [{select}]\nwindows = [\"day\"]")
}

/// For each metric table: the rows that it says it lacks.
fn uncomputed(catalog: &Catalog, state: &AggregateState) -> Vec<u64> {
    let missing = catalog.metric_tables().iter().map(|table| state.fold.uncomputed.missing(table, catalog.calendar()));
    missing.map(|gaps| gaps.iter().filter_map(|gap| gap.changes).sum()).collect()
}

/// The first aggregate of each metric table, which has one row.
fn totals(catalog: &Catalog, state: &mut AggregateState) -> Vec<String> {
    let total = |table: &Arc<holdfast_model::metric::MetricTable>| {
        let names: Vec<BlockKey> = state.fold.blocks().filter(|name| name.table == table.id).collect();
        let block: Bytes = state.fold.encode(&names).remove(0).expect("it has rows");
        let rows = decode_rows(&table.schema, &block).expect("it is sound");
        arrow::util::display::array_value_to_string(rows.column(2), 0).expect("a number")
    };
    catalog.metric_tables().iter().map(total).collect()
}

#[test]
fn i9_a_row_that_a_metric_cannot_compute_is_missing_there_alone_and_only_until_it_is_taken_back() {
    // The texts of all 100 rows together are too long for one column.
    let long = metric("long", &format!("\"count(channel || '{}') as n\"", "x".repeat(1 << 14)));
    let catalog = sample::catalog_of_all(&[&long, &metric("twice", "'sum(buyer_id * 2) as n'")]);
    let change = |row: u64| {
        let buyer = Some(if [7, 50, 51, 99].contains(&row) { i64::MAX } else { 1 });
        Change { buyer, channel: 0, ..Change::simple(1, 5) }
    };
    let changes: Vec<Change> = (0..100).map(change).collect();
    let mut state = AggregateState::new(&catalog);
    for (from, to) in [(0, 60), (40, 100), (0, 100)] {
        let batch = sample::batch(&catalog, &source(), from as u64, &changes[from..to]);
        state.count(&catalog, (&batch, None), NEW_CHUNK).expect("it counts");
    }
    assert_eq!(uncomputed(&catalog, &state), [0, 4]);
    assert_eq!(totals(&catalog, &mut state), ["100", "192"]);
    assert_eq!(state.archive.waiting().flat_map(|(_, rows)| rows).map(|rows| rows.count).sum::<u32>(), 100);
    assert!(state.failure.take().is_some_and(|why| why.to_string().starts_with("metric 'twice'")));
    let gap = state.fold.uncomputed.missing(&catalog.metric_tables()[1], catalog.calendar()).remove(0);
    assert!(gap.concerns(Some(&[Key::int(1)])) && !gap.concerns(Some(&[Key::int(2)])) && gap.concerns(None));
    let mended = vec![[Change { weight: -1, ..change(7) }, change(0)]; 4].concat();
    state.count(&catalog, (&sample::batch(&catalog, &source(), 100, &mended), None), NEW_CHUNK).expect("it counts");
    assert_eq!(uncomputed(&catalog, &state), [0, 0]);
    assert_eq!(totals(&catalog, &mut state), ["100", "200"]);
}

#[test]
fn rows_that_an_aggregate_leaves_out_cannot_spoil_it() {
    let [buyer, other] = [i64::MAX, 1].map(|buyer| Change { buyer: Some(buyer), ..Change::simple(1, 5) });
    for (select, lacking) in [
        ("'sum(buyer_id * 2) filter (where buyer_id < 9) as n'", 0),
        ("'sum(buyer_id * 2) filter (where buyer_id < 9) as n', 'max(buyer_id * 2) as most'", 1),
    ] {
        let catalog = sample::catalog_of_all(&[&metric("m", select)]);
        let mut state = AggregateState::new(&catalog);
        let batch = sample::batch(&catalog, &source(), 0, &[buyer.clone(), other.clone()]);
        state.count(&catalog, (&batch, None), NEW_CHUNK).expect("it counts");
        assert_eq!(uncomputed(&catalog, &state), [lacking], "{select}");
    }
}

#[test]
fn a_row_with_unreadable_values_is_missing_until_it_is_mended() {
    let catalog = sample::catalog();
    let mut state = AggregateState::new(&catalog);
    let stream = SourceId::Stream { name: "shop/shop.orders".into(), incarnation: 1 };
    let unread = |weight| Change { weight: unreadable(weight), ..Change::simple(1, 5) };
    let mut missing = |from, changes: &[Change]| {
        let batch = sample::batch(&catalog, &stream, from, changes);
        state.count(&catalog, (&batch, None), NEW_CHUNK).expect("it counts");
        let gaps = state.ledger.gaps(&state.applied);
        (state.rows, gaps.into_iter().map(|gap| gap.note.and_then(|note| note.changes)).collect::<Vec<_>>())
    };
    assert_eq!(missing(0, &[unread(1), Change::simple(2, 7), unread(1)]), (1, vec![Some(2)]));
    assert_eq!(missing(3, &[unread(-1), Change::simple(1, 5)]), (2, vec![Some(1)]), "one was mended");
    assert_eq!(missing(5, &[unread(-1)]), (2, vec![]), "the other was deleted");
}

proptest! {
    /// Batches of two generations of a captured stream come in any order, and again.
    #[test]
    fn only_the_newest_generation_of_a_captured_table_counts(order in prop::collection::vec(0usize..8, 8..40)) {
        let catalog = sample::catalog();
        let mut state = AggregateState::new(&catalog);
        let changes: Vec<Change> = (0..8).map(Change::arbitrary).collect();
        let stream = |generation| SourceId::Stream { name: "shop/shop.orders".into(), incarnation: generation << 32 | 1u64 };
        let (mut newest, mut seen) = (0, [false; 8]);
        for index in order {
            let generation = index as u64 / 4;
            let batch = sample::batch(&catalog, &stream(generation), index as u64, &changes[index..=index]);
            state.count(&catalog, (&batch, None), NEW_CHUNK).expect("it counts");
            if generation > newest {
                (newest, seen) = (generation, [false; 8]);
            }
            seen[index] |= generation == newest;
        }
        let counted = changes.iter().zip(seen).filter(|(_, seen)| *seen).map(|(change, _)| change);
        prop_assert_eq!(read(&catalog, &mut state), sample::truth(&catalog, counted));
        let is_gone = |(source, _): (&SourceId, Span)| source.captured().is_none_or(|(_, generation)| u64::from(generation) == newest);
        prop_assert!(state.applied.gaps().all(is_gone), "nothing of an older generation is missing");
    }

    /// I3: spans that overlap, repeat and come in any order count each position once.
    #[test]
    fn i3_a_replayed_span_is_counted_once(
        seeds in prop::collection::vec(any::<u64>(), 1..60),
        spans in prop::collection::vec((0usize..60, 0usize..30), 1..30),
    ) {
        let catalog = sample::catalog();
        let changes: Vec<Change> = seeds.iter().map(|seed| Change::arbitrary(*seed)).collect();
        let mut state = AggregateState::new(&catalog);
        let mut seen = vec![false; changes.len()];
        for (from, len) in spans {
            let from = from.min(changes.len());
            let to = (from + len).min(changes.len());
            let batch = sample::batch(&catalog, &source(), from as u64, &changes[from..to]);
            state.count(&catalog, (&batch, None), NEW_CHUNK).expect("it counts");
            seen[from..to].fill(true);
        }
        let counted = changes.iter().zip(&seen).filter(|(_, seen)| **seen).map(|(change, _)| change);
        prop_assert_eq!(state.rows, seen.iter().filter(|seen| **seen).count() as u64);
        prop_assert_eq!(read(&catalog, &mut state), sample::truth(&catalog, counted));
    }
}

#[test]
fn i3_a_table_that_is_read_from_scratch_under_another_name_counts_once() {
    let (catalog, changes) = (sample::catalog(), Vec::from_iter((0..30).map(Change::arbitrary)));
    // Without a later generation, the second stream brings a difference.
    for (second, counted) in [(6, 10..20), (5, 0..30), (0, 0..30)] {
        let mut state = AggregateState::new(&catalog);
        for (name, generation, from) in
            [("old/shop.orders", 5_u64, 0), ("new/shop.orders", second, 10), ("old/shop.orders", 5, 20)]
        {
            let stream = SourceId::Stream { name: name.into(), incarnation: generation << 32 | 1 };
            let batch = sample::batch(&catalog, &stream, from as u64, &changes[from..from + 10]);
            state.count(&catalog, (&batch, None), NEW_CHUNK).expect("it counts");
        }
        assert_eq!(read(&catalog, &mut state), sample::truth(&catalog, changes[counted].iter()));
    }
}

#[test]
fn a_batch_with_items_that_cannot_be_read_is_damaged_and_counts_nothing() {
    use holdfast_model::rows::{Compression, encode_rows};
    let items = "name = 'items'\nkey = ['id']\npartition_by = 'merchant_id'\n\
        parent = { table = 'orders', column = 'order_id', array = 'channel' }\n\
        columns = { id = 'int', order_id = 'int', p = 'decimal(5,2)', merchant_id = { type = 'int', inherited = true } }";
    let tables = [sample::TABLE, items].map(|it| toml::from_str(it).expect("a table"));
    let catalog = Catalog::new(&tables, &[], sample::catalog().calendar().clone()).expect("they fit");
    let (changes, good) = ([Change::simple(1, 5)], r#"[{"id":1,"p":1.50}]"#);
    for text in [good, "app", "[null]", "[{}]", r#"[{"id":"x"}]"#, r#"[{"id":1,"p":1.5}]"#] {
        let (schema, mut columns, _) = sample::rows(&catalog, &changes).into_parts();
        columns[3] = Arc::new(arrow::array::StringArray::from(vec![text]));
        let body = encode_rows(&RecordBatch::try_new(schema, columns).expect("its columns"), Compression::Lz4);
        let added = Batch { body: body.clone().into(), ..sample::batch(&catalog, &source(), 0, &changes) };
        let mut upsert = Batch { body: holdfast_model::arrival::with_arrival(body, Some(1)), ..added.clone() };
        upsert.header.schema = sample::table(&catalog).upsert_fingerprint.expect("it has a key");
        for batch in [added, upsert] {
            let mut state = AggregateState::new(&catalog);
            let counted = state.count(&catalog, (&batch, None), NEW_CHUNK);
            let is_reported = counted.is_err_and(|error| error.to_string().contains("the items in 'channel'"));
            assert_eq!((is_reported, state.folded), if text == good { (false, 2) } else { (true, 0) }, "{text}");
        }
    }
}
