//! Habits of people who write dates into their queries.

use proptest::prelude::*;

use super::*;

fn on(text: &str) -> Day {
    day(text.parse().expect("a date"))
}

/// What a query is expected to be on `today`, after it was asked so on these days, the first one first.
fn expected(asked: &[(&str, &str)], today: &str) -> Vec<String> {
    let history: Vec<(Day, Vec<Day>)> =
        asked.iter().rev().map(|(day, text)| (on(day), DatedText::of(text).dates)).collect();
    texts(asked.last().expect("it was asked").1, &history, on(today))
}

fn texts(text: &str, history: &[(Day, Vec<Day>)], today: Day) -> Vec<String> {
    let template = DatedText::of(text).template;
    DatedText::expected(history, today).iter().filter_map(|dates| DatedText::written(&template, dates)).collect()
}

#[test]
fn dates_move_with_the_day_as_they_did_before() {
    let week = |from: &str, to: &str| {
        format!("select x from t where window_start >= '{from}' and window_start < '{to} 00:00'")
    };
    let (monday, tuesday) = (week("2026-11-16", "2026-11-23"), week("2026-11-17", "2026-11-24"));
    let found = expected(&[("2026-11-23", &monday), ("2026-11-24", &tuesday)], "2026-11-25");
    assert_eq!(found, [week("2026-11-18", "2026-11-25")], "the last seven days");
    let month = |to: &str| week("2026-11-01", to);
    let found = expected(&[("2026-11-23", &month("2026-11-24")), ("2026-11-24", &month("2026-11-25"))], "2026-12-02");
    assert_eq!(found[0], week("2026-12-01", "2026-12-03"), "this month");
    let found = expected(&[("2026-11-23", &monday), ("2026-11-27", &monday)], "2026-11-30");
    assert_eq!(found[0], week("2026-11-23", "2026-11-30"), "last week");
}

#[test]
fn after_one_day_all_usual_habits_are_possible() {
    let found = expected(&[("2026-11-23", "select '2026-11-01'")], "2026-12-24");
    assert_eq!(found, ["select '2026-12-02'", "select '2026-12-01'", "select '2026-11-01'"]);
    assert_eq!(expected(&[("2026-11-23", "select 1")], "2026-12-24"), ["select 1"]);
}

#[test]
fn only_dates_are_taken_for_dates() {
    for text in [
        "select 'it''s 2026-11-22'",
        "select '2026-13-40'",
        "select '2026-11-2'",
        "select 'ж2026-11-22",
        "select '2026-11-22",
    ] {
        assert_eq!(DatedText::of(text), DatedText { template: text.into(), dates: vec![] }, "{text}");
    }
}

proptest! {
    #[test]
    fn on_the_day_of_asking_a_text_is_expected_as_it_was(
        before in "[a-z' ]{0,9}", dates in prop::collection::vec(0..40_000, 0..4), today in 0..40_000, text in any::<String>(),
    ) {
        let quoted: Vec<String> =
            dates.iter().map(|day| format!("'{}'", date(*day).expect("in range").format("%Y-%m-%d"))).collect();
        for text in [format!("{} {}", before.replace('\'', ""), quoted.join(" or ")), text.replace(MARK, "")] {
            let dated = DatedText::of(&text);
            let found = texts(&text, &[(today, dated.dates)], today);
            prop_assert_eq!(found, [text]);
        }
    }
}
