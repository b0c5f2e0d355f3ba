//! A source's checkpoint: up to where its changes are safe in mq, and how to resume. In Kafka's words: a connector's
//! committed source offset.
//!
//! Invariant: a checkpoint never passes a change that mq has not acknowledged. A checkpoint of an older epoch never
//! replaces a newer owner's.

pub mod acks;
mod later_fields;
pub mod memory;
pub mod pending;
pub mod resume;
pub mod retraction;
pub mod rewind_offsets;
mod stored;
pub mod suspicions;

pub use crate::binlog::source_tables::DefinedTable;
pub use crate::checkpoint::resume::Resume;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::block::Day;
use holdfast_model::id::{self, Epoch, SourceId};
use holdfast_model::position::Position;
use holdfast_model::suspicion::SuspicionCause;
use holdfast_tiers::TierFuture;
pub use holdfast_tiers::join_index::{JoinRuns, NamedRun};
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};

use crate::binlog::unsure_labels::ShownLabel;
use crate::cascade::rule::CascadeRule;
use crate::cascade::watched::WatchedTable;
use crate::checkpoint::pending::{PendingReading, PendingStage};
use crate::checkpoint::suspicions::TableSuspicions;
use crate::chunks::key_bound::KeyBound;
use crate::join::key_match::KeyMatch;
use crate::kept::layout::RowKey;
use crate::rows::captured_table::CapturedTable;
use crate::rows::table_names::TableName;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// Identifies the server: positions mean nothing in another server's log.
    pub server: String,
    /// Part of the source's names in mq. Each failover to another server gets a new one.
    pub incarnation: u64,
    /// By `[[table]]`: how often its rows were read again. Only the last time counts.
    pub generations: Generations,
    pub stage: Stage,
    /// Incarnations whose rows were retracted. Each shows as a gap until mq has the rows that replace them.
    pub open_gaps: Vec<u64>,
}

/// By the name of a `[[table]]`.
pub type Generations = BTreeMap<String, TableGeneration>;

/// Tells the readings of a table apart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableGeneration {
    /// With a higher one, the table begins from scratch.
    pub number: u32,
    /// How often it was read by difference since. It is added to the source's incarnation, so that a stream's grows with either.
    pub readings: u32,
}

/// Numbers are seconds, so that none is used twice even if the masters have lost that it was.
pub fn unused_number(last: u32, now_ms: i64) -> u32 {
    const YEAR_2026_S: i64 = 1_767_225_600;
    u32::try_from(now_ms / 1_000 - YEAR_2026_S).unwrap_or(0).max(last + 1)
}

impl TableGeneration {
    /// One that was never used.
    pub fn anew(self, now_ms: i64) -> Self {
        Self { number: unused_number(self.number, now_ms), readings: 0 }
    }

    /// This one or a later one, whose stream comes after `seen` if the source has this incarnation.
    pub fn after(self, seen: u64, incarnation: u64) -> Self {
        let readings = (seen as u32 + 1).saturating_sub(incarnation as u32);
        self.max(Self { number: id::generation(seen), readings })
    }
}

/// By the name of a `[[table]]`.
pub type TableReadings = BTreeMap<String, TableReading>;

/// How a table was read last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableReading {
    /// A hash of its configuration. `None`: it has to be read.
    pub rules: Option<u64>,
    /// The reading that goes on beside the log. The table has no `rules` meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingReading>,
    /// The number of the last part that was read since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_part: Option<u32>,
    /// The `[[table]]`'s zone. Only a change of it replaces the zone in which the table was read so far.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table_zone: Option<String>,
    /// Its join has kept purged rows counted since then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub archives_joined: bool,
    /// Its rows count without their unreadable values. A row must be taken back as it was added, so only a reading changes this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub marks_values: bool,
    /// Some reading has come to its end.
    pub was_read: bool,
    /// No captured row of an earlier day counts.
    pub captured_from: Option<Day>,
    /// When its rows were last known to equal the database's, Unix milliseconds.
    pub agreed_ms: Option<i64>,
    /// Of a verification that has not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<VerifiedSoFar>,
    /// Holds from that reading on: a change of the foreign key reads the table again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cascade: Option<CascadeRule>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub watched: Vec<WatchedTable>,
    /// That of its join's index.
    #[serde(skip_serializing_if = "KeyMatch::is_spelling")]
    pub key_match: KeyMatch,
    /// By which its rows are kept. `None`: its log has the old rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_key: Option<RowKey>,
    /// Its tables that the log knows to exist, and that the checkpoint does not define.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub undefined: BTreeSet<TableName>,
    /// When something last made it worth verifying ahead of its turn. Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubted_ms: Option<i64>,
    /// While one is open, its answers are not exact.
    #[serde(skip_serializing_if = "TableSuspicions::is_unused")]
    pub suspicions: TableSuspicions,
    /// Labels whose question marks are their own.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub confirmed_labels: BTreeSet<ShownLabel>,
}

/// The fields are those of its `Verification`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedSoFar {
    /// The rows with lower keys agree, or are corrected.
    pub next: KeyBound,
    pub began_ms: i64,
    pub rows: u64,
    pub missing: u64,
    pub surplus: u64,
}

impl TableReading {
    pub fn is_being_compared(&self) -> bool {
        matches!(self.pending, Some(PendingReading { stage: PendingStage::Comparing { .. }, .. }))
    }

    /// As `PendingStage::Comparing` says.
    pub fn keeps_early_changes(&self) -> bool {
        matches!(
            self.pending,
            Some(PendingReading { stage: PendingStage::Comparing { keeps_early_changes: true, .. }, .. })
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The existing rows are being published for the first time.
    Snapshot,
    Log(LogCheckpoint),
    /// The url leads to another server. Rows of the incarnation `from` after `log.resume` are being retracted, to be
    /// read there again.
    FailingOver {
        from: u64,
        log: LogCheckpoint,
    },
    /// All of a Kafka source, as JSON.
    Topics(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogCheckpoint {
    /// mq has all rows up to here.
    pub position: Position,
    /// Everything that the database had committed by this time (Unix milliseconds) lies before `position`.
    pub at_ms: i64,
    pub resume: Resume,
    /// By partition: rows after `resume` are at this mq offset or later.
    pub mq_from: Vec<Offset>,
    /// Direct appends may have brought rows after `position` to kv that mq lacks. Such rows cannot be retracted, only
    /// published.
    pub direct_path_used: bool,
    /// By `[[table]]`: the zone in which its `datetime` values are read. Empty: the first release wrote the checkpoint.
    pub zones: BTreeMap<String, String>,

    pub readings: TableReadings,
    /// As of `position`, or of their tables' snapshot if that is later.
    pub joins: JoinRuns,
}

/// The id of the rows of a source's `[[table]]` in mq.
pub fn source_id(source: &str, table: &CapturedTable, generations: &Generations, incarnation: u64) -> SourceId {
    let name = format!("{source}/{}", table.stream()).into();
    SourceId::Stream { name, incarnation: in_generation(table, generations, incarnation) }
}

/// The id under which an incarnation's rows are retracted.
pub fn retraction_id(source: &str, table: &CapturedTable, generations: &Generations, incarnation: u64) -> SourceId {
    let incarnation = in_generation(table, generations, incarnation);
    SourceId::retraction(&format!("{source}/{}", table.stream()), incarnation)
}

/// Set in the incarnation of corrections. They are retractions to slaves, which count them beside the stream's own rows.
const CORRECTIONS: u64 = 1 << 31;

/// The id of the rows by which verification corrects an incarnation.
pub fn correction_id(source: &str, table: &CapturedTable, generations: &Generations, incarnation: u64) -> SourceId {
    retraction_id(source, table, generations, incarnation | CORRECTIONS)
}

/// With `CORRECTIONS`, set in the incarnation of the stream of parts.
const PARTS: u64 = 1 << 29;

/// The id under which the parts of an incarnation are read again.
pub fn part_id(source: &str, table: &CapturedTable, of: &Checkpoint) -> SourceId {
    retraction_id(source, table, &of.generations, of.incarnation | CORRECTIONS | PARTS)
}

/// The id of the gaps that state suspicions of an incarnation.
pub fn suspicion_id(source: &str, table: &CapturedTable, of: &Checkpoint, cause: SuspicionCause) -> SourceId {
    retraction_id(source, table, &of.generations, of.incarnation | cause.incarnation_bits())
}

/// The incarnation with its generation, if these are the rows of that stream itself.
pub fn stream_incarnation(source: &SourceId, stream: &str) -> Option<u64> {
    match source {
        SourceId::Stream { name, incarnation } if **name == *stream => Some(*incarnation),
        SourceId::Stream { .. } | SourceId::Request(_) => None,
    }
}

fn in_generation(table: &CapturedTable, generations: &Generations, incarnation: u64) -> u64 {
    let TableGeneration { number, readings } = generations.get(&*table.table.name).copied().unwrap_or_default();
    id::in_generation(number, incarnation + u64::from(readings))
}

/// Stores checkpoints. In a cluster the masters do, so that any node can take over a source.
pub trait CheckpointStore: Send + Sync {
    /// Loads the checkpoint, and fences lower epochs: from now on they cannot save a state that this owner does not
    /// know.
    fn load<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, Option<Checkpoint>>;

    /// Asks whether this epoch still owns the source. `Fenced`: another does. Any other error: unknown.
    fn confirm<'a>(&'a self, source: &'a str, epoch: Epoch) -> TierFuture<'a, ()>;

    /// Fails with `Fenced` if a higher epoch has loaded or saved.
    fn save<'a>(&'a self, source: &'a str, epoch: Epoch, checkpoint: Checkpoint) -> TierFuture<'a, ()>;
}
