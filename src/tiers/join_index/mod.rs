//! The index of an incremental join, on a node's disk: for inherited columns, and for maintained views.
//!
//! ```text
//!  entry ─▶ index_service ─▶ memtable ─▶ run_service ─▶ folder_service ─▶ disk, cold
//! ```
//!
//! Invariant: the index is a sum of weighted entries, so its runs can be merged in any order. They are immutable files, so a checkpoint
//! can name them, and cold storage can keep them.

pub mod entry;
pub mod folder_service;
pub mod index_service;
pub mod memtable;
pub mod run_file;
pub mod run_service;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// By the name of an index.
pub type JoinRuns = BTreeMap<String, Vec<NamedRun>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedRun {
    pub name: String,
    pub files: usize,
}

/// Runs of any sizes can be read.
#[derive(Debug, Clone, Copy)]
pub struct RunSizes {
    /// Before compression. A lookup decodes a whole block.
    pub block_bytes: usize,
    pub file_bytes: usize,
    /// All smaller runs count as of one size.
    pub small_bytes: usize,
    /// With more, the index waits for a merge. Each reader has a file open.
    pub most_runs: usize,
}

impl RunSizes {
    pub const USUAL: Self = Self { block_bytes: 4 << 10, file_bytes: 8 << 20, small_bytes: 256 << 10, most_runs: 200 };
    /// So that few entries make many blocks, files and merges.
    pub const FOR_TESTS: Self = Self { block_bytes: 200, file_bytes: 1_000, small_bytes: 500, most_runs: 12 };
}
