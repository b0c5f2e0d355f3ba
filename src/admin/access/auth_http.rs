//! Checks every request before any handler runs: its token, and the site that it comes from.
//!
//! Invariant: no request reaches a handler unless its token allows it. What the token says of the caller is attached to the request.
//! A cookie counts only for requests that change nothing, or come from our own pages. A stopping node accepts no more rows.
//! No handler has to remember the audit log, or that its stream must end with its token: both happen here.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::{Arc, RwLock};

use actix_web::body::{BodySize, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, ResponseError};
use holdfast_rpc::caller::{Caller, ClientAddress};
use holdfast_runtime::audit_http;
use holdfast_runtime::audit_service::{AuditEntry, RefusalLog, RefusedAccess};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::{read, write};
use holdfast_runtime::problem::Problem;
use holdfast_runtime::server_http::{RequestVerdict, SharedWith};
use tokio::sync::Notify;

use super::clients::{ProxyNetwork, SiteOrigin, client_address};
use super::login_http;
use super::other_sites::{OwnAddress, SentHeaders};
use super::scopes::{Grant, TokenScope};
use super::signed_tokens::{MONITOR_SCOPE, TokenFault};
use super::token_stream_http::TokenStream;
use super::tokens::{Access, Unauthenticated};
use crate::readiness::{Phase, Readiness};

/// Who may ask, and from where. Replaced as a whole while the node runs.
pub struct HttpPolicy {
    pub access: Access,
    pub origins: Vec<SiteOrigin>,
    pub proxies: Vec<ProxyNetwork>,
}

impl HttpPolicy {
    fn address_of(&self, request: &HttpRequest) -> Option<IpAddr> {
        let lines = request.headers().get_all(header::X_FORWARDED_FOR).map(|value| value.to_str().unwrap_or_default());
        Some(client_address(request.peer_addr()?.ip(), &lines.collect::<Vec<_>>().join(","), &self.proxies))
    }
}

/// Middleware that refuses requests without a sufficient token.
pub struct RequestAuthorizer {
    /// Shared with open event streams.
    policy: Arc<RwLock<Arc<HttpPolicy>>>,
    readiness: Readiness,
    clock: Clock,
    /// A token has named a key that is not known.
    pub key_is_missed: Notify,
    pub refusals: RefusalLog,
}

const PREFLIGHT: [(HeaderName, &str); 3] = [
    (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE"),
    (
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        "Authorization, Content-Type, Content-Encoding, Idempotency-Key, Last-Event-ID",
    ),
    (header::ACCESS_CONTROL_MAX_AGE, "7200"),
];

impl RequestAuthorizer {
    pub fn new(policy: HttpPolicy, readiness: Readiness, clock: Clock) -> Self {
        Self {
            policy: Arc::new(RwLock::new(Arc::new(policy))),
            readiness,
            clock,
            key_is_missed: Notify::new(),
            refusals: RefusalLog::default(),
        }
    }

    pub fn policy(&self) -> Arc<HttpPolicy> {
        read(&self.policy).clone()
    }

    pub fn replace(&self, policy: HttpPolicy) {
        *write(&self.policy) = Arc::new(policy);
    }

    pub fn judge(&self, request: &ServiceRequest, own: &OwnAddress) -> RequestVerdict {
        let (policy, headers) = (read(&self.policy), request.headers());
        let origin =
            headers.get(header::ORIGIN).filter(|it| policy.origins.iter().any(|own| own.allows(it.as_bytes())));
        let is_preflight =
            request.method() == Method::OPTIONS && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        let answer = match is_preflight {
            true => Some(preflight(origin.is_some())),
            false => check_site(&policy, request, own)
                .err()
                .map(|problem| problem.error_response())
                .or_else(|| self.check(&policy, request).err().map(|denial| refusal(request, &denial))),
        };
        RequestVerdict { answer, shared_with: SharedWith(origin.cloned()) }
    }

    fn check(&self, policy: &HttpPolicy, request: &ServiceRequest) -> Result<(), AccessDenial> {
        let request = request.request();
        let (method, path) = route_of(request);
        let needs = TokenScope::needed(method, path);
        let grant =
            if policy.access.is_open() || needs.is_empty() { None } else { Some(self.grant(policy, request, needs)?) };
        let is_audited = TokenScope::is_audited(method, path, needs);
        if is_audited || policy.access.is_open() && !policy.proxies.is_empty() {
            let address = policy.address_of(request);
            if let Some(address) = address {
                request.extensions_mut().insert(ClientAddress(address));
            }
            if is_audited {
                let who = grant.as_ref().map_or("local", |grant| &grant.caller.name);
                request.extensions_mut().insert(AuditEntry::begin(who, address, &action_of(request)));
            }
        }
        if let Some(grant) = grant {
            // The status page shows only what its token can use.
            if path == "/" {
                request.extensions_mut().insert(grant.clone());
            }
            request.extensions_mut().insert(grant.caller);
        }
        if needs == [TokenScope::Ingest] && self.readiness.phase() == Phase::Stopping {
            let detail = "the node is stopping; no row of this request was counted, send it again";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return Err(Problem::new(status, "stopping", "The node accepts no more rows", detail).into());
        }
        Ok(())
    }

    fn grant(&self, policy: &HttpPolicy, request: &HttpRequest, needs: &[TokenScope]) -> Result<Grant, AccessDenial> {
        let grant = token_of(request).and_then(|token| self.authenticate(&policy.access, &token));
        let grant = grant.inspect_err(|denial| self.note_refusal(policy, request, None, denial))?;
        if grant.has_one_of(needs) {
            return Ok(grant);
        }
        let (name, scope) = (&grant.caller.name, needs[0].name());
        let other = match needs.contains(&TokenScope::Monitor) {
            true => format!(" or 'monitor' ('{MONITOR_SCOPE}' in a signed token)"),
            false => String::new(),
        };
        let denial = forbidden(format!("the token '{name}' lacks the scope '{scope}'{other}")).into();
        self.note_refusal(policy, request, Some(name), &denial);
        Err(denial)
    }

    pub(super) fn note_refusal(
        &self,
        policy: &HttpPolicy,
        request: &HttpRequest,
        who: Option<&str>,
        denial: &AccessDenial,
    ) {
        let reason = denial.reason().unwrap_or("no token, or an unknown one");
        self.refusals.write(RefusedAccess {
            who,
            address: policy.address_of(request),
            action: &action_of(request),
            reason,
        });
    }

    /// For every answer of a handler.
    pub fn conclude(&self, response: ServiceResponse) -> ServiceResponse {
        audit_http::conclude(&response);
        if response.response().body().size() != BodySize::Stream {
            return response;
        }
        let is_allowed = self.later_check(response.request());
        response.map_body(|_, body| TokenStream::new(body, is_allowed).boxed())
    }

    /// Would the request still be let in, as the same caller?
    fn later_check(&self, request: &HttpRequest) -> impl Fn() -> bool + Unpin + use<> {
        let (method, path) = route_of(request);
        let needs = TokenScope::needed(method, path);
        let policy = self.policy.clone();
        let clock = self.clock.clone();
        let (token, caller) =
            (token_of(request).map(Cow::into_owned).ok(), request.extensions().get::<Arc<Caller>>().cloned());
        move || {
            let access = &read(&policy).access;
            let grant = token.as_ref().and_then(|token| access.authenticate(token, clock.now_ms()).ok());
            let is_same = |grant: Grant| grant.has_one_of(needs) && Some(&grant.caller) == caller.as_ref();
            needs.is_empty() || access.is_open() || grant.is_some_and(is_same)
        }
    }

    pub fn authenticate(&self, access: &Access, token: &str) -> Result<Grant, AccessDenial> {
        access.authenticate(token, self.clock.now_ms()).map_err(|reason| match reason {
            Unauthenticated::Unknown => AccessDenial::NoToken,
            Unauthenticated::Signed(TokenFault::Invalid(reason)) => {
                unauthenticated(format!("the token is refused: {reason}")).into()
            }
            Unauthenticated::Signed(TokenFault::NoKey) => {
                self.key_is_missed.notify_one();
                unauthenticated("the token is refused: [http.jwt] has no key for its alg and kid".into()).into()
            }
            Unauthenticated::KeysUnavailable => {
                let detail = "this node could not fetch the keys at [http.jwt] jwks_url yet; its log says why";
                Problem::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "signing-keys-unavailable",
                    "The token cannot be checked",
                    detail,
                )
                .into()
            }
        })
    }
}

fn token_of(request: &HttpRequest) -> Result<Cow<'_, str>, AccessDenial> {
    let headers = request.headers();
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    if let Some((_, token)) = authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) {
        return Ok(token.trim().into());
    }
    let token = login_http::token_in_cookie(headers).ok_or(AccessDenial::NoToken)?;
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        login_http::check_own_page(headers)?;
    }
    Ok(token.into())
}

/// The path as the router reads it: `%62` is a `b` there.
fn route_of(request: &HttpRequest) -> (&str, &str) {
    (request.method().as_str(), request.match_info().as_str())
}

/// Without the query, where a caller may have put its token.
fn action_of(request: &HttpRequest) -> String {
    let (method, path) = route_of(request);
    format!("{method} {path}")
}

/// With tokens, a page of another site has none to send.
fn check_site(policy: &HttpPolicy, request: &ServiceRequest, own: &OwnAddress) -> Result<(), Problem> {
    if !policy.access.is_open() {
        return Ok(());
    }
    let headers = SentHeaders(&|name| header_text(request.headers(), name));
    if request.method() == Method::POST && headers.is_forged_post(&policy.origins) {
        return Err(origin_forbidden(NOT_LISTED));
    }
    let is_trusted = || request.peer_addr().is_some_and(|peer| policy.proxies.iter().any(|it| it.contains(peer.ip())));
    match headers.0("host") {
        Some(host) if own.may_be_rebound(host, &policy.origins) && !headers.is_of_proxy(is_trusted()) => {
            Err(origin_forbidden(format!(
                "a node without tokens does not answer to the name {host}; use localhost, or add \"http://{host}\" to [http] cors_origins"
            )))
        }
        _ => Ok(()),
    }
}

/// A header that is no text is there all the same.
pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

pub(super) fn origin_forbidden(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "origin-forbidden", "The origin is not allowed", detail)
}

const NOT_LISTED: &str = "pages of this origin may not send requests; add it to [http] cors_origins";

/// Why a request is not let in.
pub enum AccessDenial {
    /// Or an unknown one. A person who has not logged in yet has done nothing wrong.
    NoToken,
    Other(Problem),
}

impl AccessDenial {
    pub fn problem(&self) -> Problem {
        match self {
            Self::NoToken => unauthenticated("send `Authorization: Bearer TOKEN` with a token of this cluster".into()),
            Self::Other(problem) => problem.clone(),
        }
    }

    fn reason(&self) -> Option<&str> {
        match self {
            Self::NoToken => None,
            Self::Other(problem) => Some(&problem.detail),
        }
    }
}

impl From<Problem> for AccessDenial {
    fn from(problem: Problem) -> Self {
        Self::Other(problem)
    }
}

fn unauthenticated(detail: String) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, "unauthenticated", "A token is needed", detail)
}

fn forbidden(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "forbidden", "The token does not allow this", detail)
}

/// People get the login page, programs the problem.
fn refusal(request: &ServiceRequest, denial: &AccessDenial) -> HttpResponse {
    let problem = denial.problem();
    let accept = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let is_page = request.method() == Method::GET && accept.is_some_and(|accept| accept.starts_with("text/html"));
    let mut response = match is_page {
        true => {
            let address = request.uri().path_and_query().map_or("/", |address| address.as_str());
            login_http::form(problem.status, request.path(), address, denial.reason())
        }
        false => problem.error_response(),
    };
    if problem.status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn preflight(is_allowed: bool) -> HttpResponse {
    if !is_allowed {
        return origin_forbidden(NOT_LISTED).error_response();
    }
    let mut response = HttpResponse::NoContent();
    for header in PREFLIGHT {
        response.insert_header(header);
    }
    response.finish()
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;
    use crate::access::tokens::KnownToken;

    fn authorizer() -> RequestAuthorizer {
        let token = |name: &str, scope| KnownToken {
            name: name.into(),
            secret: name.into(),
            scopes: vec![scope],
            key: None,
            list: None,
        };
        let tokens = [("shop", TokenScope::Query), ("loader", TokenScope::Ingest), ("operator", TokenScope::Operate)];
        let access = Access::new(tokens.map(|(name, scope)| token(name, scope)).into(), None, 0);
        let policy = HttpPolicy { access, origins: Vec::new(), proxies: Vec::new() };
        RequestAuthorizer::new(policy, Readiness::default(), Clock::System)
    }

    fn code(authorizer: &RequestAuthorizer, request: TestRequest, secret: &str) -> Result<(), &'static str> {
        let request = request.insert_header((header::AUTHORIZATION, format!("Bearer {secret}"))).to_srv_request();
        authorizer.check(&authorizer.policy(), &request).map_err(|denial| denial.problem().code)
    }

    #[test]
    fn a_path_needs_its_scope_however_it_is_spelled() {
        let code = |path| code(&authorizer(), TestRequest::get().uri(path), "operator");
        assert_eq!(code("/api/v1/cluster"), Ok(()));
        assert_eq!([code("/api/v1/backup"), code("/api/v1/%62ackup/0/file")], [Err("forbidden"); 2]);
    }

    #[test]
    fn a_stream_is_allowed_only_while_its_token_means_the_same() {
        let authorizer = authorizer();
        let request = TestRequest::post().uri("/api/v1/query");
        let request = request.insert_header((header::AUTHORIZATION, "Bearer shop")).to_srv_request();
        assert!(authorizer.check(&authorizer.policy(), &request).is_ok());
        let is_allowed = authorizer.later_check(request.request());
        for (secret, scope, list, expected) in [
            ("shop", TokenScope::Query, None, true),
            ("another", TokenScope::Query, None, false),
            ("shop", TokenScope::Ingest, None, false),
            ("shop", TokenScope::Query, Some(Arc::default()), false),
        ] {
            let token = KnownToken { name: "shop".into(), secret: secret.into(), scopes: vec![scope], key: None, list };
            let access = Access::new(vec![token], None, 0);
            authorizer.replace(HttpPolicy { access, origins: Vec::new(), proxies: Vec::new() });
            assert_eq!(is_allowed(), expected, "{secret} {scope:?}");
        }
    }

    #[test]
    fn a_refused_request_gets_the_reason() {
        let authorizer = authorizer();
        let refused = |path, secret| code(&authorizer, TestRequest::post().uri(path), secret);
        assert_eq!(refused("/api/v1/query", "nobody"), Err("unauthenticated"));
        assert_eq!(refused("/api/v1/query", "loader"), Err("forbidden"));
        assert_eq!(refused("/api/v1/ingest/orders", "loader"), Ok(()));
        assert_eq!(refused("/readyz", "nobody"), Ok(()));
        authorizer.readiness.set_stopping();
        assert_eq!(refused("/api/v1/ingest/orders", "loader"), Err("stopping"));
        assert_eq!(refused("/api/v1/query", "shop"), Ok(()));
    }
}
