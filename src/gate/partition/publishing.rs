//! The part of the gate that publishes clients' rows to mq, and empty batches in place of those that mq did not accept. Pure.
//!
//! Invariant: only gaps of rows that were certainly never acknowledged are filled. All others stay, and answers state them (design I2).

use bytes::Bytes;
use holdfast_model::arrival;
use holdfast_model::batch::{Batch, BatchHeader, BatchTime};
use holdfast_model::id::SourceId;
use holdfast_model::token::RowPlace;
use holdfast_runtime::locks::lock;
use holdfast_tiers::TierError;
use holdfast_tiers::mq::Offset;

use super::PartitionGate;
use super::committer::CommitterState;
use super::events::{self, CallerId, Durability, Effect, IngestAck, IngestError, IngestRequest};
use super::request_digests::RequestDigest;
use super::sequencer::{Publication, PublicationId, Sequenced};

/// While kv is bypassed, rows that mq refused wait until kv is back. Up to this many times `in_flight` of them do not count towards that
/// limit, so that new rows can go to mq again.
const STRANDED_FACTOR: usize = 4;

/// A client's request that waits for its acknowledgement.
#[derive(Debug)]
pub(super) struct PendingCaller {
    id: CallerId,
    rows: u32,
    /// Is it a retry that came while the first request was in flight?
    joined: bool,
    last: RowPlace,
}

impl PartitionGate {
    pub(super) fn ingest(&mut self, now_ms: i64, id: CallerId, request: IngestRequest, effects: &mut Vec<Effect>) {
        if let Some(early) = self.early.as_mut().filter(|_| request.replaces) {
            return match early.len() < self.settings.in_flight {
                true => early.push((id, request)),
                false => effects.push(Effect::Answer(id, Err(IngestError::Busy))),
            };
        }
        match self.accept(now_ms, id, request, effects) {
            Ok(None) => {}
            Ok(Some(ack)) => {
                self.count(&ack);
                effects.push(Effect::Answer(id, Ok(ack)));
            }
            Err(error) => effects.push(Effect::Answer(id, Err(error))),
        }
    }

    /// `None`: the answer comes once mq or kv has the rows.
    fn accept(
        &mut self,
        now_ms: i64,
        id: CallerId,
        mut request: IngestRequest,
        effects: &mut Vec<Effect>,
    ) -> Result<Option<IngestAck>, IngestError> {
        self.check_capacity()?;
        if let Some(reason) = self.arrivals.obstacle()
            && request.replaces
            && arrival::split(&request.body).is_some_and(|(_, as_of)| as_of == 0)
        {
            return Err(IngestError::NoTierAvailable { reason: reason.to_owned() });
        }
        // Earlier releases did not tell loads apart. Nothing says whether such a load has ended, so this may be its retry.
        let earlier = request.key.as_deref().and_then(events::key_without_load);
        if self.sequencer.is_known(&request.table, earlier, self.committer.applied()) {
            request.key = earlier.map(Into::into);
        }
        let rows = request.rows;
        if self.outbox.is_mq_down() {
            // Rows are shed before they get positions, so that they leave no gap: the client keeps them.
            let is_known = self.sequencer.is_known(&request.table, request.key.as_deref(), self.committer.applied());
            if !is_known && !lock(&self.shedder).admits(now_ms, self.partition, rows) {
                self.counted.shed_rows += u64::from(rows);
                return Err(IngestError::Shed { rows });
            }
        }
        let last_of_known = || {
            RowPlace::in_request(&request.table.name, request.key.as_deref().expect("only keys are recognised"), rows)
        };
        let (schema, key) = (request.schema(), request.key.as_deref());
        let digest = RequestDigest::of(&request);
        let is_reused = digest.is_some_and(|digest| self.digests.has_other_rows(digest));
        match self.sequencer.sequence((&request.table, schema), key, rows, self.committer.applied()) {
            Sequenced::Wait(_) | Sequenced::Duplicate if is_reused => Err(IngestError::KeyReused),
            Sequenced::Publish(publication) => {
                digest.into_iter().for_each(|digest| self.digests.remember(digest));
                let publication_id = publication.id;
                let last = RowPlace { source: publication.source.clone(), position: publication.span.to };
                self.add_pending(publication_id, PendingCaller { id, rows, joined: false, last });
                if request.replaces {
                    request.body = arrival::stamped(request.body, self.arrivals.next(now_ms, rows));
                    self.committer.note_arrivals(self.arrivals.last_ms());
                }
                let batch = batch(now_ms, publication, Some(request));
                if self.outbox.is_mq_down() {
                    self.outbox.skip_mq(publication_id, batch);
                    self.append_direct(now_ms, effects);
                } else {
                    // Rows that the outbox lacks never go directly to kv.
                    if !self.settings.is_kv_volatile {
                        self.outbox.handed_to_mq(publication_id, batch.clone());
                    }
                    effects.push(Effect::Publish(publication_id, batch));
                }
                Ok(None)
            }
            Sequenced::Wait(publication_id) => {
                self.add_pending(publication_id, PendingCaller { id, rows, joined: true, last: last_of_known() });
                Ok(None)
            }
            Sequenced::Duplicate => {
                let durability = if self.outbox.is_mq_down() { Durability::Kv } else { Durability::Mq };
                Ok(Some(IngestAck { rows, duplicate: true, durability, last: last_of_known() }))
            }
            Sequenced::KeyReused => Err(IngestError::KeyReused),
            Sequenced::TooManyFailedSpans => Err(IngestError::Busy),
        }
    }

    fn check_capacity(&self) -> Result<(), IngestError> {
        if *self.committer.state() == CommitterState::Fenced {
            return Err(IngestError::Fenced);
        }
        if self.stopping {
            return Err(IngestError::Draining);
        }
        let batches = self.lag_batches();
        if self.outbox.is_mq_down() {
            if !self.takes_direct() {
                let reason = self.committer.kv_error().map_or_else(|| "kv is bypassed".to_owned(), ToString::to_string);
                return Err(IngestError::NoTierAvailable { reason });
            }
        } else if batches >= self.settings.backlog_batches {
            return Err(IngestError::Backlog { batches });
        }
        let limit = self.settings.in_flight;
        let stranded = if self.is_bypassed { self.outbox.appending_direct().min(STRANDED_FACTOR * limit) } else { 0 };
        if self.pending_count.max(self.outbox.undecided() - stranded) >= limit {
            return Err(IngestError::Busy);
        }
        Ok(())
    }

    fn add_pending(&mut self, id: PublicationId, caller: PendingCaller) {
        self.pending.entry(id).or_default().push(caller);
        self.pending_count += 1;
    }

    pub(super) fn published(
        &mut self,
        now_ms: i64,
        id: PublicationId,
        result: Result<Offset, TierError>,
        effects: &mut Vec<Effect>,
    ) {
        match result {
            Ok(offset) => {
                self.mq_end = self.mq_end.max(offset + 1);
                self.first_offset.get_or_insert(offset);
                let was_mq_down = self.outbox.is_mq_down();
                self.direct_delay.mq_accepted();
                self.outbox.mq_accepted(now_ms, id, offset);
                self.sequencer.complete(id, true);
                let original = self.outbox.original_of(id).unwrap_or(id);
                self.answer(original, &Ok(Durability::Mq), effects);
                if was_mq_down {
                    // Marks must be in mq before any new rows.
                    self.publish_marks(now_ms, effects);
                }
                self.fill_failed_spans(now_ms, effects);
                self.backfill_mq(now_ms, effects);
                self.hand_stranded_to_mq(now_ms, effects);
            }
            // mq works, and certainly does not have the rows.
            Err(TierError::Busy { .. }) => {
                self.outbox.withdraw(id);
                self.sequencer.complete(id, false);
                self.answer(id, &Err(IngestError::Busy), effects);
            }
            Err(error) => {
                if !self.direct_delay.mq_refused(now_ms) {
                    self.outbox.withdraw(id);
                }
                match self.outbox.mq_refused(id) {
                    // mq may have it all the same.
                    Some(batch) => self.committer.note_possible_duplicate(now_ms, &batch.header.source),
                    None => {
                        self.sequencer.complete(id, false);
                        self.answer(id, &Err(IngestError::Unavailable(error)), effects);
                    }
                }
                if *self.committer.state() == CommitterState::Fenced {
                    self.fail_in_flight(effects);
                }
            }
        }
        self.append_direct(now_ms, effects);
    }

    /// Answers all requests that wait for this publication.
    pub(super) fn answer(
        &mut self,
        id: PublicationId,
        outcome: &Result<Durability, IngestError>,
        effects: &mut Vec<Effect>,
    ) {
        for caller in self.pending.remove(&id).unwrap_or_default() {
            self.pending_count -= 1;
            let PendingCaller { rows, joined: duplicate, last, .. } = caller;
            let answer = outcome.clone().map(|durability| IngestAck { rows, duplicate, durability, last });
            if let Ok(ack) = &answer {
                self.count(ack);
            }
            effects.push(Effect::Answer(caller.id, answer));
        }
    }

    fn count(&mut self, ack: &IngestAck) {
        if ack.duplicate {
            self.counted.duplicate_rows += u64::from(ack.rows);
        } else {
            self.counted.accepted_rows += u64::from(ack.rows);
        }
    }

    /// Publishes empty batches in place of those that mq did not accept.
    pub(super) fn fill_failed_spans(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if *self.committer.state() == CommitterState::Fenced {
            // kv may have the rows, by a direct append. The new owner sees whether it does.
            return;
        }
        let empty = self.sequencer.fill_failed_spans();
        effects.extend(empty.into_iter().map(|publication| publish_empty(now_ms, publication)));
    }

    /// An idle partition gets no batch that would show which offsets mq has trimmed. So it gets an empty one.
    pub(super) fn reveal_gap(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.committer.hides_gap() && self.lag_batches() == 0 && self.sequencer.in_flight() == 0 && !self.stopping {
            effects.push(publish_empty(now_ms, self.sequencer.probe()));
        }
    }

    /// Fills the gaps that earlier gates could not fill any more.
    pub(super) fn fill_predecessors_gaps(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let applied = self.committer.applied();
        // Rows that mq forgot before kv had them, or that only kv had, may have been acknowledged: such gaps stay, and answers state them.
        let has_all_offsets = applied.get(&SourceId::mq()).is_none_or(|offsets| offsets.beyond().is_empty());
        let is_complete = has_all_offsets && self.committer.is_complete();
        if *self.committer.state() == CommitterState::CaughtUp && self.committer.has_fenced() && is_complete {
            let empty = self.sequencer.fill_predecessors_gaps(applied);
            effects.extend(empty.into_iter().map(|publication| publish_empty(now_ms, publication)));
        }
    }
}

/// The batch of a publication; empty without a request.
fn batch(now_ms: i64, publication: Publication, request: Option<IngestRequest>) -> Batch {
    let Publication { source, span, table, schema, .. } = publication;
    let (rows, weighted, hours, body) = match request {
        Some(request) => (request.rows, request.weighted, request.hours, request.body),
        None => (0, false, None, Bytes::new()),
    };
    let time = BatchTime::watermark(now_ms);
    let header = BatchHeader { source, span, table, schema, rows, weighted, positioned: false, time, hours };
    Batch { header, body }
}

pub(super) fn publish_empty(now_ms: i64, publication: Publication) -> Effect {
    Effect::Publish(publication.id, batch(now_ms, publication, None))
}
