//! Turns a correlated subquery into one that runs once, for all values of its outer columns. Pure.
//!
//! Those values are joined in where the subquery first uses them, and every operator above works for each of them apart.
//!
//! Invariant: the rows with one number are those that the subquery gives for the outer values of that number.

use sqlparser::tokenizer::Span;

use super::{Binder, Planned};
use crate::relational::columns::ColumnNumber;
use crate::relational::plan::{PlanNode, PlanOperator, Subquery};
use crate::relational::scalar::Predicate;
use crate::relational::trees::written;

#[derive(Clone, Copy)]
struct Correlation<'a> {
    subquery: &'a Subquery,
    /// The column that gets the number of the outer values.
    number: ColumnNumber,
    place: Span,
}

impl Correlation<'_> {
    fn values(&self) -> PlanNode {
        let Subquery { outer, number, .. } = self.subquery;
        PlanOperator::OuterValues { of: *number, outer: outer.clone(), number: self.number }.over([])
    }

    fn columns(&self) -> impl Iterator<Item = ColumnNumber> {
        [self.number].into_iter().chain(self.subquery.outer.iter().copied())
    }
}

fn is_correlated(plan: &PlanNode) -> bool {
    !plan.outer_columns().is_empty()
}

impl Binder<'_> {
    pub(super) fn decorrelated(&mut self, mut plan: PlanNode, subquery: &Subquery, place: Span) -> Planned<PlanNode> {
        if !subquery.outer.is_empty() {
            self.add_outer_values(&mut plan, Correlation { subquery, number: subquery.number, place })?;
        }
        Ok(plan)
    }

    fn add_outer_values(&mut self, plan: &mut PlanNode, with: Correlation<'_>) -> Planned<()> {
        self.grow(1, with.place)?;
        if !is_correlated(plan) {
            *plan = PlanOperator::InnerJoin(Vec::new()).over([with.values(), std::mem::take(plan)]);
            return Ok(());
        }
        let PlanNode { operator, inputs } = plan;
        match operator {
            PlanOperator::Filter(conditions) => {
                let (conditions, mut input) = (std::mem::take(conditions), inputs.remove(0));
                self.add_outer_values(&mut input, with)?;
                input.restrict(conditions);
                *plan = input;
                return Ok(());
            }
            PlanOperator::InnerJoin(on) => {
                let Some(first) = inputs.iter().position(is_correlated) else {
                    inputs.push(with.values());
                    return Ok(());
                };
                inputs.swap(0, first);
                on.extend(self.add_to_later_inputs(inputs, with)?);
            }
            PlanOperator::OuterJoin { is_full: true, .. } => {
                return self.fail(with.place, "a full join that uses columns of an outer query is not supported");
            }
            PlanOperator::OuterJoin { on, .. } => on.extend(self.add_to_later_inputs(inputs, with)?),
            PlanOperator::Group(group) => {
                if group.sets.iter().any(Vec::is_empty) {
                    inputs.push(with.values());
                }
                group.sets.iter_mut().for_each(|set| set.extend(with.columns()));
            }
            PlanOperator::Window(window) => window.partition.push(with.number),
            PlanOperator::Sort { per, .. } => per.push(with.number),
            PlanOperator::Union { columns, sources } => {
                sources.iter_mut().chain([columns]).for_each(|columns| columns.extend(with.columns()));
                return inputs.iter_mut().try_for_each(|input| self.add_outer_values(input, with));
            }
            _ => {}
        }
        self.add_outer_values(&mut inputs[0], with)
    }

    /// Further correlated inputs of a join get outer values of their own. Gives the conditions that they are the first input's.
    fn add_to_later_inputs(&mut self, inputs: &mut [PlanNode], with: Correlation<'_>) -> Planned<Vec<Predicate>> {
        let mut conditions = Vec::new();
        for input in inputs[1..].iter_mut().filter(|input| is_correlated(input)) {
            let number = self.facts.columns.add_like(with.number);
            let columns: Vec<_> = input.columns().into_iter().chain([number]).collect();
            self.add_outer_values(input, Correlation { number, ..with })?;
            // Leaves the outer columns out, which the join has already.
            input.push(PlanOperator::Union { sources: vec![columns.clone()], columns });
            conditions.push(self.compiler().predicate(written(&format!("{} = {number}", with.number)))?);
        }
        Ok(conditions)
    }
}
