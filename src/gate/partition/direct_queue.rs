//! A queue of batches that go directly to kv, without mq, and of notes about those that were shed. Pure.
//!
//! Invariant: a batch is acknowledged only once the head of kv, or of its stand-in, covers it. Whenever the outcome of a chunk is in
//! doubt, its batches are queued again, and `Applied` shows whether they are counted.

use std::collections::VecDeque;

use holdfast_model::applied::{Applied, NewPart};
use holdfast_model::batch::Batch;
use holdfast_model::gap_note::GapNote;

use super::chunk_builder::ChunkBuilder;
use super::committer::CommitterLimits;
use super::events::CallerId;
use super::sequencer::PublicationId;

/// Who gets the acknowledgement once kv has a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckTarget {
    /// The clients whose rows this gate has sequenced.
    Publication(PublicationId),
    /// A capture that appends directly.
    Capture(CallerId),
    /// Nobody: mq has acknowledged the batch, and cannot be read or has lost it.
    Recovered,
    /// Nobody: a capture got its acknowledgement when only slaves' memory had the batch.
    Replayed,
    /// Nobody: the batch is a loss marker.
    Marker,
}

/// The direct appends of one partition.
#[derive(Debug, Default)]
pub struct DirectQueue {
    waiting: VecDeque<(AckTarget, Batch)>,
    /// In the chunk on its way to kv, or committed with it and not acknowledged yet.
    unacknowledged: VecDeque<(AckTarget, Batch)>,
    /// Gap notes that wait for a chunk, and those in the chunk on its way to kv.
    notes: Vec<GapNote>,
    notes_in_flight: Vec<GapNote>,
    /// Does slaves' memory replace kv?
    is_bypassed: bool,
    /// The last batches that only that memory has. kv, or the next stand-in, gets them again.
    stand_in_only: VecDeque<Batch>,
    stand_in_only_bytes: usize,
}

/// More notes than this wait only if kv is unavailable for long. Then the notes of a source are merged.
const MOST_NOTES: usize = 64;

impl DirectQueue {
    pub fn push(&mut self, target: AckTarget, batch: Batch) {
        self.waiting.push_back((target, batch));
    }

    pub fn set_bypassed(&mut self, is_bypassed: bool) {
        self.is_bypassed = is_bypassed;
    }

    /// Memory may lose a batch. A capture can read it from its database's log again; all others wait until kv is back.
    fn can_go(&self, target: AckTarget) -> bool {
        !self.is_bypassed || matches!(target, AckTarget::Capture(_) | AckTarget::Replayed)
    }

    fn next(&self) -> Option<usize> {
        self.waiting.iter().position(|(target, _)| self.can_go(*target))
    }

    /// Does a batch wait that can be appended now?
    pub fn can_append(&self) -> bool {
        self.next().is_some()
    }

    /// Does a batch wait that was acknowledged before and is not in `applied`?
    pub fn lacks_acknowledged(&self, applied: &Applied) -> bool {
        let is_new = |batch: &Batch| applied.admit(&batch.header.source, batch.header.span) != NewPart::None;
        let is_acknowledged = |target: &AckTarget| matches!(target, AckTarget::Recovered | AckTarget::Replayed);
        self.waiting.iter().any(|(target, batch)| is_acknowledged(target) && is_new(batch))
    }

    /// How many captures wait for an acknowledgement.
    pub fn waiting_captures(&self) -> usize {
        let all = self.waiting.iter().chain(&self.unacknowledged);
        all.filter(|(target, _)| matches!(target, AckTarget::Capture(_))).count()
    }

    pub fn add_note(&mut self, shed: GapNote) {
        let are_many = self.notes.len() >= MOST_NOTES;
        if let Some(last) = self.notes.iter_mut().rfind(|note| note.source == shed.source) {
            if last.join(&shed) {
                return;
            }
            if are_many {
                return last.merge(&shed);
            }
        }
        self.notes.push(shed);
    }

    pub fn has_notes(&self) -> bool {
        !self.notes.is_empty()
    }

    /// The notes, as batches for the next chunk.
    pub fn take_notes(&mut self) -> impl Iterator<Item = Batch> {
        self.notes_in_flight.append(&mut self.notes);
        self.notes_in_flight.iter().map(GapNote::to_batch)
    }

    /// Adds as many batches to the chunk as fit.
    pub fn fill(&mut self, chunk: &mut ChunkBuilder, applied: &mut Applied, limits: &CommitterLimits, now_ms: i64) {
        if self.is_bypassed {
            // mq could be read again and has the batch, so kv will get it from there.
            let is_counted = |batch: &Batch| applied.admit(&batch.header.source, batch.header.span) == NewPart::None;
            self.waiting.retain(|(target, batch)| *target != AckTarget::Recovered || !is_counted(batch));
        }
        while let Some(next) = self.next() {
            if !chunk.add(applied, &self.waiting[next].1, limits, now_ms) {
                break;
            }
            self.unacknowledged.extend(self.waiting.remove(next));
        }
    }

    /// kv has the notes.
    pub fn notes_committed(&mut self) {
        self.notes_in_flight.clear();
    }

    /// Are there batches to acknowledge? They are committed, unless a chunk is on its way.
    pub fn has_unacknowledged(&self) -> bool {
        !self.unacknowledged.is_empty()
    }

    /// kv has the batches: returns who gets the acknowledgements. Batches that only slaves' memory has are kept, up to `max_bytes`.
    pub fn acknowledge(&mut self, max_bytes: usize) -> Vec<AckTarget> {
        let mut targets = Vec::with_capacity(self.unacknowledged.len());
        for (target, batch) in std::mem::take(&mut self.unacknowledged) {
            targets.push(target);
            if self.is_bypassed && batch.size() <= max_bytes {
                self.stand_in_only_bytes += batch.size();
                self.stand_in_only.push_back(batch);
            }
        }
        while self.stand_in_only_bytes > max_bytes {
            self.stand_in_only_bytes -= self.stand_in_only.pop_front().map_or(0, |batch| batch.size());
        }
        targets
    }

    /// kv's head was read again. The last chunk may be in it or not, and so may batches that only a stand-in had: all are queued again.
    pub fn requeue(&mut self) {
        self.notes.splice(0..0, self.notes_in_flight.drain(..));
        let replayed = self.stand_in_only.drain(..).map(|batch| (AckTarget::Replayed, batch));
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = replayed.chain(self.unacknowledged.drain(..)).chain(waiting).collect();
        self.stand_in_only_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::settings::Settings;
    use holdfast_model::batch::{BatchHeader, BatchTime};
    use holdfast_model::id::SourceId;
    use holdfast_model::position::{Position, Span};

    fn batch(source: SourceId) -> Batch {
        let header = BatchHeader {
            source,
            span: Span::new(Position(0), Position(1)),
            table: "orders".into(),
            schema: 0,
            rows: 1,
            weighted: false,
            positioned: false,
            time: BatchTime::Unknown,
            hours: None,
        };
        Batch { header, body: Bytes::from_static(b"a row") }
    }

    /// The sources of the batches that go into the next chunk.
    fn fill(direct: &mut DirectQueue) -> Vec<SourceId> {
        let mut chunk = ChunkBuilder::default();
        direct.fill(&mut chunk, &mut Applied::default(), &Settings::for_tests().committer_limits(), 0);
        chunk.batches.into_iter().map(|batch| batch.header.source).collect()
    }

    #[test]
    fn i2_what_only_memory_has_is_given_to_kv_when_that_is_back_as_far_as_it_is_remembered() {
        let (request, stream) = (SourceId::Request(1), SourceId::Stream { name: "shop.orders".into(), incarnation: 1 });
        for (most_bytes, remembered) in [(10_000, vec![stream.clone()]), (0, vec![])] {
            let mut direct = DirectQueue::default();
            direct.set_bypassed(true);
            direct.push(AckTarget::Recovered, batch(request.clone()));
            assert!(!direct.can_append(), "a request waits for kv");
            direct.push(AckTarget::Capture(7), batch(stream.clone()));
            assert_eq!((fill(&mut direct), direct.waiting_captures()), (vec![stream.clone()], 1));
            assert_eq!((direct.acknowledge(most_bytes), direct.waiting_captures()), (vec![AckTarget::Capture(7)], 0));
            direct.requeue();
            assert_eq!(fill(&mut direct), remembered, "another owner may lack it");
            direct.acknowledge(most_bytes);
            direct.set_bypassed(false);
            direct.requeue();
            assert_eq!(fill(&mut direct), [remembered, vec![request.clone()]].concat());
            direct.acknowledge(most_bytes);
            direct.requeue();
            assert!(!direct.can_append());
        }
    }
}
