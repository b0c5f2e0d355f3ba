//! The rows that an archive has got last, for the tasks of maintained views. Pure.
//!
//! Invariant: since a cursor that it accepts, the followed tables have changed by exactly the rows that it gives, apart from expired
//! ones. No snapshot has it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_model::id::Tip;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::listing::ListingCursor;

/// A task that asks less often compares lists of files instead.
const KEPT_MS: i64 = 15_000;

#[derive(Debug)]
pub struct RowTail {
    cursor: ListingCursor,
    tables: BTreeSet<Arc<str>>,
    batches: VecDeque<TailBatch>,
    bytes: usize,
}

#[derive(Debug)]
struct TailBatch {
    table: Arc<str>,
    rows: EncodedRows,
    /// When `trim` first saw it, Unix milliseconds.
    seen_ms: Option<i64>,
}

impl RowTail {
    /// `id`: no other tail of the partition has it.
    pub fn new(id: Tip, tables: BTreeSet<Arc<str>>) -> Self {
        let cursor = ListingCursor { tail: id, batches: 0, file_changes: 0 };
        Self { cursor, tables, batches: VecDeque::new(), bytes: 0 }
    }

    pub fn cursor(&self) -> ListingCursor {
        self.cursor
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, table: &Arc<str>, rows: &EncodedRows) {
        if self.tables.contains(table) {
            self.cursor.batches += 1;
            self.bytes += rows.bytes();
            self.batches.push_back(TailBatch { table: table.clone(), rows: rows.clone(), seen_ms: None });
        }
    }

    pub fn on_files_changed(&mut self) {
        self.cursor.file_changes += 1;
    }

    pub fn trim(&mut self, now_ms: i64, most_bytes: usize) {
        let new = self.batches.iter_mut().rev().take_while(|batch| batch.seen_ms.is_none());
        new.for_each(|batch| batch.seen_ms = Some(now_ms));
        while let Some(oldest) = self.batches.front()
            && (self.bytes > most_bytes || oldest.seen_ms < Some(now_ms - KEPT_MS))
        {
            self.bytes -= oldest.rows.bytes();
            self.batches.pop_front();
        }
    }

    /// `None`: the cursor is of another tail, or too old.
    pub fn since(&self, known: ListingCursor, table: &str) -> Option<Vec<EncodedRows>> {
        let later = self.cursor.batches.checked_sub(known.batches).filter(|_| known.tail == self.cursor.tail)?;
        let first = self.batches.len().checked_sub(usize::try_from(later).ok()?)?;
        Some(self.batches.range(first..).filter(|batch| *batch.table == *table).map(|it| it.rows.clone()).collect())
    }
}
