//! Keeps the partitions warm whose standby this process is: once a second, each one follows its owner's snapshot and kv's chunks.
//!
//! Invariant: standbys only read, one at a time, and keep `[slave] standby_memory` at most. Whatever fails here means a cold start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures::FutureExt;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::task::Task;
use holdfast_net::envelope::PlainMessage;
use holdfast_net::link::Handler;
use holdfast_net::peers::TaskRouter;
use holdfast_net::rpc::{self, Rpc};
use holdfast_net::service;
use holdfast_runtime::clock;
use holdfast_runtime::locks::lock;
use holdfast_tiers::archive::file_service::{Compute, OffThread};
use holdfast_tiers::kv::ChunkRead;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::partition_actor::{ObservePartition, new_partition};
use super::partitions_service::{LocalPartitions, SlaveParts};
use crate::files::access_service::FileAccess;
use crate::key_index::lookup_service;
use crate::partition::Partition;
use crate::partition::standby::WarmStandby;

const PAUSE: Duration = Duration::from_secs(1);
/// So long standbys leave the processors to a new owner.
const TAKEOVER: Duration = Duration::from_millis(400);
const CALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Lookups of keys for one partition in one round.
const LOOKUPS: usize = 8;

struct LastSnapshotRpc;

impl Rpc for LastSnapshotRpc {
    const SERVICE: u16 = service::LAST_SNAPSHOT;
    type Request = AskLastSnapshot;
    type Reply = LastSnapshot;
}

#[derive(Serialize, Deserialize)]
struct AskLastSnapshot(PartitionId);

/// The owner, and when it saved. That spares reading a snapshot that has not changed. `None`: the partition does not run there.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct LastSnapshot(Option<(Epoch, Option<i64>)>);

impl PlainMessage for AskLastSnapshot {}

impl PlainMessage for LastSnapshot {}

/// Answers the standbys of this process's partitions.
pub fn handler(local: LocalPartitions) -> Arc<dyn Handler> {
    rpc::serve::<LastSnapshotRpc>(move |AskLastSnapshot(partition)| {
        let owner = local.find(partition);
        let report = async move { owner?.send(ObservePartition).await.ok() };
        report.map(|report| LastSnapshot(report.map(|it| (it.epoch, it.last_snapshot_ms)))).boxed()
    })
}

/// The standbys of this process.
#[derive(Default)]
pub struct WarmStandbys {
    /// Each with its memory.
    warm: Mutex<BTreeMap<PartitionId, (WarmStandby, usize)>>,
    last_takeover: Mutex<Option<Instant>>,
}

impl WarmStandbys {
    /// For a new owner.
    pub fn take_over(&self, partition: PartitionId) -> Option<WarmStandby> {
        *lock(&self.last_takeover) = Some(clock::instant());
        self.take(partition)
    }

    /// The loss of a slave brings new owners and new standbys at once. Only the owners are waited for.
    async fn yield_to_takeover(&self) {
        let left = lock(&self.last_takeover).and_then(|at| TAKEOVER.checked_sub(at.elapsed()));
        if let Some(left) = left {
            sleep(left).await;
        }
    }

    fn take(&self, partition: PartitionId) -> Option<WarmStandby> {
        lock(&self.warm).remove(&partition).map(|(standby, _)| standby)
    }

    fn put(&self, partition: PartitionId, standby: WarmStandby, most_bytes: usize) {
        let (bytes, mut all) = (standby.bytes(), lock(&self.warm));
        if all.values().map(|(_, bytes)| bytes).sum::<usize>() + bytes <= most_bytes {
            all.insert(partition, (standby, bytes));
        }
    }

    fn with<T>(&self, partition: PartitionId, work: impl FnOnce(&mut WarmStandby) -> T) -> Option<T> {
        lock(&self.warm).get_mut(&partition).map(|(standby, _)| work(standby))
    }
}

/// For as long as `slave` lives.
pub async fn keep_warm<T>(parts: SlaveParts, router: TaskRouter, slave: Weak<T>) {
    let mut loaded: BTreeMap<PartitionId, LastSnapshot> = BTreeMap::new();
    while parts.settings.standby_memory.0 > 0 && slave.strong_count() > 0 {
        parts.standbys.yield_to_takeover().await;
        let directory = parts.directories.borrow().clone();
        let own = directory.tasks.iter().filter(|(_, assignment)| assignment.standby.as_ref() == Some(&router.me));
        let own = own.filter_map(|(task, _)| if let Task::Compute(partition) = task { Some(*partition) } else { None });
        let own: Vec<PartitionId> = own.collect();
        // A round later than its role ends: the new owner may be about to take it.
        lock(&parts.standbys.warm).retain(|partition, _| loaded.contains_key(partition));
        loaded.retain(|partition, _| own.contains(partition));
        for partition in own {
            let new = new_partition((partition, parts.partitions), 0, parts.catalog.now(), &parts.settings, &directory);
            if parts.standbys.with(partition, |standby| standby.suits(&new)) == Some(false) {
                parts.standbys.take(partition);
            }
            if let Some(last) = last_snapshot(&router, partition).await.filter(|it| loaded.get(&partition) != Some(it))
                && load(&parts, partition, new).await
            {
                loaded.insert(partition, last);
            }
            follow(&parts, partition).await;
        }
        parts.metrics.warm_standbys.set(lock(&parts.standbys.warm).len() as i64);
        sleep(PAUSE).await;
    }
}

async fn last_snapshot(router: &TaskRouter, partition: PartitionId) -> Option<LastSnapshot> {
    let (task, local) = (Task::Compute(partition), async { LastSnapshot(None) });
    let last = router.call_owner::<LastSnapshotRpc>(&task, || AskLastSnapshot(partition), local, CALL_TIMEOUT).await;
    last.ok().filter(|last| last.0.is_some())
}

/// False: kv did not answer.
async fn load(parts: &SlaveParts, partition: PartitionId, new: Partition) -> bool {
    let earlier = parts.standbys.take(partition);
    let Ok(snapshot) = parts.kv.snapshot(partition).await else { return false };
    let now_ms = parts.clock.now_ms();
    let decode = move || {
        drop(earlier);
        WarmStandby::new(now_ms, new, snapshot.as_ref())
    };
    if let Some(standby) = OffThread.run(decode).await {
        parts.standbys.put(partition, standby, parts.settings.standby_memory.bytes());
    }
    true
}

/// Counts one read of chunks. While it waits for a tier, a new owner may take the standby.
async fn follow(parts: &SlaveParts, partition: PartitionId) -> Option<()> {
    let SlaveParts { standbys, settings, .. } = parts;
    let after = standbys.with(partition, |standby| standby.position())??;
    let chunks = match parts.kv.chunks(partition, after, settings.kv_read_bytes.bytes()).await.ok()? {
        ChunkRead::Next(chunks) if chunks.is_empty() => return None,
        ChunkRead::Next(chunks) => Arc::new(chunks),
        ChunkRead::Broken => return standbys.take(partition).map(drop),
    };
    for _ in 0..LOOKUPS {
        let (mut standby, chunks, now_ms) = (standbys.take(partition)?, chunks.clone(), parts.clock.now_ms());
        let (wanted, standby) = OffThread.run(move || (standby.follow(now_ms, &chunks), standby)).await;
        standbys.put(partition, standby, settings.standby_memory.bytes());
        let (wanted, catalog) = (wanted?, parts.catalog.now());
        let access = FileAccess { store: &*parts.files.cold, partition, catalog: &catalog, compute: &OffThread };
        let found = lookup_service::find(&access, &wanted).await;
        if !standbys.with(partition, |standby| standby.on_rows_found(now_ms, wanted, &found))? {
            break;
        }
    }
    Some(())
}
