//! A log of values beside sled: each is written once, in order, into separate files; sled only stores their positions.
//!
//! sled keeps a value in a leaf of its tree, and rewrites the leaf when it splits or has changed often. That is too much for
//! batches and chunks, which arrive in order, never change, and are removed in order. A record is a large one of them, or a
//! `pack` of small ones.
//!
//! A file is a sequence of records: length of the value (u32 le), length of the key (u16 le), CRC-32 of lengths, key
//! and value (u32 le), key, value. A record without key and value marks the end of a complete file.
//!
//! Invariant: a sync covers every record that was written before it began. A position is never used twice. A file is deleted
//! only when no entry points into it any more, and that is durable.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;
use serde::{Deserialize, Serialize};

use super::disk::damage;

/// A new file begins after so many bytes. Files are deleted as a whole. Tests fill many.
const FILE_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 16 << 20 };
const HEADER_BYTES: usize = 10;
const SUFFIX: &str = ".values";

/// The position of a record. Positions grow in the order of writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pointer {
    pub file: u64,
    pub offset: u64,
}

impl Pointer {
    /// Before all records. A key that points here has lost its value.
    pub const NOWHERE: Self = Self { file: 0, offset: 0 };
}

/// Keeps a file from being taken for unused while its latest records have no key yet.
pub type FilePin = Arc<()>;

#[derive(Debug)]
pub struct ValueLog {
    dir: PathBuf,
    /// No other lock is taken while this one is held.
    writer: Mutex<Writer>,
    /// One sync at a time: a second one must not end before the first has made a new file's name durable.
    syncing: Mutex<()>,
    /// Where the recovered records end, and where this process began to write. Positions between them are lost.
    recovered: (Pointer, Pointer),
}

#[derive(Debug)]
struct Writer {
    next: Pointer,
    file: Option<Arc<File>>,
    pin: FilePin,
    /// Files that were written to since the last sync began.
    unsynced: BTreeMap<u64, Arc<File>>,
    created: bool,
    /// A sync has failed. The data that it covered may be lost even if the next sync succeeds, because the system
    /// reports such an error only once. As with sled, the store must be opened again.
    failed: bool,
    record: Vec<u8>,
    /// The other files, with their sizes.
    complete: BTreeMap<u64, (u64, Weak<()>)>,
}

impl Writer {
    fn check(&self) -> io::Result<()> {
        match self.failed {
            true => {
                Err(io::Error::other("an earlier write could not be made durable; the store has to be opened again"))
            }
            false => Ok(()),
        }
    }
}

/// A file of the log, for reading.
pub struct ValueFile {
    file: Arc<File>,
    len: u64,
}

/// What a file has at an offset. No checksum is verified for it.
pub enum NextRecord {
    Named {
        name: Vec<u8>,
        /// The offset behind it.
        next: u64,
    },
    End,
    /// A crash or damage. There may be sound records behind it.
    Broken,
}

impl ValueFile {
    pub fn record_at(&self, offset: u64) -> io::Result<NextRecord> {
        let Some((header, name)) = self.header_at(offset)? else {
            return Ok(if offset == self.len { NextRecord::End } else { NextRecord::Broken });
        };
        let next = offset + header.record_bytes();
        Ok(match name.is_empty() {
            false => NextRecord::Named { name, next },
            true if header.value == 0 && next == self.len => NextRecord::End,
            true => NextRecord::Broken,
        })
    }

    /// The key and the value at `offset`; `None` if there is no valid record.
    pub fn read(&self, offset: u64) -> io::Result<Option<(Vec<u8>, Bytes)>> {
        let Some((header, key)) = self.header_at(offset)? else { return Ok(None) };
        let mut value = vec![0; header.value];
        self.file.read_exact_at(&mut value, offset + (HEADER_BYTES + header.key) as u64)?;
        Ok(has_valid_checksum(&header, &key, &value).then(|| (key, value.into())))
    }

    /// Header and key of the record at `offset`; `None` if the file ends within the record.
    fn header_at(&self, offset: u64) -> io::Result<Option<(Header, Vec<u8>)>> {
        if offset + HEADER_BYTES as u64 > self.len {
            return Ok(None);
        }
        let mut bytes = [0; HEADER_BYTES];
        self.file.read_exact_at(&mut bytes, offset)?;
        let header = Header::read(&bytes);
        if offset + header.record_bytes() > self.len {
            return Ok(None);
        }
        let mut key = vec![0; header.key];
        self.file.read_exact_at(&mut key, offset + HEADER_BYTES as u64)?;
        Ok(Some((header, key)))
    }
}

struct Header {
    value: usize,
    key: usize,
    crc: u32,
}

impl Header {
    fn read(bytes: &[u8; HEADER_BYTES]) -> Self {
        let [v0, v1, v2, v3, k0, k1, c0, c1, c2, c3] = *bytes;
        Self {
            value: u32::from_le_bytes([v0, v1, v2, v3]) as usize,
            key: usize::from(u16::from_le_bytes([k0, k1])),
            crc: u32::from_le_bytes([c0, c1, c2, c3]),
        }
    }

    fn record_bytes(&self) -> u64 {
        (HEADER_BYTES + self.key + self.value) as u64
    }
}

impl ValueLog {
    /// Opens the log in a folder. `generation` must be greater than in any earlier run.
    ///
    /// `synced` is for a store that has named records before they were durable. Behind that position a crash may have left anything, and the
    /// first incomplete record ends the log.
    pub fn open(dir: &Path, synced: Option<Pointer>, generation: u64) -> io::Result<Self> {
        durable::create_dir(dir)?;
        let numbers = durable::numbers(dir, SUFFIX)?;
        if let Some(last) = numbers.last().filter(|last| **last >= generation) {
            return Err(damage(&path(dir, *last), "it is newer than the other files of its store"));
        }
        let next = Pointer { file: generation, offset: 0 };
        let end = synced.map_or(Ok(next), |synced| recover(dir, &numbers, synced))?;
        let sized = |number: &u64| Ok((*number, (fs::metadata(path(dir, *number))?.len(), Weak::new())));
        let writer = Writer {
            next,
            file: None,
            pin: FilePin::default(),
            unsynced: BTreeMap::new(),
            created: false,
            failed: false,
            record: Vec::new(),
            complete: numbers.iter().map(sized).collect::<io::Result<_>>()?,
        };
        Ok(Self { dir: dir.into(), writer: Mutex::new(writer), syncing: Mutex::default(), recovered: (end, next) })
    }

    /// Was the record at `pointer` lost with the last writes before a crash?
    pub fn is_lost(&self, pointer: Pointer) -> bool {
        let (end, next) = self.recovered;
        (end..next).contains(&pointer)
    }

    pub fn append(&self, key: &[u8], value: &[u8]) -> io::Result<(Pointer, FilePin)> {
        let mut writer = lock(&self.writer);
        writer.check()?;
        if writer.next.offset >= FILE_BYTES {
            self.end_file(&mut writer)?;
        }
        let file = match &writer.file {
            Some(file) => Arc::clone(file),
            None => {
                let path = path(&self.dir, writer.next.file);
                let file = Arc::new(OpenOptions::new().read(true).write(true).create_new(true).open(path)?);
                writer.file = Some(Arc::clone(&file));
                writer.created = true;
                file
            }
        };
        let pointer = writer.next;
        writer.unsynced.insert(pointer.file, Arc::clone(&file));
        let mut record = std::mem::take(&mut writer.record);
        record.clear();
        write_record(&mut record, key, value);
        // After a failed write the next record overwrites the remains, or recovery finds them incomplete.
        let written = file.write_all_at(&record, pointer.offset);
        let bytes = record.len() as u64;
        writer.record = record;
        written?;
        writer.next.offset += bytes;
        Ok((pointer, writer.pin.clone()))
    }

    fn end_file(&self, writer: &mut Writer) -> io::Result<()> {
        let Some(file) = &writer.file else { return Ok(()) };
        file.write_all_at(&end_record(), writer.next.offset)?;
        writer.unsynced.insert(writer.next.file, Arc::clone(file));
        let pin = Arc::downgrade(&std::mem::take(&mut writer.pin));
        writer.complete.insert(writer.next.file, (writer.next.offset, pin));
        writer.file = None;
        writer.next = Pointer { file: writer.next.file + 1, offset: 0 };
        Ok(())
    }

    /// Makes all records written so far durable, and returns where they end.
    pub fn sync(&self) -> io::Result<Pointer> {
        self.sync_with(durable::sync_file)
    }

    fn sync_with(&self, mut sync: impl FnMut(&File, &Path) -> io::Result<()>) -> io::Result<Pointer> {
        let _syncing = lock(&self.syncing);
        let (files, created, end) = {
            let mut writer = lock(&self.writer);
            writer.check()?;
            let created = std::mem::take(&mut writer.created);
            (std::mem::take(&mut writer.unsynced), created, writer.next)
        };
        let synced = (|| {
            files.iter().try_for_each(|(number, file)| sync(file, &self.path(*number)))?;
            if created { durable::sync_dir(&self.dir) } else { Ok(()) }
        })();
        lock(&self.writer).failed |= synced.is_err();
        synced?;
        Ok(end)
    }

    /// `None`: it is not there. Usually the value was written recently and its file is still open.
    pub fn file(&self, number: u64) -> io::Result<Option<ValueFile>> {
        {
            let writer = lock(&self.writer);
            if let Some(file) = writer.file.as_ref().filter(|_| writer.next.file == number) {
                return Ok(Some(ValueFile { file: file.clone(), len: writer.next.offset }));
            }
        }
        let Some(file) = durable::unless_missing(File::open(self.path(number)))? else { return Ok(None) };
        Ok(Some(ValueFile { len: file.metadata()?.len(), file: Arc::new(file) }))
    }

    /// Is this one of the complete files?
    pub fn has(&self, number: u64) -> bool {
        lock(&self.writer).complete.contains_key(&number)
    }

    pub fn is_pinned(&self, number: u64) -> bool {
        lock(&self.writer).complete.get(&number).is_some_and(|(_, pin)| pin.strong_count() > 0)
    }

    /// Unless it is pinned.
    pub fn oldest_complete(&self) -> Option<u64> {
        let oldest = lock(&self.writer).complete.keys().next().copied();
        oldest.filter(|oldest| !self.is_pinned(*oldest))
    }

    /// Ends the file that is being written, and gives the numbers of all in the folder up to it.
    pub fn complete_all(&self) -> io::Result<Vec<u64>> {
        let next = {
            let mut writer = lock(&self.writer);
            writer.check()?;
            self.end_file(&mut writer)?;
            writer.next.file
        };
        Ok(durable::numbers(&self.dir, SUFFIX)?.into_iter().filter(|number| *number < next).collect())
    }

    /// No key points into this file any more. Delete it once that is durable.
    pub fn forget(&self, number: u64) {
        lock(&self.writer).complete.remove(&number);
    }

    pub fn disk_bytes(&self) -> u64 {
        let writer = lock(&self.writer);
        writer.complete.values().map(|(bytes, _)| bytes).sum::<u64>() + writer.next.offset
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn path(&self, number: u64) -> PathBuf {
        path(&self.dir, number)
    }
}

fn path(dir: &Path, file: u64) -> PathBuf {
    dir.join(format!("{file:016}{SUFFIX}"))
}

fn write_record(record: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    record.extend_from_slice(&u32::try_from(value.len()).expect("a value is limited to less").to_le_bytes());
    record.extend_from_slice(&u16::try_from(key.len()).expect("keys are short").to_le_bytes());
    record.extend_from_slice(&checksum(record, key, value).to_le_bytes());
    record.extend_from_slice(key);
    record.extend_from_slice(value);
}

fn end_record() -> Vec<u8> {
    let mut record = Vec::new();
    write_record(&mut record, b"", b"");
    record
}

fn checksum(lengths: &[u8], key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    [lengths, key, value].into_iter().for_each(|bytes| hasher.update(bytes));
    hasher.finalize()
}

fn has_valid_checksum(header: &Header, key: &[u8], value: &[u8]) -> bool {
    let mut lengths = [0; 6];
    lengths[..4].copy_from_slice(&(header.value as u32).to_le_bytes());
    lengths[4..].copy_from_slice(&(header.key as u16).to_le_bytes());
    checksum(&lengths, key, value) == header.crc
}

/// Truncates the log after the last complete record, and returns that position.
fn recover(dir: &Path, numbers: &[u64], synced: Pointer) -> io::Result<Pointer> {
    let (mut end, mut is_over) = (synced, false);
    for &number in numbers.iter().filter(|number| **number >= synced.file) {
        let path = path(dir, number);
        let file = Arc::new(OpenOptions::new().read(true).write(true).open(&path)?);
        let mut whole = 0;
        if !is_over {
            let file = ValueFile { len: file.metadata()?.len(), file: file.clone() };
            let start = if number == synced.file { synced.offset } else { 0 };
            let is_complete;
            (whole, is_complete) = complete_records(&file, start)?;
            (end, is_over) = (Pointer { file: number, offset: whole }, !is_complete);
        }
        if is_over {
            file.set_len(whole)?;
            file.write_all_at(&end_record(), whole)?;
        }
        // Records that are read from now on must not be lost.
        durable::sync_file(&file, &path)?;
    }
    durable::sync_dir(dir)?;
    Ok(end)
}

/// Where the complete records end, and whether the end mark is there.
fn complete_records(file: &ValueFile, mut at: u64) -> io::Result<(u64, bool)> {
    while let Some((key, value)) = file.read(at)? {
        if key.is_empty() && value.is_empty() {
            return Ok((at, true));
        }
        at += (HEADER_BYTES + key.len() + value.len()) as u64;
    }
    Ok((at, false))
}

#[cfg(test)]
#[path = "values_tests.rs"]
mod tests;
