//! Caches plans: by exact text, and by shape for texts that differ only in literals.
//!
//! Invariant: extracting literals never changes what a query means. If planning needs a literal's value, the text is
//! planned as written. Memory is bounded. Nothing is kept of work that its limit has stopped.

use std::any::Any;
use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::{EvaluationContext, QuotientWidth};
use holdfast_model::sql_error::SqlError;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::{Unlimited, WorkLimit, WorkStep};
use holdfast_rpc::caller::Caller;
use holdfast_tiers::cache::sharded_cache::ShardedCache;
use holdfast_tiers::cold::Columns;
use sqlparser::tokenizer::Span;

use super::built_query::BuiltQuery;
use super::normalised_sql::{NormalisedSql, TextLimits};
use super::parameters::QueryText;
use super::parse::{SelectClauses, clauses, is_one_select, parse};
use super::plan::{BoundPlan, QueryPlan};
use super::planner::{plan, plan_over_view};
use super::query_form::QueryForm;
use super::tree_edits::EditedText;
use crate::QueryError;
use crate::lookups::metric_view::MetricView;
use crate::measures::Measures;
use crate::measures::expansion::{self, Expansion, ExpansionInput, MeasureGuards};
use crate::relational::budget::allow;
use crate::settings::Settings;

/// A plan with the literals of one text.
#[derive(Debug)]
pub struct PreparedQuery {
    pub id: QueryId,
    /// As it was written, with the values of parameters in their places.
    pub text: Arc<str>,
    pub form: QueryForm,
    pub plan: Arc<QueryPlan>,
    pub summary: PlanSummary,
    /// Values of the plan's parameters, each an array of length 1.
    pub params: Vec<ArrayRef>,
    /// The evaluated constants of the plan, if they do not change with time.
    bound: Option<BoundPlan>,
}

/// Tells a prepared query from all others of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryId(pub u64);

impl QueryId {
    fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed))
    }
}

/// What each run would otherwise search the plan's expressions for.
#[derive(Debug, Clone, Copy)]
pub struct PlanSummary {
    pub columns: Columns,
    /// In its windows, its limit or its rows.
    pub depends_on_now: bool,
}

impl PreparedQuery {
    fn new(
        text: Arc<str>,
        shared: SharedPlan,
        params: Vec<ArrayRef>,
        calendar: &Calendar,
        limit: &dyn WorkLimit,
    ) -> Self {
        let SharedPlan { plan, summary, form } = shared;
        let context = EvaluationContext::new(&params, 0, plan.table.metric.calendar(calendar)).within(limit);
        // An error here is reported when the query is executed.
        let bound = if plan.depends_on_now() { None } else { plan.bind(&context).ok() };
        Self { id: QueryId::next(), text, form, plan, summary, params, bound }
    }

    /// For a plan that is bound once.
    pub fn of_plan(text: Arc<str>, form: QueryForm, plan: QueryPlan, params: Vec<ArrayRef>) -> Self {
        let SharedPlan { plan, summary, form } = SharedPlan::new(plan, form);
        Self { id: QueryId::next(), text, form, plan, summary, params, bound: None }
    }

    pub fn context<'a>(&'a self, catalog: &'a Catalog, now_us: i64) -> EvaluationContext<'a> {
        self.context_by(catalog.calendar(), now_us)
    }

    pub fn context_by<'a>(&'a self, calendar: &'a Calendar, now_us: i64) -> EvaluationContext<'a> {
        EvaluationContext::new(&self.params, now_us, self.plan.table.metric.calendar(calendar)).within(&Unlimited)
    }

    /// Returns everything that does not depend on rows.
    pub fn bind(&self, context: &EvaluationContext<'_>) -> Result<BoundPlan, QueryError> {
        match &self.bound {
            Some(bound) => Ok(bound.clone()),
            None => self.plan.bind(context),
        }
    }
}

/// What texts of one shape have in common.
#[derive(Debug, Clone)]
struct SharedPlan {
    plan: Arc<QueryPlan>,
    summary: PlanSummary,
    form: QueryForm,
}

impl SharedPlan {
    fn new(plan: QueryPlan, form: QueryForm) -> Self {
        let depends_on_now = plan.depends_on_now() || plan.rows_depend_on_now();
        let summary = PlanSummary { columns: Columns::of(plan.columns()), depends_on_now };
        Self { plan: Arc::new(plan), summary, form }
    }
}

/// The plans of one catalog.
pub struct PlanCache {
    catalog: Arc<Catalog>,
    pub(crate) limits: TextLimits,
    sql_limit: usize,
    texts: ShardedCache<Arc<str>, Arc<PreparedQuery>>,
    /// `None`: it is no plain `select` over one table.
    shapes: ShardedCache<String, Option<SharedPlan>>,
    /// By name. Each is planned at its first use.
    metric_views: Arc<HashMap<String, PlannedView>>,
    measures: OnceLock<Arc<Measures>>,
    /// What the crate above this one makes of the catalog.
    derived: OnceLock<Arc<dyn Any + Send + Sync>>,
    pub(crate) width: QuotientWidth,
}

type PlannedView = OnceLock<Result<Arc<MetricView>, QueryError>>;

/// Approximate size of a plan besides its text: trees, schemas, names.
const PLAN_BYTES: usize = 8 << 10;
/// Approximate size of a text's entry besides the text.
const TEXT_BYTES: usize = 1 << 10;
/// Approximate size of a literal's value: an array, and perhaps a key.
const VALUE_BYTES: usize = 256;

/// Enough stack for the deepest tree that the limits allow. Functions over trees recurse, also those of the parser's
/// own types.
pub const PLANNER_STACK_BYTES: usize = 64 << 20;

fn not_plain() -> QueryError {
    SqlError::at_end("", "this is no plain select over one table").into()
}

fn text_bytes(text: &str) -> usize {
    text.len() * 4 + TEXT_BYTES
}

/// Differs for all queries: a text that begins like one with parameters gets their form, too.
fn text_key(EditedText { written: query, edits, built }: EditedText<'_>) -> Cow<'_, str> {
    if let Some(built) = built {
        return ["\0b", &built.digest].concat().into();
    }
    if let Some(edits) = edits {
        // No JSON begins with these letters.
        return ["\0e", edits.key(), "\0", query.params.unwrap_or(""), "\0", query.sql].concat().into();
    }
    match query.params {
        None if !query.sql.starts_with('\0') => query.sql.into(),
        // JSON has no NUL.
        params => ["\0", params.unwrap_or(""), "\0", query.sql].concat().into(),
    }
}

impl PlanCache {
    pub fn new(catalog: Arc<Catalog>, settings: &Settings) -> Self {
        let half = settings.plan_memory.bytes() / 2;
        let (texts, shapes) = (ShardedCache::new(half), ShardedCache::new(half));
        let views = catalog.views().iter().chain(catalog.converting_views());
        let names = views.filter(|view| view.metric).map(|view| view.name.clone());
        let metric_views = Arc::new(names.map(|name| (name, OnceLock::new())).collect());
        let (limits, sql_limit) = (settings.into(), settings.sql_limit.bytes());
        Self {
            catalog,
            limits,
            sql_limit,
            texts,
            shapes,
            metric_views,
            measures: OnceLock::new(),
            derived: OnceLock::new(),
            width: QuotientWidth::Narrow,
        }
    }

    /// The plans for another run of a query, if they may avoid its error. Few queries need them, so none is cached.
    pub fn with_room_for(&self, error: &QueryError) -> Option<Self> {
        Some(Self {
            width: self.width.wider().filter(|_| matches!(error, QueryError::Overflow(_)))?,
            catalog: self.catalog.clone(),
            texts: ShardedCache::new(0),
            shapes: ShardedCache::new(0),
            metric_views: self.metric_views.clone(),
            measures: self.measures.clone(),
            derived: OnceLock::new(),
            ..*self
        })
    }

    /// The configuration has checked them.
    pub fn measures(&self) -> &Arc<Measures> {
        self.measures.get_or_init(|| Arc::new(Measures::new(&self.catalog).unwrap_or_default()))
    }

    /// Keeps one value for as long as this catalog is in force. One of any other type is made anew each time.
    pub fn derived<T: Any + Send + Sync>(&self, make: impl Fn() -> T) -> Arc<T> {
        let kept = self.derived.get_or_init(|| Arc::new(make())).clone();
        kept.downcast().unwrap_or_else(|_| Arc::new(make()))
    }

    /// What the measures of a text stand for. `None`: it has none.
    pub fn expanded(
        &self,
        text: QueryText<'_>,
        caller: &Caller,
        guards: MeasureGuards,
        limit: &dyn WorkLimit,
    ) -> Result<Option<Expansion>, QueryError> {
        if text.size() > self.sql_limit || !expansion::may_name_measures(text.sql) {
            return Ok(None);
        }
        allow(limit, WorkStep::parsing(text.size()))?;
        let measures = self.measures();
        let catalog = &*self.catalog;
        expansion::expand(&ExpansionInput { text, limits: self.limits, measures, catalog, caller, guards, limit })
    }

    /// As `prepare_within`, for a text of the operator.
    pub fn prepare<'a>(&self, query: impl Into<QueryText<'a>>) -> Result<Arc<PreparedQuery>, QueryError> {
        self.prepare_within(query.into(), &Unlimited)
    }

    /// Returns the plan of a text. It is made only if neither the text nor its shape is known.
    ///
    /// An error in the text only declines it. The relational planner then answers it, or says what is wrong.
    pub fn prepare_within(
        &self,
        query: QueryText<'_>,
        limit: &dyn WorkLimit,
    ) -> Result<Arc<PreparedQuery>, QueryError> {
        self.prepare_edited(query.into(), limit)
    }

    /// As `prepare_within`, for a text that may have measures.
    pub fn prepare_edited(
        &self,
        edited: EditedText<'_>,
        limit: &dyn WorkLimit,
    ) -> Result<Arc<PreparedQuery>, QueryError> {
        let query = edited.written;
        if edited.built.is_none() && query.size() > self.sql_limit {
            return Err(QueryError::TooLong { found: query.size(), limit: self.sql_limit });
        }
        let text = query.sql;
        let key = text_key(edited);
        if let Some(known) = self.texts.get(&*key) {
            return Ok(known);
        }
        allow(limit, WorkStep::parsing(edited.size()))?;
        let shape = NormalisedSql::of_edited(edited, self.limits)?;
        let written = shape.with_values(text);
        let (shared, params) = match edited.built {
            Some(_) if !is_one_select(&shape.tokens) => return Err(not_plain()),
            Some(built) => (self.plan_built(built, QueryForm::of(&shape), limit)?, Vec::new()),
            None => match self.shapes.get(shape.shape.as_str()) {
                Some(Some(shared)) => (shared, shape.literals),
                None if is_one_select(&shape.tokens) => {
                    stacker::grow(PLANNER_STACK_BYTES, || self.plan_shape(text, shape, limit))?
                }
                _ => return Err(not_plain()),
            },
        };
        // A plan made for this text alone lives as long as this entry.
        let more_bytes = if params.is_empty() { PLAN_BYTES } else { params.len() * VALUE_BYTES };
        let (bytes, key) = (
            text_bytes(&written) + key.len() + more_bytes,
            if *key == *written { written.clone() } else { key.into() },
        );
        let prepared = Arc::new(PreparedQuery::new(written, shared, params, self.catalog.calendar(), limit));
        allow(limit, WorkStep::Short)?;
        self.texts.insert(key, prepared.clone(), bytes);
        Ok(prepared)
    }

    fn plan_built(&self, built: &BuiltQuery, form: QueryForm, limit: &dyn WorkLimit) -> Result<SharedPlan, QueryError> {
        stacker::grow(PLANNER_STACK_BYTES, || {
            let query = clauses(built.tree.clone(), Span::empty());
            Ok(SharedPlan::new(self.plan(&built.text, query, Vec::new(), limit)?, form))
        })
    }

    fn plan_shape(
        &self,
        text: &str,
        shape: NormalisedSql,
        limit: &dyn WorkLimit,
    ) -> Result<(SharedPlan, Vec<ArrayRef>), QueryError> {
        // The parser would take a text for the name of a table, too, but no placeholder.
        shape.with_parameters().map(|tokens| parse(text, tokens, None, self.limits)).transpose()?;
        let edits = shape.edits.as_deref();
        let form = QueryForm::of(&shape);
        let types = shape.literals.iter().map(|literal| literal.data_type().clone()).collect();
        let general = parse(text, shape.with_placeholders(), edits, self.limits).map_err(QueryError::from);
        if matches!(general, Ok(None)) {
            let bytes = text_bytes(&shape.shape);
            self.shapes.insert(shape.shape, None, bytes);
            return Err(not_plain());
        }
        let planned = general.and_then(|query| self.plan(text, query, types, limit));
        allow(limit, WorkStep::Short)?;
        if let Ok(plan) = planned {
            let shared = SharedPlan::new(plan, form);
            let bytes = text_bytes(&shape.shape) + PLAN_BYTES;
            self.shapes.insert(shape.shape, Some(shared.clone()), bytes);
            return Ok((shared, shape.literals));
        }
        // Errors contain values, and some clauses need one: plan the text as written.
        let query = parse(text, shape.tokens, edits, self.limits)?;
        Ok((SharedPlan::new(self.plan(text, query, Vec::new(), limit)?, form), Vec::new()))
    }

    /// Adds the position to an error about a value, if the compiler finds it; otherwise returns `error`.
    pub fn explain(&self, text: QueryText<'_>, error: QueryError, limit: &dyn WorkLimit) -> QueryError {
        if !matches!(error, QueryError::Value(_) | QueryError::Overflow(_))
            || self.prepare_within(text, limit).is_err()
            || !limit.allows(WorkStep::parsing(text.size()))
        {
            return error;
        }
        stacker::grow(PLANNER_STACK_BYTES, || self.explain_value(text, error, limit))
    }

    fn explain_value(&self, query: QueryText<'_>, error: QueryError, limit: &dyn WorkLimit) -> QueryError {
        let text = query.sql;
        let query =
            NormalisedSql::of_any(query, self.limits).and_then(|shape| parse(text, shape.tokens, None, self.limits));
        match query.map_err(QueryError::from).and_then(|query| self.plan(text, query, Vec::new(), limit)) {
            Err(placed @ QueryError::Sql(_)) => placed,
            _ => error,
        }
    }

    fn plan(
        &self,
        text: &str,
        query: Option<SelectClauses>,
        types: Vec<DataType>,
        limit: &dyn WorkLimit,
    ) -> Result<QueryPlan, QueryError> {
        let query = query.ok_or_else(not_plain)?;
        let Some(view) = self.catalog.view(&query.table.value).filter(|view| view.metric) else {
            return plan(text, query, types, &self.catalog, self.limits.nesting, self.width, limit);
        };
        let planned = self.metric_views[&view.name].get_or_init(|| MetricView::new(view, &self.catalog).map(Arc::new));
        plan_over_view(text, query, &types, &planned.clone()?, self.limits.nesting, self.width, limit)
    }

    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }
}
