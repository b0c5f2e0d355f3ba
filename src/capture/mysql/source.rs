//! A MySQL or MariaDB server as a source.
//!
//! Invariant: `doctor` makes the checks that capture makes.

use std::sync::Arc;

use holdfast_runtime::clock::Clock;
use mysql_async::Conn;

use super::log_stream::{self, LogStream};
use super::server::{self, Facts, Flavour};
use super::session::ServerSession;
use super::write_pause::WritePause;
use super::{SourceClient, key_actions, tables};
use crate::binlog::unsure_labels::UnsureLabels;
use crate::blocking_error::{BlockingError, WorkError};
use crate::interface::{ChangeSource, FitFor, SourceSession, Work};
use crate::position::{LogName, LogPlace};
use crate::rows::captured_table::CapturedTable;
use crate::settings::Settings;
use crate::source_settings::SourceSettings;

#[derive(Clone)]
pub struct MysqlSource {
    pub(super) client: SourceClient,
    pub(super) settings: Arc<Settings>,
    pub(super) clock: Clock,
    /// Its tables may be read.
    pub(super) can_read: bool,
    server_id: u32,
}

impl MysqlSource {
    pub fn new(
        source: &SourceSettings,
        password: Option<&str>,
        settings: Arc<Settings>,
        clock: Clock,
    ) -> Result<Self, BlockingError> {
        let client = SourceClient::new(source, password, &settings)?;
        Ok(Self { client, settings, clock, can_read: source.snapshot, server_id: source.server_id() })
    }

    pub(super) async fn session(&self) -> Result<ServerSession, WorkError> {
        let mut conn = self.client.connect().await?;
        let facts = super::facts(&self.client, &mut conn).await?;
        Ok(ServerSession { source: self.clone(), conn, facts })
    }

    pub(super) fn check_server(&self, facts: &Facts) -> Result<(), BlockingError> {
        server::check(facts, self.server_id, self.settings.log_kept)
    }

    pub(super) async fn stream(&self, conn: Conn, log: &LogName, place: LogPlace) -> Result<LogStream, WorkError> {
        log_stream::open(&self.client, conn, self.server_id, (log, place), &self.settings).await
    }
}

impl ChangeSource for MysqlSource {
    fn connect(&self) -> Work<'_, Box<dyn SourceSession>> {
        Box::pin(async {
            let session = self.session().await?;
            self.check_server(&session.facts)?;
            Ok(Box::new(session) as _)
        })
    }

    fn check<'a>(&'a self, tables: &'a [CapturedTable], may_lock: bool) -> Work<'a, (String, Vec<String>)> {
        Box::pin(async move {
            let (mut session, mut loose, mut names, mut notes) =
                (self.session().await?, Vec::new(), Vec::new(), Vec::new());
            for captured in tables {
                let (found, actions) = session.examine(captured, FitFor::FirstReading).await?;
                notes.extend(key_actions::advice(captured, &actions, self.can_read));
                for table in found {
                    loose.extend(
                        tables::loose_texts(&self.client, &mut session.conn, &table, &table.mapping(captured)?).await?,
                    );
                    notes.extend(
                        UnsureLabels::new(&table.name, &table.mapping(captured)?).advice().filter(|_| self.can_read),
                    );
                    names.push(table.name);
                }
            }
            self.check_server(&session.facts)?;
            if may_lock && self.can_read && session.facts.flavour() == Flavour::MySql && !names.is_empty() {
                WritePause::begin(&self.client, &names, &self.settings).await?.end(&self.client).await?;
            }
            Ok((session.facts.product(), [server::advice(&session.facts, &loose), notes].concat()))
        })
    }
}
