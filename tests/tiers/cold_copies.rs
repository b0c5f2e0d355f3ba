//! Two nodes on one shared store. The first computes the partition, and has copies of its files on its disk.
//!
//! Invariant: whatever happens to that disk, a read gives what the store has.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast::model::block::Day;
use holdfast::model::catalog::Catalog;
use holdfast::model::id::PartitionId;
use holdfast::model::mode::Tier;
use holdfast::runtime::clock::Clock;
use holdfast::tiers::TierFuture;
use holdfast::tiers::cold::embedded_shelf::Shelf;
use holdfast::tiers::cold::file_store::{FileStore, ListedFile};
use holdfast::tiers::cold::parquet_copies::{CopyOwners, FileCopies, WantedCopy};
use holdfast::tiers::cold::parquet_folder::ObjectFolder;
use holdfast::tiers::cold::parquet_objects::FileStoreOptions;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::cold::{Cold, ColdQuery, NewerBlocks, PartitionFiles};
use holdfast::tiers::guard::guard_service::TierGuard;
use holdfast::tiers::guard::guarded_service;
use object_store::memory::InMemory;
use tempfile::TempDir;
use tokio::sync::Semaphore;

use crate::cold_owner::{Owner, expected, query, read, shown};
use crate::metric_rows::{GMV, gmv};
use crate::remote::eventually;
use crate::remote_nodes::config;
use crate::{P0, PARTITIONS, wait};

const ROWS: &str = "123456789";
const ROWS_FILE: &str = "orders/1-1.crccbf43926.parquet";

struct Bucket {
    files: ObjectFolder<InMemory>,
    reads: AtomicUsize,
    /// A file that was read arrives once this has a permit.
    arrivals: Semaphore,
}

impl FileStore for Bucket {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        async move {
            let found = self.files.get(path).await;
            drop(self.arrivals.acquire().await);
            found
        }
        .boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()> {
        self.files.put(path, bytes)
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        self.files.create(path, bytes)
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        self.files.remove(path)
    }

    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.files.list(folder)
    }
}

#[derive(Default)]
struct Owners {
    is_this_node: AtomicBool,
    is_standby: AtomicBool,
    other: Mutex<Option<ParquetStore>>,
}

impl CopyOwners for Owners {
    fn is_this_node(&self, _: PartitionId) -> bool {
        self.is_this_node.load(Ordering::Relaxed)
    }

    fn is_standby(&self, _: PartitionId) -> bool {
        self.is_standby.load(Ordering::Relaxed)
    }

    fn ask(&self, partition: PartitionId, wanted: WantedCopy) -> BoxFuture<'_, Option<Bytes>> {
        let other = self.other.lock().unwrap().clone();
        async move { other?.copy(partition, wanted).await }.boxed()
    }
}

/// It keeps no file in memory.
struct Node {
    cold: ParquetStore,
    copies: Arc<FileCopies>,
    owners: Arc<Owners>,
    disk: TempDir,
}

impl Node {
    fn new(bucket: &Arc<Bucket>, catalog: &Catalog, disk_bytes: u64) -> Self {
        let options = FileStoreOptions { is_shared: true, memory_bytes: 0, workers: 0, file_rows: 40 };
        let cold = ParquetStore::new(bucket.clone(), options, PARTITIONS, catalog);
        let owners = Arc::new(Owners::default());
        let disk = TempDir::new().unwrap();
        let copies = Arc::new(FileCopies::new(Shelf::for_cache(disk.path(), disk_bytes).unwrap(), owners.clone()));
        cold.use_copies(copies.clone());
        Self { cold, copies, owners, disk }
    }

    fn refresh(&self) {
        wait(self.cold.refresh_copies(1)).unwrap();
    }

    fn files(&self) -> Vec<PathBuf> {
        files_in(self.disk.path())
    }
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

struct Cluster<'a> {
    catalog: &'a Catalog,
    bucket: Arc<Bucket>,
    first: Node,
    second: Node,
    owner: Owner<'a>,
}

impl<'a> Cluster<'a> {
    fn new(catalog: &'a Catalog, disk_bytes: u64) -> Self {
        let files = ObjectFolder::new(InMemory::new(), None);
        let bucket = Arc::new(Bucket { files, reads: 0.into(), arrivals: Semaphore::new(1) });
        let [first, second] = [(); 2].map(|()| Node::new(&bucket, catalog, disk_bytes));
        first.owners.is_this_node.store(true, Ordering::Relaxed);
        *second.owners.other.lock().unwrap() = Some(first.cold.clone());
        let blocks = (0..60).map(|key| ((key as Day / 9, key), 1 + key as u64 * 7)).collect();
        let mut owner = Owner::new(Arc::new(first.cold.clone()), catalog, 1, blocks);
        owner.emit(1, true);
        wait(first.cold.put_file(P0, ROWS_FILE.into(), ROWS.into())).unwrap();
        Self { catalog, bucket, first, second, owner }
    }

    /// Checks the node's results and rows. Gives the number of requests that the bucket got for them.
    fn requests_of(&self, node: &Node) -> usize {
        let before = self.bucket.reads.load(Ordering::Relaxed);
        let newer = Some(NewerBlocks { than: self.owner.version, places: Vec::new() });
        let found = read(&node.cold, ColdQuery { newer, ..query(self.catalog, None, 0..=9) });
        assert_eq!(shown(&found.rows), expected(&self.owner.truth));
        assert_eq!(wait(node.cold.file_or_copy(P0, ROWS_FILE.into())), Ok(Some(ROWS.into())));
        self.bucket.reads.load(Ordering::Relaxed) - before
    }
}

#[test]
fn queries_on_any_node_ask_nothing_of_the_bucket_while_the_owner_answers() {
    let catalog = gmv(&GMV);
    let mut cluster = Cluster::new(&catalog, 1 << 20);
    for content in 0..3 {
        assert_eq!((cluster.requests_of(&cluster.first), cluster.requests_of(&cluster.second)), (0, 0));
        cluster.owner.change((2, 20), Some(content));
        cluster.owner.emit(1, true);
    }
    assert_eq!(cluster.second.files(), [] as [PathBuf; 0]);
    *cluster.second.owners.other.lock().unwrap() = None;
    assert!(cluster.requests_of(&cluster.second) > 0);
}

#[test]
fn i11_a_damaged_or_wiped_disk_costs_only_requests_until_the_owner_has_read_the_files_again() {
    let catalog = gmv(&GMV);
    let cluster = Cluster::new(&catalog, 1 << 20);
    let flip = |file: &PathBuf| {
        let mut bytes = fs::read(file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(file, bytes).unwrap();
    };
    cluster.first.files().iter().for_each(flip);
    assert!(cluster.requests_of(&cluster.second) > 0 && cluster.requests_of(&cluster.first) > 0);
    assert_eq!(cluster.requests_of(&cluster.second), 0);
    fs::remove_dir_all(cluster.first.disk.path()).unwrap();
    assert!(cluster.requests_of(&cluster.second) > 0);
    assert_eq!(cluster.requests_of(&cluster.second), 0);
}

#[test]
fn i6_copies_stay_within_their_limit_and_leave_a_disk_that_refuses_one() {
    let catalog = gmv(&GMV);
    let small = Cluster::new(&catalog, 6_000);
    assert!(small.requests_of(&small.second) > 0);
    let bytes: u64 = small.first.files().iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!((1..=6_000).contains(&bytes), "{bytes}");

    let cluster = Cluster::new(&catalog, 1 << 20);
    let obstacle = cluster.first.disk.path().join("partition=0/archive/partition=0/refunds");
    fs::write(&obstacle, "no folder").unwrap();
    wait(cluster.first.cold.put_file(P0, ROWS_FILE.replace("orders", "refunds").into(), ROWS.into())).unwrap();
    assert_eq!(cluster.first.files(), [obstacle]);
    assert!(cluster.requests_of(&cluster.first) > 0);
}

#[test]
fn a_standby_has_the_owners_files_when_it_takes_over() {
    let catalog = gmv(&GMV);
    let mut cluster = Cluster::new(&catalog, 1 << 20);
    cluster.second.owners.is_standby.store(true, Ordering::Relaxed);
    cluster.first.refresh();
    for content in 0..3 {
        cluster.owner.change((2, 20), Some(content));
        cluster.owner.emit(1, true);
        cluster.second.refresh();
        assert_eq!(cluster.second.files().len(), cluster.first.files().len());
    }
    let before = cluster.bucket.reads.load(Ordering::Relaxed);
    [&cluster.first, &cluster.second].into_iter().for_each(Node::refresh);
    assert_eq!(cluster.bucket.reads.load(Ordering::Relaxed), before, "nothing is new");
    // It needs only the root, which it lists and reads.
    *cluster.second.owners.other.lock().unwrap() = None;
    cluster.second.owners.is_this_node.store(true, Ordering::Relaxed);
    assert_eq!(cluster.requests_of(&cluster.second), 2);
}

#[test]
fn an_owner_without_copies_fetches_them_unasked_and_its_standby_keeps_its_own_meanwhile() {
    let catalog = gmv(&GMV);
    let cluster = Cluster::new(&catalog, 1 << 20);
    let all = cluster.first.files().len();
    cluster.second.owners.is_standby.store(true, Ordering::Relaxed);
    [&cluster.first, &cluster.second].into_iter().for_each(Node::refresh);
    wait(cluster.first.cold.forget_files()).unwrap();
    cluster.second.refresh();
    assert_eq!([&cluster.first, &cluster.second].map(|node| node.files().len()), [0, all]);
    cluster.first.refresh();
    assert_eq!(cluster.requests_of(&cluster.first), 0);
}

#[test]
fn i6_copies_that_no_query_has_asked_for_take_only_free_room() {
    let catalog = gmv(&GMV);
    let small = Cluster::new(&catalog, 6_000);
    let kept = small.first.files();
    small.first.refresh();
    assert!(kept.iter().all(|file| file.exists()));
}

#[test]
fn a_copy_goes_with_its_file_and_with_its_partition() {
    let catalog = gmv(&GMV);
    let mut cluster = Cluster::new(&catalog, 1 << 20);
    cluster.owner.change((2, 20), Some(5));
    cluster.owner.emit(1, true);
    wait(cluster.first.cold.remove_files(P0, vec![ROWS_FILE.into()])).unwrap();
    wait(cluster.first.copies.release());
    let stored = wait(cluster.bucket.list("partition=0/gmv_day")).unwrap();
    assert_eq!(cluster.first.files().len(), stored.len());
    cluster.first.owners.is_this_node.store(false, Ordering::Relaxed);
    wait(cluster.first.copies.release());
    assert_eq!(cluster.first.files(), [] as [PathBuf; 0]);
}

#[test]
fn an_erasure_removes_all_copies_also_one_that_was_on_its_way() {
    let catalog = gmv(&GMV);
    let Cluster { bucket, first, .. } = Cluster::new(&catalog, 1 << 20);
    wait(first.cold.forget_files()).unwrap();
    assert_eq!(first.files(), [] as [PathBuf; 0]);
    wait(async {
        let held = bucket.arrivals.acquire().await;
        let mut reading = first.cold.file_or_copy(P0, ROWS_FILE.into());
        assert!(futures::poll!(&mut reading).is_pending());
        first.cold.forget_files().await.unwrap();
        drop(held);
        assert_eq!(reading.await, Ok(Some(ROWS.into())));
    });
    assert_eq!(first.files(), [] as [PathBuf; 0]);
}

#[test]
fn an_erasure_removes_a_copy_whose_query_was_cancelled_while_it_was_written() {
    let catalog = gmv(&GMV);
    let Cluster { first, .. } = Cluster::new(&catalog, 1 << 20);
    wait(first.cold.forget_files()).unwrap();
    // The bucket answers at once, so the first wait is for the disk.
    wait(async { drop(first.cold.file_or_copy(P0, ROWS_FILE.into()).now_or_never()) });
    eventually("the disk has the copy", || first.files().iter().any(|file| file.ends_with(ROWS_FILE)));
    wait(first.cold.forget_files()).unwrap();
    assert_eq!(first.files(), [] as [PathBuf; 0]);
}

#[test]
fn a_new_process_keeps_no_copy_of_an_earlier_one() {
    let catalog = gmv(&GMV);
    let cluster = Cluster::new(&catalog, 1 << 20);
    assert!(!cluster.first.files().is_empty());
    Shelf::for_cache(cluster.first.disk.path(), 1 << 20).unwrap();
    assert_eq!(cluster.first.files(), [] as [PathBuf; 0]);
}

#[test]
fn i10_a_copy_does_not_hide_from_its_owner_that_the_bucket_has_lost_a_file() {
    let catalog = gmv(&GMV);
    let cluster = Cluster::new(&catalog, 1 << 20);
    wait(cluster.bucket.remove(&format!("archive/partition=0/{ROWS_FILE}"))).unwrap();
    assert_eq!(wait(cluster.first.cold.file(P0, ROWS_FILE.into())), Ok(None));
}

#[test]
fn without_the_bucket_copies_give_results_and_rows_also_of_a_file_that_it_never_got() {
    let catalog = gmv(&GMV);
    let cluster = Cluster::new(&catalog, 1 << 20);
    let [first, second] = [&cluster.first, &cluster.second].map(|node| node.cold.copies().unwrap());
    let spooled = ROWS_FILE.replace("1-1", "1-2");
    assert!(wait(second.file_or_copy(P0, spooled.as_str().into())).is_err(), "it is not taken for missing");
    assert!(wait(first.put_file(P0, spooled.as_str().into(), ROWS.into())).is_err());
    let before = cluster.bucket.reads.load(Ordering::Relaxed);
    for copies in [first, second] {
        let newer = Some(NewerBlocks { than: cluster.owner.version, places: Vec::new() });
        let found = wait(copies.read(P0, ColdQuery { newer, ..query(&catalog, None, 0..=9) })).unwrap();
        assert_eq!(shown(&found.rows), expected(&cluster.owner.truth));
        assert_eq!(wait(copies.file_or_copy(P0, spooled.as_str().into())), Ok(Some(ROWS.into())));
    }
    assert_eq!(cluster.bucket.reads.load(Ordering::Relaxed), before);
    assert_eq!(wait(cluster.first.cold.file(P0, spooled.into())), Ok(None));
}

#[test]
fn what_copies_give_is_no_call_to_the_store_and_needs_only_the_owners_root() {
    let catalog = gmv(&GMV);
    let cluster = Cluster::new(&catalog, 1 << 20);
    let before = cluster.bucket.reads.load(Ordering::Relaxed);
    for node in [&cluster.first, &cluster.second] {
        let guard = TierGuard::new(Tier::Cold, config().breaker, Clock::manual(0));
        let cold = guarded_service::cold(&(Arc::new(node.cold.clone()) as Arc<dyn Cold>), &guard, None);
        let found = wait(cold.read(P0, query(&catalog, None, 0..=9))).unwrap();
        assert_eq!(shown(&found.rows), expected(&cluster.owner.truth));
        assert_eq!(wait(cold.file_or_copy(P0, ROWS_FILE.into())), Ok(Some(ROWS.into())));
        assert_eq!(guard.calls(), 0, "or a store that hangs would never count as unavailable");
    }
    assert_eq!(cluster.bucket.reads.load(Ordering::Relaxed), before);
}

#[test]
fn a_standby_gives_the_files_that_it_has_and_fetches_none_for_others() {
    let catalog = gmv(&GMV);
    let Cluster { first, second, .. } = Cluster::new(&catalog, 1 << 20);
    second.owners.is_standby.store(true, Ordering::Relaxed);
    let copy = || wait(second.cold.copy(P0, WantedCopy::File(format!("archive/partition=0/{ROWS_FILE}"))));
    assert_eq!(copy(), None);
    [&first, &second].into_iter().for_each(Node::refresh);
    assert_eq!(copy(), Some(ROWS.into()));
}
