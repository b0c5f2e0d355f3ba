//! What an answer has read: which keys of which partitions, and in which state. Pure.
//!
//! Invariant: an answer that may change although its reads stay the same says so, by `needs_retry` or `depends_on_now`.

use std::sync::Arc;

use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::Doubt;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::metric::MetricTable;
use holdfast_model::quality::Record;
use holdfast_model::recent_changes::TableKey;
use holdfast_model::schema::Table;
use serde::{Deserialize, Serialize};

use crate::quality::{PartitionEvidence, ServedBy};

/// A read of more keys counts as one of whole partitions.
const MOST_KEYS: usize = 256;

#[derive(Debug, Clone, Default)]
pub struct Reads {
    /// Those of lookup tables are shared by all answers.
    parts: Vec<Arc<[WatchedRead]>>,
    pub depends_on_now: bool,
    /// Something could not be read. Gaps of the sources do not count here.
    pub lacks_parts: bool,
    /// It may get better at any moment, and no owner would tell.
    pub(super) needs_retry: bool,
    /// The oldest `as_of` that was stated; `i64::MIN` if one is unknown.
    stated_ms: Option<i64>,
}

#[derive(Debug)]
pub(super) struct WatchedRead {
    pub table: Arc<MetricTable>,
    pub partition: PartitionId,
    /// `None`: all.
    pub keys: Option<Vec<Key>>,
    pub record: Arc<Record>,
    /// It has a change only once the sinks have.
    pub is_of_sink: bool,
}

/// For the node that has the subscription, from the one that has computed its answer.
#[derive(Debug, Serialize, Deserialize)]
pub struct SentReads {
    reads: Vec<SentRead>,
    depends_on_now: bool,
    lacks_parts: bool,
    needs_retry: bool,
    stated_ms: Option<i64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SentRead {
    table: MetricTableId,
    partition: PartitionId,
    keys: Option<Vec<Key>>,
    record: Arc<Record>,
    is_of_sink: bool,
}

impl From<Reads> for SentReads {
    fn from(all: Reads) -> Self {
        let sent = |WatchedRead { table, partition, keys, record, is_of_sink }: &WatchedRead| SentRead {
            table: table.id,
            partition: *partition,
            keys: keys.clone(),
            record: record.clone(),
            is_of_sink: *is_of_sink,
        };
        let mut reads: Vec<_> = all.iter().map(sent).collect();
        reads.dedup();
        let Reads { depends_on_now, lacks_parts, needs_retry, stated_ms, .. } = all;
        Self { reads, depends_on_now, lacks_parts, needs_retry, stated_ms }
    }
}

impl SentReads {
    /// `None`: the catalog lacks one of their tables.
    pub fn resolved(self, catalog: &Catalog) -> Option<Reads> {
        let Self { reads, depends_on_now, lacks_parts, needs_retry, stated_ms } = self;
        let of_rows = catalog.tables().iter().filter_map(|table| catalog.row_table(&table.present_name));
        let tables: Vec<_> = catalog.metric_tables().iter().chain(of_rows).collect();
        let part = |SentRead { table, partition, keys, record, is_of_sink }: SentRead| {
            let table = Arc::clone(tables.iter().find(|known| known.id == table)?);
            Some(Arc::from([WatchedRead { table, partition, keys, record, is_of_sink }]))
        };
        let parts = reads.into_iter().map(part).collect::<Option<_>>()?;
        Some(Reads { parts, depends_on_now, lacks_parts, needs_retry, stated_ms })
    }
}

impl Reads {
    /// Adds the reads of one table. `keys`: those of all its `partitions`; `None`: all.
    pub fn add<'a>(
        &mut self,
        table: &Arc<MetricTable>,
        (keys, partitions): (Option<&[Key]>, u16),
        evidence: impl IntoIterator<Item = &'a PartitionEvidence>,
    ) {
        let keys = keys.filter(|keys| keys.len() <= MOST_KEYS);
        let watched = evidence.into_iter().filter_map(|PartitionEvidence { partition, served_by, record, caveat }| {
            self.lacks_parts |= caveat.is_some();
            // What was rolled back lacks changes of the state that its record names.
            self.needs_retry |= caveat.is_some() || record.as_ref().is_none_or(|record| record.is_rolled_back);
            let keys =
                keys.map(|all| all.iter().filter(|key| key.partition(partitions) == *partition).cloned().collect());
            let is_of_sink = !matches!(served_by, Some(ServedBy::State | ServedBy::Cold | ServedBy::Archive));
            Some(WatchedRead { table: table.clone(), partition: *partition, keys, record: record.clone()?, is_of_sink })
        });
        let part = watched.collect();
        self.parts.push(part);
    }

    pub fn extend(&mut self, other: &Self) {
        for part in &other.parts {
            if !self.parts.iter().any(|known| Arc::ptr_eq(known, part)) {
                self.parts.push(part.clone());
            }
        }
        self.depends_on_now |= other.depends_on_now;
        self.lacks_parts |= other.lacks_parts;
        self.needs_retry |= other.needs_retry;
        self.stated_ms = self.stated_ms.into_iter().chain(other.stated_ms).min();
    }

    /// Has the answer computed again after a pause, as when a part of it has failed.
    pub fn retry(&mut self) {
        self.needs_retry = true;
    }

    /// Notes the `as_of` that the answer states.
    pub fn set_as_of(&mut self, as_of_ms: Option<i64>) {
        self.stated_ms = Some(as_of_ms.unwrap_or(i64::MIN));
        self.needs_retry |= as_of_ms.is_none();
    }

    /// Those that were read, or whose metrics were, for all keys or very many. One may come several times.
    pub fn tables_of_all_keys(&self) -> impl Iterator<Item = &Table> {
        let firsts = self.parts.iter().filter_map(|part| part.first());
        firsts.filter(|read| read.keys.is_none()).map(|read| &*read.table.metric.table)
    }

    pub(super) fn as_of_ms(&self) -> Option<i64> {
        self.stated_ms.filter(|as_of_ms| *as_of_ms > i64::MIN)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WatchedRead> {
        self.parts.iter().flat_map(|part| part.iter())
    }
}

impl WatchedRead {
    pub fn as_of_ms_in(&self, record: &Record) -> i64 {
        record.table_as_of_ms(&self.table.metric.table.name)
    }

    pub fn is_concerned_by(&self, gap: &Doubt) -> bool {
        ["", &*self.table.name, &*self.table.metric.table.name].contains(&gap.table.as_str())
            && gap.concerns(self.keys.as_deref())
    }

    /// `None`: all keys of the table.
    pub fn table_keys(&self) -> (u64, Option<Vec<TableKey>>) {
        let table = TableKey::table_of(&self.table);
        (table, self.keys.as_ref().map(|keys| keys.iter().map(|key| TableKey::new(table, key)).collect()))
    }
}
