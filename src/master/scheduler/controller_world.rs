//! The controller, its catalog and its nodes in virtual time. Commits take time or get lost; nodes join, crash, pause,
//! come back and are drained.
//!
//! Invariant: the catalog is checked after each command, and once more when nothing happens any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::definition_set::NewDefinitions;
use holdfast_model::format::version::VersionOffer;
use holdfast_model::id::Epoch;
use holdfast_model::mode::Tier;
use holdfast_model::report::{NodeReport, Reachability, TierReport};
use holdfast_model::task::{BootId, NodeName, NodeProfile, NodeStanding, Role, Task};
use holdfast_net::control::{ClockReading, Directory, FromMaster, FromNode, MasterReply, MasterRequest};

use super::controller::{Controller, ControllerConfig};
use super::events::{Effect, GroupView, Input, SessionId};
use crate::catalog::ClusterCatalog;
use crate::catalog::command::{self, Command};
use crate::group_world::Random;
use crate::raft::members::RaftMembers;
use crate::raft::requests::{RequestOutcome, RequestToken};
use crate::settings::Settings;

/// What the controller sees, while other fields of the world are borrowed.
macro_rules! group {
    ($world:expr) => {
        GroupView {
            catalog: &$world.catalog,
            index: $world.index,
            applied: $world.index,
            term: $world.term,
            me: 1,
            masters: &$world.masters,
            reachable: &$world.reachable,
        }
    };
}

pub const PARTITIONS: u16 = 12;
const TICK_MS: i64 = 25;

/// A process of a node.
pub struct Process {
    pub profile: NodeProfile,
    pub session: Option<SessionId>,
    pub paused_until: i64,
    pub directory: Option<Directory>,
    /// The tasks that it has released.
    pub released: BTreeSet<(Task, Epoch)>,
    /// Does it release tasks when the master asks?
    pub is_obedient: bool,
    pub leaves: bool,
    /// How far its clocks are ahead. `None`: it reports neither them nor kv.
    pub ahead: Option<ClockReading>,
    pub lacks_kv: bool,
    offer: Option<VersionOffer>,
    pub other_tiers: Vec<TierReport>,
    pub reaches: Reachability,
    /// Whether its clock was confirmed, and its trouble.
    pub verdict: (bool, Option<String>),
}

pub struct World {
    pub now_ms: i64,
    pub random: Random,
    pub catalog: ClusterCatalog,
    pub controller: Option<Controller>,
    pub nodes: BTreeMap<u8, Process>,
    pub answers: BTreeMap<u64, MasterReply>,
    pub notified: Vec<(String, bool)>,
    /// Commands that moved a task from one owner to another.
    pub moves: usize,
    pub proposed: usize,
    pub term: u64,
    index: u64,
    pub masters: RaftMembers,
    reachable: BTreeSet<u64>,
    commits: Vec<(i64, u64, RequestToken, Command)>,
    highest: BTreeMap<Task, Epoch>,
    next: u64,
    settings: Settings,
    /// Percentage of commands that get lost.
    pub loss: u64,
    pub manual: BTreeSet<Tier>,
    /// The configured sources; the next elected master learns of them.
    pub sources: Vec<Arc<str>>,
    /// Also learnt by the next elected master.
    pub slave_factor: u32,
    /// Also learnt by the next elected master: its own node.
    pub me: NodeName,
    /// Also learnt by the next elected master. Processes that start from then on can be the store.
    pub is_store_a_task: bool,
    /// Of the processes that start from now on. `None`: their release has no cluster version.
    pub offer: Option<VersionOffer>,
}

pub fn name(number: u8) -> NodeName {
    NodeName::new(&format!("n{number}"))
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self::with(seed, ClusterCatalog::default(), Settings::for_tests())
    }

    pub fn with(seed: u64, catalog: ClusterCatalog, settings: Settings) -> Self {
        let addresses = [(1, "m:1".to_owned()), (2, "m:2".to_owned()), (3, "m:3".to_owned())].into();
        let mut world = Self {
            now_ms: 1_000_000,
            random: Random::new(seed),
            catalog,
            controller: None,
            nodes: BTreeMap::new(),
            answers: BTreeMap::new(),
            notified: Vec::new(),
            moves: 0,
            proposed: 0,
            term: 1,
            index: 1,
            masters: RaftMembers { voters: vec![1, 2, 3], learners: vec![], addresses },
            reachable: [2, 3].into(),
            commits: Vec::new(),
            highest: BTreeMap::new(),
            next: 0,
            settings,
            loss: 0,
            manual: BTreeSet::new(),
            sources: Vec::new(),
            slave_factor: 1,
            me: NodeName::new("m"),
            is_store_a_task: false,
            offer: None,
        };
        world.elect();
        world
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Another master becomes active. It has the catalog, but not the memory of the one before, whose last proposals
    /// may still be committed.
    pub fn elect(&mut self) {
        let before = self.controller.take();
        let left = before.map(Controller::end).unwrap_or_default();
        assert!(left.iter().all(|it| matches!(it, Effect::Answer { .. })), "a deposed controller decides nothing");
        self.run(left);
        self.commits.retain(|_| self.random.chance(50));
        // Before a new master becomes active, it applies all committed entries.
        for (_, _, token, command) in std::mem::take(&mut self.commits) {
            self.commit(token, command);
        }
        self.term += 1;
        self.index += 1;
        let config = ControllerConfig {
            is_store_a_task: self.is_store_a_task,
            settings: self.settings.clone(),
            me: self.me.clone(),
            partitions: PARTITIONS,
            sources: self.sources.clone(),
            manual: self.manual.clone(),
            definitions: NewDefinitions::default(),
            is_file_edited: false,
            slave_factor: self.slave_factor,
        };
        let controller = Controller::new(config, self.now_ms, &group!(self));
        self.controller = Some(controller);
        // Nodes have to connect to the new active master.
        let numbers: Vec<u8> = self.nodes.keys().copied().collect();
        for number in numbers {
            self.nodes.get_mut(&number).expect("known").session = None;
            self.connect(number);
        }
    }

    // Nodes.

    pub fn start(&mut self, number: u8) {
        self.start_with(number, None);
    }

    pub fn start_with(&mut self, number: u8, ahead: Option<ClockReading>) {
        let boot = self.number();
        let store = self.is_store_a_task.then_some(Role::Store);
        let roles = [Role::Capture, Role::Gate, Role::Slave].into_iter().chain(store).collect();
        let listen = Some(format!("n{number}:1"));
        let profile = NodeProfile { name: name(number), boot, roles, listen, http: None, host: None, weight: 100 };
        self.stop(number);
        let process = Process {
            profile,
            session: None,
            paused_until: 0,
            directory: None,
            released: BTreeSet::new(),
            is_obedient: true,
            leaves: false,
            ahead,
            lacks_kv: false,
            offer: self.offer,
            other_tiers: Vec::new(),
            reaches: Reachability::new(),
            verdict: (false, None),
        };
        self.nodes.insert(number, process);
        self.connect(number);
    }

    fn connect(&mut self, number: u8) {
        let session = self.number();
        let node = self.nodes.get_mut(&number).expect("it runs");
        node.session = Some(session);
        if node.paused_until <= self.now_ms {
            let message = FromNode::Hello { profile: node.profile.clone() };
            if let Some(offer) = node.offer {
                let boot = node.profile.boot;
                self.hear(session, FromNode::Version { node: name(number), boot, offer });
            }
            self.report(number, session);
            self.step(Input::Heard { session, message });
        }
    }

    fn report(&mut self, number: u8, session: SessionId) {
        let process = &self.nodes[&number];
        let (Some(ahead), boot) = (process.ahead, process.profile.boot) else { return };
        let reading =
            ClockReading { machine_ms: self.now_ms + ahead.machine_ms, process_ms: self.now_ms + ahead.process_ms };
        let (tier, kind, trouble) = (Tier::Kv, "redis".to_owned(), process.lacks_kv.then(|| "timeout".to_owned()));
        let kv = TierReport { tier, kind, holds: false, used_bytes: None, limit_bytes: None, calls: 0.0, trouble };
        let report = Some(Box::new(NodeReport {
            tiers: [&process.other_tiers[..], &[kv]].concat(),
            reaches: process.reaches.clone(),
            ..NodeReport::default()
        }));
        let directory = process.directory.as_ref().map_or(0, |it| it.version);
        self.hear(session, FromNode::Clock { node: name(number), boot, reading });
        self.hear(session, FromNode::Heartbeat { node: name(number), boot, directory, report });
    }

    /// Kills the node's process.
    pub fn stop(&mut self, number: u8) {
        if let Some(session) = self.nodes.remove(&number).and_then(|node| node.session) {
            self.step(Input::Closed { session });
        }
    }

    pub fn break_off(&mut self, number: u8) {
        if let Some(session) = self.nodes.get_mut(&number).and_then(|node| node.session.take()) {
            self.step(Input::Closed { session });
        }
    }

    pub fn ask(&mut self, what: MasterRequest) -> u64 {
        let ask = self.number();
        self.step(Input::Asked { caller: ask, request: what });
        ask
    }

    /// Puts other definitions in force.
    pub fn define(&mut self) -> u64 {
        let text = format!("{}", self.number()).into();
        self.ask(MasterRequest::Define(Box::new(NewDefinitions { text, ..NewDefinitions::default() })))
    }

    pub fn hear(&mut self, session: SessionId, message: FromNode) {
        self.step(Input::Heard { session, message });
    }

    pub fn drain(&mut self, number: u8, draining: bool) -> u64 {
        self.ask(MasterRequest::Drain { node: name(number), draining })
    }

    fn act(&mut self, number: u8) {
        let Some(node) = self.nodes.get(&number).filter(|node| node.paused_until <= self.now_ms) else { return };
        let Some(session) = node.session else { return self.connect(number) };
        let (name, boot) = (node.profile.name.clone(), node.profile.boot);
        let known = |directory: &Directory| directory.nodes.iter().any(|(it, _)| it.boot == boot);
        let version = node.directory.as_ref().map_or(0, |it| it.version);
        // Like the node agent: if its directory does not list it, it sends `Hello` and still a heartbeat with the
        // version of that directory. Without the version the master would believe that a lost directory has arrived.
        let hello = FromNode::Hello { profile: node.profile.clone() };
        let hello = (!node.directory.as_ref().is_some_and(known)).then_some(hello);
        let beat = FromNode::Heartbeat { node: name, boot, directory: version, report: None };
        for message in hello.into_iter().chain([beat]) {
            self.step(Input::Heard { session, message });
        }
        self.report(number, session);
        let node = &self.nodes[&number];
        // It repeats the release as long as the directory assigns the task to it: the master that had asked may be
        // deposed.
        let still_has = |(task, epoch): &(Task, Epoch)| {
            let mut told = node.directory.iter().flat_map(|it| &it.tasks);
            told.any(|(it, now)| it == task && now.epoch == *epoch && now.owner.as_ref() == Some(&node.profile.name))
        };
        let kept: Vec<(Task, Epoch)> = node.released.iter().filter(|it| still_has(it)).cloned().collect();
        for (task, epoch) in kept {
            let message = FromNode::Released { node: self.nodes[&number].profile.name.clone(), boot, task, epoch };
            self.step(Input::Heard { session, message });
        }
        let node = &self.nodes[&number];
        if node.leaves {
            let message = FromNode::Leaving { node: node.profile.name.clone(), boot };
            self.step(Input::Heard { session, message });
        }
    }

    // Time.

    pub fn pass(&mut self, duration_ms: i64) {
        let end_ms = self.now_ms + duration_ms;
        while self.now_ms < end_ms {
            self.now_ms += TICK_MS;
            let (due, later): (Vec<_>, Vec<_>) =
                std::mem::take(&mut self.commits).into_iter().partition(|it| it.0 <= self.now_ms);
            self.commits = later;
            for (_, term, token, command) in due {
                assert!(term == self.term, "of an earlier term");
                self.commit(token, command);
            }
            let numbers: Vec<u8> = self.nodes.keys().copied().collect();
            for number in numbers {
                if (self.now_ms / TICK_MS + i64::from(number)) % 8 == 0 {
                    self.act(number);
                }
            }
            self.step(Input::Tick);
        }
    }

    fn commit(&mut self, token: RequestToken, command: Command) {
        let before: BTreeMap<Task, _> = self.catalog.tasks().map(|(task, it)| (task.clone(), it.clone())).collect();
        self.index += 1;
        let effects = self.catalog.apply(command);
        self.catalog.assert_sound();
        for effect in &effects {
            let command::Effect::Assigned { task, now, .. } = effect else { continue };
            let highest = self.highest.entry(task.clone()).or_default();
            let owner_before = before.get(task).and_then(|it| it.owner.clone());
            if now.owner.is_some() && owner_before.is_some() && now.owner != owner_before {
                assert!(now.epoch > *highest, "{task}: another owner under an old epoch");
                self.moves += 1;
            }
            *highest = (*highest).max(now.epoch);
        }
        self.step(Input::Applied { effects });
        self.step(Input::Responded { token, answer: RequestOutcome::Committed { index: self.index } });
    }

    fn step(&mut self, input: Input) {
        let Some(mut controller) = self.controller.take() else { return };
        let effects = controller.step(self.now_ms, &group!(self), input);
        self.controller = Some(controller);
        self.run(effects);
    }

    fn run(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Propose { token, command } => {
                    self.proposed += 1;
                    assert!(self.commits.len() < 100, "proposals without end");
                    if self.random.chance(self.loss) {
                        self.step(Input::Responded { token, answer: RequestOutcome::Superseded });
                    } else {
                        // Commits keep the order of the log.
                        let last_ms = self.commits.last().map_or(0, |it| it.0);
                        let at_ms = last_ms.max(self.now_ms + self.random.below(60) as i64);
                        self.commits.push((at_ms, self.term, token, command));
                    }
                }
                Effect::Send { to, message } => to.into_iter().for_each(|session| self.deliver(session, &message)),
                Effect::Answer { caller, reply } => {
                    assert!(self.answers.insert(caller, reply).is_none(), "two answers");
                }
                Effect::Notify(incident) => self.notified.push((incident.subject, incident.closed_ms.is_none())),
                Effect::ChangeMasters { .. } | Effect::Invite { .. } | Effect::Probe { .. } | Effect::StepAside => {}
            }
        }
    }

    fn deliver(&mut self, session: SessionId, message: &FromMaster) {
        let now_ms = self.now_ms;
        let Some(node) = self.nodes.values_mut().find(|node| node.session == Some(session)) else { return };
        if node.paused_until > now_ms {
            return;
        }
        match message {
            FromMaster::Directory(directory) => {
                let newest = node.directory.as_ref().map_or(0, |it| it.version);
                if directory.version > newest {
                    node.directory = Some(Directory::clone(directory));
                }
            }
            FromMaster::Release { task, epoch } if node.is_obedient => {
                node.released.insert((task.clone(), *epoch));
                let (name, boot) = (node.profile.name.clone(), node.profile.boot);
                let message = FromNode::Released { node: name, boot, task: task.clone(), epoch: *epoch };
                self.step(Input::Heard { session, message });
            }
            FromMaster::Release { .. } | FromMaster::Leadership { .. } | FromMaster::Order { .. } => {}
            FromMaster::ClockVote { .. } => {}
            FromMaster::Fitness { confirmed_ms, trouble } => node.verdict = (confirmed_ms.is_some(), trouble.clone()),
        }
    }

    // What must be so.

    pub fn owned(&self, number: u8) -> usize {
        self.catalog.tasks().filter(|(_, it)| it.owner.as_ref() == Some(&name(number))).count()
    }

    pub fn state(&self, number: u8) -> Option<NodeStanding> {
        self.catalog.node(&name(number)).map(|node| node.state)
    }

    pub fn boot(&self, number: u8) -> Option<BootId> {
        self.catalog.node(&name(number)).map(|node| node.profile.boot)
    }

    /// To be called some time after the last fault: the assignments have to be right, and nothing may change any more.
    pub fn assert_settled(&mut self) {
        let (proposed, moves) = (self.proposed, self.moves);
        self.pass(10_000);
        assert_eq!((self.proposed, self.moves), (proposed, moves), "something goes on without end");
        let draining: BTreeSet<u8> =
            self.nodes.keys().copied().filter(|it| self.state(*it) == Some(NodeStanding::Draining)).collect();
        let candidates: Vec<u8> = self.nodes.keys().copied().filter(|it| !draining.contains(it)).collect();
        if candidates.is_empty() {
            return;
        }
        assert_eq!(self.catalog.tasks().count(), 2 * usize::from(PARTITIONS));
        for number in &draining {
            assert_eq!(self.owned(*number), 0, "n{number} is drained");
        }
        let share = usize::from(PARTITIONS).div_ceil(candidates.len());
        let least = usize::from(PARTITIONS) / candidates.len();
        for number in &candidates {
            assert_eq!(self.state(*number), Some(NodeStanding::Alive), "n{number}");
            assert!((2 * least..=2 * share).contains(&self.owned(*number)), "n{number} owns {}", self.owned(*number));
        }
        let since = self.catalog.definition_text().map_or(0, |known| known.since);
        for (task, now) in self.catalog.tasks() {
            let owner = now.owner.as_ref().expect("all tasks have an owner");
            let is_present = !matches!(task, Task::Compute(_)) || now.epoch >= since;
            assert!(is_present, "{task}: its owner has earlier definitions");
            let node = self.nodes.values().find(|node| node.profile.name == *owner).expect("a living owner");
            let directory = node.directory.as_ref().expect("it was told");
            let told = directory.tasks.iter().find(|(it, _)| it == task).map(|(_, it)| it);
            assert_eq!(told, Some(now), "{task}: its owner knows");
            assert!(!node.released.contains(&(task.clone(), now.epoch)), "{task}: its owner has let go of it");
        }
    }
}
