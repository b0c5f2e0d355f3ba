//! Runs: files with keys that follow one another. Log-structured merge trees consist of them. Pure.
//!
//! Invariant: a run has each key once. Of two runs the later one has the later value of a key.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::id::Key;
use serde::{Deserialize, Serialize};

/// What the owner of a file knows of it.
pub trait RunFile: Clone {
    /// How the names of these files end.
    const SUFFIX: &str;

    /// Within the partition.
    fn name(&self) -> &Arc<str>;
    fn rows(&self) -> u32;
    /// Where its parts begin, and its end. Each part ends with its own checksum.
    fn seals(&self) -> Vec<u32>;

    /// Has it the form of an earlier release? Then so has its whole run, which is written again.
    fn is_outdated(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run<F> {
    pub files: Vec<Arc<F>>,
    /// So many partition keys were deleted when it was made. It has nothing of them.
    pub deleted_keys: u32,
}

impl<F: RunFile> Run<F> {
    /// The first run of files without these partition keys.
    pub fn without(deleted_keys: &BTreeSet<Key>) -> Self {
        Self { files: Vec::new(), deleted_keys: u32::try_from(deleted_keys.len()).unwrap_or(u32::MAX) }
    }

    pub fn rows(&self) -> u64 {
        self.files.iter().map(|file| u64::from(file.rows())).sum()
    }
}

pub fn file_names<F: RunFile>(runs: &[Run<F>]) -> impl Iterator<Item = &Arc<str>> {
    runs.iter().flat_map(|run| &run.files).map(|file| file.name())
}

pub fn file_seals<F: RunFile>(runs: &[Run<F>]) -> impl Iterator<Item = (Arc<str>, Vec<u32>)> {
    runs.iter().flat_map(|run| &run.files).map(|file| (file.name().clone(), file.seals()))
}

/// A run to make of a table.
#[derive(Debug, Clone)]
pub struct RunJob<F, N> {
    /// Of the first file, without its end.
    pub name: Arc<str>,
    pub table: Arc<str>,
    pub content: RunContent<F, N>,
    /// What they have is left out.
    pub deleted_keys: Arc<BTreeSet<Key>>,
}

#[derive(Debug, Clone)]
pub enum RunContent<F, N> {
    /// From memory.
    New(N),
    /// Merges these, oldest first. `are_oldest`: there are no runs before them.
    Runs { runs: Vec<Run<F>>, are_oldest: bool },
}

impl<F, N> PartialEq for RunJob<F, N> {
    /// A name is given once.
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}
