//! The `[net]` section of the configuration.
//!
//! Invariant: every queue, wait and body on a connection has a limit here; defaults are in the shipped configuration
//! only.

use std::path::PathBuf;

use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::backoff::Backoff;
use serde::{Deserialize, Serialize};

/// Connections between nodes. `tuning.toml` explains each value beside its default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Peers connected to this node at a time.
    pub connections: usize,
    /// Unauthenticated connections in their handshake at a time.
    pub handshakes: usize,
    /// Limit for connecting and the handshake.
    pub handshake_timeout: Millis,
    /// The longest message accepted before authentication.
    pub handshake_bytes: ByteSize,
    pub reconnect: Backoff,
    /// After so long without traffic a node sends a keep-alive.
    pub alive_interval: Millis,
    /// After so long without bytes from the peer the connection is closed.
    pub silence: Millis,

    /// The longest body of a call, an answer, a message or a stream item.
    pub body: ByteSize,
    /// Bodies are sent in pieces of this length, so that long ones do not delay short ones.
    pub piece: ByteSize,
    /// Concurrent calls on one connection.
    pub calls: usize,
    /// Flow-control window for the bodies of unanswered calls, and for answers being sent.
    pub call_window: ByteSize,
    /// Flow-control window for messages to one service that their handler has not processed yet.
    pub send_window: ByteSize,
    /// Messages to one service that may be queued locally.
    pub send_queue: ByteSize,
    /// Services that one connection may send messages to.
    pub services: usize,
    pub streams: usize,
    /// Flow-control window for the items of one stream that its reader has not read yet.
    pub stream_window: ByteSize,
    /// Rejected peers that are remembered, so that each is logged once.
    pub refusals_remembered: usize,
    pub refusals_remembered_for: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsFiles>,
}

/// Certificates in PEM files. Both sides present one and verify the other's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// This node's certificate chain without the root. It must name the host that other nodes dial.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The certificate authority of all nodes.
    pub authority: PathBuf,
}

impl Settings {
    /// The first invalid key, and why it is invalid.
    pub fn complaint(&self) -> Option<(&'static str, &'static str)> {
        let counts = [
            ("connections", self.connections),
            ("handshakes", self.handshakes),
            ("calls", self.calls),
            ("services", self.services),
            ("streams", self.streams),
        ];
        if let Some((key, _)) = counts.iter().find(|(_, count)| *count == 0) {
            return Some((key, "at least one is needed"));
        }
        let lengths = [("body", self.body), ("piece", self.piece), ("handshake_bytes", self.handshake_bytes)];
        if let Some((key, _)) = lengths.iter().find(|(_, length)| !(1 << 10..=1 << 30).contains(&length.0)) {
            return Some((key, "between 1KiB and 1GiB"));
        }
        if self.silence.0 < 50 {
            return Some(("silence", "at least 50ms"));
        }
        if self.alive_interval.0 == 0 || self.alive_interval.0 > self.silence.0 / 2 {
            return Some((
                "alive_interval",
                "above zero and at most half of `silence`, so that one late keep-alive does not end the connection",
            ));
        }
        None
    }

    /// Small limits and short times.
    #[doc(hidden)]
    pub fn for_tests() -> Self {
        Self {
            connections: 8,
            handshakes: 4,
            handshake_timeout: Millis(1_000),
            handshake_bytes: ByteSize(1 << 10),
            reconnect: Backoff { first: Millis(5), most: Millis(50) },
            alive_interval: Millis(100),
            silence: Millis(1_000),
            body: ByteSize(4 << 20),
            piece: ByteSize(16 << 10),
            calls: 32,
            call_window: ByteSize(5 << 20),
            send_window: ByteSize(256 << 10),
            send_queue: ByteSize(256 << 10),
            services: 4,
            streams: 4,
            stream_window: ByteSize(128 << 10),
            refusals_remembered: 16,
            refusals_remembered_for: Millis(60_000),
            tls: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_make_no_sense_are_named() {
        let broken = |change: fn(&mut Settings)| {
            let mut settings = Settings::for_tests();
            change(&mut settings);
            settings.complaint().map(|(key, _)| key)
        };
        assert_eq!(broken(|_| {}), None);
        assert_eq!(broken(|settings| settings.streams = 0), Some("streams"));
        assert_eq!(broken(|settings| settings.piece.0 = 8), Some("piece"));
        assert_eq!(broken(|settings| settings.silence.0 = 1), Some("silence"));
        assert_eq!(broken(|settings| settings.alive_interval.0 = 600), Some("alive_interval"));
    }
}
