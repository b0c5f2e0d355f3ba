//! Files that the store does not have, or not whole. Pure.
//!
//! Invariant: such a file is named and looked at again, until it is whole, counts no more, or an operator declares it lost (design I10).

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use holdfast_runtime::backoff::Backoff;

use super::attempts::Attempts;

#[derive(Debug, Default)]
pub struct UnreadableFiles {
    /// Why, by name. A snapshot names each of them, so there are no more than it has.
    files: BTreeMap<Arc<str>, String>,
    /// The one that was checked last: they take turns.
    last: Option<Arc<str>>,
    is_checking: bool,
    attempts: Attempts,
}

/// What a check has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileHealth {
    Whole,
    /// It is missing or damaged, or the store does not answer.
    Unreadable,
    /// An operator has said that it will not come back.
    DeclaredLost,
}

impl UnreadableFiles {
    /// False: it was known.
    pub fn add(&mut self, name: Arc<str>, reason: String) -> bool {
        self.files.insert(name, reason).is_none()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.files.contains_key(name)
    }

    pub fn len(&self) -> usize {
        self.files.len()
    }

    /// One of them, and why it cannot be read.
    pub fn first(&self) -> Option<(&Arc<str>, &String)> {
        self.files.first_key_value()
    }

    /// When the next check is due, Unix milliseconds.
    pub fn wake_ms(&self) -> Option<i64> {
        (!self.is_checking && !self.files.is_empty()).then(|| self.attempts.due_ms())
    }

    /// The file to check now.
    pub fn next_check(&mut self, now_ms: i64) -> Option<Arc<str>> {
        self.wake_ms().filter(|wake_ms| *wake_ms <= now_ms)?;
        let after = self.last.take().map_or(Bound::Unbounded, Bound::Excluded);
        let (name, _) = self.files.range::<Arc<str>, _>((after, Bound::Unbounded)).next().or(self.first())?;
        (self.last, self.is_checking) = (Some(name.clone()), true);
        self.last.clone()
    }

    pub fn on_checked(&mut self, now_ms: i64, name: &str, health: &FileHealth, backoff: Backoff) {
        self.is_checking = false;
        // Also after a success: a file that is whole here and fails in its use must not be tried without a pause.
        self.attempts.failed(now_ms, backoff);
        if *health != FileHealth::Unreadable {
            self.files.remove(name);
            // Files come back together.
            if !self.files.is_empty() {
                self.attempts.retry_now();
            }
        }
    }
}
