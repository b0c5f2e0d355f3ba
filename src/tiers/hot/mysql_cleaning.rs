//! Deletes rows that are not read any more: those older than the current owner's first emission, and those of days
//! beyond the retention.
//!
//! Invariant: before the first row of a day is deleted, `holdfast_place` marks the day as incomplete. Transactions are
//! short, so that no emission waits for a deletion.

use std::sync::Arc;

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::id::{Epoch, PartitionId, Tip};
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::mysql::{SWEEP_BACKOFF, ServingDatabase};
use super::mysql_digests;
use super::mysql_error::MysqlFailure;
use super::mysql_table::{SqlTable, quoted};
use crate::mysql_pool::MysqlError;

/// Rows deleted by one statement.
const ROWS_AT_ONCE: u64 = 5_000;
const ATTEMPTS: u32 = 10;

/// Runs a statement within the deadline of a call; returns the number of changed rows.
async fn change(shared: &ServingDatabase, conn: &mut Conn, statement: String) -> Result<u64, MysqlFailure> {
    let limit = shared.settings.deadline.duration();
    match timeout(limit, conn.query_drop(statement)).await {
        Ok(done) => done?,
        Err(_) => return Err(MysqlError::Deadline(limit).into()),
    }
    Ok(conn.affected_rows())
}

/// Digests go first: without their rows they would look like damage. Returns the number of rows.
async fn delete(
    shared: &ServingDatabase,
    conn: &mut Conn,
    table: &SqlTable,
    condition: &str,
) -> Result<u64, MysqlFailure> {
    delete_in_steps(shared, conn, &(mysql_digests::delete_head(table) + condition)).await?;
    delete_in_steps(shared, conn, &(table.delete_head() + condition)).await
}

async fn delete_in_steps(shared: &ServingDatabase, conn: &mut Conn, statement: &str) -> Result<u64, MysqlFailure> {
    let mut deleted = 0;
    loop {
        let now = change(shared, conn, format!("{statement} limit {ROWS_AT_ONCE}")).await?;
        deleted += now;
        if now < ROWS_AT_ONCE {
            return Ok(deleted);
        }
    }
}

/// Deletes rows that the record's owner has not written again since it took over. Readers of holdfast ignore them
/// already (`SinkRead::drop_superseded`); this hides them from other programs, too.
pub async fn sweep(
    shared: &Arc<ServingDatabase>,
    partition: PartitionId,
    base: Tip,
    is_meant: impl Fn(MetricTableId) -> bool,
) -> Result<u64, MysqlFailure> {
    let mut lease = shared.writer().await?;
    let Tip { epoch, number } = base;
    let mut deleted = 0;
    let tables: Vec<_> = shared.tables.all().values().filter(|table| is_meant(table.id)).cloned().collect();
    for table in &tables {
        let days: Vec<Day> = lease
            .conn()
            .query(format!(
                "select distinct holdfast_day from {} where holdfast_partition = {partition}",
                quoted(&table.name)
            ))
            .await?;
        for day in days {
            let condition = format!(
                "holdfast_partition = {partition} and holdfast_day = {day} and (holdfast_epoch < {epoch} or \
                 (holdfast_epoch = {epoch} and holdfast_number < {number}))"
            );
            deleted += delete(shared, lease.conn(), table, &condition).await?;
        }
    }
    lease.give_back();
    Ok(deleted)
}

/// Deletes what earlier owners wrote of metrics that have changed or gone. Other programs would take it for results.
pub async fn sweep_anew(shared: Arc<ServingDatabase>, partition: PartitionId, owner: Epoch, anew: Vec<MetricTableId>) {
    for failures in 1..=ATTEMPTS {
        let swept = sweep(&shared, partition, Tip::new(owner, 0), |table| anew.contains(&table)).await;
        let Err(error) = swept.map_err(MysqlFailure::into_tier) else { return };
        warn!(%partition, %error, "cannot delete rows of an earlier definition in the serving database");
        sleep(SWEEP_BACKOFF.delay(failures).duration()).await;
    }
}

/// Deletes the days beyond the retention; returns the number of rows.
pub async fn clean(shared: &Arc<ServingDatabase>) -> Result<u64, MysqlFailure> {
    if shared.settings.keep_days == 0 || !shared.clock.standing(shared.clock.now_ms()).is_confirmed() {
        return Ok(0);
    }
    let first = shared.kept_from();
    let mut lease = shared.writer().await?;
    let mut deleted = 0;
    for partition in 0..shared.partitions {
        let old = format!("holdfast_partition = {partition} and holdfast_day < {first}");
        for table in shared.tables.all().values() {
            let found: Option<u8> =
                lease.conn().query_first(format!("select 1 from {} where {old} limit 1", quoted(&table.name))).await?;
            if found.is_some() {
                let say = format!(
                    "update holdfast_place set kept_from = greatest(coalesce(kept_from, {first}), {first}) \
                     where holdfast_partition = {partition}"
                );
                change(shared, lease.conn(), say).await?;
                deleted += delete(shared, lease.conn(), table, &old).await?;
            }
        }
    }
    shared.written.forget_before(first);
    lease.give_back();
    Ok(deleted)
}
