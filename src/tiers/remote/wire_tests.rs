use holdfast_model::applied::Applied;
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::block::MetricTableId;
use holdfast_model::codec;
use holdfast_model::id::Key;
use holdfast_model::position::{Position, Span};
use proptest::prelude::*;

use super::*;
use crate::kv::{ChunkRead, Head, Snapshot};
use crate::mq::MqRead;
use crate::remote::reply;
use crate::remote::stream_items::{self, Opening, PublicationItem, PublishResult, Watch, WatchResult};
use crate::{SinkHead, SinkRead, TierError};

fn span(from: u128, to: u128) -> Span {
    Span { from: Position(from), to: Position(to) }
}

fn batch(spans: Span, bytes: usize) -> Batch {
    let header = BatchHeader {
        source: SourceId::push("orders", 1),
        span: spans,
        table: "orders".into(),
        schema: 7,
        rows: 3,
        weighted: false,
        positioned: false,
        time: BatchTime::watermark(5),
        hours: Some((1, 2)),
    };
    Batch { header, body: Bytes::from(vec![7; bytes]) }
}

fn chunk(previous: Tip, id: Tip) -> Chunk {
    Chunk { id, previous, at_ms: 9, batches: vec![batch(span(0, 5), 100), batch(span(5, 5), 0)] }
}

fn applied() -> Applied {
    let mut applied = Applied::default();
    applied.add(&SourceId::push("orders", 1), span(0, 10), 1);
    applied.add(&SourceId::push("orders", 1), span(20, 30), 2);
    applied.add(&SourceId::Request(5), span(0, 3), 3);
    applied
}

fn append(chunk: Chunk) -> Append {
    let applied = applied().delta([&SourceId::Request(5)]);
    Append { chunk, offset: 4, applied, forget: vec![SourceId::Request(1)] }
}

fn key(key: Key) -> BlockKey {
    BlockKey { table: MetricTableId(7), day: -1, key }
}

fn write() -> SinkWrite {
    let version = Tip::new(1, 2);
    let record = Record { version, base: Tip::new(1, 1), as_of_ms: 7, ..Record::default() };
    SinkWrite {
        expect: Tip::new(1, 1),
        tip: version,
        announce: applied().delta([&SourceId::push("orders", 1)]),
        forget: vec![SourceId::Request(9)],
        blocks: (0..5)
            .map(|n| (key(Key::int(n)), StoredBlock { version, rows: vec![n as u8; 10 * n as usize].into() }))
            .collect(),
        remove: vec![key(Key::text("größe"))],
        anew: vec![MetricTableId(7)],
        record: Some(record),
        ..SinkWrite::default()
    }
}

fn sealed(call: TierCall, bodies: Vec<Bytes>) -> Bytes {
    TierRequest { partition: PartitionId(3), max_reply: 100, call }.seal(bodies).to_bytes()
}

fn appending(append: Append) -> Bytes {
    let mut bodies = Vec::new();
    let meta = append.split(&mut bodies);
    sealed(TierCall::KvAppend(meta), bodies)
}

fn writing(write: SinkWrite) -> Bytes {
    let mut bodies = Vec::new();
    let meta = write.split(&mut bodies);
    sealed(TierCall::SinkWrite(SinkName::Hot, meta), bodies)
}

/// Does all that a store does with a request before it passes it to a tier.
fn take(bytes: Bytes) -> Result<(), CodecError> {
    let (request, mut bodies) = TierRequest::open(bytes, 4)?;
    match request.call {
        TierCall::KvAppend(meta) => drop(Append::join(meta, &mut bodies)?),
        TierCall::SinkWrite(_, meta) => drop(SinkWrite::join(meta, &mut bodies)?),
        TierCall::SinkRead(_, query) => query.check()?,
        TierCall::KvPutSnapshot { bytes, .. } => drop(bodies.take(bytes)?),
        _ => {}
    }
    bodies.end()
}

#[test]
fn questions_arrive_as_they_were_put() {
    let (request, mut bodies) = TierRequest::open(appending(append(chunk(Tip::default(), Tip::new(1, 1)))), 4).unwrap();
    let TierCall::KvAppend(meta) = request.call else { panic!("it was an append") };
    assert_eq!(Append::join(meta, &mut bodies).unwrap(), append(chunk(Tip::default(), Tip::new(1, 1))));
    bodies.end().unwrap();

    let (request, mut bodies) = TierRequest::open(writing(write()), 4).unwrap();
    let TierCall::SinkWrite(SinkName::Hot, meta) = request.call else { panic!("it was a write to hot") };
    assert_eq!(SinkWrite::join(meta, &mut bodies).unwrap(), write());
    bodies.end().unwrap();
    assert_eq!(request.partition, PartitionId(3));
}

#[test]
fn questions_that_a_tier_would_take_for_a_bug_are_refused() {
    let refused = |bytes: Bytes, words: &str| {
        let error = take(bytes).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    };
    take(appending(append(chunk(Tip::default(), Tip::new(1, 1))))).unwrap();
    take(writing(write())).unwrap();
    let elsewhere =
        TierRequest { partition: PartitionId(4), max_reply: 0, call: TierCall::KvHead }.seal(vec![]).to_bytes();
    refused(elsewhere, "no such partition");
    refused(appending(append(chunk(Tip::new(1, 1), Tip::new(1, 1)))), "not above");
    refused(writing(SinkWrite { tip: Tip::new(1, 1), ..write() }), "forward");
    refused(writing(SinkWrite { record: None, ..write() }), "beside a record");
    let mut backwards = chunk(Tip::default(), Tip::new(1, 1));
    backwards.batches[0].header.span = span(5, 1);
    refused(appending(append(backwards.clone())), "backwards");
    backwards.batches[0].header.span = span(5, u128::MAX);
    refused(appending(append(backwards)), "positive half");
    let forged = |bytes: &'static [u8]| -> Key {
        codec::from_bytes("key", &[&(bytes.len() as u64).to_le_bytes()[..], bytes].concat()).unwrap()
    };
    for bytes in [&b""[..], b"\x01123", b"\x02\xff", b"\x09x"] {
        refused(writing(SinkWrite { remove: vec![key(forged(bytes))], ..write() }), "partition key");
        let query = SinkQuery { table: MetricTableId(1), keys: Some(vec![forged(bytes)]), days: 0..=1 };
        refused(sealed(TierCall::SinkRead(SinkName::Cache, query), vec![]), "partition key");
    }
    // The high mark, two ranges, and when it was seen.
    let forged =
        |ranges: [(u128, u128); 2]| codec::to_bytes(&(Position(10), ranges.map(|(a, b)| span(a, b)).to_vec(), 0i64));
    for ranges in [[(10, 20), (30, 40)], [(20, 30), (30, 40)], [(30, 40), (20, 25)], [(20, 15), (30, 40)]] {
        let progress = codec::from_bytes("progress", &forged(ranges)).unwrap();
        let announce = vec![(SourceId::Request(1), progress)];
        refused(writing(SinkWrite { announce, ..write() }), "out of order");
    }
}

/// Sends a tier's result to another process.
fn sent<T: Message>(result: Result<T, TierError>) -> Result<T, TierError> {
    reply::decode(reply::encode(result).to_bytes()).unwrap().expect("it is not too long")
}

#[test]
fn answers_arrive_as_they_were_given() {
    let read = MqRead { batches: vec![(7, batch(span(0, 3), 10)), (8, batch(span(3, 4), 0))], low: 2, end: 9 };
    assert_eq!(sent(Ok(read.clone())), Ok(read));

    let head = Head { tip: Tip::new(1, 2), offset: 3, applied: applied(), oldest_previous: Tip::new(1, 1) };
    assert_eq!(sent(Ok(head.clone())), Ok(head));

    for chunks in [
        ChunkRead::Broken,
        ChunkRead::Next(vec![]),
        ChunkRead::Next(vec![chunk(Tip::default(), Tip::new(1, 1)), chunk(Tip::new(1, 1), Tip::new(2, 2))]),
    ] {
        assert_eq!(sent(Ok(chunks.clone())), Ok(chunks));
    }
    for snapshot in [None, Some(Snapshot { epoch: 3, state: Bytes::from_static(b"state") })] {
        assert_eq!(sent(Ok(snapshot.clone())), Ok(snapshot));
    }
    let SinkWrite { blocks, record, .. } = write();
    let read = SinkRead { record: record.map(Into::into), blocks, absent: (3..=4).into() };
    assert_eq!(sent(Ok(read.clone())), Ok(read));
    let done = reply::encode(Ok(())).to_bytes();
    assert!(reply::decode::<Head>(done).is_err(), "an answer to another question");
    assert_eq!(reply::decode::<Head>(reply::too_long()), Ok(None));
}

#[test]
fn a_tiers_error_keeps_its_kind_and_where_the_tier_stands() {
    let found = Tip::new(3, 4);
    let errors = [
        TierError::Fenced { tier: "kv", found },
        TierError::Moved { tier: "kv", found },
        TierError::Unavailable { tier: "kv", reason: "the disk is full".into() },
        TierError::Busy { tier: "kv", reason: "others wait already".into() },
        TierError::Full { tier: "kv", reason: "used memory > 'maxmemory'".into() },
    ];
    for error in errors {
        assert_eq!(sent::<()>(Err(error.clone())), Err(error));
    }
    let source = CodecError::Checksum { what: "chunk" };
    let damaged = TierError::Damaged { tier: "kv", place: "partition 3".into(), source };
    let arrived = sent::<()>(Err(damaged)).unwrap_err();
    assert!(matches!(&arrived, TierError::Damaged { tier: "kv", place, .. } if place == "partition 3"));
    assert!(arrived.to_string().contains("checksum mismatch") && !arrived.is_retryable(), "{arrived}");
}

proptest! {
    /// Whatever bytes come: an error or a value, never a panic.
    #[test]
    fn bytes_of_any_kind_are_refused_or_read(
        noise in prop::collection::vec(any::<u8>(), 0..300),
        at in any::<prop::sample::Index>(), flip in 1u8.., cut in any::<prop::sample::Index>(),
    ) {
        let SinkWrite { blocks, record, .. } = write();
        let read = SinkRead { record: record.map(Into::into), blocks, absent: Default::default() };
        let blocks = reply::encode(Ok(read)).to_bytes();
        let (publication, _) = PublicationItem::seal(1, PartitionId(1), batch(span(0, 3), 10));
        let moved = TierError::Moved { tier: "mq", found: Tip::default() };
        let sound = [
            appending(append(chunk(Tip::default(), Tip::new(1, 1)))),
            writing(write()),
            blocks,
            publication,
            stream_items::seal::<Vec<WatchResult>>(&vec![(PartitionId(1), 5, Err(moved))]),
        ];
        for bytes in sound.iter().map(|bytes| bytes.to_vec()).chain([noise]) {
            let mut flipped = bytes.clone();
            if !flipped.is_empty() {
                let at = at.index(flipped.len());
                flipped[at] ^= flip;
            }
            let cut = bytes[..cut.index(bytes.len() + 1)].to_vec();
            for bytes in [flipped, cut, bytes] {
                read_as_everything(bytes.into());
            }
        }
    }
}

fn read_as_everything(bytes: Bytes) {
    let _ = take(bytes.clone());
    if let Ok((publication, mut bodies)) = PublicationItem::open(bytes.clone()) {
        let _ = Batch::join(publication.batch, &mut bodies);
    }
    let _ = stream_items::open::<Opening>(&bytes);
    let _ = stream_items::open::<Vec<PublishResult>>(&bytes);
    let _ = stream_items::open::<Vec<Watch>>(&bytes);
    let _ = stream_items::open::<Vec<WatchResult>>(&bytes);
    let _ = reply::decode::<MqRead>(bytes.clone());
    let _ = reply::decode::<ChunkRead>(bytes.clone());
    let _ = reply::decode::<Option<Snapshot>>(bytes.clone());
    let _ = reply::decode::<SinkRead>(bytes.clone());
    let _ = reply::decode::<Head>(bytes.clone());
    let _ = reply::decode::<SinkHead>(bytes);
}
