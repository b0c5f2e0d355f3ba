//! The state machine that reads one partition's rows from cold: asks the partition's owner what has changed since it last wrote to
//! cold, and reads the rest there. Pure.
//!
//! Invariant: an answer is one moment of the owner's state, or without an owner that of cold's record. The owner's changes and cold's
//! rows are joined only if the changes are those since cold's record.

use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::block::{BlockKey, StoredBlock};
use holdfast_model::id::Epoch;
use holdfast_model::quality::Record;
use holdfast_model::staged_copy;
use holdfast_tiers::cold::{ChangesSinceCold, ColdQuery, ColdRead, Columns, TIER};
use holdfast_tiers::{SinkQuery, TierError};

/// How often to ask again if an emission to cold ended in between.
const ATTEMPTS: u32 = 3;

#[derive(Debug, Clone, PartialEq)]
pub struct ColdAnswer {
    pub record: Arc<Record>,
    /// From cold: rows of many blocks together.
    pub rows: Vec<RecordBatch>,
    /// The owner that last wrote to cold.
    pub written_by: Epoch,
    /// From the owner.
    pub newer: NamedBlocks,
    /// The owner's changes are in it, so no tier has anything newer.
    pub is_current: bool,
    /// Its changes are not in it, but it may give them in a moment.
    pub is_owner_busy: bool,
    /// The rows are of a changed metric, from before it took effect.
    pub is_staged_copy: bool,
}

type NamedBlocks = Vec<(BlockKey, StoredBlock)>;

#[derive(Debug)]
pub enum ColdStep {
    /// Ask the owner, then call `on_changes` or `on_timeout`.
    AskOwner(SinkQuery),
    /// Read cold, then call `on_read`.
    Read(ColdQuery),
    Done(Result<ColdAnswer, TierError>),
}

#[derive(Debug)]
pub struct ColdReading {
    blocks: SinkQuery,
    columns: Columns,
    /// From the owner: the record of its state, and the blocks that changed.
    newer: Option<(Arc<Record>, NamedBlocks)>,
    attempts: u32,
    is_owner_busy: bool,
}

impl ColdReading {
    pub fn new(blocks: SinkQuery, columns: Columns) -> Self {
        Self { blocks, columns, newer: None, attempts: 0, is_owner_busy: false }
    }

    pub fn start(&self) -> ColdStep {
        ColdStep::AskOwner(self.blocks.clone())
    }

    pub fn on_changes(&mut self, changes: Result<ChangesSinceCold, TierError>) -> ColdStep {
        self.attempts += 1;
        self.is_owner_busy = changes.as_ref().is_err_and(TierError::is_busy_owner);
        let (blocks, columns) = (self.blocks.clone(), self.columns);
        let newer = match changes {
            Ok(ChangesSinceCold { state, newer }) => {
                self.newer = state.record.map(|record| (record, state.blocks));
                self.newer.as_ref().map(|_| newer)
            }
            // Cold alone is older, and as exact as of then.
            Err(_) => None,
        };
        ColdStep::Read(ColdQuery { blocks, columns, newer })
    }

    /// The owner has not given the changes since cold's record in time.
    pub fn on_timeout(&mut self) -> ColdStep {
        self.is_owner_busy = true;
        ColdStep::Read(ColdQuery { blocks: self.blocks.clone(), columns: self.columns, newer: None })
    }

    /// `query`: what was read.
    pub fn on_read(&mut self, query: &ColdQuery, read: Result<ColdRead, TierError>) -> ColdStep {
        let read = match read {
            Ok(read) => read,
            Err(error) => return ColdStep::Done(Err(error)),
        };
        let nothing = || TierError::Unavailable { tier: TIER, reason: "it has no results of the partition yet".into() };
        let Some(record) = read.record else { return ColdStep::Done(Err(nothing())) };
        let written_by = record.version.epoch;
        let is_staged_copy = query.blocks.table != self.blocks.table;
        let (record, newer, is_current) = match (self.newer.take(), &query.newer) {
            (Some((state, blocks)), Some(newer)) if newer.than == record.version => (state, blocks, true),
            (Some(_), _) if self.attempts < ATTEMPTS => return self.start(),
            (Some(_), _) => return self.on_timeout(),
            (None, _) => match (record.staged_copy(self.blocks.table), is_staged_copy) {
                (None, false) => (record, Vec::new(), false),
                (Some(copy), true) => (Arc::new(record.with_doubts_of(copy)), Vec::new(), false),
                (Some(_), false) => return self.read_staged_copy(),
                // The next owner has written the table itself.
                (None, true) if self.attempts < ATTEMPTS => return self.start(),
                (None, true) => return ColdStep::Done(Err(nothing())),
            },
        };
        let rows = read.rows;
        let is_owner_busy = self.is_owner_busy;
        ColdStep::Done(Ok(ColdAnswer { record, rows, written_by, newer, is_current, is_owner_busy, is_staged_copy }))
    }

    fn read_staged_copy(&mut self) -> ColdStep {
        self.attempts += 1;
        let blocks = SinkQuery { table: staged_copy::id_of(self.blocks.table), ..self.blocks.clone() };
        ColdStep::Read(ColdQuery { blocks, columns: self.columns, newer: None })
    }
}

#[cfg(test)]
#[path = "cold_reading_tests.rs"]
mod tests;
