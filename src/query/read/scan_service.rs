//! Runs scans of archived rows: asks the owner, fetches what the cache lacks, and decodes on other threads.
//!
//! Invariant: all rows that one `RowsMoment` gives of a partition are of one moment of its owner.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use arrow::array::RecordBatch;
use bytes::Bytes;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::metric::MetricTable;
use holdfast_model::token::IngestToken;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_tiers::archive::file_service::{Compute, InBackground, InForeground};
use holdfast_tiers::archive::{ArchivedRows, FileError};
use holdfast_tiers::{STATE, TierError};
use tokio::sync::OnceCell;
use tokio::time::timeout_at;

use super::blocks::ReadKey;
use super::reader_service::BlockReader;
use super::scan::cache::RowsCacheLease;
pub use super::scan::partition_scan::ScanUse;
use super::scan::partition_scan::{PartitionScan, ScanRequest, ScanStep};
use super::scan::pieces::ScannedRows;
use crate::QueryError;
use crate::failure_reason::FailureReason;
use crate::quality::{PartitionEvidence, ServedBy};
use crate::sql::plan_cache::QueryId;

/// How often to begin again because a file was merged into another meanwhile.
const ATTEMPTS: usize = 3;
const ANOTHER_OWNER: &str = "the partition has another owner by now";
const NO_TIME_LEFT: &str = "the query reached its deadline before it read these rows";

/// What one query asks of all partitions.
pub struct AskedRows<'a> {
    pub catalog: &'a Arc<Catalog>,
    /// One of rows.
    pub table: &'a MetricTable,
    /// Rows of earlier days are not kept, though files may still have them.
    pub first_day: Option<Day>,
    pub after: Option<&'a IngestToken>,
    pub until: Instant,
    pub used_as: ScanUse,
    /// As for `ScanRequest::counting`. Each partition has numbers of its own.
    pub counted: &'a [usize],
    /// What the query holds of its scans. Above the limit it fails, before memory does.
    pub read_bytes: AtomicUsize,
}

/// Pins each partition's archive at its first scan. One for each query and table.
#[derive(Default)]
pub struct RowsMoment {
    pins: Mutex<BTreeMap<PartitionId, Arc<OnceCell<Arc<PinnedArchive>>>>>,
    commit: Option<Commit>,
    /// The first attempt reads this, and does not ask the owner.
    of_document: Option<Arc<PinnedArchive>>,
}

impl RowsMoment {
    /// For a scan of that archive's partition and table.
    pub fn of_document(archive: Arc<PinnedArchive>) -> Self {
        Self { of_document: Some(archive), ..Self::default() }
    }

    /// Owners go back to this commit where they can.
    pub fn at(commit: Option<Commit>) -> Self {
        Self { commit, ..Self::default() }
    }
}

pub struct PinnedArchive {
    pub(super) archived: ArchivedRows,
    pub(super) cache: RowsCacheLease,
}

type Scanned = (Arc<PinnedArchive>, ScannedRows);

enum Failure {
    Query(QueryError),
    File(FileError),
    AnotherOwner,
    /// The query had used up its time before this scan began, so no tier is to blame.
    NoTimeLeft,
}

/// Tells a caveat, the inner error, from an error of the whole query.
fn or_caveat(scanned: Result<Scanned, Failure>) -> Result<Result<Scanned, FailureReason>, QueryError> {
    match scanned {
        Ok(scanned) => Ok(Ok(scanned)),
        Err(Failure::Query(error)) => Err(error),
        Err(Failure::File(error)) => Ok(Err(error.into())),
        Err(Failure::AnotherOwner) => Ok(Err(ANOTHER_OWNER.into())),
        Err(Failure::NoTimeLeft) => Ok(Err(NO_TIME_LEFT.into())),
    }
}

impl BlockReader {
    /// The live rows of exactly the keys and at least the days of `key`, in any order. `columns`: of the schema of `asked.table`.
    ///
    /// A partition that cannot be read gives a caveat and no rows; or an error, if it must show the rows of a request.
    pub async fn scan_rows(
        &self,
        asked: &AskedRows<'_>,
        moment: &RowsMoment,
        key: ReadKey,
        columns: &[usize],
    ) -> Result<(PartitionEvidence, Vec<RecordBatch>), QueryError> {
        let (evidence, rows) = self.scan_pieces(asked, moment, key, columns, None).await?;
        Ok((evidence, rows.batches))
    }

    /// As `scan_rows`. `aggregated_by`: as for `ScanRequest::aggregated_by`.
    pub async fn scan_pieces(
        &self,
        asked: &AskedRows<'_>,
        moment: &RowsMoment,
        key: ReadKey,
        columns: &[usize],
        aggregated_by: Option<QueryId>,
    ) -> Result<(PartitionEvidence, ScannedRows), QueryError> {
        let (partition, first_day) = (key.partition, asked.first_day.unwrap_or(Day::MIN));
        let request = ScanRequest::new((asked.table, columns, asked.used_as), key, first_day, asked.catalog.calendar());
        let request = Arc::new(request.counting(asked.table, asked.counted).aggregated_by(aggregated_by));
        let pin = lock(&moment.pins).entry(partition).or_default().clone();
        let (request, pin) = (&request, &*pin);
        let scan = |shows| async move {
            let timeout = if instant() < asked.until { Failure::File(late()) } else { Failure::NoTimeLeft };
            let scanned = timeout_at(asked.until.into(), self.scan_at_pin(asked, request, pin, moment, shows)).await;
            or_caveat(scanned.unwrap_or(Err(timeout)))
        };
        let scanned = match asked.after.and_then(|token| token.place_in(partition)) {
            Some(place) => Ok(self.retry_once_counted(&request.key, (place, asked.until), |it| scan(Some(it))).await?),
            None => scan(None).await?,
        };
        let (record, caveat, batches) = match scanned {
            Ok((pinned, batches)) => (Some(pinned.archived.record.clone()), None, batches),
            Err(reason) => (None, Some(reason.into()), ScannedRows::default()),
        };
        let served_by = record.is_some().then_some(ServedBy::Archive);
        Ok((PartitionEvidence { partition, served_by, record, caveat }, batches))
    }

    /// The first scan that succeeds sets the pin. Others wait for it.
    async fn scan_at_pin(
        &self,
        asked: &AskedRows<'_>,
        request: &Arc<ScanRequest>,
        pin: &OnceCell<Arc<PinnedArchive>>,
        moment: &RowsMoment,
        shows: Option<(Epoch, u64)>,
    ) -> Result<Scanned, Failure> {
        let mut first = None;
        let scan_first = async {
            let (pinned, batches) = self.scan_now(asked, request, moment, shows).await?;
            first = Some(batches);
            Ok::<_, Failure>(pinned)
        };
        let pinned = pin.get_or_try_init(|| scan_first).await?.clone();
        match first {
            Some(batches) => Ok((pinned, batches)),
            None => self.scan(asked, request, pinned).await,
        }
    }

    /// `shows`: a state of the owner that the rows must have.
    async fn scan_now(
        &self,
        asked: &AskedRows<'_>,
        request: &Arc<ScanRequest>,
        moment: &RowsMoment,
        shows: Option<(Epoch, u64)>,
    ) -> Result<Scanned, Failure> {
        let owners = moment.commit.map_or_else(|| self.owners.clone(), |commit| self.owners.at(commit));
        let mut of_document = moment.of_document.clone();
        let mut attempt = 1;
        loop {
            let pinned = match of_document.take() {
                Some(pinned) => pinned,
                None => {
                    let cache = self.rows.lease();
                    let (partition, table) = (request.key.partition, &asked.table.metric.table.name);
                    let archived = match owners.archive(partition, table.clone()).await {
                        Err(error) if shows.is_none() => {
                            owners.last_archive(partition, table.clone()).await.or(Err(error))
                        }
                        archived => archived,
                    };
                    Arc::new(PinnedArchive { archived: archived.map_err(|error| Failure::File(error.into()))?, cache })
                }
            };
            if shows.is_some_and(|state| !pinned.archived.record.shows(state)) {
                return Err(Failure::AnotherOwner);
            }
            match self.scan(asked, request, pinned).await {
                Err(Failure::File(FileError::Unreadable { .. })) if attempt < ATTEMPTS => attempt += 1,
                scanned => return scanned,
            }
        }
    }

    async fn scan(
        &self,
        asked: &AskedRows<'_>,
        request: &Arc<ScanRequest>,
        pinned: Arc<PinnedArchive>,
    ) -> Result<Scanned, Failure> {
        let (limit, partition) = (self.settings.scan_limit.bytes(), request.key.partition);
        let mut charge = Charge { total: &asked.read_bytes, bytes: 0 };
        // Goes with this future, which tells the other thread to stop.
        let waiting = Arc::new(());
        let (mut begun, mut file) = (None, None);
        loop {
            let (request, at, caller) = (request.clone(), pinned.clone(), Arc::downgrade(&waiting));
            let (scan, fetched, room) = (begun.take(), file.take(), limit.saturating_sub(charge.of_others()));
            let work = move || {
                let mut scan = scan.unwrap_or_else(|| PartitionScan::new(request, &at.archived, &at.cache));
                advance(&mut scan, fetched, room, &caller).map(|step| (scan, step))
            };
            let advanced = match asked.used_as {
                ScanUse::Stream => InForeground.run(work).await,
                ScanUse::Whole => InBackground.run(work).await,
            };
            let (scan, step) = advanced.map_err(Failure::File)?;
            if charge.set(scan.bytes()) > limit {
                return Err(Failure::Query(QueryError::ScanLimit(limit)));
            }
            match step {
                ScanStep::Continue => {}
                ScanStep::Fetch(name) => file = Some(self.fetch(partition, name).await.map_err(Failure::File)?),
                ScanStep::Done(batches) => {
                    let rows = ScannedRows { batches, pieces: scan.into_pieces() };
                    charge.set(rows.bytes());
                    charge.keep();
                    return Ok((pinned, rows));
                }
            }
            begun = Some(scan);
        }
    }

    async fn fetch(&self, partition: PartitionId, name: Arc<str>) -> Result<Bytes, FileError> {
        self.cold.file_or_copy(partition, name.clone()).await?.ok_or_else(|| FileError::missing(&name))
    }
}

fn late() -> FileError {
    FileError::Tier(TierError::Unavailable { tier: STATE, reason: "no answer in time".into() })
}

/// Until the scan ends, needs a file, has more than `room` bytes, or has lost its caller.
fn advance(
    scan: &mut PartitionScan,
    mut file: Option<Bytes>,
    room: usize,
    caller: &Weak<()>,
) -> Result<ScanStep, FileError> {
    let mut step = ScanStep::Continue;
    while step == ScanStep::Continue && scan.bytes() <= room && caller.strong_count() > 0 {
        step = scan.step(file.take())?;
    }
    Ok(step)
}

/// A scan's part of what its query has read. A scan that fails gives it back.
struct Charge<'a> {
    total: &'a AtomicUsize,
    bytes: usize,
}

impl Charge<'_> {
    fn of_others(&self) -> usize {
        self.total.load(Ordering::Relaxed).saturating_sub(self.bytes)
    }

    /// Gives the total.
    fn set(&mut self, bytes: usize) -> usize {
        self.total.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Ordering::Relaxed);
        self.total.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    fn keep(&mut self) {
        self.bytes = 0;
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
#[path = "scan_service_tests.rs"]
mod tests;
