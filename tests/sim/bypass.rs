//! The bypass of kv: slaves' memory stands in for it, as `tiers::stand_in` does in production. Nodes learn one after
//! another that it begins or ends.
//!
//! Invariant: a stand-in store ends with its node. Calls go where the caller's own directory says.

use holdfast::gate::partition;
use holdfast::gate::partition::committer;
use holdfast::model::id::PartitionId;
use holdfast::slave::partition::events;
use holdfast::tiers::TierError;
use holdfast::tiers::kv::{Head, Kv};
use holdfast::tiers::stand_in::store::StandInStore;

use crate::assigner::{Kind, Task};
use crate::bugs::Bug;
use crate::calls::{ActorId, Call, Operation, Reply, Tier};
use crate::control::{members::to_model, node_of};
use crate::event::Event;
use crate::shop::PARTITIONS;
use crate::tiers::now;
use crate::world::{NodeId, Role, World};

/// In place of a tier's life: the call goes to the stand-in.
pub const BYPASSED: u32 = u32::MAX;

/// Whether kv is bypassed; later decisions have higher numbers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Decision {
    pub number: u64,
    pub is_bypassed: bool,
}

pub fn stand_in_store(limit: usize) -> StandInStore {
    StandInStore::new(PARTITIONS, limit)
}

impl World {
    /// Begins or ends the bypass. Nodes learn of it one after another.
    pub fn bypass(&mut self, is_bypassed: bool) {
        if self.decided.is_bypassed == is_bypassed {
            return;
        }
        self.log(|| format!("kv is bypassed: {is_bypassed}"));
        self.decided = Decision { number: self.decided.number + 1, is_bypassed };
        for node in 0..self.nodes.len() {
            let slowest_ms = if self.trouble && self.random.percent(20) { 1_500 } else { 60 };
            let delay_ms = self.random.between(1, slowest_ms);
            self.after(delay_ms, Event::Bypassed { node, decision: self.decided });
        }
    }

    pub fn learn_of_bypass(&mut self, node: NodeId, decision: Decision) {
        let until_ms = self.nodes[node].stopped_until_ms;
        if until_ms > self.now_ms {
            return self.in_order(until_ms, Event::Bypassed { node, decision });
        }
        if self.nodes[node].bypass.number >= decision.number {
            return;
        }
        self.nodes[node].bypass = decision;
        if !decision.is_bypassed {
            self.nodes[node].stand_in.clear();
        }
        for id in self.actors_on(node) {
            self.send_bypass_state(id);
        }
    }

    /// Tells an actor whether kv is bypassed; a new actor gets this first.
    pub fn send_bypass_state(&mut self, id: ActorId) {
        let Some(actor) = self.actors.get(&id) else { return };
        let is_bypassed = self.nodes[actor.node].bypass.is_bypassed;
        match actor.role {
            Role::Gate(_) => self.step_gate(id, partition::Input::KvSwitched(is_bypassed)),
            Role::Slave { .. } => self.step_slave(id, events::Input::KvSwitched(is_bypassed)),
            Role::Other => {}
        }
    }

    pub fn stand_in(&mut self, id: ActorId, mut head: Option<Head>) {
        if let Some(head) = head.as_mut().filter(|_| self.bug == Some(Bug::StandsInAhead)) {
            let partition = self.actors[&id].partition;
            head.offset = self.tiers.mq_end(partition).end;
            // Not only the offset, since gates check whether the last batches before it are counted.
            for (source, progress) in self.truth.in_mq(partition).iter() {
                progress.spans().for_each(|span| head.applied.add(source, span, self.now_ms));
            }
        }
        let Some(actor) = self.actors.get(&id) else { return };
        let Role::Slave { core, .. } = &actor.role else { panic!("actor {id} is no slave") };
        self.nodes[actor.node].stand_in.stand_in(actor.partition, core.report().epoch, head);
    }

    pub fn is_bypassing(&self, call: &Call) -> bool {
        let node = self.actors.get(&call.from).map(|actor| actor.node);
        call.operation.tier() == Tier::Kv && node.is_some_and(|node| self.nodes[node].bypass.is_bypassed)
    }

    /// `None` if the sender has ended.
    pub fn execute_bypassed(&mut self, call: &Call) -> Option<Reply> {
        let (node, partition) = (self.actors.get(&call.from)?.node, call.partition);
        let gate = |input| Reply::Gate(partition::Input::Committer(input));
        let here = &self.nodes[node].stand_in;
        Some(match &call.operation {
            Operation::ReadHead | Operation::ReadTip => {
                let owner = self.owner_node(node, partition);
                let head = owner.and_then(|owner| {
                    let head = now(self.nodes[owner].stand_in.head(partition))?;
                    self.reply_arrives(owner, node).map(|()| head)
                });
                gate(match call.operation {
                    Operation::ReadTip => committer::Input::Tip(head.map(|head| head.tip)),
                    _ => committer::Input::Head(head),
                })
            }
            Operation::Append(append) => {
                let checked = self.checkers.batches_are_genuine(&self.truth, partition, append);
                self.check(checked);
                let appended = self.owner_node(node, partition).and_then(|owner| {
                    now(self.nodes[owner].stand_in.append(partition, append.clone()))?;
                    self.reply_arrives(owner, node)?;
                    let standby = self.standby_node(node, owner, partition).filter(|standby| self.is_there(*standby));
                    if let Some(standby) = standby.filter(|standby| self.gets_through(node, *standby)) {
                        // The standby refuses if it lacks earlier chunks.
                        let _ = now(self.nodes[standby].stand_in.append(partition, append.clone()));
                    }
                    Ok(())
                });
                // The stand-in may have stored the chunk although its answer was lost.
                for batch in &append.chunk.batches {
                    self.tally.direct_appends += u64::from(self.truth.stored_in_kv(partition, batch));
                }
                gate(committer::Input::Appended(appended))
            }
            Operation::ReadSnapshot => {
                let mut all = Vec::new();
                for other in 0..self.nodes.len() {
                    if self.is_there(other) && self.gets_through(node, other) && self.gets_through(other, node) {
                        all.extend(now(self.nodes[other].stand_in.snapshot(partition)).ok().flatten());
                    }
                }
                let latest = all.into_iter().max_by_key(|snapshot| snapshot.epoch);
                let found = latest.map_or_else(|| now(self.tiers.kv.snapshot(partition)), |latest| Ok(Some(latest)));
                Reply::Slave(events::Input::SnapshotRead(self.tiers.newest_snapshot(partition, found)))
            }
            Operation::ReadSlaveHead => Reply::Slave(events::Input::HeadRead(Ok(here.held(partition)))),
            Operation::ReadChunks { after } => {
                let read = now(here.chunks(partition, *after, self.plan.slave.kv_read_bytes.bytes()));
                Reply::Slave(events::Input::ChunksRead(read))
            }
            Operation::PutSnapshot(snapshot) => {
                let put = now(here.put_snapshot(partition, snapshot.clone()));
                let put = put.and_then(|()| match self.standby_node(node, node, partition) {
                    Some(standby) if self.is_there(standby) && self.gets_through(node, standby) => {
                        now(self.nodes[standby].stand_in.put_snapshot(partition, snapshot.clone()))?;
                        self.reply_arrives(standby, node)
                    }
                    Some(_) => Err(Tier::Kv.failure("the standby does not answer")),
                    None => Ok(()),
                });
                Reply::Slave(events::Input::SnapshotPut(put))
            }
            Operation::TrimKv { through, before_ms } => {
                let _ = now(here.trim(partition, *through, *before_ms));
                Reply::Nothing
            }
            other => panic!("{other:?} is nothing for kv"),
        })
    }

    fn is_there(&self, node: NodeId) -> bool {
        let node = &self.nodes[node];
        node.kind == Kind::Slave && node.is_up && node.stopped_until_ms <= self.now_ms
    }

    /// The owner's node according to `from`.
    fn owner_node(&mut self, from: NodeId, partition: PartitionId) -> Result<NodeId, TierError> {
        let owner = self.believed_owner(from, Task { kind: Kind::Slave, partition });
        let node = owner.and_then(|id| self.actors.get(&id)).map(|actor| actor.node);
        node.filter(|node| self.is_there(*node) && self.gets_through(from, *node))
            .ok_or_else(|| Tier::Kv.failure("its owner does not answer"))
    }

    /// An error if the reply does not arrive.
    fn reply_arrives(&mut self, from: NodeId, by: NodeId) -> Result<(), TierError> {
        self.gets_through(from, by).then_some(()).ok_or_else(|| Tier::Kv.failure("no answer in time"))
    }

    /// The standby that the masters assigned; without masters, the next slave.
    fn standby_node(&self, from: NodeId, owner: NodeId, partition: PartitionId) -> Option<NodeId> {
        let standby = match self.directory_of(from) {
            Some(directory) => {
                let asked = to_model(Task { kind: Kind::Slave, partition });
                let (_, assignment) = directory.tasks.iter().find(|(task, _)| *task == asked)?;
                assignment.standby.as_ref().map(node_of)
            }
            None => (1..self.nodes.len()).map(|by| (owner + by) % self.nodes.len()).find(|node| self.is_there(*node)),
        };
        standby.filter(|standby| *standby != owner)
    }
}
