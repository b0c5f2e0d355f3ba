//! A link that dials a peer, and dials again when the connection is lost.
//!
//! Invariant: there is at most one connection at a time. Without one, calls fail at once instead of waiting. Pauses
//! between attempts grow up to a limit. If the unreachable peer connects to this node by itself, the pause is cut
//! short.

use std::future::Future;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::locks::lock;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::connection::{AcceptedLink, PeerConnection};
use super::connection_setup::SetupError;
use super::inbound_peers::InboundPeers;
use super::stream::{StreamReader, StreamWriter};
use crate::error::NetError;
use crate::link::{Link, LinkState};

/// A connection, and the future that runs it and returns why it ended.
pub struct Dialed {
    pub connection: Arc<PeerConnection>,
    pub run: BoxFuture<'static, String>,
}

pub trait Connect: Send + Sync + 'static {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        link_state: &'a watch::Sender<LinkState>,
    ) -> BoxFuture<'a, Result<Dialed, SetupError>>;

    /// The peers that connect to this node.
    fn inbound_peers(&self) -> &InboundPeers;
}

pub struct DialedLink {
    address: Arc<str>,
    current: Arc<Mutex<ConnectionSlot>>,
    link_state: watch::Sender<LinkState>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct ConnectionSlot {
    connection: Option<Arc<PeerConnection>>,
    closed: Option<String>,
}

impl DialedLink {
    pub fn start(address: &str, backoff: Backoff, connector: Arc<dyn Connect>) -> Arc<Self> {
        let (link_state, _) = watch::channel(LinkState::initial());
        let current = Arc::new(Mutex::new(ConnectionSlot::default()));
        let dialing = Dialing {
            address: address.into(),
            backoff,
            connector,
            current: Arc::downgrade(&current),
            link_state: link_state.clone(),
        };
        let task = tokio::spawn(dialing.run());
        Arc::new(Self { address: address.into(), current, link_state, task })
    }

    fn connection(&self) -> Result<AcceptedLink, NetError> {
        let current = lock(&self.current);
        match (&current.closed, &current.connection) {
            (None, Some(connection)) => Ok(AcceptedLink(connection.clone())),
            (Some(reason), _) => Err(self.lost(reason)),
            (None, None) => match &*self.link_state.borrow() {
                LinkState::Down { reason, .. } => Err(self.lost(reason)),
                LinkState::Up { .. } => Err(self.lost("the connection is closing")),
            },
        }
    }

    fn lost(&self, reason: &str) -> NetError {
        NetError::Lost { peer: self.address.to_string(), reason: reason.to_owned() }
    }
}

impl Link for DialedLink {
    fn call(&self, service: u16, body: Bytes, deadline: Duration) -> BoxFuture<'_, Result<Bytes, NetError>> {
        Box::pin(async move { self.connection()?.call(service, body, deadline).await })
    }

    fn send(&self, service: u16, body: Bytes) -> Result<(), NetError> {
        self.connection()?.send(service, body)
    }

    fn open(&self, service: u16) -> Result<(StreamWriter, StreamReader), NetError> {
        self.connection()?.open(service)
    }

    fn state(&self) -> watch::Receiver<LinkState> {
        self.link_state.subscribe()
    }

    /// Without a connection, calls say why they fail.
    fn overdue(&self) -> BoxFuture<'static, ()> {
        self.connection().map_or_else(|_| Box::pin(std::future::pending()) as _, |connection| connection.overdue())
    }

    fn close(&self, reason: &str) {
        let mut current = lock(&self.current);
        if current.closed.is_some() {
            return;
        }
        current.closed = Some(reason.to_owned());
        match current.connection.take() {
            // The dialing task ends with the connection, after the goodbye has been sent.
            Some(connection) => AcceptedLink(connection).close(reason),
            None => {
                self.task.abort();
                self.link_state.send_replace(LinkState::down(reason));
            }
        }
    }
}

impl Drop for DialedLink {
    fn drop(&mut self) {
        // A closed link must still send its goodbye.
        if lock(&self.current).closed.is_none() {
            self.task.abort();
        }
    }
}

struct Dialing {
    address: Arc<str>,
    backoff: Backoff,
    connector: Arc<dyn Connect>,
    /// Dropped with the link, which ends the dialing.
    current: Weak<Mutex<ConnectionSlot>>,
    link_state: watch::Sender<LinkState>,
}

/// A shorter connection counts as a failed attempt, so the back-off keeps growing.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The least pause, even if the peer has just connected to this node. Without it, two nodes that close each other's
/// connections would dial without pause.
const MIN_PAUSE: Duration = Duration::from_millis(50);

impl Dialing {
    async fn run(self) {
        let mut failures = 0;
        let mut logged = None;
        loop {
            let mut connected_at = None;
            let mut arrival = self.connector.inbound_peers().wait_for(&self.address);
            let reason = match self.connector.connect(&self.address, &self.link_state).await {
                Ok(Dialed { connection, run }) => {
                    info!(address = %self.address, peer = connection.peer().name, "connected");
                    logged = None;
                    connected_at = Some(holdfast_runtime::clock::instant());
                    let reason = self.run_connection(connection, run).await;
                    // The peer was connected all along, so only arrivals from now on count.
                    arrival = self.connector.inbound_peers().wait_for(&self.address);
                    reason
                }
                Err(error) => {
                    self.link_state.send_if_modified(|state| update_reason(state, &error.to_string()));
                    error.to_string()
                }
            };
            let Some(current) = self.current.upgrade() else { return };
            if lock(&current).closed.is_some() {
                return;
            }
            drop(current);
            if logged.as_ref() != Some(&reason) {
                warn!(address = %self.address, reason, "no connection; trying again");
                logged = Some(reason);
            }
            let has_settled = connected_at.is_some_and(|connected_at| connected_at.elapsed() >= STABLE_AFTER);
            failures = if has_settled { 1 } else { failures + 1 };
            self.pause(failures, arrival).await;
        }
    }

    /// Waits until the next attempt.
    async fn pause(&self, failures: u32, arrival: impl Future<Output = ()>) {
        let whole = self.backoff.delay(failures).duration();
        let least = whole.min(MIN_PAUSE);
        tokio::time::sleep(least).await;
        tokio::select! {
            () = tokio::time::sleep(whole.saturating_sub(least)) => {}
            () = arrival => {}
        }
    }

    async fn run_connection(&self, connection: Arc<PeerConnection>, run: impl Future<Output = String>) -> String {
        let Some(current) = self.current.upgrade() else { return String::new() };
        let closed = {
            let mut current = lock(&current);
            if current.closed.is_none() {
                current.connection = Some(connection.clone());
            }
            current.closed.clone()
        };
        drop(current);
        match closed {
            Some(reason) => AcceptedLink(connection).close(&reason),
            // Announce it only now that callers can find it.
            None => connection.announce(),
        }
        let reason = run.await;
        if let Some(current) = self.current.upgrade() {
            lock(&current).connection = None;
        }
        reason
    }
}

/// Notifies watchers only if the reason is new, not after each attempt.
fn update_reason(state: &mut LinkState, reason: &str) -> bool {
    let new = LinkState::down(reason);
    let is_new = *state != new;
    *state = new;
    is_new
}
