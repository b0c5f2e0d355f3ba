//! Gives a backup its parts, from the masters, the partitions' owners and cold storage.
//!
//! Invariant: a partition's part is one whole snapshot with all files that it names. Every call ends within a limit.

use std::sync::Arc;
use std::time::Duration;

use actix_web::web::Data;
use futures::future::{BoxFuture, FutureExt};
use holdfast_admin::control::backup_http::{
    BackupError, BackupFile, BackupSource, FileForBackup, PartitionBackup, checksum,
};
use holdfast_config::Config;
use holdfast_member::member_service::Member;
use holdfast_model::cluster_record::{ClusterRecord, StoreState};
use holdfast_model::id::PartitionId;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_net::peers::TaskRouter;
use holdfast_rpc::copy_service;
use holdfast_rpc::message::CopyState;
use holdfast_rpc::push_service::LocalPartition;
use holdfast_runtime::clock::{Clock, instant};
use holdfast_slave::partition::snapshot;
use holdfast_slave::serve::snapshot_service;
use holdfast_tiers::cache::sharded_cache::ShardedCache;
use holdfast_tiers::cold::Cold;
use holdfast_tiers::cold::parquet_objects::archive_path;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::recovery::without_readable_sources;
use super::roles::Roles;
use super::tiers::Tiers;

const MASTER_TIMEOUT: Duration = Duration::from_secs(8);
/// So long one request waits for an owner's copy. Callers ask again.
const COPY_WAIT: Duration = Duration::from_secs(5);
/// Between two requests to an owner; it doubles up to a second, since each may cost a snapshot while cold is unavailable.
const FIRST_POLL: Duration = Duration::from_millis(10);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Snapshots and files that are read at a time.
const READS: usize = 8;
/// For the checksums of about 100,000 files.
const CHECKSUM_MEMORY: usize = 16 << 20;
const CHECKSUM_BYTES: usize = 160;

struct NodeBackups {
    config: Config,
    /// Without the circuit breaker: a node whose roles do not use cold would never close it again.
    cold: Arc<dyn Cold>,
    owners: LocalPartition<CopyState>,
    router: TaskRouter,
    member: Arc<Member>,
    clock: Clock,
    reads: Semaphore,
    /// By path. Files never change, so a later backup need not read them again.
    checksums: ShardedCache<String, u128>,
}

pub fn source(
    config: &Config,
    (tiers, roles): (&Tiers, &Roles),
    router: TaskRouter,
    member: Arc<Member>,
    clock: &Clock,
) -> Data<dyn BackupSource> {
    let source: Arc<dyn BackupSource> = Arc::new(NodeBackups {
        config: config.clone(),
        cold: tiers.local().cold,
        owners: roles.copies.clone(),
        router,
        member,
        clock: clock.clone(),
        reads: Semaphore::new(READS),
        checksums: ShardedCache::new(CHECKSUM_MEMORY),
    });
    Data::from(source)
}

fn unavailable(partition: PartitionId, reason: impl std::fmt::Display) -> BackupError {
    BackupError::Unavailable(format!("partition {partition}: {reason}"))
}

impl NodeBackups {
    fn check(&self, partition: PartitionId) -> Result<(), BackupError> {
        match self.config.cluster.partitions {
            all if partition.0 < all => Ok(()),
            all => Err(BackupError::NotFound(format!("there are {all} partitions, from 0"))),
        }
    }

    /// Gives the `as_of` of the copy.
    async fn wait_for_copy(&self, copy: CopyState) -> Result<i64, BackupError> {
        let (begun, mut pause) = (instant(), FIRST_POLL);
        loop {
            match copy_service::ask(&self.router, &self.owners, copy).await {
                Ok(as_of_ms) => return Ok(as_of_ms),
                Err(reason) if begun.elapsed() >= COPY_WAIT => return Err(unavailable(copy.partition, reason)),
                Err(_) => sleep(pause).await,
            }
            pause = (pause * 2).min(Duration::from_secs(1));
        }
    }

    /// Reads from cold storage, and works on what was read away from the caller's thread.
    async fn read<T: Send + 'static, U: Send + 'static, E: std::fmt::Display>(
        &self,
        partition: PartitionId,
        read: impl Future<Output = Result<T, E>>,
        work: impl FnOnce(T) -> Result<U, BackupError> + Send + 'static,
    ) -> Result<U, BackupError> {
        let done = async {
            // The semaphore is never closed.
            let _permit = self.reads.acquire().await.ok();
            let found = read.await.map_err(|error| unavailable(partition, error))?;
            spawn_blocking(move || work(found)).await.map_err(|error| unavailable(partition, error))?
        };
        timeout(READ_TIMEOUT, done).await.map_err(|_| unavailable(partition, "cold storage does not answer"))?
    }
}

impl BackupSource for NodeBackups {
    fn begin(&self) -> BoxFuture<'_, Result<(ClusterRecord, i64), BackupError>> {
        async move {
            if !self.config.tiers.has_cold() {
                return Err(BackupError::Refused(
                    "this cluster keeps no rows; give it a `kind` in [tiers.cold]".into(),
                ));
            }
            let decisions = match self.member.ask(&MasterRequest::Decisions, MASTER_TIMEOUT).await {
                MasterReply::Decisions { decisions, awaits_tiers: false } if decisions.definitions.is_some() => {
                    decisions
                }
                _ => return Err(BackupError::Unavailable("no active master of this release has answered".into())),
            };
            let (cluster, decisions) = (&self.config.cluster, without_readable_sources(*decisions, &self.config));
            let (name, partitions, timezone) = (cluster.name.clone(), cluster.partitions, cluster.timezone.clone());
            let record = ClusterRecord { id: 0, name, partitions, timezone, state: StoreState::Released, decisions };
            // By a clock that is behind, old copies would do.
            match self.member.ask(&MasterRequest::State { history_after_ms: i64::MAX }, MASTER_TIMEOUT).await {
                MasterReply::State(state) => Ok((record, state.at_ms.max(self.clock.now_ms()))),
                _ => Err(BackupError::Unavailable("no active master has answered".into())),
            }
        }
        .boxed()
    }

    fn partition(&self, partition: PartitionId, after_ms: i64) -> BoxFuture<'_, Result<PartitionBackup, BackupError>> {
        async move {
            self.check(partition)?;
            let as_of_ms = self.wait_for_copy(CopyState { partition, after_ms }).await?;
            // That copy, or a later one.
            let read = snapshot_service::newer((&*self.cold, partition), None);
            self.read(partition, read, move |found| {
                let found =
                    found.ok_or_else(|| unavailable(partition, "the copy of its state is gone from cold storage"))?;
                let names = snapshot::files_named(&found).map_err(|error| unavailable(partition, error))?;
                let mut seals = snapshot::file_seals(&found).map_err(|error| unavailable(partition, error))?;
                let named = |name: Arc<str>| BackupFile { seals: seals.remove(&name).unwrap_or_default(), name };
                let files = names.into_iter().map(named).collect();
                Ok(PartitionBackup { as_of_ms, epoch: found.epoch, snapshot: found.state, files })
            })
            .await
        }
        .boxed()
    }

    fn file(&self, partition: PartitionId, name: Arc<str>, known: Vec<u128>) -> BoxFuture<'_, FileForBackup> {
        async move {
            self.check(partition)?;
            let path =
                archive_path(partition, &name).map_err(|_| BackupError::NotFound("no file has such a name".into()))?;
            if let Some(checksum) = self.checksums.get(&path).filter(|checksum| known.contains(checksum)) {
                return Ok((checksum, None));
            }
            let missing = BackupError::NotFound(format!("cold storage has no file {path}"));
            let with_checksum = |bytes: Option<bytes::Bytes>| bytes.map(|it| (checksum(&it), it)).ok_or(missing);
            let (checksum, bytes) = self.read(partition, self.cold.file(partition, name), with_checksum).await?;
            self.checksums.insert(path, checksum, CHECKSUM_BYTES);
            Ok((checksum, Some(bytes).filter(|_| !known.contains(&checksum))))
        }
        .boxed()
    }
}
