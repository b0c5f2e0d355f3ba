//! What an owner gives a document, while days leave its memory and change again.

use holdfast_tiers::owner_moment::{MomentBlocks, MomentQuery};

use super::*;

/// The merchant's rows by a moment and cold, and whether cold was needed. `None`: the owner gives no moment.
pub(super) fn shown(world: &mut World, merchant: i64) -> Option<(BTreeMap<RowName, RowValues>, bool)> {
    let query = |table| SinkQuery { table, keys: Some(vec![Key::int(merchant)]), days: Day::MIN..=Day::MAX };
    let queries: Vec<_> = world.catalog.metric_tables().iter().map(|table| query(table.id)).collect();
    let moment = world.owner.moment(&MomentQuery { blocks: queries.clone(), ..MomentQuery::default() }).ok()?;
    // An emission that is under way ends before cold is read, and later ones may follow.
    world.run(usize::MAX);
    let mut blocks = Vec::new();
    let mut needs_cold = false;
    for (query, given) in queries.into_iter().zip(moment.blocks) {
        let table = query.table;
        let state = match given {
            MomentBlocks::All(state) => state,
            MomentBlocks::SinceCold(changes) => {
                let mut cold =
                    now(world.sinks[SinkName::Cold as usize].read(PARTITION, query)).expect("it is in memory");
                cold.record.as_ref().filter(|record| changes.complete(record) && cold.is_covered())?;
                cold.drop_superseded();
                cold.blocks.retain(|(name, _)| !changes.newer.places.contains(&(name.day, name.key.clone())));
                blocks.extend(cold.blocks);
                needs_cold = true;
                changes.state
            }
        };
        blocks.extend(state.blocks.iter().flat_map(|(_, block)| world.split(table, block)));
    }
    Some((sample::read(&world.catalog, blocks.iter().map(|(name, block)| (name, &block.rows))), needs_cold))
}

#[test]
fn i1_a_moment_has_all_that_is_counted_of_its_merchant_with_or_without_cold() {
    let mut moments = [0; 2];
    for seed in 1..80u64 {
        let mut world = World::new(sample::catalog());
        let mut all = Vec::new();
        for step in 1..12u64 {
            let new = changes((seed * 100 + step).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            world.push(&new);
            all.extend(new);
            world.now_ms += (step * seed % 60) as i64;
            world.step(Input::Tick);
            world.run((seed * 7 + step) as usize % 12);
            let counted = &all[..world.owner.rows_applied() as usize];
            let Some(merchant) = all.last().map(|change| change.merchant) else { continue };
            let Some((rows, needs_cold)) = shown(&mut world, merchant) else { continue };
            let own: Vec<_> = counted.iter().filter(|change| change.merchant == merchant).cloned().collect();
            assert_eq!(rows, sample::truth(&world.catalog, &own), "seed {seed}, step {step}");
            moments[usize::from(needs_cold)] += 1;
        }
    }
    assert!(moments.iter().all(|count| *count > 5), "{moments:?}");
}
