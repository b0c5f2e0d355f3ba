//! A cached column of a segment. Pure.
//!
//! Invariant: both forms give the same values.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::compute::{max, min, take};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, Int64Type, UInt32Type};
use arrow::error::ArrowError;

pub(super) enum CachedColumn {
    /// Scans of all keys share it without a copy.
    Plain(ArrayRef),
    /// Numbers as offsets from the least one, in a half or a quarter of the memory. Lookups copy their rows anyway.
    Packed { data_type: DataType, least: i128, offsets: UInt32Array },
}

impl CachedColumn {
    /// Plain, if the values are no numbers or too far apart.
    pub fn packed(values: ArrayRef) -> Self {
        let packed = match values.data_type() {
            DataType::Int64 => pack::<Int64Type>(&values),
            DataType::Decimal128(..) => pack::<Decimal128Type>(&values),
            _ => None,
        };
        packed.unwrap_or(Self::Plain(values))
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Plain(values) => values.get_array_memory_size(),
            Self::Packed { offsets, .. } => offsets.get_array_memory_size(),
        }
    }

    /// `None`: all rows.
    pub fn take(&self, rows: Option<&UInt32Array>) -> Result<ArrayRef, ArrowError> {
        match (self, rows) {
            (Self::Plain(values), None) => Ok(values.clone()),
            (Self::Plain(values), Some(rows)) => take(values, rows, None),
            (Self::Packed { data_type, least, offsets }, None) => Ok(unpack(data_type, *least, offsets)),
            (Self::Packed { data_type, least, offsets }, Some(rows)) => {
                Ok(unpack(data_type, *least, take(offsets, rows, None)?.as_primitive()))
            }
        }
    }
}

fn pack<T: ArrowPrimitiveType<Native: Into<i128>>>(values: &ArrayRef) -> Option<CachedColumn> {
    let numbers = values.as_primitive::<T>();
    let (least, most): (i128, i128) = (min(numbers)?.into(), max(numbers)?.into());
    u32::try_from(most.checked_sub(least)?).ok()?;
    // Any number may stand in the place of a null.
    let offsets = numbers.unary::<_, UInt32Type>(|number| i128::wrapping_sub(number.into(), least) as u32);
    Some(CachedColumn::Packed { data_type: values.data_type().clone(), least, offsets })
}

fn unpack(data_type: &DataType, least: i128, offsets: &UInt32Array) -> ArrayRef {
    let number = |offset: u32| least.wrapping_add(offset.into());
    match data_type {
        DataType::Int64 => Arc::new(offsets.unary::<_, Int64Type>(|offset| number(offset) as i64)),
        _ => Arc::new(offsets.unary::<_, Decimal128Type>(number).with_data_type(data_type.clone())),
    }
}
