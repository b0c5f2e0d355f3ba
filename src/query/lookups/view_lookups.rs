//! The lookup tables of a metric view at one time, as a query uses them. Pure.
//!
//! Invariant: an error shows a value of the view's inside only to a caller who may read all rows.

use std::sync::Arc;

use holdfast_model::expr::EvaluationContext;
use holdfast_model::units::ByteSize;
use holdfast_rpc::caller::Caller;

use super::metric_view::ViewUse;
use crate::QueryError;
use crate::engine::block::Block;
use crate::engine::{BlocksNeeded, Execution};
use crate::quality::Quality;
use crate::relational::budget::WorkBudget;
use crate::relational::run::lookup_index::LookupIndex;
use crate::subscriptions::Reads;

/// If one row of the metric can have more partners, even a few blocks may take long.
const SMALL_FAN_OUT: usize = 8;

#[derive(Debug, Clone)]
pub struct ViewLookups {
    index: Arc<LookupIndex>,
    /// `None`: the view looks nothing up in tables.
    quality: Option<Arc<Quality>>,
    reads: Arc<Reads>,
    shows_values: bool,
}

impl ViewLookups {
    pub fn new(index: Arc<LookupIndex>, quality: Option<Quality>, reads: Reads) -> Self {
        Self { index, quality: quality.map(Arc::new), reads: Arc::new(reads), shows_values: false }
    }

    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    pub fn for_caller(self, caller: &Caller) -> Self {
        Self { shows_values: caller.only.is_none() && caller.sees_rows, ..self }
    }

    pub fn quality(&self, now_ms: i64) -> Option<Quality> {
        let quality = self.quality.as_deref()?;
        let age_ms = quality.as_of_ms.map(|as_of_ms| now_ms.saturating_sub(as_of_ms).max(0));
        Some(Quality { age_ms, ..quality.clone() })
    }

    /// Has every partition been read? Gaps of the sources do not count here.
    pub fn is_whole(&self) -> bool {
        self.quality.as_ref().is_none_or(|quality| quality.as_of_ms.is_some())
    }

    pub fn is_exact(&self) -> bool {
        self.quality.as_ref().is_none_or(|quality| quality.exact)
    }

    pub fn multiplies_rows(&self) -> bool {
        self.index.fan_out > SMALL_FAN_OUT
    }

    /// Gives `execution` the view's rows for a block of its metric.
    pub fn push(
        &self,
        (used, block): (&ViewUse, &Block),
        execution: &mut Execution<'_>,
        context: &EvaluationContext<'_>,
        work_memory: ByteSize,
    ) -> Result<BlocksNeeded, QueryError> {
        let budget = WorkBudget::new(work_memory.bytes());
        // Kept apart from the view's errors, since those of the caller's own expressions are no secret.
        let mut pushed = Ok(BlocksNeeded::More);
        let extended = self.index.extend(used, &block.rows, &budget, context.limit(), |rows| {
            pushed = execution.push(&rows.into(), context);
            pushed.clone().unwrap_or(BlocksNeeded::Enough)
        });
        match extended {
            Err(error) if !self.shows_values => Err(error.without_values()),
            other => other.and(pushed),
        }
    }
}
