//! The log in a bucket: stores follow each other, while requests fail before or after they take effect.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use holdfast::model::batch::Batch;
use holdfast::model::id::PartitionId;
use holdfast::tiers::cold::file_store::{FileStore, ListedFile};
use holdfast::tiers::mq::Mq;
use holdfast::tiers::mq::s3::{LogBucket, LogOptions, S3Mq, SLOW_REQUEST};
use holdfast::tiers::{TierError, TierFuture};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::remote_nodes::runtime;
use crate::services::eventually;
use crate::{P0, P1, PARTITIONS, batch, wait};

const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Objects {
    files: BTreeMap<String, Bytes>,
    is_away: bool,
    loses_next_reply: bool,
    /// For each of the next writes: how long it takes.
    delays: Vec<Duration>,
    reads: usize,
}

#[derive(Default, Clone)]
struct Bucket(Arc<Mutex<Objects>>);

impl Bucket {
    fn with_log() -> Self {
        let bucket = Self::default();
        wait(bucket.log().create(&[0; PARTITIONS as usize])).unwrap();
        bucket
    }

    fn log(&self) -> LogBucket {
        LogBucket::new(Arc::new(self.clone()), PARTITIONS)
    }

    fn with<T>(&self, change: impl FnOnce(&mut Objects) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    fn request<T: Send + 'static>(&self, work: impl FnOnce(&mut Objects) -> T) -> TierFuture<'static, T> {
        let reply =
            self.with(|it| (!it.is_away).then(|| work(it)).filter(|_| !std::mem::take(&mut it.loses_next_reply)));
        std::future::ready(reply.ok_or(TierError::Unavailable { tier: "cold", reason: "no reply".into() })).boxed()
    }

    fn store(&self, epoch: u64) -> Result<Store, TierError> {
        let (folder, interval) = (tempfile::tempdir().unwrap(), Duration::from_millis(1));
        let options = LogOptions { interval, timeout: PATIENCE, trim_interval: interval * 10, memory_bytes: 1 << 20 };
        let mq = Arc::new(wait(S3Mq::take_over(self.log(), epoch, folder.path().into(), options))?);
        Ok(Store { mq: mq.clone(), run: runtime().spawn(async move { mq.run().await }), _folder: folder })
    }
}

impl FileStore for Bucket {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        self.with(|it| it.reads += 1);
        self.request(|it| it.files.get(path).cloned())
    }

    fn put<'a>(&'a self, path: &'a str, _: Bytes) -> TierFuture<'a, ()> {
        panic!("{path} may be overwritten")
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        async move {
            if let Some(delay) = self.with(|it| it.delays.pop()) {
                tokio::time::sleep(delay).await;
            }
            self.request(|it| !it.files.contains_key(path) && it.files.insert(path.into(), bytes).is_none()).await
        }
        .boxed()
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        self.request(|it| drop(it.files.remove(path)))
    }

    fn list<'a>(&'a self, _: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        self.request(|it| it.files.keys().map(|path| ListedFile { path: path.clone(), written_ms: 0 }).collect())
    }
}

struct Store {
    mq: Arc<S3Mq>,
    run: JoinHandle<TierError>,
    _folder: TempDir,
}

impl Store {
    /// Each in an object of its own.
    fn publish(&self, partition: PartitionId, offsets: std::ops::Range<u64>) {
        offsets.for_each(|offset| assert_eq!(wait(self.mq.publish(partition, batch(offset, 99))), Ok(offset)));
    }

    fn read(&self, partition: PartitionId, from: u64) -> Result<Vec<(u64, Batch)>, TierError> {
        Ok(wait(self.mq.read(partition, from, usize::MAX))?.batches)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.run.abort();
    }
}

fn published(offsets: std::ops::Range<u64>) -> Vec<(u64, Batch)> {
    offsets.map(|offset| (offset, batch(offset, 99))).collect()
}

#[test]
fn i2_the_next_store_has_every_batch_and_fetches_only_as_far_back_as_is_read() {
    let bucket = Bucket::with_log();
    bucket.store(1).unwrap().publish(P1, 0..3);
    bucket.store(2).unwrap().publish(P0, 0..200);
    bucket.with(|it| it.reads = 0);
    let next = bucket.store(3).unwrap();
    next.publish(P0, 200..201);
    assert_eq!(next.read(P0, 198), Ok(published(198..201)));
    assert!(bucket.with(|it| it.reads) < 100);
    assert_eq!((next.read(P0, 0), next.read(P1, 0)), (Ok(published(0..201)), Ok(published(0..3))));
}

#[test]
fn i5_a_replaced_store_neither_writes_nor_confirms_even_after_the_log_was_trimmed() {
    let bucket = Bucket::with_log();
    let [mut writing, mut idle, last] = [0, 1, 2].map(|turn| {
        let store = bucket.store(turn + 1).unwrap();
        store.publish(P0, turn * 5..turn * 5 + 5);
        store
    });
    wait(last.mq.trim(P0, 14)).unwrap();
    eventually("only fences, one batch and the trim are left", PATIENCE, || bucket.with(|it| it.files.len()) == 6);
    assert!(wait(writing.mq.publish(P0, batch(99, 9))).is_err() && wait(idle.mq.confirm()).is_err());
    for error in [wait(&mut writing.run).ok(), wait(&mut idle.run).ok(), bucket.store(2).err()] {
        assert!(matches!(error, Some(TierError::Fenced { .. })), "{error:?}");
    }
    wait(last.mq.confirm()).unwrap();
    assert_eq!(bucket.store(4).unwrap().read(P0, 0), Ok(published(14..15)));
}

#[test]
fn a_partition_that_has_not_trimmed_keeps_its_objects() {
    let bucket = Bucket::with_log();
    let store = bucket.store(1).unwrap();
    store.publish(P0, 0..3);
    store.publish(P1, 0..1);
    store.publish(P0, 3..6);
    wait(store.mq.trim(P0, 6)).unwrap();
    eventually("objects are removed", PATIENCE, || store.mq.removed() > 1);
    let next = bucket.store(2).unwrap();
    assert_eq!((next.read(P0, 0), next.read(P1, 0)), (Ok(published(3..6)), Ok(published(0..1))));
}

#[test]
fn a_lost_reply_stores_a_batch_once_and_an_outage_refuses_batches_until_it_ends() {
    let bucket = Bucket::with_log();
    let store = bucket.store(1).unwrap();
    for offset in 0..3 {
        bucket.with(|it| it.loses_next_reply = true);
        store.publish(P0, offset..offset + 1);
    }
    bucket.with(|it| it.is_away = true);
    assert!(wait(store.mq.publish(P1, batch(0, 99))).is_err() && wait(store.mq.confirm()).is_err());
    bucket.with(|it| it.is_away = false);
    eventually("it serves again", PATIENCE, || store.mq.check().is_ok());
    store.publish(P0, 3..4);
    assert_eq!(bucket.store(2).unwrap().read(P0, 0), Ok(published(0..4)));
}

#[test]
fn i14_a_damaged_object_a_missing_one_and_an_emptied_bucket_are_errors() {
    let bucket = Bucket::with_log();
    bucket.store(1).unwrap().publish(P0, 0..3);
    let (path, whole) = bucket.with(|it| it.files.clone()).into_iter().nth(1).unwrap();
    let next = bucket.store(2).unwrap();
    let assert_named = || assert!(next.read(P0, 0).unwrap_err().to_string().contains(&path));
    for at in 0..whole.len() {
        let mut flipped = whole.to_vec();
        flipped[at] ^= 4;
        for damaged in [flipped.into(), whole.slice(..at)] {
            bucket.with(|it| it.files.insert(path.clone(), damaged));
            assert_named();
        }
    }
    bucket.with(|it| it.files.remove(&path));
    assert_named();
    assert_eq!(next.read(P0, 2), Ok(published(2..3)));
    bucket.with(|it| it.files.clear());
    assert!(bucket.store(3).err().unwrap().to_string().contains("restore --from-cold"));
}

#[test]
fn a_write_that_hangs_is_made_again_and_a_slow_bucket_refuses_nobody() {
    let bucket = Bucket::with_log();
    let store = bucket.store(1).unwrap();
    bucket.with(|it| it.delays = vec![PATIENCE * 2]);
    store.publish(P0, 0..1);
    bucket.with(|it| it.delays = vec![SLOW_REQUEST + Duration::from_millis(300); 3]);
    store.publish(P0, 1..2);
    assert!(store.mq.is_slow() && store.mq.check().is_ok());
    bucket.with(|it| it.delays.clear());
    eventually("it is quick again", PATIENCE, || wait(store.mq.confirm()).is_ok() && !store.mq.is_slow());
    assert_eq!(bucket.store(2).unwrap().read(P0, 0), Ok(published(0..2)));
}
