//! What real servers do is tested by `tests/checks/postgres`. These are the cases that they cannot be made to show at will.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_runtime::clock::instant;
use xxhash_rust::xxh3::xxh3_64;

use super::fingerprint::TableFingerprint;
use super::lsn::Lsn;
use super::message::{CommitRecord, WireBytes};
use super::reader::WalReader;
use super::resume::{LastRead, WalResume};
use super::sample::{self, COLUMNS, ORDERS, SNAPSHOT, begin, commit, keepalive, message, relation, row};
use super::value::PrintedForm;
use super::visibility::SeenTransactions;
use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::interface::CutChanges;
use crate::rows::cell::{Civil, SourceCell};
use crate::settings::Settings;

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        (self.0 % limit as u64) as usize
    }
}

fn table() -> Arc<Table> {
    let definition = r#"
        name = "orders"
        key = ["order_id"]
        partition_by = "merchant_id"
        time = "paid_at"
        columns = { order_id = "int", merchant_id = "int", channel = "text", amount = "decimal(12,2)", paid_at = "timestamp" }"#;
    let catalog = Catalog::new(&[toml::from_str(definition).unwrap()], &[], Calendar::new("UTC").unwrap());
    catalog.unwrap().table("orders").unwrap().clone()
}

fn small_batches() -> Settings {
    Settings { batch_rows: 6, ..Settings::defaults() }
}

fn reader() -> WalReader {
    sample::reader(table(), 1, Settings::defaults(), None)
}

fn order(id: usize) -> String {
    format!("{id},7,web,19.90,,2026-11-01 10:00:00.25+00")
}

fn transaction(lsn: u64, xid: u32, change: Vec<u8>) -> Vec<u8> {
    [begin(lsn, xid), relation(COLUMNS), change, commit(lsn)].concat()
}

fn insert(lsn: u64, xid: u32) -> Vec<u8> {
    transaction(lsn, xid, row(b'I', &[(b'N', &order(1))]))
}

fn read(reader: &mut WalReader, bytes: &[u8]) -> Result<(), BlockingError> {
    reader.read(&mut WireBytes(bytes))
}

/// Position, order and weight.
fn rows(cut: &CutChanges) -> Vec<(i128, i64, i64)> {
    let Some(part) = cut.rows[0].first() else { return Vec::new() };
    let int = |column, row| part.rows.column(column).as_primitive::<Int64Type>().value(row);
    part.positions().iter().enumerate().map(|(row, at)| (*at, int(0, row), int(5, row))).collect()
}

/// Transactions with their LSNs, some of them right behind each other.
fn random_log(dice: &mut Dice) -> Vec<(u64, Vec<Vec<u8>>)> {
    let mut lsn = SNAPSHOT.0 - 50;
    let transaction = |xid| {
        lsn += 50 + 50 * dice.below(2) as u64;
        let mut frames = vec![keepalive(lsn), begin(lsn, xid), relation(COLUMNS)];
        for _ in 0..=dice.below(8) {
            let values = order(dice.below(1_000));
            frames.push(match dice.below(3) {
                0 => row(b'I', &[(b'N', &values)]),
                1 => row(b'U', &[(b'O', &values), (b'N', &values.replace("web", "~"))]),
                _ => row(b'D', &[(b'O', &values)]),
            });
        }
        frames.push(commit(lsn));
        (lsn, frames)
    };
    (0..6).map(transaction).collect()
}

#[test]
fn each_row_is_cut_once_at_its_position_whenever_connections_and_owners_change() {
    for seed in 0..300 {
        let (dice, mut whole) = (&mut Dice(seed), reader());
        let log = random_log(dice);
        log.iter().for_each(|(_, frames)| read(&mut whole, &frames.concat()).unwrap());
        let expected = rows(&whole.cut());
        let (mut reader, mut found) = (sample::reader(table(), 1, small_batches(), None), Vec::new());
        let (mut saved, mut confirmed) = (None, SNAPSHOT);
        'connection: loop {
            reader.reconnect(confirmed, SNAPSHOT);
            let from = confirmed.max(reader.resume().1.lsn());
            for frame in log.iter().filter(|(lsn, _)| *lsn >= from.0).flat_map(|(_, frames)| frames) {
                read(&mut reader, frame).unwrap();
                if reader.is_full() || dice.below(4) == 0 {
                    reader.advance_idle(found.len() as i64);
                    let cut = reader.cut();
                    found.extend(rows(&cut));
                    let around = found.last().zip(expected.get(found.len()));
                    let is_split = around.is_some_and(|(last, next)| last.0 >> 48 == next.0 >> 48);
                    assert!(!(cut.is_commit && is_split), "seed {seed}");
                    assert!(found.last().is_none_or(|last| last.0 <= cut.to.0 as i128), "seed {seed}");
                    saved = Some((reader.resume(), cut.to));
                    confirmed = [confirmed, SNAPSHOT, reader.resume().0][dice.below(3)];
                }
                match dice.below(20) {
                    0 => reader = sample::reader(table(), 1, small_batches(), saved),
                    1 => {}
                    _ => continue,
                }
                continue 'connection;
            }
            break;
        }
        found.extend(rows(&reader.cut()));
        assert!(expected.len() >= 6 && reader.is_same_log());
        assert_eq!(found, expected, "seed {seed}");
    }
}

#[test]
fn a_log_that_reuses_positions_is_told_from_the_one_that_was_read() {
    let after = |confirmed, sent: &[Vec<u8>]| {
        let mut reader = reader();
        read(&mut reader, &[insert(2_000, 1), keepalive(3_000)].concat()).unwrap();
        reader.reconnect(Lsn(confirmed), SNAPSHOT);
        read(&mut reader, &sent.concat()).map(|()| reader.is_same_log()).map_err(|error| error.kind)
    };
    assert_eq!(after(1_000, &[insert(2_000, 1)]), Ok(false));
    assert_eq!(after(1_000, &[insert(2_000, 1), insert(3_000, 2)]), Ok(true));
    assert_eq!(after(2_050, &[keepalive(3_000)]), Ok(true));
    for (confirmed, other) in [(1_000, insert(2_000, 2)), (1_000, keepalive(4_000)), (2_050, insert(2_500, 2))] {
        assert_eq!(after(confirmed, &[other]), Err(BlockingErrorKind::Unreadable));
    }
}

#[test]
fn a_restarted_server_must_show_all_that_was_published() {
    let is_trusted = |since, published, confirmed| {
        let mut fingerprint = TableFingerprint::default();
        fingerprint.since = Lsn(since);
        let last = LastRead::Transaction(CommitRecord { lsn: Lsn(2_000), time_us: 0, xid: 1 });
        let wal = WalResume {
            run: Default::default(),
            last,
            tables: Arc::new([("orders".into(), fingerprint)].into()),
            released: Vec::new(),
        };
        wal.check_restart(Lsn(3_000), Lsn(published), Lsn(confirmed)).is_ok()
    };
    assert!(is_trusted(1_000, 3_000, 500) && is_trusted(2_500, 3_000, 2_500));
    assert!(!is_trusted(1_000, 3_050, 500) && !is_trusted(2_500, 3_000, 2_400));
}

#[test]
fn a_change_that_does_not_show_its_rows_has_the_table_read_again() {
    let (values, mut retyped) = (order(1), COLUMNS);
    retyped[5].1 = 1114;
    for change in [
        row(b'U', &[(b'N', &values)]),
        row(b'D', &[(b'K', "1,,,,,")]),
        row(b'U', &[(b'O', &values), (b'N', "1,7")]),
        row(b'I', &[(b'N', &values.replace("web", "~"))]),
        [relation(retyped), row(b'I', &[(b'N', &values)])].concat(),
        message(&[b"T\0\0\0\x01\0", &ORDERS.to_be_bytes()]),
    ] {
        let mut reader = reader();
        let error = read(&mut reader, &transaction(2_000, 1, change)).unwrap_err();
        assert_eq!(error.kind, BlockingErrorKind::Refresh { tables: vec!["orders".into()] });
        assert_eq!(rows(&reader.cut()), []);
    }
}

#[test]
fn values_are_read_exactly_or_not_at_all() {
    use PrintedForm::*;
    let time = Civil { year: 1970, month: 1, day: 1, second: 9, micros: 250_000, ..Civil::default() };
    assert_eq!(Timestamp.cell(b"1970-01-01 00:00:09.25+00"), SourceCell::DateTime(time));
    assert_eq!(Int.cell(b"-9223372036854775808"), SourceCell::Int(i64::MIN));
    assert_eq!(Numeric.cell(b"-0.05"), SourceCell::Decimal { unscaled: -5, scale: 2 });
    assert_eq!(Numeric.cell(b"12.050"), SourceCell::Decimal { unscaled: 12_050, scale: 3 });
    for (text, scale) in [("-$1,234.50", 2), ("(1.234,50 €)", 2), ("123\u{a0}450\u{2212} ￥", 0)] {
        assert_eq!(Money { scale }.cell(text.as_bytes()), SourceCell::Decimal { unscaled: -123_450, scale });
    }
    assert_eq!(Padded.cell(b" a\t  "), SourceCell::Bytes(b" a\t"));
    let tiny = format!("0.{}1", "0".repeat(257));
    let numbers = [(Numeric, "NaN"), (Numeric, &*tiny), (Double, "-Infinity"), (Real, "NaN")];
    let times =
        [(Date, "10000-01-01"), (Timestamp, "0001-01-01 00:00:00+00 BC"), (Timestamp, "2026-01-01 00:00:00+08")];
    for (form, text) in numbers.into_iter().chain(times) {
        assert_eq!(form.cell(text.as_bytes()), SourceCell::Unreadable, "{text}");
    }
}

#[test]
fn ids_that_wrap_around_and_large_lsns_keep_their_order() {
    let now = SeenTransactions { xmax: (1 << 32) + 10, running: vec![(1 << 32) - 2] };
    assert_eq!([u32::MAX - 1, u32::MAX, 9, 10].map(|xid| now.sees(xid)), [false, true, true, false]);
    let lsns = ["0/0", "FFFF/FFFFFFFF", "10000/0", "FFFFFFFF/FFFFFFFF"].map(|text| Lsn::parse(text).unwrap());
    assert!(lsns.map(|lsn| lsn.place().position()).is_sorted_by(|one, next| one < next));
    assert_eq!(lsns.map(|lsn| Lsn::of(lsn.place())), lsns);
}

fn damage(dice: &mut Dice, bytes: &mut Vec<u8>) {
    const SIGNS: &[u8] = b"0123456789-.:+ eBCRIUDTONKtnu\0\xff\x80";
    let (at, count) = (dice.below(bytes.len()), 1 + dice.below(40));
    let (end, sign) = (bytes.len().min(at + count), SIGNS[dice.below(SIGNS.len())]);
    match dice.below(6) {
        0 => bytes[at..end].fill(sign),
        1 => drop(bytes.drain(at + 1..end)),
        2 => drop(bytes.splice(at..at, vec![sign; count * count / 4])),
        3 => bytes[at] = dice.below(256) as u8,
        _ => bytes[at] = sign,
    }
}

/// Gives the number of rows that came out.
fn fuzz(dice: &mut Dice, table: &Arc<Table>) -> usize {
    use PrintedForm::*;
    let (mut reader, mut count) = (sample::reader(table.clone(), 1, small_batches(), None), 0);
    for mut frame in random_log(dice).into_iter().flat_map(|(_, frames)| frames) {
        match dice.below(40) {
            0 => damage(dice, &mut frame),
            1 => continue,
            // In a frame that is whole, damage gets further.
            2..6 if frame.len() > 30 => {
                let mut body = frame.split_off(30);
                damage(dice, &mut body);
                frame = message(&[&body]);
            }
            6..20 if frame.get(30) == Some(&b'I') => {
                let mut values = order(1).into_bytes();
                damage(dice, &mut values);
                for form in [Int, Bool, Numeric, Real, Double, Text, Padded, Hex, Date, Timestamp] {
                    values.split(|byte| *byte == b',').for_each(|value| _ = form.cell(value));
                }
                frame = row(b'I', &[(b'N', &String::from_utf8_lossy(&values))]);
            }
            _ => {}
        }
        let (before, result) = (reader.position(), read(&mut reader, &frame));
        assert!(reader.position() >= before);
        if reader.is_full() || result.is_err() {
            count += rows(&reader.cut()).len();
        }
        if result.is_err() {
            break;
        }
    }
    count
}

/// `HOLDFAST_FUZZ_SECONDS` says for how long, and `HOLDFAST_SEED` with which seed to begin.
#[test]
fn fuzzed_messages_cause_no_panic_and_take_bounded_memory() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (seconds, first, begun) = (number("HOLDFAST_FUZZ_SECONDS"), number("HOLDFAST_SEED").unwrap_or(0), instant());
    let (table, mut seed, mut count) = (table(), first, 0);
    while seconds.map_or(seed < first + 1_000, |limit| begun.elapsed().as_secs() < limit) {
        count += catch_unwind(AssertUnwindSafe(|| fuzz(&mut Dice(seed), &table)))
            .unwrap_or_else(|_| panic!("HOLDFAST_SEED={seed}"));
        seed += 1;
    }
    assert!(count as u64 > seed - first, "hardly any row got through");
    // The quick run shares its process with other tests.
    if seconds.is_some() {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib: u64 = status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap();
        println!("{} logs, {count} rows, at most {} MiB", seed - first, kib >> 10);
        assert!(kib >> 10 < 256);
    }
}
