//! Reads the existing rows of tables, while other clients go on writing.
//!
//! A transaction's snapshot does not cover DDL: a table that is rewritten after it began reads as empty, and an enum has its newest
//! labels. So its catalog is compared with the present one, before and after the rows are read.
//!
//! Invariant: rows and fingerprints are of one LSN. A statement that waits for our locks ends the snapshot, since the shop's queries wait behind it.

use std::sync::Arc;
use std::time::Duration;

use postgres_protocol::escape::escape_identifier;
use postgres_protocol::message::frontend;
use tokio::task::JoinSet;

use super::connection::{PostgresConnection, PostgresRefusal, unexpected, within};
use super::server::PostgresFacts;
use super::session::{PostgresSession, catalog_of, empty_without_identity};
use super::source::PostgresSource;
use crate::blocking_error::WorkError;
use crate::checkpoint::{DefinedTable, Resume};
use crate::interface::{SnapshotSink, SourceSnapshot, Work};
use crate::pgoutput::catalog::{ServerCatalog, qualified};
use crate::pgoutput::fingerprint::TableFingerprint;
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::message::WireBytes;
use crate::pgoutput::resume::{LastRead, TableFingerprints, WalResume};
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::SourceCell;

const PROBE_EVERY: Duration = Duration::from_millis(200);
/// A scan of dead rows sends nothing. That the server is alive is known from the guard.
const LONGEST_SILENCE: Duration = Duration::from_secs(600);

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

/// Ends the process once a statement has waited for it for a moment: sooner than the server looks for deadlocks.
/// `create index concurrently` on any table waits for all older transactions, by their virtual ids.
async fn give_way(mut connection: PostgresConnection, pid: u32) -> WorkError {
    let query = format!(
        "select coalesce(relation::regclass::text, 'older transactions'), pg_terminate_backend({pid}) from pg_locks \
          where case when not granted and locktype in ('relation', 'virtualxid') \
                      and waitstart < clock_timestamp() - interval '300 ms' \
                     then {pid} = any (pg_blocking_pids(pid)) end limit 1"
    );
    loop {
        tokio::time::sleep(PROBE_EVERY).await;
        match connection.query(&query).await.as_deref() {
            Ok([]) => {}
            Ok([what, ..]) => return WorkError::Failed(format!("it gave way to a statement that waits for {what}")),
            Err(error) => return error.clone(),
        }
    }
}

/// If the guard has ended the work, its reason is the one to give.
async fn guarded(
    guard: &mut JoinSet<WorkError>,
    work: impl Future<Output = Result<(), WorkError>>,
) -> Result<(), WorkError> {
    let work = async {
        let result = work.await;
        if result.is_err() {
            tokio::time::sleep(PROBE_EVERY).await;
        }
        result
    };
    tokio::select! {
        biased;
        Some(Ok(reason)) = guard.join_next() => Err(reason),
        result = work => result,
    }
}

fn select(catalog: &ServerCatalog, tree: &TableTree) -> String {
    let root = &catalog.relations[&tree.root];
    let columns = Vec::from_iter(tree.columns(root).map(|column| escape_identifier(&column.name))).join(", ");
    // No lock of ours keeps a partition from being attached.
    match (qualified(&root.name), &tree.relations[..]) {
        (table, [_]) => format!("select {columns} from only {table}"),
        (table, oids) => format!("select {columns} from {table} where tableoid = any (array{oids:?}::oid[])"),
    }
}

impl PostgresSnapshot {
    pub async fn begin(
        session: &PostgresSession,
        tables: Vec<CapturedTable>,
        verifies: bool,
    ) -> Result<Self, WorkError> {
        let source = session.source.clone();
        let (mut connection, facts) = source.replication(&session.facts).await?;
        if !verifies {
            source.slot.ensure(&mut connection, &facts).await?;
        } else if facts.slot.as_ref().is_none_or(|slot| slot.reader.is_none()) {
            return Err(WorkError::other_server());
        }
        let lsn = source.slot.begin_snapshot(&mut connection, facts.pid).await?;
        let (catalog, mut trees) = (catalog_of(&mut connection, &tables).await?, Vec::new());
        let mut fingerprints = TableFingerprints::new();
        for captured in &tables {
            let found = TableTree::all(&catalog, captured)?;
            let setup = source.setup(&catalog, &found);
            setup.check_but_for(&empty_without_identity(&mut connection, &setup).await?)?;
            fingerprints.insert(captured.table.name.to_string(), TableFingerprint::new(&setup, lsn));
            trees.push(found);
        }
        Ok(Self { source, connection, facts, lsn, catalog, tables, trees, fingerprints, guard: JoinSet::new() })
    }

    /// `other`: a second connection to the server.
    pub async fn lock(&mut self, other: PostgresConnection) -> Result<(), WorkError> {
        self.guard.spawn(give_way(other, self.facts.pid));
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

async fn read_rows(
    connection: &mut PostgresConnection,
    (catalog, tree): (&ServerCatalog, &TableTree),
    sink: &mut dyn SnapshotSink,
) -> Result<(), WorkError> {
    let (root, mut count) = (&catalog.relations[&tree.root], 0u64);
    let forms = Vec::from_iter(tree.columns(root).filter_map(|column| catalog.form(column)));
    connection.send(|frame| frontend::query(&select(catalog, tree), frame)).await?;
    loop {
        let frames = within(LONGEST_SILENCE, connection.frames()).await?;
        let (mut rest, mut cells) = (WireBytes(&frames), Vec::new());
        while let Some((tag, mut body)) = rest.frame() {
            match tag {
                b'D' => {
                    body.u16().ok_or_else(unexpected)?;
                    cells.clear();
                    for (form, _) in &forms {
                        cells.push(
                            body.field().ok_or_else(unexpected)?.map_or(SourceCell::Null, |text| form.cell(text)),
                        );
                    }
                    count += 1;
                    if sink.push(&root.name, &tree.mapping.used, &cells) {
                        sink.flush().await?;
                    }
                }
                // Its first column's table. A schema can be renamed without waiting for our locks.
                b'T' if body.u16().and(body.text()).and(body.u32()) != Some(tree.root) => {
                    return Err(WorkError::Failed(format!(
                        "{} is another table than when the snapshot began",
                        root.name
                    )));
                }
                b'C' if body.text() != Some(format!("SELECT {count}")) => return Err(unexpected()),
                b'E' => return Err(PostgresRefusal::parse(body).into()),
                b'Z' => return sink.flush().await,
                _ => {}
            }
        }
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
                guarded(&mut self.guard, read_rows(&mut self.connection, (&self.catalog, tree), sink)).await?;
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
