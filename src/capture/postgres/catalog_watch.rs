//! Looks at the catalog again and again, and holds it against the tables' fingerprints.
//!
//! Invariant: all tables that have changed are named in one error, so that they share a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_model::window::DAY_US;
use postgres_protocol::escape::escape_literal;

use super::connection::{PostgresConnection, from_json};
use super::partition_times::partition_times;
use super::source::PostgresSource;
use crate::binlog::column_mapping::find_columns;
use crate::blocking_error::{BlockingError, WorkError};
use crate::interface::FollowedTable;
use crate::pgoutput::catalog::ServerCatalog;
use crate::pgoutput::fingerprint::TableFingerprint;
use crate::pgoutput::layout::TableTree;
use crate::pgoutput::message::SentRelation;
use crate::pgoutput::reader::CheckedCatalog;
use crate::pgoutput::resume::TableFingerprints;
use crate::rows::captured_table::CapturedTable;

pub const LOG_END: &str = "select pg_current_wal_insert_lsn() - '0/0'";

pub struct CatalogWatch {
    source: PostgresSource,
    tables: Vec<CapturedTable>,
    /// By table.
    keeps_rows: Vec<bool>,
    /// The server sends the catalog only if its hash is another.
    hash: String,
    checked: Arc<CheckedCatalog>,
}

impl CatalogWatch {
    /// Tables without a fingerprint are not watched.
    pub async fn new(
        connection: &mut PostgresConnection,
        source: PostgresSource,
        followed: &[FollowedTable],
        fingerprints: Arc<TableFingerprints>,
    ) -> Result<Self, WorkError> {
        let tables = Vec::from_iter(followed.iter().map(|it| it.captured.clone()));
        let keeps_rows = followed.iter().map(|it| it.reading.kept_key.is_some()).collect();
        let catalog = ServerCatalog::query(tables.iter().flat_map(|it| &it.patterns));
        // The plan is kept while partitions are added, so it must not count on a small catalog.
        let prepare = format!(
            "set enable_seqscan = off; prepare catalog (text) as with found (catalog) as materialized ({catalog}) \
             select hash, catalog from found, hashtextextended(catalog::text, 0) hash where hash::text <> $1"
        );
        connection.query(&prepare).await?;
        let checked = Arc::new(CheckedCatalog { fingerprints, ..CheckedCatalog::default() });
        Ok(Self { source, tables, keeps_rows, hash: String::new(), checked })
    }

    pub fn checked(&self) -> Arc<CheckedCatalog> {
        self.checked.clone()
    }

    pub async fn look(&mut self, connection: &mut PostgresConnection) -> Result<(), WorkError> {
        let answer = connection.query(&format!("execute catalog ({})", escape_literal(&self.hash))).await?;
        let [hash, catalog] = &answer[..] else { return Ok(()) };
        let (catalog, mut fingerprints) = (from_json(catalog)?, TableFingerprints::clone(&self.checked.fingerprints));
        let (mut trees, mut changed, mut reasons) = (vec![Vec::new(); self.tables.len()], Vec::new(), Vec::new());
        for (captured, trees) in self.tables.iter().zip(&mut trees) {
            let Some(fingerprint) = fingerprints.get_mut(&*captured.table.name) else { continue };
            match self.renew(connection, &catalog, captured, fingerprint).await {
                Err(WorkError::Blocked(error)) => {
                    changed.push(captured.table.name.clone());
                    reasons.push(error.reason);
                }
                found => *trees = found?,
            }
        }
        if !changed.is_empty() {
            return Err(BlockingError::read_parts_again(changed, &reasons.join("; "), Vec::new()).into());
        }
        for (trees, _) in trees.iter_mut().zip(&self.keeps_rows).filter(|(_, keeps_rows)| !**keeps_rows) {
            for tree in trees.iter_mut().filter(|tree| tree.row_key.is_ok()) {
                tree.row_key = Err("its first update or delete has the table read again");
            }
        }
        let trouble = self.source.setup(&catalog, &trees.concat()).check().err().map(|error| error.to_string());
        self.checked = Arc::new(CheckedCatalog { catalog, fingerprints: Arc::new(fingerprints), trees, trouble });
        self.hash.clone_from(hash);
        Ok(())
    }

    /// The tables of which one of these relations may have been a partition since the slot's place, though it is none at the last look.
    pub async fn former_parents(
        &self,
        connection: &mut PostgresConnection,
        sent: &BTreeMap<u32, SentRelation>,
    ) -> Result<BTreeSet<usize>, WorkError> {
        let CheckedCatalog { fingerprints, trees, .. } = &*self.checked;
        let mut parents = BTreeSet::new();
        for (index, (captured, trees)) in self.tables.iter().zip(trees).enumerate() {
            if !fingerprints.get(&*captured.table.name).is_some_and(|it| it.is_partitioned) {
                continue;
            }
            let is_alike = |(oid, relation): &(&u32, &SentRelation)| {
                let names = Vec::from_iter(relation.columns.iter().map(|(name, _)| name.as_str()));
                trees.iter().all(|tree| tree.relations.binary_search(oid).is_err())
                    && find_columns(&captured.table, &names).is_ok_and(|all| all.iter().all(|(_, at)| at.is_some()))
            };
            let alike = Vec::from_iter(sent.iter().filter(is_alike).map(|(oid, _)| *oid));
            if alike.is_empty() {
                continue;
            }
            // Detaching rewrites its row of pg_class. A transaction older than catalog_xmin has committed before all that the slot sends.
            let query = format!(
                "select count(*) from pg_class, pg_replication_slots \
                  where oid = any(array{alike:?}::oid[]) and slot_name = '{}' and age(pg_class.xmin) > age(catalog_xmin)",
                self.source.slot.name
            );
            if connection.json::<usize>(&query).await? < alike.len() {
                parents.insert(index);
            }
        }
        Ok(parents)
    }

    /// `Blocked`: the table has to be read again.
    async fn renew(
        &self,
        connection: &mut PostgresConnection,
        catalog: &ServerCatalog,
        captured: &CapturedTable,
        fingerprint: &mut TableFingerprint,
    ) -> Result<Vec<TableTree>, WorkError> {
        let changed = |reason: String| BlockingError::read_again(Vec::new(), &reason);
        let trees = TableTree::all(catalog, captured)?;
        let setup = self.source.setup(catalog, &trees);
        let archived_after_days = captured.table.history.archived_after_days().filter(|_| fingerprint.is_partitioned);
        // Otherwise a young row could inherit from a partition that is gone.
        let mut heirs =
            self.tables.iter().filter(|it| it.lineage().skip(1).any(|it| it.table.name == captured.table.name));
        if let Some(days) = archived_after_days.filter(|_| heirs.all(CapturedTable::has_time_of_parent)) {
            // The database's clock decides what is archived, as for a delete.
            let now_us: i64 = connection.json("select (extract(epoch from now()) * 1e6)::int8").await?;
            fingerprint.forget_archived(&setup, now_us - i64::from(days) * DAY_US, connection.json(LOG_END).await?);
        }
        fingerprint.accept_rewrites(&setup);
        for oid in fingerprint.check(&setup).map_err(changed)? {
            if connection.query(&format!("select pg_relation_size({oid}::oid)")).await? != ["0"] {
                return Err(changed(format!("{} is new, and has rows", catalog.relations[&oid].name)).into());
            }
        }
        fingerprint.renew(&setup, connection.json(LOG_END).await?);
        if captured.table.history.archives() {
            fingerprint.note_publication(&setup);
        }
        fingerprint.times.append(&mut partition_times(connection, catalog, captured, &trees).await?);
        Ok(trees)
    }
}
