//! Whether an answer shows a null for each group in which a measure is unknown. A sum, a condition or a ranking would hide it. Pure.
//!
//! Invariant: in doubt the null counts as hidden.

use sqlparser::ast::{self, LimitClause, Value};

/// The worst comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NullVisibility {
    Hidden,
    /// If the answer has fewer rows than this `limit`.
    ShownBelow(usize),
    #[default]
    Shown,
}

impl NullVisibility {
    /// For a query whose rows are in the order of such a measure.
    pub fn of_ranking(query: &ast::Query) -> Self {
        match &query.limit_clause {
            _ if query.fetch.is_some() => Self::Hidden,
            None => Self::Shown,
            Some(LimitClause::LimitOffset { limit, offset, .. })
                if offset.as_ref().is_none_or(|offset| number(&offset.value) == Some(0)) =>
            {
                limit.as_ref().map_or(Self::Shown, |limit| number(limit).map_or(Self::Hidden, Self::ShownBelow))
            }
            Some(_) => Self::Hidden,
        }
    }

    pub fn is_hidden_among(self, rows: usize) -> bool {
        self <= Self::ShownBelow(rows)
    }
}

pub fn number(expr: &ast::Expr) -> Option<usize> {
    let ast::Expr::Value(value) = expr else { return None };
    if let Value::Number(digits, _) = &value.value { digits.parse().ok() } else { None }
}
