use std::sync::Arc;

use holdfast_model::schema::{Table, TableConfig};
use holdfast_model::zone::Tz;

use super::*;
use crate::binlog::column_mapping::ColumnMapping;
use crate::binlog::gtid::GtidSet;
use crate::binlog::source_tables::{SourceTable, TableRole};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::row_buffer::RowBuffer;
use crate::rows::table_names::{TableName, TablePattern};
use arrow::array::AsArray;
use arrow::datatypes::{Decimal128Type, Int64Type};
use proptest::prelude::*;

/// Writes a log event by event.
struct Server {
    place: LogPlace,
}

impl Server {
    fn new() -> Self {
        Self { place: LogPlace::new(3, 4) }
    }

    fn event<'a>(&mut self, kind: u8, body: &'a [u8]) -> BinlogEvent<'a> {
        let size = 19 + body.len() as u32 + 4;
        self.place.offset += u64::from(size);
        BinlogEvent { kind, timestamp: 1_000, server: 1, size, end: self.place.offset as u32, flags: 0, body }
    }
}

fn table() -> Arc<Table> {
    let text =
        "name = 'orders'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = { id = 'int', at = 'timestamp' }";
    Arc::new(Table::new(&toml::from_str::<TableConfig>(text).expect("a table")).expect("it is consistent"))
}

fn log() -> LogReader {
    log_since(Position::ZERO)
}

/// The table's rows before `since` are in a snapshot.
fn log_since(since: Position) -> LogReader {
    let column = |(name, sql_type): (&str, &str)| DeclaredColumn {
        name: name.into(),
        sql_type: sql_type.into(),
        charset: None,
        rules: None,
    };
    let declared = [("id", "int(11)"), ("at", "timestamp")].map(column).to_vec();
    let name = TableName::new("shop", "orders");
    let mapping = Arc::new(ColumnMapping::new(&table(), &name, declared.into()).expect("it fits"));
    let source = SourceTable { name, since, role: TableRole::Captured(0, mapping) };
    let patterns = vec![TablePattern::parse("shop.orders").expect("a pattern")];
    let captured = CapturedTable::new(table(), patterns);
    let target = TargetTable { captured, buffer: RowBuffer::new(table(), 4, Tz::UTC) };
    let start = LogStart {
        log: LogName { prefix: "bin".into() },
        place: LogPlace::new(3, 4),
        floor: Position::ZERO,
        skip_to: Position::ZERO,
        gtids: Some(GtidSet::parse_maria("0-1-4").expect("a list")),
        can_refresh: true,
    };
    LogReader::new(start, TableMapping::new(vec![target], vec![source]))
}

fn map(id: u8, table: &str) -> Vec<u8> {
    let mut body = vec![id, 0, 0, 0, 0, 0, 1, 0];
    body.extend_from_slice(b"\x04shop\0");
    body.push(table.len() as u8);
    body.extend_from_slice(table.as_bytes());
    // int, timestamp(0).
    body.extend_from_slice(&[0, 2, 3, 17, 1, 0, 0]);
    body
}

fn row(id: i32) -> Vec<u8> {
    let mut bytes = vec![0xfc];
    bytes.extend_from_slice(&id.to_le_bytes());
    bytes.extend_from_slice(&[0, 0, 0, 9]);
    bytes
}

fn rows(id: u8, update: bool, rows: &[i32]) -> Vec<u8> {
    let mut body = vec![id, 0, 0, 0, 0, 0, 1, 0, 2, 0, 2, 0xff];
    body.extend(update.then_some(0xff));
    body.extend(rows.iter().flat_map(|id| row(*id)));
    body
}

fn query(text: &str) -> Vec<u8> {
    let mut body = vec![0; 8];
    body.extend_from_slice(&[4, 0, 0, 0, 0]);
    body.extend_from_slice(b"shop\0");
    body.extend_from_slice(text.as_bytes());
    body
}

/// The buffered rows: position, id, weight; in order of positions.
fn weighed(log: &mut LogReader) -> Vec<(Position, i64, i64)> {
    let to = log.position();
    weighed_to(log, to)
}

fn weighed_to(log: &mut LogReader, to: Position) -> Vec<(Position, i64, i64)> {
    let mut all = Vec::new();
    for part in log.cut(to).remove(0) {
        let int = |column: usize| part.rows.column(column).as_primitive::<Int64Type>().values().to_vec();
        let positions = part.rows.column(3).as_primitive::<Decimal128Type>().values().to_vec();
        let rows = positions.into_iter().zip(int(0)).zip(int(2));
        all.extend(rows.map(|((position, id), weight)| (Position(position as u128), id, weight)));
    }
    all.sort_unstable();
    all
}

fn ids(weighed: &[(Position, i64, i64)]) -> Vec<(i64, i64)> {
    weighed.iter().map(|(_, id, weight)| (*id, *weight)).collect()
}

fn read_again() -> BlockingErrorKind {
    BlockingErrorKind::Refresh { tables: vec!["orders".into()] }
}

#[test]
fn inserts_updates_and_deletes_become_weighted_rows_in_order() {
    let (mut log, mut server) = (log(), Server::new());
    let mut read = |kind: u8, body: &[u8]| log.read(&server.event(kind, body)).expect("it is read");
    read(kind::FORMAT_DESCRIPTION, &[4, 0]);
    read(kind::ANONYMOUS_GTID, &[]);
    read(kind::QUERY, &query("BEGIN"));
    read(kind::TABLE_MAP, &map(1, "orders"));
    read(kind::WRITE_ROWS, &rows(1, false, &[1, 2]));
    read(kind::UPDATE_ROWS, &rows(1, true, &[1, 3]));
    read(kind::DELETE_ROWS, &rows(1, false, &[2]));
    read(kind::TABLE_MAP, &map(2, "buyers"));
    read(kind::WRITE_ROWS, &rows(2, false, &[9]));
    read(kind::XID, &[0; 8]);
    assert_eq!((log.take_changes(), log.size().rows, log.position()), (4, 5, server.place.position()));
    let weighed = weighed(&mut log);
    assert_eq!(ids(&weighed), [(1, 1), (2, 1), (1, -1), (3, 1), (2, -1)]);
    assert_eq!(log.resume(), server.place);
}

#[test]
fn rows_after_a_snapshot_count_though_the_same_table_map_came_before_it() {
    let mut server = Server::new();
    let transaction = |log: &mut LogReader, server: &mut Server, id: i32| {
        let events: [(u8, &[u8]); 5] = [
            (kind::ANONYMOUS_GTID, &[]),
            (kind::QUERY, &query("BEGIN")),
            (kind::TABLE_MAP, &map(1, "orders")),
            (kind::WRITE_ROWS, &rows(1, false, &[id])),
            (kind::XID, &[0; 8]),
        ];
        events.iter().for_each(|(kind, body)| log.read(&server.event(*kind, body)).expect("it is read"));
        server.place.position()
    };
    let snapshot = transaction(&mut log(), &mut server, 1);
    let (mut log, mut server) = (log_since(snapshot), Server::new());
    for id in 1..=3 {
        transaction(&mut log, &mut server, id);
    }
    assert_eq!(ids(&weighed(&mut log)), [(2, 1), (3, 1)]);
}

#[test]
fn a_loss_before_a_snapshot_is_none() {
    let mut server = Server::new();
    let lost = |log: &mut LogReader, server: &mut Server| log.read(&server.event(kind::INCIDENT, &[]));
    assert_eq!(lost(&mut log(), &mut server).map_err(|error| error.kind), Err(read_again()));
    let (mut log, mut again) = (log_since(server.place.position()), Server::new());
    assert_eq!(lost(&mut log, &mut again), Ok(()));
    assert_eq!(lost(&mut log, &mut again).map_err(|error| error.kind), Err(read_again()));
}

#[test]
fn the_position_of_an_idle_log_advances_with_the_time_and_stays_before_later_rows() {
    let (mut log, mut server) = (log(), Server::new());
    log.read(&server.event(kind::QUERY, &query("analyze table other"))).expect("it is read");
    let end = server.place;
    log.advance_idle(LogPlace::new(3, 4), 9_000);
    assert_eq!(log.position(), end.position(), "it has gone on since");
    log.advance_idle(end, 7_000);
    log.advance_idle(end, 6_000);
    assert_eq!(log.position(), end.idle_position(7_000));
    log.reread_transaction();
    log.read(&server.event(kind::MARIA_GTID, &[0; 19])).expect("it is read");
    log.advance_idle(server.place, 8_000);
    assert_eq!(log.position(), server.place.position(), "not within a transaction");
    log.read(&server.event(kind::TABLE_MAP, &map(1, "orders"))).expect("it is read");
    log.read(&server.event(kind::WRITE_ROWS, &rows(1, false, &[1]))).expect("it is read");
    assert_eq!(ids(&weighed(&mut log)), [(1, 1)]);
}

#[test]
fn after_a_lost_connection_no_row_is_buffered_twice() {
    let (mut log, mut server) = (log(), Server::new());
    let bodies = [
        (kind::MARIA_GTID, vec![0; 13]),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::WRITE_ROWS_V1, rows(1, false, &[1, 2])),
        (kind::WRITE_ROWS_V1, rows(1, false, &[3])),
        (kind::XID, vec![0; 8]),
    ];
    // Version 1 has no extra data.
    let bodies = bodies.map(|(kind, mut body)| {
        if kind == kind::WRITE_ROWS_V1 {
            body.drain(8..10);
        }
        (kind, body)
    });
    let begin = server.place;
    for (kind, body) in &bodies[..3] {
        log.read(&server.event(*kind, body)).expect("it is read");
    }
    assert_eq!((log.resume(), log.position()), (begin, server.place.position()), "within a transaction");
    log.reread_transaction();
    assert_eq!(log.position(), server.place.position());
    let mut server = Server::new();
    let mut rotate = 4u64.to_le_bytes().to_vec();
    rotate.extend_from_slice(b"bin.0000031234");
    log.read(&BinlogEvent {
        kind: kind::ROTATE,
        timestamp: 0,
        server: 1,
        size: 40,
        end: 0,
        flags: ARTIFICIAL,
        body: &rotate,
    })
    .expect("our place");
    for (kind, body) in &bodies {
        log.read(&server.event(*kind, body)).expect("it is read");
    }
    assert_eq!(ids(&weighed(&mut log)), [(1, 1), (2, 1), (3, 1)]);
    assert_eq!(log.resume(), server.place);
}

#[test]
fn no_event_can_be_missing_unnoticed() {
    let bodies = [
        (kind::FORMAT_DESCRIPTION, vec![4, 0]),
        (kind::MARIA_GTID, vec![0; 13]),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::WRITE_ROWS, rows(1, false, &[1])),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::UPDATE_ROWS, rows(1, true, &[1, 2])),
        (kind::XID, vec![0; 8]),
        (kind::MARIA_GTID, vec![0; 13]),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::DELETE_ROWS, rows(1, false, &[2])),
        (kind::XID, vec![0; 8]),
    ];
    for missing in 1..bodies.len() - 1 {
        let (mut log, mut server) = (log(), Server::new());
        let mut at = None;
        let error = bodies.iter().enumerate().find_map(|(index, (kind, body))| {
            let event = server.event(*kind, body);
            at = at.or((index == missing).then(|| LogPlace::new(3, u64::from(event.end - event.size))));
            (index != missing).then(|| log.read(&event).err()).flatten()
        });
        let error = error.unwrap_or_else(|| panic!("{missing} is missed"));
        assert_eq!(error.place, at, "{missing}: {error}");
        let weighed = ids(&weighed(&mut log));
        assert!(weighed.len() <= 4 && log.position() < server.place.position(), "{missing}: {weighed:?}");
    }
}

#[test]
fn the_server_may_hold_back_statement_texts_and_events_at_the_start_of_a_file() {
    let (mut log, mut server) = (log(), Server::new());
    let mut read = |skipped: u64, kind: u8, body: &[u8]| {
        server.place.offset += skipped;
        log.read(&server.event(kind, body)).expect("it is read")
    };
    read(0, kind::FORMAT_DESCRIPTION, &[4, 0]);
    read(40, kind::MARIA_GTID_LIST, &[]);
    for _ in 0..2 {
        read(0, kind::MARIA_GTID, &[0; 13]);
        for id in [1, 2] {
            read(100, kind::TABLE_MAP, &map(1, "orders"));
            read(0, kind::WRITE_ROWS, &rows(1, false, &[id]));
        }
        read(0, kind::XID, &[0; 8]);
    }
    // Rows that a `create table … select` makes are in its own transaction.
    read(0, kind::MARIA_GTID, &[0; 13]);
    read(0, kind::QUERY, &query("create table copies select * from orders"));
    read(100, kind::TABLE_MAP, &map(2, "copies"));
    read(0, kind::WRITE_ROWS, &rows(2, false, &[1]));
    read(0, kind::XID, &[0; 8]);
    assert_eq!(ids(&weighed(&mut log)), [(1, 1), (2, 1), (1, 1), (2, 1)]);
}

#[test]
fn a_transaction_cut_off_by_a_crash_does_not_count_and_its_table_is_read_again_if_a_part_was_published() {
    let mut rotate = 4u64.to_le_bytes().to_vec();
    rotate.extend_from_slice(b"bin.000004");
    let turn =
        BinlogEvent { kind: kind::ROTATE, timestamp: 0, server: 1, size: 40, end: 0, flags: ARTIFICIAL, body: &rotate };
    let begin = |log: &mut LogReader, server: &mut Server, table: &str, id: i32| {
        log.read(&server.event(kind::MARIA_GTID, &[0; 13])).expect("it is read");
        log.read(&server.event(kind::TABLE_MAP, &map(1, table))).expect("it is read");
        log.read(&server.event(kind::WRITE_ROWS, &rows(1, false, &[id]))).expect("it is read");
    };
    for is_parted in [false, true] {
        let (mut log, mut server) = (log(), Server::new());
        begin(&mut log, &mut server, "orders", 1);
        log.read(&server.event(kind::XID, &[0; 8])).expect("it is read");
        let (start, gtids) = (server.place, log.restart().gtids);
        begin(&mut log, &mut server, "orders", 2);
        assert_eq!(log.open_transaction_size().rows, 1);
        let whole = log.complete_position();
        assert_eq!(
            (whole, ids(&weighed_to(&mut log, whole))),
            (start.position(), vec![(1, 1)]),
            "its rows wait for the rest"
        );
        if is_parted {
            assert_eq!(ids(&weighed(&mut log)), [(2, 1)]);
        }
        // Buffered rows are not buffered twice.
        log.reread_transaction();
        begin(&mut log, &mut Server { place: start }, "orders", 2);
        assert_eq!(log.open_transaction_size().rows, usize::from(!is_parted));
        match log.read(&turn) {
            Err(error) => {
                assert!(is_parted && error.kind == read_again() && error.place == Some(server.place), "{error}")
            }
            Ok(()) => {
                assert!(!is_parted && log.resume() == LogPlace::new(4, 4) && log.restart().gtids == gtids);
                assert_eq!(ids(&weighed(&mut log)), []);
            }
        }
    }
}

#[test]
fn a_table_whose_rows_changed_unseen_is_to_be_read_again() {
    let text = query("truncate table orders");
    let (mut one, mut server) = (log(), Server::new());
    let error = one.read(&server.event(kind::QUERY, &text)).expect_err("it stops");
    assert_eq!((error.kind, error.place, one.position()), (read_again(), Some(LogPlace::new(3, 4)), Position::ZERO));
}

#[test]
fn without_a_snapshot_an_operator_decides_and_the_statement_can_be_skipped() {
    let text = query("truncate table orders");
    let mut one = log();
    one.start.can_refresh = false;
    let error = one.read(&Server::new().event(kind::QUERY, &text)).expect_err("it stops");
    assert_eq!(error.kind, BlockingErrorKind::Loss);
    let mut passing = log();
    passing.start.skip_to = LogPlace::new(3, 4).position();
    let mut server = Server::new();
    assert_eq!(passing.read(&server.event(kind::QUERY, &text)), Ok(()));
    assert!(passing.read(&server.event(kind::QUERY, &text)).is_err(), "only that one");
}

/// The end of the XA transaction with this name.
fn prepare(name: u8, is_committed: bool) -> Vec<u8> {
    [&[u8::from(is_committed), 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0][..], &[name]].concat()
}

/// Reads an XA transaction with one row up to its prepare, or its commit in one phase.
fn read_xa(log: &mut LogReader, server: &mut Server, (name, is_committed): (u8, bool), id: i32) {
    let events: [(u8, &[u8]); 5] = [
        (kind::ANONYMOUS_GTID, &[]),
        (kind::QUERY, &query("XA START X'61',X'',1")),
        (kind::TABLE_MAP, &map(1, "orders")),
        (kind::WRITE_ROWS, &rows(1, false, &[id])),
        (kind::XA_PREPARE, &prepare(name, is_committed)),
    ];
    events.iter().for_each(|(kind, body)| log.read(&server.event(*kind, body)).expect("it is read"));
}

fn read_xa_of_other_tables(log: &mut LogReader, server: &mut Server) {
    let events = [
        (kind::ANONYMOUS_GTID, vec![]),
        (kind::QUERY, query("XA START X'61',X'',1")),
        (kind::XA_PREPARE, prepare(0x61, false)),
    ];
    events.iter().for_each(|(kind, body)| log.read(&server.event(*kind, body)).expect("it is read"));
}

fn read_rows(log: &mut LogReader, server: &mut Server, id: i32) {
    let events: [(u8, &[u8]); 4] = [
        (kind::ANONYMOUS_GTID, &[]),
        (kind::TABLE_MAP, &map(1, "orders")),
        (kind::WRITE_ROWS, &rows(1, false, &[id])),
        (kind::XID, &[0; 8]),
    ];
    events.iter().for_each(|(kind, body)| log.read(&server.event(*kind, body)).expect("it is read"));
}

fn end_xa(log: &mut LogReader, server: &mut Server, end: &str) {
    log.read(&server.event(kind::ANONYMOUS_GTID, &[])).expect("it is read");
    log.read(&server.event(kind::QUERY, &query(&format!("XA {end} X'61',X'',1")))).expect("it is read");
}

#[test]
fn a_prepared_transaction_takes_no_rows_with_it_when_the_connection_is_lost() {
    for (end, counted) in [("ROLLBACK", vec![(2, 1), (3, 1)]), ("COMMIT", vec![(2, 1), (3, 1), (1, 1)])] {
        let (mut log, mut server) = (log(), Server::new());
        read_xa(&mut log, &mut server, (0x61, false), 1);
        read_xa(&mut log, &mut server, (0x62, true), 2);
        read_rows(&mut log, &mut server, 3);
        log.reread_transaction();
        let mut server = Server::new();
        read_xa(&mut log, &mut server, (0x61, false), 1);
        read_xa(&mut log, &mut server, (0x62, true), 2);
        read_rows(&mut log, &mut server, 3);
        end_xa(&mut log, &mut server, end);
        assert_eq!(ids(&weighed(&mut log)), counted, "{end}");
    }
}

#[test]
fn rows_before_an_open_xa_transaction_stay_when_the_connection_is_lost() {
    let (mut log, mut server) = (log(), Server::new());
    read_rows(&mut log, &mut server, 5);
    let begin = server.place;
    for (kind, body) in [
        (kind::ANONYMOUS_GTID, Vec::new()),
        (kind::QUERY, query("XA START X'61',X'',1")),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::WRITE_ROWS, rows(1, false, &[1])),
    ] {
        log.read(&server.event(kind, &body)).expect("it is read");
    }
    log.reread_transaction();
    assert_eq!(log.place(), begin);
    read_xa(&mut log, &mut Server { place: begin }, (0x61, true), 1);
    assert_eq!(ids(&weighed(&mut log)), [(5, 1), (1, 1)]);
}

#[test]
fn what_was_counted_after_a_prepared_transaction_does_not_count_again() {
    let (mut log, mut server) = (log(), Server::new());
    read_xa(&mut log, &mut server, (0x61, false), 1);
    read_xa(&mut log, &mut server, (0x62, true), 2);
    assert_eq!(ids(&weighed(&mut log)), [(2, 1)]);
    log.reread_transaction();
    let mut server = Server::new();
    read_xa(&mut log, &mut server, (0x61, false), 1);
    read_xa(&mut log, &mut server, (0x62, true), 2);
    end_xa(&mut log, &mut server, "COMMIT");
    assert_eq!(ids(&weighed(&mut log)), [(1, 1)]);
}

#[test]
fn a_transaction_that_was_prepared_before_a_snapshot_counts_if_it_is_committed_after_it() {
    let (mut before, mut server) = (log(), Server::new());
    read_xa(&mut before, &mut server, (0x61, false), 1);
    let prepared = server.place.position();
    end_xa(&mut before, &mut server, "COMMIT");
    let committed = server.place.position();
    for (snapshot, counted) in [(prepared, vec![(1, 1), (2, 1)]), (committed, vec![(2, 1)])] {
        let (mut log, mut server) = (log_since(snapshot), Server::new());
        read_xa(&mut log, &mut server, (0x61, false), 1);
        end_xa(&mut log, &mut server, "COMMIT");
        read_rows(&mut log, &mut server, 2);
        assert_eq!(ids(&weighed(&mut log)), counted);
    }
}

#[test]
fn the_commit_of_a_transaction_that_was_never_seen_makes_tables_be_read_again_if_it_can_matter() {
    let commit = |mut log: LogReader, version: &str| {
        let mut server = Server::new();
        let description = format!("\x04\0{version:\0<50}");
        log.read(&server.event(kind::FORMAT_DESCRIPTION, description.as_bytes())).expect("it is read");
        end_xa(&mut log, &mut server, "ROLLBACK");
        log.read(&server.event(kind::QUERY, &query("XA COMMIT X'61',X'',1"))).map_err(|error| error.kind)
    };
    for version in ["5.7.22-log", "8.0.12", "10.11.19-MariaDB-log"] {
        assert_eq!(commit(log(), version), Err(read_again()), "{version}");
    }
    assert_eq!(commit(log(), "8.0.15"), Ok(()), "its snapshot has waited for all that matter");
    assert_eq!(commit(log_since(LogPlace::new(4, 4).position()), "5.7.22"), Ok(()), "the snapshot has it");
}

#[test]
fn a_prepared_transaction_of_other_tables_is_known_to_the_next_reader_unless_it_is_long_ago() {
    let (mut log, mut server) = (log(), Server::new());
    let begin = server.place;
    read_xa_of_other_tables(&mut log, &mut server);
    assert_eq!(log.restart().place, begin);
    server.place.offset += 100 << 20;
    read_rows(&mut log, &mut server, 1);
    assert_eq!(log.restart().place, server.place);
    end_xa(&mut log, &mut server, "COMMIT");
}

#[test]
fn prepared_rows_from_before_a_snapshot_that_cannot_be_read_matter_only_if_they_are_committed_after_it() {
    let events = [
        (kind::ANONYMOUS_GTID, vec![]),
        (kind::QUERY, query("XA START X'61',X'',1")),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::WRITE_ROWS, rows(1, false, &[1])[..15].to_vec()),
        (kind::XA_PREPARE, prepare(0x61, false)),
        (kind::QUERY, query("XA COMMIT X'61',X'',1")),
    ];
    let mut server = Server::new();
    let ends: Vec<u32> = events.iter().map(|(kind, body)| server.event(*kind, body).end).collect();
    let fails_at = |snapshot: u32| {
        let (mut log, mut server) = (log_since(LogPlace::new(3, snapshot.into()).position()), Server::new());
        events.iter().position(|(kind, body)| log.read(&server.event(*kind, body)).is_err())
    };
    assert_eq!([4, ends[4], ends[5]].map(fails_at), [Some(3), Some(5), None]);
}

#[test]
fn a_statement_that_comes_again_after_a_lost_connection_is_not_applied_twice() {
    let mut log = log();
    for _ in 0..2 {
        let mut server = Server::new();
        read_xa_of_other_tables(&mut log, &mut server);
        log.read(&server.event(kind::QUERY, &query("alter table orders add a int"))).expect("it is read");
        assert_eq!(log.sources().defined()[0].definition.columns.len(), 3);
        let at = log.complete_position();
        log.cut(at);
        log.reread_transaction();
    }
}

#[test]
fn rows_of_a_prepared_transaction_count_once_it_is_committed() {
    for (end, counted) in
        [("XA COMMIT X'61',X'',1", vec![(9, 1), (1, 1), (2, 1)]), ("XA ROLLBACK X'61',X'',1", vec![(9, 1)])]
    {
        let (mut log, mut server) = (log(), Server::new());
        let mut read =
            |log: &mut LogReader, kind: u8, body: &[u8]| log.read(&server.event(kind, body)).expect("it is read");
        read(&mut log, kind::ANONYMOUS_GTID, &[]);
        let begin = log.resume();
        read(&mut log, kind::QUERY, &query("XA START X'61',X'',1"));
        read(&mut log, kind::TABLE_MAP, &map(1, "orders"));
        read(&mut log, kind::WRITE_ROWS, &rows(1, false, &[1, 2]));
        assert!(!log.can_split());
        read(&mut log, kind::QUERY, &query("XA END X'61',X'',1"));
        read(&mut log, kind::XA_PREPARE, &prepare(0x61, false));
        read(&mut log, kind::ANONYMOUS_GTID, &[]);
        read(&mut log, kind::TABLE_MAP, &map(1, "orders"));
        read(&mut log, kind::WRITE_ROWS, &rows(1, false, &[9]));
        read(&mut log, kind::XID, &[0; 8]);
        assert_eq!(log.restart().place, begin, "a new reader must know its rows");
        read(&mut log, kind::ANONYMOUS_GTID, &[]);
        read(&mut log, kind::QUERY, &query(end));
        assert_eq!((ids(&weighed(&mut log)), log.restart().place), (counted, log.resume()), "{end}");
    }
}

#[test]
fn events_within_transactions_may_lack_their_places() {
    let (mut log, mut server) = (log(), Server::new());
    log.read(&server.event(kind::MARIA_GTID, &[0; 13])).expect("it is read");
    // The server does not send the statement's text.
    server.place.offset += 60;
    for (kind, body) in [(kind::TABLE_MAP, map(1, "orders")), (kind::WRITE_ROWS, rows(1, false, &[1, 2]))] {
        log.read(&BinlogEvent { end: 0, ..server.event(kind, &body) }).expect("it is read");
    }
    log.read(&server.event(kind::XID, &[0; 8])).expect("it is read");
    assert_eq!((ids(&weighed(&mut log)), log.resume()), (vec![(1, 1), (2, 1)], server.place));
}

#[test]
fn an_error_after_events_that_the_server_held_back_can_be_skipped() {
    let (mut log, mut server) = (log(), Server::new());
    let added = query("alter table orders add column note text first");
    log.read(&server.event(kind::QUERY, &added)).expect("it is harmless");
    log.read(&server.event(kind::MARIA_GTID, &[0; 13])).expect("it is read");
    server.place.offset += 100;
    let error = log.read(&server.event(kind::TABLE_MAP, &map(1, "orders"))).expect_err("it is another table");
    let place = error.place.expect("it says where");
    assert!(log.position() >= place.position(), "all before {place:?} is read");
}

#[test]
fn a_table_that_was_altered_unseen_is_to_be_read_again() {
    let (mut log, mut server) = (log(), Server::new());
    log.read(&server.event(kind::QUERY, &query("alter table orders add column note text first")))
        .expect("it is harmless");
    assert_eq!(log.sources().defined()[0].definition.columns.len(), 3);
    let error =
        log.read(&server.event(kind::TABLE_MAP, &map(1, "orders"))).expect_err("the log has another table than that");
    assert!(error.kind == read_again() && error.to_string().contains("shop.orders"), "{error}");
}

#[test]
fn a_compressed_transaction_is_read_completely_or_blocks_the_source() {
    let inner = [
        (kind::QUERY, query("BEGIN")),
        (kind::TABLE_MAP, map(1, "orders")),
        (kind::WRITE_ROWS, rows(1, false, &[1])),
        (kind::WRITE_ROWS, rows(1, false, &[2])),
        (kind::XID, vec![0; 8]),
    ];
    let size: usize = inner.iter().map(|(_, body)| 19 + body.len()).sum();
    let mut payload = vec![2, 1, 0, 3, 3, 252];
    payload.extend_from_slice(&(size as u16).to_le_bytes());
    payload.extend_from_slice(&[1, 1, 9, 0]);
    let bare = |(kind, body): &'_ (u8, Vec<u8>)| (*kind, body.clone());
    let (mut log, mut server) = (log(), Server::new());
    log.read(&server.event(kind::GTID, &[0; 25])).expect("it is read");
    let start = server.place;
    log.read(&server.event(kind::TRANSACTION_PAYLOAD, &payload)).expect("it is read");
    for (kind, body) in inner.iter().map(bare) {
        log.read(&BinlogEvent { kind, timestamp: 0, server: 1, size: 0, end: 77, flags: 0, body: &body })
            .expect("it is read");
    }
    let weighed = weighed(&mut log);
    assert_eq!(ids(&weighed), [(1, 1), (2, 1)]);
    assert_eq!(
        (weighed[1].0, log.position(), log.resume()),
        (start.row_position(2), server.place.position(), server.place)
    );

    let (mut log, mut server) = (self::log(), Server::new());
    log.read(&server.event(kind::TRANSACTION_PAYLOAD, &payload)).expect("it is read");
    let error = log.read(&server.event(kind::GTID, &[0; 25])).expect_err("it vanished");
    assert!(error.to_string().contains("could not be unpacked"), "{error}");
}

#[test]
fn unreadable_events_are_errors_that_name_the_place() {
    for (events, part) in [
        (vec![(200, vec![])], "unknown type 200"),
        (vec![(kind::INCIDENT, vec![1, 0])], "lacks changes"),
        (vec![(kind::MARIA_QUERY_COMPRESSED, vec![])], "log_bin_compress=OFF"),
        (vec![(kind::TABLE_MAP, map(1, "orders")), (168, vec![1, 0, 0, 0, 0, 0, 0, 0])], "log_bin_compress=OFF"),
        (vec![(kind::WRITE_ROWS, rows(1, false, &[1]))], "without a table map"),
        (
            vec![
                (kind::TABLE_MAP, map(1, "orders")),
                (kind::WRITE_ROWS, rows(1, false, &[1])),
                (kind::QUERY, query("ROLLBACK")),
            ],
            "rolled back",
        ),
        (
            vec![(kind::TABLE_MAP, map(1, "orders")), (kind::WRITE_ROWS, rows(1, false, &[1])[..15].to_vec())],
            "shop.orders",
        ),
    ] {
        let (mut log, mut server) = (log(), Server::new());
        let (last, before) = events.split_last().expect("events");
        for (kind, body) in before {
            log.read(&server.event(*kind, body)).expect("it is read");
        }
        let place = server.place;
        let error = log.read(&server.event(last.0, &last.1)).expect_err(part);
        assert!(error.to_string().contains(part), "{part}: {error}");
        assert_eq!(error.place, Some(place), "{part}");
    }
    let (mut log, mut server) = (log(), Server::new());
    let known = BinlogEvent { flags: 0x80, ..server.event(200, &[]) };
    assert_eq!(log.read(&known), Ok(()), "it says that it may be passed over");
}

#[test]
fn the_log_continues_in_later_files_only() {
    let (mut log, mut server) = (log(), Server::new());
    let rotate = |offset: u64, file: &str| [&offset.to_le_bytes(), file.as_bytes()].concat();
    log.read(&server.event(kind::ROTATE, &rotate(4, "bin.000004"))).expect("the next file");
    assert_eq!((log.place(), log.resume()), (LogPlace::new(4, 4), LogPlace::new(4, 4)));
    for name in ["bin.000003", "other.000005", "nonsense"] {
        let mut server = Server { place: LogPlace::new(4, 4) };
        assert!(log.read(&server.event(kind::ROTATE, &rotate(4, name))).is_err(), "{name}");
    }
}

proptest! {
    #[test]
    fn each_row_is_buffered_once_however_often_the_connection_is_lost(
        transactions in prop::collection::vec(prop::collection::vec(1usize..4, 1..4), 1..6),
        losses in prop::collection::vec(0usize..40, 0..6),
    ) {
        let (mut bodies, mut next) = (Vec::new(), 0);
        for transaction in &transactions {
            bodies.push((kind::GTID, vec![0; 25]));
            bodies.push((kind::TABLE_MAP, map(1, "orders")));
            for count in transaction {
                let values: Vec<i32> = (next..).take(*count).collect();
                next += *count as i32;
                bodies.push((kind::WRITE_ROWS, rows(1, false, &values)));
            }
            bodies.push((kind::XID, vec![0; 8]));
        }
        let (mut log, mut all, mut losses) = (log(), Vec::new(), losses);
        loop {
            // The server sends from the place that it is asked for.
            let (mut server, mut sent) = (Server::new(), 0);
            let loss = losses.pop();
            let mut finished = true;
            for (kind, body) in &bodies {
                let start = server.place;
                let event = server.event(*kind, body);
                if start < log.resume() && sent == 0 {
                    continue;
                }
                if loss == Some(sent) {
                    finished = false;
                    break;
                }
                sent += 1;
                prop_assert_eq!(log.read(&event), Ok(()));
                prop_assert!(log.open_transaction_size().rows <= log.size().rows);
                if sent % 3 == 0 {
                    let to = if sent % 2 == 0 { log.complete_position() } else { log.position() };
                    all.extend(weighed_to(&mut log, to));
                }
            }
            if finished {
                break;
            }
            log.reread_transaction();
        }
        all.extend(weighed(&mut log));
        prop_assert!(all.windows(2).all(|pair| pair[0].0 < pair[1].0), "positions grow");
        prop_assert_eq!(all.iter().map(|(_, id, _)| *id).collect::<Vec<_>>(), (0..i64::from(next)).collect::<Vec<_>>());
    }

    #[test]
    fn each_row_that_is_committed_counts_once_whatever_xa_transactions_do(
        transactions in prop::collection::vec(0u8..5, 1..12),
        losses in prop::collection::vec((0usize..40, any::<bool>()), 0..6),
        cut_every in 1usize..9,
    ) {
        let (mut bodies, mut expected, mut prepared) = (Vec::new(), Vec::new(), std::collections::VecDeque::new());
        for (id, what) in (1u8..).zip(transactions) {
            bodies.push((kind::GTID, vec![0; 25]));
            if what >= 3 {
                // The end of the oldest one that is prepared.
                let Some(name) = prepared.pop_front() else { bodies.pop(); continue };
                let end = if what == 3 { "COMMIT" } else { "ROLLBACK" };
                expected.extend((what == 3).then_some(i64::from(name)));
                bodies.push((kind::QUERY, query(&format!("XA {end} X'{name:02x}',X'',1"))));
                continue;
            }
            bodies.push((kind::QUERY, query(if what == 0 { "BEGIN" } else { "XA START X'00',X'',1" })));
            bodies.push((kind::TABLE_MAP, map(1, "orders")));
            bodies.push((kind::WRITE_ROWS, rows(1, false, &[id.into()])));
            bodies.push(if what == 0 { (kind::XID, vec![0; 8]) } else { (kind::XA_PREPARE, prepare(id, what == 1)) });
            if what == 2 { prepared.push_back(id) } else { expected.push(id.into()) }
        }
        let (mut log, mut all, mut losses) = (log(), Vec::new(), losses);
        let mut checkpoint = (Position::ZERO, log.restart().place);
        loop {
            let (from, loss) = (log.place(), losses.pop());
            let (mut server, mut sent) = (Server::new(), 0);
            for (kind, body) in &bodies {
                let start = server.place;
                let event = server.event(*kind, body);
                if start < from {
                    continue;
                }
                if loss.is_some_and(|(after, _)| after == sent) {
                    break;
                }
                sent += 1;
                prop_assert_eq!(log.read(&event), Ok(()));
                if sent % cut_every == 0 {
                    let to = log.complete_position();
                    all.extend(weighed_to(&mut log, to));
                    checkpoint = (to, log.restart().place);
                }
            }
            match loss {
                None => break,
                Some((_, false)) => log.reread_transaction(),
                // Another process goes on from the checkpoint.
                Some((_, true)) => {
                    let (to, place) = checkpoint;
                    log = self::log();
                    (log.start.floor, log.read_to, log.cut_to) = (to, to, to);
                    (log.place, log.transaction_start, log.cut_restart.place) = (place, place, place);
                }
            }
        }
        all.extend(weighed(&mut log));
        prop_assert!(all.windows(2).all(|pair| pair[0].0 < pair[1].0), "positions grow: {:?}", all);
        prop_assert_eq!(all.iter().map(|(_, id, _)| *id).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn no_bytes_panic(events in prop::collection::vec((0u8..176, prop::collection::vec(any::<u8>(), 0..60)), 0..8)) {
        let (mut log, mut server) = (log(), Server::new());
        log.read(&server.event(kind::TABLE_MAP, &map(1, "orders"))).expect("it is read");
        for (kind, mut body) in events {
            if event::action(kind).is_some() && body.len() > 6 {
                body[..6].copy_from_slice(&[1, 0, 0, 0, 0, 0]);
            }
            if log.read(&server.event(kind, &body)).is_err() {
                break;
            }
        }
    }
}

#[test]
fn gtids_are_recorded_when_their_transaction_is_complete() {
    let (mut log, mut server) = (log(), Server::new());
    let named = |sequence: u64| [&sequence.to_le_bytes()[..], &[0; 5]].concat();
    let gtids = |log: &LogReader| log.restart().gtids.as_ref().map(ToString::to_string).unwrap_or_default();
    log.read(&server.event(kind::MARIA_GTID, &named(5))).expect("it is read");
    log.read(&server.event(kind::TABLE_MAP, &map(1, "orders"))).expect("it is read");
    assert_eq!(gtids(&log), "0-1-4");
    log.read(&server.event(kind::XID, &[0; 8])).expect("it is read");
    assert_eq!(gtids(&log), "0-1-5");
    log.read(&server.event(kind::MARIA_GTID, &named(6))).expect("it is read");
    log.read(&server.event(kind::QUERY, &query("create table other (a int)"))).expect("it is read");
    assert_eq!((gtids(&log), log.resume()), ("0-1-6".into(), server.place));
    log.read(&server.event(kind::MARIA_GTID, &named(7))).expect("it is read");
    log.reread_transaction();
    assert_eq!(gtids(&log), "0-1-6", "it comes again");
    log.read(&server.event(kind::ANONYMOUS_GTID, &[])).expect("it is read");
    assert_eq!(log.restart().gtids, None, "what has no name cannot be found elsewhere");
}

#[test]
fn every_gtid_is_recorded_however_the_transaction_ends() {
    for text in ["XA COMMIT X'61',X'',1", "XA ROLLBACK X'61',X'',1", "ROLLBACK", "SET PASSWORD FOR a@b = 'c'"] {
        // The snapshot has the rows of the XA transaction.
        let (mut log, mut server) = (log_since(LogPlace::new(4, 4).position()), Server::new());
        log.read(&server.event(kind::MARIA_GTID, &[&5u64.to_le_bytes()[..], &[0; 5]].concat())).expect("it is read");
        log.read(&server.event(kind::QUERY, &query(text))).expect("it is read");
        assert_eq!(
            (log.restart().gtids.as_ref().map(ToString::to_string), log.resume()),
            (Some("0-1-5".into()), server.place),
            "{text}"
        );
        log.advance_idle(server.place, 7_000);
        assert_eq!(log.position(), server.place.idle_position(7_000), "{text}: nothing is under way");
    }
}

#[test]
fn a_transaction_without_a_known_end_is_complete_when_the_next_one_starts() {
    let mut gtid = vec![0; 25];
    let mut named = |number: u8| {
        gtid[17] = number;
        gtid.clone()
    };
    let (mut log, mut server) = (log(), Server::new());
    log.start.gtids = Some(GtidSet::parse_mysql("").expect("a list"));
    for number in 1..=3 {
        log.read(&server.event(kind::GTID, &named(number))).expect("it is read");
        log.read(&server.event(kind::QUERY, &query("SAVEPOINT a"))).expect("it is read");
    }
    let expected = "00000000-0000-0000-0000-000000000000:1-2";
    assert_eq!(log.restart().gtids, Some(GtidSet::parse_mysql(expected).expect("a list")));
}
