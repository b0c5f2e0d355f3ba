//! Keeps the rows of a table whose log has no old rows, as under PostgreSQL's default replica identity.
//!
//! ```text
//!  chunks (filler), or a snapshot ▶ layout ─▶ index_service ─▶ tiers::join_index
//!                                                ▲ ▼
//!  log: a key and the new row ───▶ layout ─▶ old_rows ─▶ the rows that a full identity would give
//! ```
//!
//! Invariant: a change meets the index as of its own position, so each replay gives the same rows. Nothing later knows where an old
//! row came from. In any doubt the table is read again.

mod changing_rows;
pub mod filler;
pub mod index_service;
pub mod layout;
pub mod old_rows;

#[cfg(test)]
mod tests;

/// Its name among a checkpoint's indexes. A table that inherits has that of its join, too.
pub fn index_name(table: &str) -> String {
    format!("{table}/rows")
}
