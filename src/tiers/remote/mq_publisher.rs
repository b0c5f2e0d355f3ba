//! Hands publications to the message queue of another process, in order, over one stream at a time.
//!
//! Invariant: a publication that was accepted is handed over even if its caller stops waiting. When the stream ends, the
//! outcome of those without an answer is unknown, and the next stream's session number keeps the store from doing them
//! later.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use holdfast_model::batch::Batch;
use holdfast_model::id::PartitionId;
use holdfast_net::link::{NetError, StreamReader, StreamWriter};
use holdfast_runtime::byte_budget::{ByteBudget, ByteReservation};
use holdfast_runtime::locks::lock;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::body_stream;
use super::client::{RemoteStore, busy, unavailable};
use super::mq::TIER;
use super::stream_items::{self, Opening, PublicationItem, PublishResult};
use crate::TierError;
use crate::mq::Offset;

pub struct RemotePublisher {
    store: Arc<RemoteStore>,
    /// Bounded by `memory`.
    queue: mpsc::UnboundedSender<Publication>,
    memory: ByteBudget,
}

struct Publication {
    partition: PartitionId,
    batch: Batch,
    caller: Caller,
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
    pub fn start(store: Arc<RemoteStore>) -> Self {
        let (queue, publications) = mpsc::unbounded_channel();
        let memory = ByteBudget::new(store.settings().publish_memory.bytes());
        tokio::spawn(run(store.clone(), publications));
        Self { store, queue, memory }
    }

    /// The batch takes its place in the order within this call, not when the future is polled.
    pub fn publish(
        &self,
        partition: PartitionId,
        batch: Batch,
    ) -> impl Future<Output = Result<Offset, TierError>> + Send + 'static {
        let deadline = self.store.settings().deadline.duration();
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
        let publication = Publication { partition, batch, caller: Caller { answer, memory } };
        self.queue.send(publication).map_err(|_| unavailable(TIER, "the publisher has stopped"))?;
        Ok(answered)
    }
}

async fn run(store: Arc<RemoteStore>, mut queue: mpsc::UnboundedReceiver<Publication>) {
    let mut session = 0;
    while let Some(first) = queue.recv().await {
        session += 1;
        let moved = store.moved();
        match store.open(TIER, Opening::Publish { instance: store.instance(), session }).await {
            Ok(stream) => Session::default().run(stream, first, &mut queue, moved).await,
            Err(error) => first.caller.answer(Err(error)),
        }
    }
}

/// One stream, and the callers of its publications by number.
#[derive(Default)]
struct Session {
    callers: Mutex<HashMap<u64, Caller>>,
}

impl Session {
    async fn run(
        self,
        (writer, reader): (StreamWriter, StreamReader),
        first: Publication,
        queue: &mut mpsc::UnboundedReceiver<Publication>,
        moved: impl Future<Output = String>,
    ) {
        let ended = tokio::select! {
            reason = moved => Err(reason),
            ended = self.send_all(writer, first, queue) => ended,
            ended = self.receive_results(reader) => ended,
        };
        let reason = ended.err().unwrap_or_else(|| "the store ended the stream".into());
        for (_, caller) in lock(&self.callers).drain() {
            caller.answer(Err(unavailable(TIER, format!("{reason}; whether it was published is not known"))));
        }
    }

    async fn send_all(
        &self,
        mut writer: StreamWriter,
        first: Publication,
        queue: &mut mpsc::UnboundedReceiver<Publication>,
    ) -> Result<(), String> {
        let mut next = Some(first);
        let mut number = 0;
        while let Some(Publication { partition, batch, caller }) = next {
            number += 1;
            lock(&self.callers).insert(number, caller);
            let (item, rows) = PublicationItem::seal(number, partition, batch);
            writer.write(item).await.map_err(text)?;
            body_stream::write(&mut writer, rows.into_iter()).await.map_err(text)?;
            next = queue.recv().await;
        }
        // The publisher was dropped. The results of what it published still come.
        writer.finish().map_err(text)?;
        std::future::pending().await
    }

    async fn receive_results(&self, mut reader: StreamReader) -> Result<(), String> {
        while let Some(item) = reader.read().await.map_err(text)? {
            let results: Vec<PublishResult> = stream_items::open(&item).map_err(|error| error.to_string())?;
            let mut callers = lock(&self.callers);
            for (number, result) in results {
                if let Some(caller) = callers.remove(&number) {
                    caller.answer(result);
                }
            }
        }
        Ok(())
    }
}

fn text(error: NetError) -> String {
    error.to_string()
}
