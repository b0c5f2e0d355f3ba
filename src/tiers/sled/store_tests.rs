//! Tests of the store against a map: through spills, restarts and purges. And what it writes and keeps on disk.

use std::collections::BTreeMap;

use futures::executor::block_on;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::sled::open::VALUES_DIR;
use crate::sled::simulated_disk::{Dice, SimulatedDisk};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(dir: &Path) -> SledStore {
    SledStore::open(StoreOptions { tier: "kv", dir, partitions: 1, cache_bytes: 0, flush_every_ms: 3_600_000 }).unwrap()
}

fn key(number: u32) -> Vec<u8> {
    [b"k".as_slice(), &number.to_be_bytes()].concat()
}

fn spill(store: &SledStore) {
    store.spill().unwrap();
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
    Purge,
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
        1 => Just(Step::Purge),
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
                Step::Purge => store.purge().unwrap(),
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
    store.layers.blobs.write(b"s", &[4], drop).unwrap();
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

/// The files with this text, as it is or within a zstd stream.
fn files_with(dir: &Path, text: &str) -> Vec<PathBuf> {
    let has = |bytes: &[u8]| memchr::memmem::find(bytes, text.as_bytes()).is_some();
    let is_in = |file: &Path| {
        let bytes = fs::read(file).unwrap();
        let mut unpacked = Vec::new();
        if file.extension().is_some_and(|it| it == "wal") {
            let first = file.file_stem().unwrap().to_str().unwrap().parse().unwrap();
            super::super::wal::replay(dir, first, &[], |key, change| change.write(&key, &mut unpacked)).unwrap();
        }
        for at in memchr::memmem::find_iter(&bytes, &[0x28, 0xb5, 0x2f, 0xfd]) {
            let _ = std::io::copy(&mut zstd::Decoder::new(&bytes[at..]).unwrap().single_frame(), &mut unpacked);
        }
        has(&bytes) || has(&unpacked)
    };
    let within = |file: PathBuf| {
        if file.is_dir() { files_with(&file, text) } else { Vec::from_iter(is_in(&file).then_some(file)) }
    };
    files(dir).into_iter().flat_map(within).collect()
}

#[test]
fn after_a_purge_no_file_has_what_was_removed_or_replaced() {
    let disk = SimulatedDisk::new(Dice(0));
    let dir = &disk.path().join("kv");
    let (mut store, mut model) = (open(dir), Model::new());
    let name = |number: u32| if number % 3 == 1 { "erased" } else { "staying" };
    let key_of =
        |number: u32| [key(number).as_slice(), if number % 4 == 3 { name(number).as_bytes() } else { b"" }].concat();
    for number in 0..240 {
        let value = name(number).repeat([10, 1_000, 4_000, 10][number as usize % 4]).into_bytes();
        match number % 4 {
            0 | 1 => store.append(&key_of(number), value.clone()).unwrap(),
            2 if number % 40 == 2 => store.put_large(&key_of(number), &value).unwrap(),
            _ => store.put(&key_of(number), value.clone()),
        }
        model.insert(key_of(number), value);
        if number % 100 == 99 {
            spill(&store);
            drop(store);
            store = open(dir);
        }
    }
    for number in (1..240).step_by(3) {
        if number % 8 == 6 {
            store.put(&key_of(number), vec![1]);
            model.insert(key_of(number), vec![1]);
        } else {
            store.remove(&key_of(number));
            model.remove(&key_of(number));
        }
    }
    block_on(store.flush()).unwrap();
    let folders = |dir| {
        let folder = |file: PathBuf| file.parent().unwrap().file_name().unwrap().to_str().unwrap().to_owned();
        files_with(dir, "erased").into_iter().map(folder).collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(Vec::from_iter(folders(dir)), ["large", "sled.1", "values", "wal"], "the search finds it");

    store.purge().unwrap();
    assert_eq!(files_with(dir, "erased"), [] as [PathBuf; 0]);
    assert_same(&store, &model, (0, 0));
    let kept = files(&dir.join(VALUES_DIR));
    let after_cut = disk.restart();
    let dir = &after_cut.path().join("kv");
    assert_eq!(files_with(dir, "erased"), [] as [PathBuf; 0], "nothing comes back with a loss of power");
    let store = open(dir);
    assert_same(&store, &model, (0, 0));
    store.purge().unwrap();
    let names = |files: Vec<PathBuf>| files.iter().map(|it| it.file_name().unwrap().to_owned()).min();
    assert_eq!(names(files(&dir.join(VALUES_DIR))), names(kept), "a file without removed values is not written again");
}

#[test]
fn a_purge_brings_back_nothing_that_is_removed_meanwhile_and_readers_do_not_notice_it() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let value = |number: u32| vec![number as u8; if number.is_multiple_of(2) { LARGE_BYTES } else { 50 }];
    (0..600).for_each(|number| store.append(&key(number), value(number)).unwrap());
    let mut removed = 0;
    std::thread::scope(|scope| {
        let purges = scope.spawn(|| (0..3).for_each(|_| store.purge().unwrap()));
        while !purges.is_finished() && removed < 600 {
            // All over the files, so that each purge moves them.
            store.remove(&key(removed * 37 % 600));
            removed += 1;
            assert_eq!(store.scan(prefixed(b"k")).map(Result::unwrap).count() as u32, 600 - removed);
        }
    });
    let model = (removed..600).map(|index| index * 37 % 600).map(|number| (key(number), value(number))).collect();
    assert_same(&store, &model, (0, 0));
}

#[test]
fn a_store_of_a_release_without_manifests_opens_and_a_purge_removes_its_database() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    store.put(&key(1), b"erased".into());
    store.put(&key(2), b"staying".into());
    spill(&store);
    store.remove(&key(1));
    drop(store);
    for file in files(&dir.path().join("sled.1")) {
        fs::rename(&file, dir.path().join(file.file_name().unwrap())).unwrap();
    }
    fs::remove_dir(dir.path().join("sled.1")).and_then(|()| fs::remove_file(dir.path().join("manifest"))).unwrap();
    assert_eq!(files_with(dir.path(), "erased"), [dir.path().join("db")]);
    open(dir.path()).purge().unwrap();
    assert_eq!(files_with(dir.path(), "erased"), [] as [PathBuf; 0]);
    assert_same(&open(dir.path()), &Model::from([(key(2), b"staying".into())]), (0, 0));
}
