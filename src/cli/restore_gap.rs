//! Decides whether a restored cluster reports pushed rows as missing, and says so.
//!
//! Invariant: by default there is a gap only if a backup shows a row that the restored one lacks. So a backup that lacks nothing gives
//! exact answers (design I2).

use clap::ValueEnum;
use holdfast_admin::status::view::to_rfc3339;
use holdfast_model::cluster_record::MasterDecisions;
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{BatchKind, PartitionId};
use holdfast_model::push_history::RestorePoint;
use holdfast_slave::partition::snapshot::{CountedPushes, counted_pushes};
use holdfast_tiers::kv::Snapshot;

use super::backup_store::{BackupManifest, BackupStore};
use super::failure::CommandFailure;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum GapChoice {
    /// If holdfast knows of later rows.
    Known,
    Always,
    /// Not even then.
    Never,
}

/// `None`: it cannot be read. Of the chosen backup, the restore reports that.
async fn counted(store: &BackupStore, backup: &BackupManifest, partition: usize) -> Option<CountedPushes> {
    let saved = backup.partitions.get(partition)?;
    let state = store.file(&saved.snapshot.path(PartitionId(partition as u16))).await.ok()?;
    counted_pushes(&Snapshot { epoch: saved.epoch, state }).ok()
}

/// Has `later` counted pushed rows that `chosen` lacks? That one may have forgotten requests from before `begun_ms`.
fn has_more(later: &CountedPushes, chosen: &CountedPushes, begun_ms: i64) -> bool {
    chosen.applied.beside(&later.applied).any(|(source, theirs, ours)| match source.kind() {
        BatchKind::Request => ours.is_none() && theirs.seen_ms() >= begun_ms,
        BatchKind::Pushed { .. } => !ours.is_some_and(|ours| ours.covers(theirs)),
        BatchKind::Captured { .. }
        | BatchKind::Retraction { .. }
        | BatchKind::MqOffsets
        | BatchKind::LossMarker { .. }
        | BatchKind::GapNote { .. }
        | BatchKind::View => false,
    })
}

/// Does `witness` show pushed rows that `chosen` lacks, by its masters' marks or its snapshots? It may be the same backup.
async fn shows_more(store: &BackupStore, witness: &BackupManifest, chosen: &BackupManifest) -> bool {
    let Ok(record) = witness.record() else { return false };
    // A restore to more partitions may lie between them.
    if !witness.partitions.len().is_multiple_of(chosen.partitions.len()) {
        return false;
    }
    for (id, _) in witness.numbered() {
        let partition = usize::from(id.0);
        let Some(ours) = counted(store, chosen, partition % chosen.partitions.len()).await else { continue };
        let mark = record.decisions.push_history.marks.get(&id);
        // After such a restore, a retry has another span.
        let is_same_cut = witness.partitions.len() == chosen.partitions.len();
        if mark.is_some_and(|mark| is_same_cut && mark.is_missing_from(&ours.applied, ours.keys_pruned_ms)) {
            return true;
        }
        if witness.begun_ms > chosen.begun_ms
            && counted(store, witness, partition).await.is_some_and(|later| has_more(&later, &ours, chosen.begun_ms))
        {
            return true;
        }
    }
    false
}

/// Does this backup, or a later one of its cluster, show that pushed rows were acknowledged which it lacks?
pub async fn lacks_known_rows(store: &BackupStore, chosen: &BackupManifest) -> Result<bool, CommandFailure> {
    let cluster = chosen.record()?.name;
    // The newest is most likely to.
    for backup in store.backups().await?.iter().rev() {
        let Ok(witness) = store.manifest(backup).await else { continue };
        if witness.begun_ms < chosen.begun_ms {
            break;
        }
        if witness.record().is_ok_and(|record| record.name == cluster) && shows_more(store, &witness, chosen).await {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Tells the next masters of the restore, and gives the line for the operator. `held`: `[cluster] version`.
pub fn note_restore(decisions: &mut MasterDecisions, point: RestorePoint, held: Option<ClusterVersion>) -> String {
    decisions.push_history.note_restore(point);
    let RestorePoint { at_ms, is_gap } = decisions.push_history.restored.unwrap_or(point);
    if is_gap && held.is_none_or(ClusterVersion::has_sections) {
        // Earlier versions cannot keep the gap. All nodes are stopped, so none has to go back.
        decisions.cluster_version = decisions.cluster_version.max(ClusterVersion::SECTIONS);
    }
    let since = to_rfc3339(at_ms);
    match (is_gap, decisions.cluster_version.has_sections()) {
        (true, true) => format!(
            "rows pushed since {since} are reported as missing: resend them, then run `holdfast confirm-rows`\n"
        ),
        (true, false) => format!(
            "rows pushed since {since} are missing: resend them. Answers cannot say so while [cluster] version is held\n"
        ),
        (false, _) => format!(
            "rows pushed since {since} may be missing: resend them, if there were any. Answers say exact meanwhile, \
             unless you restore with --gap always\n"
        ),
    }
}
