//! The route that says how far the erasure of a deleted partition key is.
//!
//! Invariant: it changes nothing. Erasure goes on whether or not anybody asks.

use actix_web::web;

use super::erasure_view::ErasureView;
use crate::ports::ErasureSource;

/// Needs `web::Data<ErasureSource>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config.route("/api/v1/deleted-keys/{key}", web::get().to(erasure));
}

/// Whether any file of holdfast still has a deleted partition key, and what holdfast cannot erase.
#[utoipa::path(get, path = "/api/v1/deleted-keys/{key}", tag = "cluster",
    params(("key" = String, Path, description = "The value of the partition key")),
    responses((status = 200, description = "The progress of its erasure", body = ErasureView)))]
pub async fn erasure(source: web::Data<ErasureSource>, key: web::Path<String>) -> web::Json<ErasureView> {
    web::Json(source(key.into_inner()).await)
}
