//! A connection to Redis that reconnects when it is lost, or when it seems to be: a server that never answers looks the
//! same as a connection whose other end has vanished.
//!
//! Invariant: one attempt to connect at a time, with back-off after failures; no caller waits longer than one attempt.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock;
use holdfast_runtime::locks::lock;
use tokio::runtime::Handle;

use super::dialer::{RedisConnection, RedisDialer, RedisError};

/// Less than a circuit breaker waits.
const SUSPICIOUS_WAIT: Duration = Duration::from_millis(200);

pub struct ReconnectingConnection {
    dialer: Arc<RedisDialer>,
    /// Connections run here: the caller's own thread may be busy or end earlier.
    runtime: Handle,
    reconnect: Backoff,
    state: Mutex<State>,
}

type Attempt = Shared<BoxFuture<'static, ()>>;

#[derive(Default)]
struct State {
    current: Option<(u64, RedisConnection)>,
    connections_made: u64,
    attempt: Option<Attempt>,
    failures: u32,
    /// Back-off: no attempt before this time.
    not_before: Option<Instant>,
    /// Until then a connection that does not answer is kept: a new one would not do better.
    keep_until: Option<Instant>,
    last_error: Option<RedisError>,
}

impl State {
    fn is_dialing(&self) -> bool {
        self.attempt.as_ref().is_some_and(|dial| dial.peek().is_none())
    }

    fn may_dial(&self) -> bool {
        !self.is_dialing() && self.not_before.is_none_or(|not_before| clock::instant() >= not_before)
    }
}

impl ReconnectingConnection {
    pub fn new(dialer: Arc<RedisDialer>, runtime: Handle, reconnect: Backoff) -> Arc<Self> {
        Arc::new(Self { dialer, runtime, reconnect, state: Mutex::default() })
    }

    /// The connection with its number. Waits for an attempt in progress, but fails at once during a back-off.
    pub async fn connection(self: &Arc<Self>) -> Result<(u64, RedisConnection), RedisError> {
        let dial = {
            let mut state = lock(&self.state);
            if let Some(current) = &state.current {
                return Ok(current.clone());
            }
            match &state.attempt {
                Some(dial) if state.is_dialing() => dial.clone(),
                _ if state.may_dial() => self.start_attempt(&mut state),
                _ => return Err(self.last_error(&state)),
            }
        };
        dial.await;
        let state = lock(&self.state);
        state.current.clone().ok_or_else(|| self.last_error(&state))
    }

    fn last_error(&self, state: &State) -> RedisError {
        state.last_error.clone().unwrap_or_else(|| self.dialer.unreachable("the connection was lost"))
    }

    fn start_attempt(self: &Arc<Self>, state: &mut State) -> Attempt {
        let this = self.clone();
        let task = self.runtime.spawn(async move {
            let result = this.dialer.dial().await;
            this.finish_attempt(result);
        });
        // If the task panics there is no connection, and the next caller starts another attempt.
        let dial = task.map(drop).boxed().shared();
        state.attempt = Some(dial.clone());
        dial
    }

    fn finish_attempt(&self, result: Result<RedisConnection, RedisError>) {
        let mut state = lock(&self.state);
        match result {
            Ok(connection) => {
                state.connections_made += 1;
                state.current = Some((state.connections_made, connection));
                state.failures = 0;
                state.not_before = None;
                state.keep_until = Some(clock::instant() + self.reconnect.most.duration());
                state.last_error = None;
            }
            Err(error) => {
                state.failures = state.failures.saturating_add(1);
                state.not_before = Some(clock::instant() + self.reconnect.delay(state.failures).duration());
                state.last_error = Some(error);
            }
        }
        state.attempt = None;
    }

    /// Drops the connection with this number.
    pub fn discard(self: &Arc<Self>, number: u64) {
        let mut state = lock(&self.state);
        state.current.take_if(|(current, _)| *current == number);
    }

    /// A call on the connection with this number failed. It is kept until a new one is ready: perhaps the server is
    /// only slow, or one node of a cluster is down.
    pub fn report_failure(self: &Arc<Self>, number: u64) {
        let mut state = lock(&self.state);
        let is_current = state.current.as_ref().is_some_and(|(current, _)| *current == number);
        let is_fresh = state.keep_until.is_some_and(|until| clock::instant() < until);
        if is_current && !is_fresh && state.may_dial() {
            drop(self.start_attempt(&mut state));
        }
    }
}

/// A call that awaits its reply. Callers give up long before the deadline, so dropping it reports a silent connection, too.
pub struct PendingReply<'a> {
    connection: &'a Arc<ReconnectingConnection>,
    number: u64,
    since: Option<Instant>,
}

impl<'a> PendingReply<'a> {
    pub fn new(connection: &'a Arc<ReconnectingConnection>, number: u64) -> Self {
        Self { connection, number, since: Some(clock::instant()) }
    }

    pub async fn wait<T>(mut self, reply: impl Future<Output = T>) -> T {
        let reply = reply.await;
        self.since = None;
        reply
    }
}

impl Drop for PendingReply<'_> {
    fn drop(&mut self) {
        let longest = SUSPICIOUS_WAIT.min(self.connection.dialer.deadline() / 2);
        if self.since.is_some_and(|since| since.elapsed() >= longest) {
            self.connection.report_failure(self.number);
        }
    }
}
