//! The tokens of a query over measures, each with the `select` that it is in. Pure.
//!
//! Invariant: it needs no valid SQL. The planners say what is wrong with a text.

use std::collections::BTreeMap;
use std::ops::Range;

use holdfast_model::catalog::Catalog;
use holdfast_model::sql_error::SqlError;
use holdfast_model::window::WindowKind;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Word};

use super::expansion::grain_of;

/// For each token: the place of its innermost `select`, and whether it is outside of any further parentheses.
fn selects_of(tokens: &[TokenWithSpan]) -> Vec<(usize, bool)> {
    let mut open = vec![(0, true)];
    let mut of_token = |(at, token): (usize, &TokenWithSpan)| {
        let last = open.len() - 1;
        match &token.token {
            Token::LParen => open.push((open[last].0, false)),
            Token::RParen if last > 0 => open.truncate(last),
            Token::Word(Word { keyword: Keyword::SELECT, .. }) => open[last] = (at, true),
            _ => {}
        }
        open[open.len() - 1]
    };
    tokens.iter().enumerate().map(&mut of_token).collect()
}

pub struct QueryTokens<'a> {
    sql: &'a str,
    pub tokens: Vec<TokenWithSpan>,
    /// By `selects_of`.
    pub selects: Vec<(usize, bool)>,
    /// For each `select` with an `order by`, where that begins.
    orders: BTreeMap<usize, usize>,
}

/// `function(name)`, as places of tokens.
pub struct NameCall {
    pub function: String,
    pub name: String,
    pub tokens: Range<usize>,
}

impl<'a> QueryTokens<'a> {
    pub fn new(sql: &'a str, tokens: Vec<TokenWithSpan>) -> Self {
        let text = Self { sql, selects: selects_of(&tokens), tokens, orders: BTreeMap::new() };
        let orders = (0..text.tokens.len()).filter(|at| text.selects[*at].1 && text.is_keyword(*at, &[Keyword::ORDER]));
        Self { orders: orders.map(|at| (text.selects[at].0, at)).collect(), ..text }
    }

    /// Is it `*` for all columns?
    pub fn is_star(&self, at: usize) -> bool {
        self.is(at, &Token::Mul) && (self.is(at + 1, &Token::Comma) || self.is_keyword(at + 1, &[Keyword::FROM]))
    }

    /// Is it a column's number in `order by`?
    pub fn is_order_place(&self, at: usize) -> bool {
        if !matches!(self.tokens[at].token, Token::Number(..)) {
            return false;
        }
        let before = (0..at).rfind(|it| !self.is(*it, &Token::LParen)).unwrap_or(0);
        let (select, is_own) = self.selects[before];
        is_own
            && self.orders.get(&select).is_some_and(|order| *order < at)
            && (self.is(before, &Token::Comma) || self.is_keyword(before, &[Keyword::BY]))
    }

    pub fn has_keyword(&self, keywords: &[Keyword]) -> bool {
        (0..self.tokens.len()).any(|at| self.is_keyword(at, keywords))
    }

    pub fn is(&self, at: usize, token: &Token) -> bool {
        self.tokens.get(at).is_some_and(|it| it.token == *token)
    }

    pub fn word(&self, at: usize) -> Option<&Word> {
        if let Token::Word(word) = &self.tokens.get(at)?.token { Some(word) } else { None }
    }

    pub fn is_keyword(&self, at: usize, keywords: &[Keyword]) -> bool {
        self.word(at).is_some_and(|word| keywords.contains(&word.keyword))
    }

    pub fn error(&self, at: usize, message: impl Into<String>) -> SqlError {
        SqlError::at(self.sql, self.tokens[at].span, message)
    }

    pub fn has_word(&self, name: &str) -> bool {
        (0..self.tokens.len()).any(|at| self.word(at).is_some_and(|word| word.value.eq_ignore_ascii_case(name)))
    }

    /// Where the `select` of `table` names a column. `None` also if that is an alias.
    pub fn column_in(&self, name: &str, table: usize) -> Option<usize> {
        let is_it = |at: &usize| self.word(*at).is_some_and(|word| word.value.eq_ignore_ascii_case(name));
        let is_column = |at: &usize| {
            !self.is(at + 1, &Token::LParen) && !self.is(at + 1, &Token::Period) && !self.is(at - 1, &Token::Period)
        };
        let places = || (1..self.tokens.len()).filter(|at| self.selects[*at].0 == self.selects[table].0).filter(is_it);
        places().find(is_column).filter(|_| !places().any(|at| self.is_keyword(at - 1, &[Keyword::AS])))
    }

    pub fn table_at(&self, at: usize, catalog: &Catalog) -> Option<WindowKind> {
        let name = &self.word(at).filter(|_| at > 0 && self.is_keyword(at - 1, &[Keyword::FROM, Keyword::JOIN]))?.value;
        let grain = grain_of(name, catalog).filter(|_| self.selects[at].1)?;
        let defines_it = |at: usize| {
            self.word(at).is_some_and(|word| word.value.eq_ignore_ascii_case(name))
                && (self.is(at + 1, &Token::LParen)
                    || self.is_keyword(at + 1, &[Keyword::AS]) && self.is(at + 2, &Token::LParen))
        };
        (!(0..at).any(defines_it)).then_some(grain)
    }

    /// The name that begins here, with its dots, and the place behind it.
    pub fn name_at(&self, mut at: usize) -> Option<(String, usize)> {
        let mut name = self.word(at)?.value.clone();
        while let Some(more) = self.word(at + 2).filter(|_| self.is(at + 1, &Token::Period)) {
            (name, at) = (format!("{name}.{}", more.value), at + 2);
        }
        Some((name, at + 1))
    }

    pub fn call_at(&self, at: usize) -> Option<NameCall> {
        let function = self.word(at).filter(|_| self.is(at + 1, &Token::LParen))?.value.to_ascii_lowercase();
        let (name, end) = self.name_at(at + 2)?;
        self.is(end, &Token::RParen).then_some(NameCall { function, name, tokens: at..end + 1 })
    }

    /// Is it all of an entry in the list of its `select`, whose table is at `table`?
    pub fn is_whole_item(&self, tokens: &Range<usize>, table: usize) -> bool {
        let begins = self.is(tokens.start - 1, &Token::Comma) || self.is_keyword(tokens.start - 1, &[Keyword::SELECT]);
        let ends = self.is(tokens.end, &Token::Comma) || self.is_keyword(tokens.end, &[Keyword::FROM]);
        begins && ends && self.selects[tokens.start].1 && tokens.end < table
    }

    /// Its name in the answer, if it is all of a column there. `own`: the name without an alias.
    pub fn answer_column(&self, tokens: &Range<usize>, table: usize, own: &str) -> Option<String> {
        let alias_at = tokens.end + usize::from(self.is_keyword(tokens.end, &[Keyword::AS]));
        let name = match self.is_whole_item(tokens, table) {
            true => own,
            false => &self.word(alias_at).filter(|_| self.is_whole_item(&(tokens.start..alias_at + 1), table))?.value,
        };
        (self.selects[table].0 == 0 && self.is_keyword(0, &[Keyword::SELECT])).then(|| name.to_owned())
    }

    pub fn bytes(&self, tokens: &Range<usize>) -> Range<usize> {
        let offset = |place: Location| {
            let line: usize = self.sql.split_inclusive('\n').take(place.line as usize - 1).map(str::len).sum();
            line + self.sql[line..].chars().take(place.column as usize - 1).map(char::len_utf8).sum::<usize>()
        };
        let (mut start, mut end) =
            (offset(self.tokens[tokens.start].span.start), offset(self.tokens[tokens.end - 1].span.end));
        // The span of a name is without its backticks.
        if self.sql[..start].ends_with('`') && self.sql[end..].starts_with('`') {
            (start, end) = (start - 1, end + 1);
        }
        start..end
    }
}
