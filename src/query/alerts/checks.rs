//! Finds the due checks of an alert that can be decided, from the quality records alone. Pure.
//!
//! Invariant: a check is decided only if its windows are complete and exact. One that has a gap holds up no later one.

use std::ops::RangeInclusive;

use super::schedule::Check;
use crate::coverage::Coverage;
use crate::quality::Quality;
use crate::text::rfc3339_ms;

/// Decisions at one time, so that a backlog holds up no other alert.
pub const MOST_READY: usize = 32;
/// Checks of all alerts in one attempt. Results are read only after these are looked at, and may not stay exact for long.
const MOST_CHECKS: usize = 4_096;

/// How many checks each of so many alerts may decide in one attempt.
pub fn checks_per_attempt(alerts: usize) -> usize {
    (MOST_CHECKS / alerts).max(MOST_READY)
}

/// Why a check cannot be decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// Later checks wait, too.
    Incomplete(String),
    Inexact(String),
}

/// What is known of one check.
pub struct CheckCandidate<Q> {
    pub query: Q,
    pub coverage: Option<Coverage>,
    pub obstacle: Option<Obstacle>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct ChosenChecks<Q> {
    /// Checks in a row that have the same answer, with the query of the last.
    pub ready: Vec<(RangeInclusive<Check>, Q)>,
    /// Why the first undecided one stays so.
    pub reason: Option<String>,
    /// All up to this one have a gap, or are among the ready ones.
    pub passed: Option<Check>,
}

/// `until_ms`: up to when results must be complete, exclusive.
pub fn obstacle(quality: &Quality, until_ms: i64, now_ms: i64) -> Option<Obstacle> {
    match quality.as_of_ms {
        _ if until_ms > now_ms => Some(Obstacle::Incomplete(ends_at(until_ms))),
        None => Some(Obstacle::Incomplete(format!("results cannot be read: {}", quality.first_reason()))),
        Some(as_of_ms) if as_of_ms < until_ms - 1 => Some(Obstacle::Incomplete(format!(
            "it needs results up to {}, and they are complete up to {}",
            rfc3339_ms(until_ms),
            rfc3339_ms(as_of_ms)
        ))),
        Some(_) if !quality.exact => {
            Some(Obstacle::Inexact(format!("results are not exact: {}", quality.first_reason())))
        }
        Some(_) => None,
    }
}

pub fn ends_at(until_ms: i64) -> String {
    format!("its last window ends at {}; for results so far, give window_start no upper bound", rfc3339_ms(until_ms))
}

impl Obstacle {
    pub fn into_reason(self) -> String {
        match self {
            Self::Incomplete(reason) | Self::Inexact(reason) => reason,
        }
    }
}

/// `room`: at most so many checks are ready.
pub fn choose<Q>(
    mut due: &[Check],
    mut room: usize,
    mut look: impl FnMut(Check) -> Result<CheckCandidate<Q>, String>,
) -> ChosenChecks<Q> {
    let mut chosen = ChosenChecks { ready: Vec::new(), reason: None, passed: None };
    let mut last_coverage = None;
    while let Some((&check, later)) = due.split_first().filter(|_| room > 0) {
        let mut passed = 0;
        match look(check) {
            Ok(CheckCandidate { obstacle: Some(Obstacle::Incomplete(reason)), .. }) => {
                chosen.reason.get_or_insert(reason);
                break;
            }
            // An outage leaves many checks with one gap. Looking at each would take the processor when queries need it most.
            Ok(CheckCandidate { obstacle: Some(Obstacle::Inexact(reason)), coverage: coverage @ Some(_), .. }) => {
                let is_alike = |it: CheckCandidate<Q>| {
                    it.coverage == coverage && matches!(it.obstacle, Some(Obstacle::Inexact(_)))
                };
                passed = later.partition_point(|check| look(*check).is_ok_and(is_alike));
                chosen.reason.get_or_insert(reason);
            }
            Ok(CheckCandidate { obstacle: Some(Obstacle::Inexact(reason)), .. }) | Err(reason) => {
                chosen.reason.get_or_insert(reason);
            }
            Ok(CheckCandidate { query, coverage, .. }) => {
                let is_same = coverage.is_some() && std::mem::replace(&mut last_coverage, coverage) == coverage;
                let is_full = chosen.ready.len() >= MOST_READY;
                match chosen.ready.last_mut().filter(|(checks, _)| is_same && *checks.end() + 1 == check) {
                    Some(last) => *last = (*last.0.start()..=check, query),
                    None if is_full => break,
                    None => chosen.ready.push((check..=check, query)),
                }
                room -= 1;
            }
        }
        (chosen.passed, due) = (Some(due[passed]), &later[passed..]);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::block::MetricTableId;

    #[test]
    fn a_long_gap_costs_few_looks_and_holds_up_no_check_after_it() {
        let (due, mut looks): (Vec<Check>, _) = ((0..1_440).collect(), 0);
        let chosen = choose(&due, MOST_READY, |check| {
            looks += 1;
            let window = check / 1_430;
            let coverage = Coverage { table: MetricTableId(1), first_us: window, last_us: window, selection: 0 };
            let obstacle = match check {
                ..1_430 => Some(Obstacle::Inexact("gap".into())),
                1_430..1_435 => None,
                _ => Some(Obstacle::Incomplete("behind".into())),
            };
            Ok(CheckCandidate { query: check, coverage: Some(coverage), obstacle })
        });
        let (ready, reason) = (vec![(1_430..=1_434, 1_434)], Some("gap".into()));
        assert_eq!(chosen, ChosenChecks { ready, reason, passed: Some(1_434) });
        assert!(looks < 25, "{looks}");
    }
}
