//! Reads a statement apart from its session, so that a costly one can be read on another thread. Pure.
//!
//! Invariant: reading changes nothing, so it may be stopped and begun again.

use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_model::work_limit::{WorkLimit, WorkStep};
use holdfast_rpc::caller::Caller;

use super::error::{ClientError, ErrorCode};
use super::lexer::first_statement;
use super::statement::{ClientStatement, StatementScope};
use super::tree::{SqlLiteral, grouped};
use super::variables::SessionVariables;
use crate::relational::budget::allow;

/// A command's text, with all of the session that it can see.
pub struct UnreadStatement {
    pub text: Arc<str>,
    pub values: Vec<SqlLiteral>,
    pub variables: SessionVariables,
    pub warnings: Vec<(&'static str, ClientError)>,
    pub used_to: StatementUse,
}

pub enum StatementUse {
    /// With the key of its translation.
    Run {
        key: Vec<u8>,
        allows_several: bool,
    },
    Prepare,
}

pub enum ReadStatement {
    /// `rest`: the statements behind it.
    ToRun { statement: ClientStatement, rest: String, key: Vec<u8> },
    /// Without a statement if it has no columns.
    ToPrepare { text: Arc<str>, statement: Option<ClientStatement>, parameters: usize },
}

impl UnreadStatement {
    pub fn read(
        &self,
        catalog: &Catalog,
        caller: &Caller,
        now_ms: i64,
        limit: &dyn WorkLimit,
    ) -> Result<ReadStatement, ClientError> {
        let Self { text, values, variables, warnings, used_to } = self;
        let bytes = text.len() + values.iter().map(|value| value.as_str().len()).sum::<usize>();
        allow(limit, WorkStep::parsing(bytes))?;
        let lexed = first_statement(text)?;
        let first = &text[..text.len() - lexed.rest.len()];
        let scope = StatementScope { text: first, values, variables, warnings, catalog, caller, now_ms, limit };
        let refuse = |message: &str| Err(ErrorCode::Syntax.at(text, first.len(), message));
        match used_to {
            StatementUse::Run { allows_several: false, .. } if !lexed.rest.is_empty() => {
                refuse("one statement at a time, unless the driver allows several")
            }
            StatementUse::Run { key, .. } => {
                let statement = scope.read(&grouped(first, lexed.tokens)?)?;
                Ok(ReadStatement::ToRun { statement, rest: lexed.rest.into(), key: key.clone() })
            }
            StatementUse::Prepare if !lexed.rest.is_empty() => refuse("only one statement can be prepared"),
            StatementUse::Prepare => {
                let (parts, nulls) = (grouped(first, lexed.tokens)?, vec![SqlLiteral::Null; lexed.parameters]);
                // These would refuse the nulls, and have no columns.
                let has_no_result = parts.first().is_some_and(|first| first.is_any(&["set", "kill"]));
                let statement = (!has_no_result).then(|| StatementScope { values: &nulls, ..scope }.read(&parts));
                Ok(ReadStatement::ToPrepare {
                    text: text.clone(),
                    statement: statement.transpose()?,
                    parameters: nulls.len(),
                })
            }
        }
    }
}
