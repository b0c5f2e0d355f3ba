//! The nodes' processes that are connected to this master, by their authenticated name and boot id.
//!
//! Invariant: a session is one process, and ends with the last of its connections. Bounded by `[net] connections`.
//! Messages that cannot be sent at once are dropped: the node's next heartbeat shows what it lacks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use holdfast_net::link::{Link, LinkState, Peer};
use holdfast_runtime::locks::lock;
use tokio::sync::mpsc;

use super::events::SessionId;
use crate::group_service::MasterEvent;

/// The connections of all sessions.
pub struct SessionLinks {
    open: Mutex<OpenSessions>,
    events: mpsc::Sender<MasterEvent>,
}

#[derive(Default)]
struct OpenSessions {
    last: SessionId,
    by_peer: BTreeMap<(String, u128), SessionId>,
    links: BTreeMap<SessionId, Links>,
}

/// Each with the number of its connection; the newest is the last.
type Links = Vec<(u64, Arc<dyn Link>)>;

impl SessionLinks {
    pub fn new(events: mpsc::Sender<MasterEvent>) -> Arc<Self> {
        Arc::new(Self { open: Mutex::default(), events })
    }

    pub fn connected(self: &Arc<Self>, link: Arc<dyn Link>) {
        let mut state = link.state();
        let LinkState::Up { peer, connection } = state.borrow_and_update().clone() else { return };
        let key = (peer.name.clone(), peer.boot);
        let peer = peer.clone();
        let session = {
            let mut open = lock(&self.open);
            let OpenSessions { last, by_peer, links } = &mut *open;
            let session = *by_peer.entry(key.clone()).or_insert_with(|| {
                *last += 1;
                *last
            });
            links.entry(session).or_default().push((connection, link));
            session
        };
        let sessions = self.clone();
        tokio::spawn(async move {
            // Waits for room in the queue: the report may be late, but must arrive. A node is lost only after a timeout
            // anyway.
            let _ = sessions.events.send(MasterEvent::Opened { session, peer }).await;
            let _ = state
                .wait_for(|state| !matches!(state, LinkState::Up { connection: it, .. } if *it == connection))
                .await;
            if sessions.drop_link(&key, session, connection) {
                let _ = sessions.events.send(MasterEvent::Closed { session }).await;
            }
        });
    }

    /// Returns whether it was the session's last connection.
    fn drop_link(&self, key: &(String, u128), session: SessionId, connection: u64) -> bool {
        let mut open = lock(&self.open);
        let OpenSessions { by_peer, links, .. } = &mut *open;
        let Some(remaining) = links.get_mut(&session) else { return false };
        remaining.retain(|(number, _)| *number != connection);
        let is_last = remaining.is_empty();
        if is_last {
            links.remove(&session);
            by_peer.remove(key);
        }
        is_last
    }

    /// `None` if its connections have just ended.
    pub fn of(&self, peer: &Peer) -> Option<SessionId> {
        lock(&self.open).by_peer.get(&(peer.name.clone(), peer.boot)).copied()
    }

    pub fn all(&self) -> Vec<SessionId> {
        lock(&self.open).links.keys().copied().collect()
    }

    /// Over the newest connection that accepts the message.
    pub fn send(&self, session: SessionId, service: u16, body: &Bytes) {
        let links = lock(&self.open).links.get(&session).cloned().unwrap_or_default();
        let _ = links.iter().rev().find(|(_, link)| link.send(service, body.clone()).is_ok());
    }
}
