//! Keeps the currencies of the groups whose amounts may meet, and checks them when the query has run. Pure.
//!
//! Invariant: every such group is seen, whether or not the plan goes on to use it.

use std::collections::BTreeMap;

use arrow::array::ArrayRef;
use holdfast_model::doubt::DoubtCode;

use super::batch::bytes_of;
use super::pipeline::RowPipeline;
use super::workspace::Workspace;
use crate::QueryError;
use crate::engine::keyed_amounts::{KeyedAmounts, have_several_currencies};
use crate::relational::budget::HeldMemory;
use crate::relational::columns::{ColumnNumber, ColumnSet};
use crate::relational::meetings::{AmountMeetings, AmountSource, Meeting, MeetingHarm};
use crate::relational::plan::GroupBy;
use crate::relational::traced_amounts::SourceNumber;

/// One measure's values, from one run of its grouping.
struct SeenAmounts<'a> {
    source: SourceNumber,
    keys: BTreeMap<ColumnNumber, ArrayRef>,
    amounts: ArrayRef,
    currencies: ArrayRef,
    _held: HeldMemory<'a>,
}

pub struct MetAmounts<'a> {
    meetings: &'a AmountMeetings,
    work: Workspace<'a>,
    seen: Vec<SeenAmounts<'a>>,
}

impl<'a> MetAmounts<'a> {
    pub fn new(meetings: &'a AmountMeetings, work: Workspace<'a>) -> Self {
        Self { meetings, work, seen: Vec::new() }
    }

    pub fn keep(&mut self, group: &GroupBy, groups: &RowPipeline<'a>) -> Result<(), QueryError> {
        let Self { meetings, work, .. } = *self;
        for (source, AmountSource { call, amount, currency }) in meetings.sources.iter().enumerate() {
            let is_own = group.calls.iter().any(|it| it.output == *call);
            if !is_own || meetings.all.iter().all(|it| !it.sources.contains(&source)) {
                continue;
            }
            let compared: ColumnSet = meetings.all.iter().flat_map(|it| it.keys.iter().flatten().copied()).collect();
            let keys = &compared & &group.keys();
            let needed = keys.iter().chain(&amount.inputs).copied().collect();
            let mut rows = work.collect(groups.clone(), &needed)?.rows;
            let currencies = work.values_of_all(currency, &mut rows)?;
            // The query may never compute the one that fails. Then none counts as zero.
            let amounts = work.values_of_all(amount, &mut rows).unwrap_or_else(|_| currencies.clone());
            let key = |key: ColumnNumber| Ok((key, rows.column(key, work.budget)?));
            let keys: BTreeMap<_, _> = keys.into_iter().map(key).collect::<Result<_, QueryError>>()?;
            let held = work.budget.hold(keys.values().chain([&amounts, &currencies]).map(bytes_of).sum())?;
            self.seen.push(SeenAmounts { source, keys, amounts, currencies, _held: held });
        }
        Ok(())
    }

    /// Stops the query with `QueryError::Doubt` if several currencies may have met. `rows`: of the answer.
    /// `is_noted`: it has a note that currencies are added.
    pub fn check(&self, rows: usize, is_noted: bool) -> Result<(), QueryError> {
        let meetings = self.meetings;
        for Meeting { sources, keys, harm } in &meetings.all {
            let matters = match harm {
                MeetingHarm::Always => true,
                MeetingHarm::IfNoted => is_noted,
                MeetingHarm::IfCutAt(limit) => rows >= *limit,
            };
            let of_side = |side: usize| {
                self.seen.iter().filter(move |it| it.source == sources[side]).map(move |it| KeyedAmounts {
                    keys: keys.iter().map(|pair| it.keys[&pair[side]].clone()).collect(),
                    amounts: it.amounts.clone(),
                    currencies: it.currencies.clone(),
                })
            };
            let all: Vec<_> = of_side(0).chain(of_side(1)).collect();
            let collation = meetings.sources[sources[0]].currency.scope_collation;
            self.work.budget.check()?;
            if matters && have_several_currencies(&all, collation)? {
                return Err(QueryError::Doubt(DoubtCode::AddedCurrencies));
            }
        }
        Ok(())
    }
}
