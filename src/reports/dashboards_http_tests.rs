//! Dashboards whose queries have to wait.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::MessageBody;
use actix_web::{App, HttpMessage, test};
use futures::poll;
use holdfast_model::catalog::Catalog;
use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::mode::Modes;
use holdfast_model::window::Calendar;
use holdfast_query::admission::ClientId;
use holdfast_query::serve::query_service::QueryDeps;
use holdfast_query::settings::Settings;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::Metrics;
use holdfast_tiers::cache::memory::MemoryCache;
use holdfast_tiers::cold::parquet_store::ParquetStore;
use holdfast_tiers::hot::memory::MemoryHot;

use super::*;

const SHOP: &str = r#"
table = [{ name = "sales", key = ["id"], partition_by = "seller", time = "at", columns = { id = "int", seller = "int", kind = "text", at = "timestamp" } }]
metric = [{ name = "sold", table = "sales", group_by = ["kind"], select = ["count(*) as n"], windows = ["day"] }]
"#;

fn shipped_settings() -> Settings {
    let of_queries = |file: &str| match toml::from_str::<toml::Table>(file).expect("TOML").remove("query") {
        Some(toml::Value::Table(keys)) => keys,
        _ => panic!("the file has no [query]"),
    };
    let files = [include_str!("../../cluster.toml"), include_str!("../config/tuning.toml")];
    toml::Table::from_iter(files.into_iter().flat_map(of_queries)).try_into().expect("all settings")
}

/// Its dashboard `many` has twenty tiles, each with a query of its own.
fn service(deadline_ms: u64) -> QueryService {
    let tiles: Vec<_> =
        (1..=20).map(|limit| format!("{{ ranking = 'sold.n', by = 'kind', limit = {limit} }}")).collect();
    let all = format!("{SHOP}dashboard = [{{ name = 'many', tiles = [{}] }}]", tiles.join(", "));
    let all: DefinitionSet = toml::from_str(&all).expect("definitions");
    let mut catalog = Catalog::new(&all.tables, &all.metrics, Calendar::utc()).expect("tables and metrics");
    catalog.present_with(all.presentation());
    let mut settings = shipped_settings();
    settings.deadline.0 = deadline_ms;
    QueryService::new(QueryDeps {
        cold: Arc::new(ParquetStore::in_memory(1, &catalog)),
        catalog: Arc::new(catalog).into(),
        partitions: 1,
        cache: Arc::new(MemoryCache::new(1, 1 << 20)),
        hot: Arc::new(MemoryHot::new(1)),
        owners: Arc::new(()),
        clock: Clock::manual(1_800_000_000_000),
        metrics: Metrics::default(),
        modes: Arc::new(Modes::default),
        table_since: Arc::new(|_| 0),
        newest_epoch: Arc::new(|| u64::MAX),
        differences: Arc::default(),
        settings,
    })
}

fn tenant() -> Arc<Caller> {
    Arc::new(Caller::for_tests(1, None))
}

#[actix_web::test]
async fn a_dashboard_has_one_deadline_for_all_its_tiles() {
    let service = service(200);
    let report = service.pools.share(ClientId(1), &tenant());
    report.take_turn().await;
    let app = test::init_service(App::new().app_data(web::Data::new(service)).configure(routes)).await;
    let request = test::TestRequest::get().uri("/api/v1/dashboards/many").to_request();
    request.extensions_mut().insert(tenant());
    let mut page = pin!(test::call_and_read_body(&app, request));
    assert!(poll!(&mut page).is_pending());
    // Most tiles have not begun when the deadline passes, and nothing is in their way after it.
    tokio::time::sleep(Duration::from_millis(200)).await;
    drop(report);
    let page = String::from_utf8(page.await.to_vec()).expect("JSON");
    assert_eq!(page.matches("query-deadline").count(), 20, "{page}");
}

#[actix_web::test]
async fn the_outline_comes_while_the_tiles_still_wait_and_the_answer_after_them() {
    let service = service(600_000);
    let report = service.pools.share(ClientId(1), &tenant());
    report.take_turn().await;
    let app = test::init_service(App::new().app_data(web::Data::new(service)).configure(routes)).await;
    let request = test::TestRequest::get().uri("/api/v1/dashboards/many?progressive=true");
    let request = request.insert_header(("Accept", "text/event-stream")).to_request();
    request.extensions_mut().insert(tenant());
    let mut body = pin!(test::call_service(&app, request).await.into_body());
    let mut next = async || {
        let event = poll_fn(|context| body.as_mut().poll_next(context)).await.expect("an event").expect("bytes");
        String::from_utf8(event.to_vec()).expect("text")
    };
    let outline = next().await;
    assert!(outline.starts_with("event: outline") && outline.matches("\"pending\":true").count() == 20, "{outline}");
    drop(report);
    let mut event = next().await;
    assert!(event.starts_with("event: tile"), "{event}");
    while event.starts_with("event: tile") {
        event = next().await;
    }
    assert!(event.starts_with("event: answer") && !event.contains("pending"), "{event}");
}
