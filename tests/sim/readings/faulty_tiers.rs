//! mq and the masters as one owner of a source sees them.
//!
//! Invariant: a call that fails may have had its effect.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast::capture::checkpoint::memory::MemoryCheckpoints;
use holdfast::capture::checkpoint::{Checkpoint, CheckpointStore};
use holdfast::model::batch::Batch;
use holdfast::model::id::{Epoch, PartitionId};
use holdfast::tiers::mq::memory::MemoryMq;
use holdfast::tiers::mq::{Mq, MqRead, Offset};
use holdfast::tiers::{TierError, TierFuture};
use tokio::time::sleep;

use crate::random::Random;

pub struct FaultyTiers {
    pub mq: Arc<MemoryMq>,
    pub checkpoints: Arc<MemoryCheckpoints>,
    pub random: Mutex<Random>,
    pub failures_permille: Arc<Mutex<u64>>,
    /// The masters do not answer this owner, so it does not learn that it was replaced.
    pub is_cut_off: AtomicBool,
    /// A planted bug: they pretend to save its checkpoints.
    pub pretends_to_save: bool,
}

fn unavailable() -> TierError {
    TierError::Unavailable { tier: "mq", reason: "no answer".into() }
}

impl FaultyTiers {
    fn fails(&self) -> bool {
        self.random.lock().unwrap().permille(*self.failures_permille.lock().unwrap())
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(*self.random.lock().unwrap().pick(&[1, 1, 2, 20]))
    }
}

impl Mq for FaultyTiers {
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        let published = (!self.fails()).then(|| self.mq.publish(partition, batch));
        let (published, delay) = (published.filter(|_| !self.fails()), self.delay());
        Box::pin(async move {
            sleep(delay).await;
            published.ok_or_else(unavailable)?.await
        })
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        Box::pin(async move {
            sleep(self.delay()).await;
            self.mq.read(partition, from, max_bytes).await
        })
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        self.mq.wait_for_offset(partition, from)
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.mq.trim(partition, before)
    }
}

impl CheckpointStore for FaultyTiers {
    fn load<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, Option<Checkpoint>> {
        self.checkpoints.load(source, epoch)
    }

    fn confirm<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, ()> {
        self.checkpoints.confirm(source, epoch)
    }

    fn save<'a>(&'a self, source: &'a str, epoch: Epoch, checkpoint: Checkpoint) -> TierFuture<'a, ()> {
        Box::pin(async move {
            sleep(self.delay()).await;
            if self.is_cut_off.load(Ordering::Relaxed) {
                return if self.pretends_to_save { Ok(()) } else { Err(unavailable()) };
            }
            self.checkpoints.save(source, epoch, checkpoint).await?;
            if self.fails() { Err(unavailable()) } else { Ok(()) }
        })
    }
}
