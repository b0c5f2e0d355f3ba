//! A log of values beside sled: each is written once, in order, into separate files; sled only stores their positions.
//!
//! sled keeps a value in a leaf of its tree, and rewrites the leaf when it splits or has changed often. That is too much for
//! batches and chunks, which arrive in order, never change, and are removed in order. A record is a large one of them, or a
//! `pack` of small ones.
//!
//! A file is a sequence of records: length of the value (u32 le), length of the key (u16 le), CRC-32 of lengths, key
//! and value (u32 le), key, value. A record without key and value marks the end of a complete file.
//!
//! Invariant: after a crash the log contains a prefix of its records. A position is never used twice. A file is deleted
//! only when no entry points into it any more, and that is durable.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::runtime::locks::lock;

/// A new file begins after so many bytes. Files are deleted as a whole. Tests fill many.
const FILE_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 16 << 20 };
const HEADER_BYTES: usize = 10;
/// Records that one step of sweeping examines.
const SWEEP_STEP: usize = 256;

/// The position of a record. Positions grow in the order of writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pointer {
    pub file: u64,
    pub offset: u64,
}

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
    /// Files that were written to since the last sync began.
    unsynced: BTreeMap<u64, Arc<File>>,
    created: bool,
    /// A sync has failed. The data that it covered may be lost even if the next sync succeeds, because the system
    /// reports such an error only once. As with sled, the store must be opened again.
    failed: bool,
    record: Vec<u8>,
    sweeper: Sweeper,
}

impl Writer {
    fn check(&self) -> io::Result<()> {
        match self.failed {
            true => {
                Err(io::Error::other("an earlier write could not be made durable; the store has to be opened anew"))
            }
            false => Ok(()),
        }
    }
}

/// Finds files that no entry points into any more.
#[derive(Debug)]
struct Sweeper {
    /// Complete files, and where their records end.
    files: BTreeMap<u64, u64>,
    /// How far the oldest file has been examined: everything before is unused.
    offset: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swept {
    /// Nothing can be freed for now.
    Nothing,
    /// There are more records to examine.
    More,
    /// This file is unused. There may be more such files.
    Unused(u64),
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
    /// Opens the log in a folder. Everything up to `synced` is durable. After it a crash may have left anything, and
    /// the first incomplete record ends the log. `generation` must be greater than in any earlier run; `InvalidData` says that it
    /// is not.
    pub fn open(dir: &Path, synced: Pointer, generation: u64) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let number = entry.file_name().to_str().and_then(|name| name.strip_suffix(".values")?.parse().ok());
            if let Some(number) = number {
                files.insert(number, entry.metadata()?.len().saturating_sub(HEADER_BYTES as u64));
            }
        }
        let end = recover(dir, &mut files, synced)?;
        let next = Pointer { file: generation, offset: 0 };
        if files.keys().any(|number| *number >= generation) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "positions are never used twice"));
        }
        let (unsynced, sweeper) = (BTreeMap::new(), Sweeper { files, offset: 0 });
        let writer = Writer { next, file: None, unsynced, created: false, failed: false, record: Vec::new(), sweeper };
        Ok(Self { dir: dir.into(), writer: Mutex::new(writer), syncing: Mutex::default(), recovered: (end, next) })
    }

    /// Was the record at `pointer` lost with the last writes before a crash?
    pub fn is_lost(&self, pointer: Pointer) -> bool {
        let (end, next) = self.recovered;
        (end..next).contains(&pointer)
    }

    pub fn append(&self, key: &[u8], value: &[u8]) -> io::Result<Pointer> {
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
        Ok(pointer)
    }

    fn end_file(&self, writer: &mut Writer) -> io::Result<()> {
        if let Some(file) = &writer.file {
            file.write_all_at(&end_record(), writer.next.offset)?;
            writer.unsynced.insert(writer.next.file, Arc::clone(file));
        }
        writer.sweeper.files.insert(writer.next.file, writer.next.offset);
        writer.file = None;
        writer.next = Pointer { file: writer.next.file + 1, offset: 0 };
        Ok(())
    }

    /// Makes all records written so far durable, and returns where they end.
    pub fn sync(&self) -> io::Result<Pointer> {
        self.sync_with(File::sync_data)
    }

    fn sync_with(&self, mut sync: impl FnMut(&File) -> io::Result<()>) -> io::Result<Pointer> {
        let _syncing = lock(&self.syncing);
        let (files, created, end) = {
            let mut writer = lock(&self.writer);
            writer.check()?;
            let created = std::mem::take(&mut writer.created);
            (std::mem::take(&mut writer.unsynced), created, writer.next)
        };
        let synced = (|| {
            files.values().try_for_each(|file| sync(file))?;
            if created { File::open(&self.dir)?.sync_all() } else { Ok(()) }
        })();
        lock(&self.writer).failed |= synced.is_err();
        synced?;
        Ok(end)
    }

    /// The key and the value at `pointer`; `None` if there is no valid record.
    pub fn read(&self, pointer: Pointer) -> io::Result<Option<(Vec<u8>, Bytes)>> {
        let Some((file, len)) = self.file(pointer.file)? else { return Ok(None) };
        let Some((header, key)) = read_key(&file, pointer.offset)? else { return Ok(None) };
        if pointer.offset + header.record_bytes() > len {
            return Ok(None);
        }
        let mut value = vec![0; header.value];
        file.read_exact_at(&mut value, pointer.offset + (HEADER_BYTES + header.key) as u64)?;
        Ok(has_valid_checksum(&header, &key, &value).then(|| (key, value.into())))
    }

    /// A file and its length. Usually the value was written recently and its file is still open.
    fn file(&self, number: u64) -> io::Result<Option<(Arc<File>, u64)>> {
        {
            let writer = lock(&self.writer);
            if let Some(file) = writer.file.as_ref().filter(|_| writer.next.file == number) {
                return Ok(Some((file.clone(), writer.next.offset)));
            }
        }
        let file = match File::open(path(&self.dir, number)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let len = file.metadata()?.len();
        Ok(Some((Arc::new(file), len)))
    }

    /// Examines the next records of the oldest complete file, up to the first live one. A file without live records is
    /// reported as unused. Delete it once it is durable that no entry points into it.
    pub fn sweep<E: From<io::Error>>(
        &self,
        mut is_live: impl FnMut(&[u8], Pointer) -> Result<bool, E>,
    ) -> Result<Swept, E> {
        let (number, len, mut offset) = {
            let sweeper = &lock(&self.writer).sweeper;
            let Some((&number, &len)) = sweeper.files.first_key_value() else { return Ok(Swept::Nothing) };
            (number, len, sweeper.offset)
        };
        // Another sweep may have been faster.
        let Some((file, _)) = self.file(number)? else { return Ok(Swept::Nothing) };
        let mut swept = Swept::More;
        for _ in 0..SWEEP_STEP {
            if offset >= len {
                swept = Swept::Unused(number);
                break;
            }
            match read_key(&file, offset)? {
                Some((header, key)) if !is_live(&key, Pointer { file: number, offset })? => {
                    offset += header.record_bytes();
                }
                // A damaged header hides the records after it: keep the file for an examination.
                _ => {
                    swept = Swept::Nothing;
                    break;
                }
            }
        }
        let sweeper = &mut lock(&self.writer).sweeper;
        if !sweeper.files.contains_key(&number) {
            return Ok(Swept::More);
        }
        sweeper.offset = sweeper.offset.max(offset);
        if swept == Swept::Unused(number) {
            sweeper.files.remove(&number);
            sweeper.offset = 0;
        }
        Ok(swept)
    }

    pub fn disk_bytes(&self) -> u64 {
        let writer = lock(&self.writer);
        writer.sweeper.files.values().sum::<u64>() + writer.next.offset
    }
}

pub fn path(dir: &Path, file: u64) -> PathBuf {
    dir.join(format!("{file:016}.values"))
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

/// Header and key of the record at `offset`; `None` if the file ends within them.
fn read_key(file: &File, offset: u64) -> io::Result<Option<(Header, Vec<u8>)>> {
    let mut bytes = [0; HEADER_BYTES];
    let read = |bytes: &mut [u8], offset| match file.read_exact_at(bytes, offset) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    };
    if !read(&mut bytes, offset)? {
        return Ok(None);
    }
    let header = Header::read(&bytes);
    let mut key = vec![0; header.key];
    let whole = read(&mut key, offset + HEADER_BYTES as u64)?;
    Ok(whole.then_some((header, key)))
}

/// Truncates the log after the last complete record, and returns that position.
fn recover(dir: &Path, files: &mut BTreeMap<u64, u64>, synced: Pointer) -> io::Result<Pointer> {
    let mut end = synced;
    let mut over = false;
    let after: Vec<u64> = files.range(synced.file..).map(|(number, _)| *number).collect();
    for number in after {
        let path = path(dir, number);
        if over {
            fs::remove_file(path)?;
            files.remove(&number);
            continue;
        }
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let start = if number == synced.file { synced.offset } else { 0 };
        let (whole, complete) = complete_records(&file, start)?;
        end = Pointer { file: number, offset: whole };
        files.insert(number, whole);
        if !complete {
            over = true;
            file.set_len(whole)?;
            file.write_all_at(&end_record(), whole)?;
            // Records that are read from now on must not be lost.
            file.sync_all()?;
        }
    }
    Ok(end)
}

/// Where the complete records end, and whether the end mark is there.
fn complete_records(file: &File, start: u64) -> io::Result<(u64, bool)> {
    let len = file.metadata()?.len();
    let mut at = start;
    while let Some((header, key)) = read_key(file, at)? {
        if at + header.record_bytes() > len {
            break;
        }
        let mut value = vec![0; header.value];
        file.read_exact_at(&mut value, at + (HEADER_BYTES + header.key) as u64)?;
        if !has_valid_checksum(&header, &key, &value) {
            break;
        }
        if header.key + header.value == 0 {
            return Ok((at, true));
        }
        at += header.record_bytes();
    }
    Ok((at, false))
}

#[cfg(test)]
#[path = "values_tests.rs"]
mod tests;
