//! Inputs, effects and states of a partition's committer.
//!
//! Invariant: plain data. The answer to an effect is exactly the input that the effect names.

use holdfast_model::batch::{Batch, Chunk};
use holdfast_model::gap_note::GapNote;
use holdfast_model::id::Tip;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::TierError;
use holdfast_tiers::kv::{Append, Head};
use holdfast_tiers::mq::{MqRead, Offset};

use super::direct_queue::AckTarget;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitterLimits {
    pub chunk_rows: u64,
    pub chunk_bytes: usize,
    pub skipped_offsets: u64,
    pub read_again: u64,
    pub keys_remembered: usize,
    pub keys_remembered_for_ms: i64,
    pub retry: Backoff,
    /// How often an idle gate verifies kv's head.
    pub head_check_ms: i64,
    /// How many bytes of batches that only slaves' memory has are kept for kv.
    pub direct_memory: usize,
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    Start,
    /// The answer to `ReadHead`.
    Head(Result<Head, TierError>),
    /// The answer to `ReadTip`.
    Tip(Result<Tip, TierError>),
    /// The answer to `ReadMq`.
    Mq(Result<MqRead, TierError>),
    /// The answer to `AwaitMq`: mq has something new.
    Arrived(Result<(), TierError>),
    /// A batch to be appended directly, without mq.
    Direct(AckTarget, Batch),
    /// A direct batch was shed instead.
    Shed(GapNote),
    /// The answer to `Append`.
    Appended(Result<(), TierError>),
    /// The pause of `RetryAfter` is over.
    Retry,
    /// kv is replaced by its stand-in from now on (`true`), or in use again.
    KvSwitched(bool),
    /// The masters gave the partition to another gate.
    Replaced,
    Heartbeat,
    /// The answer to a `Probe` that was sent at `at_ms`.
    Probed {
        at_ms: i64,
        read: Result<MqRead, TierError>,
    },
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    ReadHead,
    /// Reads only the head's tip, which shows whether anything changed.
    ReadTip,
    ReadMq {
        from: Offset,
    },
    /// Wait until mq has a batch at this offset.
    AwaitMq {
        from: Offset,
    },
    Append(Append),
    /// kv has this chunk: push it to the slave that owns the partition.
    Committed(Chunk),
    /// kv has the direct appends of these.
    Acknowledge(Vec<AckTarget>),
    /// Read whether mq has anything new. `at_ms` is the time before the read.
    Probe {
        at_ms: i64,
        from: Offset,
    },
    /// Everything that was acknowledged before `at_ms` is in kv up to `tip`.
    CaughtUp {
        tip: Tip,
        at_ms: i64,
    },
    RetryAfter {
        after_ms: u64,
    },
    Note(OperatorNote),
}

/// What the log tells operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorNote {
    TookOver {
        tip: Tip,
        offset: Offset,
    },
    Failed(TierError),
    /// A newer gate owns the partition; this one stops permanently.
    Fenced {
        found: Tip,
    },
    /// mq has trimmed these offsets before kv had them. They are a gap.
    MqTrimmed {
        from: Offset,
        to: Offset,
    },
    /// mq lost writes: it ends at `end`, before the next offset, or has other batches from there on. It is read again from `end`.
    MqWentBack {
        offset: Offset,
        end: Offset,
    },
}

/// The state of a committer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommitterState {
    Init,
    /// Reads kv's head.
    ReadingHead,
    /// Pauses after a failure of kv, then reads its head.
    BackingOff,
    /// Reads mq.
    ReadingMq,
    /// Everything that mq had is in kv. Waits for more.
    CaughtUp,
    /// Caught up, and reads whether kv has lost writes since.
    VerifyingHead,
    /// mq cannot be read. Until the pause is over, only direct appends go on.
    MqDown,
    /// A chunk is on its way to kv.
    Appending(Chunk),
    /// A newer gate owns the partition.
    Fenced,
}

impl CommitterState {
    /// The name on the status page and in the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Init => "new",
            Self::ReadingHead => "looking",
            Self::BackingOff => "resting",
            Self::ReadingMq => "reading",
            Self::CaughtUp => "drained",
            Self::VerifyingHead => "checking",
            Self::MqDown => "away",
            Self::Appending(_) => "appending",
            Self::Fenced => "fenced",
        }
    }
}
