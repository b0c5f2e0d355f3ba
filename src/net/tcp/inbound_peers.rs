//! Announces peers that connect to this node, so that a dialer which could not reach one of them retries at once.
//!
//! Invariant: a waiting dialer misses no arrival. If it is too far behind to know, it assumes that its peer has
//! arrived.

use std::sync::Arc;

use tokio::sync::broadcast::{self, error::RecvError};

use crate::wire::hello::Peer;

/// A dialer that is further behind assumes that its peer has arrived.
const MAX_BEHIND: usize = 64;

/// The purpose under which a hello states the peer's own listening address.
pub const LISTEN_PURPOSE: &str = "net";

/// Broadcasts the listening addresses of peers that have connected to this node.
pub struct InboundPeers(broadcast::Sender<Arc<str>>);

impl Default for InboundPeers {
    fn default() -> Self {
        Self(broadcast::channel(MAX_BEHIND).0)
    }
}

impl InboundPeers {
    pub fn announce(&self, peer: &Peer) {
        if let Some(address) = peer.address(LISTEN_PURPOSE) {
            // An error only means that no dialer is waiting.
            let _ = self.0.send(address.into());
        }
    }

    /// Resolves when the peer that listens at `address` connects to this node. Arrivals before this call do not count.
    pub fn wait_for(&self, address: &str) -> impl Future<Output = ()> + Send + 'static {
        let (address, mut arrivals) = (address.to_owned(), self.0.subscribe());
        async move {
            loop {
                match arrivals.recv().await {
                    Ok(arrived) if *arrived == *address => return,
                    Ok(_) => {}
                    Err(RecvError::Lagged(_)) => return,
                    Err(RecvError::Closed) => std::future::pending().await,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn peer(address: &str) -> Peer {
        let addresses = vec![(LISTEN_PURPOSE.to_owned(), address.to_owned())];
        Peer { name: "a".into(), roles: vec![], addresses, boot: 1 }
    }

    #[test]
    fn who_waits_hears_of_the_one_he_waits_for() {
        let arrivals = InboundPeers::default();
        arrivals.announce(&peer("127.0.0.1:1"));
        let mut next = Box::pin(arrivals.wait_for("127.0.0.1:1"));
        assert!((&mut next).now_or_never().is_none(), "that was before");
        arrivals.announce(&peer("127.0.0.1:2"));
        assert!((&mut next).now_or_never().is_none(), "another");
        arrivals.announce(&peer("127.0.0.1:1"));
        assert!(next.now_or_never().is_some());
    }
}
