//! Takes the clauses of a plain `select` over one table out of its syntax tree. Pure.
//!
//! Invariant: a query with any other clause is left to the relational planner. No part of a text is ignored.

use holdfast_model::sql_error::SqlError;
use sqlparser::ast::{self, Expr, GroupByExpr, Ident, LimitClause, OrderByKind, OrderBySort, SetExpr, TableFactor};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, TokenWithSpan};

use super::normalised_sql::TextLimits;
use super::tree_edits::TreeEdits;
use crate::relational::syntax::{self, keyword_of, take_as_name};

/// One entry of the select list.
#[derive(Debug, Clone, PartialEq)]
pub enum SelectItem {
    /// `*`
    All(Span),
    Expr {
        expr: Expr,
        alias: Option<Ident>,
    },
}

/// One entry of `order by`.
#[derive(Debug, Clone, PartialEq)]
pub struct OrderItem {
    pub expr: Expr,
    pub descending: bool,
    /// `None`: as in Postgres, nulls come last when ascending and first when descending.
    pub nulls_first: Option<bool>,
}

/// The clauses of a query.
#[derive(Debug, Clone, PartialEq)]
pub struct SelectClauses {
    /// Where `distinct` stands, if it does.
    pub distinct: Option<Span>,
    pub items: Vec<SelectItem>,
    pub table: Ident,
    pub table_alias: Option<Ident>,
    pub selection: Option<Expr>,
    pub group_by: Vec<Expr>,
    pub having: Option<Expr>,
    pub order_by: Vec<OrderItem>,
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
}

/// False for most queries that are not plain. It saves parsing them on a thread that answers small queries.
pub fn is_one_select(tokens: &[TokenWithSpan]) -> bool {
    tokens.iter().enumerate().all(|(index, token)| (keyword_of(token) == Keyword::SELECT) == (index == 0))
}

/// `None`: it is no plain `select` over one table. `text` is what the positions of the tokens refer to.
pub fn parse(
    text: &str,
    mut tokens: Vec<TokenWithSpan>,
    edits: Option<&TreeEdits>,
    limits: TextLimits,
) -> Result<Option<SelectClauses>, SqlError> {
    // If the table has no column `all`, planning fails, and the relational planner reads the keyword.
    for index in 1..tokens.len() {
        let begins_list = matches!(keyword_of(&tokens[index - 1]), Keyword::SELECT | Keyword::DISTINCT | Keyword::BY);
        if begins_list && keyword_of(&tokens[index]) == Keyword::ALL {
            take_as_name(&mut tokens[index]);
        }
    }
    let second_word = tokens.get(1).map_or_else(Span::empty, |token| token.span);
    let mut parsed = syntax::parse(text, tokens, limits.nesting)?;
    edits.map(|edits| edits.apply(&mut parsed.query, text, limits)).transpose()?;
    Ok(if parsed.is_explain { None } else { clauses(*parsed.query, second_word) })
}

/// `None`: it is no plain `select` over one table.
pub fn clauses(query: ast::Query, second_word: Span) -> Option<SelectClauses> {
    let has_more = query.with.is_some() || query.fetch.is_some() || syntax::has_foreign_end(&query);
    let SetExpr::Select(select) = *query.body else { return None };
    let has_windows = !select.named_window.is_empty() || select.qualify.is_some();
    if has_more || has_windows || syntax::foreign_clause(&select).is_some() {
        return None;
    }
    let (table, table_alias) = sole_table(&select.from)?;
    let group_by = match select.group_by {
        GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => keys,
        _ => return None,
    };
    let order_by = match query.order_by {
        None => Vec::new(),
        Some(ast::OrderBy { kind: OrderByKind::Expressions(order), interpolate: None }) => order,
        Some(_) => return None,
    };
    let (limit, offset) = match query.limit_clause {
        None => (None, None),
        Some(LimitClause::OffsetCommaLimit { offset, limit }) => (Some(limit), Some(offset)),
        Some(LimitClause::LimitOffset { limit, offset, limit_by }) => {
            limit_by.is_empty().then(|| (limit, offset.map(|offset| offset.value)))?
        }
    };
    Some(SelectClauses {
        distinct: (select.distinct == Some(ast::Distinct::Distinct)).then_some(second_word),
        items: select.projection.into_iter().map(select_item).collect::<Option<_>>()?,
        table,
        table_alias,
        selection: select.selection,
        group_by,
        having: select.having,
        order_by: order_by.into_iter().map(order_item).collect::<Option<_>>()?,
        limit,
        offset,
    })
}

/// Its name and its alias.
fn sole_table(from: &[ast::TableWithJoins]) -> Option<(Ident, Option<Ident>)> {
    let [ast::TableWithJoins { relation: table @ TableFactor::Table { name, alias, .. }, joins }] = from else {
        return None;
    };
    let [name] = name.0.as_slice() else { return None };
    let name = name.as_ident().filter(|name| name.quote_style != Some('\''))?;
    let is_plain = joins.is_empty() && syntax::is_named_table(table) && alias.iter().all(|it| it.columns.is_empty());
    is_plain.then(|| (name.clone(), alias.as_ref().map(|alias| alias.name.clone())))
}

fn select_item(item: ast::SelectItem) -> Option<SelectItem> {
    match item {
        ast::SelectItem::UnnamedExpr(expr) => Some(SelectItem::Expr { expr, alias: None }),
        ast::SelectItem::ExprWithAlias { expr, alias } => Some(SelectItem::Expr { expr, alias: Some(alias) }),
        ast::SelectItem::Wildcard(options) if options == ast::WildcardAdditionalOptions::default() => {
            Some(SelectItem::All(options.wildcard_token.0.span))
        }
        _ => None,
    }
}

fn order_item(ast::OrderByExpr { expr, options, with_fill }: ast::OrderByExpr) -> Option<OrderItem> {
    let is_plain = with_fill.is_none() && !matches!(options.sort, Some(OrderBySort::Using(_)));
    let descending = options.sort == Some(OrderBySort::Desc);
    is_plain.then_some(OrderItem { expr, descending, nulls_first: options.nulls_first })
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
