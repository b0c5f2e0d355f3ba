//! The one incident that masters cannot keep: that none of them is active. Each node keeps it for itself. Pure.
//!
//! Invariant: it opens after many checks in a row, so neither an election nor a pause of this process opens it. Only a few nodes
//! report it, and one that has reported its start reports its end.

use holdfast_model::incident::{Incident, IncidentKind, NO_MASTER};
use holdfast_model::task::{NodeName, NodeStanding, Role};
use holdfast_net::control::Directory;

/// Checks without an active master, one a second, until the incident opens.
const CHECKS: u32 = 10;
/// So many other nodes report it if no master is left to do so.
const DEPUTIES: usize = 2;

/// What a node knows of the masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MasterContact {
    Active,
    /// Some are connected, and none is active.
    Standbys,
    None,
}

#[derive(Debug, Default)]
pub struct NoMasterAlarm {
    missed: u32,
    since_ms: i64,
    open: Option<Incident>,
    is_reported: bool,
}

impl NoMasterAlarm {
    pub fn open(&self) -> Option<&Incident> {
        self.open.as_ref()
    }

    /// Gives the incident if the webhook has to be told of it now. `is_reporter`: see [`is_reporter`].
    pub fn check(&mut self, now_ms: i64, me: &NodeName, contact: MasterContact, is_reporter: bool) -> Option<Incident> {
        if contact == MasterContact::Active {
            let Self { open, is_reported, .. } = std::mem::take(self);
            return open.filter(|_| is_reported).map(|open| Incident { closed_ms: Some(now_ms), ..open });
        }
        if self.missed == 0 {
            self.since_ms = now_ms;
        }
        self.missed = self.missed.saturating_add(1);
        if self.missed < CHECKS {
            return None;
        }
        let open = self.open.get_or_insert_with(|| Incident {
            id: 0,
            kind: IncidentKind::Other,
            subject: NO_MASTER.to_owned(),
            text: format!(
                "{me} reaches no majority of the masters. Rows and queries continue, but lost nodes are not replaced \
                 and no other incident is reported; start the missing masters again"
            ),
            opened_ms: self.since_ms,
            closed_ms: None,
        });
        let is_due = is_reporter && !self.is_reported;
        self.is_reported |= is_due;
        is_due.then(|| open.clone())
    }
}

/// Every master that is left reports. If none is, the first of the other nodes do.
pub fn is_reporter(me: &NodeName, is_master: bool, contact: MasterContact, directory: &Directory) -> bool {
    let others = directory
        .nodes
        .iter()
        .filter(|(node, state)| *state != NodeStanding::Lost && !node.roles.contains(&Role::Master));
    is_master || contact == MasterContact::None && others.take(DEPUTIES).any(|(node, _)| node.name == *me)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::task::NodeProfile;

    #[test]
    fn an_election_or_a_pause_opens_nothing_and_a_lost_majority_is_reported_once_at_each_end() {
        let (mut alarm, me) = (NoMasterAlarm::default(), NodeName::new("m"));
        let mut check = |second: i64, contact| alarm.check(second * 1_000, &me, contact, true);
        assert_eq!([0, 1, 500].map(|second| check(second, MasterContact::Standbys)), [None, None, None]);
        assert_eq!(check(501, MasterContact::Active), None);
        let told: Vec<Incident> = (600..700).filter_map(|second| check(second, MasterContact::Standbys)).collect();
        assert_eq!(told.iter().map(|it| (it.opened_ms, it.closed_ms)).collect::<Vec<_>>(), [(600_000, None)]);
        assert_eq!(check(700, MasterContact::Active).and_then(|it| it.closed_ms), Some(700_000));
        assert_eq!((check(701, MasterContact::Active), alarm.open()), (None, None));
    }

    #[test]
    fn two_other_nodes_report_if_no_master_is_left() {
        let node = |(name, role): (&str, Role)| {
            let (name, roles) = (NodeName::new(name), [role].into());
            (NodeProfile { name, boot: 1, roles, listen: None, http: None, host: None, weight: 1 }, NodeStanding::Alive)
        };
        let nodes = [("a", Role::Master), ("b", Role::Gate), ("c", Role::Slave), ("d", Role::Slave)].map(node);
        let directory = Directory { nodes: nodes.into(), ..Directory::default() };
        let reporters = |contact| ["b", "c", "d"].map(|me| is_reporter(&NodeName::new(me), false, contact, &directory));
        assert_eq!(reporters(MasterContact::Standbys), [false; 3]);
        assert_eq!(reporters(MasterContact::None), [true, true, false]);
    }
}
