//! Reads the latest rows of keys from the runs of the key index: first the indexes that memory lacks, then blocks.
//!
//! Invariant: a key whose latest run cannot be read is not answered from an earlier one.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::UInt32Array;
use arrow::compute::take_record_batch;
use bytes::Bytes;
use futures::future::join_all;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::FileError;
use holdfast_tiers::archive::file_service::{Compute, find_table};

use super::latest_file::BlockIndex;
use super::latest_rows::{FoundRows, WantedBlock, WantedRows};
use super::row_key::{KeyColumns, KeyHash};
use crate::files::access_service::FileAccess;

/// Parts of files that are read at once.
const READS: usize = 16;
/// One lookup gives its partition so many indexes at most, of about 100 KB each.
const MOST_INDEXES: usize = 128;

/// A block to read, or an index with the reason why it could not be read.
type Candidate = (WantedBlock, Option<FileError>);

/// A lookup under way.
#[derive(Default)]
struct Search {
    found: FoundRows,
    /// Keys that a later run has, or may have.
    decided: HashSet<KeyHash>,
}

impl Search {
    fn add(&mut self, table: &Table, block: &WantedBlock, bytes: Result<Bytes, FileError>) {
        let decode = |bytes: Bytes| block.file.decode_block(table, &bytes);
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
        let reads = candidates.by_ref().take(READS).map(|(block, error)| async move {
            let bytes = if let Some(error) = error { Err(error) } else { read(access, &block).await };
            (block, bytes)
        });
        let (table, read) = (table.clone(), join_all(reads).await);
        // Of a key that several runs have, the first one found is the latest.
        let go_on = move || {
            read.into_iter().for_each(|(block, bytes)| search.add(&table, &block, bytes));
            search
        };
        search = access.compute.run(go_on).await;
    }
    search.found
}

async fn read(access: &FileAccess<'_, impl Compute>, part: &WantedBlock) -> Result<Bytes, FileError> {
    access.read_part(&part.file.name, part.bytes.start as u64..part.bytes.end as u64).await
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
    let bytes = read(access, part).await?;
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
