//! Tokenizes a query's text, applies the limits that must hold before any recursion, and normalises the text: literals
//! become parameters. Texts with the same normalised form, their shape, share a plan.
//!
//! Invariant: two texts have the same shape only if they differ in nothing but the values of literals of equal types. A
//! literal that decides what the query means (a unit, an ordinal, a type's size) stays in the shape.

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::ArrayRef;
use holdfast_model::expr::{MYSQL_MARK, literal_array, tokenize, type_name};
use holdfast_model::sql_error::SqlError;
use sqlparser::ast::Value;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Word};

use super::built_query::BuiltQuery;
use super::parameters::{self, QueryText};
use super::tree_edits::{EditedText, TreeEdits};
use crate::settings::Settings;

/// The SQL dialect of queries: most people know Postgres.
pub const DIALECT: PostgreSqlDialect = PostgreSqlDialect {};

#[derive(Debug, Clone, Copy)]
pub struct TextLimits {
    /// Names, keywords and signs, which are what enlarges a syntax tree. Literals and commas do not count, so that
    /// lists of values may be long.
    pub tokens: usize,
    pub nesting: usize,
}

impl From<&Settings> for TextLimits {
    fn from(settings: &Settings) -> Self {
        Self { tokens: settings.tokens_limit, nesting: settings.nesting_limit }
    }
}

/// The tokens of a text without white space, its shape and its literals.
#[derive(Debug, Clone)]
pub struct NormalisedSql {
    /// As written in the text.
    pub tokens: Vec<TokenWithSpan>,
    pub shape: String,
    /// The values of the literals, each as an array of length 1.
    pub literals: Vec<ArrayRef>,
    /// For the tree of `tokens`, if the text has measures. They are part of the shape.
    pub edits: Option<Arc<TreeEdits>>,
    /// It is planned in place of `tokens`, which then only give the query's form.
    pub built: Option<Arc<BuiltQuery>>,
    /// The index in `tokens` of each literal.
    literal_indexes: Vec<usize>,
    /// The index in `tokens` of each value that the request has as a parameter.
    parameter_indexes: Vec<usize>,
}

impl NormalisedSql {
    pub fn of_any<'a>(text: impl Into<QueryText<'a>>, limits: TextLimits) -> Result<Self, SqlError> {
        let text = text.into();
        let mut tokens = tokens(text.sql)?;
        check(text.sql, &tokens, limits)?;
        let parameter_indexes = parameters::bind(text, &mut tokens)?;
        Self::extract_literals(text.sql, tokens, parameter_indexes)
    }

    pub fn of_edited(text: EditedText<'_>, limits: TextLimits) -> Result<Self, SqlError> {
        if let Some(built) = text.built {
            let printed = Self::extract_literals(&built.text, tokens(&built.text).unwrap_or_default(), Vec::new())?;
            return Ok(Self { built: Some(built.clone()), ..printed });
        }
        let mut sql = Self::of_any(text.written, limits)?;
        if let Some(edits) = text.edits {
            // No other shape begins with a NUL, since a query begins with a keyword or a parenthesis.
            sql.shape = ["\0", edits.key(), "\0", &sql.shape].concat();
            sql.edits = Some(edits.clone());
        }
        Ok(sql)
    }

    fn extract_literals(
        text: &str,
        tokens: Vec<TokenWithSpan>,
        parameter_indexes: Vec<usize>,
    ) -> Result<Self, SqlError> {
        let mut shape = String::with_capacity(tokens.len() * 8);
        let (mut literals, mut literal_indexes) = (Vec::new(), Vec::new());
        let mut context = LiteralContext::default();
        shape.extend(text.starts_with(MYSQL_MARK).then_some(MYSQL_MARK));
        for (index, token) in tokens.iter().enumerate() {
            if parameter_indexes.binary_search(&index).is_ok() {
                if context.in_by && parameters::is_whole_item(&tokens, index) {
                    return Err(SqlError::at(text, token.span, "a parameter is a value, and cannot name a column"));
                }
                // A literal may stand where a parameter may not.
                shape.push('?');
            }
            let literal = match &token.token {
                Token::Number(text, false) if context.extracts_numbers() => Some(Value::Number(text.clone(), false)),
                Token::SingleQuotedString(text) if context.extracts_texts() => {
                    Some(Value::SingleQuotedString(text.clone()))
                }
                _ => None,
            };
            // An invalid literal stays in the shape, so that the compiler reports its position.
            match literal.and_then(|literal| literal_array(&literal).ok()) {
                Some(literal) => {
                    write!(shape, "${} ", type_name(literal.data_type())).expect("writing to a string does not fail");
                    literals.push(literal);
                    literal_indexes.push(index);
                }
                None => write_token(&mut shape, &token.token),
            }
            context.advance(&token.token);
        }
        Ok(Self { tokens, shape, literals, edits: None, built: None, literal_indexes, parameter_indexes })
    }

    /// The query as it would be written without parameters.
    pub fn with_values(&self, text: &str) -> Arc<str> {
        match self.parameter_indexes.as_slice() {
            [] => text.into(),
            indexes => parameters::with_values(text, indexes.iter().map(|index| &self.tokens[*index])).into(),
        }
    }

    /// The tokens with the request's parameters as placeholders again. `None`: it has none.
    pub fn with_parameters(&self) -> Option<Vec<TokenWithSpan>> {
        (!self.parameter_indexes.is_empty()).then(|| self.with_placeholders_at(&self.parameter_indexes))
    }

    /// The tokens with placeholders `$1, $2, …` instead of literals.
    pub fn with_placeholders(&self) -> Vec<TokenWithSpan> {
        self.with_placeholders_at(&self.literal_indexes)
    }

    fn with_placeholders_at(&self, indexes: &[usize]) -> Vec<TokenWithSpan> {
        let mut tokens = self.tokens.clone();
        for (number, index) in indexes.iter().enumerate() {
            tokens[*index].token = Token::Placeholder(format!("${}", number + 1));
        }
        tokens
    }
}

/// The tokens of a text without white space.
pub fn tokens(text: &str) -> Result<Vec<TokenWithSpan>, SqlError> {
    let mut tokens = tokenize(text)?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_) | Token::EOF));
    take_backticks_for_quotes(&mut tokens);
    Ok(tokens)
}

/// MySQL quotes names in backticks, which the tokenizer gives as single characters.
fn take_backticks_for_quotes(tokens: &mut Vec<TokenWithSpan>) {
    let is_backtick = |token: &TokenWithSpan| token.token == Token::Char('`');
    let mut kept: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens.drain(..) {
        if is_backtick(&token)
            && let [.., open, TokenWithSpan { token: Token::Word(word), .. }] = kept.as_mut_slice()
            && is_backtick(open)
        {
            (word.quote_style, word.keyword) = (Some('"'), Keyword::NoKeyword);
            let last = kept.len() - 1;
            kept.remove(last - 1);
        } else {
            kept.push(token);
        }
    }
    *tokens = kept;
}

fn write_token(shape: &mut String, token: &Token) {
    match token {
        Token::Word(Word { value, quote_style: None, .. }) => shape.push_str(value),
        // The length keeps the shape unambiguous: printing a token does not escape inner quotes.
        other => {
            let start = shape.len();
            write!(shape, "{other}").expect("writing to a string does not fail");
            if shape.len() - start > 3 {
                write!(shape, "#{}", shape.len() - start).expect("writing to a string does not fail");
            }
        }
    }
    shape.push(' ');
}

/// Tracks the position in the text, as far as it decides which literals can be extracted.
#[derive(Debug, Default)]
struct LiteralContext {
    depth: usize,
    /// In the list of `group by` or `order by`. Numbers there are ordinals, and expressions must match as written.
    in_by: bool,
    /// For each open subquery: its depth, and `in_by` outside of it.
    subqueries: Vec<(usize, bool)>,
    /// The depth of the parentheses around a type's size: `decimal(12, 2)`.
    in_size: Option<usize>,
    previous: PrecedingToken,
    /// The token before `previous`.
    before_previous: PrecedingToken,
}

/// What precedes a literal.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum PrecedingToken {
    #[default]
    Other,
    Parenthesis,
    /// `interval`, `date` or `timestamp`: the text that follows is part of the literal.
    Prefix,
    /// A function whose first argument is a unit of time.
    UnitFunction,
    /// A type that may have a size.
    SizedType,
}

impl LiteralContext {
    fn extracts_numbers(&self) -> bool {
        !self.in_by && self.in_size.is_none() && self.previous != PrecedingToken::Prefix
    }

    fn extracts_texts(&self) -> bool {
        let unit = self.previous == PrecedingToken::Parenthesis && self.before_previous == PrecedingToken::UnitFunction;
        !self.in_by && self.previous != PrecedingToken::Prefix && !unit
    }

    fn advance(&mut self, token: &Token) {
        let preceding = match token {
            Token::LParen => {
                self.depth += 1;
                if self.previous == PrecedingToken::SizedType {
                    self.in_size = Some(self.depth);
                }
                PrecedingToken::Parenthesis
            }
            Token::RParen => {
                if self.in_size == Some(self.depth) {
                    self.in_size = None;
                }
                if let Some((_, outside)) = self.subqueries.pop_if(|(depth, _)| *depth == self.depth) {
                    self.in_by = outside;
                }
                self.depth = self.depth.saturating_sub(1);
                PrecedingToken::Other
            }
            Token::Word(word) => {
                if word.keyword == Keyword::SELECT && !self.is_between_clauses() {
                    self.subqueries.push((self.depth, self.in_by));
                }
                if self.is_between_clauses() {
                    self.enter_clause(word.keyword);
                }
                PrecedingToken::word(word)
            }
            _ => PrecedingToken::Other,
        };
        (self.before_previous, self.previous) = (self.previous, preceding);
    }

    fn is_between_clauses(&self) -> bool {
        self.depth == self.subqueries.last().map_or(0, |(depth, _)| *depth)
    }

    fn enter_clause(&mut self, keyword: Keyword) {
        match keyword {
            Keyword::GROUP | Keyword::ORDER => self.in_by = true,
            Keyword::SELECT
            | Keyword::QUALIFY
            | Keyword::WINDOW
            | Keyword::FETCH
            | Keyword::HAVING
            | Keyword::LIMIT
            | Keyword::OFFSET
            | Keyword::WHERE
            | Keyword::FROM => self.in_by = false,
            _ => {}
        }
    }
}

impl PrecedingToken {
    fn word(word: &Word) -> Self {
        match word.keyword {
            Keyword::INTERVAL | Keyword::DATE | Keyword::TIMESTAMP | Keyword::TIME => Self::Prefix,
            Keyword::DECIMAL
            | Keyword::NUMERIC
            | Keyword::DEC
            | Keyword::VARCHAR
            | Keyword::CHAR
            | Keyword::CHARACTER
            | Keyword::FLOAT => Self::SizedType,
            _ if word.value.eq_ignore_ascii_case("date_trunc") || word.value.eq_ignore_ascii_case("date_part") => {
                Self::UnitFunction
            }
            _ => Self::Other,
        }
    }
}

/// Refuses texts that are dangerous for the parser, with their position.
pub fn check(text: &str, tokens: &[TokenWithSpan], limits: TextLimits) -> Result<(), SqlError> {
    let refuse = |token: &TokenWithSpan, message: &str| Err(SqlError::at(text, token.span, message));
    let Some(first) = tokens.first() else {
        return Err(SqlError::at(text, Location::new(1, 1), "the query is empty"));
    };
    let value = |token: &Token| {
        use Token::{Comma, Number, Placeholder, Question, SingleQuotedString};
        matches!(token, Comma | Number(..) | SingleQuotedString(_) | Placeholder(_) | Question)
    };
    if let Some(token) = tokens.iter().filter(|token| !value(&token.token)).nth(limits.tokens) {
        return refuse(token, &format!("the query has more than {} names, keywords and signs", limits.tokens));
    }
    let begins = matches!(keyword(first), Some(Keyword::SELECT | Keyword::WITH | Keyword::VALUES | Keyword::EXPLAIN));
    if !begins && first.token != Token::LParen {
        return refuse(first, "only select is supported");
    }
    let mut depth = 0usize;
    for (index, token) in tokens.iter().enumerate() {
        let next = tokens.get(index + 1).map(|next| &next.token);
        match &token.token {
            Token::LParen => {
                depth += 1;
                if depth > limits.nesting {
                    return refuse(token, &format!("parentheses are nested deeper than {}", limits.nesting));
                }
            }
            Token::RParen => depth = depth.saturating_sub(1),
            // The parser does not limit how deep types nest in brackets.
            Token::LBracket | Token::LBrace => return refuse(token, "brackets are not supported"),
            Token::Word(_) => match keyword(token) {
                Some(Keyword::ARRAY | Keyword::STRUCT | Keyword::MAP) => {
                    return refuse(token, "arrays, maps and structs are not supported");
                }
                // The parser reads the argument twice, so nesting would take exponential time.
                Some(Keyword::POSITION) if matches!(next, Some(Token::LParen)) => {
                    return refuse(token, "'position (' is not supported");
                }
                _ => {}
            },
            _ => {}
        }
    }
    Ok(())
}

fn keyword(token: &TokenWithSpan) -> Option<Keyword> {
    match &token.token {
        Token::Word(word) => Some(word.keyword),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: TextLimits = TextLimits { tokens: 1_000, nesting: 20 };

    fn shape(text: &str) -> NormalisedSql {
        NormalisedSql::of_any(text, LIMITS).unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn texts_that_differ_in_values_only_have_one_shape() {
        let one = shape("select gmv * 0.50 from t where key = 42 and s = 'a'  -- yes\n limit 5");
        let two = shape("select gmv * 0.25 from t where key = 43 and s = 'b''c' limit 70");
        assert_eq!(one.shape, two.shape);
        let number = |digits: &str| Value::Number(digits.into(), false);
        let values = [number("0.25"), number("43"), Value::SingleQuotedString("b'c".into()), number("70")];
        assert_eq!(two.literals, values.iter().map(literal_array).collect::<Result<Vec<_>, _>>().expect("literals"));
    }

    #[test]
    fn texts_that_differ_in_types_names_or_meaning_have_different_shapes() {
        let texts = [
            "select a from t where b = 1",
            "select a from t where b = 1.5",
            "select a from t where b = 1.25",
            "select a from t where b = '1'",
            "select a from t where c = 1",
            "select a from t where \"b\" = 1",
            "select `select` from t where b = 1",
            "select a from t where b = 99999999999999999999",
            "select a from t group by 1",
            "select a from t group by 2",
            "select a from t order by 1",
            "select date_trunc('hour', a) from t",
            "select date_trunc('day', a) from t",
            "select a + interval '1 day' from t",
            "select a + interval '2 day' from t",
            "select cast(a as decimal(12, 2)) from t",
            "select cast(a as decimal(12, 3)) from t",
            "select date '2026-01-01' from t",
            "select date '2026-01-02' from t",
        ];
        let mut shapes: Vec<_> = texts.iter().map(|text| shape(text).shape).collect();
        shapes.sort();
        shapes.dedup();
        assert_eq!(shapes.len(), texts.len());
    }

    #[test]
    fn dangerous_texts_are_refused_before_parsing_with_their_position() {
        let many = format!("select {}", "a,".repeat(1_000));
        let deep = format!("select {}", "(".repeat(30));
        for (text, column, message) in [
            ("", 1, "empty"),
            ("  -- nothing", 1, "empty"),
            ("insert into t values (1)", 1, "only select"),
            ("select a from t where b = $1", 27, "parameters"),
            ("select cast(a as array<int>)", 18, "arrays"),
            ("select 'abc", 8, "nterminated"),
            (many.as_str(), 2_006, "more than 1000 names"),
            (deep.as_str(), 28, "nested deeper than 20"),
        ] {
            let error = NormalisedSql::of_any(text, LIMITS).expect_err(text);
            assert!(error.message.contains(message), "{error}");
            assert_eq!(error.column, column, "{error}");
        }
    }
}
