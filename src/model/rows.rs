//! Rows as bytes: an Arrow record batch without its schema, which writer and reader both know.
//!
//! Format: one encapsulated Arrow IPC record batch message (metadata length, flatbuffer, padding, body), buffers LZ4
//! or plain. Invariant: bytes are decoded only with the schema they were encoded with; damaged bytes are an error.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{AsArray, BinaryArray, RecordBatch, new_null_array};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Decimal128Type, Field, Int64Type, Schema, SchemaRef};
use arrow::ipc::reader::read_record_batch;
use arrow::ipc::writer::{DictionaryTracker, IpcDataGenerator, IpcWriteContext, IpcWriteOptions, write_message};
use arrow::ipc::{self, Message, MetadataVersion, root_as_message};
use bytes::Bytes;

use super::codec::CodecError;
use super::lz4_rows;
use super::position::{Position, Span};
use super::schema::Table;

/// Name of the column with a row's weight: +1 for a row that was added, −1 for one that was removed.
pub const WEIGHT: &str = "_weight";
/// In a batch whose rows replace others, the weight of an update's old row. The new row follows it, and has the same arrival.
pub const OLD_ROW: i64 = -2;
/// In such a batch, the weight of a partial update: columns in which it has null keep their values.
pub const PARTIAL_ROW: i64 = 3;
/// Stands before a partial update that empties columns, and has its key, version and arrival. It has some value in each of those columns.
pub const EMPTIED_COLUMNS: i64 = -5;

/// `None`: all are +1.
pub fn weights(rows: &RecordBatch) -> Option<&[i64]> {
    Some(rows.column_by_name(WEIGHT)?.as_primitive::<Int64Type>().values())
}

/// With the opposite weights. `rows` have a column for them.
pub fn negated(rows: &RecordBatch) -> RecordBatch {
    let (weight, _) = rows.schema_ref().column_with_name(WEIGHT).expect("the rows are weighted");
    let mut columns = rows.columns().to_vec();
    columns[weight] = Arc::new(columns[weight].as_primitive::<Int64Type>().unary::<_, Int64Type>(|it| -it));
    RecordBatch::try_new(rows.schema(), columns).expect("the same columns")
}

/// Is a row with this weight only a part of the change that follows it?
pub fn belongs_to_next(weight: i64) -> bool {
    matches!(weight, OLD_ROW | EMPTIED_COLUMNS)
}

/// The number of rows that a batch's header and span have. Earlier releases sent no old rows, and a retry must be recognised after an upgrade.
pub fn without_old_rows(rows: &RecordBatch) -> usize {
    rows.num_rows()
        - weights(rows).map_or(0, |weights| weights.iter().filter(|weight| belongs_to_next(**weight)).count())
}

/// Name of the column with a row's position in its source.
pub const POSITION: &str = "_position";

/// The Arrow schema of a batch body of `table`: its columns, then weight (int64) and position (decimal(38,0)) if
/// the header says that they are there.
pub fn body_schema(table: &Table, weighted: bool, positioned: bool) -> SchemaRef {
    if !weighted && !positioned {
        return table.schema.clone();
    }
    let mut fields: Vec<_> = table.schema.fields().iter().cloned().collect();
    if weighted {
        fields.push(Arc::new(Field::new(WEIGHT, DataType::Int64, false)));
    }
    if positioned {
        fields.push(Arc::new(Field::new(POSITION, DataType::Decimal128(38, 0), false)));
    }
    Arc::new(Schema::new(fields))
}

/// The number of changes within the span. A removed row and the row added at the next position are one change: an update. `None`: the
/// rows have no positions.
pub fn changes(rows: &RecordBatch, span: Span) -> Option<u64> {
    let weights = weights(rows)?;
    let positions = rows.column_by_name(POSITION)?.as_primitive::<Decimal128Type>().values();
    let up_to = |end: Position| positions.partition_point(|position| *position as u128 <= end.0);
    let (from, to) = (up_to(span.from), up_to(span.to));
    let (weights, positions) = (&weights[from..to], &positions[from..to]);
    let is_update = |at: &usize| weights[*at] < 0 && weights[at + 1] > 0 && positions[at + 1] == positions[*at] + 1;
    let updates = (0..weights.len().saturating_sub(1)).filter(is_update).count();
    Some((weights.len() - updates) as u64)
}

/// How a body's buffers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    Plain,
    Lz4,
}

fn write_options(compression: Compression) -> IpcWriteOptions {
    let plain = IpcWriteOptions::try_new(8, false, MetadataVersion::V5).expect("8-byte alignment is valid");
    match compression {
        Compression::Plain => plain,
        Compression::Lz4 => plain
            .try_with_compression(Some(arrow::ipc::CompressionType::LZ4_FRAME))
            .expect("metadata V5 allows compression"),
    }
}

thread_local! {
    // Reused: a fresh context allocates its compressor's tables for every batch.
    static CONTEXT: RefCell<IpcWriteContext> = RefCell::default();
}

/// For the prefix, a footer and an arrival. A vector that has to grow for them doubles, and batches stay in memory for minutes.
const SPARE_BYTES: usize = 48;

/// Encodes `rows`; dictionary columns are not supported.
pub fn encode_rows(rows: &RecordBatch, compression: Compression) -> Vec<u8> {
    let options = write_options(compression);
    let mut dictionaries = DictionaryTracker::new(false);
    let (_, encoded) = CONTEXT
        .with_borrow_mut(|context| IpcDataGenerator::default().encode(rows, &mut dictionaries, &options, context))
        .expect("flat columns always encode");
    let mut bytes = Vec::with_capacity(encoded.ipc_message.len() + encoded.arrow_data.len() + SPARE_BYTES);
    write_message(&mut bytes, encoded, &options).expect("writing to memory does not fail");
    bytes
}

fn malformed(reason: impl ToString) -> CodecError {
    CodecError::malformed("rows", reason)
}

/// Splits encoded rows into their description and the position of their buffers.
pub(super) fn split_message(bytes: &[u8]) -> Result<(Message<'_>, ipc::RecordBatch<'_>, usize), CodecError> {
    let truncated = || CodecError::Truncated { what: "rows", len: bytes.len() };
    // Continuation marker, metadata length, metadata, body.
    let (prefix, _) = bytes.split_first_chunk::<8>().ok_or_else(truncated)?;
    let metadata_len = u32::from_le_bytes([prefix[4], prefix[5], prefix[6], prefix[7]]) as usize;
    if prefix[..4] != [0xff; 4] || bytes.len() - 8 < metadata_len {
        return Err(malformed("not an Arrow message"));
    }
    let message = root_as_message(&bytes[8..8 + metadata_len]).map_err(malformed)?;
    let header = message.header_as_record_batch().ok_or_else(|| malformed("not a record batch"))?;
    Ok((message, header, 8 + metadata_len))
}

/// The number of encoded rows.
pub fn count_rows(bytes: &[u8]) -> Result<usize, CodecError> {
    usize::try_from(split_message(bytes)?.1.length()).map_err(malformed)
}

/// Any bytes, compressed as the only value of a row.
pub fn compress(bytes: &[u8]) -> Vec<u8> {
    let value = Arc::new(BinaryArray::from_vec(vec![bytes]));
    let row = RecordBatch::try_new(bytes_schema(), vec![value]).expect("it has that column");
    encode_rows(&row, Compression::Lz4)
}

/// The inverse of `compress`.
pub fn decompress(bytes: &Bytes) -> Result<Vec<u8>, CodecError> {
    let row = decode_rows(&bytes_schema(), bytes)?;
    let value = row.column(0).as_binary::<i32>().iter().next().flatten();
    value.map(<[u8]>::to_vec).ok_or_else(|| malformed("there is no value"))
}

fn bytes_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("bytes", DataType::Binary, false)]))
}

/// The inverse of `encode_rows`. Plain buffers are shared with `bytes` where they are aligned.
pub fn decode_rows(schema: &SchemaRef, bytes: &Bytes) -> Result<RecordBatch, CodecError> {
    decode_message(schema, bytes, split_message(bytes)?)
}

/// The added columns that stored rows lack, if they have only `known` columns of `schema`: those of `table`, then others. `None`: they are
/// not of this table.
pub fn missing_columns(table: &Table, schema: &SchemaRef, known: usize) -> Option<Range<usize>> {
    let added = table.added_columns();
    let from = added.end.checked_sub(schema.fields().len().checked_sub(known)?)?;
    (from >= added.start).then_some(from..added.end)
}

/// As `decode_rows`. `schema`: the columns of `table`, then others. Rows from before a column was added have null in it.
pub fn decode_table_rows(table: &Table, schema: &SchemaRef, bytes: &Bytes) -> Result<RecordBatch, CodecError> {
    let parts = split_message(bytes)?;
    let known = parts.1.nodes().map_or(0, |nodes| nodes.len());
    let Some(missing) = missing_columns(table, schema, known).filter(|missing| !missing.is_empty()) else {
        return decode_message(schema, bytes, parts);
    };
    let fields = schema.fields().iter().enumerate().filter(|(column, _)| !missing.contains(column));
    let before = Arc::new(Schema::new(fields.map(|(_, field)| field.clone()).collect::<Vec<_>>()));
    let rows = decode_message(&before, bytes, parts)?;
    let mut columns = rows.columns().to_vec();
    let nulls = missing.clone().map(|column| new_null_array(schema.field(column).data_type(), rows.num_rows()));
    columns.splice(missing.start..missing.start, nulls);
    RecordBatch::try_new(schema.clone(), columns).map_err(malformed)
}

fn decode_message(
    schema: &SchemaRef,
    bytes: &Bytes,
    (message, header, body_at): (Message<'_>, ipc::RecordBatch<'_>, usize),
) -> Result<RecordBatch, CodecError> {
    let body = Buffer::from(bytes.slice(body_at..));
    // The reader panics on a buffer that lies outside the body.
    let inside = |buffer: &ipc::Buffer| {
        let end = buffer.offset().checked_add(buffer.length());
        buffer.offset() >= 0 && buffer.length() >= 0 && end.is_some_and(|end| end as u64 <= body.len() as u64)
    };
    if !header.buffers().is_some_and(|buffers| buffers.iter().all(inside)) {
        return Err(CodecError::Truncated { what: "rows", len: bytes.len() });
    }
    if let Some(rows) = lz4_rows::decode(schema, header, &body) {
        return Ok(rows);
    }
    let dictionaries = HashMap::new();
    read_record_batch(&body, header, schema.clone(), &dictionaries, None, &message.version()).map_err(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Decimal128Array, Int64Array, StringArray};

    fn sample() -> RecordBatch {
        let amounts = Decimal128Array::from(vec![Some(1250), None, Some(-3)]).with_precision_and_scale(12, 2);
        RecordBatch::try_from_iter_with_nullable([
            ("merchant_id", Arc::new(Int64Array::from(vec![1, 2, 3])) as _, false),
            ("status", Arc::new(StringArray::from(vec![Some("paid"), None, Some("größe")])) as _, true),
            ("amount", Arc::new(amounts.expect("the values fit")) as _, true),
        ])
        .expect("columns of one length")
    }

    #[test]
    fn rows_come_back_as_they_were_with_and_without_compression() {
        for compression in [Compression::Plain, Compression::Lz4] {
            for rows in [sample(), sample().slice(1, 2), sample().slice(0, 0)] {
                let bytes = Bytes::from(encode_rows(&rows, compression));
                assert_eq!(decode_rows(&rows.schema(), &bytes), Ok(rows));
            }
        }
    }

    #[test]
    fn rows_from_before_a_column_was_added_have_null_in_it() {
        let table = |added: &str| {
            let text = format!(
                "name = 'visits'\nkey = []\npartition_by = 'shop'\ntime = 'at'\ncolumns = {{ shop = 'int', at = 'date' {added} }}"
            );
            Table::new(&toml::from_str(&text).expect("a table")).expect("it is consistent")
        };
        let before = table("");
        let after = table(", page = { type = 'text', added = true }, clicks = { type = 'int', added = true }");
        for (weighted, positioned) in [(false, false), (true, false), (true, true)] {
            let [old, new] = [&before, &after].map(|table| body_schema(table, weighted, positioned));
            let filled = old.fields().iter().map(|field| match field.data_type() {
                DataType::Int64 => Arc::new(Int64Array::from(vec![1, 2])) as _,
                DataType::Date32 => Arc::new(arrow::array::Date32Array::from(vec![3, 4])) as _,
                _ => {
                    Arc::new(Decimal128Array::from(vec![5, 6]).with_precision_and_scale(38, 0).expect("they fit")) as _
                }
            });
            let rows = RecordBatch::try_new(old.clone(), filled.collect()).expect("columns of one length");
            let found = decode_table_rows(&after, &new, &encode_rows(&rows, Compression::Lz4).into()).expect("whole");
            assert_eq!((found.column(2).null_count(), found.column(3).null_count()), (2, 2));
            let known: Vec<usize> = (0..new.fields().len()).filter(|column| ![2, 3].contains(column)).collect();
            assert_eq!(found.project(&known).expect("they exist"), rows);
        }
        assert!(after.has_rows(before.fingerprint) && !before.has_rows(after.fingerprint));
        assert_eq!(after.first_fingerprint(), before.fingerprint);
    }

    #[test]
    fn an_update_is_one_change_and_what_is_only_near_it_another() {
        let positions = Decimal128Array::from(vec![3, 4, 5, 7, 9, 10, 11]).with_precision_and_scale(38, 0);
        let rows = RecordBatch::try_from_iter([
            (WEIGHT, Arc::new(Int64Array::from(vec![-1, 1, -1, 1, 1, -1, 1])) as _),
            (POSITION, Arc::new(positions.expect("they fit")) as _),
        ])
        .expect("columns of one length");
        let within = |from, to| changes(&rows, Span::new(Position(from), Position(to)));
        assert_eq!((within(0, 20), within(2, 5), within(4, 9), within(11, 20)), (Some(5), Some(2), Some(3), Some(0)));
        assert_eq!(changes(&sample(), Span::new(Position(0), Position(9))), None, "nobody knows where they stand");
    }

    #[test]
    fn cut_bytes_are_an_error_and_never_a_panic() {
        let rows = sample();
        for compression in [Compression::Plain, Compression::Lz4] {
            let bytes = Bytes::from(encode_rows(&rows, compression));
            for len in 0..bytes.len() {
                if let Ok(found) = decode_rows(&rows.schema(), &bytes.slice(..len)) {
                    assert_eq!(found, rows, "only padding may be cut without notice");
                }
            }
        }
    }
}
