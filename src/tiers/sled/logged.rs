//! How much of the write-ahead log is durable, noted after each flush. The manifest says that only of files that were closed, so after a
//! crash a log that has lost its end would look whole.
//!
//! Invariant: it never names more than is durable. It is not synced, so one that is old, damaged or missing only proves less.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use holdfast_model::codec;

pub const LOGGED: &str = "logged";

pub struct LoggedFile(File);

impl LoggedFile {
    pub fn open(dir: &Path) -> io::Result<Self> {
        File::create(dir.join(LOGGED)).map(Self)
    }

    /// The log's file of this number has so many durable bytes.
    pub fn note(&self, number: u64, bytes: u64) {
        let mut note = [number.to_le_bytes(), bytes.to_le_bytes()].concat();
        codec::seal(&mut note);
        // The changes are durable all the same.
        let _ = self.0.write_all_at(&note, 0);
    }

    /// Raises the lengths that the log's files from number `first` on must have.
    pub fn raise(dir: &Path, first: u64, least_bytes: &mut [u64]) {
        let Some((number, bytes)) = read(dir) else { return };
        if let Some(least) = number.checked_sub(first).and_then(|at| least_bytes.get_mut(usize::try_from(at).ok()?)) {
            *least = bytes.max(*least);
        }
    }
}

fn read(dir: &Path) -> Option<(u64, u64)> {
    let note = fs::read(dir.join(LOGGED)).ok()?;
    let note = codec::unseal(LOGGED, &note).ok()?;
    let (number, bytes) = note.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), u64::from_le_bytes(bytes.try_into().ok()?)))
}
