//! The message queue in Kafka: each batch is one record of the topic's partition of the same number.
//!
//! Invariant: the log keeps the order of this process's publish calls. A batch is acknowledged only when all in-sync
//! replicas have it. Offsets are Kafka's own; they are dense because no transactions are used.
//!
//! The number of threads does not depend on the number of partitions: librdkafka has one for each of the three clients
//! and one for each broker of each client, and holdfast has one, which reads where logs begin and end
//! (`kafka_metadata`).
//!
//! After an outage a publication is either acknowledged or its outcome is unknown. Then the batch may be in the log,
//! even twice; spans reveal duplicates. If the topic is gone, it is created again and its offsets begin at zero, which
//! readers recognise by `low` and `end` below the offset that they asked for. If a broker claims that it already had a
//! batch, the batch is looked up in the log before it counts as acknowledged (`kafka_unverified`).

use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::lock;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::kafka_clients::{ActiveClients, KafkaClients};
pub use super::kafka_connection::{SecurityError, client_config, connection_failure};
pub use super::kafka_error::KafkaMqError;
use super::kafka_error::unavailable;
use super::kafka_metadata::{LEADERS_AT_ONCE, MetadataCommand, MetadataState, MetadataWorker, WaitReply, query_ends};
use super::kafka_publisher::KafkaPublisher;
use super::kafka_reader::KafkaReader;
use super::kafka_settings::Settings;
use super::kafka_stamp::TopicStamp;
use super::kafka_topic;
pub use super::kafka_topic_id::topic_id;
use super::kafka_trimmer::Trimmer;
use super::waits::{WaitId, Waits};
use super::{Mq, MqRead, Offset};
use crate::ownership::Ownership;
use crate::replicas::Replicas;
use crate::{TierError, TierFuture, TierUsage};

/// The message queue in Kafka.
pub struct KafkaMq {
    publisher: KafkaPublisher,
    reader: KafkaReader,
    trimmer: Arc<Trimmer>,
    stamp: Arc<TopicStamp>,
    waits: Arc<Mutex<Waits<WaitReply>>>,
    metadata: Sender<MetadataCommand>,
}

impl KafkaMq {
    /// Calls `check`, then `open`.
    pub async fn connect(settings: Settings, partitions: u16, folder: &Path) -> Result<Self, KafkaMqError> {
        Self::check(&settings, partitions, folder).await?;
        Self::open(settings, partitions, folder)
    }

    /// Checks the topic's configuration, or creates the topic if it is missing. Returns recommendations. Must be called
    /// within a tokio runtime. Relative paths of secrets start at `folder`.
    pub async fn check(settings: &Settings, partitions: u16, folder: &Path) -> Result<Vec<String>, KafkaMqError> {
        let (copy, folder) = (settings.clone(), folder.to_owned());
        let ensuring = Handle::current().spawn_blocking(move || kafka_topic::ensure(&copy, partitions, &folder));
        ensuring.await.unwrap_or_else(|error| {
            let (brokers, reason) = (settings.brokers.join(", "), error.to_string());
            Err(KafkaMqError::Unreachable { brokers, reason })
        })
    }

    /// Equal for all processes that use the same Kafka. `None`: Kafka does not say.
    pub async fn id(settings: &Settings, folder: &Path) -> Option<String> {
        let settings = settings.clone();
        let folder = folder.to_owned();
        Handle::current().spawn_blocking(move || kafka_topic::id(&settings, &folder)).await.ok()?
    }

    pub async fn replicas(settings: &Settings, folder: &Path) -> Replicas {
        let settings = settings.clone();
        let folder = folder.to_owned();
        let asked = Handle::current().spawn_blocking(move || kafka_topic::replicas(&settings, &folder));
        asked.await.ok().flatten().unwrap_or(Replicas::Unknown)
    }

    /// Does not connect yet: calls fail until a broker is reachable. Must be called within a tokio runtime, which then
    /// runs seeks and trims.
    pub fn open(settings: Settings, partitions: u16, folder: &Path) -> Result<Self, KafkaMqError> {
        let (settings, folder, runtime) = (Arc::new(settings), folder.to_owned(), Handle::current());
        let (metadata, commands) = channel();
        let clients = KafkaClients::new(&settings, usize::from(partitions), &folder, &metadata)?;
        let current = Arc::new(ActiveClients::new(clients));
        let waits = Arc::<Mutex<Waits<WaitReply>>>::default();
        let worker = MetadataWorker {
            settings: settings.clone(),
            partitions,
            folder: folder.clone(),
            current: current.clone(),
            waits: waits.clone(),
            sender: metadata.clone(),
            commands,
            runtime: runtime.clone(),
            state: MetadataState::default(),
        };
        let started = thread::Builder::new().name("kafka metadata".into()).spawn(move || worker.run());
        started.map_err(|error| KafkaMqError::Unreachable {
            brokers: settings.brokers.join(", "),
            reason: format!("no thread for it: {error}"),
        })?;
        let stamp = Arc::new(TopicStamp::new(settings.clone(), folder.clone()));
        Ok(Self {
            publisher: KafkaPublisher::new(current.clone(), settings.clone(), stamp.ownership.clone()),
            stamp,
            reader: KafkaReader {
                current,
                settings: settings.clone(),
                metadata: metadata.clone(),
                runtime: runtime.clone(),
            },
            trimmer: Arc::new(Trimmer::new(settings, folder, runtime)),
            waits,
            metadata,
        })
    }

    pub fn ownership(&self) -> &Arc<Ownership> {
        &self.stamp.ownership
    }

    /// Reads the stamp. The next batch makes one, if the cluster is known.
    pub async fn stamp(&self) -> Result<(), TierError> {
        let (stamp, clients) = (self.stamp.clone(), self.reader.current.get());
        self.reader.runtime.spawn_blocking(move || stamp.read(&clients)).await.map_err(unavailable)?
    }

    /// Tells the topic from those of its name in other Kafkas, even with the same cluster id. 0: the brokers are too old to have one.
    pub async fn topic_id(&self) -> Option<u64> {
        let (clients, settings) = (self.reader.current.get(), self.reader.settings.clone());
        let ask = move || topic_id(&clients.metadata_consumer, &settings.topic, settings.deadline.duration());
        self.reader.runtime.spawn_blocking(ask).await.ok()?
    }

    /// Fails unless the leaders of all partitions answer in time. Reads do not wait for it.
    pub async fn reach_leaders(&self, timeout: Duration) -> Result<(), TierError> {
        let (clients, settings) = (self.reader.current.get(), self.reader.settings.clone());
        let asked = self.reader.runtime.spawn_blocking(move || {
            let partitions: Vec<_> = (0..clients.readers.len() as u16).map(PartitionId).collect();
            partitions.chunks(LEADERS_AT_ONCE).try_for_each(|some| {
                let found = query_ends(&clients.metadata_consumer, &settings.topic, some.iter().copied(), timeout);
                found.map_err(unavailable)?.into_values().try_for_each(|ends| ends.map(drop))
            })
        });
        asked.await.map_err(unavailable)?
    }

    /// Memory of this process only; brokers report their own usage.
    pub fn usage(&self) -> TierUsage {
        TierUsage { disk_bytes: 0, memory_bytes: self.publisher.under_way() }
    }

    async fn wait(&self, partition: PartitionId, from: Offset) -> Result<(), TierError> {
        let (waiter, arrived) = oneshot::channel();
        let id = lock(&self.waits).add(partition, from, waiter);
        let _open = CancelWaitOnDrop { waits: &self.waits, partition, id };
        let closed = || unavailable("Kafka's clients have ended");
        self.metadata.send(MetadataCommand::CheckWaits(partition)).map_err(|_| closed())?;
        arrived.await.unwrap_or_else(|_| Err(closed()))
    }

    async fn trim_log(&self, partition: PartitionId, before: Offset) -> Result<(), TierError> {
        let ends = self.reader.read_ends(partition).await?;
        let before = before.min(ends.end);
        if before <= ends.low {
            return Ok(());
        }
        self.trimmer.trim(partition, before).await
    }
}

impl Drop for KafkaMq {
    fn drop(&mut self) {
        // The thread may have ended already.
        let _ = self.metadata.send(MetadataCommand::Stop);
    }
}

/// Cancels the wait when its future is dropped.
struct CancelWaitOnDrop<'a> {
    waits: &'a Mutex<Waits<WaitReply>>,
    partition: PartitionId,
    id: WaitId,
}

impl Drop for CancelWaitOnDrop<'_> {
    fn drop(&mut self) {
        lock(self.waits).cancel(self.partition, self.id);
    }
}

impl Mq for KafkaMq {
    fn publish(&self, partition: PartitionId, batch: Batch) -> TierFuture<'static, Offset> {
        self.publisher.publish(partition, &batch).boxed()
    }

    fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> TierFuture<'_, MqRead> {
        self.reader.read(partition, from, max_bytes).boxed()
    }

    fn wait_for_offset(&self, partition: PartitionId, from: Offset) -> TierFuture<'_, ()> {
        self.wait(partition, from).boxed()
    }

    fn trim(&self, partition: PartitionId, before: Offset) -> TierFuture<'_, ()> {
        self.trim_log(partition, before).boxed()
    }
}
