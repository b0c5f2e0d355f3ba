//! Removes the objects whose batches all partitions have trimmed. So one partition that is stuck keeps them for all.
//!
//! Invariant: an object is removed only after a later one says that the log begins behind it.

use std::convert::Infallible;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::lock;
use tokio::time::sleep;
use tracing::warn;

use super::S3Mq;
use super::object::LogHeader;
use crate::TierError;
use crate::mq::Offset;

pub struct LogTrimmer {
    /// By partition: batches before this offset may go.
    wanted: Mutex<Vec<Offset>>,
    removed: AtomicU64,
}

impl LogTrimmer {
    pub fn new(fence: &LogHeader) -> Self {
        Self { wanted: Mutex::new(fence.partitions.iter().map(|it| it.low).collect()), removed: fence.removed.into() }
    }

    pub fn want(&self, partition: PartitionId, before: Offset) {
        let wanted = &mut lock(&self.wanted)[usize::from(partition.0)];
        *wanted = before.max(*wanted);
    }

    /// As in a header.
    pub fn removed(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    pub async fn run(&self, mq: &S3Mq) -> Result<Infallible, TierError> {
        let mut searched = Vec::new();
        loop {
            sleep(mq.options.trim_interval).await;
            if let Err(error) = self.step(mq, &mut searched).await {
                warn!(%error, "cannot remove old objects of the log; retrying");
            }
        }
    }

    /// `searched`: the offsets of the last search. An idle log costs no request.
    async fn step(&self, mq: &S3Mq, searched: &mut Vec<Offset>) -> Result<(), TierError> {
        let (newest, wanted) = (mq.tail.newest(), lock(&self.wanted).clone());
        mq.bucket.remove(self.removed(), newest.oldest).await?;
        self.removed.store(newest.oldest, Ordering::Relaxed);
        if wanted != *searched {
            let frees_any =
                |last: &LogHeader| last.partitions.iter().zip(&newest.partitions).any(|(last, now)| last.end > now.low);
            if let Some(last) = mq.bucket.last_before(&wanted, &newest).await?.filter(frees_any) {
                mq.writer.trim_through(last);
            }
            *searched = wanted;
        }
        Ok(())
    }
}
