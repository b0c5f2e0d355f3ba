//! XA transactions that are prepared: their commit or rollback comes later in the log. Pure.
//!
//! Invariant: rows of a prepared transaction do not count. Reading can resume only before the oldest one that has
//! captured rows, so that a new reader knows them all.

use std::collections::BTreeMap;

use super::event::XaName;
use super::gtid::GtidSet;
use crate::blocking_error::BlockingError;
use crate::position::LogPlace;
use crate::rows::row_buffer::RowBuffer;

/// Where a reader can begin, and the transactions before, if all of them have GTIDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartPoint {
    pub place: LogPlace,
    pub gtids: Option<GtidSet>,
}

/// The most transactions without captured rows that are remembered. The commit of one more makes tables be read again.
const MOST_OTHERS: usize = 10_000;
/// How far reading resumes further back for them. One that its client left behind must not hold on to the log.
const MOST_BYTES_BACK: u64 = 64 << 20;

#[derive(Default)]
pub struct PreparedChanges {
    /// By table.
    pub rows: Vec<RowBuffer>,
    /// Why some of its rows could not be read.
    pub errors: Vec<BlockingError>,
}

/// A prepared transaction that has changed captured tables.
struct Captured {
    start: RestartPoint,
    changes: PreparedChanges,
}

#[derive(Default)]
pub struct PreparedTransactions {
    captured: BTreeMap<XaName, Captured>,
    /// The others, if their commits must be told from those of transactions that were never seen.
    others: BTreeMap<XaName, RestartPoint>,
    /// Those of the open transaction, one for each table.
    errors: Vec<BlockingError>,
}

impl PreparedTransactions {
    /// A transaction begins.
    pub fn begin(&mut self) {
        self.errors.clear();
    }

    /// Keeps an error in the open transaction's rows until its end.
    pub fn postpone(&mut self, error: &BlockingError) {
        if self.errors.iter().all(|known| known.kind != error.kind) {
            self.errors.push(error.clone());
        }
    }

    /// The open transaction is prepared.
    pub fn add(&mut self, name: XaName, start: RestartPoint, rows: Vec<RowBuffer>, keeps_others: bool) {
        let errors = std::mem::take(&mut self.errors);
        if rows.iter().any(|rows| rows.size().rows > 0) || !errors.is_empty() {
            self.captured.insert(name, Captured { start, changes: PreparedChanges { rows, errors } });
        } else if keeps_others && self.others.len() < MOST_OTHERS {
            self.others.insert(name, start);
        }
    }

    /// `None`: the transaction is not known. With an error that `matters`, it stays prepared.
    pub fn take(
        &mut self,
        name: &XaName,
        matters: impl Fn(&BlockingError) -> bool,
    ) -> Result<Option<PreparedChanges>, BlockingError> {
        if let Some(error) =
            self.captured.get(name).and_then(|found| found.changes.errors.iter().find(|error| matters(error)))
        {
            return Err(error.clone());
        }
        Ok(self
            .captured
            .remove(name)
            .map(|found| found.changes)
            .or_else(|| self.others.remove(name).map(|_| PreparedChanges::default())))
    }

    /// Where a new reader should begin, if this one is at `now`.
    pub fn oldest(&self, now: LogPlace) -> Option<&RestartPoint> {
        let is_near = |start: &&RestartPoint| match now.file.saturating_sub(start.place.file) {
            0 => now.offset.saturating_sub(start.place.offset) <= MOST_BYTES_BACK,
            1 => now.offset <= MOST_BYTES_BACK,
            _ => false,
        };
        let captured = self.captured.values().map(|found| &found.start);
        captured.chain(self.others.values().filter(is_near)).min_by_key(|start| start.place)
    }
}
