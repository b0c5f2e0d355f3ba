//! When a captured table takes exports of its earlier days.
//!
//! Invariant: not before its capture has taken back the rows of these days. That would take the loaded ones, too.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use holdfast_model::catalog::Catalog;
use holdfast_model::schema::Table;
use holdfast_model::table_history::day_text;
use holdfast_rpc::sources_service::{ClusterSources, SourceCall};
use holdfast_runtime::problem::Problem;

/// Passes at once for tables that are not captured.
pub async fn check_takes_exports(request: &HttpRequest, catalog: &Catalog, table: &Table) -> Result<(), Problem> {
    for source in catalog.sources(&table.name) {
        check_has_read(request, source, table).await?;
    }
    Ok(())
}

async fn check_has_read(request: &HttpRequest, source: &str, table: &Table) -> Result<(), Problem> {
    let (wanted, name) = (table.history.captured_from().map(day_text), &table.present_name);
    let states = match request.app_data::<web::Data<ClusterSources>>() {
        Some(sources) => sources.call(source, SourceCall::State).await.unwrap_or_default().0,
        None => Vec::new(),
    };
    if states.iter().any(|state| *state.table == **name && state.captured_from == wanted) {
        return Ok(());
    }
    let detail = format!(
        "'{name}' takes exports once {source} has read it from captured_from on; `holdfast status` says how far that is. No row was counted"
    );
    Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "ingest-unavailable", "Ingest is unavailable", detail)
        .retry_after_s(1))
}
