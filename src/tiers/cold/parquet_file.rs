//! Rows of results as a Parquet file, which DuckDB, Spark and others read as it is. Pure.
//!
//! Invariant: rows that were written come back as they were, types included. Of a file only the pages are decoded that hold wanted
//! rows.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, Decimal128Array, NullArray, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, SchemaRef};
use bytes::Bytes;
use holdfast_model::codec::CodecError;
use holdfast_model::rows::{body_schema, missing_columns};
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder, RowSelection,
};
use parquet::arrow::{ArrowWriter, ProjectionMask};
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::metadata::PageIndexPolicy;
use parquet::file::properties::{EnabledStatistics, WriterProperties};

use super::block_search::Wanted;
use super::{Columns, read_schema};

/// Rows of a page, which is decoded as a whole: few, so that a single merchant's rows cost little.
pub(super) const PAGE_ROWS: usize = 2_048;

fn malformed(error: impl ToString) -> CodecError {
    CodecError::malformed("Parquet file", error)
}

/// What matters more in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// That it is small, and a few of its rows are found fast.
    Small,
    /// That it is written fast: counting may wait for it, and it is replaced soon.
    Quick,
    /// That it is written and read fast, and other tools can skip it by window and partition key.
    Results,
}

fn properties(schema: &SchemaRef, effort: Effort) -> Result<WriterProperties, ParquetError> {
    let zstd = Compression::ZSTD(ZstdLevel::try_new(1)?);
    let all = WriterProperties::builder().set_created_by(concat!("holdfast ", env!("CARGO_PKG_VERSION")).to_owned());
    if effort == Effort::Small {
        // The limit is checked after each write.
        let paged = all.set_data_page_row_count_limit(PAGE_ROWS).set_write_batch_size(PAGE_ROWS);
        return Ok(paged.set_compression(zstd).build());
    }
    let mut quick = all.set_statistics_enabled(EnabledStatistics::None).set_dictionary_enabled(false);
    for field in schema.fields() {
        let column = || field.name().as_str().into();
        quick = match field.data_type() {
            DataType::Int64 | DataType::Timestamp(..) | DataType::Date32 | DataType::Decimal128(..=18, _) => {
                quick.set_column_encoding(column(), Encoding::DELTA_BINARY_PACKED)
            }
            _ => quick.set_column_dictionary_enabled(column(), true).set_column_compression(column(), zstd),
        };
    }
    if effort == Effort::Results {
        quick = quick.set_data_page_row_count_limit(PAGE_ROWS).set_write_batch_size(PAGE_ROWS);
        for (index, field) in schema.fields().iter().enumerate() {
            let column = || field.name().as_str().into();
            quick = quick.set_column_dictionary_enabled(column(), *field.data_type() == DataType::Utf8);
            if index < 2 {
                quick = quick.set_column_statistics_enabled(column(), EnabledStatistics::Chunk);
            }
            if index == 0 {
                quick =
                    quick.set_column_encoding(column(), Encoding::PLAIN).set_column_dictionary_enabled(column(), true);
            }
        }
    }
    Ok(quick.build())
}

pub fn encode(rows: &RecordBatch) -> Result<Bytes, ParquetError> {
    encode_with(rows, Effort::Results)
}

pub fn encode_with(rows: &RecordBatch, effort: Effort) -> Result<Bytes, ParquetError> {
    let properties = properties(rows.schema_ref(), effort)?;
    let mut file = Vec::new();
    let mut writer = ArrowWriter::try_new(&mut file, rows.schema(), Some(properties))?;
    writer.write(rows)?;
    writer.close()?;
    Ok(file.into())
}

/// A file whose description is read, but no row.
pub struct ParquetFile {
    bytes: Bytes,
    metadata: ArrowReaderMetadata,
    schema: SchemaRef,
    /// Columns that were added to the table later.
    missing: Range<usize>,
}

impl ParquetFile {
    /// `schema`: that of the metric table.
    pub fn open(bytes: Bytes, schema: &SchemaRef) -> Result<Self, CodecError> {
        Self::open_some(bytes, schema.clone(), |known| (known == schema.fields().len()).then_some(0..0))
    }

    /// A file with rows of a table, and their weights.
    pub fn open_rows(bytes: Bytes, table: &Table) -> Result<Self, CodecError> {
        let schema = body_schema(table, true, false);
        Self::open_some(bytes, schema.clone(), |known| missing_columns(table, &schema, known))
    }

    /// `missing`: the columns that a file with so many lacks.
    fn open_some(
        bytes: Bytes,
        schema: SchemaRef,
        missing: impl Fn(usize) -> Option<Range<usize>>,
    ) -> Result<Self, CodecError> {
        let options = ArrowReaderOptions::new().with_offset_index_policy(PageIndexPolicy::Optional);
        let metadata = ArrowReaderMetadata::load(&bytes, options).map_err(malformed)?;
        let is_same = |(found, field): (&Arc<Field>, &Arc<Field>)| match (found.data_type(), field.data_type()) {
            // The column was widened since.
            (DataType::Decimal128(less, same), DataType::Decimal128(precision, scale)) => {
                less <= precision && same == scale
            }
            (found, wanted) => found == wanted,
        };
        let found = metadata.schema().fields();
        let is_known = |missing: &Range<usize>| {
            let fields = schema.fields().iter().enumerate().filter(|(column, _)| !missing.contains(column));
            found.iter().zip(fields.map(|(_, field)| field)).all(is_same)
        };
        let Some(missing) = missing(found.len()).filter(is_known) else {
            return Err(malformed("its columns are not those of the table"));
        };
        Ok(Self { bytes, metadata, schema, missing })
    }

    pub fn all(&self) -> Result<RecordBatch, CodecError> {
        self.read(Columns::ALL, None)
    }

    /// The wanted rows. Columns other than `columns` are there, but without values.
    pub fn rows(&self, columns: Columns, wanted: Wanted<'_>, calendar: &Calendar) -> Result<RecordBatch, CodecError> {
        let places = self.read(Columns::of([0, 1]), None)?;
        let ranges = wanted.find(places.column(0), places.column(1), calendar)?;
        let is_all = matches!(ranges.as_slice(), [all] if all.len() == places.num_rows());
        self.read(columns, if is_all { None } else { Some(ranges) })
    }

    /// As `rows`, for a file in which every row is wanted.
    pub fn columns(&self, columns: Columns) -> Result<RecordBatch, CodecError> {
        self.read(columns, None)
    }

    /// All columns of these rows, in order.
    pub fn ranges(&self, rows: Vec<Range<usize>>) -> Result<RecordBatch, CodecError> {
        self.read(Columns::ALL, Some(rows))
    }

    fn read(&self, columns: Columns, ranges: Option<Vec<Range<usize>>>) -> Result<RecordBatch, CodecError> {
        let file_rows = usize::try_from(self.metadata.metadata().file_metadata().num_rows()).map_err(malformed)?;
        let count = ranges.as_ref().map_or(file_rows, |ranges| ranges.iter().map(Range::len).sum());
        let stored = (0..self.schema.fields().len()).filter(|column| !self.missing.contains(column));
        let wanted = stored.enumerate().filter(|(_, column)| columns.contains(*column)).map(|(stored, _)| stored);
        let mask = ProjectionMask::roots(self.metadata.parquet_schema(), wanted);
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(self.bytes.clone(), self.metadata.clone());
        let builder = builder.with_projection(mask).with_batch_size(count.max(1));
        let builder = match ranges {
            Some(ranges) => {
                builder.with_row_selection(RowSelection::from_consecutive_ranges(ranges.into_iter(), file_rows))
            }
            None => builder,
        };
        let schema = read_schema(&self.schema, columns);
        if count == 0 {
            return Ok(RecordBatch::new_empty(schema));
        }
        let batches = builder.build().map_err(malformed)?.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
        let read = match batches.as_slice() {
            [one] => one.clone(),
            several => concat_batches(&several.first().ok_or_else(|| malformed("rows are missing"))?.schema(), several)
                .map_err(malformed)?,
        };
        let mut found = read.columns().iter().cloned();
        let column = |index: usize| match columns.contains(index) {
            true if self.missing.contains(&index) => Ok(new_null_array(self.schema.field(index).data_type(), count)),
            true => {
                let values = found.next().ok_or_else(|| malformed("a column is missing"))?;
                let typed = |it: &Decimal128Array| {
                    Arc::new(it.clone().with_data_type(schema.field(index).data_type().clone())) as ArrayRef
                };
                Ok(values.as_any().downcast_ref().map(typed).unwrap_or(values))
            }
            false => Ok(Arc::new(NullArray::new(count)) as ArrayRef),
        };
        let columns = (0..schema.fields().len()).map(column).collect::<Result<_, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        RecordBatch::try_new_with_options(schema, columns, &options).map_err(malformed)
    }
}

#[cfg(test)]
#[path = "parquet_file_tests.rs"]
mod tests;
