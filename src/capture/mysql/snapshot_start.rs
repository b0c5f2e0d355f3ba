//! Begins a transaction that sees all tables as of one place in the log, while other clients go on writing.
//!
//! MariaDB returns the place with the snapshot itself (`binlog_snapshot_file`, `binlog_snapshot_position`), and no
//! client waits. MySQL does not: there, the writers of these tables wait from the start of the snapshot until the query
//! for the place is answered (`write_pause`).
//!
//! Invariant: the rows include every change before the place, and none after it.

use std::collections::HashMap;
use std::time::Duration;

use holdfast_runtime::clock::instant;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::server::Facts;
use super::write_pause::WritePause;
use super::{LogEnd, SourceClient};
use crate::blocking_error::WorkError;
use crate::mysql;
use crate::rows::table_names::TableName;
use crate::settings::Settings;

/// Where a snapshot stands in the log.
pub struct SnapshotStart {
    /// The place that the rows correspond to.
    pub end: LogEnd,
    /// Read the log from here on: an XA transaction that is committed after the snapshot may have its rows before it.
    pub resume: LogEnd,
}

/// After this time, an XA transaction that was prepared before the snapshot was left behind by its client.
const MOST_XA_WAIT: Duration = Duration::from_secs(10);
const XA_PAUSE: Duration = Duration::from_millis(20);

/// Starts the transaction that sees the rows.
pub async fn begin(
    client: &SourceClient,
    conn: &mut Conn,
    facts: &Facts,
    tables: &[TableName],
    settings: &Settings,
) -> Result<SnapshotStart, WorkError> {
    if mysql::is_maria(facts) {
        let resume = mysql::log_end(client, conn, facts.log_end_query()).await?;
        wait_for_prepared(client, conn).await?;
        client.ask(conn.query_drop("start transaction with consistent snapshot")).await?;
        let status: Vec<(String, String)> = client.ask(conn.query("show status like 'binlog_snapshot_%'")).await?;
        let status: HashMap<String, String> =
            status.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
        let offset = status.get("binlog_snapshot_position").and_then(|offset| offset.parse().ok());
        let file = status.get("binlog_snapshot_file").filter(|file| !file.is_empty());
        let (file, offset) = file.zip(offset).ok_or_else(mysql::no_log)?;
        let (log, place) = mysql::parse_position(file, offset)?;
        return Ok(SnapshotStart { end: LogEnd { log, place, executed: String::new() }, resume });
    }
    // Before 8.0, a prepared transaction loses its locks with its client, so the pause would not wait for it.
    let mut resume = None;
    if facts.version() < (8, 0) {
        resume = Some(mysql::log_end(client, conn, facts.log_end_query()).await?);
        wait_for_prepared(client, conn).await?;
    }
    let pause = if tables.is_empty() { None } else { Some(WritePause::begin(client, tables, settings).await?) };
    // If anything fails from here on, the connection is dropped, which releases the lock.
    client.ask(conn.query_drop("start transaction with consistent snapshot")).await?;
    let end = mysql::log_end(client, conn, facts.log_end_query()).await?;
    if let Some(pause) = pause {
        pause.end(client).await?;
    }
    Ok(SnapshotStart { resume: resume.unwrap_or_else(|| end.clone()), end })
}

/// Waits until the XA transactions have ended that are prepared now: the log has their rows further back.
async fn wait_for_prepared(client: &SourceClient, conn: &mut Conn) -> Result<(), WorkError> {
    let begun = instant();
    let mut before: Option<Vec<XaRow>> = None;
    loop {
        let mut prepared: Vec<XaRow> = client.ask(conn.query("xa recover")).await?;
        if let Some(before) = before {
            prepared.retain(|name| before.contains(name));
        }
        let Some((format, _, _, name)) = prepared.first() else { return Ok(()) };
        if begun.elapsed() > MOST_XA_WAIT {
            return Err(WorkError::Failed(format!(
                "the XA transaction '{}' (format {format}) is prepared and does not end, so no snapshot can begin: commit it or \
                    roll it back; `xa recover` lists all",
                String::from_utf8_lossy(name)
            )));
        }
        before = Some(prepared);
        tokio::time::sleep(XA_PAUSE).await;
    }
}

/// Format, lengths of the global and the branch part, and both.
type XaRow = (i64, i64, i64, Vec<u8>);
