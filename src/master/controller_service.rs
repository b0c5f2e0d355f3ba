//! The active master's part of the loop: carries out what the controller decides, and announces who is active.
//!
//! Invariant: there is a controller only while this master is active. When it ends, all pending requests are answered.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::AbortHandle;
use tracing::{error, info, warn};

use super::group_service::{GroupLoop, MasterEvent};
use super::master_service::{Invitation, MasterReport, invite};
use super::raft::consensus::Consensus;
use super::raft::events::Input;
use super::raft::wire::MasterId;
use super::scheduler::controller::Controller;
use super::scheduler::events::{self, AdminCallerId, GroupView, SessionId};
use crate::model::codec;
use crate::net::control::{FromMaster, MasterReply};
use crate::net::service;

/// Between attempts to find out whether a new cluster's services are empty.
const CHECK_RETRY: Duration = Duration::from_secs(1);
/// After so many failed attempts another master tries.
const ATTEMPTS: u32 = 4;

impl GroupLoop {
    pub(super) fn become_active(&mut self, term: u64) {
        info!(term, master = self.me, "this master is active");
        self.active = (Some(self.me), term);
        match self.catalog.last_epoch() {
            0 => self.check_foreign_state(term),
            _ => self.start_controller(),
        }
    }

    /// To be done before the first epoch of a cluster is given out.
    fn check_foreign_state(&mut self, term: u64) {
        let (has_foreign_state, events) = (self.parts.has_foreign_state.clone(), self.parts.events.clone());
        let check = tokio::spawn(async move {
            for attempt in 1_u32.. {
                let error = match has_foreign_state().await {
                    Ok(found) => {
                        // Fails only if the master has ended.
                        let _ = events.send(MasterEvent::ForeignStateChecked { term, found }).await;
                        return;
                    }
                    Err(error) => error,
                };
                if attempt.is_multiple_of(ATTEMPTS) {
                    warn!(%error, "cannot start a new cluster: its services do not tell whether they hold another cluster's state");
                    // Another master may reach them.
                    let _ = events.send(MasterEvent::StepAside).await;
                }
                tokio::time::sleep(CHECK_RETRY).await;
            }
        });
        self.foreign_state_check = Some(check.abort_handle());
    }

    /// Starts the controller of a new cluster, or stops this master. The result of an earlier term's check is ignored.
    pub(super) fn foreign_state_checked(&mut self, term: u64, found: bool) {
        let is_active = self.consensus.as_ref().is_some_and(Consensus::is_active) && self.active.1 == term;
        if !is_active || self.controller.is_some() {
            return;
        }
        if found {
            error!(
                "the services hold another cluster's state, and these masters are new: changes would be taken for ones that were \
                 counted before. Start the masters with their former --data folders; or, for a new cluster, name another \
                 [tiers.kv.redis] prefix, [tiers.cache.redis] prefix, [tiers.mq] topic and database of [tiers.hot]"
            );
            (self.is_over, self.has_foreign_state) = (true, true);
            return;
        }
        self.start_controller();
    }

    fn start_controller(&mut self) {
        let config = self.parts.config.clone();
        let now_ms = self.parts.clock.now_ms();
        let Some(consensus) = &self.consensus else { return };
        let group = self.group(consensus);
        self.controller = Some(Controller::new(config, now_ms, &group));
        self.announce_standing();
        self.step_controller(events::Input::Tick);
    }

    pub(super) fn step_down(&mut self) {
        self.foreign_state_check.take().inspect(AbortHandle::abort);
        if let Some(controller) = self.controller.take() {
            let effects = controller.end();
            self.carry_out(effects);
        }
        self.callers.clear();
    }

    fn group<'a>(&'a self, consensus: &'a Consensus) -> GroupView<'a> {
        GroupView {
            catalog: &self.catalog,
            index: self.index,
            applied: consensus.applied(),
            term: self.active.1,
            me: self.me,
            masters: consensus.masters(),
            reachable: consensus.reachable(),
        }
    }

    pub(super) fn step_controller(&mut self, input: events::Input) {
        let Some(mut controller) = self.controller.take() else { return };
        let now_ms = self.parts.clock.now_ms();
        let effects = match &self.consensus {
            Some(consensus) => controller.step(now_ms, &self.group(consensus), input),
            None => Vec::new(),
        };
        self.controller = Some(controller);
        self.carry_out(effects);
    }

    fn carry_out(&mut self, effects: Vec<events::Effect>) {
        for effect in effects {
            match effect {
                events::Effect::Propose { token, command } => {
                    self.inputs.push_back(Input::Propose { token, command: command.encode() });
                }
                events::Effect::ChangeMasters { token, change } => {
                    self.inputs.push_back(Input::ChangeMasters { token, change });
                }
                events::Effect::Invite { token, address, id } => {
                    let (net, events) = (self.parts.net.clone(), self.parts.events.clone());
                    tokio::spawn(async move {
                        let outcome = invite(net, &address, Invitation { id }).await;
                        // Fails only if the master has ended.
                        let _ = events.send(MasterEvent::Invited { token, address, outcome }).await;
                    });
                }
                events::Effect::StepAside => self.inputs.push_back(Input::StepAside),
                events::Effect::Send { to, message } => self.send(&to, &message),
                events::Effect::Answer { caller, reply } => self.answer(caller, reply),
                events::Effect::Notify(incident) => {
                    let (kind, subject, text) = (incident.kind, &incident.subject, &incident.text);
                    match incident.closed_ms {
                        None => warn!(?kind, subject, text, "incident opened"),
                        Some(_) => info!(?kind, subject, "incident closed"),
                    }
                    self.parts.webhook.notify(&incident);
                    self.parts.scale_out.notify(&incident, &self.catalog);
                }
            }
        }
    }

    fn answer(&mut self, caller: AdminCallerId, reply: MasterReply) {
        let reply = match reply {
            MasterReply::NotActive { active: None } => {
                MasterReply::NotActive { active: self.address_of(self.active.0) }
            }
            reply => reply,
        };
        if let Some(channel) = self.callers.remove(&caller) {
            // The caller may have given up; ignore the error.
            let _ = channel.send(reply);
        }
    }

    pub(super) fn send(&self, to: &[SessionId], message: &FromMaster) {
        let body: Bytes = codec::encode(message).into();
        to.iter().for_each(|session| self.parts.sessions.send(*session, service::NODE, &body));
    }

    pub(super) fn address_of(&self, id: Option<MasterId>) -> Option<String> {
        self.consensus.as_ref()?.masters().addresses.get(&id?).cloned()
    }

    /// Sends this master's standing to all sessions, if it has changed.
    pub(super) fn announce_standing(&mut self) {
        let (active, term) = self.active;
        let is_active = self.controller.is_some();
        let master = self.parts.config.me.clone();
        let standing = FromMaster::Leadership { term, master, is_active, active: self.address_of(active) };
        if self.standing.as_ref() != Some(&standing) {
            self.standing = Some(standing.clone());
            self.send(&self.parts.sessions.all(), &standing);
        }
    }

    pub(super) fn publish_report(&self) {
        let report = MasterReport {
            id: (self.me > 0).then_some(self.me),
            term: self.active.1,
            is_active: self.controller.is_some(),
            active: self.address_of(self.active.0),
            incidents_open: self.catalog.incidents().open().count(),
            voters: self.consensus.as_ref().map_or(0, |it| it.masters().voters.len()),
            index: self.index,
            is_over: self.is_over,
            has_foreign_state: self.has_foreign_state,
        };
        let metrics = &self.parts.metrics;
        metrics.raft_term.set(report.term as i64);
        metrics.raft_is_active.set(i64::from(report.is_active));
        self.parts.report.send_if_modified(|now| {
            let is_new = *now != report;
            *now = report;
            is_new
        });
    }
}
