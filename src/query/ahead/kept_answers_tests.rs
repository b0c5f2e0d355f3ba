//! Which questions are run ahead, for whom, and which leave.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};

use super::*;
use crate::model::mode::Modes;
use crate::query::quality::Quality;

const DAY_MS: i64 = 86_400_000;
const TODAY: Day = 20_000;
const NOW_MS: i64 = TODAY as i64 * DAY_MS;
const LIMITS: AheadLimits = AheadLimits { questions: 4, bytes: 1 << 20, days: 35, refresh_ms: 3_600_000 };

fn caller(token: usize) -> Arc<Caller> {
    Arc::new(Caller { is_operator: token == 0, ..Caller::for_tests(token as u64, None) })
}

fn answer(rows: usize, computed_ms: i64) -> KeptAnswer {
    let column: ArrayRef = Arc::new(Int64Array::from(vec![1; rows]));
    KeptAnswer {
        table: MetricTableId(0),
        rows: RecordBatch::try_from_iter([("n", column)]).expect("a column"),
        quality: Quality::current(Modes::default(), computed_ms),
        windows_us: 0..=1,
        computed_ms,
        day: computed_ms.div_euclid(DAY_MS) as Day,
        took: Duration::from_millis(3),
    }
}

/// Somebody asks so many days from today.
fn ask(kept: &mut KeptAnswers, days: i32, token: usize, text: &str) {
    let now_ms = NOW_MS + i64::from(days) * DAY_MS;
    kept.asked(now_ms, TODAY + days, &caller(token), &text.into(), answer(1, now_ms));
}

/// The texts that are run now, one after the other.
fn run_all(kept: &mut KeptAnswers, now_ms: i64) -> Vec<String> {
    let today = now_ms.div_euclid(DAY_MS) as Day;
    let mut texts = Vec::new();
    while let Some(due) = kept.next_due(now_ms, today) {
        kept.computed(now_ms, today, &due, Some(answer(1, now_ms)));
        texts.push(due.text.to_string());
    }
    texts
}

#[test]
fn an_answer_is_for_the_caller_and_the_text_that_it_was_computed_for() {
    let mut kept = KeptAnswers::new(LIMITS);
    ask(&mut kept, 0, 1, "select 7");
    assert!(kept.find(NOW_MS, &caller(1), "select 7").is_some());
    assert!(kept.find(NOW_MS, &caller(2), "select 7").is_none(), "another token may see other rows");
    assert!(kept.find(NOW_MS, &caller(1), "select 8").is_none());
    let seen = |token| kept.list(&caller(token)).len();
    assert_eq!((seen(1), seen(2), seen(0)), (1, 0, 1), "an operator sees all");
}

#[test]
fn yesterdays_question_is_run_with_the_dates_of_today_and_tomorrow() {
    let mut kept = KeptAnswers::new(LIMITS);
    ask(&mut kept, -2, 1, &format!("select '{}'", "2024-09-25"));
    ask(&mut kept, -1, 1, &format!("select '{}'", "2024-09-26"));
    let both = ["select '2024-09-27'", "select '2024-09-28'"];
    assert_eq!(run_all(&mut kept, NOW_MS), both);
    assert!(kept.find(NOW_MS, &caller(1), "select '2024-09-27'").is_some());
    assert!(kept.find(NOW_MS, &caller(1), "select '2024-09-26'").is_none(), "yesterday's answer has left");
    assert_eq!(run_all(&mut kept, NOW_MS + LIMITS.refresh_ms - 1), [""; 0]);
    assert_eq!(run_all(&mut kept, NOW_MS + LIMITS.refresh_ms), both, "they had grown old");
}

#[test]
fn one_text_with_two_spans_of_dates_is_two_questions() {
    let mut kept = KeptAnswers::new(LIMITS);
    for (day, spans) in [(-1, ["2024-09-01", "2024-09-19"]), (0, ["2024-09-01", "2024-09-20"])] {
        spans.iter().for_each(|from| ask(&mut kept, day, 1, &format!("select '{from}'")));
    }
    let mut asked: Vec<_> = kept.list(&caller(1)).iter().map(|(_, question)| question.asked).collect();
    asked.sort_unstable();
    assert_eq!(asked, [2, 2], "this month, and the last seven days");
}

#[test]
fn what_fails_waits_and_does_not_stand_in_the_way_of_others() {
    let mut kept = KeptAnswers::new(LIMITS);
    (0..3).for_each(|_| ask(&mut kept, -1, 1, "select 'often'"));
    ask(&mut kept, -1, 1, "select 'once'");
    let mut next = || {
        kept.next_due(NOW_MS, TODAY).map(|due| {
            kept.computed(NOW_MS, TODAY, &due, None);
            due.text.to_string()
        })
    };
    assert_eq!([next(), next(), next()], [Some("select 'often'".into()), Some("select 'once'".into()), None]);
    assert!(kept.next_due(NOW_MS + RETRY_MS, TODAY).is_some());
}

#[test]
fn i6_questions_and_answers_are_bounded_and_the_least_asked_leave_first() {
    let mut kept = KeptAnswers::new(LIMITS);
    (0..5).for_each(|_| ask(&mut kept, 0, 1, "select 'often'"));
    ask(&mut kept, 0, 1, "select 'pinned'");
    let pinned = kept.list(&caller(1)).iter().find(|(_, question)| question.asked == 1).expect("it is listed").0;
    assert!(kept.pin(pinned, true) && !kept.pin(99, true));
    (0..1_000).for_each(|n| ask(&mut kept, 0, 1, &format!("select {n}")));
    assert_eq!(kept.list(&caller(1)).len(), LIMITS.questions);
    for text in ["select 'often'", "select 'pinned'"] {
        assert!(kept.find(NOW_MS, &caller(1), text).is_some(), "{text}");
    }
    for n in 0..100 {
        let text = format!("select {n}").into();
        kept.asked(NOW_MS, TODAY, &caller(1), &text, answer(20_000, NOW_MS));
        assert!(kept.bytes() <= LIMITS.bytes + (160 << 10));
    }
    let listed = kept.list(&caller(1)).len();
    assert_eq!(run_all(&mut kept, NOW_MS + 36 * DAY_MS), ["select 'pinned'"], "nobody asked for the {listed} others");
    assert!(kept.forget(pinned) && !kept.forget(pinned));
    assert_eq!((kept.list(&caller(1)).len(), kept.bytes()), (0, 0));
}
