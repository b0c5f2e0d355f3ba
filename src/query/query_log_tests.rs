//! The query log: what is counted together, who sees it, and what leaves.

use super::*;

const DAY_MS: i64 = 86_400_000;

fn caller(token: usize, is_operator: bool) -> Arc<Caller> {
    Arc::new(Caller { is_operator, ..Caller::for_tests(token as u64, None) })
}

/// Asks at this time for a form that took this many milliseconds.
fn ask(log: &QueryLog, now_ms: i64, caller: &Arc<Caller>, form: u64, took_ms: u64) {
    let answered = AnsweredQuery {
        caller,
        form: &QueryForm { text: format!("form {form}").into(), hash: form },
        text: &format!("text {took_ms}").into(),
        days: AskedDays { count: Some(took_ms as u32), recent: None },
        took: Duration::from_millis(took_ms),
        read_bytes: 10,
        is_exact: took_ms > 5,
    };
    log.record(now_ms, answered);
}

fn forms(found: &[LoggedQuery]) -> Vec<&str> {
    found.iter().map(|query| &*query.form).collect()
}

#[test]
fn queries_of_one_form_and_caller_are_counted_together() {
    let (log, shop) = (QueryLog::new(100, 0), caller(1, false));
    ask(&log, 1_000, &shop, 1, 5);
    ask(&log, 3_000, &shop, 1, 9);
    ask(&log, 2_000, &shop, 1, 7);
    ask(&log, 2_000, &shop, 2, 30);
    let found = log.list(&shop);
    assert_eq!(forms(&found), ["form 2", "form 1"], "what took the most time comes first");
    let one = &found[1];
    assert_eq!((one.asked, one.exact, one.last_asked_ms, one.read_bytes, one.days), (3, 2, 3_000, 30, Some(9)));
    assert_eq!((one.took, one.slowest), (Duration::from_millis(21), Duration::from_millis(9)));
    assert_eq!(one.example.as_deref(), Some("text 7"));
}

#[test]
fn a_caller_sees_its_own_queries_and_an_operator_all() {
    let log = QueryLog::new(100, 0);
    let (one, namesake, operator) = (caller(1, false), caller(2, false), caller(3, true));
    ask(&log, 0, &one, 1, 10);
    ask(&log, 0, &namesake, 1, 20);
    ask(&log, 0, &namesake, 2, 30);
    assert_eq!(forms(&log.list(&one)), ["form 1"]);
    assert_eq!(forms(&log.list(&namesake)), ["form 2", "form 1"]);
    assert_eq!(forms(&log.list(&operator)), ["form 2", "form 1", "form 1"]);
}

#[test]
fn i6_the_least_used_leave_first_and_the_number_of_entries_is_bounded() {
    for (entries, kept) in [(0, 0), (1, 1), (5, 5), (100, 96)] {
        let (log, shop) = (QueryLog::new(entries, 0), caller(1, true));
        (0..10_000).for_each(|form| ask(&log, 0, &shop, form, 1));
        assert_eq!(log.list(&shop).len(), kept, "of {entries}");
    }
    let (log, shop) = (QueryLog::new(PARTS * 2, 0), caller(1, true));
    // One was asked often, long ago; one is asked a few times a day; and every day has a hundred that never come again.
    (0..100).for_each(|_| ask(&log, 0, &shop, 1, 1));
    for day in 1..=20 {
        (0..3).for_each(|_| ask(&log, day * DAY_MS, &shop, 2, 1));
        (0..100).for_each(|other| ask(&log, day * DAY_MS + 1, &shop, 1_000 * day as u64 + other, 1));
    }
    let found = log.list(&shop);
    assert!(forms(&found).contains(&"form 2") && !forms(&found).contains(&"form 1"), "{:?}", forms(&found));
}

#[test]
fn a_text_that_is_too_long_is_no_example() {
    let (log, shop) = (QueryLog::new(10, 0), caller(1, true));
    ask(&log, 0, &shop, 1, 5);
    let form = QueryForm { text: "form 1".into(), hash: 1 };
    let (days, took) = (AskedDays { count: None, recent: None }, Duration::ZERO);
    let text = &"x".repeat(EXAMPLE_BYTES + 1).into();
    let long = AnsweredQuery { caller: &shop, form: &form, text, days, took, read_bytes: 0, is_exact: true };
    log.record(0, long);
    let found = log.list(&shop);
    assert_eq!((found[0].asked, found[0].example.as_deref(), found[0].days), (2, Some("text 5"), None));
}
