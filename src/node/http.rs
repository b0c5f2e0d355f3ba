//! What a node serves over HTTP: the routes of all roles behind one access check, and their documentation.
//!
//! Invariant: no page loads anything from another host.

use std::sync::Arc;

use actix_web::dev::{Server, ServiceRequest, ServiceResponse};
use actix_web::middleware::DefaultHeaders;
use actix_web::{HttpMessage, HttpResponse, web};
use tokio::net::TcpSocket;
use utoipa::OpenApi;
use utoipa_swagger_ui::{Config as SwaggerConfig, SwaggerUi};

use super::credentials::NodeCredentials;
use super::queries::QueryRole;
use holdfast_admin::access::login_http;
use holdfast_admin::access::other_sites::OwnAddress;
use holdfast_admin::assets_http;
use holdfast_admin::control::backup_http::{self, BackupSource};
use holdfast_admin::control::control_http;
use holdfast_admin::control::definitions_http::{self, DefinitionsState};
use holdfast_admin::control::erasure_http;
use holdfast_admin::control::lost_files_http::{self, LostFilesState};
use holdfast_admin::control::sources_http;
use holdfast_admin::dashboard::dashboard_http;
use holdfast_admin::explore::explore_http::{self, ExploreState};
use holdfast_admin::ports::ErasureSource;
use holdfast_admin::status::status_http::{self, AdminState};
use holdfast_config::HttpSettings;
use holdfast_gate::serve::gate_http::{self, IngestState};
use holdfast_gate::serve::visible_http;
use holdfast_query::alerts::alerts_http;
use holdfast_query::serve::query_log_http;
use holdfast_query::serve::{catalog_http, query_http};
use holdfast_reports::{dashboards_http, measures_http, why_http};
use holdfast_rpc::caller::Caller;
use holdfast_rpc::sources_service::ClusterSources;
use holdfast_runtime::linux_process;
use holdfast_runtime::misdirected_http::Misdirected;
use holdfast_runtime::server_http::{self, HttpSite, RequestVerdict, ServerLimits};

/// The public API.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "holdfast",
        description = "Metrics from row changes, with their quality. Errors are `application/problem+json` (RFC 9457) with a stable `code`. \
            The scope `monitor` allows only `GET` of `/metrics` and of `/api/v1/cluster`, `events`, `incidents` and `sources`."
    ),
    paths(
        gate_http::ingest,
        visible_http::visible,
        visible_http::outcome,
        gate_http::ingest_columns,
        query_http::query,
        catalog_http::metrics_catalog,
        dashboards_http::dashboards,
        dashboards_http::dashboard,
        measures_http::list_measures,
        measures_http::measures,
        measures_http::measure_rows,
        why_http::why,
        explore_http::session,
        query_log_http::queries,
        query_log_http::pin,
        query_log_http::forget,
        alerts_http::alerts,
        status_http::cluster,
        status_http::events,
        control_http::incidents,
        control_http::hold_tier,
        control_http::drain,
        control_http::undrain,
        control_http::forget,
        sources_http::sources,
        sources_http::verify,
        sources_http::reread,
        control_http::order_source,
        control_http::delete_key,
        control_http::confirm_rows,
        erasure_http::erasure,
        lost_files_http::declare_lost,
        control_http::add_master,
        control_http::remove_master,
        definitions_http::definitions,
        definitions_http::define,
        backup_http::begin,
        backup_http::partition,
        backup_http::file,
        status_http::livez,
        status_http::readyz,
        status_http::metrics,
    ),
    components(schemas(holdfast_runtime::problem::ProblemDocument))
)]
struct Documentation;

/// What the routes of all roles work with.
#[derive(Clone)]
pub struct HttpParts {
    pub credentials: Arc<NodeCredentials>,
    pub admin: web::Data<AdminState>,
    pub backups: web::Data<dyn BackupSource>,
    pub erasure: web::Data<ErasureSource>,
    pub definitions: web::Data<DefinitionsState>,
    pub sources: web::Data<ClusterSources>,
    pub ingest: RoleRoutes<IngestState>,
    pub query: Result<QueryRole, Misdirected>,
    pub lost_files: web::Data<LostFilesState>,
}

/// The state of a role's handlers, or the answer of a node that lacks the role.
pub enum RoleRoutes<T> {
    Yes(web::Data<T>),
    No(Misdirected),
}

impl<T> Clone for RoleRoutes<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Yes(data) => Self::Yes(data.clone()),
            Self::No(misdirected) => Self::No(misdirected.clone()),
        }
    }
}

impl<T: 'static> RoleRoutes<T> {
    fn configure(
        self,
        routes: fn(&mut web::ServiceConfig),
        paths: &'static [&'static str],
    ) -> impl FnOnce(&mut web::ServiceConfig) {
        move |config| match self {
            Self::Yes(data) => routes(config.app_data(data)),
            Self::No(misdirected) => misdirected.routes(paths, config),
        }
    }
}

/// Styles are inline in the pages; everything else comes from this server.
const PAGE_POLICY: &str =
    "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; frame-ancestors 'none'";

/// Of the role query.
const QUERY_PATHS: [&str; 16] = [
    "/api/v1/measures",
    "/api/v1/measures/rows",
    "/api/v1/dashboards",
    "/api/v1/dashboards/{name}",
    "/api/v1/why",
    "/dashboard",
    "/embed.js",
    "/embed/{name}",
    "/embed/{version}/{name}",
    "/api/v1/alerts",
    "/explore",
    "/api/v1/session",
    "/api/v1/query",
    "/api/v1/metrics-catalog",
    "/api/v1/queries",
    "/api/v1/queries/{id}",
];
const INGEST_PATHS: [&str; 3] =
    ["/api/v1/ingest/{table}", "/api/v1/ingest/{table}/columns", "/api/v1/ingest/{table}/outcome"];

struct NodeSite {
    parts: HttpParts,
    own: OwnAddress,
    explore: web::Data<ExploreState>,
    document: web::Data<utoipa::openapi::OpenApi>,
}

impl HttpSite for NodeSite {
    fn routes(&self, config: &mut web::ServiceConfig) {
        let authorizer = web::Data::from(self.parts.credentials.authorizer.clone());
        all_routes(
            &self.parts,
            config.app_data(authorizer).app_data(self.explore.clone()).app_data(self.document.clone()),
        );
    }

    fn judge(&self, request: &ServiceRequest) -> RequestVerdict {
        self.parts.credentials.authorizer.judge(request, &self.own)
    }

    fn client(&self, request: &ServiceRequest) -> Option<u64> {
        request.extensions().get::<Arc<Caller>>()?.tenant
    }

    fn conclude(&self, response: ServiceResponse) -> ServiceResponse {
        self.parts.credentials.authorizer.conclude(response)
    }
}

/// Serves at the socket's address until the server's handle stops it.
pub fn serve(socket: TcpSocket, settings: &HttpSettings, parts: HttpParts) -> std::io::Result<Server> {
    let HttpSettings { max_connections, keep_alive, request_timeout, unread_timeout, shutdown_timeout, .. } = *settings;
    let workers = if settings.workers == 0 { super::cores() } else { settings.workers };
    let limits =
        ServerLimits { workers, max_connections, keep_alive, request_timeout, unread_timeout, shutdown_timeout };
    let tls = parts.credentials.certificate.clone().map(|certificate| certificate.server_config());
    let site = NodeSite {
        parts,
        own: OwnAddress { machine: linux_process::host_name(), port: socket.local_addr()?.port() },
        explore: web::Data::new(ExploreState { is_demo: settings.is_demo }),
        document: web::Data::new(Documentation::openapi()),
    };
    server_http::serve(socket, &limits, tls, Arc::new(site))
}

fn all_routes(parts: &HttpParts, config: &mut web::ServiceConfig) {
    config
        .app_data(parts.lost_files.clone())
        .app_data(parts.admin.clone())
        .app_data(parts.erasure.clone())
        .app_data(parts.definitions.clone())
        .app_data(parts.backups.clone())
        .app_data(parts.sources.clone())
        .configure(|config| query_routes(parts.query.clone(), config))
        .configure(parts.ingest.clone().configure(gate_http::routes, &INGEST_PATHS))
        .configure(login_http::routes)
        .configure(assets_http::routes)
        .configure(lost_files_http::routes)
        .configure(status_http::routes)
        .configure(erasure_http::routes)
        .configure(definitions_http::routes)
        .configure(backup_http::routes)
        .configure(sources_http::routes)
        .route("/openapi.json", web::get().to(openapi))
        .service(web::redirect("/docs", "docs/"))
        .service(docs());
}

fn query_routes(role: Result<QueryRole, Misdirected>, config: &mut web::ServiceConfig) {
    let QueryRole { service, precomputation, alerts, owners, .. } = match role {
        Ok(role) => role,
        Err(misdirected) => return misdirected.routes(&QUERY_PATHS, config),
    };
    config
        .app_data(web::Data::from(service))
        .app_data(web::Data::from(precomputation))
        .app_data(web::Data::from(alerts))
        .app_data(web::Data::from(owners));
    config
        .configure(query_http::routes)
        .configure(explore_http::routes)
        .configure(alerts_http::routes)
        .configure(dashboards_http::routes)
        .configure(measures_http::routes)
        .configure(why_http::routes);
    config.configure(dashboard_http::routes);
}

fn docs() -> impl actix_web::dev::HttpServiceFactory {
    // By default Swagger UI sends the document to a validator on the internet.
    let config = SwaggerConfig::from("../openapi.json").validator_url("none").try_it_out_enabled(true);
    web::scope("/docs")
        .wrap(DefaultHeaders::new().add(("Content-Security-Policy", PAGE_POLICY)))
        .service(SwaggerUi::new("/{_:.*}").config(config))
}

async fn openapi(document: web::Data<utoipa::openapi::OpenApi>) -> HttpResponse {
    HttpResponse::Ok().json(document.as_ref())
}
