//! Writes, searches and merges the sorted runs of a join's index, on the node's disk. All of it blocks.
//!
//! Invariant: a run never changes. A reader has one block of it in memory, and one of its files open.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result};
use holdfast_runtime::byte_budget::ByteReservation;

use super::entry::{EntryList, FamilySlot, JoinEntry};
use super::folder_service::{RunLease, SourceJoinFiles};
use super::run_file::{JoinBlock, JoinFileEncoder, JoinFooter};
use super::{NamedRun, RunSizes};

pub struct JoinRun {
    lease: RunLease,
    files: Vec<(JoinFooter, Option<ByteReservation>)>,
    pub bytes: usize,
    /// A checkpoint may have it. Otherwise its files go with it: those of a snapshot have erased merchants' rows, too.
    is_named: AtomicBool,
}

impl Drop for JoinRun {
    fn drop(&mut self) {
        if !self.is_named.load(Relaxed) {
            // The next checkpoint removes what is left.
            (0..=self.files.len()).for_each(|file| _ = std::fs::remove_file(self.lease.path(file)));
        }
    }
}

impl JoinRun {
    pub fn of_checkpoint(lease: RunLease) -> Self {
        Self { lease, files: Vec::new(), bytes: 0, is_named: true.into() }
    }

    /// Makes sure that the disk has all its files.
    pub async fn fetch(files: &SourceJoinFiles, named: &NamedRun) -> Result<Self> {
        let mut run = Self::of_checkpoint(files.open(named));
        for file in 0..named.files {
            let footer = run.lease.fetch(file).await?;
            run.add_file(footer);
        }
        Ok(run)
    }

    /// Without memory for its filter, each lookup reads a block. That costs the same in any run, so large ones give way.
    pub fn add_file(&mut self, mut footer: JoinFooter) {
        let memory = footer.filter.as_ref().and_then(|filter| self.lease.reserve(filter.bytes(), self.files.len() > 2));
        footer.filter.take_if(|_| memory.is_none());
        self.bytes += footer.place(footer.blocks() - 1).end;
        self.files.push((footer, memory));
    }

    /// For a checkpoint. From now on its files outlive it.
    pub fn named(&self) -> NamedRun {
        self.is_named.store(true, Relaxed);
        NamedRun { name: self.lease.name().to_owned(), files: self.files.len() }
    }

    /// It has nothing of so many deleted keys.
    pub fn erased(&self) -> usize {
        self.lease.erased()
    }
}

pub struct JoinRunWriter {
    run: JoinRun,
    encoder: JoinFileEncoder,
    sizes: RunSizes,
}

impl JoinRunWriter {
    pub fn new(files: &SourceJoinFiles, erased: usize) -> Self {
        let run = JoinRun { lease: files.new_run(erased), files: Vec::new(), bytes: 0, is_named: false.into() };
        Self { run, encoder: JoinFileEncoder::default(), sizes: files.sizes() }
    }

    pub fn push(&mut self, entry: JoinEntry<'_>) -> Result<()> {
        if self.encoder.push(entry, self.sizes) { self.end_file() } else { Ok(()) }
    }

    fn end_file(&mut self) -> Result<()> {
        if let Some((bytes, footer)) = std::mem::take(&mut self.encoder).finish() {
            self.run.lease.write(self.run.files.len(), &bytes)?;
            self.run.add_file(footer);
        }
        Ok(())
    }

    /// `None`: it has no entry.
    pub fn finish(mut self) -> Result<Option<Arc<JoinRun>>> {
        self.end_file()?;
        Ok((self.run.bytes > 0).then(|| self.run.into()))
    }
}

pub struct JoinRunReader {
    pub run: Arc<JoinRun>,
    file: Option<(usize, File)>,
    /// The numbers of the file and the block that `entries` are of.
    block: Option<(usize, usize)>,
    entries: JoinBlock,
}

impl JoinRunReader {
    pub fn new(run: Arc<JoinRun>) -> Self {
        Self { run, file: None, block: None, entries: JoinBlock::default() }
    }

    fn load(&mut self, number: usize, block: usize) -> Result<()> {
        if self.block.take() != Some((number, block)) {
            self.read(number, block)
                .with_context(|| format!("cannot read {}", self.run.lease.path(number).display()))?;
        }
        self.block = Some((number, block));
        Ok(())
    }

    fn read(&mut self, number: usize, block: usize) -> Result<()> {
        let file = match self.file.take() {
            Some((open, file)) if open == number => file,
            _ => File::open(self.run.lease.path(number))?,
        };
        let place = self.run.files[number].0.place(block);
        let mut bytes = vec![0; place.len()];
        self.file.insert((number, file)).1.read_exact_at(&mut bytes, place.start as u64)?;
        self.entries.decode(&bytes)
    }

    /// `false`: it has stopped at `most_bytes`.
    pub fn find(&mut self, (slot, hash): (FamilySlot, u128), found: &mut EntryList, most_bytes: usize) -> Result<bool> {
        let first = self.run.files.partition_point(|(footer, _)| footer.last_slot() < slot);
        for number in first..self.run.files.len() {
            for block in self.run.files[number].0.blocks_of(slot, hash) {
                self.load(number, block)?;
                self.entries.in_slot(slot).for_each(|entry| found.push(entry));
                if found.bytes() > most_bytes {
                    return Ok(false);
                }
            }
            if self.run.files[number].0.last_slot() > slot {
                break;
            }
        }
        Ok(true)
    }

    /// False: that was the last one.
    fn load_next(&mut self) -> Result<bool> {
        let (number, block) = match self.block {
            Some((number, block)) if block + 1 < self.run.files[number].0.blocks() => (number, block + 1),
            Some((number, _)) => (number + 1, 0),
            None => (0, 0),
        };
        if number < self.run.files.len() { self.load(number, block).map(|()| true) } else { Ok(false) }
    }
}

/// The lowest entry is the greatest cursor, for the heap.
struct Cursor {
    /// The entry's, so that most comparisons need no more.
    slot: FamilySlot,
    reader: Box<JoinRunReader>,
    at: usize,
}

impl Cursor {
    fn entry(&self) -> JoinEntry<'_> {
        self.reader.entries.get(self.at)
    }

    /// False at the run's end.
    fn advance(&mut self) -> Result<bool> {
        self.at += 1;
        if self.at >= self.reader.entries.len() {
            self.at = 0;
            if !self.reader.load_next()? {
                return Ok(false);
            }
        }
        self.slot = self.entry().slot;
        Ok(true)
    }
}

impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        other.slot.cmp(&self.slot).then_with(|| other.entry().row.cmp(self.entry().row))
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cursor {}

/// The sum of some runs, in order.
pub struct MergedEntries {
    cursors: BinaryHeap<Cursor>,
    row: Vec<u8>,
}

impl MergedEntries {
    pub fn new(runs: &[Arc<JoinRun>]) -> Result<Self> {
        let mut cursors = BinaryHeap::new();
        for run in runs {
            let mut cursor = Cursor { slot: FamilySlot::NO_KEY, reader: JoinRunReader::new(run.clone()).into(), at: 0 };
            if cursor.advance()? {
                cursors.push(cursor);
            }
        }
        Ok(Self { cursors, row: Vec::new() })
    }

    pub fn has_ended(&self) -> bool {
        self.cursors.is_empty()
    }

    pub fn next_entry(&mut self) -> Result<Option<JoinEntry<'_>>> {
        while let Some(JoinEntry { slot, weight, .. }) = self.next_sum()? {
            if weight != 0 {
                return Ok(Some(JoinEntry { slot, row: &self.row, weight }));
            }
        }
        Ok(None)
    }

    /// As `next_entry`, but it also gives those of weight 0.
    pub fn next_sum(&mut self) -> Result<Option<JoinEntry<'_>>> {
        let Some(first) = self.cursors.peek() else { return Ok(None) };
        let (slot, mut weight) = (first.slot, 0);
        first.entry().row.clone_into(&mut self.row);
        while let Some(mut same) = self.cursors.peek_mut().filter(|it| it.slot == slot && it.entry().row == self.row) {
            weight += same.entry().weight;
            if !same.advance()? {
                PeekMut::pop(same);
            }
        }
        Ok(Some(JoinEntry { slot, row: &self.row, weight }))
    }
}
