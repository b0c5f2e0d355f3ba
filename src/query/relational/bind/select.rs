//! Plans one `select`, clause by clause in the order in which they apply. Pure.
//!
//! Invariant: aliases, ordinals and names of columns mean what they mean in single-table queries.

use sqlparser::ast::{self, OrderByExpr, OrderBySort, SelectItem, SelectItemQualifiedWildcardKind, Spanned};

use super::aggregates::is_aggregate;
use super::grouping::GroupKeySets;
use super::names::{Aliases, VisibleNames};
use super::windows::is_window;
use super::{Binder, Planned, ungrouped};
use crate::engine::order::SortOrder;
use crate::relational::columns::ColumnNumber;
use crate::relational::currencies;
use crate::relational::plan::{ALL_ROWS, PlanNode, PlanOperator, Relation};
use crate::relational::syntax::foreign_clause;
use crate::relational::trees::{columns_in, has_part, is_same};
use crate::sql::outputs::{OrderTarget, OutputColumn, Outputs, name_of};
use crate::sql::pruning::conjuncts;
use crate::sql::rewrite::without_parentheses;

type Order = Vec<(OrderTarget, SortOrder)>;

impl<'a> Binder<'a> {
    pub(super) fn select(&mut self, mut select: ast::Select, order: Vec<OrderByExpr>) -> Planned<Relation> {
        if let Some(message) = foreign_clause(&select) {
            return self.fail(select.select_token.0.span, message);
        }
        let mut tables = self.tables(std::mem::take(&mut select.from))?;
        tables.names.windows = std::mem::take(&mut select.named_window);
        self.with_names(tables.names, |binder| binder.clauses(tables.plan, select, order))
    }

    fn clauses(&mut self, mut plan: PlanNode, select: ast::Select, order: Vec<OrderByExpr>) -> Planned<Relation> {
        let mut conditions = Vec::new();
        for condition in select.selection.into_iter().flat_map(conjuncts) {
            let mut condition = self.resolved(condition, Aliases::No)?;
            self.refuse_calls(&mut condition, "where")?;
            conditions.push(condition);
        }
        self.filter(&mut plan, conditions)?;
        let mut outputs = self.outputs(select.projection)?;
        let keys = self.group_keys(select.group_by, &outputs)?;
        let mut order = self.order(order, &outputs)?;
        let mut having = select.having.map(|it| self.resolved(it, Aliases::First(&outputs, &keys.keys))).transpose()?;
        let mut qualify = select.qualify.map(|it| self.resolved(it, Aliases::Last(&outputs))).transpose()?;
        let is_distinct = select.distinct == Some(ast::Distinct::Distinct);
        if let Some(other) = order.iter().find_map(|(target, _)| target.expr()).filter(|_| is_distinct)
            && !keys.are_all_in(&outputs)
        {
            return self.fail(other.span(), "with select distinct, order by takes only selected columns");
        }
        // Groups whose keys are all selected differ anyway.
        let is_distinct = is_distinct && !keys.are_all_in(&outputs);
        let selected = outputs.columns.iter_mut().map(|output| &mut output.ast);
        let ordered = order.iter_mut().filter_map(|(target, _)| target.expr_mut());
        let mut later: Vec<_> = selected.chain(ordered).chain(&mut qualify).collect();
        let sole_values = match is_grouped(&keys, &mut later, having.as_mut()) {
            true => self.group(&mut plan, keys, later.iter_mut().map(|expr| &mut **expr).chain(&mut having))?,
            false => Vec::new(),
        };
        having.iter_mut().try_for_each(|having| self.refuse_calls(having, "having"))?;
        ungrouped::filter_and_check(self, &mut plan, having.into_iter().flat_map(conjuncts).collect(), sole_values)?;
        self.windows(&mut plan, later)?;
        self.filter(&mut plan, qualify.into_iter().flat_map(conjuncts).collect())?;
        self.result(plan, outputs, order, is_distinct)
    }

    /// `order by` over the result of a set operation.
    pub(super) fn ordered(&mut self, relation: Relation, order: Vec<OrderByExpr>) -> Planned<Relation> {
        self.with_names(VisibleNames::of("", &relation.names, &relation.columns), |binder| {
            let outputs = binder.outputs(vec![SelectItem::Wildcard(ast::WildcardAdditionalOptions::default())])?;
            let order = binder.order(order, &outputs)?;
            binder.result(relation.plan, outputs, order, false)
        })
    }

    fn result(&mut self, plan: PlanNode, outputs: Outputs<'_>, order: Order, is_distinct: bool) -> Planned<Relation> {
        let mut result = Relation { plan, ..Relation::default() };
        let mut selected = Vec::new();
        for OutputColumn { name, ast, .. } in outputs.columns {
            let named = ColumnNumber::of(&ast);
            let value = self.scalar(&mut result.plan, ast, None)?;
            selected.push(value.clone());
            let mut column = self.result_column(&mut result.plan, value)?;
            if named != Some(column) {
                currencies::mark_computed(column, &mut result.plan, &mut self.facts.columns);
            }
            // Above a subquery, grouping sets may make one of the two null.
            if result.columns.contains(&column) {
                let same = self.compiler().scalar(column.ast(), None)?.unrounded(self.input.width);
                column = self.facts.columns.add_like(column);
                result.plan.compute(column, same);
            }
            if self.facts.columns[column].origin.is_none() {
                self.facts.columns[column].name.clone_from(&name);
            }
            result.columns.push(column);
            result.names.push(name);
        }
        if is_distinct {
            self.note_groups(&result.columns);
            result
                .plan
                .push(PlanOperator::distinct(result.columns.clone(), self.compiler().key_collations(&result.columns)));
        }
        let key = |(target, direction)| {
            let column = match target {
                // Only the selected columns are left.
                OrderTarget::Output(index) if is_distinct => result.columns[index],
                OrderTarget::Output(index) => match self.compiler().sorted_quotient(&selected[index])? {
                    Some(quotient) => self.column_of(&mut result.plan, quotient)?,
                    None => result.columns[index],
                },
                OrderTarget::Expr(expr) => {
                    let value = self.scalar(&mut result.plan, expr, None)?;
                    let value = self.compiler().sorted_quotient(&value)?.unwrap_or(value);
                    self.result_column(&mut result.plan, value)?
                }
            };
            Ok((column, direction))
        };
        let order: Vec<_> = order.into_iter().map(key).collect::<Planned<_>>()?;
        if !order.is_empty() {
            result.plan.push(PlanOperator::Sort {
                order: self.compiler().order_by(order),
                slice: ALL_ROWS,
                per: Vec::new(),
            });
        }
        Ok(result)
    }

    fn outputs(&mut self, items: Vec<SelectItem>) -> Planned<Outputs<'a>> {
        let mut columns = Vec::new();
        for item in items {
            match item {
                SelectItem::ExprWithAlias { expr, alias } => {
                    let ast = self.resolved(expr, Aliases::No)?;
                    columns.push(OutputColumn { name: alias.value, has_alias: true, ast });
                }
                SelectItem::UnnamedExpr(expr) => {
                    let name = self.output_name(&expr).unwrap_or_else(|| format!("column{}", columns.len() + 1));
                    columns.push(OutputColumn { name, has_alias: false, ast: self.resolved(expr, Aliases::No)? });
                }
                SelectItem::Wildcard(options) => columns.extend(self.star(None, &options)?),
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options)
                    if name.0.len() == 1 =>
                {
                    columns.extend(self.star(name.0[0].as_ident(), &options)?);
                }
                other => return self.fail(other.span(), "this is not supported in select"),
            }
        }
        Ok(Outputs { text: self.scope.text, columns, qualified: Default::default() })
    }

    /// A column is named as its table writes it.
    fn output_name(&self, expr: &ast::Expr) -> Option<String> {
        let (table, name) = match without_parentheses(expr) {
            ast::Expr::Identifier(name) => (None, name),
            ast::Expr::CompoundIdentifier(names) => (names.iter().nth_back(1), names.last()?),
            ast::Expr::Cast { expr, .. } | ast::Expr::Collate { expr, .. } => return self.output_name(expr),
            other => return name_of(other),
        };
        Some(self.names().find(table, name).first().map_or(&name.value, |found| &found.name).clone())
    }

    fn star(
        &mut self,
        table: Option<&ast::Ident>,
        options: &ast::WildcardAdditionalOptions,
    ) -> Planned<Vec<OutputColumn>> {
        let place = options.wildcard_token.0.span;
        let all: Vec<(String, ColumnNumber)> =
            self.names().all_of(table).map(|it| (it.name.clone(), it.column)).collect();
        if *options != ast::WildcardAdditionalOptions::default() {
            return self.fail(place, "'*' takes no options: name the columns");
        }
        if all.is_empty() {
            return table.map_or_else(|| self.fail(place, "'*' needs from and a table"), |it| self.unknown_table(it));
        }
        self.grow(all.len(), place)?;
        all.iter().for_each(|(_, column)| self.facts.columns[*column].is_used = true);
        Ok(all
            .into_iter()
            .map(|(name, column)| OutputColumn { name, has_alias: false, ast: column.at(place) })
            .collect())
    }

    fn order(&mut self, order: Vec<OrderByExpr>, outputs: &Outputs<'_>) -> Planned<Order> {
        let mut keys = Vec::new();
        for item in order {
            let direction = self.direction(&item)?;
            let index = match without_parentheses(&item.expr) {
                ast::Expr::Value(value) => Some(outputs.ordinal(value, "order by")?),
                ast::Expr::Identifier(name) => outputs.with_alias(name).or_else(|| self.selected_as(name, outputs)),
                _ => None,
            };
            let target = match index {
                Some(index) => OrderTarget::Output(index),
                None => {
                    let expr = self.resolved(item.expr, Aliases::Last(outputs))?;
                    let same = outputs.columns.iter().position(|output| is_same(&output.ast, &expr));
                    same.map_or(OrderTarget::Expr(expr), OrderTarget::Output)
                }
            };
            keys.push((target, direction));
        }
        Ok(keys)
    }

    /// The only selected column with a name that the tables have not, or more than once.
    pub(super) fn selected_as(&self, name: &ast::Ident, outputs: &Outputs<'_>) -> Option<usize> {
        let mut named = outputs.columns.iter().enumerate().filter(|(_, it)| it.name.eq_ignore_ascii_case(&name.value));
        let (index, _) = named.next()?;
        (named.next().is_none() && self.names().find(None, name).len() != 1).then_some(index)
    }

    pub(super) fn direction(&self, item: &OrderByExpr) -> Planned<SortOrder> {
        if item.with_fill.is_some() || matches!(item.options.sort, Some(OrderBySort::Using(_))) {
            return self.fail(item.expr.span(), "order by takes asc, desc, nulls first and nulls last");
        }
        let descending = item.options.sort == Some(OrderBySort::Desc);
        Ok(SortOrder {
            descending,
            nulls_first: item.options.nulls_first.unwrap_or(descending),
            ..SortOrder::default()
        })
    }

    pub(super) fn refuse_calls(&self, condition: &mut ast::Expr, clause: &str) -> Planned<()> {
        if has_part(condition, &mut is_window) {
            let message = format!("window functions are not allowed in {clause}: use qualify, or a subquery");
            return self.fail(condition.span(), message);
        }
        if has_part(condition, &mut is_aggregate) {
            return self.fail(condition.span(), format!("aggregates are not allowed in {clause}: use having"));
        }
        Ok(())
    }
}

/// `having` alone makes one group of all rows. But if the query has their columns, it filters them, as in MySQL.
fn is_grouped(keys: &GroupKeySets, later: &mut [&mut ast::Expr], having: Option<&mut ast::Expr>) -> bool {
    let has_having = having.is_some();
    let mut all: Vec<&mut ast::Expr> = later.iter_mut().map(|expr| &mut **expr).chain(having).collect();
    keys.is_written
        || all.iter_mut().any(|expr| has_part(expr, &mut is_aggregate))
        || has_having && all.iter_mut().all(|expr| columns_in(expr).is_empty())
}
