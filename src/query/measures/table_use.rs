//! What a query asks of one table of measures, once its names are resolved. Pure.
//!
//! Invariant: it has only such names as can mean that table where they stand.

use holdfast_model::window::WindowKind;
use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::Span;

use super::named_rows::MeasureNumber;

#[derive(Debug)]
pub struct TableUse {
    pub grain: WindowKind,
    pub place: Span,
    /// Its alias, or its own.
    pub name: String,
    /// Of the other tables in its `select`. `None`: it is alone there.
    pub joined_columns: Option<Vec<String>>,
    pub has_star: bool,
    /// Each group of its `select` is within one window.
    pub is_by_window: bool,
    /// The constant that `where` equates `window_start` with.
    pub chosen_window: Option<Expr>,
    pub calls: Vec<MeasureCall>,
    /// Outside of `calls`.
    pub mentions: Vec<Mention>,
    /// The other aggregates of its `select` that a repeated row would change.
    pub counting: Vec<Span>,
    /// Those of `where` in its `select`.
    pub conditions: Vec<Expr>,
    /// Its `select` only passes on rows.
    pub projection: Option<Projection>,
}

impl TableUse {
    pub fn new(grain: WindowKind, place: Span, name: String) -> Self {
        Self {
            grain,
            place,
            name,
            joined_columns: None,
            has_star: false,
            is_by_window: false,
            chosen_window: None,
            calls: Vec::new(),
            mentions: Vec::new(),
            counting: Vec::new(),
            conditions: Vec::new(),
            projection: None,
        }
    }
}

/// `measure(x)`, or a sum that means it.
#[derive(Debug)]
pub struct MeasureCall {
    pub place: Span,
    pub measure: MeasureNumber,
    pub form: CallForm,
    /// Its name in the answer, if it is all of a column there.
    pub answer_column: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallForm {
    Measure,
    Sum,
    /// `sum((x))`, which 0.3.0 took for a plain sum.
    SumOfParentheses,
}

#[derive(Debug)]
pub struct Mention {
    pub name: Ident,
    pub certainty: Certainty,
    /// The aggregate that it is in.
    pub aggregate: Option<Ident>,
}

/// What else a name can mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Certainty {
    Sure,
    OrOtherTable,
    OrAlias,
}

#[derive(Debug)]
pub struct Projection {
    /// Of its `select`.
    pub place: Span,
    /// The measures that are a whole item there.
    pub items: Vec<Ident>,
    /// Those of the `select` around it, unless that also does something else with its measures or its rows.
    pub sums: Vec<MeasureCall>,
}
