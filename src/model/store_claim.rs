//! Decides whether a node's folder is the cluster's store. Pure.
//!
//! Invariant: a cluster has one store. No other folder takes the place of one that alone had acknowledged rows (design I14).

use serde::{Deserialize, Serialize};

use crate::task::NodeName;

/// A node's request to be the store. The masters remember the last one that they have granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreClaim {
    pub node: NodeName,
    /// Random, and kept in the folder, or beside a log in a bucket.
    pub id: u64,
    pub origin: StoreOrigin,
    /// With mq elsewhere, a new store is filled again, or answers say what it lacks.
    pub is_replaceable: bool,
}

/// What is known of a store's folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreOrigin {
    /// It has never served a cluster.
    New,
    /// It has, but without this id: under an earlier release, or before its id was lost.
    Unidentified,
    Accepted,
    /// Some cluster uses it. It is accepted only if these masters have done so before.
    InUse,
}

impl StoreClaim {
    /// `granted`: the last claim. Without one, `listed` is a node with the role store, which an earlier release has accepted.
    pub fn is_valid(&self, granted: Option<&Self>, listed: Option<&NodeName>) -> bool {
        match (granted, listed) {
            (Some(granted), _) if granted.id == self.id => true,
            _ if self.origin == StoreOrigin::InUse => false,
            (Some(granted), _) => {
                granted.node == self.node && (self.is_replaceable || self.origin == StoreOrigin::Unidentified)
            }
            (None, Some(listed)) => self.origin != StoreOrigin::New || self.is_replaceable && *listed == self.node,
            (None, None) => true,
        }
    }

    /// Why it is not valid, and the ways out.
    pub fn refusal(&self, store: &NodeName) -> String {
        let if_lost = match self.is_replaceable {
true => format!("run `holdfast node-forget {store}` first"),
false => "its latest rows are, too: stop all nodes, restore a backup or cold storage (`holdfast restore`), and give \
                      the masters new data folders".to_owned(),
};
        format!(
            "the cluster's store is another data folder, last used by node '{store}'. Start this node with that folder, or \
             without the role store. If that folder is lost, {if_lost}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::StoreOrigin::{Accepted, New, Unidentified};
    use super::*;

    fn claim(node: &str, id: u64, origin: StoreOrigin, is_replaceable: bool) -> StoreClaim {
        StoreClaim { node: NodeName::new(node), id, origin, is_replaceable }
    }

    #[test]
    fn i14_only_the_same_folder_follows_a_store_that_has_mq() {
        let follows = |next: StoreClaim| next.is_valid(Some(&claim("a", 1, New, false)), None);
        assert!(follows(claim("renamed", 1, Accepted, false)) && follows(claim("a", 2, Unidentified, false)));
        assert!(!follows(claim("a", 2, New, false)) && !follows(claim("a", 2, Accepted, false)));
        assert!(!follows(claim("b", 2, Unidentified, false)));
    }

    #[test]
    fn i14_a_log_that_is_in_use_is_only_for_the_masters_that_have_it() {
        let (found, granted) = (claim("", 1, StoreOrigin::InUse, false), |id| claim("", id, Accepted, false));
        assert!(found.is_valid(Some(&granted(1)), None));
        assert!(!found.is_valid(Some(&granted(2)), None) && !found.is_valid(None, None));
    }

    #[test]
    fn i14_a_store_without_mq_is_replaced_only_under_its_name() {
        let follows = |node| claim(node, 2, New, true).is_valid(Some(&claim("a", 1, New, true)), None);
        assert!(follows("a") && !follows("b"));
    }

    #[test]
    fn i14_a_new_folder_does_not_follow_the_store_of_an_earlier_release() {
        let follows = |origin| claim("a", 1, origin, false).is_valid(None, Some(&NodeName::new("a")));
        assert!(follows(Unidentified) && !follows(New));
    }
}
