//! Decodes many encoded batches of rows into one. For a few rows, arrays of their own cost far more than the rows.
//!
//! Invariant: the result is that of decoding each batch and joining them; damaged bytes are an error.

use arrow::array::{ArrayData, ArrayRef, BooleanBufferBuilder, RecordBatch, RecordBatchOptions, make_array};
use arrow::buffer::{Buffer, MutableBuffer, NullBuffer};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, SchemaRef};
use bytes::Bytes;

use super::codec::CodecError;
use super::rows::{decode_rows, split_message};

fn malformed(reason: impl ToString) -> CodecError {
    CodecError::malformed("rows", reason)
}

/// The rows of all `encoded` batches, in their order.
pub fn decode_joined<'a>(
    schema: &SchemaRef,
    encoded: impl Iterator<Item = &'a Bytes> + Clone,
) -> Result<RecordBatch, CodecError> {
    let columns: Option<Vec<_>> =
        schema.fields().iter().map(|field| JoinedColumn::new(field.data_type().clone())).collect();
    let Some(mut columns) = columns else { return decode_each(schema, encoded) };
    let mut count = 0;
    for bytes in encoded.clone() {
        let (_, header, body_at) = split_message(bytes)?;
        if header.compression().is_some() {
            return decode_each(schema, encoded);
        }
        let rows = usize::try_from(header.length()).map_err(malformed)?;
        let mut nodes = header.nodes().into_iter().flatten();
        let mut buffers = header.buffers().into_iter().flatten().map(|buffer| {
            let (from, len) = (usize::try_from(buffer.offset()).ok()?, usize::try_from(buffer.length()).ok()?);
            bytes[body_at..].get(from..from.checked_add(len)?)
        });
        let mut next = || buffers.next().flatten();
        for column in &mut columns {
            let node = nodes.next().filter(|node| node.length() == header.length());
            let has_nulls = node.ok_or_else(|| malformed("a column is missing"))?.null_count() > 0;
            column.add(count, rows, has_nulls, &mut next).ok_or_else(|| malformed("a buffer is too short"))?;
        }
        count += rows;
    }
    let columns = columns.into_iter().map(|column| column.finish(count)).collect::<Result<_, _>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(count));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(malformed)
}

/// For compressed batches, and for types that metrics do not have.
fn decode_each<'a>(schema: &SchemaRef, encoded: impl Iterator<Item = &'a Bytes>) -> Result<RecordBatch, CodecError> {
    let batches = encoded.map(|bytes| decode_rows(schema, bytes)).collect::<Result<Vec<_>, _>>()?;
    concat_batches(schema, &batches).map_err(malformed)
}

struct JoinedColumn {
    data_type: DataType,
    /// `None`: there was no null yet.
    validity: Option<BooleanBufferBuilder>,
    values: JoinedValues,
}

enum JoinedValues {
    Fixed { width: usize, bytes: MutableBuffer },
    Bits(BooleanBufferBuilder),
    Texts { ends: Vec<i32>, bytes: MutableBuffer },
}

impl JoinedColumn {
    fn new(data_type: DataType) -> Option<Self> {
        let values = match &data_type {
            DataType::Boolean => JoinedValues::Bits(BooleanBufferBuilder::new(0)),
            DataType::Utf8 => JoinedValues::Texts { ends: vec![0], bytes: MutableBuffer::new(0) },
            other => JoinedValues::Fixed { width: other.primitive_width()?, bytes: MutableBuffer::new(0) },
        };
        Some(Self { data_type, validity: None, values })
    }

    /// Adds rows after the first `count`. `None`: a buffer is missing or too short.
    fn add<'b>(
        &mut self,
        count: usize,
        rows: usize,
        has_nulls: bool,
        next: &mut impl FnMut() -> Option<&'b [u8]>,
    ) -> Option<()> {
        let (validity, buffer) = (next()?, next()?);
        match &mut self.values {
            JoinedValues::Fixed { width, bytes } => bytes.extend_from_slice(buffer.get(..rows.checked_mul(*width)?)?),
            JoinedValues::Bits(bits) => bits.append_packed_range(0..rows, buffer.get(..rows.div_ceil(8))?),
            // Without rows there may be no offset, either.
            JoinedValues::Texts { .. } if rows == 0 => drop(next()?),
            JoinedValues::Texts { ends, bytes } => {
                let texts = next()?;
                let (offsets, _) = buffer.get(..rows.checked_add(1)?.checked_mul(4)?)?.as_chunks::<4>();
                let (first, last) = (i32::from_le_bytes(offsets[0]), i32::from_le_bytes(offsets[rows]));
                let shift = i32::try_from(bytes.len()).ok()?.checked_sub(first)?;
                // The finished column is checked as a whole, so that a damaged offset is found there.
                ends.extend(offsets[1..].iter().map(|end| i32::from_le_bytes(*end).wrapping_add(shift)));
                bytes.extend_from_slice(texts.get(usize::try_from(first).ok()?..usize::try_from(last).ok()?)?);
            }
        }
        if has_nulls {
            let known = self.validity.get_or_insert_with(|| {
                let mut known = BooleanBufferBuilder::new(count + rows);
                known.append_n(count, true);
                known
            });
            known.append_packed_range(0..rows, validity.get(..rows.div_ceil(8))?);
        } else if let Some(known) = &mut self.validity {
            known.append_n(rows, true);
        }
        Some(())
    }

    fn finish(self, rows: usize) -> Result<ArrayRef, CodecError> {
        let validity = self.validity.map(|mut validity| NullBuffer::new(validity.finish()));
        let data = ArrayData::builder(self.data_type).len(rows).nulls(validity);
        let data = match self.values {
            JoinedValues::Fixed { bytes, .. } => data.add_buffer(bytes.into()),
            JoinedValues::Bits(mut bits) => data.add_buffer(bits.finish().into_inner()),
            JoinedValues::Texts { ends, bytes } => data.add_buffer(Buffer::from_vec(ends)).add_buffer(bytes.into()),
        };
        Ok(make_array(data.build().map_err(malformed)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    use arrow::array::{BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, StringArray};
    use proptest::prelude::*;

    use crate::rows::{Compression, encode_rows};

    type Row = (Option<i64>, Option<String>, Option<bool>, i128);

    fn batch(rows: &[Row]) -> RecordBatch {
        let decimals = Decimal128Array::from_iter_values(rows.iter().map(|row| row.3));
        RecordBatch::try_from_iter_with_nullable([
            ("int", Arc::new(rows.iter().map(|row| row.0).collect::<Int64Array>()) as ArrayRef, true),
            ("text", Arc::new(rows.iter().map(|row| row.1.as_deref()).collect::<StringArray>()) as _, true),
            ("bool", Arc::new(rows.iter().map(|row| row.2).collect::<BooleanArray>()) as _, true),
            ("decimal", Arc::new(decimals.with_precision_and_scale(38, 2).expect("a type")) as _, false),
            ("double", Arc::new(Float64Array::from_iter_values(rows.iter().map(|row| row.3 as f64))) as _, false),
            ("date", Arc::new(rows.iter().map(|row| row.0.map(|day| day as i32)).collect::<Date32Array>()) as _, true),
        ])
        .expect("columns of one length")
    }

    fn rows() -> impl Strategy<Value = Vec<Row>> {
        let row =
            (prop::option::of(-9i64..9), prop::option::of("[aß]{0,3}"), prop::option::of(any::<bool>()), -99i128..99);
        prop::collection::vec(row, 0..20)
    }

    proptest! {
        #[test]
        fn joined_batches_equal_each_one_decoded(
            batches in prop::collection::vec((rows(), 0usize..5), 0..8), compressed: bool,
        ) {
            let schema = batch(&[]).schema();
            let compression = if compressed { Compression::Lz4 } else { Compression::Plain };
            // A slice has offsets that do not begin at zero.
            let batches: Vec<_> =
                batches.iter().map(|(rows, from)| batch(rows).slice(*from.min(&rows.len()), rows.len().saturating_sub(*from))).collect();
            let encoded: Vec<Bytes> = batches.iter().map(|rows| encode_rows(rows, compression).into()).collect();
            let expected = concat_batches(&schema, &batches).expect("one schema");
            prop_assert_eq!(decode_joined(&schema, encoded.iter()), Ok(expected));
        }

        #[test]
        fn damaged_bytes_are_an_error_or_rows_and_never_a_panic(rows in rows(), at: prop::sample::Index, bit in 0u8..8) {
            let rows = batch(&rows);
            let mut damaged = encode_rows(&rows, Compression::Plain);
            let at = at.index(damaged.len());
            damaged[at] ^= 1 << bit;
            let (whole, damaged) = (Bytes::from(encode_rows(&rows, Compression::Plain)), Bytes::from(damaged));
            let _ = decode_joined(&rows.schema(), [&whole, &damaged, &whole].into_iter());
            let _ = decode_joined(&rows.schema(), [&whole, &damaged.slice(..at)].into_iter());
        }
    }
}
