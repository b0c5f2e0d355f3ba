//! The transport over TCP sockets.
//!
//! Invariant: without a secret this node accepts connections on loopback only; the number of peers, of handshakes in progress, and
//! of remembered rejections is limited.

pub(crate) mod connection;
pub(crate) mod connection_setup;
pub(crate) mod dialer;
mod handlers;
pub mod inbound_peers;
mod rejected_peers;
pub(crate) mod stream;
mod tls;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::locks::lock;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::error::NetError;
use super::link::{Handler, Identity, Link, LinkState, Listening, Net};
use super::settings::{Settings, TlsFiles};
use super::wire::handshake::is_valid_name;
use connection::{AcceptedLink, PeerConnection};
use connection_setup::{ConnectionSetup, Established, Halves, Io, SetupError};
use dialer::{Connect, Dialed, DialedLink};
use inbound_peers::InboundPeers;
use rejected_peers::{RejectedPeerLog, RejectionNote};
use tls::Tls;

/// All TCP connections of one node.
pub struct TcpNet {
    node: Arc<TcpNode>,
}

struct TcpNode {
    setup: ConnectionSetup,
    tls: Option<Mutex<Tls>>,
    settings: Settings,
    handler: Arc<dyn Handler>,
    clock: Clock,
    rejected: Mutex<RejectedPeerLog>,
    peer_slots: Arc<Semaphore>,
    handshake_slots: Arc<Semaphore>,
    inbound_peers: InboundPeers,
}

impl TcpNet {
    /// Reads the TLS certificates, if any are configured. Relative paths start at `folder`.
    pub fn new(
        identity: Identity,
        settings: Settings,
        folder: &Path,
        clock: Clock,
        handler: Arc<dyn Handler>,
    ) -> Result<Self, NetError> {
        for name in [&identity.me.name, &identity.cluster] {
            if !is_valid_name(name) {
                return Err(NetError::Name { name: name.clone() });
            }
        }
        let tls = settings.tls.as_ref().map(|files| Tls::read(files, folder).map(Mutex::new)).transpose()?;
        let rejected = RejectedPeerLog::new(settings.refusals_remembered, settings.refusals_remembered_for.as_i64());
        let semaphore = |most: usize| Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
        let (peer_slots, handshake_slots) = (semaphore(settings.connections), semaphore(settings.handshakes));
        let setup = ConnectionSetup::new(identity, &settings);
        let rejected = Mutex::new(rejected);
        let inbound_peers = InboundPeers::default();
        let local =
            TcpNode { setup, tls, settings, handler, clock, rejected, peer_slots, handshake_slots, inbound_peers };
        Ok(Self { node: Arc::new(local) })
    }

    pub fn has_tls(&self) -> bool {
        self.node.tls.is_some()
    }

    /// New connections use these certificates, if TLS is on.
    pub fn reload_tls(&self, files: &TlsFiles, folder: &Path) -> Result<(), NetError> {
        let read = Tls::read(files, folder)?;
        if let Some(tls) = &self.node.tls {
            *lock(tls) = read;
        }
        Ok(())
    }

    async fn bind(&self, address: &str) -> Result<Listening, NetError> {
        let unusable = |reason: String| NetError::Listen { address: address.to_owned(), reason };
        let found = tokio::net::lookup_host(address).await.map_err(|error| unusable(error.to_string()))?;
        let addresses: Vec<SocketAddr> = found.collect();
        addresses.iter().try_for_each(|place| self.check_secure(*place))?;
        let listener = TcpListener::bind(&addresses[..]).await.map_err(|error| unusable(error.to_string()))?;
        let bound = listener.local_addr().map_err(|error| unusable(error.to_string()))?;
        self.accept_from(listener, bound)
    }

    /// As `listen`, with a listener that is `bound` already. Connections that wait in it are served, too.
    pub fn accept_from(&self, listener: TcpListener, bound: SocketAddr) -> Result<Listening, NetError> {
        self.check_secure(bound)?;
        Ok(Listening::new(bound.to_string(), tokio::spawn(self.node.clone().accept_all(listener))))
    }

    fn check_secure(&self, address: SocketAddr) -> Result<(), NetError> {
        if !address.ip().to_canonical().is_loopback() && self.node.setup.identity.secret.is_empty() {
            return Err(NetError::Insecure { address: address.to_string() });
        }
        Ok(())
    }
}

impl Net for TcpNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Listening, NetError>> {
        Box::pin(self.bind(address))
    }

    fn dial(&self, address: &str) -> Arc<dyn Link> {
        DialedLink::start(address, self.node.settings.reconnect, self.node.clone())
    }

    fn is_refused(&self, address: String) -> BoxFuture<'static, bool> {
        Box::pin(async {
            TcpStream::connect(address).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        })
    }
}

/// The pause after a failed `accept`, usually because the process has no file descriptors left.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);

impl TcpNode {
    async fn accept_all(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((socket, from)) => {
                    while connections.try_join_next().is_some() {}
                    match self.handshake_slots.clone().try_acquire_owned() {
                        Ok(place) => drop(connections.spawn(self.clone().serve(socket, from.ip(), place))),
                        Err(_) => {
                            self.log_rejection(from.ip(), "too many handshakes", "too many handshakes are under way")
                        }
                    }
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: TcpStream, from: IpAddr, handshake_slot: OwnedSemaphorePermit) {
        let (established, halves, _peer_slot) = match self.accept(socket).await {
            Ok(established) => established,
            Err(error) => return self.log_rejection(from, error.category(), &error.to_string()),
        };
        drop(handshake_slot);
        lock(&self.rejected).forget(&from.to_string());
        let (link_state, _) = watch::channel(LinkState::initial());
        let connection = self.new_connection(&established, link_state);
        connection.announce();
        info!(peer = established.peer.name, %from, "connected");
        self.inbound_peers.announce(&established.peer);
        self.handler.connected(Arc::new(AcceptedLink(connection.clone())));
        let reason = connection.run(halves, self.handler.clone(), self.settings.alive_interval.duration()).await;
        info!(peer = established.peer.name, %from, reason, "disconnected");
    }

    fn tls(&self) -> Option<Tls> {
        self.tls.as_ref().map(|tls| lock(tls).clone())
    }

    async fn accept(&self, socket: TcpStream) -> Result<(Established, Halves, OwnedSemaphorePermit), SetupError> {
        disable_nagle(&socket)?;
        let (io, binding) = match self.tls() {
            None => (Box::new(socket) as Box<dyn Io>, Vec::new()),
            Some(tls) => {
                let limit = self.setup.handshake_timeout;
                tokio::time::timeout(limit, tls.accept(socket)).await.unwrap_or(Err(SetupError::Timeout))?
            }
        };
        self.setup.accept(io, binding, || self.peer_slots.clone().try_acquire_owned().ok()).await
    }

    fn new_connection(&self, established: &Established, link_state: watch::Sender<LinkState>) -> Arc<PeerConnection> {
        PeerConnection::new(established, self.settings.send_queue.0, next_connection_number(), link_state)
    }

    fn log_rejection(&self, from: IpAddr, sort: &'static str, reason: &str) {
        let note = lock(&self.rejected).note(self.clock.now_ms(), &from.to_string(), sort);
        match note {
            RejectionNote::First => warn!(%from, reason, "refused a peer"),
            RejectionNote::Overflow => warn!("too many rejected peers to remember; further ones are not logged"),
            RejectionNote::Known => {}
        }
    }

    async fn connect_and_authenticate(&self, address: &str) -> Result<(Established, Halves), SetupError> {
        let limit = self.setup.handshake_timeout;
        let connected = async {
            let socket = TcpStream::connect(address).await.map_err(|error| SetupError::Io(error.to_string()))?;
            disable_nagle(&socket)?;
            match self.tls() {
                None => Ok((Box::new(socket) as Box<dyn Io>, Vec::new())),
                Some(tls) => tls.connect(host(address), socket).await,
            }
        };
        let (io, binding) = tokio::time::timeout(limit, connected).await.unwrap_or(Err(SetupError::Timeout))?;
        self.setup.dial(io, binding).await
    }
}

impl Connect for TcpNode {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        link_state: &'a watch::Sender<LinkState>,
    ) -> BoxFuture<'a, Result<Dialed, SetupError>> {
        Box::pin(async move {
            let (established, halves) = self.connect_and_authenticate(address).await?;
            let connection = self.new_connection(&established, link_state.clone());
            let (handler, alive) = (self.handler.clone(), self.settings.alive_interval.duration());
            let running = connection.clone();
            let run = Box::pin(async move { running.run(halves, handler, alive).await });
            Ok(Dialed { connection, run })
        })
    }

    fn inbound_peers(&self) -> &InboundPeers {
        &self.inbound_peers
    }
}

/// A number that is unique among this process's connections.
pub fn next_connection_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn disable_nagle(socket: &TcpStream) -> Result<(), SetupError> {
    // Send small frames at once: a caller may be waiting for them.
    socket.set_nodelay(true).map_err(|error| SetupError::Io(error.to_string()))
}

/// The host of host:port, without an IPv6 address's brackets.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests;
