//! The calls that make files and names durable. Stores use no others, so that tests can put a simulated disk below them.
//!
//! Invariant: what a call has returned `Ok` for survives a loss of power, unless an earlier sync of that file has failed. Such a file is
//! not written to again, and is read only after `reload`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// Content and length, not the name.
pub fn sync_file(file: &File, path: &Path) -> io::Result<()> {
    #[cfg(test)]
    if let Some(disk) = super::simulated_disk::below(path) {
        return disk.sync_file(path);
    }
    file.sync_data().map_err(|error| at(path, &error))
}

/// The names in a folder.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    #[cfg(test)]
    if let Some(disk) = super::simulated_disk::below(dir) {
        return disk.sync_dir(dir);
    }
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| at(dir, &error))
}

/// Makes a file durable, so that what is read from it next is what the disk has.
///
/// After a failed sync Linux keeps the pages that it could not write, and calls them clean. A second sync succeeds without writing them,
/// and reads still show them, also to another process. So they are evicted.
pub fn reload(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    sync_file(&file, path)?;
    #[cfg(test)]
    if let Some(disk) = super::simulated_disk::below(path) {
        return disk.evict(path);
    }
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}

/// Makes a folder and those above it. Its name is synced also if it is there: a process may have been killed in between.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    let above = parent(dir);
    if !above.is_dir() {
        create_dir(above)?;
    }
    fs::create_dir_all(dir)?;
    sync_dir(above)
}

/// A crash leaves the old content or the new one.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut file = File::create(&fresh)?;
    file.write_all(content)?;
    sync_file(&file, &fresh)?;
    fs::rename(&fresh, path)?;
    sync_dir(parent(path))
}

/// Removes a file, if it is there.
pub fn remove(path: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(path))?;
    sync_dir(parent(path))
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
