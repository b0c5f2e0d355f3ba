//! `holdfast backup TARGET`, `backup list`, `backup check`: copies a running cluster, and looks at the copies.
//!
//! Invariant: a backup has every row that was acknowledged before it began, or it fails and is none. It copies no file that the target has.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_admin::control::backup_http::{
    BackupBeginning, BackupFile, PartitionBackup, checksum, entity_tag, tagged_checksum,
};
use holdfast_model::cluster_record::ClusterRecord;
use holdfast_model::codec;
use holdfast_model::id::PartitionId;
use holdfast_model::units::Millis;
use holdfast_runtime::clock::instant;
use reqwest::header::{ETAG, IF_NONE_MATCH};
use reqwest::{RequestBuilder, StatusCode};
use tokio::time::sleep;

use super::backup_store::{
    BackupManifest, BackupStore, FORMAT, SavedFile, SavedPartition, TRANSFERS, backup_name, read_record, write_record,
};
use super::client::{self, Client, ServerAddress};
use super::config::File;
use super::failure::{CommandFailure, Exit};
use super::table::{Align, render};
use super::{Outcome, output};

/// How often a partition or the whole backup begins again because the cluster has moved on.
const ATTEMPTS: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY: Duration = Duration::from_millis(250);

/// Copy a running cluster to a folder or a bucket. Later backups copy only what is new.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// A folder on this machine, or s3://bucket/folder with the endpoint and keys of [tiers.cold.s3].
    #[arg(required = true)]
    target: Option<String>,
    /// Afterwards remove all but the newest N backups of the target.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// How long to wait for a part of the cluster that is unavailable.
    #[arg(long, default_value = "2m", value_name = "DURATION")]
    wait: Millis,
    #[command(flatten)]
    file: File,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Show the backups of a target, oldest first.
    List(BackupPlace),
    /// Read every file that a backup of the target names, and compare its checksum.
    Check(BackupPlace),
}

#[derive(Debug, Args)]
struct BackupPlace {
    /// A folder, or s3://bucket/folder.
    target: String,
    #[command(flatten)]
    file: File,
}

impl BackupArgs {
    pub async fn run(self) -> Outcome {
        let open = |place: &BackupPlace| BackupStore::open(&place.target, &place.file, false);
        match &self.command {
            Some(BackupCommand::List(place)) => return list(&open(place)?).await,
            Some(BackupCommand::Check(place)) => return check(&open(place)?).await,
            None => {}
        }
        let store = BackupStore::open(&self.target.expect("clap requires it"), &self.file, true)?;
        let copier = Copier { client: self.server.connect()?, store, wait: self.wait, copied: Cell::default() };
        let manifest = copier.cluster().await?;
        let name = copier.store.commit(&manifest).await?;
        let ((files, bytes), all) = (copier.copied.get(), manifest.files().count());
        output::print(format!(
            "backup {name} is complete: {all} files, {files} of them new ({})\n",
            output::size(bytes)
        ))?;
        if let Some(oldest) =
            manifest.partitions.iter().map(|it| it.as_of_ms).min().filter(|it| *it < manifest.begun_ms)
        {
            eprintln!("note: a source is behind, so captured tables are as of {}", backup_name(oldest));
        }
        let Some(keep) = self.keep else { return Ok(()) };
        // The new backup has reused files without reading them. If one is damaged, an older backup may be the last sound one.
        let wrong = faults_of(&copier.store, &manifest, &mut BTreeMap::new()).await;
        if let Some(fault) = wrong.first() {
            let reason = format!("backup {name} cannot be restored, so no older one is removed: {fault}; {WAY_OUT}");
            return Err(CommandFailure::failed(reason));
        }
        output::print(format!("older backups removed: {}\n", copier.store.keep(keep as usize, &manifest).await?))
    }
}

struct Copier {
    client: Client,
    store: BackupStore,
    wait: Millis,
    /// Files, and their bytes.
    copied: Cell<(u64, u64)>,
}

/// The answer to a request.
enum Fetched {
    Bytes(Bytes),
    /// The target has it, with this checksum.
    Known(u128),
    NotFound(CommandFailure),
}

impl Copier {
    /// Asks again while the cluster is unavailable, for a limited time.
    async fn fetch(&self, request: impl Fn() -> RequestBuilder) -> Result<Fetched, CommandFailure> {
        let begun = instant();
        loop {
            match self.fetch_once(request().timeout(REQUEST_TIMEOUT)).await {
                Err((true, _)) if begun.elapsed() < self.wait.duration() => sleep(RETRY).await,
                Err((_, failure)) => return Err(failure),
                Ok(fetched) => return Ok(fetched),
            }
        }
    }

    /// An error comes with whether to ask again. A server that is gone is not waited for.
    async fn fetch_once(&self, request: RequestBuilder) -> Result<Fetched, (bool, CommandFailure)> {
        let broken = |error: reqwest::Error| (!error.is_connect(), self.client.unreachable(&error));
        let response = super::client::with_length(request).send().await.map_err(broken)?;
        let tag = response.headers().get(ETAG).and_then(|tag| tagged_checksum(tag.to_str().ok()?));
        match (response.status(), tag) {
            (StatusCode::NOT_MODIFIED, Some(checksum)) => Ok(Fetched::Known(checksum)),
            (StatusCode::OK, _) => match response.bytes().await.map_err(broken)? {
                bytes if tag.is_none_or(|tag| tag == checksum(&bytes)) => Ok(Fetched::Bytes(bytes)),
                _ => Err((true, CommandFailure::failed("a file was damaged on its way from the server"))),
            },
            (status, _) => {
                let failure = client::refusal(status, &client::read_problem(response).await);
                match status {
                    StatusCode::NOT_FOUND => Ok(Fetched::NotFound(failure)),
                    _ => Err((failure.exit == Exit::Unreachable, failure)),
                }
            }
        }
    }

    async fn fetch_bytes(&self, request: impl Fn() -> RequestBuilder) -> Result<Bytes, CommandFailure> {
        match self.fetch(request).await? {
            Fetched::Bytes(bytes) => Ok(bytes),
            Fetched::NotFound(failure) => Err(failure),
            Fetched::Known(_) => Err(CommandFailure::failed("the server has answered without content")),
        }
    }

    async fn record(&self) -> Result<(ClusterRecord, i64), CommandFailure> {
        let bytes = self.fetch_bytes(|| self.client.get("/api/v1/backup")).await?;
        let unreadable = |error| CommandFailure::failed(format!("cannot read the server's answer: {error}"));
        let BackupBeginning { at_ms, record } = serde_json::from_slice(&bytes).map_err(unreadable)?;
        Ok((read_record(&record)?, at_ms))
    }

    async fn cluster(&self) -> Result<BackupManifest, CommandFailure> {
        for _ in 0..ATTEMPTS {
            let (before, begun_ms) = self.record().await?;
            let partitions = stream::iter(0..before.partitions).map(|id| self.partition(PartitionId(id), begun_ms));
            let partitions = partitions.buffered(TRANSFERS).try_collect().await?;
            // Epochs and deleted keys must not be behind any snapshot, and checkpoints must not be ahead of one.
            let (mut record, _) = self.record().await?;
            if record.decisions.version() == before.decisions.version() {
                record.decisions.checkpoints = before.decisions.checkpoints;
                return Ok(BackupManifest { format: FORMAT, begun_ms, record: write_record(&record), partitions });
            }
        }
        Err(CommandFailure::failed("the definitions keep changing; run the backup again once they have settled"))
    }

    async fn partition(&self, id: PartitionId, mut after_ms: i64) -> Result<SavedPartition, CommandFailure> {
        let mut attempt = 0;
        loop {
            let bytes =
                self.fetch_bytes(|| self.client.post(&format!("/api/v1/backup/{id}?after_ms={after_ms}"))).await?;
            let found = codec::decode("the server's answer", &bytes);
            let PartitionBackup { as_of_ms, epoch, snapshot, files } =
                found.map_err(|error| CommandFailure::failed(format!("{error}; use the server's release")))?;
            drop(bytes);
            let known = self.store.known(id).await?;
            let files = stream::iter(files).map(|file| self.file(id, file, &known));
            let files: Vec<_> = files.buffered(TRANSFERS).try_collect().await?;
            attempt += 1;
            match files.into_iter().collect() {
                Ok(files) => {
                    let snapshot = self.put(id, "saved-state".into(), snapshot).await?;
                    return Ok(SavedPartition { as_of_ms, epoch, snapshot, files });
                }
                // Other files may have replaced it meanwhile. A later state names those.
                Err(_) if attempt < ATTEMPTS => after_ms = self.record().await?.1,
                Err(CommandFailure { message, .. }) => {
                    return Err(CommandFailure::failed(format!(
                        "{message}; bring it back from an earlier backup, or use `holdfast declare-lost`"
                    )));
                }
            }
        }
    }

    /// The inner error: the cluster does not have it, or has it damaged.
    async fn file(
        &self,
        id: PartitionId,
        file: BackupFile,
        known: &BTreeMap<String, Vec<u128>>,
    ) -> Result<Result<SavedFile, CommandFailure>, CommandFailure> {
        let name = file.name.clone();
        let tags: Vec<String> = known.get(&*name).into_iter().flatten().copied().map(entity_tag).collect();
        let path = format!("/api/v1/backup/{id}/file?name={}", escaped(&name));
        Ok(match self.fetch(|| self.client.get(&path).header(IF_NONE_MATCH, tags.join(", "))).await? {
            // With `--keep` it would replace the last good copy.
            Fetched::Bytes(bytes) if !file.is_sound(&bytes) => {
                Err(CommandFailure::failed(format!("archive/partition={id}/{name} is damaged in cold storage")))
            }
            Fetched::Bytes(bytes) => Ok(self.put(id, name, bytes).await?),
            Fetched::Known(checksum) => Ok(SavedFile::new(name, checksum)),
            Fetched::NotFound(failure) => Err(failure),
        })
    }

    async fn put(&self, id: PartitionId, name: Arc<str>, bytes: Bytes) -> Result<SavedFile, CommandFailure> {
        let (file, length) = (SavedFile::new(name, checksum(&bytes)), bytes.len() as u64);
        self.store.put(&file.path(id), bytes).await?;
        let (files, bytes) = self.copied.get();
        self.copied.set((files + 1, bytes + length));
        Ok(file)
    }
}

/// For the query of a URL.
fn escaped(name: &str) -> String {
    name.bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}

async fn list(store: &BackupStore) -> Outcome {
    let mut rows = Vec::new();
    for backup in store.some_backups().await? {
        let (cluster, files) = match store.manifest(&backup).await {
            Ok(manifest) => (manifest.record()?.name, manifest.files().count().to_string()),
            Err(failure) => (failure.message, String::new()),
        };
        rows.push(vec![backup.name, cluster, files]);
    }
    let headings = [("backup", Align::Left), ("cluster", Align::Left), ("files", Align::Right)];
    output::print_data(&render(&headings.map(|(heading, align)| (heading.to_owned(), align)), &rows))
}

const WAY_OUT: &str = "remove the damaged files and make a backup: it copies them again if the cluster still has them";

/// Reads a backup's files, but for those whose state is `known`.
async fn faults_of(
    store: &BackupStore,
    manifest: &BackupManifest,
    known: &mut BTreeMap<String, Option<String>>,
) -> Vec<String> {
    let paths: BTreeSet<String> = manifest.files().map(|(id, file)| file.path(id)).collect();
    let read = async |path: &String| (path.clone(), store.file(path).await.err().map(|it| it.message));
    let unread = stream::iter(paths.iter().filter(|path| !known.contains_key(*path))).map(read);
    let found: Vec<_> = unread.buffer_unordered(TRANSFERS).collect().await;
    known.extend(found);
    paths.iter().filter_map(|path| known[path].clone()).collect()
}

async fn check(store: &BackupStore) -> Outcome {
    let (mut text, mut is_sound) = (String::new(), true);
    // Each file is read once, however many backups name it.
    let mut faults = BTreeMap::<String, Option<String>>::new();
    for backup in store.some_backups().await? {
        let wrong: Vec<String> = match store.manifest(&backup).await {
            Err(failure) => vec![failure.message],
            Ok(manifest) => faults_of(store, &manifest, &mut faults).await,
        };
        is_sound &= wrong.is_empty();
        let verdict = if wrong.is_empty() { "ok" } else { "cannot be restored" };
        text += &format!("backup {}: {verdict}\n", backup.name);
        text.extend(wrong.iter().map(|fault| format!("  {fault}\n")));
    }
    output::print_data(&text)?;
    if is_sound { Ok(()) } else { Err(CommandFailure::failed(WAY_OUT)) }
}
