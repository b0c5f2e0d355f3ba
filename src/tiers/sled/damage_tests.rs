//! Damage to each file of a stopped store: it is named, or does no harm. No value is ever wrong, old or silently missing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::executor::block_on;
use holdfast_model::codec;
use tempfile::TempDir;

use super::database::{SledDatabase, folder};
use super::disk::Disk;
use super::logged::LOGGED;
use super::simulated_disk::Dice;
use super::store::{SledStore, StoreOptions, prefixed};
use crate::TierError;

type Content = BTreeMap<Vec<u8>, Bytes>;

const BLOB: &[u8] = b"ks";

fn open(dir: &Path) -> Result<SledStore, TierError> {
    SledStore::open(StoreOptions { tier: "kv", dir, partitions: 1, cache_bytes: 8 << 20, flush_every_ms: 3_600_000 })
}

fn key(kind: u8, number: u16) -> Vec<u8> {
    [&[b'k', kind], number.to_be_bytes().as_slice()].concat()
}

fn read(store: &SledStore) -> Result<Content, TierError> {
    let found = store.scan(prefixed(b"k")).map(|found| found.map(|(key, value)| (key.to_vec(), value)));
    let content: Content = found.collect::<Result<_, _>>()?;
    // As kv does.
    codec::unseal("blob", &content[BLOB]).map_err(|error| store.damaged_value(BLOB, error))?;
    Ok(content)
}

/// Two runs. Each has values of all kinds in sled and in the log, and replaces some. The second one fills several of sled's segments.
fn written(dir: &Path) -> Content {
    let mut content = Content::new();
    for (run, block_bytes) in [(0, 100), (1, 4_000)] {
        let store = open(dir).unwrap();
        for round in run * 3..run * 3 + 3 {
            store.spill().unwrap();
            (0..200).for_each(|number| store.put(&key(b'p', number), vec![round as u8; block_bytes]));
            for number in round * 8..round * 8 + 8 {
                store.append(&key(b'a', number), vec![number as u8; if number % 2 == 0 { 5_000 } else { 90 }]).unwrap();
            }
            store.put_large(BLOB, &codec::encode(&vec![round; 500])).unwrap();
        }
        content = read(&store).unwrap();
    }
    content
}

/// Relative to `dir`.
fn files(dir: &Path) -> Vec<PathBuf> {
    let within = |entry: fs::DirEntry| match entry.path().is_dir() {
        true => files(&entry.path()).into_iter().map(|file| Path::new(&entry.file_name()).join(file)).collect(),
        false => vec![entry.file_name().into()],
    };
    fs::read_dir(dir).unwrap().map(Result::unwrap).flat_map(within).collect()
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    for file in files(dir) {
        fs::create_dir_all(copy.path().join(&file).parent().unwrap()).unwrap();
        fs::copy(dir.join(&file), copy.path().join(&file)).unwrap();
    }
    copy
}

/// `None`: the file is missing.
fn damages(sound: &[u8], places: usize, dice: &mut Dice) -> Vec<(String, Option<Vec<u8>>)> {
    let mut damages = vec![("missing".into(), None), ("empty".into(), Some(vec![]))];
    damages.push(("all zeros".into(), Some(vec![0; sound.len()])));
    for place in 0..places {
        let at = (place * sound.len() + dice.below(sound.len())) / places;
        let (mut flipped, mut zeroed) = (sound.to_vec(), sound.to_vec());
        flipped[at] ^= 1 << dice.below(8);
        zeroed[at..sound.len().min(at + 4_096)].fill(0);
        let kinds = [("flipped", flipped), ("zeroed", zeroed), ("cut", sound[..at].to_vec())];
        damages.extend(kinds.map(|(kind, bytes)| (format!("{kind} at {at}"), Some(bytes))));
    }
    damages
}

#[test]
fn i1_damage_to_any_file_is_named_with_a_way_out_or_does_no_harm() {
    let (sound, mut dice) = (TempDir::new().unwrap(), Dice(0));
    let content = written(sound.path());
    for file in files(sound.path()) {
        let (bytes, mut named) = (fs::read(sound.path().join(&file)).unwrap(), 0);
        for (damage, damaged) in damages(&bytes, if file.ends_with("db") { 5 } else { 1 }, &mut dice) {
            let copy = copy_of(sound.path());
            let path = copy.path().join(&file);
            damaged.as_ref().map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let what = format!("{} {damage}", file.display());
            match open(copy.path()).and_then(|store| read(&store)) {
                Ok(found) => assert!(found == content, "{what}: unnoticed"),
                Err(error) => {
                    let is_named = matches!(&error, TierError::Damaged { place, .. } if Path::new(place) == path);
                    assert!(is_named && error.to_string().contains("Put the file back"), "{what}: {error}");
                    named += 1;
                    if damaged.is_none() {
                        fs::write(&path, &bytes).unwrap();
                        assert!(read(&open(copy.path()).unwrap()).unwrap() == content, "{what}, and back again");
                    }
                }
            }
        }
        assert!(named > 0 || file.ends_with(LOGGED), "nothing reads {}", file.display());
    }
}

#[test]
fn i2_a_log_that_loses_its_end_after_a_crash_is_named() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path()).unwrap();
    for number in 0..2 {
        store.put(&key(b'p', number), vec![7; 100]);
        block_on(store.flush()).unwrap();
    }
    let log = files(dir.path()).into_iter().find(|file| file.starts_with("wal")).unwrap();
    let sound = fs::read(dir.path().join(&log)).unwrap();
    // The last 12 bytes only say that the flush has ended.
    for damaged in [sound[..sound.len() - 13].to_vec(), vec![0; sound.len()]] {
        let crashed = copy_of(dir.path());
        fs::write(crashed.path().join(&log), damaged).unwrap();
        let error = open(crashed.path()).expect_err("a flush is lost");
        assert!(matches!(&error, TierError::Damaged { place, .. } if Path::new(place).ends_with(&log)), "{error}");
    }
}

#[test]
fn a_damaged_value_file_stays_while_it_has_a_sound_value_and_goes_with_its_last_key() {
    // The length of the first record, and its key.
    for at in [1, 11] {
        let dir = TempDir::new().unwrap();
        let store = open(dir.path()).unwrap();
        (0..5).for_each(|number| store.append(&key(b'a', number), vec![7; 5_000]).unwrap());
        drop(store);
        let values = dir.path().join("values");
        let file = values.join(&files(&values)[0]);
        let mut bytes = fs::read(&file).unwrap();
        bytes[at] ^= 0x40;
        fs::write(&file, bytes).unwrap();
        let store = open(dir.path()).unwrap();
        let is_there_without = |numbers: std::ops::Range<u16>| {
            numbers.for_each(|number| store.remove(&key(b'a', number)));
            while store.sweep().unwrap() {}
            block_on(store.flush()).unwrap();
            file.exists()
        };
        assert!(is_there_without(1..4));
        assert_eq!(store.get(&key(b'a', 4)).unwrap(), Some(vec![7; 5_000].into()));
        // With a damaged key, its record looks unused.
        assert_eq!(is_there_without(4..5), at == 1);
        drop(store);
        let store = open(dir.path()).expect("a file that was swept is not missed");
        store.purge().unwrap();
        let found: Vec<_> = store.scan_appended(prefixed(b"k")).map(Result::unwrap).collect();
        assert_eq!((found, file.exists()), (vec![(key(b'a', 0).into(), None)], false), "it stays lost");
    }
}

#[test]
fn i1_an_entry_that_sled_has_lost_without_a_word_is_noticed() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path()).unwrap();
    store.put(b"k", vec![1]);
    store.spill().unwrap();
    drop(store);
    let sled = folder(dir.path(), 1);
    let db = SledDatabase::open(&sled, 0, &Disk::new("kv", dir.path()), |_, _| ()).unwrap();
    assert!(db.set(b"k", None).unwrap().is_some());
    db.sync().unwrap();
    drop(db);
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(&error, TierError::Damaged { place, .. } if Path::new(place) == sled.join("db")), "{error}");
}
