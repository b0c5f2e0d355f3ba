//! The values of a request's `$1` and `?`. Pure.
//!
//! Invariant: a value becomes one token of its type after the text was split into tokens, so no value is ever read as SQL. Every
//! parameter has a value, and every value a parameter.

use holdfast_model::sql_error::SqlError;
use serde_json::value::RawValue;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

/// A query's text, and the values of its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryText<'a> {
    pub sql: &'a str,
    /// A JSON array, as it was sent: numbers keep all their digits.
    pub params: Option<&'a str>,
}

/// The values in all places of a query together: `$1` may be there many times.
const MOST_VALUE_BYTES: usize = 4 << 20;

/// For another thread.
#[derive(Debug, Clone)]
pub struct OwnedQueryText {
    sql: String,
    params: Option<String>,
}

impl From<QueryText<'_>> for OwnedQueryText {
    fn from(text: QueryText<'_>) -> Self {
        Self { sql: text.sql.to_owned(), params: text.params.map(str::to_owned) }
    }
}

impl OwnedQueryText {
    pub fn borrowed(&self) -> QueryText<'_> {
        QueryText { sql: &self.sql, params: self.params.as_deref() }
    }
}

impl QueryText<'_> {
    pub fn size(&self) -> usize {
        self.sql.len() + self.params.map_or(0, str::len)
    }
}

impl<'a> From<&'a str> for QueryText<'a> {
    fn from(sql: &'a str) -> Self {
        Self { sql, params: None }
    }
}

impl<'a> From<&'a String> for QueryText<'a> {
    fn from(sql: &'a String) -> Self {
        sql.as_str().into()
    }
}

/// Replaces each parameter by its value, and returns their places in `tokens`.
pub fn bind(text: QueryText<'_>, tokens: &mut [TokenWithSpan]) -> Result<Vec<usize>, SqlError> {
    let at_start = |message: String| SqlError::at(text.sql, Location::new(1, 1), message);
    let values: Vec<&RawValue> = match text.params {
        Some(params) => serde_json::from_str(params).map_err(|_| at_start("\"params\" must be an array".into()))?,
        None => Vec::new(),
    };
    let (mut places, mut is_used, mut are_numbered) = (Vec::new(), vec![false; values.len()], None);
    let mut value_bytes = 0;
    for (place, token) in tokens.iter_mut().enumerate() {
        let refuse = |message: String| SqlError::at(text.sql, token.span, message);
        let numbered = match &token.token {
            Token::Question => None,
            Token::Placeholder(name) => match name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok()) {
                Some(number @ 1..) => Some(number),
                _ => return Err(refuse("parameters are written ? or $1, $2, …".into())),
            },
            _ => continue,
        };
        if *are_numbered.get_or_insert(numbered.is_some()) != numbered.is_some() {
            return Err(refuse("write all parameters as ?, or all as $1, $2, …".into()));
        }
        let number = numbered.unwrap_or(places.len() + 1);
        let Some(value) = values.get(number - 1) else {
            return Err(refuse(format!(
                "parameter {number} has no value; send the values of parameters in \"params\""
            )));
        };
        value_bytes += value.get().len();
        if value_bytes > MOST_VALUE_BYTES {
            return Err(refuse(format!("with its values the query has more than {MOST_VALUE_BYTES} bytes")));
        }
        token.token = value_token(value).map_err(|reason| refuse(format!("parameter {number} {reason}")))?;
        is_used[number - 1] = true;
        places.push(place);
    }
    match is_used.iter().position(|is_used| !is_used) {
        Some(unused) => Err(at_start(format!("value {} of \"params\" has no parameter in the query", unused + 1))),
        None => Ok(places),
    }
}

fn value_token(value: &RawValue) -> Result<Token, &'static str> {
    let json = value.get();
    match json.as_bytes().first() {
        Some(b'"') => {
            serde_json::from_str(json).map(Token::SingleQuotedString).map_err(|_| "is not valid Unicode text")
        }
        Some(b'[' | b'{') => Err("must be a number, a text, true, false or null; write one parameter for each value"),
        Some(b't' | b'f' | b'n') => Ok(Token::make_keyword(json)),
        _ => Ok(Token::Number(json.to_owned(), false)),
    }
}

/// A value that is a whole item of `group by` or `order by` would be taken for the place of a column.
pub fn is_whole_item(tokens: &[TokenWithSpan], place: usize) -> bool {
    let before = tokens[..place].iter().rev().map(|token| &token.token).find(|token| **token != Token::LParen);
    let after = tokens[place + 1..].iter().map(|token| &token.token).find(|token| **token != Token::RParen);
    let depth =
        |token: &TokenWithSpan| i64::from(token.token == Token::LParen) - i64::from(token.token == Token::RParen);
    let opened = tokens[..place].iter().rev().take_while(|token| token.token == Token::LParen).count() as i64;
    let begins = match before {
        Some(Token::Word(word)) => word.keyword == Keyword::BY,
        Some(Token::Comma) => tokens[..place].iter().map(depth).sum::<i64>() == opened,
        _ => false,
    };
    begins && matches!(after, None | Some(Token::Word(_) | Token::Comma | Token::SemiColon))
}

/// The query as it would be written without parameters. `values`: the tokens that `bind` has replaced, in order.
pub fn with_values<'a>(sql: &str, values: impl Iterator<Item = &'a TokenWithSpan>) -> String {
    let (mut values, mut written) = (values.peekable(), String::with_capacity(sql.len() + 32));
    let (mut at, mut skipped_until) = (Location::new(1, 1), None);
    for character in sql.chars() {
        if skipped_until.take_if(|end| *end == at).is_some() && !(character.is_whitespace() || ",)".contains(character))
        {
            written.push(' ');
        }
        if let Some(value) = values.next_if(|value| value.span.start == at) {
            if !written.ends_with([' ', '\n', '(']) {
                written.push(' ');
            }
            written.push_str(&match &value.token {
                Token::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
                Token::Number(digits, _) if digits.starts_with('-') => format!("({digits})"),
                other => other.to_string(),
            });
            skipped_until = Some(value.span.end);
        }
        if skipped_until.is_none() {
            written.push(character);
        }
        at = if character == '\n' { Location::new(at.line + 1, 1) } else { Location::new(at.line, at.column + 1) };
    }
    written
}

#[cfg(test)]
#[path = "parameters_tests.rs"]
mod tests;
