//! An HTTP server. It is generic over nothing, so actix's code for each request is compiled here, with full optimisation.
//!
//! Invariant: connections, timeouts and requests are bounded. No handler runs before its request was judged.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::HttpService;
use actix_server::ServerBuilder;
use actix_service::{IntoServiceFactory, ServiceFactoryExt, map_config};
use actix_tls::accept::rustls_0_23::TlsStream;
use actix_tls::accept::rustls_0_23::reexports::ServerConfig;
use actix_web::dev::{AppConfig, Server, Service, ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{ConnectionType, StatusCode};
use actix_web::{App, HttpRequest, HttpResponse, ResponseError, web};
use holdfast_model::units::Millis;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use super::idle_connections_service::OpenConnections;
use super::problem::Problem;
use super::watchdog_service;
use super::worker_turns_service::in_turns;

/// Connections that may wait for a worker.
const BACKLOG: u32 = 1_024;

/// What a server serves.
pub trait HttpSite: Send + Sync {
    fn routes(&self, config: &mut web::ServiceConfig);
    fn judge(&self, request: &ServiceRequest) -> RequestVerdict;
    /// Whose share of the worker a judged request takes. `None`: it waits for no turn.
    fn client(&self, request: &ServiceRequest) -> Option<u64>;
    /// Sees every answer of a handler before it is sent.
    fn conclude(&self, response: ServiceResponse) -> ServiceResponse;
}

/// As in `[http]`, but with at least one worker.
pub struct ServerLimits {
    pub workers: usize,
    pub max_connections: usize,
    pub keep_alive: Millis,
    pub request_timeout: Millis,
    pub unread_timeout: Millis,
    pub shutdown_timeout: Millis,
}

/// What becomes of a request.
pub struct RequestVerdict {
    /// Given in place of the handler's.
    pub answer: Option<HttpResponse>,
    pub shared_with: SharedWith,
}

/// The other site whose page may read the answer, if there is one (CORS).
pub struct SharedWith(pub Option<HeaderValue>);

impl SharedWith {
    /// Never with credentials: other sites bring tokens, and cannot use the cookie.
    fn add_to(self, headers: &mut HeaderMap) {
        let Some(origin) = self.0 else { return };
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let exposed = HeaderValue::from_static("Holdfast-Quality, Retry-After, Server-Timing");
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
}

/// Serves at the socket's address until the server's handle stops it.
pub fn serve(
    socket: TcpSocket,
    limits: &ServerLimits,
    tls: Option<ServerConfig>,
    site: Arc<dyn HttpSite>,
) -> std::io::Result<Server> {
    let app = move || {
        // This runs once on each worker's thread.
        actix_web::rt::spawn(watchdog_service::watch_thread("an HTTP worker".to_owned()));
        // Each request clones it, and workers must not share that count.
        let guard = Rc::new(site.clone());
        let app = App::new()
            .wrap_fn(move |request, routes| {
                let is_last = OpenConnections::asked(&request);
                let RequestVerdict { answer, shared_with } = guard.judge(&request);
                let client = guard.client(&request);
                let passed = match answer {
                    None => Ok(routes.call(request)),
                    Some(answer) => Err(request.into_response(answer)),
                };
                let guard = guard.clone();
                async move {
                    let mut response = match passed {
                        Ok(handler) => guard.conclude(with_problem(in_turns(client, handler).await?)),
                        Err(answer) => answer,
                    };
                    shared_with.add_to(response.headers_mut());
                    if is_last {
                        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
                    }
                    Ok(response)
                }
            })
            .configure(|config| site.routes(config))
            .default_service(web::to(not_found));
        map_config(app.into_factory().map_err(|error| error.error_response()), |()| AppConfig::default())
    };
    // Connections inherit it. While a client does not read, the server has no turn in which it could notice.
    #[cfg(target_os = "linux")]
    SockRef::from(&socket).set_tcp_user_timeout(Some(limits.unread_timeout.duration()))?;
    allow_more_open_files();
    let open = OpenConnections::new(limits.max_connections.saturating_mul(limits.workers));
    let server = server_builder(limits);
    // Connections inherit it, so that those in TIME_WAIT do not keep the next process from the address.
    socket.set_reuseaddr(true)?;
    let (listener, stopping) = (socket.listen(BACKLOG)?.into_std()?, server.graceful_shutdown_signal());
    let (keep_alive, request_timeout) = (limits.keep_alive.duration(), limits.request_timeout.duration());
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
    let server = match tls {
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

/// Each connection is an open file, and many systems allow only 1,024 until a process asks for more.
pub fn allow_more_open_files() {
    let limit = getrlimit(Resource::Nofile);
    // If it is refused, the limit stays as it was.
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).ok();
}

fn server_builder(limits: &ServerLimits) -> ServerBuilder {
    Server::build()
        .workers(limits.workers)
        .max_concurrent_connections(limits.max_connections)
        .shutdown_timeout(limits.shutdown_timeout.duration().as_secs())
        .disable_signals()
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
