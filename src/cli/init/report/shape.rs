//! Finds a report's seller, day, currency and values among its columns, and the rows that it adds up. Pure.
//!
//! Invariant: a flag beats a guess, and each guess says what it rests on.

use holdfast_capture::source_settings::SourceKind;
use sqlparser::ast::{
    Cte, DataType, ExactNumberInfo, Expr, GroupByExpr, Ident, Query, SelectItem, SetExpr, TableFactor, Value,
};

use super::formula::{CENT_DIGITS, ValueFormula, adds_up, has_aggregate};
use super::grouping::ReportGrouping;
use super::kinds::{ReportScope, ValueKind};
use super::nulls::RequiredTables;
use super::quotients::rounds_total_to_cents;
use super::remarks::ReportRemarks;
use super::shifts::TimeShifts;
use super::syntax::{any_part, as_call, as_column, as_text, as_value, bare, first_select, selects};
use super::zero_dates::ZeroDateRisk;
use super::{ReadTable, Report, dialect};
use crate::ingest_file::listed;
use crate::init::meaning;
use crate::init::names::{plain_name, unique};
use crate::init::proposal::{ColumnChoices, Decided, decided, means};

/// One that the report selects.
pub struct ReportColumn {
    /// Its alias, or the name of the column that it shows. Else its place, from 1.
    pub written: String,
    /// In holdfast. No two are the same.
    pub name: String,
    pub(super) expr: Expr,
    pub(super) kind: Option<ValueKind>,
    is_aggregate: bool,
}

pub struct ReportValue {
    pub column: usize,
    pub(super) formula: ValueFormula,
}

/// What the rows of `ReportShape::query` are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowsForm {
    /// The report gives single sales.
    Sales,
    /// It groups them, and the metric does that in its place.
    Ungrouped,
    /// It groups them in a way that no metric can.
    Groups,
}

/// Roles are places in `columns`.
pub struct ReportShape<'a> {
    pub report: &'a Report,
    pub(super) scope: ReportScope<'a>,
    /// Rewritten, and without its order.
    pub(super) query: Query,
    pub form: RowsForm,
    pub columns: Vec<ReportColumn>,
    pub seller: Decided<Option<usize>>,
    pub time: Decided<usize>,
    pub currency: Decided<Option<usize>>,
    /// Other groups.
    pub dimensions: Vec<usize>,
    /// The revenue is first.
    pub values: Vec<ReportValue>,
    pub amount_reason: String,
    pub remarks: ReportRemarks,
}

/// Of a column of the report, in a query over all of it.
pub(super) fn place_name(column: usize) -> Expr {
    Expr::Identifier(Ident::new(format!("c{column}")))
}

/// The time that an expression cuts to its day.
pub(super) fn within_day(expr: &Expr) -> Option<&Expr> {
    let inner = match bare(expr) {
        Expr::Cast { expr, data_type: DataType::Date, .. } => expr,
        _ => match as_call(expr).as_ref().map(|call| (call.name.as_str(), &call.arguments[..]))? {
            ("date", [time]) => *time,
            ("date_trunc", [unit, time]) if as_text(unit)?.eq_ignore_ascii_case("day") => *time,
            ("date_format" | "to_char", [time, form]) if ["%Y-%m-%d", "YYYY-MM-DD"].contains(&as_text(form)?) => *time,
            _ => return None,
        },
    };
    Some(within_day(inner).unwrap_or(inner))
}

fn is_coarser_than_days(expr: &Expr) -> bool {
    let unit = |part: &Expr| {
        Some(as_text(as_call(part).filter(|call| call.name == "date_trunc")?.arguments.first()?)?.to_lowercase())
    };
    any_part(expr, |part| unit(part).is_some_and(|unit| ["week", "month", "quarter", "year"].contains(&unit.as_str())))
}

/// For `select *` from a `with` query or a subquery that names its columns.
fn expand_star(query: &mut Query) -> Option<()> {
    let select = first_select(&mut query.body)?;
    let ([SelectItem::Wildcard(_)], [from]) = (&select.projection[..], &select.from[..]) else { return None };
    let mut inner = match &from.relation {
        _ if !from.joins.is_empty() => return None,
        TableFactor::Derived { subquery, alias, .. } if alias.as_ref().is_none_or(|it| it.columns.is_empty()) => {
            subquery.clone()
        }
        TableFactor::Table { name, .. } => {
            let is_it = |with: &&Cte| {
                with.alias.name.to_string().eq_ignore_ascii_case(&name.to_string()) && with.alias.columns.is_empty()
            };
            query.with.as_ref()?.cte_tables.iter().find(is_it)?.query.clone()
        }
        _ => return None,
    };
    let named = |item: &SelectItem| match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(SelectItem::UnnamedExpr(Expr::Identifier(alias.clone()))),
        _ => None,
    };
    select.projection = first_select(&mut inner.body)?.projection.iter().map(named).collect::<Option<_>>()?;
    Some(())
}

fn selected(query: &mut Query, scope: &ReportScope<'_>) -> Result<Vec<ReportColumn>, String> {
    let select = first_select(&mut query.body).ok_or("it must be a select")?;
    let column = |(item, place): (&SelectItem, usize)| {
        let (expr, name) = match item {
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(alias)),
            SelectItem::UnnamedExpr(expr) => (expr, as_column(expr).map(|(_, name)| name)),
            _ => return Err("name the columns in place of *, so that no others are captured".to_owned()),
        };
        let written = name.map_or_else(|| place.to_string(), |name| name.value.clone());
        Ok(ReportColumn {
            written,
            name: String::new(),
            kind: scope.kind(expr),
            is_aggregate: has_aggregate(expr),
            expr: expr.clone(),
        })
    };
    select.projection.iter().zip(1..).map(column).collect()
}

/// Gives each column at most one role.
struct RoleChoice<'a> {
    columns: &'a [ReportColumn],
    taken: Vec<usize>,
}

impl ReportColumn {
    /// Its own, and that of the table's column which it shows.
    fn names(&self) -> impl Iterator<Item = &str> {
        [self.written.as_str()].into_iter().chain(as_column(&self.expr).map(|(_, name)| name.value.as_str()))
    }

    fn is_null(&self) -> bool {
        let mut expr = bare(&self.expr);
        while let Expr::Cast { expr: inner, .. } = expr {
            expr = bare(inner);
        }
        as_value(expr) == Some(&Value::Null)
    }

    fn is_named_as_money(&self) -> bool {
        self.names().any(|name| {
            meaning::is_money(name)
                || meaning::part("revenue gmv sales turnover umsatz", &meaning::squashed(name)).is_some()
        })
    }

    fn may_be_amount(&self) -> bool {
        self.kind.is_none_or(ValueKind::is_number) && !self.is_null() && !self.names().any(meaning::is_identifier)
    }
}

impl RoleChoice<'_> {
    fn first(&mut self, is_it: impl Fn(&ReportColumn) -> bool) -> Option<usize> {
        let found = (0..self.columns.len()).find(|at| !self.taken.contains(at) && is_it(&self.columns[*at]));
        self.taken.extend(found);
        found
    }

    /// `None`: there is no such flag.
    fn flagged(&mut self, flag: &str, value: Option<&str>) -> Result<Option<Decided<Option<usize>>>, String> {
        let Some(name) = value else { return Ok(None) };
        let found = self.first(|column| means(Some(name), &column.written));
        if found.is_none() && !name.is_empty() {
            return Err(format!("--{flag}: the query has no column '{name}' that is free; it has {}", self.listed()));
        }
        Ok(Some(decided(found, format!("as --{flag} says"))))
    }

    fn listed(&self) -> String {
        listed(&self.columns.iter().map(|column| &column.written).collect::<Vec<_>>())
    }

    fn guessed(
        &mut self,
        flag: &str,
        why: &str,
        is_it: impl Fn(&ReportColumn) -> bool,
    ) -> Option<Decided<Option<usize>>> {
        self.first(is_it).map(|found| decided(Some(found), format!("{why}; --{flag} names another")))
    }

    fn time(&mut self) -> Option<Decided<Option<usize>>> {
        let is_time = |it: &ReportColumn| {
            !it.is_aggregate && (it.kind.is_some_and(ValueKind::is_time) || within_day(&it.expr).is_some())
        };
        let by_name = |it: &ReportColumn| !it.is_aggregate && it.kind.is_none() && meaning::is_time(&it.written);
        self.guessed("time", "the first time", is_time).or_else(|| self.guessed("time", "by its name", by_name))
    }

    fn seller(&mut self, is_grouped: bool) -> Decided<Option<usize>> {
        let is_free = !self.taken.contains(&0);
        if is_free && self.columns[0].is_null() {
            self.taken.push(0);
            return decided(None, "the query has null for it: one shop");
        }
        let may_be = |it: &ReportColumn| {
            !it.is_aggregate && it.kind.is_none_or(|kind| kind.is_whole() || kind == ValueKind::Text)
        };
        let by_name = self.guessed("merchant", "by its name", |it| {
            may_be(it) && it.names().any(|name| meaning::merchant(name).is_some())
        });
        let first = &self.columns[0];
        let is_first = is_free
            && may_be(first)
            && (is_grouped || self.columns.len() == 3)
            && meaning::status(&first.written).is_none();
        let by_place = || is_first.then(|| self.guessed("merchant", "it stands first", |_| true)).flatten();
        by_name
            .or_else(by_place)
            .unwrap_or_else(|| decided(None, "no column looks like one, so it is one shop; --merchant names one"))
    }

    fn amount(&mut self, is_grouped: bool) -> Option<Decided<Option<usize>>> {
        let is_count = |it: &ReportColumn| as_call(&it.expr).is_some_and(|call| call.name == "count");
        let may_be = |it: &ReportColumn| if is_grouped { it.is_aggregate && !is_count(it) } else { it.may_be_amount() };
        let is_total = |it: &ReportColumn| may_be(it) && (!is_grouped || adds_up(&it.expr));
        let by_name = self.guessed("amount", "by its name", |it| is_total(it) && it.is_named_as_money());
        let first = by_name.or_else(|| {
            self.guessed("amount", "the first sum", |it| is_total(it) && meaning::quantity(&it.written).is_none())
        });
        first.or_else(|| self.guessed("amount", "the first number", may_be))
    }
}

impl<'a> ReportShape<'a> {
    pub fn new(report: &'a Report, tables: &'a [ReadTable], choices: &ColumnChoices) -> Result<Self, String> {
        let (scope, mut remarks) = (ReportScope::new(report, tables), ReportRemarks::default());
        let mut query = dialect::rewritten(report, &scope, &mut remarks)?;
        remarks.shifts = TimeShifts::of(&report.query);
        expand_star(&mut query);
        if query.limit_clause.is_some() || query.fetch.is_some() {
            return Err("leave its limit out: a dashboard has all sellers and days".into());
        }
        query.order_by = None;
        let columns = selected(&mut query, &scope)?;
        let is_grouped = columns.iter().any(|column| column.is_aggregate);
        let mut roles = RoleChoice { columns: &columns, taken: Vec::new() };
        let seller = roles.flagged("merchant", choices.merchant.as_deref())?;
        let time = roles.flagged("time", choices.time.as_deref())?;
        let currency = roles.flagged("currency", choices.currency.as_deref())?;
        let amount = roles.flagged("amount", choices.amount.as_deref())?;
        let required = |found: Option<Decided<Option<usize>>>, what: &str, all: String| match found {
            Some(Decided { value: Some(column), reason }) => Ok(decided(column, reason)),
            _ => Err(format!("it must select {what}. Its columns are {all}")),
        };
        let time = required(
            time.or_else(|| roles.time()),
            "a day or a time, such as date(created_at); --time names it",
            roles.listed(),
        )?;
        let is_currency =
            |it: &ReportColumn| !it.is_aggregate && it.names().any(|name| meaning::currency(name).is_some());
        let currency = currency.or_else(|| roles.guessed("currency", "by its name", is_currency));
        let currency = currency.unwrap_or_else(|| decided(None, "the query selects none"));
        let seller = seller.unwrap_or_else(|| roles.seller(is_grouped));
        let amount =
            required(amount.or_else(|| roles.amount(is_grouped)), "an amount; --amount names it", roles.listed())?;
        if is_coarser_than_days(&columns[time.value].expr) {
            return Err("group it by day: a dashboard makes weeks and months of those".into());
        }
        let rest = (0..columns.len()).filter(|at| !roles.taken.contains(at) && !columns[*at].is_null());
        let (others, groups): (Vec<usize>, Vec<usize>) = rest.partition(|at| columns[*at].is_aggregate);
        // A measure is a number, so `max(paid_at)` is left out.
        let others: Vec<usize> =
            others.into_iter().filter(|at| columns[*at].kind.is_none_or(ValueKind::is_number)).collect();
        let is_dimension = |at: &usize| {
            is_grouped || columns[*at].names().any(|it| meaning::status(it).is_some() || meaning::is_row_type(it))
        };
        let dimensions = groups.into_iter().filter(is_dimension).collect();
        let (form, values, amount_reason) = (RowsForm::Sales, Vec::new(), amount.reason);
        let mut shape = Self {
            report,
            scope,
            query,
            form,
            columns,
            seller,
            time,
            currency,
            dimensions,
            values,
            amount_reason,
            remarks,
        };
        shape.take_values([amount.value].into_iter().chain(others).collect(), is_grouped)?;
        shape.name_columns();
        let notes = [shape.ignored_currency(), shape.left_out()];
        shape.remarks.notes.extend(notes.into_iter().flatten());
        let differences = [shape.uncollated_count(), shape.zero_dates().difference];
        shape.remarks.differences.extend(differences.into_iter().flatten());
        Ok(shape)
    }

    fn uncollated_count(&self) -> Option<String> {
        let mut distinct = self.values.iter().flat_map(|value| value.formula.aggregates()).filter(|it| it.is_distinct);
        let is_collated = |argument: &&Expr| any_part(argument, |part| matches!(part, Expr::Collate { .. }));
        let text = distinct.find_map(|it| it.argument.as_ref().filter(is_collated))?;
        Some(format!(
            "a metric counts each spelling of {} by itself, also with other accents or spaces at its end. The database goes by \
             its collation; count an id if there is one",
            bare(text)
        ))
    }

    pub fn zero_dates(&self) -> ZeroDateRisk {
        let time = &self.columns[self.time.value].expr;
        ZeroDateRisk::of(self.report, &self.scope, within_day(time).unwrap_or(time))
    }

    fn ignored_currency(&self) -> Option<String> {
        let mut tables = self.scope.tables.iter().filter(|_| self.currency.value.is_none());
        tables.find_map(|table| {
            let column = table.survey.columns.iter().find(|it| meaning::currency(&it.name).is_some())?;
            let is_used = self.report.written.to_lowercase().contains(&column.name.to_lowercase());
            (!is_used).then(|| {
                format!(
                    "the query adds up all values of {}.{}; select it to keep currencies apart",
                    table.name.table, column.name
                )
            })
        })
    }

    fn can_ungroup(&self) -> bool {
        let SetExpr::Select(select) = &*self.query.body else { return false };
        let is_simple = |key: &Expr| !matches!(key, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_));
        let has_window = |column: &ReportColumn| {
            any_part(&column.expr, |it| as_call(it).is_some_and(|call| call.function.over.is_some()))
        };
        matches!(&select.group_by, GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() && keys.iter().all(is_simple))
            && (&select.having, &select.distinct) == (&None, &None)
            && !self.columns.iter().any(has_window)
    }

    /// One for each of these values that is null on a day on which a measure would have a number.
    fn null_remarks(&self, values: &[usize]) -> Vec<String> {
        let tables = RequiredTables::new(&self.query, self.scope.tables);
        let remark = |column: &ReportColumn| {
            let parts = tables.added_nulls(&column.expr);
            let mended: Vec<_> = parts.iter().map(|part| format!("coalesce({part}, 0)")).collect();
            (!mended.is_empty()).then(|| {
                format!(
                    "'{}' counts nothing on a day on which one of its sums is null, as in the database. To count such \
                     days, write {}",
                    column.written,
                    mended.join(" and ")
                )
            })
        };
        values.iter().filter_map(|at| remark(&self.columns[*at])).collect()
    }

    fn take_values(&mut self, columns: Vec<usize>, is_grouped: bool) -> Result<(), String> {
        let amount = &self.columns[columns[0]];
        let is_summed = |expr: &Expr| {
            any_part(expr, |it| as_call(it).is_some_and(|call| call.function.over.is_some() && call.name == "sum"))
        };
        if is_grouped && !adds_up(&amount.expr) || is_summed(&amount.expr) {
            return Err(format!(
                "'{}' cannot be added up over days; select a plain sum, or name one with --amount",
                amount.written
            ));
        }
        let value = |column: &usize| {
            Some(ReportValue { column: *column, formula: ValueFormula::of(&self.columns[*column].expr)? })
        };
        let null_remarks = self.null_remarks(&columns);
        let can_ungroup = is_grouped && null_remarks.is_empty() && self.can_ungroup();
        self.remarks.notes.extend(null_remarks);
        if let Some(values) = columns.iter().map(value).collect::<Option<_>>().filter(|_| can_ungroup) {
            (self.form, self.values) = (RowsForm::Ungrouped, values);
            self.remarks.roundings.extend(self.unrounded());
            self.remarks.differences.extend(self.regrouped());
            return Ok(());
        }
        let sum = |column| ReportValue { column, formula: ValueFormula::of_all("sum", Some(place_name(column))) };
        self.values =
            columns.into_iter().filter(|at| !is_grouped || adds_up(&self.columns[*at].expr)).map(sum).collect();
        if is_grouped {
            self.form = RowsForm::Groups;
            self.remarks.notes.push(
                "the view keeps the query's groups, since a metric cannot compute them. A group may have 100,000 rows"
                    .into(),
            );
        }
        Ok(())
    }

    /// Says where a metric's groups may be others than the query's.
    fn regrouped(&self) -> Vec<String> {
        let [select] = selects(&self.report.query.body)[..] else { return Vec::new() };
        let grouping = ReportGrouping::new(select, &self.scope);
        let all_add_up = self.values.iter().all(|value| adds_up(&self.columns[value.column].expr));
        let arbitrary = grouping.arbitrary_remark().filter(|_| self.report.server != SourceKind::Postgres);
        arbitrary.into_iter().chain(grouping.merged_remark().filter(|_| !all_add_up)).collect()
    }

    /// Names the values whose rounding a measure leaves out.
    fn unrounded(&self) -> Option<String> {
        let to_cents = |part: &Expr| {
            let is_cast = matches!(part, Expr::Cast { data_type: DataType::Decimal(digits) | DataType::Numeric(digits), .. }
                if matches!(digits, ExactNumberInfo::PrecisionAndScale(_, CENT_DIGITS..)));
            rounds_total_to_cents(part) || is_cast && has_aggregate(part)
        };
        let columns = self.values.iter().map(|value| &self.columns[value.column]);
        let rounded = columns.filter(|column| adds_up(&column.expr) && any_part(&column.expr, to_cents));
        let names = Vec::from_iter(rounded.map(|column| &column.written));
        (!names.is_empty()).then(|| {
            format!(
                "the dashboard adds {} up before it rounds. So a total may differ by cents from the sum of the query's rounded rows",
                listed(&names)
            )
        })
    }

    /// Names the values that the dashboard lacks.
    pub fn left_out(&self) -> Option<String> {
        let is_of_sales = self.form == RowsForm::Sales;
        let is_value = |at: usize| match &self.columns[at] {
            column if !is_of_sales => column.is_aggregate,
            _ if self.groups().chain(self.seller.value).chain([self.time.value]).any(|role| role == at) => false,
            column => column.may_be_amount(),
        };
        let is_left_out = |at: &usize| is_value(*at) && self.values.iter().all(|value| value.column != *at);
        let names: Vec<&String> =
            (0..self.columns.len()).filter(is_left_out).map(|at| &self.columns[at].written).collect();
        let why = match is_of_sales {
            true => "since the query gives rows and not sums. To get more values, sum them in its last select",
            false => "which cannot be added up over days",
        };
        (!names.is_empty()).then(|| format!("the dashboard lacks {}, {why}", listed(&names)))
    }

    pub fn value_names(&self) -> String {
        self.values.iter().map(|value| self.columns[value.column].name.as_str()).collect::<Vec<_>>().join(", ")
    }

    fn name_columns(&mut self) {
        let values = self.values.iter().map(|value| value.column);
        for at in values.chain(self.seller.value).chain(0..self.columns.len()).collect::<Vec<_>>() {
            let column = &self.columns[at];
            let of_table = |expr| self.scope.column(expr).map(|found| self.scope.names.of(&found.column.name));
            let is_unnamed = column.written == (at + 1).to_string();
            let name = match at {
                _ if !column.name.is_empty() => continue,
                _ if at == self.values[0].column && (is_unnamed || self.form == RowsForm::Sales) => "revenue".into(),
                // Tokens need one name for the owner in all tables.
                _ if Some(at) == self.seller.value => {
                    match of_table(&column.expr).filter(|name| !meaning::is_id(name) || name.len() > 4) {
                        Some(name) => name.to_owned(),
                        None if is_unnamed || meaning::squashed(&column.written) == "id" => "seller".into(),
                        None => plain_name(&column.written, "seller"),
                    }
                }
                _ if at == self.time.value && (is_unnamed || within_day(&column.expr).is_some()) => "sold_at".into(),
                _ => plain_name(&column.written, "value"),
            };
            self.columns[at].name =
                unique(&name, |name| self.columns.iter().any(|it| it.name.eq_ignore_ascii_case(name)));
        }
    }

    /// The currency, and the other groups.
    pub fn groups(&self) -> impl Iterator<Item = usize> {
        self.currency.value.into_iter().chain(self.dimensions.iter().copied())
    }

    pub(super) fn is_money(&self, value: &ReportValue) -> bool {
        let has_amounts =
            any_part(&self.columns[value.column].expr, |it| as_call(it).is_some_and(|call| call.name != "count"));
        value.column == self.values[0].column || has_amounts && self.columns[value.column].is_named_as_money()
    }
}
