//! A node's connections to the masters, and which of them is active. Pure.
//!
//! Invariant: the numbers of connections and of remembered standings are limited.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::task::NodeName;

use super::events::Effect;

/// Limit of connections to masters.
const MASTERS_MAX: usize = 16;
/// Limit of remembered master standings.
const STANDINGS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectedMaster {
    pub peer: NodeName,
    pub connection: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MasterStanding {
    term: u64,
    is_active: bool,
}

#[derive(Debug)]
pub struct MasterLinks {
    /// By address; `None`: not connected.
    masters: BTreeMap<String, Option<ConnectedMaster>>,
    /// Addresses that masters named as the active one's and that are not in the directory.
    hints: BTreeSet<String>,
    standings: BTreeMap<NodeName, MasterStanding>,
}

impl MasterLinks {
    pub fn new(masters: &[String]) -> Self {
        Self {
            masters: masters.iter().take(MASTERS_MAX).map(|address| (address.clone(), None)).collect(),
            hints: BTreeSet::new(),
            standings: BTreeMap::new(),
        }
    }

    /// `None`: the connection is lost.
    pub fn set_link(&mut self, address: &str, link: Option<ConnectedMaster>) {
        if let Some(master) = self.masters.get_mut(address) {
            *master = link;
        }
    }

    pub fn set_standing(&mut self, from: NodeName, term: u64, is_active: bool) {
        if self.standings.len() >= STANDINGS_MAX {
            let masters = &self.masters;
            self.standings.retain(|name, _| masters.values().flatten().any(|link| link.peer == *name));
        }
        self.standings.insert(from, MasterStanding { term, is_active });
    }

    /// The addresses of connected masters that have not told their standing.
    pub fn without_standing(&self) -> impl Iterator<Item = &String> {
        let is_unknown = |link: &ConnectedMaster| !self.standings.contains_key(&link.peer);
        self.masters.iter().filter(move |(_, link)| link.as_ref().is_some_and(is_unknown)).map(|(address, _)| address)
    }

    /// A master has named this address as the active one's. `known`: the masters in the directory.
    pub fn hint(&mut self, active: String, known: &[String], effects: &mut Vec<Effect>) {
        if !self.masters.contains_key(&active) {
            self.hints.insert(active);
            self.dial(known, effects);
        }
    }

    /// A new directory has these masters.
    pub fn follow(&mut self, known: &[String], effects: &mut Vec<Effect>) {
        self.hints.clear();
        self.dial(known, effects);
    }

    /// The master with the latest term of those that claim to be active: the others do not know yet that they were
    /// deposed.
    pub fn active(&self) -> Option<(&str, &ConnectedMaster)> {
        let connected = self.masters.iter().filter_map(|(address, link)| Some((address.as_str(), link.as_ref()?)));
        let active = connected.filter_map(|(address, link)| {
            let standing = self.standings.get(&link.peer).filter(|standing| standing.is_active)?;
            Some((standing.term, (address, link)))
        });
        active.max_by_key(|(term, _)| *term).map(|(_, link)| link)
    }

    /// Connects to the masters in the directory, and to those that were named as active since.
    fn dial(&mut self, known: &[String], effects: &mut Vec<Effect>) {
        let wanted: BTreeSet<String> = match known.is_empty() {
            true => self.masters.keys().chain(&self.hints).take(MASTERS_MAX).cloned().collect(),
            false => known.iter().chain(&self.hints).take(MASTERS_MAX).cloned().collect(),
        };
        if wanted.iter().eq(self.masters.keys()) {
            return;
        }
        self.masters.retain(|address, _| wanted.contains(address));
        for address in &wanted {
            self.masters.entry(address.clone()).or_default();
        }
        effects.push(Effect::Dial(wanted));
    }
}
