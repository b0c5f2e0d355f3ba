//! Answers many queries over one metric table from one read of each partition.
//!
//! Invariant: each query gets the rows and the quality that it would get alone from the same read. The read stays within `scan_limit`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::stream::{self, StreamExt};
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::metric::MetricTable;
use holdfast_model::mode::Modes;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use holdfast_tiers::cold::Columns;
use tokio::time::timeout;

use super::agreements_service::Agreements;
use super::bound_query_service::{BoundQuery, GROUPED_RUN_BYTES, read_keys};
use super::finish_service::DraftAnswer;
use super::offload_service::until;
use super::query_service::{MAX_PARALLEL_READS, QueryResult, QueryService};
use crate::QueryError;
use crate::admission::ClientId;
use crate::caller_view::note_on_clocks;
use crate::named_data::NamedData;
use crate::quality::PartitionEvidence;
use crate::read::blocks::{BlockOrigin, ReadKey, runs};
use crate::read::reader_service::BlockReader;
use crate::read::reading::{PartitionRead, ReadBlocks, ReadRequirement};
use crate::read::shared_rows::SharedRows;

pub(crate) const CLOCK_SLACK_MS: i64 = 2;

/// What a set of queries needs to be read.
#[derive(Debug, Clone)]
pub struct ScanPlan {
    catalog: Arc<Catalog>,
    table: Arc<MetricTable>,
    partitions: u16,
    /// The queries see this partition alone.
    only: Option<PartitionId>,
    /// `None`: all keys of the partition.
    keys: BTreeMap<PartitionId, Option<BTreeSet<Key>>>,
    days: Option<(i32, i32)>,
    columns: BTreeSet<usize>,
    /// Cold is asked first.
    pub is_broad: bool,
    /// Further origins are asked while results are not complete up to this time, exclusive.
    pub complete_until_ms: Option<i64>,
}

/// What was read for a `ScanPlan`.
pub struct ScanReads {
    plan: ScanPlan,
    reads: Vec<PartitionRead>,
    reader: Arc<BlockReader>,
    modes: Modes,
    agreements: Arc<Agreements>,
}

/// The same, decoded.
pub struct SharedScan {
    plan: ScanPlan,
    parts: BTreeMap<PartitionId, (PartitionEvidence, SharedRows)>,
    reader: Arc<BlockReader>,
    modes: Modes,
    agreements: Arc<Agreements>,
}

impl ScanPlan {
    pub fn new(catalog: Arc<Catalog>, table: Arc<MetricTable>, partitions: u16, only: Option<PartitionId>) -> Self {
        let (keys, columns) = (BTreeMap::new(), BTreeSet::from([0, 1]));
        Self { catalog, table, partitions, only, keys, days: None, columns, is_broad: false, complete_until_ms: None }
    }

    /// What one query would read alone.
    pub fn reads_of(&self, query: &BoundQuery) -> Vec<ReadKey> {
        let mut reads = read_keys(&query.prepared.plan, &query.bound.scan, self.partitions);
        reads.retain(|read| self.only.is_none_or(|only| only == read.partition));
        reads
    }

    pub fn add(&mut self, query: &BoundQuery) {
        assert_eq!(query.prepared.plan.table.id, self.table.id, "the queries of a scan have one table");
        self.columns.extend(query.prepared.plan.columns());
        for ReadKey { partition, keys, days, .. } in self.reads_of(query) {
            let (first, last) = self.days.unwrap_or((*days.start(), *days.end()));
            self.days = Some((first.min(*days.start()), last.max(*days.end())));
            match (self.keys.entry(partition).or_insert_with(|| Some(BTreeSet::new())), keys) {
                (Some(known), Some(keys)) => known.extend(keys),
                (known, _) => *known = None,
            }
        }
    }
}

impl QueryService {
    /// Counts for no client's limits.
    pub async fn scan(&self, plan: ScanPlan) -> Result<ScanReads, QueryError> {
        let limit = self.settings().deadline;
        let reads = timeout(limit.duration(), self.read_planned(&plan)).await;
        let reads = reads.map_err(|_| QueryError::Deadline(limit.0))??;
        let mut records = reads.iter().filter_map(|read| read.evidence.record.as_ref());
        // An owner that this node has not heard of may have dropped the metric, which would look like no rows.
        if records.any(|record| record.version.epoch > (self.newest_epoch)())
            || !Arc::ptr_eq(&plan.catalog, &self.catalog())
        {
            return Err(QueryError::QualityNotMet("this node may not know the present definitions yet".into()));
        }
        Ok(ScanReads {
            plan,
            reads,
            reader: self.reader.clone(),
            modes: self.modes(),
            agreements: self.agreements.clone(),
        })
    }

    async fn read_planned(&self, plan: &ScanPlan) -> Result<Vec<PartitionRead>, QueryError> {
        let Some((first, last)) = plan.days else { return Ok(Vec::new()) };
        let requirement = ReadRequirement {
            max_age_ms: None,
            must_be_complete: true,
            skip_cache: false,
            shows: None,
            since: (self.table_since)(plan.table.id),
            is_broad: plan.is_broad,
            accepts_old_cold: false,
            columns: Columns::of(plan.columns.iter().copied()),
        };
        let keys = plan.keys.iter().map(|(partition, keys)| {
            let keys = keys.as_ref().map(|keys| keys.iter().cloned().collect());
            ReadKey { table: plan.table.id, partition: *partition, keys, days: first..=last }
        });
        let keys: Vec<ReadKey> = keys.collect();
        let client = ClientId(ClientId::NODE.0 - plan.only.map_or(0, |partition| u64::from(partition.0) + 1));
        let to_hot = self.hot_slots.lazy_permit(client);
        let to_hot = &to_hot;
        let reads = stream::iter(keys).map(|key| async move {
            // The read takes the time itself, a moment later.
            let max_age_ms = plan.complete_until_ms.map(|until_ms| self.now_ms() - until_ms + CLOCK_SLACK_MS);
            self.reader.read(key, ReadRequirement { max_age_ms, ..requirement }, to_hot).await
        });
        let mut reads = std::pin::pin!(reads.buffered(MAX_PARALLEL_READS));
        let (mut found, mut bytes, limit) = (Vec::new(), 0usize, self.settings().scan_limit.bytes());
        while let Some(read) = reads.next().await {
            let read = read?;
            bytes = bytes.saturating_add(read.stored_bytes());
            if bytes > limit {
                return Err(QueryError::ScanLimit(limit));
            }
            found.push(read);
        }
        Ok(found)
    }
}

impl ScanReads {
    /// Could all of it be read? Gaps of the sources do not count here.
    pub fn is_whole(&self) -> bool {
        self.reads.iter().all(|read| read.evidence.caveat.is_none())
    }

    pub fn decode(self) -> Result<SharedScan, QueryError> {
        let Self { plan, reads, reader, modes, agreements } = self;
        let decoded = |origin, blocks: &[_]| -> Result<Vec<RecordBatch>, QueryError> {
            let decode = |run| Ok(reader.blocks.decode(origin, run, &plan.table.schema)?.block.rows.clone());
            runs(blocks, GROUPED_RUN_BYTES).map(decode).collect()
        };
        let mut parts = BTreeMap::new();
        for PartitionRead { key, evidence, blocks } in reads {
            let batches = match blocks {
                ReadBlocks::Recent(read) => read.blocks.iter().map(|block| block.block.rows.clone()).collect(),
                ReadBlocks::Stored { origin, blocks, .. } => decoded(origin, &blocks)?,
                ReadBlocks::Cold { rows, newer } => [rows, decoded(BlockOrigin::State, &newer)?].concat(),
            };
            parts.insert(key.partition, (evidence, SharedRows::new(batches)));
        }
        Ok(SharedScan { plan, parts, reader, modes, agreements })
    }
}

impl SharedScan {
    /// `query`: one that was added to the plan.
    pub fn answer(&self, query: &BoundQuery, caller: &Caller) -> Result<QueryResult, QueryError> {
        let (catalog, reader) = (&self.plan.catalog, &self.reader);
        let query = BoundQuery { deadline: instant() + reader.settings.deadline.duration(), ..query.clone() };
        let own_part = |key: ReadKey| {
            let (evidence, rows) = &self.parts[&key.partition];
            let rows = rows.part(key.keys.as_deref(), &query.bound.scan.windows_us)?;
            Ok(PartitionRead { key, evidence: evidence.clone(), blocks: ReadBlocks::Cold { rows, newer: Vec::new() } })
        };
        let reads = self.plan.reads_of(&query).into_iter().map(own_part).collect::<Result<Vec<_>, QueryError>>()?;
        let evidence = reads.iter().map(|read| &read.evidence);
        let mut quality = query.quality(evidence, catalog, &reader.deletions, self.modes, reader.clock.now_ms());
        if reader.clock.is_disputed() {
            quality.add_doubt(DoubtCode::ClockDisputed, "this node", NamedData::Nothing);
        }
        let rows = query.rows(&reads, catalog, reader, &until(query.deadline))?;
        quality.notes.extend(rows.notes);
        quality.add_notes(note_on_clocks(&query.prepared.plan, caller, catalog.calendar()));
        Ok(DraftAnswer::new(rows.rows, quality, query.tables()).for_caller(caller, catalog, &self.agreements))
    }
}
