//! Lets the log go on past a change that concerns only a part of a table, such as a dropped partition or a new tenant.
//!
//! The table keeps its stream, and a reading or verification its progress. `part_reading_service` then compares that part.
//!
//! Invariant: one checkpoint has both the part and the log's way past the change. So whoever follows the log opens the part's gap first.

use holdfast_runtime::clock::timer_instant;
use tracing::warn;

use super::changed_settings::Refresh;
use super::known_tables::KnownTable;
use super::parts_service::CaptureParts;
use super::retraction_service::furthest_published;
use super::snapshot_service::{has_same_log, save_checkpoint};
use super::source_service::SourceWorker;
use crate::blocking_error::WorkError;
use crate::checkpoint::pending::{ChangedPart, PartReading, PendingReading, PendingStage};
use crate::checkpoint::{Checkpoint, Stage, TableReading, unused_number};
use crate::interface::PartCause;
use crate::position::without_time;
use crate::rows::captured_table::CapturedTable;

/// Of schemas, or of ranges of time. More are read as the whole table.
const MOST_PIECES: usize = 256;

/// Indexes and archived rows would have to be compared, too.
fn can_have_part(parts: &CaptureParts, captured: &CapturedTable) -> bool {
    let known = parts.known.get(&captured.table.name);
    let is_followed =
        |reading: &TableReading| reading.pending.is_some() || reading.rules.is_some() && reading.agreed_ms.is_some();
    known.reading.is_some_and(|reading| reading.kept_key.is_none() && is_followed(&reading))
        && known.wants_reading.is_none()
        && known.trouble.is_none()
        && !parts.is_linked(captured)
        && !captured.table.history.outlives_source()
}

fn candidates(worker: &SourceWorker, refresh: &Refresh) -> Vec<CapturedTable> {
    let parts = &worker.parts;
    let Some(Checkpoint { stage: Stage::Log(log), .. }) = &worker.checkpoint else { return Vec::new() };
    if refresh.changed_relations.is_none() || refresh.skips_log || !parts.can_verify() {
        return Vec::new();
    }
    let is_candidate = |captured: &&CapturedTable| {
        let name = &captured.table.name;
        refresh.tables.contains(name) && worker.source.knows_parts(&log.resume, name) && can_have_part(parts, captured)
    };
    parts.tables.iter().filter(is_candidate).cloned().collect()
}

/// May reading parts do for the worker's next refresh? Then the checkpoint should have all that was published.
pub fn may_be_enough(worker: &SourceWorker) -> bool {
    worker.refresh.as_ref().is_some_and(|refresh| !candidates(worker, refresh).is_empty())
}

/// Takes the tables out of the refresh for which reading a part is enough. Were there any?
pub async fn take_parts(worker: &mut SourceWorker, refresh: &mut Refresh) -> Result<bool, WorkError> {
    let (parts, tables) = (worker.parts.clone(), candidates(worker, refresh));
    refresh.tables.iter().for_each(|name| parts.known.change(name, |table| table.wants_part = None));
    let Some(mut checkpoint) = worker.checkpoint.clone().filter(|_| !tables.is_empty()) else { return Ok(false) };
    worker.await_turn_to_refresh().await;
    worker.readings.stop(&tables).await;
    let mut session = worker.source.connect().await?;
    if !has_same_log(&parts, &mut *session, &checkpoint).await? {
        return Ok(false);
    }
    let published = furthest_published(&parts, &checkpoint).await;
    let Stage::Log(log) = &mut checkpoint.stage else { return Ok(false) };
    let may_be_ahead = !published.is_certain || without_time(published.position) > without_time(log.position);
    let all = refresh.tables.len();
    // A reading may have ended or given up before it was stopped.
    for captured in tables.iter().filter(|captured| can_have_part(&parts, captured)) {
        let name = &captured.table.name;
        let known = parts.known.get(name);
        let parked = known.part().map(|part| part.parked.clone()).unwrap_or_default();
        let relations = refresh.changed_relations.as_deref().unwrap_or_default();
        let mut resume = log.resume.clone();
        let cause = PartCause { relations, parked: &parked, may_be_ahead };
        let changed = session.changed_part(captured, cause, &mut resume).await?;
        let changed = changed.filter(|it| it.rows.count() > 0 || it.parked != parked);
        let Some(reading) = changed.and_then(|changed| with_part(known, changed, parts.clock.now_ms())) else {
            continue;
        };
        warn!(source = parts.source.name, table = &**name, reason = refresh.reason, "reads a part of a table again");
        parts.known.change(name, |table| (table.reading, table.tenant_trouble) = (Some(reading), None));
        log.resume = resume;
        refresh.tables.retain(|table| table != name);
    }
    if refresh.tables.len() == all {
        return Ok(false);
    }
    log.readings = parts.known.readings();
    save_checkpoint(worker, checkpoint).await?;
    (worker.refreshed_at, worker.made_progress) = (Some(timer_instant()), true);
    Ok(true)
}

/// `None`: the part is too large.
fn with_part(known: KnownTable, changed: ChangedPart, now_ms: i64) -> Option<TableReading> {
    let reading = known.reading?;
    let pending = match reading.pending.clone() {
        Some(pending) => pending,
        None => PendingReading::new(reading.rules?, reading.agreed_ms?, PendingStage::Closed),
    };
    let number = unused_number(reading.last_part.unwrap_or(0), now_ms);
    let part = Some(PartReading::new(number, changed, pending.part.as_ref()));
    let part = Some(part.filter(|part| part.doubted().count() <= MOST_PIECES)?);
    Some(TableReading {
        rules: None,
        pending: Some(PendingReading { part, ..pending }),
        last_part: Some(number),
        ..reading
    })
}
