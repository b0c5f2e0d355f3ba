//! A file with the latest rows of some keys, and how a run of such files is searched. Pure.
//!
//! Format: blocks of about 512 rows in the order of their keys, each as `packed_rows` has it; the `BlockIndex`, as a frame of `codec`; a
//! CRC-32 of all that. Files of earlier releases have only blocks, each in the form of `rows` with a CRC-32. Their index is in the snapshot.
//!
//! Invariant: whoever asks for a key reads one block of a run, or none; and before it the index of that file, unless memory has it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use arrow::array::RecordBatch;
use bytes::Bytes;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::rows::decode_table_rows;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::key_filter::KeyFilter;
use serde::{Deserialize, Serialize};

use super::latest_rows::{latest_schema, parts};
use super::packed_rows::{RowPacker, RowUnpacker};
use super::row_key::{KeyColumns, KeyHash, hash, is_less};
use crate::file_names::KEY_FILE;
use crate::files::run::{Run, RunFile};

const BLOCK_ROWS: usize = if cfg!(test) { 16 } else { 512 };
const WHAT: &str = "latest rows";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LatestFile {
    /// Within the partition, such as `orders/4-17-0.latest`.
    pub name: Arc<str>,
    pub rows: u32,
    pub first: Box<[u8]>,
    pub last: Box<[u8]>,
    /// Where its index is. Empty: an earlier release made it, and `index` is the only copy.
    index_at: Range<u32>,
    /// `index_cache` decides which files have it here.
    pub index: Option<Arc<BlockIndex>>,
}

/// Tells which block of a file may have a key.
#[derive(Debug, Serialize, Deserialize)]
pub struct BlockIndex {
    /// The first key of each block, and where the block begins.
    blocks: Vec<(Box<[u8]>, u32)>,
    /// Of the last block.
    end: u32,
    filter: KeyFilter,
    /// Runs that were begun since it was last used.
    #[serde(skip)]
    pub idle_runs: AtomicU8,
}

/// A file as the snapshots of earlier releases have it.
#[derive(Debug, Clone, Deserialize)]
pub struct EarlierLatestFile {
    name: Arc<str>,
    rows: u32,
    blocks: Vec<(Box<[u8]>, u32)>,
    last: Box<[u8]>,
    end: u32,
    filter: KeyFilter,
}

impl From<EarlierLatestFile> for LatestFile {
    fn from(EarlierLatestFile { name, rows, blocks, last, end, filter }: EarlierLatestFile) -> Self {
        let first = blocks.first().map(|(first, _)| first.clone()).unwrap_or_default();
        let index = BlockIndex { blocks, end, filter, idle_runs: 0.into() };
        Self { name, rows, first, last, index_at: end..end, index: Some(Arc::new(index)) }
    }
}

impl PartialEq for LatestFile {
    /// A name is given once.
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl RunFile for LatestFile {
    const SUFFIX: &str = KEY_FILE;

    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn rows(&self) -> u32 {
        self.rows
    }

    fn seals(&self) -> Vec<u32> {
        match &self.index {
            Some(index) if self.is_outdated() => index.blocks.iter().map(|(_, at)| *at).chain([index.end]).collect(),
            _ => vec![0, self.index_at.end + size_of::<u32>() as u32],
        }
    }

    fn is_outdated(&self) -> bool {
        self.index_at.is_empty()
    }
}

impl BlockIndex {
    pub fn decode(bytes: &[u8]) -> Result<Arc<Self>, CodecError> {
        codec::decode("index of latest rows", bytes)
    }

    /// The block that has the key if the file has it.
    #[inline]
    pub fn find(&self, key: &[u8], hash: KeyHash) -> Option<Range<usize>> {
        self.idle_runs.store(0, Ordering::Relaxed);
        if !self.filter.may_have(hash) {
            return None;
        }
        Some(self.block(self.blocks.partition_point(|(first, _)| !is_less(key, first)).checked_sub(1)?))
    }

    fn block(&self, number: usize) -> Range<usize> {
        self.blocks[number].1 as usize..self.blocks.get(number + 1).map_or(self.end, |(_, from)| *from) as usize
    }

    pub fn memory(&self) -> usize {
        self.filter.bytes() + self.blocks.iter().map(|(first, _)| first.len() + 24).sum::<usize>()
    }
}

impl LatestFile {
    /// Makes a file of one or more rows that are in the order of their keys.
    pub fn encode(table: &Table, name: Arc<str>, rows: &RecordBatch) -> (Self, Bytes) {
        let keys = KeyColumns::of(table, rows).all(rows.num_rows());
        let (mut packer, mut frames, mut blocks, mut end) = (RowPacker::default(), Vec::new(), Vec::new(), 0);
        for part in parts(table, rows, BLOCK_ROWS) {
            let block = packer.encode(&rows.slice(part.start, part.len()));
            blocks.push((keys.get(part.start).into(), end));
            end += block.len() as u32;
            frames.push(block);
        }
        let filter = KeyFilter::new((0..keys.len()).map(|row| hash(keys.get(row))));
        let index = Arc::new(BlockIndex { blocks, end, filter, idle_runs: 0.into() });
        frames.push(codec::encode(&index));
        let mut bytes = Vec::with_capacity(frames.iter().map(Vec::len).sum::<usize>() + size_of::<u32>());
        frames.iter().for_each(|frame| bytes.extend_from_slice(frame));
        let (first, last, index_at) = (keys.get(0).into(), keys.get(keys.len() - 1).into(), end..bytes.len() as u32);
        // For backups, which do not know the blocks.
        codec::seal(&mut bytes);
        (Self { name, rows: keys.len() as u32, first, last, index_at, index: Some(index) }, bytes.into())
    }

    /// All rows.
    pub fn decode(&self, table: &Table, bytes: &Bytes) -> Result<Vec<RecordBatch>, CodecError> {
        let part = |part: Range<usize>| bytes.get(part).ok_or(CodecError::Truncated { what: WHAT, len: bytes.len() });
        let index = match &self.index {
            Some(index) if self.is_outdated() => index.clone(),
            _ => codec::unseal(WHAT, bytes).and_then(|_| BlockIndex::decode(part(self.index_bytes())?))?,
        };
        let mut unpacker = RowUnpacker::default();
        let block = |it| self.decode_block(table, &bytes.slice_ref(part(index.block(it))?), &mut unpacker);
        (0..index.blocks.len()).map(block).collect()
    }

    pub fn decode_block(
        &self,
        table: &Table,
        block: &Bytes,
        unpacker: &mut RowUnpacker,
    ) -> Result<RecordBatch, CodecError> {
        match self.is_outdated() {
            true => decode_table_rows(table, &latest_schema(table), &block.slice_ref(codec::unseal(WHAT, block)?)),
            false => unpacker.decode(table, block),
        }
    }

    pub fn index_bytes(&self) -> Range<usize> {
        self.index_at.start as usize..self.index_at.end as usize
    }

    pub fn memory(&self) -> usize {
        self.index.as_ref().map_or(0, |index| index.memory()) + self.first.len() + self.last.len() + 128
    }
}

impl Run<LatestFile> {
    /// The files that may have keys from `first` to `last`.
    pub fn overlapping(&self, first: &[u8], last: &[u8]) -> &[Arc<LatestFile>] {
        let later = &self.files[self.files.partition_point(|file| *file.last < *first)..];
        &later[..later.partition_point(|file| *file.first <= *last)]
    }

    /// If the run may have the key: the number of its file, and what to read of that. It is the key's block, or the file's index.
    #[inline]
    pub fn find(&self, key: &[u8], hash: KeyHash) -> Option<(usize, Range<usize>)> {
        let number = self.files.partition_point(|file| is_less(&file.last, key));
        let file = self.files.get(number).filter(|file| !is_less(key, &file.first))?;
        Some((number, file.index.as_ref().map_or(Some(file.index_bytes()), |index| index.find(key, hash))?))
    }
}
