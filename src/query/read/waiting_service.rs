//! Reads that wait: for the rows of an ingest request, or for a partition that has just lost its tier or its owner.
//!
//! Invariant: the partition's owner says which of its states has the rows, and a read is used only if its record is of that
//! state or a later one. So an older answer is never given, whether it comes from memory, cache, hot or an owner. Every
//! wait ends by the query's deadline.

use std::time::Instant;

use futures::TryFutureExt;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::quality::state_of;
use holdfast_model::token::{IngestToken, RowPlace};
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use holdfast_tiers::SinkQuery;
use tokio::time::sleep;

use super::blocks::ReadKey;
use super::permit::LazyPermit;
use super::reader_service::BlockReader;
use super::reading::{PartitionRead, ReadRequirement, Repetition};
use crate::QueryError;
use crate::admission::QueryRefusal;
use crate::failure_reason::FailureReason;
use crate::quality::Quality;
use crate::settings::Settings;

/// Rows are usually counted within a few milliseconds; after a loss of their owner it takes a second.
const PAUSES: Backoff = Backoff { first: Millis(5), most: Millis(100) };

#[derive(Debug, Clone, Copy)]
pub struct ReadPatience {
    /// For any answer at all.
    until: Instant,
    /// Till then a busy owner is no reason for cold's older answer.
    busy_until: Instant,
    /// Nor, till then, is one that may be restarting. After a fault, this wait is in vain.
    restart_until: Instant,
}

impl ReadPatience {
    /// `deadline`: the query's.
    pub fn new(deadline: Instant, settings: &Settings, is_of_document: bool) -> Self {
        let now = instant();
        let for_owner = settings.state_deadline.duration();
        // The other half is for the partitions that are read later.
        let busy_until = now + deadline.saturating_duration_since(now) / 2;
        // The waits of a document's queries would add up, just when a fault keeps the nodes busy.
        let restart_until = if is_of_document { now } else { busy_until.min(now + for_owner * 3 / 4) };
        Self { until: deadline.min(now + for_owner), busy_until, restart_until }
    }

    /// Till when the read is repeated. `recent_ms`: a record from then on is of an owner that was there a moment ago.
    fn end(self, has_record: bool, repetition: Repetition, recent_ms: i64) -> Option<Instant> {
        match repetition {
            Repetition::AwaitsOwner => Some(self.busy_until),
            Repetition::MayBeNewer { sinks_as_of_ms, is_too_old } => {
                (sinks_as_of_ms >= recent_ms).then_some(if is_too_old { self.busy_until } else { self.restart_until })
            }
            Repetition::Useless => (!has_record).then_some(self.until),
        }
    }
}

/// The owner has taken the request's rows, but they may be among those that wait for a file.
pub fn rows_that_wait(token: &IngestToken, quality: &Quality) -> Option<QueryError> {
    let waiting = quality.missing.iter().filter(|gap| gap.code.is_waiting());
    let mut waiting = waiting.map(|gap| (PartitionId(gap.partition), &gap.reason));
    let (partition, reason) = waiting.find(|(partition, _)| token.place_in(*partition).is_some())?;
    Some(QueryError::NotVisibleYet { partition, reason: FailureReason::own(reason) })
}

/// Before a query reads everything again.
pub async fn pause_unless_late(until: Instant, error: QueryError) -> Result<(), QueryError> {
    let pause = PAUSES.most.duration();
    if instant() + pause >= until {
        return Err(error);
    }
    sleep(pause).await;
    Ok(())
}

impl BlockReader {
    /// Like `read`, but finds nothing only if there is still nothing after a moment: tiers and owners may just be changing.
    pub async fn read_patiently(
        &self,
        key: ReadKey,
        requirement: ReadRequirement,
        patience: ReadPatience,
        to_hot: &LazyPermit<'_>,
    ) -> Result<PartitionRead, QueryRefusal> {
        let pause = PAUSES.most.duration();
        let mut for_changes = self.settings.state_patience;
        loop {
            let (read, repetition) = self.read_once(key.clone(), requirement, for_changes, to_hot).await?;
            let recent_ms = self.clock.now_ms() - self.settings.stale_after.as_i64();
            let end = patience.end(read.evidence.record.is_some(), repetition, recent_ms);
            if end.is_none_or(|end| instant() + pause >= end) {
                return Ok(read);
            }
            if repetition == Repetition::AwaitsOwner {
                // Less than the call's own deadline, whose error would look like that of an owner that is gone.
                for_changes = for_changes.max(Millis(self.settings.state_deadline.0 * 3 / 4));
            }
            sleep(pause).await;
        }
    }

    /// Waits until `place` is counted, and then for a read that shows it; an error if that takes longer than `until`.
    pub async fn read_after(
        &self,
        key: ReadKey,
        requirement: ReadRequirement,
        (place, until): (RowPlace, Instant),
        to_hot: &LazyPermit<'_>,
    ) -> Result<PartitionRead, QueryError> {
        let read = |shows| self.read(key.clone(), ReadRequirement { shows: Some(shows), ..requirement }, to_hot);
        self.once_counted(&key, (place, until), |shows| read(shows).err_into()).await
    }

    /// `read`: gives a caveat unless what it has read shows this state of the owner.
    async fn once_counted<Read: Future<Output = Result<PartitionRead, QueryError>>>(
        &self,
        key: &ReadKey,
        (place, until): (RowPlace, Instant),
        read: impl Fn((Epoch, u64)) -> Read,
    ) -> Result<PartitionRead, QueryError> {
        let whole = |read: PartitionRead| match &read.evidence.caveat {
            None => Ok(read),
            Some(caveat) => Err(caveat.reason.clone()),
        };
        self.retry_once_counted(key, (place, until), |state| read(state).map_ok(whole)).await
    }

    /// As `once_counted`. The inner error of `read` is the reason to try again.
    pub(super) async fn retry_once_counted<T, Read: Future<Output = Result<Result<T, FailureReason>, QueryError>>>(
        &self,
        key: &ReadKey,
        (place, until): (RowPlace, Instant),
        read: impl Fn((Epoch, u64)) -> Read,
    ) -> Result<T, QueryError> {
        let mut attempts = 0;
        loop {
            // Asked each time: another owner numbers its states from scratch.
            let owner = self.owners.read(key.partition, SinkQuery::record_only(key.table), Some(place.clone())).await;
            let reason = match owner.map(|state| state.record) {
                Ok(Some(record)) => match read(state_of(record.version)).await? {
                    Ok(read) => return Ok(read),
                    Err(reason) => reason,
                },
                Ok(None) => "the partition's owner has no record yet".into(),
                Err(error) => error.into(),
            };
            attempts += 1;
            let pause = PAUSES.delay(attempts).duration();
            if instant() + pause >= until {
                return Err(QueryError::NotVisibleYet { partition: key.partition, reason });
            }
            sleep(pause).await;
        }
    }
}

#[cfg(test)]
#[path = "waiting_service_tests.rs"]
mod tests;
