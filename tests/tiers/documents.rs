//! Documents of the cold tier's rows: whatever happens to owners and to the search engine, they are the rows in the end.
//!
//! Invariant: each test ends with documents that equal the owner's truth. A search engine in memory keeps the rule of versions that a
//! real one has; `i5_…` and the last test show that both are alike.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chrono::DateTime;
use futures::FutureExt;
use holdfast::model::block::{Day, MetricTableId};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, Tip};
use holdfast::model::quality::Record;
use holdfast::model::units::{ByteSize, Millis};
use holdfast::runtime::clock::Clock;
use holdfast::tiers::cold::Cold;
use holdfast::tiers::cold::bulk_actions::BulkActions;
use holdfast::tiers::cold::document_store::DocumentStore;
use holdfast::tiers::cold::documents::{DocumentTable, DocumentVersion};
use holdfast::tiers::cold::elasticsearch::{self, Elasticsearch};
use holdfast::tiers::cold::elasticsearch_documents::ElasticsearchDocuments;
use holdfast::tiers::cold::file_store::FileStore;
use holdfast::tiers::cold::parquet_folder::ObjectFolder;
use holdfast::tiers::cold::parquet_objects::FileStoreOptions;
use holdfast::tiers::cold::parquet_store::ParquetStore;
use holdfast::tiers::{SinkWrite, TierError, TierFuture};
use hyper::Method;
use object_store::memory::InMemory;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::cold_owner::{Owner, Place, Random, Row, expected, query, read, shown, with_staged_copy};
use crate::metric_rows::{DAY_US, GMV, Metric, gmv, rows};
use crate::services::scripted::Scripted;
use crate::sink::record;
use crate::{P0, PARTITIONS, cold_search, wait};

#[derive(Deserialize)]
struct Document {
    window_start: Value,
    merchant_id: i64,
    channel: Option<String>,
    orders: i64,
    gmv: Option<Box<RawValue>>,
    note: Option<String>,
    rate: Option<Box<RawValue>>,
}

impl Document {
    fn row(self) -> Row {
        let start_us = match self.window_start.as_str() {
            Some(text) => DateTime::parse_from_rfc3339(text).unwrap().timestamp_micros(),
            None => self.window_start.as_i64().unwrap() * 1_000,
        };
        let gmv = self.gmv.map(|gmv| gmv.get().replace('.', "").parse().unwrap());
        let rate = self.rate.map(|rate| rate.get().parse::<f64>().unwrap().to_bits());
        ((start_us / DAY_US) as Day, self.merchant_id, self.channel, self.orders, gmv, self.note, rate)
    }
}

/// The owner's rows as documents show them: JSON has no NaN.
pub fn truth(owner: &Owner<'_>) -> Vec<Row> {
    let mut rows = expected(&owner.truth);
    rows.iter_mut().for_each(|row| row.6 = row.6.filter(|bits| f64::from_bits(*bits).is_finite()));
    rows.sort();
    rows
}

/// A search engine in memory.
#[derive(Default)]
struct MemoryDocuments {
    tables: HashMap<MetricTableId, Arc<DocumentTable>>,
    state: Arc<Mutex<MemoryState>>,
}

#[derive(Default)]
struct MemoryState {
    /// By index and id: version and text. `None`: it was removed.
    documents: BTreeMap<(String, String), (u64, Option<String>)>,
    /// So many changes are done, then requests fail.
    patience: Option<usize>,
    /// Documents written and removed.
    done: usize,
}

impl MemoryDocuments {
    fn new(catalog: &Catalog) -> Self {
        Self::default().seen_by(catalog)
    }

    /// The same documents, for a node with these metrics.
    fn seen_by(&self, catalog: &Catalog) -> Self {
        let table = |table: &Arc<_>| Arc::new(DocumentTable::new("holdfast", table));
        let tables = catalog.metric_tables().iter().map(|it| (it.id, table(it))).collect();
        Self { tables, state: self.state.clone() }
    }

    fn rows(&self) -> Vec<Row> {
        let state = self.state.lock().unwrap();
        let texts = state.documents.values().filter_map(|(_, text)| text.as_ref());
        let mut rows: Vec<Row> = texts.map(|text| serde_json::from_str::<Document>(text).unwrap().row()).collect();
        rows.sort();
        rows
    }

    fn fail_after(&self, patience: Option<usize>) {
        self.state.lock().unwrap().patience = patience;
    }
}

impl MemoryState {
    fn change(&mut self, changes: &BulkActions) -> Result<(), TierError> {
        let mut is_refused = false;
        let text = std::str::from_utf8(&changes.body).unwrap();
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            let action: Value = serde_json::from_str(line).unwrap();
            let (is_index, action) = match action.get("index") {
                Some(action) => (true, action),
                None => (false, &action["delete"]),
            };
            let text = if is_index { lines.next().map(str::to_owned) } else { None };
            if let Some(patience) = &mut self.patience {
                *patience = patience.checked_sub(1).ok_or_else(away)?;
            }
            let part = |name: &str| action[name].as_str().unwrap().to_owned();
            let (place, version) = ((part("_index"), part("_id")), action["version"].as_u64().unwrap());
            self.done += 1;
            match self.documents.get(&place) {
                Some((newer, _)) if *newer > version => is_refused = true,
                _ => drop(self.documents.insert(place, (version, text))),
            }
        }
        if is_refused { Err(away()) } else { Ok(()) }
    }
}

fn away() -> TierError {
    TierError::Unavailable { tier: "cold", reason: "the search engine is away".into() }
}

impl DocumentStore for MemoryDocuments {
    fn place(&self) -> u64 {
        1
    }

    fn table(&self, id: MetricTableId) -> Option<Arc<DocumentTable>> {
        self.tables.get(&id).cloned()
    }

    fn change(&self, changes: Vec<BulkActions>) -> TierFuture<'_, ()> {
        let mut state = self.state.lock().unwrap();
        let done = changes.iter().try_for_each(|changes| state.change(changes));
        std::future::ready(done).boxed()
    }

    fn newest(&self, _: PartitionId) -> TierFuture<'_, u64> {
        let state = self.state.lock().unwrap();
        let newest = state.documents.values().filter(|(_, text)| text.is_some()).map(|(version, _)| *version).max();
        std::future::ready(Ok(newest.unwrap_or(0))).boxed()
    }

    fn remove_older(&self, than: DocumentVersion) -> TierFuture<'_, ()> {
        let mut state = self.state.lock().unwrap();
        for (version, text) in state.documents.values_mut().filter(|(version, _)| *version < than.number) {
            (*version, *text) = (than.number, None);
        }
        std::future::ready(Ok(())).boxed()
    }
}

/// An owner's connection that breaks: its changes arrive once others have written.
struct LateDocuments {
    documents: Arc<dyn DocumentStore>,
    late: Mutex<Vec<BulkActions>>,
}

impl DocumentStore for LateDocuments {
    fn place(&self) -> u64 {
        self.documents.place()
    }

    fn table(&self, id: MetricTableId) -> Option<Arc<DocumentTable>> {
        self.documents.table(id)
    }

    fn change(&self, changes: Vec<BulkActions>) -> TierFuture<'_, ()> {
        self.late.lock().unwrap().extend(changes);
        std::future::ready(Err(away())).boxed()
    }

    fn newest(&self, partition: PartitionId) -> TierFuture<'_, u64> {
        self.documents.newest(partition)
    }

    fn remove_older(&self, than: DocumentVersion) -> TierFuture<'_, ()> {
        self.documents.remove_older(than)
    }
}

/// Small files, so that blocks spread over many.
pub fn cold(files: &Arc<dyn FileStore>, catalog: &Catalog, documents: Arc<dyn DocumentStore>) -> Arc<ParquetStore> {
    Arc::new(store(files, catalog).with_documents(documents, Duration::from_secs(240)))
}

fn store(files: &Arc<dyn FileStore>, catalog: &Catalog) -> ParquetStore {
    let options = FileStoreOptions { is_shared: true, memory_bytes: 9_000, workers: 0, file_rows: 40 };
    ParquetStore::new(files.clone(), options, PARTITIONS, catalog)
}

/// Emits until no attempt from before is under way any more, and once again.
pub fn catch_up(owner: &mut Owner<'_>, store: &ParquetStore) {
    let end = Instant::now() + Duration::from_secs(120);
    while let Some(trouble) = store.documents_trouble() {
        assert!(Instant::now() < end, "{trouble}");
        owner.emit(1, true);
    }
    owner.emit(1, true);
}

fn files() -> Arc<dyn FileStore> {
    Arc::new(ObjectFolder::new(InMemory::new(), None))
}

fn change(owner: &mut Owner<'_>, random: &mut Random, round: u64) {
    for _ in 0..random.below(25) {
        let day = if random.below(5) == 0 { random.below(75) as Day } else { (round * 2 + random.below(2)) as Day };
        let content = (random.below(4) > 0).then(|| random.below(1_000));
        owner.change((day, random.below(9) as i64), content);
    }
}

#[test]
fn documents_are_the_rows_after_every_emission() {
    let catalog = gmv(&GMV);
    for seed in 0..12 {
        let (mut random, files) = (Random(seed), files());
        let documents = Arc::new(MemoryDocuments::new(&catalog));
        let mut owner = Owner::new(cold(&files, &catalog, documents.clone()), &catalog, 1, BTreeMap::new());
        for round in 0..30 {
            change(&mut owner, &mut random, round);
            if random.below(6) == 0 {
                owner.emit(1 + random.below(4) as usize, false);
            }
            while random.below(4) == 0 {
                documents.fail_after(Some(random.below(20) as usize));
                owner.emit(1 + random.below(3) as usize, true);
                documents.fail_after(None);
                let rows = shown(&read(&*owner.cold, query(&catalog, None, Day::MIN..=Day::MAX)).rows);
                assert_eq!(rows, expected(&owner.truth), "readers see the emission without its documents");
                change(&mut owner, &mut random, round);
            }
            if random.below(6) == 0 {
                // A new owner, in a new process. It may have lost some blocks.
                let (epoch, mut left) = (owner.version.epoch.max(owner.tip.epoch) + 1, owner.truth.clone());
                left.retain(|_, _| random.below(9) > 0);
                owner = Owner::new(cold(&files, &catalog, documents.clone()), &catalog, epoch, left);
            }
            owner.emit(1 + random.below(4) as usize, true);
            assert_eq!(documents.rows(), truth(&owner), "seed {seed}, round {round}");
        }
    }
}

#[test]
fn only_documents_that_differ_are_written() {
    let (catalog, files) = (gmv(&GMV), files());
    let documents = Arc::new(MemoryDocuments::new(&catalog));
    let blocks: BTreeMap<Place, u64> = (0..200).map(|number| ((number as Day / 9, number % 9), 4)).collect();
    let mut owner = Owner::new(cold(&files, &catalog, documents.clone()), &catalog, 1, blocks);
    let done = || std::mem::take(&mut documents.state.lock().unwrap().done);
    owner.emit(3, true);
    assert_eq!(done(), 200);
    owner.change((3, 3), Some(8));
    owner.change((7, 7), None);
    owner.emit(1, true);
    assert_eq!(done(), 2, "a changed row and a removed one");
    // It writes every block again.
    let mut owner = Owner::new(cold(&files, &catalog, documents.clone()), &catalog, 2, owner.truth);
    owner.emit(2, true);
    assert_eq!(done(), 0);
}

#[test]
fn documents_are_all_written_again_if_the_files_were_lost() {
    let catalog = gmv(&GMV);
    let documents = Arc::new(MemoryDocuments::new(&catalog));
    let mut owner =
        Owner::new(cold(&files(), &catalog, documents.clone()), &catalog, 1, [((1, 1), 6), ((1, 2), 5)].into());
    (0..5).for_each(|content| {
        owner.change((2, 2), Some(content));
        owner.emit(1, true);
    });
    let mut owner = Owner::new(cold(&files(), &catalog, documents.clone()), &catalog, 2, [((1, 1), 7)].into());
    owner.emit(1, true);
    assert_eq!(documents.rows(), truth(&owner));
}

#[test]
fn a_staged_copy_changes_no_document_when_it_comes_or_goes() {
    let catalog = gmv(&GMV);
    let documents = Arc::new(MemoryDocuments::new(&catalog));
    let cold = cold(&files(), &catalog, documents.clone());
    let mut owner = Owner::new(cold.clone(), &catalog, 1, [((1, 1), 6)].into());
    owner.emit(1, true);
    let done = || std::mem::take(&mut documents.state.lock().unwrap().done);
    done();
    wait(cold.write(P0, with_staged_copy(&catalog, owner.tip, owner.base()))).unwrap();
    assert_eq!((documents.rows(), done()), (truth(&owner), 0));
    let mut owner = Owner::new(cold, &catalog, 2, owner.truth);
    owner.change((2, 2), Some(4));
    owner.emit(1, true);
    assert_eq!((documents.rows(), done()), (truth(&owner), 1));
}

#[test]
fn a_metric_that_is_defined_anew_leaves_no_documents_of_its_old_form() {
    let (before, files) = (gmv(&GMV), files());
    let mut select = GMV;
    select[0] = "count(*) filter (where piece > 0) as orders";
    let after = gmv(&select);
    let documents = Arc::new(MemoryDocuments::new(&before));
    let blocks = [((1, 1), 6), ((1, 2), 5), ((9, 9), 3)].into();
    Owner::new(cold(&files, &before, documents.clone()), &before, 1, blocks).emit(1, true);
    let documents = Arc::new(documents.seen_by(&after));
    let mut owner = Owner::new(cold(&files, &after, documents.clone()), &after, 2, [((1, 1), 6), ((1, 2), 4)].into());
    let done = || std::mem::take(&mut documents.state.lock().unwrap().done);
    owner.emit(1, true);
    assert_eq!(documents.rows(), truth(&owner));
    done();
    owner.change((2, 2), Some(4));
    owner.emit(1, true);
    assert_eq!((documents.rows(), done()), (truth(&owner), 1), "from then on, only what changes is written");
}

#[test]
fn i6_a_search_engine_that_is_away_for_long_holds_up_no_file_and_does_not_fill_the_store() {
    let (catalog, files) = (gmv(&GMV), files());
    let documents = Arc::new(MemoryDocuments::new(&catalog));
    let store = cold(&files, &catalog, documents.clone());
    let mut owner = Owner::new(store.clone(), &catalog, 1, [((1, 1), 6)].into());
    owner.emit(1, true);
    let stored = || wait(files.list("partition=0")).unwrap().len();
    let (usual, mut random) = (stored(), Random(1));
    documents.fail_after(Some(0));
    let mut count = |content| {
        owner.change((1, 1), Some(content));
        owner.change((2, 2), Some(8));
        owner.emit(2, true);
        owner.check(&mut random);
        assert_eq!(store.documents_trouble().as_deref(), Some("the search engine is away"));
        stored()
    };
    count(7);
    assert_eq!([count(8), count(9), count(10)], [usual + 2; 3]);
    documents.fail_after(None);
    catch_up(&mut owner, &store);
    assert_eq!((documents.rows(), stored()), (truth(&owner), usual));
}

#[test]
fn a_search_engine_that_hangs_holds_up_no_file() {
    let catalog = gmv(&GMV);
    // It takes connections, and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let documents = documents(&engine(&format!("http://{}", silent.local_addr().unwrap()), "silent"), &catalog);
    let store = Arc::new(store(&files(), &catalog).with_documents(documents, Duration::from_millis(20)));
    let mut owner = Owner::new(store.clone(), &catalog, 1, [((1, 1), 6)].into());
    for content in 0..3 {
        owner.change((2, 2), Some(content));
        owner.emit(1, true);
        owner.check(&mut Random(1));
    }
    assert_eq!(store.documents_trouble(), None, "the first request has not even timed out");
}

/// What an owner sent before it lost its partition arrives after its successor has written.
fn late_changes_change_nothing(catalog: &Catalog, documents: Arc<dyn DocumentStore>, rows: &dyn Fn() -> Vec<Row>) {
    let files = files();
    let mut first = Owner::new(cold(&files, catalog, documents.clone()), catalog, 1, [((1, 1), 5), ((1, 2), 6)].into());
    first.emit(1, true);
    assert_eq!(rows(), truth(&first));
    let late = Arc::new(LateDocuments { documents: documents.clone(), late: Mutex::default() });
    first.cold = cold(&files, catalog, late.clone());
    for (place, content) in [((1, 1), Some(9)), ((1, 2), None), ((1, 3), Some(7)), ((1, 4), Some(7))] {
        first.change(place, content);
    }
    first.emit(1, true);
    let blocks = [((1, 1), 5), ((1, 2), 8), ((1, 4), 3)].into();
    let mut second = Owner::new(cold(&files, catalog, documents.clone()), catalog, 2, blocks);
    second.emit(2, true);
    assert_eq!(rows(), truth(&second));
    let changes = std::mem::take(&mut *late.late.lock().unwrap());
    assert!(!changes.is_empty());
    let error = wait(documents.change(changes)).unwrap_err();
    assert_eq!(rows(), truth(&second), "{error}");
}

#[test]
fn i5_documents_of_a_fenced_owner_do_not_replace_newer_ones() {
    let catalog = gmv(&GMV);
    let documents = Arc::new(MemoryDocuments::new(&catalog));
    late_changes_change_nothing(&catalog, documents.clone(), &|| documents.rows());
}

pub fn engine(url: &str, prefix: &str) -> Elasticsearch {
    let settings = elasticsearch::Settings {
        url: url.to_owned(),
        prefix: prefix.to_owned(),
        user: String::new(),
        password: None,
        authority: None,
        deadline: Millis(60_000),
        cut_above: ByteSize(32 << 20),
    };
    Elasticsearch::new(&settings, ".".as_ref(), Clock::System).unwrap()
}

#[derive(Deserialize)]
struct Found {
    hits: Hits,
}

#[derive(Deserialize)]
struct Hits {
    hits: Vec<Hit>,
}

#[derive(Deserialize)]
struct Hit {
    _source: Document,
}

pub fn ask(engine: &Elasticsearch, method: Method, path: &str, body: Value) -> Vec<u8> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = wait(engine.ask(method, path, body.into())).unwrap();
    assert!(answer.status.is_success(), "{path}: {}", String::from_utf8_lossy(&answer.body));
    answer.body.to_vec()
}

/// By the alias of all years, as people find them.
pub fn found(engine: &Elasticsearch) -> Vec<Row> {
    let alias = format!("{}-gmv_day", engine.prefix);
    ask(engine, Method::POST, &format!("/{alias}/_refresh"), Value::Null);
    let found = ask(engine, Method::POST, &format!("/{alias}/_search?size=10000"), Value::Null);
    let found: Found = serde_json::from_slice(&found).unwrap();
    let mut rows: Vec<Row> = found.hits.hits.into_iter().map(|hit| hit._source.row()).collect();
    rows.sort();
    rows
}

#[test]
fn documents_in_a_search_engine_are_the_rows_in_the_end() {
    let Some(server) = Scripted::start_if_installed("opensearch") else { return };
    let catalog = gmv(&GMV);
    let late = engine(&server.url, "late");
    late_changes_change_nothing(&catalog, documents(&late, &catalog), &|| found(&late));
    random_emissions_and_a_blocked_index(&engine(&server.url, "random"), &catalog);
    a_document_that_its_index_refuses(&engine(&server.url, "odd"), &catalog);
    values_that_are_easily_damaged(&engine(&server.url, "edge"), &catalog);
    cold_search::an_index_that_is_closed_or_gone_is_unavailable_and_not_empty(&server.url);
    cold_search::at_the_limit_of_shards_files_are_written_and_documents_follow(&server.url, &catalog);
    cold_search::indices_that_stay_empty_or_whose_metric_is_gone_are_removed(&server.url, &catalog);
}

fn documents(search: &Elasticsearch, catalog: &Catalog) -> Arc<dyn DocumentStore> {
    Arc::new(ElasticsearchDocuments::new(search.clone(), catalog))
}

fn random_emissions_and_a_blocked_index(search: &Elasticsearch, catalog: &Catalog) {
    let (files, mut random) = (files(), Random(3));
    let mut owner = Owner::new(cold(&files, catalog, documents(search, catalog)), catalog, 1, [((1, 1), 6)].into());
    for round in 0..15 {
        change(&mut owner, &mut random, round);
        if random.below(5) == 0 {
            owner.emit(3, false);
        }
        if random.below(5) == 0 {
            let epoch = owner.version.epoch.max(owner.tip.epoch) + 1;
            owner = Owner::new(cold(&files, catalog, documents(search, catalog)), catalog, epoch, owner.truth);
        }
        owner.emit(1 + random.below(3) as usize, true);
        assert_eq!(found(search), truth(&owner), "round {round}");
    }

    // An index that takes no documents.
    let blocked = |is_blocked: bool| {
        let settings = json!({ "index.blocks.write": is_blocked });
        ask(search, Method::PUT, "/random-gmv_day-1970/_settings", settings);
    };
    blocked(true);
    let store = cold(&files, catalog, documents(search, catalog));
    owner.cold = store.clone();
    owner.change((3, 3), Some(77));
    owner.change((40, 4), Some(78));
    for _ in 0..2 {
        owner.emit(1, true);
        let error = store.documents_trouble().unwrap();
        assert!(error.contains("random-gmv_day-1970/") && error.contains("index write"), "{error}");
    }
    blocked(false);
    catch_up(&mut owner, &store);
    assert_eq!(found(search), truth(&owner));

    // Sums and searches, as Kibana makes them.
    let sum = json!({ "size": 0, "aggs": { "gmv": { "sum": { "field": "gmv" } } }, "query": { "term": { "channel": "větší 🦀" } } });
    let answer = ask(search, Method::POST, "/random-gmv_day/_search", sum);
    let answer: Value = serde_json::from_slice(&answer).unwrap();
    let found = truth(&owner).into_iter().filter(|row| row.2.as_deref() == Some("větší 🦀"));
    let expected: f64 = found.filter_map(|row| row.4).map(|gmv| gmv as f64 / 100.0).sum();
    let sum = answer.pointer("/aggregations/gmv/value").unwrap().as_f64().unwrap();
    assert!((sum / expected - 1.0).abs() < 1e-9, "{sum} {expected}");
}

/// Somebody else has made the index.
fn a_document_that_its_index_refuses(search: &Elasticsearch, catalog: &Catalog) {
    let mappings = json!({ "mappings": { "properties": { "note": { "type": "date" } } } });
    ask(search, Method::PUT, "/odd-gmv_day-1970", mappings);
    let store = cold(&files(), catalog, documents(search, catalog));
    let mut owner = Owner::new(store.clone(), catalog, 1, [((1, 1), 5), ((2, 1), 3)].into());
    owner.emit(1, true);
    let error = store.documents_trouble().unwrap();
    assert!(error.contains("odd-gmv_day-1970/86400-") && error.contains("[note]"), "{error}");
    ask(search, Method::DELETE, "/odd-gmv_day-1970", Value::Null);
    catch_up(&mut owner, &store);
    assert_eq!(found(search), truth(&owner));
}

fn values_that_are_easily_damaged(search: &Elasticsearch, catalog: &Catalog) {
    let (cold, largest) = (cold(&files(), catalog, documents(search, catalog)), 10i128.pow(38) - 1);
    let long = "🦀".repeat(50_000);
    let metrics = [
        Metric { channel: None, orders: i64::MIN, gmv: Some(largest), note: Some(&long), rate: Some(f64::MAX) },
        Metric { channel: Some(""), orders: i64::MAX, gmv: Some(-largest), note: None, rate: Some(f64::MIN_POSITIVE) },
        Metric { channel: Some("\u{0}\"\\\n\u{2028}</"), orders: 0, gmv: None, note: Some("1970-01-01"), rate: None },
    ];
    // Before the first year, and after the last that has four digits.
    let (days, version) = ([-800_000, 1, 3_000_000], Tip::new(1, 1));
    let blocks = days.map(|day| rows(catalog, day, 7, version, &metrics)).to_vec();
    let record = Some(Record { base: version, ..record(version) });
    wait(cold.write(P0, SinkWrite { tip: version, blocks, record, ..SinkWrite::default() })).unwrap();
    let row = |day: Day, metric: &Metric<'_>| {
        let Metric { channel, orders, gmv, note, rate } = metric.clone();
        (day, 7, channel.map(str::to_owned), orders, gmv, note.map(str::to_owned), rate.map(f64::to_bits))
    };
    let expected: Vec<Row> = days.iter().flat_map(|day| metrics.iter().map(|metric| row(*day, metric))).collect();
    assert_eq!(found(search), expected);
}
