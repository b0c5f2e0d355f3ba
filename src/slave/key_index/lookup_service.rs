//! Reads the latest rows of keys from the runs of the key index: first the indexes that memory lacks, then blocks.
//!
//! Invariant: a key whose latest run cannot be read is not answered from an earlier one.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::UInt32Array;
use arrow::compute::{concat_batches, take_record_batch};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::{Compute, find_table};

use super::latest_file::BlockIndex;
use super::latest_rows::{FoundRows, WantedBlock, WantedRows, latest_schema};
use super::packed_rows::RowUnpacker;
use super::recent_rows::KeyHashSet;
use super::row_key::KeyColumns;
use crate::files::access_service::FileAccess;

/// Parts of files that are read at once.
const READS: usize = 16;
/// Blocks of a file within so many bytes are one read.
const READ_BYTES: usize = if cfg!(test) { 500 } else { 128 << 10 };
/// One lookup gives its partition so many indexes at most, of about 100 KB each.
const MOST_INDEXES: usize = 128;

/// A block to read, or an index with the reason why it could not be read.
type Candidate = (WantedBlock, Option<FileError>);

/// A lookup under way.
#[derive(Default)]
struct Search {
    found: FoundRows,
    /// Keys that a later run has, or may have.
    decided: KeyHashSet,
}

impl Search {
    /// Of a key that several runs have, the first one found is the latest.
    fn add_all(mut self, table: &Table, read: Vec<(WantedBlock, Result<Bytes, FileError>)>) -> Self {
        let (before, mut unpacker) = (self.found.rows.len(), RowUnpacker::default());
        read.into_iter().for_each(|(block, bytes)| self.add(table, &block, bytes, &mut unpacker));
        // If their texts are too long for one column, they stay as they are.
        if let Ok(joined) = concat_batches(&latest_schema(table), &self.found.rows[before..]) {
            self.found.rows.splice(before.., [joined]);
        }
        self
    }

    fn add(&mut self, table: &Table, block: &WantedBlock, bytes: Result<Bytes, FileError>, unpacker: &mut RowUnpacker) {
        let mut decode = |bytes: Bytes| block.file.decode_block(table, &bytes, unpacker);
        match bytes.and_then(|bytes| decode(bytes).map_err(|error| FileError::unreadable(&block.file.name, error))) {
            Ok(rows) => {
                let all = KeyColumns::of(table, &rows).all(rows.num_rows());
                let found = block.keys.iter().map(|(hash, key)| (*hash, all.find(key)));
                let found = found.filter(|(hash, rows)| !rows.is_empty() && self.decided.insert(*hash));
                let places: UInt32Array = found.flat_map(|(_, rows)| rows).map(|row| row as u32).collect();
                self.found.rows.push(take_record_batch(&rows, &places).expect("they are in the block"));
            }
            Err(error) => {
                let hashes = block.keys.iter().map(|(hash, _)| *hash);
                self.found.unknown.extend(hashes.filter(|hash| self.decided.insert(*hash)));
                if !self.found.errors.contains(&error) {
                    self.found.errors.push(error);
                }
            }
        }
    }
}

/// The latest rows of these keys, as far as their files can be read.
pub async fn find(access: &FileAccess<'_, impl Compute>, wanted: &WantedRows) -> FoundRows {
    let table = match find_table(access.catalog, &wanted.table) {
        Ok(table) => table,
        Err(error) => return FoundRows::none(wanted, error),
    };
    let mut search = Search::default();
    let mut candidates = candidates(access, wanted, &mut search.found).await.into_iter();
    while !candidates.as_slice().is_empty() {
        let groups: Vec<_> = std::iter::from_fn(|| next_neighbours(&mut candidates)).take(READS).collect();
        let read = join_all(groups.into_iter().map(|group| read_neighbours(access, group))).await;
        let (table, read) = (table.clone(), read.into_iter().flatten().collect());
        search = access.compute.run(move || search.add_all(&table, read)).await;
    }
    search.found
}

/// The next candidate, and those that are read with it.
fn next_neighbours(candidates: &mut std::vec::IntoIter<Candidate>) -> Option<Vec<Candidate>> {
    let ((first, _), others) = candidates.as_slice().split_first()?;
    let is_near = |(it, _): &&Candidate| it.file == first.file && it.bytes.end <= first.bytes.start + READ_BYTES;
    let count = 1 + others.iter().take_while(is_near).count();
    Some(candidates.take(count).collect())
}

/// `group`: blocks of one file, in order; or its index alone, with an error.
async fn read_neighbours(
    access: &FileAccess<'_, impl Compute>,
    group: Vec<Candidate>,
) -> Vec<(WantedBlock, Result<Bytes, FileError>)> {
    let (from, to) = (group[0].0.bytes.start, group[group.len() - 1].0.bytes.end);
    let all = match &group[0] {
        (_, Some(error)) => Err(error.clone()),
        (first, None) => access.read_part(&first.file.name, from as u64..to as u64).await,
    };
    let with_bytes = |(block, _): Candidate| {
        let bytes = all.clone().map(|all| all.slice(block.bytes.start - from..block.bytes.end - from));
        (block, bytes)
    };
    group.into_iter().map(with_bytes).collect()
}

/// Puts blocks in the place of each wanted index, and the index into `found`.
async fn candidates(
    access: &FileAccess<'_, impl Compute>,
    wanted: &WantedRows,
    found: &mut FoundRows,
) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for parts in Vec::from_iter(wanted.blocks.values()).chunks(READS) {
        for (&part, index) in parts.iter().zip(join_all(parts.iter().map(|part| read_index(access, part))).await) {
            let Ok(Some(index)) = index else {
                candidates.push((part.clone(), index.err()));
                continue;
            };
            candidates.extend(blocks_of(part, &index).into_values().map(|block| (block, None)));
            if found.indexes.len() < MOST_INDEXES {
                found.indexes.insert(part.file.name.clone(), index);
            }
        }
    }
    candidates
}

/// `None`: this part is a block.
async fn read_index(
    access: &FileAccess<'_, impl Compute>,
    part: &WantedBlock,
) -> Result<Option<Arc<BlockIndex>>, FileError> {
    if part.bytes != part.file.index_bytes() {
        return Ok(None);
    }
    let bytes = access.read_part(&part.file.name, part.bytes.start as u64..part.bytes.end as u64).await?;
    BlockIndex::decode(&bytes).map(Some).map_err(|error| FileError::unreadable(&part.file.name, error))
}

fn blocks_of(WantedBlock { file, keys, .. }: &WantedBlock, index: &BlockIndex) -> BTreeMap<usize, WantedBlock> {
    let mut blocks = BTreeMap::new();
    for (hash, key) in keys {
        let Some(bytes) = index.find(key, *hash) else { continue };
        let block =
            blocks.entry(bytes.start).or_insert_with(|| WantedBlock { file: file.clone(), bytes, keys: Vec::new() });
        block.keys.push((*hash, key.clone()));
    }
    blocks
}
