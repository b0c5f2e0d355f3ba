//! Reads and saves partitions' first rows, and saves the marks of their latest. The masters keep both.
//!
//! Invariant: a process has one request of each kind pending, however many partitions it owns. Masters that do not answer are not taken
//! for masters that know of no rows.

use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use holdfast_model::first_rows::{FirstRows, FirstRowsByPartition};
use holdfast_model::id::PartitionId;
use holdfast_model::push_history::{PushMark, PushMarks};
use holdfast_model::units::Millis;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::locks::lock;
use holdfast_tiers::TierError;
use tokio::time::sleep;

const RETRY: Backoff = Backoff { first: Millis(200), most: Millis(10_000) };
/// Between a process's requests to save marks. Each is a write to the masters' log.
const MARKS_PAUSE: Millis = Millis(2_000);

pub struct FirstRowsClient {
    ask: Box<dyn Fn(MasterRequest) -> BoxFuture<'static, MasterReply> + Send + Sync>,
    unsaved: Mutex<FirstRowsByPartition>,
    turn: tokio::sync::Mutex<()>,
    /// `None`: no task saves marks now.
    unsaved_marks: Mutex<Option<PushMarks>>,
}

impl FirstRowsClient {
    pub fn new(ask: impl Fn(MasterRequest) -> BoxFuture<'static, MasterReply> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            ask: Box::new(ask),
            unsaved: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            unsaved_marks: Mutex::default(),
        })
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

    /// The masters get it soon, or a later one.
    pub fn save_mark(self: &Arc<Self>, partition: PartitionId, mark: PushMark) {
        let mut unsaved = lock(&self.unsaved_marks);
        if unsaved.is_none() {
            actix_rt::spawn(self.clone().keep_saving_marks());
        }
        unsaved.get_or_insert_default().insert(partition, mark);
    }

    async fn keep_saving_marks(self: Arc<Self>) {
        while let Some(sent) = self.marks_to_send() {
            let is_saved = (self.ask)(MasterRequest::SavePushMarks(sent.clone())).await == MasterReply::Done;
            if is_saved && let Some(unsaved) = &mut *lock(&self.unsaved_marks) {
                unsaved.retain(|partition, mark| sent.get(partition) != Some(&*mark));
            }
            sleep(MARKS_PAUSE.duration()).await;
        }
    }

    /// `None`: all are saved, and the task ends.
    fn marks_to_send(&self) -> Option<PushMarks> {
        let mut unsaved = lock(&self.unsaved_marks);
        unsaved.take_if(|marks| marks.is_empty());
        unsaved.clone()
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
