//! A connection pool for a MySQL or MariaDB server. A connection whose work was interrupted is never reused, nor one that
//! may lead to a server that the address no longer names.
//!
//! Invariant: there are never more connections than permits, including those that are being closed. Callers without a
//! connection wait in a bounded queue. Deadlines are up to the callers: every future here may be dropped at any moment.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, DriverError, IoError, Opts, OptsBuilder, ServerError, SslOpts, UrlError};
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_rustls::rustls::{self, CertificateError};

use super::mysql_connector::MysqlConnector;
use super::mysql_session::{self, SessionVariable};

/// Limit for closing a connection in an orderly way; after it the connection is dropped.
const CLOSE_LIMIT: Duration = Duration::from_millis(500);

/// A connection that was used within this time is reused without a ping.
const RECENTLY_USED: Duration = Duration::from_millis(100);

/// A connection that was made longer ago is replaced: after a failover the address leads to another server, while the old
/// one may keep its connections.
const MOST_AGE: Duration = Duration::from_secs(60);

/// Why a call to the server failed.
#[derive(Debug, Error)]
pub enum MysqlError {
    #[error("url: {0}")]
    Url(#[from] UrlError),
    /// The server, the database or a setting is unsuitable, until somebody changes it.
    #[error("{found}; {change}")]
    Unsuitable { found: String, change: String },
    #[error("no answer within {} ms", .0.as_millis())]
    Deadline(Duration),
    #[error("{0} calls wait for a connection already")]
    Busy(usize),
    #[error("{}", driver_message(.0))]
    Client(mysql_async::Error),
}

/// The server's or system's own message: the client library prefixes it with "Input/output error", twice.
fn driver_message(error: &mysql_async::Error) -> &dyn fmt::Display {
    match error {
        mysql_async::Error::Io(IoError::Io(error)) => error,
        mysql_async::Error::Server(error) => error,
        mysql_async::Error::Driver(error) => error,
        _ => error,
    }
}

impl From<mysql_async::Error> for MysqlError {
    fn from(error: mysql_async::Error) -> Self {
        match unnamed_host(&error) {
            None => Self::Client(error),
            Some(host) => Self::unsuitable(
                format!("the certificate of {host} names no host (it has no subjectAltName), so nothing can check it"),
                format!(
                    "such are the certificates that MySQL makes for itself: give the server one with a subjectAltName for \
                     {host}, by its options ssl_ca, ssl_cert and ssl_key"
                ),
            ),
        }
    }
}

/// The host whose certificate has no names at all.
fn unnamed_host(error: &mysql_async::Error) -> Option<String> {
    let mysql_async::Error::Io(IoError::Io(error)) = error else { return None };
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { expected, presented })
            if presented.is_empty() =>
        {
            Some(expected.to_str().into_owned())
        }
        _ => None,
    }
}

impl MysqlError {
    pub fn unsuitable(found: impl Into<String>, change: impl Into<String>) -> Self {
        Self::Unsuitable { found: found.into(), change: change.into() }
    }

    /// The server's error, if there is one.
    pub fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Client(mysql_async::Error::Server(error)) => Some(error),
            _ => None,
        }
    }

    pub fn code(&self) -> Option<u16> {
        self.server().map(|error| error.code)
    }

    /// May the same call succeed later without a change of settings or servers?
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Url(_) | Self::Unsuitable { .. } => false,
            Self::Deadline(_) | Self::Busy(_) => true,
            Self::Client(mysql_async::Error::Driver(error)) => !matches!(
                error,
                DriverError::UnknownAuthPlugin { .. }
                    | DriverError::MysqlOldPasswordDisabled
                    | DriverError::NoClientSslFlagFromServer
                    | DriverError::CleartextPluginDisabled
            ),
            // Missing rights and wrong credentials: access denied to a database, table, column, routine or
            // administrative right; a refused host; an expired password; a locked account.
            Self::Client(mysql_async::Error::Server(error)) => {
                !matches!(error.code, 1044 | 1045 | 1130 | 1142 | 1143 | 1227 | 1370 | 1698 | 1820 | 1862 | 3118 | 4151)
            }
            Self::Client(_) => true,
        }
    }
}

/// A server's address and user.
#[derive(Debug, Clone)]
pub struct MysqlTarget<'a> {
    /// `mysql://user@host:port/database`. Further parameters of the client library are refused, so that there is one
    /// place for each setting.
    pub url: &'a str,
    /// `None`: no TLS. `Some(None)`: TLS with the public authorities. `Some(Some(file))`: TLS with the authorities in a
    /// PEM file.
    pub tls: Option<Option<&'a std::path::Path>>,
}

impl MysqlTarget<'_> {
    pub fn options(&self) -> Result<OptsBuilder, MysqlError> {
        let change = "write it like mysql://user@host:3306/database";
        if self.url.contains('?') {
            return Err(MysqlError::unsuitable("url: it has parameters", change));
        }
        let read = Opts::from_url(self.url)?;
        if read.pass().is_some_and(|password| !password.is_empty()) {
            return Err(MysqlError::unsuitable("url: it shows a password", "give the password in the key `password`"));
        }
        if read.user().is_none_or(str::is_empty) || read.db_name().is_none_or(str::is_empty) {
            return Err(MysqlError::unsuitable("url: user or database is missing", change));
        }
        let tls = self.tls.map(|roots| match roots {
            None => SslOpts::default(),
            Some(file) => {
                SslOpts::default().with_root_certs(vec![file.to_owned().into()]).with_disable_built_in_roots(true)
            }
        });
        Ok(OptsBuilder::from_opts(read)
            // The server announces a local socket, which may belong to another machine.
            .prefer_socket(false)
            .tcp_keepalive(Some(Duration::from_secs(30)))
            .ssl_opts(tls))
    }
}

pub struct Pool {
    connector: Arc<MysqlConnector>,
    session: Vec<SessionVariable>,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<IdleConnection>>,
    /// Connections made before are not reused.
    not_before: Mutex<Instant>,
    waiting: AtomicUsize,
    max_waiting: usize,
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pool({} free permits)", self.permits.available_permits())
    }
}

#[derive(Debug)]
struct IdleConnection {
    conn: Conn,
    made: Instant,
    used: Instant,
}

/// Exclusive use of a connection until `give_back`. If the lease is dropped instead, the connection is closed.
#[derive(Debug)]
pub struct Lease<'a> {
    pool: &'a Pool,
    conn: Option<Conn>,
    made: Instant,
    permit: Option<OwnedSemaphorePermit>,
}

/// Counts a waiting caller until it is dropped.
struct WaitingCaller<'a>(&'a AtomicUsize);

impl Drop for WaitingCaller<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pool {
    /// Does not connect yet.
    pub fn new(
        connector: Arc<MysqlConnector>,
        session: Vec<SessionVariable>,
        connections: usize,
        waiting_most: usize,
    ) -> Self {
        Self {
            connector,
            session,
            permits: Arc::new(Semaphore::new(connections.max(1))),
            idle: Mutex::default(),
            not_before: Mutex::new(instant()),
            waiting: AtomicUsize::new(0),
            max_waiting: waiting_most,
        }
    }

    pub async fn lease(&self) -> Result<Lease<'_>, MysqlError> {
        let permit = self.permit().await?;
        let mut lease = Lease { pool: self, conn: None, made: instant(), permit: Some(permit) };
        while let Some(IdleConnection { mut conn, made, used }) = self.take_idle() {
            let is_current = made >= *lock(&self.not_before) && made.elapsed() < MOST_AGE;
            // The server may have been restarted since.
            let is_alive = is_current && (used.elapsed() < RECENTLY_USED || conn.ping().await.is_ok());
            (lease.conn, lease.made) = (Some(conn), made);
            if is_alive {
                return Ok(lease);
            }
        }
        lease.made = instant();
        mysql_session::prepare(lease.conn.insert(self.connector.connect().await?), &self.session).await?;
        Ok(lease)
    }

    async fn permit(&self) -> Result<OwnedSemaphorePermit, MysqlError> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Ok(permit);
        }
        let already = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = WaitingCaller(&self.waiting);
        if already >= self.max_waiting {
            return Err(MysqlError::Busy(already));
        }
        Ok(self.permits.clone().acquire_owned().await.expect("the semaphore is never closed"))
    }

    /// Gives up all connections that there are. The next ones ask for the address again.
    pub fn renew(&self) {
        *lock(&self.not_before) = instant();
    }

    fn take_idle(&self) -> Option<IdleConnection> {
        lock(&self.idle).pop()
    }
}

impl Lease<'_> {
    pub fn conn(&mut self) -> &mut Conn {
        self.conn.as_mut().expect("a lease owns its connection until it is given back")
    }

    /// Call it only if the last result was read completely and no transaction is open.
    pub fn give_back(mut self) {
        if let Some(conn) = self.conn.take() {
            lock(&self.pool.idle).push(IdleConnection { conn, made: self.made, used: instant() });
        }
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        let (Some(conn), permit) = (self.conn.take(), self.permit.take()) else { return };
        // Release the permit only once the connection is closed.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let _ = timeout(CLOSE_LIMIT, conn.disconnect()).await;
                drop(permit);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(url: &str) -> Result<OptsBuilder, String> {
        let target = MysqlTarget { url, tls: None };
        target.options().map_err(|error| error.to_string())
    }

    #[test]
    fn a_server_that_cannot_be_reached_is_told_in_the_words_of_the_system_once() {
        let refused = std::io::Error::from_raw_os_error(111);
        let told = MysqlError::from(mysql_async::Error::from(refused)).to_string();
        assert_eq!(told, "Connection refused (os error 111)");
    }

    #[test]
    fn a_url_says_where_and_who_and_nothing_else() {
        let opts = Opts::from(options("mysql://holdfast@db.example:3307/metrics").unwrap());
        assert_eq!((opts.ip_or_hostname(), opts.tcp_port(), opts.user()), ("db.example", 3307, Some("holdfast")));
        assert_eq!((opts.db_name(), opts.pass()), (Some("metrics"), None));
        for (url, complaint) in [
            ("mysql://holdfast:secret@db/metrics", "shows a password"),
            ("mysql://holdfast@db/metrics?pool_max=3", "has parameters"),
            ("mysql://db/metrics", "user or database"),
            ("mysql://holdfast@db", "user or database"),
            ("postgres://holdfast@db/metrics", "scheme"),
            ("db", "url"),
        ] {
            let error = options(url).unwrap_err();
            assert!(error.contains(complaint) && !error.contains("secret@"), "{url}: {error}");
        }
    }
}
