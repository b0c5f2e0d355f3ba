//! Hands publications to the message queue of another process, in order, over one stream at a time.
//!
//! Invariant: a publication that was accepted is handed over even if its caller stops waiting. When the stream breaks, the
//! outcome of those without an answer is unknown, and the next stream's session number keeps the store from doing them
//! later. Only what no store has taken is sent again.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_net::link::{NetError, StreamReader, StreamWriter};
use holdfast_runtime::byte_budget::{ByteBudget, ByteReservation};
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::body_stream;
use super::client::{RemoteStore, busy, unavailable};
use super::mq::TIER;
use super::stream_items::{self, Opening, PublicationItem, PublishResult};
use crate::TierError;
use crate::mq::Offset;

const RETRY: Duration = Duration::from_millis(50);
/// For the last answers of a store that was handed over.
const LAST_ANSWERS: Duration = Duration::from_millis(500);

/// How long a publication waits.
#[derive(Debug, Clone, Copy)]
pub struct PublishTimeouts {
    /// For a store that takes it.
    pub store: Duration,
    pub answer: Duration,
}

pub struct RemotePublisher {
    pub timeouts: PublishTimeouts,
    /// Bounded by `memory`.
    queue: mpsc::UnboundedSender<Publication>,
    memory: ByteBudget,
}

struct Publication {
    partition: PartitionId,
    batch: Batch,
    caller: Caller,
    /// It fails if no store has taken it by then.
    until: Instant,
}

struct Caller {
    answer: oneshot::Sender<Result<Offset, TierError>>,
    memory: ByteReservation,
}

impl Caller {
    fn answer(self, result: Result<Offset, TierError>) {
        // First of all: with the answer, the caller may publish more at once.
        drop(self.memory);
        // The caller may have stopped waiting.
        let _ = self.answer.send(result);
    }
}

impl RemotePublisher {
    pub fn start(store: Arc<RemoteStore>, timeouts: PublishTimeouts) -> Self {
        let (queue, publications) = mpsc::unbounded_channel();
        let memory = ByteBudget::new(store.settings().publish_memory.bytes());
        tokio::spawn(run(store, Outbox { untaken: VecDeque::new(), new: publications }));
        Self { timeouts, queue, memory }
    }

    /// The batch takes its place in the order within this call, not when the future is polled.
    pub fn publish(
        &self,
        partition: PartitionId,
        batch: Batch,
    ) -> impl Future<Output = Result<Offset, TierError>> + Send + 'static {
        let deadline = self.timeouts.answer;
        let queued = self.enqueue(partition, batch);
        async move {
            match timeout(deadline, queued?).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) => Err(unavailable(TIER, "the publisher has stopped")),
                Err(_) => Err(unavailable(
                    TIER,
                    format!("not acknowledged within {} ms; it may still be", deadline.as_millis()),
                )),
            }
        }
    }

    fn enqueue(
        &self,
        partition: PartitionId,
        batch: Batch,
    ) -> Result<oneshot::Receiver<Result<Offset, TierError>>, TierError> {
        let Some(memory) = self.memory.try_reserve(batch.size()) else {
            return Err(busy(TIER, "too many batches wait for the store ([tiers.remote] publish_memory)"));
        };
        let (answer, answered) = oneshot::channel();
        let until = instant() + self.timeouts.store;
        let publication = Publication { partition, batch, caller: Caller { answer, memory }, until };
        self.queue.send(publication).map_err(|_| unavailable(TIER, "the publisher has stopped"))?;
        Ok(answered)
    }
}

/// What is to be sent, in order.
struct Outbox {
    untaken: VecDeque<Publication>,
    new: mpsc::UnboundedReceiver<Publication>,
}

impl Outbox {
    async fn next(&mut self) -> Option<Publication> {
        match self.untaken.pop_front() {
            Some(next) => Some(next),
            None => self.new.recv().await,
        }
    }

    /// Those that can wait go first next time. The others fail.
    fn put_back(&mut self, publications: impl Iterator<Item = Publication>, error: &TierError) {
        let (now, later) = (instant(), std::mem::take(&mut self.untaken));
        for publication in publications.chain(later) {
            match now < publication.until {
                true => self.untaken.push_back(publication),
                false => publication.caller.answer(Err(error.clone())),
            }
        }
    }
}

async fn run(store: Arc<RemoteStore>, mut outbox: Outbox) {
    let mut session = 0;
    while let Some(first) = outbox.next().await {
        session += 1;
        let moved = store.moved();
        match store.open(TIER, Opening::Publish { instance: store.instance(), session }).await {
            Ok(stream) => Session::default().run(stream, first, &mut outbox, moved).await,
            Err(error) => outbox.put_back([first].into_iter(), &error),
        }
        if !outbox.untaken.is_empty() {
            sleep(RETRY).await;
        }
    }
}

/// One stream, and its publications without an answer, by number.
#[derive(Default)]
struct Session {
    sent: Mutex<BTreeMap<u64, Publication>>,
}

impl Session {
    async fn run(
        self,
        (writer, reader): (StreamWriter, StreamReader),
        first: Publication,
        outbox: &mut Outbox,
        moved: impl Future<Output = String>,
    ) {
        let mut results = pin!(self.receive_results(reader));
        let sending = async {
            // A store that reads no more still answers. If the stream is broken, the results say so.
            let _ = self.send_all(writer, first, outbox).await;
            std::future::pending().await
        };
        let ended = tokio::select! {
            // In this order, so that `first` is noted as sent.
            biased;
            ended = sending => ended,
            ended = &mut results => Ok(ended),
            reason = moved => Err(reason),
        };
        let ended = match ended {
            Ok(ended) => ended,
            Err(reason) => timeout(LAST_ANSWERS, results).await.unwrap_or(Err(reason)),
        };
        let unanswered = std::mem::take(&mut *lock(&self.sent)).into_values();
        let Err(reason) = ended else {
            return outbox.put_back(unanswered, &unavailable(TIER, "the store has not taken it"));
        };
        let unknown = unavailable(TIER, format!("{reason}; whether it was published is not known"));
        unanswered.for_each(|publication| publication.caller.answer(Err(unknown.clone())));
    }

    async fn send_all(
        &self,
        mut writer: StreamWriter,
        first: Publication,
        outbox: &mut Outbox,
    ) -> Result<(), NetError> {
        let mut next = Some(first);
        let mut number = 0;
        while let Some(publication) = next {
            number += 1;
            let (item, rows) = PublicationItem::seal(number, publication.partition, publication.batch.clone());
            lock(&self.sent).insert(number, publication);
            writer.write(item).await?;
            body_stream::write(&mut writer, rows.into_iter()).await?;
            next = outbox.next().await;
        }
        // The publisher was dropped. The results of what it published still come.
        writer.finish()
    }

    /// A clean end says that the store has answered all that it took.
    async fn receive_results(&self, mut reader: StreamReader) -> Result<(), String> {
        while let Some(item) = reader.read().await.map_err(text)? {
            let results: Vec<PublishResult> = stream_items::open(&item).map_err(|error| error.to_string())?;
            let mut sent = lock(&self.sent);
            for (number, result) in results {
                if let Some(publication) = sent.remove(&number) {
                    publication.caller.answer(result);
                }
            }
        }
        Ok(())
    }
}

fn text(error: NetError) -> String {
    error.to_string()
}
