//! SQL expressions: parsed, typed and compiled once, then evaluated over Arrow batches with Arrow kernels. Metric
//! definitions and queries share them.
//!
//! Invariant: a compiled expression has one known type. Evaluating it gives a value of that type for every row, or an
//! error, and never panics. Decimals are exact.
//!
//! SQL engines differ in some points. Here:
//! - Dividing by zero gives null. A result that does not fit its type is an error.
//! - Division of exact numbers, `int / int` included, gives a decimal with the scale `max(6, s + 4)`, rounded half away
//!   from zero. A query rounds it only where it is shown (`quotients`); a metric rounds it at once.
//! - Only doubles give a double; a literal such as `0.5` is a decimal.
//! - Times are instants. `date_trunc`, `extract`, adding days or months, dates, and literals without an offset
//!   (`'2026-11-22 10:00'`) use the cluster's time zone; `'2026-11-22T10:00:00Z'` is absolute.

mod case_misses;
mod collated;
mod compile;
mod convert;
mod evaluate;
mod fractions;
mod functions;
mod kernels;
mod literal;
mod loose;
mod mixed;
mod node;
mod operators;
mod parser;
mod patterns;
mod quotients;
mod scalar;
mod shown;
mod time;
mod time_format;
mod time_parsing;
mod time_ranges;
mod time_span;
mod tokenizer;
mod types;
mod unify;
mod zones;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{filter_record_batch, take};
use arrow::datatypes::{DataType, Schema};
use arrow::error::ArrowError;
use sqlparser::ast;

use super::collation::Collation;
use super::sql_error::SqlError;
use super::window::{Calendar, UnknownZone};
use super::work_limit::{Unlimited, WorkLimit, WorkStep};
use crate::doubt::DoubtCode;
use node::TypedExpr;

pub use collated::sort_keys;
pub use evaluate::text_bytes;
pub use functions::{MysqlCall, manual_of_functions, mysql_call, written_name};
pub use literal::{ParsedTime, exact_number, literal_array, time as parsed_time};
pub use loose::local_time;
pub use mixed::{MYSQL_MARK, mysql_double};
pub use node::CompareOperator;
pub use parser::{expect_end, parse_whole, parser};
pub use patterns::match_patterns;
pub use quotients::QuotientWidth;
pub use shown::operand_field;
pub use time_span::TimeSpan;
pub use tokenizer::tokenize;
pub use types::type_name;
pub use zones::named_calendar;

/// What names mean in an expression.
pub struct NameScope<'a> {
    pub schema: &'a Schema,
    /// The text that was parsed; errors point into it.
    pub text: &'a str,
    /// The types of the placeholders `$1, $2, …`.
    pub params: &'a [DataType],
    /// Not for the definitions of metrics and filters. They have no `now()`, and keep the arithmetic that stored rows were counted with.
    pub is_query: bool,
    /// For texts that have no `collate`.
    pub collation: Collation,
    /// For compiling, which evaluates constants.
    pub limit: &'a dyn WorkLimit,
}

impl<'a> NameScope<'a> {
    /// For the definitions of metrics, filters and measures.
    pub fn of_definition(schema: &'a Schema, text: &'a str) -> Self {
        Self { schema, text, params: &[], is_query: false, collation: Collation::default(), limit: &Unlimited }
    }

    fn is_mysql(&self) -> bool {
        self.is_query && self.text.starts_with(MYSQL_MARK)
    }
}

/// Everything besides rows that an evaluation needs.
pub struct EvaluationContext<'a> {
    /// The values of the placeholders, each an array of length 1 with the type that `NameScope::params` says.
    pub params: &'a [ArrayRef],
    /// `now()`, microseconds since the Unix epoch.
    pub now_us: i64,
    pub calendar: &'a Calendar,
    /// `None`: it runs to its end, as metrics must.
    limit: Option<&'a dyn WorkLimit>,
    case_miss: Option<&'a AtomicBool>,
}

impl<'a> EvaluationContext<'a> {
    pub fn new(params: &'a [ArrayRef], now_us: i64, calendar: &'a Calendar) -> Self {
        Self { params, now_us, calendar, limit: None, case_miss: None }
    }

    /// For queries: long evaluations ask between their steps whether to go on.
    pub fn within(self, limit: &'a dyn WorkLimit) -> Self {
        Self { limit: Some(limit), ..self }
    }

    pub fn limit(&self) -> &'a dyn WorkLimit {
        self.limit.unwrap_or(&Unlimited)
    }

    /// Sets the flag if a condition is seen to fail only by the case of a text.
    pub fn noticing_case(&self, flag: Option<&'a AtomicBool>) -> Self {
        Self { case_miss: flag, ..*self }
    }

    pub fn check(&self) -> Result<(), EvaluationError> {
        self.allow(WorkStep::Short)
    }

    pub fn allow(&self, step: WorkStep) -> Result<(), EvaluationError> {
        if self.limit.is_none_or(|limit| limit.allows(step)) { Ok(()) } else { Err(EvaluationError::Stopped) }
    }

    /// Comes before a text or a column of this size is made.
    fn allow_texts(&self, bytes: usize) -> Result<(), EvaluationError> {
        evaluate::check_text_bytes(bytes).and_then(|()| self.allow(WorkStep::Holding(bytes)))
    }
}

/// Why an evaluation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    #[error("the result of {operation} does not fit {data_type}")]
    Overflow { operation: &'static str, data_type: String },
    #[error("'{value}' is not a valid {data_type}")]
    Invalid { value: String, data_type: String },
    #[error("a time is out of range")]
    TimeOutOfRange,
    #[error(transparent)]
    Zone(#[from] UnknownZone),
    #[error("texts grow to more than {0} bytes: make them shorter, or fewer")]
    TooLarge(usize),
    #[error("a pattern of like is too long, or too long for a text this long: shorten it, or use % only at its ends")]
    PatternTooLong,
    #[error("the regular expression is refused: {0}")]
    Regexp(String),
    /// From `doubt_unless`.
    #[error("{}", .0.cause())]
    Doubt(DoubtCode),
    #[error("the query was stopped")]
    Stopped,
    #[error("parameter ${0} is missing or has another type")]
    Param(usize),
    #[error("the rows do not have the columns of the expression: {0}")]
    Rows(String),
    #[error("{0}")]
    Arrow(String),
}

impl EvaluationError {
    fn invalid(value: impl std::fmt::Display, data_type: &str) -> Self {
        // The text may be long, and the message is shown to people.
        let value = value.to_string();
        let mut shown: String = value.chars().take(60).collect();
        if shown.len() < value.len() {
            shown.push('…');
        }
        Self::Invalid { value: shown, data_type: data_type.into() }
    }
}

/// `column comparison value`.
#[derive(Debug, Clone, Copy)]
pub struct ColumnComparison<'a> {
    pub column: usize,
    pub comparison: CompareOperator,
    /// An array of length 1 of the column's type.
    pub value: &'a ArrayRef,
}

/// A typed, compiled expression. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Expr {
    root: Arc<TypedExpr>,
    shown: Option<DataType>,
}

impl Expr {
    fn of(root: TypedExpr) -> Self {
        Self { root: Arc::new(root), shown: None }
    }

    /// Parses a text that is one expression, as in metric definitions: no placeholders, no `now()`.
    pub fn parse(text: &str, schema: &Schema) -> Result<Self, SqlError> {
        let ast = parse_whole(text)?;
        Self::compile(&ast, &NameScope::of_definition(schema, text))
    }

    /// Compiles a syntax tree made by `parser` from `scope.text`.
    pub fn compile(ast: &ast::Expr, scope: &NameScope<'_>) -> Result<Self, SqlError> {
        compile::compile(ast, scope).map(Self::of)
    }

    /// Compiles, then converts to the type `to` as a comparison would: an int becomes a decimal, a text literal a time.
    pub fn compile_to(ast: &ast::Expr, scope: &NameScope<'_>, to: &DataType) -> Result<Self, SqlError> {
        compile::compile_to(ast, scope, to).map(Self::of)
    }

    /// For a place that needs a number. Only MySQL's dialect converts other types; the caller checks what is left.
    pub fn compile_number(ast: &ast::Expr, scope: &NameScope<'_>) -> Result<Self, SqlError> {
        compile::compile_number(ast, scope).map(Self::of)
    }

    /// As `compile_number`, for a condition.
    pub fn compile_condition(ast: &ast::Expr, scope: &NameScope<'_>) -> Result<Self, SqlError> {
        if scope.is_mysql() { Self::compile_to(ast, scope, &DataType::Boolean) } else { Self::compile(ast, scope) }
    }

    /// Of `a = b`: the type of a column that either side can be compared in.
    pub fn compared_type(&self, width: QuotientWidth) -> Option<DataType> {
        let node::ExprNode::Compare(_, side, _) = &self.root.node else { return None };
        Some(match side.data_type {
            DataType::Decimal256(_, scale) => width.decimal(scale),
            ref other => other.clone(),
        })
    }

    /// For a column that is computed with further.
    pub fn unrounded(self, width: QuotientWidth) -> Self {
        shown::for_column(&self.root, width).map_or(self, |(root, shown)| Self { shown: Some(shown), ..Self::of(root) })
    }

    /// Of what is `unrounded`, for `operand_field`.
    pub fn shown_type(&self) -> Option<&DataType> {
        self.shown.as_ref()
    }

    /// Is it a text that comparisons unquote?
    pub fn is_json(&self) -> bool {
        functions::is_json(&self.root)
    }

    pub fn data_type(&self) -> &DataType {
        &self.root.data_type
    }

    pub fn nullable(&self) -> bool {
        self.root.nullable
    }

    /// The indexes of the schema's columns that it reads, sorted, without duplicates.
    pub fn columns(&self) -> Vec<usize> {
        let mut columns = Vec::new();
        self.root.collect_columns(&mut columns);
        columns.sort_unstable();
        columns.dedup();
        columns
    }

    /// Does the value change with time?
    pub fn depends_on_now(&self) -> bool {
        self.root.depends_on_now()
    }

    /// Can a value of a column cause an error? Its constants may fail all the same.
    pub fn can_fail_for_a_row(&self) -> bool {
        self.root.can_fail_for_a_row()
    }

    /// The column's index, if the expression is just a column.
    pub fn as_column(&self) -> Option<usize> {
        match self.root.node {
            node::ExprNode::Column(column) => Some(column),
            _ => None,
        }
    }

    /// The parts of `column comparison value`, if the expression is just that, with equal types. Callers can evaluate
    /// it without a kernel.
    pub fn as_column_comparison<'a>(&'a self, context: &EvaluationContext<'a>) -> Option<ColumnComparison<'a>> {
        let node::ExprNode::Compare(comparison, left, right) = &self.root.node else { return None };
        let node::ExprNode::Column(column) = left.node else { return None };
        let value = match &right.node {
            node::ExprNode::Literal(value) => value,
            node::ExprNode::Param(index) => context.params.get(*index)?,
            _ => return None,
        };
        (left.data_type == *value.data_type() && value.len() == 1).then_some(ColumnComparison {
            column,
            comparison: *comparison,
            value,
        })
    }

    /// Returns one value for each row. `rows` must have the schema's columns.
    pub fn evaluate(&self, rows: &RecordBatch, context: &EvaluationContext<'_>) -> Result<ArrayRef, EvaluationError> {
        evaluate::evaluate_each(&self.root, rows, context)
    }

    /// Like `evaluate`, but only for the `wanted` rows: errors in other rows do not matter, and their value is null.
    pub fn evaluate_where(
        &self,
        rows: &RecordBatch,
        wanted: &BooleanArray,
        context: &EvaluationContext<'_>,
    ) -> Result<ArrayRef, EvaluationError> {
        let of_arrow = |error: ArrowError| EvaluationError::Arrow(error.to_string());
        let values = self.evaluate(&filter_record_batch(rows, wanted).map_err(of_arrow)?, context)?;
        let mut places = 0..;
        let place = |is_wanted: Option<bool>| if is_wanted == Some(true) { places.next() } else { None };
        take(&values, &wanted.iter().map(place).collect::<UInt32Array>(), None).map_err(of_arrow)
    }

    /// The rows for which the expression is true. The result has no nulls: null counts as not true.
    pub fn evaluate_filter(
        &self,
        rows: &RecordBatch,
        context: &EvaluationContext<'_>,
    ) -> Result<BooleanArray, EvaluationError> {
        evaluate::evaluate_filter(&self.root, rows, context)
    }

    /// The value of an expression that reads no columns, as an array of length 1.
    pub fn evaluate_constant(&self, context: &EvaluationContext<'_>) -> Result<ArrayRef, EvaluationError> {
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let one_row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)
            .map_err(|error| EvaluationError::Arrow(error.to_string()))?;
        self.evaluate(&one_row, context)
    }
}

#[cfg(test)]
mod tests;
