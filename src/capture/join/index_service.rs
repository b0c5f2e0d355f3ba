//! One join's index: a memtable, sorted runs, and their merges on a thread of its own. All of it blocks.
//!
//! Invariant: a merge changes no lookup's result, apart from erased rows. After an error the index must not be used.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow, ensure};

use super::JoinLimits;
use super::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry};
use super::erased_owners::ErasedOwners;
use super::folder_service::SourceJoinFiles;
use super::layout::JoinLayout;
use super::left_join::LeftJoin;
use super::memtable::JoinMemtable;
use super::run_file::slot_hash;
use super::run_service::{JoinRun, JoinRunReader, JoinRunWriter, MergedEntries};

/// So many runs of about one size are merged.
const FAN_IN: usize = 4;
/// All smaller runs count as of one size.
const SMALL_BYTES: usize = if cfg!(test) { 500 } else { 256 << 10 };
/// With more, the join waits for a merge. Each reader has a file open.
const MOST_RUNS: usize = if cfg!(test) { 12 } else { 200 };

struct RunningMerge {
    /// The thread gives up once these are dropped.
    inputs: Arc<[Arc<JoinRun>]>,
    thread: JoinHandle<Result<Option<Arc<JoinRun>>>>,
}

pub struct JoinIndex {
    layout: Arc<JoinLayout>,
    files: SourceJoinFiles,
    limits: JoinLimits,
    /// The memtable has nothing of these.
    erased: ErasedOwners,
    memtable: JoinMemtable,
    readers: Vec<JoinRunReader>,
    merge: Option<RunningMerge>,
}

impl JoinIndex {
    pub fn new(layout: Arc<JoinLayout>, files: SourceJoinFiles, limits: JoinLimits, runs: Vec<Arc<JoinRun>>) -> Self {
        let (readers, erased) = (runs.into_iter().map(JoinRunReader::new).collect(), ErasedOwners::default());
        Self { layout, files, limits, erased, memtable: JoinMemtable::default(), readers, merge: None }
    }

    pub fn runs(&self) -> Vec<Arc<JoinRun>> {
        self.readers.iter().map(|reader| reader.run.clone()).collect()
    }

    /// Do its runs have all of it?
    pub fn is_flushed(&self) -> bool {
        self.memtable.is_empty()
    }

    /// Nothing of these is added from now on. The next merge removes the rest.
    pub fn erase(&mut self, erased: &ErasedOwners) -> Result<()> {
        if erased.count() > self.erased.count() {
            self.flush()?;
            self.erased = erased.clone();
        }
        Ok(())
    }

    fn erased_count(&self) -> usize {
        // A table without an owner has nothing of any key.
        if self.layout.table().has_owner() { self.erased.count() } else { u32::MAX as usize }
    }

    pub fn flush_if_full(&mut self) -> Result<()> {
        if self.memtable.bytes() >= self.limits.memtable_bytes { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        if !self.is_flushed() {
            let mut writer = self.writer();
            self.memtable.drain(|entry| writer.push(entry))?;
            self.readers.extend(writer.finish()?.map(JoinRunReader::new));
        }
        if self.readers.len() > MOST_RUNS { self.merge().and_then(|()| self.finish_merge()) } else { Ok(()) }
    }

    /// For a run that has nothing of the erased owners.
    pub fn writer(&self) -> JoinRunWriter {
        JoinRunWriter::new(&self.files, self.erased_count())
    }

    /// Takes the result of a merge that has ended, and starts the next. It never waits.
    pub fn merge(&mut self) -> Result<()> {
        if self.merge.as_ref().is_some_and(|merge| !merge.thread.is_finished()) {
            return Ok(());
        }
        self.finish_merge()?;
        let (runs, count) = (self.runs(), self.erased_count());
        // Only the sum of all runs says whose a child is.
        let purge = runs.iter().any(|run| run.erased() < count).then(|| self.layout.join(&self.erased));
        let Some(inputs) = (if purge.is_some() { Some(runs) } else { of_one_size(runs) }) else { return Ok(()) };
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

fn of_one_size(runs: Vec<Arc<JoinRun>>) -> Option<Vec<Arc<JoinRun>>> {
    let mut levels: BTreeMap<_, Vec<_>> = BTreeMap::new();
    runs.into_iter()
        .for_each(|run| levels.entry((run.bytes / SMALL_BYTES).checked_ilog(FAN_IN)).or_default().push(run));
    levels.into_values().max_by_key(Vec::len).filter(|runs| runs.len() >= FAN_IN)
}

fn merge(
    mut entries: MergedEntries,
    mut purge: Option<LeftJoin>,
    mut writer: JoinRunWriter,
    wanted: &Weak<[Arc<JoinRun>]>,
) -> Result<Option<Arc<JoinRun>>> {
    while let Some(entry) = entries.next_entry()? {
        ensure!(wanted.strong_count() > 0, "its index is closed");
        if let Some(kept) = purge.as_mut().map_or(Ok(Some(entry)), |join| join.purge(entry))? {
            writer.push(kept)?;
        }
    }
    writer.finish()
}

impl JoinEntries for JoinIndex {
    fn add(&mut self, entry: JoinEntry<'_>) {
        self.memtable.add(entry);
    }

    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> Result<()> {
        let hashed = (slot, slot_hash(slot));
        self.readers.iter_mut().try_for_each(|reader| reader.find(hashed, found, self.limits.changed_bytes))?;
        self.memtable.find(slot, found)
    }
}
