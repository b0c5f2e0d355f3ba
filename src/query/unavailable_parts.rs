//! The parts of an answer that could not be read. What fails in many partitions for one reason is one part. Pure.
//!
//! Invariant: no partition is left out silently: a part counts all of them, though it may not name each.

use holdfast_model::id::PartitionId;

use super::quality::UnavailablePart;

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
    /// Without its partitions.
    part: UnavailablePart,
    /// Empty if it is no part of a partition.
    partitions: Vec<PartitionId>,
}

impl UnavailableParts {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// An empty `what` is all of the partition.
    pub fn add(&mut self, part: UnavailablePart, partition: Option<PartitionId>) {
        let is_same = |group: &&mut Group| {
            group.part.code == part.code
                && group.part.what == part.what
                && group.partitions.is_empty() == partition.is_none()
                && is_alike(group.part.reason.for_operators(), part.reason.for_operators())
        };
        let is_full = self.groups.len() == MAX_LISTED;
        match self.groups.iter_mut().find(is_same) {
            Some(group) => group.partitions.extend(partition),
            None if is_full => self.more += 1,
            None => self.groups.push(Group { part, partitions: partition.into_iter().collect() }),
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
        self.partitions.sort_unstable();
        self.partitions.dedup();
        let partitions = match self.partitions.as_slice() {
            [] => return self.part,
            [one] => format!("partition {one}"),
            all => format!("{} partitions ({})", all.len(), ranges(all)),
        };
        let separator = if self.part.what.is_empty() { "" } else { ", " };
        UnavailablePart { what: format!("{}{separator}{partitions}", self.part.what), ..self.part }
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
    use holdfast_model::doubt::DoubtCode;

    use super::*;
    use crate::failure_reason::FailureReason;
    use crate::named_data::NamedData;

    fn parts(all: &[(Option<u16>, &str, &str)]) -> Vec<(String, String)> {
        let mut parts = UnavailableParts::default();
        for (partition, what, reason) in all {
            let part =
                UnavailablePart::new(DoubtCode::Unreadable, *what, FailureReason::own(*reason), NamedData::Nothing);
            parts.add(part, partition.map(PartitionId));
        }
        parts.finish().0.into_iter().map(|part| (part.what, part.reason.to_string())).collect()
    }

    #[test]
    fn what_fails_for_one_reason_in_many_partitions_is_one_part() {
        let reason = |partition: u16| format!("compute/{partition}: its node cannot be reached");
        let all = [0, 1, 2, 7].map(|partition| (partition, reason(partition)));
        let all: Vec<_> = all.iter().map(|(partition, reason)| (Some(*partition), "gmv_day", &**reason)).collect();
        assert_eq!(parts(&all), [("gmv_day, 4 partitions (0 to 2, 7)".into(), reason(0))]);
        assert_eq!(parts(&all[3..]), [("gmv_day, partition 7".into(), reason(7))]);
    }

    #[test]
    fn other_parts_and_other_reasons_stay_apart() {
        let all = [
            (Some(1), "gmv_day", "evicted"),
            (Some(2), "gmv_day", "hot is away"),
            (Some(2), "gmv_hour", "hot is away"),
            (None, "gmv_hour", "hot is away"),
            (None, "gmv_hour", "hot is away"),
        ];
        assert_eq!(parts(&all).len(), 4);
    }

    #[test]
    fn i6_a_part_names_only_so_many_ranges() {
        let all: Vec<_> = (0..100).map(|index| (Some(index * 2), "", "away")).collect();
        assert_eq!(parts(&all)[0].0, "100 partitions (0, 2, 4, 6, 8, 10, 12, 14, …)");
    }
}
