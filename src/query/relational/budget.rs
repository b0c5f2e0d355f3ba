//! The memory that a query may hold, and the signal that stops it. Pure.
//!
//! Invariant: whatever grows with the rows is reserved here, and every loop over rows checks the signal.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use holdfast_model::expr::EvaluationError;

use crate::QueryError;

#[derive(Debug)]
pub struct WorkBudget {
    limit: usize,
    used: AtomicUsize,
    is_stopped: AtomicBool,
}

/// Given back when dropped.
#[derive(Debug)]
pub struct HeldMemory<'a> {
    budget: &'a WorkBudget,
    bytes: usize,
}

impl WorkBudget {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: AtomicUsize::new(0), is_stopped: AtomicBool::new(false) }
    }

    /// Nobody waits for the answer any more.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn check(&self) -> Result<(), QueryError> {
        if self.is_stopped.load(Ordering::Relaxed) { Err(stopped()) } else { Ok(()) }
    }

    /// For `check` in a loop over single rows.
    #[inline]
    pub fn check_at(&self, row: usize) -> Result<(), QueryError> {
        if row.is_multiple_of(1 << 14) { self.check() } else { Ok(()) }
    }

    /// Is there room for so much more?
    pub fn allows(&self, bytes: usize) -> Result<(), QueryError> {
        let fits = self.used.load(Ordering::Relaxed).saturating_add(bytes) <= self.limit;
        if fits { self.check() } else { Err(QueryError::WorkMemory(self.limit)) }
    }

    pub fn nothing(&self) -> HeldMemory<'_> {
        HeldMemory { budget: self, bytes: 0 }
    }

    pub fn hold(&self, bytes: usize) -> Result<HeldMemory<'_>, QueryError> {
        let mut held = self.nothing();
        held.add(bytes).map(|()| held)
    }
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
