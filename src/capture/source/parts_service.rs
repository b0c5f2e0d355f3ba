//! What all steps of a source's work share: its settings and connections, and the report of its state.
//!
//! Invariant: it imports none of those steps.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use anyhow::Context;
use holdfast_model::cluster_id::ClusterId;
use holdfast_model::id::Epoch;
use holdfast_model::mode::Tier;
use holdfast_model::position::Position;
use holdfast_model::report::RowsWithoutOwner;
use holdfast_model::zone::Tz;
use holdfast_rpc::message::DirectGates;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::metrics::{Metrics, SourceLabel};
use holdfast_tiers::TierError;
use holdfast_tiers::join_index::folder_service::{JoinFolder, SourceJoinFiles};
use holdfast_tiers::mq::Mq;
use serde::Serialize;
use tokio::sync::watch;
use tracing::warn;

use super::beside_log_service::BesideLog;
use super::known_tables::{KnownTables, ReadingProgress};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::cascade::rule::CascadeRule;
use crate::checkpoint::CheckpointStore;
use crate::compare::counted_service::CountedSide;
use crate::join::JoinLimits;
use crate::join::erased_owners::ErasedOwners;
use crate::kept::layout::RowKey;
use crate::log_owner::LogOwner;
use crate::position::LogPlace;
use crate::rows::captured_table::{CapturedTable, SchemaChoice};
use crate::rows::notable::UNREADABLE_ROW;
use crate::rows::row_buffer::{Archiver, RowBuffer};
use crate::settings::Settings;
use crate::source_settings::SourceSettings;

/// Everything that a source needs to run.
#[derive(Clone)]
pub struct CaptureParts {
    pub source: SourceSettings,
    pub password: Option<String>,
    pub tables: Vec<CapturedTable>,
    pub settings: Arc<Settings>,
    pub partitions: u16,
    /// Epoch of the task's assignment. The masters refuse checkpoints of lower epochs.
    pub epoch: Epoch,
    /// The masters may choose it after the capture has begun.
    pub cluster: Arc<OnceLock<ClusterId>>,
    pub mq: Arc<dyn Mq>,
    /// Receive the batches that mq refuses. `None`: such batches wait for mq.
    pub gates: Option<Arc<dyn DirectGates>>,
    pub checkpoints: Arc<dyn CheckpointStore>,
    pub clock: Clock,
    pub metrics: Metrics,
    /// By `[[table]]`: the zone in which the source's `datetime` values were read so far. Empty for a new source.
    pub known_zones: BTreeMap<String, String>,
    /// Empty at the start.
    pub known: KnownTables,
    /// Likewise.
    pub beside: Arc<BesideLog>,
    /// `None`: nothing is verified, and a table that is read again begins from scratch.
    pub counted: Option<CountedSide>,
    /// `None`: no table can inherit, or have its rows kept.
    pub join_folder: Option<Arc<JoinFolder>>,
}

impl CaptureParts {
    pub fn log_owner(&self) -> LogOwner {
        LogOwner { epoch: self.epoch, cluster: self.cluster.get().copied() }
    }

    /// The name under which the table's rows are published.
    pub fn stream(&self, captured: &CapturedTable) -> String {
        format!("{}/{}", self.source.name, captured.stream())
    }

    pub fn buffer(&self, captured: &CapturedTable) -> RowBuffer {
        // The join says which partition a row is in.
        let partitions = if captured.table.inherits() { 1 } else { self.partitions };
        RowBuffer::new(captured.unjoined(), partitions, self.zone(captured))
            .of_source(&self.source.name)
            .with_zero_dates(captured.zero_dates)
            .with_archiver(self.archiver(captured))
            .marking_values(self.known.get(&captured.table.name).reading.is_some_and(|it| it.marks_values))
    }

    /// Earlier releases cannot count such marks. A comparison would take an archived row's away, and joins and cascades have none.
    pub fn can_mark_values(&self, captured: &CapturedTable) -> bool {
        let has_sections =
            |counted: &CountedSide| counted.owners.router.directories.borrow().cluster_version.has_sections();
        self.counted.as_ref().is_some_and(has_sections)
            && captured.table.history.archived_after_days().is_none()
            && !self.is_linked(captured)
    }

    pub fn archiver(&self, captured: &CapturedTable) -> Archiver {
        let archives_joined = |it: &CapturedTable| it.table.history.archives() && self.is_joined(it);
        match () {
            () if archives_joined(captured) => Archiver::Join,
            () if self.tables.iter().any(archives_joined) => Archiver::BufferBesideJoin,
            () => Archiver::Buffer,
        }
    }

    /// Without the tenants that are parked.
    pub fn followed(&self, captured: &CapturedTable) -> CapturedTable {
        let parked = self.known.get(&captured.table.name).part().map(|part| part.parked.clone());
        captured.with_schemas(parked.map_or(SchemaChoice::All, SchemaChoice::Except))
    }

    pub fn index_of(&self, table: &str) -> Option<usize> {
        self.tables.iter().position(|captured| *captured.table.name == *table)
    }

    /// Both by their index in `tables`.
    pub fn parent_of(&self, child: usize) -> Option<usize> {
        self.tables.iter().position(|parent| self.tables[child].inherits_from(parent))
    }

    /// Is it the child or the parent of a join?
    pub fn is_joined(&self, captured: &CapturedTable) -> bool {
        captured.table.inherits() || self.tables.iter().any(|heir| heir.inherits_from(captured))
    }

    /// Is it part of a join, or the child of a cascade?
    pub fn is_linked(&self, captured: &CapturedTable) -> bool {
        self.is_joined(captured) || self.known.get(&captured.table.name).found_actions.cascade.is_some()
    }

    /// Its changes cannot be completed from a part of its rows, so all are read before the log is followed.
    pub fn needs_snapshot(&self, captured: &CapturedTable) -> bool {
        let known = self.known.get(&captured.table.name);
        self.is_linked(captured) || known.found_kept_key.is_some() && known.cannot_be_filled
    }

    /// The key by which its rows are kept now.
    pub fn kept_key(&self, captured: &CapturedTable) -> Option<RowKey> {
        self.known.get(&captured.table.name).reading?.kept_key.filter(|_| !self.is_parked(captured))
    }

    pub fn join_files(&self) -> anyhow::Result<SourceJoinFiles> {
        Ok(self.join_folder.as_ref().context("the node has no folder for it")?.of_source(&self.source.name, self.epoch))
    }

    pub fn join_limits(&self) -> JoinLimits {
        let indexes = |captured: &CapturedTable| {
            let keeps_rows = self.kept_key(captured).or(self.known.get(&captured.table.name).found_kept_key).is_some();
            usize::from(captured.table.inherits()) + usize::from(keeps_rows)
        };
        self.settings.join_limits(self.tables.iter().map(indexes).sum())
    }

    pub fn erased_owners(&self) -> ErasedOwners {
        let known = |counted: &CountedSide| ErasedOwners::new(&counted.owners.router.directories.borrow().deleted_keys);
        self.counted.as_ref().map(known).unwrap_or_default()
    }

    /// For reports, while the log is followed.
    pub fn following_state(&self) -> &'static str {
        if self.known.has_pending() { "snapshot" } else { "following" }
    }

    pub fn is_parked(&self, captured: &CapturedTable) -> bool {
        self.known.get(&captured.table.name).trouble.is_some()
    }

    /// What capture does for the foreign key from this table to its parent.
    pub fn cascade(&self, captured: &CapturedTable) -> Option<CascadeRule> {
        self.known.get(&captured.table.name).reading?.cascade.filter(|_| !self.is_parked(captured))
    }

    /// Without a snapshot, the database has rows that never counted.
    pub fn can_verify(&self) -> bool {
        self.source.snapshot && self.counted.is_some()
    }

    /// The zone of the table's `datetime` values, which carry none. It stays until the source or the table sets another.
    pub fn zone(&self, captured: &CapturedTable) -> Tz {
        let known = self.source.datetime_zone.as_ref().or_else(|| self.known_zones.get(&*captured.table.name));
        known.and_then(|zone| Tz::of_name_with_rules(zone)).unwrap_or(captured.table.zone)
    }

    /// By the name of the `[[table]]`.
    pub fn zones(&self) -> BTreeMap<String, String> {
        let zone = |captured: &CapturedTable| (captured.table.name.to_string(), self.zone(captured).name_with_rules());
        self.tables.iter().map(zone).collect()
    }
}

/// The state of a source, for status pages and incidents.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct CaptureReport {
    pub source: String,
    /// `loading`, `taking back`, `snapshot`, `following`, `moving`, `passing`, `pausing`, `stopped` or `ended`.
    pub state: &'static str,
    /// Why the source backs off or is blocked, and what to do.
    pub reason: Option<String>,
    /// The tier whose error makes it back off.
    #[serde(skip)]
    pub failing_tier: Option<Tier>,
    /// Set in the state `stopped`.
    #[serde(skip)]
    pub blocked_by: Option<BlockingError>,
    /// Rows read since this process started.
    pub changes: u64,
    /// By the present names of the tables that are being read beside the log.
    pub readings: BTreeMap<String, ReadingProgress>,
    /// The last row with a value that cannot be read: table, key, column and why. Answers state such rows as missing.
    pub unreadable: Option<String>,
    /// Why the source goes on without some of its tables, or without the primary's time.
    pub parked: Option<String>,
    /// The server is a replica whose lag cannot be read. `None`: not known yet.
    #[serde(skip)]
    pub is_lag_hidden: Option<bool>,
    pub rows_without_owner: RowsWithoutOwner,
    /// The server keeps too much log for this source.
    pub log_warning: Option<String>,
    /// What a verification has found within the last minute.
    pub differed: Option<String>,
    /// mq has every change up to here.
    #[serde(skip)]
    pub position: Position,
    #[serde(skip)]
    pub place: LogPlace,
    /// Everything that the database had committed by this time was read (Unix milliseconds).
    pub at_ms: i64,
    /// Batches that mq has not acknowledged.
    pub in_flight: usize,
}

/// A reading has got so many rows from the database.
pub fn note_fetched(
    parts: &CaptureParts,
    report: &watch::Sender<CaptureReport>,
    rows: u64,
    unreadable: Option<String>,
) {
    parts.metrics.changes_ingested.get_or_create(&SourceLabel { source: parts.source.name.clone() }).inc_by(rows);
    unreadable.iter().for_each(|row| warn!(row, "{UNREADABLE_ROW}"));
    report.send_modify(|report| {
        report.changes += rows;
        report.unreadable = unreadable.or(report.unreadable.take());
    });
}

/// How the source reacts to the failure of a tier.
pub fn tier_failure(error: TierError) -> WorkError {
    match error {
        TierError::Fenced { .. } => WorkError::Fenced,
        TierError::Damaged { .. } => {
            let remedy = "use the release that has stored this; or give the [[source]] another name, which reads its tables again";
            BlockingError::new(BlockingErrorKind::Server, error.to_string(), remedy).into()
        }
        _ => match error.tier() {
            Some(tier) => WorkError::TierFailed { tier, reason: error.to_string() },
            None => WorkError::Failed(error.to_string()),
        },
    }
}
