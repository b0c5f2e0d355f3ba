//! The parts of a snapshot, and the forms in which releases have stored them. Pure.
//!
//! Invariant: every form that was ever written is read. What a form does not have is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::block::MetricTableId;
use holdfast_model::catalog::Catalog;
use holdfast_model::codec::{self, CodecError};
use holdfast_model::format::sections::{SectionTag, Sections};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::SourceId;
use holdfast_model::omitted_days::OmittedDays;
use holdfast_tiers::SINKS;
use holdfast_tiers::archive::RowDays;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::snapshot::{ChunkPosition, SinkCheckpoints, SnapshotError};
use super::watermarks::Watermarks;
use crate::archive::ArchiveSnapshot;
use crate::archive::backfill::Backfill;
use crate::archive::retractions::{DoubtedPlaces, Retractions};
use crate::closed_days::ClosedDaysSnapshot;
use crate::fold::FoldSnapshot;
use crate::fold::other_times::OtherTimes;
use crate::fold::removals::RemovedDays;
use crate::fold::uncomputed::UncomputedRows;
use crate::fold::zone_ledger::{MisreadTables, ZoneLedger, ZoneLedgerSnapshot};
use crate::key_index::{DeferredSnapshot, DoubtsSnapshot, KeyIndexSnapshot};
use crate::state::awaited_marks::AwaitedMarks;
use crate::state::erasure::Erasure;
use crate::state::gap_ledger::GapLedger;
use crate::state::receipts::{BodyDigests, Receipts};
use crate::state::skipped_requests::SkippedRequests;
use crate::state::undo_log::UndoLogs;
use crate::state::view_tables::ViewTables;

/// From 0.3.0 on, each cluster version has one form. So an owner that is behind waits, and takes no snapshot for damaged.
pub(super) const fn form_of(version: ClusterVersion) -> u32 {
    version.0 + FORMS_BEFORE_VERSIONS
}
const FORMS_BEFORE_VERSIONS: u32 = 10;

/// The snapshot's number, then `Parts` in their order and sections, compressed by zstd. A new part is a section.
pub(super) const FORM: u32 = form_of(ClusterVersion::NEWEST);
const FORM_WITH_SECTIONS: u32 = form_of(ClusterVersion::SECTIONS);
const FORM_WITHOUT_SECTIONS: u32 = form_of(ClusterVersion::POSITIONAL);
/// Every sink got all days.
const FORM_WITHOUT_OMISSIONS: u32 = 14;
/// It had the filters of all keys, since their files had none.
const FORM_WITH_ALL_FILTERS: u32 = 13;
/// Time zones had the rules of `zone_rules::FIRST_VERSION`.
const FORM_WITHOUT_ZONES: u32 = 12;
/// No key had a change log, and no request a digest.
const FORM_WITHOUT_DOUBTS: u32 = 11;
pub(super) const FORM_WITHOUT_PENDING: u32 = 10;
pub(super) const FORM_UNCOMPRESSED: u32 = 9;
/// Snapshots had no number, and no `UnsentDefinitions`.
const FORM_WITHOUT_NUMBER: u32 = 8;
/// All days were in memory.
const FORM_WITHOUT_CLOSED: u32 = 7;
/// No row replaced another.
const FORM_WITHOUT_KEY_INDEX: u32 = 6;
/// There was no archive.
const FORM_WITHOUT_ROWS: u32 = 5;
/// There was no cold tier, and nothing was removed.
const FORM_TWO_SINKS: u32 = 4;
/// The reason why the state is withheld permanently stands before the body. A release that does not know this form rejects it, and so does not
/// take the state for complete.
pub(super) const FORM_WITHHELD: u32 = 3;
/// The body alone: releases that wrote this form saved no sink checkpoints.
const FORM_BARE: u32 = 2;

const RETRACTIONS: SectionTag<DoubtedPlaces> = SectionTag::required(30);
const MISREAD_TABLES: SectionTag<MisreadTables> = SectionTag::required(31);
const OTHER_TIMES: SectionTag<OtherTimes> = SectionTag::required(32);

/// What a snapshot with sections knows of doubts about its tables' rows.
#[derive(Default)]
pub(super) struct RowDoubts {
    pub retractions: DoubtedPlaces,
    pub misread_tables: MisreadTables,
    pub other_times: OtherTimes,
}

impl RowDoubts {
    pub fn put(&self, sections: &mut Sections) {
        sections.put(RETRACTIONS, &self.retractions);
        sections.put(MISREAD_TABLES, &self.misread_tables);
        sections.put(OTHER_TIMES, &self.other_times);
    }

    /// Hands `zones` its part.
    pub fn restore(self, catalog: &Catalog, zones: &mut ZoneLedger) -> Retractions {
        zones.misread_tables = self.misread_tables;
        zones.other_times = self.other_times;
        Retractions::restore(catalog, self.retractions)
    }

    fn take(sections: &mut Sections) -> Result<Self, CodecError> {
        Ok(Self {
            retractions: sections.take(RETRACTIONS)?,
            misread_tables: sections.take(MISREAD_TABLES)?,
            other_times: sections.take(OTHER_TIMES)?,
        })
    }
}

pub(super) const AWAITED_MARKS: SectionTag<AwaitedMarks> = SectionTag::required(40);
pub(super) const SKIPPED_REQUESTS: SectionTag<SkippedRequests> = SectionTag::required(41);
pub(super) const BODY_DIGESTS: SectionTag<BodyDigests> = SectionTag::ignorable(42);
pub(super) const VIEW_TABLES: SectionTag<ViewTables> = SectionTag::required(50);
pub(super) const UNDO_LOGS: SectionTag<UndoLogs> = SectionTag::ignorable(51);

/// Decoded first: only then is it known how to decode the rest.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    pub form: u32,
    pub definitions: u64,
    #[serde(with = "codec::byte_string")]
    pub body: Bytes,
}

pub(super) struct Parts {
    /// An error is the reason why the state is withheld permanently.
    pub checkpoints: Result<SinkCheckpoints, String>,
    pub removed: RemovedDays,
    /// `None`: there was no archive.
    pub rows: Option<Rows>,
    pub key_index: KeyIndexSnapshot,
    pub closed: ClosedDaysSnapshot,
    pub body: Body<'static>,
    pub publication: UnsentDefinitions,
    pub pending: Pending,
    pub doubts: DoubtsSnapshot,
    pub receipts: Receipts,
    pub marks: AwaitedMarks,
    pub skipped: SkippedRequests,
    pub views: ViewTables,
    pub undo: UndoLogs,
    pub zones: Option<ZoneLedgerSnapshot>,
    pub row_doubts: RowDoubts,
    pub cluster_version: ClusterVersion,
}

/// The rows that were counted, and the metric tables that have them.
#[derive(Serialize, Deserialize)]
pub(super) struct Rows {
    pub tables: Vec<Vec<MetricTableId>>,
    pub archive: ArchiveSnapshot,
    pub backfill: Backfill,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Body<'a> {
    pub position: ChunkPosition,
    pub watermarks: Watermarks,
    pub applied: Applied,
    pub ledger: GapLedger,
    pub tables: BTreeMap<SourceId, Arc<str>>,
    pub keys_pruned_ms: i64,
    pub uncertain_requests: u64,
    pub rows: u64,
    pub fold: FoldSnapshot<'a>,
}

/// What sinks have not heard of changed definitions.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct UnsentDefinitions {
    pub unpublished: BTreeSet<MetricTableId>,
    /// Of each sink's checkpoint.
    pub anew: [Vec<MetricTableId>; SINKS.len()],
}

/// What is still to be counted, or to be removed.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Pending {
    /// Of each file of the archive: they tell when its rows expire.
    pub file_days: Vec<RowDays>,
    pub deferred: DeferredSnapshot,
    pub uncomputed: UncomputedRows,
    pub erasure: Erasure,
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    codec::from_bytes("snapshot", bytes)
}

impl Parts {
    fn of(checkpoints: Result<SinkCheckpoints, String>, body: Body<'static>) -> Self {
        let (removed, key_index, closed, publication, pending, doubts, receipts) = Default::default();
        Self {
            checkpoints,
            removed,
            rows: None,
            key_index,
            closed,
            body,
            publication,
            pending,
            doubts,
            receipts,
            zones: None,
            row_doubts: RowDoubts::default(),
            marks: AwaitedMarks::default(),
            skipped: SkippedRequests::default(),
            views: ViewTables::default(),
            undo: UndoLogs::default(),
            cluster_version: ClusterVersion::POSITIONAL,
        }
    }

    pub fn decode(header: &SnapshotHeader) -> Result<Self, SnapshotError> {
        let stored = &header.body[..];
        let numbered = stored.get(size_of::<u64>()..).unwrap_or_default();
        let unpacked = || zstd::decode_all(numbered).map_err(|error| CodecError::malformed("snapshot", error));
        Ok(match header.form {
            FORM_BARE => Self::of(Ok(SinkCheckpoints::default()), read(stored)?),
            FORM_WITHHELD => read(stored).map(|(reason, body)| Self::of(Err(reason), body))?,
            FORM_TWO_SINKS => {
                read(stored).map(|([hot, cache], body): ([_; 2], _)| Self::of(Ok([hot, cache, None]), body))?
            }
            FORM_WITHOUT_ROWS => {
                let (checkpoints, removed, body) = read(stored)?;
                Self { removed, ..Self::of(Ok(checkpoints), body) }
            }
            FORM_WITHOUT_KEY_INDEX => {
                let (checkpoints, removed, rows, body) = read(stored)?;
                Self { removed, rows: Some(rows), ..Self::of(Ok(checkpoints), body) }
            }
            FORM_WITHOUT_CLOSED => {
                let (checkpoints, removed, rows, key_index, body) = read(stored)?;
                let key_index = KeyIndexSnapshot::of_earlier(key_index);
                Self { removed, rows: Some(rows), key_index, ..Self::of(Ok(checkpoints), body) }
            }
            FORM_WITHOUT_NUMBER => {
                let (checkpoints, removed, rows, key_index, closed, body) = read(stored)?;
                let key_index = KeyIndexSnapshot::of_earlier(key_index);
                Self { removed, rows: Some(rows), key_index, closed, ..Self::of(Ok(checkpoints), body) }
            }
            FORM_UNCOMPRESSED | FORM_WITHOUT_PENDING => {
                let (checkpoints, removed, rows, key_index, closed, body, publication) =
                    if header.form == FORM_UNCOMPRESSED { read(numbered)? } else { read(&unpacked()?)? };
                let key_index = KeyIndexSnapshot::of_earlier(key_index);
                Self { removed, rows: Some(rows), key_index, closed, publication, ..Self::of(Ok(checkpoints), body) }
            }
            FORM_WITHOUT_DOUBTS..=FORM_WITH_ALL_FILTERS => {
                Self::with_pending(header.form, &unpacked()?, KeyIndexSnapshot::of_earlier)?
            }
            FORM_WITHOUT_OMISSIONS..=FORM => Self::with_pending(header.form, &unpacked()?, std::convert::identity)?,
            found => return Err(SnapshotError::Form { found }),
        })
    }

    /// `K`: the key index as this form has it.
    fn with_pending<K: DeserializeOwned>(
        form: u32,
        bytes: &[u8],
        convert: fn(K) -> KeyIndexSnapshot,
    ) -> Result<Self, CodecError> {
        let mut sections = Sections::default();
        let none = <[OmittedDays; SINKS.len()]>::default();
        let (parts, (doubts, receipts), zones, omitted) = match form {
            FORM_WITHOUT_DOUBTS => (read(bytes)?, Default::default(), None, none),
            FORM_WITHOUT_ZONES => read(bytes).map(|(parts, pushed)| (parts, pushed, None, none))?,
            FORM_WITH_SECTIONS.. => {
                let ((parts, pushed, zones, omitted), stored) = read(bytes)?;
                sections = stored;
                (parts, pushed, Some(zones), omitted)
            }
            FORM_WITHOUT_SECTIONS => {
                read(bytes).map(|(parts, pushed, zones, omitted)| (parts, pushed, Some(zones), omitted))?
            }
            _ => read(bytes).map(|(parts, pushed, zones)| (parts, pushed, Some(zones), none))?,
        };
        let (checkpoints, removed, rows, key_index, closed, body, publication, pending) = parts;
        let mut checkpoints: SinkCheckpoints = checkpoints;
        for (checkpoint, omitted) in checkpoints.iter_mut().zip(omitted) {
            if let Some(checkpoint) = checkpoint {
                checkpoint.omitted = omitted;
            }
        }
        let (checkpoints, rows, key_index) = (Ok(checkpoints), Some(rows), convert(key_index));
        let cluster_version = ClusterVersion(form.max(FORM_WITHOUT_SECTIONS) - FORMS_BEFORE_VERSIONS);
        let row_doubts = RowDoubts::take(&mut sections)?;
        let marks = sections.take(AWAITED_MARKS)?;
        let skipped = sections.take(SKIPPED_REQUESTS)?;
        let mut receipts: Receipts = receipts;
        receipts.bodies = sections.take(BODY_DIGESTS)?;
        let views = sections.take(VIEW_TABLES)?;
        let undo = sections.take(UNDO_LOGS)?;
        sections.finish()?;
        Ok(Self {
            checkpoints,
            removed,
            rows,
            key_index,
            closed,
            body,
            publication,
            pending,
            doubts,
            receipts,
            zones,
            row_doubts,
            marks,
            skipped,
            views,
            undo,
            cluster_version,
        })
    }
}
