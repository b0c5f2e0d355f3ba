//! The blocks of one metric table, by number and by day and key. Pure.
//!
//! Invariant: a block keeps its number until it is removed. Its name is stored once: most blocks have only a row or two.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};
use holdfast_model::block::Day;
use holdfast_model::id::Key;
use holdfast_tiers::cold::BlockPlace;

#[derive(Debug)]
pub(super) struct BlockTable<B> {
    blocks: Vec<Option<(BlockPlace, B)>>,
    /// Of each place, so that growing reads no block.
    hashes: Vec<u64>,
    free: Vec<u32>,
    numbers: HashTable<u32>,
    hasher: DefaultHashBuilder,
}

impl<B> Default for BlockTable<B> {
    fn default() -> Self {
        let (blocks, hashes, free, numbers, hasher) = Default::default();
        Self { blocks, hashes, free, numbers, hasher }
    }
}

const IN_USE: &str = "the number is that of a block";

impl<B> BlockTable<B> {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    #[inline]
    pub fn find(&self, day: Day, key: &Key) -> Option<u32> {
        let is_it = |number: &u32| {
            let (place, _) = self.get(*number);
            place.0 == day && place.1 == *key
        };
        self.numbers.find(self.hasher.hash_one((day, key)), is_it).copied()
    }

    pub fn find_or_insert(&mut self, place: BlockPlace, new: impl FnOnce() -> B) -> u32 {
        if let Some(number) = self.find(place.0, &place.1) {
            return number;
        }
        let number = self.free.pop().unwrap_or_else(|| {
            self.blocks.push(None);
            self.hashes.push(0);
            self.blocks.len() as u32 - 1
        });
        let hash = self.hasher.hash_one(&place);
        (self.blocks[number as usize], self.hashes[number as usize]) = (Some((place, new())), hash);
        self.numbers.insert_unique(hash, number, |other| self.hashes[*other as usize]);
        number
    }

    #[inline]
    pub fn get(&self, number: u32) -> &(BlockPlace, B) {
        self.blocks[number as usize].as_ref().expect(IN_USE)
    }

    #[inline]
    pub fn get_mut(&mut self, number: u32) -> &mut B {
        &mut self.blocks[number as usize].as_mut().expect(IN_USE).1
    }

    pub fn remove(&mut self, number: u32) -> B {
        self.numbers.find_entry(self.hashes[number as usize], |known| *known == number).expect(IN_USE).remove();
        self.free.push(number);
        self.blocks[number as usize].take().expect(IN_USE).1
    }

    pub fn iter(&self) -> impl Iterator<Item = &(BlockPlace, B)> {
        self.blocks.iter().flatten()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &BlockPlace, &mut B)> {
        (0..)
            .zip(&mut self.blocks)
            .filter_map(|(number, entry)| entry.as_mut().map(|(place, block)| (number, &*place, block)))
    }

    pub fn bytes(&self) -> usize {
        self.blocks.capacity() * (size_of::<(BlockPlace, B)>() + 8) + self.numbers.capacity() * 5
    }
}
