//! Finds values in a store: in the memtable, in the one that is being spilled, or through sled.
//!
//! Invariant: the newest layer that knows a key counts. Memtables are read before sled, since changes move that way.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use holdfast_runtime::locks::read;
use sled::IVec;

use super::blobs::Blobs;
use super::disk::{Disk, MISSING, damage};
use super::manifest::ManifestFile;
use super::memtable::{Change, Memtable};
use super::pack::{self, Unpacked};
use super::sweep::{FILE_MISSING, is_swept};
use super::tree::{KeyRange, Tree, ValuePlace};
use super::values::{Pointer, ValueLog};
use crate::TierError;

/// A scan looks up few keys first, since many want only one, and then more and more at once.
const FIRST_STEP: usize = 4;
const MOST_STEP: usize = 256;

#[derive(Debug)]
pub struct StoreLayers {
    pub memtables: RwLock<Memtables>,
    /// A purge replaces it by a copy.
    pub tree: RwLock<Arc<Tree>>,
    /// Held by whoever writes to sled: a spill, or a step of a copy.
    pub writing: Mutex<()>,
    pub values: ValueLog,
    pub blobs: Blobs,
    pub manifest: ManifestFile,
    pub disk: Disk,
    pub cache_bytes: usize,
}

#[derive(Debug, Default)]
pub struct Memtables {
    pub active: Memtable,
    /// The changes of `active` that the write-ahead log lacks.
    pub unlogged: Vec<(IVec, Change)>,
    /// With their values in other files.
    pub unlogged_bytes: usize,
    /// On its way into sled.
    pub spilling: Option<Arc<Memtable>>,
    /// How many have begun.
    pub spills: u64,
    /// The next flush is to spill, however little there is, and to tell the result here.
    pub spill_wanted: Option<SyncSender<Result<(), TierError>>>,
    /// The next flush is to write the length of the log into the manifest.
    pub is_stopping: bool,
}

impl Memtables {
    /// `elsewhere`: bytes of it that were written to another file.
    pub fn insert(&mut self, key: IVec, change: Change, elsewhere: usize) {
        self.unlogged_bytes += change.bytes(&key) + elsewhere;
        self.unlogged.push((key.clone(), change.clone()));
        self.active.insert(key, change);
    }

    /// `None`: `active` does not know the key.
    pub fn active_place(&self, key: &[u8]) -> Option<Option<ValuePlace>> {
        self.active.changes().get(key).map(place_of)
    }

    fn oldest_first(&self) -> impl DoubleEndedIterator<Item = &BTreeMap<IVec, Change>> {
        self.spilling.as_deref().into_iter().chain([&self.active]).map(Memtable::changes)
    }
}

/// The pack that was read last: the next value is likely in it, too.
pub type LastPack = Option<(Pointer, Unpacked)>;

fn place_of(change: &Change) -> Option<ValuePlace> {
    match change {
        Change::Put(value) | Change::Appended(value) => Some(ValuePlace::Here(value.clone())),
        Change::Logged(pointer) => Some(ValuePlace::Logged(*pointer)),
        Change::Blob(number) => Some(ValuePlace::Blob(*number)),
        Change::Removed => None,
    }
}

/// A map panics if it is asked for a range that ends before it begins.
fn is_empty(range: KeyRange<'_>) -> bool {
    match range {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => start >= end,
        _ => false,
    }
}

impl StoreLayers {
    pub fn tree(&self) -> Arc<Tree> {
        read(&self.tree).clone()
    }

    pub fn place(&self, key: &[u8]) -> Result<Option<ValuePlace>, TierError> {
        let changed = read(&self.memtables).oldest_first().rev().find_map(|changes| changes.get(key).map(place_of));
        changed.map_or_else(|| self.tree().place(key), Ok)
    }

    /// The keys of a range in order. Read while the iterator advances, so not a consistent view.
    pub fn places(&self, range: KeyRange<'_>) -> impl Iterator<Item = Result<(IVec, ValuePlace), TierError>> + use<'_> {
        let (mut start, end) = (Some(range.0.map(IVec::from)), range.1.map(IVec::from));
        let (mut found, mut count) = (VecDeque::new(), FIRST_STEP);
        std::iter::from_fn(move || {
            while found.is_empty() {
                let from = start.take()?;
                match self.step((from.as_ref().map(|key| &**key), end.as_ref().map(|key| &**key)), count, &mut found) {
                    Ok(until) => (start, count) = (until.map(Bound::Excluded), (count * 2).min(MOST_STEP)),
                    Err(error) => return Some(Err(error)),
                }
            }
            found.pop_front().map(Ok)
        })
    }

    /// Looks at `count` keys of each layer. Gives up to which key `found` has all; `None`: to the end of the range.
    fn step(
        &self,
        range: KeyRange<'_>,
        count: usize,
        found: &mut VecDeque<(IVec, ValuePlace)>,
    ) -> Result<Option<IVec>, TierError> {
        if is_empty(range) {
            return Ok(None);
        }
        let first = |changes: &BTreeMap<IVec, Change>| {
            changes.range::<[u8], _>(range).take(count).map(|(key, change)| (key.clone(), place_of(change))).collect()
        };
        let mut layers: Vec<Vec<_>> = read(&self.memtables).oldest_first().map(first).collect();
        layers
            .insert(0, self.tree().places(range, count)?.into_iter().map(|(key, place)| (key, Some(place))).collect());
        let cut = layers.iter().filter(|layer| layer.len() >= count);
        let until = cut.filter_map(|layer| layer.iter().map(|(key, _)| key).max()).min().cloned();
        let mut newest = BTreeMap::new();
        newest.extend(layers.into_iter().flatten().filter(|(key, _)| until.as_ref().is_none_or(|until| key <= until)));
        found.extend(newest.into_iter().filter_map(|(key, place)| Some((key, place?))));
        Ok(until)
    }

    pub fn last_key(&self, range: KeyRange<'_>) -> Result<Option<IVec>, TierError> {
        let mut end = range.1.map(IVec::from);
        loop {
            let range = (range.0, end.as_ref().map(|key| &**key));
            if is_empty(range) {
                return Ok(None);
            }
            let last = |changes: &BTreeMap<IVec, Change>| Some(changes.range::<[u8], _>(range).next_back()?.0.clone());
            let changed = read(&self.memtables).oldest_first().filter_map(last).max();
            match changed.max(self.tree().last_key(range)?) {
                Some(removed) if self.place(&removed)?.is_none() => end = Bound::Excluded(removed),
                last => return Ok(last),
            }
        }
    }

    /// `None`: its record in the value log is damaged or cut off.
    pub fn value(&self, key: &[u8], place: ValuePlace, last: &mut LastPack) -> Result<Option<Bytes>, TierError> {
        let failed = |error| self.disk.error(&error);
        let pointer = match place {
            ValuePlace::Here(value) => return Ok(Some(value)),
            ValuePlace::Pieces { first, len, generation } => {
                return self.tree().join(key, &first, len, generation).map(Some);
            }
            ValuePlace::Blob(number) => {
                let missing = || failed(damage(&self.blobs.path(key, number), MISSING));
                return self.blobs.read(key, number).map_err(failed)?.ok_or_else(missing).map(Some);
            }
            ValuePlace::Logged(pointer) | ValuePlace::Packed(pointer) => pointer,
        };
        if let Some((_, pack)) = last.as_ref().filter(|(known, _)| *known == pointer) {
            return Ok(pack.get(key));
        }
        let Some(file) = self.values.file(pointer.file).map_err(failed)? else {
            return match self.place(key)? {
                // A purge has moved it.
                Some(now) if now != place => self.value(key, now, last),
                Some(_) if !is_swept(self, pointer.file)? => {
                    Err(failed(damage(&self.values.path(pointer.file), FILE_MISSING)))
                }
                _ => Ok(None),
            };
        };
        let Some((name, record)) = file.read(pointer.offset).map_err(failed)? else { return Ok(None) };
        if place == ValuePlace::Logged(pointer) {
            return Ok((name == key).then_some(record));
        }
        *last = Unpacked::new(&record).map(|pack| (pointer, pack));
        Ok(last.as_ref().and_then(|(_, pack)| pack.get(key)))
    }

    /// The file that has this value, or else the store's folder.
    pub fn file_of(&self, key: &[u8], place: &ValuePlace) -> PathBuf {
        match (place, place.pointer()) {
            (ValuePlace::Blob(number), _) => self.blobs.path(key, *number),
            (_, Some(pointer)) if pointer != Pointer::NOWHERE => self.values.path(pointer.file),
            _ => self.disk.dir().into(),
        }
    }

    /// Does a key still have its value in this record of the value log?
    pub fn is_live(&self, name: &[u8], pointer: Pointer) -> Result<bool, TierError> {
        let Some((first, last)) = pack::first_and_last(name) else {
            return Ok(self.place(name)? == Some(ValuePlace::Logged(pointer)));
        };
        for found in self.places((Bound::Included(first), Bound::Included(last))) {
            if found?.1 == ValuePlace::Packed(pointer) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
