//! Merged quality: what may not be exact is never called exact.

use holdfast_model::id::Tip;
use holdfast_model::quality::Unavailable;
use proptest::prelude::*;

use super::*;

const HOUR_MS: i64 = 3_600_000;

const ASKED: QueryScope<'static> = QueryScope {
    is_by_key: false,
    plan: None,
    is_of_all_windows: false,
    is_unconfirmed: false,
    metric_table: "gmv_hour",
    table: "orders",
    source: None,
    keys: None,
    from_ms: 0,
    to_ms: 10 * HOUR_MS,
    beside_ms: 0,
};

fn gap(table: &str, hours_ms: Option<(i64, i64)>, changes: Option<u64>) -> Doubt {
    Doubt::new(DoubtCode::Shed, table).during(hours_ms).lacking(changes)
}

fn record(as_of_ms: i64) -> Record {
    Record { version: Tip::new(1, 1), base: Tip::default(), as_of_ms, ..Record::default() }
}

fn evidence(record: Option<Record>) -> PartitionEvidence {
    let served_by = Some(ServedBy::Cache);
    PartitionEvidence { partition: PartitionId(7), served_by, record: record.map(Arc::new), caveat: None }
}

fn quality(evidence: &[PartitionEvidence]) -> Quality {
    Quality::of(evidence, ASKED, Modes::default(), 10_000)
}

#[test]
fn rows_without_a_time_are_missed_only_over_all_windows() {
    let missing = vec![Doubt::new(DoubtCode::ViewRowsWithoutTime, "orders")];
    let read = [evidence(Some(Record { missing, ..record(9_000) }))];
    assert!(quality(&read).exact);
    assert!(!Quality::of(&read, QueryScope { is_of_all_windows: true, ..ASKED }, Modes::default(), 10_000).exact);
}

#[test]
fn as_of_is_that_of_the_oldest_partition_and_the_newest_is_stated_too() {
    let found = quality(&[evidence(Some(record(4_000))), evidence(Some(record(9_500)))]);
    assert!(found.exact);
    assert_eq!((found.as_of_ms, found.as_of_newest_ms), (Some(4_000), Some(9_500)));
    assert_eq!((found.age_ms, found.served_by), (Some(6_000), vec![ServedBy::Cache]));
}

#[test]
fn a_caller_of_one_merchant_does_not_learn_how_many_changes_others_lack() {
    let some = Record { missing: vec![gap("orders", None, Some(3))], ..record(1) };
    let mut found = quality(&[evidence(Some(some))]);
    assert!(found.check(QualityRequirement { max_missing: Some(3), ..QualityRequirement::default() }).is_ok());
    found.hide_counts();
    assert_eq!((found.exact, found.missing_changes, found.missing[0].changes), (false, 0, None));
    let error = found.check(QualityRequirement { max_missing: Some(3), ..QualityRequirement::default() });
    assert!(error.expect_err("nobody says how many").to_string().contains("an unknown number"));
}

#[test]
fn gaps_of_other_tables_and_other_hours_do_not_matter_and_unknown_ones_do() {
    let with = |gap| Record { missing: vec![gap], ..record(1) };
    let exact = |gap| quality(&[evidence(Some(with(gap)))]).exact;
    assert!(exact(gap("other", None, Some(1))));
    assert!(!exact(gap("", None, None)), "it may be of any table");
    assert!(exact(gap("orders", Some((10 * HOUR_MS, 11 * HOUR_MS)), Some(1))));
    assert!(exact(gap("orders", Some((-3 * HOUR_MS, -HOUR_MS)), Some(1))));
    assert!(exact(gap("orders", Some((-HOUR_MS, 0)), Some(1))), "it ended before");
    assert!(!exact(gap("orders", Some((9 * HOUR_MS, 10 * HOUR_MS)), Some(1))));
    assert!(!exact(gap("orders", None, None)));
    let found =
        quality(&[evidence(Some(with(gap("orders", None, None)))), evidence(Some(with(gap("orders", None, Some(3)))))]);
    assert_eq!((found.missing_changes, found.missing.len(), found.missing_unknown), (3, 2, true));
    let more = quality(&[evidence(Some(Record { missing_more: 2, ..record(1) }))]);
    assert_eq!((more.exact, more.missing_more), (false, 2));
}

#[test]
fn an_unmet_requirement_is_an_error_with_the_reason() {
    let told = |quality: &Quality, demand| match quality.check(demand) {
        Err(QueryError::QualityNotMet(reason)) => reason,
        other => panic!("{other:?}"),
    };
    let with_gap = quality(&[evidence(Some(Record { missing: vec![gap("orders", None, Some(3))], ..record(1_000) }))]);
    let any = QualityRequirement::default();
    assert_eq!(with_gap.check(any), Ok(()));
    assert!(told(&with_gap, QualityRequirement { exact: true, ..any }).contains("shed"));
    assert_eq!(with_gap.check(QualityRequirement { max_missing: Some(3), max_age_ms: Some(9_000), ..any }), Ok(()));
    assert!(told(&with_gap, QualityRequirement { max_missing: Some(2), ..any }).starts_with("3 changes are missing"));
    assert!(told(&with_gap, QualityRequirement { max_age_ms: Some(8_999), ..any }).contains("9000 ms old"));
    let nothing = quality(&[evidence(None)]);
    assert!(!nothing.exact && nothing.as_of_ms.is_none());
    assert!(nothing.check(QualityRequirement { max_age_ms: Some(u64::MAX), ..any }).is_err());
    let uncounted = quality(&[evidence(Some(Record { missing: vec![gap("orders", None, None)], ..record(1) }))]);
    assert!(uncounted.check(QualityRequirement { max_missing: Some(u64::MAX), ..any }).is_err());
}

#[test]
fn unavailable_parts_are_named_by_their_days_and_have_an_unknown_size() {
    let lacking = |days| {
        let caveat = Some(Caveat { reason: "evicted".into(), days, cold_trouble: None });
        quality(&[PartitionEvidence { caveat, ..evidence(Some(record(1))) }])
    };
    let mut days = Days::from(20_414..=20_414);
    days.add(20_416..=20_417);
    for (days, names) in [
        (days, vec!["gmv_hour 2025-11-22, partition 7", "gmv_hour 2025-11-24 to 2025-11-25, partition 7"]),
        ((Day::MIN..=20_414).into(), vec!["gmv_hour until 2025-11-22, partition 7"]),
        ((20_414..=Day::MAX).into(), vec!["gmv_hour from 2025-11-22 on, partition 7"]),
        ((Day::MIN..=Day::MAX).into(), vec!["gmv_hour, partition 7"]),
        (Days::default(), vec!["gmv_hour, partition 7"]),
    ] {
        let found = lacking(days);
        assert_eq!(found.unavailable.iter().map(|part| part.what.as_str()).collect::<Vec<_>>(), names);
        assert!(!found.exact && found.as_of_ms.is_some());
        let any_age = QualityRequirement { max_age_ms: Some(u64::MAX), ..QualityRequirement::default() };
        assert_eq!(found.check(any_age), Ok(()), "the rest is answered");
        assert!(
            found.check(QualityRequirement { max_missing: Some(u64::MAX), ..QualityRequirement::default() }).is_err()
        );
        assert!(found.check(QualityRequirement { exact: true, ..QualityRequirement::default() }).is_err());
    }
}

proptest! {
    #[test]
    fn i1_one_caveat_or_gap_anywhere_makes_the_answer_inexact(
        flaws in prop::collection::vec(prop::option::weighted(0.2, 0..5u8), 1..8),
    ) {
        let parts: Vec<_> = flaws.iter().map(|flaw| {
            let mut one = evidence(Some(record(5)));
            let known = record(5);
            match flaw {
                None => {}
                Some(0) => one.record = None,
                Some(1) => one.caveat = Some("emission under way".into()),
                Some(2) => one.record = Some(Arc::new(Record { missing_more: 1, ..known })),
                Some(3) => one.record = Some(Arc::new(Record { missing: vec![gap("orders", None, None)], ..known })),
                Some(_) => {
                    let unavailable = vec![Unavailable { what: "gmv_day".into(), reason: "bypass".into() }];
                    one.record = Some(Arc::new(Record { unavailable, ..known }));
                }
            }
            one
        }).collect();
        prop_assert_eq!(quality(&parts).exact, flaws.iter().all(Option::is_none));
    }
}

#[test]
fn i15_results_from_the_future_have_no_age() {
    let found = quality(&[evidence(Some(record(9_500))), evidence(Some(record(HOUR_MS)))]);
    assert_eq!((found.exact, found.age_ms), (false, None));
    assert!(found.check(QualityRequirement { max_age_ms: Some(5_000), ..QualityRequirement::default() }).is_err());
}
