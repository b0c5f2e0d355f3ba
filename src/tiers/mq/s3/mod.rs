//! The message queue as numbered objects in a bucket. One store writes them, and any node can take its place with an empty disk: it
//! fetches earlier objects only as far back as gates read.
//!
//! Invariant: a batch is acknowledged or read only once the bucket has it. So this queue never loses its last writes.

mod bucket;
mod object;
mod tail;
mod trimmer;
mod write_times;
mod writer;

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use holdfast_model::batch::Batch;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_runtime::clock::timer_instant;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

pub use self::bucket::LogBucket;
use self::object::LogHeader;
use self::tail::LogTail;
use self::trimmer::LogTrimmer;
use self::writer::LogWriter;
use super::{Mq, MqRead, Offset};
use crate::{TierError, TierFuture};

/// A store whose requests take longer should make way for a node whose requests do not.
pub const SLOW_REQUEST: Duration = Duration::from_secs(2);

const TIER: &str = "mq";
/// Earlier objects are fetched in rounds of so many, if memory and time allow. The first round is small, as their size is unknown.
const FETCHES_AT_ONCE: std::ops::RangeInclusive<usize> = 4..=64;
/// The disk keeps so many objects: a quarter of an hour of a busy log.
const TAIL_OBJECTS: u64 = 4096;

fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable { tier: TIER, reason: reason.to_string() }
}

#[derive(Debug, Clone, Copy)]
pub struct LogOptions {
    /// Between two objects, unless they are large.
    pub interval: Duration,
    /// For all attempts at one request. Calls fail from then on, until the bucket answers.
    pub timeout: Duration,
    pub trim_interval: Duration,
    /// For batches that wait, and again for objects that are being fetched.
    pub memory_bytes: usize,
}

impl LogOptions {
    /// Writes queue behind the fetches in a weak bucket. If they were slow, the store would move, and the next would fetch it all again.
    fn next_fetches(&self, last: usize, took: Duration, largest_bytes: usize) -> usize {
        let in_time = last as f64 * (SLOW_REQUEST / 3).div_duration_f64(took);
        (in_time as usize)
            .min(self.memory_bytes / largest_bytes)
            .clamp(*FETCHES_AT_ONCE.start(), *FETCHES_AT_ONCE.end())
    }
}

/// Its calls make no request themselves: they wait for [`Self::run`].
pub struct S3Mq {
    bucket: LogBucket,
    options: LogOptions,
    tail: LogTail,
    writer: LogWriter,
    trimmer: LogTrimmer,
    ends: Vec<watch::Sender<Offset>>,
    needs_earlier: Notify,
    /// How the last round of fetches ended.
    fetched: watch::Sender<Result<(), TierError>>,
    disk_failure: watch::Sender<Option<TierError>>,
}

impl S3Mq {
    /// Fences the former store. `folder`: a new one.
    pub async fn take_over(
        bucket: LogBucket,
        epoch: Epoch,
        folder: PathBuf,
        options: LogOptions,
    ) -> Result<Self, TierError> {
        let fence = bucket.take_over(epoch).await?;
        Ok(Self {
            bucket,
            options,
            writer: LogWriter::default(),
            trimmer: LogTrimmer::new(&fence),
            ends: fence.partitions.iter().map(|it| watch::Sender::new(it.end)).collect(),
            tail: LogTail::new(folder, fence)?,
            needs_earlier: Notify::new(),
            fetched: watch::Sender::new(Ok(())),
            disk_failure: watch::Sender::new(None),
        })
    }

    /// Ends with the reason if another store has taken over, or the disk fails. All calls fail from then on.
    pub async fn run(&self) -> TierError {
        let disk_fails = async {
            let failure = self.disk_failure.subscribe().wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
            failure.map_or(Ok(()), Err)
        };
        let Err(error) =
            futures::try_join!(self.writer.run(self), self.trimmer.run(self), self.keep_tail(), disk_fails);
        // Its callers are not fenced: they go on with the next store.
        let stopped = unavailable(format!("this store has stopped: {error}"));
        self.writer.refuse(&stopped);
        self.fetched.send_modify(|fetched| *fetched = Err(stopped));
        error
    }

    /// An error while calls are refused.
    pub fn check(&self) -> Result<(), TierError> {
        self.writer.check()
    }

    pub fn is_slow(&self) -> bool {
        self.writer.is_slow()
    }

    /// The objects before this one are trimmed.
    pub fn oldest(&self) -> u64 {
        self.tail.earlier().start
    }

    /// The objects before this one are gone, from the bucket and from the disk.
    pub fn removed(&self) -> u64 {
        self.trimmer.removed().min(self.tail.earlier().end)
    }

    fn written(&self, header: &LogHeader, object: &[u8]) -> Result<(), TierError> {
        self.tail.add(header, object)?;
        for (end, section) in self.ends.iter().zip(&header.partitions).filter(|(_, section)| section.bytes > 0) {
            end.send_replace(section.end);
        }
        Ok(())
    }

    /// Fetches earlier objects while readers need them, and drops old ones otherwise.
    async fn keep_tail(&self) -> Result<Infallible, TierError> {
        let mut count = *FETCHES_AT_ONCE.start();
        loop {
            if timeout(self.options.trim_interval, self.needs_earlier.notified()).await.is_err() {
                let newest = self.tail.newest();
                self.tail.drop_before(newest.oldest.max(newest.number.saturating_sub(TAIL_OBJECTS)))?;
                continue;
            }
            let mut objects =
                stream::iter(self.tail.earlier().rev().take(count)).map(|it| self.bucket.get(it)).buffered(count);
            let (began, mut largest, mut outcome) = (timer_instant(), 1, Ok(()));
            while outcome.is_ok()
                && let Some(found) = objects.next().await
            {
                if let Ok((header, object)) = &found {
                    self.tail.add(header, object)?;
                    largest = largest.max(object.len());
                }
                outcome = found.map(drop);
            }
            count = self.options.next_fetches(count, began.elapsed(), largest);
            self.fetched.send_modify(|fetched| *fetched = outcome);
        }
    }
}

impl Mq for S3Mq {
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        self.writer.publish(partition, batch, self.options.memory_bytes).boxed()
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        async move {
            let (mut fetched, mut last_round) = (self.fetched.subscribe(), Ok(()));
            loop {
                self.check()?;
                let has_all = self.tail.earlier().is_empty();
                let found = self.tail.read(partition, from, max_bytes);
                if let Some(found) =
                    found.inspect_err(|error| drop(self.disk_failure.send_replace(Some(error.clone()))))?
                {
                    return Ok(found);
                }
                last_round?;
                if has_all {
                    return Err(unavailable(format!("no object has offset {from} of partition {partition}")));
                }
                self.needs_earlier.notify_one();
                fetched.changed().await.map_err(unavailable)?;
                last_round = fetched.borrow_and_update().clone();
            }
        }
        .boxed()
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        let mut end = self.ends[usize::from(partition.0)].subscribe();
        async move { end.wait_for(|end| *end > from).await.map(drop).map_err(unavailable) }.boxed()
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.trimmer.want(partition, before.min(*self.ends[usize::from(partition.0)].borrow()));
        std::future::ready(Ok(())).boxed()
    }

    fn confirm(&self) -> TierFuture<'_, u64> {
        async move {
            let called = timer_instant();
            Ok(self.writer.confirm().await?.saturating_duration_since(called).as_millis() as u64)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_of_fetches_leaves_a_weak_bucket_time_for_writes() {
        let timeout = Duration::from_secs(2);
        let options = LogOptions { interval: timeout, timeout, trim_interval: timeout, memory_bytes: 1_000 };
        let settled = |latency_ms: u64, each_ms: u64, bytes| {
            let took = |count: usize| Duration::from_millis(latency_ms + each_ms * count as u64);
            (0..20).fold(4, |count, _| options.next_fetches(count, took(count), bytes))
        };
        assert_eq!([settled(0, 0, 1), settled(30, 1, 1), settled(500, 0, 1)], [64; 3]);
        assert_eq!([settled(0, 50, 1), settled(0, 5_000, 1), settled(30, 1, 100)], [13, 4, 10]);
    }
}
