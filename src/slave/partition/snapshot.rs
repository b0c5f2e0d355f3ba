//! The stored form of a partition's snapshot: what is counted, and up to which chunk. Pure.
//!
//! Invariant: a snapshot is used only if it is whole. Metrics that it has and that are still defined go on with it; others begin with the
//! archive's rows. One without an archive is used only with its own definitions; else the state is computed again from the chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::aggregate_state::AggregateState;
use super::gap_ledger::GapLedger;
use super::watermarks::Watermarks;
use crate::model::applied::Applied;
use crate::model::block::MetricTableId;
use crate::model::catalog::Catalog;
use crate::model::codec::{self, CodecError};
use crate::model::id::{SourceId, Tip};
use crate::slave::archive::backfill::Backfill;
use crate::slave::archive::{Archive, ArchiveSnapshot};
use crate::slave::closed_days::{ClosedDays, ClosedDaysSnapshot};
use crate::slave::emission::events::SinkCheckpoint;
use crate::slave::fold::removals::{Removals, RemovedDays};
use crate::slave::fold::{Fold, FoldSnapshot};
use crate::slave::upserts::{Upserts, UpsertsSnapshot};
use crate::tiers::SINKS;

/// Grows with every change of the form; frames have a version of their own. The snapshot's number, the sink checkpoints, the removed days,
/// `Rows`, the latest rows of keys and the closed days stand before the body, and `Publication` behind it. All but the number is
/// compressed by zstd.
const FORM: u32 = 10;
const FORM_UNCOMPRESSED: u32 = 9;
/// Snapshots had no number, and no `Publication`.
const FORM_WITHOUT_NUMBER: u32 = 8;
/// All days were in memory.
const FORM_WITHOUT_CLOSED: u32 = 7;
/// No row replaced another.
const FORM_WITHOUT_UPSERTS: u32 = 6;
/// There was no archive.
const FORM_WITHOUT_ROWS: u32 = 5;
/// There was no cold tier, and nothing was removed.
const FORM_TWO_SINKS: u32 = 4;
/// The body alone: releases that wrote this form saved no sink checkpoints.
const FORM_BARE: u32 = 2;
/// The reason why the state is withheld for good stands before the body. A release that does not know this form rejects it, and so does not
/// take the state for complete.
const FORM_WITHHELD: u32 = 3;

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

/// The rows that were counted, and the metric tables that have them.
#[derive(Serialize, Deserialize)]
struct Rows {
    tables: Vec<Vec<MetricTableId>>,
    archive: ArchiveSnapshot,
    backfill: Backfill,
}

/// What sinks have not heard of changed definitions.
#[derive(Default, Serialize, Deserialize)]
struct Publication {
    unpublished: BTreeSet<MetricTableId>,
    /// Of each sink's checkpoint.
    anew: [Vec<MetricTableId>; SINKS.len()],
}

/// Decoded first: only then is it known how to decode the body.
#[derive(Serialize, Deserialize)]
struct SnapshotHeader {
    form: u32,
    definitions: u64,
    #[serde(with = "codec::byte_string")]
    body: Bytes,
}

#[derive(Serialize, Deserialize)]
struct Body {
    position: ChunkPosition,
    watermarks: Watermarks,
    applied: Applied,
    ledger: GapLedger,
    tables: BTreeMap<SourceId, Arc<str>>,
    keys_pruned_ms: i64,
    uncertain_requests: u64,
    rows: u64,
    fold: FoldSnapshot,
}

/// Where the number stands: behind the frame's version, the form, the definitions and the body's length.
const NUMBER_AT: usize = 1 + 4 + 8 + 8;

/// The number that the owner gave a snapshot; 0: it has none. A state that is withheld for good is the last that an owner saves.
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

/// `number`: greater than those that this owner gave before. `checkpoints`: an error is the reason why the state is withheld for good.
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
            let (archive, backfill) = (state.archive.snapshot(), state.backfill.clone());
            let rows = Rows { tables: state.fold.tables(), archive, backfill };
            let upserts = state.upserts.snapshot(catalog);
            let (removed, closed) = (state.fold.removals.removed(), state.closed.snapshot());
            let anew = checkpoints.each_ref().map(|sink| sink.iter().flat_map(|it| it.anew.clone()).collect());
            let publication = Publication { unpublished: state.unpublished.clone(), anew };
            let parts = codec::to_bytes(&(checkpoints, removed, rows, upserts, closed, body, publication));
            let parts = zstd::bulk::compress(&parts, ZSTD_LEVEL).expect("compressing in memory does not fail");
            (FORM, [number.to_le_bytes().as_slice(), &parts].concat())
        }
        Err(reason) => (FORM_WITHHELD, codec::to_bytes(&(reason, body))),
    };
    codec::encode(&SnapshotHeader { form, definitions: catalog.fingerprint(), body: body.into() }).into()
}

/// The arguments of `encode`.
pub type DecodedSnapshot = (ChunkPosition, Result<SinkCheckpoints, String>, Watermarks, AggregateState);

/// The inverse of `encode`.
pub fn decode(catalog: &Catalog, bytes: &[u8]) -> Result<DecodedSnapshot, SnapshotError> {
    let header: SnapshotHeader = codec::decode("snapshot", bytes)?;
    let forms_with_rows = [FORM, FORM_UNCOMPRESSED, FORM_WITHOUT_NUMBER, FORM_WITHOUT_CLOSED, FORM_WITHOUT_UPSERTS];
    let others = [FORM_WITHOUT_ROWS, FORM_TWO_SINKS, FORM_BARE, FORM_WITHHELD];
    if !forms_with_rows.iter().chain(&others).any(|form| *form == header.form) {
        return Err(SnapshotError::Form { found: header.form });
    }
    let is_changed = header.definitions != catalog.fingerprint();
    if is_changed && !forms_with_rows.contains(&header.form) {
        return Err(SnapshotError::OtherDefinitions);
    }
    let (mut removed, mut rows, mut upserts) = (RemovedDays::new(), None, UpsertsSnapshot::default());
    let (mut closed, mut publication) = (ClosedDaysSnapshot::default(), Publication::default());
    let (mut checkpoints, body): (_, Body) = match header.form {
        FORM_WITHHELD => codec::from_bytes("snapshot", &header.body).map(|(reason, body)| (Err(reason), body))?,
        FORM_BARE => (Ok(SinkCheckpoints::default()), codec::from_bytes("snapshot", &header.body)?),
        FORM_TWO_SINKS => {
            let ([hot, cache], body) = codec::from_bytes("snapshot", &header.body)?;
            (Ok([hot, cache, None]), body)
        }
        FORM_WITHOUT_ROWS => {
            let (checkpoints, days, body) = codec::from_bytes("snapshot", &header.body)?;
            removed = days;
            (Ok(checkpoints), body)
        }
        FORM_WITHOUT_UPSERTS => {
            let (checkpoints, days, found, body) = codec::from_bytes("snapshot", &header.body)?;
            (removed, rows) = (days, Some(found));
            (Ok(checkpoints), body)
        }
        FORM_WITHOUT_CLOSED => {
            let (checkpoints, days, found, latest, body) = codec::from_bytes("snapshot", &header.body)?;
            (removed, rows, upserts) = (days, Some(found), latest);
            (Ok(checkpoints), body)
        }
        FORM_WITHOUT_NUMBER => {
            let (checkpoints, days, found, latest, states, body) = codec::from_bytes("snapshot", &header.body)?;
            (removed, rows, upserts, closed) = (days, Some(found), latest, states);
            (Ok(checkpoints), body)
        }
        form => {
            let mut parts = header.body.slice(size_of::<u64>().min(header.body.len())..);
            if form == FORM {
                parts = zstd::decode_all(&*parts).map_err(|error| CodecError::malformed("snapshot", error))?.into();
            }
            let (checkpoints, days, found, latest, states, body, last) = codec::from_bytes("snapshot", &parts)?;
            (removed, rows, upserts, closed, publication) = (days, Some(found), latest, states, last);
            (Ok(checkpoints), body)
        }
    };
    let Publication { unpublished, anew } = publication;
    let tables = rows.as_ref().map_or_else(|| Fold::new(catalog).tables(), |rows: &Rows| rows.tables.clone());
    let is_gone = |table: &MetricTableId| !catalog.is_in_force(*table) && !unpublished.contains(table);
    // One that is gone may be staged again by now. It begins anew, since its closed days are given up.
    let gone: Vec<MetricTableId> = tables.iter().flatten().copied().filter(is_gone).collect();
    let (mut fold, new) = Fold::restore(catalog, body.fold, &tables, &gone).ok_or(SnapshotError::Contradiction)?;
    for (checkpoint, anew) in checkpoints.iter_mut().flatten().zip(anew) {
        let Some(checkpoint) = checkpoint else { continue };
        let come = new.iter().chain(&unpublished).filter(|table| catalog.is_in_force(**table));
        checkpoint.anew = come.chain(&gone).chain(&anew).copied().collect::<BTreeSet<_>>().into_iter().collect();
        checkpoint.dirty.retain(|block| !is_changed || catalog.is_in_force(block.table));
    }
    fold.removals = Removals::after(removed);
    let (mut archive, backfill) = match rows {
        Some(rows) => (Archive::restore(catalog, rows.archive), rows.backfill),
        None if body.rows == 0 => Default::default(),
        None => {
            let as_of_day = catalog.calendar().day_of(body.watermarks.as_of_ms().saturating_mul(1_000));
            let latest = fold.blocks().map(|block| block.day).max().unwrap_or(as_of_day).max(as_of_day);
            (Archive::beginning(latest.saturating_add(1)), Backfill::default())
        }
    };
    let (closed, unneeded) = ClosedDays::restore(catalog, closed);
    archive.drop_files(unneeded);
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
        unpublished,
        upserts: Upserts::restore(catalog, upserts).ok_or(SnapshotError::Contradiction)?,
        closed,
        is_rewritten: false,
    };
    state.begin_metrics(catalog, &new);
    Ok((body.position, checkpoints, body.watermarks, state))
}

#[cfg(test)]
#[path = "snapshot_tests.rs"]
mod tests;
