//! The parents that the current statement has deleted. MySQL may log the delete of a child after its parent's. Pure.
//!
//! Invariant: a row that went with its parent is not taken back again.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::id::Key;

use super::parent_deletes::CascadeLink;

const MOST_KEYS: usize = 100_000;

/// By child: the keys of its deleted parents. `None`: they are not all known.
#[derive(Debug, Default)]
pub struct StatementDeletes(BTreeMap<usize, Option<BTreeSet<Key>>>);

impl StatementDeletes {
    /// `links`: a table is a child before it is a parent.
    pub fn add(&mut self, links: &[CascadeLink], child: usize, key: Option<Key>) {
        match (self.0.entry(child).or_insert_with(|| Some(BTreeSet::new())), key) {
            (Some(keys), Some(key)) if keys.len() < MOST_KEYS => _ = keys.insert(key),
            (keys, _) => *keys = None,
        }
        for link in links {
            if link.rule.on_delete && self.0.contains_key(&link.parent) {
                self.0.insert(link.child, None);
            }
        }
    }

    /// Has a cascade removed this logged row already? `None`: that is not known. `parent` gives the key that the row names.
    pub fn has_removed(&mut self, child: usize, is_delete: bool, parent: impl FnOnce() -> Option<Key>) -> Option<bool> {
        let Some(keys) = self.0.get_mut(&child) else { return Some(false) };
        match (keys, parent()) {
            (keys, Some(key)) if is_delete => keys.as_ref().map(|keys| keys.contains(&key)),
            // The parent is back, as after `replace`.
            (Some(keys), Some(key)) => {
                keys.remove(&key);
                Some(false)
            }
            _ => Some(false),
        }
    }
}
