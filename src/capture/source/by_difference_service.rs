//! Reads a table again by publishing only what differs from the rows that are counted, so that these answer meanwhile, and its history stays.
//!
//! The reading gets the next incarnation of the table's stream. Empty batches *seal* all earlier ones: they cover what is not counted of them, so that
//! nothing more of them counts. Then the partitions' rows are compared with the database's.
//!
//! Invariant: an interrupted reading needs no repair: the next one compares whatever is counted by then. A table whose history outlives its source never
//! begins from scratch while it has rows.

use std::time::Duration;

use bytes::Bytes;
use holdfast_model::applied::{NewPart, Progress};
use holdfast_model::batch::Batch;
use holdfast_model::block::Day;
use holdfast_model::id::{PartitionId, SourceId};
use holdfast_model::position::{FULL_SPAN, Position, Span};
use holdfast_model::schema::Table;
use holdfast_model::suspicion::SuspicionCause;
use holdfast_model::table_history::{NEVER_ARCHIVED, day_text};
use holdfast_rpc::counted_table::CountedTable;
use tracing::warn;

use super::parts_service::CaptureParts;
use super::publishing_service::BatchPublisher;
use super::retraction_service::partitions;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::retraction::{OPENING_SPAN, beyond};
use crate::checkpoint::{
    Checkpoint, Generations, TableGeneration, correction_id, part_id, source_id, stream_incarnation, suspicion_id,
};
use crate::compare::comparison_service::TableComparison;
use crate::compare::counted_service::CountedSide;
use crate::rows::batch_cutter::OutgoingBatch;
use crate::rows::captured_table::CapturedTable;

/// For owners that are being started, also after the loss of their node.
const OWNER_WAIT: Duration = Duration::from_secs(15);
/// For an owner to count what mq has.
pub const COUNTING_WAIT: Duration = Duration::from_secs(60);

/// How a table's rows get to the partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadingWay {
    /// All of them, in a new generation. What earlier ones have brought is gone at once.
    Anew,
    /// Those that differ, in the generation that is counted.
    ByDifference,
    /// None: it cannot be captured. It keeps its rows, and its gap stays open.
    Parked,
}

/// Chooses the way, and the generation for it. `counted`: `None` if its rows cannot be had.
pub async fn choose(
    parts: &CaptureParts,
    counted: Option<&CountedSide>,
    (captured, before): (&CapturedTable, &Checkpoint),
) -> Result<(ReadingWay, TableGeneration), WorkError> {
    let (table, known) = (&captured.table, parts.known.get(&captured.table.name));
    let generation = before.generations.get(&*table.name).copied().unwrap_or_default();
    let anew = (ReadingWay::Anew, generation.anew(parts.clock.now_ms()));
    let way = if known.trouble.is_some() { ReadingWay::Parked } else { ReadingWay::ByDifference };
    // Partitions remember each id permanently, and an outage may cost many attempts.
    let unused = u32::from(known.has_unused_ids);
    let mut next = TableGeneration { readings: generation.readings + 1 - unused, ..generation };
    let Some(counted) = counted else { return Ok(if known.trouble.is_some() { (way, next) } else { anew }) };
    let today = counted.catalog.calendar().day_of(parts.clock.now_ms() * 1_000);
    let needed = counted.catalog.first_row_day(&table.name, today).max(table.history.captured_from());
    let (stream, mut is_empty, mut complete_from, mut has_rejected) = (parts.stream(captured), true, Day::MIN, false);
    for partition in partitions(parts) {
        let found = match counted.once((table, partition), OWNER_WAIT, |_| true).await {
            Ok(found) => found,
            Err(error) if captured.keeps_other_rows() || way == ReadingWay::Parked => return Err(error),
            Err(error) => {
                warn!(
                    source = parts.source.name,
                    ?error,
                    "the table is counted from scratch, since its rows cannot be compared"
                );
                return Ok(anew);
            }
        };
        (is_empty, has_rejected) = (is_empty && found.is_empty, has_rejected || found.has_rejected);
        complete_from = complete_from.max(found.complete_from);
        // The masters may have lost the checkpoint that knew of them.
        let seen = found.sources.iter().filter_map(|(source, _)| stream_incarnation(source, &stream));
        next = seen.fold(next, |next, seen| next.after(seen, before.incarnation + u64::from(unused)));
    }
    if !is_empty && way != ReadingWay::Parked {
        check_pushed_rows(counted, table, parts.partitions).await?;
    }
    let is_whole = complete_from <= needed.unwrap_or(Day::MIN);
    match way {
        ReadingWay::Parked => Ok((way, next)),
        _ if is_empty && table.source_column().is_none() => Ok((ReadingWay::Anew, next.anew(parts.clock.now_ms()))),
        _ if captured.keeps_other_rows() && !is_whole => Err(lacks_rows(table, complete_from).into()),
        _ if captured.keeps_other_rows() || is_whole && !has_rejected => Ok((way, next)),
        _ => Ok((ReadingWay::Anew, next.anew(parts.clock.now_ms()))),
    }
}

/// The way out for a table that has both pushed and captured rows.
pub const SEPARATE_PUSHED_ROWS: &str = "give the [[table]] a day such as captured_from = \"2025-03-01\": rows of earlier days stay, and the \
    database's replace the others";

/// Refuses to read a table with pushed rows: only an operator knows which of them the database takes over.
pub async fn check_pushed_rows(counted: &CountedSide, table: &Table, partitions: u16) -> Result<(), WorkError> {
    if table.history.captured_from().is_some() || !counted.has_pushed_rows(table, partitions, Duration::ZERO).await? {
        return Ok(());
    }
    let reason =
        format!("'{}' has rows that were loaded or pushed, and reading it would remove them", table.present_name);
    Err(BlockingError::new(BlockingErrorKind::Server, reason, SEPARATE_PUSHED_ROWS).into())
}

fn lacks_rows(table: &Table, complete_from: Day) -> BlockingError {
    let reason = format!(
        "'{}' must be read again, and the archive lacks the rows needed to keep its history",
        table.present_name
    );
    let remedy = match complete_from {
        Day::MAX if table.source_column().is_some() => "give the cluster a cold tier".to_owned(),
        Day::MAX => format!("give the cluster a cold tier, or set archived_after_days = {NEVER_ARCHIVED}"),
        day => format!("set captured_from = \"{}\" to leave earlier days as they are", day_text(day)),
    };
    BlockingError::new(BlockingErrorKind::Server, reason, remedy)
}

pub fn progress<'a>(found: &'a CountedTable, source: &SourceId) -> Option<&'a Progress> {
    found.sources.iter().find(|(known, _)| known == source).map(|(_, progress)| progress)
}

/// Covers a span of a source in one partition, and says nothing of the time.
pub fn empty_batch(table: &Table, partition: PartitionId, source: SourceId, span: Span) -> OutgoingBatch {
    let mut header = Batch::without_rows(source, span, 0.into()).header;
    (header.table, header.schema) = (table.name.clone(), table.fingerprint);
    (header.weighted, header.positioned) = (true, true);
    OutgoingBatch { table: 0, partition, batch: Batch { header, body: Bytes::new() }, changes: 0 }
}

/// The streams of a table from before its reading.
pub struct EarlierStreams<'a> {
    parts: &'a CaptureParts,
    captured: &'a CapturedTable,
    /// Says which are the present ones.
    begun: &'a Checkpoint,
    current: SourceId,
    /// A former owner may still publish under these, though no partition has seen them.
    previous: Vec<SourceId>,
}

impl<'a> EarlierStreams<'a> {
    pub fn new(
        parts: &'a CaptureParts,
        captured: &'a CapturedTable,
        replaced: TableGeneration,
        begun: &'a Checkpoint,
    ) -> Self {
        let name = &parts.source.name;
        let before = Generations::from([(captured.table.name.to_string(), replaced)]);
        let current = source_id(name, captured, &begun.generations, begun.incarnation);
        let previous = [source_id, correction_id].map(|id| id(name, captured, &before, begun.incarnation));
        let previous = if previous[0] == current { Vec::new() } else { previous.into() };
        Self { parts, captured, begun, current, previous }
    }

    fn is_open(&self, source: &SourceId, progress: &Progress) -> bool {
        // The log may raise a suspicion while the table is read.
        let own_suspicion = |cause| suspicion_id(&self.parts.source.name, self.captured, self.begun, cause);
        let is_present = *source == self.current
            || self.is_of_parts(source)
            || SuspicionCause::of(source).is_some_and(|cause| own_suspicion(cause) == *source);
        !is_present && progress.high() < Position::LAST
    }

    /// A part may change while the table is read, and is read afterwards.
    pub fn is_of_parts(&self, source: &SourceId) -> bool {
        *source == part_id(&self.parts.source.name, self.captured, self.begun)
    }

    fn has_opening(&self, found: &CountedTable) -> bool {
        progress(found, &self.current).is_some_and(|it| it.admit(OPENING_SPAN) == NewPart::None)
    }

    pub fn are_sealed(&self, found: &CountedTable) -> bool {
        self.has_opening(found) && !found.sources.iter().any(|(source, progress)| self.is_open(source, progress))
    }

    /// Covers in the present stream what the partitions have counted of earlier ones within a span. mq has its opening.
    pub async fn pass_on_spans(&self, counted: &CountedSide, within: Span) -> Result<(), WorkError> {
        let table = &self.captured.table;
        let stream = self.parts.stream(self.captured);
        let mut publisher = BatchPublisher::new(self.parts.mq.clone(), self.parts.settings.clone());
        for partition in partitions(self.parts) {
            let found = counted.once((table, partition), COUNTING_WAIT, |found| self.has_opening(found)).await?;
            // A sealed one has passed its spans on before.
            let is_unsealed = |(source, progress): &&(SourceId, Progress)| {
                *source != self.current
                    && stream_incarnation(source, &stream).is_some()
                    && progress.top() < Position::LAST
            };
            let spans = found.sources.iter().filter(is_unsealed).flat_map(|(_, progress)| progress.spans());
            for span in Vec::from_iter(spans.filter(|span| span.overlaps(within) && !within.is_empty())) {
                let span = Span::new(span.from.max(within.from), span.to.min(within.to));
                publisher.publish(empty_batch(table, partition, self.current.clone(), span)).await;
            }
        }
        publisher.drain().await;
        Ok(())
    }

    /// mq has the opening of the present stream.
    pub async fn seal(&self, counted: &CountedSide) -> Result<(), WorkError> {
        let parts = self.parts;
        let table = &self.captured.table;
        let stream = self.parts.stream(self.captured);
        let mut publisher = BatchPublisher::new(parts.mq.clone(), parts.settings.clone());
        for partition in partitions(parts) {
            let found = counted.once((table, partition), COUNTING_WAIT, |found| self.has_opening(found)).await?;
            let newest = found.sources.iter().filter_map(|(source, _)| stream_incarnation(source, &stream)).max();
            if newest > stream_incarnation(&self.current, &stream) {
                return Err(WorkError::Failed(format!("another owner reads '{}' again", table.present_name)));
            }
            let open = found.sources.iter().filter(|(source, progress)| self.is_open(source, progress));
            let uncounted = open.flat_map(|(source, progress)| {
                let spans = progress.gaps().chain([beyond(progress.top())]).filter(|span| !span.is_empty());
                spans.map(move |span| (source.clone(), span))
            });
            let unseen =
                self.previous.iter().filter(|it| progress(&found, it).is_none()).map(|it| (it.clone(), FULL_SPAN));
            for (source, span) in uncounted.chain(unseen).collect::<Vec<_>>() {
                publisher.publish(empty_batch(table, partition, source, span)).await;
            }
        }
        publisher.drain().await;
        Ok(())
    }
}

/// The counted rows of earlier days stay as they are.
pub async fn first_compared_day(
    parts: &CaptureParts,
    counted: &CountedSide,
    captured: &CapturedTable,
) -> Result<Option<Day>, WorkError> {
    let table = &captured.table;
    // Without a record of it, the table was never captured, or its masters are new. Either way, earlier days are from exports.
    let from = parts.known.get(&table.name).reading.map_or(table.history.captured_from(), |it| it.captured_from);
    // Captured rows of earlier days cannot be told from pushed ones, so all stay.
    let is_mixed = from.is_none() && counted.has_pushed_rows(table, parts.partitions, COUNTING_WAIT).await?;
    Ok(if is_mixed { table.history.captured_from() } else { from })
}

/// Seals the table's earlier streams, and begins a comparison with the rows that they have brought. The log is not followed meanwhile.
pub async fn counted_rows(
    parts: &CaptureParts,
    counted: &CountedSide,
    captured: &CapturedTable,
    replaced: TableGeneration,
    begun: &Checkpoint,
) -> Result<TableComparison, WorkError> {
    let table = &captured.table;
    let earlier = EarlierStreams::new(parts, captured, replaced, begun);
    earlier.seal(counted).await?;
    let from = first_compared_day(parts, counted, captured).await?;
    let comparison = counted.comparison(table)?;
    for partition in partitions(parts) {
        counted.once((table, partition), COUNTING_WAIT, |found| earlier.are_sealed(found)).await?;
        if !earlier.are_sealed(&counted.add_rows(&comparison, (table, partition), from, None).await?) {
            return Err(WorkError::Failed(format!("partition {partition} has gone back to an earlier state")));
        }
    }
    parts.known.suspicions(&table.name, |it| it.inserts.begin_comparison());
    Ok(comparison)
}

/// Today's numbers must not wait for cold (design I12), so the table's next reading begins from scratch. Fails if that is no way out.
pub fn do_without_counted_rows(
    parts: &CaptureParts,
    captured: &CapturedTable,
    error: WorkError,
) -> Result<(), WorkError> {
    // Without its disk, this node could not read the table from scratch either, and the previous numbers would be gone.
    if captured.keeps_other_rows() || matches!(error, WorkError::DiskFailed(_)) {
        return Err(error);
    }
    let source = &parts.source.name;
    let reason = error.to_text();
    warn!(source, reason, "the table is counted from scratch, since its rows cannot be compared");
    parts.known.change(&captured.table.name, |table| table.lacks_counted_rows = true);
    Ok(())
}
