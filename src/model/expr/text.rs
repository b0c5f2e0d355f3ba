//! Text functions, row by row.
//!
//! Invariant: the size of a computed column is limited. Lengths and positions count characters, not bytes.

use std::sync::Arc;

use arrow::array::types::Int64Type;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, TimestampMicrosecondArray};

use super::EvaluationError;
use super::evaluate::{Value, check_text_bytes};
use super::node::TextFunction;
use super::scalar::limited_texts;
use super::time_format::TimeFormat;
use crate::window::Calendar;

/// The index of a row's value, or `None` if it is null.
fn valid_row(value: &Value, row: usize) -> Option<usize> {
    let row = if value.is_scalar() { 0 } else { row };
    value.array().is_valid(row).then_some(row)
}

fn text_at(value: &Value, row: usize) -> Option<&str> {
    Some(value.array().as_string::<i32>().value(valid_row(value, row)?))
}

fn int_at(value: &Value, row: usize) -> Option<i64> {
    Some(value.array().as_primitive::<Int64Type>().value(valid_row(value, row)?))
}

pub(super) fn apply(function: TextFunction, values: &[Value], rows: usize) -> Result<ArrayRef, EvaluationError> {
    if function == TextFunction::Length {
        let lengths = (0..rows).map(|row| text_at(&values[0], row).map(|text| text.chars().count() as i64));
        return Ok(Arc::new(lengths.collect::<Int64Array>()));
    }
    limited_texts((0..rows).map(|row| {
        Ok(match function {
            TextFunction::Lower => text_at(&values[0], row).map(str::to_lowercase),
            TextFunction::Upper => text_at(&values[0], row).map(str::to_uppercase),
            TextFunction::Trim => text_at(&values[0], row).map(|text| text.trim_matches(' ').to_string()),
            TextFunction::Substring => substring(values, row),
            TextFunction::Concat | TextFunction::Length => concat(values, row)?,
        })
    }))
}

pub(super) fn format_times(
    format: &TimeFormat,
    times: &TimestampMicrosecondArray,
    calendar: &Calendar,
) -> Result<ArrayRef, EvaluationError> {
    limited_texts(times.iter().map(|time| Ok(time.map(|time| format.show(calendar.local_of(time))))))
}

fn concat(values: &[Value], row: usize) -> Result<Option<String>, EvaluationError> {
    let parts = values.iter().map(|value| text_at(value, row));
    check_text_bytes(parts.clone().flatten().map(str::len).sum())?;
    Ok(parts.collect())
}

/// Characters count from 1. As in the SQL standard, a start before 1 shortens the result.
fn substring(values: &[Value], row: usize) -> Option<String> {
    let (text, from) = (text_at(&values[0], row)?, int_at(&values[1], row)?);
    let end = match values.get(2) {
        Some(length) => from.saturating_add(int_at(length, row)?.max(0)),
        None => i64::MAX,
    };
    let skip = from.max(1).saturating_sub(1);
    let length = end.saturating_sub(from.max(1)).max(0);
    let count = |value: i64| usize::try_from(value).unwrap_or(usize::MAX);
    Some(text.chars().skip(count(skip)).take(count(length)).collect())
}
