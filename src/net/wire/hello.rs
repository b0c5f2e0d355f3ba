//! The message that authenticated nodes exchange first, and the check whether they are compatible. Pure.
//!
//! Invariant: only hashes of the shared settings are sent; a node that differs is told which key differs.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::flow_class::OVERHEAD_COST;
use crate::settings::Settings;

/// A peer's description of itself. Only the name is authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    pub roles: Vec<String>,
    /// Pairs of purpose (see `tcp::inbound_peers`) and host:port.
    pub addresses: Vec<(String, String)>,
    /// Changes with each start of the process.
    pub boot: u128,
}

impl Peer {
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|candidate| candidate == role)
    }

    pub fn address(&self, purpose: &str) -> Option<&str> {
        self.addresses.iter().find(|(candidate, _)| candidate == purpose).map(|(_, address)| address.as_str())
    }
}

/// The settings that must be the same on all nodes, each with a hash of its value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(Vec<(String, [u8; 16])>);

/// Only earlier releases compare this key.
pub const SOURCE_NAMES: &str = "[[source]] names";

impl Fingerprint {
    pub fn new<K: Into<String>, V: AsRef<str>>(pairs: impl IntoIterator<Item = (K, V)>) -> Self {
        let hashed = |(key, value): (K, V)| {
            let hash = Sha256::digest(value.as_ref().as_bytes());
            (key.into(), *hash.first_chunk::<16>().expect("SHA-256 has 32 bytes"))
        };
        let mut pairs: Vec<(String, [u8; 16])> = pairs.into_iter().map(hashed).collect();
        pairs.sort();
        Self(pairs)
    }

    /// The first key that only one side has, or whose values differ.
    pub fn first_difference<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        let lacks = |theirs: &'a Self, pair: &(String, [u8; 16])| !theirs.0.contains(pair);
        let mine = self.0.iter().filter(|pair| lacks(other, pair));
        let theirs = other.0.iter().filter(|pair| lacks(self, pair));
        mine.chain(theirs).map(|(key, _)| key.as_str()).filter(|key| *key != SOURCE_NAMES).min()
    }
}

/// What a node accepts on a connection. A peer that exceeds it is disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerLimits {
    pub body: u64,
    pub piece: u64,
    pub calls: u32,
    pub call_window: u64,
    pub send_window: u64,
    pub services: u32,
    pub streams: u32,
    pub stream_window: u64,
    /// The connection is closed after so long without bytes from the peer.
    pub silence_ms: u64,
}

/// A shorter piece would be mostly header, and the text of a refusal would not fit.
const MIN_BYTES: u64 = 1 << 10;
const MIN_WINDOW: u64 = MIN_BYTES + OVERHEAD_COST;
/// A lower limit would force this side to send keep-alives all the time.
const MIN_SILENCE_MS: u64 = 50;

impl From<&Settings> for PeerLimits {
    fn from(settings: &Settings) -> Self {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let body = settings.body.0.max(MIN_BYTES);
        Self {
            body,
            piece: settings.piece.0.max(MIN_BYTES),
            calls: count(settings.calls),
            // A body larger than the whole window would wait forever.
            call_window: settings.call_window.0.max(body.saturating_add(OVERHEAD_COST)),
            send_window: settings.send_window.0.max(MIN_WINDOW),
            services: count(settings.services),
            streams: count(settings.streams),
            stream_window: settings.stream_window.0.max(MIN_WINDOW),
            silence_ms: settings.silence.0.max(MIN_SILENCE_MS),
        }
    }
}

impl PeerLimits {
    /// Are the limits large enough to work with? If not, the peer is misconfigured or hostile.
    pub fn are_usable(&self) -> bool {
        let least_window = self.call_window.min(self.send_window).min(self.stream_window);
        let has_room = self.piece.min(self.body) >= MIN_BYTES && least_window >= MIN_WINDOW;
        has_room && self.silence_ms >= MIN_SILENCE_MS
    }
}

/// The first message after the handshake, sent by both sides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub peer: Peer,
    pub shared_settings: Fingerprint,
    pub limits: PeerLimits,
}

impl Hello {
    /// Why this node rejects `theirs`, if it does. `name` is the peer's authenticated name.
    pub fn rejection_reason(&self, theirs: &Self, name: &str) -> Option<String> {
        if theirs.peer.name != name {
            return Some("its hello states another name than its handshake proved".into());
        }
        if let Some(key) = self.shared_settings.first_difference(&theirs.shared_settings) {
            return Some(format!(
                "`{key}` differs, but must be the same on all nodes of a cluster: start the node with the same --config"
            ));
        }
        (!theirs.limits.are_usable()).then(|| "its `[net]` limits are too small to work with".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(partitions: &str) -> Hello {
        let peer = Peer { name: "a".into(), roles: vec!["slave".into()], addresses: vec![], boot: 7 };
        let agreed = Fingerprint::new([("[cluster] partitions", partitions), ("timezone", "UTC")]);
        Hello { peer, shared_settings: agreed, limits: PeerLimits::from(&Settings::for_tests()) }
    }

    #[test]
    fn a_node_that_differs_hears_which_key_it_is() {
        assert_eq!(hello("64").rejection_reason(&hello("64"), "a"), None);
        let reason = hello("64").rejection_reason(&hello("32"), "a").expect("they differ");
        assert!(reason.contains("`[cluster] partitions`"), "{reason}");
    }

    #[test]
    fn a_key_that_only_one_node_has_is_a_difference_for_both() {
        let (few, more) = (Fingerprint::new([("a", "1")]), Fingerprint::new([("a", "1"), ("b", "2")]));
        assert_eq!((few.first_difference(&more), more.first_difference(&few)), (Some("b"), Some("b")));
    }

    #[test]
    fn a_name_other_than_the_proved_one_is_refused() {
        assert!(hello("64").rejection_reason(&hello("64"), "b").is_some());
    }

    #[test]
    fn a_body_always_fits_its_window() {
        let mut settings = Settings::for_tests();
        settings.call_window.0 = 1;
        let limits = PeerLimits::from(&settings);
        assert!(limits.call_window > limits.body && limits.are_usable());
    }
}
