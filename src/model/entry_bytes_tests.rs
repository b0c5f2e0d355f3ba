//! Every kind of entry of a chunk, and every reason of a gap, has the bytes that the first release gave it.

use super::applied::Applied;
use super::batch::{Batch, BatchHeader, BatchTime};
use super::codec;
use super::gap_note::{GapNote, GapReason};
use super::id::{BatchKind, SourceId};
use super::position::{Position, Span};

/// A name and the bytes of it in hexadecimal digits on each line, as release e767691 wrote them.
const SAMPLES: &str = include_str!("entry_samples.txt");

const AT_MS: i64 = 1_700_000_000_000;
const SPAN: Span = Span { from: Position(5), to: Position(9) };

fn captured() -> SourceId {
    SourceId::Stream { name: "shop/shop.orders".into(), incarnation: 3 }
}

fn with_rows(source: SourceId, time: BatchTime) -> BatchHeader {
    let (table, hours) = ("orders".into(), Some((7, 8)));
    BatchHeader { source, span: SPAN, table, schema: 77, rows: 4, weighted: true, positioned: false, time, hours }
}

fn note(reason: GapReason) -> GapNote {
    let (table, hours) = ("orders".into(), Some((7, 8)));
    GapNote { source: captured(), span: SPAN, table, hours, changes: Some(4), reason }
}

/// One of each kind; a kind that is missing here is a compile error.
fn headers() -> Vec<(&'static str, BatchHeader)> {
    let (watermark, created) = (BatchTime::Watermark(AT_MS), BatchTime::Created(AT_MS));
    let empty = |source, time| Batch::without_rows(source, SPAN, time).header;
    let headers = vec![
        ("captured", with_rows(captured(), watermark)),
        ("retraction", with_rows(SourceId::retraction("shop/shop.orders", 3), watermark)),
        ("pushed", with_rows(SourceId::push("orders", 7), watermark)),
        ("pushed-direct", with_rows(SourceId::push("orders", 7), created)),
        ("request", with_rows(SourceId::request("orders", "a-key"), created)),
        ("mq-offsets", empty(SourceId::mq(), watermark)),
        ("mq-offsets-timeless", empty(SourceId::mq(), BatchTime::Unknown)),
        ("loss-marker", empty(SourceId::loss_marker(7), BatchTime::Unknown)),
        ("gap-note", note(GapReason::Shed(watermark)).to_batch().header),
    ];
    for (name, header) in &headers {
        let kind = match header.source.kind() {
            BatchKind::Captured { .. } => "captured",
            BatchKind::Retraction { .. } => "retraction",
            BatchKind::Pushed { .. } => "pushed",
            BatchKind::Request => "request",
            BatchKind::MqOffsets => "mq-offsets",
            BatchKind::LossMarker { .. } => "loss-marker",
            BatchKind::GapNote { .. } => "gap-note",
            BatchKind::View => "view",
        };
        assert!(name.starts_with(kind), "{name} is taken for {kind}");
    }
    headers
}

fn sample(name: &str) -> Vec<u8> {
    let digits =
        SAMPLES.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect("there is a sample");
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("two digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[test]
fn entries_of_every_kind_have_the_bytes_of_the_first_release() {
    for (name, header) in headers() {
        assert_eq!(codec::to_bytes(&header), sample(name), "{name}");
        assert_eq!(codec::from_bytes("header", &sample(name)), Ok(header), "{name}");
    }
    let shed = note(GapReason::Shed(BatchTime::Watermark(AT_MS)));
    assert_eq!(shed.to_batch().body, sample("gap-note-body"));
}

#[test]
fn saved_gap_notes_of_every_reason_have_the_bytes_of_the_first_release() {
    let shed = GapReason::Shed(BatchTime::Watermark(AT_MS));
    let reasons =
        [("saved-shed", shed), ("saved-lost-by-kv", GapReason::LostByKv), ("saved-rejected", GapReason::Rejected)];
    for (name, reason) in reasons {
        assert_eq!(codec::to_bytes(&note(reason)), sample(name), "{name}");
        assert_eq!(codec::from_bytes("note", &sample(name)), Ok(note(reason)), "{name}");
    }
}

#[test]
fn sources_of_every_kind_are_stored_in_the_order_of_the_first_release() {
    let mut applied = Applied::default();
    headers().iter().for_each(|(_, header)| applied.add(&header.source, header.span, header.seen_ms(AT_MS + 9)));
    assert_eq!(codec::to_bytes(&applied), sample("applied"));
}
