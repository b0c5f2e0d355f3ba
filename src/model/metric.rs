//! Metrics: aggregates over one table, grouped by columns and time windows.
//!
//! Invariant: a `Metric` that exists can be computed: its expressions are typed, its groups are columns of its table with the
//! partition key first, its names are unique. A changed meaning is another `MetricTableId`.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use serde::{Deserialize, Serialize};
use sqlparser::ast::{self, SelectItem, Spanned};
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

pub use super::aggregate_call::Function;
use super::aggregate_call::{AggregateCall, output_type};
use super::block::{Day, MetricTableId};
use super::expr::{Expr, NameScope, expect_end, parse_whole, parser, type_name};
use super::schema::{ColumnType, KEEP_A_DAY, MAX_COLUMN_PRECISION, Table, is_plain_name};
use super::sql_error::SqlError;
use super::window::WindowKind;

/// Name of the first column of every metric table.
pub const WINDOW_START: &str = "window_start";

/// A `[[metric]]` of `cluster.toml`, before it is checked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetricConfig {
    pub name: String,
    pub table: String,
    #[serde(rename = "where", default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    #[serde(default)]
    pub group_by: Vec<String>,
    pub select: Vec<String>,
    pub windows: Vec<WindowKind>,
    /// So many days before today are kept; `None`: all. It decides what is stored, not what a stored row means.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<u16>,
    /// A column with the IANA name of the zone by whose clocks a row's windows begin, such as each merchant's own. `None`: the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_by: Option<String>,
}

/// One selected aggregate: `count(*) filter (where …) as name`.
#[derive(Debug, Clone)]
pub struct Aggregate {
    pub name: Arc<str>,
    /// The call as SQL, without its name.
    pub sql: String,
    pub function: Function,
    /// `None` for `count(*)`.
    pub argument: Option<Expr>,
    /// Only rows for which it is true take part.
    pub filter: Option<Expr>,
    pub output: DataType,
}

/// A checked metric.
#[derive(Debug, Clone)]
pub struct Metric {
    pub name: Arc<str>,
    pub table: Arc<Table>,
    /// Only rows for which it is true are counted.
    pub filter: Option<Expr>,
    /// As it is configured.
    pub filter_text: Option<String>,
    /// Columns of the table; the partition key is always first.
    pub group: Vec<usize>,
    pub aggregates: Vec<Aggregate>,
    pub windows: Vec<WindowKind>,
    /// No more than its table keeps: it could not be computed again for other days.
    pub keep_days: Option<u16>,
    /// The column with each row's zone.
    pub zone_by: Option<usize>,
}

/// A metric in one of its windows: what queries name, and what is stored.
#[derive(Debug, Clone)]
pub struct MetricTable {
    /// `gmv_hour`.
    pub name: Arc<str>,
    pub id: MetricTableId,
    pub metric: Arc<Metric>,
    pub window: WindowKind,
    /// `window_start`, partition key, other group columns, aggregates.
    pub schema: SchemaRef,
}

impl MetricTable {
    /// The rows of a table themselves, as queries see them.
    pub fn of_rows(table: &Arc<Table>) -> Self {
        let metric = Metric {
            name: table.name.clone(),
            table: table.clone(),
            filter: None,
            filter_text: None,
            group: vec![table.partition_by],
            aggregates: Vec::new(),
            windows: Vec::new(),
            keep_days: table.keep_days,
            zone_by: None,
        };
        let schema = table.schema.project(&table.columns_of_rows()).expect("the columns are the schema's own");
        Self {
            name: table.present_name.clone(),
            id: MetricTableId(table.typed_fingerprint()),
            metric: Arc::new(metric),
            window: WindowKind::Minute,
            schema: Arc::new(schema),
        }
    }

    /// The columns that SQL shows, in the order of `select *`.
    pub fn visible_columns(&self) -> Vec<usize> {
        let table = &self.metric.table;
        let mut visible: Vec<usize> = (usize::from(!table.has_time())..self.schema.fields().len()).collect();
        if self.is_of_rows() && !(table.has_time() && table.has_owner()) {
            // Unlike a metric table it does not begin with time and owner, so the definition's order is the expected one.
            let defined = table.columns_of_rows();
            visible.sort_by_key(|column| defined[*column]);
        }
        visible
    }

    /// The first day that answers have; `None`: all are kept. A week or month of which some days are kept is kept whole.
    pub fn first_kept_day(&self, today: Day) -> Option<Day> {
        Some(self.window.first_day(today.saturating_sub(self.metric.keep_days?.into())))
    }

    /// The first day that is stored. Queries count the days by their own clocks, so it is one more than they ask for.
    pub fn first_stored_day(&self, today: Day) -> Option<Day> {
        Some(self.first_kept_day(today)?.saturating_sub(1))
    }

    /// Does it have a table's rows, not results?
    pub fn is_of_rows(&self) -> bool {
        self.metric.windows.is_empty()
    }
}

/// What is wrong with one key of a metric's definition.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MetricError {
    #[error("{0}")]
    Plain(String),
    #[error("{0}")]
    Sql(#[source] SqlError),
}

impl From<SqlError> for MetricError {
    fn from(error: SqlError) -> Self {
        Self::Sql(error)
    }
}

/// A wrong key (`where`, `select`, …) and what is wrong with it.
pub type FieldError = (&'static str, MetricError);

fn plain(field: &'static str, reason: impl Into<String>) -> FieldError {
    (field, MetricError::Plain(reason.into()))
}

impl Metric {
    pub fn new(config: &MetricConfig, table: &Arc<Table>) -> Result<Self, FieldError> {
        if !is_plain_name(&config.name) {
            return Err(plain("name", "a name is letters, digits and underscores, not starting with a digit"));
        }
        if !table.has_time() {
            let name = &table.present_name;
            let reason =
                format!("table '{name}' has no `time`, so it has no windows; query its rows, or define a [[view]]");
            return Err(plain("table", reason));
        }
        let filter = config.filter.as_deref().map(|text| parse_filter(text, &table.schema)).transpose();
        let filter = filter.map_err(|error| ("where", error.into()))?;
        let group = parse_group(&config.group_by, table).map_err(|reason| plain("group_by", reason))?;
        let mut aggregates = Vec::with_capacity(config.select.len());
        for text in &config.select {
            let aggregate = Aggregate::parse(text, table).map_err(|error| ("select", error.into()))?;
            let taken = |name: &str| name.eq_ignore_ascii_case(&aggregate.name);
            if taken(WINDOW_START)
                || group.iter().any(|column| taken(&table.columns[*column].name))
                || aggregates.iter().any(|other: &Aggregate| taken(&other.name))
            {
                return Err(plain("select", format!("the name '{}' is there twice", aggregate.name)));
            }
            aggregates.push(aggregate);
        }
        if aggregates.is_empty() {
            return Err(plain("select", "at least one aggregate is needed"));
        }
        let mut windows = config.windows.clone();
        windows.sort_unstable();
        windows.dedup();
        if windows.is_empty() || windows.len() < config.windows.len() {
            return Err(plain("windows", "one or more of minute, hour, day, week, month are needed, each once"));
        }
        if config.keep_days == Some(0) {
            return Err(plain("keep_days", KEEP_A_DAY));
        }
        let zone = |name: &String| match table.column(name) {
            Some(column) if table.columns[column].kind == ColumnType::Text => Ok(column),
            Some(_) => Err(plain("zone_by", format!("'{name}' must be text: names such as Europe/Berlin"))),
            None => Err(plain("zone_by", format!("table '{}' has no column '{name}'", table.name))),
        };
        let zone_by = config.zone_by.as_ref().map(zone).transpose()?;
        let (name, keep_days) =
            (config.name.as_str().into(), config.keep_days.into_iter().chain(table.keep_days).min());
        Self {
            name,
            table: table.clone(),
            filter,
            filter_text: config.filter.clone(),
            group,
            aggregates,
            windows,
            keep_days,
            zone_by,
        }
        .without_arrays()
    }

    /// As in queries, their stored text must not show.
    fn without_arrays(self) -> Result<Self, FieldError> {
        let selected = self.aggregates.iter().flat_map(|it| it.argument.iter().chain(&it.filter));
        let read = selected.chain(&self.filter).flat_map(Expr::columns).chain(self.zone_by);
        let array = read.chain(self.group.iter().copied()).find(|column| self.table.has_items_in(*column));
        let Some(name) = array.map(|column| &self.table.columns[column].name) else { return Ok(self) };
        Err(plain("table", format!("'{name}' is an array; define the metric over the table of its items")))
    }

    /// The metric's tables, one for each of its windows, in a time zone.
    pub fn tables(self: &Arc<Self>, config: &MetricConfig, zone: &str) -> Vec<MetricTable> {
        let schema = Arc::new(self.schema());
        let table = |window: &WindowKind| MetricTable {
            name: format!("{}_{window}", self.name).into(),
            id: self.id(config, *window, zone),
            metric: self.clone(),
            window: *window,
            schema: schema.clone(),
        };
        self.windows.iter().map(table).collect()
    }

    fn schema(&self) -> Schema {
        let mut fields = vec![Field::new(WINDOW_START, DataType::Timestamp(TimeUnit::Microsecond, None), false)];
        fields.extend(self.group.iter().map(|column| self.table.schema.field(*column).clone()));
        fields.extend(self.aggregates.iter().map(|aggregate| {
            let never_null = matches!(aggregate.function, Function::Count | Function::CountDistinct);
            Field::new(aggregate.name.as_ref(), aggregate.output.clone(), !never_null)
        }));
        Schema::new(fields)
    }

    /// The columns that its definition names.
    fn columns(&self) -> impl Iterator<Item = usize> {
        let of_aggregates = self.aggregates.iter().flat_map(|it| it.argument.iter().chain(&it.filter));
        let of_expressions = self.filter.iter().chain(of_aggregates).flat_map(Expr::columns);
        self.group.iter().copied().chain(self.zone_by).chain(of_expressions)
    }

    /// A hash of everything that decides the meaning of a stored row, each part with its length.
    fn id(&self, config: &MetricConfig, window: WindowKind, zone: &str) -> MetricTableId {
        let table = &self.table;
        let mut hasher = Xxh3::new();
        let mut add = |part: &str| {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part.as_bytes());
        };
        for part in [&config.name, &*table.name, table.columns[table.time].first_name(), window.as_str(), zone] {
            add(part);
        }
        add(config.filter.as_deref().unwrap_or(""));
        for list in
            [&self.group.iter().map(|c| table.columns[*c].name.clone()).collect(), &config.select] as [&Vec<String>; 2]
        {
            add(&list.len().to_string());
            list.iter().for_each(|part| add(part));
        }
        // Behind the others, where metrics without it have nothing.
        config.zone_by.iter().for_each(|column| add(column));
        // With renamed columns, the same text may mean other ones.
        self.columns().filter_map(|column| table.columns[column].was.as_ref()).for_each(|first| add(first));
        // A sum of the column itself has the same type however wide that is. Other results may not.
        let is_plain_sum = |it: &Aggregate, of: &Expr| {
            !matches!(it.function, Function::Min | Function::Max)
                && of.columns().into_iter().all(|column| table.columns[column].kind.arrow() == *of.data_type())
        };
        let typed = self.aggregates.iter().flat_map(|it| it.argument.iter().filter(|of| !is_plain_sum(it, of)));
        let typed =
            self.group.iter().copied().chain(typed.flat_map(Expr::columns)).map(|column| &table.columns[column]);
        typed.filter(|column| column.first_type.is_some()).for_each(|column| add(&column.kind.to_string()));
        hasher.update(&table.first_fingerprint().to_le_bytes());
        MetricTableId(hasher.digest())
    }
}

pub(super) fn parse_filter(text: &str, schema: &Schema) -> Result<Expr, SqlError> {
    compile_filter(&parse_whole(text)?, schema, text)
}

fn compile_filter(ast: &ast::Expr, schema: &Schema, text: &str) -> Result<Expr, SqlError> {
    let filter = Expr::compile(ast, &NameScope::of_definition(schema, text))?;
    match filter.data_type() {
        DataType::Boolean => Ok(filter),
        other => Err(SqlError::at(text, ast.span(), format!("a condition is bool, this is {}", type_name(other)))),
    }
}

/// The group columns of a definition, the partition key first.
fn parse_group(names: &[String], table: &Table) -> Result<Vec<usize>, String> {
    let mut group = vec![table.partition_by];
    for (at, name) in names.iter().enumerate() {
        if names[..at].contains(name) {
            return Err(format!("'{name}' is there twice"));
        }
        let column = table.column(name).ok_or_else(|| format!("table '{}' has no column '{name}'", table.name))?;
        if name == WINDOW_START {
            return Err(format!("'{WINDOW_START}' names the window in metric tables; a group cannot have that name"));
        }
        if *table.schema.field(column).data_type() == DataType::Float64 {
            return Err(format!("'{name}' is double, which has too many near-equal values to group by"));
        }
        if column != table.partition_by {
            group.push(column);
        }
    }
    Ok(group)
}

impl Aggregate {
    /// Reads `sum(amount) as gmv`.
    pub fn parse(text: &str, table: &Table) -> Result<Self, SqlError> {
        let mut parser = parser(text)?;
        let item = parser.parse_select_item().map_err(|error| SqlError::from_parser(text, error))?;
        expect_end(&parser, text)?;
        let (ast, alias) = match item {
            SelectItem::ExprWithAlias { expr, alias } => (expr, alias),
            SelectItem::UnnamedExpr(_) => {
                return Err(SqlError::at_end(text, "a name is needed: write 'as' and the name of the result"));
            }
            other => return Err(SqlError::at(text, other.span(), "an aggregate like count(*) as orders is needed")),
        };
        if !is_plain_name(&alias.value) || alias.value.starts_with('_') {
            let message = "a name is letters, digits and underscores, starting with a letter";
            return Err(SqlError::at(text, alias.span, message));
        }
        let ast::Expr::Function(call) = &ast else {
            return Err(SqlError::at(text, ast.span(), NOT_AN_AGGREGATE));
        };
        let Some(call) = AggregateCall::recognise(call, text)? else {
            return Err(SqlError::at(text, ast.span(), NOT_AN_AGGREGATE));
        };
        let filter = call.filter.as_ref().map(|filter| compile_filter(filter, &table.schema, text)).transpose()?;
        let argument = call
            .argument
            .as_ref()
            .map(|argument| Expr::compile(argument, &NameScope::of_definition(&table.schema, text)))
            .transpose()?;
        let argument_type = argument.as_ref().map_or(&DataType::Int64, Expr::data_type);
        let place = call.argument.as_ref().map_or_else(|| ast.span(), Spanned::span);
        let output = output_type(call.function, argument_type).map_err(|reason| SqlError::at(text, place, reason))?;
        let argument = match (call.function, &call.argument, argument_type) {
            (Function::Sum | Function::Avg, Some(ast), DataType::Decimal128(precision, scale))
                if *precision > MAX_COLUMN_PRECISION =>
            {
                Some(summand(ast, *scale, &NameScope::of_definition(&table.schema, text))?)
            }
            _ => argument,
        };
        Ok(Self { name: alias.value.into(), sql: ast.to_string(), function: call.function, argument, filter, output })
    }
}

/// Compiles an argument whose type has more digits than a column, such as `quantity * price`. A sum has room for many rows only if each has
/// no more, so a value that needs more is an error in its row. No digit is cut.
fn summand(ast: &ast::Expr, scale: i8, scope: &NameScope<'_>) -> Result<Expr, SqlError> {
    /// With fewer before the point, everyday amounts would be such errors.
    const WHOLE_DIGITS: i8 = 10;
    if scale > MAX_COLUMN_PRECISION as i8 - WHOLE_DIGITS {
        let message = format!(
            "this has {scale} digits after the point; a sum has room for many rows only up to {MAX_COLUMN_PRECISION} digits: \
             cast it, like cast(… as decimal({MAX_COLUMN_PRECISION},10))"
        );
        return Err(SqlError::at(scope.text, ast.span(), message));
    }
    Expr::compile_to(ast, scope, &DataType::Decimal128(MAX_COLUMN_PRECISION, scale))
}

const NOT_AN_AGGREGATE: &str = "a metric selects aggregates: count, sum, avg, min, max or count(distinct …)";

#[cfg(test)]
#[path = "metric_tests.rs"]
mod tests;
