//! The interface between the roles and the network: a link to one peer, and the handler that serves its requests.
//!
//! Invariant: a caller that waits for a peer gets an error at once when the connection is lost; every queue for sent or
//! received data is bounded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub use super::error::{CallRefusal, CallRefusalKind, NetError};
pub use super::tcp::stream::{StreamReader, StreamWriter};
pub use super::wire::hello::{Fingerprint, Peer};

/// A node's own identity, and what all nodes of its cluster share.
#[derive(Clone)]
pub struct Identity {
    pub cluster: String,
    /// Empty if there is none, which is allowed on loopback only.
    pub secret: Vec<u8>,
    /// Other nodes may prove this one instead, while the secret is rotated.
    pub accepted_secret: Option<Vec<u8>>,
    pub shared_settings: Fingerprint,
    pub me: Peer,
}

/// A transport: sockets, or pipes within one process for tests. Call its methods within the tokio runtime that is to
/// run the connections and handlers.
pub trait Net: Send + Sync {
    /// Accepts connections at `address` (host:port) until the returned value is dropped.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Listening, NetError>>;

    /// A link to the node at `address` (host:port). It connects, and reconnects, until it is dropped or closed.
    fn dial(&self, address: &str) -> Arc<dyn Link>;

    /// Does the host say that nothing listens at `address`? False in any doubt. The caller limits the time.
    fn is_refused(&self, _address: String) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }
}

/// A connection to one peer. Both sides hold one, and both can call.
pub trait Link: Send + Sync {
    /// Sends a request and waits for the answer. The peer's handler is cancelled if the caller stops waiting.
    fn call(&self, service: u16, body: Bytes, deadline: Duration) -> BoxFuture<'_, Result<Bytes, NetError>>;

    /// Queues a message without waiting for an answer. Messages to one service arrive in order, each at most once.
    fn send(&self, service: u16, body: Bytes) -> Result<(), NetError>;

    /// Opens a bidirectional stream to the peer's handler.
    fn open(&self, service: u16) -> Result<(StreamWriter, StreamReader), NetError>;

    fn state(&self) -> watch::Receiver<LinkState>;

    /// Resolves once the peer's sign of life is overdue, long before it counts as gone. For callers that have a fallback.
    fn overdue(&self) -> BoxFuture<'static, ()>;

    /// Ends the connection permanently.
    fn close(&self, reason: &str);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkState {
    /// `connection` differs for each connection of a process, so that a quick reconnect is visible as a change.
    Up { peer: Arc<Peer>, connection: u64 },
    Down {
        reason: Arc<str>,
        /// The first attempt to connect has not ended yet.
        is_initial: bool,
    },
}

impl LinkState {
    pub fn down(reason: &str) -> Self {
        Self::Down { reason: reason.into(), is_initial: false }
    }

    /// The state before the first attempt to connect has ended.
    pub fn initial() -> Self {
        Self::Down { reason: "not connected yet".into(), is_initial: true }
    }

    pub fn is_initial(&self) -> bool {
        matches!(self, Self::Down { is_initial: true, .. })
    }

    /// Waits for the end of the first attempt to connect: a link is dialed when it is first used, and before that says nothing about
    /// its peer.
    pub async fn after_first_attempt(link: &dyn Link, within: Duration) -> Self {
        let mut state = link.state();
        // Late or failed, the present state says so.
        let _ = timeout(within, state.wait_for(|state| !state.is_initial())).await;
        state.borrow().clone()
    }

    pub fn peer(&self) -> Option<&Arc<Peer>> {
        match self {
            Self::Up { peer, .. } => Some(peer),
            Self::Down { .. } => None,
        }
    }
}

/// Serves peers' requests. Its futures may be dropped at any await: run work that must be finished in a task of its
/// own.
pub trait Handler: Send + Sync {
    fn call<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>>;

    /// Processes a message. The next message to the same service is delivered, and the peer's window grows again, when
    /// this future ends.
    fn receive<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, ()>;

    /// Serves a stream that the peer has opened. Dropping one half aborts it.
    fn stream<'a>(
        &'a self,
        _peer: &'a Peer,
        _service: u16,
        _writer: StreamWriter,
        _reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// A peer has connected. Called before any of its requests.
    fn connected(&self, _link: Arc<dyn Link>) {}
}

/// Accepts connections until it is dropped, which also closes them.
pub struct Listening {
    /// The bound address, with the actual port if port 0 was requested.
    pub address: String,
    task: JoinHandle<()>,
}

impl Listening {
    pub(super) fn new(address: String, task: JoinHandle<()>) -> Self {
        Self { address, task }
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.task.abort();
    }
}
