//! The cluster's load and freshness over the last minutes: one sample a second, from the nodes' reports.
//!
//! Invariant: bounded. Times only grow. A sample uses reports that were fresh at that moment.

use std::collections::VecDeque;

use holdfast_model::task::Task;
use holdfast_net::control::Sample;

use crate::scheduler::events::GroupView;
use crate::scheduler::node_sessions::NodeSessions;

pub const INTERVAL_MS: i64 = 1_000;
const SAMPLES_MAX: usize = 600;

#[derive(Debug, Default)]
pub struct History {
    samples: VecDeque<Sample>,
}

impl History {
    /// Takes a sample if one is due.
    pub fn update(&mut self, now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions) {
        let last_ms = self.samples.back().map_or(i64::MIN, |sample| sample.at_ms);
        if now_ms.saturating_sub(last_ms) < INTERVAL_MS {
            return;
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample(now_ms, group, sessions));
    }

    pub fn after(&self, at_ms: i64) -> Vec<Sample> {
        self.samples.iter().filter(|sample| sample.at_ms > at_ms).copied().collect()
    }
}

fn sample(now_ms: i64, group: &GroupView<'_>, sessions: &NodeSessions) -> Sample {
    let mut sample = Sample { at_ms: now_ms, ..Sample::default() };
    let (mut emissions, mut p50_sum, mut p99) = (0.0, 0.0, 0.0_f64);
    for (node, report, age_ms) in sessions.reports(now_ms, group.catalog) {
        sample.ingested += report.rates.ingested;
        sample.applied += report.rates.applied;
        sample.queries += report.rates.queries;
        if report.freshness.samples > 0 {
            let weight = report.freshness.samples as f64;
            (emissions, p50_sum) = (emissions + weight, p50_sum + weight * report.freshness.p50_ms);
            p99 = p99.max(report.freshness.p99_ms);
        }
        for task in &report.tasks {
            let now = group.catalog.task(&task.task);
            if now.is_none_or(|now| now.owner.as_ref() != Some(node)) {
                continue;
            }
            sample.lag = sample.lag.saturating_add(task.lag.unwrap_or(0));
            if let (Task::Compute(_), Some(as_of_ms)) = (&task.task, task.as_of_ms) {
                // The difference of two times by the node's clock, and the report's age by the master's: so it does not
                // matter if the clocks differ.
                let behind_ms = (report.at_ms.saturating_sub(as_of_ms).max(0) + age_ms) as f64;
                sample.oldest_ms = Some(sample.oldest_ms.map_or(behind_ms, |oldest| oldest.max(behind_ms)));
            }
        }
    }
    if emissions > 0.0 {
        // The mean of the nodes' medians, weighted by emissions, is close enough to the median of all.
        (sample.fresh_p50_ms, sample.fresh_p99_ms) = (Some(p50_sum / emissions), Some(p99));
    }
    sample
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::catalog::ClusterCatalog;
    use crate::raft::members::RaftMembers;

    #[test]
    fn i6_ten_minutes_are_kept_a_sample_a_second() {
        let (catalog, masters, reachable) = (ClusterCatalog::default(), RaftMembers::default(), BTreeSet::new());
        let group = GroupView {
            catalog: &catalog,
            index: 1,
            applied: 1,
            term: 1,
            me: 1,
            masters: &masters,
            reachable: &reachable,
        };
        let (mut history, sessions) = (History::default(), NodeSessions::default());
        for tick in 0..80_000 {
            history.update(tick * 25, &group, &sessions);
        }
        assert_eq!(history.after(i64::MIN).len(), SAMPLES_MAX);
        assert_eq!(history.after(80_000 * 25 - 3_000).len(), 2);
    }
}
