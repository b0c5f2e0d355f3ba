//! `?wait=5s` of an ingest request, and `GET /api/v1/ingest/{table}?after=TOKEN`: are the rows in answers?
//!
//! Invariant: a wait changes nothing about the rows. They stay accepted, however it ends.

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::gate_http::IngestState;
use super::request_http::find_table;
use crate::model::schema::Table;
use crate::model::token::IngestToken;
use crate::model::units::Millis;
use crate::runtime::problem::{Problem, ProblemDocument};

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
}

/// How long a request wants to wait until its rows are in answers.
pub fn wait(request: &HttpRequest) -> Result<Option<Duration>, Problem> {
    Ok(Parameters::of(request)?.wait.map(Millis::duration))
}

/// Are the rows of a request in answers?
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VisibleReport {
    /// `false`: not within the time given. The rows stay accepted.
    pub visible: bool,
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
    let Parameters { wait, after } = Parameters::of(&request)?;
    let token = IngestToken::from_text(&after.unwrap_or_default()).map_err(|error| {
        let detail = format!("'after' must be the `token` of an answer to an ingest request ({error})");
        Problem::new(StatusCode::BAD_REQUEST, "token-invalid", "Invalid token", detail)
    })?;
    let visible = is_visible(&state, &table, &token, wait.unwrap_or_default().duration()).await;
    Ok(web::Json(VisibleReport { visible }))
}

pub async fn is_visible(state: &IngestState, table: &Table, token: &IngestToken, within: Duration) -> bool {
    let catalog = state.catalog.now();
    // All tables of a partition have one record. Without any metric, the rows themselves are still in answers.
    match catalog.metric_tables().first().or(catalog.row_table(&table.name)) {
        Some(any) => state.visibility.wait(any.id, token, within).await,
        None => true,
    }
}
