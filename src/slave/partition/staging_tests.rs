//! A metric changes, while rows come, owners die and cold fails. Whenever cold's record names a copy, that has the truth.

use holdfast_model::staged_copy;

use super::*;

/// `None`: the record does not name the copies of all tables of `changed`, or has doubts about them.
fn copied_rows(world: &World, changed: &Catalog) -> Option<BTreeMap<RowName, RowValues>> {
    let mut blocks = Vec::new();
    for table in changed.metric_tables() {
        let mut read = world.read(SinkName::Cold, staged_copy::id_of(table.id));
        read.drop_superseded();
        let record = read.record.as_ref().filter(|_| read.is_covered())?;
        if !record.with_doubts_of(record.staged_copy(table.id)?).is_complete() {
            return None;
        }
        blocks.extend(read.blocks.into_iter().map(|(name, block)| (BlockKey { table: table.id, ..name }, block)));
    }
    Some(sample::read(changed, blocks.iter().map(|(name, block)| (name, &block.rows))))
}

/// Its owner has computed the changed metric.
fn staged_world() -> (World, Vec<Change>) {
    let (mut world, all) = with_closed_days();
    world.cluster_version = ClusterVersion::NEWEST;
    world.pass(1_000);
    world.define(&changing()[1]);
    (0..20).for_each(|_| world.pass(50));
    (world, all)
}

#[test]
fn i7_a_changed_metric_is_ready_only_once_cold_has_it() {
    let (mut world, all) = with_closed_days();
    let [_, staged, changed, _] = changing();
    world.cluster_version = ClusterVersion::NEWEST;
    world.pass(1_000);
    world.define(&staged);
    // No time passes, so cold's interval does not.
    while !world.waiting.is_empty() {
        world.run(1);
        let is_ready = world.owner.phase.counts() && world.owner.report().building.is_empty();
        assert!(!is_ready || copied_rows(&world, &changed).is_some());
    }
    assert_eq!(world.owner.report().building, BTreeMap::new());
    assert_eq!(copied_rows(&world, &changed), Some(sample::truth(&changed, &all)));
}

#[test]
fn a_change_does_not_wait_for_a_cold_tier_that_fails() {
    let (mut world, _) = staged_world();
    world.is_cold_failing = true;
    world.restart();
    (0..20).for_each(|_| world.pass(50));
    assert!(world.owner.sinks[SinkName::Cold as usize].written().is_none());
    assert_eq!(world.owner.report().building, BTreeMap::new());
}

#[test]
fn a_copy_gets_only_the_blocks_that_have_changed() {
    let (mut world, mut all) = staged_world();
    let changed = &changing()[2];
    let versions = |world: &World| -> Vec<Tip> {
        let read = world.read(SinkName::Cold, staged_copy::id_of(changed.metric_tables()[0].id));
        read.blocks.iter().map(|(_, block)| block.version).collect()
    };
    let before = versions(&world);
    all.push(all.iter().find(|change| change.paid && change.at_us.is_some()).expect("there is one").clone());
    world.push(&all[all.len() - 1..]);
    (0..5).for_each(|_| world.pass(50));
    assert_eq!(copied_rows(&world, changed), Some(sample::truth(changed, &all)));
    assert_eq!(versions(&world).iter().filter(|version| !before.contains(version)).count(), 1);
}

#[test]
fn i1_the_doubts_about_a_copy_are_not_about_the_definition_in_force() {
    let (mut world, _) = with_closed_days();
    let shorter = format!("{}\nkeep_days = 7", sample::METRIC.replace("= 'paid'", "in ('paid')"));
    let mut staged = Arc::unwrap_or_clone(sample::catalog_of(&shorter));
    assert!(staged.keep_answering(&toml::from_str(sample::METRIC).expect("a metric")));
    let table = staged.staged_tables()[0].id;
    world.cluster_version = ClusterVersion::NEWEST;
    world.define(&Arc::new(staged));
    (0..20).for_each(|_| world.pass(50));
    let record = world.read(SinkName::Cold, table).record.expect("cold has one");
    let copy = record.staged_copy(table).expect("it is computed");
    assert!(record.missing.is_empty() && copy.missing.iter().any(|doubt| doubt.is_expired()), "{record:?}");
}

#[test]
fn a_deleted_key_leaves_the_copy() {
    let (mut world, _) = staged_world();
    let changed = &changing()[2];
    let has_key = |world: &World| copied_rows(world, changed).expect("a copy").keys().any(|name| name.2 == 2);
    assert!(has_key(&world));
    (world.owner.deleted_keys, world.owner.known_deletions) = (Arc::new([Key::int(2)].into()), 1);
    (0..20).for_each(|_| world.pass(50));
    assert!(!has_key(&world));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn i1_a_copy_has_the_truth_though_owners_die_and_cold_fails_or_loses_it(
        steps in prop::collection::vec((0u8..16, any::<u64>()), 1..60),
    ) {
        let (catalogs, mut world) = (changing(), World::new(sample::catalog()));
        let (mut all, mut truths) = (Vec::<Change>::new(), vec![BTreeMap::new()]);
        world.cluster_version = ClusterVersion::NEWEST;
        world.push(&[]);
        world.define(&catalogs[1]);
        for (kind, seed) in steps {
            match kind {
                0..=4 => {
                    let taken_back = all.iter().rev().take(60).map(|it| Change { weight: -it.weight, ..it.clone() });
                    let changes = if kind <= 1 { taken_back.collect() } else { changes(seed) };
                    world.push(&changes);
                    all.extend(changes);
                    truths.push(sample::truth(&world.catalog, &all));
                }
                5 => world.define(&catalogs[(seed % 4) as usize]),
                6 => world.define(&catalogs[1]),
                7 | 8 => world.is_cold_failing = seed % 2 == 0,
                9 => world.sinks[SinkName::Cold as usize] = MemoryHot::new(8),
                10 => world.owner.state.is_rewritten = true,
                _ => world.pass((seed % 300) as i64),
            }
            world.run((seed >> 50) as usize % 40);
            for rows in [0, 2].into_iter().filter_map(|changed| copied_rows(&world, &catalogs[changed])) {
                prop_assert!(truths.contains(&rows));
            }
        }
        world.is_cold_failing = false;
        if world.catalog.fingerprint() != catalogs[1].fingerprint() {
            world.define(&catalogs[1]);
        }
        // Only a write shows that cold has lost something.
        all.push(Change::arbitrary(1));
        world.push(&all[all.len() - 1..]);
        (0..40).for_each(|_| world.pass(50));
        prop_assert_eq!(copied_rows(&world, &catalogs[2]), Some(sample::truth(&world.catalog, &all)));
    }
}
