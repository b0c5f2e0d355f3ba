//! Values, the status stream, and a fuzzer of all decoders. `tests/e2e/topics` has the traps, with a real Kafka.
//!
//! `HOLDFAST_FUZZ_SECONDS` says for how long to fuzz, and `HOLDFAST_SEED` with which seed to begin.

use std::panic::{AssertUnwindSafe, catch_unwind};

use holdfast_model::applied::Progress;
use holdfast_model::id::SourceId;
use holdfast_model::schema::Table;
use holdfast_model::topic_gap::{STATUS_STREAM, TopicGap};
use holdfast_runtime::clock::instant;
use xxhash_rust::xxh3::xxh3_64;

use super::decode::MessageFormat::{Canal, Debezium, Json, Maxwell};
use super::decode::avro::AvroSchema;
use super::decode::field::{FieldForm, FieldType, ValueUnit};
use super::decode::json::RawJson;
use super::decode::value::FieldReader;
use super::decode::{MessageDecoder, MessageFormat, TopicMessage};
use super::entry::TopicEntry;
use super::keyed_rows::RowRules;
use super::progress::TableProgress;
use super::reader::TopicReader;
use super::status::StatusStream;

const ROW: &str = r#"{"id":1,"shop":"a","amount":"12.50","rate":0.5,"ok":true,"day":20779,"at":"2026-03-29 02:30:00","note":"2","in":[{"n":3}]}"#;
const ENVELOPE: &str = r#"{"before":ROW,"after":ROW,"source":{"connector":"postgresql","schema":"s","table":"t","snapshot":"false"},"op":"u","ts_ms":5}"#;
const MESSAGES: [(MessageFormat, &str); 5] = [
    (Debezium, ENVELOPE),
    (
        Debezium,
        r#"{"schema":{"fields":[{"field":"after","fields":[{"field":"id","type":"int64","default":0},{"field":"day","name":"io.debezium.time.Date"},
        {"field":"rate","type":"bytes","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}},{"field":"note","type":"string"}]}]},"payload":ENVELOPE}"#,
    ),
    (
        Canal,
        r#"{"data":[ROW,ROW],"old":[{"shop":"b"},{"id":"2"}],"database":"s","table":"t","type":"UPDATE","sql":"alter t drop partition p",
        "mysqlType":{"note":"enum('a','b''c')","shop":"binary(4)","rate":"float"},"pkNames":["id"]}"#,
    ),
    (Maxwell, r#"{"database":"s","table":"t","type":"update","data":ROW,"old":{"shop":"b"}}"#),
    (Json, ROW),
];
const AVRO_SCHEMA: &str = r#"{"type":"record","name":"a.Envelope","fields":[{"name":"before","type":["null",{"type":"record","name":"Value",
    "fields":[{"name":"id","type":"long"},{"name":"shop","type":{"type":"enum","name":"E","symbols":["a"]}},{"name":"rate","type":"float"},
    {"name":"amount","type":{"type":"fixed","name":"F","size":2,"logicalType":"decimal","scale":2}},{"name":"ok","type":"boolean"},
    {"name":"in","type":{"type":"array","items":{"type":"map","values":["long","Value"]}}}]}]},
    {"name":"after","type":["null","a.Value"]},{"name":"op","type":"string"}]}"#;
const AVRO_BODY: &[u8] = b"\0\x02\x03\0\0\0\0\x3f\x04\xe2\x01\x01\x0c\x02\x02n\0\x06\0\0\x02c";
const PIECES: &str = r#"null 0 -1 1e2147483647 1e-2147483648 9223372036854775807 170141183460469231731687303715884105727 "" "BOI=" "\ud800" "é"
    "gAAAAAAAAAAAAAAAAAAAAA==" {"scale":-2147483648,"value":"AQ=="} [] {} [[[[ "0000-00-00" "0001-01-01" "9999-12-31T23:59:59-14:00" "NaN"
    "__debezium_unavailable_value" "c" "d" "r" "t" "first" "last" "DELETE" "TRUNCATE" "ALTER" "delete" "bootstrap-insert" "_op" "_before"
    "set('a')" "enum('" "binary(99999999999)" "io.debezium.data.Bits" "decimal" "io.debezium.time.NanoTimestamp"
    "io.debezium.time.IsoTimestamp" "org.apache.kafka.connect.data.Timestamp" "__deleted" "__op" "[{\"n\":1}]" "bytes" "null" "double" "Value" "Envelope" "at" "amount""#;

fn reader(format: MessageFormat, key: &str) -> TopicReader {
    let table = format!(
        "name = 't'\nkey = {key}\npartition_by = 'shop'\ntime = 'at'\ncolumns = {{ day = 'date', at = 'timestamp', id = 'int', \
         shop = 'text', amount = 'decimal(9,2)', rate = 'double', ok = 'bool', note = 'text', n = {{ type = 'int', from = 'in.0.n' }} }}"
    );
    let table = Table::new(&toml::from_str(&table).expect("a table")).expect("it is consistent");
    let mut units = vec![Some(ValueUnit::Days), Some(ValueUnit::LocalMs)];
    units.resize(table.columns.len(), None);
    let rules = RowRules {
        table: table.into(),
        format,
        units,
        zone: "Europe/Berlin".parse().expect("a zone"),
        keeps_owners: false,
    };
    let entry = TopicEntry::parse(if format == Canal { "t/s.t" } else { "t" }).expect("an entry");
    TopicReader::new(rules, vec![entry], TableProgress::default(), 3)
}

struct Damage(u64);

impl Damage {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % limit
    }

    /// Mostly replaces a token, so that JSON stays valid.
    fn of(&mut self, whole: &[u8]) -> Vec<u8> {
        let (mut bytes, pieces) = (whole.to_vec(), Vec::from_iter(PIECES.split_whitespace()));
        for _ in 0..self.below(4) {
            let (at, is_mark) = (self.below(bytes.len() + 1), |byte: &u8| b"{}[],:".contains(byte));
            let start = bytes[..at].iter().rposition(is_mark).map_or(0, |mark| mark + 1);
            let end = bytes[at..].iter().position(is_mark).map_or(bytes.len(), |mark| at + mark);
            let (range, new) = match self.below(if whole.first() == Some(&b'{') { 16 } else { 4 }) {
                0 => (at..bytes.len(), Vec::new()),
                1 => (at..at, vec![self.below(256) as u8; self.below(12)]),
                2 => (at..bytes.len().min(at + 1), vec![self.below(256) as u8 >> self.below(8)]),
                3 => (at..at, bytes[at.saturating_sub(self.below(30))..at].repeat(self.below(200))),
                _ => (start..end, pieces[self.below(pieces.len())].into()),
            };
            bytes.splice(range, new);
        }
        bytes
    }

    /// `kind`: an index into `MESSAGES`; beyond them, Avro.
    fn feed(&mut self, reader: &mut TopicReader, kind: usize, offset: u64) {
        let id = self.below(1 << 30) as u32;
        let value = match MESSAGES.get(kind) {
            Some((_, text)) => self.of(text.replace("ENVELOPE", ENVELOPE).replace("ROW", ROW).as_bytes()),
            None => [&[0][..], &id.to_be_bytes(), &self.of(AVRO_BODY)].concat(),
        };
        let (key, value) = (Some(self.of(br#"{"id":1,"shop":"a"}"#)), (self.below(20) > 0).then_some(value));
        let message = TopicMessage {
            topic: "t".into(),
            partition: self.below(2) as i32,
            offset,
            at_ms: self.0 as i64,
            key,
            value,
        };
        if reader.decoder.lacks(&message) == Some(id) {
            reader.decoder.add_schema(
                id,
                &[String::from_utf8_lossy(&self.of(AVRO_SCHEMA.as_bytes())).into()],
                &message,
            );
        }
        reader.read(&message, None);
    }
}

#[test]
fn fuzzed_messages_cause_no_panic_and_take_bounded_memory() {
    const EACH: u64 = 50;
    let [seconds, first] =
        ["HOLDFAST_FUZZ_SECONDS", "HOLDFAST_SEED"].map(|name| std::env::var(name).ok()?.parse::<u64>().ok());
    let peak_mib = || {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        Some(status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
    };
    // They live through the whole run: what they leak would add up.
    let formats = MESSAGES.iter().map(|(format, _)| *format).chain([Debezium]);
    let mut readers: Vec<_> =
        formats.map(|it| reader(it, "['id']")).enumerate().chain([(4, reader(Json, "[]"))]).collect();
    let (started, mut rounds) = (instant(), 0);
    while seconds.map_or(rounds < 20, |limit| started.elapsed().as_secs() < limit) {
        let seed = first.unwrap_or(0) + rounds;
        for (kind, reader) in &mut readers {
            let run = AssertUnwindSafe(|| {
                let mut damage = Damage(seed);
                (0..EACH).for_each(|at| damage.feed(reader, *kind, rounds * EACH + at));
                (reader.cut(true), reader.gaps(true), reader.faults.clear())
            });
            assert!(catch_unwind(run).is_ok(), "HOLDFAST_SEED={seed}");
            // Otherwise a column that one damaged schema has had would be demanded of all messages.
            reader.progress.topic("t").lanes.values_mut().for_each(|lane| lane.columns.clear());
        }
        // The quick run shares its process with other tests.
        assert!(seconds.is_none() || peak_mib().expect("this is Linux") < 256, "too much memory at seed {seed}");
        rounds += 1;
    }
    let counted: Vec<u64> = readers.iter().map(|(_, reader)| reader.changes).collect();
    println!("{} messages for each reader, which counted {counted:?}; peak in MiB: {:?}", rounds * EACH, peak_mib());
    assert!(counted.iter().all(|changes| *changes > rounds), "too few messages get far: {counted:?}");
}

#[test]
fn avro_becomes_json_unless_it_is_endless_or_lies_about_lengths() {
    let json = |schema: &str, body: &[u8]| AvroSchema::parse(&[schema.into()]).expect("a schema").to_json(body);
    let whole =
        r#"{"before":null,"after":{"id":-2,"shop":"a","rate":5e-1,"amount":"BOI=","ok":true,"in":[{"n":3}]},"op":"c"}"#;
    assert_eq!(json(AVRO_SCHEMA, AVRO_BODY).as_deref(), Some(whole));
    let huge = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f\0";
    let endless = r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R"}]}"#;
    for schema in [r#""bytes""#, r#"{"type":"array","items":"null"}"#, endless] {
        assert_eq!(json(schema, huge), None, "{schema}");
    }
}

#[test]
fn a_known_schema_is_skipped_only_if_just_a_payload_follows_it() {
    let mut decoder = MessageDecoder::default();
    for (field, rest, is_payload) in
        [("a", "1", true), ("a", r#"{"a":2}"#, true), ("b", "3", true), ("a", r#"{"a":4},"c":5"#, false)]
    {
        let text = format!(r#"{{"schema":{{"fields":[{{"field":"{field}"}}]}},"payload":{rest}}}"#);
        let part = decoder.part(text.as_bytes()).expect("it is JSON");
        assert_eq!((&*part.json, part.types.contains_key(field)), (if is_payload { rest } else { &text }, is_payload));
    }
}

#[test]
fn a_value_is_read_exactly_or_refused() {
    const NINE: &str = r#""2026-11-22T09:00:00Z""#;
    const CONNECT_TIMESTAMP: &str = "org.apache.kafka.connect.data.Timestamp";
    let named = |name| Some(FieldType::of_schema(&serde_json::json!({ "type": "string", "name": name }), false).form);
    let read = |format, json, kind: &str, form: Option<FieldForm>, unit| {
        let reader = FieldReader { format, form: form.as_ref(), unit, zone: "Europe/Berlin".parse().expect("a zone") };
        reader.read(RawJson::parse(json).expect("JSON"), kind.parse().expect("a type"))
    };
    for (json, kind, form, unit, expected) in [
        (r#""+x4=""#, "decimal(9,3)", Some(FieldForm::Decimal { scale: 2 }), None, Ok("-12.5")),
        (r#"{"scale":1,"value":"Dw=="}"#, "double", None, None, Ok("1.5")),
        (r#""gAE=""#, "int", Some(FieldForm::Bits), None, Ok("384")),
        (r#""1234""#, "int", None, Some(ValueUnit::Digits), Ok("1234")),
        (r#""1234""#, "int", None, None, Err("Base64")),
        ("-1", "int", None, Some(ValueUnit::Unsigned), Err("overflowed")),
        ("1.005", "decimal(9,2)", None, None, Err("more digits")),
        ("1e7", "decimal(9,2)", None, None, Err("can hold")),
        (r#""NaN""#, "double", None, None, Err("can hold")),
        ("1795341600.5", "timestamp", None, Some(ValueUnit::S), Ok(r#""2026-11-22T10:00:00.5Z""#)),
        ("1795341600000", "timestamp", None, Some(ValueUnit::LocalMs), Ok(r#""2026-11-22T09:00:00Z""#)),
        (r#""2026-11-22 10:00""#, "timestamp", None, Some(ValueUnit::Utc), Ok(r#""2026-11-22T10:00:00Z""#)),
        ("1", "timestamp", None, Some(ValueUnit::Ns), Err("whole microseconds")),
        ("20779", "date", None, None, Err("unit")),
        (
            r#""ALwUP6sx5zmZOxPMlSAAAAA=""#,
            "decimal(12,2)",
            Some(FieldForm::Decimal { scale: 30 }),
            None,
            Ok("250000000.5"),
        ),
        (r#""-250000000.500000000000000000000000000000""#, "decimal(12,2)", None, None, Ok("-250000000.5")),
        (r#""2026-11-22T10:00:00Z""#, "timestamp", named("io.debezium.time.IsoTimestamp"), None, Ok(NINE)),
        (r#""2026-11-22T10:00:00Z""#, "timestamp", None, Some(ValueUnit::Local), Ok(NINE)),
        (r#""2026-11-22Z""#, "date", None, None, Ok(r#""2026-11-22""#)),
        (r#""2026-11-22Z""#, "date", named("io.debezium.time.IsoDate"), None, Ok(r#""2026-11-22""#)),
        ("1795341600000", "timestamp", named(CONNECT_TIMESTAMP), None, Ok(NINE)),
        ("1795341600000", "timestamp", named("org.example.Timestamp"), None, Err("not known")),
        (NINE, "timestamp", named("org.example.Moment"), None, Err("not known")),
        (NINE, "timestamp", named("org.example.Moment"), Some(ValueUnit::Utc), Ok(NINE)),
        ("7", "int", named("org.example.Cents"), None, Ok("7")),
    ] {
        let found = read(Debezium, json, kind, form, unit);
        match expected {
            Ok(plain) => assert_eq!(found.expect(json), read(Json, plain, kind, None, None).expect(plain)),
            Err(reason) => assert!(found.expect_err(json).contains(reason), "{json}"),
        }
    }
    let of_connect = |millis, unit| read(Json, millis, "timestamp", named(CONNECT_TIMESTAMP), unit);
    assert_eq!(of_connect("1795338000000", Some(ValueUnit::Ms)), read(Json, NINE, "timestamp", None, None));
    assert_eq!(of_connect("1795341600000", Some(ValueUnit::LocalMs)), read(Json, NINE, "timestamp", None, None));
    assert!(of_connect("1795341600000", None).is_err_and(|reason| reason.contains("local_ms")));
}

#[test]
fn a_missing_schema_is_asked_for_again_by_a_later_message() {
    let message = |at_ms| TopicMessage { at_ms, value: Some(vec![0, 0, 0, 0, 7]), ..TopicMessage::default() };
    let mut decoder = MessageDecoder::default();
    decoder.add_missing_schema(7, 20, &message(10));
    assert_eq!([10, 20, 21].map(|at_ms| decoder.lacks(&message(at_ms))), [None, None, Some(7)]);
}

#[test]
fn a_stated_gap_never_blinks_and_no_former_owner_closes_it() {
    let source = SourceId::Stream { name: "shop/orders".into(), incarnation: STATUS_STREAM };
    let (mut former, mut owner, mut counted) = (StatusStream::new(1), StatusStream::new(2), Progress::default());
    for gap in [Some(TopicGap::Reading), Some(TopicGap::Lost), None, Some(TopicGap::Unreadable)] {
        for _ in 0..300 {
            for span in owner.heartbeat(gap).into_iter().chain(former.heartbeat(None)) {
                counted.add(span, 0);
                assert_eq!(counted.gaps().last().map(|it| TopicGap::of(&source, it)), gap.map(Some));
            }
            assert!(counted.gaps().count() <= 1);
        }
    }
}
