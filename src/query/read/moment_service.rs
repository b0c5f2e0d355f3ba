//! Pins one moment of a partition's owner for all reads of a document, so that its figures agree with each other.
//!
//! Invariant: each read keeps its own record. One that the moment cannot give is read as any other, and is as honest.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_model::id::PartitionId;
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_tiers::SinkQuery;
use holdfast_tiers::owner_moment::{MomentBlocks, MomentQuery, OwnerMoment};
use tokio::time::{sleep, timeout};

use super::blocks::ReadKey;
use super::cold_reading::{ColdReading, ColdStep};
use super::commit_read_service::{of_current_cold, of_state};
use super::reader_service::BlockReader;
use super::reading::{PartitionRead, ReadRequirement};
use super::scan_service::PinnedArchive;

/// An owner is busy while it reads the earlier state of a late change.
const PAUSES: Backoff = Backoff { first: Millis(2), most: Millis(50) };

/// What a document will read of one partition, each once.
pub struct WantedMoment {
    pub partition: PartitionId,
    pub blocks: Vec<ReadKey>,
    /// Those whose rows are read.
    pub tables: Vec<Arc<str>>,
}

pub struct DocumentMoment {
    partition: PartitionId,
    blocks: HashMap<ReadKey, MomentBlocks>,
    archives: HashMap<Arc<str>, Arc<PinnedArchive>>,
}

fn query_of(key: &ReadKey) -> SinkQuery {
    SinkQuery { table: key.table, keys: key.keys.clone(), days: key.days.clone() }
}

impl DocumentMoment {
    /// `None`: the owner does not give it in time.
    pub async fn pin(reader: &BlockReader, wanted: WantedMoment) -> Option<Self> {
        let WantedMoment { partition, blocks: keys, tables } = wanted;
        let query = MomentQuery { blocks: keys.iter().map(query_of).collect(), tables: tables.clone() };
        let cache = reader.rows.lease();
        let asked = async {
            let mut attempts = 0;
            loop {
                match reader.owners.moment(partition, query.clone()).await {
                    Err(error) if error.is_busy_owner() => attempts += 1,
                    answer => return answer.ok(),
                }
                sleep(PAUSES.delay(attempts).duration()).await;
            }
        };
        let OwnerMoment { blocks, archives } =
            timeout(reader.settings.state_patience.duration(), asked).await.ok()??;
        let archives = archives.into_iter().map(|archived| Arc::new(PinnedArchive { archived, cache: cache.clone() }));
        Some(Self {
            partition,
            blocks: keys.into_iter().zip(blocks).collect(),
            archives: tables.into_iter().zip(archives).collect(),
        })
    }

    pub fn archive(&self, partition: PartitionId, table: &str) -> Option<Arc<PinnedArchive>> {
        self.archives.get(table).filter(|_| partition == self.partition).cloned()
    }

    /// `None`: the moment lacks this read, or cold does not give the rest of it.
    pub async fn read(
        &self,
        reader: &BlockReader,
        key: &ReadKey,
        requirement: ReadRequirement,
    ) -> Option<PartitionRead> {
        let changes = match self.blocks.get(key)?.clone() {
            MomentBlocks::All(state) => return of_state(key, state),
            MomentBlocks::SinceCold(changes) => changes,
        };
        let mut reading = ColdReading::new(query_of(key), requirement.columns);
        let ColdStep::Read(query) = reading.on_changes(Ok(changes)) else { return None };
        let read = timeout(reader.settings.state_deadline.duration(), reader.cold.read(key.partition, query.clone()));
        let ColdStep::Done(answer) = reading.on_read(&query, read.await.ok()?) else { return None };
        of_current_cold(key, requirement, answer.ok()?)
    }
}
