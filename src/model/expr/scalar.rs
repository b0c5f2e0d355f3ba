//! Functions that are computed row by row: how they are declared, compiled and evaluated.
//!
//! Invariant: a function gets arguments of the types that it declares, and no null: a null argument makes the result null. The size of a
//! computed column is limited.

use std::sync::Arc;

use arrow::array::types::{Date32Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray, StringBuilder};
use arrow::datatypes::{ArrowPrimitiveType, DataType};
use sqlparser::ast;

use super::compile::Compiler;
use super::evaluate::{Value, check_text_bytes};
use super::node::{ExprNode, TypedExpr};
use super::types::TIMESTAMP;
use super::{EvaluationError, scalar_numbers, scalar_texts, scalar_times};
use crate::sql_error::SqlError;
use crate::window::Calendar;

/// What an argument is converted to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArgumentType {
    Int,
    Double,
    /// From any type, as by a cast.
    Text,
    Time,
}

type RowFunction<T> = fn(&RowArguments<'_>) -> Result<Option<T>, EvaluationError>;

/// By the type of its result.
#[derive(Debug, Clone, Copy)]
pub(super) enum ScalarKernel {
    ToInt(RowFunction<i64>),
    ToDouble(RowFunction<f64>),
    ToText(RowFunction<String>),
    ToTime(RowFunction<i64>),
    ToDate(RowFunction<i32>),
    /// Takes whole columns, nulls included. The result has the type of the first.
    Columns(fn(&[ArrayRef]) -> Result<ArrayRef, EvaluationError>),
}

/// A name may be there once for each number of arguments.
pub(super) type ScalarFunction = (&'static str, &'static [ArgumentType], ScalarKernel);

pub(super) fn functions() -> impl Iterator<Item = &'static ScalarFunction> + Clone {
    [scalar_numbers::FUNCTIONS, scalar_texts::FUNCTIONS, scalar_times::FUNCTIONS].into_iter().flatten()
}

pub(super) struct RowArguments<'a> {
    values: &'a [Value],
    row: usize,
    pub calendar: &'a Calendar,
}

impl RowArguments<'_> {
    fn row_in(&self, value: &Value) -> usize {
        if value.is_scalar() { 0 } else { self.row }
    }

    fn primitive<T: ArrowPrimitiveType>(&self, index: usize) -> T::Native {
        self.values[index].array().as_primitive::<T>().value(self.row_in(&self.values[index]))
    }

    pub fn int(&self, index: usize) -> i64 {
        self.primitive::<Int64Type>(index)
    }

    pub fn double(&self, index: usize) -> f64 {
        self.primitive::<Float64Type>(index)
    }

    pub fn instant(&self, index: usize) -> i64 {
        self.primitive::<TimestampMicrosecondType>(index)
    }

    /// What clocks show at that time.
    pub fn local(&self, index: usize) -> i64 {
        self.calendar.local_of(self.instant(index))
    }

    pub fn text(&self, index: usize) -> &str {
        self.values[index].array().as_string::<i32>().value(self.row_in(&self.values[index]))
    }

    fn apply<T>(&self, function: RowFunction<T>) -> Result<Option<T>, EvaluationError> {
        let has_null = self.values.iter().any(|value| value.array().is_null(self.row_in(value)));
        if has_null { Ok(None) } else { function(self) }
    }
}

fn primitives<'a, T: ArrowPrimitiveType>(
    rows: impl Iterator<Item = RowArguments<'a>>,
    function: RowFunction<T::Native>,
) -> Result<ArrayRef, EvaluationError> {
    Ok(Arc::new(rows.map(|row| row.apply(function)).collect::<Result<PrimitiveArray<T>, _>>()?))
}

/// Collects texts, and fails as soon as they take too much memory.
pub(super) fn limited_texts(
    texts: impl Iterator<Item = Result<Option<String>, EvaluationError>>,
) -> Result<ArrayRef, EvaluationError> {
    let mut column = StringBuilder::with_capacity(texts.size_hint().0, 0);
    for text in texts {
        let text = text?;
        check_text_bytes(column.values_slice().len() + text.as_ref().map_or(0, String::len))?;
        column.append_option(text);
    }
    Ok(Arc::new(column.finish()))
}

impl ScalarKernel {
    pub fn evaluate(self, values: &[Value], rows: usize, calendar: &Calendar) -> Result<Value, EvaluationError> {
        let is_scalar = values.iter().all(Value::is_scalar);
        let count = if is_scalar { 1 } else { rows };
        let rows = (0..count).map(|row| RowArguments { values, row, calendar });
        let array = match self {
            Self::ToInt(function) => primitives::<Int64Type>(rows, function),
            Self::ToDouble(function) => primitives::<Float64Type>(rows, function),
            Self::ToTime(function) => primitives::<TimestampMicrosecondType>(rows, function),
            Self::ToDate(function) => primitives::<Date32Type>(rows, function),
            Self::ToText(function) => limited_texts(rows.map(|row| row.apply(function))),
            Self::Columns(function) => {
                check_text_bytes(values.iter().map(|value| value.repeated_bytes(count)).sum())?;
                function(&values.iter().map(|value| value.clone().into_array(count)).collect::<Result<Vec<_>, _>>()?)
            }
        }?;
        Ok(if is_scalar { Value::Scalar(array) } else { Value::Column(array) })
    }

    /// May the result depend on the time zone?
    pub fn reads_clocks(self, arguments: &[TypedExpr]) -> bool {
        matches!(self, Self::ToTime(_)) || arguments.iter().any(|argument| argument.data_type == TIMESTAMP)
    }
}

impl Compiler<'_> {
    pub(super) fn declared_function(
        &mut self,
        (_, types, kernel): &ScalarFunction,
        arguments: &[&ast::Expr],
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let typed = types.iter().zip(arguments).map(|(to, argument)| self.argument(*to, argument));
        let typed = typed.collect::<Result<_, _>>()?;
        self.call(*kernel, typed, ast)
    }

    pub(super) fn argument(&mut self, to: ArgumentType, ast: &ast::Expr) -> Result<TypedExpr, SqlError> {
        let (typed, to) = match to {
            ArgumentType::Int => (self.number(ast)?, DataType::Int64),
            ArgumentType::Double => (self.number(ast)?, DataType::Float64),
            ArgumentType::Text => (self.expr(ast)?, DataType::Utf8),
            ArgumentType::Time => return self.time(ast),
        };
        self.convert(typed, &to, ast)
    }

    pub(super) fn call(
        &self,
        kernel: ScalarKernel,
        arguments: Vec<TypedExpr>,
        ast: &ast::Expr,
    ) -> Result<TypedExpr, SqlError> {
        let data_type = match kernel {
            ScalarKernel::ToInt(_) => DataType::Int64,
            ScalarKernel::ToDouble(_) => DataType::Float64,
            ScalarKernel::ToText(_) => DataType::Utf8,
            ScalarKernel::ToTime(_) => TIMESTAMP,
            ScalarKernel::ToDate(_) => DataType::Date32,
            ScalarKernel::Columns(_) => arguments[0].data_type.clone(),
        };
        self.make(ExprNode::Call(kernel, arguments), data_type, true, ast)
    }
}
