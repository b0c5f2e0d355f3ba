//! What mq and kv each still lack of the rows that this gate has sequenced. Pure.
//!
//! Rows go to mq. While mq refuses them, they are appended directly to kv, and backfilled into mq later.
//!
//! Invariant: a batch is appended directly only after mq has decided on all batches handed to it before. So whatever a later gate finds
//! missing before it was never acknowledged, and may be filled with an empty batch. Direct appends carry no watermark, because mq may
//! hold rows that kv does not have. Once mq has the backfilled batches, kv may lose them; if kv loses them before, a loss marker shows it.

use std::collections::{BTreeMap, VecDeque};

use holdfast_model::batch::{Batch, BatchHeader};
use holdfast_model::id::{Epoch, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_tiers::mq::{MqRead, Offset};

use super::direct_queue::AckTarget;
use super::loss_marker::LossMarker;
use super::sequencer::PublicationId;

/// How many batches are backfilled at the same time.
const MAX_BACKFILLING: usize = 4;

/// A batch that mq has acknowledged and this gate has not read from mq yet.
#[derive(Debug)]
pub struct UnreadBatch {
    pub offset: Offset,
    /// When mq acknowledged it, by this gate's clock.
    pub acked_ms: i64,
    pub batch: Batch,
}

/// A batch that kv has and mq lacks.
#[derive(Debug)]
struct BackfillBatch {
    batch: Batch,
    /// The end of the last loss marker when the batch was added: its own marker is at or before it.
    marker: Position,
}

/// The batches of one partition that mq or kv does not have yet.
#[derive(Debug)]
pub struct Outbox {
    /// mq has not answered yet.
    awaiting_mq: BTreeMap<PublicationId, Batch>,
    /// The last one that mq has accepted.
    last_in_mq: Option<PublicationId>,
    /// mq refused them, or was not asked.
    refused: BTreeMap<PublicationId, Batch>,
    /// On their way to kv, since when.
    appending_direct: BTreeMap<PublicationId, (i64, Batch)>,
    /// Direct appends that were handed to mq, too, because kv does not take them, with the numbers of those publications.
    also_in_mq: BTreeMap<PublicationId, PublicationId>,
    /// In kv and not in mq. They are backfilled when mq is back, so that kv can get them again if it loses its last writes.
    awaiting_backfill: VecDeque<BackfillBatch>,
    awaiting_backfill_bytes: usize,
    /// mq has not answered yet.
    backfilling: BTreeMap<PublicationId, Batch>,
    marker: LossMarker,
    /// In mq and not read from there yet. If mq loses them, they go to kv from here.
    unread: VecDeque<UnreadBatch>,
    unread_bytes: usize,
    /// For `awaiting_backfill` and for `unread`, each.
    max_bytes: usize,
    max_backfill: usize,
    is_mq_down: bool,
    /// Has mq accepted anything since it last refused something, or since this gate started?
    has_mq_accepted: bool,
    probe: Option<PublicationId>,
}

impl Outbox {
    /// At most `max_bytes` of batches that kv lacks are kept, and as many of batches that mq lacks. The number of the latter is at most
    /// `max_backfill`: they must reach mq while their idempotency keys are remembered.
    pub fn new(epoch: Epoch, max_bytes: usize, max_backfill: usize) -> Self {
        Self {
            awaiting_mq: BTreeMap::new(),
            last_in_mq: None,
            refused: BTreeMap::new(),
            appending_direct: BTreeMap::new(),
            also_in_mq: BTreeMap::new(),
            awaiting_backfill: VecDeque::new(),
            awaiting_backfill_bytes: 0,
            backfilling: BTreeMap::new(),
            marker: LossMarker::new(epoch),
            unread: VecDeque::new(),
            unread_bytes: 0,
            max_bytes,
            max_backfill,
            is_mq_down: false,
            has_mq_accepted: false,
            probe: None,
        }
    }

    /// Does mq refuse batches?
    pub fn is_mq_down(&self) -> bool {
        self.is_mq_down
    }

    /// Has mq accepted anything since it last refused something?
    pub fn has_mq_accepted(&self) -> bool {
        self.has_mq_accepted
    }

    /// How many batches are neither acknowledged nor rejected.
    pub fn undecided(&self) -> usize {
        self.awaiting_mq.len() + self.refused.len() + self.appending_direct.len()
    }

    /// How many batches are on their way to kv directly.
    pub fn appending_direct(&self) -> usize {
        self.appending_direct.len()
    }

    /// Does any batch wait for a direct append?
    pub fn has_direct(&self) -> bool {
        !self.refused.is_empty() || !self.appending_direct.is_empty()
    }

    // --- to mq ---

    pub fn handed_to_mq(&mut self, id: PublicationId, batch: Batch) {
        self.awaiting_mq.insert(id, batch);
    }

    /// mq is down and is not asked.
    pub fn skip_mq(&mut self, id: PublicationId, batch: Batch) {
        self.refused.insert(id, batch);
    }

    /// Should an empty batch be sent to mq, to see whether it is back?
    pub fn wants_probe(&self) -> bool {
        self.is_mq_down && self.probe.is_none()
    }

    pub fn probe_sent(&mut self, id: PublicationId) {
        self.probe = Some(id);
    }

    /// mq has acknowledged a publication.
    pub fn mq_accepted(&mut self, now_ms: i64, id: PublicationId, offset: Offset) {
        (self.is_mq_down, self.has_mq_accepted) = (false, true);
        self.probe.take_if(|probe| *probe == id);
        self.backfilling.remove(&id);
        let rows = self.original_of(id).or_else(|| self.awaiting_mq.contains_key(&id).then_some(id));
        self.last_in_mq = self.last_in_mq.max(rows);
        if let Some(batch) = self.awaiting_mq.remove(&id) {
            self.unread_bytes += batch.size();
            self.unread.push_back(UnreadBatch { offset, acked_ms: now_ms, batch });
        }
        while self.unread_bytes > self.max_bytes {
            self.take_oldest_unread();
        }
    }

    /// mq refused a publication, or did not answer. Returns the batch if it is appended directly now; `None`: it need not be.
    pub fn mq_refused(&mut self, id: PublicationId) -> Option<&Batch> {
        self.probe.take_if(|probe| *probe == id);
        if let Some(batch) = self.backfilling.remove(&id) {
            self.backfill_again(batch);
            (self.is_mq_down, self.has_mq_accepted) = (true, false);
        }
        if self.forget_copy(id) {
            (self.is_mq_down, self.has_mq_accepted) = (true, false);
        }
        let batch = self.awaiting_mq.remove(&id)?;
        (self.is_mq_down, self.has_mq_accepted) = (true, false);
        Some(self.refused.entry(id).or_insert(batch))
    }

    /// A publication has failed, but mq does not count as down for that.
    pub fn withdraw(&mut self, id: PublicationId) {
        self.probe.take_if(|probe| *probe == id);
        if let Some(batch) = self.backfilling.remove(&id) {
            self.backfill_again(batch);
        }
        self.forget_copy(id);
        self.awaiting_mq.remove(&id);
    }

    // --- to mq, because kv does not take it either ---

    /// A direct append that mq could have by now. If mq has later rows of its sequence, another gate may have filled its span with an empty
    /// batch: then only kv can tell whether the rows still count. Requests with a key have no such gaps.
    pub fn next_stranded(&self) -> Option<(PublicationId, Batch)> {
        let is_stranded = |(id, (_, batch)): &(&PublicationId, &(i64, Batch))| {
            let may_be_filled = self.last_in_mq > Some(**id) && matches!(batch.header.source, SourceId::Stream { .. });
            !self.is_mq_down && !self.also_in_mq.contains_key(id) && !may_be_filled
        };
        let (id, (_, batch)) = self.appending_direct.iter().find(is_stranded)?;
        Some((*id, batch.clone()))
    }

    pub fn copied_to_mq(&mut self, id: PublicationId, copy: PublicationId) {
        self.also_in_mq.insert(id, copy);
    }

    /// The direct append that was handed to mq as `copy`.
    pub fn original_of(&self, copy: PublicationId) -> Option<PublicationId> {
        self.also_in_mq.iter().find_map(|(id, known)| (*known == copy).then_some(*id))
    }

    fn forget_copy(&mut self, copy: PublicationId) -> bool {
        self.original_of(copy).is_some_and(|id| self.also_in_mq.remove(&id).is_some())
    }

    // --- backfill: kv has it, mq lacks it ---

    pub fn backfill_later(&mut self, batch: Batch) {
        self.awaiting_backfill_bytes += batch.size();
        self.awaiting_backfill.push_back(BackfillBatch { batch, marker: self.marker.last() });
        while self.awaiting_backfill_bytes > self.max_bytes || self.awaiting_backfill.len() > self.max_backfill {
            let dropped = self.take_oldest_backfill().expect("there is one above the limit");
            self.marker.abandon(dropped.marker);
        }
    }

    fn backfill_again(&mut self, batch: Batch) {
        if !self.marker.backfill_failed(&batch) {
            self.backfill_later(batch);
        }
    }

    fn take_oldest_backfill(&mut self) -> Option<BackfillBatch> {
        let oldest = self.awaiting_backfill.pop_front()?;
        self.awaiting_backfill_bytes -= oldest.batch.size();
        Some(oldest)
    }

    /// Is there something to backfill, and does mq accept batches?
    pub fn has_backfill(&self) -> bool {
        !self.is_mq_down && (!self.awaiting_backfill.is_empty() || self.marker.is_pending())
    }

    /// The next batch to backfill, if mq is up. Once it is sent, call `backfilling`, or else `skip_backfill`.
    pub fn next_backfill(&mut self) -> Option<Batch> {
        if self.is_mq_down || self.backfilling.len() >= MAX_BACKFILLING {
            return None;
        }
        let is_last = self.awaiting_backfill.is_empty() && self.backfilling.is_empty() && !self.has_direct();
        if is_last { self.marker.backfill() } else { self.take_oldest_backfill().map(|oldest| oldest.batch) }
    }

    pub fn backfilling(&mut self, id: PublicationId, batch: Batch) {
        self.backfilling.insert(id, batch);
    }

    /// Some batch will never be backfilled.
    pub fn skip_backfill(&mut self) {
        self.marker.abandon(self.marker.last());
    }

    // --- loss markers ---

    /// The marker that goes to kv ahead of the next direct appends.
    pub fn next_marker(&mut self) -> Batch {
        self.marker.next_marker()
    }

    /// The mark that mq needs as soon as it accepts anything.
    pub fn mark(&self) -> Option<(SourceId, Span)> {
        self.marker.mark()
    }

    /// kv has a batch.
    pub fn committed(&mut self, header: &BatchHeader) {
        self.marker.committed(header);
    }

    // --- direct appends ---

    /// Takes the batches that may be appended directly now: those on which mq cannot decide any more, nor on any before them.
    pub fn take_direct(&mut self, now_ms: i64) -> Vec<(AckTarget, Batch)> {
        let undecided = self.awaiting_mq.first_key_value().map(|(id, _)| *id);
        let mut direct = Vec::new();
        while let Some(first) = self.refused.first_entry().filter(|first| undecided.is_none_or(|id| *first.key() < id))
        {
            let (id, batch) = first.remove_entry();
            let batch = strip_watermark(batch);
            self.appending_direct.insert(id, (now_ms, batch.clone()));
            direct.push((AckTarget::Publication(id), batch));
        }
        direct
    }

    /// kv has a direct append, which is backfilled later. Returns since when it was on its way.
    pub fn direct_committed(&mut self, id: PublicationId) -> Option<i64> {
        let (since_ms, batch) = self.appending_direct.remove(&id)?;
        self.also_in_mq.remove(&id);
        self.backfill_later(batch);
        Some(since_ms)
    }

    /// The direct appends that have been on their way for `max_ms` or longer.
    pub fn overdue(&self, now_ms: i64, max_ms: i64) -> Vec<PublicationId> {
        self.appending_direct
            .iter()
            .filter(|(_, (since_ms, _))| now_ms - since_ms >= max_ms)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Another gate owns the partition, so nothing is appended any more. Returns the publications whose outcome stays unknown.
    pub fn abandon_direct(&mut self) -> Vec<PublicationId> {
        self.is_mq_down = false;
        self.also_in_mq.clear();
        let (appending, refused) = (std::mem::take(&mut self.appending_direct), std::mem::take(&mut self.refused));
        if !appending.is_empty() {
            self.skip_backfill();
        }
        appending.into_keys().chain(refused.into_keys()).collect()
    }

    // --- acknowledged by mq, not read from it yet ---

    pub fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Takes the batches that are due, from the oldest on: those that this gate would have read if mq still had them and could be read.
    /// Returns the ones that are not counted.
    pub fn take_lost(
        &mut self,
        is_due: impl Fn(&UnreadBatch) -> bool,
        is_counted: impl Fn(&UnreadBatch) -> bool,
    ) -> Vec<Batch> {
        let mut lost = Vec::new();
        while self.unread.front().is_some_and(&is_due) {
            lost.extend(self.take_oldest_unread().filter(|unread| !is_counted(unread)));
        }
        lost.into_iter().map(|unread| strip_watermark(unread.batch)).collect()
    }

    /// Does mq have another batch where it acknowledged one? Then it may have lost everything that was not read.
    pub fn was_truncated(&self, read: &MqRead) -> bool {
        let is_replaced = |unread: &UnreadBatch| {
            let header = &unread.batch.header;
            match read.batches.binary_search_by_key(&unread.offset, |(offset, _)| *offset) {
                Ok(at) => {
                    let found = &read.batches[at].1.header;
                    (&found.source, found.span) != (&header.source, header.span)
                }
                // Missing between two batches that are there.
                Err(at) => at > 0 && at < read.batches.len(),
            }
        };
        self.unread.iter().any(is_replaced)
    }

    fn take_oldest_unread(&mut self) -> Option<UnreadBatch> {
        let oldest = self.unread.pop_front()?;
        self.unread_bytes -= oldest.batch.size();
        Some(oldest)
    }
}

fn strip_watermark(mut batch: Batch) -> Batch {
    batch.header.strip_watermark();
    batch
}

#[cfg(test)]
#[path = "outbox_tests.rs"]
mod tests;
