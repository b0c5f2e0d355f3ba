//! A pack: small values with neighbouring keys of one length, compressed together as one record of the value log.
//!
//! sled has one entry for it, under its last key. That lists the keys that still count. An entry for each would cost more than the values.
//!
//! Invariant: no other key of the store lies between the first and the last key of an entry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sled::IVec;

use super::memtable::Change;
use super::values::Pointer;

/// A read decompresses a whole pack.
pub const MOST_KEYS: usize = 256;
pub const MOST_BYTES: usize = 256 << 10;
/// First byte of the name of a pack's record. The adapters' keys begin with lower ones.
const NAME_PREFIX: u8 = b'}';
const LEVEL: i32 = 1;

/// What sled has of a pack.
#[derive(Debug, Serialize, Deserialize)]
pub struct PackEntry {
    pub pointer: Pointer,
    /// All keys begin with so many bytes of the last one.
    shared: u16,
    /// Their other bytes, in order.
    rests: Vec<u8>,
}

impl PackEntry {
    /// `keys`: in order, at least one.
    pub fn new(pointer: Pointer, keys: &[IVec]) -> Self {
        let (first, last) = (&keys[0], &keys[keys.len() - 1]);
        let shared = first.iter().zip(last.iter()).take_while(|(one, other)| one == other).count().min(last.len() - 1);
        Self { pointer, shared: shared as u16, rests: keys.iter().flat_map(|key| &key[shared..]).copied().collect() }
    }

    /// `last`: the key of the entry.
    pub fn keys<'a>(&'a self, last: &[u8]) -> impl DoubleEndedIterator<Item = IVec> + use<'a> {
        let (mut key, shared) = (last.to_vec(), usize::from(self.shared).min(last.len() - 1));
        self.rests.chunks_exact(key.len() - shared).map(move |rest| {
            key[shared..].copy_from_slice(rest);
            IVec::from(key.as_slice())
        })
    }
}

/// The name of the record with the values from `first` to `last`.
pub fn name(first: &[u8], last: &[u8]) -> Vec<u8> {
    [&[NAME_PREFIX], first, last].concat()
}

/// The inverse of `name`; `None`: the record is a single value, and has its key as its name.
pub fn first_and_last(name: &[u8]) -> Option<(&[u8], &[u8])> {
    name.strip_prefix(&[NAME_PREFIX]).map(|keys| keys.split_at(keys.len() / 2))
}

pub fn encode(changes: &[(&IVec, &Change)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    changes.iter().for_each(|(key, change)| change.write(key, &mut bytes));
    zstd::bulk::compress(&bytes, LEVEL).expect("compressing in memory does not fail")
}

/// The values of a pack.
#[derive(Debug)]
pub struct Unpacked(Vec<(IVec, Change)>);

impl Unpacked {
    /// The inverse of `encode`.
    pub fn new(record: &[u8]) -> Option<Self> {
        Change::read_all(&zstd::decode_all(record).ok()?).map(Self)
    }

    pub fn into_keys(self) -> Vec<IVec> {
        self.0.into_iter().map(|(key, _)| key).collect()
    }

    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        match &self.0[self.0.binary_search_by(|(known, _)| (**known).cmp(key)).ok()?] {
            (_, Change::Appended(value)) => Some(value.clone()),
            _ => None,
        }
    }
}
