//! Whether an answer shows a null for each group in which a measure is unknown. A sum, a condition or a ranking would hide it. Pure.
//!
//! Invariant: it follows the measure by its names and places through all of the text. In doubt the null counts as hidden.

use std::ops::Range;

use holdfast_model::expr::written_name;
use sqlparser::keywords::Keyword::{
    self, ALL, AND, AS, BETWEEN, CASE, DISTINCT, EXCEPT, FETCH, FROM, GROUP, HAVING, IN, INTERSECT, IS, JOIN, LIMIT,
    NATURAL, OFFSET, OR, ORDER, QUALIFY, SELECT, UNION, WHERE, WINDOW,
};
use sqlparser::tokenizer::Token;

use super::query_tokens::QueryTokens;

const CLAUSES: [Keyword; 9] = [SELECT, FROM, WHERE, GROUP, HAVING, WINDOW, QUALIFY, ORDER, LIMIT];
/// They give null if their first argument is.
const KEEPING_NULLS: [&str; 10] =
    ["abs", "cast", "ceil", "ceiling", "floor", "format", "nullif", "round", "trunc", "truncate"];
/// Each costs a pass over the text.
const MOST_PLACES: usize = 400;

/// The worst comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NullVisibility {
    Hidden,
    /// If the answer has fewer rows than this `limit`.
    ShownBelow(usize),
    #[default]
    Shown,
}

/// Where the text has a value that may be unknown.
#[derive(Clone)]
pub struct UnknownValue {
    pub tokens: Range<usize>,
    pub measure: String,
    /// Of its column, unless that has an alias.
    pub name: String,
}

impl NullVisibility {
    pub fn of(text: &QueryTokens<'_>, mut values: Vec<UnknownValue>) -> Self {
        let mut rankings = Vec::new();
        let mut columns = Vec::new();
        while let Some(value) = values.get(rankings.len() + columns.len()).cloned() {
            let select = Select::around(text, value.tokens.start);
            match select.clause_of(value.tokens.start) {
                _ if values.len() > MOST_PLACES => return Self::Hidden,
                Some(ORDER) => rankings.push((select, value.measure)),
                Some(SELECT) if select.follow_column(&value, &mut values) => columns.push((select.at, value.measure)),
                _ => return Self::Hidden,
            }
        }
        // Without the measure beside it, nothing shows that a group has no rank.
        let ranked = rankings.into_iter().map(|(select, measure)| match columns.contains(&(select.at, measure)) {
            true => select.ranking(),
            false => Self::Hidden,
        });
        ranked.min().unwrap_or(Self::Shown)
    }

    pub fn is_hidden_among(self, rows: usize) -> bool {
        self <= Self::ShownBelow(rows)
    }
}

struct Select<'a> {
    text: &'a QueryTokens<'a>,
    at: usize,
}

impl<'a> Select<'a> {
    fn around(text: &'a QueryTokens<'a>, place: usize) -> Self {
        Self { text, at: text.selects[place].0 }
    }

    /// Its tokens outside of any further parentheses.
    fn own(&self) -> impl DoubleEndedIterator<Item = usize> {
        (self.at..self.text.tokens.len()).filter(|at| self.text.selects[*at] == (self.at, true))
    }

    fn find(&self, keywords: &[Keyword]) -> Option<usize> {
        self.own().find(|at| self.text.is_keyword(*at, keywords))
    }

    fn clause_of(&self, place: usize) -> Option<Keyword> {
        let start = self.own().rfind(|at| *at < place && self.text.is_keyword(*at, &CLAUSES))?;
        Some(self.text.word(start)?.keyword)
    }

    fn is_outermost(&self) -> bool {
        open_parentheses(self.text, 0..self.at).is_empty()
    }

    /// If its `order by` has the value.
    fn ranking(&self) -> NullVisibility {
        let text = self.text;
        if self.is_outermost() || !text.has_keyword(&[LIMIT, OFFSET, FETCH]) {
            return self.limit();
        }
        // BI tools put a `select` around a query that keeps its rows and their order.
        let outer = Self { text, at: 0 };
        let is_wrapper = text.is_keyword(0, &[SELECT])
            && (0..self.at).find(|at| text.is(*at, &Token::LParen)) == Some(self.at - 1)
            && outer.find(&[DISTINCT, JOIN, WHERE, GROUP, HAVING, QUALIFY]).is_none();
        if is_wrapper { self.limit().min(outer.limit()) } else { NullVisibility::Hidden }
    }

    fn limit(&self) -> NullVisibility {
        let Some(limit) = self.find(&[LIMIT, OFFSET, FETCH]) else { return NullVisibility::Shown };
        let has_offset = self.find(&[OFFSET]).is_some_and(|at| number(self.text, at + 1) != Some(0));
        let is_plain = self.text.is_keyword(limit, &[LIMIT]) && !self.text.is(limit + 2, &Token::Comma) && !has_offset;
        let rows = number(self.text, limit + 1).filter(|_| is_plain);
        rows.map_or(NullVisibility::Hidden, NullVisibility::ShownBelow)
    }

    /// Do its rows reach the answer, or another `select` under the names that it gives them?
    fn passes_rows_on(&self) -> bool {
        let text = self.text;
        let has = |keywords: &[Keyword]| text.has_keyword(keywords);
        // Names and places in a union are those of its first part.
        let is_union_read = has(&[UNION]) && (!self.is_outermost() || has(&[ORDER]) && has(&[LIMIT, OFFSET, FETCH]));
        if is_union_read || has(&[INTERSECT, EXCEPT, NATURAL]) {
            return false;
        }
        let Some(&open) = open_parentheses(text, 0..self.at).last() else { return true };
        let behind = self.own().next_back().unwrap_or(self.at) + 2;
        let alias = behind + usize::from(text.is_keyword(behind, &[AS]));
        let is_table = text.is_keyword(open.saturating_sub(1), &[FROM, JOIN]) && !text.is(alias + 1, &Token::LParen);
        let is_with = open >= 2 && text.is_keyword(open - 1, &[AS]) && text.word(open - 2).is_some();
        (is_table || is_with) && !text.is_keyword(self.at + 1, &[DISTINCT])
    }

    /// For a value in its list. Adds the places that refer to that column. False: its null is lost.
    fn follow_column(&self, value: &UnknownValue, values: &mut Vec<UnknownValue>) -> bool {
        let text = self.text;
        let commas: Vec<usize> =
            self.own().filter(|at| *at < value.tokens.start && text.is(*at, &Token::Comma)).collect();
        let ends_item =
            |at: &usize| *at >= value.tokens.end && (text.is(*at, &Token::Comma) || text.is_keyword(*at, &[FROM]));
        let item = commas.last().unwrap_or(&self.at) + 1..self.own().find(ends_item).unwrap_or(text.tokens.len());
        if !keeps_null(text, &item, &value.tokens) || !self.passes_rows_on() {
            return false;
        }
        let name = match &text.tokens[item.end - 1].token {
            Token::Word(word) => &word.value,
            Token::SingleQuotedString(alias) => alias,
            _ => &value.name,
        };
        let is_outermost = self.is_outermost();
        let has_place = is_outermost && !self.own().any(|at| at < item.end && text.is_star(at));
        for at in (1..text.tokens.len()).filter(|at| !item.contains(at)) {
            let is_named = text.word(at).is_some_and(|word| word.value.eq_ignore_ascii_case(name))
                && !text.is_keyword(at - 1, &[AS])
                && !text.is(at + 1, &Token::Period);
            let is_numbered = text.is_order_place(at) && (!has_place || number(text, at) == Some(commas.len() + 1));
            let is_passed_on = !is_outermost && text.is_star(at);
            let is_known = |known: &UnknownValue| known.tokens.contains(&at) && known.measure == value.measure;
            if (is_named || is_numbered || is_passed_on) && !values.iter().any(is_known) {
                values.push(UnknownValue { tokens: at..at + 1, measure: value.measure.clone(), name: name.clone() });
            }
            if values.len() > MOST_PLACES {
                return false;
            }
        }
        true
    }
}

fn number(text: &QueryTokens<'_>, at: usize) -> Option<usize> {
    if let Token::Number(digits, _) = &text.tokens.get(at)?.token { digits.parse().ok() } else { None }
}

/// Those that are still open behind these tokens.
fn open_parentheses(text: &QueryTokens<'_>, tokens: Range<usize>) -> Vec<usize> {
    let mut open = Vec::new();
    for at in tokens {
        if text.is(at, &Token::LParen) {
            open.push(at);
        } else if text.is(at, &Token::RParen) {
            open.pop();
        }
    }
    open
}

/// Is the item null whenever this part of it is?
fn keeps_null(text: &QueryTokens<'_>, item: &Range<usize>, value: &Range<usize>) -> bool {
    let decides = |at| text.is_keyword(at, &[CASE, IS, AND, OR, IN, BETWEEN]) || text.is(at, &Token::Spaceship);
    let keeps_it = |open: usize| {
        text.word(open - 1).is_none_or(|word| {
            let name = word.value.to_ascii_lowercase();
            [SELECT, DISTINCT, ALL].contains(&word.keyword)
                || KEEPING_NULLS.contains(&written_name(&name)) && (name != "nullif" || open + 1 == value.start)
        })
    };
    !item.clone().any(decides) && open_parentheses(text, item.start..value.start).into_iter().all(keeps_it)
}
