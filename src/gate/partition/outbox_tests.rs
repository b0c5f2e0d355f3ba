//! What is appended directly, and when; and what mq gets afterwards.

use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::batch::{BatchHeader, BatchTime};

use super::super::sequencer::{Sequenced, Sequencer, SequencerLimits};
use super::*;
use crate::parse::row_reader::tests::table;

/// Batches of two rows each, as a sequencer names them.
fn batches(count: usize) -> Vec<(PublicationId, Batch)> {
    let mut sequencer = Sequencer::new(1, SequencerLimits { failed_spans: 10, acknowledged_keys: 10 });
    let batch = |_| match sequencer.sequence((&table(), table().fingerprint), None, 2, &Applied::default()) {
        Sequenced::Publish(publication) => {
            let header = BatchHeader {
                source: publication.source,
                span: publication.span,
                table: publication.table,
                schema: publication.schema,
                rows: 2,
                weighted: false,
                positioned: false,
                time: BatchTime::watermark(77),
                hours: None,
            };
            (publication.id, Batch { header, body: Bytes::from_static(&[0; 100]) })
        }
        other => panic!("{other:?}"),
    };
    (0..count).map(batch).collect()
}

fn targets(direct: Vec<(AckTarget, Batch)>) -> Vec<AckTarget> {
    assert!(
        direct.iter().all(|(_, batch)| batch.header.time == BatchTime::Created(77)),
        "direct appends carry no watermark"
    );
    direct.into_iter().map(|(target, _)| target).collect()
}

#[test]
fn i2_nothing_overtakes_what_mq_may_still_acknowledge() {
    let mut outbox = Outbox::new(1, 1 << 20, 100);
    let all = batches(4);
    let of = |index: usize| AckTarget::Publication(all[index].0);
    all[..3].iter().cloned().for_each(|(id, batch)| outbox.handed_to_mq(id, batch));
    assert!(outbox.mq_refused(all[1].0).is_some() && outbox.is_mq_down());
    assert_eq!(targets(outbox.take_direct(0)), [], "the first may be in mq, and its sender be told so");
    outbox.skip_mq(all[3].0, all[3].1.clone());
    assert!(outbox.mq_refused(all[0].0).is_some());
    assert_eq!(targets(outbox.take_direct(5)), [of(0), of(1)]);
    assert!(outbox.mq_refused(all[2].0).is_some() && outbox.mq_refused(all[2].0).is_none(), "once");
    assert_eq!(targets(outbox.take_direct(7)), [of(2), of(3)]);
    assert_eq!((outbox.overdue(10, 5), outbox.undecided()), (vec![all[0].0, all[1].0], 4));
    outbox.direct_committed(all[0].0);
    assert_eq!(outbox.abandon_direct(), [all[1].0, all[2].0, all[3].0]);
    assert!(!outbox.has_direct() && !outbox.is_mq_down());
}

#[test]
fn i2_rows_whose_span_another_gate_may_have_filled_in_mq_are_left_to_kv() {
    let mut outbox = Outbox::new(1, 1 << 20, 100);
    let all = batches(4);
    all[..3].iter().cloned().for_each(|(id, batch)| outbox.handed_to_mq(id, batch));
    assert!([1, 0].into_iter().all(|index| outbox.mq_refused(all[index].0).is_some()));
    outbox.take_direct(0);
    outbox.mq_accepted(0, all[3].0, 0);
    assert_eq!(outbox.next_stranded().map(|(id, _)| id), Some(all[0].0), "mq is back, and has nothing later");
    outbox.mq_accepted(0, all[2].0, 1);
    assert_eq!(outbox.next_stranded(), None, "the third batch shows a gap before it");
}

#[test]
fn mq_is_probed_while_it_is_down_and_used_again_once_it_accepts_anything() {
    let mut outbox = Outbox::new(1, 1 << 20, 100);
    let all = batches(3);
    assert!(!outbox.wants_probe());
    outbox.handed_to_mq(all[0].0, all[0].1.clone());
    outbox.mq_refused(all[0].0);
    assert!(outbox.wants_probe());
    outbox.probe_sent(all[1].0);
    assert!(!outbox.wants_probe(), "one at a time");
    assert!(outbox.mq_refused(all[1].0).is_none(), "it has no rows");
    assert!(outbox.wants_probe() && outbox.is_mq_down());
    outbox.probe_sent(all[2].0);
    outbox.mq_accepted(0, all[2].0, 0);
    assert!(!outbox.wants_probe() && !outbox.is_mq_down());
}

#[test]
fn i2_direct_appends_are_backfilled_when_mq_is_back() {
    let mut outbox = Outbox::new(1, 1 << 20, 100);
    let all = batches(8);
    for (id, batch) in &all[..6] {
        outbox.handed_to_mq(*id, batch.clone());
        outbox.mq_refused(*id);
    }
    outbox.take_direct(0);
    all[..6].iter().for_each(|(id, _)| assert_eq!(outbox.direct_committed(*id), Some(0)));
    assert_eq!(outbox.next_backfill(), None, "mq is down");
    outbox.mq_accepted(0, all[6].0, 0);
    let mut copied = Vec::new();
    while let Some(batch) = outbox.next_backfill() {
        outbox.backfilling(all[copied.len()].0, batch.clone());
        copied.push(batch.header.span);
    }
    assert_eq!(copied, all[..4].iter().map(|(_, batch)| batch.header.span).collect::<Vec<_>>(), "a few at a time");
    assert!(outbox.mq_refused(all[0].0).is_none(), "kv has its rows");
    outbox.mq_accepted(0, all[1].0, 1);
    let next = [(); 2].map(|()| outbox.next_backfill().map(|batch| batch.header.span));
    assert_eq!(next, [all[4].1.header.span, all[5].1.header.span].map(Some));
    assert_eq!(outbox.next_backfill().map(|batch| batch.header.span), Some(all[0].1.header.span), "again");
}

#[test]
fn i6_what_mq_has_and_kv_not_is_remembered_up_to_a_limit() {
    let all = batches(5);
    let mut outbox = Outbox::new(1, 3 * all[0].1.size(), 100);
    for (offset, (id, batch)) in (7..).zip(all.iter().cloned()) {
        outbox.handed_to_mq(id, batch);
        outbox.mq_accepted(0, id, offset);
    }
    assert_eq!(outbox.take_lost(|it| it.offset < 10, |_| true), []);
    let unread: Vec<_> = outbox.take_lost(|_| true, |_| false).into_iter().map(|batch| batch.header.span).collect();
    assert_eq!(unread, all[3..].iter().map(|(_, batch)| batch.header.span).collect::<Vec<_>>());
    assert!(!outbox.has_unread());
}
