//! How any Kafka client connects, for mq and for topics as sources: brokers, timeouts, TLS and SASL.
//!
//! Invariant: a secret is only ever copied into a client's configuration. A build without TLS refuses `security`, and
//! never connects without it instead.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use holdfast_model::units::Millis;
use holdfast_runtime::clock::instant;
use holdfast_runtime::secret::SecretError;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext};
use thiserror::Error;

use super::kafka_settings::{Mechanism, Protocol, Security};

/// With a shorter timeout librdkafka takes a busy broker for a dead one.
const MIN_SOCKET_TIMEOUT: Millis = Millis(2_000);

/// Why `security` cannot be used. The caller names the section.
#[derive(Debug, Error)]
pub enum SecurityError {
    #[error(
        "security: this build has no TLS and no SASL for Kafka; use a package, or build with `cargo build --release \
         --features kafka-tls` (needs OpenSSL's headers: on Debian `apt-get install libssl-dev pkg-config`)"
    )]
    NeedsTls,
    #[error("security.login: this protocol needs one")]
    NoLogin,
    #[error("security.login: {0}")]
    Secret(#[from] SecretError),
    #[error("security.{key}: cannot read {}: {error}", file.display())]
    File { key: &'static str, file: PathBuf, error: std::io::Error },
}

/// The configuration that all clients share. `deadline` limits one request. Relative paths start at `folder`.
pub fn client_config(
    brokers: &[String],
    security: Option<&Security>,
    deadline: Millis,
    folder: &Path,
) -> Result<ClientConfig, SecurityError> {
    let mut config = ClientConfig::new();
    let socket_timeout = deadline.max(MIN_SOCKET_TIMEOUT);
    config
        .set("bootstrap.servers", brokers.join(","))
        .set("client.id", "holdfast")
        // An automatically created topic would have the wrong number of partitions and the wrong retention.
        .set("allow.auto.create.topics", "false")
        .set("socket.timeout.ms", socket_timeout.0.to_string())
        .set("socket.connection.setup.timeout.ms", socket_timeout.0.to_string())
        .set("socket.keepalive.enable", "true")
        // A broker that has vanished sends no error, which would make the client look for the new leaders.
        .set("topic.metadata.refresh.interval.ms", "2000")
        .set("metadata.max.age.ms", "900000")
        .set("reconnect.backoff.ms", "50")
        .set("reconnect.backoff.max.ms", "1000")
        .set_log_level(RDKafkaLogLevel::Warning);
    if let Some(security) = security {
        security.apply(&mut config, folder)?;
    }
    Ok(config)
}

impl Security {
    fn apply(&self, config: &mut ClientConfig, folder: &Path) -> Result<(), SecurityError> {
        if !cfg!(feature = "kafka-tls") {
            return Err(SecurityError::NeedsTls);
        }
        let protocol = match self.protocol {
            Protocol::Ssl => "ssl",
            Protocol::SaslPlaintext => "sasl_plaintext",
            Protocol::SaslSsl => "sasl_ssl",
        };
        config.set("security.protocol", protocol);
        if ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().all(|name| std::env::var_os(name).is_none()) {
            // A bundled OpenSSL does not know where this system keeps its authorities.
            config.set("ssl.ca.location", "probe");
        }
        let files = [
            ("authority", "ssl.ca.location", &self.authority),
            ("certificate", "ssl.certificate.location", &self.certificate),
            ("key", "ssl.key.location", &self.key),
        ];
        for (key, property, file) in files {
            if let Some(file) = file {
                let file = folder.join(file);
                config.set(property, file.to_string_lossy());
                // OpenSSL's own error would not name the file.
                File::open(&file).map_err(|error| SecurityError::File { key, file, error })?;
            }
        }
        let wants_login = self.protocol != Protocol::Ssl;
        let Some(login) = &self.login else {
            return if wants_login { Err(SecurityError::NoLogin) } else { Ok(()) };
        };
        let mechanism = match login.mechanism {
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::ScramSha512 => "SCRAM-SHA-512",
        };
        config
            .set("sasl.mechanism", mechanism)
            .set("sasl.username", &login.user)
            .set("sasl.password", login.password.reveal(folder)?);
        Ok(())
    }
}

/// Connects once more to learn why that fails: a request only says "transport failure", also for a wrong password or
/// certificate. `client` is from `client_config`. Blocks for up to two seconds.
pub fn connection_failure(client: &ClientConfig) -> Option<String> {
    let mut config = client.clone();
    // Connects at once, without a request.
    config.set("enable.sparse.connections", "false");
    let consumer: BaseConsumer<FirstFailure> = config.create_with_context(FirstFailure::default()).ok()?;
    let (begun, failure) = (instant(), &consumer.context().0);
    while failure.get().is_none() {
        consumer.poll(MIN_SOCKET_TIMEOUT.duration().checked_sub(begun.elapsed())?);
    }
    failure.get().cloned()
}

#[derive(Default)]
struct FirstFailure(OnceLock<String>);

impl ClientContext for FirstFailure {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            // Without the timing at its end, the same failure always has the same text.
            let reason = reason.rsplit_once(" (after ").map_or(reason, |(reason, _)| reason);
            self.0.get_or_init(|| reason.replace("ssl.ca.location", "security.authority"));
        }
    }
}

impl ConsumerContext for FirstFailure {}
