//! The write-ahead log: the changes that sled does not have yet.
//!
//! A file is one zstd stream, so a change costs little more than what tells it from those before. Each flush adds a frame: length
//! (u32 le), CRC-32 of the content, CRC-32 of these and the frame's offset, content. An empty frame follows once that one is durable.
//!
//! Invariant: a frame counts whole or not at all. One that is broken ends its file; if an empty frame follows it, no crash has done that,
//! and the file is damaged. The numbers of files have no gaps.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use sled::IVec;
use zstd::stream::write::{Decoder, Encoder};

use super::memtable::Change;

const HEADER_BYTES: usize = 12;
const LEVEL: i32 = 1;
/// Changes are compressed in steps of this size, so that a large flush needs no second copy of them.
const STEP_BYTES: usize = 128 << 10;

/// The file that is being written.
pub struct Wal {
    dir: PathBuf,
    number: u64,
    file: File,
    end: u64,
    encoder: Encoder<'static, Vec<u8>>,
}

impl Wal {
    /// Gives `replay` the changes of the files from number `first` on, and begins the next file. `InvalidData`: one is damaged or missing.
    pub fn open(dir: &Path, first: u64, mut replay: impl FnMut(IVec, Change)) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let numbers: Vec<u64> = numbers(dir)?.into_iter().filter(|number| *number >= first).collect();
        let next = first + numbers.len() as u64;
        // A file is made before sled hears of its number.
        if !numbers.iter().copied().eq(first..next) || numbers.is_empty() && first > 0 {
            return Err(io::Error::new(ErrorKind::InvalidData, "a file is missing"));
        }
        for number in numbers {
            let path = path(dir, number);
            // What is read from now on must not be lost.
            File::open(&path)?.sync_data()?;
            read(&fs::read(&path)?, &mut replay)?;
        }
        Self::begin(dir, next)
    }

    fn begin(dir: &Path, number: u64) -> io::Result<Self> {
        let file = File::create_new(path(dir, number))?;
        File::open(dir)?.sync_all()?;
        Ok(Self { dir: dir.into(), number, file, end: 0, encoder: Encoder::new(Vec::new(), LEVEL)? })
    }

    /// Goes on in a new file; gives its number.
    pub fn rotate(&mut self) -> io::Result<u64> {
        *self = Self::begin(&self.dir, self.number + 1)?;
        Ok(self.number)
    }

    /// Makes these changes durable, all or none. After an error the log must be opened anew.
    pub fn commit(&mut self, changes: &[(IVec, Change)]) -> io::Result<()> {
        let mut step = Vec::new();
        for (key, change) in changes {
            change.write(key, &mut step);
            if step.len() >= STEP_BYTES {
                self.encoder.write_all(&step)?;
                step.clear();
            }
        }
        self.encoder.write_all(&step)?;
        self.encoder.flush()?;
        let content = std::mem::take(self.encoder.get_mut());
        self.write_frame(&content)?;
        self.file.sync_data()?;
        self.write_frame(&[])
    }

    fn write_frame(&mut self, content: &[u8]) -> io::Result<()> {
        let frame = [&header(self.end, content), content].concat();
        self.file.write_all_at(&frame, self.end)?;
        self.end += frame.len() as u64;
        Ok(())
    }
}

/// Removes the files before this number.
pub fn remove_before(dir: &Path, first: u64) -> io::Result<()> {
    let mut unneeded = numbers(dir)?.into_iter().filter(|number| *number < first);
    unneeded.try_for_each(|number| fs::remove_file(path(dir, number)))
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.wal"))
}

/// In order.
fn numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.strip_suffix(".wal")?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn header(offset: u64, content: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&u32::try_from(content.len()).expect("writers wait for room").to_le_bytes());
    header[4..8].copy_from_slice(&crc32fast::hash(content).to_le_bytes());
    let crc = crc32fast::hash(&[&header[..8], &offset.to_le_bytes()].concat());
    header[8..].copy_from_slice(&crc.to_le_bytes());
    header
}

/// The content of the frame at this offset, if it is whole.
fn frame(file: &[u8], offset: usize) -> Option<&[u8]> {
    let (found, rest) = file.get(offset..)?.split_first_chunk::<HEADER_BYTES>()?;
    let content = rest.get(..u32::from_le_bytes(*found.first_chunk()?) as usize)?;
    (*found == header(offset as u64, content)).then_some(content)
}

fn read(file: &[u8], replay: &mut impl FnMut(IVec, Change)) -> io::Result<()> {
    let damaged = || io::Error::new(ErrorKind::InvalidData, "a file is damaged");
    let (mut decoder, mut offset) = (Decoder::new(Vec::new())?, 0);
    while let Some(content) = frame(file, offset) {
        decoder.write_all(content).and_then(|()| decoder.flush()).map_err(|_| damaged())?;
        let changes = Change::read_all(decoder.get_ref()).ok_or_else(damaged)?;
        changes.into_iter().for_each(|(key, change)| replay(key, change));
        decoder.get_mut().clear();
        offset += HEADER_BYTES + content.len();
    }
    let is_empty_frame = |offset: usize| file[offset..].starts_with(&[0; 8]) && frame(file, offset).is_some();
    if (offset..file.len()).any(is_empty_frame) { Err(damaged()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn changes(flush: u8) -> Vec<(IVec, Change)> {
        let value = |key: u8| (0..200).map(|at: u8| at.wrapping_mul(key) ^ flush).collect();
        (0..3).map(|key| (IVec::from(&[flush, key]), Change::Put(value(key)))).collect()
    }

    fn replayed(dir: &Path, first: u64) -> io::Result<Vec<(IVec, Change)>> {
        let mut found = Vec::new();
        Wal::open(dir, first, |key, change| found.push((key, change)))?;
        Ok(found)
    }

    /// A file of three flushes, and where each ends.
    fn written() -> (Vec<u8>, Vec<usize>) {
        let dir = TempDir::new().unwrap();
        let mut wal = Wal::open(dir.path(), 0, |_, _| ()).unwrap();
        let ends = (0..3).map(|flush| wal.commit(&changes(flush)).map(|()| wal.end as usize - HEADER_BYTES).unwrap());
        let ends = ends.collect();
        (fs::read(path(dir.path(), 0)).unwrap(), ends)
    }

    #[test]
    fn a_file_that_a_crash_has_cut_gives_its_whole_flushes() {
        let (file, ends) = written();
        for len in 0..=file.len() {
            let whole = ends.iter().filter(|end| **end <= len).count() as u8;
            // A file system may have the length, and not the content.
            for cut in [file[..len].to_vec(), [&file[..len], &[0xa5; 100]].concat()] {
                let mut found = Vec::new();
                read(&cut, &mut |key, change| found.push((key, change))).unwrap();
                let is_whole = |flushes: u8| found == (0..flushes).flat_map(changes).collect::<Vec<_>>();
                assert!(is_whole(whole) || file.get(len) == Some(&0xa5), "cut at {len}");
            }
        }
    }

    #[test]
    fn damage_to_what_was_durable_is_not_taken_for_a_crash() {
        let (file, ends) = written();
        for at in 0..ends[2] {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!(read(&damaged, &mut |_, _| ()).map_err(|error| error.kind()), Err(ErrorKind::InvalidData));
        }
    }

    #[test]
    fn files_that_sled_has_are_not_replayed_and_others_are_missed() {
        let dir = TempDir::new().unwrap();
        let mut wal = Wal::open(dir.path(), 0, |_, _| ()).unwrap();
        for flush in 0..3 {
            wal.commit(&changes(flush)).unwrap();
            wal.rotate().unwrap();
        }
        assert_eq!(replayed(dir.path(), 1).unwrap(), [changes(1), changes(2)].concat());
        remove_before(dir.path(), 2).unwrap();
        assert_eq!(replayed(dir.path(), 2).unwrap(), changes(2));
        for first in [1, 9] {
            assert_eq!(replayed(dir.path(), first).unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
