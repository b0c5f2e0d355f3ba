//! Tests of the store against a map: through spills, restarts and crashes. And what it writes and keeps on disk.

use std::collections::BTreeMap;

use futures::executor::block_on;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(dir: &Path) -> SledStore {
    SledStore::open(StoreOptions { tier: "kv", dir, partitions: 1, cache_bytes: 0, flush_every_ms: 3_600_000 }).unwrap()
}

fn key(number: u32) -> Vec<u8> {
    [b"k".as_slice(), &number.to_be_bytes()].concat()
}

/// Fills the memtable, and waits until sled has everything.
fn spill(store: &SledStore) {
    store.put(b"z", vec![0; LEAST_MEMTABLE_BYTES]);
    block_on(store.flush()).unwrap();
    while read(&store.layers.memtables).spilling.is_some() {
        std::thread::yield_now();
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn assert_same(store: &SledStore, model: &Model, (from, to): (u32, u32)) {
    for range in [key(0)..key(u32::MAX), key(from.min(to))..key(from.max(to))] {
        let found = store.scan(range.clone()).map(Result::unwrap).map(|(key, value)| (key.to_vec(), value.to_vec()));
        assert!(found.eq(model.range(range.clone()).map(|(key, value)| (key.clone(), value.clone()))), "{range:?}");
        let last = store.last_key(range.clone()).unwrap();
        assert_eq!(last.as_deref(), model.range(range).next_back().map(|(key, _)| key.as_slice()));
    }
    for key in (from..from + 8).map(key) {
        assert_eq!(store.get(&key).unwrap().as_deref(), model.get(&key).map(Vec::as_slice));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Put(u32, usize),
    Append(u32, u32, usize),
    Large(u32),
    Remove(u32, u32),
    Spill,
    Restart,
    /// sled has the changes, and does not know yet that the log's files may go.
    CrashInSpill,
}

fn steps() -> impl Strategy<Value = Step> {
    let (key, count, size) = (0u32..600, 1u32..300, prop::sample::select(vec![0, 9, 700, 5_000, 40_000]));
    prop_oneof![
        2 => (key.clone(), size).prop_map(|(key, size)| Step::Put(key, size)),
        4 => (key.clone(), count.clone(), 0usize..300).prop_map(|(key, count, size)| Step::Append(key, count, size)),
        1 => key.clone().prop_map(|key| Step::Append(key, 2, LARGE_BYTES)),
        1 => key.clone().prop_map(Step::Large),
        1 => key.clone().prop_map(|key| Step::Remove(key, 1)),
        2 => (key, count).prop_map(|(key, count)| Step::Remove(key, count)),
        3 => Just(Step::Spill),
        1 => Just(Step::Restart),
        1 => Just(Step::CrashInSpill),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_store_has_what_a_map_has(steps in prop::collection::vec((steps(), 0u32..900, 0u32..900), 1..24)) {
        let dir = TempDir::new().unwrap();
        let (mut store, mut model) = (open(dir.path()), Model::new());
        for (round, (step, from, to)) in steps.into_iter().enumerate() {
            let mut value = |number: u32, size: usize| {
                let value: Vec<u8> = (0..size).map(|at| (at + round * 31 + number as usize) as u8).collect();
                model.insert(key(number), value.clone());
                value
            };
            match step {
                Step::Put(number, size) => store.put(&key(number), value(number, size)),
                Step::Append(first, count, size) => {
                    (first..first + count).for_each(|number| store.append(&key(number), value(number, size)).unwrap());
                }
                Step::Large(number) => store.put_large(&key(number), &value(number, 20_000)).unwrap(),
                Step::Remove(first, count) => (first..first + count).map(key).for_each(|key| {
                    store.remove(&key);
                    model.remove(&key);
                }),
                Step::Spill => spill(&store),
                Step::Restart => {
                    drop(store);
                    store = open(dir.path());
                }
                Step::CrashInSpill => {
                    drop(store);
                    store = open(dir.path());
                    let layers = store.layers.clone();
                    layers.tree.write(&read(&layers.memtables).active, &layers.values).unwrap();
                }
            }
            assert_same(&store, &model, (from, to));
        }
    }
}

#[test]
fn small_values_that_are_alike_take_a_fraction_of_their_size() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let value = |number: u32| [(0..=255).collect::<Vec<u8>>().repeat(3), number.to_le_bytes().into()].concat();
    (0..2_000).for_each(|number| store.append(&key(number), value(number)).unwrap());
    spill(&store);
    assert!(store.layers.values.disk_bytes() < 2_000 * 772 / 20, "{}", store.layers.values.disk_bytes());
    assert_eq!(store.get(&key(1_234)).unwrap(), Some(value(1_234).into()));
    drop(store);
    assert_eq!(files(&dir.path().join(WAL_DIR)).len(), 1, "what sled has is gone from the log");
}

#[test]
fn a_file_of_packs_goes_with_its_last_value_and_not_before() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    (0..10).for_each(|number| store.append(&key(number), vec![7; 100]).unwrap());
    spill(&store);
    drop(store);
    // A start completes the file.
    let store = open(dir.path());
    spill(&store);
    let swept = |numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| store.remove(&key(number)));
        while store.sweep().unwrap() {}
        block_on(store.flush()).unwrap();
        files(&dir.path().join(VALUES_DIR)).len()
    };
    assert_eq!((swept(0..4), swept(5..10)), (1, 1));
    assert_eq!(store.get(&key(4)).unwrap(), Some(vec![7; 100].into()));
    assert_eq!(swept(4..5), 0, "it does not wait for a spill");
}

#[test]
fn a_large_value_has_one_file_whatever_came_before() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    (1..=3).for_each(|round| store.put_large(b"s", &[round; 50_000]).unwrap());
    block_on(store.flush()).unwrap();
    assert_eq!(files(&dir.path().join(BLOBS_DIR)).len(), 1);
    // As a crash before the next flush leaves it.
    store.layers.blobs.write(b"s", store.layers.tree.next_generation(), &[4]).unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(files(&dir.path().join(BLOBS_DIR)).len(), 1);
    assert_eq!(store.get(b"s").unwrap(), Some(vec![3; 50_000].into()));
}

#[test]
fn after_a_failed_flush_nothing_is_called_durable() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    store.put_large(b"s", b"1").unwrap();
    fs::remove_dir_all(dir.path().join(BLOBS_DIR)).unwrap();
    assert!(block_on(store.flush()).is_err());
    store.put(b"a", vec![1]);
    assert!(block_on(store.flush()).is_err(), "the log would have a hole");
}
