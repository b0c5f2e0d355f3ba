//! Sends a subscription as server-sent events: `answer`, `fresh` and `problem`, and previews of the first answer.
//!
//! Invariant: an answer is computed only when the client has taken the one before, so a slow reader costs no queue and gets the latest.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use holdfast_runtime::clock::instant;
use holdfast_runtime::problem::Problem;
use holdfast_runtime::worker_turns_service::in_turns;
use tokio::sync::mpsc;
use tokio::time::sleep_until;

use super::Reads;
use super::subscribers_service::{
    Computation, ComputationOutcome, OpenSubscription, SubscriptionRefusal, SubscriptionSchedule,
};
use crate::serve::answer_body_http;
use crate::serve::query_http::{caller_of, client_of};
use crate::serve::query_service::QueryService;
use crate::text::rfc3339_ms;

const MEDIA_TYPE: &str = "text/event-stream";
/// Clients are promised an event every 15 s. Only a write shows that a client is gone, or that its token has ended.
const LONGEST_SILENCE: Duration = Duration::from_secs(12);
const FULL_RETRY_S: u64 = 10;

/// An answer, and what could change it.
pub struct LiveAnswer {
    pub json: Vec<u8>,
    /// Of all that counts as a change. The same on every node.
    pub digest: u64,
    pub reads: Reads,
    /// Then it is computed again in any case.
    pub valid_until_ms: Option<i64>,
}

/// A part of the first answer, which is sent before it.
pub struct Preview {
    pub event: &'static str,
    pub json: Vec<u8>,
}

pub fn wants_stream(request: &HttpRequest) -> bool {
    let accepted = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("");
    accepted.split([',', ';']).any(|part| part.trim().eq_ignore_ascii_case(MEDIA_TYPE))
}

/// Answers with a stream of what `compute` gives. If its first call fails, that is a plain problem.
pub async fn stream<F, Fut>(request: &HttpRequest, compute: F) -> Result<HttpResponse, Problem>
where
    F: Fn() -> Fut + 'static,
    Fut: Future<Output = Result<LiveAnswer, Problem>> + 'static,
{
    let (stream, rest) = EventStream::open(request)?;
    let computation = stream.subscription.begin();
    let mut schedule = SubscriptionSchedule::default();
    let (outcome, first) = stream.answer(compute().await?)?;
    stream.subscription.end(computation, outcome, &mut schedule);
    let body = EventBody { current: Some(first.unwrap_or_else(|| stream.reminder())), rest };
    let tenant = caller_of(request).tenant;
    actix_web::rt::spawn(async move { stream.while_open(tenant, stream.send_until_refused(compute, schedule)).await });
    Ok(response(body))
}

/// As `stream`, but `first` gives the first answer, and `previews` meanwhile. After one of them, a failure is an event.
pub async fn stream_with_previews<F, Fut>(
    request: &HttpRequest,
    compute: F,
    first: impl Future<Output = Result<LiveAnswer, Problem>> + 'static,
    mut previews: mpsc::Receiver<Preview>,
) -> Result<HttpResponse, Problem>
where
    F: Fn() -> Fut + 'static,
    Fut: Future<Output = Result<LiveAnswer, Problem>> + 'static,
{
    let (stream, rest) = EventStream::open(request)?;
    let computation = stream.subscription.begin();
    let mut first: LocalBoxFuture<'static, _> = Box::pin(first);
    let opening = tokio::select! {
        biased;
        computed = &mut first => {
            first = Box::pin(std::future::ready(Ok(computed?)));
            None
        }
        Some(preview) = previews.recv() => stream.preview(&preview),
    };
    let tenant = caller_of(request).tenant;
    actix_web::rt::spawn(async move {
        let send_all = async {
            let computed = tokio::select! {
                computed = first => computed,
                never = stream.send_previews(previews) => match never {},
            };
            let mut schedule = SubscriptionSchedule::default();
            // Sending fails only if the client is gone.
            match stream.conclude(computation, computed, &mut schedule) {
                Err(last) => drop(stream.events.send(problem_event(&last)).await),
                Ok(event) => {
                    drop(stream.events.send(event.unwrap_or_else(|| stream.reminder())).await);
                    stream.send_until_refused(compute, schedule).await;
                }
            }
        };
        stream.while_open(tenant, send_all).await;
    });
    Ok(response(EventBody { current: opening, rest }))
}

fn response(body: EventBody) -> HttpResponse {
    HttpResponse::Ok()
        .insert_header((header::CONTENT_TYPE, "text/event-stream; charset=utf-8"))
        .insert_header((header::CACHE_CONTROL, "no-store"))
        // Otherwise nginx buffers the response and delays the events.
        .insert_header(("X-Accel-Buffering", "no"))
        .body(body)
}

/// What the client has last been told.
enum Shown {
    Nothing,
    Answer(u64),
    Problem(Problem),
}

struct EventStream {
    subscription: OpenSubscription,
    events: mpsc::Sender<BoxBody>,
    shown: RefCell<Shown>,
    sent_at: Cell<Instant>,
}

impl EventStream {
    /// With the receiver of its events.
    fn open(request: &HttpRequest) -> Result<(Self, mpsc::Receiver<BoxBody>), Problem> {
        let service = request.app_data::<web::Data<QueryService>>().expect("routes that stream have the query service");
        let subscription = OpenSubscription::new(service.clone().into_inner(), client_of(request)).map_err(refused)?;
        let last_id = request.headers().get("last-event-id").and_then(|value| value.to_str().ok());
        let shown = last_id.and_then(|id| u64::from_str_radix(id, 16).ok()).map_or(Shown::Nothing, Shown::Answer);
        let (events, receiver) = mpsc::channel(1);
        Ok((Self { subscription, events, shown: shown.into(), sent_at: instant().into() }, receiver))
    }

    async fn while_open(&self, tenant: Option<u64>, work: impl Future<Output = ()>) {
        tokio::select! {
            () = in_turns(tenant, work) => {}
            () = self.events.closed() => {}
            () = self.subscription.stopped() => {}
        }
    }

    /// `None`: there is no room for it. The answer has it, too.
    fn preview(&self, preview: &Preview) -> Option<BoxBody> {
        let unread = self.subscription.service().unread();
        answer_body_http::body(event(preview.event, &preview.json), unread, self.subscription.client()).ok()
    }

    async fn send_previews(&self, mut previews: mpsc::Receiver<Preview>) -> Infallible {
        while let Some(preview) = previews.recv().await {
            if let Some(event) = self.preview(&preview) {
                drop(self.events.send(event).await);
            }
        }
        std::future::pending().await
    }

    async fn send_until_refused<Fut>(&self, compute: impl Fn() -> Fut, schedule: SubscriptionSchedule)
    where
        Fut: Future<Output = Result<LiveAnswer, Problem>>,
    {
        let last = tokio::select! {
            last = self.send_changes(compute, schedule) => last,
            never = self.break_silences() => match never {},
        };
        // It fails only if the client is gone.
        let _ = self.events.send(problem_event(&last)).await;
    }

    /// Gives the problem that ends the stream.
    async fn send_changes<Fut>(&self, compute: impl Fn() -> Fut, mut schedule: SubscriptionSchedule) -> Problem
    where
        Fut: Future<Output = Result<LiveAnswer, Problem>>,
    {
        loop {
            self.subscription.due(&schedule).await;
            // Waits for a slow client. The place is given back, since the computation may take longer than a silence may.
            drop(self.events.reserve().await);
            let turn = self.subscription.turn(&schedule).await;
            let computation = self.subscription.begin();
            // Boxed, since an idle subscription would have room for it otherwise.
            let computed = Box::pin(compute()).await;
            drop(turn);
            match self.conclude(computation, computed, &mut schedule) {
                Err(last) => return last,
                Ok(None) => {}
                Ok(Some(event)) => {
                    // While this waits, no reminder can pass it.
                    let _ = self.events.send(event).await;
                    self.sent_at.set(instant());
                }
            }
        }
    }

    /// The event to send, if there is news. An error ends the stream.
    fn conclude(
        &self,
        computation: Computation,
        computed: Result<LiveAnswer, Problem>,
        schedule: &mut SubscriptionSchedule,
    ) -> Result<Option<BoxBody>, Problem> {
        let (outcome, event) = match computed.and_then(|computed| self.answer(computed)) {
            Ok(answered) => answered,
            Err(problem) if problem.status.is_server_error() || problem.status == StatusCode::TOO_MANY_REQUESTS => {
                let is_known = matches!(&*self.shown.borrow(), Shown::Problem(shown) if shown.code == problem.code);
                let event = (!is_known).then(|| problem_event(&problem));
                self.shown.replace(Shown::Problem(problem));
                (ComputationOutcome { reads: None, valid_until_ms: None, has_changed: false }, event)
            }
            Err(problem) => return Err(problem),
        };
        self.subscription.end(computation, outcome, schedule);
        Ok(event)
    }

    /// Without an event if the client has this answer.
    fn answer(&self, computed: LiveAnswer) -> Result<(ComputationOutcome, Option<BoxBody>), Problem> {
        let LiveAnswer { json, digest, reads, valid_until_ms } = computed;
        let has_changed = !matches!(*self.shown.borrow(), Shown::Answer(shown) if shown == digest);
        let unread = self.subscription.service().unread();
        let body = || {
            answer_body_http::body(
                event(&format!("answer\nid: {digest:016x}"), &json),
                unread,
                self.subscription.client(),
            )
        };
        let body = has_changed.then(body).transpose()?;
        self.shown.replace(Shown::Answer(digest));
        Ok((ComputationOutcome { reads: Some(reads), valid_until_ms, has_changed }, body))
    }

    async fn break_silences(&self) -> Infallible {
        loop {
            sleep_until((self.sent_at.get() + LONGEST_SILENCE).into()).await;
            if self.sent_at.get().elapsed() >= LONGEST_SILENCE {
                // A client that has not read the last event needs no other.
                let _ = self.events.try_send(self.reminder());
                self.sent_at.set(instant());
            }
        }
    }

    /// Says that what was shown last still holds.
    fn reminder(&self) -> BoxBody {
        if let Shown::Problem(problem) = &*self.shown.borrow() {
            return problem_event(problem);
        }
        let data = serde_json::json!({ "as_of": self.subscription.as_of_ms().map(rfc3339_ms) });
        BoxBody::new(event("fresh", data.to_string().as_bytes()))
    }
}

/// `name` may be followed by further fields.
fn event(name: &str, json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() + 64);
    out.extend_from_slice(format!("event: {name}\ndata: ").as_bytes());
    // In JSON a line break is only white space. Here it would end the data.
    out.extend(json.iter().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte }));
    out.extend_from_slice(b"\n\n");
    out
}

fn problem_event(problem: &Problem) -> BoxBody {
    let json = serde_json::to_vec(&problem.document()).expect("strings and JSON values always serialize");
    BoxBody::new(event("problem", &json))
}

fn refused(refusal: SubscriptionRefusal) -> Problem {
    let too_many = |detail| {
        let problem =
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "subscription-limit", "Too many subscriptions", detail);
        problem.retry_after_s(FULL_RETRY_S)
    };
    match refusal {
        SubscriptionRefusal::OfClient(limit) => {
            too_many(format!("this client has {limit} subscriptions; close one, or raise [query] client_subscriptions"))
        }
        SubscriptionRefusal::OfNode(limit) => {
            too_many(format!("this node has {limit} subscriptions; use another node, or raise [query] subscriptions"))
        }
        SubscriptionRefusal::Stopping => {
            let detail = "this node is stopping; use another node, or try again later";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", "The node is stopping", detail)
        }
    }
}

/// The events, one after the other. It ends with their sender.
struct EventBody {
    current: Option<BoxBody>,
    rest: mpsc::Receiver<BoxBody>,
}

impl MessageBody for EventBody {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        loop {
            if let Some(current) = &mut self.current
                && let Some(piece) = ready!(current.as_pin_mut().poll_next(context))
            {
                return Poll::Ready(Some(piece));
            }
            // Frees the event's memory before the wait.
            self.current = None;
            self.current = ready!(self.rest.poll_recv(context));
            if self.current.is_none() {
                return Poll::Ready(None);
            }
        }
    }
}
