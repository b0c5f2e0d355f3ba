//! A long read that gives way to migrations.
//!
//! An open transaction holds a metadata lock on its tables. An `alter table` waits for that lock, and every other query of the table waits behind the
//! `alter table`.
//!
//! Invariant: the read ends about a second after a statement has begun to wait for one of its tables, and at once when it is dropped.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error};

use super::tables::quoted;
use super::{SourceClient, classify_error};
use crate::blocking_error::WorkError;
use crate::rows::table_names::TableName;

const PROBE_EVERY: Duration = Duration::from_millis(200);
/// A chunk has ended by then, and has needed no second connection.
const FIRST_PROBE: Duration = Duration::from_millis(600);
const LOCK_WAIT_TIMEOUT: u16 = 1205;

pub struct PoliteReader {
    client: SourceClient,
    /// `None`: it has ended in order.
    conn: Option<Conn>,
    tables: Vec<TableName>,
}

impl PoliteReader {
    /// `conn` has begun its transaction.
    pub fn new(client: &SourceClient, conn: Conn, tables: &[TableName]) -> Self {
        Self { client: client.clone(), conn: Some(conn), tables: tables.to_vec() }
    }

    /// Fails if another session waits for one of the tables meanwhile.
    pub async fn read<T>(&mut self, work: impl AsyncFnOnce(&mut Conn) -> Result<T, WorkError>) -> Result<T, WorkError> {
        let conn = self.conn.as_mut().expect("only `end` takes it");
        tokio::select! {
            result = work(conn) => result,
            Err(error) = probe(&self.client, &self.tables), if !self.tables.is_empty() => Err(error),
        }
    }

    /// Ends the transaction.
    pub async fn end(mut self) -> Result<Conn, WorkError> {
        let mut conn = self.conn.take().expect("only this takes it");
        self.client.ask(conn.query_drop("rollback")).await.map(|()| conn)
    }
}

/// Without a further right, the only way to see a waiting statement is to queue up behind it.
async fn probe(client: &SourceClient, tables: &[TableName]) -> Result<(), WorkError> {
    tokio::time::sleep(FIRST_PROBE).await;
    let mut conn = client.connect().await?;
    client.ask(conn.query_drop("set session lock_wait_timeout = 1")).await?;
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        for name in tables {
            let query = format!("select 1 from {}.{} limit 0", quoted(&name.database), quoted(&name.table));
            match client.ask(async { Ok(conn.query_drop(query).await) }).await? {
                Ok(()) => {}
                Err(Error::Server(error)) if error.code == LOCK_WAIT_TIMEOUT => {
                    return Err(WorkError::Failed(format!("it gave way to a statement that waits for {name}")));
                }
                Err(error) => return Err(classify_error(error)),
            }
        }
    }
}

impl Drop for PoliteReader {
    /// The driver would read the rest of a result before it closes the connection.
    fn drop(&mut self) {
        let Some((conn, runtime)) = self.conn.take().zip(tokio::runtime::Handle::try_current().ok()) else { return };
        let (client, id) = (self.client.clone(), conn.id());
        runtime.spawn(async move {
            // Only on the same server does the number mean this connection: one that was restarted gives it out again.
            let mut other = client.connect().await?;
            let query =
                "select count(*) from information_schema.processlist where id = ? and info like 'select % from `%'";
            if client.ask(other.exec_first::<u64, _, _>(query, (id,))).await? == Some(1) {
                client.ask(other.query_drop(format!("kill query {id}"))).await?;
            }
            drop(conn);
            Ok::<(), WorkError>(())
        });
    }
}
