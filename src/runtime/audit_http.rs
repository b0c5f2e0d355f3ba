//! The audit entry of a request. It travels in the request's extensions, from the check of its token to its answer.
//!
//! Invariant: a handler can add to its request's line, and cannot prevent it.

use actix_web::dev::ServiceResponse;
use actix_web::http::StatusCode;
use actix_web::{HttpMessage, HttpRequest};

use super::audit_service::AuditEntry;
use super::problem::Problem;

/// Adds what the request's method and path do not say.
pub fn describe(request: &HttpRequest, detail: &str) {
    if let Some(entry) = request.extensions_mut().get_mut::<AuditEntry>() {
        entry.describe(detail);
    }
}

/// Writes the line, if the request has an entry.
pub fn conclude(response: &ServiceResponse) {
    let Some(entry) = response.request().extensions_mut().remove::<AuditEntry>() else { return };
    let status = response.status();
    let reason = match response.response().error().and_then(|error| error.as_error::<Problem>()) {
        Some(problem) => format!("{} {}", status.as_u16(), problem.code),
        None => status.to_string(),
    };
    match status {
        _ if status.is_success() => entry.done(),
        StatusCode::GATEWAY_TIMEOUT => entry.unconfirmed(&reason),
        _ => entry.failed(&reason),
    }
}
