//! query: answers SQL over metric tables, and states the quality of each answer.
//!
//! ```text
//! text ─▶ normalised_sql ─▶ parse ─▶ planner ─▶ plan    once per shape; literals become parameters
//! plan ─▶ pruning ─▶ reading ─▶ engine ─▶ answer        per query: which blocks, their rows, the result, its format
//!                       ╰─ quality record ─▶ quality         afterwards: query_log, by the text without its values
//! ```
//!
//! What that planner declines, such as a join, goes to `relational`, which reads by the same code.
//!
//! Invariant: an answer says `exact` only if every partition that it touched has a quality record that covers all
//! blocks read, and that lists no gap in what was asked (design I1). Blocks of one sink are never paired with a record
//! of another.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests wait for real threads and read real clocks"))]

pub mod admission;
pub mod alerts;
pub mod answer;
pub mod asked_days;
pub mod caller_view;
pub mod consistency;
pub mod coverage;
pub mod engine;
pub mod failure_reason;
pub mod formula;
pub mod lookups;
pub mod maintained;
pub mod measures;
pub mod memory_pool;
pub mod mysql;
pub mod named_data;
pub mod note;
pub mod precomputed;
pub mod quality;
pub mod query_log;
pub mod relational;
pub mod retention;
pub mod serve;
pub mod settings;
pub mod subscriptions;
pub mod text;
pub mod unavailable_parts;

#[cfg(test)]
#[path = "fixture_tests.rs"]
mod fixture;
pub mod read;
pub mod sql;

use arrow::error::ArrowError;
use holdfast_model::codec::CodecError;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::expr::EvaluationError;
use holdfast_model::id::PartitionId;
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use sqlparser::ast::Ident;
use thiserror::Error;

use admission::QueryRefusal;
use failure_reason::FailureReason;

const HIDDEN_VALUE: &str = "a view cannot compute one of its values; its operator can see which";

/// Why a query has no answer.
#[derive(Debug, Error, Clone, PartialEq)]
pub enum QueryError {
    #[error("the query has {found} bytes, more than {limit}")]
    TooLong { found: usize, limit: usize },
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("{error}")]
    UnknownTable { error: SqlError, name: Box<str>, near: Vec<String> },
    /// The caller may see results alone.
    #[error("the token does not allow rows of tables, only metrics; it needs the scope rows")]
    RowsForbidden,
    /// The partition keys of a token or a request do not fit the tables.
    #[error("{0}")]
    Keys(String),
    /// A measure is unknown where the answer may not show that. The query then runs again, and states the doubt.
    #[error("{}", .0.cause())]
    Doubt(DoubtCode),
    /// The query computes an impossible value, such as an invalid date.
    #[error("{0}")]
    Value(String),
    /// A number does not fit its type. It may with `QuotientWidth::Wide`.
    #[error("{0}")]
    Overflow(String),
    #[error("the answer has more than {0} rows: narrow the query, or use limit")]
    RowsLimit(usize),
    #[error("the query reads more than {0} bytes: narrow it by partition key or window_start")]
    ScanLimit(usize),
    #[error("the query needs more than {0} bytes of memory: narrow it, or raise [query] work_memory")]
    WorkMemory(usize),
    /// The process has none left, whatever the query's own limit is.
    #[error("the node has too little memory left for this query: narrow it, try again, or raise [node] memory")]
    NodeMemory,
    #[error("the query took longer than {0} ms: narrow it by partition key or window_start")]
    Deadline(u64),
    #[error("{}", .0.reason)]
    Refused(QueryRefusal),
    /// The answer is worse than the caller accepts.
    #[error("{0}")]
    QualityNotMet(String),
    /// The query must show the rows of a request that are not counted yet, or in no tier that can be read.
    #[error("the answer does not have that request's rows yet (partition {partition}: {reason}); try again")]
    NotVisibleYet { partition: PartitionId, reason: FailureReason },
    /// The query needs days that only the cold tier has.
    #[error("the cold tier cannot be read now ({reason}); without it, query days from {from} on")]
    ColdUnavailable { from: String, reason: FailureReason },
    #[error("a block cannot be read: {0}")]
    Damaged(#[from] CodecError),
    /// A bug. The process continues.
    #[error("internal: {0}")]
    Internal(String),
}

impl QueryError {
    /// For a caller with keys, of a table or a view.
    fn no_owner(name: &str) -> Self {
        Self::Keys(format!(
            "the rows of '{name}' have no owner, so they cannot be restricted to some keys; query a view that has an `owner`"
        ))
    }

    /// In place of an error that might show a value which the caller must not see.
    fn hidden_value() -> Self {
        Self::Value(HIDDEN_VALUE.into())
    }

    /// The same kind of error, without what it says of values.
    fn without_values(self) -> Self {
        match self {
            Self::Value(_) => Self::hidden_value(),
            Self::Overflow(_) => Self::Overflow(HIDDEN_VALUE.into()),
            other => other,
        }
    }

    /// The SQL that has the mistake: the query's, or that of a view which it reads.
    pub fn wrong_text(&self) -> Option<&str> {
        match self {
            Self::Sql(error) | Self::UnknownTable { error, .. } => Some(&error.text),
            _ => None,
        }
    }

    fn unknown_table(text: &str, name: &Ident, message: String, near: Vec<String>) -> Self {
        let error = SqlError::at(text, name.span, message).of_kind(SqlErrorKind::UnknownTable);
        Self::UnknownTable { error, name: name.value.as_str().into(), near }
    }

    /// With what services and other nodes have said.
    fn revealed(mut self) -> Self {
        if let Self::NotVisibleYet { reason, .. } | Self::ColdUnavailable { reason, .. } = &mut self {
            *reason = reason.revealed();
        }
        self
    }

    fn is_in_text(&self) -> bool {
        self.wrong_text().is_some()
    }

    /// May the same query succeed later?
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Deadline(_)
                | Self::NodeMemory
                | Self::Refused(_)
                | Self::QualityNotMet(_)
                | Self::NotVisibleYet { .. }
                | Self::ColdUnavailable { .. }
        )
    }
}

impl From<QueryRefusal> for QueryError {
    fn from(refusal: QueryRefusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<EvaluationError> for QueryError {
    fn from(error: EvaluationError) -> Self {
        match error {
            EvaluationError::Param(_) | EvaluationError::Rows(_) | EvaluationError::Arrow(_) => {
                Self::Internal(error.to_string())
            }
            EvaluationError::Overflow { .. } => Self::Overflow(error.to_string()),
            EvaluationError::Doubt(code) => Self::Doubt(code),
            other => Self::Value(other.to_string()),
        }
    }
}

impl From<ArrowError> for QueryError {
    fn from(error: ArrowError) -> Self {
        Self::Internal(error.to_string())
    }
}
