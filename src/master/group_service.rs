//! Runs one master: consensus, the replicated catalog and, while this master is active, the controller.
//!
//! ```text
//!   events, ticks, durable writes ──▶ consensus ──▶ Persist ──▶ journal writer
//!                                        │  ▲  ╰──▶ Send ─────▶ other masters
//!                                  Apply ▼  │ Propose
//!                                      catalog ──▶ controller ──▶ Send ─▶ sessions; Answer; Notify ─▶ webhook
//! ```
//!
//! One task, no locks.
//!
//! Invariant: effects are carried out in order. The loop never waits for a peer, and for the disk only if the queue of
//! writes is full. A master that is not active decides nothing.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_model::task::{BootId, NodeName};
use holdfast_net::control::{FromMaster, FromNode, MasterReply, MasterRequest};
use holdfast_net::link::{Net, Peer};
use holdfast_net::service;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::durable;
use holdfast_runtime::metrics::Metrics;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, error, info};

use super::alerts::scale_out_service::ScaleOut;
use super::alerts::webhook_service::Webhook;
use super::catalog::ClusterCatalog;
use super::catalog::command::Command;
use super::master_service::{Invitation, MasterReport};
use super::peers_service::PeerMasters;
use super::raft::consensus::Consensus;
use super::raft::events::{Effect, Input};
use super::raft::journal::{Journal, JournalRecord, Stored};
use super::raft::journal_service::{self, JournalWriter};
use super::raft::requests::{RequestOutcome, RequestToken};
use super::raft::wire::{self, MasterId};
use super::scheduler::controller::{Controller, ControllerConfig};
use super::scheduler::events::{self, AdminCallerId, SessionId};
use super::scheduler::sessions_service::SessionLinks;

/// Limit of events that are handled before a tick that is due.
const EVENTS_BEFORE_TICK: usize = 256;
/// A standing is lost with a connection that closes, while its session may go on over another one. So it is repeated.
const STANDING_INTERVAL: Duration = Duration::from_secs(1);

/// What reaches a master from outside.
pub enum MasterEvent {
    Raft {
        session: Option<SessionId>,
        message: Bytes,
    },
    /// The connection to another master is up, or was lost.
    Peer {
        master: MasterId,
        is_up: bool,
    },
    Opened {
        session: SessionId,
        peer: Arc<Peer>,
    },
    Closed {
        session: SessionId,
    },
    Heard {
        session: SessionId,
        message: FromNode,
    },
    /// The address of this process has refused a connection.
    Refused {
        node: NodeName,
        boot: BootId,
    },
    Asked {
        request: MasterRequest,
        reply: oneshot::Sender<MasterReply>,
    },
    /// The active master asks this one to join the group.
    Invitation {
        invitation: Invitation,
        reply: oneshot::Sender<Result<MasterId, String>>,
    },
    /// The outcome of this master's invitation to another node.
    Invited {
        token: RequestToken,
        address: String,
        outcome: Result<MasterId, String>,
    },
    StepAside,
    /// If this master has never had a log, it gives up its id: another disk may have used it.
    LeaveIfBlank {
        reply: oneshot::Sender<bool>,
    },
}

/// What a master's loop works with.
pub struct GroupParts {
    pub config: ControllerConfig,
    pub journal: Arc<dyn Journal>,
    /// `None`: this master waits for an invitation.
    pub stored: Option<Stored>,
    /// Exists once this master's disk has lost its Raft state.
    pub lost_state_file: PathBuf,
    /// Random, another one at each start.
    pub life: u64,
    pub compares_with_tiers: bool,
    pub net: Arc<dyn Net>,
    pub sessions: Arc<SessionLinks>,
    pub events: mpsc::Sender<MasterEvent>,
    pub report: watch::Sender<MasterReport>,
    pub webhook: Webhook,
    pub scale_out: ScaleOut,
    pub clock: Clock,
    pub metrics: Metrics,
}

/// One master.
pub struct GroupLoop {
    pub(super) parts: GroupParts,
    pub(super) consensus: Option<Consensus>,
    pub(super) catalog: ClusterCatalog,
    /// Log index of the last command in the catalog.
    pub(super) index: u64,
    pub(super) me: MasterId,
    /// The active master, if it is known, and the term.
    pub(super) active: (Option<MasterId>, u64),
    pub(super) controller: Option<Controller>,
    pub(super) peers: PeerMasters,
    /// The session that each master's last message came over: the way to masters whose address is not known yet.
    pub(super) sessions_of_masters: BTreeMap<MasterId, SessionId>,
    /// The channels to the callers of the controller's pending requests.
    pub(super) callers: BTreeMap<AdminCallerId, oneshot::Sender<MasterReply>>,
    pub(super) last_caller: AdminCallerId,
    /// As it was last announced.
    pub(super) standing: Option<FromMaster>,
    pub(super) inputs: VecDeque<Input>,
    pub(super) unwritten: Vec<(u64, JournalRecord)>,
    /// This process has assigned tasks, or has followed another master.
    pub(super) was_at_work: bool,
    /// It has given up its id, and begins again without any state.
    has_left: bool,
    pub(super) is_over: bool,
}

impl GroupLoop {
    pub fn new(parts: GroupParts) -> Self {
        let peers = PeerMasters::new(parts.net.clone(), parts.events.clone());
        Self {
            parts,
            consensus: None,
            catalog: ClusterCatalog::default(),
            index: 0,
            me: 0,
            active: (None, 0),
            controller: None,
            peers,
            sessions_of_masters: BTreeMap::new(),
            callers: BTreeMap::new(),
            last_caller: 0,
            standing: None,
            inputs: VecDeque::new(),
            unwritten: Vec::new(),
            was_at_work: false,
            has_left: false,
            is_over: false,
        }
    }

    pub async fn run(mut self, mut events: mpsc::Receiver<MasterEvent>, mut stop: oneshot::Receiver<()>) {
        self.take_part(&mut events, &mut stop).await;
        while self.has_left && !self.is_over {
            self = Self::new(self.parts);
            self.take_part(&mut events, &mut stop).await;
        }
    }

    /// Under one id. All its writes are done when this ends.
    async fn take_part(&mut self, events: &mut mpsc::Receiver<MasterEvent>, stop: &mut oneshot::Receiver<()>) {
        let JournalWriter { records, mut written, task } = journal_service::start(self.parts.journal.clone());
        let mut tick = interval(self.parts.config.settings.tick.duration());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut repeat = interval(STANDING_INTERVAL);
        repeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        if let Some(stored) = self.parts.stored.take() {
            self.begin(&stored);
        }
        while !self.is_over && !self.has_left {
            self.settle();
            for write in self.unwritten.drain(..) {
                if records.send(write).await.is_err() {
                    self.is_over = true;
                }
            }
            self.publish_report();
            tokio::select! {
                _ = &mut *stop => {
                    self.has_left = false;
                    break;
                }
                Ok(()) = written.changed() => {
                    let now = written.borrow_and_update().clone();
                    self.is_over |= now.failure.is_some();
                    self.step(Input::Persisted(now.durable));
                }
                Some(event) = events.recv() => self.handle(event).await,
                _ = repeat.tick() => self.send_standing(&self.parts.sessions.all()),
                _ = tick.tick() => {
                    // First the messages that have arrived by now: after a pause of this process they show who is
                    // alive.
                    for _ in 0..EVENTS_BEFORE_TICK {
                        let Ok(event) = events.try_recv() else { break };
                        self.handle(event).await;
                    }
                    self.step(Input::Tick);
                    self.step_controller(events::Input::Tick);
                }
            }
        }
        // Answers all callers that still wait.
        self.step_down();
        self.publish_report();
        drop(records);
        if task.await.is_err() {
            error!("the master's journal writer has panicked");
        }
    }

    /// Joins the group with the stored state.
    fn begin(&mut self, stored: &Stored) {
        let now_ms = self.parts.clock.now_ms();
        match Consensus::start(&self.parts.config.settings, stored, self.parts.life, now_ms) {
            Ok((consensus, effects)) => {
                info!(master = stored.id, "this master has joined its group");
                (self.me, self.consensus) = (stored.id, Some(consensus));
                self.run_effects(effects);
            }
            Err(error) => {
                error!(%error, "this master's stored state is not usable; it stops");
                self.is_over = true;
            }
        }
    }

    async fn handle(&mut self, event: MasterEvent) {
        match event {
            MasterEvent::Raft { session, message } => {
                self.remember_session(session, &message);
                self.step(Input::Message(message));
            }
            MasterEvent::Peer { master, is_up } => {
                if self.peers.set_up(master, is_up) && !is_up {
                    self.step(Input::Closed(master));
                }
            }
            MasterEvent::Opened { session, peer } => {
                self.send_standing(&[session]);
                if let Ok(boot) = peer.boot.try_into() {
                    self.step_controller(events::Input::Opened { session, node: NodeName::new(&peer.name), boot });
                }
            }
            MasterEvent::Closed { session } => {
                self.sessions_of_masters.retain(|_, it| *it != session);
                self.step_controller(events::Input::Closed { session });
            }
            MasterEvent::Heard { session, message } => match &self.controller {
                Some(_) => self.step_controller(events::Input::Heard { session, message }),
                // The standing names the active master.
                None => self.send_standing(&[session]),
            },
            MasterEvent::Refused { node, boot } => self.step_controller(events::Input::Refused { node, boot }),
            MasterEvent::Asked { request, reply } => self.asked(request, reply),
            MasterEvent::Invitation { invitation, reply } => {
                let outcome = self.invited(invitation).await;
                // The caller may have given up; ignore the error.
                let _ = reply.send(outcome);
            }
            MasterEvent::Invited { token, address, outcome } => {
                self.step_controller(events::Input::Invited { token, address, outcome });
            }
            MasterEvent::StepAside => self.step(Input::StepAside),
            MasterEvent::LeaveIfBlank { reply } => {
                if self.is_blank() && self.consensus.is_some() {
                    self.leave_group();
                }
                // The caller may have given up; ignore the error.
                let _ = reply.send(self.is_blank());
            }
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        self.consensus.as_ref().is_none_or(|it| !it.has_applied_any())
    }

    /// Needed only by a master that was just added: it does not have the group's addresses yet.
    fn remember_session(&mut self, session: Option<SessionId>, message: &[u8]) {
        let is_new = self.consensus.as_ref().is_some_and(|it| it.masters().addresses.is_empty());
        let has_room = self.sessions_of_masters.len() < super::raft::members::MASTERS_MAX;
        if let (Some(session), Ok(message)) = (session.filter(|_| is_new && has_room), wire::decode(message)) {
            self.sessions_of_masters.insert(message.from, session);
        }
    }

    fn asked(&mut self, request: MasterRequest, reply: oneshot::Sender<MasterReply>) {
        if self.controller.is_none() {
            let _ = reply.send(MasterReply::NotActive { active: self.address_of(self.active.0) });
            return;
        }
        self.last_caller += 1;
        // The controller answers every request, if only by a refusal, so this map is as bounded as its pending
        // requests.
        self.callers.insert(self.last_caller, reply);
        self.step_controller(events::Input::Asked { caller: self.last_caller, request });
    }

    async fn invited(&mut self, Invitation { id }: Invitation) -> Result<MasterId, String> {
        if let Some(consensus) = &self.consensus {
            let is_blank = consensus.applied() == 0 && consensus.masters().voters.is_empty();
            if is_blank {
                return Ok(self.me);
            }
            if consensus.is_untouched() {
                self.leave_group();
                let reason = "it had started as one of the first masters, and is ready to be added now; try again";
                return Err(reason.to_owned());
            }
            return Err("it is or was a master already; give it an empty --data folder".to_owned());
        }
        let stored = Stored::joining(id);
        // Durable before the answer: once the group counts on this id, no other disk may use it.
        let written = self.parts.journal.write(&JournalRecord::Whole(stored.clone())).await;
        written.map_err(|error| error.to_string())?;
        // If a loss of power brought the file back, the next start would delete the journal.
        durable::remove(&self.parts.lost_state_file).map_err(|error| error.to_string())?;
        self.begin(&stored);
        Ok(id)
    }

    // Consensus.

    fn step(&mut self, input: Input) {
        self.inputs.push_back(input);
        self.settle();
    }

    /// Feeds the queued inputs to consensus, and carries out its effects, which may queue more.
    fn settle(&mut self) {
        while let Some(input) = self.inputs.pop_front() {
            let now_ms = self.parts.clock.now_ms();
            let Some(consensus) = self.consensus.as_mut().filter(|_| !self.has_left) else { continue };
            let effects = consensus.step(now_ms, input);
            self.run_effects(effects);
        }
    }

    fn run_effects(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Persist { number, record } => self.unwritten.push((number, record)),
                Effect::Send { to, message } => self.send_raft(to, message),
                Effect::Apply { index, command } => self.apply(index, &command),
                Effect::Restore { index, state } => self.restore(index, &state),
                Effect::Respond { token, answer } => {
                    if let RequestOutcome::Refused { reason, .. } = &answer {
                        debug!(reason, "consensus refused a proposal");
                    }
                    self.step_controller(events::Input::Responded { token, answer });
                }
                Effect::BecameActive { term } => self.become_active(term),
                Effect::SteppedDown { term } => {
                    info!(term, "this master is not active any more");
                    self.step_down();
                    self.announce_standing();
                }
                Effect::ActiveIs { active, term } => {
                    self.active = (active, term);
                    self.was_at_work |= active.is_some_and(|active| active != self.me);
                    self.announce_standing();
                }
                Effect::MastersAre(masters) => {
                    self.peers.set(self.me, &masters.addresses);
                    self.announce_standing();
                }
                Effect::CompactionDue => {
                    let index = self.consensus.as_ref().map_or(0, Consensus::applied);
                    self.inputs.push_back(Input::Compact { index, state: self.catalog.encode() });
                }
                Effect::Refused { reason } => debug!(reason, "refused a master's message"),
                Effect::LostState => self.lost_state(),
            }
        }
    }

    fn apply(&mut self, index: u64, command: &Bytes) {
        self.index = index;
        let command = match Command::decode(command) {
            Ok(command) => command,
            // Every master skips the same command, so their catalogs stay equal.
            Err(error) => return error!(%error, index, "cannot decode a committed command, skipping it"),
        };
        let effects = self.catalog.apply(command);
        self.step_controller(events::Input::Applied { effects });
    }

    fn restore(&mut self, index: u64, state: &Bytes) {
        match ClusterCatalog::decode(state) {
            Ok(catalog) => (self.catalog, self.index) = (catalog, index),
            Err(error) => {
                error!(%error, "cannot decode the group's state; this master stops. It may come from a newer version");
                self.is_over = true;
            }
        }
    }

    fn send_raft(&self, to: MasterId, message: Bytes) {
        if !self.peers.send(to, message.clone())
            && let Some(session) = self.sessions_of_masters.get(&to)
        {
            self.parts.sessions.send(*session, service::RAFT, &message);
        }
    }

    /// A master that has lost votes or acknowledged entries may come back under a new id only: the old id's promises
    /// bind the group.
    fn lost_state(&mut self) {
        error!(
            master = self.me,
            "this master's disk has lost votes or entries that other masters rely on; it rejoins under a new id"
        );
        self.leave_group();
    }

    /// From now on this master waits to be added.
    fn leave_group(&mut self) {
        if let Err(error) = durable::replace(&self.parts.lost_state_file, self.me.to_string().as_bytes()) {
            error!(%error, file = %self.parts.lost_state_file.display(), "cannot note that this master has left its group; empty its folder by hand");
            self.is_over = true;
        }
        self.has_left = true;
    }
}
