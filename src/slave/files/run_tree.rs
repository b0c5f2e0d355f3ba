//! The runs of one table, and those that are being made: a log-structured merge tree without its part in memory. Pure.
//!
//! Invariant: only runs that follow one another are merged. What is on its way into a run stays here until the store has it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use holdfast_model::id::Key;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::archive::FileError;

use super::attempts::Attempts;
use crate::file_names::FileNames;
use crate::files::run::{Run, RunContent, RunFile, RunJob, file_names};

/// So many runs of like size are merged into one.
const MERGED: usize = 4;

#[derive(Debug)]
pub struct RunTree<F, N> {
    /// Oldest first.
    runs: Vec<Run<F>>,
    writing: Option<Making<F, N>>,
    /// With the number of the first run that it merges.
    merging: Option<(usize, Making<F, N>)>,
    /// A file cannot be read that merges would need.
    is_broken: bool,
    /// With so many deleted keys there was nothing to merge, and no run has changed since. Each step asks, and must not walk over all files.
    tidy_with: Option<usize>,
}

/// A run that is being made. After a failure it is made again in the same way, because a file may be there all the same.
#[derive(Debug)]
struct Making<F, N> {
    job: RunJob<F, N>,
    is_under_way: bool,
    attempts: Attempts,
}

impl<F, N> Making<F, N> {
    fn new(job: RunJob<F, N>) -> Self {
        Self { job, is_under_way: false, attempts: Attempts::default() }
    }

    fn due_ms(&self) -> Option<i64> {
        (!self.is_under_way).then(|| self.attempts.due_ms())
    }

    fn failed(&mut self, now_ms: i64, backoff: Backoff) {
        self.is_under_way = false;
        self.attempts.failed(now_ms, backoff);
    }
}

impl<F, N> Default for RunTree<F, N> {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl<F, N> RunTree<F, N> {
    pub fn new(runs: Vec<Run<F>>) -> Self {
        Self { runs, writing: None, merging: None, is_broken: false, tidy_with: None }
    }

    /// Oldest first.
    pub fn runs(&self) -> &[Run<F>] {
        &self.runs
    }

    pub fn runs_mut(&mut self) -> &mut Vec<Run<F>> {
        self.tidy_with = None;
        &mut self.runs
    }

    /// What is on its way into a run.
    #[inline]
    pub fn writing(&self) -> Option<&N> {
        match &self.writing.as_ref()?.job.content {
            RunContent::New(content) => Some(content),
            RunContent::Runs { .. } => None,
        }
    }

    /// Did the last attempt to write fail?
    pub fn is_failing(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| writing.attempts.is_failing())
    }

    /// The store works again, or has a file again.
    pub fn retry_now(&mut self) {
        (self.is_broken, self.tidy_with) = (false, None);
        self.writing.iter_mut().for_each(|writing| writing.attempts.retry_now());
    }

    /// Is nothing of so many deleted keys in runs, or on its way there?
    pub fn has_erased(&self, deleted_keys: usize) -> bool {
        self.runs.iter().all(|run| run.deleted_keys as usize >= deleted_keys)
            && self.writing.as_ref().is_none_or(|writing| writing.job.deleted_keys.len() >= deleted_keys)
    }

    pub fn doubt_erasure(&mut self) {
        self.runs_mut().iter_mut().for_each(|run| run.deleted_keys = 0);
    }

    pub fn is_writing(&self, name: &str) -> bool {
        self.writing.as_ref().is_some_and(|writing| *writing.job.name == *name)
    }

    pub fn is_making(&self, name: &str) -> bool {
        let merging = self.merging.as_ref().map(|(_, making)| making);
        self.writing.iter().chain(merging).any(|making| *making.job.name == *name)
    }
}

impl<F: RunFile, N: Clone> RunTree<F, N> {
    pub fn file(&self, name: &str) -> Option<&Arc<F>> {
        self.runs.iter().flat_map(|run| &run.files).find(|file| **file.name() == *name)
    }

    /// Goes on without this file.
    pub fn forget(&mut self, name: &str) {
        self.runs_mut().iter_mut().for_each(|run| run.files.retain(|file| **file.name() != *name));
    }

    /// Runs to make now. `new`: what is to be written, if nothing else is on its way.
    pub fn jobs(
        &mut self,
        now_ms: i64,
        new: Option<N>,
        (table, names): (&Arc<str>, &mut FileNames),
        deleted_keys: &Arc<BTreeSet<Key>>,
    ) -> Vec<RunJob<F, N>> {
        let mut making = |content| {
            let (name, deleted_keys) = (names.next(table), deleted_keys.clone());
            Making::new(RunJob { name, table: table.clone(), content, deleted_keys })
        };
        if let Some(new) = new {
            self.writing.get_or_insert_with(|| making(RunContent::New(new)));
        }
        if self.merging.is_none()
            && let Some(merged) = self.to_merge(deleted_keys.len())
        {
            let (first, runs) = (merged.start, self.runs[merged].to_vec());
            self.merging = Some((first, making(RunContent::Runs { runs, are_oldest: first == 0 })));
        }
        self.tidy_with = self.merging.is_none().then_some(deleted_keys.len());
        let merging = self.merging.as_mut().map(|(_, making)| making);
        let due =
            self.writing.iter_mut().chain(merging).filter(|it| it.due_ms().is_some_and(|due_ms| due_ms <= now_ms));
        due.map(|making| {
            making.is_under_way = true;
            making.job.clone()
        })
        .collect()
    }

    /// When there may be a job without anything new, Unix milliseconds.
    pub fn wake_ms(&self, deleted_keys: usize) -> Option<i64> {
        let is_due = self.merging.is_none() && self.to_merge(deleted_keys).is_some();
        let merging = self.merging.as_ref().map(|(_, making)| making);
        self.writing.iter().chain(merging).filter_map(Making::due_ms).chain(is_due.then_some(i64::MIN)).min()
    }

    /// A run that has something of deleted keys or is outdated, or else runs of which none is much larger than those after it.
    fn to_merge(&self, deleted_keys: usize) -> Option<Range<usize>> {
        if self.is_broken || self.tidy_with == Some(deleted_keys) {
            return None;
        }
        if let Some(old) = self.runs.iter().position(|run| (run.deleted_keys as usize) < deleted_keys) {
            return Some(old..old + 1);
        }
        if let Some(old) = self.runs.iter().position(|run| run.files.first().is_some_and(|file| file.is_outdated())) {
            return Some(old..old + 1);
        }
        let size = |run: &Run<F>| run.rows().max(1).ilog(MERGED as u64);
        let is_even = |runs: &[Run<F>]| size(&runs[0]) <= runs[1..].iter().map(size).max().unwrap_or(0);
        let first = self.runs.windows(MERGED).rposition(is_even)?;
        Some(first..first + MERGED)
    }

    /// The run of this name was made; `is_making` is true of it. Gives the files whose place it takes.
    pub fn on_made(
        &mut self,
        now_ms: i64,
        name: &str,
        result: Result<Run<F>, FileError>,
        backoff: Backoff,
    ) -> Vec<Arc<str>> {
        let is_it = |making: &Making<F, N>| *making.job.name == *name;
        let was_merged = self.merging.as_ref().is_some_and(|(_, making)| is_it(making));
        let mut run = match result {
            Ok(run) => run,
            Err(FileError::Unreadable { .. }) if was_merged => {
                (self.merging, self.is_broken) = (None, true);
                return Vec::new();
            }
            Err(_) => {
                let merging = self.merging.as_mut().map(|(_, making)| making);
                let failed = self.writing.iter_mut().chain(merging).filter(|making| is_it(making));
                failed.for_each(|making| making.failed(now_ms, backoff));
                return Vec::new();
            }
        };
        let merged = match self.merging.take_if(|_| was_merged) {
            Some((first, Making { job: RunJob { content: RunContent::Runs { runs, .. }, .. }, .. })) => {
                // A merge may keep a file that was forgotten meanwhile.
                let known: BTreeSet<_> = file_names(&self.runs[first..first + runs.len()]).collect();
                let forgotten: BTreeSet<_> = file_names(&runs).filter(|name| !known.contains(name)).collect();
                run.files.retain(|file| !forgotten.contains(file.name()));
                first..first + runs.len()
            }
            _ => {
                self.writing = None;
                self.runs.len()..self.runs.len()
            }
        };
        let needed: BTreeSet<Arc<str>> = run.files.iter().map(|file| file.name().clone()).collect();
        let old: Vec<Run<F>> = self.runs_mut().splice(merged, Some(run).filter(|run| !run.files.is_empty())).collect();
        file_names(&old).filter(|name| !needed.contains(*name)).cloned().collect()
    }
}
