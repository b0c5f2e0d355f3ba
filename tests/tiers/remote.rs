//! Tiers of another process, beyond their suites: they become unreachable and return, and keep the order of writes.
//!
//! Invariant: see `holdfast::tiers::remote`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use holdfast::model::id::{PartitionId, Tip};
use holdfast::model::units::Millis;
use holdfast::net::link::{CallRefusalKind, NetError, StreamReader, StreamWriter};
use holdfast::net::service::STORE;
use holdfast::runtime::clock::Clock;
use holdfast::tiers::kv::memory::MemoryKv;
use holdfast::tiers::kv::{Append, ChunkRead, Head, Kv, Snapshot};
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::memory::MemoryMq;
use holdfast::tiers::remote::client::RemoteStore;
use holdfast::tiers::remote::kv::RemoteKv;
use holdfast::tiers::remote::mq::RemoteMq;
use holdfast::tiers::remote::reply;
use holdfast::tiers::remote::request::{TierCall, TierRequest};
use holdfast::tiers::remote::server::server_service::LocalTiers;
use holdfast::tiers::remote::sink::RemoteSink;
use holdfast::tiers::remote::stream_items::{self, Opening, PublicationItem, PublishResult};
use holdfast::tiers::{Sink, SinkWrite, TierError, TierFuture};
use tokio::sync::Semaphore;

use crate::remote_nodes::{RemoteStoreNodes, config, in_memory, runtime};
use crate::sink::{block, key, query, record};
use crate::{P0, P1, PARTITIONS, batch, chunk, tip, wait};

const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Waits until a condition holds.
pub fn eventually(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < TIME_LIMIT, "never: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn is_unavailable<T: std::fmt::Debug>(result: Result<T, TierError>, tier: &str) -> String {
    match result.unwrap_err() {
        TierError::Unavailable { tier: found, reason } if found == tier => reason,
        other => panic!("{other}"),
    }
}

fn appending(previous: Tip, id: Tip) -> Append {
    Append { chunk: chunk(previous, id, 1), offset: 1, applied: vec![], forget: vec![] }
}

#[test]
fn a_lost_store_is_unavailable_at_once_and_works_again_later() {
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let (mq, store) = (loan.mq(), loan.store());
    let (kv, hot) = (RemoteKv::new(&store), RemoteSink::hot(&store));
    for round in 0..3u64 {
        assert_eq!(wait(mq.publish(P0, batch(round, 100))).unwrap(), round);
        let previous = if round == 0 { Tip::default() } else { tip(1, round) };
        wait(kv.append(P0, appending(previous, tip(1, round + 1)))).unwrap();
        let waiting = {
            let mq = mq.clone();
            thread::spawn(move || wait(mq.wait_for_offset(P0, 1_000)))
        };
        // The wait for batches uses another stream.
        let streams = 2 * (round as usize + 1);
        eventually("the wait is there", || loan.counted.streams.load(Ordering::Relaxed) == streams);
        loan.take_down();
        let begun = Instant::now();
        is_unavailable(waiting.join().unwrap(), "mq");
        is_unavailable(wait(mq.publish(P0, batch(9, 100))), "mq");
        is_unavailable(wait(mq.read(P0, 0, 1)), "mq");
        is_unavailable(wait(mq.wait_for_offset(P0, 0)), "mq");
        is_unavailable(wait(kv.head(P0)), "kv");
        is_unavailable(wait(kv.snapshot(P0)), "kv");
        is_unavailable(wait(hot.head(P0)), "hot");
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
        loan.bring_up();
        wait(mq.wait_for_offset(P0, round)).unwrap();
        assert_eq!(wait(kv.head(P0)).unwrap().tip, tip(1, round + 1));
    }
}

#[test]
fn before_the_first_connection_a_missing_store_is_no_outage() {
    let (settings, body) = (config().tiers.remote, config().net.body);
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let known = Arc::new(Mutex::new(None));
    let link = known.clone();
    let store = RemoteStore::new(Arc::new(move || link.lock().unwrap().clone()), settings, body);
    let kv = RemoteKv::new(&store);
    match wait(kv.head(P0)).unwrap_err() {
        TierError::Busy { reason, .. } => assert!(reason.contains("not heard of a store"), "{reason}"),
        other => panic!("{other}"),
    }
    *known.lock().unwrap() = Some(loan.link.clone());
    wait(kv.head(P0)).unwrap();
    *known.lock().unwrap() = None;
    let reason = is_unavailable(wait(kv.head(P0)), "kv");
    assert!(reason.contains("no store"), "{reason}");
}

/// Connections break at random. Each publisher's batches stay in their order, acknowledged ones are at their offset,
/// and none is stored twice.
#[test]
fn publications_keep_their_order_while_connections_break() {
    let inner = Arc::new(MemoryMq::new(PARTITIONS));
    let loan = RemoteStoreNodes::of(LocalTiers { mq: inner.clone(), ..in_memory(PARTITIONS) });
    let mq = loan.mq();
    const EACH: u64 = 1 << 32;
    let (over, heard) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let publishers: Vec<_> = (0..4u64)
        .map(|publisher| {
            let (mq, over, heard) = (mq.clone(), over.clone(), heard.clone());
            thread::spawn(move || {
                let mut acknowledged = Vec::new();
                for step in 0.. {
                    if over.load(Ordering::Relaxed) {
                        break;
                    }
                    let calls: Vec<_> = (0..20)
                        .map(|call| {
                            let number = publisher * EACH + step * 20 + call;
                            let bytes = if call == 7 { 300_000 } else { 2_000 };
                            (number, mq.publish(P0, batch(number, bytes)))
                        })
                        .collect();
                    for (number, published) in calls {
                        match wait(published) {
                            Ok(offset) => {
                                acknowledged.push((offset, number));
                                heard.fetch_add(1, Ordering::Relaxed);
                            }
                            Err(error) => assert!(error.is_retryable(), "{error}"),
                        }
                    }
                    thread::sleep(Duration::from_millis(5));
                }
                acknowledged
            })
        })
        .collect();
    for _ in 0..5 {
        let before = heard.load(Ordering::Relaxed);
        eventually("some are acknowledged", || heard.load(Ordering::Relaxed) > before + 40);
        loan.take_down();
        loan.bring_up();
    }
    over.store(true, Ordering::Relaxed);
    let acknowledged: Vec<_> = publishers.into_iter().flat_map(|publisher| publisher.join().unwrap()).collect();
    let all = wait(inner.read(P0, 0, usize::MAX)).unwrap().batches;
    let numbers: Vec<u64> = all.iter().map(|(_, batch)| batch.header.span.from.0 as u64).collect();
    for publisher in 0..4 {
        let own: Vec<u64> = numbers.iter().copied().filter(|number| number / EACH == publisher).collect();
        assert!(own.windows(2).all(|pair| pair[0] < pair[1]), "of publisher {publisher}: {own:?}");
    }
    assert!(acknowledged.len() > 200, "{}", acknowledged.len());
    for (offset, number) in acknowledged {
        assert_eq!(numbers[offset as usize], number);
    }
    for (offset, found) in &all {
        assert_eq!(found.body, batch(numbers[*offset as usize], found.body.len()).body);
    }
}

#[test]
fn hundreds_of_waits_take_one_stream_and_no_call() {
    const MANY: u16 = 600;
    let inner = Arc::new(MemoryMq::new(MANY));
    let loan = RemoteStoreNodes::of(LocalTiers { mq: inner.clone(), ..in_memory(MANY) });
    let mq = loan.mq();
    for round in 0..3 {
        let mut waits = futures::future::join_all((0..MANY).map(|id| mq.wait_for_offset(PartitionId(id), round)));
        assert!(wait(async { tokio::time::timeout(Duration::from_millis(50), &mut waits).await }).is_err());
        for id in 0..MANY {
            wait(inner.publish(PartitionId(id), batch(1, 10))).unwrap();
        }
        for result in wait(async { tokio::time::timeout(TIME_LIMIT, waits).await.unwrap() }) {
            result.unwrap();
        }
    }
    let counted = &loan.counted;
    assert_eq!((counted.calls.load(Ordering::Relaxed), counted.streams.load(Ordering::Relaxed)), (0, 1));
    inner.set_up(false);
    let reason = is_unavailable(wait(mq.wait_for_offset(P0, 99)), "mq");
    assert!(reason.contains("it is down"), "{reason}");
}

fn noise(bytes: usize) -> Bytes {
    (0..bytes).map(|index| (index * 31 + (index >> 8) * 7 + (index >> 16)) as u8).collect::<Vec<_>>().into()
}

#[test]
fn data_too_long_for_one_call_is_sent_as_a_stream() {
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let store = loan.store();
    let kv = RemoteKv::new(&store);
    let snapshot = Snapshot { epoch: 1, state: noise(40 << 20) };
    wait(kv.put_snapshot(P0, snapshot.clone())).unwrap();
    assert!(wait(kv.snapshot(P0)).unwrap() == Some(snapshot), "the snapshot is what it was");

    let mut append = appending(Tip::default(), tip(1, 1));
    append.chunk.batches[1].body = noise(20 << 20);
    wait(kv.append(P0, append.clone())).unwrap();
    let read = wait(kv.chunks(P0, Tip::default(), 1)).unwrap();
    assert!(read == ChunkRead::Next(vec![append.chunk]), "the chunk is what it was");

    for sink in [RemoteSink::hot(&store), RemoteSink::cache(&store)] {
        let mut blocks: Vec<_> = (0..2_000).map(|n| (key(1, n), block(tip(1, 1), 10_000))).collect();
        blocks.push((key(1, 5_000), block(tip(1, 1), 18 << 20)));
        let write = SinkWrite { tip: tip(1, 1), blocks, record: Some(record(tip(1, 1))), ..SinkWrite::default() };
        wait(sink.write(P0, write.clone())).unwrap();
        let read = wait(sink.read(P0, query(None, 0..=9))).unwrap();
        assert!(read.blocks == write.blocks && !read.is_incomplete(), "the blocks are what they were");
        let late = wait(sink.write(P0, write)).unwrap_err();
        assert!(matches!(late, TierError::Moved { found, .. } if found == tip(1, 1)), "{late}");
    }

    let mq = loan.mq();
    let large = holdfast::model::batch::Batch { body: noise(24 << 20), ..batch(0, 0) };
    assert_eq!(wait(mq.publish(P0, large.clone())).unwrap(), 0);
    assert!(wait(mq.read(P0, 0, 1)).unwrap().batches == [(0, large)], "the batch is what it was");
}

/// A kv tier in which every append waits for a permit.
struct SlowKv {
    inner: MemoryKv,
    gate: Semaphore,
    begun: Semaphore,
}

impl SlowKv {
    fn new() -> Arc<Self> {
        Arc::new(Self { inner: MemoryKv::new(PARTITIONS), gate: Semaphore::new(0), begun: Semaphore::new(0) })
    }
}

impl Kv for SlowKv {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, Head> {
        self.inner.head(partition)
    }

    fn append(&self, partition: PartitionId, append: Append) -> TierFuture<'_, ()> {
        async move {
            self.begun.add_permits(1);
            self.gate.acquire().await.unwrap().forget();
            self.inner.append(partition, append).await
        }
        .boxed()
    }

    fn chunks(&self, partition: PartitionId, after: Tip, max_bytes: usize) -> TierFuture<'_, ChunkRead> {
        self.inner.chunks(partition, after, max_bytes)
    }

    fn put_snapshot(&self, partition: PartitionId, snapshot: Snapshot) -> TierFuture<'_, ()> {
        self.inner.put_snapshot(partition, snapshot)
    }

    fn snapshot(&self, partition: PartitionId) -> TierFuture<'_, Option<Snapshot>> {
        self.inner.snapshot(partition)
    }

    fn trim(&self, partition: PartitionId, through: Tip, before_ms: i64) -> TierFuture<'_, ()> {
        self.inner.trim(partition, through, before_ms)
    }
}

#[test]
fn a_write_that_has_begun_is_finished_without_its_caller() {
    for take_down in [false, true] {
        let slow = SlowKv::new();
        let loan = RemoteStoreNodes::of(LocalTiers { kv: slow.clone(), ..in_memory(PARTITIONS) });
        let kv = RemoteKv::new(&loan.store());
        let begun = async {
            let append = kv.append(P0, appending(Tip::default(), tip(1, 1)));
            let begun = slow.begun.acquire();
            futures::pin_mut!(append, begun);
            // The caller drops the append as soon as kv has begun it.
            drop(futures::future::select(append, begun).await);
        };
        wait(async { tokio::time::timeout(TIME_LIMIT, begun).await }).unwrap();
        if take_down {
            loan.take_down();
        }
        thread::sleep(Duration::from_millis(50));
        slow.gate.add_permits(1);
        eventually("it is done", || wait(slow.inner.head(P0)).unwrap().tip == tip(1, 1));
    }
}

#[test]
fn a_tier_that_never_answers_is_unavailable_after_the_deadline_and_stops_no_other() {
    let mut config = config();
    config.tiers.remote.deadline = Millis(200);
    let slow = SlowKv::new();
    let loan = RemoteStoreNodes::with(config, LocalTiers { kv: slow, ..in_memory(PARTITIONS) });
    let kv = RemoteKv::new(&loan.store());
    let begun = Instant::now();
    is_unavailable(wait(kv.append(P0, appending(Tip::default(), tip(1, 1)))), "kv");
    assert!((Duration::from_millis(200)..TIME_LIMIT).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    eventually("another call is answered", || wait(kv.head(P0)).is_ok());
}

#[test]
fn publications_beyond_the_memory_for_them_are_refused_at_once() {
    let mut config = config();
    config.tiers.remote.publish_memory = "1MiB".parse().unwrap();
    let loan = RemoteStoreNodes::with(config, in_memory(PARTITIONS));
    let mq = loan.mq();
    eventually("one that comes while another is under way is refused", || {
        let first = mq.publish(P0, batch(0, 2 << 20));
        let second = wait(mq.publish(P0, batch(1, 10)));
        wait(first).expect("there is always room for one");
        matches!(second, Err(TierError::Busy { tier: "mq", .. }))
    });
    wait(mq.publish(P0, batch(1, 10))).expect("the room is free again");
}

#[test]
fn more_calls_than_a_connection_takes_wait_for_their_turn() {
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let kv = RemoteKv::new(&loan.store());
    wait(kv.append(P0, appending(Tip::default(), tip(1, 1)))).unwrap();
    let heads = wait(futures::future::join_all((0..3_000).map(|_| kv.head(P0))));
    assert!(heads.into_iter().all(|head| head.unwrap().tip == tip(1, 1)));
    let snapshots = wait(futures::future::join_all((0..300).map(|_| kv.snapshot(P0))));
    assert!(snapshots.into_iter().all(|snapshot| snapshot == Ok(None)));
}

#[test]
fn i6_invalid_requests_are_refused_and_do_no_harm() {
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let kv = RemoteKv::new(&loan.store());
    let call = |body: Bytes| wait(loan.link.call(STORE, body, TIME_LIMIT));
    let forward = TierRequest { partition: PartitionId(PARTITIONS), max_reply: 0, call: TierCall::KvHead };
    for body in [Bytes::new(), noise(3), noise(100_000), forward.seal(vec![]).to_bytes()] {
        let refused = call(body).unwrap_err();
        let is_malformed = |kind| kind == CallRefusalKind::Malformed;
        assert!(matches!(&refused, NetError::Refused { refusal, .. } if is_malformed(refusal.kind)), "{refused}");
    }
    for opening in [
        noise(7),
        stream_items::seal(&Opening::Request { bytes: u64::MAX }),
        stream_items::seal(&Opening::Request { bytes: 3 }),
        stream_items::seal(&Opening::Publish { instance: 1, session: 1 }),
        stream_items::seal(&Opening::Watch),
    ] {
        let (mut writer, mut reader) = loan.link.open(STORE).unwrap();
        wait(async {
            writer.write(opening).await.unwrap();
            // The store may have closed the stream already.
            let _ = writer.write(noise(50)).await;
            let ended = tokio::time::timeout(TIME_LIMIT, reader.read()).await.expect("the store ends it");
            assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
        });
    }
    wait(kv.append(P0, appending(Tip::default(), tip(1, 1)))).unwrap();
}

#[test]
fn an_older_snapshot_does_not_replace_a_newer_one() {
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let put = |partition, number, instance| {
        let state = Bytes::copy_from_slice(&[number as u8]);
        let call = TierCall::KvPutSnapshot { epoch: 1, bytes: 1, instance, number };
        let question = TierRequest { partition, max_reply: 1 << 10, call }.seal(vec![state]).to_bytes();
        let answer = wait(loan.link.call(STORE, question, TIME_LIMIT)).unwrap();
        reply::decode::<()>(answer).unwrap() == Some(Ok(()))
    };
    assert!(put(P0, 5, 1));
    assert!(!put(P0, 4, 1) && !put(P0, 5, 1), "its writer has put a later one");
    assert!(put(P1, 4, 1), "that was another partition");
    assert!(put(P0, 2, 2), "numbers of another writer say nothing");
    let kv = RemoteKv::new(&loan.store());
    assert_eq!(wait(kv.snapshot(P0)).unwrap().unwrap().state[0], 2);
}

#[test]
fn batches_of_an_older_session_are_refused_after_a_newer_one_has_begun() {
    let loan = RemoteStoreNodes::of(in_memory(PARTITIONS));
    let open = |session| -> (StreamWriter, StreamReader) {
        let (mut writer, reader) = loan.link.open(STORE).unwrap();
        wait(writer.write(stream_items::seal(&Opening::Publish { instance: 7, session }))).unwrap();
        (writer, reader)
    };
    let publish = |(writer, reader): &mut (StreamWriter, StreamReader), number| {
        let (item, _) = PublicationItem::seal(number, P0, batch(number, 10));
        wait(async {
            // The store may have closed it.
            let _ = writer.write(item).await;
            let item = tokio::time::timeout(TIME_LIMIT, reader.read()).await.unwrap().ok().flatten()?;
            stream_items::open::<Vec<PublishResult>>(&item).ok()?[0].1.clone().ok()
        })
    };
    let mut old = open(1);
    assert_eq!(publish(&mut old, 1), Some(0));
    let mut new = open(2);
    assert_eq!(publish(&mut new, 1), Some(1));
    assert_eq!(publish(&mut old, 2), None);
    assert_eq!(publish(&mut open(2), 1), None, "a session is begun once");
    assert_eq!(publish(&mut new, 2), Some(2));
}

#[test]
fn a_store_that_is_handed_over_fails_no_publication_and_each_is_done_once_in_order() {
    let tiers = in_memory(PARTITIONS);
    let stores = [(); 4].map(|()| RemoteStoreNodes::of(tiers.clone()));
    let current = Arc::new(Mutex::new(stores[0].link.clone()));
    let (link, config) = (current.clone(), config());
    let link_to = Arc::new(move || Some(link.lock().unwrap().clone()));
    let _within = runtime().enter();
    let mq = RemoteMq::of_moving_store(&RemoteStore::new(link_to, config.tiers.remote, config.net.body), Clock::System);
    let mut published = Vec::new();
    let mut publish = |count| (0..count).for_each(|_| published.push(mq.publish(P0, batch(published.len() as u64, 9))));
    for (former, next) in stores.iter().zip(&stores[1..]) {
        let before = wait(tiers.mq.read(P0, u64::MAX, 0)).unwrap().end;
        publish(300);
        wait(tiers.mq.wait_for_offset(P0, before)).unwrap();
        wait(former.counted.server.stop_publications());
        let streams = former.counted.streams.load(Ordering::Relaxed);
        publish(10);
        eventually("it is asked again", || former.counted.streams.load(Ordering::Relaxed) > streams);
        *current.lock().unwrap() = next.link.clone();
    }
    let offsets: Vec<_> = published.into_iter().map(|it| wait(it).unwrap()).collect();
    assert_eq!(offsets, Vec::from_iter(0..930));
    let stored = wait(tiers.mq.read(P0, 0, usize::MAX)).unwrap().batches;
    assert_eq!(stored, Vec::from_iter((0..930).map(|offset| (offset, batch(offset, 9)))));
}
