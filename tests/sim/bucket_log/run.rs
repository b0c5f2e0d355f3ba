//! One run: a minute of calls and faults, and then a calm end in which a last store must have everything.
//!
//! Invariant: all tasks share one thread, whose clock moves only while all of them wait.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use holdfast::model::batch::{Batch, BatchTime};
use holdfast::model::id::{Epoch, PartitionId, SourceId};
use holdfast::model::position::{Position, Span};
use holdfast::tiers::TierError;
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::s3::{LogBucket, LogOptions, S3Mq};
use tempfile::TempDir;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use super::LogBug;
use super::bucket::{BucketConnection, SimulatedBucket};
use super::ledger::{Ledger, LogTally, PARTITIONS};
use crate::random::Random;
use crate::shop;

const STEPS: usize = 400;
const OPTIONS: LogOptions = LogOptions {
    interval: Duration::from_millis(250),
    timeout: Duration::from_secs(3),
    trim_interval: Duration::from_secs(2),
    memory_bytes: 1 << 20,
};
/// Longer than any pause, and than any request.
const CALM: Duration = Duration::from_secs(40);

struct Store {
    epoch: Epoch,
    mq: Rc<S3Mq>,
    connection: Arc<BucketConnection>,
    running: JoinHandle<()>,
}

#[derive(Clone)]
struct LogWorld {
    bucket: SimulatedBucket,
    bug: Option<LogBug>,
    ledger: Rc<RefCell<Ledger>>,
    /// In the order in which they began to serve.
    stores: Rc<RefCell<Vec<Rc<Store>>>>,
    disks: Rc<TempDir>,
}

pub fn run(seed: u64, bug: Option<LogBug>) -> Result<LogTally, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let world = LogWorld {
        bucket: SimulatedBucket::new(seed, bug),
        bug,
        ledger: Rc::default(),
        stores: Rc::default(),
        disks: Rc::new(TempDir::new().unwrap()),
    };
    let ended = LocalSet::new().block_on(&runtime, async {
        let first = LogBucket::new(world.bucket.connect(), PARTITIONS);
        first.create(&[0; PARTITIONS as usize]).await.unwrap();
        let last_epoch = world.calls_and_faults(&mut Random::new(!seed)).await;
        timeout(CALM * 10, world.calm_end(last_epoch + 1)).await
    });
    let Ledger { tally, violation, .. } = world.ledger.take();
    violation.map_or(Ok(()), Err)?;
    ended.map_err(|_| "I4: a call does not end")?.map_err(|error| format!("I4: without faults, {error}"))?;
    Ok(tally)
}

fn partitions() -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(PartitionId)
}

fn batch(number: u128) -> Batch {
    let span = Span::new(Position(number - 1), Position(number));
    shop::positioned_batch(SourceId::push("orders", 1), span, &[], BatchTime::watermark(0))
}

impl LogWorld {
    /// Gives the last epoch.
    async fn calls_and_faults(&self, random: &mut Random) -> Epoch {
        let mut epoch = 0;
        for _ in 0..STEPS {
            sleep(Duration::from_millis(random.between(0, 300) as u64)).await;
            if random.percent(3) {
                self.bucket.state().failing_percent = *random.pick(&[0, 0, 0, 2, 10, 30, 100]);
            }
            let store = self.some_store(random);
            if store.is_none() || random.percent(3) {
                epoch += 1;
                let world = self.clone();
                spawn_local(async move { world.take_over(epoch).await });
            }
            let Some(store) = store else { continue };
            let (world, partition) = (self.clone(), PartitionId(random.below(PARTITIONS.into()) as u16));
            let end = self.ledger.borrow().end(partition);
            let offset = end - random.below(end.min(12) as usize + 1) as u64;
            match random.below(100) {
                0 => store.running.abort(),
                1..4 => store.connection.pause(Duration::from_millis(random.between(100, 20_000) as u64)),
                4..25 => self.trim(&store, partition, offset).await,
                25..40 => drop(spawn_local(async move { world.read(&store, partition, offset).await })),
                40..55 => drop(spawn_local(async move { world.confirm(&store).await })),
                _ => drop(spawn_local(async move { world.publish(&store, partition).await })),
            }
        }
        epoch
    }

    /// Mostly the last one. Others have callers that have not heard of it.
    fn some_store(&self, random: &mut Random) -> Option<Rc<Store>> {
        let stores = self.stores.borrow();
        let back = if random.percent(85) { 0 } else { random.below(stores.len().min(4)) };
        stores.iter().nth_back(back).cloned()
    }

    async fn take_over(&self, epoch: Epoch) -> Result<Rc<Store>, TierError> {
        let (connection, disk) = (self.bucket.connect(), self.disks.path().join(epoch.to_string()));
        let log = LogBucket::new(connection.clone(), PARTITIONS);
        let mq = Rc::new(S3Mq::take_over(log, epoch, disk, OPTIONS).await?);
        let (running_mq, ledger) = (mq.clone(), self.ledger.clone());
        let running = spawn_local(async move {
            let end = running_mq.run().await;
            let is_fenced = matches!(end, TierError::Fenced { .. });
            ledger.borrow_mut().require(is_fenced, || format!("I4: store {epoch} ends: {end}"));
        });
        let store = Rc::new(Store { epoch, mq, connection, running });
        self.ledger.borrow_mut().took_over(epoch);
        self.stores.borrow_mut().push(store.clone());
        Ok(store)
    }

    async fn publish(&self, store: &Store, partition: PartitionId) -> Result<(), TierError> {
        let call = self.ledger.borrow_mut().begin_call(store.epoch);
        let outcome = store.mq.publish(partition, batch(call.number)).await;
        self.ledger.borrow_mut().tally.refused += usize::from(outcome.is_err());
        self.ledger.borrow_mut().acknowledged(call, partition, outcome?);
        Ok(())
    }

    async fn confirm(&self, store: &Store) -> Result<(), TierError> {
        let call = self.ledger.borrow_mut().begin_call(store.epoch);
        store.mq.confirm().await?;
        self.ledger.borrow_mut().confirmed(call);
        Ok(())
    }

    async fn trim(&self, store: &Store, partition: PartitionId, before: u64) {
        self.ledger.borrow_mut().allow_trim(partition, before);
        let beyond = u64::from(self.bug == Some(LogBug::TrimmedTooFar));
        store.mq.trim(partition, before + beyond).await.expect("it only takes note");
    }

    /// Gives the offset behind what was read.
    async fn read(&self, store: &Store, partition: PartitionId, from: u64) -> Result<u64, TierError> {
        let found = store.mq.read(partition, from, usize::MAX).await?;
        self.ledger.borrow_mut().read(partition, from, &found);
        Ok(found.batches.last().map_or(found.end, |(offset, _)| offset + 1))
    }

    async fn calm_end(&self, epoch: Epoch) -> Result<(), TierError> {
        self.bucket.state().failing_percent = 0;
        sleep(CALM).await;
        let store = self.take_over(epoch).await?;
        for partition in partitions() {
            let known = self.ledger.borrow().end(partition);
            let end = self.read(&store, partition, 0).await?;
            self.ledger.borrow_mut().require(end >= known, || format!("I2: the log ends at {end}, before {known}"));
            self.publish(&store, partition).await?;
            self.trim(&store, partition, end + 1).await;
        }
        self.confirm(&store).await?;
        sleep(CALM).await;
        // Each store that was tried may have left a fence. The newest object says what is trimmed.
        let (left, most) = (self.bucket.state().objects.len(), epoch as usize + 2);
        self.ledger.borrow_mut().require(left <= most, || format!("I6: {left} objects are left of {epoch} stores"));
        Ok(())
    }
}
