//! Backups in a folder or a bucket.
//!
//! ```text
//!  backups/2026-11-22T03-00-00.000Z.<checksum>.json        one backup: the masters' record, and the files of each partition
//!  files/partition=7/orders/4-17.parquet.<checksum>        shared by all backups that have it
//! ```
//!
//! Invariant: every name has the checksum of its content, so no write changes what an earlier backup names. A backup's manifest is written
//! last, once all its files are durable, and removed first.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use holdfast_admin::control::backup_http::checksum;
use holdfast_model::cluster_record::ClusterRecord;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_runtime::durable;
use holdfast_slave::partition::snapshot::counted_rows;
use holdfast_tiers::TierError;
use holdfast_tiers::cold::file_store::FileStore;
use holdfast_tiers::cold::parquet_folder::ObjectFolder;
use holdfast_tiers::cold::s3::{self, S3Bucket};
use holdfast_tiers::cold::s3_address::BucketAddress;
use holdfast_tiers::kv::Snapshot;
use object_store::local::LocalFileSystem;
use serde::{Deserialize, Serialize};

use super::config::File;
use super::failure::{CommandFailure, Exit};

/// Grows with every change that an earlier release could not restore.
pub const FORMAT: u32 = 1;
const MANIFESTS: &str = "backups";
const FILES: &str = "files";
/// Files that are read or written at a time.
pub const TRANSFERS: usize = 4;

/// One backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    pub format: u32,
    /// It has all rows that were acknowledged by then, Unix milliseconds.
    pub begun_ms: i64,
    /// A `ClusterRecord`, in base64.
    pub record: String,
    /// By number.
    pub partitions: Vec<SavedPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPartition {
    pub as_of_ms: i64,
    pub epoch: Epoch,
    pub snapshot: SavedFile,
    pub files: Vec<SavedFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFile {
    /// Within the partition.
    pub name: Arc<str>,
    /// xxh3-128, in hex.
    pub checksum: String,
}

impl SavedFile {
    pub fn new(name: Arc<str>, checksum: u128) -> Self {
        Self { name, checksum: format!("{checksum:032x}") }
    }

    pub fn path(&self, partition: PartitionId) -> String {
        format!("{FILES}/partition={partition}/{}.{}", self.name, self.checksum)
    }
}

impl BackupManifest {
    pub fn record(&self) -> Result<ClusterRecord, CommandFailure> {
        read_record(&self.record)
    }

    pub fn numbered(&self) -> impl Iterator<Item = (PartitionId, &SavedPartition)> {
        (0..).map(PartitionId).zip(&self.partitions)
    }

    /// Snapshots, too.
    pub fn files(&self) -> impl Iterator<Item = (PartitionId, &SavedFile)> {
        self.numbered().flat_map(|(id, saved)| saved.files.iter().chain([&saved.snapshot]).map(move |file| (id, file)))
    }
}

pub fn read_record(text: &str) -> Result<ClusterRecord, CommandFailure> {
    let bytes = STANDARD.decode(text).map_err(|error| CommandFailure::failed(format!("cluster record: {error}")))?;
    ClusterRecord::decode(&bytes).map_err(|error| CommandFailure::failed(error.to_string()))
}

pub fn write_record(record: &ClusterRecord) -> String {
    STANDARD.encode(record.encode())
}

/// The name of the backup that began at this time. Names are in the order of their times.
pub fn backup_name(begun_ms: i64) -> String {
    chrono::DateTime::from_timestamp_millis(begun_ms).unwrap_or_default().format("%Y-%m-%dT%H-%M-%S%.3fZ").to_string()
}

/// A path without its checksum, and that.
fn split(path: &str) -> Option<(&str, u128)> {
    let (name, checksum) = path.rsplit_once('.').filter(|(_, checksum)| checksum.len() == 32)?;
    Some((name, u128::from_str_radix(checksum, 16).ok()?))
}

/// A backup that a store has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedBackup {
    pub name: String,
    checksum: u128,
}

impl ListedBackup {
    fn path(&self) -> String {
        format!("{MANIFESTS}/{}.{:032x}.json", self.name, self.checksum)
    }
}

pub struct BackupStore {
    /// As the operator has named it.
    pub place: String,
    files: Arc<dyn FileStore>,
}

impl BackupStore {
    /// `place`: a folder, or `s3://bucket/folder` with the endpoint and keys of the configuration's `[tiers.cold.s3]`.
    pub fn open(place: &str, config: &File, may_create: bool) -> Result<Self, CommandFailure> {
        let unusable = |error: &dyn std::fmt::Display| CommandFailure::failed(format!("cannot use {place}: {error}"));
        let files: Arc<dyn FileStore> = if BucketAddress::parse(place).is_some() {
            let loaded = config.load()?;
            let settings = s3::Settings { url: place.to_owned(), ..loaded.config.tiers.cold.for_s3() };
            let wrong = |error| CommandFailure::new(Exit::InvalidConfig, format!("cannot use {place}: {error}"));
            S3Bucket::new(&settings, &loaded.folder).and_then(S3Bucket::patient_files).map_err(wrong)?
        } else if place.contains("://") {
            return Err(unusable(
                &"backups are kept in a folder, or at s3://bucket/folder; also gs://, az:// or oss://",
            ));
        } else {
            if may_create {
                durable::create_dir_if_missing(Path::new(place)).map_err(|error| unusable(&error))?;
            } else if !Path::new(place).is_dir() {
                return Err(unusable(&"there is no such folder"));
            }
            let folder = LocalFileSystem::new_with_prefix(place).map_err(|error| unusable(&error))?;
            Arc::new(ObjectFolder::new(folder.with_fsync(true), None))
        };
        Ok(Self { place: place.to_owned(), files })
    }

    fn failure(&self, error: TierError) -> CommandFailure {
        // The errors are those of the cold tier, whose adapters do the work.
        let reason = if let TierError::Unavailable { reason, .. } = error { reason } else { error.to_string() };
        CommandFailure::failed(format!("{}: {reason}", self.place))
    }

    async fn paths(&self, folder: &str) -> Result<impl Iterator<Item = String> + use<>, CommandFailure> {
        Ok(self.files.list(folder).await.map_err(|error| self.failure(error))?.into_iter().map(|file| file.path))
    }

    /// Oldest first.
    pub async fn backups(&self) -> Result<Vec<ListedBackup>, CommandFailure> {
        let listed = |path: String| {
            let (name, checksum) = split(path.strip_prefix(MANIFESTS)?.strip_prefix('/')?.strip_suffix(".json")?)?;
            Some(ListedBackup { name: name.to_owned(), checksum })
        };
        Ok(self.paths(MANIFESTS).await?.filter_map(listed).collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// As `backups`; a failure if there is none.
    pub async fn some_backups(&self) -> Result<Vec<ListedBackup>, CommandFailure> {
        let none = || CommandFailure::failed(format!("{} has no complete backup", self.place));
        Some(self.backups().await?).filter(|all| !all.is_empty()).ok_or_else(none)
    }

    /// The checksums that a partition's files are here with, by their names.
    pub async fn known(&self, partition: PartitionId) -> Result<BTreeMap<String, Vec<u128>>, CommandFailure> {
        let (folder, mut known) = (format!("{FILES}/partition={partition}"), BTreeMap::<_, Vec<_>>::new());
        for path in self.paths(&folder).await? {
            if let Some((name, checksum)) = path.strip_prefix(&folder).and_then(|it| split(it.strip_prefix('/')?)) {
                known.entry(name.to_owned()).or_default().push(checksum);
            }
        }
        Ok(known)
    }

    pub async fn put(&self, path: &str, bytes: Bytes) -> Result<(), CommandFailure> {
        self.files.put(path, bytes).await.map_err(|error| self.failure(error))
    }

    async fn get(&self, path: &str, expected: Option<u128>) -> Result<Bytes, CommandFailure> {
        match self.files.get(path).await.map_err(|error| self.failure(error))? {
            Some(bytes) if Some(checksum(&bytes)) == expected => Ok(bytes),
            Some(_) => Err(CommandFailure::failed(format!("{}/{path} is damaged", self.place))),
            None => Err(CommandFailure::failed(format!("{}/{path} is missing", self.place))),
        }
    }

    /// Fails unless it is as it was saved.
    pub async fn file(&self, path: &str) -> Result<Bytes, CommandFailure> {
        self.get(path, split(path).map(|(_, checksum)| checksum)).await
    }

    pub async fn manifest(&self, backup: &ListedBackup) -> Result<BackupManifest, CommandFailure> {
        let bytes = self.get(&backup.path(), Some(backup.checksum)).await?;
        let later = || CommandFailure::failed(format!("a later release has made backup {}; use that one", backup.name));
        serde_json::from_slice(&bytes).ok().filter(|it: &BackupManifest| it.format == FORMAT).ok_or_else(later)
    }

    /// Completes a backup, and gives its name.
    pub async fn commit(&self, manifest: &BackupManifest) -> Result<String, CommandFailure> {
        let there: BTreeSet<String> = self.paths(FILES).await?.collect();
        if let Some(path) = manifest.files().map(|(id, file)| file.path(id)).find(|path| !there.contains(path)) {
            let reason = format!("{}/{path} was removed meanwhile; run one backup at a time", self.place);
            return Err(CommandFailure::failed(reason));
        }
        let bytes = serde_json::to_vec_pretty(manifest).expect("a manifest is plain data");
        let backup = ListedBackup { name: backup_name(manifest.begun_ms), checksum: checksum(&bytes) };
        self.put(&backup.path(), bytes.into()).await?;
        Ok(backup.name)
    }

    /// Rows that came after the tiers were emptied do not count.
    async fn has_rows(&self, manifest: &BackupManifest) -> bool {
        let mut has_any = false;
        for (id, saved) in manifest.numbered() {
            let counted = |state| counted_rows(&Snapshot { epoch: saved.epoch, state }).unwrap_or(Some(1));
            let Some(rows) = self.file(&saved.snapshot.path(id)).await.map_or(Some(0), counted) else { return false };
            has_any |= rows > 0 || !saved.files.is_empty();
        }
        has_any
    }

    /// Of the cluster that has `made` a backup, removes all but the newest ones and that one, and the files that no other names. Gives how many went.
    pub async fn keep(&self, mut newest: usize, made: &BackupManifest) -> Result<usize, CommandFailure> {
        let (own, mut older, mut named) = (made.record()?, Vec::new(), BTreeSet::new());
        // Its server may have been started on an empty folder.
        let mut lacks_rows = !self.has_rows(made).await;
        for backup in self.backups().await?.into_iter().rev() {
            let is_damaged = async || {
                self.files
                    .get(&backup.path())
                    .await
                    .is_ok_and(|it| it.is_none_or(|it| checksum(&it) != backup.checksum))
            };
            let manifest = match self.manifest(&backup).await {
                Err(_) if newest == 0 && is_damaged().await => {
                    older.push(backup);
                    continue;
                }
                manifest => manifest?,
            };
            let record = manifest.record()?;
            let is_last_with_rows = record.name == own.name && lacks_rows && self.has_rows(&manifest).await;
            lacks_rows &= !is_last_with_rows;
            if is_last_with_rows && newest == 0 {
                eprintln!("note: backup {} stays: the later ones have no rows, or lack the earlier ones", backup.name);
            }
            // Its cluster's clock may be behind that of an earlier backup.
            if newest > 0 || record.name != own.name || is_last_with_rows || manifest == *made {
                named.extend(manifest.files().map(|(id, file)| file.path(id)));
            } else {
                older.push(backup);
            }
            newest = newest.saturating_sub(usize::from(record.name == own.name));
        }
        let unnamed = self.paths(FILES).await?.filter(|path| split(path).is_some() && !named.contains(path));
        for path in older.iter().map(|backup| backup.path()).chain(unnamed) {
            self.files.remove(&path).await.map_err(|error| self.failure(error))?;
        }
        Ok(older.len())
    }
}
