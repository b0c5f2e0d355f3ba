//! The parts of a query's syntax tree that can have names or subqueries in them. Pure.
//!
//! Invariant: it gives every such part that an executor supports. The planners refuse the others.

use sqlparser::ast::{
    self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, JoinConstraint, JoinOperator,
    NamedWindowDefinition, NamedWindowExpr, OrderByKind, TableFactor, TableWithJoins,
};
use sqlparser::tokenizer::Span;

use super::rewrite::{children, without_parentheses};

/// From left to right, also those of joins in parentheses.
pub fn tables(from: &mut [TableWithJoins]) -> Vec<&mut TableFactor> {
    let mut found = Vec::new();
    for TableWithJoins { relation, joins } in from {
        for table in std::iter::once(relation).chain(joins.iter_mut().map(|join| &mut join.relation)) {
            match table {
                TableFactor::NestedJoin { table_with_joins, .. } => {
                    found.extend(tables(std::slice::from_mut(&mut **table_with_joins)));
                }
                other => found.push(other),
            }
        }
    }
    found
}

pub fn join_constraints(from: &mut [TableWithJoins]) -> Vec<&mut JoinConstraint> {
    use JoinOperator::{CrossJoin, FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    fn within(table: &mut TableFactor) -> Vec<&mut JoinConstraint> {
        let TableFactor::NestedJoin { table_with_joins, .. } = table else { return Vec::new() };
        join_constraints(std::slice::from_mut(&mut **table_with_joins))
    }
    let mut found = Vec::new();
    for TableWithJoins { relation, joins } in from {
        found.extend(within(relation));
        for ast::Join { relation, join_operator, .. } in joins {
            found.extend(within(relation));
            if let Join(on) | Inner(on) | CrossJoin(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on)
            | FullOuter(on) = join_operator
            {
                found.push(on);
            }
        }
    }
    found
}

/// Of a function in `from`.
pub fn table_arguments(table: &mut TableFactor) -> Vec<&mut Expr> {
    let TableFactor::Table { args: Some(call), .. } = table else { return Vec::new() };
    let values = call.args.iter_mut().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    });
    values.collect()
}

pub fn group_keys(group_by: &mut GroupByExpr) -> Vec<&mut Expr> {
    match group_by {
        GroupByExpr::Expressions(keys, _) => keys.iter_mut().collect(),
        GroupByExpr::All(_) => Vec::new(),
    }
}

pub fn window_keys(windows: &mut [NamedWindowDefinition]) -> Vec<&mut Expr> {
    let mut found = Vec::new();
    for NamedWindowDefinition(_, window) in windows {
        if let NamedWindowExpr::WindowSpec(window) = window {
            found.extend(window.partition_by.iter_mut().chain(window.order_by.iter_mut().map(|key| &mut key.expr)));
        }
    }
    found
}

pub fn order_keys(order: Option<&mut ast::OrderBy>) -> Vec<&mut Expr> {
    match order.map(|order| &mut order.kind) {
        Some(OrderByKind::Expressions(keys)) => keys.iter_mut().map(|key| &mut key.expr).collect(),
        _ => Vec::new(),
    }
}

/// As `children`, also of grouping sets.
pub fn operands(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => sets.iter_mut().flatten().collect(),
        other => children(other),
    }
}

pub fn subquery(expr: &mut Expr) -> Option<&mut ast::Query> {
    match expr {
        Expr::Subquery(subquery)
        | Expr::Exists { subquery, .. }
        | Expr::InSubquery { subquery, .. }
        | Expr::Function(ast::Function { args: FunctionArguments::Subquery(subquery), .. }) => Some(subquery),
        _ => None,
    }
}

/// The one token that stands for a call or a column.
pub fn place_of(expr: &Expr) -> Option<Span> {
    match expr {
        Expr::Identifier(name) => Some(name.span),
        Expr::CompoundIdentifier(names) => Some(names.last()?.span),
        Expr::Function(call) => Some(call.name.0.first()?.as_ident()?.span),
        _ => None,
    }
}

/// The part after which a selected value is named.
pub fn naming_part(expr: &Expr) -> &Expr {
    match without_parentheses(expr) {
        Expr::Cast { expr, .. } | Expr::Collate { expr, .. } => naming_part(expr),
        other => other,
    }
}
