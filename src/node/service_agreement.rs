//! Decides whether a node uses the same services as the nodes that ran before it. Pure.
//!
//! Invariant: only ids that were read at about the same time are compared, since a service that was emptied has a new one. A service
//! that does not answer keeps no node from joining (design I7, I14).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_model::mode::Tier;
use serde::{Deserialize, Serialize};

/// During a failover, two nodes may see different servers for a while.
const PATIENCE: Duration = Duration::from_secs(15);
/// Of a service that the masters have not written to. Two such services may or may not be the same.
pub const NO_ID: &str = "0";

/// Of the services that have answered a node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ServiceIds(pub BTreeMap<Tier, String>);

/// What a node knows of its services.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SeenServices {
    pub ids: ServiceIds,
    /// Kafkas that were set up from one template have one cluster id, but their topics differ. 0: there is none. `None`: it is not known.
    pub topic_id: Option<u64>,
}

/// From the strongest finding to the weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    Different,
    Same,
    Unsure,
}

impl SeenServices {
    /// `None`: the service has not told both nodes enough.
    fn likeness(&self, other: &Self, tier: Tier) -> Option<Likeness> {
        let id = self.ids.0.get(&tier)?;
        Some(match (self.topic_id, other.topic_id) {
            _ if id != other.ids.0.get(&tier)? => Likeness::Different,
            _ if id == NO_ID => Likeness::Unsure,
            _ if tier != Tier::Mq => Likeness::Same,
            (Some(own), Some(theirs)) if own == theirs || own == 0 || theirs == 0 => Likeness::Same,
            (Some(_), Some(_)) => Likeness::Different,
            _ => return None,
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Agreement {
    /// Every service is confirmed.
    Complete,
    /// No difference is known.
    Partial,
    /// The node must not join, for this reason.
    Differs(String),
    /// The process has to end, for this reason.
    Refused(String),
}

pub struct ServiceAgreement {
    unconfirmed: BTreeSet<Tier>,
    /// For each tier that differs: this node's uptime when it first did, and the other node's address.
    differences: BTreeMap<Tier, (Duration, String)>,
}

impl ServiceAgreement {
    pub fn new(tiers: BTreeSet<Tier>) -> Self {
        Self { unconfirmed: tiers, differences: BTreeMap::new() }
    }

    /// `older`: by the address of each older node that has answered.
    pub fn compare(
        &mut self,
        uptime: Duration,
        own: &SeenServices,
        older: &BTreeMap<String, SeenServices>,
    ) -> Agreement {
        let mut before = std::mem::take(&mut self.differences);
        for tier in self.unconfirmed.clone() {
            match older.iter().filter_map(|(address, seen)| Some((own.likeness(seen, tier)?, address))).min() {
                Some((Likeness::Different, address)) => {
                    let since = before.get(&tier).map_or(uptime, |(since, _)| *since);
                    self.differences.insert(tier, (since, address.clone()));
                }
                Some((Likeness::Unsure, _)) => {}
                Some((Likeness::Same, _)) => self.unconfirmed.retain(|other| *other != tier),
                // One timeout does not end a difference. But the other node may be gone for good.
                None => self
                    .differences
                    .extend(before.remove_entry(&tier).filter(|(_, (since, _))| uptime < *since + PATIENCE)),
            }
        }
        match self.differences.iter().min_by_key(|(_, (since, _))| *since) {
            Some((tier, (since, address))) if uptime >= *since + PATIENCE => Agreement::Refused(reason(*tier, address)),
            Some((tier, (_, address))) => Agreement::Differs(reason(*tier, address)),
            None if self.unconfirmed.is_empty() => Agreement::Complete,
            None => Agreement::Partial,
        }
    }
}

fn reason(tier: Tier, address: &str) -> String {
    format!(
        "[tiers.{}] names other data here than on the node at {address}, so rows would be lost. Give all nodes the same service, \
         and the same topic, prefix or folder in it. To move to another, stop all nodes first",
        tier.name()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text has the ids of mq and kv; `-` is no answer.
    fn compare(agreement: &mut ServiceAgreement, seconds: u64, own: &str, older: &[&str]) -> Agreement {
        let ids = |text: &str| {
            let ids = [Tier::Mq, Tier::Kv].into_iter().zip(text.chars().map(String::from));
            SeenServices { ids: ServiceIds(ids.filter(|(_, id)| id != "-").collect()), topic_id: Some(0) }
        };
        let older = older.iter().map(|text| (format!("{text}:1"), ids(text))).collect();
        agreement.compare(Duration::from_secs(seconds), &ids(own), &older)
    }

    fn begun() -> ServiceAgreement {
        ServiceAgreement::new([Tier::Mq, Tier::Kv].into())
    }

    #[test]
    fn i14_a_node_is_refused_if_any_older_one_keeps_seeing_another_service() {
        let agreement = &mut begun();
        assert_eq!(compare(agreement, 5, "ab", &["ab", "ax"]), Agreement::Differs(reason(Tier::Kv, "ax:1")));
        assert_eq!(compare(agreement, 19, "ab", &["ax"]), Agreement::Differs(reason(Tier::Kv, "ax:1")));
        assert_eq!(compare(agreement, 20, "ab", &["ax"]), Agreement::Refused(reason(Tier::Kv, "ax:1")));
    }

    #[test]
    fn i14_kafkas_with_one_cluster_id_differ_by_their_topics() {
        let seen = |topic_id| SeenServices { ids: ServiceIds([(Tier::Mq, "a".to_owned())].into()), topic_id };
        let compare = |theirs| {
            let older = [("older:1".to_owned(), seen(theirs))].into();
            ServiceAgreement::new([Tier::Mq].into()).compare(Duration::ZERO, &seen(Some(1)), &older)
        };
        assert_eq!(compare(Some(1)), Agreement::Complete);
        assert_eq!(compare(Some(2)), Agreement::Differs(reason(Tier::Mq, "older:1")));
        assert_eq!(compare(None), Agreement::Partial, "an earlier release names no topic");
    }

    #[test]
    fn a_difference_that_ends_with_a_failover_refuses_nobody() {
        let agreement = &mut begun();
        assert!(matches!(compare(agreement, 0, "ab", &["ax"]), Agreement::Differs(_)));
        assert_eq!(compare(agreement, 60, "ax", &["ax"]), Agreement::Complete);
    }

    #[test]
    fn a_difference_outlasts_a_timeout_but_not_the_other_node() {
        let agreement = &mut begun();
        compare(agreement, 0, "ab", &["xb"]);
        assert_eq!(compare(agreement, 1, "-b", &["xb"]), Agreement::Differs(reason(Tier::Mq, "xb:1")));
        assert_eq!(compare(agreement, 15, "ab", &[]), Agreement::Partial);
    }

    #[test]
    fn i7_a_service_that_does_not_answer_is_compared_later() {
        let agreement = &mut begun();
        assert_eq!(compare(agreement, 0, "ab", &[]), Agreement::Partial);
        assert_eq!(compare(agreement, 20, "a-", &["ab"]), Agreement::Partial);
        assert_eq!(compare(agreement, 40, "ab", &["a-"]), Agreement::Partial);
        assert_eq!(compare(agreement, 50, "a0", &["a0"]), Agreement::Partial);
        assert_eq!(compare(agreement, 60, "-b", &["-b"]), Agreement::Complete);
    }
}
