//! What sled holds of a store: for each key its value, or where that is.
//!
//! An entry begins with the value's length (u32 le) and a generation (u64 le). The first piece of the value follows; further pieces
//! have keys of their own, with that generation. The highest generations say that the value is elsewhere.
//!
//! Invariant: one thread writes at a time. Writing a memtable is idempotent, so a spill that a crash has cut is simply repeated. Keys that it does not
//! change can be read at every moment.
//!
//! Peculiarities of sled 0.34, each found in its source, and what is done about them:
//!
//! - `apply_batch` uses a lock over *all* databases of the process, which each `flush` holds until the disk has answered. So there are no
//!   batches here.
//! - Entries above a quarter of a segment, and leaves that grow that large (from 16 entries on), are moved to separate files,
//!   which sled's cache limit does not count. The cache also evicts late, by pages. So entries are at most `PIECE_BYTES` long.

use std::ops::{Bound, RangeBounds};
use std::sync::RwLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use holdfast_model::codec;
use holdfast_runtime::locks::{read, write};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sled::IVec;

use super::database::SledDatabase;
use super::disk::Disk;
use super::memtable::{Change, Memtable};
use super::pack::{self, PackEntry};
use super::values::{FilePin, Pointer, ValueLog};
use crate::TierError;

/// The longest entry. A leaf of sled's tree holds up to about 20 entries, and must stay below a quarter of a segment.
/// Measured with values of 2 to 100 KB: shorter entries cost time, longer ones memory, because the cache evicts late by
/// a number of leaves.
const PIECE_BYTES: usize = 16 << 10;
/// A spill waits for so much of a copy at most. Tests take many steps.
const COPY_STEP_BYTES: usize = if cfg!(test) { 32 << 10 } else { 1 << 20 };
const HEADER_BYTES: usize = 12;
const IN_VALUE_LOG: u64 = u64::MAX;
const IN_PACK: u64 = u64::MAX - 1;
const IN_BLOB: u64 = u64::MAX - 2;
/// First byte of the keys of further pieces. The adapters' own keys begin with lower bytes, and with higher ones than `!`.
const PIECE_PREFIX: &[u8] = b"~";

pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
/// All keys of the adapters.
pub const ALL_KEYS: KeyRange<'static> = (Bound::Included(b"\""), Bound::Excluded(PIECE_PREFIX));

/// Where a value is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValuePlace {
    Here(Bytes),
    /// It begins with `first`, and sled has the rest.
    Pieces {
        first: Bytes,
        len: usize,
        generation: u64,
    },
    Logged(Pointer),
    Packed(Pointer),
    Blob(u64),
}

impl ValuePlace {
    /// Its record in the value log.
    pub fn pointer(&self) -> Option<Pointer> {
        match self {
            Self::Logged(pointer) | Self::Packed(pointer) => Some(*pointer),
            Self::Here(_) | Self::Pieces { .. } | Self::Blob(_) => None,
        }
    }
}

#[derive(Debug)]
pub struct Tree {
    pub db: SledDatabase,
    /// Of the database's folder.
    pub number: u32,
    /// The next number for pieces. None is given twice.
    generation: AtomicU64,
    /// Held exclusively while a pack's keys move to other entries: a search could pass them by.
    packs: RwLock<()>,
}

impl Tree {
    pub fn new(db: SledDatabase, number: u32, generation: u64) -> Self {
        Self { db, number, generation: AtomicU64::new(generation), packs: RwLock::default() }
    }

    /// Sets one of the store's own values, and makes it durable with everything before.
    pub fn set_control(&self, name: &'static str, value: &impl Serialize) -> Result<(), TierError> {
        self.db.set(format!("!{name}").as_bytes(), Some(&codec::encode(value)))?;
        self.db.sync()
    }

    pub fn damaged(&self, how: impl ToString) -> TierError {
        self.db.damaged(how)
    }

    // --- reading ---

    pub fn place(&self, key: &[u8]) -> Result<Option<ValuePlace>, TierError> {
        let _steady = read(&self.packs);
        if let Some(entry) = self.db.get(key)? {
            return self.place_in(&entry).map(Some);
        }
        let Some((last, entry)) = self.entries(Bound::Excluded(key)).next().transpose()? else { return Ok(None) };
        let pack = self.pack_in(&entry)?.filter(|pack| pack.keys(&last).any(|packed| packed == key));
        Ok(pack.map(|pack| ValuePlace::Packed(pack.pointer)))
    }

    /// The first keys of a range: all, or at least `count`.
    pub fn places(&self, range: KeyRange<'_>, count: usize) -> Result<Vec<(IVec, ValuePlace)>, TierError> {
        let _steady = read(&self.packs);
        let mut places = Vec::new();
        // The entry of a pack may stand behind the range.
        for found in self.entries(range.0) {
            let (last, entry) = found?;
            match self.pack_in(&entry)? {
                Some(pack) => {
                    let keys = pack.keys(&last).filter(|key| contains(range, key));
                    places.extend(keys.map(|key| (key, ValuePlace::Packed(pack.pointer))));
                }
                None if contains(range, &last) => places.push((last.clone(), self.place_in(&entry)?)),
                None => {}
            }
            if places.len() >= count || !contains(range, &last) {
                break;
            }
        }
        Ok(places)
    }

    pub fn last_key(&self, range: KeyRange<'_>) -> Result<Option<IVec>, TierError> {
        let _steady = read(&self.packs);
        if let Bound::Included(end) | Bound::Excluded(end) = range.1
            && let Some((last, entry)) = self.entries(Bound::Included(end)).next().transpose()?
            && let Some(pack) = self.pack_in(&entry)?
            && let Some(key) = pack.keys(&last).rfind(|key| contains(range, key))
        {
            return Ok(Some(key));
        }
        Ok(self.db.range(range).next_back().transpose()?.map(|(key, _)| key))
    }

    /// A value that is in pieces.
    pub fn join(&self, key: &[u8], first: &[u8], len: usize, generation: u64) -> Result<Bytes, TierError> {
        let mut value = first.to_vec();
        for index in 0..further_pieces(len) {
            let piece = self.db.get(&piece_key(key, generation, index))?;
            value.extend_from_slice(&piece.ok_or_else(|| self.damaged("a piece of a value is missing"))?);
        }
        if value.len() == len {
            Ok(value.into())
        } else {
            Err(self.damaged("a value has another length than its header says"))
        }
    }

    fn entries(&self, from: Bound<&[u8]>) -> impl Iterator<Item = Result<(IVec, IVec), TierError>> {
        self.db.range((from, Bound::Excluded(PIECE_PREFIX)))
    }

    fn place_in(&self, entry: &IVec) -> Result<ValuePlace, TierError> {
        let (len, generation, rest) =
            split(entry).ok_or_else(|| self.damaged("an entry is shorter than its header"))?;
        let first = || Bytes::from_owner(entry.clone()).slice(HEADER_BYTES..);
        let place = match generation {
            IN_VALUE_LOG => codec::from_bytes("pointer", rest).map(ValuePlace::Logged),
            IN_PACK => codec::from_bytes("pack", rest).map(|pack: PackEntry| ValuePlace::Packed(pack.pointer)),
            IN_BLOB => codec::from_bytes("blob", rest).map(ValuePlace::Blob),
            _ if rest.len() == len => Ok(ValuePlace::Here(first())),
            _ => Ok(ValuePlace::Pieces { first: first(), len, generation }),
        };
        place.map_err(|source| self.damaged(source))
    }

    fn pack_in(&self, entry: &[u8]) -> Result<Option<PackEntry>, TierError> {
        let Some((_, IN_PACK, rest)) = split(entry) else { return Ok(None) };
        codec::from_bytes("pack", rest).map(Some).map_err(|source| self.damaged(source))
    }

    // --- writing ---

    /// Makes the changes; `set_control` makes them durable. Keep the pins until keys are looked up here, and no longer in the memtable.
    pub fn write(&self, memtable: &Memtable, values: &ValueLog, disk: &Disk) -> Result<Vec<FilePin>, TierError> {
        self.take_out_of_packs(memtable)?;
        for (key, change) in memtable.changes() {
            match change {
                Change::Put(value) => self.put(key, value)?,
                Change::Logged(pointer) => self.set(key, Some(entry(0, IN_VALUE_LOG, &codec::to_bytes(pointer))))?,
                Change::Blob(number) => self.set(key, Some(entry(0, IN_BLOB, &codec::to_bytes(number))))?,
                Change::Removed => self.set(key, None)?,
                Change::Appended(_) => {}
            }
            self.db.pace()?;
        }
        let packs = self.write_packs(memtable, values, disk)?;
        // An entry must never point to a value that a crash can lose.
        values.sync().map_err(|error| disk.failed(&error))?;
        for pack in &packs {
            self.set_pack(pack.pointer, &pack.keys)?;
            self.db.pace()?;
        }
        Ok(packs.into_iter().map(|pack| pack.pin).collect())
    }

    /// Copies some entries with their pieces, and so no pieces that a crash has left. Gives the last key; `None`: there are no more.
    pub fn copy_some(&self, from: Bound<&[u8]>, copy: &SledDatabase) -> Result<Option<IVec>, TierError> {
        let mut bytes = 0;
        for found in self.entries(from) {
            let (key, entry) = found?;
            copy.set(&key, Some(&entry))?;
            bytes += key.len() + entry.len();
            if contains(ALL_KEYS, &key)
                && let ValuePlace::Pieces { len, generation, .. } = self.place_in(&entry)?
            {
                for key in (0..further_pieces(len)).map(|index| piece_key(&key, generation, index)) {
                    copy.set(&key, self.db.get(&key)?.as_deref())?;
                }
                bytes += len;
            }
            if bytes >= COPY_STEP_BYTES {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// The tree that goes on in a complete copy.
    pub fn successor(&self, copy: SledDatabase) -> Self {
        Self::new(copy, self.number + 1, self.generation.load(Ordering::Relaxed))
    }

    /// Cuts packs where a changed key lies within them.
    fn take_out_of_packs(&self, memtable: &Memtable) -> Result<(), TierError> {
        let changes = memtable.changes();
        let mut next = changes.keys().next();
        while let Some((last, entry)) = next.and_then(|key| self.entries(Bound::Included(key)).next()).transpose()? {
            next = changes.range::<IVec, _>((Bound::Excluded(&last), Bound::Unbounded)).next().map(|(key, _)| key);
            let Some(pack) = self.pack_in(&entry)? else { continue };
            let kept: Vec<IVec> = pack.keys(&last).filter(|key| !changes.contains_key(key)).collect();
            self.db.pace()?;
            let _moving = write(&self.packs);
            for keys in kept.chunk_by(|one, other| changes.range::<IVec, _>(one..other).next().is_none()) {
                self.set_pack(pack.pointer, keys)?;
            }
            if kept.last() != Some(&last) {
                self.set(&last, None)?;
            }
        }
        Ok(())
    }

    /// Writes the appended values to the value log.
    fn write_packs(&self, memtable: &Memtable, values: &ValueLog, disk: &Disk) -> Result<Vec<WrittenPack>, TierError> {
        let mut appended = memtable.changes().iter().filter(|(_, it)| matches!(it, Change::Appended(_))).peekable();
        let mut packs = Vec::new();
        while let Some((first, change)) = appended.next() {
            self.set(first, None)?;
            let other = self.places((Bound::Excluded(first), Bound::Unbounded), 1)?.into_iter().next();
            let is_neighbour = |key: &IVec| key.len() == first.len() && other.as_ref().is_none_or(|it| *key < it.0);
            let (mut changes, mut bytes) = (vec![(first, change)], change.bytes(first));
            while changes.len() < pack::MOST_KEYS
                && bytes < pack::MOST_BYTES
                && let Some((key, change)) = appended.next_if(|(key, _)| is_neighbour(key))
            {
                bytes += change.bytes(key);
                changes.push((key, change));
            }
            let keys: Vec<IVec> = changes.iter().map(|(key, _)| (*key).clone()).collect();
            let appended = values.append(&pack::name(first, &keys[keys.len() - 1]), &pack::encode(&changes));
            let (pointer, pin) = appended.map_err(|error| disk.failed(&error))?;
            packs.push(WrittenPack { pointer, pin, keys });
        }
        Ok(packs)
    }

    fn set_pack(&self, pointer: Pointer, keys: &[IVec]) -> Result<(), TierError> {
        self.set(&keys[keys.len() - 1], Some(entry(0, IN_PACK, &codec::to_bytes(&PackEntry::new(pointer, keys)))))
    }

    fn put(&self, key: &[u8], value: &[u8]) -> Result<(), TierError> {
        let (first, further) = value.split_at(value.len().min(PIECE_BYTES));
        let generation = if further.is_empty() { 0 } else { self.generation.fetch_add(1, Ordering::Relaxed) };
        for (index, piece) in further.chunks(PIECE_BYTES).enumerate() {
            self.db.set(&piece_key(key, generation, index), Some(piece))?;
            self.db.pace()?;
        }
        self.set(key, Some(entry(value.len(), generation, first)))
    }

    /// Replaces or removes an entry, and removes the pieces that it had.
    fn set(&self, key: &[u8], entry: Option<Vec<u8>>) -> Result<(), TierError> {
        let before = self.db.set(key, entry.as_deref())?;
        let Some((len, generation @ ..IN_BLOB, _)) = before.as_deref().and_then(split) else { return Ok(()) };
        let remove = |index| self.db.set(&piece_key(key, generation, index), None).map(drop);
        (0..further_pieces(len)).try_for_each(remove)
    }
}

struct WrittenPack {
    pointer: Pointer,
    pin: FilePin,
    keys: Vec<IVec>,
}

/// One of the store's own values.
pub fn control<T: DeserializeOwned>(db: &SledDatabase, name: &'static str) -> Result<Option<T>, TierError> {
    let found = db.get(format!("!{name}").as_bytes())?;
    found.map(|bytes| codec::decode(name, &bytes).map_err(|source| db.damaged(source))).transpose()
}

/// The record of the value log that an entry names.
pub fn pointer_in(key: &[u8], entry: &[u8]) -> Option<Pointer> {
    match split(entry).filter(|_| contains(ALL_KEYS, key))? {
        (_, IN_VALUE_LOG, rest) => codec::from_bytes("pointer", rest).ok(),
        (_, IN_PACK, rest) => codec::from_bytes("pack", rest).ok().map(|pack: PackEntry| pack.pointer),
        _ => None,
    }
}

fn contains(range: KeyRange<'_>, key: &[u8]) -> bool {
    RangeBounds::<[u8]>::contains(&range, key)
}

fn entry(len: usize, generation: u64, rest: &[u8]) -> Vec<u8> {
    [&(len as u32).to_le_bytes(), generation.to_le_bytes().as_slice(), rest].concat()
}

/// The inverse of `entry`.
fn split(entry: &[u8]) -> Option<(usize, u64, &[u8])> {
    let (len, rest) = entry.split_first_chunk()?;
    let (generation, rest) = rest.split_first_chunk()?;
    Some((u32::from_le_bytes(*len) as usize, u64::from_le_bytes(*generation), rest))
}

fn further_pieces(len: usize) -> usize {
    len.saturating_sub(PIECE_BYTES).div_ceil(PIECE_BYTES)
}

/// All parts but the key have a fixed length, so that different keys never give the same result.
fn piece_key(key: &[u8], generation: u64, index: usize) -> Vec<u8> {
    [PIECE_PREFIX, key, &generation.to_be_bytes(), &(index as u32).to_be_bytes()].concat()
}
