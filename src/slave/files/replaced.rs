//! Files that count no more, until they are removed from the store. Pure.
//!
//! Invariant: a file is removed only when no snapshot that may still be read names it. It stays in this list until the store has removed it.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use serde::{Deserialize, Serialize};

use super::attempts::Attempts;

/// Files in one removal, at most: it must end within the timeout of a call.
const AT_ONCE: usize = 64;

#[derive(Debug, Default)]
pub struct ReplacedFiles {
    files: Vec<ReplacedFile>,
    is_removing: bool,
    attempts: Attempts,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedFile {
    name: Arc<str>,
    /// Unix milliseconds; `None`: just now.
    at_ms: Option<i64>,
}

impl ReplacedFiles {
    pub fn restore(files: Vec<ReplacedFile>) -> Self {
        Self { files, ..Self::default() }
    }

    pub fn snapshot(&self) -> Vec<ReplacedFile> {
        self.files.clone()
    }

    /// The next snapshot does not name these files any more.
    pub fn add(&mut self, names: impl IntoIterator<Item = Arc<str>>) {
        self.files.extend(names.into_iter().map(|name| ReplacedFile { name, at_ms: None }));
    }

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.files.iter().map(|file| &file.name)
    }

    /// Is a file left that was replaced up to then?
    pub fn has_any_of(&self, until_ms: i64) -> bool {
        self.files.iter().any(|file| file.at_ms.is_some_and(|at_ms| at_ms <= until_ms))
    }

    /// Files to remove now. `saved_ms`: when the oldest snapshot was made that an owner may start from.
    pub fn next_removal(&mut self, now_ms: i64, saved_ms: Option<i64>, grace: Millis) -> Option<Vec<Arc<str>>> {
        self.files.iter_mut().for_each(|file| file.at_ms = file.at_ms.or(Some(now_ms)));
        if self.is_removing || now_ms < self.attempts.due_ms() {
            return None;
        }
        let is_old = |file: &&ReplacedFile| {
            file.at_ms.is_some_and(|at_ms| {
                now_ms - at_ms > grace.as_i64() && saved_ms.is_some_and(|saved_ms| saved_ms > at_ms)
            })
        };
        let names: Vec<_> = self.files.iter().filter(is_old).take(AT_ONCE).map(|file| file.name.clone()).collect();
        self.is_removing = !names.is_empty();
        self.is_removing.then_some(names)
    }

    /// `removed`: `None` if the store did not answer.
    pub fn on_removed(&mut self, now_ms: i64, removed: Option<Vec<Arc<str>>>, backoff: Backoff) {
        self.is_removing = false;
        let Some(removed) = removed.map(BTreeSet::from_iter) else { return self.attempts.failed(now_ms, backoff) };
        self.attempts.succeeded();
        self.files.retain(|file| !removed.contains(&file.name));
    }
}
