//! The partitions that this process computes: what their supervisor needs to know of them.
//!
//! Invariant: a partition has at most one actor here, and every message finds the one that is alive.

use std::sync::{Arc, Mutex};

use actix::{Addr, MailboxError};
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_net::peers::DirectoryWatch;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::posted_report::PostedReport;
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_runtime::supervisor_service::{LocalTasks, PartitionTask, Supervision, Supervisor};
use holdfast_tiers::Sink;
use holdfast_tiers::kv::Kv;
use tokio::sync::Semaphore;

use super::file_worker_service::{FilePlaces, FileWorker};
use super::first_rows_service::FirstRowsClient;
use super::idle_partitions_service::IdlePartitions;
use super::linux_thread::SharedThread;
use super::partition_actor::{ObservePartition, PartitionActor, PartitionParts, StopPartition};
use super::result_memory::ResultMemory;
use super::snapshot_service::SnapshotCopies;
use super::standby_service::WarmStandbys;
use crate::history_load::HistoryLoad;
use crate::partition::events::PartitionReport;
use crate::settings::Settings;

/// For each thread. While one partition counts, the others wait for their files.
const LOAD_TURNS: usize = 3;
/// For each thread. They mostly wait for files.
const REWRITE_TURNS: usize = 4;

/// What all partitions of a process work with.
#[derive(Clone)]
pub struct SlaveParts {
    pub kv: Arc<dyn Kv>,
    pub hot: Arc<dyn Sink>,
    pub cache: Arc<dyn Sink>,
    pub files: FilePlaces,
    /// Of the cluster.
    pub partitions: u16,
    pub catalog: PresentCatalog,
    pub settings: Settings,
    pub clock: Clock,
    pub metrics: Metrics,
    pub directories: DirectoryWatch,
    pub standbys: Arc<WarmStandbys>,
    pub idle: Arc<IdlePartitions>,
    pub first_rows: Arc<FirstRowsClient>,
}

pub type LocalPartitions = LocalTasks<PartitionActor>;

/// The task of computing a partition's metrics.
pub struct ComputeTask {
    parts: SlaveParts,
    threads: Vec<Arc<SharedThread>>,
    /// Permits to read chunks, so that reads of all partitions together take bounded memory.
    reads: Arc<Semaphore>,
    files: FileWorker,
    memory: Arc<Mutex<ResultMemory>>,
    load: Arc<Mutex<HistoryLoad>>,
    load_turns: Arc<Semaphore>,
    rewrite_turns: Arc<Semaphore>,
    copies: SnapshotCopies,
}

impl ComputeTask {
    pub fn supervise(parts: SlaveParts, partitions: LocalPartitions) -> Arc<Supervisor<Self>> {
        let Settings { threads, retry, kv_read_memory, kv_read_bytes, .. } = &parts.settings;
        let threads = (*threads).max(1);
        let permits = (kv_read_memory.0 / kv_read_bytes.0.max(1)).clamp(1, Semaphore::MAX_PERMITS as u64);
        let supervision = Supervision { threads, restart: *retry, metrics: parts.metrics.clone() };
        let results_memory = match parts.settings.results_memory.bytes() {
            0 => usize::MAX,
            bytes => bytes,
        };
        let task = Self {
            threads: (0..threads).map(|_| Arc::default()).collect(),
            reads: Arc::new(Semaphore::new(permits as usize)),
            files: FileWorker::start(parts.files.clone(), parts.directories.clone(), threads.into()),
            memory: Arc::new(Mutex::new(ResultMemory::new(results_memory))),
            load: Arc::default(),
            load_turns: Arc::new(Semaphore::new(usize::from(threads) * LOAD_TURNS)),
            rewrite_turns: Arc::new(Semaphore::new(usize::from(threads) * REWRITE_TURNS)),
            copies: SnapshotCopies::new(parts.files.cold.clone()),
            parts,
        };
        Supervisor::start(task, supervision, partitions)
    }
}

impl PartitionTask for ComputeTask {
    type Actor = PartitionActor;
    type Report = PartitionReport;

    const NAME: &'static str = "partition";

    fn actor(&self, partition: PartitionId, epoch: Epoch, thread: usize) -> PartitionActor {
        let SlaveParts { kv, hot, cache, files, partitions, catalog, settings, clock, metrics, directories, .. } =
            self.parts.clone();
        let parts = PartitionParts {
            partition,
            partitions,
            epoch,
            kv,
            hot,
            cache,
            cold: files.cold,
            catalog: catalog.now(),
            settings,
            clock,
            metrics,
            directories,
            thread: self.threads[thread].clone(),
            reads: self.reads.clone(),
            files: self.files.clone(),
            memory: self.memory.clone(),
            load: self.load.clone(),
            load_turns: self.load_turns.clone(),
            rewrite_turns: self.rewrite_turns.clone(),
            copies: self.copies.clone(),
            first_rows: self.parts.first_rows.clone(),
            rest: self.parts.idle.register(partition),
        };
        PartitionActor::new(parts, self.parts.standbys.take_over(partition))
    }

    fn stop(partition: Addr<PartitionActor>, _is_replaced: bool) -> BoxFuture<'static, Result<(), MailboxError>> {
        partition.send(StopPartition).boxed()
    }

    fn observe(partition: Addr<PartitionActor>) -> BoxFuture<'static, Result<PartitionReport, MailboxError>> {
        partition.send(ObservePartition).boxed()
    }

    fn posted(partition: &PartitionActor) -> PostedReport<PartitionReport> {
        partition.posted.clone()
    }

    fn ended(&self) -> BoxFuture<'_, ()> {
        self.copies.finish().boxed()
    }

    fn set_thread_load(&self, thread: usize, partitions: usize) {
        self.threads[thread].set_partitions(partitions as u32);
    }
}
