//! A file with the latest rows of some keys, and how a run of such files is searched. Pure.
//!
//! Format: blocks of about 512 rows in the order of their keys, each in the form of `rows`, with a CRC-32 behind it. Where they begin only
//! the owner knows: its snapshot has the first key of each, and the filter.
//!
//! Invariant: whoever asks for a key reads one block of a run, or none.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key_filter::KeyFilter;
use super::latest_rows::{latest_schema, parts};
use super::row_key::{KeyColumns, KeyHash, hash};
use crate::model::codec::{self, CodecError};
use crate::model::rows::{Compression, decode_table_rows, encode_rows};
use crate::model::schema::Table;
use crate::slave::file_names::KEY_FILE;
use crate::slave::files::run::{Run, RunFile};

const BLOCK_ROWS: usize = if cfg!(test) { 16 } else { 512 };

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatestFile {
    /// Within the partition, such as `orders/4-17-0.latest`.
    pub name: Arc<str>,
    pub rows: u32,
    /// The first key of each block, and where the block begins.
    blocks: Vec<(Box<[u8]>, u32)>,
    last: Box<[u8]>,
    bytes: u32,
    filter: KeyFilter,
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
        self.blocks.iter().map(|(_, from)| *from).chain([self.bytes]).collect()
    }
}

impl LatestFile {
    /// Makes a file of rows that are in the order of their keys.
    pub fn encode(table: &Table, name: Arc<str>, rows: &RecordBatch) -> (Self, Bytes) {
        let keys = KeyColumns::of(table, rows).all(rows.num_rows());
        let (mut bytes, mut blocks) = (Vec::new(), Vec::new());
        for part in parts(table, rows, BLOCK_ROWS) {
            blocks.push((keys.get(part.start).into(), bytes.len() as u32));
            let mut block = encode_rows(&rows.slice(part.start, part.len()), Compression::Lz4);
            codec::seal(&mut block);
            bytes.extend_from_slice(&block);
        }
        let filter = KeyFilter::new((0..rows.num_rows()).map(|row| hash(keys.get(row))));
        let last = rows.num_rows().checked_sub(1).map(|last| keys.get(last).into()).unwrap_or_default();
        let file = Self { name, rows: rows.num_rows() as u32, blocks, last, bytes: bytes.len() as u32, filter };
        (file, bytes.into())
    }

    /// Where the blocks begin, and the file's end.
    fn ends(&self) -> impl Iterator<Item = usize> {
        self.blocks.iter().map(|(_, from)| *from).chain([self.bytes]).map(|at| at as usize)
    }

    /// All rows.
    pub fn decode(&self, table: &Table, bytes: &Bytes) -> Result<Vec<RecordBatch>, CodecError> {
        let ends: Vec<usize> = self.ends().collect();
        ends.windows(2).map(|ends| block(table, bytes, &(ends[0]..ends[1]))).collect()
    }

    /// The block that has the key if the file has it.
    fn find(&self, key: &[u8], hash: KeyHash) -> Option<Range<usize>> {
        if *key > *self.last || !self.filter.may_have(hash) {
            return None;
        }
        let after = self.blocks.partition_point(|(first, _)| **first <= *key);
        let (from, to) = (after.checked_sub(1)?, self.blocks.get(after).map_or(self.bytes, |(_, from)| *from));
        Some(self.blocks[from].1 as usize..to as usize)
    }

    pub fn memory(&self) -> usize {
        let keys: usize = self.blocks.iter().map(|(first, _)| first.len() + 24).sum();
        self.filter.bytes() + keys + 128
    }
}

/// The rows of a part of a file.
pub fn block(table: &Table, file: &Bytes, part: &Range<usize>) -> Result<RecordBatch, CodecError> {
    let truncated = || CodecError::Truncated { what: "latest rows", len: file.len() };
    let sealed = file.get(part.clone()).ok_or_else(truncated)?;
    let length = codec::unseal("latest rows", sealed)?.len();
    decode_table_rows(table, &latest_schema(table), &file.slice(part.start..part.start + length))
}

impl Run<LatestFile> {
    /// The number of the file and its block that have the key if the run has it.
    #[inline]
    pub fn find(&self, key: &[u8], hash: KeyHash) -> Option<(usize, Range<usize>)> {
        let last = self.files.last()?;
        // New rows often have higher keys than all before.
        if *key > *last.last {
            return None;
        }
        let file = self.files.partition_point(|file| *file.last < *key);
        Some((file, self.files[file].find(key, hash)?))
    }
}
