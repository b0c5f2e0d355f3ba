//! Evaluates functions row by row.
//!
//! Invariant: a function gets arguments of the types that it declares, and no null: a null argument makes the result null. The size of a
//! computed column is limited.

use std::sync::Arc;

use arrow::array::types::{Date32Type, DurationMicrosecondType, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, PrimitiveArray, StringBuilder};
use arrow::datatypes::{ArrowPrimitiveType, DataType};

use super::evaluate::{Value, check_text_bytes, text_bytes};
use super::node::TypedExpr;
use super::time::SECOND_US;
use super::types::{DURATION, TIMESTAMP};
use super::{EvaluationContext, EvaluationError};
use crate::collation::Collation;
use crate::work_limit::WorkStep;

/// The limit of the work is asked again after about so many bytes of text.
const STEP_BYTES: usize = 16 << 10;
/// What a row counts as, besides its texts.
const ROW_BYTES: usize = 16;

type RowFunction<T> = fn(&RowArguments<'_>) -> Result<Option<T>, EvaluationError>;

/// By the type of its result.
#[derive(Debug, Clone, Copy)]
pub(super) enum ScalarKernel {
    ToInt(RowFunction<i64>),
    ToDouble(RowFunction<f64>),
    ToBool(RowFunction<bool>),
    ToText(RowFunction<String>),
    /// The exception: it gets nulls, too.
    ToTextOfNulls(RowFunction<String>),
    /// A text that is compared unquoted.
    ToJson(RowFunction<String>),
    ToDuration(RowFunction<i64>),
    ToTime(RowFunction<i64>),
    ToDate(RowFunction<i32>),
    /// Takes whole columns, nulls included. The result has the type of the first.
    Columns(fn(&[ArrayRef]) -> Result<ArrayRef, EvaluationError>),
}

pub(super) struct RowArguments<'a> {
    values: &'a [Value],
    row: usize,
    /// The rows of one step, which are a power of two, less one.
    step_mask: usize,
    pub collation: Collation,
    pub context: &'a EvaluationContext<'a>,
}

impl RowArguments<'_> {
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Is it there, and not null?
    pub fn has(&self, index: usize) -> bool {
        self.values.get(index).is_some_and(|value| value.array().is_valid(value.place_of(self.row)))
    }

    pub fn data_type(&self, index: usize) -> &DataType {
        self.values[index].array().data_type()
    }

    fn primitive<T: ArrowPrimitiveType>(&self, index: usize) -> T::Native {
        self.values[index].array().as_primitive::<T>().value(self.values[index].place_of(self.row))
    }

    pub fn bool(&self, index: usize) -> bool {
        self.values[index].array().as_boolean().value(self.values[index].place_of(self.row))
    }

    pub fn int(&self, index: usize) -> i64 {
        self.primitive::<Int64Type>(index)
    }

    pub fn int_or(&self, index: usize, default: i64) -> i64 {
        if self.has(index) { self.int(index) } else { default }
    }

    pub fn seconds(&self, index: usize) -> i64 {
        self.primitive::<DurationMicrosecondType>(index) / SECOND_US
    }

    pub fn double(&self, index: usize) -> f64 {
        self.primitive::<Float64Type>(index)
    }

    pub fn instant(&self, index: usize) -> i64 {
        self.primitive::<TimestampMicrosecondType>(index)
    }

    /// What clocks show at that time.
    pub fn local(&self, index: usize) -> i64 {
        self.context.calendar.local_of(self.instant(index))
    }

    pub fn text(&self, index: usize) -> &str {
        self.values[index].array().as_string::<i32>().value(self.values[index].place_of(self.row))
    }

    pub fn text_or(&self, index: usize, default: &'static str) -> &str {
        if self.has(index) { self.text(index) } else { default }
    }

    /// Comes before the function makes a text of this size.
    pub fn allow_text(&self, bytes: usize) -> Result<(), EvaluationError> {
        if bytes > STEP_BYTES { self.context.allow_texts(bytes) } else { Ok(()) }
    }

    fn check_limit(&self) -> Result<(), EvaluationError> {
        if self.row & self.step_mask == self.step_mask { self.context.check() } else { Ok(()) }
    }

    fn apply<T>(&self, function: RowFunction<T>) -> Result<Option<T>, EvaluationError> {
        self.check_limit()?;
        if (0..self.len()).all(|index| self.has(index)) { function(self) } else { Ok(None) }
    }
}

fn primitives<'a, T: ArrowPrimitiveType>(
    rows: impl Iterator<Item = RowArguments<'a>>,
    function: RowFunction<T::Native>,
) -> Result<ArrayRef, EvaluationError> {
    Ok(Arc::new(rows.map(|row| row.apply(function)).collect::<Result<PrimitiveArray<T>, _>>()?))
}

/// Collects texts, and fails as soon as they take too much memory.
pub(super) fn limited_texts(
    texts: impl Iterator<Item = Result<Option<String>, EvaluationError>>,
    context: &EvaluationContext<'_>,
) -> Result<ArrayRef, EvaluationError> {
    let mut column = StringBuilder::with_capacity(texts.size_hint().0, 0);
    let mut allowed = STEP_BYTES;
    for text in texts {
        let text = text?;
        let bytes = column.values_slice().len() + text.as_ref().map_or(0, String::len);
        check_text_bytes(bytes)?;
        if bytes > allowed {
            context.allow(WorkStep::Holding(bytes))?;
            allowed = bytes + STEP_BYTES;
        }
        column.append_option(text);
    }
    Ok(Arc::new(column.finish()))
}

/// A long constant is read again for each row, so few rows may be much work.
fn rows_of_step(values: &[Value]) -> usize {
    let row_bytes: usize = values.iter().map(|it| ROW_BYTES + text_bytes(it.array()) / it.array().len().max(1)).sum();
    (STEP_BYTES / row_bytes.max(1)).next_power_of_two()
}

impl ScalarKernel {
    pub fn evaluate(
        self,
        values: &[Value],
        rows: usize,
        collation: Collation,
        context: &EvaluationContext<'_>,
    ) -> Result<Value, EvaluationError> {
        let is_scalar = values.iter().all(Value::is_scalar);
        let count = if is_scalar { 1 } else { rows };
        let step_mask = rows_of_step(values) - 1;
        let rows = (0..count).map(|row| RowArguments { values, row, step_mask, collation, context });
        let array = match self {
            Self::ToInt(function) => primitives::<Int64Type>(rows, function),
            Self::ToDouble(function) => primitives::<Float64Type>(rows, function),
            Self::ToTime(function) => primitives::<TimestampMicrosecondType>(rows, function),
            Self::ToDate(function) => primitives::<Date32Type>(rows, function),
            Self::ToDuration(function) => primitives::<DurationMicrosecondType>(rows, function),
            Self::ToBool(function) => {
                Ok(Arc::new(rows.map(|row| row.apply(function)).collect::<Result<BooleanArray, _>>()?) as _)
            }
            Self::ToTextOfNulls(function) => {
                limited_texts(rows.map(|row| row.check_limit().and_then(|()| function(&row))), context)
            }
            Self::ToText(function) | Self::ToJson(function) => {
                limited_texts(rows.map(|row| row.apply(function)), context)
            }
            Self::Columns(function) => {
                context.allow_texts(values.iter().map(|value| value.repeated_bytes(count)).sum())?;
                function(&values.iter().map(|value| value.clone().into_array(count)).collect::<Result<Vec<_>, _>>()?)
            }
        }?;
        Ok(if is_scalar { Value::Scalar(array) } else { Value::Column(array) })
    }

    pub fn data_type(self, arguments: &[TypedExpr]) -> DataType {
        match self {
            Self::ToInt(_) => DataType::Int64,
            Self::ToDouble(_) => DataType::Float64,
            Self::ToBool(_) => DataType::Boolean,
            Self::ToText(_) | Self::ToTextOfNulls(_) | Self::ToJson(_) => DataType::Utf8,
            Self::ToDuration(_) => DURATION,
            Self::ToTime(_) => TIMESTAMP,
            Self::ToDate(_) => DataType::Date32,
            Self::Columns(_) => arguments[0].data_type.clone(),
        }
    }

    /// May the result depend on the time zone?
    pub fn reads_clocks(self, arguments: &[TypedExpr]) -> bool {
        matches!(self, Self::ToTime(_)) || arguments.iter().any(|argument| argument.data_type == TIMESTAMP)
    }
}
