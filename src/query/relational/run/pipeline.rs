//! Rows in memory, and the steps that are still to be applied to them, batch by batch and on several threads. Pure.
//!
//! Invariant: rows keep their order, whatever the number of threads. No step gets an empty batch, and none changes a column.

use std::sync::Arc;
use std::thread;

use super::batch::{BATCH_ROWS, LazyBatch};
use super::key_filter::JoinKeyFilter;
use crate::QueryError;
use crate::relational::budget::{HeldMemory, WorkBudget};
use crate::sql::plan_cache::PLANNER_STACK_BYTES;

/// Fewer rows are not worth a thread.
const THREAD_ROWS: usize = 2 * BATCH_ROWS;
const SAMPLES: usize = 12;
const SAMPLE_ROWS: usize = 256;
/// A sample ends when it has grown to so many rows.
const MAX_SAMPLED_ROWS: usize = 2 * BATCH_ROWS;

/// Why no more batches are wanted.
#[derive(Debug)]
pub enum Interruption {
    Enough,
    Failed(QueryError),
}

impl<E: Into<QueryError>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

pub type Pushed = Result<(), Interruption>;
pub type Downstream<'a> = &'a mut dyn FnMut(LazyBatch) -> Pushed;
type Step<'a> = Arc<dyn Fn(LazyBatch, Downstream<'_>) -> Pushed + Send + Sync + 'a>;

#[derive(Clone)]
pub struct RowPipeline<'a> {
    /// More than one after `union all`.
    branches: Vec<Branch<'a>>,
    budget: &'a WorkBudget,
    held: Vec<Arc<HeldMemory<'a>>>,
}

#[derive(Clone)]
struct Branch<'a> {
    source: Arc<[LazyBatch]>,
    steps: Vec<Step<'a>>,
}

/// Up to `BATCH_ROWS` of a source.
struct Morsel<'p, 'a> {
    rows: &'p LazyBatch,
    offset: usize,
    steps: &'p [Step<'a>],
}

impl<'a> RowPipeline<'a> {
    pub fn new(source: impl Into<Arc<[LazyBatch]>>, budget: &'a WorkBudget) -> Self {
        Self { branches: vec![Branch { source: source.into(), steps: Vec::new() }], budget, held: Vec::new() }
    }

    pub fn holding(mut self, held: impl IntoIterator<Item = HeldMemory<'a>>) -> Self {
        self.held.extend(held.into_iter().map(Arc::new));
        self
    }

    pub fn append(&mut self, other: Self) {
        self.branches.extend(other.branches);
        self.held.extend(other.held);
    }

    pub fn then(mut self, step: impl Fn(LazyBatch, Downstream<'_>) -> Pushed + Send + Sync + 'a) -> Self {
        let step: Step<'a> = Arc::new(step);
        self.branches.iter_mut().for_each(|branch| branch.steps.push(step.clone()));
        self
    }

    /// Drops rows without a partner before all other steps, where that is worth it.
    pub fn filter_first(&mut self, filter: &JoinKeyFilter) {
        let (Some(bits), column, budget) = (filter.keys.bits(), filter.column, self.budget) else { return };
        let step: Step<'a> = Arc::new(move |mut batch, next| {
            let passes = bits.contains(&batch.column(column, budget)?);
            next(batch.filter(&passes))
        });
        for branch in self.branches.iter_mut().filter(|it| it.source.first().is_some_and(|rows| rows.has(column))) {
            let mut alone = Self::new(branch.source.clone(), budget);
            alone.branches[0].steps.push(step.clone());
            if alone.estimate() < alone.source_rows() / 4 * 3 {
                branch.steps.insert(0, step.clone());
            }
        }
    }

    fn source_rows(&self) -> usize {
        self.branches.iter().flat_map(|branch| branch.source.iter()).map(LazyBatch::len).sum()
    }

    fn morsels(&self) -> Vec<Morsel<'_, 'a>> {
        let mut morsels = Vec::new();
        for Branch { source, steps } in &self.branches {
            for rows in source.iter() {
                morsels.extend((0..rows.len()).step_by(BATCH_ROWS).map(|offset| Morsel { rows, offset, steps }));
            }
        }
        morsels
    }

    /// About how many rows come out, by a sample.
    pub fn estimate(&self) -> usize {
        if self.branches.iter().all(|branch| branch.steps.is_empty()) {
            return self.source_rows();
        }
        let (morsels, mut tried, mut found) = (self.morsels(), 0, 0);
        for Morsel { rows, offset, steps } in morsels.iter().step_by(morsels.len().div_ceil(SAMPLES).max(1)) {
            let range = *offset as u32..rows.len().min(offset + BATCH_ROWS) as u32;
            let sample = rows.take(range.clone().step_by(range.len().div_ceil(SAMPLE_ROWS)).collect::<Vec<_>>());
            tried += sample.len();
            let mut count = |batch: LazyBatch| {
                found += batch.len();
                if found > MAX_SAMPLED_ROWS { Err(Interruption::Enough) } else { Ok(()) }
            };
            // An error will come again.
            if self.push(steps, sample, &mut count).is_err() {
                break;
            }
        }
        self.source_rows() * (2 * found + 1) / (2 * tried).max(1)
    }

    fn push(&self, steps: &[Step<'a>], batch: LazyBatch, last: Downstream<'_>) -> Pushed {
        self.budget.check()?;
        match steps.split_first() {
            _ if batch.len() == 0 => Ok(()),
            Some((step, rest)) => step(batch, &mut |batch| self.push(rest, batch, last)),
            None => last(batch),
        }
    }

    /// Each thread adds a stretch of the rows to a state of its own. Gives at least one state, in the order of the rows.
    pub fn fold<S: Send>(
        &self,
        threads: usize,
        new: impl Fn() -> S + Sync,
        add: impl Fn(&mut S, LazyBatch) -> Pushed + Sync,
    ) -> Result<Vec<S>, QueryError> {
        let work = |morsels: &[Morsel<'_, 'a>]| {
            let mut state = new();
            let mut last = |batch| add(&mut state, batch);
            match morsels.iter().try_for_each(|it| self.push(it.steps, it.rows.slice(it.offset, BATCH_ROWS), &mut last))
            {
                Err(Interruption::Failed(error)) => Err(error),
                Ok(()) | Err(Interruption::Enough) => Ok(state),
            }
        };
        let (morsels, threads) = (self.morsels(), threads.min(self.source_rows() / THREAD_ROWS).max(1));
        let mut stretches = morsels.chunks(morsels.len().div_ceil(threads).max(1));
        let first = stretches.next().unwrap_or_default();
        thread::scope(|scope| {
            let start = |stretch| {
                thread::Builder::new().stack_size(PLANNER_STACK_BYTES).spawn_scoped(scope, move || work(stretch))
            };
            let others: Vec<_> = stretches.map(|stretch| (start(stretch), stretch)).collect();
            let others = others.into_iter().map(|(started, stretch)| match started {
                Ok(running) => running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                Err(_) => work(stretch),
            });
            [work(first)].into_iter().chain(others).collect()
        })
    }
}
