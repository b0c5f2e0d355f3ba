//! The files of joins' indexes in a node's data folder, and their copies in cold storage.
//!
//! A name is `source.epoch.erased.random.file`. Files are not synced: one that is damaged is fetched from cold.
//!
//! Invariant: while its source runs, a file stays as long as it is in use or the saved checkpoint names it. No owner removes a
//! file of a later one.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io};

use anyhow::{Context, Result};
use bytes::Bytes;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_runtime::byte_budget::{ByteBudget, ByteReservation};
use holdfast_runtime::locks::lock;
use xxhash_rust::xxh3::xxh3_64;

use super::run_file::JoinFooter;
use super::{JoinRuns, NamedRun, RunSizes};
use crate::archive::file_service::{Compute, OffThread};
use crate::cold::PartitionFiles;

/// No table can have these names. Names in them have no hyphen, or slaves would take them for their own.
pub const JOIN_FOLDER: &str = "join-index";
pub const VIEW_FOLDER: &str = "view-index";
/// In place of the random part of a name.
const MANIFEST: &str = "manifest";
/// Every cluster has this partition.
const HOME: PartitionId = PartitionId(0);

/// A process has one for its sources, and one for its views.
pub struct JoinFolder {
    name: &'static str,
    sizes: RunSizes,
    path: PathBuf,
    cold: Arc<dyn PartitionFiles>,
    /// For small runs, and for large ones.
    filter_memory: [ByteBudget; 2],
    /// The names of the runs in use.
    leased: Mutex<Vec<Weak<str>>>,
}

struct JoinFile {
    name: String,
    source: u64,
    epoch: Epoch,
    erased: usize,
}

impl JoinFile {
    fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('.').map(|part| part.parse::<u64>().ok());
        Some(Self {
            name: name.to_owned(),
            source: parts.next()??,
            epoch: parts.next()??,
            erased: parts.next()?? as usize,
        })
    }

    fn is_of(&self, sources: &[Arc<str>]) -> bool {
        sources.iter().any(|source| xxh3_64(source.as_bytes()) == self.source)
    }
}

fn file_names(runs: &JoinRuns) -> BTreeSet<String> {
    runs.values().flatten().flat_map(|run| (0..run.files).map(|file| format!("{}.{file}", run.name))).collect()
}

impl JoinFolder {
    pub fn new(
        data: &Path,
        name: &'static str,
        sizes: RunSizes,
        cold: Arc<dyn PartitionFiles>,
        filter_bytes: usize,
    ) -> Arc<Self> {
        let filter_memory = [1, 2].map(|thirds| ByteBudget::new(filter_bytes / 3 * thirds));
        Arc::new(Self { name, sizes, path: data.join(name), cold, filter_memory, leased: Mutex::default() })
    }

    fn in_cold(&self, file: &str) -> Arc<str> {
        format!("{}/{file}", self.name).into()
    }

    pub fn of_source(self: &Arc<Self>, source: &str, epoch: Epoch) -> SourceJoinFiles {
        SourceJoinFiles { folder: self.clone(), source: xxh3_64(source.as_bytes()), epoch }
    }

    /// Removes the chosen files that are not in use. Gives the others.
    async fn remove_local(
        self: &Arc<Self>,
        chosen: impl Fn(&JoinFile) -> bool + Send + 'static,
    ) -> Result<Vec<JoinFile>> {
        let folder = self.clone();
        let remove = move || -> io::Result<_> {
            let listed = match fs::read_dir(&folder.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                listed => listed?.collect::<io::Result<Vec<_>>>()?,
            };
            // After the listing: a run is leased before its files exist.
            let leased: BTreeSet<Arc<str>> = lock(&folder.leased).iter().filter_map(Weak::upgrade).collect();
            let is_leased = |file: &JoinFile| file.name.rsplit_once('.').is_some_and(|(run, _)| leased.contains(run));
            let files = listed.iter().filter_map(|entry| JoinFile::parse(entry.file_name().to_str()?));
            let (gone, kept): (Vec<_>, _) = files.partition(|file| chosen(file) && !is_leased(file));
            gone.iter().try_for_each(|file| fs::remove_file(folder.path.join(&file.name))).map(|()| kept)
        };
        OffThread.run(remove).await.with_context(|| format!("cannot clear {}", self.path.display()))
    }

    /// The same in cold storage.
    async fn remove_copies(&self, chosen: impl Fn(&JoinFile) -> bool) -> Result<Vec<JoinFile>> {
        let (gone, kept): (Vec<_>, _) = self.copies().await?.into_iter().partition(chosen);
        if !gone.is_empty() {
            self.cold.remove_files(HOME, gone.iter().map(|file| self.in_cold(&file.name)).collect()).await?;
        }
        Ok(kept)
    }

    async fn copies(&self) -> Result<Vec<JoinFile>> {
        let names = self.cold.files(HOME, self.name.into()).await?;
        Ok(names.iter().filter_map(|name| JoinFile::parse(name.rsplit('/').next()?)).collect())
    }

    /// Removes all files of these sources.
    pub async fn forget(self: Arc<Self>, sources: Vec<Arc<str>>) -> Result<()> {
        let same = sources.clone();
        self.remove_local(move |file| file.is_of(&same)).await?;
        self.remove_copies(|file| file.is_of(&sources)).await.map(drop)
    }

    /// `false`: a file may still have one of the `erased` keys. The sources that join, some of them here, rewrite their own.
    pub async fn erase(self: &Arc<Self>, erased: usize, joining: Vec<Arc<str>>, here: Vec<Arc<str>>) -> Result<bool> {
        let local = self.remove_local(move |file| file.erased < erased && !file.is_of(&here)).await?;
        let copies = self.remove_copies(|file| file.erased < erased && !file.is_of(&joining)).await?;
        Ok(local.iter().chain(&copies).all(|file| file.erased >= erased))
    }
}

/// Those of one source or view, under one assignment.
#[derive(Clone)]
pub struct SourceJoinFiles {
    folder: Arc<JoinFolder>,
    source: u64,
    epoch: Epoch,
}

/// Keeps a run's files on the disk.
#[derive(Clone)]
pub struct RunLease {
    folder: Arc<JoinFolder>,
    name: Arc<str>,
    erased: usize,
}

impl SourceJoinFiles {
    pub fn sizes(&self) -> RunSizes {
        self.folder.sizes
    }

    pub fn new_run(&self, erased: usize) -> RunLease {
        // A source may start several times under one epoch, so a counter would repeat.
        self.lease(&format!("{}.{}.{erased}.{:x}", self.source, self.epoch, RandomState::new().hash_one(())))
    }

    fn lease(&self, name: &str) -> RunLease {
        let (erased, name) = (JoinFile::parse(name).map_or(0, |file| file.erased), Arc::from(name));
        let mut leased = lock(&self.folder.leased);
        leased.retain(|name| name.strong_count() > 0);
        leased.push(Arc::downgrade(&name));
        RunLease { folder: self.folder.clone(), name, erased }
    }

    pub fn open(&self, run: &NamedRun) -> RunLease {
        self.lease(&run.name)
    }

    pub async fn copy_to_cold(&self, runs: &JoinRuns) -> Result<()> {
        let mut missing = file_names(runs);
        self.folder.copies().await?.iter().for_each(|file| _ = missing.remove(&file.name));
        for name in missing {
            let path = self.folder.path.join(&name);
            let bytes = OffThread.run(move || fs::read(path)).await?;
            self.folder.cold.put_file(HOME, self.folder.in_cold(&name), bytes.into()).await?;
        }
        Ok(())
    }

    /// For a checkpoint that the masters do not keep. `number`: above those of this epoch's earlier ones.
    pub async fn put_manifest(&self, erased: usize, number: u64, bytes: Bytes) -> Result<NamedRun> {
        let name = format!("{}.{}.{erased}.{MANIFEST}{number:012}", self.source, self.epoch);
        self.folder.cold.put_file(HOME, self.folder.in_cold(&format!("{name}.0")), bytes).await?;
        Ok(NamedRun { name, files: 1 })
    }

    pub async fn last_manifest(&self) -> Result<Option<Bytes>> {
        let copies = self.folder.copies().await?;
        let own = copies.iter().filter(|file| file.source == self.source);
        let numbered = own.filter_map(|file| Some((file.epoch, file.name.split_once(MANIFEST)?.1, &file.name)));
        let Some((.., name)) = numbered.max() else { return Ok(None) };
        Ok(self.folder.cold.file(HOME, self.folder.in_cold(name)).await?)
    }

    fn outdated_by(&self, saved: &JoinRuns) -> impl Fn(&JoinFile) -> bool + use<> {
        let (named, source, epoch) = (file_names(saved), self.source, self.epoch);
        move |file| file.source == source && file.epoch <= epoch && !named.contains(&file.name)
    }

    /// `saved`: the masters have accepted a checkpoint with these.
    pub async fn clear_disk(&self, saved: &JoinRuns) -> Result<()> {
        self.folder.remove_local(self.outdated_by(saved)).await.map(drop)
    }

    pub async fn clear_cold(&self, saved: &JoinRuns) -> Result<()> {
        self.folder.remove_copies(self.outdated_by(saved)).await.map(drop)
    }
}

impl RunLease {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn erased(&self) -> usize {
        self.erased
    }

    pub fn path(&self, file: usize) -> PathBuf {
        self.folder.path.join(format!("{}.{file}", self.name))
    }

    /// Memory for a filter.
    pub fn reserve(&self, bytes: usize, is_large_run: bool) -> Option<ByteReservation> {
        self.folder.filter_memory[usize::from(is_large_run)].try_reserve(bytes)
    }

    pub fn write(&self, file: usize, bytes: &[u8]) -> Result<()> {
        let written = fs::create_dir_all(&self.folder.path).and_then(|()| fs::write(self.path(file), bytes));
        written.with_context(|| format!("cannot write {}", self.path(file).display()))
    }

    /// Makes sure that the disk has the file, undamaged.
    pub async fn fetch(&self, file: usize) -> Result<JoinFooter> {
        let (path, name, lease) =
            (self.path(file), self.folder.in_cold(&format!("{}.{file}", self.name)), self.clone());
        if let Ok(footer) = OffThread.run(move || JoinFooter::of_file(&fs::read(path)?)).await {
            return Ok(footer);
        }
        let bytes = self.folder.cold.file(HOME, name.clone()).await?;
        let bytes = bytes.with_context(|| format!("neither this node nor cold storage has {name}"))?;
        OffThread.run(move || lease.write(file, &bytes).and_then(|()| JoinFooter::of_file(&bytes))).await
    }
}
