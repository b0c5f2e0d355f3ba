//! Finds the `[[table]]`s that cannot be captured as the database has them, so that the source goes on with the others.
//!
//! Invariant: a table that is left out is *parked*: its answers state a gap until it fits and was read again. If no table fits, the source stops.

use mysql_async::Conn;

use super::parts_service::CaptureParts;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::mysql::server::{self, Facts};
use crate::mysql::tables::{self, FoundTable};
use crate::mysql::{self, SourceClient};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_mapping::ColumnMapping;

/// How closely a table is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FitFor {
    /// The log has the columns as they were then, so today's do not matter.
    Following,
    /// It may have been dropped.
    ReadingAgain,
    FirstReading,
}

/// Why the table cannot be captured, if so. Notes its `found_cascade`. `facts` are of a server that is set up for capture.
pub async fn misfit(
    (parts, client): (&CaptureParts, &SourceClient),
    (conn, facts): (&mut Conn, &Facts),
    captured: &CapturedTable,
    purpose: FitFor,
) -> Result<Option<BlockingError>, WorkError> {
    let found = match tables::find(client, conn, captured, facts.name_case(), purpose == FitFor::FirstReading).await {
        Err(WorkError::Blocked(error)) => return Ok(Some(error)),
        found => found?,
    };
    let cascade = match tables::cascade_rule(client, (conn, facts), (captured, &found), parts.source.snapshot).await {
        Err(WorkError::Blocked(error)) => return Ok(Some(error)),
        cascade => cascade?,
    };
    parts.known.change(&captured.table.name, |table| table.found_cascade = cascade);
    if let Some(parent) = captured.parent.as_ref().filter(|parent| cascade.is_some() && parts.is_parked(parent)) {
        let reason =
            format!("its rows are deleted with those of '{}', which cannot be captured", parent.table.present_name);
        return Ok(Some(BlockingError::new(BlockingErrorKind::Server, reason, "repair that table")));
    }
    let facts = Facts { tables: found.iter().map(|table| table.facts(captured)).collect(), ..facts.clone() };
    let unmapped = |table: FoundTable| ColumnMapping::new(&captured.table, &table.name, table.created.definition).err();
    let error = server::check(&facts, parts.source.server_id(), parts.settings.log_kept).err();
    Ok(error.or_else(|| found.into_iter().filter(|_| purpose != FitFor::Following).find_map(unmapped)))
}

/// Parks those of these tables that do not fit, and no others.
pub async fn park_misfits(
    (parts, client): (&CaptureParts, &SourceClient),
    (conn, facts): (&mut Conn, &Facts),
    tables: &[CapturedTable],
) -> Result<(), WorkError> {
    let (mut first, mut parents_first) = (None, tables.iter().collect::<Vec<_>>());
    parents_first.sort_by_key(|captured| captured.ancestors().count());
    for captured in parents_first {
        let error = misfit((parts, client), (&mut *conn, facts), captured, purpose(parts, captured)).await?;
        parts.known.change(&captured.table.name, |table| table.trouble = error.as_ref().map(ToString::to_string));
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
    if reading.is_some_and(|reading| reading.was_read) { FitFor::ReadingAgain } else { FitFor::FirstReading }
}

/// Has parked tables read that fit by now.
pub async fn look_at_parked(parts: &CaptureParts, client: &SourceClient) {
    for captured in parts.tables.iter().filter(|captured| parts.is_parked(captured)) {
        let look = async {
            let mut conn = client.connect().await?;
            let facts = mysql::facts(client, &mut conn).await?;
            misfit((parts, client), (&mut conn, &facts), captured, purpose(parts, captured)).await
        };
        // The follower reports a server that does not answer.
        let Ok(error) = look.await else { continue };
        parts.known.change(&captured.table.name, |table| match error {
            Some(error) => table.trouble = Some(error.to_string()),
            None => table.wants_reading = Some("it can be captured now".into()),
        });
    }
}
