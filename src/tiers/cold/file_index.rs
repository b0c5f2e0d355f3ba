//! Which files hold a partition's results, and which of them a write changes. Pure.
//!
//! In a database's words: the leaves of a copy-on-write tree, with the root as the only level above.
//!
//! Invariant: files of a metric table are in the order of their blocks and do not overlap. A block is in one of them at most.

use std::collections::{BTreeSet, HashSet};
use std::ops::{Range, RangeInclusive};

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::codec::CodecError;
use holdfast_model::id::Tip;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::BlockPlace;

/// A file with rows of one metric table and partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    pub table: MetricTableId,
    pub first: BlockPlace,
    pub last: BlockPlace,
    pub rows: u32,
    pub bytes: u32,
    /// The write that made the file, and the file's checksum. Both are in its name. Earlier releases numbered the files of a write
    /// instead, and take a checksum for such a number: so they read these roots, too.
    pub made_by: (Tip, u32),
}

/// Set in a checksum, and in no number of a file.
const IS_CHECKSUM: u32 = 1 << 31;

/// Differs for equal files of two tables, which one write may make.
pub fn checksum(table: MetricTableId, content: &[u8]) -> u32 {
    xxh3_64_with_seed(content, table.0) as u32 | IS_CHECKSUM
}

impl FileEntry {
    pub fn has_checksum(&self) -> bool {
        self.made_by.1 & IS_CHECKSUM != 0
    }

    /// Are these the bytes that were written?
    pub fn verify(&self, content: &[u8]) -> Result<(), CodecError> {
        let what = "Parquet file";
        if u32::try_from(content.len()).unwrap_or(u32::MAX) != self.bytes {
            return Err(CodecError::malformed(
                what,
                format!("it has {} bytes instead of {}", content.len(), self.bytes),
            ));
        }
        if self.has_checksum() && checksum(self.table, content) != self.made_by.1 {
            return Err(CodecError::Checksum { what });
        }
        Ok(())
    }
}

/// The files of one table, as a range of all.
pub fn of_table(files: &[FileEntry], table: MetricTableId) -> Range<usize> {
    let from = files.partition_point(|file| file.table < table);
    from..from + files[from..].partition_point(|file| file.table == table)
}

/// Spreads written blocks of a table, which are in order, over its files: for each file that changes, the blocks that belong there.
/// Without any file yet, all belong to a new one.
pub fn touched(
    files: &[FileEntry],
    table: MetricTableId,
    places: &[&BlockPlace],
) -> Vec<(Option<usize>, Range<usize>)> {
    let of_table = of_table(files, table);
    let mut touched: Vec<(Option<usize>, Range<usize>)> = Vec::new();
    for (number, place) in places.iter().enumerate() {
        let after = files[of_table.clone()].partition_point(|file| file.first <= **place);
        // What stands before all files belongs to the first one.
        let file = of_table.clone().nth(after.saturating_sub(1));
        match touched.last_mut() {
            Some((last, blocks)) if *last == file => blocks.end = number + 1,
            _ => touched.push((file, number..number + 1)),
        }
    }
    touched
}

/// The files that hold blocks of these days.
pub fn within<'a>(
    files: &'a [FileEntry],
    table: MetricTableId,
    days: &'a RangeInclusive<Day>,
) -> impl Iterator<Item = &'a FileEntry> {
    let overlaps = |file: &&FileEntry| file.first.0 <= *days.end() && file.last.0 >= *days.start();
    files[of_table(files, table)].iter().filter(overlaps)
}

/// A piece of the order of blocks in which two lists of files differ. Each list has one file there at most.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DifferentPiece {
    pub table: MetricTableId,
    pub from: BlockPlace,
    /// `None`: to the end.
    pub until: Option<BlockPlace>,
    pub old: Option<FileEntry>,
    pub new: Option<FileEntry>,
}

/// Where files of one list are not in the other. Files never change, so everything else is the same in both.
pub fn different_pieces(old: &[FileEntry], new: &[FileEntry]) -> Vec<DifferentPiece> {
    let missing_in = |others: &[FileEntry], files: &[FileEntry]| {
        let made: HashSet<_> = others.iter().map(|file| file.made_by).collect();
        files.iter().filter(|file| !made.contains(&file.made_by)).cloned().collect::<Vec<_>>()
    };
    let (old, new) = (missing_in(new, old), missing_in(old, new));
    // A file begins where a piece begins, so none begins within.
    let begins: BTreeSet<(MetricTableId, &BlockPlace)> =
        old.iter().chain(&new).map(|file| (file.table, &file.first)).collect();
    let begins: Vec<_> = begins.into_iter().collect();
    let piece = |(number, (table, from)): (usize, &(MetricTableId, &BlockPlace))| {
        let file_there = |files: &[FileEntry]| {
            let before = files.partition_point(|file| (file.table, &file.first) <= (*table, *from));
            let file = files[..before].last()?;
            (file.table == *table && file.last >= **from).then(|| file.clone())
        };
        let until = begins.get(number + 1).filter(|next| next.0 == *table).map(|next| next.1.clone());
        let (old, new) = (file_there(&old), file_there(&new));
        DifferentPiece { table: *table, from: (*from).clone(), until, old, new }
    };
    begins.iter().enumerate().map(piece).collect()
}

#[cfg(test)]
#[path = "file_index_tests.rs"]
mod tests;
