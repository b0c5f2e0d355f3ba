//! The rows of one block of the key index as bytes. A general compressor takes several times as long for so few rows. Pure.
//!
//! Format: a frame of `codec` with the number of rows and a `PackedColumn` for each column. Numbers are in frame-of-reference encoding.
//!
//! Invariant: rows come back as they were. Those from before a column was added have null in it.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch,
    StringArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use bytes::Bytes;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::rows::missing_columns;
use holdfast_model::schema::Table;
use serde::{Deserialize, Serialize};
use zstd::bulk::{Compressor, Decompressor};

use super::latest_rows::latest_schema;

const WHAT: &str = "latest rows";

#[derive(Serialize, Deserialize)]
struct PackedColumn {
    /// Arrow's validity bitmap. Empty: no value is null.
    #[serde(with = "codec::byte_string")]
    validity: Bytes,
    values: PackedValues,
}

#[derive(Serialize, Deserialize)]
enum PackedValues {
    /// Also times, dates, booleans, and the bits of doubles.
    Numbers(PackedNumbers),
    /// Each is `high * 2^64 + low`. Both have a sign, so `high` is nearly always zero.
    Decimals { low: PackedNumbers, high: PackedNumbers },
    Texts {
        lengths: PackedNumbers,
        /// One after the other, compressed by zstd.
        #[serde(with = "codec::byte_string")]
        bytes: Bytes,
    },
}

#[derive(Serialize, Deserialize)]
struct PackedNumbers {
    least: i64,
    /// What each is above it: little-endian, and all with the same 0 to 8 bytes.
    #[serde(with = "codec::byte_string")]
    offsets: Bytes,
}

impl PackedNumbers {
    fn new(numbers: impl ExactSizeIterator<Item = i64> + Clone) -> Self {
        let (least, most) =
            numbers.clone().fold((i64::MAX, i64::MIN), |(least, most), it| (least.min(it), most.max(it)));
        let Some(bit) = most.abs_diff(least).checked_ilog2() else { return Self { least, offsets: Bytes::new() } };
        let (width, count) = (bit as usize / 8 + 1, numbers.len());
        // Whole words are written faster. Each overwrites the spare bytes of the one before.
        let mut offsets = vec![0; count * width + 8];
        for (row, number) in numbers.enumerate() {
            offsets[row * width..][..8].copy_from_slice(&number.wrapping_sub(least).to_le_bytes());
        }
        offsets.truncate(count * width);
        Self { least, offsets: offsets.into() }
    }

    fn unpack(&self, count: usize) -> Option<impl Iterator<Item = i64>> {
        let width = (0..=8).find(|width| width * count == self.offsets.len())?;
        let (padded, mask) = ([&self.offsets[..], &[0; 8]].concat(), ((1i128 << (8 * width)) - 1) as i64);
        Some((0..count).map(move |row| {
            let word = padded[row * width..].first_chunk().expect("it is padded");
            self.least.wrapping_add(i64::from_le_bytes(*word) & mask)
        }))
    }
}

/// Encodes the blocks of a file with one compressor.
pub struct RowPacker(Compressor<'static>);

impl Default for RowPacker {
    fn default() -> Self {
        Self(Compressor::new(1).expect("zstd has this level"))
    }
}

impl RowPacker {
    pub fn encode(&mut self, rows: &RecordBatch) -> Vec<u8> {
        let column = |values: &ArrayRef| {
            let nulls = values.nulls().filter(|nulls| nulls.null_count() > 0);
            let validity = nulls.map(|nulls| Bytes::copy_from_slice(BooleanBuffer::from_iter(nulls).values()));
            PackedColumn { validity: validity.unwrap_or_default(), values: self.pack(values) }
        };
        codec::encode(&(rows.num_rows() as u32, rows.columns().iter().map(column).collect::<Vec<_>>()))
    }

    fn pack(&mut self, values: &ArrayRef) -> PackedValues {
        fn each<T: Copy>(values: &[T], number: impl Fn(T) -> i64 + Clone) -> PackedNumbers {
            PackedNumbers::new(values.iter().copied().map(number))
        }
        PackedValues::Numbers(match values.data_type() {
            DataType::Int64 => each(values.as_primitive::<Int64Type>().values(), i64::from),
            DataType::Timestamp(..) => each(values.as_primitive::<TimestampMicrosecondType>().values(), i64::from),
            DataType::Date32 => each(values.as_primitive::<Date32Type>().values(), i64::from),
            DataType::Float64 => each(values.as_primitive::<Float64Type>().values(), |it| it.to_bits().cast_signed()),
            DataType::Boolean => each(&Vec::from_iter(values.as_boolean().values()), i64::from),
            DataType::Decimal128(..) => {
                let values = values.as_primitive::<Decimal128Type>().values();
                let high = each(values, |it| (it.wrapping_sub((it as i64).into()) >> 64) as i64);
                return PackedValues::Decimals { low: each(values, |it| it as i64), high };
            }
            _ => {
                let (texts, ends) = (values.as_string::<i32>().value_data(), values.as_string::<i32>().value_offsets());
                let lengths = PackedNumbers::new(ends.windows(2).map(|ends| i64::from(ends[1] - ends[0])));
                let bytes = self.0.compress(&texts[ends[0] as usize..ends[values.len()] as usize]);
                return PackedValues::Texts { lengths, bytes: bytes.expect("it is in memory").into() };
            }
        })
    }
}

/// Decodes blocks with one decompressor.
#[derive(Default)]
pub struct RowUnpacker(Decompressor<'static>);

impl RowUnpacker {
    /// Gives rows as `latest_schema` describes them.
    pub fn decode(&mut self, table: &Table, bytes: &[u8]) -> Result<RecordBatch, CodecError> {
        let (count, packed): (u32, Vec<PackedColumn>) = codec::decode(WHAT, bytes)?;
        let (schema, misfit) =
            (latest_schema(table), || CodecError::malformed(WHAT, "its columns are not the table's"));
        let missing = missing_columns(table, &schema, packed.len()).ok_or_else(misfit)?;
        let mut packed = packed.into_iter();
        let columns = schema.fields().iter().enumerate().map(|(column, field)| match missing.contains(&column) {
            true => Some(new_null_array(field.data_type(), count as usize)),
            false => self.unpack(packed.next()?, field.data_type(), count as usize),
        });
        let columns = columns.collect::<Option<_>>().ok_or_else(misfit)?;
        RecordBatch::try_new(schema, columns).map_err(|error| CodecError::malformed(WHAT, error))
    }

    fn unpack(
        &mut self,
        PackedColumn { validity, values }: PackedColumn,
        kind: &DataType,
        count: usize,
    ) -> Option<ArrayRef> {
        let nulls = match validity.len() {
            0 => None,
            bytes if bytes * 8 < count => return None,
            _ => Some(NullBuffer::new(BooleanBuffer::new(validity.into(), 0, count))),
        };
        match (&values, kind) {
            (PackedValues::Numbers(numbers), _) => number_column(numbers.unpack(count)?, kind, nulls),
            (PackedValues::Decimals { low, high }, DataType::Decimal128(..)) => {
                let halves = low.unpack(count)?.zip(high.unpack(count)?);
                let values = halves.map(|(low, high)| (i128::from(high) << 64).wrapping_add(low.into()));
                Some(Arc::new(Decimal128Array::new(values.collect(), nulls).with_data_type(kind.clone())))
            }
            (PackedValues::Texts { lengths, bytes }, DataType::Utf8) => {
                let lengths: Vec<usize> = lengths.unpack(count)?.map(|length| length as u32 as usize).collect();
                let texts =
                    self.0.decompress(bytes, i32::try_from(lengths.iter().sum::<usize>()).ok()? as usize).ok()?;
                Some(Arc::new(StringArray::try_new(OffsetBuffer::from_lengths(lengths), texts.into(), nulls).ok()?))
            }
            _ => None,
        }
    }
}

fn number_column(numbers: impl Iterator<Item = i64>, kind: &DataType, nulls: Option<NullBuffer>) -> Option<ArrayRef> {
    Some(match kind {
        DataType::Int64 => Arc::new(Int64Array::new(numbers.collect(), nulls)),
        DataType::Timestamp(..) => {
            Arc::new(TimestampMicrosecondArray::new(numbers.collect(), nulls).with_data_type(kind.clone()))
        }
        DataType::Date32 => Arc::new(Date32Array::new(numbers.map(|it| it as i32).collect(), nulls)),
        DataType::Float64 => {
            Arc::new(Float64Array::new(numbers.map(|it| f64::from_bits(it.cast_unsigned())).collect(), nulls))
        }
        DataType::Boolean => Arc::new(BooleanArray::new(numbers.map(|it| it != 0).collect(), nulls)),
        _ => return None,
    })
}
