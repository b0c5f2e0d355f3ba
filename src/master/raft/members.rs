//! The members of the masters' group, and how they change: one at a time, a new master first as a learner.
//!
//! Invariant: all masters agree on the members at each entry of the log, since changes are entries. Snapshots hold the
//! members together with the catalog.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_model::codec::{self, CodecError};
use raft::eraftpb::{ConfChange, ConfChangeType};
use serde::{Deserialize, Serialize};

use super::wire::MasterId;

/// Learners and voters together. More would only make elections slower.
pub const MASTERS_MAX: usize = 7;

/// A change that an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// As a learner first; it votes once it has caught up. A member moves to another address in the same way.
    Add { id: MasterId, address: String },
    /// Not for the active master: it has to step aside first.
    Remove { id: MasterId },
}

impl MembershipChange {
    pub fn id(&self) -> MasterId {
        match self {
            Self::Add { id, .. } | Self::Remove { id } => *id,
        }
    }
}

/// One step of a change: the context of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipStep {
    AddLearner { id: MasterId, address: String },
    Promote { id: MasterId },
    Remove { id: MasterId },
}

impl MembershipStep {
    pub fn conf_change(&self) -> ConfChange {
        let (id, kind) = match self {
            Self::AddLearner { id, .. } => (*id, ConfChangeType::AddLearnerNode),
            Self::Promote { id } => (*id, ConfChangeType::AddNode),
            Self::Remove { id } => (*id, ConfChangeType::RemoveNode),
        };
        let mut change = ConfChange { node_id: id, ..ConfChange::default() };
        change.set_change_type(kind);
        change
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("change of the membership", bytes)
    }

    /// Updates the masters' addresses.
    pub fn apply(&self, masters: &mut BTreeMap<MasterId, String>) {
        match self {
            Self::AddLearner { id, address } => {
                masters.insert(*id, address.clone());
            }
            Self::Promote { .. } => {}
            Self::Remove { id } => {
                masters.remove(id);
            }
        }
    }
}

/// The members as of the last entry that a master has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RaftMembers {
    pub voters: Vec<MasterId>,
    pub learners: Vec<MasterId>,
    pub addresses: BTreeMap<MasterId, String>,
}

impl RaftMembers {
    pub fn contains(&self, id: MasterId) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    /// `Ok(None)`: the change has started or is complete already. An error is the reason why it cannot start.
    pub fn first_step(
        &self,
        change: &MembershipChange,
        active: MasterId,
    ) -> Result<Option<MembershipStep>, &'static str> {
        match change {
            MembershipChange::Add { id, .. } if *id == 0 => Err("a master's id cannot be zero"),
            MembershipChange::Add { id, address } if self.addresses.get(id) == Some(address) => Ok(None),
            MembershipChange::Add { id, .. } if *id == active => Err("the active master cannot move"),
            MembershipChange::Add { id, .. }
                if !self.contains(*id) && self.voters.len() + self.learners.len() >= MASTERS_MAX =>
            {
                Err("the group has as many masters as it can have; remove one first")
            }
            MembershipChange::Add { id, address } => {
                Ok(Some(MembershipStep::AddLearner { id: *id, address: address.clone() }))
            }
            MembershipChange::Remove { id } if *id == active => {
                Err("the active master cannot be removed; let it step aside first")
            }
            MembershipChange::Remove { id } if !self.contains(*id) => Ok(None),
            MembershipChange::Remove { id } => Ok(Some(MembershipStep::Remove { id: *id })),
        }
    }

    /// Is `change` complete?
    pub fn fulfils(&self, change: &MembershipChange) -> bool {
        match change {
            MembershipChange::Add { id, address } => {
                self.voters.contains(id) && self.addresses.get(id) == Some(address)
            }
            MembershipChange::Remove { id } => !self.contains(*id),
        }
    }
}

/// The data of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    pub masters: BTreeMap<MasterId, String>,
    /// The encoded catalog.
    #[serde(with = "codec::byte_string")]
    pub state: Bytes,
}

impl GroupState {
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("snapshot of the group", bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_begins_only_where_it_makes_sense() {
        let masters = RaftMembers {
            voters: vec![1, 2, 3],
            learners: vec![4],
            addresses: (1..=4).map(|id| (id, "x:1".into())).collect(),
        };
        let add = |id| MembershipChange::Add { id, address: "x:1".into() };
        let remove = |id| MembershipChange::Remove { id };
        assert!(masters.first_step(&add(0), 1).is_err());
        assert_eq!(masters.first_step(&add(2), 1), Ok(None));
        assert_eq!(masters.first_step(&add(4), 1), Ok(None), "it is learning");
        assert!(matches!(masters.first_step(&add(5), 1), Ok(Some(MembershipStep::AddLearner { id: 5, .. }))));
        let moved = MembershipChange::Add { id: 2, address: "y:1".into() };
        assert!(matches!(masters.first_step(&moved, 1), Ok(Some(MembershipStep::AddLearner { id: 2, .. }))));
        assert!(!masters.fulfils(&moved) && masters.first_step(&moved, 2).is_err());
        assert!(masters.first_step(&remove(1), 1).is_err());
        assert_eq!(masters.first_step(&remove(9), 1), Ok(None));
        assert_eq!(masters.first_step(&remove(2), 1), Ok(Some(MembershipStep::Remove { id: 2 })));
        assert!(masters.fulfils(&add(3)) && !masters.fulfils(&add(4)) && masters.fulfils(&remove(5)));
    }
}
