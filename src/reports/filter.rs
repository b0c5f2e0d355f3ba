//! Which rows a request is about, by the values of their columns. Pure.
//!
//! Invariant: a value is checked against its column's type, and is a leaf of the query's tree. So it is never read as SQL, nor rounded.

use arrow::datatypes::DataType;
use chrono::DateTime;
use holdfast_query::measures::source::Dimension;
use holdfast_query::sql::builder::{SqlExpr, all_of, boolean, column, number, text};

use crate::tile_quality::parse_day;

const MOST_DIGITS: usize = 28;
/// In all filters of a request.
pub const MOST_VALUES: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnFilter {
    pub column: Dimension,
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
pub struct FilterValue {
    pub written: String,
    leaf: SqlExpr,
}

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
        value
            .map(|leaf| Self { written: written.to_owned(), leaf })
            .ok_or_else(|| format!("a filter on '{}' needs {needed}, not '{written}'", column.name))
    }
}

pub fn is_decimal(written: &str) -> bool {
    let unsigned = written.strip_prefix('-').unwrap_or(written);
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    unsigned.len() <= MOST_DIGITS && unsigned.splitn(2, '.').all(is_digits)
}

/// Do the values of one mean the same in the other?
pub fn are_alike(one: &Dimension, other: &Dimension) -> bool {
    let is_number = |it: &Dimension| matches!(it.data_type, DataType::Int64 | DataType::Decimal128(..));
    one.data_type == other.data_type || is_number(one) && is_number(other)
}

/// Of an address: `channel:app`, or `channel` for null. Values of one column are alternatives.
pub fn from_pairs<'a>(
    pairs: impl IntoIterator<Item = &'a str>,
    find: impl Fn(&str) -> Result<Dimension, String>,
) -> Result<Vec<ColumnFilter>, String> {
    let mut filters: Vec<ColumnFilter> = Vec::new();
    for (count, pair) in pairs.into_iter().enumerate() {
        if count == MOST_VALUES {
            return Err(format!("at most {MOST_VALUES} of `filter`"));
        }
        let (name, written) = pair.split_once(':').map_or((pair, None), |(name, value)| (name, Some(value)));
        let column = find(name)?;
        let value = written.map(|written| FilterValue::new(written, &column)).transpose()?;
        match filters.iter_mut().find(|it| it.column == column) {
            Some(ColumnFilter { test: FilterTest::In(values), .. }) => values.push(value),
            _ => filters.push(ColumnFilter { column, test: FilterTest::In(vec![value]) }),
        }
    }
    Ok(filters)
}

impl ColumnFilter {
    /// Those that alone pass, if it names them.
    pub fn chosen(&self) -> &[Option<FilterValue>] {
        if let FilterTest::In(values) = &self.test { values } else { &[] }
    }

    pub fn condition(&self) -> SqlExpr {
        let own = || column(&self.column.name);
        let among = |values: &[Option<FilterValue>]| {
            let listed = own().among(values.iter().flatten().map(|value| value.leaf.clone()));
            if values.contains(&None) { listed.or(own().missing()) } else { listed }
        };
        match &self.test {
            FilterTest::In(values) => among(values),
            FilterTest::NotIn(values) => among(values).untrue(),
            FilterTest::Between { from, to } => {
                let from = from.iter().map(|from| own().at_least(from.leaf.clone()));
                all_of(from.chain(to.iter().map(|to| own().at_most(to.leaf.clone())))).unwrap_or_else(|| boolean(true))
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
