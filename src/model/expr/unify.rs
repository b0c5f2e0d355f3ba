//! Converts expressions to a common type: the sides of a comparison, the items of a list, the branches of a `case`.
//!
//! Invariant: implicit conversions lose nothing. A text becomes a time only if it is a literal or a parameter. Durations
//! go with texts, since release 0.2.1 gave them as texts. MySQL's dialect converts more (`mixed`).

use std::sync::Arc;

use arrow::array::types::Int64Type;
use arrow::array::{Array, AsArray, BooleanArray, Date32Array, TimestampMicrosecondArray};
use arrow::datatypes::DataType;
use sqlparser::ast;

use super::compile::Compiler;
use super::fractions::FRACTION;
use super::functions::{as_numeral, plain_arguments, unquoted};
use super::literal::{self, ParsedTime};
use super::node::{ExprNode, TypedExpr};
use super::scalar::ScalarKernel::ToText;
use super::types::{self, DURATION, TIMESTAMP, is_number, is_time, type_name};
use super::zones::{by_own_clocks, is_of_a_day, session_of};
use super::{loose, mixed, quotients};
use crate::aggregate_call::function_name;
use crate::sql_error::SqlError;

/// Can the text still become a time? Only literals and parameters can.
pub(super) fn is_untyped_text(typed: &TypedExpr) -> bool {
    typed.data_type == DataType::Utf8 && matches!(typed.node, ExprNode::Literal(_) | ExprNode::Param(_))
}

fn goes_with(typed: &TypedExpr, beside: &DataType) -> bool {
    typed.data_type == *beside || is_number(&typed.data_type) && is_number(beside)
}

fn literal_text(typed: &TypedExpr) -> Option<&str> {
    match &typed.node {
        ExprNode::Literal(value) => {
            value.as_string_opt::<i32>().filter(|text| text.is_valid(0)).map(|text| text.value(0))
        }
        _ => None,
    }
}

/// The decimal type of an exact operand. An int literal needs only its own digits.
pub(super) fn exact_type(typed: &TypedExpr, data_type: DataType) -> DataType {
    match (&typed.node, &data_type) {
        (ExprNode::Literal(value), DataType::Int64) if value.is_valid(0) && *value.data_type() == DataType::Int64 => {
            let digits = literal::digits(i128::from(value.as_primitive::<Int64Type>().value(0)));
            types::decimal(digits as i32, 0)
        }
        (_, DataType::Int64) => types::decimal(i32::from(types::INT_DIGITS), 0),
        _ => data_type,
    }
}

impl Compiler<'_> {
    /// Compiles expressions and converts them to their common type.
    pub(super) fn unified<const N: usize>(&mut self, all: [&ast::Expr; N]) -> Result<[TypedExpr; N], SqlError> {
        let unified = self.unified_list(&all)?;
        Ok(unified.try_into().unwrap_or_else(|_| unreachable!("as many come out as go in")))
    }

    pub(super) fn unified_list(&mut self, all: &[&ast::Expr]) -> Result<Vec<TypedExpr>, SqlError> {
        let typed = self.beside_each_other(all)?;
        Ok(self.comparable(typed, all)?.0)
    }

    /// Converts operands to the type that they are compared in. With the type that one of them is shown as.
    pub(super) fn comparable(
        &mut self,
        all: Vec<TypedExpr>,
        places: &[&ast::Expr],
    ) -> Result<(Vec<TypedExpr>, DataType), SqlError> {
        let has_number = all.iter().any(|it| is_number(&it.data_type) || it.data_type == DataType::Boolean);
        let unquoted = if has_number { as_numeral } else { unquoted };
        // Dates and texts have no zone, not the session's either.
        let is_by_clocks = all.iter().any(|it| it.data_type == DataType::Utf8 || is_of_a_day(it));
        let all = all.into_iter().map(|typed| if is_by_clocks { by_own_clocks(typed) } else { typed });
        let all = all.zip(places).map(|(typed, place)| unquoted(self, typed, place)).collect::<Result<_, _>>()?;
        let all = mixed::compared(self, all, places)?;
        let all = self.texts_as_durations(all, places)?;
        let to = Some(self.common_type(&all, places)?).filter(|to| *to != DataType::Null).unwrap_or(DataType::Boolean);
        let all = all.into_iter().map(|typed| if to == DataType::Float64 { typed } else { typed.kept() }).collect();
        Ok((self.coerce_all(all, places, &to, &quotients::compared_type(&to))?, to))
    }

    /// A text that is compared with a duration is one. By their letters, 120 hours would be less than 48.
    fn texts_as_durations(&mut self, all: Vec<TypedExpr>, places: &[&ast::Expr]) -> Result<Vec<TypedExpr>, SqlError> {
        let has_duration = all.iter().any(|it| it.data_type == DURATION);
        if has_duration { self.convert_each(all, places, &DataType::Utf8, &DURATION) } else { Ok(all) }
    }

    /// `coalesce(timediff(…), 'open')` is a text.
    fn durations_as_texts(&mut self, all: Vec<TypedExpr>, places: &[&ast::Expr]) -> Result<Vec<TypedExpr>, SqlError> {
        if all.iter().all(|it| it.data_type != DURATION) {
            return Ok(all);
        }
        let mut has_other_text = false;
        for (typed, place) in all.iter().zip(places).filter(|(typed, _)| typed.data_type == DataType::Utf8) {
            has_other_text |= self.written_text(typed, place)?.and_then(loose::duration).is_none();
        }
        if has_other_text { self.convert_each(all, places, &DURATION, &DataType::Utf8) } else { Ok(all) }
    }

    /// Converts those of the type `from`.
    fn convert_each(
        &mut self,
        all: Vec<TypedExpr>,
        places: &[&ast::Expr],
        from: &DataType,
        to: &DataType,
    ) -> Result<Vec<TypedExpr>, SqlError> {
        let one = |(typed, place): (TypedExpr, &&ast::Expr)| {
            if typed.data_type == *from { self.convert(typed, to, place) } else { Ok(typed) }
        };
        all.into_iter().zip(places).map(one).collect()
    }

    fn coerce_all(
        &mut self,
        all: Vec<TypedExpr>,
        places: &[&ast::Expr],
        to: &DataType,
        for_quotients: &DataType,
    ) -> Result<Vec<TypedExpr>, SqlError> {
        let has_quotient = *to != DataType::Float64 && all.iter().any(TypedExpr::is_quotient);
        let one = |(typed, place): (_, &&ast::Expr)| {
            if has_quotient { self.convert(typed, for_quotients, place) } else { self.coerce(typed, to, place) }
        };
        all.into_iter().zip(places).map(one).collect()
    }

    /// Fails for a literal that was made a parameter, so that its query is planned as written.
    pub(super) fn need_value(&self, typed: &TypedExpr, place: &ast::Expr) -> Result<(), SqlError> {
        if matches!(typed.node, ExprNode::Param(_)) { self.fail(place, "a literal is needed here") } else { Ok(()) }
    }

    /// The value of a text literal, where it decides a type.
    pub(super) fn written_text<'t>(
        &self,
        typed: &'t TypedExpr,
        place: &ast::Expr,
    ) -> Result<Option<&'t str>, SqlError> {
        if is_untyped_text(typed) { self.need_value(typed, place).map(|()| literal_text(typed)) } else { Ok(None) }
    }

    pub(super) fn beside_each_other(&mut self, all: &[&ast::Expr]) -> Result<Vec<TypedExpr>, SqlError> {
        let mut typed = all.iter().map(|ast| self.expr(ast)).collect::<Result<Vec<_>, _>>()?;
        let decisive = typed.iter().find(|it| !is_untyped_text(it) && it.data_type != DataType::Null);
        if let Some(beside) = decisive.filter(|it| session_of(it).is_none()).map(|it| it.data_type.clone()) {
            for (typed, ast) in typed.iter_mut().zip(all) {
                if let Some(other) = self.other_reading(ast)?.filter(|other| goes_with(other, &beside)) {
                    *typed = other;
                }
            }
        }
        Ok(typed)
    }

    /// Compiles what will meet a value of the type `beside`. `mysql_literal(text, other)` is a text that MySQL reads as a number beside
    /// numbers, or as a time of the session's zone beside times. Beside a bool, 0 and 1 are bools, which MySQL's clients write so.
    pub(super) fn expr_beside(&mut self, ast: &ast::Expr, beside: &DataType) -> Result<TypedExpr, SqlError> {
        self.other_reading(ast)?.filter(|other| goes_with(other, beside)).map_or_else(|| self.expr(ast), Ok)
    }

    fn other_reading(&mut self, ast: &ast::Expr) -> Result<Option<TypedExpr>, SqlError> {
        match ast {
            ast::Expr::Function(call) if function_name(call).as_deref() == Some("mysql_literal") => {
                match plain_arguments(call).as_deref() {
                    Some([_, other]) => self.expr(other).map(Some),
                    _ => Ok(None),
                }
            }
            ast::Expr::Nested(inner) if self.is_mysql() => self.other_reading(inner),
            ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(digit, _), .. })
                if digit == "0" || digit == "1" =>
            {
                Ok(Some(TypedExpr::literal(Arc::new(BooleanArray::from(vec![digit == "1"])))))
            }
            _ => Ok(None),
        }
    }

    /// The type to which all can be converted; `Null` if all are untyped nulls.
    pub(super) fn common_type(&self, all: &[TypedExpr], places: &[&ast::Expr]) -> Result<DataType, SqlError> {
        let mut common = DataType::Null;
        let mut loose_text: Option<&ast::Expr> = None;
        for (typed, place) in all.iter().zip(places) {
            if is_untyped_text(typed) {
                loose_text = Some(place);
                continue;
            }
            let of = match &typed.node {
                ExprNode::Literal(_) if matches!(common, DataType::Decimal128(..)) => {
                    exact_type(typed, typed.data_type.clone())
                }
                _ => typed.data_type.clone(),
            };
            common = match types::common_type(&common, &of) {
                Some(common) => common,
                None => {
                    let (one, other) = (type_name(&typed.data_type), type_name(&common));
                    return self.fail(*place, format!("this is {one}, which cannot be combined with {other}"));
                }
            };
        }
        let Some(place) = loose_text else { return Ok(common) };
        let only_dates = || {
            let mut texts = all.iter().filter(|typed| is_untyped_text(typed));
            texts.all(|typed| literal_text(typed).is_some_and(|text| literal::date(text).is_some()))
        };
        match common {
            DataType::Null | DataType::Utf8 => Ok(DataType::Utf8),
            DataType::Duration(_) => Ok(DURATION),
            DataType::Date32 if only_dates() => Ok(DataType::Date32),
            DataType::Date32 | DataType::Timestamp(..) => Ok(TIMESTAMP),
            other => self.fail(place, format!("this is text, which cannot be combined with {}", type_name(&other))),
        }
    }

    /// Converts an operand, if the implicit rules allow it.
    pub(super) fn coerce(&mut self, typed: TypedExpr, to: &DataType, place: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let allowed = typed.data_type == *to
            || typed.data_type == DataType::Null
            || types::common_type(&typed.data_type, to).is_some_and(|common| {
                common == *to || matches!((&common, to), (DataType::Decimal128(..), DataType::Decimal128(..)))
            })
            || is_untyped_text(&typed) && (is_time(to) || *to == DURATION)
            || typed.data_type == DURATION && *to == DataType::Utf8;
        if !allowed {
            if self.is_mysql() && mixed::converts(&typed.data_type, to) {
                return mixed::convert(self, typed, to, place);
            }
            let message = format!("{} is needed, this is {}", type_name(to), type_name(&typed.data_type));
            return self.fail(place, message);
        }
        self.convert(typed, to, place)
    }

    /// Converts an operand; the caller has checked that this is allowed. Text literals are parsed at once.
    pub(super) fn convert(
        &mut self,
        typed: TypedExpr,
        to: &DataType,
        place: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        if typed.data_type == *to {
            return Ok(typed);
        }
        let typed = match to {
            DataType::Utf8 => typed,
            _ if typed.is_quotient() => return self.convert(typed.unrounded(), to, place),
            _ if is_time(to) && typed.data_type == DataType::Utf8 && self.is_query() => {
                self.standard_time(typed, place)?
            }
            _ => by_own_clocks(typed),
        };
        let nullable = typed.nullable;
        if let (Some(text), true) = (literal_text(&typed), is_time(to)) {
            let (text, wrong) = (text.to_string(), |typed| format!("'{typed}' is not a valid {}", type_name(to)));
            if let (DataType::Date32, Some(day)) = (to, literal::date(&text)) {
                return Ok(TypedExpr::literal(Arc::new(Date32Array::from(vec![day]))));
            }
            let time = match literal::time(&text) {
                Some(ParsedTime::Instant(at)) => {
                    TypedExpr::literal(Arc::new(TimestampMicrosecondArray::from(vec![at])))
                }
                Some(ParsedTime::Local(local)) => TypedExpr::new(ExprNode::LocalTime(local), TIMESTAMP, false),
                None => return self.fail(place, wrong(&text)),
            };
            return self.convert(time, to, place);
        }
        self.make(ExprNode::Convert(Box::new(typed)), to.clone(), nullable, place)
    }

    /// A text that is no time stays, for the error.
    fn standard_time(&self, text: TypedExpr, place: &ast::Expr) -> Result<TypedExpr, SqlError> {
        fn standard(text: &str, is_mysql: bool) -> Option<String> {
            Some(loose::standard_time(text, is_mysql).unwrap_or(text.into()).into())
        }
        let kernel = match self.is_mysql() {
            true => ToText(|it| Ok(standard(it.text(0), true))),
            false => ToText(|it| Ok(standard(it.text(0), false))),
        };
        self.call(kernel, vec![text], place)
    }

    pub(super) fn cast(&mut self, typed: TypedExpr, to: &DataType, place: &ast::Expr) -> Result<TypedExpr, SqlError> {
        if self.is_mysql()
            && *to != DataType::Utf8
            && mixed::converts(&typed.data_type, to)
            && !(typed.data_type == DataType::Utf8 && *to == DataType::Boolean)
        {
            return mixed::convert(self, typed, to, place);
        }
        if !types::can_cast(&typed.data_type, to) {
            let message = format!("{} cannot be cast to {}", type_name(&typed.data_type), type_name(to));
            return self.fail(place, message);
        }
        self.convert(if is_number(to) { typed.unrounded() } else { typed }, to, place)
    }

    /// Compiles expressions of which one becomes the result, and converts them to one type. With the type that the result is shown as.
    pub(super) fn alternatives(&mut self, places: &[&ast::Expr]) -> Result<(Vec<TypedExpr>, DataType), SqlError> {
        let all = self.beside_each_other(places)?;
        let all = mixed::alternatives(self, all, places)?;
        let all = self.durations_as_texts(all, places)?;
        let to = self.common_type(&all, places)?;
        Ok((self.coerce_all(all, places, &to, &FRACTION)?, to))
    }
}
