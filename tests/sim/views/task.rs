//! Drives a view's maintainer as its task does, and notes which changes it had been told of for each batch.
//!
//! Invariant: that witness comes from what the owners had counted, never from their listings.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Result;
use holdfast::model::batch::Batch;
use holdfast::model::id::{Key, PartitionId};
use holdfast::query::maintained::ViewLimits;
use holdfast::query::maintained::dataflow::Dataflow;
use holdfast::query::maintained::maintainer::{ListingOutcome, SavedView, ViewMaintainer};
use holdfast::tiers::archive::listing::PartitionListing;

use super::ViewBug;
use super::cluster::Cluster;
use super::feed;
use super::market::{Change, Market, ORIGINS, Origin, VIEW};
use super::memory_store::MemoryStore;
use crate::random::Random;
use crate::shop::PARTITIONS;

/// Changes, by their logs and their places there.
pub type Witness = BTreeSet<(Origin, usize)>;

pub fn witness(market: &Market, is_in: impl Fn(Origin, usize, &Change) -> bool) -> Witness {
    let all = ORIGINS.into_iter().flat_map(|origin| (0..market.log(origin).len()).map(move |place| (origin, place)));
    all.filter(|(origin, place)| is_in(*origin, *place, &market.log(*origin)[*place])).collect()
}

#[derive(Clone)]
pub struct Checkpoint {
    saved: SavedView,
    pub store: MemoryStore,
}

pub struct ViewTask {
    pub maintainer: ViewMaintainer<MemoryStore>,
    /// By partition.
    listed: Vec<Witness>,
    /// By partition: those that its owner knew of at its last listing.
    pub deleted_keys: Vec<Arc<BTreeSet<Key>>>,
    /// The rows that verifications have found wrong.
    pub corrected: usize,
    bug: Option<ViewBug>,
}

impl ViewTask {
    pub fn start(cluster: &mut Cluster, limits: ViewLimits, from: Option<Checkpoint>, bug: Option<ViewBug>) -> Self {
        let dataflow = Arc::new(Dataflow::new(cluster.catalog.maintained_view(VIEW).unwrap().clone()).unwrap());
        let (epoch, deleted) = (cluster.next_epoch(), cluster.deleted_keys.clone());
        let maintainer = match from {
            Some(Checkpoint { saved, store }) => ViewMaintainer::resume(dataflow, limits, epoch, store, saved),
            None => ViewMaintainer::new(dataflow, limits, epoch, MemoryStore::default(), deleted),
        };
        Self {
            maintainer: maintainer.unwrap(),
            listed: vec![Witness::new(); PARTITIONS.into()],
            deleted_keys: vec![Arc::default(); PARTITIONS.into()],
            corrected: 0,
            bug,
        }
    }

    pub fn checkpoint(&mut self) -> Option<Checkpoint> {
        Some(Checkpoint { saved: self.maintainer.saved()?, store: self.maintainer.store().clone() })
    }

    pub fn witness(&self) -> Witness {
        self.listed.iter().flatten().copied().collect()
    }

    /// `answers`: does this listing reach the task?
    pub fn poll(
        &mut self,
        cluster: &mut Cluster,
        market: &Market,
        now_ms: i64,
        mut answers: impl FnMut() -> bool,
    ) -> Result<()> {
        let catalog = cluster.catalog.clone();
        for (partition, query) in self.maintainer.queries(now_ms) {
            let owner = cluster.owner(partition);
            let Some(mut listing) = owner.listing(&query).ok().filter(|_| answers()) else { continue };
            let listed = witness(market, |origin, place, change| {
                let is_undone =
                    origin == Origin::Database && listing.commit.is_some_and(|it| !feed::is_before(it.position, place));
                change.partition() == partition
                    && feed::is_counted(&catalog, owner.applied(), place, change)
                    && !is_undone
            });
            self.bug.iter().for_each(|bug| spoil(*bug, &mut listing, now_ms));
            if self.maintainer.on_listing(now_ms, partition, listing)? == ListingOutcome::Followed {
                self.listed[usize::from(partition.0)] = listed;
                self.deleted_keys[usize::from(partition.0)] = cluster.deleted_keys.clone();
            }
        }
        Ok(())
    }

    pub fn work(&mut self, cluster: &Cluster, random: &mut Random, now_ms: i64) -> Result<Vec<(PartitionId, Batch)>> {
        for _ in 0..random.between(1, 12) {
            if let Some(due) = self.maintainer.due_files() {
                let read =
                    due.names().map(|name| cluster.tiers.archived(due.partition, &due.table, name).map_err(|_| name));
                match read.collect() {
                    Ok(rows) => self.maintainer.on_files(&due, rows)?,
                    Err(name) => self.maintainer.on_missing_file(&due, name)?,
                }
            }
            self.corrected += self.maintainer.work(*random.pick(&[8, 1_000]))?.unwrap_or(0);
        }
        self.maintainer.batches(now_ms)
    }
}

fn spoil(bug: ViewBug, listing: &mut PartitionListing, now_ms: i64) {
    let (own, inputs) = listing.tables.split_last_mut().unwrap();
    match bug {
        ViewBug::RowsUnlisted => inputs.iter_mut().flat_map(|it| &mut it.added).for_each(|added| added.truncate(1)),
        ViewBug::OwnRowsUnread => own.added.iter_mut().for_each(Vec::clear),
        ViewBug::DoubtsDropped => inputs.iter_mut().for_each(|input| input.doubts.clear()),
        ViewBug::LaterRowsKept => inputs.iter_mut().for_each(|input| input.undone.clear()),
        ViewBug::DeletedKeysOwed => listing.deleted_keys = Arc::default(),
        ViewBug::AsOfIsNow => listing.as_of_ms = now_ms,
        ViewBug::IndexForgets | ViewBug::AnyStartCounts | ViewBug::CheckpointOfTwoMoments => {}
    }
}
