//! Answers the requests of operators, captures and this master's own node. The part of the controller that deals with callers. Pure.
//!
//! Invariant: every request gets one answer, at once or with the outcome of its command.

use holdfast_net::control::{MasterReply, MasterRequest};

use super::admin_requests::{self, AdminAction};
use super::controller::{Controller, Start};
use super::events::{AdminCallerId, Effect, GroupView};
use super::overview;
use super::proposals::Purpose;

fn needs_version_6(request: &MasterRequest) -> bool {
    match request {
        MasterRequest::ConfirmRows => true,
        MasterRequest::Define(definitions) => holdfast_model::definition_set::needs_version_6(&definitions.text),
        _ => false,
    }
}

impl Controller {
    pub(super) fn asked(
        &mut self,
        now_ms: i64,
        group: &GroupView<'_>,
        caller: AdminCallerId,
        request: MasterRequest,
        effects: &mut Vec<Effect>,
    ) {
        if let MasterRequest::State { history_after_ms } = request {
            let (me, sessions, history) = (&self.config.me, &self.sessions, &self.history);
            let state = overview::state(now_ms, me, group, sessions, history, &self.required_tasks, history_after_ms);
            return effects.push(Effect::Answer { caller, reply: MasterReply::State(Box::new(state)) });
        }
        if let MasterRequest::Checkpoint { source, epoch } = &request {
            let reply = match admin_requests::checkpoint(group, source, *epoch) {
                Ok(state) => MasterReply::Checkpoint { state },
                Err(reason) => MasterReply::Refused { reason },
            };
            return effects.push(Effect::Answer { caller, reply });
        }
        if let MasterRequest::OrderSource { source, order } = &request {
            return match admin_requests::source_command(group, &self.sessions, source, *order) {
                Ok((session, message)) => {
                    effects.push(Effect::Send { to: vec![session], message });
                    effects.push(Effect::Answer { caller, reply: MasterReply::Done });
                }
                Err(reason) => effects.push(refused(caller, reason)),
            };
        }
        if let MasterRequest::ClaimStore(claim) = &request
            && let Some(node) = group.catalog.other_store(claim).cloned()
        {
            return effects.push(Effect::Answer { caller, reply: MasterReply::OtherStore { node } });
        }
        match (&request, &mut self.start) {
            (MasterRequest::Decisions, start) => {
                let (decisions, awaits_tiers) = (Box::new(group.catalog.decisions()), *start != Start::Done);
                return effects
                    .push(Effect::Answer { caller, reply: MasterReply::Decisions { decisions, awaits_tiers } });
            }
            (MasterRequest::FirstRows(partition), _) => {
                let reply = MasterReply::FirstRows(group.catalog.first_rows().get(partition).cloned());
                return effects.push(Effect::Answer { caller, reply });
            }
            (MasterRequest::Upgrade, _) => {
                let wait = self.upgrade.wait(&self.config.me, group, &self.sessions);
                return effects.push(Effect::Answer { caller, reply: MasterReply::Upgrade(wait) });
            }
            (request, _) if !group.catalog.cluster_version().has_sections() && needs_version_6(request) => {
                let reason = self.upgrade.refusal(&self.config.me, group, &self.sessions);
                return effects.push(refused(caller, reason));
            }
            (MasterRequest::Recover(_), Start::AwaitsTiers(asker)) => *asker = Some(caller),
            (MasterRequest::Define(_) | MasterRequest::ConfirmRows, Start::AwaitsTiers(_)) => {
                return effects.push(refused(caller, "the masters are starting; try again in a moment"));
            }
            _ => {}
        }
        if !self.proposals.has_room_for_request() {
            return effects.push(refused(caller, "too many requests are pending; try again in a moment"));
        }
        match admin_requests::action_for(now_ms, group, request) {
            Err(reason) => effects.push(refused(caller, reason)),
            Ok(action) => self.act(now_ms, caller, action, effects),
        }
    }

    fn act(&mut self, now_ms: i64, caller: AdminCallerId, action: AdminAction, effects: &mut Vec<Effect>) {
        match action {
            AdminAction::Nothing => effects.push(Effect::Answer { caller, reply: MasterReply::Done }),
            AdminAction::Propose(change) => {
                if !self.propose(now_ms, Purpose::Request(caller), false, change, effects) {
                    effects.push(refused(caller, "too many changes are pending; try again in a moment"));
                }
            }
            AdminAction::Invite { address, id } => {
                let token = self.proposals.begin(now_ms, Purpose::Request(caller), false);
                effects.push(Effect::Invite { token, address, id });
            }
            AdminAction::ChangeMasters(change) => {
                let token = self.proposals.begin(now_ms, Purpose::Request(caller), false);
                effects.push(Effect::ChangeMasters { token, change });
            }
            AdminAction::StepAside { reason } => effects.extend([refused(caller, reason), Effect::StepAside]),
        }
    }
}

pub(super) fn refused(caller: AdminCallerId, reason: impl Into<String>) -> Effect {
    Effect::Answer { caller, reply: MasterReply::Refused { reason: reason.into() } }
}
