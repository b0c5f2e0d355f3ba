//! Large values that replace each other, each in a file of its own: written once, and gone as a whole.
//!
//! A file's name is its number and its key in hexadecimal digits.
//!
//! Invariant: a file never changes, and its number is never used again. It is durable before the change that names it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;

use crate::runtime::locks::lock;

#[derive(Debug)]
pub struct Blobs {
    dir: PathBuf,
    unsynced: Mutex<Vec<PathBuf>>,
}

impl Blobs {
    pub fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(Self { dir: dir.into(), unsynced: Mutex::default() })
    }

    pub fn path(&self, key: &[u8], number: u64) -> PathBuf {
        let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        self.dir.join(format!("{number}.{key}"))
    }

    /// The key and the number of each.
    pub fn list(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        let parse = |name: &str| {
            let (number, key) = name.split_once('.')?;
            let byte = |at| u8::from_str_radix(key.get(at..at + 2)?, 16).ok();
            Some(((0..key.len()).step_by(2).map(byte).collect::<Option<_>>()?, number.parse().ok()?))
        };
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            found.extend(entry?.file_name().to_str().and_then(parse));
        }
        Ok(found)
    }

    pub fn write(&self, key: &[u8], number: u64, value: &[u8]) -> io::Result<()> {
        let path = self.path(key, number);
        if let Err(error) = File::create_new(&path)?.write_all(value) {
            // The disk may be full. If the remains stay, the next start removes them.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        lock(&self.unsynced).push(path);
        Ok(())
    }

    /// Makes all durable that were written so far.
    pub fn sync(&self) -> io::Result<()> {
        let paths = std::mem::take(&mut *lock(&self.unsynced));
        let folder = (!paths.is_empty()).then_some(&self.dir);
        paths.iter().chain(folder).try_for_each(|path| File::open(path)?.sync_all())
    }

    /// The first `most` bytes; `None`: the file is gone.
    pub fn read(&self, key: &[u8], number: u64, most: u64) -> io::Result<Option<Bytes>> {
        let file = match File::open(self.path(key, number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut value = Vec::with_capacity(file.metadata()?.len().min(most) as usize);
        file.take(most).read_to_end(&mut value)?;
        Ok(Some(value.into()))
    }
}
