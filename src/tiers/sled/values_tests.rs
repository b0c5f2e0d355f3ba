//! Tests of the value log: damage and truncation by a crash, and the deletion of unused files.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

const NOTHING: Option<Pointer> = Some(Pointer::NOWHERE);

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; number * 7 % 50]
}

fn key(number: usize) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

fn append(log: &ValueLog, numbers: std::ops::Range<usize>) -> Vec<Pointer> {
    numbers.map(|number| log.append(&key(number), &value(number)).unwrap().0).collect()
}

fn read(log: &ValueLog, pointer: Pointer, number: usize) -> Option<Bytes> {
    log.file(pointer.file)
        .unwrap()?
        .read(pointer.offset)
        .unwrap()
        .filter(|(found, _)| *found == key(number))
        .map(|(_, value)| value)
}

/// The number of records that are complete from the first on. After them there must be none.
fn prefix(log: &ValueLog, pointers: &[Pointer]) -> usize {
    let found = |(number, pointer): (usize, &Pointer)| {
        assert!(!log.is_lost(*pointer) || read(log, *pointer, number).is_none());
        let found = read(log, *pointer, number);
        assert!(found.iter().all(|found| *found == value(number)), "what is read is what was written");
        found.is_some() && !log.is_lost(*pointer)
    };
    let found: Vec<bool> = pointers.iter().enumerate().map(found).collect();
    let len = found.iter().take_while(|found| **found).count();
    assert!(found[len..].iter().all(|found| !found), "no hole: {found:?}");
    len
}

#[test]
fn values_are_read_where_they_were_written_also_after_reopening() {
    let dir = TempDir::new().unwrap();
    let log = ValueLog::open(dir.path(), NOTHING, 1).unwrap();
    let mut pointers = append(&log, 0..20);
    assert!(pointers.is_sorted());
    assert_eq!(prefix(&log, &pointers), 20);
    assert_eq!(read(&log, pointers[3], 4), None, "another key's value");
    let synced = log.sync().ok();
    drop(log);
    let log = ValueLog::open(dir.path(), synced, 2).unwrap();
    pointers.extend(append(&log, 20..30));
    assert_eq!(prefix(&log, &pointers), 30);
    assert_eq!(read(&log, Pointer { file: 7, offset: 0 }, 0), None);
}

#[test]
fn damage_before_what_is_durable_is_found_when_it_is_read() {
    let dir = TempDir::new().unwrap();
    let log = ValueLog::open(dir.path(), NOTHING, 1).unwrap();
    let pointers = append(&log, 0..20);
    let synced = log.sync().ok();
    drop(log);
    let file = path(dir.path(), 1);
    let mut bytes = fs::read(&file).unwrap();
    bytes[pointers[10].offset as usize + HEADER_BYTES + 8] ^= 1;
    fs::write(&file, bytes).unwrap();
    let log = ValueLog::open(dir.path(), synced, 2).unwrap();
    assert!(!log.is_lost(pointers[10]), "it is damaged, not lost");
    assert_eq!(read(&log, pointers[10], 10), None);
    assert_eq!(read(&log, pointers[11], 11), Some(value(11).into()));
}

#[test]
fn after_a_failed_sync_nothing_is_called_durable_until_the_log_is_opened_again() {
    let dir = TempDir::new().unwrap();
    let log = ValueLog::open(dir.path(), NOTHING, 1).unwrap();
    let pointers = append(&log, 0..5);
    assert!(log.sync_with(|_, _| Err(io::Error::other("broken"))).is_err());
    assert!(log.sync().is_err(), "it would succeed now, and prove nothing");
    assert!(log.append(&key(5), &value(5)).is_err());
    assert_eq!(prefix(&log, &pointers), 5, "what is there can be read");
    drop(log);
    let log = ValueLog::open(dir.path(), NOTHING, 2).unwrap();
    append(&log, 5..6);
    assert!(log.sync().is_ok());
}

#[test]
fn a_file_is_not_swept_before_its_last_record_has_a_key() {
    let dir = TempDir::new().unwrap();
    let log = ValueLog::open(dir.path(), None, 1).unwrap();
    let (_, pin) = log.append(b"k", &[7; FILE_BYTES as usize]).unwrap();
    assert_eq!(log.oldest_complete(), None, "it is being written");
    append(&log, 0..1);
    assert_eq!(log.oldest_complete(), None);
    drop(pin);
    assert_eq!(log.oldest_complete(), Some(1));
}

#[test]
fn files_fill_while_the_disk_use_is_read() {
    let dir = TempDir::new().unwrap();
    let log = Arc::new(ValueLog::open(dir.path(), NOTHING, 1).unwrap());
    let (filled, is_filled) = mpsc::channel();
    let (writing, reading) = (log.clone(), Arc::downgrade(&log));
    thread::spawn(move || while reading.upgrade().map(|log| log.disk_bytes()).is_some() {});
    thread::spawn(move || {
        (0..500).for_each(|_| _ = writing.append(b"k", &[7; FILE_BYTES as usize]).unwrap());
        filled.send(()).unwrap();
    });
    is_filled.recv_timeout(Duration::from_secs(60)).expect("a deadlock");
    assert!(log.disk_bytes() > 500 * FILE_BYTES);
}

#[test]
fn a_file_that_fills_during_a_sync_is_synced_again() {
    let dir = TempDir::new().unwrap();
    let log = ValueLog::open(dir.path(), NOTHING, 1).unwrap();
    append(&log, 0..1);
    let unsynced_after = |meanwhile: usize| {
        let mut synced = 0;
        let sync = |_: &File, _: &Path| {
            synced += 1;
            (0..meanwhile).try_for_each(|_| log.append(b"k", &[7; FILE_BYTES as usize]).map(drop))
        };
        log.sync_with(sync).unwrap();
        synced
    };
    assert_eq!([unsynced_after(2), unsynced_after(0), unsynced_after(0)], [1, 2, 0]);
}

proptest! {
    #[test]
    fn after_a_crash_there_is_a_prefix_with_all_that_was_durable(
        durable in 0usize..30, more in 0usize..30, files in prop::collection::vec(0usize..60, 0..3),
        damage in any::<prop::sample::Index>(), cut: bool,
    ) {
        let dir = TempDir::new().unwrap();
        let log = ValueLog::open(dir.path(), NOTHING, 1).unwrap();
        let (mut pointers, mut synced) = (Vec::new(), NOTHING);
        for number in 0..durable + more {
            if files.contains(&number) {
                log.end_file(&mut lock(&log.writer)).unwrap();
            }
            pointers.extend(append(&log, number..number + 1));
            if number + 1 == durable {
                synced = log.sync().ok();
            }
        }
        drop(log);
        // A crash may have done anything to the bytes written after the sync.
        let unsynced: Vec<(u64, u64)> = (pointers[durable..].iter().enumerate())
            .flat_map(|(index, pointer)| {
                let bytes = (HEADER_BYTES + key(durable + index).len() + value(durable + index).len()) as u64;
                (0..bytes).map(|at| (pointer.file, pointer.offset + at))
            })
            .collect();
        if !unsynced.is_empty() {
            let (file, at) = unsynced[damage.index(unsynced.len())];
            let file = path(dir.path(), file);
            let mut bytes = fs::read(&file).unwrap();
            if cut { bytes.truncate(at as usize) } else { bytes[at as usize] ^= 0x5a }
            fs::write(&file, bytes).unwrap();
        }
        let log = ValueLog::open(dir.path(), synced, 100).unwrap();
        let kept = prefix(&log, &pointers);
        prop_assert!(kept >= durable, "{kept} of {durable} durable ones");
        prop_assert!(unsynced.is_empty() || kept < pointers.len(), "a damaged record passed for whole");
        let end = log.sync().unwrap();
        let new = append(&log, 0..3);
        prop_assert_eq!(prefix(&log, &new), 3);
        prop_assert!(new[0] >= end && pointers.iter().all(|old| old < &new[0]), "a place is used once");
    }
}
