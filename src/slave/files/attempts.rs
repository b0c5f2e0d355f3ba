//! When work on files is tried again. Pure.
//!
//! Invariant: without a failure it is due at once. So state that is restored from a snapshot needs no settings.

use holdfast_runtime::backoff::{Backoff, Retry};

#[derive(Debug, Default)]
pub struct Attempts(Option<Retry>);

impl Attempts {
    pub fn failed(&mut self, now_ms: i64, backoff: Backoff) {
        self.0.get_or_insert_with(|| Retry::new(backoff)).failed(now_ms);
    }

    pub fn succeeded(&mut self) {
        self.0 = None;
    }

    /// The cause of the failures is gone.
    pub fn retry_now(&mut self) {
        self.0.iter_mut().for_each(Retry::retry_now);
    }

    /// Did the last one fail?
    pub fn is_failing(&self) -> bool {
        self.0.is_some()
    }

    /// Unix milliseconds.
    pub fn due_ms(&self) -> i64 {
        self.0.as_ref().map_or(i64::MIN, Retry::not_before_ms)
    }
}
