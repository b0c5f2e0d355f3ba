//! Moves batches from mq into kv's chain of chunks, together with batches that are appended directly, without mq. Pure.
//!
//! Invariant: kv's head is the only truth. Whenever the outcome of a write is in doubt, the state held here is dropped and the head
//! is read again. A batch is skipped only when `Applied` covers all of it, and it is never rewritten. A chunk id is used once, even if
//! its append failed or kv went back. A chunk names the offsets of mq that it stands for, so that offsets which mq forgot too early
//! are a gap for every reader that has not counted them (design §5, I2, I3, I5).
//!
//! In Kafka's words: a consumer that stores its offset together with its output, in one transaction.

pub mod idle;

use std::collections::VecDeque;

use holdfast_model::applied::{Applied, NewPart};
use holdfast_model::batch::{Batch, BatchHeader, BatchTime, Chunk};
use holdfast_model::id::{Epoch, SourceId, Tip};
use holdfast_tiers::TierError;
use holdfast_tiers::kv::{Append, Head};
use holdfast_tiers::mq::{MqRead, Offset};

use super::baseline::BaselineCoverage;
use super::chunk_builder::{ChunkBuilder, mq_offsets};
pub use super::committer_events::{CommitterLimits, CommitterState, Effect, Input, OperatorNote};
use super::direct_queue::{AckTarget, DirectQueue};
use super::idempotency_keys::IdempotencyKeys;
use super::truncation_check::{TruncationCheck, TruncationOutcome, is_counted};

/// How many batches before kv's offset are verified whenever this gate takes kv's head over.
const VERIFIED_AT_TAKEOVER: u64 = 16;
/// A partition may get its new leader after mq as a whole is back, and then nothing ends its pause.
const MQ_PAUSE_MAX_MS: u64 = 1_000;

/// The committer of one partition.
#[derive(Debug)]
pub struct ChunkCommitter {
    epoch: Epoch,
    limits: CommitterLimits,
    state: CommitterState,
    /// kv's head as it will be once everything in flight has succeeded.
    head: Head,
    /// The mq offset that kv has.
    committed_offset: Offset,
    /// The first offset that the next chunk stands for. Differs from `committed_offset` where mq has trimmed or lost offsets.
    chunk_start: Offset,
    /// Read from mq and not yet in a chunk. Begins at `head.offset`.
    queue: VecDeque<(Offset, Batch)>,
    direct: DirectQueue,
    baseline: BaselineCoverage,
    /// Where mq ended at the last read, and when that read was sent.
    mq_end: Offset,
    mq_read_ms: i64,
    /// The end of mq at an earlier time. Once chunks reach it, everything that mq had at that time is counted. Where rows never stop
    /// coming, nothing else would show that.
    pending_watermark: Option<(i64, Offset)>,
    /// Failures of mq since it was last read.
    mq_failures: u32,
    truncation: TruncationCheck,
    /// Is the pause before the next read of mq still running?
    is_mq_down: bool,
    /// The highest number of any chunk id, given here or seen in a head.
    last_number: u64,
    kv_failures: u32,
    /// kv's last error, until kv works again.
    kv_error: Option<TierError>,
    /// When kv's head was last requested.
    head_requested_ms: i64,
    /// When the head was requested that came last.
    head_read_ms: Option<i64>,
    /// The head was verified, and no probe of mq has ended since.
    owes_probe: bool,
    /// Since when kv has a chunk of this gate. Earlier gates notice it when they next read the head.
    fenced_predecessor_ms: Option<i64>,
    keys: IdempotencyKeys,
    /// The latest arrival that the gate has given, Unix milliseconds. After a gate whose clock was ahead, that is in the future.
    arrivals_ms: i64,
    /// False: no key is forgotten for its age (design I15).
    is_clock_confirmed: bool,
}

impl ChunkCommitter {
    /// `epoch` must be above that of every earlier gate.
    pub fn new(epoch: Epoch, limits: CommitterLimits) -> Self {
        Self {
            epoch,
            limits,
            state: CommitterState::Init,
            head: Head::default(),
            committed_offset: 0,
            chunk_start: 0,
            queue: VecDeque::new(),
            direct: DirectQueue::default(),
            baseline: BaselineCoverage::default(),
            mq_end: 0,
            mq_read_ms: 0,
            pending_watermark: None,
            mq_failures: 0,
            truncation: TruncationCheck::default(),
            is_mq_down: false,
            last_number: 0,
            kv_failures: 0,
            kv_error: None,
            head_requested_ms: i64::MIN,
            head_read_ms: None,
            owes_probe: false,
            fenced_predecessor_ms: None,
            arrivals_ms: i64::MIN,
            is_clock_confirmed: true,
            keys: IdempotencyKeys::new(limits.keys_remembered, limits.keys_remembered_for_ms),
        }
    }

    pub fn state(&self) -> &CommitterState {
        &self.state
    }

    pub fn kv_error(&self) -> Option<&TierError> {
        self.kv_error.as_ref()
    }

    pub fn tip(&self) -> Tip {
        self.head.tip
    }

    /// The mq offset that kv has.
    pub fn committed_offset(&self) -> Offset {
        self.committed_offset
    }

    /// False until the first head has come.
    pub fn knows_offset(&self) -> bool {
        self.head_read_ms.is_some()
    }

    /// When kv, or its stand-in, last showed that it has the committed offset; `None`: kv was switched since.
    pub fn head_read_ms(&self) -> Option<i64> {
        self.head_read_ms.filter(|_| self.baseline.has_read_head())
    }

    /// The next mq offset to read.
    pub fn next_offset(&self) -> Offset {
        self.head.offset
    }

    pub fn mq_end(&self) -> Offset {
        self.mq_end
    }

    /// Is it certain that no earlier gate can append any more?
    pub fn has_fenced(&self) -> bool {
        self.head.tip.epoch == self.epoch
    }

    /// Does kv have every acknowledged batch that mq does not have?
    pub fn is_complete(&self) -> bool {
        self.baseline.is_complete() && !self.direct.lacks_acknowledged(&self.head.applied)
    }

    /// Has mq trimmed offsets, and no chunk shows that? A gap shows only below an offset that a chunk stands for.
    pub fn hides_gap(&self) -> bool {
        let stated = self.head.applied.get(&SourceId::mq()).map_or(0, |offsets| offsets.top().0);
        stated < u128::from(self.committed_offset)
    }

    /// Captures that wait for kv.
    pub fn waiting_captures(&self) -> usize {
        self.direct.waiting_captures()
    }

    /// What is counted, as far as this gate knows.
    pub fn applied(&self) -> &Applied {
        &self.head.applied
    }

    /// Is a batch counted that mq had?
    pub fn has_counted(&self, now_ms: i64, header: &BatchHeader) -> bool {
        // Finding out which keys may be pruned takes a walk over all requests, so `Applied` is asked first.
        self.head.applied.admit(&header.source, header.span) == NewPart::None
            || is_counted(&self.head.applied, header, self.keys.pruned_until_ms(now_ms, &self.head.applied))
    }

    pub fn set_clock_confirmed(&mut self, is_confirmed: bool) {
        self.is_clock_confirmed = is_confirmed;
    }

    /// kv's head gets this time with the next offsets, so that later gates go on above it.
    pub fn note_arrivals(&mut self, last_ms: i64) {
        self.arrivals_ms = last_ms;
    }

    /// This request is appended directly, but mq may have it, too.
    pub fn note_possible_duplicate(&mut self, now_ms: i64, source: &SourceId) {
        self.keys.note_possible_duplicate(now_ms, source);
    }

    /// Was this request counted, and its key pruned since? Then it would count again if it came from mq.
    pub fn has_pruned(&self, now_ms: i64, header: &BatchHeader) -> bool {
        self.keys.has_pruned(now_ms, &self.head.applied, header)
    }

    /// Everything that mq had at `at_ms` was read, and mq has accepted something since it last refused anything.
    pub fn mq_read_to_end(&mut self, now_ms: i64, at_ms: i64) {
        self.keys.mq_read_to_end(now_ms, at_ms);
    }

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        self.owes_probe &= !matches!(input, Input::Probed { .. } | Input::Head(_) | Input::Appended(_));
        let effects = self.handle(now_ms, input);
        if effects.iter().any(|effect| matches!(effect, Effect::ReadHead | Effect::ReadTip)) {
            self.head_requested_ms = now_ms;
        }
        if effects.iter().any(|effect| matches!(effect, Effect::ReadMq { .. })) {
            self.mq_read_ms = now_ms;
        }
        effects
    }

    fn handle(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        match (std::mem::replace(&mut self.state, CommitterState::ReadingHead), input) {
            // The masters' word is enough. kv may have lost the new gate's writes, and would then accept rows whose span the new gate has
            // filled with an empty batch in mq.
            (CommitterState::Fenced, _) | (_, Input::Replaced) => self.enter(CommitterState::Fenced, vec![]),

            // --- kv's head ---
            (CommitterState::Init, Input::Start)
            | (CommitterState::BackingOff | CommitterState::MqDown, Input::Retry) => self.read_head(),
            (CommitterState::ReadingHead, Input::Head(Ok(head))) => self.take_over(now_ms, head),
            (CommitterState::VerifyingHead, Input::Head(Ok(head))) if head.tip == self.head.tip => {
                self.baseline.head_read(&head.applied);
                self.head_verified()
            }
            (CommitterState::VerifyingHead, Input::Head(Ok(head))) => self.take_over(now_ms, head),
            (CommitterState::VerifyingHead, Input::Tip(Ok(tip)))
                if tip == self.head.tip && self.baseline.has_read_head() =>
            {
                self.head_verified()
            }
            (CommitterState::VerifyingHead, Input::Tip(Ok(_))) => self.read_head(),
            (CommitterState::ReadingHead | CommitterState::VerifyingHead, Input::Head(Err(error)))
            | (CommitterState::VerifyingHead, Input::Tip(Err(error))) => self.kv_failed(error),

            // --- mq ---
            // kv was switched during the read.
            (CommitterState::ReadingMq, Input::Mq(_)) if !self.baseline.has_read_head() => self.read_head(),
            (CommitterState::ReadingMq, Input::Mq(Ok(read))) => self.mq_read(now_ms, read),
            (CommitterState::CaughtUp, Input::Arrived(Ok(()))) => self.read_mq(),
            (CommitterState::CaughtUp, Input::Probed { at_ms, read: Ok(read) }) => self.mq_probed(at_ms, &read),
            (CommitterState::ReadingMq, Input::Mq(Err(error)))
            | (CommitterState::CaughtUp, Input::Arrived(Err(error))) => self.mq_failed(now_ms, error),

            // --- appends ---
            (CommitterState::Appending(chunk), Input::Appended(Ok(()))) => self.committed(now_ms, chunk),
            // Another gate wrote, or kv lost writes. The first time, the head is read without a pause.
            (CommitterState::Appending(_), Input::Appended(Err(TierError::Moved { .. }))) if self.kv_failures == 0 => {
                self.kv_failures = 1;
                self.read_head()
            }
            (CommitterState::Appending(_), Input::Appended(Err(error))) => self.kv_failed(error),

            // --- in any state ---
            (state @ (CommitterState::CaughtUp | CommitterState::MqDown), Input::Heartbeat) => self.idle(now_ms, state),
            (state, Input::Shed(note)) => {
                self.direct.add_note(note);
                self.enter(state, vec![])
            }
            (state, Input::Direct(target, batch)) => {
                self.direct.push(target, batch);
                // A loss marker waits for the rows that it goes with; they follow at once.
                let can_append = matches!(state, CommitterState::CaughtUp | CommitterState::MqDown);
                if can_append && target != AckTarget::Marker {
                    self.fill_chunk(now_ms)
                } else {
                    self.enter(state, vec![])
                }
            }
            (state, Input::KvSwitched(is_bypassed)) if is_bypassed != self.baseline.is_bypassed() => {
                self.kv_switched(is_bypassed, state)
            }
            // mq's pause ended while kv was busy: mq is read next.
            (state, Input::Retry) => {
                self.is_mq_down = false;
                self.enter(state, vec![])
            }
            // A wait for mq that began in an earlier state has failed. mq may have lost batches, so the next read verifies the last ones.
            (state, Input::Arrived(Err(_))) => {
                self.mq_failures = self.mq_failures.max(1);
                self.enter(state, vec![])
            }
            // Too late, too early, or known already.
            (state, Input::Heartbeat | Input::Probed { .. } | Input::Arrived(Ok(())) | Input::KvSwitched(_)) => {
                self.enter(state, vec![])
            }
            (state, input) => panic!("{input:?} cannot happen while {}", state.name()),
        }
    }

    fn enter(&mut self, state: CommitterState, effects: Vec<Effect>) -> Vec<Effect> {
        self.state = state;
        effects
    }

    // --- kv's head ---

    fn read_head(&mut self) -> Vec<Effect> {
        self.enter(CommitterState::ReadingHead, vec![Effect::ReadHead])
    }

    fn head_verified(&mut self) -> Vec<Effect> {
        (self.head_read_ms, self.owes_probe) = (Some(self.head_requested_ms), true);
        self.read_mq()
    }

    /// Goes on from kv's head.
    fn take_over(&mut self, now_ms: i64, head: Head) -> Vec<Effect> {
        let is_first = self.head_read_ms.replace(self.head_requested_ms).is_none();
        // An epoch is used once: another gate with this epoch may have given the same positions to other rows.
        if head.tip.epoch > self.epoch || (is_first && head.tip.epoch == self.epoch) {
            return self.enter(CommitterState::Fenced, vec![Effect::Note(OperatorNote::Fenced { found: head.tip })]);
        }
        self.fenced_predecessor_ms =
            (head.tip.epoch == self.epoch).then(|| self.fenced_predecessor_ms.unwrap_or(now_ms));
        self.last_number = self.last_number.max(head.tip.number);
        (self.committed_offset, self.chunk_start, self.pending_watermark) = (head.offset, head.offset, None);
        self.queue.clear();
        self.direct.requeue();
        self.baseline.head_read(&head.applied);
        self.head = head;
        if is_first {
            self.keys.take_over(now_ms, &self.head.applied);
        }
        // mq may have lost its tail unnoticed, and filled the offsets with other batches.
        let verified = if self.limits.read_again == 0 { 0 } else { VERIFIED_AT_TAKEOVER };
        self.truncation.begin(self.head.offset, verified, 0);
        let note = Effect::Note(OperatorNote::TookOver { tip: self.head.tip, offset: self.head.offset });
        let mut effects = self.read_mq();
        effects.insert(0, note);
        effects
    }

    /// kv's stand-in takes over, or kv itself again. Its head is read before anything is appended, and errors of the other one do not
    /// count for it. If an answer is due, it comes first: as a failure, since it is of the other one.
    fn kv_switched(&mut self, is_bypassed: bool, state: CommitterState) -> Vec<Effect> {
        self.direct.set_bypassed(is_bypassed);
        self.baseline.kv_switched(is_bypassed, &self.head.applied);
        (self.kv_failures, self.kv_error, self.fenced_predecessor_ms) = (0, None, None);
        match state {
            CommitterState::BackingOff | CommitterState::CaughtUp | CommitterState::MqDown => self.read_head(),
            state => self.enter(state, vec![]),
        }
    }

    fn kv_failed(&mut self, error: TierError) -> Vec<Effect> {
        if let TierError::Fenced { found, .. } = error {
            return self.enter(CommitterState::Fenced, vec![Effect::Note(OperatorNote::Fenced { found })]);
        }
        self.queue.clear();
        let after_ms = self.limits.retry.delay(self.kv_failures.saturating_add(1)).0;
        self.kv_failures = self.kv_failures.saturating_add(1);
        self.kv_error = Some(error.clone());
        self.enter(
            CommitterState::BackingOff,
            vec![Effect::Note(OperatorNote::Failed(error)), Effect::RetryAfter { after_ms }],
        )
    }

    // --- from mq ---

    fn read_mq(&mut self) -> Vec<Effect> {
        self.is_mq_down = false;
        let from = self.truncation.next().unwrap_or(self.head.offset);
        self.enter(CommitterState::ReadingMq, vec![Effect::ReadMq { from }])
    }

    fn read_mq_unless_down(&mut self) -> Vec<Effect> {
        if self.is_mq_down { self.enter(CommitterState::MqDown, vec![]) } else { self.read_mq() }
    }

    fn mq_read(&mut self, now_ms: i64, mut read: MqRead) -> Vec<Effect> {
        assert!(self.queue.is_empty(), "mq is read only when everything read before is in chunks");
        self.mq_end = read.end;
        self.pending_watermark.get_or_insert((self.mq_read_ms, read.end));
        if let Some(note) = self.move_into_range(&read) {
            let mut effects = self.read_mq();
            effects.insert(0, Effect::Note(note));
            return effects;
        }
        if std::mem::take(&mut self.mq_failures) > 0 {
            self.truncation.begin(self.head.offset, self.limits.read_again, read.low);
            return self.read_mq();
        }
        let pruned_until_ms =
            self.truncation.next().map_or(i64::MIN, |_| self.keys.pruned_until_ms(now_ms, &self.head.applied));
        let is_new = |header: &BatchHeader| !is_counted(&self.head.applied, header, pruned_until_ms);
        match self.truncation.check(&mut read, self.head.offset, is_new) {
            TruncationOutcome::Continue => return self.read_mq(),
            TruncationOutcome::Unchanged => {}
            TruncationOutcome::Diverged(from) => {
                let note = OperatorNote::MqWentBack { offset: self.head.offset, end: from };
                (self.head.offset, self.chunk_start) = (from, from);
                read.batches.retain(|(at, _)| *at >= from);
                let mut effects = self.mq_read(now_ms, read);
                effects.insert(0, Effect::Note(note));
                return effects;
            }
        }
        if read.batches.is_empty() && !self.direct.can_append() && self.head.offset >= self.committed_offset {
            let from = self.head.offset;
            return self.enter(CommitterState::CaughtUp, vec![Effect::AwaitMq { from }]);
        }
        self.queue.extend(read.batches);
        self.fill_chunk(now_ms)
    }

    /// If mq does not have the next offset, moves to one that it has, and says why.
    fn move_into_range(&mut self, read: &MqRead) -> Option<OperatorNote> {
        let offset = self.head.offset;
        if !(read.low..=read.end).contains(&offset) {
            self.pending_watermark = None;
        }
        if read.end < offset {
            // Only the last batches are read again: the keys of older requests may be pruned, and they would count twice.
            (self.head.offset, self.chunk_start) = (read.end, read.end);
            self.truncation.begin(read.end, self.limits.read_again, read.low);
            return Some(OperatorNote::MqWentBack { offset, end: read.end });
        }
        if read.low > offset {
            (self.head.offset, self.chunk_start) = (read.low, read.low);
            self.truncation = TruncationCheck::default();
            return Some(OperatorNote::MqTrimmed { from: offset, to: read.low });
        }
        None
    }

    fn mq_probed(&mut self, at_ms: i64, read: &MqRead) -> Vec<Effect> {
        if read.end < self.head.offset {
            // mq went back: nothing would ever arrive at the offset that is waited for.
            return self.read_mq();
        }
        // kv has everything, so its last error is over.
        self.kv_error = None;
        let is_end = read.batches.is_empty() && read.end == self.head.offset;
        let has_all = is_end && self.is_complete() && !self.hides_gap();
        let caught_up = has_all.then_some(Effect::CaughtUp { tip: self.head.tip, at_ms });
        self.enter(CommitterState::CaughtUp, caught_up.into_iter().collect())
    }

    /// kv still works, so direct appends go on.
    fn mq_failed(&mut self, now_ms: i64, error: TierError) -> Vec<Effect> {
        let after_ms = self.limits.retry.delay(self.mq_failures.saturating_add(1)).0.min(MQ_PAUSE_MAX_MS);
        (self.mq_failures, self.is_mq_down) = (self.mq_failures.saturating_add(1), true);
        let mut effects = vec![Effect::Note(OperatorNote::Failed(error)), Effect::RetryAfter { after_ms }];
        effects.extend(self.fill_chunk(now_ms));
        effects
    }

    // --- to kv ---

    /// Appends a chunk of what the queue and the direct appends hold, or reads on if that is nothing.
    fn fill_chunk(&mut self, now_ms: i64) -> Vec<Effect> {
        let mut chunk = ChunkBuilder::default();
        while let Some((offset, batch)) = self.queue.front() {
            if !chunk.add(&mut self.head.applied, batch, &self.limits, now_ms) {
                break;
            }
            self.head.offset = offset + 1;
            self.queue.pop_front();
        }
        let from_mq = chunk.batches.len();
        self.direct.fill(&mut chunk, &mut self.head.applied, &self.limits, now_ms);
        // Offsets of skipped batches are committed only now and then: after a crash the batches are skipped again. But that mq has trimmed
        // offsets, or ends earlier, is committed at once: otherwise the next gate would begin behind batches that fill the lost offsets.
        let skipped = self.head.offset.checked_sub(self.committed_offset);
        let are_few = skipped.is_some_and(|skipped| skipped < self.limits.skipped_offsets);
        if chunk.batches.is_empty() && self.chunk_start <= self.committed_offset && are_few {
            let acknowledged = self.acknowledge(now_ms);
            let mut effects = self.read_mq_unless_down();
            effects.splice(0..0, acknowledged);
            return effects;
        }
        self.append(now_ms, chunk, from_mq)
    }

    /// Appends the chunk, with the gap notes that wait. Its first `from_mq` batches are followed by the offsets of mq that it stands for, so
    /// that kv can tell which batches it alone has.
    fn append(&mut self, now_ms: i64, chunk: ChunkBuilder, from_mq: usize) -> Vec<Effect> {
        let ChunkBuilder { mut batches, mut sources, .. } = chunk;
        if self.chunk_start < self.head.offset {
            let is_reached = |(_, end): &mut (i64, Offset)| *end <= self.head.offset;
            let watermark = if self.is_complete() { self.pending_watermark.take_if(is_reached) } else { None };
            let time = watermark.map_or(BatchTime::Unknown, |(at_ms, _)| BatchTime::watermark(at_ms));
            let offsets = mq_offsets(self.chunk_start, self.head.offset, time);
            self.head.applied.add(&offsets.header.source, offsets.header.span, now_ms.max(self.arrivals_ms));
            sources.insert(offsets.header.source.clone());
            batches.insert(from_mq, offsets);
        }
        if !self.is_complete() {
            // Older rows are still missing here.
            let pushed = batches.iter_mut().filter(|batch| batch.header.source.is_pushed());
            pushed.for_each(|batch| batch.header.strip_watermark());
        }
        batches.extend(self.direct.take_notes());
        self.last_number += 1;
        let id = Tip::new(self.epoch, self.last_number);
        let chunk = Chunk { id, previous: self.head.tip, at_ms: now_ms, batches };
        let forget = self.prune_keys(now_ms);
        if chunk.previous == Tip::default() {
            // The head may be a seed, which kv itself lacks.
            sources.extend(self.head.applied.iter().map(|(source, _)| source.clone()));
        }
        let applied = self.head.applied.delta(&sources);
        let append = Append { chunk: chunk.clone(), offset: self.head.offset, applied, forget };
        self.enter(CommitterState::Appending(chunk), vec![Effect::Append(append)])
    }

    fn prune_keys(&mut self, now_ms: i64) -> Vec<SourceId> {
        let is_caught_up = self.queue.is_empty() && self.head.offset >= self.mq_end && !self.is_mq_down;
        let pruned = self.keys.prune(now_ms, &mut self.head.applied, is_caught_up && self.is_clock_confirmed);
        self.baseline.keys_pruned(&pruned);
        pruned
    }

    fn committed(&mut self, now_ms: i64, chunk: Chunk) -> Vec<Effect> {
        (self.kv_failures, self.kv_error) = (0, None);
        // A chained write proves the head as well as reading it does.
        self.head_read_ms = Some(chunk.at_ms);
        self.fenced_predecessor_ms = self.fenced_predecessor_ms.or(Some(now_ms));
        self.direct.notes_committed();
        self.head.tip = chunk.id;
        self.baseline.committed(&self.head.applied);
        (self.committed_offset, self.chunk_start) = (self.head.offset, self.head.offset);
        let mut effects: Vec<Effect> = self.acknowledge(now_ms).into_iter().collect();
        effects.push(Effect::Committed(chunk));
        // As long as mq works, it is read between two chunks, however many direct appends wait.
        let has_more = !self.queue.is_empty() || (self.is_mq_down && self.direct.can_append());
        effects.extend(if has_more { self.fill_chunk(now_ms) } else { self.read_mq_unless_down() });
        effects
    }
}

#[cfg(test)]
#[path = "committer_tests.rs"]
mod tests;
