//! Routes: `GET /api/v1/queries`, `PUT` and `DELETE /api/v1/queries/{id}`.
//!
//! Invariant: callers see their own questions only, unless they are operators.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ahead::kept_answers::{FrequentQuestion, QuestionId};
use super::query_http::caller_of;
use super::query_log::LoggedQuery;
use super::query_service::QueryService;
use super::text::rfc3339_ms;
use crate::runtime::problem::{Problem, ProblemDocument};

#[derive(Debug, Deserialize)]
struct Parameters {
    top: Option<usize>,
}

/// What was asked of one node. Only queries with an answer count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueriesDocument {
    /// When the node started.
    pub since: String,
    /// Those that took the most time in total come first.
    pub queries: Vec<LoggedQueryDocument>,
    /// Questions that are run ahead, for when the cold tier is away. What was asked most comes first.
    #[serde(default)]
    pub ahead: Vec<AheadDocument>,
}

/// A question that is run ahead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AheadDocument {
    /// Names it in `PUT` and `DELETE /api/v1/queries/{id}`.
    pub id: u64,
    /// As it was asked last.
    pub sql: String,
    pub caller: String,
    pub key: Option<String>,
    pub asked: u64,
    pub last_asked: String,
    /// How often an answer was given that had been computed ahead.
    pub served: u64,
    /// The newest of these answers is as of then. Null: there is none.
    pub as_of: Option<String>,
    pub took_us: u64,
    /// It is kept however seldom it is asked.
    pub pinned: bool,
}

impl From<(QuestionId, &FrequentQuestion)> for AheadDocument {
    fn from((id, question): (QuestionId, &FrequentQuestion)) -> Self {
        let as_of_ms = question.answers.values().filter_map(|answer| answer.quality.as_of_ms).max();
        Self {
            id,
            sql: question.example(),
            caller: question.caller.name.clone(),
            key: question.caller.only.as_ref().map(ToString::to_string),
            asked: question.asked,
            last_asked: rfc3339_ms(question.last_asked_ms),
            served: question.served,
            as_of: as_of_ms.map(rfc3339_ms),
            took_us: question.took.as_micros() as u64,
            pinned: question.is_pinned,
        }
    }
}

/// An operator's order about a question that is run ahead.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PinOrder {
    pub pinned: bool,
}

fn unknown_question(id: u64) -> Problem {
    let detail = format!("this node runs no question {id} ahead; GET /api/v1/queries lists them");
    Problem::new(StatusCode::NOT_FOUND, "query-unknown", "Unknown query", detail)
}

/// Keeps a question that is run ahead however seldom it is asked, or no longer.
#[utoipa::path(
    put,
    path = "/api/v1/queries/{id}",
    tag = "query",
    params(("id" = u64, Path, description = "From the list of queries")),
    request_body = PinOrder,
    responses((status = 204, description = "Done"), (status = 404, description = "query-unknown", body = ProblemDocument))
)]
pub async fn pin(
    id: web::Path<u64>,
    order: web::Json<PinOrder>,
    service: web::Data<QueryService>,
) -> Result<HttpResponse, Problem> {
    let is_there = service.ahead().with(|ahead| ahead.pin(*id, order.pinned));
    if is_there { Ok(HttpResponse::NoContent().finish()) } else { Err(unknown_question(*id)) }
}

/// Forgets a question that is run ahead, and its answers.
#[utoipa::path(
    delete,
    path = "/api/v1/queries/{id}",
    tag = "query",
    params(("id" = u64, Path, description = "From the list of queries")),
    responses((status = 204, description = "Done"), (status = 404, description = "query-unknown", body = ProblemDocument))
)]
pub async fn forget(id: web::Path<u64>, service: web::Data<QueryService>) -> Result<HttpResponse, Problem> {
    let is_there = service.ahead().with(|ahead| ahead.forget(*id));
    if is_there { Ok(HttpResponse::NoContent().finish()) } else { Err(unknown_question(*id)) }
}

/// Queries of one caller that differ only in values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoggedQueryDocument {
    #[schema(example = "select channel, sum(gmv) from gmv_hour where merchant_id = ? group by channel")]
    pub sql: String,
    /// The days that they read, if these are usual ones up to today or yesterday.
    #[schema(example = "today and 7 days before")]
    pub span: Option<String>,
    /// How many days they read, at most. Null: all.
    pub days: Option<u32>,
    /// The name of the caller's token; `local` if there are no tokens.
    pub caller: String,
    /// The only partition-key values that the caller may see, with commas between them.
    pub key: Option<String>,
    pub asked: u64,
    /// How many of the answers were exact.
    pub exact: u64,
    pub last_asked: String,
    pub total_us: u64,
    pub slowest_us: u64,
    /// Stored bytes of the results that the answers were computed from, in total.
    pub read_bytes: u64,
    /// The last of them, with its values. Null: it was too long to be kept.
    pub example: Option<String>,
}

/// Lists what is asked of this node, how often, and what it costs. Callers see their own queries; operators see all.
#[utoipa::path(
    get,
    path = "/api/v1/queries",
    tag = "query",
    params(("top" = Option<usize>, Query, description = "Only the first ones")),
    responses(
        (status = 200, description = "Queries, beginning with those that took the most time in total", body = QueriesDocument),
        (status = 400, description = "parameter-invalid", body = ProblemDocument),
    )
)]
pub async fn queries(
    request: HttpRequest,
    service: web::Data<QueryService>,
) -> Result<web::Json<QueriesDocument>, Problem> {
    let parameters = web::Query::<Parameters>::from_query(request.query_string()).map_err(|error| {
        let detail = format!("{error}; top is a number such as 20");
        Problem::new(StatusCode::BAD_REQUEST, "parameter-invalid", "Invalid parameter", detail)
    })?;
    let log = service.log();
    let (caller, top) = (caller_of(&request), parameters.top.unwrap_or(usize::MAX));
    let queries = log.list(&caller).into_iter().take(top).map(LoggedQueryDocument::from).collect();
    let ahead =
        service.ahead().with(|ahead| ahead.list(&caller).into_iter().take(top).map(AheadDocument::from).collect());
    Ok(web::Json(QueriesDocument { since: rfc3339_ms(log.since_ms), queries, ahead }))
}

impl From<LoggedQuery> for LoggedQueryDocument {
    fn from(query: LoggedQuery) -> Self {
        Self {
            sql: query.form.to_string(),
            span: query.recent.map(|recent| recent.to_string()),
            days: query.days,
            caller: query.caller.name.clone(),
            key: query.caller.only.as_ref().map(ToString::to_string),
            asked: query.asked,
            exact: query.exact,
            last_asked: rfc3339_ms(query.last_asked_ms),
            total_us: query.took.as_micros() as u64,
            slowest_us: query.slowest.as_micros() as u64,
            read_bytes: query.read_bytes,
            example: query.example.map(|example| example.to_string()),
        }
    }
}
