//! One index: a memtable, sorted runs, and their merges on a thread of its own. All of it blocks.
//!
//! Invariant: a merge changes no lookup's result, apart from what it is told to purge. After an error the index must not be used.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow, ensure};

use super::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry};
use super::folder_service::SourceJoinFiles;
use super::memtable::JoinMemtable;
use super::run_file::slot_hash;
use super::run_service::{JoinRun, JoinRunReader, JoinRunWriter, MergedEntries};

/// So many runs of about one size are merged.
const FAN_IN: usize = 4;

/// Gets all entries of an index in their order, and gives what stays of each.
pub trait EntryPurge: Send {
    fn purge<'a>(&mut self, entry: JoinEntry<'a>) -> Result<Option<JoinEntry<'a>>>;
}

struct RunningMerge {
    /// The thread gives up once these are dropped.
    inputs: Arc<[Arc<JoinRun>]>,
    thread: JoinHandle<Result<Option<Arc<JoinRun>>>>,
}

pub struct RunIndex {
    files: SourceJoinFiles,
    /// New entries have nothing of so many deleted keys.
    erased: usize,
    memtable: JoinMemtable,
    readers: Vec<JoinRunReader>,
    merge: Option<RunningMerge>,
}

impl RunIndex {
    pub fn new(files: SourceJoinFiles, erased: usize, runs: Vec<Arc<JoinRun>>) -> Self {
        let readers = runs.into_iter().map(JoinRunReader::new).collect();
        Self { files, erased, memtable: JoinMemtable::default(), readers, merge: None }
    }

    pub fn runs(&self) -> Vec<Arc<JoinRun>> {
        self.readers.iter().map(|reader| reader.run.clone()).collect()
    }

    /// Do its runs have all of it?
    pub fn is_flushed(&self) -> bool {
        self.memtable.is_empty()
    }

    pub fn memtable_bytes(&self) -> usize {
        self.memtable.bytes()
    }

    /// The index must be flushed.
    pub fn set_erased(&mut self, erased: usize) {
        self.erased = erased;
    }

    pub fn add(&mut self, entry: JoinEntry<'_>) {
        self.memtable.add(entry);
    }

    /// Appends all that was added to the slot, not consolidated. `false`: that is more than `most_bytes`, and some are missing.
    pub fn find(&mut self, slot: FamilySlot, found: &mut EntryList, most_bytes: usize) -> Result<bool> {
        let hashed = (slot, slot_hash(slot));
        for reader in &mut self.readers {
            if !reader.find(hashed, found, most_bytes)? {
                return Ok(false);
            }
        }
        self.memtable.find(slot, found).map(|()| true)
    }

    /// `purge`: as in `merge`.
    pub fn flush(&mut self, purge: impl FnOnce() -> Option<Box<dyn EntryPurge>>) -> Result<()> {
        if !self.is_flushed() {
            let mut writer = self.writer();
            self.memtable.drain(|entry| writer.push(entry))?;
            self.readers.extend(writer.finish()?.map(JoinRunReader::new));
        }
        if self.readers.len() > self.files.sizes().most_runs {
            self.merge(purge)?;
            self.finish_merge()?;
        }
        Ok(())
    }

    /// A flushed memtable keeps its memory for the next entries otherwise.
    pub fn shrink(&mut self) {
        if self.is_flushed() {
            self.memtable = JoinMemtable::default();
        }
    }

    /// For a run that has nothing of the erased keys.
    pub fn writer(&self) -> JoinRunWriter {
        JoinRunWriter::new(&self.files, self.erased)
    }

    /// Takes the result of a merge that has ended, and starts the next. It never waits. `purge` removes the erased keys from older runs.
    pub fn merge(&mut self, purge: impl FnOnce() -> Option<Box<dyn EntryPurge>>) -> Result<()> {
        if self.merge.as_ref().is_some_and(|merge| !merge.thread.is_finished()) {
            return Ok(());
        }
        self.finish_merge()?;
        let runs = self.runs();
        // Only the sum of all runs says whose a child is.
        let purge = runs.iter().any(|run| run.erased() < self.erased).then(purge).flatten();
        let inputs = if purge.is_some() { Some(runs) } else { of_one_size(runs, self.files.sizes().small_bytes) };
        let Some(inputs) = inputs else { return Ok(()) };
        let (entries, writer) = (MergedEntries::new(&inputs)?, self.writer());
        let inputs: Arc<[_]> = inputs.into();
        let wanted = Arc::downgrade(&inputs);
        let thread = std::thread::Builder::new().name("join-merge".into());
        self.merge =
            Some(RunningMerge { inputs, thread: thread.spawn(move || merge(entries, purge, writer, &wanted))? });
        Ok(())
    }

    fn finish_merge(&mut self) -> Result<()> {
        let Some(RunningMerge { inputs, thread }) = self.merge.take() else { return Ok(()) };
        let merged = thread.join().map_err(|_| anyhow!("a merge of its files has panicked"))??;
        self.readers.retain(|reader| !inputs.iter().any(|input| Arc::ptr_eq(input, &reader.run)));
        self.readers.extend(merged.map(JoinRunReader::new));
        Ok(())
    }
}

fn of_one_size(runs: Vec<Arc<JoinRun>>, small_bytes: usize) -> Option<Vec<Arc<JoinRun>>> {
    let mut levels: BTreeMap<_, Vec<_>> = BTreeMap::new();
    runs.into_iter()
        .for_each(|run| levels.entry((run.bytes / small_bytes).checked_ilog(FAN_IN)).or_default().push(run));
    levels.into_values().max_by_key(Vec::len).filter(|runs| runs.len() >= FAN_IN)
}

fn merge(
    mut entries: MergedEntries,
    mut purge: Option<Box<dyn EntryPurge>>,
    mut writer: JoinRunWriter,
    wanted: &Weak<[Arc<JoinRun>]>,
) -> Result<Option<Arc<JoinRun>>> {
    while let Some(entry) = entries.next_entry()? {
        ensure!(wanted.strong_count() > 0, "its index is closed");
        if let Some(kept) = purge.as_mut().map_or(Ok(Some(entry)), |purge| purge.purge(entry))? {
            writer.push(kept)?;
        }
    }
    writer.finish()
}
