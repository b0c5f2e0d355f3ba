//! The latest rows that are in no run yet. While keys ascend, batches are only kept: that takes half the memory, and no sort. Pure.
//!
//! Invariant: stretches do not overlap, and each of their rows counts. They are all rows, or there are none.

use std::sync::OnceLock;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use holdfast_model::arrival::Moment;
use holdfast_model::schema::Table;

use super::latest_rows::{RowState, with_states};
use super::recent_rows::{RecentRows, kept_columns};
use super::upsert_batch::UpsertBatch;

/// Smaller batches have to be joined.
const LEAST_ROWS: usize = if cfg!(test) { 1 } else { 128 };

#[derive(Debug, Default)]
pub struct UnwrittenRows {
    /// In the order of their keys.
    stretches: Vec<KeyStretch>,
    stretch_bytes: usize,
    /// All rows, from the first time that a single key is asked for.
    by_key: OnceLock<RecentRows>,
}

/// A batch whose keys ascend.
#[derive(Debug)]
struct KeyStretch {
    rows: RecordBatch,
    first: Box<[u8]>,
    last: Box<[u8]>,
    /// Of the first row. Each further one came one later.
    arrival: Moment,
}

impl From<RecentRows> for UnwrittenRows {
    fn from(rows: RecentRows) -> Self {
        Self { by_key: if rows.is_empty() { OnceLock::new() } else { rows.into() }, ..Self::default() }
    }
}

impl UnwrittenRows {
    pub fn bytes(&self) -> usize {
        self.by_key.get().map_or(self.stretch_bytes, RecentRows::bytes)
    }

    #[inline]
    pub fn by_key(&self, table: &Table) -> &RecentRows {
        self.by_key.get_or_init(|| {
            let mut all = RecentRows::default();
            self.stretches.chunks(1).for_each(|stretch| all.add(table, &joined(table, stretch)));
            all
        })
    }

    #[inline]
    pub fn by_key_mut(&mut self, table: &Table) -> &mut RecentRows {
        self.by_key(table);
        self.stretches.clear();
        self.by_key.get_mut().expect("it was just made")
    }

    /// Where a batch with ascending keys belongs among the stretches. `None`: it overlaps one.
    fn place_of(&self, batch: &UpsertBatch) -> Option<usize> {
        let at = self.stretches.partition_point(|it| *it.last < *batch.keys.get(0));
        self.stretches.get(at).is_none_or(|next| *batch.keys.get(batch.keys.len() - 1) < *next.first).then_some(at)
    }

    /// Takes a batch of whole rows with ascending keys that neither these rows nor the `earlier` ones have. False: it is no such batch.
    pub fn add_if_new(&mut self, batch: &UpsertBatch, earlier: Option<&Self>) -> bool {
        let keys = &batch.keys;
        let lacks_keys = |rows: &Self| match rows.by_key.get() {
            Some(known) => !known.has_any(batch.hashes.iter().copied()),
            None => rows.place_of(batch).is_some(),
        };
        let fits = self.by_key.get().is_none() && keys.len() >= LEAST_ROWS && batch.has_only_whole_rows_in_turn();
        let is_new = fits && keys.ascend() && earlier.is_none_or(lacks_keys);
        let Some(at) = is_new.then(|| self.place_of(batch)).flatten() else { return false };
        let (rows, bytes) = kept_columns(&batch.table, &batch.rows);
        let (first, last) = (keys.get(0).into(), keys.get(keys.len() - 1).into());
        self.stretches.insert(at, KeyStretch { rows, first, last, arrival: batch.arrival(0) });
        self.stretch_bytes += bytes;
        true
    }

    /// As `RecentRows::sorted`.
    pub fn sorted(&self, table: &Table) -> RecordBatch {
        self.by_key.get().map_or_else(|| joined(table, &self.stretches), |rows| rows.sorted(table))
    }

    /// Only if they can be asked for a key as they are.
    pub fn if_by_key(&self) -> Option<&RecentRows> {
        self.by_key.get()
    }
}

/// As `latest_schema` describes them.
fn joined(table: &Table, stretches: &[KeyStretch]) -> RecordBatch {
    let rows = concat_batches(&table.schema, stretches.iter().map(|it| &it.rows)).expect("their texts fit one column");
    let arrivals = stretches.iter().flat_map(|it| (0..it.rows.num_rows()).map(|row| it.arrival.plus(row)));
    with_states(table, rows.columns(), arrivals.map(|arrival| (RowState::Counted, arrival)))
}
