//! The cluster's record in cold storage, and the epochs that the tiers show.
//!
//! Invariant: the record is there twice, so that one damaged file loses nothing. A tier that does not answer is not taken for an empty one.

use std::path::Path;
use std::sync::Arc;

use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::actor_epoch::ActorEpoch;
use holdfast_model::block::MetricTableId;
use holdfast_model::cluster_record::ClusterRecord;
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_model::mode::Tier;
use holdfast_slave::partition::snapshot;
use holdfast_slave::serve::snapshot_service;
use holdfast_tiers::cold::parquet_objects::archive_path;
use holdfast_tiers::cold::{Cold, ColdQuery, Columns, TIER};
use holdfast_tiers::kv::seeded;
use holdfast_tiers::mq::Offset;
use holdfast_tiers::mq::s3::LogBucket;
use holdfast_tiers::remote::server::server_service::LocalTiers;
use holdfast_tiers::{SinkQuery, TierError};

/// Every cluster has this partition.
const HOME: PartitionId = PartitionId(0);
/// Written in this order, so the first is never the older one.
const NAMES: [&str; 2] = ["cluster.record", "cluster.spare.record"];
/// Partitions that are looked at at a time.
const REQUESTS: usize = 16;

/// `None`: the store has none. `Damaged`: it has one that cannot be read.
pub async fn read(cold: &dyn Cold) -> Result<Option<ClusterRecord>, TierError> {
    let mut found = Ok(None);
    for name in NAMES {
        let Some(bytes) = cold.file(HOME, name.into()).await? else { continue };
        match ClusterRecord::decode(&bytes) {
            Ok(record) => return Ok(Some(record)),
            Err(source) => found = Err(TierError::Damaged { tier: TIER, place: archive_path(HOME, name)?, source }),
        }
    }
    found
}

/// The record in the folder of an embedded cold tier that is not open yet.
pub fn read_in_folder(cold: &Path) -> Option<ClusterRecord> {
    let read = |name| ClusterRecord::decode(&std::fs::read(cold.join(archive_path(HOME, name).ok()?)).ok()?).ok();
    NAMES.into_iter().find_map(read)
}

pub async fn write(cold: &dyn Cold, record: &ClusterRecord) -> Result<(), TierError> {
    let bytes = record.encode();
    for name in NAMES {
        cold.put_file(HOME, Arc::from(name), bytes.clone()).await?;
    }
    Ok(())
}

/// Makes the log of new masters, unless there is one. After a restore, its offsets go on behind those of the snapshot copies.
pub async fn begin_log(log: &LogBucket, tiers: &LocalTiers) -> Result<(), TierError> {
    if log.epoch().await?.is_some() {
        return Ok(());
    }
    let first_offset = |partition| async move {
        let copy = snapshot_service::newer((&*tiers.cold, partition), None).await?;
        // The owner of a damaged copy reports it.
        let Some(applied) = copy.and_then(|copy| snapshot::applied(&copy).ok()) else { return Ok(0) };
        seeded::put_seed(&*tiers.cold, partition, &applied).await.map(|()| seeded::next_offset(&applied))
    };
    let offsets = stream::iter(0..tiers.partitions).map(|partition| first_offset(PartitionId(partition)));
    log.create(&offsets.buffered(REQUESTS).try_collect::<Vec<_>>().await?).await
}

/// The snapshot copies have all rows that were pushed by then, Unix milliseconds. `None`: no table takes pushed rows.
pub async fn copied_until(cold: &dyn Cold, partitions: u16) -> Result<Option<i64>, TierError> {
    let of_partition = |partition| async move {
        let copy = snapshot_service::newer((cold, partition), None).await?;
        let counted = copy.and_then(|copy| snapshot::counted_pushes(&copy).ok());
        Ok::<_, TierError>(counted.map_or(0, |counted| counted.until_ms.max(0)))
    };
    let times = stream::iter(0..partitions).map(|partition| of_partition(PartitionId(partition)));
    let times: Vec<i64> = times.buffer_unordered(REQUESTS).try_collect().await?;
    Ok(times.into_iter().min().filter(|until_ms| *until_ms < i64::MAX))
}

/// The highest of the masters' epochs that a tier shows; 0: it is empty. mq shows only that there was one. `table`: any that is defined.
pub async fn highest_epoch(tiers: &LocalTiers, tier: Tier, table: MetricTableId) -> Result<Epoch, TierError> {
    let of_partition = |partition| async move {
        let nothing = SinkQuery::record_only(table);
        let found = async {
            Ok(match tier {
                // From an offset beyond any end, so that nothing is read but the end itself.
                Tier::Mq => ActorEpoch::new(tiers.mq.read(partition, Offset::MAX, 0).await?.end.min(1), 0).number(),
                Tier::Kv => tiers.kv.tip(partition).await?.epoch,
                Tier::Hot => tiers.hot.read(partition, nothing).await?.record.map_or(0, |it| it.version.epoch),
                Tier::Cache => tiers.cache.read(partition, nothing).await?.record.map_or(0, |it| it.version.epoch),
                Tier::Cold => {
                    let copied = snapshot_service::highest_epoch((&*tiers.cold, partition)).await?;
                    let query = ColdQuery { blocks: nothing, columns: Columns::ALL, newer: None };
                    copied.max(tiers.cold.read(partition, query).await?.record.map_or(0, |it| it.version.epoch))
                }
            })
        };
        match found.await {
            // To ask again would not help, and the other partitions tell as much.
            Err(TierError::Damaged { .. }) => Ok(0),
            found => found.map(|number| ActorEpoch::from_number(number).assignment),
        }
    };
    let epochs = stream::iter(0..tiers.partitions).map(|partition| of_partition(PartitionId(partition)));
    epochs.buffer_unordered(REQUESTS).try_fold(0, |highest, epoch| async move { Ok(epoch.max(highest)) }).await
}
