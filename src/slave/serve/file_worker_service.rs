//! Runs the file tasks of all partitions of a process in turns, through its spool, and moves spooled files to the cold tier.
//!
//! Invariant: no merge begins while files of its partition wait on the disk. It would only add to them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use holdfast_model::task::Role;
use holdfast_net::peers::DirectoryWatch;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::OffThread;
use holdfast_tiers::cold::parquet_objects::unavailable;
use holdfast_tiers::cold::{Cold, PartitionFiles};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tracing::{debug, info};

use super::file_task_service;
use super::merge_turns_service::MergeTurns;
use crate::files::access_service::FileAccess;
use crate::files::spool_service::Spool;
use crate::partition::file_tasks::{FileResult, FileTask, Urgency};

/// A write waits several times for its turn on the partition's thread. If that is busy, one write for each thread would not keep up with the rows.
const WRITES_PER_READ: u32 = 8;
/// The pause while no file waits, or cold takes none.
const MOVE_PAUSE: Duration = Duration::from_millis(250);

/// Where a slave's files go.
#[derive(Clone)]
pub struct FilePlaces {
    pub cold: Arc<dyn Cold>,
    pub spool: Arc<Spool>,
    /// The configuration needs a cold tier. Otherwise there is one only if the cluster has a node with the role store.
    pub is_cold_configured: bool,
}

#[derive(Clone)]
pub struct FileWorker {
    places: FilePlaces,
    directories: DirectoryWatch,
    permits: Arc<Semaphore>,
    long_turn: Arc<Semaphore>,
    merges: MergeTurns,
}

impl FileWorker {
    /// `at_once`: tasks that may have a file in memory at a time.
    pub fn start(places: FilePlaces, directories: DirectoryWatch, at_once: usize) -> Self {
        actix_rt::spawn(move_files(Arc::downgrade(&places.spool), places.cold.clone()));
        Self {
            places,
            directories,
            permits: Arc::new(Semaphore::new(at_once * WRITES_PER_READ as usize)),
            long_turn: Arc::new(Semaphore::new(1)),
            merges: MergeTurns::default(),
        }
    }

    /// A node that is lost still counts, until an operator removes it.
    pub fn has_cold(&self) -> bool {
        let has_store = || self.directories.borrow().nodes.iter().any(|(node, _)| node.roles.contains(&Role::Store));
        self.places.is_cold_configured || has_store()
    }

    /// Do files of this partition wait on the disk?
    pub fn are_waiting(&self, partition: PartitionId) -> bool {
        self.places.spool.has_files_of(partition)
    }

    /// This process computes the partition no more.
    pub fn release(&self, partition: PartitionId) {
        let spool = self.places.spool.clone();
        actix_rt::spawn(async move { spool.release(partition).await });
    }

    /// The permit is to be kept until the result is used.
    pub fn run(
        &self,
        partition: PartitionId,
        catalog: &Arc<Catalog>,
        task: FileTask,
    ) -> impl Future<Output = (FileResult, Option<OwnedSemaphorePermit>)> + use<> {
        let (worker, catalog) = (self.clone(), catalog.clone());
        async move {
            // The semaphore is never closed.
            let (_turn, permit) = match task.urgency() {
                Urgency::AtOnce => (None, None),
                Urgency::Write => (None, worker.permits.clone().acquire_owned().await.ok()),
                Urgency::Soon => (None, worker.permits.clone().acquire_many_owned(WRITES_PER_READ).await.ok()),
                Urgency::Long => (None, worker.long_turn.clone().acquire_owned().await.ok()),
                Urgency::Merge => (worker.merges.turn().await, None),
            };
            if task.urgency() == Urgency::Merge && worker.are_waiting(partition) {
                return (task.failed(unavailable("files wait for it on the slave's disk")), None);
            }
            let FilePlaces { cold, spool, .. } = &worker.places;
            let spooled = spool.before(&**cold);
            let store: &dyn PartitionFiles = if worker.has_cold() { &spooled } else { &**cold };
            let access = FileAccess { store, partition, catalog: &catalog, compute: &OffThread };
            let checked = if let FileTask::Check { file, .. } = &task { Some(file.name()) } else { None };
            if let Some(name) = checked {
                spool.distrust(partition, name).await;
            }
            let result = file_task_service::run(&access, task).await;
            // The damage may be in the cached copy alone, or have come from the store and be repaired there.
            for error in result.errors() {
                if let FileError::Unreadable { name, .. } = error {
                    spool.distrust(partition, name).await;
                }
            }
            (result, permit)
        }
    }
}

/// For as long as the spool is in use.
async fn move_files(spool: Weak<Spool>, cold: Arc<dyn Cold>) {
    while let Some(spool) = spool.upgrade() {
        match spool.move_some(&*cold).await {
            Ok(0) => {}
            Ok(_) if spool.waiting_bytes() > 0 => continue,
            Ok(_) => info!("cold has all files that waited on this disk"),
            Err(error) => debug!(%error, bytes = spool.waiting_bytes(), "files are still waiting for cold"),
        }
        sleep(MOVE_PAUSE).await;
    }
}
