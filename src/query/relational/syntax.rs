//! Parses a whole query. Pure.
//!
//! Invariant: both executors get their queries from here. The parser's work is bounded, though it backtracks.

use std::any::TypeId;
use std::cell::Cell;

use holdfast_model::expr::expect_end;
use holdfast_model::sql_error::{SqlError, SqlErrorKind};
use sqlparser::ast;
use sqlparser::dialect::{Dialect, Precedence};
use sqlparser::keywords::{Keyword, RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_TABLE_ALIAS};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::sql::normalised_sql::DIALECT;

/// How often the parser may begin an expression, for each token.
const ATTEMPTS: usize = 16;

const LATER_CLAUSES: [Keyword; 6] =
    [Keyword::WHERE, Keyword::GROUP, Keyword::HAVING, Keyword::ORDER, Keyword::LIMIT, Keyword::OFFSET];

pub struct ParsedQuery {
    pub query: Box<ast::Query>,
    pub is_explain: bool,
}

pub fn parse(text: &str, mut tokens: Vec<TokenWithSpan>, nesting: usize) -> Result<ParsedQuery, SqlError> {
    free_names(&mut tokens);
    let dialect = QueryDialect { attempts: Cell::new(tokens.len() * ATTEMPTS) };
    // A subquery takes up to three of the parser's levels.
    let mut parser = Parser::new(&dialect).with_recursion_limit(3 * nesting + 8).with_tokens_with_locations(tokens);
    let is_explain = parser.parse_keyword(Keyword::EXPLAIN);
    let query = parser.parse_query().map_err(|error| match error {
        ParserError::RecursionLimitExceeded => {
            SqlError::at(text, parser.peek_token_ref().span, "the text is nested too deeply")
        }
        other => SqlError::from_parser(text, other),
    })?;
    if parser.consume_token(&Token::SemiColon) && parser.peek_token_ref().token != Token::EOF {
        return Err(SqlError::at(text, parser.peek_token_ref().span, "one statement at a time"));
    }
    let next = parser.peek_token_ref();
    if LATER_CLAUSES.contains(&keyword_of(next)) {
        let message =
            format!("expected where, group by, having, order by, limit or offset, in this order, found {next}");
        return Err(SqlError::at(text, next.span, message).of_kind(SqlErrorKind::Syntax));
    }
    expect_end(&parser, text)?;
    Ok(ParsedQuery { query, is_explain })
}

pub fn keyword_of(token: &TokenWithSpan) -> Keyword {
    if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword }
}

pub fn take_as_name(token: &mut TokenWithSpan) {
    if let Token::Word(word) = &mut token.token {
        word.keyword = Keyword::NoKeyword;
    }
}

/// Columns and tables may be called `top` or `cube`. The parser would take these for keywords, whatever follows them.
fn free_names(tokens: &mut [TokenWithSpan]) {
    for index in 1..tokens.len() {
        let is_name = match (keyword_of(&tokens[index]), tokens.get(index + 1).map(|next| &next.token)) {
            (_, Some(Token::LParen | Token::Number(..) | Token::Placeholder(_))) => false,
            (Keyword::TOP | Keyword::CUBE | Keyword::ROLLUP, _) => keyword_of(&tokens[index - 1]) != Keyword::WITH,
            (Keyword::TABLE | Keyword::LATERAL | Keyword::UNNEST, _) => keyword_of(&tokens[index - 1]) == Keyword::FROM,
            _ => false,
        };
        if is_name {
            take_as_name(&mut tokens[index]);
        }
    }
}

/// The parser reserves words of other dialects, such as `start` and `view`. They are aliases where their item ends behind them.
fn is_alias(word: Keyword, next: &TokenWithSpan) -> bool {
    use Keyword::*;
    let begins_clause = |word| word == FROM || LATER_CLAUSES.contains(&word);
    let is_ours = begins_clause(word)
        || matches!(word, JOIN | INNER | LEFT | RIGHT | FULL | CROSS | NATURAL | LATERAL | ON | USING | TABLESAMPLE)
        || matches!(word, SELECT | UNION | INTERSECT | EXCEPT | WINDOW | QUALIFY | FETCH | FOR | INTO);
    let is_end = matches!(next.token, Token::Comma | Token::RParen | Token::SemiColon | Token::EOF);
    !is_ours && (is_end || begins_clause(keyword_of(next)))
}

/// Does anything follow `order by`, `limit`, `offset` and `fetch`?
pub fn has_foreign_end(query: &ast::Query) -> bool {
    let has_options = query.for_clause.is_some() || query.settings.is_some() || query.format_clause.is_some();
    has_options || !query.locks.is_empty() || !query.pipe_operators.is_empty()
}

/// The error for a clause that the parser reads, and no executor has.
pub fn foreign_clause(select: &ast::Select) -> Option<String> {
    let others = [
        (matches!(select.distinct, Some(ast::Distinct::On(_))), "distinct on", ": use group by, with min or max"),
        (select.top.is_some(), "top", ": use limit"),
        (select.into.is_some(), "select into", ""),
        (select.exclude.is_some(), "exclude", ": name the columns"),
        (select.prewhere.is_some(), "prewhere", ": use where"),
        (!select.lateral_views.is_empty(), "lateral view", ""),
        (!select.connect_by.is_empty(), "connect by", ""),
        (!select.cluster_by.is_empty() || !select.distribute_by.is_empty(), "distributing rows", ""),
        (!select.sort_by.is_empty(), "sort by", ": use order by"),
        (select.select_modifiers.is_some() || select.value_table_mode.is_some(), "this form of select", ""),
    ];
    others.into_iter().find(|other| other.0).map(|(_, what, way_out)| format!("{what} is not supported{way_out}"))
}

/// Is it only a name, and perhaps an alias?
pub fn is_named_table(table: &ast::TableFactor) -> bool {
    matches!(table, ast::TableFactor::Table {
        args: None, version: None, with_ordinality: false, json_path: None, sample: None,
        with_hints, partitions, index_hints, ..
    } if with_hints.is_empty() && partitions.is_empty() && index_hints.is_empty())
}

/// `DIALECT`, with MySQL's `limit 5, 10` and `with rollup`.
#[derive(Debug)]
struct QueryDialect {
    attempts: Cell<usize>,
}

macro_rules! supported {
    ($($feature:ident),*) => { $(fn $feature(&self) -> bool { true })* };
}

impl Dialect for QueryDialect {
    supported!(
        supports_cross_join_constraint,
        supports_bitwise_shift_operators,
        supports_filter_during_aggregation,
        supports_group_by_expr,
        supports_group_by_with_modifier,
        supports_limit_comma,
        supports_notnull_operator,
        supports_window_function_null_treatment_arg
    );

    fn dialect(&self) -> TypeId {
        DIALECT.dialect()
    }

    fn is_identifier_start(&self, letter: char) -> bool {
        DIALECT.is_identifier_start(letter)
    }

    fn is_identifier_part(&self, letter: char) -> bool {
        DIALECT.is_identifier_part(letter)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        DIALECT.is_reserved_for_identifier(keyword)
    }

    fn is_column_alias(&self, word: &Keyword, parser: &mut Parser<'_>) -> bool {
        !RESERVED_FOR_COLUMN_ALIAS.contains(word) || is_alias(*word, parser.peek_token_ref())
    }

    fn is_table_alias(&self, word: &Keyword, parser: &mut Parser<'_>) -> bool {
        !RESERVED_FOR_TABLE_ALIAS.contains(word) || is_alias(*word, parser.peek_token_ref())
    }

    fn allow_extract_custom(&self) -> bool {
        DIALECT.allow_extract_custom()
    }

    fn allow_extract_single_quotes(&self) -> bool {
        DIALECT.allow_extract_single_quotes()
    }

    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        DIALECT.get_next_precedence(parser)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        DIALECT.prec_value(precedence)
    }

    fn parse_prefix(&self, _: &mut Parser<'_>) -> Option<Result<ast::Expr, ParserError>> {
        self.attempts.set(self.attempts.get().saturating_sub(1));
        // The only error after which the parser tries nothing else.
        (self.attempts.get() == 0).then_some(Err(ParserError::RecursionLimitExceeded))
    }
}
