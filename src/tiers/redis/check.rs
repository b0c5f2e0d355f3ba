//! Checks whether a Redis server is suitable for a tier, and if not, what to change.
//!
//! Invariant: decides by the server's own `INFO`; every reason for a refusal comes with its remedy.

use std::fmt;

use serde::Serialize;

/// Older versions lack commands that the scripts use.
const MIN_VERSION: (u32, u32) = (6, 2);

/// What a tier requires of its servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerNeed {
    /// When Redis is full it must refuse writes, not evict data.
    pub forbids_eviction: bool,
    /// Several urls are configured.
    pub cluster: bool,
}

/// A server's own description, for status and `doctor`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ServerInfo {
    /// The address that the cluster uses; empty for a single server.
    pub address: String,
    pub version: String,
    pub is_primary: bool,
    pub in_cluster: bool,
    #[serde(skip)]
    pub is_sentinel: bool,
    pub used_bytes: u64,
    /// Zero means no limit.
    pub limit_bytes: u64,
    /// `maxmemory-policy`: what happens at the limit.
    pub policy: String,
    /// Is every write logged to disk?
    pub append_only: bool,
    /// Those that have all its data. `None`: it does not say.
    pub replicas: Option<u32>,
}

impl ServerInfo {
    /// Parses the output of `INFO`.
    pub fn parse(address: &str, info: &str) -> Self {
        let value = |name: &str| {
            let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.unwrap_or_default().trim()
        };
        let number = |name| value(name).parse().unwrap_or(0);
        Self {
            address: address.to_owned(),
            version: value("redis_version").to_owned(),
            is_primary: value("role") == "master",
            in_cluster: value("cluster_enabled") == "1",
            is_sentinel: info.contains("sentinel_masters:"),
            used_bytes: number("used_memory"),
            limit_bytes: number("maxmemory"),
            policy: value("maxmemory_policy").to_owned(),
            append_only: value("aof_enabled") == "1",
            replicas: (!value("connected_slaves").is_empty()).then(|| info.matches(",state=online").count() as u32),
        }
    }

    /// Does it use more than three quarters of its `maxmemory`?
    pub fn is_short(&self) -> bool {
        self.limit_bytes > 0 && self.used_bytes / 3 > self.limit_bytes / 4
    }

    /// What must be changed before the server can be used.
    pub fn problem(&self, need: ServerNeed) -> Option<String> {
        let mut numbers = self.version.split('.').map(|part| part.parse().unwrap_or(0));
        let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        if version < MIN_VERSION {
            let (major, minor) = MIN_VERSION;
            return Some(format!("{self} is too old; at least {major}.{minor} is needed"));
        }
        if self.is_sentinel {
            return Some(format!(
                "{self} is a sentinel: set `sentinel` in the tier's section `redis` to the primary's name"
            ));
        }
        match (need.cluster, self.in_cluster) {
            (false, true) => {
                return Some(format!("{self} is a node of a Redis Cluster: give the urls of several of its nodes"));
            }
            (true, false) => {
                return Some(format!(
                    "{self} is a single server, but several urls mean a Redis Cluster: give one url, or set \
                     cluster-enabled yes and create the cluster"
                ));
            }
            _ => {}
        }
        if !self.is_primary {
            return Some(format!("{self} is a replica and takes no writes: give the url of its primary"));
        }
        if need.forbids_eviction && self.policy != "noeviction" {
            return Some(format!(
                "{self} has maxmemory-policy {}, which evicts chunks when memory is short: set \
                 maxmemory-policy noeviction (CONFIG SET, and redis.conf)",
                self.policy
            ));
        }
        None
    }

    /// Recommendations for a suitable server.
    pub fn recommendations(&self, need: ServerNeed) -> Vec<String> {
        let mut advice = Vec::new();
        if self.limit_bytes == 0 {
            advice.push(format!("{self} has no maxmemory: it may use all memory of its machine"));
        }
        if need.forbids_eviction && !self.append_only {
            advice.push(format!(
                "{self} loses recent writes in a crash; with appendonly yes it loses one second at most"
            ));
        }
        if !need.forbids_eviction && self.policy == "noeviction" {
            advice.push(format!(
                "{self} has maxmemory-policy noeviction: a full cache refuses writes; volatile-lru evicts old blocks"
            ));
        }
        advice
    }
}

impl fmt::Display for ServerInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis {}", self.version)?;
        if self.address.is_empty() { Ok(()) } else { write!(f, " at {}", self.address) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KV: ServerNeed = ServerNeed { forbids_eviction: true, cluster: false };
    const CACHE: ServerNeed = ServerNeed { forbids_eviction: false, cluster: true };

    fn info(version: &str, role: &str, cluster: u8, policy: &str) -> ServerInfo {
        let text = format!(
            "# Server\r\nredis_version:{version}\r\nrole:{role}\r\ncluster_enabled:{cluster}\r\nused_memory:1000\r\n\
             used_memory_rss:5\r\nmaxmemory:5000\r\nmaxmemory_policy:{policy}\r\naof_enabled:1\r\n"
        );
        ServerInfo::parse("", &text)
    }

    #[test]
    fn a_server_that_fits_is_taken() {
        assert_eq!(info("6.2.0", "master", 0, "noeviction").problem(KV), None);
        assert_eq!(info("8.0.2", "master", 1, "volatile-lru").problem(CACHE), None);
        let found = info("7.0.15", "master", 0, "noeviction");
        assert_eq!((found.used_bytes, found.limit_bytes, found.append_only), (1000, 5000, true));
        assert!(found.recommendations(KV).is_empty() && found.recommendations(CACHE).len() == 1);
    }

    #[test]
    fn i17_a_replica_counts_once_it_is_online() {
        let text =
            "connected_slaves:2\r\nslave0:ip=a,port=1,state=online,lag=0\r\nslave1:ip=b,port=1,state=wait_bgsave,lag=0";
        assert_eq!(ServerInfo::parse("", text).replicas, Some(1));
        assert_eq!(ServerInfo::parse("", "role:master").replicas, None);
    }

    #[test]
    fn a_misfit_is_named_with_what_to_change() {
        for (found, need, words) in [
            (info("6.0.16", "master", 0, "noeviction"), KV, "at least 6.2"),
            (info("7.0.0", "master", 1, "noeviction"), KV, "urls of several"),
            (info("7.0.0", "master", 0, "allkeys-lru"), CACHE, "one url"),
            (info("7.0.0", "slave", 0, "noeviction"), KV, "primary"),
            (info("7.0.0", "master", 0, "allkeys-lru"), KV, "maxmemory-policy noeviction"),
            (ServerInfo::parse("", "nonsense"), KV, "too old"),
        ] {
            let misfit = found.problem(need).expect("it does not fit");
            assert!(misfit.contains(words), "{misfit}");
        }
    }
}
