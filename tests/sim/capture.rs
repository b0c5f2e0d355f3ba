//! A capture: reads a source's log, publishes spans, gives gates what mq refuses, publishes again what mq has not
//! acknowledged, and after a crash reads again from its checkpoint, with other cuts. Checkpoints come from production
//! code. The log is a list, and it is cut more irregularly than in production.
//!
//! Invariant: the checkpoint never passes a change that mq has not acknowledged (I2).

use std::sync::Arc;

use holdfast::capture::checkpoint::acks::{AckTracker, CheckpointCandidate};
use holdfast::model::commit::CommitMarker;

use holdfast::model::applied::{NewPart, Progress};
use holdfast::model::batch::{Batch, BatchTime};
use holdfast::model::id::{PartitionId, SourceId};
use holdfast::model::position::{Position, Span};
use holdfast::rpc::direct_append::DirectAppendOutcome;
use holdfast::tiers::TierError;
use holdfast::tiers::mq::Offset;

use crate::assigner::{Kind, Task};
use crate::bugs::Bug;
use crate::calls::{ActorId, Call, Operation};
use crate::event::Event;
use crate::shop::{self, Change, Orders, PARTITIONS};
use crate::world::{Role, World};

pub const CAPTURE_NODE: usize = 6;
const MOST_UNDER_WAY: usize = 8;

pub struct Capture {
    pub actor: ActorId,
    orders: Orders,
    /// All changes; the first has the number 1. `None`: a commit.
    log: Vec<Option<Change>>,
    /// The true time of each change.
    made_ms: Vec<i64>,
    cursor: u64,
    sent: [u64; PARTITIONS as usize],
    /// Acknowledged spans of each partition: the others are published again.
    acknowledged: [Progress; PARTITIONS as usize],
    acknowledging: AckTracker,
    /// Spans that gates have stored or shed. They are not sent to them again.
    given: [Progress; PARTITIONS as usize],
    checkpoint: u64,
}

pub fn source() -> SourceId {
    SourceId::Stream { name: shop::STREAM.into(), incarnation: 1 }
}

/// Distance between the positions of two changes. With 1, a row that is inserted right after another was deleted could
/// not be told from it.
const APART: u64 = 2;

/// The position of the change with this number.
fn at(number: u64) -> Position {
    Position(u128::from(number * APART))
}

fn number(position: Position) -> u64 {
    position.0 as u64 / APART
}

fn span(from: u64, to: u64) -> Span {
    Span::new(at(from), at(to))
}

impl Capture {
    pub fn new() -> Self {
        Self {
            actor: 0,
            orders: Orders::default(),
            log: Vec::new(),
            made_ms: Vec::new(),
            cursor: 0,
            sent: [0; PARTITIONS as usize],
            acknowledged: Default::default(),
            acknowledging: AckTracker::new(&[Position::ZERO], PARTITIONS),
            given: Default::default(),
            checkpoint: 0,
        }
    }

    fn begin(&mut self, actor: ActorId) {
        let from = self.checkpoint;
        let mut acknowledged = Progress::default();
        acknowledged.add(span(0, from), 0);
        (self.actor, self.cursor, self.sent) = (actor, from, [from; PARTITIONS as usize]);
        self.acknowledged = std::array::from_fn(|_| acknowledged.clone());
        self.acknowledging = AckTracker::new(&[at(from)], PARTITIONS);
        self.given = Default::default();
    }

    pub fn positions(&self) -> u64 {
        self.log.len() as u64
    }

    fn is_commit(&self, number: u64) -> bool {
        self.log[number as usize - 1].is_none()
    }

    /// The changes of all transactions that have ended by this position.
    pub fn committed(&self, position: Position) -> impl Iterator<Item = &Change> + Clone {
        let end = self.log[..number(position) as usize].iter().rposition(Option::is_none);
        self.log[..end.unwrap_or(0)].iter().flatten()
    }

    fn acknowledge(&mut self, partition: PartitionId, span: Span, now_ms: i64) {
        self.acknowledged[usize::from(partition.0)].add(span, now_ms);
        self.acknowledging.acknowledged(0, partition, span);
    }

    /// Everything up to here was read. It can be the checkpoint once mq has acknowledged it.
    fn cut(&mut self, now_ms: i64) {
        let (to, resume) = (at(self.cursor), Default::default());
        let mq_from = Arc::default();
        self.acknowledging.add_candidate(CheckpointCandidate { to, at_ms: now_ms, resume, mq_from });
    }
}

impl World {
    pub fn capture_tick(&mut self) {
        let next_ms = self.about(self.plan.capture_every_ms);
        self.after(next_ms, Event::Capture);
        if self.trouble {
            for _ in 0..self.random.between(0, 2) {
                for change in self.capture.orders.change(&mut self.random, 0) {
                    let position = at(self.capture.positions() + 1);
                    self.truth.changed(position, &change.order);
                    self.capture.log.push(Some(change));
                }
            }
        }
        if self.plan.has_transactions && self.trouble {
            self.capture.log.push(None);
        }
        self.capture.made_ms.resize(self.capture.log.len(), self.now_ms);
        let node = &self.nodes[CAPTURE_NODE];
        let busy = self.actors.get(&self.capture.actor).is_none_or(|actor| actor.under_way > MOST_UNDER_WAY);
        if !node.is_up || node.stopped_until_ms > self.now_ms || busy {
            return;
        }
        // Faster once the faults have ended, so that the rest is published in time.
        let step = self.random.between(1, if self.trouble { 5 } else { 20 }) as u64;
        let was_within = self.capture.cursor > 0 && !self.capture.is_commit(self.capture.cursor);
        self.capture.cursor = self.capture.positions().min(self.capture.cursor + step);
        // Every other cut may split a transaction.
        let ends_transaction = self.plan.has_transactions && was_within;
        while ends_transaction && !self.capture.is_commit(self.capture.cursor) {
            self.capture.cursor += 1;
        }
        self.capture.cut(self.now_ms);
        for partition in shop::partitions() {
            let (sent, cursor) = (self.capture.sent[usize::from(partition.0)], self.capture.cursor);
            if sent < cursor && (ends_transaction || self.random.percent(70)) {
                self.capture.sent[usize::from(partition.0)] = cursor;
                self.publish_span(partition, sent, cursor);
            }
        }
        self.now_and_then_again();
        if !self.trouble {
            shop::partitions().for_each(|partition| self.publish_again(partition));
        }
        if self.random.percent(30) {
            if let Some(whole) = self.capture.acknowledging.take_complete() {
                self.capture.checkpoint = number(whole.to);
            }
            if self.bug == Some(Bug::CheckpointByCursor) {
                self.capture.checkpoint = self.capture.cursor;
            }
        }
    }

    /// Publishes again what mq has not acknowledged, beside new changes.
    fn now_and_then_again(&mut self) {
        let partition = *self.random.pick(&[PartitionId(0), PartitionId(1)]);
        if self.random.percent(40) {
            self.publish_again(partition);
        }
    }

    fn publish_again(&mut self, partition: PartitionId) {
        let high = number(self.capture.acknowledged[usize::from(partition.0)].high());
        let sent = self.capture.sent[usize::from(partition.0)];
        if high < sent {
            let to = sent.min(high + self.random.between(1, 7) as u64);
            self.publish_span(partition, high, to);
        }
    }

    fn publish_span(&mut self, partition: PartitionId, from: u64, to: u64) {
        let batch = self.batch_of(partition, from, to);
        self.send(Call { from: self.capture.actor, partition, operation: Operation::Capture(span(from, to), batch) });
    }

    fn batch_of(&self, partition: PartitionId, from: u64, to: u64) -> Batch {
        let changes: Vec<(Position, &Change)> = (from..to)
            .filter_map(|index| Some((at(index + 1), self.capture.log[index as usize].as_ref()?)))
            .filter(|(_, change)| change.order.partition() == partition)
            .collect();
        // All changes before this time are within the span.
        let next_ms = self.capture.made_ms.get(to as usize).copied().unwrap_or(self.now_ms);
        let at_ms = next_ms + self.nodes[CAPTURE_NODE].clock_off_ms;
        let mut batch = shop::positioned_batch(source(), span(from, to), &changes, BatchTime::watermark(at_ms));
        if self.capture.is_commit(to) || self.bug == Some(Bug::MarkerWithinTransaction) {
            CommitMarker::new([(&source(), at(to))]).put_behind(&mut batch);
        }
        batch
    }

    pub fn captured(&mut self, partition: PartitionId, span: Span, result: Result<Offset, TierError>) {
        match result {
            Ok(offset) => {
                self.truth.acknowledged(partition, offset, self.now_ms);
                self.capture.acknowledge(partition, span, self.now_ms);
            }
            Err(_) if self.capture.given[usize::from(partition.0)].admit(span) == NewPart::None => {}
            Err(_) => self.send_directly(partition, span),
        }
    }

    /// Sends the partition's gate a span that mq refused, or whose outcome is unknown.
    fn send_directly(&mut self, partition: PartitionId, span: Span) {
        let gate = self.believed_owner(CAPTURE_NODE, Task { kind: Kind::Gate, partition });
        let Some(to) = gate.filter(|to| self.gets_to(CAPTURE_NODE, *to)) else { return };
        let batch = self.batch_of(partition, number(span.from), number(span.to));
        self.truth.sent_directly(partition, &batch);
        let delay_ms = self.random.between(0, 3);
        self.after(delay_ms, Event::DirectBatch { to, batch: Box::new(batch) });
    }

    /// The gate's reply. mq gets the span later in any case.
    pub fn direct_outcome(&mut self, partition: PartitionId, span: Span, outcome: &DirectAppendOutcome) {
        if let DirectAppendOutcome::Shed { rows } = outcome {
            self.tally.shed_captured += u64::from(*rows);
        }
        if !matches!(outcome, DirectAppendOutcome::Failed { .. }) {
            self.capture.given[usize::from(partition.0)].add(span, self.now_ms);
        }
        if *outcome == DirectAppendOutcome::Committed && self.bug == Some(Bug::CheckpointWithoutMq) {
            self.capture.acknowledge(partition, span, self.now_ms);
        }
    }

    pub fn restart_capture(&mut self) {
        let actor = self.new_actor(CAPTURE_NODE, PartitionId(0), Role::Other);
        self.capture.begin(actor);
    }

    /// Whether mq has every change of the source.
    pub fn is_captured(&self) -> bool {
        let all = span(0, self.capture.positions());
        let has = |partition| self.truth.in_mq(partition).admit(&source(), all) == NewPart::None;
        self.capture.acknowledging.high() == all.to && shop::partitions().all(has)
    }
}
