//! History is loaded faster than its days would leave memory by themselves.

use super::*;

/// An owner that has counted 200 days of 10 merchants, faster than cold's interval passes.
fn with_history(first_us: i64) -> (World, Vec<Change>) {
    let mut world = World::new(sample::catalog());
    let change = |row: i64| Change { at_us: Some(first_us + row / 10 * 86_400_000_000), ..Change::simple(row % 10, 5) };
    let all: Vec<Change> = (0..2_000).map(change).collect();
    for changes in all.chunks(10) {
        world.push(changes);
        // As the timer would: to emit, to close days, and to count on.
        (0..3).for_each(|_| world.pass(0));
    }
    (world, all)
}

#[test]
fn i6_a_load_of_history_closes_days_as_it_goes() {
    let (world, all) = with_history(1_700_000_000_000_000);
    assert!(world.peak < 100, "{} of 4,000 rows", world.peak);
    assert_eq!(world.exact_rows(SinkName::Cold), Some(sample::truth(&world.catalog, &all)));
}

#[test]
fn a_load_of_open_days_does_not_hurry_cold() {
    let (world, _) = with_history(NOW_MS * 1_000);
    assert_eq!((world.peak, world.exact_rows(SinkName::Cold)), (4_000, None));
}

#[test]
fn i6_a_new_metric_closes_days_as_it_goes_and_is_exact_only_in_the_end() {
    for dies_after in [3, 10, 30, usize::MAX] {
        let (mut world, all) = with_history(1_700_000_000_000_000);
        world.pass(1_000);
        world.define(&changing()[2]);
        let (truth, mut closed_meanwhile) = (sample::truth(&world.catalog, &all), false);
        for round in 0..2_000 {
            world.now_ms += 10;
            world.step(Input::Tick);
            world.run(5);
            if world.owner.state.backfill.is_complete() {
                continue;
            }
            closed_meanwhile |= !world.owner.state.closed.is_empty();
            assert!(world.exact_rows(SinkName::Hot).is_none_or(|rows| rows == truth));
            if round == dies_after {
                world.restart();
            }
        }
        assert!(closed_meanwhile);
        assert!(SINKS.into_iter().all(|sink| world.exact_rows(sink).as_ref() == Some(&truth)));
    }
}

#[test]
fn i12_history_waits_for_slow_sinks_but_only_once_for_those_that_hang() {
    let (mut world, all) = with_history(1_700_000_000_000_000);
    let earlier = |it: &Change| Change { at_us: it.at_us.map(|us| us - 300 * 86_400_000_000), ..it.clone() };
    all.iter().map(earlier).collect::<Vec<_>>().chunks(10).for_each(|changes| world.push(changes));
    assert!(world.peak < 100 && world.owner.rows_applied() < 2_100);
    world.now_ms += MOST_WAIT_MS;
    for _ in 0..1_000 {
        world.step(Input::Tick);
        world.waiting.retain(|effect| !matches!(effect, Effect::Write(..)));
        world.run(1);
    }
    assert_eq!(world.owner.rows_applied(), 4_000);
}

#[test]
fn an_empty_cache_gets_the_closed_days_only_if_they_fit_and_is_told_which_it_lacks() {
    let (mut world, all) = with_closed_days();
    let truth = sample::truth(&world.catalog, &all);
    for (capacity, fits) in [(1 << 20, true), (1_000, false)] {
        world.sinks.iter().for_each(|sink| sink.clear(PARTITION));
        world.restart();
        world.owner.set_cache_capacity(Some(capacity));
        world.run(usize::MAX);
        assert_eq!(world.exact_rows(SinkName::Cache).as_ref(), fits.then_some(&truth));
        assert_eq!(world.shows_any(SinkName::Cache, std::slice::from_ref(&truth)), Some(true));
        assert_eq!(world.exact_rows(SinkName::Hot).as_ref(), Some(&truth));
    }
}

/// A row of so many days ago.
pub(super) fn days_ago(days: i64, merchant: i64) -> Change {
    Change { at_us: Some((NOW_MS - days * 86_400_000) * 1_000), ..Change::simple(merchant, 5) }
}

#[test]
fn a_large_load_of_history_goes_to_cold_alone_and_erasure_still_reaches_what_hot_got_before() {
    let (mut world, mut all) = (World::new(sample::catalog()), vec![days_ago(30, 2)]);
    let days = world.catalog.metric_table("gmv_day").expect("it is defined").id;
    world.push(&all);
    world.pass(50);
    // Other partitions load, too.
    world.load.add(world.now_ms, 1_000_000);
    all.extend((0..50).flat_map(|day| [days_ago(day, 1), days_ago(day, 2)]));
    world.push(&all[1..]);
    let is_visible = |world: &mut World| {
        let last =
            RowPlace { source: SourceId::push("orders", 1), position: Position(world.owner.rows_applied().into()) };
        world.owner.read_state(&SinkQuery::record_only(days), Some(&last)).is_ok()
    };
    assert!(!is_visible(&mut world), "a caller waits until cold has the load");
    (0..20).for_each(|_| world.pass(50));
    assert!(is_visible(&mut world));
    world.pass(600_000);
    world.push(&all);
    all.extend_from_within(..);
    assert!(!is_visible(&mut world), "and until it has many late changes of those days");
    (0..20).for_each(|_| world.pass(50));
    assert!(is_visible(&mut world));
    let truth = sample::truth(&world.catalog, &all);
    assert_eq!(world.exact_rows(SinkName::Cold).as_ref(), Some(&truth));
    assert_eq!(world.exact_rows(SinkName::Hot), None, "to an earlier release the days are a gap");
    assert_eq!(world.shows_any(SinkName::Hot, &[truth]), Some(true));
    assert_eq!(world.read(SinkName::Hot, days).blocks.len(), 1 + 2 * 2);

    world.restart();
    world.owner.deleted_keys = Arc::new(BTreeSet::from([Key::int(2)]));
    (0..20).for_each(|_| world.pass(50));
    let left = world.read(SinkName::Hot, days).blocks.into_iter().map(|(name, _)| name.key);
    assert_eq!(Vec::from_iter(left), [Key::int(1), Key::int(1)]);
}

fn with_embedded_cache() -> World {
    World { embedded_cache: Some(MemoryCache::new(8, 1 << 24)), ..World::new(sample::catalog()) }
}

#[test]
fn i1_a_day_that_the_cache_has_freed_is_a_miss_though_an_owner_starts_from_before_it_was_omitted() {
    let mut world = with_embedded_cache();
    let (table, old) = (world.catalog.metric_table("gmv_day").expect("it is defined").id, days_ago(30, 2));
    let day = world.catalog.calendar().day_of(old.at_us.expect("it has a time"));
    let read = |world: &World| {
        let query = SinkQuery { table, keys: Some(vec![Key::int(2)]), days: day..=day };
        now(world.sink(SinkName::Cache).read(PARTITION, query)).expect("it is in memory")
    };
    let omits = |read: &SinkRead| !read.record.as_ref().expect("it was written").omitted.is_empty();
    world.push(&[old]);
    (0..20).for_each(|_| world.pass(1_000));
    world.push(&[days_ago(0, 1)]);
    (0..20).for_each(|_| world.pass(1_000));
    let before_load = world.snapshot.clone();
    assert!(before_load.is_some() && read(&world).blocks.len() == 1);

    world.load.add(world.now_ms, 1_000_000);
    for merchant in 3..8 {
        world.push(&Vec::from_iter((0..50).map(|day| days_ago(day, merchant))));
        world.pass(5);
    }
    (0..20).for_each(|_| world.pass(50));
    let found = read(&world);
    assert!(omits(&found) && found.blocks.is_empty(), "{found:?}");

    (world.snapshot, world.load) = (before_load, HistoryLoad::default());
    world.restart();
    (0..20).for_each(|_| world.pass(50));
    let found = read(&world);
    assert!(!omits(&found), "the new owner knows nothing of the load");
    assert!(found.absent.contains(day), "{found:?}");

    // An owner without a snapshot writes every block.
    world.snapshot = None;
    world.restart();
    (0..20).for_each(|_| world.pass(50));
    assert_eq!((read(&world).blocks.len(), read(&world).is_incomplete()), (1, false));
}

#[test]
fn a_load_by_merchant_reads_no_closed_day() {
    let mut world = World::new(sample::catalog());
    for merchant in 0..10 {
        world.push(&Vec::from_iter((2..40).map(|day| days_ago(day, merchant))));
        (0..5).for_each(|_| world.pass(50));
    }
    assert_eq!((world.closed, world.found), (10 * 38 * 2, 0));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(80))]

    #[test]
    fn i1_sinks_say_which_days_they_lack_though_loads_begin_and_owners_die(
        steps in prop::collection::vec((0u8..16, any::<u64>()), 1..60),
        is_cache_embedded: bool,
    ) {
        let mut world = if is_cache_embedded { with_embedded_cache() } else { World::new(sample::catalog()) };
        let (mut all, mut truths) = (Vec::new(), vec![BTreeMap::new()]);
        for (kind, seed) in steps.into_iter().chain([(0, 1)]) {
            match kind {
                0..=5 => {
                    let new = (0..seed % 9).map(|row| seed >> (row * 5));
                    let new = Vec::from_iter(new.map(|it| days_ago((it % 7) as i64, (it % 3) as i64)));
                    world.push(&new);
                    all.extend(new);
                    truths.push(sample::truth(&world.catalog, &all));
                    world.run((seed >> 50) as usize % 30);
                }
                6 => _ = world.load.add(world.now_ms, 1_000_000),
                7 | 8 => {
                    world.restart();
                    world.load = HistoryLoad::default();
                    world.owner.set_cache_capacity([None, Some(100), Some(1 << 20)][(seed % 3) as usize]);
                }
                9 => world.sinks[(seed % 3) as usize].clear(PARTITION),
                10 => world.sinks[(seed % 3) as usize].lose_last_writes(PARTITION, (seed >> 8) as usize % 4),
                _ => world.pass((seed % 300) as i64),
            }
            for sink in SINKS.into_iter().filter(|_| world.waiting.is_empty()) {
                prop_assert_ne!(world.shows_any(sink, &truths), Some(false), "{:?}", sink);
            }
        }
        (0..40).for_each(|_| world.pass(50));
        for sink in SINKS {
            prop_assert_eq!(world.shows_any(sink, &truths[truths.len() - 1..]), Some(true), "{:?}", sink);
        }
        prop_assert_eq!(world.exact_rows(SinkName::Cold), truths.pop());
    }
}

#[test]
fn i7_no_sink_sends_readers_to_a_cold_tier_that_has_no_record_yet() {
    let mut world = World::new(sample::catalog());
    let days = world.catalog.metric_table("gmv_day").expect("it is defined").id;
    world.load.add(world.now_ms, 1_000_000);
    world.push(&Vec::from_iter((0..100).map(|day| days_ago(day, 1))));
    for _ in 0..100 {
        world.now_ms += 10;
        world.step(Input::Tick);
        world.waiting.retain(|effect| !matches!(effect, Effect::Write(SinkName::Cold, _)));
        world.run(1);
    }
    assert_eq!(world.read(SinkName::Hot, days).record, None);
    world.step(Input::Written(SinkName::Cold, Err(holdfast_tiers::cold::parquet_objects::unavailable("it hangs"))));
    world.pass(20);
    assert!(world.read(SinkName::Hot, days).record.is_some());
}
