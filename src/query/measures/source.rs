//! Where a measure's rows come from: a metric, the rows that a metric counts, a view or a table. Pure.
//!
//! Invariant: a source offers only windows that are not longer than those asked for, and that fit into them.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::Expr;
use holdfast_model::metric::{Function, Metric, WINDOW_START};
use holdfast_model::schema::Table;
use holdfast_model::suggestions::advice;
use holdfast_model::view::View;
use holdfast_model::window::WindowKind;
use sqlparser::ast;

use super::ambiguity::Ambiguity;
use super::column_kinds::{
    ColumnRisks, SourceFactors, derived_kinds, guessed_kinds, kind_in, may_be_rate, risks_in, risks_of_view,
};
use super::metric_texts;
use super::own_rates::{OwnConversion, operands};
use super::stored_money::StoredMoney;
use super::value_rows::{ValueRole, ValueRows};
use super::view_times::{has_cluster_time, is_zone_free};
use crate::relational::view_plan;
use crate::sql::amounts::MINOR_UNIT;
use crate::sql::builder::{SqlExpr, call, column, text};
use crate::sql::plan_cache::PLANNER_STACK_BYTES;

#[derive(Debug, Clone)]
pub struct MeasureSource {
    /// For errors.
    pub name: String,
    /// What SQL names in `from`, and the length of its windows; the shortest first. Rows with a timestamp count as minutes.
    pub tables: Vec<(WindowKind, String)>,
    pub schema: SchemaRef,
    /// For each column of `schema`.
    pub columns: Vec<ColumnKind>,
    risks: Vec<ColumnRisks>,
    /// The same as 0.3.0 guessed it, by the types of what a view computes. `None`: there is no difference.
    guessed_columns: Option<Vec<ColumnKind>>,
    /// `None`: its rows are only the present state.
    pub time: Option<String>,
    /// Only rows for which this is true belong to it.
    pub filter: Option<SqlExpr>,
    pub dimensions: Vec<Dimension>,
    pub owner: Option<String>,
    pub currency: SourceCurrency,
    /// It is a metric or a metric view.
    pub is_metric: bool,
    /// It is this metric, and no view of it.
    pub metric: Option<Metric>,
    /// It is the rows of the metric that has this table.
    pub rows_of: Option<String>,
    /// The column that says how many rows each of a metric's stands for.
    pub row_count: Option<String>,
    pub clocks: SourceClocks,
    /// A maintained view has computed its time by the cluster's calendar, so not even its hours are instants.
    has_cluster_time: bool,
}

/// Whose days a source's time gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceClocks {
    /// Each row's own, by `zone_by`.
    Own,
    /// Anyone's: it is a table's timestamp.
    Instants,
    /// Likewise, but its rows are those of a metric with `zone_by`. So they need their merchant's zone.
    InstantsOfOwn,
    /// It is a table's date, which has no zone, or there is none.
    Dates,
    /// A metric or a view has cut it by the cluster's.
    Cluster,
}

impl PartialEq for MeasureSource {
    fn eq(&self, other: &Self) -> bool {
        (&self.tables, &self.time, &self.rows_of) == (&other.tables, &other.time, &other.rows_of)
    }
}

/// A column to group by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dimension {
    pub name: String,
    pub data_type: DataType,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ColumnKind {
    #[default]
    Plain,
    /// `[money] amounts` names it, or what it comes from.
    Amount,
    /// Likewise, by `[money] minor_units`.
    MinorAmount,
    /// A view has computed it from amounts. It may be no money, or converted already.
    UnclearAmount,
    /// A decimal that nothing is known of.
    LikelyAmount,
    /// A metric's distinct count or average, or an aggregate of which it is unclear whether it is money.
    Unsummable,
}

impl ColumnKind {
    pub fn is_money(self) -> bool {
        !matches!(self, Self::Plain | Self::Unsummable)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceCurrency {
    /// No table behind it has one.
    None,
    Column(String),
    /// A table behind it has one, and it has not.
    Lost,
}

impl MeasureSource {
    /// `time`: for a view with several.
    pub fn named(name: &str, time: Option<&str>, catalog: &Catalog) -> Result<Self, String> {
        let of_kind = |kind: &str| name.strip_prefix(kind).unwrap_or(name);
        let metric = catalog.metrics().iter().find(|metric| metric.name.eq_ignore_ascii_case(of_kind("metric.")));
        match (metric, catalog.view(name), catalog.table(of_kind("table."))) {
            (None, Some(view), _) => Self::of_view(view, time, catalog),
            (Some(_), ..) | (.., Some(_)) if time.is_some() => {
                Err(format!("'{name}' has its own time; leave out `time`"))
            }
            (Some(metric), ..) => Ok(Self::of_metric(metric, catalog)),
            (.., Some(table)) => Self::of_table(table, catalog),
            _ => {
                let metrics = catalog.metrics().iter().map(|it| &*it.name);
                let known = metrics.chain(catalog.views().iter().map(|it| &*it.name));
                let known = known.chain(catalog.tables().iter().map(|it| &*it.present_name));
                Err(format!("there is no metric, view or table '{name}'{}", advice(name, known)))
            }
        }
    }

    pub fn of_metric(metric: &Metric, catalog: &Catalog) -> Self {
        let own: Vec<_> = catalog.metric_tables().iter().filter(|table| table.metric.name == metric.name).collect();
        let (schema, rows) = (own[0].schema.clone(), &metric.table);
        let stored = StoredMoney::new(rows, catalog);
        let currency = match catalog.money().currency_column(rows) {
            Some(column) if metric.group.contains(&column) => SourceCurrency::Column(rows.columns[column].name.clone()),
            Some(_) => SourceCurrency::Lost,
            None if stored.has_lost_currency => SourceCurrency::Lost,
            None => SourceCurrency::None,
        };
        Self {
            name: metric.name.to_string(),
            tables: own.iter().map(|table| (table.window, table.name.to_string())).collect(),
            columns: (0..schema.fields().len()).map(|place| kind_in(own[0], place, &stored)).collect(),
            risks: risks_in(own[0], &stored),
            guessed_columns: None,
            time: Some(WINDOW_START.into()),
            filter: None,
            dimensions: schema.fields()[1..=metric.group.len()].iter().map(|field| Dimension::of(field)).collect(),
            owner: owner_of(rows),
            currency,
            is_metric: true,
            metric: Some(metric.clone()),
            rows_of: None,
            row_count: metric
                .aggregates
                .iter()
                .find(|it| it.argument.is_none() && it.filter.is_none())
                .map(|it| it.name.to_string()),
            clocks: if metric.zone_by.is_some() { SourceClocks::Own } else { SourceClocks::Cluster },
            has_cluster_time: has_cluster_time(rows, catalog),
            schema,
        }
    }

    /// For what the metric's own rows cannot tell. It offers no more groups than the metric does, beside the currency.
    pub fn of_rows_of(metric: &Metric, catalog: &Catalog) -> Result<Self, String> {
        let own = Self::of_metric(metric, catalog);
        let mut rows = Self::of_table(&metric.table, catalog)?;
        if metric.zone_by.is_some() && rows.clocks == SourceClocks::Instants {
            rows.clocks = SourceClocks::InstantsOfOwn;
        }
        let is_currency = |it: &Dimension| rows.currency == SourceCurrency::Column(it.name.clone());
        let dimensions = rows.dimensions.iter().filter(|it| own.dimensions.contains(it) || is_currency(it));
        rows.dimensions = dimensions.cloned().collect();
        let rows_of = Some(own.read_as().to_owned());
        Ok(Self { name: own.name, filter: metric_texts::condition(metric, catalog)?, rows_of, ..rows })
    }

    pub fn of_table(table: &Table, catalog: &Catalog) -> Result<Self, String> {
        let name = table.present_name.to_string();
        let rows = catalog.row_table(&name).ok_or_else(|| format!("the rows of '{name}' cannot be read"))?;
        let stored = StoredMoney::new(table, catalog);
        let columns = (0..rows.schema.fields().len()).map(|place| kind_in(rows, place, &stored)).collect();
        let time = table.has_time().then_some(0);
        let source = Self::of_relation(&name, rows.schema.clone(), columns, time, owner_of(table), catalog);
        let has_cluster_time = has_cluster_time(table, catalog);
        let clocks = if has_cluster_time { SourceClocks::Cluster } else { source.clocks };
        let currency = if stored.has_lost_currency { SourceCurrency::Lost } else { source.currency.clone() };
        Ok(Self { risks: risks_in(rows, &stored), currency, clocks, has_cluster_time, ..source })
    }

    fn of_view(view: &View, time: Option<&str>, catalog: &Catalog) -> Result<Self, String> {
        let plan = stacker::grow(PLANNER_STACK_BYTES, || view_plan(view, catalog)).map_err(|it| it.to_string())?;
        let (schema, name) = (plan.schema(), &view.name);
        let origins: Vec<_> = plan.result.columns.iter().map(|column| &plan.facts.columns[*column].origin).collect();
        let is_window = |place: &usize| origins[*place].as_ref().is_some_and(|it| it.1 == 0 && !it.0.is_of_rows());
        let is_time =
            |place: &usize| matches!(schema.field(*place).data_type(), DataType::Timestamp(..) | DataType::Date32);
        let times: Vec<_> = (0..origins.len()).filter(is_time).filter(|it| !view.metric || is_window(it)).collect();
        let names = || times.iter().map(|place| schema.field(*place).name().as_str());
        let time = match (time, times.as_slice()) {
            (None, [] | [_]) => times.first().copied(),
            (None, _) => {
                return Err(format!("say by `time` which column of '{name}' has the day{}", advice("", names())));
            }
            (Some(time), _) => match names().position(|it| it.eq_ignore_ascii_case(time)) {
                Some(at) => Some(times[at]),
                None => return Err(format!("`time` must be a time of the view '{name}'{}", advice("", names()))),
            },
        };
        let mut guessed = guessed_kinds(&plan, catalog);
        let columns = stacker::grow(PLANNER_STACK_BYTES, || derived_kinds(&plan, &guessed, catalog));
        let mut source = Self::of_relation(name, schema.clone(), columns, time, view.owner.clone(), catalog);
        source.risks = stacker::grow(PLANNER_STACK_BYTES, || risks_of_view(&plan, &source.columns, catalog));
        // 0.3.0 had no minor units, so no definition needs a guess in their place.
        for place in (0..guessed.len()).filter(|place| source.columns[*place] == ColumnKind::MinorAmount) {
            guessed[place] = ColumnKind::MinorAmount;
        }
        source.guessed_columns = Some(guessed).filter(|guessed| *guessed != source.columns);
        if time.is_some_and(|time| !is_zone_free(&plan, time, catalog)) {
            source.clocks = SourceClocks::Cluster;
        }
        for table in plan.scans().map(|scan| &scan.table) {
            let rows = &table.metric.table;
            let has_currencies =
                catalog.money().currency_column(rows).is_some() || StoredMoney::new(rows, catalog).has_lost_currency;
            if source.currency == SourceCurrency::None && has_currencies {
                source.currency = SourceCurrency::Lost;
            }
            source.tables[0].0 = source.tables[0].0.max(table.window);
            source.has_cluster_time |= !table.is_of_rows() && has_cluster_time(rows, catalog);
            if table.metric.zone_by.is_some() {
                source.clocks = SourceClocks::Own;
            }
        }
        Ok(Self { is_metric: view.metric, ..source })
    }

    fn of_relation(
        name: &str,
        schema: SchemaRef,
        columns: Vec<ColumnKind>,
        time: Option<usize>,
        owner: Option<String>,
        catalog: &Catalog,
    ) -> Self {
        let is_by_day = time.is_some_and(|time| *schema.field(time).data_type() == DataType::Date32);
        let window = if is_by_day { WindowKind::Day } else { WindowKind::Minute };
        let time = time.map(|time| schema.field(time).name().clone());
        let is_dimension = |field: &&Arc<Field>| can_group_by(field, time.as_deref());
        let currency = catalog.money().currency_field(&schema).map(|place| schema.field(place).name().clone());
        Self {
            name: name.to_owned(),
            tables: vec![(window, name.to_owned())],
            risks: vec![ColumnRisks::default(); columns.len()],
            columns,
            guessed_columns: None,
            filter: None,
            dimensions: schema.fields().iter().filter(is_dimension).map(|field| Dimension::of(field)).collect(),
            owner,
            currency: currency.map_or(SourceCurrency::None, SourceCurrency::Column),
            is_metric: false,
            metric: None,
            rows_of: None,
            row_count: None,
            clocks: if is_by_day || time.is_none() { SourceClocks::Dates } else { SourceClocks::Instants },
            has_cluster_time: false,
            time,
            schema,
        }
    }

    /// As 0.3.0 saw it. `None`: that is the same.
    pub fn as_guessed(&self) -> Option<Self> {
        Some(Self { columns: self.guessed_columns.clone()?, ..self.clone() })
    }

    /// Likewise, but what only its type made money is unclear.
    pub fn with_guesses_in_doubt(self) -> Self {
        let Some(guessed) = &self.guessed_columns else { return self };
        let kind = |(derived, guessed): (&ColumnKind, &ColumnKind)| match guessed {
            ColumnKind::LikelyAmount if matches!(derived, ColumnKind::Plain | ColumnKind::UnclearAmount) => {
                ColumnKind::UnclearAmount
            }
            _ => *guessed,
        };
        Self { columns: self.columns.iter().zip(guessed).map(kind).collect(), ..self }
    }

    /// Why the amounts in these columns may be misread. `is_by_row`: they are taken to be in their row's currency.
    pub(super) fn misread_amounts(&self, columns: &[usize], is_by_row: bool) -> Option<Ambiguity> {
        let name = |column: &usize| self.schema.field(*column).name().clone();
        let is_foreign =
            |it: &&usize| is_by_row && self.columns[**it].is_money() && self.risks[**it].has_foreign_currency;
        let has_other_unit = |it: &&usize| self.risks[**it].has_other_unit_than(self.columns[**it]);
        let units = columns.iter().find(has_other_unit).map(name).map(Ambiguity::Units);
        units.or_else(|| columns.iter().find(is_foreign).map(name).map(Ambiguity::Currency))
    }

    fn factors(&self) -> SourceFactors<'_> {
        let currency = self.currency_column().and_then(|name| place_of(name, &self.schema));
        SourceFactors { schema: &self.schema, currency, risks: &self.risks }
    }

    pub(super) fn conversion_of(&self, amount: &ast::Expr) -> OwnConversion {
        OwnConversion::of(amount, &self.factors())
    }

    pub(super) fn may_be_rate(&self, value: &ast::Expr, catalog: &Catalog) -> bool {
        operands(value, &self.factors()).into_iter().any(|column| may_be_rate(self.schema.field(column), catalog))
    }

    /// May a column be in another currency than its row's?
    pub fn may_be_converted(&self, place: usize) -> bool {
        self.columns[place] == ColumnKind::UnclearAmount || self.risks[place].conversion.may_be_converted
    }

    /// Is it taken for no money, as 0.3.0 did, although it has amounts of any currencies?
    pub(super) fn has_lost_currency(&self, place: usize) -> bool {
        self.risks[place].has_lost_currency && self.columns[place] == ColumnKind::Plain
    }

    /// Is the column with the currency that of all these?
    pub(super) fn shows_currency_of(&self, columns: &[usize]) -> bool {
        self.currency_column().is_some()
            && !columns.iter().any(|it| self.columns[*it].is_money() && self.risks[*it].has_foreign_currency)
    }

    /// Why rows that show these columns beside their currency are never exact, with the way out.
    pub fn misread_rows(&self, columns: &[String], catalog: &Catalog) -> Option<String> {
        let columns: Vec<_> = columns.iter().filter_map(|name| place_of(name, &self.schema)).collect();
        let has_minor_units = columns.iter().any(|it| self.columns[*it] == ColumnKind::MinorAmount);
        let misread = self.misread_amounts(&columns, true).map(|ambiguity| ambiguity.to_string());
        misread.or_else(|| self.minor_unit(None, catalog).err().filter(|_| has_minor_units))
    }

    /// Would a sum of `argument` count one value for several rows?
    pub(super) fn repeats(&self, argument: &ast::Expr, filter: Option<&ast::Expr>) -> bool {
        let column = |name: &str| place_of(name, &self.schema).map(|place| self.risks[place].rows.clone());
        let is_chosen = filter.is_some_and(|filter| ValueRows::over_source(filter, &column).role == ValueRole::Place);
        !is_chosen && ValueRows::over_source(argument, &column).repeats_in_source()
    }

    /// The worth of a minor unit in each row. `fixed`: the currency of all amounts, if the definition names one.
    pub fn minor_unit(&self, fixed: Option<&str>, catalog: &Catalog) -> Result<SqlExpr, String> {
        let is_text = |column| self.schema.field_with_name(column).is_ok_and(|it| *it.data_type() == DataType::Utf8);
        let code = match (&self.currency, fixed) {
            (SourceCurrency::None, _) => text(fixed.or(catalog.money().currency.as_deref()).unwrap_or_default()),
            (_, Some(code)) => {
                return Err(format!(
                    "its minor units may be those of {code}, or of their row's currency. Multiply them by \
                     minor_unit('{code}') or by minor_unit(currency), before any rate"
                ));
            }
            (SourceCurrency::Column(name), None) if is_text(name) => column(name).or_else(text("")),
            _ => return Err(format!("minor units need a column of '{}' with a code such as EUR", self.name)),
        };
        Ok(call(MINOR_UNIT, [code]))
    }

    /// Of a metric or a metric view: is this aggregate the same whatever the length of its windows?
    pub fn tells(&self, function: Function, argument: Option<&Expr>, filter: Option<&Expr>) -> bool {
        // What a view's columns mean is for its author to know.
        let Some(metric) = &self.metric else { return matches!(function, Function::Sum | Function::CountDistinct) };
        let is_of_groups = |expr: &Expr| expr.columns().iter().all(|column| (1..=metric.group.len()).contains(column));
        let own = argument
            .and_then(Expr::as_column)
            .and_then(|it| metric.aggregates.get(it.checked_sub(1 + metric.group.len())?));
        filter.is_none_or(is_of_groups)
            && match (function, own.map(|own| own.function)) {
                (Function::Sum, Some(Function::Sum | Function::Count)) => true,
                (Function::Min | Function::Max, Some(own)) => own == function,
                (Function::Min | Function::Max | Function::CountDistinct, None) => argument.is_some_and(is_of_groups),
                _ => false,
            }
    }

    /// The one with the longest windows that fit into `grain`. `needs_days`: they must not be longer than a day.
    pub fn table_for(&self, grain: WindowKind, needs_days: bool) -> Option<&(WindowKind, String)> {
        let longest = if needs_days { grain.min(WindowKind::Day) } else { grain };
        let fits = |window: WindowKind| window <= longest && (window, grain) != (WindowKind::Week, WindowKind::Month);
        self.tables.iter().rfind(|(window, _)| fits(*window))
    }

    /// A metric without its longer windows, so that the days of any zone with the same hours can be made of it.
    pub fn by_its_hours(&self) -> Option<Self> {
        let tables: Vec<_> = self.tables.iter().filter(|(window, _)| *window <= WindowKind::Hour).cloned().collect();
        (self.is_metric && !self.has_cluster_time && !tables.is_empty()).then(|| Self {
            tables,
            clocks: SourceClocks::Instants,
            ..self.clone()
        })
    }

    /// A dimension, or any other such column of a metric's rows.
    pub fn column(&self, name: &str) -> Option<Dimension> {
        let field = self.schema.field(place_of(name, &self.schema)?);
        let found = Dimension::of(field);
        let is_of_rows = self.rows_of.is_some() && can_group_by(field, self.time.as_deref());
        (is_of_rows || self.dimensions.contains(&found)).then_some(found)
    }

    pub fn is_date(&self, column: &str) -> bool {
        self.schema.field_with_name(column).is_ok_and(|it| *it.data_type() == DataType::Date32)
    }

    /// Whoever may read this table may read all of the source.
    pub fn read_as(&self) -> &str {
        &self.tables[0].1
    }

    pub fn currency_column(&self) -> Option<&str> {
        if let SourceCurrency::Column(name) = &self.currency { Some(name) } else { None }
    }
}

impl Dimension {
    fn of(field: &Field) -> Self {
        Self { name: field.name().clone(), data_type: field.data_type().clone() }
    }
}

pub fn shared_dimensions<'a>(sources: &[&'a Arc<MeasureSource>]) -> Vec<&'a Dimension> {
    let first = sources.first().into_iter().flat_map(|&source| &source.dimensions);
    first.filter(|dimension| sources.iter().all(|source| source.dimensions.contains(dimension))).collect()
}

fn can_group_by(field: &Field, time: Option<&str>) -> bool {
    Some(field.name().as_str()) != time
        && !field.name().eq_ignore_ascii_case(WINDOW_START)
        && !holdfast_model::schema::is_hidden_field(field.name())
        && *field.data_type() != DataType::Float64
}

fn owner_of(table: &Table) -> Option<String> {
    table.has_owner().then(|| table.columns[table.partition_by].name.clone())
}

pub fn place_of(column: &str, schema: &Schema) -> Option<usize> {
    schema
        .index_of(column)
        .ok()
        .or_else(|| schema.fields().iter().position(|it| it.name().eq_ignore_ascii_case(column)))
}
