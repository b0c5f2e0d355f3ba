//! The node's side of the masters' protocol: registers, sends heartbeats, runs and releases tasks. Pure:
//! `step(now, input)` gives the effects, in order.
//!
//! In Kafka's words: a broker that follows the controller's metadata.
//!
//! Invariant: this node runs exactly the tasks that the newest directory it ever received assigns to it. Without
//! masters the last directory stays valid, for any length of time. A process whose name another process has taken runs
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::id::Epoch;
use holdfast_model::report::NodeReport;
use holdfast_model::task::{BootId, NodeName, NodeProfile, NodeStanding, Task};
use holdfast_net::control::{Directory, FromMaster, FromNode};
use holdfast_net::directory_lookup;

pub use super::events::{Effect, Input};
use super::held_tasks::HeldTasks;
use super::master_links::{ConnectedMaster, MasterLinks};
use super::reporting::Reporting;
use super::task_run::TaskRun;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgentTiming {
    /// Between two reports.
    pub report_ms: i64,
    /// This node runs a released task again after this time if no directory has given it to another node: the master
    /// that wanted to move it has failed, and its successor knows nothing of that.
    pub reclaim_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifecycle {
    Running,
    Draining,
    Drained,
    Displaced,
}

#[derive(Debug)]
pub struct NodeAgent {
    profile: NodeProfile,
    timing: AgentTiming,
    masters: MasterLinks,
    /// The connection that the last `Hello` went over.
    registered_on: Option<u64>,
    directory: Arc<Directory>,
    /// Does the newest directory list this process?
    is_known: bool,
    /// Did any directory list it?
    was_known: bool,
    tasks: HeldTasks,
    reporting: Reporting,
    lifecycle: Lifecycle,
}

impl NodeAgent {
    /// `masters` are the configured ones; the first directory replaces them.
    pub fn new(profile: NodeProfile, masters: &[String], timing: AgentTiming) -> Self {
        Self {
            profile,
            timing,
            masters: MasterLinks::new(masters),
            registered_on: None,
            directory: Arc::default(),
            is_known: false,
            was_known: false,
            tasks: HeldTasks::default(),
            reporting: Reporting::default(),
            lifecycle: Lifecycle::Running,
        }
    }

    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// The active master's address, as far as this node knows.
    pub fn active(&self) -> Option<&str> {
        self.masters.active().map(|(address, _)| address)
    }

    pub fn step(&mut self, now_ms: i64, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        match input {
            Input::Up { address, peer, connection } => {
                self.masters.set_link(&address, Some(ConnectedMaster { peer, connection }));
            }
            // Its standing is kept: the message that renews it may arrive before the report of the next connection.
            Input::Down { address } => self.masters.set_link(&address, None),
            Input::Heard { from, message } => self.receive(now_ms, from, message, &mut effects),
            Input::Tick => self.tick(now_ms, &mut effects),
            Input::TiersAre(tiers) => {
                let (node, boot) = self.me();
                self.reporting.tiers_are(&tiers);
                self.send_to_active(FromNode::Tiers { node, boot, tiers }, &mut effects);
            }
            Input::Reported(report) => self.reporting.made(report),
            Input::Ended(run) => self.ended(now_ms, &run, &mut effects),
            Input::Leave => self.leave(&mut effects),
        }
        self.register(&mut effects);
        self.exit_when_drained(&mut effects);
        effects
    }

    // --- masters ---

    /// Sends `Hello` once on each new connection to the active master.
    fn register(&mut self, effects: &mut Vec<Effect>) {
        if self.lifecycle == Lifecycle::Displaced {
            return;
        }
        let Some((to, connection)) = self.masters.active().map(|(to, link)| (to.to_owned(), link.connection)) else {
            return;
        };
        if self.registered_on == Some(connection) {
            return;
        }
        self.registered_on = Some(connection);
        effects.push(Effect::Send { to: to.clone(), message: self.hello() });
        effects.push(Effect::Send { to: to.clone(), message: self.heartbeat(None) });
        if self.lifecycle == Lifecycle::Draining {
            effects.push(Effect::Send { to, message: self.leaving() });
        }
    }

    fn send_to_active(&self, message: FromNode, effects: &mut Vec<Effect>) {
        if let Some((to, _)) = self.masters.active() {
            effects.push(Effect::Send { to: to.to_owned(), message });
        }
    }

    fn hello(&self) -> FromNode {
        FromNode::Hello { profile: self.profile.clone() }
    }

    fn heartbeat(&self, report: Option<Box<NodeReport>>) -> FromNode {
        let (node, boot) = self.me();
        FromNode::Heartbeat { node, boot, directory: self.directory.version, report }
    }

    fn leaving(&self) -> FromNode {
        let (node, boot) = self.me();
        FromNode::Leaving { node, boot }
    }

    fn released(&self, task: Task, epoch: Epoch) -> FromNode {
        let (node, boot) = self.me();
        FromNode::Released { node, boot, task, epoch }
    }

    fn me(&self) -> (NodeName, BootId) {
        (self.profile.name.clone(), self.profile.boot)
    }

    fn tick(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        if self.lifecycle == Lifecycle::Displaced {
            return;
        }
        // A standby answers `Hello` with its standing.
        effects
            .extend(self.masters.without_standing().map(|to| Effect::Send { to: to.clone(), message: self.hello() }));
        if self.masters.active().is_some_and(|(_, link)| self.registered_on == Some(link.connection)) {
            if !self.is_known {
                self.send_to_active(self.hello(), effects);
            }
            let report = self.reporting.take();
            self.send_to_active(self.heartbeat(report), effects);
            if self.lifecycle == Lifecycle::Draining {
                self.send_to_active(self.leaving(), effects);
            }
            if self.reporting.begin(now_ms, self.timing.report_ms) {
                effects.push(Effect::MakeReport);
            }
        }
        self.reclaim(now_ms, effects);
    }

    fn receive(&mut self, now_ms: i64, from: NodeName, message: FromMaster, effects: &mut Vec<Effect>) {
        match message {
            FromMaster::Leadership { term, is_active, active, .. } => {
                self.masters.set_standing(from, term, is_active);
                if let Some(active) = active {
                    self.masters.hint(active, &self.directory.masters, effects);
                }
            }
            FromMaster::Directory(directory) => {
                if directory.version > self.directory.version {
                    self.follow(now_ms, directory, effects);
                }
            }
            FromMaster::Release { task, epoch } => {
                // A deposed master's plan is not valid any more.
                if self.masters.active().is_some_and(|(_, link)| link.peer == from) {
                    self.release(task, epoch, effects);
                }
            }
            FromMaster::Fitness { confirmed_ms, trouble } => {
                if self.masters.active().is_some_and(|(_, link)| link.peer == from) {
                    effects.push(Effect::Fitness { confirmed_ms, trouble });
                }
            }
            FromMaster::ClockVote { read_ms, vote } => {
                if self.masters.active().is_some_and(|(_, link)| link.peer == from) {
                    effects.push(Effect::ClockVote { read_ms, vote });
                }
            }
            // Valid from any master, since it names the assignment that it is for.
            FromMaster::Order { task, epoch, order } => {
                effects.extend(self.tasks.running(&task, epoch).map(|run| Effect::Order(run, order)));
            }
        }
    }

    // --- tasks ---

    fn follow(&mut self, now_ms: i64, directory: Arc<Directory>, effects: &mut Vec<Effect>) {
        self.directory = directory.clone();
        effects.push(Effect::DirectoryIs(directory.clone()));
        self.masters.follow(&directory.masters, effects);
        let entry = directory_lookup::node(&directory, &self.profile.name);
        let other = entry.map(|(profile, _)| profile.boot).filter(|boot| *boot != self.profile.boot);
        // If no directory has listed this process yet, the entry is its predecessor's: the same node before a restart.
        if let Some(boot) = other.filter(|_| self.was_known && self.lifecycle != Lifecycle::Displaced) {
            self.lifecycle = Lifecycle::Displaced;
            effects.push(Effect::Displaced { boot });
        }
        self.is_known = other.is_none() && entry.is_some_and(|(_, state)| *state != NodeStanding::Lost);
        self.was_known |= self.is_known;
        self.tasks.follow(now_ms, &directory, self.assigned(), effects);
    }

    /// The tasks that the directory assigns to this process. Another process of the same name has none of them.
    fn assigned(&self) -> BTreeMap<Task, Epoch> {
        if !self.is_known || self.lifecycle == Lifecycle::Displaced {
            return BTreeMap::new();
        }
        let is_mine = |name: &Option<NodeName>| name.as_ref() == Some(&self.profile.name);
        let tasks = self.directory.tasks.iter().filter(|(_, assignment)| is_mine(&assignment.owner));
        tasks.map(|(task, assignment)| (task.clone(), assignment.epoch)).collect()
    }

    fn release(&mut self, task: Task, epoch: Epoch, effects: &mut Vec<Effect>) {
        if self.tasks.release(&task, epoch, &self.directory, effects) {
            self.send_to_active(self.released(task, epoch), effects);
        }
    }

    fn ended(&mut self, now_ms: i64, run: &TaskRun, effects: &mut Vec<Effect>) {
        if self.tasks.ended(now_ms, run) {
            self.send_to_active(self.released(run.task.clone(), run.epoch), effects);
        }
    }

    /// Runs tasks again that were released long ago and are still assigned to this node.
    fn reclaim(&mut self, now_ms: i64, effects: &mut Vec<Effect>) {
        let due = self.tasks.take_released(now_ms, self.timing.reclaim_ms);
        if due.is_empty() {
            return;
        }
        let assigned = self.assigned();
        for (task, epoch) in due {
            if assigned.get(&task) == Some(&epoch) {
                effects.extend(self.tasks.begin(now_ms, task, epoch).map(Effect::Run));
            }
        }
    }

    // --- shutdown ---

    fn leave(&mut self, effects: &mut Vec<Effect>) {
        if self.lifecycle == Lifecycle::Running {
            self.lifecycle = Lifecycle::Draining;
            self.send_to_active(self.leaving(), effects);
        }
    }

    fn exit_when_drained(&mut self, effects: &mut Vec<Effect>) {
        let has_no_task = || self.tasks.is_empty() && self.assigned().is_empty();
        // If the node left before the masters know that it is draining, they would declare it lost.
        let is_draining = || {
            let state = directory_lookup::node(&self.directory, &self.profile.name).map(|(_, state)| *state);
            !matches!(state, Some(NodeStanding::Alive | NodeStanding::Suspect))
        };
        if self.lifecycle == Lifecycle::Draining && has_no_task() && is_draining() {
            self.lifecycle = Lifecycle::Drained;
            effects.push(Effect::SafeToExit);
        }
    }
}

#[cfg(test)]
#[path = "node_agent_tests.rs"]
mod tests;
