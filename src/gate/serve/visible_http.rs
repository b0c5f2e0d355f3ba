//! `?wait=5s` of an ingest request, and `GET /api/v1/ingest/{table}?after=TOKEN`: are the rows in answers, and what became of them?
//!
//! Invariant: a wait changes nothing about the rows. They stay accepted, however it ends.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use holdfast_model::schema::Table;
use holdfast_model::token::IngestToken;
use holdfast_model::units::Millis;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::Deserialize;

use super::gate_http::IngestState;
use super::ingest_report::{OutcomeReport, VisibleReport};
use super::receipt_service::{ANSWER_TIME, TokenReceipts};
use super::request_http::find_table;
use super::warnings::OUTCOMES_UNKNOWN;

/// The longest wait. Proxies give up at about that time, too.
const MOST_WAIT: Millis = Millis(60_000);

#[derive(Debug, Deserialize)]
struct Parameters {
    wait: Option<Millis>,
    after: Option<String>,
}

impl Parameters {
    fn of(request: &HttpRequest) -> Result<Self, Problem> {
        let invalid = |detail| Problem::new(StatusCode::BAD_REQUEST, "parameter-invalid", "Invalid parameter", detail);
        let parameters = web::Query::<Self>::from_query(request.query_string());
        let parameters = parameters.map_err(|error| invalid(format!("{error}; wait is a duration such as 5s")))?;
        match parameters.wait {
            Some(wait) if wait > MOST_WAIT => Err(invalid(format!("wait can be {MOST_WAIT} at most, not {wait}"))),
            _ => Ok(parameters.into_inner()),
        }
    }

    /// The token, and how long to wait.
    fn of_question(request: &HttpRequest) -> Result<(IngestToken, Duration), Problem> {
        let Self { wait, after } = Self::of(request)?;
        let token = IngestToken::from_text(&after.unwrap_or_default()).map_err(|error| {
            let detail = format!("'after' must be the `token` of an answer to an ingest request ({error})");
            Problem::new(StatusCode::BAD_REQUEST, "token-invalid", "Invalid token", detail)
        })?;
        Ok((token, wait.unwrap_or_default().duration()))
    }
}

/// How long a request wants to wait until its rows are in answers.
pub fn wait(request: &HttpRequest) -> Result<Option<Duration>, Problem> {
    Ok(Parameters::of(request)?.wait.map(Millis::duration))
}

/// Waits until answers have the rows of an earlier request.
#[utoipa::path(
    get,
    path = "/api/v1/ingest/{table}",
    tag = "ingest",
    params(
        ("table" = String, Path, description = "Name of the table"),
        ("after" = String, Query, description = "The `token` of the request"),
        ("wait" = Option<String>, Query, description = "How long to wait, such as 5s; 60s at most"),
    ),
    responses(
        (status = 200, description = "Whether answers have the rows", body = VisibleReport),
        (status = 400, description = "token-invalid, parameter-invalid", body = ProblemDocument),
        (status = 404, description = "Unknown table", body = ProblemDocument),
    )
)]
pub async fn visible(
    request: HttpRequest,
    table: web::Path<String>,
    state: web::Data<IngestState>,
) -> Result<web::Json<VisibleReport>, Problem> {
    let table = find_table(&state.catalog.now(), &table)?;
    let (token, within) = Parameters::of_question(&request)?;
    let receipts = receipts_once_visible(&state, &table, &token, within).await;
    Ok(web::Json(visible_report(&table, receipts)))
}

/// Waits until the rows of an earlier request are counted, and says what became of them.
#[utoipa::path(
    get,
    path = "/api/v1/ingest/{table}/outcome",
    tag = "ingest",
    params(
        ("table" = String, Path, description = "Name of the table"),
        ("after" = String, Query, description = "The `token` of the request"),
        ("wait" = Option<String>, Query, description = "How long to wait, such as 5s; 60s at most"),
    ),
    responses(
        (status = 200, description = "How many rows were new, replaced others, and so on", body = OutcomeReport),
        (status = 400, description = "token-invalid, parameter-invalid", body = ProblemDocument),
        (status = 404, description = "Unknown table", body = ProblemDocument),
    )
)]
pub async fn outcome(
    request: HttpRequest,
    table: web::Path<String>,
    state: web::Data<IngestState>,
) -> Result<web::Json<OutcomeReport>, Problem> {
    let table = find_table(&state.catalog.now(), &table)?;
    let (token, within) = Parameters::of_question(&request)?;
    Ok(web::Json(TokenReceipts::ask(&*state.visibility.owners, &token, within).await.report(&table)))
}

/// `None`: answers do not have the rows within this time.
pub(super) async fn receipts_once_visible(
    state: &IngestState,
    table: &Table,
    token: &IngestToken,
    within: Duration,
) -> Option<TokenReceipts> {
    match is_visible(state, table, token, within).await {
        true => Some(TokenReceipts::ask(&*state.visibility.owners, token, ANSWER_TIME).await),
        false => None,
    }
}

pub(super) fn visible_report(table: &Table, receipts: Option<TokenReceipts>) -> VisibleReport {
    let Some(receipts) = receipts else { return VisibleReport::default() };
    let OutcomeReport { counted, rows, mut warnings } = receipts.report(table);
    warnings.extend((!counted).then(|| OUTCOMES_UNKNOWN.to_owned()));
    VisibleReport { visible: true, rows, warnings }
}

async fn is_visible(state: &IngestState, table: &Table, token: &IngestToken, within: Duration) -> bool {
    let catalog = state.catalog.now();
    // All tables of a partition have one record. Without any metric, the rows themselves are still in answers.
    match catalog.metric_tables().first().or(catalog.row_table(&table.name)) {
        Some(any) => state.visibility.wait(any.id, token, within).await,
        None => true,
    }
}
