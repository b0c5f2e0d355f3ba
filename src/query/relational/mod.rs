//! Queries beyond one table: joins, subqueries, set operations, windows, views. Pure.
//!
//! ```text
//! text ─▶ syntax ─▶ bind ─▶ pushdown ─▶ plan ─▶ run ─▶ rows
//!                                               ╰─ TableReader: the readers of single-table queries
//! ```
//!
//! Invariant: a query that both paths can answer has the same names, types and values on both.

mod bind;
pub mod budget;
pub mod clock_use;
pub mod columns;
mod currencies;
pub mod explain;
pub mod meetings;
pub mod outline;
pub mod plan;
mod pushdown;
pub mod run;
pub mod scalar;
pub mod syntax;
mod traced_amounts;
pub mod trees;

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_model::catalog::Catalog;
use holdfast_model::collation::Collation;
use holdfast_model::expr::{EvaluationContext, MYSQL_MARK, QuotientWidth, type_name};
use holdfast_model::sql_error::SqlError;
use holdfast_model::suggestions::advice;
use holdfast_model::view::View;
use holdfast_model::work_limit::{Unlimited, WorkLimit};
use holdfast_rpc::caller::Caller;
use sqlparser::ast::{self, BinaryOperator, Ident};
use sqlparser::tokenizer::{Span, TokenWithSpan};

use super::QueryError;
use super::lookups::metric_view::MetricView;
use super::measures::expansion::may_name_measures;
use super::sql::built_query::BuiltQuery;
use super::sql::normalised_sql::{NormalisedSql, TextLimits};
use super::sql::parse::{SelectClauses, SelectItem};
use super::sql::plan::QueryPlan;
use super::sql::plan_cache::PLANNER_STACK_BYTES;
use super::sql::planner;
use super::sql::tree_edits::TreeEdits;
use bind::PlanFacts;
use columns::QueryColumns;
use meetings::AmountMeetings;
use plan::{PlanNode, PlanOperator, Relation, TableScan};
use pushdown::Pushdown;
use scalar::ScalarCompiler;
use syntax::ParsedQuery;

/// For the texts of views. They are the same on all nodes, whatever their settings.
const VIEW_LIMITS: TextLimits = TextLimits { tokens: 2_000, nesting: 40 };

pub struct PlanningInput<'a> {
    pub catalog: &'a Catalog,
    pub caller: &'a Caller,
    pub limits: TextLimits,
    pub now_us: i64,
    pub limit: &'a dyn WorkLimit,
    /// The text is a view's.
    pub is_of_view: bool,
    /// Its result is stored and computed with further, so its quotients are not rounded to what is shown.
    pub keeps_digits: bool,
    /// holdfast has built the query, so it may join the exchange rates.
    pub is_built: bool,
    pub width: QuotientWidth,
}

impl<'a> PlanningInput<'a> {
    fn of_definition(catalog: &'a Catalog, caller: &'a Caller) -> Self {
        Self {
            catalog,
            caller,
            limits: VIEW_LIMITS,
            now_us: 0,
            limit: &Unlimited,
            is_of_view: true,
            keeps_digits: false,
            is_built: false,
            width: QuotientWidth::default(),
        }
    }
}

/// The plan of one query for one caller. It needs a stack of `PLANNER_STACK_BYTES`.
#[derive(Debug)]
pub struct RelationalPlan {
    pub result: Relation,
    pub facts: PlanFacts,
    /// The values of the literals.
    pub params: Vec<ArrayRef>,
    pub is_explain: bool,
    pub meetings: AmountMeetings,
}

impl RelationalPlan {
    /// Literals are typed as in single-table queries: as parameters, unless planning needs their values.
    pub fn new(text: &str, sql: &NormalisedSql, input: &PlanningInput<'_>) -> Result<Self, QueryError> {
        if sql.built.is_some() {
            return Self::as_written(text, sql, input);
        }
        // The parser would take a text for a name, too, but no placeholder.
        sql.with_parameters().map(|tokens| syntax::parse(text, tokens, input.limits.nesting)).transpose()?;
        let collation = input.catalog.collation();
        match Self::of_tokens(
            text,
            sql.with_placeholders(),
            sql.edits.as_deref(),
            sql.literals.clone(),
            input,
            collation,
        ) {
            Ok(plan) if !plan.is_explain => Ok(plan),
            _ => Self::as_written(text, sql, input),
        }
    }

    pub fn as_written(text: &str, sql: &NormalisedSql, input: &PlanningInput<'_>) -> Result<Self, QueryError> {
        if let Some(built) = &sql.built {
            return Self::of_built(built, input);
        }
        let edits = sql.edits.as_deref();
        let plan = Self::of_tokens(text, sql.tokens.clone(), edits, Vec::new(), input, input.catalog.collation());
        plan.map_err(|error| match edits {
            Some(edits) => edits.reworded(error, text),
            None => error,
        })
    }

    fn of_built(built: &BuiltQuery, input: &PlanningInput<'_>) -> Result<Self, QueryError> {
        let parsed = ParsedQuery { query: Box::new(built.tree.clone()), is_explain: false };
        Self::of_tree(&built.text, parsed, Vec::new(), input, input.catalog.collation())
    }

    fn of_tokens(
        text: &str,
        tokens: Vec<TokenWithSpan>,
        edits: Option<&TreeEdits>,
        params: Vec<ArrayRef>,
        input: &PlanningInput<'_>,
        collation: Collation,
    ) -> Result<Self, QueryError> {
        let mut parsed = syntax::parse(text, tokens, input.limits.nesting)?;
        edits.map(|edits| edits.apply(&mut parsed.query, text, input.limits)).transpose()?;
        Self::of_tree(text, parsed, params, input, collation)
    }

    fn of_tree(
        text: &str,
        parsed: ParsedQuery,
        params: Vec<ArrayRef>,
        input: &PlanningInput<'_>,
        collation: Collation,
    ) -> Result<Self, QueryError> {
        let context = &EvaluationContext::new(&params, input.now_us, input.catalog.calendar()).within(input.limit);
        let types = types_of(&params);
        let (mut result, mut facts) = bind::bind(text, *parsed.query, input, (context, &types), collation)?;
        inline_sole_uses(&mut result.plan, &mut facts.shared);
        let compiler = ScalarCompiler {
            columns: &facts.columns,
            text,
            params: &types,
            context,
            collation,
            width: input.width,
            is_private: false,
        };
        let (mut pushdown, mut scans) = (Pushdown::new(compiler), 0);
        for relation in facts.shared.iter_mut().chain([&mut result]) {
            pushdown.push(&mut relation.plan, Vec::new())?;
            number_scans(&mut relation.plan, &mut scans);
        }
        let meetings = match may_name_measures(text) {
            true => meetings::find(&result, &facts.shared, compiler, input.catalog.money())?,
            false => AmountMeetings::default(),
        };
        Ok(Self { result, facts, params, is_explain: parsed.is_explain, meetings })
    }

    pub fn schema(&self) -> SchemaRef {
        if self.is_explain {
            return Arc::new(Schema::new(vec![Field::new("plan", DataType::Utf8, true)]));
        }
        let named = self.result.names.iter().zip(&self.result.columns);
        let fields = named.map(|(name, column)| Field::new(name, self.facts.columns[*column].data_type.clone(), true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    fn roots(&self) -> impl Iterator<Item = &PlanNode> {
        self.facts.shared.iter().chain([&self.result]).map(|relation| &relation.plan)
    }

    /// In the order of their indexes.
    pub fn scans(&self) -> impl Iterator<Item = &TableScan> {
        self.roots().flat_map(PlanNode::scans)
    }

    /// The single-table plan with a scan's conditions. It says which keys and days are read.
    pub fn read_plan(
        &self,
        scan: &TableScan,
        catalog: &Catalog,
        limit: &dyn WorkLimit,
    ) -> Result<QueryPlan, QueryError> {
        let name = |column| {
            let place = scan.columns.iter().position(|it| *it == column)?;
            Some(ast::Expr::Identifier(Ident::new(scan.table.schema.field(place).name())))
        };
        let conditions = scan.conditions.iter().filter(|condition| condition.scalar.fits_scope(catalog.collation()));
        let conditions = conditions.map(|condition| trees::substituted(&condition.scalar.ast, &name));
        let used = scan.columns.iter().filter(|column| self.facts.columns[**column].is_used).filter_map(|it| name(*it));
        // So that the note on whose clocks `now()` goes by is given.
        let items = used.chain(self.facts.depends_on_now.then(|| trees::written("now()")));
        let clauses = SelectClauses {
            distinct: None,
            items: items.map(|expr| SelectItem::Expr { expr, alias: None }).collect(),
            table: Ident::new(&*scan.table.name),
            table_alias: None,
            selection: trees::chain(conditions, &BinaryOperator::And),
            group_by: Vec::new(),
            having: None,
            order_by: Vec::new(),
            limit: None,
            offset: None,
        };
        // The conditions are checked already, and that dialect accepts those of both.
        planner::plan(MYSQL_MARK, clauses, types_of(&self.params), catalog, usize::MAX, QuotientWidth::default(), limit)
    }
}

fn types_of(params: &[ArrayRef]) -> Vec<DataType> {
    params.iter().map(|param| param.data_type().clone()).collect()
}

/// A `with` query that is used once takes the place of its use, so that conditions reach it. Unused ones go.
fn inline_sole_uses(plan: &mut PlanNode, shared: &mut [Relation]) {
    fn count(plan: &PlanNode, uses: &mut [usize]) {
        for node in plan.nodes() {
            if let PlanOperator::Shared { index, .. } = node.operator {
                uses[index] += 1;
            }
        }
    }
    fn inline(plan: &mut PlanNode, shared: &mut [Relation], uses: &[usize]) {
        if let PlanOperator::Shared { index, columns } = &plan.operator
            && uses[*index] == 1
        {
            let sole = std::mem::take(&mut shared[*index]);
            *plan = PlanOperator::Union { columns: columns.clone(), sources: vec![sole.columns] }.over([sole.plan]);
        }
        plan.inputs.iter_mut().for_each(|input| inline(input, shared, uses));
    }
    let mut uses = vec![0; shared.len()];
    count(plan, &mut uses);
    // Each uses only those before it.
    for (index, relation) in shared.iter_mut().enumerate().rev() {
        if uses[index] == 0 { *relation = Relation::default() } else { count(&relation.plan, &mut uses) }
    }
    for index in 0..shared.len() {
        let (earlier, rest) = shared.split_at_mut(index);
        inline(&mut rest[0].plan, earlier, &uses);
    }
    inline(plan, shared, &uses);
}

fn number_scans(plan: &mut PlanNode, count: &mut usize) {
    if let PlanOperator::Scan(scan) = &mut plan.operator {
        scan.index = std::mem::replace(count, *count + 1);
    }
    plan.inputs.iter_mut().for_each(|input| number_scans(input, count));
}

/// Checks a view, and gives its columns.
pub fn view_schema(view: &View, catalog: &Catalog) -> Result<SchemaRef, QueryError> {
    stacker::grow(PLANNER_STACK_BYTES, || {
        let plan = if view.metric { MetricView::new(view, catalog)?.plan } else { view_plan(view, catalog)? };
        Ok(plan.schema())
    })
}

/// Checks a query that was built of definitions, and gives its columns.
pub fn built_schema(built: &BuiltQuery, catalog: &Catalog) -> Result<SchemaRef, QueryError> {
    let caller = Caller::local();
    let input = PlanningInput::of_definition(catalog, &caller);
    stacker::grow(PLANNER_STACK_BYTES, || Ok(RelationalPlan::of_built(built, &input)?.schema()))
}

/// For a caller who may read everything. It needs a stack of `PLANNER_STACK_BYTES`.
pub fn view_plan(view: &View, catalog: &Catalog) -> Result<RelationalPlan, QueryError> {
    let refuse = |message: String| Err(SqlError::at(&view.sql, Span::empty(), message).into());
    let sql = NormalisedSql::of_any(&view.sql, VIEW_LIMITS)?;
    let caller = Caller::local();
    let input = PlanningInput { keeps_digits: view.maintained, ..PlanningInput::of_definition(catalog, &caller) };
    let collation = collation_within(view, catalog.collation());
    let mut plan = RelationalPlan::of_tokens(&view.sql, sql.tokens, None, Vec::new(), &input, collation)?;
    if view.converts.is_some() {
        currencies::mark_converted(&plan.result.columns, &mut plan.facts.columns);
    }
    let names = &plan.result.names;
    if plan.is_explain {
        return refuse("a view is a select, without explain".into());
    }
    if let Some(twice) = names.iter().find(|name| names.iter().filter(|it| it.eq_ignore_ascii_case(name)).count() > 1) {
        return refuse(format!("two columns are called '{twice}': rename one with as"));
    }
    owner_place(view, &plan.result, &plan.facts.columns)?;
    Ok(plan)
}

/// A view with an owner decides whose rows are whose. No setting may make its joins and groups mix those of 'acme' and 'ACME'.
/// One that adds exchange rates compares only currencies, which queries group by their collation.
fn collation_within(view: &View, outside: Collation) -> Collation {
    if view.owner.is_some() && view.converts.is_none() { Collation::Bytes } else { outside }
}

/// Which of a view's columns says whose its rows are.
fn owner_place(view: &View, result: &Relation, columns: &QueryColumns) -> Result<Option<usize>, SqlError> {
    let Some(owner) = &view.owner else { return Ok(None) };
    let refuse = |message: String| Err(SqlError::at(&view.sql, Span::empty(), message));
    let Some(place) = result.names.iter().position(|name| name.eq_ignore_ascii_case(owner)) else {
        let known = advice(owner, result.names.iter().map(String::as_str));
        return refuse(format!("the owner '{owner}' is not a column of the view{known}"));
    };
    match &columns[result.columns[place]].data_type {
        DataType::Int64 | DataType::Utf8 => Ok(Some(place)),
        other => refuse(format!("the owner '{owner}' is {}; keys are int or text", type_name(other))),
    }
}

#[cfg(test)]
mod tests;
