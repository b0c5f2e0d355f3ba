//! What a master asks for when its group works and does not reach it: it has moved, or lost its disk. Pure.
//!
//! Invariant: it never displaces a master that answers, and never makes the group larger than it was, or than is configured. One that
//! an operator has removed stays out while it has its log.

use holdfast_net::control::{MasterRequest, MasterStatus};

use crate::raft::wire::MasterId;

#[derive(Debug)]
pub struct Rejoin {
    address: String,
    configured: Vec<String>,
    /// The size of the group with this master in it; 0: not known.
    seats: usize,
}

impl Rejoin {
    pub fn new(address: String, configured: Vec<String>) -> Self {
        Self { seats: if configured.contains(&address) { configured.len() } else { 0 }, address, configured }
    }

    /// For a master that has its log.
    pub fn with_log(&self, id: MasterId, group: &[MasterStatus]) -> Option<MasterRequest> {
        let has_moved = group.iter().any(|it| it.id == id && it.address != self.address && !it.reachable);
        has_moved.then(|| MasterRequest::MoveMaster { id, address: self.address.clone() })
    }

    /// For one without. Its former id is removed first, since it has forgotten what that has promised.
    pub fn without_log(&mut self, group: &[MasterStatus]) -> Option<MasterRequest> {
        let remove = |former: &MasterStatus| {
            (!former.reachable).then(|| MasterRequest::RemoveMaster { address: former.address.clone() })
        };
        if let Some(former) = group.iter().find(|it| it.address == self.address) {
            self.seats = group.len();
            return remove(former);
        }
        if group.len() < self.seats {
            return Some(MasterRequest::AddMaster { address: self.address.clone() });
        }
        // Has the configuration this address in place of one of the group?
        let unlisted: Vec<_> = group.iter().filter(|it| !self.configured.contains(&it.address)).collect();
        match unlisted[..] {
            [former] if group.len() == self.seats => remove(former),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter is an address, and a capital one does not answer.
    fn group(letters: &str) -> Vec<MasterStatus> {
        let master = |(id, letter): (u64, char)| {
            let (address, reachable) = (letter.to_lowercase().to_string(), letter.is_lowercase());
            MasterStatus { id, address, node: None, is_active: false, votes: true, reachable }
        };
        (1..).zip(letters.chars()).map(master).collect()
    }

    fn rejoin(address: &str, configured: &str) -> Rejoin {
        Rejoin::new(address.into(), configured.chars().map(String::from).collect())
    }

    #[test]
    fn an_empty_master_replaces_the_one_at_its_address_or_the_one_that_is_no_longer_listed() {
        for (address, configured) in [("c", "abc"), ("c", "ab"), ("d", "abd")] {
            let mut rejoin = rejoin(address, configured);
            assert_eq!(rejoin.without_log(&group("abc")), None, "it answers");
            assert_eq!(rejoin.without_log(&group("abC")), Some(MasterRequest::RemoveMaster { address: "c".into() }));
            assert_eq!(rejoin.without_log(&group("ab")), Some(MasterRequest::AddMaster { address: address.into() }));
        }
    }

    #[test]
    fn a_master_that_is_not_listed_or_was_removed_waits_for_an_operator() {
        for masters in ["ab", "abC"] {
            assert_eq!(rejoin("d", "ab").without_log(&group(masters)), None);
        }
        assert_eq!(rejoin("c", "abc").with_log(3, &group("ab")), None);
        assert_eq!(rejoin("d", "abd").with_log(3, &group("abc")), None, "a copy of a running master's folder");
    }
}
