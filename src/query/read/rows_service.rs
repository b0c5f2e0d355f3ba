//! Reads the rows of a table from the archives of its partitions.
//!
//! Invariant: all rows of a partition are of one moment of its owner, whose record says what is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use arrow::array::{AsArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::{Date32Type, Int64Type, TimestampMicrosecondType};
use arrow::error::ArrowError;
use futures::TryFutureExt;
use tokio::time::timeout_at;

use super::blocks::ReadKey;
use super::reader_service::BlockReader;
use super::reading::{PartitionRead, ReadBlocks};
pub use super::scan_service::RowsMoment;
use crate::model::block::Day;
use crate::model::catalog::Catalog;
use crate::model::metric::MetricTable;
use crate::model::quality::Record;
use crate::model::schema::Table;
use crate::model::token::IngestToken;
use crate::query::QueryError;
use crate::query::quality::{Caveat, PartitionEvidence, ServedBy};
use crate::tiers::archive::file_service::{self, Compute, OffThread};
use crate::tiers::archive::row_filter::RowFilter;
use crate::tiers::archive::{ArchivedRows, FileError, rows_file};
use crate::tiers::cold::PartitionFiles;
use crate::tiers::{STATE, TierError};

/// How often to begin anew because a file was merged into another meanwhile.
pub(super) const ATTEMPTS: usize = 3;
pub(super) const ANOTHER_OWNER: &str = "the partition has another owner by now";

/// What one query asks of all partitions.
pub struct AskedRows<'a> {
    pub catalog: &'a Arc<Catalog>,
    /// One of rows.
    pub table: &'a MetricTable,
    /// Rows of earlier days are not kept, though files may still have them.
    pub first_day: Option<Day>,
    pub after: Option<&'a IngestToken>,
    pub until: Instant,
    /// The rows need not be sorted.
    pub in_any_order: bool,
    /// What the query has read so far. Above the limit it fails, before memory does.
    pub read_bytes: AtomicUsize,
}

impl BlockReader {
    /// A partition that cannot be read gives a caveat; or an error, if it must show the rows of a request.
    pub async fn read_rows(&self, asked: &AskedRows<'_>, key: ReadKey) -> Result<PartitionRead, QueryError> {
        let Some(place) = asked.after.and_then(|token| token.place_in(key.partition)) else {
            return self.read_rows_now(asked, key).await;
        };
        let showing = |state| {
            self.read_rows_now(asked, key.clone()).map_ok(move |mut read| {
                if read.evidence.record.as_ref().is_some_and(|record| !record.shows(state)) {
                    read.evidence.caveat = Some(ANOTHER_OWNER.into());
                }
                read
            })
        };
        self.once_counted(&key, (place, asked.until), showing).await
    }

    async fn read_rows_now(&self, asked: &AskedRows<'_>, key: ReadKey) -> Result<PartitionRead, QueryError> {
        let read = timeout_at(asked.until.into(), self.rows_of(asked, &key)).await;
        let (record, rows, caveat) = match read.unwrap_or_else(|_| Err(late())) {
            Ok(None) => return Err(QueryError::ScanLimit(self.settings.scan_limit.bytes())),
            Ok(Some((record, rows))) => (Some(record), vec![rows], None),
            Err(FileError::Tier(error)) => (None, Vec::new(), Some(Caveat::from(error.to_string()))),
            Err(FileError::Unreadable { name, reason }) => {
                (None, Vec::new(), Some(Caveat::from(format!("{name}: {reason}"))))
            }
        };
        let served_by = record.is_some().then_some(ServedBy::Archive);
        let evidence = PartitionEvidence { partition: key.partition, served_by, record, caveat };
        Ok(PartitionRead { key, evidence, blocks: ReadBlocks::Cold { rows, newer: Vec::new() } })
    }

    /// `None`: the question reads too much.
    async fn rows_of(
        &self,
        asked: &AskedRows<'_>,
        key: &ReadKey,
    ) -> Result<Option<(Arc<Record>, RecordBatch)>, FileError> {
        let AskedRows { catalog, table: rows_table, read_bytes, .. } = asked;
        let kept = asked.first_day.map(|day| (day, catalog.calendar().day_start(day)));
        let (table, partition) = (&rows_table.metric.table, key.partition);
        let filter = RowFilter::new(key.keys.clone(), &key.days, catalog.calendar());
        let mut attempt = 0;
        loop {
            attempt += 1;
            let archived = self.owners.archive(partition, table.name.clone()).await.map_err(FileError::Tier)?;
            let ArchivedRows { record, files, waiting, deleted_keys } = archived;
            let mut batches = Vec::with_capacity(files.len() + waiting.len());
            let mut is_replaced = false;
            for name in files {
                let (from, file) = ((&*self.cold as &dyn PartitionFiles, partition), (&*table.name, name));
                match file_service::read_some(from, catalog, file, Some(filter.clone()), &OffThread).await {
                    Ok(rows) => {
                        let bytes = rows.get_array_memory_size();
                        if read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > self.settings.scan_limit.bytes() {
                            return Ok(None);
                        }
                        batches.push(rows);
                    }
                    Err(FileError::Unreadable { .. }) if attempt < ATTEMPTS => is_replaced = true,
                    Err(error) => return Err(error),
                }
            }
            if is_replaced {
                continue;
            }
            let (table, filter) = (table.clone(), filter.clone());
            let merge = if asked.in_any_order { rows_file::merge_in_any_order } else { rows_file::merge };
            let join = move || -> Result<RecordBatch, String> {
                for rows in waiting {
                    let rows = rows.decode(&table).map_err(|error| error.to_string())?;
                    batches.push(filter.apply(&table, &rows).map_err(|error| error.to_string())?);
                }
                let rows = merge(&table, &batches, &deleted_keys).and_then(|rows| unweighted(&table, &rows));
                rows.and_then(|rows| without_expired(rows, kept)).map_err(|error| error.to_string())
            };
            let lost = |reason| FileError::Unreadable { name: rows_table.name.clone(), reason };
            return Ok(Some((record, OffThread.run(join).await.map_err(lost)?)));
        }
    }
}

pub(super) fn late() -> FileError {
    FileError::Tier(TierError::Unavailable { tier: STATE, reason: "no answer in time".into() })
}

/// `kept`: the first day, and its start. Rows without a time stay.
fn without_expired(rows: RecordBatch, kept: Option<(Day, i64)>) -> Result<RecordBatch, ArrowError> {
    let Some((first_day, first_us)) = kept else { return Ok(rows) };
    let is_kept: BooleanArray = match rows.column(0).as_primitive_opt::<Date32Type>() {
        Some(days) => days.iter().map(|day| Some(day.is_none_or(|day| day >= first_day))).collect(),
        None => {
            let times = rows.column(0).as_primitive::<TimestampMicrosecondType>();
            times.iter().map(|at_us| Some(at_us.is_none_or(|at_us| at_us >= first_us))).collect()
        }
    };
    filter_record_batch(&rows, &is_kept)
}

/// Each row as often as it is there, with the columns as questions see them.
fn unweighted(table: &Table, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let weights = rows.column(table.columns.len()).as_primitive::<Int64Type>().values();
    let all_once = weights.iter().all(|weight| *weight == 1);
    let often = |(row, weight): (usize, &i64)| std::iter::repeat_n(row as u32, usize::try_from(*weight).unwrap_or(0));
    let rows = match all_once {
        true => rows.clone(),
        false => take_record_batch(rows, &UInt32Array::from_iter_values(weights.iter().enumerate().flat_map(often)))?,
    };
    rows.project(&table.columns_of_rows())
}
