//! Notices a snapshot that follows other messages of its topic. It omits the rows that were deleted or moved in between. Pure.
//!
//! Invariant: it keeps only minima and maxima, so the order in which lanes are read does not matter.

use serde::{Deserialize, Serialize};

use super::decode::SnapshotStep;

/// Where a message stands among all of its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessagePlace {
    /// Unix microseconds.
    pub made_us: i64,
    pub partition: i32,
    pub offset: u64,
}

impl MessagePlace {
    /// False if that is not known.
    pub fn is_before(self, other: Self) -> bool {
        self.made_us < other.made_us || self.partition == other.partition && self < other
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SnapshotMarks {
    earliest: Option<MessagePlace>,
    /// The earliest change, or end of a snapshot.
    earliest_end: Option<MessagePlace>,
    /// The latest of each part.
    first: Option<MessagePlace>,
    middle: Option<MessagePlace>,
    last: Option<MessagePlace>,
    last_but_one: Option<MessagePlace>,
    /// An operator has said that snapshots up to here only add rows.
    passed: Option<MessagePlace>,
}

pub fn is_before(one: Option<MessagePlace>, other: Option<MessagePlace>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.is_before(other))
}

impl SnapshotMarks {
    /// `part`: `None` for a change.
    pub fn add(&mut self, place: MessagePlace, part: Option<SnapshotStep>) {
        let (lower, place) = (|known: Option<MessagePlace>| Some(known.map_or(place, |it| it.min(place))), Some(place));
        self.earliest = lower(self.earliest);
        match part {
            Some(SnapshotStep::First) => self.first = self.first.max(place),
            Some(SnapshotStep::Middle) => self.middle = self.middle.max(place),
            Some(SnapshotStep::Last) | None => self.earliest_end = lower(self.earliest_end),
        }
        if part == Some(SnapshotStep::Last) && place != self.last {
            (self.last_but_one, self.last) = (self.last_but_one.max(self.last.min(place)), self.last.max(place));
        }
    }

    pub fn earliest(&self) -> Option<MessagePlace> {
        self.earliest
    }

    pub fn is_passed(&self, place: MessagePlace) -> bool {
        Some(place) <= self.passed
    }

    pub fn newest(&self) -> Option<MessagePlace> {
        self.first.max(self.middle).max(self.last)
    }

    pub fn is_repeated(&self) -> bool {
        self.newest() > self.passed
            && (is_before(self.earliest, self.first) || is_before(self.earliest_end, self.newest()))
    }

    /// The first snapshot never ended, and was begun again. Any later one may be of only some rows.
    pub fn is_restarted(&self) -> bool {
        self.is_repeated() && !is_before(self.earliest_end, self.newest())
    }

    /// The first message of the newest snapshot, if that is known. Of several lanes, one may not be read that far.
    pub fn start(&self, is_one_lane: bool) -> Option<MessagePlace> {
        let ended = if is_before(self.last, self.newest()) { self.last } else { self.last_but_one };
        let only_row = self.last.filter(|_| is_one_lane && self.is_repeated() && self.middle <= self.last_but_one);
        self.first.filter(|_| self.first > ended).or(only_row).filter(|start| !self.is_passed(*start))
    }

    pub fn pass(&mut self) {
        if self.is_repeated() {
            self.passed = self.newest();
        }
    }

    pub fn restart(&mut self) {
        *self = Self { passed: self.passed, ..Self::default() };
    }
}
