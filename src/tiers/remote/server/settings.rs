//! The `[store]` section of the configuration.
//!
//! Invariant: whatever peers can make this process hold has a limit here; the shipped file alone holds the defaults.

use holdfast_model::units::{ByteSize, Millis};
use serde::{Deserialize, Serialize};

/// How a store serves its tiers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// That do the store's work; 0: one per core.
    pub threads: usize,
    /// For requests that are too long for a call, while they are being received.
    pub long_memory: ByteSize,
    /// For the next part of such a request; after it the peer counts as gone.
    pub stall: Millis,
    /// Publications of one peer that mq has not acknowledged yet.
    pub publications: usize,
    /// Publishing clients whose newest session is remembered, so that no publication is done after later ones.
    pub writers: usize,
}
