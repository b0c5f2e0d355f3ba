//! The librdkafka configuration that `[tiers.mq.kafka]` results in.
//!
//! Invariant: every queue and every wait of the clients gets its limit from those settings.

use std::path::Path;

use rdkafka::ClientConfig;

use super::kafka_connection::client_config;
use super::kafka_error::KafkaMqError;
use super::kafka_settings::Settings;

impl Settings {
    /// The configuration that all clients share. Relative paths of secrets start at `folder`.
    pub(super) fn client(&self, folder: &Path) -> Result<ClientConfig, KafkaMqError> {
        if let Some((key, reason)) = self.complaint() {
            return Err(KafkaMqError::Setting { key, reason });
        }
        Ok(client_config(&self.brokers, self.security.as_ref(), self.deadline, folder)?)
    }

    pub(super) fn producer(&self, client: &ClientConfig) -> ClientConfig {
        let mut config = client.clone();
        // Room for everything that the memory limit admits, so that librdkafka's own queue is never full.
        let queue_kib = (self.publish_memory.0 / 512).clamp(1 << 10, i32::MAX as u64);
        config
            .set("enable.idempotence", "true")
            .set("acks", "all")
            // Batches are already compressed.
            .set("compression.type", "none")
            .set("linger.ms", self.linger.0.to_string())
            .set("message.timeout.ms", self.publish_deadline.0.to_string())
            .set("request.timeout.ms", self.publish_deadline.0.clamp(100, 30_000).to_string())
            .set("retry.backoff.ms", "20")
            .set("retry.backoff.max.ms", "500")
            .set("topic.metadata.propagation.max.ms", self.deadline.0.to_string())
            .set("message.max.bytes", self.batch_bytes.0.to_string())
            .set("queue.buffering.max.messages", "0")
            .set("queue.buffering.max.kbytes", queue_kib.to_string());
        config
    }

    pub(super) fn consumer(&self, client: &ClientConfig) -> ClientConfig {
        let mut config = client.clone();
        config
            // Partitions are assigned manually. The group is never joined, but the client requires a name.
            .set("group.id", format!("holdfast-{}", self.topic))
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "error")
            .set("isolation.level", "read_uncommitted")
            .set("message.max.bytes", self.batch_bytes.0.to_string())
            .set("queued.max.messages.kbytes", (self.prefetch.0 >> 10).to_string())
            .set("fetch.message.max.bytes", self.prefetch.0.to_string())
            .set("fetch.max.bytes", self.fetch_bytes.max(self.batch_bytes).0.to_string())
            .set("receive.message.max.bytes", (self.fetch_bytes.max(self.batch_bytes).0 + (1 << 20)).to_string())
            .set("fetch.wait.max.ms", "500")
            .set("fetch.error.backoff.ms", "50")
            // How soon a partition is fetched again after its prefetch queue was full.
            .set("fetch.queue.backoff.ms", "5");
        config
    }
}

#[cfg(test)]
#[path = "kafka_settings_tests.rs"]
mod tests;
