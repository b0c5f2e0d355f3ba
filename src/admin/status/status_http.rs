//! Routes of the probes, the metrics, the cluster's state, live events and the status page.
//!
//! Invariant: `/livez` is 200 if no part of the process hangs, `/readyz` if every partition is served and the node is not
//! stopping or unfit. Neither waits for another process.

use std::convert::Infallible;
use std::sync::{Arc, LazyLock, Mutex};

use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use futures::StreamExt;
use holdfast_runtime::locks::lock;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use holdfast_runtime::watchdog_service;
use serde::Deserialize;

use super::hub_service::{Hub, WatchForm};
use super::view::ClusterView;
use super::{gauges_http, page};
use crate::access::scopes::Grant;
use crate::ports::{MasterControl, ViewSource};
use crate::readiness::Readiness;

/// Shared by all handlers.
#[derive(Clone)]
pub struct AdminState {
    pub readiness: Readiness,
    /// Why clients should use other nodes: the masters have said so, or this node is cut off from them.
    pub trouble: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    pub metrics: Metrics,
    pub view: ViewSource,
    pub hub: Hub,
    pub masters: Arc<dyn MasterControl>,
}

/// The page loads only files from its own host, and has no inline scripts or styles.
const PAGE_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
                           base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Changes with the page's files, so that browsers can cache them for ever.
static ASSETS: LazyLock<String> = LazyLock::new(|| {
    let parts = [page::STYLE, page::SCRIPT, page::ICON].concat();
    format!("{:x}", xxhash_rust::xxh3::xxh3_64(parts.as_bytes()))
});

/// Needs `web::Data<AdminState>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .route("/livez", web::get().to(livez))
        .route("/readyz", web::get().to(readyz))
        .route("/metrics", web::get().to(metrics))
        .route("/api/v1/cluster", web::get().to(cluster))
        .route("/api/v1/events", web::get().to(events))
        .route("/", web::get().to(index))
        .route("/page.css", web::get().to(|| asset("text/css; charset=utf-8", page::STYLE)))
        .route("/page.js", web::get().to(|| asset("text/javascript; charset=utf-8", page::SCRIPT)))
        .route("/page.svg", web::get().to(|| asset("image/svg+xml", page::ICON)))
        .configure(crate::control::control_http::routes);
}

/// The process is alive.
#[utoipa::path(get, path = "/livez", tag = "node", responses(
    (status = 200, description = "The process answers, and no part of it hangs", body = String),
    (status = 503, description = "A part of the process hangs; start it again", body = ProblemDocument),
))]
pub async fn livez() -> Result<&'static str, Problem> {
    let Some(stuck) = watchdog_service::stuck() else { return Ok("ok\n") };
    let detail = format!("no progress for [node] hang_timeout: {stuck}; start the process again");
    Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "hung", "The process hangs", detail))
}

/// Every partition is served.
#[utoipa::path(get, path = "/readyz", tag = "node", responses(
    (status = 200, description = "Every partition is served", body = String),
    (status = 503, description = "Starting, stopping, hung, cut off from a tier, or with a wrong clock", body = ProblemDocument),
))]
pub async fn readyz(state: web::Data<AdminState>) -> Result<&'static str, Problem> {
    livez().await?;
    let phase = || (!state.readiness.is_ready()).then(|| format!("the node is {}", state.readiness.phase().name()));
    let Some(detail) = (state.trouble)().or_else(phase) else { return Ok("ok\n") };
    Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "The node is not ready", detail))
}

/// All metrics, for Prometheus.
#[utoipa::path(get, path = "/metrics", tag = "node", responses(
    (status = 200, description = "OpenMetrics text", body = String),
))]
pub async fn metrics(state: web::Data<AdminState>) -> HttpResponse {
    let media = (CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8");
    // One request at a time sets and reads them: another one would find them half set.
    static GAUGES: Mutex<()> = Mutex::new(());
    let view = (state.view)().await;
    let _turn = lock(&GAUGES);
    gauges_http::set(&state.metrics, &view);
    HttpResponse::Ok().insert_header(media).body(state.metrics.encode())
}

/// Nodes, masters, tiers, tasks, rates, memory, incidents and complaints.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster", responses(
    (status = 200, description = "The state of the cluster", body = ClusterView),
))]
pub async fn cluster(state: web::Data<AdminState>) -> web::Json<ClusterView> {
    web::Json((state.view)().await)
}

#[derive(Debug, Default, Deserialize)]
pub struct EventsQuery {
    /// `parts`: the parts of the page's HTML that changed.
    #[serde(default, rename = "as")]
    form: Option<String>,
}

/// The state of the cluster as server-sent events: `cluster` every second, `incidents` when they change. It ends with an event
/// `problem` once its token no longer counts.
#[utoipa::path(get, path = "/api/v1/events", tag = "cluster", responses(
    (status = 200, description = "Events `cluster` (as /api/v1/cluster) and `incidents` (as /api/v1/incidents)",
     body = String, content_type = "text/event-stream"),
    (status = 503, description = "Too many streams are open, or the node is stopping", body = ProblemDocument),
))]
pub async fn events(state: web::Data<AdminState>, query: web::Query<EventsQuery>) -> Result<HttpResponse, Problem> {
    let form = if query.form.as_deref() == Some("parts") { WatchForm::Parts } else { WatchForm::Documents };
    let Some(stream) = state.hub.watch(form) else {
        let detail = "this node has reached [http] event_streams; use another node, or try again later";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return Err(Problem::new(status, "too-many-streams", "Too many event streams are open", detail));
    };
    let headers = [(CONTENT_TYPE, "text/event-stream; charset=utf-8"), (CACHE_CONTROL, "no-store")];
    let mut response = HttpResponse::Ok();
    headers.into_iter().for_each(|header| {
        response.insert_header(header);
    });
    // Otherwise nginx buffers the response and delays the events.
    Ok(response.insert_header(("X-Accel-Buffering", "no")).streaming(stream.map(Ok::<_, Infallible>)))
}

/// The status page.
async fn index(state: web::Data<AdminState>, request: HttpRequest) -> HttpResponse {
    let grant = request.extensions().get::<Grant>().cloned();
    let view = (state.view)().await;
    HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header((CACHE_CONTROL, "no-store"))
        .insert_header(("Content-Security-Policy", PAGE_POLICY))
        .insert_header(("Referrer-Policy", "same-origin"))
        .insert_header(("X-Content-Type-Options", "nosniff"))
        .body(page::page(&view, &ASSETS, grant.as_ref()).into_string())
}

/// A file of the page. Its address changes with its content.
async fn asset(media: &'static str, content: &'static str) -> HttpResponse {
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, media))
        .insert_header((CACHE_CONTROL, "max-age=31536000, immutable"))
        .insert_header(("X-Content-Type-Options", "nosniff"))
        .body(content)
}
