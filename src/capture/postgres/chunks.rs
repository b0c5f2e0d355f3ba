//! Reads a table in chunks, each in a transaction of its own. None needs a slot, or waits for other transactions while it is open.
//!
//! Invariant: a chunk has rows only of relations that the log's follower watches, and the catalog was the same before and after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_runtime::clock::timer_instant;
use serde::Deserialize;
use tokio::task::JoinSet;

use super::connection::{PostgresConnection, unexpected, within};
use super::server::PostgresFacts;
use super::session::{PostgresSession, catalog_of, empty_without_identity};
use super::source::PostgresSource;
use super::table_rows::{give_way, guarded, read_rows};
use crate::blocking_error::WorkError;
use crate::checkpoint::DefinedTable;
use crate::chunks::key_bound::{DeclaredOrder, KeyBound, KeyCollation, chunk_order, shared_order};
use crate::chunks::seen_changes::SeenCommits;
use crate::interface::{ChunkRange, ChunkStart, SnapshotSink, SourceChunks, Work};
use crate::pgoutput::catalog::ServerCatalog;
use crate::pgoutput::fingerprint::TableFingerprint;
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::resume::{ServerRun, TableFingerprints};
use crate::pgoutput::row_queries::{ChunkQueries, select};
use crate::pgoutput::visibility::SeenTransactions;
use crate::position::LogPlace;
use crate::rows::captured_table::{CapturedTable, SchemaChoice};
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::rows_part::{PartTimes, RowsPart};
use crate::rows::table_names::TableName;

/// Of a statement for our locks. A chunk has usually ended by then, and its own lock timeout ends a deadlock.
const LONGEST_WAIT: Duration = Duration::from_millis(700);
/// Of one `[[table]]`. Each chunk locks and plans them all, so more are read in one transaction.
const MOST_TABLES: usize = 2_000;
const WRITER_POLL: Duration = Duration::from_millis(100);
/// The planner misjudges the filter on `tableoid`, and would sort the whole table instead of using its primary key.
const BEGIN: &str = "\
    begin read only isolation level repeatable read; \
    set local lock_timeout = '500ms'; set local enable_sort = off; set local jit = off; set local max_parallel_workers_per_gather = 0; \
    select json_build_array(pg_snapshot_xmax(now)::text::int8, array(select pg_snapshot_xip(now)::text::int8)) from pg_current_snapshot() now";

/// What the log's follower has last seen of the server.
pub struct StreamLook {
    pub run: ServerRun,
    pub visible: SeenTransactions,
    /// Above the commits of those.
    pub end: Lsn,
    pub fingerprints: Arc<TableFingerprints>,
}

pub struct PostgresChunks {
    source: PostgresSource,
    connection: PostgresConnection,
    run: ServerRun,
    captured: CapturedTable,
    /// Only rows of these times are read. Empty: all.
    times: Vec<PartTimes>,
    guard: JoinSet<WorkError>,
    open: Option<OpenChunk>,
    chosen_end: Option<KeyBound>,
}

#[derive(Deserialize)]
struct IndexedColumn {
    name: String,
    collation: String,
}

struct OpenChunk {
    visible: SeenTransactions,
    catalog: ServerCatalog,
    trees: Vec<TableTree>,
}

/// Gives the end that it has chosen.
async fn read_range(
    connection: &mut PostgresConnection,
    queries: &ChunkQueries<'_>,
    sink: &mut dyn SnapshotSink,
) -> Result<Option<KeyBound>, WorkError> {
    let ChunkQueries { catalog, trees, range, .. } = queries;
    let Some(end) = queries.end() else {
        return read_rows(connection, catalog, trees, &queries.rows(None), sink).await.map(|_| None);
    };
    let values: Option<Vec<serde_json::Value>> = connection.json(&end).await?;
    let until = values.map(|values| queries.bound(values).ok_or_else(unexpected)).transpose()?;
    let count = read_rows(connection, catalog, trees, &queries.rows(until.as_ref()), sink).await?;
    // As after a schema was renamed between the two queries. The sink would take the row at the limit for the chunk's end.
    if Some(count) >= range.limit {
        return Err(WorkError::Failed("its tables have more rows than their keys have shown".into()));
    }
    Ok(until)
}

/// A chunk that had to skip most rows of a partition would take long.
fn with_whole_partitions(
    mut times: BTreeSet<PartTimes>,
    look: Option<&StreamLook>,
    captured: &CapturedTable,
) -> Vec<PartTimes> {
    let partitions = look.and_then(|it| it.fingerprints.get(&*captured.table.name)).map(|it| it.times.values());
    let touched = partitions.into_iter().flatten().filter(|partition| times.iter().any(|it| it.overlaps(**partition)));
    times.extend(Vec::from_iter(touched.copied()));
    times.into_iter().collect()
}

impl PostgresChunks {
    pub async fn new(
        session: PostgresSession,
        mut captured: CapturedTable,
        part: Option<RowsPart>,
    ) -> Result<Self, WorkError> {
        let PostgresSession { source, connection, facts: PostgresFacts { run, pid, .. } } = session;
        let other = source.session().await?;
        if other.facts.run != run {
            return Err(WorkError::other_server());
        }
        let guard = JoinSet::from_iter([give_way(other.connection, pid, LONGEST_WAIT)]);
        let RowsPart { schemas, times } = part.unwrap_or_default();
        if !schemas.is_empty() {
            captured.schemas = SchemaChoice::Only(schemas);
        }
        let times = with_whole_partitions(times, source.looks.borrow().as_ref(), &captured);
        Ok(Self { source, connection, run, captured, times, guard, open: None, chosen_end: None })
    }

    /// A transaction that wrote before the table was published is never sent with those changes.
    async fn await_open_writes(&mut self) -> Result<(), WorkError> {
        let catalog = catalog_of(&mut self.connection, std::slice::from_ref(&self.captured)).await?;
        let oids = Vec::from_iter(catalog.relations.keys());
        let query = format!(
            "with locks as materialized (table pg_locks) \
             select coalesce(json_object_agg(own.transactionid, coalesce(own.pid, 0)), '{{}}') from locks own, locks written \
              where own.locktype = 'transactionid' and own.mode = 'ExclusiveLock' and own.virtualtransaction = written.virtualtransaction \
                and written.mode = 'RowExclusiveLock' and written.relation = any (array{oids:?}::oid[]) \
                and written.database = (select oid from pg_database where datname = current_database())"
        );
        // By the id of a transaction, its process. A prepared one has none.
        let mut writers: BTreeMap<String, u32> = self.connection.json(&query).await?;
        let deadline = timer_instant() + self.source.settings.answer.duration();
        while let Some((id, pid)) = writers.first_key_value() {
            if timer_instant() > deadline {
                let whose = if *pid == 0 {
                    format!("the prepared transaction {id}")
                } else {
                    format!("the transaction of process {pid}")
                };
                return Err(WorkError::Failed(format!(
                    "{whose} has written to the table, and has to end before it is read"
                )));
            }
            tokio::time::sleep(WRITER_POLL).await;
            let open: BTreeMap<String, u32> = self.connection.json(&query).await?;
            writers.retain(|id, _| open.contains_key(id));
        }
        Ok(())
    }

    async fn begin_chunk(&mut self) -> Result<ChunkStart, WorkError> {
        let Self { connection, source, captured, guard, .. } = self;
        let begin = async {
            let visible: SeenTransactions = connection.json(BEGIN).await?;
            let catalog = catalog_of(connection, std::slice::from_ref(captured)).await?;
            let trees = TableTree::all(&catalog, captured)?;
            let setup = source.setup(&catalog, &trees);
            setup.check_but_for(&empty_without_identity(connection, &setup).await?)?;
            let locks: String = trees.iter().map(|tree| select(&catalog, tree) + " limit 0;").collect();
            connection.query(&(locks + "set local statement_timeout = 0")).await?;
            let open = OpenChunk { visible, catalog, trees };
            Ok((open.start(connection, captured).await?, open))
        };
        let (start, open) = guarded(guard, begin).await?;
        self.open = Some(open);
        Ok(ChunkStart { estimated_rows: start.estimated_rows.filter(|_| self.times.is_empty()), ..start })
    }

    async fn read_chunk(&mut self, range: &ChunkRange, sink: &mut dyn SnapshotSink) -> Result<LogPlace, WorkError> {
        let OpenChunk { visible, catalog, trees } = self.open.take().expect("a chunk is begun before it is read");
        let Self { connection, source, captured, times, guard, chosen_end, .. } = self;
        let queries = ChunkQueries { catalog: &catalog, trees: &trees, range, time_column: captured.table.time, times };
        *chosen_end = guarded(guard, read_range(connection, &queries, sink)).await?;
        connection.query("rollback").await?;
        // A transaction's snapshot does not cover DDL: a table that was rewritten before it got its lock reads as empty.
        let own = TableFingerprint::new(&source.setup(&catalog, &trees), Lsn(0));
        let now = catalog_of(connection, std::slice::from_ref(captured)).await?;
        let checked = TableTree::all(&now, captured).map_err(|error| error.reason);
        let checked = checked.and_then(|trees| own.check_unchanged(&source.setup(&now, &trees)));
        checked.map_err(|reason| WorkError::Failed(format!("since the chunk began, {reason}")))?;
        let mut looks = source.looks.subscribe();
        let has_seen_it = |look: &StreamLook| {
            let followed = look.fingerprints.get(&*captured.table.name);
            look.run == self.run && look.visible.include(&visible) && followed.is_some_and(|it| it.includes(&own))
        };
        let look = async {
            let look = looks.wait_for(|look| look.as_ref().is_some_and(has_seen_it)).await;
            look.ok().and_then(|look| Some(look.as_ref()?.end.place())).ok_or_else(WorkError::silence)
        };
        let end = within(source.settings.answer.duration(), look).await;
        end.map_err(|_| WorkError::Failed("the log's follower has not seen the table as it was read".into()))
    }
}

impl OpenChunk {
    async fn start(
        &self,
        connection: &mut PostgresConnection,
        captured: &CapturedTable,
    ) -> Result<ChunkStart, WorkError> {
        let Self { visible, catalog, trees } = self;
        let oids = Vec::from_iter(trees.iter().flat_map(|tree| &tree.relations));
        // A table's key says nothing of those that inherit from it.
        let has_one_key = |tree: &&TableTree| {
            tree.relations.iter().all(|oid| *oid == tree.root || catalog.relations[oid].is_partition)
        };
        let keyed = trees.iter().filter(has_one_key).filter(|_| trees.len() <= MOST_TABLES);
        let roots = Vec::from_iter(keyed.map(|tree| tree.root));
        let query = format!(
            "select json_build_array( \
                (select coalesce(json_object_agg(indrelid, array( \
                            select json_build_array(attname, attcollation::regcollation) \
                              from unnest(indkey::int2[]) with ordinality part (number, place), pg_attribute \
                             where place <= indnkeyatts and attrelid = indrelid and attnum = number order by place)), '{{}}') \
                   from pg_index where indrelid = any (array{roots:?}::oid[]) and indisprimary and indisvalid), \
                (select sum(reltuples::int8) from pg_class where oid = any (array{oids:?}::oid[]) and relkind = 'r' and reltuples > 0))"
        );
        let (primary_keys, estimated_rows): (BTreeMap<u32, Vec<IndexedColumn>>, _) = connection.json(&query).await?;
        let order_of = |tree: &TableTree| {
            let columns = &catalog.relations[&tree.root].columns;
            let key = primary_keys.get(&tree.root).map_or(&[][..], Vec::as_slice);
            let declared_order = |declared: &DeclaredColumn| {
                let name = key.iter().find(|it| it.name == declared.name)?.collation.clone();
                match catalog.type_name(columns.iter().find(|it| it.name == declared.name)?)? {
                    "uuid" => Some(DeclaredOrder::Uuid),
                    // The operators of `citext` depend on the role's `search_path`.
                    "text" | "varchar" | "bpchar" => {
                        Some(DeclaredOrder::Collated(KeyCollation { name, charset: None }))
                    }
                    _ => None,
                }
            };
            let names = Vec::from_iter(key.iter().map(|it| it.name.clone()));
            chunk_order(&captured.table, &tree.mapping, &names, declared_order)
        };
        let order = shared_order(trees.iter().map(order_of));
        Ok(ChunkStart { seen: SeenCommits::Transactions(visible.clone()), order, estimated_rows })
    }
}

impl SourceChunks for PostgresChunks {
    fn await_writers(&mut self) -> Work<'_, ()> {
        Box::pin(self.await_open_writes())
    }

    fn begin(&mut self) -> Work<'_, ChunkStart> {
        Box::pin(self.begin_chunk())
    }

    fn read<'a>(&'a mut self, range: &'a ChunkRange, sink: &'a mut dyn SnapshotSink) -> Work<'a, LogPlace> {
        Box::pin(self.read_chunk(range, sink))
    }

    fn chosen_end(&self) -> Option<KeyBound> {
        self.chosen_end.clone()
    }

    fn confirm<'a>(&'a mut self, _: &'a [DefinedTable]) -> Work<'a, Option<TableName>> {
        Box::pin(async { self.connection.query("select").await.map(|_| None) })
    }
}
