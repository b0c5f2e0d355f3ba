//! The rows that a view has heard of and not processed yet. Pure.
//!
//! Invariant: it has the rows of one listing of each partition, and of a few files. Of all other files it has only the names. It begins
//! with one part of a table at a time, so that files are read before their owners have merged and removed them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use holdfast_model::id::PartitionId;
use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::rows::{body_schema, negated};
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::rows_file;

use super::follower::{ArchiveFollower, ListingDifference, TablePart};

/// The rows of several partitions are processed together up to this many.
const JOINED_ROWS: usize = 1 << 16;
/// So many files that have come or gone are compared at once. Most of their rows are in both.
const COMPARED_FILES: usize = 32;

/// Files of one table and partition, each with +1 or −1.
#[derive(Debug, Clone)]
pub struct DueFiles {
    pub part: TablePart,
    pub files: Vec<(Arc<str>, i64)>,
}

/// Rows of the table in this place of `MaintainedView::tables`.
pub struct TableChanges {
    pub table: usize,
    pub rows: RecordBatch,
}

#[derive(Default)]
pub struct ViewBacklog {
    /// Their changes do not matter yet: each begins with its listing of that time.
    unread: BTreeSet<TablePart>,
    batches: BTreeMap<TablePart, Vec<(EncodedRows, i64)>>,
    files: BTreeMap<TablePart, BTreeMap<Arc<str>, i64>>,
    /// What is left of the files that were read last.
    read: Option<TableChanges>,
}

impl ViewBacklog {
    pub fn of_everything(partitions: u16, tables: usize) -> Self {
        let parts =
            |table| (0..partitions).map(move |partition| TablePart { table, partition: PartitionId(partition) });
        Self { unread: (0..tables).flat_map(parts).collect(), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.files.is_empty() && !self.has_rows()
    }

    pub fn has_rows(&self) -> bool {
        !self.batches.is_empty() || self.read.is_some()
    }

    /// About.
    pub fn unread_rows(&self, follower: &ArchiveFollower) -> u64 {
        self.unread.iter().map(|part| follower.part_rows(*part)).sum()
    }

    pub fn add(&mut self, part: TablePart, difference: &ListingDifference) {
        if self.unread.contains(&part) {
            return;
        }
        if !difference.batches.is_empty() {
            self.batches.entry(part).or_default().extend(difference.batches.iter().cloned());
        }
        difference.files.iter().for_each(|(name, sign)| self.add_file(part, name, *sign));
    }

    fn add_file(&mut self, part: TablePart, name: &Arc<str>, sign: i64) {
        let files = self.files.entry(part).or_default();
        *files.entry(name.clone()).or_default() += sign;
        if files[name] == 0 {
            files.remove(name);
        }
        if files.is_empty() {
            self.files.remove(&part);
        }
    }

    /// Begins with the next parts, unless files are left. Small tables come first: their rows then need not look for many partners.
    pub fn begin_parts(&mut self, follower: &ArchiveFollower, tables: usize) {
        if self.unread.is_empty() || follower.all_news().is_none() {
            return;
        }
        let sizes: Vec<u64> = (0..tables).map(|table| follower.table_rows(table)).collect();
        while self.files.is_empty() && self.read.is_none() {
            let Some(part) = self.unread.iter().copied().min_by_key(|part| sizes[part.table]) else { return };
            self.unread.remove(&part);
            self.add(part, &follower.whole(part));
        }
    }

    /// Those that have gone come first, since they are removed soon.
    pub fn due_files(&self) -> Option<DueFiles> {
        let has_gone = |files: &BTreeMap<Arc<str>, i64>| files.values().any(|sign| *sign < 0);
        let (part, files) =
            self.files.iter().min_by_key(|(_, files)| !has_gone(files)).filter(|_| self.read.is_none())?;
        let most = if has_gone(files) { COMPARED_FILES } else { 1 };
        Some(DueFiles {
            part: *part,
            files: files.iter().take(most).map(|(name, sign)| (name.clone(), *sign)).collect(),
        })
    }

    /// `rows`: of each file that was due.
    pub fn on_files(&mut self, view: &MaintainedView, due: &DueFiles, rows: Vec<RecordBatch>) -> Result<()> {
        due.files.iter().for_each(|(name, sign)| self.add_file(due.part, name, -sign));
        let signed = rows.into_iter().zip(due.files.iter().map(|(_, sign)| *sign)).collect();
        self.read = Some(TableChanges { table: due.part.table, rows: sum(view.table_at(due.part.table), signed)? });
        Ok(())
    }

    /// Rows that came with listings.
    pub fn next_listed(&mut self, view: &MaintainedView) -> Result<Option<TableChanges>> {
        let Some(table) = self.batches.keys().next().map(|part| part.table) else { return Ok(None) };
        let (mut signed, mut count) = (Vec::new(), 0);
        while let Some(part) =
            self.batches.first_entry().filter(|part| part.key().table == table && count < JOINED_ROWS)
        {
            for (rows, sign) in part.remove() {
                count += rows.count as usize;
                signed.push((rows.decode(view.table_at(table))?, sign));
            }
        }
        Ok(Some(TableChanges { table, rows: sum(view.table_at(table), signed)? }))
    }

    pub fn next_of_files(&mut self, most_rows: usize) -> Option<TableChanges> {
        let TableChanges { table, rows } = self.read.take()?;
        let count = most_rows.min(rows.num_rows());
        if count < rows.num_rows() {
            self.read = Some(TableChanges { table, rows: rows.slice(count, rows.num_rows() - count) });
        }
        Some(TableChanges { table, rows: rows.slice(0, count) })
    }
}

/// Rows that were only moved cancel each other out here, and cost the stages nothing.
fn sum(table: &Table, signed: Vec<(RecordBatch, i64)>) -> Result<RecordBatch> {
    let has_gone = signed.iter().any(|(_, sign)| *sign < 0);
    let parts: Vec<_> = signed.into_iter().map(|(rows, sign)| if sign < 0 { negated(&rows) } else { rows }).collect();
    Ok(match has_gone {
        true => rows_file::merge(table, parts, &BTreeSet::new())?,
        false => concat_batches(&body_schema(table, true, false), &parts)?,
    })
}
