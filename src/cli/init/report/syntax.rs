//! Reads and makes small parts of a report's syntax tree. Pure.
//!
//! Invariant: whatever it puts together is written with the parentheses that it needs.

use std::ops::ControlFlow;

use sqlparser::ast::{
    BinaryOperator, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, Join, JoinConstraint, JoinOperator, ObjectName, Select, SelectItem, SetExpr, Value,
    visit_expressions,
};
use sqlparser::dialect::GenericDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

/// Where a token begins, in bytes.
pub fn offset(text: &str, token: &TokenWithSpan) -> usize {
    let start = token.span.start;
    let line: usize = text.split_inclusive('\n').take(start.line as usize - 1).map(str::len).sum();
    line + text[line..].chars().take(start.column as usize - 1).map(char::len_utf8).sum::<usize>()
}

/// Each clause and each join on a line of its own.
pub fn in_lines(sql: &str) -> String {
    use Keyword::{CROSS, FROM, GROUP, HAVING, INNER, JOIN, LEFT, OUTER, RIGHT, UNION, WHERE};
    let tokens = Tokenizer::new(&GenericDialect, sql).tokenize_with_location().unwrap_or_default();
    let tokens: Vec<_> = tokens.iter().filter(|it| !matches!(it.token, Token::Whitespace(_))).collect();
    let is = |at: usize, keywords: &[Keyword]| {
        tokens.get(at).is_some_and(|it| matches!(&it.token, Token::Word(word) if keywords.contains(&word.keyword)))
    };
    let (mut text, mut done, mut are_queries) = (String::new(), 0, Vec::new());
    for (at, token) in tokens.iter().enumerate().skip(1) {
        match token.token {
            Token::LParen => are_queries.push(is(at + 1, &[Keyword::SELECT, Keyword::WITH])),
            Token::RParen => _ = are_queries.pop(),
            _ => {}
        }
        let begins_join = is(at, &[INNER, LEFT, RIGHT, CROSS]) && is(at + 1, &[JOIN, OUTER])
            || is(at, &[JOIN]) && !is(at - 1, &[INNER, LEFT, RIGHT, CROSS, OUTER]);
        let begins_clause = is(at, &[FROM, WHERE, GROUP, HAVING, UNION]) && !is(at - 1, &[Keyword::DISTINCT]);
        if (begins_join || begins_clause) && are_queries.last() != Some(&false) {
            let start = offset(sql, token);
            text += &format!("{}\n{}", sql[done..start].trim_end(), "  ".repeat(are_queries.len()));
            done = start;
        }
    }
    text + &sql[done..]
}

/// Without its parentheses and its collation.
pub fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) | Expr::Collate { expr: inner, .. } = expr {
        expr = inner;
    }
    expr
}

/// The table before its name, and the name.
pub fn as_column(expr: &Expr) -> Option<(Option<&Ident>, &Ident)> {
    match bare(expr) {
        Expr::Identifier(name) => Some((None, name)),
        Expr::CompoundIdentifier(parts) => parts.split_last().map(|(name, before)| (before.last(), name)),
        _ => None,
    }
}

pub fn as_value(expr: &Expr) -> Option<&Value> {
    if let Expr::Value(value) = bare(expr) { Some(&value.value) } else { None }
}

pub fn as_number(expr: &Expr) -> Option<&str> {
    if let Value::Number(digits, _) = as_value(expr)? { Some(digits) } else { None }
}

/// Also under a cast, as PostgreSQL prints constants.
pub fn as_text(expr: &Expr) -> Option<&str> {
    match bare(expr) {
        Expr::Cast { expr, .. } => as_text(expr),
        other => {
            if let Value::SingleQuotedString(text) | Value::DoubleQuotedString(text) = as_value(other)? {
                Some(text)
            } else {
                None
            }
        }
    }
}

pub struct PlainCall<'a> {
    /// In lower case.
    pub name: String,
    /// Without a `*`.
    pub arguments: Vec<&'a Expr>,
    pub function: &'a Function,
}

pub fn as_call(expr: &Expr) -> Option<PlainCall<'_>> {
    let Expr::Function(function @ Function { args: FunctionArguments::List(list), .. }) = bare(expr) else {
        return None;
    };
    let arguments = list.args.iter().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    Some(PlainCall {
        name: function.name.0.last()?.as_ident()?.value.to_lowercase(),
        arguments: arguments.collect(),
        function,
    })
}

pub fn any_part(expr: &Expr, is_it: impl Fn(&Expr) -> bool) -> bool {
    visit_expressions(expr, |part| if is_it(part) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        .is_break()
}

pub fn is_interval(expr: &Expr) -> bool {
    matches!(expr, Expr::Interval(_) | Expr::Cast { data_type: DataType::Interval { .. }, .. })
}

pub fn is_constant(expr: &Expr) -> bool {
    !any_part(expr, |part| as_column(part).is_some())
}

pub fn call(name: &str, arguments: impl IntoIterator<Item = Expr>) -> Expr {
    let args = arguments.into_iter().map(|expr| FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))).collect();
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new(name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    })
}

pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

pub fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, format: None }
}

pub fn text(value: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(value.to_owned()))
}

pub fn number(digits: &str) -> Expr {
    Expr::value(Value::Number(digits.to_owned(), false))
}

/// `None` for a `*`.
pub fn selected_value(item: &SelectItem) -> Option<&Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

pub fn join_constraint(join: &Join) -> Option<&JoinConstraint> {
    use JoinOperator::{Inner, Left, LeftOuter, Right, RightOuter};
    match &join.join_operator {
        JoinOperator::Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) => Some(on),
        _ => None,
    }
}

/// Those of a union, or the only one.
pub fn selects(body: &SetExpr) -> Vec<&Select> {
    match body {
        SetExpr::Select(select) => vec![select],
        SetExpr::Query(query) => selects(&query.body),
        SetExpr::SetOperation { left, right, .. } => [selects(left), selects(right)].concat(),
        _ => Vec::new(),
    }
}

/// The one that names the columns.
pub fn first_select(body: &mut SetExpr) -> Option<&mut Select> {
    match body {
        SetExpr::Select(select) => Some(select),
        SetExpr::Query(query) => first_select(&mut query.body),
        SetExpr::SetOperation { left, .. } => first_select(left),
        _ => None,
    }
}
