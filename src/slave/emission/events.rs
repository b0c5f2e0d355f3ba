//! What a partition and its sink writers exchange.
//!
//! Invariant: plain data, made and read within one step.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use holdfast_model::applied::Applied;
use holdfast_model::block::{BlockKey, MetricTableId};
use holdfast_model::commit::SourceCommits;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::Tip;
use holdfast_model::omitted_days::{OmittedDays, OmittedTable};
use holdfast_model::quality::{Record, Unavailable};
use holdfast_model::row_choice::RowChoices;
use holdfast_model::staged_copy::StagedCopy;
use holdfast_model::view_batch::ViewProgress;
use holdfast_tiers::{SinkHead, SinkWrite};
use serde::{Deserialize, Serialize};

use crate::state::AggregateState;

/// What an emission's record says about the quality of its blocks: the watermark and the known gaps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QualityStatement {
    pub as_of_ms: i64,
    pub missing: Vec<Doubt>,
    /// How many more gaps there are than `missing` names.
    pub missing_more: u64,
    pub restored_ms: Option<i64>,
    pub unavailable: Vec<Unavailable>,
    pub omitted: Vec<OmittedTable>,
    pub zone_rules: Option<u64>,
    pub row_choices: RowChoices,
    pub deleted_keys: u32,
    pub commits: Vec<SourceCommits>,
    pub views: Vec<ViewProgress>,
    pub staged_copies: Vec<StagedCopy>,
    pub cluster_version: ClusterVersion,
}

impl QualityStatement {
    pub fn into_record(self, version: Tip, base: Tip) -> Record {
        let Self {
            as_of_ms,
            missing,
            missing_more,
            unavailable,
            omitted,
            zone_rules,
            row_choices,
            commits,
            cluster_version,
            ..
        } = self;
        Record {
            version,
            base,
            as_of_ms,
            missing,
            missing_more,
            restored_ms: self.restored_ms,
            unavailable,
            omitted,
            zone_rules,
            row_choices,
            commits,
            deleted_keys: self.deleted_keys,
            views: self.views,
            staged_copies: self.staged_copies,
            is_rolled_back: false,
            cluster_version,
        }
    }

    /// Does it say more than the record, apart from a later watermark and later commits?
    pub fn differs_from(&self, record: &Record) -> bool {
        self.missing != record.missing
            || self.missing_more != record.missing_more
            || self.restored_ms != record.restored_ms
            || self.unavailable != record.unavailable
            || self.omitted != record.omitted
            || self.zone_rules != record.zone_rules
            || self.row_choices != record.row_choices
            || self.deleted_keys != record.deleted_keys
            || self.staged_copies != record.staged_copies
    }

    /// Why answers over the partition are not exact: the worst reason, and how many more there are. `None`: they are exact.
    pub fn worst_gap(&self) -> Option<String> {
        let part = self
            .unavailable
            .first()
            .map(|part| format!("{}: {} ({})", part.what, part.reason, DoubtCode::Withheld.link()));
        let gap = || {
            let gap = self.missing.first()?;
            let count = gap.changes.map_or_else(|| "changes".to_owned(), |count| format!("{count} changes"));
            let table = if gap.table.is_empty() { String::new() } else { format!(" of {}", gap.table) };
            Some(format!("{count}{table} are missing: {} ({})", gap.reason(), gap.code.link()))
        };
        let all = (self.unavailable.len() + self.missing.len()) as u64 + self.missing_more;
        let worst = part.or_else(gap).or_else(|| (all > 0).then(|| "changes are missing".to_owned()))?;
        Some(if all > 1 { format!("{worst}, and {} more", all - 1) } else { worst })
    }
}

/// What an emission is made from.
#[derive(Debug, Clone, Copy)]
pub struct EmissionInput<'a> {
    pub applied: &'a Applied,
    pub quality: &'a QualityStatement,
    /// Grows whenever blocks have changed.
    pub blocks_version: u64,
    /// At least the blocks that the sink needs whole, as they are now. `None`: the owner's state is withheld, because blocks made from it would replace better
    /// ones. Then the record goes alone, and blocks stay dirty.
    pub blocks: Option<&'a HashMap<BlockKey, Option<Bytes>>>,
    /// There are others that are not in memory.
    pub has_closed: bool,
    /// `blocks` has only what the sink needs, with the rows of neighbours under the first one's name.
    pub are_joined: bool,
}

/// How far an owner had written to a sink when its state was saved. The next owner goes on from there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkCheckpoint {
    pub tip: Tip,
    /// The first emission that the records build on: it wrote every block.
    pub base: Tip,
    /// Blocks that the sink did not have in the form that was saved.
    pub dirty: BTreeSet<BlockKey>,
    /// Metric tables that have come or gone. What the sink has of them is of an earlier time. Snapshots have them in another place.
    #[serde(skip)]
    pub anew: Vec<MetricTableId>,
    /// Snapshots have them in another place, too.
    #[serde(skip)]
    pub omitted: OmittedDays,
}

impl SinkCheckpoint {
    /// Does the sink still have all that it had then, and only emissions after it that build on one another? Then it lacks only what was
    /// dirty and what was counted since. A sink that lost writes and did not get every block again shows that: its tip is lower, or stands
    /// within an emission, or its record has another base.
    pub fn covers(&self, head: &SinkHead) -> bool {
        head.tip >= self.tip && head.record == Some((head.tip, self.base))
    }
}

/// The owner's state, to be compared with a sink's head.
#[derive(Debug)]
pub struct OwnerState<'a> {
    pub state: &'a AggregateState,
    pub blocks: BTreeSet<BlockKey>,
    /// Only records are written, which say why. That is allowed even if the sink has more than this owner has counted.
    pub is_withheld: bool,
}

/// What a partition has to emit, as far as that is known without collecting it.
#[derive(Debug, Clone, Copy)]
pub struct PendingWork {
    pub as_of_ms: i64,
    /// Rows were counted since changed blocks were last collected.
    pub has_new_rows: bool,
    /// No blocks are emitted.
    pub is_withheld: bool,
}

/// What follows a write.
#[derive(Debug, PartialEq)]
pub enum WriteOutcome {
    /// The emission goes on with this write.
    Write(SinkWrite),
    /// The emission goes on with blocks that are not in memory: the next call is `write_closed`.
    ReadClosed,
    /// The emission is complete, and changes made at these times are visible.
    Done { waiting_ms: Vec<i64> },
    /// The emission failed, and its blocks are dirty again.
    Failed,
}

/// The state of emissions to one sink, for reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmissionReport {
    /// The watermark of the sink's record, Unix milliseconds.
    pub as_of_ms: Option<i64>,
    pub dirty_blocks: usize,
    /// Unix milliseconds.
    pub last_emission_ms: Option<i64>,
    pub last_duration_ms: i64,
    /// Failures in a row.
    pub failures: u32,
    /// Why the sink does not have everything; `None` again once it has.
    pub trouble: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_reason_why_answers_are_inexact_comes_first() {
        let missing = Doubt::new(DoubtCode::NotReceived, "orders").lacking(132);
        let mut claim = QualityStatement::default();
        assert_eq!(claim.worst_gap(), None);
        claim.missing_more = 1;
        assert_eq!(claim.worst_gap().as_deref(), Some("changes are missing"));
        claim.missing = vec![missing];
        assert_eq!(
            claim.worst_gap().as_deref(),
            Some("132 changes of orders are missing: not received (see `holdfast doubts not-received`), and 1 more")
        );
        claim.unavailable = vec![Unavailable { what: "gmv_day".into(), reason: "its state was lost".into() }];
        assert_eq!(
            claim.worst_gap().as_deref(),
            Some("gmv_day: its state was lost (see `holdfast doubts withheld`), and 2 more")
        );
    }
}
