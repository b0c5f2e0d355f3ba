//! Remembers nodes that were lost while draining. If one comes back, it is drained again.
//!
//! Invariant: an entry is about one process, never about another with the same name. Bounded.

use std::collections::VecDeque;

use holdfast_model::task::{BootId, NodeName};

/// More than a cluster has nodes; beyond it the oldest entry is dropped.
const ENTRIES_MAX: usize = 1_024;

/// In the active master's memory, not replicated.
#[derive(Debug, Default)]
pub struct Drained(VecDeque<(NodeName, BootId)>);

impl Drained {
    pub fn remember(&mut self, node: &NodeName, boot: BootId) {
        self.forget(node);
        if self.0.len() >= ENTRIES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((node.clone(), boot));
    }

    pub fn contains(&self, node: &NodeName, boot: BootId) -> bool {
        self.0.iter().any(|it| it.0 == *node && it.1 == boot)
    }

    /// The node is draining again, or another process has its name.
    pub fn forget(&mut self, node: &NodeName) {
        self.0.retain(|it| it.0 != *node);
    }

    pub fn iter(&self) -> impl Iterator<Item = &(NodeName, BootId)> {
        self.0.iter()
    }
}
