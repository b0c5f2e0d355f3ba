//! One query that gives measures for two spans, by some groups. Pure.
//!
//! Invariant: a value that lacks an exchange rate is unknown, never too small. Currencies that are shown apart are always a group.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;

use super::period::{AFTER, BEFORE, Period, WHOLE};
use super::values::{amount, text_of, whole_number};
use crate::QueryError;
use crate::measures::Measure;
use crate::measures::select::quoted;

/// The key and the currency. Then come the number of rows of each span, and for each measure and span its value and its amounts without a rate.
const LEADING_COLUMNS: usize = 2;

/// The column with the number of a span's rows.
pub fn rows_column(span: usize, period: &Period) -> usize {
    LEADING_COLUMNS + span.min(period.distinct_spans().len() - 1)
}

/// That with the value of the measure in this place. The next one has its amounts without a rate.
pub fn value_column(place: usize, span: usize, period: &Period) -> usize {
    let spans = period.distinct_spans().len();
    LEADING_COLUMNS + spans + 2 * (place * spans + span.min(spans - 1))
}

#[derive(Debug, Clone, Copy)]
pub enum GroupKey<'a> {
    None,
    Column(&'a str),
    /// The chart's.
    Window,
}

/// The measures are all shown apart by the same column, or none is.
pub fn sql(measures: &[&Measure], key: GroupKey<'_>, period: &Period) -> String {
    let period = if matches!(key, GroupKey::Window) { &period.uncut() } else { period };
    let grain = if matches!(key, GroupKey::Window) { period.grain.min(period.unit) } else { period.windows_read() };
    let select = period.select(measures, grain);
    let (time, currency) = (select.time(), measures[0].apart_by());
    let (column, key) = match key {
        GroupKey::None => (None, None),
        GroupKey::Column(name) => (Some(name), Some(quoted(name))),
        GroupKey::Window => (None, Some(period.window_key(&time))),
    };
    let keys = [key, currency.map(quoted)];
    let spans: Vec<_> = period.distinct_spans().map(|span| period.condition(span, &time)).collect();
    let mut columns = keys.clone().map(|key| key.unwrap_or_else(|| "0".into())).to_vec();
    columns.extend(spans.iter().map(|span| format!("count(*) filter (where {span})")));
    for (measure, span) in measures.iter().flat_map(|measure| spans.iter().map(move |span| (measure, span))) {
        let lacking = select.lacking_rates(&measure.formula, Some(span));
        columns.extend([select.value(&measure.formula, Some(span)), lacking.unwrap_or_else(|| "0".into())]);
    }
    let relation = select.relation(&Vec::from_iter(column.into_iter().chain(currency)));
    let groups = (1..).zip(&keys).filter(|(_, key)| key.is_some()).map(|(place, _)| place);
    grouped_select(&columns, &relation, &(period.in_either(&time) + &select.filter()), groups)
}

/// `groups`: places among `columns`, from 1 on.
pub fn grouped_select(
    columns: &[String],
    relation: &str,
    condition: &str,
    groups: impl Iterator<Item = usize>,
) -> String {
    let columns: Vec<_> =
        columns.iter().enumerate().map(|(place, sql)| format!("{sql} as \"column {place}\"")).collect();
    let groups: Vec<_> = groups.map(|place| place.to_string()).collect();
    let group_by = if groups.is_empty() { String::new() } else { format!(" group by {}", groups.join(", ")) };
    format!("select {} from {relation} as measured where {condition}{group_by}", columns.join(", "))
}

/// One measure in one group of the answer.
#[derive(Debug, Clone)]
pub struct Compared {
    /// In the answer, whose first column is the key.
    pub row: usize,
    /// For each span.
    pub has_rows: [bool; 3],
    pub values: [Option<i128>; 3],
    pub lacks_rate: [bool; 3],
}

pub type CurrencyGroups = (Option<String>, Vec<Compared>);

/// The groups of each currency, in the order of their codes. There is at least one entry. `place`: among the measures of `sql`.
pub fn read(
    rows: &RecordBatch,
    measure: &Measure,
    place: usize,
    period: &Period,
) -> Result<Vec<CurrencyGroups>, QueryError> {
    let mut sets = BTreeMap::<_, Vec<_>>::new();
    let rows_at = [BEFORE, AFTER, WHOLE].map(|span| rows_column(span, period));
    let value_at = [BEFORE, AFTER, WHOLE].map(|span| value_column(place, span, period));
    for row in 0..rows.num_rows() {
        let is_positive = |column: usize| whole_number(rows.column(column), row).is_some_and(|count| count > 0);
        let lacks_rate = value_at.map(|column| is_positive(column + 1));
        let value = |span: usize| amount(rows.column(value_at[span]), row).map(|it| it.filter(|_| !lacks_rate[span]));
        let values = [value(BEFORE)?, value(AFTER)?, value(WHOLE)?];
        let compared = Compared { row, has_rows: rows_at.map(is_positive), values, lacks_rate };
        let currency =
            if measure.apart_by().is_some() { text_of(rows.column(1), row) } else { measure.sole_currency() };
        sets.entry(currency).or_default().push(compared);
    }
    if sets.is_empty() {
        sets.insert(measure.sole_currency(), Vec::new());
    }
    Ok(sets.into_iter().collect())
}
