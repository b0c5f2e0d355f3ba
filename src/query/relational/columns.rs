//! The columns of a query, each with a number of its own. Pure.
//!
//! Invariant: a column keeps its number and its type through all operators, so conditions can move without being rewritten.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use holdfast_model::collation::Collation;
use holdfast_model::metric::MetricTable;
use holdfast_model::money::Money;
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::Span;

use crate::sql::amounts::ColumnMoney;
use crate::sql::rewrite::without_parentheses;

/// In syntax trees whose names are resolved, column 7 is called `_7`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColumnNumber(usize);

pub type ColumnSet = BTreeSet<ColumnNumber>;

impl ColumnNumber {
    /// The column, if a resolved expression is nothing else.
    pub fn of(expr: &ast::Expr) -> Option<Self> {
        let ast::Expr::Identifier(name) = without_parentheses(expr) else { return None };
        name.value.strip_prefix('_')?.parse().ok().map(Self)
    }

    pub fn at(self, span: Span) -> ast::Expr {
        ast::Expr::Identifier(Ident::with_span(span, self.to_string()))
    }

    pub fn ast(self) -> ast::Expr {
        self.at(Span::empty())
    }
}

impl fmt::Display for ColumnNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "_{}", self.0)
    }
}

#[derive(Debug, Clone)]
pub struct QueryColumn {
    /// For errors and `explain`.
    pub name: String,
    pub data_type: DataType,
    /// Of quotients and averages, which have more digits than are shown.
    pub shown: Option<DataType>,
    /// The one that `collate` has given to it.
    pub collation: Option<Collation>,
    /// The table and the place that its values come from. Notes on aggregates follow it through subqueries.
    pub origin: Option<(Arc<MetricTable>, usize)>,
    /// The literal `null`, which takes any type in a set operation.
    pub is_null: bool,
    /// The query names it.
    pub is_used: bool,
    /// The tables with `keep_days` from whose time it is computed.
    pub time_of: BTreeSet<Arc<str>>,
    /// It may have one value for kept days and for earlier ones, as a month has.
    pub spans_cut: bool,
    /// It is computed from the `window_start` of a metric with `zone_by`, which has a calendar of its own.
    pub has_own_clocks: bool,
    /// The caller has keys, and all its values come from rows of these.
    pub is_callers: bool,
    pub money: ColumnMoney<ColumnNumber>,
    pub money_role: MoneyRole,
}

/// For amounts whose currency is in another table, as an item's is in its order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MoneyRole {
    #[default]
    None,
    /// A table's column with the currency.
    Currency,
    /// `[money]` names it, and its table has no currency.
    AmountWithoutCurrency,
}

impl QueryColumn {
    pub fn new(name: impl Into<String>, data_type: DataType) -> Self {
        let (name, time_of) = (name.into(), BTreeSet::new());
        Self {
            name,
            data_type,
            collation: None,
            shown: None,
            origin: None,
            is_null: false,
            is_used: false,
            time_of,
            spans_cut: false,
            has_own_clocks: false,
            is_callers: false,
            money: ColumnMoney::default(),
            money_role: MoneyRole::None,
        }
    }

    /// By its name and its type.
    pub fn is_currency_by(&self, money: &Money) -> bool {
        money.currency_field(&Schema::new(vec![Field::new(&self.name, self.data_type.clone(), true)])).is_some()
    }
}

#[derive(Debug, Default)]
pub struct QueryColumns(Vec<QueryColumn>);

impl QueryColumns {
    pub fn add(&mut self, column: QueryColumn) -> ColumnNumber {
        self.0.push(column);
        ColumnNumber(self.0.len() - 1)
    }

    pub fn add_int(&mut self, name: &str) -> ColumnNumber {
        self.add(QueryColumn::new(name, DataType::Int64))
    }

    pub fn add_like(&mut self, other: ColumnNumber) -> ColumnNumber {
        self.add(self[other].clone())
    }

    /// Adds a column that is computed from `inputs`.
    pub fn derive(&mut self, name: &str, data_type: DataType, inputs: &[ColumnNumber]) -> ColumnNumber {
        let time_of = inputs.iter().flat_map(|input| self[*input].time_of.iter().cloned()).collect();
        let has_own_clocks = inputs.iter().any(|input| self[*input].has_own_clocks);
        let is_callers = !inputs.is_empty() && inputs.iter().all(|input| self[*input].is_callers);
        let collation = inputs.iter().find_map(|input| self[*input].collation).filter(|_| data_type == DataType::Utf8);
        self.add(QueryColumn {
            collation,
            time_of,
            has_own_clocks,
            is_callers,
            spans_cut: true,
            ..QueryColumn::new(name, data_type)
        })
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl Index<ColumnNumber> for QueryColumns {
    type Output = QueryColumn;

    fn index(&self, column: ColumnNumber) -> &QueryColumn {
        &self.0[column.0]
    }
}

impl IndexMut<ColumnNumber> for QueryColumns {
    fn index_mut(&mut self, column: ColumnNumber) -> &mut QueryColumn {
        &mut self.0[column.0]
    }
}
