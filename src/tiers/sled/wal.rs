//! The write-ahead log: the changes that sled does not have yet.
//!
//! A file is one zstd stream, so a change costs little more than what tells it from those before. Each flush adds a frame: length
//! (u32 le), CRC-32 of the content, CRC-32 of these and the frame's offset, content. An empty frame follows once that one is durable.
//!
//! Invariant: a frame counts whole or not at all. One that is broken ends its file; if an empty frame follows it, no crash has done that,
//! and the file is damaged. So is one that is shorter than the manifest says. The numbers of files have no gaps.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use holdfast_runtime::durable;
use sled::IVec;
use zstd::stream::write::{Decoder, Encoder};

use super::disk::{MISSING, damage};
use super::memtable::Change;

const HEADER_BYTES: usize = 12;
const SUFFIX: &str = ".wal";
const LEVEL: i32 = 1;
/// Changes are compressed in steps of this size, so that a large flush needs no second copy of them.
const STEP_BYTES: usize = 128 << 10;

/// The file that is being written.
pub struct Wal {
    dir: PathBuf,
    number: u64,
    file: File,
    end: u64,
    durable: u64,
    encoder: Encoder<'static, Vec<u8>>,
}

impl Wal {
    pub fn begin(dir: &Path, number: u64) -> io::Result<Self> {
        durable::create_dir(dir)?;
        let file = File::create_new(path(dir, number))?;
        durable::sync_dir(dir)?;
        Ok(Self { dir: dir.into(), number, file, end: 0, durable: 0, encoder: Encoder::new(Vec::new(), LEVEL)? })
    }

    /// Of the file that is being written.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Of the same file.
    pub fn durable_bytes(&self) -> u64 {
        self.durable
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
        durable::sync_file(&self.file, &path(&self.dir, self.number))?;
        self.durable = self.end;
        self.write_frame(&[])
    }

    fn write_frame(&mut self, content: &[u8]) -> io::Result<()> {
        let frame = [&header(self.end, content), content].concat();
        self.file.write_all_at(&frame, self.end)?;
        self.end += frame.len() as u64;
        Ok(())
    }
}

/// Gives `replay` the changes of the files from number `first` on, and says how many bytes of each count. `least_bytes`: the same, as far
/// as it is known.
pub fn replay(
    dir: &Path,
    first: u64,
    least_bytes: &[u64],
    mut replay: impl FnMut(IVec, Change),
) -> io::Result<Vec<u64>> {
    let found = durable::numbers(dir, SUFFIX)?;
    // A file is made before sled or the manifest hears of its number.
    let known = first + (least_bytes.len() as u64).max(u64::from(first > 0));
    let mut bytes = Vec::new();
    for number in first..found.last().map_or(known, |last| known.max(last + 1)) {
        let path = path(dir, number);
        // What is read from now on must not be lost.
        durable::unless_missing(durable::reload(&path))?.ok_or_else(|| damage(&path, MISSING))?;
        let whole = read(&fs::read(&path)?, &mut replay).ok_or_else(|| damage(&path, "a checksum does not match"))?;
        if let Some(least) = least_bytes.get(bytes.len()).filter(|least| **least > whole) {
            return Err(damage(&path, format!("only {whole} of the {least} bytes that were written can be read")));
        }
        bytes.push(whole);
    }
    // The next file's name must not reach the disk without those before it.
    durable::unless_missing(durable::sync_dir(dir))?;
    Ok(bytes)
}

/// Did the log ever have a change?
pub fn was_used(dir: &Path) -> io::Result<bool> {
    for (number, expected) in durable::numbers(dir, SUFFIX)?.into_iter().zip(0..) {
        if number != expected || fs::metadata(path(dir, number))?.len() > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the files before this number.
pub fn remove_before(dir: &Path, first: u64) -> io::Result<()> {
    let mut unneeded = durable::numbers(dir, SUFFIX)?.into_iter().filter(|number| *number < first);
    unneeded.try_for_each(|number| fs::remove_file(path(dir, number)))
}

fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}{SUFFIX}"))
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

/// Where the whole frames end; `None`: the file is damaged.
fn read(file: &[u8], replay: &mut impl FnMut(IVec, Change)) -> Option<u64> {
    let (mut decoder, mut offset) = (Decoder::new(Vec::new()).expect("it only allocates"), 0);
    while let Some(content) = frame(file, offset) {
        decoder.write_all(content).and_then(|()| decoder.flush()).ok()?;
        let changes = Change::read_all(decoder.get_ref())?;
        changes.into_iter().for_each(|(key, change)| replay(key, change));
        decoder.get_mut().clear();
        offset += HEADER_BYTES + content.len();
    }
    let is_empty_frame = |offset: usize| file[offset..].starts_with(&[0; 8]) && frame(file, offset).is_some();
    (!(offset..file.len()).any(is_empty_frame)).then_some(offset as u64)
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
        replay(dir, first, &[], |key, change| found.push((key, change)))?;
        Ok(found)
    }

    /// A file of three flushes, and where each ends.
    fn written() -> (Vec<u8>, Vec<usize>) {
        let dir = TempDir::new().unwrap();
        let mut wal = Wal::begin(dir.path(), 0).unwrap();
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
            assert_eq!(read(&damaged, &mut |_, _| ()), None);
        }
    }

    #[test]
    fn files_that_sled_has_are_not_replayed_and_others_are_missed() {
        let dir = TempDir::new().unwrap();
        let mut wal = Wal::begin(dir.path(), 0).unwrap();
        for flush in 0..3 {
            wal.commit(&changes(flush)).unwrap();
            wal.rotate().unwrap();
        }
        assert_eq!(replayed(dir.path(), 1).unwrap(), [changes(1), changes(2)].concat());
        remove_before(dir.path(), 2).unwrap();
        assert_eq!(replayed(dir.path(), 2).unwrap(), changes(2));
        for first in [1, 9] {
            assert_eq!(replayed(dir.path(), first).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
