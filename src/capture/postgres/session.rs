//! A connection to a source's database, with what its server has said of itself.
//!
//! Invariant: it locks no table. Every role sees the whole catalog, so no table is taken for one that is gone.

use std::cmp::Ordering;

use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::changed_part;
use super::chunks::PostgresChunks;
use super::connection::PostgresConnection;
use super::log::PostgresLog;
use super::server::PostgresFacts;
use super::snapshot::PostgresSnapshot;
use super::source::PostgresSource;
use crate::blocking_error::{BlockingError, WorkError};
use crate::cascade::rule::KeyActions;
use crate::checkpoint::pending::ChangedPart;
use crate::checkpoint::{LogCheckpoint, Resume};
use crate::chunks::key_bound::KeyCollation;
use crate::interface::{
    FitFor, FollowedTable, PartCause, Published, SnapshotPurpose, SourceChunks, SourceLog, SourceSession,
    SourceSnapshot, Work,
};
use crate::join::key_match::{KeyMatch, TextKey, text_keys};
use crate::kept::layout::RowKey;
use crate::pgoutput::catalog::{ServerCatalog, qualified};
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::resume::other_log;
use crate::pgoutput::row_queries::comparison;
use crate::pgoutput::setup::TableSetup;
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::rows_part::RowsPart;
use crate::rows::table_names::NameCase;

pub struct PostgresSession {
    pub source: PostgresSource,
    pub connection: PostgresConnection,
    pub facts: PostgresFacts,
}

pub async fn catalog_of(
    connection: &mut PostgresConnection,
    tables: &[CapturedTable],
) -> Result<ServerCatalog, WorkError> {
    connection.json(&ServerCatalog::query(tables.iter().flat_map(|it| &it.patterns))).await
}

/// Tools make partitions and tenants' tables ahead of time, and those inherit no identity.
/// That is an incident, and stops nothing until they have rows.
pub async fn empty_without_identity(
    connection: &mut PostgresConnection,
    setup: &TableSetup<'_>,
) -> Result<Vec<u32>, WorkError> {
    let oids = setup.parts_without_identity();
    if oids.is_empty() {
        return Ok(oids);
    }
    let query = format!(
        "select coalesce(json_agg(part::int8), '[]') from unnest(array{oids:?}::oid[]) part where pg_relation_size(part) = 0"
    );
    connection.json(&query).await
}

/// The relations that need no identity yet.
async fn excused(
    connection: &mut PostgresConnection,
    setup: &TableSetup<'_>,
    purpose: FitFor,
) -> Result<Vec<u32>, WorkError> {
    match purpose {
        FitFor::FirstReading => Ok(Vec::new()),
        FitFor::ReadingAgain | FitFor::Following => empty_without_identity(connection, setup).await,
    }
}

impl PostgresSession {
    pub async fn advice_on_kept_rows(&mut self, tables: &[CapturedTable]) -> Result<Vec<String>, WorkError> {
        let (catalog, mut advice) = (catalog_of(&mut self.connection, tables).await?, Vec::new());
        for captured in tables {
            advice.extend(self.source.setup(&catalog, &TableTree::all(&catalog, captured)?).advice_on_kept_rows());
        }
        Ok(advice)
    }

    pub async fn examine(&mut self, tables: &[CapturedTable], purpose: FitFor) -> Result<(), WorkError> {
        let catalog = catalog_of(&mut self.connection, tables).await?;
        self.examine_in(&catalog, tables, purpose).await
    }

    pub async fn examine_in(
        &mut self,
        catalog: &ServerCatalog,
        tables: &[CapturedTable],
        purpose: FitFor,
    ) -> Result<(), WorkError> {
        let mut trees = Vec::new();
        for captured in tables {
            let mut named = captured.patterns.iter().filter(|it| it.is_exact() && purpose == FitFor::FirstReading);
            if let Some(missing) = named.find(|it| catalog.relations.values().all(|found| found.name != it.name)) {
                let reason = format!("database {} has no table {}", self.source.client.database, missing.name);
                let remedy = "write it as schema.table, such as public.orders, in the case that the catalog has";
                return Err(BlockingError::server(reason, remedy).into());
            }
            trees.extend(TableTree::all(catalog, captured)?);
        }
        let setup = self.source.setup(catalog, &trees);
        let empty = excused(&mut self.connection, &setup, purpose).await?;
        let mut wrong = Vec::from_iter(setup.check_but_for(&empty).err());
        if self.source.can_read && purpose != FitFor::Following {
            for tree in &trees {
                wrong.extend(self.missing_right(catalog, tree).await?);
            }
        }
        Ok(BlockingError::all(wrong)?)
    }

    async fn missing_right(
        &mut self,
        catalog: &ServerCatalog,
        tree: &TableTree,
    ) -> Result<Option<BlockingError>, WorkError> {
        let (oid, root) = (tree.root, &catalog.relations[&tree.root]);
        let mut numbers = Vec::from_iter(tree.columns(root).map(|column| i32::from(column.number)));
        // That of `tableoid`.
        numbers.extend((root.kind == 'p' || tree.relations.len() > 1).then_some(-6));
        let query = format!(
            "select json_build_array(bool_and(has_schema_privilege(relnamespace, 'usage')) is not false, \
                    bool_and(has_column_privilege(oid, number::int2, 'select')) is not false, bool_or(row_security_active(oid)) is true) \
               from pg_class, unnest(array{numbers:?}) number where oid = {oid}"
        );
        let (may_use, may_select, has_policies): (bool, bool, bool) = self.connection.json(&query).await?;
        let (name, role) = (&root.name, escape_identifier(&self.source.client.user));
        let grants = [
            (!may_use).then(|| format!("grant usage on schema {} to {role};", escape_identifier(&name.database))),
            (!may_select).then(|| format!("grant select on {} to {role};", qualified(name))),
            has_policies.then(|| format!("alter role {role} bypassrls;")),
        ];
        let grants = Vec::from_iter(grants.into_iter().flatten()).join(" ");
        let reason = if has_policies { "row security may hide rows of" } else { "the role may not read" };
        let error = BlockingError::server(format!("{reason} {name}"), format!("as an administrator, run `{grants}`"));
        Ok((!grants.is_empty()).then_some(error))
    }

    /// Only a nondeterministic collation takes different texts for equal, and its rules are ICU's.
    async fn find_key_match(&mut self, child: &CapturedTable) -> Result<KeyMatch, WorkError> {
        for TextKey { captured, column } in text_keys(child) {
            let catalog = catalog_of(&mut self.connection, std::slice::from_ref(captured)).await?;
            for TableTree { root, mapping, .. } in TableTree::all(&catalog, captured)? {
                let Some(key) = mapping.definition.columns.get(mapping.used[column].index) else { continue };
                let query = format!(
                    "select to_json(exists(select from pg_attribute join pg_collation c on c.oid = attcollation \
                      where attrelid = {root} and attname = {} and not collisdeterministic))",
                    escape_literal(&key.name)
                );
                if self.connection.json::<bool>(&query).await? {
                    return Ok(KeyMatch::Undecided);
                }
            }
        }
        Ok(KeyMatch::Spelling)
    }

    /// Where the slot begins. The server would skip all from `read` to there in silence.
    pub fn check_slot(&self, read: Lsn) -> Result<Lsn, BlockingError> {
        let what = match self.facts.slot.as_ref().map(|slot| slot.confirmed) {
            _ if self.facts.end < Some(read) => return Err(other_log(&format!("it ends before {read}"))),
            Some(Some(confirmed)) if confirmed <= read => return Ok(confirmed),
            Some(Some(_)) => "is beyond the checkpoint: it was made again, or has had another reader",
            Some(None) => "was invalidated, as when it outgrows max_slot_wal_keep_size",
            None => "is gone",
        };
        let reason = format!("the replication slot {} {what}", self.source.slot.name);
        Err(BlockingError::unreadable(reason, "the server cannot send the missed changes"))
    }
}

impl SourceSession for PostgresSession {
    fn server(&self) -> String {
        self.facts.identity.clone()
    }

    fn name_case(&self) -> NameCase {
        NameCase::Matters
    }

    fn inspect<'a>(&'a mut self, table: &'a CapturedTable, purpose: FitFor) -> Work<'a, KeyActions> {
        // What foreign keys do is logged.
        Box::pin(
            async move { self.examine(std::slice::from_ref(table), purpose).await.map(|()| KeyActions::default()) },
        )
    }

    fn compare_texts<'a>(
        &'a mut self,
        collation: &'a KeyCollation,
        bound: &'a str,
        texts: &'a [String],
    ) -> Work<'a, Vec<Ordering>> {
        Box::pin(async move {
            let signs: Vec<i8> = self.connection.json(&comparison(collation, bound, texts)).await?;
            Ok(signs.into_iter().map(|sign| sign.cmp(&0)).collect())
        })
    }

    fn key_match<'a>(&'a mut self, table: &'a CapturedTable) -> Work<'a, KeyMatch> {
        Box::pin(self.find_key_match(table))
    }

    fn kept_key<'a>(&'a mut self, table: &'a CapturedTable, purpose: FitFor) -> Work<'a, Option<RowKey>> {
        Box::pin(async move {
            let catalog = catalog_of(&mut self.connection, std::slice::from_ref(table)).await?;
            // It has changed since it was found to fit, so the next attempt parks it.
            let trees = TableTree::all(&catalog, table).map_err(|error| WorkError::Failed(error.reason))?;
            let setup = self.source.setup(&catalog, &trees);
            Ok(setup.kept_key(&excused(&mut self.connection, &setup, purpose).await?))
        })
    }

    fn check_log<'a>(&'a mut self, from: &'a Resume, published: Published<'a>) -> Work<'a, ()> {
        Box::pin(async move {
            let (wal, read) = (from.wal()?, Lsn::of(from.place));
            let confirmed = self.check_slot(read)?;
            if wal.run.timeline != self.facts.run.timeline {
                let (mut replication, facts) = self.source.replication(&self.facts).await?;
                // The first timeline has none.
                let history = replication.try_query(&format!("TIMELINE_HISTORY {}", facts.run.timeline)).await?;
                wal.check_fork(&history.unwrap_or_default().concat().pop().unwrap_or_default(), confirmed)?;
            }
            if wal.run != self.facts.run {
                wal.check_restart(read, Lsn::of(LogPlace::of(published.await.position)), confirmed)?;
            }
            Ok(())
        })
    }

    fn log_end<'a>(&'a mut self, tables: &'a [CapturedTable]) -> Work<'a, Resume> {
        Box::pin(async move {
            PostgresSnapshot::begin(self, tables.to_vec(), SnapshotPurpose::Reading).await?.resume().await
        })
    }

    fn snapshot(
        self: Box<Self>,
        tables: Vec<CapturedTable>,
        purpose: SnapshotPurpose,
    ) -> Work<'static, Box<dyn SourceSnapshot>> {
        Box::pin(async move {
            let mut snapshot = PostgresSnapshot::begin(&self, tables, purpose).await?;
            if purpose != SnapshotPurpose::Definitions {
                snapshot.lock(self.connection).await?;
            }
            Ok(Box::new(snapshot) as _)
        })
    }

    fn changed_part<'a>(
        &'a mut self,
        table: &'a CapturedTable,
        cause: PartCause<'a>,
        resume: &'a mut Resume,
    ) -> Work<'a, Option<ChangedPart>> {
        Box::pin(changed_part::find(self, table, cause, resume))
    }

    fn chunks(self: Box<Self>, table: CapturedTable, part: Option<RowsPart>) -> Work<'static, Box<dyn SourceChunks>> {
        Box::pin(async move { Ok(Box::new(PostgresChunks::new(*self, table, part).await?) as _) })
    }

    fn log(&self, at: &LogCheckpoint, tables: Vec<FollowedTable>) -> Result<Box<dyn SourceLog>, BlockingError> {
        Ok(Box::new(PostgresLog::new(self, at, tables)?))
    }
}
