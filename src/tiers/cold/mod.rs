//! The cold tier: the results of all days, for years. It serves what hot no longer keeps, and queries over many partition keys
//! and days, because its files hold all keys of a day side by side.
//!
//! Partitions' owners write to it as to hot and the cache, but every few minutes. A query joins what cold has with what the owner has
//! counted since, so its answer is as fresh as any other, unless the owner cannot supply that.
//!
//! Invariant: a read gives what the record vouches for, and nothing of an emission that is not complete.

pub mod block_rows;
pub mod block_search;
pub mod bulk_actions;
pub mod cut_files;
pub mod document_store;
pub mod documents;
pub mod elasticsearch;
pub mod elasticsearch_documents;
pub mod elasticsearch_indices;
pub mod embedded;
pub mod embedded_files;
pub mod embedded_shelf;
pub mod file_index;
pub mod file_store;
mod file_totals;
pub mod hbase;
mod no_store;
pub mod parquet_copies;
pub mod parquet_documents;
pub mod parquet_file;
pub mod parquet_folder;
pub mod parquet_objects;
mod parquet_purge;
mod parquet_read;
pub mod parquet_store;
mod parquet_write;
pub mod root;
pub mod row_difference;
pub mod s3;
pub mod s3_address;
mod s3_alibaba;
mod s3_check;
mod s3_client;
mod s3_errors;
mod s3_expiry;
pub mod s3_role;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::block::Day;
use holdfast_model::catalog::Catalog;
use holdfast_model::id::{Key, PartitionId, Tip};
use holdfast_model::quality::{Record, state_of};
use serde::{Deserialize, Serialize};

use super::{SinkHead, SinkQuery, SinkRead, SinkWrite, TierFuture};

pub const TIER: &str = "cold";

/// A block's place within a metric table.
pub type BlockPlace = (Day, Key);

/// The files that partitions' owners keep in cold storage: rows, key indexes, closed days and snapshots.
///
/// A file is absent only if the store answers and its folder, bucket, index or table is in service. Everything else is an error.
pub trait PartitionFiles: Send + Sync {
    /// `name`: such as `orders/4-17.parquet`.
    fn put_file(&self, partition: PartitionId, name: Arc<str>, bytes: Bytes) -> TierFuture<'_, ()>;

    /// `None`: there is no such file.
    fn file(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>>;

    /// These bytes of a file. A file that ends earlier gives those that it has, perhaps none. `None`: there is no such file.
    fn file_part(&self, partition: PartitionId, name: Arc<str>, part: Range<u64>) -> TierFuture<'_, Option<Bytes>>;

    fn remove_files(&self, partition: PartitionId, names: Vec<Arc<str>>) -> TierFuture<'_, ()>;

    /// The names of all files in a folder, such as `orders`, in any order. An empty name: in all folders.
    fn files(&self, partition: PartitionId, folder: Arc<str>) -> TierFuture<'_, Vec<Arc<str>>>;
}

/// Holds the results of all days.
pub trait Cold: PartitionFiles {
    /// As `Sink::head`.
    fn head(&self, partition: PartitionId) -> TierFuture<'_, SinkHead>;

    /// As `Sink::write`, but readers see an emission as a whole, with its record. One entry of `blocks` may also have the rows of the
    /// blocks that follow it, up to the next entry.
    fn write(&self, partition: PartitionId, write: SinkWrite) -> TierFuture<'_, ()>;

    fn read(&self, partition: PartitionId, query: ColdQuery) -> TierFuture<'_, ColdRead>;

    /// As `file`, for a query. It may come from a copy, so it does not show that the store has the file.
    fn file_or_copy(&self, partition: PartitionId, name: Arc<str>) -> TierFuture<'_, Option<Bytes>> {
        self.file(partition, name)
    }

    /// The same tier without any request to its store: it has what the nodes have copied. `None`: they copy nothing.
    fn copies(&self) -> Option<Arc<dyn Cold>> {
        None
    }

    /// As `Sink::define`.
    fn define(&self, _: &Catalog) {}

    /// As `Sink::wait_for_recovery`.
    fn wait_for_recovery(&self, _seen: u64) -> BoxFuture<'static, u64> {
        std::future::pending().boxed()
    }
}

/// In a table with no more columns, the bits from here on mark those that are only summed. Earlier releases ignore these bits, and give
/// single rows.
const SUMMED_FROM: usize = 64;

/// Columns of a metric table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Columns(u128);

impl Columns {
    pub const ALL: Self = Self(u128::MAX);

    /// `columns`: their numbers.
    pub fn of(columns: impl IntoIterator<Item = usize>) -> Self {
        Self(columns.into_iter().fold(0, |all, column| all | 1u128.checked_shl(column as u32).unwrap_or(0)))
    }

    /// Allows cold to add up these columns of rows that are equal in the others.
    pub fn summing(self, summed: impl IntoIterator<Item = usize>, table: &Schema) -> Self {
        let marks = summed.into_iter().filter(|_| table.fields().len() <= SUMMED_FROM);
        Self(self.0 | Self::of(marks.map(|column| SUMMED_FROM + column)).0)
    }

    /// What `summing` was given.
    pub fn summed(self, table: &Schema) -> Vec<usize> {
        let has_marks = self != Self::ALL && table.fields().len() <= SUMMED_FROM;
        (0..table.fields().len()).filter(|column| has_marks && self.contains(SUMMED_FROM + column)).collect()
    }

    /// Columns far behind are always there.
    pub fn contains(self, column: usize) -> bool {
        1u128.checked_shl(column as u32).is_none_or(|bit| self.0 & bit != 0)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdQuery {
    pub blocks: SinkQuery,
    /// What the caller needs. Other columns come without values, with the type null.
    pub columns: Columns,
    /// What the caller has already, from the partition's owner.
    pub newer: Option<NewerBlocks>,
}

/// Blocks that cold lacks, or has only in an older form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewerBlocks {
    /// The record that cold must have: these are the changes since then.
    pub than: Tip,
    /// In order.
    pub places: Vec<BlockPlace>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ColdRead {
    pub record: Option<Arc<Record>>,
    /// Rows of many blocks together, without the newer ones. Empty if the record is another than the caller needs.
    pub rows: Vec<RecordBatch>,
}

/// The schema of rows that have values only in these columns of a metric table. The others have the type null.
pub fn read_schema(schema: &SchemaRef, columns: Columns) -> SchemaRef {
    if columns == Columns::ALL {
        return schema.clone();
    }
    let field = |(index, field): (usize, &Arc<Field>)| match columns.contains(index) {
        true => field.clone(),
        false => Arc::new(Field::new(field.name(), DataType::Null, true)),
    };
    Arc::new(Schema::new(schema.fields().iter().enumerate().map(field).collect::<Vec<_>>()))
}

/// What a partition's owner has counted since its last emission to cold.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ChangesSinceCold {
    /// The changed blocks that have rows, and the record of the owner's present state. Many blocks may be joined, under
    /// the name of one of them.
    pub state: SinkRead,
    /// All changed blocks.
    pub newer: NewerBlocks,
}

impl ChangesSinceCold {
    /// Do they complete cold's blocks under this record? They do if it closes an emission that was under way: what has changed since
    /// that began has changed since the record before it, too.
    pub fn complete(&self, cold: &Record) -> bool {
        let was_under_way = |own: &Arc<Record>| {
            cold.version.epoch == own.version.epoch && state_of(cold.version) <= state_of(own.version)
        };
        let follows = cold.base <= self.newer.than && self.newer.than < cold.version;
        cold.version == self.newer.than || follows && self.state.record.as_ref().is_some_and(was_under_way)
    }
}
