//! A file of an archive, or a run of its waiting rows. Each part comes from the cache, or is decoded into it. Pure.
//!
//! Invariant: a segment's id changes with its rows, and with the definition that they are read by.

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, new_empty_array};
use arrow::compute::{concat, max, min};
use arrow::datatypes::Int64Type;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use bytes::Bytes;
use holdfast_model::codec::CodecError;
use holdfast_model::id::PartitionId;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::file_bounds::times_of;
use holdfast_tiers::archive::opened_rows::OpenedRows;
use thiserror::Error;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128, xxh3_128_with_seed};

use super::cache::{ArchiveId, EntryKey, RowsCacheLease, SegmentPart};
use super::column::CachedColumn;
use super::keys::{RowsByKey, SortedKeys};

/// In the place of a segment's id, for what is cached of a whole archive.
const WHOLE_ARCHIVE: &[u8] = b"/";
/// A run of waiting batches ends with so many rows. New rows change only the last run.
const RUN_ROWS: u32 = 4_096;
/// To decode a batch takes at least as long as so many rows.
const BATCH_ROWS: u32 = 256;

#[derive(Debug, Error)]
pub(super) enum SegmentError {
    #[error("its file is not fetched")]
    NotFetched,
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

/// What rules a segment out, or spares work on it.
pub(super) struct SegmentSummary {
    pub count: u32,
    pub key_bounds: SortedKeys,
    /// As `times_of` gives them. `None`: no row has a time.
    pub times: Option<RangeInclusive<i64>>,
    pub has_null_times: bool,
    /// Some weight is not 1.
    pub is_weighted: bool,
    pub has_removals: bool,
}

impl SegmentSummary {
    /// `sorted`: times in order; `None` stands for rows without one.
    pub fn may_have_any_time(&self, sorted: &[Option<i64>]) -> bool {
        let has_any = |own: &RangeInclusive<i64>| {
            let next = sorted.get(sorted.partition_point(|time| *time < Some(*own.start())));
            next.is_some_and(|time| *time <= Some(*own.end()))
        };
        self.has_null_times && sorted.first() == Some(&None) || self.times.as_ref().is_some_and(has_any)
    }
}

/// The rows with a negative weight.
pub(super) struct SegmentRemovals {
    pub index: RowsByKey,
    pub digests: Vec<u128>,
    pub weights: Vec<i64>,
    /// As `times_of` gives them.
    pub times: Int64Array,
}

enum Origin {
    File(Arc<str>),
    Waiting(Vec<EncodedRows>),
}

pub(super) struct ArchiveSegment {
    archive: ArchiveId,
    id: u128,
    origin: Origin,
    table: Arc<Table>,
    cache: RowsCacheLease,
    opened: Option<OpenedRows>,
}

impl ArchiveSegment {
    /// The waiting rows, and these of the files. The cache forgets segments that the archive no longer has.
    pub fn select(
        table: &Arc<Table>,
        partition: PartitionId,
        rows: &ArchivedRows,
        files: &[&Arc<str>],
        cache: &RowsCacheLease,
    ) -> Vec<Self> {
        let (archive, definition) = ((partition, xxh3_64(table.name.as_bytes())), definition_hash(table));
        let id_of = |identity: &[u8]| xxh3_128_with_seed(identity, definition);
        let segment = |identity: &[u8], origin| {
            let id = id_of(identity);
            Self { archive, id, origin, table: table.clone(), cache: cache.clone(), opened: None }
        };
        let files = files.iter().map(|&name| segment(name.as_bytes(), Origin::File(name.clone())));
        let mut count = 0;
        let ends_run = |batch: &EncodedRows| {
            count = batch.count.max(BATCH_ROWS) + if count < RUN_ROWS { count } else { 0 };
            count >= RUN_ROWS
        };
        let waiting = rows.waiting.split_inclusive(ends_run).map(|run| {
            let digests: Vec<u8> = run.iter().flat_map(|batch| batch.digest().to_le_bytes()).collect();
            segment(&digests, Origin::Waiting(run.to_vec()))
        });
        let segments: Vec<Self> = files.chain(waiting).collect();
        let all_files = rows.files.iter().rev().map(|name| id_of(name.as_bytes()));
        cache.keep_only(
            archive,
            segments.iter().map(|segment| segment.id).chain([id_of(WHOLE_ARCHIVE)]).chain(all_files),
        );
        segments
    }

    /// Of its file, or else of its table.
    pub fn name(&self) -> &Arc<str> {
        match &self.origin {
            Origin::File(name) => name,
            Origin::Waiting(_) => &self.table.present_name,
        }
    }

    pub fn cache(&self) -> &RowsCacheLease {
        &self.cache
    }

    pub fn entry(&self, part: SegmentPart) -> EntryKey {
        (self.archive, self.id, part)
    }

    /// An entry that stays while segments come and go.
    pub fn of_archive(&self, part: SegmentPart) -> EntryKey {
        (self.archive, xxh3_128_with_seed(WHOLE_ARCHIVE, definition_hash(&self.table)), part)
    }

    pub fn open(&mut self, file: Bytes) -> Result<(), SegmentError> {
        self.opened = Some(OpenedRows::of_file(&self.table, self.name(), file)?);
        Ok(())
    }

    pub fn close(&mut self) {
        self.opened = None;
    }

    pub fn summary(&mut self) -> Result<Arc<SegmentSummary>, SegmentError> {
        self.part(SegmentPart::Summary, |table, rows| {
            let (times, weights) = (times_of(&rows.column(table.time)?), rows.column(table.columns.len())?);
            let weights = weights.as_primitive::<Int64Type>().values();
            let summary = SegmentSummary {
                count: weights.len() as u32,
                key_bounds: SortedKeys::bounds(&rows.column(table.partition_by)?),
                times: min(&times).zip(max(&times)).map(|(first, last)| first..=last),
                has_null_times: times.null_count() > 0,
                is_weighted: weights.iter().any(|weight| *weight != 1),
                has_removals: weights.iter().any(|weight| *weight < 0),
            };
            Ok((summary.key_bounds.bytes(), summary))
        })
    }

    pub fn index(&mut self) -> Result<Arc<RowsByKey>, SegmentError> {
        self.part(SegmentPart::Index, |table, rows| {
            let index = RowsByKey::new(&rows.column(table.partition_by)?);
            Ok((index.bytes(), index))
        })
    }

    pub fn removals(&mut self) -> Result<Arc<SegmentRemovals>, SegmentError> {
        self.part(SegmentPart::Removals, |table, rows| {
            let weights = rows.column(table.columns.len())?;
            let removed = rows.filter(&BooleanArray::from_unary(weights.as_primitive::<Int64Type>(), |it| it < 0))?;
            let (index, digests) = (RowsByKey::new(removed.column(table.partition_by)), digests(table, &removed)?);
            let weights = removed.column(table.columns.len()).as_primitive::<Int64Type>().values().to_vec();
            let times = times_of(removed.column(table.time));
            let bytes = index.bytes() + size_of_val(&*digests) + size_of_val(&*weights) + times.get_array_memory_size();
            Ok((bytes, SegmentRemovals { index, digests, weights, times }))
        })
    }

    /// One for each row. With them a removal finds its row, though the cache has only some of the columns.
    pub fn digests(&mut self) -> Result<Arc<Vec<u128>>, SegmentError> {
        self.part(SegmentPart::Digests, |table, rows| {
            let digests = digests(table, &rows.all()?)?;
            Ok((size_of_val(&*digests), digests))
        })
    }

    /// `column`: one of the table's, or the weight behind them.
    pub fn column(&mut self, column: usize, may_be_packed: bool) -> Result<Arc<CachedColumn>, SegmentError> {
        let part = SegmentPart::Column(column);
        let found = self.part(part, |_, rows| {
            let values = rows.column(column)?;
            // A copy of just its size: a decoder's buffers have spare room, or are shared with other columns.
            let values = concat(&[&values, &new_empty_array(values.data_type())])?;
            let values = if may_be_packed { CachedColumn::packed(values) } else { CachedColumn::Plain(values) };
            Ok((values.bytes(), values))
        })?;
        if may_be_packed || matches!(*found, CachedColumn::Plain(_)) {
            return Ok(found);
        }
        let plain = Arc::new(CachedColumn::Plain(found.take(None)?));
        self.cache.insert(self.entry(part), plain.clone(), plain.bytes());
        Ok(plain)
    }

    /// `decode`: gives the part's size, too.
    fn part<T: Any + Send + Sync>(
        &mut self,
        part: SegmentPart,
        decode: impl FnOnce(&Table, &OpenedRows) -> Result<(usize, T), SegmentError>,
    ) -> Result<Arc<T>, SegmentError> {
        let key = self.entry(part);
        if let Some(known) = self.cache.get(key) {
            return Ok(known);
        }
        if let (None, Origin::Waiting(batches)) = (&self.opened, &self.origin) {
            self.opened = Some(OpenedRows::of_batches(&self.table, batches)?);
        }
        let (bytes, value) = decode(&self.table, self.opened.as_ref().ok_or(SegmentError::NotFetched)?)?;
        let value = Arc::new(value);
        self.cache.insert(key, value.clone(), bytes);
        Ok(value)
    }
}

fn definition_hash(table: &Table) -> u64 {
    let dropped = table.columns.iter().map(|column| usize::from(column.dropped));
    let shape: Vec<u8> = dropped.chain([table.time, table.partition_by]).flat_map(usize::to_le_bytes).collect();
    xxh3_64_with_seed(&shape, table.typed_fingerprint())
}

/// Without dropped columns: a row that was added with a value there is taken back without one.
fn digests(table: &Table, rows: &RecordBatch) -> Result<Vec<u128>, ArrowError> {
    let present = rows.columns().iter().zip(&table.columns).filter(|(_, column)| !column.dropped);
    let columns: Vec<ArrayRef> = present.map(|(values, _)| values.clone()).collect();
    let fields = columns.iter().map(|values| SortField::new(values.data_type().clone())).collect();
    Ok(RowConverter::new(fields)?.convert_columns(&columns)?.iter().map(|row| xxh3_128(row.as_ref())).collect())
}
