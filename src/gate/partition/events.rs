//! Inputs and effects of a partition's gate, and the requests that it answers.
//!
//! Invariant: plain data. A gate's inputs are enough to replay its steps.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::batch::{Batch, Chunk};
use holdfast_model::id::{Epoch, PartitionId, Tip};
use holdfast_model::schema::Table;
use holdfast_model::token::RowPlace;
use holdfast_rpc::direct_append::DirectAppendOutcome;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::Append;
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use utoipa::ToSchema;

use super::committer::{self, OperatorNote};
use super::sequencer::PublicationId;

/// The rows of one request for one partition. They are acknowledged when mq has them, or kv while mq refuses them.
#[derive(Debug, Clone)]
pub struct IngestRequest {
    pub table: Arc<Table>,
    /// The request's `Idempotency-Key`, perhaps made that of one load by `key_of_load`.
    pub key: Option<Arc<str>>,
    /// The rows in the form of `rows::encode_rows`; if they replace others, in that of `arrival`.
    pub body: Bytes,
    pub rows: u32,
    pub weighted: bool,
    /// Each row replaces the one with its key.
    pub replaces: bool,
    /// First and last hour touched (hours since the Unix epoch, UTC).
    pub hours: Option<(i32, i32)>,
}

impl IngestRequest {
    /// The fingerprint by which readers know the form and the meaning of the rows.
    pub fn schema(&self) -> u64 {
        self.table.upsert_fingerprint.filter(|_| self.replaces).unwrap_or(self.table.fingerprint)
    }
}

/// The same rows in a later load are another request. No sender's key has a space.
pub fn key_of_load(key: &str, began_ms: i64) -> Arc<str> {
    format!("{key} {began_ms}").into()
}

/// The sender's own key, if this is one of a load.
pub(super) fn key_without_load(key: &str) -> Option<&str> {
    key.split_once(' ').map(|(key, _)| key)
}

/// Identifies a request until it is answered. The sender chooses it.
pub type CallerId = u64;

/// Where acknowledged rows are stored, from the strongest guarantee to the weakest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// In the message queue.
    #[default]
    Mq,
    /// In kv.
    Kv,
    /// In the memory of two slaves only.
    Memory,
}

/// The acknowledgement of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngestAck {
    pub rows: u32,
    /// The same request was accepted before. Its rows count once.
    pub duplicate: bool,
    pub durability: Durability,
    /// The last row: once it is counted, all are.
    pub last: RowPlace,
}

/// Why a request was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum IngestError {
    #[error("too many requests of this partition wait for mq")]
    Busy,
    #[error("kv is {batches} batches behind mq in this partition")]
    Backlog { batches: u64 },
    #[error("the idempotency key was used for another request before")]
    KeyReused,
    #[error("another gate owns the partition")]
    Fenced,
    #[error("the partition is being handed over to another gate")]
    Draining,
    #[error("neither mq nor kv accepts rows: {reason}")]
    NoTierAvailable { reason: String },
    /// Above the rate for direct appends.
    #[error("{rows} rows were shed: mq refuses rows, and more arrive than may go directly to kv")]
    Shed { rows: u32 },
    /// It is not known whether mq or kv has the rows.
    #[error("{0}")]
    Unavailable(TierError),
    /// It is not known whether mq or kv has the rows.
    #[error("the gate stopped before it answered")]
    GateStopped,
}

impl IngestError {
    /// Is it certain that no row of the request was stored?
    pub fn is_refusal(&self) -> bool {
        !matches!(self, Self::Unavailable(_) | Self::GateStopped)
    }

    pub fn is_retryable(&self) -> bool {
        !matches!(self, Self::KeyReused)
    }
}

/// What happened.
#[derive(Debug)]
pub enum Input {
    /// The first input.
    Start,
    Heartbeat,
    Ingest(CallerId, IngestRequest),
    /// A capture appends a batch directly, because mq refused it.
    DirectBatch {
        id: CallerId,
        batch: Batch,
        /// How many changes its rows are.
        changes: u32,
    },
    /// The answer to `Publish`.
    Published(PublicationId, Result<Offset, TierError>),
    /// The answer to `Push`: did the slave accept the chunk? It comes before the next read of mq.
    Pushed {
        taken: bool,
    },
    /// A tier's answer for the committer.
    Committer(committer::Input),
    /// kv is replaced by its stand-in from now on (`true`), or in use again.
    KvSwitched(bool),
    /// Accept and read nothing more, and finish what is in flight.
    Stop,
    /// The same, but another gate owns the partition already: append nothing more, either.
    Replaced,
}

/// What to do, in the order given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    ReadHead,
    ReadTip,
    /// After the pause that `PartitionGate::pause_ms` returns at that moment.
    ReadMq {
        from: Offset,
    },
    AwaitMq {
        from: Offset,
    },
    /// Read whether mq has anything new. `at_ms` is the time before the read.
    Probe {
        at_ms: i64,
        from: Offset,
    },
    Append(Append),
    /// Send it to mq at once: the order of these effects is the order of positions. A batch without rows fills a failed span.
    Publish(PublicationId, Batch),
    Answer(CallerId, Result<IngestAck, IngestError>),
    /// The answer to a capture's `DirectBatch`.
    DirectOutcome(CallerId, DirectAppendOutcome),
    /// Send the chunk to the slave that owns the partition. If it is lost, the slave reads it from kv.
    Push(Chunk),
    /// Tell the slave that everything acknowledged before `at_ms` is in kv up to `tip`.
    CaughtUp {
        tip: Tip,
        at_ms: i64,
    },
    /// Answer with `committer::Input::Retry` after the pause.
    RetryAfter {
        after_ms: u64,
    },
    /// Trim mq. A failure does not matter: the next trim covers it.
    Trim {
        before: Offset,
    },
    Note(OperatorNote),
}

/// The state of a gate, for the status page and the API.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct GateReport {
    pub partition: PartitionId,
    pub epoch: Epoch,
    /// `new`, `looking`, `resting`, `reading`, `drained`, `checking`, `away`, `appending`, `fenced`, `stopping`.
    pub state: &'static str,
    /// The last error of kv, if it still fails.
    pub trouble: Option<String>,
    /// mq refuses rows, or cannot be read.
    pub is_mq_down: bool,
    /// kv takes clients' rows while mq refuses them.
    pub takes_direct: bool,
    pub tip: Tip,
    /// The mq offset that kv has.
    pub offset: Offset,
    /// Batches in mq that kv does not have.
    pub mq_lag_batches: u64,
    /// An estimate of the changes in them.
    pub mq_lag_changes: u64,
    pub applied_sources: usize,
    pub in_flight: usize,
    pub holes: usize,
    pub counted: GateCounters,
    pub pushes_dropped: u64,
}

/// What a gate has done since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct GateCounters {
    pub accepted_rows: u64,
    pub duplicate_rows: u64,
    /// Above the rate for direct appends.
    pub shed_rows: u64,
    pub committed_rows: u64,
    pub committed_batches: u64,
    pub committed_chunks: u64,
}
