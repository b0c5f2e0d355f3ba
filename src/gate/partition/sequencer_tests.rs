//! Positions are given once, failed spans are filled, and requests with a key are recognised.

use holdfast_model::batch::{BatchHeader, BatchTime};
use proptest::prelude::*;

use super::*;
use crate::parse::row_reader::tests::table;

const LIMITS: SequencerLimits = SequencerLimits { failed_spans: 3, acknowledged_keys: 2 };

fn span(from: u128, to: u128) -> Span {
    Span::new(Position(from), Position(to))
}

fn publication(sequenced: Sequenced) -> Publication {
    match sequenced {
        Sequenced::Publish(publication) => publication,
        other => panic!("{other:?} is not published"),
    }
}

fn sequence(sequencer: &mut Sequencer, key: Option<&str>, rows: u32) -> Sequenced {
    sequencer.sequence((&table(), table().fingerprint), key, rows, &Applied::default())
}

#[test]
fn rows_without_a_key_get_a_dense_sequence() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    let first = publication(sequence(&mut sequencer, None, 5));
    let second = publication(sequence(&mut sequencer, None, 2));
    assert_eq!(first.source, SourceId::push("orders", 4));
    assert_eq!((first.span, second.span), (span(0, 5), span(5, 7)));
}

#[test]
fn i2_a_failed_span_is_published_empty_until_mq_has_it() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    let ids: Vec<_> = (0..4).map(|_| publication(sequence(&mut sequencer, None, 5)).id).collect();
    for (id, published) in ids.into_iter().zip([true, false, false, true]) {
        sequencer.complete(id, published);
    }
    let voids = sequencer.fill_failed_spans();
    assert_eq!(voids.iter().map(|void| void.span).collect::<Vec<_>>(), [span(5, 15)], "neighbours are one span");
    assert_eq!((sequencer.failed_spans(), sequencer.in_flight(), sequencer.fill_failed_spans()), (0, 1, vec![]));
    sequencer.complete(voids[0].id, false);
    let again = sequencer.fill_failed_spans();
    assert_eq!((again.len(), again[0].span), (1, span(5, 15)));
    sequencer.complete(again[0].id, true);
    assert_eq!((sequencer.failed_spans(), sequencer.in_flight()), (0, 0));
}

#[test]
fn i4_gaps_of_earlier_gates_are_filled_once_and_those_of_later_ones_never() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    let mut applied = Applied::default();
    for (source, from, to) in [
        (SourceId::push("orders", 3), 2, 5),
        (SourceId::push("orders", 5), 2, 5),
        (SourceId::request("orders", "a"), 1, 2),
        (SourceId::Stream { name: "db/orders".into(), incarnation: 1 }, 3, 4),
    ] {
        applied.add(&source, span(from, to), 0);
    }
    let voids = sequencer.fill_predecessors_gaps(&applied);
    assert_eq!(voids.iter().map(|void| (&*void.table, void.span)).collect::<Vec<_>>(), [("orders", span(0, 2))]);
    assert_eq!(sequencer.fill_predecessors_gaps(&applied), [], "it is in flight");
    sequencer.complete(voids[0].id, false);
    let again = sequencer.fill_predecessors_gaps(&applied);
    assert_eq!((again.len(), sequencer.failed_spans()), (1, 0));
    sequencer.complete(again[0].id, true);
}

#[test]
fn i6_too_many_failed_spans_stop_new_rows() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    for published in [false, true, false, true, false] {
        let id = publication(sequence(&mut sequencer, None, 1)).id;
        sequencer.complete(id, published);
    }
    assert_eq!(sequence(&mut sequencer, None, 1), Sequenced::TooManyFailedSpans);
    sequencer.fill_failed_spans();
    publication(sequence(&mut sequencer, None, 1));
}

#[test]
fn i3_a_retry_of_a_keyed_request_shares_the_outcome_of_the_first() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    let first = publication(sequence(&mut sequencer, Some("a"), 5));
    assert_eq!((&first.source, first.span), (&SourceId::request("orders", "a"), span(0, 5)));
    assert_eq!(sequence(&mut sequencer, Some("a"), 5), Sequenced::Wait(first.id));
    assert_eq!(sequence(&mut sequencer, Some("a"), 6), Sequenced::KeyReused);
    sequencer.complete(first.id, false);
    let second = publication(sequence(&mut sequencer, Some("a"), 5));
    assert_eq!(
        (sequencer.fill_failed_spans(), second.span),
        (vec![], first.span),
        "a failed request is not filled: its retry comes"
    );
    sequencer.complete(second.id, true);
    assert_eq!(sequence(&mut sequencer, Some("a"), 5), Sequenced::Duplicate);
    assert_eq!(sequence(&mut sequencer, Some("a"), 4), Sequenced::KeyReused);
}

#[test]
fn i3_a_request_that_kv_has_is_recognised_by_applied() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    let mut applied = Applied::default();
    applied.add(&SourceId::request("orders", "a"), span(0, 5), 0);
    assert_eq!(sequencer.sequence((&table(), table().fingerprint), Some("a"), 5, &applied), Sequenced::Duplicate);
    assert_eq!(sequencer.sequence((&table(), table().fingerprint), Some("a"), 6, &applied), Sequenced::KeyReused);
}

#[test]
fn i2_a_request_that_waits_for_kv_is_not_acknowledged_because_its_copy_for_mq_failed() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    let request = publication(sequence(&mut sequencer, Some("a"), 5));
    let header = BatchHeader {
        source: request.source.clone(),
        span: request.span,
        table: request.table.clone(),
        schema: request.schema,
        rows: 5,
        weighted: false,
        positioned: false,
        time: BatchTime::Unknown,
        hours: None,
    };
    let copy = sequencer.backfill(&header).id;
    sequencer.complete(copy, false);
    // It is in a chunk on its way to kv.
    let mut applied = Applied::default();
    applied.add(&request.source, request.span, 0);
    let again = sequencer.sequence((&table(), table().fingerprint), Some("a"), 5, &applied);
    assert_eq!(again, Sequenced::Wait(request.id));
}

#[test]
fn i6_acknowledged_keys_are_remembered_until_kv_has_them_or_there_are_too_many() {
    let mut sequencer = Sequencer::new(4, LIMITS);
    for key in ["a", "b", "c"] {
        let id = publication(sequence(&mut sequencer, Some(key), 1)).id;
        sequencer.complete(id, true);
    }
    assert_eq!(sequencer.requests.len(), 2);
    assert_eq!(sequence(&mut sequencer, Some("b"), 1), Sequenced::Duplicate);
    sequencer.committed([&SourceId::request("orders", "b")]);
    assert_eq!(sequencer.requests.len(), 1, "kv has it now");
}

proptest! {
    #[test]
    fn i2_once_everything_is_complete_every_position_is_published_or_filled(
        outcomes in prop::collection::vec((1u32..9, any::<bool>(), any::<bool>()), 0..40),
    ) {
        let mut sequencer = Sequencer::new(1, SequencerLimits { failed_spans: 1_000, acknowledged_keys: 10 });
        let mut landed: Vec<Span> = Vec::new();
        for (rows, published, void_now) in outcomes {
            let next = publication(sequence(&mut sequencer, None, rows));
            sequencer.complete(next.id, published);
            landed.extend(published.then_some(next.span));
            if void_now {
                for void in sequencer.fill_failed_spans() {
                    sequencer.complete(void.id, published);
                    landed.extend(published.then_some(void.span));
                }
            }
        }
        landed.extend(sequencer.fill_failed_spans().into_iter().map(|void| void.span));
        landed.sort_unstable();
        let tiled = landed.iter().try_fold(Position::ZERO, |at, span| (span.from == at).then_some(span.to));
        prop_assert!(tiled.is_some(), "{landed:?} do not tile");
    }
}
