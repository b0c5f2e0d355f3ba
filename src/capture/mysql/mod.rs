//! Client of the source's server, MySQL or MariaDB: connections, and queries for its settings, tables and log files.
//!
//! Invariant: every query has a timeout. An error that no retry can fix blocks the source and names the remedy; all
//! others are retried.

mod chunk_range;
mod chunks;
mod failover;
mod key_actions;
mod key_collations;
mod log;
mod log_check;
mod log_end_poller;
pub mod log_stream;
pub mod polite_reader;
pub mod replication;
pub mod server;
mod session;
mod snapshot;
mod snapshot_start;
pub mod source;
pub mod tables;
pub mod write_pause;

use std::future::Future;
use std::time::Duration;

use holdfast_tiers::mysql_session;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, Opts, OptsBuilder, Row, SslOpts};
use server::{Facts, Flavour};

use crate::binlog::gtid::GtidSet;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::position::{LogName, LogPlace};
use crate::settings::Settings;
use crate::source_settings::SourceSettings;

/// Connects to a source's server.
#[derive(Debug, Clone)]
pub struct SourceClient {
    opts: Opts,
    timeout: Duration,
}

const PRIVILEGES: &str = "grant the user select on the captured tables and on those that cascade to them, \
    replication slave, and replication client (MariaDB: binlog \
    monitor); on MySQL also lock tables on their databases, for the moment in which a snapshot begins";

impl SourceClient {
    pub fn new(source: &SourceSettings, password: Option<&str>, settings: &Settings) -> Result<Self, BlockingError> {
        if source.url.is_empty() {
            let reason = "the configuration file of the node that captures it has no such [[source]]";
            return Err(BlockingError::new(
                BlockingErrorKind::Server,
                reason,
                "add it there, or apply it with dropped = true",
            ));
        }
        let wrong = |error| {
            let reason = format!("the source's url cannot be used: {error}");
            BlockingError::new(
                BlockingErrorKind::Server,
                reason,
                "write it as mysql://user@host:3306, without the password",
            )
        };
        let opts = Opts::from_url(&source.url).map_err(wrong)?;
        let tls = source.tls.then(|| match &source.tls_roots {
            None => SslOpts::default(),
            Some(file) => {
                SslOpts::default().with_root_certs(vec![file.clone().into()]).with_disable_built_in_roots(true)
            }
        });
        let known = opts.pass().map(str::to_owned);
        let opts = OptsBuilder::from_opts(opts)
            .pass(password.map(str::to_owned).or(known))
            .ssl_opts(tls)
            .prefer_socket(false)
            .max_allowed_packet(Some(settings.packet_bytes.bytes()))
            .wait_timeout(Some(86_400))
            .tcp_nodelay(true);
        Ok(Self { opts: opts.into(), timeout: settings.answer.duration() })
    }

    pub async fn connect(&self) -> Result<Conn, WorkError> {
        let own = [
            ("sql_mode", ""),
            ("show_gipk_in_create_table_and_information_schema", "ON"),
            ("system_versioning_asof", "DEFAULT"),
            // A snapshot stays alive while mq is slow.
            ("net_write_timeout", "86400"),
            ("net_read_timeout", "86400"),
            ("wait_timeout", "86400"),
        ];
        let own = own.map(|(name, value)| (name, value.to_owned()));
        let mut conn = self.ask(Conn::new(self.opts.clone())).await?;
        self.ask(mysql_session::prepare(&mut conn, &[&own[..], &mysql_session::isolation("REPEATABLE-READ")].concat()))
            .await?;
        Ok(conn)
    }

    /// Waits for a query's result, up to the timeout.
    pub async fn ask<T>(&self, question: impl Future<Output = Result<T, Error>>) -> Result<T, WorkError> {
        with_timeout(self.timeout, question).await
    }
}

async fn with_timeout<T>(most: Duration, question: impl Future<Output = Result<T, Error>>) -> Result<T, WorkError> {
    match tokio::time::timeout(most, question).await {
        Ok(result) => result.map_err(classify_error),
        Err(_) => Err(WorkError::timeout(most)),
    }
}

/// Decides whether an error blocks the source or is worth a retry.
pub fn classify_error(error: Error) -> WorkError {
    let Error::Server(server) = &error else { return WorkError::Failed(error.to_string()) };
    let reason = format!("the server says: {} ({})", server.message, server.code);
    let unreadable = ["impossible position", "bogus data", "truncated", "corrupt"];
    match server.code {
        1045 | 1820 | 1862 => {
            let remedy = format!(
                "check the user and the password of the [[source]], which are read again automatically; {PRIVILEGES}"
            );
            BlockingError::new(BlockingErrorKind::Server, reason, remedy).into()
        }
        1044 | 1130 | 1142 | 1143 | 1227 | 1698 | 3118 => {
            BlockingError::new(BlockingErrorKind::Server, reason, PRIVILEGES).into()
        }
        1049 | 1054 | 1146 => {
            BlockingError::new(BlockingErrorKind::Server, reason, "change the source's tables, or the database").into()
        }
        // MySQL uses 1236, MariaDB 4052.
        1236 | 4052 if server.message.contains("same server") => WorkError::ServerIdConflict(reason),
        1236 if unreadable.iter().any(|part| server.message.contains(part)) => {
            let error = BlockingError::unreadable(reason, "the server's log is damaged or was reset");
            if server.message.contains("truncated in the middle of event") {
                WorkError::TruncatedLog(error)
            } else {
                error.into()
            }
        }
        _ => WorkError::Failed(reason),
    }
}

/// The server's settings.
pub async fn facts(client: &SourceClient, conn: &mut Conn) -> Result<Facts, WorkError> {
    let variables: Vec<(String, Option<String>)> = client.ask(conn.query("show global variables")).await?;
    let lower = |(name, value): (String, Option<String>)| (name.to_lowercase(), value.unwrap_or_default());
    let mut facts = Facts { variables: variables.into_iter().map(lower).collect(), ..Facts::default() };
    let end: Option<Row> = client.ask(conn.query_first(facts.log_end_query())).await?;
    if let Some(end) = end {
        let text =
            |index: usize| end.get_opt::<Option<String>, _>(index).and_then(Result::ok).flatten().unwrap_or_default();
        (facts.only_databases, facts.ignored_databases) = (text(2), text(3));
    }
    facts.replication = log_end_poller::ask_replication(client, conn, &facts).await?;
    Ok(facts)
}

/// The end of a server's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnd {
    pub log: LogName,
    pub place: LogPlace,
    /// The GTIDs before it, as MySQL writes them; empty for MariaDB.
    pub executed: String,
}

pub async fn log_end(client: &SourceClient, conn: &mut Conn, query: &str) -> Result<LogEnd, WorkError> {
    let row: Option<Row> = client.ask(conn.query_first(query)).await?;
    let text = |row: &Row| row.get_opt::<Option<String>, _>(4).and_then(Result::ok).flatten().unwrap_or_default();
    let parts = row.and_then(|row| Some((row.get::<String, _>(0)?, row.get::<u64, _>(1)?, text(&row))));
    let (name, offset, executed) = parts.ok_or_else(no_log)?;
    let (log, place) = parse_position(&name, offset)?;
    Ok(LogEnd { log, place, executed })
}

/// The transactions before the log's end, if all of them have GTIDs.
pub async fn gtids(
    client: &SourceClient,
    conn: &mut Conn,
    facts: &Facts,
    end: &LogEnd,
) -> Result<Option<GtidSet>, WorkError> {
    match facts.flavour() {
        Flavour::MariaDb => maria_gtids(client, conn, &end.log, end.place).await,
        Flavour::MySql if facts.has_gtids() => Ok(GtidSet::parse_mysql(&end.executed).ok()),
        Flavour::MySql => Ok(None),
    }
}

/// The transactions before a place. MariaDB computes them for any place that its log still has.
pub async fn maria_gtids(
    client: &SourceClient,
    conn: &mut Conn,
    log: &LogName,
    place: LogPlace,
) -> Result<Option<GtidSet>, WorkError> {
    let question = conn.exec_first("select binlog_gtid_pos(?, ?)", (log.file(place.file), place.offset));
    let text: Option<Option<String>> = client.ask(question).await?;
    Ok(text.flatten().and_then(|text| GtidSet::parse_maria(&text).ok()))
}

pub(super) fn no_log() -> BlockingError {
    BlockingError::new(
        BlockingErrorKind::Server,
        "the server does not say where its log ends",
        "switch the binary log on: log_bin=ON",
    )
}

pub(super) fn parse_position(name: &str, offset: u64) -> Result<(LogName, LogPlace), WorkError> {
    let wrong = |error: crate::position::LogNameError| {
        BlockingError::new(
            BlockingErrorKind::Server,
            error.to_string(),
            "name the log's files as servers usually do: log_bin=mysql-bin",
        )
    };
    let (log, file) = LogName::parse(name).map_err(wrong)?;
    Ok((log, LogPlace::new(file, offset)))
}

/// The end of each file of the server's log, in order.
pub async fn files(client: &SourceClient, conn: &mut Conn, log: &LogName) -> Result<Vec<LogPlace>, WorkError> {
    let rows: Vec<Row> = client.ask(conn.query("show binary logs")).await?;
    let file = |row: &Row| Some((row.get::<String, _>(0)?, row.get::<u64, _>(1)?));
    let mut files = Vec::new();
    for (name, size) in rows.iter().filter_map(file) {
        let (found, end) = parse_position(&name, size)?;
        if found != *log {
            let reason = format!("the server's log is named {name} and not {}", log.file(end.file));
            return Err(BlockingError::lost_log(reason).into());
        }
        files.push(end);
    }
    Ok(files)
}

pub fn is_maria(facts: &Facts) -> bool {
    facts.flavour() == Flavour::MariaDb
}
