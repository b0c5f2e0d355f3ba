//! Assigns tasks in worlds without masters. It notices crashed nodes late, and sometimes declares living ones lost.
//!
//! Invariant: each epoch is given to one owner, and later epochs are higher.

use std::collections::BTreeMap;

use holdfast::gate::partition::load_shedder::LoadShedder;
use holdfast::gate::partition::{Input, PartitionGate};
use holdfast::model::format::version::ClusterVersion;
use holdfast::model::id::{Epoch, PartitionId};
use holdfast::slave::partition::Partition;

use crate::calls::ActorId;
use crate::event::Event;
use crate::standbys::Standby;
use crate::world::{NodeId, Role, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Gate,
    Slave,
    Query,
    Capture,
    Master,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    pub kind: Kind,
    pub partition: PartitionId,
}

#[derive(Debug, Default)]
pub struct Assigner {
    epoch: Epoch,
    /// All owners of each task, the newest last. Earlier ones may still run.
    pub owners: BTreeMap<Task, Vec<ActorId>>,
    pub standbys: BTreeMap<PartitionId, Standby>,
}

/// Owners of one task that may run at the same time; more would only cost time.
const MOST_OWNERS: usize = 3;

impl World {
    /// Assigns a task to a node, even if an earlier owner still runs.
    pub fn assign(&mut self, task: Task) {
        let alive = |node: &NodeId| self.nodes[*node].is_up && self.nodes[*node].kind == task.kind;
        let alive: Vec<NodeId> = (0..self.nodes.len()).filter(alive).collect();
        if alive.is_empty() {
            // The first node that starts again gets it.
            return;
        }
        let node = *self.random.pick(&alive);
        self.assign_to(task, node);
    }

    /// The gates of a node share the limit for direct appends to kv.
    pub fn new_gate(&mut self, node: NodeId, partition: PartitionId, epoch: Epoch) -> PartitionGate {
        let settings = self.plan.gate.clone();
        let shedding =
            self.load_shedders.entry(node).or_insert_with(|| LoadShedder::shared(settings.shedding_limits()));
        PartitionGate::new(partition, epoch, settings, shedding.clone())
    }

    pub fn assign_to(&mut self, task: Task, node: NodeId) -> ActorId {
        self.assigner.epoch += 1;
        let (epoch, partition) = (self.assigner.epoch, task.partition);
        let role = match task.kind {
            Kind::Gate => Role::Gate(Box::new(self.new_gate(node, partition, epoch))),
            Kind::Slave => {
                let mut core = Partition::new(partition, epoch, self.plan.catalog(), self.plan.slave.clone());
                // So that both forms of records and snapshots are written.
                if partition.0 % 2 == 1 {
                    core.raise_cluster_version(ClusterVersion::NEWEST);
                }
                Role::Slave { core: self.with_standby(partition, core), timer_ms: None }
            }
            _ => panic!("{task:?} is not assigned"),
        };
        let id = self.new_actor(node, partition, role);
        self.log(|| format!("assign {task:?} to node {node} as actor {id}, epoch {epoch}"));
        let owners = self.assigner.owners.entry(task).or_default();
        owners.push(id);
        let surplus = owners.len().saturating_sub(MOST_OWNERS);
        for oldest in owners.drain(..surplus).collect::<Vec<_>>() {
            self.end_actor(oldest);
        }
        match task.kind {
            Kind::Gate => {
                self.send_bypass_state(id);
                self.step_gate(id, Input::Start);
                let first_ms = self.plan.gate.heartbeat.as_i64();
                self.after(first_ms, Event::Heartbeat { to: id });
            }
            _ => self.send_bypass_state(id),
        }
        id
    }

    /// Moves a task away from a running owner, which may not be told to stop.
    pub fn reassign(&mut self, task: Task) {
        let before = self.owner(task);
        self.assign(task);
        let Some(before) = before else { return };
        if self.random.percent(40) {
            match task.kind {
                Kind::Gate => self.end_actor(before),
                _ => self.after(5, Event::Stop { to: before }),
            }
        }
    }

    pub fn owner(&self, task: Task) -> Option<ActorId> {
        if self.has_masters() {
            return self.committed_owner(task);
        }
        self.assigner.owners.get(&task)?.last().copied().filter(|id| self.actors.contains_key(id))
    }

    /// The owner according to the sender's directory. Without masters, sometimes the previous owner.
    pub fn believed_owner(&mut self, from: NodeId, task: Task) -> Option<ActorId> {
        if self.has_masters() {
            return self.found_from(from, task);
        }
        let owners = self.assigner.owners.get(&task)?;
        let stale = owners.len() > 1 && self.trouble && self.random.percent(10);
        let id = owners[owners.len() - 1 - usize::from(stale)];
        self.actors.contains_key(&id).then_some(id)
    }

    /// Declares a node lost: its tasks get other owners.
    pub fn detect(&mut self, node: NodeId) {
        if self.has_masters() {
            return;
        }
        let tasks: Vec<Task> =
            self.assigner.owners.keys().copied().filter(|task| task.kind == self.nodes[node].kind).collect();
        for task in tasks {
            let owner = self.assigner.owners[&task].last().copied();
            // The task has no owner, or one on that node.
            let gone = owner.and_then(|id| self.actors.get(&id)).is_none_or(|actor| actor.node == node);
            if gone {
                self.assign(task);
            }
        }
    }

    pub fn end_actor(&mut self, id: ActorId) {
        self.actors.remove(&id);
        self.ingest_requests.retain(|(actor, _), _| *actor != id);
        self.direct_requests.retain(|(actor, _), _| *actor != id);
        self.awaiting.values_mut().for_each(|waiting| waiting.retain(|(actor, _)| *actor != id));
    }

    pub fn actors_on(&self, node: NodeId) -> Vec<ActorId> {
        let mut ids: Vec<ActorId> =
            self.actors.iter().filter(|(_, actor)| actor.node == node).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }
}
