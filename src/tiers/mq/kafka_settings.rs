//! The keys of `[tiers.mq.kafka]`.
//!
//! Invariant: every queue and every wait of the clients has a limit here.

use std::path::PathBuf;

use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::secret::Secret;
use serde::{Deserialize, Serialize};

/// One day: kv may have to be filled again with everything published in it.
const MIN_RETENTION: Millis = Millis(86_400_000);

/// The keys of `[tiers.mq.kafka]`; all but `security` are mandatory. The first three fields come from `[tiers.mq]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// `host:port` of some brokers; the others are discovered.
    #[serde(skip)]
    pub brokers: Vec<String>,
    /// The topic for the batches, with one Kafka partition for each partition of the cluster. Created if it is missing.
    /// Clusters must not share it.
    #[serde(skip)]
    pub topic: String,
    /// The replication factor of a topic that holdfast creates; at most the number of brokers. From three on, two
    /// replicas must have a batch before it is acknowledged. 0: one on each broker, up to three.
    #[serde(skip)]
    pub replication: u16,
    /// The retention of a topic that holdfast creates; at least "24h".
    pub retention: Millis,
    /// The largest encoded batch. The topic's `max.message.bytes` is set to it, or must allow it.
    pub batch_bytes: ByteSize,
    /// Limit for one read or metadata query.
    pub deadline: Millis,
    /// Limit for an acknowledgement. After it the batch's outcome is unknown.
    pub publish_deadline: Millis,
    /// Memory for unacknowledged batches. Beyond it, batches are refused at once.
    pub publish_memory: ByteSize,
    /// How long a batch waits for others to be sent together.
    pub linger: Millis,
    /// Memory for prefetched batches, for each partition that this process reads. The last batch may exceed it.
    pub prefetch: ByteSize,
    /// The size of one fetch response, for all partitions together.
    pub fetch_bytes: ByteSize,
    /// A partition that has not been read for so long is no longer prefetched.
    pub idle_after: Millis,
    /// The polling interval for callers that wait for a batch, in case a notification is missed.
    pub watch_interval: Millis,
    /// The pause between two requests to delete batches, for all partitions together.
    pub trim_interval: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<Security>,
}

/// Authentication and encryption. Needs a build with `--features kafka-tls`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Security {
    pub protocol: Protocol,
    /// PEM file with the authority that signs the brokers' certificates. If absent: the system's authorities.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<PathBuf>,
    /// PEM files of this process, if brokers require a client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<Login>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

/// SASL credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Login {
    pub mechanism: Mechanism,
    pub user: String,
    pub password: Secret,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mechanism {
    #[serde(rename = "PLAIN")]
    Plain,
    #[serde(rename = "SCRAM-SHA-256")]
    ScramSha256,
    #[serde(rename = "SCRAM-SHA-512")]
    ScramSha512,
}

/// Is it one `host:port`?
pub fn is_broker(broker: &str) -> bool {
    let (host, port) = broker.rsplit_once(':').unwrap_or_default();
    !host.is_empty() && !host.contains([',', ' ']) && port.parse::<u16>().is_ok_and(|port| port != 0)
}

impl Settings {
    /// The first invalid key, and why it is invalid.
    pub fn complaint(&self) -> Option<(&'static str, &'static str)> {
        let is_letter = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let socket_limit = 100 << 20;
        let complaints = [
            (
                self.brokers.is_empty() || !self.brokers.iter().all(|it| is_broker(it)),
                "brokers",
                "each is \"host:port\"",
            ),
            (
                !(1..=249).contains(&self.topic.len()) || !self.topic.chars().all(is_letter),
                "topic",
                "1 to 249 letters, digits, dots, underscores and hyphens",
            ),
            (
                self.retention < MIN_RETENTION,
                "retention",
                "at least \"24h\": kv may have to be filled again from the log",
            ),
            (
                !(64 << 10..=socket_limit - (1 << 20)).contains(&self.batch_bytes.0),
                "batch_bytes",
                "between 64KiB and 99MiB: Kafka takes no larger requests",
            ),
            (self.deadline.0 == 0, "deadline", "above zero"),
            (self.publish_deadline.0 <= self.linger.0 + 10, "publish_deadline", "well above `linger`"),
            (
                self.publish_memory < self.batch_bytes || self.publish_memory.0 > 256 << 30,
                "publish_memory",
                "at least one batch of `batch_bytes`, at most 256GiB",
            ),
            (self.prefetch.0 < 64 << 10 || self.prefetch.0 > 900 << 20, "prefetch", "between 64KiB and 900MiB"),
            (self.fetch_bytes < self.prefetch || self.fetch_bytes.0 > 1 << 30, "fetch_bytes", "`prefetch` to 1GiB"),
            (self.watch_interval.0 == 0, "watch_interval", "above zero"),
        ];
        complaints.into_iter().find_map(|(is_wrong, key, reason)| is_wrong.then_some((key, reason)))
    }
}
