//! Which transactions a query has seen. The log has a commit before queries do. Pure.
//!
//! Invariant: two of these are equal only if no transaction has ended between them.

use serde::Deserialize;

/// The result of `pg_current_snapshot()`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SeenTransactions {
    /// No transaction from this one on has ended.
    pub xmax: u64,
    pub running: Vec<u64>,
}

impl SeenTransactions {
    /// Has it seen all that the other has?
    pub fn include(&self, other: &Self) -> bool {
        self.xmax >= other.xmax && self.running.iter().all(|id| *id >= other.xmax || other.running.contains(id))
    }

    /// The log has only the lower half of an id, which wraps around.
    pub fn sees(&self, xid: u32) -> bool {
        (xid.wrapping_sub(self.xmax as u32) as i32) < 0 && self.running.iter().all(|running| *running as u32 != xid)
    }
}
