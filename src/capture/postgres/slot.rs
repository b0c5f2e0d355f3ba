//! Creates, takes over and drops a source's replication slots.
//!
//! Invariant: the server itself ends a creation that waits too long, since it would outlive our connection.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::client::APPLICATION;
use super::connection::{PostgresConnection, unexpected};
use super::server::{PostgresFacts, SYNCS_SLOTS, SlotFacts};
use crate::blocking_error::WorkError;
use crate::log_owner::LogOwner;
use crate::pgoutput::lsn::Lsn;

const LOCK_TIMEOUT: &str = "55P03";
/// A shop may always have some long transaction, so each attempt waits twice as long as the one before.
const MOST_DOUBLINGS: u32 = 6;

const OLDEST_WRITER: &str = "\
    select what from (select concat('the transaction of process ', pid, ' in database ', datname), backend_xid from pg_stat_activity \
                      union all \
                      select format('the prepared transaction %L in database %s', gid, database), transaction from pg_prepared_xacts \
    ) writers (what, id) where id is not null order by age(id) desc limit 1";

pub struct SourceSlot {
    pub name: String,
    first_wait: Duration,
    timeouts: AtomicU32,
}

impl SourceSlot {
    pub fn new(name: String, first_wait: Duration) -> Self {
        Self { name, first_wait, timeouts: AtomicU32::new(0) }
    }

    /// Creates it, unless a valid one is there.
    pub async fn ensure(&self, replication: &mut PostgresConnection, facts: &PostgresFacts) -> Result<(), WorkError> {
        if facts.slot.as_ref().is_some_and(|slot| slot.confirmed.is_some()) {
            return Ok(());
        }
        facts.check_log_limit()?;
        self.remove(replication, facts).await?;
        let failover = if facts.major_version >= SYNCS_SLOTS { ", FAILOVER true" } else { "" };
        let slot = format!("\"{}\" LOGICAL pgoutput (SNAPSHOT 'nothing'{failover})", self.name);
        self.create(replication, &slot).await.map(drop)
    }

    /// Begins a transaction that sees exactly the commits below the LSN. Only a new slot gives such a pair.
    pub async fn begin_snapshot(&self, replication: &mut PostgresConnection, pid: u32) -> Result<Lsn, WorkError> {
        let name = format!("{APPLICATION}_snapshot_{pid}");
        replication.query("begin read only isolation level repeatable read").await?;
        let lsn = self.create(replication, &format!("{name} TEMPORARY LOGICAL pgoutput (SNAPSHOT 'use')")).await?;
        self.timeouts.store(0, Ordering::Relaxed);
        replication.query(&format!("DROP_REPLICATION_SLOT {name}")).await.map(|_| lsn)
    }

    /// It waits for the transactions that have written, in any database, and then for those that have begun meanwhile.
    async fn create(&self, replication: &mut PostgresConnection, slot: &str) -> Result<Lsn, WorkError> {
        let wait = self.first_wait * (1 << self.timeouts.fetch_add(1, Ordering::Relaxed).min(MOST_DOUBLINGS));
        replication.query(&format!("set lock_timeout = {}", wait.as_millis())).await?;
        match replication.try_query_within(&format!("CREATE_REPLICATION_SLOT {slot}"), wait * 4).await? {
            Err(refusal) if refusal.code == LOCK_TIMEOUT => {
                let writer = replication.query(&format!("rollback; {OLDEST_WRITER}")).await?.pop();
                let writer = writer.unwrap_or_else(|| "an open transaction".into());
                Err(WorkError::Failed(format!("a snapshot cannot begin before {writer} has ended")))
            }
            answer => {
                self.timeouts.fetch_sub(1, Ordering::Relaxed);
                answer?.first().and_then(|row| Lsn::parse(row.get(1)?)).ok_or_else(unexpected)
            }
        }
    }

    /// Ends the stream of this cluster's earlier owner, and names this connection so that later owners can do the same.
    pub async fn take_over(
        &self,
        replication: &mut PostgresConnection,
        facts: &PostgresFacts,
        owner: LogOwner,
    ) -> Result<(), WorkError> {
        let prefix = format!("{APPLICATION} ");
        if let Some(SlotFacts { reader: Some((pid, application)), .. }) = &facts.slot {
            if application.strip_prefix(&prefix).and_then(LogOwner::parse).is_none_or(|it| !owner.replaces(&it)) {
                return Err(WorkError::Failed(format!(
                    "process {pid} ('{application}') reads the replication slot {}; if that is another cluster or program, give \
                     the [[source]] another `slot`",
                    self.name
                )));
            }
            replication.query(&format!("select pg_terminate_backend({pid}, 1000)")).await?;
        }
        replication.query(&format!("set application_name = '{prefix}{owner}'")).await.map(drop)
    }

    /// Fails while it is read.
    pub async fn remove(&self, connection: &mut PostgresConnection, facts: &PostgresFacts) -> Result<(), WorkError> {
        if facts.slot.as_ref().is_some_and(|slot| slot.fits) {
            connection.query(&format!("select pg_drop_replication_slot('{}')", self.name)).await?;
        }
        Ok(())
    }
}
