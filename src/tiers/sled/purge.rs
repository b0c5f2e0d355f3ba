//! Takes removed and replaced values out of a store's files, for erasure. Otherwise they stay until their file happens to go.
//!
//! Invariant: what was removed or replaced before a purge began is in no file once it has ended. Reads and writes go on, and a crash at any
//! moment loses nothing. Memory is needed for the keys of one value file; room on disk for one such file, and for a copy of sled's entries.

use std::ops::Bound;
use std::sync::{Arc, mpsc};
use std::{fs, io, thread};

use futures::executor::block_on;
use holdfast_runtime::durable;
use holdfast_runtime::locks::{lock, read, write};
use sled::IVec;

use super::database::{self, SledDatabase};
use super::layers::LastPack;
use super::memtable::Change;
use super::open::{BLOBS_DIR, WAL_DIR};
use super::pack::{self, Unpacked};
use super::store::SledStore;
use super::sweep::keys_in;
use super::tree::{Tree, ValuePlace};
use super::values::{NextRecord, Pointer};
use crate::TierError;

impl SledStore {
    /// Blocks for as long as it takes to read the store, and to write what is left of it.
    pub fn purge(&self) -> Result<(), TierError> {
        let _alone = lock(&self.purging);
        let (values, failed) = (&self.layers.values, |error| self.disk().error(&error));
        // A spill that is under way may yet put removed values into packs.
        self.spill()?;
        for number in values.complete_all().map_err(failed)? {
            // Only for the moment between the write of a value and that of its key, or during a spill.
            while values.is_pinned(number) {
                self.spill()?;
            }
            let Some(live) = self.keys_to_move(number)? else { continue };
            let mut last_pack = None;
            for (key, place) in live {
                block_on(self.wait_for_room())?;
                self.move_value(&key, &place, &mut last_pack)?;
            }
            block_on(self.flush())?;
            durable::remove(&values.path(number)).map_err(failed)?;
            values.forget(number);
        }
        let unnamed = self.unnamed_blobs()?;
        self.spill()?;
        self.compact()?;
        unnamed.iter().try_for_each(|blob| durable::remove(blob)).map_err(failed)?;
        // No file may come back with a loss of power.
        let dir = self.disk().dir();
        let dirs = [dir.join(WAL_DIR), dir.join(BLOBS_DIR), values.dir().into(), dir.into()];
        dirs.iter().try_for_each(|dir| durable::sync_dir(dir)).map_err(failed)
    }

    /// Waits until sled has everything that was written so far, and the log's files with it are gone.
    pub(super) fn spill(&self) -> Result<(), TierError> {
        let (done, result) = mpsc::sync_channel(1);
        write(&self.layers.memtables).spill_wanted = Some(done);
        block_on(self.flush())?;
        result.recv().unwrap_or_else(|_| Err(self.disk().error(&io::Error::other("sled has panicked"))))
    }

    /// Replaces sled's database by a copy of its entries, since sled keeps old pages until it needs their room.
    fn compact(&self) -> Result<(), TierError> {
        let (tree, disk) = (self.layers.tree(), self.disk());
        let dir = database::folder(disk.dir(), tree.number + 1);
        let made = database::remove_others(disk.dir(), tree.number).and_then(|()| durable::create_dir(&dir));
        made.map_err(|error| disk.error(&error))?;
        // A copy that fails, such as for lack of room, costs the store nothing. If its remains stay, the next start removes them.
        let copied = SledDatabase::open(&dir, self.layers.cache_bytes / 2, &disk.apart(), |_, _| ())
            .and_then(|copy| self.copy(&tree, copy));
        let writing = lock(&self.layers.writing);
        let mirror = tree.db.set_mirror(None).and_then(Arc::into_inner);
        let copy = copied.and_then(|()| {
            let copy = mirror.ok_or_else(|| disk.error(&io::Error::other("a write to the copy of sled has failed")))?;
            copy.sync().map(|()| copy)
        });
        let copy = copy.inspect_err(|_| drop(fs::remove_dir_all(&dir)))?;
        let (number, digest) = (tree.number + 1, copy.digest());
        // A spill may have begun, and wait for its turn.
        let noted = self.layers.manifest.change(|it| (it.sled, it.digest) = (number, it.digest.map(|_| digest)));
        noted.map_err(|error| disk.failed(&error))?;
        let successor = Arc::new(tree.successor(copy.on(disk.clone())));
        *write(&self.layers.tree) = successor;
        drop(writing);
        // Readers keep it for one lookup.
        while Arc::strong_count(&tree) > 1 {
            thread::yield_now();
        }
        drop(tree);
        database::remove_others(disk.dir(), number).map_err(|error| disk.error(&error))
    }

    /// Spills go on between its steps, and write to both.
    fn copy(&self, tree: &Tree, copy: SledDatabase) -> Result<(), TierError> {
        let (copy, mut from) = (Arc::new(copy), Bound::Unbounded);
        tree.db.set_mirror(Some(copy.clone()));
        loop {
            let writing = lock(&self.layers.writing);
            let last = tree.copy_some(from.as_ref().map(|key: &IVec| &**key), &copy)?;
            drop(writing);
            copy.sync()?;
            let Some(last) = last else { return Ok(()) };
            from = Bound::Excluded(last);
        }
    }

    /// The keys that point into a file; `None`: it has nothing but their values, and stays.
    fn keys_to_move(&self, number: u64) -> Result<Option<Vec<(IVec, ValuePlace)>>, TierError> {
        let failed = |error| self.disk().error(&error);
        let Some(file) = self.layers.values.file(number).map_err(failed)? else { return Ok(None) };
        let (mut live, mut has_dead, mut offset) = (Vec::new(), false, 0);
        loop {
            let pointer = Pointer { file: number, offset };
            let keys = match file.record_at(offset).map_err(failed)? {
                NextRecord::End => return Ok((has_dead || live.is_empty()).then_some(live)),
                NextRecord::Named { next, .. } => file.read(std::mem::replace(&mut offset, next)).map_err(failed)?,
                NextRecord::Broken => None,
            };
            let keys = keys.and_then(|(name, value)| match pack::first_and_last(&name) {
                Some(_) => Some((Unpacked::new(&value)?.into_keys(), ValuePlace::Packed(pointer))),
                None => Some((vec![name.into()], ValuePlace::Logged(pointer))),
            });
            let Some((keys, place)) = keys else { return keys_in(&self.layers, number).map(Some) };
            for key in keys {
                match self.layers.place(&key)?.filter(|found| *found == place) {
                    Some(place) => live.push((key, place)),
                    None => has_dead = true,
                }
            }
        }
    }

    /// Writes a value once more, unless its key has changed meanwhile. A value that is lost stays so.
    fn move_value(&self, key: &[u8], place: &ValuePlace, last_pack: &mut LastPack) -> Result<(), TierError> {
        let (change, bytes, _pin) = match self.layers.value(key, place.clone(), last_pack)? {
            Some(value) => self.appended(key, value.to_vec())?,
            None => (Change::Logged(Pointer::NOWHERE), 0, None),
        };
        loop {
            let spills = read(&self.layers.memtables).spills;
            if self.layers.place(key)?.as_ref() != Some(place) {
                return Ok(());
            }
            // Without a new spill, any later change of the key is in the active memtable.
            let mut memtables = write(&self.layers.memtables);
            if memtables.spills == spills && memtables.active_place(key).is_none_or(|it| it.as_ref() == Some(place)) {
                memtables.insert(key.into(), change, bytes);
                return Ok(());
            }
        }
    }
}
