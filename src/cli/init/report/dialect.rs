//! Rewrites a report so that holdfast computes what its database does. Pure.
//!
//! Invariant: what it does not know stays as it is, and is named or refused. Where it has to guess, it says so.

use std::ops::ControlFlow;

use holdfast_capture::source_settings::SourceKind;
use holdfast_config::{Layers, Loaded};
use holdfast_model::collation::Collation;
use holdfast_model::schema::MAX_COLUMN_PRECISION;
use holdfast_model::window::Calendar;
use holdfast_query::mysql::{ConnectionFacts, translated};
use sqlparser::ast::{
    Array, BinaryOperator, DataType, Distinct, ExactNumberInfo, Expr, Ident, Interval, JoinConstraint, ObjectName,
    Query, Select, SelectItem, TableAlias, TableFactor, Value, VisitMut, VisitorMut,
};

use super::formula::has_aggregate;
use super::kinds::{ReportScope, ValueKind};
use super::quotients::{RoundedQuotients, coarsely_rounded};
use super::remarks::ReportRemarks;
use super::source_types::SourceTypes;
use super::syntax::{
    as_call, as_column, as_text, bare, binary, call, cast, in_lines, join_constraint, number, selected_value, selects,
    text,
};
use super::{OwnNames, Report, json, padding, times, unchecked, zero_dates};
use crate::init::survey::SourceType;

/// Of a `numeric` that declares none. A product of two can still be stored.
const ANY_SCALE: i64 = 9;

struct Rewriter<'a> {
    scope: &'a ReportScope<'a>,
    server: SourceKind,
    remarks: &'a mut ReportRemarks,
    /// As in `RoundedQuotients`.
    rounded: Option<Expr>,
    /// The part that is visited next is cast to a decimal, as PostgreSQL does it.
    is_cast_to_decimal: bool,
}

/// Its names are still the database's.
pub fn rewritten(report: &Report, scope: &ReportScope<'_>, remarks: &mut ReportRemarks) -> Result<Query, String> {
    let mut query = report.query.clone();
    remarks.differences.extend(unchecked::remark(report, scope));
    query
        .visit(&mut Rewriter { scope, server: report.server, remarks, rounded: None, is_cast_to_decimal: false })
        .break_value()
        .map_or(Ok(query), Err)
}

impl VisitorMut for Rewriter<'_> {
    /// Why holdfast would compute something else.
    type Break = String;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<String> {
        self.remarks.differences.extend(padding::union_remarks(query, self.scope));
        self.remarks.clocks.visit_query(query, self.scope);
        let mut withs = query.with.iter().flat_map(|with| &with.cte_tables);
        withs.try_for_each(|with| check_column_list(&with.alias, Some(&with.query)))
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<String> {
        if let TableFactor::Table { name, index_hints, .. } = factor {
            name.0.drain(..name.0.len() - 1);
            index_hints.clear();
        }
        match factor {
            TableFactor::Table { alias: Some(alias), .. } => check_column_list(alias, None),
            TableFactor::Derived { alias: Some(alias), subquery, .. } => check_column_list(alias, Some(subquery)),
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<String> {
        if matches!(select.distinct, Some(Distinct::On(_))) {
            return ControlFlow::Break(
                "in place of `distinct on`, select row_number() over (partition by … order by …) in a subquery, and \
                 keep the rows where it is 1"
                    .into(),
            );
        }
        let conditions: Vec<&Expr> = select.selection.iter().chain(&select.having).collect();
        if let Some(reason) = (SourceTypes { scope: self.scope, server: self.server }).enum_refusal(&conditions) {
            return ControlFlow::Break(reason);
        }
        // A column that gets a collation would lose its name.
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && let Some((_, alias)) = as_column(expr)
            {
                *item = SelectItem::ExprWithAlias { alias: alias.clone(), expr: expr.clone() };
            }
        }
        let used = select.from.iter().flat_map(|from| &from.joins).filter_map(join_constraint);
        let mut names = used
            .flat_map(|on| if let JoinConstraint::Using(names) = on { &names[..] } else { &[] })
            .filter_map(|it| it.0.last()?.as_ident());
        let has_rules = |name: &&Ident| {
            padding::is_mixed(name, self.scope) || self.collation(&Expr::Identifier((*name).clone())).is_some()
        };
        match names.find(has_rules) {
            Some(name) => ControlFlow::Break(format!(
                "write `on` in place of `using ({name})`, so that the join compares its texts as the database does"
            )),
            None => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<String> {
        self.prepare(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<String> {
        if let Expr::CompoundIdentifier(parts) = expr {
            parts.drain(..parts.len().saturating_sub(2));
        }
        if self.server != SourceKind::Postgres {
            self.of_mysql(expr);
        } else if let Some(new) = self.of_postgres(expr) {
            *expr = new;
        }
        ControlFlow::Continue(())
    }
}

impl Rewriter<'_> {
    /// For what depends on the types of its operands, which are still as they were written.
    fn prepare(&mut self, expr: &mut Expr) -> Result<(), String> {
        expand_array_constant(expr, self.scope)?;
        let types = SourceTypes { scope: self.scope, server: self.server };
        types.refusal(expr).map_or(Ok(()), Err)?;
        self.remarks.differences.extend(types.remark(expr));
        self.remarks.differences.extend(types.float_remark(expr).filter(|_| !self.is_cast_to_decimal));
        let quotients = RoundedQuotients { scope: self.scope, server: self.server, rounded: self.rounded.as_ref() };
        self.remarks.differences.extend(quotients.remark(expr));
        // An argument is visited right after its call.
        if !matches!(expr, Expr::Nested(_)) {
            self.rounded = coarsely_rounded(expr).cloned();
            self.is_cast_to_decimal = self.server == SourceKind::Postgres
                && matches!(expr, Expr::Cast { data_type: DataType::Numeric(_) | DataType::Decimal(_), .. });
        }
        self.remarks.differences.extend(times::fraction_remark(expr, self.scope, self.server));
        self.remarks.clocks.visit(expr, self.scope);
        if self.server != SourceKind::Postgres {
            times::nanoseconds_refusal(expr, self.scope).map_or(Ok(()), Err)?;
            zero_dates::compare_as_null(expr, self.scope)?;
            let refusal =
                times::digits_refusal(expr, self.scope).or_else(|| times::zone_refusal(expr, self.scope, self.server));
            return refusal.map_or(Ok(()), Err);
        }
        if let Some(padded) = padding::seen_by(expr, self.scope) {
            return Err(format!(
                "{expr} sees the padding of {padded}, which holdfast lacks. Cast it to text, and the database ignores it, too"
            ));
        }
        json::refusal(expr).or_else(|| times::printed_refusal(expr, self.scope)).map_or(Ok(()), Err)?;
        times::cut_constants_to_dates(expr, self.scope);
        times::nanoseconds_refusal(expr, self.scope).map_or(Ok(()), Err)?;
        times::zone_refusal(expr, self.scope, self.server).map_or(Ok(()), Err)?;
        self.remarks.differences.extend(padding::trim_partners(expr, self.scope));
        times::convert_zones(expr, self.scope)?;
        // That may have made a `convert_tz`, whose call is not visited again.
        self.remarks.clocks.visit(expr, self.scope);
        Ok(())
    }

    /// A view with an owner compares bytes. But a value that names a collation keeps it, through functions and subqueries.
    fn of_mysql(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Value(value) => {
                if let Value::DoubleQuotedString(text) = &mut value.value {
                    value.value = Value::SingleQuotedString(std::mem::take(text));
                }
            }
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                if let Some(collation) = self.collation(expr) {
                    let collation = ObjectName::from(vec![Ident::new(collation.name())]);
                    *expr = Expr::Collate { expr: Box::new(expr.clone()), collation };
                }
            }
            // The query's own collation wins.
            Expr::Collate { expr: inner, .. } if matches!(**inner, Expr::Collate { .. }) => {
                **inner = bare(inner).clone()
            }
            _ => {}
        }
    }

    /// Of a column, unless it compares bytes.
    fn collation(&mut self, name: &Expr) -> Option<Collation> {
        let found = *self.scope.columns(name).first().filter(|_| self.scope.kind(name) == Some(ValueKind::Text))?;
        let (column, name) =
            self.scope.tables[found.table].collations.iter().find(|(column, _)| *column == found.column.name)?;
        let unknown = |_: &_| {
            self.remarks.differences.push(format!("'{column}' is compared by its bytes, since holdfast lacks {name}"))
        };
        name.parse::<Collation>().inspect_err(unknown).ok().filter(|collation| !collation.is_bytes())
    }

    fn of_postgres(&mut self, expr: &Expr) -> Option<Expr> {
        use BinaryOperator::{AtArrow, Divide, Eq, NotEq};
        if let Some(extraction) = json::extraction(expr) {
            return Some(extraction);
        }
        match expr {
            Expr::Cast { expr, data_type, .. } => self.cast(expr, data_type),
            Expr::BinaryOp { left, op: Divide, right } => {
                self.quotient(expr, [left, right].map(|it| self.scope.kind(it)))
            }
            Expr::BinaryOp { left, op: AtArrow, right } => {
                let found = json::containment(left, right);
                let remark = || {
                    format!(
                        "@> {right} also finds its values in an array within an array, and numbers that differ only after 15 digits; the database does not"
                    )
                };
                self.remarks.differences.extend(found.may_find_more.then(remark));
                Some(found.condition)
            }
            Expr::AnyOp { left, compare_op: Eq, right, .. } => in_list(left, right, false),
            Expr::AllOp { left, compare_op: NotEq, right } => in_list(left, right, true),
            _ => {
                let found = as_call(expr)?;
                let (first, rest) = found.arguments.split_first()?;
                match found.name.as_str() {
                    // It skips nulls.
                    "concat" => Some(call(
                        "concat_ws",
                        [text("")].into_iter().chain(found.arguments.iter().map(|it| (*it).clone())),
                    )),
                    "round" if rest.is_empty() => self.rounded_to_even(first),
                    "to_timestamp" if rest.is_empty() => Some(call("from_unixtime", [(*first).clone()])),
                    _ => None,
                }
            }
        }
    }

    /// PostgreSQL drops the remainder of whole numbers.
    fn quotient(&mut self, quotient: &Expr, sides: [Option<ValueKind>; 2]) -> Option<Expr> {
        if sides.iter().flatten().any(|kind| !kind.is_whole()) {
            return None;
        }
        let [Some(left), Some(right)] = sides else {
            self.remarks
                .differences
                .push(format!("{quotient} keeps its fraction. If both sides are whole numbers, the database drops it"));
            return None;
        };
        self.remarks.notes.push(format!("{quotient} drops its remainder, as in the database"));
        let kind = if left.max(right) == ValueKind::Int { DataType::Int(None) } else { DataType::BigInt(None) };
        Some(cast(call("trunc", [quotient.clone()]), kind))
    }

    /// As PostgreSQL rounds a double. `None`: holdfast's own rounding stays.
    fn rounded_to_even(&mut self, value: &Expr) -> Option<Expr> {
        use BinaryOperator::{Divide, Eq, Minus, Multiply};
        self.scope.kind(value).filter(|kind| *kind == ValueKind::Double)?;
        // Within a choice, a total would not be known to add up over days.
        if has_aggregate(value) {
            self.remarks
                .differences
                .push(format!("a half of {value} is rounded away from zero; the database rounds it to even"));
            return None;
        }
        let value = Expr::Nested(Box::new(value.clone()));
        let fraction = call("abs", [binary(value.clone(), Minus, call("trunc", [value.clone()]))]);
        let even = binary(number("2"), Multiply, call("round", [binary(value.clone(), Divide, number("2"))]));
        Some(call("if", [binary(fraction, Eq, number("0.5")), even, call("round", [value])]))
    }

    fn cast(&mut self, expr: &Expr, data_type: &DataType) -> Option<Expr> {
        let is_whole = ValueKind::of_type(data_type).is_some_and(ValueKind::is_whole);
        let rounded = if is_whole { self.rounded_to_even(expr) } else { None };
        let expr = rounded.as_ref().unwrap_or(expr);
        let kind = match (data_type, ValueKind::of_type(data_type)) {
            (DataType::Numeric(digits) | DataType::Decimal(digits), _) => return self.decimal_cast(expr, *digits),
            (DataType::Interval { .. }, _) => {
                let value = Box::new(text(as_text(expr)?));
                let (leading_field, leading_precision, last_field, fractional_seconds_precision) = Default::default();
                return Some(Expr::Interval(Interval {
                    value,
                    leading_field,
                    leading_precision,
                    last_field,
                    fractional_seconds_precision,
                }));
            }
            (DataType::Array(_), _) => return Some(expr.clone()),
            (DataType::Custom(..), Some(ValueKind::Decimal)) => decimal(2),
            // An enum.
            (DataType::Custom(..), None) | (DataType::Uuid | DataType::JSON | DataType::JSONB, _) => DataType::Text,
            (_, Some(ValueKind::Int)) => DataType::Int(None),
            (_, Some(ValueKind::BigInt)) => DataType::BigInt(None),
            (_, Some(ValueKind::Double)) => DataType::DoublePrecision,
            _ => return None,
        };
        Some(cast(expr.clone(), kind))
    }

    /// `None`: it stays as it is.
    fn decimal_cast(&mut self, expr: &Expr, digits: ExactNumberInfo) -> Option<Expr> {
        let is_real = self.scope.source_type(expr) == Some(SourceType::Real);
        let of_real = is_real.then(|| call("real_digits", [expr.clone()]));
        let kind = self.scope.kind(expr);
        if digits != ExactNumberInfo::None {
            if kind == Some(ValueKind::Double) && !is_real && !has_aggregate(expr) {
                let remark = format!("the database rounds {expr} to 15 digits before it casts it; holdfast does not");
                self.remarks.differences.push(remark);
            }
            return of_real.map(|digits_of| cast(digits_of, DataType::Decimal(digits)));
        }
        // A row with more digits cannot be computed, which its merchant's answers say.
        let unrounded = |text| call("within_scale", [text, number(&ANY_SCALE.to_string())]);
        let value = match (of_real, kind) {
            (Some(text), _) => unrounded(text),
            (_, Some(ValueKind::Decimal)) => return Some(Expr::Nested(Box::new(bare(expr).clone()))),
            (_, Some(ValueKind::Int | ValueKind::BigInt)) => return Some(cast(expr.clone(), decimal(0))),
            (_, Some(ValueKind::Text)) if !has_aggregate(expr) => unrounded(expr.clone()),
            _ => {
                let ReportRemarks { roundings, differences, .. } = &mut *self.remarks;
                // The roundings of many rows add up.
                let remarks = if has_aggregate(expr) { roundings } else { differences };
                remarks.push(format!("{expr} is cast to {ANY_SCALE} digits after the point"));
                expr.clone()
            }
        };
        Some(cast(value, decimal(ANY_SCALE)))
    }
}

fn decimal(scale: i64) -> DataType {
    DataType::Decimal(ExactNumberInfo::PrecisionAndScale(MAX_COLUMN_PRECISION.into(), scale))
}

/// A list of names hides the types of columns that the query does not name itself.
fn check_column_list(alias: &TableAlias, query: Option<&Query>) -> ControlFlow<String> {
    let is_named = |select: &&Select| select.projection.iter().all(|item| selected_value(item).is_some());
    if alias.columns.is_empty() || query.is_some_and(|query| selects(&query.body).iter().all(is_named)) {
        return ControlFlow::Continue(());
    }
    ControlFlow::Break(format!("in place of the list of names after {}, select each column with `as`", alias.name))
}

/// Writes `any('{a,b}')` as `any(array['a', 'b'])`. An error says why it is refused.
fn expand_array_constant(expr: &mut Expr, scope: &ReportScope<'_>) -> Result<(), String> {
    let (Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. }) = expr else { return Ok(()) };
    let Some(items) = as_text(right).and_then(|it| it.strip_prefix('{')?.strip_suffix('}')) else { return Ok(()) };
    let kind = scope.kind(left);
    let item = |item: &str| match kind {
        _ if item.is_empty() || item.contains(['"', '\\', '{', '}']) || item.eq_ignore_ascii_case("null") => None,
        Some(ValueKind::Bool) => None,
        Some(kind) if kind.is_number() => item.parse::<u64>().is_ok().then(|| number(item)),
        _ => Some(text(item)),
    };
    let elem: Option<Vec<Expr>> = items.split(',').map(str::trim).map(item).collect();
    let elem = elem.ok_or_else(|| format!("write the values of {right} as array[…], or as a list with in (…)"))?;
    **right = Expr::Array(Array { elem, named: true });
    Ok(())
}

fn in_list(value: &Expr, array: &Expr, negated: bool) -> Option<Expr> {
    let Expr::Array(array) = bare(array) else { return None };
    Some(Expr::InList { expr: Box::new(value.clone()), list: array.elem.clone(), negated })
}

struct Renamer<'a> {
    names: &'a OwnNames,
    quote: char,
}

impl VisitorMut for Renamer<'_> {
    type Break = ();

    fn pre_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<()> {
        name.value = self.names.of(&name.value).to_owned();
        name.quote_style = name.quote_style.map(|_| self.quote);
        ControlFlow::Continue(())
    }
}

/// For a view.
pub fn query_text(query: &Query, names: &OwnNames, server: SourceKind) -> Result<String, String> {
    let (mut query, is_postgres) = (query.clone(), server == SourceKind::Postgres);
    let _ = query.visit(&mut Renamer { names, quote: if is_postgres { '"' } else { '`' } });
    if is_postgres {
        return Ok(in_lines(&query.to_string()));
    }
    // The parser has read the escapes, and does not write them again.
    let written = query.to_string().replace('\\', "\\\\");
    let config = Loaded::new(Layers::new(None, [])).map_err(|error| error.to_string())?.config;
    let (user, database, limits) = (String::new(), String::new(), config.mysql.limits);
    let facts =
        ConnectionFacts { id: 0, user, database, calendar: Calendar::utc(), collation: Collation::Bytes, limits };
    translated(&written, facts).map(|sql| in_lines(&sql))
}
