//! The masters' replicated state machine: nodes, task assignments, tier modes, definitions, incidents, checkpoints.
//!
//! Invariant: `apply` is deterministic and never fails: an outdated command is rejected with a reason and changes
//! nothing. A task has at most one owner, which is not lost; its standby is another node. An epoch is never reused, not
//! even after its task has ended. Everything is bounded.

pub mod checkpoints;
pub mod command;
mod definitions;
mod encoding;
pub mod incidents;
mod recovery;
mod tier_modes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::block::MetricTableId;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::codec::CodecError;
use holdfast_model::first_rows::FirstRowsByPartition;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Epoch, Key};
use holdfast_model::incident::IncidentKind;
use holdfast_model::mode::{Tier, TierStanding};
use holdfast_model::push_history::PushHistory;
use holdfast_model::store_claim::StoreClaim;
use holdfast_model::task::{Assignment, BootId, NodeName, NodeStanding, Role, Task};
use serde::{Deserialize, Serialize};

use checkpoints::{StoredCheckpoint, StoredCheckpoints};
use command::{CatalogChange, Command, Effect, Move, NodeProfile};
pub use definitions::{DefinitionText, Definitions, PushedRows};
use incidents::Incidents;

/// Not configurable: limits of the replicated state must be the same on all masters.
const NODES_MAX: usize = 1024;
/// Enough for the gates and computations of the largest number of partitions, and for other tasks.
const TASKS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 256;
/// Every node has them in memory, and gets them with each new directory.
const DELETED_KEYS_MAX: usize = 10_000;
const KEY_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub profile: NodeProfile,
    pub state: NodeStanding,
    /// Since when the node has been in this state, Unix milliseconds.
    pub since_ms: i64,
}

impl NodeRecord {
    pub fn can_own(&self, task: &Task) -> bool {
        matches!(self.state, NodeStanding::Alive | NodeStanding::Suspect) && self.profile.roles.contains(&task.role())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCatalog {
    /// The highest time of any command.
    now_ms: i64,
    nodes: BTreeMap<NodeName, NodeRecord>,
    tasks: BTreeMap<Task, Assignment>,
    last_epoch: Epoch,
    /// In the order of `Tier::ALL`.
    tiers: [TierStanding; 5],
    definitions: Definitions,
    incidents: Incidents,
    checkpoints: StoredCheckpoints,
    /// Partition keys whose data operators have deleted. Stored behind all other fields, which older releases stored alone.
    #[serde(skip)]
    deleted_keys: Arc<BTreeSet<Key>>,
    /// The metric tables that are defined. Owners with an older epoch did not know them; 0: all do. Stored as the field before.
    #[serde(skip)]
    tables_since: BTreeMap<MetricTableId, Epoch>,
    /// What pushed rows do in tables that have a key. Stored as the field before.
    #[serde(skip)]
    pushed_rows: BTreeMap<Arc<str>, PushedRows>,
    /// `None`: only releases without it have written so far. Stored as the field before.
    #[serde(skip)]
    definition_text: Option<DefinitionText>,
    /// Stored as the field before, if there is one.
    #[serde(skip)]
    store: Option<StoreClaim>,
    /// Stored as the field before, if there are any.
    #[serde(skip)]
    first_rows: FirstRowsByPartition,
    /// Stored in a section, as all later fields are.
    #[serde(skip)]
    cluster_version: ClusterVersion,
    #[serde(skip)]
    cluster_id: Option<ClusterId>,
    #[serde(skip)]
    push_history: PushHistory,
}

impl ClusterCatalog {
    pub fn encode(&self) -> Bytes {
        encoding::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        encoding::decode(bytes)
    }

    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    pub fn node(&self, name: &NodeName) -> Option<&NodeRecord> {
        self.nodes.get(name)
    }

    /// Slaves that can get tasks.
    pub fn slaves(&self) -> impl Iterator<Item = &NodeRecord> {
        let is_alive = |node: &&NodeRecord| matches!(node.state, NodeStanding::Alive | NodeStanding::Suspect);
        self.nodes.values().filter(is_alive).filter(|node| node.profile.roles.contains(&Role::Slave))
    }

    /// The node of the cluster's store, if that keeps this claim from being granted.
    pub fn other_store<'a>(&'a self, claim: &'a StoreClaim) -> Option<&'a NodeName> {
        let listed =
            self.nodes.iter().find(|(_, node)| node.profile.roles.contains(&Role::Store)).map(|(name, _)| name);
        let granted = self.store.as_ref();
        granted.map(|store| &store.node).or(listed).or(Some(&claim.node)).filter(|_| !claim.is_valid(granted, listed))
    }

    /// The highest epoch so far; 0: nothing was ever assigned.
    pub fn last_epoch(&self) -> Epoch {
        self.last_epoch
    }

    pub fn tasks(&self) -> impl Iterator<Item = (&Task, &Assignment)> {
        self.tasks.iter()
    }

    pub fn task(&self, task: &Task) -> Option<&Assignment> {
        self.tasks.get(task)
    }

    /// The tasks that `node` owns or is the standby of.
    pub fn tasks_of<'a>(&'a self, node: &'a NodeName) -> impl Iterator<Item = (&'a Task, &'a Assignment)> {
        self.tasks.iter().filter(move |(_, it)| it.owner.as_ref() == Some(node) || it.standby.as_ref() == Some(node))
    }

    pub fn tier(&self, tier: Tier) -> &TierStanding {
        &self.tiers[tier as usize]
    }

    pub fn definitions(&self) -> Definitions {
        self.definitions
    }

    pub fn tables_since(&self) -> &BTreeMap<MetricTableId, Epoch> {
        &self.tables_since
    }

    pub fn definition_text(&self) -> Option<&DefinitionText> {
        self.definition_text.as_ref()
    }

    /// Empty before the definitions were made with it.
    pub fn pushed_rows(&self) -> &BTreeMap<Arc<str>, PushedRows> {
        &self.pushed_rows
    }

    pub fn deleted_keys(&self) -> &Arc<BTreeSet<Key>> {
        &self.deleted_keys
    }

    pub fn first_rows(&self) -> &FirstRowsByPartition {
        &self.first_rows
    }

    pub fn push_history(&self) -> &PushHistory {
        &self.push_history
    }

    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    pub fn incidents(&self) -> &Incidents {
        &self.incidents
    }

    pub fn checkpoints(&self) -> &StoredCheckpoints {
        &self.checkpoints
    }

    /// When the next operator's decision ends. It takes a command to end it; any will do.
    pub fn next_end_ms(&self) -> Option<i64> {
        self.tiers.iter().filter_map(|tier| tier.policy.until_ms()).min()
    }

    pub fn apply(&mut self, command: Command) -> Vec<Effect> {
        self.now_ms = self.now_ms.max(command.at_ms);
        let mut effects = Vec::new();
        self.end_policies(&mut effects);
        match command.change {
            CatalogChange::JoinNode { node, moves } => self.join(node, moves, &mut effects),
            CatalogChange::NodeStates(states) => {
                states.into_iter().for_each(|(node, boot, state)| self.set_state(&node, boot, state, &mut effects));
            }
            CatalogChange::NodeLost { node, boot, reason, moves } => {
                self.lose(&node, boot, reason, moves, &mut effects)
            }
            CatalogChange::DrainNode { node, draining } => self.drain(&node, draining, &mut effects),
            CatalogChange::ForgetNode { node } => self.forget(&node, &mut effects),
            CatalogChange::Assign(moves) => self.assign(moves, &mut effects),
            CatalogChange::SaveCheckpoint { source, epoch, state } => {
                self.save_checkpoint(source, epoch, state, &mut effects)
            }
            CatalogChange::EndTask { task, epoch } => self.end_task(&task, epoch, &mut effects),
            CatalogChange::SetMode { tier, mode, reason } => self.set_mode(tier, mode, reason, &mut effects),
            CatalogChange::SetPolicy { tier, policy, reason } => self.set_policy(tier, policy, reason, &mut effects),
            CatalogChange::Define { fingerprint } => self.define(fingerprint, &mut effects),
            CatalogChange::OpenIncident { kind, subject, text } => {
                self.incidents.raise(self.now_ms, kind, subject, text, &mut effects);
            }
            CatalogChange::CloseIncident { kind, subject } => {
                if !self.incidents.settle(self.now_ms, kind, &subject, &mut effects) {
                    nothing("there is no such incident", &mut effects);
                }
            }
            CatalogChange::PassTime => {}
            CatalogChange::DeleteKeys(keys) => self.delete_keys(keys, &mut effects),
            CatalogChange::DefineTables { fingerprint, tables } => {
                self.define_tables(fingerprint, tables, &mut effects);
            }
            CatalogChange::DefineAll(tables) => self.define_all(tables, &mut effects),
            CatalogChange::Redefine(new) => self.redefine(new, &mut effects),
            CatalogChange::Recover(found) => self.recover(*found, &mut effects),
            CatalogChange::ClaimStore(claim) if self.other_store(&claim).is_none() => self.store = Some(claim),
            CatalogChange::ClaimStore(_) => nothing("the cluster has another store", &mut effects),
            CatalogChange::SaveFirstRows(mut rows) => {
                rows.append(&mut self.first_rows);
                self.first_rows = rows;
            }
            CatalogChange::SavePushMarks(marks) => self.push_history.marks.extend(marks),
            CatalogChange::ConfirmRows => {
                self.push_history.confirm(command.at_ms);
                effects.push(Effect::RowsConfirmed);
            }
            CatalogChange::RaiseVersion(version) => {
                self.cluster_version = self.cluster_version.max(version);
                effects.push(Effect::VersionRaised);
            }
            CatalogChange::SetClusterId(id) => {
                self.cluster_id.get_or_insert(id);
                effects.push(Effect::ClusterIdSet);
            }
        }
        effects
    }

    // Nodes.

    fn join(&mut self, profile: NodeProfile, moves: Vec<Move>, effects: &mut Vec<Effect>) {
        let name = profile.name.clone();
        let texts = [Some(&*name.0), profile.listen.as_deref(), profile.http.as_deref(), profile.host.as_deref()];
        if name.0.is_empty() || texts.into_iter().flatten().any(|text| text.len() > NAME_BYTES_MAX) {
            return nothing("the node's name or addresses are empty or too long", effects);
        }
        let before = self.nodes.get(&name).map(|node| (node.profile.boot, node.state));
        if before.is_none() && self.nodes.len() >= NODES_MAX && !self.make_room(effects) {
            return nothing("the limit on nodes is reached", effects);
        }
        // A process that was draining still is when it registers again, perhaps after a bad connection.
        let same = before.filter(|(boot, _)| *boot == profile.boot);
        let state = match same {
            Some((_, NodeStanding::Draining)) => NodeStanding::Draining,
            _ => NodeStanding::Alive,
        };
        let since_ms = match self.nodes.get(&name) {
            Some(node) if node.state == state && same.is_some() => node.since_ms,
            _ => self.now_ms,
        };
        let roles = profile.roles.clone();
        if !roles.contains(&Role::Store) {
            self.release_store(&name);
        }
        self.nodes.insert(name.clone(), NodeRecord { profile, state, since_ms });
        effects.push(Effect::NodeIs { node: name.clone(), state });
        self.incidents.settle(self.now_ms, IncidentKind::NodeLost, &name.0, effects);
        let orphans = self.orphans(&name, |task| same.is_some() && roles.contains(&task.role()));
        self.reassign(orphans, moves, effects);
    }

    /// Forgets the node that was lost first.
    fn make_room(&mut self, effects: &mut Vec<Effect>) -> bool {
        let lost = self.nodes.values().filter(|node| node.state == NodeStanding::Lost);
        let Some(oldest) = lost.min_by_key(|node| node.since_ms).map(|node| node.profile.name.clone()) else {
            return false;
        };
        self.forget(&oldest, effects);
        true
    }

    fn set_state(&mut self, name: &NodeName, boot: BootId, state: NodeStanding, effects: &mut Vec<Effect>) {
        let now_ms = self.now_ms;
        let Some(node) = self.nodes.get_mut(name).filter(|node| node.profile.boot == boot) else {
            return nothing("the node is gone, or has restarted", effects);
        };
        match (node.state, state) {
            (NodeStanding::Alive, NodeStanding::Suspect) | (NodeStanding::Suspect, NodeStanding::Alive) => {
                (node.state, node.since_ms) = (state, now_ms);
                effects.push(Effect::NodeIs { node: name.clone(), state });
            }
            _ => nothing("the node's state has changed meanwhile", effects),
        }
    }

    fn lose(&mut self, name: &NodeName, boot: BootId, reason: String, moves: Vec<Move>, effects: &mut Vec<Effect>) {
        let now_ms = self.now_ms;
        let is_it = |node: &&mut NodeRecord| node.profile.boot == boot && node.state != NodeStanding::Lost;
        let Some(node) = self.nodes.get_mut(name).filter(is_it) else {
            return nothing("the node is lost already, or has restarted", effects);
        };
        let was_draining = node.state == NodeStanding::Draining;
        (node.state, node.since_ms) = (NodeStanding::Lost, now_ms);
        effects.push(Effect::NodeIs { node: name.clone(), state: NodeStanding::Lost });
        // An operator drains a node to stop it, so that is no incident.
        if !was_draining {
            self.incidents.raise(now_ms, IncidentKind::NodeLost, name.to_string(), reason, effects);
        }
        let orphans = self.orphans(name, |_| false);
        let is_expected = was_draining && orphans.is_empty();
        self.reassign(orphans, moves, effects);
        // It was drained and had no tasks left, so there is nothing to show an operator.
        if is_expected {
            self.forget(name, effects);
        }
    }

    fn drain(&mut self, name: &NodeName, draining: bool, effects: &mut Vec<Effect>) {
        let now_ms = self.now_ms;
        let Some(node) = self.nodes.get_mut(name) else { return nothing("there is no such node", effects) };
        let state = match (node.state, draining) {
            (NodeStanding::Alive | NodeStanding::Suspect, true) => NodeStanding::Draining,
            (NodeStanding::Draining, false) => NodeStanding::Alive,
            (NodeStanding::Lost, _) => return nothing("the node is lost", effects),
            _ => return,
        };
        (node.state, node.since_ms) = (state, now_ms);
        effects.push(Effect::NodeIs { node: name.clone(), state });
    }

    fn forget(&mut self, name: &NodeName, effects: &mut Vec<Effect>) {
        match self.nodes.get(name) {
            None => return,
            Some(node) if node.state != NodeStanding::Lost => {
                return nothing("only a lost node can be forgotten", effects);
            }
            Some(_) => {}
        }
        self.nodes.remove(name);
        self.release_store(name);
        effects.push(Effect::Forgotten { node: name.clone() });
        self.incidents.settle(self.now_ms, IncidentKind::NodeLost, &name.0, effects);
    }

    /// The node is no store any more. Its claim stays if no other folder could replace it.
    fn release_store(&mut self, name: &NodeName) {
        self.store.take_if(|store| store.is_replaceable && store.node == *name);
    }

    // Tasks.

    /// Takes away the node's tasks except those that it keeps. Returns them with their assignments before.
    fn orphans(&mut self, node: &NodeName, kept: impl Fn(&Task) -> bool) -> Vec<(Task, Assignment)> {
        let mut orphans = Vec::new();
        let owned = |it: &Assignment| it.owner.as_ref() == Some(node) || it.standby.as_ref() == Some(node);
        for (task, assignment) in self.tasks.iter_mut().filter(|(task, it)| owned(it) && !kept(task)) {
            orphans.push((task.clone(), assignment.clone()));
            assignment.owner.take_if(|owner| owner == node);
            assignment.standby.take_if(|standby| standby == node);
        }
        orphans
    }

    /// Applies `moves`, and reports the orphans that are not among them.
    fn reassign(&mut self, orphans: Vec<(Task, Assignment)>, moves: Vec<Move>, effects: &mut Vec<Effect>) {
        let mut orphans: BTreeMap<Task, Assignment> = orphans.into_iter().collect();
        let initial: BTreeMap<Task, Assignment> =
            moves.iter().filter_map(|step| Some((step.task.clone(), self.tasks.get(&step.task)?.clone()))).collect();
        for step in moves {
            let task = step.task.clone();
            match self.move_task(step, orphans.get(&task), initial.get(&task)) {
                Ok(effect) => {
                    orphans.remove(&task);
                    effects.extend(effect);
                }
                Err(reason) => nothing(reason, effects),
            }
        }
        for (task, before) in orphans {
            if let Some(now) = self.tasks.get(&task).cloned() {
                effects.push(Effect::Assigned { task, now, before: Some(before) });
            }
        }
    }

    fn assign(&mut self, moves: Vec<Move>, effects: &mut Vec<Effect>) {
        self.reassign(Vec::new(), moves, effects);
    }

    /// Has this command taken the task from this living node? The node may have it back under a new epoch, even if it
    /// is draining.
    fn was_owner(&self, name: &NodeName, initial: Option<&Assignment>) -> bool {
        initial.is_some_and(|initial| initial.owner.as_ref() == Some(name))
            && self.nodes.get(name).is_some_and(|node| node.state != NodeStanding::Lost)
    }

    /// `before`: the assignment of an orphan before it was taken away. `initial`: the task's assignment before the
    /// command's moves.
    fn move_task(
        &mut self,
        step: Move,
        before: Option<&Assignment>,
        initial: Option<&Assignment>,
    ) -> Result<Option<Effect>, &'static str> {
        let Move { task, expect, owner, standby } = step;
        let now = self.tasks.get(&task);
        if now.map_or(0, |now| now.epoch) != expect {
            return Err("the task has another assignment by now");
        }
        if now.is_none() && self.tasks.len() >= TASKS_MAX {
            return Err("the limit on tasks is reached");
        }
        if matches!(&task, Task::Capture(source) if source.len() > NAME_BYTES_MAX) {
            return Err("the source's name is too long");
        }
        let now = now.cloned();
        let can_own = |name: &NodeName| self.nodes.get(name).is_some_and(|node| node.can_own(&task));
        // A draining node keeps its tasks until another node takes them.
        let keeps = |name: &NodeName| {
            now.as_ref().is_some_and(|now| now.owner.as_ref() == Some(name)) || self.was_owner(name, initial)
        };
        if owner.as_ref().is_some_and(|owner| !keeps(owner) && !can_own(owner)) {
            return Err("the new owner is gone, is draining, or lacks the role");
        }
        if now.is_none() && owner.is_none() {
            return Err("a new task needs an owner");
        }
        let standby = standby.filter(|standby| Some(standby) != owner.as_ref() && can_own(standby));
        let same_owner = now.as_ref().is_some_and(|now| now.owner == owner);
        if now.as_ref().is_some_and(|now| same_owner && now.standby == standby) {
            // An error leaves an orphan to the caller, which reports that it has no owner.
            return if before.is_some() { Err("no other node can have the task") } else { Ok(None) };
        }
        // The epoch grows only with a new owner: the present one would have to take over its tiers again.
        let epoch = match &now {
            Some(now) if same_owner || owner.is_none() => now.epoch,
            _ => {
                self.last_epoch += 1;
                self.last_epoch
            }
        };
        let assignment = Assignment { owner, standby, epoch };
        self.tasks.insert(task.clone(), assignment.clone());
        Ok(Some(Effect::Assigned { task, now: assignment, before: before.cloned().or(now) }))
    }

    fn end_task(&mut self, task: &Task, epoch: Epoch, effects: &mut Vec<Effect>) {
        if self.tasks.get(task).is_none_or(|assignment| assignment.epoch != epoch) {
            return nothing("the task is gone, or has another assignment by now", effects);
        }
        self.tasks.remove(task);
        effects.push(Effect::Ended { task: task.clone() });
    }

    fn save_checkpoint(&mut self, source: Arc<str>, epoch: Epoch, state: Bytes, effects: &mut Vec<Effect>) {
        let task = Task::Capture(source.clone());
        if self.tasks.get(&task).is_none_or(|assignment| assignment.epoch != epoch) {
            return nothing("the capture has another assignment by now", effects);
        }
        if let Err(reason) = self.checkpoints.save(source, StoredCheckpoint { epoch, at_ms: self.now_ms, state }) {
            nothing(reason, effects);
        }
    }

    // Deletions, definitions.

    fn delete_keys(&mut self, keys: Vec<Key>, effects: &mut Vec<Effect>) {
        if keys.iter().any(|key| key.as_bytes().len() > KEY_BYTES_MAX) {
            return nothing("the key is too long", effects);
        }
        let new = keys.iter().filter(|key| !self.deleted_keys.contains(key)).count();
        if self.deleted_keys.len() + new > DELETED_KEYS_MAX {
            return nothing("the limit on deleted keys is reached", effects);
        }
        Arc::make_mut(&mut self.deleted_keys).extend(keys);
        effects.push(Effect::KeysDeleted);
    }
}

fn nothing(reason: &'static str, effects: &mut Vec<Effect>) {
    effects.push(Effect::Nothing { reason });
}

#[cfg(test)]
impl ClusterCatalog {
    /// What must hold after every command.
    pub fn assert_sound(&self) {
        assert!(self.nodes.len() <= NODES_MAX && self.tasks.len() <= TASKS_MAX);
        let mut epochs = std::collections::BTreeSet::new();
        for (task, assignment) in &self.tasks {
            assert!(
                assignment.epoch <= self.last_epoch && epochs.insert(assignment.epoch),
                "{task}: epoch given twice"
            );
            for node in assignment.owner.iter().chain(&assignment.standby) {
                let node = self.nodes.get(node).unwrap_or_else(|| panic!("{task}: {node} is not known"));
                assert!(node.state != NodeStanding::Lost, "{task}: {} is lost", node.profile.name);
            }
            assert!(
                assignment.owner.is_none() || assignment.owner != assignment.standby,
                "{task}: stands by for itself"
            );
        }
        self.incidents.assert_bounded();
    }
}

#[cfg(test)]
mod tests;
