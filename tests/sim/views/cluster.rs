//! The gate and the owner of each partition, on memory tiers that answer at once.
//!
//! Invariant: after a tick no call is under way, apart from gates that wait for mq.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast::gate::partition::load_shedder::LoadShedder;
use holdfast::gate::partition::{self as gate, PartitionGate, committer};
use holdfast::model::batch::Batch;
use holdfast::model::catalog::Catalog;
use holdfast::model::format::version::ClusterVersion;
use holdfast::model::id::{Epoch, Key, PartitionId};
use holdfast::model::units::ByteSize;
use holdfast::slave::partition::Partition;
use holdfast::slave::partition::events::{Effect, Input};
use holdfast::tiers::mq::Mq;

use crate::calls::{Call, Operation, Reply};
use crate::plan::Plan;
use crate::shop::{self, PARTITIONS};
use crate::tiers::{Tiers, now};

struct PartitionActors {
    gate: PartitionGate,
    owner: Partition,
    /// For the next tick.
    replies: Vec<Reply>,
    awaited: Vec<Operation>,
}

pub struct Cluster {
    pub tiers: Tiers,
    pub catalog: Arc<Catalog>,
    pub deleted_keys: Arc<BTreeSet<Key>>,
    plan: Plan,
    epoch: Epoch,
    actors: Vec<PartitionActors>,
}

impl Cluster {
    /// `archive_memory`: the less, the more of the rows are in files.
    pub fn new(catalog: Arc<Catalog>, archive_memory: ByteSize) -> Self {
        let mut plan = Plan::calm();
        plan.slave.archive_memory = archive_memory;
        let tiers = Tiers::new(1 << 20, 1 << 20, 1 << 20, 0).of_catalog(catalog.clone());
        let mut cluster = Self { tiers, catalog, deleted_keys: Arc::default(), plan, epoch: 0, actors: Vec::new() };
        cluster.actors = shop::partitions().map(|partition| cluster.start(partition)).collect();
        cluster
    }

    pub fn next_epoch(&mut self) -> Epoch {
        self.epoch += 1;
        self.epoch
    }

    fn start(&mut self, partition: PartitionId) -> PartitionActors {
        let (epoch, settings) = (self.next_epoch(), self.plan.gate.clone());
        let gate =
            PartitionGate::new(partition, epoch, settings.clone(), LoadShedder::shared(settings.shedding_limits()));
        let mut owner = Partition::new(partition, epoch, self.catalog.clone(), self.plan.slave.clone());
        owner.raise_cluster_version(ClusterVersion::NEWEST);
        owner.set_deleted_keys(&self.deleted_keys, PARTITIONS);
        PartitionActors { gate, owner, replies: vec![Reply::Gate(gate::Input::Start)], awaited: Vec::new() }
    }

    /// Without a last snapshot.
    pub fn restart(&mut self, partition: PartitionId) {
        self.actors[usize::from(partition.0)] = self.start(partition);
    }

    pub fn owner(&mut self, partition: PartitionId) -> &mut Partition {
        &mut self.actors[usize::from(partition.0)].owner
    }

    pub fn delete_key(&mut self, key: Key) {
        Arc::make_mut(&mut self.deleted_keys).insert(key);
        self.actors.iter_mut().for_each(|actors| actors.owner.set_deleted_keys(&self.deleted_keys, PARTITIONS));
    }

    pub fn publish(&mut self, partition: PartitionId, batch: Batch) {
        now(self.tiers.mq.publish(partition, batch)).unwrap();
    }

    pub fn tick(&mut self, now_ms: i64) {
        self.run(now_ms, || Reply::Slave(Input::Tick));
        // Only a gate that has read all of mq gives a watermark.
        self.run(now_ms, || Reply::Gate(gate::Input::Heartbeat));
    }

    fn run(&mut self, now_ms: i64, input: impl Fn() -> Reply) {
        for (partition, actors) in shop::partitions().zip(&mut self.actors) {
            let mut replies: VecDeque<Reply> = actors.replies.drain(..).chain([input()]).collect();
            let mut operations = std::mem::take(&mut actors.awaited);
            while !operations.is_empty() || !replies.is_empty() {
                for operation in operations.drain(..) {
                    let awaited = matches!(operation, Operation::AwaitMq { .. }).then(|| operation.clone());
                    match self.tiers.execute(Call { from: 0, partition, operation }) {
                        Some(reply) => replies.push_back(reply),
                        None => actors.awaited.extend(awaited),
                    }
                }
                match replies.pop_front() {
                    Some(Reply::Gate(input)) => {
                        let effects = actors.gate.step(now_ms, input).into_iter();
                        operations.extend(effects.filter_map(|effect| actors.of_gate(effect, &mut replies)));
                    }
                    Some(Reply::Slave(input)) => {
                        let effects = actors.owner.step(now_ms, input).into_iter();
                        operations.extend(effects.filter_map(|effect| of_owner(effect, now_ms)));
                    }
                    _ => {}
                }
            }
        }
    }
}

impl PartitionActors {
    /// mq is never trimmed, so an empty kv loses nothing.
    fn of_gate(&mut self, effect: gate::Effect, replies: &mut VecDeque<Reply>) -> Option<Operation> {
        match effect {
            gate::Effect::ReadHead => return Some(Operation::ReadHead),
            gate::Effect::ReadTip => return Some(Operation::ReadTip),
            gate::Effect::ReadMq { from } => return Some(Operation::ReadMq { from }),
            gate::Effect::AwaitMq { from } => return Some(Operation::AwaitMq { from }),
            gate::Effect::Probe { at_ms, from } => return Some(Operation::Probe { at_ms, from }),
            gate::Effect::Append(append) => return Some(Operation::Append(append)),
            gate::Effect::Push(chunk) => replies.push_back(Reply::Slave(Input::Push(chunk))),
            gate::Effect::CaughtUp { tip, at_ms } => replies.push_back(Reply::Slave(Input::CaughtUp { tip, at_ms })),
            gate::Effect::RetryAfter { .. } => {
                self.replies.push(Reply::Gate(gate::Input::Committer(committer::Input::Retry)))
            }
            _ => {}
        }
        None
    }
}

fn of_owner(effect: Effect, now_ms: i64) -> Option<Operation> {
    Some(match effect {
        Effect::ReadSnapshot => Operation::ReadSnapshot,
        Effect::ReadHead => Operation::ReadSlaveHead,
        Effect::Rewind(missing) => Operation::Rewind { missing, at_ms: now_ms },
        Effect::ReadChunks { after } => Operation::ReadChunks { after },
        Effect::ReadSinkHead(name) => Operation::ReadSinkHead(name),
        Effect::Write(name, write) => Operation::Write(name, write),
        Effect::PutSnapshot(snapshot) => Operation::PutSnapshot(snapshot),
        Effect::CopySnapshot(copy) => Operation::CopySnapshot(copy),
        Effect::Trim { through, before_ms } => Operation::TrimKv { through, before_ms },
        Effect::File(task) => Operation::File(task),
        Effect::Warn(_) | Effect::StandIn(_) | Effect::Visible { .. } | Effect::End => return None,
    })
}
