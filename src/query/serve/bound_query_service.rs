//! A query with its constants, ready to be run over what was read for it.
//!
//! Invariant: it ends by its deadline. Reads of one origin are decoded with that origin's blocks only.

use std::sync::Arc;
use std::time::Instant;

use arrow::array::RecordBatch;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::expr::EvaluationContext;
use holdfast_model::id::PartitionId;
use holdfast_model::mode::Modes;
use holdfast_model::schema::Table;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::WorkLimit;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;

use crate::QueryError;
use crate::asked_days::AskedDays;
use crate::caller_view::CallerView;
use crate::coverage::Coverage;
use crate::engine::block::Block;
use crate::engine::{BlocksNeeded, Execution};
use crate::lookups::view_lookups::ViewLookups;
use crate::named_data::NamedData;
use crate::note::AnswerNote;
use crate::quality::{PartitionEvidence, Quality, QueryScope};
use crate::read::blocks::{BlockOrigin, ReadKey, runs};
use crate::read::deletions::KnownDeletions;
use crate::read::reader_service::BlockReader;
use crate::read::reading::{PartitionRead, ReadBlocks};
use crate::relational::budget::stopped;
use crate::retention::RetentionCut;
use crate::settings::Settings;
use crate::sql::plan::{BoundPlan, QueryPlan};
use crate::sql::plan_cache::PreparedQuery;
use crate::sql::pruning::Scan;
use crate::subscriptions::Reads;

/// Stored bytes of small blocks that are processed at once.
pub const GROUPED_RUN_BYTES: usize = 4 << 20;
const ROWS_RUN_BYTES: usize = 256 << 10;
/// Two zones are never further apart.
const OWN_CLOCKS_MS: i64 = 27 * 3_600_000;

/// One read for each partition that can hold matching rows.
pub fn read_keys(plan: &QueryPlan, scan: &Scan, partitions: u16) -> Vec<ReadKey> {
    if scan.is_empty() {
        return Vec::new();
    }
    let read = |partition, keys| ReadKey { table: plan.table.id, partition, keys, days: scan.days.clone() };
    let Some(keys) = &scan.keys else {
        return (0..partitions).map(|partition| read(PartitionId(partition), None)).collect();
    };
    let mut placed: Vec<_> = keys.iter().map(|key| (key.partition(partitions), key)).collect();
    placed.sort_unstable();
    let same = |one: &(PartitionId, _), other: &(PartitionId, _)| one.0 == other.0;
    let chunks = placed.chunk_by(same);
    chunks.map(|chunk| read(chunk[0].0, Some(chunk.iter().map(|(_, key)| (*key).clone()).collect()))).collect()
}

/// Rows, and what their reader should know of them.
pub struct NotedRows {
    pub rows: RecordBatch,
    pub notes: Vec<AnswerNote>,
}

/// A plan with everything that one execution needs.
#[derive(Debug, Clone)]
pub struct BoundQuery {
    pub prepared: Arc<PreparedQuery>,
    pub bound: BoundPlan,
    pub cut: Option<RetentionCut>,
    pub now_us: i64,
    pub own_calendar: Option<Calendar>,
    /// For the query log.
    pub days: AskedDays,
    /// Whoever runs a query over a metric view sets them.
    pub lookups: Option<ViewLookups>,
    pub deadline: Instant,
    /// As in `QueryScope`.
    pub is_by_key: bool,
    /// holdfast wrote or edited its SQL, as it does for measures. Those put rows into windows, as metrics do.
    pub is_generated: bool,
}

impl BoundQuery {
    /// The tables that it reads, or whose metric it reads.
    pub fn tables(&self) -> Vec<Arc<Table>> {
        let plan = &self.prepared.plan;
        let looked_up = plan.view.iter().flat_map(|used| &used.view.lookup_tables).map(|it| &it.table);
        [&plan.table].into_iter().chain(looked_up).map(|table| table.metric.table.clone()).collect()
    }

    /// As if it was asked at `now_ms`. Whoever runs it sets the deadline.
    pub fn at(
        prepared: Arc<PreparedQuery>,
        catalog: &Catalog,
        caller: &Caller,
        now_ms: i64,
        limit: &dyn WorkLimit,
    ) -> Result<Self, QueryError> {
        let view = CallerView::of(&prepared, catalog, caller, now_ms.saturating_mul(1_000), limit)?;
        Ok(Self::of(prepared, view))
    }

    pub fn of(prepared: Arc<PreparedQuery>, CallerView { bound, cut, now_us, own_calendar, days }: CallerView) -> Self {
        Self {
            prepared,
            bound,
            cut,
            now_us,
            own_calendar,
            days,
            lookups: None,
            is_by_key: false,
            is_generated: false,
            deadline: instant(),
        }
    }

    pub fn coverage(&self, catalog: &Catalog) -> Option<Coverage> {
        Coverage::of(&self.prepared.plan, &self.bound, catalog.calendar())
    }

    /// Does it ask for all keys over many days?
    pub fn is_broad(&self, settings: &Settings) -> bool {
        let days = &self.bound.scan.days;
        let count = i64::from(*days.end()) - i64::from(*days.start()) + 1;
        self.bound.scan.keys.is_none() && count > i64::from(settings.broad_days)
    }

    /// Is it certain, before anything is read, that the query reads much?
    pub fn is_expensive(&self, settings: &Settings) -> bool {
        let Scan { keys, days, .. } = &self.bound.scan;
        // An open span may have a single day.
        let days = match *days.start() == Day::MIN || *days.end() == Day::MAX {
            true => 1,
            false => days.clone().count(),
        };
        self.prepared.plan.table.is_of_rows()
            || self.lookups.as_ref().is_some_and(ViewLookups::multiplies_rows)
            || keys.as_ref().is_none_or(|keys| keys.len().saturating_mul(days) >= settings.offload_blocks)
    }

    /// Only gaps in the days that the query can touch matter.
    pub fn quality<'a>(
        &self,
        evidence: impl IntoIterator<Item = &'a PartitionEvidence>,
        catalog: &Catalog,
        deletions: &KnownDeletions,
        modes: Modes,
        now_ms: i64,
    ) -> Quality {
        let (table, windows_us, calendar) =
            (&self.prepared.plan.table, &self.bound.scan.windows_us, catalog.calendar());
        let kept_us = self.cut.map_or(i64::MIN, |cut| calendar.day_start(cut.first_day));
        let end_us = match *windows_us.end() {
            i64::MAX => i64::MAX,
            last => calendar.window_end(table.window, last),
        };
        let scope = QueryScope {
            metric_table: &table.name,
            table: &table.metric.table.name,
            source: catalog.only_source(&table.metric.table.name),
            keys: self.bound.scan.keys.as_deref(),
            plan: Some(&self.prepared.plan),
            is_by_key: self.is_by_key,
            is_of_all_windows: !self.bound.scan.has_time_bound && (self.is_generated || !table.is_of_rows()),
            is_unconfirmed: table.metric.table.is_unconfirmed,
            from_ms: kept_us.max(*windows_us.start()).div_euclid(1_000),
            to_ms: end_us.saturating_add(999).div_euclid(1_000),
            beside_ms: if table.metric.zone_by.is_some() { OWN_CLOCKS_MS } else { 0 },
        };
        let mut is_cut_otherwise = false;
        let mut has_other_rows = false;
        let (due, mut is_before_deletion) = (deletions.due_for(scope.keys), false);
        let compare = |one: &&PartitionEvidence| {
            is_before_deletion |= due.are_lacking_in(one);
            is_cut_otherwise |= one.record.as_ref().is_some_and(|record| !record.is_cut_by(calendar.mark()));
            has_other_rows |= one.record.as_ref().is_some_and(|record| record.has_other_rows_than(&table.metric.table));
        };
        let mut quality = Quality::of(evidence.into_iter().inspect(compare), scope, modes, now_ms);
        if is_cut_otherwise && !table.is_of_rows() {
            quality.add_doubt(DoubtCode::ZoneRulesDiffer, &table.name, NamedData::table(&table.name));
        }
        if is_before_deletion {
            quality.add_doubt(DoubtCode::BeforeDeletion, &table.name, NamedData::table(&table.name));
        }
        if has_other_rows {
            quality.add_doubt(DoubtCode::DefinitionChanged, &table.name, NamedData::table(&table.name));
        }
        if let Some(looked_up) = self.lookups.as_ref().and_then(|lookups| lookups.quality(now_ms)) {
            quality.merge(looked_up);
        }
        if let Some(cut) = &self.cut {
            cut.state(&self.prepared.plan, &mut quality);
        }
        if !table.is_of_rows() && catalog.is_changing(&table.metric.name) {
            let name = &table.metric.name;
            let text = format!("by the earlier definition of '{name}': the new one is still being computed");
            quality.notes.push(AnswerNote::new(text, NamedData::table(&table.name)));
        }
        quality
    }

    /// What a subscription to it must watch.
    pub fn watched<'a>(&'a self, evidence: impl Iterator<Item = &'a PartitionEvidence>, partitions: u16) -> Reads {
        let plan = &self.prepared.plan;
        let mut reads = self.lookups.as_ref().map_or_else(Reads::default, |lookups| lookups.reads().clone());
        reads.add(&plan.table, (self.bound.scan.keys.as_deref(), partitions), evidence);
        reads.depends_on_now = self.prepared.summary.depends_on_now;
        reads
    }

    pub fn rows(
        &self,
        reads: &[PartitionRead],
        catalog: &Catalog,
        reader: &BlockReader,
        limit: &dyn WorkLimit,
    ) -> Result<NotedRows, QueryError> {
        let rows = self.execute(reads, reader, &self.context(catalog).within(limit));
        rows.or_else(|error| self.check_deadline(reader).and(Err(error)))
    }

    pub fn context<'a>(&'a self, catalog: &'a Catalog) -> EvaluationContext<'a> {
        self.prepared.context_by(self.own_calendar.as_ref().unwrap_or(catalog.calendar()), self.now_us)
    }

    fn execute(
        &self,
        reads: &[PartitionRead],
        reader: &BlockReader,
        context: &EvaluationContext<'_>,
    ) -> Result<NotedRows, QueryError> {
        let mut execution = Execution::new(&self.prepared.plan, &self.bound, reader.settings.rows_limit)
            .within(reader.settings.work_memory);
        // Without groups the first rows may be enough.
        let run_bytes = if self.prepared.plan.grouping.is_some() { GROUPED_RUN_BYTES } else { ROWS_RUN_BYTES };
        let mut push = |block: &Block| match (&self.prepared.plan.view, &self.lookups) {
            _ if context.check().is_err() => Err(stopped()),
            (None, _) => execution.push(block, context),
            (Some(used), Some(it)) => it.push((used, block), &mut execution, context, reader.settings.work_memory),
            (Some(_), None) => Err(QueryError::Internal("a metric view lacks its lookup tables".into())),
        };
        for read in reads {
            if self.each_block(read, reader, run_bytes, &mut push)? == BlocksNeeded::Enough {
                break;
            }
        }
        let notes = execution.notes();
        Ok(NotedRows { rows: execution.finish(context)?, notes })
    }

    /// Decodes a read, small blocks by `run_bytes` at once.
    pub fn each_block(
        &self,
        read: &PartitionRead,
        reader: &BlockReader,
        run_bytes: usize,
        mut push: impl FnMut(&Block) -> Result<BlocksNeeded, QueryError>,
    ) -> Result<BlocksNeeded, QueryError> {
        match &read.blocks {
            ReadBlocks::Recent(recent) => {
                for block in &recent.blocks {
                    self.check_deadline(reader)?;
                    if push(&block.block)? == BlocksNeeded::Enough {
                        return Ok(BlocksNeeded::Enough);
                    }
                }
            }
            ReadBlocks::Cold { rows, newer } => {
                for rows in rows {
                    self.check_deadline(reader)?;
                    if push(&Block::for_one_query(rows.clone()))? == BlocksNeeded::Enough {
                        return Ok(BlocksNeeded::Enough);
                    }
                }
                for run in runs(newer, GROUPED_RUN_BYTES) {
                    let block = reader.blocks.decode(BlockOrigin::State, run, &self.prepared.plan.table.schema)?;
                    if push(&block.block)? == BlocksNeeded::Enough {
                        return Ok(BlocksNeeded::Enough);
                    }
                }
            }
            ReadBlocks::Stored { origin, blocks, .. } => {
                let mut rows = Vec::new();
                for run in runs(blocks, run_bytes) {
                    self.check_deadline(reader)?;
                    let block = reader.blocks.decode(*origin, run, &self.prepared.plan.table.schema)?;
                    if push(&block.block)? == BlocksNeeded::Enough {
                        return Ok(BlocksNeeded::Enough);
                    }
                    rows.push(block);
                }
                reader.remember(read, &rows);
            }
        }
        Ok(BlocksNeeded::More)
    }

    pub(crate) fn check_deadline(&self, reader: &BlockReader) -> Result<(), QueryError> {
        if instant() > self.deadline {
            return Err(QueryError::Deadline(reader.settings.deadline.0));
        }
        Ok(())
    }
}
