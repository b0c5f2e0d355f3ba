//! Opens connections to a source's server.
//!
//! Invariant: no setting of the server, the database or the role changes what a session reads.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_runtime::http_client::Trust;
use percent_encoding::percent_decode_str;
use postgres_protocol::escape::escape_identifier;
use postgres_protocol::message::frontend;
use reqwest::Url;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

use super::connection::{NO_PRIVILEGE, PostgresConnection, PostgresRefusal, lost_connection, within};
use super::login::PostgresLogin;
use crate::blocking_error::{BlockingError, WorkError};
use crate::settings::Settings;
use crate::source_settings::SourceSettings;

pub const APPLICATION: &str = "holdfast";
const DEFAULT_PORT: u16 = 5432;

const SESSION: [(&str, &str); 26] = [
    ("application_name", APPLICATION),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, YMD"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("search_path", "pg_catalog"),
    ("client_min_messages", "error"),
    // A policy would filter the snapshot, and not the log. This makes it an error.
    ("row_security", "off"),
    ("default_transaction_isolation", "read committed"),
    ("synchronous_commit", "local"),
    ("quote_all_identifiers", "off"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("exit_on_error", "off"),
    // The catalog is polled, so its query must be cheap. Its hash tables are sized by guesses.
    ("jit", "off"),
    ("work_mem", "4MB"),
    ("hash_mem_multiplier", "1"),
    ("recursive_worktable_factor", "1"),
    ("plan_cache_mode", "force_generic_plan"),
    ("max_parallel_workers_per_gather", "0"),
    // The snapshot of a machine that is lost gives up its locks.
    ("tcp_keepalives_idle", "10"),
    ("tcp_keepalives_interval", "5"),
    ("tcp_keepalives_count", "4"),
];

/// Not every version has that timeout. In SQL_ASCII any bytes are text: converting them would fail the stream instead of one row.
const LATER_SETTINGS: &str = "\
    select set_config('transaction_timeout', '0', false) where current_setting('transaction_timeout', true) <> '0'; \
    select set_config('client_encoding', 'SQL_ASCII', false) where current_setting('server_encoding') = 'SQL_ASCII'";

#[derive(Clone)]
pub struct PostgresClient {
    host: String,
    port: u16,
    pub user: String,
    pub database: String,
    password: Option<String>,
    tls: bool,
    tls_roots: Option<PathBuf>,
    settings: Arc<Settings>,
}

impl PostgresClient {
    pub fn new(
        source: &SourceSettings,
        password: Option<&str>,
        settings: Arc<Settings>,
    ) -> Result<Self, BlockingError> {
        let wrong = |why: &str| {
            let remedy = "write it as postgres://user@host:5432/database, without the password; tls = true encrypts";
            BlockingError::server(format!("the source's url cannot be used: {why}"), remedy)
        };
        let url = Url::parse(&source.url).map_err(|error| wrong(&error.to_string()))?;
        if !matches!(url.scheme(), "postgres" | "postgresql") || url.query().or(url.fragment()).is_some() {
            return Err(wrong("it has another scheme, or options"));
        }
        let part = |what: &str, text: &str| match percent_decode_str(text).decode_utf8_lossy().into_owned() {
            text if text.is_empty() => Err(wrong(&format!("it names no {what}"))),
            text => Ok(text),
        };
        Ok(Self {
            host: part("host", url.host_str().unwrap_or_default().trim_matches(['[', ']']))?,
            port: url.port().unwrap_or(DEFAULT_PORT),
            user: part("user", url.username())?,
            database: part("database", url.path().trim_matches('/'))?,
            password: password.map(str::to_owned),
            tls: source.tls,
            tls_roots: source.tls_roots.clone(),
            settings,
        })
    }

    /// The server gives a query up when we do. Otherwise each retry would leave another one waiting.
    pub async fn connect(&self) -> Result<PostgresConnection, WorkError> {
        let more = [("statement_timeout", &*self.settings.answer.0.to_string())];
        Ok(within(self.settings.answer.duration(), Box::pin(self.open(&more))).await??)
    }

    /// It also takes the commands of replication. The server ends its stream if we are silent.
    pub async fn connect_for_replication(&self) -> Result<PostgresConnection, WorkError> {
        let more = [
            ("replication", "database"),
            ("statement_timeout", "0"),
            ("wal_sender_timeout", &self.settings.silence.0.to_string()),
        ];
        within(self.settings.answer.duration(), Box::pin(self.open(&more))).await?.map_err(|refusal| {
            if refusal.code != NO_PRIVILEGE {
                return refusal.into();
            }
            let role = escape_identifier(&self.user);
            let remedy = format!("as an administrator, run `alter role {role} replication;`");
            BlockingError::server(refusal.reason(), remedy).into()
        })
    }

    /// The inner error: the server has taken the login, and refuses the session.
    async fn open(&self, more: &[(&str, &str)]) -> Result<Result<PostgresConnection, PostgresRefusal>, WorkError> {
        let socket = TcpStream::connect((&*self.host, self.port)).await.map_err(lost_connection)?;
        socket.set_nodelay(true).map_err(lost_connection)?;
        let mut login = PostgresLogin { user: &self.user, password: self.password.as_deref(), certificate: None };
        let mut connection = if self.tls {
            let socket = self.encrypt(socket).await?;
            login.certificate = socket.get_ref().1.peer_certificates().and_then(<[_]>::first).map(|it| it.to_vec());
            PostgresConnection::new(Box::new(socket), &self.settings)
        } else {
            PostgresConnection::new(Box::new(socket), &self.settings)
        };
        let parameters = [&[("user", &*self.user), ("database", &*self.database)], more, &SESSION].concat();
        connection.send(|frame| frontend::startup_message(parameters, frame)).await?;
        login.authenticate(&mut connection).await?;
        if let Err(refusal) = connection.answer().await? {
            return Ok(Err(refusal));
        }
        connection.query(LATER_SETTINGS).await.map(|_| Ok(connection))
    }

    async fn encrypt(&self, mut socket: TcpStream) -> Result<TlsStream<TcpStream>, WorkError> {
        let refused = |reason: String| {
            let remedy =
                "the server needs ssl = on, and a certificate for the url's host; tls_roots names a private CA";
            WorkError::from(BlockingError::server(format!("TLS failed: {reason}"), remedy))
        };
        let mut request = bytes::BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.write_all(&request).await.map_err(lost_connection)?;
        if socket.read_u8().await.map_err(lost_connection)? != b'S' {
            return Err(refused("the server does not offer it".into()));
        }
        let trust = self.tls_roots.as_deref().map_or(Trust::System, Trust::Authority);
        let connector = TlsConnector::from(Arc::new(trust.tls().map_err(|error| refused(error.to_string()))?));
        let name = ServerName::try_from(self.host.clone()).map_err(|error| refused(error.to_string()))?;
        connector.connect(name, socket).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => refused(error.to_string()),
            _ => lost_connection(error),
        })
    }
}
