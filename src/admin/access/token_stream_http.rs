//! Ends an answer that streams once its token no longer counts.
//!
//! Invariant: nothing of the stream is sent after that. Streams of events break their silences within seconds, so they end by then.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use bytes::Bytes;
use holdfast_runtime::problem::Problem;

pub struct TokenStream<F> {
    /// `None`: it has ended.
    body: Option<BoxBody>,
    is_allowed: F,
    /// What was sent so far ends with a whole event.
    is_between_events: bool,
}

impl<F: Fn() -> bool> TokenStream<F> {
    pub fn new(body: BoxBody, is_allowed: F) -> Self {
        Self { body: Some(body), is_allowed, is_between_events: true }
    }
}

impl<F: Fn() -> bool + Unpin> MessageBody for TokenStream<F> {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let Some(piece) = ready!(body.as_pin_mut().poll_next(context)).transpose()? else { return Poll::Ready(None) };
        if (self.is_allowed)() {
            self.is_between_events = piece.ends_with(b"\n\n");
            return Poll::Ready(Some(Ok(piece)));
        }
        self.body = None;
        // Half an event must not look whole, so then the connection is cut.
        Poll::Ready(Some(if self.is_between_events { Ok(last_event()) } else { Err("its token has ended".into()) }))
    }
}

fn last_event() -> Bytes {
    let detail = "the token has expired, or has other rights by now; subscribe again with a new one";
    let problem = Problem::new(StatusCode::UNAUTHORIZED, "unauthenticated", "A token is needed", detail);
    let json = serde_json::to_string(&problem.document()).expect("strings and JSON values always serialize");
    format!("event: problem\ndata: {json}\n\n").into()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::convert::Infallible;

    use actix_web::body::{BodyStream, to_bytes};

    use super::*;

    /// The token ends after the first piece.
    async fn received(pieces: [&'static str; 2]) -> Option<Bytes> {
        let body = BodyStream::new(futures::stream::iter(pieces.map(|it| Ok::<_, Infallible>(Bytes::from(it)))));
        let is_first = Cell::new(true);
        to_bytes(TokenStream::new(body.boxed(), || is_first.replace(false))).await.ok()
    }

    #[actix_web::test]
    async fn a_stream_says_why_it_ends_or_is_cut_within_an_event() {
        let whole = received(["data: 1\n\n", "data: 2\n\n"]).await.expect("it ends in order");
        assert_eq!(whole, [b"data: 1\n\n", &last_event()[..]].concat());
        assert_eq!(received(["data: 1", "2\n\n"]).await, None);
    }
}
