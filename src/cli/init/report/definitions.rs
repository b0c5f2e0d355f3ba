//! Writes the definitions that give a report: its tables, a maintained view, and a metric over that. Pure.
//!
//! A report over one table gets a view, too. Only a view says so if a sale has no time, and any `not null` can be dropped later.
//!
//! Invariant: a table has its key, and the columns that the report cannot do without. The planner decides which those are.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use holdfast_capture::source_settings::SourceKind;
use holdfast_model::schema::ColumnType;
use sqlparser::ast::{
    BinaryOperator, CaseWhen, Expr, GroupByExpr, Ident, Query, SelectItem, Visit, Visitor,
    helpers::attached_token::AttachedToken,
};

use super::dialect::query_text;
use super::formula::KeptAggregate;
use super::kinds::ValueKind;
use super::shape::{ReportShape, RowsForm, place_name, within_day};
use super::syntax::{as_column, bare, first_select, number};
use super::{ReadTable, dialect_of};
use crate::init::collation::CollatedColumn;
use crate::init::dashboard::{Wording, label, merchant_wording, overview};
use crate::init::names::{plain_name, sql_name, unique};
use crate::init::survey::SurveyedColumn;
use crate::init::text::{comment, list, setting, string};
use crate::init::unconfirmed::UnconfirmedMark;

/// The owner of all rows in a shop without sellers.
const ONE_SHOP: &str = "shop";
/// The view's column for what is added up.
const AMOUNT: &str = "amount";

#[derive(Clone)]
pub struct ReportInput<'a> {
    pub read: &'a ReadTable,
    pub name: String,
    pub columns: Vec<&'a SurveyedColumn>,
    key: Vec<&'a str>,
    owner: Option<&'a str>,
    /// Its table, and the column that names its row.
    parent: Option<(String, &'a str)>,
}

/// What the metric is made of. Each is SQL over the view's rows.
#[derive(Clone)]
struct MetricRows {
    owner: String,
    has_hours: bool,
    /// For each aggregate.
    calls: Vec<String>,
    /// The columns that are money.
    amounts: Vec<String>,
}

#[derive(Clone)]
pub struct ReportDefinitions<'a> {
    shape: &'a ReportShape<'a>,
    pub tables: Vec<ReportInput<'a>>,
    /// Of the metric, and of the view.
    pub name: String,
    /// Its `[[view]]`.
    view: String,
    aggregates: Vec<&'a KeptAggregate>,
    rows: MetricRows,
}

#[derive(Default)]
struct NameSearch {
    /// In lower case.
    names: BTreeSet<String>,
}

impl Visitor for NameSearch {
    type Break = ();

    fn pre_visit_ident(&mut self, name: &Ident) -> ControlFlow<()> {
        self.names.insert(name.value.to_lowercase());
        ControlFlow::Continue(())
    }
}

/// With its filter within.
fn argument_of(aggregate: &KeptAggregate) -> Option<Expr> {
    let Some(condition) = aggregate.filter.clone() else { return aggregate.argument.clone() };
    let conditions = vec![CaseWhen { condition, result: aggregate.argument.clone().unwrap_or_else(|| number("1")) }];
    let [case_token, end_token] = [AttachedToken::empty(), AttachedToken::empty()];
    Some(Expr::Case { case_token, end_token, operand: None, conditions, else_result: None })
}

fn call_text(aggregate: &KeptAggregate, argument: Option<String>) -> String {
    let distinct = if aggregate.is_distinct { "distinct " } else { "" };
    format!("{}({distinct}{})", aggregate.function, argument.unwrap_or_else(|| "*".into()))
}

impl<'a> ReportDefinitions<'a> {
    /// `check`: says why a configuration with these sections would not run.
    pub fn new(shape: &'a ReportShape<'a>, check: impl Fn(&Self) -> Result<(), String>) -> Result<Self, String> {
        let mut aggregates: Vec<&KeptAggregate> = Vec::new();
        for aggregate in shape.values.iter().flat_map(|value| value.formula.aggregates()) {
            aggregates.extend(Some(aggregate).filter(|it| !aggregates.contains(it)));
        }
        let tables = named_tables(shape)?;
        let name = unique("sales", |name| tables.iter().any(|table| table.name.eq_ignore_ascii_case(name)));
        let (view, rows) = view_of(shape, &name, &aggregates)?;
        let ownerless = Self { shape, tables, name, view, aggregates, rows };
        let better = [ownerless.with_owner().map(Self::with_parents), Some(ownerless.clone().with_parents())];
        let mut found = match better.into_iter().flatten().find(|better| check(better).is_ok()) {
            Some(better) => better,
            None => check(&ownerless).map(|()| ownerless).map_err(|reason| reason + &unreadable(shape))?,
        };
        found.drop_unused_columns(check);
        Ok(found)
    }

    /// Then `delete-key` reaches that table, too.
    fn with_owner(&self) -> Option<Self> {
        let seller = &self.shape.columns[self.shape.seller.value?];
        let found = self.shape.scope.column(&seller.expr).filter(|found| !found.column.may_be_null)?;
        let mut owned = self.clone();
        owned.tables[found.table].owner = Some(&found.column.name);
        (self.shape.scope.names.of(&found.column.name) == seller.name).then_some(owned)
    }

    /// Otherwise each delete of a parent has the child read again.
    fn with_parents(mut self) -> Self {
        for at in 0..self.tables.len() {
            let child = &self.tables[at];
            let link = child.read.cascades_from.iter().find_map(|link| {
                let parent = self
                    .tables
                    .iter()
                    .find(|it| it.read.name == link.table && (it.owner.is_none() || child.owner.is_some()))?;
                Some((parent.name.clone(), child.read.column(&link.column).filter(|column| !column.may_be_null)?))
            });
            let Some((parent, column)) = link else { continue };
            let child = &mut self.tables[at];
            child.parent = Some((parent, &column.name));
            child.columns.extend(Some(column).filter(|it| child.columns.iter().all(|known| known.name != it.name)));
        }
        self
    }

    /// A name may be that of a column in another table, too.
    fn drop_unused_columns(&mut self, check: impl Fn(&Self) -> Result<(), String>) {
        let mut meant = BTreeSet::new();
        let _ = sqlparser::ast::visit_expressions(&self.shape.query, |expr| {
            meant.extend(self.shape.scope.column(expr).map(|found| (found.table, &found.column.name)));
            ControlFlow::<()>::Continue(())
        });
        for table in 0..self.tables.len() {
            for at in (0..self.tables[table].columns.len()).rev() {
                let column = self.tables[table].columns.remove(at);
                if meant.contains(&(table, &column.name)) || check(self).is_err() {
                    self.tables[table].columns.insert(at, column);
                }
            }
        }
    }

    pub fn collated_columns(&self) -> Vec<CollatedColumn> {
        let of_table = |table: &ReportInput<'_>| {
            let is_read =
                |name: &String| table.columns.iter().any(|it| it.name == *name && it.kind == Ok(ColumnType::Text));
            let collated = |(name, collation): &(String, String)| CollatedColumn {
                name: format!("{}.{name}", table.name),
                collation: collation.clone(),
                is_merchant: *name == self.rows.owner,
            };
            table.read.collations.iter().filter(|it| is_read(&it.0)).map(collated).collect::<Vec<_>>()
        };
        self.tables.iter().flat_map(of_table).collect()
    }

    /// What to know of the captured columns.
    pub fn remarks(&self) -> impl Iterator<Item = String> {
        self.tables.iter().flat_map(|table| &table.columns).flat_map(|column| {
            let sensitive = column
                .is_unwanted
                .filter(|it| it.is_sensitive())
                .map(|it| format!("is needed, although {}", it.text()));
            column.remark.clone().into_iter().chain(sensitive).map(|remark| format!("'{}' {remark}", column.name))
        })
    }

    /// All after the `[[source]]`.
    pub fn sections(&self, mark: Option<UnconfirmedMark>) -> String {
        let why = "It may differ from the query; see `holdfast prove`.";
        let line = (mark == Some(UnconfirmedMark::Rows)).then(|| setting("unconfirmed", "true".into(), why));
        [
            self.tables.iter().map(|table| self.table_section(table)).collect(),
            self.view.clone(),
            line.unwrap_or_default(),
            self.metric(),
            self.money(),
            self.measures(),
            self.dashboard(mark.and_then(UnconfirmedMark::heading)),
        ]
        .concat()
    }

    fn table_section(&self, table: &ReportInput<'_>) -> String {
        let own = |name: &str| self.shape.scope.names.of(name).to_owned();
        let key: Vec<String> = table.key.iter().map(|name| own(name)).collect();
        let mut text = format!("\n[[table]]\nname = {}\nkey = {}\n", string(&table.name), list(&key));
        text.extend(table.owner.map(|owner| format!("partition_by = {}\n", string(&own(owner)))));
        if let Some((parent, column)) = &table.parent {
            let value = format!("{{ table = {}, column = {} }}", string(parent), string(&own(column)));
            text.push_str(&setting("parent", value, "Its deletes cascade to this table."));
        }
        text.push_str("\n[table.columns]\n");
        for (SurveyedColumn { name, .. }, kind) in
            table.columns.iter().filter_map(|it| Some((it, it.kind.as_ref().ok()?)))
        {
            text.push_str(&match own(name) {
                own if own == *name => format!("{own} = \"{kind}\"\n"),
                own => format!("{own} = {{ type = \"{kind}\", from = {} }}\n", list(&[name])),
            });
        }
        text
    }

    fn aggregate_name(&self, aggregate: &KeptAggregate) -> String {
        let place = self.aggregates.iter().position(|it| *it == aggregate).unwrap_or(0);
        let earlier = self.aggregates[..place].iter().filter(|it| it.function == aggregate.function).count();
        let name = if aggregate.function == "sum" { "total" } else { aggregate.function };
        let name = if earlier == 0 { format!("{name}_value") } else { format!("{name}_value_{}", earlier + 1) };
        unique(&name, |name| self.shape.columns.iter().any(|column| column.name.eq_ignore_ascii_case(name)))
    }

    fn metric(&self) -> String {
        let MetricRows { has_hours, calls, .. } = &self.rows;
        let select: Vec<_> = calls
            .iter()
            .zip(&self.aggregates)
            .map(|(call, it)| format!("{call} as {}", self.aggregate_name(it)))
            .collect();
        let groups: Vec<&String> = self.shape.groups().map(|at| &self.shape.columns[at].name).collect();
        let windows: &[&str] = if *has_hours { &["hour", "day"] } else { &["day"] };
        let name = string(&self.name);
        format!(
            "\n[[metric]]\nname = {name}\ntable = {name}\ngroup_by = {}\nselect = {}\nwindows = {}\n",
            list(&groups),
            list(&select),
            list(windows)
        )
    }

    fn money(&self) -> String {
        let Some(currency) = self.shape.currency.value else {
            // No column of a table is then taken for an amount in its row's currency.
            return format!(
                "\n[money]\namounts = []\n{}",
                comment("To name the currency of the revenue: currency = \"EUR\"")
            );
        };
        let column = setting("column", string(&self.shape.columns[currency].name), "Currencies are shown apart.");
        format!("\n[money]\n{column}amounts = {}\n", list(&self.rows.amounts))
    }

    fn measures(&self) -> String {
        let name_of =
            |aggregate: &KeptAggregate| format!("{}.{}", sql_name(&self.name), self.aggregate_name(aggregate));
        let mut text = String::new();
        for value in &self.shape.values {
            let (name, is_money) = (&self.shape.columns[value.column].name, self.shape.is_money(value));
            text += &format!("\n[measure.{name}]\nvalue = {}\n", string(&value.formula.text(&name_of)));
            text.extend((name == "revenue").then(|| label(("Revenue", "销售额"))));
            text.extend((is_money && self.shape.currency.value.is_none()).then_some("format = \"money\"\n"));
        }
        text
    }

    fn dashboard(&self, warning: Option<Wording>) -> String {
        let name = |column: usize| &self.shape.columns[column].name;
        let figures: Vec<&String> = self.shape.values.iter().map(|value| name(value.column)).collect();
        let (main, mut text) = (string(figures[0]), String::new());
        let mut tiles = vec![format!("figures = {}", list(&figures)), format!("series = {main}")];
        tiles.extend(self.shape.dimensions.iter().map(|at| format!("breakdown = {main}, by = {}", string(name(*at)))));
        if self.shape.seller.value.is_some() {
            let owner = &self.rows.owner;
            text += &format!("\n[dimension.{owner}]\n{}", label(merchant_wording(owner).unwrap_or(("Seller", "卖家"))));
            tiles.push(format!("ranking = {main}, by = {}, limit = 10", string(owner)));
        }
        text + &overview(&tiles, &[], warning)
    }
}

fn money_aggregates(shape: &ReportShape<'_>, aggregates: &[&KeptAggregate]) -> Vec<usize> {
    let of_money: Vec<_> =
        shape.values.iter().filter(|value| shape.is_money(value)).flat_map(|it| it.formula.aggregates()).collect();
    (0..aggregates.len())
        .filter(|at| aggregates[*at].function != "count" && of_money.contains(&aggregates[*at]))
        .collect()
}

/// Each with all columns whose name is somewhere in the report.
fn named_tables<'a>(shape: &'a ReportShape<'a>) -> Result<Vec<ReportInput<'a>>, String> {
    let mut search = NameSearch::default();
    let _ = shape.query.visit(&mut search);
    let joins_by_name = shape.report.written.to_lowercase().contains("natural");
    let table = |read: &'a ReadTable| {
        let usable = || read.survey.columns.iter().filter(|column| column.kind.is_ok());
        let is_named = |column: &SurveyedColumn| joins_by_name || search.names.contains(&column.name.to_lowercase());
        let mut key: Vec<&SurveyedColumn> =
            usable().filter(|column| read.survey.key().contains(&column.name)).collect();
        if !key.iter().any(|column| column.is_int_or_text()) {
            // Captured rows may repeat. The key only spreads them over the partitions.
            let fitting = usable()
                .filter(|column| column.is_int_or_text() && !column.may_be_null && column.is_unwanted.is_none());
            let lacking =
                || format!("{} needs a primary key, or a whole number or a text that is declared not null", read.name);
            key.insert(0, fitting.min_by_key(|column| !is_named(column)).ok_or_else(lacking)?);
        }
        let columns =
            usable().filter(|column| is_named(column) || key.iter().any(|it| it.name == column.name)).collect();
        let (name, key) =
            (shape.scope.names.of(&read.name.table).to_owned(), key.iter().map(|it| it.name.as_str()).collect());
        Ok(ReportInput { read, name, columns, key, owner: None, parent: None })
    };
    shape.scope.tables.iter().map(table).collect()
}

/// Why columns that the report names are missing.
fn unreadable(shape: &ReportShape<'_>) -> String {
    let mut search = NameSearch::default();
    let _ = shape.query.visit(&mut search);
    let of_table = |table: &ReadTable| {
        let named = table.survey.columns.iter().filter(|column| search.names.contains(&column.name.to_lowercase()));
        let reasons = named.filter_map(|it| {
            Some(format!("\n{}.{} cannot be captured: {}", table.name.table, it.name, it.kind.as_ref().err()?))
        });
        reasons.collect::<String>()
    };
    shape.scope.tables.iter().map(of_table).collect()
}

/// The view's columns, as they are named one after the other.
struct ViewColumns<'a> {
    shape: &'a ReportShape<'a>,
    list: Vec<(String, Expr)>,
}

impl ViewColumns<'_> {
    /// Gives the name of the column that has it.
    fn add(&mut self, wanted: &str, expr: Expr) -> String {
        if let Some((name, _)) = self.list.iter().find(|(_, known)| *known == expr) {
            return name.clone();
        }
        // `[money]` says that an amount is in its row's currency only under a name that the view's tables lack.
        let of_tables = || self.shape.scope.tables.iter().flat_map(|it| &it.survey.columns).map(|it| &it.name);
        let of_view = || self.shape.columns.iter().map(|it| &it.name).chain(self.list.iter().map(|it| &it.0));
        let is_amount = wanted == AMOUNT;
        let taken = || of_view().chain(of_tables().filter(|_| is_amount));
        let name = unique(&plain_name(wanted, AMOUNT), |name| taken().any(|it| it.eq_ignore_ascii_case(name)));
        self.list.push((name.clone(), expr));
        name
    }

    /// As a value in TOML.
    fn selected_from(self, mut query: Query) -> Result<String, String> {
        let select = first_select(&mut query.body).ok_or("it must be a select")?;
        let item = |(name, expr): (String, Expr)| {
            let alias = if sql_name(&name) == name { Ident::new(name) } else { Ident::with_quote('"', name) };
            SelectItem::ExprWithAlias { expr, alias }
        };
        select.projection = self.list.into_iter().map(item).collect();
        select.group_by = GroupByExpr::Expressions(Vec::new(), Vec::new());
        let sql = query_text(&query, &self.shape.scope.names, self.shape.report.server)?;
        let needs_escapes = sql.contains("'''") || sql.contains(|c: char| c.is_control() && c != '\n');
        Ok(if needs_escapes { string(&sql) } else { format!("'''\n{sql}\n'''") })
    }
}

/// The `[[view]]`, and the metric over it.
fn view_of(shape: &ReportShape<'_>, name: &str, aggregates: &[&KeptAggregate]) -> Result<(String, MetricRows), String> {
    let (is_ungrouped, is_mysql) = (shape.form == RowsForm::Ungrouped, shape.report.server != SourceKind::Postgres);
    let query = if is_ungrouped { shape.query.clone() } else { as_subquery(shape)? };
    let value_of = |at: usize| {
        if is_ungrouped { bare(&shape.columns[at].expr).clone() } else { place_name(at) }
    };
    let time = &shape.columns[shape.time.value];
    let exact_time =
        within_day(&time.expr).filter(|it| is_ungrouped && shape.scope.kind(it).is_some_and(ValueKind::is_time));
    let has_hours = exact_time
        .map_or(time.kind.filter(|_| within_day(&time.expr).is_none()), |it| shape.scope.kind(it))
        == Some(ValueKind::Timestamp);
    let sold_at = exact_time.cloned().unwrap_or_else(|| match time.kind.is_some_and(ValueKind::is_time) {
        true => value_of(shape.time.value),
        false => super::syntax::cast(value_of(shape.time.value), sqlparser::ast::DataType::Date),
    });
    let mut columns = ViewColumns { shape, list: Vec::new() };
    columns.list.extend(shape.seller.value.map(|at| (shape.columns[at].name.clone(), value_of(at))));
    let owner = columns.list.first().map(|it| it.0.clone()).unwrap_or_else(|| columns.add(ONE_SHOP, number("1")));
    columns.list.push((time.name.clone(), sold_at));
    let is_shown =
        |at: &usize| ![shape.seller.value, Some(shape.time.value), Some(shape.values[0].column)].contains(&Some(*at));
    let others = (0..shape.columns.len())
        .filter(is_shown)
        .filter(|at| shape.form == RowsForm::Sales && shape.columns[*at].kind.is_some());
    let others: BTreeSet<usize> = others.chain(shape.groups()).collect();
    columns.list.extend(others.into_iter().map(|at| (shape.columns[at].name.clone(), value_of(at))));
    let mut arguments = Vec::new();
    for aggregate in aggregates {
        // MySQL adds up conditions and texts, too.
        let is_converted = |it: &Expr| {
            is_mysql
                && is_ungrouped
                && aggregate.function == "sum"
                && !shape.scope.kind(it).is_some_and(ValueKind::is_number)
        };
        let plus_zero = |it| Expr::BinaryOp {
            left: Box::new(Expr::Nested(Box::new(it))),
            op: BinaryOperator::Plus,
            right: Box::new(number("0")),
        };
        let argument = argument_of(aggregate).map(|it| if is_converted(&it) { plus_zero(it) } else { it });
        let wanted = aggregate.argument.as_ref().and_then(as_column).filter(|_| aggregate.function == "count");
        let wanted =
            wanted.map_or(if aggregate.function == "count" { "counted" } else { AMOUNT }, |(_, name)| &name.value);
        arguments.push(argument.map(|argument| columns.add(wanted, argument)));
    }
    let sql = columns.selected_from(query)?;
    let view = format!(
        "\n[[view]]\nname = {}\nmaintained = true\nowner = {}\ntime = {}\nsql = {sql}\n",
        string(name),
        string(&owner),
        string(&time.name)
    );
    let amounts = money_aggregates(shape, aggregates).into_iter().filter_map(|at| arguments[at].clone()).collect();
    let calls = aggregates
        .iter()
        .zip(arguments)
        .map(|(it, argument)| call_text(it, argument.as_deref().map(sql_name)))
        .collect();
    Ok((view, MetricRows { owner, has_hours, calls, amounts }))
}

/// A query over the whole report, whose columns are called `c0`, `c1` and so on.
fn as_subquery(shape: &ReportShape<'_>) -> Result<Query, String> {
    let names: Vec<String> = (0..shape.columns.len()).map(|place| format!("c{place}")).collect();
    let outer = format!("with holdfast_report ({}) as (select 1) select 1 from holdfast_report", names.join(", "));
    let parser = sqlparser::parser::Parser::new(dialect_of(shape.report.server)).try_with_sql(&outer);
    let mut outer = parser.and_then(|mut parser| parser.parse_query()).map_err(|error| error.to_string())?;
    outer.with.iter_mut().for_each(|with| *with.cte_tables[0].query = shape.query.clone());
    Ok(*outer)
}
