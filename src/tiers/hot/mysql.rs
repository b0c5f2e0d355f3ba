//! The hot tier in MySQL or MariaDB: one table with plain columns per metric table, which any program can read with
//! SQL.
//!
//! Calls run on a thread of this adapter, so that connections do not wait for a role that computes, and a call that was
//! started is finished even if its caller is gone. All statements are common to MySQL 5.7, 8 and 9 and MariaDB.
//! Therefore upserts use `values()`: MySQL has deprecated it since 8.0.20 (with a warning that is never fetched), but
//! MariaDB has no alternative.
//!
//! Invariant: every call ends by its deadline. If its outcome is unknown it returns `Unavailable`, and its connection
//! is never reused. Other programs read data as complete as `Sink::read` returns it, except during an emission.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_model::units::Millis;
use holdfast_model::window::Calendar;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::mysql_definitions::sql_tables;
use super::mysql_error::{MysqlFailure, Remedy, TIER};
use super::mysql_migration::{CheckedServer, create_database, prepare};
use super::mysql_records::{self, LINGER, RecordWrite, RecordWrites, WaitingRecords};
use super::mysql_settings::Settings;
use super::mysql_stamp::{self, read_stamp, refuse_foreign};
use super::mysql_table::SqlTable;
use super::mysql_write::{self as writing, KnownRows, StatementLimits};
use super::mysql_written::WrittenRows;
use super::{mysql_cleaning as cleaning, mysql_read as reading};
use crate::metric_tables::MetricTables;
use crate::mysql_connector::{MysqlConnector, MysqlPassword};
use crate::mysql_pool::{Lease, MysqlError, MysqlTarget, Pool};
use crate::mysql_session::{self, SessionVariable};
use crate::ownership::Ownership;
use crate::{Sink, SinkHead, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture, TierUsage};

/// The interval for deleting days beyond the retention.
const CLEAN_INTERVAL: Duration = Duration::from_secs(600);
/// Back-off between attempts to delete a previous owner's rows.
pub(super) const SWEEP_BACKOFF: Backoff = Backoff { first: Millis(100), most: Millis(30_000) };
const BYTES_PER_DEADLINE: usize = 4 << 20;
/// Limit for connecting, including authentication.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// The server's error code for a missing database.
pub(super) const NO_DATABASE: u16 = 1049;
/// A server that is read-only for this user refuses it.
const WRITES_NOTHING: &str = "update holdfast_place set holdfast_number = holdfast_number where false";
/// The first pause before a transaction is retried after a deadlock.
const DEADLOCK_PAUSE: Duration = Duration::from_millis(5);

/// The hot tier in a MySQL or MariaDB database.
#[derive(Debug)]
pub struct MysqlHot {
    pub(super) database: Arc<ServingDatabase>,
    pub(super) runtime: Handle,
    /// The thread ends when this is dropped.
    _running: oneshot::Sender<()>,
}

pub(super) struct ServingDatabase {
    pub(super) settings: Settings,
    pub(super) partitions: u16,
    pub(super) tables: MetricTables<Arc<SqlTable>>,
    pub(super) calendar: Calendar,
    pub(super) clock: Clock,
    pub(super) ownership: Arc<Ownership>,
    connector: Arc<MysqlConnector>,
    writers: Pool,
    pub(super) readers: Pool,
    /// For reads of the record alone, such as health checks, so that they do not queue behind long reads.
    record_readers: Pool,
    /// `None` until the server has been checked and the tables exist. Locked meanwhile.
    prepared: Arc<tokio::sync::Mutex<Option<CheckedServer>>>,
    /// The rows that this process has written.
    pub(super) written: WrittenRows,
    records: WaitingRecords,
    /// For each partition, the `base` below which obsolete rows have been deleted or are being deleted.
    swept_base: Mutex<HashMap<PartitionId, Tip>>,
}

impl fmt::Debug for ServingDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shared({}, {:?}, {:?})", self.settings.url, self.writers, self.readers)
    }
}

enum Request {
    Head,
    Write(SinkWrite),
    /// Of any partitions.
    Records(Arc<RecordWrites>),
    Read(SinkQuery),
}

impl Request {
    /// A block is never cut, so a write may be of any size. With a fixed deadline it would be retried for ever.
    fn deadline_factor(&self) -> u32 {
        let Self::Write(write) = self else { return 1 };
        let blocks = write.blocks.iter().map(|(_, block)| block.rows.len());
        let bytes: usize = blocks.chain(write.patches.iter().map(|(_, patch)| patch.bytes())).sum();
        bytes.div_ceil(BYTES_PER_DEADLINE).max(1) as u32
    }
}

enum Reply {
    Head(SinkHead),
    Written,
    Records(Vec<PartitionId>),
    Read(SinkRead),
}

impl MysqlHot {
    /// Does not connect yet: the first call does, and any call after a failure. `catalog`: the definitions whose blocks
    /// are written and read.
    pub fn open(
        settings: Settings,
        password: Option<MysqlPassword>,
        partitions: u16,
        catalog: &Catalog,
        clock: Clock,
    ) -> Result<Self, MysqlError> {
        let tables = MetricTables::new(sql_tables(catalog)?);
        let tls = settings.tls.then_some(settings.tls_roots.as_deref());
        let target = MysqlTarget { url: &settings.url, tls };
        let connector = Arc::new(MysqlConnector::new(target.options()?, password));
        let pool =
            |isolation, size| Pool::new(connector.clone(), session(&settings, isolation), size, settings.waiting);
        let database = Arc::new(ServingDatabase {
            partitions,
            tables,
            calendar: catalog.calendar().clone(),
            clock,
            ownership: mysql_stamp::ownership(&settings.url),
            writers: pool("READ-COMMITTED", settings.write_connections),
            record_readers: pool("REPEATABLE-READ", 1),
            readers: pool("REPEATABLE-READ", settings.read_connections),
            connector,
            prepared: Arc::default(),
            written: WrittenRows::new(settings.row_memory.bytes()),
            records: WaitingRecords::default(),
            swept_base: Mutex::default(),
            settings,
        });
        let (running, stopped) = oneshot::channel();
        let runtime = run(stopped)?;
        let weak = Arc::downgrade(&database);
        runtime.spawn(async move {
            loop {
                sleep(CLEAN_INTERVAL).await;
                let Some(database) = weak.upgrade() else { return };
                if let Err(error) = cleaning::clean(&database).await {
                    warn!(error = %error.into_tier(), "cannot delete days beyond the retention; retrying later");
                }
            }
        });
        Ok(Self { database, runtime, _running: running })
    }

    /// Like `open`, but also checks the server. An error names what must be changed.
    pub async fn connect(
        settings: Settings,
        password: Option<MysqlPassword>,
        partitions: u16,
        catalog: &Catalog,
        clock: Clock,
    ) -> Result<Self, MysqlError> {
        let hot = Self::open(settings, password, partitions, catalog, clock)?;
        hot.check().await?;
        Ok(hot)
    }

    /// Checks that the server is reachable and suitable, and creates missing tables.
    pub async fn check(&self) -> Result<(), MysqlError> {
        let database = Arc::clone(&self.database);
        let checked = self.runtime.spawn(async move {
            database.require_check().await;
            database.checked_server().await.map(drop)
        });
        task_result(checked.await).unwrap_or_else(shutting_down)
    }

    /// Deletes the rows of days beyond the retention, and returns their number. Also runs periodically.
    pub async fn clean(&self) -> Result<u64, TierError> {
        let database = Arc::clone(&self.database);
        let cleaned = self.runtime.spawn(async move { cleaning::clean(&database).await });
        task_result(cleaned.await).unwrap_or_else(shutting_down).map_err(MysqlFailure::into_tier)
    }

    /// The disk space of the tables, as the server estimates it.
    pub async fn usage(&self) -> Result<TierUsage, TierError> {
        let database = Arc::clone(&self.database);
        let limit = database.settings.deadline.duration();
        let asked = self.runtime.spawn(async move {
            match timeout(limit, database.disk_bytes()).await {
                Ok(found) => found,
                Err(_) => Err(MysqlError::Deadline(limit).into()),
            }
        });
        let disk_bytes = task_result(asked.await).unwrap_or_else(shutting_down).map_err(MysqlFailure::into_tier)?;
        Ok(TierUsage { disk_bytes, memory_bytes: 0 })
    }

    /// Writes a record together with those of other partitions. False: it is not written, and a transaction must do that or find
    /// out why not.
    async fn write_in_group(&self, partition: PartitionId, write: &SinkWrite) -> Result<bool, TierError> {
        // A partition in trouble stays alone: its row may be locked.
        let record = RecordWrite::of(write).filter(|_| self.database.written.ends_at(partition, write.expect));
        let Some(record) = record else { return Ok(false) };
        let (caller, outcome) = oneshot::channel();
        if self.database.records.add(partition, record, caller) {
            self.runtime.spawn(write_next_group(Arc::clone(&self.database), partition));
        }
        outcome.await.unwrap_or_else(|_| shutting_down().map_err(MysqlFailure::into_tier))
    }

    /// Runs a request on the adapter's thread, within the deadline.
    fn call(&self, partition: PartitionId, request: Request) -> TierFuture<'_, Reply> {
        async move {
            let database = Arc::clone(&self.database);
            let limit = database.settings.deadline.duration().saturating_mul(request.deadline_factor());
            let called = self.runtime.spawn(async move {
                match timeout(limit, database.call_with_retries(partition, &request)).await {
                    Ok(done) => {
                        if let (Ok(Reply::Written), Request::Write(SinkWrite { record: Some(record), anew, .. })) =
                            (&done, &request)
                        {
                            sweep_in_background(&database, partition, record.base);
                            if !anew.is_empty() {
                                let owner = record.version.epoch;
                                tokio::spawn(cleaning::sweep_anew(database, partition, owner, anew.clone()));
                            }
                        }
                        done
                    }
                    Err(_) => Err(MysqlError::Deadline(limit).into()),
                }
            });
            task_result(called.await).unwrap_or_else(shutting_down).map_err(MysqlFailure::into_tier)
        }
        .boxed()
    }
}

async fn write_next_group(database: Arc<ServingDatabase>, first: PartitionId) {
    sleep(LINGER).await;
    let (records, callers) = database.records.take();
    let (records, limit) = (Arc::new(records), database.settings.deadline.duration());
    let written = match timeout(limit, database.call_with_retries(first, &Request::Records(records.clone()))).await {
        Ok(Ok(Reply::Records(written))) => Ok(written),
        Ok(Ok(_)) => Err(wrong_reply()),
        Ok(Err(failure)) => Err(failure.into_tier()),
        Err(_) => Err(MysqlFailure::from(MysqlError::Deadline(limit)).into_tier()),
    };
    for (partition, caller) in callers {
        let outcome = written.as_ref().map(|written| written.contains(&partition)).map_err(TierError::clone);
        let RecordWrite { expect, tip, base, .. } = records[&partition];
        if matches!(outcome, Ok(true)) {
            database.written.moved(partition, expect, tip);
            sweep_in_background(&database, partition, base);
        } else {
            database.written.forget(partition);
        }
        // The caller may have given up.
        let _ = caller.send(outcome);
    }
}

/// Propagates a panic of the task to the caller. `None`: the adapter is shutting down.
pub(super) fn task_result<T>(outcome: Result<T, tokio::task::JoinError>) -> Option<T> {
    match outcome {
        Ok(value) => Some(value),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => None,
    }
}

/// The error of calls during the shutdown.
pub(super) fn shutting_down<T, E: From<MysqlError>>() -> Result<T, E> {
    Err(MysqlError::unsuitable("the adapter is shutting down", "restart the process").into())
}

/// Starts the thread on which the connections run.
fn run(stopped: oneshot::Receiver<()>) -> Result<Handle, MysqlError> {
    let failed = |error: std::io::Error| {
        MysqlError::unsuitable(format!("cannot start the thread for the serving database: {error}"), "")
    };
    let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("hot-mysql".into());
    thread.spawn(move || runtime.block_on(stopped)).map_err(failed)?;
    Ok(handle)
}

fn session(settings: &Settings, isolation: &str) -> Vec<SessionVariable> {
    let seconds = |millis: u64| millis.div_ceil(1_000).max(1).to_string();
    let own = [
        ("sql_mode", "STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION".to_owned()),
        ("innodb_lock_wait_timeout", seconds(settings.deadline.0)),
        ("wait_timeout", seconds(settings.idle.0)),
    ];
    own.into_iter().chain(mysql_session::isolation(isolation)).collect()
}

/// Deletes obsolete rows in the background. Retries until that succeeds or another owner takes over: there may be no
/// further emission that could do it.
fn sweep_in_background(database: &Arc<ServingDatabase>, partition: PartitionId, base: Tip) {
    let before = lock(&database.swept_base).insert(partition, base);
    if before == Some(base) || base == Tip::default() {
        return;
    }
    let weak = Arc::downgrade(database);
    tokio::spawn(async move {
        for failures in 1.. {
            let Some(database) =
                weak.upgrade().filter(|database| lock(&database.swept_base).get(&partition) == Some(&base))
            else {
                return;
            };
            let Err(error) = cleaning::sweep(&database, partition, base, |_| true).await else { return };
            drop(database);
            let (error, wait) = (error.into_tier(), SWEEP_BACKOFF.delay(failures));
            warn!(%partition, %error, wait_ms = wait.0, "cannot delete obsolete rows in the serving database; retrying");
            sleep(wait.duration()).await;
        }
    });
}

impl ServingDatabase {
    /// A connection for writing, to a server that has been checked.
    pub(super) async fn writer(self: &Arc<Self>) -> Result<Lease<'_>, MysqlError> {
        self.checked_server().await?;
        refuse_foreign(&self.ownership)?;
        self.writers.lease().await
    }

    /// Makes the next call check the server again, which may create the tables again. So no row is assumed to exist any
    /// more.
    pub(super) async fn require_check(&self) {
        *self.prepared.lock().await = None;
        self.written.forget_all();
    }

    async fn checked_server(self: &Arc<Self>) -> Result<CheckedServer, MysqlError> {
        // Pass the guard on instead of locking again, which would queue this caller behind all others.
        let guard = self.prepared.clone().lock_owned().await;
        self.checked_server_with(guard).await
    }

    /// Runs in a task of its own: it may take longer than the deadline of the call that needs it, and must be finished.
    async fn checked_server_with(
        self: &Arc<Self>,
        mut prepared: OwnedMutexGuard<Option<CheckedServer>>,
    ) -> Result<CheckedServer, MysqlError> {
        if let Some(prepared) = prepared.filter(|it| it.is_migrated || self.ownership.cluster().is_none()) {
            return Ok(prepared);
        }
        let database = Arc::clone(self);
        let preparing = tokio::spawn(async move {
            let found = database.prepare().await?;
            *prepared = Some(found);
            Ok::<_, MysqlError>(found)
        });
        task_result(preparing.await).unwrap_or_else(shutting_down)
    }

    async fn prepare(&self) -> Result<CheckedServer, MysqlError> {
        let lease = async || match timeout(CONNECT_LIMIT, self.writers.lease()).await {
            Ok(leased) => leased,
            Err(_) => Err(MysqlError::Deadline(CONNECT_LIMIT)),
        };
        let mut lease = match lease().await {
            Err(error) if error.code() == Some(NO_DATABASE) => {
                create_database(&self.connector.options()).await?;
                lease().await?
            }
            leased => leased?,
        };
        let tables = self.tables.all();
        let tables: Vec<&SqlTable> = tables.values().map(|table| &**table).collect();
        let long = self.settings.migration.duration();
        let found = prepare(lease.conn(), &tables, self.partitions, long, &self.ownership).await?;
        lease.give_back();
        Ok(found)
    }

    async fn call_with_retries(
        self: &Arc<Self>,
        partition: PartitionId,
        request: &Request,
    ) -> Result<Reply, MysqlFailure> {
        let (mut retries, mut repaired) = (0, Vec::new());
        loop {
            let failure = match self.attempt(partition, request).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            match failure.remedy() {
                Remedy::Retry if retries < self.settings.deadlock_retries => {
                    retries += 1;
                    sleep(DEADLOCK_PAUSE * retries).await;
                }
                remedy @ (Remedy::CheckServer | Remedy::Reconnect) if !repaired.contains(&remedy) => {
                    repaired.push(remedy);
                    match remedy {
                        // Another server has other rows only with another tip, at which the write is refused.
                        Remedy::Reconnect => {
                            for pool in [&self.writers, &self.readers, &self.record_readers] {
                                pool.renew();
                            }
                        }
                        _ => self.require_check().await,
                    }
                }
                _ => return Err(failure),
            }
        }
    }

    async fn attempt(self: &Arc<Self>, partition: PartitionId, request: &Request) -> Result<Reply, MysqlFailure> {
        let CheckedServer { packet, .. } = self.checked_server().await?;
        let pool = match request {
            Request::Write(_) | Request::Records(_) => &self.writers,
            Request::Read(SinkQuery { keys: Some(keys), .. }) if keys.is_empty() => &self.record_readers,
            Request::Read(_) | Request::Head => &self.readers,
        };
        let mut lease = pool.lease().await?;
        let limits = StatementLimits { statement: self.settings.statement.bytes().min(packet / 2), packet };
        match self.execute(lease.conn(), partition, request, limits).await {
            Ok(answer) => {
                lease.give_back();
                Ok(answer)
            }
            Err(failure) => {
                if failure.connection_is_reusable() && lease.conn().query_drop("rollback").await.is_ok() {
                    lease.give_back();
                }
                Err(failure)
            }
        }
    }

    async fn execute(
        &self,
        conn: &mut Conn,
        partition: PartitionId,
        request: &Request,
        limits: StatementLimits,
    ) -> Result<Reply, MysqlFailure> {
        Ok(match request {
            Request::Head => {
                // A new owner starts with this request, and then writes everything again.
                self.written.forget(partition);
                // If the address leads to another server now, writes are refused for their tips, and this request follows.
                if self.ownership.cluster().is_some() {
                    read_stamp(conn, &self.ownership).await?;
                    refuse_foreign(&self.ownership)?;
                }
                Reply::Head(reading::head(conn, partition).await?)
            }
            Request::Write(write) => {
                if write.begins_base {
                    self.written.forget(partition);
                }
                let basis = self.written.begin(partition, write.expect, write.tip);
                let known = KnownRows { written: &self.written, basis, kept_from: self.kept_from() };
                writing::write(conn, &self.tables.all(), partition, write, limits, known).await?;
                Reply::Written
            }
            Request::Records(records) => Reply::Records(mysql_records::write(conn, records).await?),
            Request::Read(query) => {
                if query.keys.as_ref().is_some_and(Vec::is_empty) {
                    // Only probes ask for the record alone. A server that takes no writes is no serving database.
                    conn.query_drop(WRITES_NOTHING).await?;
                }
                let most_bytes = self.settings.read_limit.bytes();
                Reply::Read(reading::read(conn, &self.tables.all(), partition, query, most_bytes).await?)
            }
        })
    }

    /// The first day within the retention.
    pub(super) fn kept_from(&self) -> Day {
        if self.settings.keep_days == 0 {
            return Day::MIN;
        }
        let today = self.calendar.day_of(self.clock.now_ms().saturating_mul(1_000));
        today.saturating_sub_unsigned(self.settings.keep_days)
    }

    async fn disk_bytes(&self) -> Result<u64, MysqlFailure> {
        let mut lease = self.readers.lease().await?;
        // Without this, MySQL 8 returns statistics that may be a day old. Other servers do not know the variable;
        // ignore their error.
        let adjusted = lease.conn().query_drop("set session information_schema_stats_expiry = 0").await;
        adjusted.or_else(|error| if error.is_fatal() { Err(error) } else { Ok(()) })?;
        let names: Vec<String> = self.tables.all().values().map(|table| format!("'{}'", table.name)).collect();
        let found: Option<Option<u64>> = lease
            .conn()
            .query_first(format!(
                "select cast(sum(data_length + index_length) as unsigned) from information_schema.tables where \
                 table_schema = database() and (table_name in ({}) or table_name like 'holdfast\\_%')",
                names.join(",")
            ))
            .await?;
        lease.give_back();
        Ok(found.flatten().unwrap_or_default())
    }
}

impl Sink for MysqlHot {
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead> {
        async move {
            match self.call(partition, Request::Head).await? {
                Reply::Head(head) => Ok(head),
                _ => Err(wrong_reply()),
            }
        }
        .boxed()
    }

    fn check_definitions(&self, catalog: Arc<Catalog>) -> BoxFuture<'_, Result<(), String>> {
        self.can_hold(catalog).boxed()
    }

    fn define(&self, catalog: &Catalog) {
        self.use_definitions(catalog);
    }

    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()> {
        async move {
            if self.write_in_group(partition, &write).await? {
                return Ok(());
            }
            self.call(partition, Request::Write(write)).await.map(drop)
        }
        .boxed()
    }

    fn read(&self, partition: PartitionId, query: SinkQuery) -> TierFuture<'_, SinkRead> {
        async move {
            match self.call(partition, Request::Read(query)).await? {
                Reply::Read(read) => Ok(read),
                _ => Err(wrong_reply()),
            }
        }
        .boxed()
    }
}

fn wrong_reply() -> TierError {
    TierError::Unavailable { tier: TIER, reason: "the adapter returned the reply to another request".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::block::{BlockKey, MetricTableId, StoredBlock};
    use holdfast_model::id::{Key, Tip};

    #[test]
    fn the_deadline_of_a_write_grows_with_its_size() {
        let factor = |bytes: usize| {
            let name = BlockKey { table: MetricTableId(1), day: 0, key: Key::int(1) };
            let block = StoredBlock { version: Tip::default(), rows: vec![0; bytes].into() };
            Request::Write(SinkWrite { blocks: vec![(name, block)], ..SinkWrite::default() }).deadline_factor()
        };
        assert_eq!([0, 4 << 20, 9 << 20].map(factor), [1, 1, 3]);
    }
}
