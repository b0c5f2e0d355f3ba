//! What the cold tier needs of a search engine that shows its rows as documents.
//!
//! Invariant: of two changes of a document the one with the higher version counts, in whatever order they arrive.

use std::sync::Arc;

use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;

use super::bulk_actions::BulkActions;
use super::documents::{DocumentTable, DocumentVersion};
use crate::TierFuture;

pub trait DocumentStore: Send + Sync {
    /// Differs for documents that are elsewhere.
    fn place(&self) -> u64;

    /// `None`: the metric is not defined here.
    fn table(&self, id: MetricTableId) -> Option<Arc<DocumentTable>>;

    /// Metric tables have changed.
    fn define(&self, _: &Catalog) {}

    /// Returns `Ok` once all changes are done.
    fn change(&self, changes: Vec<BulkActions>) -> TierFuture<'_, ()>;

    /// The highest version of a partition's documents; zero: there are none.
    fn newest(&self, partition: PartitionId) -> TierFuture<'_, u64>;

    /// Removes the partition's documents of earlier versions.
    fn remove_older(&self, than: DocumentVersion) -> TierFuture<'_, ()>;

    /// The same, only where earlier releases kept them: in an index for each month. Otherwise rows would be there twice for a while.
    fn remove_monthly(&self, _than: DocumentVersion) -> TierFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Begins to remove indices that are of no use any more, if that is due.
    fn remove_unused_indices(&self) {}
}
