//! What the nodes of a partition's owner and standby remember of where its rows are, for queries that find no owner. Pure.
//!
//! Invariant: it gives exactly what an owner once said, with that owner's record, and never a row of a key that is deleted by now.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, PartitionId};
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use serde::{Deserialize, Serialize};

/// Longer than any move of a task. Files that were merged since are removed in the end.
const KEPT: Duration = Duration::from_secs(120);

/// One table's `ArchivedRows`, without the waiting rows that the standby has.
#[derive(Debug, Serialize, Deserialize)]
pub struct RowsUpdate {
    archived: ArchivedRows,
    /// Of all waiting rows, in their order.
    digests: Vec<u128>,
}

impl RowsUpdate {
    pub fn new(mut archived: ArchivedRows, known: &BTreeSet<u128>) -> Self {
        let digests = archived.waiting.iter().map(EncodedRows::digest).collect();
        archived.waiting.retain(|rows| !known.contains(&rows.digest()));
        Self { archived, digests }
    }

    fn complete(self, known: &HashMap<u128, EncodedRows>) -> Option<ArchivedRows> {
        let new: HashMap<_, _> = self.archived.waiting.iter().map(|rows| (rows.digest(), rows)).collect();
        let rows = |digest| new.get(digest).copied().or(known.get(digest)).cloned();
        let waiting = self.digests.iter().map(rows).collect::<Option<_>>()?;
        Some(ArchivedRows { waiting, ..self.archived })
    }
}

struct KeptTable {
    /// Of the table's definition.
    fingerprint: u64,
    archived: ArchivedRows,
    at: Instant,
}

#[derive(Default)]
pub struct RememberedRows(BTreeMap<PartitionId, BTreeMap<Arc<str>, KeptTable>>);

/// What decides whether remembered rows still count.
pub struct RowsContext<'a> {
    pub now: Instant,
    pub catalog: &'a Catalog,
    pub deleted_keys: &'a BTreeSet<Key>,
    pub partitions: u16,
}

impl RowsContext<'_> {
    fn admits(&self, partition: PartitionId, table: &str, kept: &KeptTable) -> bool {
        let mut deleted = self.deleted_keys.iter().filter(|key| key.partition(self.partitions) == partition);
        self.now.saturating_duration_since(kept.at) < KEPT
            && self.catalog.tables().iter().any(|it| *it.name == *table && it.fingerprint == kept.fingerprint)
            && deleted.all(|key| kept.archived.deleted_keys.contains(key))
    }
}

impl RememberedRows {
    fn waiting(&self, partition: PartitionId) -> impl Iterator<Item = &EncodedRows> {
        self.0.get(&partition).into_iter().flat_map(BTreeMap::values).flat_map(|kept| &kept.archived.waiting)
    }

    pub fn digests(&self, partition: PartitionId) -> BTreeSet<u128> {
        self.waiting(partition).map(EncodedRows::digest).collect()
    }

    pub fn bytes_without(&self, is_left_out: impl Fn(PartitionId) -> bool) -> usize {
        let counted = self.0.keys().filter(|partition| !is_left_out(**partition));
        counted.flat_map(|partition| self.waiting(*partition)).map(EncodedRows::bytes).sum()
    }

    /// `updates`: one for each table of the catalog, in their order.
    pub fn update(&mut self, context: &RowsContext<'_>, partition: PartitionId, updates: Vec<RowsUpdate>) {
        let known = self.waiting(partition).map(|rows| (rows.digest(), rows.clone())).collect();
        let tables = context.catalog.tables().iter().zip(updates).filter_map(|(table, update)| {
            let kept =
                KeptTable { fingerprint: table.fingerprint, archived: update.complete(&known)?, at: context.now };
            Some((table.name.clone(), kept))
        });
        self.0.insert(partition, tables.collect());
    }

    pub fn forget_outdated(&mut self, context: &RowsContext<'_>) {
        for (partition, tables) in &mut self.0 {
            tables.retain(|table, kept| context.admits(*partition, table, kept));
        }
    }

    pub fn get(&self, context: &RowsContext<'_>, partition: PartitionId, table: &str) -> Option<ArchivedRows> {
        let kept = self.0.get(&partition)?.get(table).filter(|kept| context.admits(partition, table, kept))?;
        Some(kept.archived.clone())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::batch::Batch;
    use holdfast_model::id::SourceId;
    use holdfast_model::position::{Position, Span};
    use holdfast_model::window::Calendar;

    use super::*;

    const HERE: PartitionId = PartitionId(0);

    fn archived(bodies: &[&'static str]) -> ArchivedRows {
        let span = Span::new(Position(0), Position(1));
        let header = Batch::without_rows(SourceId::push("orders", 1), span, 0.into()).header;
        let waiting = bodies.iter().map(|body| EncodedRows::new(&header, (*body).into())).collect();
        ArchivedRows { record: Arc::default(), files: Vec::new(), waiting, deleted_keys: Arc::default() }
    }

    #[test]
    fn a_standby_gets_only_new_rows_and_gives_all_until_they_are_old_or_a_key_is_deleted() {
        let table = "name = 'orders'\nkey = []\npartition_by = 'shop'\ntime = 'at'\ncolumns = { shop = 'int', at = 'timestamp' }";
        let catalog = Catalog::new(&[toml::from_str(table).unwrap()], &[], Calendar::utc()).unwrap();
        let (now, mut last) = (holdfast_runtime::clock::instant(), RememberedRows::default());
        let context = RowsContext { now, catalog: &catalog, deleted_keys: &BTreeSet::new(), partitions: 1 };
        let table = &catalog.tables()[0].name;
        // Equal batches are different sales.
        for (bodies, sent) in [(&["a", "a"][..], 2), (&["a", "a", "b", "a"], 1), (&["b"], 0)] {
            let update = RowsUpdate::new(archived(bodies), &last.digests(HERE));
            assert_eq!(update.archived.waiting.len(), sent);
            last.update(&context, HERE, vec![update]);
            assert_eq!(last.get(&context, HERE, table).map(|it| it.waiting), Some(archived(bodies).waiting));
        }
        assert!(last.bytes_without(|_| false) > 0 && last.bytes_without(|partition| partition == HERE) == 0);
        assert!(last.get(&RowsContext { now: now + KEPT, ..context }, HERE, table).is_none());
        let after_deletion = RowsContext { deleted_keys: &[Key::int(7)].into(), ..context };
        assert!(last.get(&after_deletion, HERE, table).is_none());
        last.forget_outdated(&after_deletion);
        assert_eq!(last.bytes_without(|_| false), 0);
    }
}
