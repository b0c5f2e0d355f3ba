//! Says when pushed rows came. Pure.
//!
//! Invariant: later rows have a higher arrival, also after a gate whose clock was ahead, as far as kv has its rows.

use holdfast_model::arrival::{Arrival, Turn};

const NS_OF_MS: i64 = 1_000_000;

#[derive(Debug, Default)]
pub struct ArrivalClock {
    last: Arrival,
}

impl ArrivalClock {
    /// kv has rows that came then, Unix milliseconds.
    pub fn seen(&mut self, at_ms: i64) {
        self.last = self.last.max(at_ms.saturating_add(1).saturating_mul(NS_OF_MS));
    }

    /// What a later gate must have `seen`, Unix milliseconds.
    pub fn last_ms(&self) -> i64 {
        self.last / NS_OF_MS
    }

    /// The arrival of the first of these rows. The others follow it.
    pub fn next(&mut self, now_ms: i64, rows: u32) -> Arrival {
        let first = self.last.saturating_add(1).max(now_ms.saturating_mul(NS_OF_MS));
        self.last = first.saturating_add(i64::from(rows));
        first
    }
}

/// Gives their turns to requests that say as of when they are, and belong to no load.
#[derive(Debug, Default)]
pub struct TurnClock {
    next: i64,
}

impl TurnClock {
    pub fn next(&mut self, now_ms: i64, rows: usize) -> Turn {
        let first = self.next.max(Turn::at(now_ms, 0).first);
        self.next = first + rows as i64;
        Turn { first, line: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_rows_come_later_whatever_the_clock_says() {
        let mut clock = ArrivalClock::default();
        let first = clock.next(5, 3);
        assert_eq!((first, clock.next(5, 1)), (5_000_000, 5_000_004));
        clock.seen(7);
        assert!(clock.next(6, 1) > 8_000_000, "an earlier gate was ahead");
        assert_eq!(clock.next(20, 1), 20_000_000);
    }
}
