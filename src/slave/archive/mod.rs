//! A partition's archive: all rows that count, in files beside those of the cold tier. Metrics that are defined later are computed from
//! it. Pure.
//!
//! Rows wait in memory, as their batches brought them, until there are enough for a file. When there is time, files of like size are merged
//! and sorted; rows that cancel each other out vanish there.
//!
//! Invariant: files and waiting rows together are all rows that were counted, whatever metrics make of them (design I9). The snapshot names
//! both, so all are of one moment.

pub mod backfill;
pub mod balance_service;
mod merge_choice;
pub mod refill_job;
pub mod refill_service;
pub mod refills;
pub mod retractions;
pub mod row_balance;
mod row_tail;
pub mod waiting_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::CodecError;
use holdfast_model::id::{Key, Tip};
use holdfast_model::schema::Table;
use holdfast_model::units::Millis;
use holdfast_model::window::Calendar;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::listing::{ListedRows, ListingCursor, TableListing};
use holdfast_tiers::archive::{FileContent, FileJob, FileOutcome, JobRows, MadeFile, RowDays, rows_file};
use serde::{Deserialize, Serialize};

use crate::file_names::FileNames;
use crate::files::attempts::Attempts;
use crate::files::key_share::KeyShare;
use crate::files::replaced::{ReplacedFile, ReplacedFiles};
use crate::files::unreadable::UnreadableFiles;
use row_tail::RowTail;
use waiting_rows::WaitingRows;

/// Rows that wait may need this many times their share of memory. Then counting waits.
const MEMORY_FACTOR: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedFile {
    /// Within the partition, such as `orders/4-17.crc0a1b2c3d.parquet`.
    pub name: Arc<str>,
    pub table: Arc<str>,
    pub content: FileContent,
    /// So many keys were deleted when it was made. It has no rows of them.
    deleted_keys: u32,
    /// Snapshots have them in another place.
    #[serde(skip)]
    days: RowDays,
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
    /// What is not kept: rows of these partition keys, and by table those before a day.
    deleted_keys: Arc<BTreeSet<Key>>,
    first_days: BTreeMap<Arc<str>, Day>,
    writing: Option<Writing>,
    writes: Attempts,
    merging: Option<FileJob>,
    merges: Attempts,
    /// There was nothing to merge, and nothing has changed since.
    is_tidy: bool,
    /// A file is being read for metrics that lack its rows.
    is_reading: bool,
    reads: Attempts,
    /// Once a view's task has asked. Whatever removes rows without taking them back ends it.
    tail: Option<RowTail>,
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

/// Rows on their way into a file.
#[derive(Debug)]
struct Writing {
    name: Arc<str>,
    table: Arc<str>,
    /// `None`: they count no more, or wait again.
    rows: Option<WaitingRows>,
}

/// The stored form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ArchiveSnapshot {
    files: Vec<ArchivedFile>,
    waiting: Vec<(Arc<str>, Vec<EncodedRows>)>,
    complete_from: CompleteFrom,
    /// Of all kinds of files.
    replaced: Vec<ReplacedFile>,
}

impl ArchiveSnapshot {
    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.files.iter().map(|file| &file.name)
    }
}

impl Archive {
    /// For a partition that has counted rows of earlier days already.
    pub fn beginning(complete_from: Day) -> Self {
        Self { complete_from: CompleteFrom { by_table: BTreeMap::new(), others: complete_from }, ..Self::default() }
    }

    pub fn files(&self) -> &[ArchivedFile] {
        &self.files
    }

    pub fn file(&self, name: &str) -> Option<&ArchivedFile> {
        self.files.iter().find(|file| *file.name == *name)
    }

    /// Of earlier days some rows of the table may be missing.
    pub fn complete_from(&self, table: &str) -> Day {
        self.complete_from.by_table.get(table).copied().unwrap_or(self.complete_from.others)
    }

    /// The same, if unreadable files do not come back.
    pub fn readable_from(&self, table: &str, unreadable: &UnreadableFiles) -> Day {
        let doubtful = self.files.iter().filter(|file| unreadable.contains(&file.name) && *file.table == *table);
        doubtful.map(|file| file.days.last.saturating_add(1)).fold(self.complete_from(table), Day::max)
    }

    /// The days of the table's files, and of its batches that wait.
    pub fn row_days(&self, table: &Table, calendar: &Calendar) -> Vec<RowDays> {
        let files = self.files.iter().filter(|file| file.table == table.name).map(|file| file.days);
        let waiting = self.waiting().filter(|(name, _)| **name == table.name).flat_map(|(_, batches)| batches);
        let days = |rows: &EncodedRows| rows.decode(table).map(|rows| rows_file::days(table, &rows, calendar));
        files.chain(waiting.map(|rows| days(rows).unwrap_or_default())).collect()
    }

    /// Some rows of the table before this day are not here any more.
    fn lacks_before(&mut self, table: &str, day: Day) {
        self.complete_from.by_table.insert(table.into(), self.complete_from(table).max(day));
    }

    /// The rows that are in no file, by table. Those of a table are in the order of counting.
    pub fn waiting(&self) -> impl Iterator<Item = (&Arc<str>, &[EncodedRows])> {
        let writing =
            self.writing.iter().filter_map(|writing| Some((&writing.table, writing.rows.as_ref()?.batches())));
        writing.chain(self.waiting.iter().map(|(table, rows)| (table, rows.batches())))
    }

    pub fn bytes(&self) -> usize {
        let writing = self.writing.iter().filter_map(|writing| writing.rows.as_ref());
        self.waiting.values().chain(writing).map(WaitingRows::bytes).sum()
    }

    /// Adds rows that were counted. None is of a deleted key.
    pub fn add(&mut self, table: &Table, rows: EncodedRows) {
        if rows.count > 0 {
            self.tail.iter_mut().for_each(|tail| tail.add(&table.name, &rows));
            self.waiting.entry(table.name.clone()).or_default().push(table, rows);
        }
    }

    /// The table's rows are read again from its source: those here count no more. Gives their files.
    pub fn clear(&mut self, table: &str) -> Vec<Arc<str>> {
        self.tail = None;
        self.waiting.retain(|name, _| **name != *table);
        if let Some(writing) = self.writing.as_mut().filter(|writing| *writing.table == *table) {
            writing.rows = None;
        }
        self.complete_from.by_table.insert(table.into(), Day::MIN);
        self.files.extract_if(.., |file| *file.table == *table).map(|file| file.name).collect()
    }

    /// Must counting wait until the rows are in a file?
    pub fn is_full(&self, limits: Limits) -> bool {
        self.bytes() > limits.bytes * MEMORY_FACTOR
    }

    /// Did the last attempt to write rows fail?
    pub fn is_failing(&self) -> bool {
        self.writes.is_failing()
    }

    /// The store works again, or a file is free for merges again.
    pub fn retry_now(&mut self) {
        self.is_tidy = false;
        [&mut self.writes, &mut self.reads].into_iter().for_each(Attempts::retry_now);
    }

    // --- what is not kept ---

    /// The file that is being written, if any, will count for nothing.
    fn stop_writing(&mut self) {
        if let Some(Writing { table, rows, .. }) = &mut self.writing
            && let Some(rows) = rows.take()
        {
            self.waiting.entry(table.clone()).or_default().put_back(rows);
        }
    }

    /// Takes the rows of these partition keys out of memory now, and out of files soon.
    pub fn erase(&mut self, catalog: &Catalog, keys: &Arc<BTreeSet<Key>>) {
        (self.deleted_keys, self.is_tidy) = (keys.clone(), false);
        self.tail = None;
        self.stop_writing();
        for table in catalog.tables() {
            let Some(waiting) = self.waiting.remove(&table.name) else { continue };
            for rows in waiting.batches() {
                let kept = rows.decode(table).ok().and_then(|rows| rows_file::without_keys(table, &rows, keys).ok());
                self.add(table, kept.map_or_else(|| rows.clone(), |kept| EncodedRows::encode(table, &kept)));
            }
        }
    }

    /// Is nothing of the deleted keys in files?
    pub fn has_erased(&self) -> bool {
        self.writing.as_ref().is_none_or(|writing| writing.rows.is_some())
            && self.files.iter().all(|file| file.deleted_keys as usize >= self.deleted_keys.len())
    }

    /// It is not known of which deleted keys files have something.
    pub fn doubt_erasure(&mut self) {
        self.files.iter_mut().for_each(|file| file.deleted_keys = 0);
    }

    /// Rows of the table before this day leave the files soon.
    pub fn expire_before(&mut self, table: &Arc<str>, first: Day) {
        if self.first_days.get(table) != Some(&first) {
            self.first_days.insert(table.clone(), first);
            self.is_tidy = false;
        }
    }

    /// For a cluster without a cold tier, which keeps no rows.
    pub fn discard_waiting(&mut self, catalog: &Catalog) {
        self.tail = None;
        self.stop_writing();
        for table in catalog.tables() {
            for rows in self.waiting.remove(&table.name).iter().flat_map(WaitingRows::batches) {
                let days = rows.decode(table).map(|rows| rows_file::days(table, &rows, catalog.calendar()));
                self.lacks_before(&table.name, days.unwrap_or_default().last.saturating_add(1));
            }
        }
    }

    /// An operator has declared a file lost. Gives the day from which on the table's rows are complete.
    pub fn lose(&mut self, name: &str) -> Option<Day> {
        let gone = self.files.extract_if(.., |file| *file.name == *name).last()?;
        self.tail = None;
        self.lacks_before(&gone.table, gone.days.last.saturating_add(1));
        Some(self.complete_from(&gone.table))
    }

    // --- files ---

    /// When waiting rows are to be written, Unix milliseconds.
    fn write_ms(&self, limits: Limits) -> Option<i64> {
        let since_ms = match self.since_ms {
            _ if self.waiting.is_empty() || self.writing.is_some() => return None,
            Some(since_ms) if self.bytes() < limits.bytes => since_ms.saturating_add(limits.interval.as_i64()),
            _ => i64::MIN,
        };
        Some(since_ms.max(self.writes.due_ms()))
    }

    fn merge_ms(&self) -> Option<i64> {
        (self.merging.is_none() && !self.is_tidy).then(|| self.merges.due_ms())
    }

    /// When a file may be due, Unix milliseconds.
    pub fn wake_ms(&self, limits: Limits) -> Option<i64> {
        self.write_ms(limits).into_iter().chain(self.merge_ms()).min()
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
        let job = self.job(names, table.clone(), JobRows::Waiting(rows.batches().to_vec()));
        self.writing = Some(Writing { name: job.name.clone(), table, rows: Some(rows) });
        Some(job)
    }

    /// The next merge. `is_held`: this file must stay as it is for now.
    pub fn next_merge(
        &mut self,
        now_ms: i64,
        names: &mut FileNames,
        is_held: impl Fn(&str) -> bool,
    ) -> Option<FileJob> {
        self.merge_ms().filter(|due_ms| *due_ms <= now_ms)?;
        let free: Vec<&ArchivedFile> = self.files.iter().filter(|file| !is_held(&file.name)).collect();
        let has_too_much = |file: &ArchivedFile| {
            (file.deleted_keys as usize) < self.deleted_keys.len() || file.days.first < self.first_day(&file.table)
        };
        let chosen = merge_choice::to_merge(&free, has_too_much);
        self.merging = chosen.map(|(table, files)| self.job(names, table, JobRows::Files(files)));
        self.is_tidy = self.merging.is_none();
        self.merging.clone()
    }

    /// Rows of earlier days have expired.
    pub fn first_day(&self, table: &str) -> Day {
        self.first_days.get(table).copied().unwrap_or(Day::MIN)
    }

    fn job(&self, names: &mut FileNames, table: Arc<str>, rows: JobRows) -> FileJob {
        let (deleted_keys, first_day) = (self.deleted_keys.clone(), self.first_day(&table));
        FileJob { name: names.next(&table), table, rows, deleted_keys, first_day }
    }

    /// `name`: the job's. Gives the files that are not needed any more.
    pub fn on_made(&mut self, now_ms: i64, name: &str, outcome: FileOutcome, backoff: Backoff) -> Vec<Arc<str>> {
        let writing = self.writing.take_if(|writing| *writing.name == *name);
        let merging = self.merging.take_if(|job| *job.name == *name);
        let FileOutcome { file, stored, has_expired } = outcome;
        let useless = || file.iter().map(|file| file.name.clone()).collect();
        let attempts = if merging.is_some() { &mut self.merges } else { &mut self.writes };
        if stored.is_err() {
            attempts.failed(now_ms, backoff);
            if let Some(Writing { table, rows: Some(rows), .. }) = writing {
                self.waiting.entry(table).or_default().put_back(rows);
            }
            // It may be there all the same.
            return useless();
        }
        attempts.succeeded();
        let (table, deleted_keys, merged) = match (writing, merging) {
            (Some(Writing { table, rows: Some(_), .. }), _) => (table, self.deleted_keys.len(), Vec::new()),
            (_, Some(FileJob { table, rows: JobRows::Files(merged), deleted_keys, .. }))
                if merged.iter().all(|name| self.file(name).is_some()) =>
            {
                (table, deleted_keys.len(), merged)
            }
            // Its rows count no more, or the owner has begun again from another snapshot.
            _ => return useless(),
        };
        if has_expired {
            self.lacks_before(&table, self.first_day(&table));
        }
        self.is_tidy = false;
        self.tail.iter_mut().for_each(RowTail::on_files_changed);
        self.files.retain(|file| !merged.contains(&file.name));
        let deleted_keys = u32::try_from(deleted_keys).unwrap_or(u32::MAX);
        let archived = |MadeFile { name, content, days }| ArchivedFile { name, table, content, deleted_keys, days };
        self.files.extend(file.map(archived));
        merged
    }

    // --- maintained views ---

    /// Keeps the latest rows of their tables from now on. `id`: for a new tail.
    pub fn follow(&mut self, catalog: &Catalog, id: Tip) -> ListingCursor {
        let tables =
            || catalog.maintained_views().iter().flat_map(|view| view.tables()).map(|table| table.name.clone());
        self.tail.get_or_insert_with(|| RowTail::new(id, tables().collect())).cursor()
    }

    pub fn trim_tail(&mut self, now_ms: i64, most_bytes: usize) {
        self.tail.iter_mut().for_each(|tail| tail.trim(now_ms, most_bytes));
    }

    pub fn tail_bytes(&self) -> usize {
        self.tail.as_ref().map_or(0, RowTail::bytes)
    }

    pub fn listing(&self, table: &str, known: Option<ListingCursor>) -> TableListing {
        let followed = self.tail.as_ref().zip(known);
        let added = followed.and_then(|(tail, known)| tail.since(known, table));
        let has_same_files = followed.is_some_and(|(tail, known)| tail.cursor().file_changes == known.file_changes);
        let places = (added.is_none() || !has_same_files).then(|| self.listed_rows(table));
        TableListing { added, places, ..TableListing::default() }
    }

    pub fn listed_rows(&self, table: &str) -> ListedRows {
        let files = || self.files.iter().filter(|file| *file.table == *table);
        let waiting = self.waiting().filter(|(name, _)| ***name == *table);
        ListedRows {
            files: files().map(|file| file.name.clone()).collect(),
            file_rows: files().map(|file| u64::from(file.content.rows)).sum(),
            waiting: waiting.flat_map(|(_, rows)| rows).cloned().collect(),
        }
    }

    // --- splits ---

    /// Of the waiting rows.
    pub fn keep_share(&mut self, catalog: &Catalog, share: KeyShare) -> Result<(), CodecError> {
        for table in catalog.tables() {
            for rows in self.waiting.remove(&table.name).iter().flat_map(WaitingRows::batches) {
                self.add(table, EncodedRows::encode(table, &share.rows(table, &rows.decode(table)?)));
            }
        }
        Ok(())
    }

    pub fn replace_file(&mut self, name: &str, new: Option<MadeFile>) {
        let old = self.files.extract_if(.., |file| *file.name == *name).last();
        self.files.extend(old.zip(new).map(|(old, MadeFile { name, content, days })| ArchivedFile {
            name,
            content,
            days,
            ..old
        }));
    }

    // --- reads for new metrics ---

    /// When the next file may be read, Unix milliseconds.
    pub fn read_ms(&self) -> Option<i64> {
        (!self.is_reading).then(|| self.reads.due_ms())
    }

    pub fn begin_read(&mut self) {
        self.is_reading = true;
    }

    /// `has_failed`: the store did not answer.
    pub fn on_read(&mut self, now_ms: i64, has_failed: bool, backoff: Backoff) {
        (self.is_reading, self.is_tidy) = (false, false);
        if has_failed { self.reads.failed(now_ms, backoff) } else { self.reads.succeeded() }
    }

    // --- snapshots ---

    /// Gives also the days of each file.
    pub fn snapshot(&self, replaced: &ReplacedFiles) -> (ArchiveSnapshot, Vec<RowDays>) {
        let snapshot = ArchiveSnapshot {
            files: self.files.clone(),
            waiting: self.waiting().map(|(table, rows)| (table.clone(), rows.to_vec())).collect(),
            complete_from: self.complete_from.clone(),
            replaced: replaced.snapshot(),
        };
        (snapshot, self.files.iter().map(|file| file.days).collect())
    }

    /// Rows of tables that are not defined any more are left out.
    pub fn restore(catalog: &Catalog, (snapshot, days): (ArchiveSnapshot, Vec<RowDays>)) -> (Self, ReplacedFiles) {
        let ArchiveSnapshot { mut files, waiting, complete_from, replaced } = snapshot;
        files.iter_mut().zip(days).for_each(|(file, days)| file.days = days);
        let mut replaced = ReplacedFiles::restore(replaced);
        replaced.add(files.extract_if(.., |file| catalog.is_dropped(&file.table)).map(|file| file.name));
        let mut archive = Self { files, complete_from, ..Self::default() };
        for (name, batches) in waiting {
            if let Some(table) = catalog.tables().iter().find(|table| table.name == name) {
                batches.into_iter().for_each(|rows| archive.add(table, rows));
            }
        }
        (archive, replaced)
    }
}
