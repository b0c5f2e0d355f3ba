//! One file of a join's index. Pure.
//!
//! Format: blocks of sorted entries, each LZ4 with a CRC-32; the `JoinFooter`; its offset; a CRC-32 of all that. An entry is its
//! slot, weight and length, then its row.
//!
//! Invariant: damaged bytes are an error, never an entry.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use holdfast_model::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::RunSizes;
use super::entry::{FamilySlot, JoinEntry};
use crate::archive::key_filter::KeyFilter;

const WHAT: &str = "a file of a join's index";

#[derive(Default, Serialize, Deserialize)]
pub struct JoinFooter {
    /// By block.
    last_slots: Vec<FamilySlot>,
    ends: Vec<u32>,
    /// Of its families. A reader may drop it.
    pub filter: Option<KeyFilter>,
}

pub fn slot_hash(slot: FamilySlot) -> u128 {
    xxh3_128(&slot.parents().0.to_le_bytes())
}

impl JoinFooter {
    /// Checks the whole file.
    pub fn of_file(bytes: &[u8]) -> Result<Self> {
        let (body, offset) = codec::unseal(WHAT, bytes)?.split_last_chunk().context(WHAT)?;
        Ok(codec::from_bytes(WHAT, body.get(u32::from_le_bytes(*offset) as usize..).context(WHAT)?)?)
    }

    pub fn blocks(&self) -> usize {
        self.ends.len()
    }

    pub fn place(&self, block: usize) -> Range<usize> {
        block.checked_sub(1).map_or(0, |before| self.ends[before] as usize)..self.ends[block] as usize
    }

    pub fn last_slot(&self) -> FamilySlot {
        self.last_slots[self.blocks() - 1]
    }

    /// Those that may have the slot.
    pub fn blocks_of(&self, slot: FamilySlot, hash: u128) -> Range<usize> {
        if self.filter.as_ref().is_some_and(|filter| !filter.may_have(hash)) {
            return 0..0;
        }
        let first = self.last_slots.partition_point(|last| *last < slot);
        let ending_in_it = self.last_slots[first..].iter().take_while(|last| **last == slot).count();
        first..self.blocks().min(first + ending_in_it + 1)
    }
}

/// One block, decompressed. Its entries are read where they are, since a lookup needs few of them.
#[derive(Default)]
pub struct JoinBlock {
    bytes: Vec<u8>,
    /// Of each entry.
    starts: Vec<u32>,
}

impl JoinBlock {
    /// In place of its last one, whose memory it keeps.
    pub fn decode(&mut self, sealed: &[u8]) -> Result<()> {
        self.starts.clear();
        let (size, packed) = lz4_flex::block::uncompressed_size(codec::unseal(WHAT, sealed)?).ok().context(WHAT)?;
        self.bytes.resize(size, 0);
        self.bytes.shrink_to(2 * size);
        ensure!(lz4_flex::block::decompress_into(packed, &mut self.bytes).is_ok_and(|written| written == size), WHAT);
        let mut rest = &self.bytes[..];
        while !rest.is_empty() {
            let start = size - rest.len();
            (_, rest) = split_entry(rest).context(WHAT)?;
            self.starts.push(start as u32);
        }
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.starts.len()
    }

    pub fn get(&self, at: usize) -> JoinEntry<'_> {
        self.entry_at(self.starts[at])
    }

    pub fn in_slot(&self, slot: FamilySlot) -> impl Iterator<Item = JoinEntry<'_>> {
        let first = self.starts.partition_point(|start| self.entry_at(*start).slot < slot);
        (first..self.len()).map(|at| self.get(at)).take_while(move |entry| entry.slot == slot)
    }

    fn entry_at(&self, start: u32) -> JoinEntry<'_> {
        split_entry(&self.bytes[start as usize..]).expect("it was read when the block was decoded").0
    }
}

/// The first entry, and the bytes after it.
#[inline]
fn split_entry(bytes: &[u8]) -> Option<(JoinEntry<'_>, &[u8])> {
    let (slot, rest) = bytes.split_first_chunk()?;
    let (weight, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (row, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((JoinEntry { slot: FamilySlot(u128::from_le_bytes(*slot)), row, weight: i32::from_le_bytes(*weight) }, rest))
}

/// Takes entries in their order.
#[derive(Default)]
pub struct JoinFileEncoder {
    bytes: Vec<u8>,
    block: Vec<u8>,
    slots: Vec<FamilySlot>,
    footer: JoinFooter,
}

impl JoinFileEncoder {
    /// Is the file full?
    pub fn push(&mut self, JoinEntry { slot, row, weight }: JoinEntry<'_>, sizes: RunSizes) -> bool {
        if self.slots.last() != Some(&slot) {
            self.slots.push(slot);
        }
        self.block.extend_from_slice(&slot.0.to_le_bytes());
        self.block.extend_from_slice(&weight.to_le_bytes());
        self.block.extend_from_slice(&(row.len() as u32).to_le_bytes());
        self.block.extend_from_slice(row);
        if self.block.len() >= sizes.block_bytes {
            self.end_block();
        }
        self.bytes.len() >= sizes.file_bytes
    }

    fn end_block(&mut self) {
        let mut packed = lz4_flex::compress_prepend_size(&self.block);
        codec::seal(&mut packed);
        self.bytes.extend(packed);
        self.footer.ends.push(self.bytes.len() as u32);
        self.footer.last_slots.extend(self.slots.last());
        self.block.clear();
    }

    /// `None`: it has no entry.
    pub fn finish(mut self) -> Option<(Vec<u8>, JoinFooter)> {
        if !self.block.is_empty() {
            self.end_block();
        }
        let offset = *self.footer.ends.last()?;
        self.slots.dedup_by_key(|slot| slot.parents());
        self.footer.filter = Some(KeyFilter::new(self.slots.into_iter().map(slot_hash)));
        codec::write_bytes(&mut self.bytes, &self.footer);
        self.bytes.extend(offset.to_le_bytes());
        codec::seal(&mut self.bytes);
        Some((self.bytes, self.footer))
    }
}
