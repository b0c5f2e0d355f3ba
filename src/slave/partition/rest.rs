//! What others need to pass a gate's watermark on to the cache in place of an idle owner. Pure.
//!
//! Invariant: the cache's record then says what the owner's next one would have said (design I1).

use holdfast_model::id::Tip;

/// It holds until the owner's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerRest {
    /// The last chunk that is counted.
    pub chunk: Tip,
    /// Where the cache stands. It shows exactly that state.
    pub cache: Tip,
    /// Captured tables hold `as_of` back to this, Unix milliseconds.
    pub captured_until_ms: i64,
    /// Later watermarks are for the owner itself, which then writes to hot, too.
    pub until_ms: i64,
}

impl OwnerRest {
    /// The record's `as_of` once a gate has said that `chunk` was the last at `at_ms`. `None`: the owner has to see to that.
    pub fn as_of_ms(&self, chunk: Tip, at_ms: i64) -> Option<i64> {
        (chunk == self.chunk && at_ms < self.until_ms).then(|| self.captured_until_ms.min(at_ms - 1))
    }
}
