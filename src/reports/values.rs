//! Reads the values of an answer as exact amounts and as texts. Pure.
//!
//! Invariant: no amount passes through a double, and one that is too large is an error.

use std::cmp::Ordering;

use arrow::array::{ArrayRef, RecordBatch};
use holdfast_model::collation::Collation;

use crate::causes::SCALE;
use holdfast_query::QueryError;
use holdfast_query::text::{self, AnswerColumn};

/// Gives a column's values with `SCALE` digits after the point, rounded half away from zero.
pub struct AmountReader<'a> {
    values: AnswerColumn<'a>,
    /// Ten to the power of the digits that it has too many, or too few.
    power: i128,
    has_surplus: bool,
}

impl<'a> AmountReader<'a> {
    pub fn new(column: &'a ArrayRef) -> Self {
        let values = AnswerColumn::new(column);
        let scale = if let AnswerColumn::Decimal(_, scale) = values { scale } else { 0 };
        Self { values, power: 10i128.pow(scale.abs_diff(SCALE)), has_surplus: scale > SCALE }
    }

    pub fn at(&self, row: usize) -> Result<Option<i128>, QueryError> {
        let value = match &self.values {
            values if values.is_null(row) => return Ok(None),
            AnswerColumn::Int(values) => i128::from(values.value(row)),
            AnswerColumn::Decimal(values, _) => values.value(row),
            _ => return Err(QueryError::Value("a measure must be an int or a decimal".into())),
        };
        if self.has_surplus {
            return Ok(Some(value / self.power + value % self.power / (self.power / 2)));
        }
        value.checked_mul(self.power).map(Some).ok_or_else(too_large)
    }
}

pub fn amount(column: &ArrayRef, row: usize) -> Result<Option<i128>, QueryError> {
    AmountReader::new(column).at(row)
}

pub fn too_large() -> QueryError {
    QueryError::Value("a measure has more than 26 digits before its point".into())
}

/// Without zeros at its end.
pub fn amount_text(amount: i128) -> String {
    decimal_text(amount, SCALE).trim_end_matches('0').trim_end_matches('.').to_owned()
}

pub fn decimal_text(value: i128, scale: u32) -> String {
    written(|out| text::write_decimal(out, value, scale))
}

/// An int, a day or microseconds.
pub fn whole_number(column: &ArrayRef, row: usize) -> Option<i64> {
    match AnswerColumn::new(column) {
        column if column.is_null(row) => None,
        AnswerColumn::Int(values) => Some(values.value(row)),
        // A sum of whole numbers.
        AnswerColumn::Decimal(values, 0) => values.value(row).try_into().ok(),
        AnswerColumn::Timestamp(values) => Some(values.value(row)),
        AnswerColumn::Date(values) => Some(values.value(row).into()),
        _ => None,
    }
}

/// As answers have it.
pub fn text_of(column: &ArrayRef, row: usize) -> Option<String> {
    Some(match AnswerColumn::new(column) {
        column if column.is_null(row) => return None,
        AnswerColumn::Null => return None,
        AnswerColumn::Int(values) => values.value(row).to_string(),
        AnswerColumn::Decimal(values, scale) => decimal_text(values.value(row), scale),
        AnswerColumn::Double(values) => values.value(row).to_string(),
        AnswerColumn::Text(values) => values.value(row).to_owned(),
        AnswerColumn::Bool(values) => values.value(row).to_string(),
        AnswerColumn::Timestamp(values) => written(|out| text::write_timestamp(out, values.value(row))),
        AnswerColumn::Date(values) => text::day(values.value(row)),
        AnswerColumn::Time(values) => written(|out| text::write_time(out, values.value(row))),
    })
}

/// A group's value. It compares as in SQL, so that the groups of several answers can be matched.
#[derive(Debug, Clone)]
pub struct GroupValue {
    pub text: String,
    key: SortKey,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    /// The fraction has `MOST_DIGITS` digits.
    Number {
        whole: i128,
        fraction: i128,
    },
    Text(String),
}

impl GroupValue {
    /// `collation`: unless the column has its own. `None`: it is null.
    pub fn of(rows: &RecordBatch, column: usize, row: usize, collation: Collation) -> Option<Self> {
        const MOST_DIGITS: u32 = 38;
        let text = text_of(rows.column(column), row)?;
        let number = |value: i128, scale: u32| SortKey::Number {
            whole: value.div_euclid(10i128.pow(scale)),
            fraction: value.rem_euclid(10i128.pow(scale)) * 10i128.pow(MOST_DIGITS - scale),
        };
        let key = match AnswerColumn::new(rows.column(column)) {
            AnswerColumn::Int(values) => number(values.value(row).into(), 0),
            AnswerColumn::Decimal(values, scale) => number(values.value(row), scale),
            AnswerColumn::Text(_) => {
                let mut key = String::new();
                Collation::of_field(rows.schema_ref().field(column))
                    .unwrap_or(collation)
                    .write_sort_key(&text, &mut key);
                SortKey::Text(key)
            }
            // Without its `Z`, a whole second comes before its fractions.
            _ => SortKey::Text(text.trim_end_matches('Z').to_owned()),
        };
        Some(Self { text, key })
    }
}

impl Ord for GroupValue {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key)
    }
}

impl PartialOrd for GroupValue {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for GroupValue {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for GroupValue {}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
    let mut out = Vec::new();
    write(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::Decimal128Array;

    use super::*;

    #[test]
    fn amounts_keep_twelve_digits_and_are_written_without_needless_zeros() {
        let text = |value: i128, scale| {
            let column: ArrayRef =
                Arc::new(Decimal128Array::from(vec![value]).with_precision_and_scale(38, scale).expect("a type"));
            amount(&column, 0).map(|amount| amount.map(amount_text))
        };
        for (value, scale, written) in [
            (1200, 0, "1200"),
            (0, 2, "0"),
            (-1250, 2, "-12.5"),
            (-15, 13, "-0.000000000002"),
            (14, 13, "0.000000000001"),
            (7, 12, "0.000000000007"),
        ] {
            assert_eq!(text(value, scale), Ok(Some(written.into())));
        }
        assert_eq!(text(10i128.pow(30), 0), Err(too_large()));
    }
}
