//! Tells what kind of statement a text is, and computes the expressions of those that the session answers itself. Pure.
//!
//! Invariant: reading a statement changes nothing, so it can be prepared. No statement writes data.

use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch};
use holdfast_model::catalog::Catalog;
use holdfast_model::expr::{EvaluationContext, Expr, NameScope, parse_whole};
use holdfast_model::work_limit::WorkLimit;
use holdfast_rpc::caller::Caller;

use super::error::{ClientError, ErrorCode};
use super::translation::{Translation, Translator};
use super::tree::{SqlLiteral, Syntax, SyntaxPart, behind};
use super::variables::SessionVariables;
use crate::QueryError;

const WRITES: [&str; 12] =
    ["insert", "update", "delete", "replace", "create", "alter", "drop", "truncate", "rename", "load", "grant", "lock"];
/// Of an expression that the session computes itself.
const MOST_LOCAL_TOKENS: usize = 128;
const LOCAL_STACK_BYTES: usize = 16 << 20;

pub enum ClientStatement {
    Query(Translation),
    Listing(RecordBatch),
    /// The one listing that keeps the warnings.
    Warnings(RecordBatch),
    Connections,
    /// The variables from now on, and warnings.
    Set(SessionVariables, Vec<String>),
    Transaction {
        is_open: bool,
    },
    Kill {
        id: u32,
        ends_connection: bool,
    },
    /// With the name of its column. Drivers and people test timeouts so.
    Sleep(Duration, String),
}

/// What a statement can see.
#[derive(Clone, Copy)]
pub struct StatementScope<'a> {
    pub text: &'a str,
    pub values: &'a [SqlLiteral],
    pub variables: &'a SessionVariables,
    /// Of the statement before, each with its level.
    pub warnings: &'a [(&'static str, ClientError)],
    pub catalog: &'a Catalog,
    pub caller: &'a Caller,
    pub now_ms: i64,
    pub limit: &'a dyn WorkLimit,
}

pub fn is_query(part: &SyntaxPart<'_>) -> bool {
    part.is_any(&["select", "with"]) || matches!(part.syntax, Syntax::Group(_))
}

impl StatementScope<'_> {
    pub fn translator(&self) -> Translator<'_> {
        Translator::new(self.text, self.values, self.variables)
    }

    /// At the first of `rest`, or at the end.
    pub fn expected(&self, what: &str, rest: &[SyntaxPart<'_>]) -> ClientError {
        ErrorCode::Syntax.at(
            self.text,
            rest.first().map_or(self.text.len(), |part| part.at),
            format!("expected {what}"),
        )
    }

    pub fn read(&self, parts: &[SyntaxPart<'_>]) -> Result<ClientStatement, ClientError> {
        let [first, rest @ ..] = parts else { return Err(self.expected("a statement", parts)) };
        match rest {
            [SyntaxPart { syntax: Syntax::Call(name, seconds), at, end }]
                if first.is("select") && name.eq_ignore_ascii_case("sleep") =>
            {
                let length = match self.constant(seconds)? {
                    SqlLiteral::Null => Some(Duration::ZERO),
                    seconds => seconds.as_str().parse().ok().and_then(|it| Duration::try_from_secs_f64(it).ok()),
                };
                Ok(ClientStatement::Sleep(
                    length.ok_or_else(|| self.expected("seconds", seconds))?,
                    self.text[*at..*end].into(),
                ))
            }
            _ if is_query(first) || first.is("explain") && rest.iter().any(is_query) => {
                self.translator().statement(parts).map(ClientStatement::Query)
            }
            _ if first.is_any(&["describe", "desc", "explain"]) => self.describe(rest).map(ClientStatement::Listing),
            _ if first.is("show") => self.show(rest),
            _ if first.is("set") => self.set(rest),
            _ if first.is("kill") => self.kill(rest),
            [database] if first.is("use") => {
                let mut variables = self.variables.clone();
                variables.uses_catalog =
                    variables.is_catalog(database.name().ok_or_else(|| self.expected("a name", rest))?)?;
                Ok(ClientStatement::Set(variables, Vec::new()))
            }
            _ if first.is_any(&["begin", "savepoint", "release"]) || behind(parts, "start transaction").is_some() => {
                Ok(ClientStatement::Transaction { is_open: true })
            }
            _ if first.is_any(&["commit", "rollback"]) => {
                Ok(ClientStatement::Transaction { is_open: behind(rest, "to").is_some() })
            }
            _ if first.is_any(&WRITES) => Err(ErrorCode::ReadOnly.because(
                "this port only answers queries; rows come by `holdfast ingest`, over HTTP or from a [[source]]",
            )),
            _ => Err(self.expected("select, with, explain, show, describe, set, use or kill", parts)),
        }
    }

    fn kill(&self, parts: &[SyntaxPart<'_>]) -> Result<ClientStatement, ClientError> {
        let of_query = behind(parts, "query");
        let id = of_query.or(behind(parts, "connection")).unwrap_or(parts);
        let id = self.constant(id)?.as_str().parse().map_err(|_| self.expected("the id of a connection", id))?;
        Ok(ClientStatement::Kill { id, ends_connection: of_query.is_none() })
    }

    pub fn evaluate(&self, expression: Translator<'_>, rows: &RecordBatch) -> Result<ArrayRef, ClientError> {
        if let Some((at, _)) = expression.tokens.get(MOST_LOCAL_TOKENS) {
            return expression
                .refuse(*at, format!("outside a query an expression may have {MOST_LOCAL_TOKENS} tokens"));
        }
        if let Some((at, _)) = expression
            .tokens
            .iter()
            .find(|(_, token)| ["select", "values("].iter().any(|it| token.eq_ignore_ascii_case(it)))
        {
            return expression.refuse(*at, "only a query can have subqueries");
        }
        let translation = expression.finish();
        let scope = NameScope {
            schema: rows.schema_ref(),
            text: &translation.sql,
            params: &[],
            is_query: true,
            collation: self.catalog.collation(),
            limit: self.limit,
        };
        let context =
            EvaluationContext::new(&[], self.now_ms.saturating_mul(1_000), self.catalog.calendar()).within(self.limit);
        let evaluate = || -> Result<_, QueryError> {
            Ok(Expr::compile(&parse_whole(scope.text)?, &scope)?.evaluate(rows, &context)?)
        };
        stacker::maybe_grow(LOCAL_STACK_BYTES, LOCAL_STACK_BYTES, evaluate).map_err(|error| translation.error(error))
    }
}
