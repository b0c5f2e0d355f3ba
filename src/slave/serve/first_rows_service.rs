//! Reads and saves partitions' first rows, which the masters keep.
//!
//! Invariant: a process has one request to save them pending, however many partitions it owns. Masters that do not answer are not taken
//! for masters that know of no rows.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use holdfast_model::first_rows::{FirstRows, FirstRowsByPartition};
use holdfast_model::id::PartitionId;
use holdfast_model::units::Millis;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::locks::lock;
use holdfast_tiers::TierError;
use tokio::time::sleep;

const RETRY: Backoff = Backoff { first: Millis(200), most: Millis(10_000) };

pub struct FirstRowsClient {
    ask: Box<dyn Fn(MasterRequest) -> BoxFuture<'static, MasterReply> + Send + Sync>,
    unsaved: Mutex<FirstRowsByPartition>,
    turn: tokio::sync::Mutex<()>,
}

impl FirstRowsClient {
    pub fn new(ask: impl Fn(MasterRequest) -> BoxFuture<'static, MasterReply> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { ask: Box::new(ask), unsaved: Mutex::default(), turn: tokio::sync::Mutex::default() })
    }

    pub async fn read(&self, partition: PartitionId) -> Result<Option<FirstRows>, TierError> {
        match (self.ask)(MasterRequest::FirstRows(partition)).await {
            MasterReply::FirstRows(rows) => Ok(rows),
            MasterReply::Unsupported => Ok(None),
            _ => Err(TierError::Unavailable {
                tier: "masters",
                reason: "the partition has no snapshot, and no master says whether it is new".into(),
            }),
        }
    }

    /// Resolves once the masters have these rows or earlier ones.
    pub async fn save(self: Arc<Self>, partition: PartitionId, rows: FirstRows) {
        lock(&self.unsaved).entry(partition).or_insert(rows);
        let (_turn, mut failures) = (self.turn.lock().await, 0_u32);
        while lock(&self.unsaved).contains_key(&partition) {
            let sent = lock(&self.unsaved).clone();
            if (self.ask)(MasterRequest::SaveFirstRows(sent.clone())).await == MasterReply::Done {
                return lock(&self.unsaved).retain(|partition, _| !sent.contains_key(partition));
            }
            failures = failures.saturating_add(1);
            sleep(RETRY.delay(failures).duration()).await;
        }
    }
}
