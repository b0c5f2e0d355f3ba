//! The route by which an operator declares files of cold storage lost.
//!
//! Invariant: it removes nothing. Only files that their partition's owner cannot read are given up (design I10).

use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use holdfast_model::id::PartitionId;
use holdfast_runtime::audit_http;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use holdfast_tiers::TierError;
use holdfast_tiers::archive::declared_losses::{DECLARED_LOSSES, DeclaredLosses};
use holdfast_tiers::cold::Cold;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::control_http::Done;

pub struct LostFilesState {
    pub cold: Arc<dyn Cold>,
    pub partitions: u16,
    pub clock: Clock,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclareLost {
    /// A file as `holdfast status` names it, or a folder above it.
    #[schema(example = "archive/partition=7/orders/4-17-0.latest")]
    pub path: String,
}

/// Needs `web::Data<LostFilesState>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config.route("/api/v1/lost-files", web::post().to(declare_lost));
}

/// The partitions that a path is about, and the name within each.
fn parse(path: &str, partitions: u16) -> Option<(Vec<u16>, &str)> {
    let path = path.trim_end_matches('/');
    if path == "archive" {
        return Some(((0..partitions).collect(), ""));
    }
    let rest = path.strip_prefix("archive/partition=")?;
    let (partition, name) = rest.split_once('/').unwrap_or((rest, ""));
    Some((vec![partition.parse().ok().filter(|partition| *partition < partitions)?], name))
}

/// Declares the missing or damaged files under a path lost, so that partitions continue without them.
#[utoipa::path(post, path = "/api/v1/lost-files", tag = "cluster", request_body = DeclareLost, responses(
    (status = 200, description = "The declaration is saved in cold storage, and valid for ten minutes", body = Done),
    (status = 400, description = "The body cannot be read, or the path is not in the archive", body = ProblemDocument),
    (status = 503, description = "Cold is unavailable", body = ProblemDocument),
))]
pub async fn declare_lost(
    state: web::Data<LostFilesState>,
    request: HttpRequest,
    body: web::Bytes,
) -> Result<web::Json<Done>, Problem> {
    let example = r#"{"path": "archive/partition=7/orders/4-17-0.latest"}"#;
    let DeclareLost { path } = super::control_http::read_body(&body, example)?;
    audit_http::describe(&request, &path);
    let Some((partitions, name)) = parse(&path, state.partitions) else {
        let detail =
            format!("'{path}' is not in the archive of this cluster; give a path as `holdfast status` names it");
        return Err(Problem::new(StatusCode::BAD_REQUEST, "no-such-path", "There is no such path", detail));
    };
    let unavailable = |error: TierError| {
        let detail = format!("{error}. Files are not lost while cold is unavailable; try again when it is back");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cold-unavailable", "Cold is unavailable", detail)
    };
    for partition in partitions.into_iter().map(PartitionId) {
        let known = state.cold.file(partition, DECLARED_LOSSES.into()).await.map_err(unavailable)?;
        let mut declared = DeclaredLosses::decode(&known.unwrap_or_default());
        declared.add(name, state.clock.now_ms());
        state.cold.put_file(partition, DECLARED_LOSSES.into(), declared.encode().into()).await.map_err(unavailable)?;
    }
    Ok(web::Json(Done { done: true }))
}
