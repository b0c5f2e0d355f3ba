//! The demo shop's past: paid orders that follow the rhythm of days and weeks. Pure.
//!
//! Invariant: a minute always has the same orders, so history that is sent again replaces itself.

use std::f64::consts::TAU;
use std::ops::Range;

use holdfast_model::window::Calendar;

use super::demo_details::OrderDetails;
use super::shop::{Order, Random};

pub const DAYS: i32 = 90;
pub const DAY_MS: i64 = 86_400_000;
const MINUTE_MS: i64 = 60_000;
/// On average. More would take long to load; with fewer, nothing would happen while somebody looks.
const PAID_PER_SECOND: f64 = 0.12;
/// From Monday.
const WEEKDAYS: [f64; 7] = [0.86, 0.82, 0.88, 0.95, 1.12, 1.32, 1.05];

/// Orders that are paid in a second at this time: few at night, many at noon, most in the evening and on Saturdays.
pub fn paid_per_second(at_ms: i64, calendar: &Calendar) -> f64 {
    let local_ms = calendar.local_of(at_ms * 1_000) / 1_000;
    let (day, hour) = (local_ms.div_euclid(DAY_MS), local_ms.rem_euclid(DAY_MS) as f64 / 3_600_000.0);
    let peak = |at: f64, sharpness: f64| (sharpness * ((TAU * (hour - at) / 24.0).cos() - 1.0)).exp();
    let of_day = 0.25 + 1.5 * peak(12.0, 2.5) + 1.9 * peak(19.5, 4.0);
    // 1970-01-01 was a Thursday.
    let of_week = WEEKDAYS[(day + 3).rem_euclid(7) as usize];
    let of_season = 1.0 + 0.15 * (TAU * day as f64 / 70.0).sin();
    PAID_PER_SECOND * of_day * of_week * of_season * (0.93 + 0.14 * Random(day as u64).fraction())
}

/// The orders that were paid in this time, as CSV, and their details as they are at `now_ms`.
pub fn paid_orders(span_ms: &Range<i64>, now_ms: i64, calendar: &Calendar) -> (String, OrderDetails) {
    let (mut csv, mut details) = (String::from(Order::CSV_HEADER), OrderDetails::default());
    for minute in span_ms.start.div_euclid(MINUTE_MS)..=span_ms.end.div_euclid(MINUTE_MS) {
        let (start_ms, mut random) = (minute * MINUTE_MS, Random(minute as u64));
        let count = paid_per_second(start_ms, calendar) * 60.0 * (0.5 + random.fraction()) + random.fraction();
        for index in 0..count as u64 {
            // Far below the numbers of the shop's live orders.
            let (order, at_ms) = (
                Order::placed(minute as u64 * 1_000 + index, &mut random),
                start_ms + random.below(MINUTE_MS as u64) as i64,
            );
            if span_ms.contains(&at_ms) {
                details.add_past(&order, at_ms, now_ms);
                csv.push_str(&order.paid(at_ms).csv_line());
            }
        }
    }
    (csv, details)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-23
    const MONDAY_MS: i64 = 1_795_392_000_000;

    fn orders(from_ms: i64, length_ms: i64) -> Vec<String> {
        let (csv, _) = paid_orders(&(from_ms..from_ms + length_ms), i64::MAX, &Calendar::utc());
        let mut lines: Vec<String> = csv.lines().skip(1).map(str::to_owned).collect();
        lines.sort();
        lines
    }

    #[test]
    fn evenings_sell_more_than_nights_and_saturdays_more_than_tuesdays() {
        let (hour, day) = (
            |hour: i64| orders(MONDAY_MS + hour * 3_600_000, 3_600_000).len(),
            |day: i64| orders(MONDAY_MS + day * DAY_MS, DAY_MS).len(),
        );
        assert!(hour(19) > 4 * hour(3) && 4 * day(5) > 5 * day(1));
    }

    #[test]
    fn history_has_the_same_orders_however_it_is_cut() {
        let mut parts = [orders(MONDAY_MS, 1_234_567), orders(MONDAY_MS + 1_234_567, 2_000_000)].concat();
        parts.sort();
        assert_eq!(parts, orders(MONDAY_MS, 3_234_567));
    }
}
