//! The memory that a query may hold, and the limit that stops it. Pure.
//!
//! Invariant: whatever grows with the rows is reserved here, and every loop over rows asks the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_model::expr::EvaluationError;
use holdfast_model::work_limit::{Unlimited, WorkLimit, WorkStep};

use crate::QueryError;

pub struct WorkBudget {
    most_bytes: usize,
    used: AtomicUsize,
    limit: Arc<dyn WorkLimit>,
}

/// Given back when dropped.
pub struct HeldMemory<'a> {
    budget: &'a WorkBudget,
    bytes: usize,
}

impl WorkBudget {
    pub fn new(most_bytes: usize) -> Self {
        Self { most_bytes, used: AtomicUsize::new(0), limit: Arc::new(Unlimited) }
    }

    pub fn within(self, limit: Arc<dyn WorkLimit>) -> Self {
        Self { limit, ..self }
    }

    pub fn limit(&self) -> &dyn WorkLimit {
        &*self.limit
    }

    pub fn check(&self) -> Result<(), QueryError> {
        allow(self.limit(), WorkStep::Short)
    }

    /// For `check` in a loop over single rows.
    #[inline]
    pub fn check_at(&self, row: usize) -> Result<(), QueryError> {
        if row.is_multiple_of(1 << 14) { self.check() } else { Ok(()) }
    }

    /// Is there room for so much more?
    pub fn allows(&self, bytes: usize) -> Result<(), QueryError> {
        let all = self.used.load(Ordering::Relaxed).saturating_add(bytes);
        if all > self.most_bytes {
            return Err(QueryError::WorkMemory(self.most_bytes));
        }
        allow(self.limit(), WorkStep::Holding(all))
    }

    pub fn nothing(&self) -> HeldMemory<'_> {
        HeldMemory { budget: self, bytes: 0 }
    }

    pub fn hold(&self, bytes: usize) -> Result<HeldMemory<'_>, QueryError> {
        let mut held = self.nothing();
        held.add(bytes).map(|()| held)
    }
}

pub fn allow(limit: &dyn WorkLimit, step: WorkStep) -> Result<(), QueryError> {
    if limit.allows(step) { Ok(()) } else { Err(stopped()) }
}

/// No client sees this error: it has gone, or got one for its deadline.
pub fn stopped() -> QueryError {
    EvaluationError::Stopped.into()
}

impl HeldMemory<'_> {
    pub fn add(&mut self, bytes: usize) -> Result<(), QueryError> {
        self.budget.allows(bytes)?;
        self.budget.used.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        Ok(())
    }

    pub fn grow_to(&mut self, bytes: usize) -> Result<(), QueryError> {
        self.add(bytes.saturating_sub(self.bytes))
    }
}

impl Drop for HeldMemory<'_> {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
