//! Plans a query of `with recursive`: a union whose later parts read the rows of the last round. Pure.
//!
//! Invariant: all rounds have the same types. What does not depend on the round is computed once, so tables are read once.

use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType};
use holdfast_model::expr::{MYSQL_MARK, type_name};
use sqlparser::ast::{SetExpr, SetOperator, SetQuantifier, TableAlias};
use sqlparser::tokenizer::Span;

use super::query::start_of;
use super::{Binder, Planned};
use crate::QueryError;
use crate::relational::columns::{ColumnNumber, QueryColumn};
use crate::relational::currencies;
use crate::relational::plan::{PlanNode, PlanOperator, Recursion, Relation};
use crate::relational::trees::written;

/// A type that widens may widen another in the next attempt.
const MOST_ATTEMPTS: usize = 6;

/// A part of the union behind its first.
struct LaterPart {
    body: SetExpr,
    keeps_duplicates: bool,
}

struct RecursionBinder<'b, 'a> {
    binder: &'b mut Binder<'a>,
    alias: &'b TableAlias,
}

/// The parts of a union, planned for some types of the last round.
struct Attempt {
    /// The union of those that do not read the query itself.
    anchor: Relation,
    steps: Vec<(Relation, Span)>,
    keeps_duplicates: bool,
}

pub(super) fn plan(binder: &mut Binder<'_>, mut body: SetExpr, alias: &TableAlias) -> Planned<Relation> {
    use SetQuantifier::{All, Distinct, None};
    let mut later = Vec::new();
    while let SetExpr::SetOperation {
        left,
        op: SetOperator::Union,
        set_quantifier: kind @ (All | Distinct | None),
        right,
    } = body
    {
        later.insert(0, LaterPart { body: *right, keeps_duplicates: kind == All });
        body = *left;
    }
    // Each round is stored as it is shown.
    binder.with_digits(later.is_empty(), |binder| RecursionBinder { binder, alias }.union(body, &later))
}

impl RecursionBinder<'_, '_> {
    fn fail<T>(&self, place: Span, reason: &str) -> Planned<T> {
        self.binder.fail(place, format!("the recursive query '{}' {reason}", self.alias.name.value))
    }

    fn union(&mut self, first: SetExpr, later: &[LaterPart]) -> Planned<Relation> {
        let (name, place) = (&self.alias.name, start_of(&first));
        let mut first = match self.binder.body(first, Vec::new()) {
            Err(QueryError::UnknownTable { name: unknown, .. }) if *unknown == name.value => {
                return self.fail(place, "must begin with a select that does not read it, followed by union");
            }
            other => other?,
        };
        let names = first.names.clone();
        self.binder.rename(&mut first, self.alias)?;
        let (mut columns, mut widened) = (self.copies(&first.columns), 0);
        for _ in 0..MOST_ATTEMPTS {
            let Attempt { anchor, steps, keeps_duplicates } = self.attempt(first.clone(), later, &columns)?;
            if steps.is_empty() {
                return Ok(Relation { names, ..anchor });
            }
            let Relation { mut plan, columns: found, .. } = self.of_one_type((anchor, place), steps)?;
            let known = &self.binder.facts.columns;
            let kind =
                |column: ColumnNumber| (&known[column].data_type, known[column].is_null, known[column].collation);
            if let Some(index) = (0..found.len()).find(|index| kind(found[*index]) != kind(columns[*index])) {
                (columns, widened) = (self.copies(&found), index);
                continue;
            }
            let PlanOperator::Union { sources, .. } = plan.operator else { unreachable!("it is a union") };
            plan.inputs[1..].iter_mut().for_each(|step| self.keep_constant_parts(step));
            let name = (!self.binder.compiler().is_private).then(|| name.value.clone());
            let collations = self.binder.compiler().key_collations(&columns);
            let recursion = Recursion {
                name,
                columns: columns.clone(),
                sources,
                keeps_duplicates,
                collations,
                most_rows: usize::MAX,
            };
            for (column, found) in columns.iter().zip(&found) {
                self.binder.facts.columns[*column] = self.facts_of(*found);
            }
            currencies::mark_copies(&columns, &[&found], &mut self.binder.facts.columns);
            return Ok(Relation { plan: PlanOperator::Recursion(recursion).over(plan.inputs), names, columns });
        }
        let column = &first.names[widened];
        self.fail(name.span, &format!("gives '{column}' more digits in each round: use round(…, 2) or cast"))
    }

    /// A later round may bring values of other tenants' rows into any column.
    fn facts_of(&self, column: ColumnNumber) -> QueryColumn {
        QueryColumn { is_callers: false, ..self.binder.facts.columns[column].clone() }
    }

    fn copies(&mut self, columns: &[ColumnNumber]) -> Vec<ColumnNumber> {
        let facts: Vec<_> = columns.iter().map(|column| self.facts_of(*column)).collect();
        let copies: Vec<_> = facts.into_iter().map(|it| self.binder.facts.columns.add(it)).collect();
        currencies::mark_copies(&copies, &[columns], &mut self.binder.facts.columns);
        copies
    }

    /// While the later parts are planned, the last round is a `with` query that has these columns.
    fn attempt(&mut self, first: Relation, later: &[LaterPart], columns: &[ColumnNumber]) -> Planned<Attempt> {
        let index = self.binder.facts.shared.len();
        let last_round = Relation { names: first.names.clone(), columns: columns.to_vec(), ..Relation::default() };
        self.binder.facts.shared.push(last_round);
        self.binder.scope.with.push((self.alias.name.value.clone(), index));
        let mut attempt = Attempt { anchor: first, steps: Vec::new(), keeps_duplicates: true };
        for LaterPart { body, keeps_duplicates } in later {
            let (place, mut part) = (start_of(body), self.binder.body(body.clone(), Vec::new())?);
            self.binder.grow(part.plan.nodes().count(), place)?;
            let mut within = self.binder.facts.shared[index + 1..].iter_mut();
            if within.any(|it| read_last_round(&mut it.plan, index, columns) != Ok(false)) {
                return self.fail(place, "cannot read itself in another with: name it in from");
            }
            if !attempt.steps.is_empty() && attempt.keeps_duplicates != *keeps_duplicates {
                return self.fail(place, "has both union and union all: use one of them");
            }
            attempt.keeps_duplicates = *keeps_duplicates;
            if read_last_round(&mut part.plan, index, columns).or_else(|reason| self.fail(place, reason))? {
                attempt.steps.push((part, place));
            } else {
                let sides = vec![(attempt.anchor, place), (part, place)];
                attempt.anchor = self.binder.set_operation(SetOperator::Union, *keeps_duplicates, sides)?;
            }
        }
        self.binder.scope.with.pop();
        Ok(attempt)
    }

    /// The `union all` of the anchor and the steps.
    fn of_one_type(&mut self, anchor: (Relation, Span), mut parts: Vec<(Relation, Span)>) -> Planned<Relation> {
        parts.insert(0, anchor);
        let is_mysql = self.binder.scope.text.starts_with(MYSQL_MARK);
        for index in 0..parts.iter().map(|part| part.0.columns.len()).min().unwrap_or(0) {
            let all = parts.iter().map(|part| &self.binder.facts.columns[part.0.columns[index]]);
            let types: Vec<_> = all.filter(|it| !it.is_null).map(|it| &it.data_type).collect();
            let Some(to) = lasting_type(&types, is_mysql) else { continue };
            for (Relation { plan, columns, .. }, place) in &mut parts {
                let (value, money) =
                    (self.binder.untyped(columns[index], *place), self.binder.facts.columns[columns[index]].money);
                columns[index] =
                    self.binder.column(plan, written(&format!("cast({value} as {})", type_name(&to))), None)?;
                self.binder.facts.columns[columns[index]].money = money;
            }
        }
        self.binder.set_operation(SetOperator::Union, true, parts)
    }

    fn keep_constant_parts(&mut self, plan: &mut PlanNode) {
        let varies =
            |it: &PlanNode| matches!(it.operator, PlanOperator::LastRound { .. } | PlanOperator::OuterValues { .. });
        if plan.nodes().any(varies) {
            plan.inputs.iter_mut().for_each(|input| self.keep_constant_parts(input));
        } else {
            plan.push(PlanOperator::Once(self.binder.facts.columns.add_int("once")));
        }
    }
}

/// The type of a column whose parts have these, the anchor first. `None`: that of any union.
///
/// Decimals get all digits before the point, since each sum asks for one more. MySQL keeps the anchor's scale, and its dates.
fn lasting_type(types: &[&DataType], is_mysql: bool) -> Option<DataType> {
    use DataType::{Date32, Decimal128, Int64, Timestamp, Utf8};
    let scale =
        |kind: &&DataType| if let Decimal128(_, scale) = kind { Some(*scale) } else { (**kind == Int64).then_some(0) };
    match (*types.first()?, *types.iter().find(|it| **it != types[0])?) {
        (Date32, Timestamp(..)) if is_mysql => Some(Date32),
        (Utf8, time @ (Date32 | Timestamp(..))) if is_mysql => Some(time.clone()),
        (Int64, other) if is_mysql && other.is_numeric() => Some(Int64),
        (Decimal128(_, scale), other) if is_mysql && other.is_numeric() => {
            Some(Decimal128(DECIMAL128_MAX_PRECISION, *scale))
        }
        _ => {
            Some(Decimal128(DECIMAL128_MAX_PRECISION, types.iter().try_fold(0, |most, it| Some(scale(it)?.max(most)))?))
        }
    }
}

/// Lets the uses of the `with` query `own` read the last round. Is there one? An error says why a round is not enough there.
fn read_last_round(plan: &mut PlanNode, own: usize, of: &[ColumnNumber]) -> Result<bool, &'static str> {
    let reads = plan.inputs.iter_mut().map(|input| read_last_round(input, own, of)).collect::<Result<Vec<_>, _>>()?;
    match (&plan.operator, reads.iter().filter(|it| **it).count()) {
        (PlanOperator::Shared { index, columns }, _) if *index == own => {
            plan.operator = PlanOperator::LastRound { of: of.to_vec(), columns: columns.clone() };
            Ok(true)
        }
        (_, 0) => Ok(false),
        (PlanOperator::Subquery(_), _) if reads[1] => Err("cannot read itself in a subquery: name it in from"),
        (PlanOperator::OuterJoin { is_full, .. }, _) if *is_full || reads[1] => {
            Err("cannot be the optional side of its own outer join: use join")
        }
        (PlanOperator::Group(group), _) if !group.calls.is_empty() => {
            Err("cannot have its own rows in an aggregate, intersect or except: do that in the query over it")
        }
        (PlanOperator::InnerJoin(_), 2..) => Err("cannot join itself twice: join the table that it comes from"),
        _ => Ok(true),
    }
}
