//! Joins any number of inputs, in an order that follows from their rows. There are no statistics. Pure.
//!
//! First the inputs are read, the most restricted first, and the keys of small ones restrict later reads. Then the smallest part is joined
//! to the neighbour with which a sample gives the fewest rows, until one part is left. The largest input is never copied.
//!
//! Invariant: each condition is checked once. One that can fail, and is no key of the join, is checked last.

use std::sync::Arc;

use super::join::{FEW_ROWS, HashJoin, key_filters};
use super::key_filter::JoinKeyFilter;
use super::pipeline::RowPipeline;
use super::workspace::{CollectedRows, Workspace};
use super::{Opened, Runner, lookups};
use crate::QueryError;
use crate::relational::columns::ColumnSet;
use crate::relational::plan::{PlanNode, PlanOperator};
use crate::relational::scalar::Predicate;

/// One input, or several that are joined already.
struct Part<'a> {
    rows: RowPipeline<'a>,
    columns: ColumnSet,
    estimate: usize,
}

impl<'a> Part<'a> {
    fn new(rows: RowPipeline<'a>, columns: ColumnSet) -> Self {
        Self { estimate: rows.estimate(), rows, columns }
    }
}

struct Joining<'a> {
    work: Workspace<'a>,
    parts: Vec<Part<'a>>,
    unchecked: Vec<&'a Predicate>,
    needed: ColumnSet,
}

impl<'a> Runner<'a> {
    pub(super) fn inner_join(
        &mut self,
        inputs: &'a [PlanNode],
        on: &'a [Predicate],
        needed: &ColumnSet,
        filters: &[JoinKeyFilter],
    ) -> Opened<'a> {
        let (work, mut filters, mut unread) = (self.work, filters.to_vec(), Vec::from_iter(inputs));
        let mut joining = Joining { work, parts: Vec::new(), unchecked: on.iter().collect(), needed: needed.clone() };
        while let Some(next) = (0..unread.len()).min_by_key(|input| self.turn_of(unread[*input], on, &filters)) {
            let input = unread.remove(next);
            let columns = &joining.wanted() & &input.columns();
            let own: Vec<_> = filters.extract_if(.., |filter| columns.contains(&filter.column)).collect();
            let mut part = Part::new(self.open(input, &columns, &own)?, columns);
            let later: ColumnSet = unread.iter().flat_map(|input| input.columns()).collect();
            let has_keys = on.iter().any(|condition| condition.keys(&part.columns, &later).is_some());
            if has_keys && (part.estimate <= FEW_ROWS || self.is_narrow(input)) {
                let few = work.collect(part.rows, &part.columns)?;
                filters.extend(key_filters(work, (&few.rows, &part.columns), on)?);
                part = Part::new(work.pipeline(few), part.columns);
            }
            joining.parts.push(part);
        }
        while joining.parts.len() > 1 {
            joining.join_smallest()?;
        }
        Ok(work.filtered(joining.parts.remove(0).rows, joining.unchecked))
    }

    fn is_narrow(&self, input: &PlanNode) -> bool {
        input.scans().next().is_none() || input.scans().any(|scan| self.reader.is_narrow(scan))
    }

    /// Inputs with lower values are read first.
    fn turn_of(&self, input: &PlanNode, on: &[Predicate], filters: &[JoinKeyFilter]) -> impl Ord + use<> {
        let looks_up = |column| !lookups(input, column).is_empty();
        let columns = input.columns();
        let has_conditions = input.nodes().any(|node| match &node.operator {
            PlanOperator::Scan(scan) => !scan.conditions.is_empty(),
            other => matches!(other, PlanOperator::Filter(_) | PlanOperator::Sort { .. }),
        });
        let is_looked_up = filters.iter().any(|filter| looks_up(filter.column));
        let is_filtered = filters.iter().any(|filter| columns.contains(&filter.column));
        let awaits_keys = on.iter().flat_map(Predicate::equal_columns).any(|(column, _)| looks_up(column));
        (!self.is_narrow(input), !is_looked_up, !has_conditions, !is_filtered, awaits_keys)
    }
}

impl<'a> Joining<'a> {
    fn wanted(&self) -> ColumnSet {
        self.unchecked.iter().flat_map(|condition| &condition.scalar.inputs).chain(&self.needed).copied().collect()
    }

    /// Can a join of these two check the condition?
    fn checks(condition: &Predicate, one: &ColumnSet, other: &ColumnSet) -> bool {
        condition.keys(one, other).is_some() || condition.is_safe && condition.scalar.is_over(&(one | other))
    }

    /// The parts that have a key in common with these columns.
    fn neighbours(&self, columns: &ColumnSet) -> Vec<usize> {
        let is_neighbour = |part: &Part<'_>| {
            part.columns != *columns && self.unchecked.iter().any(|it| it.keys(&part.columns, columns).is_some())
        };
        (0..self.parts.len()).filter(|part| is_neighbour(&self.parts[*part])).collect()
    }

    fn join_smallest(&mut self) -> Result<(), QueryError> {
        // Joins without keys multiply rows, so they come last.
        let cost = |part: &Part<'_>| (self.neighbours(&part.columns).is_empty() && part.estimate > 1, part.estimate);
        let smallest = (0..self.parts.len()).min_by_key(|part| cost(&self.parts[*part])).expect("there are parts");
        let Part { rows, columns, .. } = self.parts.remove(smallest);
        let columns = &columns & &self.wanted();
        let indexed = Arc::new(self.work.collect(rows, &columns)?);
        for filter in key_filters(self.work, (&indexed.rows, &columns), self.unchecked.iter().copied())? {
            for part in self.parts.iter_mut().filter(|part| part.columns.contains(&filter.column)) {
                part.rows.filter_first(&filter);
            }
        }
        let mut candidates = self.neighbours(&columns);
        if candidates.is_empty() {
            candidates.extend((0..self.parts.len()).min_by_key(|part| self.parts[*part].estimate));
        }
        let mut best: Option<(usize, Part<'a>)> = None;
        for candidate in candidates {
            let joined = self.joined(&self.parts[candidate], (&indexed, &columns))?;
            best = best.filter(|(_, best)| best.estimate <= joined.estimate).or(Some((candidate, joined)));
        }
        let (chosen, joined) = best.expect("there is another part");
        self.unchecked.retain(|condition| !Self::checks(condition, &self.parts[chosen].columns, &columns));
        self.parts[chosen] = joined;
        Ok(())
    }

    fn joined(
        &self,
        part: &Part<'a>,
        (indexed, columns): (&Arc<CollectedRows<'a>>, &ColumnSet),
    ) -> Result<Part<'a>, QueryError> {
        let on = self.unchecked.iter().copied().filter(|condition| Self::checks(condition, &part.columns, columns));
        let join = HashJoin::new(self.work, indexed.clone(), on, (&part.columns, columns))?;
        let rows = part.rows.clone().then(move |mut batch, next| join.probe(&mut batch, |_, _| (), next));
        let estimate = if self.parts.len() > 1 { rows.estimate() } else { 0 };
        Ok(Part { rows, columns: &part.columns | columns, estimate })
    }
}
