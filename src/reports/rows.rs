//! Single rows: those of a tile, and those behind a figure. Pure.
//!
//! Invariant: rows that tie never change places between two answers. An amount is in whole units of its row's own currency.
//! One that may be in another is a plain number, as it is stored.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::metric::WINDOW_START;
use holdfast_model::schema::is_hidden_field;
use holdfast_query::measures::branch::QueryTimes;
use holdfast_query::measures::counted_rows::RowsBehind;
use holdfast_query::measures::source::{ColumnKind, MeasureSource, SourceCurrency, place_of};
use holdfast_query::quality::add_new;
use holdfast_query::sql::builder::{self, SqlExpr, SqlFrom, SqlOrder, SqlSelect, column};
use holdfast_query::text::rfc3339_ms;

use crate::comparison::{column_name, numbered};
use crate::document::{ShownColumn, ShownRow};
use crate::names::{Unnamed, column_label};
use crate::ordering::{OrderTerm, OrderedBy};
use crate::period::AFTER;
use crate::request::RequestScope;
use crate::values::text_of;

/// Its queries have the columns, then the currency. One row more than asked for tells that there are more.
pub struct RowList<'a> {
    pub source: &'a MeasureSource,
    pub columns: &'a [String],
    /// That of their measure, if it has one for all rows.
    pub currency: Option<&'a str>,
    pub offset: usize,
    pub limit: usize,
    pub catalog: &'a Catalog,
}

/// The time and the amounts come first, for narrow screens. `has_one_key`: the owner would be the same in all rows.
pub fn all_columns(source: &MeasureSource, has_one_key: bool) -> Vec<String> {
    let names = source.schema.fields().iter().map(|field| field.name());
    let is_shown = |name: &String| !(is_hidden_field(name) || has_one_key && source.owner.as_ref() == Some(name));
    let mut shown: Vec<_> = names.zip(&source.columns).filter(|(name, _)| is_shown(name)).collect();
    shown.sort_by_key(|(name, kind)| (source.time.as_ref() != Some(name), !kind.is_money()));
    shown.into_iter().map(|(name, _)| name.clone()).collect()
}

impl RowList<'_> {
    fn kind_of(&self, name: &str) -> ColumnKind {
        let source = self.source;
        let Some(place) = place_of(name, &source.schema) else { return ColumnKind::Plain };
        let may_be_converted = self.currency.is_some() || source.may_be_converted(place);
        if may_be_converted && source.currency != SourceCurrency::None {
            ColumnKind::Plain
        } else {
            source.columns[place]
        }
    }

    fn selected(&self) -> Vec<SqlExpr> {
        let source = self.source;
        let shown = |name: &str| {
            let is_minor = self.kind_of(name) == ColumnKind::MinorAmount;
            let unit = is_minor.then(|| source.minor_unit(self.currency, self.catalog).ok()).flatten();
            unit.map_or_else(|| column(name), |unit| column(name).times(unit))
        };
        self.columns.iter().map(String::as_str).chain(source.currency_column()).map(shown).collect()
    }

    /// Those of the scope's span. Without an order, the latest come first.
    pub fn of_span(&self, scope: &RequestScope, order: Option<OrderTerm>) -> SqlSelect {
        let selected = self.selected();
        let chosen = order.and_then(|OrderTerm { key, descending }| {
            let OrderedBy::Column(place) = key else { return None };
            let own = selected[place].clone();
            Some(SqlOrder { nulls_first: Some(false), ..if descending { own.descending() } else { own.ascending() } })
        });
        let latest = self.source.time.iter().map(|time| column(time).descending());
        let order: Vec<_> =
            chosen.into_iter().chain(latest).chain(selected.iter().cloned().map(SqlExpr::ascending)).collect();
        let days = &scope.period.spans[AFTER];
        let within = scope.period.times_of(days.clone()).within(self.source, days.clone());
        numbered(selected, SqlFrom::named(self.source.read_as()))
            .filter(within.into_iter().chain(scope.conditions()))
            .order_by(order)
            .slice(self.offset, self.limit + 1)
    }

    /// Those that count for these times of the scope's span, the latest first.
    pub fn counted(&self, counted: &RowsBehind, scope: &RequestScope, times: Range<i64>) -> SqlSelect {
        let period = &scope.period;
        let moments = Some(Vec::from_iter(period.moment(AFTER, times.clone())));
        let query_times = QueryTimes { moments, ..period.times_of(period.spans[AFTER].clone()) };
        let named: Vec<_> = self.selected().into_iter().enumerate().map(|(at, it)| (column_name(at), it)).collect();
        let shown: Vec<_> = named.iter().map(|(name, _)| column(name)).collect();
        let mut filtered = Vec::new();
        add_new(&mut filtered, scope.filtered_columns().map(|name| (name.to_owned(), column(name))));
        let instant = |at_us: i64| builder::text(&rfc3339_ms(at_us / 1_000));
        let time = || column(WINDOW_START);
        let within = time().at_least(instant(times.start)).and(time().below(instant(times.end)));
        let within = (!counted.are_of_level()).then_some(within);
        let order: Vec<_> =
            [time().descending()].into_iter().chain(shown.iter().cloned().map(SqlExpr::ascending)).collect();
        numbered(shown, counted.table(named.into_iter().chain(filtered), &query_times))
            .filter(within.into_iter().chain([RowsBehind::condition()]).chain(scope.conditions()))
            .order_by(order)
            .slice(self.offset, self.limit + 1)
    }

    pub fn shown_columns(&self, rows: &RecordBatch, language: &str) -> Vec<ShownColumn> {
        let shown = |(place, name): (usize, &String)| {
            let dimension = self.catalog.presentation().dimension(name);
            let has_names = dimension.is_some_and(|it| it.names.is_some() || !it.values.is_empty());
            let is_id = name == "id" || name.ends_with("_id") || self.source.owner.as_ref() == Some(name);
            let format = match rows.column(place).data_type() {
                _ if has_names || is_id => "text",
                DataType::Timestamp(..) => "time",
                DataType::Date32 => "day",
                DataType::Utf8 | DataType::Boolean => "text",
                _ if self.kind_of(name).is_money() => "money",
                _ => "number",
            };
            ShownColumn { name: name.clone(), label: column_label(name, self.catalog, language), format: Some(format) }
        };
        self.columns.iter().enumerate().map(shown).collect()
    }

    pub fn shown_rows(&self, rows: &RecordBatch) -> Vec<ShownRow> {
        let fixed = self.currency.or(self.catalog.money().currency.as_deref());
        let fixed = fixed.filter(|_| self.source.currency == SourceCurrency::None).map(str::to_owned);
        let currencies = rows.columns().get(self.columns.len());
        let row = |row: usize| ShownRow {
            cells: (0..self.columns.len()).map(|place| text_of(rows.column(place), row)).collect(),
            currency: currencies.map_or_else(|| fixed.clone(), |column| text_of(column, row)),
        };
        (0..rows.num_rows().min(self.limit)).map(row).collect()
    }
}

pub fn unnamed<'a>(rows: &'a mut [ShownRow], columns: &'a [ShownColumn]) -> Vec<Unnamed<'a>> {
    let cells = rows.iter_mut().flat_map(|row| row.cells.iter_mut().zip(columns));
    cells.filter_map(|(label, column)| Some(Unnamed { column: &column.name, value: label.clone()?, label })).collect()
}
