//! Reads a Parquet file batch by batch, as typed cells.
//!
//! Invariant: only the columns that are wanted are decoded, and only a batch is in memory. A wanted column that cannot be read is an
//! error before the first row.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{
    DataType, Date32Type, Date64Type, Decimal128Type, Decimal256Type, Field, Float32Type, Float64Type, Int8Type,
    Int16Type, Int32Type, Int64Type, Schema, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use arrow::util::display::array_value_to_string;
use chrono::{DateTime, SubsecRound};
use holdfast_model::column_name::assign_names;
use holdfast_model::rows::WEIGHT;
use holdfast_model::schema::{ColumnType, Table};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::basic::{Compression, Type as PhysicalType};

use super::cells::{OPERATION, TypedCell, header_row, with_lost_digits};
use super::notes::{RowPlaces, SourceNotes};
use super::trial::FileTrial;

/// The first that fits into memory.
const BATCH_ROWS: [usize; 3] = [4_096, 64, 1];
const ARCHIVE: &str = "it has the column '_weight', as the files of holdfast's archive have. A row of weight -1 takes back one that may \
    be in another file, so they cannot be loaded one by one: `holdfast restore` brings a cluster back, and docs/history.md has a \
    query for the rows that count";

/// A text that begins with these letters goes on with a letter or a separator.
pub fn begins_like_parquet(start: &[u8]) -> bool {
    matches!(start, [b'P', b'A', b'R', b'1', next, ..] if next.is_ascii_control() && !next.is_ascii_whitespace())
}

/// A file whose description is read, but no row.
pub struct ParquetRows {
    file: File,
    metadata: ArrowReaderMetadata,
    pub names: Vec<String>,
}

impl ParquetRows {
    pub fn open(file: File) -> Result<Self, String> {
        let stored = ArrowReaderMetadata::load(&file, ArrowReaderOptions::new()).map_err(|error| {
            match ArrowReaderMetadata::load(&file, ArrowReaderOptions::new().with_skip_arrow_metadata(true)) {
                Ok(_) => format!(
                    "a column has a type of its writer's own, such as polars' Int128; cast it to a decimal ({error})"
                ),
                Err(_) => damaged(&error),
            }
        })?;
        let names: Vec<String> = stored.schema().fields().iter().map(|field| field.name().clone()).collect();
        if names.iter().any(|name| name == WEIGHT) {
            return Err(ARCHIVE.into());
        }
        let writer = stored.metadata().file_metadata().created_by();
        let is_ours = writer.is_some_and(|writer| writer.starts_with("holdfast "));
        let plain = |(column, field): (usize, &Arc<Field>)| {
            field.as_ref().clone().with_data_type(match plain_type(field.data_type()) {
                // In nanoseconds, days like 9999-12-31 would overflow.
                _ if is_int96(&stored, column) => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
                DataType::Timestamp(unit, None) if is_ours => DataType::Timestamp(unit, Some("UTC".into())),
                other => other,
            })
        };
        let schema = Schema::new(stored.schema().fields().iter().enumerate().map(plain).collect::<Vec<_>>());
        let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
        let metadata =
            ArrowReaderMetadata::try_new(stored.metadata().clone(), options).map_err(|error| damaged(&error))?;
        Ok(Self { file, metadata, names })
    }

    fn data_type(&self, column: usize) -> &DataType {
        self.metadata.schema().field(column).data_type()
    }

    /// Why a column cannot be read, and the way out.
    pub fn fault(&self, column: usize) -> Option<String> {
        let data_type = self.data_type(column);
        if data_type.is_nested() {
            return Some("it is nested (a list, a map or a struct); export the part that is needed as a column".into());
        }
        if matches!(data_type, DataType::Duration(_) | DataType::Interval(_) | DataType::Float16) {
            return Some(format!("holdfast has no type for {data_type}; export it as a number or a text"));
        }
        let leaf = leaf(&self.metadata, column)?;
        let codec =
            self.metadata.metadata().row_groups().iter().find_map(|group| match group.column(leaf).compression() {
                Compression::BROTLI(_) => Some("Brotli"),
                Compression::LZO => Some("LZO"),
                _ => None,
            })?;
        Some(format!("it is compressed by {codec}; write the file with zstd, snappy, lz4 or gzip"))
    }

    /// The rows of these columns, which are in order.
    pub fn batches(self, columns: &[usize]) -> Result<ParquetRecordBatchReader, String> {
        let trial = |batch_rows| {
            FileTrial::Parquet { columns: columns.to_vec(), batch_rows }.check(&self.file).map(|()| batch_rows)
        };
        let [most, fewer, one] = BATCH_ROWS;
        let batch_rows = trial(most).or_else(|_| trial(fewer)).or_else(|_| trial(one))?;
        self.reader(columns, batch_rows)
    }

    pub(super) fn reader(self, columns: &[usize], batch_rows: usize) -> Result<ParquetRecordBatchReader, String> {
        let wanted = ProjectionMask::roots(self.metadata.parquet_schema(), columns.iter().copied());
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(self.file, self.metadata);
        reader.with_projection(wanted).with_batch_size(batch_rows).build().map_err(|error| damaged(&error))
    }

    /// The file as CSV. Columns that the table does not have are in its header, and empty.
    pub fn into_csv(self, table: &Table, notes: &mut SourceNotes) -> Result<impl Read + Send + use<>, String> {
        let places = assign_names(&table.columns, &self.names).map_err(|error| error.to_string())?;
        let mut fields = Vec::new();
        for (column, name) in self.names.iter().enumerate() {
            let meant = places.iter().position(|at| *at == Some(column));
            let path = format!("{name}.");
            let is_part_meant = table.columns.iter().flat_map(|it| it.names()).any(|known| known.starts_with(&path));
            let kind = meant.map(|at| table.columns[at].kind).or((name == OPERATION).then_some(ColumnType::Text));
            if let Some(fault) = self.fault(column).filter(|_| kind.is_some() || is_part_meant) {
                return Err(format!("column '{name}': {fault}"));
            }
            // Where times tell rows apart, cutting them could make two rows one.
            let is_cut = matches!(self.data_type(column), DataType::Timestamp(TimeUnit::Nanosecond, _))
                && meant.is_some_and(|at| !table.key.contains(&at) && table.version != Some(at))
                && kind == Some(ColumnType::Timestamp);
            if is_cut {
                notes.remarks.push(format!("times in '{name}' are stored in nanoseconds, and read to the microsecond"));
            }
            if kind.is_some() && is_int96(&self.metadata, column) {
                let remark = "have the old type INT96: they are read as UTC, as Spark writes them, to the microsecond";
                notes.remarks.push(format!("times in '{name}' {remark}"));
            }
            fields.push(kind.map(|kind| ReadColumn { kind, is_cut }));
        }
        let wanted: Vec<usize> = (0..fields.len()).filter(|column| fields[*column].is_some()).collect();
        let header = header_row(&self.names);
        let line = 1 + memchr::memchr_iter(b'\n', &header).count() as u64;
        let (batches, places) = (self.batches(&wanted)?, notes.places.clone());
        Ok(ParquetCsv { batches, fields, text: Cursor::new(header), places, line, row: 1 })
    }
}

/// Of the types that hold the same values, the one that is read here.
fn plain_type(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Dictionary(_, values) => plain_type(values),
        DataType::LargeUtf8 | DataType::Utf8View => DataType::Utf8,
        DataType::LargeBinary | DataType::BinaryView => DataType::Binary,
        DataType::Decimal32(precision, scale) | DataType::Decimal64(precision, scale) => {
            DataType::Decimal128(*precision, *scale)
        }
        other => other.clone(),
    }
}

/// The stored column of one that is not nested.
fn leaf(metadata: &ArrowReaderMetadata, column: usize) -> Option<usize> {
    let schema = metadata.parquet_schema();
    let is_flat = !metadata.schema().field(column).data_type().is_nested();
    (0..schema.num_columns()).find(|leaf| is_flat && schema.get_column_root_idx(*leaf) == column)
}

fn is_int96(metadata: &ArrowReaderMetadata, column: usize) -> bool {
    leaf(metadata, column)
        .is_some_and(|leaf| metadata.parquet_schema().column(leaf).physical_type() == PhysicalType::INT96)
}

pub fn damaged(error: &dyn ToString) -> String {
    format!("it is a Parquet file that is damaged, cut short or encrypted ({})", error.to_string())
}

/// A value of a column without a fault.
pub fn parquet_cell(column: &dyn Array, row: usize) -> TypedCell<'_> {
    /// From here on a double lacks some whole numbers.
    const GAPS_FROM: f64 = (1u64 << 53) as f64;
    macro_rules! value {
        ($kind:ty) => {
            column.as_primitive::<$kind>().value(row)
        };
    }
    let number = |value: &dyn ToString| TypedCell::Number(value.to_string());
    let beyond_calendar = || TypedCell::Written("a time beyond the calendar".into());
    match column.data_type() {
        _ if column.is_null(row) => TypedCell::Empty,
        DataType::Null => TypedCell::Empty,
        DataType::Boolean => TypedCell::Bool(column.as_boolean().value(row)),
        DataType::Int8 => number(&value!(Int8Type)),
        DataType::Int16 => number(&value!(Int16Type)),
        DataType::Int32 => number(&value!(Int32Type)),
        DataType::Int64 => number(&value!(Int64Type)),
        DataType::UInt8 => number(&value!(UInt8Type)),
        DataType::UInt16 => number(&value!(UInt16Type)),
        DataType::UInt32 => number(&value!(UInt32Type)),
        DataType::UInt64 => number(&value!(UInt64Type)),
        // The shortest digits that mean the number: people wrote 2.675, and not 2.67499999….
        DataType::Float32 => number(&value!(Float32Type)),
        DataType::Float64 => match value!(Float64Type) {
            value if value.is_finite() && value.abs() >= GAPS_FROM => TypedCell::Number(with_lost_digits(value)),
            value => number(&value),
        },
        DataType::Decimal128(..) => TypedCell::Number(column.as_primitive::<Decimal128Type>().value_as_string(row)),
        DataType::Decimal256(..) => TypedCell::Number(column.as_primitive::<Decimal256Type>().value_as_string(row)),
        DataType::Utf8 => TypedCell::Text(column.as_string::<i32>().value(row).into()),
        // Older programs do not mark their texts.
        DataType::Binary => match std::str::from_utf8(column.as_binary::<i32>().value(row)) {
            Ok(text) => TypedCell::Text(text.into()),
            Err(_) => TypedCell::Error("bytes that are not text".into()),
        },
        DataType::FixedSizeBinary(_) => TypedCell::Text(hexadecimal(column.as_fixed_size_binary().value(row)).into()),
        DataType::Date32 => DateTime::from_timestamp(i64::from(value!(Date32Type)) * 86_400, 0)
            .map_or_else(beyond_calendar, |time| TypedCell::Date(time.date_naive())),
        DataType::Date64 => DateTime::from_timestamp_millis(value!(Date64Type))
            .map_or_else(beyond_calendar, |time| TypedCell::Date(time.date_naive())),
        DataType::Timestamp(unit, zone) => {
            let time = match unit {
                TimeUnit::Second => DateTime::from_timestamp(value!(TimestampSecondType), 0),
                TimeUnit::Millisecond => DateTime::from_timestamp_millis(value!(TimestampMillisecondType)),
                TimeUnit::Microsecond => DateTime::from_timestamp_micros(value!(TimestampMicrosecondType)),
                TimeUnit::Nanosecond => Some(DateTime::from_timestamp_nanos(value!(TimestampNanosecondType))),
            };
            let cell = if zone.is_some() { TypedCell::Utc } else { TypedCell::Local };
            time.map_or_else(beyond_calendar, |time| cell(time.naive_utc()))
        }
        // Times of day.
        _ => match array_value_to_string(column, row) {
            Ok(text) => TypedCell::Text(text.into()),
            Err(error) => TypedCell::Error(error.to_string()),
        },
    }
}

/// As captured from a database: 16 bytes in the usual form of a UUID.
fn hexadecimal(bytes: &[u8]) -> String {
    let digits = |(index, byte): (usize, &u8)| match (bytes.len(), index) {
        (16, 4 | 6 | 8 | 10) => format!("-{byte:02x}"),
        _ => format!("{byte:02x}"),
    };
    bytes.iter().enumerate().map(digits).collect()
}

/// A column that the table has.
struct ReadColumn {
    kind: ColumnType,
    /// Its nanoseconds are dropped.
    is_cut: bool,
}

struct ParquetCsv {
    batches: ParquetRecordBatchReader,
    /// For each column of the file.
    fields: Vec<Option<ReadColumn>>,
    /// What is written and not read yet.
    text: Cursor<Vec<u8>>,
    places: RowPlaces,
    /// The next ones.
    line: u64,
    row: u64,
}

impl ParquetCsv {
    fn write(&mut self, batch: &RecordBatch) -> Result<Vec<u8>, String> {
        let mut text = Vec::new();
        for row in 0..batch.num_rows() {
            let (start, mut columns) = (text.len(), batch.columns().iter().zip(batch.schema_ref().fields()));
            for field in &self.fields {
                if let Some(read) = field {
                    let (column, described) = columns.next().expect("each wanted column was read");
                    let cell = match parquet_cell(column, row) {
                        TypedCell::Local(time) if read.is_cut => TypedCell::Local(time.trunc_subsecs(6)),
                        TypedCell::Utc(time) if read.is_cut => TypedCell::Utc(time.trunc_subsecs(6)),
                        TypedCell::Error(what) => {
                            let (name, row) = (described.name(), self.row);
                            return Err(format!("column '{name}' has {what} in row {row}; export it as text in UTF-8"));
                        }
                        cell => cell,
                    };
                    cell.write(Some(read.kind), &mut text);
                }
                text.push(b',');
            }
            text.pop();
            text.push(b'\n');
            let end = self.line + memchr::memchr_iter(b'\n', &text[start..]).count() as u64;
            self.places.add(self.line..end, None, self.row);
            (self.line, self.row) = (end, self.row + 1);
        }
        Ok(text)
    }
}

impl Read for ParquetCsv {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.text.position() == self.text.get_ref().len() as u64 {
            let Some(batch) = self.batches.next() else { return Ok(0) };
            let text = batch.map_err(|error| damaged(&error)).and_then(|batch| self.write(&batch));
            self.text = Cursor::new(text.map_err(io::Error::other)?);
        }
        self.text.read(to)
    }
}
