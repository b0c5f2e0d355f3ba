//! The cold tier's store is away for long. Open days and new keys are counted as ever, in bounded memory, also by a new owner. What needs the
//! store's files waits alone, and answers stay honest (I1, I6, I9 to I13). So it is if the files are damaged, or a metric is stopped.

use std::sync::Arc;

use bytes::Bytes;
use holdfast::model::block::Day;
use holdfast::model::id::Key;
use holdfast::model::quality::Record;
use holdfast::model::units::ByteSize;
use holdfast::slave::partition::events::Input;
use holdfast::slave::partition::snapshot::files_named;
use holdfast::tiers::kv::Kv;
use holdfast::tiers::{SinkName, SinkQuery};

use super::*;
use crate::bugs::Bug;
use crate::checkers::{Checked, ensure};
use crate::random::Random;
use crate::shop::{self, Change, LAST_DAY, Order};
use crate::tiers::now;

const FRESH_MS: i64 = 4_000;
/// Above what results need, and below what the rows of an outage would.
const MOST_STATE_BYTES: usize = 48 << 10;

fn with_little_memory(plan: &mut Plan) {
    without_changes(plan);
    (plan.slave.open_days, plan.slave.archive_memory) = (0, ByteSize(2_000));
    plan.slave.spool_bytes = ByteSize(1 << 20);
}

/// Sends an order of this day for each buyer, one after the other, and waits for a moment.
fn send(world: &mut World, day: Day, buyers: impl Iterator<Item = i64>, replaces: bool) -> Checked {
    for buyer in buyers {
        let (merchant, at_us) = (shop::merchants(HERE)[0], i64::from(day) * 86_400_000_000);
        let order = Order { merchant, buyer, at_us, paid: true, ..Order::new(&mut world.random) };
        world.send_rows(&[Change { order, tag: world.next_tag(), weight: 1, arrival: None }], false, replaces);
        world.run_for(100)?;
    }
    world.run_for(5_000)
}

fn same_buyer(orders: usize) -> impl Iterator<Item = i64> {
    std::iter::repeat_n(1, orders)
}

/// What the cache says of its results, and whether they are fresh.
fn record(world: &World) -> (Record, bool) {
    let asked = SinkQuery::record_only(shop::metric_table(shop::WINDOWS[0]).id);
    let record = world.tiers.read_sink(SinkName::Cache, HERE, asked).record.expect("there were emissions");
    ((*record).clone(), world.now_ms - record.as_of_ms < FRESH_MS)
}

fn goes_on(world: &World, rule: &'static str) -> Checked {
    let (record, is_fresh) = record(world);
    ensure(is_fresh && record.is_complete(), rule, || format!("at {}: {record:?}", world.now_ms))
}

fn is_bounded(world: &World) -> Checked {
    let bytes = world.slave(world.owner_now(OWNER)).report().state_bytes;
    ensure(bytes < MOST_STATE_BYTES, "memory is bounded", || format!("{bytes} bytes"))
}

fn named_files(world: &World) -> Vec<Arc<str>> {
    let saved = now(world.tiers.kv.snapshot(HERE)).expect("kv is up").expect("there is one");
    files_named(&saved).expect("it is whole")
}

/// Results are fresh, and only answers about the merchant that has sent updates are not exact.
fn updates_wait_alone(world: &World) -> Checked {
    let (record, is_fresh) = record(world);
    let lacks = |merchant: usize| {
        record.missing.iter().any(|gap| gap.concerns(Some(&[Key::int(shop::merchants(HERE)[merchant])])))
    };
    ensure(is_fresh && lacks(0) && !lacks(1), "updates wait alone", || format!("{record:?}"))
}

fn days_without_the_store(world: &mut World) -> Checked {
    send(world, LAST_DAY - 1, same_buyer(30), false)?;
    world.run_for(10_000)?;
    world.tiers.set_up(Tier::Cold, false);
    send(world, LAST_DAY, same_buyer(200), false)?;
    goes_on(world, "open days go on")?;
    is_bounded(world)?;
    world.kill(OWNER);
    world.assign_to(OWNER, 3);
    send(world, LAST_DAY, same_buyer(10), false)?;
    goes_on(world, "a new owner goes on")?;
    send(world, LAST_DAY - 1, same_buyer(1), false)?;
    let (record, is_fresh) = record(world);
    ensure(is_fresh && !record.is_complete(), "late changes are stated", || format!("{record:?}"))?;
    // Queries are random, and few of them are about this merchant and day.
    world.run_for(30_000)?;
    world.tiers.set_up(Tier::Cold, true);
    world.run_for(10_000)?;
    let stored = now(world.tiers.cold.files(HERE, "".into())).expect("it is in memory");
    let lacking = named_files(world).into_iter().find(|name| !stored.contains(name));
    ensure(lacking.is_none(), "no row is given up", || format!("{lacking:?} is not in the store"))
}

fn keys_without_the_store(world: &mut World) -> Checked {
    send(world, LAST_DAY, 1..=20, true)?;
    world.tiers.set_up(Tier::Cold, false);
    send(world, LAST_DAY, 21..=23, true)?;
    goes_on(world, "new keys go on")?;
    send(world, LAST_DAY, (1..=3).chain(24..150), true)?;
    updates_wait_alone(world)?;
    is_bounded(world)?;
    world.kill(OWNER);
    world.assign_to(OWNER, 3);
    world.run_for(5_000)?;
    updates_wait_alone(world)?;
    world.tiers.set_up(Tier::Cold, true);
    Ok(())
}

/// Changes all files whose names have this end. Gives them as they were.
fn change_files(world: &mut World, end: &str, change: fn(&mut Random, &Bytes) -> Bytes) -> Vec<(Arc<str>, Bytes)> {
    let read = |name: Arc<str>| Some((name.clone(), now(world.tiers.cold.file(HERE, name)).ok()??));
    let all = now(world.tiers.cold.files(HERE, "".into())).expect("it is in memory");
    let files: Vec<_> = all.into_iter().filter(|name| name.ends_with(end)).filter_map(read).collect();
    let changed = files.iter().map(|(name, bytes)| (name.clone(), change(&mut world.random, bytes))).collect();
    put_back(world, changed);
    files
}

fn put_back(world: &World, files: Vec<(Arc<str>, Bytes)>) {
    files.into_iter().for_each(|(name, bytes)| now(world.tiers.cold.put_file(HERE, name, bytes)).expect("in memory"));
}

fn with_a_flipped_bit(random: &mut Random, bytes: &Bytes) -> Bytes {
    let mut bytes = bytes.to_vec();
    let at = random.below(bytes.len());
    bytes[at] ^= 1 << random.below(8);
    bytes.into()
}

fn a_closed_day_with_a_flipped_bit(world: &mut World) -> Checked {
    send(world, LAST_DAY - 1, same_buyer(30), false)?;
    world.run_for(10_000)?;
    let sound = change_files(world, ".states", with_a_flipped_bit);
    send(world, LAST_DAY - 1, same_buyer(1), false)?;
    let (record, is_fresh) = record(world);
    let is_named = record.missing.iter().any(|gap| gap.reason().contains(".states"));
    ensure(is_fresh && is_named, "damage is named", || format!("{record:?}"))?;
    put_back(world, sound);
    world.run_for(10_000)?;
    goes_on(world, "I4")
}

fn a_metric_needs_too_much_memory(world: &mut World) -> Checked {
    send(world, LAST_DAY, same_buyer(30), false)?;
    world.step_slave(world.owner_now(OWNER), Input::StopMetric(shop::metric_table(shop::WINDOWS[0]).id));
    send(world, LAST_DAY, same_buyer(30), false)?;
    let (record, is_fresh) = record(world);
    ensure(is_fresh && !record.is_complete(), "a stopped metric is stated", || format!("{record:?}"))?;
    // The next owner computes it from the archive, which has the rows that came meanwhile, too.
    world.kill(OWNER);
    world.assign_to(OWNER, 3);
    world.run_for(10_000)?;
    goes_on(world, "I4")
}

fn keys_without_their_files(world: &mut World) -> Checked {
    send(world, LAST_DAY, 1..=20, true)?;
    let sound = change_files(world, ".latest", |_, bytes| bytes.slice(..bytes.len() / 2));
    send(world, LAST_DAY, 1..=3, true)?;
    let trouble = world.slave(world.owner_now(OWNER)).report().trouble;
    ensure(trouble.as_ref().is_some_and(|it| it.contains(".latest")), "the file is waited for", || {
        format!("{trouble:?}")
    })?;
    updates_wait_alone(world)?;
    put_back(world, sound);
    world.run_for(10_000)?;
    goes_on(world, "I4")
}

#[test]
fn i10_updates_wait_for_a_file_that_is_cut_until_it_is_whole_again() {
    run_story(
        |world| keys_without_their_files(world).unwrap_or_else(|broken| panic!("{broken:?}")),
        with_little_memory,
    );
}

#[test]
fn i11_a_closed_day_with_a_flipped_bit_is_named_and_never_summed() {
    run_story(
        |world| a_closed_day_with_a_flipped_bit(world).unwrap_or_else(|broken| panic!("{broken:?}")),
        with_little_memory,
    );
}

#[test]
fn i6_a_metric_that_is_stopped_says_so_and_loses_no_row() {
    run_story(
        |world| a_metric_needs_too_much_memory(world).unwrap_or_else(|broken| panic!("{broken:?}")),
        with_little_memory,
    );
}

#[test]
fn i7_without_the_store_open_days_go_on_and_closed_ones_say_what_they_lack() {
    run_story(|world| days_without_the_store(world).unwrap_or_else(|broken| panic!("{broken:?}")), with_little_memory);
}

#[test]
fn i12_without_the_store_new_keys_go_on_and_updates_of_known_ones_wait_alone() {
    run_story(|world| keys_without_the_store(world).unwrap_or_else(|broken| panic!("{broken:?}")), with_little_memory);
}

#[test]
fn each_rule_that_is_left_out_while_the_store_is_away_is_noticed() {
    let broken = |story: fn(&mut World) -> Checked, bug, memory| {
        let mut plan = Plan::calm();
        with_little_memory(&mut plan);
        if memory > 2_000 {
            // Rows wait in memory alone.
            (plan.slave.archive_memory, plan.slave.spool_bytes) = (ByteSize(memory), ByteSize(0));
        }
        let mut world = World::with_plan(0, plan);
        world.bug = bug;
        story(&mut world).err().map(|violation| violation.rule)
    };
    assert_eq!(broken(days_without_the_store, Some(Bug::CountingWaitsForStore), 2_000), Some("open days go on"));
    assert_eq!(broken(days_without_the_store, None, 1 << 30), Some("memory is bounded"));
    assert_eq!(broken(days_without_the_store, Some(Bug::OwnerWaitsForStore), 2_000), Some("a new owner goes on"));
    assert_eq!(broken(days_without_the_store, Some(Bug::LateDaysUnstated), 2_000), Some("I1"));
    assert_eq!(broken(days_without_the_store, Some(Bug::UnreadStatesAreEmpty), 2_000), Some("I1"));
    assert_eq!(broken(keys_without_the_store, Some(Bug::UnreadKeysAreNew), 2_000), Some("I1"));
    assert_eq!(broken(keys_without_the_store, Some(Bug::DeferredRowsUnstated), 2_000), Some("I1"));
    assert_eq!(broken(keys_without_the_store, Some(Bug::ChunkWaitsForStore), 2_000), Some("updates wait alone"));
    assert_eq!(broken(days_without_the_store, Some(Bug::SpooledFilesDropped), 2_000), Some("no row is given up"));
    assert_eq!(broken(keys_without_their_files, Some(Bug::UnreachableIsLost), 2_000), Some("the file is waited for"));
    assert_eq!(broken(days_without_the_store, Some(Bug::GapOfOtherDays), 2_000), Some("I1"));
    // A random query may meet the wrong answer before the story looks at the record.
    let noticed = broken(keys_without_the_store, Some(Bug::GapOfOtherKeys), 2_000);
    assert!(matches!(noticed, Some("updates wait alone" | "I1")), "{noticed:?}");
    assert_eq!(broken(a_closed_day_with_a_flipped_bit, Some(Bug::DamageIsPassedOver), 2_000), Some("I1"));
    assert_eq!(broken(a_metric_needs_too_much_memory, Some(Bug::StoppedMetricUnstated), 2_000), Some("I1"));
}
