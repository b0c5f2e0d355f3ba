//! Converts the rows of one chunk as they arrive, and finds where the chunk ends. Pure.
//!
//! Invariant: a chunk that reaches its limit ends before its last row's key, since more rows may have that key.

use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;

use super::key_bound::{KeyBound, OrderedColumn};
use super::key_comparison::KeyComparison;
use crate::interface::ChunkRange;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::notable::unreadable_row;
use crate::rows::row_buffer::RowBuffer;
use crate::rows::table_names::TableName;
use crate::settings::Settings;

/// About a batch of a table's rows, or of changes that are taken back.
#[derive(Default)]
pub struct ChunkRows {
    /// Each partition once, with the table's columns, the weight, and a position that means nothing.
    pub rows: Vec<(PartitionId, RecordBatch)>,
    /// From the database, with those that the table leaves out.
    pub fetched: u64,
    pub unreadable: Option<String>,
}

impl ChunkRows {
    pub fn below(mut self, until: &KeyComparison) -> Self {
        for (_, rows) in &mut self.rows {
            let below = until.rows_below(rows);
            // Copies that mark unreadable values are among the rows, so this may be too low.
            self.fetched = self.fetched.saturating_sub((rows.num_rows() - below.num_rows()) as u64);
            *rows = below;
        }
        self.rows.retain(|(_, rows)| rows.num_rows() > 0);
        self
    }
}

pub struct ChunkBuffer {
    rows: RowBuffer,
    settings: Arc<Settings>,
    order: Vec<OrderedColumn>,
    limit: Option<u64>,
    fetched: u64,
    last_key: Option<KeyBound>,
    /// Both since the last cut.
    uncut: u64,
    unreadable: Option<String>,
}

impl ChunkBuffer {
    pub fn new(rows: RowBuffer, settings: Arc<Settings>, range: &ChunkRange) -> Self {
        Self {
            rows,
            settings,
            order: range.order.clone(),
            limit: range.limit,
            fetched: 0,
            last_key: None,
            uncut: 0,
            unreadable: None,
        }
    }

    /// True: it is time to cut.
    pub fn push(&mut self, table: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        self.fetched += 1;
        if self.is_at_limit() {
            self.last_key = KeyBound::of_row(&self.order, used, cells);
            return false;
        }
        self.uncut += 1;
        if let Err((column, error)) = self.rows.push(used, cells, 1, Position::ZERO) {
            self.unreadable = Some(unreadable_row(table, self.rows.table(), cells, column, &error));
        }
        self.uncut >= self.settings.batch_rows as u64 || self.settings.is_full(self.rows.size())
    }

    /// Of the rows that are not cut.
    pub fn bytes(&self) -> usize {
        self.rows.size().bytes
    }

    pub fn cut(&mut self) -> ChunkRows {
        let rows = self.rows.cut().into_iter().map(|part| (part.partition, part.rows)).collect();
        let unreadable = self.unreadable.take().or(self.rows.take_filter_error());
        ChunkRows { rows, fetched: std::mem::take(&mut self.uncut), unreadable }
    }

    pub fn fetched(&self) -> u64 {
        self.fetched
    }

    pub fn is_at_limit(&self) -> bool {
        self.limit == Some(self.fetched)
    }

    /// That of the row at the limit. `None`: there are fewer rows, or that key cannot be read.
    pub fn last_key(&self) -> Option<&KeyBound> {
        self.last_key.as_ref()
    }
}
