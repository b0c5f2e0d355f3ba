//! Elasticsearch when it lacks something: shards, an index, or a version. With mocks, and with a real server.
//!
//! Invariant: files are written while documents cannot be, and a list is whole or an error.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast::model::catalog::Catalog;
use holdfast::model::units::{ByteSize, Millis};
use holdfast::runtime::clock::Clock;
use holdfast::runtime::secret::Secret;
use holdfast::tiers::cold::elasticsearch::{self, Elasticsearch};
use holdfast::tiers::cold::elasticsearch_documents::ElasticsearchDocuments;
use holdfast::tiers::cold::elasticsearch_indices::remove_unused;
use holdfast::tiers::cold::file_store::FileStore;
use hyper::Method;
use serde_json::{Value, json};

use crate::cold_owner::{Owner, Random};
use crate::documents::{ask, cold, engine, found, truth};
use crate::http_mock::{HttpMock, reply};
use crate::wait;

#[test]
fn a_list_that_a_shard_did_not_answer_is_an_error() {
    // A shard that no node holds is not counted as failed.
    for (answered, is_whole) in [(2, true), (1, false)] {
        let shards = json!({ "total": 2, "successful": answered, "skipped": 0, "failed": 0 });
        let answer = json!({ "timed_out": false, "_shards": shards, "hits": { "hits": [] } }).to_string();
        let mock = HttpMock::start(move |_| reply(200, answer.clone()));
        assert_eq!(wait(engine(&mock.url, "shop").list("partition=0")).is_ok(), is_whole);
    }
}

#[test]
fn an_error_that_repeats_the_login_is_quoted_without_it() {
    let mock = HttpMock::start(|asked| reply(401, format!("denied: {} of open-sesame", asked.header("authorization"))));
    let settings = elasticsearch::Settings {
        url: mock.url.clone(),
        prefix: "shop".into(),
        user: "holdfast".into(),
        password: Some(Secret::Text("open-sesame".into())),
        authority: None,
        deadline: Millis(60_000),
        cut_above: ByteSize(32 << 20),
    };
    let search = Elasticsearch::new(&settings, ".".as_ref(), Clock::System).unwrap();
    let error = wait(search.list("partition=0")).unwrap_err().to_string();
    assert!(error.contains("denied: Basic (hidden) of (hidden)"), "{error}");
}

#[test]
fn a_server_before_7_8_is_refused_with_its_version() {
    for (version, is_too_old) in [("7.7.1", true), ("6.8.23", true), ("7.8.0", false), ("7.17.10", false)] {
        let mock = HttpMock::start(move |asked| match asked.path.as_str() {
            "/" => reply(200, json!({ "version": { "number": version } }).to_string()),
            _ => reply(400, "no handler found"),
        });
        let error = wait(engine(&mock.url, "shop").check()).unwrap_err();
        assert_eq!((error.is_retryable(), error.to_string().contains("7.8 or later")), (false, is_too_old), "{error}");
    }
}

pub fn an_index_that_is_closed_or_gone_is_unavailable_and_not_empty(url: &str) {
    let (search, file) = (engine(url, "closed"), "archive/partition=0/orders/1-1.rows");
    wait(search.put(file, "rows".into())).unwrap();
    wait(search.put("partition=0/gmv_day/1970-01-02.1-1-0.parquet", "results".into())).unwrap();
    ask(&search, Method::POST, "/closed-files-1970.01/_close", Value::Null);
    assert!(wait(search.list("partition=0")).is_err());
    for (method, path) in [(Method::POST, "/closed-files-archive/_close"), (Method::DELETE, "/closed-files-archive")] {
        ask(&search, method, path, Value::Null);
        for error in [wait(search.get(file)).err(), wait(search.list("archive/partition=0")).err()] {
            assert!(
                error.as_ref().is_some_and(|error| error.to_string().contains("closed-files-archive")),
                "{error:?}"
            );
        }
    }
    ask(&search, Method::DELETE, "/closed-files-1970.01", Value::Null);
}

pub fn at_the_limit_of_shards_files_are_written_and_documents_follow(url: &str, catalog: &Catalog) {
    // The server's own templates overlap this prefix.
    let search = engine(url, "metrics");
    let builtin = json!({ "index_patterns": ["metrics-*-*"], "priority": 100 });
    ask(&search, Method::PUT, "/_index_template/metrics", builtin);
    let documents = Arc::new(ElasticsearchDocuments::new(search.clone(), catalog));
    let store = cold(&(Arc::new(search.clone()) as Arc<dyn FileStore>), catalog, documents.clone());
    let mut owner = Owner::new(store.clone(), catalog, 1, [((1, 1), 5)].into());
    owner.emit(1, true);
    let limit = |limit: Value| {
        let setting = json!({ "transient": { "cluster.max_shards_per_node": limit } });
        ask(&search, Method::PUT, "/_cluster/settings", setting);
    };
    limit(json!(1));
    // Enough for files that begin in new months.
    for days in [400..450, 2..4] {
        days.for_each(|day| owner.change((day, 1), Some(7)));
        owner.emit(1, true);
        owner.check(&mut Random(1));
        assert!(store.documents_trouble().is_some_and(|trouble| trouble.contains("shards")));
    }
    assert!(wait(documents.examine()).is_err_and(|error| error.to_string().contains("max_shards_per_node")));
    assert_eq!(wait(engine(url, "metrics").check()), Ok(Vec::new()), "a node starts");
    limit(Value::Null);
    crate::documents::catch_up(&mut owner, &store);
    assert_eq!(found(&search), truth(&owner));
}

pub fn indices_that_stay_empty_or_whose_metric_is_gone_are_removed(url: &str, catalog: &Catalog) {
    let search = engine(url, "tidy");
    let documents = Arc::new(ElasticsearchDocuments::new(search.clone(), catalog));
    // As an earlier release wrote it.
    let fields = json!({ "@partition": { "type": "integer" }, "@version": { "type": "long" } });
    ask(
        &search,
        Method::PUT,
        "/tidy-gmv_day-1970.01",
        json!({ "mappings": { "dynamic": false, "properties": fields } }),
    );
    ask(
        &search,
        Method::PUT,
        "/tidy-gmv_day-1970.01/_doc/old?version=3&version_type=external",
        json!({ "@partition": 0, "@version": 3 }),
    );
    ask(&search, Method::PUT, "/tidy-theirs", json!({ "mappings": { "dynamic": false } }));
    let store = cold(&(Arc::new(search.clone()) as Arc<dyn FileStore>), catalog, documents);
    let mut owner = Owner::new(store, catalog, 1, [((1, 1), 5), ((400, 1), 6)].into());
    owner.emit(1, true);
    owner.change((1, 1), None);
    owner.emit(1, true);
    let names = |names: &[&str]| names.iter().map(|name| format!("tidy-{name}")).collect::<BTreeSet<_>>();
    let indices = || {
        let all: Value = serde_json::from_slice(&ask(&search, Method::GET, "/tidy-*/_alias", Value::Null)).unwrap();
        all.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>()
    };
    let (all, aliases) = (indices(), names(&["gmv_day"]));
    let unused = wait(remove_unused(&search, &aliases, &BTreeSet::new())).unwrap();
    assert_eq!((&unused, indices()), (&names(&["files-1970.01", "gmv_day-1970", "gmv_day-1970.01"]), all));
    wait(remove_unused(&search, &aliases, &unused)).unwrap();
    assert_eq!(indices(), names(&["files-1971.02", "files-archive", "gmv_day-1971", "roots", "theirs"]));
    assert_eq!(found(&search), truth(&owner));
    let dropped = wait(remove_unused(&search, &BTreeSet::new(), &BTreeSet::new())).unwrap();
    wait(remove_unused(&search, &BTreeSet::new(), &dropped)).unwrap();
    assert_eq!(indices(), names(&["files-1971.02", "files-archive", "roots", "theirs"]));
}
