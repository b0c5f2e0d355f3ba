//! Which files of the archive are merged next. Pure.
//!
//! Invariant: only small files are merged with others, so the rows of a merge fit into memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ArchivedFile;
use crate::tiers::archive::{FileKind, checksum_in};

/// So many files of like size are merged into one.
const MERGED: usize = 8;
/// Larger files are not merged any more.
const MERGED_ROWS: u32 = 32_768;
const MERGED_BYTES: u64 = 1 << 20;

/// A table and some of its files: one that has rows that are not to be kept, or else one of a form that does not last, or else files of like
/// size.
pub fn to_merge(
    files: &[&ArchivedFile],
    has_too_much: impl Fn(&ArchivedFile) -> bool,
) -> Option<(Arc<str>, Vec<Arc<str>>)> {
    let is_small = |file: &ArchivedFile| file.content.rows < MERGED_ROWS && file.content.bytes < MERGED_BYTES;
    // A large one is only sorted. Those of earlier releases get a checksum.
    let is_passing = |file: &ArchivedFile| {
        FileKind::of(&file.name) == FileKind::Unsorted && !is_small(file) || checksum_in(&file.name).is_none()
    };
    let alone = files.iter().find(|file| has_too_much(file)).or_else(|| files.iter().find(|file| is_passing(file)));
    if let Some(file) = alone {
        return Some((file.table.clone(), vec![file.name.clone()]));
    }
    let mut alike: BTreeMap<(&Arc<str>, u32), Vec<Arc<str>>> = BTreeMap::new();
    for file in files.iter().filter(|file| is_small(file)) {
        let names = alike.entry((&file.table, file.content.rows.max(1).ilog(MERGED as u32))).or_default();
        names.push(file.name.clone());
        if names.len() == MERGED {
            return Some((file.table.clone(), std::mem::take(names)));
        }
    }
    None
}
