//! The latest rows of one table: recent ones, and runs of files. Pure.
//!
//! Invariant: rows stay in memory until a run in the store has them. Only runs that follow one another are merged, so the latest one that has
//! a key has the row that counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp::not_distinct;
use arrow::compute::{concat_batches, filter_record_batch, interleave_record_batch, take_record_batch};
use arrow::row::{RowConverter, SortField};
use holdfast_model::id::Key;
use holdfast_model::rows::body_schema;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::rows_file;

use super::deferred_rows::DeferredRows;
use super::index_cache;
use super::latest_file::LatestFile;
use super::latest_rows::{FoundRows, LatestRun, LatestRunJob, RowState, WantedBlock, WantedRows, with_states};
use super::logged_keys::{self, LoggedKeys};
use super::recent_rows::{KeyHashSet, RecentRow, RecentRows};
use super::row_key::KeyHash;
use super::tally::{ChangeResult, Tally};
use super::unwritten_rows::UnwrittenRows;
use super::upsert_batch::{CountedRows, UpsertBatch, rank, version};
use crate::file_names::FileNames;
use crate::files::key_share::KeyShare;
use crate::files::run_tree::RunTree;

/// While no file can be written, recent rows may need this many times their memory. Then counting waits. Otherwise it waits at half of that.
const MEMORY_FACTOR: usize = 4;

#[derive(Debug, Default)]
pub struct KeyedTable {
    recent: UnwrittenRows,
    /// All others.
    pub tree: RunTree<LatestFile, Arc<UnwrittenRows>>,
    pub deferred: DeferredRows,
    /// What lookups have found for rows that wait: latest rows, keys that no run has, and keys whose runs cannot be read.
    read: RecentRows,
    absent: KeyHashSet,
    unknown: KeyHashSet,
    /// Why some rows are lost.
    pub lost: Option<String>,
    /// For each partition key, how many of its rows are in doubt.
    pub doubts: BTreeMap<Key, u64>,
}

/// The places that have rows in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Recent,
    Writing,
    Read,
}

const ORIGINS: [Origin; 3] = [Origin::Recent, Origin::Writing, Origin::Read];

/// A row of a batch that has met the row that counted for its key.
struct Contest {
    known: (Origin, RecentRow),
    row: u32,
    wins: bool,
    /// The known row is of the same request or load, and has the same version.
    is_repeat: bool,
}

impl KeyedTable {
    pub fn restore(
        (recent, deferred): (RecentRows, DeferredRows),
        runs: Vec<LatestRun>,
        lost: Option<String>,
        doubts: BTreeMap<Key, u64>,
    ) -> Self {
        Self { recent: recent.into(), tree: RunTree::new(runs), deferred, lost, doubts, ..Self::default() }
    }

    /// The rows that are in no run, as `RecentRows::sorted` gives them.
    pub fn sorted_recent(&self, table: &Table) -> RecordBatch {
        let recent = self.recent.sorted(table);
        let Some(writing) = self.tree.writing() else { return recent };
        let mut all = RecentRows::of(table, &writing.sorted(table));
        all.add(table, &recent);
        all.sorted(table)
    }

    pub fn bytes(&self) -> usize {
        let files = self.tree.runs().iter().flat_map(|run| &run.files).map(|file| file.memory()).sum::<usize>();
        let writing = self.tree.writing().map_or(0, |writing| writing.bytes());
        self.recent.bytes() + writing + self.read.bytes() + self.deferred.bytes() + files
    }

    pub fn erase(&mut self, table: &Table, keys: &BTreeSet<Key>) {
        let kept = rows_file::without_keys(table, &self.recent.sorted(table), keys);
        self.recent = RecentRows::of(table, &kept.expect("it has the table's columns")).into();
        self.deferred.erase(table, keys);
        self.doubts.retain(|key, _| !keys.contains(key));
    }

    pub fn keep_share(&mut self, table: &Table, share: KeyShare) {
        self.recent = RecentRows::of(table, &share.rows(table, &self.recent.sorted(table))).into();
        let deferred: Vec<_> = self.deferred.batches().map(|rows| share.rows(table, rows)).collect();
        self.deferred = DeferredRows::restore(table, &deferred, BTreeSet::new());
        self.doubts.retain(|key, _| share.has(key));
    }

    // --- rows ---

    /// What memory has of a key.
    #[inline(always)]
    fn known(&self, table: &Table, key: KeyHash) -> Option<(Origin, RecentRow)> {
        let recent = self.recent.by_key(table).get(key).map(|place| (Origin::Recent, place));
        let written = || Some((Origin::Writing, self.tree.writing()?.by_key(table).get(key)?));
        recent.or_else(written).or_else(|| Some((Origin::Read, self.read.get(key)?)))
    }

    /// `None`: `known` has found nothing there, and it has no logs.
    fn memory(&self, origin: Origin) -> Option<&RecentRows> {
        match origin {
            Origin::Recent => self.recent.if_by_key(),
            Origin::Writing => self.tree.writing()?.if_by_key(),
            Origin::Read => Some(&self.read),
        }
    }

    fn rows(&self, origin: Origin) -> &[RecordBatch] {
        self.memory(origin).map_or(&[], RecentRows::batches)
    }

    /// As `KeyIndex::find_unread`; gives the rows.
    pub fn find_unread(&self, batch: &UpsertBatch, wanted: &mut WantedRows) -> Vec<u32> {
        let mut unread = Vec::new();
        let Some((first, last)) = batch.keys.bounds() else { return unread };
        // New rows often have higher keys than all before.
        let runs = self.tree.runs().iter().rev().enumerate();
        // Run by run, so that its filters stay in the processor's cache.
        for (age, run) in runs.filter(|(_, run)| !run.overlapping(first, last).is_empty()) {
            for (row, hash) in batch.hashes.iter().enumerate() {
                let key = batch.keys.get(row);
                let Some((file, bytes)) = run.find(key, *hash) else { continue };
                if self.absent.contains(hash) || self.known(&batch.table, *hash).is_some() {
                    continue;
                }
                unread.push(row as u32);
                if !self.unknown.contains(hash) {
                    let block = wanted.blocks.entry((age, file, bytes.start));
                    let block =
                        block.or_insert_with(|| WantedBlock { file: run.files[file].clone(), bytes, keys: Vec::new() });
                    block.keys.push((*hash, key.into()));
                }
            }
        }
        unread.sort_unstable();
        unread.dedup();
        unread
    }

    pub fn read(&mut self, table: &Table, wanted: &WantedRows, found: &FoundRows) {
        if !found.indexes.is_empty() {
            index_cache::add(self.tree.runs_mut(), &found.indexes);
        }
        found.rows.iter().for_each(|rows| self.read.add(table, rows));
        let unknown: KeyHashSet = found.unknown.iter().copied().collect();
        self.absent.extend(wanted.keys().filter(|key| self.read.get(*key).is_none() && !unknown.contains(key)));
        if !found.was_busy() {
            self.unknown.extend(unknown);
        }
    }

    /// Is this the run of rows that leave memory, and has it none of these keys? Then their lookup stays right.
    pub fn writes_none_of(&self, run: &str, wanted: &WantedRows) -> bool {
        self.tree.is_writing(run) && self.memory(Origin::Writing).is_some_and(|rows| !rows.has_any(wanted.keys()))
    }

    pub fn forget_read(&mut self) {
        (self.read, self.absent, self.unknown) = Default::default();
    }

    pub fn apply(&mut self, batch: &UpsertBatch, tally: &mut Tally) -> Vec<CountedRows> {
        let is_in_runs = self.read.has_any(batch.hashes.iter().copied());
        if !is_in_runs && self.recent.add_if_new(batch, self.tree.writing().map(Arc::as_ref)) {
            tally.outcomes.new += batch.keys.len() as u64;
            return vec![batch.all_rows()];
        }
        let Some(is_logged) = self.logged_rows(batch) else { return vec![self.replace(batch, tally)] };
        let (plain, logged) = batch.split(&is_logged);
        let keys = is_logged.values().set_indices().map(|row| batch.hashes[row]).collect();
        vec![self.log(&batch.table, (&keys, &logged), tally), self.replace(&plain, tally)]
    }

    /// Marks the rows whose keys have a log, or get one. `None`: there are none.
    fn logged_rows(&self, batch: &UpsertBatch) -> Option<BooleanArray> {
        let beginning = batch.keys_to_log();
        if beginning.is_empty() && !ORIGINS.iter().any(|origin| self.memory(*origin).is_some_and(RecentRows::has_logs))
        {
            return None;
        }
        let has_log = |key: KeyHash| Some(self.memory(self.known(&batch.table, key)?.0)?.has_log(key));
        let is_logged = batch.hashes.iter().map(|key| beginning.contains(key) || has_log(*key) == Some(true));
        Some(BooleanArray::new(is_logged.collect(), None)).filter(|is_logged| is_logged.true_count() > 0)
    }

    /// Adds rows to the logs of their `keys`.
    fn log(
        &mut self,
        table: &Table,
        (keys, rows): (&BTreeSet<KeyHash>, &RecordBatch),
        tally: &mut Tally,
    ) -> CountedRows {
        let with_log = |key: &KeyHash| {
            let (origin, place) = self.known(table, *key)?;
            Some(self.memory(origin)?.with_log(*key, place).map(move |place| (origin, place)))
        };
        let places: Vec<(Origin, RecentRow)> = keys.iter().filter_map(with_log).flatten().collect();
        let known = self.gather(places.iter(), &RecordBatch::new_empty(table.schema.clone()));
        let known = with_states(table, known.columns(), places.iter().map(|(_, place)| (place.state, place.arrival)));
        let LoggedKeys { latest, counted, doubts } = logged_keys::apply(table, (&known, rows), tally);
        self.recent.by_key_mut(table).add(table, &latest);
        for (key, is_doubtful) in doubts {
            let count = self.doubts.remove(&key).unwrap_or(0).saturating_add_signed(if is_doubtful { 1 } else { -1 });
            self.doubts.extend((count > 0).then_some((key, count)));
        }
        CountedRows { rows: counted, encoded: None, passed_over: vec![known, rows.clone()] }
    }

    /// Of keys without a log, the highest row counts.
    fn replace(&mut self, batch: &UpsertBatch, tally: &mut Tally) -> CountedRows {
        let (table, is_deleted) = (&batch.table, batch.deleted());
        let number = self.recent.by_key(table).next_batch();
        let (mut counts, mut contests) = (vec![false; batch.hashes.len()], Vec::new());
        self.recent.by_key_mut(table).reserve(batch.hashes.len());
        for (row, key) in batch.hashes.iter().enumerate() {
            let (deleted, arrival) = (is_deleted(row), batch.arrival(row));
            let (mut wins, mut had_row) = (true, false);
            if let Some((origin, place)) = self.known(table, *key) {
                let is_here = origin == Origin::Recent && place.batch == number;
                let known = if is_here { &batch.rows } else { &self.rows(origin)[place.batch as usize] };
                let known_row = place.row as usize;
                let old = rank(version(table, known, known_row), place.state == RowState::Deleted, place.arrival);
                let new = rank(version(table, &batch.rows, row), deleted, arrival);
                wins = new > old || new == old && is_higher(table, (&batch.rows, row), (known, known_row));
                had_row = place.state == RowState::Counted;
                if had_row {
                    let is_repeat = !deleted && old.0 == new.0 && tally.is_of_load(place.arrival);
                    contests.push(Contest { known: (origin, place), row: row as u32, wins, is_repeat });
                }
                if wins && is_here {
                    counts[known_row] = false;
                }
            }
            if wins {
                let state = if deleted { RowState::Deleted } else { RowState::Counted };
                self.recent.by_key_mut(table).set(*key, RecentRow { batch: number, row: row as u32, arrival, state });
                counts[row] = !deleted;
            }
            if !had_row {
                tally.count(ChangeResult { had_row, has_row: counts[row], is_changed: counts[row], holds: deleted });
            }
        }
        let difference = self.difference(batch, (counts, &contests), tally);
        self.recent.by_key_mut(table).push(table, &batch.rows);
        difference.unwrap_or_else(|| batch.all_rows())
    }

    /// The rows to count: without those that take the place of equal ones. `None`: all of the batch, since its keys are new.
    fn difference(
        &self,
        batch: &UpsertBatch,
        (mut counts, contests): (Vec<bool>, &[Contest]),
        tally: &mut Tally,
    ) -> Option<CountedRows> {
        let (table, is_deleted) = (&batch.table, batch.deleted());
        if contests.is_empty() && counts.iter().all(|counts| *counts) {
            return None;
        }
        let rows = RecordBatch::try_new(table.schema.clone(), batch.rows.columns()[..table.columns.len()].to_vec())
            .expect("it has the table's columns");
        let old = self.gather(contests.iter().map(|contest| &contest.known), &rows);
        let new = UInt32Array::from_iter_values(contests.iter().map(|contest| contest.row));
        let is_same = are_equal(&old, &take_record_batch(&rows, &new).expect("they are in the batch"));
        let (mut is_taken_back, mut is_contested) = (Vec::with_capacity(contests.len()), Vec::new());
        let mut is_outdated: Vec<bool> = counts.iter().map(|counts| !counts).collect();
        for (&Contest { known: (origin, place), row, wins, is_repeat }, is_same) in contests.iter().zip(&is_same) {
            let (row, deleted) = (row as usize, is_deleted(row as usize));
            let holds = is_same && !deleted;
            tally.count(ChangeResult { had_row: true, has_row: !(wins && deleted), is_changed: wins && !holds, holds });
            if is_repeat && !is_same {
                tally.repeats(table, &rows, row);
            }
            // A row of this batch has not been counted yet.
            let replaces = wins && (origin, place.batch) != (Origin::Recent, self.recent.by_key(table).next_batch());
            let stays = replaces && is_same && counts[row];
            counts[row] &= !stays;
            is_taken_back.push(replaces && !stays);
            is_contested.push(!wins && !holds);
            is_outdated[row] &= !holds;
        }
        let filter = |rows, mask: Vec<bool>| filter_record_batch(rows, &mask.into()).expect("one bit for each row");
        let (taken_back, added) = (filter(&old, is_taken_back), filter(&rows, counts));
        let all = concat_batches(&table.schema, [&taken_back, &added]).expect("their texts fit one column");
        let weights = std::iter::repeat_n(-1, taken_back.num_rows()).chain(std::iter::repeat_n(1, added.num_rows()));
        let weights: ArrayRef = Arc::new(Int64Array::from_iter_values(weights));
        let columns = all.columns().iter().cloned().chain([weights]).collect();
        Some(CountedRows {
            rows: RecordBatch::try_new(body_schema(table, true, false), columns).expect("one weight per row"),
            encoded: None,
            passed_over: vec![filter(&old, is_contested), filter(&rows, is_outdated)],
        })
    }

    /// The rows at these places. `next`: the batch that recent rows are about to get.
    fn gather<'a>(&self, places: impl Iterator<Item = &'a (Origin, RecentRow)>, next: &RecordBatch) -> RecordBatch {
        // Each batch costs time, so only those with such rows take part.
        let (mut batches, mut numbers) = (Vec::new(), ORIGINS.map(|origin| vec![None; self.rows(origin).len() + 1]));
        let index = |(origin, place): &(Origin, RecentRow)| {
            let number = numbers[*origin as usize][place.batch as usize].get_or_insert_with(|| {
                batches.push(self.rows(*origin).get(place.batch as usize).unwrap_or(next));
                batches.len() - 1
            });
            (*number, place.row as usize)
        };
        match places.map(index).collect::<Vec<_>>().as_slice() {
            [] => next.slice(0, 0),
            indexes => interleave_record_batch(&batches, indexes).expect("all have the table's columns"),
        }
    }

    // --- runs ---

    pub fn is_full(&self, most: usize) -> bool {
        let factor = if self.tree.is_failing() { MEMORY_FACTOR } else { MEMORY_FACTOR / 2 };
        self.tree.writing().is_some() && self.recent.bytes() > most * factor
    }

    pub fn jobs(
        &mut self,
        now_ms: i64,
        most: usize,
        names: (&Arc<str>, &mut FileNames),
        deleted_keys: &Arc<BTreeSet<Key>>,
    ) -> Vec<LatestRunJob> {
        let is_due = self.tree.writing().is_none() && self.recent.bytes() >= most;
        if is_due {
            index_cache::age(self.tree.runs_mut());
        }
        let new = is_due.then(|| Arc::new(std::mem::take(&mut self.recent)));
        self.tree.jobs(now_ms, new, names, deleted_keys)
    }

    pub fn wake_ms(&self, most: usize, deleted_keys: usize) -> Option<i64> {
        let is_due = self.tree.writing().is_none() && self.recent.bytes() >= most;
        self.tree.wake_ms(deleted_keys).into_iter().chain(is_due.then_some(i64::MIN)).min()
    }
}

/// For each row of one batch: has the other the same values in that place?
fn are_equal(one: &RecordBatch, other: &RecordBatch) -> BooleanBuffer {
    let columns = one.columns().iter().zip(other.columns());
    let same = columns.map(|(one, other)| not_distinct(one, other).expect("columns of one type").values().clone());
    same.reduce(|one, other| &one & &other).expect("a table has columns")
}

/// Rows of two senders that say the same time: their values decide, so that all owners decide alike.
fn is_higher(table: &Table, one: (&RecordBatch, usize), other: (&RecordBatch, usize)) -> bool {
    let fields = table.schema.fields().iter().map(|field| SortField::new(field.data_type().clone())).collect();
    let converter = RowConverter::new(fields).expect("columns of tables can be compared");
    let columns = |(rows, row): (&RecordBatch, usize)| -> Vec<ArrayRef> {
        rows.columns()[..table.columns.len()].iter().map(|column| column.slice(row, 1)).collect()
    };
    let convert = |row| converter.convert_columns(&columns(row)).expect("columns of the table");
    convert(one).row(0) > convert(other).row(0)
}
