//! Moves tasks away from living owners: the owner is asked to release the task, and the next one gets it once it has
//! been released, or after a timeout.
//!
//! Invariant: an owner that was asked for a release gets the task back only under a new epoch, since it may have
//! released it already. The number of tasks that one owner releases at a time is limited.

use std::collections::BTreeMap;

use holdfast_model::id::Epoch;
use holdfast_model::task::{NodeName, Task};
use holdfast_net::control::FromMaster;

use super::events::SessionId;
use crate::catalog::ClusterCatalog;
use crate::catalog::command::Move;

/// So long a handover that only balances loads may be postponed.
const MOST_POSTPONED_MS: i64 = 10_000;

#[derive(Debug, Clone)]
struct Handover {
    from: NodeName,
    step: Move,
    /// When the owner was asked for the release.
    asked_ms: Option<i64>,
    released: bool,
    /// When it was first postponed.
    postponed_ms: Option<i64>,
}

impl Handover {
    fn is_due(&self, now_ms: i64, timeout_ms: i64) -> bool {
        self.released || self.asked_ms.is_some_and(|asked_ms| (now_ms - asked_ms).abs() >= timeout_ms)
    }
}

/// The pending handovers, at most one for each task.
#[derive(Debug)]
pub struct Handovers {
    timeout_ms: i64,
    /// Releases at a time, for each owner.
    concurrency: usize,
    pending: BTreeMap<Task, Handover>,
}

impl Handovers {
    pub fn new(timeout_ms: i64, concurrency: usize) -> Self {
        Self { timeout_ms, concurrency: concurrency.max(1), pending: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn contains(&self, task: &Task) -> bool {
        self.pending.contains_key(task)
    }

    /// Pending ones of this owner.
    pub fn count(&self, owner: &NodeName) -> usize {
        self.pending.values().filter(|handover| handover.from == *owner).count()
    }

    /// The assignments after all of them.
    pub fn moves(&self) -> Vec<Move> {
        self.pending.values().map(|handover| handover.step.clone()).collect()
    }

    pub fn begin(&mut self, from: NodeName, step: Move) {
        self.pending
            .insert(step.task.clone(), Handover { from, step, asked_ms: None, released: false, postponed_ms: None });
    }

    /// Another plan for a task with a pending handover. Returns the move if it needs no handover any more: the owner
    /// keeps the task and was not asked for it yet.
    pub fn replan(&mut self, step: Move) -> Option<Move> {
        let handover = self.pending.get_mut(&step.task)?;
        if handover.asked_ms.is_none() && step.owner.as_ref() == Some(&handover.from) {
            self.pending.remove(&step.task);
            return Some(step);
        }
        handover.step = step;
        None
    }

    /// The planned owner cannot have the task, and there is no other plan: the task stays where it is.
    pub fn cancel(&mut self, task: &Task) {
        let Some(handover) = self.pending.get_mut(task) else { return };
        match handover.asked_ms {
            None => drop(self.pending.remove(task)),
            Some(_) => handover.step.owner = Some(handover.from.clone()),
        }
    }

    /// The owner has released the task. `false`: not at the request of this controller.
    pub fn released(&mut self, node: &NodeName, task: &Task, epoch: Epoch) -> bool {
        let is_it = |it: &&mut Handover| it.from == *node && it.step.expect == epoch && it.asked_ms.is_some();
        let handover = self.pending.get_mut(task).filter(is_it);
        handover.map(|handover| handover.released = true).is_some()
    }

    /// The owner has released a task that it is to keep, as far as this controller knows: the task gets a new epoch.
    pub fn reassign(&mut self, now_ms: i64, node: &NodeName, step: Move) {
        let asked_ms = Some(now_ms);
        self.pending.insert(
            step.task.clone(),
            Handover { from: node.clone(), step, asked_ms, released: true, postponed_ms: None },
        );
    }

    /// Drops handovers of tasks that have another epoch or owner by now.
    pub fn settle(&mut self, catalog: &ClusterCatalog) {
        self.pending.retain(|task, handover| {
            let now = catalog.task(task);
            now.is_some_and(|now| now.epoch == handover.step.expect && now.owner.as_ref() == Some(&handover.from))
        });
    }

    /// Asks owners for releases, up to the limit of each. `can_wait`: should this move away from that owner be postponed?
    pub fn request_releases(
        &mut self,
        now_ms: i64,
        session: impl Fn(&NodeName) -> Option<SessionId>,
        can_wait: impl Fn(&NodeName, &Move) -> bool,
    ) -> Vec<(SessionId, FromMaster)> {
        let mut open: BTreeMap<NodeName, usize> = BTreeMap::new();
        for handover in self.pending.values().filter(|it| it.asked_ms.is_some()) {
            *open.entry(handover.from.clone()).or_default() += 1;
        }
        let mut messages = Vec::new();
        for (task, handover) in self.pending.iter_mut().filter(|(_, it)| it.asked_ms.is_none()) {
            if can_wait(&handover.from, &handover.step)
                && (now_ms - *handover.postponed_ms.get_or_insert(now_ms)).abs() < MOST_POSTPONED_MS
            {
                continue;
            }
            let open = open.entry(handover.from.clone()).or_default();
            let Some(session) = session(&handover.from).filter(|_| *open < self.concurrency) else { continue };
            *open += 1;
            handover.asked_ms = Some(now_ms);
            messages.push((session, FromMaster::Release { task: task.clone(), epoch: handover.step.expect }));
        }
        messages
    }

    /// The moves of tasks that were released, or whose owner has not answered in time.
    pub fn due(&self, now_ms: i64) -> Vec<Move> {
        let due = self.pending.values().filter(|handover| handover.is_due(now_ms, self.timeout_ms));
        due.flat_map(|handover| {
            let step = handover.step.clone();
            // To no owner first: the epoch grows only when the owner changes.
            let unassign = (step.owner.as_ref() == Some(&handover.from)).then(|| Move { owner: None, ..step.clone() });
            unassign.into_iter().chain([step])
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::id::PartitionId;

    fn step(partition: u16, owner: &str) -> Move {
        let task = Task::Compute(PartitionId(partition));
        Move { task, expect: u64::from(partition) + 1, owner: Some(NodeName::new(owner)), standby: None }
    }

    fn handovers() -> Handovers {
        let mut handovers = Handovers::new(2_000, 2);
        (0..3).for_each(|partition| handovers.begin(NodeName::new("a"), step(partition, "b")));
        handovers
    }

    #[test]
    fn an_owner_lets_go_of_a_few_tasks_at_a_time() {
        let mut handovers = handovers();
        assert_eq!(handovers.request_releases(0, |_| None, |_, _| false), []);
        assert_eq!(handovers.request_releases(0, |_| Some(7), |_, _| false).len(), 2);
        assert_eq!(handovers.request_releases(1, |_| Some(7), |_, _| false).len(), 0);
        assert!(handovers.due(1_999).is_empty());
        let first = step(0, "b");
        assert!(!handovers.released(&NodeName::new("a"), &first.task, 9), "another epoch");
        assert!(handovers.released(&NodeName::new("a"), &first.task, first.expect));
        assert_eq!(handovers.due(10), [first]);
        assert_eq!(handovers.due(2_000).len(), 2, "the owner was asked and does not answer");
    }

    #[test]
    fn a_handover_that_can_wait_is_postponed_for_ten_seconds_at_most() {
        let mut handovers = handovers();
        let is_later = |_: &NodeName, step: &Move| step.task != Task::Compute(PartitionId(0));
        let asked = [500, 10_499, 10_500].map(|now_ms| handovers.request_releases(now_ms, |_| Some(7), is_later).len());
        assert_eq!(asked, [1, 0, 1]);
    }

    #[test]
    fn a_task_that_stays_after_all_gets_a_new_epoch_if_its_owner_was_asked() {
        let mut handovers = handovers();
        handovers.request_releases(0, |_| Some(7), |_, _| false);
        (0..3).for_each(|partition| handovers.cancel(&step(partition, "b").task));
        assert_eq!(handovers.moves().len(), 2, "nobody was asked for the third");
        let moves = handovers.due(2_000);
        assert_eq!(moves[..2], [Move { owner: None, ..step(0, "a") }, step(0, "a")]);
    }
}
