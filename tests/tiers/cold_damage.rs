//! Cold's files in a folder: flipped, cut, zeroed, missing and back again; and as earlier releases wrote them.
//!
//! Invariant: a read gives the rows that were written under its record, or an error that names the file.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast::model::block::Day;
use holdfast::model::catalog::Catalog;
use holdfast::model::codec;
use holdfast::tiers::SinkHead;
use holdfast::tiers::cold::root::Root;
use holdfast::tiers::cold::{Cold, embedded};
use tempfile::TempDir;

use crate::cold_owner::{Owner, Place, Random, expected, query, shown};
use crate::metric_rows::{GMV, gmv};
use crate::{P0, PARTITIONS, wait};

/// It keeps no file in memory.
fn open(data: &Path, catalog: &Catalog) -> Arc<dyn Cold> {
    Arc::new(embedded::open_in(data, PARTITIONS, catalog, (0, 0)).unwrap())
}

fn blocks() -> BTreeMap<Place, u64> {
    (0..40).map(|key| ((key as Day / 9, key), 1 + key as u64 * 7)).collect()
}

fn written<'a>(data: &Path, catalog: &'a Catalog) -> Owner<'a> {
    let mut owner = Owner::new(open(data, catalog), catalog, 1, blocks());
    owner.emit(1, true);
    owner
}

fn only_file(data: &Path, folder: &str) -> PathBuf {
    let files = fs::read_dir(data.join("cold/partition=0").join(folder)).unwrap();
    let files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    assert_eq!(files.len(), 1, "{files:?}");
    files[0].clone()
}

/// A file's bytes after each kind of damage; `None`: it is missing.
fn damaged(whole: &[u8], flips: usize) -> Vec<Option<Vec<u8>>> {
    let flipped = (0..flips).map(|number| {
        let mut bytes = whole.to_vec();
        bytes[number * whole.len() / flips] ^= 1 << (number % 8);
        bytes
    });
    let cut = [0, 3, whole.len() / 2, whole.len() - 1].map(|length| whole[..length].to_vec());
    flipped.chain(cut).chain([vec![0; whole.len()]]).map(Some).chain([None]).collect()
}

fn replace(file: &Path, bytes: Option<&[u8]>) {
    bytes.map_or_else(|| fs::remove_file(file), |bytes| fs::write(file, bytes)).unwrap();
}

/// As an owner does that finds its writes lost.
fn write_again(owner: &mut Owner<'_>, data: &Path) {
    assert_eq!(wait(owner.cold.head(P0)).unwrap(), SinkHead::default());
    owner.take_over();
    owner.emit(1, true);
    owner.check(&mut Random(1));
    only_file(data, "gmv_day");
}

#[test]
fn i1_a_damaged_file_of_results_is_named_and_written_again() {
    let (catalog, data) = (gmv(&GMV), TempDir::new().unwrap());
    let mut owner = written(data.path(), &catalog);
    let whole = fs::read(only_file(data.path(), "gmv_day")).unwrap();
    for (number, bytes) in damaged(&whole, 24).into_iter().enumerate() {
        let file = only_file(data.path(), "gmv_day");
        replace(&file, bytes.as_deref());
        if number % 3 == 0 {
            owner.change((1, 9), Some(blocks()[&(1, 9)]));
            assert!(owner.try_emit(1, true).is_err(), "damage {number} is not copied to a new file");
        } else {
            let error = wait(owner.cold.read(P0, query(&catalog, None, 0..=9))).unwrap_err().to_string();
            assert!(error.contains(file.file_name().unwrap().to_str().unwrap()), "damage {number}: {error}");
        }
        write_again(&mut owner, data.path());
    }
}

#[test]
fn i4_after_a_damaged_or_missing_root_the_owner_writes_again() {
    let (catalog, data) = (gmv(&GMV), TempDir::new().unwrap());
    let mut owner = written(data.path(), &catalog);
    let whole = fs::read(only_file(data.path(), "roots")).unwrap();
    for bytes in damaged(&whole, 4) {
        replace(&only_file(data.path(), "roots"), bytes.as_deref());
        write_again(&mut owner, data.path());
    }
}

#[test]
fn i1_a_root_that_comes_back_vouches_for_no_newer_file() {
    let (catalog, data) = (gmv(&GMV), TempDir::new().unwrap());
    let mut owner = written(data.path(), &catalog);
    (0..3).for_each(|_| owner.emit(1, true));
    let root = only_file(data.path(), "roots");
    let whole = fs::read(&root).unwrap();
    replace(&root, None);
    owner.change((1, 9), Some(3));
    write_again(&mut owner, data.path());
    replace(&root, Some(&whole));
    owner.cold = open(data.path(), &catalog);
    assert!(wait(owner.cold.read(P0, query(&catalog, None, 0..=9))).is_err(), "its file is gone");
    write_again(&mut owner, data.path());
}

/// Makes root and file as they were before files had checksums.
fn as_earlier_releases_wrote(data: &Path) -> PathBuf {
    let (root_file, file) = (only_file(data, "roots"), only_file(data, "gmv_day"));
    let mut root: Root = codec::decode("root", &fs::read(&root_file).unwrap()).unwrap();
    let checksum = std::mem::take(&mut root.files[0].made_by.1);
    let numbered = PathBuf::from(file.to_str().unwrap().replace(&format!("-{checksum}.parquet"), "-0.parquet"));
    fs::rename(file, &numbered).unwrap();
    fs::write(&root_file, codec::encode(&root)).unwrap();
    numbered
}

#[test]
fn a_file_of_an_earlier_release_is_read_and_gets_a_checksum() {
    let (catalog, data) = (gmv(&GMV), TempDir::new().unwrap());
    let mut owner = written(data.path(), &catalog);
    let numbered = as_earlier_releases_wrote(data.path());
    owner.cold = open(data.path(), &catalog);
    owner.check(&mut Random(1));
    owner.emit(1, true);
    owner.check(&mut Random(1));
    let file = only_file(data.path(), "gmv_day");
    assert_ne!(file, numbered);
    // The name of the program that wrote it: no reader minds.
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.windows(8).position(|word| word == b"holdfast").unwrap();
    bytes[at] ^= 1;
    replace(&file, Some(&bytes));
    let error = wait(owner.cold.read(P0, query(&catalog, None, 0..=9))).unwrap_err().to_string();
    assert!(error.contains("checksum"), "{error}");
}

#[test]
fn a_folder_that_is_not_mounted_is_unavailable_and_not_empty() {
    let (catalog, data) = (gmv(&GMV), TempDir::new().unwrap());
    let owner = written(data.path(), &catalog);
    wait(owner.cold.put_file(P0, "orders/1-1.rows".into(), "rows".into())).unwrap();
    let (folder, disk) = (data.path().join("cold"), data.path().join("disk"));
    fs::rename(&folder, &disk).unwrap();
    fs::create_dir(&folder).unwrap();
    let both = [owner.cold.clone(), open(data.path(), &catalog)];
    for cold in &both {
        let errors = [
            wait(cold.file(P0, "orders/1-1.rows".into())).err(),
            wait(cold.file_part(P0, "orders/1-1.rows".into(), 0..2)).err(),
            wait(cold.files(P0, "".into())).err(),
            wait(cold.put_file(P0, "orders/1-2.rows".into(), "rows".into())).err(),
            wait(cold.remove_files(P0, vec!["orders/1-1.rows".into()])).err(),
            wait(cold.read(P0, query(&catalog, None, 0..=9))).err(),
            wait(cold.head(P0)).err(),
        ];
        for error in errors {
            assert!(
                error.as_ref().is_some_and(|it| it.is_retryable() && it.to_string().contains("not mounted")),
                "{error:?}"
            );
        }
    }
    fs::remove_dir(&folder).expect("nothing was written below the mount point");
    fs::rename(&disk, &folder).unwrap();
    for cold in &both {
        assert_eq!(wait(cold.file(P0, "orders/1-1.rows".into())), Ok(Some("rows".into())));
        assert_eq!(shown(&wait(cold.read(P0, query(&catalog, None, 0..=9))).unwrap().rows), expected(&blocks()));
    }
}

#[test]
fn what_a_crash_left_of_an_unfinished_file_is_removed() {
    let (catalog, data) = (gmv(&GMV), TempDir::new().unwrap());
    let cold = open(data.path(), &catalog);
    wait(cold.put_file(P0, "orders/1-1.rows".into(), "rows".into())).unwrap();
    let left = data.path().join("cold/archive/partition=0/orders/1-2.rows#999999999");
    fs::write(&left, "ro").unwrap();
    assert_eq!(wait(cold.files(P0, "".into())), Ok(vec!["orders/1-1.rows".into()]));
    assert!(!left.exists());
}
