//! Finds pushed changes of append-only tables that take back a row which was not sent. Pure.
//!
//! The first retraction of a partition key and day has their rows read from the archive. Later ones are compared in memory.
//!
//! Invariant: a key and day with a retraction is in doubt, unless their rows are known to match or the archive lacks some (design I1).
//! Emissions wait a moment for that, so that sinks do not show the doubt while all is well.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Key;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::archive::{FileError, rows_file};
use holdfast_tiers::cold::BlockPlace;

use super::row_balance::{BalanceJob, NO_DAY, RowBalance, RowBalances, add_rows, places_of};
use super::{Archive, ArchivedFile};
use crate::files::attempts::Attempts;
use crate::files::unreadable::UnreadableFiles;

/// So long emissions and counting wait for rows to be read.
const HOLD_MS: i64 = 1_000;
/// A job takes no further day once its files have so many rows. No more rows than that stay in a table's balances.
const JOB_ROWS: usize = 1 << 20;
/// More rows of earlier jobs make room for the next.
const KEPT_ROWS: usize = 1 << 16;
/// Keys and days that may be unread. Then counting waits.
const MOST_UNREAD: usize = 1 << 16;
/// Up to so many doubts of one kind are stated for a table.
const STATED: usize = 8;
/// Memory for a row of a balance, and for a key and day, approximately.
const ROW_BYTES: usize = 32;
const PLACE_BYTES: usize = 96;

/// The stored form: the days and keys in doubt, by table. A new owner reads them again.
pub type DoubtedPlaces = BTreeMap<Arc<str>, BTreeSet<BlockPlace>>;

#[derive(Debug, Default)]
pub struct Retractions {
    /// Only those that have had a retraction.
    tables: BTreeMap<Arc<str>, TableRetractions>,
    running: Option<Arc<BalanceJob>>,
    reads: Attempts,
    /// When the present wait ends or has ended, Unix milliseconds. `None`: nothing is unread.
    held_until_ms: Option<i64>,
    is_holding: bool,
}

#[derive(Debug, Default)]
struct TableRetractions {
    /// Those of the running job have only the rows since it began.
    balances: RowBalances,
    unread: BTreeSet<BlockPlace>,
    /// With the number of rows.
    unmatched: BTreeMap<BlockPlace, u64>,
}

fn may_have(file: &ArchivedFile, day: Day) -> bool {
    day == NO_DAY || (file.days.first..=file.days.last).contains(&day)
}

impl TableRetractions {
    fn rows(&self) -> usize {
        self.balances.values().map(|balance| balance.rows() + 1).sum()
    }

    /// `has_retraction`: among the rows that this place has just got.
    fn review(&mut self, place: BlockPlace, has_retraction: bool) {
        if self.unread.contains(&place) {
            return;
        }
        let was_unmatched = self.unmatched.remove(&place).is_some();
        match self.balances.get(&place).map(RowBalance::unmatched) {
            Some(0) => {}
            Some(rows) => _ = self.unmatched.insert(place, rows),
            None if has_retraction || was_unmatched => _ = self.unread.insert(place),
            None => {}
        }
    }

    fn retain(&mut self, is_kept: impl Fn(&BlockPlace) -> bool) {
        self.balances.retain(|place, _| is_kept(place));
        self.unread.retain(|place| is_kept(place));
        self.unmatched.retain(|place, _| is_kept(place));
    }

    /// `None`: all unread days need files that cannot be read, or there is none.
    fn job(&mut self, table: &Arc<str>, archive: &Archive, unreadable: &UnreadableFiles) -> Option<BalanceJob> {
        // Where rows are gone, a retraction may be right all the same.
        let complete_from = archive.complete_from(table);
        self.unread.retain(|(day, _)| complete_from == Day::MIN || (complete_from..NO_DAY).contains(day));
        let mut files = BTreeMap::new();
        let mut days = BTreeSet::new();
        for day in BTreeSet::from_iter(self.unread.iter().map(|(day, _)| *day)).into_iter().rev() {
            let of_day = archive.files().iter().filter(|file| file.table == *table && may_have(file, day));
            if files.values().sum::<usize>() >= JOB_ROWS {
                break;
            }
            if !of_day.clone().any(|file| unreadable.contains(&file.name)) {
                files.extend(of_day.map(|file| (file.name.clone(), file.content.rows as usize)));
                days.insert(day);
            }
        }
        let places: Vec<BlockPlace> = self.unread.iter().filter(|(day, _)| days.contains(day)).cloned().collect();
        if places.is_empty() {
            return None;
        }
        if self.rows() > KEPT_ROWS {
            self.balances.clear();
        }
        self.balances.extend(places.iter().map(|place| (place.clone(), RowBalance::default())));
        let waiting =
            archive.waiting().filter(|(name, _)| *name == table).flat_map(|(_, rows)| rows).cloned().collect();
        Some(BalanceJob { table: table.clone(), places, files: files.into_keys().collect(), waiting })
    }
}

impl Retractions {
    /// For pushed rows of an append-only table.
    pub fn counted(&mut self, table: &Table, rows: &RecordBatch, deleted_keys: &BTreeSet<Key>, calendar: &Calendar) {
        let has_retraction = weights(rows).is_some_and(|weights| weights.iter().any(|weight| *weight < 0));
        if !has_retraction && !self.tables.contains_key(&table.name) {
            return;
        }
        let rows = rows_file::without_keys(table, rows, deleted_keys).expect("it has the table's columns");
        let known = self.tables.entry(table.name.clone()).or_default();
        let places = places_of(table, &rows, calendar);
        add_rows(&mut known.balances, table, &rows, &places);
        let weights = weights(&rows);
        for (row, place) in places.into_iter().enumerate() {
            known.review(place, weights.is_some_and(|weights| weights[row] < 0));
        }
    }

    /// The table begins from scratch.
    pub fn clear(&mut self, table: &str) {
        self.tables.remove(table);
        self.running.take_if(|job| *job.table == *table);
    }

    /// Forgets these partition keys.
    pub fn erase(&mut self, catalog: &Catalog, keys: &BTreeSet<Key>) {
        for table in catalog.tables().iter().filter(|table| table.has_owner()) {
            self.tables.get_mut(&table.name).into_iter().for_each(|known| known.retain(|(_, key)| !keys.contains(key)));
        }
    }

    /// The table does not keep earlier days.
    pub fn expire_before(&mut self, table: &str, first: Day) {
        let has_expired =
            |known: &&mut TableRetractions| known.unmatched.keys().next().is_some_and(|(day, _)| *day < first);
        if let Some(known) = self.tables.get_mut(table).filter(has_expired) {
            known.retain(|(day, _)| *day >= first);
        }
    }

    // --- reads ---

    fn unread(&self) -> usize {
        self.tables.values().map(|table| table.unread.len()).sum()
    }

    pub fn is_full(&self) -> bool {
        self.unread() > MOST_UNREAD
    }

    /// After each input, before anything is emitted.
    pub fn update_hold(&mut self, now_ms: i64) {
        self.held_until_ms = (self.unread() > 0).then(|| self.held_until_ms.unwrap_or(now_ms.saturating_add(HOLD_MS)));
        self.is_holding = !self.reads.is_failing() && self.held_until_ms.is_some_and(|until_ms| now_ms < until_ms);
    }

    /// Until then emissions wait, Unix milliseconds. So does counting: more chunks could bring more retractions.
    pub fn held_until_ms(&self) -> Option<i64> {
        self.held_until_ms.filter(|_| self.is_holding)
    }

    /// Unix milliseconds.
    pub fn wake_ms(&self) -> Option<i64> {
        let read_ms = (self.running.is_none() && self.held_until_ms.is_some()).then(|| self.reads.due_ms());
        read_ms.into_iter().chain(self.held_until_ms()).min()
    }

    /// The store works again, or has a file again.
    pub fn retry_now(&mut self) {
        self.reads.retry_now();
    }

    /// The job to begin now.
    pub fn next_job(
        &mut self,
        now_ms: i64,
        archive: &Archive,
        unreadable: &UnreadableFiles,
        backoff: Backoff,
    ) -> Option<Arc<BalanceJob>> {
        if self.running.is_some() || self.unread() == 0 || now_ms < self.reads.due_ms() {
            return None;
        }
        self.running =
            self.tables.iter_mut().find_map(|(name, table)| table.job(name, archive, unreadable)).map(Arc::new);
        if self.running.is_none() && self.unread() > 0 {
            self.reads.failed(now_ms, backoff);
        }
        self.running.clone()
    }

    pub fn on_read(
        &mut self,
        now_ms: i64,
        job: &Arc<BalanceJob>,
        read: Result<RowBalances, FileError>,
        backoff: Backoff,
    ) {
        let is_awaited = self.running.take_if(|running| Arc::ptr_eq(running, job)).is_some();
        let Some(table) = self.tables.get_mut(&job.table).filter(|_| is_awaited) else { return };
        let Ok(balances) = read else {
            job.places.iter().for_each(|place| _ = table.balances.remove(place));
            return self.reads.failed(now_ms, backoff);
        };
        self.reads.succeeded();
        for (place, mut balance) in balances {
            // Its key may have been deleted meanwhile.
            let Some(since) = table.balances.get_mut(&place) else { continue };
            balance.add_all(since);
            *since = balance;
            table.unread.remove(&place);
            table.review(place, false);
        }
    }

    /// Balances grow with the rows of their days. To be called with each snapshot.
    pub fn limit_memory(&mut self) {
        if self.running.is_none() {
            self.tables.values_mut().filter(|table| table.rows() > JOB_ROWS).for_each(|table| table.balances.clear());
        }
    }

    pub fn bytes(&self) -> usize {
        let bytes =
            |it: &TableRetractions| it.rows() * ROW_BYTES + (it.unread.len() + it.unmatched.len()) * PLACE_BYTES;
        self.tables.values().map(bytes).sum()
    }

    // --- what answers say ---

    pub fn missing(&self, calendar: &Calendar) -> Vec<Doubt> {
        let mut missing = Vec::new();
        for (name, table) in &self.tables {
            let unread = Vec::from_iter(&table.unread);
            for places in unread.chunks(unread.len().div_ceil(STATED).max(1)) {
                missing.push(about(Doubt::new(DoubtCode::UncheckedRetraction, name), places, calendar));
            }
            let unmatched = Vec::from_iter(table.unmatched.keys());
            for places in unmatched.chunks(unmatched.len().div_ceil(STATED).max(1)) {
                let rows: u64 = places.iter().map(|place| table.unmatched[*place]).sum();
                missing.push(about(Doubt::new(DoubtCode::UnmatchedRetraction, name).lacking(rows), places, calendar));
            }
        }
        missing
    }

    // --- snapshots ---

    pub fn snapshot(&self) -> DoubtedPlaces {
        let doubted = |it: &TableRetractions| BTreeSet::from_iter(it.unread.iter().chain(it.unmatched.keys()).cloned());
        let tables = self.tables.iter().map(|(name, table)| (name.clone(), doubted(table)));
        tables.filter(|(_, places)| !places.is_empty()).collect()
    }

    pub fn restore(catalog: &Catalog, doubted: DoubtedPlaces) -> Self {
        let defined = doubted.into_iter().filter(|(name, _)| catalog.tables().iter().any(|table| table.name == *name));
        let tables = defined.map(|(name, unread)| (name, TableRetractions { unread, ..TableRetractions::default() }));
        Self { tables: tables.collect(), ..Self::default() }
    }
}

/// `places`: in order, and at least one.
fn about(doubt: Doubt, places: &[&BlockPlace], calendar: &Calendar) -> Doubt {
    let first = places[0].0;
    let last = places[places.len() - 1].0;
    let start_ms = |day| calendar.day_start(day).div_euclid(1_000);
    let keys: BTreeSet<&Key> = places.iter().map(|(_, key)| key).collect();
    doubt.during((last != NO_DAY).then(|| (start_ms(first), start_ms(last + 1)))).only_of(keys)
}
