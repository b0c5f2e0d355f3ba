//! The network within one process, for tests. Frames, handshakes and windows are the same as over sockets, but the
//! pipes beneath can be delayed, cut in one or both directions, or broken, and messages and calls can be lost.
//!
//! Invariant: everything above the pipes is the code that `tcp` uses, so a test covers the protocol itself.

mod relay;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_runtime::locks::lock;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::error::{CallRefusal, NetError};
use super::link::{Handler, Identity, Link, LinkState, Listening, Net, Peer};
use super::settings::Settings;
use super::tcp::connection::{AcceptedLink, PeerConnection};
use super::tcp::connection_setup::{ConnectionSetup, SetupError};
use super::tcp::dialer::{Connect, Dialed, DialedLink};
use super::tcp::inbound_peers::InboundPeers;
use super::tcp::next_connection_number;
use super::tcp::stream::{StreamReader, StreamWriter};
use relay::{LinkFaults, connect_pipes};

/// The network of a test. Nodes are named as in their identities.
#[derive(Clone, Default)]
pub struct MemoryNet {
    faults: LinkFaults,
    listeners: Arc<Mutex<HashMap<String, MemoryListener>>>,
}

#[derive(Clone)]
struct MemoryListener {
    node: String,
    connections: mpsc::Sender<DuplexStream>,
}

/// Connections that wait to be accepted.
const BACKLOG: usize = 64;
const PIPE_BYTES: usize = 64 << 10;

impl MemoryNet {
    pub fn node(&self, identity: Identity, settings: Settings, handler: Arc<dyn Handler>) -> Arc<dyn Net> {
        let handler = Arc::new(LossyHandler { handler, faults: self.faults.clone(), me: identity.me.name.clone() });
        let setup = ConnectionSetup::new(identity, &settings);
        Arc::new(MemoryNode(Arc::new(NodeNet {
            net: self.clone(),
            setup,
            settings,
            handler,
            inbound_peers: InboundPeers::default(),
        })))
    }

    /// Blocks all bytes in one direction. They are delivered after `heal` if the connection still exists.
    pub fn cut(&self, from: &str, to: &str) {
        self.faults.set(from, to, |fault| fault.is_cut = true);
    }

    pub fn cut_both(&self, one: &str, other: &str) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub fn delay(&self, from: &str, to: &str, delay: Duration) {
        self.faults.set(from, to, |fault| fault.delay = delay);
    }

    /// Loses every n-th message or call from one node to the other; zero loses none.
    pub fn lose(&self, from: &str, to: &str, every: u64) {
        self.faults.set(from, to, |fault| fault.lose_every = every);
    }

    /// Closes the connections between two nodes; they may reconnect.
    pub fn break_off(&self, one: &str, other: &str) {
        for (from, to) in [(one, other), (other, one)] {
            self.faults.set(from, to, |fault| fault.breaks += 1);
        }
    }

    /// Removes cuts, delays and losses between two nodes.
    pub fn heal(&self, one: &str, other: &str) {
        for (from, to) in [(one, other), (other, one)] {
            self.faults.set(from, to, |fault| {
                (fault.is_cut, fault.delay, fault.lose_every) = (false, Duration::ZERO, 0);
            });
        }
    }
}

struct MemoryNode(Arc<NodeNet>);

struct NodeNet {
    net: MemoryNet,
    setup: ConnectionSetup,
    settings: Settings,
    handler: Arc<LossyHandler>,
    inbound_peers: InboundPeers,
}

impl Net for MemoryNode {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Listening, NetError>> {
        Box::pin(async move {
            let (sender, incoming) = mpsc::channel(BACKLOG);
            let mut listeners = lock(&self.0.net.listeners);
            if listeners.get(address).is_some_and(|listener| !listener.connections.is_closed()) {
                return Err(NetError::Listen { address: address.to_owned(), reason: "the address is in use".into() });
            }
            listeners.insert(
                address.to_owned(),
                MemoryListener { node: self.0.setup.identity.me.name.clone(), connections: sender },
            );
            Ok(Listening::new(address.to_owned(), tokio::spawn(self.0.clone().accept_all(incoming))))
        })
    }

    fn dial(&self, address: &str) -> Arc<dyn Link> {
        DialedLink::start(address, self.0.settings.reconnect, self.0.clone())
    }
}

impl NodeNet {
    async fn accept_all(self: Arc<Self>, mut incoming: mpsc::Receiver<DuplexStream>) {
        let mut connections = JoinSet::new();
        while let Some(pipe) = incoming.recv().await {
            while connections.try_join_next().is_some() {}
            connections.spawn(self.clone().serve(pipe));
        }
    }

    async fn serve(self: Arc<Self>, pipe: DuplexStream) {
        let Ok((established, halves, ())) = self.setup.accept(Box::new(pipe), Vec::new(), || Some(())).await else {
            return;
        };
        let (link_state, _) = watch::channel(LinkState::initial());
        let connection =
            PeerConnection::new(&established, self.settings.send_queue.0, next_connection_number(), link_state);
        connection.announce();
        self.inbound_peers.announce(&established.peer);
        self.handler.connected(Arc::new(AcceptedLink(connection.clone())));
        connection.run(halves, self.handler.clone(), self.settings.alive_interval.duration()).await;
    }
}

impl Connect for NodeNet {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        link_state: &'a watch::Sender<LinkState>,
    ) -> BoxFuture<'a, Result<Dialed, SetupError>> {
        Box::pin(async move {
            let not_listening = || SetupError::Io("nobody listens there".into());
            let listener = lock(&self.net.listeners).get(address).cloned().ok_or_else(not_listening)?;
            let (ours, our_end) = tokio::io::duplex(PIPE_BYTES);
            let (theirs, their_end) = tokio::io::duplex(PIPE_BYTES);
            listener.connections.try_send(theirs).map_err(|_| not_listening())?;
            connect_pipes(&self.net.faults, (&self.setup.identity.me.name, our_end), (&listener.node, their_end));
            let (established, halves) = self.setup.dial(Box::new(ours), Vec::new()).await?;
            let number = next_connection_number();
            let connection = PeerConnection::new(&established, self.settings.send_queue.0, number, link_state.clone());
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

/// Drops some messages and calls before the actual handler.
struct LossyHandler {
    handler: Arc<dyn Handler>,
    faults: LinkFaults,
    me: String,
}

impl Handler for LossyHandler {
    fn call<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, Result<Bytes, CallRefusal>> {
        if self.faults.loses(&peer.name, &self.me) {
            // The caller runs into its deadline.
            return Box::pin(std::future::pending());
        }
        self.handler.call(peer, service, body)
    }

    fn receive<'a>(&'a self, peer: &'a Peer, service: u16, body: Bytes) -> BoxFuture<'a, ()> {
        if self.faults.loses(&peer.name, &self.me) {
            return Box::pin(std::future::ready(()));
        }
        self.handler.receive(peer, service, body)
    }

    fn stream<'a>(
        &'a self,
        peer: &'a Peer,
        service: u16,
        writer: StreamWriter,
        reader: StreamReader,
    ) -> BoxFuture<'a, ()> {
        self.handler.stream(peer, service, writer, reader)
    }

    fn connected(&self, link: Arc<dyn Link>) {
        self.handler.connected(link);
    }
}

#[cfg(test)]
mod tests;
