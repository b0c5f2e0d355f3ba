//! The settings for a Redis server or cluster: `[tiers.kv.redis]` and `[tiers.cache.redis]` of the configuration.
//!
//! Invariant: every wait and every queue has a limit here; a password in a url is never displayed.

use std::fmt;
use std::path::PathBuf;

use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::secret::Secret;
use serde::{Deserialize, Serialize, Serializer};

/// How a tier uses Redis.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// One url means a single server. Several mean a Redis Cluster; its other nodes are discovered.
    /// `redis://HOST:PORT`, or `rediss://HOST:PORT` for TLS. Filled from the tier's own `urls`.
    #[serde(skip)]
    pub urls: Vec<RedisUrl>,
    /// With it, the urls are those of sentinels, which know the primary under this name.
    pub sentinel: Option<String>,
    /// The ACL user. If absent: the user in the urls, or `default`.
    pub user: Option<String>,
    /// That user's password; may be in the urls instead.
    pub password: Option<Secret>,
    /// A PEM file with the authority that signs the servers' certificates. If absent: the system's authorities.
    pub authority: Option<PathBuf>,
    /// The prefix of all keys. Tiers and clusters of holdfast that share a Redis need different ones.
    pub prefix: String,
    /// Connections to each server, shared by the partitions.
    pub connections: u16,
    /// Limit for making a connection.
    pub connect_timeout: Millis,
    /// Back-off between failed attempts to connect.
    pub reconnect: Backoff,
    /// Limit for one call. After it the call's outcome is unknown.
    pub deadline: Millis,
    /// The same for a snapshot, and for reads and writes of many megabytes.
    pub long_deadline: Millis,
    /// Concurrent calls; others wait.
    pub calls_at_once: usize,
    /// Concurrent snapshots; others wait.
    pub long_at_once: usize,
}

/// A server's url.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct RedisUrl(String);

impl RedisUrl {
    pub fn new(url: impl Into<String>) -> Self {
        Self(url.into())
    }

    /// The url including its password.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((scheme, rest)) = self.0.split_once("://") else { return f.write_str(&self.0) };
        match rest.rsplit_once('@') {
            None => f.write_str(&self.0),
            Some((credentials, host)) => {
                let user = credentials.split(':').next().unwrap_or_default();
                write!(f, "{scheme}://{user}:(hidden)@{host}")
            }
        }
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for RedisUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_a_url_is_never_shown() {
        for (url, shown) in [
            ("redis://host:6379/0", "redis://host:6379/0"),
            ("redis://:p@ss@host", "redis://:(hidden)@host"),
            ("rediss://ann:secret@host:1", "rediss://ann:(hidden)@host:1"),
        ] {
            let url = RedisUrl::new(url);
            assert_eq!((url.to_string(), format!("{url:?}")), (shown.to_owned(), shown.to_owned()));
        }
    }
}
