//! `like` and `ilike`, in steps between which a query can be stopped.
//!
//! Invariant: in a query, a step costs at most `STEP_COST`, or is one text with a short pattern. A pattern with inner wildcards may cost its length for each byte of a text.

use arrow::array::{Array, AsArray, BooleanArray, BooleanBuilder};
use arrow::compute::{ilike, like};

use super::evaluate::Value;
use super::{EvaluationContext, EvaluationError};

/// Half a second at worst.
const STEP_COST: usize = 1 << 24;
/// Patterns as people write them are never refused.
const SHORT_BYTES: usize = 256;
/// To compile a pattern costs as much as to match so many bytes.
const COMPILING_BYTES: usize = 256;

pub(super) fn matches(
    texts: &Value,
    patterns: &Value,
    ignore_case: bool,
    context: &EvaluationContext<'_>,
) -> Result<BooleanArray, EvaluationError> {
    let kernel = if ignore_case { ilike } else { like };
    let is_plain = |pattern: &str| !pattern.trim_matches('%').contains(['%', '_']);
    let (all_texts, all_patterns) = (texts.array().as_string::<i32>(), patterns.array().as_string::<i32>());
    if context.is_stopped.is_none() || patterns.is_scalar() && is_plain(all_patterns.value(0)) {
        return Ok(kernel(texts, patterns)?);
    }
    let rows = if texts.is_scalar() { all_patterns.len() } else { all_texts.len() };
    let cost = |row: usize| {
        let text = all_texts.value(if texts.is_scalar() { 0 } else { row }).len();
        match patterns.is_scalar() {
            true => text * all_patterns.value(0).len(),
            false if is_plain(all_patterns.value(row)) => 0,
            false => (text + COMPILING_BYTES) * all_patterns.value(row).len(),
        }
    };
    let (mut found, mut start) = (BooleanBuilder::with_capacity(rows), 0);
    while start < rows {
        context.check()?;
        let length =
            (start..rows).scan(STEP_COST, |left, row| left.checked_sub(cost(row)).map(|rest| *left = rest)).count();
        if length == 0 && all_patterns.value(if patterns.is_scalar() { 0 } else { start }).len() > SHORT_BYTES {
            return Err(EvaluationError::PatternTooLong);
        }
        let length = length.max(1);
        let part =
            |of: &Value| if of.is_scalar() { of.clone() } else { Value::Column(of.array().slice(start, length)) };
        found.append_array(&kernel(&part(texts), &part(patterns))?);
        start += length;
    }
    Ok(found.finish())
}
