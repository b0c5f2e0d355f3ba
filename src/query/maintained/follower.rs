//! Follows the archives of a view's tables in all partitions, and tells how each has changed. Pure.
//!
//! Invariant: a table's changes add up to its last listing, apart from deleted keys and expired days. Files that two listings have in
//! common are not read (design V2).

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use holdfast_model::block::Day;
use holdfast_model::commit::{Commit, ShownCommits};
use holdfast_model::doubt::Doubt;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::listing::{ListedRows, ListingCursor, PartitionListing, TableListing};
use serde::{Deserialize, Serialize};

/// An owner that has been silent for longer does not hold the others at its commit.
pub const SILENT_MS: i64 = 2_000;
/// The same if the view has an input without an owner. All its answers are as old as the silent owner's last listing anyway.
pub const SHARED_SILENT_MS: i64 = 8_000;
/// How long a view waits for a new owner to catch up. After a restore it never does.
pub const REPLAY_MS: i64 = 20_000;

/// One table in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TablePart {
    /// Its place in `MaintainedView::tables`.
    pub table: usize,
    pub partition: PartitionId,
}

/// Each with +1 or −1.
#[derive(Debug, Clone, Default)]
pub struct ListingDifference {
    pub files: Vec<(Arc<str>, i64)>,
    pub batches: Vec<(EncodedRows, i64)>,
}

impl ListingDifference {
    fn add_batches(&mut self, batches: &[EncodedRows], sign: i64) {
        self.batches.extend(batches.iter().map(|rows| (rows.clone(), sign)));
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FollowedRows {
    listed: ListedRows,
    undone: Vec<EncodedRows>,
}

impl FollowedRows {
    fn follow(&mut self, TableListing { added, places, undone, .. }: TableListing) -> Result<ListingDifference> {
        let mut difference = ListingDifference::default();
        difference.add_batches(&self.undone, -1);
        difference.add_batches(&undone, 1);
        self.undone = undone;
        match (added, places) {
            (Some(added), places) => {
                difference.add_batches(&added, 1);
                match places {
                    Some(places) => self.listed = places,
                    None => self.listed.waiting.extend(added),
                }
            }
            (None, Some(places)) => {
                let [before, now] = [&self.listed, &places].map(|it| it.files.iter().collect::<BTreeSet<_>>());
                difference.files.extend(now.difference(&before).map(|name| (Arc::clone(name), 1)));
                difference.files.extend(before.difference(&now).map(|name| (Arc::clone(name), -1)));
                difference.add_batches(&self.listed.waiting, -1);
                difference.add_batches(&places.waiting, 1);
                self.listed = places;
            }
            (None, None) => bail!("an owner has listed neither rows nor files"),
        }
        Ok(difference)
    }

    fn rows(&self) -> u64 {
        self.listed.file_rows + self.listed.waiting.iter().map(|rows| u64::from(rows.count)).sum::<u64>()
    }
}

/// What a partition's owner has said last, beside the rows.
#[derive(Debug, Clone)]
pub struct OwnerNews {
    /// When it came, Unix milliseconds.
    pub heard_ms: i64,
    pub cursor: ListingCursor,
    pub as_of_ms: i64,
    pub commit: Option<Commit>,
    shown: Option<ShownCommits>,
    pub view_tip: Tip,
    pub view_first_day: Day,
    /// By table.
    pub doubts: Vec<Vec<Doubt>>,
}

impl OwnerNews {
    /// Is the listing that of a new owner, which is behind this news and may still catch up?
    pub fn awaits(&self, now_ms: i64, listing: &PartitionListing) -> bool {
        let is_new_owner = listing.cursor.tail != self.cursor.tail;
        is_new_owner && listing.as_of_ms < self.as_of_ms && (now_ms - self.heard_ms).abs() < REPLAY_MS
    }
}

pub struct ArchiveFollower {
    /// By partition, then by table.
    rows: Vec<Vec<FollowedRows>>,
    news: Vec<Option<OwnerNews>>,
}

impl ArchiveFollower {
    pub fn new(partitions: u16, tables: usize) -> Self {
        Self::resume(vec![vec![FollowedRows::default(); tables]; partitions.into()])
    }

    /// The inverse of `rows`.
    pub fn resume(rows: Vec<Vec<FollowedRows>>) -> Self {
        Self { news: vec![None; rows.len()], rows }
    }

    pub fn rows(&self) -> &[Vec<FollowedRows>] {
        &self.rows
    }

    pub fn news(&self, partition: PartitionId) -> Option<&OwnerNews> {
        self.news[usize::from(partition.0)].as_ref()
    }

    /// `None`: an owner has not answered yet.
    pub fn all_news(&self) -> Option<Vec<&OwnerNews>> {
        self.news.iter().map(Option::as_ref).collect()
    }

    /// Gives the change of each table.
    pub fn follow(
        &mut self,
        now_ms: i64,
        partition: PartitionId,
        listing: PartitionListing,
    ) -> Result<Vec<ListingDifference>> {
        let PartitionListing { cursor, mut tables, as_of_ms, commit, shown, view_tip, view_first_day, .. } = listing;
        let followed = &mut self.rows[usize::from(partition.0)];
        ensure!(tables.len() == followed.len(), "an owner has listed other tables");
        let doubts = tables.iter_mut().map(|table| std::mem::take(&mut table.doubts)).collect();
        self.news[usize::from(partition.0)] =
            Some(OwnerNews { heard_ms: now_ms, cursor, as_of_ms, commit, shown, view_tip, view_first_day, doubts });
        followed.iter_mut().zip(tables).map(|(rows, listing)| rows.follow(listing)).collect()
    }

    /// The last one that all owners have reached (design V7). Those do not count that have been silent for `silent_ms`.
    pub fn common_commit(&self, now_ms: i64, silent_ms: i64) -> Option<Commit> {
        let recent = self.news.iter().flatten().filter(|news| (now_ms - news.heard_ms).abs() < silent_ms);
        let shared = recent.map(|news| news.shown).reduce(|one, other| one?.shared_with(other?));
        shared.flatten().map(|shown| shown.reached)
    }

    /// All that it has now.
    pub fn whole(&self, part: TablePart) -> ListingDifference {
        let FollowedRows { listed, undone } = &self.rows[usize::from(part.partition.0)][part.table];
        let files = listed.files.iter().map(|name| (name.clone(), 1)).collect();
        let mut difference = ListingDifference { files, batches: Vec::new() };
        difference.add_batches(&listed.waiting, 1);
        difference.add_batches(undone, 1);
        difference
    }

    pub fn has_file(&self, part: TablePart, name: &str) -> bool {
        self.rows[usize::from(part.partition.0)][part.table].listed.files.iter().any(|file| **file == *name)
    }

    /// About.
    pub fn part_rows(&self, part: TablePart) -> u64 {
        self.rows[usize::from(part.partition.0)][part.table].rows()
    }

    /// About, in all partitions.
    pub fn table_rows(&self, table: usize) -> u64 {
        self.rows.iter().map(|tables| tables[table].rows()).sum()
    }
}
