//! Decides what the active master does for a request of an operator or a capture, or why it refuses. Pure.
//!
//! Invariant: a refusal says what is wrong and, where there is one, the way out.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::id::Epoch;
use holdfast_model::mode::{Mode, Policy, Tier};
use holdfast_model::report::TaskState;
use holdfast_model::task::{NodeName, NodeStanding, SourceOrder, Task};
use holdfast_net::control::{FromMaster, MasterReply, MasterRequest};
use xxhash_rust::xxh3::xxh3_64;

use super::events::{GroupView, SessionId};
use super::node_sessions::NodeSessions;
use super::rebalancing::outdated;
use crate::catalog::command::{CatalogChange, Effect};
use crate::raft::members::MembershipChange;
use crate::raft::requests::RequestOutcome;
use crate::raft::wire::MasterId;

/// Limit of a hold or drill with an end.
const HOLD_MAX_MS: u64 = 7 * 86_400_000;
const OPERATOR_CHARS_MAX: usize = 128;
/// Ids of masters that are added later start here, above those of the first ones. Each id contains the length of the
/// log, which only grows, and a hash of the address, so no id is given twice.
const ADDED_MASTERS: MasterId = 1_000;

/// What a request leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminAction {
    Propose(CatalogChange),
    /// Ask the node at `address` to be a master with this id.
    Invite {
        address: String,
        id: MasterId,
    },
    ChangeMasters(MembershipChange),
    /// Refuse, and let another master become active.
    StepAside {
        reason: String,
    },
    /// It is already as the caller wants it.
    Nothing,
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, String> {
    Err(reason.into())
}

/// The action for a request, or the reason for a refusal. The controller answers `State`, `Decisions`, `FirstRows`,
/// `Upgrade`, `Checkpoint` and `OrderSource` itself.
pub fn action_for(now_ms: i64, group: &GroupView<'_>, request: MasterRequest) -> Result<AdminAction, String> {
    match request {
        MasterRequest::State { .. }
        | MasterRequest::Decisions
        | MasterRequest::FirstRows(_)
        | MasterRequest::Upgrade => Ok(AdminAction::Nothing),
        MasterRequest::Recover(Some(found)) if group.catalog.decisions().lack(&found) => {
            Ok(AdminAction::Propose(CatalogChange::Recover(found)))
        }
        // Nodes follow only a directory with a new version, and that takes a command.
        MasterRequest::Recover(_) => Ok(AdminAction::Propose(CatalogChange::PassTime)),
        MasterRequest::HoldTier { tier, mode, for_ms, by } => {
            if let (Some(_), Some(for_ms)) = (mode, for_ms) {
                check_not_held(group, tier, now_ms.saturating_add_unsigned(for_ms))?;
            }
            // An earlier master's clock may have been ahead, and the catalog's time never goes back.
            hold(now_ms.max(group.catalog.now_ms()), tier, mode, for_ms, &by).map(AdminAction::Propose)
        }
        MasterRequest::Drain { node, draining } => match standing(group, &node)? {
            NodeStanding::Lost => refuse(format!("{node} is lost; it owns nothing")),
            NodeStanding::Draining if draining => Ok(AdminAction::Nothing),
            NodeStanding::Alive | NodeStanding::Suspect if !draining => Ok(AdminAction::Nothing),
            _ => Ok(AdminAction::Propose(CatalogChange::DrainNode { node, draining })),
        },
        MasterRequest::Forget { node } => match standing(group, &node)? {
            NodeStanding::Lost => Ok(AdminAction::Propose(CatalogChange::ForgetNode { node })),
            _ => refuse(format!("{node} is not lost; stop it first")),
        },
        MasterRequest::Checkpoint { .. } | MasterRequest::OrderSource { .. } => Ok(AdminAction::Nothing),
        MasterRequest::SaveCheckpoint { source, epoch, state } => save_checkpoint(group, source, epoch, state),
        MasterRequest::SaveFirstRows(rows) if rows.keys().all(|it| group.catalog.first_rows().contains_key(it)) => {
            Ok(AdminAction::Nothing)
        }
        MasterRequest::SaveFirstRows(rows) => Ok(AdminAction::Propose(CatalogChange::SaveFirstRows(rows))),
        MasterRequest::SavePushMarks(_) if !group.catalog.cluster_version().has_sections() => {
            refuse("this needs cluster version 6; `holdfast status` says what that waits for")
        }
        MasterRequest::SavePushMarks(marks) => Ok(AdminAction::Propose(CatalogChange::SavePushMarks(marks))),
        MasterRequest::ConfirmRows => Ok(AdminAction::Propose(CatalogChange::ConfirmRows)),
        MasterRequest::AddMaster { address } => add_master(group, address),
        MasterRequest::RemoveMaster { address } => remove_master(group, &address),
        MasterRequest::ClaimStore(claim) => Ok(AdminAction::Propose(CatalogChange::ClaimStore(claim))),
        MasterRequest::SetClusterId(id) if group.catalog.cluster_version().has_sections() => {
            Ok(AdminAction::Propose(CatalogChange::SetClusterId(id)))
        }
        MasterRequest::SetClusterId(_) => refuse("a cluster has no id before cluster version 6"),
        MasterRequest::MoveMaster { id, address } if group.masters.contains(id) && !group.is_reachable(id) => {
            Ok(AdminAction::ChangeMasters(MembershipChange::Add { id, address }))
        }
        MasterRequest::MoveMaster { .. } => refuse("that master was removed, or answers at its former address"),
        MasterRequest::DeleteKeys(keys) => Ok(AdminAction::Propose(CatalogChange::DeleteKeys(keys))),
        // Owners know one definition before the present one.
        MasterRequest::Define(_) if outdated(group).next().is_some() => match group.catalog.tier(Tier::Kv).mode {
            Mode::Normal => refuse("an earlier change is still on its way to all slaves; try again in a moment"),
            _ => refuse("an earlier change is still on its way and waits for kv; try again once kv is back in use"),
        },
        MasterRequest::Define(definitions) => Ok(AdminAction::Propose(CatalogChange::Redefine(*definitions))),
    }
}

fn standing(group: &GroupView<'_>, node: &NodeName) -> Result<NodeStanding, String> {
    group.catalog.node(node).map(|node| node.state).ok_or_else(|| format!("there is no node '{node}'"))
}

/// A source's checkpoint, for its present owner alone. So a deposed master cannot answer with an outdated one: it does
/// not know the new assignment either.
pub fn checkpoint(group: &GroupView<'_>, source: &Arc<str>, epoch: Epoch) -> Result<Bytes, String> {
    check_capture(group, source, epoch)?;
    Ok(group.catalog.checkpoints().get(source).map(|it| it.state.clone()).unwrap_or_default())
}

fn save_checkpoint(group: &GroupView<'_>, source: Arc<str>, epoch: Epoch, state: Bytes) -> Result<AdminAction, String> {
    check_capture(group, &source, epoch)?;
    Ok(AdminAction::Propose(CatalogChange::SaveCheckpoint { source, epoch, state }))
}

fn check_capture(group: &GroupView<'_>, source: &Arc<str>, epoch: Epoch) -> Result<(), String> {
    let found = group.catalog.task(&Task::Capture(source.clone())).map(|it| it.epoch);
    match found {
        Some(found) if found == epoch => Ok(()),
        _ => refuse(format!("another assignment of {source} is valid by now")),
    }
}

/// The message that passes an operator's command to the owner of a source whose capture has stopped on an error.
pub fn source_command(
    group: &GroupView<'_>,
    sessions: &NodeSessions,
    source: &Arc<str>,
    order: SourceOrder,
) -> Result<(SessionId, FromMaster), String> {
    let task = Task::Capture(source.clone());
    let assignment = group.catalog.task(&task).ok_or_else(|| format!("there is no source '{source}'"))?;
    let no_owner = || format!("no node captures {source}; start one with the role capture");
    let owner = assignment.owner.as_ref().ok_or_else(no_owner)?;
    let report = sessions.last_heard(owner).and_then(|heard| heard.report.as_ref());
    let state = report.and_then(|report| report.tasks.iter().find(|it| it.task == task)).map(|it| it.state);
    match state {
        Some(TaskState::Failing) => {}
        Some(TaskState::Silent) | None => {
            return refuse(format!("{owner} has not reported the state of {source} yet; try again in a moment"));
        }
        Some(_) => return refuse(format!("{source} has not stopped; there is nothing to retry or skip")),
    }
    let session = sessions.session_of(group.catalog, owner);
    let session = session.ok_or_else(|| format!("{owner}, which captures {source}, is not connected; try again"))?;
    Ok((session, FromMaster::Order { task, epoch: assignment.epoch, order }))
}

/// When a hold with an end is over, the tier's mode follows the nodes' reports again. That would end a longer hold,
/// too.
fn check_not_held(group: &GroupView<'_>, tier: Tier, until_ms: i64) -> Result<(), String> {
    let (name, held) = (tier.name(), group.catalog.tier(tier));
    let is_longer = held.policy.until_ms().is_some_and(|held_ms| held_ms > until_ms);
    if is_longer || matches!(held.policy, Policy::Hold(_)) {
        let (mode, reason) = (held.mode.as_str(), &held.reason);
        return refuse(format!(
            "{name} is {mode} ({reason}) for longer than that; end it first: holdfast tier {name} auto"
        ));
    }
    Ok(())
}

fn hold(now_ms: i64, tier: Tier, mode: Option<Mode>, for_ms: Option<u64>, by: &str) -> Result<CatalogChange, String> {
    let by: String = by.chars().take(OPERATOR_CHARS_MAX).collect();
    let policy = match (mode, for_ms) {
        (None, _) => Policy::Auto,
        (Some(Mode::Recovering), _) => return refuse("a tier cannot be held recovering; hold it normal or degraded"),
        (Some(_), Some(for_ms)) if for_ms == 0 || for_ms > HOLD_MAX_MS => {
            return refuse("a hold lasts more than zero and at most seven days");
        }
        (Some(Mode::Degraded), Some(for_ms)) => Policy::DrillUntil(now_ms + for_ms as i64),
        (Some(Mode::Normal), Some(for_ms)) => Policy::NormalUntil(now_ms + for_ms as i64),
        (Some(mode), None) => Policy::Hold(mode),
    };
    let reason = match policy {
        Policy::Auto => format!("released by {by}"),
        Policy::Hold(_) | Policy::NormalUntil(_) => format!("held by {by}"),
        Policy::DrillUntil(_) => format!("drill by {by}"),
    };
    Ok(CatalogChange::SetPolicy { tier, policy, reason })
}

fn add_master(group: &GroupView<'_>, address: String) -> Result<AdminAction, String> {
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    if !matches!(port, Some(Ok(1..))) || address.len() > 256 {
        return refuse(format!("'{address}' is not host:port"));
    }
    let known = group.masters.addresses.iter().find(|(_, there)| **there == address);
    match known {
        // A process that runs at that address now may have an empty disk.
        Some((id, _)) if group.masters.voters.contains(id) && !group.is_reachable(*id) => refuse(format!(
            "{address} is a master and cannot be reached; to replace it, remove it first (holdfast master remove)"
        )),
        Some((id, _)) if group.masters.voters.contains(id) => Ok(AdminAction::Nothing),
        // It is still a learner; the caller waits until it votes.
        Some((id, _)) => Ok(AdminAction::ChangeMasters(MembershipChange::Add { id: *id, address })),
        None => {
            let id = ADDED_MASTERS + (group.applied << 16) + (xxh3_64(address.as_bytes()) & 0xffff);
            Ok(AdminAction::Invite { address, id })
        }
    }
}

fn remove_master(group: &GroupView<'_>, address: &str) -> Result<AdminAction, String> {
    let masters = group.masters;
    let Some((id, _)) = masters.addresses.iter().find(|(_, there)| *there == address) else {
        return refuse(format!("there is no master at {address}"));
    };
    let remaining: Vec<MasterId> = masters.voters.iter().copied().filter(|voter| voter != id).collect();
    let reachable = remaining.iter().filter(|voter| group.is_reachable(**voter)).count();
    if masters.voters.contains(id) && reachable * 2 <= remaining.len() {
        return refuse(format!(
            "{} masters would remain, of which {reachable} can be reached; that is no majority, and the cluster could decide nothing",
            remaining.len()
        ));
    }
    if *id == group.me {
        let reason = "it is the active master, which now hands over to another; try again in a moment".to_owned();
        return Ok(AdminAction::StepAside { reason });
    }
    Ok(AdminAction::ChangeMasters(MembershipChange::Remove { id: *id }))
}

/// The index of a committed command that the catalog rejected, and why.
pub type RejectedCommand = (u64, &'static str);

/// Did the catalog reject the command at `index`?
pub fn rejected(index: u64, effects: &[Effect]) -> Option<RejectedCommand> {
    match effects {
        [Effect::Nothing { reason }] => Some((index, reason)),
        _ => None,
    }
}

/// The reply to the caller of a proposal. `rejected` is about the command that was applied last.
pub fn reply_for(outcome: RequestOutcome, rejected: Option<RejectedCommand>) -> MasterReply {
    if let (RequestOutcome::Committed { index }, Some((rejected, reason))) = (&outcome, rejected)
        && *index == rejected
    {
        return MasterReply::Refused { reason: reason.to_owned() };
    }
    match outcome {
        RequestOutcome::Committed { .. } | RequestOutcome::Current { .. } => MasterReply::Done,
        RequestOutcome::NotActive { .. } | RequestOutcome::Superseded => MasterReply::NotActive { active: None },
        RequestOutcome::Refused { reason, .. } => MasterReply::Refused { reason: reason.to_owned() },
        RequestOutcome::Unknown => MasterReply::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::catalog::ClusterCatalog;
    use crate::catalog::command::Command;
    use crate::raft::members::RaftMembers;

    fn decide(ask: MasterRequest, reachable: &[MasterId]) -> Result<AdminAction, String> {
        decide_with(&ClusterCatalog::default(), ask, reachable)
    }

    fn decide_with(
        catalog: &ClusterCatalog,
        ask: MasterRequest,
        reachable: &[MasterId],
    ) -> Result<AdminAction, String> {
        let addresses = [(1, "a:1".to_owned()), (2, "b:1".to_owned()), (3, "c:1".to_owned())].into();
        let masters = RaftMembers { voters: vec![1, 2, 3], learners: vec![], addresses };
        let reachable = BTreeSet::from_iter(reachable.iter().copied());
        let group =
            GroupView { catalog, index: 5, applied: 77, term: 1, me: 1, masters: &masters, reachable: &reachable };
        action_for(1_000, &group, ask)
    }

    #[test]
    fn a_removal_that_would_leave_no_living_majority_is_refused() {
        let remove = |address: &str| MasterRequest::RemoveMaster { address: address.into() };
        assert!(decide(remove("c:1"), &[]).is_err_and(|reason| reason.contains("no majority")));
        assert!(decide(remove("c:1"), &[3]).is_err(), "of 1 and 2 only one is there");
        let removed = AdminAction::ChangeMasters(MembershipChange::Remove { id: 3 });
        assert_eq!(decide(remove("c:1"), &[2]), Ok(removed));
        assert!(decide(remove("d:1"), &[2, 3]).is_err());
        assert!(matches!(decide(remove("a:1"), &[2, 3]), Ok(AdminAction::StepAside { .. })));
    }

    #[test]
    fn a_new_master_gets_a_number_that_was_never_given() {
        let add = |address: &str| MasterRequest::AddMaster { address: address.into() };
        let id = |address: &str| match decide(add(address), &[]) {
            Ok(AdminAction::Invite { id, .. }) => id,
            other => panic!("{other:?}"),
        };
        assert!(id("d:1") >= ADDED_MASTERS + (77 << 16) && id("d:1") < ADDED_MASTERS + (78 << 16));
        assert_ne!(id("d:1"), id("e:1"), "both may ask before either has joined");
        assert_eq!(decide(add("b:1"), &[2]), Ok(AdminAction::Nothing));
        assert!(decide(add("b:1"), &[]).is_err_and(|reason| reason.contains("remove it first")));
        assert!([":1", "x", "x:", "x:0", "x:99999"].into_iter().all(|address| decide(add(address), &[]).is_err()));
    }

    #[test]
    fn what_is_held_for_a_time_ends_by_itself_and_other_holds_do_not() {
        let hold =
            |mode, for_ms| decide(MasterRequest::HoldTier { tier: Tier::Kv, mode, for_ms, by: "me".into() }, &[]);
        let policy = |action| match action {
            Ok(AdminAction::Propose(CatalogChange::SetPolicy { policy, .. })) => Some(policy),
            _ => None,
        };
        assert_eq!(policy(hold(Some(Mode::Degraded), Some(500))), Some(Policy::DrillUntil(1_500)));
        assert_eq!(policy(hold(Some(Mode::Degraded), None)), Some(Policy::Hold(Mode::Degraded)));
        assert_eq!(policy(hold(None, None)), Some(Policy::Auto));
        assert_eq!(policy(hold(Some(Mode::Normal), Some(5))), Some(Policy::NormalUntil(1_005)));
        assert!(hold(Some(Mode::Normal), Some(0)).is_err() && hold(Some(Mode::Degraded), Some(0)).is_err());
    }

    #[test]
    fn a_drill_does_not_end_what_somebody_holds() {
        let mut catalog = ClusterCatalog::default();
        let hold = |mode, for_ms| MasterRequest::HoldTier { tier: Tier::Kv, mode, for_ms, by: "me".into() };
        let Ok(AdminAction::Propose(change)) = decide_with(&catalog, hold(Some(Mode::Normal), None), &[]) else {
            panic!("nobody holds it")
        };
        catalog.apply(Command { at_ms: 1_000, change });
        for mode in [Mode::Normal, Mode::Degraded] {
            let Err(reason) = decide_with(&catalog, hold(Some(mode), Some(500)), &[]) else { panic!("it is held") };
            assert!(reason.contains("held by me") && reason.contains("holdfast tier kv auto"), "{reason}");
        }
        for (mode, for_ms) in [(Some(Mode::Degraded), None), (None, None), (None, Some(500))] {
            assert!(decide_with(&catalog, hold(mode, for_ms), &[]).is_ok(), "that is meant to last, or to end it");
        }
    }
}
