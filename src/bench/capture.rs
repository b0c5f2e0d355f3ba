//! `holdfast bench capture`: how many rows of MySQL's and of PostgreSQL's log one core processes, from their bytes to
//! batches for mq.
//!
//! Invariant: every step runs the product's own code, or the driver's for the events. Only the server and its
//! connection are missing.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use holdfast::capture::binlog::column_mapping::ColumnMapping;
use holdfast::capture::binlog::event::kind;
use holdfast::capture::binlog::log::{LogReader, LogStart};
use holdfast::capture::binlog::source_tables::{SourceTable, TableRole};
use holdfast::capture::binlog::table_mapping::{TableMapping, TargetTable};
use holdfast::capture::mysql::log_stream::LogEvent;
use holdfast::capture::pgoutput::message::WireBytes;
use holdfast::capture::pgoutput::sample;
use holdfast::capture::position::{LogName, LogPlace};
use holdfast::capture::postgres::stream::HeldMessages;
use holdfast::capture::rows::batch_cutter::BatchCutter;
use holdfast::capture::rows::captured_table::CapturedTable;
use holdfast::capture::rows::column_conversion::DeclaredColumn;
use holdfast::capture::rows::row_buffer::RowBuffer;
use holdfast::capture::rows::table_names::{TableName, TablePattern};
use holdfast::capture::settings::Settings;
use holdfast::model::id::SourceId;
use holdfast::model::position::Position;
use holdfast::model::zone::Tz;
use holdfast::runtime::clock;
use mysql_async::binlog::BinlogVersion;
use mysql_async::binlog::events::{Event, FormatDescriptionEvent};

use super::machine;
use super::orders::{CHANNELS, DEFINITION, MERCHANTS, SplitMix};
use super::stages::catalog;
use super::stats::{Runs, short};

const PARTITIONS: u16 = 64;
const TABLE_ID: u8 = 7;
/// 2026-11-01 00:00:00 UTC.
const DAY: u32 = 1_793_491_200;
const DAY_SECONDS: u64 = 86_400;

const STEPS: [&str; 4] = [
    "bytes to events (the driver)",
    "rows to columns, with weights and positions",
    "rows by partition",
    "batches (Arrow IPC, LZ4)",
];

/// A size of transactions.
struct Shape {
    name: &'static str,
    /// Rows in a transaction, which has one rows event.
    rows: u64,
}

const SHAPES: [Shape; 2] =
    [Shape { name: "100 rows a transaction", rows: 100 }, Shape { name: "a row a transaction", rows: 1 }];

/// The columns of the database's table. One of them is not in the [[table]].
const COLUMNS: [(&str, &str); 6] = [
    ("order_id", "bigint(20)"),
    ("merchant_id", "int(11)"),
    ("channel", "varchar(20)"),
    ("amount", "decimal(12,2)"),
    ("buyer_id", "bigint(20)"),
    ("paid_at", "timestamp"),
];

/// Reads `rows` rows, `runs` times for each shape of transactions.
pub async fn capture(rows: u64, runs: u32) -> Result<()> {
    println!("{}", machine::describe());
    println!("{} inserted rows of {} columns, {PARTITIONS} partitions, one core", short(rows as f64), COLUMNS.len());
    for shape in SHAPES {
        let (binlog, wal) = (binlog(rows, shape.rows), wal(rows, shape.rows));
        let (mut of_mysql, mut of_postgres) = (Vec::new(), Vec::new());
        for _ in 0..runs.max(1) {
            machine::wait_until_idle().await;
            of_mysql.push(read(&binlog, rows)?);
            of_postgres.push(read_wal(&wal, rows)?);
        }
        show(&format!("MySQL, {}", shape.name), &of_mysql, rows);
        show(&format!("PostgreSQL, {}", shape.name), &of_postgres, rows);
    }
    Ok(())
}

fn show(title: &str, runs: &[[Duration; STEPS.len()]], rows: u64) {
    println!("{title:<46} {:>28} {:>16}", "ns a row", "rows/s");
    for (step, name) in STEPS.iter().chain(&["all"]).enumerate() {
        let taken = runs.iter().map(|run| run.get(step).copied().unwrap_or_else(|| run.iter().sum()));
        let runs = Runs::new(taken.map(|taken| taken.as_secs_f64() * 1e9 / rows as f64).collect());
        println!("  {name:<44} {:>28} {:>16}", runs.to_string(), short(1e9 / runs.median()));
    }
}

fn log() -> Result<LogReader> {
    let catalog = catalog(DEFINITION)?;
    let table = catalog.table("orders").context("the table was just defined")?.clone();
    let column = |(name, sql_type): (&str, &str)| DeclaredColumn {
        name: name.into(),
        sql_type: sql_type.into(),
        charset: Some("utf8mb4".into()),
        rules: None,
    };
    let name = TableName::new("shop", "orders");
    let mapping =
        ColumnMapping::new(&table, &name, COLUMNS.map(column).to_vec().into()).map_err(|stop| anyhow!("{stop}"))?;
    let source = SourceTable { name, since: Position::ZERO, role: TableRole::Captured(0, Arc::new(mapping)) };
    let patterns = vec![TablePattern::parse("shop.orders").map_err(|reason| anyhow!(reason))?];
    let target = TargetTable {
        buffer: RowBuffer::new(table.clone(), PARTITIONS, Tz::UTC),
        captured: CapturedTable::new(table, patterns),
    };
    let start = LogStart {
        log: LogName { prefix: "binlog".into() },
        place: LogPlace::new(1, 4),
        floor: Position::ZERO,
        skip_to: Position::ZERO,
        gtids: None,
        can_refresh: true,
    };
    Ok(LogReader::new(start, TableMapping::new(vec![target], vec![source])))
}

fn read(mut bytes: &[u8], rows: u64) -> Result<[Duration; STEPS.len()]> {
    let (mut log, settings) = (log()?, Settings::defaults());
    let table = log.targets()[0].buffer.table().clone();
    let source = SourceId::Stream { name: "orders-db/shop.orders".into(), incarnation: 1 };
    let mut cutter = BatchCutter::new(vec![(source, table, Position::ZERO)], PARTITIONS, i64::MAX);
    let description = FormatDescriptionEvent::new(BinlogVersion::Version4);
    let mut taken = [Duration::ZERO; STEPS.len()];
    let mut read = 0;
    while !bytes.is_empty() {
        // Times many events together, so that reading the clock costs little.
        let start = clock::instant();
        let mut events = Vec::new();
        let mut size = 0;
        while !bytes.is_empty() && size < settings.batch_bytes.bytes() / 16 {
            let event = LogEvent(Event::read(&description, &mut bytes)?);
            size += event.event().body.len();
            events.push(event);
        }
        taken[0] += start.elapsed();

        let start = clock::instant();
        for event in &events {
            log.read(&event.event()).map_err(|stop| anyhow!("{stop}"))?;
        }
        taken[1] += start.elapsed();
        if log.size().rows < settings.batch_rows && !bytes.is_empty() {
            continue;
        }
        read += log.size().rows as u64;

        let start = clock::instant();
        let parts = log.cut(log.position());
        taken[2] += start.elapsed();

        let start = clock::instant();
        let batches = cutter.cut(0, log.position(), 0, parts, false);
        taken[3] += start.elapsed();
        drop(batches);
    }
    anyhow::ensure!(read == rows, "{read} of {rows} rows came out");
    Ok(taken)
}

fn read_wal(received: &[Bytes], rows: u64) -> Result<[Duration; STEPS.len()]> {
    let table = log()?.targets()[0].buffer.table().clone();
    let mut log = sample::reader(table.clone(), PARTITIONS, Settings::defaults(), None);
    let source = SourceId::Stream { name: "orders-db/public.orders".into(), incarnation: 1 };
    let mut cutter = BatchCutter::new(vec![(source, table, Position::ZERO)], PARTITIONS, i64::MAX);
    let (mut taken, mut start, mut read) = ([Duration::ZERO; STEPS.len()], clock::instant(), 0);
    let mut done = |step: usize| taken[step] += std::mem::replace(&mut start, clock::instant()).elapsed();
    for (at, frames) in received.iter().enumerate() {
        let whole = frames.slice(..WireBytes(frames).whole_frames());
        HeldMessages::default().add(whole).map_err(|error| anyhow!(error.to_text()))?;
        done(0);
        let mut rest = WireBytes(frames);
        while !rest.0.is_empty() {
            log.read(&mut rest)?;
            done(1);
            if log.is_full() || at + 1 == received.len() {
                let cut = log.cut();
                read += cut.rows[0].iter().map(|part| part.rows.num_rows() as u64).sum::<u64>();
                done(2);
                drop(cutter.cut(0, cut.to, 0, cut.rows, false));
                done(3);
            }
        }
    }
    anyhow::ensure!(read == rows, "{read} of {rows} rows came out");
    Ok(taken)
}

/// The rows of `binlog` as pgoutput's messages, in parts as a socket gives them.
fn wal(rows: u64, rows_a_transaction: u64) -> Vec<Bytes> {
    let (mut parts, mut bytes, mut random) = (Vec::new(), sample::relation(sample::COLUMNS), SplitMix::new(1));
    for begun in (0..rows).step_by(rows_a_transaction as usize) {
        parts.extend((bytes.len() >= 64 << 10).then(|| std::mem::take(&mut bytes).into()));
        let lsn = sample::SNAPSHOT.0 + begun * 200;
        bytes.extend(sample::begin(lsn, begun as u32));
        for order in begun..rows.min(begun + rows_a_transaction) {
            let Sale { channel, cents, merchant, buyer, second } = Sale::new(&mut random, order, rows);
            let time = chrono::DateTime::from_timestamp(second.into(), 0).unwrap_or_default().naive_utc();
            let values = format!("{order},{merchant},{channel},{}.{:02},{buyer},{time}+00", cents / 100, cents % 100);
            bytes.extend(sample::row(b'I', &[(b'N', &values)]));
        }
        bytes.extend(sample::commit(lsn));
    }
    parts.push(bytes.into());
    parts
}

/// The bytes of a log with `rows` rows.
fn binlog(rows: u64, rows_a_transaction: u64) -> Vec<u8> {
    let (mut bytes, mut random) = (Vec::new(), SplitMix::new(1));
    let mut begun = 0;
    while begun < rows {
        let end = rows.min(begun + rows_a_transaction);
        event(&mut bytes, kind::MARIA_GTID, &[&begun.to_le_bytes()[..], &[0; 11]].concat());
        event(&mut bytes, kind::TABLE_MAP, &table_map());
        let mut body = vec![TABLE_ID, 0, 0, 0, 0, 0, 1, 0, COLUMNS.len() as u8, 0xff];
        (begun..end).for_each(|order| row(&mut body, &mut random, order, rows));
        event(&mut bytes, kind::WRITE_ROWS_V1, &body);
        event(&mut bytes, kind::XID, &begun.to_le_bytes());
        begun = end;
    }
    bytes
}

/// Writes an event's header and body, without a checksum.
fn event(bytes: &mut Vec<u8>, kind: u8, body: &[u8]) {
    const HEADER_BYTES: usize = 19;
    const MAGIC_BYTES: usize = 4;
    let size = HEADER_BYTES + body.len();
    let end = (MAGIC_BYTES + bytes.len() + size) as u32;
    bytes.extend_from_slice(&DAY.to_le_bytes());
    bytes.push(kind);
    bytes.extend_from_slice(&1u32.to_le_bytes());
    bytes.extend_from_slice(&(size as u32).to_le_bytes());
    bytes.extend_from_slice(&end.to_le_bytes());
    bytes.extend_from_slice(&[0, 0]);
    bytes.extend_from_slice(body);
}

fn table_map() -> Vec<u8> {
    let mut body = vec![TABLE_ID, 0, 0, 0, 0, 0, 1, 0];
    body.extend_from_slice(b"\x04shop\0\x06orders\0");
    // bigint, int, varchar of 80 bytes, decimal(12,2), bigint, timestamp(0).
    body.extend_from_slice(&[COLUMNS.len() as u8, 8, 3, 15, 246, 8, 17]);
    body.extend_from_slice(&[5, 80, 0, 12, 2, 0]);
    body.push(0);
    body
}

struct Sale {
    channel: &'static str,
    cents: u64,
    merchant: u32,
    buyer: u64,
    second: u32,
}

impl Sale {
    fn new(random: &mut SplitMix, order: u64, total: u64) -> Self {
        Self {
            channel: CHANNELS[random.below(CHANNELS.len() as u64) as usize],
            cents: random.below(50_000) + 100,
            merchant: random.below(MERCHANTS) as u32 + 1,
            buyer: random.below(1_000_000),
            second: DAY + (order * DAY_SECONDS / total) as u32,
        }
    }
}

fn row(body: &mut Vec<u8>, random: &mut SplitMix, order: u64, total: u64) {
    let Sale { channel, cents, merchant, buyer, second } = Sale::new(random, order, total);
    // The null bitmap: no nulls; bits beyond the last column are set.
    body.push(0xc0);
    body.extend_from_slice(&order.to_le_bytes());
    body.extend_from_slice(&merchant.to_le_bytes());
    body.push(channel.len() as u8);
    body.extend_from_slice(channel.as_bytes());
    // decimal(12,2): one digit, nine digits, and two decimals; the highest bit is set for positive numbers.
    body.push(0x80);
    body.extend_from_slice(&((cents / 100) as u32).to_be_bytes());
    body.push((cents % 100) as u8);
    body.extend_from_slice(&buyer.to_le_bytes());
    body.extend_from_slice(&second.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_measured_log_is_read_completely() {
        for shape in SHAPES {
            assert!(read(&binlog(1_234, shape.rows), 1_234).is_ok(), "{}", shape.name);
            assert!(read_wal(&wal(1_234, shape.rows), 1_234).is_ok(), "{}", shape.name);
        }
    }
}
