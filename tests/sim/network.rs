//! Calls on their way to tiers and back: delays, losses and broken connections.
//!
//! Invariant: batches of one sender reach mq in the order in which they were sent. All other calls may overtake each
//! other.

use holdfast::gate::partition;
use holdfast::gate::partition::committer;
use holdfast::model::id::PartitionId;
use holdfast::slave::partition::events::Input;
use holdfast::slave::partition::file_tasks::FileTask;

use crate::bugs::Bug;
use crate::bypass::BYPASSED;
use crate::calls::{ActorId, Call, Operation, Reply, Tier};
use crate::checkers;
use crate::event::{Event, Fate};
use crate::faults::Fault;
use crate::shop;
use crate::world::{Link, World};

/// A call without a reply for this long has failed.
const PATIENCE_MS: i64 = 1_000;

impl World {
    pub fn send(&mut self, call: Call) {
        let Some(actor) = self.actors.get(&call.from) else { return };
        let (node, published_ms) = (actor.node, actor.published_ms);
        let tier = call.operation.tier();
        let is_bypassing = self.is_bypassing(&call);
        let slowness = self.nodes[node].slowness * if is_bypassing { 1 } else { self.tiers.slowness[tier as usize] };
        let mut at_ms = self.now_ms + self.random.between(0, 2) * slowness;
        let mut fate = match self.nodes[node].links[tier as usize] {
            _ if is_bypassing => self.fate(&call),
            Link::Good => self.fate(&call),
            Link::Cut => None,
            Link::CutBack => Some(Fate::AnswerLost),
        };
        if fate == Some(Fate::Good) && at_ms - self.now_ms > PATIENCE_MS {
            fate = Some(Fate::Late);
        }
        if fate == Some(Fate::Late) {
            at_ms = self.now_ms + PATIENCE_MS + self.random.between(0, 3_000);
        }
        let life = if is_bypassing { BYPASSED } else { self.tiers.lives[tier as usize] };
        let actor = self.actors.get_mut(&call.from).expect("just seen");
        actor.under_way += 1;
        let under_way = actor.under_way;
        if call.operation.is_publication() {
            at_ms = at_ms.max(published_ms);
            actor.published_ms = at_ms;
        }
        self.check(self.checkers.calls_are_bounded(under_way));
        if let Some(reason) = if is_bypassing { None } else { self.refusal(node, tier) } {
            return self.fail(&call, 0, &reason);
        }
        let Some(fate) = fate else {
            self.tally.hit(Fault::RequestLost);
            return self.fail(&call, PATIENCE_MS, "no answer in time");
        };
        if fate == Fate::Late {
            self.tally.hit(Fault::RequestLate);
            self.fail(&call, PATIENCE_MS, "no answer in time");
        }
        let in_order = call.operation.is_publication();
        let event = Event::Arrive { call: Box::new(call), life, fate, turn: self.nodes[node].bypass.number };
        if in_order { self.in_order(at_ms, event) } else { self.after(at_ms - self.now_ms, event) }
    }

    /// `None` if the call is lost.
    fn fate(&mut self, call: &Call) -> Option<Fate> {
        // A wait for new batches happens in mq, so it has no message to lose.
        if !self.trouble
            || matches!(call.operation, Operation::AwaitMq { .. })
            || !self.random.permille(self.plan.unsteady_permille)
        {
            return Some(Fate::Good);
        }
        match self.random.below(3) {
            0 => None,
            1 => Some(Fate::Late),
            _ => Some(Fate::AnswerLost),
        }
    }

    fn fail(&mut self, call: &Call, after_ms: i64, reason: &str) {
        let reply = match &call.operation {
            // What waits on the slave's disk can be read and written all the same.
            Operation::File(task) if !matches!(task, FileTask::Remove(_)) => {
                self.tiers.run_file_task(call.partition, task.clone(), false)
            }
            _ => call.failed(reason),
        };
        self.after(after_ms, Event::Reply { to: call.from, reply: Box::new(reply), of_kv: None });
    }

    /// A call reaches its tier.
    pub fn arrive(&mut self, mut call: Call, life: u32, fate: Fate, turn: u64) {
        let (tier, from) = (call.operation.tier(), call.from);
        // A crash of the sender may lose batches that were not sent yet.
        let is_orphan = !self.actors.contains_key(&from);
        if is_orphan && call.operation.is_publication() && self.random.percent(50) {
            return;
        }
        if life != BYPASSED && life != self.tiers.lives[tier as usize] && fate == Fate::Good {
            self.tally.hit(Fault::InFlightLost);
            return self.fail(&call, 0, "the connection broke");
        }
        let replies = fate == Fate::Good;
        if self.is_verbose
            && let Some(shown) = call.shown()
        {
            let target = if life == BYPASSED { "slaves" } else { tier.name() };
            self.log(|| format!("actor {from} to {target} of {}: {shown}, {fate:?}", call.partition));
        }
        self.before_execution(&mut call);
        let answer = if life == BYPASSED { self.execute_bypassed(&call) } else { self.execute(&call) };
        match answer {
            Some(mut answer) => {
                self.after_execution(&call, &mut answer);
                if fate == Fate::AnswerLost {
                    self.tally.hit(Fault::AnswerLost);
                    self.fail(&call, PATIENCE_MS, "no answer in time");
                } else if replies {
                    if life != BYPASSED {
                        self.answers(from, tier);
                    }
                    let slowness = self.tiers.slowness[tier as usize];
                    let delay_ms = (self.random.between(0, 2) * slowness).min(PATIENCE_MS);
                    let otherwise = || (turn, Box::new(call.failed("another place stands for it now")));
                    let of_kv = (tier == Tier::Kv).then(otherwise);
                    self.after(delay_ms, Event::Reply { to: from, reply: Box::new(answer), of_kv });
                }
            }
            None => {
                if let Operation::AwaitMq { from: offset } = call.operation {
                    let waiting = self.awaiting.entry(call.partition).or_default();
                    // A gate's wait takes the place of its earlier one.
                    let ended = waiting.extract_if(.., |(actor, _)| *actor == from).count();
                    if let Some(actor) = self.actors.get_mut(&from) {
                        actor.under_way = actor.under_way.saturating_sub(ended);
                    }
                    waiting.push((from, offset));
                }
            }
        }
    }

    /// Carries out a call, and lets the checkers see what it changed.
    pub fn execute(&mut self, call: &Call) -> Option<Reply> {
        let partition = call.partition;
        if let Operation::TrimMq { before } = &call.operation
            && self.tiers.is_up(Tier::Mq)
        {
            self.check_trim(partition, *before);
        }
        if call.operation.tier() == Tier::Cold && self.tiers.is_up(Tier::Cold) {
            match self.bug {
                Some(Bug::SpooledFilesDropped) => self.tiers.move_files(&crate::tiers::empty_cold()),
                _ => self.tiers.move_files(&self.tiers.cold),
            }
        }
        if let Operation::File(FileTask::Remove(names)) = &call.operation {
            self.tally.removed_files += 1;
            self.check(checkers::are_unneeded(&self.tiers, partition, names));
        }
        let answer = self.tiers.execute(call.clone())?;
        match (&call.operation, &answer) {
            (Operation::Publish(_, batch), Reply::Gate(partition::Input::Published(_, Ok(offset))))
            | (Operation::Capture(_, batch), Reply::Capture(_, _, Ok(offset))) => {
                self.truth.stored_in_mq(partition, *offset, batch);
                self.trace_event(self.truth.set_digest(partition));
                self.announce_arrival(partition, *offset + 1);
            }
            (
                Operation::Append(append),
                Reply::Gate(partition::Input::Committer(committer::Input::Appended(Ok(())))),
            ) => {
                self.trace_event(append.chunk.id.number);
                let checked = self.checkers.appended(&self.truth, partition, append);
                self.check(checked);
                for batch in &append.chunk.batches {
                    self.tally.direct_appends += u64::from(self.truth.stored_in_kv(partition, batch));
                }
            }
            (Operation::Rewind { .. }, Reply::Slave(Input::Rewound(Ok(())))) => {
                let checked = self.checkers.rewound(&self.tiers, partition);
                self.check(checked);
            }
            (Operation::Write(name, write), Reply::Slave(Input::Written(_, Ok(())))) => {
                self.trace_event(write.tip.number);
                let wrote = self.checkers.wrote(&self.truth, partition, *name, write);
                if wrote == Ok(true) {
                    let looked = self.checkers.look(&self.tiers, &self.truth, partition, *name);
                    self.check(looked);
                }
                self.check(wrote.map(|_| ()));
            }
            (Operation::PutSnapshot(snapshot), Reply::Slave(Input::SnapshotPut(Ok(())))) => {
                let checked = self.checkers.saved(&self.tiers, partition, snapshot);
                self.check(checked);
            }
            _ => {}
        }
        Some(answer)
    }

    fn check_trim(&mut self, partition: PartitionId, before: u64) {
        let low = self.tiers.mq_end(partition).low;
        if low < before {
            self.tally.mq_trims += 1;
            let mut forgotten =
                crate::tiers::now(holdfast::tiers::mq::Mq::read(&self.tiers.mq, partition, low, usize::MAX))
                    .expect("mq is up");
            forgotten.batches.retain(|(offset, _)| *offset < before);
            let head = self.tiers.head(partition);
            let copied = || self.tiers.copied(partition).0;
            self.check(self.checkers.trimmed(partition, &forgotten, &head, copied));
        }
    }

    fn announce_arrival(&mut self, partition: PartitionId, end: u64) {
        let Some(waiting) = self.awaiting.get_mut(&partition) else { return };
        let (ready, waiting_on): (Vec<_>, Vec<_>) = waiting.drain(..).partition(|(_, from)| end > *from);
        *waiting = waiting_on;
        for (actor, _) in ready {
            self.arrived(actor, Ok(()));
        }
    }

    fn arrived(&mut self, to: ActorId, result: Result<(), holdfast::tiers::TierError>) {
        let reply = Reply::Gate(partition::Input::Committer(committer::Input::Arrived(result)));
        let delay_ms = self.random.between(0, 2);
        self.after(delay_ms, Event::Reply { to, reply: Box::new(reply), of_kv: None });
    }

    /// mq is down: fails all waits for new batches.
    pub fn break_waits(&mut self) {
        for partition in shop::partitions() {
            for (actor, _) in self.awaiting.remove(&partition).unwrap_or_default() {
                self.arrived(actor, Err(Tier::Mq.failure("it is down")));
            }
        }
    }

    pub fn replied(&mut self, to: ActorId, mut reply: Reply, of_kv: Option<(u64, Box<Reply>)>) {
        if let Some(actor) = self.actors.get_mut(&to) {
            actor.under_way = actor.under_way.saturating_sub(1);
            let now = self.nodes[actor.node].bypass.number;
            // As `tiers::stand_in::active_kv` does in production.
            if let Some((_, otherwise)) = of_kv.filter(|(turn, _)| *turn != now) {
                reply = *otherwise;
            }
        }
        self.before_replying(&mut reply);
        match reply {
            Reply::Gate(input) => self.step_gate(to, input),
            Reply::Slave(input) => self.step_slave(to, input),
            Reply::Query(query, answer) => self.read_answered(query, answer),
            Reply::Cold(query, asked, answer) => self.cold_answered(query, &asked, answer),
            Reply::Changes(query, answer) => self.changes_answered(query, answer),
            Reply::Capture(partition, span, result) => self.captured(partition, span, result),
            Reply::Nothing => {}
        }
    }
}
