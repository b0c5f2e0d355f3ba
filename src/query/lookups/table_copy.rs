//! A query node's copy of a lookup table, partition by partition. Pure.
//!
//! Invariant: rows keep the record that they were read with, until an owner says that its archive is still the same. A partition that
//! cannot be read keeps its rows, and grows old.

use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::mode::Modes;
use holdfast_model::quality::Record;
use holdfast_tiers::archive::ArchivedRows;
use xxhash_rust::xxh3::xxh3_128;

use super::metric_view::LookupTable;
use crate::QueryError;
use crate::failure_reason::FailureReason;
use crate::named_data::NamedData;
use crate::note::AnswerNote;
use crate::quality::{PartitionEvidence, Quality, QueryScope, ServedBy};
use crate::relational::plan::TableScan;
use crate::relational::run::TableReader;
use crate::subscriptions::Reads;

/// Equal digests mean equal rows, since files never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveDigest(u128);

impl ArchiveDigest {
    pub fn of(archived: &ArchivedRows) -> Self {
        let waiting: Vec<_> = archived.waiting.iter().map(|rows| rows.digest().to_le_bytes()).collect();
        Self(xxh3_128(&codec::to_bytes(&(&archived.files, waiting))))
    }
}

/// What asking a partition's owner has found.
pub enum PartitionNews {
    Same(Arc<Record>),
    /// Without a digest if the archive changed while it was read.
    Changed {
        record: Arc<Record>,
        rows: RecordBatch,
        digest: Option<ArchiveDigest>,
    },
    Unreadable(FailureReason),
}

#[derive(Clone, Default)]
pub struct PartitionCopy {
    pub record: Option<Arc<Record>>,
    pub digest: Option<ArchiveDigest>,
    rows: Option<RecordBatch>,
    /// Why the last attempt to read it failed.
    trouble: Option<FailureReason>,
}

#[derive(Clone)]
pub struct TableCopy {
    pub of: LookupTable,
    pub partitions: Vec<PartitionCopy>,
}

impl PartitionCopy {
    /// True if its rows may have changed.
    pub fn update(&mut self, news: PartitionNews) -> bool {
        match news {
            PartitionNews::Same(record) => (self.record, self.trouble) = (Some(record), None),
            PartitionNews::Unreadable(reason) => self.trouble = Some(reason),
            PartitionNews::Changed { record, rows, digest } => {
                *self = Self { record: Some(record), digest, rows: Some(rows), trouble: None };
                return true;
            }
        }
        false
    }
}

impl TableCopy {
    pub fn new(of: LookupTable, partitions: u16) -> Self {
        Self { of, partitions: vec![PartitionCopy::default(); partitions.into()] }
    }

    fn rows(&self) -> impl Iterator<Item = &RecordBatch> {
        self.partitions.iter().filter_map(|partition| partition.rows.as_ref())
    }

    pub fn bytes(&self) -> usize {
        self.rows().map(RecordBatch::get_array_memory_size).sum()
    }

    fn evidence(&self) -> Vec<PartitionEvidence> {
        let evidence = (0..).zip(&self.partitions).map(|(partition, copy)| PartitionEvidence {
            partition: PartitionId(partition),
            served_by: copy.record.as_ref().map(|_| ServedBy::Local),
            record: copy.record.clone(),
            caveat: copy.trouble.clone().filter(|_| copy.record.is_none()).map(Into::into),
        });
        evidence.collect()
    }

    pub fn add_reads(&self, reads: &mut Reads, partitions: u16) {
        reads.add(&self.of.table, (None, partitions), &self.evidence());
        if self.partitions.iter().any(|copy| copy.trouble.is_some()) {
            reads.retry();
        }
    }

    /// Any row may be looked up, so all gaps of the table count.
    pub fn quality(&self, catalog: &Catalog, now_ms: i64) -> Quality {
        let (metric_table, table) = (&*self.of.table.name, &*self.of.table.metric.table.name);
        let source = catalog.only_source(table);
        let scope = QueryScope {
            metric_table,
            table,
            source,
            keys: None,
            plan: None,
            is_by_key: false,
            is_of_all_windows: !self.of.table.is_of_rows(),
            is_unconfirmed: catalog.table(table).is_some_and(|table| table.is_unconfirmed),
            from_ms: i64::MIN,
            to_ms: i64::MAX,
            beside_ms: 0,
        };
        let mut quality = Quality::of(&self.evidence(), scope, Modes::default(), now_ms);
        let mut records = self.partitions.iter().filter_map(|copy| copy.record.as_ref());
        if catalog.table(table).is_some_and(|table| records.any(|record| record.has_other_rows_than(table))) {
            quality.add_doubt(DoubtCode::DefinitionChanged, metric_table, NamedData::table(metric_table));
        }
        quality.affects_all_times = !quality.exact;
        let trouble = self.partitions.iter().find_map(|copy| copy.record.as_ref().and(copy.trouble.as_ref()));
        let text = trouble.map(|reason| format!("later changes of {metric_table} cannot be read: {reason}"));
        quality.add_notes(text.map(|text| AnswerNote::new(text, NamedData::table(metric_table))));
        quality
    }
}

impl TableReader for Vec<TableCopy> {
    fn is_narrow(&self, _: &TableScan) -> bool {
        false
    }

    fn read(
        &mut self,
        scan: &TableScan,
        places: &[usize],
        _: Option<Vec<Key>>,
    ) -> Result<Vec<RecordBatch>, QueryError> {
        let absent = || QueryError::Internal(format!("the copy of {} lacks a column", scan.table.name));
        let copy = self.iter().find(|copy| copy.of.table.name == scan.table.name).ok_or_else(absent)?;
        let places = places.iter().map(|place| copy.of.columns.binary_search(place).map_err(|_| absent()));
        let places = places.collect::<Result<Vec<_>, _>>()?;
        copy.rows().map(|rows| Ok(rows.project(&places)?)).collect()
    }
}
