//! The links to other nodes that a process shares, and the route to a task's owner.
//!
//! Invariant: each address in the directory has at most one link; the number of links is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use holdfast_model::task::{NodeName, Task};
use holdfast_runtime::locks::lock;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::warn;

use super::control::Directory;
use super::directory_lookup;
use super::link::{Link, Net};
use super::service::FindLink;

/// The newest directory, and notice of the next one.
pub type DirectoryWatch = watch::Receiver<Arc<Directory>>;

/// A process's links to other nodes.
pub struct Peers {
    net: Arc<dyn Net>,
    /// Links run here, not on the runtime of their first user: an actor's thread may end before the node does.
    runtime: Handle,
    max_links: usize,
    links: Mutex<BTreeMap<String, Arc<dyn Link>>>,
}

impl Peers {
    /// Call it within the runtime on which the links are to run.
    pub fn new(net: Arc<dyn Net>, max_links: usize) -> Arc<Self> {
        Arc::new(Self { net, runtime: Handle::current(), max_links, links: Mutex::default() })
    }

    /// The link to this address, dialed on first use. `None` if there are too many links already.
    pub fn link_to(&self, address: &str) -> Option<Arc<dyn Link>> {
        let mut links = lock(&self.links);
        if let Some(link) = links.get(address) {
            return Some(link.clone());
        }
        if links.len() >= self.max_links {
            warn!(address, max_links = self.max_links, "too many links to other nodes; not connecting to this one");
            return None;
        }
        let _within = self.runtime.enter();
        let link = self.net.dial(address);
        links.insert(address.to_owned(), link.clone());
        Some(link)
    }

    /// Drops the links to all other addresses. They close once their last user drops them.
    pub fn retain(&self, addresses: &BTreeSet<String>) {
        lock(&self.links).retain(|address, _| addresses.contains(address));
    }

    /// Drops the links to addresses that leave the directory. Ends when the directory's sender is dropped.
    pub async fn follow_directories(self: Arc<Self>, mut directories: DirectoryWatch) {
        while directories.changed().await.is_ok() {
            let addresses = directory_lookup::addresses(&directories.borrow_and_update());
            self.retain(&addresses);
        }
    }

    /// Finds the node that serves its embedded tiers.
    pub fn find_store(self: &Arc<Self>, directories: DirectoryWatch) -> FindLink {
        let peers = self.clone();
        Arc::new(move || {
            let address = directory_lookup::store(&directories.borrow())?.listen.clone()?;
            peers.link_to(&address)
        })
    }
}

/// Where a task's owner is.
pub enum TaskRoute {
    /// In this process, or there is no directory yet.
    Local,
    Remote(Arc<dyn Link>),
    /// It has no owner, or the owner's address is unknown.
    Unassigned,
}

/// Finds the owner of a task in the newest directory.
#[derive(Clone)]
pub struct TaskRouter {
    pub me: NodeName,
    pub directories: DirectoryWatch,
    pub peers: Arc<Peers>,
}

impl TaskRouter {
    pub fn route(&self, task: &Task) -> TaskRoute {
        let address = {
            let directory = self.directories.borrow();
            let Some(assignment) = directory_lookup::assignment(&directory, task) else {
                return if directory.version == 0 { TaskRoute::Local } else { TaskRoute::Unassigned };
            };
            match &assignment.owner {
                None => return TaskRoute::Unassigned,
                Some(owner) if *owner == self.me => return TaskRoute::Local,
                Some(owner) => {
                    directory_lookup::node(&directory, owner).and_then(|(profile, _)| profile.listen.clone())
                }
            }
        };
        address.and_then(|address| self.peers.link_to(&address)).map_or(TaskRoute::Unassigned, TaskRoute::Remote)
    }
}

#[cfg(test)]
#[path = "peers_tests.rs"]
mod tests;
