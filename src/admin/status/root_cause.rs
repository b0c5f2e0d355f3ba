//! Puts complaints into the order in which people need them: the cause, then what follows from it. Pure.
//!
//! Invariant: no complaint is lost, and none follows from one that is not there. The first one is a cause.

use super::view::{Complaint, Level};

/// What a complaint is about. What comes first here can cause what comes later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The node that lends the embedded tiers to all others.
    Store,
    EmbeddedTier,
    Service,
    Node,
    /// Tasks without an owner, or whose owner has not begun.
    Moving,
    /// Tasks that fail for a reason of their own, such as a file.
    Failing,
    /// Results that are late, rows that are refused.
    Symptom,
    /// It has a reason of its own.
    Apart,
}

impl Subject {
    fn causes(self, other: Self) -> bool {
        match self {
            Self::Store => matches!(other, Self::EmbeddedTier | Self::Symptom),
            Self::EmbeddedTier | Self::Service => other == Self::Symptom,
            Self::Node => matches!(other, Self::Moving | Self::Symptom),
            Self::Moving | Self::Failing => other == Self::Symptom,
            Self::Symptom | Self::Apart => false,
        }
    }
}

/// The worst cause first, each before what follows from it.
pub fn in_order(mut found: Vec<(Subject, Complaint)>) -> Vec<Complaint> {
    found.sort_by_key(|(subject, _)| *subject);
    let mut groups: Vec<Vec<(Subject, Complaint)>> = Vec::new();
    for (subject, mut complaint) in found {
        // The first group with a cause: a store is no worse than its tiers.
        let group = groups.iter_mut().find(|group| group.iter().any(|(cause, _)| cause.causes(subject)));
        match group {
            Some(group) => {
                complaint.follows_from = Some(group[0].1.what.clone());
                group.push((subject, complaint));
            }
            None => groups.push(vec![(subject, complaint)]),
        }
    }
    let worst = |group: &Vec<(Subject, Complaint)>| group.iter().map(|(_, complaint)| complaint.level).max();
    for group in &mut groups {
        // What has bad consequences is bad.
        group[0].1.level = worst(group).unwrap_or(Level::Good);
    }
    groups.sort_by_key(|group| std::cmp::Reverse(worst(group)));
    groups.into_iter().flatten().map(|(_, complaint)| complaint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaint(level: Level, what: &str) -> Complaint {
        Complaint { level, what: what.to_owned(), since: None, advice: String::new(), follows_from: None }
    }

    #[test]
    fn the_cause_comes_first_and_what_follows_from_it_next() {
        let found = vec![
            (Subject::Apart, complaint(Level::Warn, "a master is away")),
            (Subject::EmbeddedTier, complaint(Level::Warn, "mq is degraded")),
            (Subject::Symptom, complaint(Level::Bad, "rows are refused")),
            (Subject::Store, complaint(Level::Warn, "the store is lost")),
        ];
        let ordered = in_order(found);
        let said: Vec<_> = ordered.iter().map(|it| (it.what.as_str(), it.follows_from.as_deref())).collect();
        let cause = Some("the store is lost");
        let expected = [
            ("the store is lost", None),
            ("mq is degraded", cause),
            ("rows are refused", cause),
            ("a master is away", None),
        ];
        assert_eq!(said, expected);
        assert_eq!(ordered[0].level, Level::Bad, "what follows from it is bad");
    }

    #[test]
    fn troubles_without_a_common_cause_stand_by_themselves() {
        let found = vec![
            (Subject::Node, complaint(Level::Warn, "a slave is lost")),
            (Subject::Service, complaint(Level::Warn, "hot fails")),
            (Subject::Apart, complaint(Level::Bad, "changes are missing")),
        ];
        let ordered = in_order(found);
        assert_eq!(
            ordered.iter().map(|it| &*it.what).collect::<Vec<_>>(),
            ["changes are missing", "hot fails", "a slave is lost"]
        );
        assert!(ordered.iter().all(|it| it.follows_from.is_none()));
    }
}
