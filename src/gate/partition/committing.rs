//! The part of the gate that moves batches from mq to kv: it carries out the committer's decisions. Pure.
//!
//! Invariant: a batch that mq acknowledged here and then lost is appended to kv directly (design I2).

use holdfast_model::applied::NewPart;
use holdfast_model::batch::{Batch, Chunk};
use holdfast_model::id::BatchKind;

use super::committer::{CommitterState, OperatorNote};
use super::direct_queue::AckTarget;
use super::events::Effect;
use super::outbox::UnreadBatch;
use super::retention::Retention;
use super::{PartitionGate, committer};

impl PartitionGate {
    pub(super) fn step_committer(&mut self, now_ms: i64, input: committer::Input, effects: &mut Vec<Effect>) {
        let committer_effects = self.committer.step(now_ms, input);
        self.mq_end = self.mq_end.max(self.committer.mq_end());
        for effect in committer_effects {
            let effect = match effect {
                committer::Effect::ReadHead => Effect::ReadHead,
                committer::Effect::ReadTip => Effect::ReadTip,
                committer::Effect::ReadMq { from } => Effect::ReadMq { from },
                committer::Effect::AwaitMq { from } => Effect::AwaitMq { from },
                committer::Effect::Probe { at_ms, from } => Effect::Probe { at_ms, from },
                committer::Effect::Append(append) => Effect::Append(append),
                committer::Effect::Committed(chunk) => {
                    self.committed(&chunk);
                    let committed_offset = self.committer.committed_offset();
                    self.recover_lost(now_ms, |unread| unread.offset < committed_offset, effects);
                    Effect::Push(chunk)
                }
                committer::Effect::Acknowledge(targets) => {
                    self.acknowledge(now_ms, &targets, effects);
                    continue;
                }
                // mq has nothing more to read. If kv lacks a batch that mq had acknowledged by then, mq has lost it.
                committer::Effect::CaughtUp { at_ms, .. }
                    if self.recover_lost(now_ms, |unread| unread.acked_ms < at_ms, effects) =>
                {
                    continue;
                }
                committer::Effect::CaughtUp { tip, at_ms } => Effect::CaughtUp { tip, at_ms },
                committer::Effect::RetryAfter { after_ms } => Effect::RetryAfter { after_ms },
                committer::Effect::Note(note) => {
                    match note {
                        OperatorNote::TookOver { offset, .. } => {
                            let seen_ms = self.committer.applied().iter().map(|(_, progress)| progress.seen_ms()).max();
                            seen_ms.into_iter().for_each(|seen_ms| self.arrivals.seen(seen_ms));
                            if !self.is_bypassed {
                                self.arrivals.kv_was_read();
                            }
                            self.retention.head_read(offset);
                        }
                        // The offsets from there on belong to other batches now.
                        OperatorNote::MqWentBack { .. } => {
                            (self.mq_end, self.retention) = (self.committer.mq_end(), self.new_retention());
                            self.recover_lost(now_ms, |_| true, effects);
                        }
                        OperatorNote::Fenced { .. } => self.fail_in_flight(effects),
                        OperatorNote::Failed(_) | OperatorNote::MqTrimmed { .. } => {}
                    }
                    Effect::Note(note)
                }
            };
            effects.push(effect);
        }
        if *self.committer.state() == CommitterState::MqDown && self.outbox.has_unread() {
            self.recover_lost(now_ms, |_| true, effects);
        }
    }

    /// Appends to kv what mq has acknowledged here, and has lost or cannot be read. `false`: kv has all of it.
    pub(super) fn recover_lost(
        &mut self,
        now_ms: i64,
        is_due: impl Fn(&UnreadBatch) -> bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let committer = &self.committer;
        let is_counted = |unread: &UnreadBatch| {
            let header = &unread.batch.header;
            match unread.offset < committer.committed_offset() {
                true => committer.has_counted(now_ms, header),
                // It was not read yet, so its key cannot be pruned.
                false => committer.applied().admit(&header.source, header.span) == NewPart::None,
            }
        };
        let lost = self.outbox.take_lost(is_due, is_counted);
        let (is_any, is_mq_down) = (!lost.is_empty(), *self.committer.state() == CommitterState::MqDown);
        if is_any && !is_mq_down {
            self.send_marker(now_ms, effects);
        }
        for batch in lost {
            self.committer.note_possible_duplicate(now_ms, &batch.header.source);
            if !is_mq_down {
                // mq has lost it, and gets it again.
                self.outbox.backfill_later(batch.clone());
            }
            self.step_committer(now_ms, committer::Input::Direct(AckTarget::Recovered, batch), effects);
        }
        is_any
    }

    pub(super) fn new_retention(&self) -> Retention {
        Retention::new(self.settings.mq_keep.as_i64())
    }

    fn committed(&mut self, chunk: &Chunk) {
        self.counted.committed_rows += chunk.rows() as u64;
        for Batch { header, .. } in &chunk.batches {
            self.outbox.committed(header);
            header.time.created_ms().into_iter().for_each(|created_ms| self.arrivals.committed(created_ms));
        }
        let is_of_mq = |batch: &&Batch| match batch.header.source.kind() {
            BatchKind::MqOffsets | BatchKind::LossMarker { .. } => false,
            BatchKind::Captured { .. }
            | BatchKind::Retraction { .. }
            | BatchKind::Pushed { .. }
            | BatchKind::Request
            | BatchKind::GapNote { .. }
            | BatchKind::View => true,
        };
        self.counted.committed_batches += chunk.batches.iter().filter(is_of_mq).count() as u64;
        self.counted.committed_chunks += 1;
        self.sequencer.committed(chunk.batches.iter().map(|batch| &batch.header.source));
    }
}
