//! What the status says of rows that tables leave out for lack of an owner. Pure.
//!
//! Invariant: only a source's present owner counts for it. Such rows are a note, never a complaint: answers are exact without them.

use std::collections::{BTreeMap, HashMap};

use holdfast_model::report::NodeReport;
use holdfast_model::task::{NodeName, Task};
use holdfast_net::control::ClusterState;

use super::view::{Complaint, Level};

/// By table, over all its sources.
pub fn counts(state: &ClusterState, reports: &HashMap<&NodeName, &NodeReport>) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for (task, assignment) in &state.tasks {
        let Task::Capture(source) = task else { continue };
        let report = assignment.owner.as_ref().and_then(|owner| reports.get(owner));
        for (table, rows) in report.and_then(|report| report.rows_without_owner.get(&**source)).into_iter().flatten() {
            *counts.entry(table.clone()).or_default() += *rows;
        }
    }
    counts
}

pub fn notes(counts: &BTreeMap<String, u64>) -> Vec<Complaint> {
    let note = |(table, rows): (&String, &u64)| Complaint {
        level: Level::Good,
        what: format!("{table} leaves out rows without an owner: {rows}"),
        since: None,
        advice: "they count once their parent is there, and has the owner and key that they inherit".into(),
        follows_from: None,
    };
    counts.iter().filter(|(_, rows)| **rows > 0).map(note).collect()
}
