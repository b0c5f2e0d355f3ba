//! Reads from the serving database. Each read uses one snapshot, and rebuilds blocks from their rows.
//!
//! Invariant: a block has exactly the bytes that were written: rows are sorted as the owner sorts them (by window, then
//! by groups, nulls first), and values are exact. A block that does not have its digest is never returned.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::block::{BlockKey, Day, StoredBlock};
use holdfast_model::codec::{self, CodecError};
use holdfast_model::days::Days;
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_model::quality::Record;
use holdfast_model::rows::{Compression, decode_rows, encode_rows};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row, Value};
use tracing::warn;

use super::mysql_digests::{self, BlockDigest, BlockDigests};
use super::mysql_error::{MysqlFailure, damaged, unknown_table};
use super::mysql_table::SqlTable;
use super::mysql_value::{SqlCell, SqlType};
use super::mysql_write::Tables;
use super::mysql_written::block_digest;
use crate::mysql_pool::MysqlError;
use crate::{SinkHead, SinkQuery, SinkRead};

const SNAPSHOT: &str = "start transaction with consistent snapshot, read only";
/// Numbers of keys in a statement. Unused parameters are null, so that each connection needs only a few prepared
/// statements.
const KEYS_AT_ONCE: [usize; 4] = [1, 10, 100, MOST_KEYS];
const MOST_KEYS: usize = 1_000;

pub async fn head(conn: &mut Conn, partition: PartitionId) -> Result<SinkHead, MysqlFailure> {
    conn.query_drop(SNAPSHOT).await?;
    let found_head: Option<(u64, u64, Option<Vec<u8>>)> = conn
        .query_first(format!(
            "select holdfast_epoch, holdfast_number, record from holdfast_place where holdfast_partition = {partition}"
        ))
        .await?;
    let found: Vec<Vec<u8>> =
        conn.query(format!("select progress from holdfast_announced where holdfast_partition = {partition}")).await?;
    conn.query_drop("commit").await?;
    let mut announced = Applied::default();
    for bytes in found {
        let entry = codec::decode("source", &bytes);
        announced.merge_delta(&[entry.map_err(|error| damaged(format!("partition {partition} source"), error))?]);
    }
    let (epoch, number, record) = found_head.unwrap_or_default();
    let record = read_record(partition, record)?.map(|record| (record.version, record.base));
    Ok(SinkHead { tip: Tip::new(epoch, number), announced, record })
}

fn read_record(partition: PartitionId, bytes: Option<Vec<u8>>) -> Result<Option<Record>, MysqlFailure> {
    let record = bytes.map(|bytes| codec::decode("record", &bytes)).transpose();
    record.map_err(|error| damaged(format!("partition {partition} record"), error))
}

/// A row that was read, before it becomes part of a block.
struct ReadRow {
    day: Day,
    key: Key,
    version: Tip,
    cells: Vec<SqlCell>,
}

pub async fn read(
    conn: &mut Conn,
    tables: &Tables,
    partition: PartitionId,
    query: &SinkQuery,
    most_bytes: usize,
) -> Result<SinkRead, MysqlFailure> {
    // Whoever asks for the record alone, as probes do, may not have heard that a metric is gone.
    let any = tables.values().next().filter(|_| query.keys.as_ref().is_some_and(Vec::is_empty));
    let table = tables.get(&query.table).or(any).ok_or_else(|| unknown_table(query.table))?;
    // One statement sees one state. Rows and digests that do not fit are read again: a write may have come between them.
    if query.keys.as_ref().is_none_or(|keys| keys.len() <= MOST_KEYS)
        && let Ok(read) = read_checked(conn, table, partition, query, most_bytes).await?
    {
        return Ok(read);
    }
    conn.query_drop(SNAPSHOT).await?;
    let checked = read_checked(conn, table, partition, query, most_bytes).await?;
    conn.query_drop("commit").await?;
    let error = match checked {
        Ok(read) => return Ok(read),
        Err(error) => error,
    };
    if withdraw_record(conn, partition).await? {
        warn!(
            %partition, table = table.name, %error,
            "another program has changed hot's table; the partition's results are written again. Let other programs only read it"
        );
    }
    Err(damaged(format!("{} in partition {partition}", table.name), error))
}

/// Readers then go to other tiers. The owner's next write is refused, so it writes all blocks again. The epoch stays, since it fences.
/// False: there was no record.
async fn withdraw_record(conn: &mut Conn, partition: PartitionId) -> Result<bool, MysqlFailure> {
    conn.query_drop(format!(
        "update holdfast_place set holdfast_number = 0, record = null where holdfast_partition = {partition} and record is not null"
    ))
    .await?;
    Ok(conn.affected_rows() > 0)
}

/// The inner error: the rows are not as they were written.
async fn read_checked(
    conn: &mut Conn,
    table: &SqlTable,
    partition: PartitionId,
    query: &SinkQuery,
    most_bytes: usize,
) -> Result<Result<SinkRead, CodecError>, MysqlFailure> {
    let mut collector = RowCollector {
        table,
        has_record: false,
        kept_from: None,
        record: None,
        rows: Vec::new(),
        fault: None,
        bytes: 0,
        most_bytes,
    };
    match &query.keys {
        None => collector.query(conn, partition, &query.days, None).await?,
        Some(keys) => {
            // A key that is requested twice must not return its rows twice.
            let mut keys: Vec<&Key> = keys.iter().collect();
            keys.sort_unstable();
            keys.dedup();
            collector.query_keys(conn, partition, &query.days, &keys).await?;
        }
    }
    let record = read_record(partition, collector.record)?;
    let kept_from = collector.kept_from.filter(|_| !query.days.is_empty());
    let absent = kept_from.map(|first| Days::from(*query.days.start()..=first.saturating_sub(1))).unwrap_or_default();
    let (blocks, found) = match collector.fault.map_or_else(|| blocks(table, collector.rows), Err) {
        Ok(blocks) => blocks,
        Err(error) => return Ok(Err(error)),
    };
    if let Some(record) = &record {
        let written = mysql_digests::read(conn, table, partition, query).await?;
        let kept = kept_from.unwrap_or(Day::MIN)..=Day::MAX;
        if let Some(day) = mysql_digests::changed_day(&written, &found, record.base, &kept) {
            let reason = format!("rows with holdfast_day = {day} are not those that were written");
            return Ok(Err(CodecError::malformed("block", reason)));
        }
    }
    Ok(Ok(SinkRead { record: record.map(Arc::new), blocks, absent }))
}

struct RowCollector<'a> {
    table: &'a SqlTable,
    /// Record and retention have been read; every row repeats them.
    has_record: bool,
    /// The first day that still has all its rows.
    kept_from: Option<Day>,
    record: Option<Vec<u8>>,
    rows: Vec<ReadRow>,
    /// Why a row cannot be decoded.
    fault: Option<CodecError>,
    bytes: usize,
    most_bytes: usize,
}

impl RowCollector<'_> {
    async fn query_keys(
        &mut self,
        conn: &mut Conn,
        partition: PartitionId,
        days: &RangeInclusive<Day>,
        keys: &[&Key],
    ) -> Result<(), MysqlFailure> {
        if keys.len() <= MOST_KEYS {
            return self.query(conn, partition, days, Some(keys)).await;
        }
        for keys in keys.chunks(MOST_KEYS) {
            self.query(conn, partition, days, Some(keys)).await?;
        }
        Ok(())
    }

    /// `keys`: at most `MOST_KEYS`.
    async fn query(
        &mut self,
        conn: &mut Conn,
        partition: PartitionId,
        days: &RangeInclusive<Day>,
        keys: Option<&[&Key]>,
    ) -> Result<(), MysqlFailure> {
        let mut parameters: Vec<Value> = vec![partition.0.into(), (*days.start()).into(), (*days.end()).into()];
        let key_parameters = keys.map(|keys| {
            let key_parameters = KEYS_AT_ONCE.into_iter().find(|key_parameters| keys.len() <= *key_parameters);
            let key_parameters = key_parameters.expect("the caller names no more");
            parameters.extend(keys.iter().map(|key| self.table.key_value(key)));
            parameters.resize(parameters.len() - keys.len() + key_parameters, Value::NULL);
            key_parameters
        });
        parameters.push(partition.0.into());
        // Use a prepared statement, because others return doubles as text. The connection keeps it for the next read.
        let mut result = conn.exec_iter(self.table.select(key_parameters), parameters).await?;
        while let Some(row) = result.next().await? {
            if let Err(error) = self.add_row(row) {
                self.fault = Some(error);
            }
            if self.bytes > self.most_bytes {
                return Err(MysqlError::unsuitable(
                    format!("the requested rows need more than {} bytes", self.most_bytes),
                    "request fewer keys or days, or raise read_limit",
                )
                .into());
            }
        }
        Ok(())
    }

    fn add_row(&mut self, row: Row) -> Result<(), CodecError> {
        let mut values = row.unwrap_raw().into_iter().map(|value| value.unwrap_or(Value::NULL));
        let [kept_from, record, day, epoch, number, exact] =
            std::array::from_fn(|_| values.next().unwrap_or(Value::NULL));
        if !self.has_record {
            self.has_record = true;
            self.kept_from = if kept_from == Value::NULL { None } else { Some(integer(&kept_from)? as Day) };
            self.record = if let Value::Bytes(record) = record { Some(record) } else { None };
        }
        if day == Value::NULL {
            return Ok(());
        }
        let found = decode_row(self.table, [day, epoch, number, exact], values)?;
        self.bytes += size_of::<ReadRow>() + found.cells.iter().map(SqlCell::bytes).sum::<usize>();
        self.rows.push(found);
        Ok(())
    }
}

fn integer(value: &Value) -> Result<i128, CodecError> {
    match value {
        Value::Int(value) => Ok(i128::from(*value)),
        Value::UInt(value) => Ok(i128::from(*value)),
        other => Err(CodecError::malformed("row", format!("{other:?} instead of a number"))),
    }
}

fn decode_row(
    table: &SqlTable,
    [day, epoch, number, exact]: [Value; 4],
    values: impl Iterator<Item = Value>,
) -> Result<ReadRow, CodecError> {
    let version = Tip::new(integer(&epoch)? as u64, integer(&number)? as u64);
    let cells: Vec<SqlCell> = match exact {
        Value::Bytes(exact) => {
            let rows = decode_rows(&table.definition().schema, &Bytes::from(exact))?;
            if rows.num_rows() != 1 {
                return Err(CodecError::malformed("row", format!("{} rows instead of one", rows.num_rows())));
            }
            table.kinds().iter().zip(rows.columns()).map(|(kind, values)| kind.cell(values, 0)).collect()
        }
        _ => table.kinds().iter().zip(values).map(|(kind, value)| kind.read(value)).collect::<Result<_, _>>()?,
    };
    let key = match cells.get(1) {
        Some(SqlCell::Int(value)) => Key::int(*value),
        Some(SqlCell::Text(value)) => Key::text(value),
        other => return Err(CodecError::malformed("row", format!("{other:?} as partition key"))),
    };
    Ok(ReadRow { day: integer(&day)? as Day, key, version, cells })
}

/// Groups rows into blocks, and gives the digests of these. The server returns them in any order.
fn blocks(
    table: &SqlTable,
    mut rows: Vec<ReadRow>,
) -> Result<(Vec<(BlockKey, StoredBlock)>, BlockDigests), CodecError> {
    let in_block = |a: &ReadRow, b: &ReadRow| {
        let columns = std::iter::once(0).chain(table.groups().skip(1));
        columns.fold(std::cmp::Ordering::Equal, |order, at| order.then_with(|| a.cells[at].order(&b.cells[at])))
    };
    rows.sort_by(|a, b| (a.day, &a.key).cmp(&(b.day, &b.key)).then_with(|| in_block(a, b)));
    let mut digests = BlockDigests::new();
    let blocks = rows.chunk_by(|a, b| (a.day, &a.key) == (b.day, &b.key)).map(|rows| block(table, rows, &mut digests));
    Ok((blocks.collect::<Result<_, _>>()?, digests))
}

fn block(
    table: &SqlTable,
    rows: &[ReadRow],
    digests: &mut BlockDigests,
) -> Result<(BlockKey, StoredBlock), CodecError> {
    let column = |(index, kind): (usize, &SqlType)| kind.column(rows.iter().map(|row| &row.cells[index]));
    let columns = table.kinds().iter().enumerate().map(column).collect();
    let schema = table.definition().schema.clone();
    // Fails if another program has written a null where holdfast never does.
    let batch = RecordBatch::try_new(schema, columns).map_err(|error| CodecError::malformed("block", error))?;
    let rows_bytes = Bytes::from(encode_rows(&batch, Compression::Plain));
    // Rows that the last emission did not change have an older version.
    let version = rows.iter().map(|row| row.version).max().unwrap_or_default();
    let first = &rows[0];
    let key = BlockKey { table: table.id, day: first.day, key: first.key.clone() };
    let digest = block_digest(table.numbered(&key, version, batch)?.fingerprints());
    digests.insert(mysql_digests::place_of(&key), BlockDigest { version, digest });
    Ok((key, StoredBlock { version, rows: rows_bytes }))
}
