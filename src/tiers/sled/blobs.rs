//! Large values that replace each other, each in a file of its own: written once, and gone as a whole.
//!
//! A file's name is its number and its key in hexadecimal digits.
//!
//! Invariant: a file never changes, and its number is never used again. It is durable before the change that names it. Whoever
//! stores a value here gives it a checksum.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;
use holdfast_runtime::durable;
use holdfast_runtime::locks::lock;

/// Files that stay open until the next flush. Only a handle that was open during a failed write is sure to hear of it.
const MOST_UNSYNCED: usize = 128;

#[derive(Debug)]
pub struct Blobs {
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    next: u64,
    /// The numbers of those that no key names yet.
    writing: BTreeSet<u64>,
    unsynced: Vec<(File, PathBuf)>,
    has_new_names: bool,
}

impl Blobs {
    /// `generation`: above all numbers so far.
    pub fn open(dir: &Path, generation: u64) -> io::Result<Self> {
        durable::create_dir(dir)?;
        Ok(Self { dir: dir.into(), state: Mutex::new(State { next: generation, ..State::default() }) })
    }

    pub fn path(&self, key: &[u8], number: u64) -> PathBuf {
        let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        self.dir.join(format!("{number}.{key}"))
    }

    /// The key and the number of each that is not being written.
    pub fn list(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        let parse = |name: &str| {
            let (number, key) = name.split_once('.')?;
            let byte = |at| u8::from_str_radix(key.get(at..at + 2)?, 16).ok();
            Some(((0..key.len()).step_by(2).map(byte).collect::<Option<_>>()?, number.parse().ok()?))
        };
        let mut found: Vec<(Vec<u8>, u64)> = durable::names(&self.dir)?.iter().filter_map(|name| parse(name)).collect();
        let state = lock(&self.state);
        found.retain(|(_, number)| !state.writing.contains(number));
        Ok(found)
    }

    /// `name` gets the number of the new file.
    pub fn write(&self, key: &[u8], value: &[u8], name: impl FnOnce(u64)) -> io::Result<()> {
        let (number, may_stay_open) = {
            let mut state = lock(&self.state);
            let number = state.next;
            state.next += 1;
            state.writing.insert(number);
            (number, state.unsynced.len() < MOST_UNSYNCED)
        };
        let path = self.path(key, number);
        let written = File::create_new(&path).and_then(|mut file| {
            file.write_all(value)?;
            if !may_stay_open {
                durable::sync_file(&file, &path)?;
            }
            let mut state = lock(&self.state);
            state.unsynced.extend(may_stay_open.then(|| (file, path.clone())));
            state.has_new_names = true;
            Ok(())
        });
        match written {
            Ok(()) => name(number),
            // The disk may be full. If the remains stay, the next start removes them.
            Err(_) => drop(fs::remove_file(&path)),
        }
        lock(&self.state).writing.remove(&number);
        written
    }

    /// Makes all durable that were written so far. Only one thread may call it, and not again after an error.
    pub fn sync(&self) -> io::Result<()> {
        let (files, has_new_names) = {
            let mut state = lock(&self.state);
            (std::mem::take(&mut state.unsynced), std::mem::take(&mut state.has_new_names))
        };
        files.iter().try_for_each(|(file, path)| durable::sync_file(file, path))?;
        if has_new_names { durable::sync_dir(&self.dir) } else { Ok(()) }
    }

    /// `None`: the file is gone.
    pub fn read(&self, key: &[u8], number: u64) -> io::Result<Option<Bytes>> {
        Ok(durable::unless_missing(fs::read(self.path(key, number)))?.map(Bytes::from))
    }
}
