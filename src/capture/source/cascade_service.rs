//! Completes a cut of the log with the rows that its deletes have cascaded to. It reads them from the partitions, not from the database.
//!
//! Invariant: the rows are those right before the first delete, whether the partition's owner was behind that or, in a replay, is ahead.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use arrow::array::RecordBatch;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_model::applied::Progress;
use holdfast_model::block::Day;
use holdfast_model::id::PartitionId;
use holdfast_model::position::{Position, Span};
use holdfast_model::rows::weights;
use holdfast_model::unreadable::as_unreadable;
use holdfast_rpc::counted_table::{CountedPlaces, CountedTable};
use holdfast_tiers::archive::file_service::{self, Compute, OffThread};
use holdfast_tiers::archive::row_filter::RowFilter;
use holdfast_tiers::archive::rows_file;
use holdfast_tiers::cold::PartitionFiles;
use holdfast_tiers::mq::Offset;

use super::by_difference_service::{COUNTING_WAIT, progress};
use super::joining_service::GrowingCut;
use super::parts_service::CaptureParts;
use super::retraction_service::partitions;
use super::suspicion_service::has_all_rows;
use crate::blocking_error::BlockingError;
use crate::cascade::child_rows::{self, DeletedParents};
use crate::cascade::parent_deletes::{CascadeLink, ParentDelete};
use crate::compare::counted_service::CountedSide;
use crate::compare::later_changes::LaterChanges;
use crate::rows::batch_cutter::BatchCutter;
use crate::rows::row_buffer::PartitionBuffer;
use crate::rows::shard::SourceShard;

/// Each has one file in memory.
const PARTITIONS_AT_ONCE: usize = 4;
/// For batches that have overtaken each other. Other gaps end by a reading.
const GAP_WAIT: Duration = Duration::from_secs(3);

/// A cut of the log, before it is published.
pub struct CascadingCut<'a> {
    pub parts: &'a CaptureParts,
    pub links: &'a [CascadeLink],
    pub cutter: &'a BatchCutter,
    /// By partition: if the cut was published before, mq has it from here on.
    pub mq_from: &'a [Offset],
}

/// The search for one child's rows in one partition.
struct ChildLookup<'a> {
    cut: &'a CascadingCut<'a>,
    counted: &'a CountedSide,
    parents: Arc<DeletedParents>,
    child: usize,
    partition: PartitionId,
}

impl CascadingCut<'_> {
    /// Its parent's rows are complete. After an error the child has to be read again.
    pub async fn complete(&self, child: usize, cut: &mut GrowingCut) -> Result<(), BlockingError> {
        let own: Vec<_> = cut.deletes.extract_if(.., |delete| delete.child == child).collect();
        let Some(link) = self.links.iter().find(|link| link.child == child && !own.is_empty()) else { return Ok(()) };
        let name = &self.parts.tables[child].table.name;
        cut.deletes.extend(self.remove_children(link, own, &mut cut.rows[child]).await.map_err(|error| {
            let reason = format!("it is not known which rows of '{name}' were deleted with their parents: {error}");
            BlockingError::read_again(vec![name.clone()], &reason)
        })?);
        Ok(())
    }

    fn deleting_links(&self, parent: usize) -> impl Iterator<Item = &CascadeLink> {
        self.links.iter().filter(move |link| link.parent == parent && link.rule.on_delete)
    }

    /// Gives the deletes that follow for the child's own children.
    async fn remove_children(
        &self,
        link: &CascadeLink,
        deletes: Vec<ParentDelete>,
        rows: &mut Vec<PartitionBuffer>,
    ) -> Result<Vec<ParentDelete>> {
        let (parts, table) = (self.parts, &self.parts.tables[link.child].table);
        let counted = parts.counted.as_ref().context("no partition can be reached")?;
        let parents = Arc::new(DeletedParents::new(table.clone(), link.column, deletes)?);
        let (keys, mut lookups) = (parents.partition_keys(), Vec::new());
        for partition in partitions(parts) {
            if keys.as_ref().is_none_or(|keys| keys.iter().any(|key| key.partition(parts.partitions) == partition)) {
                let logged = rows.iter().find(|part| part.partition == partition).map(|part| part.rows.clone());
                let lookup = ChildLookup { cut: self, counted, parents: parents.clone(), child: link.child, partition };
                lookups.push(lookup.removals(logged));
            }
        }
        let found: Vec<_> = stream::iter(lookups).buffer_unordered(PARTITIONS_AT_ONCE).try_collect().await?;
        let mut further = Vec::new();
        for (partition, removals) in found.into_iter().filter(|(_, removals)| removals.num_rows() > 0) {
            child_rows::merge(table, rows, partition, &removals)?;
            for next in self.deleting_links(link.child) {
                let keys = child_rows::keys(removals.column(next.rule.parent_column));
                let delete =
                    |(key, position): (Option<_>, _)| Some(ParentDelete { child: next.child, key: key?, position });
                further.extend(keys.into_iter().zip(child_rows::positions(&removals)).filter_map(delete));
            }
        }
        Ok(further)
    }
}

impl ChildLookup<'_> {
    /// `logged`: the child's own rows in the cut.
    async fn removals(self, logged: Option<RecordBatch>) -> Result<(PartitionId, RecordBatch)> {
        let (found, places) = self.ask_owner().await?;
        self.check_kept(&found, &places, logged.as_ref())?;
        let (counted_to, before) = (self.counted_to(&found), self.parents.before());
        let mut earlier = self.read_archive(&places).await?;
        if counted_to > before {
            self.undo_later(&mut earlier, counted_to).await?;
        }
        let kept = |rows: &RecordBatch| rows_file::without_keys(&self.parents.table, rows, &places.deleted_keys);
        let earlier = earlier.iter().map(kept).collect::<Result<Vec<_>, _>>()?;
        let logged = logged.as_ref().map(kept).transpose()?;
        let removals = self.parents.removals(&earlier, counted_to.min(before), logged.as_ref())?;
        self.check_size(logged.iter().chain([&removals]))?;
        Ok((self.partition, removals))
    }

    fn counted_to(&self, found: &CountedTable) -> Position {
        progress(found, self.cut.cutter.source(self.child)).map_or(Position::ZERO, Progress::top)
    }

    /// Waits until the owner has counted all that was published.
    async fn ask_owner(&self) -> Result<(CountedTable, CountedPlaces)> {
        let (table, partition) = (&*self.parents.table, self.partition);
        let published = self.cut.cutter.sent_to(self.child, partition);
        let has_reached = |found: &CountedTable| self.counted_to(found) >= published;
        let waited = async {
            self.counted.once((table, partition), COUNTING_WAIT, has_reached).await?;
            self.counted.once((table, partition), GAP_WAIT, has_all_rows).await
        };
        waited.await.map_err(|error| anyhow!(error.to_text()))?;
        let read = self.counted.request(table, partition, true);
        let mut found = self.counted.owners.read(read).await?;
        let is_usable = has_reached(&found) && has_all_rows(&found) && self.counted_to(&found) < Position::LAST;
        let places = found.rows.take().filter(|_| is_usable);
        Ok((found, places.with_context(|| format!("partition {partition} lacks some of its changes"))?))
    }

    /// A row that is not kept need not be taken back, unless a metric has it, or it has children itself.
    fn check_kept(&self, found: &CountedTable, places: &CountedPlaces, logged: Option<&RecordBatch>) -> Result<()> {
        let (table, catalog) = (&self.parents.table, &self.counted.catalog);
        let today = catalog.calendar().day_of(self.cut.parts.clock.now_ms() * 1_000);
        let needed = catalog.first_row_day(&table.name, today).unwrap_or(Day::MIN);
        ensure!(found.complete_from <= needed, "the archive lacks some of its rows, or there is no cold tier");
        let are_readable = found.unreadable.is_empty()
            && logged.and_then(weights).unwrap_or_default().iter().all(|weight| as_unreadable(*weight).is_none());
        let has_all = are_readable && needed == Day::MIN && (places.deleted_keys.is_empty() || !table.has_owner());
        let is_parent = self.cut.deleting_links(self.child).next().is_some();
        ensure!(table.filter.is_none() || !is_parent, "rows that its `where` leaves out may have children");
        ensure!(has_all || !is_parent, "some of its rows are expired, erased or unreadable, and may have children");
        Ok(())
    }

    async fn read_archive(&self, places: &CountedPlaces) -> Result<Vec<RecordBatch>> {
        let (table, catalog, mut found) = (&self.parents.table, &self.counted.catalog, Vec::new());
        for rows in &places.waiting {
            self.keep(&mut found, self.parents.children(&rows.decode(table)?)?)?;
        }
        let filter = RowFilter::new(self.parents.partition_keys(), &(Day::MIN..=Day::MAX), catalog.calendar());
        for name in &places.files {
            let store = (&*self.counted.cold as &dyn PartitionFiles, self.partition);
            let (file, parents) = ((&*table.name, name.clone()), self.parents.clone());
            let rows = file_service::read_some(store, catalog, file, Some(filter.clone()), &OffThread).await?;
            self.keep(&mut found, OffThread.run(move || parents.children(&rows)).await?)?;
        }
        Ok(found)
    }

    /// In a replay the owner has counted these deletes, and what came after them.
    async fn undo_later(&self, found: &mut Vec<RecordBatch>, counted_to: Position) -> Result<()> {
        let (parts, source) = (self.cut.parts, self.cut.cutter.source(self.child).clone());
        let mut later =
            LaterChanges::within(source, &[Span::new(self.parents.before(), counted_to.max(self.parents.before()))]);
        let mut offset = self.cut.mq_from.get(usize::from(self.partition.0)).copied().unwrap_or_default();
        while !later.is_complete() {
            let read = parts.mq.read(self.partition, offset, parts.settings.read_bytes.bytes()).await?;
            offset = read.batches.last().context("mq does not have its latest changes")?.0 + 1;
            for (_, batch) in &read.batches {
                if let Some(undone) = later.undo(&self.parents.table, batch)? {
                    self.keep(found, self.parents.children(&undone)?)?;
                }
            }
        }
        Ok(())
    }

    fn keep(&self, found: &mut Vec<RecordBatch>, rows: RecordBatch) -> Result<()> {
        let rows = SourceShard::own_rows(self.cut.parts.tables[self.child].shard.as_ref(), rows)?;
        if rows.num_rows() == 0 {
            return Ok(());
        }
        found.push(rows);
        self.check_size(found.iter())
    }

    fn check_size<'r>(&self, batches: impl Iterator<Item = &'r RecordBatch>) -> Result<()> {
        let columns = batches.flat_map(RecordBatch::columns);
        let bytes: usize = columns.map(|column| column.to_data().get_slice_memory_size().unwrap_or(0)).sum();
        ensure!(bytes <= self.cut.parts.settings.batch_bytes.bytes(), "they are more than [capture] batch_bytes");
        Ok(())
    }
}
