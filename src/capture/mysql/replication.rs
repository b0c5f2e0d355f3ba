//! Up to which time a server has its primary's changes. Pure.
//!
//! Invariant: that time stands still while replication does, unless the server has become a primary itself.

use std::collections::VecDeque;

/// A replica says that it is not behind whenever it has applied all that it has received, so also between two packets.
const STEADY_MS: i64 = 500;
/// It says so, too, while the primary looks for the place in its log from which to send.
const FIRST_EVENT_MS: i64 = 3_000;

/// Of all channels, the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Replication {
    #[default]
    None,
    /// `None`: the user may not ask.
    Running {
        lag_ms: Option<i64>,
    },
    /// Running, with unknown lag: it reports 0 while it waits to write its relay log, as under `read_binlog_speed_limit`.
    Receiving,
    /// It reports 0 before it has asked the primary for its log.
    Connecting,
    Stopped {
        is_writable: bool,
    },
}

impl Replication {
    pub fn is_configured(self) -> bool {
        self != Self::None
    }

    pub fn is_started(self) -> bool {
        matches!(self, Self::Running { .. } | Self::Receiving | Self::Connecting)
    }

    fn is_primary(self, is_promoted: bool) -> bool {
        self == Self::None || is_promoted && self == Self::Stopped { is_writable: true }
    }

    pub fn trouble(self, is_promoted: bool) -> Option<&'static str> {
        match self {
            Self::Running { lag_ms: None } => Some(
                "the server is a replica whose lag is hidden, so the age of answers is unknown; grant the user slave monitor",
            ),
            Self::Stopped { .. } if !self.is_primary(is_promoted) => Some(
                "the server is a replica whose replication has stopped, so answers grow old; start it. If it is a primary now, \
                 turn read_only off and run `reset replica all` there (MariaDB: and grant the user slave monitor)",
            ),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub struct PrimaryTime {
    /// The latest looks at a replica: when, and the primary's time by each.
    looks: VecDeque<(i64, i64)>,
    /// Since when it is known to be connected.
    connected_ms: Option<i64>,
}

impl PrimaryTime {
    /// The server has all that its primary had committed by the returned time.
    pub fn observe(&mut self, now_ms: i64, replication: Replication, is_promoted: bool) -> Option<i64> {
        if replication == Replication::Receiving {
            return None;
        }
        let Replication::Running { lag_ms } = replication else {
            *self = Self::default();
            return replication.is_primary(is_promoted).then_some(now_ms);
        };
        let connected_ms = *self.connected_ms.get_or_insert(now_ms);
        // With a hidden lag it is only the replica's own time, and answers say so.
        self.looks.push_back((now_ms, now_ms - lag_ms.unwrap_or(0)));
        let first = self.looks.iter().rposition(|(at_ms, _)| *at_ms <= now_ms - STEADY_MS)?;
        self.looks.drain(..first);
        let is_settled = (now_ms - connected_ms).abs() >= FIRST_EVENT_MS;
        self.looks.iter().map(|(_, primary_ms)| *primary_ms).min().filter(|_| is_settled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_of_zero_counts_only_once_it_has_lasted() {
        let mut time = PrimaryTime { connected_ms: Some(0), ..PrimaryTime::default() };
        let looks = [(9_000, 0), (9_300, 8_000), (9_600, 0), (9_900, 0), (10_200, 0)];
        let times = looks.map(|(at_ms, lag)| time.observe(at_ms, Replication::Running { lag_ms: Some(lag) }, false));
        assert_eq!(times, [None, None, Some(1_300), Some(1_300), Some(9_600)]);
    }

    #[test]
    fn time_stands_still_while_a_throttled_replica_receives() {
        let (mut time, idle) = (PrimaryTime::default(), Replication::Running { lag_ms: Some(0) });
        let looks = [(1_000, idle), (2_000, Replication::Receiving), (3_000, Replication::Receiving), (4_000, idle)];
        assert_eq!(looks.map(|(at_ms, it)| time.observe(at_ms, it, false)), [None, None, None, Some(1_000)]);
    }

    #[test]
    fn a_replica_that_connects_is_believed_only_once_its_primary_has_had_time_to_send() {
        let (mut time, idle) = (PrimaryTime::default(), Replication::Running { lag_ms: Some(0) });
        let looks = [(0, idle), (2_500, idle), (3_000, idle), (4_000, Replication::Connecting)];
        assert_eq!(looks.map(|(at_ms, it)| time.observe(at_ms, it, false)), [None, None, Some(2_500), None]);
        assert_eq!([5_000, 7_500, 8_000].map(|at_ms| time.observe(at_ms, idle, false)), [None, None, Some(7_500)]);
    }

    #[test]
    fn a_stopped_replica_has_no_time_until_it_is_writable_and_promoted() {
        let time = |is_writable, is_promoted| {
            PrimaryTime::default().observe(7, Replication::Stopped { is_writable }, is_promoted)
        };
        assert_eq!(
            [time(false, false), time(true, false), time(false, true), time(true, true)],
            [None, None, None, Some(7)]
        );
    }
}
