//! The `[tiers.remote]` section of the configuration.
//!
//! Invariant: every wait and every queue has a limit here; the shipped file alone holds the defaults.

use holdfast_model::units::{ByteSize, Millis};
use serde::{Deserialize, Serialize};

/// How this process uses the tiers of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// For one call; after it the call's outcome is unknown.
    pub deadline: Millis,
    /// Calls under way at once; others wait.
    pub calls_at_once: usize,
    /// For a request that goes over a stream, because it or its reply is too long for a call.
    pub long_deadline: Millis,
    /// Such requests under way at once; others wait.
    pub long_at_once: usize,
    /// For batches that mq has not acknowledged yet; more are refused at once.
    pub publish_memory: ByteSize,
}
