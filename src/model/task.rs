//! Tasks, each with one owner, and the nodes that own them.
//!
//! Invariant: a task has one owner at a time. Its epoch grows whenever the owner changes, and no epoch is used twice, not even for
//! another task.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::block::Day;
use super::id::{Epoch, PartitionId};
use super::mode::Tier;

/// A node's name, unique in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeName(pub Arc<str>);

impl NodeName {
    pub fn new(name: &str) -> Self {
        Self(name.into())
    }

    /// The name of a node that was not given one. Every container may have a process 1, so the host is part of the name.
    pub fn of_process(role: Role, process: u32, host: Option<&str>) -> Self {
        match host {
            Some(host) => Self(format!("{role}-{process}@{host}").into()),
            None => Self(format!("{role}-{process}").into()),
        }
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A random number for each start of a process. It tells a restarted node from a paused one.
pub type BootId = u64;

/// What a node can work as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Capture,
    Gate,
    Slave,
    Query,
    Master,
    Store,
}

/// How a node introduces itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProfile {
    pub name: NodeName,
    pub boot: BootId,
    pub roles: BTreeSet<Role>,
    /// The address for other nodes; `http` is the one for people and clients.
    pub listen: Option<String>,
    pub http: Option<String>,
    /// The machine, if known: a standby is on another one, if there is another.
    pub host: Option<String>,
    /// Its share of the tasks, relative to other nodes; 100 is usual.
    pub weight: u32,
}

impl NodeProfile {
    /// Was its name generated? Then its next process has another, and no node comes back under this one.
    pub fn is_nameless(&self) -> bool {
        let Some((name, host)) = self.name.0.split_once('@') else { return false };
        let is_of = |role: &Role| {
            let process = name.strip_prefix(role.name()).and_then(|rest| rest.strip_prefix('-'));
            process.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit()))
        };
        self.host.as_deref() == Some(host) && self.roles.iter().any(is_of)
    }
}

impl Role {
    pub const ALL: [Self; 6] = [Self::Capture, Self::Gate, Self::Slave, Self::Query, Self::Master, Self::Store];

    /// Does this role need the tier?
    pub fn uses(self, tier: Tier) -> bool {
        match self {
            Self::Capture => tier == Tier::Mq,
            Self::Gate => matches!(tier, Tier::Mq | Tier::Kv),
            Self::Slave => matches!(tier, Tier::Kv | Tier::Hot | Tier::Cache | Tier::Cold),
            Self::Query => matches!(tier, Tier::Hot | Tier::Cache | Tier::Cold),
            Self::Master | Self::Store => false,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Capture => "capture",
            Self::Gate => "gate",
            Self::Slave => "slave",
            Self::Query => "query",
            Self::Master => "master",
            Self::Store => "store",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Work with one owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    Gate(PartitionId),
    Compute(PartitionId),
    /// By the source's name in the configuration.
    Capture(Arc<str>),
    Archive(Day),
    /// Only `ANALYSIS` exists. Released nodes expect the number.
    AnalyseQueries(i32),
    /// Writes the log and serves the embedded tiers. It exists only if mq is in a bucket.
    Store,
    /// Keeps the maintained view of this name current.
    View(Arc<str>),
}

impl Task {
    /// Finds the queries that are repeated on cold, and precomputes their answers. It exists while a node has the role query.
    pub const ANALYSIS: Self = Self::AnalyseQueries(0);

    /// The role that its owner needs.
    pub fn role(&self) -> Role {
        match self {
            Self::Gate(_) => Role::Gate,
            Self::Compute(_) | Self::Archive(_) => Role::Slave,
            Self::Capture(_) => Role::Capture,
            Self::AnalyseQueries(_) | Self::View(_) => Role::Query,
            Self::Store => Role::Store,
        }
    }

    /// Is another node kept ready to take over?
    pub fn has_standby(&self) -> bool {
        matches!(self, Self::Compute(_))
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gate(partition) => write!(f, "gate {partition}"),
            Self::Compute(partition) => write!(f, "compute {partition}"),
            Self::Capture(source) => write!(f, "capture {source}"),
            Self::Archive(day) => write!(f, "archive {day}"),
            Self::AnalyseQueries(_) => f.write_str("analyse queries"),
            Self::Store => f.write_str("store"),
            Self::View(name) => write!(f, "view {name}"),
        }
    }
}

/// The owner and the standby of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// `None`: the owner was lost, and no other node can take over.
    pub owner: Option<NodeName>,
    pub standby: Option<NodeName>,
    /// The owner's epoch; without an owner, that of the last one.
    pub epoch: Epoch,
}

/// An operator's order for a source that has stopped on an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SourceOrder {
    /// Try again as it is.
    Retry,
    /// Skip what stopped it. The incident says what that means.
    Pass,
}

/// The state of a node in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeStanding {
    Alive,
    /// Its connection was closed; it may reconnect soon.
    Suspect,
    /// Its tasks were given to others.
    Lost,
    /// It works, but gets no tasks: an operator is removing it.
    Draining,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_nobody_gave_is_none() {
        let is_nameless = |name: NodeName, host: Option<&str>| {
            let (roles, host) = ([Role::Slave, Role::Query].into(), host.map(str::to_owned));
            NodeProfile { name, boot: 1, roles, listen: None, http: None, host, weight: 100 }.is_nameless()
        };
        assert!(is_nameless(NodeName::of_process(Role::Slave, 4711, Some("a-1")), Some("a-1")));
        assert!(is_nameless(NodeName::of_process(Role::Query, 1, Some("a")), Some("a")));
        assert!(!is_nameless(NodeName::of_process(Role::Slave, 4711, None), None));
        for name in ["slave-1", "slave-1@b", "gate-1@a", "slave-@a", "slave-x@a", "mine@a", "@a"] {
            assert!(!is_nameless(NodeName::new(name), Some("a")), "{name}");
        }
    }
}
