//! A connection to a source's server, with what the server has said of itself.
//!
//! Invariant: a table that the user cannot see is never taken for one that is gone.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::position::Position;
use mysql_async::Conn;
use tracing::warn;

use super::chunks::MysqlChunks;
use super::failover::place_after;
use super::log::MysqlLog;
use super::log_check::{check_same_log, identity_at};
use super::log_end_poller::ask_replication;
use super::replication::PrimaryTime;
use super::server::{Facts, Flavour, TableFacts};
use super::snapshot::MysqlSnapshot;
use super::source::MysqlSource;
use super::tables::{self, FoundTable};
use super::{LogEnd, key_actions, key_collations, maria_gtids};
use crate::binlog::source_tables::DefinedTable;
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::cascade::rule::KeyActions;
use crate::checkpoint::LogCheckpoint;
use crate::checkpoint::resume::Resume;
use crate::chunks::key_bound::KeyCollation;
use crate::interface::{
    FitFor, FollowedTable, Published, SnapshotPurpose, SourceChunks, SourceLog, SourceSession, SourceSnapshot, Work,
};
use crate::join::key_match::KeyMatch;
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::rows_part::RowsPart;
use crate::rows::table_names::{NameCase, TableName};

/// For a replica to show that it is current.
const REPLICA_LOOKS: u32 = 55;
const REPLICA_PAUSE: Duration = Duration::from_millis(100);

pub struct ServerSession {
    pub source: MysqlSource,
    pub conn: Conn,
    pub facts: Facts,
}

impl ServerSession {
    pub async fn tables_of(&mut self, captured: &CapturedTable, all_named: bool) -> Result<Vec<FoundTable>, WorkError> {
        tables::find(&self.source.client, &mut self.conn, captured, self.facts.name_case(), all_named).await
    }

    /// Adds the tables to `facts`, with those whose log they depend on.
    pub async fn examine(
        &mut self,
        captured: &CapturedTable,
        purpose: FitFor,
    ) -> Result<(Vec<FoundTable>, KeyActions), WorkError> {
        let found = self.tables_of(captured, purpose == FitFor::FirstReading).await?;
        for table in found.iter().filter(|_| purpose != FitFor::Following) {
            table.mapping(captured)?;
            if self.source.can_read {
                tables::exists(&self.source.client, &mut self.conn, &table.name).await?;
            }
        }
        let actions = key_actions::find(self, captured, &found).await?;
        let watched = actions.watched.iter().map(|it| (&it.name, "InnoDB"));
        let all = found.iter().map(|it| (&it.name, &*it.engine)).chain(watched);
        self.facts.tables.extend(all.map(|(name, engine)| TableFacts { name: name.clone(), engine: engine.into() }));
        Ok((found, actions))
    }

    async fn definitions(
        &mut self,
        tables: &[CapturedTable],
        since: Position,
    ) -> Result<Arc<Vec<DefinedTable>>, WorkError> {
        let mut all = Vec::new();
        for captured in tables {
            all.extend(tables::defined(captured, &self.tables_of(captured, false).await?, since)?);
        }
        Ok(Arc::new(all))
    }
}

/// Without tables. `end`: the furthest place that is used.
pub async fn resume_at(source: &MysqlSource, facts: &Facts, from: &LogEnd, end: LogPlace) -> Result<Resume, WorkError> {
    // On a connection of its own: the query may take long, and a timeout must not cost a snapshot its connection.
    let query = async { super::gtids(&source.client, &mut source.client.connect().await?, facts, from).await };
    let gtids = query.await.unwrap_or_else(|trouble| {
        warn!(?trouble, "cannot read the server's GTIDs, so its tables are read again after a failover");
        None
    });
    let identity = Some(identity_at(source, &from.log, end).await?);
    Ok(Resume { log: from.log.clone(), place: from.place, gtids, identity, ..Resume::default() })
}

impl SourceSession for ServerSession {
    fn server(&self) -> String {
        self.facts.identity()
    }

    fn name_case(&self) -> NameCase {
        self.facts.name_case()
    }

    fn is_replica(&self) -> bool {
        self.facts.replication.is_configured()
    }

    fn inspect<'a>(&'a mut self, table: &'a CapturedTable, purpose: FitFor) -> Work<'a, KeyActions> {
        Box::pin(async move {
            self.facts.tables.clear();
            let (_, actions) = self.examine(table, purpose).await?;
            self.source.check_server(&self.facts)?;
            Ok(actions)
        })
    }

    fn compare_texts<'a>(
        &'a mut self,
        collation: &'a KeyCollation,
        bound: &'a str,
        texts: &'a [String],
    ) -> Work<'a, Vec<Ordering>> {
        Box::pin(key_collations::compare_texts(self, collation, bound, texts))
    }

    fn key_match<'a>(&'a mut self, table: &'a CapturedTable) -> Work<'a, KeyMatch> {
        Box::pin(key_collations::find(self, table))
    }

    fn check_readable<'a>(&'a mut self, names: &'a BTreeSet<TableName>) -> Work<'a, ()> {
        Box::pin(async move {
            for name in names {
                tables::exists(&self.source.client, &mut self.conn, name).await?;
            }
            Ok(())
        })
    }

    fn check_log<'a>(&'a mut self, from: &'a Resume, published: Published<'a>) -> Work<'a, ()> {
        Box::pin(check_same_log(self, from, published))
    }

    fn check_current(&mut self, at_ms: i64, is_promoted: bool) -> Work<'_, ()> {
        Box::pin(async move {
            let mut time = PrimaryTime::default();
            for _ in 0..REPLICA_LOOKS {
                let now_ms = self.source.clock.now_ms();
                self.facts.replication = ask_replication(&self.source.client, &mut self.conn, &self.facts).await?;
                if time.observe(now_ms, self.facts.replication, is_promoted) >= Some(at_ms) {
                    return Ok(());
                }
                tokio::time::sleep(REPLICA_PAUSE).await;
            }
            let remedy = self.facts.replication.trouble(is_promoted).unwrap_or("it is read once it has caught up");
            Err(BlockingError::new(BlockingErrorKind::Server, "the server lacks transactions of its primary", remedy)
                .into())
        })
    }

    fn log_end<'a>(&'a mut self, tables: &'a [CapturedTable]) -> Work<'a, Resume> {
        Box::pin(async move {
            let end = super::log_end(&self.source.client, &mut self.conn, self.facts.log_end_query()).await?;
            let resume = resume_at(&self.source, &self.facts, &end, end.place).await?;
            Ok(Resume { tables: self.definitions(tables, end.place.position()).await?, ..resume })
        })
    }

    fn find<'a>(&'a mut self, read: &'a Resume, tables: &'a [CapturedTable]) -> Work<'a, Resume> {
        Box::pin(async move {
            let unnamed =
                || BlockingError::lost_log("the url leads to another server, and the transactions have no GTIDs");
            let (log, place) = place_after(self, read.gtids.as_ref().ok_or_else(unnamed)?).await?;
            let (identity, mut defined) = (Some(identity_at(&self.source, &log, place).await?), Vec::new());
            // One that does not fit differs from what was read.
            for captured in tables {
                match self.definitions(std::slice::from_ref(captured), Position::ZERO).await {
                    Err(WorkError::Blocked(_)) => {}
                    found => defined.extend_from_slice(&found?),
                }
            }
            let (tables, gtids) = (Arc::new(defined), read.gtids.clone());
            Ok(Resume { log, place, skip_to: Position::ZERO, tables, gtids, identity, is_promoted: true, wal: None })
        })
    }

    fn skip<'a>(&'a mut self, mut from: Resume, place: LogPlace, tables: &'a [CapturedTable]) -> Work<'a, Resume> {
        Box::pin(async move {
            if place != from.place {
                // The transactions before that place are not those that were read.
                from.gtids = match self.facts.flavour() {
                    Flavour::MariaDb => maria_gtids(&self.source.client, &mut self.conn, &from.log, place).await?,
                    Flavour::MySql => None,
                };
            }
            Ok(Resume { place, tables: self.definitions(tables, Position::ZERO).await?, ..from })
        })
    }

    fn snapshot(
        self: Box<Self>,
        tables: Vec<CapturedTable>,
        purpose: SnapshotPurpose,
    ) -> Work<'static, Box<dyn SourceSnapshot>> {
        let yields = purpose == SnapshotPurpose::Verification;
        Box::pin(async move { Ok(Box::new(MysqlSnapshot::begin(*self, tables, yields).await?) as _) })
    }

    fn chunks(self: Box<Self>, table: CapturedTable, _: Option<RowsPart>) -> Work<'static, Box<dyn SourceChunks>> {
        Box::pin(async move { Ok(Box::new(MysqlChunks::new(*self, table)) as _) })
    }

    fn log(&self, at: &LogCheckpoint, tables: Vec<FollowedTable>) -> Result<Box<dyn SourceLog>, BlockingError> {
        Ok(Box::new(MysqlLog::new(self, at, tables)?))
    }
}
