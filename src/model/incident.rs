//! Incidents: conditions that an operator should know about, each with a start and an end.
//!
//! Invariant: at most one incident of a kind and subject is open.

use serde::{Deserialize, Serialize};

/// The subject of the incident about partitions whose answers are old.
pub const OLD_ANSWERS: &str = "old answers";
/// The subject of the incident about embedded tiers that no node has.
pub const NO_STORE: &str = "no store";
/// The subject of the incident about nodes whose clock is off, or that are cut off from a tier.
pub const UNFIT_NODES: &str = "unfit nodes";
/// The subject of the incident about nodes that cannot read the cluster version's formats.
pub const OUTDATED_NODES: &str = "outdated nodes";
/// The subject of the incident that nodes keep for themselves while no master can.
pub const NO_MASTER: &str = "no active master";

/// What happened. Decides how urgently it is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentKind {
    TierDegraded,
    /// An operator keeps a tier in a mode.
    TierHeld,
    NodeLost,
    /// A task that no node can own.
    Unowned,
    /// Changes that were not counted.
    Gap,
    /// Partitions for which there are no answers.
    Unavailable,
    Other,
    /// A tier fails, and an operator has to decide whether the cluster goes on without it.
    TierFails,
}

/// One condition, from its start to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// Grows, and is never reused. Zero: no master could number it.
    pub id: u64,
    pub kind: IncidentKind,
    /// What it is about: `kv`, a node's name, a partition.
    pub subject: String,
    pub text: String,
    /// Unix milliseconds.
    pub opened_ms: i64,
    pub closed_ms: Option<i64>,
}
