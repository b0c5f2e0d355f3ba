//! A partition's archive: all rows that count, in files beside those of the cold tier. Metrics that are defined later are computed from
//! it. Pure.
//!
//! Rows wait in memory, as their batches brought them, until there are enough for a file. When there is time, files of like size are merged
//! and sorted; rows that cancel each other out vanish there.
//!
//! Invariant: files and waiting rows together are the rows in the aggregates. The snapshot of these names both, so all are of one moment.
//! A file is removed only when no snapshot that may still be read names it.

pub mod backfill;
pub mod waiting_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::block::Day;
use crate::model::catalog::Catalog;
use crate::model::id::Key;
use crate::model::schema::Table;
use crate::model::units::Millis;
use crate::runtime::backoff::{Backoff, Retry};
use crate::slave::file_names::FileNames;
use crate::tiers::archive::encoded_rows::EncodedRows;
use crate::tiers::archive::{ArchiveError, FileContent, FileJob, FileKind, JobRows};
use waiting_rows::WaitingRows;

/// So many files of like size are merged into one.
const MERGED: usize = 8;
/// Larger files are not merged any more: the rows of a merge are in memory, and HBase takes no more than 10 MB at once.
const MERGED_ROWS: u32 = 32_768;
const MERGED_BYTES: u64 = 1 << 20;
/// Rows that wait may need this many times their share of memory while the store is away. Then they are given up.
const PATIENCE: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedFile {
    /// Within the partition, such as `orders/4-17.parquet`.
    pub name: Arc<str>,
    pub table: Arc<str>,
    pub content: FileContent,
    /// So many keys were deleted when it was made. It has no rows of them.
    deleted_keys: u32,
}

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Memory for rows that wait.
    pub bytes: usize,
    /// The longest wait.
    pub interval: Millis,
}

#[derive(Debug, Default)]
pub struct Archive {
    files: Vec<ArchivedFile>,
    waiting: BTreeMap<Arc<str>, WaitingRows>,
    /// When the first of the waiting rows was seen, Unix milliseconds.
    since_ms: Option<i64>,
    complete_from: CompleteFrom,
    replaced: Vec<ReplacedFile>,
    writing: Option<Writing>,
    merging: Option<FileJob>,
    /// After a failure to write rows, and after one to merge files.
    retry: Option<Retry>,
    merge_retry: Option<Retry>,
    /// With so many deleted keys there was nothing to merge.
    checked: Option<usize>,
}

/// Rows of earlier days may not be in the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CompleteFrom {
    by_table: BTreeMap<Arc<str>, Day>,
    others: Day,
}

impl Default for CompleteFrom {
    /// It has all rows that were ever counted.
    fn default() -> Self {
        Self { by_table: BTreeMap::new(), others: Day::MIN }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ReplacedFile {
    name: Arc<str>,
    /// Unix milliseconds; `None`: just now.
    at_ms: Option<i64>,
}

/// Rows on their way into a file.
#[derive(Debug)]
struct Writing {
    name: Arc<str>,
    table: Arc<str>,
    /// `None`: they count no more.
    rows: Option<WaitingRows>,
}

/// The stored form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ArchiveSnapshot {
    files: Vec<ArchivedFile>,
    waiting: Vec<(Arc<str>, Vec<EncodedRows>)>,
    complete_from: CompleteFrom,
    replaced: Vec<ReplacedFile>,
}

impl Archive {
    /// For a partition that has counted rows of earlier days already.
    pub fn beginning(complete_from: Day) -> Self {
        Self { complete_from: CompleteFrom { by_table: BTreeMap::new(), others: complete_from }, ..Self::default() }
    }

    pub fn files(&self) -> &[ArchivedFile] {
        &self.files
    }

    /// Of earlier days some rows of the table may be missing.
    pub fn complete_from(&self, table: &str) -> Day {
        self.complete_from.by_table.get(table).copied().unwrap_or(self.complete_from.others)
    }

    /// The rows that are in no file, by table.
    pub fn waiting(&self) -> impl Iterator<Item = (&Arc<str>, &[EncodedRows])> {
        let writing =
            self.writing.iter().filter_map(|writing| Some((&writing.table, writing.rows.as_ref()?.batches())));
        self.waiting.iter().map(|(table, rows)| (table, rows.batches())).chain(writing)
    }

    pub fn bytes(&self) -> usize {
        let writing = self.writing.iter().filter_map(|writing| writing.rows.as_ref());
        self.waiting.values().chain(writing).map(WaitingRows::bytes).sum()
    }

    /// Adds rows that were counted.
    pub fn add(&mut self, table: &Table, rows: EncodedRows) {
        if rows.count > 0 {
            self.waiting.entry(table.name.clone()).or_default().push(table, rows);
        }
    }

    /// The table's rows are read again from its source: those here count no more.
    pub fn clear(&mut self, table: &str) {
        self.waiting.retain(|name, _| **name != *table);
        let replaced = self.files.extract_if(.., |file| *file.table == *table);
        let replaced: Vec<_> = replaced.map(|file| file.name).collect();
        self.drop_files(replaced);
        if let Some(writing) = self.writing.as_mut().filter(|writing| *writing.table == *table) {
            writing.rows = None;
        }
        self.complete_from.by_table.insert(table.into(), Day::MIN);
    }

    /// Must counting wait until the rows are in a file? Not for a store that is away.
    pub fn is_full(&self, limits: Limits) -> bool {
        self.writing.is_some() && self.retry.is_none() && self.bytes() > limits.bytes * 2
    }

    /// Do rows need too much memory that wait for a store that is away?
    pub fn has_too_much(&self, limits: Limits) -> bool {
        self.retry.is_some() && self.bytes() > limits.bytes * PATIENCE
    }

    /// Gives up the rows that wait. `latest`: the last day that the partition has rows of.
    pub fn give_up(&mut self, latest: Day) {
        let mut tables: Vec<Arc<str>> = std::mem::take(&mut self.waiting).into_keys().collect();
        tables.extend(self.writing.as_mut().and_then(|writing| writing.rows.take().map(|_| writing.table.clone())));
        tables.iter().for_each(|table| self.lost(table, latest));
    }

    /// Some rows of the table up to this day are not here any more.
    fn lost(&mut self, table: &str, latest: Day) {
        let complete_from = self.complete_from(table).max(latest.saturating_add(1));
        self.complete_from.by_table.insert(table.into(), complete_from);
    }

    /// When waiting rows are to be written, Unix milliseconds.
    fn write_ms(&self, limits: Limits) -> Option<i64> {
        let since_ms = match self.since_ms {
            _ if self.waiting.is_empty() || self.writing.is_some() => return None,
            Some(since_ms) if self.bytes() < limits.bytes => since_ms.saturating_add(limits.interval.as_i64()),
            _ => i64::MIN,
        };
        Some(since_ms.max(not_before_ms(&self.retry)))
    }

    /// When there may be something to do, Unix milliseconds.
    pub fn wake_ms(&self, limits: Limits, deleted_keys: usize) -> Option<i64> {
        let may_merge = self.merging.is_none() && self.checked != Some(deleted_keys);
        self.write_ms(limits).into_iter().chain(may_merge.then(|| not_before_ms(&self.merge_retry))).min()
    }

    /// The next file to write, if one is due.
    pub fn next_file(&mut self, now_ms: i64, limits: Limits, names: &mut FileNames) -> Option<FileJob> {
        if !self.waiting.is_empty() {
            self.since_ms.get_or_insert(now_ms);
        }
        if self.write_ms(limits)? > now_ms {
            return None;
        }
        let (table, _) = self.waiting.iter().max_by_key(|(_, rows)| rows.bytes())?;
        let (table, rows) = self.waiting.remove_entry(&table.clone())?;
        if self.waiting.is_empty() {
            self.since_ms = None;
        }
        let name: Arc<str> = (names.next(&table) + FileKind::Unsorted.suffix()).into();
        let waiting = JobRows::Waiting(rows.batches().to_vec());
        self.writing = Some(Writing { name: name.clone(), table: table.clone(), rows: Some(rows) });
        Some(FileJob { name, table, rows: waiting, deleted_keys: Arc::default() })
    }

    /// The next merge. `is_needed`: somebody else has still to read this file.
    pub fn next_merge(
        &mut self,
        now_ms: i64,
        (names, deleted_keys): (&mut FileNames, &Arc<BTreeSet<Key>>),
        is_needed: impl Fn(&str) -> bool,
    ) -> Option<FileJob> {
        let is_checked = self.checked == Some(deleted_keys.len());
        if self.merging.is_some() || is_checked || now_ms < not_before_ms(&self.merge_retry) {
            return None;
        }
        let Some((table, files)) = self.to_merge(deleted_keys.len(), is_needed) else {
            self.checked = Some(deleted_keys.len());
            return None;
        };
        let name = (names.next(&table) + FileKind::Merged.suffix()).into();
        let job = FileJob { name, table, rows: JobRows::Files(files), deleted_keys: deleted_keys.clone() };
        self.merging = Some(job.clone());
        Some(job)
    }

    /// Files that have rows of deleted keys, or else files of like size.
    fn to_merge(&self, deleted_keys: usize, is_needed: impl Fn(&str) -> bool) -> Option<(Arc<str>, Vec<Arc<str>>)> {
        let free = || self.files.iter().filter(|file| !is_needed(&file.name));
        let has_deleted = |file: &&ArchivedFile| (file.deleted_keys as usize) < deleted_keys;
        if let Some(first) = free().find(has_deleted) {
            let same = free().filter(has_deleted).filter(|file| file.table == first.table);
            return Some((first.table.clone(), same.take(MERGED).map(|file| file.name.clone()).collect()));
        }
        let is_small = |file: &&ArchivedFile| file.content.rows < MERGED_ROWS && file.content.bytes < MERGED_BYTES;
        let is_written_again = |file: &&ArchivedFile| match FileKind::of(&file.name) {
            // A large one is only sorted.
            FileKind::Unsorted => !is_small(file),
            FileKind::Merged => false,
            // No other tool reads it.
            FileKind::Batches => true,
        };
        if let Some(file) = free().find(is_written_again) {
            return Some((file.table.clone(), vec![file.name.clone()]));
        }
        let mut alike: BTreeMap<(&Arc<str>, u32), Vec<Arc<str>>> = BTreeMap::new();
        for file in free().filter(is_small) {
            let size = file.content.rows.max(1).ilog(MERGED as u32);
            let files = alike.entry((&file.table, size)).or_default();
            files.push(file.name.clone());
            if files.len() == MERGED {
                return Some((file.table.clone(), std::mem::take(files)));
            }
        }
        None
    }

    /// `latest`: as for `give_up`. Gives why rows were lost.
    pub fn on_made(
        &mut self,
        now_ms: i64,
        name: &Arc<str>,
        result: Result<Option<FileContent>, ArchiveError>,
        (backoff, latest): (Backoff, Day),
    ) -> Option<String> {
        let writing = self.writing.take_if(|writing| writing.name == *name);
        let merging = self.merging.take_if(|job| job.name == *name);
        let content = match result {
            Ok(content) => content,
            Err(error) => {
                // The file may be there all the same.
                self.replace(now_ms, name.clone());
                let retry = if merging.is_some() { &mut self.merge_retry } else { &mut self.retry };
                retry.get_or_insert_with(|| Retry::new(backoff)).failed(now_ms);
                if let Some(Writing { table, rows: Some(rows), .. }) = writing {
                    self.waiting.entry(table).or_default().put_back(rows);
                }
                let ArchiveError::Lost { name, reason } = error else { return None };
                self.forget(&name, latest);
                return Some(format!("{name}: {reason}"));
            }
        };
        let retry = if merging.is_some() { &mut self.merge_retry } else { &mut self.retry };
        *retry = None;
        let (table, deleted_keys) = match (writing, merging) {
            (Some(Writing { table, rows: Some(_), .. }), _) => (table, 0),
            (_, Some(FileJob { table, rows: JobRows::Files(merged), deleted_keys, .. }))
                if merged.iter().all(|name| self.files.iter().any(|file| file.name == *name)) =>
            {
                self.files.retain(|file| !merged.contains(&file.name));
                merged.into_iter().for_each(|name| self.replace(now_ms, name));
                (table, u32::try_from(deleted_keys.len()).unwrap_or(u32::MAX))
            }
            // Its rows count no more, or the owner has begun again from another snapshot.
            _ => {
                self.replace(now_ms, name.clone());
                return None;
            }
        };
        self.checked = None;
        self.files.extend(content.map(|content| ArchivedFile { name: name.clone(), table, content, deleted_keys }));
        None
    }

    /// A file is not needed any more, as soon as no snapshot names it.
    pub fn replace(&mut self, now_ms: i64, name: Arc<str>) {
        self.replaced.push(ReplacedFile { name, at_ms: Some(now_ms) });
    }

    /// The files that count, and those that are to be removed.
    pub fn known_files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.files.iter().map(|file| &file.name).chain(self.replaced.iter().map(|file| &file.name))
    }

    /// The next snapshot does not name these files any more.
    pub fn drop_files(&mut self, names: impl IntoIterator<Item = Arc<str>>) {
        self.replaced.extend(names.into_iter().map(|name| ReplacedFile { name, at_ms: None }));
    }

    /// A file is gone.
    pub fn forget(&mut self, name: &str, latest: Day) {
        if let Some(gone) = self.files.iter().position(|file| *file.name == *name) {
            let gone = self.files.remove(gone);
            self.lost(&gone.table, latest);
        }
    }

    /// Files that no snapshot names any more. `saved_ms`: when the oldest one was made that an owner may start from.
    pub fn unneeded(&mut self, now_ms: i64, saved_ms: Option<i64>, grace: Millis) -> Vec<Arc<str>> {
        self.replaced.iter_mut().for_each(|file| file.at_ms = file.at_ms.or(Some(now_ms)));
        let is_old = |file: &mut ReplacedFile| {
            file.at_ms.is_some_and(|at_ms| {
                now_ms - at_ms > grace.as_i64() && saved_ms.is_some_and(|saved_ms| saved_ms > at_ms)
            })
        };
        self.replaced.extract_if(.., is_old).map(|file| file.name).collect()
    }

    pub fn snapshot(&self) -> ArchiveSnapshot {
        ArchiveSnapshot {
            files: self.files.clone(),
            waiting: self.waiting().map(|(table, rows)| (table.clone(), rows.to_vec())).collect(),
            complete_from: self.complete_from.clone(),
            replaced: self.replaced.clone(),
        }
    }

    /// Rows of tables that are not defined any more are left out.
    pub fn restore(catalog: &Catalog, snapshot: ArchiveSnapshot) -> Self {
        let ArchiveSnapshot { files, waiting, complete_from, replaced } = snapshot;
        let mut archive = Self { files, complete_from, replaced, ..Self::default() };
        let dropped = archive.files.extract_if(.., |file| catalog.is_dropped(&file.table));
        let dropped: Vec<_> = dropped.map(|file| file.name).collect();
        archive.drop_files(dropped);
        for (name, batches) in waiting {
            if let Some(table) = catalog.tables().iter().find(|table| table.name == name) {
                batches.into_iter().for_each(|rows| archive.add(table, rows));
            }
        }
        archive
    }
}

fn not_before_ms(retry: &Option<Retry>) -> i64 {
    retry.as_ref().map_or(i64::MIN, Retry::not_before_ms)
}
