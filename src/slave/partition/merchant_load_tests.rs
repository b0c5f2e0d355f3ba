//! A large load comes merchant by merchant, so that each part of it has all days.

use super::history::days_ago;
use super::moment::shown;
use super::*;

/// A merchant's history comes, sooner than cold's interval passes. Other partitions load, too.
fn load(world: &mut World, merchant: i64) -> Vec<Change> {
    let changes = Vec::from_iter((2..14).map(|day| days_ago(day, merchant)));
    world.load.add(world.now_ms, 1_000_000);
    world.push(&changes);
    (0..3).for_each(|_| world.pass(0));
    changes
}

fn loaded(merchants: i64) -> (World, Vec<Change>) {
    let mut world = World::new(sample::catalog());
    let all = (0..merchants).flat_map(|merchant| load(&mut world, merchant)).collect();
    (world, all)
}

fn pause(world: &mut World) {
    (0..60).for_each(|_| world.pass(50));
}

#[test]
fn four_times_the_merchants_rewrite_cold_no_more_often_and_need_no_more_memory() {
    let [few, many] = [15, 60].map(|merchants| {
        let (mut world, all) = loaded(merchants);
        assert_eq!(world.owner.rows_applied(), all.len() as u64);
        let emissions = world.cold_emissions;
        pause(&mut world);
        assert_eq!(world.exact_rows(SinkName::Cold), Some(sample::truth(&world.catalog, &all)));
        (emissions, world.peak)
    });
    assert_eq!(few, many);
}

#[test]
fn i1_the_owner_completes_cold_only_for_merchants_whose_blocks_have_not_left_memory_without_it() {
    let (mut world, mut all) = loaded(15);
    all.push(days_ago(0, 0));
    world.push(&all[all.len() - 1..]);
    let own: Vec<_> = all.iter().filter(|change| change.merchant == 0).cloned().collect();
    assert_eq!(shown(&mut world, 0), Some((sample::truth(&world.catalog, &own), true)));
    assert_eq!(shown(&mut world, 12), None);
    let table = world.catalog.metric_tables()[0].id;
    let of_all = SinkQuery { table, keys: None, days: Day::MIN..=Day::MAX };
    assert!(world.owner.changes_since_cold(&of_all).is_err());
    pause(&mut world);
    assert!(world.owner.changes_since_cold(&of_all).is_ok());
}

#[test]
fn the_owner_completes_cold_for_a_metric_whose_blocks_have_not_left_memory_without_it() {
    let unpaid = sample::METRIC.replace("= 'paid'", "<> 'paid'").replace("\"gmv\"", "\"unpaid\"");
    let mut world = World::new(sample::catalog_of_all(&[sample::METRIC, &unpaid]));
    (0..15).for_each(|merchant| _ = load(&mut world, merchant));
    world.push(&[Change { paid: false, ..days_ago(0, 12) }]);
    let [skipped, other] = ["gmv_day", "unpaid_day"].map(|name| {
        let table = world.catalog.metric_table(name).expect("it is defined").id;
        world.owner.changes_since_cold(&SinkQuery { table, keys: Some(vec![Key::int(12)]), days: Day::MIN..=Day::MAX })
    });
    assert!(skipped.is_err());
    assert_eq!(other.expect("cold lacks only what is in memory").newer.places.len(), 1);
}

#[test]
fn a_change_that_a_caller_has_seen_stays_visible_while_the_load_goes_on() {
    let mut seen = 0;
    for merchants in 1..10 {
        let (mut world, _) = loaded(merchants);
        world.push(&[days_ago(5, 0)]);
        world.pass(0);
        let position = Position(world.owner.rows_applied().into());
        let last = RowPlace { source: SourceId::push("orders", 1), position };
        let record = SinkQuery::record_only(world.catalog.metric_tables()[0].id);
        if world.owner.read_state(&record, Some(&last)).is_ok() {
            seen += 1;
            (20..23).for_each(|merchant| _ = load(&mut world, merchant));
            assert!(shown(&mut world, 0).is_some(), "after {merchants} merchants");
        }
    }
    assert!(seen > 3, "{seen}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn i1_cold_gets_the_blocks_that_left_memory_without_it_whatever_fails(
        steps in prop::collection::vec((0u8..16, any::<u64>()), 1..25),
    ) {
        let (mut world, mut all) = loaded(10);
        prop_assert!(world.owner.sinks[SinkName::Cold as usize].has_skipped());
        for (kind, seed) in steps {
            match kind {
                0..=4 => all.extend(load(&mut world, (seed % 20) as i64)),
                5..=7 => {
                    all.push(days_ago((seed % 14) as i64, (seed % 11) as i64));
                    world.push(&all[all.len() - 1..]);
                    world.run((seed >> 50) as usize % 30);
                }
                8 => world.restart(),
                9 => world.store.is_away = !world.store.is_away && seed % 2 == 0,
                10 => world.sinks[SinkName::Cold as usize].lose_last_writes(PARTITION, (seed >> 8) as usize % 4),
                11 => world.owner.snapshots.hurry(),
                _ => {
                    world.now_ms += (seed % 50) as i64;
                    world.step(Input::Tick);
                    world.run((seed >> 50) as usize % 30);
                }
            }
        }
        world.store.is_away = false;
        all.extend(load(&mut world, 0));
        pause(&mut world);
        prop_assert_eq!(world.exact_rows(SinkName::Cold), Some(sample::truth(&world.catalog, &all)));
    }
}
