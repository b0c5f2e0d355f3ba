//! Which row of each key counts, in tables whose pushed rows replace one another. Pure.
//!
//! The latest row of each key is known: recent ones in memory, all others in runs of files. Of a new row and that one the later counts: the
//! old one is taken back, and the new one is added. What comes after this, metrics and archive, only sees rows with weights.
//!
//! Invariant: of the rows with one key the highest counts, by version, removal, arrival. That is a maximum: neither order nor repetition
//! matters. A row is decided only once all is known of its key.

mod keyed_table;
mod upsert_batch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::catalog::Catalog;
use crate::model::codec;
use crate::model::id::Key;
use crate::model::rows::{Compression, decode_table_rows, encode_rows};
use crate::model::schema::Table;
use crate::runtime::backoff::Backoff;
use crate::slave::file_names::FileNames;
use crate::tiers::archive::ArchiveError;
use crate::tiers::file_run::file_names;
use crate::tiers::latest_rows::recent_rows::RecentRows;
use crate::tiers::latest_rows::{LatestRun, LatestRunJob, WantedRows, latest_schema};
use keyed_table::KeyedTable;
pub use upsert_batch::{Replaced, UpsertBatch};

#[derive(Debug, Default)]
pub struct Upserts {
    tables: BTreeMap<Arc<str>, KeyedTable>,
}

/// The stored form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UpsertsSnapshot(Vec<TableSnapshot>);

#[derive(Debug, Serialize, Deserialize)]
struct TableSnapshot {
    table: Arc<str>,
    /// The rows that are in no run, in the form of `rows`.
    #[serde(with = "codec::byte_string")]
    recent: Bytes,
    runs: Vec<LatestRun>,
    /// Why some rows are lost.
    lost: Option<String>,
}

impl Upserts {
    /// Adds the keys of a batch whose latest rows must be read first.
    pub fn find_unread(&self, batch: &UpsertBatch, wanted: &mut WantedRows) {
        if let Some(table) = self.tables.get(&batch.table.name) {
            table.find_unread(batch, wanted);
        }
    }

    /// The latest rows of these keys were read, or are lost.
    pub fn read(&mut self, table: &Table, wanted: &WantedRows, found: Option<&RecordBatch>) {
        self.tables.entry(table.name.clone()).or_default().read(table, wanted, found);
    }

    /// The rows that wait for others are counted.
    pub fn forget_read(&mut self) {
        self.tables.values_mut().for_each(KeyedTable::forget_read);
    }

    /// Decides about the rows of a batch.
    pub fn apply(&mut self, batch: &UpsertBatch) -> Replaced {
        self.tables.entry(batch.table.name.clone()).or_default().apply(batch)
    }

    /// A metric cannot be computed over these rows of the batch.
    pub fn rejected(&mut self, batch: &UpsertBatch, rows: impl Iterator<Item = usize>) {
        if let Some(table) = self.tables.get_mut(&batch.table.name) {
            rows.for_each(|row| table.reject(batch, row));
        }
    }

    pub fn bytes(&self) -> usize {
        self.tables.values().map(KeyedTable::bytes).sum()
    }

    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tables.values().flat_map(|table| file_names(table.runs()))
    }

    /// Must counting wait until recent rows are in a run? `most`: memory for them.
    pub fn is_full(&self, most: usize) -> bool {
        self.tables.values().any(|table| table.is_full(most))
    }

    /// Runs to make or to merge now.
    pub fn jobs(
        &mut self,
        now_ms: i64,
        most: usize,
        (names, deleted_keys): (&mut FileNames, &Arc<BTreeSet<Key>>),
    ) -> Vec<LatestRunJob> {
        let tables = self.tables.iter_mut();
        tables.flat_map(|(name, table)| table.jobs(now_ms, most, (name, names), deleted_keys)).collect()
    }

    /// When there may be a job, Unix milliseconds.
    pub fn wake_ms(&self, most: usize, deleted_keys: usize) -> Option<i64> {
        self.tables.values().filter_map(|table| table.wake_ms(most, deleted_keys)).min()
    }

    /// Gives the files that are not needed any more.
    pub fn on_made(
        &mut self,
        now_ms: i64,
        name: &str,
        result: Result<LatestRun, ArchiveError>,
        backoff: Backoff,
    ) -> Vec<Arc<str>> {
        let table = self.tables.values_mut().find(|table| table.is_making(name));
        table.map(|table| table.on_made(now_ms, name, result, backoff)).unwrap_or_default()
    }

    /// Files are gone. From now on rows may count beside others with their keys.
    pub fn lost(&mut self, table: &str, reason: &str) {
        if let Some(table) = self.tables.get_mut(table) {
            table.lose(reason);
        }
    }

    /// Tables of which earlier rows are lost, and why.
    pub fn losses(&self) -> impl Iterator<Item = (&Arc<str>, &str)> {
        self.tables.iter().filter_map(|(name, table)| Some((name, table.lost()?)))
    }

    pub fn snapshot(&self, catalog: &Catalog) -> UpsertsSnapshot {
        let tables = catalog.tables().iter().filter_map(|table| {
            let keyed = self.tables.get(&table.name)?;
            let recent = encode_rows(&keyed.recent().sorted(table), Compression::Lz4);
            let (runs, lost) = (keyed.runs().to_vec(), keyed.lost().map(str::to_owned));
            Some(TableSnapshot { table: table.name.clone(), recent: recent.into(), runs, lost })
        });
        UpsertsSnapshot(tables.collect())
    }

    /// `None`: its rows cannot be read. Tables that are not defined any more are left out.
    pub fn restore(catalog: &Catalog, snapshot: UpsertsSnapshot) -> Option<Self> {
        let mut tables = BTreeMap::new();
        for TableSnapshot { table: name, recent, runs, lost } in snapshot.0 {
            let Some(table) = catalog.tables().iter().find(|table| table.name == name) else { continue };
            let rows = decode_table_rows(table, &latest_schema(table), &recent).ok()?;
            tables.insert(name, KeyedTable::restore(RecentRows::of(table, &rows), runs, lost));
        }
        Some(Self { tables })
    }
}

#[cfg(test)]
mod tests;
