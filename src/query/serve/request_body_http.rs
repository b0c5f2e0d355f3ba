//! Reads the body of a query's request.
//!
//! Invariant: its size and its time are limited, and its memory is reserved for its client. So nobody can take a node's memory or
//! connections with requests that never end.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use futures::StreamExt;
use holdfast_runtime::problem::Problem;
use tokio::time::timeout;

use super::client_bytes_service::ClientReservation;
use super::query_http::{client_of, problem};
use super::query_service::QueryService;
use crate::admission::QueryRefusal;

/// What a connection takes while it sends a request.
const CONNECTION_BYTES: usize = 32 << 10;

pub struct RequestBody {
    pub bytes: Vec<u8>,
    /// `None`: it is so small that `client_in_flight` is limit enough.
    _memory: Option<ClientReservation>,
}

pub async fn read_body(
    request: &HttpRequest,
    mut payload: web::Payload,
    limit: usize,
    service: &QueryService,
) -> Result<RequestBody, Problem> {
    let mut memory = service.requests.try_reserve(client_of(request), CONNECTION_BYTES).ok_or_else(too_many)?;
    let mut bytes = Vec::new();
    let read = async {
        while let Some(piece) = payload.next().await {
            let piece = piece.map_err(|error| body_problem(error.to_string()))?;
            let length = bytes.len() + piece.len();
            if length > limit {
                return Err(too_long(limit));
            }
            // Its text is copied for each thread that works on it.
            if !memory.try_grow_to(2 * length) {
                return Err(too_many());
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(())
    };
    let deadline = service.settings().deadline;
    let late = |_| body_problem(format!("the body has not arrived within {} ms ([query] deadline)", deadline.0));
    timeout(deadline.duration(), read).await.map_err(late)??;
    Ok(RequestBody { _memory: (2 * bytes.len() > CONNECTION_BYTES).then_some(memory), bytes })
}

pub fn body_problem(detail: String) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "body-invalid", "Invalid request body", detail)
}

fn too_long(limit: usize) -> Problem {
    let detail = format!("the request has more than {limit} bytes");
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "query-too-long", "Query too long", detail)
}

fn too_many() -> Problem {
    let reason = "too many long or unfinished requests are open; send fewer at once, or raise [query] unread_memory";
    problem(QueryRefusal { reason, retry_after_ms: 100 }.into())
}
