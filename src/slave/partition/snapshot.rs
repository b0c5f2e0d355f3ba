//! The stored form of a partition's snapshot: what is counted, and up to which chunk. Pure.
//!
//! Invariant: a snapshot is used only if it is whole. Metrics that it has and that are still defined go on with it; others begin with the
//! archive's rows. One without an archive is used only with its own definitions; else the state is computed again from the chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::format::sections::Sections;
use holdfast_model::id::Tip;
use holdfast_tiers::SINKS;
use holdfast_tiers::kv::Snapshot;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::snapshot_forms::{
    AWAITED_MARKS, BODY_DIGESTS, Body, FORM, FORM_UNCOMPRESSED, FORM_WITHHELD, FORM_WITHOUT_PENDING, Parts, Pending,
    RowDoubts, Rows, SKIPPED_REQUESTS, SnapshotHeader, UNDO_LOGS, UnsentDefinitions, VIEW_TABLES, form_of,
};
use super::watermarks::Watermarks;
use crate::archive::Archive;
use crate::archive::backfill::Backfill;
use crate::closed_days::ClosedDays;
use crate::emission::events::SinkCheckpoint;
use crate::fold::Fold;
use crate::fold::removals::Removals;
use crate::fold::zone_ledger::EarlierRules;
use crate::key_index::KeyIndex;
use crate::state::AggregateState;

/// A fast one: a partition counts no rows while its snapshot is compressed.
const ZSTD_LEVEL: i32 = 1;

/// In the order of `SINKS`; `None`: the next owner must write every block.
pub type SinkCheckpoints = [Option<SinkCheckpoint>; SINKS.len()];

/// Why a snapshot is not used.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum SnapshotError {
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("the snapshot has form {found}, this program reads form {FORM}")]
    Form { found: u32 },
    #[error("the snapshot was made with other definitions, and without the rows")]
    OtherDefinitions,
    #[error("the snapshot's parts do not fit together")]
    Contradiction,
}

/// A state's position in the chain of chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkPosition {
    /// The last chunk counted.
    pub last: Tip,
    /// The highest chunk ever counted; above `last` after kv lost writes.
    pub highest_counted: Tip,
}

/// Where the number stands: behind the frame's version, the form, the definitions and the body's length.
const NUMBER_AT: usize = 1 + 4 + 8 + 8;

/// The number that the owner gave a snapshot; 0: it has none. A state that is withheld permanently is the last that an owner saves.
pub fn number(bytes: &[u8]) -> u64 {
    match form(bytes) {
        FORM_WITHHELD => u64::MAX,
        FORM_UNCOMPRESSED.. => {
            bytes.get(NUMBER_AT..).and_then(<[u8]>::first_chunk).map_or(0, |number| u64::from_le_bytes(*number))
        }
        _ => 0,
    }
}

fn form(bytes: &[u8]) -> u32 {
    bytes.get(1..).and_then(<[u8]>::first_chunk).map_or(0, |form| u32::from_le_bytes(*form))
}

pub fn is_of_later_release(bytes: &[u8]) -> bool {
    form(bytes) > FORM
}

/// Has nothing of it been lost or changed?
pub fn is_whole(bytes: &[u8]) -> bool {
    codec::unseal("snapshot", bytes).is_ok()
}

/// `number`: greater than those that this owner gave before. `checkpoints`: an error is the reason why the state is withheld permanently.
pub fn encode(
    catalog: &Catalog,
    (number, position): (u64, ChunkPosition),
    checkpoints: Result<SinkCheckpoints, String>,
    watermarks: &Watermarks,
    state: &AggregateState,
) -> Bytes {
    let body = Body {
        position,
        watermarks: watermarks.clone(),
        applied: state.applied.clone(),
        ledger: state.ledger.clone(),
        tables: state.tables.clone(),
        keys_pruned_ms: state.keys_pruned_ms,
        uncertain_requests: state.uncertain_requests,
        rows: state.rows,
        fold: state.fold.snapshot(),
    };
    let (form, body) = match checkpoints {
        Ok(checkpoints) => {
            let (archive, file_days) = state.archive.snapshot(&state.replaced);
            let (key_index, deferred, doubts) = state.key_index.snapshot(catalog);
            let rows = Rows { tables: state.fold.tables(), archive, backfill: state.backfill.clone() };
            let (removed, closed) = (state.fold.removals.removed(), state.closed.snapshot());
            let anew = checkpoints.each_ref().map(|sink| sink.iter().flat_map(|it| it.anew.clone()).collect());
            let omitted =
                checkpoints.each_ref().map(|sink| sink.as_ref().map(|it| it.omitted.clone()).unwrap_or_default());
            let publication = UnsentDefinitions { unpublished: state.unpublished.clone(), anew };
            let (uncomputed, erasure) = (state.fold.uncomputed.clone(), state.erasure.clone());
            let pending = Pending { file_days, deferred, uncomputed, erasure };
            let parts = (checkpoints, removed, rows, key_index, closed, body, publication, pending);
            let parts = (parts, (doubts, &state.receipts), state.fold.zones.snapshot(catalog), omitted);
            let body = match state.cluster_version.has_sections() {
                true => compressed(number, &(parts, sections_of(catalog, state))),
                false => compressed(number, &parts),
            };
            (form_of(state.cluster_version), body.expect("compressing in memory does not fail"))
        }
        Err(reason) => (FORM_WITHHELD, codec::to_bytes(&(reason, body))),
    };
    codec::encode(&SnapshotHeader { form, definitions: catalog.fingerprint(), body: body.into() }).into()
}

fn doubt_erasure(state: &mut AggregateState) {
    state.archive.doubt_erasure();
    state.key_index.doubt_erasure();
    state.closed.doubt_erasure();
}

fn sections_of(catalog: &Catalog, state: &AggregateState) -> Sections {
    let mut sections = Sections::default();
    let row_doubts = RowDoubts {
        retractions: state.retractions.snapshot(),
        misread_tables: state.fold.zones.misread_tables.clone(),
        other_times: state.fold.zones.other_times.clone(),
    };
    row_doubts.put(&mut sections);
    sections.put(AWAITED_MARKS, &state.marks);
    sections.put(SKIPPED_REQUESTS, &state.skipped);
    sections.put(VIEW_TABLES, &state.views);
    sections.put(UNDO_LOGS, &state.undo.saved(catalog));
    sections.put(BODY_DIGESTS, &state.receipts.bodies);
    sections
}

/// As a stream: before compression, weighted values take several times the memory that the state needs for them.
fn compressed(number: u64, parts: &impl Serialize) -> std::io::Result<Vec<u8>> {
    let encoder = zstd::Encoder::new(number.to_le_bytes().to_vec(), ZSTD_LEVEL)?;
    let mut buffered = std::io::BufWriter::with_capacity(128 << 10, encoder);
    codec::write_bytes(&mut buffered, parts);
    buffered.into_inner()?.finish()
}

/// All files of the archive, the key index and closed days that a snapshot needs.
pub fn files_named(snapshot: &Snapshot) -> Result<Vec<Arc<str>>, SnapshotError> {
    let Parts { rows, key_index, closed, .. } = Parts::decode(&codec::decode("snapshot", &snapshot.state)?)?;
    let of_rows = rows.iter().flat_map(|rows| rows.archive.files());
    Ok(of_rows.chain(key_index.files()).chain(closed.files()).cloned().collect())
}

/// `RunFile::seals` of those of them that belong to the key index and to closed days.
pub fn file_seals(snapshot: &Snapshot) -> Result<BTreeMap<Arc<str>, Vec<u32>>, SnapshotError> {
    let Parts { key_index, closed, .. } = Parts::decode(&codec::decode("snapshot", &snapshot.state)?)?;
    Ok(key_index.seals().chain(closed.seals()).collect())
}

/// `None`: it began on emptied tiers, and lacks the partition's earlier rows.
pub fn counted_rows(snapshot: &Snapshot) -> Result<Option<u64>, SnapshotError> {
    let body = Parts::decode(&codec::decode("snapshot", &snapshot.state)?)?.body;
    Ok(Some(body.rows).filter(|_| !body.ledger.lacks_first_rows()))
}

/// What a snapshot has counted.
pub fn applied(snapshot: &Snapshot) -> Result<Applied, SnapshotError> {
    Ok(Parts::decode(&codec::decode("snapshot", &snapshot.state)?)?.body.applied)
}

/// What a snapshot has of pushed rows. Times are Unix milliseconds.
pub struct CountedPushes {
    pub applied: Applied,
    /// Requests up to then may be counted and forgotten.
    pub keys_pruned_ms: i64,
    /// It has all rows that were acknowledged by then.
    pub until_ms: i64,
}

pub fn counted_pushes(snapshot: &Snapshot) -> Result<CountedPushes, SnapshotError> {
    let Body { applied, keys_pruned_ms, watermarks, .. } =
        Parts::decode(&codec::decode("snapshot", &snapshot.state)?)?.body;
    Ok(CountedPushes { applied, keys_pruned_ms, until_ms: watermarks.pushed_until_ms() })
}

/// For a snapshot that has results, but none of their rows.
fn archive_after(fold: &Fold, as_of_day: Day) -> Archive {
    let latest = fold.blocks().map(|block| block.day).fold(as_of_day, Day::max);
    Archive::beginning(latest.saturating_add(1))
}

/// The arguments of `encode`.
pub type DecodedSnapshot = (ChunkPosition, Result<SinkCheckpoints, String>, Watermarks, AggregateState);

/// The inverse of `encode`.
pub fn decode(catalog: &Catalog, bytes: &[u8]) -> Result<DecodedSnapshot, SnapshotError> {
    let header: SnapshotHeader = codec::decode("snapshot", bytes)?;
    let parts = Parts::decode(&header)?;
    let Parts { mut checkpoints, removed, rows, key_index, closed, body, doubts, receipts, zones, .. } = parts;
    let is_changed = header.definitions != catalog.fingerprint();
    if is_changed && rows.is_none() {
        return Err(SnapshotError::OtherDefinitions);
    }
    let Pending { file_days, deferred, uncomputed, erasure } = parts.pending;
    let UnsentDefinitions { unpublished, anew } = parts.publication;
    let tables = rows.as_ref().map_or_else(|| Fold::new(catalog).tables(), |rows: &Rows| rows.tables.clone());
    let is_gone = |table: &MetricTableId| !catalog.is_in_force(*table) && !unpublished.contains(table);
    // One that is gone may be staged again by now. It begins from scratch, since its closed days are given up.
    let gone: Vec<MetricTableId> = tables.iter().flatten().copied().filter(is_gone).collect();
    let (mut fold, new) = Fold::restore(catalog, body.fold, &tables, &gone).ok_or(SnapshotError::Contradiction)?;
    for (checkpoint, anew) in checkpoints.iter_mut().flatten().zip(anew) {
        let Some(checkpoint) = checkpoint else { continue };
        let come = new.iter().chain(&unpublished).filter(|table| catalog.is_in_force(**table));
        checkpoint.anew = come.chain(&gone).chain(&anew).copied().collect::<BTreeSet<_>>().into_iter().collect();
        checkpoint.dirty.retain(|block| !is_changed || catalog.is_in_force(block.table));
    }
    (fold.removals, fold.uncomputed) = (Removals::after(removed), uncomputed);
    let retractions = parts.row_doubts.restore(catalog, &mut fold.zones);
    let as_of_day = catalog.calendar().day_of(body.watermarks.as_of_ms().saturating_mul(1_000));
    let ((archive, mut replaced), backfill) = match rows {
        Some(rows) => (Archive::restore(catalog, (rows.archive, file_days)), rows.backfill),
        None if body.rows == 0 => Default::default(),
        None => ((archive_after(&fold, as_of_day), Default::default()), Backfill::default()),
    };
    let (closed, of_dropped_metrics) = ClosedDays::restore(catalog, closed);
    let (key_index, of_dropped_tables) =
        KeyIndex::restore(catalog, (key_index, deferred, doubts)).ok_or(SnapshotError::Contradiction)?;
    replaced.add(of_dropped_metrics.into_iter().chain(of_dropped_tables));
    let mut state = AggregateState {
        fold,
        ledger: body.ledger.taken_over(&body.applied),
        applied: body.applied,
        tables: body.tables,
        keys_pruned_ms: body.keys_pruned_ms,
        uncertain_requests: body.uncertain_requests,
        rows: body.rows,
        archive,
        backfill,
        retractions,
        unpublished,
        key_index,
        receipts,
        closed,
        replaced,
        erasure,
        cluster_version: parts.cluster_version,
        marks: parts.marks,
        skipped: parts.skipped,
        views: parts.views.without_dropped(catalog),
        undo: parts.undo.restored(catalog),
        ..AggregateState::new(catalog)
    };
    for (name, lost) in state.closed.lost() {
        state.unreadable.add(name.clone(), lost.reason.clone());
    }
    // Files of earlier forms count the deleted keys of all partitions.
    if header.form <= FORM_WITHOUT_PENDING {
        doubt_erasure(&mut state);
    }
    state.begin_metrics(catalog, &new);
    if checkpoints.is_ok() && state.follow_rules(catalog, &EarlierRules::new(zones, catalog), &new, as_of_day) {
        checkpoints = Ok(SinkCheckpoints::default());
    }
    Ok((body.position, checkpoints, body.watermarks, state))
}

#[cfg(test)]
#[path = "snapshot_tests.rs"]
mod tests;
