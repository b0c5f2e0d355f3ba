//! Compares the gaps that quality records state with the database's changes that were not counted.
//!
//! Invariant: a stated number of changes is right, the stated hours contain the missing rows, and every gap before the
//! last counted change is stated.

use holdfast::model::applied::{NewPart, Progress};
use holdfast::model::id::PartitionId;
use holdfast::model::position::{Position, Span};
use holdfast::model::quality::Record;

use crate::capture;
use crate::checkers::{Violation, ensure};
use crate::truth::Truth;

/// Returns how many stated numbers were compared.
pub fn check(truth: &Truth, partition: PartitionId, record: &Record, counted: &Progress) -> Result<u64, Violation> {
    // A partition without valid results states no gaps.
    if !record.unavailable.is_empty() {
        return Ok(0);
    }
    let is_counted = |at: Position| counted.admit(Span::new(Position(at.0 - 1), at)) == NewPart::None;
    let lacking: Vec<(Position, i64)> =
        truth.made(partition).iter().filter(|(position, _)| !is_counted(*position)).copied().collect();
    let source = capture::source();
    let stated = || {
        record
            .missing
            .iter()
            .filter_map(|missing| Some((missing, missing.positions.as_ref().filter(|it| it.source == source)?.span)))
    };
    let mut numbers = 0;
    for (missing, span) in stated() {
        let here = || lacking.iter().filter(|(position, _)| span.contains(*position));
        if let Some(changes) = missing.changes {
            numbers += 1;
            let actual = here().count() as u64;
            ensure(changes == actual, "I2", || {
                format!("partition {partition}: {actual} changes are missing, but stated is {missing:?}")
            })?;
        }
        if let Some((from_ms, to_ms)) = missing.hours_ms {
            let other = here().find(|(_, at_us)| !(from_ms..to_ms).contains(&at_us.div_euclid(1_000)));
            ensure(other.is_none(), "I2", || {
                format!("partition {partition}: {other:?} is missing outside of the hours of {missing:?}")
            })?;
        }
    }
    let is_stated = |position: Position| stated().any(|(_, span)| span.contains(position));
    let without_changes = lacking.iter().find(|(position, _)| *position <= counted.top() && !is_stated(*position));
    ensure(without_changes.is_none() || record.missing_more > 0, "I2", || {
        format!("partition {partition}: {without_changes:?} is missing without a word in {record:?}")
    })?;
    Ok(numbers)
}
