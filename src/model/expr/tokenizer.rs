//! Splits SQL text into tokens.
//!
//! Invariant: an operator does not absorb the signs or the `?` that follow it.

use std::any::TypeId;

use sqlparser::dialect::{Dialect, PostgreSqlDialect};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use crate::sql_error::SqlError;

const POSTGRES: PostgreSqlDialect = PostgreSqlDialect {};

/// Includes white space and comments.
pub fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>, SqlError> {
    let tokens = Tokenizer::new(&TokenDialect, text).tokenize_with_location();
    let mut tokens = tokens.map_err(|error| SqlError::from_tokenizer(text, &error))?;
    // Later steps expect a placeholder to have a number.
    for TokenWithSpan { token, .. } in &mut tokens {
        if matches!(token, Token::Placeholder(name) if name == "?") {
            *token = Token::Question;
        }
    }
    Ok(tokens)
}

/// Postgres without its user-defined and geometric operators, which would make one token of `>-`, `>=?` or `?-`.
#[derive(Debug)]
struct TokenDialect;

impl Dialect for TokenDialect {
    fn dialect(&self) -> TypeId {
        POSTGRES.dialect()
    }

    fn is_identifier_start(&self, letter: char) -> bool {
        POSTGRES.is_identifier_start(letter)
    }

    fn is_identifier_part(&self, letter: char) -> bool {
        POSTGRES.is_identifier_part(letter)
    }

    fn is_delimited_identifier_start(&self, letter: char) -> bool {
        POSTGRES.is_delimited_identifier_start(letter)
    }

    fn supports_nested_comments(&self) -> bool {
        true
    }

    // Without the following, `1_000`, `e'a'` and `u&'a'` would be several tokens, with another meaning.
    fn supports_numeric_literal_underscores(&self) -> bool {
        true
    }

    fn supports_string_escape_constant(&self) -> bool {
        true
    }

    fn supports_unicode_string_literal(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_gaps(text: &str) -> Vec<Token> {
        let tokens = tokenize(text).expect(text).into_iter().map(|it| it.token);
        tokens.filter(|token| !matches!(token, Token::Whitespace(_))).collect()
    }

    #[test]
    fn signs_comments_and_parameters_need_no_space_beside_an_operator() {
        for operator in [">", ">=", "<", "<=", "=", "<>", "!=", "*", "/", "%", "+"] {
            for right in ["-9", "-+9", "+-9", "?", "-?", "?-1", "--9\n1", "/*9*/1", "-/*9*/1"] {
                let tight = format!("?{operator}{right}");
                assert_eq!(without_gaps(&tight), without_gaps(&format!("? {operator} {right}")), "{tight}");
            }
        }
    }

    #[test]
    fn names_literals_and_comments_are_those_of_postgres() {
        let text = r#"größe$1 "a""b" `c` 'd\' e'\n' u&'\0041' b'1' x'1f' $$e$$ $1 ? 1_000 1e-3 /* /* */ */ a::int"#;
        let expected = Tokenizer::new(&POSTGRES, text).tokenize_with_location().expect("tokens");
        assert_eq!(tokenize(text).expect("tokens"), expected);
    }
}
