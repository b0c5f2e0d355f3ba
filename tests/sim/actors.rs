//! Runs the production state machines of gates and slaves, and carries out their effects, as the actors do in
//! production.
//!
//! Invariant: nothing is decided here that a state machine decides.

use holdfast::gate::partition;
use holdfast::gate::partition::events::{Durability, IngestAck, IngestRequest};
use holdfast::model::batch::{Batch, Chunk};
use holdfast::slave::partition::events::{self, Input};
use holdfast::slave::partition::file_tasks::FileTask;
use holdfast::tiers::archive::{FileJob, JobRows};

use crate::assigner::{Kind, Task};
use crate::bugs::Bug;
use crate::calls::{ActorId, Call, Operation};
use crate::capture::CAPTURE_NODE;
use crate::checkers::GateBounds;
use crate::clients::DeliveryId;
use crate::event::Event;
use crate::faults::Fault;
use crate::shop;
use crate::world::{Role, World};

impl World {
    // --- gates ---

    pub fn step_gate(&mut self, id: ActorId, input: partition::Input) {
        let Some(actor) = self.actors.get_mut(&id) else { return };
        let (node, partition) = (actor.node, actor.partition);
        let now_ms = self.now_ms + self.nodes[node].clock_off_ms;
        if let partition::Input::Published(_, Ok(offset)) = &input {
            self.truth.acknowledged(partition, *offset, self.now_ms);
        }
        let Role::Gate(core) = &mut actor.role else { panic!("actor {id} is no gate") };
        let effects = core.step(now_ms, input);
        let is_over = core.is_finished();
        self.watch_acknowledgements(id, &effects);
        for effect in effects {
            self.run_gate_effect(id, effect);
        }
        if is_over {
            self.actor_ended(id);
        }
        if self.is_inspected(id) {
            self.inspect_gate(id);
        }
    }

    /// Records which batches kv acknowledged. A gate acknowledges all waiting senders of committed batches at once.
    fn watch_acknowledgements(&mut self, id: ActorId, effects: &[partition::Effect]) {
        let partition = self.actors[&id].partition;
        let mut unacknowledged = self.unacknowledged.remove(&id).unwrap_or_default();
        let chunks = effects
            .iter()
            .filter_map(|effect| if let partition::Effect::Push(chunk) = effect { Some(chunk) } else { None });
        unacknowledged.extend(chunks.flat_map(|chunk| chunk.batches.iter().cloned()));
        let is_acknowledgement = |effect: &partition::Effect| {
            matches!(effect, partition::Effect::Answer(_, Ok(IngestAck { durability: Durability::Kv, .. })))
        };
        if effects.iter().any(is_acknowledgement) {
            unacknowledged.drain(..).for_each(|batch| self.truth.acknowledged_by_kv(partition, &batch, self.now_ms));
        }
        self.unacknowledged.insert(id, unacknowledged);
    }

    fn inspect_gate(&mut self, id: ActorId) {
        if let Some(Role::Gate(core)) = self.actors.get(&id).map(|actor| &actor.role) {
            let gate = &self.plan.gate;
            let most = GateBounds { in_flight: gate.in_flight, holes: gate.holes, backlog: gate.backlog_batches };
            let checked = self.checkers.gate_is_bounded(&core.report(), most);
            self.check(checked);
        }
    }

    fn run_gate_effect(&mut self, id: ActorId, effect: partition::Effect) {
        let (node, partition) = (self.actors[&id].node, self.actors[&id].partition);
        let call = |operation| Call { from: id, partition, operation };
        match effect {
            partition::Effect::ReadHead => self.send(call(Operation::ReadHead)),
            partition::Effect::ReadTip => self.send(call(Operation::ReadTip)),
            partition::Effect::ReadMq { from } => {
                let Role::Gate(core) = &self.actors[&id].role else { panic!("actor {id} is no gate") };
                match core.pause_ms() {
                    0 => self.send(call(Operation::ReadMq { from })),
                    pause_ms => {
                        let call = Box::new(call(Operation::ReadMq { from }));
                        self.after(pause_ms as i64, Event::ReadMq { to: id, call });
                    }
                }
            }
            partition::Effect::AwaitMq { from } => self.send(call(Operation::AwaitMq { from })),
            partition::Effect::Probe { at_ms, from } => self.send(call(Operation::Probe { at_ms, from })),
            partition::Effect::Append(append) => self.send(call(Operation::Append(append))),
            partition::Effect::Publish(ticket, batch) => {
                self.tally.voids += u64::from(batch.header.rows == 0 && !batch.header.span.is_empty());
                self.send(call(Operation::Publish(ticket, batch)));
            }
            partition::Effect::Answer(offer, answer) => {
                if let Some(delivery) = self.ingest_requests.remove(&(id, offer)) {
                    self.answer(delivery, (node, partition), answer);
                }
            }
            partition::Effect::DirectOutcome(caller, outcome) => {
                let span = self.direct_requests.remove(&(id, caller)).filter(|_| self.gets_through(node, CAPTURE_NODE));
                if let Some(span) = span {
                    self.direct_outcome(partition, span, &outcome);
                }
            }
            partition::Effect::Push(chunk) => {
                self.push(id, chunk);
            }
            partition::Effect::CaughtUp { tip, at_ms } => {
                let owner = self.believed_owner(node, Task { kind: Kind::Slave, partition });
                if let Some(to) = owner.filter(|to| self.gets_to(node, *to)) {
                    let delay_ms = self.message_delay();
                    self.after(delay_ms, Event::CaughtUp { to, tip, at_ms });
                }
            }
            partition::Effect::RetryAfter { after_ms } => self.after(after_ms as i64, Event::Retry { to: id }),
            partition::Effect::Trim { before } => {
                let before = self.limit_trim(id, before);
                self.send(call(Operation::TrimMq { before }));
            }
            partition::Effect::Note(note) => self.log(|| format!("gate {id} of {partition}: {note:?}")),
        }
    }

    fn limit_trim(&mut self, gate: ActorId, wanted: u64) -> u64 {
        if self.bug == Some(Bug::TrimmedBeyondCopy) {
            return wanted;
        }
        let (node, partition) = (self.actors[&gate].node, self.actors[&gate].partition);
        let owner =
            self.believed_owner(node, Task { kind: Kind::Slave, partition }).filter(|to| self.gets_to(node, *to));
        match owner.and_then(|owner| self.actors.get_mut(&owner)).map(|actor| &mut actor.role) {
            Some(Role::Slave { core, .. }) => core.limit_trim(wanted),
            _ => 0,
        }
    }

    pub fn message_delay(&mut self) -> i64 {
        if self.trouble && self.random.permille(self.plan.unsteady_permille) {
            self.tally.hit(Fault::PushDelayed);
            return self.random.between(100, 3_000);
        }
        self.random.between(0, 2)
    }

    /// Pushes a chunk to the slave. A push may be lost, arrive twice, late, or at the wrong slave.
    fn push(&mut self, id: ActorId, chunk: Chunk) {
        let (node, partition) = (self.actors[&id].node, self.actors[&id].partition);
        let unsteady = self.plan.unsteady_permille * u64::from(self.trouble);
        let mut refused = self.random.permille(unsteady);
        let lost = self.random.permille(unsteady) || self.plan.pushes_lost;
        let copies = if lost { 0 } else { 1 + usize::from(self.random.permille(unsteady)) };
        if copies == 0 {
            self.tally.hit(Fault::PushLost);
        }
        if copies == 2 {
            self.tally.hit(Fault::PushDoubled);
        }
        for _ in 0..copies {
            if let Some(to) = self.believed_owner(node, Task { kind: Kind::Slave, partition }).filter(|_| !refused) {
                if !self.gets_to(node, to) {
                    refused = true;
                    break;
                }
                let delay_ms = self.message_delay();
                self.after(delay_ms, Event::Push { to, chunk: Box::new(chunk.clone()) });
            }
        }
        self.step_gate(id, partition::Input::Pushed { taken: !refused });
    }

    pub fn send_heartbeat(&mut self, id: ActorId) {
        let every_ms = self.plan.gate.heartbeat.as_i64();
        self.after(every_ms, Event::Heartbeat { to: id });
        self.step_gate(id, partition::Input::Heartbeat);
        if let Some(actor) = self.actors.get(&id).filter(|_| self.plan.slave.standby_memory.0 > 0) {
            self.keep_warm(actor.partition);
        }
    }

    pub fn request_arrived(&mut self, id: ActorId, delivery: DeliveryId, offer: IngestRequest) {
        self.callers_ever += 1;
        self.ingest_requests.insert((id, self.callers_ever), delivery);
        if let Some(actor) = self.actors.get(&id) {
            self.truth.rows_sent(actor.partition, &shop::encoded_rows(offer.schema(), &offer.body));
        }
        self.step_gate(id, partition::Input::Ingest(self.callers_ever, offer));
    }

    pub fn direct_batch(&mut self, id: ActorId, batch: Batch) {
        self.callers_ever += 1;
        self.direct_requests.insert((id, self.callers_ever), batch.header.span);
        self.step_gate(id, partition::Input::DirectBatch { id: self.callers_ever, changes: batch.header.rows, batch });
    }

    // --- slaves ---

    pub fn pushed(&mut self, id: ActorId, mut chunk: Chunk) {
        self.before_counting(id, &mut chunk);
        self.step_slave(id, Input::Push(chunk));
    }

    pub fn step_slave(&mut self, id: ActorId, input: Input) {
        let Some(actor) = self.actors.get_mut(&id) else { return };
        let (node, partition) = (actor.node, actor.partition);
        let now_ms = self.now_ms + self.nodes[node].clock_off_ms;
        let Role::Slave { core, .. } = &mut actor.role else { panic!("actor {id} is no slave") };
        let input = match (input, self.first_rows.get(&partition)) {
            (Input::SnapshotRead(Ok(None)), Some(rows)) if !core.phase().has_baseline() => {
                Input::SnapshotAbsent(rows.clone())
            }
            (input, _) => input,
        };
        let effects = core.step(now_ms, input);
        if let Some(rows) = core.first_rows().filter(|_| self.bug != Some(Bug::EmptyIsNew)) {
            self.first_rows.entry(partition).or_insert_with(|| rows.clone());
        }
        let mut compared = Ok(());
        for effect in &effects {
            if let events::Effect::Write(name, write) = effect {
                self.checkers.emission_began(&self.truth, partition, *name, write, core.applied());
                compared = compared.and(self.tokens.emission_began(partition, write, core.applied()));
            }
        }
        self.check(compared);
        for effect in effects {
            self.run_slave_effect(id, effect);
        }
        if self.is_inspected(id) {
            self.inspect_slave(id);
        }
        self.set_timer(id);
    }

    fn inspect_slave(&mut self, id: ActorId) {
        if let Some(Role::Slave { core, .. }) = self.actors.get(&id).map(|actor| &actor.role) {
            let checked = self.checkers.slave_is_bounded(&core.report());
            self.check(checked);
        }
    }

    fn run_slave_effect(&mut self, id: ActorId, effect: events::Effect) {
        let partition = self.actors[&id].partition;
        let operation = match effect {
            events::Effect::ReadSnapshot => Operation::ReadSnapshot,
            events::Effect::ReadHead => Operation::ReadSlaveHead,
            events::Effect::Rewind(missing) => Operation::Rewind { missing, at_ms: self.now_ms },
            events::Effect::ReadChunks { after } => Operation::ReadChunks { after },
            events::Effect::ReadSinkHead(name) => Operation::ReadSinkHead(name),
            events::Effect::Write(name, write) => {
                self.tally.cut_emissions += u64::from(write.record.is_none());
                Operation::Write(name, write)
            }
            events::Effect::PutSnapshot(snapshot) => Operation::PutSnapshot(snapshot),
            events::Effect::CopySnapshot(copy) => Operation::CopySnapshot(copy),
            events::Effect::Trim { through, before_ms } => Operation::TrimKv { through, before_ms },
            events::Effect::File(FileTask::MakeFile(FileJob { rows: JobRows::Files(inputs), .. }))
                if self.bug == Some(Bug::InputsRemovedEarly) =>
            {
                Operation::File(FileTask::Remove(inputs))
            }
            events::Effect::File(mut task) => {
                if let (Some(Bug::ArchiveLosesRows), FileTask::MakeFile(job)) = (self.bug, &mut task)
                    && let JobRows::Waiting(rows) = &mut job.rows
                {
                    rows.pop();
                }
                self.tally.late_blocks += u64::from(matches!(task, FileTask::FindStates(_)));
                self.tally.refills += u64::from(matches!(task, FileTask::Refill(_)));
                self.tally.closed_days += u64::from(matches!(task, FileTask::MakeStates(_)));
                Operation::File(task)
            }
            events::Effect::Warn(text) => return self.log(|| text),
            events::Effect::StandIn(head) => return self.stand_in(id, Some(head)),
            events::Effect::Visible { .. } => return,
            events::Effect::End => {
                self.stand_in(id, None);
                let phase = |world: &Self| match &world.actors[&id].role {
                    Role::Slave { core, .. } => format!("{:?}", core.phase()),
                    _ => String::new(),
                };
                self.log(|| format!("slave {id} of {partition} ends: {}", phase(self)));
                return self.actor_ended(id);
            }
        };
        self.send(Call { from: id, partition, operation });
    }

    fn set_timer(&mut self, id: ActorId) {
        let Some(actor) = self.actors.get_mut(&id) else { return };
        let Role::Slave { core, timer_ms } = &mut actor.role else { return };
        let Some(wake_ms) = core.wake_ms() else { return };
        if timer_ms.is_some_and(|set_ms| set_ms <= wake_ms) {
            return;
        }
        *timer_ms = Some(wake_ms);
        let node = actor.node;
        let wait_ms = wake_ms.saturating_sub(self.clock_ms(node)).clamp(1, 3_600_000);
        self.after(wait_ms, Event::Wake { to: id, at_ms: wake_ms });
    }

    pub fn wake(&mut self, id: ActorId, at_ms: i64) {
        if let Some(Role::Slave { timer_ms, .. }) = self.actors.get_mut(&id).map(|actor| &mut actor.role) {
            // An earlier timer has replaced this one.
            if *timer_ms != Some(at_ms) {
                return;
            }
            *timer_ms = None;
            self.step_slave(id, Input::Tick);
        }
    }
}
