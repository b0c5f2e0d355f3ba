//! Binds a query over `measures_day` and its siblings: parses it, resolves its names, and gives the edits to its tree. Pure.
//!
//! In a `select` that has `measure(x)` or `sum(x)`, the table stands for the rows behind these measures. In any other it has one row for
//! each window, merchant and value of the dimensions that the query names.
//!
//! Invariant: the result reads only what the caller may read without it. A table, view or `with` query of such a name goes first.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use holdfast_model::catalog::Catalog;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::window::WindowKind;
use holdfast_model::work_limit::WorkLimit;
use holdfast_rpc::caller::Caller;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::null_visibility::NullVisibility;
use super::{Measure, MeasureCurrency, Measures, query_names, table_edits};
use crate::QueryError;
use crate::note::AnswerNote;
use crate::relational::syntax;
use crate::sql::normalised_sql::{TextLimits, check, tokens};
use crate::sql::parameters::{self, QueryText};
use crate::sql::plan_cache::PLANNER_STACK_BYTES;
use crate::sql::tree_edits::TreeEdits;

const PREFIX: &str = "measures_";
pub const GRAINS: [WindowKind; 4] = [WindowKind::Hour, WindowKind::Day, WindowKind::Week, WindowKind::Month];

#[derive(Clone, Copy)]
pub struct ExpansionInput<'a> {
    pub text: QueryText<'a>,
    pub limits: TextLimits,
    pub measures: &'a Measures,
    pub catalog: &'a Catalog,
    pub caller: &'a Caller,
    pub guards: MeasureGuards,
    pub limit: &'a dyn WorkLimit,
}

/// Where the query stops with `QueryError::Doubt`. By default nowhere.
#[derive(Debug, Clone, Copy, Default)]
pub struct MeasureGuards {
    /// At a measure that is unknown, unless the answer would show that.
    pub unknown_values: bool,
    /// At a sum of several values of a measure that does not add up.
    pub sums: bool,
    /// Where amounts in different currencies are combined or compared.
    pub currencies: bool,
}

/// What has stopped the earlier runs of a query.
#[derive(Debug, Clone, Copy, Default)]
pub struct MeasureDoubts {
    /// Why a measure is unknown for some group.
    pub unknown: Option<DoubtCode>,
    pub is_summed: bool,
    pub mixes_currencies: bool,
}

impl MeasureDoubts {
    /// False: it is known, so another run would not get further.
    pub fn add(&mut self, code: DoubtCode) -> bool {
        match code {
            DoubtCode::SummedMeasure => !std::mem::replace(&mut self.is_summed, true),
            DoubtCode::AddedCurrencies => !std::mem::replace(&mut self.mixes_currencies, true),
            other => self.unknown.replace(other).is_none(),
        }
    }

    /// For the next run.
    pub fn guards(self) -> MeasureGuards {
        MeasureGuards {
            unknown_values: self.unknown.is_none(),
            sums: !self.is_summed,
            currencies: !self.mixes_currencies,
        }
    }
}

/// For an answer whose column of this name has nulls.
#[derive(Debug)]
pub(super) struct NullNote {
    pub column: String,
    pub note: AnswerNote,
}

#[derive(Debug, Default)]
pub struct Expansion {
    pub edits: Arc<TreeEdits>,
    pub nulls: NullVisibility,
    /// A measure may be no money, or converted, so that its aggregate may meet several currencies and be right.
    pub may_mix_currencies: bool,
    /// The definition of one of its measures is.
    pub is_ambiguous: bool,
    pub(super) notes: Vec<AnswerNote>,
    pub(super) notes_on_nulls: Vec<NullNote>,
}

impl Expansion {
    pub fn notes_for(&self, rows: &RecordBatch) -> Vec<AnswerNote> {
        self.notes.iter().chain(self.notes_on_nulls_in(rows)).cloned().collect()
    }

    /// Does the answer show a measure that is unknown for some group?
    pub fn shows_nulls(&self, rows: &RecordBatch) -> bool {
        self.notes_on_nulls_in(rows).next().is_some()
    }

    fn notes_on_nulls_in<'a>(&'a self, rows: &'a RecordBatch) -> impl Iterator<Item = &'a AnswerNote> {
        let has_nulls = move |name: &str| {
            let mut named = rows
                .schema_ref()
                .fields()
                .iter()
                .zip(rows.columns())
                .filter(|it| it.0.name().eq_ignore_ascii_case(name))
                .peekable();
            named.peek().is_none() || named.any(|(_, column)| column.null_count() > 0)
        };
        self.notes_on_nulls.iter().filter(move |it| has_nulls(&it.column)).map(|it| &it.note)
    }
}

impl Measure {
    /// As `Formula::power_of_money`, also where only `format` says that it is money. 0 if its currency is not known.
    pub(super) fn power_of_currency(&self) -> i32 {
        match self.formula.parts().iter().any(|part| part.money.is_some()) {
            _ if self.currency == MeasureCurrency::Unknown => 0,
            true => self.formula.power_of_money(),
            false => 1,
        }
    }

    /// For a group with several currencies, or without an exchange rate.
    pub(super) fn may_be_unknown(&self) -> bool {
        self.apart_by().is_some() || self.formula.parts().iter().any(|part| part.is_converted())
    }
}

pub fn table_name(grain: WindowKind) -> String {
    format!("{PREFIX}{grain}")
}

/// Of the table of measures with this name, unless something else has it.
pub fn grain_of(name: &str, catalog: &Catalog) -> Option<WindowKind> {
    let grain = GRAINS.into_iter().find(|grain| table_name(*grain).eq_ignore_ascii_case(name))?;
    (catalog.view(name).is_none() && catalog.metric_table(name).is_none() && catalog.table(name).is_none())
        .then_some(grain)
}

/// Cheap enough for every query.
pub fn may_name_measures(sql: &str) -> bool {
    let bytes = sql.as_bytes();
    memchr::memchr_iter(b'_', bytes)
        .any(|at| bytes[(at + 1).saturating_sub(PREFIX.len())..=at].eq_ignore_ascii_case(PREFIX.as_bytes()))
}

/// `None`: it reads no table of measures, or is no valid query. The planners say what is wrong with such a text.
pub fn expand(input: &ExpansionInput<'_>) -> Result<Option<Expansion>, QueryError> {
    let Some(tokens) = tokens_with_measures(input) else { return Ok(None) };
    stacker::grow(PLANNER_STACK_BYTES, || {
        let Ok(mut parsed) = syntax::parse(input.text.sql, tokens.clone(), input.limits.nesting) else {
            return Ok(None);
        };
        let readable = input.measures.readable_by(input.caller, input.catalog);
        let names = query_names::resolve(&mut parsed.query, &tokens, input, &readable)?;
        (!names.tables.is_empty()).then(|| table_edits::expansion(names, &tokens, input, &readable)).transpose()
    })
}

/// With the values of parameters. A text that has no such word is spared the parser.
fn tokens_with_measures(input: &ExpansionInput<'_>) -> Option<Vec<TokenWithSpan>> {
    let mut tokens = tokens(input.text.sql).ok()?;
    check(input.text.sql, &tokens, input.limits).ok()?;
    parameters::bind(input.text, &mut tokens).ok()?;
    let is_table = |it: &TokenWithSpan| {
        matches!(&it.token, Token::Word(word)
            if may_name_measures(&word.value) && grain_of(&word.value, input.catalog).is_some())
    };
    tokens.iter().any(is_table).then_some(tokens)
}

#[cfg(test)]
#[path = "expansion_tests.rs"]
mod tests;
