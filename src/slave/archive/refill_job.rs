//! What is needed to count some blocks again from the archive. Pure.
//!
//! Invariant: files and waiting rows are of one moment, and have all archived rows of these blocks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::metric::MetricTable;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::row_filter::RowFilter;
use holdfast_tiers::archive::rows_file;
use holdfast_tiers::cold::BlockPlace;

use super::{Archive, ArchivedFile};
use crate::fold::Fold;
use crate::fold::counting::days_beside;
use crate::fold::plan::times;

#[derive(Debug, PartialEq)]
pub struct RefillJob {
    pub metric_table: MetricTableId,
    /// In order.
    pub blocks: Vec<BlockPlace>,
    pub table: Arc<str>,
    pub files: Vec<Arc<str>>,
    pub waiting: Vec<EncodedRows>,
    /// The days and keys that rows of these blocks may have.
    row_places: BTreeSet<BlockPlace>,
}

fn row_days(table: &MetricTable, day: Day) -> RangeInclusive<Day> {
    let beside = days_beside(&table.metric);
    day - beside..=table.window.next_first_day(day) - 1 + beside
}

/// May the file have rows of the table's blocks of this day?
pub(super) fn has_rows_for(file: &ArchivedFile, table: &MetricTable, day: Day) -> bool {
    let days = row_days(table, day);
    file.days.first <= *days.end() && *days.start() <= file.days.last && file.table == table.metric.table.name
}

impl RefillJob {
    pub fn new(archive: &Archive, of: &MetricTable, blocks: Vec<BlockPlace>) -> Self {
        let (table, days) = (of.metric.table.name.clone(), BTreeSet::from_iter(blocks.iter().map(|(day, _)| *day)));
        let files = archive.files().iter().filter(|file| days.iter().any(|day| has_rows_for(file, of, *day)));
        Self {
            metric_table: of.id,
            files: files.map(|file| file.name.clone()).collect(),
            waiting: archive.waiting().filter(|it| *it.0 == table).flat_map(|(_, rows)| rows).cloned().collect(),
            row_places: blocks.iter().flat_map(|(day, key)| row_days(of, *day).map(|day| (day, key.clone()))).collect(),
            blocks,
            table,
        }
    }

    /// Spares decoding the rows of other keys.
    pub fn key_filter(&self, calendar: &Calendar) -> RowFilter {
        RowFilter::new(Some(self.blocks.iter().map(|(_, key)| key.clone()).collect()), &(Day::MIN..=Day::MAX), calendar)
    }

    /// Counts those of the rows that may be of its blocks.
    pub fn count(&self, fold: &mut Fold, table: &Table, rows: &RecordBatch) {
        let (times, keys) = (times(rows.column(table.time), fold.calendar()), rows_file::partition_keys(table, rows));
        let places = times.iter().map(|time| fold.calendar().day_of(*time)).zip(keys);
        let wanted = BooleanArray::from(Vec::from_iter(places.map(|place| self.row_places.contains(&place))));
        let rows = filter_record_batch(rows, &wanted).expect("the mask has one bit for each row");
        // Rows that fail here have failed before, and the metric says so.
        _ = fold.apply_weighted(table, &rows, Some(&BTreeSet::from([self.metric_table])));
    }
}
