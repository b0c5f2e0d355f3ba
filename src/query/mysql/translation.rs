//! Translates MySQL's dialect into holdfast's SQL: literals, names, operators and variables here; `clauses` and `calls` do the rest. Pure.
//!
//! Invariant: every text and name is quoted again, and tokens stay apart, so the planner sees the tokens that the lexer saw. Each token of a
//! translation knows its place in the client's text. Its size is limited.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use holdfast_model::collation::Collation;
use holdfast_model::expr::{MYSQL_MARK, local_time};
use holdfast_model::schema::is_plain_name;
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use sqlparser::keywords::ALL_KEYWORDS;

use super::calls::{computed_interval, is_call};
use super::error::{ClientError, ErrorCode};

use super::lexer::first_statement;
use super::operators::is_folded;
use super::tree::{SqlLiteral, Syntax, SyntaxPart, grouped};
use super::variables::{ConnectionFacts, SessionVariables};
use crate::QueryError;
use crate::text::write_timestamp;

/// Variables and some functions repeat what they stand for.
const MOST_BYTES: usize = 1 << 20;
/// How a selected item is named in the result.
#[derive(Debug, PartialEq)]
pub enum ItemName {
    /// `*`: any number of columns.
    All,
    Written(String),
}

#[derive(Debug)]
pub struct Translation {
    pub source: Arc<str>,
    pub sql: String,
    pub names: Vec<ItemName>,
    pub reads_tables: bool,
    /// It has values of this session, and is of no use to another.
    pub reads_session: bool,
    /// For each token, where it begins in `sql` and in `source`.
    places: Vec<(u32, u32)>,
}

impl Translation {
    pub fn bytes(&self) -> usize {
        256 + self.source.len() * 2 + self.sql.len() + self.places.len() * 8 + self.names.len() * 32
    }

    /// The columns of its result under MySQL's names.
    pub fn columns<'a>(&'a self, schema: &'a Schema) -> impl ExactSizeIterator<Item = (&'a str, &'a DataType)> {
        let is_one = |name: &&ItemName| **name != ItemName::All;
        let (first, last) =
            (self.names.iter().take_while(is_one).count(), self.names.iter().rev().take_while(is_one).count());
        schema.fields().iter().enumerate().map(move |(index, field)| {
            let from_end = schema.fields().len() - index;
            let item =
                if index < first { Some(index) } else { (from_end <= last).then(|| self.names.len() - from_end) };
            match item.map(|item| &self.names[item]) {
                Some(ItemName::Written(name)) => (name.as_str(), field.data_type()),
                _ => (field.name().as_str(), field.data_type()),
            }
        })
    }

    /// The place in `source` of an error in `sql`.
    fn place_of(&self, error: &SqlError) -> usize {
        let line: usize = self.sql.split_inclusive('\n').take(error.line as usize - 1).map(str::len).sum();
        let Some((column, _)) = self.sql[line..].char_indices().nth(error.column as usize - 1) else {
            return self.source.trim_end().len();
        };
        let before = self.places.partition_point(|(start, _)| *start as usize <= line + column);
        self.places[..before].last().map_or(0, |(_, at)| *at as usize)
    }

    pub fn error(&self, error: QueryError) -> ClientError {
        let (code, error) = match error {
            QueryError::UnknownTable { error, .. } => (ErrorCode::UnknownTable, error),
            QueryError::Sql(error) if error.kind == SqlErrorKind::UnknownColumn => (ErrorCode::UnknownColumn, error),
            QueryError::Sql(error) => (ErrorCode::Syntax, error),
            other => return other.into(),
        };
        // Otherwise it is in the text of a view.
        if error.text == self.sql {
            code.at(&self.source, self.place_of(&error), error.message)
        } else {
            code.because(error.to_string())
        }
    }
}

pub struct Translator<'a> {
    pub source: &'a str,
    pub values: &'a [SqlLiteral],
    pub session: &'a SessionVariables,
    pub names: Vec<ItemName>,
    pub reads_tables: bool,
    pub reads_session: bool,
    /// Of `information_schema`.
    reads_catalog: bool,
    /// With their places in `source`.
    pub tokens: Vec<(usize, String)>,
    bytes: usize,
    /// What `@name := …` has made variables stand for. `None`: that is not known.
    assigned: BTreeMap<String, Option<Vec<(usize, String)>>>,
}

pub fn quoted(text: &str, quote: &str) -> String {
    [quote, &text.replace(quote, &quote.repeat(2)), quote].concat()
}

/// In MySQL case does not matter in quoted names, either.
pub fn identifier(name: &str) -> String {
    let is_plain = is_plain_name(name) && ALL_KEYWORDS.binary_search(&name.to_ascii_uppercase().as_str()).is_err();
    if is_plain { name.into() } else { quoted(name, "\"") }
}

/// A query apart from any session, as a view needs it. It begins with `MYSQL_MARK`.
pub fn translated(text: &str, facts: ConnectionFacts) -> Result<String, String> {
    let session = SessionVariables::new(facts);
    let parts = first_statement(text).and_then(|lexed| grouped(text, lexed.tokens));
    let translation = parts.and_then(|parts| Translator::new(text, &[], &session).statement(&parts));
    match translation.map_err(|error| error.message)? {
        Translation { reads_session: true, .. } => {
            Err("it has a value of the session, which a view cannot keep".into())
        }
        Translation { sql, .. } => Ok(sql),
    }
}

impl<'a> Translator<'a> {
    pub fn new(source: &'a str, values: &'a [SqlLiteral], session: &'a SessionVariables) -> Self {
        let (names, tokens, assigned) = Default::default();
        Self {
            source,
            values,
            session,
            names,
            reads_tables: false,
            reads_session: false,
            reads_catalog: false,
            tokens,
            bytes: 0,
            assigned,
        }
    }

    pub fn statement(mut self, parts: &[SyntaxPart<'_>]) -> Result<Translation, ClientError> {
        let is_of_catalog =
            |part: &SyntaxPart<'_>| matches!(&part.syntax, Syntax::Path(names) if names[0].is("information_schema"));
        self.reads_catalog = parts.iter().any(is_of_catalog);
        self.clauses(parts, true)?;
        if let Some(limit) = self.session.select_limit.filter(|_| !parts.iter().any(|part| part.is("limit"))) {
            self.push(self.source.len(), format!("limit {limit}"))?;
        }
        Ok(self.finish())
    }

    pub fn finish(self) -> Translation {
        let (mut sql, mut places) = (String::with_capacity(self.bytes), Vec::with_capacity(self.tokens.len()));
        sql.push_str(MYSQL_MARK);
        for (at, token) in &self.tokens {
            if !(sql.ends_with('(') || token.starts_with([',', ')'])) {
                sql.push(' ');
            }
            places.push((sql.len() as u32, *at as u32));
            sql.push_str(token);
        }
        let Self { source, names, reads_tables, reads_session, .. } = self;
        Translation { source: source.into(), sql, names, reads_tables, reads_session, places }
    }

    pub fn refuse<T>(&self, at: usize, reason: impl Into<String>) -> Result<T, ClientError> {
        Err(ErrorCode::NotSupported.at(self.source, at, reason))
    }

    pub fn push(&mut self, at: usize, token: impl Into<String>) -> Result<(), ClientError> {
        let token = token.into();
        self.bytes += token.len() + 1;
        if self.bytes > MOST_BYTES {
            return self.refuse(at, format!("with its values the statement has more than {MOST_BYTES} bytes"));
        }
        self.tokens.push((at, token));
        Ok(())
    }

    /// Operands with the operators and keywords between them.
    pub fn expression(&mut self, parts: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        self.check_times(parts)?;
        let mut index = 0;
        while let Some(part) = parts.get(index) {
            index += 1 + self.part_between(&parts[..index], part, &parts[index + 1..])?;
        }
        Ok(())
    }

    /// Returns how many of the parts after it are done, too.
    fn part_between(
        &mut self,
        before: &[SyntaxPart<'_>],
        part: &SyntaxPart<'_>,
        after: &[SyntaxPart<'_>],
    ) -> Result<usize, ClientError> {
        let follows = |tokens: &[&str]| before.last().is_some_and(|previous| previous.is_any(tokens));
        match (&part.syntax, after.first()) {
            (Syntax::UserVariable(name), Some(next)) if next.is(":=") => {
                return self.begin_assignment(part.at, name).map(|()| 1);
            }
            (_, Some(next)) if part.is("collate") => {
                let name = next.name().or(next.text()).unwrap_or("");
                // Drivers name collations that only MySQL's catalog has.
                if self.reads_catalog && name.parse::<Collation>().is_err() {
                    return Ok(1);
                }
                return self.push(next.at, format!("collate {}", quoted(name, "\""))).map(|()| 1);
            }
            _ if is_call(part, &["bit_and", "bit_or", "bit_xor"]) => return self.bit_aggregate(part, after),
            // The order of a percentile has no nulls.
            (Syntax::Group(order), _) if follows(&["group"]) => self.template(part.at, "($1)", &[order])?,
            _ => match self.value(part)? {
                Some(SqlLiteral::Text(text)) => self.text_between(before, part, &text)?,
                Some(value) => self.literal(part.at, &value)?,
                None => self.part(part)?,
            },
        }
        Ok(0)
    }

    /// `None`: it is no literal, parameter or variable.
    pub fn value(&mut self, part: &SyntaxPart<'_>) -> Result<Option<SqlLiteral>, ClientError> {
        self.reads_session |= matches!(part.syntax, Syntax::SystemVariable(_) | Syntax::UserVariable(_));
        Ok(Some(match &part.syntax {
            Syntax::Literal(value) => value.clone(),
            Syntax::Parameter(index) => match self.values.get(*index) {
                Some(value) => value.clone(),
                None => {
                    return Err(ErrorCode::Syntax.at(
                        self.source,
                        part.at,
                        "only a prepared statement can have parameters",
                    ));
                }
            },
            Syntax::SystemVariable(name) => self.session.get(name)?,
            Syntax::UserVariable(name) if !self.assigned.contains_key(&name.to_lowercase()) => {
                self.session.user_variable(name)
            }
            _ => return Ok(None),
        }))
    }

    pub fn literal(&mut self, at: usize, value: &SqlLiteral) -> Result<(), ClientError> {
        match value {
            SqlLiteral::Null => self.push(at, "null"),
            SqlLiteral::Number(digits) if digits.contains(['e', 'E']) => {
                self.push(at, format!("cast({digits} as double)"))
            }
            SqlLiteral::Number(digits) => self.push(at, digits),
            SqlLiteral::Text(text) => self.push(at, quoted(text, "'")),
        }
    }

    fn text_between(
        &mut self,
        before: &[SyntaxPart<'_>],
        part: &SyntaxPart<'_>,
        text: &str,
    ) -> Result<(), ClientError> {
        let at = part.at;
        match before {
            // Drivers compare these with 'yes' and 'pri'.
            [.., column, _] if self.reads_catalog && column.is_any(&["is_nullable", "column_key"]) => {
                self.push(at, quoted(&text.to_uppercase(), "'"))
            }
            [.., kind] if kind.is("timestamp") => {
                self.push(at, quoted(self.instant_of(text).as_deref().unwrap_or(text), "'"))
            }
            _ => match self.other_reading(part, text) {
                Some(other) => self.push(at, format!("mysql_literal({}, {other})", quoted(text, "'"))),
                None => self.push(at, quoted(text, "'")),
            },
        }
    }

    /// Only the planner knows whether a text meets a time or a number, so it gets both readings.
    fn other_reading(&self, part: &SyntaxPart<'_>, text: &str) -> Option<String> {
        match self.source.get(part.at..part.end).and_then(|written| written.strip_prefix("0x")) {
            Some(digits) => u64::from_str_radix(digits, 16).ok().map(|number| number.to_string()),
            None => self.instant_of(text).map(|instant| format!("cast('{instant}' as timestamp)")),
        }
    }

    /// In UTC, if it is a time that the planner would read by other clocks than the session's.
    pub fn instant_of(&self, text: &str) -> Option<String> {
        let (clocks, mut written) = (self.session.other_clocks.as_ref()?, Vec::new());
        write_timestamp(&mut written, clocks.instant_of_local(local_time(text)?));
        String::from_utf8(written).ok()
    }

    pub fn part(&mut self, part: &SyntaxPart<'_>) -> Result<(), ClientError> {
        let at = part.at;
        match &part.syntax {
            Syntax::Name(name) => self.push(at, identifier(name)),
            Syntax::Sign("||") => self.push(at, "or"),
            Syntax::Sign("&&") => self.push(at, "and"),
            Syntax::Word(_) | Syntax::Sign(_) if is_folded(part) => {
                Err(ErrorCode::Syntax.at(self.source, at, "expected an operand of this operator"))
            }
            Syntax::Word(word) => self.word(part, word),
            Syntax::Sign(sign) => self.push(at, *sign),
            // A column with its database.
            Syntax::Path(names)
                if names.len() == 3 && names[0].name().is_some_and(|it| self.session.has_database(it)) =>
            {
                self.path(&names[1..])
            }
            Syntax::Path(names) => self.path(names),
            Syntax::Group(inner) => {
                self.push(at, "(")?;
                self.clauses(inner, false)?;
                self.push(part.end - 1, ")")
            }
            Syntax::Call(name, arguments) => self.call(at, name, arguments),
            Syntax::Case(inner) => self.case(at, inner),
            Syntax::Interval(count, unit) => self.interval(at, count, unit),
            Syntax::UserVariable(name) => match self.assigned.get(&name.to_lowercase()).cloned() {
                Some(Some(tokens)) => tokens.into_iter().try_for_each(|(at, token)| self.push(at, token)),
                Some(None) => {
                    self.refuse(at, "a variable must be assigned a whole column, or in each branch of a case")
                }
                None => self.expression(std::slice::from_ref(part)),
            },
            Syntax::Literal(_) | Syntax::Parameter(_) | Syntax::SystemVariable(_) => {
                self.expression(std::slice::from_ref(part))
            }
        }
    }

    fn word(&mut self, part: &SyntaxPart<'_>, word: &str) -> Result<(), ClientError> {
        match word {
            _ if part.is("mod") => self.push(part.at, "%"),
            _ if part.is("straight_join") => self.push(part.at, "join"),

            _ if part.is_any(&[
                "current_user",
                "utc_timestamp",
                "utc_date",
                "utc_time",
                "current_time",
                "localtime",
                "localtimestamp",
            ]) =>
            {
                self.call(part.at, word, &[])
            }
            _ if is_plain_name(word) => self.push(part.at, word),
            _ => self.push(part.at, identifier(word)),
        }
    }

    pub fn path(&mut self, names: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        let written = names.iter().map(|part| match part.syntax {
            Syntax::Word(word) if is_plain_name(word) => word.into(),
            _ => part.name().map_or("*".into(), identifier),
        });
        self.push(names[0].at, written.collect::<Vec<_>>().join("."))
    }

    pub fn interval(&mut self, at: usize, count: &[SyntaxPart<'_>], unit: &str) -> Result<(), ClientError> {
        // The planner knows more of an interval of fixed length.
        let fixed = match count {
            [one] => self.value(one)?.filter(|value| *value != SqlLiteral::Null).map(|value| value.as_str().to_owned()),
            [minus, SyntaxPart { syntax: Syntax::Literal(SqlLiteral::Number(digits)), .. }] if minus.is("-") => {
                Some(format!("-{digits}"))
            }
            _ => None,
        };
        match fixed.filter(|count| unit.is_empty() || count.parse::<i64>().is_ok()) {
            Some(count) => self.push(at, format!("interval {} {unit}", quoted(&count, "'"))),
            None => self.template(at, &computed_interval("$1", unit), &[count]),
        }
    }

    /// ODBC drivers name parts of their catalog queries so. Elsewhere it is used to count rows, which a window function does.
    fn begin_assignment(&mut self, at: usize, name: &str) -> Result<(), ClientError> {
        const MOST_VARIABLES: usize = 8;
        if !self.reads_catalog || self.assigned.len() > MOST_VARIABLES {
            return self.refuse(at, "a query cannot assign variables; use set, or a window function: row_number(), lag(x) or sum(x) over (order by …)");
        }
        self.assigned.insert(name.to_lowercase(), None);
        Ok(())
    }

    /// If `parts` are an assignment, its variable stands for the tokens from `start` on.
    pub fn end_assignment(&mut self, parts: &[SyntaxPart<'_>], start: usize) {
        if let [SyntaxPart { syntax: Syntax::UserVariable(name), at, .. }, sign, ..] = parts
            && sign.is(":=")
        {
            let tokens = [&[(*at, "(".to_owned())], &self.tokens[start..], &[(*at, ")".to_owned())]].concat();
            self.assigned.insert(name.to_lowercase(), Some(tokens));
        }
    }

    fn case(&mut self, at: usize, inner: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        let start = self.tokens.len();
        self.template(at, "case $1 end", &[inner])?;
        if let Some(last) = inner.iter().rposition(|part| part.is("else")) {
            self.end_assignment(&inner[last + 1..], start);
        }
        Ok(())
    }
}
