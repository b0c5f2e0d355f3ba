//! Maintained views: one task for each follows the archives of its tables, and publishes what the view should hold, less what it holds.
//!
//! ```text
//!  owners' listings ─▶ follower ─▶ backlog ─▶ flow (join, regroup) ─▶ owed ─▶ publisher ─▶ mq ─▶ the view's table
//!                                     ╰────── the view's own rows, negated ──╯
//! ```
//!
//! The first computation, a failover, a restore and changed SQL are all that same step (design I8). `docs/architecture.md` has the rules
//! V1 to V10.
//!
//! Invariant: the SQL over the rows that were read of the inputs equals the rows that were read of the view, plus the owed ones.

pub mod after_service;
mod backlog;
pub mod checkpoint_service;
pub mod dataflow;
mod flow;
mod follower;
mod isolation;
mod join;
mod keyed_rows;
pub mod maintainer;
mod owed;
mod planner;
mod publisher;
mod regroup;
pub mod store;
pub mod store_service;
mod tally;
pub mod task_service;
mod view_state;
pub mod view_table;

#[derive(Debug, Clone, Copy)]
pub struct ViewLimits {
    pub partitions: u16,
    /// Owed rows beyond this go to the disk.
    pub owed_bytes: usize,
    /// Of the rows in one batch, before they are encoded.
    pub batch_bytes: usize,
}
