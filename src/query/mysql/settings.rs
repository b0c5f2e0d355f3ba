//! The limits of the `[mysql]` section. Pure.
//!
//! Invariant: no key has a default here. Defaults exist only in the shipped configuration.

use holdfast_model::units::{ByteSize, Millis};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MysqlLimits {
    pub connections: usize,
    /// Of one token, or of all signed tokens of one subject.
    pub client_connections: usize,
    /// The longest packet from a client.
    pub packet: ByteSize,
    /// Prepared statements of one connection.
    pub statements: usize,
    /// For their texts, and for parameters that are sent in pieces.
    pub statement_memory: ByteSize,
    pub translation_memory: ByteSize,
    pub login_timeout: Millis,
    pub idle_timeout: Millis,
    /// For a client to go on reading an answer or a cursor.
    pub unread_timeout: Millis,
}

impl MysqlLimits {
    /// The first invalid key, and why it is invalid.
    pub fn complaint(&self) -> Option<(&'static str, &'static str)> {
        // From 16 MiB on a message takes several packets.
        if !(1 << 10..=15 << 20).contains(&self.packet.bytes()) {
            return Some(("packet", "between 1KiB and 15MiB are possible"));
        }
        let counts = [("connections", self.connections as u64), ("client_connections", self.client_connections as u64)];
        let times = [
            ("login_timeout", self.login_timeout.0),
            ("idle_timeout", self.idle_timeout.0),
            ("unread_timeout", self.unread_timeout.0),
        ];
        counts.into_iter().chain(times).find(|(_, value)| *value == 0).map(|(key, _)| (key, "it must be more than 0"))
    }
}
