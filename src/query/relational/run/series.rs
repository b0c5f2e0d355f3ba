//! Makes the rows of `generate_series`. Pure.
//!
//! Invariant: each value is nearer to the stop than the one before, so a series ends. Its rows count against the budget.

use arrow::array::{Array, ArrayRef};

use super::batch::LazyBatch;
use super::workspace::{CollectedRows, Workspace};
use crate::QueryError;
use crate::engine::codes;
use crate::engine::long_texts::LongTexts;
use crate::relational::budget::HeldMemory;
use crate::relational::plan::{GeneratedSeries, SeriesStep};

/// `row` has the arguments. If one is null, there are no rows.
pub fn rows<'a>(
    work: Workspace<'a>,
    series: &GeneratedSeries,
    mut row: LazyBatch,
) -> Result<CollectedRows<'a>, QueryError> {
    let (kind, no_texts, mut held) =
        (&work.columns[series.output].data_type, LongTexts::default(), work.budget.nothing());
    let ends = row.columns(&[series.start, series.stop], work.budget)?;
    let values = match (code(&ends[0]).zip(code(&ends[1])), &series.step) {
        (None, _) => Vec::new(),
        (Some((start, stop)), SeriesStep::Fixed(step)) => {
            let step = code(&row.column(*step, work.budget)?);
            // So that a series which cannot fit fails at once.
            let count = step.and_then(|step| stop.saturating_sub(start).checked_div(step)).unwrap_or(0);
            work.budget.allows(usize::try_from(count.max(0)).unwrap_or(usize::MAX).saturating_mul(VALUE_BYTES))?;
            walk((start, stop), &mut held, |value| Ok(step.map(|step| value.saturating_add(step))))?
        }
        (Some(ends), SeriesStep::Next(next)) => walk(ends, &mut held, |value| {
            let mut row = row.clone();
            row.add(series.output, codes::decode(kind, [Some(value)].into_iter(), &no_texts));
            Ok(code(&work.values(next, &mut row)?))
        })?,
    };
    let values = codes::decode(kind, values.into_iter().map(Some), &no_texts);
    let rows = LazyBatch::new(values.len(), [(series.output, values)]);
    drop(held);
    Ok(CollectedRows { held: work.budget.hold(rows.bytes())?, rows })
}

/// A code, and the value that it becomes.
const VALUE_BYTES: usize = 2 * size_of::<i128>();

fn code(value: &ArrayRef) -> Option<i128> {
    let mut all = Vec::new();
    codes::encode(value, &mut LongTexts::default(), &mut all);
    all.pop().filter(|_| value.is_valid(0))
}

fn walk(
    (start, stop): (i128, i128),
    held: &mut HeldMemory<'_>,
    next: impl Fn(i128) -> Result<Option<i128>, QueryError>,
) -> Result<Vec<i128>, QueryError> {
    let stands_still = || QueryError::Value("the step of generate_series must move on, in one direction".into());
    let (mut values, mut value) = (Vec::new(), start);
    let Some(direction) = next(start)?.map(|second| second.cmp(&start)) else { return Ok(values) };
    if direction.is_eq() {
        return Err(stands_still());
    }
    while stop.cmp(&value) == direction {
        held.add(VALUE_BYTES)?;
        values.push(value);
        value = next(value)?.filter(|next| next.cmp(&value) == direction).ok_or_else(stands_still)?;
    }
    values.extend((value == stop).then_some(stop));
    Ok(values)
}
