//! Reads a snapshot as the `[[table]]`s have it: converted, joined with their parents, and cut by partition.
//!
//! Invariant: publishing and verification get the same rows. Each has a higher position than those before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use futures::future::OptionFuture;
use holdfast_model::position::Position;
use holdfast_tiers::archive::file_service::{Compute, OffThread};
use holdfast_tiers::join_index::entry::JoinEntries;
use holdfast_tiers::join_index::run_service::{JoinRunWriter, MergedEntries};
use tokio::task::JoinHandle;

use super::held_runs_service::HeldRuns;
use super::kept_rows_service::KeptSnapshot;
use super::parts_service::CaptureParts;
use crate::blocking_error::WorkError;
use crate::checkpoint::retraction::OPENING_SPAN;
use crate::interface::{SnapshotSink, SourceSnapshot, Work};
use crate::join::erased_owners::ErasedOwners;
use crate::join::index_service::JoinIndex;
use crate::join::layout::JoinLayout;
use crate::join::left_join::{JoinChanges, JoinSide};
use crate::join::marked_rows::MarkedRows;
use crate::join::output::{JoinOutput, JoinResult};
use crate::kept;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;
use crate::rows::column_conversion::UsedColumn;
use crate::rows::notable::unreadable_row;
use crate::rows::row_buffer::{PartitionBuffer, RowBuffer};
use crate::rows::table_names::TableName;

/// Some rows of the snapshot's table with this index.
pub struct SnapshotPart {
    pub table: usize,
    pub rows: Vec<PartitionBuffer>,
    /// The last position that was given out.
    pub to: Position,
    /// Rows that the database has sent since the last part.
    pub fetched: u64,
    pub unreadable: Option<String>,
}

pub trait SnapshotConsumer: Send {
    /// Would a row that the server leaves out be removed?
    fn must_count(&self, table: usize) -> bool;

    /// Is the log followed from this snapshot on?
    fn needs_index(&self) -> bool;

    fn take(&mut self, part: SnapshotPart) -> Work<'_, ()>;
}

type BuiltIndex = (Arc<JoinLayout>, JoinIndex);

pub struct SnapshotRows<'a> {
    parts: &'a CaptureParts,
    /// Those of the snapshot, with all that they inherit from.
    tables: &'a [CapturedTable],
    consumer: &'a mut dyn SnapshotConsumer,
    /// Each stores its last rows while the next ones are read.
    joins: BTreeMap<usize, JoinHandle<Result<BuiltIndex>>>,
    /// The indexes that are complete.
    held: HeldRuns,
    erased: ErasedOwners,
    last: Position,
}

fn failure(error: anyhow::Error) -> WorkError {
    WorkError::Failed(format!("rows cannot be joined with their parents: {error:#}"))
}

fn keeping_failure(error: anyhow::Error) -> WorkError {
    WorkError::Failed(format!("rows cannot be kept: {error:#}"))
}

impl<'a> SnapshotRows<'a> {
    pub async fn read(
        parts: &'a CaptureParts,
        (snapshot, tables): (&mut dyn SourceSnapshot, &'a [CapturedTable]),
        consumer: &'a mut dyn SnapshotConsumer,
    ) -> Result<Self, WorkError> {
        let mut joins = BTreeMap::new();
        for (table, captured) in tables.iter().enumerate() {
            let Some(layout) = JoinLayout::new(captured) else { continue };
            let layout = Arc::new(layout.matching(parts.known.get(&captured.table.name).found_key_match));
            let files = parts.join_files().map_err(failure)?;
            let index = JoinIndex::new(layout.clone(), files, parts.join_limits(), Vec::new());
            joins.insert(table, tokio::spawn(async { Ok((layout, index)) }));
        }
        let (held, erased) = (HeldRuns::default(), parts.erased_owners());
        let mut rows = Self { parts, tables, consumer, joins, held, erased, last: OPENING_SPAN.to };
        for (table, captured) in tables.iter().enumerate() {
            let (must_count, buffer) = (rows.consumer.must_count(table), parts.buffer(captured));
            let key = parts.known.get(&captured.table.name).found_kept_key.filter(|_| rows.consumer.needs_index());
            let kept = key.map(|key| KeptSnapshot::new(parts, captured, key, &rows.erased));
            let kept = kept.transpose().map_err(keeping_failure)?;
            let mut sink = TableSink { rows: &mut rows, table, buffer, kept, fetched: 0, unreadable: None };
            snapshot.read(table, &mut sink, must_count).await?;
            if let Some(kept) = sink.kept {
                let runs = kept.finish().await.map_err(keeping_failure)?;
                rows.held.0.insert(kept::index_name(&captured.table.name), runs);
            }
        }
        Ok(rows)
    }

    /// Gives the consumer the rows of tables that inherit. That needs the database no more.
    pub async fn join(mut self) -> Result<HeldRuns, WorkError> {
        let (mut parents_first, mut held) =
            (Vec::from_iter(self.joins.keys().copied()), std::mem::take(&mut self.held));
        parents_first.sort_by_key(|table| self.tables[*table].ancestors().count());
        for table in parents_first {
            let run = self.merge_join(table).await?.finish().map_err(failure)?;
            held.0.insert(self.tables[table].table.name.to_string(), Vec::from_iter(run));
        }
        Ok(held)
    }

    /// Also merges the runs into one, so that the log's first lookups are fast.
    async fn merge_join(&mut self, table: usize) -> Result<JoinRunWriter, WorkError> {
        let (erased, needs_index) = (self.erased.clone(), self.consumer.needs_index());
        let (layout, mut index) = self.take_index(table).await.map_err(failure)?;
        let join = layout.join(&erased);
        let begin = move || {
            index.flush().and_then(|()| index.erase(&erased))?;
            Ok((MergedEntries::new(&index.runs())?, join, index.writer()))
        };
        let (mut pass, mut previous) = (OffThread.run(begin).await.map_err(failure)?, None);
        loop {
            let (settings, partitions, mut to) = (self.parts.settings.clone(), self.parts.partitions, self.last);
            let layout = layout.clone();
            let next = move || {
                let ((entries, join, writer), mut out) = (&mut pass, JoinOutput::new(usize::MAX));
                while let Some(entry) = entries.next_entry()? {
                    if join.scan(entry, &mut to, &mut out) && needs_index {
                        writer.push(entry)?;
                    }
                    if entry.slot.has_children() && settings.is_full(out.size()) {
                        break;
                    }
                }
                let JoinResult { rows: joined, unreadable, .. } = out.finish(&layout)?;
                let rows = joined.cut(layout.table(), partitions, &settings);
                Ok((SnapshotPart { table, rows, to, fetched: 0, unreadable }, joined, pass))
            };
            let taking = OptionFuture::from(previous.map(|part| self.consumer.take(part)));
            let (next, taken) = futures::join!(OffThread.run(next), taking);
            taken.transpose()?;
            let (part, joined, rest) = next.map_err(failure)?;
            (self.last, pass, previous) = (part.to, rest, Some(part));
            if joined.marks.is_empty() {
                return Ok(pass.2);
            }
            for heir in self.heirs(table) {
                self.store(heir, JoinSide::Parent, joined.clone()).await.map_err(failure)?;
            }
        }
    }

    fn heirs(&self, parent: usize) -> Vec<usize> {
        self.joins.keys().copied().filter(|heir| self.tables[*heir].inherits_from(&self.tables[parent])).collect()
    }

    async fn take_index(&mut self, table: usize) -> Result<BuiltIndex> {
        self.joins.remove(&table).context("it was interrupted")?.await?
    }

    async fn store(&mut self, table: usize, side: JoinSide, rows: MarkedRows) -> Result<()> {
        let ((layout, mut index), erased) = (self.take_index(table).await?, self.erased.clone());
        let store = move || {
            let (mut changes, join) = (JoinChanges::default(), layout.join(&erased));
            if side == JoinSide::Parent {
                layout.add_parents(&rows, &mut changes)?;
                changes.entries.iter().for_each(|parent| index.add(join.as_stored(parent)));
            } else {
                layout.add_children(&rows, &mut changes)?;
                changes.entries.iter().for_each(|child| index.add(child));
            }
            index.flush_if_full().map(|()| (layout, index))
        };
        self.joins.insert(table, tokio::spawn(OffThread.run(store)));
        // The caller never yields while its socket has rows, so the task would start late.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Gives the rows that are complete already.
    async fn add(&mut self, table: usize, rows: Vec<PartitionBuffer>) -> Result<Vec<PartitionBuffer>> {
        let marked = |all: &Self| MarkedRows::of_cut(&all.tables[table].table, &rows);
        if self.joins.contains_key(&table) {
            return self.store(table, JoinSide::Child, marked(self)?).await.map(|()| Vec::new());
        }
        for heir in self.heirs(table) {
            self.store(heir, JoinSide::Parent, marked(self)?).await?;
        }
        Ok(rows)
    }
}

struct TableSink<'a, 'b> {
    rows: &'a mut SnapshotRows<'b>,
    table: usize,
    buffer: RowBuffer,
    kept: Option<KeptSnapshot>,
    /// Both since the last flush.
    fetched: u64,
    unreadable: Option<String>,
}

impl SnapshotSink for TableSink<'_, '_> {
    fn push(&mut self, table: &TableName, used: &[UsedColumn], cells: &[SourceCell<'_>]) -> bool {
        (self.rows.last, self.fetched) = (self.rows.last.plus(1), self.fetched + 1);
        if let Err((column, error)) = self.buffer.push(used, cells, 1, self.rows.last) {
            self.unreadable = Some(unreadable_row(table, self.buffer.table(), cells, column, &error));
        }
        if let Some(kept) = &mut self.kept {
            kept.push(&self.buffer, used, cells);
        }
        let settings = &self.rows.parts.settings;
        self.fetched >= settings.batch_rows as u64 || settings.is_full(self.buffer.size())
    }

    fn flush(&mut self) -> Work<'_, ()> {
        Box::pin(async move {
            let (table, to, fetched) = (self.table, self.rows.last, std::mem::take(&mut self.fetched));
            let rows = self.rows.add(table, self.buffer.cut()).await.map_err(failure)?;
            let unreadable = self.unreadable.take().or(self.buffer.take_filter_error());
            let taking = self.rows.consumer.take(SnapshotPart { table, rows, to, fetched, unreadable });
            let (stored, taken) =
                futures::join!(OptionFuture::from(self.kept.as_mut().map(KeptSnapshot::store)), taking);
            stored.transpose().map_err(keeping_failure).and(taken)
        })
    }
}
