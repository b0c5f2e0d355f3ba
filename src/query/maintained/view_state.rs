//! One computation of a view: its indexes, what it has yet to read, and what it owes. Pure.
//!
//! Invariant: it never has a row of a key that was deleted before it began, unless a table without an owner still gives one.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Result;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::rows::negated;
use holdfast_tiers::archive::listing::PartitionListing;
use holdfast_tiers::archive::rows_file;

use super::ViewLimits;
use super::backlog::{TableChanges, ViewBacklog};
use super::dataflow::Dataflow;
use super::flow;
use super::follower::ArchiveFollower;
use super::owed::OwedRows;
use super::store::ViewStore;
use super::tally::LeftOutRows;

/// The more keys a batch has, the more of them are found in one block of a run.
const FLOW_ROWS: usize = 1 << 15;
/// A row that comes back from the disk costs so many times less than one that passes the stages.
const DRAIN_FACTOR: usize = 16;

pub struct ViewState<S> {
    pub store: S,
    pub backlog: ViewBacklog,
    pub owed: OwedRows,
    pub left_out: LeftOutRows,
    /// When it began.
    pub deleted_keys: Arc<BTreeSet<Key>>,
}

impl<S: ViewStore> ViewState<S> {
    pub fn new(dataflow: &Dataflow, limits: ViewLimits, store: S, deleted_keys: Arc<BTreeSet<Key>>) -> Result<Self> {
        let backlog = ViewBacklog::of_everything(limits.partitions, dataflow.view.tables().count());
        let mut owed = OwedRows::new(dataflow.view.clone(), limits)?;
        owed.remove_keys(&deleted_keys)?;
        Ok(Self { store, backlog, owed, left_out: LeftOutRows::default(), deleted_keys })
    }

    pub fn remove(&mut self, partition: PartitionId, listing: &PartitionListing) -> Result<()> {
        self.owed.remove_days(partition, listing.view_first_day);
        self.owed.remove_keys(&listing.deleted_keys)
    }

    /// Has it read everything, and does it know what to publish next?
    pub fn is_caught_up(&self) -> bool {
        self.backlog.is_empty() && !self.owed.can_drain()
    }

    /// Without reading a file.
    pub fn has_work(&self) -> bool {
        self.backlog.has_rows() || self.backlog.is_empty() && self.owed.can_drain()
    }

    /// Processes all rows that came with listings, and up to so many others.
    pub fn work(&mut self, dataflow: &Dataflow, follower: &ArchiveFollower, most_rows: usize) -> Result<()> {
        if let Some(changes) = self.backlog.next_of_files(most_rows) {
            self.apply(dataflow, changes)?;
        }
        self.backlog.begin_parts(follower, dataflow.view.tables().count());
        while let Some(changes) = self.backlog.next_listed(&dataflow.view)? {
            self.apply(dataflow, changes)?;
        }
        if self.backlog.is_empty() {
            self.owed.drain(&mut self.store, most_rows.saturating_mul(DRAIN_FACTOR))?;
        }
        self.owed.deleted_keys().iter().for_each(|key| self.left_out.forget(key));
        Ok(())
    }

    fn apply(&mut self, dataflow: &Dataflow, TableChanges { table, rows }: TableChanges) -> Result<()> {
        let Some(input) = dataflow.view.inputs.get(table) else {
            return self.owed.add(&negated(&rows), &mut self.store);
        };
        let rows = rows_file::without_keys(input, &rows, &self.deleted_keys)?;
        for offset in (0..rows.num_rows()).step_by(FLOW_ROWS) {
            let rows = rows.slice(offset, FLOW_ROWS.min(rows.num_rows() - offset));
            flow::apply(dataflow, input, &rows, &mut self.store, &mut self.left_out, &mut self.owed)?;
        }
        Ok(())
    }
}
