//! The parts of an answer that could not be read. What fails in many partitions for one reason is one part. Pure.
//!
//! Invariant: no partition is left out silently: a part counts all of them, though it may not name each.

use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::PartitionId;

use super::failure_reason::FailureReason;
use super::quality::{DayRange, UnavailablePart};

/// The most parts that an answer lists. The others are counted.
const MAX_LISTED: usize = 256;
/// The most ranges of partitions that one part names.
const MAX_RANGES: usize = 8;

#[derive(Debug, Default)]
pub struct UnavailableParts {
    groups: Vec<Group>,
    more: u64,
}

#[derive(Debug)]
struct Group {
    code: DoubtCode,
    /// Without its partition.
    what: String,
    /// Empty if `what` is no part of a partition.
    partitions: Vec<PartitionId>,
    reason: FailureReason,
    /// As `what` names them.
    days: DayRange,
}

impl UnavailableParts {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// `what` may end with its partition.
    pub fn add(&mut self, code: DoubtCode, partition: PartitionId, what: &str, reason: &FailureReason, days: DayRange) {
        let (what, in_partition) = match what.strip_suffix(&format!("partition {partition}")) {
            Some(what) => (what, Some(partition)),
            None => (what, None),
        };
        let is_same = |group: &&mut Group| {
            group.code == code
                && group.what == what
                && group.partitions.is_empty() == in_partition.is_none()
                && is_alike(group.reason.for_operators(), reason.for_operators())
        };
        let is_full = self.groups.len() == MAX_LISTED;
        match self.groups.iter_mut().find(is_same) {
            Some(group) => group.partitions.extend(in_partition),
            None if is_full => self.more += 1,
            None => {
                let (what, partitions) = (what.to_owned(), in_partition.into_iter().collect());
                self.groups.push(Group { code, what, partitions, reason: reason.clone(), days });
            }
        }
    }

    /// The parts, and how many are not listed.
    pub fn finish(self) -> (Vec<UnavailablePart>, u64) {
        (self.groups.into_iter().map(Group::finish).collect(), self.more)
    }
}

/// Reasons that differ only in numbers, as of addresses, tasks and times, are one reason.
fn is_alike(one: &str, other: &str) -> bool {
    let words = |text: &str| text.chars().filter(|character| !character.is_ascii_digit()).collect::<String>();
    one == other || words(one) == words(other)
}

impl Group {
    fn finish(mut self) -> UnavailablePart {
        let what = match self.partitions.as_slice() {
            [] => self.what,
            [one] => format!("{}partition {one}", self.what),
            _ => {
                self.partitions.sort_unstable();
                self.partitions.dedup();
                format!("{}{} partitions ({})", self.what, self.partitions.len(), ranges(&self.partitions))
            }
        };
        UnavailablePart::new(self.code, what, self.reason, self.days)
    }
}

/// `0 to 5, 7`.
fn ranges(sorted: &[PartitionId]) -> String {
    let mut ranges = sorted.chunk_by(|one, next| one.0 + 1 == next.0).map(|range| match range {
        [one] => one.to_string(),
        [first, .., last] => format!("{first} to {last}"),
        [] => unreachable!("a chunk has an element"),
    });
    let mut text = ranges.by_ref().take(MAX_RANGES).collect::<Vec<_>>().join(", ");
    if ranges.next().is_some() {
        text.push_str(", …");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(all: &[(u16, &str, &str)]) -> Vec<(String, String)> {
        let mut parts = UnavailableParts::default();
        for (partition, what, reason) in all {
            parts.add(
                DoubtCode::Unreadable,
                PartitionId(*partition),
                what,
                &FailureReason::own(*reason),
                crate::quality::ALL_DAYS,
            );
        }
        parts.finish().0.into_iter().map(|part| (part.what, part.reason.to_string())).collect()
    }

    #[test]
    fn what_fails_for_one_reason_in_many_partitions_is_one_part() {
        let reason = |partition: u16| format!("compute/{partition}: its node cannot be reached");
        let what = |partition: u16| format!("gmv_day, partition {partition}");
        let all: Vec<_> = [0, 1, 2, 7].map(|partition| (partition, what(partition), reason(partition))).into();
        let all: Vec<_> = all.iter().map(|(partition, what, reason)| (*partition, &**what, &**reason)).collect();
        assert_eq!(parts(&all), [("gmv_day, 4 partitions (0 to 2, 7)".into(), reason(0))]);
        assert_eq!(parts(&all[3..]), [("gmv_day, partition 7".into(), reason(7))]);
    }

    #[test]
    fn other_parts_and_other_reasons_stay_apart() {
        let all = [
            (1, "gmv_day, partition 1", "evicted"),
            (2, "gmv_day, partition 2", "hot is away"),
            (2, "gmv_hour, partition 2", "hot is away"),
            (3, "gmv_hour", "hot is away"),
            (4, "gmv_hour", "hot is away"),
        ];
        assert_eq!(parts(&all).len(), 4);
    }

    #[test]
    fn i6_a_part_names_only_so_many_ranges() {
        let what: Vec<String> = (0..100).map(|partition| format!("partition {}", partition * 2)).collect();
        let all: Vec<_> = what.iter().enumerate().map(|(index, what)| (index as u16 * 2, &**what, "away")).collect();
        assert_eq!(parts(&all)[0].0, "100 partitions (0, 2, 4, 6, 8, 10, 12, 14, …)");
    }
}
