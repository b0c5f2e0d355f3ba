//! Adds to a source's changes the deletes that `on delete cascade` makes, and that most servers do not log.
//!
//! ```text
//!  show create table ─▶ foreign_key ─▶ rule ─╮
//!  log ──────────────────────────────────────┴─▶ parent_deletes ─▶ child_rows ─▶ the child's batches
//!  owners, archive, mq ─▶ source/cascade_service ───────────────────╯
//! ```
//!
//! Invariant: a child's rows are taken back in its own stream, at the position of the parent's delete, as if the log had them. They are the
//! same in each replay. So nothing after capture knows of cascades. In any doubt the child is read again.

pub mod child_rows;
pub mod foreign_key;
pub mod parent_deletes;
pub mod rule;
pub mod statement_deletes;
pub mod watched;
