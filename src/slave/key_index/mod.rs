//! The key index: which row of each key counts, in tables whose pushed rows replace one another. Pure.
//!
//! The latest row of each key is known: recent ones in memory, all others in runs of files. Of a new row and that one the later counts: the
//! old one is taken back, and the new one is added. What comes after this, metrics and archive, only sees rows with weights.
//!
//! Invariant: of the rows with one key the highest counts, by version, removal, arrival. That is a maximum: neither order nor repetition
//! matters. A row is decided only once all is known of its key; until then it is deferred. Without versions, a key whose changes carry
//! their old rows has a `change_log`, which decides in place of the maximum. Partial updates are a maximum for each column.

mod change_log;
mod deferred_rows;
mod index_cache;
mod keyed_table;
pub mod latest_file;
pub mod latest_rows;
mod logged_keys;
pub mod lookup_service;
mod packed_rows;
mod patched_row;
pub mod recent_rows;
mod row_equality;
pub mod row_key;
pub mod run_merge;
pub mod run_service;
mod tally;
mod unwritten_rows;
mod upsert_batch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Key;
use holdfast_model::receipt::RowOutcomes;
use holdfast_model::rows::{Compression, decode_table_rows, encode_rows};
use holdfast_model::schema::Table;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::archive::FileError;
use serde::{Deserialize, Serialize};

use crate::file_names::FileNames;
use crate::files::attempts::Attempts;
use crate::files::key_share::KeyShare;
use crate::files::run::{Run, file_names, file_seals};
use deferred_rows::DeferredRows;
use keyed_table::KeyedTable;
use latest_file::{EarlierLatestFile, LatestFile};
use latest_rows::{FoundRows, LatestRun, LatestRunJob, WantedRows, latest_schema};
use recent_rows::RecentRows;
use tally::Tally;
pub use upsert_batch::{CountedRows, UpsertBatch};

/// Deferred rows may need this many times `archive_memory`. Then counting waits.
const DEFERRED_FACTOR: usize = 8;

#[derive(Debug, Default)]
pub struct KeyIndex {
    tables: BTreeMap<Arc<str>, KeyedTable>,
    lookup: Option<Lookup>,
    /// After the store had no room for one.
    lookups: Attempts,
    /// To count deferred rows.
    attempts: Attempts,
    /// The table whose deferred rows were tried last: tables take turns.
    tried: Option<Arc<str>>,
    /// So many tables have deferred rows, some of which an earlier owner may have counted.
    doubtful: usize,
}

/// The one that is under way.
#[derive(Debug)]
struct Lookup {
    wanted: Arc<WantedRows>,
    purpose: LookupFor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupFor {
    Chunks,
    DeferredRows,
}

/// The stored form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct KeyIndexSnapshot(Vec<TableSnapshot<LatestFile>>);

/// The stored form of releases whose files had no index.
#[derive(Debug, Deserialize)]
pub struct EarlierKeyIndexSnapshot(Vec<TableSnapshot<EarlierLatestFile>>);

#[derive(Debug, Serialize, Deserialize)]
struct TableSnapshot<F> {
    table: Arc<str>,
    /// The rows that are in no run, in the form of `rows`.
    #[serde(with = "codec::byte_string")]
    recent: Bytes,
    runs: Vec<Run<F>>,
    /// Why some rows are lost.
    lost: Option<String>,
}

/// The stored form of deferred rows, by table.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DeferredSnapshot(BTreeMap<Arc<str>, StoredDeferred>);

/// The stored form of the numbers of rows that are in doubt, by table and partition key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DoubtsSnapshot(BTreeMap<Arc<str>, BTreeMap<Key, u64>>);

/// Batches in the form of `rows`, and their partition keys.
type StoredDeferred = (Vec<Vec<u8>>, BTreeSet<Key>);

impl KeyIndexSnapshot {
    pub fn of_earlier(earlier: EarlierKeyIndexSnapshot) -> Self {
        let file = |file: Arc<EarlierLatestFile>| Arc::new(Arc::unwrap_or_clone(file).into());
        let run = |Run { files, deleted_keys }| Run { files: files.into_iter().map(file).collect(), deleted_keys };
        let table = |TableSnapshot { table, recent, runs, lost }| TableSnapshot {
            table,
            recent,
            runs: runs.into_iter().map(run).collect(),
            lost,
        };
        Self(earlier.0.into_iter().map(table).collect())
    }

    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().flat_map(|table| file_names(&table.runs))
    }

    pub fn seals(&self) -> impl Iterator<Item = (Arc<str>, Vec<u32>)> {
        self.0.iter().flat_map(|table| file_seals(&table.runs))
    }
}

impl KeyIndex {
    // --- rows ---

    /// Marks the rows of a batch whose earlier versions are not in memory. Adds their keys to `wanted`, unless a lookup has just failed.
    pub fn find_unread(&self, batch: &mut UpsertBatch, wanted: &mut WantedRows) {
        if let Some(table) = self.tables.get(&batch.table.name) {
            batch.unread = table.find_unread(batch, wanted);
        }
    }

    /// Defers the unread rows of a batch, and decides about the others. Gives what to count for those, and what became of all, if
    /// that is known.
    pub fn apply(&mut self, batch: UpsertBatch) -> (Vec<CountedRows>, Option<RowOutcomes>) {
        let keyed = self.tables.entry(batch.table.name.clone()).or_default();
        let (batch, unread) = batch.without_unread();
        unread.iter().for_each(|rows| keyed.deferred.push(&batch.table, rows));
        keyed.deferred.settle();
        let mut tally = Tally::new(batch.load.clone());
        let counted = keyed.apply(&batch, &mut tally);
        (counted, (unread.is_none() && keyed.lost.is_none()).then_some(tally.outcomes))
    }

    /// The table begins from scratch. Gives its files.
    pub fn clear(&mut self, table: &str) -> Vec<Arc<str>> {
        self.lookup.take_if(|lookup| *lookup.wanted.table == *table);
        self.tables.remove(table).map(|keyed| file_names(keyed.tree.runs()).cloned().collect()).unwrap_or_default()
    }

    // --- lookups ---

    /// When the next lookup may begin, Unix milliseconds. `None`: one is under way.
    pub fn lookup_ms(&self) -> Option<i64> {
        self.lookup.is_none().then(|| self.lookups.due_ms())
    }

    pub fn begin_lookup(&mut self, wanted: WantedRows, purpose: LookupFor) -> Arc<WantedRows> {
        self.lookup.insert(Lookup { wanted: Arc::new(wanted), purpose }).wanted.clone()
    }

    /// `None`: nobody waits for this lookup any more.
    pub fn on_found(
        &mut self,
        now_ms: i64,
        table: &Table,
        (wanted, found): (&Arc<WantedRows>, &FoundRows),
        backoff: Backoff,
    ) -> Option<LookupFor> {
        let lookup = self.lookup.take_if(|lookup| Arc::ptr_eq(&lookup.wanted, wanted))?;
        if found.was_busy() {
            self.lookups.failed(now_ms, backoff)
        } else {
            self.lookups.succeeded()
        }
        self.tables.entry(table.name.clone()).or_default().read(table, wanted, found);
        Some(lookup.purpose)
    }

    /// No row waits for what was looked up.
    pub fn forget_read(&mut self) {
        self.tables.values_mut().for_each(KeyedTable::forget_read);
    }

    // --- deferred rows ---

    fn tables_with_deferred(&self) -> usize {
        self.tables.values().filter(|table| table.deferred.first().is_some()).count()
    }

    /// Has a table just counted its last deferred rows, of which an earlier owner may have counted some? `are_sinks_ours`: sinks show nothing
    /// that this owner has not counted.
    pub fn has_ended_doubtful_deferral(&mut self, are_sinks_ours: bool) -> bool {
        let (before, now) = (self.doubtful, self.tables_with_deferred());
        self.doubtful = if before > 0 || !are_sinks_ours { now } else { 0 };
        now < before
    }

    /// When deferred rows are tried again, Unix milliseconds.
    pub fn deferred_wake_ms(&self) -> Option<i64> {
        self.lookup_ms()
            .filter(|_| self.tables_with_deferred() > 0)
            .map(|lookup_ms| lookup_ms.max(self.attempts.due_ms()))
    }

    /// The keys that the deferred rows of the next attempt need.
    pub fn next_deferred(&mut self, catalog: &Catalog) -> Option<WantedRows> {
        let all = || catalog.tables().iter().filter_map(|it| Some((it, self.tables.get(&it.name)?.deferred.first()?)));
        let after_last = all().skip_while(|(table, _)| Some(&table.name) != self.tried.as_ref()).nth(1);
        let (table, rows) = after_last.or_else(|| all().next())?;
        let mut wanted = WantedRows { table: table.name.clone(), ..WantedRows::default() };
        self.find_unread(&mut UpsertBatch::of_latest(table, rows), &mut wanted);
        self.tried = Some(table.name.clone());
        Some(wanted)
    }

    /// Takes out the deferred rows that were tried, to `apply` them.
    pub fn take_deferred(&mut self, now_ms: i64, table: &Arc<Table>, backoff: Backoff) -> Option<UpsertBatch> {
        let mut batch = UpsertBatch::of_latest(table, &self.tables.get_mut(&table.name)?.deferred.pop()?);
        self.find_unread(&mut batch, &mut WantedRows::default());
        match batch.unread.len() == batch.rows.num_rows() {
            true => self.attempts.failed(now_ms, backoff),
            false => self.attempts.succeeded(),
        }
        Some(batch)
    }

    /// The store works again, or has a file again.
    pub fn retry_now(&mut self) {
        self.attempts.retry_now();
        self.tables.values_mut().for_each(|table| table.tree.retry_now());
    }

    /// What answers lack: rows that are deferred or in doubt, and earlier rows that are lost.
    pub fn missing(&self) -> impl Iterator<Item = Doubt> {
        self.tables.iter().flat_map(|(name, table)| {
            let keys = table.deferred.keys();
            let deferred = (!keys.is_empty()).then(|| Doubt::new(DoubtCode::UpdatesWait, name).only_of(keys));
            let lost = table.lost.iter().map(|why| Doubt::new(DoubtCode::KeyIndexLost, name).with_detail(why));
            let keys = table.doubts.keys();
            let doubts = (keys.len() > 0).then(|| Doubt::new(DoubtCode::AmbiguousChanges, name).only_of(keys));
            deferred.into_iter().chain(doubts).chain(lost)
        })
    }

    // --- runs ---

    pub fn bytes(&self) -> usize {
        self.tables.values().map(KeyedTable::bytes).sum()
    }

    pub fn files(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tables.values().flat_map(|table| file_names(table.tree.runs()))
    }

    /// `most_bytes`: for each table.
    pub fn limit_indexes(&mut self, most_bytes: usize) {
        self.tables.values_mut().for_each(|table| index_cache::limit(table.tree.runs_mut(), most_bytes));
    }

    /// A file by its name, with its table.
    pub fn file(&self, name: &str) -> Option<(&Arc<str>, &Arc<LatestFile>)> {
        self.tables.iter().find_map(|(table, keyed)| Some((table, keyed.tree.file(name)?)))
    }

    /// Must counting wait until recent rows are in a run? `most`: memory for them.
    pub fn is_full(&self, most: usize) -> bool {
        self.tables.values().any(|table| table.is_full(most))
    }

    pub fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// Did the last attempt to write recent rows fail?
    pub fn is_failing(&self) -> bool {
        self.tables.values().any(|table| table.tree.is_failing())
    }

    pub fn has_too_many_deferred(&self, most: usize) -> bool {
        self.tables.values().map(|table| table.deferred.bytes()).sum::<usize>() > most.saturating_mul(DEFERRED_FACTOR)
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
        result: Result<LatestRun, FileError>,
        backoff: Backoff,
    ) -> Vec<Arc<str>> {
        if result.is_ok() {
            // Rows may have left memory: what was read before says nothing of them.
            self.forget_read();
            let holds =
                |it: &WantedRows| self.tables.get(&it.table).is_some_and(|table| table.writes_none_of(name, it));
            self.lookup.take_if(|lookup| !holds(&lookup.wanted));
        }
        if let Some(table) = self.tables.values_mut().find(|table| table.tree.is_making(name)) {
            return table.tree.on_made(now_ms, name, result, backoff);
        }
        // Its table was cleared meanwhile. A merge may have kept older files, which are not its own.
        let is_unused = |file: &&Arc<str>| file.starts_with(name) && self.file(file).is_none();
        file_names(result.ok().as_slice()).filter(is_unused).cloned().collect()
    }

    /// An operator has declared a file lost. From now on rows may count beside others with their keys.
    pub fn lose(&mut self, name: &str) {
        for table in self.tables.values_mut().filter(|table| table.tree.file(name).is_some()) {
            table.tree.forget(name);
            table.lost.get_or_insert_with(|| format!("{name} was declared lost"));
        }
        self.lookup = None;
    }

    // --- deleted keys ---

    /// Takes the rows of these partition keys out of memory.
    pub fn erase(&mut self, catalog: &Catalog, keys: &BTreeSet<Key>) {
        for table in catalog.tables().iter().filter(|table| table.has_owner()) {
            self.tables.get_mut(&table.name).into_iter().for_each(|keyed| keyed.erase(table, keys));
        }
    }

    /// Is nothing of so many deleted keys in runs, or on its way there?
    pub fn has_erased(&self, deleted_keys: usize) -> bool {
        self.tables.values().all(|table| table.tree.has_erased(deleted_keys))
    }

    /// It is not known of which deleted keys runs have something.
    pub fn doubt_erasure(&mut self) {
        self.tables.values_mut().for_each(|table| table.tree.doubt_erasure());
    }

    // --- splits ---

    /// Of what is in memory.
    pub fn keep_share(&mut self, catalog: &Catalog, share: KeyShare) {
        for table in catalog.tables() {
            self.tables.get_mut(&table.name).into_iter().for_each(|keyed| keyed.keep_share(table, share));
        }
    }

    /// By table.
    pub fn runs_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Vec<LatestRun>)> {
        self.tables.iter_mut().map(|(name, table)| (name, table.tree.runs_mut()))
    }

    // --- snapshots ---

    pub fn snapshot(&self, catalog: &Catalog) -> (KeyIndexSnapshot, DeferredSnapshot, DoubtsSnapshot) {
        let (mut tables, mut all_deferred, mut doubts) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for table in catalog.tables() {
            let Some(keyed) = self.tables.get(&table.name) else { continue };
            let recent = encode_rows(&keyed.sorted_recent(table), Compression::Lz4);
            let (runs, lost) = (index_cache::for_snapshot(keyed.tree.runs()), keyed.lost.clone());
            tables.push(TableSnapshot { table: table.name.clone(), recent: recent.into(), runs, lost });
            let deferred = keyed.deferred.batches().map(|rows| encode_rows(rows, Compression::Lz4)).collect();
            all_deferred.insert(table.name.clone(), (deferred, keyed.deferred.keys().clone()));
            doubts.insert(table.name.clone(), keyed.doubts.clone());
        }
        (KeyIndexSnapshot(tables), DeferredSnapshot(all_deferred), DoubtsSnapshot(doubts))
    }

    /// Gives also the files of tables that are not defined any more. `None`: its rows cannot be read.
    pub fn restore(
        catalog: &Catalog,
        (snapshot, mut deferred, mut doubts): (KeyIndexSnapshot, DeferredSnapshot, DoubtsSnapshot),
    ) -> Option<(Self, Vec<Arc<str>>)> {
        let (mut tables, mut unneeded) = (BTreeMap::new(), Vec::new());
        for TableSnapshot { table: name, recent, runs, lost } in snapshot.0 {
            let Some(table) = catalog.tables().iter().find(|table| table.name == name) else {
                unneeded.extend(file_names(&runs).filter(|_| catalog.is_dropped(&name)).cloned());
                continue;
            };
            let decode = |bytes: Bytes| decode_table_rows(table, &latest_schema(table), &bytes).ok();
            let (batches, keys) = deferred.0.remove(&name).unwrap_or_default();
            let batches: Vec<_> = batches.into_iter().map(|rows| decode(rows.into())).collect::<Option<_>>()?;
            let (recent, deferred) =
                (RecentRows::of(table, &decode(recent)?), DeferredRows::restore(table, &batches, keys));
            let doubts = doubts.0.remove(&name).unwrap_or_default();
            tables.insert(name, KeyedTable::restore((recent, deferred), runs, lost, doubts));
        }
        let index = Self { tables, ..Self::default() };
        Some((Self { doubtful: index.tables_with_deferred(), ..index }, unneeded))
    }
}

#[cfg(test)]
mod tests;
