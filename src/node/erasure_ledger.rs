//! Which deleted partition keys a node has erased, and what the others wait for. Pure.
//!
//! Invariant: a key is erased only after its partition's owner has said so of a set of deleted keys that has it, and mq has dropped
//! every batch that was there at the deletion. The ledger has no keys but those that the masters list.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_admin::control::erasure_view::KeyPlace;
use holdfast_model::id::{Key, PartitionId};
use holdfast_tiers::mq::Offset;
use serde::{Deserialize, Serialize};

/// The step that is under way may lead to files with the key. The next one does not, and is over when a third begins.
const DOCUMENT_STEPS: u64 = 2;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureLedger {
    erased: BTreeSet<Key>,
    pending: BTreeMap<Key, Pending>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pending {
    partition: PartitionId,
    /// When this node heard of the deletion, Unix milliseconds.
    since_ms: i64,
    /// How many keys were deleted by then. The set only grows, so this number names it.
    deleted: usize,
    /// Where mq ended at the first look after that.
    mq_end: Option<Offset>,
    /// The version of cold's documents at the first look after the owner had erased the key.
    documents: Option<u64>,
    /// As of the last look; `None`: there was none yet.
    #[serde(skip)]
    waits_for: Option<Vec<KeyPlace>>,
}

/// What was found out about a partition.
#[derive(Debug, Clone)]
pub struct PartitionLook {
    /// How many deleted keys its owner has erased, or why that is not known.
    pub erased: Result<usize, String>,
    /// The offsets that mq has, or why that is not known. `None`: mq is not this node's.
    pub mq: Option<Result<(Offset, Offset), String>>,
    /// The version that cold's documents are on their way to; `None`: they show the files, or are not this node's.
    pub documents: Result<Option<u64>, String>,
}

/// What a node says of a key that it has not erased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotErased {
    /// When it heard of the deletion, Unix milliseconds.
    pub since_ms: Option<i64>,
    pub places: Vec<KeyPlace>,
}

impl ErasureLedger {
    /// Takes the masters' list, and gives the keys that are new.
    pub fn follow(&mut self, now_ms: i64, deleted: &BTreeSet<Key>, partitions: u16) -> Vec<Key> {
        if !self.erased.iter().chain(self.pending.keys()).all(|key| deleted.contains(key)) {
            // These are other masters: nothing that is known holds for their list.
            *self = Self::default();
        }
        let is_new = |key: &&Key| !self.erased.contains(*key) && !self.pending.contains_key(*key);
        let new: Vec<Key> = deleted.iter().filter(is_new).cloned().collect();
        for key in &new {
            let (partition, deleted) = (key.partition(partitions), deleted.len());
            self.pending.insert(
                key.clone(),
                Pending { partition, since_ms: now_ms, deleted, mq_end: None, documents: None, waits_for: None },
            );
        }
        new
    }

    /// The partitions with keys that are not erased.
    pub fn partitions(&self) -> BTreeSet<PartitionId> {
        self.pending.values().map(|pending| pending.partition).collect()
    }

    /// Gives the partition's keys of which nothing is left but unused parts of files.
    pub fn looked(&mut self, partition: PartitionId, look: &PartitionLook) -> Vec<Key> {
        let mut ready = Vec::new();
        for (key, pending) in self.pending.iter_mut().filter(|(_, pending)| pending.partition == partition) {
            let in_partition = match &look.erased {
                Ok(erased) if *erased >= pending.deleted => None,
                Ok(_) => Some("its rows in cold's files and in kv ([slave] archive_grace, kv_keep)".to_owned()),
                Err(reason) => Some(format!("its owner cannot tell: {reason}")),
            };
            let in_mq = look.mq.as_ref().and_then(|offsets| match offsets {
                Ok((low, end)) => {
                    // An mq that has lost batches ends earlier.
                    let needed = *pending.mq_end.insert(pending.mq_end.unwrap_or(*end).min(*end));
                    (*low < needed).then(|| "batches from before the deletion ([gate] mq_keep)".to_owned())
                }
                Err(reason) => {
                    // mq is given what it has missed when it is back.
                    pending.mq_end = None;
                    Some(reason.clone())
                }
            });
            let in_documents = match &look.documents {
                _ if in_partition.is_some() => None,
                Ok(None) => None,
                Ok(Some(version)) => (*version < *pending.documents.get_or_insert(*version) + DOCUMENT_STEPS)
                    .then(|| "its documents do not show its files yet".to_owned()),
                Err(reason) => Some(reason.clone()),
            };
            let owner = format!("partition {partition}");
            let places = [(owner.as_str(), in_partition), ("mq", in_mq), ("cold", in_documents)];
            let places: Vec<KeyPlace> =
                places.into_iter().filter_map(|(place, reason)| Some(KeyPlace::new(place, reason?))).collect();
            ready.extend(places.is_empty().then(|| key.clone()));
            pending.waits_for = Some(places);
        }
        ready
    }

    /// The files were cleared of these keys, or this place could not be.
    pub fn purged(&mut self, keys: &[Key], outcome: &Result<(), KeyPlace>) {
        for key in keys {
            match (outcome, self.pending.get_mut(key)) {
                (Err(place), Some(pending)) => pending.waits_for = Some(vec![place.clone()]),
                (Ok(()), Some(_)) => self.erased.extend(self.pending.remove_entry(key).map(|(key, _)| key)),
                (_, None) => {}
            }
        }
    }

    /// `None`: it is erased. `me`: this node, for people.
    pub fn status(&self, key: &Key, me: &str) -> Option<NotErased> {
        let pending = self.pending.get(key);
        let places = match pending.and_then(|pending| pending.waits_for.as_ref()) {
            _ if self.erased.contains(key) => return None,
            None => vec![KeyPlace::new(me, "it has not looked for the key yet")],
            Some(places) if places.is_empty() => vec![KeyPlace::new(me, "it clears unused parts of files now")],
            Some(places) => places.clone(),
        };
        Some(NotErased { since_ms: pending.map(|pending| pending.since_ms), places })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::codec;

    const PARTITION: PartitionId = PartitionId(0);

    fn keys(numbers: &[i64]) -> BTreeSet<Key> {
        numbers.iter().copied().map(Key::int).collect()
    }

    fn look(erased: usize, low: Offset, end: Offset) -> PartitionLook {
        PartitionLook { erased: Ok(erased), mq: Some(Ok((low, end))), documents: Ok(None) }
    }

    #[test]
    fn a_key_waits_for_its_owner_for_mq_and_for_the_purge_but_not_for_later_keys() {
        let (mut ledger, key) = (ErasureLedger::default(), Key::int(42));
        let places = |ledger: &ErasureLedger| {
            ledger.status(&key, "me").map(|it| it.places.into_iter().map(|it| it.place).collect::<Vec<_>>().join(", "))
        };
        assert_eq!(places(&ledger).as_deref(), Some("me"), "it has not heard of the deletion");
        ledger.follow(5, &keys(&[42]), 1);
        assert_eq!(ledger.looked(PARTITION, &look(0, 0, 10)), []);
        assert_eq!(places(&ledger).as_deref(), Some("partition 0, mq"));
        ledger = codec::decode("ledger", &codec::encode(&ledger)).expect("it outlasts a restart");
        assert_eq!(ledger.follow(9, &keys(&[7, 42]), 1), [Key::int(7)]);
        assert_eq!([ledger.looked(PARTITION, &look(1, 9, 20)), ledger.looked(PARTITION, &look(0, 10, 30))], [[], []]);
        let ready = ledger.looked(PARTITION, &look(1, 10, 30));
        assert_eq!(ready, std::slice::from_ref(&key));
        ledger.purged(&ready, &Err(KeyPlace::new("hot", "the disk is full")));
        assert_eq!(places(&ledger).as_deref(), Some("hot"));
        ledger.purged(&ready, &Ok(()));
        assert_eq!((places(&ledger), ledger.status(&Key::int(7), "me").and_then(|it| it.since_ms)), (None, Some(9)));
    }

    #[test]
    fn documents_that_always_change_have_to_take_two_steps_after_the_owner() {
        let mut ledger = ErasureLedger::default();
        ledger.follow(5, &keys(&[42]), 1);
        let ready = [(0, 3), (1, 7), (1, 8), (1, 9)].map(|(erased, version)| {
            ledger.looked(PARTITION, &PartitionLook { documents: Ok(Some(version)), ..look(erased, 0, 0) }).len()
        });
        assert_eq!(ready, [0, 0, 0, 1]);
    }

    #[test]
    fn what_was_erased_under_other_masters_counts_for_nothing() {
        let mut ledger = ErasureLedger::default();
        let new = ledger.follow(5, &keys(&[42]), 1);
        ledger.purged(&new, &Ok(()));
        ledger.follow(6, &keys(&[]), 1);
        assert_eq!(ledger.follow(7, &keys(&[42]), 1), new);
    }
}
