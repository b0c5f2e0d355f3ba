//! The cluster version: the newest format version that nodes may write. Pure.
//!
//! Invariant: it never decreases, and rises only to what every node can read.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Numbered as the format versions in `docs/compatibility.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The formats of 0.3.0, whose nodes name no version.
    pub const POSITIONAL: Self = Self(5);
    /// Records, checkpoints, reports, snapshots and directories have sections.
    pub const SECTIONS: Self = Self(6);
    /// What this build reads.
    pub const NEWEST: Self = Self::SECTIONS;

    pub fn has_sections(self) -> bool {
        self >= Self::SECTIONS
    }
}

/// What is safe to write before the masters have said more.
impl Default for ClusterVersion {
    fn default() -> Self {
        Self::POSITIONAL
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a node tells the masters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionOffer {
    pub reads: ClusterVersion,
    /// `[cluster] version`.
    pub configured: Option<ClusterVersion>,
}

/// Why the cluster version is not the active master's newest yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeWait {
    /// These nodes run an earlier release.
    Behind(Vec<String>),
    /// By the configuration of these nodes.
    Held(Vec<String>),
    /// Nothing is known of these nodes, or of the masters at these addresses.
    Absent(Vec<String>),
    /// All nodes are upgraded. For so much longer they can still go back.
    Grace { left_ms: i64 },
}
