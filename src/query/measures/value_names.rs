//! Resolves the names in a query's expressions, and follows each measure through them. Pure.
//!
//! Invariant: a name behind another table's name is never a measure. No sum of a measure that does not add up goes unnoticed.

use holdfast_model::aggregate_call::{Function, function_name};
use holdfast_model::aggregate_table::{BitFold, SqlAggregate, aggregate_named};
use holdfast_model::expr::written_name;
use holdfast_model::sql_error::SqlErrorKind;
use holdfast_model::suggestions::advice;
use sqlparser::ast::{
    self, BinaryOperator, DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
};
use sqlparser::tokenizer::Span;

use super::named_rows::{Lineage, MeasureNumber, NamedColumn, NamedRows, Reach};
use super::null_visibility::NullVisibility;
use super::query_names::NameResolver;
use super::table_use::{CallForm, Certainty, MeasureCall, Mention};
use crate::QueryError;
use crate::relational::trees::has_part;
use crate::sql::query_parts::{self, place_of};
use crate::sql::rewrite::without_parentheses;

/// They give null if their first argument is.
const KEEPING_NULLS: [&str; 9] = ["abs", "ceil", "ceiling", "floor", "format", "nullif", "round", "trunc", "truncate"];
/// They give one of their values, or one like them.
const KEEPING_VALUES: [&str; 16] = [
    "any_value",
    "avg",
    "coalesce",
    "first_value",
    "greatest",
    "if",
    "ifnull",
    "lag",
    "last_value",
    "lead",
    "least",
    "max",
    "median",
    "min",
    "nth_value",
    "sum",
];

impl NameResolver<'_> {
    /// For a value whose null the answer does not show.
    pub fn hide(&mut self, lineage: &Lineage) {
        if lineage.0.keys().any(|measure| self.readable[*measure].may_be_unknown()) {
            self.found.nulls = NullVisibility::Hidden;
        }
    }

    /// For an expression whose value does not reach the answer.
    pub fn condition(&mut self, expr: &mut Expr) -> Result<(), QueryError> {
        let lineage = self.lineage(expr)?;
        self.hide(&lineage);
        Ok(())
    }

    pub fn lineage(&mut self, expr: &mut Expr) -> Result<Lineage, QueryError> {
        if let Some(query) = query_parts::subquery(expr) {
            let rows = self.query(query)?;
            self.hide_cut(&rows);
            self.hide(&rows.lineage());
            if matches!(expr, Expr::Subquery(_)) {
                return Ok(rows.lineage());
            }
        }
        match expr {
            Expr::Identifier(name) => Ok(self.unqualified(name)),
            Expr::CompoundIdentifier(names) => Ok(self.qualified(names)),
            Expr::Function(_) => self.call(expr),
            Expr::Nested(inner)
            | Expr::Cast { expr: inner, .. }
            | Expr::UnaryOp { expr: inner, .. }
            | Expr::Ceil { expr: inner, .. }
            | Expr::Floor { expr: inner, .. } => self.lineage(inner),
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right),
            Expr::Case { operand, conditions, else_result, .. } => {
                let mut all = Lineage::default();
                operand.iter_mut().try_for_each(|operand| self.condition(operand))?;
                conditions.iter_mut().try_for_each(|when| self.condition(&mut when.condition))?;
                for result in conditions.iter_mut().map(|when| &mut when.result).chain(else_result.as_deref_mut()) {
                    all.add(&self.lineage(result)?);
                }
                self.hide(&all);
                Ok(all)
            }
            other => {
                query_parts::operands(other).into_iter().try_for_each(|operand| self.condition(operand))?;
                Ok(Lineage::default())
            }
        }
    }

    fn binary(&mut self, left: &mut Expr, op: &BinaryOperator, right: &mut Expr) -> Result<Lineage, QueryError> {
        use BinaryOperator::{And, Divide, Minus, Multiply, Or, Plus, Spaceship};
        let mut all = self.lineage(left)?;
        let is_left_plain = all.0.is_empty();
        all.add(&self.lineage(right)?);
        if all.0.is_empty() {
            return Ok(all);
        }
        if matches!(op, And | Or | Spaceship) {
            self.hide(&all);
        }
        // A ratio times its weight does add up.
        let is_same_kind = match op {
            Plus | Minus => true,
            Multiply => is_constant(right) || is_left_plain && is_constant(left),
            Divide => is_constant(right),
            _ => false,
        };
        Ok(if is_same_kind { all } else { all.as_input() })
    }

    fn call(&mut self, expr: &mut Expr) -> Result<Lineage, QueryError> {
        let place = place_of(expr).unwrap_or_else(Span::empty);
        let Expr::Function(call) = &*expr else { return Ok(Lineage::default()) };
        let name = function_name(call).unwrap_or_default();
        if let Some(measure) = self.measure_call(call, &name, place)? {
            return Ok(Lineage::of(measure));
        }
        let aggregate = aggregate_named(&name).filter(|_| call.over.is_none());
        let outside = self.scope().aggregate.clone();
        self.scope().combines_rows |= aggregate.is_some() || call.over.is_some();
        if aggregate.is_some() {
            self.scope().aggregate = Some(Ident::with_span(place, &name));
        }
        let all = match self.passed_measure(call, &name) {
            Some(measure) => {
                self.scope().sums.push(MeasureCall { place, measure, form: CallForm::Sum, answer_column: None });
                Lineage::of(measure)
            }
            None => {
                let is_counting = aggregate.is_some_and(|kind| counts_repeated_rows(call, kind));
                self.scope().counting.extend(is_counting.then_some(place));
                self.arguments(expr, &name)?
            }
        };
        self.scope().aggregate = outside;
        let is_unsummable = |(measure, reach): (&usize, &Reach)| {
            *reach == Reach::Itself && !self.readable[*measure].formula.adds_up_over_time()
        };
        if name == "sum" && all.0.iter().any(is_unsummable) {
            self.found.doubtful_sums.push(place);
        }
        if KEEPING_NULLS.contains(&written_name(&name)) {
            return Ok(all);
        }
        self.hide(&all);
        Ok(if KEEPING_VALUES.contains(&written_name(&name)) { all } else { Lineage::default() })
    }

    /// Of those that a call's value is made of. Its other parts decide, as conditions do.
    fn arguments(&mut self, call: &mut Expr, name: &str) -> Result<Lineage, QueryError> {
        let values = match written_name(name) {
            "if" => 1..3,
            "coalesce" | "ifnull" | "greatest" | "least" => 0..usize::MAX,
            _ => 0..1,
        };
        let mut all = Lineage::default();
        for (index, operand) in query_parts::operands(call).into_iter().enumerate() {
            if values.contains(&index) { all.add(&self.lineage(operand)?) } else { self.condition(operand)? }
        }
        Ok(all)
    }

    fn measure_named(&self, name: &str) -> Option<MeasureNumber> {
        self.readable.iter().position(|measure| measure.name.eq_ignore_ascii_case(name))
    }

    /// The measure of `measure(x)`, or of a sum that means it.
    fn measure_call(
        &mut self,
        call: &ast::Function,
        function: &str,
        place: Span,
    ) -> Result<Option<MeasureNumber>, QueryError> {
        let Some(own) = self.scope().own_table() else { return Ok(None) };
        let Some(argument) = sole_argument(call) else { return Ok(None) };
        let names = names_of(argument);
        let is_plain = call.filter.is_none() && call.over.is_none();
        let form = match function {
            _ if names.is_empty() => return Ok(None),
            "measure" => CallForm::Measure,
            "sum" if is_plain && matches!(argument, Expr::Nested(_)) => CallForm::SumOfParentheses,
            "sum" if is_plain => CallForm::Sum,
            _ => return Ok(None),
        };
        let measure = match names {
            [table, rest @ ..]
                if !rest.is_empty() && table.value.eq_ignore_ascii_case(&self.found.tables[own].name) =>
            {
                self.measure_named(&dotted(rest)).or_else(|| self.measure_named(&dotted(names)))
            }
            [table, name] if form != CallForm::Measure && self.has_column(table, name) => None,
            _ => self.measure_named(&dotted(names)),
        };
        let Some(measure) = measure else {
            return if form == CallForm::Measure { Err(self.unknown_measure(names)) } else { Ok(None) };
        };
        if !is_plain {
            let message = "a measure takes no `filter` or `over`; use where, or sum(measure(…)) over (…)";
            return Err(self.error(place, message).into());
        }
        self.scope().combines_rows = true;
        self.found.tables[own].calls.push(MeasureCall { place, measure, form, answer_column: None });
        Ok(Some(measure))
    }

    fn unknown_measure(&self, names: &[Ident]) -> QueryError {
        let name = dotted(names);
        if !self.input.caller.has_list() && self.input.measures.get(&name).is_some() {
            let message =
                format!("the token may not read what '{name}' is computed from: it needs the scope rows, and an owner");
            return self.error(names[0].span, message).into();
        }
        let known = advice(&name, self.readable.iter().map(|it| it.name.as_str()));
        let error = self.error(names[0].span, format!("there is no measure '{name}'{known}"));
        error.of_kind(SqlErrorKind::UnknownName).into()
    }

    /// The measure of a plain sum over a subquery that only passes it on.
    fn passed_measure(&self, call: &ast::Function, function: &str) -> Option<MeasureNumber> {
        let [rows @ NamedRows { projects: Some(_), .. }] = self.scopes.last()?.tables.as_slice() else { return None };
        let is_plain_sum = function == "sum" && call.filter.is_none() && call.over.is_none();
        let name = match names_of(sole_argument(call).filter(|_| is_plain_sum)?) {
            [name] => name,
            [table, name] if table.value.eq_ignore_ascii_case(&rows.name) => name,
            _ => return None,
        };
        let mut found = rows.find(&name.value);
        found.next()?.measure.filter(|_| found.next().is_none())
    }

    fn has_column(&self, table: &Ident, name: &Ident) -> bool {
        let mut all = self.scopes.iter().flat_map(|scope| &scope.tables);
        all.any(|rows| {
            rows.name.eq_ignore_ascii_case(&table.value) && (rows.is_open || rows.find(&name.value).next().is_some())
        })
    }

    fn unqualified(&mut self, name: &Ident) -> Lineage {
        let mut found = Lineage::default();
        let mut certainty = Certainty::Sure;
        let scope = self.scope();
        let is_alias = |it: &&NamedColumn| it.has_alias && it.name.eq_ignore_ascii_case(&name.value);
        let alias = scope.selected.iter().find(is_alias).filter(|_| scope.aggregate.is_none());
        let is_selected = alias.is_some();
        found.add(&alias.map(|column| column.lineage.clone()).unwrap_or_default());
        for depth in (0..self.scopes.len()).rev() {
            certainty = Self::certainty(&self.scopes[depth], &name.value, certainty);
            if is_selected && certainty == Certainty::Sure {
                certainty = Certainty::OrAlias;
            }
            let mut is_found = is_selected;
            for index in 0..self.scopes[depth].tables.len() {
                let lineage = self.column_of(depth, index, name, certainty);
                is_found |= lineage.is_some();
                found.add(&lineage.unwrap_or_default());
            }
            if is_found {
                break;
            }
        }
        found
    }

    fn qualified(&mut self, names: &[Ident]) -> Lineage {
        let [.., table, name] = names else { return Lineage::default() };
        for depth in (0..self.scopes.len()).rev() {
            let is_it = |rows: &NamedRows| rows.name.eq_ignore_ascii_case(&table.value);
            if let Some(index) = self.scopes[depth].tables.iter().position(is_it) {
                return self.column_of(depth, index, name, Certainty::Sure).unwrap_or_default();
            }
        }
        // A metric's own measure has a dot in its name.
        self.unqualified(&Ident::with_span(names[0].span, dotted(names)))
    }

    /// Looks for the name in one table of one scope. `None`: that has no such column.
    fn column_of(&mut self, depth: usize, index: usize, name: &Ident, certainty: Certainty) -> Option<Lineage> {
        let scope = &self.scopes[depth];
        let rows = &scope.tables[index];
        let mut found: Option<Lineage> = None;
        rows.find(&name.value).for_each(|column| found.get_or_insert_default().add(&column.lineage));
        if let Some(lineage) = found {
            self.scopes[depth].reads_measures |= !lineage.0.is_empty();
            return Some(lineage);
        }
        for table in rows.table.iter().chain(&rows.groups_of) {
            let mention = Mention { name: name.clone(), certainty, aggregate: scope.aggregate.clone() };
            self.found.tables[*table].mentions.push(mention);
        }
        let measure = self.measure_named(&name.value).filter(|_| rows.table.is_some());
        let has_it = (rows.table.is_some() || !rows.groups_of.is_empty()) && self.may_be_column(&name.value);
        has_it.then(|| measure.map(Lineage::of).unwrap_or_default())
    }
}

fn sole_argument(call: &ast::Function) -> Option<&Expr> {
    let FunctionArguments::List(list) = &call.args else { return None };
    let [FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))] = list.args.as_slice() else { return None };
    let has_more = list.duplicate_treatment.is_some()
        || !list.clauses.is_empty()
        || !call.within_group.is_empty()
        || call.null_treatment.is_some()
        || call.parameters != FunctionArguments::None;
    (!has_more).then_some(argument)
}

/// Empty if it is no name.
fn names_of(expr: &Expr) -> &[Ident] {
    match without_parentheses(expr) {
        Expr::Identifier(name) => std::slice::from_ref(name),
        Expr::CompoundIdentifier(names) => names,
        _ => &[],
    }
}

fn dotted(names: &[Ident]) -> String {
    names.iter().map(|name| name.value.as_str()).collect::<Vec<_>>().join(".")
}

pub fn is_constant(expr: &mut Expr) -> bool {
    !has_part(expr, &mut |part| matches!(part, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Subquery(_)))
}

fn counts_repeated_rows(call: &ast::Function, kind: SqlAggregate) -> bool {
    use SqlAggregate::{AnyValue, Bits, Logical, Plain};
    let is_distinct = matches!(&call.args, FunctionArguments::List(list)
        if list.duplicate_treatment == Some(DuplicateTreatment::Distinct));
    !is_distinct
        && !matches!(
            kind,
            Plain(Function::Min | Function::Max) | AnyValue | Logical(_) | Bits(BitFold::And | BitFold::Or)
        )
}
