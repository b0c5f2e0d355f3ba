//! Deletes old batches in Kafka: for all partitions together, and at a limited rate.
//!
//! Invariant: at most one request is in progress; trims of the same partition are merged. If brokers refuse the
//! request, the topic's retention deletes batches instead, and that is logged once.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures::executor::block_on;
use holdfast_model::id::PartitionId;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use rdkafka::TopicPartitionList;
use rdkafka::error::RDKafkaErrorCode;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::warn;

use super::Offset;
use super::kafka_error::{error_text, unavailable};
use super::kafka_settings::Settings;
use super::kafka_topic::{admin, options};
use crate::TierError;

type TrimReply = oneshot::Sender<Result<(), TierError>>;

pub struct Trimmer {
    settings: Arc<Settings>,
    folder: PathBuf,
    runtime: Handle,
    state: Mutex<State>,
    /// Brokers refuse to delete batches.
    refused: AtomicBool,
}

#[derive(Default)]
struct State {
    requests: BTreeMap<PartitionId, TrimRequest>,
    is_running: bool,
    last: Option<Instant>,
}

#[derive(Default)]
struct TrimRequest {
    before: Offset,
    waiting: Vec<TrimReply>,
}

type TrimRequests = BTreeMap<PartitionId, TrimRequest>;

impl Trimmer {
    pub fn new(settings: Arc<Settings>, folder: PathBuf, runtime: Handle) -> Self {
        Self { settings, folder, runtime, state: Mutex::default(), refused: AtomicBool::new(false) }
    }

    pub async fn trim(self: &Arc<Self>, partition: PartitionId, before: Offset) -> Result<(), TierError> {
        if self.refused.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (answer, trimmed) = oneshot::channel();
        let starts = {
            let mut state = lock(&self.state);
            let request = state.requests.entry(partition).or_default();
            request.before = request.before.max(before);
            request.waiting.push(answer);
            !std::mem::replace(&mut state.is_running, true)
        };
        if starts {
            self.runtime.spawn(self.clone().run());
        }
        // Each request has a deadline, so this ends.
        trimmed.await.unwrap_or_else(|_| Err(unavailable("Kafka's clients have ended")))
    }

    async fn run(self: Arc<Self>) {
        loop {
            let since = lock(&self.state).last.map(|last| last.elapsed());
            let interval = self.settings.trim_interval.duration();
            if let Some(left) = since.and_then(|since| interval.checked_sub(since)) {
                sleep(left).await;
            }
            let requests = {
                let mut state = lock(&self.state);
                if state.requests.is_empty() {
                    state.is_running = false;
                    return;
                }
                state.last = Some(instant());
                std::mem::take(&mut state.requests)
            };
            let trimmer = self.clone();
            // Uses a temporary admin client: the call is rare, and producers and consumers cannot make it.
            let asking = self.runtime.spawn_blocking(move || trimmer.delete_records(requests));
            // If the task fails, its senders are dropped, which tells the callers.
            let _ = asking.await;
        }
    }

    /// Blocks.
    fn delete_records(&self, requests: TrimRequests) {
        let topic = &self.settings.topic;
        let outcome = || -> Result<TopicPartitionList, String> {
            let mut list = TopicPartitionList::with_capacity(requests.len());
            for (partition, request) in &requests {
                let before = rdkafka::Offset::Offset(request.before as i64);
                list.add_partition_offset(topic, i32::from(partition.0), before).map_err(|error| error.to_string())?;
            }
            let admin = admin(&self.settings, &self.folder).map_err(|error| error.to_string())?;
            block_on(admin.delete_records(&list, &options(&self.settings))).map_err(|error| error_text(&error))
        };
        let outcome = outcome();
        for (partition, request) in requests {
            let result = match &outcome {
                Err(reason) => Err(unavailable(reason)),
                Ok(list) => match list.find_partition(topic, i32::from(partition.0)).map(|found| found.error()) {
                    Some(Err(error)) => self.interpret_error(error.rdkafka_error_code(), error_text(&error)),
                    _ => Ok(()),
                },
            };
            // A caller may have stopped waiting.
            request.waiting.into_iter().for_each(|answer| drop(answer.send(result.clone())));
        }
    }

    fn interpret_error(&self, code: Option<RDKafkaErrorCode>, reason: String) -> Result<(), TierError> {
        use RDKafkaErrorCode as Code;
        match code {
            // The batches are already gone, or the log has been replaced.
            Some(Code::OffsetOutOfRange) => Ok(()),
            Some(
                Code::TopicAuthorizationFailed
                | Code::ClusterAuthorizationFailed
                | Code::PolicyViolation
                | Code::UnsupportedVersion
                | Code::InvalidRequest,
            ) => {
                if !self.refused.swap(true, Ordering::Relaxed) {
                    warn!(reason, "kafka refuses to delete batches; the topic's retention will delete them");
                }
                Ok(())
            }
            _ => Err(unavailable(reason)),
        }
    }
}
