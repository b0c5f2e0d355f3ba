//! This process's librdkafka clients, one producer and two consumers, and their replacement by a new generation.
//!
//! Invariant: nothing is published through a retired producer, and the outcome of its pending batches is reported as
//! unknown. If the log has been replaced, the clients are replaced, too, because an idempotent producer's id has no
//! meaning in another log.

use std::path::Path;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Instant;

use holdfast_model::id::PartitionId;
use holdfast_runtime::byte_budget::ByteReservation;
use holdfast_runtime::locks::{lock, read, write};
use rdkafka::ClientContext;
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{Producer, ProducerContext, PurgeConfig, ThreadedProducer};
use tokio::sync::oneshot;
use tracing::{debug, error};

use super::Offset;
use super::kafka_error::{KafkaMqError, error_text, unavailable};
use super::kafka_metadata::MetadataCommand;
use super::kafka_reader::SharedReader;
use super::kafka_settings::Settings;
use super::kafka_unverified::{self, UnverifiedAppend};
use crate::TierError;

/// A batch that has been handed to librdkafka: the caller that waits for its offset, and its share of the memory limit.
pub struct PendingPublication {
    pub partition: usize,
    pub reply: oneshot::Sender<Result<Offset, TierError>>,
    pub memory: ByteReservation,
}

impl PendingPublication {
    pub fn complete(self, result: Result<Offset, TierError>) {
        // Free the memory first: the caller may publish more at once.
        drop(self.memory);
        // The publisher may have stopped waiting.
        let _ = self.reply.send(result);
    }

    /// The publisher has stopped waiting, or its deadline has certainly passed if the batch was sent before `begun`.
    pub fn is_abandoned(&self, begun: Instant, settings: &Settings) -> bool {
        self.reply.is_closed() || begun.elapsed() >= settings.publish_deadline.duration()
    }
}

/// Receives librdkafka's callbacks.
pub struct KafkaContext {
    /// The highest acknowledged offset of each partition.
    acknowledged: Vec<Mutex<Option<Offset>>>,
    metadata: Sender<MetadataCommand>,
}

impl KafkaContext {
    fn new(partitions: usize, metadata: &Sender<MetadataCommand>) -> Self {
        Self { acknowledged: (0..partitions).map(|_| Mutex::default()).collect(), metadata: metadata.clone() }
    }

    fn suspect(&self, suspicion: Suspicion) {
        // The metadata worker ends last, so this cannot fail.
        let _ = self.metadata.send(MetadataCommand::Suspect(suspicion));
    }

    fn acknowledged_offset(&self, partition: usize, offset: i64) -> Result<Offset, TierError> {
        let offset =
            Offset::try_from(offset).map_err(|_| unavailable("published, but Kafka did not return the offset"))?;
        let mut highest = lock(&self.acknowledged[partition]);
        if highest.is_some_and(|highest| offset <= highest) {
            // The log has been replaced. Its broker may confuse this producer with another one of the same id, so the
            // batch at this offset may be a different one.
            self.suspect(Suspicion::LogReplaced);
            return Err(unavailable("Kafka's log lost its end; the outcome is unknown"));
        }
        *highest = Some(offset);
        // The metadata worker ends last, so this cannot fail.
        let _ = self.metadata.send(MetadataCommand::Published(PartitionId(partition as u16)));
        Ok(offset)
    }

    fn publish_error(&self, failure: &KafkaError) -> TierError {
        use RDKafkaErrorCode as Code;
        let suspicion = match failure.rdkafka_error_code() {
            Some(Code::Fatal | Code::OutOfOrderSequenceNumber | Code::UnknownProducerId) => Suspicion::ProducerFailed,
            _ => Suspicion::TopicMissing,
        };
        self.suspect(suspicion);
        match failure.rdkafka_error_code() {
            Some(Code::MessageTimedOut) => unavailable("not acknowledged in time; the batch may still be published"),
            Some(Code::PurgeQueue | Code::PurgeInflight) => {
                unavailable("the Kafka clients were replaced; the outcome is unknown")
            }
            _ => unavailable(format!("{}; the outcome is unknown", error_text(failure))),
        }
    }
}

/// Why the topic should be checked. Later variants are more serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suspicion {
    /// The topic may be missing.
    TopicMissing,
    /// The consumer gets nothing from a partition that has more batches.
    NoProgress,
    /// The producer has failed permanently.
    ProducerFailed,
    /// The log may have been replaced.
    LogReplaced,
}

impl ClientContext for KafkaContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        // Failures show in the results of calls, and unreachable brokers are logged there.
        match level {
            RDKafkaLogLevel::Emerg | RDKafkaLogLevel::Alert | RDKafkaLogLevel::Critical => {
                error!(facility, message, "librdkafka");
            }
            _ => debug!(facility, message, "librdkafka"),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        debug!(%error, reason, "librdkafka");
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::Fatal) {
            self.suspect(Suspicion::ProducerFailed);
        }
    }
}

impl ConsumerContext for KafkaContext {}

impl ProducerContext for KafkaContext {
    type DeliveryOpaque = Box<PendingPublication>;

    fn delivery(&self, delivered: &DeliveryResult<'_>, publication: Box<PendingPublication>) {
        let result = match delivered {
            Ok(message) if kafka_unverified::needs_verification(message) => {
                // If the metadata worker has ended, dropping the message reports an unknown outcome.
                let _ = self.metadata.send(MetadataCommand::Verify(UnverifiedAppend::new(publication, message)));
                return;
            }
            Ok(message) => self.acknowledged_offset(publication.partition, message.offset()),
            Err((failure, _)) => Err(self.publish_error(failure)),
        };
        publication.complete(result);
    }
}

/// One generation of clients, replaced together.
pub struct KafkaClients {
    pub producer: Arc<ThreadedProducer<KafkaContext>>,
    pub consumer: Arc<BaseConsumer<KafkaContext>>,
    /// Reads where logs begin and end, and no batches: a broker answers the requests of a connection in order, so on
    /// the connection of a consumer that waits for batches each request would wait, too.
    pub metadata_consumer: Arc<BaseConsumer<KafkaContext>>,
    /// The read position of each partition.
    pub readers: Vec<SharedReader>,
}

impl KafkaClients {
    pub fn new(
        settings: &Settings,
        partitions: usize,
        folder: &Path,
        metadata: &Sender<MetadataCommand>,
    ) -> Result<Self, KafkaMqError> {
        let config = settings.producer(&settings.client(folder)?);
        let producer = ThreadedProducer::from_config_and_context(&config, KafkaContext::new(partitions, metadata));
        let producer = Arc::new(producer.map_err(KafkaMqError::Client)?);
        Self::with_new_consumers(producer, settings, partitions, folder, metadata)
    }

    /// Keeps the producer, and creates new consumers.
    pub fn with_new_consumers(
        producer: Arc<ThreadedProducer<KafkaContext>>,
        settings: &Settings,
        partitions: usize,
        folder: &Path,
        metadata: &Sender<MetadataCommand>,
    ) -> Result<Self, KafkaMqError> {
        let config = settings.consumer(&settings.client(folder)?);
        let consumer = || BaseConsumer::from_config_and_context(&config, KafkaContext::new(partitions, metadata));
        Ok(Self {
            producer,
            consumer: Arc::new(consumer().map_err(KafkaMqError::Client)?),
            metadata_consumer: Arc::new(consumer().map_err(KafkaMqError::Client)?),
            readers: (0..partitions).map(|_| SharedReader::default()).collect(),
        })
    }
}

/// The clients in use.
pub struct ActiveClients(RwLock<Arc<KafkaClients>>);

impl ActiveClients {
    pub fn new(clients: KafkaClients) -> Self {
        Self(RwLock::new(Arc::new(clients)))
    }

    pub fn get(&self) -> Arc<KafkaClients> {
        read(&self.0).clone()
    }

    pub fn is_active(&self, clients: &Arc<KafkaClients>) -> bool {
        Arc::ptr_eq(&read(&self.0), clients)
    }

    /// Runs `work` on the current clients, and keeps them from being retired meanwhile.
    pub fn with<T>(&self, work: impl FnOnce(&KafkaClients) -> T) -> T {
        work(&read(&self.0))
    }

    /// Replaces the clients and returns the previous ones.
    pub fn replace(&self, clients: KafkaClients) -> Arc<KafkaClients> {
        let mut current = write(&self.0);
        if !Arc::ptr_eq(&current.producer, &clients.producer) {
            // Purge the old producer before the new one is used, so that no old batch is published after a new one.
            current.producer.purge(PurgeConfig::default().queue().inflight());
        }
        std::mem::replace(&mut current, Arc::new(clients))
    }
}
