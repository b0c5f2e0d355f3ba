//! The tables whose changes are routed into one topic, such as the partitions of one table. Each has its own snapshots. Pure.
//!
//! Invariant: it keeps only minima and maxima, so the order in which lanes are read does not matter.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::decode::SnapshotStep;
use super::snapshots::{MessagePlace, SnapshotMarks, is_before};

/// With more, no snapshot replaces earlier messages.
const MOST_ORIGINS: usize = 128;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicOrigins {
    /// By a hash of their names.
    tables: BTreeMap<u64, OriginMarks>,
    /// Of any table, outside of a snapshot.
    earliest_change: Option<MessagePlace>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct OriginMarks {
    snapshots: SnapshotMarks,
    latest_row: Option<MessagePlace>,
    truncated: Option<MessagePlace>,
}

impl OriginMarks {
    fn may_have_rows(&self) -> bool {
        self.latest_row.is_some() && !is_before(self.latest_row, self.truncated)
    }
}

impl TopicOrigins {
    fn marks(&mut self, origin: u64) -> Option<&mut OriginMarks> {
        (self.tables.len() <= MOST_ORIGINS).then(|| self.tables.entry(origin).or_default())
    }

    /// `part`: `None` for a change.
    pub fn add(&mut self, origin: u64, place: MessagePlace, part: Option<SnapshotStep>) {
        if part.is_none() {
            self.earliest_change = Some(self.earliest_change.map_or(place, |earliest| earliest.min(place)));
        }
        if let Some(marks) = self.marks(origin) {
            marks.snapshots.add(place, part);
            marks.latest_row = marks.latest_row.max(Some(place));
        }
    }

    pub fn add_truncate(&mut self, origin: u64, place: MessagePlace) {
        if let Some(marks) = self.marks(origin) {
            marks.truncated = marks.truncated.max(Some(place));
        }
    }

    /// Has it seen each message that the topic's own marks have? A checkpoint of 0.3.0 has only those.
    fn is_whole(&self, topic: &SnapshotMarks) -> bool {
        let earliest = self.tables.values().filter_map(|marks| marks.snapshots.earliest()).min();
        self.tables.len() <= MOST_ORIGINS && earliest == topic.earliest()
    }

    /// Is each table's snapshot its first one, and no change before any?
    pub fn have_one_snapshot(&self, topic: &SnapshotMarks) -> bool {
        self.is_whole(topic)
            && !is_before(self.earliest_change, topic.newest())
            && self.tables.values().all(|marks| !marks.snapshots.is_repeated())
    }

    /// The latest message from which on the topic has a snapshot of each table that may have rows.
    pub fn snapshot_start(&self, topic: &SnapshotMarks, is_one_lane: bool) -> Option<MessagePlace> {
        let with_rows = self.tables.values().filter(|marks| marks.may_have_rows());
        let earliest = with_rows.map(|marks| marks.snapshots.start(is_one_lane)).min().flatten();
        earliest.filter(|start| self.is_whole(topic) && !topic.is_passed(*start))
    }
}
