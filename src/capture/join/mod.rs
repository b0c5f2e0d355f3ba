//! Gives rows their inherited columns: an incremental `child left join parent` for each table that has some.
//!
//! ```text
//!  parent's rows ─╮
//!  own rows ──────┼─▶ layout ─▶ left_join ─▶ output ─▶ the child's batches, and the joins of its own children
//!  cascades ──────╯               ▲ ▼
//!                            index_service ─▶ memtable ─▶ run_service ─▶ folder_service ─▶ disk, cold
//! ```
//!
//! The index is a sum of weighted entries, so its runs can be merged in any order. They are immutable files, so a checkpoint
//! can name them, and cold storage can keep them.
//!
//! Invariant: a change is joined with the index as of its own position, so each replay gives the same rows. Nothing after
//! capture knows of joins. In any doubt the tables are read again.

pub mod count_service;
pub mod entry;
pub mod erased_owners;
pub mod folder_service;
pub mod index_service;
pub mod key_match;
pub mod layout;
pub mod left_join;
pub mod marked_rows;
pub mod memtable;
pub mod output;
pub mod run_file;
pub mod run_service;

#[cfg(test)]
mod tests;

#[derive(Debug, Clone, Copy)]
pub struct JoinLimits {
    pub memtable_bytes: usize,
    /// For the rows of one cut.
    pub changed_bytes: usize,
}
