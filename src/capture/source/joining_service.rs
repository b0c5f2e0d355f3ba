//! Runs the joins of a source while its log is followed, and tells each checkpoint the indexes of its position: theirs, and those of
//! kept rows.
//!
//! Invariant: a checkpoint lies at a commit at which the runs had all of each index. A table and all that it inherits from are
//! read from one snapshot, so the log skips the same changes of both.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use holdfast_model::position::Position;
use holdfast_tiers::archive::file_service::{Compute, OffThread};

use super::held_runs_service::{HeldRuns, fetch_runs, index_failure};
use super::kept_rows_service::KeptTables;
use super::parts_service::CaptureParts;
use crate::blocking_error::BlockingError;
use crate::cascade::child_rows::keys;
use crate::cascade::parent_deletes::{CascadeLink, ParentDelete};
use crate::checkpoint::{JoinRuns, NamedRun};
use crate::interface::{ChangeSource, CutChanges};
use crate::join::count_service::JoinCounter;
use crate::join::erased_owners::ErasedOwners;
use crate::join::index_service::JoinIndex;
use crate::join::layout::JoinLayout;
use crate::join::left_join::{JoinChanges, JoinSide};
use crate::join::marked_rows::MarkedRows;
use crate::join::output::{JoinOutput, JoinResult};
use crate::join::purge::DeleteTimes;
use crate::rows::row_buffer::PartitionBuffer;

/// A changing index is saved at every so many saves of the checkpoint: each time costs a file in cold storage.
const SAVE_FACTOR: i64 = 5;

struct TableJoin {
    layout: Arc<JoinLayout>,
    index: JoinIndex,
    counter: JoinCounter,
}

impl TableJoin {
    /// Fails if the database may join other rows than the index does.
    fn check(&mut self, parts: &CaptureParts) -> Result<()> {
        self.counter.poll()?;
        let found = parts.known.get(&self.layout.table().name).found_key_match;
        let serves = self.layout.key_match().serves(found, self.counter.has_unmatched());
        ensure!(serves, "its index was not made for the collation of its keys");
        Ok(())
    }

    fn report(&self, parts: &CaptureParts) {
        let rows = self.counter.rows_without_owner().filter(|_| self.layout.may_leave_rows_out());
        parts.known.change(&self.layout.table().name, |table| table.rows_without_owner = rows);
    }
}

/// A cut of the log, while the rows that follow from others are added. Tables go by their index in the source.
#[derive(Default)]
pub struct GrowingCut {
    pub rows: Vec<Vec<PartitionBuffer>>,
    pub deletes: Vec<ParentDelete>,
    pub delete_times: Arc<DeleteTimes>,
    /// For the joins of their children.
    pub joined: BTreeMap<usize, MarkedRows>,
    pub unreadable: Option<String>,
    /// It has a migration.
    pub have_tables_changed: bool,
}

pub struct SourceJoins {
    source: Arc<dyn ChangeSource>,
    /// By table. One is lost if its work is interrupted.
    joins: BTreeMap<usize, TableJoin>,
    kept: KeptTables,
    erased: ErasedOwners,
    /// Each holds for the checkpoints from its position on.
    versions: VecDeque<(Position, HeldRuns)>,
    flushed_ms: i64,
}

pub fn join_failure(parts: &CaptureParts, table: usize, error: &anyhow::Error) -> BlockingError {
    index_failure(&parts.tables[table].table, "cannot be joined with its parent", error)
}

async fn open_index(
    parts: &CaptureParts,
    layout: Arc<JoinLayout>,
    named: Option<&Vec<NamedRun>>,
    erased: &ErasedOwners,
) -> Result<TableJoin> {
    let (files, runs) = (parts.join_files()?, fetch_runs(parts, named).await?);
    let counter = JoinCounter::start(layout.clone(), runs.clone(), erased.clone())?;
    Ok(TableJoin { index: JoinIndex::new(layout.clone(), files, parts.join_limits(), runs), layout, counter })
}

impl SourceJoins {
    pub async fn open(
        parts: &CaptureParts,
        source: Arc<dyn ChangeSource>,
        saved: &JoinRuns,
    ) -> Result<Self, BlockingError> {
        let erased = parts.erased_owners();
        let mut joins = BTreeMap::new();
        for (at, captured) in parts.tables.iter().enumerate().filter(|(_, captured)| !parts.is_parked(captured)) {
            let Some(layout) = JoinLayout::new(captured) else { continue };
            let layout = layout.matching(parts.known.get(&captured.table.name).reading.unwrap_or_default().key_match);
            let opened = open_index(parts, layout.into(), saved.get(&*captured.table.name), &erased).await;
            joins.insert(at, opened.map_err(|error| join_failure(parts, at, &error))?);
        }
        let kept = KeptTables::open(parts, saved).await?;
        Ok(Self { source, joins, kept, erased, versions: VecDeque::new(), flushed_ms: parts.clock.now_ms() })
    }

    /// Those whose rows are kept.
    pub fn kept_tables(&self) -> Vec<usize> {
        self.kept.tables()
    }

    /// Call it first for each cut.
    pub async fn restore_old_rows(&mut self, parts: &CaptureParts, cut: &mut CutChanges) -> Result<(), BlockingError> {
        self.kept.restore(parts, &self.erased, cut).await
    }

    /// Takes over the indexes of kept rows that are complete by the cut at this commit.
    pub async fn take_filled(&mut self, parts: &CaptureParts, at: Position) -> Result<(), BlockingError> {
        if self.kept.take_filled(parts, &self.erased, at).await? {
            // Until a checkpoint has them, a restart begins their readings anew.
            self.flushed_ms = 0;
        }
        Ok(())
    }

    /// Call it after a migration, which may have given a key another collation. The next `end_cut` acts on it.
    pub async fn find_key_matches(&mut self, parts: &CaptureParts) -> Result<(), BlockingError> {
        let by_texts = self.joins.iter().filter(|(_, join)| join.layout.has_text_key());
        let tables: Vec<usize> = by_texts.map(|(table, _)| *table).collect();
        for table in tables {
            let captured = &parts.tables[table];
            let found = match self.source.connect().await {
                Ok(mut session) => session.key_match(captured).await,
                Err(error) => Err(error),
            };
            let found = found.map_err(|error| join_failure(parts, table, &anyhow!(error.to_text())))?;
            parts.known.change(&captured.table.name, |known| known.found_key_match = found);
        }
        Ok(())
    }

    pub fn has(&self, table: usize) -> bool {
        self.joins.contains_key(&table)
    }

    async fn work_on<T: Send + 'static>(
        &mut self,
        table: usize,
        work: impl FnOnce(&mut TableJoin, &ErasedOwners) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (mut join, erased) = (self.joins.remove(&table).context("it was interrupted")?, self.erased.clone());
        let run = move || join.index.erase(&erased).and_then(|()| work(&mut join, &erased)).map(|done| (join, done));
        let (join, done) = OffThread.run(run).await?;
        self.joins.insert(table, join);
        Ok(done)
    }

    /// Replaces the table's own rows by joined ones. Its parent's are complete.
    pub async fn join(
        &mut self,
        parts: &CaptureParts,
        links: &[CascadeLink],
        table: usize,
        cut: &mut GrowingCut,
    ) -> Result<()> {
        let parent = parts.parent_of(table).context("its parent is not captured")?;
        let deletes: Vec<_> = cut.deletes.extract_if(.., |delete| delete.child == table).collect();
        let (own, joined) = (std::mem::take(&mut cut.rows[table]), cut.joined.get(&parent).cloned());
        if own.is_empty() && deletes.is_empty() && joined.is_none() && cut.rows[parent].is_empty() {
            return Ok(());
        }
        let further: Vec<_> =
            links.iter().filter(|it| !deletes.is_empty() && it.parent == table && it.rule.on_delete).collect();
        // A child's own join knows which parents are erased, unless a `where` has hidden them.
        let definition = &parts.tables[table].table;
        let is_told = |link: &&CascadeLink| self.has(link.child) && definition.filter.is_none();
        let has_all = self.erased.count() == 0 || !definition.has_owner();
        ensure!(has_all || further.iter().all(is_told), "its erased rows may have children");
        let parents = joined.map_or_else(|| MarkedRows::of_cut(&parts.tables[parent].table, &cut.rows[parent]), Ok)?;
        let (settings, partitions, limits) = (parts.settings.clone(), parts.partitions, parts.join_limits());
        let delete_times = cut.delete_times.clone();
        let work = move |TableJoin { layout, index, counter }: &mut TableJoin, erased: &ErasedOwners| {
            let (mut changes, mut out) = (JoinChanges::default(), JoinOutput::new(limits.changed_bytes));
            layout.add_parents(&parents, &mut changes)?;
            layout.add_children(&MarkedRows::of_cut(layout.table(), &own)?, &mut changes)?;
            deletes.iter().try_for_each(|delete| layout.add_cascade(delete, &mut changes))?;
            layout.join(erased).apply(&changes, index, &mut out)?;
            index.flush_if_full().and_then(|()| index.merge())?;
            let JoinResult { rows: joined, unreadable, counts } = out.finish(layout)?;
            counter.add(counts);
            let spared = delete_times.spare_joined(layout.table(), &joined);
            Ok((spared.as_ref().unwrap_or(&joined).cut(layout.table(), partitions, &settings), joined, unreadable))
        };
        let (rows, joined, unreadable) = self.work_on(table, work).await?;
        cut.deletes.extend(further.into_iter().flat_map(|link| cascaded(&joined, link)));
        (cut.rows[table], cut.unreadable) = (rows, unreadable.or(cut.unreadable.take()));
        cut.joined.insert(table, joined);
        Ok(())
    }

    /// Call it after each cut. Can a checkpoint lie there?
    pub async fn end_cut(
        &mut self,
        parts: &CaptureParts,
        is_commit: bool,
        is_last: bool,
    ) -> Result<bool, BlockingError> {
        if self.joins.is_empty() && self.kept.is_empty() {
            return Ok(true);
        }
        let now_ms = parts.clock.now_ms();
        if is_last || is_commit && (now_ms - self.flushed_ms).abs() >= SAVE_FACTOR * parts.settings.save.as_i64() {
            let erased = std::cmp::max_by_key(parts.erased_owners(), self.erased.clone(), ErasedOwners::count);
            let has_erased_more = erased.count() > self.erased.count();
            (self.flushed_ms, self.erased) = (now_ms, erased);
            self.kept.flush(parts, &self.erased).await?;
            for table in Vec::from_iter(self.joins.keys().copied()) {
                let flush = move |join: &mut TableJoin, erased: &ErasedOwners| {
                    join.index.flush().and_then(|()| join.index.merge())?;
                    // Erased rows leave the index without a change.
                    if has_erased_more {
                        join.counter = JoinCounter::start(join.layout.clone(), join.index.runs(), erased.clone())?;
                    }
                    Ok(())
                };
                self.work_on(table, flush).await.map_err(|error| join_failure(parts, table, &error))?;
            }
        }
        for (table, join) in &mut self.joins {
            join.check(parts).map_err(|error| join_failure(parts, *table, &error))?;
            join.report(parts);
        }
        Ok(is_commit && self.kept.is_flushed() && self.joins.values().all(|join| join.index.is_flushed()))
    }

    /// A checkpoint may be saved at the last cut.
    pub fn add_candidate(&mut self, parts: &CaptureParts, at: Position) {
        let mut runs =
            HeldRuns(self.joins.values().map(|it| (it.layout.table().name.to_string(), it.index.runs())).collect());
        self.kept.add_runs(parts, &mut runs);
        if self.versions.back().is_none_or(|(_, last)| last.named() != runs.named()) {
            self.versions.push_back((at, runs));
        }
    }

    /// The runs as of a checkpoint candidate. Earlier versions are released.
    pub fn runs_at(&mut self, candidate: Position) -> HeldRuns {
        let reached = self.versions.partition_point(|(from, _)| *from <= candidate);
        self.versions.drain(..reached - 1);
        self.versions[0].1.clone()
    }
}

/// The deletes that follow for the children of rows that a cascade has removed.
fn cascaded<'a>(rows: &'a MarkedRows, link: &'a CascadeLink) -> impl Iterator<Item = ParentDelete> + 'a {
    let keyed = keys(&rows.columns[link.rule.parent_column]).into_iter().zip(&rows.marks);
    let removed = keyed.filter(|(_, mark)| mark.cause.side == JoinSide::Cascade);
    removed.filter_map(|(key, mark)| Some(ParentDelete { child: link.child, key: key?, position: mark.cause.position }))
}
