use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::{Key, Tip};
use holdfast_model::metric::MetricTable;
use holdfast_model::quality::EMISSION_BITS;
use proptest::prelude::*;

use super::*;
use crate::fixture::catalog;
use crate::quality::PartitionEvidence;

const ONLY: PartitionId = PartitionId(0);
const NOBODY: [SubscriptionId; 0] = [];

fn table(name: &str) -> Arc<MetricTable> {
    let catalog = catalog();
    catalog.metric_table(name).or(catalog.row_table(name)).expect("it is defined").clone()
}

fn record((epoch, state): OwnerStateId, as_of_ms: i64) -> Record {
    let (version, base) = (Tip::new(epoch, state << EMISSION_BITS), Tip::default());
    Record { version, base, as_of_ms, ..Record::default() }
}

/// `merchant`: `None` for all.
fn reads(name: &str, merchant: Option<i64>, record: Record) -> Reads {
    let mut reads = Reads::default();
    reads.set_as_of(Some(record.as_of_ms));
    let evidence = PartitionEvidence { partition: ONLY, served_by: None, record: Some(record.into()), caveat: None };
    reads.add(&table(name), (merchant.map(|it| [Key::int(it)]).as_ref().map(|it| &it[..]), 1), [&evidence]);
    reads
}

/// An owner, and a query node that hears of it.
struct Stage {
    watches: Watches,
    owner: RecentChanges,
    gaps: Vec<Doubt>,
    archive_gaps: Vec<Doubt>,
    now_ms: i64,
}

impl Stage {
    fn new() -> Self {
        let (watches, gaps, archive_gaps) = Default::default();
        Self { watches, owner: RecentChanges::starting_at((1, 10)), gaps, archive_gaps, now_ms: 1_000 }
    }

    fn record(&self) -> Record {
        Record { missing: self.gaps.clone(), ..record(self.owner.last(), self.now_ms) }
    }

    fn answer(&mut self, id: SubscriptionId, name: &str, merchant: Option<i64>) -> bool {
        self.watches.watch(id, reads(name, merchant, self.record()), [self.now_ms; 2])
    }

    fn sell(&mut self, name: &str, merchant: i64) {
        self.owner.add_state([TableKey::new(TableKey::table_of(&table(name)), &Key::int(merchant))]);
    }

    fn poll(&mut self) -> Vec<SubscriptionId> {
        self.now_ms += 200;
        let (changes, archive_gaps) = (self.owner.since(self.watches.known(ONLY)), self.archive_gaps.clone());
        let news = OwnerChanges { record: self.record().into(), archive_gaps, changes };
        let mut outdated = self.watches.update(ONLY, Some(news), self.now_ms);
        outdated.sort_unstable();
        outdated
    }

    fn as_of_ms(&mut self, id: SubscriptionId) -> Option<i64> {
        self.watches.as_of_ms(id, self.now_ms)
    }
}

#[test]
fn a_sale_outdates_only_the_answers_of_its_merchant_and_table() {
    let mut stage = Stage::new();
    for (id, name, merchant) in
        [(1, "gmv_day", Some(7)), (2, "gmv_day", Some(8)), (3, "gmv_day", None), (4, "orders", Some(7))]
    {
        assert!(stage.answer(id, name, merchant));
    }
    assert_eq!(stage.poll(), NOBODY);
    stage.sell("gmv_day", 7);
    assert_eq!(stage.poll(), [1, 3]);
    assert_eq!((stage.as_of_ms(1), stage.as_of_ms(2)), (Some(1_000), Some(1_400)));
    stage.sell("orders", 7);
    assert_eq!(stage.poll(), [4]);
}

#[test]
fn a_sale_between_a_read_and_its_watch_is_not_missed() {
    for is_polled in [false, true] {
        let mut stage = Stage::new();
        let early = reads("gmv_day", Some(7), stage.record());
        if is_polled {
            stage.poll();
        }
        stage.sell("gmv_day", 7);
        if is_polled {
            stage.poll();
        }
        let holds = stage.watches.watch(1, early, [stage.now_ms; 2]);
        assert_eq!((holds, stage.poll()), if is_polled { (false, vec![]) } else { (true, vec![1]) });
        assert_eq!(stage.as_of_ms(1), Some(1_000));
    }
}

#[test]
fn another_owner_outdates_everything() {
    let mut stage = Stage::new();
    stage.answer(1, "gmv_day", Some(7));
    stage.poll();
    stage.owner = RecentChanges::starting_at((2, 0));
    assert_eq!(stage.poll(), [1]);
    assert!(!stage.watches.watch(1, reads("gmv_day", Some(7), record((1, 10), 1_000)), [1_400; 2]), "a sink is behind");
    assert!(stage.answer(1, "gmv_day", Some(7)));
}

#[test]
fn a_gap_outdates_the_answers_that_it_concerns_when_it_opens_and_closes() {
    let mut stage = Stage::new();
    for (id, name, merchant) in [(1, "gmv_day", 7), (2, "gmv_day", 8), (3, "visits_hour", 7), (4, "orders", 8)] {
        stage.answer(id, name, Some(merchant));
    }
    stage.poll();
    stage.gaps.push(Doubt::new(DoubtCode::Shed, "orders").lacking(2).only_of([&Key::int(7)]));
    assert_eq!(stage.poll(), [1]);
    assert!(stage.answer(1, "gmv_day", Some(7)));
    stage.gaps.clear();
    assert_eq!(stage.poll(), [1]);
    stage.archive_gaps.push(Doubt::new(DoubtCode::Shed, "orders"));
    assert_eq!(stage.poll(), [4]);
}

#[test]
fn an_answer_is_outdated_when_it_becomes_delayed_and_when_that_ends() {
    let mut stage = Stage::new();
    stage.answer(1, "gmv_day", Some(7));
    stage.poll();
    assert_eq!(stage.watches.update(ONLY, None, 1_200 + DELAYED_MS), NOBODY);
    stage.now_ms = 1_201 + DELAYED_MS;
    assert_eq!(stage.watches.update(ONLY, None, stage.now_ms), [1]);
    assert!(stage.watches.watch(1, reads("gmv_day", Some(7), record((1, 10), 1_200)), [stage.now_ms; 2]));
    assert_eq!(stage.poll(), [1]);
}

#[test]
fn an_answer_whose_partition_is_never_heard_of_grows_old() {
    let mut stage = Stage::new();
    stage.answer(1, "gmv_day", Some(7));
    assert_eq!(stage.watches.as_of_ms(1, 1_001 + DELAYED_MS), Some(1_000));
    assert!(stage.watches.is_outdated(1));
}

#[test]
fn without_the_owner_a_later_state_in_a_sink_outdates_everything() {
    let mut stage = Stage::new();
    stage.answer(1, "gmv_day", Some(7));
    stage.poll();
    let mut hear = |state, as_of_ms| {
        let news = stage.watches.news_of_sink(ONLY, record((1, state), as_of_ms).into());
        (stage.watches.update(ONLY, news, 5_000), stage.watches.as_of_ms(1, 5_000))
    };
    assert_eq!(hear(9, 2_000), (vec![], Some(1_200)));
    assert_eq!(hear(10, 3_000), (vec![], Some(3_000)));
    assert_eq!(hear(11, 4_000), (vec![1], Some(3_000)));
}

#[test]
fn a_read_that_was_rolled_back_does_not_hold() {
    let holds = |is_rolled_back| {
        let record = Record { is_rolled_back, ..record((1, 10), 900) };
        Watches::default().watch(1, reads("orders", Some(7), record), [1_000; 2])
    };
    assert_eq!([false, true].map(holds), [true, false]);
}

#[test]
fn i6_a_subscription_that_ends_leaves_nothing() {
    let mut stage = Stage::new();
    stage.answer(1, "gmv_day", Some(7));
    stage.answer(1, "orders", None);
    stage.poll();
    stage.watches.forget(1);
    assert!(!stage.watches.is_wanted(ONLY));
    assert!(stage.watches.topics.is_empty() && stage.watches.answers.is_empty() && stage.watches.partitions.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Sales, polls, takeovers, and answers from sinks that are behind, in any order.
    #[test]
    fn i1_no_sale_is_missed_and_no_as_of_is_claimed_that_an_answer_lacks(steps in prop::collection::vec((0..8, 0..3usize), 1..40)) {
        let mut stage = Stage::new();
        // Each state with the number of merchant 0's sales in it; and when these were made.
        let (mut states, mut sold_ms) = (vec![(stage.record(), 0)], Vec::new());
        let mut answer = (stage.answer(1, "gmv_day", Some(0)), 0);
        for (step, number) in steps.into_iter().chain([(3, 0)]) {
            stage.now_ms += 1;
            match step {
                0..=2 => {
                    stage.sell("gmv_day", number as i64);
                    sold_ms.extend((number == 0).then_some(stage.now_ms));
                }
                3 | 4 => drop(stage.poll()),
                5 => stage.owner = RecentChanges::starting_at((stage.owner.last().0 + 1, 0)),
                _ => {
                    let (record, sales) = states[states.len().saturating_sub(1 + number)].clone();
                    answer = (stage.watches.watch(1, reads("gmv_day", Some(0), record), [stage.now_ms; 2]), sales);
                }
            }
            states.push((stage.record(), sold_ms.len()));
            let as_of_ms = stage.as_of_ms(1).expect("every read has a record");
            prop_assert!(sold_ms.iter().filter(|at_ms| **at_ms <= as_of_ms).count() <= answer.1);
        }
        prop_assert!(answer.1 == sold_ms.len() || !answer.0 || stage.watches.is_outdated(1));
    }
}
