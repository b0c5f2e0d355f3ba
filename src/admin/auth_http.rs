//! Checks every request's token before any handler runs.
//!
//! Invariant: no request reaches a handler unless `access` allows it. What its token says of the caller is attached to the
//! request. A stopping node accepts no more rows.

use actix_web::HttpMessage;
use actix_web::dev::ServiceRequest;
use actix_web::http::StatusCode;
use actix_web::http::header::AUTHORIZATION;
use tracing::warn;

use super::access::{Access, Decision, TokenScope};
use super::readiness::{Phase, Readiness};
use crate::runtime::problem::Problem;

/// Middleware that refuses requests without a sufficient token.
#[derive(Clone)]
pub struct RequestAuthorizer {
    pub access: Access,
    pub readiness: Readiness,
}

impl RequestAuthorizer {
    /// An error is the response to send.
    pub fn check(&self, request: &ServiceRequest) -> Result<(), Problem> {
        // The path as the router reads it: `%62` is a `b` there.
        let needs = TokenScope::needed(request.method().as_str(), request.match_info().as_str());
        let authorization = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        match self.access.decide(authorization, needs) {
            Decision::Allowed(None) => {}
            Decision::Allowed(Some(caller)) => {
                request.extensions_mut().insert(caller);
            }
            Decision::Unknown => {
                let detail = "send `Authorization: Bearer TOKEN` with a token of this cluster";
                return Err(Problem::new(StatusCode::UNAUTHORIZED, "unauthenticated", "A token is needed", detail));
            }
            Decision::Forbidden { name, needs } => {
                warn!(
                    token = name,
                    path = request.path(),
                    needs = needs.name(),
                    "refused a request: the token lacks the scope"
                );
                let detail = format!("the token '{name}' lacks the scope '{}'", needs.name());
                return Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", "The token does not allow this", detail));
            }
        }
        if needs == [TokenScope::Ingest] && self.readiness.phase() == Phase::Stopping {
            let detail = "the node is stopping; no row of this request was counted, send it again";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return Err(Problem::new(status, "stopping", "The node accepts no more rows", detail));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use actix_web::test::TestRequest;

    use super::*;
    use crate::admin::access::{KeySetting, KnownToken};
    use crate::model::id::Key;
    use crate::rpc::caller::Caller;

    fn authorizer() -> RequestAuthorizer {
        let token = |secret: &str, scope, key| KnownToken {
            name: secret.into(),
            secret: secret.into(),
            scopes: vec![scope],
            key,
        };
        let tokens = vec![
            token("shop", TokenScope::Query, Some(KeySetting::Int(42))),
            token("loader", TokenScope::Ingest, None),
        ];
        RequestAuthorizer { access: Access::new(tokens), readiness: Readiness::default() }
    }

    fn request(path: &str, secret: &str) -> ServiceRequest {
        TestRequest::post().uri(path).insert_header((AUTHORIZATION, format!("Bearer {secret}"))).to_srv_request()
    }

    #[test]
    fn a_tokens_name_and_partition_key_are_attached_to_the_request() {
        let asked = request("/api/v1/query", "shop");
        assert_eq!(authorizer().check(&asked), Ok(()));
        let caller = asked.extensions().get::<Arc<Caller>>().cloned().expect("it was attached");
        assert_eq!((&*caller.name, &caller.only), ("shop", &Some(Key::int(42))));
    }

    #[test]
    fn a_path_needs_its_scope_however_it_is_spelled() {
        let scopes = vec![TokenScope::Operate];
        let token = KnownToken { name: "operator".into(), secret: "operator".into(), scopes, key: None };
        let authorizer = RequestAuthorizer { access: Access::new(vec![token]), readiness: Readiness::default() };
        let get =
            |path| TestRequest::get().uri(path).insert_header((AUTHORIZATION, "Bearer operator")).to_srv_request();
        let code = |path| authorizer.check(&get(path)).map_err(|problem| problem.code);
        assert_eq!(code("/api/v1/cluster"), Ok(()));
        assert_eq!([code("/api/v1/backup"), code("/api/v1/%62ackup/0/file")], [Err("forbidden"); 2]);
    }

    #[test]
    fn a_refused_request_gets_the_reason() {
        let authorizer = authorizer();
        let refused = |path, secret| authorizer.check(&request(path, secret)).map_err(|problem| problem.code);
        assert_eq!(refused("/api/v1/query", "nobody"), Err("unauthenticated"));
        assert_eq!(refused("/api/v1/query", "loader"), Err("forbidden"));
        assert_eq!(refused("/api/v1/ingest/orders", "loader"), Ok(()));
        authorizer.readiness.set_stopping();
        assert_eq!(refused("/api/v1/ingest/orders", "loader"), Err("stopping"));
        assert_eq!(refused("/api/v1/query", "shop"), Ok(()));
    }
}
