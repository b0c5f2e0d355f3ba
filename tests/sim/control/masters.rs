//! Masters: the production consensus, catalog and controller, and the loop around them.
//!
//! Invariant: as in production, effects are carried out in their order, and only the active master decides.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use holdfast::master::catalog::ClusterCatalog;
use holdfast::master::catalog::command::{CatalogChange, Command};
use holdfast::master::raft::consensus::Consensus;
use holdfast::master::raft::events::{Effect, Input};
use holdfast::master::raft::journal::{Journal, JournalRecord, Stored};
use holdfast::master::raft::memory::MemoryJournal;
use holdfast::master::raft::wire::MasterId;
use holdfast::master::scheduler::controller::{Controller, ControllerConfig};
use holdfast::master::scheduler::events::{self, GroupView, SessionId};
use holdfast::master::scheduler::overview;
use holdfast::model::definition_set::NewDefinitions;
use holdfast::model::task::NodeStanding;
use holdfast::net::control::{ClusterState, FromMaster, FromNode, MasterReply, MasterRequest};

use super::wires::{ConnectionChange, Message};
use super::{Event, MASTERS, address, name};
use crate::bugs::Bug;
use crate::shop::PARTITIONS;
use crate::world::{NodeId, World};

pub struct Master {
    journal: MemoryJournal,
    pub disk_ms: i64,
    running: Option<Box<Running>>,
}

/// The state that a crash destroys.
pub struct Running {
    life: u64,
    core: Consensus,
    pub catalog: ClusterCatalog,
    /// The index of the last command in the catalog.
    pub index: u64,
    active: (Option<MasterId>, u64),
    controller: Option<Controller>,
    connected: BTreeSet<MasterId>,
    status: Option<FromMaster>,
    sessions: Sessions,
    unsynced: VecDeque<u64>,
    last_ask: u64,
}

/// Connected processes. A session belongs to one process, and ends with its last connection.
#[derive(Default)]
struct Sessions {
    last: SessionId,
    by_peer: BTreeMap<(NodeId, u64), SessionId>,
    links: BTreeMap<SessionId, Vec<(u64, usize)>>,
}

fn id_of(node: NodeId) -> MasterId {
    (node - MASTERS[0] + 1) as MasterId
}

fn node_of(id: MasterId) -> NodeId {
    MASTERS[0] + id as NodeId - 1
}

impl Master {
    pub fn life(&self) -> Option<u64> {
        self.running.as_ref().map(|running| running.life)
    }

    pub fn is_active(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.controller.is_some())
    }

    pub fn term(&self) -> u64 {
        self.running.as_ref().map_or(0, |running| running.active.1)
    }

    pub fn end(&mut self) {
        self.running = None;
    }

    /// A crash keeps only the first `kept` records that were not synced yet.
    pub fn lose_unsynced(&mut self, kept: usize) {
        self.journal.lose_unsynced(kept);
    }
}

impl Running {
    fn group(&self, id: MasterId) -> GroupView<'_> {
        GroupView {
            catalog: &self.catalog,
            index: self.index,
            applied: self.core.applied(),
            term: self.active.1,
            me: id,
            masters: self.core.masters(),
            reachable: self.core.reachable(),
        }
    }
}

impl World {
    pub fn make_masters(&mut self) {
        let addresses: BTreeMap<MasterId, String> = MASTERS.iter().map(|node| (id_of(*node), address(*node))).collect();
        for node in MASTERS {
            let journal = MemoryJournal::default();
            journal.append(&JournalRecord::Whole(Stored::bootstrap(
                id_of(node),
                &addresses,
                ClusterCatalog::default().encode(),
            )));
            journal.sync();
            self.control().masters.insert(node, Master { journal, disk_ms: 4, running: None });
        }
    }

    pub fn start_master(&mut self, node: NodeId) {
        let life = self.next_boot();
        let now_ms = self.clock_ms(node);
        let settings = self.control().settings.clone();
        let master = self.control().masters.get_mut(&node).expect("a master");
        let stored = master.journal.load().expect("what is left is sound").expect("a beginning");
        let (core, effects) = Consensus::start(&settings, &stored, life, now_ms).expect("what is stored is sound");
        master.running = Some(Box::new(Running {
            life,
            core,
            catalog: ClusterCatalog::default(),
            index: 0,
            active: (None, 0),
            controller: None,
            connected: BTreeSet::new(),
            status: None,
            sessions: Sessions::default(),
            unsynced: VecDeque::new(),
            last_ask: 0,
        }));
        self.master_effects(node, effects);
        let first_ms = self.random.between(1, settings.tick.as_i64());
        self.control_after(first_ms, Event::MasterTick { node, life });
    }

    pub fn running(&mut self, node: NodeId) -> Option<&mut Running> {
        self.control().masters.get_mut(&node)?.running.as_deref_mut()
    }

    pub fn master_tick(&mut self, node: NodeId, life: u64) {
        if self.life_of(node) != Some(life) {
            return;
        }
        let tick_ms = self.control().settings.tick.as_i64();
        self.control_after(tick_ms, Event::MasterTick { node, life });
        self.consensus(node, Input::Tick);
        self.step_controller(node, events::Input::Tick);
    }

    // --- consensus ---

    fn consensus(&mut self, node: NodeId, input: Input) {
        let now_ms = self.clock_ms(node);
        let Some(running) = self.running(node) else { return };
        let effects = running.core.step(now_ms, input);
        self.master_effects(node, effects);
    }

    fn master_effects(&mut self, node: NodeId, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Persist { number, record } => self.persist(node, number, &record),
                Effect::Send { to, message } => {
                    let wire = self.control().wires.between(node, node_of(to));
                    self.put(wire, true, Message::Raft(message));
                }
                Effect::Apply { index, command } => self.apply(node, index, &command),
                Effect::Restore { index, state } => {
                    let Some(running) = self.running(node) else { return };
                    running.catalog = ClusterCatalog::decode(&state).expect("what was encoded");
                    running.index = index;
                    self.tally.restores += u64::from(index > 1);
                }
                Effect::Respond { token, answer } => {
                    self.step_controller(node, events::Input::Responded { token, answer })
                }
                Effect::BecameActive { term } => self.become_active(node, term),
                Effect::SteppedDown { .. } => {
                    let Some(running) = self.running(node) else { return };
                    let left = running.controller.take().map(Controller::end).unwrap_or_default();
                    self.controller_effects(node, left);
                    self.send_status(node);
                }
                Effect::ActiveIs { active, term } => {
                    let Some(running) = self.running(node) else { return };
                    running.active = (active, term);
                    self.send_status(node);
                }
                Effect::MastersAre(_) => self.send_status(node),
                Effect::CompactionDue => {
                    let Some(running) = self.running(node) else { return };
                    let (index, state) = (running.core.applied(), running.catalog.encode());
                    self.watch_compaction(index);
                    self.consensus(node, Input::Compact { index, state });
                }
                Effect::Refused { reason } => {
                    self.report_violation("masters", format!("n{node} refuses a message: {reason}"))
                }
                Effect::LostState => {
                    self.report_violation("masters", format!("n{node} has forgotten what it had promised"))
                }
            }
        }
    }

    fn persist(&mut self, node: NodeId, number: u64, record: &JournalRecord) {
        let master = self.control().masters.get_mut(&node).expect("a master");
        master.journal.append(record);
        let disk_ms = master.disk_ms;
        let Some(running) = master.running.as_mut() else { return };
        running.unsynced.push_back(number);
        let life = running.life;
        let delay_ms = self.random.between(1, disk_ms);
        self.control_after(delay_ms, Event::Synced { node, life, number });
    }

    pub fn synced(&mut self, node: NodeId, life: u64, number: u64) {
        if self.life_of(node) != Some(life) {
            return;
        }
        let master = self.control().masters.get_mut(&node).expect("a master");
        let running = master.running.as_mut().expect("it lives");
        while running.unsynced.front().is_some_and(|waiting| *waiting <= number) {
            running.unsynced.pop_front();
            master.journal.sync_one();
        }
        self.consensus(node, Input::Persisted(number));
    }

    pub fn raft_message(&mut self, node: NodeId, message: Bytes) {
        self.consensus(node, Input::Message(message));
    }

    pub fn peer_master_change(&mut self, node: NodeId, peer: NodeId, is_up: bool) {
        let Some(running) = self.running(node) else { return };
        let id = id_of(peer);
        let is_new = if is_up { running.connected.insert(id) } else { running.connected.remove(&id) };
        if is_new && !is_up {
            self.consensus(node, Input::Closed(id));
        }
    }

    fn apply(&mut self, node: NodeId, index: u64, command: &Bytes) {
        self.trace_event(index ^ (u64::from(crc32fast::hash(command)) << 16));
        self.committed(node, index, command);
        let command = Command::decode(command).expect("a command");
        let Some(running) = self.running(node) else { return };
        running.index = index;
        let effects = running.catalog.apply(command);
        self.step_controller(node, events::Input::Applied { effects });
    }

    // --- the active one ---

    fn become_active(&mut self, node: NodeId, term: u64) {
        self.log(|| format!("n{node} is the active master of term {term}"));
        self.tally.elections += 1;
        self.watch_activation(node, term);
        let now_ms = self.clock_ms(node);
        let settings = self.control().settings.clone();
        let config = ControllerConfig {
            is_store_a_task: false,
            settings,
            me: name(node),
            partitions: PARTITIONS,
            sources: vec![],
            manual: Default::default(),
            definitions: NewDefinitions::default(),
            is_file_edited: false,
            slave_factor: 1,
        };
        let Some(running) = self.running(node) else { return };
        running.active = (Some(id_of(node)), term);
        running.controller = Some(Controller::new(config, now_ms, &running.group(id_of(node))));
        self.send_status(node);
        self.step_controller(node, events::Input::Tick);
    }

    pub fn step_controller(&mut self, node: NodeId, input: events::Input) {
        let now_ms = self.clock_ms(node);
        let Some(running) = self.running(node) else { return };
        let Some(mut controller) = running.controller.take() else { return };
        let effects = controller.step(now_ms, &running.group(id_of(node)), input);
        running.controller = Some(controller);
        self.controller_effects(node, effects);
    }

    fn controller_effects(&mut self, node: NodeId, effects: Vec<events::Effect>) {
        for effect in effects {
            match effect {
                events::Effect::Propose { token, mut command } => {
                    self.before_proposing(&mut command);
                    self.announce_early(node, &command);
                    self.watch_proposal(node, &command);
                    self.log_proposal(node, &command);
                    self.consensus(node, Input::Propose { token, command: command.encode() });
                }
                events::Effect::ChangeMasters { token, change } => {
                    self.consensus(node, Input::ChangeMasters { token, change });
                }
                events::Effect::Send { to, message } => {
                    if let FromMaster::Release { task, epoch } = &message {
                        self.tally.handovers += 1;
                        self.log(|| format!("n{node} asks for {task} of epoch {epoch} to be released"));
                    }
                    self.send_to(node, &to, &message);
                }
                events::Effect::StepAside => self.consensus(node, Input::StepAside),
                // Operators here repeat requests until the catalog shows them, and the set of masters does not change.
                events::Effect::Answer { .. }
                | events::Effect::Notify(_)
                | events::Effect::Invite { .. }
                | events::Effect::Probe { .. } => {}
            }
        }
    }

    fn log_proposal(&self, node: NodeId, command: &Command) {
        if !matches!(command.change, CatalogChange::OpenIncident { .. } | CatalogChange::CloseIncident { .. }) {
            self.log(|| format!("n{node} proposes {:?}", command.change));
        }
    }

    /// A planted bug: the master announces a decision before a majority has it.
    fn announce_early(&mut self, node: NodeId, command: &Command) {
        if self.bug != Some(Bug::DirectoryAhead) {
            return;
        }
        let Some(running) = self.running(node) else { return };
        let mut ahead = running.catalog.clone();
        ahead.apply(command.clone());
        let group = GroupView { catalog: &ahead, index: running.index + 1, ..running.group(id_of(node)) };
        let directory = overview::directory(&group).into();
        let all: Vec<SessionId> = running.sessions.links.keys().copied().collect();
        self.send_to(node, &all, &FromMaster::Directory(directory));
    }

    pub fn send_to(&mut self, node: NodeId, to: &[SessionId], message: &FromMaster) {
        for session in to {
            let Some(running) = self.running(node) else { return };
            let newest = running.sessions.links.get(session).and_then(|links| links.last().copied());
            let Some((connection, wire)) = newest else { continue };
            if self.control().wires.all[wire].connection == Some(connection) {
                self.put(wire, false, Message::ToNode(message.clone()));
            }
        }
    }

    pub fn send_status(&mut self, node: NodeId) {
        let Some(running) = self.running(node) else { return };
        let (active, term) = running.active;
        let active = active.and_then(|id| running.core.masters().addresses.get(&id).cloned());
        let is_active = running.controller.is_some();
        let status = FromMaster::Leadership { term, master: name(node), is_active, active };
        if running.status.as_ref() != Some(&status) {
            running.status = Some(status.clone());
            let all: Vec<SessionId> = running.sessions.links.keys().copied().collect();
            self.send_to(node, &all, &status);
        }
    }

    // --- sessions ---

    pub fn session_change(&mut self, change: &ConnectionChange) {
        let Some(running) = self.running(change.node) else { return };
        let (sessions, key) = (&mut running.sessions, (change.peer, change.peer_life));
        if change.is_up {
            if MASTERS.contains(&change.peer) {
                return;
            }
            let session = *sessions.by_peer.entry(key).or_insert_with(|| {
                sessions.last += 1;
                sessions.last
            });
            sessions.links.entry(session).or_default().push((change.connection, change.wire));
            self.watch_link(change.node, change.peer, change.peer_life, true);
            if let Some(status) = self.running(change.node).and_then(|running| running.status.clone()) {
                self.send_to(change.node, &[session], &status);
            }
            let opened = events::Input::Opened { session, node: name(change.peer), boot: change.peer_life };
            return self.step_controller(change.node, opened);
        }
        let has = |links: &Vec<(u64, usize)>| links.iter().any(|(connection, _)| *connection == change.connection);
        let Some(session) = sessions.links.iter().find(|(_, links)| has(links)).map(|(session, _)| *session) else {
            return;
        };
        let links = sessions.links.get_mut(&session).expect("just found");
        links.retain(|(connection, _)| *connection != change.connection);
        if links.is_empty() {
            sessions.links.remove(&session);
            sessions.by_peer.retain(|_, it| *it != session);
            self.watch_link(change.node, change.peer, change.peer_life, false);
            self.step_controller(change.node, events::Input::Closed { session });
        }
    }

    /// A message from a node.
    pub fn message_from_node(&mut self, wire: usize, connection: Option<u64>, node: NodeId, message: FromNode) {
        let from = self.control().wires.all[wire].dialer;
        // Only these count as signs of life.
        if matches!(message, FromNode::Hello { .. } | FromNode::Heartbeat { .. }) {
            self.watch_heard(node, from);
        }
        let Some(running) = self.running(node) else { return };
        let of = |links: &Vec<(u64, usize)>| links.iter().any(|(it, _)| Some(*it) == connection);
        let Some(session) = running.sessions.links.iter().find(|(_, links)| of(links)).map(|(it, _)| *it) else {
            return;
        };
        match (running.controller.is_some(), running.status.clone()) {
            (true, _) => self.step_controller(node, events::Input::Heard { session, message }),
            (false, Some(status)) => self.send_to(node, &[session], &status),
            (false, None) => {}
        }
    }

    // --- operators ---

    /// Repeats the operator's last request for the node until it has taken effect.
    pub fn repeat_drain(&mut self, node: NodeId) {
        let Some(draining) = self.control().requested_drains.get(&node).copied() else { return };
        let is = self.control().watch.state_of(node);
        let is_so = match is {
            Some(NodeStanding::Draining) => draining,
            // A new process has replaced the drained one, so the drain is over.
            Some(NodeStanding::Lost) | None => true,
            Some(_) => !draining,
        };
        if is_so && is.is_some() {
            self.control().requested_drains.remove(&node);
            return;
        }
        self.control_after(300, Event::RepeatDrain { node });
        self.ask_active(MasterRequest::Drain { node: name(node), draining });
    }

    /// Sends an operator's request to an active master, if there is one.
    pub fn ask_active(&mut self, request: MasterRequest) {
        let active =
            MASTERS.into_iter().find(|master| self.control.as_ref().expect("it has").masters[master].is_active());
        if let Some(master) = active.filter(|master| self.nodes[*master].stopped_until_ms <= self.now_ms) {
            let running = self.running(master).expect("it is active");
            running.last_ask += 1;
            let ask = running.last_ask;
            self.step_controller(master, events::Input::Asked { caller: ask, request });
        }
    }

    /// What the active master answers to `holdfast status`.
    pub fn cluster_state(&mut self) -> ClusterState {
        let node = self.active_master().expect("one is active");
        let (now_ms, all) = (self.clock_ms(node), BTreeSet::from(MASTERS.map(id_of)));
        let counts_all = self.bug == Some(Bug::DeafMasterIsStandby);
        let running = self.running(node).expect("it is active");
        let mut controller = running.controller.take().expect("it is active");
        let mut group = running.group(id_of(node));
        if counts_all {
            group.reachable = &all;
        }
        let request = MasterRequest::State { history_after_ms: 0 };
        let effects = controller.step(now_ms, &group, events::Input::Asked { caller: 0, request });
        running.controller = Some(controller);
        let state = effects.iter().find_map(|effect| match effect {
            events::Effect::Answer { reply: MasterReply::State(state), .. } => Some((**state).clone()),
            _ => None,
        });
        self.controller_effects(node, effects);
        state.expect("it answers at once")
    }

    /// The active master of the latest term.
    pub fn active_master(&self) -> Option<NodeId> {
        let masters = &self.control.as_ref()?.masters;
        let active = masters.iter().filter(|(_, master)| master.is_active());
        active.max_by_key(|(_, master)| master.term()).map(|(node, _)| *node)
    }
}
