//! Keeps one view current. It has no code for backfill or recovery: both are listings that differ much from the last ones. Pure.
//!
//! Its task repeats: `query` each partition and pass on the answer, read the `due_files`, `work`, and publish the `batches`.
//!
//! Invariant: nothing is published while rows that were heard of are not processed. So a view that is behind is old, and exact. After an
//! error the maintainer must not be used.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Result, ensure};
use arrow::array::RecordBatch;
use holdfast_model::batch::Batch;
use holdfast_model::id::{Epoch, Key, PartitionId};
use holdfast_tiers::archive::listing::{ListingQuery, PartitionListing};
use serde::{Deserialize, Serialize};

use super::ViewLimits;
use super::backlog::{DueFiles, ViewBacklog};
use super::dataflow::Dataflow;
use super::follower::{ArchiveFollower, FollowedRows, SHARED_SILENT_MS, SILENT_MS, TablePart};
use super::owed::OwedShare;
use super::publisher::{PublishedState, ViewPublisher};
use super::store::ViewStore;
use super::tally::LeftOutRows;
use super::view_state::ViewState;

/// A verification works in smaller steps, since the view's changes wait meanwhile.
const VERIFICATION_PART: usize = 8;

pub struct ViewMaintainer<S> {
    dataflow: Arc<Dataflow>,
    limits: ViewLimits,
    follower: ArchiveFollower,
    serving: ViewState<S>,
    /// It has begun empty, and takes over once it has caught up (design V10). That also ends what is left of deleted keys.
    second: Option<ViewState<S>>,
    publisher: ViewPublisher,
}

/// With the store's indexes of the same moment, it is all that a maintainer needs to go on (design V8).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedView {
    followed: Vec<Vec<FollowedRows>>,
    owed: Vec<OwedShare>,
    left_out: LeftOutRows,
    /// It has nothing of these.
    pub erased_keys: Arc<BTreeSet<Key>>,
    /// It owes nothing to these.
    deleted_keys: BTreeSet<Key>,
}

/// Files of one table in one partition.
#[derive(Debug, Clone)]
pub struct FilesToRead {
    pub partition: PartitionId,
    pub table: Arc<str>,
    due: DueFiles,
    is_for_second: bool,
}

impl FilesToRead {
    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.due.files.iter().map(|(name, _)| name)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListingOutcome {
    Followed,
    /// A new owner has not counted all that its predecessor had. Following it would take rows out of the view, and put them back
    /// seconds later.
    OwnerAwaited,
}

/// For operators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaintenanceProgress {
    pub is_caught_up: bool,
    /// Owed rows wait on the disk.
    pub has_spilled: bool,
    pub is_verifying: bool,
    /// About, of a computation from empty.
    pub unread_rows: u64,
    /// The oldest of its inputs, Unix milliseconds.
    pub as_of_ms: Option<i64>,
    pub uncomputable_rows: u64,
    /// Why the last of those has failed.
    pub failure: Option<String>,
    pub rows_without_owner: u64,
}

impl<S: ViewStore> ViewMaintainer<S> {
    /// `store`: empty. `epoch`: above that of all earlier maintainers of the view.
    pub fn new(
        dataflow: Arc<Dataflow>,
        limits: ViewLimits,
        epoch: Epoch,
        store: S,
        deleted_keys: Arc<BTreeSet<Key>>,
    ) -> Result<Self> {
        Ok(Self {
            follower: ArchiveFollower::new(limits.partitions, dataflow.view.tables().count()),
            serving: ViewState::new(&dataflow, limits, store, deleted_keys)?,
            second: None,
            publisher: ViewPublisher::new(epoch, limits.partitions),
            dataflow,
            limits,
        })
    }

    /// `saved` and `store` are of the same dataflow and partitions.
    pub fn resume(
        dataflow: Arc<Dataflow>,
        limits: ViewLimits,
        epoch: Epoch,
        store: S,
        saved: SavedView,
    ) -> Result<Self> {
        ensure!(saved.followed.len() == usize::from(limits.partitions), "its checkpoint is of other partitions");
        let mut resumed = Self::new(dataflow, limits, epoch, store, saved.erased_keys)?;
        resumed.follower = ArchiveFollower::resume(saved.followed);
        resumed.serving.backlog = ViewBacklog::default();
        resumed.serving.left_out = saved.left_out;
        resumed.serving.owed.restore(saved.owed);
        resumed.serving.owed.remove_keys(&saved.deleted_keys)?;
        Ok(resumed)
    }

    /// `None`: it is in the middle of larger work.
    pub fn saved(&self) -> Option<SavedView> {
        let ViewState { backlog, owed, left_out, deleted_keys, .. } = &self.serving;
        (backlog.is_empty() && !owed.has_spilled()).then(|| SavedView {
            followed: self.follower.rows().to_vec(),
            owed: owed.shares().to_vec(),
            left_out: left_out.clone(),
            erased_keys: deleted_keys.clone(),
            deleted_keys: owed.deleted_keys().clone(),
        })
    }

    /// The one that `saved` belongs to.
    pub fn store(&mut self) -> &mut S {
        &mut self.serving.store
    }

    pub fn stores(&mut self) -> impl Iterator<Item = &mut S> {
        self.states().map(|state| &mut state.store)
    }

    fn states(&mut self) -> impl Iterator<Item = &mut ViewState<S>> {
        [&mut self.serving].into_iter().chain(&mut self.second)
    }

    /// It has nothing of so many deleted keys.
    pub fn erased_keys(&self) -> usize {
        self.serving.deleted_keys.len()
    }

    pub fn can_verify(&self) -> bool {
        self.second.is_none() && self.serving.is_caught_up()
    }

    /// `store`: empty.
    pub fn begin_verification(&mut self, store: S, deleted_keys: Arc<BTreeSet<Key>>) -> Result<()> {
        self.second = Some(ViewState::new(&self.dataflow, self.limits, store, deleted_keys)?);
        Ok(())
    }

    /// One for each partition.
    pub fn queries(&self, now_ms: i64) -> Vec<(PartitionId, ListingQuery)> {
        let view = &self.dataflow.view;
        let silent_ms = if view.inputs.iter().all(|input| input.has_owner()) { SILENT_MS } else { SHARED_SILENT_MS };
        let commit = self.follower.common_commit(now_ms, silent_ms);
        let fingerprint = view.fingerprint();
        let query = |partition| {
            let known = self.follower.news(partition).map(|news| news.cursor);
            (partition, ListingQuery { view: view.table.name.clone(), fingerprint, known, commit })
        };
        (0..self.limits.partitions).map(PartitionId).map(query).collect()
    }

    /// For the answer to the partition's last query. An owner that gives none keeps its last listing.
    pub fn on_listing(
        &mut self,
        now_ms: i64,
        partition: PartitionId,
        listing: PartitionListing,
    ) -> Result<ListingOutcome> {
        if self.follower.news(partition).is_some_and(|last| last.awaits(now_ms, &listing)) {
            return Ok(ListingOutcome::OwnerAwaited);
        }
        self.states().try_for_each(|state| state.remove(partition, &listing))?;
        for (table, difference) in self.follower.follow(now_ms, partition, listing)?.iter().enumerate() {
            self.states().for_each(|state| state.backlog.add(TablePart { table, partition }, difference));
        }
        Ok(ListingOutcome::Followed)
    }

    pub fn due_files(&self) -> Option<FilesToRead> {
        let second = self.second.as_ref().filter(|_| self.serving.backlog.is_empty());
        let due = second.unwrap_or(&self.serving).backlog.due_files()?;
        let table = self.dataflow.view.table_at(due.part.table).name.clone();
        Some(FilesToRead { partition: due.part.partition, table, due, is_for_second: second.is_some() })
    }

    /// `rows`: of each file. Nothing else was called since they were due.
    pub fn on_files(&mut self, files: &FilesToRead, rows: Vec<RecordBatch>) -> Result<()> {
        let state = self.second.as_mut().filter(|_| files.is_for_second).unwrap_or(&mut self.serving);
        state.backlog.on_files(&self.dataflow.view, &files.due, rows)
    }

    /// A file that still counts may come back (design I10). One that its owner has replaced does not.
    pub fn on_missing_file(&mut self, files: &FilesToRead, name: &str) -> Result<()> {
        let is_awaited = self.follower.has_file(files.due.part, name);
        ensure!(is_awaited || files.is_for_second, "{name} was removed before it was read; the view is computed again");
        self.second.take_if(|_| !is_awaited);
        Ok(())
    }

    /// Without new listings or files.
    pub fn has_work(&self) -> bool {
        self.serving.has_work() || self.second.as_ref().is_some_and(ViewState::has_work)
    }

    /// Takes about so many rows of files. If a verification ends, gives the number of rows that were wrong.
    pub fn work(&mut self, most_rows: usize) -> Result<Option<usize>> {
        self.serving.work(&self.dataflow, &self.follower, most_rows)?;
        let Some(second) = &mut self.second else { return Ok(None) };
        second.work(&self.dataflow, &self.follower, most_rows.div_ceil(VERIFICATION_PART))?;
        let is_comparable = self.serving.is_caught_up() && !self.serving.owed.has_spilled();
        let Some(second) = self.second.take_if(|second| second.is_caught_up() && is_comparable) else {
            return Ok(None);
        };
        let differences = second.owed.differences(&self.serving.owed);
        self.serving = second;
        Ok(Some(differences))
    }

    /// Each is published to mq, and then given to `on_answered`.
    pub fn batches(&mut self, now_ms: i64) -> Result<Vec<(PartitionId, Batch)>> {
        let Some(news) = self.follower.all_news().filter(|_| self.serving.is_caught_up()) else {
            return Ok(Vec::new());
        };
        let ViewState { owed, left_out, .. } = &self.serving;
        self.publisher.batches(now_ms, &PublishedState { dataflow: &self.dataflow, news, owed, left_out })
    }

    /// Whether mq has taken the batch or not: the next listings show what counts.
    pub fn on_answered(&mut self, now_ms: i64, partition: PartitionId) {
        self.publisher.on_answered(now_ms, partition);
    }

    pub fn progress(&self) -> MaintenanceProgress {
        let ViewState { backlog, owed, left_out, .. } = &self.serving;
        let as_of_ms = self.follower.all_news().and_then(|all| all.iter().map(|news| news.as_of_ms).min());
        MaintenanceProgress {
            is_caught_up: as_of_ms.is_some() && self.serving.is_caught_up(),
            has_spilled: owed.has_spilled(),
            is_verifying: self.second.is_some(),
            unread_rows: backlog.unread_rows(&self.follower),
            as_of_ms,
            uncomputable_rows: left_out.tainted_rows(),
            failure: left_out.failure.clone(),
            rows_without_owner: left_out.without_owner.unsigned_abs(),
        }
    }
}
