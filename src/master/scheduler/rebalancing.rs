//! The second half of the controller: assigns every task to a node. A task without a living owner moves at once, any
//! other by a handover.
//!
//! In Kafka's words: partition reassignment.
//!
//! A plan starts from the catalog as it will be after the pending handovers. So a node that joins meanwhile gets its
//! share without waiting, and no task moves twice.
//!
//! Invariant: one command that moves tasks is pending at a time; if nothing calls for a change, nothing moves.

use holdfast_model::definition_set::captured_sources;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::Epoch;
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::report::{TaskReport, TaskState};
use holdfast_model::task::{Assignment, BootId, NodeName, NodeProfile, NodeStanding, Role, Task};

use super::controller::Controller;
use super::events::{Effect, GroupView};
use super::plan::{Situation, plan};
use super::proposals::Purpose;
use crate::catalog::NodeRecord;
use crate::catalog::command::{CatalogChange, Command, Move};

/// Computations of one node that begin again at once. Nothing hurries, and each one's answers age meanwhile.
const RENEWALS: usize = 2;

/// The computations whose owners have earlier definitions.
pub(super) fn outdated<'a>(group: &GroupView<'a>) -> impl Iterator<Item = (&'a Task, &'a Assignment)> {
    let since = group.catalog.definition_text().map_or(0, |known| known.since);
    let tasks = group.catalog.tasks();
    tasks.filter(move |(task, now)| matches!(task, Task::Compute(_)) && now.owner.is_some() && now.epoch < since)
}

/// New weights are used only if with them the loads would differ by more than so many times the slack.
const SLACK_FACTOR: u32 = 2;
/// How long a lost node without a configured name stays visible. It cannot come back: its name was made for one
/// process.
const NAMELESS_MS: i64 = 5 * 60_000;

impl Controller {
    /// Is there a task that has no owner, or whose owner is draining?
    pub(super) fn has_unowned_tasks(&self, group: &GroupView<'_>) -> bool {
        let catalog = group.catalog;
        let is_drained = |name: &NodeName| catalog.node(name).is_some_and(|it| it.state == NodeStanding::Draining);
        self.required_tasks.iter().any(|task| catalog.task(task).is_none())
            || catalog.tasks().any(|(_, now)| now.owner.as_ref().is_none_or(is_drained))
    }

    /// Does the catalog have definitions, also those of a configuration file that was edited? Proposes this master's if not.
    pub(super) fn define(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) -> bool {
        let configured = &self.config.definitions;
        let is_taken_over = match group.catalog.definition_text() {
            None => false,
            // Another master may have proposed the same file before, and operators may have changed definitions since.
            Some(known) => !self.config.is_file_edited || Some(known.file) == configured.file,
        };
        if !is_taken_over {
            let change = CatalogChange::Redefine(configured.clone());
            self.propose(now_ms, Purpose::Define, false, change, effects);
        }
        is_taken_over
    }

    /// Adds a node to the catalog that is new, has restarted, or is back after it was lost.
    pub(super) fn join(&mut self, now_ms: i64, group: &GroupView<'_>, profile: NodeProfile, effects: &mut Vec<Effect>) {
        // A version that is proposed may be committed before this node's command.
        let is_rising = !self.proposals.is_free(now_ms, &Purpose::RaiseVersion);
        let needed = if is_rising { ClusterVersion::NEWEST } else { group.catalog.cluster_version() };
        if self.sessions.offer_of(&profile.name, profile.boot).reads < needed {
            return;
        }
        // Its tasks need epochs by which queries know that their owners have the present definitions.
        // It gets none while the masters wait for the tiers, which may be on this node.
        if !self.awaits_tiers() && !self.define(now_ms, group, effects) {
            self.early_nodes.insert(profile.name.clone(), profile);
            return;
        }
        let purpose = Purpose::Join(profile.name.clone());
        if !self.proposals.is_free(now_ms, &purpose) {
            return;
        }
        let node = profile.name.clone();
        if self.drained.contains(&node, profile.boot) {
            // An operator wanted it drained, and it was lost for a moment only. The drain counts as a command that
            // moves tasks: so no plan can give the node tasks before it is draining again.
            let may_move = self.proposals.may_move(now_ms);
            self.propose(now_ms, purpose, false, CatalogChange::JoinNode { node: profile, moves: Vec::new() }, effects);
            let change = CatalogChange::DrainNode { node: node.clone(), draining: true };
            self.propose(now_ms, Purpose::Drain(node), may_move, change, effects);
            return;
        }
        self.drained.forget(&node);
        // While a command that moves tasks is pending, the node joins without tasks. The next plan gives it its share.
        let moves = match self.proposals.may_move(now_ms) && !self.awaits_tiers() && !self.awaits_version(group) {
            true => self.plan(group, Some(&profile)),
            false => Vec::new(),
        };
        let has_moves = !moves.is_empty();
        self.propose(now_ms, purpose, has_moves, CatalogChange::JoinNode { node: profile, moves }, effects);
    }

    /// To be called when the catalog has a new state of a node, before the detector, which still has the state before.
    pub(super) fn remember_drained(&mut self, node: &NodeName, state: NodeStanding) {
        match (state, self.detector.decision(node)) {
            (NodeStanding::Lost, Some((boot, NodeStanding::Draining))) => self.drained.remember(node, boot),
            (NodeStanding::Draining, _) => self.drained.forget(node),
            _ => {}
        }
    }

    /// Drains nodes that are back, if the first attempt failed.
    pub(super) fn drain_again(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        let is_back = |(node, boot): &&(NodeName, BootId)| {
            let known = group.catalog.node(node);
            known.is_some_and(|it| it.profile.boot == *boot && it.state != NodeStanding::Lost)
        };
        for (node, _) in self.drained.iter().filter(is_back).cloned().collect::<Vec<_>>() {
            let change = CatalogChange::DrainNode { node: node.clone(), draining: true };
            self.propose(now_ms, Purpose::Drain(node), false, change, effects);
        }
    }

    /// Forgets nodes that have shut down on purpose, and after some time those that cannot come back.
    pub(super) fn forget_nodes(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        let has_left = |(node, boot): (&NodeName, &BootId)| {
            let known = group.catalog.node(node);
            known.is_some_and(|it| it.profile.boot == *boot && it.state == NodeStanding::Lost).then(|| node.clone())
        };
        let is_replaced = |it: &NodeRecord| {
            let has_node = |role: &Role| {
                let mut nodes = group.catalog.nodes();
                nodes.any(|other| other.state != NodeStanding::Lost && other.profile.roles.contains(role))
            };
            it.profile.roles.iter().all(has_node)
        };
        let is_nameless = |it: &NodeRecord| it.state == NodeStanding::Lost && it.profile.is_nameless();
        let is_over = |it: &&NodeRecord| is_nameless(it) && now_ms - it.since_ms >= NAMELESS_MS && is_replaced(it);
        let mut forgotten: Vec<NodeName> =
            group.catalog.nodes().filter(is_over).map(|it| it.profile.name.clone()).collect();
        // While tasks have no owner, an operator who looks for the missing node must still find it.
        if !forgotten.is_empty() && self.has_unowned_tasks(group) {
            forgotten.clear();
        }
        forgotten.extend(self.shutting_down.iter().filter_map(has_left));
        for node in forgotten {
            self.propose(now_ms, Purpose::Forget(node.clone()), false, CatalogChange::ForgetNode { node }, effects);
        }
        self.shutting_down.retain(|node, boot| group.catalog.node(node).is_some_and(|it| it.profile.boot == *boot));
    }

    /// Ends the tasks of views and sources that are not defined any more. If only files name sources, it waits until no node runs them: others may
    /// have the older configuration. Checkpoints stay, for the sources may come back. The analysis of queries ends with the last
    /// node that can own it.
    pub(super) fn end_tasks(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        let is_over = |(task, now): &(&Task, &Assignment)| match task {
            Task::Capture(_) => {
                let is_defined =
                    || group.catalog.definition_text().is_some_and(|it| captured_sources(&it.text).is_some());
                !self.required_tasks.contains(*task)
                    && (now.owner.is_none() || is_defined() || self.alarms.is_stuck(now_ms, task))
            }
            Task::View(_) => !self.required_tasks.contains(*task),
            Task::AnalyseQueries(_) => !group.catalog.nodes().any(|node| node.can_own(task)),
            _ => false,
        };
        let over: Vec<_> = group.catalog.tasks().filter(is_over).map(|(task, now)| (task.clone(), now.epoch)).collect();
        for (task, epoch) in over {
            self.propose(
                now_ms,
                Purpose::EndTask(task.clone()),
                false,
                CatalogChange::EndTask { task, epoch },
                effects,
            );
        }
    }

    /// Moves the tasks of lost nodes, carries out the plan if one is due, and completes handovers.
    pub(super) fn rebalance(&mut self, now_ms: i64, group: &GroupView<'_>, effects: &mut Vec<Effect>) {
        // Nodes that have joined meanwhile must not get tasks before there are definitions.
        if self.awaits_tiers() || self.is_plan_due && !self.define(now_ms, group, effects) {
            return;
        }
        if self.awaits_version(group) {
            return self.raise_version(now_ms, group, effects);
        }
        if self.proposals.may_move(now_ms) {
            self.pending_lost.retain(|node, (boot, _)| {
                let known = group.catalog.node(node);
                known.is_some_and(|it| it.profile.boot == *boot && it.state != NodeStanding::Lost)
            });
            if let Some((node, &(boot, reason))) = self.pending_lost.first_key_value() {
                let node = node.clone();
                let moves = self.plan(group, None);
                let change = CatalogChange::NodeLost { node, boot, reason: reason.text().to_owned(), moves };
                self.propose(now_ms, Purpose::Move, true, change, effects);
            } else {
                let mut moves = if self.is_plan_due { self.plan(group, None) } else { Vec::new() };
                self.is_plan_due = false;
                self.renew_outdated(now_ms, group, &moves);
                moves.extend(self.handovers.due(now_ms));
                if !moves.is_empty() {
                    self.propose(now_ms, Purpose::Move, true, CatalogChange::Assign(moves), effects);
                }
            }
        }
        let (sessions, catalog) = (&self.sessions, group.catalog);
        let mut reports = sessions.reports(now_ms, catalog).flat_map(|(_, report, _)| &report.tasks);
        let are_loading = reports.any(|it| matches!(it.task, Task::Compute(_)) && it.state == TaskState::Catching);
        // A partition that moves loads its state, too. With the others, that would leave no processor to queries.
        let can_wait = |from: &NodeName, step: &Move| {
            let is_staying = catalog.node(from).is_some_and(|node| node.state == NodeStanding::Alive);
            are_loading && is_staying && matches!(step.task, Task::Compute(_)) && step.owner.as_ref() != Some(from)
        };
        let releases = self.handovers.request_releases(now_ms, |node| sessions.session_of(catalog, node), can_wait);
        effects.extend(releases.into_iter().map(|(session, message)| Effect::Send { to: vec![session], message }));
    }

    /// Plans the assignments. Starts handovers, and returns the moves that need none.
    fn plan(&mut self, group: &GroupView<'_>, joining: Option<&NodeProfile>) -> Vec<Move> {
        self.handovers.settle(group.catalog);
        let mut ahead = group.catalog.clone();
        let pending = self.handovers.moves();
        ahead.apply(Command { at_ms: 0, change: CatalogChange::Assign(pending.clone()) });
        let lost: Vec<NodeName> = self.pending_lost.keys().cloned().collect();
        let slack_percent = self.config.settings.balance_slack_percent;
        let situation = Situation {
            lost: &lost,
            joining,
            slack_percent,
            unfit: self.fitness.unfit(),
            barred: self.fitness.barred(),
        };
        let planned = plan(&ahead, &self.required_tasks, |task| self.weights.of(task), situation);

        // The catalog refused the new owner, so these handovers cannot be completed as planned.
        let mut invalid: Vec<Task> = Vec::new();
        for step in pending {
            if ahead.task(&step.task).is_some_and(|it| it.owner != step.owner) {
                invalid.push(step.task);
            }
        }
        let mut at_once = Vec::new();
        for step in planned {
            invalid.retain(|task| *task != step.task);
            let now = group.catalog.task(&step.task);
            let step = Move { expect: now.map_or(0, |now| now.epoch), ..step };
            let owner = now.and_then(|now| now.owner.as_ref()).filter(|owner| {
                let known = group.catalog.node(owner).map(|it| it.profile.boot);
                let is_replaced = joining.is_some_and(|it| it.name == **owner && Some(it.boot) != known);
                // It could not save its state, or would stamp it wrongly.
                let is_unfit = self.fitness.unfit().iter().any(|it| it.is(owner, step.task.role()));
                let is_taken = is_unfit && step.owner.as_ref() != Some(owner);
                !is_replaced && !is_taken && !lost.contains(owner)
            });
            match owner {
                Some(owner) if self.handovers.contains(&step.task) => {
                    let (owner, step_owner) = (owner.clone(), step.owner.clone());
                    at_once.extend(self.handovers.replan(step).filter(|_| step_owner == Some(owner)));
                }
                Some(owner) if step.owner.as_ref() != Some(owner) => {
                    // Without a connection the owner cannot release the task. It will be back, or declared lost, in a
                    // moment.
                    match self.sessions.session_of(group.catalog, owner) {
                        Some(_) => self.handovers.begin(owner.clone(), step),
                        None => self.is_owner_away = true,
                    }
                }
                _ => at_once.push(step),
            }
        }
        invalid.iter().for_each(|task| self.handovers.cancel(task));
        at_once
    }

    /// Owners with earlier definitions get their tasks again, a few at a time.
    fn renew_outdated(&mut self, now_ms: i64, group: &GroupView<'_>, moves: &[Move]) {
        let Some(since) = group.catalog.definition_text().map(|known| known.since) else { return };
        // Slaves that stand in for kv have what it lacks, and should not begin again meanwhile.
        if group.catalog.tier(Tier::Kv).mode != Mode::Normal {
            return;
        }
        let tiers = self.sessions.reports(now_ms, group.catalog).flat_map(|(_, report, _)| &report.tiers);
        if self.renewals.waits_for_tiers(now_ms, since, tiers) {
            return;
        }
        for (task, now) in outdated(group) {
            let is_moving = self.handovers.contains(task) || moves.iter().any(|step| step.task == *task);
            let is_busy = |owner: &&NodeName| self.handovers.count(owner) >= RENEWALS;
            let Some(owner) = now.owner.as_ref().filter(|owner| !is_moving && !is_busy(owner)) else { continue };
            if self.sessions.session_of(group.catalog, owner).is_none() {
                continue;
            }
            let reports = self.sessions.reports(now_ms, group.catalog).flat_map(|(_, report, _)| &report.tasks);
            let is_renewed = |report: &&TaskReport| matches!(report.task, Task::Compute(_)) && report.epoch >= since;
            let renewed: Vec<_> = reports.filter(is_renewed).collect();
            if !self.renewals.allows(now_ms, since, self.config.partitions, &renewed) {
                return;
            }
            self.renewals.on_begun(now_ms, since);
            let (task, expect) = (task.clone(), now.epoch);
            let step = Move { task, expect, owner: now.owner.clone(), standby: now.standby.clone() };
            self.handovers.begin(owner.clone(), step);
        }
    }

    /// A node has released a task that this controller did not ask it to: an earlier active master did. The task needs
    /// a new assignment, to the same node or to another.
    pub(super) fn released_unasked(
        &mut self,
        now_ms: i64,
        group: &GroupView<'_>,
        node: &NodeName,
        task: Task,
        epoch: Epoch,
    ) {
        let Some(now) = group.catalog.task(&task) else { return };
        if now.owner.as_ref() == Some(node) && now.epoch == epoch && !self.handovers.contains(&task) {
            let step = Move { task, expect: epoch, owner: now.owner.clone(), standby: now.standby.clone() };
            self.handovers.reassign(now_ms, node, step);
            self.is_plan_due = true;
        }
    }

    /// Uses the measured weights from now on, if they are worth moving tasks for.
    pub(super) fn weigh_tasks(&mut self, now_ms: i64, group: &GroupView<'_>) {
        let interval_ms = self.config.settings.balance_interval.as_i64();
        if (0..interval_ms).contains(&(now_ms - self.balanced_ms)) || !self.handovers.is_empty() {
            return;
        }
        self.balanced_ms = now_ms;
        let weights = self.weights.measured();
        let slack_percent = SLACK_FACTOR * self.config.settings.balance_slack_percent;
        let weight = |task: &Task| weights.get(task).copied().unwrap_or_else(|| self.weights.of(task));
        let moves = plan(
            group.catalog,
            &self.required_tasks,
            weight,
            Situation {
                slack_percent,
                unfit: self.fitness.unfit(),
                barred: self.fitness.barred(),
                ..Situation::default()
            },
        );
        let owner = |task: &Task| group.catalog.task(task).and_then(|now| now.owner.clone());
        if moves.iter().any(|step| owner(&step.task) != step.owner) {
            self.weights.set(weights);

            self.is_plan_due = true;
        }
    }
}
