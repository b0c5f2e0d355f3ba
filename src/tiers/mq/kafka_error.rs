//! Errors of Kafka's configuration, and the mapping of Kafka's errors to `TierError`.
//!
//! Invariant: a problem that an operator must solve comes with its remedy. A temporary one is `Unavailable`, or `Busy`
//! if the call never reached Kafka.

use holdfast_runtime::secret::SecretError;
use rdkafka::error::KafkaError;
use thiserror::Error;

use crate::TierError;

pub(super) const TIER: &str = "mq";

/// Why the adapter cannot be used.
#[derive(Debug, Error)]
pub enum KafkaMqError {
    #[error("[tiers.mq] {key}: {reason}")]
    Setting { key: &'static str, reason: &'static str },
    #[error(
        "[tiers.mq.security]: this build has no TLS and no SASL for Kafka; build with `cargo build --release --features \
         kafka-tls` (needs OpenSSL's headers: on Debian `apt-get install libssl-dev pkg-config`), or remove the section"
    )]
    NeedsTls,
    #[error("[tiers.mq.security] login: {0}")]
    Secret(#[from] SecretError),
    #[error("cannot create a Kafka client: {0}")]
    Client(KafkaError),
    #[error("cannot reach Kafka at {brokers}: {reason}; check [tiers.mq] brokers, and that Kafka is running")]
    Unreachable { brokers: String, reason: String },
    /// The topic's configuration is unsuitable.
    #[error("kafka's topic {topic}: {complaint}; {change}")]
    Topic { topic: String, complaint: String, change: String },
}

impl KafkaMqError {
    /// May the same attempt succeed later without a change of settings or servers?
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

pub(super) fn unavailable(reason: impl ToString) -> TierError {
    TierError::Unavailable { tier: TIER, reason: reason.to_string() }
}

pub(super) fn busy(reason: impl ToString) -> TierError {
    TierError::Busy { tier: TIER, reason: reason.to_string() }
}

/// The error code's text, without the client library's wrapping.
pub(super) fn error_text(error: &KafkaError) -> String {
    match error.rdkafka_error_code() {
        Some(code) => code.to_string(),
        None => error.to_string(),
    }
}
