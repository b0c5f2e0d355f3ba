//! Finds the `[[table]]`s that cannot be captured as the database has them, so that the source goes on with the others.
//!
//! Invariant: a table that is left out is *parked*: its answers state a gap until it fits and was read again. If no table fits, the source stops.

use super::known_tables::KnownTable;
use super::parts_service::CaptureParts;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::TableReading;
use crate::interface::{ChangeSource, FitFor, SourceSession};
use crate::rows::captured_table::CapturedTable;

/// Why the table cannot be captured, if so. Notes what a reading would put in force.
pub async fn misfit(
    parts: &CaptureParts,
    session: &mut dyn SourceSession,
    captured: &CapturedTable,
    purpose: FitFor,
) -> Result<Option<BlockingError>, WorkError> {
    let actions = match session.inspect(captured, purpose).await {
        Err(WorkError::Blocked(error)) => return Ok(Some(error)),
        actions => actions?,
    };
    let cascade = actions.cascade.map(|_| "its rows are deleted with those of");
    let dependence = captured.table.inherits().then_some("it inherits from").or(cascade);
    parts.known.change(&captured.table.name, |table| table.found_actions = actions);
    if let Some((how, parent)) = dependence.zip(captured.parent.as_ref().filter(|parent| parts.is_parked(parent))) {
        let reason = format!("{how} '{}', which cannot be captured", parent.table.present_name);
        return Ok(Some(BlockingError::new(BlockingErrorKind::Server, reason, "repair that table")));
    }
    match session.key_match(captured).await {
        Ok(found) => parts.known.change(&captured.table.name, |table| table.found_key_match = found),
        Err(WorkError::Blocked(error)) => return Ok(Some(error)),
        Err(error) => return Err(error),
    }
    // A table that is followed keeps its rows as it did when it was read.
    if purpose != FitFor::Following {
        let found = session.kept_key(captured, purpose).await?;
        parts.known.change(&captured.table.name, |table| table.found_kept_key = found);
    }
    Ok(None)
}

/// Names a table that the log knows and the user cannot see. A comparison would remove its rows.
pub async fn hidden_table(
    parts: &CaptureParts,
    session: &mut dyn SourceSession,
    captured: &CapturedTable,
) -> Result<Option<BlockingError>, WorkError> {
    let mut logged = parts.known.get(&captured.table.name).logged();
    logged.retain(|name| captured.has(name, session.name_case()));
    match session.check_readable(&logged).await {
        Err(WorkError::Blocked(error)) => Ok(Some(error)),
        checked => checked.map(|()| None),
    }
}

/// Fails unless the tables can be followed as they were read.
pub async fn check_followed(parts: &CaptureParts, session: &mut dyn SourceSession) -> Result<(), WorkError> {
    for captured in parts.tables.iter().filter(|captured| !parts.is_parked(captured)) {
        let name = &captured.table.name;
        let has_others = parts.tables.len() > 1 || captured.table.schema_column().is_some();
        match misfit(parts, session, &parts.followed(captured), FitFor::Following).await? {
            // The reading parks it, or some of its tenants.
            Some(error) if parts.source.snapshot && has_others => {
                return Err(BlockingError::read_parts_again(vec![name.clone()], &error.reason, Vec::new()).into());
            }
            Some(error) => return Err(error.into()),
            None => {}
        }
        let KnownTable { found_actions: found, reading, .. } = parts.known.get(name);
        let reading = reading.unwrap_or_default();
        if !parts.source.snapshot {
            parts.known.change(name, |table| table.reading = Some(TableReading { watched: found.watched, ..reading }));
        } else if found.cascade != reading.cascade || !found.watched.iter().all(|it| reading.watched.contains(it)) {
            let reason = "its foreign keys have changed, or whether the server logs their cascades";
            return Err(BlockingError::read_again(vec![name.clone()], reason).into());
        }
    }
    Ok(())
}

/// Parks those of these tables that do not fit, and no others.
pub async fn park_misfits(
    parts: &CaptureParts,
    session: &mut dyn SourceSession,
    tables: &[CapturedTable],
) -> Result<(), WorkError> {
    let (mut first, mut parents_first) = (None, tables.iter().collect::<Vec<_>>());
    parents_first.sort_by_key(|captured| captured.ancestors().count());
    for captured in parents_first {
        let error = misfit(parts, session, captured, purpose(parts, captured)).await?;
        // That stops no source: its answers may have lacked rows all along, and the log may still drop the table.
        let hidden = hidden_table(parts, session, captured).await?;
        parts.known.change(&captured.table.name, |table| {
            table.trouble = error.as_ref().or(hidden.as_ref()).map(ToString::to_string)
        });
        first = first.or(error);
    }
    let has_others = parts.tables.iter().any(|captured| !parts.is_parked(captured));
    match first.filter(|_| !has_others || !parts.source.snapshot) {
        Some(error) => {
            tables.iter().for_each(|captured| parts.known.change(&captured.table.name, |table| table.trouble = None));
            Err(error.into())
        }
        None => Ok(()),
    }
}

/// A table that was never there is more likely a mistake in its name, or a missing right, than empty.
fn purpose(parts: &CaptureParts, captured: &CapturedTable) -> FitFor {
    let reading = parts.known.get(&captured.table.name).reading;
    if reading.is_some_and(|reading| reading.was_read || reading.pending.is_some()) {
        FitFor::ReadingAgain
    } else {
        FitFor::FirstReading
    }
}

async fn look_at(
    parts: &CaptureParts,
    source: &dyn ChangeSource,
    captured: &CapturedTable,
) -> Result<Option<BlockingError>, WorkError> {
    let mut session = source.connect().await?;
    let error = misfit(parts, &mut *session, captured, purpose(parts, captured)).await?;
    hidden_table(parts, &mut *session, captured).await.map(|hidden| error.or(hidden))
}

/// Would a new reading park it?
pub async fn cannot_be_read(parts: &CaptureParts, source: &dyn ChangeSource, captured: &CapturedTable) -> bool {
    look_at(parts, source, captured).await.is_ok_and(|error| error.is_some())
}

/// Has parked tables read that fit by now.
pub async fn look_at_parked(parts: &CaptureParts, source: &dyn ChangeSource) {
    for captured in parts.tables.iter().filter(|captured| parts.is_parked(captured)) {
        // The follower reports a server that does not answer.
        let Ok(error) = look_at(parts, source, captured).await else { continue };
        parts.known.change(&captured.table.name, |table| match error {
            Some(error) => table.trouble = Some(error.to_string()),
            None => table.wants_reading = Some("it can be captured now".into()),
        });
    }
}
