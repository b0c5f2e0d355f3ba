//! One query that gives measures for two spans, by some groups. Pure.
//!
//! Invariant: a value that lacks an exchange rate is unknown, never too small. Currencies that are shown apart are always a group.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::Int64Type;

use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::request::MeasureRequest;
use crate::values::{AmountReader, text_of};
use holdfast_query::QueryError;
use holdfast_query::measures::Measure;
use holdfast_query::sql::builder::{SqlExpr, SqlFrom, SqlSelect, column, count_rows, number};

/// The currency. Then come the number of rows of each span, for each measure and span its value and its amounts without a rate, and the keys.
const LEADING_COLUMNS: usize = 1;
pub const CURRENCY_COLUMN: usize = 0;

/// The column with the number of a span's rows.
pub fn rows_column(span: usize, period: &Period) -> usize {
    LEADING_COLUMNS + span.min(period.distinct_spans().len() - 1)
}

/// That with the value of the measure in this place. The next one has its amounts without a rate.
pub fn value_column(place: usize, span: usize, period: &Period) -> usize {
    let spans = period.distinct_spans().len();
    LEADING_COLUMNS + spans + 2 * (place * spans + span.min(spans - 1))
}

/// That of the first key, for so many measures. The window comes before the groups.
pub fn key_column(measures: usize, period: &Period) -> usize {
    value_column(measures, BEFORE, period)
}

/// The measures are all shown apart by the same column, or none is. By window, the period is not cut.
pub fn query(request: &MeasureRequest) -> SqlSelect {
    let MeasureRequest { measures, groups, is_by_window, scope } = request;
    let period = &scope.period;
    let select = period.select(&measures.iter().collect::<Vec<_>>(), *is_by_window);
    let currency = measures[0].apart_by();
    let spans: Vec<_> = period.distinct_spans().map(|span| period.in_span(span, &select)).collect();
    let mut columns = vec![currency.map_or_else(|| number(0), column)];
    columns.extend(spans.iter().map(|span| count_rows().filtered(Some(span.clone()))));
    for (measure, span) in measures.iter().flat_map(|measure| spans.iter().map(move |span| (measure, span))) {
        let lacking = select.lacking_rates(&measure.formula, Some(span));
        columns.extend([select.value(&measure.formula, Some(span)), lacking.unwrap_or_else(|| number(0))]);
    }
    let first_key = columns.len();
    columns.extend(is_by_window.then(|| period.window_key(select.time())));
    columns.extend(groups.iter().map(|name| column(name)));
    let keys = currency.map(|_| CURRENCY_COLUMN).into_iter().chain(first_key..columns.len());
    let read: Vec<_> = groups.iter().map(String::as_str).chain(currency).chain(scope.filtered_columns()).collect();
    let conditions = [period.in_either(&select)].into_iter().chain(select.conditions()).chain(scope.conditions());
    numbered(columns, select.relation(&read)).filter(conditions).group_by(keys)
}

pub fn column_name(place: usize) -> String {
    format!("column {place}")
}

/// Its columns are named after their places.
pub fn numbered(columns: Vec<SqlExpr>, from: SqlFrom) -> SqlSelect {
    SqlSelect::new(columns.into_iter().enumerate().map(|(place, value)| value.named(&column_name(place))), from)
}

/// One measure in one group of the answer.
#[derive(Debug, Clone)]
pub struct Compared {
    /// In the answer.
    pub row: usize,
    /// For each span.
    pub has_rows: [bool; 3],
    pub values: [Option<i128>; 3],
    pub lacks_rate: [bool; 3],
}

pub type CurrencyGroups = (Option<String>, Vec<Compared>);

/// The groups of each currency, in the order of their codes. There is at least one entry. `place`: among the measures of `query`.
pub fn read(
    rows: &RecordBatch,
    measure: &Measure,
    place: usize,
    period: &Period,
) -> Result<Vec<CurrencyGroups>, QueryError> {
    let spans = [BEFORE, AFTER, WHOLE];
    let counts = |column: usize| rows.column(column).as_primitive_opt::<Int64Type>();
    let row_counts = spans.map(|span| counts(rows_column(span, period)));
    let lacking_rates = spans.map(|span| counts(value_column(place, span, period) + 1));
    let amounts = spans.map(|span| AmountReader::new(rows.column(value_column(place, span, period))));
    let compared = |row: usize| {
        let is_positive = |counts: Option<&Int64Array>| counts.is_some_and(|it| it.is_valid(row) && it.value(row) > 0);
        let lacks_rate = lacking_rates.map(is_positive);
        let value = |span: usize| amounts[span].at(row).map(|it| it.filter(|_| !lacks_rate[span]));
        let values = [value(BEFORE)?, value(AFTER)?, value(WHOLE)?];
        Ok::<_, QueryError>(Compared { row, has_rows: row_counts.map(is_positive), values, lacks_rate })
    };
    if measure.apart_by().is_none() {
        return Ok(vec![(measure.sole_currency(), (0..rows.num_rows()).map(compared).collect::<Result<_, _>>()?)]);
    }
    let mut sets = BTreeMap::<_, Vec<_>>::new();
    for row in 0..rows.num_rows() {
        sets.entry(text_of(rows.column(CURRENCY_COLUMN), row)).or_default().push(compared(row)?);
    }
    if sets.is_empty() {
        sets.insert(measure.sole_currency(), Vec::new());
    }
    Ok(sets.into_iter().collect())
}
