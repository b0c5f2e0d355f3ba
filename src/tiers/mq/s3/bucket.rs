//! The log's objects in their bucket, and the rules by which stores follow each other there.
//!
//! Invariant: a number is written once. The number behind a replaced store's last object holds a fence for ever, so that store can
//! neither write nor confirm anything, however long it was paused (design I5).

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_model::codec::{self, CodecError};
use holdfast_model::id::{Epoch, Tip};

use super::object::LogHeader;
use super::{TIER, unavailable};
use crate::TierError;
use crate::cold::file_store::FileStore;
use crate::mq::Offset;

const FOLDER: &str = "log";
const ID_FILE: &str = "id";
/// Google's store takes one write a second for each name.
const PROBE_FILES: u64 = 16;
/// The former store may still write.
const FENCE_ATTEMPTS: usize = 16;
const REMOVALS_AT_ONCE: usize = 8;
const NO_LOG: &str = "the bucket has no log, though this cluster had one. Check url and endpoint. If the log is lost, its \
    latest rows are, too: stop all nodes, and run `holdfast restore --from-cold`. After any restore, nodes need new data folders";

#[derive(Clone)]
pub struct LogBucket {
    files: Arc<dyn FileStore>,
    partitions: u16,
}

/// Names count down, so that the first page of a listing has the newest.
fn path(number: u64) -> String {
    format!("{FOLDER}/{:020}", u64::MAX - number)
}

fn damaged(number: u64, source: CodecError) -> TierError {
    TierError::Damaged { tier: TIER, place: path(number), source }
}

fn missing(number: u64) -> TierError {
    damaged(number, CodecError::malformed("log object", "it is missing"))
}

fn fenced_by(header: &LogHeader) -> TierError {
    TierError::Fenced { tier: TIER, found: Tip::new(header.epoch, header.number) }
}

/// A file store names cold in its errors.
fn of_mq(error: TierError) -> TierError {
    if let TierError::Unavailable { reason, .. } = error { unavailable(reason) } else { error }
}

impl LogBucket {
    pub fn new(files: Arc<dyn FileStore>, partitions: u16) -> Self {
        Self { files, partitions }
    }

    /// Of the last store. `None`: there is no log.
    pub async fn epoch(&self) -> Result<Option<Epoch>, TierError> {
        Ok(self.tip().await?.map(|tip| tip.epoch))
    }

    /// The newest object, and the store that wrote it. `None`: there is no log.
    pub async fn tip(&self) -> Result<Option<Tip>, TierError> {
        Ok(self.newest().await?.map(|header| Tip::new(header.epoch, header.number)))
    }

    /// Only new masters do this. A store that made a log would take an emptied bucket for a new one (design I14).
    pub async fn create(&self, offsets: &[Offset]) -> Result<(), TierError> {
        self.put(0, LogHeader::first(offsets).seal(&[]).0).await
    }

    /// Tells logs apart. If there is none yet, it becomes `new`.
    pub async fn id(&self, new: Option<u64>) -> Result<u64, TierError> {
        if let Some(new) = new {
            self.files.create(ID_FILE, codec::encode(&new).into()).await.map_err(of_mq)?;
        }
        let found = self.files.get(ID_FILE).await.map_err(of_mq)?.ok_or_else(|| unavailable(NO_LOG))?;
        codec::decode("id", &found).map_err(|source| TierError::Damaged { tier: TIER, place: ID_FILE.into(), source })
    }

    /// Can this node read the log? Its first object is a fence, unless a lifecycle rule has removed it. A listing costs more.
    pub async fn probe(&self) -> Result<(), TierError> {
        let has_log = self.header(0).await?.is_some() || self.newest().await?.is_some();
        if has_log { Ok(()) } else { Err(unavailable(NO_LOG)) }
    }

    /// Writes an empty object beside the log.
    pub async fn probe_writing(&self, turn: u64) -> Result<(), TierError> {
        self.files.put(&format!("probe-{}", turn % PROBE_FILES), Bytes::new()).await.map_err(of_mq)
    }

    /// Writes a fence behind the newest object.
    pub(super) async fn take_over(&self, epoch: Epoch) -> Result<LogHeader, TierError> {
        let mut newest = self.newest().await?.ok_or_else(|| unavailable(NO_LOG))?;
        for _ in 0..FENCE_ATTEMPTS {
            if newest.epoch > epoch {
                return Err(fenced_by(&newest));
            }
            let mut fence = newest.next_fence(epoch);
            if !self.files.create(&path(fence.number), fence.seal(&[]).0).await.map_err(of_mq)? {
                newest = self.header(fence.number).await?.unwrap_or(newest);
                continue;
            }
            // After a long pause, the number may have been free only because its object was removed.
            newest = self.newest().await?.ok_or_else(|| unavailable(NO_LOG))?;
            if newest == fence {
                return Ok(fence);
            }
        }
        Err(unavailable("the former store still writes the log"))
    }

    /// May be repeated with the same bytes.
    pub(super) async fn put(&self, number: u64, object: Bytes) -> Result<(), TierError> {
        if self.files.create(&path(number), object.clone()).await.map_err(of_mq)? {
            return Ok(());
        }
        match self.files.get(&path(number)).await.map_err(of_mq)? {
            Some(found) if found == object => Ok(()),
            Some(mut found) => Err(fenced_by(&self.take_header(number, &mut found)?)),
            None => Err(unavailable(format!("two writes of {} were in conflict", path(number)))),
        }
    }

    /// Succeeds if no other store had taken over when the call began.
    pub(super) async fn confirm_newest(&self, number: u64) -> Result<(), TierError> {
        self.header(number + 1).await?.map_or(Ok(()), |next| Err(fenced_by(&next)))
    }

    pub(super) async fn get(&self, number: u64) -> Result<(LogHeader, Bytes), TierError> {
        let object = self.files.get(&path(number)).await.map_err(of_mq)?.ok_or_else(|| missing(number))?;
        let mut rest = object.clone();
        let header = self.take_header(number, &mut rest)?;
        header.verify(rest).map_err(|error| damaged(number, error))?;
        Ok((header, object))
    }

    /// The last object that has only batches before these offsets.
    pub(super) async fn last_before(
        &self,
        offsets: &[Offset],
        newest: &LogHeader,
    ) -> Result<Option<LogHeader>, TierError> {
        let is_before = |it: &LogHeader| it.partitions.iter().zip(offsets).all(|(section, at)| section.end <= *at);
        let (mut from, mut to, mut last) = (newest.oldest, newest.number + 1, None);
        while from < to {
            let middle = from.midpoint(to);
            match self.header(middle).await?.filter(is_before) {
                Some(header) => (from, last) = (middle + 1, Some(header)),
                None => to = middle,
            }
        }
        Ok(last)
    }

    /// Removes these objects, except for fences.
    pub(super) async fn remove(&self, from: u64, mut to: u64) -> Result<(), TierError> {
        while from < to {
            // Without a header, an earlier attempt has removed it.
            let fence = self.header(to - 1).await?.map_or(to - 1, |last| last.fence);
            let removals = stream::iter(from.max(fence + 1)..to)
                .map(|number| async move { self.files.remove(&path(number)).await });
            removals.buffered(REMOVALS_AT_ONCE).try_collect::<()>().await.map_err(of_mq)?;
            to = fence;
        }
        Ok(())
    }

    async fn newest(&self) -> Result<Option<LogHeader>, TierError> {
        let Some(first) = self.files.first(FOLDER).await.map_err(of_mq)? else { return Ok(None) };
        let counted_down = first.rsplit('/').next().and_then(|name| name.parse::<u64>().ok());
        let number = counted_down.map(|name| u64::MAX - name).filter(|number| path(*number) == first);
        let number =
            number.ok_or_else(|| unavailable(format!("{first} is not part of the log; move it out of that folder")))?;
        self.header(number).await?.map(Some).ok_or_else(|| missing(number))
    }

    async fn header(&self, number: u64) -> Result<Option<LogHeader>, TierError> {
        let start =
            self.files.get_part(&path(number), 0..LogHeader::max_bytes(self.partitions)).await.map_err(of_mq)?;
        start.map(|mut start| self.take_header(number, &mut start)).transpose()
    }

    fn take_header(&self, number: u64, object: &mut Bytes) -> Result<LogHeader, TierError> {
        let header = LogHeader::take(object).map_err(|error| damaged(number, error))?;
        if (header.number, header.partitions.len()) != (number, self.partitions.into()) {
            let reason = format!("it is object {} of a log with {} partitions", header.number, header.partitions.len());
            return Err(damaged(number, CodecError::malformed("log object", reason)));
        }
        Ok(header)
    }
}
