//! One scan of one partition's archive, a segment at each step. Pure.
//!
//! Invariant: a row is given as often as the sum of its weights says. A step that needs a file changes nothing, and is repeated with it.

use std::mem::take;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use bytes::Bytes;
use hashbrown::HashMap;
use holdfast_model::block::Day;
use holdfast_model::metric::MetricTable;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_tiers::archive::file_bounds::{AskedBounds, times_of};
use holdfast_tiers::archive::{ArchivedRows, FileError};

use super::cache::RowsCacheLease;
use super::keys::SortedKeys;
use super::numbering::{self, NumberedColumn};
use super::pieces::{PieceSlot, SegmentPiece};
use super::segment::{ArchiveSegment, SegmentError, SegmentSummary};
use crate::read::blocks::ReadKey;
use crate::sql::plan_cache::QueryId;

/// Files of the first pass stay for the second, up to this size in all.
const HELD_BYTES: usize = 16 << 20;
/// A lookup with fewer rows gives them as one batch: each batch costs its reader time.
const FEW_ROWS: usize = 4_096;
/// Fewer rows of a merchant are hashed by each query sooner than they are worth a place in the cache.
const NUMBERED_ROWS: usize = if cfg!(test) { 4 } else { 8_192 };
/// Fewer rows of a segment are aggregated sooner than their aggregates are merged.
const PIECE_ROWS: usize = if cfg!(test) { 2 } else { 2_048 };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanUse {
    /// The rows are dropped soon, so copies cost little. They are of the asked days only, and the cache keeps numbers packed.
    Stream,
    /// The query holds all rows. They share the cache's memory where they can.
    Whole,
}

/// What to scan.
pub struct ScanRequest {
    pub key: ReadKey,
    table: Arc<Table>,
    /// Of `table`.
    columns: Vec<usize>,
    schema: SchemaRef,
    /// Those of `columns` that may come as numbers.
    counted: Vec<usize>,
    aggregated_by: Option<QueryId>,
    /// The rows are not shared with the cache.
    is_copied: bool,
    /// As `times_of` gives them: the times that have not expired, and those of them that are asked for.
    kept_times: RangeInclusive<i64>,
    asked_times: RangeInclusive<i64>,
}

impl ScanRequest {
    /// `columns`: of the schema of `rows`. `first_day`: earlier ones have expired.
    pub fn new(
        (rows, columns, used_as): (&MetricTable, &[usize], ScanUse),
        key: ReadKey,
        first_day: Day,
        calendar: &Calendar,
    ) -> Self {
        let table = rows.metric.table.clone();
        let start = |day: Day| match day {
            Day::MIN => i64::MIN,
            Day::MAX => i64::MAX,
            _ if *table.schema.field(table.time).data_type() == DataType::Date32 => day.into(),
            _ => calendar.day_start(day),
        };
        let last = if *key.days.end() == Day::MAX { i64::MAX } else { start(key.days.end() + 1).saturating_sub(1) };
        let (kept_times, asked_times) = (start(first_day)..=i64::MAX, start(first_day.max(*key.days.start()))..=last);
        let schema = Arc::new(rows.schema.project(columns).expect("a plan names only its table's columns"));
        let stored = table.columns_of_rows();
        let columns = columns.iter().map(|column| stored[*column]).collect();
        let is_copied = used_as == ScanUse::Stream || key.keys.is_some();
        Self {
            key,
            table,
            columns,
            schema,
            counted: Vec::new(),
            aggregated_by: None,
            is_copied,
            kept_times,
            asked_times,
        }
    }

    /// Of these columns of `rows`, it only matters which values are equal. So one merchant's may all come as numbers.
    pub fn counting(self, rows: &MetricTable, columns: &[usize]) -> Self {
        let is_of_one = matches!(self.key.keys.as_deref(), Some([_]));
        let is_counted =
            |column: &&usize| is_of_one && numbering::can_be_numbered(rows.schema.field(**column).data_type());
        let stored = self.table.columns_of_rows();
        Self { counted: columns.iter().filter(is_counted).map(|column| stored[*column]).collect(), ..self }
    }

    /// This query can merge its aggregates, if the counted columns come as numbers. So one merchant's rows may come as pieces.
    pub fn aggregated_by(self, query: Option<QueryId>) -> Self {
        Self { aggregated_by: query.filter(|_| matches!(self.key.keys.as_deref(), Some([_]))), ..self }
    }

    /// A condition that rows without a time can meet does not limit the days.
    fn wants_untimed(&self) -> bool {
        !self.table.has_time() || self.key.days == (Day::MIN..=Day::MAX)
    }

    fn bounds(&self) -> AskedBounds {
        AskedBounds::new((!self.wants_untimed()).then(|| self.asked_times.clone()), self.key.keys.as_deref())
    }
}

#[derive(Debug, PartialEq)]
pub enum ScanStep {
    Continue,
    /// The next step needs this file.
    Fetch(Arc<str>),
    Done(Vec<RecordBatch>),
}

pub struct PartitionScan {
    request: Arc<ScanRequest>,
    /// Without deleted ones. `None`: all.
    keys: Option<SortedKeys>,
    deleted_keys: SortedKeys,
    /// Ahead of the first pass.
    unseen: Vec<ArchiveSegment>,
    /// Ahead of the second.
    chosen: Vec<(ArchiveSegment, Arc<SegmentSummary>)>,
    fetched_bytes: usize,
    /// May any segment have some, chosen or not?
    has_removals: bool,
    /// By a row's digest: how often it is still to be left out.
    removals: HashMap<u128, u64>,
    /// Those that the present step has used up.
    used_removals: Vec<(u128, u64)>,
    /// Their partition keys: by segment, and after the first pass together.
    found_keys: Vec<SortedKeys>,
    removed_keys: SortedKeys,
    /// Their times: in order after the first pass. Digests need all columns, and most files have no row of such a time.
    removed_times: Vec<Option<i64>>,
    /// Of the chosen segments, if some columns may come as numbers.
    rows_of_key: usize,
    numbered: Vec<NumberedColumn>,
    /// Of `batches`.
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
    pieces: Vec<SegmentPiece>,
    /// Of both.
    batch_bytes: usize,
}

impl PartitionScan {
    pub fn new(request: Arc<ScanRequest>, archived: &ArchivedRows, cache: &RowsCacheLease) -> Self {
        // A deleted merchant 42 is not order 42.
        let deleted = if request.table.has_owner() { archived.deleted_keys.clone() } else { Arc::default() };
        let (asked, bounds) = (request.key.keys.as_ref(), request.bounds());
        let files: Vec<_> = archived.files.iter().filter(|name| bounds.may_be_in(&request.table, name)).collect();
        let unseen = ArchiveSegment::select(&request.table, request.key.partition, archived, &files, cache);
        Self {
            keys: asked.map(|keys| SortedKeys::new(keys.iter().filter(|key| !deleted.contains(*key)))),
            deleted_keys: if asked.is_none() { SortedKeys::new(&*deleted) } else { SortedKeys::default() },
            unseen,
            chosen: Vec::new(),
            fetched_bytes: 0,
            has_removals: files.len() < archived.files.len(),
            removals: HashMap::new(),
            used_removals: Vec::new(),
            found_keys: Vec::new(),
            removed_keys: SortedKeys::default(),
            removed_times: Vec::new(),
            rows_of_key: 0,
            numbered: Vec::new(),
            schema: request.schema.clone(),
            batches: Vec::new(),
            pieces: Vec::new(),
            batch_bytes: 0,
            request,
        }
    }

    /// Of the rows so far; until the end also of the removals.
    pub fn bytes(&self) -> usize {
        let numbered_bytes: usize = self.numbered.iter().map(|it| it.added_bytes).sum();
        self.batch_bytes
            + numbered_bytes
            + self.removals.len() * size_of::<(u128, u64)>()
            + size_of_val(&*self.removed_times)
    }

    /// `file`: the one that the last step asked for.
    pub fn step(&mut self, file: Option<Bytes>) -> Result<ScanStep, FileError> {
        self.fetched_bytes += file.as_ref().map_or(0, Bytes::len);
        if let Some(mut segment) = self.unseen.pop() {
            let Some(summary) = attempt(&mut segment, file, |segment| self.survey(segment))? else {
                let name = segment.name().clone();
                self.unseen.push(segment);
                return Ok(ScanStep::Fetch(name));
            };
            if self.fetched_bytes > HELD_BYTES {
                segment.close();
            }
            self.chosen.extend(summary.map(|summary| (segment, summary)));
            if self.unseen.is_empty() {
                self.removed_keys = SortedKeys::union(take(&mut self.found_keys));
                self.removed_times.sort_unstable();
                self.choose_numbers();
            }
            return Ok(ScanStep::Continue);
        }
        let Some((mut segment, summary)) = self.chosen.pop() else { return Ok(ScanStep::Done(self.finish())) };
        if attempt(&mut segment, file, |segment| self.read(segment, &summary))?.is_some() {
            return Ok(ScanStep::Continue);
        }
        for (digest, count) in self.used_removals.drain(..) {
            *self.removals.entry(digest).or_default() += count;
        }
        let name = segment.name().clone();
        self.chosen.push((segment, summary));
        Ok(ScanStep::Fetch(name))
    }

    /// Once it is done.
    pub fn into_pieces(self) -> Vec<SegmentPiece> {
        self.pieces
    }

    /// The first pass. `None`: the segment has nothing that is asked for.
    fn survey(&mut self, segment: &mut ArchiveSegment) -> Result<Option<Arc<SegmentSummary>>, SegmentError> {
        let (summary, asked) = (segment.summary()?, &self.request.asked_times);
        self.has_removals |= summary.has_removals;
        let overlaps = |times: &RangeInclusive<i64>| times.start() <= asked.end() && asked.start() <= times.end();
        let has_times =
            summary.has_null_times && self.request.wants_untimed() || summary.times.as_ref().is_some_and(overlaps);
        if !has_times || self.keys.as_ref().is_some_and(|keys| !keys.has_any_within(&summary.key_bounds)) {
            return Ok(None);
        }
        let own = self.keys.as_ref().filter(|_| !self.request.counted.is_empty());
        let rows_of_key = own.map(|keys| segment.index().map(|index| index.count_of(keys))).transpose()?;
        if summary.has_removals {
            let found = segment.removals()?;
            let keys = found.index.keys.intersection(self.keys.as_ref().unwrap_or(&found.index.keys));
            for row in found.index.rows_of(&keys).into_iter().map(|row| row as usize) {
                *self.removals.entry(found.digests[row]).or_default() += found.weights[row].unsigned_abs();
                self.removed_times.push(found.times.is_valid(row).then(|| found.times.value(row)));
            }
            self.found_keys.push(keys);
        }
        self.rows_of_key += rows_of_key.unwrap_or(0);
        Ok(Some(summary))
    }

    /// Between the passes.
    fn choose_numbers(&mut self) {
        let request = &self.request;
        let (Some((any, _)), Some([key])) = (self.chosen.first(), request.key.keys.as_deref()) else { return };
        if self.rows_of_key < NUMBERED_ROWS {
            return;
        }
        self.numbered = request.counted.iter().map(|column| NumberedColumn::new(any, key, *column)).collect();
        let fields = request.schema.fields().iter().zip(&request.columns).map(|(field, column)| {
            let field = field.as_ref().clone();
            if request.counted.contains(column) { field.with_data_type(DataType::UInt32) } else { field }
        });
        self.schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    }

    /// The second pass. Here and below, `None` stands for all rows of the segment.
    fn read(&mut self, segment: &mut ArchiveSegment, summary: &SegmentSummary) -> Result<(), SegmentError> {
        let count = |rows: &Option<UInt32Array>| rows.as_ref().map_or(summary.count as usize, UInt32Array::len);
        self.used_removals.clear();
        let of_keys = self.of_keys(segment, summary)?;
        let mut rows = of_keys.clone();
        if count(&rows) > 0 {
            rows = self.of_times(segment, summary, rows)?;
        }
        if count(&rows) > 0 {
            rows = self.netted(segment, summary, rows)?;
        }
        if count(&rows) == 0 {
            return Ok(());
        }
        let slot = of_keys.as_ref().zip(rows.as_ref()).and_then(|(all, live)| self.piece_slot(segment, all, live));
        if let Some(known) = slot.as_ref().and_then(PieceSlot::known) {
            self.batch_bytes += known.bytes();
            self.pieces.push(SegmentPiece::Known(known));
            return Ok(());
        }
        let taken =
            |column: &usize| match self.numbered.iter_mut().find(|it| it.column == *column).zip(of_keys.as_ref()) {
                Some((numbered, all)) => {
                    numbering::of_rows(&*numbered.numbers(segment, all)?, all, rows.as_ref().unwrap_or(all))
                }
                None => Ok(segment.column(*column, self.request.is_copied)?.take(rows.as_ref())?),
            };
        let columns = self.request.columns.iter().map(taken).collect::<Result<_, SegmentError>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(count(&rows)));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?;
        self.batch_bytes += batch.get_array_memory_size();
        match slot {
            Some(slot) => self.pieces.push(SegmentPiece::New(batch, slot)),
            None => self.batches.push(batch),
        }
        Ok(())
    }

    /// `all`: the merchant's rows. `None`: the live ones come as they are.
    fn piece_slot(&self, segment: &ArchiveSegment, all: &UInt32Array, live: &UInt32Array) -> Option<PieceSlot> {
        let can_merge = self.numbered.len() == self.request.counted.len();
        let QueryId(query) = self.request.aggregated_by.filter(|_| can_merge && live.len() >= PIECE_ROWS)?;
        let ids: Vec<_> = self.numbered.iter().map(NumberedColumn::numbering_id).chain([query]).collect();
        Some(PieceSlot::new(segment, &ids, all.value(0), live))
    }

    fn of_keys(&self, segment: &mut ArchiveSegment, summary: &SegmentSummary) -> Selection {
        if let Some(keys) = &self.keys {
            return Ok(Some(segment.index()?.rows_of(keys).into()));
        }
        let mut deleted = rows_of(segment, summary, &self.deleted_keys)?;
        deleted.sort_unstable();
        let others = (0..summary.count).filter(|row| deleted.binary_search(row).is_err());
        Ok((!deleted.is_empty()).then(|| others.collect::<Vec<_>>().into()))
    }

    fn of_times(&self, segment: &mut ArchiveSegment, summary: &SegmentSummary, rows: Option<UInt32Array>) -> Selection {
        // Rows of other days may stay if that spares a copy; but not if their removals may be in a segment that was ruled out.
        let is_strict = self.request.is_copied || rows.is_some() || self.has_removals;
        let wanted = if is_strict { &self.request.asked_times } else { &self.request.kept_times };
        let keeps_untimed = !is_strict || self.request.wants_untimed();
        let is_within = |times: &RangeInclusive<i64>| wanted.contains(times.start()) && wanted.contains(times.end());
        if summary.times.as_ref().is_none_or(is_within) && (keeps_untimed || !summary.has_null_times) {
            return Ok(rows);
        }
        let times = times_of(&segment.column(self.request.table.time, false)?.take(rows.as_ref())?);
        let within =
            times.iter().enumerate().filter(|(_, time)| time.map_or(keeps_untimed, |time| wanted.contains(&time)));
        Ok(Some(within.map(|(at, _)| row_at(rows.as_ref(), at)).collect::<Vec<_>>().into()))
    }

    /// Each row as often as its weight says, less its removals.
    fn netted(
        &mut self,
        segment: &mut ArchiveSegment,
        summary: &SegmentSummary,
        rows: Option<UInt32Array>,
    ) -> Selection {
        let may_lose_rows = !self.removals.is_empty()
            && summary.may_have_any_time(&self.removed_times)
            && !rows_of(segment, summary, &self.removed_keys)?.is_empty();
        if !may_lose_rows && !summary.is_weighted {
            return Ok(rows);
        }
        let digests = may_lose_rows.then(|| segment.digests()).transpose()?;
        let weights = summary.is_weighted.then(|| segment.column(self.request.table.columns.len(), true));
        let weights = weights.transpose()?.map(|weights| weights.take(rows.as_ref())).transpose()?;
        let weights = weights.as_ref().map(|weights| weights.as_primitive::<Int64Type>().values());
        let count = rows.as_ref().map_or(summary.count as usize, UInt32Array::len);
        let mut live = Vec::with_capacity(count);
        for at in 0..count {
            let row = row_at(rows.as_ref(), at);
            let weight = weights.map_or(1, |weights| u64::try_from(weights[at]).unwrap_or(0));
            let removed = digests.as_ref().map_or(0, |digests| self.cancel(digests[row as usize], weight));
            live.extend(std::iter::repeat_n(row, (weight - removed) as usize));
        }
        Ok(if !summary.is_weighted && live.len() == count { rows } else { Some(live.into()) })
    }

    /// Uses up removals of a row, and gives their number.
    fn cancel(&mut self, digest: u128, most: u64) -> u64 {
        let Some(left) = self.removals.get_mut(&digest) else { return 0 };
        let used = most.min(*left);
        *left -= used;
        self.used_removals.push((digest, used));
        if *left == 0 {
            self.removals.remove(&digest);
        }
        used
    }

    fn finish(&mut self) -> Vec<RecordBatch> {
        self.removals = HashMap::new();
        self.removed_times = Vec::new();
        let batches = take(&mut self.batches);
        let count: usize = batches.iter().map(RecordBatch::num_rows).sum();
        match self.keys.is_some() && batches.len() > 1 && count < FEW_ROWS {
            true => concat_batches(&self.schema, &batches).map_or(batches, |joined| vec![joined]),
            false => batches,
        }
    }
}

type Selection = Result<Option<UInt32Array>, SegmentError>;

fn row_at(rows: Option<&UInt32Array>, at: usize) -> u32 {
    rows.map_or(at as u32, |rows| rows.value(at))
}

fn rows_of(
    segment: &mut ArchiveSegment,
    summary: &SegmentSummary,
    keys: &SortedKeys,
) -> Result<Vec<u32>, SegmentError> {
    Ok(if keys.has_any_within(&summary.key_bounds) { segment.index()?.rows_of(keys) } else { Vec::new() })
}

/// `None`: the work needs the segment's file.
fn attempt<T>(
    segment: &mut ArchiveSegment,
    file: Option<Bytes>,
    work: impl FnOnce(&mut ArchiveSegment) -> Result<T, SegmentError>,
) -> Result<Option<T>, FileError> {
    let work = || file.map_or(Ok(()), |file| segment.open(file)).and_then(|()| work(segment));
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(done)) => Ok(Some(done)),
        Ok(Err(SegmentError::NotFetched)) => Ok(None),
        Ok(Err(error)) => Err(FileError::unreadable(segment.name(), error)),
        // The Parquet reader may panic over a damaged file that has no checksum.
        Err(_) => Err(FileError::unreadable(segment.name(), "it is damaged")),
    }
}
