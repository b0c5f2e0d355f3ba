//! The days that a condition can match, against its value at each half hour.

use arrow::array::{Int64Array, RecordBatch};
use proptest::prelude::*;

use super::*;
use crate::fixture::{DEFINITIONS, HOUR_US, NOW_MS, catalog_of};
use crate::settings::Settings;
use crate::sql::plan_cache::{PlanCache, PreparedQuery};
use crate::sql::pruning::Scan;

/// 2026-11-22
const TODAY: Day = 20_779;

fn bound(table: &str, condition: &str, calendar: &Calendar) -> (Arc<PreparedQuery>, Scan) {
    let definitions = DEFINITIONS.replace(r#"at = "timestamp", seconds"#, r#"at = "date", seconds"#);
    let plans = PlanCache::new(Arc::new(catalog_of(&definitions, calendar.clone())), &Settings::for_tests());
    let prepared = plans.prepare(&format!("select * from {table} where {condition}")).expect(condition);
    let context = EvaluationContext::new(&prepared.params, NOW_MS * 1_000, calendar);
    let scan = prepared.bind(&context).expect(condition).scan;
    (prepared, scan)
}

#[test]
fn a_condition_selects_its_days_however_it_is_written() {
    let calendar = Calendar::new("Europe/Berlin").expect("a zone");
    let (november, all) = (TODAY - 21..=TODAY + 8, Day::MIN..=Day::MAX);
    for (condition, expected) in [
        ("date(window_start) = '2026-11-22'", TODAY..=TODAY),
        ("date(window_start) = current_date - 1", TODAY - 1..=TODAY - 1),
        ("date(window_start at time zone 'Asia/Tokyo') = '2026-11-22'", TODAY - 1..=TODAY),
        ("window_start in ('2026-11-20', '2026-11-22')", TODAY - 2..=TODAY),
        ("to_char(window_start, 'YYYY-MM') = '2026-11'", november.clone()),
        ("date_trunc('month', window_start) = '2026-11-01'", november.clone()),
        ("year(window_start) = 2026 and month(window_start) = 11", november),
        ("datediff(current_date, window_start) < 7", TODAY - 6..=Day::MAX),
        ("not (window_start < '2026-11-22')", TODAY..=Day::MAX),
        ("(window_start = '2026-11-20' and orders > 1) or window_start = '2026-11-21'", TODAY - 2..=TODAY - 1),
        (
            "window_start >= '2026-11-17' and window_start < '2026-11-26' and dayname(window_start) = 'Sunday'",
            TODAY..=TODAY,
        ),
        ("window_start = '2026-11-20' or orders > 1", all.clone()),
        ("hour(window_start) = 9", all.clone()),
        ("to_char(window_start, 'DD.MM.YYYY') = '22.11.2026'", all),
    ] {
        assert_eq!(bound("gmv_hour", condition, &calendar).1.days, expected, "{condition}");
    }
    assert!(bound("gmv_hour", "year(window_start) = 2026 and year(window_start) = 2025", &calendar).1.is_empty());
    assert_eq!(bound("visits", "at >= '2026-11-22'", &calendar).1.days, TODAY..=Day::MAX, "a column of dates");
    let untimed = bound("orders", "paid_at is null or date(paid_at) = '2026-11-22'", &calendar);
    assert_eq!(untimed.1.days, Day::MIN..=Day::MAX, "rows without a time are of no day");
}

/// Around the end of summer time in 2010, which St. John's had at one minute past midnight.
fn condition() -> impl Strategy<Value = String> {
    let time = prop::sample::select(vec![
        "window_start",
        "(window_start + interval '5 hours')",
        "(window_start + interval '2 days')",
        "(window_start + interval '1 month')",
        "date_trunc('week', window_start)",
        "(window_start at time zone 'America/St_Johns')",
        "(window_start at time zone 'Antarctica/Troll')",
        "convert_tz(window_start, 'Europe/Berlin', 'Australia/Sydney')",
    ]);
    let operator = prop::sample::select(vec!["=", "<>", "<", "<=", ">", ">="]);
    let comparison = (time, operator, 10..12u32, 1..29u32, 0..11).prop_map(|(time, operator, month, day, form)| {
        let date = format!("2010-{month}-{day:02}");
        match form {
            0 => format!("{time} {operator} '{date} 12:00'"),
            1 => format!("date({time}) {operator} '{date}'"),
            2 => format!("to_char({time}, 'YYYY-MM-DD') {operator} '{date}'"),
            3 => format!("to_char({time}, 'YYYY-MM-DD HH24') {operator} '{date} 23'"),
            4 => format!("year({time}) = 2010 and month({time}) {operator} {month}"),
            5 => format!("day({time}) {operator} {day}"),
            6 => format!("datediff('{date}', {time}) {operator} 3"),
            7 => format!("date({time}) in ('{date}', '2010-11-06', null)"),
            8 => format!("{time} between '{date}' and '2010-11-07'"),
            9 => format!("hour({time}) {operator} {day}"),
            _ => format!("merchant_id + 0 {operator} {day}"),
        }
    });
    comparison.prop_recursive(2, 4, 2, |inner| {
        (inner.clone(), inner, 0..3).prop_map(|(one, other, form)| match form {
            0 => format!("({one}) and ({other})"),
            1 => format!("({one}) or ({other})"),
            _ => format!("not ({one})"),
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn i1_no_day_with_a_matching_row_is_left_out(
        condition in condition(),
        zone in prop::sample::select(vec!["UTC", "Europe/Berlin", "America/St_Johns", "America/Santiago", "Antarctica/Troll"]),
    ) {
        let calendar = Calendar::new(zone).expect("a zone");
        let (prepared, scan) = bound("gmv_hour", &condition, &calendar);
        let context = EvaluationContext::new(&prepared.params, 0, &calendar);
        // From 2010-08-22 on.
        let times: Vec<i64> = (0..120 * 48).map(|half| 14_843 * 24 * HOUR_US + half * HOUR_US / 2).collect();
        let columns: [(&str, ArrayRef); 2] = [
            ("time", Arc::new(TimestampMicrosecondArray::from(times.clone()))),
            ("key", Arc::new(Int64Array::from_iter_values((0..120 * 48).map(|row| row % 31)))),
        ];
        let rows = RecordBatch::try_from_iter(columns).expect("two columns");
        let conditions = prepared.plan.day_filter.iter().chain(&prepared.plan.filter);
        let met: Vec<_> = conditions.map(|it| it.evaluate_filter(&rows, &context).expect("it cannot fail")).collect();
        for (_, at_us) in times.iter().enumerate().filter(|(row, _)| met.iter().all(|met| met.value(*row))) {
            prop_assert!(scan.windows_us.contains(at_us) && scan.days.contains(&calendar.day_of(*at_us)), "{at_us}: {scan:?}");
        }
    }
}
