//! Routes about captured tables: their state, and orders to verify them or read them again.
//!
//! Invariant: 200 to an order means that the capture has noted it. The tables' state tells when it is done.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use holdfast_rpc::source_table::SourceTableState;
use holdfast_rpc::sources_service::{ClusterSources, SourceCall, SourceCallError, SourceReply};
use holdfast_runtime::audit_http;
use holdfast_runtime::problem::{Problem, ProblemDocument};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Needs `web::Data<ClusterSources>`.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .route("/api/v1/sources", web::get().to(sources))
        .route("/api/v1/sources/{name}/verify", web::post().to(verify))
        .route("/api/v1/sources/{name}/reread", web::post().to(reread));
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SourcesDocument {
    pub sources: Vec<SourceDocument>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SourceDocument {
    pub name: String,
    pub tables: Vec<SourceTableState>,
    /// Why its capture cannot be reached. Then `tables` is empty.
    pub unavailable: Option<String>,
    /// Present if it reads a replica whose lag its user may not see.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lag_hidden: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct OrderedTable {
    /// A `[[table]]` of the source; without it, all of them.
    table: Option<String>,
}

impl OrderedTable {
    fn audited(self, request: &HttpRequest) -> Option<String> {
        audit_http::describe(
            request,
            &self.table.as_ref().map_or("all tables".into(), |table| format!("table {table}")),
        );
        self.table
    }
}

/// Lists the captured tables, their states, and when each last matched its database.
#[utoipa::path(get, path = "/api/v1/sources", tag = "cluster", responses(
    (status = 200, description = "All sources", body = SourcesDocument),
))]
pub async fn sources(sources: web::Data<ClusterSources>) -> web::Json<SourcesDocument> {
    let state = async |name: &str| {
        let (tables, unavailable) = match sources.call(name, SourceCall::State).await {
            Ok(states) => (states.0, None),
            Err(SourceCallError::Unavailable(reason) | SourceCallError::Refused(reason)) => (Vec::new(), Some(reason)),
        };
        let lag_hidden =
            unavailable.is_none() && sources.tables_with_hidden_lag(name).await.is_some_and(|it| !it.is_empty());
        SourceDocument { name: name.to_owned(), tables, unavailable, lag_hidden }
    };
    web::Json(SourcesDocument {
        sources: futures::future::join_all(sources.names().iter().map(|name| state(name))).await,
    })
}

/// Compares tables with their database, and corrects differences.
#[utoipa::path(post, path = "/api/v1/sources/{name}/verify", tag = "cluster",
    params(("name" = String, Path, description = "The source's name"), OrderedTable),
    responses(
        (status = 200, description = "The request is accepted", body = SourceDocument),
        (status = 409, description = "Unknown source or table, or the source has `snapshot = false`", body = ProblemDocument),
        (status = 503, description = "No node captures the source now", body = ProblemDocument),
    ))]
pub async fn verify(
    sources: web::Data<ClusterSources>,
    request: HttpRequest,
    name: web::Path<String>,
    query: web::Query<OrderedTable>,
) -> Result<web::Json<SourceDocument>, Problem> {
    noted(&name, sources.call(&name, SourceCall::Verify(query.into_inner().audited(&request))).await)
}

/// Reads tables again from their database. Queries use the previous results meanwhile. Repeat the request if the capture's node stops
/// while a table is `waiting`.
#[utoipa::path(post, path = "/api/v1/sources/{name}/reread", tag = "cluster",
    params(("name" = String, Path, description = "The source's name"), OrderedTable),
    responses(
        (status = 200, description = "The request is accepted", body = SourceDocument),
        (status = 409, description = "Unknown source or table, or the source has `snapshot = false`", body = ProblemDocument),
        (status = 503, description = "No node captures the source now", body = ProblemDocument),
    ))]
pub async fn reread(
    sources: web::Data<ClusterSources>,
    request: HttpRequest,
    name: web::Path<String>,
    query: web::Query<OrderedTable>,
) -> Result<web::Json<SourceDocument>, Problem> {
    noted(&name, sources.call(&name, SourceCall::Reread(query.into_inner().audited(&request))).await)
}

fn noted(name: &str, reply: SourceReply) -> Result<web::Json<SourceDocument>, Problem> {
    match reply {
        Ok(states) => Ok(web::Json(SourceDocument {
            name: name.to_owned(),
            tables: states.0,
            unavailable: None,
            lag_hidden: false,
        })),
        Err(SourceCallError::Refused(reason)) => {
            Err(Problem::new(StatusCode::CONFLICT, "refused", "This command is not possible", reason))
        }
        Err(SourceCallError::Unavailable(reason)) => {
            let title = "The source's capture cannot be reached";
            Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "capture-unavailable", title, reason).retry_after_s(1))
        }
    }
}
