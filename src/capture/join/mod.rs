//! Gives rows their inherited columns: an incremental `child left join parent` for each table that has some.
//!
//! ```text
//!  parent's rows ─╮
//!  own rows ──────┼─▶ layout ─▶ left_join ─▶ output ─▶ the child's batches, and the joins of its own children
//!  cascades ──────╯               ▲ ▼
//!                            index_service ─▶ tiers::join_index
//! ```
//!
//! Invariant: a change is joined with the index as of its own position, so each replay gives the same rows. Nothing after
//! capture knows of joins. In any doubt the tables are read again.

pub mod count_service;
pub mod erased_owners;
pub mod index_service;
pub mod key_match;
pub mod layout;
pub mod left_join;
pub mod marked_rows;
pub mod output;
pub mod purge;

#[cfg(test)]
mod tests;

#[derive(Debug, Clone, Copy)]
pub struct JoinLimits {
    pub memtable_bytes: usize,
    /// For the rows of one cut.
    pub changed_bytes: usize,
}
