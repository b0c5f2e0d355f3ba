//! Finds the difference between a table's rows in the database and those that holdfast has counted. Verification and reading again both publish it.
//!
//! ```text
//!  database ── snapshot ──────╮                       sums of ranges ─▶ ranges that differ ─▶ difference
//!                             ├─▶ compared_rows ─▶ ───┤                                          ▲
//!  owners, archive ───────────┤                       ╰─ a temporary file ───────────────────────╯
//!  mq ── later_changes ───────╯
//! ```
//!
//! Invariant: both sides are of one position of the log. Memory does not grow with the table, apart from 8 bytes for each missing or inserted row
//! that is old enough to be archived.

pub mod archiving_rule;
pub mod compared_rows;
pub mod comparison_service;
pub mod counted_service;
pub mod difference;
pub mod inserted_rows;
pub mod later_changes;
pub mod old_inserts;
pub mod range_sums;
pub mod skipped_writes;
pub mod time_ranges;
pub mod unsettled_inserts;

#[cfg(test)]
mod returned_rows_tests;
#[cfg(test)]
mod tests;
