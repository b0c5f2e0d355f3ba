//! Builds the syntax trees of queries that nobody has written, such as those of measures. Pure.
//!
//! Invariant: names and values become leaves of the tree, and are never parsed. So no text can change what a query means.

use std::fmt::{self, Display};

use holdfast_model::collation::Collation;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    self, BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, JoinConstraint, JoinOperator,
    SelectItem, SetExpr, TableFactor, Value,
};

use crate::relational::trees::{binary, collated, nested};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SqlExpr(Expr);

/// What `from` reads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SqlFrom(Box<ast::TableWithJoins>);

#[derive(Debug, Clone)]
pub struct SqlSelect {
    select: Box<ast::Select>,
    order: Vec<ast::OrderByExpr>,
    slice: Option<ast::LimitClause>,
}

#[derive(Debug, Clone, Copy)]
pub enum SqlCast {
    Text,
    Timestamp,
    Date,
    Decimal { digits: u64, scale: i64 },
}

#[derive(Debug, Clone)]
pub struct SqlOrder {
    pub by: SqlExpr,
    pub descending: bool,
    /// `None`: as the largest value.
    pub nulls_first: Option<bool>,
}

fn name(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

fn value(value: Value) -> SqlExpr {
    SqlExpr(Expr::value(value))
}

pub fn column(column: &str) -> SqlExpr {
    SqlExpr(Expr::Identifier(name(column)))
}

pub fn text(text: &str) -> SqlExpr {
    value(Value::SingleQuotedString(text.to_owned()))
}

pub fn number(digits: impl Display) -> SqlExpr {
    let digits = digits.to_string();
    match digits.strip_prefix('-') {
        Some(amount) => SqlExpr(Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr: Box::new(number(amount).0) }),
        None => value(Value::Number(digits, false)),
    }
}

pub fn boolean(is_true: bool) -> SqlExpr {
    value(Value::Boolean(is_true))
}

pub fn null() -> SqlExpr {
    value(Value::Null)
}

/// One of this unit, such as `day`.
pub fn interval(unit: &str) -> SqlExpr {
    SqlExpr(Expr::Interval(ast::Interval {
        value: Box::new(text(&format!("1 {unit}")).0),
        leading_field: None,
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    }))
}

fn arguments(all: impl IntoIterator<Item = SqlExpr>) -> Vec<FunctionArg> {
    all.into_iter().map(|argument| FunctionArg::Unnamed(argument.0.into())).collect()
}

fn call_with(function: &str, args: Vec<FunctionArg>) -> SqlExpr {
    let list = ast::FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
    SqlExpr(Expr::Function(ast::Function {
        name: vec![Ident::new(function)].into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(list),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    }))
}

pub fn call(function: &str, all: impl IntoIterator<Item = SqlExpr>) -> SqlExpr {
    call_with(function, arguments(all))
}

/// `count(*)`.
pub fn count_rows() -> SqlExpr {
    call_with("count", vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)])
}

/// `None`: there is no condition.
pub fn all_of(conditions: impl IntoIterator<Item = SqlExpr>) -> Option<SqlExpr> {
    conditions.into_iter().reduce(SqlExpr::and)
}

impl From<Expr> for SqlExpr {
    fn from(expr: Expr) -> Self {
        Self(expr)
    }
}

impl From<SqlExpr> for Expr {
    fn from(expr: SqlExpr) -> Self {
        expr.0
    }
}

impl Display for SqlExpr {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl SqlExpr {
    /// In parentheses, where the printed form needs them.
    fn operand(self) -> Expr {
        use Expr::{Case, Cast, Function, Identifier, Interval, Nested};
        match self.0 {
            Identifier(_) | Expr::Value(_) | Function(_) | Nested(_) | Cast { .. } | Case { .. } | Interval(_) => {
                self.0
            }
            other => nested(other),
        }
    }

    pub fn binary(self, operator: BinaryOperator, right: Self) -> Self {
        let is_chain = matches!(&self.0, Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. }
            if *op == operator);
        Self(binary(if is_chain { self.0 } else { self.operand() }, operator, right.operand()))
    }

    pub fn and(self, other: Self) -> Self {
        self.binary(BinaryOperator::And, other)
    }

    pub fn or(self, other: Self) -> Self {
        self.binary(BinaryOperator::Or, other)
    }

    pub fn equals(self, other: Self) -> Self {
        self.binary(BinaryOperator::Eq, other)
    }

    pub fn differs_from(self, other: Self) -> Self {
        self.binary(BinaryOperator::NotEq, other)
    }

    pub fn below(self, other: Self) -> Self {
        self.binary(BinaryOperator::Lt, other)
    }

    pub fn at_most(self, other: Self) -> Self {
        self.binary(BinaryOperator::LtEq, other)
    }

    pub fn at_least(self, other: Self) -> Self {
        self.binary(BinaryOperator::GtEq, other)
    }

    pub fn above(self, other: Self) -> Self {
        self.binary(BinaryOperator::Gt, other)
    }

    pub fn plus(self, other: Self) -> Self {
        self.binary(BinaryOperator::Plus, other)
    }

    pub fn minus(self, other: Self) -> Self {
        self.binary(BinaryOperator::Minus, other)
    }

    pub fn times(self, other: Self) -> Self {
        self.binary(BinaryOperator::Multiply, other)
    }

    pub fn divided_by(self, other: Self) -> Self {
        self.binary(BinaryOperator::Divide, other)
    }

    pub fn missing(self) -> Self {
        Self(Expr::IsNull(Box::new(self.operand())))
    }

    pub fn present(self) -> Self {
        Self(Expr::IsNotNull(Box::new(self.operand())))
    }

    /// Also true for null.
    pub fn untrue(self) -> Self {
        Self(Expr::IsNotTrue(Box::new(self.operand())))
    }

    pub fn among(self, values: impl IntoIterator<Item = Self>) -> Self {
        let list: Vec<_> = values.into_iter().map(|value| value.0).collect();
        if list.is_empty() {
            return boolean(false);
        }
        Self(Expr::InList { expr: Box::new(self.operand()), list, negated: false })
    }

    /// Itself where the condition is true, and null elsewhere.
    pub fn only_if(self, condition: Self) -> Self {
        self.case(condition, None)
    }

    pub fn if_else(self, condition: Self, otherwise: Self) -> Self {
        self.case(condition, Some(otherwise))
    }

    fn case(self, condition: Self, otherwise: Option<Self>) -> Self {
        Self(Expr::Case {
            case_token: AttachedToken::empty(),
            end_token: AttachedToken::empty(),
            operand: None,
            conditions: vec![ast::CaseWhen { condition: condition.0, result: self.0 }],
            else_result: otherwise.map(|it| Box::new(it.0)),
        })
    }

    /// `coalesce`.
    pub fn or_else(self, otherwise: Self) -> Self {
        call("coalesce", [self, otherwise])
    }

    pub fn cast(self, to: SqlCast) -> Self {
        let data_type = match to {
            SqlCast::Text => ast::DataType::Text,
            SqlCast::Timestamp => ast::DataType::Timestamp(None, ast::TimezoneInfo::None),
            SqlCast::Date => ast::DataType::Date,
            SqlCast::Decimal { digits, scale } => {
                ast::DataType::Decimal(ast::ExactNumberInfo::PrecisionAndScale(digits, scale))
            }
        };
        Self(Expr::Cast { kind: ast::CastKind::Cast, expr: Box::new(self.0), data_type, format: None })
    }

    pub fn in_zone(self, zone: &str) -> Self {
        Self(nested(Expr::AtTimeZone { timestamp: Box::new(self.operand()), time_zone: Box::new(text(zone).0) }))
    }

    /// The start of its hour, day or other unit.
    pub fn truncated(self, unit: &str) -> Self {
        call("date_trunc", [text(unit), self])
    }

    pub fn day(self) -> Self {
        call("date", [self])
    }

    pub fn by_bytes(self) -> Self {
        Self(collated(self.operand(), Collation::Bytes))
    }

    pub fn ascending(self) -> SqlOrder {
        SqlOrder { by: self, descending: false, nulls_first: None }
    }

    pub fn descending(self) -> SqlOrder {
        SqlOrder { by: self, descending: true, nulls_first: None }
    }

    fn with_call(mut self, change: impl FnOnce(&mut ast::Function)) -> Self {
        let Expr::Function(call) = &mut self.0 else { unreachable!("only calls get clauses") };
        change(call);
        self
    }

    /// For an aggregate: `filter (where …)`.
    pub fn filtered(self, condition: Option<Self>) -> Self {
        self.with_call(|call| call.filter = condition.map(|it| Box::new(it.0)))
    }

    /// For an aggregate.
    pub fn distinct(self) -> Self {
        self.with_call(|call| {
            if let FunctionArguments::List(list) = &mut call.args {
                list.duplicate_treatment = Some(ast::DuplicateTreatment::Distinct);
            }
        })
    }

    pub fn within_group(self, order: SqlOrder) -> Self {
        self.with_call(|call| call.within_group = vec![order.into()])
    }

    pub fn over(self, partition: Vec<Self>, order: Vec<SqlOrder>) -> Self {
        self.over_frame(partition, order, None)
    }

    /// Over the rows that come next in this order, and are equal in it.
    pub fn over_next_peers(self, partition: Vec<Self>, order: SqlOrder) -> Self {
        let next = || ast::WindowFrameBound::Following(Some(Box::new(number(1).0)));
        let frame =
            ast::WindowFrame { units: ast::WindowFrameUnits::Groups, start_bound: next(), end_bound: Some(next()) };
        self.over_frame(partition, vec![order], Some(frame))
    }

    fn over_frame(self, partition: Vec<Self>, order: Vec<SqlOrder>, window_frame: Option<ast::WindowFrame>) -> Self {
        let window = ast::WindowSpec {
            window_name: None,
            partition_by: partition.into_iter().map(|key| key.0).collect(),
            order_by: order.into_iter().map(Into::into).collect(),
            window_frame,
        };
        self.with_call(|call| call.over = Some(ast::WindowType::WindowSpec(window)))
    }

    pub fn named(self, alias: &str) -> SelectItem {
        SelectItem::ExprWithAlias { expr: self.0, alias: name(alias) }
    }
}

impl From<SqlOrder> for ast::OrderByExpr {
    fn from(SqlOrder { by, descending, nulls_first }: SqlOrder) -> Self {
        let options = ast::OrderByOptions { sort: descending.then_some(ast::OrderBySort::Desc), nulls_first };
        Self { expr: by.0, options, with_fill: None }
    }
}

fn query_of(body: SetExpr) -> ast::Query {
    ast::Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

impl Display for SqlFrom {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl SqlFrom {
    fn of(relation: TableFactor) -> Self {
        Self(Box::new(ast::TableWithJoins { relation, joins: Vec::new() }))
    }

    fn stored(table: Ident, args: Option<ast::TableFunctionArgs>) -> Self {
        Self::of(TableFactor::Table {
            name: vec![table].into(),
            alias: None,
            args,
            with_hints: Vec::new(),
            version: None,
            with_ordinality: false,
            partitions: Vec::new(),
            json_path: None,
            sample: None,
            index_hints: Vec::new(),
        })
    }

    fn derived(query: ast::Query) -> Self {
        Self::of(TableFactor::Derived { lateral: false, subquery: Box::new(query), alias: None, sample: None })
    }

    /// A table or a view.
    pub fn named(table: &str) -> Self {
        Self::stored(name(table), None)
    }

    /// `generate_series`, with one column of this name.
    pub fn series(start: SqlExpr, stop: SqlExpr, step: SqlExpr, column: &str) -> Self {
        let args = ast::TableFunctionArgs { args: arguments([start, stop, step]), settings: None };
        Self::stored(Ident::new("generate_series"), Some(args)).aliased(column, &[])
    }

    /// There is at least one row.
    pub fn values(rows: impl IntoIterator<Item = Vec<SqlExpr>>, columns: &[&str]) -> Self {
        let row = |row: Vec<SqlExpr>| ast::Parens::with_empty_span(row.into_iter().map(|value| value.0).collect());
        let values =
            ast::Values { explicit_row: false, value_keyword: false, rows: rows.into_iter().map(row).collect() };
        Self::derived(query_of(SetExpr::Values(values))).aliased("listed", columns)
    }

    /// There is at least one, and none has an order or a limit.
    pub fn union_all(selects: impl IntoIterator<Item = SqlSelect>) -> Self {
        let below = |left, right| SetExpr::SetOperation {
            left: Box::new(left),
            op: ast::SetOperator::Union,
            set_quantifier: ast::SetQuantifier::All,
            right: Box::new(right),
        };
        let body = selects.into_iter().map(|it| SetExpr::Select(it.select)).reduce(below);
        Self::derived(query_of(body.expect("there is a select")))
    }

    fn aliased(mut self, table: &str, columns: &[&str]) -> Self {
        if let TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } = &mut self.0.relation {
            let column = |column: &&str| ast::TableAliasColumnDef { name: name(column), data_type: None };
            let columns = columns.iter().map(column).collect();
            *alias = Some(ast::TableAlias { explicit: true, name: name(table), columns, at: None });
        }
        self
    }

    /// The two have no column's name in common.
    pub fn join(self, other: SqlSelect, on: SqlExpr) -> Self {
        self.joined(other, JoinOperator::Join(JoinConstraint::On(on.0)))
    }

    pub fn left_join(self, other: SqlSelect, on: SqlExpr) -> Self {
        self.joined(other, JoinOperator::Left(JoinConstraint::On(on.0)))
    }

    fn joined(mut self, other: SqlSelect, join_operator: JoinOperator) -> Self {
        let relation = other.into_table().aliased(&format!("joined {}", self.0.joins.len()), &[]).into_factor();
        self.0.joins.push(ast::Join { relation, global: false, join_operator });
        self
    }

    /// For one without joins.
    pub fn into_factor(self) -> TableFactor {
        self.0.relation
    }
}

impl SqlSelect {
    pub fn new(items: impl IntoIterator<Item = SelectItem>, from: SqlFrom) -> Self {
        let select = ast::Select {
            select_token: AttachedToken::empty(),
            optimizer_hints: Vec::new(),
            distinct: None,
            select_modifiers: None,
            top: None,
            top_before_distinct: false,
            projection: items.into_iter().collect(),
            exclude: None,
            into: None,
            from: vec![*from.0],
            lateral_views: Vec::new(),
            prewhere: None,
            selection: None,
            connect_by: Vec::new(),
            group_by: ast::GroupByExpr::Expressions(Vec::new(), Vec::new()),
            cluster_by: Vec::new(),
            distribute_by: Vec::new(),
            sort_by: Vec::new(),
            having: None,
            named_window: Vec::new(),
            qualify: None,
            window_before_qualify: false,
            value_table_mode: None,
            flavor: ast::SelectFlavor::Standard,
        };
        Self { select: Box::new(select), order: Vec::new(), slice: None }
    }

    /// `select *`, and these items.
    pub fn all_and(items: impl IntoIterator<Item = SelectItem>, from: SqlFrom) -> Self {
        Self::new([SelectItem::Wildcard(ast::WildcardAdditionalOptions::default())].into_iter().chain(items), from)
    }

    pub fn distinct(mut self) -> Self {
        self.select.distinct = Some(ast::Distinct::Distinct);
        self
    }

    /// Adds conditions to `where`.
    pub fn filter(mut self, conditions: impl IntoIterator<Item = SqlExpr>) -> Self {
        let earlier = self.select.selection.take().map(SqlExpr);
        self.select.selection = all_of(earlier.into_iter().chain(conditions)).map(|all| all.0);
        self
    }

    /// By the items in these places, from 0 on.
    pub fn group_by(mut self, places: impl IntoIterator<Item = usize>) -> Self {
        let keys = places.into_iter().map(|place| number(place + 1).0).collect();
        self.select.group_by = ast::GroupByExpr::Expressions(keys, Vec::new());
        self
    }

    pub fn qualify(mut self, condition: Option<SqlExpr>) -> Self {
        self.select.qualify = condition.map(|it| it.0);
        self
    }

    pub fn order_by(self, order: impl IntoIterator<Item = SqlOrder>) -> Self {
        Self { order: order.into_iter().map(Into::into).collect(), ..self }
    }

    pub fn slice(self, offset: usize, limit: usize) -> Self {
        let offset = (offset > 0).then(|| ast::Offset { value: number(offset).0, rows: ast::OffsetRows::None });
        let slice = ast::LimitClause::LimitOffset { limit: Some(number(limit).0), offset, limit_by: Vec::new() };
        Self { slice: Some(slice), ..self }
    }

    pub fn into_query(self) -> ast::Query {
        let order = Some(self.order).filter(|keys| !keys.is_empty());
        let order_by = order.map(|keys| ast::OrderBy { kind: ast::OrderByKind::Expressions(keys), interpolate: None });
        ast::Query { order_by, limit_clause: self.slice, ..query_of(SetExpr::Select(self.select)) }
    }

    pub fn into_table(self) -> SqlFrom {
        SqlFrom::derived(self.into_query())
    }

    /// Of its only row.
    pub fn into_value(self) -> SqlExpr {
        SqlExpr(Expr::Subquery(Box::new(self.into_query())))
    }
}
