//! Publishing while mq, gates or both take nothing.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::batch::{BatchHeader, BatchTime};
use holdfast_model::id::SourceId;
use holdfast_model::position::Position;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_rpc::direct_append::DirectAppendOutcome;
use holdfast_tiers::mq::MqRead;
use holdfast_tiers::mq::memory::MemoryMq;
use holdfast_tiers::{TierError, TierFuture};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;

const SOON: Duration = Duration::from_secs(10);

/// Gates whose kv is down.
struct Helpless;

impl DirectGates for Helpless {
    fn append_direct(&self, _: PartitionId, _: Batch, _: u32) -> BoxFuture<'_, DirectAppendOutcome> {
        std::future::ready(DirectAppendOutcome::Failed { reason: "kv is away".into() }).boxed()
    }
}

fn outgoing(from: u128) -> OutgoingBatch {
    let header = BatchHeader {
        source: SourceId::mq(),
        span: Span::new(Position(from), Position(from + 1)),
        table: "orders".into(),
        schema: 1,
        rows: 1,
        weighted: false,
        positioned: false,
        time: BatchTime::watermark(77),
        hours: None,
    };
    OutgoingBatch {
        table: 0,
        partition: PartitionId(0),
        batch: Batch { header, body: Bytes::from_static(b"row") },
        changes: 1,
    }
}

/// Publishes two batches while mq is unavailable, and waits for them once it is back.
async fn publish_over_an_outage(may_pass: bool) {
    let mq = Arc::new(MemoryMq::new(1));
    let settings = Settings { retry_first: Millis(5), retry_most: Millis(20), ..Settings::defaults() };
    let mut publisher = BatchPublisher::new(mq.clone(), Arc::new(settings)).with_gates(Arc::new(Helpless));
    mq.set_up(false);
    for from in 0..2 {
        publisher.publish(outgoing(from)).await;
    }
    if may_pass {
        publisher.allow_direct_path();
    }
    assert!(timeout(Duration::from_millis(100), publisher.next_acked()).await.is_err(), "nobody takes them");
    mq.set_up(true);
    for _ in 0..2 {
        let acked = timeout(SOON, publisher.next_acked()).await.expect("mq is asked again");
        assert!(acked.is_some());
    }
    assert!(!publisher.is_mq_down() && publisher.close_direct_path_if_clean());
}

#[tokio::test]
async fn batches_reach_mq_when_it_is_back_although_gates_refuse_them() {
    publish_over_an_outage(true).await;
}

#[tokio::test]
async fn i7_batches_reach_mq_when_it_is_back_although_no_master_has_recorded_the_direct_path() {
    publish_over_an_outage(false).await;
}

#[tokio::test]
async fn an_acknowledgement_wakes_no_other_batch() {
    let publisher = BatchPublisher::new(Arc::new(MemoryMq::new(1)), Arc::new(Settings::defaults()));
    let delivery = async |from| {
        let OutgoingBatch { partition, batch, changes, .. } = outgoing(from);
        let (mq_health, backoff) = (publisher.mq_health.clone(), publisher.settings.retry());
        Delivery { mq_health, backoff, partition, memory: publisher.reserve(&batch).await, batch, changes, turn: None }
    };
    let polls = Arc::new(AtomicUsize::new(0));
    let counted = polls.clone();
    let unanswered = std::future::poll_fn(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        std::task::Poll::Pending
    });
    tokio::spawn(delivery(0).await.run(Some(unanswered.boxed())));
    for from in 1..9 {
        tokio::task::yield_now().await;
        let next = delivery(from).await;
        let published = next.try_mq();
        assert!(next.run(published).await.is_some());
    }
    assert_eq!(polls.load(Ordering::Relaxed), 1);
}

/// Gates that accept everything.
struct Willing;

impl DirectGates for Willing {
    fn append_direct(&self, _: PartitionId, _: Batch, _: u32) -> BoxFuture<'_, DirectAppendOutcome> {
        std::future::ready(DirectAppendOutcome::Committed).boxed()
    }
}

#[tokio::test]
async fn a_retained_batch_stays_in_memory_until_mq_has_it() {
    let mq = Arc::new(MemoryMq::new(1));
    let (first, most, one) = (Millis(5), Millis(20), ByteSize(1 << 10));
    let settings = Settings { retry_first: first, retry_most: most, in_flight_bytes: one, ..Settings::defaults() };
    let mut publisher = BatchPublisher::new(mq.clone(), Arc::new(settings)).with_gates(Arc::new(Willing));
    publisher.allow_direct_path();
    mq.set_up(false);
    // Memory has room for one of them.
    for from in 0..2 {
        publisher.publish(outgoing(from)).await;
    }
    assert!(timeout(Duration::from_millis(100), publisher.next_acked()).await.is_err(), "mq has none");
    assert!(publisher.must_reread() && publisher.is_retaining());
    mq.set_up(true);
    assert!(timeout(SOON, publisher.next_acked()).await.expect("mq is asked again").is_some());
    assert!(publisher.must_reread() && !publisher.is_retaining(), "now the other one can be read again");
}

/// Accepts the first batch, never answers for the second, and refuses all others.
#[derive(Default)]
struct Dying(AtomicUsize);

impl Mq for Dying {
    fn publish(&self, _: PartitionId, _: Batch) -> TierFuture<'static, Offset> {
        match self.0.fetch_add(1, Ordering::Relaxed) {
            0 => std::future::ready(Ok(0)).boxed(),
            1 => std::future::pending().boxed(),
            _ => std::future::ready(Err(TierError::Unavailable { tier: "mq", reason: "gone".into() })).boxed(),
        }
    }

    fn read(&self, _: PartitionId, _: Offset, _: usize) -> TierFuture<'_, MqRead> {
        unreachable!("nobody reads here")
    }

    fn wait_for_offset(&self, _: PartitionId, _: Offset) -> TierFuture<'_, ()> {
        unreachable!("nobody reads here")
    }

    fn trim(&self, _: PartitionId, _: Offset) -> TierFuture<'_, ()> {
        unreachable!("nobody trims here")
    }
}

/// Gates that report what they were given.
struct Telling(mpsc::UnboundedSender<Span>);

impl DirectGates for Telling {
    fn append_direct(&self, _: PartitionId, batch: Batch, _: u32) -> BoxFuture<'_, DirectAppendOutcome> {
        self.0.send(batch.header.span).expect("the test listens");
        std::future::ready(DirectAppendOutcome::Committed).boxed()
    }
}

#[tokio::test]
async fn gates_get_the_last_batches_of_mq_and_those_without_an_answer() {
    let (told, mut given) = mpsc::unbounded_channel();
    let mq = Arc::new(Dying::default());
    let mut publisher = BatchPublisher::new(mq, Arc::new(Settings::defaults())).with_gates(Arc::new(Telling(told)));
    publisher.publish(outgoing(0)).await;
    assert!(publisher.next_acked().await.is_some());
    publisher.publish(outgoing(1)).await;
    publisher.publish(outgoing(2)).await;
    publisher.allow_direct_path();
    for number in 0..3 {
        let span = timeout(SOON, given.recv()).await.expect("no batch waits for an answer of mq");
        assert_eq!(span, Some(outgoing(number).batch.header.span), "in order");
    }
}
