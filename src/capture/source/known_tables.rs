//! What a source knows of its `[[table]]`s besides their rows: how each was read, when it last agreed, and what it waits for.
//!
//! Invariant: an order stays noted until its work has begun, and one to read until a checkpoint has it. Only what a finished reading has put in force is in `TableReading`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_model::block::Day;
use holdfast_rpc::source_table::Verification;
use holdfast_runtime::locks::lock;
use serde::Serialize;

use crate::binlog::unsure_labels::ShownLabel;
use crate::cascade::rule::KeyActions;
use crate::checkpoint::pending::{PartReading, PendingReading};
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{DefinedTable, TableReading, TableReadings, VerifiedSoFar};
use crate::join::key_match::KeyMatch;
use crate::kept::layout::RowKey;
use crate::rows::table_names::TableName;

#[derive(Debug, Clone, Default)]
pub struct KnownTable {
    /// `None`: no checkpoint has it.
    pub reading: Option<TableReading>,
    /// Why it cannot be captured. The source goes on without it.
    pub trouble: Option<String>,
    /// As the database had it when it was last looked at. A reading puts it in force.
    pub found_actions: KeyActions,
    /// Likewise.
    pub found_key_match: KeyMatch,
    /// Likewise.
    pub found_kept_key: Option<RowKey>,
    /// Its tables, as the log's follower has them now.
    pub defined: Arc<[DefinedTable]>,
    /// Why it is to be read again.
    pub wants_reading: Option<String>,
    /// Likewise, where reading or parking a part of it may be enough.
    pub wants_part: Option<String>,
    /// Why some of its tenants cannot be captured.
    pub tenant_trouble: Option<String>,
    /// An operator has asked for that, and so accepts the archived rows that are ambiguous.
    pub is_reading_ordered: bool,
    /// What a table from a topic lacks while it is followed, and whether an operator does without that.
    pub gap: Option<String>,
    pub wants_pass: bool,
    /// Why its time stands still though its topics are followed.
    pub stopped_connector: Option<String>,
    /// Those that its join leaves out. `None`: it can have none, or they are not counted yet.
    pub rows_without_owner: Option<u64>,
    pub wants_verification: bool,
    /// When an operator last asked for one, Unix milliseconds.
    pub verification_ordered_ms: i64,
    pub is_verifying: bool,
    pub verification: Option<Verification>,
    /// The last verification has left it suspected. The next one waits until then, Unix milliseconds.
    pub rests_until_ms: i64,
    /// When a difference from the database was last found (Unix milliseconds), and which.
    pub difference: Option<(i64, String)>,
    /// The last attempt to read it has published no row, so the next one goes on under its ids.
    pub has_unused_ids: bool,
    /// Since when this process follows it, Unix milliseconds.
    pub watched_since_ms: Option<i64>,
    /// Its counted rows could not be had, so its next reading begins from scratch.
    pub lacks_counted_rows: bool,
    /// Chunks cannot give the index of its kept rows, so that needs one snapshot.
    pub cannot_be_filled: bool,
    /// A later segment has had a row that cannot be read, so its next comparison is not divided.
    pub needs_one_segment: bool,
    /// Of the reading beside the log, and why its last attempt has failed.
    pub progress: Option<ReadingProgress>,
    pub reading_failure: Option<String>,
    /// The next reading that nobody has ordered waits until then, Unix milliseconds.
    pub reads_after_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct ReadingProgress {
    pub rows: u64,
    /// `None`: the server has no statistics, or they say less than was read.
    pub estimated_rows: Option<u64>,
    pub seconds_left: Option<u64>,
}

impl ReadingProgress {
    /// The last `recent_rows` have taken this time.
    pub fn new(rows: u64, estimated_rows: Option<u64>, recent_rows: u64, took: Duration) -> Self {
        let estimated_rows = estimated_rows.filter(|all| *all > rows);
        let left = |all: u64| (took.as_secs_f64() * (all - rows) as f64 / recent_rows as f64).ceil() as u64;
        Self { rows, estimated_rows, seconds_left: estimated_rows.filter(|_| recent_rows > 0).map(left) }
    }
}

impl fmt::Display for ReadingProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rows", self.rows)?;
        self.estimated_rows.map_or(Ok(()), |all| write!(f, " of about {all}"))?;
        match self.seconds_left {
            Some(seconds @ ..120) => write!(f, ", {seconds} s left"),
            Some(seconds) => write!(f, ", {} min left", seconds / 60),
            None => Ok(()),
        }
    }
}

impl KnownTable {
    pub fn pending(&self) -> Option<&PendingReading> {
        self.reading.as_ref()?.pending.as_ref()
    }

    pub fn part(&self) -> Option<&PartReading> {
        self.pending()?.part.as_ref()
    }

    pub fn is_being_read(&self) -> bool {
        self.pending().is_some_and(|pending| !pending.is_idle())
    }

    pub fn end_filling(&mut self) {
        self.reading.iter_mut().flat_map(|reading| &mut reading.pending).for_each(|it| it.is_filling = false);
    }

    /// Puts it in force.
    pub fn end_reading(&mut self, pending: &PendingReading, captured_from: Option<Day>) {
        let reading = self.reading.take().unwrap_or_default();
        let rules = Some(pending.rules);
        let agreed_ms = Some(pending.began_ms);
        self.reading = Some(TableReading { rules, pending: None, was_read: true, captured_from, agreed_ms, ..reading });
        (self.progress, self.reading_failure) = (None, None);
    }

    /// The tables that the log knows to exist.
    pub fn logged(&self) -> BTreeSet<TableName> {
        let undefined = self.reading.iter().flat_map(|reading| &reading.undefined);
        self.defined.iter().map(|table| &table.name).chain(undefined).cloned().collect()
    }

    /// The progress of a verification that may go on: nothing since its start asks for a new one.
    pub fn verified_so_far(&self) -> Option<&VerifiedSoFar> {
        let reading = self.reading.as_ref().filter(|_| !self.is_suspected())?;
        let is_current =
            |it: &&VerifiedSoFar| it.began_ms >= self.verification_ordered_ms && Some(it.began_ms) > reading.doubted_ms;
        reading.verified.as_ref().filter(is_current)
    }

    pub fn is_suspected(&self) -> bool {
        self.reading.as_ref().is_some_and(|reading| reading.suspicions.need_verification())
    }

    pub fn confirm_labels(&mut self, labels: BTreeSet<ShownLabel>) {
        if let Some(reading) = &mut self.reading {
            reading.confirmed_labels.extend(labels);
        }
    }

    /// Has it verified soon.
    pub fn doubt(&mut self, now_ms: i64) {
        self.reading.iter_mut().for_each(|reading| reading.doubted_ms = Some(now_ms));
    }
}

/// By the name of the `[[table]]`. A source's pieces of work and its handle share it.
#[derive(Debug, Clone, Default)]
pub struct KnownTables(Arc<Mutex<BTreeMap<String, KnownTable>>>);

impl KnownTables {
    pub fn get(&self, table: &str) -> KnownTable {
        lock(&self.0).get(table).cloned().unwrap_or_default()
    }

    pub fn change(&self, table: &str, change: impl FnOnce(&mut KnownTable)) {
        change(lock(&self.0).entry(table.to_owned()).or_default());
    }

    /// A table without a reading has none, and gives the default.
    pub fn suspicions<T: Default>(&self, table: &str, change: impl FnOnce(&mut TableSuspicions) -> T) -> T {
        let mut tables = lock(&self.0);
        let reading = tables.get_mut(table).and_then(|table| table.reading.as_mut());
        reading.map(|reading| change(&mut reading.suspicions)).unwrap_or_default()
    }

    /// What `pick` gives of each table.
    pub fn each<T>(&self, pick: impl Fn(&KnownTable) -> Option<T>) -> BTreeMap<String, T> {
        lock(&self.0).iter().filter_map(|(name, table)| Some((name.clone(), pick(table)?))).collect()
    }

    /// Is a table being read beside the log?
    pub fn has_pending(&self) -> bool {
        lock(&self.0).values().any(KnownTable::is_being_read)
    }

    /// For checkpoints.
    pub fn readings(&self) -> TableReadings {
        self.each(|table| table.reading.clone())
    }

    /// Takes over what a checkpoint says. A verification may be newer than it.
    pub fn resume(&self, readings: &TableReadings) {
        let mut tables = lock(&self.0);
        readings.keys().for_each(|name| _ = tables.entry(name.clone()).or_default());
        for (name, table) in tables.iter_mut() {
            let known = std::mem::replace(&mut table.reading, readings.get(name).cloned());
            if let Some((reading, known)) = table.reading.as_mut().zip(known) {
                reading.agreed_ms = reading.agreed_ms.max(known.agreed_ms);
                reading.suspicions.keep_inserts_of(&known.suspicions);
            }
        }
    }
}
