//! The changes that sled does not have yet, in the order of their keys, and their form as bytes.
//!
//! Format of a change: kind (u8), length of the key (u16 le), length of the content (u32 le), key, content.
//!
//! Invariant: a key has its latest change alone. So a value that is replaced often reaches sled once.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use holdfast_model::codec;
use sled::IVec;

use super::values::Pointer;

/// Memory for a change beside its key and value.
const OVERHEAD: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Put(Bytes),
    /// A small value that is to share a pack with its neighbours.
    Appended(Bytes),
    /// The value is in the value log.
    Logged(Pointer),
    /// The value is the blob with this number.
    Blob(u64),
    Removed,
}

impl Change {
    /// The memory that it needs.
    pub fn bytes(&self, key: &[u8]) -> usize {
        match self {
            Self::Put(value) | Self::Appended(value) => OVERHEAD + key.len() + value.len(),
            Self::Logged(_) | Self::Blob(_) | Self::Removed => OVERHEAD + key.len(),
        }
    }

    pub fn write(&self, key: &[u8], bytes: &mut Vec<u8>) {
        let (kind, content): (u8, &[u8]) = match self {
            Self::Put(value) => (b'p', value),
            Self::Appended(value) => (b'a', value),
            Self::Logged(pointer) => (b'l', &codec::to_bytes(pointer)),
            Self::Blob(number) => (b'b', &number.to_le_bytes()),
            Self::Removed => (b'r', &[]),
        };
        bytes.push(kind);
        bytes.extend_from_slice(&u16::try_from(key.len()).expect("keys are short").to_le_bytes());
        bytes.extend_from_slice(&u32::try_from(content.len()).expect("a value is limited to less").to_le_bytes());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(content);
    }

    /// The inverse of `write`, for all changes in `bytes`. Values are copied, so that none keeps the others in memory.
    pub fn read_all(mut bytes: &[u8]) -> Option<Vec<(IVec, Self)>> {
        let mut changes = Vec::new();
        while let Ok(kind) = bytes.try_get_u8() {
            let (key_len, content_len) = (bytes.try_get_u16_le().ok()?, bytes.try_get_u32_le().ok()?);
            let (key, content) = (bytes.split_off(..key_len.into())?, bytes.split_off(..content_len as usize)?);
            let change = match kind {
                b'p' => Self::Put(Bytes::copy_from_slice(content)),
                b'a' => Self::Appended(Bytes::copy_from_slice(content)),
                b'l' => Self::Logged(codec::from_bytes("pointer", content).ok()?),
                b'b' => Self::Blob(u64::from_le_bytes(content.try_into().ok()?)),
                b'r' => Self::Removed,
                _ => return None,
            };
            changes.push((key.into(), change));
        }
        Some(changes)
    }
}

#[derive(Debug, Default)]
pub struct Memtable {
    changes: BTreeMap<IVec, Change>,
    bytes: usize,
}

impl Memtable {
    pub fn insert(&mut self, key: IVec, change: Change) {
        self.bytes += change.bytes(&key);
        if let Some(before) = self.changes.insert(key.clone(), change) {
            self.bytes -= before.bytes(&key);
        }
    }

    pub fn changes(&self) -> &BTreeMap<IVec, Change> {
        &self.changes
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
