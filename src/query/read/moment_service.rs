//! Pins one moment of a partition's owner for all reads of a document, so that its figures agree with each other.
//!
//! Invariant: each read keeps its own record. One that the moment cannot give is read as any other, and is as honest.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_model::id::PartitionId;
use holdfast_model::units::Millis;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::clock::instant;
use holdfast_tiers::SinkQuery;
use holdfast_tiers::cold::{ChangesSinceCold, ColdQuery, ColdRead, Columns, NewerBlocks};
use holdfast_tiers::owner_moment::{MomentBlocks, MomentQuery, OwnerMoment};
use tokio::time::{sleep, timeout};

use super::blocks::ReadKey;
use super::cold_reading::ColdAnswer;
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
        let mut query =
            MomentQuery { blocks: keys.iter().map(query_of).collect(), tables: tables.clone(), accepts_waiting: false };
        // From then on cold seems to be slow. Figures that say what they lack are better than none.
        let waits_until = instant() + reader.settings.state_deadline.duration() / 2;
        let cache = reader.rows.lease();
        let asked = async {
            let mut attempts = 0;
            loop {
                let moment = reader.owners.moment(partition, query.clone());
                match timeout(reader.settings.state_patience.duration(), moment).await.ok()? {
                    Err(error) if error.is_busy_owner() => attempts += 1,
                    answer => return answer.ok(),
                }
                sleep(PAUSES.delay(attempts).duration()).await;
                query.accepts_waiting = instant() >= waits_until;
            }
        };
        let OwnerMoment { blocks, archives } =
            timeout(reader.settings.state_deadline.duration(), asked).await.ok()??;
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
        match self.blocks.get(key)?.clone() {
            MomentBlocks::All(state) => of_state(key, state),
            MomentBlocks::SinceCold(changes) => {
                let answer = with_cold(reader, key, requirement.columns, changes);
                of_current_cold(
                    key,
                    requirement,
                    timeout(reader.settings.state_deadline.duration(), answer).await.ok()??,
                )
            }
        }
    }
}

async fn with_cold(
    reader: &BlockReader,
    key: &ReadKey,
    columns: Columns,
    mut changes: ChangesSinceCold,
) -> Option<ColdAnswer> {
    let read = async |newer: &NewerBlocks| {
        let query = ColdQuery { blocks: query_of(key), columns, newer: Some(newer.clone()) };
        let ColdRead { record, rows } = reader.cold.read(key.partition, query).await.ok()?;
        Some((record?, rows))
    };
    let (mut cold, mut rows) = read(&changes.newer).await?;
    if cold.version != changes.newer.than && changes.complete(&cold) {
        changes.newer.than = cold.version;
        (cold, rows) = read(&changes.newer).await?;
    }
    Some(ColdAnswer {
        record: changes.state.record?,
        rows,
        written_by: cold.version.epoch,
        newer: changes.state.blocks,
        is_current: cold.version == changes.newer.than,
        is_owner_busy: false,
        is_staged_copy: false,
    })
}
