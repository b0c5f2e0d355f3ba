//! What a table is suspected of, from its cause in the log until a verification has cleared it. Checkpoints keep it. Pure.
//!
//! Invariant: only a verification that began after all causes of a gap closes it. Causes share a gap where they can, so gaps are few.

use std::collections::BTreeMap;

use holdfast_model::block::Day;
use holdfast_model::suspicion::{SuspicionCause, SuspicionGap};
use serde::{Deserialize, Serialize};

use crate::compare::skipped_writes::SkippedWrites;
use crate::compare::unsettled_inserts::UnsettledInserts;
use crate::position::LogPlace;

/// No verification clears it, and no reading that an operator has not ordered.
const AMBIGUOUS: SuspicionCause = SuspicionCause::AmbiguousInsert;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableSuspicions {
    last_number: u64,
    open: BTreeMap<SuspicionCause, OpenSuspicion>,
    #[serde(skip_serializing_if = "UnsettledInserts::is_unused")]
    pub inserts: UnsettledInserts,
    /// Until a reading's comparison has judged them.
    #[serde(skip_serializing_if = "SkippedWrites::is_empty")]
    pub skipped: SkippedWrites,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSuspicion {
    pub gap: SuspicionGap,
    /// Its causes lie before this place. `None`: they go on, or another owner has seen them.
    #[serde(skip)]
    pub place: Option<LogPlace>,
    #[serde(skip)]
    stage: SuspicionStage,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum SuspicionStage {
    /// Its cause goes on, so nothing clears it.
    Lasting,
    /// No verification has begun since its last cause.
    Waiting,
    Verifying,
    /// This owner or a former one may close the gap at any time, so a further cause needs another.
    #[default]
    Closable,
}

impl TableSuspicions {
    pub fn is_unused(&self) -> bool {
        self.last_number == 0 && self.inserts.is_unused() && self.skipped.is_empty()
    }

    pub fn open(&self) -> impl Iterator<Item = (SuspicionCause, OpenSuspicion)> + '_ {
        self.open.iter().map(|(cause, open)| (*cause, *open))
    }

    /// A partition that has passed needs one only if another owner has seen it, since only that one knew where it ends.
    pub fn need_verification(&self) -> bool {
        self.open().filter(|(cause, _)| *cause != AMBIGUOUS).any(|(cause, open)| {
            cause != SuspicionCause::PassingPartition || open.place.is_none() && open.stage != SuspicionStage::Lasting
        })
    }

    /// Begins the wait for the partitions to count all up to the place where a passing partition was last suspected.
    pub fn begin_passing(&mut self) -> Option<(SuspicionGap, LogPlace)> {
        let open = self.open.get_mut(&SuspicionCause::PassingPartition)?;
        if open.stage == SuspicionStage::Waiting {
            open.stage = SuspicionStage::Verifying;
        }
        Some((open.gap, open.place?))
    }

    /// Notes a cause before `place`, or one that goes on. It affects the rows `before` a day, or all. Gives the gap to open, unless one
    /// states it already.
    pub fn raise(
        &mut self,
        cause: SuspicionCause,
        before: Option<Day>,
        place: Option<LogPlace>,
        now_ms: i64,
    ) -> Option<SuspicionGap> {
        let earlier = self.open.get(&cause).copied();
        let before = earlier.map_or(before, |it| it.gap.before.zip(before).map(|(one, other)| one.max(other)));
        let shared = earlier.filter(|it| it.stage != SuspicionStage::Closable && it.gap.before == before);
        // By the time, since a former owner may have used numbers that no checkpoint has.
        let number = u64::try_from(now_ms).unwrap_or(0).max(self.last_number + 1);
        let gap = shared.map_or(SuspicionGap { number, before }, |it| it.gap);
        self.last_number = self.last_number.max(gap.number);
        let stage = if place.is_some() { SuspicionStage::Waiting } else { SuspicionStage::Lasting };
        self.open.insert(cause, OpenSuspicion { gap, place, stage });
        shared.is_none().then_some(gap)
    }

    /// A partition has this gap. A former owner may have opened it after its last checkpoint.
    pub fn adopt(&mut self, cause: SuspicionCause, gap: SuspicionGap) {
        self.last_number = self.last_number.max(gap.number);
        if self.open.get(&cause).is_none_or(|open| open.gap.number < gap.number) {
            self.open.insert(cause, OpenSuspicion { gap, place: None, stage: SuspicionStage::Closable });
        }
    }

    /// Only the follower that saw a passing partition would have learnt where it ends. So a verification has to clear it.
    pub fn on_new_follower(&mut self) {
        let passing = self.open.get_mut(&SuspicionCause::PassingPartition);
        if let Some(open) = passing.filter(|open| open.stage == SuspicionStage::Lasting) {
            open.stage = SuspicionStage::Closable;
        }
    }

    /// What outlasts a reading.
    pub fn after_reading(&self) -> Self {
        let open = self.open().filter(|(cause, _)| *cause == AMBIGUOUS).collect();
        Self { last_number: self.last_number, open, ..Self::default() }
    }

    /// What outlasts the start of a comparison beside the log. That one settles the inserts and the skipped writes.
    pub fn before_comparison(&self) -> Self {
        Self { inserts: self.inserts.clone(), skipped: self.skipped.clone(), ..self.after_reading() }
    }

    /// That comparison has ended.
    pub fn settle_by_reading(&mut self) {
        self.inserts.settle_by_reading();
        self.skipped = SkippedWrites::default();
    }

    /// To be called before a reading, which seals the gap.
    pub fn accept_ambiguity(&mut self) {
        self.open.remove(&AMBIGUOUS);
    }

    /// This is from a checkpoint, which lists few inserts and may be older than what the process has `known`.
    pub fn keep_inserts_of(&mut self, known: &Self) {
        self.inserts = known.inserts.clone();
        if let Some(open) = known.open.get(&AMBIGUOUS) {
            self.adopt(AMBIGUOUS, open.gap);
        }
    }

    /// Gives those that it can clear.
    pub fn begin_verification(&mut self) -> Vec<(SuspicionCause, OpenSuspicion)> {
        self.inserts.begin_comparison();
        let waiting = self.open.values_mut().filter(|open| open.stage == SuspicionStage::Waiting);
        waiting.for_each(|open| open.stage = SuspicionStage::Verifying);
        self.open().filter(|(cause, _)| *cause != AMBIGUOUS).collect()
    }

    /// The verification has succeeded. False: there was another cause meanwhile, so the gap stays.
    pub fn begin_closing(&mut self, cause: SuspicionCause, gap: SuspicionGap) -> bool {
        if cause == SuspicionCause::OldInsert && !self.inserts.later.is_empty() {
            return false;
        }
        let open = self.open.get_mut(&cause).filter(|open| {
            open.gap == gap && matches!(open.stage, SuspicionStage::Verifying | SuspicionStage::Closable)
        });
        open.map(|open| open.stage = SuspicionStage::Closable).is_some()
    }

    /// All partitions have closed this gap.
    pub fn closed(&mut self, cause: SuspicionCause, gap: SuspicionGap) {
        self.open.retain(|of, open| *of != cause || open.gap != gap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::old_inserts::OldInserts;

    const SWAP: SuspicionCause = SuspicionCause::Swap;

    fn raise(suspicions: &mut TableSuspicions, now_ms: i64) -> Option<SuspicionGap> {
        suspicions.raise(SWAP, None, Some(LogPlace::new(1, 4)), now_ms)
    }

    #[test]
    fn i1_a_cause_during_a_verification_keeps_the_gap_open_for_the_next_one() {
        let mut suspicions = TableSuspicions::default();
        let gap = raise(&mut suspicions, 10).expect("it is the first");
        suspicions.begin_verification();
        assert_eq!(raise(&mut suspicions, 11), None);
        assert!(!suspicions.begin_closing(SWAP, gap));
        suspicions.begin_verification();
        assert!(suspicions.begin_closing(SWAP, gap));
        suspicions.closed(SWAP, gap);
        assert_eq!(suspicions.open().count(), 0);
    }

    #[test]
    fn i1_a_gap_that_may_be_closed_takes_no_further_cause_though_the_clock_goes_back() {
        let mut suspicions = TableSuspicions::default();
        let first = raise(&mut suspicions, 10).expect("it is the first");
        let stored = serde_json::to_string(&suspicions).expect("plain data");
        let mut next_owner: TableSuspicions = serde_json::from_str(&stored).expect("it was just written");
        assert_eq!(raise(&mut next_owner, 5).map(|gap| gap.number), Some(11));

        suspicions.begin_verification();
        assert!(suspicions.begin_closing(SWAP, first));
        assert_eq!(raise(&mut suspicions, 5).map(|gap| gap.number), Some(11));
        suspicions.closed(SWAP, first);
        assert_eq!(suspicions.open().count(), 1);
    }

    #[test]
    fn i4_a_passing_partition_whose_follower_has_ended_is_cleared_by_a_verification() {
        let (mut suspicions, cause) = (TableSuspicions::default(), SuspicionCause::PassingPartition);
        let gap = suspicions.raise(cause, None, None, 10).expect("it is the first");
        assert!(!suspicions.need_verification() && !suspicions.begin_closing(cause, gap));
        suspicions.on_new_follower();
        assert!(suspicions.need_verification());
        suspicions.begin_verification();
        assert!(suspicions.begin_closing(cause, gap));
    }

    #[test]
    fn i3_an_old_insert_is_left_to_the_first_verification_that_begins_after_it_and_succeeds() {
        let mut suspicions = TableSuspicions::default();
        let compared = |it: &TableSuspicions| [1, 2].map(|time| it.inserts.compared.may_have_unlisted(Some(time)));
        let of_time = |time| OldInserts { unsure_times: vec![time], ..OldInserts::default() };
        suspicions.inserts.add(&of_time(1));
        suspicions.begin_verification();
        suspicions.begin_verification();
        suspicions.inserts.add(&of_time(2));
        assert_eq!(compared(&suspicions), [true, false]);
        suspicions.inserts.settle();
        suspicions.begin_verification();
        assert_eq!(compared(&suspicions), [false, true]);
    }

    #[test]
    fn i1_an_ambiguous_insert_outlasts_verifications_checkpoints_and_readings_until_it_is_accepted() {
        let mut known = TableSuspicions::default();
        let gap = known.raise(AMBIGUOUS, Some(70), None, 10).expect("it is the first");
        let mut suspicions = TableSuspicions::default();
        suspicions.keep_inserts_of(&known);
        assert!(!suspicions.need_verification() && suspicions.begin_verification().is_empty());
        raise(&mut suspicions, 11);
        let mut read = suspicions.after_reading();
        assert_eq!(Vec::from_iter(read.open().map(|(_, open)| open.gap)), [gap]);
        read.accept_ambiguity();
        assert_eq!(read.open().count(), 0);
    }

    #[test]
    fn a_gap_that_no_checkpoint_has_is_closed_by_the_next_verification() {
        let mut suspicions = TableSuspicions::default();
        let gap = SuspicionGap { number: 99, before: None };
        suspicions.adopt(SWAP, gap);
        assert_eq!(suspicions.begin_verification().len(), 1);
        assert!(suspicions.begin_closing(SWAP, gap));
    }
}
