//! This master's connections to the other masters.
//!
//! Invariant: there is one link for each other master whose address is known. Messages that cannot be sent at once are
//! dropped: Raft repeats them. The end of a connection is reported before anything is sent over the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_net::link::{Link, LinkState, Net};
use holdfast_net::service;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::group_service::MasterEvent;
use super::raft::wire::MasterId;

struct PeerMaster {
    address: String,
    link: Arc<dyn Link>,
    watch: JoinHandle<()>,
}

impl Drop for PeerMaster {
    fn drop(&mut self) {
        self.watch.abort();
        self.link.close("the peer is not a master any more, or has another address");
    }
}

pub struct PeerMasters {
    net: Arc<dyn Net>,
    events: mpsc::Sender<MasterEvent>,
    peers: BTreeMap<MasterId, PeerMaster>,
    up: BTreeSet<MasterId>,
}

impl PeerMasters {
    pub fn new(net: Arc<dyn Net>, events: mpsc::Sender<MasterEvent>) -> Self {
        Self { net, events, peers: BTreeMap::new(), up: BTreeSet::new() }
    }

    /// Keeps links to exactly these masters.
    pub fn set(&mut self, me: MasterId, addresses: &BTreeMap<MasterId, String>) {
        self.peers.retain(|id, peer| addresses.get(id) == Some(&peer.address));
        self.up.retain(|id| self.peers.contains_key(id));
        for (id, address) in addresses.iter().filter(|(id, _)| **id != me) {
            if !self.peers.contains_key(id) {
                let link = self.net.dial(address);
                let watch = tokio::spawn(watch(*id, link.clone(), self.events.clone()));
                self.peers.insert(*id, PeerMaster { address: address.clone(), link, watch });
            }
        }
    }

    /// Returns whether that is new.
    pub fn set_up(&mut self, id: MasterId, is_up: bool) -> bool {
        match is_up && self.peers.contains_key(&id) {
            true => self.up.insert(id),
            false => self.up.remove(&id),
        }
    }

    /// `false`: there is no link that takes the message.
    pub fn send(&self, to: MasterId, message: Bytes) -> bool {
        let peer = self.peers.get(&to);
        peer.is_some_and(|peer| peer.link.send(service::RAFT, message).is_ok())
    }
}

async fn watch(master: MasterId, link: Arc<dyn Link>, events: mpsc::Sender<MasterEvent>) {
    let mut state = link.state();
    let mut known = None;
    loop {
        let now = match &*state.borrow_and_update() {
            LinkState::Up { connection, .. } => Some(*connection),
            LinkState::Down { .. } => None,
        };
        if now != known {
            // A new connection means that the one before has ended, even if that was never seen.
            if known.is_some() && events.send(MasterEvent::Peer { master, is_up: false }).await.is_err() {
                return;
            }
            if now.is_some() && events.send(MasterEvent::Peer { master, is_up: true }).await.is_err() {
                return;
            }
            known = now;
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}
