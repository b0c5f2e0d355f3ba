//! Makes a plan from the clauses: resolves names, separates aggregates from expressions, and compiles everything.
//!
//! Invariant: a plan contains only what was checked. Every error points at its position in the text.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_model::aggregate_call::{AggregateCall, Function, unrounded_output};
use holdfast_model::catalog::Catalog;
use holdfast_model::collation::Collation;
use holdfast_model::expr::{Expr, NameScope, QuotientWidth, operand_field, type_name};
use holdfast_model::metric::MetricTable;
use holdfast_model::sql_error::SqlError;
use holdfast_model::work_limit::WorkLimit;
use sqlparser::ast::{self, Ident, Spanned};
use sqlparser::tokenizer::Span;

use super::amounts::{self, AmountCurrency, ColumnMoney};
use super::column_meaning::caution;
use super::money_marks::{MoneyUnit, currency_in};
use super::outputs::{OrderTarget, Outputs, QualifiedNames};
use super::parse::{OrderItem, SelectClauses, SelectItem};
use super::plan::{Grouping, OrderKey, OrderValue, PlannedAggregate, QueryPlan, RankedAmount};
use super::pruning::{ConditionFinder, Pruning, PruningCoverage, conjuncts};
use super::query_parts::naming_part;
use super::rewrite::{check_depth, contains, replace, without_parentheses};
use super::sort_value::{compared_quotient, is_quotient};
use super::tables;
use crate::QueryError;
use crate::engine::order::SortOrder;
use crate::lookups::metric_view::{MetricView, ViewUse};

/// Plans `query`, which was parsed from `text`. `params` are the types of its placeholders.
pub fn plan(
    text: &str,
    query: SelectClauses,
    params: Vec<DataType>,
    catalog: &Catalog,
    nesting: usize,
    width: QuotientWidth,
    limit: &dyn WorkLimit,
) -> Result<QueryPlan, QueryError> {
    let table = tables::find(&query.table, catalog, text)?;
    let planner = Planner {
        text,
        params: &params,
        table,
        view: None,
        collation: catalog.collation(),
        width,
        money: amounts::of_table(table, catalog.money()),
        limit,
    };
    Ok(planner.plan(planner.resolve(query, nesting)?)?)
}

/// As `plan`, for a query that names this view.
pub fn plan_over_view(
    text: &str,
    query: SelectClauses,
    params: &[DataType],
    view: &Arc<MetricView>,
    nesting: usize,
    width: QuotientWidth,
    limit: &dyn WorkLimit,
) -> Result<QueryPlan, QueryError> {
    let planner = Planner {
        text,
        params,
        table: &view.table,
        view: Some(view),
        collation: view.collation,
        width,
        money: money_of(view),
        limit,
    };
    let plan = planner.plan(planner.resolve(query, nesting)?)?;
    let used = ViewUse::new(view.clone(), plan.columns());
    Ok(QueryPlan { table: view.metric.table.clone(), view: Some(used), ..plan })
}

fn money_of(view: &MetricView) -> Vec<ColumnMoney<usize>> {
    let place = |column| view.columns.iter().position(|it| *it == column);
    let all = view.columns.iter().map(|column| view.plan.facts.columns[*column].money);
    all.map(|it| ColumnMoney { table: it.table, currency: it.currency.map(|currency| currency.moved(place)) }).collect()
}

struct Planner<'a> {
    text: &'a str,
    params: &'a [DataType],
    table: &'a Arc<MetricTable>,
    view: Option<&'a MetricView>,
    collation: Collation,
    width: QuotientWidth,
    /// For each column of `table`; empty if it has no currency.
    money: Vec<ColumnMoney<usize>>,
    limit: &'a dyn WorkLimit,
}

/// A query whose columns are named as in its table.
struct Resolved {
    query: SelectClauses,
    /// Of `where`.
    conditions: Vec<ast::Expr>,
    qualified: QualifiedNames,
}

/// `group by`, and the aggregates found so far, as syntax trees.
#[derive(Default)]
struct Groups {
    keys: Vec<ast::Expr>,
    aggregates: Vec<AggregateCall>,
    /// The keys are the columns of `select distinct`, and are compared as they are shown.
    are_outputs: bool,
}

impl Groups {
    /// For the cast of an aggregate of a key: that key, as a column of the grouping.
    fn key_behind(&self, expr: &ast::Expr) -> Option<ast::Expr> {
        let ast::Expr::Identifier(name) = naming_part(expr) else { return None };
        let call = (0..self.aggregates.len()).find(|index| aggregate_name(*index) == name.value)?;
        let argument = self.aggregates[call].argument.as_ref()?;
        let key = self.keys.iter().position(|key| without_parentheses(key) == argument)?;
        Some(column(key_name(key), name.span))
    }
}

/// The conditions of `where`, by how they are used.
#[derive(Default)]
struct Conditions {
    pruning: Pruning,
    day_filter: Vec<Expr>,
    filter: Vec<Expr>,
}

impl Planner<'_> {
    fn plan(&self, Resolved { query, conditions, qualified }: Resolved) -> Result<QueryPlan, SqlError> {
        let Conditions { pruning, day_filter, filter } = self.conditions(conditions)?;
        let mut outputs = Outputs::of(self.text, query.items, &self.visible_columns(), qualified);
        let mut keys = self.group_keys(query.group_by, &outputs)?;
        let mut order = Vec::with_capacity(query.order_by.len());
        for item in query.order_by {
            let direction = direction(&item);
            order.push((outputs.order_target(item.expr)?, direction));
        }
        let mut having = query.having;
        if let Some(having) = &mut having {
            outputs.replace_aliases(having, &keys)?;
        }
        let mut grouped = !keys.is_empty() || having.is_some();
        for output in &outputs.columns {
            grouped = grouped || self.has_aggregate(&output.ast)?;
        }
        let are_outputs = query.distinct.is_some() && !grouped;
        if are_outputs {
            (keys, grouped) = (outputs.as_keys(), true);
            if let Some(other) = order.iter().find_map(|(ordered, _)| ordered.expr()) {
                let message = "with select distinct, order by takes only selected columns";
                return Err(SqlError::at(self.text, other.span(), message));
            }
        } else if let Some(place) = query.distinct.filter(|_| keys.iter().any(|key| !outputs.has(key))) {
            let message = "with select distinct, group by takes only selected columns";
            return Err(SqlError::at(self.text, place, message));
        }
        for expr in order.iter().filter_map(|(ordered, _)| ordered.expr()) {
            grouped = grouped || self.has_aggregate(expr)?;
        }
        let mut groups = grouped.then(|| Groups { keys, aggregates: Vec::new(), are_outputs });
        if let Some(groups) = &mut groups {
            let later = order.iter_mut().filter_map(|(ordered, _)| ordered.expr_mut());
            for expr in outputs.columns.iter_mut().map(|output| &mut output.ast).chain(&mut having).chain(later) {
                self.take_aggregates(expr, groups)?;
            }
        }
        // Compile once to find the columns that are read, and again over only those.
        let all = self.table.schema.clone();
        let read = match &groups {
            Some(groups) => self.grouping(groups, None, &all)?.columns(),
            None => self.columns_of_rows(&outputs, &order, &all)?,
        };
        let read_schema = Arc::new(all.project(&read).expect("the columns are the schema's own"));
        let grouping = match &groups {
            Some(groups) => Some(self.grouping(groups, having.as_ref(), &read_schema)?),
            None => None,
        };
        let over = grouping.as_ref().map_or(&read_schema, |grouping| &grouping.schema);
        let compiled: Vec<_> =
            outputs.columns.iter().map(|output| self.compile(&output.ast, over)).collect::<Result<_, _>>()?;
        Ok(QueryPlan {
            table: self.table.clone(),
            view: None,
            params: self.params.to_vec(),
            collation: self.collation,
            pruning,
            day_filter,
            filter,
            read_columns: read,
            ranked_amounts: self.ranked_amounts(&order, &outputs, groups.as_ref(), over)?,
            order: self.order_keys(order, &outputs, &compiled, over)?,
            schema: answer_schema(&outputs, &compiled),
            outputs: compiled,
            limit: self.row_count(query.limit, "limit")?,
            offset: self.row_count(query.offset, "offset")?,
            read_schema,
            grouping,
        })
    }

    /// In the order of `select *`.
    fn visible_columns(&self) -> SchemaRef {
        let own = || self.table.schema.project(&self.table.visible_columns()).expect("they are the schema's own");
        self.view.map_or_else(|| own().into(), |view| view.plan.schema())
    }

    fn order_keys(
        &self,
        order: Vec<(OrderTarget, SortOrder)>,
        written: &Outputs<'_>,
        outputs: &[Expr],
        over: &Schema,
    ) -> Result<Vec<OrderKey>, SqlError> {
        let compared = |quotient: &ast::Expr| compared_quotient(quotient, &self.scope(over)).map(OrderValue::Expr);
        let key = |(ordered, direction)| {
            let value = match ordered {
                OrderTarget::Output(index) if is_quotient(&outputs[index]) => compared(&written.columns[index].ast)?,
                OrderTarget::Output(index) => OrderValue::Output(index),
                OrderTarget::Expr(expr) => match self.compile(&expr, over)? {
                    value if is_quotient(&value) => compared(&expr)?,
                    value => OrderValue::Expr(value),
                },
            };
            let collation = match &value {
                OrderValue::Output(index) => self.collation_of(&outputs[*index], over),
                OrderValue::Expr(expr) => self.collation_of(expr, over),
            };
            Ok(OrderKey { value, direction: SortOrder { collation, ..direction } })
        };
        order.into_iter().map(key).collect()
    }

    fn ranked_amounts(
        &self,
        order: &[(OrderTarget, SortOrder)],
        outputs: &Outputs<'_>,
        groups: Option<&Groups>,
        over: &Schema,
    ) -> Result<Vec<RankedAmount>, SqlError> {
        let mut found = Vec::new();
        for (place, (target, _)) in order.iter().enumerate() {
            let key = match target {
                OrderTarget::Output(index) => &outputs.columns[*index].ast,
                OrderTarget::Expr(expr) => expr,
            };
            let Some(currency) = currency_in(&mut key.clone()) else { continue };
            let own = groups.and_then(|groups| groups.key_behind(&currency));
            let unit = |expr: &ast::Expr| MoneyUnit::of_tree(&mut expr.clone(), own.as_ref());
            if unit(key).is_money() {
                let shown: Vec<_> = outputs.columns.iter().map(|it| unit(&it.ast)).collect();
                let is_currency_shown = shown.contains(&MoneyUnit::Currency) && shown.iter().any(|it| it.is_money());
                found.push(RankedAmount { place, currency: self.compile(&currency, over)?, is_currency_shown });
            }
        }
        Ok(found)
    }

    /// Writes column names as the table does, without a table's name before them, and splits `where` into its
    /// conditions.
    fn resolve(&self, mut query: SelectClauses, nesting: usize) -> Result<Resolved, SqlError> {
        let mut qualified = QualifiedNames::new();
        let mut conditions: Vec<_> = query.selection.take().into_iter().flat_map(conjuncts).collect();
        let table_name = query.table_alias.as_ref().map_or(&*self.table.name, |alias| &alias.value).to_owned();
        let items = query.items.iter_mut().filter_map(|item| match item {
            SelectItem::Expr { expr, .. } => Some(expr),
            SelectItem::All(_) => None,
        });
        let ordered = query.order_by.iter_mut().map(|item| &mut item.expr);
        let others = [&mut query.having, &mut query.limit, &mut query.offset].into_iter().flatten();
        let all = items.chain(&mut conditions).chain(&mut query.group_by).chain(ordered).chain(others);
        for expr in all {
            check_depth(self.text, expr, nesting)?;
            replace(expr, &mut |part| {
                let name = match part {
                    ast::Expr::Identifier(name) => name,
                    ast::Expr::CompoundIdentifier(names) => match names.as_slice() {
                        [table, name] if table.value.eq_ignore_ascii_case(&table_name) => {
                            qualified.insert(name.span);
                            name
                        }
                        _ => {
                            let message = format!("the only table here is '{table_name}'");
                            return Err(SqlError::at(self.text, part.span(), message));
                        }
                    },
                    _ => return Ok(None),
                };
                Ok(Some(ast::Expr::Identifier(self.column_name(name))))
            })?;
        }
        Ok(Resolved { query, conditions, qualified })
    }

    fn column_name(&self, name: &Ident) -> Ident {
        let fields = self.table.schema.fields();
        let exact = fields.iter().find(|field| *field.name() == name.value);
        let alike = || fields.iter().find(|field| field.name().eq_ignore_ascii_case(&name.value));
        match exact.or_else(|| if name.quote_style.is_none() { alike() } else { None }) {
            Some(field) => Ident { value: field.name().clone(), quote_style: None, span: name.span },
            None => name.clone(),
        }
    }

    fn conditions(&self, conditions: Vec<ast::Expr>) -> Result<Conditions, SqlError> {
        let mut found = Conditions::default();
        let finder = ConditionFinder {
            table: self.table,
            text: self.text,
            params: self.params,
            collation: self.collation,
            limit: self.limit,
        };
        for condition in conditions {
            if self.has_aggregate(&condition)? {
                let message = "aggregates are not allowed in where: use having";
                return Err(SqlError::at(self.text, condition.span(), message));
            }
            let filter = match finder.add_condition(&condition, &mut found.pruning) {
                PruningCoverage::Full => continue,
                PruningCoverage::WholeDays => &mut found.day_filter,
                PruningCoverage::Partial => &mut found.filter,
            };
            filter.push(self.condition(&condition, &self.table.schema)?);
        }
        found.pruning.add_others(&found.filter);
        Ok(found)
    }

    /// `group by` accepts a column, an output's number or alias, or an expression.
    fn group_keys(&self, group_by: Vec<ast::Expr>, outputs: &Outputs<'_>) -> Result<Vec<ast::Expr>, SqlError> {
        let mut keys: Vec<ast::Expr> = Vec::with_capacity(group_by.len());
        for expr in group_by {
            let key = match without_parentheses(&expr) {
                ast::Expr::Value(value) => outputs.columns[outputs.ordinal(value, "group by")?].ast.clone(),
                ast::Expr::Identifier(name) if self.table.schema.index_of(&name.value).is_err() => {
                    outputs.with_alias(name).map_or_else(|| expr.clone(), |index| outputs.columns[index].ast.clone())
                }
                other => other.clone(),
            };
            if self.has_aggregate(&key)? {
                let message = "group by cannot contain an aggregate";
                return Err(SqlError::at(self.text, expr.span(), message));
            }
            if !keys.iter().any(|known| without_parentheses(known) == without_parentheses(&key)) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    fn has_aggregate(&self, expr: &ast::Expr) -> Result<bool, SqlError> {
        contains(expr, &mut |part| match part {
            ast::Expr::Function(aggregate) => Ok(AggregateCall::recognise(aggregate, self.text)?.is_some()),
            _ => Ok(false),
        })
    }

    /// Replaces group keys and aggregates by columns of the grouped schema. No other column may remain.
    fn take_aggregates(&self, expr: &mut ast::Expr, groups: &mut Groups) -> Result<(), SqlError> {
        replace(expr, &mut |part| {
            if let Some(index) =
                groups.keys.iter().position(|key| without_parentheses(key) == without_parentheses(part))
            {
                return Ok(Some(column(key_name(index), part.span())));
            }
            match part {
                ast::Expr::Function(function) => {
                    let Some(aggregate) = AggregateCall::recognise(function, self.text)? else { return Ok(None) };
                    let known = groups.aggregates.iter().position(|other| *other == aggregate);
                    let index = known.unwrap_or_else(|| {
                        groups.aggregates.push(aggregate);
                        groups.aggregates.len() - 1
                    });
                    Ok(Some(column(aggregate_name(index), part.span())))
                }
                ast::Expr::Identifier(name) if self.table.schema.index_of(&name.value).is_ok() => {
                    let message = format!("'{}' must be in group by or inside an aggregate", name.value);
                    Err(SqlError::at(self.text, name.span, message))
                }
                ast::Expr::Identifier(_) => {
                    // The compiler's error lists the known columns.
                    self.compile(part, &self.table.schema).map(|_| None)
                }
                _ => Ok(None),
            }
        })
    }

    fn grouping(&self, groups: &Groups, having: Option<&ast::Expr>, over: &SchemaRef) -> Result<Grouping, SqlError> {
        let key =
            |key| self.compile(key, over).map(|key| if groups.are_outputs { key } else { key.unrounded(self.width) });
        let keys: Vec<_> = groups.keys.iter().map(key).collect::<Result<_, _>>()?;
        let calls: Vec<_> = groups
            .aggregates
            .iter()
            .map(|aggregate| self.aggregate(aggregate, groups, over))
            .collect::<Result<_, _>>()?;
        let key_fields = keys
            .iter()
            .enumerate()
            .map(|(i, key)| (operand_field(key_name(i), key.data_type(), key.shown_type()), Some(key)));
        let call_fields = calls.iter().enumerate().map(|(i, call)| {
            (operand_field(aggregate_name(i), &call.output, call.shown.as_ref()), call.argument.as_ref())
        });
        let fields = key_fields
            .chain(call_fields)
            .map(|(field, of)| Collation::mark(field, of.and_then(|it| it.named_collation(over))));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let having = having.map(|condition| self.condition(condition, &schema)).transpose()?;
        let collations = keys.iter().map(|key| self.collation_of(key, over)).collect();
        Ok(Grouping { keys, collations, aggregates: calls, schema, having })
    }

    fn aggregate(
        &self,
        aggregate: &AggregateCall,
        groups: &Groups,
        over: &SchemaRef,
    ) -> Result<PlannedAggregate, SqlError> {
        let inner = aggregate.argument.iter().chain(&aggregate.filter);
        for expr in inner {
            if self.has_aggregate(expr)? {
                return Err(SqlError::at(self.text, expr.span(), "aggregates cannot be nested"));
            }
        }
        let compile = if matches!(aggregate.function, Function::Sum | Function::Avg) {
            Expr::compile_number
        } else {
            Expr::compile
        };
        let argument = aggregate
            .argument
            .as_ref()
            .map(|argument| compile(argument, &self.scope(over)))
            .transpose()?
            .map(|argument| argument.unrounded(self.width));
        let filter = aggregate.filter.as_ref().map(|filter| self.condition(filter, over)).transpose()?;
        let argument_type = argument.as_ref().map_or(&DataType::Int64, Expr::data_type);
        let shown = argument.as_ref().and_then(Expr::shown_type);
        let (output, shown) =
            unrounded_output(aggregate.function, argument_type, shown, self.width).map_err(|reason| {
                let place = aggregate.argument.as_ref().map_or_else(Span::empty, Spanned::span);
                SqlError::at(self.text, place, reason)
            })?;
        let column = aggregate.argument.as_ref().and_then(|argument| self.place_of(argument));
        let caution = column.and_then(|column| match self.view {
            Some(view) => caution(&view.metric.table, aggregate.function, view.place_in_metric(column)?),
            None => caution(self.table, aggregate.function, column),
        });
        let place = |column: usize| over.index_of(self.table.schema.field(column).name()).ok();
        let currency = self.currency_to_check(aggregate, groups).map(|currency| currency.moved(place));
        let collation = argument.as_ref().map_or(Collation::Bytes, |argument| self.collation_of(argument, over));
        let has_filter = |other: &AggregateCall| other.filter == aggregate.filter;
        let has_values = |other: &&AggregateCall| {
            [other.function, aggregate.function] == [Function::CountDistinct; 2] && other.argument == aggregate.argument
        };
        let shares_values = groups.aggregates.iter().filter(has_values).count() > 1;
        Ok(PlannedAggregate {
            first_with_filter: groups.aggregates.iter().position(has_filter).expect("it is one of them"),
            first_with_values: groups.aggregates.iter().position(|it| has_values(&it)).filter(|_| shares_values),
            collation,
            function: aggregate.function,
            argument,
            filter,
            output,
            shown,
            caution,
            currency,
        })
    }

    /// Of an aggregate's amounts, unless the query groups by it, or looks for several itself, by their least and greatest.
    fn currency_to_check(&self, aggregate: &AggregateCall, groups: &Groups) -> Option<AmountCurrency<usize>> {
        if self.money.is_empty() || matches!(aggregate.function, Function::Count | Function::CountDistinct) {
            return None;
        }
        let find = |name: &ast::Expr| self.place_of(name).map(|place| (place, self.money[place]));
        let currency = amounts::of_expression(aggregate.argument.as_ref()?, &find).currency?;
        let is_it = |expr: &ast::Expr| self.place_of(expr).map(AmountCurrency::In) == Some(currency);
        let has =
            |function| groups.aggregates.iter().any(|it| it.function == function && it.argument.iter().any(is_it));
        let is_kept_apart = groups.keys.iter().any(is_it) || has(Function::Min) && has(Function::Max);
        (!is_kept_apart).then_some(currency)
    }

    /// In the table, if the expression is just a column.
    fn place_of(&self, expr: &ast::Expr) -> Option<usize> {
        let ast::Expr::Identifier(name) = without_parentheses(expr) else { return None };
        self.table.schema.index_of(&name.value).ok()
    }

    fn columns_of_rows(
        &self,
        outputs: &Outputs<'_>,
        order: &[(OrderTarget, SortOrder)],
        over: &SchemaRef,
    ) -> Result<Vec<usize>, SqlError> {
        let exprs = outputs.columns.iter().map(|output| &output.ast).chain(order.iter().filter_map(|(o, _)| o.expr()));
        let exprs: Vec<_> = exprs.map(|expr| self.compile(expr, over)).collect::<Result<_, _>>()?;
        Ok(ascending(exprs.iter().flat_map(Expr::columns)))
    }

    fn row_count(&self, expr: Option<ast::Expr>, clause: &str) -> Result<Option<Expr>, SqlError> {
        let Some(ast) = expr else { return Ok(None) };
        let expr = self.compile(&ast, &Schema::empty())?;
        match expr.data_type() {
            DataType::Int64 | DataType::Null => Ok(Some(expr)),
            other => {
                let message = format!("{clause} needs an int, not {}", type_name(other));
                Err(SqlError::at(self.text, ast.span(), message))
            }
        }
    }

    fn condition(&self, expr: &ast::Expr, over: &Schema) -> Result<Expr, SqlError> {
        let compiled = Expr::compile_condition(expr, &self.scope(over))?;
        match compiled.data_type() {
            DataType::Boolean | DataType::Null => Ok(compiled),
            other => {
                let message = format!("a condition is bool, this is {}", type_name(other));
                Err(SqlError::at(self.text, expr.span(), message))
            }
        }
    }

    fn collation_of(&self, expr: &Expr, over: &Schema) -> Collation {
        expr.named_collation(over).unwrap_or(self.collation)
    }

    fn compile(&self, expr: &ast::Expr, over: &Schema) -> Result<Expr, SqlError> {
        Expr::compile(expr, &self.scope(over))
    }

    fn scope<'s>(&'s self, schema: &'s Schema) -> NameScope<'s> {
        NameScope {
            schema,
            text: self.text,
            params: self.params,
            is_query: true,
            collation: self.collation,
            limit: self.limit,
        }
    }
}

impl Grouping {
    fn columns(&self) -> Vec<usize> {
        let calls = self.aggregates.iter().flat_map(|aggregate| aggregate.argument.iter().chain(&aggregate.filter));
        let currencies = self.aggregates.iter().filter_map(|aggregate| aggregate.currency?.column());
        ascending(self.keys.iter().chain(calls).flat_map(Expr::columns).chain(currencies))
    }
}

fn ascending(columns: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut columns: Vec<usize> = columns.collect();
    columns.sort_unstable();
    columns.dedup();
    columns
}

fn direction(item: &OrderItem) -> SortOrder {
    SortOrder {
        descending: item.descending,
        nulls_first: item.nulls_first.unwrap_or(item.descending),
        ..SortOrder::default()
    }
}

/// Names in the grouped schema. No column of a table starts with an underscore.
fn key_name(index: usize) -> String {
    format!("_key{index}")
}

fn aggregate_name(index: usize) -> String {
    format!("_call{index}")
}

fn column(name: String, span: Span) -> ast::Expr {
    ast::Expr::Identifier(Ident { value: name, quote_style: None, span })
}

fn answer_schema(outputs: &Outputs<'_>, compiled: &[Expr]) -> Arc<Schema> {
    let named = outputs.columns.iter().zip(compiled);
    let fields = named.map(|(output, expr)| Field::new(&output.name, expr.data_type().clone(), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

#[cfg(test)]
#[path = "planner_tests.rs"]
mod tests;
