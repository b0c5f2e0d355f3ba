//! `holdfast restore`: puts a backup into an empty cold tier, from which new masters then start the cluster.
//!
//! Invariant: nothing is written over a cluster's data. No cluster starts on a store before all files are in it.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_admin::status::view::to_rfc3339;
use holdfast_config::Loaded;
use holdfast_model::catalog::Catalog;
use holdfast_model::cluster_record::{ClusterRecord, MasterDecisions, StoreState};
use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_model::push_history::RestorePoint;
use holdfast_node::external::{AdapterDeps, Externals};
use holdfast_node::{COLD_FOLDER, LOCK_FILE, record_store, roll_call};
use holdfast_runtime::audit_service::AuditEntry;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::{durable, linux_process};
use holdfast_slave::files::key_share::KeyShare;
use holdfast_slave::partition::events::SnapshotCopy;
use holdfast_slave::partition::snapshot;
use holdfast_slave::serve::snapshot_service;
use holdfast_slave::serve::split_service;
use holdfast_tiers::TierError;
use holdfast_tiers::cold::{self, Cold, PartitionFiles};
use holdfast_tiers::kv::Snapshot;
use holdfast_tiers::mq::Offset;

use super::backup_store::{BackupManifest, BackupStore, SavedPartition, TRANSFERS};
use super::config::File;
use super::failure::{CommandFailure, Exit};
use super::restore_copy;
use super::restore_gap::{self, GapChoice};
use super::{Outcome, output, serve};

const STILL_RUNS: &str =
    "stop all its nodes first. For a copy beside it, restore a backup with --copy into another place";

/// Restore a backup into a new data folder, or into empty cold storage ([tiers.cold]). Then start holdfast on it.
///
/// [cluster] partitions may be a multiple of the backup's.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Where the backups are: a folder, or s3://bucket/folder.
    #[arg(required_unless_present = "from_cold")]
    source: Option<String>,
    /// Its name, as `holdfast backup list` shows it [default: the newest].
    #[arg(long, value_name = "NAME")]
    backup: Option<String>,
    /// Copy nothing: let new masters take over cold storage ([tiers.cold]) as it is. All former nodes must be stopped.
    #[arg(long, conflicts_with_all = ["source", "backup"])]
    from_cold: bool,
    /// Make a copy for staging or a rehearsal: it calls no webhook of the original, and leaves its replication slots alone.
    #[arg(long, conflicts_with = "from_cold")]
    copy: bool,
    /// When answers are not exact until `holdfast confirm-rows`, because later pushed rows are missing.
    #[arg(long, default_value = "known", value_name = "WHEN")]
    gap: GapChoice,
    /// The data folder of `up`, or of the node with the role store. Not used if cold is a service.
    #[arg(long, default_value = "holdfast-data", env = "HOLDFAST_DATA", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    file: File,
}

fn failed(error: impl ToString) -> CommandFailure {
    CommandFailure::failed(error.to_string())
}

/// No node runs yet, so the audit log's line goes to this command's stderr.
async fn audited(what: &str, work: impl Future<Output = Outcome>) -> Outcome {
    serve::start_logs_of("off");
    let mut entry = AuditEntry::begin(&linux_process::user(), None, "restore");
    entry.describe(what);
    let outcome = work.await;
    match &outcome {
        Ok(()) => entry.done(),
        Err(failure) => entry.failed(&failure.message),
    }
    outcome
}

fn partitions(loaded: &Loaded) -> impl Iterator<Item = PartitionId> + use<> {
    (0..loaded.config.cluster.partitions).map(PartitionId)
}

fn check_settings(record: &ClusterRecord, loaded: &Loaded) -> Outcome {
    let cluster = &loaded.config.cluster;
    let reason = record.other_settings(cluster.partitions, &cluster.timezone);
    reason.map_or(Ok(()), |reason| Err(CommandFailure::new(Exit::InvalidConfig, reason)))
}

/// From one number of partitions to a multiple of it.
struct Split {
    from: u16,
    to: u16,
    /// The backup's. The configuration may lack what was defined while the cluster ran.
    catalog: Catalog,
}

impl Split {
    /// `None`: the number stays.
    fn of(record: &ClusterRecord, loaded: &Loaded) -> Result<Option<Self>, CommandFailure> {
        let (from, to) = (record.partitions, loaded.config.cluster.partitions);
        let refuse = |reason: String| Err(CommandFailure::new(Exit::InvalidConfig, reason));
        if from == to {
            return Ok(None);
        }
        if !to.is_multiple_of(from) {
            return refuse(format!(
                "the backup needs [cluster] partitions = {from} or a multiple of that, and the configuration has {to}"
            ));
        }
        if let Some(source) = loaded.config.sources.iter().find(|source| !source.snapshot && source.kafka.is_none()) {
            return refuse(format!(
                "source '{}' has snapshot = false, and its checkpoint is for {from} partitions; keep that number",
                source.name
            ));
        }
        let catalog = match &record.decisions.definitions {
            Some(known) => {
                loaded
                    .with_definitions(serde_json::from_str::<DefinitionSet>(&known.text).map_err(failed)?)
                    .map_err(failed)?
                    .catalog
            }
            None => loaded.catalog.clone(),
        };
        Ok(Some(Self { from, to, catalog }))
    }
}

impl RestoreArgs {
    pub async fn run(self) -> Outcome {
        let loaded = self.file.load()?;
        let Loaded { config, catalog, folder } = &loaded;
        let deps = AdapterDeps { config, catalog, secrets: folder, clock: &Clock::System };
        let services = Externals::open(&deps).map_err(failed)?;
        let Some(source) = &self.source else {
            if services.cold.is_none() && !self.data.join(COLD_FOLDER).is_dir() {
                return Err(failed(format!("there is no {}", self.data.join(COLD_FOLDER).display())));
            }
            self.check_anything_is_left(&loaded, &services).await?;
            let cold = self.open_cold(&loaded, &services)?;
            if services.cold.is_some() && roll_call::is_answered(&*cold).await.map_err(failed)? {
                return Err(failed(format!("a running cluster uses {}: {STILL_RUNS}", config.tiers.cold.url)));
            }
            audited("cold storage as it is", release(&*cold, &loaded, self.gap)).await?;
            return output::print("the next masters that start take over cold storage; give them new data folders\n");
        };
        let store = BackupStore::open(source, &self.file, false)?;
        let (name, manifest, record) = self.choose(&store, &config.cluster.name).await?;
        let split = Split::of(&record, &loaded)?;
        // The former cluster may still run, and the two must not take each other's services for their own.
        let decisions = MasterDecisions { cluster_id: None, ..record.decisions };
        let mut record = ClusterRecord { partitions: config.cluster.partitions, decisions, ..record };
        check_settings(&record, &loaded)?;
        let notes = restore_copy::separate(&mut record, config, self.copy)?;
        self.check_empty(&loaded, &services).await?;
        let is_gap = match self.gap {
            GapChoice::Known => restore_gap::lacks_known_rows(&store, &manifest).await?,
            GapChoice::Always => true,
            GapChoice::Never => false,
        };
        // They were compared just now, and may be of other partitions.
        record.decisions.push_history.marks.clear();
        let point = RestorePoint { at_ms: manifest.begun_ms, is_gap };
        let missing = restore_gap::note_restore(&mut record.decisions, point, config.cluster.version);
        let cold = self.open_cold(&loaded, &services)?;
        let copy = async {
            prepare(&*cold, &loaded, &record).await?;
            let restored = stream::iter(manifest.numbered())
                .map(|(id, saved)| restore(&store, (&*cold, id), saved, split.as_ref()));
            restored.buffer_unordered(TRANSFERS).try_collect::<()>().await?;
            record_store::write(&*cold, &ClusterRecord { state: StoreState::Released, ..record }).await.map_err(failed)
        };
        audited(&format!("backup {name} in {}", store.place), copy).await?;
        let next = match services.cold {
            Some(_) => "start all nodes with new data folders".to_owned(),
            None => {
                let config = self.file.file.as_ref().map(|file| format!(" --config {}", file.display()));
                format!("start holdfast with --data {}{}", self.data.display(), config.unwrap_or_default())
            }
        };
        output::print(format!(
            "backup {name} is restored: {} files; {next}\n{missing}{notes}",
            manifest.files().count()
        ))
    }

    /// The backup's record gets the deleted keys of all later ones: who was erased stays so.
    async fn choose(
        &self,
        store: &BackupStore,
        cluster: &str,
    ) -> Result<(String, BackupManifest, ClusterRecord), CommandFailure> {
        let all = store.some_backups().await?;
        let chosen = all.iter().rposition(|backup| self.backup.as_ref().is_none_or(|name| *name == backup.name));
        let unknown = || failed(format!("there is no such backup; see `holdfast backup list {}`", store.place));
        let mut chosen = chosen.ok_or_else(unknown)?;
        for at in (0..all.len()).rev().filter(|_| self.backup.is_none()) {
            match store.manifest(&all[at]).await.and_then(|it| it.record()) {
                Ok(record) if record.name != cluster => continue,
                Ok(_) => chosen = at,
                Err(_) => {}
            }
            break;
        }
        let manifest = store.manifest(&all[chosen]).await?;
        let mut record = manifest.record()?;
        if record.name != cluster {
            eprintln!(
                "note: backup {} is of the cluster '{}', and this is '{cluster}'",
                all[chosen].name,
                record.name.escape_debug()
            );
        }
        for later in &all[chosen + 1..] {
            match store.manifest(later).await.and_then(|later| later.record()) {
                Ok(later) if later.name != record.name => {}
                Ok(later) => {
                    let keys = later.decisions.deleted_keys.iter().cloned();
                    Arc::make_mut(&mut record.decisions.deleted_keys).extend(keys);
                }
                Err(failure) => eprintln!("note: {}; delete again the keys that only it knew", failure.message),
            }
        }
        Ok((all[chosen].name.clone(), manifest, record))
    }

    /// What other tiers have would count beside the backup, or instead of it.
    async fn check_empty(&self, loaded: &Loaded, services: &Externals) -> Outcome {
        let mut entries = std::fs::read_dir(&self.data).into_iter().flatten().flatten().map(|entry| entry.file_name());
        // A restore that has not ended leaves cold, and a start that was refused there leaves its lock.
        let harmless = [COLD_FOLDER, cold::embedded::WAS_MARKED, LOCK_FILE, "lost+found"];
        if services.cold.is_none() && entries.any(|name| !harmless.iter().any(|it| name == *it)) {
            return Err(failed(format!("{} is not empty; give another --data folder", self.data.display())));
        }
        used_service(loaded, services).await?.map_or(Ok(()), |reason| Err(failed(reason)))
    }

    /// A mistyped folder must not become a cluster that counts from zero (design I14).
    async fn check_anything_is_left(&self, loaded: &Loaded, services: &Externals) -> Outcome {
        let Some(cold) = &services.cold else { return Ok(()) };
        for partition in partitions(loaded) {
            if !cold.files(partition, "".into()).await.map_err(failed)?.is_empty() {
                return Ok(());
            }
        }
        let url = &loaded.config.tiers.cold.url;
        if used_service(loaded, services).await?.is_some() {
            eprintln!("note: {url} is empty, so only the other services' data is taken over; check [tiers.cold]");
            return Ok(());
        }
        Err(failed(format!("there is nothing to restore in {url}; check [tiers.cold], or restore a backup")))
    }

    fn open_cold(&self, loaded: &Loaded, services: &Externals) -> Result<Arc<dyn Cold>, CommandFailure> {
        if let Some(cold) = &services.cold {
            return Ok(cold.clone());
        }
        let folder = self.data.join(COLD_FOLDER);
        durable::create_dir_if_missing(&folder)
            .map_err(|error| failed(format!("cannot use {}: {error}", folder.display())))?;
        let cold = cold::embedded::open(&folder, loaded.config.cluster.partitions, &loaded.catalog, (0, 1));
        Ok(Arc::new(cold.map_err(failed)?))
    }
}

/// Names a service beside cold that has a cluster's data, and the way out.
async fn used_service(loaded: &Loaded, services: &Externals) -> Result<Option<String>, CommandFailure> {
    services.check().await.map_err(failed)?;
    if let Some(log) = &services.log
        && log.epoch().await.map_err(failed)?.is_some()
    {
        let url = loaded.config.tiers.for_log().url;
        return Ok(Some(format!("{url} has a cluster's log; name another folder for the restored cluster")));
    }
    for partition in partitions(loaded) {
        let used = async {
            Ok::<_, TierError>(match (&services.mq, &services.kv, &services.hot(), &services.cache) {
                (Some(mq), ..) if mq.read(partition, Offset::MAX, 0).await?.end > 0 => Some("[tiers.mq] topic"),
                (_, Some(kv), ..) if kv.tip(partition).await? != Tip::default() => Some("[tiers.kv.redis] prefix"),
                (.., Some(hot), _) if hot.head(partition).await?.record.is_some() => Some("database of [tiers.hot]"),
                (.., Some(cache)) if cache.head(partition).await?.record.is_some() => {
                    Some("[tiers.cache.redis] prefix")
                }
                _ => None,
            })
        };
        if let Some(what) = used.await.map_err(failed)? {
            return Ok(Some(format!("the {what} has a cluster's data; name another one for the restored cluster")));
        }
    }
    Ok(None)
}

/// Marks an empty store as being restored. What a restore that has not ended left in it is removed.
async fn prepare(cold: &dyn Cold, loaded: &Loaded, record: &ClusterRecord) -> Outcome {
    let found = record_store::read(cold).await.map_err(failed)?;
    let is_unfinished = found.is_some_and(|found| found.state == StoreState::Restoring);
    for partition in partitions(loaded) {
        let mut names = cold.files(partition, "".into()).await.map_err(failed)?;
        if !is_unfinished && !names.is_empty() {
            return Err(failed(
                "cold storage has a cluster's data; give another --data folder, or place of [tiers.cold]",
            ));
        }
        names.retain(|name| name.contains('/'));
        cold.remove_files(partition, names).await.map_err(failed)?;
    }
    record_store::write(cold, &ClusterRecord { state: StoreState::Restoring, ..record.clone() }).await.map_err(failed)
}

async fn restore(
    store: &BackupStore,
    (cold, id): (&dyn Cold, PartitionId),
    saved: &SavedPartition,
    split: Option<&Split>,
) -> Outcome {
    let damaged = |failure: CommandFailure| {
        failed(format!(
            "{}; `holdfast backup check` says which backups are whole, and --backup chooses one",
            failure.message
        ))
    };
    for file in &saved.files {
        let bytes = store.file(&file.path(id)).await.map_err(damaged)?;
        cold.put_file(id, file.name.clone(), bytes).await.map_err(failed)?;
    }
    let snapshot = Snapshot { epoch: saved.epoch, state: store.file(&saved.snapshot.path(id)).await.map_err(damaged)? };
    let Some(Split { from, to, catalog }) = split else { return put_copy((cold, id), snapshot).await };
    for partition in (id.0..*to).step_by(usize::from(*from)).map(PartitionId) {
        let made = split_service::split(cold, catalog, (id, &snapshot), KeyShare { partition, partitions: *to }).await;
        put_copy((cold, partition), made.map_err(|error| failed(format!("cannot split partition {id}: {error}")))?)
            .await?;
    }
    cold.remove_files(id, saved.files.iter().map(|file| file.name.clone()).collect()).await.map_err(failed)
}

async fn put_copy(place: (&dyn Cold, PartitionId), snapshot: Snapshot) -> Outcome {
    let mut row_files = snapshot::files_named(&snapshot).map_err(failed)?;
    row_files.retain(|name| name.ends_with(".parquet"));
    snapshot_service::copy(place, SnapshotCopy { made_ms: 0, snapshot, row_files, seed: None }).await.map_err(failed)
}

/// Says in the store that its masters are gone.
async fn release(cold: &dyn Cold, loaded: &Loaded, gap: GapChoice) -> Outcome {
    let cluster = &loaded.config.cluster;
    let found = match record_store::read(cold).await {
        Err(TierError::Damaged { .. }) => None,
        found => found.map_err(failed)?,
    };
    if let Some(reason) = found.as_ref().and_then(|found| found.refusal(cluster.partitions, &cluster.timezone)) {
        return Err(CommandFailure::new(Exit::InvalidConfig, reason));
    }
    let mut record = found.unwrap_or_else(|| {
        eprintln!(
            "note: cold storage has no readable record of the masters. The configuration's settings and definitions \
             will apply; repeat any earlier deletions of keys"
        );
        let (name, partitions, timezone) = (cluster.name.clone(), cluster.partitions, cluster.timezone.clone());
        ClusterRecord {
            id: 0,
            name,
            partitions,
            timezone,
            state: StoreState::InUse,
            decisions: MasterDecisions::default(),
        }
    });
    if gap == GapChoice::Never {
        record.decisions.push_history.marks.clear();
    }
    // Otherwise the next masters see whether mq and kv have more, and owners compare the marks.
    let missing = match record_store::copied_until(cold, cluster.partitions).await.map_err(failed)? {
        Some(at_ms) if gap == GapChoice::Always => {
            restore_gap::note_restore(&mut record.decisions, RestorePoint { at_ms, is_gap: true }, cluster.version)
        }
        Some(at_ms) => format!("rows pushed since {} may be missing, unless mq or kv has them\n", to_rfc3339(at_ms)),
        None => String::new(),
    };
    record_store::write(cold, &ClusterRecord { state: StoreState::Released, ..record }).await.map_err(failed)?;
    output::print(missing)
}
