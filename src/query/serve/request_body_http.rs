//! Reads the body of a query's request.
//!
//! Invariant: its size and its time are limited, and its memory is reserved for its client. So nobody can take a node's memory or
//! connections with requests that never end.

use std::future::poll_fn;
use std::task::Poll;

use actix_web::error::PayloadError;
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, pending};
use holdfast_runtime::problem::Problem;
use tokio::time::timeout;

use super::client_bytes_service::ClientReservation;
use super::query_http::{client_of, problem};
use super::query_service::QueryService;
use crate::admission::{ClientId, QueryRefusal};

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
    once_more().await;
    // Nearly all bodies are short, and come with their head. They need no reservation and no timer.
    let mut bytes = Vec::new();
    while 2 * bytes.len() <= CONNECTION_BYTES
        && let Some(arrived) = payload.next().now_or_never()
    {
        let Some(piece) = arrived else { return Ok(RequestBody { bytes, _memory: None }) };
        append(&mut bytes, piece, limit)?;
    }
    // Boxed, since every request's future would have room for it otherwise.
    Box::pin(read_rest(bytes, payload, limit, client_of(request), service)).await
}

/// The server polls a handler once before it decodes the body. Tokio's `yield_now` would also wait for the next look at all sockets.
async fn once_more() {
    poll_fn(|context| {
        context.waker().wake_by_ref();
        Poll::Ready(())
    })
    .await;
    pending!();
}

fn append(bytes: &mut Vec<u8>, piece: Result<Bytes, PayloadError>, limit: usize) -> Result<(), Problem> {
    let piece = piece.map_err(|error| body_problem(error.to_string()))?;
    if bytes.len() + piece.len() > limit {
        return Err(too_long(limit));
    }
    bytes.extend_from_slice(&piece);
    Ok(())
}

async fn read_rest(
    mut bytes: Vec<u8>,
    mut payload: web::Payload,
    limit: usize,
    client: ClientId,
    service: &QueryService,
) -> Result<RequestBody, Problem> {
    let mut memory = service.requests.nothing(client);
    let read = async {
        // Its text is copied for each thread that works on it.
        while memory.try_grow_to(CONNECTION_BYTES.max(2 * bytes.len())) {
            let Some(piece) = payload.next().await else { return Ok(()) };
            append(&mut bytes, piece, limit)?;
        }
        Err(too_many())
    };
    let deadline = service.settings().deadline;
    let late = |_| {
        let detail = format!("the body has not arrived within {} ms ([query] deadline)", deadline.0);
        Problem::new(StatusCode::REQUEST_TIMEOUT, "body-timeout", "The body stopped coming", detail)
    };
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
