//! holdfast's own side of a comparison: asks each partition's owner what it has counted, and reads those rows from the archive.
//!
//! Invariant: every wait for an owner ends. A file that cannot be read fails the comparison, and is never taken for missing rows.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::PartitionId;
use holdfast_model::schema::Table;
use holdfast_model::unreadable::UnreadableCounts;
use holdfast_rpc::counted_service::{CountedTables, ReadCounted};
use holdfast_rpc::counted_table::CountedTable;
use holdfast_runtime::clock::timer_instant;
use holdfast_tiers::archive::file_service::{self, OffThread};
use holdfast_tiers::cold::{Cold, PartitionFiles};

use super::compared_rows::{ComparedRows, ComparedSide};
use super::comparison_service::{GROUP_ROWS, TableComparison};
use crate::blocking_error::WorkError;
use crate::rows::rows_part::RowsPart;
use crate::rows::shard::SourceShard;

const POLL: Duration = Duration::from_millis(20);

/// The way to the rows that are counted.
#[derive(Clone)]
pub struct CountedSide {
    pub owners: Arc<CountedTables>,
    pub cold: Arc<dyn Cold>,
    pub catalog: Arc<Catalog>,
    /// The name of the source that asks.
    pub source: Arc<str>,
    /// For temporary files.
    pub folder: PathBuf,
}

impl CountedSide {
    pub fn comparison(&self, table: &Arc<Table>) -> Result<TableComparison, WorkError> {
        TableComparison::new(table.clone(), &self.folder, GROUP_ROWS)
    }

    pub fn shard(&self, table: &Table) -> Option<SourceShard> {
        SourceShard::new(&self.catalog, table, &self.source)
    }

    pub fn request(&self, table: &Table, partition: PartitionId, with_rows: bool) -> ReadCounted {
        let name = self.shard(table).map(|_| format!("{}/{}", table.name, self.source).into());
        ReadCounted { partition, table: name.unwrap_or_else(|| table.name.clone()), with_rows }
    }

    /// What the partition has, without its rows, as soon as it is ready.
    pub async fn once(
        &self,
        (table, partition): (&Table, PartitionId),
        most: Duration,
        is_ready: impl Fn(&CountedTable) -> bool,
    ) -> Result<CountedTable, WorkError> {
        let begun = timer_instant();
        loop {
            let read = self.request(table, partition, false);
            let reason = match self.owners.read(read).await {
                Ok(counted) if is_ready(&counted) => return Ok(counted),
                Ok(_) => "its owner is behind".to_owned(),
                Err(error) => error.to_string(),
            };
            if begun.elapsed() > most {
                let table = &table.present_name;
                return Err(WorkError::Failed(format!(
                    "partition {partition} cannot return its rows of '{table}': {reason}"
                )));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Has the table rows that did not come from a database? `most`: the wait for each owner.
    pub async fn has_pushed_rows(&self, table: &Table, partitions: u16, most: Duration) -> Result<bool, WorkError> {
        let (mut has_rows, mut was_captured) = (false, self.shard(table).is_some());
        for partition in (0..partitions).map(PartitionId) {
            let found = self.once((table, partition), most, |_| true).await?;
            if found.has_pushed {
                return Ok(true);
            }
            (has_rows, was_captured) = (has_rows || !found.is_empty, was_captured || !found.sources.is_empty());
        }
        Ok(has_rows && !was_captured)
    }

    /// Adds the partition with the rows that it has now, from a day on. Gives what they consist of. Partitions come in their order.
    pub async fn add_rows(
        &self,
        comparison: &TableComparison,
        (table, partition): (&Table, PartitionId),
        from: Option<Day>,
        part: Option<&RowsPart>,
    ) -> Result<CountedTable, WorkError> {
        let failed = |reason: String| {
            WorkError::Failed(format!(
                "the rows of '{}' in partition {partition} cannot be read: {reason}",
                table.present_name
            ))
        };
        let read = self.request(table, partition, true);
        let mut counted = self.owners.read(read).await.map_err(|error| failed(error.to_string()))?;
        let rows = counted.rows.take().ok_or_else(|| failed("its owner has not named them".into()))?;
        let from = table.history.start_of(counted.complete_from.max(from.unwrap_or(Day::MIN)), self.catalog.calendar());
        let compared =
            ComparedRows { deleted_keys: rows.deleted_keys, from, shard: self.shard(table), part: part.cloned() };
        if part.is_some_and(|part| part.count() == 0) {
            comparison.add_partition(compared, &UnreadableCounts::default());
            return Ok(counted);
        }
        comparison.add_partition(compared, &counted.unreadable);
        for waiting in rows.waiting {
            let waiting = waiting.decode(table).map_err(|error| failed(error.to_string()))?;
            comparison.add(ComparedSide::Counted, vec![(partition, waiting)]).await?;
        }
        for name in rows.files {
            let store = (&*self.cold as &dyn PartitionFiles, partition);
            let read = file_service::read(store, &self.catalog, (&table.name, name), &OffThread).await;
            let read = read.map_err(|error| failed(error.to_string()))?;
            comparison.add(ComparedSide::Counted, vec![(partition, read)]).await?;
        }
        Ok(counted)
    }
}
