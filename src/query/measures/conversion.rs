//! Exchange rates: the generated views that give each row of a source its rate. Pure.
//!
//! Invariant: a row gets one rate or none, whatever the table of rates holds. So no amount counts twice.

use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::is_hidden_field;
use holdfast_model::view::View;

use super::Measures;
use super::source::{MeasureSource, SourceClocks};
use crate::relational::view_schema;
use crate::sql::builder::{SqlCast, SqlExpr, SqlFrom, SqlSelect, boolean, column, text};

/// The column that a converting view adds.
pub const RATE: &str = "exchange rate";
/// In its place, where the query joins the rates: 1 for a row in the currency that they convert to, else null.
const FIXED_RATE: &str = "fixed rate";
/// One row for each currency, and day. Built queries may join it for any caller.
pub const RATES_VIEW: &str = "exchange rates";
/// A day without a rate, as on a weekend, takes the last one of so many days before it.
const MOST_DAYS_OLD: usize = 7;

#[derive(Debug, Clone)]
pub struct ExchangeRates {
    /// What is converted to.
    pub currency: String,
    pub is_by_day: bool,
    /// One row for each currency, and day.
    sql: String,
}

impl ExchangeRates {
    /// `None`: `[money]` has no rates. An error is about that key.
    pub fn new(catalog: &Catalog) -> Result<Option<Self>, String> {
        let Some(name) = &catalog.money().rates else { return Ok(None) };
        let currency = catalog.money().currency.clone().ok_or("rates need `currency`, which they convert to")?;
        let schema = schema_without_owner(name, catalog)?;
        let kind = |name: &str| {
            schema.fields().iter().find(|it| it.name().eq_ignore_ascii_case(name)).map(|it| it.data_type())
        };
        let rate = match (kind("currency"), kind("rate")) {
            (Some(_), Some(DataType::Decimal128(..) | DataType::Int64)) => "rate",
            (Some(_), Some(DataType::Float64)) => "cast(rate as decimal(24,12))",
            _ => return Err(format!("'{name}' needs the columns currency and rate, a number; a view can rename them")),
        };
        let is_time = |kind: &DataType| matches!(kind, DataType::Date32 | DataType::Timestamp(..));
        let is_own_time = |field: &FieldRef| is_time(field.data_type()) && !is_hidden_field(field.name());
        let is_by_day = kind("day").is_some_and(is_time);
        if !is_by_day && (kind("day").is_some() || schema.fields().iter().any(is_own_time)) {
            return Err(format!(
                "'{name}' needs its time in a column called day, as a date; a view can rename it, or leave it out"
            ));
        }
        let (day, groups) = if is_by_day { (", date(\"day\") as since", "1, 2") } else { ("", "1") };
        let mut sql = format!(
            "select currency{day}, case when min({rate}) = max({rate}) then min({rate}) end as rate \
             from {} where rate > 0 group by {groups}",
            quoted(name)
        );
        if is_by_day {
            // With a row for each day, the join needs only equality.
            let later: Vec<_> = (0..=MOST_DAYS_OLD).map(|days| format!("({days})")).collect();
            sql = format!(
                "select currency, since + later as rate_day, rate \
                 from (select *, lead(since) over (partition by currency order by since) as replaced from ({sql}) given) dated \
                 cross join (values {}) as offsets (later) where replaced is null or since + later < replaced",
                later.join(", ")
            );
        }
        Ok(Some(Self { currency, is_by_day, sql }))
    }

    fn view(&self, source: &MeasureSource, table: &str, column: &str) -> View {
        let column = quoted(column);
        let own = format!("'{}'", self.currency.replace('\'', "''"));
        let time = source.time.as_deref().map_or_else(|| "now()".to_owned(), |time| format!("s.{}", quoted(time)));
        let day = if self.is_by_day { format!(" and r.rate_day = date({time})") } else { String::new() };
        let start = format!("select s.*, case when cast(s.{column} as text) = {own} then 1");
        let rows = quoted(table);
        let sql = if has_merchants_days(source) {
            format!("{start} end as \"{FIXED_RATE}\" from {rows} s")
        } else {
            let rates = &self.sql;
            format!(
                "{start} else r.rate end as \"{RATE}\" from {rows} s left join ({rates}) r on r.currency = s.{column}{day}"
            )
        };
        let (name, converts) = (view_name(source, table), Some(table.to_owned()));
        View { name, sql, owner: source.owner.clone(), metric: source.is_metric, converts, ..View::default() }
    }
}

/// Views are texts, as people define them.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The rows of a metric with `zone_by` take the rates of their merchant's days, as its results do. Only a query knows that zone.
pub fn has_merchants_days(source: &MeasureSource) -> bool {
    source.clocks == SourceClocks::InstantsOfOwn
}

/// That of a row's own currency.
pub fn own_rate(source: &MeasureSource) -> SqlExpr {
    if has_merchants_days(source) { column(FIXED_RATE).or_else(column(RATE)) } else { column(RATE) }
}

/// Completes `own_rate` for a source that `has_merchants_days`. `day`: the rows' day, if rates are by day.
pub fn join_own_rate(rows: SqlFrom, currency: &str, day: Option<SqlExpr>) -> SqlFrom {
    const CODE: &str = "currency of rate";
    const DAY: &str = "day of rate";
    let items = [column("rate").named(RATE), column("currency").named(CODE)];
    let items = items.into_iter().chain(day.as_ref().map(|_| column("rate_day").named(DAY)));
    let is_its_day = day.map(|day| column(DAY).equals(day));
    let is_it = is_its_day.into_iter().fold(column(CODE).equals(column(currency)), SqlExpr::and);
    rows.left_join(SqlSelect::new(items, SqlFrom::named(RATES_VIEW)), is_it)
}

/// That which `join_rate` adds.
pub fn rate_column(code: &str) -> String {
    format!("rate of {code}")
}

/// Gives each row the rate of one currency. `rows_day`: if rates are by day.
pub fn join_rate(rows: SqlFrom, code: &str, rows_day: Option<SqlExpr>) -> SqlFrom {
    let day = format!("day of {code}");
    let items = [column("rate").named(&rate_column(code))]
        .into_iter()
        .chain(rows_day.as_ref().map(|_| column("rate_day").named(&day)));
    let is_it = column("currency").cast(SqlCast::Text).equals(text(code));
    let is_its_day = rows_day.map(|own| column(&day).equals(own));
    let rates = SqlSelect::new(items, SqlFrom::named(RATES_VIEW)).filter([is_it]);
    rows.left_join(rates, is_its_day.unwrap_or_else(|| boolean(true)))
}

fn schema_without_owner(name: &str, catalog: &Catalog) -> Result<SchemaRef, String> {
    match (catalog.view(name), catalog.row_table(name)) {
        (Some(view), _) if view.owner.is_none() => view_schema(view, catalog).map_err(|error| error.to_string()),
        (None, Some(rows)) if !rows.metric.table.has_owner() => Ok(rows.schema.clone()),
        (None, None) => Err(format!("there is no table or view '{name}'")),
        _ => Err(format!("rates are the same for all merchants, so '{name}' must have no owner")),
    }
}

/// Of the view that converts one of the source's tables.
pub fn view_name(source: &MeasureSource, table: &str) -> String {
    if has_merchants_days(source) {
        return format!("{table} with fixed rates");
    }
    format!("{table} with rates by {}", source.time.as_deref().unwrap_or("today"))
}

/// All that the measures need.
pub fn views(measures: &Measures) -> Vec<View> {
    let Some(rates) = &measures.rates else { return Vec::new() };
    let mut views = vec![View { name: RATES_VIEW.into(), sql: rates.sql.clone(), ..View::default() }];
    let parts = measures.all().iter().flat_map(|measure| measure.formula.parts());
    let parts = parts.flat_map(|part| [part].into_iter().chain(&part.over_rows));
    for source in parts.filter(|part| part.reads_rates()).map(|part| &part.source) {
        let Some(column) = source.currency_column() else { continue };
        crate::quality::add_new(&mut views, source.tables.iter().map(|(_, table)| rates.view(source, table, column)));
    }
    views
}
