//! The serving database's stamp: the row `cluster` of `holdfast_meta`.
//!
//! Invariant: a stamp is never replaced. No table is made or changed in a database that may be another cluster's (design I14).

use std::sync::Arc;

use holdfast_model::cluster_id::ClusterId;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tokio::time::timeout;

use super::mysql::{MysqlHot, NO_DATABASE, ServingDatabase, shutting_down, task_result};
use super::mysql_error::TIER;
use crate::mysql_pool::MysqlError;
use crate::ownership::Ownership;

const NO_TABLE: u16 = 1146;
const WAY_OUT: &str =
    "give each cluster its own database; if the other cluster is gone, drop this one and create it again";

pub fn ownership(url: &str) -> Arc<Ownership> {
    Ownership::new(TIER, format!("the database {url}"), WAY_OUT)
}

/// Fails if the stamp that was last read is another cluster's.
pub fn refuse_foreign(ownership: &Ownership) -> Result<(), MysqlError> {
    match ownership.is_foreign() {
        true => Err(MysqlError::unsuitable(ownership.complaint(), ownership.way_out())),
        false => Ok(()),
    }
}

pub async fn read_stamp(conn: &mut Conn, ownership: &Ownership) -> Result<(), MysqlError> {
    let found = conn.query_first::<Vec<u8>, _>("select value from holdfast_meta where name = 'cluster'").await;
    let found = match found.map_err(MysqlError::from) {
        Err(error) if matches!(error.code(), Some(NO_TABLE | NO_DATABASE)) => None,
        found => found?,
    };
    ownership.note_stamp(found.and_then(|bytes| ClusterId::parse(&String::from_utf8_lossy(&bytes))));
    Ok(())
}

async fn stamp(database: &ServingDatabase) -> Result<(), MysqlError> {
    let ownership = &database.ownership;
    let mut lease = match database.readers.lease().await {
        Err(error) if error.code() == Some(NO_DATABASE) => {
            ownership.note_stamp(None);
            return Ok(());
        }
        leased => leased?,
    };
    read_stamp(lease.conn(), ownership).await?;
    if let Some(cluster) = ownership.cluster().filter(|_| ownership.stamp().is_none()) {
        lease.conn().query_drop(format!("insert ignore into holdfast_meta values ('cluster', '{cluster}')")).await?;
        read_stamp(lease.conn(), ownership).await?;
    }
    lease.give_back();
    Ok(())
}

impl MysqlHot {
    pub fn ownership(&self) -> &Arc<Ownership> {
        &self.database.ownership
    }

    /// Reads the stamp. If there is none, and the cluster is known, it is made.
    pub async fn stamp(&self) -> Result<(), MysqlError> {
        let database = Arc::clone(&self.database);
        let limit = database.settings.deadline.duration();
        let stamped = self
            .runtime
            .spawn(async move { timeout(limit, stamp(&database)).await.unwrap_or(Err(MysqlError::Deadline(limit))) });
        task_result(stamped.await).unwrap_or_else(shutting_down)
    }
}
