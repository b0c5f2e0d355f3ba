//! The inputs and effects of the active master's controller.
//!
//! Invariant: the controller acts through effects alone; the code that carries them out decides nothing.

use std::collections::BTreeSet;

use holdfast_model::incident::Incident;
use holdfast_model::task::{BootId, NodeName};
use holdfast_net::control::{FromMaster, FromNode, MasterReply, MasterRequest};

use crate::catalog::ClusterCatalog;
use crate::catalog::command::{self, Command};
use crate::raft::members::{MembershipChange, RaftMembers};
use crate::raft::requests::{RequestOutcome, RequestToken};
use crate::raft::wire::MasterId;

/// A connected process of a node. Never reused.
pub type SessionId = u64;
/// A caller who waits for the answer to a request. Never reused.
pub type AdminCallerId = u64;

/// The masters' group, as its active master sees it now.
#[derive(Debug, Clone, Copy)]
pub struct GroupView<'a> {
    pub catalog: &'a ClusterCatalog,
    /// Log index of the last command in the catalog.
    pub index: u64,
    /// Log index of the last applied entry; changes of the membership count, too.
    pub applied: u64,
    pub term: u64,
    pub me: MasterId,
    pub masters: &'a RaftMembers,
    /// The other masters that took part lately.
    pub reachable: &'a BTreeSet<MasterId>,
}

impl GroupView<'_> {
    pub fn is_reachable(&self, id: MasterId) -> bool {
        id == self.me || self.reachable.contains(&id)
    }
}

/// What happens to the active master.
#[derive(Debug, Clone, PartialEq)]
pub enum Input {
    Tick,
    /// A command has been applied to the catalog.
    Applied {
        effects: Vec<command::Effect>,
    },
    /// The outcome of `Propose` or `ChangeMasters`.
    Responded {
        token: RequestToken,
        answer: RequestOutcome,
    },
    Heard {
        session: SessionId,
        message: FromNode,
    },
    /// A node's process has connected. Its first message is still to come.
    Opened {
        session: SessionId,
        node: NodeName,
        boot: BootId,
    },
    Closed {
        session: SessionId,
    },
    /// The address of this process has refused a connection.
    Refused {
        node: NodeName,
        boot: BootId,
    },
    Asked {
        caller: AdminCallerId,
        request: MasterRequest,
    },
    /// The outcome of `Invite`: the id that the invited master has, or why it cannot be one.
    Invited {
        token: RequestToken,
        address: String,
        outcome: Result<MasterId, String>,
    },
}

/// To be carried out in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    Propose {
        token: RequestToken,
        command: Command,
    },
    ChangeMasters {
        token: RequestToken,
        change: MembershipChange,
    },
    /// Ask the node at `address` to be a master with this id; `Invited` comes back.
    Invite {
        token: RequestToken,
        address: String,
        id: MasterId,
    },
    /// Connect to the address of this process; `Refused` comes back if nothing listens there.
    Probe {
        node: NodeName,
        boot: BootId,
        address: String,
    },
    /// Let another master become active.
    StepAside,
    /// Messages may get lost.
    Send {
        to: Vec<SessionId>,
        message: FromMaster,
    },
    Answer {
        caller: AdminCallerId,
        reply: MasterReply,
    },
    /// An incident has opened or closed.
    Notify(Incident),
}
