//! Finds out whether the amounts of measures that meet have several currencies. Pure.
//!
//! Invariant: rows count as in `currencies`, so zero has none.

use arrow::array::{Array, ArrayRef, RecordBatch};
use holdfast_model::collation::Collation;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::expr::{EvaluationContext, sort_keys};

use super::collated_groups::CollatedGroups;
use super::currencies::{AmountRows, GroupCurrencies};
use super::groups::GroupKeys;
use super::order::Slice;
use super::selection::Selection;
use crate::QueryError;
use crate::sql::plan::{OrderKey, OrderValue, QueryPlan};

/// Rows meet if they are equal in `keys`.
pub struct KeyedAmounts {
    pub keys: Vec<ArrayRef>,
    pub amounts: ArrayRef,
    pub currencies: ArrayRef,
}

/// The keys of `all` have the same types.
pub fn have_several_currencies(all: &[KeyedAmounts], collation: Collation) -> Result<bool, QueryError> {
    // Most queries read only one, and are spared the groups.
    Ok(have_several_by(0, all, collation)? && have_several_by(all[0].keys.len(), all, collation)?)
}

/// By so many of the keys.
fn have_several_by(count: usize, all: &[KeyedAmounts], collation: Collation) -> Result<bool, QueryError> {
    let types = all.iter().take(1).flat_map(|it| &it.keys[..count]).map(|key| (key.data_type(), Collation::Bytes));
    let mut groups = CollatedGroups::new(types);
    let mut seen = GroupCurrencies::default();
    for KeyedAmounts { keys, amounts, currencies } in all.iter().filter(|it| !it.amounts.is_empty()) {
        let key = |key: &ArrayRef| Ok(GroupKeys { array: sort_keys(key, collation)?, dictionary: None });
        let keys = keys[..count].iter().map(key).collect::<Result<Vec<_>, QueryError>>()?;
        let selected = Selection::All(amounts.len());
        let mut ids = Vec::new();
        groups.assign(&keys, &selected, &mut ids)?;
        let currencies = sort_keys(currencies, collation)?;
        seen.add(AmountRows { amounts: &**amounts, currencies: Some(&*currencies), filter: None }, &selected, &ids);
    }
    Ok(seen.are_mixed)
}

/// Stops the query with `QueryError::Doubt` if the order of its groups compares several currencies.
pub fn check_order(
    plan: &QueryPlan,
    groups: &RecordBatch,
    slice: Slice,
    context: &EvaluationContext<'_>,
) -> Result<(), QueryError> {
    let is_cut = slice.offset > 0 || groups.num_rows() >= slice.end();
    let values = |key: &OrderKey| match &key.value {
        OrderValue::Output(place) => super::value(&plan.outputs[*place], groups, context),
        OrderValue::Expr(expr) => super::value(expr, groups, context),
    };
    for ranked in plan.ranked_amounts.iter().filter(|it| is_cut || !it.is_currency_shown) {
        let amounts = KeyedAmounts {
            keys: plan.order[..ranked.place].iter().map(values).collect::<Result<_, _>>()?,
            amounts: values(&plan.order[ranked.place])?,
            currencies: super::value(&ranked.currency, groups, context)?,
        };
        if have_several_currencies(&[amounts], plan.collation)? {
            return Err(QueryError::Doubt(DoubtCode::AddedCurrencies));
        }
    }
    Ok(())
}
