//! Waits for batches in the message queue of another process: all waits of this process over one stream.
//!
//! Invariant: when the stream ends, every wait ends at once with an error; the next wait opens another stream.

use std::sync::{Arc, Mutex};

use holdfast_model::id::PartitionId;
use holdfast_net::link::{StreamReader, StreamWriter};
use holdfast_runtime::locks::lock;
use tokio::sync::{Notify, oneshot};

use super::client::{RemoteStore, unavailable};
use super::mq::TIER;
use super::stream_items::{self, Opening, RESULTS_PER_ITEM, WatchResult};
use crate::TierError;
use crate::mq::Offset;
use crate::mq::waits::{WaitId, Waits};

type Waiter = oneshot::Sender<Result<(), TierError>>;

pub struct RemoteWatcher {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Waits have changed, or the watcher was dropped.
    changed: Notify,
}

#[derive(Default)]
struct State {
    waits: Waits<Waiter>,
    is_stopped: bool,
}

impl RemoteWatcher {
    pub fn start(store: Arc<RemoteStore>) -> Self {
        let shared = Arc::<Shared>::default();
        tokio::spawn(run(store, shared.clone()));
        Self { shared }
    }

    pub async fn arrived(&self, partition: PartitionId, from: Offset) -> Result<(), TierError> {
        let (waiter, arrived) = oneshot::channel();
        let id = lock(&self.shared.state).waits.add(partition, from, waiter);
        let _open = OpenWait { shared: &self.shared, partition, id };
        self.shared.changed.notify_one();
        arrived.await.unwrap_or_else(|_| Err(unavailable(TIER, "the watcher has stopped")))
    }
}

impl Drop for RemoteWatcher {
    fn drop(&mut self) {
        lock(&self.shared.state).is_stopped = true;
        self.shared.changed.notify_one();
    }
}

/// Withdraws the wait when its future is dropped.
struct OpenWait<'a> {
    shared: &'a Shared,
    partition: PartitionId,
    id: WaitId,
}

impl Drop for OpenWait<'_> {
    fn drop(&mut self) {
        lock(&self.shared.state).waits.cancel(self.partition, self.id);
        self.shared.changed.notify_one();
    }
}

async fn run(store: Arc<RemoteStore>, shared: Arc<Shared>) {
    loop {
        while !shared.has_work() {
            shared.changed.notified().await;
        }
        if lock(&shared.state).is_stopped {
            return;
        }
        let moved = store.moved();
        let error = match store.open(TIER, Opening::Watch).await {
            Err(error) => error,
            Ok((writer, reader)) => {
                let reason = tokio::select! {
                    reason = moved => reason,
                    ended = shared.send_watches(writer) => match ended {
                        Ok(()) => return,
                        Err(reason) => reason,
                    },
                    reason = shared.receive_results(reader) => reason,
                };
                unavailable(TIER, reason)
            }
        };
        let waiters = lock(&shared.state).waits.take_all();
        waiters.into_iter().for_each(|waiter| answer(waiter, Err(error.clone())));
    }
}

fn answer(waiter: Waiter, result: Result<(), TierError>) {
    // The wait may have been dropped at this moment.
    let _ = waiter.send(result);
}

impl Shared {
    fn has_work(&self) -> bool {
        let state = lock(&self.state);
        state.is_stopped || !state.waits.is_empty()
    }

    /// Ends when the watcher is dropped, or with the reason for which the stream ended.
    async fn send_watches(&self, mut writer: StreamWriter) -> Result<(), String> {
        loop {
            let changed = {
                let mut state = lock(&self.state);
                if state.is_stopped {
                    return Ok(());
                }
                state.waits.take_watch_changes()
            };
            for watches in changed.chunks(RESULTS_PER_ITEM) {
                writer.write(stream_items::seal(&watches)).await.map_err(|error| error.to_string())?;
            }
            self.changed.notified().await;
        }
    }

    async fn receive_results(&self, mut reader: StreamReader) -> String {
        loop {
            let item = match reader.read().await {
                Ok(Some(item)) => item,
                Ok(None) => return "the store ended the stream".into(),
                Err(error) => return error.to_string(),
            };
            let results: Vec<WatchResult> = match stream_items::open(&item) {
                Ok(results) => results,
                Err(error) => return error.to_string(),
            };
            for (partition, from, result) in results {
                let mut state = lock(&self.state);
                let waiters = match &result {
                    Ok(()) => state.waits.arrived(partition, from),
                    Err(_) => state.waits.failed(partition, from),
                };
                drop(state);
                waiters.into_iter().for_each(|waiter| answer(waiter, result.clone()));
            }
            // A wait for a higher offset of the partition needs a watch of its own now.
            self.changed.notify_one();
        }
    }
}
