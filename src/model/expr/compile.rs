//! Compiles sqlparser's syntax trees into typed expressions.
//!
//! Invariant: a tree is compiled completely, or refused with the position of the error. Constants are evaluated here,
//! so a literal that cannot be evaluated is an error in the text, not in the rows.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Schema};
use sqlparser::ast::{self, CastKind, CeilFloorKind, DateTimeField, Spanned, Value};

use super::evaluate::text_bytes;
use super::functions::{compile_call, compile_named};
use super::literal::literal_array;
use super::node::{CompareOperator, ExprNode, TypedExpr};
use super::scalar::ScalarKernel;
use super::types::{self, DURATION, TIMESTAMP, is_number, type_name};
use super::zones::by_own_clocks;
use super::{EvaluationContext, EvaluationError, Expr, NameScope, collated, mixed, shown};
use crate::sql_error::{SqlError, SqlErrorKind};
use crate::suggestions::advice;
use crate::window::Calendar;
use crate::work_limit::WorkStep;

/// A longer text is computed when it is needed. Plans are kept, and a short query could fill one with gigabytes.
const MAX_FOLDED_BYTES: usize = 4 << 10;

/// The deepest expression. A chain of `and` or of `or` counts as one level.
const MAX_DEPTH: usize = 100;

const NO_UNIT: CeilFloorKind = CeilFloorKind::DateTimeField(DateTimeField::NoDateTime);

pub(super) fn compile(ast: &ast::Expr, scope: &NameScope<'_>) -> Result<TypedExpr, SqlError> {
    let mut compiler = Compiler { scope, depth: 0 };
    let typed = compiler.expr(ast)?;
    collated::collation_of(&compiler, std::slice::from_ref(&typed), ast)?;
    // Columns of an answer need a type.
    if typed.data_type == DataType::Null { compiler.convert(typed, &DataType::Utf8, ast) } else { Ok(typed) }
}

pub(super) fn compile_to(ast: &ast::Expr, scope: &NameScope<'_>, to: &DataType) -> Result<TypedExpr, SqlError> {
    let mut compiler = Compiler { scope, depth: 0 };
    if let DataType::Decimal256(_, scale) = to {
        // The rules for conversions know only the types that users have.
        let narrow = DataType::Decimal128(types::MAX_PRECISION, *scale);
        let typed = compiler.expr_beside(ast, &narrow)?.kept();
        let is_exact = types::exact_digits(&typed.data_type).is_some();
        let exact = if is_exact { typed } else { compiler.coerce(typed, &narrow, ast)? };
        return compiler.convert(exact, to, ast);
    }
    let typed = compiler.expr_beside(ast, to)?;
    compiler.coerce(if matches!(to, DataType::Decimal128(..)) { typed.kept() } else { typed }, to, ast)
}

pub(super) fn compile_number(ast: &ast::Expr, scope: &NameScope<'_>) -> Result<TypedExpr, SqlError> {
    let mut compiler = Compiler { scope, depth: 0 };
    let typed = compiler.operand(ast)?;
    if typed.data_type == DataType::Null { compiler.convert(typed, &DataType::Int64, ast) } else { Ok(typed) }
}

pub(super) struct Compiler<'a> {
    pub scope: &'a NameScope<'a>,
    depth: usize,
}
impl Compiler<'_> {
    pub(super) fn is_query(&self) -> bool {
        self.scope.is_query
    }

    pub(super) fn is_mysql(&self) -> bool {
        self.scope.is_mysql()
    }

    pub(super) fn fail<T>(&self, place: &impl Spanned, message: impl Into<String>) -> Result<T, SqlError> {
        Err(SqlError::at(self.scope.text, place.span(), message))
    }

    pub(super) fn expr(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return self.fail(ast, format!("the expression is more than {MAX_DEPTH} operations deep"));
        }
        if !self.scope.limit.allows(WorkStep::Short) {
            return Err(SqlError::at_end("", EvaluationError::Stopped.to_string()));
        }
        let typed = self.inner(ast);
        self.depth -= 1;
        typed
    }

    fn inner(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        use ast::Expr::*;
        match ast {
            Nested(inner) => self.expr(inner),
            Identifier(name) => self.column(name),
            CompoundIdentifier(_) => self.fail(ast, "write only the column's name"),
            Value(value) => self.literal(&value.value, ast),
            TypedString(typed) => match typed.value.value.clone().into_string() {
                Some(text) => self.typed_literal(&text, &typed.data_type, ast),
                None => self.fail(ast, "a text in quotes is needed"),
            },
            UnaryOp { op, expr } => self.unary(*op, expr, ast),
            BinaryOp { left, op, right } => self.binary(left, op, right, ast),
            IsNull(of) | IsUnknown(of) => self.is_null(of, ast),
            IsNotNull(of) | IsNotUnknown(of) => self.is_null(of, ast).and_then(|typed| self.not(typed, ast)),
            IsTrue(of) => self.is(true, of, ast),
            IsFalse(of) => self.is(false, of, ast),
            IsNotTrue(of) => self.is(true, of, ast).and_then(|typed| self.not(typed, ast)),
            IsNotFalse(of) => self.is(false, of, ast).and_then(|typed| self.not(typed, ast)),
            IsDistinctFrom(left, right) => self.comparison(CompareOperator::Distinct, left, right, ast),
            IsNotDistinctFrom(left, right) => self.comparison(CompareOperator::NotDistinct, left, right, ast),
            Between { expr, negated, low, high } => {
                self.between([expr, low, high], ast).and_then(|typed| self.not_if(*negated, typed, ast))
            }
            InList { expr, list, negated } => {
                self.in_list(expr, list, ast).and_then(|typed| self.not_if(*negated, typed, ast))
            }
            Like { negated, any: false, expr, pattern, escape_char: None } => {
                let typed = self.like(expr, pattern, false, ast)?;
                self.not_if(*negated, typed, ast)
            }
            ILike { negated, any: false, expr, pattern, escape_char: None } => {
                let typed = self.like(expr, pattern, true, ast)?;
                self.not_if(*negated, typed, ast)
            }
            Like { .. } | ILike { .. } => {
                self.fail(ast, "like does not support any or escape; the escape character is \\")
            }
            Case { operand, conditions, else_result, .. } => {
                let branches: Vec<_> = conditions.iter().map(|when| (&when.condition, &when.result)).collect();
                self.case(operand.as_deref(), &branches, else_result.as_deref(), ast)
            }
            Cast { kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type, format: None } => {
                let to = types::type_named(data_type).or_else(|reason| self.fail(ast, reason))?;
                let typed = self.expr_beside(expr, &to)?;
                self.cast(typed, &to, expr)
            }
            Cast { .. } => self.fail(ast, "only the form cast(… as …) is supported"),
            Collate { expr, collation } => collated::collate(self, expr, collation),
            Extract { field, expr, .. } => {
                let part = Value(ast::Value::SingleQuotedString(field.to_string()).with_span(ast.span()));
                compile_named(self, "date_part", &[&part, expr], ast)
            }
            Ceil { expr, field: NO_UNIT } => compile_named(self, "ceil", &[expr], ast),
            Floor { expr, field: NO_UNIT } => compile_named(self, "floor", &[expr], ast),
            Substring { expr, substring_from, substring_for, .. } => {
                let first = ast::Expr::value(ast::Value::Number("1".into(), false));
                let arguments = [Some(&**expr), substring_from.as_deref().or(Some(&first)), substring_for.as_deref()];
                compile_named(self, "substring", &Vec::from_iter(arguments.into_iter().flatten()), ast)
            }
            Trim { trim_where: None, trim_what: None, expr, trim_characters: None } => {
                compile_named(self, "trim", &[expr], ast)
            }
            AtTimeZone { timestamp, time_zone } => self.at_time_zone(timestamp, time_zone, ast),
            Function(call) => compile_call(self, call, ast),
            Interval(_) => self.fail(ast, "an interval can only be added to a time or subtracted from one"),
            Subquery(_) | Exists { .. } | InSubquery { .. } => self.fail(ast, "subqueries are not supported"),
            Wildcard(_) | QualifiedWildcard(..) => self.fail(ast, "'*' is not a value"),
            _ => self.fail(ast, "this is not supported in an expression"),
        }
    }

    fn between(&mut self, operands: [&ast::Expr; 3], ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let [value, low, high] = self.unified(operands)?;
        let nullable = value.nullable || low.nullable || high.nullable;
        let node = ExprNode::Between(Box::new([value, low, high]));
        self.make(node, DataType::Boolean, nullable, ast)
    }

    /// Makes a node. If it is constant, it is replaced by its value.
    pub(super) fn make(
        &self,
        node: ExprNode,
        data_type: DataType,
        nullable: bool,
        place: &impl Spanned,
    ) -> Result<TypedExpr, SqlError> {
        if data_type == DURATION && !self.is_query() {
            return self.fail(place, "the type time is only in queries; here, count seconds with timestampdiff");
        }
        let typed = TypedExpr::new(collated::applied(self, node, place)?, data_type, nullable);
        if !typed.is_constant || matches!(typed.node, ExprNode::Literal(_)) {
            return Ok(typed);
        }
        // No constant node uses the calendar.
        let calendar = Calendar::utc();
        let context = EvaluationContext::new(&[], 0, &calendar).within(self.scope.limit);
        let constant = Expr::of(typed);
        let value = constant.evaluate_constant(&context).or_else(|error| self.fail(place, error.to_string()))?;
        if text_bytes(&value) > MAX_FOLDED_BYTES {
            return Ok(TypedExpr { is_constant: false, ..Arc::unwrap_or_clone(constant.root) });
        }
        Ok(TypedExpr::literal(value))
    }

    pub(super) fn call(
        &self,
        kernel: ScalarKernel,
        arguments: Vec<TypedExpr>,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let (data_type, collation) = (kernel.data_type(&arguments), collated::collation_of(self, &arguments, ast)?);
        self.make(ExprNode::Call(kernel, arguments, collation), data_type, true, ast)
    }

    fn column(&self, name: &ast::Ident) -> Result<TypedExpr, SqlError> {
        let schema: &Schema = self.scope.schema;
        let same_name = |quoted: bool| {
            let matching = move |field: &str| match quoted {
                true => field == name.value,
                false => field.eq_ignore_ascii_case(&name.value),
            };
            schema.fields().iter().enumerate().filter(move |(_, field)| matching(field.name()))
        };
        // Prefer the exact name: others may differ only in case.
        let found = same_name(true).chain(same_name(name.quote_style.is_some())).next();
        let Some((column, field)) = found else {
            let known = advice(&name.value, schema.fields().iter().map(|field| field.name().as_str()));
            let text = if name.quote_style.is_some() { ". Texts are written in single quotes" } else { "" };
            let message = format!("there is no column '{}'{known}{text}", name.value);
            return Err(SqlError::at(self.scope.text, name.span, message).of_kind(SqlErrorKind::UnknownColumn));
        };
        if !types::is_supported(field.data_type()) {
            return self.fail_at(name, format!("columns of type {} are not supported", field.data_type()));
        }
        Ok(shown::column(column, field))
    }

    fn fail_at<T>(&self, name: &ast::Ident, message: String) -> Result<T, SqlError> {
        Err(SqlError::at(self.scope.text, name.span, message))
    }

    fn literal(&self, value: &Value, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        if let Value::Placeholder(name) = value {
            let number = name.strip_prefix('$').and_then(|number| number.parse::<usize>().ok());
            let index = number.and_then(|number| number.checked_sub(1));
            let param = index.and_then(|index| Some((index, self.scope.params.get(index)?)));
            return match param {
                Some((index, data_type)) => Ok(TypedExpr::new(ExprNode::Param(index), data_type.clone(), true)),
                None => self.fail(ast, format!("there is no parameter {name}")),
            };
        }
        literal_array(value).map(TypedExpr::literal).or_else(|reason| self.fail(ast, reason))
    }

    fn typed_literal(&mut self, text: &str, sql: &ast::DataType, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let to = types::type_named(sql).or_else(|reason| self.fail(ast, reason))?;
        let text: ArrayRef = Arc::new(arrow::array::StringArray::from(vec![text]));
        self.cast(TypedExpr::literal(text), &to, ast)
    }
    /// Compiles a bool operand.
    pub(super) fn condition(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.expr(ast)?;
        match typed.data_type {
            DataType::Boolean => Ok(typed),
            DataType::Null => self.convert(typed, &DataType::Boolean, ast),
            _ if self.is_mysql() => self.coerce(typed, &DataType::Boolean, ast),
            other => self.fail(ast, format!("a condition is needed, this is {}", type_name(&other))),
        }
    }

    /// Of arithmetic.
    pub(super) fn operand(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        self.expr_beside(ast, &DataType::Int64).and_then(|typed| mixed::number(self, typed, ast))
    }

    pub(super) fn number(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.operand(ast)?;
        match &typed.data_type {
            DataType::Null => self.convert(typed, &DataType::Int64, ast),
            data_type if is_number(data_type) => Ok(typed),
            other => self.fail(ast, format!("a number is needed, this is {}", type_name(other))),
        }
    }

    /// A timestamp whose day or hour is asked for.
    pub(super) fn time(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        self.instant(ast).map(by_own_clocks)
    }

    /// A timestamp, or a duration.
    pub(super) fn movable(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.expr_beside(ast, &TIMESTAMP)?;
        if typed.data_type == DURATION { Ok(typed) } else { self.coerce(typed, &TIMESTAMP, ast) }
    }

    pub(super) fn instant(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.expr_beside(ast, &TIMESTAMP)?;
        self.coerce(typed, &TIMESTAMP, ast)
    }

    pub(super) fn text(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.expr(ast)?;
        self.coerce(typed, &DataType::Utf8, ast)
    }
}
