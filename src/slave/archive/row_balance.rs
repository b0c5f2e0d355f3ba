//! How often each row of an append-only table was sent, less how often it was taken back. Pure.
//!
//! Invariant: rows are equal as they are for the archive's merges, by all columns that are not dropped. Their hashes are never stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::row::{RowConverter, SortField};
use hashbrown::HashMap;
use holdfast_model::block::Day;
use holdfast_model::rows::weights;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::rows_file;
use holdfast_tiers::cold::BlockPlace;
use xxhash_rust::xxh3::xxh3_64;

use crate::fold::plan::times;

/// The day of rows without a time.
pub const NO_DAY: Day = Day::MAX;

/// Of one partition key and day.
#[derive(Debug, Default)]
pub struct RowBalance {
    /// By the row's hash; never zero.
    weights: HashMap<u64, i64>,
    /// The sum of those below zero.
    unmatched: u64,
}

pub type RowBalances = BTreeMap<BlockPlace, RowBalance>;

/// What is needed to find the balances of some keys and days. Files and waiting rows are of one moment.
#[derive(Debug, PartialEq)]
pub struct BalanceJob {
    pub table: Arc<str>,
    pub places: Vec<BlockPlace>,
    pub files: Vec<Arc<str>>,
    pub waiting: Vec<EncodedRows>,
}

impl RowBalance {
    fn add(&mut self, row: u64, weight: i64) {
        let before = self.weights.remove(&row).unwrap_or(0);
        let after = before + weight;
        self.unmatched = self.unmatched + after.min(0).unsigned_abs() - before.min(0).unsigned_abs();
        if after != 0 {
            self.weights.insert(row, after);
        }
    }

    pub fn add_all(&mut self, other: &Self) {
        other.weights.iter().for_each(|(row, weight)| self.add(*row, *weight));
    }

    /// How many rows were taken back that were not sent.
    pub fn unmatched(&self) -> u64 {
        self.unmatched
    }

    pub fn rows(&self) -> usize {
        self.weights.len()
    }
}

/// The day and the partition key of each row.
pub fn places_of(table: &Table, rows: &RecordBatch, calendar: &Calendar) -> Vec<BlockPlace> {
    let column = rows.column(table.time);
    let times = times(column, calendar);
    let day = |row: usize| if column.is_valid(row) { calendar.day_of(times[row]) } else { NO_DAY };
    (0..rows.num_rows()).map(day).zip(rows_file::partition_keys(table, rows)).collect()
}

/// Adds those of the rows whose places have a balance.
pub fn add_rows(balances: &mut RowBalances, table: &Table, rows: &RecordBatch, places: &[BlockPlace]) {
    if !places.iter().any(|place| balances.contains_key(place)) {
        return;
    }
    let columns = table.columns.iter().zip(rows.columns()).filter(|(column, _)| !column.dropped);
    let columns: Vec<ArrayRef> = columns.map(|(_, values)| values.clone()).collect();
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let converter = RowConverter::new(fields).expect("columns of tables can be compared");
    let values = converter.convert_columns(&columns).expect("it was made for them");
    let weights = weights(rows);
    for (row, place) in places.iter().enumerate() {
        if let Some(balance) = balances.get_mut(place) {
            balance.add(xxh3_64(values.row(row).as_ref()), weights.map_or(1, |weights| weights[row]));
        }
    }
}
