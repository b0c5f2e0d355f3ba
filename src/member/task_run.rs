//! One run of an assigned task in this process.
//!
//! Invariant: no two runs of a task have an actor epoch in common.

use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::id::Epoch;
use holdfast_model::task::Task;

/// A task under one assignment. `attempt` counts how often this process had run it under that assignment before: a task
/// that was released and that no other node got may run here again, under the same epoch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskRun {
    pub task: Task,
    pub epoch: Epoch,
    pub attempt: u32,
}

impl TaskRun {
    /// For the run's first actor.
    pub fn actor_epoch(&self) -> ActorEpoch {
        ActorEpoch::new(self.epoch, self.attempt)
    }
}

/// Why this process gives up a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseReason {
    /// The masters want to move it: another node gets it once this one has published and saved everything.
    HandOver,
    /// Another node owns it already, and fences what this process still writes.
    Lost,
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::id::PartitionId;

    #[test]
    fn later_attempts_and_assignments_have_higher_epochs() {
        let number =
            |epoch, attempt| TaskRun { task: Task::Gate(PartitionId(0)), epoch, attempt }.actor_epoch().number();
        assert_eq!((number(3, 0), number(3, 1)), (3_000_000, 3_050_000));
        assert!(number(3, ActorEpoch::ATTEMPTS - 1) + 10_000 < number(4, 0));
    }
}
