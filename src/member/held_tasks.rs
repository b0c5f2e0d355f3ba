//! The tasks that a node runs, hands over or has released. Pure.
//!
//! Invariant: a task that runs again under the same epoch gets a higher attempt.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::id::Epoch;
use holdfast_model::task::Task;
use holdfast_net::control::Directory;
use holdfast_net::directory_lookup;

use super::events::Effect;
use super::task_run::{ReleaseReason, TaskRun};

/// Limit of tasks that are released before the directory that assigns them arrives. Any beyond it are started, and then
/// fenced.
const RELEASED_AHEAD_MAX: usize = 8_192;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskPhase {
    Running,
    /// Finishes its work; `Released` is sent after that.
    Releasing,
    Released {
        at_ms: i64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct HeldTask {
    epoch: Epoch,
    attempt: u32,
    phase: TaskPhase,
}

impl HeldTask {
    fn run(&self, task: &Task) -> TaskRun {
        TaskRun { task: task.clone(), epoch: self.epoch, attempt: self.attempt }
    }
}

#[derive(Debug, Default)]
pub struct HeldTasks {
    tasks: BTreeMap<Task, HeldTask>,
    /// The last run here of each task in the directory: epoch and attempt.
    last_runs: BTreeMap<Task, (Epoch, u32)>,
    /// Epochs that were released before the directory that assigns them arrived.
    released_ahead: BTreeMap<Task, Epoch>,
    /// Runs that this node has lost and that have not ended yet.
    ending: BTreeSet<TaskRun>,
}

impl HeldTasks {
    /// Is no task held, and has every run ended?
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.ending.is_empty()
    }

    pub fn running(&self, task: &Task, epoch: Epoch) -> Option<TaskRun> {
        let held = self.tasks.get(task).filter(|held| held.epoch == epoch && held.phase == TaskPhase::Running);
        held.map(|held| held.run(task))
    }

    /// Runs exactly the `assigned` tasks of a new directory.
    pub fn follow(
        &mut self,
        now_ms: i64,
        directory: &Directory,
        assigned: BTreeMap<Task, Epoch>,
        effects: &mut Vec<Effect>,
    ) {
        self.drop_lost_tasks(&assigned, effects);
        let started: Vec<TaskRun> =
            assigned.into_iter().filter_map(|(task, epoch)| self.begin(now_ms, task, epoch)).collect();
        effects.extend(started.into_iter().map(Effect::Run));
        let is_task = |task: &Task| directory_lookup::assignment(directory, task).is_some();
        self.last_runs.retain(|task, _| is_task(task));
        let newest =
            |task: &Task| directory_lookup::assignment(directory, task).map_or(0, |assignment| assignment.epoch);
        self.released_ahead.retain(|task, epoch| *epoch > newest(task));
    }

    fn drop_lost_tasks(&mut self, assigned: &BTreeMap<Task, Epoch>, effects: &mut Vec<Effect>) {
        let ending = &mut self.ending;
        self.tasks.retain(|task, held| {
            if assigned.get(task) == Some(&held.epoch) {
                return true;
            }
            match held.phase {
                TaskPhase::Running => {
                    effects.push(Effect::Release(held.run(task), ReleaseReason::Lost));
                    ending.insert(held.run(task));
                }
                TaskPhase::Releasing => {
                    effects.push(Effect::Superseded(held.run(task)));
                    ending.insert(held.run(task));
                }
                TaskPhase::Released { .. } => {}
            }
            false
        });
    }

    /// `None`: it runs already, was released ahead of this directory, or has no attempt left.
    pub fn begin(&mut self, now_ms: i64, task: Task, epoch: Epoch) -> Option<TaskRun> {
        if self.tasks.contains_key(&task) {
            return None;
        }
        let attempt = self.next_attempt(&task, epoch)?;
        let is_released = self.released_ahead.get(&task) == Some(&epoch) && attempt == 0;
        let phase = if is_released { TaskPhase::Released { at_ms: now_ms } } else { TaskPhase::Running };
        self.last_runs.insert(task.clone(), (epoch, attempt));
        self.tasks.insert(task.clone(), HeldTask { epoch, attempt, phase });
        (phase == TaskPhase::Running).then_some(TaskRun { task, epoch, attempt })
    }

    fn next_attempt(&self, task: &Task, epoch: Epoch) -> Option<u32> {
        let attempt = match self.last_runs.get(task) {
            Some((last, attempt)) if *last == epoch => attempt + 1,
            _ => 0,
        };
        (attempt < ActorEpoch::ATTEMPTS).then_some(attempt)
    }

    /// True: it does not run here, so the master can be told at once.
    pub fn release(&mut self, task: &Task, epoch: Epoch, directory: &Directory, effects: &mut Vec<Effect>) -> bool {
        let newest = directory_lookup::assignment(directory, task).map_or(0, |assignment| assignment.epoch);
        if let Some(held) = self.tasks.get_mut(task).filter(|held| held.epoch == epoch) {
            if held.phase == TaskPhase::Running {
                held.phase = TaskPhase::Releasing;
                effects.push(Effect::Release(held.run(task), ReleaseReason::HandOver));
            }
            return held.phase != TaskPhase::Releasing;
        }
        // The directory with this assignment has not arrived yet. When it does, the task is not started.
        if epoch > newest && self.released_ahead.len() < RELEASED_AHEAD_MAX {
            self.released_ahead.insert(task.clone(), epoch);
        }
        true
    }

    /// True: this completes a handover.
    pub fn ended(&mut self, now_ms: i64, run: &TaskRun) -> bool {
        self.ending.remove(run);
        let is_it = |held: &&mut HeldTask| {
            (held.epoch, held.attempt, held.phase) == (run.epoch, run.attempt, TaskPhase::Releasing)
        };
        let Some(held) = self.tasks.get_mut(&run.task).filter(is_it) else { return false };
        held.phase = TaskPhase::Released { at_ms: now_ms };
        true
    }

    /// Gives up the tasks that were released at least `after_ms` ago.
    pub fn take_released(&mut self, now_ms: i64, after_ms: i64) -> Vec<(Task, Epoch)> {
        // `abs`: the clock may have been set back.
        let is_long_ago = |at_ms: i64| (now_ms - at_ms).abs() >= after_ms;
        let is_due = |held: &HeldTask| matches!(held.phase, TaskPhase::Released { at_ms } if is_long_ago(at_ms));
        let due: Vec<(Task, Epoch)> =
            self.tasks.iter().filter(|(_, held)| is_due(held)).map(|(task, held)| (task.clone(), held.epoch)).collect();
        self.tasks.retain(|_, held| !is_due(held));
        due
    }
}
