//! The masters' marks of pushed rows that a state lacks, and the mark that it has for them. Pure.
//!
//! Invariant: a missing mark is awaited until its very batch comes, or an operator confirms. Until then the masters get no later
//! one, so that the next owner misses it, too (design I14).

use holdfast_model::applied::Applied;
use holdfast_model::push_history::PushMark;
use serde::{Deserialize, Serialize};

/// One is a gap already. More arise only where owners end before they have caught up.
const MOST_MARKS: usize = 8;

/// Stored in a section of snapshots as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedMarks {
    missing: Vec<PushMark>,
    /// The operator's last confirmation that this state knows, Unix milliseconds.
    confirmed_ms: i64,
    /// The masters' mark that was compared last.
    #[serde(skip)]
    compared: Option<PushMark>,
    /// The last batch that this owner has counted.
    #[serde(skip)]
    latest: Option<PushMark>,
    #[serde(skip)]
    is_latest_taken: bool,
}

impl AwaitedMarks {
    /// Gives whether the confirmation is new.
    pub fn confirm(&mut self, confirmed_ms: i64) -> bool {
        let is_new = confirmed_ms > self.confirmed_ms;
        if is_new {
            self.confirmed_ms = confirmed_ms;
            self.missing.clear();
            self.is_latest_taken = false;
        }
        is_new
    }

    /// `mark`: what the masters have.
    pub fn compare(&mut self, mark: &PushMark, applied: &Applied, keys_pruned_ms: i64) {
        if self.compared.as_ref() == Some(mark) {
            return;
        }
        self.compared = Some(mark.clone());
        let has_room = self.missing.len() < MOST_MARKS && !self.missing.contains(mark);
        if has_room && mark.is_missing_from(applied, keys_pruned_ms) {
            self.missing.push(mark.clone());
        }
    }

    /// A chunk has this batch. `is_new`: it was not counted before.
    pub fn found(&mut self, found: PushMark, is_new: bool) {
        self.missing.retain(|mark| !mark.is_met_by(&found));
        if is_new {
            self.latest = Some(found);
            self.is_latest_taken = false;
        }
    }

    /// Is a mark missing though the watermark has passed it? Before that, answers are only old.
    pub fn is_overdue(&self, pushed_until_ms: i64) -> bool {
        self.missing.iter().any(|mark| mark.created_ms <= pushed_until_ms)
    }

    /// A mark that the masters do not have yet.
    pub fn take_latest(&mut self) -> Option<PushMark> {
        if self.is_latest_taken || !self.missing.is_empty() {
            return None;
        }
        self.is_latest_taken = true;
        self.latest.clone()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::id::SourceId;
    use holdfast_model::position::{Position, Span};

    use super::*;

    fn mark(created_ms: i64) -> PushMark {
        PushMark { source: SourceId::Request(7), span: Span::new(Position::ZERO, Position(3)), created_ms }
    }

    fn awaiting(mark: &PushMark) -> AwaitedMarks {
        let mut marks = AwaitedMarks::default();
        marks.compare(mark, &Applied::default(), i64::MIN);
        marks
    }

    #[test]
    fn i4_a_mark_that_is_replayed_was_never_a_gap() {
        let mut marks = awaiting(&mark(100));
        assert!(!marks.is_overdue(99));
        marks.found(mark(100), true);
        assert!(!marks.is_overdue(i64::MAX));
    }

    #[test]
    fn i14_the_masters_keep_a_missing_mark_until_an_operator_confirms() {
        let mut marks = awaiting(&mark(100));
        marks.found(mark(200), true);
        assert!(marks.is_overdue(100) && marks.take_latest().is_none());
        assert!(marks.confirm(300) && !marks.confirm(300) && !marks.is_overdue(i64::MAX));
        assert_eq!([marks.take_latest(), marks.take_latest()], [Some(mark(200)), None]);
    }
}
