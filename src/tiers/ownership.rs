//! Whose a service is: compares the cluster's id with the stamp that was last read in the service. Pure.
//!
//! Invariant: a process that knows its cluster uses a service only after it has read the stamp, and not while that is another cluster's.
//! A service without a stamp is anybody's: it is new, was emptied, or was filled by an earlier release (design I14).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use holdfast_model::cluster_id::ClusterId;
use holdfast_runtime::locks::lock;

#[derive(Debug)]
pub struct Ownership {
    tier: &'static str,
    /// Names the part of a server that one cluster has, with its address.
    service: String,
    way_out: &'static str,
    state: Mutex<State>,
    /// Spares each call the lock.
    is_usable: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    cluster: Option<ClusterId>,
    is_read: bool,
    stamp: Option<ClusterId>,
}

impl State {
    fn is_foreign(self) -> bool {
        self.cluster.is_some() && self.stamp.is_some() && self.stamp != self.cluster
    }

    fn is_usable(self) -> bool {
        self.cluster.is_none() || self.is_read && !self.is_foreign()
    }
}

impl Ownership {
    pub fn new(tier: &'static str, service: String, way_out: &'static str) -> Arc<Self> {
        Arc::new(Self { tier, service, way_out, state: Mutex::default(), is_usable: AtomicBool::new(true) })
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        self.is_usable.store(state.is_usable(), Ordering::Release);
    }

    /// `None`: the masters have not said yet, or this process is no node.
    pub fn cluster(&self) -> Option<ClusterId> {
        lock(&self.state).cluster
    }

    pub fn set_cluster(&self, cluster: ClusterId) {
        self.update(|state| state.cluster = Some(cluster));
    }

    pub fn is_read(&self) -> bool {
        lock(&self.state).is_read
    }

    /// As it was last read.
    pub fn stamp(&self) -> Option<ClusterId> {
        lock(&self.state).stamp
    }

    pub fn note_stamp(&self, stamp: Option<ClusterId>) {
        self.update(|state| *state = State { is_read: true, stamp, ..*state });
    }

    pub fn is_foreign(&self) -> bool {
        lock(&self.state).is_foreign()
    }

    /// Has it no stamp, or this cluster's? A process that does not know its cluster cannot tell of a stamp.
    pub fn may_change(&self) -> bool {
        let State { cluster, stamp, .. } = *lock(&self.state);
        stamp.is_none() || stamp == cluster
    }

    /// What is wrong if the stamp is another cluster's.
    pub fn complaint(&self) -> String {
        format!("{} belongs to another cluster, so [tiers.{}] cannot use it", self.service, self.tier)
    }

    pub fn way_out(&self) -> &'static str {
        self.way_out
    }

    pub fn complaint_with_way_out(&self) -> String {
        format!("{}: {}", self.complaint(), self.way_out)
    }

    /// Why the service must not be used now.
    pub fn refusal(&self) -> Option<String> {
        if self.is_usable.load(Ordering::Acquire) {
            return None;
        }
        Some(match self.is_foreign() {
            true => self.complaint_with_way_out(),
            false => format!("{} has not said yet which cluster it belongs to", self.service),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i14_a_service_is_used_once_its_stamp_is_read_and_is_not_another_clusters() {
        let ownership = Ownership::new("kv", "the prefix 'shop'".into(), "name another");
        assert_eq!(ownership.refusal(), None, "a cluster without an id compares nothing");
        ownership.set_cluster(ClusterId(1));
        assert!(ownership.refusal().is_some() && !ownership.is_foreign());
        for (stamp, is_usable) in [(None, true), (Some(2), false), (Some(1), true)] {
            ownership.note_stamp(stamp.map(ClusterId));
            assert_eq!(ownership.refusal().is_none(), is_usable, "{stamp:?}");
        }
    }
}
