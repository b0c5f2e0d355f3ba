//! Reads `set`. Pure.
//!
//! Invariant: all of its assignments count, or none.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Schema};

use super::error::{ClientError, ErrorCode};
use super::lexer::is_number;
use super::packet::utf8;
use super::results::write_plain;
use super::statement::{ClientStatement, StatementScope};
use super::tree::{SqlLiteral, Syntax, SyntaxPart, behind, items};
use super::variables::SessionVariables;
use crate::text::AnswerColumn;

const MOST_ASSIGNMENTS: usize = 32;

/// Forms without `=`: their words, the variable, and its value.
const PHRASES: [(&str, &str, &str); 6] = [
    ("read only", "transaction_read_only", "on"),
    ("read write", "transaction_read_only", "off"),
    ("isolation level read uncommitted", "transaction_isolation", "READ-UNCOMMITTED"),
    ("isolation level read committed", "transaction_isolation", "READ-COMMITTED"),
    ("isolation level repeatable read", "transaction_isolation", "REPEATABLE-READ"),
    ("isolation level serializable", "transaction_isolation", "SERIALIZABLE"),
];

impl StatementScope<'_> {
    pub fn set(&self, parts: &[SyntaxPart<'_>]) -> Result<ClientStatement, ClientError> {
        if !(1..=MOST_ASSIGNMENTS).contains(&items(parts).count()) {
            return Err(self.expected(&format!("1 to {MOST_ASSIGNMENTS} assignments"), parts));
        }
        let (mut variables, mut warnings) = (self.variables.clone(), Vec::new());
        for item in items(parts) {
            let item =
                ["session", "local", "transaction"].iter().fold(item, |item, word| behind(item, word).unwrap_or(item));
            warnings.extend(self.assign(item, &mut variables)?);
        }
        Ok(ClientStatement::Set(variables, warnings))
    }

    fn assign(&self, item: &[SyntaxPart<'_>], variables: &mut SessionVariables) -> Result<Option<String>, ClientError> {
        if let Some((_, name, value)) =
            PHRASES.iter().find(|(words, ..)| behind(item, words).is_some_and(<[_]>::is_empty))
        {
            return variables.set(name, Some(SqlLiteral::Text((*value).into())));
        }
        if let Some(rest) = ["names", "charset", "character set"].iter().find_map(|words| behind(item, words)) {
            let mut named =
                rest.splitn(2, |part| part.is("collate")).zip(["character_set_client", "collation_connection"]);
            return named.try_fold(None, |_, (value, name)| variables.set(name, self.setting(value)?));
        }
        let global = || Err(ErrorCode::Forbidden.because("only the session's variables can be set"));
        match item {
            [target, sign, value @ ..] if sign.is_any(&["=", ":="]) => match &target.syntax {
                Syntax::UserVariable(name) => variables.set_user_variable(name, self.constant(value)?).map(|()| None),
                Syntax::SystemVariable(name) if name.to_ascii_lowercase().starts_with("global.") => global(),
                Syntax::SystemVariable(name) => variables.set(name, self.setting(value)?),
                _ => {
                    variables.set(target.name().ok_or_else(|| self.expected("a variable", item))?, self.setting(value)?)
                }
            },
            [scope, ..] if scope.is_any(&["global", "persist"]) => global(),
            _ => Err(self.expected("variable = value", item)),
        }
    }

    /// A word stands for itself. `None`: the default.
    fn setting(&self, parts: &[SyntaxPart<'_>]) -> Result<Option<SqlLiteral>, ClientError> {
        match parts {
            [word] if word.is("default") => Ok(None),
            [word] if word.is("null") => Ok(Some(SqlLiteral::Null)),
            [word] if word.name().is_some() => Ok(word.name().map(|word| SqlLiteral::Text(word.into()))),
            _ => self.constant(parts).map(Some),
        }
    }

    pub fn constant(&self, parts: &[SyntaxPart<'_>]) -> Result<SqlLiteral, ClientError> {
        let mut translator = self.translator();
        if let [one] = parts
            && let Some(value) = translator.value(one)?
        {
            return Ok(value);
        }
        translator.expression(parts)?;
        let one_row = RecordBatchOptions::new().with_row_count(Some(1));
        let one_row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &one_row)
            .expect("it has no columns");
        let (value, mut written) = (self.evaluate(translator, &one_row)?, Vec::new());
        let column = AnswerColumn::new(&value);
        if column.is_null(0) {
            return Ok(SqlLiteral::Null);
        }
        write_plain(&mut written, &column, 0, self.variables.clocks());
        let written = utf8(&written)?.to_owned();
        Ok(if *value.data_type() != DataType::Utf8 && is_number(&written) {
            SqlLiteral::Number(written)
        } else {
            SqlLiteral::Text(written)
        })
    }
}
