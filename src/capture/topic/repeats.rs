//! Notices that a connector has gone back in its database's log, and when it has caught up. Pure.
//!
//! Meanwhile rows are outdated, and one that has moved counts in both places. Repeats are counted all the same: an operator may have
//! ordered them to correct or complete the topic, and a position does not show that.
//!
//! Invariant: a change that is later than all before it is no repeat, so a log that is numbered from scratch leaves no doubt.

use serde::{Deserialize, Serialize};

use super::decode::source_position::SourcePosition;

/// In one lane. Each failover brings another.
const MOST_LOGS: usize = 32;

/// Of one lane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorRepeats(Vec<FurthestChange>);

/// Of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct FurthestChange {
    log: u64,
    place: [u64; 2],
    digest: u64,
    /// Of all changes so far, Unix milliseconds. The log is not in the order of its times.
    highest_ms: i64,
    /// Earlier changes have come again since, and this one has not.
    is_awaited: bool,
}

impl ConnectorRepeats {
    pub fn add(&mut self, SourcePosition { log, place, at_ms, digest }: SourcePosition) {
        let change = FurthestChange { log, place, digest, highest_ms: at_ms, is_awaited: false };
        let Some(furthest) = self.0.iter_mut().find(|known| known.log == log) else {
            if self.0.len() >= MOST_LOGS {
                self.0.sort_by_key(|known| (!known.is_awaited, std::cmp::Reverse(known.highest_ms)));
                self.0.pop();
            }
            return self.0.push(change);
        };
        let goes_on = place > furthest.place || place == furthest.place && !furthest.is_awaited;
        if goes_on || at_ms > furthest.highest_ms {
            *furthest = FurthestChange { highest_ms: at_ms.max(furthest.highest_ms), ..change };
        } else {
            furthest.is_awaited = digest != furthest.digest;
        }
    }

    pub fn is_repeating(&self) -> bool {
        self.0.iter().any(|furthest| furthest.is_awaited)
    }

    /// The next change is taken for a new one.
    pub fn pass(&mut self) {
        self.0.retain(|furthest| !furthest.is_awaited);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each change is its log, its offset, its time and its digest. Gives an `r` for each after which the connector repeats.
    fn repeating(changes: &[(u64, u64, i64, u64)]) -> String {
        let mut repeats = ConnectorRepeats::default();
        let add = |&(log, offset, at_ms, digest): &(u64, u64, i64, u64)| {
            repeats.add(SourcePosition { log, place: [1, offset], at_ms, digest });
            if repeats.is_repeating() { 'r' } else { '.' }
        };
        changes.iter().map(add).collect()
    }

    #[test]
    fn a_repeat_lasts_until_the_furthest_change_or_a_later_one_comes() {
        let history = [(0, 10, 5, 1), (0, 20, 5, 2), (0, 20, 5, 3)];
        assert_eq!(repeating(&[history, history].concat()), "...rr.");
        assert_eq!(repeating(&[history[1], history[0], (0, 30, 5, 4)]), ".r.");
        assert_eq!(repeating(&[history[1], history[1]]), "..");
    }

    #[test]
    fn other_logs_new_numbers_and_times_out_of_order_are_no_repeats() {
        assert_eq!(repeating(&[(0, 20, 5, 1), (1, 10, 4, 2), (0, 30, 3, 3), (0, 4, 6, 4), (0, 8, 6, 5)]), ".....");
    }
}
