//! Counts the serving database's replicas: those that read its binlog, and the other members of a Galera cluster.
//!
//! Invariant: holdfast's own captures are no replicas. A missing grant hides the count, and fails nothing.

use std::sync::Arc;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use tokio::time::timeout;

use super::mysql::{MysqlHot, task_result};
use crate::mysql_pool::MysqlError;
use crate::replicas::Replicas;

const SYNTAX_ERROR: u16 = 1064;
const ACCESS_DENIED: u16 = 1227;
const NEEDS_GRANT: &str =
    "its user needs the grant REPLICATION SLAVE; on MariaDB from 10.5 on, REPLICATION MASTER ADMIN";

/// The server ids of those that read its binlog. Newer servers know only the second statement.
async fn binlog_readers(conn: &mut Conn) -> Result<Vec<u32>, MysqlError> {
    let rows = match conn.query::<Row, _>("show slave hosts").await.map_err(MysqlError::from) {
        Err(error) if error.code() == Some(SYNTAX_ERROR) => conn.query::<Row, _>("show replicas").await?,
        rows => rows?,
    };
    Ok(rows.iter().filter_map(|row| row.get_opt::<u32, _>(0)?.ok()).collect())
}

async fn count(conn: &mut Conn, captures: &[u32]) -> Result<Replicas, MysqlError> {
    let galera: Option<(String, String)> = conn.query_first("show global status like 'wsrep_cluster_size'").await?;
    let members = galera.and_then(|(_, size)| size.parse::<u32>().ok()).unwrap_or(0);
    if members > 1 {
        // The others go on only as a majority.
        return Ok(Replicas::Spare((members - 1) / 2));
    }
    match binlog_readers(conn).await {
        Ok(readers) => Ok(Replicas::Spare(readers.iter().filter(|id| !captures.contains(id)).count() as u32)),
        Err(error) if error.code() == Some(ACCESS_DENIED) => Ok(Replicas::Hidden(NEEDS_GRANT)),
        Err(error) => Err(error),
    }
}

impl MysqlHot {
    /// `captures`: the server ids of this cluster's sources, which may be on the same server.
    pub async fn replicas(&self, captures: Vec<u32>) -> Replicas {
        let database = Arc::clone(&self.database);
        let limit = database.settings.deadline.duration();
        let ask = async move {
            let mut lease = database.readers.lease().await.ok()?;
            let replicas = count(lease.conn(), &captures).await.ok()?;
            lease.give_back();
            Some(replicas)
        };
        let asked = self.runtime.spawn(async move { timeout(limit, ask).await.ok()? });
        task_result(asked.await).flatten().unwrap_or(Replicas::Unknown)
    }
}
