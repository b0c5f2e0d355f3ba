//! Reads partitions from given offsets. Each partition has its own queue of prefetched batches, and seeks only if a
//! read does not continue where the last one ended.
//!
//! Invariant: returned batches are in order, without gaps, and within ends that were read after the call. Batches that
//! were prefetched from a replaced log are never returned.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_model::batch::Batch;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::instant;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use super::kafka_clients::{ActiveClients, KafkaClients, KafkaContext, Suspicion};
use super::kafka_error::{TIER, error_text, unavailable};
use super::kafka_metadata::{LogEnds, MetadataCommand};
use super::kafka_settings::Settings;
use super::{MqRead, Offset};
use crate::TierError;

/// The polling interval, in case a notification is missed.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// Once there are some batches, more are waited for no longer than this.
const MAX_BATCHING_WAIT: Duration = Duration::from_millis(100);
/// After this many deadlines without a batch from a partition that has more, its consumer is replaced. librdkafka
/// aborts requests that take longer than one deadline. After a change of leaders it may keep querying the wrong broker,
/// even after a seek or a new assignment (its issue 5593).
const DEADLINES_WITHOUT_PROGRESS: u32 = 2;

/// A partition's reader, if there is one. It serves one read at a time.
#[derive(Clone, Default)]
pub struct SharedReader(Arc<Mutex<Option<PartitionReader>>>);

type Guard = OwnedMutexGuard<Option<PartitionReader>>;

pub struct PartitionReader {
    queue: PartitionQueue<KafkaContext>,
    /// Batches from the queue that have not been returned, because the caller stopped waiting. They are kept for the
    /// next read: otherwise reads would never finish if Kafka is slower than their deadline.
    held: VecDeque<(Offset, Batch)>,
    held_bytes: usize,
    /// The offset that the queue continues with, after the held batches.
    next: Offset,
    /// False if the queue contained something that cannot be returned. Then the next read starts again and meets it
    /// first.
    can_continue: bool,
    nonempty: Arc<Notify>,
    used: Instant,
    /// How long this reader has waited for existing batches since the last one arrived.
    waited: Duration,
}

impl SharedReader {
    pub fn release_if_idle(
        &self,
        consumer: &BaseConsumer<KafkaContext>,
        topic: &str,
        partition: usize,
        idle_after: Duration,
    ) {
        let Ok(mut reader) = self.0.try_lock() else { return };
        if reader.as_ref().is_some_and(|reader| reader.used.elapsed() >= idle_after) {
            unassign(consumer, topic, partition as i32);
            *reader = None;
        }
    }
}

/// Reads Kafka's log for this process.
pub struct KafkaReader {
    pub current: Arc<ActiveClients>,
    pub settings: Arc<Settings>,
    pub metadata: Sender<MetadataCommand>,
    pub runtime: Handle,
}

/// The result of one attempt to read.
enum ReadAttempt {
    Done(MqRead),
    /// The log has changed since its ends were read.
    LogChanged(TierError),
    /// There are more batches, but none arrive.
    NoProgress,
}

impl KafkaReader {
    pub async fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> Result<MqRead, TierError> {
        let deadline = self.settings.deadline.duration();
        let read = timeout(deadline, self.read_within(partition, from, max_bytes)).await;
        read.unwrap_or_else(|_| Err(unavailable(format!("Kafka returned nothing within {} ms", deadline.as_millis()))))
    }

    /// The ends of the log, as of some moment after the call.
    pub async fn read_ends(&self, partition: PartitionId) -> Result<LogEnds, TierError> {
        let closed = || unavailable("Kafka's clients have ended");
        let (answer, ends) = oneshot::channel();
        self.metadata.send(MetadataCommand::ReadEnds(partition, answer)).map_err(|_| closed())?;
        ends.await.map_err(|_| closed())?
    }

    async fn read_within(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> Result<MqRead, TierError> {
        if from == Offset::MAX {
            // There can be no batch at this offset: the caller only checks Kafka's health, and need not wait for other
            // readers.
            let LogEnds { low, end } = self.read_ends(partition).await?;
            return Ok(MqRead { batches: Vec::new(), low, end });
        }
        let mut tries = 0;
        loop {
            let clients = self.current.get();
            let guard = clients.readers[usize::from(partition.0)].0.clone().lock_owned().await;
            let ends = self.read_ends(partition).await?;
            if !self.current.is_active(&clients) {
                // These clients were replaced meanwhile: their log is gone.
                continue;
            }
            tries += 1;
            let progress_limit = DEADLINES_WITHOUT_PROGRESS * self.settings.deadline.duration();
            let request = ReadRequest { partition, from: from.max(ends.low), ends, max_bytes, progress_limit };
            match self.attempt(&clients, guard, &request).await? {
                ReadAttempt::Done(read) => return Ok(read),
                ReadAttempt::LogChanged(error) if tries >= 3 => return Err(error),
                ReadAttempt::LogChanged(_) => {}
                ReadAttempt::NoProgress => {
                    // The metadata worker ends last, so this cannot fail.
                    let _ = self.metadata.send(MetadataCommand::Suspect(Suspicion::NoProgress));
                    return Err(unavailable("Kafka has more batches but returns none; replacing the consumer"));
                }
            }
        }
    }

    async fn attempt(
        &self,
        clients: &Arc<KafkaClients>,
        guard: Guard,
        request: &ReadRequest,
    ) -> Result<ReadAttempt, TierError> {
        let LogEnds { low, end } = request.ends;
        let empty = MqRead { batches: Vec::new(), low, end };
        if request.from > end {
            return Ok(ReadAttempt::Done(empty));
        }
        // Prepare the reader even at the log's end, so that Kafka notifies it of the next batch at once.
        let mut guard = self.position(clients, guard, request).await?;
        let Some(reader) = guard.as_mut() else { return Err(unavailable("the partition has no reader")) };
        reader.used = instant();
        let filled = reader.fill(empty, request).await;
        if !matches!(filled, Ok(ReadAttempt::Done(_))) {
            // The next read starts with a new reader.
            unassign(&clients.consumer, &self.settings.topic, i32::from(request.partition.0));
            *guard = None;
        }
        filled
    }

    /// Positions the reader at the requested offset.
    async fn position(
        &self,
        clients: &Arc<KafkaClients>,
        mut guard: Guard,
        request: &ReadRequest,
    ) -> Result<Guard, TierError> {
        if guard.as_mut().is_some_and(|reader| reader.continue_at(request.from)) {
            return Ok(guard);
        }
        let (clients, settings, metadata) = (clients.clone(), self.settings.clone(), self.metadata.clone());
        let (partition, from) = (request.partition, request.from);
        // The call blocks on librdkafka's thread. It owns the guard, so no other read can begin before it ends.
        let positioning = self.runtime.spawn_blocking(move || -> KafkaResult<Guard> {
            let moved = match guard.as_mut() {
                Some(reader) if reader.can_continue => {
                    reader.seek(&clients.consumer, &settings, partition, from).is_ok()
                }
                _ => false,
            };
            if !moved {
                *guard = None;
                *guard = Some(PartitionReader::start(&clients.consumer, &settings.topic, partition, from, metadata)?);
            }
            Ok(guard)
        });
        let positioned = positioning.await.map_err(|error| unavailable(error.to_string()))?;
        positioned.map_err(|error| unavailable(error_text(&error)))
    }
}

/// A request to read.
struct ReadRequest {
    partition: PartitionId,
    from: Offset,
    ends: LogEnds,
    max_bytes: usize,
    progress_limit: Duration,
}

fn unassign(consumer: &BaseConsumer<KafkaContext>, topic: &str, partition: i32) {
    let mut list = TopicPartitionList::with_capacity(1);
    list.add_partition(topic, partition);
    // Fails if the partition is not assigned, which is fine.
    let _ = consumer.incremental_unassign(&list);
}

impl PartitionReader {
    fn start(
        consumer: &Arc<BaseConsumer<KafkaContext>>,
        topic: &str,
        partition: PartitionId,
        from: Offset,
        metadata: Sender<MetadataCommand>,
    ) -> KafkaResult<Self> {
        let number = i32::from(partition.0);
        unassign(consumer, topic, number);
        let missing = || KafkaError::Subscription("the partition has no queue".into());
        // Split the queue before the assignment, so that no batch arrives in the shared queue.
        let mut queue = consumer.split_partition_queue(topic, number).ok_or_else(missing)?;
        let nonempty = Arc::new(Notify::new());
        let notifier = nonempty.clone();
        queue.set_nonempty_callback(move || {
            notifier.notify_one();
            // The metadata worker ends last, so this cannot fail.
            let _ = metadata.send(MetadataCommand::CheckWaits(partition));
        });
        let mut list = TopicPartitionList::with_capacity(1);
        list.add_partition_offset(topic, number, rdkafka::Offset::Offset(from as i64))?;
        consumer.incremental_assign(&list)?;
        let (held, waited, used) = (VecDeque::new(), Duration::ZERO, instant());
        Ok(Self { queue, held, held_bytes: 0, next: from, can_continue: true, nonempty, used, waited })
    }

    /// Can this reader continue at `from`? If so, drops the held batches before it.
    fn continue_at(&mut self, from: Offset) -> bool {
        let first = self.held.front().map_or(self.next, |(offset, _)| *offset);
        if !self.can_continue || !(first..=self.next).contains(&from) {
            return false;
        }
        while self.held.front().is_some_and(|(offset, _)| *offset < from) {
            self.pop_held();
        }
        true
    }

    fn pop_held(&mut self) -> Option<(Offset, Batch)> {
        let given = self.held.pop_front();
        self.held_bytes -= given.as_ref().map_or(0, |(_, batch)| batch.size());
        given
    }

    /// After this the queue contains nothing from before the seek.
    fn seek(
        &mut self,
        consumer: &BaseConsumer<KafkaContext>,
        settings: &Settings,
        partition: PartitionId,
        from: Offset,
    ) -> KafkaResult<()> {
        let (number, offset) = (i32::from(partition.0), rdkafka::Offset::Offset(from as i64));
        consumer.seek(&settings.topic, number, offset, settings.deadline.duration())?;
        self.held.clear();
        (self.held_bytes, self.next) = (0, from);
        Ok(())
    }

    async fn fill(&mut self, mut read: MqRead, request: &ReadRequest) -> Result<ReadAttempt, TierError> {
        let begun = instant();
        while self.next < request.ends.end && (self.held.is_empty() || self.held_bytes < request.max_bytes) {
            let Some(polled) = self.queue.poll(Duration::ZERO) else {
                if !self.held.is_empty() && begun.elapsed() >= MAX_BATCHING_WAIT {
                    break;
                }
                if self.waited >= request.progress_limit {
                    return Ok(ReadAttempt::NoProgress);
                }
                // A timeout is fine: the queue is polled again.
                let waited = instant();
                let _ = timeout(POLL_EVERY, self.nonempty.notified()).await;
                // Count at most one interval: this process itself may have been paused.
                self.waited += waited.elapsed().min(POLL_EVERY);
                continue;
            };
            match next_batch(polled, self.next, request) {
                Ok(None) => {}
                Ok(Some(batch)) => {
                    self.waited = Duration::ZERO;
                    self.held_bytes += batch.size();
                    self.held.push_back((self.next, batch));
                    self.next += 1;
                }
                // Return the batches before the error.
                Err(_) if !self.held.is_empty() => {
                    self.can_continue = false;
                    break;
                }
                Err(outcome) => return outcome,
            }
        }
        let mut bytes = 0;
        while self.held.front().is_some_and(|(offset, _)| *offset < request.ends.end)
            && (read.batches.is_empty() || bytes < request.max_bytes)
        {
            let given = self.pop_held();
            bytes += given.as_ref().map_or(0, |(_, batch)| batch.size());
            read.batches.extend(given);
        }
        Ok(ReadAttempt::Done(read))
    }
}

/// The batch at offset `next`; `None` if this message is to be skipped.
fn next_batch(
    polled: KafkaResult<BorrowedMessage<'_>>,
    next: Offset,
    request: &ReadRequest,
) -> Result<Option<Batch>, Result<ReadAttempt, TierError>> {
    let message = match polled {
        Ok(message) => message,
        Err(error) => {
            return match error.rdkafka_error_code() {
                Some(RDKafkaErrorCode::AutoOffsetReset | RDKafkaErrorCode::OffsetOutOfRange) => {
                    Err(Ok(ReadAttempt::LogChanged(unavailable("Kafka has removed this offset"))))
                }
                // librdkafka retries by itself, or the deadline ends the wait.
                _ => Ok(None),
            };
        }
    };
    let damaged = |source| {
        let place = format!("partition {} offset {next}", request.partition);
        TierError::Damaged { tier: TIER, place, source }
    };
    let offset = message.offset() as Offset;
    if offset < next {
        return Ok(None);
    }
    if offset > next {
        let reason = "the batch is missing: is Kafka's topic compacted, or does another program write to it?";
        return Err(Ok(ReadAttempt::LogChanged(damaged(CodecError::malformed("log", reason)))));
    }
    let payload = Bytes::copy_from_slice(message.payload().unwrap_or_default());
    Batch::decode(&payload).map(Some).map_err(|source| Err(damaged(source)))
}
