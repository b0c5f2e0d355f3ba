//! The suite of the cold tier, which every adapter has to pass, and what single adapters can do.
//!
//! Invariant: see `holdfast::tiers::cold`. An owner that writes emissions as slaves do stands against a plain map.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use holdfast::model::applied::Applied;
use holdfast::model::block::Day;
use holdfast::model::catalog::Catalog;
use holdfast::model::id::Tip;
use holdfast::model::quality::Record;
use holdfast::model::staged_copy;
use holdfast::tiers::cold::cut_files::{CutFiles, PIECE_BYTES};
use holdfast::tiers::cold::elasticsearch_documents::ElasticsearchDocuments;
use holdfast::tiers::cold::file_store::FileStore;
use holdfast::tiers::cold::parquet_documents::DOCUMENTS_WAIT;
use holdfast::tiers::cold::parquet_folder::ObjectFolder;
use holdfast::tiers::cold::parquet_objects::FileStoreOptions;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::cold::s3::S3Bucket;
use holdfast::tiers::cold::{Cold, ColdQuery, ColdRead, NewerBlocks, embedded};
use holdfast::tiers::remote::cold::RemoteCold;
use holdfast::tiers::remote::server::server_service::LocalTiers;
use holdfast::tiers::{SinkHead, SinkWrite, TierError};
use object_store::memory::InMemory;
use tempfile::TempDir;

use crate::cold_hbase::hbase;
use crate::cold_owner::{Owner, Random, expected, metrics, query, read, shown, with_staged_copy};
use crate::documents::engine;
use crate::metric_rows::{GMV, gmv, rows};
use crate::remote_nodes::{RemoteStoreNodes, in_memory};
use crate::services::scripted::Scripted;
use crate::sink::record;
use crate::{P0, P1, PARTITIONS, cold_s3, source, span, tip, wait};

/// Runs the suite, with a new tier for each test.
pub fn suite(fresh: &dyn Fn(&Catalog) -> Arc<dyn Cold>) {
    type Part = fn(Arc<dyn Cold>, &Catalog);
    let parts: [Part; 9] = [
        a_file_that_is_too_short_gives_the_bytes_that_it_has,
        files_are_there_until_they_are_removed,
        an_unused_partition_is_empty,
        a_write_on_another_tip_is_refused_and_changes_nothing,
        readers_see_an_emission_once_it_is_complete,
        an_owner_that_writes_everything_again_leaves_nothing_of_the_former_one,
        a_metric_that_begins_anew_has_nothing_of_its_former_results,
        a_staged_copy_is_kept_apart_and_only_while_records_name_it,
        whatever_owners_write_is_read_back,
    ];
    let catalog = gmv(&GMV);
    parts.iter().for_each(|part| part(fresh(&catalog), &catalog));
}

fn files_are_there_until_they_are_removed(cold: Arc<dyn Cold>, _: &Catalog) {
    let names = ["orders/1000000-1.rows", "orders/1000000-2.parquet"].map(Arc::<str>::from);
    let content = |name: &str| bytes::Bytes::from(name.repeat(50_000));
    for name in &names {
        assert_eq!(wait(cold.file(P0, name.clone())), Ok(None));
        wait(cold.put_file(P0, name.clone(), content(name))).unwrap();
    }
    assert_eq!(wait(cold.file(P0, names[0].clone())), Ok(Some(content(&names[0]))));
    assert_eq!(wait(cold.file(P1, names[0].clone())), Ok(None), "each partition has its own");
    let listed = |partition, folder: &str| {
        let mut listed = wait(cold.files(partition, folder.into())).unwrap();
        listed.sort();
        listed
    };
    assert_eq!(listed(P0, "orders"), names);
    assert_eq!(listed(P0, ""), names);
    for list in ["one", "another"] {
        wait(cold.put_file(P1, "files.csv".into(), list.into())).unwrap();
        assert_eq!(wait(cold.file(P1, "files.csv".into())), Ok(Some(list.into())));
    }
    assert_eq!((listed(P0, "order"), listed(P1, "orders")), (Vec::new(), Vec::new()));
    wait(cold.remove_files(P0, vec![names[0].clone(), "orders/7-7.rows".into()])).unwrap();
    assert_eq!(wait(cold.file(P0, names[0].clone())), Ok(None));
    assert_eq!(wait(cold.file(P0, names[1].clone())), Ok(Some(content(&names[1]))));
    assert!(wait(cold.put_file(P0, "../secret".into(), content("x"))).is_err(), "it stays in its folder");
    assert_eq!(wait(cold.head(P0)).unwrap(), SinkHead::default(), "results do not mind");
}

fn a_file_that_is_too_short_gives_the_bytes_that_it_has(cold: Arc<dyn Cold>, _: &Catalog) {
    wait(cold.put_file(P0, "digits".into(), "0123456789".into())).unwrap();
    wait(cold.put_file(P0, "empty".into(), "".into())).unwrap();
    let part = |name: &str, part| wait(cold.file_part(P0, name.into(), part));
    for (bytes, expected) in [(2..5, "234"), (7..50, "789"), (10..12, ""), (40..50, ""), (3..3, "")] {
        assert_eq!(part("digits", bytes.clone()), Ok(Some(expected.into())), "{bytes:?}");
        assert_eq!(part("empty", bytes.clone()), Ok(Some("".into())), "{bytes:?}");
        assert_eq!(part("absent", bytes.clone()), Ok(None), "{bytes:?}");
    }
}

fn an_unused_partition_is_empty(cold: Arc<dyn Cold>, catalog: &Catalog) {
    assert_eq!(wait(cold.head(P0)).unwrap(), SinkHead::default());
    assert_eq!(read(&*cold, query(catalog, None, 0..=9)), ColdRead::default());
}

fn a_write_on_another_tip_is_refused_and_changes_nothing(cold: Arc<dyn Cold>, catalog: &Catalog) {
    let mut said = Applied::default();
    said.add(&source(), span(0, 10), 0);
    let write = |expect, to, content| SinkWrite {
        expect,
        tip: to,
        announce: said.delta([&source()]),
        blocks: vec![rows(catalog, 1, 1, to, &metrics(content))],
        record: Some(Record { base: to, ..record(to) }),
        ..SinkWrite::default()
    };
    wait(cold.write(P0, write(Tip::default(), tip(2, 1), 5))).unwrap();
    let before = (wait(cold.head(P0)).unwrap(), shown(&read(&*cold, query(catalog, None, 0..=9)).rows));
    assert_eq!((before.0.tip, &before.0.announced), (tip(2, 1), &said));
    assert_eq!(before.1, expected(&[((1, 1), 5)].into()));
    for (expect, to, fenced) in
        [(Tip::default(), tip(2, 1), false), (tip(2, 2), tip(2, 3), false), (tip(1, 5), tip(1, 6), true)]
    {
        match wait(cold.write(P0, write(expect, to, 6))).unwrap_err() {
            TierError::Fenced { found, .. } => assert!(fenced && found == tip(2, 1)),
            TierError::Moved { found, .. } => assert!(!fenced && found == tip(2, 1)),
            other => panic!("{other}"),
        }
        let after = (wait(cold.head(P0)).unwrap(), shown(&read(&*cold, query(catalog, None, 0..=9)).rows));
        assert_eq!(after, before);
    }
    assert_eq!(wait(cold.head(P1)).unwrap(), SinkHead::default());
}

fn readers_see_an_emission_once_it_is_complete(cold: Arc<dyn Cold>, catalog: &Catalog) {
    let mut owner = Owner::new(cold.clone(), catalog, 1, (0..30).map(|key| ((key as Day / 7, key), 7)).collect());
    owner.emit(1, true);
    let before = owner.truth.clone();
    (0..30).for_each(|key| owner.change((key as Day / 7, key), Some(8)));
    owner.emit(4, false);
    let asked = || query(catalog, None, 0..=9);
    assert_eq!(shown(&read(&*cold, asked()).rows), expected(&before), "three of four writes are done");
    owner.emit(4, true);
    assert_eq!(shown(&read(&*cold, asked()).rows), expected(&owner.truth));
    // The caller has changes since another record: cold's rows are of no use to it.
    let newer = Some(NewerBlocks { than: tip(9, 9), places: Vec::new() });
    let found = read(&*cold, ColdQuery { newer, ..asked() });
    assert!(found.rows.is_empty() && found.record.is_some_and(|record| record.version == owner.version));
}

fn an_owner_that_writes_everything_again_leaves_nothing_of_the_former_one(cold: Arc<dyn Cold>, catalog: &Catalog) {
    let mut first = Owner::new(cold.clone(), catalog, 1, [((1, 1), 5), ((1, 2), 6), ((2, 1), 7)].into());
    first.emit(1, true);
    // It counts what is left of the rows, and does not know of the second block.
    let mut second = Owner::new(cold.clone(), catalog, 2, [((1, 1), 5), ((2, 1), 9)].into());
    second.emit(2, true);
    assert_eq!(shown(&read(&*cold, query(catalog, None, 0..=9)).rows), expected(&second.truth));
}

fn a_metric_that_begins_anew_has_nothing_of_its_former_results(cold: Arc<dyn Cold>, catalog: &Catalog) {
    let mut owner = Owner::new(cold.clone(), catalog, 1, (0..30).map(|key| ((key as Day / 7, key), 7)).collect());
    owner.emit(1, true);
    let (expect, to) = (owner.tip, tip(2, 1));
    let write = SinkWrite {
        expect,
        tip: to,
        blocks: vec![rows(catalog, 1, 9, to, &metrics(4))],
        anew: vec![catalog.metric_table("gmv_day").unwrap().id],
        record: Some(Record { base: owner.base(), ..record(to) }),
        ..SinkWrite::default()
    };
    wait(cold.write(P0, write)).unwrap();
    let found = shown(&read(&*cold, query(catalog, None, 0..=9)).rows);
    assert_eq!(found, expected(&[((1, 9), 4)].into()));
}

fn a_staged_copy_is_kept_apart_and_only_while_records_name_it(cold: Arc<dyn Cold>, catalog: &Catalog) {
    let mut owner = Owner::new(cold.clone(), catalog, 1, [((1, 1), 5)].into());
    owner.emit(1, true);
    let write = with_staged_copy(catalog, owner.tip, owner.base());
    let (expect, record_of_copy) = (write.tip, write.record.clone().unwrap());
    wait(cold.write(P0, write)).unwrap();
    let copied = || {
        let mut asked = query(catalog, None, 0..=9);
        asked.blocks.table = staged_copy::id_of(asked.blocks.table);
        shown(&read(&*cold, asked).rows)
    };
    let record = Some(Record { version: tip(2, 1), ..record_of_copy });
    wait(cold.write(P0, SinkWrite { expect, tip: tip(2, 1), record, ..SinkWrite::default() })).unwrap();
    assert_eq!(copied(), expected(&[((1, 9), 4)].into()));
    assert_eq!(shown(&read(&*cold, query(catalog, None, 0..=9)).rows), expected(&owner.truth));
    let record = Some(Record { base: owner.base(), ..crate::sink::record(tip(3, 1)) });
    wait(cold.write(P0, SinkWrite { expect: tip(2, 1), tip: tip(3, 1), record, ..SinkWrite::default() })).unwrap();
    assert_eq!(copied(), []);
}

#[test]
fn other_tools_do_not_find_a_staged_copy_among_the_files_of_its_metric() {
    let (dir, catalog) = (TempDir::new().unwrap(), gmv(&GMV));
    let cold = Arc::new(open(&dir, &catalog));
    let mut owner = Owner::new(cold.clone(), &catalog, 1, [((1, 1), 5)].into());
    owner.emit(1, true);
    wait(cold.write(P0, with_staged_copy(&catalog, owner.tip, owner.base()))).unwrap();
    assert_eq!((file_count(&dir, "gmv_day"), file_count(&dir, "gmv_day.staged")), (1, 1));
}

#[test]
fn files_of_a_definition_that_the_node_has_forgotten_go_with_the_next_emission() {
    let (dir, before) = (TempDir::new().unwrap(), gmv(&GMV));
    let mut owner = Owner::new(Arc::new(open(&dir, &before)), &before, 1, [((1, 1), 5)].into());
    owner.emit(1, true);
    wait(owner.cold.write(P0, with_staged_copy(&before, owner.tip, owner.base()))).unwrap();
    drop(owner);
    let mut select = GMV;
    select[0] = "count(*) filter (where piece > 0) as orders";
    let after = gmv(&select);
    Owner::new(Arc::new(open(&dir, &after)), &after, 2, [((1, 1), 6)].into()).emit(1, true);
    assert_eq!((file_count(&dir, "gmv_day"), file_count(&dir, "gmv_day.staged")), (1, 0));
}

fn file_count(dir: &TempDir, table: &str) -> usize {
    let folders = fs::read_dir(dir.path()).unwrap().map(|partition| partition.unwrap().path().join(table));
    folders.flat_map(fs::read_dir).flatten().count()
}

fn whatever_owners_write_is_read_back(cold: Arc<dyn Cold>, catalog: &Catalog) {
    let mut random = Random(1);
    let mut owner = Owner::new(cold.clone(), catalog, 1, BTreeMap::new());
    for round in 0..60 {
        for _ in 0..random.below(25) {
            // Mostly days near the end, as in life.
            let day = if random.below(5) == 0 { random.below(35) as Day } else { round / 2 + random.below(2) as Day };
            let content = (random.below(6) > 0).then(|| random.below(1_000));
            owner.change((day, random.below(9) as i64), content);
        }
        if random.below(8) == 0 {
            owner.emit(1 + random.below(4) as usize, false);
        }
        if random.below(12) == 0 {
            owner = Owner::new(cold.clone(), catalog, owner.version.epoch.max(owner.tip.epoch) + 1, owner.truth);
        }
        owner.emit(1 + random.below(4) as usize, true);
        owner.check(&mut random);
    }
}

fn open(dir: &TempDir, catalog: &Catalog) -> ParquetStore {
    embedded::open(dir.path(), PARTITIONS, catalog, (1 << 20, 2)).unwrap()
}

#[test]
fn parquet_files_in_memory_and_in_a_folder_pass_the_suite() {
    // Small files, so that blocks spread over many.
    let options = FileStoreOptions { is_shared: true, memory_bytes: 9_000, workers: 0, file_rows: 40 };
    suite(&|catalog| {
        Arc::new(ParquetStore::new(Arc::new(ObjectFolder::new(InMemory::new(), None)), options, PARTITIONS, catalog))
    });
    let dirs = RefCell::new(Vec::new());
    suite(&|catalog| {
        let dir = TempDir::new().unwrap();
        let cold = open(&dir, catalog);
        dirs.borrow_mut().push(dir);
        Arc::new(cold)
    });
}

#[test]
fn a_remote_cold_tier_passes_the_suite() {
    suite(&|catalog| {
        let cold = Arc::new(ParquetStore::in_memory(PARTITIONS, catalog));
        let store = RemoteStoreNodes::of(LocalTiers { cold, ..in_memory(PARTITIONS) }).store();
        Arc::new(RemoteCold::new(&store, catalog))
    });
}

fn bucket(server: &Scripted, url: &str) -> S3Bucket {
    S3Bucket::new(&cold_s3::settings(&server.url, url), ".".as_ref()).unwrap()
}

/// The suite on a store that several processes use.
fn shared_suite(files: impl Fn(u32) -> Arc<dyn FileStore>) {
    let count = Cell::new(0);
    suite(&|catalog| {
        count.set(count.get() + 1);
        Arc::new(shared(files(count.get()), catalog))
    });
}

fn shared(files: Arc<dyn FileStore>, catalog: &Catalog) -> ParquetStore {
    ParquetStore::shared(files, PARTITIONS, catalog, (1 << 20, 2))
}

#[test]
fn a_bucket_passes_the_suite() {
    let Some(server) = Scripted::start_if_installed("s3") else { return };
    wait(bucket(&server, "s3://holdfast/suite").check()).unwrap();
    let absent = wait(bucket(&server, "s3://absent/suite").files().get("file"));
    assert!(absent.is_err(), "without its bucket no file is known to be absent: {absent:?}");
    shared_suite(|count| bucket(&server, &format!("s3://holdfast/suite-{count}")).files());
}

#[test]
fn a_search_engine_passes_the_suite() {
    let Some(server) = Scripted::start_if_installed("opensearch") else { return };
    let count = Cell::new(0);
    suite(&|catalog| {
        count.set(count.get() + 1);
        let engine = engine(&server.url, &format!("suite{}", count.get()));
        assert_eq!(wait(engine.used_bytes()), Ok(0));
        let documents = ElasticsearchDocuments::new(engine.clone(), catalog);
        let files = Arc::new(CutFiles::new(engine, PIECE_BYTES));
        Arc::new(shared(files, catalog).with_documents(Arc::new(documents), DOCUMENTS_WAIT))
    });
}

#[test]
fn hbase_passes_the_suite() {
    let Some(server) = Scripted::start_if_installed("hbase") else { return };
    shared_suite(|count| {
        let hbase = hbase(&server.url, &format!("suite{count}"));
        wait(hbase.check()).unwrap();
        Arc::new(CutFiles::new(hbase, PIECE_BYTES))
    });
    // More than a cell takes.
    let (files, large) = (CutFiles::new(hbase(&server.url, "suite1"), 9 << 20), bytes::Bytes::from(vec![7; 11 << 20]));
    wait(files.put("archive/partition=0/large", large.clone())).unwrap();
    assert!(wait(files.get("archive/partition=0/large")) == Ok(Some(large)));
}

#[test]
fn everything_is_there_after_reopening_and_nothing_else_is_left() {
    let (catalog, dir) = (gmv(&GMV), TempDir::new().unwrap());
    let mut random = Random(7);
    let mut owner = Owner::new(Arc::new(open(&dir, &catalog)), &catalog, 1, BTreeMap::new());
    for _ in 0..20 {
        (0..30).for_each(|_| owner.change((random.below(9) as Day, random.below(30) as i64), Some(random.below(99))));
        owner.emit(3, true);
    }
    owner.cold = Arc::new(open(&dir, &catalog));
    owner.check(&mut random);
    assert_eq!(wait(owner.cold.head(P0)).unwrap().tip, owner.tip);
    let files = |folder: &str| fs::read_dir(dir.path().join(folder)).unwrap().count();
    assert_eq!(files("partition=0/roots"), 1, "old roots are removed");
    let named = files("partition=0/gmv_day");
    assert_eq!(named, 1, "what writes left on their way is removed");
}
