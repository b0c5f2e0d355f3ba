//! The HTTP server of a node: the routes of all roles behind one access check, and their documentation.
//!
//! Invariant: connections, timeouts and requests are bounded. No page loads anything from another host.

use std::sync::Arc;
use std::time::Duration;

use actix_http::HttpService;
use actix_server::ServerBuilder;
use actix_service::{IntoServiceFactory, ServiceFactoryExt, map_config};
use actix_tls::accept::rustls_0_23::TlsStream;
use actix_web::dev::{AppConfig, Server, Service, ServiceResponse};
use actix_web::http::{ConnectionType, StatusCode, header};
use actix_web::middleware::DefaultHeaders;
use actix_web::{App, HttpRequest, HttpResponse, ResponseError, web};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use utoipa::OpenApi;
use utoipa_swagger_ui::{Config as SwaggerConfig, SwaggerUi};

use super::credentials::NodeCredentials;
use super::idle_connections_service::OpenConnections;
use super::queries::QueryRole;
use holdfast_admin::access::auth_http::RequestVerdict;
use holdfast_admin::access::login_http;
use holdfast_admin::access::other_sites::OwnAddress;
use holdfast_admin::assets_http;
use holdfast_admin::control::backup_http::{self, BackupSource};
use holdfast_admin::control::control_http;
use holdfast_admin::control::definitions_http::{self, DefinitionsState};
use holdfast_admin::control::erasure_http;
use holdfast_admin::control::lost_files_http::{self, LostFilesState};
use holdfast_admin::control::sources_http;
use holdfast_admin::explore::explore_http::{self, ExploreState};
use holdfast_admin::ports::ErasureSource;
use holdfast_admin::status::status_http::{self, AdminState};
use holdfast_config::HttpSettings;
use holdfast_gate::serve::gate_http::{self, IngestState};
use holdfast_gate::serve::visible_http;
use holdfast_query::alerts::alerts_http;
use holdfast_query::serve::query_log_http;
use holdfast_query::serve::{catalog_http, query_http};
use holdfast_rpc::sources_service::ClusterSources;
use holdfast_runtime::misdirected_http::Misdirected;
use holdfast_runtime::problem::Problem;
use holdfast_runtime::{linux_process, watchdog_service};

/// The public API.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "holdfast",
        description = "Metrics from row changes, with their quality. Errors are `application/problem+json` (RFC 9457) with a stable `code`."
    ),
    paths(
        gate_http::ingest,
        visible_http::visible,
        visible_http::outcome,
        gate_http::ingest_columns,
        query_http::query,
        catalog_http::metrics_catalog,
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
const QUERY_PATHS: [&str; 7] = [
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

/// Connections that may wait for a worker.
const BACKLOG: u32 = 1_024;

/// Serves at the socket's address until the server's handle stops it.
pub fn serve(socket: TcpSocket, settings: &HttpSettings, parts: HttpParts) -> std::io::Result<Server> {
    let document = web::Data::new(Documentation::openapi());
    let (certificate, explore) =
        (parts.credentials.certificate.clone(), web::Data::new(ExploreState { is_demo: settings.is_demo }));
    let own = OwnAddress { machine: linux_process::host_name(), port: socket.local_addr()?.port() };
    let app = move || {
        // This runs once on each worker's thread.
        actix_web::rt::spawn(watchdog_service::watch_thread("an HTTP worker".to_owned()));
        let (authorizer, own) = (parts.credentials.authorizer.clone(), own.clone());
        let app = App::new()
            .app_data(web::Data::from(authorizer.clone()))
            .app_data(explore.clone())
            .app_data(document.clone())
            .wrap_fn(move |request, routes| {
                let is_last = OpenConnections::asked(&request);
                let RequestVerdict { answer, shared_with } = authorizer.judge(&request, &own);
                let passed = match answer {
                    None => Ok(routes.call(request)),
                    Some(answer) => Err(request.into_response(answer)),
                };
                async move {
                    let mut response = match passed {
                        Ok(handler) => with_problem(handler.await?),
                        Err(answer) => answer,
                    };
                    shared_with.add_to(response.headers_mut());
                    if is_last {
                        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
                    }
                    Ok(response)
                }
            })
            .configure(|config| all_routes(&parts, config))
            .default_service(web::to(not_found));
        map_config(app.into_factory().map_err(|error| error.error_response()), |()| AppConfig::default())
    };
    // Connections inherit it. While a client does not read, the server has no turn in which it could notice.
    #[cfg(target_os = "linux")]
    SockRef::from(&socket).set_tcp_user_timeout(Some(settings.unread_timeout.duration()))?;
    let workers = if settings.workers == 0 { super::cores() } else { settings.workers };
    let open = OpenConnections::new(settings.max_connections.saturating_mul(workers));
    let server = server_builder(settings, workers);
    let (listener, stopping) = (socket.listen(BACKLOG)?.into_std()?, server.graceful_shutdown_signal());
    let (keep_alive, request_timeout) = (settings.keep_alive.duration(), settings.request_timeout.duration());
    // The builder's type depends on that of its connections.
    macro_rules! http1 {
        ($connected:expr) => {{
            let stopping = stopping.clone();
            HttpService::build()
                .graceful_shutdown_signal(move || {
                    let stopping = stopping.clone();
                    async move { stopping.notified().await }
                })
                .keep_alive(keep_alive)
                .client_request_timeout(request_timeout)
                .client_disconnect_timeout(Duration::from_secs(1))
                .on_connect_ext($connected)
                .h1(app())
        }};
    }
    let server = match certificate.map(|certificate| certificate.server_config()) {
        None => server.listen("http", listener, move || {
            let open = open.clone();
            http1!(move |stream: &TcpStream, data| open.opened(stream, data)).tcp()
        })?,
        Some(tls) => server.listen("https", listener, move || {
            let open = open.clone();
            http1!(move |stream: &TlsStream<TcpStream>, data| {
                // An answer may be several records, and the last must not wait for an acknowledgement.
                let _ = stream.get_ref().0.set_nodelay(true);
                open.opened(stream.get_ref().0, data);
            })
            .rustls_0_23(tls.clone())
        })?,
    };
    Ok(server.run())
}

fn server_builder(settings: &HttpSettings, workers: usize) -> ServerBuilder {
    Server::build()
        .workers(workers)
        .max_concurrent_connections(settings.max_connections)
        .shutdown_timeout(settings.shutdown_timeout.duration().as_secs())
        .disable_signals()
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
        .service(web::redirect("/docs", "/docs/"))
        .service(docs());
}

fn query_routes(role: Result<QueryRole, Misdirected>, config: &mut web::ServiceConfig) {
    let QueryRole { service, precomputation, alerts, .. } = match role {
        Ok(role) => role,
        Err(misdirected) => return misdirected.routes(&QUERY_PATHS, config),
    };
    config
        .app_data(web::Data::from(service))
        .app_data(web::Data::from(precomputation))
        .app_data(web::Data::from(alerts));
    config.configure(query_http::routes).configure(explore_http::routes).configure(alerts_http::routes);
}

fn docs() -> impl actix_web::dev::HttpServiceFactory {
    // By default Swagger UI sends the document to a validator on the internet.
    let config = SwaggerConfig::from("/openapi.json").validator_url("none").try_it_out_enabled(true);
    web::scope("/docs")
        .wrap(DefaultHeaders::new().add(("Content-Security-Policy", PAGE_POLICY)))
        .service(SwaggerUi::new("/{_:.*}").config(config))
}

async fn openapi(document: web::Data<utoipa::openapi::OpenApi>) -> HttpResponse {
    HttpResponse::Ok().json(document.as_ref())
}

async fn not_found(request: HttpRequest) -> Result<HttpResponse, Problem> {
    let detail = format!("there is no {} {}; see /docs/", request.method(), request.path());
    Err(Problem::new(StatusCode::NOT_FOUND, "not-found", "There is nothing here", detail))
}

/// The router refuses a wrong method with an empty body. Every error of this API has a problem document.
fn with_problem(response: ServiceResponse) -> ServiceResponse {
    if response.status() != StatusCode::METHOD_NOT_ALLOWED {
        return response;
    }
    let (request, refusal) = response.into_parts();
    let detail = format!("{} does not support {}", request.path(), request.method());
    let problem = Problem::new(refusal.status(), "method-not-allowed", "Method not allowed", detail);
    let mut response = problem.error_response();
    if let Some(allowed) = refusal.headers().get(header::ALLOW) {
        response.headers_mut().insert(header::ALLOW, allowed.clone());
    }
    ServiceResponse::new(request, response)
}
