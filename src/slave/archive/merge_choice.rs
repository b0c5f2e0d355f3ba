//! Which files of the archive are merged next. Pure.
//!
//! Invariant: a merge stays within `LARGEST`, so its rows fit into memory. Files of a table's latest day stay among themselves: queries
//! about today must not decode the weeks before.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_tiers::archive::{FileContent, FileKind, checksum_in};

use super::ArchivedFile;

/// So many small files of like size are merged into one.
const MERGED: usize = 8;
const SMALL: FileContent = FileContent { rows: 1 << 15, bytes: 1 << 20 };
/// Merges, scans and new metrics decode a file as a whole. Every store takes this size in one piece.
const LARGEST: FileContent = FileContent { rows: 1 << 19, bytes: 8 << 20 };
const HALF: FileContent = FileContent { rows: LARGEST.rows / 2, bytes: LARGEST.bytes / 2 };

fn is_below(content: FileContent, limit: FileContent) -> bool {
    content.rows < limit.rows && content.bytes < limit.bytes
}

/// A table and some of its files: one that has rows that are not to be kept, or else files that fill a large one, or else one of a form that
/// does not last, or else small files of like size.
pub fn to_merge(
    files: &[&ArchivedFile],
    has_too_much: impl Fn(&ArchivedFile) -> bool,
) -> Option<(Arc<str>, Vec<Arc<str>>)> {
    // A large one is only sorted. Those of earlier releases get a checksum.
    let is_passing = |file: &ArchivedFile| {
        FileKind::of(&file.name) == FileKind::Unsorted && !is_below(file.content, SMALL)
            || checksum_in(&file.name).is_none()
    };
    let alone = |is_due: &dyn Fn(&ArchivedFile) -> bool| files.iter().find(|file| is_due(file)).map(|file| vec![*file]);
    let chosen =
        alone(&has_too_much).or_else(|| filling(files)).or_else(|| alone(&is_passing)).or_else(|| alike(files))?;
    Some((chosen[0].table.clone(), chosen.iter().map(|file| file.name.clone()).collect()))
}

fn alike<'a>(files: &[&'a ArchivedFile]) -> Option<Vec<&'a ArchivedFile>> {
    let mut latest = BTreeMap::new();
    for file in files {
        latest.entry(&file.table).and_modify(|day| *day = file.days.last.max(*day)).or_insert(file.days.last);
    }
    let mut alike: BTreeMap<_, Vec<_>> = BTreeMap::new();
    files.iter().filter(|file| is_below(file.content, SMALL)).find_map(|file| {
        let is_latest = file.days.last == latest[&file.table];
        let group = alike.entry((&file.table, is_latest, file.content.rows.max(1).ilog(MERGED as u32))).or_default();
        group.push(*file);
        (group.len() == MERGED).then(|| group.clone())
    })
}

/// Files of medium size and neighbouring days, once the next one would not fit.
fn filling<'a>(files: &[&'a ArchivedFile]) -> Option<Vec<&'a ArchivedFile>> {
    let is_medium = |file: &&ArchivedFile| !is_below(file.content, SMALL) && is_below(file.content, HALF);
    let mut medium: Vec<_> = files.iter().copied().filter(is_medium).collect();
    medium.sort_by_key(|file| (&file.table, file.days.last));
    let mut groups = medium.chunk_by(|one, other| one.table == other.table).flat_map(|files| {
        let latest = files[files.len() - 1].days.last;
        <[_; 2]>::from(files.split_at(files.partition_point(|file| file.days.last < latest)))
    });
    groups.find_map(|files| {
        let mut sum = FileContent { rows: 0, bytes: 0 };
        let count = files.iter().position(|file| {
            sum = FileContent { rows: sum.rows + file.content.rows, bytes: sum.bytes + file.content.bytes };
            !is_below(sum, LARGEST)
        });
        Some(files[..count?].to_vec())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::block::Day;
    use holdfast_tiers::archive::RowDays;

    /// The days of the files that are chosen among one for each of `days`.
    fn chosen(days: &[Day], rows: u32, bytes: u64) -> Vec<Day> {
        let file = |day: &Day| ArchivedFile {
            name: format!("{day}.crc00000000.parquet").into(),
            table: "orders".into(),
            content: FileContent { rows, bytes },
            deleted_keys: 0,
            days: RowDays { first: *day, last: *day },
        };
        let files = Vec::from_iter(days.iter().map(file));
        let (_, names) = to_merge(&Vec::from_iter(&files), |_| false).unwrap_or_default();
        names.iter().map(|name| name[..1].parse().expect("a day")).collect()
    }

    #[test]
    fn i6_files_of_neighbouring_days_fill_a_large_one_within_its_limits() {
        let days = [9, 1, 8, 2, 7, 3, 6, 4, 5];
        assert_eq!(chosen(&days, 100_000, 1 << 20), [1, 2, 3, 4, 5]);
        assert_eq!(chosen(&days, 1_000, 3 << 20), [1, 2]);
        assert!(chosen(&days, 300_000, 1 << 20).is_empty() && chosen(&days, 40_000, 1_000).is_empty());
    }

    #[test]
    fn files_of_the_latest_day_stay_among_themselves() {
        assert!(chosen(&[1, 2, 2], 200_000, 1_000).is_empty());
        assert_eq!(chosen(&[1, 2, 2, 2], 200_000, 1_000), [2, 2]);
        assert!(chosen(&[1, 2, 3, 4, 5, 6, 7, 8], 100, 1_000).is_empty());
        assert_eq!(chosen(&[9, 1, 2, 3, 4, 5, 6, 7, 8], 100, 1_000), [1, 2, 3, 4, 5, 6, 7, 8]);
    }
}
