//! Plans what is around a `select`: `with`, set operations, `values` and `limit`. Pure.
//!
//! Invariant: the columns of a set operation have the type that `coalesce` of them would have.

use holdfast_model::aggregate_call::Function;
use holdfast_model::sql_error::SqlErrorKind;
use sqlparser::ast::{self, LimitClause, OrderByExpr, OrderByKind, SetExpr, SetOperator, SetQuantifier, Spanned};
use sqlparser::tokenizer::Span;

use super::names::{Aliases, VisibleNames};
use super::{Binder, Planned, recursion};
use crate::engine::order::{Slice, SortOrder};
use crate::relational::columns::ColumnNumber;
use crate::relational::currencies;
use crate::relational::plan::{
    ALL_ROWS, GroupBy, PlanOperator, Relation, WindowBy, WindowCall, WindowFrame, WindowFunction,
};
use crate::relational::syntax::has_foreign_end;
use crate::relational::trees::{collated, written};

/// Otherwise it compares rows, and more digits would change which of them stay.
fn keeps_all_rows(body: &SetExpr) -> bool {
    match body {
        SetExpr::Select(select) => select.distinct != Some(ast::Distinct::Distinct),
        SetExpr::Query(query) => keeps_all_rows(&query.body),
        SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier: SetQuantifier::All, right } => {
            keeps_all_rows(left) && keeps_all_rows(right)
        }
        other => matches!(other, SetExpr::Values(_)),
    }
}

impl Binder<'_> {
    pub(super) fn query(&mut self, query: ast::Query) -> Planned<Relation> {
        self.query_of(query, None)
    }

    /// `recursive`: the name by which it may read itself.
    fn query_of(&mut self, mut query: ast::Query, recursive: Option<&ast::TableAlias>) -> Planned<Relation> {
        if has_foreign_end(&query) {
            return self.fail(query.span(), "a query ends with order by, limit and offset; nothing else may follow");
        }
        let visible = self.scope.with.len();
        query.with.take().map(|with| self.with(with)).transpose()?;
        let order = match query.order_by {
            None => Vec::new(),
            Some(ast::OrderBy { kind: OrderByKind::Expressions(order), interpolate: None }) => order,
            Some(other) => return self.fail(other.span(), "this form of order by is not supported"),
        };
        let place = start_of(&query.body);
        let mut relation =
            match recursive.filter(|_| order.is_empty() || matches!(*query.body, SetExpr::SetOperation { .. })) {
                Some(alias) => {
                    let all = recursion::plan(self, *query.body, alias)?;
                    if order.is_empty() { all } else { self.ordered(all, order)? }
                }
                None => self.body(*query.body, order)?,
            };
        match (self.slice(query.limit_clause, query.fetch, place)?, &mut relation.plan.operator) {
            (ALL_ROWS, _) => {}
            (wanted, PlanOperator::Sort { slice, .. }) if *slice == ALL_ROWS => *slice = wanted,
            (slice, operator) => {
                if let PlanOperator::Recursion(recursion) = operator {
                    recursion.most_rows = slice.end();
                }
                relation.plan.push(PlanOperator::Sort { order: Vec::new(), slice, per: Vec::new() });
            }
        }
        self.scope.with.truncate(visible);
        Ok(relation)
    }

    fn with(&mut self, with: ast::With) -> Planned<()> {
        let first = self.scope.with.len();
        for ast::Cte { alias, query, from, .. } in with.cte_tables {
            let name = &alias.name;
            if let Some(from) = from {
                return self.fail_as(SqlErrorKind::Syntax, from.span, "expected select before from");
            }
            if self.scope.with[first..].iter().any(|(known, _)| known.eq_ignore_ascii_case(&name.value)) {
                return self.fail(name.span, format!("with has two queries named '{}'", name.value));
            }
            let mut relation =
                self.with_digits(true, |binder| binder.query_of(*query, with.recursive.then_some(&alias)))?;
            if !relation.plan.outer_columns().is_empty() {
                return self.fail(name.span, "columns of an outer query are not supported in with: write it in from");
            }
            self.rename(&mut relation, &alias)?;
            currencies::keep_in_shared(&mut relation, &mut self.facts.columns);
            self.scope.with.push((alias.name.value, self.facts.shared.len()));
            self.facts.shared.push(relation);
        }
        Ok(())
    }

    fn slice(&self, limit: Option<LimitClause>, fetch: Option<ast::Fetch>, place: Span) -> Planned<Slice> {
        let (mut limit, offset) = match limit {
            None => (None, None),
            Some(LimitClause::OffsetCommaLimit { offset, limit }) => (Some(limit), Some(offset)),
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (limit, offset.map(|offset| offset.value))
            }
            Some(other) => return self.fail(other.span(), "this form of limit is not supported"),
        };
        if let Some(fetch) = fetch {
            if fetch.with_ties || fetch.percent || limit.is_some() {
                let place = fetch.quantity.map_or(place, |quantity| quantity.span());
                return self.fail(place, "this form of fetch is not supported: use limit, or rank() for ties");
            }
            limit = fetch.quantity.or_else(|| Some(written("1")));
        }
        let count = |expr: Option<ast::Expr>, what| expr.map_or(Ok(None), |expr| self.count(&expr, what));
        Ok(Slice { offset: count(offset, "offset")?.unwrap_or(0), limit: count(limit, "limit")? })
    }

    pub(super) fn body(&mut self, body: SetExpr, order: Vec<OrderByExpr>) -> Planned<Relation> {
        let relation = match body {
            SetExpr::Select(select) => return self.select(*select, order),
            // Quotients are rounded only after they are sorted.
            body if !order.is_empty() && keeps_all_rows(&body) => {
                self.with_digits(true, |binder| binder.body(body, Vec::new()))?
            }
            SetExpr::Query(query) => self.query(*query)?,
            SetExpr::Values(values) => self.values(values)?,
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let place = start_of(&right);
                let keeps_duplicates = match set_quantifier {
                    SetQuantifier::All => true,
                    SetQuantifier::None | SetQuantifier::Distinct => false,
                    _ => return self.fail(place, "by name is not supported: select the columns in the same order"),
                };
                let sides = vec![(self.body(*left, Vec::new())?, place), (self.body(*right, Vec::new())?, place)];
                self.set_operation(op, keeps_duplicates, sides)?
            }
            other => return self.fail(other.span(), "only select is supported"),
        };
        if order.is_empty() { Ok(relation) } else { self.ordered(relation, order) }
    }

    fn values(&mut self, values: ast::Values) -> Planned<Relation> {
        let mut rows = Vec::new();
        for row in values.rows {
            let (mut relation, place) = (Relation::default(), row.opening_token.0.span);
            for value in row.content {
                self.grow(0, place)?;
                let column = self.with_names(VisibleNames::default(), |binder| {
                    let value = binder.resolved(value, Aliases::No)?;
                    let value = binder.scalar(&mut relation.plan, value, None)?;
                    binder.result_column(&mut relation.plan, value)
                })?;
                relation.columns.push(column);
                relation.names.push(format!("column{}", relation.columns.len()));
            }
            rows.push((relation, place));
        }
        self.unify(&mut rows)?;
        Ok(self.union_all(rows))
    }

    pub(super) fn set_operation(
        &mut self,
        operator: SetOperator,
        keeps_duplicates: bool,
        mut sides: Vec<(Relation, Span)>,
    ) -> Planned<Relation> {
        self.unify(&mut sides)?;
        if operator == SetOperator::Union {
            let mut all = self.union_all(sides);
            if !keeps_duplicates {
                all.plan
                    .push(PlanOperator::distinct(all.columns.clone(), self.compiler().key_collations(&all.columns)));
            }
            return Ok(all);
        }
        for (number, (side, _)) in sides.iter_mut().enumerate() {
            side.columns.iter().for_each(|column| self.note_asked_days(*column));
            if keeps_duplicates {
                self.number_duplicates(side);
            }
            side.columns.push(self.column(&mut side.plan, written(&number.to_string()), None)?);
        }
        let mut all = self.union_all(sides);
        let side = all.columns.pop().expect("it was just added");
        let calls = vec![self.plain_call(Function::Min, side.ast())?, self.plain_call(Function::Max, side.ast())?];
        let (first, last) = (calls[0].output, calls[1].output);
        let collations = self.compiler().key_collations(&all.columns);
        all.plan.push(PlanOperator::Group(GroupBy {
            sets: vec![all.columns.clone()],
            collations,
            set_number: None,
            calls,
        }));
        let stays =
            if operator == SetOperator::Intersect { format!("{first} < {last}") } else { format!("{last} = 0") };
        all.plan.restrict(vec![self.compiler().predicate(written(&stays))?]);
        all.columns.truncate(all.names.len());
        Ok(all)
    }

    /// With their numbers equal rows differ, so `except all` is `except`.
    fn number_duplicates(&mut self, side: &mut Relation) {
        let output = self.facts.columns.add_int("duplicate");
        let calls = vec![WindowCall { output, function: WindowFunction::RowNumber, frame: WindowFrame::PARTITION }];
        let collations = self.compiler().key_collations(&side.columns);
        // Which spellings stay must not depend on the order of reading.
        let order = collations.keys().map(|key| (*key, SortOrder::default())).collect();
        side.plan.push(PlanOperator::Window(WindowBy { partition: side.columns.clone(), collations, order, calls }));
        side.columns.push(output);
    }

    /// Converts the columns in each place to one type.
    fn unify(&mut self, parts: &mut [(Relation, Span)]) -> Planned<()> {
        let width = parts[0].0.columns.len();
        if let Some((other, place)) = parts.iter().find(|(part, _)| part.columns.len() != width) {
            return self
                .fail(*place, format!("this has {} columns, and what is before it {width}", other.columns.len()));
        }
        for index in 0..width {
            let values: Vec<_> = parts.iter().map(|(part, place)| self.untyped(part.columns[index], *place)).collect();
            let (to, shown) = self.compiler().unrounded_type(values.clone())?;
            let named = parts.iter().find_map(|(part, _)| self.facts.columns[part.columns[index]].collation);
            let values = values.into_iter().map(|value| named.into_iter().fold(value, collated));
            for ((part, _), value) in parts.iter_mut().zip(values) {
                let before = &self.facts.columns[part.columns[index]];
                let (origin, money) = (before.origin.clone(), before.money);
                part.columns[index] = self.column(&mut part.plan, value, Some(&to))?;
                self.facts.columns[part.columns[index]].shown.clone_from(&shown);
                self.facts.columns[part.columns[index]].origin = origin;
                self.facts.columns[part.columns[index]].money = money;
            }
        }
        Ok(())
    }

    /// The column, or the `null` that it stands for.
    pub(super) fn untyped(&self, column: ColumnNumber, place: Span) -> ast::Expr {
        if self.facts.columns[column].is_null { written("null") } else { column.at(place) }
    }

    fn union_all(&mut self, parts: Vec<(Relation, Span)>) -> Relation {
        let (names, known) = (parts[0].0.names.clone(), &mut self.facts.columns);
        let (inputs, sources): (Vec<_>, Vec<_>) = parts.into_iter().map(|(part, _)| (part.plan, part.columns)).unzip();
        let merge = |index: usize| {
            let mut merged = known[sources[0][index]].clone();
            for other in sources.iter().map(|columns| &known[columns[index]]) {
                merged.origin = merged.origin.or_else(|| other.origin.clone());
                merged.is_null &= other.is_null;
                merged.is_callers &= other.is_callers;
                merged.has_own_clocks |= other.has_own_clocks;
                merged.spans_cut |= other.spans_cut;
                merged.time_of.extend(other.time_of.iter().cloned());
            }
            known.add(merged)
        };
        let columns: Vec<_> = (0..sources[0].len()).map(merge).collect();
        currencies::mark_copies(&columns, &sources.iter().map(Vec::as_slice).collect::<Vec<_>>(), known);
        Relation { plan: PlanOperator::Union { columns: columns.clone(), sources }.over(inputs), names, columns }
    }
}

/// Without a walk over the whole tree.
pub fn start_of(body: &SetExpr) -> Span {
    match body {
        SetExpr::Select(select) => select.select_token.0.span,
        SetExpr::Query(query) => start_of(&query.body),
        SetExpr::SetOperation { left, .. } => start_of(left),
        other => other.span(),
    }
}
