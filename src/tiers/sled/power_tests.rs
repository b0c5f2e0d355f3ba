//! The store on a simulated disk: after losses of power and failed syncs it has a prefix of its writes, with all that were called durable.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use futures::executor::block_on;

use super::simulated_disk::{Dice, DiskFault, SimulatedDisk, with_seeds};
use super::store::{SledStore, StoreOptions, prefixed};
use crate::TierError;

/// Writes that may wait for a flush at once. They fill several value files.
const IN_FLIGHT: usize = 60;
const MOST_WRITES: usize = 2_000;
const ROUNDS: usize = 6;

type Content = BTreeMap<Vec<u8>, Bytes>;
/// A key, and its value if it has one.
type Write = (Vec<u8>, Option<Bytes>);

fn open(disk: &Path) -> Result<SledStore, TierError> {
    let dir = &disk.join("data/kv");
    SledStore::open(StoreOptions { tier: "kv", dir, partitions: 1, cache_bytes: 0, flush_every_ms: 3_600_000 })
}

fn key(kind: u8, number: usize) -> Vec<u8> {
    [&[b'k', kind], number.to_be_bytes().as_slice()].concat()
}

/// What a store had, and what was written since.
#[derive(Default)]
struct History {
    content: Content,
    writes: Vec<Write>,
    /// How many of them were called durable.
    durable: usize,
    appended: usize,
}

impl History {
    /// Goes on from what the store has.
    fn check(&mut self, store: &SledStore) {
        let found = store.scan(prefixed(b"k")).map(|found| found.map(|(key, value)| (key.to_vec(), value)));
        let found: Content = found.collect::<Result<_, _>>().unwrap_or_else(|error| panic!("{error}"));
        let (mut expected, mut is_prefix) = (std::mem::take(&mut self.content), false);
        for (count, (key, value)) in std::mem::take(&mut self.writes).into_iter().enumerate() {
            is_prefix |= count >= self.durable && expected == found;
            match value {
                Some(value) => expected.insert(key, value),
                None => expected.remove(&key),
            };
        }
        assert!(is_prefix || expected == found, "no prefix with the {} durable writes", self.durable);
        (self.content, self.durable) = (found, 0);
    }

    /// As the tiers do: appends, trims, replaces blocks and snapshots. Ends with the first failure, unless a purge takes that.
    fn write(&mut self, store: &SledStore, dice: &mut Dice) -> Result<(), TierError> {
        let (done, flushed) = mpsc::channel();
        let mut oldest = self
            .content
            .keys()
            .next()
            .filter(|key| key[1] == b'a')
            .map_or(self.appended, |key| usize::from_be_bytes(*key.last_chunk().unwrap()));
        while self.writes.len() < MOST_WRITES {
            let mark = dice.below(usize::MAX).to_le_bytes();
            let value = |bytes: usize| mark.repeat(bytes / 8);
            let write = match dice.below(20) {
                0 => {
                    let (key, value) = (key(b's', dice.below(2)), value(3_000));
                    store.put_large(&key, &value)?;
                    (key, Some(value))
                }
                1..4 => {
                    let (key, value) = (key(b'p', dice.below(40)), value([0, 100, 2_000, 20_000][dice.below(4)]));
                    store.put(&key, value.clone());
                    (key, Some(value))
                }
                4..12 if self.appended - oldest > 100 => {
                    store.remove(&key(b'a', oldest));
                    oldest += 1;
                    (key(b'a', oldest - 1), None)
                }
                _ => {
                    let (key, value) = (key(b'a', self.appended), value([200, 5_000, 30_000][dice.below(3)]));
                    store.append(&key, value.clone())?;
                    self.appended += 1;
                    (key, Some(value))
                }
            };
            self.writes.push((write.0, write.1.map(Bytes::from)));
            let (done, count) = (done.clone(), self.writes.len());
            store.after_flush(Box::new(move |result| drop(done.send(result.clone().map(|()| count)))));
            store.sweep()?;
            while count - self.durable > IN_FLIGHT {
                self.durable = flushed.recv().expect("the store is open")?;
            }
            flushed.try_iter().try_for_each(|count| count.map(|count| self.durable = count))?;
        }
        Ok(())
    }
}

#[test]
fn i2_neither_a_loss_of_power_nor_a_failed_sync_loses_what_was_called_durable() {
    with_seeds(5, |mut dice| {
        let (mut disk, mut history) = (SimulatedDisk::new(dice.another()), History::default());
        for _ in 0..ROUNDS {
            let fault = [DiskFault::Cut, DiskFault::FailedSync][dice.below(2)];
            // A start takes about twenty.
            disk.plan(dice.below(150), fault);
            match open(disk.path()) {
                Ok(store) => {
                    history.check(&store);
                    let (purges, is_over) = (dice.below(3) == 0, AtomicBool::new(false));
                    thread::scope(|scope| {
                        scope.spawn(|| {
                            while purges && !is_over.load(Ordering::Relaxed) && store.purge().is_ok() {
                                thread::yield_now();
                            }
                        });
                        let error = history.write(&store, &mut dice).err();
                        is_over.store(true, Ordering::Relaxed);
                        assert!(error.as_ref().is_none_or(TierError::is_retryable), "{error:?}");
                    });
                }
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            // After a failed sync the store is opened in place, as its process does it.
            if disk.is_cut() {
                disk = disk.restart();
            }
        }
        let disk = disk.restart();
        history.check(&open(disk.path()).unwrap_or_else(|error| panic!("{error}")));
    });
}

#[test]
fn what_a_store_shows_after_a_failed_sync_is_on_the_disk() {
    with_seeds(3, |dice| {
        let disk = SimulatedDisk::new(dice);
        let store = open(disk.path()).unwrap();
        block_on(store.flush()).unwrap();
        let mut bytes = Dice(0);
        store.put(b"k", (0..5_000).map(|_| bytes.below(256) as u8).collect());
        disk.plan(0, DiskFault::FailedSync);
        block_on(store.flush()).unwrap_err();
        drop(store);
        // Before it spills, which would write the value again.
        let store = open(disk.path()).unwrap();
        let (shown, disk) = (store.get(b"k").unwrap(), disk.restart());
        assert!(open(disk.path()).unwrap().get(b"k").unwrap() == shown);
    });
}
