//! The largest groups of a comparison that has too many for one answer, and what all of them come to. Pure.
//!
//! Invariant: it chooses the groups that a tile would choose from all.

use arrow::array::RecordBatch;

use crate::comparison::{CURRENCY_COLUMN, column_name, key_column, rows_column, value_column};
use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::values::{amount, whole_number};
use holdfast_query::QueryError;
use holdfast_query::measures::Measure;
use holdfast_query::sql::builder::{self, SqlCast, SqlOrder, SqlSelect, boolean, call, count_rows, number};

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
pub fn query(all: SqlSelect, measure: &Measure, limit: usize, period: &Period) -> SqlSelect {
    let column = |place: usize| builder::column(&column_name(place));
    let lacking = |span| column(value_column(0, span, period) + 1);
    let value = column(value_column(0, WHOLE, period)).only_if(lacking(WHOLE).equals(number(0)));
    let mut is_listed = column(rows_column(WHOLE, period)).above(number(0));
    if measure.formula.is_linear() {
        is_listed = is_listed.and(value.clone().differs_from(number(0)).or_else(boolean(true)));
    }
    let key = column(key_column(1, period)).cast(SqlCast::Text).by_bytes();
    let order = vec![
        is_listed.clone().descending(),
        SqlOrder { nulls_first: Some(false), ..value.clone().descending() },
        SqlOrder { nulls_first: Some(true), ..key.ascending() },
    ];
    let currency = || vec![column(CURRENCY_COLUMN)];
    let lacks = [BEFORE, AFTER, WHOLE]
        .map(|span| call("max", [lacking(span)]).over(currency(), Vec::new()).named(&format!("lacks {span}")));
    let added = lacks.into_iter().chain([
        count_rows().filtered(Some(is_listed.clone())).over(currency(), Vec::new()).named("all groups"),
        call("sum", [value]).filtered(Some(is_listed)).over(currency(), Vec::new()).named("their sum"),
        call("row_number", []).over(currency(), order).named("rank"),
    ]);
    let ranked = SqlSelect::all_and(added, all.into_table());
    SqlSelect::all_and([], ranked.into_table()).filter([builder::column("rank").at_most(number(limit))])
}

/// `row`: any of that currency.
pub fn read(rows: &RecordBatch, row: usize) -> Result<AllGroups, QueryError> {
    let own = &rows.columns()[rows.num_columns() - MORE_COLUMNS..];
    let number = |place: usize| whole_number(&own[place], row).unwrap_or(0);
    let lacks_rate = [BEFORE, AFTER, WHOLE].map(|span| number(span) > 0);
    let total = amount(&own[4], row)?.or(Some(0)).filter(|_| !lacks_rate[WHOLE]);
    Ok(AllGroups { count: number(3) as usize, total, lacks_rate })
}
