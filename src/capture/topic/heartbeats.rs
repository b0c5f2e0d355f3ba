//! Decides from a connector's heartbeats until when it counts as running. Pure.
//!
//! Invariant: only a connector that has sent heartbeats, and nothing at all since they are overdue, holds answers' time back.

/// So many of the newest heartbeats show their interval.
pub const SAMPLED_HEARTBEATS: usize = 9;
/// So many may be missed.
const MISSED: i64 = 3;
/// An idle MySQL wakes Debezium only every 48 seconds, whatever the interval is.
const SHORTEST_TIMEOUT_MS: i64 = 60_000;

/// Where Debezium sends the heartbeats of the connector that fills `prefix.schema.table`.
pub fn heartbeat_topic(topic: &str) -> Option<String> {
    Some(format!("__debezium-heartbeat.{}", topic.rsplitn(3, '.').nth(2)?))
}

/// From when on the next heartbeat is overdue. `None`: there are too few to tell. All times are Unix milliseconds.
pub fn overdue_ms(mut sent_ms: Vec<i64>) -> Option<i64> {
    sent_ms.retain(|at_ms| *at_ms > 0);
    sent_ms.sort_unstable();
    let newest = &sent_ms[sent_ms.len().saturating_sub(SAMPLED_HEARTBEATS)..];
    let mut intervals: Vec<i64> = newest.windows(2).map(|pair| pair[1] - pair[0]).collect();
    intervals.sort_unstable();
    // The median, since an earlier outage is among them.
    let interval_ms = *intervals.get(intervals.len().saturating_sub(1) / 2)?;
    Some(newest.last()?.saturating_add(interval_ms.saturating_mul(MISSED).max(SHORTEST_TIMEOUT_MS)))
}

/// Has it stopped by `now_ms`? A later change shows that it runs without heartbeats.
pub fn has_stopped(overdue_ms: i64, last_change_ms: i64, now_ms: i64) -> bool {
    last_change_ms <= overdue_ms && overdue_ms < now_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_overdue_after_three_usual_intervals_and_at_least_a_minute() {
        assert_eq!(overdue_ms(vec![1_000]), None);
        assert_eq!(overdue_ms(vec![2_000, 1_000]), Some(62_000));
        assert_eq!(overdue_ms(vec![1, 9_000_000, 9_300_000, 9_600_000]), Some(10_500_000));
    }

    #[test]
    fn the_prefix_may_have_dots() {
        assert_eq!(heartbeat_topic("eu.shop.public.orders").as_deref(), Some("__debezium-heartbeat.eu.shop"));
        assert_eq!(heartbeat_topic("public.orders"), None);
    }
}
