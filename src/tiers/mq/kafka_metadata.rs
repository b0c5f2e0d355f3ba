//! The thread that reads from Kafka where logs begin and end, wakes the callers that wait for batches, and replaces the
//! clients when the topic has been replaced.
//!
//! Invariant: the returned ends were true at some moment after the call. A missing topic is created again. A log that
//! ends earlier than before is another log, and nothing that was prefetched from the old one is returned. A partition
//! without a reachable leader delays no other: it is queried separately.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::producer::Producer;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tracing::{error, info, warn};

use super::Offset;
use super::kafka_clients::{ActiveClients, KafkaClients, KafkaContext, Suspicion};
use super::kafka_error::{KafkaMqError, error_text, unavailable};
use super::kafka_polls::EndPolls;
use super::kafka_reader::KafkaReader;
use super::kafka_settings::Settings;
use super::kafka_topic::{self, TopicMetadata};
use super::kafka_unverified::{UnverifiedAppend, UnverifiedAppends, verify};
use super::waits::Waits;
use crate::TierError;

/// The interval of its periodic work.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// The pause between two checks whether the topic exists.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// The pause between two replacements of the consumers because a partition makes no progress: each makes a slow Kafka
/// even slower.
const CONSUMER_REPLACEMENT_INTERVAL: Duration = Duration::from_secs(20);
/// Concurrent separate queries; others wait.
const MAX_SEPARATE_QUERIES: usize = 8;
/// librdkafka's work for a query grows with the square of its partitions.
pub(super) const LEADERS_AT_ONCE: usize = 128;
/// Limit for flushing pending batches when this process ends.
const SHUTDOWN_FLUSH: Duration = Duration::from_secs(1);

/// Where a partition's log begins and ends (Kafka: log start offset and high watermark).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnds {
    pub low: Offset,
    pub end: Offset,
}

impl LogEnds {
    fn from_raw(low: i64, end: i64) -> EndsReply {
        match (Offset::try_from(low), Offset::try_from(end)) {
            (Ok(low), Ok(end)) if low <= end => Ok(Self { low, end }),
            _ => Err(unavailable(format!("Kafka's log goes from {low} to {end}: it was replaced during the query"))),
        }
    }
}

pub type EndsReply = Result<LogEnds, TierError>;
pub type WaitReply = oneshot::Sender<Result<(), TierError>>;

type EndsCallers = Vec<oneshot::Sender<EndsReply>>;

/// The callers that wait for a separate query of a partition.
#[derive(Default)]
struct SeparateQuery {
    waiting: EndsCallers,
    /// These called after the query had been sent, so its result may be too old for them.
    too_late: EndsCallers,
}

pub enum MetadataCommand {
    ReadEnds(PartitionId, oneshot::Sender<EndsReply>),
    /// The result of a separate query.
    SeparateResult(PartitionId, EndsReply),
    /// A batch has arrived, or a caller has begun to wait.
    CheckWaits(PartitionId),
    /// Kafka has acknowledged a batch of this process.
    Published(PartitionId),
    Suspect(Suspicion),
    Verify(UnverifiedAppend),
    Stop,
}

pub struct MetadataWorker {
    pub settings: Arc<Settings>,
    pub partitions: u16,
    pub folder: PathBuf,
    pub current: Arc<ActiveClients>,
    pub waits: Arc<Mutex<Waits<WaitReply>>>,
    pub sender: Sender<MetadataCommand>,
    pub commands: Receiver<MetadataCommand>,
    pub runtime: Handle,
    pub state: MetadataState,
}

pub struct MetadataState {
    /// Partitions whose last query failed. They are queried separately.
    failing: BTreeSet<PartitionId>,
    /// Separate queries in progress.
    separate: BTreeMap<PartitionId, SeparateQuery>,
    separate_permits: Arc<Semaphore>,
    /// The last known end of each log.
    ends: BTreeMap<PartitionId, Offset>,
    polls: EndPolls,
    suspicion: Option<Suspicion>,
    topic_checked: Option<Instant>,
    consumers_replaced: Option<Instant>,
    waits_checked: Option<Instant>,
    cleaned_up: Option<Instant>,
    /// Replaced clients, dropped once they are no longer in use.
    retired: Vec<Arc<KafkaClients>>,
}

impl Default for MetadataState {
    fn default() -> Self {
        Self {
            failing: BTreeSet::new(),
            separate: BTreeMap::new(),
            separate_permits: Arc::new(Semaphore::new(MAX_SEPARATE_QUERIES)),
            ends: BTreeMap::new(),
            polls: EndPolls::default(),
            suspicion: None,
            topic_checked: None,
            consumers_replaced: None,
            waits_checked: None,
            cleaned_up: None,
            retired: Vec::new(),
        }
    }
}

/// The commands that are processed together.
#[derive(Default)]
struct PendingCommands {
    queries: BTreeMap<PartitionId, EndsCallers>,
    unverified: UnverifiedAppends,
    /// Partitions whose waits may be over.
    checked: BTreeSet<PartitionId>,
    stop: bool,
}

fn is_due(last: Option<Instant>, every: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= every)
}

impl MetadataWorker {
    pub fn run(mut self) {
        loop {
            let pending = self.next_commands();
            if pending.stop {
                break;
            }
            self.process(pending);
            self.check_suspicion();
            self.clean_up();
        }
        let lost = lock(&self.waits).take_all();
        lost.into_iter().for_each(|waiter| drop(waiter.send(Err(unavailable("Kafka's clients have ended")))));
        // If the flush fails, the publishers are told that the outcome is unknown.
        let _ = self.current.get().producer.flush(SHUTDOWN_FLUSH);
    }

    fn next_commands(&mut self) -> PendingCommands {
        let mut pending = PendingCommands::default();
        let patience = match lock(&self.waits).is_empty() {
            true => IDLE_TICK,
            false => {
                let passed = self.state.waits_checked.map_or(Duration::ZERO, |checked| checked.elapsed());
                self.settings.watch_interval.duration().saturating_sub(passed).min(IDLE_TICK)
            }
        };
        match self.commands.recv_timeout(patience) {
            Ok(first) => self.add_command(first, &mut pending),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => pending.stop = true,
        }
        while let Ok(more) = self.commands.try_recv() {
            self.add_command(more, &mut pending);
        }
        pending
    }

    fn add_command(&mut self, command: MetadataCommand, pending: &mut PendingCommands) {
        match command {
            MetadataCommand::ReadEnds(partition, answer) => pending.queries.entry(partition).or_default().push(answer),
            MetadataCommand::SeparateResult(partition, ends_reply) => {
                let SeparateQuery { waiting, too_late } = self.state.separate.remove(&partition).unwrap_or_default();
                self.on_ends(partition, ends_reply, waiting);
                if !too_late.is_empty() {
                    pending.queries.entry(partition).or_default().extend(too_late);
                }
            }
            MetadataCommand::CheckWaits(partition) => {
                self.state.polls.stirred(partition);
                pending.checked.insert(partition);
            }
            MetadataCommand::Published(partition) => self.state.polls.stirred(partition),
            MetadataCommand::Suspect(suspicion) => self.state.suspicion = self.state.suspicion.max(Some(suspicion)),
            MetadataCommand::Verify(unverified) => {
                pending.unverified.entry(unverified.partition()).or_default().push(unverified)
            }
            MetadataCommand::Stop => pending.stop = true,
        }
    }

    /// Queries the ends once for all callers.
    fn process(&mut self, pending: PendingCommands) {
        let PendingCommands { mut queries, unverified, checked, .. } = pending;
        for (partition, unverified) in unverified {
            self.runtime.spawn(verify(self.reader(), partition, unverified));
        }
        // Skip partitions whose callers have all stopped waiting.
        queries.retain(|_, waiting| waiting.iter().any(|answer| !answer.is_closed()));
        let mut awaited: Vec<_> = checked.into_iter().filter(|partition| lock(&self.waits).has(*partition)).collect();
        if is_due(self.state.waits_checked, self.settings.watch_interval.duration()) {
            self.state.waits_checked = Some(instant());
            awaited.extend(self.state.polls.next_round(lock(&self.waits).partitions()));
        }
        for partition in awaited {
            queries.entry(partition).or_default();
        }
        let (separate, combined): (BTreeMap<_, _>, BTreeMap<_, _>) =
            queries.into_iter().partition(|(partition, _)| self.state.failing.contains(partition));
        for (partition, waiting) in separate {
            self.query_separately(partition, waiting);
        }
        if !combined.is_empty() {
            self.query_together(combined);
        }
    }

    fn reader(&self) -> KafkaReader {
        KafkaReader {
            current: self.current.clone(),
            settings: self.settings.clone(),
            metadata: self.sender.clone(),
            runtime: self.runtime.clone(),
        }
    }

    fn query_together(&mut self, queries: BTreeMap<PartitionId, EndsCallers>) {
        let clients = self.current.get();
        // Half of the callers' deadline; the other half is left for separate queries.
        let patience = self.settings.deadline.duration() / 2;
        match query_ends(&clients.metadata_consumer, &self.settings.topic, queries.keys().copied(), patience) {
            Ok(mut found) => {
                for (partition, waiting) in queries {
                    let nothing = || Err(unavailable("Kafka's reply lacks the partition"));
                    let ends_reply = found.remove(&partition).unwrap_or_else(nothing);
                    self.on_ends(partition, ends_reply, waiting);
                }
            }
            // At least one of the partitions has failed.
            Err(_) => {
                for (partition, waiting) in queries {
                    self.query_separately(partition, waiting);
                }
            }
        }
    }

    fn query_separately(&mut self, partition: PartitionId, waiting: EndsCallers) {
        self.state.failing.insert(partition);
        if let Some(separate) = self.state.separate.get_mut(&partition) {
            separate.too_late.retain(|answer| !answer.is_closed());
            separate.too_late.extend(waiting);
            return;
        }
        self.state.separate.insert(partition, SeparateQuery { waiting, too_late: Vec::new() });
        let (settings, consumer) = (self.settings.clone(), self.current.get().metadata_consumer.clone());
        let (permits, sender, runtime) =
            (self.state.separate_permits.clone(), self.sender.clone(), self.runtime.clone());
        self.runtime.spawn(async move {
            // The semaphore is never closed.
            let _permit = permits.acquire_owned().await;
            let query = runtime.spawn_blocking(move || {
                let (topic, number) = (&settings.topic, i32::from(partition.0));
                consumer.fetch_watermarks(topic, number, settings.deadline.duration())
            });
            let ends_reply = match query.await {
                Ok(Ok((low, end))) => LogEnds::from_raw(low, end),
                Ok(Err(failure)) => {
                    Err(unavailable(format!("cannot read the log's end from Kafka: {}", error_text(&failure))))
                }
                Err(failure) => Err(unavailable(failure)),
            };
            // The worker ends last, so this cannot fail.
            let _ = sender.send(MetadataCommand::SeparateResult(partition, ends_reply));
        });
    }

    /// Processes a partition's new ends.
    fn on_ends(&mut self, partition: PartitionId, ends_reply: EndsReply, waiting: EndsCallers) {
        match &ends_reply {
            Ok(LogEnds { end, .. }) => {
                self.state.failing.remove(&partition);
                self.state.polls.asked(partition);
                let previous = self.state.ends.insert(partition, *end);
                if let Some(previous) = previous.filter(|previous| end < previous) {
                    error!(%partition, previous, end, "kafka's log lost its end; replacing the clients");
                    // Replace the clients before any caller learns the new end.
                    self.replace_clients();
                }
            }
            Err(_) => {
                self.state.failing.insert(partition);
                self.state.suspicion = self.state.suspicion.max(Some(Suspicion::TopicMissing));
            }
        }
        self.wake(partition, &ends_reply);
        // A caller may have stopped waiting.
        waiting.into_iter().for_each(|answer| drop(answer.send(ends_reply.clone())));
    }

    fn wake(&self, partition: PartitionId, ends_reply: &EndsReply) {
        let mut waits = lock(&self.waits);
        let (over, result) = match ends_reply {
            Ok(LogEnds { end: 0, .. }) => return,
            Ok(LogEnds { end, .. }) => (waits.arrived(partition, end - 1), Ok(())),
            Err(error) => (waits.failed(partition, 0), Err(error.clone())),
        };
        // A caller may have stopped waiting.
        over.into_iter().for_each(|waiter| drop(waiter.send(result.clone())));
    }

    /// Checks the topic if there is a suspicion.
    fn check_suspicion(&mut self) {
        let Some(suspicion) = self.state.suspicion else { return };
        if !is_due(self.state.topic_checked, CHECK_INTERVAL) {
            return;
        }
        self.state.topic_checked = Some(instant());
        let clients = self.current.get();
        let patience = self.settings.deadline.duration().min(Duration::from_secs(1));
        match kafka_topic::find(clients.metadata_consumer.client(), &self.settings, patience) {
            // Mild suspicions are checked again after the next failed call, serious ones until the check succeeds.
            Err(_) => {
                if suspicion <= Suspicion::NoProgress {
                    self.state.suspicion = None;
                }
            }
            Ok(TopicMetadata::Exists { .. }) => {
                self.state.suspicion = None;
                match suspicion {
                    Suspicion::TopicMissing => {}
                    Suspicion::NoProgress => self.replace_consumers(),
                    Suspicion::ProducerFailed | Suspicion::LogReplaced => self.replace_clients(),
                }
            }
            Ok(TopicMetadata::Missing) => self.recreate_topic(),
        }
    }

    fn recreate_topic(&mut self) {
        match kafka_topic::create_if_missing(&self.settings, self.partitions, &self.folder) {
            Ok(()) => {
                let topic = &self.settings.topic;
                error!(
                    topic,
                    "kafka's topic was missing and has been created again; its batches are lost unless kv has them"
                );
                self.state.suspicion = None;
                self.replace_clients();
            }
            Err(problem) => warn!(%problem, "kafka's topic is missing and cannot be created"),
        }
    }

    fn replace_clients(&mut self) {
        let Self { settings, folder, sender, .. } = &*self;
        let clients = KafkaClients::new(settings, usize::from(self.partitions), folder, sender);
        if self.activate(clients, Suspicion::ProducerFailed) {
            self.state.ends.clear();
        }
    }

    /// Replaces the consumers only: the log and the producer are unaffected.
    fn replace_consumers(&mut self) {
        if !is_due(self.state.consumers_replaced, CONSUMER_REPLACEMENT_INTERVAL) {
            return;
        }
        self.state.consumers_replaced = Some(instant());
        let Self { settings, folder, sender, .. } = &*self;
        let producer = self.current.get().producer.clone();
        let clients =
            KafkaClients::with_new_consumers(producer, settings, usize::from(self.partitions), folder, sender);
        self.activate(clients, Suspicion::NoProgress);
    }

    fn activate(&mut self, clients: Result<KafkaClients, KafkaMqError>, why: Suspicion) -> bool {
        match clients {
            Ok(clients) => {
                self.state.retired.push(self.current.replace(clients));
                info!(?why, "replaced the kafka clients");
                true
            }
            Err(problem) => {
                error!(%problem, "cannot create new kafka clients");
                self.state.suspicion = Some(why);
                false
            }
        }
    }

    /// Periodic clean-up.
    fn clean_up(&mut self) {
        let retired = std::mem::take(&mut self.state.retired);
        let (unused, used): (Vec<_>, _) = retired.into_iter().partition(|clients| Arc::strong_count(clients) == 1);
        self.state.retired = used;
        if !unused.is_empty() {
            // Closing their connections may take a while.
            self.runtime.spawn_blocking(move || drop(unused));
        }
        if !is_due(self.state.cleaned_up, IDLE_TICK) {
            return;
        }
        self.state.cleaned_up = Some(instant());
        let clients = self.current.get();
        // Only events arrive here; batches arrive in the queues of their partitions.
        while clients.consumer.poll(Duration::ZERO).is_some() {}
        while clients.metadata_consumer.poll(Duration::ZERO).is_some() {}
        let topic = &self.settings.topic;
        for (partition, place) in clients.readers.iter().enumerate() {
            place.release_if_idle(&clients.consumer, topic, partition, self.settings.idle_after.duration());
        }
    }
}

type PartitionOffsets = BTreeMap<i32, Result<i64, TierError>>;

/// The list's own search compares the topic of every entry.
fn offsets_in(list: &TopicPartitionList) -> PartitionOffsets {
    let offsets = list.elements().into_iter().map(|found| {
        let offset = |()| found.offset().to_raw().ok_or_else(|| unavailable("Kafka's reply lacks the offset"));
        (found.partition(), found.error().map_err(|error| unavailable(error_text(&error))).and_then(offset))
    });
    offsets.collect()
}

/// Queries the leaders of these partitions.
pub(super) fn query_ends(
    consumer: &BaseConsumer<KafkaContext>,
    topic: &str,
    partitions: impl Iterator<Item = PartitionId> + Clone,
    patience: Duration,
) -> KafkaResult<BTreeMap<PartitionId, EndsReply>> {
    use rdkafka::Offset::{Beginning, End};
    let ask = |what: rdkafka::Offset| -> KafkaResult<PartitionOffsets> {
        let mut list = TopicPartitionList::new();
        for partition in partitions.clone() {
            list.add_partition_offset(topic, i32::from(partition.0), what)?;
        }
        // Kafka's protocol accepts these two special values instead of a timestamp.
        consumer.offsets_for_times(list, patience).map(|list| offsets_in(&list))
    };
    // Query the beginning first: it can never be after an end that is queried later.
    let (lows, ends) = (ask(Beginning)?, ask(End)?);
    let offset = |offsets: &PartitionOffsets, partition: PartitionId| {
        offsets.get(&i32::from(partition.0)).cloned().ok_or_else(|| unavailable("Kafka's reply lacks the partition"))?
    };
    let ends_of = |partition: PartitionId| LogEnds::from_raw(offset(&lows, partition)?, offset(&ends, partition)?);
    Ok(partitions.clone().map(|partition| (partition, ends_of(partition))).collect())
}
