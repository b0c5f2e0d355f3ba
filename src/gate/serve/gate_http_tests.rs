//! Ingest over HTTP, with real gates on memory tiers.

use std::collections::HashMap;

use actix::Actor;
use actix_web::body::to_bytes;
use actix_web::http::Method;
use actix_web::{App, test};
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Tip, partition_of_int};
use holdfast_model::rows::{body_schema, decode_rows};
use holdfast_model::schema::TableConfig;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_model::window::Calendar;
use holdfast_net::control::Directory;
use holdfast_runtime::clock::Clock;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::hot::memory::MemoryHot;
use holdfast_tiers::kv::Kv;
use holdfast_tiers::kv::memory::MemoryKv;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::mq::memory::MemoryMq;
use serde_json::Value;
use tokio::sync::watch;

use super::super::gate_actor::{Durability, GateActor, GateParts};
use super::super::ingest_service::GateLookup;
use super::*;
use crate::partition::load_shedder::LoadShedder;

const PARTITIONS: u16 = 4;

struct Stage {
    mq: Arc<MemoryMq>,
    kv: Arc<MemoryKv>,
    state: web::Data<IngestState>,
    table: Arc<Table>,
}

fn catalog() -> Arc<Catalog> {
    let orders: TableConfig = toml::from_str(
        r#"
        name = "orders"
        key = ["order_id"]
        partition_by = "merchant_id"
        time = "paid_at"
        columns = { order_id = "int", merchant_id = "int", amount = "decimal(12,2)", paid_at = "timestamp" }
        "#,
    )
    .expect("a table");
    Arc::new(Catalog::new(&[orders], &[], Calendar::utc()).expect("a catalog"))
}

/// Rows with one key are added up.
fn stage(settings: Settings, absent: Option<PartitionId>) -> Stage {
    stage_of(settings, absent, &["orders"])
}

fn stage_of(settings: Settings, absent: Option<PartitionId>, adding: &[&str]) -> Stage {
    let (mq, kv) = (Arc::new(MemoryMq::new(PARTITIONS)), Arc::new(MemoryKv::new(PARTITIONS)));
    let (settings, metrics) = (Arc::new(settings), Metrics::default());
    let shedding = LoadShedder::shared(settings.shedding_limits());
    let mut gates = HashMap::new();
    for partition in (0..PARTITIONS).map(PartitionId).filter(|partition| Some(*partition) != absent) {
        let parts = GateParts {
            partition,
            epoch: 1,
            mq: mq.clone(),
            kv: kv.clone(),
            owners: Arc::new(()),
            receipts: Arc::new(()),
            settings: settings.clone(),
            shedding: shedding.clone(),
            idle: Arc::default(),
            clock: Clock::System,
            metrics: metrics.clone(),
        };
        gates.insert(partition, GateActor::new(parts).start());
    }
    let catalog = catalog();
    let table = catalog.table("orders").expect("it was just made").clone();
    let gates: GateLookup = Arc::new(move |partition| gates.get(&partition).cloned());
    let offers = IngestRouter::new(gates, None, settings.publish_timeout);
    let visibility = Visibility {
        owners: Arc::new(()),
        cache: Arc::new(MemoryCache::new(PARTITIONS, 1 << 20)),
        hot: Arc::new(MemoryHot::new(PARTITIONS)),
        memory: Millis(0),
        uncached_memory: Millis(0),
    };
    let directory =
        Directory { adding_tables: Some(adding.iter().map(|table| (*table).into()).collect()), ..Directory::default() };
    let push_modes = PushModes { directories: watch::channel(Arc::new(directory)).1, clock: Clock::System };
    let visible = (visibility, push_modes);
    let state = web::Data::new(IngestState::new(catalog.into(), PARTITIONS, offers, settings, metrics, visible));
    Stage { mq, kv, state, table }
}

struct Answer {
    status: u16,
    retry_after: Option<String>,
    body: Value,
}

impl Stage {
    async fn post(&self, table: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Answer {
        let app = test::init_service(App::new().app_data(self.state.clone()).configure(routes)).await;
        let mut request = test::TestRequest::with_uri(&format!("/api/v1/ingest/{table}")).method(Method::POST);
        for header in headers {
            request = request.insert_header(*header);
        }
        let response = test::call_service(&app, request.set_payload(body).to_request()).await;
        let status = response.status().as_u16();
        let retry_after = response.headers().get("retry-after").map(|value| value.to_str().expect("text").to_owned());
        let body = to_bytes(response.into_body()).await.expect("a body in memory");
        Answer { status, retry_after, body: serde_json::from_slice(&body).expect("JSON") }
    }

    async fn post_csv(&self, body: impl Into<Bytes>) -> Answer {
        self.post("orders", &[("content-type", "text/csv; charset=utf-8")], body).await
    }

    /// Batches in mq, over all partitions.
    async fn batches(&self) -> Vec<holdfast_model::batch::Batch> {
        let mut all = Vec::new();
        for partition in (0..PARTITIONS).map(PartitionId) {
            let read = self.mq.read(partition, 0, usize::MAX).await.expect("mq is up");
            all.extend(read.batches.into_iter().map(|(_, batch)| batch));
        }
        all
    }

    /// Rows in kv, over all partitions.
    async fn kv_rows(&self) -> usize {
        let mut rows = 0;
        for partition in (0..PARTITIONS).map(PartitionId) {
            if let Ok(holdfast_tiers::kv::ChunkRead::Next(chunks)) =
                self.kv.chunks(partition, Tip::default(), usize::MAX).await
            {
                rows += chunks.iter().map(holdfast_model::batch::Chunk::rows).sum::<usize>();
            }
        }
        rows
    }
}

fn csv(rows: std::ops::Range<u32>) -> String {
    let rows: String = rows.map(|row| format!("{row},{row},{}.50,2026-11-22 10:03:04\n", row)).collect();
    format!("order_id,merchant_id,amount,paid_at\n{rows}")
}

#[actix_web::test]
async fn acknowledged_rows_are_in_mq_in_the_partition_of_their_key() {
    let stage = stage(Settings::for_tests(), None);
    let answer = stage.post_csv(csv(0..100)).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    let report: IngestReport = serde_json::from_value(answer.body).expect("a report");
    assert_eq!((report.accepted, report.shed, report.duplicate, report.durability), (100, 0, 0, Durability::Mq));
    let token = IngestToken::from_text(&report.token).expect("a token");
    assert_eq!(token.places().map(|(_, place)| place.position.0).sum::<u128>(), 100, "the last row of each partition");
    let batches = stage.batches().await;
    assert_eq!(batches.len(), usize::from(PARTITIONS));
    let schema = body_schema(&stage.table, false, false);
    let rows = |batch: &holdfast_model::batch::Batch| decode_rows(&schema, &batch.body).expect("rows").num_rows();
    assert_eq!(batches.iter().map(rows).sum::<usize>(), 100);
    assert!(batches.iter().all(|batch| batch.header.rows as usize == rows(batch) && batch.header.hours.is_some()));
    assert_eq!(stage.post_csv("order_id,merchant_id\n").await.body["accepted"], 0);
}

#[actix_web::test]
async fn ndjson_changes_count_once_each_and_a_retry_with_its_key_not_at_all() {
    let stage = stage(Settings::for_tests(), None);
    let headers = [("content-type", "application/x-ndjson"), ("idempotency-key", "import-7")];
    let body = r#"{"order_id":1,"merchant_id":1}
        {"_op":"update","order_id":1,"merchant_id":2,"_before":{"order_id":1,"merchant_id":1}}
        {"_op":"delete","order_id":1,"merchant_id":2}"#;
    let first = stage.post("orders", &headers, body).await;
    assert_eq!((first.status, &first.body["accepted"]), (200, &Value::from(3)), "{}", first.body);
    let rows: u32 = stage.batches().await.iter().map(|batch| batch.header.rows).sum();
    assert_eq!(rows, 4, "an update is two rows");
    let again = stage.post("orders", &headers, body).await;
    assert_eq!((&again.body["accepted"], &again.body["duplicate"]), (&Value::from(0), &Value::from(3)));
    let other = stage.post("orders", &headers, body.lines().next().expect("a line").to_owned()).await;
    assert_eq!((other.status, &other.body["code"]), (422, &Value::from("idempotency-key-reused")), "{}", other.body);
}

#[actix_web::test]
async fn i2_a_key_that_comes_again_with_as_many_other_rows_is_refused() {
    for adding in [&[][..], &["orders"]] {
        let stage = stage_of(Settings::for_tests(), None, adding);
        let headers = [("content-type", "text/csv"), ("idempotency-key", "order-1")];
        assert_eq!(stage.post("orders", &headers, csv(1..2)).await.status, 200);
        let changed = csv(1..2).replace("1.50", "2.50");
        let other = stage.post("orders", &headers, changed.clone()).await;
        assert_eq!((other.status, &other.body["code"]), (422, &"idempotency-key-reused".into()), "{}", other.body);
        let retry = stage.post("orders?as_of=2020-01-01T00:00:00Z", &headers, csv(1..2)).await;
        assert_eq!(retry.body["duplicate"], 1, "the same rows, as of another time: {}", retry.body);
        let elsewhere = (2..).find(|key| partition_of_int(*key, PARTITIONS) != partition_of_int(1, PARTITIONS));
        let wider = format!("{changed}2,{},1.00,\n", elsewhere.expect("there are several"));
        let wider = stage.post("orders", &headers, wider).await;
        assert_eq!((wider.status, &wider.body["taken"]), (422, &1.into()), "no retry would help: {}", wider.body);
    }
}

#[actix_web::test]
async fn rows_as_of_the_future_are_refused_and_those_as_of_long_ago_are_the_oldest() {
    let stage = stage_of(Settings::for_tests(), None, &[]);
    let post = async |as_of: &str| {
        stage.post(&format!("orders?as_of={as_of}"), &[("content-type", "text/csv")], csv(1..2)).await
    };
    let in_an_hour = chrono::DateTime::from_timestamp_millis(Clock::System.now_ms() + 3_600_000).expect("a time");
    for as_of in [&*in_an_hour.to_rfc3339_opts(chrono::SecondsFormat::Secs, true), "9999-01-01T00:00:00Z"] {
        let answer = post(as_of).await;
        assert_eq!((answer.status, &answer.body["code"]), (400, &"bad-parameter".into()), "{}", answer.body);
    }
    assert_eq!(post("1970-01-01T00:00:00Z").await.status, 200);
    let batches = stage.batches().await.into_iter().filter(|batch| batch.header.rows > 0);
    let arrivals: Vec<_> = batches.filter_map(|batch| Some(holdfast_model::arrival::split(&batch.body)?.1)).collect();
    assert_eq!(arrivals, [1]);
}

#[actix_web::test]
async fn parameters_that_would_do_nothing_are_told_or_refused() {
    let post = async |adding: &[&str], query: &str| {
        let stage = stage_of(Settings::for_tests(), None, adding);
        stage.post(&format!("orders?{query}"), &[("content-type", "text/csv")], csv(1..2)).await
    };
    let soon = chrono::DateTime::from_timestamp_millis(Clock::System.now_ms() + 55_000).expect("a time");
    let soon = format!("as_of={}", soon.to_rfc3339_opts(chrono::SecondsFormat::Secs, true));
    for (adding, query, status, words) in [
        (&[][..], "partail=true", 200, "'partail'"),
        (&[], &soon, 200, "ahead of the server's clock"),
        (&[], "set.shop=7", 400, "no column 'shop'"),
        (&["orders"], "as_of=2020-01-01T00:00:00Z", 200, "adds all rows up"),
        (&["orders"], "partial=true", 400, "adds all rows up"),
    ] {
        let Answer { status: found, body, .. } = post(adding, query).await;
        assert!(found == status && body.to_string().contains(words), "{query}: {body}");
    }
    assert_eq!(post(&[], "partial=false&dates=dmy").await.body.get("warnings"), None);
}

#[actix_web::test]
async fn a_later_load_is_no_duplicate_unless_rows_are_added_up_or_the_first_named_no_load() {
    let headers = [("content-type", "text/csv"), ("idempotency-key", "k")];
    for (adding, queries, duplicates) in [
        (&[][..], ["load=1", "load=1", "load=2"], [0, 1, 0]),
        (&[], ["", "load=1", "load=2"], [0, 1, 1]),
        (&["orders"], ["load=1", "load=1", "load=2"], [0, 1, 1]),
    ] {
        let stage = stage_of(Settings::for_tests(), None, adding);
        for (query, duplicate) in queries.into_iter().zip(duplicates) {
            let answer = stage.post(&format!("orders?{query}"), &headers, csv(1..2)).await;
            assert_eq!(answer.body["duplicate"], duplicate, "{adding:?} {queries:?}: {}", answer.body);
        }
    }
}

#[actix_web::test]
async fn a_bad_row_is_named_and_nothing_of_its_request_counts() {
    let stage = stage(Settings::for_tests(), None);
    let answer = stage.post_csv(format!("{}7,7,0.001,\n", csv(0..50))).await;
    assert_eq!(answer.status, 422);
    let body = &answer.body;
    assert_eq!((&body["code"], &body["line"], &body["column"]), (&"bad-row".into(), &52.into(), &"amount".into()));
    assert_eq!((&body["type"], &body["value"]), (&"urn:holdfast:problem:bad-row".into(), &"0.001".into()));
    assert!(body["detail"].as_str().is_some_and(|detail| detail.contains("no row was counted")));
    assert_eq!(stage.batches().await, []);
}

#[actix_web::test]
async fn requests_that_cannot_be_are_refused_with_their_reason() {
    let stage = stage(Settings::for_tests(), None);
    let csv_type = ("content-type", "text/csv");
    let long_key = "k".repeat(129);
    for (table, headers, status, code) in [
        ("nowhere", vec![csv_type], 404, "unknown-table"),
        ("orders", vec![], 415, "unsupported-media-type"),
        ("orders", vec![("content-type", "application/xml")], 415, "unsupported-media-type"),
        ("orders", vec![csv_type, ("content-encoding", "gzip")], 415, "unsupported-media-type"),
        ("orders", vec![csv_type, ("idempotency-key", "")], 400, "bad-idempotency-key"),
        ("orders", vec![csv_type, ("idempotency-key", "a b")], 400, "bad-idempotency-key"),
        ("orders", vec![csv_type, ("idempotency-key", &long_key)], 400, "bad-idempotency-key"),
    ] {
        let answer = stage.post(table, &headers, csv(0..1)).await;
        assert_eq!((answer.status, &answer.body["code"]), (status, &code.into()), "{headers:?}");
    }
    let unknown = stage.post("nowhere", &[csv_type], csv(0..1)).await;
    assert_eq!(unknown.body["tables"], Value::from(vec!["orders"]));
    assert_eq!(stage.batches().await, []);
}

#[actix_web::test]
async fn i6_what_is_too_large_is_refused_early() {
    let stage = stage(Settings::for_tests(), None);
    let body = Bytes::from(vec![b'x'; (1 << 20) + 1]);
    assert_eq!(stage.post_csv(body.clone()).await.status, 413);
    let line = stage.post_csv(body.slice(..1 << 19)).await;
    assert_eq!((line.status, &line.body["line"]), (422, &1.into()), "{}", line.body);
    assert_eq!(stage.post_csv(csv(0..10_001)).await.status, 413);
}

#[actix_web::test]
async fn i6_without_memory_a_request_waits_and_is_then_told_to_come_again() {
    let settings = Settings { ingest_memory: ByteSize(1 << 20), ingest_wait: Millis(20), ..Settings::for_tests() };
    let stage = stage(settings, None);
    let held = stage.state.memory.try_reserve(1_000 << 10).expect("all is free");
    let answer = stage.post_csv(csv(0..100)).await;
    assert_eq!(
        (answer.status, answer.retry_after.as_deref(), &answer.body["code"]),
        (429, Some("1"), &"ingest-busy".into())
    );
    drop(held);
    assert_eq!(stage.post_csv(csv(0..100)).await.status, 200);
    assert_eq!(stage.state.memory.reserved_bytes(), 0, "all memory is given back");
}

#[actix_web::test]
async fn a_request_that_was_taken_in_part_says_whether_a_retry_is_safe() {
    let settings = Settings { publish_timeout: Millis(100), ..Settings::for_tests() };
    let stage = stage(settings, Some(PartitionId(2)));
    let partial = stage.post_csv(csv(0..100)).await;
    assert_eq!((partial.status, &partial.body["code"]), (503, &"partly-taken".into()), "{}", partial.body);
    assert_eq!((partial.retry_after.as_deref(), &partial.body["retry_safe"]), (Some("1"), &false.into()));
    let keyed = [("content-type", "text/csv"), ("idempotency-key", "k")];
    assert_eq!(stage.post("orders", &keyed, csv(0..100)).await.body["retry_safe"], true);
    let lost = (0..100).find(|row| holdfast_model::id::partition_of_int(i64::from(*row), PARTITIONS) == PartitionId(2));
    let row = lost.expect("some row belongs there");
    let none = stage.post_csv(csv(row..row + 1)).await;
    assert_eq!((none.status, &none.body["code"]), (503, &"ingest-unavailable".into()), "nothing was taken");
}

#[actix_web::test]
async fn i7_rows_that_mq_refuses_are_in_kv_before_they_are_acknowledged() {
    let stage = stage(Settings::for_tests(), None);
    stage.mq.set_up(false);
    let keyed = [("content-type", "text/csv"), ("idempotency-key", "k")];
    let mut tokens = Vec::new();
    for (accepted, duplicate) in [(100, 0), (0, 100)] {
        let answer = stage.post("orders", &keyed, csv(0..100)).await;
        let report: IngestReport = serde_json::from_value(answer.body).expect("a report");
        assert_eq!((report.accepted, report.duplicate, report.durability), (accepted, duplicate, Durability::Kv));
        tokens.push(report.token);
        assert_eq!(stage.kv_rows().await, 100);
    }
    assert_eq!(tokens[0], tokens[1], "a repeated request brought the same rows");
    stage.mq.set_up(true);
    // Once it is noticed that mq takes rows again.
    let mut durable_in = Value::Null;
    for _ in 0..1_000 {
        durable_in = stage.post_csv(csv(0..1)).await.body["durability"].clone();
        if durable_in == "mq" {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert_eq!(durable_in, "mq");
    assert_eq!(stage.post("orders", &keyed, csv(0..100)).await.body["duplicate"], 100);
}

#[actix_web::test]
async fn rows_that_are_shed_are_the_senders_and_leave_no_gap() {
    let few = Settings { direct_rate: 20, direct_burst: 40, ..Settings::for_tests() };
    let stage = stage(few, None);
    stage.mq.set_up(false);
    let keyed = [("content-type", "text/csv"), ("idempotency-key", "k")];
    // Not yet known to be away, mq is asked for these.
    assert_eq!(stage.post("orders", &keyed, csv(0..40)).await.body["shed"], 0);
    let (mut taken, mut was_refused, mut was_parted) = (0, false, false);
    for _ in 0..1_000 {
        let answer = stage.post("orders", &[keyed[0], ("idempotency-key", "l")], csv(100..200)).await;
        if answer.status == 429 {
            assert_eq!((&answer.body["code"], answer.retry_after.as_deref()), (&"ingest-shed".into(), Some("1")));
            was_refused = true;
        } else {
            let report: IngestReport = serde_json::from_value(answer.body).expect("a report");
            assert_eq!((report.accepted + report.duplicate + report.shed, report.duplicate), (100, taken));
            taken += report.accepted;
            was_parted |= report.shed > 0;
        }
        if taken == 100 {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert!(taken == 100 && was_parted, "{taken} taken, refused: {was_refused}");
    assert_eq!(stage.kv_rows().await, 140);
    for partition in (0..PARTITIONS).map(PartitionId) {
        assert!(stage.kv.head(partition).await.expect("kv is up").applied.is_gapless());
    }
}

#[actix_web::test]
async fn an_unreachable_kv_delays_rows_and_refuses_none() {
    let stage = stage(Settings::for_tests(), None);
    stage.kv.set_up(false);
    assert_eq!(stage.post_csv(csv(0..10)).await.status, 200);
    stage.kv.set_up(true);
    let mut rows = 0;
    for _ in 0..1_000 {
        rows = stage.kv_rows().await;
        if rows == 10 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(rows, 10);
}
