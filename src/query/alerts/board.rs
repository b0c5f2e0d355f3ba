//! All alerts of a node with their records, and what has changed since another node last heard. Pure.
//!
//! Invariant: merging is a maximum by `AlertRecord::rank`, so nodes agree in whatever order they hear of each other. What fires under a
//! definition is taken over by the next one of that name, so that it is cleared when it ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_model::id::Key;
use holdfast_model::task::BootId;
use serde::{Deserialize, Serialize};

use super::exchange::{BoardId, RecordId};
use super::notice::Notice;
use super::record::AlertRecord;
use super::rule::AlertRule;
use super::schedule::Check;

/// Records, keys and notices in one message, unless a single record has more.
const MESSAGE_ITEMS: usize = 5_000;

pub struct BoardEntry {
    pub rule: Arc<AlertRule>,
    pub record: AlertRecord,
    /// Of the board, at its last change.
    version: u64,
    /// The same, when it got its newest notice. Checks change a record all the time, and must not hold that notice back.
    notices_version: u64,
    /// The board that this change came from, which need not hear of it.
    source: Option<BoardId>,
    /// With the gaps of this fingerprint, no check up to this one can be decided.
    pub tried: Option<(u64, Check)>,
}

/// Some notices of one record.
pub type Outgoing<'a> = (RecordId, &'a BoardEntry, &'a [Notice]);

/// A board without its rules: for each alert its name, its fingerprint and its records.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredBoard(Vec<(String, u64, Vec<AlertRecord>)>);

pub struct AlertBoard {
    id: BoardId,
    version: u64,
    entries: BTreeMap<RecordId, BoardEntry>,
}

impl StoredBoard {
    pub fn erase(&mut self, keys: &[Key]) {
        self.0.iter_mut().flat_map(|(_, _, records)| records).for_each(|record| record.erase(keys));
    }
}

impl AlertBoard {
    pub fn new(boot: BootId) -> Self {
        Self { id: (boot, 0), version: 0, entries: BTreeMap::new() }
    }

    pub fn id(&self) -> BoardId {
        self.id
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Those of one alert are side by side.
    pub fn entries(&self) -> impl Iterator<Item = (RecordId, &BoardEntry)> {
        self.entries.iter().map(|(id, entry)| (*id, entry))
    }

    pub fn stored(&self) -> StoredBoard {
        let mut stored: Vec<(String, u64, Vec<AlertRecord>)> = Vec::new();
        for ((fingerprint, scope), entry) in self.entries() {
            if scope == 0 {
                stored.push((entry.rule.config.name.clone(), fingerprint, Vec::new()));
            }
            stored.last_mut().expect("scopes begin with 0").2.push(entry.record.clone());
        }
        StoredBoard(stored)
    }

    /// Puts these rules in force. `before`: the records so far.
    pub fn define(&mut self, now_ms: i64, rules: Vec<AlertRule>, before: StoredBoard, partitions: u16) {
        let mut before: BTreeMap<_, _> =
            before.0.into_iter().map(|(name, id, records)| (name, (id, records))).collect();
        (self.id.1, self.entries) = (self.id.1 + 1, BTreeMap::new());
        for rule in rules.into_iter().map(Arc::new) {
            let (fingerprint, mut records) = before.remove(&rule.config.name).unwrap_or_default();
            if fingerprint != rule.fingerprint || records.len() != rule.scopes.len() {
                records = AlertRecord::following(records, &rule, now_ms, partitions);
            }
            for (scope, mut record) in records.into_iter().enumerate() {
                record.outbox.retain(|_| rule.config.webhook.is_some());
                self.version += 1;
                let (rule, version) = (rule.clone(), self.version);
                let entry = BoardEntry { rule, record, version, notices_version: version, source: None, tried: None };
                self.entries.insert((entry.rule.fingerprint, scope), entry);
            }
        }
    }

    /// Nothing happens if the alert was dropped or changed meanwhile.
    pub fn change(&mut self, id: RecordId, change: impl FnOnce(&mut BoardEntry)) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let newest_notice = |entry: &BoardEntry| entry.record.outbox.last().map(Notice::identity);
        let (rank, notice) = (entry.record.rank(), newest_notice(entry));
        change(entry);
        if entry.record.rank() != rank {
            self.version += 1;
            (entry.version, entry.source) = (self.version, None);
        }
        if newest_notice(entry) != notice {
            entry.notices_version = self.version;
        }
    }

    pub fn merge(&mut self, now_ms: i64, source: BoardId, changes: Vec<(RecordId, AlertRecord)>) {
        for (id, mut other) in changes {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            let is_replaced = entry.record.rank() < other.rank();
            if is_replaced {
                std::mem::swap(&mut entry.record, &mut other);
            }
            let has_diverged = entry.record.has_missed(&other);
            if has_diverged {
                entry.record.overrule(&entry.rule, other, now_ms);
            }
            if is_replaced || has_diverged {
                self.version += 1;
                (entry.version, entry.source, entry.tried) = (self.version, (!has_diverged).then_some(source), None);
                entry.notices_version = self.version;
            }
        }
    }

    /// For a board that has everything up to `version`. Also gives the version that it has then, and whether that is the latest.
    pub fn changes_since(
        &self,
        version: u64,
        receiver: Option<BoardId>,
    ) -> (Vec<(RecordId, AlertRecord)>, (u64, bool)) {
        let is_news =
            |entry: &BoardEntry| entry.version > version && (entry.source.is_none() || entry.source != receiver);
        let mut news: Vec<_> = self.entries().filter(|(_, entry)| is_news(entry)).collect();
        news.sort_unstable_by_key(|(_, entry)| entry.version);
        let (mut changes, mut items) = (Vec::new(), 0);
        for (id, entry) in news {
            if items >= MESSAGE_ITEMS {
                return (changes, (entry.version - 1, false));
            }
            items += 1 + entry.record.firing.len() + entry.record.outbox.len();
            changes.push((id, entry.record.clone()));
        }
        (changes, (self.version, true))
    }

    /// By webhook, the notices that were there at `version`, oldest first.
    pub fn outgoing(&self, version: u64) -> BTreeMap<&str, Vec<Outgoing<'_>>> {
        let mut waiting: Vec<_> =
            self.entries().filter(|(_, it)| it.notices_version <= version && !it.record.outbox.is_empty()).collect();
        waiting.sort_by_key(|(_, entry)| entry.record.outbox[0].made_ms);
        let mut outgoing: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (id, entry) in waiting {
            if let Some(webhook) = &entry.rule.config.webhook {
                outgoing.entry(webhook).or_default().push((id, entry, &entry.record.outbox[..]));
            }
        }
        outgoing
    }

    pub fn erase(&mut self, keys: &[Key]) {
        self.entries.values_mut().for_each(|entry| entry.record.erase(keys));
    }
}
