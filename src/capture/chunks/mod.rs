//! Reads a table in short transactions, while its log is followed. The result is the table as it was at one position.
//!
//! A *chunk* has the rows of a range of the primary key. It is newer than that position, so it has seen some of the log's later
//! changes. Those are taken back. Rows are weighted, so the parts add up in any order, and the log itself is published as always.
//!
//! ```text
//!  keys ──────────────── next ───────────────── until ──────────────────▶
//!         read already     │    this chunk        │    not read yet
//!  change: it stays        │    taken back if     │    taken back, since a
//!                          │    the chunk saw it  │    later chunk will see it
//! ```
//!
//! Invariant: a chunk begins only after all changes that were taken back for it are visible, and is used only once the log has
//! brought all that it saw.

pub mod chunk_buffer;
pub mod key_bound;
pub mod key_comparison;
pub mod pace;
pub mod seen_changes;
