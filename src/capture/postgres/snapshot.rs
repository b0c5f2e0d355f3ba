//! Reads the existing rows of several tables in one transaction, while other clients go on writing.
//!
//! A transaction's snapshot does not cover DDL: a table that is rewritten after it began reads as empty, and an enum has its newest
//! labels. So its catalog is compared with the present one, before and after the rows are read.
//!
//! Invariant: rows and fingerprints are of one LSN.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::connection::PostgresConnection;
use super::partition_times::partition_times;
use super::server::PostgresFacts;
use super::session::{PostgresSession, catalog_of, empty_without_identity};
use super::source::PostgresSource;
use super::table_rows::{give_way, guarded, read_rows};
use crate::blocking_error::WorkError;
use crate::checkpoint::{DefinedTable, Resume};
use crate::interface::{SnapshotPurpose, SnapshotSink, SourceSnapshot, Work};
use crate::pgoutput::catalog::ServerCatalog;
use crate::pgoutput::fingerprint::TableFingerprint;
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::resume::{LastRead, TableFingerprints, WalResume};
use crate::pgoutput::row_queries::select;
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;

/// Of a statement for our locks. The snapshot has to end well before the server looks for deadlocks.
const LONGEST_WAIT: Duration = Duration::from_millis(300);

pub struct PostgresSnapshot {
    source: PostgresSource,
    connection: PostgresConnection,
    facts: PostgresFacts,
    lsn: Lsn,
    catalog: ServerCatalog,
    tables: Vec<CapturedTable>,
    /// By `[[table]]`.
    trees: Vec<Vec<TableTree>>,
    fingerprints: TableFingerprints,
    /// Runs by itself, since reading may stand still for mq.
    guard: JoinSet<WorkError>,
}

impl PostgresSnapshot {
    pub async fn begin(
        session: &PostgresSession,
        tables: Vec<CapturedTable>,
        purpose: SnapshotPurpose,
    ) -> Result<Self, WorkError> {
        let source = session.source.clone();
        let (mut connection, facts) = source.replication(&session.facts).await?;
        if purpose != SnapshotPurpose::Verification {
            source.slot.ensure(&mut connection, &facts).await?;
        } else if facts.slot.as_ref().is_none_or(|slot| slot.reader.is_none()) {
            return Err(WorkError::other_server());
        }
        let exact = match purpose {
            SnapshotPurpose::Definitions => None,
            _ => Some(source.slot.begin_snapshot(&mut connection, facts.pid).await?),
        };
        let (catalog, mut trees) = (catalog_of(&mut connection, &tables).await?, Vec::new());
        let lsn = match exact {
            Some(lsn) => lsn,
            None => connection.json("select pg_current_wal_flush_lsn() - '0/0'").await?,
        };
        let mut fingerprints = TableFingerprints::new();
        for captured in &tables {
            let found = TableTree::all(&catalog, captured)?;
            let setup = source.setup(&catalog, &found);
            setup.check_but_for(&empty_without_identity(&mut connection, &setup).await?)?;
            let mut fingerprint = TableFingerprint::new(&setup, lsn);
            fingerprint.times = partition_times(&mut connection, &catalog, captured, &found).await?;
            if captured.table.history.archives() {
                fingerprint.note_publication(&setup);
            }
            fingerprints.insert(captured.table.name.to_string(), fingerprint);
            trees.push(found);
        }
        Ok(Self { source, connection, facts, lsn, catalog, tables, trees, fingerprints, guard: JoinSet::new() })
    }

    /// `other`: a second connection to the server.
    pub async fn lock(&mut self, other: PostgresConnection) -> Result<(), WorkError> {
        self.guard.spawn(give_way(other, self.facts.pid, LONGEST_WAIT));
        // If we gave up first, the server would go on waiting, with the locks that it has.
        let mut sql = format!("set statement_timeout = {};", self.source.settings.answer.0 / 2);
        sql.extend(self.trees.iter().flatten().map(|tree| select(&self.catalog, tree) + " limit 0;"));
        sql += "set statement_timeout = 0";
        let locked = guarded(&mut self.guard, async { self.connection.query(&sql).await.map(drop) }).await;
        locked.map_err(|error| WorkError::Failed(format!("the tables cannot be read now: {}", error.to_text())))?;
        self.check_unchanged().await
    }

    async fn check_unchanged(&self) -> Result<(), WorkError> {
        let now = catalog_of(&mut self.source.client.connect().await?, &self.tables).await?;
        for captured in &self.tables {
            let trees = TableTree::all(&now, captured).map_err(|error| error.reason);
            let fingerprint = &self.fingerprints[&*captured.table.name];
            let checked = trees.and_then(|trees| fingerprint.check(&self.source.setup(&now, &trees)));
            checked.map_err(|reason| WorkError::Failed(format!("since the snapshot began, {reason}")))?;
        }
        Ok(())
    }
}

impl SourceSnapshot for PostgresSnapshot {
    fn place(&self) -> LogPlace {
        self.lsn.place()
    }

    fn resume(&mut self) -> Work<'_, Resume> {
        let defined = |tree: &TableTree| DefinedTable {
            name: self.catalog.relations[&tree.root].name.clone(),
            definition: tree.mapping.trimmed(),
            since: self.place().position(),
        };
        let (run, last) = (self.facts.run.clone(), LastRead::Snapshot(self.lsn));
        Box::pin(std::future::ready(Ok(Resume {
            place: self.place(),
            tables: Arc::new(self.trees.iter().flatten().map(defined).collect()),
            wal: Some(WalResume { run, last, tables: Arc::new(self.fingerprints.clone()), released: Vec::new() }),
            ..Resume::default()
        })))
    }

    fn read<'a>(&'a mut self, table: usize, sink: &'a mut dyn SnapshotSink, _: bool) -> Work<'a, ()> {
        Box::pin(async move {
            for tree in &self.trees[table] {
                let query = select(&self.catalog, tree);
                let rows = read_rows(&mut self.connection, &self.catalog, std::slice::from_ref(tree), &query, sink);
                guarded(&mut self.guard, rows).await?;
            }
            Ok(())
        })
    }

    fn end(mut self: Box<Self>) -> Work<'static, ()> {
        Box::pin(async move {
            self.check_unchanged().await?;
            // All rows are read, so it does not matter whether the guard was faster.
            let _ = self.connection.query("rollback").await;
            Ok(())
        })
    }
}
