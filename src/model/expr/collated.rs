//! `collate`, and the collation by which an operation compares texts.
//!
//! Invariant: `collate` in an operand comes first, then that of a computed column, then the scope's. Where none is named and the scope
//! compares bytes, nothing is added to an expression.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int8Array, StringBuilder};
use arrow::datatypes::{DataType, Schema};
use sqlparser::ast::{self, Spanned};

use super::compile::Compiler;
use super::evaluate::{Value, check_text_bytes};
use super::node::{ExprNode, TypedExpr};
use super::{EvaluationError, Expr};
use crate::collation::Collation;
use crate::sql_error::SqlError;

pub(super) fn collate(
    compiler: &mut Compiler<'_>,
    of: &ast::Expr,
    name: &ast::ObjectName,
) -> Result<TypedExpr, SqlError> {
    if !compiler.scope.is_query {
        return compiler.fail(name, "collate works only in queries and views; to ignore case here, use lower(…)");
    }
    let written = match name.0.as_slice() {
        [ast::ObjectNamePart::Identifier(name)] => name.value.clone(),
        _ => name.to_string(),
    };
    let collation = written.parse().or_else(|reason: String| compiler.fail(name, reason))?;
    let mut text = compiler.text(of)?;
    wrap(&mut text, ExprNode::Collate, collation);
    Ok(text)
}

/// The one by which these operands are compared.
pub(super) fn collation_of(
    compiler: &Compiler<'_>,
    operands: &[TypedExpr],
    place: &ast::Expr,
) -> Result<Collation, SqlError> {
    Ok(named_by(compiler, operands.iter().collect(), place)?.unwrap_or(compiler.scope.collation))
}

fn named_by(
    compiler: &Compiler<'_>,
    operands: Vec<&TypedExpr>,
    place: &impl Spanned,
) -> Result<Option<Collation>, SqlError> {
    match named_in(operands, compiler.scope.schema)[..] {
        [one, other, ..] => compiler.fail(place, format!("this mixes the collations {one} and {other}: choose one")),
        ref named => Ok(named.first().copied()),
    }
}

/// Those of the texts that these are made of. More than one are a conflict.
fn named_in(mut texts: Vec<&TypedExpr>, schema: &Schema) -> Vec<Collation> {
    let (mut written, mut of_columns) = (Vec::new(), Vec::new());
    while let Some(text) = texts.pop() {
        match &text.node {
            _ if text.data_type != DataType::Utf8 => {}
            ExprNode::Collate(collation, _) => written.push(*collation),
            ExprNode::Column(column) => of_columns.extend(Collation::of_field(schema.field(*column))),
            ExprNode::SortKey(..) => {}
            other => texts.extend(other.children()),
        }
    }
    let mut named = if written.is_empty() { of_columns } else { written };
    named.dedup();
    named
}

fn wrap(text: &mut TypedExpr, node: fn(Collation, Box<TypedExpr>) -> ExprNode, collation: Collation) {
    let nullable = text.nullable;
    let inner = std::mem::replace(text, TypedExpr::new(ExprNode::Now, DataType::Null, true));
    *text = TypedExpr::new(node(collation, Box::new(inner)), DataType::Utf8, nullable);
}

/// Makes a node that compares texts compare their sort keys. `like` goes by characters, so its pattern is only marked.
pub(super) fn applied(compiler: &Compiler<'_>, mut node: ExprNode, place: &impl Spanned) -> Result<ExprNode, SqlError> {
    let wrapper = if matches!(node, ExprNode::Like { .. }) { ExprNode::Collate } else { ExprNode::SortKey };
    let (unchanged, operands): (_, Vec<&mut TypedExpr>) = match &mut node {
        ExprNode::Compare(_, left, right) => (0, vec![left, right]),
        ExprNode::Between(three) => (0, three.iter_mut().collect()),
        ExprNode::InList(value, list) => (0, list.iter_mut().chain([&mut **value]).collect()),
        ExprNode::Case { operand: Some(value), branches, .. } => {
            (0, branches.iter_mut().map(|branch| &mut branch.0).chain([&mut **value]).collect())
        }
        ExprNode::NullIf { value, other, .. } | ExprNode::Like { value, pattern: other, .. } => (1, vec![value, other]),
        _ => return Ok(node),
    };
    if operands[unchanged].data_type == DataType::Utf8 {
        let named = named_by(compiler, operands.iter().map(|operand| &**operand).collect(), place)?;
        if let Some(collation) = named.or(Some(compiler.scope.collation).filter(|it| !it.is_bytes())) {
            operands.into_iter().skip(unchanged).for_each(|operand| wrap(operand, wrapper, collation));
        }
    }
    Ok(node)
}

/// What `applied` has chosen for this operand. `None`: bytes, which nobody has asked for.
pub(super) fn chosen_for(operand: &TypedExpr) -> Option<Collation> {
    match operand.node {
        ExprNode::Collate(collation, _) | ExprNode::SortKey(collation, _) => Some(collation),
        _ => None,
    }
}

/// Values whose bytes compare as these do by the collation. Only texts change.
pub fn sort_keys(values: &ArrayRef, collation: Collation) -> Result<ArrayRef, EvaluationError> {
    let Some(texts) = values.as_string_opt::<i32>().filter(|_| !collation.is_bytes()) else {
        return Ok(values.clone());
    };
    let (mut keys, mut key) = (StringBuilder::with_capacity(texts.len(), 0), String::new());
    for text in texts {
        key.clear();
        collation.write_sort_key(text.unwrap_or_default(), &mut key);
        check_text_bytes(keys.values_slice().len() + key.len())?;
        keys.append_option(text.and(Some(&key)));
    }
    Ok(Arc::new(keys.finish()))
}

/// Numbers that compare in each row as the two texts do. Unlike sort keys, they need only the first character that differs.
pub(super) fn ranks(collation: Collation, both: [&Value; 2]) -> [Value; 2] {
    let ([left, right], column) = (both, both.into_iter().find(|side| !side.is_scalar()));
    let rows = 0..column.map_or(1, |column| column.array().len());
    let (left, right) = (text_by_row(left), text_by_row(right));
    let orders = rows.clone().map(|row| Some(collation.compare(left(row)?, right(row).unwrap_or_default()) as i8));
    let ranks: [Int8Array; 2] = [orders.collect(), rows.map(|row| right(row).and(Some(0))).collect()];
    ranks.map(|it| if column.is_some() { Value::Column(Arc::new(it)) } else { Value::Scalar(Arc::new(it)) })
}

pub(super) fn text_by_row<'a>(of: &'a Value) -> impl Fn(usize) -> Option<&'a str> {
    let (texts, step) = (of.array().as_string::<i32>(), usize::from(!of.is_scalar()));
    move |row| texts.is_valid(row * step).then(|| texts.value(row * step))
}

fn has_part(typed: &TypedExpr, is_it: fn(&TypedExpr) -> bool) -> bool {
    is_it(typed) || typed.node.children().into_iter().any(|child| has_part(child, is_it))
}

impl Expr {
    /// The one that `collate` has given to its texts. `schema`: what it was compiled over.
    pub fn named_collation(&self, schema: &Schema) -> Option<Collation> {
        named_in(vec![&self.root], schema).pop()
    }

    /// Of a comparison: the one by which it compares its operands.
    pub fn compared_collation(&self) -> Collation {
        let mut rest = vec![&*self.root];
        while let Some(part) = rest.pop() {
            match chosen_for(part) {
                Some(collation) => return collation,
                None if part.data_type == DataType::Boolean => rest.extend(part.node.children()),
                None => {}
            }
        }
        Collation::Bytes
    }

    /// As `as_column`, with or without `collate`.
    pub fn as_collated_column(&self) -> Option<usize> {
        let inner = if let ExprNode::Collate(_, of) = &self.root.node { &**of } else { &*self.root };
        if let ExprNode::Column(column) = inner.node { Some(column) } else { None }
    }

    /// Gives the `sort_keys` of its values.
    pub fn into_sort_key(mut self, collation: Collation) -> Self {
        if *self.data_type() == DataType::Utf8 && !collation.is_bytes() {
            wrap(Arc::make_mut(&mut self.root), ExprNode::SortKey, collation);
        }
        self
    }

    /// If not, no collation matters to it.
    pub fn reads_texts(&self) -> bool {
        has_part(&self.root, |part| part.node.children().iter().any(|operand| operand.data_type == DataType::Utf8))
    }

    /// May its comparisons take texts with different bytes for equal?
    pub fn is_collated(&self) -> bool {
        has_part(&self.root, |part| matches!(part.node, ExprNode::SortKey(collation, _) if !collation.is_bytes()))
    }
}
