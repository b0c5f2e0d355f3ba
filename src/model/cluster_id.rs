//! The id by which a cluster knows its own services. Pure.
//!
//! Invariant: masters choose it once, from cluster version 6 on. Masters that take a cluster over keep it; a restored backup gets a new one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// From the text that a service is stamped with.
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
