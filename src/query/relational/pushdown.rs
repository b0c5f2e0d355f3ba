//! Moves conditions towards the tables, where they choose what is read. Pure.
//!
//! Invariant: a condition that can fail stays where it is written; only a hint goes ahead, whose errors are ignored. So no error tells of a
//! row that a join, a view or an earlier condition leaves out.

use arrow::datatypes::DataType;
use holdfast_model::aggregate_call::function_name;
use holdfast_model::expr::written_name;
use sqlparser::ast::{self, BinaryOperator};

use super::columns::{ColumnNumber, ColumnSet};
use super::plan::{PlanNode, PlanOperator};
use super::scalar::{Predicate, Scalar, ScalarCompiler};
use super::trees::{alternatives, chain, columns_in, has_part, nested, substituted};
use crate::QueryError;
use crate::sql::rewrite::size;

/// Planning may write so many parts of expressions. After that, conditions stay where they are.
const MAX_WRITTEN_PARTS: usize = 200_000;

pub struct Pushdown<'a> {
    compiler: ScalarCompiler<'a>,
    written_parts: usize,
}

impl<'a> Pushdown<'a> {
    pub fn new(compiler: ScalarCompiler<'a>) -> Self {
        Self { compiler, written_parts: 0 }
    }

    /// Applies `conditions` to the rows of `plan`, and moves them and its own down.
    pub fn push(&mut self, plan: &mut PlanNode, conditions: Vec<Predicate>) -> Result<(), QueryError> {
        self.compiler.context.check()?;
        match &mut plan.operator {
            PlanOperator::Scan(scan) => {
                scan.conditions.extend(conditions);
                return Ok(());
            }
            PlanOperator::Filter(own) => {
                let all = std::mem::take(own).into_iter().chain(conditions).collect();
                *plan = plan.inputs.remove(0);
                return self.push(plan, all);
            }
            _ => {}
        }
        let (moving, mut staying) = split(conditions);
        simplify_outer_join(plan, &moving);
        let mut below = vec![Vec::new(); plan.inputs.len()];
        let left = self.distribute(plan, moving, &mut below);
        for (input, conditions) in plan.inputs.iter_mut().zip(below) {
            self.push(input, conditions)?;
        }
        staying.splice(..0, left.into_iter().filter(|condition| !condition.is_hint));
        if !staying.is_empty() {
            plan.push(PlanOperator::Filter(staying));
        }
        Ok(())
    }

    /// Puts conditions for each input into `below`. Gives back those that have to be checked above `plan`.
    fn distribute(
        &mut self,
        plan: &mut PlanNode,
        moving: Vec<Predicate>,
        below: &mut [Vec<Predicate>],
    ) -> Vec<Predicate> {
        let passing = plan.passes_down();
        let passes = |condition: &Predicate| passing.as_ref().is_some_and(|columns| condition.scalar.is_over(columns));
        let (passed, mut left): (Vec<_>, Vec<_>) = moving.into_iter().partition(passes);
        passed.into_iter().for_each(|condition| below[0].push(condition));
        let columns = || plan.inputs.iter().map(PlanNode::columns).collect::<Vec<_>>();
        match &mut plan.operator {
            PlanOperator::InnerJoin(on) => {
                on.append(&mut left);
                self.distribute_in_join(on, &columns(), below);
            }
            PlanOperator::OuterJoin { on, is_full: false } => {
                let right = columns().remove(1);
                let (moving, staying) = split(on.extract_if(.., |it| it.scalar.is_over(&right)).collect());
                let implied = self.through_equalities(on, &below[0]);
                below[1] = implied.into_iter().filter(|it| it.scalar.is_over(&right)).chain(moving).collect();
                on.extend(staying);
            }
            PlanOperator::Compute(computed) => {
                let hints = left.iter().filter_map(|condition| self.through_expressions(condition, computed));
                below[0].extend(hints.filter(passes));
            }
            PlanOperator::Union { columns, sources } => left.retain(|condition| {
                let mut stays = false;
                for (source, below) in sources.iter().zip(&mut *below) {
                    let rename = |column| Some(source[columns.iter().position(|it| *it == column)?].ast());
                    let renamed = self.hint(condition, || substituted(&condition.scalar.ast, &rename));
                    stays |= renamed.is_none();
                    below.extend(renamed.map(|renamed| Predicate { is_hint: condition.is_hint, ..renamed }));
                }
                stays
            }),
            _ => {}
        }
        left
    }

    fn distribute_in_join(&mut self, on: &mut Vec<Predicate>, inputs: &[ColumnSet], below: &mut [Vec<Predicate>]) {
        let input_of = |condition: &Predicate| inputs.iter().position(|columns| condition.scalar.is_over(columns));
        let across = on.iter().filter(|condition| input_of(condition).is_none());
        let implied: Vec<_> = across.flat_map(|condition| self.in_all_alternatives(condition, inputs)).collect();
        on.extend(implied);
        let implied = self.through_equalities(on, on);
        on.extend(implied);
        on.retain(|condition| {
            let Some(input) = input_of(condition) else { return !condition.is_hint };
            below[input].push(if condition.is_safe { condition.clone() } else { condition.as_hint() });
            !condition.is_safe && !condition.is_hint
        });
    }

    /// What `(a and b) or (a and c)` implies: an equality that all alternatives have, and what they ask of one input.
    fn in_all_alternatives(&mut self, condition: &Predicate, inputs: &[ColumnSet]) -> Vec<Predicate> {
        let all = alternatives(&condition.scalar.ast);
        if all.len() < 2 {
            return Vec::new();
        }
        let common = all[0].iter().filter(|part| all.iter().all(|parts| parts.contains(part)));
        let keys = common.filter_map(|part| self.hint(condition, || part.clone()));
        let mut implied: Vec<_> = keys.filter(|key| key.is_safe && key.sides.is_some()).collect();
        implied.iter_mut().for_each(|key| key.is_hint = false);
        for columns in inputs.iter().filter(|columns| condition.scalar.inputs.iter().any(|it| columns.contains(it))) {
            let is_own = |part: &&ast::Expr| columns_in(&mut (*part).clone()).is_subset(columns);
            let own = all.iter().map(|parts| chain(parts.iter().filter(is_own).cloned(), &BinaryOperator::And));
            let either = own.collect::<Option<Vec<_>>>().and_then(|own| chain(own, &BinaryOperator::Or));
            implied.extend(either.and_then(|either| self.hint(condition, || either)));
        }
        implied
    }

    /// With `a = b` in `on`, a condition on `a` holds for `b`.
    fn through_equalities(&mut self, on: &[Predicate], conditions: &[Predicate]) -> Vec<Predicate> {
        let pairs: Vec<_> = on.iter().flat_map(Predicate::equal_columns).collect();
        let mut implied = Vec::new();
        for condition in conditions {
            let [column] = condition.scalar.inputs[..] else { continue };
            // 0.0 equals -0.0, but their texts differ.
            if self.compiler.columns[column].data_type == DataType::Float64 {
                continue;
            }
            let mut equal = ColumnSet::from([column]);
            while let Some((_, other)) = pairs.iter().find(|(one, other)| equal.contains(one) && !equal.contains(other))
            {
                equal.insert(*other);
                implied.extend(self.hint(condition, || substituted(&condition.scalar.ast, &|_| Some(other.ast()))));
            }
        }
        implied
    }

    /// A condition on `day` holds for the `date(paid_at)` that it is computed by.
    fn through_expressions(&mut self, condition: &Predicate, computed: &[(ColumnNumber, Scalar)]) -> Option<Predicate> {
        let used: Vec<_> = computed.iter().filter(|(column, _)| condition.scalar.inputs.contains(column)).collect();
        let most = used.iter().map(|(_, scalar)| size(&scalar.ast)).max()? * size(&condition.scalar.ast);
        let fits_scope = used.iter().all(|(_, scalar)| scalar.fits_scope(condition.scalar.scope_collation));
        if most > MAX_WRITTEN_PARTS / 10
            || !fits_scope
            || !used.iter().all(|(_, scalar)| self.means_the_same_inline(scalar))
        {
            return None;
        }
        let expression = |column| used.iter().find(|it| it.0 == column).map(|it| nested((*it.1.ast).clone()));
        let mut hint = self.hint(condition, || substituted(&condition.scalar.ast, &expression))?;
        hint.scalar.is_private |= used.iter().any(|(_, scalar)| scalar.is_private);
        Some(hint)
    }

    /// Operators treat literals, quotients, JSON, the present time and times of other zones differently from columns that hold them.
    fn means_the_same_inline(&self, scalar: &Scalar) -> bool {
        let mut changes_zone = |part: &ast::Expr| match part {
            ast::Expr::Function(call) => function_name(call).as_deref().map(written_name) == Some("convert_tz"),
            other => matches!(other, ast::Expr::AtTimeZone { .. }),
        };
        let mut ast = (*scalar.ast).clone();
        !scalar.inputs.is_empty()
            && !scalar.expr.depends_on_now()
            && !scalar.expr.is_json()
            && !has_part(&mut ast, &mut changes_zone)
            && self.compiler.scalar(ast, None).is_ok_and(|plain| {
                plain.expr.clone().unrounded(self.compiler.width).shown_type().is_none()
                    && plain.expr.data_type() == scalar.expr.data_type()
            })
    }

    /// Compiles what follows from `condition`.
    fn hint(&mut self, condition: &Predicate, write: impl FnOnce() -> ast::Expr) -> Option<Predicate> {
        let ast = (self.written_parts < MAX_WRITTEN_PARTS).then(write)?;
        self.written_parts += size(&ast);
        let compiler = ScalarCompiler {
            is_private: condition.scalar.is_private,
            collation: condition.scalar.scope_collation,
            ..self.compiler
        };
        let hint = compiler.predicate(ast).ok()?.as_hint();
        // Over a column with another collation, it is another condition.
        if condition.scalar.inputs.iter().chain(&hint.scalar.inputs).any(|it| compiler.columns[*it].collation.is_some())
        {
            return None;
        }
        // What has passed a barrier stays on the caller's rows.
        let is_callers = |scalar: &Scalar| scalar.inputs.iter().all(|input| compiler.columns[*input].is_callers);
        let escapes = is_callers(&condition.scalar) && !is_callers(&hint.scalar);
        (!escapes && hint.scalar.has_own_clocks == condition.scalar.has_own_clocks).then_some(hint)
    }
}

/// Those that may move, and those that stay. The first have hints for the second.
fn split(conditions: Vec<Predicate>) -> (Vec<Predicate>, Vec<Predicate>) {
    let (mut moving, staying): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|it| it.is_safe || it.is_hint);
    moving.extend(staying.iter().map(Predicate::as_hint));
    (moving, staying)
}

/// Rows without a partner need not be kept if a condition drops them anyway.
fn simplify_outer_join(plan: &mut PlanNode, conditions: &[Predicate]) {
    let PlanOperator::OuterJoin { on, is_full } = &mut plan.operator else { return };
    let [needs_left, needs_right] = [0, 1].map(|side| {
        let columns = plan.inputs[side].columns();
        conditions.iter().any(|condition| condition.rejects_nulls && condition.scalar.is_over(&columns))
    });
    match (needs_left || !*is_full, needs_right) {
        (true, true) => plan.operator = PlanOperator::InnerJoin(std::mem::take(on)),
        (true, false) => *is_full = false,
        (false, true) => {
            *is_full = false;
            plan.inputs.swap(0, 1);
        }
        (false, false) => {}
    }
}
