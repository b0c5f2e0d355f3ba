//! Chooses the commit at which a query reads: the lowest that its partitions have reached.
//!
//! Invariant: a query that does not require consistency never fails for it, and asks no owner for the metrics of several partitions.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures::stream::{self, StreamExt};
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::commit::{Commit, ShownCommits};
use holdfast_model::id::PartitionId;
use holdfast_model::quality::Record;
use holdfast_runtime::clock::instant;
use holdfast_runtime::locks::lock;
use holdfast_tiers::SinkQuery;
use tracing::debug;

use super::bound_query_service::{BoundQuery, read_keys};
use super::query_service::{QueryRequest, Started};
use crate::read::reader_service::BlockReader;

/// Unasked, consistency may make an answer so much older.
const MOST_LAG_MS: i64 = 2_000;
const OWNERS_AT_ONCE: usize = 64;
/// A failure is remembered so many times as long as it took, so that an owner who hangs delays few queries.
const FAILURE_PAUSES: u32 = 10;

#[derive(Debug, Clone, Copy)]
struct ReachedCommit {
    commit: Commit,
    /// How much older it is than the partitions' `as_of`.
    lag_ms: i64,
}

/// What must have reached a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CommitScope {
    source: String,
    /// Maintained ones. They have only the commits of their steps, and the other tables go back to those (design V7).
    views: BTreeSet<Arc<str>>,
}

impl CommitScope {
    fn shown(&self, record: &Record) -> Option<ShownCommits> {
        let mut shown = ShownCommits::of(record, &self.source);
        for view in &self.views {
            shown = shown?.shared_with(ShownCommits::only(record.view(view)?.commit?));
        }
        shown
    }
}

/// What all partitions last said, for the queries that follow immediately.
#[derive(Debug, Default)]
struct RecentCommit(Mutex<Option<(CommitScope, Instant, Option<ReachedCommit>)>>);

impl RecentCommit {
    fn get(&self, scope: &CommitScope) -> Option<Option<ReachedCommit>> {
        let known = lock(&self.0);
        known.as_ref().filter(|(of, until, _)| of == scope && instant() < *until).map(|(.., reached)| *reached)
    }
}

/// Those that these reads may touch, of so many.
pub(crate) fn partitions_of(queries: &[BoundQuery], all: u16) -> BTreeSet<PartitionId> {
    queries.iter().flat_map(|it| read_keys(&it.prepared.plan, &it.bound.scan, all)).map(|read| read.partition).collect()
}

pub(crate) struct CommitChooser {
    reader: Arc<BlockReader>,
    partitions: u16,
    recent_commit: RecentCommit,
}

impl CommitChooser {
    pub fn new(reader: Arc<BlockReader>, partitions: u16) -> Self {
        Self { reader, partitions, recent_commit: RecentCommit::default() }
    }

    /// For all reads of one query. `None`: each reads the present.
    pub async fn choose(
        &self,
        (queries, catalog): (&[BoundQuery], &Catalog),
        request: QueryRequest<'_>,
        started: Started,
    ) -> Option<Commit> {
        let tables = || queries.iter().map(|query| &query.prepared.plan.table);
        let (is_required, are_rows) = (request.requirement.consistent, tables().all(|table| table.is_of_rows()));
        if !(is_required || are_rows || started.is_repeat) || request.after.is_some() {
            return None;
        }
        let mut sources = tables().map(|table| catalog.only_source(&table.metric.table.name));
        let source = sources.next()?.filter(|first| sources.all(|other| other == Some(first)))?;
        let partitions = partitions_of(queries, self.partitions);
        // One partition is mostly at a commit anyway.
        if !(started.is_repeat || partitions.len() > 1 || are_rows && queries.len() > 1) {
            return None;
        }
        let views = tables().map(|table| &table.metric.table).filter(|table| table.is_of_view());
        let scope = CommitScope { source: source.to_owned(), views: views.map(|view| view.name.clone()).collect() };
        // Boxed, since every query's future would have room for it otherwise.
        let reached = Box::pin(self.reached_commit(scope, tables().next()?.id, partitions, started));
        let ReachedCommit { commit, lag_ms } = reached.await?;
        let age_ms = u64::try_from(self.reader.clock.now_ms() - commit.as_of_ms).unwrap_or(0);
        // The query itself takes time, too.
        let is_recent = lag_ms <= MOST_LAG_MS && request.requirement.max_age_ms.is_none_or(|most| age_ms < most / 2);
        (is_required || is_recent).then_some(commit)
    }

    async fn reached_commit(
        &self,
        scope: CommitScope,
        table: MetricTableId,
        partitions: BTreeSet<PartitionId>,
        started: Started,
    ) -> Option<ReachedCommit> {
        let (is_of_all, began) = (partitions.len() == usize::from(self.partitions), instant());
        if let Some(recent) = self.recent_commit.get(&scope).filter(|_| is_of_all && !started.is_repeat) {
            return recent;
        }
        let reached = self.ask_owners(&scope, table, partitions).await;
        if is_of_all {
            let kept =
                reached.map_or(began.elapsed() * FAILURE_PAUSES, |_| self.reader.settings.local_max_age.duration());
            *lock(&self.recent_commit.0) = Some((scope, instant() + kept, reached));
        }
        reached
    }

    async fn ask_owners(
        &self,
        scope: &CommitScope,
        table: MetricTableId,
        partitions: BTreeSet<PartitionId>,
    ) -> Option<ReachedCommit> {
        let ask = |partition| self.reader.owners.read(partition, SinkQuery::record_only(table), None);
        let mut answers = stream::iter(partitions).map(ask).buffer_unordered(OWNERS_AT_ONCE);
        let (mut shared, mut as_of_ms) = (None, i64::MAX);
        while let Some(answer) = answers.next().await {
            let record = answer.inspect_err(|error| debug!(%error, "an owner names no commit")).ok()?.record?;
            let Some(shown) = scope.shown(&record) else {
                debug!(source = scope.source, "an owner knows no commit yet");
                return None;
            };
            (shared, as_of_ms) = (Some(shown.shared_with(shared.unwrap_or(shown))?), as_of_ms.min(record.as_of_ms));
        }
        shared
            .map(|ShownCommits { reached, .. }| ReachedCommit { commit: reached, lag_ms: as_of_ms - reached.as_of_ms })
    }
}
