//! The decisions of the active master. Pure: `step(now, group, input) -> effects`; exists only while this master is
//! active.
//!
//! In Kafka's words: the controller, on top of its own Raft quorum.
//!
//! ```text
//!   Heard, Closed ──▶ sessions, detector ─╮
//!   Applied ────────▶ catalog's effects ──┼─▶ planning ──▶ Propose ──▶ consensus ──▶ Applied
//!   Asked ──────────▶ admin requests ─────╯      ╰──▶ Send Release; Released comes back
//!   Tick ───────────▶ alarms, tier health, history; Send Directory to nodes that lack it
//! ```
//!
//! Invariant: the controller changes the cluster by commands alone. Decisions follow from the catalog and from current
//! messages, so a lost decision is made again, and a change of the active master moves no task. Its memory is bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::definition_set::NewDefinitions;
use holdfast_model::definition_set::{captured_sources, maintained_views};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::mode::Tier;
use holdfast_model::report::NodeReport;
use holdfast_model::task::{BootId, NodeName, NodeProfile, NodeStanding, Task};
use holdfast_net::control::{Directory, FromMaster, FromNode, MasterReply};

use super::admin_requests::{self, RejectedCommand};
use super::answers::refused;
use super::drained::Drained;
use super::events::{AdminCallerId, Effect, GroupView, Input, SessionId};
use super::failure_detector::{FailureDetector, LossReason};
use super::fitness::Fitness;
use super::handover::Handovers;
use super::node_sessions::NodeSessions;
use super::overview;
use super::plan::standing_tasks;
use super::proposals::{ProposalLimits, Proposals, Purpose};
use super::renewal_pace::RenewalPace;
use super::upgrade::{self, Upgrade};
use super::weights::Weights;
use crate::alerts::alarms::{self, Alarms};
use crate::alerts::history::History;
use crate::alerts::tier_health::TierHealth;
use crate::catalog::command::{self, CatalogChange, Command};
use crate::raft::members::MembershipChange;
use crate::raft::requests::{RequestOutcome, RequestToken};
use crate::settings::Settings;

/// Between two checks of conditions that last for seconds.
const CHECK_INTERVAL_MS: i64 = 250;
/// How much longer the controller waits for an answer than consensus does.
const MARGIN_MS: i64 = 1_000;

/// The cluster as it is configured.
#[derive(Debug, Clone)]
pub struct ControllerConfig {
    pub settings: Settings,
    /// The node of this master.
    pub me: NodeName,
    pub partitions: u16,
    /// Names of the captured sources.
    pub sources: Vec<Arc<str>>,
    pub is_store_a_task: bool,
    /// Tiers whose mode only operators change.
    pub manual: BTreeSet<Tier>,
    /// Of this master's configuration file, or those that were in force last if it was not edited since.
    pub definitions: NewDefinitions,
    pub is_file_edited: bool,
    /// While slaves stand in for kv, there should be so many times as many; 1: no more than usual.
    pub slave_factor: u32,
}

/// Masters that start may have lost the end of their log, or all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// No epoch is given out and nothing is defined before a request `Recover` is committed. With its caller, once there is one.
    AwaitsTiers(Option<AdminCallerId>),
    Done,
}

#[derive(Debug)]
pub struct Controller {
    pub(super) start: Start,
    pub(super) config: ControllerConfig,
    /// The tasks that must exist, by the configuration.
    pub(super) required_tasks: BTreeSet<Task>,
    pub(super) detector: FailureDetector,
    pub(super) sessions: NodeSessions,
    pub(super) proposals: Proposals,
    pub(super) handovers: Handovers,
    pub(super) renewals: RenewalPace,
    pub(super) weights: Weights,
    pub(super) fitness: Fitness,
    pub(super) upgrade: Upgrade,
    pub(super) balanced_ms: i64,
    /// Nodes that the detector found lost, with the reason, until a command says so.
    pub(super) pending_lost: BTreeMap<NodeName, (BootId, LossReason)>,
    /// They join once the catalog has this master's definitions.
    pub(super) early_nodes: BTreeMap<NodeName, NodeProfile>,
    /// Processes that shut down on purpose: their nodes are forgotten once they are gone.
    pub(super) shutting_down: BTreeMap<NodeName, BootId>,
    /// Nodes that were lost while draining: they are drained again if they come back.
    pub(super) drained: Drained,
    /// Something has changed that may call for other assignments.
    pub(super) is_plan_due: bool,
    /// A handover could not start because the owner was not connected.
    pub(super) is_owner_away: bool,
    pub(super) alarms: Alarms,
    health: TierHealth,
    pub(super) history: History,
    checked_ms: i64,
    is_directory_due: bool,
    directory: Arc<Directory>,
    /// The last applied command, if the catalog rejected it.
    rejected: Option<RejectedCommand>,
}

fn required_tasks(config: &ControllerConfig, group: &GroupView<'_>) -> BTreeSet<Task> {
    let defined = group.catalog.definition_text().and_then(|it| captured_sources(&it.text));
    let tasks = standing_tasks(config.partitions, defined.as_deref().unwrap_or(&config.sources));
    let views = group.catalog.definition_text().into_iter().flat_map(|it| maintained_views(&it.text));
    tasks.into_iter().chain(views.map(Task::View)).chain(config.is_store_a_task.then_some(Task::Store)).collect()
}

impl Controller {
    /// For a master that has just become active.
    pub fn new(config: ControllerConfig, now_ms: i64, group: &GroupView<'_>) -> Self {
        let settings = &config.settings;
        let nodes = group.catalog.nodes().map(|it| (it.profile.name.clone(), it.profile.boot, it.state));
        let change_ms = settings.change_timeout.as_i64();
        let limits = ProposalLimits {
            proposal_ms: settings.request_timeout.as_i64().max(change_ms) + MARGIN_MS,
            request_ms: change_ms + 2 * MARGIN_MS,
            requests: settings.requests,
        };
        let mut controller = Self {
            start: Start::Done,
            detector: FailureDetector::new(settings.detector(), now_ms, nodes),
            sessions: NodeSessions::default(),
            proposals: Proposals::new(group.term, limits),
            handovers: Handovers::new(settings.handover.as_i64(), settings.handovers),
            renewals: RenewalPace::default(),
            weights: Weights::default(),
            fitness: Fitness::new(now_ms),
            upgrade: Upgrade::default(),
            balanced_ms: now_ms,
            pending_lost: BTreeMap::new(),
            early_nodes: BTreeMap::new(),
            shutting_down: BTreeMap::new(),
            drained: Drained::default(),
            is_plan_due: false,
            is_owner_away: false,
            alarms: Alarms::default(),
            health: TierHealth::default(),
            history: History::default(),
            checked_ms: now_ms,
            is_directory_due: false,
            directory: Arc::new(overview::directory(group)),
            rejected: None,
            required_tasks: required_tasks(&config, group),
            config,
        };
        // A new active master moves tasks only if some have no owner, never for a better balance alone.
        controller.is_plan_due = controller.has_unowned_tasks(group);
        controller
    }

    /// For masters that start: their catalog is still to be compared with the tiers.
    pub fn awaiting_tiers(self) -> Self {
        Self { start: Start::AwaitsTiers(None), is_directory_due: true, ..self }
    }

    pub fn awaits_tiers(&self) -> bool {
        self.start != Start::Done
    }

    /// This master is not active any more. Callers learn that the outcome of their requests is unknown, and may ask
    /// again.
    pub fn end(self) -> Vec<Effect> {
        self.proposals.into_callers().map(|caller| Effect::Answer { caller, reply: MasterReply::Unknown }).collect()
    }

    pub fn step(&mut self, now_ms: i64, group: &GroupView<'_>, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        if !self.awaits_tiers() {
            self.upgrade.notice_new_cluster(group.catalog);
        }
        match input {
            Input::Tick => self.tick(now_ms, group, &mut effects),
            Input::Applied { effects: applied } => self.applied(group, applied, &mut effects),
            Input::Responded { token, answer } => self.responded(now_ms, token, answer, &mut effects),
            Input::Heard { session, message } => self.heard(now_ms, group, session, message, &mut effects),
            Input::Opened { session, node, boot } => self.opened(group, session, &node, boot),
            Input::Closed { session } => effects.extend(self.closed(group, session)),
            Input::Refused { node, boot } => self.detector.refused(&node, boot),
            Input::Asked { caller, request } => self.asked(now_ms, group, caller, request, &mut effects),
            Input::Invited { token, address, outcome } => match outcome {
                Err(reason) => {
                    let caller = self.proposals.end_request(token);
                    effects.extend(caller.map(|caller| refused(caller, reason)));
                }
                Ok(id) => {
                    effects.push(Effect::ChangeMasters { token, change: MembershipChange::Add { id, address } });
                }
            },
        }
        effects
    }

    /// `false`: it cannot be proposed now.
    pub(super) fn propose(
        &mut self,
        now_ms: i64,
        purpose: Purpose,
        moves_tasks: bool,
        change: CatalogChange,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !self.proposals.is_free(now_ms, &purpose) || (moves_tasks && !self.proposals.may_move(now_ms)) {
            return false;
        }
        let token = self.proposals.begin(now_ms, purpose, moves_tasks);
        effects.push(Effect::Propose { token, command: Command { at_ms: now_ms, change } });
        true
    }

    // What happens.

    fn applied(&mut self, group: &GroupView<'_>, applied: Vec<command::Effect>, effects: &mut Vec<Effect>) {
        self.rejected = admin_requests::rejected(group.index, &applied);
        for effect in applied {
            match effect {
                command::Effect::NodeIs { node, state } => {
                    self.remember_drained(&node, state);
                    let Some(boot) = group.catalog.node(&node).map(|it| it.profile.boot) else { continue };
                    self.detector.decided(&node, boot, state);
                    self.is_directory_due = true;
                    self.is_plan_due = true;
                    if state == NodeStanding::Lost || self.pending_lost.get(&node).is_some_and(|it| it.0 != boot) {
                        self.pending_lost.remove(&node);
                    }
                }
                command::Effect::Forgotten { node } => {
                    self.detector.decided(&node, 0, NodeStanding::Lost);
                    // The same process may reconnect before the next check; do not declare it lost again for the old
                    // outage.
                    self.pending_lost.remove(&node);
                    self.sessions.forget(&node);
                    self.shutting_down.remove(&node);
                    self.is_directory_due = true;
                }
                command::Effect::Assigned { now, .. } => {
                    self.is_directory_due = true;
                    self.is_plan_due |= now.owner.is_none();
                }
                command::Effect::Ended { task } => {
                    self.weights.forget(&task);
                    self.is_directory_due = true;
                }
                command::Effect::KeysDeleted | command::Effect::VersionRaised => self.is_directory_due = true,
                command::Effect::ClusterIdSet => self.is_directory_due = true,
                command::Effect::RowsConfirmed => self.is_directory_due = true,
                command::Effect::Defined { .. } => {
                    self.required_tasks = required_tasks(&self.config, group);
                    (self.is_directory_due, self.is_plan_due) = (true, true);
                }
                command::Effect::ModeIs { .. } => self.is_directory_due = true,
                command::Effect::Opened { incident } | command::Effect::Closed { incident } => {
                    let incidents = group.catalog.incidents();
                    let found = incidents.open().chain(incidents.past()).find(|it| it.id == incident);
                    effects.extend(found.cloned().map(Effect::Notify));
                }
                command::Effect::Nothing { .. } => {}
            }
        }
        self.handovers.settle(group.catalog);
        self.is_directory_due |= self.has_other_masters(group);
    }

    /// Does the directory list other masters than there are now?
    fn has_other_masters(&self, group: &GroupView<'_>) -> bool {
        !self.directory.masters.iter().eq(group.masters.addresses.values())
    }

    fn responded(&mut self, now_ms: i64, token: RequestToken, outcome: RequestOutcome, effects: &mut Vec<Effect>) {
        // The response to a command arrives before the next command is applied.
        let rejected = self.rejected.take();
        let Some(purpose) = self.proposals.responded(now_ms, token, &outcome) else { return };
        match purpose {
            Purpose::Request(caller) => {
                if self.start == Start::AwaitsTiers(Some(caller)) && matches!(outcome, RequestOutcome::Committed { .. })
                {
                    (self.start, self.is_plan_due, self.is_directory_due) = (Start::Done, true, true);
                }
                effects.push(Effect::Answer { caller, reply: admin_requests::reply_for(outcome, rejected) });
            }
            // If the plan was rejected, another one is needed; if not, the next one is empty.
            Purpose::Move | Purpose::Join(_) => self.is_plan_due = true,
            _ => {}
        }
    }

    fn heard(
        &mut self,
        now_ms: i64,
        group: &GroupView<'_>,
        session: SessionId,
        message: FromNode,
        effects: &mut Vec<Effect>,
    ) {
        match message {
            FromNode::Hello { profile } => {
                self.connected(session, &profile.name, profile.boot);
                self.hello(now_ms, group, profile, effects);
            }
            FromNode::Heartbeat { node, boot, directory, report } => {
                self.connected(session, &node, boot);
                self.sessions.has_directory(now_ms, session, directory);
                self.heartbeat(now_ms, group, (node, boot), report, effects);
            }
            FromNode::Clock { node, boot, reading } => {
                self.connected(session, &node, boot);
                self.fitness.read_clock(now_ms, (node.clone(), boot), reading);
                // At once, since its `Hello` may follow.
                self.is_plan_due |= self.fitness.update(now_ms, group.catalog, &self.sessions);
                if self.sessions.offer_of(&node, boot).reads.has_sections() {
                    let message = self.fitness.clock_vote(now_ms, group, &self.config.me, &node, reading);
                    effects.push(Effect::Send { to: vec![session], message });
                }
                let message = self.fitness.verdict(now_ms, group.catalog, &node, reading);
                effects.push(Effect::Send { to: vec![session], message });
            }
            FromNode::Version { node, boot, offer } => {
                self.connected(session, &node, boot);
                self.sessions.offered(session, offer);
            }
            FromNode::Tiers { node, boot, tiers } => {
                self.sessions.tiers(&node, boot, tiers);
                self.judge_tiers(now_ms, group, effects);
            }
            FromNode::Released { node, boot, task, epoch } => {
                if self.is_current(group, &node, boot) && !self.handovers.released(&node, &task, epoch) {
                    self.released_unasked(now_ms, group, &node, task, epoch);
                }
            }
            FromNode::Leaving { node, boot } => {
                let state = group.catalog.node(&node).map(|it| it.state);
                if self.is_current(group, &node, boot) && state != Some(NodeStanding::Lost) {
                    self.shutting_down.insert(node.clone(), boot);
                    if state != Some(NodeStanding::Draining) {
                        let change = CatalogChange::DrainNode { node: node.clone(), draining: true };
                        self.propose(now_ms, Purpose::Drain(node), false, change, effects);
                    }
                }
            }
        }
    }

    /// A handover that waited for its owner's connection can start now.
    pub(super) fn connected(&mut self, session: SessionId, node: &NodeName, boot: BootId) {
        let is_new = self.sessions.connected(session, node, boot);
        self.is_plan_due |= is_new && std::mem::take(&mut self.is_owner_away);
    }

    /// Is this the process that the catalog has under the node's name?
    pub(super) fn is_current(&self, group: &GroupView<'_>, node: &NodeName, boot: BootId) -> bool {
        group.catalog.node(node).is_some_and(|it| it.profile.boot == boot)
    }

    fn hello(&mut self, now_ms: i64, group: &GroupView<'_>, profile: NodeProfile, effects: &mut Vec<Effect>) {
        let (name, boot) = (profile.name.clone(), profile.boot);
        let known = group.catalog.node(&name);
        if let Some(known) = known.filter(|it| it.state != NodeStanding::Lost) {
            if known.profile == profile {
                return self.heartbeat(now_ms, group, (name, boot), None, effects);
            }
            // Two processes run under one name. The second waits until the first is gone, or they would displace each
            // other for ever.
            if known.profile.boot != boot && self.sessions.session(&name, known.profile.boot).is_some() {
                return;
            }
        }
        self.join(now_ms, group, profile, effects);
    }

    fn heartbeat(
        &mut self,
        now_ms: i64,
        group: &GroupView<'_>,
        (node, boot): (NodeName, BootId),
        report: Option<Box<NodeReport>>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(known) = group.catalog.node(&node).filter(|it| it.profile.boot == boot) else { return };
        if known.state == NodeStanding::Lost {
            // The node was declared lost while it was merely silent, and does not know that.
            return self.join(now_ms, group, known.profile.clone(), effects);
        }
        self.detector.heard(&node, boot);
        if self.pending_lost.get(&node).is_some_and(|it| it.0 == boot) {
            self.pending_lost.remove(&node);
        }
        if let Some(report) = &report {
            self.weights.report(group.catalog, &node, report);
        }
        self.sessions.heard(now_ms, &node, boot, report);
    }

    // Periodic work.

    fn tick(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        let expired = self.proposals.expire(now_ms).into_iter();
        effects.extend(expired.map(|caller| Effect::Answer { caller, reply: MasterReply::Unknown }));
        if !self.early_nodes.is_empty() && self.define(now_ms, group, effects) {
            for profile in std::mem::take(&mut self.early_nodes).into_values() {
                self.join(now_ms, group, profile, effects);
            }
        }
        self.check_liveness(now_ms, effects);
        self.rebalance(now_ms, group, effects);
        if !(0..CHECK_INTERVAL_MS).contains(&(now_ms - self.checked_ms)) {
            self.checked_ms = now_ms;
            self.check_conditions(now_ms, group, effects);
        } else if self.health.is_pressing() {
            self.judge_tiers(now_ms, group, effects);
        }
        // The directory's version is the index of the last command, and a change of the masters is none. So it takes a
        // command to get the new list of masters to the nodes.
        let is_over = group.catalog.next_end_ms().is_some_and(|end_ms| end_ms <= now_ms);
        if is_over || self.has_other_masters(group) {
            self.propose(now_ms, Purpose::PassTime, false, CatalogChange::PassTime, effects);
        }
        self.publish(now_ms, group, effects);
    }

    fn check_conditions(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        self.history.update(now_ms, group, &self.sessions);
        self.judge_tiers(now_ms, group, effects);
        if self.awaits_tiers() {
            return;
        }
        self.is_plan_due |= self.fitness.update(now_ms, group.catalog, &self.sessions);
        // After its tasks have moved: the next master needs seconds to find the same.
        let has_moved = !self.is_plan_due && self.proposals.may_move(now_ms);
        if has_moved && self.fitness.should_step_aside(now_ms, group.catalog, &self.config.me) {
            effects.push(Effect::StepAside);
        }
        // Tasks that wait for the version may well have nodes.
        let is_early = self.awaits_version(group) && group.catalog.nodes().next().is_some();
        let required = if is_early { &BTreeSet::new() } else { &self.required_tasks };
        let mut conditions = alarms::conditions(now_ms, group, &self.sessions, required);
        conditions.push(self.fitness.condition());
        conditions.push(upgrade::outdated_nodes(group.catalog, &self.sessions));
        conditions.extend(self.config.manual.iter().map(|tier| self.health.alarm(*tier, group)));
        conditions.push(self.alarms.slaves(group, self.config.slave_factor));
        conditions.push(self.alarms.not_started(now_ms, group, &self.sessions));
        for (name, change) in self.alarms.changes(now_ms, group, conditions) {
            self.propose(now_ms, Purpose::Incident(name), false, change, effects);
        }
        self.raise_version(now_ms, group, effects);
        self.define(now_ms, group, effects);
        self.drain_again(now_ms, group, effects);
        self.forget_nodes(now_ms, group, effects);
        self.end_tasks(now_ms, group, effects);
        self.weigh_tasks(now_ms, group);
    }

    pub(super) fn raise_version(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        if self.upgrade.is_due(now_ms, &self.config.me, group, &self.sessions) {
            let change = CatalogChange::RaiseVersion(ClusterVersion::NEWEST);
            self.propose(now_ms, Purpose::RaiseVersion, false, change, effects);
        }
    }

    pub(super) fn awaits_version(&self, group: &GroupView<'_>) -> bool {
        self.upgrade.is_awaited(&self.config.me, group, &self.sessions)
    }

    fn judge_tiers(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        for (tier, change) in self.health.changes(now_ms, group, &self.sessions, &self.config.manual) {
            self.propose(now_ms, Purpose::Mode(tier), false, change, effects);
        }
    }

    fn publish(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        if std::mem::take(&mut self.is_directory_due) {
            let mut directory = overview::directory(group);
            // Nodes would give up what later ones had brought.
            directory.definitions.take_if(|_| self.awaits_tiers());
            self.directory = Arc::new(directory);
        }
        let to = self.sessions.behind(now_ms, self.directory.version);
        if !to.is_empty() {
            effects.push(Effect::Send { to, message: FromMaster::Directory(self.directory.clone()) });
        }
    }
}

#[cfg(test)]
#[path = "controller_tests.rs"]
mod tests;
