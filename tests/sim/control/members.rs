//! Members: the production node agent, and the tasks that it starts and releases.
//!
//! Invariant: a gate or slave runs only because its node agent said `Run`, and under that epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast::gate::partition;
use holdfast::member::node_agent::{AgentTiming, Effect, Input, NodeAgent};
use holdfast::member::task_run::{ReleaseReason, TaskRun};
use holdfast::model::mode::Tier;
use holdfast::model::report::{NodeReport, TierReport};
use holdfast::model::task::{self, BootId, NodeProfile, Role as NodeRole};
use holdfast::net::control::{ClockReading, Directory, FromMaster, FromNode};
use holdfast::slave::partition::Partition;
use holdfast::slave::partition::events;

use super::wires::{ConnectionChange, Message};
use super::{Event, MASTERS, address, name};
use crate::assigner::{Kind, Task};
use crate::bugs::Bug;
use crate::calls::{ActorId, TIERS};
use crate::shop;
use crate::world::{NodeId, Role, World};

pub struct Member {
    pub boot: BootId,
    core: NodeAgent,
    /// Open connections, by the master's address.
    links: BTreeMap<String, (u64, usize)>,
    /// Running and ending tasks.
    pub task_runs: BTreeMap<TaskRun, ActorId>,
    /// The newest run of each task, which callers in this process find.
    pub current: BTreeMap<Task, (TaskRun, ActorId)>,
    /// Actors that were change to end.
    ending: BTreeMap<ActorId, TaskRun>,
    /// The process stops once its tasks have moved.
    pub leaves: bool,
    pub is_displaced: bool,
    /// What `/readyz` would say.
    pub trouble: Option<String>,
}

pub fn of_model(task: &task::Task) -> Option<Task> {
    match task {
        task::Task::Gate(partition) => Some(Task { kind: Kind::Gate, partition: *partition }),
        task::Task::Compute(partition) => Some(Task { kind: Kind::Slave, partition: *partition }),
        _ => None,
    }
}

pub fn to_model(task: Task) -> task::Task {
    match task.kind {
        Kind::Gate => task::Task::Gate(task.partition),
        _ => task::Task::Compute(task.partition),
    }
}

impl World {
    pub fn start_member(&mut self, node: NodeId) {
        let boot = self.next_boot();
        let role = if self.nodes[node].kind == Kind::Gate { NodeRole::Gate } else { NodeRole::Slave };
        let roles: BTreeSet<NodeRole> = [role].into();
        let listen = Some(address(node));
        let profile = NodeProfile { name: name(node), boot, roles, listen, http: None, host: None, weight: 100 };
        let masters = MASTERS.map(address);
        let settings = &self.control().settings;
        let pace = AgentTiming { report_ms: 1_000, reclaim_ms: 2 * settings.handover.as_i64() };
        let beat_ms = settings.node_heartbeat.as_i64();
        let member = Member {
            boot,
            core: NodeAgent::new(profile, &masters, pace),
            links: BTreeMap::new(),
            task_runs: BTreeMap::new(),
            current: BTreeMap::new(),
            ending: BTreeMap::new(),
            leaves: false,
            is_displaced: false,
            trouble: None,
        };
        self.control().members.insert(node, member);
        let first_ms = self.random.between(1, beat_ms);
        self.control_after(first_ms, Event::MemberTick { node, boot });
    }

    pub fn member_tick(&mut self, node: NodeId, boot: BootId) {
        if self.life_of(node) != Some(boot) {
            return;
        }
        let beat_ms = self.control().settings.node_heartbeat.as_i64();
        self.control_after(beat_ms, Event::MemberTick { node, boot });
        self.step_member(node, Input::Tick);
    }

    pub fn master_link_change(&mut self, change: &ConnectionChange) {
        let master = address(change.peer);
        let Some(member) = self.control().members.get_mut(&change.node) else { return };
        let input = match change.is_up {
            true => {
                member.links.insert(master.clone(), (change.connection, change.wire));
                Input::Up { address: master, peer: name(change.peer), connection: change.connection }
            }
            false => {
                member.links.remove(&master);
                Input::Down { address: master }
            }
        };
        self.step_member(change.node, input);
    }

    pub fn message_from_master(&mut self, node: NodeId, from: NodeId, mut message: FromMaster) {
        self.before_following(&mut message);
        self.step_member(node, Input::Heard { from: name(from), message });
    }

    pub fn step_member(&mut self, node: NodeId, input: Input) {
        let now_ms = self.clock_ms(node);
        let Some(member) = self.control().members.get_mut(&node) else { return };
        let effects = member.core.step(now_ms, input);
        for effect in effects {
            self.member_effect(node, effect);
        }
    }

    fn member_effect(&mut self, node: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, message } => {
                if let FromNode::Released { task, epoch, .. } = &message {
                    self.watch_release(node, task, *epoch);
                }
                let Some((connection, wire)) = self.control().members[&node].links.get(&to).copied() else { return };
                if self.control().wires.all[wire].connection == Some(connection) {
                    for message in self.clock_before(node, &message).into_iter().chain([message]) {
                        self.put(wire, true, Message::ToMaster(message));
                    }
                }
            }
            // Reports of load would move nothing here, since both partitions weigh about the same.
            Effect::MakeReport => {
                let report = self.plan.reports_fitness.then(|| Box::new(self.report_of(node)));
                self.step_member(node, Input::Reported(report));
            }
            Effect::DirectoryIs(directory) => self.watch_directory(node, &directory),
            Effect::Release(task_run, how) => self.release(node, &task_run, how),
            Effect::Superseded(task_run) => self.supersede(node, &task_run),
            Effect::Run(task_run) => self.run_work(node, task_run),
            // Captures are not simulated here.
            Effect::Order(..) => {}
            // The set of masters does not change.
            Effect::Dial(_) => {}
            // Nodes offer no version here, so they get no vote.
            Effect::ClockVote { .. } => {}
            Effect::Fitness { trouble, .. } => {
                self.control().members.get_mut(&node).expect("it lives").trouble = trouble
            }
            Effect::SafeToExit => self.safe_to_exit(node),
            Effect::Displaced { boot } => {
                self.log(|| format!("n{node} is displaced by boot {boot}"));
                self.control().members.get_mut(&node).expect("it lives").is_displaced = true;
            }
        }
    }

    fn clock_before(&self, node: NodeId, message: &FromNode) -> Option<FromNode> {
        let is_due = matches!(message, FromNode::Hello { .. } | FromNode::Heartbeat { report: Some(_), .. });
        let now_ms = if self.bug == Some(Bug::ClockTrusted) { self.now_ms } else { self.clock_ms(node) };
        let (boot, reading) = (self.life_of(node)?, ClockReading { machine_ms: now_ms, process_ms: now_ms });
        (is_due && self.plan.reports_fitness).then(|| FromNode::Clock { node: name(node), boot, reading })
    }

    fn report_of(&mut self, node: NodeId) -> NodeReport {
        let report = |(tier, simulated)| {
            let trouble = self.refusal(node, simulated).filter(|_| self.bug != Some(Bug::CutOffUnreported));
            TierReport {
                tier,
                kind: "memory".into(),
                holds: false,
                used_bytes: None,
                limit_bytes: None,
                calls: 0.0,
                trouble,
            }
        };
        NodeReport { tiers: Tier::ALL.into_iter().zip(TIERS).map(report).collect(), ..NodeReport::default() }
    }

    // --- tasks ---

    fn run_work(&mut self, node: NodeId, task_run: TaskRun) {
        let Some(task) = of_model(&task_run.task) else { return };
        self.watch_run(node, &task_run);
        let (epoch, partition) = (task_run.actor_epoch().number(), task.partition);
        self.trace_event(epoch);
        let role = match task.kind {
            Kind::Gate => Role::Gate(Box::new(self.new_gate(node, partition, epoch))),
            _ => {
                let definitions = self.directory_of(node).and_then(|directory| directory.definitions.clone());
                let is_larger = definitions.is_some_and(|definitions| *definitions.text == *shop::LARGER);
                let catalog = if is_larger { shop::larger_catalog() } else { shop::catalog() };
                let core = Partition::new(partition, epoch, catalog, self.plan.slave.clone());
                Role::Slave { core: self.with_standby(partition, core), timer_ms: None }
            }
        };
        let id = self.new_actor(node, partition, role);
        self.log(|| format!("n{node} begins {} as actor {id}, epoch {epoch}", task_run.task));
        let member = self.control().members.get_mut(&node).expect("it lives");
        member.task_runs.insert(task_run.clone(), id);
        member.current.insert(task, (task_run, id));
        match task.kind {
            Kind::Gate => {
                self.step_gate(id, partition::Input::Start);
                self.send_bypass_state(id);
                let first_ms = self.plan.gate.heartbeat.as_i64();
                self.after(first_ms, crate::event::Event::Heartbeat { to: id });
            }
            _ => self.send_bypass_state(id),
        }
    }

    fn release(&mut self, node: NodeId, task_run: &TaskRun, how: ReleaseReason) {
        self.log(|| format!("n{node} lets go of {} of epoch {}: {how:?}", task_run.task, task_run.epoch));
        let hasty = self.bug == Some(Bug::ReleasedUnsaved) && how == ReleaseReason::HandOver;
        let Some(task) = of_model(&task_run.task) else { return };
        let member = self.control().members.get_mut(&node).expect("it lives");
        if member.current.get(&task).is_some_and(|(it, _)| it == task_run) {
            member.current.remove(&task);
        }
        let (boot, id) = (member.boot, member.task_runs.get(task_run).copied());
        let Some(id) = id.filter(|id| self.actors.contains_key(id)) else {
            return self.control_after(0, Event::Ended { node, boot, task_run: task_run.clone() });
        };
        self.control().members.get_mut(&node).expect("it lives").ending.insert(id, task_run.clone());
        if hasty {
            return self.control_after(0, Event::Ended { node, boot, task_run: task_run.clone() });
        }
        match &self.actors[&id].role {
            Role::Gate(_) => {
                let most_ms = self.plan.gate.publish_timeout.as_i64();
                self.control_after(most_ms, Event::Ended { node, boot, task_run: task_run.clone() });
                self.step_gate(
                    id,
                    if how == ReleaseReason::Lost { partition::Input::Replaced } else { partition::Input::Stop },
                );
            }
            Role::Slave { core, .. } if core.phase().is_over() => self.actor_ended(id),
            _ => self.step_slave(id, events::Input::Stop),
        }
    }

    fn supersede(&mut self, node: NodeId, task_run: &TaskRun) {
        let id = self.control().members.get(&node).and_then(|member| member.task_runs.get(task_run).copied());
        let is_gate = |id: &ActorId| self.actors.get(id).is_some_and(|actor| matches!(actor.role, Role::Gate(_)));
        if let Some(id) = id.filter(is_gate) {
            self.step_gate(id, partition::Input::Replaced);
        }
    }

    /// A released state machine has finished.
    pub fn actor_ended(&mut self, id: ActorId) {
        let Some(node) = self.actors.get(&id).map(|actor| actor.node).filter(|_| self.has_masters()) else { return };
        let Some(member) = self.control().members.get_mut(&node) else { return };
        let boot = member.boot;
        if let Some(task_run) = member.ending.get(&id).cloned() {
            self.control_after(0, Event::Ended { node, boot, task_run });
        }
    }

    pub fn task_ended(&mut self, node: NodeId, boot: BootId, task_run: TaskRun) {
        if self.life_of(node) != Some(boot) {
            return;
        }
        let member = self.control().members.get_mut(&node).expect("it lives");
        let Some(id) = member.task_runs.remove(&task_run) else {
            // Its actor was gone already, or the gate had ended before its time limit.
            return self.step_member(node, Input::Ended(task_run));
        };
        member.ending.remove(&id);
        self.watch_end(id, &task_run);
        self.end_actor(id);
        self.step_member(node, Input::Ended(task_run));
    }

    // --- owners according to directories ---

    pub fn directory_of(&self, node: NodeId) -> Option<&Arc<Directory>> {
        Some(self.control.as_ref()?.members.get(&node)?.core.directory())
    }

    /// The actor that a caller in this process finds.
    pub fn found_from(&self, node: NodeId, task: Task) -> Option<ActorId> {
        let directory = self.directory_of(node)?;
        let asked = to_model(task);
        let (_, assignment) = directory.tasks.iter().find(|(it, _)| *it == asked)?;
        let owner = super::node_of(assignment.owner.as_ref()?);
        let (_, id) = self.control.as_ref()?.members.get(&owner)?.current.get(&task)?;
        self.actors.contains_key(id).then_some(*id)
    }

    /// The owner that the masters have committed, if it runs under that assignment.
    pub fn committed_owner(&self, task: Task) -> Option<ActorId> {
        let control = self.control.as_ref()?;
        let now = control.watch.catalog.task(&to_model(task))?;
        let owner = super::node_of(now.owner.as_ref()?);
        let (task_run, id) = control.members.get(&owner)?.current.get(&task)?;
        (task_run.epoch == now.epoch && self.actors.contains_key(id)).then_some(*id)
    }

    // --- clean stop ---

    pub fn leave(&mut self, node: NodeId) {
        if let Some(member) = self.control().members.get_mut(&node) {
            member.leaves = true;
            self.step_member(node, Input::Leave);
        }
    }

    /// The process ends, and starts again under the same name.
    fn safe_to_exit(&mut self, node: NodeId) {
        self.log(|| format!("n{node} is free to go"));
        self.watch_exit(node);
        self.nodes[node].is_up = false;
        self.nodes[node].stand_in.clear();
        for id in self.actors_on(node) {
            self.end_actor(id);
        }
        self.end_process(node);
        let back_ms = self.random.between(100, 2_000);
        self.after(back_ms, crate::event::Event::Repair(crate::faults::Repair::Start(node)));
    }
}
