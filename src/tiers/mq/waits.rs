//! The callers that wait for an offset, and the watches that the server needs for them. Pure.
//!
//! Invariant: for each partition the server watches for the lowest offset that any caller waits for, once it has
//! received the changes. Memory is proportional to the number of waiting callers.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_model::id::PartitionId;

use super::Offset;

/// Identifies a wait until it ends.
pub type WaitId = u64;

#[derive(Debug)]
pub struct Waits<T> {
    last_id: WaitId,
    waits: BTreeMap<PartitionId, Vec<Wait<T>>>,
    /// The offsets that the server watches for.
    watched: BTreeMap<PartitionId, Offset>,
    /// Partitions whose watch may need an update.
    unsynced: BTreeSet<PartitionId>,
}

#[derive(Debug)]
struct Wait<T> {
    id: WaitId,
    from: Offset,
    waiter: T,
}

impl<T> Default for Waits<T> {
    fn default() -> Self {
        Self { last_id: 0, waits: BTreeMap::new(), watched: BTreeMap::new(), unsynced: BTreeSet::new() }
    }
}

impl<T> Waits<T> {
    pub fn add(&mut self, partition: PartitionId, from: Offset, waiter: T) -> WaitId {
        self.last_id += 1;
        self.waits.entry(partition).or_default().push(Wait { id: self.last_id, from, waiter });
        self.unsynced.insert(partition);
        self.last_id
    }

    pub fn cancel(&mut self, partition: PartitionId, id: WaitId) {
        self.remove(partition, |wait| wait.id == id);
    }

    /// There is a batch at this offset. Returns the callers whose wait is over.
    pub fn arrived(&mut self, partition: PartitionId, from: Offset) -> Vec<T> {
        self.watch_ended(partition, from);
        self.remove(partition, |wait| wait.from <= from)
    }

    /// The watch has failed. Returns all callers of the partition.
    pub fn failed(&mut self, partition: PartitionId, from: Offset) -> Vec<T> {
        self.watch_ended(partition, from);
        self.remove(partition, |_| true)
    }

    fn watch_ended(&mut self, partition: PartitionId, from: Offset) {
        if self.watched.get(&partition) == Some(&from) {
            self.watched.remove(&partition);
        }
        self.unsynced.insert(partition);
    }

    fn remove(&mut self, partition: PartitionId, is_over: impl Fn(&Wait<T>) -> bool) -> Vec<T> {
        let Some(waits) = self.waits.get_mut(&partition) else { return Vec::new() };
        let over = waits.extract_if(.., |wait| is_over(wait)).map(|wait| wait.waiter).collect();
        if waits.is_empty() {
            self.waits.remove(&partition);
        }
        self.unsynced.insert(partition);
        over
    }

    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    #[cfg(feature = "drivers")]
    pub fn has(&self, partition: PartitionId) -> bool {
        self.waits.contains_key(&partition)
    }

    /// Partitions with waiting callers.
    #[cfg(feature = "drivers")]
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.waits.keys().copied()
    }

    /// The watches to change on the server since the last call; `None` ends a watch.
    pub fn take_watch_changes(&mut self) -> Vec<(PartitionId, Option<Offset>)> {
        let mut changes = Vec::new();
        for partition in std::mem::take(&mut self.unsynced) {
            let lowest = self.waits.get(&partition).and_then(|waits| waits.iter().map(|wait| wait.from).min());
            if lowest == self.watched.get(&partition).copied() {
                continue;
            }
            match lowest {
                Some(from) => self.watched.insert(partition, from),
                None => self.watched.remove(&partition),
            };
            changes.push((partition, lowest));
        }
        changes
    }

    /// The connection to the server is lost, and all watches with it. Returns all callers.
    pub fn take_all(&mut self) -> Vec<T> {
        self.watched.clear();
        self.unsynced.clear();
        std::mem::take(&mut self.waits).into_values().flatten().map(|wait| wait.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: PartitionId = PartitionId(3);

    #[test]
    fn the_lowest_offset_of_a_partition_is_watched_and_changes_are_told_once() {
        let mut waits = Waits::default();
        waits.add(P, 7, "seven");
        let five = waits.add(P, 5, "five");
        assert_eq!(waits.take_watch_changes(), [(P, Some(5))]);
        assert_eq!(waits.take_watch_changes(), []);
        waits.cancel(P, five);
        assert_eq!(waits.take_watch_changes(), [(P, Some(7))]);
        assert_eq!(waits.arrived(P, 7), ["seven"]);
        assert_eq!((waits.take_watch_changes(), waits.is_empty()), (vec![], true));
    }

    #[test]
    fn those_who_wait_for_more_wait_on() {
        let mut waits = Waits::default();
        for from in [3, 9, 4] {
            waits.add(P, from, from);
        }
        waits.take_watch_changes();
        assert_eq!(waits.arrived(P, 3), [3]);
        assert_eq!(waits.take_watch_changes(), [(P, Some(4))]);
        assert_eq!(waits.failed(P, 4), [9, 4]);
        waits.add(P, 2, 2);
        assert_eq!(waits.take_watch_changes(), [(P, Some(2))]);
    }

    #[test]
    fn news_of_a_watch_that_was_replaced_end_nothing_too_early() {
        let mut waits = Waits::default();
        let low = waits.add(P, 1, 1);
        waits.take_watch_changes();
        waits.cancel(P, low);
        waits.add(P, 8, 8);
        assert_eq!(waits.take_watch_changes(), [(P, Some(8))]);
        assert_eq!(waits.arrived(P, 1), Vec::<i32>::new());
        assert_eq!(waits.take_watch_changes(), [], "the store still watches for eight");
    }

    #[test]
    fn a_wait_that_nobody_wants_any_more_is_taken_back_and_a_lost_store_leaves_nothing() {
        let mut waits = Waits::default();
        let id = waits.add(P, 1, 1);
        waits.take_watch_changes();
        waits.cancel(P, id);
        assert_eq!(waits.take_watch_changes(), [(P, None)]);
        waits.add(P, 1, 1);
        waits.take_watch_changes();
        assert_eq!((waits.take_all(), waits.take_watch_changes()), (vec![1], vec![]));
        waits.add(P, 1, 1);
        assert_eq!(waits.take_watch_changes(), [(P, Some(1))], "a new store knows nothing");
    }
}
