//! Extremes are taken back until their candidates run out, while days close, owners crash and the store fails.

use holdfast_model::doubt::{Doubt, DoubtCode};

use super::*;

fn orders(cents: std::ops::Range<i128>, weight: i64) -> Vec<Change> {
    cents.map(|cents| Change { weight, ..Change::simple(1, cents) }).collect()
}

impl World {
    /// One group has the amounts up to `count`, and files have its rows.
    fn with_amounts(mut self, count: i128) -> Self {
        self.owner.settings.open_days = u16::MAX;
        self.count(&orders(0..count, 1));
        self.pass(50);
        self
    }

    fn count(&mut self, changes: &[Change]) {
        self.push(changes);
        (0..3).for_each(|_| self.pass(50));
    }

    /// Of the one group in hot, in all windows. `None`: it is not exact.
    fn largest(&self) -> Option<i128> {
        let mut all: BTreeSet<_> = self.exact_rows(SinkName::Hot)?.values().map(|row| row.4).collect();
        assert_eq!(all.len(), 1, "{all:?}");
        Some(all.pop_first()?.expect("an exact answer has its extreme"))
    }

    fn gaps(&self) -> Vec<Doubt> {
        self.owner.quality_statement().missing
    }
}

#[test]
fn i1_the_largest_value_is_deleted_ten_thousand_times_also_while_cold_is_unavailable() {
    let mut world = World::new(sample::catalog()).with_amounts(15_000);
    (world.owner.settings.archive_memory, world.owner.settings.snapshot_interval) = (ByteSize(1 << 20), Millis(60_000));
    let (mut left, mut unknown) = (15_000, 0);
    while left > 5_000 {
        world.store.is_away = (9_000..12_000).contains(&left);
        // One by one where the last candidates go. An emission for each would take too long.
        let short = crate::fold::extremes::review(&mut world.owner.state.fold, 0, |_| Day::MAX);
        let count = if !short.is_empty() && unknown == 0 { 1 } else { 100 };
        world.push(&orders(left - count..left, -1));
        (0..if world.store.is_away { 1 } else { 3 }).for_each(|_| world.pass(50));
        left -= count;
        match world.largest() {
            Some(largest) => assert_eq!(largest, left - 1),
            None if world.store.is_away => unknown += 1,
            None => panic!("not exact with {left} values: {:?}", world.gaps()),
        }
    }
    assert!(unknown > 10, "{unknown}");
}

#[test]
fn i6_extremes_do_not_grow_with_the_rows() {
    let [few, many] = [100, 30_000].map(|count| World::new(sample::catalog()).with_amounts(count).owner.state.fold);
    let growth = holdfast_model::codec::to_bytes(&many.snapshot()).len()
        - holdfast_model::codec::to_bytes(&few.snapshot()).len();
    assert!(growth < 5_000, "{growth}");
}

#[test]
fn candidates_are_refilled_before_they_are_used_up() {
    let mut world = World::new(sample::catalog()).with_amounts(500);
    world.count(&orders(470..500, -1));
    world.store.is_away = true;
    world.count(&orders(450..470, -1));
    assert_eq!(world.largest(), Some(449));
}

#[test]
fn i13_an_unknown_extreme_concerns_its_key_and_day_until_the_next_owner_has_found_it() {
    let mut world = World::new(sample::catalog()).with_amounts(500);
    world.store.is_away = true;
    world.count(&orders(460..500, -1));
    world.pass(1_000);
    world.restart();
    world.pass(50);
    assert_eq!((world.largest(), world.gaps().len()), (None, 2));
    for gap in world.gaps() {
        assert_eq!([1, 2].map(|key| gap.concerns(Some(&[Key::int(key)]))), [true, false]);
        assert_eq!((gap.code, gap.hours_ms), (DoubtCode::ExtremesWait, Some((1_699_916_400_000, 1_700_002_800_000))));
    }
    world.store.is_away = false;
    (0..5).for_each(|_| world.pass(50));
    assert_eq!(world.largest(), Some(459));
}

#[test]
fn rows_that_come_during_a_refill_count_in_it() {
    let mut world = World::new(sample::catalog()).with_amounts(500);
    world.now_ms += 50;
    world.push(&orders(460..500, -1));
    assert!(world.waiting.iter().any(|effect| matches!(effect, Effect::File(FileTask::Refill(_)))));
    world.count(&orders(450..460, -1));
    assert_eq!(world.largest(), Some(449));
}

#[test]
fn no_value_is_discarded_that_cannot_be_read_again_or_is_counted_as_distinct() {
    let (mut without_cold, mut upgraded) = (World::new(sample::catalog()), World::new(sample::catalog()));
    without_cold.owner.set_has_cold(false);
    upgraded.owner.state.archive = crate::archive::Archive::beginning(20_000);
    let shared = World::new(sample::catalog_of(&sample::METRIC.replace("distinct buyer_id", "distinct amount")));
    for mut world in [without_cold, upgraded, shared].map(|world| world.with_amounts(500)) {
        world.store.is_away = true;
        world.count(&orders(460..500, -1));
        assert_eq!(world.largest(), Some(459));
    }
}

#[test]
fn i1_an_archive_that_has_lost_rows_gives_no_extreme_and_its_day_stays_in_memory() {
    let mut world = World::new(sample::catalog()).with_amounts(300);
    world.count(&orders(300..500, 1));
    let file = world.owner.state.archive.files()[1].name.clone();
    world.owner.state.archive.lose(&file);
    world.count(&orders(400..500, -1));
    world.owner.settings.open_days = 0;
    (0..20).for_each(|_| world.count(&[Change { paid: false, ..Change::simple(2, 1) }]));
    assert_eq!(world.largest(), None);
    assert!(world.gaps().iter().all(|gap| gap.code == DoubtCode::ExtremesLost), "{:?}", world.gaps());
}

#[test]
fn i6_a_day_of_few_rows_with_many_distinct_values_leaves_memory() {
    let mut world = World::new(sample::catalog());
    world.owner.settings.archive_memory = ByteSize(8 << 10);
    world.count(&Vec::from_iter((0..3_000).map(|id| Change { buyer: Some(id << 16), ..Change::simple(1, 1) })));
    (0..10).for_each(|_| world.pass(50));
    assert_eq!(world.owner.state.fold.rows(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(25))]

    #[test]
    fn i1_extremes_are_right_or_not_exact(steps in prop::collection::vec((0u8..12, any::<u64>()), 1..50)) {
        let mut world = World::new(sample::catalog());
        let (mut all, mut truths) = (orders(0..1, 1), Vec::new());
        world.push(&all);
        for (kind, seed) in steps {
            world.owner.settings.candidates = 2;
            truths.push(sample::truth(&world.catalog, &all));
            let (before, from) = (all.len(), i128::from(seed % 100));
            let largest = truths[truths.len() - 1].values().find_map(|row| row.4).unwrap_or(0);
            match kind {
                0..=2 => all.extend(orders(from..from + 25, 1)),
                // Some of them have yet to come.
                3..=5 => all.extend(orders(largest - from % 9..largest + 1, -1)),
                6 => world.store.is_away = !world.store.is_away,
                7 => world.restart(),
                _ => world.pass((seed % 150) as i64),
            }
            for rows in SINKS.into_iter().filter(|_| world.waiting.is_empty()).filter_map(|it| world.exact_rows(it)) {
                prop_assert!(truths.contains(&rows), "it says exact, and never was so: {rows:?}");
            }
            if all.len() > before {
                world.push(&all[before..]);
                world.run((seed >> 50) as usize % 10);
            }
        }
        world.store.is_away = false;
        (0..30).for_each(|_| world.pass(50));
        for sink in SINKS {
            prop_assert_eq!(world.exact_rows(sink), Some(sample::truth(&world.catalog, &all)));
        }
    }
}
