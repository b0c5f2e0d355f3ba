//! A PostgreSQL database as a source.
//!
//! Invariant: `doctor` makes the checks that capture makes, and changes nothing.

use std::sync::Arc;

use holdfast_runtime::clock::Clock;
use tokio::sync::watch;

use super::chunks::StreamLook;
use super::client::PostgresClient;
use super::connection::PostgresConnection;
use super::server::PostgresFacts;
use super::session::PostgresSession;
use super::slot::SourceSlot;
use crate::blocking_error::{BlockingError, WorkError};
use crate::checkpoint::Resume;
use crate::interface::{ChangeSource, FitFor, RetainedLog, SourceSession, Work};
use crate::pgoutput::catalog::ServerCatalog;
use crate::pgoutput::fingerprint::TableFingerprint;
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::setup::TableSetup;
use crate::rows::captured_table::CapturedTable;
use crate::settings::Settings;
use crate::source_settings::SourceSettings;

#[derive(Clone)]
pub struct PostgresSource {
    pub(super) client: PostgresClient,
    pub(super) settings: Arc<Settings>,
    pub(super) clock: Clock,
    pub(super) publication: String,
    pub(super) slot: Arc<SourceSlot>,
    /// For the chunks that are read beside the log.
    pub(super) looks: watch::Sender<Option<StreamLook>>,
    /// Its tables may be read.
    pub(super) can_read: bool,
}

impl PostgresSource {
    pub fn new(
        source: &SourceSettings,
        password: Option<&str>,
        settings: Arc<Settings>,
        clock: Clock,
    ) -> Result<Self, BlockingError> {
        Ok(Self {
            client: PostgresClient::new(source, password, settings.clone())?,
            publication: source.publication().to_owned(),
            slot: Arc::new(SourceSlot::new(source.slot(), settings.answer.duration())),
            looks: watch::Sender::new(None),
            can_read: source.snapshot,
            settings,
            clock,
        })
    }

    pub(super) async fn session(&self) -> Result<PostgresSession, WorkError> {
        let mut connection = self.client.connect().await?;
        let facts = PostgresFacts::ask(&mut connection, &self.slot.name).await?;
        Ok(PostgresSession { source: self.clone(), connection, facts })
    }

    /// A replication connection to the very server that has given these facts.
    pub(super) async fn replication(
        &self,
        of: &PostgresFacts,
    ) -> Result<(PostgresConnection, PostgresFacts), WorkError> {
        let mut connection = self.client.connect_for_replication().await?;
        let facts = PostgresFacts::ask(&mut connection, &self.slot.name).await?;
        match (&facts.identity, &facts.run) == (&of.identity, &of.run) {
            true => Ok((connection, facts)),
            false => Err(WorkError::other_server()),
        }
    }

    pub(super) fn setup<'a>(&'a self, catalog: &'a ServerCatalog, trees: &'a [TableTree]) -> TableSetup<'a> {
        TableSetup { catalog, publication: &self.publication, trees }
    }
}

impl ChangeSource for PostgresSource {
    fn connect(&self) -> Work<'_, Box<dyn SourceSession>> {
        Box::pin(async {
            let session = self.session().await?;
            session.facts.check(&self.slot.name)?;
            // A slot that is there does more harm if it is not read.
            if session.facts.slot.is_none() {
                session.facts.check_log_limit()?;
            }
            Ok(Box::new(session) as _)
        })
    }

    fn check<'a>(&'a self, tables: &'a [CapturedTable], _: bool) -> Work<'a, (String, Vec<String>)> {
        Box::pin(async move {
            let mut session = self.session().await?;
            let facts = session.facts.clone();
            let server = [facts.check(&self.slot.name), facts.check_log_limit(), facts.check_free_slots()];
            let mut wrong = Vec::from_iter(server.into_iter().filter_map(Result::err));
            for checked in
                [self.replication(&facts).await.map(drop), session.examine(tables, FitFor::FirstReading).await]
            {
                match checked {
                    Err(WorkError::Blocked(error)) => wrong.push(error),
                    Err(error) if wrong.is_empty() => return Err(error),
                    _ => {}
                }
            }
            BlockingError::all(wrong)?;
            let advice = [session.advice_on_kept_rows(tables).await?, facts.advice(&self.slot.name)].concat();
            Ok((format!("PostgreSQL {}", facts.version), advice))
        })
    }

    fn knows_parts(&self, resume: &Resume, table: &str) -> bool {
        resume.wal.as_ref().and_then(|wal| wal.tables.get(table)).is_some_and(TableFingerprint::knows_parts)
    }

    fn retained_log(&self) -> Work<'_, Option<RetainedLog>> {
        Box::pin(async {
            let facts = self.session().await?.facts;
            let kept = facts.slot.as_ref().and_then(|slot| slot.keeps_from).zip(facts.end);
            let bytes = kept.map_or(0, |(from, end)| end.0.saturating_sub(from.0));
            let warning = match facts.keep_bytes {
                None => kept.and(facts.check_log_limit().err()).map(|error| error.to_string()),
                Some(most) => (bytes > most / 2).then(|| {
                    format!(
                        "the replication slot {} keeps over half of max_slot_wal_keep_size ({} MiB); beyond it, the server removes \
                         log that was not read. Look for a long transaction and for other incidents, or raise the limit",
                        self.slot.name,
                        most >> 20
                    )
                }),
            };
            Ok(Some(RetainedLog { bytes, warning }))
        })
    }

    fn remove(&self) -> Work<'_, ()> {
        Box::pin(async {
            let PostgresSession { mut connection, facts, .. } = self.session().await?;
            self.slot.remove(&mut connection, &facts).await
        })
    }
}
