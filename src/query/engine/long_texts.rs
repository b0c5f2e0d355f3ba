//! Numbers the texts that are too long for a code, such as UUIDs. Pure.
//!
//! Invariant: equal texts have one number, and numbers are in the order of first appearance.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

/// What a text takes beside its characters, with room to grow.
const TEXT_BYTES: usize = 80;

/// All texts share one buffer, since an allocation for each would cost more than finding it.
#[derive(Debug, Default)]
pub struct LongTexts {
    entries: HashTable<Entry>,
    hasher: DefaultHashBuilder,
    characters: Vec<u8>,
    /// Of each text in `characters`.
    ends: Vec<usize>,
    /// The one that was asked for last. An order's lines lie side by side, and have its id and its buyer.
    last: Option<u32>,
}

/// With its hash, so that the table grows without reading the texts.
#[derive(Debug, Clone, Copy)]
struct Entry {
    hash: u32,
    number: u32,
}

/// The table uses the lowest and the highest bits.
fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl LongTexts {
    /// About what they take in memory.
    pub fn bytes(&self) -> usize {
        self.characters.len() + self.ends.len() * TEXT_BYTES
    }

    pub fn characters(&self) -> usize {
        self.characters.len()
    }

    /// What they take now.
    pub fn held_bytes(&self) -> usize {
        self.characters.capacity() + self.ends.capacity() * size_of::<usize>() + self.entries.allocation_size()
    }

    pub fn text(&self, number: u32) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before as usize]);
        &self.characters[start..self.ends[number as usize]]
    }

    pub fn number_of(&mut self, text: &[u8]) -> u32 {
        let number = self.last.filter(|last| self.text(*last) == text).unwrap_or_else(|| self.look_up(text));
        *self.last.insert(number)
    }

    fn look_up(&mut self, text: &[u8]) -> u32 {
        let hash = self.hasher.hash_one(text) as u32;
        if let Some(known) = self.entries.find(widened(hash), |it| it.hash == hash && self.text(it.number) == text) {
            return known.number;
        }
        let number = u32::try_from(self.ends.len()).expect("a query reads fewer than 2^32 rows");
        self.characters.extend_from_slice(text);
        self.ends.push(self.characters.len());
        self.entries.insert_unique(widened(hash), Entry { hash, number }, |it| widened(it.hash));
        number
    }
}
