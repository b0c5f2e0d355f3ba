//! What stays in the list, and what is computed together.

use std::sync::Arc;

use super::*;

const TODAY: Day = 20_000;
const NOW_MS: i64 = TODAY as i64 * DAY_MS;
const ROOMY: PrecomputeLimits = PrecomputeLimits { queries: 1_000, bytes: 1 << 20, refresh_ms: 3_600_000 };

/// One query of each of these merchants, so many days ago.
fn segment(merchants: impl IntoIterator<Item = i64>, form: u64, days_ago: Day) -> LogSegment {
    let mut segment = LogSegment::default();
    for merchant in merchants {
        let caller = Arc::new(Caller::for_tests(merchant as u64, Some(&[merchant])));
        let pattern = QueryPattern { caller, template: "q".into(), form, keys: Some(vec![Key::int(merchant)]) };
        let id = AnswerId((u128::from(form) << 64 | merchant as u128).to_le_bytes());
        let uses = QueryUses { asked: 1, served: 0, failed: 0, last_ms: NOW_MS - i64::from(days_ago) * DAY_MS };
        segment.add(id, pattern, (TODAY - days_ago, Vec::new()), uses);
    }
    segment
}

fn list_of(segments: impl IntoIterator<Item = LogSegment>) -> FrequentQueries {
    let mut list = FrequentQueries::default();
    for (number, segment) in (1..).zip(segments) {
        list.merge(&NodeName::new("a"), number, segment, &BTreeSet::new());
    }
    list
}

fn merchants(list: &FrequentQueries) -> BTreeSet<String> {
    list.list(&Caller::local(), TODAY, usize::MAX).queries.into_iter().filter_map(|query| query.keys).collect()
}

#[test]
fn a_segment_that_is_sent_twice_counts_once() {
    let mut list = list_of([segment([1], 0, 0)]);
    list.merge(&NodeName::new("a"), 1, segment([1], 0, 0), &BTreeSet::new());
    list.merge(&NodeName::new("b"), 1, segment([1], 0, 0), &BTreeSet::new());
    assert_eq!(list.list(&Caller::local(), TODAY, 9).queries[0].uses.asked, 2);
}

#[test]
fn i6_a_flood_of_new_queries_pushes_out_neither_pins_nor_habits() {
    let mut list = list_of([segment([1], 0, 90), segment([2], 0, 3), segment([2], 0, 2), segment([3], 0, 40)]);
    assert!(list.pin(1, true));
    list.merge(&NodeName::new("b"), 1, segment(100..900, 0, 0), &BTreeSet::new());
    assert!(list.trim(NOW_MS, TODAY, PrecomputeLimits { queries: 10, ..ROOMY }));
    let left = merchants(&list);
    assert!(left.len() == 10 && left.contains("1") && left.contains("2") && !left.contains("3"), "{left:?}");
    assert_eq!(list.take_obsolete().len(), 803 - 10);
}

#[test]
fn a_batch_has_one_form_and_a_failure_holds_up_no_other() {
    let mut list = list_of([segment(0..30, 1, 0), segment(0..5, 2, 0)]);
    let mut sizes = Vec::new();
    loop {
        let batch = list.next_batch((NOW_MS, TODAY), ROOMY.refresh_ms, 4, 20);
        let Some(first) = batch.first() else { break };
        assert!(batch.iter().all(|due| due.pattern.form == first.pattern.form));
        batch.iter().for_each(|due| list.computed(NOW_MS, due, None));
        sizes.push(batch.len());
    }
    sizes.sort_unstable();
    assert_eq!(sizes, [5, 10, 20]);
    assert!(!list.next_batch((NOW_MS + RETRY_MS, TODAY), ROOMY.refresh_ms, 4, 20).is_empty());
}
