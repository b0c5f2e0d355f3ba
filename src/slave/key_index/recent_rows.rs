//! The latest row of each key that came recently, in memory. Pure.
//!
//! Invariant: rows stay in the columns of their batch. Small batches are joined, because each needs far more memory than its rows.

use std::hash::{BuildHasherDefault, Hasher};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::{concat_batches, interleave_record_batch};
use hashbrown::hash_table::Entry;
use hashbrown::{HashMap, HashSet, HashTable};
use holdfast_model::arrival::Moment;
use holdfast_model::growth::reserve_for;
use holdfast_model::schema::Table;

use super::latest_rows::{RowState, states_of, with_states};
use super::row_key::{KeyColumns, KeyHash, Keys, hash, prefix};

/// A batch with fewer rows is small.
const SMALL: usize = 256;
/// So many small batches are joined.
const JOINED: usize = 64;
/// Memory for a key, an entry of its log, and a batch, each without its values.
const KEY_BYTES: usize = 64;
const ENTRY_BYTES: usize = 48;
const BATCH_BYTES: usize = 1_024;

#[derive(Debug, Clone, Default)]
pub struct RecentRows {
    /// In the order in which the keys came, which often is theirs.
    places: Vec<(KeyHash, RecentRow)>,
    /// Where each key is in `places`. Small, so that it stays in the processor's cache.
    numbers: HashTable<u32>,
    /// Of the keys that have a change log: its entries, which stand behind their row.
    logs: HashMap<KeyHash, Vec<(RowState, Moment)>, BuildHasherDefault<Hashed>>,
    /// With the table's columns.
    batches: Vec<RecordBatch>,
    bytes: usize,
    /// Small ones at the end.
    small: usize,
}

/// Where the latest row of a key is, and what it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecentRow {
    pub batch: u32,
    pub row: u32,
    pub arrival: Moment,
    pub state: RowState,
}

pub type KeyHashSet = HashSet<KeyHash, BuildHasherDefault<Hashed>>;

/// Keys are hashes already.
#[derive(Debug, Default)]
pub struct Hashed(u64);

impl Hasher for Hashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only hashes of keys are looked up")
    }

    fn write_u128(&mut self, hash: u128) {
        self.0 = hash as u64;
    }
}

/// The table's columns of these rows, and their memory.
pub fn kept_columns(table: &Table, rows: &RecordBatch) -> (RecordBatch, usize) {
    let columns: Vec<ArrayRef> = rows.columns()[..table.columns.len()].to_vec();
    let bytes: usize = columns.iter().map(|column| column.to_data().get_slice_memory_size().unwrap_or(0)).sum();
    (RecordBatch::try_new(table.schema.clone(), columns).expect("it has the table's columns"), bytes + BATCH_BYTES)
}

impl RecentRows {
    pub fn len(&self) -> usize {
        self.places.len()
    }

    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn get(&self, key: KeyHash) -> Option<RecentRow> {
        Some(self.places[self.number(key)?].1)
    }

    #[inline]
    fn number(&self, key: KeyHash) -> Option<usize> {
        self.numbers.find(key as u64, |at| self.places[*at as usize].0 == key).map(|at| *at as usize)
    }

    pub fn has_any(&self, mut keys: impl Iterator<Item = KeyHash>) -> bool {
        !self.is_empty() && keys.any(|key| self.number(key).is_some())
    }

    pub fn reserve(&mut self, keys: usize) {
        let len = self.len() + keys;
        reserve_for(&mut self.places, len);
        self.numbers.reserve(keys, |at| self.places[*at as usize].0 as u64);
    }

    pub fn has_logs(&self) -> bool {
        !self.logs.is_empty()
    }

    pub fn has_log(&self, key: KeyHash) -> bool {
        self.logs.contains_key(&key)
    }

    /// The row of a key, then the entries of its change log.
    pub fn with_log(&self, key: KeyHash, first: RecentRow) -> impl Iterator<Item = RecentRow> {
        let entries = self.logs.get(&key).into_iter().flatten().zip(first.row + 1..);
        [first].into_iter().chain(entries.map(move |(&(state, arrival), row)| RecentRow {
            row,
            state,
            arrival,
            ..first
        }))
    }

    /// Replaces the row of a key that has no log.
    #[inline]
    pub fn set(&mut self, key: KeyHash, place: RecentRow) {
        let key_at = |at: &u32| self.places[*at as usize].0;
        match self.numbers.entry(key as u64, |at| key_at(at) == key, |at| key_at(at) as u64) {
            Entry::Occupied(known) => self.places[*known.get() as usize].1 = place,
            Entry::Vacant(free) => {
                free.insert(self.places.len() as u32);
                self.places.push((key, place));
                self.bytes += KEY_BYTES;
            }
        }
    }

    pub fn batches(&self) -> &[RecordBatch] {
        &self.batches
    }

    /// The number of the next batch.
    pub fn next_batch(&self) -> u32 {
        self.batches.len() as u32
    }

    /// Adds the rows to which places refer. They may have columns beyond the table's.
    pub fn push(&mut self, table: &Table, rows: &RecordBatch) {
        let (rows, bytes) = kept_columns(table, rows);
        self.bytes += bytes;
        self.small = if rows.num_rows() < SMALL { self.small + 1 } else { 0 };
        self.batches.push(rows);
        if self.small >= JOINED {
            self.join(table);
        }
    }

    fn join(&mut self, table: &Table) {
        let first = self.batches.len() - self.small;
        self.small = 0;
        // If their texts are too long for one column, they stay as they are.
        let Ok(joined) = concat_batches(&table.schema, &self.batches[first..]) else { return };
        let (columns, mut key, mut at) = (KeyColumns::of(table, &joined), Vec::new(), 0);
        for (batch, rows) in self.batches.iter().enumerate().skip(first) {
            for row in 0..rows.num_rows() {
                columns.write(at, &mut key);
                let is_here = |place: &&mut RecentRow| (place.batch as usize, place.row as usize) == (batch, row);
                if let Some(place) = self.number(hash(&key)).map(|number| &mut self.places[number].1).filter(is_here) {
                    (place.batch, place.row) = (first as u32, at as u32);
                }
                at += 1;
            }
        }
        self.bytes -= BATCH_BYTES * (self.batches.len() - first - 1);
        self.batches.truncate(first);
        self.batches.push(joined);
    }

    /// All rows in the order of their keys, as `latest_schema` describes them.
    pub fn sorted(&self, table: &Table) -> RecordBatch {
        let keys: Vec<Keys> =
            self.batches.iter().map(|rows| KeyColumns::of(table, rows).all(rows.num_rows())).collect();
        let key = |place: &RecentRow| keys[place.batch as usize].get(place.row as usize);
        let mut order: Vec<_> = self.places.iter().map(|entry| (prefix(key(&entry.1)), entry)).collect();
        // The stable sort makes use of stretches that are in order.
        order.sort_by(|(one, (_, place)), (other, (_, its))| one.cmp(other).then_with(|| key(place).cmp(key(its))));
        let places: Vec<RecentRow> = match self.has_logs() {
            true => order.into_iter().flat_map(|(_, (hash, place))| self.with_log(*hash, *place)).collect(),
            false => order.into_iter().map(|(_, (_, place))| *place).collect(),
        };
        let indexes: Vec<(usize, usize)> =
            places.iter().map(|place| (place.batch as usize, place.row as usize)).collect();
        let batches: Vec<&RecordBatch> = self.batches.iter().collect();
        let rows = match batches.as_slice() {
            [] => RecordBatch::new_empty(table.schema.clone()),
            batches => interleave_record_batch(batches, &indexes).expect("all have the table's columns"),
        };
        with_states(table, rows.columns(), places.iter().map(|place| (place.state, place.arrival)))
    }

    /// The inverse of `sorted`.
    pub fn of(table: &Table, rows: &RecordBatch) -> Self {
        let mut recent = Self::default();
        recent.add(table, rows);
        recent
    }

    /// Replaces what is known of these keys. `rows`: as `latest_schema` describes them.
    pub fn add(&mut self, table: &Table, rows: &RecordBatch) {
        let (columns, mut key, batch) = (KeyColumns::of(table, rows), Vec::new(), self.next_batch());
        self.reserve(rows.num_rows());
        for (row, (state, arrival)) in states_of(table, rows).enumerate() {
            columns.write(row, &mut key);
            let key = hash(&key);
            if state.is_in_log() {
                self.logs.entry(key).or_default().push((state, arrival));
                self.bytes += ENTRY_BYTES;
            } else {
                self.logs.remove(&key);
                self.set(key, RecentRow { batch, row: row as u32, arrival, state });
            }
        }
        self.push(table, rows);
    }
}
