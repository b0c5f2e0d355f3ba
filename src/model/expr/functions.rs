//! Compiles function calls, and operators that sqlparser represents as functions.
//!
//! Invariant: an argument that decides the result's type (digits to round to, units of time) is a literal.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, UnaryOperator, Value};

use super::compile::Compiler;
use super::node::{ExprNode, Rounding, TextFunction, TypedExpr};
use super::scalar::{self, ArgumentType, ScalarKernel};
use super::scalar_texts::concat_ws;
use super::time::{DatePart, TruncateTo};
use super::time_format::TimeFormat;
use super::types::{self, Operator, TIMESTAMP, is_number};
use crate::aggregate_call::function_name;
use crate::sql_error::SqlError;

const KNOWN: &str = "abs, ceil, coalesce, concat, convert_tz, current_date, date, date_add, date_format, date_part, \
                     date_sub, date_trunc, datediff, day, dayname, extract, floor, hour, if, ifnull, length, lower, minute, month, \
                     monthname, now, nullif, quarter, round, second, substr, to_char, trim, upper, year, concat_ws, div, greatest, \
    least, mod, str_to_date, timestampdiff, trunc, truncate, unix_timestamp";

impl Compiler<'_> {
    pub(super) fn function(&mut self, call: &ast::Function, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let name = function_name(call).unwrap_or_else(|| call.name.to_string());
        if ["count", "sum", "avg", "min", "max"].contains(&name.as_str()) {
            return self.fail(ast, format!("the aggregate {name} is not allowed here"));
        }
        let arguments = self.arguments(call, &name, ast)?;
        match (name.as_str(), arguments.as_slice()) {
            ("now" | "current_timestamp", []) => self.now(ast),
            ("current_date" | "curdate" | "today", []) => {
                let now = self.now(ast)?;
                self.convert(now, &DataType::Date32, ast)
            }
            ("abs", [of]) => {
                let typed = self.number(of)?;
                let (data_type, nullable) = (typed.data_type.clone(), typed.nullable);
                self.make(ExprNode::Absolute(Box::new(typed)), data_type, nullable, ast)
            }
            ("round", [of]) => self.round(Rounding::Nearest, of, 0, ast),
            ("round", [of, digits]) => {
                let digits = self.literal_int(digits)?;
                self.round(Rounding::Nearest, of, digits, ast)
            }
            ("ceil" | "ceiling", [of]) => self.round(Rounding::Up, of, 0, ast),
            ("floor", [of]) => self.round(Rounding::Down, of, 0, ast),
            ("lower", [of]) => self.text_call(TextFunction::Lower, of, ast),
            ("upper", [of]) => self.text_call(TextFunction::Upper, of, ast),
            ("trim", [of]) => self.trim(of, ast),
            ("length" | "char_length" | "character_length", [of]) => self.text_call(TextFunction::Length, of, ast),
            ("substr" | "substring", [of, from]) => self.substring(of, Some(from), None, ast),
            ("substr" | "substring", [of, from, length]) => self.substring(of, Some(from), Some(length), ast),
            ("concat", all) if !all.is_empty() => self.concat(all, ast),
            ("coalesce", all) if !all.is_empty() => self.coalesce(all, ast),
            ("ifnull", [_, _]) => self.coalesce(&arguments, ast),
            ("if", &[condition, then, otherwise]) => self.case(None, &[(condition, then)], Some(otherwise), ast),
            ("nullif", [left, right]) => self.null_if(left, right, ast),
            _ => self.time_function(&name, &arguments, ast),
        }
    }

    fn time_function(&mut self, name: &str, arguments: &[&ast::Expr], ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        match (name, arguments) {
            ("date_trunc", [unit, of]) => {
                let unit = self.literal_text(unit)?.parse::<TruncateTo>().or_else(|reason| self.fail(*unit, reason))?;
                let typed = self.time(of)?;
                let nullable = typed.nullable;
                self.make(ExprNode::Truncate(unit, Box::new(typed)), TIMESTAMP, nullable, ast)
            }
            ("date_part", [field, of]) => {
                let field = self.literal_text(field)?;
                self.extract(&field, of, ast)
            }
            ("year" | "quarter" | "month" | "day" | "hour" | "minute" | "second" | "dayofyear", [of]) => {
                self.extract(name, of, ast)
            }
            ("dayofmonth", [of]) => self.extract("day", of, ast),
            ("weekofyear", [of]) => self.extract("week", of, ast),
            ("week" | "weekday" | "dayofweek" | "yearweek", _) => {
                let message = format!(
                    "databases differ in what {name} counts; extract(week from …) is the ISO 8601 week, \
                     extract(isodow from …) the day from 1 (Monday), extract(dow from …) from 0 (Sunday)"
                );
                self.fail(ast, message)
            }
            ("date", [of]) => {
                let typed = self.expr(of)?;
                self.cast(typed, &DataType::Date32, of)
            }
            ("date_add" | "date_sub", [time, by]) => {
                let operator = if name == "date_add" { Operator::Add } else { Operator::Subtract };
                let moved = self.shift_time(operator, time, by, ast)?;
                moved.map_or_else(|| self.fail(*by, "an interval is needed here, like interval '7 days'"), Ok)
            }
            ("datediff", [to, from]) => {
                let (to, from) = (self.date(to)?, self.date(from)?);
                self.arithmetic(Operator::Subtract, (to, ast), (from, ast), ast)
            }
            ("convert_tz", [of, from, to]) => self.convert_tz(of, from, to, ast),
            ("date_format", [of, pattern]) => self.format(TimeFormat::of_mysql, of, pattern, ast),
            ("to_char", [of, pattern]) => self.format(TimeFormat::of_postgres, of, pattern, ast),
            ("monthname", [of]) => self.formatted(TimeFormat::month_name(), of, ast),
            ("dayname", [of]) => self.formatted(TimeFormat::weekday_name(), of, ast),
            _ => self.further_function(name, arguments, ast),
        }
    }

    /// Names with `mysql_` have MySQL's meaning where databases differ. Its dialect is translated into them.
    fn further_function(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        match (name, arguments) {
            ("greatest" | "least" | "mysql_greatest" | "mysql_least", [_, ..]) => self.extreme(name, arguments, ast),
            ("div", [left, right]) => self.div(left, right, ast),
            ("mod", [left, right]) => self.binary(left, &ast::BinaryOperator::Modulo, right, ast),
            ("trunc", [of]) => self.truncate(of, 0, ast),
            ("trunc" | "truncate", [of, digits]) => self.truncate(of, self.literal_int(digits)?, ast),
            ("concat_ws", [_, _, ..]) => {
                let texts =
                    arguments.iter().map(|it| self.argument(ArgumentType::Text, it)).collect::<Result<_, _>>()?;
                self.call(ScalarKernel::Columns(concat_ws), texts, ast)
            }
            ("unix_timestamp", [of]) => self.extract("epoch", of, ast),
            ("str_to_date", [text, pattern]) => self.str_to_date(text, pattern, ast),
            ("timestampdiff", &[unit, from, to]) => self.timestamp_diff([unit, from, to], ast),
            ("mysql_literal", [text, _]) => self.expr(text),
            ("mysql_text", [of]) => self.mysql_text(of),
            _ => match scalar::functions().find(|(known, types, _)| *known == name && types.len() == arguments.len()) {
                Some(function) => self.declared_function(function, arguments, ast),
                None => self.fail(ast, unknown(name)),
            },
        }
    }

    fn now(&self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        if !self.scope.allow_now {
            return self.fail(ast, "the time cannot be used here: the result must not depend on when it is computed");
        }
        Ok(TypedExpr::new(ExprNode::Now, TIMESTAMP, false))
    }

    fn date(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.time(ast)?;
        self.convert(typed, &DataType::Date32, ast)
    }

    fn format(
        &mut self,
        parse: fn(&str) -> Result<TimeFormat, String>,
        of: &ast::Expr,
        pattern: &ast::Expr,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let format = parse(&self.literal_text(pattern)?).or_else(|reason| self.fail(pattern, reason))?;
        self.formatted(format, of, ast)
    }

    fn formatted(&mut self, format: TimeFormat, of: &ast::Expr, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.time(of)?;
        let nullable = typed.nullable;
        self.make(ExprNode::Format(format, Box::new(typed)), DataType::Utf8, nullable, ast)
    }

    /// The arguments of a plain call. Calls with `filter`, `over` and the like are refused.
    pub(super) fn arguments<'e>(
        &self,
        call: &'e ast::Function,
        name: &str,
        ast: &ast::Expr,
    ) -> Result<Vec<&'e ast::Expr>, SqlError> {
        let extra = call.over.is_some()
            || call.filter.is_some()
            || call.null_treatment.is_some()
            || call.uses_odbc_syntax
            || !call.within_group.is_empty()
            || !matches!(call.parameters, FunctionArguments::None);
        let list = match &call.args {
            FunctionArguments::None => return Ok(Vec::new()),
            FunctionArguments::List(list)
                if !extra && list.duplicate_treatment.is_none() && list.clauses.is_empty() =>
            {
                &list.args
            }
            _ => return self.fail(ast, format!("this form of {name}(…) is not supported")),
        };
        let plain = list.iter().map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => Ok(argument),
            _ => self.fail(ast, format!("this form of {name}(…) is not supported")),
        });
        plain.collect()
    }

    pub(super) fn literal_text(&self, ast: &ast::Expr) -> Result<String, SqlError> {
        match ast {
            ast::Expr::Value(value) if matches!(value.value, Value::SingleQuotedString(_)) => {
                Ok(value.value.clone().into_string().unwrap_or_default())
            }
            _ => self.fail(ast, "a literal is needed here, like 'hour'"),
        }
    }

    fn literal_int(&self, ast: &ast::Expr) -> Result<i32, SqlError> {
        let (sign, digits) = match ast {
            ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => (-1, expr.as_ref()),
            other => (1, other),
        };
        let number = match digits {
            ast::Expr::Value(value) => match &value.value {
                Value::Number(digits, _) => digits.parse::<i32>().ok().filter(|digits| *digits <= 38),
                _ => None,
            },
            _ => None,
        };
        match number {
            Some(number) => Ok(sign * number),
            None => self.fail(ast, "a literal between -38 and 38 is needed here"),
        }
    }

    pub(super) fn round(
        &mut self,
        rounding: Rounding,
        of: &ast::Expr,
        digits: i32,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let typed = self.number(of)?;
        let nullable = typed.nullable;
        let to = match &typed.data_type {
            DataType::Int64 if digits >= 0 => return Ok(typed),
            DataType::Decimal128(_, scale) if digits >= i32::from(*scale) => return Ok(typed),
            DataType::Decimal128(precision, scale) => {
                // Rounding can add a digit: 9.99 becomes 10.0, and 5 rounded to thousands may become 1000.
                let whole = (i32::from(*precision) - i32::from(*scale) + 1).max(1 - digits);
                types::decimal(whole, digits.max(0))
            }
            other => other.clone(),
        };
        self.make(ExprNode::Round(rounding, Box::new(typed), digits), to, nullable, ast)
    }

    pub(super) fn extract(&mut self, field: &str, of: &ast::Expr, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let field = field.parse::<DatePart>().or_else(|reason| self.fail(ast, reason))?;
        let typed = self.time(of)?;
        let nullable = typed.nullable;
        self.make(ExprNode::Extract(field, Box::new(typed)), DataType::Int64, nullable, ast)
    }

    pub(super) fn substring(
        &mut self,
        of: &ast::Expr,
        from: Option<&ast::Expr>,
        length: Option<&ast::Expr>,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let mut arguments = vec![self.text(of)?];
        match from {
            Some(from) => arguments.push(self.int(from)?),
            None => arguments.push(TypedExpr::literal(std::sync::Arc::new(arrow::array::Int64Array::from(vec![1])))),
        }
        if let Some(length) = length {
            arguments.push(self.int(length)?);
        }
        self.text_node(TextFunction::Substring, arguments, ast)
    }

    fn int(&mut self, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let typed = self.expr(ast)?;
        self.coerce(typed, &DataType::Int64, ast)
    }

    pub(super) fn trim(&mut self, of: &ast::Expr, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        self.text_call(TextFunction::Trim, of, ast)
    }

    fn text_call(&mut self, function: TextFunction, of: &ast::Expr, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let argument = self.text(of)?;
        self.text_node(function, vec![argument], ast)
    }

    /// `a || b`: null if one of them is. Numbers and times are formatted as by a cast to text.
    pub(super) fn concat(&mut self, all: &[&ast::Expr], ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let mut arguments = Vec::with_capacity(all.len());
        for of in all {
            let typed = self.expr(of)?;
            arguments.push(self.convert(typed, &DataType::Utf8, of)?);
        }
        self.text_node(TextFunction::Concat, arguments, ast)
    }

    fn text_node(
        &self,
        function: TextFunction,
        arguments: Vec<TypedExpr>,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let nullable = arguments.iter().any(|argument| argument.nullable);
        let to = if function == TextFunction::Length { DataType::Int64 } else { DataType::Utf8 };
        self.make(ExprNode::Text(function, arguments), to, nullable, ast)
    }

    fn coalesce(&mut self, all: &[&ast::Expr], ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let (alternatives, to) = self.alternatives(all)?;
        if to == DataType::Null {
            return Ok(TypedExpr::literal(std::sync::Arc::new(arrow::array::NullArray::new(1))));
        }
        let nullable = alternatives.iter().all(|alternative| alternative.nullable);
        self.make(ExprNode::Coalesce(alternatives), to, nullable, ast)
    }

    fn null_if(&mut self, left: &ast::Expr, right: &ast::Expr, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let (value, other) = (self.expr(left)?, self.expr(right)?);
        let both = [value, other];
        let common = self.common_type(&both, &[left, right])?;
        let [value, other] = both;
        if value.data_type == DataType::Null || common == DataType::Null {
            return Ok(value);
        }
        let other = self.coerce(other, &common, right)?;
        // A text literal that is compared with a time becomes a time.
        let value = if is_number(&common) { value } else { self.coerce(value, &common, left)? };
        let data_type = value.data_type.clone();
        let node = ExprNode::NullIf { value: Box::new(value), other: Box::new(other), common };
        self.make(node, data_type, true, ast)
    }
}

fn unknown(name: &str) -> String {
    let declared = scalar::functions().map(|(name, ..)| *name).filter(|name| !name.starts_with("mysql_"));
    let known: BTreeSet<&str> = KNOWN.split(", ").chain(declared).collect();
    match known.contains(name) {
        true => format!("{name} does not take this number of arguments"),
        false => format!("unknown function '{name}'; known: {}", Vec::from_iter(known).join(", ")),
    }
}
