//! Removes at once what failed writes and removals have left of a partition's results, for the erasure of a deleted key.
//!
//! Invariant: a file goes only if the newest root does not name it and no later root can: its write is not ahead of that root.

use std::collections::HashSet;

use holdfast_model::id::{PartitionId, Tip};

use super::parquet_objects::root_number;
use super::parquet_store::ParquetStore;
use super::root::DocumentState;
use crate::TierError;

impl ParquetStore {
    /// After `Ok` the partition has no earlier results than those that its root names.
    pub async fn purge(&self, partition: PartitionId) -> Result<(), TierError> {
        let listed = self.objects.list(partition).await?;
        let newest = self.objects.fetch(partition).await?;
        // Not by their paths: this node may not know every metric yet.
        let named: HashSet<(Tip, u32)> = newest.root.all_files().map(|file| file.made_by).collect();
        let is_left = |path: &String| match root_number(path) {
            Some(number) => number < newest.number,
            None => made_by(path).is_some_and(|made| made.0 <= newest.root.state.tip && !named.contains(&made)),
        };
        self.objects.remove(partition, listed.into_iter().map(|file| file.path).filter(is_left).collect()).await
    }

    /// The version that the partition's documents are on their way to; `None`: they show its files, or there are none.
    pub async fn documents_behind(&self, partition: PartitionId) -> Result<Option<u64>, TierError> {
        if self.mirror.is_none() {
            return Ok(None);
        }
        let note = self.objects.fetch(partition).await?.root.documents;
        Ok((note.state != DocumentState::AsFiles).then_some(note.version))
    }
}

/// The inverse of `file_path`.
pub(super) fn made_by(path: &str) -> Option<(Tip, u32)> {
    let (_, numbers) = path.strip_suffix(".parquet")?.rsplit_once('.')?;
    let [epoch, number, file] = numbers.split('-').collect::<Vec<_>>()[..] else { return None };
    Some((Tip::new(epoch.parse().ok()?, number.parse().ok()?), file.parse().ok()?))
}
