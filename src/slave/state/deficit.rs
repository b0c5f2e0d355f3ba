//! Changes that kv or a sink has shown and this owner has not counted. Pure.
//!
//! An owner may find that kv's chain of chunks has had more than it has counted. It may find the same in a sink, to which earlier owners
//! announced what they had counted. Either deficit ends in one of three ways, tried in this order:
//! 1. The changes arrive. Gates and captures still bring what mq or kv lacks, so the owner waits for them. A head that began
//!    with a seed is rewound for that.
//! 2. kv's snapshot has them. It replaces this owner's state (`reconciliation`).
//! 3. No store has them any more. They are declared missing (`loss`).
//!
//! Invariant: no deficit is forgotten; whatever was shown is counted in the end, or declared missing (design I1, I4).

use std::fmt;

use holdfast_model::applied::{Applied, Progress};
use holdfast_model::batch::Chunk;
use holdfast_model::gap_note::GapNote;
use holdfast_model::id::{SourceId, Tip};
use holdfast_model::position::Span;
use holdfast_tiers::kv::Head;

use super::AggregateState;

/// `W` is the witness, with what only its deficits need.
#[derive(Debug)]
pub struct Deficit<W> {
    /// All changes that the witness has shown.
    shown: Applied,
    /// Since when this owner waits for them, Unix milliseconds.
    since_ms: i64,
    witness: W,
}

impl<W> Deficit<W> {
    pub fn shown(&self) -> &Applied {
        &self.shown
    }

    pub fn since_ms(&self) -> i64 {
        self.since_ms
    }

    /// What this owner has still not counted.
    pub fn missing(&self, state: &AggregateState) -> Vec<(SourceId, Span)> {
        state.missing_from(&self.shown)
    }
}

// --- a sink ---

/// The clocks of gates may differ by so much from the owner's.
const CLOCKS_DIFFER_MS: i64 = 5_000;

/// A sink, by what earlier owners announced there.
#[derive(Debug)]
pub struct Announcements {
    /// One source of which more was announced than counted.
    source: SourceId,
    /// When a gate first caught up with mq since then, by the gate's clock.
    drained_ms: Option<i64>,
}

impl Deficit<Announcements> {
    /// Compares what is announced with what is counted; `None`: everything is counted or declared missing. A deficit from `before` that is
    /// still open keeps its start: the earlier owner may go on announcing, and each announcement would restart the wait.
    pub fn of(now_ms: i64, before: Option<Self>, announced: &Applied, state: &AggregateState) -> Option<Self> {
        let (source, _) = state.missing_from(announced).into_iter().next()?;
        let witness = Announcements { source, drained_ms: None };
        let new = || Self { shown: announced.clone(), since_ms: now_ms, witness };
        let mut deficit = before.filter(|before| !before.missing(state).is_empty()).unwrap_or_else(new);
        // The clock may have been ahead.
        deficit.since_ms = deficit.since_ms.min(now_ms);
        Some(deficit)
    }

    /// A gate had caught up with mq at `drained_ms`, and this owner has counted everything up to there. Can the missing changes still come?
    /// Rows that went to kv directly while mq was unavailable are copied to mq by gates and captures within `patience_ms`.
    pub fn is_final(&mut self, drained_ms: i64, patience_ms: i64) -> bool {
        if drained_ms < self.since_ms.saturating_add(CLOCKS_DIFFER_MS) {
            return false;
        }
        let first_ms = *self.witness.drained_ms.get_or_insert(drained_ms);
        drained_ms >= first_ms.saturating_add(patience_ms)
    }
}

impl fmt::Display for Deficit<Announcements> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "more of {} was announced here than this owner has counted", self.witness.source)
    }
}

// --- kv ---

/// Gates need so long to bring into kv's chain what it lost, or what was appended elsewhere.
const PATIENCE_MS: i64 = 5_000;

/// kv's chain of chunks.
#[derive(Debug)]
pub struct KvChain {
    /// As it was last read, with the chunks that were counted since.
    head: Head,
    unread: Unread,
    /// The head may have begun with a seed, and was not rewound since it was read.
    may_rewind: bool,
    /// More is missing than can be named, so the state is withheld, for this reason. All of it may still come. This is no `Loss` yet: such
    /// a state is not saved, and kv's next snapshot may still replace it.
    withheld: Option<String>,
}

/// What must be read from kv before the owner only waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unread {
    /// kv may have lost writes or been replaced since its head was read.
    Head,
    Snapshot,
    /// The snapshot is not better than this owner's state.
    Nothing,
}

/// What to do about kv's deficit.
#[derive(Debug, PartialEq)]
pub enum NextStep {
    ReadHead,
    /// kv's snapshot may have what is missing.
    ReadSnapshot,
    /// mq may have it.
    Rewind,
    Wait,
    Closed,
    DeclareMissing(Vec<(SourceId, Span)>),
}

impl Deficit<KvChain> {
    /// Compares kv's head with what is counted; `None`: kv's chain never had more. Of a deficit from `before` everything is still missing
    /// that kv has shown earlier: it may have lost that.
    pub fn of(
        now_ms: i64,
        before: Option<Box<Self>>,
        (head, is_seeded): (Head, bool),
        state: &AggregateState,
    ) -> Option<Box<Self>> {
        let mut deficit = before.unwrap_or_else(|| {
            let witness = KvChain { head: Head::default(), unread: Unread::Head, may_rewind: false, withheld: None };
            Box::new(Self { shown: Applied::default(), since_ms: now_ms, witness })
        });
        deficit.shown.merge_delta(&head.applied.delta(head.applied.iter().map(|(source, _)| source)));
        (deficit.witness.head, deficit.witness.unread) = (head, Unread::Snapshot);
        deficit.witness.may_rewind = is_seeded;
        (!deficit.missing(state).is_empty()).then_some(deficit)
    }

    /// `at_end`: the chain was read to its end. `last`: the last chunk counted.
    pub fn next_step(&self, now_ms: i64, state: &AggregateState, last: Tip, at_end: bool) -> NextStep {
        let KvChain { head, unread, may_rewind, .. } = &self.witness;
        if *unread == Unread::Head {
            return NextStep::ReadHead;
        }
        if !at_end && last != head.tip {
            return NextStep::Wait;
        }
        let missing = self.missing(state);
        match () {
            () if missing.is_empty() => NextStep::Closed,
            () if *unread == Unread::Snapshot && state.is_within(&head.applied) => NextStep::ReadSnapshot,
            () if *may_rewind => NextStep::Rewind,
            () if (now_ms - self.since_ms).abs() >= PATIENCE_MS => NextStep::DeclareMissing(missing),
            () => NextStep::Wait,
        }
    }

    pub fn head(&self) -> &Head {
        &self.witness.head
    }

    /// kv's chain may have changed otherwise than by new chunks.
    pub fn head_outdated(&mut self, now_ms: i64) {
        self.witness.unread = Unread::Head;
        self.wait_again(now_ms);
    }

    /// kv's snapshot does not have what is missing.
    pub fn snapshot_rejected(&mut self) {
        if self.witness.unread == Unread::Snapshot {
            self.witness.unread = Unread::Nothing;
        }
    }

    /// The gate replays what is missing from now on.
    pub fn rewound(&mut self, now_ms: i64) {
        (self.witness.may_rewind, self.since_ms) = (false, now_ms);
    }

    /// Gates cannot bring anything while kv is unavailable.
    pub fn wait_again(&mut self, now_ms: i64) {
        self.since_ms = now_ms;
    }

    /// kv's chain has this chunk, too.
    pub fn extend(&mut self, chunk: &Chunk) {
        let KvChain { head, unread, .. } = &mut self.witness;
        head.tip = head.tip.max(chunk.id);
        if *unread == Unread::Nothing {
            // `applied` serves only to decide about the snapshot.
            return;
        }
        for header in
            chunk.batches.iter().filter(|batch| GapNote::from_batch(batch).is_none()).map(|batch| &batch.header)
        {
            head.applied.add(&header.source, header.span, header.seen_ms(chunk.at_ms));
        }
    }

    pub fn withheld(&self) -> Option<&String> {
        self.witness.withheld.as_ref()
    }

    /// More is missing than can be named. Only that is remembered of what was shown: each chunk is compared with it, perhaps for long.
    pub fn withhold(&mut self, missing: &[(SourceId, Span)]) {
        let mut shown = Applied::default();
        for (source, span) in missing {
            shown.add(source, *span, self.shown.get(source).map_or(0, Progress::seen_ms));
        }
        (self.shown, self.witness.unread) = (shown, Unread::Nothing);
        self.witness.withheld.get_or_insert_with(|| {
            format!("kv does not have {} spans of changes that it has had; they may still come", missing.len())
        });
    }
}
