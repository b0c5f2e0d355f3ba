//! `like` and `ilike`, in steps between which a query can be stopped.
//!
//! Invariant: in a query, a step costs at most `STEP_COST`, or is one text with a short pattern. A pattern with inner wildcards may cost its length for each byte of a text.

use arrow::array::{Array, AsArray, BooleanArray, BooleanBuilder, Datum};
use arrow::compute::{ilike, like};

use super::collated::text_by_row;
use super::evaluate::{Value, text_bytes};
use super::{EvaluationContext, EvaluationError};
use crate::collation::Collation;
use crate::work_limit::WorkStep;

/// Half a second at worst.
const STEP_COST: usize = 1 << 24;
/// Patterns as people write them are never refused.
const SHORT_BYTES: usize = 256;
/// A pattern and texts up to these sizes take about a millisecond at worst.
const QUICK_PATTERN_BYTES: usize = 16;
const QUICK_TEXT_BYTES: usize = 16 << 10;
/// To compile a pattern costs as much as to match so many bytes.
const COMPILING_BYTES: usize = 256;
/// To compile a pattern takes some hundred times its size in memory.
const MAX_COMPILED_BYTES: usize = STEP_COST / COMPILING_BYTES;

/// Does Arrow match it without a regular expression?
fn is_plain(pattern: &str, ignore_case: bool) -> bool {
    let pattern = pattern.strip_prefix('%').unwrap_or(pattern);
    !ignore_case && !pattern.strip_suffix('%').unwrap_or(pattern).contains(['%', '_', '\\'])
}

/// Matches in one step.
pub fn match_patterns(
    texts: &dyn Datum,
    patterns: &dyn Datum,
    ignore_case: bool,
) -> Result<BooleanArray, EvaluationError> {
    let is_too_long = |pattern: &str| pattern.len() > MAX_COMPILED_BYTES && !is_plain(pattern, ignore_case);
    if patterns.get().0.as_string::<i32>().iter().flatten().any(is_too_long) {
        return Err(EvaluationError::PatternTooLong);
    }
    // With two texts, only the size of the compiled pattern can be wrong.
    if ignore_case { ilike(texts, patterns) } else { like(texts, patterns) }
        .map_err(|_| EvaluationError::PatternTooLong)
}

pub(super) fn matches(
    texts: &Value,
    patterns: &Value,
    ignore_case: bool,
    context: &EvaluationContext<'_>,
) -> Result<BooleanArray, EvaluationError> {
    let is_literal = |pattern: &str| !pattern.trim_matches('%').contains(['%', '_']);
    let (all_texts, all_patterns) = (texts.array().as_string::<i32>(), patterns.array().as_string::<i32>());
    let is_compiled = |pattern: &str| !is_plain(pattern, ignore_case);
    // One pattern as people write them is compiled and matched in a short step.
    let is_short = patterns.is_scalar()
        && all_patterns.value(0).len() <= QUICK_PATTERN_BYTES
        && text_bytes(texts.array()) <= QUICK_TEXT_BYTES;
    if !is_short && all_patterns.iter().flatten().any(is_compiled) {
        context.allow(WorkStep::Long)?;
        let longest = all_patterns.iter().flatten().filter(|it| is_compiled(it)).map(str::len).max();
        context.allow(WorkStep::Holding(longest.unwrap_or(0).min(MAX_COMPILED_BYTES) * COMPILING_BYTES))?;
    }
    if context.limit.is_none() || patterns.is_scalar() && is_literal(all_patterns.value(0)) {
        return match_patterns(texts, patterns, ignore_case);
    }
    let rows = if texts.is_scalar() { all_patterns.len() } else { all_texts.len() };
    let cost = |row: usize| {
        let text = all_texts.value(if texts.is_scalar() { 0 } else { row }).len();
        match patterns.is_scalar() {
            true => text * all_patterns.value(0).len(),
            false if is_plain(all_patterns.value(row), ignore_case) => 0,
            false if is_literal(all_patterns.value(row)) => COMPILING_BYTES * all_patterns.value(row).len(),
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
        found.append_array(&match_patterns(&part(texts), &part(patterns), ignore_case)?);
        start += length;
    }
    Ok(found.finish())
}

/// For a collation in which different characters may be the same.
pub(super) fn matches_by(
    collation: Collation,
    texts: &Value,
    patterns: &Value,
    context: &EvaluationContext<'_>,
) -> Result<BooleanArray, EvaluationError> {
    let (text, pattern) = (text_by_row(texts), text_by_row(patterns));
    let (rows, mut steps) = (if texts.is_scalar() { patterns } else { texts }.array().len(), 0usize);
    let mut matches = |(text, pattern): (&str, &str)| {
        let last = if pattern.len() > SHORT_BYTES { steps + STEP_COST } else { usize::MAX };
        is_like(text, pattern, |one, other| collation.same_character(one, other), &mut || {
            steps += 1;
            match steps {
                _ if steps > last => Err(EvaluationError::PatternTooLong),
                _ if steps.is_multiple_of(1 << 14) => context.check(),
                _ => Ok(()),
            }
        })
    };
    (0..rows).map(|row| text(row).zip(pattern(row)).map(&mut matches).transpose()).collect()
}

/// Character by character. `step` is called before each, and may end the search.
pub(super) fn is_like<E>(
    text: &str,
    pattern: &str,
    is_same: impl Fn(char, char) -> bool,
    step: &mut impl FnMut() -> Result<(), E>,
) -> Result<bool, E> {
    // Only the last % ever has to take more of the text.
    let (mut text, mut pattern, mut behind_percent) = (text.chars(), pattern.chars(), None);
    loop {
        step()?;
        let wanted = pattern.next();
        if wanted == Some('%') {
            if pattern.as_str().is_empty() {
                return Ok(true);
            }
            behind_percent = Some((text.clone(), pattern.clone()));
            continue;
        }
        let Some(found) = text.next() else { return Ok(wanted.is_none()) };
        let fits = wanted.is_some_and(|wanted| match wanted {
            '_' => true,
            '\\' => is_same(found, pattern.next().unwrap_or(wanted)),
            _ => is_same(found, wanted),
        });
        if !fits {
            let Some(behind) = &mut behind_percent else { return Ok(false) };
            behind.0.next();
            (text, pattern) = behind.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::StringArray;

    use super::*;

    fn matches_itself(piece: &str, times: usize, ignore_case: bool) -> Result<bool, EvaluationError> {
        let text = StringArray::new_scalar(piece.repeat(times));
        match_patterns(&text, &text, ignore_case).map(|found| found.value(0))
    }

    #[test]
    fn i6_a_pattern_that_is_too_large_to_compile_is_refused() {
        for (piece, times, ignore_case) in [("_", 20_000, false), ("\\a", 40_000, false), ("é", 40_000, true)] {
            assert_eq!(matches_itself(piece, times, ignore_case), Err(EvaluationError::PatternTooLong), "{piece}");
        }
        assert_eq!(matches_itself("_", 300, true), Ok(true));
        assert_eq!(matches_itself("é", 500_000, false), Ok(true), "it is not compiled");
    }
}
