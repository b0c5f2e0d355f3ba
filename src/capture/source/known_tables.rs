//! What a source knows of its `[[table]]`s besides their rows: how each was read, when it last agreed, and what it waits for.
//!
//! Invariant: an order stays noted until its work has begun, and one to read until a checkpoint has it. Only what a finished reading has put in force is in `TableReading`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use holdfast_rpc::source_table::Verification;
use holdfast_runtime::locks::lock;

use crate::binlog::unsure_labels::ShownLabel;
use crate::cascade::rule::KeyActions;
use crate::checkpoint::suspicions::TableSuspicions;
use crate::checkpoint::{DefinedTable, TableReading, TableReadings};
use crate::join::key_match::KeyMatch;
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
    /// Its tables, as the log's follower has them now.
    pub defined: Arc<[DefinedTable]>,
    /// Why it is to be read again.
    pub wants_reading: Option<String>,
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
}

impl KnownTable {
    /// The tables that the log knows to exist.
    pub fn logged(&self) -> BTreeSet<TableName> {
        let undefined = self.reading.iter().flat_map(|reading| &reading.undefined);
        self.defined.iter().map(|table| &table.name).chain(undefined).cloned().collect()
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
