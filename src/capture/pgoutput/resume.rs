//! What a checkpoint keeps of PostgreSQL's log, and whether a server's log goes on from there. Pure.
//!
//! A restored disk or a promoted standby may give the LSNs that were read to other transactions, and says nothing. But its slot
//! is no further than its own history. So either the slot is past the last transaction that was read, or the server can send that
//! one again. Then it must be the same, and no other may follow below the checkpoint. `reader` checks that.
//!
//! Invariant: what was published beyond the checkpoint cannot be checked in this way, so the server must have run ever since.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::fingerprint::TableFingerprint;
use super::lsn::Lsn;
use super::message::CommitRecord;
use crate::blocking_error::BlockingError;

/// A server writes its slots to disk several times a minute, and a checkpoint is saved once a second.
const MOST_RELEASED: usize = 64;

/// By the name of a `[[table]]`.
pub type TableFingerprints = BTreeMap<String, TableFingerprint>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalResume {
    pub run: ServerRun,
    pub last: LastRead,
    pub tables: Arc<TableFingerprints>,
    /// The latest places beyond `last` to which the slot may have been advanced: those of earlier checkpoints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<Lsn>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastRead {
    Snapshot(Lsn),
    /// Perhaps only a part of it.
    Transaction(CommitRecord),
}

/// While this stays the same, the server only appends to its log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerRun {
    pub started: String,
    /// Each promotion begins another.
    pub timeline: u32,
}

impl LastRead {
    pub fn lsn(self) -> Lsn {
        let (Self::Snapshot(lsn) | Self::Transaction(CommitRecord { lsn, .. })) = self;
        lsn
    }
}

pub fn other_log(detail: &str) -> BlockingError {
    BlockingError::lost_log(format!(
        "the server's log is not the one that was read, as after a restore or a failover: {detail}"
    ))
}

impl WalResume {
    /// Takes over what the checkpoint before it has released. That one was at `place`.
    pub fn follow(&mut self, earlier: &Self, place: Lsn) {
        let last = self.last.lsn();
        self.released = earlier.released.iter().copied().chain([place]).filter(|place| *place > last).collect();
        self.released.dedup();
        self.released.drain(..self.released.len().saturating_sub(MOST_RELEASED));
    }

    /// For a server that has passed the checks below, and whose slot is at `confirmed`. A slot beyond the last transaction hides
    /// whether the server has that one. It does if holdfast has advanced the slot, but someone may have made it again on a restored disk.
    pub fn may_be_restored(&self, run: &ServerRun, confirmed: Lsn) -> bool {
        // On another timeline, the fork has shown it.
        let is_restarted = run.timeline == self.run.timeline && run.started != self.run.started;
        is_restarted && confirmed > self.last.lsn() && !self.released.contains(&confirmed)
    }

    /// For a server on another timeline, with its `history` file. A slot that was made after the fork proves nothing.
    pub fn check_fork(&self, history: &str, confirmed: Lsn) -> Result<(), BlockingError> {
        let fork = history.lines().find_map(|line| line.strip_prefix(&format!("{}\t", self.run.timeline)));
        let fork = fork.and_then(|rest| Lsn::parse(rest.split('\t').next()?));
        (fork >= Some(confirmed)).then_some(()).ok_or_else(|| other_log("its slot begins on another timeline"))
    }

    /// For a server that was started at another time. `read`: the checkpoint's place; `confirmed`: the slot's.
    pub fn check_restart(&self, read: Lsn, published: Lsn, confirmed: Lsn) -> Result<(), BlockingError> {
        // Only a transaction from after a snapshot, or the slot, shows that the server still has all of it.
        let proven = if let LastRead::Transaction(last) = self.last { last.lsn.max(confirmed) } else { confirmed };
        // Joined rows lie one byte behind their commit.
        if published.0 > read.0 + 1 || self.tables.values().any(|table| table.since > proven) {
            let reason = "the server was restarted or replaced, and may have lost the last changes that were read";
            return Err(BlockingError::lost_log(reason));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i1_a_restart_is_told_from_a_restore_by_where_the_slot_is() {
        let run = |started: &str, timeline| ServerRun { started: started.into(), timeline };
        let last = LastRead::Transaction(CommitRecord { lsn: Lsn(2_000), time_us: 0, xid: 1 });
        let mut wal = WalResume { run: run("monday", 1), last, tables: Arc::default(), released: Vec::new() };
        for place in [1_500, 2_100, 2_100, 2_900] {
            wal.follow(&wal.clone(), Lsn(place));
        }
        assert_eq!(wal.released, [Lsn(2_100), Lsn(2_900)]);
        let restarted = [1_000, 2_100, 2_500, 2_900].map(|slot| wal.may_be_restored(&run("friday", 1), Lsn(slot)));
        assert_eq!(restarted, [false, false, true, false]);
        assert_eq!([run("monday", 1), run("friday", 2)].map(|it| wal.may_be_restored(&it, Lsn(2_500))), [false; 2]);
    }
}
