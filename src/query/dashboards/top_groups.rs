//! The largest groups of a comparison that has too many for one answer, and what all of them come to. Pure.
//!
//! Invariant: it chooses the groups that a tile would choose from all.

use arrow::array::RecordBatch;

use super::comparison::{rows_column, value_column};
use super::period::{AFTER, BEFORE, Period, WHOLE};
use super::values::{amount, whole_number};
use crate::QueryError;
use crate::measures::Measure;

/// Behind those of the comparison: a rate is lacking in each of three spans, the number of groups, their sum, and the rank.
const MORE_COLUMNS: usize = 6;

/// All groups of one currency that a tile could list.
pub struct AllGroups {
    pub count: usize,
    /// `None`: one of them is unknown.
    pub total: Option<i128>,
    pub lacks_rate: [bool; 3],
}

/// `all`: the comparison of this measure alone.
pub fn sql(all: &str, measure: &Measure, limit: usize, period: &Period) -> String {
    let column = |place: usize| format!("\"column {place}\"");
    let lacking = |span| column(value_column(0, span, period) + 1);
    let value = format!("case when {} = 0 then {} end", lacking(WHOLE), column(value_column(0, WHOLE, period)));
    let mut is_listed = format!("{} > 0", column(rows_column(WHOLE, period)));
    if measure.formula.is_linear() {
        is_listed.push_str(&format!(" and coalesce({value} <> 0, true)"));
    }
    let of_currency = format!("partition by {}", column(1));
    let lacks =
        [BEFORE, AFTER, WHOLE].map(|span| format!("max({}) over ({of_currency}) as \"lacks {span}\"", lacking(span)));
    let order = format!(
        "{is_listed} desc, {value} desc nulls last, cast({} as text) collate \"binary\" nulls first",
        column(0)
    );
    format!(
        "select * from (select *, {}, count(*) filter (where {is_listed}) over ({of_currency}) as \"all groups\", \
         sum({value}) filter (where {is_listed}) over ({of_currency}) as \"their sum\", \
         row_number() over ({of_currency} order by {order}) as \"rank\" from ({all}) as compared) as ranked where \"rank\" <= {limit}",
        lacks.join(", ")
    )
}

/// `row`: any of that currency.
pub fn read(rows: &RecordBatch, row: usize) -> Result<AllGroups, QueryError> {
    let own = &rows.columns()[rows.num_columns() - MORE_COLUMNS..];
    let number = |place: usize| whole_number(&own[place], row).unwrap_or(0);
    let lacks_rate = [BEFORE, AFTER, WHOLE].map(|span| number(span) > 0);
    let total = amount(&own[4], row)?.or(Some(0)).filter(|_| !lacks_rate[WHOLE]);
    Ok(AllGroups { count: number(3) as usize, total, lacks_rate })
}
