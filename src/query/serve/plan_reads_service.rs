//! The reads of a relational plan. Each is bound as a single-table query is: by its conditions, its caller's keys, and `keep_days`.
//!
//! Invariant: the answer is exact only if all reads are. A metric table is read once for all its scans, so they see one moment.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::block::Day;
use holdfast_model::commit::{Commit, ShownCommits};
use holdfast_model::id::Key;
use holdfast_model::window::Calendar;

use super::bound_query_service::{BoundQuery, GROUPED_RUN_BYTES, read_keys};
use super::commit_choice_service::partitions_of;
use super::query_thread_service::{QueryThread, ThreadRequest};
use crate::asked_days::AskedDays;
use crate::caller_view::note_on_clocks;
use crate::engine::BlocksNeeded;
use crate::note::AnswerNote;
use crate::quality::{PartitionEvidence, Quality};
use crate::read::shared_rows::SharedRows;
use crate::relational::PlanningInput;
use crate::relational::RelationalPlan;
use crate::relational::budget::{HeldMemory, WorkBudget};
use crate::relational::outline::PlannedRead;
use crate::relational::plan::TableScan;
use crate::relational::run::TableReader;
use crate::sql::pruning::Scan;
use crate::sql::query_form::QueryForm;
use crate::{QueryError, text};

pub struct PlanReads<'a> {
    thread: &'a QueryThread,
    /// One for each scan.
    queries: Vec<BoundQuery>,
    /// All tables that have a time go by each row's own clocks.
    has_own_clocks: bool,
    results: HashMap<Arc<str>, Arc<TableRead>>,
    /// For the decoded `results`.
    held: HeldMemory<'a>,
    /// The commit of `results`, if rows are to be read at it.
    shown: Option<Commit>,
    quality: Option<Quality>,
    notes: Vec<AnswerNote>,
}

struct TableRead {
    evidence: Vec<PartitionEvidence>,
    rows: Vec<RecordBatch>,
}

impl<'a> PlanReads<'a> {
    pub fn new(
        thread: &'a QueryThread,
        plan: &RelationalPlan,
        form: &QueryForm,
        text: &Arc<str>,
        input: &PlanningInput<'_>,
        budget: &'a WorkBudget,
    ) -> Result<Self, QueryError> {
        let (catalog, mut queries, mut notes) = (&thread.catalog, Vec::new(), Vec::new());
        let has_own_clocks =
            plan.scans().all(|it| it.table.metric.zone_by.is_some() || !it.table.metric.table.has_time());
        let is_generated = thread.edits.is_some() || thread.built.is_some();
        for scan in plan.scans() {
            budget.check()?;
            let read = PlannedRead::new(plan, scan, form, text, input)?;
            let mut query = BoundQuery::of(read.prepared, read.view);
            if scan.table.metric.table.has_time() {
                notes.extend(note_on_clocks(&query.prepared.plan, &thread.caller, catalog.calendar()));
            }
            if let Some(end_us) = thread.purpose.end_of_open_windows(&scan.table) {
                query.bound.scan.close_before(end_us, catalog.calendar());
            }
            queries.push(BoundQuery { deadline: thread.deadline, is_generated, ..query });
        }
        let (results, held) = (HashMap::new(), budget.nothing());
        Ok(Self { thread, queries, has_own_clocks, results, held, shown: None, quality: None, notes })
    }

    pub fn scans(&self) -> &[BoundQuery] {
        &self.queries
    }

    /// Within one partition, rows go back to the commit that its cached results show. Otherwise the two would hardly ever agree, and
    /// the query would run twice.
    pub fn read_results_first(&mut self, plan: &RelationalPlan) -> Result<(), QueryError> {
        let thread = self.thread;
        if let Some(scan) = plan.scans().find(|scan| !scan.table.is_of_rows())
            && let Some(source) = thread.catalog.only_source(&scan.table.metric.table.name)
            && partitions_of(&self.queries, thread.partitions).len() == 1
            && let Some(record) = self.results(scan)?.evidence.first().and_then(|it| it.record.as_ref())
        {
            let shown = ShownCommits::of_table(record, source, &scan.table.metric.table.name);
            self.shown = shown.and_then(|shown| shown.whole_from.and(Some(shown.reached)));
        }
        Ok(())
    }

    /// A calendar and the present time: for most expressions, and for those over the windows of a metric with `zone_by`.
    pub fn clocks(&self) -> [(Calendar, i64); 2] {
        let catalog = &self.thread.catalog;
        let cluster = (catalog.calendar().clone(), self.thread.now_ms.saturating_mul(1_000));
        let zoned = self.queries.iter().find(|query| query.prepared.plan.table.metric.zone_by.is_some());
        let own = zoned.map_or(cluster.clone(), |query| (query.context(catalog).calendar.clone(), query.now_us));
        [if self.has_own_clocks { own.clone() } else { cluster }, own]
    }

    /// For the query log. `None`: nothing was read.
    pub fn days(&self) -> Option<AskedDays> {
        let timed = self.queries.iter().filter(|query| query.prepared.plan.table.metric.table.has_time());
        let days = timed.map(|query| query.bound.scan.days.clone()).reduce(|all, more| hull(&all, &more));
        let [(calendar, now_us), _] = self.clocks();
        self.quality.as_ref().map(|_| AskedDays::of(&days.unwrap_or(Day::MIN..=Day::MAX), calendar.day_of(now_us)))
    }

    pub fn into_quality(self, notes: Vec<AnswerNote>) -> Quality {
        let mut quality = self.quality.unwrap_or_else(|| Quality::current(self.thread.modes, self.thread.now_ms));
        quality.add_notes(notes.into_iter().chain(self.notes));
        quality
    }

    /// For `explain`.
    pub fn describe(&self, scan: &TableScan) -> String {
        let query = if scan.table.is_of_rows() { self.queries[scan.index].clone() } else { self.for_all_scans(scan).0 };
        let (read, key) = (&query.bound.scan, scan.table.schema.field(1).name());
        let tier = match scan.table.is_of_rows() {
            _ if read.is_empty() => return "nowhere: no row can match".into(),
            true => "the archive",
            false if query.is_broad(&self.thread.reader.settings) => "cold",
            false => "the cache or hot",
        };
        let keys = read.keys.as_ref().map_or("every".into(), |keys| keys.len().to_string());
        let days = match read.days.clone().into_inner() {
            _ if !scan.table.metric.table.has_time() => String::new(),
            (Day::MIN, Day::MAX) => ", all days".into(),
            (Day::MIN, last) => format!(", until {}", text::day(last)),
            (first, Day::MAX) => format!(", from {} on", text::day(first)),
            (first, last) => format!(", {} to {}", text::day(first), text::day(last)),
        };
        format!("{tier}: {keys} {key}{days}")
    }

    /// The read, and its columns, that has what all scans of this metric table need.
    fn for_all_scans(&self, scan: &TableScan) -> (BoundQuery, Vec<usize>) {
        let (mut all, mut columns) = (self.queries[scan.index].clone(), BTreeSet::new());
        for other in self.queries.iter().filter(|other| other.prepared.plan.table.name == scan.table.name) {
            columns.extend(other.prepared.plan.columns());
            widen(&mut all.bound.scan, &other.bound.scan);
        }
        // Then `read` needs `window_start`.
        columns.extend(self.thread.purpose.end_of_open_windows(&scan.table).map(|_| 0));
        (all, columns.into_iter().collect())
    }

    fn fetch(&mut self, query: &BoundQuery, columns: Vec<usize>) -> Result<Arc<TableRead>, QueryError> {
        let reads = self.thread.ask(|reply| ThreadRequest::Read {
            query: query.clone(),
            columns,
            shown: self.shown,
            reply,
        })??;
        let mut rows = Vec::new();
        for read in &reads {
            query.each_block(read, &self.thread.reader, GROUPED_RUN_BYTES, |block| {
                // Rows have counted against `scan_limit` as they are; results only as they are stored.
                self.held.add(if query.prepared.plan.table.is_of_rows() { 0 } else { block.size() })?;
                rows.push(block.rows.clone());
                Ok(BlocksNeeded::More)
            })?;
        }
        Ok(Arc::new(TableRead { evidence: reads.into_iter().map(|read| read.evidence).collect(), rows }))
    }

    fn results(&mut self, scan: &TableScan) -> Result<Arc<TableRead>, QueryError> {
        if let Some(known) = self.results.get(&scan.table.name) {
            return Ok(known.clone());
        }
        let (query, columns) = self.for_all_scans(scan);
        let read = self.fetch(&query, columns)?;
        self.results.insert(scan.table.name.clone(), read.clone());
        Ok(read)
    }
}

impl TableReader for PlanReads<'_> {
    fn is_narrow(&self, scan: &TableScan) -> bool {
        self.queries[scan.index].bound.scan.keys.is_some()
    }

    fn read(
        &mut self,
        scan: &TableScan,
        places: &[usize],
        keys: Option<Vec<Key>>,
    ) -> Result<Vec<RecordBatch>, QueryError> {
        let (thread, mut query) = (self.thread, self.queries[scan.index].clone());
        keys.into_iter().for_each(|keys| query.bound.scan.keep_only(keys));
        let is_of_rows = scan.table.is_of_rows();
        let read = if is_of_rows { self.fetch(&query, places.to_vec())? } else { self.results(scan)? };
        let own = (!is_of_rows).then(|| read_keys(&query.prepared.plan, &query.bound.scan, thread.partitions));
        let is_own = |it: &&PartitionEvidence| {
            own.as_ref().is_none_or(|own| own.iter().any(|key| key.partition == it.partition))
        };
        let mut quality = query.quality(
            read.evidence.iter().filter(is_own),
            &thread.catalog,
            &thread.reader.deletions,
            thread.modes,
            thread.reader.clock.now_ms(),
        );
        // A span of the answer's time would have bounded this read, if it had the same time.
        let days = &query.bound.scan.days;
        quality.affects_all_times |= !quality.exact && (*days.start() == Day::MIN || *days.end() == Day::MAX);
        match &mut self.quality {
            Some(all) => all.merge(quality),
            None => self.quality = Some(quality),
        }
        if is_of_rows && read.rows.is_empty() && !read.evidence.is_empty() {
            return Ok(vec![RecordBatch::new_empty(scan.table.schema.clone()).project(places)?]);
        }
        if thread.purpose.end_of_open_windows(&scan.table).is_some() {
            let rows = SharedRows::new(read.rows.clone()).part(None, &query.bound.scan.windows_us)?;
            self.held.add(rows.iter().map(RecordBatch::get_array_memory_size).sum())?;
            return rows.iter().map(|rows| Ok(rows.project(places)?)).collect();
        }
        read.rows.iter().map(|rows| Ok(if is_of_rows { rows.clone() } else { rows.project(places)? })).collect()
    }
}

fn hull<T: Ord + Copy>(one: &RangeInclusive<T>, other: &RangeInclusive<T>) -> RangeInclusive<T> {
    *one.start().min(other.start())..=*one.end().max(other.end())
}

fn widen(scan: &mut Scan, other: &Scan) {
    if scan.is_empty() {
        *scan = other.clone();
    } else if !other.is_empty() {
        let both = scan.keys.take().zip(other.keys.clone());
        scan.keys = both.map(|(own, more)| own.into_iter().chain(more).collect::<BTreeSet<_>>().into_iter().collect());
        (scan.days, scan.windows_us) = (hull(&scan.days, &other.days), hull(&scan.windows_us, &other.windows_us));
    }
}
