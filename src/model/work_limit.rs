//! How work on a caller's text learns whether it may go on.
//!
//! Invariant: after one refusal the work ends, and its result is not used. So a refusal may be reported as any error.

/// What work is about to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkStep {
    /// It soon asks again.
    Short,
    /// It cannot be interrupted, and may take long.
    Long,
    /// As `Short`, and the work then holds so many bytes.
    Holding(usize),
}

/// Asked before each step. It may block until the caller has a share of what the step needs.
pub trait WorkLimit: Send + Sync {
    fn allows(&self, step: WorkStep) -> bool;
}

impl<F: Fn(WorkStep) -> bool + Send + Sync> WorkLimit for F {
    fn allows(&self, step: WorkStep) -> bool {
        self(step)
    }
}

/// For what operators wrote: definitions, views and alerts.
#[derive(Debug, Clone, Copy)]
pub struct Unlimited;

impl WorkLimit for Unlimited {
    fn allows(&self, _: WorkStep) -> bool {
        true
    }
}

impl WorkStep {
    /// Parsing cannot be interrupted, and a syntax tree is much larger than its text.
    pub fn parsing(text_bytes: usize) -> Self {
        /// Parsed in a fraction of a millisecond.
        const SHORT_BYTES: usize = 4 << 10;
        const TREE_FACTOR: usize = 256;
        if text_bytes < SHORT_BYTES { Self::Short } else { Self::Holding(text_bytes.saturating_mul(TREE_FACTOR)) }
    }
}
