//! Files in a folder of a local disk.
//!
//! A file is written under another name, synced, and then given its own. The folder is in service while it has the marker file: a mount
//! point without its disk has none.
//!
//! Invariant: see `FileStore`. When a call returns `Ok`, its change is on the disk: the file, its name, and the names of its folders.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use futures::FutureExt;
use holdfast_runtime::durable::{self, unless_missing};
use holdfast_runtime::locks::lock;
use tokio::task::spawn_blocking;

use super::file_store::{FileStore, ListedFile};
use super::parquet_objects::unavailable;
use crate::TierFuture;

pub const MARKER: &str = ".holdfast";

/// Numbers the files that this process is writing.
static STAGED: AtomicU64 = AtomicU64::new(0);
/// Their numbers, until they have their names.
static WRITING: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

pub struct FolderFiles(Arc<Folder>);

struct Folder {
    root: PathBuf,
    /// Folders whose names are known to be on the disk. That one exists is not enough: its maker may not have synced yet.
    durable: Mutex<HashSet<PathBuf>>,
}

impl FolderFiles {
    pub fn new(root: &Path) -> Self {
        Self(Arc::new(Folder { root: root.to_owned(), durable: Mutex::default() }))
    }

    fn run<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Folder, &Path) -> io::Result<T> + Send + 'static,
    ) -> TierFuture<'static, T> {
        let (folder, path) = (self.0.clone(), self.0.root.join(path));
        let work = move || {
            // Also afterwards: the disk may have gone meanwhile, and with it the file.
            let done =
                folder.check().and_then(|()| work(&folder, &path)).and_then(|done| folder.check().map(|()| done));
            done.map_err(|error| unavailable(format!("{}: {error}", path.display())))
        };
        async move { spawn_blocking(work).await.map_err(unavailable)? }.boxed()
    }
}

impl Folder {
    fn check(&self) -> io::Result<()> {
        let marker = self.root.join(MARKER);
        let advice = || {
            let (root, marker) = (self.root.display(), marker.display());
            format!(
                "{root} is missing or not mounted; bring it back, or create the file {marker} to continue without its files"
            )
        };
        unless_missing(fs::metadata(&marker))?.map(drop).ok_or_else(|| io::Error::other(advice()))
    }

    fn make_folder(&self, folder: &Path) -> io::Result<()> {
        if folder == self.root || (lock(&self.durable).contains(folder) && folder.is_dir()) {
            return Ok(());
        }
        lock(&self.durable).remove(folder);
        self.make_folder(folder.parent().unwrap_or(&self.root))?;
        match fs::create_dir(folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => durable::sync_name(folder)?,
        }
        lock(&self.durable).insert(folder.to_owned());
        Ok(())
    }

    /// `publish`: gives the synced file its name.
    fn write<T>(&self, path: &Path, bytes: &[u8], publish: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        self.make_folder(path.parent().unwrap_or(&self.root))?;
        let number = STAGED.fetch_add(1, Ordering::Relaxed);
        let mut staged = path.as_os_str().to_owned();
        staged.push(format!("#{number}"));
        lock(&WRITING).insert(number);
        let write = || {
            // A crash may have left this name as a second link to a file that counts.
            unless_missing(fs::remove_file(&staged))?;
            durable::write(Path::new(&staged), bytes)?;
            publish(Path::new(&staged))
        };
        let written = write();
        // What stays is removed by the next list.
        let _ = fs::remove_file(&staged);
        lock(&WRITING).remove(&number);
        let written = written?;
        durable::sync_name(path).map(|()| written)
    }

    /// Also removes what crashes have left of unfinished files: they may hold rows that are erased later.
    fn list(&self, folder: &Path, files: &mut Vec<ListedFile>) -> io::Result<()> {
        for entry in unless_missing(fs::read_dir(folder))?.into_iter().flatten() {
            let path = entry?.path();
            let Some(metadata) = unless_missing(fs::metadata(&path))? else { continue };
            let name = path.strip_prefix(&self.root).map_err(io::Error::other)?.to_string_lossy().into_owned();
            if metadata.is_dir() {
                self.list(&path, files)?;
            } else if let Some(number) = name.rsplit_once('#').and_then(|(_, number)| number.parse().ok()) {
                // Under the lock, so that no write begins with this number meanwhile.
                let writing = lock(&WRITING);
                if !writing.contains(&number) {
                    unless_missing(fs::remove_file(&path))?;
                }
            } else if name != MARKER {
                let written = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                files.push(ListedFile { path: name, written_ms: written.as_millis() as i64 });
            }
        }
        Ok(())
    }
}

impl FileStore for FolderFiles {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        self.run(path, |_, path| Ok(unless_missing(fs::read(path))?.map(Bytes::from)))
    }

    fn get_part<'a>(&'a self, path: &'a str, part: Range<u64>) -> TierFuture<'a, Option<Bytes>> {
        self.run(path, move |_, path| {
            let Some(mut file) = unless_missing(File::open(path))? else { return Ok(None) };
            let end = part.end.min(file.metadata()?.len());
            let start = file.seek(SeekFrom::Start(part.start.min(end)))?;
            let mut bytes = Vec::with_capacity((end - start) as usize);
            file.take(end - start).read_to_end(&mut bytes)?;
            Ok(Some(bytes.into()))
        })
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()> {
        self.run(path, move |folder, path| folder.write(path, &bytes, |staged| fs::rename(staged, path)))
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        self.run(path, move |folder, path| {
            folder.write(path, &bytes, |staged| match fs::hard_link(staged, path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
                linked => linked.map(|()| true),
            })
        })
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        // Synced, since a loss of power would bring erased rows back.
        self.run(path, |_, path| {
            unless_missing(fs::remove_file(path)).and_then(|_| unless_missing(durable::sync_name(path))).map(drop)
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        self.run(folder, |folder, path| {
            let mut files = Vec::new();
            folder.list(path, &mut files).map(|()| files)
        })
    }
}
