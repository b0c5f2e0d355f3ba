//! Holds the writers of captured tables for a moment, so that a snapshot of MySQL and a place in its log belong together.
//!
//! Invariant: no writer waits for longer than `[capture] lock_wait` at a time, whatever else runs on the server. Without the
//! lock by then, the request is taken back, and repeated later.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error};

use super::SourceClient;
use super::tables::quoted;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::mysql::classify_error;
use crate::rows::table_names::TableName;
use crate::settings::Settings;

/// After a request that was taken back, writers have this many times `lock_wait` for themselves.
const PAUSES: u32 = 10;
const TRIES: u32 = 60;
/// No right to lock these tables.
const DENIED: [u16; 4] = [1044, 1045, 1142, 1227];

/// Writers wait until this is dropped or ended.
pub struct WritePause(Conn);

impl WritePause {
    /// Waits until no transaction is under way that has written to these tables. Reads go on, however long they take.
    pub async fn begin(client: &SourceClient, tables: &[TableName], settings: &Settings) -> Result<Self, WorkError> {
        let locked = |name: &TableName| format!("{}.{} read", quoted(&name.database), quoted(&name.table));
        let lock = format!("lock tables {}", tables.iter().map(locked).collect::<Vec<_>>().join(", "));
        let wait = settings.lock_wait.duration();
        // If this process hangs or is cut off, the server ends the pause by itself. `end` then fails.
        let idle_limit = format!("set session wait_timeout = {}", (settings.answer.duration() / 2).as_secs().max(1));
        let mut statement = lock.as_str();
        for _ in 0..TRIES {
            let mut conn = client.connect().await?;
            client.ask(conn.query_drop(&idle_limit)).await?;
            let answer = tokio::time::timeout(wait, conn.query_drop(statement)).await;
            match answer {
                Ok(Ok(())) => return Ok(Self(conn)),
                // Earlier versions asked for this right instead. It also waits for every running query.
                Ok(Err(Error::Server(error))) if DENIED.contains(&error.code) && statement == lock => {
                    statement = "flush tables with read lock";
                }
                Ok(Err(Error::Server(error))) if DENIED.contains(&error.code) => {
                    let reason = format!("the server says: {} ({})", error.message, error.code);
                    let remedy = "grant the user lock tables on the databases of the captured tables: writers wait for a \
                        moment when a snapshot begins";
                    return Err(BlockingError::new(BlockingErrorKind::Server, reason, remedy).into());
                }
                Ok(Err(error)) => return Err(classify_error(error)),
                Err(_) => {
                    take_back(client, conn.id()).await?;
                    drop(conn);
                    tokio::time::sleep(wait.max(Duration::from_millis(1)) * PAUSES).await;
                }
            }
        }
        let names: Vec<String> = tables.iter().take(3).map(TableName::to_string).collect();
        Err(WorkError::Failed(format!(
            "a transaction that has changed {} has been open too long, so no snapshot can begin",
            names.join(", ")
        )))
    }

    pub async fn end(mut self, client: &SourceClient) -> Result<(), WorkError> {
        client.ask(self.0.query_drop("unlock tables")).await
    }
}

/// Ends a connection that waits for a lock: the server does not notice that its client is gone.
async fn take_back(client: &SourceClient, id: u32) -> Result<(), WorkError> {
    let mut conn = client.connect().await?;
    match client.ask(conn.query_drop(format!("kill {id}"))).await {
        // It has ended by itself.
        Err(WorkError::Failed(_)) | Ok(()) => Ok(()),
        Err(error) => Err(error),
    }
}
