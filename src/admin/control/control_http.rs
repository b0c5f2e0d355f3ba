//! Routes for operators: hold a tier in a mode, drain or forget a node, change the masters, answer a stopped source;
//! and the list of incidents.
//!
//! Invariant: 200 means that a majority of the masters has stored the request, 504 that its outcome is unknown. After a
//! 504 the same request can be repeated, except `pass` for a source: the second one could skip another error.

use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use holdfast_model::id::Key;
use holdfast_model::mode::{Mode, Tier};
use holdfast_model::task::{NodeName, SourceOrder};
use holdfast_model::units::Millis;
use holdfast_net::control::{MasterReply, MasterRequest};
use holdfast_rpc::caller::{Caller, ClientAddress};
use holdfast_runtime::audit_http;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::status::status_http::AdminState;
use crate::status::view::IncidentsView;

/// Of a token's name in an incident, so that there is room for the address.
const NAME_CHARACTERS: usize = 64;
/// Elections take less.
const RETRY_AFTER_S: u64 = 1;

/// Needs `web::Data<AdminState>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .route("/api/v1/incidents", web::get().to(incidents))
        .route("/api/v1/tiers/{tier}", web::put().to(hold_tier))
        .route("/api/v1/nodes/{name}", web::delete().to(forget))
        .route("/api/v1/nodes/{name}/drain", web::post().to(drain))
        .route("/api/v1/nodes/{name}/drain", web::delete().to(undrain))
        .route("/api/v1/sources/{name}/order", web::post().to(order_source))
        .route("/api/v1/deleted-keys/{key}", web::put().to(delete_key))
        .route("/api/v1/confirm-rows", web::post().to(confirm_rows))
        .route("/api/v1/masters/{address}", web::put().to(add_master))
        .route("/api/v1/masters/{address}", web::delete().to(remove_master));
}

/// Holds a tier in a mode, or releases it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HoldTier {
    pub mode: WantedMode,
    /// Ends by itself after this many milliseconds. Without it, the mode holds until `auto` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
}

/// The mode that an operator asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum WantedMode {
    /// Nodes decide again, by the tier's health.
    Auto,
    Normal,
    Degraded,
}

/// The request was carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Done {
    pub done: bool,
}

/// Open incidents, and the newest closed ones.
#[utoipa::path(get, path = "/api/v1/incidents", tag = "cluster", responses(
    (status = 200, description = "Open and past incidents", body = IncidentsView),
))]
pub async fn incidents(state: web::Data<AdminState>) -> web::Json<IncidentsView> {
    web::Json((state.view)().await.incidents())
}

/// Holds a tier in a mode, or lets the nodes decide again.
#[utoipa::path(put, path = "/api/v1/tiers/{tier}", tag = "cluster", request_body = HoldTier,
    params(("tier" = String, Path, description = "mq, kv, hot, cache or cold")),
    responses(
        (status = 200, description = "The masters have stored it", body = Done),
        (status = 400, description = "The body cannot be read", body = ProblemDocument),
        (status = 404, description = "Unknown tier", body = ProblemDocument),
        (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn hold_tier(
    state: web::Data<AdminState>,
    request: HttpRequest,
    tier: web::Path<String>,
    body: web::Bytes,
) -> Result<HttpResponse, Problem> {
    let tier = tier_named(&tier)?;
    let wanted: HoldTier = read_body(&body, r#"{"mode": "auto"|"normal"|"degraded", "for_ms": 60000}"#)?;
    let mode = match wanted.mode {
        WantedMode::Auto => None,
        WantedMode::Normal => Some(Mode::Normal),
        WantedMode::Degraded => Some(Mode::Degraded),
    };
    let detail = match (mode, wanted.for_ms.map(Millis)) {
        (None, _) => "release".to_owned(),
        (Some(Mode::Degraded), Some(time)) => format!("drill for {time}"),
        (Some(mode), Some(time)) => format!("hold {} for {time}", mode.as_str()),
        (Some(mode), None) => format!("hold {}", mode.as_str()),
    };
    audit_http::describe(&request, &detail);
    let ask = MasterRequest::HoldTier { tier, mode, for_ms: wanted.for_ms, by: caller(&request) };
    done(state.masters.ask(ask).await)
}

/// Confirms that missing pushed rows were sent again, or are given up. Their gaps end.
#[utoipa::path(post, path = "/api/v1/confirm-rows", tag = "cluster", responses(
    (status = 200, description = "The masters have stored it", body = Done),
    (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
    (status = 503, description = "No active master", body = ProblemDocument),
    (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
))]
pub async fn confirm_rows(state: web::Data<AdminState>) -> Result<HttpResponse, Problem> {
    done(state.masters.ask(MasterRequest::ConfirmRows).await)
}

/// Moves a node's tasks to other nodes, a few at a time, and assigns no new ones to it.
#[utoipa::path(post, path = "/api/v1/nodes/{name}/drain", tag = "cluster",
    params(("name" = String, Path, description = "The node's name")),
    responses(
        (status = 200, description = "The masters have stored it; the node's tasks begin to move", body = Done),
        (status = 404, description = "Unknown node", body = ProblemDocument),
        (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn drain(state: web::Data<AdminState>, name: web::Path<String>) -> Result<HttpResponse, Problem> {
    ask_about_node(&state, &name, |node| MasterRequest::Drain { node, draining: true }).await
}

/// Ends a drain: the node gets tasks again.
#[utoipa::path(delete, path = "/api/v1/nodes/{name}/drain", tag = "cluster",
    params(("name" = String, Path, description = "The node's name")),
    responses(
        (status = 200, description = "The masters have stored it", body = Done),
        (status = 404, description = "Unknown node", body = ProblemDocument),
        (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn undrain(state: web::Data<AdminState>, name: web::Path<String>) -> Result<HttpResponse, Problem> {
    ask_about_node(&state, &name, |node| MasterRequest::Drain { node, draining: false }).await
}

/// Removes a lost node that will not come back.
#[utoipa::path(delete, path = "/api/v1/nodes/{name}", tag = "cluster",
    params(("name" = String, Path, description = "The node's name")),
    responses(
        (status = 200, description = "The masters have stored it", body = Done),
        (status = 404, description = "Unknown node, or forgotten already", body = ProblemDocument),
        (status = 409, description = "The node is not lost", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn forget(state: web::Data<AdminState>, name: web::Path<String>) -> Result<HttpResponse, Problem> {
    ask_about_node(&state, &name, |node| MasterRequest::Forget { node }).await
}

/// `form`: what the body looks like, for an error.
pub(super) fn read_body<T: DeserializeOwned>(body: &[u8], form: &str) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|error| {
        let detail = format!("{error}; send {form}");
        Problem::new(StatusCode::BAD_REQUEST, "bad-request", "The body cannot be read", detail)
    })
}

/// What to do with a source that stopped on an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OrderSource {
    pub order: WantedOrder,
}

/// Try again, or skip the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum WantedOrder {
    /// Tries again.
    Retry,
    /// Skips what stopped the source. Its incident says what is lost by that.
    Pass,
}

/// Tells a stopped source to retry, or to skip the error.
#[utoipa::path(post, path = "/api/v1/sources/{name}/order", tag = "cluster", request_body = OrderSource,
    params(("name" = String, Path, description = "The source's name")),
    responses(
        (status = 200, description = "The source's node has received the command", body = Done),
        (status = 400, description = "The body cannot be read", body = ProblemDocument),
        (status = 409, description = "Unknown source, or it is not stopped, or no node captures it", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; look at the source's state before you send `pass` again", body = ProblemDocument),
    ))]
pub async fn order_source(
    state: web::Data<AdminState>,
    request: HttpRequest,
    name: web::Path<String>,
    body: web::Bytes,
) -> Result<HttpResponse, Problem> {
    let wanted: OrderSource = read_body(&body, r#"{"order": "retry"|"pass"}"#)?;
    let order = match wanted.order {
        WantedOrder::Retry => SourceOrder::Retry,
        WantedOrder::Pass => SourceOrder::Pass,
    };
    audit_http::describe(&request, if order == SourceOrder::Pass { "pass" } else { "retry" });
    let ask = MasterRequest::OrderSource { source: name.as_str().into(), order };
    match state.masters.ask(ask).await {
        MasterReply::Unknown if order == SourceOrder::Pass => Err(unknown(
            "the source's node has not confirmed it in time, so the outcome is unknown; look at `holdfast status` before you \
             repeat it: a second `pass` could skip another error",
        )),
        reply => done(reply),
    }
}

/// Permanently deletes all data of a partition key, such as a merchant. Later rows with that key are ignored.
#[utoipa::path(put, path = "/api/v1/deleted-keys/{key}", tag = "cluster",
    params(("key" = String, Path, description = "The value of the partition key")),
    responses(
        (status = 200, description = "The masters have stored it; slaves begin to remove it", body = Done),
        (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn delete_key(state: web::Data<AdminState>, key: web::Path<String>) -> Result<HttpResponse, Problem> {
    done(state.masters.ask(MasterRequest::DeleteKeys(Key::readings(&key))).await)
}

/// Adds a master: a running node with the role master that waits to be added.
#[utoipa::path(put, path = "/api/v1/masters/{address}", tag = "cluster",
    params(("address" = String, Path, description = "The address at which it listens for other nodes: HOST:PORT")),
    responses(
        (status = 200, description = "The node is now one of the masters", body = Done),
        (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn add_master(state: web::Data<AdminState>, address: web::Path<String>) -> Result<HttpResponse, Problem> {
    done(state.masters.ask(MasterRequest::AddMaster { address: address.into_inner() }).await)
}

/// Removes a master, running or not.
#[utoipa::path(delete, path = "/api/v1/masters/{address}", tag = "cluster",
    params(("address" = String, Path, description = "The address at which it listens or listened: HOST:PORT")),
    responses(
        (status = 200, description = "The node is no longer one of the masters", body = Done),
        (status = 409, description = "It is not possible now; `detail` says why", body = ProblemDocument),
        (status = 503, description = "No active master", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; send the same request again", body = ProblemDocument),
    ))]
pub async fn remove_master(state: web::Data<AdminState>, address: web::Path<String>) -> Result<HttpResponse, Problem> {
    done(state.masters.ask(MasterRequest::RemoveMaster { address: address.into_inner() }).await)
}

/// Sends a request about a node. An unknown node gives 404.
async fn ask_about_node(
    state: &AdminState,
    name: &str,
    request: impl FnOnce(NodeName) -> MasterRequest,
) -> Result<HttpResponse, Problem> {
    let reply = state.masters.ask(request(NodeName::new(name))).await;
    if matches!(reply, MasterReply::Refused { .. }) {
        let view = (state.view)().await;
        if !view.nodes.iter().any(|node| node.name == name) {
            let detail = format!("there is no node '{name}'; `holdfast status` lists all nodes");
            return Err(Problem::new(StatusCode::NOT_FOUND, "no-such-node", "There is no such node", detail));
        }
    }
    done(reply)
}

fn tier_named(name: &str) -> Result<Tier, Problem> {
    Tier::named(name).ok_or_else(|| {
        let detail = format!("there is no tier '{name}'; tiers are mq, kv, hot, cache and cold");
        Problem::new(StatusCode::NOT_FOUND, "no-such-tier", "There is no such tier", detail)
    })
}

/// The operator's token and address, which the incident shows.
fn caller(request: &HttpRequest) -> String {
    let extensions = request.extensions();
    let who = match extensions.get::<Arc<Caller>>() {
        Some(caller) => format!("'{}'", String::from_iter(caller.name.escape_debug().take(NAME_CHARACTERS))),
        None => "an operator".to_owned(),
    };
    match extensions.get::<ClientAddress>() {
        Some(ClientAddress(address)) => format!("{who} at {address}"),
        None => who,
    }
}

/// The masters' reply as an HTTP response.
pub(super) fn done(reply: MasterReply) -> Result<HttpResponse, Problem> {
    match reply {
        MasterReply::Done
        | MasterReply::State(_)
        | MasterReply::Checkpoint { .. }
        | MasterReply::Decisions { .. }
        | MasterReply::FirstRows(_)
        | MasterReply::Upgrade(_)
        | MasterReply::OtherStore { .. } => Ok(HttpResponse::Ok().json(Done { done: true })),
        MasterReply::Refused { reason } => {
            Err(Problem::new(StatusCode::CONFLICT, "refused", "The masters refused this", reason))
        }
        MasterReply::NotActive { active } => {
            let known = active.map(|active| format!(" (it was {active})")).unwrap_or_default();
            let detail = format!("no active master is known{known}; nothing was changed, try again");
            let status = StatusCode::SERVICE_UNAVAILABLE;
            Err(Problem::new(status, "no-active-master", "No active master", detail).retry_after_s(RETRY_AFTER_S))
        }
        MasterReply::Unsupported => done(MasterReply::Refused { reason: "upgrade the masters first".to_owned() }),
        MasterReply::Unknown => Err(unknown(
            "the masters have not confirmed it in time, so the outcome is unknown; the same request can be sent again",
        )),
    }
}

fn unknown(detail: &str) -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", "The outcome is unknown", detail)
}

#[cfg(test)]
#[path = "control_http_tests.rs"]
mod tests;
