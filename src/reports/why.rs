//! Why a measure has changed: the query for its parts in each combination of some columns, and the document of `causes`. Pure.
//!
//! Invariant: totals and causes come from one answer, so they add up. A distinct value is shared among its rows, which makes its count a sum.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use hashbrown::HashMap;
use holdfast_model::catalog::Catalog;
use holdfast_model::collation::Collation;
use holdfast_model::measure::MeasureFormat;
use holdfast_model::money::currency_digits;
use holdfast_rpc::caller::Caller;

use crate::causes::{self, Amounts, Cell, Effect, Kind, SCALE, Unexplained};
use crate::comparison::numbered;
use crate::document::{CauseDocument, CauseGroup, EffectDocument, ExplanationDocument, MeasureDocument, SpansDocument};
use crate::names::column_label;
use crate::period::{AFTER, BEFORE};
use crate::queries::TileAnswer;
use crate::request::RequestScope;
use crate::values::{GroupValue, amount, decimal_text, text_of, too_large};
use holdfast_query::QueryError;
use holdfast_query::measures::Measure;
use holdfast_query::measures::formula::{Arithmetic, Formula};
use holdfast_query::measures::part::{Part, PartFunction};
use holdfast_query::quality::add_new;
use holdfast_query::sql::builder::{SqlCast, SqlSelect, column, count_rows, number};

pub const MOST_COLUMNS: usize = 6;
/// For each span: numerator, denominator, rows, and amounts without a rate.
const COLUMNS_OF_SPAN: usize = 4;

/// By their numbers in cells.
type ColumnValues = Vec<Option<String>>;

#[derive(Debug, Clone, PartialEq)]
pub enum WhyError {
    /// Another request would work.
    Parameter(String),
    NotExplainable(String),
    Query(QueryError),
}

impl From<QueryError> for WhyError {
    fn from(error: QueryError) -> Self {
        Self::Query(error)
    }
}

/// Those of `offered` that can tell the caller something. `None`: the metric's groups, or a view's texts.
pub fn usual_columns<'a>(measure: &'a Measure, offered: Option<&[String]>, caller: &Caller) -> Vec<&'a str> {
    let (source, has_one_key) = (measure.sources()[0], caller.only.as_ref().is_some_and(|it| it.keys().len() == 1));
    let is_usual = |name: &str, kind: &DataType| match offered {
        Some(offered) => offered.iter().any(|it| it.eq_ignore_ascii_case(name)),
        None if source.rows_of.is_some() || source.is_metric && !matches!(kind, DataType::Decimal128(..)) => true,
        None => matches!(kind, DataType::Utf8 | DataType::Boolean) && !name.ends_with("_id"),
    };
    let is_fixed =
        |name: &str| measure.apart_by() == Some(name) || has_one_key && source.owner.as_deref() == Some(name);
    let columns =
        measure.dimensions().into_iter().filter(|it| is_usual(&it.name, &it.data_type) && !is_fixed(&it.name));
    columns.map(|dimension| dimension.name.as_str()).take(MOST_COLUMNS).collect()
}

pub struct WhyQuery<'a> {
    pub measure: &'a Measure,
    pub columns: Vec<&'a str>,
    pub scope: &'a RequestScope,
    /// For a measure that is shown apart.
    pub currency: Option<&'a str>,
}

impl WhyQuery<'_> {
    /// How many sales are behind a group says how much of its change is chance.
    fn row_count(&self) -> Measure {
        let count = |part: &Arc<Part>| {
            let argument = part.source.row_count.as_deref().map_or_else(|| number(1), column);
            let tally = Part::tally(part.source.clone(), argument);
            Formula::Part(Arc::new(Part { first_by: part.first_by.clone(), level: part.level.clone(), ..tally }))
        };
        let mut counts = Vec::new();
        add_new(&mut counts, self.measure.formula.parts().into_iter().map(count));
        let formula = counts.into_iter().reduce(|sum, more| sum.binary(Arithmetic::Add, more));
        Measure { formula: formula.expect("a measure has a part"), ..self.measure.clone() }
    }

    /// The columns, the currency, and each span's numbers.
    pub fn select(&self) -> SqlSelect {
        let formula = &self.measure.formula;
        let period = &self.scope.period;
        let rows = self.row_count();
        let select = period.select(&[self.measure, &rows], false);
        let select = if formula.has_distinct_count() { select.into_subquery() } else { select };
        let currency = self.measure.apart_by();
        let keys: Vec<_> = self.columns.iter().copied().chain(currency).collect();
        let mut relation =
            select.relation(&keys.iter().copied().chain(self.scope.filtered_columns()).collect::<Vec<_>>());
        let conditions =
            || [period.in_either(&select)].into_iter().chain(select.conditions()).chain(self.scope.conditions());
        let (numerator, denominator) =
            formula.as_ratio().unwrap_or_else(|| (formula.clone(), Formula::Number("0".into())));
        let mut columns: Vec<_> = self.columns.iter().map(|name| column(name)).collect();
        columns.push(currency.map_or_else(|| number(0), column));
        let mut shares = Vec::new();
        for span in [BEFORE, AFTER] {
            let within = period.in_span(span, &select);
            let share = |part: &Arc<Part>| select.column(&format!("share {span} of"), part);
            let of_part = |part: &Arc<Part>| match part.function {
                PartFunction::CountDistinct => PartFunction::Sum.over(column(&share(part)), None),
                _ => select.part_value(part, Some(&within)),
            };
            columns.extend([&numerator, &denominator, &rows.formula].map(|formula| formula.expression(&of_part)));
            columns.push(select.lacking_rates(formula, Some(&within)).unwrap_or_else(|| number(0)));
            for part in formula.parts().into_iter().filter(|part| part.function == PartFunction::CountDistinct) {
                let value = select.argument(part);
                let alike = [value.clone()].into_iter().chain(currency.map(column)).collect();
                let rows = count_rows().filtered(Some(within.clone())).over(alike, Vec::new());
                let own = number(1).cast(SqlCast::Decimal { digits: 15, scale: 14 }).divided_by(rows);
                add_new(&mut shares, [own.only_if(within.clone().and(value.present())).named(&share(part))]);
            }
        }
        if !shares.is_empty() {
            relation = SqlSelect::all_and(shares, relation).filter(conditions()).into_table();
        }
        numbered(columns, relation).filter(conditions()).group_by(0..keys.len())
    }

    /// The currency, and the answer's rows that have it.
    fn chosen_rows(&self, rows: &RecordBatch, collation: Collation) -> Result<(Option<String>, Vec<usize>), WhyError> {
        let of_row = |row: usize| GroupValue::of(rows, self.columns.len(), row, collation);
        if self.measure.apart_by().is_none() {
            let own = self.measure.sole_currency();
            return match self.currency.is_none_or(|asked| Some(asked) == own.as_deref()) {
                true => Ok((own, (0..rows.num_rows()).collect())),
                false => Err(WhyError::Parameter("the measure is not in that currency; leave out `currency`".into())),
            };
        }
        let all: BTreeSet<_> = (0..rows.num_rows()).map(of_row).collect();
        let is_asked = |own: &&Option<GroupValue>| match (self.currency, own) {
            (None, _) => all.len() == 1,
            (Some(code), Some(own)) => collation.compare(code, &own.text).is_eq(),
            (Some(code), None) => code.is_empty(),
        };
        match all.iter().find(is_asked) {
            Some(own) => {
                let chosen = (0..rows.num_rows()).filter(|row| of_row(*row) == *own).collect();
                Ok((own.as_ref().map(|it| it.text.clone()), chosen))
            }
            None if all.is_empty() => Ok((self.currency.map(str::to_owned), Vec::new())),
            None => {
                let known: Vec<_> = all.iter().flatten().take(MOST_COLUMNS).map(|it| it.text.as_str()).collect();
                Err(WhyError::Parameter(format!(
                    "say by `currency` which of those in these spans is meant, such as {}",
                    known.join(", ")
                )))
            }
        }
    }

    fn cells(&self, rows: &RecordBatch, chosen: &[usize]) -> Result<(Vec<Cell>, Vec<ColumnValues>), WhyError> {
        let (mut cells, mut values) = (Vec::new(), vec![Vec::new(); self.columns.len()]);
        let mut numbers = vec![HashMap::new(); self.columns.len()];
        // The answer's order is by chance, and ties among causes must not be.
        let mut keyed: Vec<(Vec<_>, _)> = chosen
            .iter()
            .map(|row| ((0..self.columns.len()).map(|it| text_of(rows.column(it), *row)).collect(), *row))
            .collect();
        keyed.sort_unstable();
        for (key, row) in keyed {
            let of_span = |span: usize| {
                let at =
                    |place: usize| amount(rows.column(self.columns.len() + 1 + span * COLUMNS_OF_SPAN + place), row);
                if at(3)?.is_some_and(|lacking| lacking > 0) {
                    return Err(WhyError::NotExplainable("some amounts have no exchange rate".into()));
                }
                let amounts = Amounts { numerator: at(0)?.unwrap_or(0), denominator: at(1)?.unwrap_or(0) };
                Ok((amounts, u64::try_from(at(2)?.unwrap_or(0) / 10i128.pow(SCALE)).unwrap_or(0)))
            };
            let ((before, earlier_rows), (after, later_rows)) = (of_span(BEFORE)?, of_span(AFTER)?);
            let number = |(column, value): (usize, Option<String>)| {
                *numbers[column].entry(value.clone()).or_insert_with(|| {
                    values[column].push(value);
                    values[column].len() as u32 - 1
                })
            };
            cells.push(Cell {
                values: key.into_iter().enumerate().map(number).collect(),
                before,
                after,
                rows: [earlier_rows, later_rows],
            });
        }
        Ok((cells, values))
    }

    pub fn document(
        &self,
        answer: TileAnswer,
        catalog: &Catalog,
        language: &str,
    ) -> Result<ExplanationDocument, WhyError> {
        let (currency, chosen) = self.chosen_rows(&answer.rows, catalog.collation())?;
        let (cells, values) = self.cells(&answer.rows, &chosen)?;
        let mut measure = MeasureDocument::of(self.measure, language, true);
        let shown = *measure.digits.get_or_insert_with(|| currency_digits(currency.as_deref().unwrap_or_default()));
        let digits = u32::from(shown) + if self.measure.format == MeasureFormat::Percent { 2 } else { 0 };
        let kind = if self.measure.formula.is_linear() { Kind::Sum } else { Kind::Ratio };
        let found = causes::explain(&cells, kind, digits).map_err(|reason| match reason {
            Unexplained::NoRatio => WhyError::NotExplainable("one of the spans has nothing to divide by".into()),
            Unexplained::TooLarge => too_large().into(),
        })?;
        let text = |value: i128| decimal_text(value, digits);
        let effect = |Effect { change, mix_and_rate }: &Effect| EffectDocument {
            change: text(*change),
            mix: mix_and_rate.map(|(mix, _)| text(mix)),
            rate: mix_and_rate.map(|(_, rate)| text(rate)),
        };
        let group = |&(column, value): &(usize, u32)| CauseGroup {
            name: self.columns[column].to_owned(),
            label: column_label(self.columns[column], catalog, language),
            value: values[column][value as usize].clone(),
            value_label: None,
        };
        let cause = |cause: &causes::Cause| CauseDocument {
            groups: cause.groups.iter().map(group).collect(),
            before: cause.before.map(text),
            after: cause.after.map(text),
            effect: effect(&cause.effect),
        };
        Ok(ExplanationDocument {
            measure,
            currency,
            spans: SpansDocument::of(&self.scope.period),
            before: text(found.before),
            after: text(found.after),
            change: text(found.after - found.before),
            causes: found.causes.iter().map(cause).collect(),
            rest: effect(&found.rest),
            shared: self.measure.formula.has_distinct_count(),
            quality: answer.quality,
        })
    }
}
