//! `POST /api/v1/ingest/{table}`: rows over HTTP.
//!
//! Invariant: if a row is bad, no row of the request is counted. The memory of all requests together is bounded.
//! Parsing and encoding run on threads of their own. An acknowledged row is in mq, or in kv while mq refuses rows.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{join_all, try_join};
use holdfast_model::arrival::Turn;
use holdfast_model::id::PartitionId;
use holdfast_model::receipt::{BodyDigest, RowsDigest};
use holdfast_model::schema::Table;
use holdfast_model::token::{IngestToken, RowPlace};
use holdfast_rpc::caller::Caller;
use holdfast_runtime::byte_budget::{ByteBudget, ByteReservation};
use holdfast_runtime::locks::lock;
use holdfast_runtime::log_limit_service::LogLimit;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::present_catalog::PresentCatalog;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use tokio::time::timeout;
use tracing::warn;
use xxhash_rust::xxh3::Xxh3;

use super::encoded_part::{EncodedPart, PartEncoding};
use super::exports_http::check_takes_exports;
use super::gate_actor::{IngestAck, IngestError, IngestRequest};
use super::ingest_report::{IngestReport, VisibleReport};
use super::ingest_rpc::IngestRpcError;
use super::ingest_service::IngestRouter;
use super::push_mode_service::PushModes;
use super::receipt_service::{ANSWER_TIME, TokenReceipts};
use super::request_http::{FormParameters, RequestTerms, find_table, format, idempotency_key};
use super::table_description::TableDescription;
use super::visibility_service::Visibility;
use super::visible_http::{self, outcome, receipts_once_visible, visible, visible_report};
use super::warnings;
use crate::parse::partitioned_rows::PushMode;
use crate::parse::row_error::{RowError, RowErrorKind};
use crate::parse::row_reader::{Parsed, RowReader};
use crate::partition::arrival_clock::TurnClock;
use crate::partition::events::key_of_load;
use crate::settings::Settings;

/// Bodies are parsed in slices of about this size.
const SLICE_BYTES: usize = 256 << 10;
/// After a refusal so much of the body is still read, so that the client gets to read the answer.
const DRAIN_BYTES: usize = 1 << 20;
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// What the handler works with.
pub struct IngestState {
    pub(super) catalog: PresentCatalog,
    partitions: u16,
    gates: IngestRouter,
    settings: Arc<Settings>,
    metrics: Metrics,
    memory: ByteBudget,
    pub(super) visibility: Visibility,
    push_modes: PushModes,
    turns: Arc<Mutex<TurnClock>>,
    failure_lines: LogLimit,
}

impl IngestState {
    pub fn new(
        catalog: PresentCatalog,
        partitions: u16,
        gates: IngestRouter,
        settings: Arc<Settings>,
        metrics: Metrics,
        (visibility, push_modes): (Visibility, PushModes),
    ) -> Self {
        let memory = ByteBudget::new(settings.ingest_memory.bytes());
        let failure_lines = LogLimit::new(|count| warn!(count, "more failures of ingest requests were left out"));
        Self {
            catalog,
            partitions,
            gates,
            settings,
            metrics,
            memory,
            visibility,
            push_modes,
            turns: Arc::default(),
            failure_lines,
        }
    }
}

/// Registers the route; needs `web::Data<IngestState>`.
pub fn routes(config: &mut web::ServiceConfig) {
    let resource = web::resource("/api/v1/ingest/{table}");
    config.service(resource.route(web::post().to(ingest)).route(web::get().to(visible)));
    config.service(web::resource("/api/v1/ingest/{table}/outcome").route(web::get().to(outcome)));
    config.service(web::resource("/api/v1/ingest/{table}/columns").route(web::get().to(ingest_columns)));
}

/// The definition of a table that takes rows: its columns with their types and other names, and its zone.
#[utoipa::path(get, path = "/api/v1/ingest/{table}/columns", tag = "ingest",
    params(("table" = String, Path, description = "Name of the table")),
    responses(
        (status = 200, description = "The keys of its `[[table]]`; in `nested`, those of the tables in its arrays", body = Object),
        (status = 404, description = "Unknown table", body = ProblemDocument),
        (status = 409, description = "The table's rows are captured from a database", body = ProblemDocument),
    ))]
pub async fn ingest_columns(
    table: web::Path<String>,
    state: web::Data<IngestState>,
) -> Result<web::Json<TableDescription>, Problem> {
    Ok(web::Json(TableDescription::of(&*find_table(&state.catalog.now(), &table)?)))
}

/// Accepts rows. A parameter `set.COLUMN=VALUE` gives all of them a value.
#[utoipa::path(
    post,
    path = "/api/v1/ingest/{table}",
    tag = "ingest",
    params(
        ("table" = String, Path, description = "Name of the table"),
        ("Idempotency-Key" = Option<String>, Header,
            description = "1 to 128 visible ASCII characters; a retry with the same key and body counts once"),
        ("wait" = Option<String>, Query,
            description = "Answer once the rows are in answers, or after this time, such as 5s; 60s at most"),
        FormParameters,
    ),
    request_body(
        description = "CSV with a header row, or one JSON object per line (optionally `_op` and `_before`)",
        content((String = "text/csv"), (String = "application/x-ndjson"))
    ),
    responses(
        (status = 200, description = "Accepted; `durability` says where the changes are stored", body = IngestReport),
        (status = 400, description = "Bad Idempotency-Key", body = ProblemDocument),
        (status = 404, description = "Unknown table", body = ProblemDocument),
        (status = 408, description = "The client stopped sending", body = ProblemDocument),
        (status = 409, description = "The table's rows are captured from a database", body = ProblemDocument),
        (status = 413, description = "The request is too large", body = ProblemDocument),
        (status = 415, description = "Neither CSV nor NDJSON", body = ProblemDocument),
        (status = 421, description = "This node has no gates; `nodes` lists those that do", body = ProblemDocument),
        (status = 422, description = "A bad row, with line and column; nothing was counted", body = ProblemDocument),
        (status = 429, description = "Busy, nothing was counted; retry after `Retry-After`", body = ProblemDocument),
        (status = 503, description = "A tier has failed; the request may be accepted in part", body = ProblemDocument),
    )
)]
pub async fn ingest(
    request: HttpRequest,
    table: web::Path<String>,
    payload: web::Payload,
    state: web::Data<IngestState>,
) -> Result<HttpResponse, Problem> {
    let mut payload = payload;
    let result = accept(&request, &table, &mut payload, &state).await;
    if let Err(problem) = &result {
        if problem.status.is_client_error() {
            state.metrics.ingest_rejected.inc();
        }
        drain(&mut payload).await;
    }
    result.map(|report| HttpResponse::Ok().json(report))
}

async fn accept(
    request: &HttpRequest,
    table: &str,
    payload: &mut web::Payload,
    state: &IngestState,
) -> Result<IngestReport, Problem> {
    let table = find_table(&state.catalog.now(), table)?;
    check_takes_exports(request, &state.catalog.now(), &table).await?;
    let wait = visible_http::wait(request)?;
    let (format, terms) = (format(request)?, RequestTerms::of(request, &table, state.push_modes.clock.now_ms())?);
    let key = idempotency_key(request)?;
    let limit = state.settings.request_bytes.bytes();
    let length = request.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    if length.is_some_and(|length: usize| length > limit) {
        return Err(request_too_large(limit));
    }
    let mode = state.push_modes.of(&table, state.settings.publish_timeout.duration()).await.ok_or_else(|| {
        let detail = "no master has answered yet; no row was counted";
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "ingest-unavailable", "Ingest is unavailable", detail)
    })?;
    let replaces = mode != PushMode::Add;
    let RequestTerms { forms, options, as_of, load, warnings, .. } = terms.for_table(replaces)?;
    let key = key.map(|key| load.map_or_else(|| key.clone(), |(began_ms, _)| key_of_load(&key, began_ms)));
    let mut memory = Memory::new(state);
    memory.reserve(length.unwrap_or(SLICE_BYTES)).await?;
    let reader = RowReader::new(format, table.clone(), state.partitions, state.settings.row_limits());
    let reader = reader.knowing(forms).in_mode(mode).with_options(options);
    let mut hasher = key.as_ref().filter(|_| load.is_none()).map(|_| body_hasher(request));
    let reader = read_body(reader, payload, state, &mut memory, hasher.as_deref_mut()).await?;
    let body_digest = hasher.map(|hasher| BodyDigest(hasher.digest() as u32));
    let (turns, now_ms) = (state.turns.clone(), state.push_modes.clock.now_ms());
    let schema = table.upsert_fingerprint.filter(|_| replaces).unwrap_or(table.fingerprint);
    let digested = key.as_ref().map(|_| schema);
    let (parsed, encoded) = block(move || {
        let mut parsed = reader.finish()?;
        let turn = as_of.map(|_| match load {
            Some((began_ms, line)) => Turn::at(began_ms, line),
            None => lock(&turns).next(now_ms, parsed.parts.iter().map(|part| part.rows.num_rows()).sum()),
        });
        let encoding = PartEncoding { replaces, as_of, turn, digested, body_digest };
        let encoded: Vec<_> = parsed.parts.drain(..).map(|part| encoding.encode(&part)).collect();
        Ok((parsed, encoded))
    })
    .await?;
    check_sizes(state, &encoded)?;
    if let Some(key) = key.as_ref().filter(|_| wait.is_some() && load.is_none()) {
        check_key_ahead(state, &table, key, &encoded).await?;
    }
    let mut outcomes = join_all(encoded.into_iter().map(|part| send(state, &table, &key, part))).await;
    hide_foreign_text(request, state, &mut outcomes);
    // Other requests can have the memory while this one waits.
    drop(memory);
    let (mut report, token) = answer(parsed.changes, &outcomes, key.is_some())?;
    report.warnings = warnings;
    describe(&mut report, parsed, (&table, replaces));
    // A gate of an earlier release does not ask the owner. The keys of a load are made of their rows.
    if report.duplicate > 0 && load.is_none() {
        check_key(&TokenReceipts::ask(&*state.visibility.owners, &token, ANSWER_TIME).await, &outcomes)?;
    }
    if let Some(wait) = wait {
        let receipts = receipts_once_visible(state, &table, &token, wait).await;
        // Owners remember keys for longer than gates.
        receipts.iter().try_for_each(|receipts| check_key(receipts, &outcomes))?;
        let VisibleReport { visible, rows, warnings } = visible_report(&table, receipts);
        (report.visible, report.rows) = (Some(visible), rows);
        report.warnings.extend(warnings);
    }
    Ok(report)
}

/// Adds what reading the rows has shown.
fn describe(report: &mut IngestReport, parsed: Parsed, (table, replaces): (&Table, bool)) {
    let Parsed { untimed, unversioned, left_out, lacking, currencies, .. } = parsed;
    report.warnings.extend(warnings::of_missing_columns(&lacking, replaces));
    report.warnings.extend(warnings::of_null_versions(table, unversioned));
    (report.ignored_columns, report.total_row) = (left_out.columns, left_out.totals);
    (report.missing_columns, report.without_time, report.currencies) = (lacking, untimed, currencies);
}

/// Owners remember keys for longer than gates. A sender that waits for them anyway is refused before its rows leave a gap.
async fn check_key_ahead(state: &IngestState, table: &Table, key: &str, parts: &[EncodedPart]) -> Result<(), Problem> {
    let mut first_rows = IngestToken::default();
    parts.iter().for_each(|part| first_rows.add(part.partition, RowPlace::in_request(&table.name, key, 1)));
    let receipts = TokenReceipts::ask(&*state.visibility.owners, &first_rows, Duration::ZERO).await;
    let is_other = |part: &EncodedPart| part.digest.is_some_and(|digest| receipts.contradict(part.partition, digest));
    if parts.iter().any(is_other) { Err(key_reused(0)) } else { Ok(()) }
}

/// Fails if an owner has counted other rows under the request's key.
fn check_key(receipts: &TokenReceipts, outcomes: &[Outcome]) -> Result<(), Problem> {
    let is_other = |part: &Outcome| part.digest.is_some_and(|digest| receipts.contradict(part.partition, digest));
    if !outcomes.iter().any(is_other) {
        return Ok(());
    }
    let is_taken = |part: &&Outcome| part.result.as_ref().is_ok_and(|ack| !ack.duplicate) && !is_other(part);
    Err(key_reused(outcomes.iter().filter(is_taken).map(|part| part.changes).sum()))
}

/// Values that the address gives to all rows belong to the body.
fn body_hasher(request: &HttpRequest) -> Box<Xxh3> {
    let mut hasher = Box::new(Xxh3::new());
    let mut values: Vec<_> = request.query_string().split('&').filter(|pair| pair.starts_with("set.")).collect();
    values.sort_unstable();
    hasher.update(values.join("&").as_bytes());
    hasher
}

/// Feeds the body to the reader in slices. While one slice is parsed, the next one is received.
async fn read_body(
    mut reader: RowReader,
    payload: &mut web::Payload,
    state: &IngestState,
    memory: &mut Memory<'_>,
    mut hasher: Option<&mut Xxh3>,
) -> Result<RowReader, Problem> {
    let mut slice = receive(payload, state).await?;
    let mut total = 0;
    while !slice.is_empty() {
        total += slice.iter().map(Bytes::len).sum::<usize>();
        if total > state.settings.request_bytes.bytes() {
            return Err(request_too_large(state.settings.request_bytes.bytes()));
        }
        if let Some(hasher) = &mut hasher {
            slice.iter().for_each(|bytes| hasher.update(bytes));
        }
        let parse = block(move || {
            slice.iter().try_for_each(|bytes| reader.feed(bytes))?;
            Ok(reader)
        });
        // If a row is bad, this returns at once, without waiting for the client.
        (reader, slice) = try_join(parse, receive(payload, state)).await?;
        memory.reserve(reader.memory_bytes() + 2 * SLICE_BYTES).await?;
    }
    Ok(reader)
}

/// The next slice of the body; empty at its end.
async fn receive(payload: &mut web::Payload, state: &IngestState) -> Result<Vec<Bytes>, Problem> {
    let (mut slice, mut bytes) = (Vec::new(), 0);
    while bytes < SLICE_BYTES {
        let Ok(next) = timeout(state.settings.body_idle.duration(), payload.next()).await else {
            let detail = format!("no data arrived for {}; no row was counted", state.settings.body_idle);
            return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "body-timeout", "The body stopped coming", detail));
        };
        match next {
            Some(Ok(more)) => {
                bytes += more.len();
                slice.push(more);
            }
            Some(Err(error)) => {
                let detail = format!("{error}; no row was counted");
                return Err(Problem::new(StatusCode::BAD_REQUEST, "bad-body", "The body cannot be read", detail));
            }
            None => break,
        }
    }
    Ok(slice)
}

/// Reads a little more of a refused body. A client that is still writing would otherwise get a connection reset in
/// place of the answer.
async fn drain(payload: &mut web::Payload) {
    let rest = async {
        let mut bytes = 0;
        while let Some(Ok(more)) = payload.next().await {
            bytes += more.len();
            if bytes > DRAIN_BYTES {
                break;
            }
        }
    };
    let _ = timeout(DRAIN_TIME, rest).await;
}

/// Runs long work on a thread of the blocking pool.
async fn block<T: Send + 'static>(work: impl FnOnce() -> Result<T, RowError> + Send + 'static) -> Result<T, Problem> {
    let detail = "the rows could not be processed; no row was counted";
    let failed = |_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error", detail);
    web::block(work).await.map_err(failed)?.map_err(bad_row)
}

/// The outcome for one partition's rows.
struct Outcome {
    partition: PartitionId,
    changes: u64,
    digest: Option<RowsDigest>,
    result: Result<IngestAck, IngestRpcError>,
}

/// Checks all parts before the first one is sent: a part may be too large for a call to another node.
fn check_sizes(state: &IngestState, parts: &[EncodedPart]) -> Result<(), Problem> {
    let too_large = parts.iter().find_map(|part| {
        let limit = state.gates.most_bytes(part.partition).filter(|limit| part.body.len() > *limit)?;
        Some((part, limit))
    });
    let Some((part, limit)) = too_large else { return Ok(()) };
    let detail = format!(
        "the rows of partition {} take {} bytes, and its gate is on another node, which accepts {limit} bytes at a time; \
         send fewer rows in one request; no row was counted",
        part.partition,
        part.body.len()
    );
    Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "request-too-large", "The request is too large", detail))
}

async fn send(state: &IngestState, table: &Arc<Table>, key: &Option<Arc<str>>, part: EncodedPart) -> Outcome {
    let EncodedPart { partition, changes, rows, weighted, replaces, hours, digest, body } = part;
    let request = IngestRequest { table: table.clone(), key: key.clone(), body, rows, weighted, replaces, hours };
    Outcome { partition, changes, digest, result: state.gates.ingest(partition, &request).await }
}

/// What a sender is not told goes to the log, for operators.
fn hide_foreign_text(request: &HttpRequest, state: &IngestState, outcomes: &mut [Outcome]) {
    if request.extensions().get::<Arc<Caller>>().is_none_or(|caller| caller.sees_foreign_text()) {
        return;
    }
    let mut first = None;
    for failure in outcomes.iter_mut().filter_map(|outcome| outcome.result.as_mut().err()) {
        let plain = failure.without_foreign_text();
        if plain != *failure {
            first.get_or_insert(std::mem::replace(failure, plain));
        }
    }
    if let Some(failure) = first.filter(|_| state.failure_lines.admits()) {
        warn!(reason = failure.to_string(), "an ingest request has failed");
    }
}

fn answer(changes: u64, outcomes: &[Outcome], has_key: bool) -> Result<(IngestReport, IngestToken), Problem> {
    let partitions = outcomes.len();
    let mut report = IngestReport::default();
    let mut token = IngestToken::default();
    let mut failures = Vec::new();
    for outcome in outcomes {
        match outcome.result.clone() {
            Ok(IngestAck { duplicate, durability, last, .. }) => {
                token.add(outcome.partition, last);
                let counted = if duplicate { &mut report.duplicate } else { &mut report.accepted };
                *counted += outcome.changes;
                report.durability = report.durability.max(durability);
            }
            Err(failure) => {
                report.shed += if is_shed(&failure) { outcome.changes } else { 0 };
                failures.push(failure);
            }
        }
    }
    let accepted = report.accepted + report.duplicate;
    if failures.is_empty() || (accepted > 0 && failures.iter().all(is_shed)) {
        assert_eq!(accepted + report.shed, changes, "every change belongs to one partition");
        report.token = token.to_text();
        return Ok((report, token));
    }
    if failures.iter().any(|failure| matches!(failure, IngestRpcError::Refused(IngestError::KeyReused))) {
        return Err(key_reused(report.accepted));
    }
    let is_refused = failures.len() == partitions && failures.iter().all(IngestRpcError::is_refusal);
    Err(if is_refused { refused(&failures) } else { partly_accepted(accepted, &failures, has_key) })
}

fn is_shed(failure: &IngestRpcError) -> bool {
    matches!(failure, IngestRpcError::Refused(IngestError::Shed { .. }))
}

/// `taken`: changes of partitions that the earlier request had no rows for.
fn key_reused(taken: u64) -> Problem {
    let mut detail =
        "this Idempotency-Key was used for a request with other rows; use a new key for each request".to_owned();
    if taken > 0 {
        detail += &format!(". {taken} changes were accepted, since their partitions did not know the key");
    }
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused", "Idempotency-Key reused", detail)
        .with("taken", taken)
}

/// For a request of which no gate has accepted any row.
fn refused(failures: &[IngestRpcError]) -> Problem {
    let detail = format!("{}; no row was counted", failures[0]);
    match &failures[0] {
        IngestRpcError::Refused(IngestError::Busy | IngestError::Backlog { .. }) => busy(detail),
        IngestRpcError::Refused(IngestError::Shed { .. }) => {
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "ingest-shed", "The rows were shed", detail)
        }
        _ => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "ingest-unavailable", "Ingest is unavailable", detail),
    }
}

fn partly_accepted(accepted: u64, failures: &[IngestRpcError], has_key: bool) -> Problem {
    let advice = match has_key {
        true => "a retry with the same Idempotency-Key and body is safe: every row counts once",
        false => "a retry may count rows twice; send an Idempotency-Key to make retries safe",
    };
    let reasons = format!("{} of the partitions failed, the first: {}", failures.len(), failures[0]);
    let detail = format!("the request was accepted in part, at least {accepted} changes; {reasons}; {advice}");
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "partly-taken", "The request was taken in part", detail)
        .with("taken", accepted)
        .with("retry_safe", has_key)
}

/// The memory that a request has reserved, until this is dropped.
struct Memory<'a> {
    state: &'a IngestState,
    reservation: Option<ByteReservation>,
}

impl<'a> Memory<'a> {
    fn new(state: &'a IngestState) -> Self {
        Self { state, reservation: None }
    }

    /// Reserves memory up to `bytes` in total. Waits for other requests to finish, up to `[gate] ingest_wait`.
    async fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        let settings = &self.state.settings;
        let grown = self.state.memory.grow(&mut self.reservation, bytes);
        match timeout(settings.ingest_wait.duration(), grown).await {
            Ok(Some(())) => Ok(()),
            _ => Err(busy(format!(
                "other requests use all {} of the memory for ingest; no row was counted",
                settings.ingest_memory
            ))),
        }
    }
}

fn request_too_large(limit: usize) -> Problem {
    let detail = format!("a request may have {limit} bytes; split it into several; no row was counted");
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "request-too-large", "The request is too large", detail)
}

fn busy(detail: String) -> Problem {
    Problem::new(StatusCode::TOO_MANY_REQUESTS, "ingest-busy", "Too many requests", detail)
}

fn bad_row(error: RowError) -> Problem {
    let detail = format!("{error}; no row was counted");
    let problem = match error.kind {
        RowErrorKind::Malformed | RowErrorKind::OtherCurrency => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "bad-row", "A row cannot be read", detail)
        }
        RowErrorKind::TooLarge => {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "request-too-large", "The request is too large", detail)
        }
    };
    let members = [("column", error.column), ("value", error.value)];
    let problem = problem.with("line", error.line).with("reason", error.message);
    members.into_iter().fold(problem, |problem, (name, value)| match value {
        Some(value) => problem.with(name, value),
        None => problem,
    })
}

#[cfg(test)]
#[path = "gate_http_tests.rs"]
mod tests;
