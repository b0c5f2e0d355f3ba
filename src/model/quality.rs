//! The quality of answers: the record that a partition's owner publishes beside its blocks.
//!
//! Invariant: an answer is `exact` only where a record covers every block that was read (design §7).

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::Catalog;
use super::id::{Epoch, Key, SourceId, Tip};
use super::position::{Position, Span};
use super::zone_rules::RulesMark;

/// The lower bits of a version's number count the emissions of one state; the upper bits count the owner's states.
pub const EMISSION_BITS: u32 = 32;

/// The owner's state that was emitted under a version. Blocks of one state are equal in all sinks.
pub fn state_of(version: Tip) -> (Epoch, u64) {
    (version.epoch, version.number >> EMISSION_BITS)
}

/// Changes known to be missing from a partition, by table and hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    pub source: SourceId,
    pub table: String,
    pub span: Span,
    /// From the start of the first hour that the missing rows belong to, to the end of the last, Unix milliseconds, where they are
    /// known.
    pub hours_ms: Option<(i64, i64)>,
    /// How many changes, where that is known.
    pub changes: Option<u64>,
    pub reason: String,
}

const EXPIRED: &str = "they were older than the metric's keep_days, and were removed";
const END_OF_9999_MS: i64 = 253_402_300_799_999;
const RULES: &str = "/rules";
const OTHER_RULES: &str = "they are cut by newer rules of the time zone than this node has; upgrade it";
pub const UPDATES_WAIT: &str =
    "updates wait for the earlier versions of their rows, which cannot be read from the cold tier now";
pub const LATE_CHANGES_WAIT: &str =
    "changes of these days wait for earlier results, which are in the cold tier's store";

pub const EXTREMES_WAIT: &str =
    "a min or max was taken back, and waits for the other rows of its group, which are in the cold tier's store";

/// Is this the reason of a gap whose changes the owner has taken, and cannot show yet?
pub fn is_waiting(reason: &str) -> bool {
    [UPDATES_WAIT, LATE_CHANGES_WAIT, EXTREMES_WAIT].contains(&reason)
}

/// Before the hashes of partition keys, in the place of a source's name. A record has no field for them, and earlier releases must be able to
/// read it: they take the gap for one of all keys.
const KEYS: &str = "/keys/";
const KEY_DIGITS: usize = 8;
/// A gap of more partition keys counts as one of all: the record is written with each emission.
const MOST_KEYS: usize = 2_048;

fn key_digits(key: &Key) -> String {
    format!("{:08x}", xxh3_64(key.as_bytes()) >> 32)
}

impl Missing {
    /// Changes of a table or a metric table that no span of a source names.
    pub fn of_table(
        table: &str,
        hours_ms: Option<(i64, i64)>,
        changes: Option<u64>,
        reason: impl Into<String>,
    ) -> Self {
        let (source, span) = (SourceId::push(table, 0), Span::new(Position::ZERO, Position::ZERO));
        Self { source, table: table.to_owned(), span, hours_ms, changes, reason: reason.into() }
    }

    /// The same, if all the changes are of these partition keys.
    pub fn only_of<'a>(self, keys: impl IntoIterator<Item = &'a Key, IntoIter: ExactSizeIterator>) -> Self {
        let keys = keys.into_iter();
        if keys.len() > MOST_KEYS {
            return self;
        }
        let name = KEYS.to_owned() + &keys.map(key_digits).collect::<String>();
        Self { source: SourceId::Stream { name: name.into(), incarnation: 0 }, ..self }
    }

    /// May it have changes of these partition keys? `None`: of any.
    pub fn concerns(&self, keys: Option<&[Key]>) -> bool {
        let (SourceId::Stream { name, .. }, Some(keys)) = (&self.source, keys) else { return true };
        let Some(digits) = name.strip_prefix(KEYS) else { return true };
        keys.iter().map(key_digits).any(|asked| digits.as_bytes().chunks(KEY_DIGITS).any(|it| it == asked.as_bytes()))
    }

    /// A metric table has lost windows before this time, as its `keep_days` demands. That is no gap for queries that keep as few days. But
    /// a record outlives its owner's definitions.
    pub fn expired(metric_table: &str, before_ms: i64) -> Self {
        Self::of_table(metric_table, Some((0, before_ms)), None, EXPIRED)
    }

    pub fn is_expired(&self) -> bool {
        self.reason == EXPIRED
    }

    /// Tell the rules that the cluster's days are cut by, if earlier releases have others. Only for those they are gaps.
    pub fn marking_rules(catalog: &Catalog) -> Vec<Self> {
        let Some(RulesMark { digest, from_us }) = catalog.calendar().mark() else { return Vec::new() };
        let mark = |table: &str| Self {
            source: SourceId::Stream { name: RULES.into(), incarnation: digest },
            ..Self::of_table(table, Some((from_us / 1_000, END_OF_9999_MS)), None, OTHER_RULES)
        };
        // There may be no metric.
        catalog.metric_tables().iter().map(|table| &*table.name).chain([RULES]).map(mark).collect()
    }

    /// The digest of the `RulesMark`, if that is what it tells.
    pub fn marked_rules(&self) -> Option<u64> {
        let SourceId::Stream { incarnation, .. } = self.source else { return None };
        (self.reason == OTHER_RULES).then_some(incarnation)
    }

    /// Is something missing that should be there?
    pub fn is_trouble(&self) -> bool {
        !self.is_expired() && self.marked_rules().is_none()
    }
}

/// Something for which there is no answer at present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unavailable {
    pub what: String,
    pub reason: String,
}

/// The quality of a partition's blocks in a sink. The partition's owner writes it at the end of each emission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The emission that the record closes. The record covers blocks up to this version.
    pub version: Tip,
    /// The last emission that wrote every block that its owner had. An older block is obsolete: a former owner wrote it, and
    /// its last row has been retracted since.
    pub base: Tip,
    /// Unix milliseconds: every change that the sources had up to then is in the blocks, except what `missing` lists.
    pub as_of_ms: i64,
    /// The gaps; bounded, see `missing_more`.
    pub missing: Vec<Missing>,
    /// How many gaps did not fit into `missing`.
    pub missing_more: u64,
    pub unavailable: Vec<Unavailable>,
}

impl Record {
    /// Do the blocks have everything that the owner's `state` had? Another owner numbers its states from scratch, and one whose state is withheld
    /// writes no blocks.
    pub fn shows(&self, state: (Epoch, u64)) -> bool {
        let (epoch, number) = state_of(self.version);
        epoch == state.0 && number >= state.1 && self.unavailable.is_empty()
    }

    /// Do the days of its blocks begin where those of a calendar with this mark do?
    pub fn is_cut_by(&self, mark: Option<RulesMark>) -> bool {
        self.missing.iter().find_map(Missing::marked_rules) == mark.map(|mark| mark.digest)
    }

    /// Do changes wait for a file? Nobody knows which requests have brought them.
    pub fn has_waiting_changes(&self) -> bool {
        self.missing.iter().any(|gap| is_waiting(&gap.reason))
    }

    /// No gaps and nothing unavailable: blocks up to `version` are exact as of `as_of_ms`.
    pub fn is_complete(&self) -> bool {
        !self.missing.iter().any(Missing::is_trouble) && self.missing_more == 0 && self.unavailable.is_empty()
    }
}
