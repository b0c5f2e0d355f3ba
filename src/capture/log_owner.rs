//! Who reads a database's log, and whose connection it may end. Pure.
//!
//! Invariant: a reader replaces only an earlier owner in its own cluster.

use std::fmt;

use holdfast_model::cluster_id::ClusterId;
use holdfast_model::cluster_record::era;
use holdfast_model::id::Epoch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOwner {
    /// Of the source's assignment.
    pub epoch: Epoch,
    /// `None`: before cluster version 6.
    pub cluster: Option<ClusterId>,
}

impl LogOwner {
    /// The inverse of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix("epoch ")?;
        Some(match text.split_once(" of ") {
            Some((epoch, cluster)) => Self { epoch: epoch.parse().ok()?, cluster: Some(ClusterId::parse(cluster)?) },
            None => Self { epoch: text.parse().ok()?, cluster: None },
        })
    }

    /// Without an id, a restored cluster is known by its later era.
    pub fn replaces(&self, other: &Self) -> bool {
        let is_of_our_cluster = match other.cluster {
            Some(_) => other.cluster == self.cluster,
            None => era(other.epoch) == era(self.epoch),
        };
        is_of_our_cluster && other.epoch < self.epoch
    }
}

impl fmt::Display for LogOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}", self.epoch)?;
        self.cluster.iter().try_for_each(|cluster| write!(f, " of {cluster}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_owner_of_the_same_cluster_is_replaced() {
        let replaces = |epoch, cluster: Option<u64>, other| {
            let reader = LogOwner { epoch, cluster: cluster.map(ClusterId) };
            assert_eq!(LogOwner::parse(&reader.to_string()), Some(reader));
            LogOwner::parse(other).is_some_and(|other| reader.replaces(&other))
        };
        assert!(replaces(8, Some(1), "epoch 7 of 1") && replaces(10_000_001, Some(1), "epoch 7 of 1"));
        assert!(replaces(8, Some(1), "epoch 7") && replaces(8, None, "epoch 7"));
        assert!(!replaces(7, Some(1), "epoch 7 of 1") && !replaces(8, Some(2), "epoch 7 of 1"));
        assert!(!replaces(8, None, "epoch 7 of 1") && !replaces(10_000_001, Some(2), "epoch 7"));
        assert!(!replaces(8, None, "debezium"));
    }
}
