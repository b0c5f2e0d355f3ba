//! The active master's part of the loop: carries out what the controller decides, and announces who is active.
//!
//! Invariant: there is a controller only while this master is active. When it ends, all pending requests are answered.

use std::time::Duration;

use bytes::Bytes;
use holdfast_model::codec;
use holdfast_net::control::{FromMaster, MasterReply};
use holdfast_net::service;
use tracing::{info, warn};

use super::alerts::plain_incident::PlainIncident;
use super::group_service::{GroupLoop, MasterEvent};
use super::master_service::{Invitation, MasterReport, invite};
use super::raft::consensus::Consensus;
use super::raft::events::Input;
use super::raft::wire::MasterId;
use super::scheduler::controller::Controller;
use super::scheduler::events::{self, AdminCallerId, GroupView, SessionId};

/// The pauses before probes. A process that ends closes its sockets one after the other, so the first one may be too early.
const PROBE_PAUSES: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(100)];

impl GroupLoop {
    pub(super) fn become_active(&mut self, term: u64) {
        info!(term, master = self.me, "this master is active");
        self.active = (Some(self.me), term);
        let config = self.parts.config.clone();
        let now_ms = self.parts.clock.now_ms();
        let Some(consensus) = &self.consensus else { return };
        let group = self.group(consensus);
        let controller = Controller::new(config, now_ms, &group);
        // A group that was at work a moment ago has its log.
        let is_start = self.parts.compares_with_tiers && (self.catalog.last_epoch() == 0 || !self.was_at_work);
        self.controller = Some(if is_start { controller.awaiting_tiers() } else { controller });
        self.announce_standing();
        self.step_controller(events::Input::Tick);
    }

    pub(super) fn step_down(&mut self) {
        if let Some(controller) = self.controller.take() {
            let effects = controller.end();
            self.carry_out(effects);
        }
        self.callers.clear();
        self.parts.webhook.set_open([]);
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
        if matches!(input, events::Input::Tick) {
            self.parts
                .webhook
                .set_open(self.catalog.incidents().open().map(|it| PlainIncident::of(it, Some(&self.catalog))));
        }
        let now_ms = self.parts.clock.now_ms();
        let effects = match &self.consensus {
            Some(consensus) => controller.step(now_ms, &self.group(consensus), input),
            None => Vec::new(),
        };
        self.was_at_work |= !controller.awaits_tiers();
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
                events::Effect::Probe { node, boot, address } => {
                    self.probe(address, MasterEvent::Refused { node, boot })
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
                    self.parts.webhook.notify(PlainIncident::of(&incident, Some(&self.catalog)));
                    self.parts.scale_out.notify(&incident, &self.catalog);
                }
            }
        }
    }

    fn probe(&self, address: String, refused: MasterEvent) {
        let (net, events) = (self.parts.net.clone(), self.parts.events.clone());
        let grace = self.parts.config.settings.node_grace.duration();
        tokio::spawn(async move {
            for pause in PROBE_PAUSES {
                tokio::time::sleep(pause).await;
                if tokio::time::timeout(grace, net.is_refused(address.clone())).await == Ok(true) {
                    // Fails only if the master has ended.
                    let _ = events.send(refused).await;
                    return;
                }
            }
        });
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
            self.standing = Some(standing);
            self.send_standing(&self.parts.sessions.all());
        }
    }

    pub(super) fn send_standing(&self, to: &[SessionId]) {
        if let Some(standing) = &self.standing {
            self.send(to, standing);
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
            is_blank: self.is_blank(),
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
