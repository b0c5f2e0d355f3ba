//! Routes: `GET /api/v1/queries`, `PUT` and `DELETE /api/v1/queries/{id}`.
//!
//! Invariant: callers see their own queries only, unless they are operators.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::FutureExt;
use holdfast_runtime::audit_http;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::query_http::{caller_of, client_of, problem};
use super::query_service::QueryService;
use crate::precomputed::analysis_message::{AnalysisReply, AnalysisRequest, ListedQuery, PrecomputedList, Survival};
use crate::precomputed::precomputation_service::Precomputation;
use crate::query_log::LoggedQuery;
use crate::text::rfc3339_ms;

#[derive(Debug, Deserialize)]
struct Parameters {
    top: Option<usize>,
}

/// The queries that one node has answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueriesDocument {
    /// When the node started.
    pub since: String,
    /// Those that took the most time in total come first.
    pub queries: Vec<LoggedQueryDocument>,
    /// The cluster's precomputed queries, at most 500: pinned ones, then the most frequent.
    #[serde(default)]
    pub ahead: Vec<AheadDocument>,
    /// How many more there are.
    #[serde(default)]
    pub ahead_more: usize,
    /// Present only if they cannot be listed now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ahead_error: Option<String>,
    /// Only for operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ahead_totals: Option<AheadTotals>,
}

/// How much of the cluster's cold queries is precomputed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AheadTotals {
    pub yesterday: Survival,
    pub today: Survival,
    /// Of all answers in the cache tier.
    pub bytes: usize,
}

/// A query whose answers are precomputed, for when the cold tier is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AheadDocument {
    /// Names it in `PUT` and `DELETE /api/v1/queries/{id}`.
    pub id: u64,
    /// Its most recent text.
    pub sql: String,
    pub caller: String,
    pub key: Option<String>,
    pub asked: u64,
    pub last_asked: String,
    /// How often a precomputed answer was given.
    pub served: u64,
    /// These answers are as of then. Null: there is none.
    pub as_of: Option<String>,
    pub took_us: u64,
    /// It is kept even if it is rarely used.
    pub pinned: bool,
}

impl From<ListedQuery> for AheadDocument {
    fn from(query: ListedQuery) -> Self {
        Self {
            id: query.id,
            sql: query.sql,
            caller: query.caller,
            key: query.keys,
            asked: query.uses.asked,
            last_asked: rfc3339_ms(query.uses.last_ms),
            served: query.uses.served,
            as_of: query.as_of_ms.map(rfc3339_ms),
            took_us: query.took_us,
            pinned: query.is_pinned,
        }
    }
}

/// A change to a precomputed query.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PinOrder {
    pub pinned: bool,
}

async fn order(precomputation: &Precomputation, id: u64, request: AnalysisRequest) -> Result<HttpResponse, Problem> {
    match precomputation.ask_analysis(request).await {
        Ok(AnalysisReply::NoSuchQuery) => {
            let detail = format!("no precomputed query has the id {id}; `holdfast queries ahead` lists them");
            Err(Problem::new(StatusCode::NOT_FOUND, "query-unknown", "Unknown query", detail))
        }
        Ok(AnalysisReply::NotSavedYet(reason)) => {
            Ok(HttpResponse::Accepted().json(serde_json::json!({ "not_saved_yet": reason })))
        }
        Ok(_) => Ok(HttpResponse::NoContent().finish()),
        Err(reason) => {
            let title = "Precomputed queries cannot be changed now";
            Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "analysis-unavailable", title, reason).retry_after_s(2))
        }
    }
}

/// Pins a precomputed query, so that it stays even if it is rarely used; or unpins it.
#[utoipa::path(
    put,
    path = "/api/v1/queries/{id}",
    tag = "query",
    params(("id" = u64, Path, description = "From the list of queries")),
    request_body = PinOrder,
    responses(
        (status = 204, description = "Done"),
        (status = 202, description = "Applied, but not saved until the cold tier is back"),
        (status = 404, description = "query-unknown", body = ProblemDocument),
        (status = 503, description = "analysis-unavailable", body = ProblemDocument),
    )
)]
pub async fn pin(
    request: HttpRequest,
    id: web::Path<u64>,
    pin: web::Json<PinOrder>,
    precomputation: web::Data<Precomputation>,
) -> Result<HttpResponse, Problem> {
    audit_http::describe(&request, if pin.pinned { "pin" } else { "unpin" });
    order(&precomputation, *id, AnalysisRequest::Pin { id: *id, is_pinned: pin.pinned }).await
}

/// Stops precomputing a query until it is next used.
#[utoipa::path(
    delete,
    path = "/api/v1/queries/{id}",
    tag = "query",
    params(("id" = u64, Path, description = "From the list of queries")),
    responses(
        (status = 204, description = "Done"),
        (status = 202, description = "Applied, but not saved until the cold tier is back"),
        (status = 404, description = "query-unknown", body = ProblemDocument),
        (status = 503, description = "analysis-unavailable", body = ProblemDocument),
    )
)]
pub async fn forget(id: web::Path<u64>, precomputation: web::Data<Precomputation>) -> Result<HttpResponse, Problem> {
    order(&precomputation, *id, AnalysisRequest::Drop { id: *id }).await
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

/// Lists this node's queries with their counts and costs. Callers see their own queries; operators see all.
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
    // The list of the cluster may be long, so this is an expensive request.
    let share = service.pools.share(client_of(&request), &caller);
    let _permit =
        service.pools.slots.acquire(client_of(&request), service.now_ms()).map_err(|it| problem(it.into()))?;
    service.by_deadline(service.deadline(), share.take_turn().map(Ok)).await.map_err(problem)?;
    // Its dashboards' queries are logged under its name, and the node that analyses queries does not know its list.
    let is_shown = !caller.has_list();
    let is_told_why = caller.sees_foreign_text();
    let logged = if is_shown { log.list(&caller) } else { Vec::new() };
    let queries = logged.into_iter().take(top).map(LoggedQueryDocument::from).collect();
    let listed = match request.app_data::<web::Data<Precomputation>>().filter(|_| is_shown) {
        Some(precomputation) => precomputation.ask_analysis(AnalysisRequest::List { caller, top }).await,
        None => Ok(AnalysisReply::Done),
    };
    let (list, ahead_error) = match listed {
        Ok(AnalysisReply::Listed(list)) => (list, None),
        Err(_) if !is_told_why => (PrecomputedList::default(), Some("the analysis of queries is unavailable".into())),
        other => (PrecomputedList::default(), other.err()),
    };
    Ok(web::Json(QueriesDocument {
        since: rfc3339_ms(log.since_ms),
        queries,
        ahead_more: list.count - list.queries.len(),
        ahead: list.queries.into_iter().map(AheadDocument::from).collect(),
        ahead_error,
        ahead_totals: list.totals.map(|([yesterday, today], bytes)| AheadTotals { yesterday, today, bytes }),
    }))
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
