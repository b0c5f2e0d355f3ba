//! Tracks the pass over closed days that tells sinks which blocks to remove. Pure.
//!
//! Invariant: one pass runs at a time, and a version counts as removed only after a whole pass.

use holdfast_runtime::backoff::Backoff;

use crate::files::attempts::Attempts;

/// Its versions are those of `Removals`.
#[derive(Debug, Default)]
pub struct SinkRemoval {
    removed: u64,
    removing: Option<u64>,
    attempts: Attempts,
}

impl SinkRemoval {
    pub fn has_removed(&self, version: u64) -> bool {
        self.removed == version
    }

    pub fn wake_ms(&self, version: u64) -> Option<i64> {
        (self.removing.is_none() && !self.has_removed(version)).then(|| self.attempts.due_ms())
    }

    /// Is a pass due? If so, it counts as started.
    pub fn begin(&mut self, now_ms: i64, version: u64) -> bool {
        let is_due = self.wake_ms(version).is_some_and(|due_ms| now_ms >= due_ms);
        if is_due {
            self.removing = Some(version);
        }
        is_due
    }

    /// False: no pass was running.
    pub fn finish(&mut self) -> bool {
        let Some(version) = self.removing.take() else { return false };
        self.removed = version;
        self.attempts.succeeded();
        true
    }

    pub fn failed(&mut self, now_ms: i64, retry: Backoff) {
        self.removing = None;
        self.attempts.failed(now_ms, retry);
    }
}
