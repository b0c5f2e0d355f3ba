//! Which rows a request is about, by the values of their columns. Pure.
//!
//! Invariant: a value is checked against its column's type, and is a leaf of the query's tree. So it is never read as SQL, nor rounded.

use arrow::datatypes::DataType;
use chrono::DateTime;
use holdfast_query::measures::source::Dimension;
use holdfast_query::sql::builder::{SqlExpr, all_of, boolean, column, number, text};

use crate::tile_quality::parse_day;

const MOST_DIGITS: usize = 28;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowFilter {
    pub column: String,
    pub test: FilterTest,
}

/// `None` among values is null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterTest {
    In(Vec<Option<FilterValue>>),
    /// Null is not left out unless it is among them.
    NotIn(Vec<Option<FilterValue>>),
    /// Both ends are included.
    Between {
        from: Option<FilterValue>,
        to: Option<FilterValue>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilterValue(SqlExpr);

impl FilterValue {
    /// `written`: as answers have it.
    pub fn new(written: &str, column: &Dimension) -> Result<Self, String> {
        let (value, needed) = match column.data_type {
            DataType::Int64 => (written.parse::<i64>().ok().map(number), "a whole number"),
            DataType::Decimal128(..) => (is_decimal(written).then(|| number(written)), "a number such as 12.50"),
            DataType::Boolean => (written.parse().ok().map(boolean), "true or false"),
            DataType::Date32 => (parse_day(written).map(|_| text(written)), "a day such as 2026-11-22"),
            DataType::Timestamp(..) => (
                DateTime::parse_from_rfc3339(written).ok().map(|_| text(written)),
                "a time such as 2026-11-22T10:00:00Z",
            ),
            _ => (Some(text(written)), "a text"),
        };
        value.map(Self).ok_or_else(|| format!("a filter on '{}' needs {needed}, not '{written}'", column.name))
    }
}

fn is_decimal(written: &str) -> bool {
    let unsigned = written.strip_prefix('-').unwrap_or(written);
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    unsigned.len() <= MOST_DIGITS && unsigned.splitn(2, '.').all(is_digits)
}

impl RowFilter {
    pub fn condition(&self) -> SqlExpr {
        let own = || column(&self.column);
        let among = |values: &[Option<FilterValue>]| {
            let listed = own().among(values.iter().flatten().map(|value| value.0.clone()));
            if values.contains(&None) { listed.or(own().missing()) } else { listed }
        };
        match &self.test {
            FilterTest::In(values) => among(values),
            FilterTest::NotIn(values) => among(values).untrue(),
            FilterTest::Between { from, to } => {
                let from = from.iter().map(|from| own().at_least(from.0.clone()));
                all_of(from.chain(to.iter().map(|to| own().at_most(to.0.clone())))).unwrap_or_else(|| boolean(true))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_its_column_cannot_have_is_refused() {
        let value = |written, data_type| FilterValue::new(written, &Dimension { name: "c".into(), data_type });
        for written in ["", "1.", ".5", "1e3", "1 or 1=1", "--1", "1.2.3"] {
            assert!(value(written, DataType::Decimal128(12, 2)).is_err(), "{written}");
        }
        assert!(value("-12.505", DataType::Decimal128(12, 2)).is_ok());
        assert!(value("1.0", DataType::Int64).is_err() && value("2026-02-30", DataType::Date32).is_err());
    }
}
