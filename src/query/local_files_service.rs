//! Files in a query node's data folder: its log of cold queries, and the states of alerts.
//!
//! Invariant: after a crash or a loss of power a file is the old one or the new one. Every call blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// A file has this extension while it is written.
const UNFINISHED: &str = "new";

pub fn write_durably(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    if !folder.is_dir() {
        fs::create_dir(folder)?;
        folder.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
    }
    let unfinished = folder.join(name).with_extension(UNFINISHED);
    let mut file = File::create(&unfinished)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(unfinished, folder.join(name))?;
    File::open(folder)?.sync_all()
}

/// The names and sizes of a folder's files. Removes what a crash has left unfinished.
pub fn finished_files(folder: &Path) -> Vec<(String, u64)> {
    let finished = |entry: fs::DirEntry| {
        if entry.path().extension().is_some_and(|extension| extension == UNFINISHED) {
            // If that fails, the next start tries again.
            let _ = fs::remove_file(entry.path());
            return None;
        }
        Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?.len()))
    };
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(finished).collect()
}
