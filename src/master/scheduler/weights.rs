//! Measures how much work each task is, from its owner's reports.
//!
//! Three things keep fluctuating loads from moving tasks: rates are smoothed, half of a task's weight is that of the
//! average task, and new weights are used only if their plan is worth its moves.
//!
//! Invariant: without reports, or with little load, all tasks weigh the same. Bounded by the catalog's tasks.

use std::collections::BTreeMap;

use holdfast_model::id::Epoch;
use holdfast_model::report::NodeReport;
use holdfast_model::task::{NodeName, Task};

use crate::catalog::ClusterCatalog;

/// The shortest time that a rate is measured over.
const INTERVAL_MS: i64 = 2_000;
/// Share of the newest rate in the smoothed one.
const SMOOTHING: f64 = 0.3;
/// Below so many rows per second for all tasks of a role together, balance does not matter.
const IDLE_RATE: f64 = 1_000.0;
/// The average task's weight. Weights are whole numbers, so it must be large enough to tell tasks apart.
const AVERAGE_WEIGHT: f64 = 1_000.0;

#[derive(Debug, Clone, Copy)]
struct Rate {
    epoch: Epoch,
    rows: u64,
    at_ms: i64,
    /// Rows per second; `None` before the second report.
    per_second: Option<f64>,
}

#[derive(Debug, Default)]
pub struct Weights {
    rates: BTreeMap<Task, Rate>,
    /// The weights in use.
    used: BTreeMap<Task, u64>,
}

impl Weights {
    pub fn of(&self, task: &Task) -> u64 {
        self.used.get(task).copied().unwrap_or(AVERAGE_WEIGHT as u64)
    }

    /// Takes the rates of the tasks that the reporting node owns.
    pub fn report(&mut self, catalog: &ClusterCatalog, node: &NodeName, report: &NodeReport) {
        for reported in &report.tasks {
            let is_own = |now: &&holdfast_model::task::Assignment| {
                now.owner.as_ref() == Some(node) && now.epoch == reported.epoch
            };
            if catalog.task(&reported.task).filter(is_own).is_none() {
                continue;
            }
            let fresh = Rate { epoch: reported.epoch, rows: reported.rows, at_ms: report.at_ms, per_second: None };
            let rate = self.rates.entry(reported.task.clone()).or_insert(fresh);
            let (passed_ms, is_new) =
                (report.at_ms - rate.at_ms, rate.epoch != reported.epoch || reported.rows < rate.rows);
            if is_new {
                *rate = Rate { per_second: rate.per_second, ..fresh };
            } else if passed_ms >= INTERVAL_MS {
                let now = (reported.rows - rate.rows) as f64 * 1_000.0 / passed_ms as f64;
                let smooth = rate.per_second.map_or(now, |before| before + SMOOTHING * (now - before));
                *rate = Rate { per_second: Some(smooth), ..fresh };
            }
        }
    }

    pub fn forget(&mut self, task: &Task) {
        self.rates.remove(task);
        self.used.remove(task);
    }

    /// The weights by the latest rates.
    pub fn measured(&self) -> BTreeMap<Task, u64> {
        let mut sums: BTreeMap<_, (f64, f64)> = BTreeMap::new();
        let known = || self.rates.iter().filter_map(|(task, rate)| Some((task, rate.per_second?)));
        for (task, rate) in known() {
            let (sum, count) = sums.entry(task.role()).or_default();
            (*sum, *count) = (*sum + rate, *count + 1.0);
        }
        let weight = |(task, rate): (&Task, f64)| {
            let (sum, count) = sums[&task.role()];
            let part = if sum < IDLE_RATE { 1.0 } else { 0.5 + 0.5 * rate * count / sum };
            (task.clone(), (part * AVERAGE_WEIGHT).round().max(1.0) as u64)
        };
        known().map(weight).collect()
    }

    pub fn set(&mut self, weights: BTreeMap<Task, u64>) {
        self.used = weights;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::command::{CatalogChange, Command, Move};
    use holdfast_model::id::PartitionId;
    use holdfast_model::report::{TaskReport, TaskState};
    use holdfast_model::task::{NodeProfile, Role};

    fn catalog() -> ClusterCatalog {
        let (mut catalog, name) = (ClusterCatalog::default(), NodeName::new("a"));
        let roles = [Role::Slave].into();
        let node =
            NodeProfile { name: name.clone(), boot: 1, roles, listen: None, http: None, host: None, weight: 100 };
        let step = |partition| {
            let task = Task::Compute(PartitionId(partition));
            Move { task, expect: 0, owner: Some(name.clone()), standby: None }
        };
        let moves = (0..2).map(step).collect();
        catalog.apply(Command { at_ms: 0, change: CatalogChange::JoinNode { node, moves } });
        catalog
    }

    fn report(at_ms: i64, rows: [u64; 2]) -> NodeReport {
        let task = |partition: u16, rows| TaskReport {
            task: Task::Compute(PartitionId(partition)),
            epoch: u64::from(partition) + 1,
            state: TaskState::Running,
            since_ms: 0,
            detail: String::new(),
            lag: None,
            as_of_ms: None,
            gaps: 0,
            inexact: None,
            is_withheld: false,
            failing_tier: None,
            kept_in: None,
            rows,
            building: Default::default(),
            new_metric_blocks: 0,
        };
        NodeReport { at_ms, tasks: vec![task(0, rows[0]), task(1, rows[1])], ..NodeReport::default() }
    }

    #[test]
    fn a_task_weighs_half_of_the_average_and_half_of_what_it_does() {
        let (catalog, mut weights, node) = (catalog(), Weights::default(), NodeName::new("a"));
        let (first, second) = (Task::Compute(PartitionId(0)), Task::Compute(PartitionId(1)));
        weights.report(&catalog, &node, &report(0, [0, 0]));
        assert!(weights.measured().is_empty(), "one report says no rate");
        weights.report(&catalog, &node, &report(2_000, [60_000, 20_000]));
        assert_eq!(weights.measured(), BTreeMap::from([(first.clone(), 1_250), (second, 750)]));
        assert_eq!(weights.of(&first), 1_000, "until they are taken");
        weights.report(&catalog, &NodeName::new("b"), &report(9_000, [0, 0]));
        assert_eq!(weights.measured()[&first], 1_250, "not its owner");
    }

    #[test]
    fn little_work_is_no_work() {
        let (catalog, mut weights, node) = (catalog(), Weights::default(), NodeName::new("a"));
        weights.report(&catalog, &node, &report(0, [0, 0]));
        weights.report(&catalog, &node, &report(2_000, [400, 0]));
        assert!(weights.measured().values().all(|weight| *weight == 1_000));
    }
}
