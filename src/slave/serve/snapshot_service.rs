//! Keeps a copy of each partition's snapshot in cold storage, beside the files that the snapshot names. So a kv that has lost
//! everything costs no history, even if the queue no longer has the first batches.
//!
//! Invariant: the newest snapshot counts, wherever it is. One of a later owner is newer, whatever its number. A copy counts only once all
//! of its parts are there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use holdfast_model::id::{Epoch, PartitionId};
use holdfast_tiers::cold::parquet_objects::archive_path;
use holdfast_tiers::cold::{Cold, TIER};
use holdfast_tiers::kv::Snapshot;
use holdfast_tiers::kv::seeded;
use holdfast_tiers::{Sink, SinkHead, TierError};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

use crate::file_names::SNAPSHOTS;
use crate::partition::events::SnapshotCopy;
use crate::partition::snapshot;

/// For other tools: which files of rows count. The folders also have those that were replaced a moment ago.
const ROW_FILES: &str = "files.csv";
/// HBase takes no more than 10 MB at once.
const PART_BYTES: usize = 4 << 20;
/// How often a read begins again because a later copy has replaced what it reads.
const ATTEMPTS: usize = 5;

/// An owner, and the number that it gave the snapshot.
type Version = (Epoch, u64);

fn part_name((epoch, number): Version, part: usize, parts: usize) -> Arc<str> {
    format!("{SNAPSHOTS}/{epoch}-{number}.{part}-{parts}").into()
}

/// The inverse of `part_name`: the version, and how many parts it has.
fn parse(name: &str) -> Option<(Version, usize)> {
    let (version, part) = name.strip_prefix(SNAPSHOTS)?.strip_prefix('/')?.split_once('.')?;
    let (epoch, number) = version.split_once('-')?;
    let (_, parts) = part.split_once('-')?;
    Some(((epoch.parse().ok()?, number.parse().ok()?), parts.parse().ok()?))
}

fn version(snapshot: &Snapshot) -> Version {
    (snapshot.epoch, snapshot::number(&snapshot.state))
}

/// Names of copies, by version.
async fn copies(cold: &dyn Cold, partition: PartitionId) -> Result<BTreeMap<Version, Vec<Arc<str>>>, TierError> {
    let mut copies = BTreeMap::<Version, Vec<Arc<str>>>::new();
    for name in cold.files(partition, SNAPSHOTS.into()).await? {
        if let Some((version, _)) = parse(&name) {
            copies.entry(version).or_default().push(name);
        }
    }
    Ok(copies)
}

/// Of all owners that have made a copy; 0: there is none.
pub async fn highest_epoch((cold, partition): (&dyn Cold, PartitionId)) -> Result<Epoch, TierError> {
    Ok(copies(cold, partition).await?.keys().next_back().map_or(0, |(epoch, _)| *epoch))
}

/// Puts a copy in place of earlier ones.
pub async fn copy((cold, partition): (&dyn Cold, PartitionId), copy: SnapshotCopy) -> Result<(), TierError> {
    let SnapshotCopy { snapshot, row_files, seed, .. } = copy;
    let version = version(&snapshot);
    let parts = snapshot.state.len().div_ceil(PART_BYTES).max(1);
    for part in 0..parts {
        let bytes = part * PART_BYTES..snapshot.state.len().min((part + 1) * PART_BYTES);
        cold.put_file(partition, part_name(version, part, parts), snapshot.state.slice(bytes)).await?;
    }
    let all = copies(cold, partition).await?;
    if all.keys().all(|other| *other <= version) {
        let lines = row_files.iter().map(|name| Ok(archive_path(partition, name)? + "\n"));
        let list = lines.collect::<Result<String, TierError>>()?;
        cold.put_file(partition, ROW_FILES.into(), format!("file\n{list}").into()).await?;
        if let Some(seed) = &seed {
            seeded::put_seed(cold, partition, seed).await?;
        }
    }
    let earlier = all.into_iter().filter(|(other, _)| *other < version);
    let earlier: Vec<_> = earlier.flat_map(|(_, names)| names).collect();
    if earlier.is_empty() { Ok(()) } else { cold.remove_files(partition, earlier).await }
}

/// Makes copies beside the partitions: the next owner does not wait for them.
#[derive(Clone)]
pub struct SnapshotCopies {
    cold: Arc<dyn Cold>,
    running: Arc<Semaphore>,
}

/// So many copies are made at a time.
const COPIES: u32 = 8;
/// So long the end of a process waits for them. kv has the snapshots in any case.
const PATIENCE: Duration = Duration::from_secs(5);

impl SnapshotCopies {
    pub fn new(cold: Arc<dyn Cold>) -> Self {
        Self { cold, running: Arc::new(Semaphore::new(COPIES as usize)) }
    }

    /// Goes on also if nobody waits for the result: whether the copy is there.
    pub fn make(&self, partition: PartitionId, snapshot: SnapshotCopy) -> impl Future<Output = bool> + use<> {
        let Self { cold, running } = self.clone();
        let made = actix_rt::spawn(async move {
            // The semaphore is never closed.
            let _permit = running.acquire().await.ok();
            let copied = copy((&*cold, partition), snapshot).await;
            if let Err(error) = &copied {
                debug!(%partition, %error, "no copy of the snapshot");
            }
            copied.is_ok()
        });
        async move { made.await.unwrap_or(false) }
    }

    /// Resolves once none is being made.
    pub async fn finish(&self) {
        let _ = timeout(PATIENCE, self.running.acquire_many(COPIES)).await;
    }
}

/// The newest copy, if it is newer than what kv has.
pub async fn newer(
    (cold, partition): (&dyn Cold, PartitionId),
    in_kv: Option<&Snapshot>,
) -> Result<Option<Snapshot>, TierError> {
    let in_kv = in_kv.map(version);
    for _ in 0..ATTEMPTS {
        let is_whole = |names: &[Arc<str>]| {
            names.first().and_then(|name| parse(name)).is_some_and(|(_, parts)| parts == names.len())
        };
        let all = copies(cold, partition).await?;
        let Some((newest, names)) = all.iter().rev().find(|(_, names)| is_whole(names)) else { return Ok(None) };
        if Some(*newest) <= in_kv {
            return Ok(None);
        }
        if let Some(state) = read((cold, partition), *newest, names.len()).await? {
            // An owner without any other says that it is damaged.
            if in_kv.is_some() && !snapshot::is_whole(&state) {
                return Ok(None);
            }
            return Ok(Some(Snapshot { epoch: newest.0, state }));
        }
    }
    Err(TierError::Unavailable { tier: TIER, reason: "a partition's saved state changes too fast to be read".into() })
}

/// `None`: a later copy has replaced it.
async fn read(
    (cold, partition): (&dyn Cold, PartitionId),
    version: Version,
    parts: usize,
) -> Result<Option<Bytes>, TierError> {
    let mut state = BytesMut::new();
    for part in 0..parts {
        let Some(bytes) = cold.file(partition, part_name(version, part, parts)).await? else { return Ok(None) };
        if parts == 1 {
            return Ok(Some(bytes));
        }
        state.extend_from_slice(&bytes);
    }
    Ok(Some(state.freeze()))
}

/// kv's snapshot, unless it is damaged.
pub fn sound(in_kv: &Result<Option<Snapshot>, TierError>) -> Option<&Snapshot> {
    in_kv.as_ref().ok()?.as_ref().filter(|found| snapshot::is_whole(&found.state))
}

/// The snapshot to start from. A store that is unavailable keeps no owner from starting with what kv has. If that is nothing, the partition is new,
/// or it waits for the store: `hot` shows whether it ever had results, unless it may have been lost with kv (`None`).
pub async fn newest(
    newer: Result<Option<Snapshot>, TierError>,
    in_kv: Result<Option<Snapshot>, TierError>,
    (hot, partition): (Option<&dyn Sink>, PartitionId),
) -> Result<Option<Snapshot>, TierError> {
    let found = match newer {
        Ok(Some(newer)) => Ok(Some(newer)),
        Ok(None) => in_kv,
        Err(_) if sound(&in_kv).is_some() => in_kv,
        Err(error) => match hot {
            Some(hot) if hot.head(partition).await? == SinkHead::default() => in_kv,
            _ => Err(error),
        },
    };
    // To count again without it could permanently lose what it has.
    if sound(&found).is_some_and(|found| snapshot::is_of_later_release(&found.state)) {
        let reason = "a later release has saved this partition's state; upgrade this slave".into();
        return Err(TierError::Unavailable { tier: "kv", reason });
    }
    found
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::partition::snapshot::{ChunkPosition, SinkCheckpoints};
    use crate::partition::watermarks::Watermarks;
    use crate::sample;
    use crate::state::AggregateState;
    use holdfast_model::codec;
    use holdfast_model::id::Tip;
    use holdfast_tiers::SinkWrite;
    use holdfast_tiers::cold::PartitionFiles;
    use holdfast_tiers::cold::parquet_store::ParquetStore;
    use holdfast_tiers::hot::memory::MemoryHot;

    const P: PartitionId = PartitionId(0);

    fn now<T>(call: impl Future<Output = T>) -> T {
        call.now_or_never().expect("it is in memory")
    }

    fn saved(epoch: Epoch, number: u64) -> Snapshot {
        let catalog = sample::catalog();
        let state = snapshot::encode(
            &catalog,
            (number, ChunkPosition::default()),
            Ok(SinkCheckpoints::default()),
            &Watermarks::new(&catalog),
            &AggregateState::new(&catalog),
        );
        Snapshot { epoch, state }
    }

    fn to_copy(snapshot: Snapshot) -> SnapshotCopy {
        SnapshotCopy {
            made_ms: 0,
            seed: None,
            row_files: vec![format!("orders/{}-1.parquet", snapshot.epoch).into()],
            snapshot,
        }
    }

    fn cold() -> ParquetStore {
        ParquetStore::in_memory(1, &sample::catalog())
    }

    #[test]
    fn the_newest_snapshot_counts_wherever_it_is() {
        let cold = cold();
        let newer = |in_kv: Option<&Snapshot>| now(newer((&cold, P), in_kv)).expect("it is in memory");
        assert_eq!(newer(None), None);
        for (epoch, number) in [(4, 9), (5, 2), (5, 3), (4, 10)] {
            now(copy((&cold, P), to_copy(saved(epoch, number)))).expect("it is in memory");
        }
        assert_eq!(newer(None), Some(saved(5, 3)));
        assert_eq!(newer(Some(&saved(5, 2))), Some(saved(5, 3)), "kv has lost its last writes");
        assert_eq!(newer(Some(&saved(5, 3))), None);
        assert_eq!(newer(Some(&saved(6, 1))), None, "the copy did not arrive");
        let (catalog, reason) = (sample::catalog(), Err("its beginning".into()));
        let (watermarks, state) = (Watermarks::new(&catalog), AggregateState::new(&catalog));
        let state = snapshot::encode(&catalog, (1, ChunkPosition::default()), reason, &watermarks, &state);
        assert_eq!(newer(Some(&Snapshot { epoch: 5, state })), None, "what is withheld for good stays so");
        let names = now(cold.files(P, SNAPSHOTS.into())).expect("it is in memory");
        assert_eq!(names.len(), 2, "earlier ones are removed, but for one that came late: {names:?}");
        let list = "file\narchive/partition=0/orders/5-1.parquet\n";
        assert_eq!(now(cold.file(P, ROW_FILES.into())), Ok(Some(list.into())));
    }

    #[test]
    fn a_copy_counts_once_all_its_parts_are_there() {
        let cold = cold();
        let mut large = saved(3, 1);
        large.state = [&large.state[..], &vec![7; PART_BYTES * 2]].concat().into();
        now(copy((&cold, P), to_copy(large.clone()))).expect("it is in memory");
        let found = |in_kv| now(newer((&cold, P), in_kv)).expect("it is in memory");
        assert_eq!(found(None), Some(large));
        now(cold.put_file(P, part_name((4, 1), 0, 2), Bytes::new())).expect("it is in memory");
        assert_eq!(found(None).map(|found| found.epoch), Some(3));
    }

    #[test]
    fn an_owner_waits_if_a_later_release_has_saved_the_state() {
        let mut state = codec::unseal("snapshot", &saved(2, 1).state).expect("it is whole").to_vec();
        // The lowest byte of its form.
        state[1] = u8::MAX;
        codec::seal(&mut state);
        let later = Snapshot { epoch: 2, state: state.into() };
        let error =
            now(newest(Ok(None), Ok(Some(later)), (Some(&MemoryHot::new(1)), P))).expect_err("it cannot be read");
        assert!(error.is_retryable() && error.to_string().contains("upgrade this slave"), "{error}");
    }

    #[test]
    fn without_any_snapshot_only_a_partition_without_results_begins_while_the_store_is_away() {
        let hot = MemoryHot::new(1);
        let away = || Err(TierError::Unavailable { tier: TIER, reason: "it is away".into() });
        let begin = |in_kv| now(newest(away(), Ok(in_kv), (Some(&hot), P)));
        assert_eq!(begin(None), Ok(None));
        assert_eq!(begin(Some(saved(2, 1))), Ok(Some(saved(2, 1))));
        let write = SinkWrite { tip: Tip::new(1, 1), ..SinkWrite::default() };
        now(hot.write(P, write)).expect("it is in memory");
        assert_eq!(begin(None), away());
        let torn = Snapshot { epoch: 2, state: saved(2, 1).state.slice(..40) };
        assert_eq!(begin(Some(torn)), away());
    }
}
