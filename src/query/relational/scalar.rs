//! Expressions and conditions over numbered columns. Pure.
//!
//! Invariant: `model::expr` types and computes every value, as it does for metrics and single-table queries.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_model::collation::Collation;
use holdfast_model::expr::{EvaluationContext, Expr, NameScope, QuotientWidth, operand_field, type_name};
use holdfast_model::sql_error::SqlError;
use sqlparser::ast::{self, BinaryOperator, Spanned, UnaryOperator};

use super::columns::{ColumnNumber, ColumnSet, QueryColumns};
use super::plan::{KeyCollations, SortKey};
use super::trees::{binary, call, columns_in};
use crate::engine::order::SortOrder;
use crate::sql::amounts::AmountColumn;
use crate::sql::rewrite::without_parentheses;
use crate::sql::sort_value::{compared_quotient, is_quotient};

#[derive(Debug, Clone)]
pub struct Scalar {
    pub ast: Arc<ast::Expr>,
    pub expr: Expr,
    /// The columns of `schema`, over which `expr` is compiled.
    pub inputs: Vec<ColumnNumber>,
    pub schema: SchemaRef,
    /// It is part of a view, and may meet rows that the caller must not see. Its errors show no values.
    pub is_private: bool,
    /// Its times, and `now()`, go by the calendar of metrics with `zone_by`.
    pub has_own_clocks: bool,
    /// That of the query or view in which it is written.
    pub scope_collation: Collation,
    /// Amounts that it adds, whose currencies may differ in a row. `inputs` has those, too.
    pub added_amounts: Vec<[AmountColumn<ColumnNumber>; 2]>,
}

impl Scalar {
    pub fn unrounded(self, width: QuotientWidth) -> Self {
        Self { expr: self.expr.unrounded(width), ..self }
    }

    pub fn as_column(&self) -> Option<ColumnNumber> {
        self.expr.as_column().map(|place| self.inputs[place])
    }

    pub fn named_collation(&self) -> Option<Collation> {
        self.expr.named_collation(&self.schema)
    }

    /// By which its values are compared.
    pub fn collation(&self) -> Collation {
        match self.expr.data_type() {
            DataType::Utf8 => self.named_collation().unwrap_or(self.scope_collation),
            _ => Collation::Bytes,
        }
    }

    /// Does `ast` mean the same in a scope with this collation?
    pub fn fits_scope(&self, collation: Collation) -> bool {
        self.scope_collation == collation || !self.expr.reads_texts()
    }

    /// For hash tables, which compare bytes. A collated column is then no column any more, so its values choose no partitions.
    pub fn into_sort_key(self, collation: Collation) -> Self {
        Self { expr: self.expr.into_sort_key(collation), ..self }
    }

    /// Adds a column that `expr` does not use, so that it is at hand wherever this is computed.
    pub fn add_input(&mut self, column: ColumnNumber, data_type: &DataType) {
        if !self.inputs.contains(&column) {
            let added = Arc::new(Field::new(column.to_string(), data_type.clone(), true));
            self.schema = Arc::new(Schema::new([&self.schema.fields()[..], &[added]].concat()));
            self.inputs.push(column);
        }
    }

    pub fn is_over(&self, columns: &ColumnSet) -> bool {
        self.inputs.iter().all(|input| columns.contains(input))
    }

    /// Is it true if all its columns are null? `None`: it fails.
    fn holds_for_nulls(&self, context: &EvaluationContext<'_>) -> Option<bool> {
        let nulls = self.schema.fields().iter().map(|field| new_null_array(field.data_type(), 1)).collect();
        let one = RecordBatchOptions::new().with_row_count(Some(1));
        let row = RecordBatch::try_new_with_options(self.schema.clone(), nulls, &one).ok()?;
        Some(self.expr.evaluate_filter(&row, context).ok()?.value(0))
    }
}

/// One of the conditions that `and` joins.
#[derive(Debug, Clone)]
pub struct Predicate {
    pub scalar: Scalar,
    /// The sides of an equality between columns, converted to one type.
    pub sides: Option<[Scalar; 2]>,
    /// No row can make it fail, so it may be checked earlier than written.
    pub is_safe: bool,
    /// It only saves work, since a later condition implies it. If it fails, rows pass.
    pub is_hint: bool,
    pub rejects_nulls: bool,
}

impl Predicate {
    pub fn as_hint(&self) -> Self {
        Self { is_hint: true, ..self.clone() }
    }

    /// The sides, if it equates something of `first` with something of `second`; in this order.
    pub fn keys(&self, first: &ColumnSet, second: &ColumnSet) -> Option<(&Scalar, &Scalar)> {
        let [left, right] = self.sides.as_ref()?;
        [(left, right), (right, left)].into_iter().find(|(one, other)| one.is_over(first) && other.is_over(second))
    }

    /// Both ways round, if it equates two columns of one type.
    pub fn equal_columns(&self) -> Vec<(ColumnNumber, ColumnNumber)> {
        let pair = self.sides.as_ref().and_then(|[left, right]| left.as_column().zip(right.as_column()));
        pair.map_or_else(Vec::new, |(left, right)| vec![(left, right), (right, left)])
    }
}

/// Compiles trees whose names are resolved.
#[derive(Clone, Copy)]
pub struct ScalarCompiler<'a> {
    pub columns: &'a QueryColumns,
    pub text: &'a str,
    pub params: &'a [DataType],
    pub context: &'a EvaluationContext<'a>,
    pub collation: Collation,
    pub width: QuotientWidth,
    pub is_private: bool,
}

impl ScalarCompiler<'_> {
    /// `to`: a type to convert to, as a comparison would.
    pub fn scalar(&self, ast: ast::Expr, to: Option<&DataType>) -> Result<Scalar, SqlError> {
        self.compiled(ast, |ast, scope| {
            to.map_or_else(|| Expr::compile(ast, scope), |to| Expr::compile_to(ast, scope, to))
        })
    }

    pub fn number(&self, ast: ast::Expr) -> Result<Scalar, SqlError> {
        self.compiled(ast, Expr::compile_number)
    }

    /// What a quotient is sorted by. `None`: it is no quotient.
    pub fn sorted_quotient(&self, value: &Scalar) -> Result<Option<Scalar>, SqlError> {
        is_quotient(&value.expr).then(|| self.compiled((*value.ast).clone(), compared_quotient)).transpose()
    }

    fn compiled(
        &self,
        mut ast: ast::Expr,
        compile: impl FnOnce(&ast::Expr, &NameScope<'_>) -> Result<Expr, SqlError>,
    ) -> Result<Scalar, SqlError> {
        let inputs: Vec<_> = columns_in(&mut ast).into_iter().collect();
        let field = |input: &ColumnNumber| {
            let column = &self.columns[*input];
            Collation::mark(
                operand_field(input.to_string(), &column.data_type, column.shown.as_ref()),
                column.collation,
            )
        };
        let schema = Arc::new(Schema::new(inputs.iter().map(field).collect::<Vec<_>>()));
        let scope = NameScope {
            schema: &schema,
            text: self.text,
            params: self.params,
            is_query: true,
            collation: self.collation,
            limit: self.context.limit(),
        };
        let expr = compile(&ast, &scope)?;
        let has_own_clocks = inputs.iter().any(|input| self.columns[*input].has_own_clocks);
        Ok(Scalar {
            ast: Arc::new(ast),
            expr,
            has_own_clocks,
            inputs,
            schema,
            is_private: self.is_private,
            scope_collation: self.collation,
            added_amounts: Vec::new(),
        })
    }

    pub fn common_type(&self, all: Vec<ast::Expr>) -> Result<DataType, SqlError> {
        Ok(self.scalar(call("coalesce", all), None)?.expr.data_type().clone())
    }

    /// As `common_type`, for values that are computed with further. Of quotients, with the type that they are shown as.
    pub fn unrounded_type(&self, all: Vec<ast::Expr>) -> Result<(DataType, Option<DataType>), SqlError> {
        let either = self.scalar(call("coalesce", all), None)?.expr.unrounded(self.width);
        Ok((either.data_type().clone(), either.shown_type().cloned()))
    }

    /// It may be another than their `common_type`: MySQL compares a text and a number as numbers.
    pub fn compared_type(&self, one: &ast::Expr, other: &ast::Expr) -> Result<DataType, SqlError> {
        let equality = self.scalar(binary(one.clone(), BinaryOperator::Eq, other.clone()), None)?;
        equality.expr.compared_type(self.width).map_or_else(|| self.common_type(vec![one.clone(), other.clone()]), Ok)
    }

    /// By which these are compared, once they have the type `to`.
    pub fn common_collation(&self, all: Vec<ast::Expr>, to: &DataType) -> Result<Collation, SqlError> {
        Ok(if *to == DataType::Utf8 { self.scalar(call("coalesce", all), None)?.collation() } else { Collation::Bytes })
    }

    pub fn collation_of(&self, column: ColumnNumber) -> Collation {
        let column = &self.columns[column];
        if column.data_type == DataType::Utf8 { column.collation.unwrap_or(self.collation) } else { Collation::Bytes }
    }

    pub fn key_collations(&self, keys: &[ColumnNumber]) -> KeyCollations {
        keys.iter().map(|key| (*key, self.collation_of(*key))).filter(|(_, collation)| !collation.is_bytes()).collect()
    }

    pub fn order_by(&self, keys: Vec<SortKey>) -> Vec<SortKey> {
        keys.into_iter().map(|(key, order)| (key, SortOrder { collation: self.collation_of(key), ..order })).collect()
    }

    pub fn condition(&self, ast: ast::Expr) -> Result<Scalar, SqlError> {
        let scalar = self.compiled(ast, Expr::compile_condition)?;
        match scalar.expr.data_type() {
            DataType::Boolean => Ok(scalar),
            other => {
                let message = format!("a condition is bool, this is {}", type_name(other));
                Err(SqlError::at(self.text, scalar.ast.span(), message))
            }
        }
    }

    pub fn predicate(&self, ast: ast::Expr) -> Result<Predicate, SqlError> {
        let scalar = self.condition(ast)?;
        let sides = match without_parentheses(&scalar.ast) {
            ast::Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
                if !is_constant(left) && !is_constant(right) =>
            {
                let to = self.compared_type(left, right)?;
                let sides = [self.scalar(*left.clone(), Some(&to))?, self.scalar(*right.clone(), Some(&to))?];
                let collation = self.common_collation(vec![*left.clone(), *right.clone()], &to)?;
                let are_plain = !sides.iter().any(|side| side.expr.is_json());
                are_plain.then(|| {
                    sides.map(|side| Scalar { has_own_clocks: scalar.has_own_clocks, ..side.into_sort_key(collation) })
                })
            }
            _ => None,
        };
        // This computes its constants, too, which may fail.
        let for_nulls = scalar.holds_for_nulls(self.context);
        let is_safe = for_nulls.is_some() && only_compares(&scalar.ast) && !scalar.expr.can_fail_for_a_row();
        Ok(Predicate { scalar, sides, is_safe, is_hint: false, rejects_nulls: for_nulls == Some(false) })
    }
}

fn is_constant(expr: &ast::Expr) -> bool {
    columns_in(&mut expr.clone()).is_empty()
}

fn only_compares(expr: &ast::Expr) -> bool {
    use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    use ast::Expr::*;
    match expr {
        Identifier(_) | Value(_) => true,
        Nested(one)
        | Collate { expr: one, .. }
        | IsNull(one)
        | IsNotNull(one)
        | UnaryOp { op: UnaryOperator::Not, expr: one } => only_compares(one),
        BinaryOp { left, op: And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq, right } => {
            only_compares(left) && only_compares(right)
        }
        Between { expr, low, high, .. } => [expr, low, high].into_iter().all(|part| only_compares(part)),
        InList { expr, list, .. } => only_compares(expr) && list.iter().all(only_compares),
        Like { expr, pattern, .. } | ILike { expr, pattern, .. } => only_compares(expr) && is_constant(pattern),
        other => is_constant(other),
    }
}
