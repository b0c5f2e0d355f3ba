//! The thread of one query beyond a single table: it plans, waits for its turn, and runs the plan.
//!
//! Invariant: it does no IO itself.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use arrow::array::{RecordBatch, StringArray};
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::Commit;
use holdfast_model::expr::{EvaluationContext, QuotientWidth};
use holdfast_model::mode::Modes;
use holdfast_model::schema::Table;
use holdfast_model::work_limit::WorkStep;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::instant;
use tokio::sync::{mpsc, oneshot};

use super::bound_query_service::BoundQuery;
use super::offload_service::ThreadLimit;
use super::plan_reads_service::PlanReads;
use super::query_service::QueryPurpose;
use super::share_service::ShareNeed;
use crate::QueryError;
use crate::asked_days::AskedDays;
use crate::quality::Quality;
use crate::read::reader_service::BlockReader;
use crate::read::reading::PartitionRead;
use crate::relational::budget::{WorkBudget, allow, stopped};
use crate::relational::run::{RunLimits, run};
use crate::relational::{PlanningInput, RelationalPlan, explain};
use crate::sql::built_query::BuiltQuery;
use crate::sql::normalised_sql::NormalisedSql;
use crate::sql::parameters::QueryText;
use crate::sql::plan_cache::PLANNER_STACK_BYTES;
use crate::sql::query_form::QueryForm;
use crate::sql::tree_edits::{EditedText, TreeEdits};

/// The threads that one query computes on. Each has groups of its own, so more would cost memory and merging.
static THREADS: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from).min(8));

pub struct QueryThread {
    pub sql: String,
    pub params: Option<String>,
    pub edits: Option<Arc<TreeEdits>>,
    pub built: Option<Arc<BuiltQuery>>,
    pub catalog: Arc<Catalog>,
    pub caller: Arc<Caller>,
    pub reader: Arc<BlockReader>,
    pub partitions: u16,
    pub modes: Modes,
    pub now_ms: i64,
    pub purpose: QueryPurpose,
    pub width: QuotientWidth,
    pub deadline: Instant,
    pub requests: mpsc::Sender<ThreadRequest>,
}

pub enum ThreadRequest {
    /// For a plan with these scans, before any is read.
    ChooseCommit(Vec<BoundQuery>, oneshot::Sender<()>),
    /// Rows come with only these columns; results with all, of which only these need have values.
    Read {
        query: BoundQuery,
        columns: Vec<usize>,
        /// The commit of the results that were read before.
        shown: Option<Commit>,
        reply: oneshot::Sender<Result<Vec<PartitionRead>, QueryError>>,
    },
}

pub struct ComputedAnswer {
    pub rows: RecordBatch,
    pub quality: Quality,
    /// Those that were read, or whose metrics were.
    pub tables: Vec<Arc<Table>>,
    pub form: QueryForm,
    pub text: Arc<str>,
    /// `None`: nothing was read.
    pub days: Option<AskedDays>,
    pub depends_on_now: bool,
    pub planned: Instant,
}

pub fn plan_text(
    text: EditedText<'_>,
    input: &PlanningInput<'_>,
) -> Result<(NormalisedSql, RelationalPlan), QueryError> {
    allow(input.limit, WorkStep::parsing(text.size()))?;
    let sql = NormalisedSql::of_edited(text, input.limits)?;
    RelationalPlan::new(text.written.sql, &sql, input).map(|plan| (sql, plan))
}

impl QueryThread {
    pub fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> ThreadRequest) -> Result<T, QueryError> {
        let (reply, replied) = oneshot::channel();
        self.requests.blocking_send(request(reply)).map_err(|_| stopped())?;
        replied.blocking_recv().map_err(|_| stopped())
    }

    pub fn answer(&self, limit: &Arc<ThreadLimit>) -> Result<ComputedAnswer, QueryError> {
        let input = PlanningInput {
            catalog: &self.catalog,
            caller: &self.caller,
            limits: (&self.reader.settings).into(),
            now_us: self.now_ms.saturating_mul(1_000),
            limit: &**limit,
            is_of_view: false,
            keeps_digits: false,
            is_built: self.built.is_some(),
            width: self.width,
        };
        stacker::grow(PLANNER_STACK_BYTES, || {
            let written = QueryText { sql: &self.sql, params: self.params.as_deref() };
            let text = EditedText { written, edits: self.edits.as_ref(), built: self.built.as_ref() };
            let (sql, plan) = plan_text(text, &input)?;
            self.compute(&sql, &plan, &input, limit).map_err(|error| match error {
                QueryError::Overflow(_) if self.width.wider().is_some() => error,
                // With the literals in their places, planning may find where the value is.
                QueryError::Value(_) | QueryError::Overflow(_) => {
                    RelationalPlan::as_written(&self.sql, &sql, &input).err().unwrap_or(error)
                }
                other => other,
            })
        })
    }

    fn compute(
        &self,
        sql: &NormalisedSql,
        plan: &RelationalPlan,
        input: &PlanningInput<'_>,
        limit: &Arc<ThreadLimit>,
    ) -> Result<ComputedAnswer, QueryError> {
        let (form, text) = (QueryForm::of(sql), sql.with_values(&self.sql));
        let budget = &WorkBudget::new(self.reader.settings.work_memory.bytes()).within(limit.clone());
        let (mut reads, planned) = (PlanReads::new(self, plan, &form, &text, input, budget)?, instant());
        let (rows, notes) = if plan.is_explain {
            let lines = StringArray::from(explain::lines(plan, &|scan| reads.describe(scan)));
            (RecordBatch::try_new(plan.schema(), vec![Arc::new(lines)])?, Vec::new())
        } else {
            if !reads.scans().is_empty() {
                limit.take(ShareNeed::Turn)?;
                self.ask(|reply| ThreadRequest::ChooseCommit(reads.scans().to_vec(), reply))?;
            }
            reads.read_results_first(plan)?;
            let clocks = reads.clocks();
            let contexts = clocks
                .each_ref()
                .map(|(calendar, now_us)| EvaluationContext::new(&plan.params, *now_us, calendar).within(input.limit));
            let limits = RunLimits { budget, threads: *THREADS, rows: self.reader.settings.rows_limit };
            run(plan, &mut reads, contexts.each_ref(), limits)?
        };
        let tables = plan.scans().filter(|_| !plan.is_explain).map(|scan| scan.table.metric.table.clone()).collect();
        let (days, depends_on_now) = (reads.days(), plan.facts.depends_on_now);
        Ok(ComputedAnswer {
            rows,
            days,
            quality: reads.into_quality(notes),
            tables,
            form,
            text,
            depends_on_now,
            planned,
        })
    }
}
