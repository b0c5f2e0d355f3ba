//! Joins a pipeline with collected rows, and runs outer joins. Pure.
//!
//! Invariant: pairs of rows are passed on in batches, and never held all at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{ArrayRef, UInt32Array};
use arrow::buffer::BooleanBuffer;

use super::batch::{LazyBatch, bytes_of};
use super::hash_index::{HashIndex, MatchedRows};
use super::key_filter::{JoinKeyFilter, JoinKeys};
use super::pipeline::{Downstream, Pushed, RowPipeline};
use super::workspace::{CollectedRows, Workspace, cheapest_first};
use super::{Opened, Runner};
use crate::QueryError;
use crate::relational::budget::HeldMemory;
use crate::relational::columns::ColumnSet;
use crate::relational::plan::PlanNode;
use crate::relational::scalar::{Predicate, Scalar};

/// Up to so many rows are collected before the other side of their join is read, so that their keys can choose what is read.
pub const FEW_ROWS: usize = 250_000;

pub struct HashJoin<'a> {
    work: Workspace<'a>,
    indexed: Arc<CollectedRows<'a>>,
    index: HashIndex<'a>,
    /// Over the probing rows.
    keys: Vec<&'a Scalar>,
    others: Vec<&'a Predicate>,
    _held: HeldMemory<'a>,
}

impl<'a> HashJoin<'a> {
    /// `sides`: the columns of the probing rows, and those of `indexed`.
    pub fn new(
        work: Workspace<'a>,
        indexed: Arc<CollectedRows<'a>>,
        on: impl IntoIterator<Item = &'a Predicate>,
        sides: (&ColumnSet, &ColumnSet),
    ) -> Result<Self, QueryError> {
        let (mut keys, mut values, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let (mut rows, mut held) = (indexed.rows.clone(), work.budget.nothing());
        for condition in on {
            let Some((probing, own)) = condition.keys(sides.0, sides.1) else {
                others.push(condition);
                continue;
            };
            let column = work.values_of_all(own, &mut rows)?;
            held.add(own.as_column().map_or_else(|| bytes_of(&column), |_| 0))?;
            keys.push(probing);
            values.push(column);
        }
        let index = HashIndex::new(&values, rows.len(), work.budget)?;
        Ok(Self { work, indexed, index, keys, others: cheapest_first(others), _held: held })
    }

    /// Passes on the pairs that meet all conditions. `matched` gets their positions in `batch` and among the indexed rows.
    pub fn probe(&self, batch: &mut LazyBatch, mut matched: impl FnMut(usize, usize), next: Downstream<'_>) -> Pushed {
        let (mut keys, mut held) = (Vec::<ArrayRef>::new(), self.work.budget.nothing());
        for key in &self.keys {
            let values = self.work.values(key, batch)?;
            held.add(key.as_column().map_or_else(|| bytes_of(&values), |_| 0))?;
            keys.push(values);
        }
        self.index.probe(&keys, batch.len(), &mut |MatchedRows { probed, indexed }| {
            let (probed, indexed) = (UInt32Array::from(probed), UInt32Array::from(indexed));
            let mut pairs = batch.take(probed.clone()).beside(self.indexed.rows.take(indexed.clone()));
            let passes = self.work.passing(&self.others, &mut pairs)?;
            passes.set_indices().for_each(|pair| matched(probed.value(pair) as usize, indexed.value(pair) as usize));
            next(pairs.filter(&passes))
        })
    }
}

/// For each column outside `own` that has to equal one of `rows`: the values that it may have.
pub fn key_filters<'p>(
    work: Workspace<'_>,
    (rows, own): (&LazyBatch, &ColumnSet),
    on: impl IntoIterator<Item = &'p Predicate>,
) -> Result<Vec<JoinKeyFilter>, QueryError> {
    let pairs = on.into_iter().flat_map(Predicate::equal_columns);
    let across = pairs.filter(|(known, other)| own.contains(known) && !own.contains(other));
    let filter =
        |(known, column)| Ok(JoinKeyFilter { column, keys: JoinKeys::new(rows.clone().column(known, work.budget)?) });
    across.map(filter).collect()
}

/// The rows without a partner, with nulls in the columns of `other`.
pub fn unmatched(rows: LazyBatch, is_matched: impl Fn(usize) -> bool, other: &LazyBatch) -> LazyBatch {
    let alone = BooleanBuffer::collect_bool(rows.len(), |row| !is_matched(row));
    rows.filter(&alone).beside(other.take(UInt32Array::new_null(alone.count_set_bits())))
}

impl<'a> Runner<'a> {
    pub(super) fn outer_join(
        &mut self,
        (mut left, left_columns): (RowPipeline<'a>, ColumnSet),
        right: &'a PlanNode,
        (on, is_full): (&'a [Predicate], bool),
        read: &ColumnSet,
    ) -> Opened<'a> {
        let (work, right_columns, mut filters) = (self.work, read & &right.columns(), Vec::new());
        if !is_full && left.estimate() <= FEW_ROWS {
            let few = work.collect(left, &left_columns)?;
            filters = key_filters(work, (&few.rows, &left_columns), on)?;
            left = work.pipeline(few);
        }
        let right = Arc::new(work.collect(self.open(right, &right_columns, &filters)?, &right_columns)?);
        let join = HashJoin::new(work, right.clone(), on, (&left_columns, &right_columns))?;
        let flags = if is_full { right.rows.len() } else { 0 };
        let is_partner: Arc<[AtomicBool]> = (0..flags).map(|_| AtomicBool::new(false)).collect();
        let partners = is_partner.clone();
        let joined = left.then(move |mut batch, next| {
            let mut is_matched = vec![false; batch.len()];
            let matched = |row: usize, partner: usize| {
                is_matched[row] = true;
                if let Some(partner) = partners.get(partner) {
                    partner.store(true, Ordering::Relaxed);
                }
            };
            join.probe(&mut batch, matched, next)?;
            next(unmatched(batch, |row| is_matched[row], &join.indexed.rows))
        });
        if !is_full {
            return Ok(joined);
        }
        // Only at the end is it known which rows on the right have no partner.
        let mut all = work.pipeline(work.collect(joined, read)?);
        let no_left = work.concatenated(Vec::new(), &left_columns)?.rows;
        let rest = unmatched(right.rows.clone(), |row| is_partner[row].load(Ordering::Relaxed), &no_left);
        all.append(RowPipeline::new([rest], work.budget).holding([work.budget.hold(right.rows.bytes())?]));
        Ok(all)
    }
}
