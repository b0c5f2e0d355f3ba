//! Routes of the query role: `POST /api/v1/query`, and those of `catalog_http` and `query_log_http`.
//!
//! Invariant: every error is a problem document with a stable code. A request's body is limited before it is read.

use std::borrow::Cow;
use std::sync::Arc;

use actix_web::body::BoxBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use bytes::Bytes;
use holdfast_model::sql_error::SqlError;
use holdfast_model::token::IngestToken;
use holdfast_model::window::UnknownZone;
use holdfast_model::work_limit::WorkStep;
use holdfast_rpc::caller::{Caller, ClientAddress, KeySet, KeySetting};
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::answer_body_http;
use super::catalog_http::{self, ColumnDocument};
use super::offload_service::{SLICE_BYTES, on_thread};
use super::query_log_http;
use super::query_service::{QueryRequest, QueryResult, QueryService, QueryTiming};
use super::request_body_http::{body_problem, read_body};
use crate::QueryError;
use crate::admission::ClientId;
use crate::answer::{AnswerForm, arrow_stream, check_json_size, csv, json, quality_header};
use crate::caller_view::check_token_keys;
use crate::engine::answer_bytes;
use crate::named_data::NamedData;
use crate::note::AnswerNote;
use crate::precomputed::precomputation_service::Precomputation;
use crate::quality::{Quality, QualityRequirement};
use crate::relational::budget::allow;
use crate::sql::parameters::QueryText;
use crate::subscriptions::digest;
use crate::subscriptions::stream_http::{self, LiveAnswer};
use crate::text::{write_int, write_three_digits};

/// Carries the quality if the answer is not JSON.
const QUALITY_HEADER: HeaderName = HeaderName::from_static("holdfast-quality");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The rows and their text are in memory at once.
const WRITTEN_FACTOR: usize = 3;
/// A subscription keeps its request.
const SUBSCRIPTION_BYTES: usize = 32 << 10;
/// In one request. The query log keeps them.
const MOST_KEYS: usize = 1_000;
const MOST_KEY_BYTES: usize = 64 << 10;

/// Adds the query routes. They need `web::Data<QueryService>`, and use `web::Data<Precomputation>` if it is there.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/api/v1/query").route(web::post().to(query)))
        .service(web::resource("/api/v1/metrics-catalog").route(web::get().to(catalog_http::metrics_catalog)))
        .service(web::resource("/api/v1/queries").route(web::get().to(query_log_http::queries)))
        .service(
            web::resource("/api/v1/queries/{id}")
                .route(web::put().to(query_log_http::pin))
                .route(web::delete().to(query_log_http::forget)),
        );
}

/// The lowest quality to accept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Require {
    #[default]
    Any,
    Exact,
    Consistent,
}

/// A query.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QueryBody<'a> {
    /// A query; or `show tables`, `describe TABLE`.
    #[serde(borrow)]
    #[schema(value_type = String, example = "select channel, sum(gmv) as gmv from gmv_hour where merchant_id = 42 group by channel")]
    pub sql: Cow<'a, str>,
    /// The values of `$1, $2, …` or of `?`: numbers, texts, true, false or null. They are never read as SQL.
    #[serde(borrow)]
    #[schema(value_type = Option<Vec<Object>>)]
    pub params: Option<&'a RawValue>,
    /// Only these partition keys are read, as far as the token may see them.
    #[serde(default, deserialize_with = "listed")]
    #[schema(value_type = Option<Vec<Object>>)]
    pub keys: Option<Vec<KeySetting>>,
    /// The zone of the merchant's clocks, for `now()` and `current_date` over metrics with `zone_by`. Without it: the token's.
    #[serde(borrow)]
    #[schema(value_type = Option<String>)]
    pub timezone: Option<Cow<'a, str>>,
    /// `exact`: fail if the answer is not exact. `consistent`: read at one commit of the database, and fail if that is not possible.
    #[serde(default)]
    pub require: Require,
    /// Fail if the answer is older.
    pub max_age_ms: Option<u64>,
    /// Fail if the answer lacks more changes, or an unknown number.
    pub max_missing: Option<u64>,
    /// The `token` of an ingest request: fail unless the answer includes that request's rows.
    #[serde(borrow)]
    #[schema(value_type = Option<String>)]
    pub after: Option<Cow<'a, str>>,
}

/// Refuses null: a backend that has lost its merchant must not get them all.
fn listed<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<KeySetting>>, D::Error> {
    Vec::deserialize(deserializer).map(Some)
}

impl QueryBody<'_> {
    /// The token's caller with this request's keys and zone, and a note if the token has refused some keys.
    fn caller(&self, token: Arc<Caller>) -> Result<(Arc<Caller>, Option<String>), Problem> {
        if self.keys.is_none() && self.timezone.is_none() {
            return Ok((token, None));
        }
        let keys = self.keys.as_ref().map(KeySet::new);
        let listed = keys.as_ref().map_or(&[][..], KeySet::keys);
        if listed.len() > MOST_KEYS || listed.iter().map(|key| key.as_bytes().len()).sum::<usize>() > MOST_KEY_BYTES {
            let detail =
                format!("\"keys\" may have {MOST_KEYS} keys of {MOST_KEY_BYTES} bytes in all; name more in the SQL");
            return Err(body_problem(detail));
        }
        let mut caller = keys.as_ref().map_or_else(|| Caller::clone(&token), |keys| token.narrowed(keys));
        if let Some(zone) = &self.timezone {
            caller.timezone = Some(zone.parse().map_err(|_| body_problem(UnknownZone(zone.to_string()).to_string()))?);
        }
        let note =
            (keys.is_some() && keys != caller.only).then(|| "keys that the token may not see are left out".into());
        Ok((Arc::new(caller), note))
    }
}

/// An answer in JSON.
// For the API description only: `answer::json` writes it.
#[derive(Debug, ToSchema)]
pub struct QueryAnswer {
    pub columns: Vec<ColumnDocument>,
    /// Ints, doubles and bools as such; decimals, dates and timestamps (RFC 3339, UTC) as strings.
    #[schema(value_type = Vec<Vec<Object>>)]
    pub rows: Vec<Vec<serde_json::Value>>,
    pub quality: Quality,
    pub took_us: u64,
}

/// Answers one query, or subscribes to it.
///
/// With `Accept: text/event-stream` the answer is a stream of server-sent events:
///
/// - `answer`: the whole answer in JSON, at first and whenever its rows or its quality change. With its `id` as `Last-Event-ID`, any node
///   goes on, and begins with `fresh` if nothing has changed.
/// - `fresh`: `{"as_of": …}`, at least every 15 s. The last answer is true as of then.
/// - `problem`: a problem document. The stream goes on after status 429 and 5xx, and ends after others.
#[utoipa::path(
    post,
    path = "/api/v1/query",
    tag = "query",
    request_body = QueryBody,
    params(("Last-Event-ID" = Option<String>, Header, description = "For a subscription: the id of the last answer that was received")),
    responses(
        (status = 200, description = "Rows, and how good they are; also as text/csv and application/vnd.apache.arrow.stream, \
            then with the quality in the header Holdfast-Quality; and as text/event-stream", body = QueryAnswer),
        (status = 400, description = "sql-invalid, sql-value, body-invalid, token-invalid, keys-invalid", body = ProblemDocument),
        (status = 404, description = "metric-table-unknown", body = ProblemDocument),
        (status = 406, description = "form-unknown", body = ProblemDocument),
        (status = 408, description = "body-timeout", body = ProblemDocument),
        (status = 413, description = "query-too-long", body = ProblemDocument),
        (status = 422, description = "answer-too-large, scan-too-large, query-memory", body = ProblemDocument),
        (status = 429, description = "query-limit, subscription-limit", body = ProblemDocument),
        (status = 503, description = "quality-not-met, query-deadline, node-memory, answers-unread, rows-not-visible-yet, stopping",
            body = ProblemDocument),
    )
)]
pub async fn query(
    request: HttpRequest,
    payload: web::Payload,
    service: web::Data<QueryService>,
) -> Result<HttpResponse, Problem> {
    if stream_http::wants_stream(&request) {
        // A copy, since the buffer that it was read into is larger.
        let body = Bytes::copy_from_slice(&read_body(&request, payload, SUBSCRIPTION_BYTES, &service).await?.bytes);
        let asked = request.clone();
        let compute = move || computed(asked.clone(), body.clone(), service.clone());
        // Boxed, since every request's future would have room for it otherwise.
        return Box::pin(stream_http::stream(&request, compute)).await;
    }
    let form = accepted_form(&request)?;
    // Every character of the SQL may be escaped as \uXXXX.
    let limit = service.settings().sql_limit.bytes().saturating_mul(6).saturating_add(4 << 10);
    let body = read_body(&request, payload, limit, &service).await?;
    let answer = answer(&request, &parsed(&body.bytes)?, &service).await?;
    let (body, headers) = serialized(&request, &service, answer, move |answer| respond(form, answer)).await?;
    Ok(response(form, answer_body_http::body(body, service.unread(), client_of(&request))?, headers))
}

async fn computed(request: HttpRequest, body: Bytes, service: web::Data<QueryService>) -> Result<LiveAnswer, Problem> {
    let body = parsed(&body)?;
    let mut answer = answer(&request, &body, &service).await?;
    let reads = std::mem::take(&mut answer.reads);
    // Then only another run can tell whether the answer is too old.
    let valid_until_ms = body.max_age_ms.zip(answer.quality.as_of_ms).map(|(age, at)| at.saturating_add_unsigned(age));
    serialized(&request, &service, answer, move |answer| {
        let (json, _) = respond(AnswerForm::Json, answer)?;
        Ok(LiveAnswer { digest: digest::of_answer(&json, &answer.rows, &answer.quality), json, reads, valid_until_ms })
    })
    .await
}

fn parsed(body: &[u8]) -> Result<QueryBody<'_>, Problem> {
    serde_json::from_slice(body).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        body_problem(error.to_string()).with("line", line).with("column", column)
    })
}

async fn answer(request: &HttpRequest, body: &QueryBody<'_>, service: &QueryService) -> Result<QueryResult, Problem> {
    let requirement = QualityRequirement {
        exact: body.require != Require::Any,
        consistent: body.require == Require::Consistent,
        max_age_ms: body.max_age_ms,
        max_missing: body.max_missing,
    };
    let after = body.after.as_deref().map(IngestToken::from_text).transpose().map_err(|error| {
        let detail = format!("'after' must be the `token` of an answer to an ingest request ({error})");
        Problem::new(StatusCode::BAD_REQUEST, "token-invalid", "Invalid token", detail)
    })?;
    let token = caller_of(request);
    check_token_keys(&service.catalog(), &token).map_err(problem)?;
    let client = token.tenant.map_or_else(|| client_by_address(request), ClientId);
    let (caller, note) = body.caller(token)?;
    let text = QueryText { sql: &body.sql, params: body.params.map(RawValue::get) };
    let query = QueryRequest { text, built: None, requirement, after: after.as_ref(), client, document: None };
    let answer = match request.app_data::<web::Data<Precomputation>>() {
        Some(precomputation) => precomputation.answer_for(query, &caller).await,
        None => service.answer_for(query, &caller).await,
    };
    let mut answer = answer.map_err(problem)?;
    answer.quality.add_notes(note.map(|text| AnswerNote::new(text, NamedData::Nothing)));
    Ok(answer)
}

/// A large answer is written on a thread, within its query's share.
async fn serialized<T: Send + 'static>(
    request: &HttpRequest,
    service: &QueryService,
    mut answer: QueryResult,
    write: impl FnOnce(&QueryResult) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let bytes = answer_bytes(&answer.rows);
    if bytes <= SLICE_BYTES {
        return write(&answer);
    }
    let share = answer.share.take().unwrap_or_else(|| service.pools.share(client_of(request), &caller_of(request)));
    let written = on_thread(&share, move |limit| {
        allow(&**limit, WorkStep::Holding(bytes * WRITTEN_FACTOR)).map(|()| write(&answer))
    });
    service.by_deadline(service.deadline(), Box::pin(written)).await.and_then(|written| written).map_err(problem)?
}

/// `Server-Timing`, and the quality for formats that cannot contain it.
type Headers = (HeaderValue, Option<HeaderValue>);

fn respond(form: AnswerForm, answer: &QueryResult) -> Result<(Vec<u8>, Headers), Problem> {
    let timing = header_value(server_timing(answer.timing))?;
    Ok(match form {
        AnswerForm::Json => {
            check_json_size(&answer.rows).map_err(|error| problem(error.into()))?;
            (json(&answer.rows, &answer.quality, answer.timing.total().as_micros()), (timing, None))
        }
        AnswerForm::Csv(texts) => {
            (csv(&answer.rows, texts), (timing, Some(header_value(quality_header(&answer.quality).into())?)))
        }
        AnswerForm::Arrow => {
            let body = arrow_stream(&answer.rows).map_err(|error| internal(error.to_string()))?;
            (body, (timing, Some(header_value(quality_header(&answer.quality).into())?)))
        }
    })
}

fn header_value(value: Vec<u8>) -> Result<HeaderValue, Problem> {
    HeaderValue::from_maybe_shared(Bytes::from(value)).map_err(|error| internal(error.to_string()))
}

fn response(form: AnswerForm, body: BoxBody, (timing, quality): Headers) -> HttpResponse {
    let mut response = HttpResponse::with_body(StatusCode::OK, body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(form.media_type()));
    headers.insert(SERVER_TIMING, timing);
    if let Some(quality) = quality {
        headers.insert(QUALITY_HEADER, quality);
    }
    response
}

/// Durations in milliseconds: <https://www.w3.org/TR/server-timing/>.
fn server_timing(timing: QueryTiming) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    for (name, part) in [("plan", timing.plan), (", read", timing.read), (", run", timing.run)] {
        let micros = part.as_micros();
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b";dur=");
        write_int(&mut out, micros / 1_000);
        out.push(b'.');
        write_three_digits(&mut out, (micros % 1_000) as u32);
    }
    out
}

fn accepted_form(request: &HttpRequest) -> Result<AnswerForm, Problem> {
    let Some(accept) = request.headers().get(header::ACCEPT) else { return Ok(AnswerForm::Json) };
    AnswerForm::from_accept_header(accept.to_str().unwrap_or("")).ok_or_else(|| {
        let detail = "answers are application/json, text/csv, application/vnd.apache.arrow.stream or text/event-stream";
        Problem::new(StatusCode::NOT_ACCEPTABLE, "form-unknown", "Unknown form", detail)
    })
}

/// Without tokens, none is attached.
pub fn caller_of(request: &HttpRequest) -> Arc<Caller> {
    request.extensions().get::<Arc<Caller>>().cloned().unwrap_or_else(Caller::local)
}

/// Whose limits a request counts against.
pub fn client_of(request: &HttpRequest) -> ClientId {
    caller_of(request).tenant.map_or_else(|| client_by_address(request), ClientId)
}

fn client_by_address(request: &HttpRequest) -> ClientId {
    let behind_proxy = request.extensions().get::<ClientAddress>().map(|address| address.0);
    behind_proxy.or(request.peer_addr().map(|address| address.ip())).map_or(ClientId(1), ClientId::of_address)
}

fn internal(detail: String) -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error", detail)
}

fn with_position(problem: Problem, error: &SqlError) -> Problem {
    problem.with("kind", error.kind.as_str()).with("line", error.line).with("column", error.column)
}

/// A tier that is unavailable is tried again about as often.
const COLD_RETRY_S: u64 = 10;

/// The problem document for an error. Quality that is not met is 503: a retry may succeed.
pub fn problem(error: QueryError) -> Problem {
    let detail = error.to_string();
    let new = |status, code, title| Problem::new(status, code, title, detail.clone());
    match error {
        QueryError::TooLong { .. } => new(StatusCode::PAYLOAD_TOO_LARGE, "query-too-long", "Query too long"),
        QueryError::Sql(error) => with_position(new(StatusCode::BAD_REQUEST, "sql-invalid", "Invalid SQL"), &error),
        QueryError::UnknownTable { error, near, .. } => {
            let problem = new(StatusCode::NOT_FOUND, "metric-table-unknown", "Unknown metric table");
            with_position(problem, &error).with("near", near)
        }
        QueryError::RowsForbidden => new(StatusCode::FORBIDDEN, "forbidden", "The token does not allow this"),
        QueryError::Keys(_) => new(StatusCode::BAD_REQUEST, "keys-invalid", "The keys do not fit the table"),
        QueryError::Value(_) | QueryError::Overflow(_) | QueryError::Doubt(_) => {
            new(StatusCode::BAD_REQUEST, "sql-value", "Impossible value")
        }
        QueryError::RowsLimit(_) => new(StatusCode::UNPROCESSABLE_ENTITY, "answer-too-large", "Answer too large"),
        QueryError::ScanLimit(_) => new(StatusCode::UNPROCESSABLE_ENTITY, "scan-too-large", "Too much to read"),
        QueryError::WorkMemory(_) => {
            new(StatusCode::UNPROCESSABLE_ENTITY, "query-memory", "Query needs too much memory")
        }
        QueryError::NodeMemory => new(StatusCode::SERVICE_UNAVAILABLE, "node-memory", "Node has no memory left"),
        QueryError::Deadline(_) => new(StatusCode::SERVICE_UNAVAILABLE, "query-deadline", "Query took too long"),
        QueryError::Refused(refusal) => {
            let problem = new(StatusCode::TOO_MANY_REQUESTS, "query-limit", "Too many queries");
            problem.retry_after_s(refusal.retry_after_ms.div_ceil(1_000).max(1))
        }
        QueryError::QualityNotMet(_) => new(StatusCode::SERVICE_UNAVAILABLE, "quality-not-met", "Quality not met"),
        QueryError::NotVisibleYet { .. } => {
            new(StatusCode::SERVICE_UNAVAILABLE, "rows-not-visible-yet", "Rows are not visible yet")
        }
        QueryError::ColdUnavailable { from, .. } => {
            let problem = new(StatusCode::SERVICE_UNAVAILABLE, "cold-unavailable", "Old days are not available");
            problem.with("first_day", from).retry_after_s(COLD_RETRY_S)
        }
        QueryError::Damaged(_) | QueryError::Internal(_) => internal(detail),
    }
}

#[cfg(test)]
#[path = "query_http_tests.rs"]
mod tests;
