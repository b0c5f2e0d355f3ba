//! The replication stream of a server's binary log.
//!
//! Invariant: each event arrives once, in order, as raw bytes.

use futures::{FutureExt, StreamExt};
use mysql_async::prelude::Queryable;
use mysql_async::{BinlogStream, BinlogStreamRequest, Conn};

use super::SourceClient;
use crate::binlog::event::BinlogEvent;
use crate::blocking_error::{BlockingError, WorkError};
use crate::mysql;
use crate::position::{LogName, LogPlace};
use crate::settings::Settings;

/// A raw event.
pub struct LogEvent(pub mysql_async::binlog::events::Event);

impl LogEvent {
    pub fn event(&self) -> BinlogEvent<'_> {
        let header = self.0.header();
        BinlogEvent {
            kind: header.event_type_raw(),
            timestamp: header.timestamp(),
            server: header.server_id(),
            size: header.event_size(),
            end: header.log_pos(),
            flags: header.flags_raw(),
            body: self.0.data(),
        }
    }
}

/// The events of one connection.
pub struct LogStream {
    stream: BinlogStream,
}

/// Opens the log at a place.
pub async fn open(
    client: &SourceClient,
    mut conn: Conn,
    server_id: u32,
    (log, place): (&LogName, LogPlace),
    settings: &Settings,
) -> Result<LogStream, WorkError> {
    if place.offset > u64::from(u32::MAX) {
        return Err(BlockingError::unreadable(
            "a transaction starts after the first 4 GiB of its log file",
            "the server cannot send its log from there",
        )
        .at(place)
        .into());
    }
    let nanoseconds = settings.server_heartbeat.0.saturating_mul(1_000_000);
    // With this capability MariaDB sends its own event types unchanged.
    let session = format!("set @master_heartbeat_period = {nanoseconds}, @mariadb_slave_capability = 4");
    client.ask(conn.query_drop(session)).await?;
    let file = log.file(place.file);
    let request = BinlogStreamRequest::new(server_id).with_filename(file.as_bytes()).with_pos(place.offset);
    let stream = client.ask(conn.get_binlog_stream(request)).await?;
    Ok(LogStream { stream })
}

impl LogStream {
    /// The next event. Cancel-safe.
    pub async fn next(&mut self) -> Result<LogEvent, WorkError> {
        event_or_error(self.stream.next().await)
    }

    /// For searches: the log's follower has its own timeout.
    pub async fn next_in_time(&mut self, settings: &Settings) -> Result<LogEvent, WorkError> {
        tokio::time::timeout(settings.silence.duration(), self.next()).await.map_err(|_| WorkError::silence())?
    }

    /// The next event if it is buffered already.
    pub fn next_buffered(&mut self) -> Option<Result<LogEvent, WorkError>> {
        self.stream.next().now_or_never().map(event_or_error)
    }

    pub async fn close(self, client: &SourceClient) {
        // The server may be gone: ignore the error.
        let _ = client.ask(self.stream.close()).await;
    }
}

fn event_or_error(
    event: Option<mysql_async::Result<mysql_async::binlog::events::Event>>,
) -> Result<LogEvent, WorkError> {
    match event {
        Some(Ok(event)) => Ok(LogEvent(event)),
        Some(Err(error)) => Err(mysql::classify_error(error)),
        None => Err(WorkError::Failed("the server closed the stream of its log".into())),
    }
}
