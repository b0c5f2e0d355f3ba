//! The reads that the queries of one document share, as a dashboard's tiles do: each source is read once for a merchant and a span.
//!
//! Invariant: a read is given only to queries that would have asked for the same blocks, and with its own record. Memory is bounded.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use holdfast_runtime::locks::lock;
use holdfast_tiers::cold::Columns;
use tokio::sync::OnceCell;

use super::blocks::{BlockOrigin, ReadKey, runs};
use super::moment_service::DocumentMoment;
use super::permit::LazyPermit;
use super::reader_service::BlockReader;
use super::reading::{PartitionRead, ReadBlocks, ReadRequirement};
use super::waiting_service::ReadPatience;
use crate::admission::QueryRefusal;

/// Hundreds of documents may wait for their turns. Beyond this, each query reads for itself.
const KEPT_BYTES: usize = 1 << 20;
/// So little is copied into one batch sooner than each query would begin on several.
const JOINED_BYTES: usize = 128 << 10;

/// Once it is there, `None` says that it was too large to keep.
type KeptRead = Arc<OnceCell<Option<PartitionRead>>>;

#[derive(Default)]
pub struct DocumentReads {
    /// Set before its queries begin, if they are of one merchant whose owner answers.
    pub(crate) moment: OnceLock<DocumentMoment>,
    reads: Mutex<HashMap<ReadKey, KeptRead>>,
    bytes: AtomicUsize,
}

impl fmt::Debug for DocumentReads {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("DocumentReads").finish_non_exhaustive()
    }
}

impl DocumentReads {
    fn has_room_for(&self, read: &PartitionRead) -> bool {
        let grown = |known: usize| Some(known + read.stored_bytes()).filter(|all| *all <= KEPT_BYTES);
        self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok()
    }
}

/// One query's read within a document.
pub struct DocumentRead<'a, 'slots> {
    pub reader: &'a BlockReader,
    pub document: &'a DocumentReads,
    /// Of the metric table.
    pub schema: &'a SchemaRef,
    pub patience: ReadPatience,
    pub to_hot: &'a LazyPermit<'slots>,
}

impl DocumentRead<'_, '_> {
    /// All queries of a document have the same requirement, but for their columns.
    pub async fn read(&self, key: ReadKey, requirement: ReadRequirement) -> Result<PartitionRead, QueryRefusal> {
        let kept = lock(&self.document.reads).entry(key.clone()).or_default().clone();
        let mut too_large = None;
        let first = async {
            let read = self.read_anew(&key, ReadRequirement { columns: Columns::ALL, ..requirement }).await?;
            let read = self.joined(read);
            if self.document.has_room_for(&read) {
                return Ok(Some(read));
            }
            too_large = Some(read);
            Ok(None)
        };
        let known = kept.get_or_try_init(|| first).await?.clone();
        match known.or(too_large) {
            Some(read) => Ok(read),
            None => Box::pin(self.read_anew(&key, requirement)).await,
        }
    }

    async fn read_anew(&self, key: &ReadKey, requirement: ReadRequirement) -> Result<PartitionRead, QueryRefusal> {
        if let Some(moment) = self.document.moment.get()
            && let Some(read) = moment.read(self.reader, key, requirement).await
        {
            return Ok(read);
        }
        Box::pin(self.reader.read_patiently(key.clone(), requirement, self.patience, self.to_hot)).await
    }

    /// Whatever fails here is left to the queries, which report it.
    fn joined(&self, read: PartitionRead) -> PartitionRead {
        let ReadBlocks::Cold { rows, newer } = &read.blocks else { return read };
        if rows.len() + newer.len() < 2 || read.stored_bytes() > JOINED_BYTES {
            return read;
        }
        let decode =
            |run| Some(self.reader.blocks.decode(BlockOrigin::State, run, self.schema).ok()?.block.rows.clone());
        let decoded: Option<Vec<_>> = runs(newer, JOINED_BYTES).map(decode).collect();
        match decoded.and_then(|newer| concat_batches(self.schema, rows.iter().chain(&newer)).ok()) {
            Some(all) => PartitionRead { blocks: ReadBlocks::Cold { rows: vec![all], newer: Vec::new() }, ..read },
            None => read,
        }
    }
}
