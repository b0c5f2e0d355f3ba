//! The calls that make files and names durable. Nothing else syncs, so that tests can put a simulated disk below them.
//!
//! Invariant: what a call has returned `Ok` for survives a loss of power, unless an earlier sync of that file has failed. Such a file is
//! not written to again, and is read only after `reload`.

#![expect(clippy::disallowed_methods, reason = "this is the one place that syncs")]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use super::locks::lock;

/// Ends a file's name while `replace` writes it.
const UNFINISHED: &str = ".new";

/// Takes the syncs of a folder in place of the operating system.
pub trait SyncTarget: Send + Sync {
    fn sync_file(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Drops the file from the page cache. Follows a sync, so all pages are clean.
    fn evict(&self, path: &Path) -> io::Result<()>;
}

/// Empty outside of tests.
static MOUNTS: Mutex<Vec<(PathBuf, Weak<dyn SyncTarget>)>> = Mutex::new(Vec::new());

/// Sends the syncs below `root` to `disk`, for as long as that lives.
pub fn mount(root: &Path, disk: Weak<dyn SyncTarget>) {
    let mut mounts = lock(&MOUNTS);
    mounts.retain(|(_, disk)| disk.strong_count() > 0);
    mounts.push((root.into(), disk));
}

fn mounted_below(path: &Path) -> Option<Arc<dyn SyncTarget>> {
    lock(&MOUNTS).iter().filter(|(root, _)| path.starts_with(root)).find_map(|(_, disk)| disk.upgrade())
}

/// Content and length, not the name.
pub fn sync_file(file: &File, path: &Path) -> io::Result<()> {
    if let Some(disk) = mounted_below(path) {
        return disk.sync_file(path);
    }
    file.sync_data().map_err(|error| at(path, &error))
}

/// The names in a folder.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    if let Some(disk) = mounted_below(dir) {
        return disk.sync_dir(dir);
    }
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| at(dir, &error))
}

/// The name of a file or folder, or that it is gone.
pub fn sync_name(path: &Path) -> io::Result<()> {
    sync_dir(parent(path))
}

/// Makes a file durable, so that what is read from it next is what the disk has.
///
/// After a failed sync Linux keeps the pages that it could not write, and calls them clean. A second sync succeeds without writing them,
/// and reads still show them, also to another process. So they are evicted.
pub fn reload(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    sync_file(&file, path)?;
    if let Some(disk) = mounted_below(path) {
        return disk.evict(path);
    }
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}

/// Makes a folder and those above it. Its name is synced also if it is there: a process may have been killed in between.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    create_dir_if_missing(parent(dir))?;
    fs::create_dir_all(dir)?;
    sync_name(dir)
}

/// For a folder that users may have made: the one above it need not be ours to open.
pub fn create_dir_if_missing(dir: &Path) -> io::Result<()> {
    if dir.is_dir() { Ok(()) } else { create_dir(dir) }
}

/// Writes a file and syncs its content, not its name.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(content)?;
    sync_file(&file, path)
}

/// A crash leaves the old content or the new one.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(UNFINISHED);
    write(Path::new(&fresh), content)?;
    fs::rename(&fresh, path)?;
    sync_name(path)
}

/// Removes a file, if it is there.
pub fn remove(path: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(path))?;
    sync_name(path)
}

/// `None`: the file is not there.
pub fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The names in a folder, if it is there.
pub fn names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = unless_missing(fs::read_dir(dir))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// The names and sizes of the files that `replace` has written to a folder. Removes what a crash has left unfinished.
pub fn finished_files(dir: &Path) -> Vec<(String, u64)> {
    let finished = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        if name.ends_with(UNFINISHED) {
            // If that fails, the next start tries again.
            let _ = fs::remove_file(entry.path());
            return None;
        }
        Some((name, entry.metadata().ok()?.len()))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(finished).collect()
}

/// The numbers of the files with this suffix, in order.
pub fn numbers(dir: &Path, suffix: &str) -> io::Result<Vec<u64>> {
    let mut numbers: Vec<u64> = names(dir)?.iter().filter_map(|name| name.strip_suffix(suffix)?.parse().ok()).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot sync {}: {error}", path.display()))
}

/// What this process could still write to the file system of a folder. `None`: that is not known.
pub fn free_bytes(folder: &Path) -> Option<u64> {
    // Some network file systems say zero for every number.
    let found = rustix::fs::statvfs(folder).ok().filter(|found| found.f_blocks > 0)?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}
