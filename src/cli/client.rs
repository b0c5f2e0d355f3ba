//! An HTTP client for a running holdfast: address, token, errors.
//!
//! Invariant: an unreachable server, a refusal and an error give different exit codes. The message is the server's own,
//! if it sent one. No request waits without a timeout.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use holdfast_model::units::Millis;
use holdfast_runtime::http_client::{Trust, reqwest_builder};
use holdfast_runtime::locks::lock;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;

use super::Outcome;
use super::failure::{CommandFailure, Exit};

/// The server's address, and the token to use.
#[derive(Debug, Clone, Args)]
pub struct ServerAddress {
    /// Where holdfast listens.
    #[arg(long, env = "HOLDFAST_SERVER", default_value = "http://127.0.0.1:7070", value_name = "URL")]
    server: String,
    /// A file with the bearer token [default: the variable HOLDFAST_TOKEN].
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// For https: a PEM file with the authority that signed the server's certificate [default: the system's].
    #[arg(long, env = "HOLDFAST_TLS_ROOTS", value_name = "FILE")]
    tls_roots: Option<PathBuf>,
    /// How long the server may stay silent after a request [default: 60s; for status 10s].
    #[arg(long, env = "HOLDFAST_TIMEOUT", value_name = "DURATION")]
    timeout: Option<Millis>,
}

/// Longer than a server with the default settings takes for anything.
const TIMEOUT: Millis = Millis(60_000);

/// The fields of a problem document that commands use.
#[derive(Debug, Default, Deserialize)]
pub struct ServerProblem {
    #[serde(default)]
    pub code: String,
    #[serde(default)]
    title: String,
    #[serde(default)]
    detail: String,
    pub line: Option<u64>,
    /// Nodes with the role that the answering node lacks.
    #[serde(default)]
    nodes: Vec<String>,
    /// A position in a query, or the name of a row's column.
    column: Option<serde_json::Value>,
    /// What is wrong with a row, without its position.
    reason: Option<String>,
    /// The wrong value.
    value: Option<String>,
}

impl ServerProblem {
    /// The problem's detail, or else its title.
    pub fn text(&self) -> &str {
        if self.detail.is_empty() { &self.title } else { &self.detail }
    }

    /// What is wrong with a row, without its line: lines of a request differ from those of the file.
    pub fn row_fault(&self) -> String {
        let reason = self.reason.as_deref().unwrap_or(self.text());
        let column = self.column.as_ref().and_then(serde_json::Value::as_str);
        let column = column.map(|name| format!("column '{name}': ")).unwrap_or_default();
        let value = self.value.as_ref().map(|value| format!(" (found '{value}')")).unwrap_or_default();
        format!("{column}{reason}{value}")
    }
}

/// A connection to a server.
#[derive(Debug, Clone)]
pub struct Client {
    http: reqwest::Client,
    target: Arc<Mutex<Target>>,
    token: Option<HeaderValue>,
    timeout: Millis,
}

#[derive(Debug)]
struct Target {
    server: String,
    /// Another server redirected to this one. It happens once only, since the nodes may know nothing newer of each
    /// other.
    is_redirected: bool,
}

/// Runs a client command on a runtime of its own.
pub fn block_on(command: impl Future<Output = Outcome>) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CommandFailure::failed(format!("cannot start: {error}")))?;
    runtime.block_on(command)
}

impl ServerAddress {
    pub fn connect(&self) -> Result<Client, CommandFailure> {
        self.connect_with(TIMEOUT)
    }

    /// `timeout`: unless the user has given one.
    pub fn connect_with(&self, timeout: Millis) -> Result<Client, CommandFailure> {
        let token = match &self.token_file {
            Some(file) => {
                let read = std::fs::read_to_string(file);
                Some(read.map_err(|error| CommandFailure::failed(format!("cannot read {}: {error}", file.display())))?)
            }
            None => std::env::var("HOLDFAST_TOKEN").ok().filter(|token| !token.is_empty()),
        };
        Client::with_timeout(&self.server, token.as_deref(), self.timeout.unwrap_or(timeout), self.tls_roots.as_deref())
    }
}

impl Client {
    pub fn new(server: &str, token: Option<&str>) -> Result<Self, CommandFailure> {
        Self::with_timeout(server, token, TIMEOUT, None)
    }

    fn with_timeout(
        server: &str,
        token: Option<&str>,
        timeout: Millis,
        tls_roots: Option<&Path>,
    ) -> Result<Self, CommandFailure> {
        let token = token
            .map(|token| HeaderValue::try_from(format!("Bearer {}", token.trim())))
            .transpose()
            .map_err(|_| CommandFailure::failed("the token has characters that an HTTP header cannot contain"))?
            .map(|mut value| {
                value.set_sensitive(true);
                value
            });
        let server = server.trim_end_matches('/').to_owned();
        let server = if server.contains("://") { server } else { format!("http://{server}") };
        let trust = tls_roots.map_or(Trust::in_system(server.split("://").next()), Trust::Authority);
        let http = reqwest_builder(trust).map_err(|error| CommandFailure::failed(format!("for TLS: {error}")))?;
        let http = http.connect_timeout(Duration::from_secs(5)).read_timeout(timeout.duration()).build();
        let http = http.map_err(|error| CommandFailure::failed(chain(&error)))?;
        Ok(Self { http, target: Arc::new(Mutex::new(Target { server, is_redirected: false })), token, timeout })
    }

    fn server(&self) -> String {
        lock(&self.target).server.clone()
    }

    /// Continues with a node that has the role which this one lacks. False if the answer names none.
    pub fn follow_redirect(&self, status: StatusCode, problem: &ServerProblem) -> bool {
        let mut target = lock(&self.target);
        let node = problem.nodes.first().filter(|_| status == StatusCode::MISDIRECTED_REQUEST && !target.is_redirected);
        // A token that has come over TLS does not go on without.
        let is_as_safe = |node: &&String| node.starts_with("https:") || !target.server.starts_with("https:");
        let Some(node) = node.filter(is_as_safe) else { return false };
        *target = Target { server: node.trim_end_matches('/').to_owned(), is_redirected: true };
        true
    }

    pub fn get(&self, path: &str) -> RequestBuilder {
        self.authorized(self.http.get(format!("{}{path}", self.server())))
    }

    pub fn post(&self, path: &str) -> RequestBuilder {
        self.authorized(self.http.post(format!("{}{path}", self.server())))
    }

    pub fn put(&self, path: &str) -> RequestBuilder {
        self.authorized(self.http.put(format!("{}{path}", self.server())))
    }

    pub fn delete(&self, path: &str) -> RequestBuilder {
        self.authorized(self.http.delete(format!("{}{path}", self.server())))
    }

    fn authorized(&self, request: RequestBuilder) -> RequestBuilder {
        match &self.token {
            Some(token) => request.header(AUTHORIZATION, token.clone()),
            None => request,
        }
    }

    /// Sends a request. Any status but success is a failure.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, CommandFailure> {
        let request = with_length(request);
        let again = request.try_clone();
        let response = request.send().await.map_err(|error| self.unreachable(&error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        let problem = read_problem(response).await;
        match again.and_then(|again| again.build().ok()) {
            Some(mut again) if self.follow_redirect(status, &problem) => {
                let mut url = Url::parse(&self.server()).map_err(|_| refusal(status, &problem))?;
                url.set_path(again.url().path());
                url.set_query(again.url().query());
                *again.url_mut() = url;
                // If that node is unreachable from here, the first one's answer is the better message.
                let response = self.http.execute(again).await.map_err(|_| refusal(status, &problem))?;
                let status = response.status();
                if status.is_success() { Ok(response) } else { Err(refusal(status, &read_problem(response).await)) }
            }
            _ => Err(refusal(status, &problem)),
        }
    }

    pub fn unreachable(&self, error: &reqwest::Error) -> CommandFailure {
        if error.is_timeout() && !error.is_connect() {
            let (server, timeout) = (self.server(), self.timeout);
            let reason = format!(
                "{server} has not answered for {timeout}; its log says if it hangs. To wait longer use --timeout"
            );
            return CommandFailure::new(Exit::Unreachable, reason);
        }
        let (server, error) = (self.server(), chain(error));
        let way_out = match () {
            () if error.contains("certificate") => {
                "its certificate must name this host; give a private authority with --tls-roots"
            }
            () if error.contains("invalid HTTP version") => "if it has [http] tls, use --server https://…",
            () => "is it running (`holdfast up`)? For another address use --server",
        };
        let reason = format!("cannot reach {server}: {error}; {way_out}");
        CommandFailure::new(Exit::Unreachable, reason)
    }
}

/// nginx passes requests on in HTTP/1.0 by default, where a POST without a length is malformed.
pub fn with_length(request: RequestBuilder) -> RequestBuilder {
    let built = request.try_clone().and_then(|it| it.build().ok());
    let is_empty = built.is_some_and(|it| it.body().is_none() && !it.method().is_safe());
    if is_empty { request.header(reqwest::header::CONTENT_LENGTH, 0) } else { request }
}

/// The problem in a response, or else its status.
pub async fn read_problem(response: Response) -> ServerProblem {
    let status = response.status();
    let document = response.json::<ServerProblem>().await.unwrap_or_default();
    match document.text() {
        "" => ServerProblem { detail: format!("the server answered {status}"), ..document },
        _ => document,
    }
}

/// Codes of problems that mean a limit or a required quality.
const REFUSALS: [&str; 11] = [
    "cold-unavailable",
    "quality-not-met",
    "answers-unread",
    "rows-not-visible-yet",
    "answer-too-large",
    "scan-too-large",
    "query-memory",
    "node-memory",
    "query-too-long",
    "query-deadline",
    "request-too-large",
];

/// The failure for a refused request, with its exit code.
pub fn refusal(status: StatusCode, problem: &ServerProblem) -> CommandFailure {
    let exit = match status {
        StatusCode::UNAUTHORIZED => {
            let reason = format!("{}; give it with --token-file FILE or the variable HOLDFAST_TOKEN", problem.text());
            return CommandFailure::new(Exit::Refused, reason);
        }
        StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS => Exit::Refused,
        _ if REFUSALS.contains(&&*problem.code) => Exit::Refused,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Exit::Unreachable,
        _ => Exit::Failed,
    };
    CommandFailure::new(exit, problem.text())
}

/// An error with its causes, without repetitions.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.contains(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}
